//! How logs are laid out in the store. Values use the encoding in `primer_mesh::log::wire`.
//!
//! ```text
//! queue "L"          entries "i" `Identity`, "s" `HardState`, "g" `StoredGenerations`
//! queue "l" u64 id   entry "" `Checkpoint`, the entries of the log, a message for each recent `Batch`
//! ```

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
};

use primer_mesh::log::{
    DurableWrites, ReplicaWrite, StoredReplica, encoded,
    wire::{Bytes, HardState, LogBatch, LogId, LogLayout, Message, MetadataEntry, NodeIdentity, StoredGenerations},
};
use primer_storage::{
    Draft, DraftDestinations, Location, Patience, QueueId, Store, StoreChange, StoreState, StoredMessageView, Sync,
    Ticket, history::LogHistory,
};

use super::{
    definition::LogDefinition,
    offline::{LogHeader, StoredLog},
};
use crate::store::Disk;

const COMMON: &[u8] = b"L";

const LOG: &[u8] = b"l";

const IDENTITY: &[u8] = b"i";

const HARD_STATE: &[u8] = b"s";

const GENERATIONS: &[u8] = b"g";

/// Log batches collected while opening the store.
#[derive(Debug, Default)]
pub struct FoundBatches(BTreeMap<QueueId, BTreeMap<u64, (Location, LogBatch)>>);

/// All log state restored from the store.
#[derive(Debug, Default)]
pub(super) struct RestoredLogs {
    pub(super) identity: Option<NodeIdentity>,
    pub(super) hard_state: HardState,
    pub(super) generations: StoredGenerations,
    pub(super) replicas: BTreeMap<LogId, StoredReplica>,
    pub(super) places: LogLocations,
}

/// Where each log is located in the store.
#[derive(Debug, Default)]
pub(super) struct LogLocations {
    common: Option<QueueId>,
    logs: BTreeMap<LogId, LogLocation>,
}

#[derive(Debug)]
struct LogLocation {
    queue: QueueId,
    next: u64,
    /// Index, position and location of each batch.
    batches: VecDeque<(u64, u64, Location)>,
    /// Index up to which records have been moved to files.
    moved: u64,
}

/// The contents of one commit, which is retried until the write succeeds.
#[derive(Debug, Default)]
pub(super) struct Commit {
    changes: Vec<StoreChange>,
    /// Log, index and bytes of each batch.
    batches: Vec<(LogId, u64, Vec<u8>)>,
    bytes: usize,
}

impl FoundBatches {
    /// Adds a stored message. Returns false if it does not belong to a log.
    pub fn take(&mut self, state: &StoreState, stored: &StoredMessageView<'_>) -> bool {
        let is_log_queue = state.queue(stored.queue).is_some_and(|queue| queue.name.starts_with(LOG));
        if is_log_queue {
            let at = Location::At { sequence: stored.sequence, len: stored.len };
            self.0
                .entry(stored.queue)
                .or_default()
                .insert(stored.position, (at, LogBatch::decode(stored.content).unwrap_or_default()));
        }
        is_log_queue
    }

    pub(super) fn restore(mut self, state: &StoreState) -> RestoredLogs {
        let mut restored = RestoredLogs::default();
        for (queue, known) in state.queues() {
            let value = |key: &[u8]| known.entries.get(key).unwrap_or_default();
            if *known.name == *COMMON {
                restored.places.common = Some(queue);
                restored.identity =
                    NodeIdentity::decode(value(IDENTITY)).ok().filter(|identity| identity.incarnation != 0);
                restored.hard_state = HardState::decode(value(HARD_STATE)).unwrap_or_default();
                restored.generations = StoredGenerations::decode(value(GENERATIONS)).unwrap_or_default();
            }
            let Some(id) = known.name.strip_prefix(LOG).and_then(|id| id.try_into().ok()).map(u64::from_le_bytes)
            else {
                continue;
            };
            let mut replica = StoredReplica {
                checkpoint: Message::decode(value(&[])).unwrap_or_default(),
                ..StoredReplica::default()
            };
            for (key, value) in known.entries.iter().filter(|(key, _)| !key.is_empty()) {
                replica.entries.apply(&MetadataEntry {
                    key: String::from_utf8_lossy(key).into(),
                    value: Bytes::copy_from_slice(value),
                });
            }
            let mut place = LogLocation { queue, next: known.next_free(), batches: VecDeque::new(), moved: 0 };
            for (position, (at, batch)) in self.0.remove(&queue).unwrap_or_default() {
                place.next = place.next.max(position + 1);
                place.batches.push_back((batch.end.index, position, at));
                replica.batches.push(batch);
            }
            // A commit that was reported as failed and then retried may appear twice.
            replica.batches.sort_by_key(|batch| batch.end.index);
            replica.batches.dedup();
            restored.replicas.insert(id, replica);
            restored.places.logs.insert(id, place);
        }
        restored
    }
}

