//! A node's clock. State machines are given the time as a number.
//!
//! Deadlines use the monotonic clock. The store holds deadlines in *steady time*: milliseconds since 1970, taken from
//! the wall clock when the store was created and advanced by the monotonic clock from then on, even across restarts.
//! Changing the wall clock therefore moves none of this process's deadlines, even on a machine that has no clock
//! battery and boots in 1970. The wall clock is only used to measure the downtime between processes
//! ([`Clock::newly_missed_ms`]).
//!
//! *Cluster time* orders the writes of all nodes. It advances like steady time, and also jumps forward to match another
//! node's cluster time (docs/design/cluster.md#time).
//!
//! Steady time, cluster time and the wall clock are nearly equal while all clocks are correct, so ordinary tests do not
//! catch mixing them up. The first two therefore have their own types, [`SteadyTime`] and [`ClusterTime`], and are only
//! plain numbers (`_steady_ms`, `_cluster_ms`) where they are encoded. A number named `_unix_ms` or `wall_ms` is always
//! wall-clock time, which leaves the node as a number anyway. A plain `_ms` is a duration or a time on the monotonic
//! clock.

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

/// The longest downtime between two processes that is counted, in milliseconds. Anything longer is taken to mean that
/// the wall clock was set.
const OFF_MS_MAX: u64 = primer_mesh::limits::OFF_MS_MAX;

/// How long after startup a wall-clock step is treated as the clock first being set, in milliseconds. A later step says
/// nothing about the downtime.
const SETTING_MS_MAX: u64 = 3600 * 1000;

/// A wall clock that shows an earlier time than this has not been set. This is the start of 2020, in milliseconds
/// since 1970.
const UNSET_BELOW_MS: u64 = 1_577_836_800_000;

/// Differences between steady time and the wall clock up to this many milliseconds are ignored, because the system
/// constantly makes small adjustments to the wall clock.
const DRIFT_MS_MAX: u64 = 1000;

/// A monotonic clock that counts milliseconds since the node started, and also provides the wall clock.
#[derive(Debug, Clone)]
pub struct Clock {
    /// A tokio instant, so that a simulation can control time.
    started: tokio::time::Instant,
    shared: Arc<SharedTimes>,
}

#[derive(Debug)]
struct SharedTimes {
    /// Steady time when the node started.
    steady_ms: AtomicU64,
    /// Cluster time when the node started.
    cluster_ms: AtomicU64,
    /// The earliest time that a correct wall clock could have shown when the node started.
    earliest_wall_ms: AtomicU64,
    boot: Mutex<Option<BootState>>,
    /// The cluster's wall-clock time, paired with the time on this clock when it was read. `None` if there is no
    /// cluster.
    wall_time: Mutex<Option<(WallTime, u64)>>,
}

/// The startup state of a process that resumes from an earlier one.
#[derive(Debug, Clone, Copy)]
struct BootState {
    /// The earlier process's last stamp.
    last: ClockStamp,
    /// The wall-clock time when the node started.
    wall_ms: u64,
}

/// A reading of all clocks at one moment. The next process resumes from the stamp in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockStamp {
    /// The steady time, in which deadlines are stored.
    pub steady_time: SteadyTime,
    /// Wall-clock time, in milliseconds since 1970.
    pub wall_ms: u64,
    /// The cluster time, which orders writes.
    pub cluster_time: ClusterTime,
    /// How far the wall clock is probably behind, in milliseconds. It lags if it was behind the last stamp at startup,
    /// has been set back since, or is behind the cluster. Correcting it must not be counted as downtime.
    pub lag_ms: u64,
}

