//! Options of a store, and the sizes that follow from its budget.

use std::time::Duration;

use crate::limits::{
    BESIDE_BYTES, BUDGET_BYTES_MIN, DOUBLINGS_MAX, DOUBLINGS_MIN, DOUBLINGS_USUAL, SEGMENTS_PER_BUDGET, segment_bytes,
};

/// Point at which a submitted draft counts as durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sync {
    /// Immediately. The draft is written with the next commit, and synced within [`Options::sync_interval`].
    Background,
    /// After the group commit with the draft is on disk.
    #[default]
    Batch,
    /// Like [`Sync::Batch`], but with one commit per message. A draft with changes stays in one commit.
    Each,
}

/// Options of a store.
#[derive(Debug, Clone)]
pub struct Options {
    /// Point at which a message may be acknowledged.
    pub sync: Sync,
    /// Maximum length of all files together, in bytes.
    pub budget_bytes: u64,
    /// Length in bytes at which the store begins another file, unless a small budget needs shorter files. A start reads
    /// one or two files.
    pub rotation_bytes: u64,
    /// Longest time from the write of an unawaited draft to the sync, and so the longest loss in a power cut.
    pub sync_interval: Duration,
    /// Longest wait for [prompt](crate::LatencyProbe) destinations, whose release of a message replaces the write. The
    /// default is about as long as the sync of a flash card. Zero disables the wait.
    pub delivery_wait: Duration,
    /// Time that a sync waits for more messages while fewer than ten are pending, unless a publisher is
    /// [impatient](crate::Patience::Impatient). Makes syncs fewer, and acknowledgements later. Zero disables the wait.
    pub gather: Duration,
    /// Bytes that the store should write per day at most; 0 for no budget. While the store writes faster, a sync waits
    /// 150 ms for more messages if all publishers are [patient](crate::Patience::Patient). See [`Wear`](crate::Wear).
    pub daily_write_budget_bytes: u64,
    /// True if old messages may be evicted when the budget is used up. Otherwise new messages are refused.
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
        let room = self.budget_bytes.saturating_sub(BESIDE_BYTES) / SEGMENTS_PER_BUDGET;
        let fitting = (DOUBLINGS_MIN..=DOUBLINGS_MAX).rev().map(segment_bytes).find(|bytes| *bytes <= room);
        fitting.unwrap_or(segment_bytes(DOUBLINGS_MIN))
    }

    /// Returns the length of a usual segment in bytes.
    pub(crate) fn usual_segment_bytes(&self) -> u64 {
        self.rotation_bytes.min(self.segment_bytes())
    }

    /// Returns the number of segments of the maximum length that fit into the budget.
    pub(crate) fn slots(&self) -> u64 {
        (self.budget_bytes.max(BUDGET_BYTES_MIN) - BESIDE_BYTES) / self.segment_bytes()
    }

    /// Returns the bytes of a file that the messages of one draft may take: half of a segment, which also needs room
    /// for a snapshot of the state.
    pub(crate) fn draft_cost_max(&self) -> u64 {
        self.segment_bytes() / 2
    }
}
