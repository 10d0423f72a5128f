//! Directory changes. A proposer whose proposal loses reapplies its amendments to the winning value.

use primer_core::time::ClusterTime;

use super::{
    incarnations::ReachableNodes,
    limits::{CLOSED_RANGES_MAX, DELETED_LOGS_MAX, DIRECTORY_BYTES_MAX, FORCED_OFFSET_STEP, LOGS_MAX, RANGES_BYTES},
    wire::{ClosedRange, Directory, DirectoryRank, IncarnationId, LogId, LogLayout, LogMark, Message as _},
};

/// A change to the directory. An amendment has no effect if it has already been applied or is outdated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Amendment {
    /// Adds a log unless the name is taken. The log's ID is derived from the given one.
    Create(LogLayout),
    /// Changes a log's definition.
    Alter(LogLayout),
    /// Adopts a log from a losing directory.
    Adopt(LogLayout),
    /// Removes a log.
    Delete(LogId),
    /// Closes a log's open range and opens the next one with the given chain (R5).
    Close(LogId, ClosedRange, Vec<IncarnationId>),
    /// Replaces the first list of voters with the second.
    Voters(Vec<IncarnationId>, Vec<IncarnationId>),
    /// Records that a second node has the directory.
    Share,
}

impl Directory {
    /// Returns true if a new or changed log fits in the directory on a node whose store accepts records of up to
    /// `record_bytes_max`.
    #[must_use]
    pub fn has_capacity_for(&self, new: &LogLayout, record_bytes_max: usize) -> bool {
        let others = || self.logs.iter().filter(|old| old.id != new.id);
        let bytes: usize = others().map(|old| old.name.len() + old.definition.len() + RANGES_BYTES).sum();
        others().count() < LOGS_MAX && bytes + new.encoded_len() <= DIRECTORY_BYTES_MAX.min(record_bytes_max / 2)
    }

    /// Returns true if the voters can still reach a decision after the local node stops. `is_spread` is true if all
    /// responsive nodes have this directory.
    #[must_use]
    pub fn keeps_quorum_after_stop(&self, reach: &ReachableNodes, is_spread: bool, is_draining: bool) -> bool {
        // A sole voter hands over its vote when it starts draining.
        let may_hand_over = self.voters == [reach.own] && !is_draining;
        self.voters.is_empty()
            || is_spread && (may_hand_over || self.is_majority(|incarnation| reach.stays(incarnation)))
    }

    /// Creates the first version of a directory.
    #[must_use]
    pub fn founded(founder: IncarnationId, now: ClusterTime) -> Self {
        // The complement ranks the older directory higher. The founder's low bits break ties.
        let rank = DirectoryRank { origin: !(now.as_ms() << 20 | founder & 0xF_FFFF), ..DirectoryRank::default() };
        Self { rank, voters: vec![founder], founder, ..Self::default() }
    }

    /// Looks up a log by name.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&LogLayout> {
        self.logs.iter().find(|layout| layout.name == name)
    }

    /// Looks up a log by ID.
    #[must_use]
    pub fn get(&self, id: LogId) -> Option<&LogLayout> {
        self.logs.iter().find(|layout| layout.id == id)
    }

    /// Returns true if `counts` holds for more than half of the voters.
    pub fn is_majority(&self, counts: impl Fn(IncarnationId) -> bool) -> bool {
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
            // If several nodes seal the same range, the first decided proposal wins. The new epoch then invalidates the
            // others.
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
            // Adding the version keeps a repeated amendment from resurrecting a log that was deleted in the meantime.
            Amendment::Create(new) => {
                self.logs.push(LogLayout { id: new.id.wrapping_add(self.rank.version), epoch: 1, ..new });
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

    fn change(&mut self, id: LogId, change: impl FnOnce(&mut LogLayout)) {
        if let Some(layout) = self.logs.iter_mut().find(|layout| layout.id == id) {
            change(layout);
        }
    }
}

impl LogLayout {
    /// Returns the head of the open range.
    #[must_use]
    pub fn head(&self) -> IncarnationId {
        self.chain.first().copied().unwrap_or_default()
    }

    /// Opens the next range. If `end` is `None`, the range is forced, and starts far beyond anything the old chain can
    /// reach.
    pub(super) fn close(&mut self, end: Option<LogMark>, chain: Vec<IncarnationId>) {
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
