//! The clock used to expire log records (docs/design/logs.md#retention).
//!
//! This is wall-clock time, unless it has leaped forward by more than a week. A node cannot tell whether it was off for
//! that long or got a wrong date from a bad source. Records therefore age as if there had been no leap, until their
//! maximum age has elapsed since the leap. By then, every record from before the leap has expired by either clock.
//!
//! An *offset* is wall-clock time minus steady time, in milliseconds.
//!
//! ```text
//! u8 version 1, i64 offset; after a leap also i64 offset before it, u64 its steady time
//! ```

use primer_core::time::SteadyTime;

use super::limits::{CLOCK_SET_FROM_UNIX_MS, CLOCK_SETTLED_MS};
use crate::limits::OFF_MS_MAX;

const VERSION: u8 = 1;

/// A wall-clock jump of more than [`OFF_MS_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClockLeap {
    offset_before_ms: i64,
    at: SteadyTime,
}

/// What is persisted about the wall clock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct ClockHistory {
    /// The offset against which leaps are measured.
    offset_ms: i64,
    leap: Option<ClockLeap>,
}

/// Detects wall-clock leaps.
#[derive(Debug, Default)]
pub struct RetentionClock {
    history: ClockHistory,
    /// The steady time since which the clock has been far behind its history.
    behind_since: Option<SteadyTime>,
    has_changed: bool,
}

/// One reading of the clocks.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    unix_ms: u64,
    now: SteadyTime,
    leap: Option<ClockLeap>,
    /// True if this reading detected the leap.
    pub has_jumped: bool,
}

impl RetentionClock {
    /// Creates the detector from its stored history. `stored` is empty if there is none.
    #[must_use]
    pub fn from_bytes(stored: &[u8]) -> Self {
        Self { history: ClockHistory::from_bytes(stored).unwrap_or_default(), ..Self::default() }
    }

    /// Returns the encoded history if it has changed since the last call. If it is lost, the next process detects the
    /// same leap.
    pub fn take_unstored(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.has_changed).then(|| self.history.to_bytes())
    }

    /// Handles a clock reading that the members agree on.
    pub fn handle_time(&mut self, unix_ms: u64, now: SteadyTime) -> ClockReading {
        let before = self.history;
        let offset_ms = unix_ms.cast_signed().saturating_sub_unsigned(now.as_ms());
        let step_ms = offset_ms.abs_diff(self.history.offset_ms);
        let is_far = step_ms > OFF_MS_MAX;
        let behind_since = self.behind_since.take().unwrap_or(now);
        if unix_ms < CLOCK_SET_FROM_UNIX_MS {
            // The clock has not been set, so ignore it.
        } else if is_far && offset_ms > self.history.offset_ms {
            self.history.add_leap(offset_ms, now);
        } else if is_far && now < behind_since.plus_ms(CLOCK_SETTLED_MS) {
            // A machine without a clock battery boots with its image's date. Recovering from that is not a leap.
            self.behind_since = Some(behind_since);
        } else if is_far {
            self.history = ClockHistory { offset_ms, leap: None };
        } else if step_ms > CLOCK_SETTLED_MS {
            // Small steps must not add up to a leap.
            self.history.offset_ms = offset_ms;
        }
        self.has_changed |= self.history != before;
        let leap = self.history.leap;
        ClockReading { unix_ms, now, leap, has_jumped: leap.is_some() && leap != before.leap }
    }
}

impl ClockReading {
    /// Returns the wall-clock time to use for a log with a maximum age of `age_ms`.
    #[must_use]
    pub fn unix_ms_for(self, age_ms: u64) -> u64 {
        match self.leap.filter(|leap| self.now < leap.at.plus_ms(age_ms)) {
            Some(leap) => self.unix_ms.min(unix_ms_at(self.now, leap.offset_before_ms)),
            None => self.unix_ms,
        }
    }
}

