//! The `JOURNAL` file: a write-ahead log in front of the active segment, used for small commits.
//!
//! A redb commit writes at least 28 KB, whereas a journal commit writes one page. The file has a fixed length and is
//! prefilled, so a sync doesn't need to write any file system metadata.
//!
//! ```text
//! commit = the rows of the commit, as a segment would have them, then a row of the kind `commit`
//!          whose body is LEB128: the last sequence number that was durable when the commit was written
//! ```
//!
//! The last page holds only a *label*: an empty row of the same kind with sequence number 0. The label distinguishes an
//! empty journal from another store's file, and from a file that was overwritten or truncated.
//!
//! The journal continues the active segment's stream with no gap in the sequence numbers. A *checkpoint* moves the rows
//! that are still needed to the segment. Rows are only overwritten after a checkpoint, and the first commit after a
//! sync starts on a fresh page, so a torn write can never affect an acknowledged row.

use std::{collections::BTreeMap, io, sync::Arc, time::Instant};

use parking_lot::RwLock;
use redb::StorageBackend;

use super::{salvage::salvage, segment::SegmentOpener};
use crate::{
    commit::prepared::PreparedCommit,
    disk::{self, Disk},
    format::{
        cost::row_cost,
        record::{HEADER_BYTES, RowKind, RowSeal},
        varint::{self, VarintReader},
    },
    limits::{JOURNAL_BYTES, JOURNAL_RETRY_PAUSE, PAGE_BYTES},
    stats::StoreCounters,
};

pub(crate) const NAME: &str = "JOURNAL";

/// Maximum length of a commit's last row.
const END_BYTES_MAX: u64 = HEADER_BYTES as u64 + 10;

/// Offset of the label, which is also where the space for commits ends.
const LABEL_AT: u64 = JOURNAL_BYTES - PAGE_BYTES;

/// Rows by sequence number.
pub(crate) type RowMap = BTreeMap<u64, Vec<u8>>;

/// The rows written since the last checkpoint. Each checkpoint starts a new tail. A read in progress keeps the old
/// tail, including any messages that the checkpoint omitted.
pub(crate) type Tail = Arc<RwLock<RowMap>>;

/// The journal's contents at startup.
#[derive(Debug, Default)]
pub(crate) struct ReplayedJournal {
    /// Rows that follow the last row in the segments.
    pub(crate) tail: RowMap,
    /// Rows from before the last checkpoint, used to salvage a corrupt segment.
    pub(crate) older: RowMap,
    /// Number of possible gaps in the durable rows.
    pub(crate) damaged: u64,
    pub(crate) exists: bool,
    /// True if the file has this store's label.
    pub(crate) has_label: bool,
}

/// Reads the journal. `covered` is the last sequence number in the segments.
pub(crate) fn replay(disk: &dyn Disk, salt: u64, covered: u64) -> io::Result<ReplayedJournal> {
    let file = match disk.open(NAME, false) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(ReplayedJournal::default()),
        opened => opened?,
    };
    let len = file.len()?;
    let found = salvage(file, salt)?;
    if found.unreadable_pages > 0 && found.unreadable_pages >= len.div_ceil(PAGE_BYTES) {
        return Err(io::Error::other("all journal pages are unreadable"));
    }
    let mut older: RowMap = found.rows(0).collect();
    let has_label = older.remove(&0).is_some();
    let mut tail = older.split_off(&(covered + 1));
    let holes = truncate_torn_tail(&mut tail, RowSeal::new(salt), covered);
    Ok(ReplayedJournal { tail, older, damaged: holes + found.unreadable_pages, exists: true, has_label })
}

/// Removes the rows after the last complete commit, and returns the number of gaps caused by corruption. A gap only
/// counts as a torn write if no later commit records the missing rows as durable.
fn truncate_torn_tail(rows: &mut RowMap, seal: RowSeal, covered: u64) -> u64 {
    let synced_at = |sequence: u64, bytes: &[u8]| {
        let row = seal.read(bytes, sequence).filter(|row| row.kind == RowKind::Commit)?;
        VarintReader::new(row.body).number()
    };
    let durable = rows.iter().filter_map(|(sequence, bytes)| synced_at(*sequence, bytes)).max().unwrap_or(0);
    let mut previous = covered;
    let mut end = durable.max(covered);
    let mut holes = 0;
    for (sequence, bytes) in rows.iter() {
        if *sequence > previous + 1 {
            holes += u64::from(previous < durable);
            if *sequence > durable + 1 {
                break;
            }
        }
        previous = *sequence;
        if synced_at(*sequence, bytes).is_some() {
            end = end.max(*sequence);
        }
    }
    rows.split_off(&(end + 1));
    holes
}

/// The journal of a running store.
#[derive(Debug)]
pub(crate) struct Journal {
    /// The file, or `None` while there is not enough disk space for it.
    file: Option<Box<dyn StorageBackend>>,
    /// Earliest time for the next attempt to create the file.
    create_at: Instant,
    stats: Arc<StoreCounters>,
    pub(crate) tail: Tail,
    /// Space that the tail's deltas would occupy in a segment, in bytes.
    pub(crate) deltas_cost: u64,
    /// Sequence number of the next commit. `None` until a checkpoint has closed a gap in the sequence.
    next: Option<u64>,
    /// Last durable sequence number.
    synced: u64,
    /// Offsets of the next commit and of the first unsynced page.
    offset: u64,
    synced_offset: u64,
    /// Deadline for the next sync, or `None` if all commits are synced.
    pub(crate) sync_at: Option<Instant>,
    /// Set from a failed sync until the next checkpoint. The kernel marks the unwritten pages as clean, so a second
    /// sync would prove nothing.
    is_doubtful: bool,
    /// Buffer for one commit's bytes.
    buffer: Vec<u8>,
}

