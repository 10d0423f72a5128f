//! Clock of a node. State machines receive the time as a number.
//!
//! Deadlines run on the monotonic clock. The store contains deadlines in *steady time*: milliseconds since 1970, taken
//! from the wall clock when the store was new, and advanced by the monotonic clock from then on, also across restarts.
//! A change of the wall clock therefore moves no deadline of this process, even on a machine without a clock battery,
//! which starts in 1970. The wall clock only tells how long no process has run ([`Clock::newly_missed_ms`]).
//!
//! The *cluster time* orders the writes of all nodes. It runs like steady time, and also moves forward to the cluster
//! time of another node (docs/design/cluster.md#time).
//!
//! Steady time, cluster time and the wall clock are nearly equal while all clocks are right, so ordinary tests miss a
//! mix-up. The first two therefore have types, [`SteadyTime`] and [`ClusterTime`], and are numbers (`_steady_ms`,
//! `_cluster_ms`) where they are encoded. A number named `_unix_ms` or `wall_ms` is always the time of day, which
//! leaves the node as a number anyway. A plain `_ms` is a span, or a time of the monotonic clock.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use primer_core::{
    message::NEVER_MS,
    time::{ClusterTime, SteadyTime},
};
use primer_mesh::{limits::CLOCKS_APART_MS, wall_clock::WallTime};
use prost::Message as _;

/// Longest pause between two processes that counts, in milliseconds. A longer pause means that the wall clock was set.
const OFF_MS_MAX: u64 = primer_mesh::limits::OFF_MS_MAX;

/// Time after the start in which a step of the wall clock counts as its first setting, in milliseconds. A later step
/// says nothing about the time without a process.
const SETTING_MS_MAX: u64 = 3600 * 1000;

/// Time of day below which a wall clock has not been set, in milliseconds since 1970: the beginning of 2020.
const UNSET_BELOW_MS: u64 = 1_577_836_800_000;

/// Ignored difference between steady time and the wall clock, in milliseconds, because the system adjusts the wall
/// clock slightly all the time.
const DRIFT_MS_MAX: u64 = 1000;

/// Monotonic clock that counts milliseconds since the start of the node, with access to the wall clock.
#[derive(Debug, Clone)]
pub struct Clock {
    /// An instant of tokio, whose time a simulation can control.
    started: tokio::time::Instant,
    shared: Arc<SharedTimes>,
}

#[derive(Debug)]
struct SharedTimes {
    /// Steady time at the start of the node.
    steady_ms: AtomicU64,
    /// Cluster time at the start of the node.
    cluster_ms: AtomicU64,
    /// Earliest time that a right wall clock can have shown at the start of the node.
    earliest_wall_ms: AtomicU64,
    boot: Mutex<Option<Boot>>,
    /// Time of day in the cluster, with the time of this clock at which it was read; `None` without a cluster.
    wall_time: Mutex<Option<(WallTime, u64)>>,
}

/// Start of a process that goes on from an earlier one.
#[derive(Debug, Clone, Copy)]
struct Boot {
    /// Last stamp of the earlier process.
    last: Stamp,
    /// Time that the wall clock has shown at the start of the node.
    wall_ms: u64,
}

/// A moment by all clocks. The next process continues from the stamp in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// Steady time.
    pub steady_time: SteadyTime,
    /// Time of the wall clock, in milliseconds since 1970.
    pub wall_ms: u64,
    /// Cluster time.
    pub cluster_time: ClusterTime,
    /// Time by which the wall clock is probably late, in milliseconds: it was behind the last stamp at the start, has
    /// been set back since, or is behind the cluster. Its correction must not count as time without a process.
    pub lag_ms: u64,
}

/// A [`Stamp`] in the store.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct StampRecord {
    #[prost(uint64, tag = "1")]
    steady_ms: u64,
    #[prost(uint64, tag = "2")]
    wall_ms: u64,
    #[prost(uint64, tag = "3")]
    cluster_ms: u64,
    #[prost(uint64, tag = "4")]
    lag_ms: u64,
}

