//! Segments: redb files with three tables, and the operations on them.
//!
//! ```text
//! stream  u64 -> row   records by ascending sequence number; append-only
//! kept    u64 -> row   records that cleaning has moved here from older segments, by sequence number
//! state   u32 -> row   0: description of the segment; from 1 on: snapshot of the state at the start of the segment
//! ```
//!
//! Short rows are stored in [blocks](crate::block). The key of a block is the sequence number of its last row, and no
//! other key of the table lies between its first and its last row.

mod error;

use std::{
    collections::BTreeMap,
    io,
    ops::{ControlFlow, Range},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

pub(crate) use self::error::{FORMAT, SegmentError, Symptoms, of_io};
use self::error::{Failure, guarded};
use crate::{
    backend::{Counting, FileSize},
    block::{self, Unpacker, Weight},
    cost::row_cost,
    disk::Disk,
    limits::{BODY_BYTES_MAX, CLEAN_BYTES, PICTURE_SHARE, segment_bytes},
    record::{self, Kind, Numbered, Seal},
    row_index::RowIndex,
    stats::Stats,
    varint::{self, VarintReader},
};

const STREAM: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("stream");
const KEPT: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("kept");
const STATE: TableDefinition<'static, u32, &'static [u8]> = TableDefinition::new("state");

/// All sequence numbers.
pub(crate) const ALL: Range<u64> = 0..u64::MAX;

/// Upper limit for the doublings of any file.
const DOUBLINGS_EVER: u32 = 40;

const SUFFIX: &str = ".redb";
const UNFINISHED: &str = ".new";

/// Upper limit for segment numbers. Files with higher numbers do not belong to the store.
const NUMBER_MAX: u64 = 1 << 48;

/// Table of a segment that holds records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Part {
    Stream,
    Kept,
}

impl Part {
    const fn table(self) -> TableDefinition<'static, u64, &'static [u8]> {
        match self {
            Self::Stream => STREAM,
            Self::Kept => KEPT,
        }
    }
}

/// Description of a segment, stored in the segment itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct About {
    /// Salt of the store; see `record`.
    pub(crate) salt: u64,
    pub(crate) number: u64,
    /// Lowest sequence number in the stream of the segment. The snapshot is the state before this number.
    pub(crate) base: u64,
    /// Number of rows in the snapshot.
    pub(crate) parts: u32,
    /// Incarnation of the store. Goes up by one after a start that may have lost data.
    pub(crate) incarnation: u64,
    /// Lowest free queue number. Lower numbers may have been in use and are not used again.
    pub(crate) next_queue: u32,
    /// Damaged rows that were known when the segment was created. They do not count as a new loss.
    pub(crate) damaged: u64,
}

impl About {
    /// Encodes the description. The format (u8) and the salt (u64) have the same place in every version.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut body = vec![FORMAT];
        body.extend_from_slice(&self.salt.to_le_bytes());
        let parts = u64::from(self.parts);
        let next_queue = u64::from(self.next_queue);
        for number in [self.number, self.base, parts, self.incarnation, next_queue, self.damaged] {
            varint::put(&mut body, number);
        }
        body
    }

    pub(crate) fn salt_of(body: &[u8]) -> Option<u64> {
        body.get(1..9)?.first_chunk::<8>().map(|salt| u64::from_le_bytes(*salt))
    }

    /// Decodes a description. Returns the format as the error if another version has written the description.
    pub(crate) fn decode(body: &[u8]) -> Result<Option<Self>, u8> {
        let mut reader = VarintReader::new(body);
        match reader.byte() {
            None => return Ok(None),
            Some(format) if format != FORMAT => return Err(format),
            Some(_) => {}
        }
        let mut decode = || {
            let salt = Self::salt_of(body)?;
            reader.take(8)?;
            Some(Self {
                salt,
                number: reader.number()?,
                base: reader.number()?,
                parts: reader.small()?,
                incarnation: reader.number()?,
                next_queue: reader.small()?,
                damaged: reader.number()?,
            })
        };
        Ok(decode())
    }
}

/// Returns the file name of a segment.
pub(crate) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

/// Returns the segment number in a file name.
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

/// Context for opening and creating segments.
#[derive(Debug, Clone)]
pub(crate) struct Opener {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) len_max: u64,
    /// Salt of the store, which seals the rows.
    pub(crate) salt: u64,
}

