//! Store options, and the sizes derived from the disk budget.

use std::time::Duration;

use crate::limits::{
    BUDGET_BYTES_MIN, DOUBLINGS_MAX, DOUBLINGS_MIN, DOUBLINGS_USUAL, NON_SEGMENT_BYTES, SEGMENTS_PER_BUDGET,
    segment_bytes,
};

/// When a write is considered durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sync {
    /// Immediately. The write is included in the next commit and synced within [`Options::sync_interval`].
    Background,
    /// After the group commit that contains the write has been synced to disk.
    #[default]
    Batch,
    /// Like [`Sync::Batch`], but with one commit per message. A write that includes state changes is never split.
    Each,
}

/// Options for the durable store.
#[derive(Debug, Clone)]
pub struct Options {
    /// When a message may be acknowledged.
    pub sync: Sync,
    /// Maximum total size of the store's files, in bytes.
    pub budget_bytes: u64,
    /// File size in bytes at which the store starts a new file. A small disk limit may force smaller files. One or two
    /// files are read at startup.
    pub rotation_bytes: u64,
    /// Maximum delay before syncing a write that no caller is waiting for. This bounds data loss in a power failure.
    pub sync_interval: Duration,
    /// How long to delay writing a message whose destinations are [prompt](crate::LatencyProbe). If they release it in
    /// time, the write is skipped. The default is roughly the duration of a sync on a flash card. Zero disables the
    /// delay.
    pub delivery_wait: Duration,
    /// How long a sync waits for more messages when fewer than ten are pending, unless a publisher is
    /// [impatient](crate::Patience::Impatient). This trades acknowledgment latency for fewer syncs. Zero disables the
    /// delay.
    pub gather: Duration,
    /// Target for the maximum bytes written per day, or 0 for no target. While writes exceed this rate, each sync waits
    /// 150 ms for more messages if all publishers are [patient](crate::Patience::Patient). See [`Wear`](crate::Wear).
    pub daily_write_budget_bytes: u64,
    /// Whether old messages may be evicted when the disk limit is reached. If `false`, new messages are rejected
    /// instead.
    pub evicts: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            sync: Sync::Batch,
            budget_bytes: 4 << 30,
            rotation_bytes: segment_bytes(DOUBLINGS_USUAL),
            sync_interval: Duration::from_secs(5),
            delivery_wait: Duration::from_millis(20),
            gather: Duration::ZERO,
            daily_write_budget_bytes: 3 << 30,
            evicts: true,
        }
    }
}

impl Options {
    /// Returns the maximum length of a segment in bytes.
    pub(crate) fn segment_bytes(&self) -> u64 {
        let bytes_per_segment = self.budget_bytes.saturating_sub(NON_SEGMENT_BYTES) / SEGMENTS_PER_BUDGET;
        let fitting =
            (DOUBLINGS_MIN..=DOUBLINGS_MAX).rev().map(segment_bytes).find(|bytes| *bytes <= bytes_per_segment);
        fitting.unwrap_or(segment_bytes(DOUBLINGS_MIN))
    }

    /// Returns the length of a typical segment in bytes.
    pub(crate) fn usual_segment_bytes(&self) -> u64 {
        self.rotation_bytes.min(self.segment_bytes())
    }

    /// Returns how many maximum-length segments fit in the budget.
    pub(crate) fn slots(&self) -> u64 {
        (self.budget_bytes.max(BUDGET_BYTES_MIN) - NON_SEGMENT_BYTES) / self.segment_bytes()
    }

    /// Returns the file space that one draft's messages may use, in bytes. This is half a segment, because the segment
    /// also needs space for a state snapshot.
    pub(crate) fn draft_cost_max(&self) -> u64 {
        self.segment_bytes() / 2
    }
}
