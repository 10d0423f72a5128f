//! Rows that every node of a cluster has: an eventually consistent map from keys to values.
//!
//! Each row has the [`Mark`] of its writer and a [`Stamp`]. The value with the highest stamp is valid, whatever the
//! order in which nodes receive the rows (last writer wins). A feed also knows, for each origin, the number up to which
//! it has seen all rows: rows themselves, or newer rows that have replaced them. Two feeds that meet compare these
//! numbers and exchange only the [`Difference`].
//!
//! Deleted keys stay as rows without a value, so that a node with an older value learns of the deletion. They are
//! forgotten after [`DELETIONS_KEPT_MS`], or earlier if they take [too much room](Feed::limit_deletions). A feed that
//! has not seen a forgotten deletion receives the marks of all rows. Rows that the sender has seen and does not list
//! were deleted. A node that has restarted has new marks, so the stamps decide there (`writer_history.rs`).
//!
//! The host keeps rows over a restart by following [`Feed::take_unsaved`], and gives them back by [`Feed::restore`].
//!
//! A value can be older than a forgotten deletion if its writer was away for all that time, and some nodes may still
//! have the deletion. The first node that notices writes such a value again, so that the value is valid everywhere: an
//! unwanted value is better than a lost one.
//!
//! The design follows `riak_core`'s cluster metadata, and the observed-remove sets with version vectors of Bieniusa et
//! al. (An Optimized Conflict-free Replicated Set, 2012).

pub mod claim;
mod deletions;
mod index;
pub mod plumtree;
mod row;
mod writer_history;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use primer_core::time::ClusterTime;

use self::{deletions::Deletions, index::RowIndex, writer_history::History};
pub use self::{
    row::{Row, RowValue},
    writer_history::{SavedWriter, Writer, WriterTimes},
};
use crate::{
    id::{Mark, NodeId, Origin, Stamp},
    limits::{
        CLUSTER_TIME_MAX, DELETION_BYTES_MAX, DELETIONS_KEPT_MS, DELETIONS_SPARE_PART, DIFFERENCE_BYTES_MAX,
        RESTAMPED_LAG_MS_MIN, ROWS_PER_DIFFERENCE_MAX, STAMP_LEAD_MS, TIME_STEPS_MAX, TIME_TOLERANCE_MS,
    },
};

/// Highest time of a value from before the cluster.
const FIRST_TIME: ClusterTime = ClusterTime::from_ms(1);

/// Numbers up to which all rows were seen, by origin.
pub type Seen = BTreeMap<Origin, u64>;

/// Change that the store of the host has to follow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unsaved<V> {
    /// A key has a new value, or was deleted.
    Row {
        /// The key.
        key: Arc<[u8]>,
        /// The value; `None` for a deletion.
        value: Option<V>,
        /// Time of the write.
        stamp: Stamp,
    },
    /// The saved row of a key is forgotten, or replaced by a row that the host does not save.
    Gone(Arc<[u8]>),
    /// The history of a writer has changed. The host gives it back by [`Feed::restore_writer`].
    Writer(SavedWriter),
}

/// New rows of one origin, in the order of their numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch<V> {
    /// Origin of all the rows.
    pub origin: Origin,
    /// Number of the last row before this batch.
    pub after: u64,
    /// The rows, numbered from `after + 1` without gaps.
    pub rows: Vec<Arc<Row<V>>>,
}

/// Knowledge of a feed, by which another feed finds the rows that are missing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Known {
    /// Numbers up to which all rows were seen.
    pub seen: Seen,
    /// Highest numbers of forgotten deletions.
    pub forgotten: Seen,
}

