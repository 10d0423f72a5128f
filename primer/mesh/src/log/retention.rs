//! Policies for log files: when records are moved into them, and which records retention and the disk limit remove.

use super::{
    LocalLog,
    limits::{FILE_BYTES_MAX, FOLLOWER_STEPS, MOVE_MS, RETENTION_STEPS, SCRUB_MS},
    query::{RecordPage, Status},
};

/// Parameters for expiring a log's records by age.
#[derive(Debug, Clone, Copy)]
pub struct ExpiryBounds {
    /// The wall-clock time against which ages are measured.
    pub unix_ms: u64,
    /// Maximum age.
    pub age_ms: u64,
    /// Records from this offset on have been on this node for less than the maximum age, regardless of their
    /// timestamps.
    pub old_end: u64,
}

/// The boundary for removing records by age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cutoff {
    /// Timestamp of the first record to keep.
    pub unix_ms: u64,
    /// All records from this offset on are kept, regardless of their timestamps.
    pub offset_max: u64,
    /// True if the oldest record's timestamp is in the future. The record is then deleted as soon as a later one
    /// expires. Waiting for its timestamp would suspend the maximum age for as long as the clock was once ahead.
    pub is_oldest_ahead: bool,
}

/// Retention on one node. A limit only applies once it is exceeded by a full step, so that the trim point moves
/// infrequently.
///
/// The head acts first. Other replicas step in a little later, because a head with a small disk may not hold the
/// records that exceed the log's age or size limit.
#[derive(Debug)]
pub struct Retention {
    /// The log's status on this node.
    pub status: Status,
    is_head: bool,
}

impl Retention {
    /// Captures a log's current state.
    #[must_use]
    pub fn of(log: &LocalLog) -> Self {
        Self { status: log.status(), is_head: log.is_head }
    }

    /// Returns the trim point that enforces a maximum record count. Only the head applies this limit.
    #[must_use]
    pub fn first_by_count(&self, messages_max: Option<u64>) -> u64 {
        let Status { first, end, ref gaps, .. } = self.status;
        let count = self.status.count(first, end);
        let Some(kept) = messages_max.filter(|max| self.is_head && self.exceeds(count, *max, 1)) else { return first };
        gaps.iter().fold(first + (count - kept), |first, gap| if gap.contains(first) { gap.end } else { first })
    }

    /// Returns the cutoff for expired records starting at `first`, or `None` if their removal is not due yet.
    #[must_use]
    pub fn cutoff(&self, first: u64, expiry: ExpiryBounds) -> Option<Cutoff> {
        let ExpiryBounds { unix_ms, age_ms, old_end } = expiry;
        let oldest_age_ms = unix_ms.saturating_sub(self.status.first_unix_ms.unwrap_or(unix_ms));
        let is_oldest_ahead = self.status.first_unix_ms > Some(unix_ms);
        if first >= old_end || !(is_oldest_ahead || self.exceeds(oldest_age_ms, age_ms, 1)) {
            return None;
        }
        // A hole that follows old records may be missing young ones.
        let hole = self.status.next_missing(self.status.next_held(first).unwrap_or(first));
        Some(Cutoff { unix_ms: unix_ms.checked_sub(age_ms)?, offset_max: hole.min(old_end), is_oldest_ahead })
    }

    /// Returns true if the oldest files must be deleted to meet the log's size limit.
    #[must_use]
    pub fn is_too_large(&self, file_bytes: u64, bytes_max: u64) -> bool {
        self.exceeds(file_bytes, bytes_max, 0)
    }

    fn exceeds(&self, value: u64, limit: u64, steps: u64) -> bool {
        let patience = if self.is_head { 0 } else { FOLLOWER_STEPS };
        self.status.is_member && value > limit.saturating_add(limit / RETENTION_STEPS * (steps + patience))
    }
}

/// How much of the disk limit the files of all logs use.
#[derive(Debug, Clone, Copy)]
pub struct DiskBudget {
    used: u64,
    allowed: u64,
}