/// The stored form of a [`ClockStamp`].
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct ClockStampRecord {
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

    /// Returns the milliseconds since the clock started.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Converts a time on this clock to an instant for a timer, capped at one year from now.
    #[must_use]
    pub fn instant(&self, at_ms: u64) -> Instant {
        const YEAR_MS: u64 = 365 * 24 * 3600 * 1000;
        self.started.into_std() + Duration::from_millis(at_ms.min(self.now_ms().saturating_add(YEAR_MS)))
    }

    /// Returns the wall-clock time in milliseconds since 1970. Use this for display and for other machines, but never
    /// for a deadline.
    #[must_use]
    pub fn unix_ms(&self) -> u64 {
        wall_ms()
    }

    /// Converts a time on this clock to steady time for storage. Returns `None` for "never".
    #[must_use]
    pub fn to_steady(&self, at_ms: u64) -> Option<SteadyTime> {
        (at_ms != NEVER_MS).then(|| self.steady_start().plus_ms(at_ms))
    }

    /// Converts steady time to a time on this clock. Times before startup become 0.
    #[must_use]
    pub fn from_steady(&self, time: Option<SteadyTime>) -> u64 {
        time.map_or(NEVER_MS, |time| time.ms_since(self.steady_start()))
    }

    /// Returns the current steady time.
    #[must_use]
    pub fn steady_time(&self) -> SteadyTime {
        self.stamp().steady_time
    }

    fn steady_start(&self) -> SteadyTime {
        SteadyTime::from_ms(self.shared.steady_ms.load(Ordering::Relaxed))
    }

    /// Returns the current cluster time.
    #[must_use]
    pub fn cluster_time(&self) -> ClusterTime {
        ClusterTime::from_ms(self.shared.cluster_ms.load(Ordering::Relaxed)).plus_ms(self.now_ms())
    }

    /// Converts a cluster time to wall-clock milliseconds since 1970, for display.
    #[must_use]
    pub fn cluster_to_unix_ms(&self, time: ClusterTime) -> u64 {
        wall_ms().saturating_sub(self.cluster_time().ms_since(time))
    }

    /// Returns the wall-clock time that the cluster agrees on, or the local wall clock if there is no cluster.
    pub(crate) fn wall_time(&self) -> WallTime {
        let own_ms = wall_ms();
        let Some((reported, at_ms)) = *self.shared.wall_time.lock() else { return WallTime::Agreed(own_ms) };
        let now = |reported_ms: u64| {
            let common_ms = reported_ms.saturating_add(self.now_ms().saturating_sub(at_ms));
            if common_ms.abs_diff(own_ms) < CLOCKS_APART_MS { own_ms } else { common_ms }
        };
        match reported {
            WallTime::Agreed(reported_ms) => WallTime::Agreed(now(reported_ms)),
            WallTime::InDoubt(reported_ms) => WallTime::InDoubt(now(reported_ms)),
        }
    }

    /// Returns the milliseconds since 1970 according to the majority of members. Use this for times that all nodes act
    /// on.
    #[must_use]
    pub fn common_unix_ms(&self) -> u64 {
        self.wall_time().unix_ms()
    }

    /// Returns true unless the members disagree about the wall-clock time.
    #[must_use]
    pub fn is_agreed(&self) -> bool {
        matches!(self.wall_time(), WallTime::Agreed(_))
    }

    /// Records the cluster's wall-clock time.
    pub(crate) fn set_wall_time(&self, time: WallTime) {
        *self.shared.wall_time.lock() = Some((time, self.now_ms()));
    }

    /// Advances the cluster time as if it had been `start` when the node started.
    pub(crate) fn advance_cluster_time(&self, start: ClusterTime) {
        self.shared.cluster_ms.fetch_max(start.as_ms(), Ordering::Relaxed);
    }

    /// Returns the cluster time that the node would assume if it started right now. This is later than the current
    /// cluster time if the wall clock was behind at startup and has since been set.
    pub(crate) fn cluster_time_by_wall_clock(&self) -> ClusterTime {
        self.shared.boot.lock().map_or(ClusterTime::ZERO, |BootState { last, .. }| cluster_time_after(last, wall_ms()))
    }

    /// Returns the cluster time of the previous process's last commit.
    pub(crate) fn last_cluster_time(&self) -> Option<ClusterTime> {
        self.shared.boot.lock().map(|BootState { last, .. }| last.cluster_time)
    }

    /// Returns any downtime that was missed at startup beyond `counted_ms`, and adds it to that total.
    ///
    /// A machine without a clock battery boots in 1970, or at the time it was shut down. It only learns how long it was
    /// off once its clock is set. Deadlines from earlier processes then move closer by that amount, while this
    /// process's deadlines are already correct. The result is negative if the clock was ahead at startup.
    pub fn newly_missed_ms(&self, counted_ms: &mut i64) -> Option<i64> {
        let boot = self.shared.boot.lock().filter(|_| self.now_ms() <= SETTING_MS_MAX)?;
        let WallTime::Agreed(agreed_ms) = self.wall_time() else { return None };
        // The last stamp may share the local clock's error, so the cluster's time is never used to lengthen the
        // downtime. It can shorten it, which at worst extends a message's life by the length of the downtime.
        let is_own_late = agreed_ms >= wall_ms().saturating_add(CLOCKS_APART_MS);
        if is_own_late {
            return None;
        }
        let actual_off_ms = off_ms(boot.last, agreed_ms.saturating_sub(self.now_ms()));
        let missed_ms = actual_off_ms.cast_signed() - off_ms(boot.last, boot.wall_ms).cast_signed();
        let new_ms = missed_ms - *counted_ms;
        let was_ahead = missed_ms <= -CLOCKS_APART_MS.cast_signed();
        if new_ms.unsigned_abs() <= DRIFT_MS_MAX || new_ms < 0 && !was_ahead {
            return None;
        }
        *counted_ms = missed_ms;
        Some(new_ms)
    }

    /// Returns the downtime counted at startup if it could be explained by a wall clock that is ahead, and 0 otherwise.
    /// A deadline that has only passed because of this time must not be enforced on other nodes.
    #[must_use]
    pub fn doubtful_off_ms(&self) -> u64 {
        let counted_ms = self.shared.boot.lock().map_or(0, |boot| off_ms(boot.last, boot.wall_ms));
        if counted_ms < CLOCKS_APART_MS { 0 } else { counted_ms }
    }

    /// Returns the last steady time stored by an earlier process, or 0 if there was none.
    #[must_use]
    pub fn stored_steady_time(&self) -> SteadyTime {
        self.shared.boot.lock().map_or(SteadyTime::ZERO, |boot| boot.last.steady_time)
    }

    /// Resumes the clocks from an earlier process. Call this before converting any times.
    pub(crate) fn resume_from(&self, last: ClockStamp) {
        let steady_time = last.steady_time.plus_ms(off_ms(last, wall_ms()));
        let cluster_time = cluster_time_after(last, wall_ms());
        self.shared.steady_ms.store(steady_time.minus_ms(self.now_ms()).as_ms(), Ordering::Relaxed);
        self.shared.cluster_ms.store(cluster_time.minus_ms(self.now_ms()).as_ms(), Ordering::Relaxed);
        let wall_ms = wall_ms().saturating_sub(self.now_ms());
        self.shared.earliest_wall_ms.store(wall_ms.max(last.probable_wall_ms()), Ordering::Relaxed);
        *self.shared.boot.lock() = Some(BootState { last, wall_ms });
    }

    /// Returns the current reading of all clocks.
    #[must_use]
    pub fn stamp(&self) -> ClockStamp {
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
        ClockStamp { steady_time, wall_ms, cluster_time: self.cluster_time(), lag_ms }
    }

    /// Handles a wall clock that was set back from the far future, possibly too far. Returns how far it lags behind the
    /// cluster time, which did not follow the leap. Later backward steps are measured from the corrected time.
    fn handle_return_from_future(&self, now_ms: u64, wall_ms: u64) -> u64 {
        let behind_ms = lag_ms(self.cluster_time().as_ms(), wall_ms).unwrap_or(0);
        self.shared.earliest_wall_ms.store((wall_ms + behind_ms).saturating_sub(now_ms), Ordering::Relaxed);
        behind_ms
    }

    /// Returns a start number for the node that no earlier start has used.
    ///
    /// The number is greater than `last`, the one in the store, and orders the starts of all nodes as long as their
    /// wall clocks are correct. A read-only or restored disk has the same stored number at every start, and the wall
    /// clock may show 1970 each time, so only the random part distinguishes such starts.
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

/// Returns the downtime between two processes, or 0 if the wall clock is implausible.
fn off_ms(last: ClockStamp, wall_ms: u64) -> u64 {
    // A clock that is never set can still measure downtime, provided that it has a battery.
    let last_wall_ms = if wall_ms < UNSET_BELOW_MS { last.wall_ms } else { last.probable_wall_ms() };
    wall_ms.checked_sub(last_wall_ms).filter(|off_ms| *off_ms <= OFF_MS_MAX).unwrap_or(0)
}

/// Returns the cluster time after the downtime between two processes.
///
/// A wall clock that was far ahead at the last stamp and has since been set cannot measure the downtime. The stamp's
/// cluster time is used instead, because it matches wall-clock time unless some clock has misled it.
fn cluster_time_after(last: ClockStamp, wall_ms: u64) -> ClusterTime {
    let was_far_ahead = last.wall_ms > wall_ms.saturating_add(OFF_MS_MAX);
    let last = if was_far_ahead { ClockStamp { wall_ms: last.cluster_time.as_ms(), lag_ms: 0, ..last } } else { last };
    last.cluster_time.plus_ms(off_ms(last, wall_ms))
}

/// Returns the wall clock's [lag](ClockStamp::lag_ms), or `None` if it was probably the expected time that was wrong.
///
/// That is assumed after a backward step larger than the longest countable downtime, unless the clock has reset
/// to 1970.
fn lag_ms(expected_ms: u64, wall_ms: u64) -> Option<u64> {
    let lag_ms = expected_ms.saturating_sub(wall_ms);
    let is_late = lag_ms <= OFF_MS_MAX || wall_ms < UNSET_BELOW_MS;
    is_late.then_some(if lag_ms < DRIFT_MS_MAX { 0 } else { lag_ms })
}

impl ClockStamp {
    /// Decodes a stamp, or returns `None` if the bytes are invalid.
    pub(crate) fn read(bytes: &[u8]) -> Option<Self> {
        let ClockStampRecord { steady_ms, wall_ms, cluster_ms, lag_ms } = ClockStampRecord::decode(bytes).ok()?;
        Some(Self {
            steady_time: SteadyTime::from_ms(steady_ms),
            wall_ms,
            cluster_time: ClusterTime::from_ms(cluster_ms),
            lag_ms,
        })
    }

    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let Self { steady_time, wall_ms, cluster_time, lag_ms } = self;
        ClockStampRecord { steady_ms: steady_time.as_ms(), wall_ms, cluster_ms: cluster_time.as_ms(), lag_ms }
            .encode_to_vec()
    }

    /// Converts steady time to this stamp's wall-clock time, for use on other machines. Any known lag is added, because
    /// the deadlines in a backup would otherwise already have passed.
    #[must_use]
    pub const fn to_wall_ms(self, time: SteadyTime) -> u64 {
        time.plus_ms(self.probable_wall_ms()).ms_since(self.steady_time)
    }

    const fn probable_wall_ms(self) -> u64 {
        self.wall_ms.saturating_add(self.lag_ms)
    }

    /// Returns true if the wall clock, its lag or the cluster time jumped between two stamps from the same process.
    pub(crate) const fn has_jumped_since(self, last: Self) -> bool {
        let ran_ms = self.steady_time.as_ms().abs_diff(last.steady_time.as_ms());
        last.wall_ms.saturating_add(ran_ms).abs_diff(self.wall_ms) > DRIFT_MS_MAX
            || last.lag_ms.abs_diff(self.lag_ms) >= CLOCKS_APART_MS
            || last.cluster_time.plus_ms(ran_ms).as_ms().abs_diff(self.cluster_time.as_ms()) > DRIFT_MS_MAX
    }
}

