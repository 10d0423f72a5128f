//! Proves that a disk has not been rolled back to an older image (R7).
//!
//! Each node counts its commits and reports its [`Generation`] to the others, which store it with their own commits. If
//! a node learns of a generation that its disk has never reached, it is running on an old image.
//!
//! The node detects this itself, from a peer's first frame. Until then it [withholds](Generations::is_vouched_by) its
//! batches, votes and generation from that peer, because they may belong to a losing history.
//!
//! A new node knows nothing about the disk, so its first frame proves nothing. It could pass an old history on to nodes
//! that know better, so it must wait until one of those nodes has responded or their incarnations have ended.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    limits::STARTS_MAX,
    wire::{Generation, IncarnationId, SeenGeneration, StoredGenerations},
};

/// The local disk's generations, and those reported by other nodes.
#[derive(Debug, Clone, Default)]
pub struct Generations {
    own: Generation,
    /// True once this process has committed. Until then, the disk has no record of the process.
    is_stored: bool,
    /// True if there has been a commit since the generation was last announced to all nodes.
    is_unannounced: bool,
    /// The final generation of each earlier process, oldest first.
    earlier: Vec<Generation>,
    others: BTreeMap<IncarnationId, Generation>,
    /// Nodes that have sent this process a frame and did not know of a later generation.
    vouchers: BTreeSet<IncarnationId>,
    /// True once a node that had seen this disk before has vouched for it.
    is_recognized: bool,
}

impl Generations {
    /// Starts the process numbered `start`. `earlier` is what [`earlier`](Self::earlier) returned in the previous
    /// process, whose number was `previous_start`.
    #[must_use]
    pub fn new(start: u64, previous_start: u64, mut earlier: Vec<Generation>, stored: &StoredGenerations) -> Self {
        earlier.push(Generation { start: previous_start, commits: stored.commits });
        earlier.drain(..earlier.len().saturating_sub(STARTS_MAX));
        let others = stored.others.iter().map(|seen| (seen.incarnation, seen.generation)).collect();
        let own = Generation { start, commits: stored.commits };
        Self { own, earlier, others, ..Self::default() }
    }

    /// Handles the generations in a frame: the sender's own, and the local disk's as known to the sender. Returns false
    /// if the local disk is older than that.
    pub fn handle(&mut self, from: IncarnationId, theirs: Option<Generation>, known: Option<Generation>) -> bool {
        if known.is_some_and(|known| !self.has_reached(known)) {
            return false;
        }
        self.vouchers.insert(from);
        self.is_recognized |= known.is_some();
        if let Some(theirs) = theirs {
            let seen = self.others.entry(from).or_default();
            *seen = theirs.max(*seen); // links repeat old frames
        }
        true
    }

    /// Records that the commit with the [next](Self::next_to_store) generation is durable.
    pub const fn advance(&mut self) {
        self.own.commits += 1;
        self.is_stored = true;
        self.is_unannounced = true;
    }

    /// Returns true if the generation has advanced, in which case the host must send a frame to every node.
    ///
    /// A voter outside the chains receives no other frames. Without this one, it would vouch for an old image and open
    /// a range with it.
    pub fn take_unannounced(&mut self) -> bool {
        std::mem::take(&mut self.is_unannounced)
    }

    /// Forgets the generations of incarnations that have ended.
    pub fn forget(&mut self, ended: &[IncarnationId]) {
        self.others.retain(|incarnation, _| !ended.contains(incarnation));
    }

    /// Returns the entry to store with the next commit.
    #[must_use]
    pub fn next_to_store(&self) -> StoredGenerations {
        let others = self.others.iter().map(|(&incarnation, &generation)| SeenGeneration { incarnation, generation });
        StoredGenerations { commits: self.own.commits + 1, others: others.collect() }
    }

    /// Returns the final generations of earlier processes, which the host stores once.
    #[must_use]
    pub fn earlier(&self) -> &[Generation] {
        &self.earlier
    }

