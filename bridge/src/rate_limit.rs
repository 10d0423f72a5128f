//! Per-connection rate limits, in messages and bytes. Performs no I/O.

use std::time::Duration;

use primer_core::rate_limiter::RateLimiter;
use tokio::time::Instant;

/// How far a connection may run ahead of its rate limits. This covers the timer's granularity.
const BURST: Duration = Duration::from_millis(40);

#[derive(Debug)]
pub(crate) struct Throttle(RateLimiter<Instant>);

impl Default for Throttle {
    fn default() -> Self {
        Self(RateLimiter::new(BURST))
    }
}

impl Throttle {
    /// Returns the time at which the next message may be sent, if that is after `now`.
    pub(crate) fn wait_until(&self, now: Instant) -> Option<Instant> {
        self.0.wait_until(now)
    }

    /// Charges a message against the message and byte rates, both per second. Returns the added delay.
    pub(crate) fn spend(&mut self, now: Instant, rate: Option<f64>, rate_bytes: Option<u64>, bytes: usize) -> Duration {
        if rate.is_none() && rate_bytes.is_none() {
            *self = Self::default();
            return Duration::ZERO;
        }
        let seconds = rate.map_or(0.0, f64::recip).max(rate_bytes.map_or(0.0, |rate| bytes as f64 / rate as f64));
        let before = self.wait_until(now).unwrap_or(now);
        self.0.spend(now, Duration::from_secs_f64(seconds));
        self.wait_until(now).map_or(Duration::ZERO, |after| after - before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_stays_within_five_percent_of_rate() {
        for (rates, expected) in
            [((Some(90.0), None), 90), ((Some(90.0), Some(5_000)), 50), ((Some(5e4), None), 50_000)]
        {
            let mut throttle = Throttle::default();
            let begun = Instant::now();
            let mut sent = 0;
            for now in (0..1_000).map(|ms| begun + Duration::from_millis(ms)) {
                while throttle.wait_until(now).is_none() {
                    throttle.spend(now, rates.0, rates.1, 100);
                    sent += 1;
                }
            }
            assert!((expected..=expected + expected / 20 + 1).contains(&sent), "{rates:?}: {sent}");
        }
    }
}