impl Clock {
    /// Creates a clock that starts now.
    #[must_use]
    pub fn start() -> Self {
        let wall_ms = wall_ms();
        let shared = SharedTimes {
            steady_ms: wall_ms.into(),
            cluster_ms: wall_ms.into(),
            earliest_wall_ms: wall_ms.into(),
            boot: Mutex::default(),
            wall_time: Mutex::default(),
        };
        Self { started: tokio::time::Instant::now(), shared: Arc::new(shared) }
    }

    /// Returns the milliseconds since the start.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts a time of this clock to an instant for a timer, at most one year from now.
    #[must_use]
    pub fn instant(&self, at_ms: u64) -> Instant {
        const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
        self.started.into_std() + Duration::from_millis(at_ms.min(self.now_ms().saturating_add(YEAR_MS)))
    }

    /// Returns the milliseconds since 1970 by the wall clock, for display and for other machines; never for a deadline.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        wall_ms()
    }

    /// Converts a time of this clock to steady time, as stored; `None` for never.
    #[must_use]
    pub fn to_steady(&self, at_ms: u64) -> Option<SteadyTime> {
        (at_ms != NEVER_MS).then(|| self.steady_start().plus_ms(at_ms))
    }

    /// Converts steady time to a time of this clock. Times before the start become 0.
    #[must_use]
    pub fn from_steady(&self, time: Option<SteadyTime>) -> u64 {
        time.map_or(NEVER_MS, |time| time.ms_since(self.steady_start()))
    }

    /// Returns the present steady time.
    #[must_use]
    pub fn steady_time(&self) -> SteadyTime {
        self.stamp().steady_time
    }

    fn steady_start(&self) -> SteadyTime {
        SteadyTime::from_ms(self.shared.steady_ms.load(Ordering::Relaxed))
    }

    /// Returns the present cluster time.
    #[must_use]
    pub fn cluster_time(&self) -> ClusterTime {
        ClusterTime::from_ms(self.shared.cluster_ms.load(Ordering::Relaxed)).plus_ms(self.now_ms())
    }

    /// Converts a cluster time to milliseconds since 1970 by the wall clock, for display.
    #[must_use]
    pub fn cluster_to_unix_ms(&self, time: ClusterTime) -> u64 {
        wall_ms().saturating_sub(self.cluster_time().ms_since(time))
    }

    /// Returns the time of day on which the cluster agrees. Without a cluster, that is the wall clock.
    pub(crate) fn wall_time(&self) -> WallTime {
        let own_ms = wall_ms();
        let Some((told, at_ms)) = *self.shared.wall_time.lock() else { return WallTime::Agreed(own_ms) };
        let now = |told_ms: u64| {
            let common_ms = told_ms.saturating_add(self.now_ms().saturating_sub(at_ms));
            if common_ms.abs_diff(own_ms) < CLOCKS_APART_MS { own_ms } else { common_ms }
        };
        match told {
            WallTime::Agreed(told_ms) => WallTime::Agreed(now(told_ms)),
            WallTime::InDoubt(told_ms) => WallTime::InDoubt(now(told_ms)),
        }
    }

    /// Returns the milliseconds since 1970 by the clocks of most members, for times that all nodes act on.
    #[must_use]
    pub fn common_unix_ms(&self) -> u64 {
        self.wall_time().unix_ms()
    }

    /// Returns true unless the members disagree about the time of day.
    #[must_use]
    pub fn is_agreed(&self) -> bool {
        matches!(self.wall_time(), WallTime::Agreed(_))
    }

    /// Records the time of day in the cluster.
    pub(crate) fn set_wall_time(&self, time: WallTime) {
        *self.shared.wall_time.lock() = Some((time, self.now_ms()));
    }

    /// Moves the cluster time forward, so that it was `start` at the start of the node.
    pub(crate) fn advance_cluster_time(&self, start: ClusterTime) {
        self.shared.cluster_ms.fetch_max(start.as_ms(), Ordering::Relaxed);
    }

    /// Returns the cluster time that a start at this moment would assume. It is later than the present one if the wall
    /// clock was behind at the start, and has been set since.
    pub(crate) fn cluster_time_by_wall_clock(&self) -> ClusterTime {
        self.shared.boot.lock().map_or(ClusterTime::ZERO, |Boot { last, .. }| cluster_time_after(last, wall_ms()))
    }

    /// Returns the cluster time of the last commit of the earlier process.
    pub(crate) fn last_cluster_time(&self) -> Option<ClusterTime> {
        self.shared.boot.lock().map(|Boot { last, .. }| last.cluster_time)
    }

    /// Returns the time without a process that the start has missed, beyond `counted_ms`, and adds it to that sum.
    ///
    /// A box without a clock battery starts in 1970, or with the time of its shutdown. It learns how long it was off
    /// only when its clock is set. The deadlines of earlier processes are then nearer by this time. Those of this
    /// process are right as they are. The time is negative if the clock was ahead at the start.
    pub fn newly_missed_ms(&self, counted_ms: &mut i64) -> Option<i64> {
        let boot = self.shared.boot.lock().filter(|_| self.now_ms() <= SETTING_MS_MAX)?;
        let WallTime::Agreed(agreed_ms) = self.wall_time() else { return None };
        // The last stamp may have the error of the own clock. The time of the cluster therefore adds no time to the
        // pause. It can take time back, which at worst lets a message live longer by the length of the pause.
        let is_own_late = agreed_ms >= wall_ms().saturating_add(CLOCKS_APART_MS);
        if is_own_late {
            return None;
        }
        let really_off_ms = off_ms(boot.last, agreed_ms.saturating_sub(self.now_ms()));
        let missed_ms = really_off_ms.cast_signed() - off_ms(boot.last, boot.wall_ms).cast_signed();
        let new_ms = missed_ms - *counted_ms;
        let was_ahead = missed_ms <= -CLOCKS_APART_MS.cast_signed();
        if new_ms.unsigned_abs() <= DRIFT_MS_MAX || new_ms < 0 && !was_ahead {
            return None;
        }
        *counted_ms = missed_ms;
        Some(new_ms)
    }

    /// Returns the time without a process that the start has counted, if a wall clock that is ahead can explain it; 0
    /// otherwise. A deadline that has passed only by this time must not count for other nodes.
    #[must_use]
    pub fn doubtful_off_ms(&self) -> u64 {
        let counted_ms = self.shared.boot.lock().map_or(0, |boot| off_ms(boot.last, boot.wall_ms));
        if counted_ms < CLOCKS_APART_MS { 0 } else { counted_ms }
    }

    /// Returns the last steady time that an earlier process has stored; 0 without one.
    #[must_use]
    pub fn stored_steady_time(&self) -> SteadyTime {
        self.shared.boot.lock().map_or(SteadyTime::ZERO, |boot| boot.last.steady_time)
    }

    /// Continues the times of an earlier process. Call this before converting any time.
    pub(crate) fn go_on_from(&self, last: Stamp) {
        let steady_time = last.steady_time.plus_ms(off_ms(last, wall_ms()));
        let cluster_time = cluster_time_after(last, wall_ms());
        self.shared.steady_ms.store(steady_time.minus_ms(self.now_ms()).as_ms(), Ordering::Relaxed);
        self.shared.cluster_ms.store(cluster_time.minus_ms(self.now_ms()).as_ms(), Ordering::Relaxed);
        let wall_ms = wall_ms().saturating_sub(self.now_ms());
        self.shared.earliest_wall_ms.store(wall_ms.max(last.probable_wall_ms()), Ordering::Relaxed);
        *self.shared.boot.lock() = Some(Boot { last, wall_ms });
    }

    /// Returns the current moment by all clocks.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        let steady_time = self.to_steady(self.now_ms()).unwrap_or(SteadyTime::MAX);
        let wall_ms = wall_ms();
        let now_ms = self.now_ms();
        let earliest_ms = self.shared.earliest_wall_ms.load(Ordering::Relaxed).saturating_add(now_ms);
        let own_lag_ms = match lag_ms(earliest_ms, wall_ms) {
            Some(own_lag_ms) => own_lag_ms,
            None => self.handle_return_from_future(now_ms, wall_ms),
        };
        let behind_cluster_ms = match self.wall_time() {
            WallTime::Agreed(agreed_ms) => lag_ms(agreed_ms, wall_ms),
            WallTime::InDoubt(_) => None,
        };
        let lag_ms = own_lag_ms.max(behind_cluster_ms.unwrap_or(0));
        Stamp { steady_time, wall_ms, cluster_time: self.cluster_time(), lag_ms }
    }

    /// Handles a wall clock that was set back from the far future, and perhaps too far. Returns its lag behind the
    /// cluster time, which has not followed the leap. Later steps back are measured from the corrected time.
    fn handle_return_from_future(&self, now_ms: u64, wall_ms: u64) -> u64 {
        let behind_ms = lag_ms(self.cluster_time().as_ms(), wall_ms).unwrap_or(0);
        self.shared.earliest_wall_ms.store((wall_ms + behind_ms).saturating_sub(now_ms), Ordering::Relaxed);
        behind_ms
    }

    /// Returns the number for a start of the node, which no earlier start has had.
    ///
    /// The number is above `last`, the one that the store remembers, and right wall clocks order the starts of all
    /// nodes. A read-only or restored disk remembers the same number at each start, and the wall clock may show 1970
    /// each time, so only the random part tells such starts apart.
    pub(crate) fn start_number(&self, last: u64) -> u64 {
        const NUMBERS_PER_MS: u64 = 1 << 20;
        let random = crate::system::random();
        let by_clock = self.unix_ms().saturating_mul(NUMBERS_PER_MS).saturating_add(random % NUMBERS_PER_MS);
        if by_clock > last { by_clock } else { last.saturating_add(1 + (random >> 32)) }
    }
}

