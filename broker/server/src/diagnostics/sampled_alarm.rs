//! An alarm whose condition is too expensive to check for every message.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::model::Finding;

const SAMPLE_INTERVAL_MS: u64 = 1_000;

/// The most recent finding, and when the next sample is due.
#[derive(Debug, Default)]
pub(crate) struct SampledAlarm {
    next_sample_ms: AtomicU64,
    latest: Mutex<Option<(u64, Finding)>>,
}

impl SampledAlarm {
    /// Returns true for at most one caller per interval.
    pub(crate) fn try_start_sample(&self, now_ms: u64) -> bool {
        let due_ms = self.next_sample_ms.load(Relaxed);
        now_ms >= due_ms
            && self.next_sample_ms.compare_exchange(due_ms, now_ms + SAMPLE_INTERVAL_MS, Relaxed, Relaxed).is_ok()
    }

    pub(crate) fn raise(&self, now_ms: u64, alarm: Finding) {
        *self.latest.lock() = Some((now_ms, alarm));
    }

    /// Returns the alarm if it was last raised at or after `since_ms`.
    pub(crate) fn raised_since(&self, since_ms: u64) -> Option<Finding> {
        self.latest.lock().as_ref().filter(|(at_ms, _)| *at_ms >= since_ms).map(|(_, alarm)| alarm.clone())
    }
}
