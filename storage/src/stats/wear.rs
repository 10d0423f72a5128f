//! A leaky bucket that compares the write rate with the daily write budget. This module reads no clock.

use std::time::{Duration, Instant};

use crate::limits::{WEAR_AHEAD_GATHER, WEAR_AHEAD_MAX, WEAR_ALARM_AFTER, WEAR_TARGET_PERCENT};

const DAY: Duration = Duration::from_secs(86_400);

/// The store's write rate relative to the daily write budget.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wear {
    /// The store is writing at no more than three quarters of the budgeted rate.
    #[default]
    Within,
    /// The store is writing faster than that, and is batching messages from patient publishers.
    Gathering,
    /// The store has exceeded the full budgeted rate for five minutes, despite batching.
    Excessive,
}

/// Meters the bytes that a store writes.
#[derive(Debug)]
pub(crate) struct WearMeter {
    daily_bytes: u64,
    /// Total bytes counted so far.
    counted_bytes: u64,
    /// When the budget will have caught up with all counted bytes.
    paid_at: Instant,
    /// The equivalent of `paid_at` for the lower rate that gathering aims for.
    target_paid_at: Instant,
    /// When writes got far ahead of the budget.
    far_ahead_since: Option<Instant>,
}

impl WearMeter {
    /// Creates a meter for a budget in bytes per day, where 0 means no budget.
    pub(crate) const fn new(daily_bytes: u64, written_bytes: u64, now: Instant) -> Self {
        Self { daily_bytes, counted_bytes: written_bytes, paid_at: now, target_paid_at: now, far_ahead_since: None }
    }

    /// Changes the budget. A new budget doesn't inherit the old one's debt.
    pub(crate) const fn set_budget(&mut self, daily_bytes: u64, now: Instant) {
        if daily_bytes != self.daily_bytes {
            *self = Self::new(daily_bytes, self.counted_bytes, now);
        }
    }

    /// Records the total bytes written, and returns the wear level.
    pub(crate) fn update(&mut self, written_bytes: u64, now: Instant) -> Wear {
        let new_bytes = written_bytes - std::mem::replace(&mut self.counted_bytes, written_bytes);
        if self.daily_bytes == 0 {
            return Wear::Within;
        }
        let price = DAY.mul_f64((new_bytes as f64 / self.daily_bytes as f64).min(1.0));
        let ahead = charge(&mut self.paid_at, price, now);
        let ahead_of_aim = charge(&mut self.target_paid_at, price * 100 / WEAR_TARGET_PERCENT, now);
        self.far_ahead_since = (ahead > WEAR_AHEAD_MAX / 2).then(|| self.far_ahead_since.unwrap_or(now));
        match self.far_ahead_since {
            Some(since) if now >= since + WEAR_ALARM_AFTER => Wear::Excessive,
            _ if ahead_of_aim > WEAR_AHEAD_GATHER => Wear::Gathering,
            _ => Wear::Within,
        }
    }

    /// Returns when the wear level will drop if nothing more is written.
    pub(crate) fn deadline(&self, now: Instant) -> Option<Instant> {
        let drops_at =
            [self.paid_at.checked_sub(WEAR_AHEAD_MAX / 2), self.target_paid_at.checked_sub(WEAR_AHEAD_GATHER)];
        drops_at.into_iter().flatten().find(|at| *at > now)
    }
}

/// Adds the time that the budget needs to cover some bytes. Returns how far writes are ahead of the budget.
fn charge(paid_at: &mut Instant, price: Duration, now: Instant) -> Duration {
    let ahead = (paid_at.saturating_duration_since(now) + price).min(WEAR_AHEAD_MAX);
    *paid_at = now + ahead;
    ahead
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes the given number of bytes each second against a budget of 1,000 per second, and returns the wear level
    /// after each.
    fn verdicts(seconds: impl Iterator<Item = u64>) -> Vec<Wear> {
        let began = Instant::now();
        let mut total = 0;
        let mut meter = WearMeter::new(86_400_000, 0, began);
        let verdict = |(bytes, second)| {
            total += bytes;
            meter.update(total, began + Duration::from_secs(second))
        };
        seconds.zip(1..).map(verdict).collect()
    }

    #[test]
    fn rate_within_budget_raises_no_alarm() {
        assert_eq!(verdicts([740; 1_000].into_iter()).into_iter().max(), Some(Wear::Within));
        assert_eq!(verdicts([990; 1_000].into_iter()).into_iter().max(), Some(Wear::Gathering));
    }

    #[test]
    fn burst_raises_no_alarm_and_clears_after_one_minute() {
        let all = verdicts([1 << 30].into_iter().chain([0; 60]));
        assert_eq!((all.iter().max(), all.last()), (Some(&Wear::Gathering), Some(&Wear::Within)));
    }

    #[test]
    fn sustained_excess_raises_alarm_until_it_stops() {
        let all = verdicts([2_000; 400].into_iter().chain([0; 31]));
        assert_eq!([all[5], all[299], all[399], all[430]], [Wear::Gathering, Wear::Gathering, Wear::Excessive, all[5]]);
    }
}
