//! Exponential back-off: a pause that doubles from a first value up to a maximum. Jitter is up to the caller.

use std::ops::Add;

/// Range of a pause that doubles. `T` is a [`Duration`](std::time::Duration), or a number such as milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff<T> {
    /// First pause. Greater than zero.
    pub first: T,
    /// Longest pause. At least `first`.
    pub max: T,
}

impl<T: Copy + Ord + Add<Output = T>> Backoff<T> {
    /// Returns the pause that follows `last`. The first pause follows a pause of zero.
    #[must_use]
    pub fn after(&self, last: T) -> T {
        (last + last).clamp(self.first, self.max)
    }

    /// Returns the pause after a number of doublings.
    #[must_use]
    pub fn nth(&self, doublings: u32) -> T {
        // After that many doublings, every pause has reached its maximum.
        (0..doublings.min(u64::BITS)).fold(self.first, |last, _| self.after(last))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_doubles_up_to_its_maximum() {
        let backoff = Backoff { first: 3_u64, max: 20 };
        assert_eq!([0, 3, 12, 20].map(|last| backoff.after(last)), [3, 6, 20, 20]);
        assert_eq!([0, 1, 2, 3, u32::MAX].map(|doublings| backoff.nth(doublings)), [3, 6, 12, 20, 20]);
    }
}
