//! Search for the fork at a node whose disk has gone back to an older image (docs/design/logs.md#stale-disks).
//!
//! The node may have gone on alone, and given out offsets under which the log has other records. The history of the
//! other nodes wins, because their readers and groups have their positions in it. This node finds the first record that
//! differs, appends its records from there on to the log, and only then drops them. Until that is done it joins no
//! chain, serves no reader and appends nothing else, so that the order of its publishers stays.

use std::ops::Range;

use super::{
    Reach,
    query::{Page, Span, Status},
    search::Found,
    wire::{Directory, Incarnation},
};

/// Search for the offset from which all records of this node differ from those of the log.
///
/// Two histories that have parted never agree again, so the search can halve each span of records.
#[derive(Debug)]
pub struct ForkSearch {
    /// Spans before the present one, in ascending order.
    earlier: Vec<Span>,
    /// First offset of the present span.
    first: u64,
    unknown: Range<u64>,
    fork: u64,
}

/// Knowledge about the record of this node at one offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Evidence {
    /// The record is part of the log.
    Same,
    /// The log has another record there, or has never had one.
    Different,
    /// The replica has a record there, and does not know yet whether it is committed.
    Pending,
    /// The two records at this offset decide.
    Compare(u64),
}

/// Record by which a reader notices that its offsets have come to mean other records. That happens after a node has
/// gone on alone from an old image of its disk.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Anchor {
    /// Offset of the record.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// Time at which the log has taken the record, in milliseconds since 1970.
    #[prost(uint64, tag = "2")]
    pub unix_ms: u64,
}

impl Anchor {
    /// Returns the last record of a page.
    #[must_use]
    pub fn of(page: &Page) -> Option<Self> {
        page.unix_ms.last().map(|&unix_ms| Self { offset: page.end() - 1, unix_ms })
    }

    /// Returns true if a search for the offset shows that the log does not have this record; `None` if it cannot tell.
    #[must_use]
    pub fn is_replaced(self, found: &Found) -> Option<bool> {
        match found {
            Found::NotYet | Found::Blocked => None,
            Found::Page(page) => Some(page.unix_ms.first() != Some(&self.unix_ms)),
            // If the offsets have jumped over this one, the log has never had the record. If retention has removed the
            // record, that says nothing against the reader.
            Found::Skipped { missing, .. } => Some(*missing == 0),
        }
    }
}

impl ForkSearch {
    /// Begins with the last of the records that this node holds.
    #[must_use]
    pub fn new(own: &Status) -> Self {
        let mut earlier = own.held.clone();
        let last = earlier.pop().unwrap_or_default();
        Self { earlier, first: last.first, unknown: last.first..last.end, fork: u64::MAX }
    }

    /// Returns the offset to look at next; `None` once the fork is known.
    #[must_use]
    pub fn probe(&self) -> Option<u64> {
        (!self.unknown.is_empty()).then(|| self.unknown.start.midpoint(self.unknown.end - 1))
    }

    /// Takes the result for the present probe.
    ///
    /// # Panics
    /// Panics if the search is over.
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

    /// Returns the first offset that differs; `u64::MAX` if none does.
    #[must_use]
    pub const fn fork(&self) -> u64 {
        self.fork
    }
}

/// Returns what the statuses of this node and of a replica say about an offset that this node holds. `restored_end` is
/// the offset behind the records that this process has found at its start.
///
/// Below the trim point of the replica, the host compares the times first.
#[must_use]
pub fn evidence(own: &Status, theirs: &Status, restored_end: u64, offset: u64) -> Evidence {
    if offset >= theirs.first && theirs.next_held(offset) == Some(offset) {
        return Evidence::Compare(offset);
    }
    if offset >= theirs.end && offset - theirs.end < theirs.uncommitted {
        return Evidence::Pending;
    }
    // Records in a gap that both histories have are older than the fork.
    let is_in_new_gap = theirs.gaps.iter().any(|gap| gap.contains(offset) && !own.gaps.contains(gap));
    if offset >= theirs.end || is_in_new_gap {
        return Evidence::Different;
    }
    if offset < restored_end {
        return Evidence::Same;
    }
    // The replica may not have fetched the last real records before their only disk went back. Readers may have had
    // them, so a record that this process has taken fills their place only if a later record agrees.
    match theirs.next_held(offset).filter(|next| own.next_held(*next) == Some(*next)) {
        Some(trimmed) if trimmed < theirs.first => Evidence::Same, // the times have decided
        Some(next) => Evidence::Compare(next),
        None => Evidence::Different,
    }
}

/// Returns true if a directory that all nodes have is the real one, and `chain` has no other living replica. The
/// records of this node are then all that is left.
#[must_use]
pub fn has_no_rival(directory: &Directory, chain: &[Incarnation], reach: &Reach) -> bool {
    // Without voters, another node is about to take the vote, and to become the replica.
    let is_present = |voter| voter == reach.own || reach.view.get(voter).is_some();
    directory.is_majority(is_present)
        && chain.iter().all(|incarnation| *incarnation == reach.own || reach.view.ended.contains(incarnation))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second of two replicas commits a record before the head does, and must not append it again.
    #[test]
    fn a_record_in_the_tail_of_a_replica_is_not_judged_yet() {
        let own = Status { end: 12, held: vec![Span { first: 0, end: 12 }], ..Status::default() };
        let head = Status { end: 10, uncommitted: 1, held: vec![Span { first: 0, end: 10 }], ..Status::default() };
        let found = [9, 10, 11].map(|offset| evidence(&own, &head, 11, offset));
        assert_eq!(found, [Evidence::Compare(9), Evidence::Pending, Evidence::Different]);
    }

    #[test]
    fn each_fork_is_found_with_few_probes() {
        let own = Status { held: vec![Span { first: 10, end: 40 }, Span { first: 70, end: 99 }], ..Status::default() };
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