/// Rows that another feed lacks, or the first of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference<V> {
    /// The rows.
    pub rows: Vec<Arc<Row<V>>>,
    /// Numbers that the receiver has seen after applying the rows.
    pub seen: Seen,
    /// True if more rows are missing than fit in one difference. The receiver asks for the rest.
    pub has_more: bool,
    /// Highest numbers of the deletions that the sender has forgotten.
    pub forgotten: Seen,
    /// Highest time of a deletion that the sender has forgotten; 0 if `has_more` is true.
    pub forgotten_until: ClusterTime,
    /// Marks of all rows of the sender, if the receiver may have missed a forgotten deletion.
    pub list: Option<List>,
    /// History of the sender; empty if `has_more` is true.
    pub writers: Vec<SavedWriter>,
    /// Times of the latest rows with which the sender has started; empty once it has caught up with all nodes.
    pub restored: WriterTimes,
}

/// Marks of all rows of a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct List {
    /// The marks.
    pub marks: BTreeSet<Mark>,
    /// Numbers up to which the feed has seen all rows.
    pub seen: Seen,
    /// Highest time of a forgotten deletion.
    pub forgotten_until: ClusterTime,
}

/// Result of applying rows of other nodes.
#[derive(Debug, PartialEq, Eq)]
pub struct Merged<V> {
    /// Rows that have changed the map. Rows that were deleted long ago are included without a value.
    pub changed: Vec<Arc<Row<V>>>,
    /// Rows that this node has written, for the other nodes.
    pub written: Vec<Batch<V>>,
    /// True if earlier rows are missing: the feed needs a [`Difference`].
    pub has_gap: bool,
}

/// All rows that a node has.
#[derive(Debug, Clone)]
pub struct Feed<V> {
    origin: Origin,
    rows: RowIndex<V>,
    known: Known,
    /// Highest time of a forgotten deletion.
    forgotten_until: ClusterTime,
    /// Lead of the cluster time over the time of the host.
    lead_ms: u64,
    /// Time that each new stamp exceeds.
    observed: ClusterTime,
    restamping: Restamping,
    deletions: Deletions,
    deletion_bytes_max: usize,
    history: History,
    /// Keys whose rows the host has yet to save or to remove.
    unsaved: BTreeSet<Arc<[u8]>>,
}

impl<V: RowValue> Feed<V> {
    /// Creates an empty feed. The node must never have used the term of `origin`.
    #[must_use]
    pub fn new(origin: Origin) -> Self {
        Self {
            origin,
            rows: RowIndex::new(),
            known: Known::default(),
            forgotten_until: ClusterTime::ZERO,
            lead_ms: 0,
            observed: FIRST_TIME,
            restamping: Restamping::default(),
            deletions: Deletions::default(),
            deletion_bytes_max: DELETION_BYTES_MAX,
            history: History::default(),
            unsaved: BTreeSet::new(),
        }
    }

    /// Writes a row that the host has saved `age_ms` ago. Other nodes get it with their next difference.
    pub fn restore(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp, age_ms: u64) {
        let is_deletion = value.is_none();
        if self.write_at(now_ms, key, value, stamp).is_none() {
            return;
        }
        self.unsaved.remove(key);
        if let Some(row) = self.rows.get(key).filter(|_| is_deletion) {
            self.deletions.reschedule(row.table(), row.mark, due_ms(now_ms, age_ms));
        }
    }

    /// Takes back the saved history of a writer.
    pub fn restore_writer(&mut self, saved: SavedWriter) {
        self.history.restore(saved);
    }

    /// Records that the host has written all rows of its store. Other nodes may know that some of them were deleted.
    pub fn end_restoring(&mut self, now_ms: u64) {
        let own = self.rows.iter().filter(|row| claim::is_by(row.stamp, self.origin.node));
        let stored_until = own.map(|row| row.stamp.time).fold(self.time(now_ms), ClusterTime::max);
        self.restamping.stored_until = stored_until;
        // The stored time can be a second older than the stored rows. A new row must not pass for one of these.
        self.advance(now_ms, stored_until);
        self.observed = self.observed.max(stored_until.min(CLUSTER_TIME_MAX));
        let restored = self.rows.iter().filter(|row| V::is_restored_first(&row.key));
        restored.for_each(|row| self.history.handle_restored(row.stamp));
    }

    /// Records that all other nodes have judged the restored rows.
    pub fn end_catching_up(&mut self) {
        self.history.restored.clear();
    }

