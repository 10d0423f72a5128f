//! Rows of the keyed tables in memory, and their way into the store and back.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    sync::Arc,
};

use parking_lot::Mutex;

use super::row::{KeyedRow, keyed_name, read_keyed_name};
use crate::{
    budget::{Budget, Charge},
    journal::{
        Change, Destinations, Draft, Journal, Move, QueueId, StoreState, Stored, StoredMessage, Sync as StoreSync,
        Ticket, Whereabouts,
    },
};

/// Name of the keyed tables among the values of a cluster. Keys are the name of a table, a zero, and the key there.
pub(crate) const ROWS: &str = "keyed";

/// Approximate bytes that a row takes beyond its content, in memory as on the disk.
const ROW_OVERHEAD_BYTES: usize = 80;

/// Function that gets the key, the previous value and the new value of a row that another node has changed.
pub(super) type Observer = Box<dyn Fn(&str, Option<&[u8]>, Option<&[u8]>) + Send + Sync>;

/// Keyed tables of a node by name.
#[derive(Debug, Default)]
pub(crate) struct KeyedTables(pub(super) Mutex<BTreeMap<Arc<str>, Arc<Mutex<Content>>>>);

/// Invariant: a row is in `unsaved`, is part of a pending save, or equals its record in the store.
#[derive(Default)]
pub(super) struct Content {
    /// Rows with their last durable records. A deletion stays until it is saved, and in a cluster for some days.
    pub(super) rows: BTreeMap<KeyedRow, Option<StoredMessage>>,
    pub(super) unsaved: BTreeSet<Box<str>>,
    /// Records of abandoned savings, which may still become durable. The next save of the row removes them.
    strays: BTreeMap<Box<str>, Vec<StoredMessage>>,
    /// Number of rows in a pending save.
    pending: usize,
    pub(super) deletions: usize,
    pub(super) bytes: usize,
    /// `Some` for a table that all nodes of a cluster share.
    pub(super) observer: Option<Observer>,
    charge: Charge,
    /// Queue in the store, from the first save on.
    pub(super) queue: Option<QueueId>,
    next_position: u64,
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Content").field("rows", &self.rows.len()).finish_non_exhaustive()
    }
}

impl Content {
    pub(super) fn row(&self, key: &str) -> Option<&KeyedRow> {
        self.rows.get_key_value(key.as_bytes()).map(|(row, _)| row)
    }

    /// Replaces a row in memory, and returns the previous row.
    pub(super) fn replace(&mut self, budget: &Budget, row: KeyedRow, is_stored: bool) -> Option<KeyedRow> {
        let (before, stored) = self.remove(budget, row.key()).unzip();
        let stored = stored.flatten();
        // Rows that come and go must not pile up while the disk takes no writes.
        if row.is_plain_deletion() && stored.is_none() && self.pending == 0 && !self.strays.contains_key(row.key()) {
            self.unsaved.remove(row.key());
            return before;
        }
        if is_stored {
            self.unsaved.insert(row.key().into());
        }
        self.count(budget, &row, true);
        self.rows.insert(row, stored);
        before
    }

    pub(super) fn remove(&mut self, budget: &Budget, key: &str) -> Option<(KeyedRow, Option<StoredMessage>)> {
        self.rows.remove_entry(key.as_bytes()).inspect(|(row, _)| self.count(budget, row, false))
    }

    fn count(&mut self, budget: &Budget, row: &KeyedRow, is_added: bool) {
        let (bytes, deletions) = (row.as_bytes().len() + ROW_OVERHEAD_BYTES, usize::from(row.value().is_none()));
        (self.bytes, self.deletions) = match is_added {
            true => (self.bytes + bytes, self.deletions + deletions),
            false => (self.bytes - bytes, self.deletions - deletions),
        };
        self.charge.keep(budget, self.bytes, self.bytes);
    }

    /// Adds a row to a draft, in place of its last record. Returns the new record; `None` for a plain deletion.
    pub(super) fn write(
        &mut self,
        (journal, name): (&Journal, &str),
        key: &str,
        draft: &mut Draft,
    ) -> Option<StoredMessage> {
        let queue = *self.queue.get_or_insert_with(|| {
            let (queue, mut definition) = (journal.store().new_queue(), Draft::default());
            definition.change(Change::Define { queue, name: keyed_name(name) });
            journal.store().note(definition);
            queue
        });
        if self.pending == 0 {
            // With `Sync::Never`, nobody would learn of a failed commit. With `Sync::Each`, a draft without a move
            // would take one commit for each row.
            draft.asks_for(Some(StoreSync::Group));
            draft.when_durable(Move::Remove { queue, key: Box::default() });
        }
        self.pending += 1;
        let (row, stored) = self.rows.get_key_value(key.as_bytes())?;
        for old in stored.iter().chain(self.strays.get(key).into_iter().flatten()) {
            draft.when_durable(old.clone().moves(queue));
        }
        if row.is_plain_deletion() {
            return None;
        }
        let (ticket, mut destinations) = (Arc::new(Ticket::new()), Destinations::default());
        ticket.add();
        destinations.push(queue, self.next_position, &[]);
        let record = StoredMessage::with(self.next_position, &ticket);
        self.next_position += 1;
        draft.message(ticket, &destinations, None, &[row.as_bytes()]);
        Some(record)
    }