impl ClockHistory {
    fn add_leap(&mut self, offset_ms: i64, now: SteadyTime) {
        let offset_before_ms = std::mem::replace(&mut self.offset_ms, offset_ms);
        let is_first_setting = unix_ms_at(now, offset_before_ms) < CLOCK_SET_FROM_UNIX_MS;
        // Leaps within one week are treated as one. Otherwise, records would never age on a node that is off most of
        // the time.
        let has_recent_leap = self.leap.is_some_and(|leap| now < leap.at.plus_ms(OFF_MS_MAX));
        if !is_first_setting && !has_recent_leap {
            self.leap = Some(ClockLeap { offset_before_ms, at: now });
        }
    }

    fn to_bytes(self) -> Vec<u8> {
        let mut bytes = vec![VERSION];
        bytes.extend(self.offset_ms.to_le_bytes());
        if let Some(leap) = self.leap {
            bytes.extend(leap.offset_before_ms.to_le_bytes());
            bytes.extend(leap.at.to_le_bytes());
        }
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (numbers, _) = bytes.strip_prefix(&[VERSION])?.as_chunks();
        let (offset, rest) = numbers.split_first()?;
        let leap = rest.first_chunk().map(|[offset_before, steady]| ClockLeap {
            offset_before_ms: i64::from_le_bytes(*offset_before),
            at: SteadyTime::from_le_bytes(*steady),
        });
        Some(Self { offset_ms: i64::from_le_bytes(*offset), leap })
    }
}

/// Converts a steady time to wall-clock time using an offset.
const fn unix_ms_at(time: SteadyTime, offset_ms: i64) -> u64 {
    time.as_ms().saturating_add_signed(offset_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;
    const TODAY_MS: u64 = 1_790_000_000_000;
    const AGE_MS: u64 = 10 * DAY_MS;

    /// Returns the day used for aging records when the node has run for `days_run` days and its clock shows
    /// `day_shown`.
    fn aging_day(aging: &mut RetentionClock, days_run: u64, day_shown: u64) -> u64 {
        let reading =
            aging.handle_time(TODAY_MS + day_shown * DAY_MS, SteadyTime::from_ms(TODAY_MS + days_run * DAY_MS));
        (reading.unix_ms_for(AGE_MS) - TODAY_MS) / DAY_MS
    }

    #[test]
    fn clock_leap_applies_only_after_max_age() {
        let mut aging = RetentionClock::default();
        assert_eq!([0, 9, 10].map(|days| aging_day(&mut aging, days, days + 30)), [0, 9, 40]);
    }

    #[test]
    fn corrected_leap_does_not_mask_next_leap() {
        let mut aging = RetentionClock::default();
        for (days_run, day_shown) in [(0, 30), (1, 1), (2, 2), (20, 50)] {
            assert_eq!(aging_day(&mut aging, days_run, day_shown), days_run);
        }
    }

    #[test]
    fn records_age_on_node_running_one_day_in_fourteen() {
        let mut aging = RetentionClock::default();
        for days_run in 0..100 {
            let lag_days = 14 * days_run - aging_day(&mut aging, days_run, 14 * days_run);
            assert!(lag_days <= 14 * 7, "{lag_days} days behind after running for {days_run} days");
        }
    }

    #[test]
    fn booting_with_stale_date_is_not_leap() {
        for boot_ms in [5, TODAY_MS - 400 * DAY_MS] {
            let mut aging = RetentionClock::default();
            for day in 1..30 {
                let now = SteadyTime::from_ms(TODAY_MS + day * DAY_MS / 3);
                aging.handle_time(boot_ms, now);
                assert_eq!(aging.handle_time(TODAY_MS + day * DAY_MS, now).leap, None);
            }
        }
    }

    #[test]
    fn first_clock_sync_is_not_leap() {
        assert_eq!(RetentionClock::default().handle_time(TODAY_MS, SteadyTime::from_ms(5)).leap, None);
    }

    #[test]
    fn clock_history_round_trips() {
        for leap in [None, Some(ClockLeap { offset_before_ms: -3, at: SteadyTime::from_ms(4) })] {
            let history = ClockHistory { offset_ms: -5, leap };
            assert_eq!(ClockHistory::from_bytes(&history.to_bytes()), Some(history));
        }
    }
}