/// An open segment.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) about: About,
    pub(crate) seal: Seal,
    /// The redb database; `None` for a damaged file, and during the drop.
    database: Option<Database>,
    /// Sound rows of a damaged file, which is read without redb and takes no commits.
    index: Option<RowIndex>,
    size: Arc<FileSize>,
}

/// Way in which a file is opened.
#[derive(Debug, Clone, Copy)]
enum Access {
    Create,
    /// For writing, unless the file system is read-only.
    Write,
    /// Like `Write`, after a check of all pages.
    VerifiedWrite,
    Read,
}

/// Rows of one commit, for the tables `stream` and `kept`, in ascending order.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rows<'r> {
    pub(crate) stream: &'r [Numbered<'r>],
    pub(crate) kept: &'r [Numbered<'r>],
}

/// Result of a scan.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Scanned {
    /// Sequence number at which the scan was broken off; `None` at the end.
    pub(crate) next: Option<u64>,
    /// Rows that were taken.
    pub(crate) weight: Weight,
}

impl Opener {
    pub(crate) fn seal(&self) -> Seal {
        Seal::new(self.salt)
    }

    /// Returns the maximum length of a segment whose snapshot has `parts` rows.
    pub(crate) fn bound(&self, parts: u32) -> u64 {
        let needed = row_cost(BODY_BYTES_MAX).saturating_mul(u64::from(parts)).saturating_mul(PICTURE_SHARE);
        let fitting = (0..DOUBLINGS_EVER).map(segment_bytes).find(|bytes| *bytes >= needed);
        fitting.unwrap_or(u64::MAX).max(self.len_max)
    }

    fn database(
        &self,
        name: &str,
        access: Access,
        cache_bytes: usize,
        parts: u32,
    ) -> Result<(Database, Arc<FileSize>), SegmentError> {
        let size = Arc::new(FileSize::default());
        size.bound.store(self.bound(parts), Relaxed);
        guarded(|| {
            let to_read = || {
                size.is_read_only.store(true, Relaxed);
                self.disk.open_to_read(name)
            };
            let inner = match access {
                Access::Create => self.disk.open(name, true),
                Access::Write | Access::VerifiedWrite => match self.disk.open(name, false) {
                    Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => to_read(),
                    opened => opened,
                },
                Access::Read => to_read(),
            }?;
            let backend = Counting::new(inner, Arc::clone(&self.stats), Arc::clone(&size));
            let mut builder = Database::builder();
            builder.set_cache_size(cache_bytes);
            builder.set_check_integrity_on_open(matches!(access, Access::VerifiedWrite));
            Ok(builder.create_with_backend(backend)?)
        })
        .map(|database| (database, Arc::clone(&size)))
    }

    /// Creates a segment with its first rows. The segment is then complete and durable, or does not exist; the only
    /// exception is [`SegmentError::Unsure`].
    pub(crate) fn make(
        &self,
        about: About,
        snapshot: &[Vec<u8>],
        rows: Rows<'_>,
        cache_bytes: usize,
    ) -> Result<(Segment, Weight), SegmentError> {
        assert_eq!(about.parts as usize, snapshot.len(), "a segment counts the parts of its snapshot");
        let name = name_of(about.number);
        let unfinished = format!("{name}{UNFINISHED}");
        // An interrupted attempt may have left this file.
        let _ = self.disk.remove(&unfinished);
        let made = self.database(&unfinished, Access::Create, cache_bytes, about.parts).and_then(|(database, size)| {
            let segment = Segment { about, seal: self.seal(), database: Some(database), index: None, size };
            let weight = segment.begin(snapshot, rows)?;
            self.disk.rename(&unfinished, &name).and_then(|()| self.disk.sync()).map_err(SegmentError::Unsure)?;
            Ok((segment, weight))
        });
        if made.is_err() {
            // On a full disk, the unfinished file would take the space that is needed to reopen the active segment.
            let _ = self.disk.remove(&unfinished);
        }
        made
    }

    /// Opens a segment.
    pub(crate) fn open(&self, number: u64, cache_bytes: usize) -> Result<Segment, SegmentError> {
        let (database, size) = self.database(&name_of(number), Access::Write, cache_bytes, 0)?;
        self.named(database, size)
    }

