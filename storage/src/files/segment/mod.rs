//! Segments: redb files with three tables, and the operations on them.
//!
//! ```text
//! stream  u64 -> row   records by ascending sequence number; append-only
//! kept    u64 -> row   records that cleaning has moved here from older segments, by sequence number
//! state   u32 -> row   0: description of the segment; from 1 on: snapshot of the state at the start of the segment
//! ```
//!
//! Short rows are stored in [blocks](crate::format::block). A block's key is the sequence number of its last row, and
//! no other key in the table falls between its first and last rows.

mod error;
mod sealed;

use std::{
    collections::BTreeMap,
    io,
    ops::{ControlFlow, Range},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition, WriteTransaction};

pub(crate) use self::{
    error::{CorruptionSigns, FORMAT, FORMATS, SegmentError, classify_io_error},
    sealed::SegmentBounds,
};
use self::{
    error::{RedbFailure, guarded},
    sealed::{DatabaseHandle, OpenFiles, SealedFile},
};
use super::{
    backend::{CountingBackend, FileSize},
    row_index::RowIndex,
};
use crate::{
    disk::{Disk, view::Overlay},
    format::{
        block::{self, RowSizes, Unpacker},
        cost::row_cost,
        record::{self, NumberedRow, RowKind, RowSeal},
        varint::{self, VarintReader},
    },
    limits::{BODY_BYTES_MAX, CLEAN_BYTES, READ_CACHE_BYTES, SNAPSHOT_SHARE, segment_bytes},
    stats::StoreCounters,
};

const STREAM: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("stream");
const KEPT: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("kept");
const STATE: TableDefinition<'static, u32, &'static [u8]> = TableDefinition::new("state");

/// All sequence numbers.
pub(crate) const ALL: Range<u64> = 0..u64::MAX;

/// Upper limit on how many times any file can double in size.
const DOUBLINGS_LIMIT: u32 = 40;

const SUFFIX: &str = ".redb";
const UNFINISHED: &str = ".new";

/// Upper limit for segment numbers. Files with higher numbers do not belong to the store.
const NUMBER_MAX: u64 = 1 << 48;

/// One of the segment tables that hold records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RecordTable {
    Stream,
    Kept,
}

impl RecordTable {
    const fn table(self) -> TableDefinition<'static, u64, &'static [u8]> {
        match self {
            Self::Stream => STREAM,
            Self::Kept => KEPT,
        }
    }
}

/// A segment's description, stored in the segment itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The store's salt; see `record`.
    pub(crate) salt: u64,
    pub(crate) number: u64,
    /// The lowest sequence number in the segment's stream. The snapshot is the state just before it.
    pub(crate) base: u64,
    /// Number of rows in the snapshot, or `None` if the segment has no snapshot and continues the previous one's
    /// deltas.
    pub(crate) parts: Option<u32>,
    /// The store's incarnation. Incremented after a startup that may have lost data.
    pub(crate) incarnation: u64,
    /// The lowest free queue ID. Lower IDs may have been used, and are never reused.
    pub(crate) next_queue: u32,
    /// Number of corrupt rows already known when the segment was created. These don't count as a new loss.
    pub(crate) damaged: u64,
}

/// The encoded part count for a segment without a snapshot. Zero parts would be a snapshot of an empty state.
const NO_SNAPSHOT: u32 = u32::MAX;

/// Returns an upper bound on the file space used by a snapshot with `parts` rows, in bytes.
pub(crate) fn snapshot_bytes(parts: u32) -> u64 {
    row_cost(BODY_BYTES_MAX) * u64::from(parts)
}

impl SegmentHeader {
    pub(crate) const fn has_snapshot(&self) -> bool {
        self.parts.is_some()
    }

    /// Returns the number of rows in the snapshot, or 0 if there is no snapshot.
    pub(crate) fn snapshot_rows(&self) -> u32 {
        self.parts.unwrap_or(0)
    }