    /// Lowers the bytes that the remembered deletions may take, from [`DELETION_BYTES_MAX`].
    pub fn limit_deletions(&mut self, bytes_max: usize) {
        self.deletion_bytes_max = bytes_max.min(DELETION_BYTES_MAX);
    }

    /// Returns true if [`take_unsaved`](Self::take_unsaved) may return anything.
    #[must_use]
    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty() || self.history.is_unsaved
    }

    /// Takes the changes of the rows that the host [saves](RowValue::is_saved).
    pub fn take_unsaved(&mut self) -> Vec<Unsaved<V>> {
        // First, so that the store never lacks both a deletion and the knowledge that it is forgotten.
        let writers = self.history.take_unsaved().into_iter().map(Unsaved::Writer);
        let change = |key: Arc<[u8]>| match self.rows.get(&key).filter(|row| row.is_saved()) {
            Some(row) => Unsaved::Row { key, value: row.value.clone(), stamp: row.stamp },
            None => Unsaved::Gone(key),
        };
        writers.chain(std::mem::take(&mut self.unsaved).into_iter().map(change)).collect()
    }

    /// Writes a value. Returns the batch for the other nodes.
    pub fn write(&mut self, now_ms: u64, key: &[u8], value: V) -> Batch<V> {
        self.add(now_ms, self.next_stamp(now_ms, key), key, Some(value))
    }

    /// Deletes a key. Returns the batch for the other nodes; `None` if the key has no value.
    pub fn delete(&mut self, now_ms: u64, key: &[u8]) -> Option<Batch<V>> {
        self.get(key)?;
        Some(self.add(now_ms, self.next_stamp(now_ms, key), key, None))
    }

    /// Writes or deletes a value with a given stamp, which comes from a store or from [`next_stamp`](Self::next_stamp).
    /// Returns `None` if the key has a row with the same stamp or a later one.
    pub fn write_at(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp) -> Option<Batch<V>> {
        let present = self.rows.get(key);
        let stamp = present.map_or(stamp, |present| self.stamp_against(present, stamp));
        if present.is_some_and(|present| present.stamp >= stamp) {
            return None;
        }
        Some(self.add(now_ms, stamp, key, value))
    }

    /// Returns the cluster time: the monotonic time of the host, plus a lead that only grows.
    ///
    /// The cluster time follows no wall clock and no number of writes. Two nodes that have met therefore keep the same
    /// time while a cut separates them, and the later of two writes wins the merge.
    #[must_use]
    pub const fn time(&self, now_ms: u64) -> ClusterTime {
        ClusterTime::from_ms(now_ms).plus_ms(self.lead_ms)
    }

    /// Moves the cluster time forward to that of another node.
    pub fn advance(&mut self, now_ms: u64, time: ClusterTime) {
        if time > self.time(now_ms).plus_ms(TIME_TOLERANCE_MS) && time <= CLUSTER_TIME_MAX {
            self.lead_ms = lead_ms(time, now_ms);
        }
    }

    /// Makes all later stamps of this feed later than `stamp`, whatever their keys.
    pub fn observe(&mut self, now_ms: u64, stamp: Stamp) {
        self.observed = self.observed.max(stamp.time.min(CLUSTER_TIME_MAX));
        self.follow(now_ms, stamp);
    }

    /// Returns the stamp of this moment.
    #[must_use]
    pub fn stamp(&self, now_ms: u64) -> Stamp {
        let floor = self.observed.max(self.forgotten_until).plus_ms(1);
        Stamp { time: self.time(now_ms).max(floor), node: self.origin.node }
    }

    /// Returns the stamp for a new value of a key, which replaces the present row.
    #[must_use]
    pub fn next_stamp(&self, now_ms: u64, key: &[u8]) -> Stamp {
        let stamp = self.stamp(now_ms);
        self.rows.get(key).map_or(stamp, |present| stamp.after(present.stamp))
    }

    /// Catches up with a stamp that is far ahead. Such a stamp is from a store.
    fn follow(&mut self, now_ms: u64, stamp: Stamp) {
        if stamp.time > self.time(now_ms).plus_ms(STAMP_LEAD_MS) {
            self.advance(now_ms, stamp.time);
            self.restamping.stored_until = self.restamping.stored_until.max(stamp.time);
        }
    }

    fn add(&mut self, now_ms: u64, stamp: Stamp, key: &[u8], value: Option<V>) -> Batch<V> {
        let key = self.rows.get(key).map_or_else(|| key.into(), |row| Arc::clone(&row.key));
        let after = self.written();
        let mark = Mark { origin: self.origin, number: after + 1 };
        let row = Arc::new(Row { key, value, stamp, mark });
        self.known.seen.insert(self.origin, mark.number);
        self.note_in_turn(now_ms, &row);
        self.put(now_ms, &row);
        Batch { origin: self.origin, after, rows: vec![row] }
    }

    /// Records a row whose origin has no earlier row that the feed has missed.
    fn note_in_turn(&mut self, now_ms: u64, row: &Row<V>) {
        // The next rows of a writer can be older than a stamp that is ahead of the time.
        let time = row.stamp.time.min(self.time(now_ms).plus_ms(TIME_TOLERANCE_MS));
        if V::is_restored_first(&row.key) && claim::is_by(row.stamp, row.mark.origin.node) {
            self.history.handle_row(Stamp { time, ..row.stamp });
        }
    }

    /// Applies rows of another node, which arrive in the order in which the node has written them.
    pub fn apply_batch(&mut self, now_ms: u64, batch: &Batch<V>) -> Merged<V> {
        let numbers = batch.rows.iter().map(|row| row.mark);
        let is_sound = numbers.eq((1..=batch.rows.len() as u64)
            .map(|at| Mark { origin: batch.origin, number: batch.after.saturating_add(at) }));
        if !is_sound || batch.origin == self.origin {
            return Merged { changed: Vec::new(), written: Vec::new(), has_gap: true };
        }
        let has_gap = batch.after > self.known.seen.get(&batch.origin).copied().unwrap_or(0);
        let merged = self.take_all(now_ms, &batch.rows, &WriterTimes::new());
        if !has_gap && let Some(last) = batch.rows.last() {
            batch.rows.iter().for_each(|row| self.note_in_turn(now_ms, row));
            raise(&mut self.known.seen, [(batch.origin, last.mark.number)]);
        }
        Merged { has_gap, ..merged }
    }

    /// Returns the rows that a feed with this knowledge lacks, up to [`ROWS_PER_DIFFERENCE_MAX`] and
    /// [`DIFFERENCE_BYTES_MAX`].
    #[must_use]
    pub fn difference(&self, theirs: &Known) -> Difference<V> {
        let number = |numbers: &Seen, origin: &Origin| numbers.get(origin).copied().unwrap_or(0);
        let lacking = |(origin, last): (&Origin, &u64)| {
            let first = Mark { origin: *origin, number: number(&theirs.seen, origin).saturating_add(1) };
            let last = Mark { number: *last, ..first };
            self.rows.iter_from_mark(first).take_while(move |row| row.mark <= last)
        };
        let mut lacking = self.known.seen.iter().flat_map(lacking).peekable();
        let mut rows: Vec<Arc<Row<V>>> = Vec::new();
        let mut bytes: usize = 0;
        while rows.len() < ROWS_PER_DIFFERENCE_MAX
            && let Some(row) = lacking.next_if(|row| rows.is_empty() || bytes + row.bytes() <= DIFFERENCE_BYTES_MAX)
        {
            bytes += row.bytes();
            rows.push(Arc::clone(row));
        }
        let has_more = lacking.peek().is_some();
        let mut seen = self.known.seen.clone();
        if has_more && let Some(last) = rows.last() {
            seen.retain(|origin, _| *origin <= last.mark.origin);
            seen.insert(last.mark.origin, last.mark.number);
        }
        let has_missed = |(origin, last): (&Origin, &u64)| {
            number(&theirs.seen, origin).max(number(&theirs.forgotten, origin)) < *last
        };
        let needs_list = !theirs.seen.is_empty() && self.known.forgotten.iter().any(has_missed);
        let list = needs_list.then(|| List {
            marks: self.rows.marks().collect(),
            seen: self.known.seen.clone(),
            forgotten_until: self.forgotten_until,
        });
        let (forgotten_until, writers) =
            if has_more { Default::default() } else { (self.forgotten_until, self.history.writers()) };
        let forgotten = self.known.forgotten.clone();
        let restored = self.history.restored.clone();
        Difference { rows, seen, has_more, forgotten, forgotten_until, list, writers, restored }
    }

    /// Applies the difference that another feed has sent. The result has a gap until the last part of the difference.
    pub fn apply(&mut self, now_ms: u64, difference: Difference<V>) -> Merged<V> {
        let Difference { rows, mut seen, has_more, mut forgotten, forgotten_until, list, writers, restored } =
            difference;
        let mut merged = self.take_all(now_ms, &rows, &restored);
        self.history.handle_all_rows(&writers);
        if let Some(list) = list {
            self.catch_up(now_ms, &list, &mut merged);
        }
        // Only this feed knows which numbers it has used.
        seen.remove(&self.origin);
        forgotten.remove(&self.origin);
        raise(&mut self.known.seen, seen);
        raise(&mut self.known.forgotten, forgotten);
        self.forgotten_until = forgotten_until.max(self.forgotten_until);
        Merged { has_gap: has_more, ..merged }
    }

    /// Compares all rows with those of a feed that has forgotten deletions.
    fn catch_up(&mut self, now_ms: u64, theirs: &List, merged: &mut Merged<V>) {
        let is_known = |mark: &Mark| theirs.seen.get(&mark.origin).is_some_and(|last| mark.number <= *last);
        let (known, unknown): (Vec<Mark>, Vec<Mark>) =
            self.rows.marks().filter(|mark| !theirs.marks.contains(mark)).partition(is_known);
        // Rows that the sender has seen and does not list were deleted.
        let deleted = known.iter().filter_map(|mark| self.forget(mark)).filter(|row| row.value.is_some());
        merged.changed.extend(deleted.map(|row| {
            let Row { key, stamp, mark, .. } = &*row;
            Arc::new(Row { key: Arc::clone(key), value: None, stamp: *stamp, mark: *mark })
        }));
        // Rows that the sender has not seen may be older than a forgotten deletion. It judges restored rows by itself.
        let unknown = unknown.iter().filter_map(|mark| self.rows.get_by_mark(mark).cloned());
        for row in unknown.filter(|row| !self.history.is_restored(row.stamp)).collect::<Vec<_>>() {
            if row.may_be_written_again() && row.stamp.time <= theirs.forgotten_until {
                let stamp = self.stamp_after(theirs.forgotten_until);
                merged.written.push(self.add(now_ms, stamp, &row.key, row.value.clone()));
            }
        }
    }

    /// Forgets deletions that are older than [`DELETIONS_KEPT_MS`].
    pub fn forget_deletions(&mut self, now_ms: u64) {
        while let Some(mark) = self.deletions.due(now_ms) {
            self.forget_deletion(&mark);
        }
    }

    fn forget_deletion(&mut self, mark: &Mark) {
        let row = self.forget(mark);
        raise(&mut self.known.forgotten, [(mark.origin, mark.number)]);
        if let Some(row) = row.as_ref().filter(|row| V::is_restored_first(&row.key)) {
            self.history.handle_forgotten(row.stamp);
        }
        self.forgotten_until = row.map_or(ClusterTime::ZERO, |row| row.stamp.time).max(self.forgotten_until);
    }

    const fn stamp_after(&self, time: ClusterTime) -> Stamp {
        Stamp { time: time.plus_ms(1), node: self.origin.node }
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.rows.get(key)?.value.as_ref()
    }

    /// Returns the row of a key, which is without a value if the key was deleted.
    #[must_use]
    pub fn row(&self, key: &[u8]) -> Option<&Row<V>> {
        self.rows.get(key).map(|row| &**row)
    }

    /// Returns the rows with a value whose keys begin with `prefix`, in the order of their keys.
    pub fn with_prefix<'f>(&'f self, prefix: &'f [u8]) -> impl Iterator<Item = &'f Row<V>> {
        let rows = self.rows.iter_from_key(prefix).take_while(move |row| row.key.starts_with(prefix)).map(|row| &**row);
        rows.filter(|row| row.value.is_some())
    }

    /// Returns the knowledge of the feed, for [`difference`](Self::difference) at another node.
    #[must_use]
    pub const fn known(&self) -> &Known {
        &self.known
    }

    /// Returns the number up to which the feed has seen all rows of an origin.
    #[must_use]
    pub fn seen_of(&self, origin: Origin) -> u64 {
        self.known.seen.get(&origin).copied().unwrap_or(0)
    }

    /// Returns the origin under which the feed writes.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns the number of the last row that was written here.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.seen_of(self.origin)
    }

    /// Takes the rows of a feed that has started with the rows up to `restored`.
    fn take_all(&mut self, now_ms: u64, rows: &[Arc<Row<V>>], restored: &WriterTimes) -> Merged<V> {
        let mut changed = Vec::new();
        let mut written = Vec::new();
        for row in rows {
            let is_absent = self.rows.get(&row.key).is_none();
            if !self.take(now_ms, row) {
                continue;
            }
            // A node gives the first stamp to whatever it finds in its configuration, also at a later start.
            let may_be_new = row.stamp.time <= FIRST_TIME && row.stamp.is_by(row.mark.origin.node);
            let is_missed = is_absent && V::is_restored_first(&row.key);
            if is_missed && !may_be_new && self.history.was_deleted(row.stamp, restored) {
                written.push(self.add(now_ms, row.stamp.after(row.stamp), &row.key, None));
                continue;
            }
            changed.push(Arc::clone(row));
            // The row may be older than a forgotten deletion.
            if is_absent && row.may_be_written_again() && row.stamp.time <= self.forgotten_until {
                let stamp = self.stamp_after(self.forgotten_until);
                written.push(self.add(now_ms, stamp, &row.key, row.value.clone()));
            }
        }
        Merged { changed, written, has_gap: false }
    }

    /// Takes a row unless the present value is newer. Returns true if the value of the key has changed.
    fn take(&mut self, now_ms: u64, row: &Arc<Row<V>>) -> bool {
        // A row that was seen before has been replaced or deleted since. A mark with two keys comes from a copied disk.
        // Only this feed writes under its own origin.
        if row.mark.number <= self.seen_of(row.mark.origin)
            || self.rows.get_by_mark(&row.mark).is_some()
            || row.mark.origin == self.origin
        {
            return false;
        }
        let present = self.rows.get(&row.key);
        // Keeping the maximum is commutative, associative and idempotent. Two rows can have one stamp, because hosts
        // choose stamps and restore them from stores. Marks are unique, so all nodes break the tie the same way.
        if present.is_some_and(|present| (present.stamp, present.mark) >= (row.stamp, row.mark)) {
            return false;
        }
        let had_value = present.is_some_and(|present| present.value.is_some());
        self.put(now_ms, row);
        had_value || row.value.is_some()
    }

    fn put(&mut self, now_ms: u64, row: &Arc<Row<V>>) {
        let replaced = self.rows.insert(row);
        let was_due_ms = replaced.as_ref().and_then(|replaced| self.unlist(replaced));
        self.follow(now_ms, row.stamp);
        // A node that starts writes all its rows again, under new marks. That must make no deletion younger, or two
        // nodes that restart in turn would hand it back and forth for ever.
        let is_repeated = replaced
            .as_ref()
            .is_some_and(|replaced| replaced.stamp == row.stamp && replaced.value.is_some() == row.value.is_some());
        if row.value.is_none() {
            let age_ms = if replaced.is_some() { 0 } else { self.time(now_ms).ms_since(row.stamp.time) };
            let due_ms = was_due_ms.filter(|_| is_repeated).unwrap_or(due_ms(now_ms, age_ms));
            self.deletions.insert(row.table(), &row.key, row.mark, due_ms);
        }
        if !is_repeated && (row.is_saved() || replaced.is_some_and(|replaced| replaced.is_saved())) {
            self.unsaved.insert(Arc::clone(&row.key));
        }
        if self.deletions.bytes() > self.deletion_bytes_max {
            self.make_room_for_deletions();
        }
    }

    fn make_room_for_deletions(&mut self) {
        let bytes_max = self.deletion_bytes_max - self.deletion_bytes_max / DELETIONS_SPARE_PART;
        while self.deletions.bytes() > bytes_max
            && let Some(mark) = self.deletions.most_dispensable()
        {
            self.forget_deletion(&mark);
        }
    }

    fn forget(&mut self, mark: &Mark) -> Option<Arc<Row<V>>> {
        let row = self.rows.remove(mark)?;
        self.unlist(&row);
        if row.is_saved() {
            self.unsaved.insert(Arc::clone(&row.key));
        }
        Some(row)
    }

    /// Removes a deletion from those that are remembered, and returns the time at which it was due; `None` for a value.
    fn unlist(&mut self, row: &Row<V>) -> Option<u64> {
        if row.value.is_some() { None } else { self.deletions.remove(row.table(), &row.key, row.mark) }
    }

    /// Returns true if all rows of two feeds are equal, deletions apart.
    #[must_use]
    pub fn is_equal(&self, other: &Self) -> bool
    where
        V: PartialEq,
    {
        let rows = |feed: &Self| feed.rows.iter().filter(|row| row.value.is_some()).cloned().collect::<Vec<_>>();
        rows(self) == rows(other)
    }

    /// Returns true if `node` has written any of the rows.
    #[must_use]
    pub fn has_rows_of(&self, node: NodeId) -> bool {
        let first = Mark { origin: Origin { node, term: 0 }, number: 0 };
        self.rows.iter_from_mark(first).next().is_some_and(|row| row.mark.origin.node == node)
    }
}

