//! Exponential backoff: a delay that doubles from an initial value up to a maximum. Jitter is left to the caller.

use std::ops::Add;

/// Bounds for a delay that doubles. `T` is a [`Duration`](std::time::Duration) or a number, such as milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff<T> {
    /// Initial delay. Must be greater than zero.
    pub first: T,
    /// Maximum delay. Must be at least `first`.
    pub max: T,
}

impl<T: Copy + Ord + Add<Output = T>> Backoff<T> {
    /// Returns the delay that follows `last`. Pass zero to get the initial delay.
    #[must_use]
    pub fn after(&self, last: T) -> T {
        (last + last).clamp(self.first, self.max)
    }

    /// Returns the delay after the given number of doublings.
    #[must_use]
    pub fn nth(&self, doublings: u32) -> T {
        // After this many doublings, any delay has reached its maximum.
        (0..doublings.min(u64::BITS)).fold(self.first, |last, _| self.after(last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_maximum() {
        let backoff = Backoff { first: 3_u64, max: 20 };
        assert_eq!([0, 3, 12, 20].map(|last| backoff.after(last)), [3, 6, 20, 20]);
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|doublings| backoff.nth(doublings)), [3, 6, 12, 20, 20]);
    }
}
