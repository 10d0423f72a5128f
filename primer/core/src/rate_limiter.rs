//! A rate limiter based on the generic cell rate algorithm (ITU-T I.371): a token bucket measured in time.
//!
//! Each use costs a duration: at 50 messages per second, a message costs 20 ms. The caller supplies the cost, so the
//! rate can change at any time.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

/// Tracks one user's debt on a rate-limited resource. `T` is a point in time: an instant, or a [`Duration`] since some
/// start.
#[derive(Debug, Clone)]
pub struct RateLimiter<T> {
    /// How much debt is allowed before the user must wait.
    burst: Duration,
    /// When all uses so far will have been paid off.
    paid_at: Option<T>,
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Duration, Output = T>> RateLimiter<T> {
    /// Creates a limiter with no debt, which lets its user run ahead of the rate by `burst`.
    #[must_use]
    pub const fn new(burst: Duration) -> Self {
        Self { burst, paid_at: None }
    }

    /// Charges for one use. The debt may exceed the burst, in which case the user must wait.
    pub fn spend(&mut self, now: T, cost: Duration) {
        self.paid_at = Some(self.paid_at.map_or(now, |paid_at| paid_at.max(now)) + cost);
    }

    /// Forgives any debt that would cause a wait longer than `wait_max`.
    pub fn limit_wait(&mut self, now: T, wait_max: Duration) {
        self.paid_at = self.paid_at.map(|paid_at| paid_at.min(now + self.burst + wait_max));
    }

    /// Returns the earliest time for the next use, if that is after `now`.
    #[must_use]
    pub fn wait_until(&self, now: T) -> Option<T> {
        self.paid_at.filter(|paid_at| *paid_at > now + self.burst).map(|paid_at| paid_at - self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn burst_is_immediate_and_idle_credit_is_capped() {
        let mut limiter = RateLimiter::new(SECOND);
        limiter.spend(Duration::ZERO, SECOND);
        assert_eq!(limiter.wait_until(Duration::ZERO), None);
        limiter.spend(Duration::ZERO, SECOND / 2);
        assert_eq!(limiter.wait_until(Duration::ZERO), Some(SECOND / 2));
        let later = 100 * SECOND;
        limiter.spend(later, 10 * SECOND);
        assert_eq!(limiter.wait_until(later), Some(later + 9 * SECOND));
        limiter.limit_wait(later, 2 * SECOND);
        assert_eq!(limiter.wait_until(later), Some(later + 2 * SECOND));
    }
}
