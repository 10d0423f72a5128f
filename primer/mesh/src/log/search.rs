//! Search for the record at an offset, among all nodes that may have it.
//!
//! The host asks the [sources](super::LocalLog::sources) one after another. Records are given up only if no node has
//! them, or if the node that may have them counts as lost.

use super::{
    limits::EVICTED_TIMEOUT_MS,
    query::{Answer, Page, Status},
};
use crate::link::endpoint::Peer;

/// Search for one offset.
#[derive(Debug)]
pub struct Search {
    offset: u64,
    have_all_answered: bool,
    /// Status of the first present replica that lacks the record.
    member: Option<Status>,
    /// Lowest offset from `offset` on that any node has.
    next: u64,
}

/// Result of a search.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// Records from the offset on.
    Page(Page),
    /// The log has not got that far.
    NotYet,
    /// The record is gone.
    Skipped {
        /// Offset of the next record that exists.
        next: u64,
        /// Number of records before that one, as far as it is known.
        missing: u64,
    },
    /// A node that does not answer may have the record.
    Blocked,
}

impl Search {
    /// Begins a search.
    #[must_use]
    pub const fn new(offset: u64) -> Self {
        Self { offset, have_all_answered: true, member: None, next: u64::MAX }
    }

    /// Takes the answer of one node, or its silence. Returns the result if no further node has to be asked.
    pub fn handle_answer(&mut self, answer: Option<Answer>) -> Option<Found> {
        let status = match answer {
            Some(Answer { page: Some(page), .. }) if page.first == self.offset && page.end() > self.offset => {
                return Some(Found::Page(page));
            }
            Some(Answer { status: Some(status), .. }) => status,
            _ => {
                self.have_all_answered = false;
                return None;
            }
        };
        self.next = self.next.min(status.next_held(self.offset).unwrap_or(u64::MAX));
        if self.offset < status.first {
            return Some(self.skip(&status, status.first));
        }
        // A node that holds the record has got it since it has looked for the page.
        if self.next == self.offset || status.is_member && self.offset >= status.end {
            return Some(Found::NotYet);
        }
        if status.is_member && self.member.is_none() {
            self.member = Some(status);
        }
        None
    }

    /// Returns the result after the last node. `is_whole` is true if all incarnations were within reach.
    pub fn end(&self, is_whole: bool, peers: impl FnOnce() -> Vec<Peer>) -> Found {
        let Some(status) = &self.member else { return Found::Blocked };
        let is_before_oldest = status.next_held(status.first).is_none_or(|oldest| self.offset < oldest);
        let is_evicted = status.may_have_evicted && is_before_oldest;
        if self.have_all_answered && (is_whole || is_evicted && are_absent_for_long(&peers())) {
            return self.skip(status, self.next.min(status.end));
        }
        // A node that is present and gives no answer may be reconciling, and have the records before a gap.
        let gap = status.gaps.iter().find(|gap| self.offset < gap.end);
        match gap.filter(|gap| self.have_all_answered || self.offset >= gap.first) {
            Some(gap) => self.skip(status, self.next.min(gap.end)),
            None => Found::Blocked,
        }
    }

    fn skip(&self, status: &Status, next: u64) -> Found {
        Found::Skipped { next, missing: status.count(self.offset, next) }
    }
}

/// Returns true if the nodes that do not answer have all been silent for [`EVICTED_TIMEOUT_MS`].
fn are_absent_for_long(peers: &[Peer]) -> bool {
    let absent = peers.iter().filter(|peer| !peer.is_steady()).filter_map(|peer| peer.link.as_ref());
    absent.map(|link| link.heard_ms_ago).min() >= Some(EVICTED_TIMEOUT_MS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::query::Span;

    #[test]
    fn records_that_a_replica_lacks_are_given_up_only_after_all_nodes_have_answered() {
        let status = Status { is_member: true, end: 20, held: vec![Span { first: 10, end: 20 }], ..Status::default() };
        let mut search = Search::new(4);
        assert_eq!(search.handle_answer(Some(Answer { status: Some(status), ..Answer::default() })), None);
        assert_eq!(search.end(true, Vec::new), Found::Skipped { next: 10, missing: 6 });
        assert_eq!(search.end(false, Vec::new), Found::Blocked, "an incarnation is out of reach");
        assert_eq!(search.handle_answer(None), None);
        assert_eq!(search.end(true, Vec::new), Found::Blocked, "a node has not answered");
    }
}