/// New stamps for the rows that a node has written before it knew the time (docs/design/cluster.md#time).
///
/// A box without a battery clock goes on from the time of its power cut. Its new rows would lose against all that the
/// other nodes have written while it was off. When another node first tells its time, the box therefore writes these
/// rows again, each with that time minus the age of the row. No other node has them yet, and their order stays.
///
/// The local wall clock moves no row. When it jumps, nobody knows whether it was wrong before or is wrong now.
impl<V: RowValue> Feed<V> {
    /// Moves the cluster time forward like [`advance`](Self::advance), before another node has told its time.
    pub fn advance_alone(&mut self, now_ms: u64, time: ClusterTime) {
        let step = Step { written: self.written(), lead_ms: self.lead_ms };
        self.advance(now_ms, time);
        let steps = &mut self.restamping.steps;
        if self.lead_ms >= step.lead_ms + RESTAMPED_LAG_MS_MIN && steps.len() < TIME_STEPS_MAX {
            steps.push(step);
        }
    }

    /// Takes the first time that another node tells, and dates the rows of this process by it. Returns the
    /// values with new stamps, which the host stores. Other nodes get them with their next difference.
    pub fn learn_time(&mut self, now_ms: u64, time: ClusterTime) -> Vec<Arc<Row<V>>> {
        let their_lead_ms = if time <= CLUSTER_TIME_MAX { lead_ms(time, now_ms) } else { 0 };
        let own_lead_ms = self.lead_ms;
        self.advance(now_ms, time);
        let steps = std::mem::take(&mut self.restamping.steps);
        let lag_of = |row: &Row<V>| {
            let next_step = steps.iter().find(|step| row.mark.number <= step.written);
            their_lead_ms.saturating_sub(next_step.map_or(own_lead_ms, |step| step.lead_ms))
        };
        let must_move = |row: &&Arc<Row<V>>| self.is_dated_here(row) && lag_of(row) >= RESTAMPED_LAG_MS_MIN;
        let from_own = self.rows.iter_from_mark(Mark { origin: self.origin, number: 0 });
        let rows: Vec<Arc<Row<V>>> = from_own.filter(must_move).cloned().collect();
        let first = self.written() + 1;
        let mut changed = Vec::new();
        for row in rows {
            let batch = self.add(now_ms, later(row.stamp, lag_of(&row)), &row.key, row.value.clone());
            changed.extend(batch.rows.into_iter().filter(|row| row.value.is_some()));
        }
        self.restamping.done = Some(Restamped { numbers: first..=self.written(), lag_ms: self.lead_ms - own_lead_ms });
        changed
    }