fn wall_ms() -> u64 {
    unix_ms_of(crate::system::wall_time())
}

/// Returns the pause between two processes. It counts only if the wall clock is plausible.
fn off_ms(last: Stamp, wall_ms: u64) -> u64 {
    // A clock that nobody sets any more still measures a pause, if it has a battery.
    let last_wall_ms = if wall_ms < UNSET_BELOW_MS { last.wall_ms } else { last.probable_wall_ms() };
    wall_ms.checked_sub(last_wall_ms).filter(|off_ms| *off_ms <= OFF_MS_MAX).unwrap_or(0)
}

/// Returns the cluster time after the pause between two processes.
///
/// A wall clock that was far ahead at the last stamp, and has been set since, cannot measure the pause. The cluster
/// time then stands in for that stamp, because it is the time of day unless a clock has misled it.
fn cluster_time_after(last: Stamp, wall_ms: u64) -> ClusterTime {
    let was_far_ahead = last.wall_ms > wall_ms.saturating_add(OFF_MS_MAX);
    let last = if was_far_ahead { Stamp { wall_ms: last.cluster_time.as_ms(), lag_ms: 0, ..last } } else { last };
    last.cluster_time.plus_ms(off_ms(last, wall_ms))
}

/// Returns the [lag](Stamp::lag_ms) of the wall clock; `None` if the expected time was probably the wrong one.
///
/// That is so after a step back by more than the longest pause that counts, unless the clock has fallen back to 1970.
fn lag_ms(expected_ms: u64, wall_ms: u64) -> Option<u64> {
    let lag_ms = expected_ms.saturating_sub(wall_ms);
    let is_late = lag_ms <= OFF_MS_MAX || wall_ms < UNSET_BELOW_MS;
    is_late.then_some(if lag_ms < DRIFT_MS_MAX { 0 } else { lag_ms })
}

