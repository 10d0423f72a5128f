//! Rate limits of the broker, which count tokens a second. The caller passes the time.

use std::time::Duration;

use primer_core::rate_limiter::RateLimiter;

/// Bucket that holds the tokens of one second. It can go into debt, which the caller has to wait out.
#[derive(Debug, Clone)]
pub(crate) struct Bucket {
    per_second: u32,
    limiter: RateLimiter<Duration>,
}

impl Bucket {
    /// Returns a full bucket. If `per_second` is 0, the rate is unlimited.
    pub(crate) fn new(per_second: u32) -> Self {
        Self { per_second, limiter: RateLimiter::new(Duration::from_secs(1)) }
    }

    /// Forgives the debt that takes longer than `seconds` to pay.
    pub(crate) fn limit_debt(&mut self, seconds: u32, now_ms: u64) {
        self.limiter.limit_wait(Duration::from_millis(now_ms), Duration::from_secs(seconds.into()));
    }

    /// Spends tokens and returns the number of milliseconds to wait before the next use.
    pub(crate) fn spend(&mut self, tokens: u64, now_ms: u64) -> u64 {
        let Some(cost) = Duration::from_secs(tokens).checked_div(self.per_second) else { return 0 };
        let now = Duration::from_millis(now_ms);
        self.limiter.spend(now, cost);
        self.limiter.wait_until(now).map_or(0, |end| (end - now).as_millis() as u64 + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_s_worth_goes_at_once_and_then_the_rate_holds() {
        let mut bucket = Bucket::new(100);
        assert_eq!(bucket.spend(100, 0), 0);
        let wait = bucket.spend(50, 0);
        assert!((500..=501).contains(&wait), "{wait}");
        assert_eq!(bucket.spend(0, wait), 0);
        assert!(bucket.spend(1000, 10_000) > 8_000, "no more than a second's worth is saved up");
    }

    #[test]
    fn rate_zero_never_waits() {
        assert_eq!(Bucket::new(0).spend(u64::MAX, 0), 0);
    }
}
