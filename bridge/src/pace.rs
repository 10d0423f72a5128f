//! Rate limiter of a connection, in messages and in bytes (the generic cell rate algorithm). Pure.

use std::time::Duration;

use tokio::time::Instant;

/// Allowed lead of a connection over the rates. Covers the steps of the timer.
const BURST: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(crate) struct Pace {
    /// Time at which all that was sent is paid for.
    paid_at: Option<Instant>,
}

impl Pace {
    /// Returns the time at which the next message may be sent, if that is after `now`.
    pub(crate) fn wait_until(&self, now: Instant) -> Option<Instant> {
        self.paid_at.filter(|paid_at| *paid_at > now + BURST).map(|paid_at| paid_at - BURST)
    }

    /// Charges a message at the rates of messages and of bytes a second. Returns the delay that this adds.
    pub(crate) fn spend(&mut self, now: Instant, rate: Option<f64>, rate_bytes: Option<u64>, bytes: usize) -> Duration {
        if rate.is_none() && rate_bytes.is_none() {
            self.paid_at = None;
            return Duration::ZERO;
        }
        let seconds = rate.map_or(0.0, f64::recip).max(rate_bytes.map_or(0.0, |rate| bytes as f64 / rate as f64));
        let cost = Duration::from_secs_f64(seconds);
        let before = self.paid_at.map_or(now, |paid_at| paid_at.max(now));
        self.paid_at = Some(before + cost);
        (before + cost).saturating_duration_since(before.max(now + BURST))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_second_has_more_than_the_rate_and_a_twentieth() {
        for (rates, expected) in
            [((Some(90.0), None), 90), ((Some(90.0), Some(5_000)), 50), ((Some(5e4), None), 50_000)]
        {
            let mut pace = Pace::default();
            let begun = Instant::now();
            let mut sent = 0;
            for now in (0..1_000).map(|ms| begun + Duration::from_millis(ms)) {
                while pace.wait_until(now).is_none() {
                    pace.spend(now, rates.0, rates.1, 100);
                    sent += 1;
                }
            }
            assert!((expected..=expected + expected / 20 + 1).contains(&sent), "{rates:?}: {sent}");
        }
    }
}
