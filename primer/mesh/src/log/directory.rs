//! Changes of the directory. A proposer that loses a decision applies its amendments again, to the winning value.

use primer_core::time::ClusterTime;

use super::{
    incarnations::Reach,
    limits::{CLOSED_RANGES_MAX, DELETED_LOGS_MAX, DIRECTORY_BYTES_MAX, FORCED_OFFSET_STEP, LOGS_MAX, RANGES_BYTES},
    wire::{ClosedRange, Directory, Incarnation, Layout, LogId, Mark, Message as _, Rank},
};

/// Change of the directory. An amendment has no effect once it is made or outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Amendment {
    /// Adds a log, unless the name is taken. The identifier is derived from the given one.
    Create(Layout),
    /// Changes the definition of a log.
    Alter(Layout),
    /// Takes in a log of a directory that has lost.
    Adopt(Layout),
    /// Removes a log.
    Delete(LogId),
    /// Closes the open range of a log, and opens the next one with a chain (R5).
    Close(LogId, ClosedRange, Vec<Incarnation>),
    /// Replaces the first list of voters with the second.
    Voters(Vec<Incarnation>, Vec<Incarnation>),
    /// Notes that a second node has the directory.
    Share,
}

impl Directory {
    /// Returns true if the directory can take a new or changed log, at a node whose store takes `record_bytes_max`.
    #[must_use]
    pub fn has_room_for(&self, new: &Layout, record_bytes_max: usize) -> bool {
        let others = || self.logs.iter().filter(|old| old.id != new.id);
        let bytes: usize = others().map(|old| old.name.len() + old.definition.len() + RANGES_BYTES).sum();
        others().count() < LOGS_MAX && bytes + new.encoded_len() <= DIRECTORY_BYTES_MAX.min(record_bytes_max / 2)
    }

    /// Returns true if the voters can still decide after a stop of the local node. `is_spread` is true if all nodes
    /// that answer have this directory.
    #[must_use]
    pub fn outlasts_stop(&self, reach: &Reach, is_spread: bool, is_draining: bool) -> bool {
        // The only voter passes its vote on when it begins to drain.
        let may_hand_over = self.voters == [reach.own] && !is_draining;
        self.voters.is_empty()
            || is_spread && (may_hand_over || self.is_majority(|incarnation| reach.stays(incarnation)))
    }

    /// Creates the first version of a directory.
    #[must_use]
    pub fn founded(founder: Incarnation, now: ClusterTime) -> Self {
        // The complement gives the older directory the higher rank. Bits of the founder tell equal times apart.
        let rank = Rank { origin: !(now.as_ms() << 20 | founder & 0xF_FFFF), ..Rank::default() };
        Self { rank, voters: vec![founder], founder, ..Self::default() }
    }

    /// Returns the log with a name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Layout> {
        self.logs.iter().find(|layout| layout.name == name)
    }

    /// Returns the log with an identifier.
    #[must_use]
    pub fn get(&self, id: LogId) -> Option<&Layout> {
        self.logs.iter().find(|layout| layout.id == id)
    }

    /// Returns true if more than half of the voters count.
    pub fn is_majority(&self, counts: impl Fn(Incarnation) -> bool) -> bool {
        self.voters.iter().filter(|voter| counts(**voter)).count() * 2 > self.voters.len()
    }

    /// Returns true if an amendment would change the directory.
    #[must_use]
    pub fn lacks(&self, amendment: &Amendment) -> bool {
        match amendment {
            Amendment::Create(new) => self.named(&new.name).is_none() && self.logs.len() < LOGS_MAX,
            Amendment::Alter(new) => self.get(new.id).is_some_and(|old| old.definition != new.definition),
            Amendment::Adopt(orphan) => self.get(orphan.id).is_none(),
            Amendment::Delete(id) => self.get(*id).is_some(),
            // Of several sealers of one range, the first to be decided wins. The epoch then outdates the others.
            Amendment::Close(id, range, _) => self.get(*id).is_some_and(|old| old.epoch == range.epoch),
            Amendment::Voters(old, new) => self.voters == *old && old != new,
            Amendment::Share => !self.rank.is_shared,
        }
    }

    pub(super) fn amend(&mut self, amendment: &Amendment) {
        if !self.lacks(amendment) {
            return;
        }
        match amendment.clone() {
            // With the version, a repeated amendment cannot bring back a log that was deleted meanwhile.
            Amendment::Create(new) => {
                self.logs.push(Layout { id: new.id.wrapping_add(self.rank.version), epoch: 1, ..new });
            }
            Amendment::Alter(new) => self.change(new.id, |old| {
                old.definition = new.definition;
                old.copies = new.copies;
                old.is_parallel = new.is_parallel;
            }),
            Amendment::Adopt(mut orphan) => {
                if self.named(&orphan.name).is_some() {
                    orphan.name = format!("{}-{:016x}", orphan.name, orphan.id);
                }
                self.logs.push(orphan);
            }
            Amendment::Delete(id) => {
                self.logs.retain(|layout| layout.id != id);
                self.deleted.push(id);
                self.deleted.drain(..self.deleted.len().saturating_sub(DELETED_LOGS_MAX));
            }
            Amendment::Close(id, range, chain) => self.change(id, |layout| layout.close(range.end, chain)),
            Amendment::Voters(_, new) => self.voters = new,
            Amendment::Share => self.rank.is_shared = true,
        }
    }

    fn change(&mut self, id: LogId, change: impl FnOnce(&mut Layout)) {
        if let Some(layout) = self.logs.iter_mut().find(|layout| layout.id == id) {
            change(layout);
        }
    }
}

impl Layout {
    /// Returns the head of the open range.
    #[must_use]
    pub fn head(&self) -> Incarnation {
        self.chain.first().copied().unwrap_or_default()
    }

    /// Opens the next range. Without an end, the range is forced, and far from all that the old chain can reach.
    pub(super) fn close(&mut self, end: Option<Mark>, chain: Vec<Incarnation>) {
        self.closed.push(ClosedRange { epoch: self.epoch, end });
        self.closed.drain(..self.closed.len().saturating_sub(CLOSED_RANGES_MAX));
        self.epoch = (self.epoch | if end.is_some() { 0 } else { u64::from(u32::MAX) }).saturating_add(1);
        self.chain = chain;
    }

    /// Returns the first offset of the open range if the range is forced.
    pub(super) fn forced_offset(&self) -> Option<u64> {
        self.closed.last()?.end.is_none().then(|| (self.epoch >> 32).saturating_mul(FORCED_OFFSET_STEP))
    }
}