impl Stamp {
    /// Decodes a stamp; `None` if the bytes are invalid.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let StampRecord { steady_ms, wall_ms, cluster_ms, lag_ms } = StampRecord::decode(bytes).ok()?;
        Some(Self {
            steady_time: SteadyTime::from_ms(steady_ms),
            wall_ms,
            cluster_time: ClusterTime::from_ms(cluster_ms),
            lag_ms,
        })
    }

    /// Encodes the stamp.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let Self { steady_time, wall_ms, cluster_time, lag_ms } = self;
        StampRecord { steady_ms: steady_time.as_ms(), wall_ms, cluster_ms: cluster_time.as_ms(), lag_ms }
            .encode_to_vec()
    }

    /// Converts steady time to the wall clock of this stamp, for other machines. A known lag of that clock is added,
    /// or the deadlines in a backup would have passed already.
    #[must_use]
    pub const fn to_wall_ms(self, time: SteadyTime) -> u64 {
        time.plus_ms(self.probable_wall_ms()).ms_since(self.steady_time)
    }

    const fn probable_wall_ms(self) -> u64 {
        self.wall_ms.saturating_add(self.lag_ms)
    }

    /// Returns true if the wall clock, its lag or the cluster time has jumped between two stamps of one process.
    pub(crate) const fn is_set_since(self, last: Self) -> bool {
        let ran_ms = self.steady_time.as_ms().abs_diff(last.steady_time.as_ms());
        last.wall_ms.saturating_add(ran_ms).abs_diff(self.wall_ms) > DRIFT_MS_MAX
            || last.lag_ms.abs_diff(self.lag_ms) >= CLOCKS_APART_MS
            || last.cluster_time.plus_ms(ran_ms).as_ms().abs_diff(self.cluster_time.as_ms()) > DRIFT_MS_MAX
    }
}