    /// Encodes the description. The format (u8) and salt (u64) are at the same offsets in every version.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = vec![FORMAT];
        body.extend_from_slice(&self.salt.to_le_bytes());
        let parts = u64::from(self.parts.unwrap_or(NO_SNAPSHOT));
        let next_queue = u64::from(self.next_queue);
        for number in [self.number, self.base, parts, self.incarnation, next_queue, self.damaged] {
            varint::put(&mut body, number);
        }
        body
    }

    pub(crate) fn salt_of(body: &[u8]) -> Option<u64> {
        body.get(1..9)?.first_chunk::<8>().map(|salt| u64::from_le_bytes(*salt))
    }

    /// Decodes a description. If its format is unsupported, returns that format as the error.
    pub(crate) fn decode(body: &[u8]) -> Result<Option<Self>, u8> {
        let mut reader = VarintReader::new(body);
        match reader.byte() {
            None => return Ok(None),
            Some(format) if !FORMATS.contains(&format) => return Err(format),
            Some(_) => {}
        }
        let mut decode = || {
            let salt = Self::salt_of(body)?;
            reader.take(8)?;
            Some(Self {
                salt,
                number: reader.number()?,
                base: reader.number()?,
                parts: Some(reader.small()?).filter(|parts| *parts != NO_SNAPSHOT),
                incarnation: reader.number()?,
                next_queue: reader.small()?,
                damaged: reader.number()?,
            })
        };
        Ok(decode())
    }
}

/// Returns a segment's file name.
pub(crate) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

/// Parses the segment number from a file name.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SUFFIX)?;
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let number = digits.parse().ok().filter(|number| *number < NUMBER_MAX)?;
    (name_of(number) == name).then_some(number)
}

/// Returns true if the file is a segment whose creation was interrupted. No data depends on such a file.
pub(crate) fn is_unfinished(name: &str) -> bool {
    name.strip_suffix(UNFINISHED).is_some_and(|name| number_of(name).is_some())
}

/// The store's salt, which seals the rows.
#[derive(Debug, Clone)]
pub(crate) struct SegmentOpener {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) stats: Arc<StoreCounters>,
    pub(crate) len_max: u64,
    /// Salt of the store, which seals the rows.
    pub(crate) salt: u64,
    pub(crate) open_files: Arc<OpenFiles>,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) about: SegmentHeader,
    pub(crate) seal: RowSeal,
    file: SegmentFile,
    size: Arc<FileSize>,
}

/// How a segment's rows are accessed.
#[derive(Debug)]
enum SegmentFile {
    Open(Arc<DatabaseHandle>),
    Sealed(Box<SealedFile>),
    /// The intact rows of a corrupt file, which is read without redb and accepts no commits.
    Salvaged(RowIndex),
}

/// Options for opening a file.
#[derive(Debug, Clone, Copy, Default)]
struct OpenMode {
    is_read_only: bool,
    /// True to verify all pages first. Verifying after opening would be too late, because redb would already have
    /// followed unverified page numbers, and a corrupt one can make it allocate 4 GiB
    /// (docs/design/storage.md#corruption).
    verifies: bool,
}

/// One commit's rows for the `stream` and `kept` tables, in ascending order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CommitRows<'r> {
    pub(crate) stream: &'r [NumberedRow<'r>],
    pub(crate) kept: &'r [NumberedRow<'r>],
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ScanResult {
    /// The sequence number at which the scan stopped early, or `None` if it reached the end.
    pub(crate) next: Option<u64>,
    /// Size of the rows that were consumed.
    pub(crate) weight: RowSizes,
}

impl SegmentOpener {
    pub(crate) fn new(disk: Arc<dyn Disk>, stats: Arc<StoreCounters>, len_max: u64, salt: u64) -> Self {
        Self { disk, stats, len_max, salt, open_files: Arc::default() }
    }

    pub(crate) fn seal(&self) -> RowSeal {
        RowSeal::new(self.salt)
    }

    /// Returns the maximum length of a segment whose snapshot has `parts` rows.
    fn bound(&self, parts: u32) -> u64 {
        let needed = snapshot_bytes(parts) * SNAPSHOT_SHARE;
        let fitting = (0..DOUBLINGS_LIMIT).map(segment_bytes).find(|bytes| *bytes >= needed);
        fitting.unwrap_or(u64::MAX).max(self.len_max)
    }

    /// Returns true if a snapshot with `parts` rows needs a longer file than the disk limit allows for a segment.
    pub(crate) fn is_large_snapshot(&self, parts: u32) -> bool {
        self.bound(parts) > self.len_max
    }

    /// Opens a file whose writes stay in memory.
    fn open_read_only_file(&self, name: &str) -> io::Result<Box<dyn StorageBackend>> {
        match self.disk.open(name, false) {
            Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => self.disk.open_to_read(name),
            opened => Ok(Box::new(Overlay::alone(opened?)?)),
        }
    }

