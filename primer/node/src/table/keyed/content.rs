//! In-memory rows of keyed tables, and how they are saved to and restored from the store.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
    ops::Bound,
    sync::Arc,
};

use parking_lot::Mutex;
use primer_storage::PackedMap;

use super::row::{KeyedRow, RecordLocation, keyed_name, read_keyed_name};
use crate::{
    budget::{Budget, MessageCharge},
    store::{
        Draft, DraftDestinations, Location, Move, NodeStorage, QueueId, StoreChange, StoreState, StoredMessage,
        StoredMessageView, Sync as StoreSync, Ticket,
    },
};

/// Approximate per-row overhead in bytes, on disk or in memory including indexes.
const ROW_OVERHEAD_BYTES: usize = 80;

/// A callback that receives the key, old value and new value of a row that another node changed.
pub(super) type Observer = Box<dyn Fn(&str, Option<&[u8]>, Option<&[u8]>) + Send + Sync>;

/// A node's keyed tables, by name.
#[derive(Debug, Default)]
pub(crate) struct KeyedTables(pub(super) Mutex<BTreeMap<Arc<str>, Arc<Mutex<KeyedContent>>>>);

/// Invariant: a row is in `unsaved`, is part of a pending save, or equals its record in the store.
#[derive(Default)]
pub(super) struct KeyedContent {
    /// Rows and their last durable records. A deletion is kept until it is saved.
    pub(super) rows: PackedMap,
    /// The keys of unsaved rows. The values are unused.
    pub(super) unsaved: PackedMap,
    /// Records from abandoned saves, which may still become durable. The row's next save removes them.
    strays: BTreeMap<Box<str>, Vec<StoredMessage>>,
    /// Number of rows in a pending save.
    pending: usize,
    pub(super) deletions: usize,
    pub(super) bytes: usize,
    /// `Some` if the table is shared by all nodes in a cluster.
    pub(super) observer: Option<Observer>,
    charge: MessageCharge,
    /// The table's queue in the store, created on the first save.
    pub(super) queue: Option<QueueId>,
    next_position: u64,
}

impl fmt::Debug for KeyedContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyedContent").field("rows", &self.rows.len()).finish_non_exhaustive()
    }
}

impl KeyedContent {
    pub(super) fn row<'c>(&'c self, key: &'c str) -> Option<KeyedRow<'c>> {
        find(&self.rows, key).map(|(row, _)| row)
    }

    pub(super) fn rows_from<'c>(&'c self, start: Bound<&str>) -> impl Iterator<Item = KeyedRow<'c>> + use<'c> {
        rows_from(&self.rows, start)
    }

    /// Replaces a row in memory.
    pub(super) fn replace(&mut self, budget: &Budget, row: KeyedRow<'_>, is_stored: bool) {
        let key = row.key.as_bytes();
        let place = self.uncount(budget, row.key);
        // Short-lived rows must not pile up while the disk is unwritable.
        if row.is_plain_deletion() && place.is_none() && self.pending == 0 && !self.strays.contains_key(row.key) {
            self.rows.remove(key);
            self.unsaved.remove(key);
            return;
        }
        if is_stored {
            self.unsaved.insert(key, &[]);
        }
        self.count(budget, RowSize::of(row), true);
        self.rows.insert(key, &row.pack(place));
    }

    /// Removes the first key from `unsaved`.
    pub(super) fn pop_unsaved(&mut self) -> Option<Box<str>> {
        let key: Box<str> = String::from_utf8_lossy(self.unsaved.iter_from(Bound::Unbounded).next()?.0).into();
        self.unsaved.remove(key.as_bytes()).then_some(key)
    }

    /// Subtracts a row from the totals and returns its location.
    fn uncount(&mut self, budget: &Budget, key: &str) -> Option<RecordLocation> {
        let (row, place) = find(&self.rows, key)?;
        self.count(budget, RowSize::of(row), false);
        place
    }

    fn count(&mut self, budget: &Budget, size: RowSize, is_added: bool) {
        let RowSize { bytes, deletions } = size;
        if is_added {
            self.bytes += bytes;
            self.deletions += deletions;
        } else {
            self.bytes -= bytes;
            self.deletions -= deletions;
        }
        self.charge.keep(budget, self.bytes, self.bytes as u64);
    }

    /// Adds a row to a draft, replacing its last record. Returns the new record, or `None` for a plain deletion.
    pub(super) fn write(
        &mut self,
        storage: &NodeStorage,
        name: &str,
        key: &str,
        draft: &mut Draft,
    ) -> Option<StoredMessage> {
        let queue = *self.queue.get_or_insert_with(|| {
            let queue = storage.store().new_queue();
            let mut definition = Draft::default();
            definition.change(StoreChange::Define { queue, name: keyed_name(name) });
            storage.store().note(definition);
            queue
        });
        if self.pending == 0 {
            // With `Sync::Background`, a failed commit would go unnoticed. With `Sync::Each`, a draft without a move
            // would use one commit per row.
            draft.request_sync(Some(StoreSync::Batch));
            draft.when_durable(Move::Remove { queue, key: Box::default() });
        }
        self.pending += 1;
        let (row, place) = find(&self.rows, key)?;
        for old in place.map(record_at).into_iter().chain(self.strays.get(key).into_iter().flatten().cloned()) {
            draft.when_durable(old.moves(queue));
        }
        if row.is_plain_deletion() {
            return None;
        }
        let ticket = Arc::new(Ticket::new());
        let mut destinations = DraftDestinations::default();
        ticket.add();
        destinations.push(queue, self.next_position, &[]);
        let record = StoredMessage::with(self.next_position, &ticket);
        self.next_position += 1;
        draft.message(ticket, &destinations, None, &[&row.encode()]);
        Some(record)
    }

    /// Records that the result of [`write`](Self::write) is durable.
    pub(super) fn written(&mut self, budget: &Budget, key: &str, record: Option<StoredMessage>) {
        self.pending -= 1;
        self.strays.remove(key);
        if record.is_none() && self.unsaved.get(key.as_bytes()).is_none() {
            self.uncount(budget, key);
            self.rows.remove(key.as_bytes());
            return;
        }
        let place = record.as_ref().and_then(|record| match &record.at {
            Location::With(ticket) => ticket.written().map(|(sequence, len)| (record.position, sequence, len)),
            _ => None,
        });
        if let Some(unplaced) = record.filter(|_| place.is_none()) {
            self.strays.insert(key.into(), vec![unplaced]);
        }
        if let Some(row) = self.row(key) {
            self.rows.insert(key.as_bytes(), &row.pack(place));
        }
    }

    /// Records that the result of [`write`](Self::write) is not known to be durable. If the record was rejected, adds
    /// its removal to `draft`, because a failed commit may still have reached the disk and its record would outlive a
    /// later deletion.
    pub(super) fn abandon(&mut self, budget: &Budget, key: &str, record: Option<StoredMessage>, draft: &mut Draft) {
        if let Some((record, queue)) = record.zip(self.queue)
            && let Location::With(ticket) = &record.at
        {
            if ticket.written().is_some() {
                return self.written(budget, key, Some(record)); // another commit of the group has failed
            }
            if ticket.is_withdrawn() {
                draft.change(record.gone(queue));
            } else {
                self.strays.entry(key.into()).or_default().push(record);
            }
        }
        self.pending -= 1;
        self.unsaved.insert(key.as_bytes(), &[]);
    }
}