    /// Returns true once a node has shown that it knows of no later state of the local disk. If it knows of no state at
    /// all, the nodes that might know one must be heard from first.
    #[must_use]
    pub fn is_vouched_by(&self, incarnation: IncarnationId) -> bool {
        let has_heard_all = || self.others.keys().all(|other| self.vouchers.contains(other));
        self.vouchers.contains(&incarnation) && (self.is_recognized || has_heard_all())
    }

    /// Returns the local generation to include in a frame to `to`.
    #[must_use]
    pub fn own_generation_for(&self, to: IncarnationId) -> Option<Generation> {
        (self.is_stored && self.is_vouched_by(to)).then_some(self.own)
    }

    /// Returns the latest generation that a node has reported.
    #[must_use]
    pub fn of(&self, incarnation: IncarnationId) -> Option<Generation> {
        self.others.get(&incarnation).copied()
    }

    /// The commit count alone proves nothing, because a restored disk keeps counting. The same process must have
    /// reached it.
    fn has_reached(&self, known: Generation) -> bool {
        let is_forgotten = self.earlier.first().is_some_and(|oldest| known.start < oldest.start);
        let covers = |own: &Generation| own.start == known.start && own.commits >= known.commits;
        is_forgotten || covers(&self.own) || self.earlier.iter().any(covers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: IncarnationId = 7;

    /// Returns the next process to run on the same disk as `last`.
    fn restart(last: &Generations, start: u64) -> Generations {
        let stored = StoredGenerations { commits: last.own.commits, ..last.next_to_store() };
        Generations::new(start, last.own.start, last.earlier.clone(), &stored)
    }

    #[test]
    fn old_image_is_detected_despite_later_commits() {
        let image = Generations::new(10, 0, Vec::new(), &StoredGenerations::default());
        let mut latest = image.clone();
        latest.advance();
        let reported = Some(latest.own);
        assert!(restart(&restart(&latest, 20), 30).handle(PEER, None, reported));

        let mut restored = restart(&image, 20);
        (0..50).for_each(|_| restored.advance());
        for mut process in [restart(&restored, 30), restored] {
            assert!(!process.handle(PEER, None, reported));
            assert_eq!(process.own_generation_for(PEER), None, "the peer must keep its evidence");
        }
    }

    /// Regression: a crash before the first commit made a healthy disk look like an old image.
    #[test]
    fn generation_is_reported_only_after_first_commit() {
        let mut process = Generations::new(10, 0, Vec::new(), &StoredGenerations::default());
        assert!(process.handle(PEER, None, None));
        assert_eq!(process.own_generation_for(PEER), None);
        process.advance();
        assert_eq!(process.own_generation_for(PEER), Some(Generation { start: 10, commits: 1 }));
    }

    /// Regression: the only voter started from an old image, and a joining node spread its directory to the others.
    #[test]
    fn new_node_vouches_only_after_existing_peer() {
        const NEW: IncarnationId = 8;
        let mut first = Generations::new(10, 0, Vec::new(), &StoredGenerations::default());
        first.handle(PEER, Some(Generation { start: 1, commits: 1 }), None);
        first.advance();
        let mut second = restart(&first, 20);
        assert!(second.handle(NEW, None, None));
        assert!(!second.is_vouched_by(NEW));

        let mut without_peer = second.clone();
        without_peer.forget(&[PEER]);
        assert!(without_peer.is_vouched_by(NEW));
        assert!(second.handle(PEER, None, Some(first.own)));
        assert!(second.is_vouched_by(NEW));
    }

    #[test]
    fn generation_from_forgotten_start_is_accepted() {
        let mut process = Generations::new(1, 0, Vec::new(), &StoredGenerations::default());
        let reported = Some(process.own);
        for start in 2..2 * STARTS_MAX as u64 {
            process = restart(&process, start);
        }
        assert!(process.handle(PEER, None, reported));
    }
}
