//! Detects rules that fail on every call.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Number of consecutive failed calls after which a rule is reported as failing.
const FAILURES_MIN: u64 = 3;
/// A rule is no longer reported once its latest failure is this old.
const RECENT_MS: u64 = 60_000;

/// Tracks one rule's consecutive failed calls.
#[derive(Debug, Default)]
pub(crate) struct FailureStreak {
    length: AtomicU64,
    last_failure_ms: AtomicU64,
}

impl FailureStreak {
    pub(crate) fn record(&self, now_ms: u64) {
        self.last_failure_ms.store(now_ms, Relaxed);
        self.length.fetch_add(1, Relaxed);
    }

    pub(crate) fn reset(&self) {
        // Runs after every successful call. Reading first keeps threads from contending for the cache line.
        if self.length.load(Relaxed) != 0 {
            self.length.store(0, Relaxed);
        }
    }

    /// Returns the number of consecutive failures if there are enough of them and the latest is recent.
    pub(crate) fn length_if_failing(&self, now_ms: u64) -> Option<u64> {
        let length = self.length.load(Relaxed);
        let is_recent = now_ms.saturating_sub(self.last_failure_ms.load(Relaxed)) < RECENT_MS;
        (length >= FAILURES_MIN && is_recent).then_some(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streak_expires_one_minute_after_last_failure() {
        let streak = FailureStreak::default();
        for now_ms in [0, 1_000, 2_000] {
            assert_eq!(streak.length_if_failing(now_ms), None);
            streak.record(now_ms);
        }
        assert_eq!(streak.length_if_failing(61_999), Some(3));
        assert_eq!(streak.length_if_failing(62_000), None);
    }
}