    /// Opens a segment without a write to the disk. The segment refuses commits.
    pub(crate) fn open_to_read(&self, number: u64) -> Result<Segment, SegmentError> {
        let (database, size) = self.database(&name_of(number), Access::Read, crate::limits::READ_CACHE_BYTES, 0)?;
        self.named(database, size)
    }

    /// Verifies all pages of a segment, and opens it. A check after the opening would be too late: redb would have
    /// followed unverified page numbers, and a damaged one can make it allocate 4 GiB (docs/decisions/0087).
    pub(crate) fn open_verified(&self, number: u64, cache_bytes: usize) -> Result<Segment, SegmentError> {
        let (database, size) = self.database(&name_of(number), Access::VerifiedWrite, cache_bytes, 0)?;
        self.named(database, size)
    }

    fn named(&self, database: Database, size: Arc<FileSize>) -> Result<Segment, SegmentError> {
        let bytes = guarded(|| {
            let transaction = database.begin_read()?;
            let table = transaction.open_table(STATE)?;
            let first = table.get(0)?.map(|row| row.value().to_vec());
            Ok(first)
        })?;
        let bytes = bytes.ok_or_else(|| SegmentError::Failed("it does not say what it is".to_owned()))?;
        let body = record::read_about(&bytes, About::salt_of);
        let body = body.ok_or_else(|| SegmentError::Failed("what it says of itself is damaged".to_owned()))?;
        match About::decode(body) {
            Ok(Some(about)) => {
                let seal = Seal::new(about.salt);
                size.bound.store(self.bound(about.parts), Relaxed);
                size.is_frozen.store(size.is_read_only.load(Relaxed), Relaxed);
                Ok(Segment { about, seal, database: Some(database), index: None, size })
            }
            Ok(None) => Err(SegmentError::Failed("what it says of itself makes no sense".to_owned())),
            Err(found) => Err(SegmentError::UnknownFormat { found }),
        }
    }
}

impl Segment {
    /// Returns the segment for the sound rows of a damaged file.
    pub(crate) fn of_index(about: About, index: RowIndex) -> Self {
        let size = Arc::new(FileSize::default());
        size.len.store(index.file_len(), Relaxed);
        Self { seal: Seal::new(about.salt), about, database: None, index: Some(index), size }
    }

    /// Returns true if the file is damaged, and has only the rows that a search has found.
    pub(crate) const fn is_salvaged(&self) -> bool {
        self.index.is_some()
    }

    /// Returns the keys that a table can have. Cleaning moves only records that are older than the base.
    fn keys(&self, part: Part, within: &Range<u64>) -> Range<u64> {
        match part {
            Part::Stream => within.start.max(self.about.base)..within.end,
            Part::Kept => within.start..within.end.min(self.about.base),
        }
    }

    fn database(&self) -> Result<&Database, Failure> {
        self.database.as_ref().ok_or_else(|| Failure(SegmentError::Failed("it is closed".to_owned())))
    }

