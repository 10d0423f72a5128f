//! Open loop: schedules messages at a fixed rate, however fast the broker is.

/// A fixed message rate, spread round-robin across the publishers.
#[derive(Debug, Clone)]
pub(crate) struct Pace {
    /// Messages per second.
    rate: f64,
    start_ns: u64,
    next: u64,
}

#[expect(clippy::cast_precision_loss, reason = "a nanosecond of error is negligible over hours")]
impl Pace {
    pub(crate) const fn new(rate: f64) -> Self {
        Self { rate, start_ns: 0, next: 0 }
    }

    pub(crate) const fn begin(&mut self, now_ns: u64) {
        self.start_ns = now_ns;
        self.next = 0;
    }

    /// Returns the next message due at `now_ns`: its number, which determines the publisher, and its due time.
    pub(crate) fn next_due(&mut self, now_ns: u64) -> Option<(usize, u64)> {
        let due_ns = self.next_ns();
        if due_ns > now_ns {
            return None;
        }
        self.next += 1;
        Some((usize::try_from(self.next - 1).unwrap_or(0), due_ns))
    }

    /// Returns the number of messages due before `until_ns` that [`next_due`](Self::next_due) has not returned yet.
    pub(crate) fn missed(&self, until_ns: u64) -> u64 {
        let due = as_u64(until_ns.saturating_sub(self.start_ns) as f64 * self.rate / 1e9);
        due.saturating_sub(self.next)
    }

    pub(crate) fn next_ns(&self) -> u64 {
        self.start_ns.saturating_add(as_u64(self.next as f64 / self.rate * 1e9))
    }
}

#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "float-to-integer casts saturate")]
const fn as_u64(number: f64) -> u64 {
    number as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_messages_keep_their_due_times() {
        let mut pace = Pace::new(1000.0);
        pace.begin(5_000_000);
        assert_eq!(pace.next_due(4_999_999), None);
        assert_eq!(pace.next_due(5_000_000), Some((0, 5_000_000)));
        assert_eq!(pace.next_due(5_500_000), None);
        assert_eq!(pace.next_due(9_000_000), Some((1, 6_000_000)), "an overdue message must keep its due time");
        assert_eq!(pace.next_due(9_000_000), Some((2, 7_000_000)));
        assert_eq!(pace.next_ns(), 8_000_000);
    }

    #[test]
    fn missed_counts_overdue_messages() {
        let mut pace = Pace::new(1000.0);
        pace.begin(0);
        assert_eq!(pace.missed(10_000_000), 10);
        assert!(pace.next_due(9_000_000).is_some());
        assert_eq!(pace.missed(10_000_000), 9);
    }

    /// Regression: with a rate close to zero, the second message's due time overflowed.
    #[test]
    fn extreme_rates_do_not_overflow() {
        let mut slow = Pace::new(1e-300);
        slow.begin(5);
        assert_eq!((slow.next_due(5), slow.next_due(u64::MAX - 1)), (Some((0, 5)), None));
        let mut fast = Pace::new(1e300);
        fast.begin(5);
        assert_eq!((fast.next_due(5), fast.next_due(5)), (Some((0, 5)), Some((1, 5))));
    }
}
