//! Detects a hung disk. Such a disk reports no errors, so the only symptom is a lack of progress.

use crate::limits::{DISK_STALL_MS, MESH_TICK_MS};

/// Monitors a store's oldest unfinished commit.
#[derive(Debug)]
pub struct StallDetector<C> {
    oldest: Option<C>,
    checked_ms: u64,
    waited_ms: u64,
}

impl<C> Default for StallDetector<C> {
    fn default() -> Self {
        Self { oldest: None, checked_ms: 0, waited_ms: 0 }
    }
}

impl<C: PartialEq> StallDetector<C> {
    /// Returns true if `oldest` has been pending for [`DISK_STALL_MS`] on top of `delay_ms`, the time for which the
    /// store may deliberately delay a commit. The host must call this at least once every two [`MESH_TICK_MS`]
    /// intervals.
    pub fn check(&mut self, now_ms: u64, oldest: Option<C>, delay_ms: u64) -> bool {
        // A longer gap means that the whole process was paused, which is not the disk's fault.
        let passed_ms = now_ms.saturating_sub(self.checked_ms).min(2 * MESH_TICK_MS);
        self.waited_ms = if oldest.is_some() && oldest == self.oldest { self.waited_ms + passed_ms } else { 0 };
        self.oldest = oldest;
        self.checked_ms = now_ms;
        self.waited_ms >= DISK_STALL_MS + delay_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_stall_ms(interval_ms: usize, delay_ms: u64, oldest: fn(u64) -> Option<u64>) -> Option<u64> {
        let mut detector = StallDetector::default();
        (0..60_000).step_by(interval_ms).find(|now_ms| detector.check(*now_ms, oldest(*now_ms), delay_ms))
    }

    #[test]
    fn stall_requires_stuck_commit_in_running_process() {
        assert_eq!(first_stall_ms(200, 0, |_| Some(7)), Some(DISK_STALL_MS));
        assert_eq!(first_stall_ms(200, 1_000, |_| Some(7)), Some(DISK_STALL_MS + 1_000));
        assert_eq!(first_stall_ms(200, 0, |_| None), None, "idle");
        assert_eq!(first_stall_ms(200, 0, |now_ms| Some(now_ms / 2_000)), None, "slow");
        assert_eq!(first_stall_ms(30_000, 0, |_| Some(7)), None, "frozen");
    }
}