impl DiskBudget {
    /// Divides up a disk limit. The store has priority, but the files always get a small share.
    #[must_use]
    pub fn new(limit: u64, store_bytes: u64, file_bytes: u64) -> Self {
        Self { used: file_bytes, allowed: (limit / 8 * 7).saturating_sub(store_bytes).max(limit / 16) }
    }

    /// Returns true if the files have no space for older records.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.used >= self.allowed / 16 * 15
    }

    /// Returns true if files must be deleted.
    #[must_use]
    pub const fn is_exceeded(self) -> bool {
        self.used > self.allowed
    }
}

/// Returns the size at which a log starts a new file, given the log's size limit and the disk limit.
#[must_use]
pub fn file_bytes(bytes_max: u64, disk_limit: u64) -> u64 {
    (bytes_max.min(disk_limit / 4) / RETENTION_STEPS).clamp(1_024, FILE_BYTES_MAX)
}

/// Schedules moving a log's records from the store to the files.
#[derive(Debug, Default)]
pub struct MoveTimer {
    moved_index: u64,
    waiting_since_ms: Option<u64>,
}

impl MoveTimer {
    /// Returns true if enough records have accumulated or they have waited long enough.
    pub fn is_due(&mut self, now_ms: u64, log: &LocalLog) -> bool {
        if log.committed.index == self.moved_index {
            return false;
        }
        log.recent_bytes() >= log.move_bytes || now_ms >= *self.waiting_since_ms.get_or_insert(now_ms) + MOVE_MS
    }

    /// Records that the batches up to `index` are in the files.
    pub const fn handle_moved(&mut self, index: u64) {
        self.moved_index = index;
        self.waiting_since_ms = None;
    }
}

/// Schedules the verification of a log's blocks. Each process starts at a random block.
#[derive(Debug, Default)]
pub struct ScrubSchedule {
    offset: Option<u64>,
    at_ms: u64,
    /// Number of records in the log at the last check.
    records: u64,
}

impl ScrubSchedule {
    /// Returns the offset of the next block to verify, if one is due.
    pub fn next(&mut self, now_ms: u64, log: &LocalLog, random: impl FnOnce() -> u64) -> Option<u64> {
        if now_ms < self.at_ms {
            return None;
        }
        let status = log.status();
        self.records = status.count(status.first, status.end).max(1);
        let from = self.offset.unwrap_or_else(|| status.first + random() % self.records);
        Some(status.next_held(from).unwrap_or(from))
    }

    /// Handles that block's records. An empty page starts the next pass.
    pub fn handle_page(&mut self, now_ms: u64, page: &RecordPage) {
        self.offset = Some(page.end());
        self.at_ms = now_ms + (SCRUB_MS * page.records.len().max(1) as u64 / self.records.max(1)).min(MOVE_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::query::OffsetSpan;

    /// Returns a replica of a log with 100 records from 1970 that is missing offsets 40 to 49.
    fn replica(is_head: bool) -> Retention {
        let held = vec![OffsetSpan { first: 0, end: 40 }, OffsetSpan { first: 50, end: 100 }];
        let status = Status { is_member: true, end: 100, held, first_unix_ms: Some(0), ..Status::default() };
        Retention { status, is_head }
    }

    #[test]
    fn age_cutoff_stops_at_holes_and_recent_arrivals() {
        let end =
            |old_end| Some(replica(true).cutoff(0, ExpiryBounds { unix_ms: 9_000, age_ms: 16, old_end })?.offset_max);
        assert_eq!([0, 20, 100].map(end), [None, Some(20), Some(40)]);
    }

    #[test]
    fn follower_applies_retention_later_than_head() {
        assert!(replica(true).is_too_large(17, 16) && !replica(false).is_too_large(17, 16));
        assert!(replica(false).is_too_large(19, 16));
        assert_eq!([true, false].map(|is_head| replica(is_head).first_by_count(Some(30))), [70, 0]);
    }
}