    fn database(
        &self,
        file: Box<dyn StorageBackend>,
        access: OpenMode,
        cache_bytes: usize,
        parts: u32,
    ) -> Result<(Arc<DatabaseHandle>, Arc<FileSize>), SegmentError> {
        let size = Arc::new(FileSize::default());
        size.bound.store(self.bound(parts), Relaxed);
        size.is_read_only.store(access.is_read_only, Relaxed);
        let database = guarded(|| {
            let backend = CountingBackend::new(file, Arc::clone(&self.stats), Arc::clone(&size));
            let mut builder = Database::builder();
            builder.set_cache_size(cache_bytes);
            builder.set_check_integrity_on_open(access.verifies);
            Ok(builder.create_with_backend(backend)?)
        })?;
        size.is_frozen.store(access.is_read_only, Relaxed);
        Ok((DatabaseHandle::new(database), size))
    }

    /// Creates a segment with its first rows. Afterward, the segment is either complete and durable or doesn't exist,
    /// except in the case of [`SegmentError::Unsure`].
    pub(crate) fn make(
        &self,
        about: SegmentHeader,
        snapshot: &[Vec<u8>],
        rows: CommitRows<'_>,
        cache_bytes: usize,
    ) -> Result<(Segment, RowSizes), SegmentError> {
        assert_eq!(
            about.snapshot_rows() as usize,
            snapshot.len(),
            "the segment's snapshot row count must match the snapshot"
        );
        let name = name_of(about.number);
        let unfinished = format!("{name}{UNFINISHED}");
        // An interrupted attempt may have left this file behind.
        let _ = self.disk.remove(&unfinished);
        let created = self.disk.open(&unfinished, true).map_err(|error| classify_io_error(&error)).and_then(|file| {
            let (handle, size) = self.database(file, OpenMode::default(), cache_bytes, about.snapshot_rows())?;
            let segment = Segment { about, seal: self.seal(), file: SegmentFile::Open(handle), size };
            let weight = segment.begin(snapshot, rows)?;
            self.disk.rename(&unfinished, &name).and_then(|()| self.disk.sync()).map_err(SegmentError::Unsure)?;
            Ok((segment, weight))
        });
        if created.is_err() {
            // On a full disk, the unfinished file would use the space needed to reopen the active segment.
            let _ = self.disk.remove(&unfinished);
        }
        created
    }

    /// Opens a segment for writing, unless the file system is read-only.
    pub(crate) fn open(&self, number: u64, cache_bytes: usize) -> Result<Segment, SegmentError> {
        self.open_as(number, OpenMode::default(), cache_bytes)
    }

    /// Opens a segment without writing to the disk. The segment rejects commits.
    pub(crate) fn open_to_read(&self, number: u64) -> Result<Segment, SegmentError> {
        self.open_as(number, OpenMode { is_read_only: true, verifies: false }, READ_CACHE_BYTES)
    }

    /// Verifies all of a segment's pages, then opens it like [`open`](Self::open).
    pub(crate) fn open_verified(&self, number: u64, cache_bytes: usize) -> Result<Segment, SegmentError> {
        self.open_as(number, OpenMode { is_read_only: false, verifies: true }, cache_bytes)
    }

    /// Creates a sealed segment from the information in its summary. Its pages are verified on the first read.
    pub(crate) fn trust(&self, about: SegmentHeader, bounds: SegmentBounds, len: u64) -> Segment {
        let file = SegmentFile::Sealed(Box::new(SealedFile::new(self, about.number, bounds, true)));
        Segment::unopened(about, file, len)
    }

    /// Closes a segment that won't receive any more rows. It is reopened when read.
    pub(crate) fn close(&self, segment: Segment) -> Result<Segment, SegmentError> {
        let bounds = SegmentBounds { last: segment.last()?, kept: segment.kept()? };
        let file = SegmentFile::Sealed(Box::new(SealedFile::new(self, segment.about.number, bounds, false)));
        Ok(Segment { file, ..segment })
    }

    fn open_as(&self, number: u64, access: OpenMode, cache_bytes: usize) -> Result<Segment, SegmentError> {
        let name = name_of(number);
        let file = if access.is_read_only { self.open_read_only_file(&name) } else { self.disk.open(&name, false) };
        if !access.is_read_only && file.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem) {
            return self.open_as(number, OpenMode { is_read_only: true, ..access }, cache_bytes);
        }
        let (database, size) =
            self.database(file.map_err(|error| classify_io_error(&error))?, access, cache_bytes, 0)?;
        match SegmentHeader::decode(&read_header(&database)?) {
            Ok(Some(about)) => {
                let seal = RowSeal::new(about.salt);
                size.bound.store(self.bound(about.snapshot_rows()), Relaxed);
                Ok(Segment { about, seal, file: SegmentFile::Open(database), size })
            }
            Ok(None) => Err(SegmentError::Failed("segment header is invalid".to_owned())),
            Err(found) => Err(SegmentError::UnknownFormat { found }),
        }
    }
}