/// Converts milliseconds since 1970 to a `SystemTime`.
#[must_use]
pub fn time_of(unix_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms)
}

/// Converts a time to milliseconds since 1970. Earlier times become 0.
#[must_use]
pub fn unix_ms_of(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, millis)
}

/// Converts a duration to milliseconds, saturating at `u64::MAX`.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3600 * 1000;
    const TODAY_MS: u64 = 1_790_000_000_000;

    const fn stamp(steady_ms: u64, wall_ms: u64) -> ClockStamp {
        ClockStamp {
            steady_time: SteadyTime::from_ms(steady_ms),
            wall_ms,
            cluster_time: ClusterTime::from_ms(steady_ms + 9),
            lag_ms: 0,
        }
    }

    #[test]
    fn downtime_counts_only_with_plausible_wall_clock() {
        let last = stamp(1000, TODAY_MS);
        assert_eq!(off_ms(last, TODAY_MS + HOUR_MS), HOUR_MS);
        assert_eq!(off_ms(last, TODAY_MS - HOUR_MS), 0, "clock is an hour behind");
        assert_eq!(off_ms(last, 5), 0, "1970");
        assert_eq!(off_ms(stamp(1000, 5), TODAY_MS), 0, "clock was corrected from 1970");
    }

    /// Regression: a node's clock was a month ahead and was corrected while it was off. It started during a partition
    /// with the cluster time from its shutdown, and its writes lost to earlier ones from the other side.
    #[test]
    fn downtime_uses_cluster_time_after_far_future_clock() {
        let last = stamp(TODAY_MS, TODAY_MS + 4 * OFF_MS_MAX);
        assert_eq!(cluster_time_after(last, TODAY_MS + HOUR_MS), ClusterTime::from_ms(TODAY_MS + HOUR_MS));
        assert_eq!(cluster_time_after(last, 5), last.cluster_time, "1970");
    }

    /// Regression: a node forgot the date while its clock showed 1970. It then started an hour behind, and mistook the
    /// correction for an hour of downtime.
    #[test]
    fn clock_reset_to_1970_counts_as_lagging() {
        let in_1970 = ClockStamp { lag_ms: lag_ms(TODAY_MS, 5).unwrap(), ..stamp(1000, 5) };
        assert_eq!(in_1970.probable_wall_ms(), TODAY_MS);
        assert_eq!(off_ms(in_1970, 5 + HOUR_MS), HOUR_MS, "clock kept running from 1970");
        assert_eq!(lag_ms(TODAY_MS + 2 * OFF_MS_MAX, TODAY_MS), None, "clock was two weeks ahead");
    }

    #[test]
    fn deadline_is_preserved_across_restart() {
        let clock = Clock::start();
        clock.resume_from(stamp(77 * HOUR_MS, 5));
        let due_ms = clock.from_steady(Some(SteadyTime::from_ms(78 * HOUR_MS)));
        assert!((HOUR_MS - 1000..=HOUR_MS + 1000).contains(&(due_ms - clock.now_ms())), "{due_ms}");
        assert_eq!(clock.to_steady(due_ms), Some(SteadyTime::from_ms(78 * HOUR_MS)));
        assert_eq!(clock.from_steady(Some(SteadyTime::from_ms(HOUR_MS))), 0);
        assert_eq!((clock.to_steady(NEVER_MS), clock.from_steady(None)), (None, NEVER_MS));
    }

    /// Returns a clock that, at startup, showed the time of the last stamp from five hours ago.
    fn clock_corrected_after_five_hours() -> Clock {
        let clock = Clock::start();
        let last = stamp(1000, wall_ms() - 5 * HOUR_MS);
        *clock.shared.boot.lock() = Some(BootState { last, wall_ms: last.wall_ms });
        clock
    }

    #[tokio::test(start_paused = true)]
    async fn missed_downtime_counts_once_and_only_soon_after_startup() {
        let clock = clock_corrected_after_five_hours();
        let mut counted_ms = 0;
        assert!(clock.newly_missed_ms(&mut counted_ms).is_some_and(|missed_ms| missed_ms >= 5 * HOUR_MS.cast_signed()));
        counted_ms += HOUR_MS.cast_signed() / 2; // real time passes between the two calls
        assert_eq!(clock.newly_missed_ms(&mut counted_ms), None);

        tokio::time::advance(Duration::from_millis(SETTING_MS_MAX + 1)).await;
        assert_eq!(clock.newly_missed_ms(&mut 0), None);
    }

    /// Regression: a clock that showed local time at startup permanently took hours off every stored message's
    /// lifetime.
    #[test]
    fn correcting_fast_clock_reverses_counted_downtime() {
        let clock = Clock::start();
        let last = stamp(1000, wall_ms());
        *clock.shared.boot.lock() = Some(BootState { last, wall_ms: last.wall_ms + 2 * HOUR_MS });
        assert!(clock.newly_missed_ms(&mut 0).is_some_and(|missed_ms| missed_ms < -HOUR_MS.cast_signed()));
    }

    /// Regression: until someone set its clock, a queue's leader expired messages hours early on all nodes.
    #[test]
    fn agreed_time_corrects_downtime_from_fast_clock() {
        let clock = Clock::start();
        let true_ms = wall_ms() - 2 * HOUR_MS;
        clock.resume_from(stamp(1000, true_ms));
        clock.set_wall_time(WallTime::Agreed(true_ms));
        assert!(clock.newly_missed_ms(&mut 0).is_some_and(|missed_ms| missed_ms < -HOUR_MS.cast_signed()));
    }

    /// Regression: on a node whose clock was always an hour behind, each restart took an hour off its messages'
    /// lifetimes.
    #[test]
    fn consistently_slow_clock_adds_no_downtime() {
        let clock = Clock::start();
        clock.resume_from(stamp(1000, wall_ms()));
        clock.set_wall_time(WallTime::Agreed(wall_ms() + HOUR_MS));
        assert_eq!(clock.newly_missed_ms(&mut 0), None);
    }

    /// Regression: a node booted a month ahead, and then an hour behind. It trusted that time, mistook the correction
    /// for an hour of downtime, and expired sessions across the whole cluster.
    #[test]
    fn lag_is_detected_after_return_from_far_future() {
        let clock = Clock::start();
        let true_ms = wall_ms() + HOUR_MS;
        clock.resume_from(stamp(true_ms, true_ms + 4 * OFF_MS_MAX));
        assert!(clock.stamp().lag_ms > HOUR_MS / 2, "the first stamp must detect the lag");
        assert!(clock.stamp().lag_ms > HOUR_MS / 2, "later stamps must keep the lag");
    }

    #[test]
    fn wall_clock_step_is_detected_but_drift_is_ignored() {
        let last = stamp(HOUR_MS, 5);
        let later = |wall_ms| stamp(2 * HOUR_MS, wall_ms);
        assert!(!later(HOUR_MS + 500).has_jumped_since(last));
        assert!(later(TODAY_MS).has_jumped_since(last) && later(0).has_jumped_since(last));
        assert!(
            ClockStamp { lag_ms: HOUR_MS, ..last }.has_jumped_since(last),
            "a lag detected by the cluster counts as a jump"
        );
        let stamp = later(TODAY_MS);
        assert_eq!(stamp.to_wall_ms(SteadyTime::from_ms(3 * HOUR_MS)), TODAY_MS + HOUR_MS);
    }
}