fn find<'r>(rows: &'r PackedMap, key: &'r str) -> Option<(KeyedRow<'r>, Option<RecordLocation>)> {
    KeyedRow::unpack((key.as_bytes(), rows.get(key.as_bytes())?))
}

fn rows_from<'r>(rows: &'r PackedMap, start: Bound<&str>) -> impl Iterator<Item = KeyedRow<'r>> + use<'r> {
    rows.iter_from(start.map(str::as_bytes)).filter_map(KeyedRow::unpack).map(|(row, _)| row)
}

/// One row's contribution to its table's totals.
#[derive(Clone, Copy)]
struct RowSize {
    bytes: usize,
    deletions: usize,
}

impl RowSize {
    fn of(row: KeyedRow<'_>) -> Self {
        Self { bytes: row.len() + ROW_OVERHEAD_BYTES, deletions: row.value.is_none().into() }
    }
}

const fn record_at((position, sequence, len): RecordLocation) -> StoredMessage {
    StoredMessage { position, at: Location::At { sequence, len } }
}

/// Keyed table rows collected while opening the store.
#[derive(Debug, Default)]
pub struct FoundRows {
    rows: HashMap<QueueId, PackedMap>,
    /// Records superseded by a later record with the same key.
    outdated: Vec<(QueueId, RecordLocation)>,
    /// The position after each queue's last record, whether valid or not.
    ends: HashMap<QueueId, u64>,
    /// Number of records that are not valid rows.
    pub skipped: u64,
}

impl FoundRows {
    /// Adds a record. Returns false if the record does not belong to a keyed table.
    pub fn take(&mut self, state: &StoreState, stored: &StoredMessageView<'_>) -> bool {
        if state.queue(stored.queue).and_then(|queue| read_keyed_name(&queue.name)).is_none() {
            return false;
        }
        let end = self.ends.entry(stored.queue).or_default();
        *end = stored.position.saturating_add(1).max(*end);
        let Some(row) = KeyedRow::decode(stored.content) else {
            self.skipped += 1;
            return true;
        };
        let rows = self.rows.entry(stored.queue).or_default();
        let place = (stored.position, stored.sequence, stored.len);
        let other = find(rows, row.key).and_then(|(_, place)| place);
        self.outdated.extend(other.filter(|other| other.0 != place.0).map(|other| (stored.queue, other.min(place))));
        if other.is_none_or(|other| other.0 < place.0) {
            rows.insert(row.key.as_bytes(), &row.pack(Some(place)));
        }
        true
    }

    /// Returns a table's rows in key order, including deletions. Intended for tools that read an offline store.
    pub fn rows_of(&self, queue: QueueId) -> impl Iterator<Item = KeyedRow<'_>> {
        self.rows.get(&queue).into_iter().flat_map(|rows| rows_from(rows, Bound::Unbounded))
    }

    pub(crate) fn restore(mut self, tables: &KeyedTables, budget: &Budget, storage: &NodeStorage, state: &StoreState) {
        for (queue, known) in state.queues() {
            let Some(name) = read_keyed_name(&known.name) else { continue };
            let next_position = known.next_free().max(self.ends.get(&queue).copied().unwrap_or(0));
            let mut content = KeyedContent { queue: Some(queue), next_position, ..KeyedContent::default() };
            self.rows_of(queue).for_each(|row| content.count(budget, RowSize::of(row), true));
            content.rows = self.rows.remove(&queue).unwrap_or_default();
            tables.0.lock().insert(name.into(), Arc::new(Mutex::new(content)));
        }
        let mut draft = Draft::default();
        self.outdated.into_iter().for_each(|(queue, place)| draft.change(record_at(place).gone(queue)));
        storage.store().note(draft);
    }
}