/// Returns a segment's encoded description.
fn read_header(database: &DatabaseHandle) -> Result<Vec<u8>, SegmentError> {
    let bytes = guarded(|| {
        let transaction = database.begin_read()?;
        let table = transaction.open_table(STATE)?;
        let first = table.get(0)?.map(|row| row.value().to_vec());
        Ok(first)
    })?;
    let bytes = bytes.ok_or_else(|| SegmentError::Failed("segment header is missing".to_owned()))?;
    let body = record::read_about(&bytes, SegmentHeader::salt_of);
    body.map(<[u8]>::to_vec).ok_or_else(|| SegmentError::Failed("segment header is corrupt".to_owned()))
}

impl Segment {
    /// Creates a segment from the intact rows of a corrupt file.
    pub(crate) fn from_row_index(about: SegmentHeader, index: RowIndex) -> Self {
        let len = index.file_len();
        Self::unopened(about, SegmentFile::Salvaged(index), len)
    }

    fn unopened(about: SegmentHeader, file: SegmentFile, len: u64) -> Self {
        let size = Arc::new(FileSize::default());
        size.len.store(len, Relaxed);
        Self { seal: RowSeal::new(about.salt), about, file, size }
    }

    /// Returns true if the file is corrupt and only exposes the rows that a scan found.
    pub(crate) const fn is_salvaged(&self) -> bool {
        matches!(self.file, SegmentFile::Salvaged(_))
    }

    const fn sealed(&self) -> Option<&SealedFile> {
        if let SegmentFile::Sealed(sealed) = &self.file { Some(sealed) } else { None }
    }

    /// Returns the segment's bounds, or `None` if it is not sealed.
    pub(crate) fn sealed_bounds(&self) -> Option<&SegmentBounds> {
        self.sealed().map(|sealed| &sealed.bounds)
    }

    /// Returns true if the file has not been opened since startup, so the next read will verify its pages.
    pub(crate) fn is_unverified(&self) -> bool {
        self.sealed().is_some_and(SealedFile::is_unverified)
    }

    /// Keeps the file readable after it is removed.
    pub(crate) fn pin(&self) {
        self.sealed().into_iter().for_each(SealedFile::pin);
    }

    /// Reads a byte range into the page cache if the next read would verify the whole file. Returns false otherwise.
    pub(crate) fn prefetch(&self, bytes: Range<u64>) -> bool {
        self.sealed().is_some_and(|sealed| sealed.prefetch(bytes))
    }

    /// Returns the keys that a table can contain. Cleaning only moves records that are older than the base.
    fn keys(&self, part: RecordTable, within: &Range<u64>) -> Range<u64> {
        match part {
            RecordTable::Stream => within.start.max(self.about.base)..within.end,
            RecordTable::Kept => within.start..within.end.min(self.about.base),
        }
    }

    fn database(&self) -> Result<Arc<DatabaseHandle>, RedbFailure> {
        match &self.file {
            SegmentFile::Open(handle) => Ok(Arc::clone(handle)),
            SegmentFile::Sealed(sealed) => sealed.handle().map_err(RedbFailure),
            SegmentFile::Salvaged(_) => Err(RedbFailure(SegmentError::Failed("segment is closed".to_owned()))),
        }
    }

    fn begin(&self, snapshot: &[Vec<u8>], rows: CommitRows<'_>) -> Result<RowSizes, SegmentError> {
        guarded(|| {
            let mut transaction = self.database()?.begin_write()?;
            transaction.set_quick_repair(true);
            {
                let mut state = transaction.open_table(STATE)?;
                let base = self.about.base;
                state.insert(0, self.seal.row(RowKind::About, base, &self.about.encode()).as_slice())?;
                for (part, body) in (1_u32..).zip(snapshot) {
                    state
                        .insert(part, self.seal.row(RowKind::Snapshot, base, &snapshot_body(part, body)).as_slice())?;
                }
            }
            transaction.open_table(STREAM)?;
            transaction.open_table(KEPT)?;
            let weight = self.put_rows(&transaction, rows)?;
            transaction.commit()?;
            Ok(weight)
        })
    }

