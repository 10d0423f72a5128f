//! The rows shared by every node in a cluster: an eventually consistent key-value map.
//!
//! Each row has a [`Mark`] from its writer and a [`Stamp`]. The value with the highest stamp wins, regardless of the
//! order in which nodes receive the rows (last writer wins). For each origin, a feed also tracks the number up to which
//! it has seen every row, or a newer row that replaced it. When two feeds connect, they compare these numbers and
//! exchange only the [`Difference`].
//!
//! Deleted keys are kept as rows without a value, so that a node with an older value learns of the deletion. They are
//! forgotten after [`DELETIONS_KEPT_MS`], or sooner if they use [too much space](Feed::limit_deletions). A feed that
//! missed a forgotten deletion is sent the marks of all rows; any row that the sender has seen but does not list was
//! deleted. A restarted node has new marks, so stamps decide in that case (`writer_history.rs`).
//!
//! To keep rows across a restart, the host persists the changes from [`Feed::take_unsaved`] and loads them back with
//! [`Feed::restore`].
//!
//! A value can be older than a forgotten deletion if its writer was away the whole time, and some nodes may still have
//! the deletion. The first node to notice rewrites the value so that it wins everywhere, because an unwanted value is
//! better than a lost one.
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

use self::{deletions::Deletions, index::TableIndex, writer_history::WriterHistory};
pub use self::{
    row::{Row, RowValue},
    writer_history::{SavedWriter, WriterId, WriterTimes},
};
use crate::{
    id::{Mark, NodeId, Origin, Stamp},
    limits::{
        CLUSTER_TIME_MAX, DELETION_BYTES_MAX, DELETIONS_KEPT_MS, DELETIONS_SPARE_PART, DIFFERENCE_BYTES_MAX,
        RESTAMPED_LAG_MS_MIN, ROWS_PER_DIFFERENCE_MAX, STAMP_LEAD_MS, TIME_STEPS_MAX, TIME_TOLERANCE_MS,
    },
};

/// The highest timestamp of a value that predates the cluster.
const FIRST_TIME: ClusterTime = ClusterTime::from_ms(1);

/// For each origin, the number up to which all rows have been seen.
pub type SeenNumbers = BTreeMap<Origin, u64>;

/// A change that the host must persist.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnsavedChange<V> {
    /// A key has a new value or was deleted.
    Row {
        /// The key that changed.
        key: Arc<[u8]>,
        /// The new value, or `None` for a deletion.
        value: Option<V>,
        /// Time of the write.
        stamp: Stamp,
    },
    /// A key's saved row was forgotten, or was replaced by a row that the host does not save.
    Gone(Arc<[u8]>),
    /// A writer's history changed. The host loads it back with [`Feed::restore_writer`].
    Writer(SavedWriter),
}

/// New rows from one origin, in number order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch<V> {
    /// Origin of all the rows.
    pub origin: Origin,
    /// Number of the last row before this batch.
    pub after: u64,
    /// The rows, numbered from `after + 1` without gaps.
    pub rows: Vec<Arc<Row<V>>>,
}

/// A summary of what a feed has seen, which another feed uses to find the missing rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FeedDigest {
    /// For each origin, the number up to which all rows have been seen.
    pub seen: SeenNumbers,
    /// For each origin, the highest number of a forgotten deletion.
    pub forgotten: SeenNumbers,
}

/// The rows that another feed is missing, or the first part of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Difference<V> {
    /// The missing rows.
    pub rows: Vec<Arc<Row<V>>>,
    /// The numbers that the receiver will have seen after applying the rows.
    pub seen: SeenNumbers,
    /// True if more rows are missing than fit in one difference. The receiver then requests the rest.
    pub has_more: bool,
    /// Highest numbers of the deletions that the sender has forgotten.
    pub forgotten: SeenNumbers,
    /// The highest timestamp of a deletion that the sender has forgotten, or 0 if `has_more` is true.
    pub forgotten_until: ClusterTime,
    /// The marks of all the sender's rows, included if the receiver may have missed a forgotten deletion.
    pub list: Option<MarkList>,
    /// The sender's writer history. Empty if `has_more` is true.
    pub writers: Vec<SavedWriter>,
    /// Timestamps of the latest rows that the sender started with. Empty once it has caught up with all nodes.
    pub restored: WriterTimes,
}