    /// Returns true if this process has given a row the time of its writing, and may correct that time.
    fn is_dated_here(&self, row: &Row<V>) -> bool {
        let node = self.origin.node;
        let is_own = if V::may_be_restamped(&row.key) {
            row.stamp.is_by(node)
        } else {
            // A revision has the time of its claim, and not that of its writing.
            V::has_movable_claim(&row.key) && claim::is_by(row.stamp, node) && claim::of(row.stamp) == row.stamp
        };
        is_own && row.mark.origin == self.origin && row.stamp.time > self.restamping.stored_until
    }

    /// Returns the stamp for a change that was due at `time`, before the start of this process. The stamp replaces
    /// the present row, and loses against what other nodes have written since.
    #[must_use]
    pub fn past_stamp(&self, now_ms: u64, key: &[u8], time: ClusterTime) -> Stamp {
        let time = time.min(self.restamping.stored_until).min(self.time(now_ms));
        let stamp = Stamp { time, node: self.origin.node };
        self.rows.get(key).map_or(stamp, |present| stamp.after(present.stamp))
    }

    /// Returns the stamp with which a write meets the present row of its key.
    ///
    /// A host takes a stamp first, and writes a moment later. If the present row was restamped in between, the write
    /// has to move with it.
    fn stamp_against(&self, present: &Row<V>, stamp: Stamp) -> Stamp {
        let Some(Restamped { numbers, lag_ms }) = &self.restamping.done else { return stamp };
        let is_restamped = present.mark.origin == self.origin && numbers.contains(&present.mark.number);
        let is_from_before = claim::is_by(stamp, self.origin.node) && stamp < present.stamp;
        if is_restamped && is_from_before { later(stamp, *lag_ms) } else { stamp }
    }
}

