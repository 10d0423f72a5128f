//! Finds the record at an offset among all nodes that may have it.
//!
//! The host queries the [sources](super::LocalLog::sources) one at a time. Records are only skipped if no node has
//! them, or if the node that might have them is considered lost.

use super::{
    limits::EVICTED_TIMEOUT_MS,
    query::{QueryAnswer, RecordPage, Status},
};
use crate::link::endpoint::Peer;

/// A search for one offset.
#[derive(Debug)]
pub struct RecordSearch {
    offset: u64,
    have_all_answered: bool,
    /// Status of the first current replica found to be missing the record.
    member: Option<Status>,
    /// The lowest offset at or after `offset` that any node holds.
    next: u64,
}

/// Result of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecordSearchResult {
    /// Records starting at the offset.
    Page(RecordPage),
    /// The log has not reached the offset yet.
    NotYet,
    /// The record no longer exists.
    Skipped {
        /// Offset of the next record that exists.
        next: u64,
        /// Number of records skipped before `next`, as far as is known.
        missing: u64,
    },
    /// An unresponsive node may have the record.
    Blocked,
}

impl RecordSearch {
    /// Starts a search for `offset`.
    #[must_use]
    pub const fn new(offset: u64) -> Self {
        Self { offset, have_all_answered: true, member: None, next: u64::MAX }
    }

    /// Handles one node's answer, or `None` if it did not respond. Returns the result if no more nodes need to be
    /// asked.
    pub fn handle_answer(&mut self, answer: Option<QueryAnswer>) -> Option<RecordSearchResult> {
        let status = match answer {
            Some(QueryAnswer { page: Some(page), .. }) if page.first == self.offset && page.end() > self.offset => {
                return Some(RecordSearchResult::Page(page));
            }
            Some(QueryAnswer { status: Some(status), .. }) => status,
            _ => {
                self.have_all_answered = false;
                return None;
            }
        };
        self.next = self.next.min(status.next_held(self.offset).unwrap_or(u64::MAX));
        if self.offset < status.first {
            return Some(self.skip(&status, status.first));
        }
        // A node that holds the record must have received it after looking for the page.
        if self.next == self.offset || status.is_member && self.offset >= status.end {
            return Some(RecordSearchResult::NotYet);
        }
        if status.is_member && self.member.is_none() {
            self.member = Some(status);
        }
        None
    }

    /// Returns the result once every node has been asked. `all_reachable` is true if all incarnations were reachable.
    pub fn end(&self, all_reachable: bool, peers: impl FnOnce() -> Vec<Peer>) -> RecordSearchResult {
        let Some(status) = &self.member else { return RecordSearchResult::Blocked };
        let is_before_oldest = status.next_held(status.first).is_none_or(|oldest| self.offset < oldest);
        let is_evicted = status.may_have_evicted && is_before_oldest;
        if self.have_all_answered && (all_reachable || is_evicted && have_absent_peers_timed_out(&peers())) {
            return self.skip(status, self.next.min(status.end));
        }
        // A node that is present but does not answer may be reconciling, and may have the records before a gap.
        let gap = status.gaps.iter().find(|gap| self.offset < gap.end);
        match gap.filter(|gap| self.have_all_answered || self.offset >= gap.first) {
            Some(gap) => self.skip(status, self.next.min(gap.end)),
            None => RecordSearchResult::Blocked,
        }
    }

    fn skip(&self, status: &Status, next: u64) -> RecordSearchResult {
        RecordSearchResult::Skipped { next, missing: status.count(self.offset, next) }
    }
}

/// Returns true if all unresponsive nodes have been silent for [`EVICTED_TIMEOUT_MS`].
fn have_absent_peers_timed_out(peers: &[Peer]) -> bool {
    let absent = peers.iter().filter(|peer| !peer.is_steady()).filter_map(|peer| peer.link.as_ref());
    absent.map(|link| link.heard_ms_ago).min() >= Some(EVICTED_TIMEOUT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::query::OffsetSpan;

    #[test]
    fn missing_records_are_skipped_only_after_all_nodes_answer() {
        let status =
            Status { is_member: true, end: 20, held: vec![OffsetSpan { first: 10, end: 20 }], ..Status::default() };
        let mut search = RecordSearch::new(4);
        assert_eq!(search.handle_answer(Some(QueryAnswer { status: Some(status), ..QueryAnswer::default() })), None);
        assert_eq!(search.end(true, Vec::new), RecordSearchResult::Skipped { next: 10, missing: 6 });
        assert_eq!(search.end(false, Vec::new), RecordSearchResult::Blocked, "an incarnation is unreachable");
        assert_eq!(search.handle_answer(None), None);
        assert_eq!(search.end(true, Vec::new), RecordSearchResult::Blocked, "a node has not answered");
    }
}