    /// Appends sealed rows in one durable commit.
    pub(crate) fn append(&self, rows: CommitRows<'_>) -> Result<RowSizes, SegmentError> {
        guarded(|| {
            let transaction = self.database()?.begin_write()?;
            let weight = self.put_rows(&transaction, rows)?;
            transaction.commit()?;
            Ok(weight)
        })
    }

    /// Returns the format in the segment's description.
    pub(crate) fn format(&self) -> Result<u8, SegmentError> {
        let database = guarded(|| self.database())?;
        Ok(read_header(&database)?.first().copied().unwrap_or_default())
    }

    /// Performs an empty two-phase commit, so that redb reports any later corruption of the previous commit. Otherwise
    /// redb would mistake it for an interrupted commit and roll it back.
    pub(crate) fn confirm_last_commit(&self) -> Result<(), SegmentError> {
        guarded(|| {
            let mut transaction = self.database()?.begin_write()?;
            transaction.set_quick_repair(true);
            transaction.commit()?;
            Ok(())
        })
    }

    fn put_rows(&self, transaction: &WriteTransaction, rows: CommitRows<'_>) -> Result<RowSizes, RedbFailure> {
        let mut weight = RowSizes::default();
        if !rows.stream.is_empty() {
            let mut table = transaction.open_table(STREAM)?;
            let mut cursor = table.upper_bound_mut(std::ops::Bound::<u64>::Unbounded)?;
            weight += block::pack(rows.stream, self.seal, |key, row| cursor.insert_before(key, row))?;
            cursor.close()?;
        }
        if !rows.kept.is_empty() {
            weight += self.put_kept(transaction, rows.kept)?;
        }
        Ok(weight)
    }