/// The marks of all rows in a feed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MarkList {
    /// One mark per row.
    pub marks: BTreeSet<Mark>,
    /// Numbers up to which the feed has seen all rows.
    pub seen: SeenNumbers,
    /// The highest timestamp of a forgotten deletion.
    pub forgotten_until: ClusterTime,
}

/// The result of applying rows from other nodes.
#[derive(Debug, PartialEq, Eq)]
pub struct MergeResult<V> {
    /// Rows that changed the map. Rows that were deleted long ago are included without a value.
    pub changed: Vec<Arc<Row<V>>>,
    /// Rows that this node wrote as a result, to be sent to the other nodes.
    pub written: Vec<Batch<V>>,
    /// True if earlier rows are missing, in which case the feed needs a [`Difference`].
    pub has_gap: bool,
}

/// One node's copy of all rows.
#[derive(Debug, Clone)]
pub struct Feed<V> {
    origin: Origin,
    rows: TableIndex<V>,
    known: FeedDigest,
    /// The highest timestamp of a forgotten deletion.
    forgotten_until: ClusterTime,
    /// How far cluster time is ahead of the host's time.
    lead_ms: u64,
    /// Every new stamp is later than this time.
    observed: ClusterTime,
    restamping: RestampProgress,
    deletions: Deletions,
    deletion_bytes_max: usize,
    history: WriterHistory,
    /// Keys whose rows the host has yet to save or remove.
    unsaved: BTreeSet<Arc<[u8]>>,
}

impl<V: RowValue> Feed<V> {
    /// Creates an empty feed. The node must never have used `origin`'s term before.
    #[must_use]
    pub fn new(origin: Origin) -> Self {
        Self {
            origin,
            rows: TableIndex::new(),
            known: FeedDigest::default(),
            forgotten_until: ClusterTime::ZERO,
            lead_ms: 0,
            observed: FIRST_TIME,
            restamping: RestampProgress::default(),
            deletions: Deletions::default(),
            deletion_bytes_max: DELETION_BYTES_MAX,
            history: WriterHistory::default(),
            unsaved: BTreeSet::new(),
        }
    }

    /// Writes a row that the host saved `age_ms` ago. Other nodes receive it with their next difference.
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

    /// Restores a writer's saved history.
    pub fn restore_writer(&mut self, saved: SavedWriter) {
        self.history.restore(saved);
    }

    /// Records that the host has restored all rows from its store. Other nodes may know that some of them have been
    /// deleted.
    pub fn end_restoring(&mut self, now_ms: u64) {
        let own = self.rows.iter().filter(|row| claim::is_by(row.stamp, self.origin.node));
        let stored_until = own.map(|row| row.stamp.time).fold(self.time(now_ms), ClusterTime::max);
        self.restamping.stored_until = stored_until;
        // The stored time can be a second older than the stored rows. A new row must not be mistaken for one of those.
        self.advance(now_ms, stored_until);
        self.observed = self.observed.max(stored_until.min(CLUSTER_TIME_MAX));
        let restored = self.rows.iter().filter(|row| V::is_restored_first(&row.key));
        restored.for_each(|row| self.history.handle_restored(row.stamp));
    }

    /// Records that all other nodes have checked the restored rows.
    pub fn end_catching_up(&mut self) {
        self.history.restored.clear();
    }

    /// Lowers the memory limit for retained deletions from its default of [`DELETION_BYTES_MAX`].
    pub fn limit_deletions(&mut self, bytes_max: usize) {
        self.deletion_bytes_max = bytes_max.min(DELETION_BYTES_MAX);
    }

