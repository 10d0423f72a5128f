//! The time by which records of logs become too old (docs/design/logs.md#retention).
//!
//! That is the time of day, unless it has leapt forward by more than a week. A box may have been off for so long, or
//! have a wrong date from a bad source, and cannot tell which. Records therefore age as if there had been no leap,
//! until their maximum age has passed since the leap. By then, all records from before it are too old by any clock.
//!
//! An *offset* is the time of day minus the steady time, in milliseconds.
//!
//! ```text
//! u8 version 1, i64 offset; after a leap also i64 offset before it, u64 its steady time
//! ```

use primer_core::time::SteadyTime;

use super::limits::{CLOCK_SET_FROM_UNIX_MS, CLOCK_SETTLED_MS};
use crate::limits::OFF_MS_MAX;

const VERSION: u8 = 1;

/// Step of the time of day by more than [`OFF_MS_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Leap {
    offset_before_ms: i64,
    at: SteadyTime,
}

/// Stored knowledge about the time of day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct History {
    /// Offset from which leaps are measured.
    offset_ms: i64,
    leap: Option<Leap>,
}

/// Detector of leaps.
#[derive(Debug, Default)]
pub struct RetentionClock {
    history: History,
    /// Steady time since which the clock has been far behind the history.
    behind_since: Option<SteadyTime>,
    has_changed: bool,
}

/// One reading of the clocks.
#[derive(Debug, Clone, Copy)]
pub struct ClockReading {
    unix_ms: u64,
    now: SteadyTime,
    leap: Option<Leap>,
    /// True if this reading has found the leap.
    pub has_leapt: bool,
}

impl RetentionClock {
    /// Creates the detector from the stored history, which is empty if there is none.
    #[must_use]
    pub fn from_bytes(stored: &[u8]) -> Self {
        Self { history: History::from_bytes(stored).unwrap_or_default(), ..Self::default() }
    }

    /// Returns the history if it has changed since the last call. If it is lost, the next process finds the same leap.
    pub fn take_unstored(&mut self) -> Option<Vec<u8>> {
        std::mem::take(&mut self.has_changed).then(|| self.history.to_bytes())
    }

    /// Takes a reading of the clocks on which the members agree.
    pub fn handle_time(&mut self, unix_ms: u64, now: SteadyTime) -> ClockReading {
        let before = self.history;
        let offset_ms = unix_ms.cast_signed().saturating_sub_unsigned(now.as_ms());
        let step_ms = offset_ms.abs_diff(self.history.offset_ms);
        let is_far = step_ms > OFF_MS_MAX;
        let behind_since = self.behind_since.take().unwrap_or(now);
        if unix_ms < CLOCK_SET_FROM_UNIX_MS {
            // The clock has not been set, and says nothing.
        } else if is_far && offset_ms > self.history.offset_ms {
            self.history.add_leap(offset_ms, now);
        } else if is_far && now < behind_since.plus_ms(CLOCK_SETTLED_MS) {
            // A box without a clock battery boots with the date of its image. The return from there is no leap.
            self.behind_since = Some(behind_since);
        } else if is_far {
            self.history = History { offset_ms, leap: None };
        } else if step_ms > CLOCK_SETTLED_MS {
            // Small steps must not add up to a leap.
            self.history.offset_ms = offset_ms;
        }
        self.has_changed |= self.history != before;
        let leap = self.history.leap;
        ClockReading { unix_ms, now, leap, has_leapt: leap.is_some() && leap != before.leap }
    }
}

impl ClockReading {
    /// Returns the time of day for a log whose records have the maximum age `age_ms`.
    #[must_use]
    pub fn unix_ms_for(self, age_ms: u64) -> u64 {
        match self.leap.filter(|leap| self.now < leap.at.plus_ms(age_ms)) {
            Some(leap) => self.unix_ms.min(unix_ms_at(self.now, leap.offset_before_ms)),
            None => self.unix_ms,
        }
    }
}

impl History {
    fn add_leap(&mut self, offset_ms: i64, now: SteadyTime) {
        let offset_before_ms = std::mem::replace(&mut self.offset_ms, offset_ms);
        let is_first_setting = unix_ms_at(now, offset_before_ms) < CLOCK_SET_FROM_UNIX_MS;
        // The leaps of one week count as one. Otherwise, a box that is off most of the time would never age a record.
        let has_recent_leap = self.leap.is_some_and(|leap| now < leap.at.plus_ms(OFF_MS_MAX));
        if !is_first_setting && !has_recent_leap {
            self.leap = Some(Leap { offset_before_ms, at: now });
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
        let leap = rest.first_chunk().map(|[offset_before, steady]| Leap {
            offset_before_ms: i64::from_le_bytes(*offset_before),
            at: SteadyTime::from_le_bytes(*steady),
        });
        Some(Self { offset_ms: i64::from_le_bytes(*offset), leap })
    }
}

/// Returns the time of day at a steady time, by an offset.
const fn unix_ms_at(time: SteadyTime, offset_ms: i64) -> u64 {
    time.as_ms().saturating_add_signed(offset_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3600 * 1000;
    const TODAY_MS: u64 = 1_790_000_000_000;
    const AGE_MS: u64 = 10 * DAY_MS;

    /// Returns the day by which records age, after a box has run for some days and its clock shows another day.
    fn aging_day(aging: &mut RetentionClock, days_run: u64, day_shown: u64) -> u64 {
        let reading =
            aging.handle_time(TODAY_MS + day_shown * DAY_MS, SteadyTime::from_ms(TODAY_MS + days_run * DAY_MS));
        (reading.unix_ms_for(AGE_MS) - TODAY_MS) / DAY_MS
    }

    #[test]
    fn a_leap_counts_after_the_maximum_age() {
        let mut aging = RetentionClock::default();
        assert_eq!([0, 9, 10].map(|days| aging_day(&mut aging, days, days + 30)), [0, 9, 40]);
    }

    #[test]
    fn a_corrected_leap_does_not_hide_the_next_one() {
        let mut aging = RetentionClock::default();
        for (days_run, day_shown) in [(0, 30), (1, 1), (2, 2), (20, 50)] {
            assert_eq!(aging_day(&mut aging, days_run, day_shown), days_run);
        }
    }

    #[test]
    fn records_age_on_a_box_that_runs_one_day_in_a_fortnight() {
        let mut aging = RetentionClock::default();
        for days_run in 0..100 {
            let lag_days = 14 * days_run - aging_day(&mut aging, days_run, 14 * days_run);
            assert!(lag_days <= 14 * 7, "{lag_days} days behind after {days_run} days of work");
        }
    }

    #[test]
    fn a_box_that_boots_in_1970_or_with_the_date_of_its_image_has_no_leap() {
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
    fn the_first_setting_of_a_clock_is_no_leap() {
        assert_eq!(RetentionClock::default().handle_time(TODAY_MS, SteadyTime::from_ms(5)).leap, None);
    }

    #[test]
    fn a_history_is_read_as_written() {
        for leap in [None, Some(Leap { offset_before_ms: -3, at: SteadyTime::from_ms(4) })] {
            let history = History { offset_ms: -5, leap };
            assert_eq!(History::from_bytes(&history.to_bytes()), Some(history));
        }
    }
}
