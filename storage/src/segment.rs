//! Segments: redb files with three tables, and the operations on them.
//!
//! ```text
//! stream  u64 -> row   records by ascending sequence number; append-only
//! kept    u64 -> row   records that cleaning has moved here from older segments, by sequence number
//! state   u32 -> row   0: description of the segment; from 1 on: snapshot of the state at the start of the segment
//! ```

mod error;

use std::{
    io,
    ops::{ControlFlow, Range},
    sync::{Arc, atomic::Ordering::Relaxed},
};

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

pub(crate) use self::error::{FORMAT, SegmentError, Symptoms, of_io};
use self::error::{Failure, guarded};
use crate::{
    backend::{Counting, FileSize},
    cost::row_cost,
    disk::Disk,
    limits::{BODY_BYTES_MAX, PICTURE_SHARE, segment_bytes},
    record::{self, Kind, Seal},
    row_index::RowIndex,
    stats::Stats,
    varint::{self, VarintReader},
};

const STREAM: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("stream");
const KEPT: TableDefinition<'static, u64, &'static [u8]> = TableDefinition::new("kept");
const STATE: TableDefinition<'static, u32, &'static [u8]> = TableDefinition::new("state");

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

/// Rows of one commit, for the tables `stream` and `kept`.
pub(crate) struct Rows<S, K> {
    pub(crate) stream: S,
    pub(crate) kept: K,
}

/// Returns an iterator without rows.
pub(crate) fn none<'r>() -> std::iter::Empty<(u64, &'r [u8])> {
    std::iter::empty()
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
    pub(crate) fn make<'r>(
        &self,
        about: About,
        snapshot: &[Vec<u8>],
        rows: Rows<impl Iterator<Item = (u64, &'r [u8])>, impl Iterator<Item = (u64, &'r [u8])>>,
        cache_bytes: usize,
    ) -> Result<Segment, SegmentError> {
        assert_eq!(about.parts as usize, snapshot.len(), "a segment counts the parts of its snapshot");
        let name = name_of(about.number);
        let unfinished = format!("{name}{UNFINISHED}");
        // An interrupted attempt may have left this file.
        let _ = self.disk.remove(&unfinished);
        let made = self.database(&unfinished, Access::Create, cache_bytes, about.parts).and_then(|(database, size)| {
            let segment = Segment { about, seal: self.seal(), database: Some(database), index: None, size };
            segment.begin(snapshot, rows)?;
            self.disk.rename(&unfinished, &name).and_then(|()| self.disk.sync()).map_err(SegmentError::Unsure)?;
            Ok(segment)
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

    /// Returns the keys from `from` on that a table can have. Cleaning moves only records that are older than the base.
    fn keys(&self, part: Part, from: u64) -> Range<u64> {
        match part {
            Part::Stream => from.max(self.about.base)..u64::MAX,
            Part::Kept => from..self.about.base,
        }
    }

    fn database(&self) -> Result<&Database, Failure> {
        self.database.as_ref().ok_or_else(|| Failure(SegmentError::Failed("it is closed".to_owned())))
    }

    fn begin<'r>(
        &self,
        snapshot: &[Vec<u8>],
        rows: Rows<impl Iterator<Item = (u64, &'r [u8])>, impl Iterator<Item = (u64, &'r [u8])>>,
    ) -> Result<(), SegmentError> {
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
            put_rows(&transaction, rows)?;
            transaction.commit()?;
            Ok(())
        })
    }

    /// Appends sealed rows in one durable commit.
    pub(crate) fn append<'r>(
        &self,
        rows: Rows<impl Iterator<Item = (u64, &'r [u8])>, impl Iterator<Item = (u64, &'r [u8])>>,
    ) -> Result<(), SegmentError> {
        guarded(|| {
            let transaction = self.database()?.begin_write()?;
            put_rows(&transaction, rows)?;
            transaction.commit()?;
            Ok(())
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

    /// Passes the rows from the key `from` on to `take`, until `take` breaks or `rows_max` rows were passed. Returns
    /// the key to continue with, or `None` at the end of the table.
    pub(crate) fn scan(
        &self,
        part: Part,
        from: u64,
        rows_max: usize,
        mut take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> Result<Option<u64>, SegmentError> {
        assert!(rows_max > 0, "a scan passes at least one row");
        if let Some(index) = &self.index {
            let mut seen = 0;
            let scanned = index.scan(self.keys(part, from), |key, row| {
                seen += 1;
                if seen > rows_max { ControlFlow::Break(()) } else { take(key, row) }
            });
            return scanned.map_err(|error| of_io(&error));
        }
        guarded(|| {
            let transaction = self.database()?.begin_read()?;
            let table = transaction.open_table(part.table())?;
            for (seen, entry) in table.range(from..)?.enumerate() {
                let (key, row) = entry?;
                if seen == rows_max || take(key.value(), row.value()).is_break() {
                    return Ok(Some(key.value()));
                }
            }
            Ok(None)
        })
    }

    /// Reads rows by key from one table, in one short transaction. `take` gets each row with the index of its key.
    pub(crate) fn get_each(
        &self,
        part: Part,
        keys: &[u64],
        mut take: impl FnMut(usize, &[u8]),
    ) -> Result<(), SegmentError> {
        if let Some(index) = &self.index {
            for (at, key) in keys.iter().enumerate().filter(|(_, key)| self.keys(part, 0).contains(key)) {
                let scanned = index.scan(*key..key + 1, |_, row| {
                    take(at, row);
                    ControlFlow::Break(())
                });
                scanned.map_err(|error| of_io(&error))?;
            }
            return Ok(());
        }
        guarded(|| {
            let transaction = self.database()?.begin_read()?;
            let table = transaction.open_table(part.table())?;
            let mut index = 0;
            // Adjacent keys need one descent of the tree together.
            for run in keys.chunk_by(|key, next| key.checked_add(1) == Some(*next)) {
                let (Some(first), Some(last)) = (run.first(), run.last()) else { continue };
                let mut rows = table.range(*first..=*last)?;
                let mut found = None;
                for key in run {
                    if found.is_none() {
                        found = rows.next().transpose()?;
                    }
                    if let Some((_, row)) = found.take_if(|(other, _)| other.value() == *key) {
                        take(index, row.value());
                    }
                    index += 1;
                }
            }
            Ok(())
        })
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

fn put_rows<'r>(
    transaction: &WriteTransaction,
    rows: Rows<impl Iterator<Item = (u64, &'r [u8])>, impl Iterator<Item = (u64, &'r [u8])>>,
) -> Result<(), Failure> {
    let mut stream = rows.stream.peekable();
    if stream.peek().is_some() {
        let mut table = transaction.open_table(STREAM)?;
        let mut cursor = table.upper_bound_mut(std::ops::Bound::<u64>::Unbounded)?;
        for (sequence, row) in stream {
            cursor.insert_before(sequence, row)?;
        }
        cursor.close()?;
    }
    let mut kept = rows.kept.peekable();
    if kept.peek().is_some() {
        let mut table = transaction.open_table(KEPT)?;
        for (sequence, row) in kept {
            table.insert(sequence, row)?;
        }
    }
    Ok(())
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
