//! Clock of a node. State machines receive the time as a number.
//!
//! Deadlines run on the monotonic clock. The store contains deadlines in *steady time*: milliseconds since 1970, taken
//! from the wall clock when the store was new, and advanced by the monotonic clock from then on, also across restarts.
//! A change of the wall clock therefore ends nothing early and keeps nothing forever, even on a machine without a clock
//! battery, which starts in 1970.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use primer_core::message::NEVER_MS;

/// Longest pause between two processes that counts, in milliseconds. A longer pause means that the wall clock was set.
const OFF_MS_MAX: u64 = 7 * 24 * 3600 * 1000;

/// Ignored difference between steady time and the wall clock, in milliseconds, because the system adjusts the wall
/// clock slightly all the time.
const DRIFT_MS_MAX: u64 = 1000;

/// Monotonic clock that counts milliseconds since the start of the node, with access to the wall clock.
#[derive(Debug, Clone)]
pub struct Clock {
    /// An instant of tokio, whose time a simulation can control.
    started: tokio::time::Instant,
    /// Steady time at the start of the node.
    steady_ms: Arc<AtomicU64>,
}

/// A moment by both clocks, in milliseconds since 1970. The next process continues from the stamp in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stamp {
    /// Steady time.
    pub steady_ms: u64,
    /// Time of the wall clock.
    pub wall_ms: u64,
}

impl Clock {
    /// Creates a clock that starts now.
    #[must_use]
    pub fn start() -> Self {
        Self { started: tokio::time::Instant::now(), steady_ms: Arc::new(AtomicU64::new(wall_ms())) }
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
    pub fn to_steady_ms(&self, at_ms: u64) -> Option<u64> {
        (at_ms != NEVER_MS).then(|| self.steady_ms.load(Ordering::Relaxed).saturating_add(at_ms))
    }

    /// Converts steady time to a time of this clock. Times before the start become 0.
    #[must_use]
    pub fn from_steady_ms(&self, steady_ms: Option<u64>) -> u64 {
        steady_ms.map_or(NEVER_MS, |steady_ms| steady_ms.saturating_sub(self.steady_ms.load(Ordering::Relaxed)))
    }

    /// Continues the steady time of an earlier process. Call this before converting any time.
    pub(crate) fn go_on_from(&self, last: Stamp) {
        let at_start = after(last, wall_ms()).saturating_sub(self.now_ms());
        self.steady_ms.store(at_start, Ordering::Relaxed);
    }

    /// Returns the current moment by both clocks.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        let steady_ms = self.to_steady_ms(self.now_ms()).unwrap_or(u64::MAX);
        Stamp { steady_ms, wall_ms: wall_ms() }
    }
}

fn wall_ms() -> u64 {
    unix_ms_of(crate::system::wall_time())
}

/// Returns the current steady time. The pause between two processes counts only if the wall clock is plausible.
fn after(last: Stamp, wall_ms: u64) -> u64 {
    let off_ms = wall_ms.checked_sub(last.wall_ms).filter(|off_ms| *off_ms <= OFF_MS_MAX);
    last.steady_ms.saturating_add(off_ms.unwrap_or(0))
}

impl Stamp {
    /// Encodes the stamp for the store.
    pub(crate) fn to_bytes(self) -> Box<[u8]> {
        [self.steady_ms.to_le_bytes(), self.wall_ms.to_le_bytes()].concat().into()
    }

    /// Decodes the bytes written by [`to_bytes`](Self::to_bytes).
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (steady_ms, rest) = bytes.split_first_chunk()?;
        let wall_ms = rest.first_chunk()?;
        Some(Self { steady_ms: u64::from_le_bytes(*steady_ms), wall_ms: u64::from_le_bytes(*wall_ms) })
    }

    /// Converts steady time to the wall clock of this stamp, for display and for other machines.
    #[must_use]
    pub const fn to_wall_ms(self, steady_ms: u64) -> u64 {
        steady_ms.saturating_add(self.wall_ms).saturating_sub(self.steady_ms)
    }

    /// Returns true if the wall clock was set between two stamps of one process.
    pub(crate) const fn is_set_since(self, last: Self) -> bool {
        let ran_ms = self.steady_ms.abs_diff(last.steady_ms);
        last.wall_ms.saturating_add(ran_ms).abs_diff(self.wall_ms) > DRIFT_MS_MAX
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

    #[test]
    fn time_without_a_process_counts_where_the_wall_clock_can_be_believed() {
        let last = Stamp { steady_ms: 1000, wall_ms: TODAY_MS };
        assert_eq!(after(last, TODAY_MS + HOUR_MS), 1000 + HOUR_MS);
        assert_eq!(after(last, TODAY_MS - HOUR_MS), 1000, "an hour late");
        assert_eq!(after(last, 5), 1000, "1970");
        assert_eq!(after(Stamp { steady_ms: 1000, wall_ms: 5 }, TODAY_MS), 1000, "set since 1970");
    }

    #[test]
    fn a_deadline_is_the_same_after_the_clock_goes_on_from_an_earlier_one() {
        let clock = Clock::start();
        clock.go_on_from(Stamp { steady_ms: 77 * HOUR_MS, wall_ms: 5 });
        let due_ms = clock.from_steady_ms(Some(78 * HOUR_MS));
        assert!((HOUR_MS - 1000..=HOUR_MS + 1000).contains(&(due_ms - clock.now_ms())), "{due_ms}");
        assert_eq!(clock.to_steady_ms(due_ms), Some(78 * HOUR_MS));
        assert_eq!(clock.from_steady_ms(Some(HOUR_MS)), 0);
        assert_eq!((clock.to_steady_ms(NEVER_MS), clock.from_steady_ms(None)), (None, NEVER_MS));
    }

    #[test]
    fn a_step_of_the_wall_clock_is_seen_and_its_drift_is_not() {
        let last = Stamp { steady_ms: HOUR_MS, wall_ms: 5 };
        let later = |wall_ms| Stamp { steady_ms: 2 * HOUR_MS, wall_ms };
        assert!(!later(HOUR_MS + 500).is_set_since(last));
        assert!(later(TODAY_MS).is_set_since(last) && later(0).is_set_since(last));
        let stamp = later(TODAY_MS);
        assert_eq!(Stamp::from_bytes(&stamp.to_bytes()), Some(stamp));
        assert_eq!(stamp.to_wall_ms(3 * HOUR_MS), TODAY_MS + HOUR_MS);
    }
}
