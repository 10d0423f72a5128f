//! Decisions about the files of logs: when records move into them, and which records retention and the disk limit
//! remove.

use super::{
    LocalLog,
    limits::{FILE_BYTES_MAX, FOLLOWER_STEPS, MOVE_MS, RETENTION_STEPS, SCRUB_MS},
    query::{Page, Status},
};

/// Bounds for the removal of one log's records by their age.
#[derive(Debug, Clone, Copy)]
pub struct Expiry {
    /// Time of day by which the records age.
    pub unix_ms: u64,
    /// Maximum age.
    pub age_ms: u64,
    /// Offset from which records have not been at this node for that age, whatever their dates say.
    pub old_end: u64,
}

/// Removal of records by their age.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cutoff {
    /// Time of the first record that stays.
    pub unix_ms: u64,
    /// Offset from which all records stay, whatever their times.
    pub offset_max: u64,
    /// True if the oldest record is dated in the future. It is then deleted as soon as a later record is too old.
    /// Waiting for its date would suspend the maximum age for as long as a clock was once ahead.
    pub is_oldest_ahead: bool,
}

/// Retention at one node. Each limit applies once it is exceeded by a step, so that the trim point moves rarely.
///
/// The head comes first. Another replica steps in a little later, because a head with a small disk may not have the
/// records that exceed the age or the size of the log.
#[derive(Debug)]
pub struct Retention {
    /// The log at this node.
    pub status: Status,
    is_head: bool,
}

impl Retention {
    /// Looks at a log.
    #[must_use]
    pub fn of(log: &LocalLog) -> Self {
        Self { status: log.status(), is_head: log.is_head }
    }

    /// Returns the trim point for a maximum number of records, which only the head applies.
    #[must_use]
    pub fn first_by_count(&self, messages_max: Option<u64>) -> u64 {
        let Status { first, end, ref gaps, .. } = self.status;
        let count = self.status.count(first, end);
        let Some(kept) = messages_max.filter(|max| self.is_head && self.exceeds(count, *max, 1)) else { return first };
        gaps.iter().fold(first + (count - kept), |first, gap| if gap.contains(first) { gap.end } else { first })
    }

    /// Returns the records from `first` on that are too old; `None` if their removal is not due.
    #[must_use]
    pub fn cutoff(&self, first: u64, expiry: Expiry) -> Option<Cutoff> {
        let Expiry { unix_ms, age_ms, old_end } = expiry;
        let oldest_age_ms = unix_ms.saturating_sub(self.status.first_unix_ms.unwrap_or(unix_ms));
        let is_oldest_ahead = self.status.first_unix_ms > Some(unix_ms);
        if first >= old_end || !(is_oldest_ahead || self.exceeds(oldest_age_ms, age_ms, 1)) {
            return None;
        }
        // A hole behind old records may have young ones.
        let hole = self.status.next_missing(self.status.next_held(first).unwrap_or(first));
        Some(Cutoff { unix_ms: unix_ms.checked_sub(age_ms)?, offset_max: hole.min(old_end), is_oldest_ahead })
    }

    /// Returns true if the oldest files have to go for the size of the log.
    #[must_use]
    pub fn is_too_large(&self, file_bytes: u64, bytes_max: u64) -> bool {
        self.exceeds(file_bytes, bytes_max, 0)
    }

    fn exceeds(&self, value: u64, limit: u64, steps: u64) -> bool {
        let patience = if self.is_head { 0 } else { FOLLOWER_STEPS };
        self.status.is_member && value > limit.saturating_add(limit / RETENTION_STEPS * (steps + patience))
    }
}

/// Use of the disk limit by the files of all logs.
#[derive(Debug, Clone, Copy)]
pub struct Room {
    used: u64,
    allowed: u64,
}

impl Room {
    /// Divides a disk limit. The store comes first, and the files always get a little.
    #[must_use]
    pub fn new(limit: u64, store_bytes: u64, file_bytes: u64) -> Self {
        Self { used: file_bytes, allowed: (limit / 8 * 7).saturating_sub(store_bytes).max(limit / 16) }
    }

    /// Returns true if the files have no room for older records.
    #[must_use]
    pub const fn is_full(self) -> bool {
        self.used >= self.allowed / 16 * 15
    }

    /// Returns true if files have to be deleted.
    #[must_use]
    pub const fn is_exceeded(self) -> bool {
        self.used > self.allowed
    }
}

/// Returns the length at which a log begins its next file, given its own limit and that of the disk.
#[must_use]
pub fn file_bytes(bytes_max: u64, disk_limit: u64) -> u64 {
    (bytes_max.min(disk_limit / 4) / RETENTION_STEPS).clamp(1_024, FILE_BYTES_MAX)
}

/// Timer for the move of a log's records from the store to the files.
#[derive(Debug, Default)]
pub struct Mover {
    moved_index: u64,
    waiting_since_ms: Option<u64>,
}

impl Mover {
    /// Returns true if the records are many, or have waited for long.
    pub fn is_due(&mut self, now_ms: u64, log: &LocalLog) -> bool {
        if log.committed.index == self.moved_index {
            return false;
        }
        log.recent_bytes() >= log.move_bytes || now_ms >= *self.waiting_since_ms.get_or_insert(now_ms) + MOVE_MS
    }

    /// Records that the batches up to an index are in the files.
    pub const fn handle_moved(&mut self, index: u64) {
        self.moved_index = index;
        self.waiting_since_ms = None;
    }
}

/// Timer for the verification of a log's blocks. Each process begins at another block.
#[derive(Debug, Default)]
pub struct Scrubber {
    offset: Option<u64>,
    at_ms: u64,
    /// Number of records in the log at the last look.
    records: u64,
}

impl Scrubber {
    /// Returns the offset of the block whose turn has come.
    pub fn next(&mut self, now_ms: u64, log: &LocalLog, random: impl FnOnce() -> u64) -> Option<u64> {
        if now_ms < self.at_ms {
            return None;
        }
        let status = log.status();
        self.records = status.count(status.first, status.end).max(1);
        let from = self.offset.unwrap_or_else(|| status.first + random() % self.records);
        Some(status.next_held(from).unwrap_or(from))
    }

    /// Takes the records of that block. After an empty page, the next round begins.
    pub fn handle_page(&mut self, now_ms: u64, page: &Page) {
        self.offset = Some(page.end());
        self.at_ms = now_ms + (SCRUB_MS * page.records.len().max(1) as u64 / self.records.max(1)).min(MOVE_MS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::query::Span;

    /// Returns a replica with 100 records from the year 1970, of which it lacks those from 40 to 49.
    fn replica(is_head: bool) -> Retention {
        let held = vec![Span { first: 0, end: 40 }, Span { first: 50, end: 100 }];
        let status = Status { is_member: true, end: 100, held, first_unix_ms: Some(0), ..Status::default() };
        Retention { status, is_head }
    }

    #[test]
    fn age_removes_nothing_behind_a_hole_and_nothing_that_has_only_just_come() {
        let end = |old_end| Some(replica(true).cutoff(0, Expiry { unix_ms: 9_000, age_ms: 16, old_end })?.offset_max);
        assert_eq!([0, 20, 100].map(end), [None, Some(20), Some(40)]);
    }

    #[test]
    fn a_follower_leaves_the_first_step_to_the_head() {
        assert!(replica(true).is_too_large(17, 16) && !replica(false).is_too_large(17, 16));
        assert!(replica(false).is_too_large(19, 16));
        assert_eq!([true, false].map(|is_head| replica(is_head).first_by_count(Some(30))), [70, 0]);
    }
}