    /// Merges moved rows with previously moved ones, so that no blocks overlap.
    fn put_kept(&self, transaction: &WriteTransaction, mut rows: &[NumberedRow<'_>]) -> Result<RowSizes, RedbFailure> {
        let mut table = transaction.open_table(KEPT)?;
        let mut weight = RowSizes::default();
        while let [(first, _), ..] = rows {
            let next = table.range(*first..)?.next().transpose()?;
            let next = next.map(|(key, row)| (key.value(), row.value().to_vec()));
            // The existing rows of a block that the new rows fall into. That block is rebuilt.
            let mut present = BTreeMap::new();
            let mut end = u64::MAX;
            if let Some((key, bytes)) = next {
                end = self.seal.read(&bytes, key).map_or(key, |row| block::first_sequence(&row));
                if end <= *first {
                    let keep = |sequence, row: &[u8]| drop(present.insert(sequence, row.to_vec()));
                    Unpacker::new(self.seal).unpack_all(key, &bytes, keep);
                    table.remove(key)?;
                    end = key + 1;
                }
            }
            let (some, rest) = rows.split_at(rows.partition_point(|(sequence, _)| *sequence < end));
            let present = present.iter().map(|(sequence, row)| (*sequence, row.as_slice()));
            let merged: BTreeMap<u64, &[u8]> = present.chain(some.iter().copied()).collect();
            weight += block::pack(&Vec::from_iter(merged), self.seal, |key, row| table.insert(key, row).map(drop))?;
            rows = rest;
        }
        Ok(weight)
    }

    /// Passes the rows `within` a range to `take`, in one transaction, until `take` breaks.
    pub(crate) fn scan(
        &self,
        part: RecordTable,
        within: Range<u64>,
        take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<ScanResult, SegmentError> {
        self.scan_ranges(part, &[within], take)
    }

    /// Like [`scan`](Self::scan), but for several ranges in ascending order.
    pub(crate) fn scan_ranges(
        &self,
        part: RecordTable,
        ranges: &[Range<u64>],
        mut take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<ScanResult, SegmentError> {
        let overlaps = |kept: &Range<u64>| ranges.iter().any(|range| range.start < kept.end && kept.start < range.end);
        if part == RecordTable::Kept && self.sealed_bounds().is_some_and(|bounds| !overlaps(&bounds.kept)) {
            return Ok(ScanResult::default());
        }
        if let SegmentFile::Salvaged(index) = &self.file {
            for range in ranges {
                let next = index.scan(self.keys(part, range), &mut take).map_err(|error| classify_io_error(&error))?;
                if next.is_some() {
                    return Ok(ScanResult { next, ..ScanResult::default() });
                }
            }
            return Ok(ScanResult::default());
        }
        guarded(|| {
            let database = self.database()?;
            let transaction = database.begin_read()?;
            let table = transaction.open_table(part.table())?;
            let mut unpacker = Unpacker::new(self.seal);
            let mut weight = RowSizes::default();
            for range in ranges {
                for entry in table.range(range.start..)? {
                    let (key, bytes) = entry?;
                    let key = key.value();
                    let mut weigh = |sequence, row: &[u8]| {
                        take(sequence, row)?;
                        weight.row_bytes += row.len() as u64;
                        ControlFlow::Continue(())
                    };
                    if let ControlFlow::Break(next) = unpacker.unpack(key, bytes.value(), range, &mut weigh) {
                        return Ok(ScanResult { next: Some(next), weight });
                    }
                    if key < range.end {
                        weight.file_bytes += row_cost(bytes.value().len());
                    }
                    if key.saturating_add(1) >= range.end {
                        break;
                    }
                }
            }
            Ok(ScanResult { next: None, weight })
        })
    }

    /// Passes all rows `within` a range to `take`, in short transactions.
    pub(crate) fn scan_all(
        &self,
        part: RecordTable,
        mut within: Range<u64>,
        mut take: impl FnMut(u64, &[u8]),
    ) -> Result<(), SegmentError> {
        loop {
            let mut bytes = 0;
            let scanned = self.scan(part, within.clone(), |sequence, row| {
                if bytes >= CLEAN_BYTES {
                    return ControlFlow::Break(());
                }
                bytes += row.len();
                take(sequence, row);
                ControlFlow::Continue(())
            })?;
            let Some(next) = scanned.next else { return Ok(()) };
            within.start = next;
        }
    }

    /// Returns the snapshot's parts, or `None` if any of them is corrupt.
    pub(crate) fn snapshot(&self) -> Result<Option<Vec<Vec<u8>>>, SegmentError> {
        guarded(|| {
            let database = self.database()?;
            let transaction = database.begin_read()?;
            let table = transaction.open_table(STATE)?;
            let mut bodies = Vec::new();
            for part in 1..=self.about.snapshot_rows() {
                let row = table.get(part)?;
                let row = row.as_ref().and_then(|row| self.seal.read(row.value(), self.about.base));
                let body = row.filter(|row| row.kind == RowKind::Snapshot).and_then(|row| snapshot_part(row.body));
                match body {
                    Some((number, body)) if number == part => bodies.push(body.to_vec()),
                    _ => return Ok(None),
                }
            }
            Ok(Some(bodies))
        })
    }

    /// Returns the sequence number and kind of the last intact row in the stream.
    pub(crate) fn last(&self) -> Result<Option<(u64, RowKind)>, SegmentError> {
        if let Some(bounds) = self.sealed_bounds() {
            return Ok(bounds.last);
        }
        guarded(|| {
            let database = self.database()?;
            let transaction = database.begin_read()?;
            let table = transaction.open_table(STREAM)?;
            for entry in table.iter()?.rev() {
                let (key, row) = entry?;
                if let Some(row) = self.seal.read(row.value(), key.value()) {
                    return Ok(Some((key.value(), row.kind)));
                }
            }
            Ok(None)
        })
    }

    /// Returns the range of sequence numbers spanned by the rows that cleaning has moved here.
    fn kept(&self) -> Result<Range<u64>, SegmentError> {
        guarded(|| {
            let database = self.database()?;
            let table = database.begin_read()?.open_table(KEPT)?;
            let Some(((key, first), (last_key, _))) = table.first()?.zip(table.last()?) else { return Ok(0..0) };
            let start = self.seal.read(first.value(), key.value()).map_or(0, |row| block::first_sequence(&row));
            Ok(start..last_key.value().saturating_add(1))
        })
    }

    /// Returns the file's length in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.size.len.load(Relaxed)
    }

    /// Returns the total row size in bytes at which the segment counts as full.
    pub(crate) fn capacity(&self) -> u64 {
        row_capacity(self.size.bound.load(Relaxed))
    }
}

/// Returns how many bytes of rows fit in a file of this length. This is 85%, because redb needs the rest.
pub(crate) const fn row_capacity(len: u64) -> u64 {
    len / 20 * 17
}

/// Returns the body of a snapshot row.
pub(crate) fn snapshot_body(part: u32, changes: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(changes.len() + 5);
    varint::put(&mut body, u64::from(part));
    body.extend_from_slice(changes);
    body
}

/// Parses a snapshot row into its part number and changes.
pub(crate) fn snapshot_part(body: &[u8]) -> Option<(u32, &[u8])> {
    let mut reader = VarintReader::new(body);
    Some((reader.small()?, reader.rest()))
}
