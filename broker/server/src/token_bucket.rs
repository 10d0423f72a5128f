//! Token bucket rate limits, in tokens per second. The caller passes in the current time.

use std::time::Duration;

use primer_core::rate_limiter::RateLimiter;

/// A bucket that holds one second's worth of tokens. It can go into debt, which the caller must wait out.
#[derive(Debug, Clone)]
pub(crate) struct TokenBucket {
    per_second: u32,
    limiter: RateLimiter<Duration>,
}

impl TokenBucket {
    /// Returns a full bucket. If `per_second` is 0, the rate is unlimited.
    pub(crate) fn new(per_second: u32) -> Self {
        Self { per_second, limiter: RateLimiter::new(Duration::from_secs(1)) }
    }

    /// Forgives any debt that would take longer than `seconds` to repay.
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
    fn bucket_allows_one_second_burst_then_limits_rate() {
        let mut bucket = TokenBucket::new(100);
        assert_eq!(bucket.spend(100, 0), 0);
        let wait = bucket.spend(50, 0);
        assert!((500..=501).contains(&wait), "{wait}");
        assert_eq!(bucket.spend(0, wait), 0);
        assert!(bucket.spend(1000, 10_000) > 8_000, "the bucket must hold at most one second's worth of tokens");
    }

    #[test]
    fn rate_zero_never_waits() {
        assert_eq!(TokenBucket::new(0).spend(u64::MAX, 0), 0);
    }
}