    /// Returns true if [`take_unsaved`](Self::take_unsaved) may return anything.
    #[must_use]
    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty() || self.history.is_unsaved
    }

    /// Removes and returns the pending changes to the rows that the host [saves](RowValue::is_saved).
    pub fn take_unsaved(&mut self) -> Vec<UnsavedChange<V>> {
        // These come first, so that the store always has either a deletion or the record that it was forgotten.
        let writers = self.history.take_unsaved().into_iter().map(UnsavedChange::Writer);
        let change = |key: Arc<[u8]>| match self.rows.get(&key).filter(|row| row.is_saved()) {
            Some(row) => UnsavedChange::Row { key, value: row.value.clone(), stamp: row.stamp },
            None => UnsavedChange::Gone(key),
        };
        writers.chain(std::mem::take(&mut self.unsaved).into_iter().map(change)).collect()
    }

    /// Writes a value and returns the batch to send to the other nodes.
    pub fn write(&mut self, now_ms: u64, key: &[u8], value: V) -> Batch<V> {
        self.add(now_ms, self.next_stamp(now_ms, key), key, Some(value))
    }

    /// Deletes a key and returns the batch to send to the other nodes, or `None` if the key has no value.
    pub fn delete(&mut self, now_ms: u64, key: &[u8]) -> Option<Batch<V>> {
        self.get(key)?;
        Some(self.add(now_ms, self.next_stamp(now_ms, key), key, None))
    }

    /// Writes or deletes a value with the given stamp, which comes from a store or from
    /// [`next_stamp`](Self::next_stamp). Returns `None` if the key already has a row with the same or a later stamp.
    pub fn write_at(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp) -> Option<Batch<V>> {
        let present = self.rows.get(key);
        let stamp = present.map_or(stamp, |present| self.stamp_against(present, stamp));
        if present.is_some_and(|present| present.stamp >= stamp) {
            return None;
        }
        Some(self.add(now_ms, stamp, key, value))
    }

    /// Returns the cluster time: the host's monotonic time plus a lead that never decreases.
    ///
    /// Cluster time depends neither on a wall clock nor on the number of writes. Two nodes that have been in contact
    /// therefore keep the same time during a partition, and the later of two writes wins the merge.
    #[must_use]
    pub const fn time(&self, now_ms: u64) -> ClusterTime {
        ClusterTime::from_ms(now_ms).plus_ms(self.lead_ms)
    }

    /// Advances the cluster time to match another node's.
    pub fn advance(&mut self, now_ms: u64, time: ClusterTime) {
        if time > self.time(now_ms).plus_ms(TIME_TOLERANCE_MS) && time <= CLUSTER_TIME_MAX {
            self.lead_ms = lead_ms(time, now_ms);
        }
    }

    /// Ensures that all future stamps from this feed are later than `stamp`, regardless of key.
    pub fn observe(&mut self, now_ms: u64, stamp: Stamp) {
        self.observed = self.observed.max(stamp.time.min(CLUSTER_TIME_MAX));
        self.follow(now_ms, stamp);
    }

    /// Returns a stamp for the current time.
    #[must_use]
    pub fn stamp(&self, now_ms: u64) -> Stamp {
        let floor = self.observed.max(self.forgotten_until).plus_ms(1);
        Stamp { time: self.time(now_ms).max(floor), node: self.origin.node }
    }

    /// Returns a stamp for a key's new value that supersedes its current row.
    #[must_use]
    pub fn next_stamp(&self, now_ms: u64, key: &[u8]) -> Stamp {
        let stamp = self.stamp(now_ms);
        self.rows.get(key).map_or(stamp, |present| stamp.after(present.stamp))
    }

    /// Catches up with a stamp that is far ahead, which means that it came from a store.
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
        self.record_in_order_row(now_ms, &row);
        self.put(now_ms, &row);
        Batch { origin: self.origin, after, rows: vec![row] }
    }

    /// Records a row for which the feed has not missed any earlier row from the same origin.
    fn record_in_order_row(&mut self, now_ms: u64, row: &Row<V>) {
        // A writer's next rows can be older than a stamp that is ahead of the current time.
        let time = row.stamp.time.min(self.time(now_ms).plus_ms(TIME_TOLERANCE_MS));
        if V::is_restored_first(&row.key) && claim::is_by(row.stamp, row.mark.origin.node) {
            self.history.handle_row(Stamp { time, ..row.stamp });
        }
    }

    /// Applies another node's rows, which arrive in the order they were written.
    pub fn apply_batch(&mut self, now_ms: u64, batch: &Batch<V>) -> MergeResult<V> {
        let numbers = batch.rows.iter().map(|row| row.mark);
        let is_contiguous = numbers.eq((1..=batch.rows.len() as u64)
            .map(|at| Mark { origin: batch.origin, number: batch.after.saturating_add(at) }));
        if !is_contiguous || batch.origin == self.origin {
            return MergeResult { changed: Vec::new(), written: Vec::new(), has_gap: true };
        }
        let has_gap = batch.after > self.known.seen.get(&batch.origin).copied().unwrap_or(0);
        let merged = self.take_all(now_ms, &batch.rows, &WriterTimes::new());
        if !has_gap && let Some(last) = batch.rows.last() {
            batch.rows.iter().for_each(|row| self.record_in_order_row(now_ms, row));
            raise(&mut self.known.seen, [(batch.origin, last.mark.number)]);
        }
        MergeResult { has_gap, ..merged }
    }

    /// Returns the rows missing from a feed that has seen `theirs`, up to [`ROWS_PER_DIFFERENCE_MAX`] and
    /// [`DIFFERENCE_BYTES_MAX`].
    #[must_use]
    pub fn difference(&self, theirs: &FeedDigest) -> Difference<V> {
        let number = |numbers: &SeenNumbers, origin: &Origin| numbers.get(origin).copied().unwrap_or(0);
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
        let list = needs_list.then(|| MarkList {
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

    /// Applies a difference sent by another feed. The result reports a gap until the last part of the difference has
    /// been applied.
    pub fn apply(&mut self, now_ms: u64, difference: Difference<V>) -> MergeResult<V> {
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
        MergeResult { has_gap: has_more, ..merged }
    }

    /// Compares all rows with those of a feed that has forgotten deletions.
    fn catch_up(&mut self, now_ms: u64, theirs: &MarkList, merged: &mut MergeResult<V>) {
        let is_known = |mark: &Mark| theirs.seen.get(&mark.origin).is_some_and(|last| mark.number <= *last);
        let (known, unknown): (Vec<Mark>, Vec<Mark>) =
            self.rows.marks().filter(|mark| !theirs.marks.contains(mark)).partition(is_known);
        // Rows that the sender has seen and does not list were deleted.
        let deleted = known.iter().filter_map(|mark| self.forget(mark)).filter(|row| row.value.is_some());
        merged.changed.extend(deleted.map(|row| {
            let Row { key, stamp, mark, .. } = &*row;
            Arc::new(Row { key: Arc::clone(key), value: None, stamp: *stamp, mark: *mark })
        }));
        // Rows that the sender has not seen may be older than a forgotten deletion. The sender checks restored rows
        // itself.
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

    /// Returns a key's row, which has no value if the key was deleted.
    #[must_use]
    pub fn row(&self, key: &[u8]) -> Option<&Row<V>> {
        self.rows.get(key).map(|row| &**row)
    }

    /// Returns the rows that have a value and whose keys start with `prefix`, in key order.
    pub fn with_prefix<'f>(&'f self, prefix: &'f [u8]) -> impl Iterator<Item = &'f Row<V>> {
        let rows = self.rows.iter_from_key(prefix).take_while(move |row| row.key.starts_with(prefix)).map(|row| &**row);
        rows.filter(|row| row.value.is_some())
    }

    /// Returns what the feed has seen, to be passed to [`difference`](Self::difference) on another node.
    #[must_use]
    pub const fn known(&self) -> &FeedDigest {
        &self.known
    }

    /// Returns the number up to which the feed has seen all rows from an origin.
    #[must_use]
    pub fn seen_of(&self, origin: Origin) -> u64 {
        self.known.seen.get(&origin).copied().unwrap_or(0)
    }

    /// Returns the origin under which the feed writes.
    #[must_use]
    pub const fn origin(&self) -> Origin {
        self.origin
    }

    /// Returns the number of the last locally written row.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.seen_of(self.origin)
    }

    /// Merges rows from a feed that started with the rows up to `restored`.
    fn take_all(&mut self, now_ms: u64, rows: &[Arc<Row<V>>], restored: &WriterTimes) -> MergeResult<V> {
        let mut changed = Vec::new();
        let mut written = Vec::new();
        for row in rows {
            let is_absent = self.rows.get(&row.key).is_none();
            if !self.take(now_ms, row) {
                continue;
            }
            // A node assigns the first stamp to whatever it finds in its configuration, even on later starts.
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
        MergeResult { changed, written, has_gap: false }
    }

    /// Merges a row unless the current one is newer. Returns true if the key's value changed.
    fn take(&mut self, now_ms: u64, row: &Arc<Row<V>>) -> bool {
        // A previously seen row has since been replaced or deleted. A mark with two keys comes from a copied disk. Only
        // this feed writes under its own origin.
        if row.mark.number <= self.seen_of(row.mark.origin)
            || self.rows.get_by_mark(&row.mark).is_some()
            || row.mark.origin == self.origin
        {
            return false;
        }
        let present = self.rows.get(&row.key);
        // Keeping the maximum is commutative, associative and idempotent. Two rows can share a stamp, because hosts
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
        let was_due_ms = replaced.as_ref().and_then(|replaced| self.untrack_deletion(replaced));
        self.follow(now_ms, row.stamp);
        // On startup, a node rewrites all its rows under new marks. That must not reset a deletion's age, or two nodes
        // that restart in turn would pass it back and forth forever.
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
            self.evict_excess_deletions();
        }
    }

    fn evict_excess_deletions(&mut self) {
        let bytes_max = self.deletion_bytes_max - self.deletion_bytes_max / DELETIONS_SPARE_PART;
        while self.deletions.bytes() > bytes_max
            && let Some(mark) = self.deletions.eviction_candidate()
        {
            self.forget_deletion(&mark);
        }
    }

    fn forget(&mut self, mark: &Mark) -> Option<Arc<Row<V>>> {
        let row = self.rows.remove(mark)?;
        self.untrack_deletion(&row);
        if row.is_saved() {
            self.unsaved.insert(Arc::clone(&row.key));
        }
        Some(row)
    }

    /// Stops tracking a deletion and returns the time at which it was due, or `None` if the row has a value.
    fn untrack_deletion(&mut self, row: &Row<V>) -> Option<u64> {
        if row.value.is_some() { None } else { self.deletions.remove(row.table(), &row.key, row.mark) }
    }

    /// Returns true if two feeds have the same rows, ignoring deletions.
    #[must_use]
    pub fn is_equal(&self, other: &Self) -> bool
    where
        V: PartialEq,
    {
        let rows = |feed: &Self| feed.rows.iter().filter(|row| row.value.is_some()).cloned().collect::<Vec<_>>();
        rows(self) == rows(other)
    }

    /// Returns true if `node` wrote any of the rows.
    #[must_use]
    pub fn has_rows_from(&self, node: NodeId) -> bool {
        let first = Mark { origin: Origin { node, term: 0 }, number: 0 };
        self.rows.iter_from_mark(first).next().is_some_and(|row| row.mark.origin.node == node)
    }
}

/// Restamping the rows that a node wrote before it knew the time (docs/design/cluster.md#time).
///
/// A node without a battery-backed clock resumes from the time at which it lost power, so its new rows would lose to
/// everything that the other nodes wrote while it was off. When it first learns another node's time, it therefore
/// rewrites these rows, stamping each with that time minus the row's age. No other node has them yet, and their order
/// is preserved.
///
/// The local wall clock never causes restamping. When it jumps, there is no way to know whether it was wrong before or
/// is wrong now.
impl<V: RowValue> Feed<V> {
    /// Advances the cluster time like [`advance`](Self::advance), before any other node has reported its time.
    pub fn advance_alone(&mut self, now_ms: u64, time: ClusterTime) {
        let step = TimeStep { written: self.written(), lead_ms: self.lead_ms };
        self.advance(now_ms, time);
        let steps = &mut self.restamping.steps;
        if self.lead_ms >= step.lead_ms + RESTAMPED_LAG_MS_MIN && steps.len() < TIME_STEPS_MAX {
            steps.push(step);
        }
    }

    /// Handles the first time reported by another node, and restamps this process's rows accordingly. Returns the
    /// restamped values, which the host must persist. Other nodes receive them with their next difference.
    pub fn learn_time(&mut self, now_ms: u64, time: ClusterTime) -> Vec<Arc<Row<V>>> {
        let their_lead_ms = if time <= CLUSTER_TIME_MAX { lead_ms(time, now_ms) } else { 0 };
        let own_lead_ms = self.lead_ms;
        self.advance(now_ms, time);
        let steps = std::mem::take(&mut self.restamping.steps);
        let lag_of = |row: &Row<V>| {
            let next_step = steps.iter().find(|step| row.mark.number <= step.written);
            their_lead_ms.saturating_sub(next_step.map_or(own_lead_ms, |step| step.lead_ms))
        };
        let must_move = |row: &&Arc<Row<V>>| self.is_stamped_locally(row) && lag_of(row) >= RESTAMPED_LAG_MS_MIN;
        let from_own = self.rows.iter_from_mark(Mark { origin: self.origin, number: 0 });
        let rows: Vec<Arc<Row<V>>> = from_own.filter(must_move).cloned().collect();
        let first = self.written() + 1;
        let mut changed = Vec::new();
        for row in rows {
            let batch = self.add(now_ms, later(row.stamp, lag_of(&row)), &row.key, row.value.clone());
            changed.extend(batch.rows.into_iter().filter(|row| row.value.is_some()));
        }
        self.restamping.done =
            Some(RestampedRows { numbers: first..=self.written(), lag_ms: self.lead_ms - own_lead_ms });
        changed
    }

    /// Returns true if this process stamped the row with its write time, and may therefore correct that time.
    fn is_stamped_locally(&self, row: &Row<V>) -> bool {
        let node = self.origin.node;
        let is_own = if V::may_be_restamped(&row.key) {
            row.stamp.is_by(node)
        } else {
            // A revision carries its claim's time, not its own write time.
            V::has_movable_claim(&row.key) && claim::is_by(row.stamp, node) && claim::of(row.stamp) == row.stamp
        };
        is_own && row.mark.origin == self.origin && row.stamp.time > self.restamping.stored_until
    }

    /// Returns the stamp for a change that was due at `time`, before this process started. The stamp supersedes the
    /// current row, but loses to anything that other nodes have written since.
    #[must_use]
    pub fn past_stamp(&self, now_ms: u64, key: &[u8], time: ClusterTime) -> Stamp {
        let time = time.min(self.restamping.stored_until).min(self.time(now_ms));
        let stamp = Stamp { time, node: self.origin.node };
        self.rows.get(key).map_or(stamp, |present| stamp.after(present.stamp))
    }

    /// Returns the stamp to use when comparing a write with its key's current row.
    ///
    /// A host obtains a stamp first and writes slightly later. If the current row was restamped in between, the write
    /// must be shifted by the same amount.
    fn stamp_against(&self, present: &Row<V>, stamp: Stamp) -> Stamp {
        let Some(RestampedRows { numbers, lag_ms }) = &self.restamping.done else { return stamp };
        let is_restamped = present.mark.origin == self.origin && numbers.contains(&present.mark.number);
        let is_from_before = claim::is_by(stamp, self.origin.node) && stamp < present.stamp;
        if is_restamped && is_from_before { later(stamp, *lag_ms) } else { stamp }
    }
}

#[derive(Debug, Clone)]
struct RestampProgress {
    /// The highest timestamp of a row from an earlier process. Set to the maximum while the host is restoring.
    stored_until: ClusterTime,
    /// Jumps in cluster time since startup, oldest first.
    steps: Vec<TimeStep>,
    done: Option<RestampedRows>,
}

impl Default for RestampProgress {
    fn default() -> Self {
        Self { stored_until: ClusterTime::MAX, steps: Vec::new(), done: None }
    }
}

#[derive(Debug, Clone)]
struct RestampedRows {
    /// The rows' new numbers.
    numbers: RangeInclusive<u64>,
    /// How far behind the node was when it learned the time.
    lag_ms: u64,
}

#[derive(Debug, Clone, Copy)]
struct TimeStep {
    /// Number of the last row before the step.
    written: u64,
    /// The cluster time's lead before the step.
    lead_ms: u64,
}

/// Returns how far a cluster time is ahead of the host's time.
const fn lead_ms(time: ClusterTime, now_ms: u64) -> u64 {
    time.as_ms().saturating_sub(now_ms)
}

/// Returns the time at which a deletion of this age is forgotten.
const fn due_ms(now_ms: u64, age_ms: u64) -> u64 {
    now_ms.saturating_add(DELETIONS_KEPT_MS.saturating_sub(age_ms))
}

/// Raises each number to the corresponding one in `others` if that is higher.
fn raise(numbers: &mut SeenNumbers, others: impl IntoIterator<Item = (Origin, u64)>) {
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