    fn begin(&self, snapshot: &[Vec<u8>], rows: Rows<'_>) -> Result<Weight, SegmentError> {
        guarded(|| {
            let mut transaction = self.database()?.begin_write()?;
            transaction.set_quick_repair(true);
            {
                let mut state = transaction.open_table(STATE)?;
                let base = self.about.base;
                state.insert(0, self.seal.row(Kind::About, base, &self.about.encode()).as_slice())?;
                for (part, body) in (1_u32..).zip(snapshot) {
                    state.insert(part, self.seal.row(Kind::Snapshot, base, &snapshot_body(part, body)).as_slice())?;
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
    pub(crate) fn append(&self, rows: Rows<'_>) -> Result<Weight, SegmentError> {
        guarded(|| {
            let transaction = self.database()?.begin_write()?;
            let weight = self.put_rows(&transaction, rows)?;
            transaction.commit()?;
            Ok(weight)
        })
    }

    /// Makes an empty commit in two phases. If the commit before it is damaged later, redb reports the damage. It would
    /// otherwise take that commit for an interrupted one, and roll it back.
    pub(crate) fn confirm_last_commit(&self) -> Result<(), SegmentError> {
        guarded(|| {
            let mut transaction = self.database()?.begin_write()?;
            transaction.set_quick_repair(true);
            transaction.commit()?;
            Ok(())
        })
    }

    fn put_rows(&self, transaction: &WriteTransaction, rows: Rows<'_>) -> Result<Weight, Failure> {
        let mut weight = Weight::default();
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

    /// Inserts moved rows among those that have moved before, so that no blocks overlap.
    fn put_kept(&self, transaction: &WriteTransaction, mut rows: &[Numbered<'_>]) -> Result<Weight, Failure> {
        let mut table = transaction.open_table(KEPT)?;
        let mut weight = Weight::default();
        while let [(first, _), ..] = rows {
            let next = table.range(*first..)?.next().transpose()?;
            let next = next.map(|(key, row)| (key.value(), row.value().to_vec()));
            // Rows of a block into which the new ones fall. That block is made anew.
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
        part: Part,
        within: Range<u64>,
        take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<Scanned, SegmentError> {
        self.scan_ranges(part, &[within], take)
    }

    /// Like [`scan`](Self::scan), for several ranges in ascending order.
    pub(crate) fn scan_ranges(
        &self,
        part: Part,
        ranges: &[Range<u64>],
        mut take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<Scanned, SegmentError> {
        if let Some(index) = &self.index {
            for range in ranges {
                let next = index.scan(self.keys(part, range), &mut take).map_err(|error| of_io(&error))?;
                if next.is_some() {
                    return Ok(Scanned { next, ..Scanned::default() });
                }
            }
            return Ok(Scanned::default());
        }
        guarded(|| {
            let transaction = self.database()?.begin_read()?;
            let table = transaction.open_table(part.table())?;
            let mut unpacker = Unpacker::new(self.seal);
            let mut weight = Weight::default();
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
                        return Ok(Scanned { next: Some(next), weight });
                    }
                    if key < range.end {
                        weight.file_bytes += row_cost(bytes.value().len());
                    }
                    if key.saturating_add(1) >= range.end {
                        break;
                    }
                }
            }
            Ok(Scanned { next: None, weight })
        })
    }

    /// Passes all rows `within` a range to `take`, in short transactions.
    pub(crate) fn scan_all(
        &self,
        part: Part,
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

    /// Returns the parts of the snapshot, or `None` if a part is damaged.
    pub(crate) fn snapshot(&self) -> Result<Option<Vec<Vec<u8>>>, SegmentError> {
        guarded(|| {
            let transaction = self.database()?.begin_read()?;
            let table = transaction.open_table(STATE)?;
            let mut bodies = Vec::new();
            for part in 1..=self.about.parts {
                let row = table.get(part)?;
                let row = row.as_ref().and_then(|row| self.seal.read(row.value(), self.about.base));
                let body = row.filter(|row| row.kind == Kind::Snapshot).and_then(|row| snapshot_part(row.body));
                match body {
                    Some((number, body)) if number == part => bodies.push(body.to_vec()),
                    _ => return Ok(None),
                }
            }
            Ok(Some(bodies))
        })
    }

    /// Returns the sequence number of the last sound row in the stream, and the kind of this row.
    pub(crate) fn last(&self) -> Result<Option<(u64, Kind)>, SegmentError> {
        guarded(|| {
            let transaction = self.database()?.begin_read()?;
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

    /// Returns the length of the file in bytes.
    pub(crate) fn len(&self) -> u64 {
        self.size.len.load(Relaxed)
    }

    /// Returns the bytes of rows at which the segment counts as full: 85 % of the maximum length,
    /// because redb needs the rest.
    pub(crate) fn room(&self) -> u64 {
        self.size.bound.load(Relaxed) / 20 * 17
    }
}

/// Catches panics, because redb may also panic when it closes a damaged file.
impl Drop for Segment {
    fn drop(&mut self) {
        if let Some(database) = self.database.take()
            && let Err(error) = guarded(|| {
                drop(database);
                Ok(())
            })
        {
            tracing::warn!(%error, number = self.about.number, "a segment was not closed");
        }
    }
}

/// Returns the body of a snapshot row.
pub(crate) fn snapshot_body(part: u32, changes: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(changes.len() + 5);
    varint::put(&mut body, u64::from(part));
    body.extend_from_slice(changes);
    body
}

/// Returns the part number and the changes of a snapshot row.
pub(crate) fn snapshot_part(body: &[u8]) -> Option<(u32, &[u8])> {
    let mut reader = VarintReader::new(body);
    Some((reader.small()?, reader.rest()))
}
