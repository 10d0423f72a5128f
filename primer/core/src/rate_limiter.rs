//! Rate limiter by the generic cell rate algorithm (ITU-T I.371), which is a token bucket that counts in time.
//!
//! Each use costs a time: at 50 messages a second, a message costs 20 ms. The caller passes the cost, so the rate can
//! change at any moment.

use std::{
    ops::{Add, Sub},
    time::Duration,
};

/// Debt of a user of a limited resource. `T` is a point in time: an instant, or a [`Duration`] since some start.
#[derive(Debug, Clone)]
pub struct RateLimiter<T> {
    /// Debt that causes no wait.
    burst: Duration,
    /// Time at which all uses so far are paid for.
    paid_at: Option<T>,
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Duration, Output = T>> RateLimiter<T> {
    /// Creates a limiter without debt, whose user may be ahead of the rate by `burst`.
    #[must_use]
    pub const fn new(burst: Duration) -> Self {
        Self { burst, paid_at: None }
    }

    /// Charges a use. The debt may exceed the burst, and the user then has to wait.
    pub fn spend(&mut self, now: T, cost: Duration) {
        self.paid_at = Some(self.paid_at.map_or(now, |paid_at| paid_at.max(now)) + cost);
    }

    /// Forgives the debt that would cause a longer wait than `wait_max`.
    pub fn limit_wait(&mut self, now: T, wait_max: Duration) {
        self.paid_at = self.paid_at.map(|paid_at| paid_at.min(now + self.burst + wait_max));
    }

    /// Returns the earliest time of the next use, if that is after `now`.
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
    fn a_burst_goes_at_once_and_a_rest_saves_up_no_more() {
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
