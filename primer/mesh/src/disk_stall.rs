//! Detection of a disk that hangs. Such a disk reports no error, so only the lack of progress shows it.

use crate::limits::{DISK_STALL_MS, MESH_TICK_MS};

/// Watches the oldest unfinished commit of a store.
#[derive(Debug)]
pub struct StallDetector<C> {
    oldest: Option<C>,
    looked_ms: u64,
    waited_ms: u64,
}

impl<C> Default for StallDetector<C> {
    fn default() -> Self {
        Self { oldest: None, looked_ms: 0, waited_ms: 0 }
    }
}

impl<C: PartialEq> StallDetector<C> {
    /// Returns true if `oldest` has been unfinished for [`DISK_STALL_MS`] beyond `delay_ms`, the time for which the
    /// store may hold a commit back on purpose. The host calls this at least every second [`MESH_TICK_MS`].
    pub fn look(&mut self, now_ms: u64, oldest: Option<C>, delay_ms: u64) -> bool {
        // A longer pause is one of the whole process, and not the fault of the disk.
        let passed_ms = now_ms.saturating_sub(self.looked_ms).min(2 * MESH_TICK_MS);
        self.waited_ms = if oldest.is_some() && oldest == self.oldest { self.waited_ms + passed_ms } else { 0 };
        self.oldest = oldest;
        self.looked_ms = now_ms;
        self.waited_ms >= DISK_STALL_MS + delay_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_stall_ms(interval_ms: usize, delay_ms: u64, oldest: fn(u64) -> Option<u64>) -> Option<u64> {
        let mut detector = StallDetector::default();
        (0..60_000).step_by(interval_ms).find(|now_ms| detector.look(*now_ms, oldest(*now_ms), delay_ms))
    }

    #[test]
    fn only_a_commit_that_waits_in_a_running_process_is_a_stall() {
        assert_eq!(first_stall_ms(200, 0, |_| Some(7)), Some(DISK_STALL_MS));
        assert_eq!(first_stall_ms(200, 1_000, |_| Some(7)), Some(DISK_STALL_MS + 1_000));
        assert_eq!(first_stall_ms(200, 0, |_| None), None, "idle");
        assert_eq!(first_stall_ms(200, 0, |now_ms| Some(now_ms / 2_000)), None, "slow");
        assert_eq!(first_stall_ms(30_000, 0, |_| Some(7)), None, "frozen");
    }
}
