//! Finds the fork point on a node whose disk was rolled back to an older image (docs/design/logs.md#stale-disks).
//!
//! The node may have continued on its own and assigned offsets at which the log has different records. The other nodes'
//! history wins, because their readers and groups hold positions in it. This node finds the first record that differs,
//! appends its records from that point on to the log, and only then drops them. Until that is done, it does not join a
//! chain, serve readers or append anything else, which preserves its publishers' order.

use std::ops::Range;

use super::{
    ReachableNodes,
    query::{OffsetSpan, RecordPage, Status},
    search::RecordSearchResult,
    wire::{Directory, IncarnationId},
};

/// A search for the offset from which all of this node's records differ from the log's.
///
/// Two histories never agree again once they have diverged, so each span of records can be bisected.
#[derive(Debug)]
pub struct ForkSearch {
    /// The spans before the current one, in ascending order.
    earlier: Vec<OffsetSpan>,
    /// First offset of the current span.
    first: u64,
    unknown: Range<u64>,
    fork: u64,
}

/// What is known about this node's record at a given offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForkEvidence {
    /// The record is part of the log.
    Same,
    /// The log has a different record at that offset, or never had one.
    Different,
    /// The replica has a record at that offset but does not know yet whether it is committed.
    Pending,
    /// The answer depends on comparing the two records at this offset.
    Compare(u64),
}

/// A record that lets a reader detect that its offsets now refer to different records. This happens after a node has
/// continued on its own from an old disk image.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Anchor {
    /// Offset of the record.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// When the log appended the record, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
}

impl Anchor {
    /// Returns an anchor for the last record of a page.
    #[must_use]
    pub fn of(page: &RecordPage) -> Option<Self> {
        page.unix_ms.last().map(|&unix_ms| Self { offset: page.end() - 1, unix_ms })
    }

    /// Returns whether a lookup of the offset shows that the log does not have this record, or `None` if the lookup is
    /// inconclusive.
    #[must_use]
    pub fn is_replaced(self, found: &RecordSearchResult) -> Option<bool> {
        match found {
            RecordSearchResult::NotYet | RecordSearchResult::Blocked => None,
            RecordSearchResult::Page(page) => Some(page.unix_ms.first() != Some(&self.unix_ms)),
            // If the offsets jumped over this one, the log never had the record. If retention removed it, the reader's
            // position may still be valid.
            RecordSearchResult::Skipped { missing, .. } => Some(*missing == 0),
        }
    }
}

impl ForkSearch {
    /// Starts with the last span of records that this node holds.
    #[must_use]
    pub fn new(own: &Status) -> Self {
        let mut earlier = own.held.clone();
        let last = earlier.pop().unwrap_or_default();
        Self { earlier, first: last.first, unknown: last.first..last.end, fork: u64::MAX }
    }

    /// Returns the next offset to probe, or `None` once the fork has been found.
    #[must_use]
    pub fn probe(&self) -> Option<u64> {
        (!self.unknown.is_empty()).then(|| self.unknown.start.midpoint(self.unknown.end - 1))
    }

    /// Handles the result of the current probe.
    ///
    /// # Panics
    /// Panics if the search has already finished.
    pub fn handle_result(&mut self, differs: bool) {
        let middle = self.probe().expect("a result follows a probe");
        if differs {
            self.fork = middle;
            self.unknown.end = middle;
        } else {
            self.unknown.start = middle + 1;
        }
        if self.fork == self.first
            && let Some(before) = self.earlier.pop()
        {
            self.first = before.first;
            self.unknown = before.first..before.end;
        }
    }

    /// Returns the first offset that differs, or `u64::MAX` if there is none.
    #[must_use]
    pub const fn fork(&self) -> u64 {
        self.fork
    }
}

/// Determines what this node's status and a replica's status reveal about an offset that this node holds.
/// `restored_end` is the end offset of the records found at startup.
///
/// Below the replica's trim point, the host compares timestamps first.
#[must_use]
pub fn evidence(own: &Status, theirs: &Status, restored_end: u64, offset: u64) -> ForkEvidence {
    if offset >= theirs.first && theirs.next_held(offset) == Some(offset) {
        return ForkEvidence::Compare(offset);
    }
    if offset >= theirs.end && offset - theirs.end < theirs.uncommitted {
        return ForkEvidence::Pending;
    }
    // Records in a gap that both histories share predate the fork.
    let is_in_new_gap = theirs.gaps.iter().any(|gap| gap.contains(offset) && !own.gaps.contains(gap));
    if offset >= theirs.end || is_in_new_gap {
        return ForkEvidence::Different;
    }
    if offset < restored_end {
        return ForkEvidence::Same;
    }
    // The replica may not have fetched the last real records before the only disk that held them was rolled back.
    // Readers may have seen them, so a record appended by this process only takes their place if a later record
    // matches.
    match theirs.next_held(offset).filter(|next| own.next_held(*next) == Some(*next)) {
        Some(trimmed) if trimmed < theirs.first => ForkEvidence::Same, // the times have decided
        Some(next) => ForkEvidence::Compare(next),
        None => ForkEvidence::Different,
    }
}

/// Returns true if a directory shared by all nodes is the authoritative one and `chain` has no other live replica. This
/// node's records are then the only ones left.
#[must_use]
pub fn has_no_rival(directory: &Directory, chain: &[IncarnationId], reach: &ReachableNodes) -> bool {
    // If the voters are missing, another node is about to take over the vote and become the replica.
    let is_present = |voter| voter == reach.own || reach.view.get(voter).is_some();
    directory.is_majority(is_present)
        && chain.iter().all(|incarnation| *incarnation == reach.own || reach.view.ended.contains(incarnation))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of two replicas commits a record before the head does, and must not append it again.
    #[test]
    fn uncommitted_replica_record_is_pending() {
        let own = Status { end: 12, held: vec![OffsetSpan { first: 0, end: 12 }], ..Status::default() };
        let head =
            Status { end: 10, uncommitted: 1, held: vec![OffsetSpan { first: 0, end: 10 }], ..Status::default() };
        let found = [9, 10, 11].map(|offset| evidence(&own, &head, 11, offset));
        assert_eq!(found, [ForkEvidence::Compare(9), ForkEvidence::Pending, ForkEvidence::Different]);
    }

    #[test]
    fn search_finds_any_fork_within_ten_probes() {
        let own = Status {
            held: vec![OffsetSpan { first: 10, end: 40 }, OffsetSpan { first: 70, end: 99 }],
            ..Status::default()
        };
        for parted in 0..120 {
            let mut search = ForkSearch::new(&own);
            let mut probes = 0;
            while let Some(offset) = search.probe() {
                search.handle_result(offset >= parted);
                probes += 1;
            }
            assert_eq!(search.fork(), own.next_held(parted).unwrap_or(u64::MAX));
            assert!(probes <= 10, "{probes} probes");
        }
    }
}