    /// Records that the result of [`write`](Self::write) is durable.
    pub(super) fn written(&mut self, budget: &Budget, key: &str, mut record: Option<StoredMessage>) {
        self.pending -= 1;
        self.strays.remove(key);
        if record.is_none() && !self.unsaved.contains(key) {
            self.remove(budget, key);
        }
        if let Some(StoredMessage { at, .. }) = &mut record
            && let Whereabouts::With(ticket) = at
            && let Some((sequence, len)) = ticket.written()
        {
            *at = Whereabouts::At { sequence, len }; // frees the ticket
        }
        self.rows.get_mut(key.as_bytes()).into_iter().for_each(|stored| stored.clone_from(&record));
    }

    /// Records that the result of [`write`](Self::write) is not known to be durable. Adds the removal of a refused
    /// record to `draft`: a failed commit may have reached the disk, and its record would outlive a later deletion.
    pub(super) fn abandon(&mut self, budget: &Budget, key: Box<str>, record: Option<StoredMessage>, draft: &mut Draft) {
        if let Some((record, queue)) = record.zip(self.queue)
            && let Whereabouts::With(ticket) = &record.at
        {
            if ticket.written().is_some() {
                return self.written(budget, &key, Some(record)); // another commit of the group has failed
            }
            if ticket.is_withdrawn() {
                draft.change(record.gone(queue));
            } else {
                self.strays.entry(key.clone()).or_default().push(record);
            }
        }
        self.pending -= 1;
        self.unsaved.insert(key);
    }
}

/// Rows of keyed tables, collected while a store is opened.
#[derive(Debug, Default)]
pub struct FoundRows {
    rows: HashMap<QueueId, Vec<(KeyedRow, StoredMessage)>>,
    /// Positions after the last records, valid or not.
    ends: HashMap<QueueId, u64>,
    /// Number of records that are no valid rows.
    pub left_out: u64,
}

impl FoundRows {
    /// Adds a record. Returns false if the record does not belong to a keyed table.
    pub fn take(&mut self, state: &StoreState, stored: &Stored<'_>) -> bool {
        if state.queue(stored.queue).and_then(|queue| read_keyed_name(&queue.name)).is_none() {
            return false;
        }
        let end = self.ends.entry(stored.queue).or_default();
        *end = stored.position.saturating_add(1).max(*end);
        let at = Whereabouts::At { sequence: stored.sequence, len: stored.len };
        match KeyedRow::read(stored.content) {
            Some(row) => {
                self.rows.entry(stored.queue).or_default().push((row, StoredMessage { position: stored.position, at }));
            }
            None => self.left_out += 1,
        }
        true
    }

    /// Returns the rows of a table in the order of their keys, with deletions. For tools that read a stopped store.
    pub fn rows_of(&mut self, queue: QueueId) -> impl Iterator<Item = KeyedRow> + use<> {
        self.latest(queue, &mut Draft::default()).into_iter().map(|(row, _)| row)
    }

    /// Returns the latest record of each key, and removes the others with `draft`.
    fn latest(&mut self, queue: QueueId, draft: &mut Draft) -> Vec<(KeyedRow, StoredMessage)> {
        let mut rows = self.rows.remove(&queue).unwrap_or_default();
        rows.sort_unstable_by(|(a, at_a), (b, at_b)| a.cmp(b).then(at_b.position.cmp(&at_a.position)));
        rows.dedup_by(|(older, at), (row, kept)| {
            if older == row && at.position != kept.position {
                draft.change(at.clone().gone(queue));
            }
            older == row
        });
        rows
    }

    pub(crate) fn restore(mut self, tables: &KeyedTables, budget: &Budget, journal: &Journal, state: &StoreState) {
        let mut draft = Draft::default();
        for (queue, known) in state.queues() {
            let Some(name) = read_keyed_name(&known.name) else { continue };
            let next_position = known.next_free().max(self.ends.get(&queue).copied().unwrap_or(0));
            let mut content = Content { queue: Some(queue), next_position, ..Content::default() };
            let rows = self.latest(queue, &mut draft);
            rows.iter().for_each(|(row, _)| content.count(budget, row, true));
            content.rows = rows.into_iter().map(|(row, record)| (row, Some(record))).collect();
            tables.0.lock().insert(name.into(), Arc::new(Mutex::new(content)));
        }
        journal.store().note(draft);
    }
}