impl Journal {
    /// Opens the journal with the tail found at startup.
    pub(crate) fn open(opener: &SegmentOpener, tail: RowMap, now: Instant) -> Self {
        let is_delta = |row: &&Vec<u8>| RowKind::of(row).is_some_and(RowKind::is_delta);
        let file = opener.disk.open(NAME, false).ok();
        let mut journal = Self {
            file: file.filter(|file| has_store_label(&**file, opener.seal())),
            create_at: now,
            stats: Arc::clone(&opener.stats),
            deltas_cost: tail.values().filter(is_delta).map(|row| row_cost(row.len())).sum(),
            sync_at: (!tail.is_empty()).then_some(now),
            tail: Arc::new(RwLock::new(tail)),
            next: None,
            synced: 0,
            offset: 0,
            synced_offset: 0,
            is_doubtful: false,
            buffer: Vec::new(),
        };
        // After a kill, the rows may only be in the page cache. If the sync fails, a checkpoint makes up for it.
        let _ = journal.sync();
        journal
    }

    /// Creates the file if it is missing, once the tail is empty.
    pub(crate) fn make(&mut self, opener: &SegmentOpener, now: Instant) {
        if self.file.is_some() || now < self.create_at || !self.tail.read().is_empty() {
            return;
        }
        self.create_at = now + JOURNAL_RETRY_PAUSE;
        let disk = &*opener.disk;
        let created = disk::create_prefilled_file(disk, NAME, JOURNAL_BYTES);
        let labelled = created.and_then(|()| disk.open(NAME, false)).and_then(|file| {
            file.write(LABEL_AT, &label(opener.seal()))?;
            file.sync_data()?;
            Ok(file)
        });
        match labelled {
            Ok(file) => self.file = Some(file),
            Err(error) => tracing::debug!(%error, "failed to create journal; committing directly to segments"),
        }
    }

    /// Appends a commit that must be synced by `sync_at`.
    ///
    /// # Panics
    /// Panics unless the journal [accepts](Self::takes) the commit.
    pub(crate) fn append(&mut self, prepared: &mut PreparedCommit, seal: RowSeal, sync_at: Instant) -> io::Result<()> {
        assert!(self.takes(prepared), "the journal must have no gaps or overwritten rows");
        let mut body = Vec::new();
        varint::put(&mut body, self.synced);
        prepared.add_row(RowKind::Commit, &body, seal);
        self.buffer.clear();
        prepared.rows().for_each(|(_, row)| self.buffer.extend_from_slice(row));
        let offset = self.offset;
        self.offset += self.buffer.len() as u64;
        self.next = None;
        self.file()?.write(offset, &self.buffer)?;
        self.sync_at = Some(self.sync_at.map_or(sync_at, |earlier| earlier.min(sync_at)));
        self.next = Some(prepared.next);
        Ok(())
    }

    /// Adds an appended commit to the tail, once it can no longer fail.
    pub(crate) fn keep(&mut self, prepared: &PreparedCommit) {
        self.deltas_cost += prepared.deltas_cost;
        self.tail.write().extend(prepared.rows().map(|(sequence, row)| (sequence, row.to_vec())));
    }

    /// Makes all appended commits durable. After an error, a checkpoint is required.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.sync_at.is_none() {
            return Ok(());
        }
        if std::mem::replace(&mut self.is_doubtful, true) {
            return Err(io::Error::other("failed to sync the latest journal rows"));
        }
        let next = self.next.take();
        StoreCounters::add(&self.stats.syncs, 1);
        self.file()?.sync_data()?;
        self.is_doubtful = false;
        self.next = next;
        self.settle();
        Ok(())
    }

    /// Records a checkpoint, meaning that a segment now holds all needed rows below `next`.
    pub(crate) fn checkpointed(&mut self, next: u64) {
        self.tail = Tail::default();
        self.deltas_cost = 0;
        self.is_doubtful = false;
        self.next = self.file.is_some().then_some(next);
        self.settle();
        // Writes cycle through the whole file, but only wrap around here, when none of its rows are needed.
        if self.offset > JOURNAL_BYTES / 4 * 3 {
            self.offset = 0;
            self.synced_offset = 0;
        }
    }

    /// Marks all commits as durable and advances to a fresh page.
    fn settle(&mut self) {
        self.synced = self.next.map_or(0, |next| next - 1);
        self.sync_at = None;
        self.offset = self.offset.next_multiple_of(PAGE_BYTES);
        self.stats.count_written(self.offset - self.synced_offset);
        self.synced_offset = self.offset;
    }

    /// Returns true if the commit directly follows the last one and fits in the rest of the file.
    pub(crate) fn takes(&self, prepared: &PreparedCommit) -> bool {
        // Rows use less space here than in a segment.
        self.next == Some(prepared.first) && self.offset + prepared.cost + END_BYTES_MAX <= LABEL_AT
    }

    /// Returns true if the journal file exists.
    pub(crate) const fn exists(&self) -> bool {
        self.file.is_some()
    }

    fn file(&self) -> io::Result<&dyn StorageBackend> {
        self.file.as_deref().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn label(seal: RowSeal) -> Vec<u8> {
    seal.row(RowKind::Commit, 0, &[])
}

fn has_store_label(file: &dyn StorageBackend, seal: RowSeal) -> bool {
    let mut found = [0; HEADER_BYTES];
    file.read(LABEL_AT, &mut found).is_ok() && found[..] == label(seal)
}

impl Drop for Journal {
    fn drop(&mut self) {
        if let Some(Err(error)) = self.file.as_ref().map(|file| file.close()) {
            tracing::debug!(%error, "failed to close journal");
        }
    }
}
