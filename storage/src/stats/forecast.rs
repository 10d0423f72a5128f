//! Forecasts the time until the store reaches its high watermark. This module reads no clock.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use crate::limits::{FORECAST_INTERVAL, FORECAST_SAMPLES};

/// Samples of the live record size over the last few minutes.
#[derive(Debug, Default)]
pub(crate) struct Forecast {
    samples: VecDeque<(Instant, u64)>,
}

impl Forecast {
    /// Records the live bytes and the space remaining for more records. Returns how long that space will last, or
    /// `None` if the live records aren't growing.
    pub(crate) fn update(&mut self, now: Instant, live_bytes: u64, capacity_bytes: u64) -> Option<Duration> {
        if self.samples.back().is_none_or(|(at, _)| now >= *at + FORECAST_INTERVAL) {
            self.samples.push_back((now, live_bytes));
        }
        let window = FORECAST_INTERVAL * FORECAST_SAMPLES;
        // Keep the newest sample from before the window, because an idle store doesn't take samples.
        while self.samples.get(1).is_some_and(|(at, _)| *at + window <= now) {
            self.samples.pop_front();
        }
        let (since, before) = *self.samples.front()?;
        let has_shrunk = self.samples.iter().rev().nth(1).is_some_and(|(_, recent)| live_bytes < *recent);
        let growth = live_bytes.checked_sub(before).filter(|growth| *growth > 0 && !has_shrunk)?;
        let observed = Some(now - since).filter(|observed| *observed >= FORECAST_INTERVAL)?;
        Duration::try_from_secs_f64(observed.as_secs_f64() * capacity_bytes as f64 / growth as f64).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds in one live byte count per second, and returns how many seconds 1,000,000 free bytes would last after
    /// each.
    fn forecasts(live: impl Iterator<Item = u64>) -> Vec<Option<u64>> {
        let began = Instant::now();
        let mut forecast = Forecast::default();
        let update = |(second, live)| forecast.update(began + Duration::from_secs(second), live, 1_000_000);
        (0..).zip(live).map(update).map(|left| left.map(|left| left.as_secs())).collect()
    }

    #[test]
    fn forecast_is_stable_for_once_a_minute_writes() {
        let all = forecasts((0..2_000).map(|second| second / 60 * 600));
        assert!(all[400..].iter().all(|left| left.is_some_and(|left| (80_000..130_000).contains(&left))), "{all:?}");
    }

    #[test]
    fn forecast_clears_when_backlog_drains_or_stops_growing() {
        let growing = || (0..100).map(|second| second * 1_000);
        let draining = forecasts(growing().chain((0..20).map(|second| 99_000 - second * 1_000)));
        assert_eq!((draining[99], draining[119]), (Some(1_000), None));
        assert_eq!(forecasts(growing().chain([99_000; 320])).pop(), Some(None));
    }
}