/// Converts milliseconds since 1970.
#[must_use]
pub fn time_of(unix_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms)
}

/// Returns the milliseconds since 1970; 0 for earlier times.
#[must_use]
pub fn unix_ms_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, millis)
}

/// Returns the milliseconds of a duration, `u64::MAX` at most.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3600 * 1000;
    const TODAY_MS: u64 = 1_790_000_000_000;

    const fn stamp(steady_ms: u64, wall_ms: u64) -> Stamp {
        Stamp {
            steady_time: SteadyTime::from_ms(steady_ms),
            wall_ms,
            cluster_time: ClusterTime::from_ms(steady_ms + 9),
            lag_ms: 0,
        }
    }

    #[test]
    fn time_without_a_process_counts_where_the_wall_clock_can_be_believed() {
        let last = stamp(1000, TODAY_MS);
        assert_eq!(off_ms(last, TODAY_MS + HOUR_MS), HOUR_MS);
        assert_eq!(off_ms(last, TODAY_MS - HOUR_MS), 0, "an hour late");
        assert_eq!(off_ms(last, 5), 0, "1970");
        assert_eq!(off_ms(stamp(1000, 5), TODAY_MS), 0, "set since 1970");
    }

    /// Regression: a box was a month ahead, and was set right while it was off. It started in a cut with the cluster
    /// time of its stop, and its writes lost against earlier ones of the other side.
    #[test]
    fn a_clock_that_was_set_back_from_the_far_future_measures_the_pause_from_the_cluster_time() {
        let last = stamp(TODAY_MS, TODAY_MS + 4 * OFF_MS_MAX);
        assert_eq!(cluster_time_after(last, TODAY_MS + HOUR_MS), ClusterTime::from_ms(TODAY_MS + HOUR_MS));
        assert_eq!(cluster_time_after(last, 5), last.cluster_time, "1970");
    }

    /// Regression: a box forgot the date while its clock showed 1970. It then started an hour late, and took the
    /// correction for an hour without a process.
    #[test]
    fn a_clock_in_1970_is_late_however_far_it_has_fallen_back() {
        let in_1970 = Stamp { lag_ms: lag_ms(TODAY_MS, 5).unwrap(), ..stamp(1000, 5) };
        assert_eq!(in_1970.probable_wall_ms(), TODAY_MS);
        assert_eq!(off_ms(in_1970, 5 + HOUR_MS), HOUR_MS, "a clock that runs on from 1970");
        assert_eq!(lag_ms(TODAY_MS + 2 * OFF_MS_MAX, TODAY_MS), None, "a clock that was two weeks ahead");
    }

    #[test]
    fn a_deadline_is_the_same_after_the_clock_goes_on_from_an_earlier_one() {
        let clock = Clock::start();
        clock.go_on_from(stamp(77 * HOUR_MS, 5));
        let due_ms = clock.from_steady(Some(SteadyTime::from_ms(78 * HOUR_MS)));
        assert!((HOUR_MS - 1000..=HOUR_MS + 1000).contains(&(due_ms - clock.now_ms())), "{due_ms}");
        assert_eq!(clock.to_steady(due_ms), Some(SteadyTime::from_ms(78 * HOUR_MS)));
        assert_eq!(clock.from_steady(Some(SteadyTime::from_ms(HOUR_MS))), 0);
        assert_eq!((clock.to_steady(NEVER_MS), clock.from_steady(None)), (None, NEVER_MS));
    }

    /// Returns a clock whose start has shown the time of the last stamp, five hours ago.
    fn set_right_after_five_hours_off() -> Clock {
        let clock = Clock::start();
        let last = stamp(1000, wall_ms() - 5 * HOUR_MS);
        *clock.shared.boot.lock() = Some(Boot { last, wall_ms: last.wall_ms });
        clock
    }

    #[tokio::test(start_paused = true)]
    async fn missed_time_counts_once_and_only_soon_after_the_start() {
        let clock = set_right_after_five_hours_off();
        let mut counted_ms = 0;
        assert!(clock.newly_missed_ms(&mut counted_ms).is_some_and(|missed_ms| missed_ms >= 5 * HOUR_MS.cast_signed()));
        counted_ms += HOUR_MS.cast_signed() / 2; // real time passes between the two calls
        assert_eq!(clock.newly_missed_ms(&mut counted_ms), None);

        tokio::time::advance(Duration::from_millis(SETTING_MS_MAX + 1)).await;
        assert_eq!(clock.newly_missed_ms(&mut 0), None);
    }

    /// Regression: a clock that had local time at the start took hours from each stored message for good.
    #[test]
    fn the_correction_of_a_clock_that_was_ahead_gives_the_time_back() {
        let clock = Clock::start();
        let last = stamp(1000, wall_ms());
        *clock.shared.boot.lock() = Some(Boot { last, wall_ms: last.wall_ms + 2 * HOUR_MS });
        assert!(clock.newly_missed_ms(&mut 0).is_some_and(|missed_ms| missed_ms < -HOUR_MS.cast_signed()));
    }

    /// Regression: until somebody set its clock, the leader of a queue ended messages hours early for all nodes.
    #[test]
    fn the_other_nodes_correct_the_pause_of_a_clock_that_is_ahead() {
        let clock = Clock::start();
        let true_ms = wall_ms() - 2 * HOUR_MS;
        clock.go_on_from(stamp(1000, true_ms));
        clock.set_wall_time(WallTime::Agreed(true_ms));
        assert!(clock.newly_missed_ms(&mut 0).is_some_and(|missed_ms| missed_ms < -HOUR_MS.cast_signed()));
    }

    /// Regression: each restart of a node whose clock is always an hour late took an hour from its messages.
    #[test]
    fn a_clock_that_stays_late_has_missed_no_time() {
        let clock = Clock::start();
        clock.go_on_from(stamp(1000, wall_ms()));
        clock.set_wall_time(WallTime::Agreed(wall_ms() + HOUR_MS));
        assert_eq!(clock.newly_missed_ms(&mut 0), None);
    }

    /// Regression: a box booted a month ahead, and then an hour late. It believed that time, took the correction for an
    /// hour without a process, and ended the sessions of the whole cluster.
    #[test]
    fn a_clock_that_comes_back_from_the_far_future_can_be_late() {
        let clock = Clock::start();
        let true_ms = wall_ms() + HOUR_MS;
        clock.go_on_from(stamp(true_ms, true_ms + 4 * OFF_MS_MAX));
        assert!(clock.stamp().lag_ms > HOUR_MS / 2, "the first stamp finds the lag");
        assert!(clock.stamp().lag_ms > HOUR_MS / 2, "later stamps keep it");
    }

    #[test]
    fn a_step_of_the_wall_clock_is_seen_and_its_drift_is_not() {
        let last = stamp(HOUR_MS, 5);
        let later = |wall_ms| stamp(2 * HOUR_MS, wall_ms);
        assert!(!later(HOUR_MS + 500).is_set_since(last));
        assert!(later(TODAY_MS).is_set_since(last) && later(0).is_set_since(last));
        assert!(Stamp { lag_ms: HOUR_MS, ..last }.is_set_since(last), "the cluster has shown that the clock is late");
        let stamp = later(TODAY_MS);
        assert_eq!(stamp.to_wall_ms(SteadyTime::from_ms(3 * HOUR_MS)), TODAY_MS + HOUR_MS);
    }
}