/// Offline access to the logs in an unused data directory or a store image, for dumps.
impl FoundBatches {
    /// Returns the store's logs.
    ///
    /// # Errors
    /// Fails if the directory cannot be listed.
    pub fn into_logs(self, state: &StoreState, disk: &Arc<dyn Disk>) -> io::Result<Vec<StoredLog>> {
        let mut restored = self.restore(state);
        let names = disk.list()?;
        let log = |layout: &LogLayout| {
            let mut replica = restored.replicas.remove(&layout.id).unwrap_or_default();
            let mut end = replica.checkpoint.committed;
            for batch in replica.batches.iter().filter(|batch| batch.end.index > replica.checkpoint.committed.index) {
                batch.entries.iter().for_each(|entry| replica.entries.apply(entry));
                end = batch.end;
            }
            let entries = replica.entries.to_vec().into_iter().map(|entry| (entry.key, entry.value.into())).collect();
            StoredLog {
                header: LogHeader {
                    name: layout.name.clone(),
                    definition: LogDefinition::of(layout),
                    next_offset: end.offset,
                    entries,
                },
                // A node hands over its place in the chain when it stops.
                is_current: replica.checkpoint.epoch > 0 && replica.checkpoint.epoch + 1 >= layout.epoch,
                epoch: replica.checkpoint.epoch,
                first: u64::decode(replica.entries.get(primer_mesh::log::TRIM)).unwrap_or(0),
                is_only_copy: !restored.hard_state.voter.decided.rank.is_shared,
                recent: encoded::rows(replica.batches.iter()).collect(),
                history: LogHistory::open(Arc::clone(disk), layout.id, &names),
            }
        };
        Ok(restored.hard_state.voter.decided.logs.iter().map(log).collect())
    }
}

impl Commit {
    pub(super) const fn has_no_batches(&self) -> bool {
        self.batches.is_empty()
    }

    fn put(&mut self, queue: QueueId, key: &[u8], value: &[u8]) {
        self.bytes += key.len() + value.len() + 16;
        let key = key.into();
        self.changes.push(if value.is_empty() {
            StoreChange::Remove { queue, key }
        } else {
            StoreChange::Put { queue, key, value: value.into() }
        });
    }

    fn define(&mut self, store: &Store, name: &[u8]) -> QueueId {
        let queue = store.new_queue();
        self.changes.push(StoreChange::Define { queue, name: name.into() });
        queue
    }
}

impl LogLocations {
    /// Marks a log's batches up to `index` for removal by its next write.
    pub(super) fn release(&mut self, log: LogId, index: u64) {
        self.logs.entry(log).and_modify(|place| place.moved = index);
    }