#[derive(Debug, Clone)]
struct Restamping {
    /// Highest time of a row from an earlier process; the maximum while the host restores.
    stored_until: ClusterTime,
    /// Steps of the cluster time since the start, the oldest first.
    steps: Vec<Step>,
    done: Option<Restamped>,
}

impl Default for Restamping {
    fn default() -> Self {
        Self { stored_until: ClusterTime::MAX, steps: Vec::new(), done: None }
    }
}

#[derive(Debug, Clone)]
struct Restamped {
    /// New numbers of the rows.
    numbers: RangeInclusive<u64>,
    /// Lag of the node when it has learnt the time.
    lag_ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct Step {
    /// Number of the last row before the step.
    written: u64,
    /// Lead of the cluster time before the step.
    lead_ms: u64,
}

/// Returns the lead of a cluster time over the time of the host.
const fn lead_ms(time: ClusterTime, now_ms: u64) -> u64 {
    time.as_ms().saturating_sub(now_ms)
}

/// Returns the time at which a deletion of this age is forgotten.
const fn due_ms(now_ms: u64, age_ms: u64) -> u64 {
    now_ms.saturating_add(DELETIONS_KEPT_MS.saturating_sub(age_ms))
}

/// Raises numbers to those of `others` where these are higher.
fn raise(numbers: &mut Seen, others: impl IntoIterator<Item = (Origin, u64)>) {
    for (origin, other) in others {
        let number = numbers.entry(origin).or_insert(0);
        *number = other.max(*number);
    }
}

const fn later(stamp: Stamp, lag_ms: u64) -> Stamp {
    Stamp { time: stamp.time.plus_ms(lag_ms), ..stamp }
}

#[cfg(test)]
mod tests;