    /// Returns the commits for one turn's writes, usually just one. Each must be durable before the next starts.
    pub(super) fn plan(
        &mut self,
        store: &Store,
        identity: Option<&NodeIdentity>,
        writes: &DurableWrites,
    ) -> Vec<Commit> {
        let mut first = Commit::default();
        for (key, value) in [
            (IDENTITY, identity.map(Message::encode_to_vec)),
            (HARD_STATE, writes.hard_state.as_ref().map(Message::encode_to_vec)),
        ] {
            let Some(value) = value else { continue };
            let queue = *self.common.get_or_insert_with(|| first.define(store, COMMON));
            first.put(queue, key, &value);
        }
        for place in writes.deleted.iter().filter_map(|log| self.logs.remove(log)) {
            store.set_staging(place.queue, false);
            first.changes.push(StoreChange::Drop(place.queue));
        }
        let mut commits = vec![first];
        for write in &writes.replicas {
            commits.push(self.plan_state(store, write));
            for (index, bytes) in write.batches.iter().map(|batch| (batch.end.index, batch.encode_to_vec())) {
                commits.push(Commit {
                    bytes: bytes.len() + 64,
                    batches: vec![(write.log, index, bytes)],
                    changes: Vec::new(),
                });
            }
        }
        commits.retain(|commit| !commit.changes.is_empty() || !commit.batches.is_empty());
        commits.dedup_by(|next, last| {
            let fits = last.bytes + next.bytes <= store.draft_bytes_max() / 2;
            if fits {
                last.bytes += next.bytes;
                last.changes.append(&mut next.changes);
                last.batches.append(&mut next.batches);
            }
            fits
        });
        commits
    }

    /// Adds the generations to a commit returned by [plan](Self::plan).
    pub(super) fn add_generations(&self, commit: &mut Commit, generations: &StoredGenerations) {
        if let Some(queue) = self.common {
            commit.put(queue, GENERATIONS, &generations.encode_to_vec());
        }
    }

    fn plan_state(&mut self, store: &Store, write: &ReplicaWrite) -> Commit {
        let mut commit = Commit::default();
        let LogLocation { queue, batches, moved, .. } = self.logs.entry(write.log).or_insert_with(|| LogLocation {
            queue: commit.define(store, &[LOG, &write.log.to_le_bytes()].concat()),
            next: 0,
            batches: VecDeque::new(),
            moved: 0,
        });
        let queue = *queue;
        // Batches soon move to the log's files, which are bounded by retention and yield their space to queues.
        store.set_staging(queue, true);
        commit.put(queue, &[], &write.checkpoint.encode_to_vec());
        write.entries.iter().for_each(|entry| commit.put(queue, entry.key.as_bytes(), &entry.value));
        while let Some((_, position, at)) = batches.pop_front_if(|(index, ..)| *index <= *moved) {
            commit.changes.push(StoreChange::Gone { queue, position, floor: position, at });
        }
        while let Some((_, position, at)) =
            batches.pop_back_if(|(index, ..)| write.discard_above.is_some_and(|last| *index > last))
        {
            commit.changes.push(StoreChange::Gone { queue, position, floor: 0, at });
        }
        commit
    }

    /// Builds the draft for one commit attempt.
    pub(super) fn draft(&mut self, commit: &mut Commit) -> Draft {
        let mut draft = Draft::default();
        draft.request_sync(Some(Sync::Batch));
        draft.set_patience(Patience::Impatient); // records are gathered once, by their appender
        for change in &mut commit.changes {
            draft.change(change.clone());
            if let StoreChange::Gone { at, .. } = change {
                *at = Location::Nowhere; // also a commit that fails releases the record
            }
        }
        let is_refused =
            |(.., at): &mut (u64, u64, Location)| matches!(at, Location::With(ticket) if ticket.is_withdrawn());
        for (log, index, bytes) in &commit.batches {
            let Some(place) = self.logs.get_mut(log) else { continue };
            while let Some((_, position, _)) = place.batches.pop_back_if(is_refused) {
                draft.change(StoreChange::Gone { queue: place.queue, position, floor: 0, at: Location::Nowhere });
            }
            let ticket = Arc::new(Ticket::new());
            let mut destinations = DraftDestinations::default();
            ticket.add();
            destinations.push(place.queue, place.next, &[]);
            draft.message(Arc::clone(&ticket), &destinations, None, &[bytes]);
            place.batches.push_back((*index, place.next, Location::With(ticket)));
            place.next += 1;
        }
        draft
    }
}
