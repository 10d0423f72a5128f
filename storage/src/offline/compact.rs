//! Compaction of a store: writes the live records to fresh segments, which then replace all old ones at once.
//!
//! Records keep their sequence numbers. The disk needs room for a second copy of the live records.

use std::{collections::HashMap, io, path::Path, sync::Arc};

use crate::{
    checkpoint::needed,
    clean::is_wanted,
    cost::row_cost,
    folder::{Folder, FolderError},
    identity,
    limits::{ACTIVE_CACHE_BYTES, CLEAN_BYTES, READ_ROWS_MAX},
    offline::Building,
    options::Options,
    record::{Kind, Row},
    recover::{self, OpenError, Recovered, Report},
    segment::{About, Opener, Part, Rows, Segment, SegmentError, name_of, none},
    show::scan_all,
    stats::Stats,
};

/// Maximum number of rows in memory at a time. The longest rows take some megabytes together.
const ROWS_AT_ONCE: u32 = 64;

/// Number and total length of segment files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Number of segment files.
    pub files: u64,
    /// Total length in bytes.
    pub bytes: u64,
}

/// Result of a compaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Compacted {
    /// Sizes before the compaction.
    pub before: Sizes,
    /// Sizes after the compaction. Equal to `before` if a compaction would gain nothing.
    pub after: Sizes,
    /// Number of live records.
    pub records: u64,
    /// Bytes of all rows of the live records.
    pub live_bytes: u64,
    /// Report from opening the store.
    pub report: Report,
}

/// Reason why a store was not compacted.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompactError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store does not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The live records cannot be read or written. The store is unchanged.
    #[error("the store was not compacted, and is as it was: {0}; it takes room for what is wanted, a second time")]
    Copy(String),
    /// The compacted files cannot be moved into place. The next use of the directory tries again.
    #[error("the compacted store is not in its place yet: {0}; the next use of the directory tries again")]
    Replace(io::Error),
}

impl From<SegmentError> for CompactError {
    fn from(error: SegmentError) -> Self {
        Self::Copy(error.to_string())
    }
}

/// Location of a live record.
#[derive(Debug, Clone, Copy)]
struct RecordPlace {
    sequence: u64,
    segment: u64,
    part: Part,
    rows: u32,
}

/// Compacts the store in a data directory. Handles damage in the same way as the start of a broker.
///
/// # Errors
/// Returns an error if the store cannot be opened, copied or replaced; see [`CompactError`].
pub fn compact(directory: &Path, options: &Options) -> Result<Compacted, CompactError> {
    let folder = Arc::new(Folder::take(directory)?);
    let disk: Arc<dyn crate::disk::Disk> = Arc::<Folder>::clone(&folder);
    let recovered = recover::recover(&disk, options, &Arc::new(Stats::default()), &mut |_, _| {})?;
    drop(disk);
    let before = sizes(recovered.segments.values().map(|segment| segment.len()));
    let places = places(&recovered)?;
    let copy_error = |error: io::Error| CompactError::Copy(error.to_string());
    let building = Building::begin(directory).map_err(copy_error)?;
    let opener = Opener {
        disk: building.disk().map_err(copy_error)?,
        stats: Arc::new(Stats::default()),
        len_max: options.segment_bytes(),
        salt: recovered.opener.salt,
    };
    // The rows are copied unchanged. They are sealed with the salt of the old store.
    identity::write(&*opener.disk, opener.salt).map_err(copy_error)?;
    let mut copy = Copy {
        opener,
        recovered: &recovered,
        active: None,
        number: 0,
        bytes: 0,
        records: 0,
        live_bytes: 0,
        lens: Vec::new(),
    };
    copy.all(&places)?;
    let records = copy.records;
    let live_bytes = copy.live_bytes;
    let after = sizes(copy.lens.iter().copied());
    drop(copy);
    let report = recovered.report.clone();
    drop(recovered); // closes the old files
    if after.bytes >= before.bytes {
        return Ok(Compacted { before, after: before, records, live_bytes, report });
    }
    building.take_place().map_err(CompactError::Replace)?;
    drop(folder);
    Ok(Compacted { before, after, records, live_bytes, report })
}

fn sizes(lens: impl Iterator<Item = u64>) -> Sizes {
    lens.fold(Sizes::default(), |sum, len| Sizes { files: sum.files + 1, bytes: sum.bytes + len })
}

/// Returns all live records in ascending order of their sequence numbers.
fn places(recovered: &Recovered) -> Result<Vec<RecordPlace>, CompactError> {
    let mut places = Vec::new();
    // A record that cleaning has moved counts in its newest segment only.
    let mut moved: HashMap<u64, usize> = HashMap::new();
    for part in [Part::Kept, Part::Stream] {
        for (number, segment) in &recovered.segments {
            scan_all(segment, part, 0, 16 * READ_ROWS_MAX, &mut |sequence, bytes| {
                let Some(row) = segment.seal.read(bytes, sequence).filter(|row| is_wanted(row, &recovered.state))
                else {
                    return;
                };
                let place = RecordPlace { sequence, segment: *number, part, rows: rows_of(&row) };
                match (moved.get(&sequence), part) {
                    (Some(index), Part::Kept) => places[*index] = place,
                    (Some(_), Part::Stream) => {}
                    (None, Part::Kept) => {
                        moved.insert(sequence, places.len());
                        places.push(place);
                    }
                    (None, Part::Stream) => places.push(place),
                }
            })?;
        }
    }
    places.sort_unstable_by_key(|place| place.sequence);
    places.dedup_by_key(|place| place.sequence); // a commit that had failed may be in two segments
    Ok(places)
}

fn rows_of(row: &Row<'_>) -> u32 {
    let count = row.body.first_chunk::<2>().filter(|_| row.kind == Kind::Head);
    1 + count.map_or(0, |count| u32::from(u16::from_le_bytes(*count)))
}

/// Copy of the live records in fresh segments.
struct Copy<'r> {
    opener: Opener,
    recovered: &'r Recovered,
    active: Option<Segment>,
    number: u64,
    /// Bytes that the rows of the active segment take.
    bytes: u64,
    /// Number of copied records; `live_bytes` is the length of their rows.
    records: u64,
    live_bytes: u64,
    /// Lengths of the finished segments.
    lens: Vec<u64>,
}

/// Rows to write in one commit.
type Batch = Vec<(u64, Vec<u8>)>;

impl Copy<'_> {
    fn all(&mut self, places: &[RecordPlace]) -> Result<(), CompactError> {
        let end = self.recovered.next_sequence;
        let Recovered { tail, ledger, .. } = self.recovered;
        let first = places.first().map(|place| &place.sequence).or(tail.keys().next());
        self.begin(first.copied().unwrap_or(end))?;
        let mut batch = Batch::new();
        let mut bytes = 0;
        for run in places.chunk_by(|a, b| (a.segment, a.part) == (b.segment, b.part)) {
            let mut rest = run;
            while !rest.is_empty() {
                let (some, after) = rest.split_at(fitting(rest));
                bytes += self.read(some, &mut batch)?;
                if bytes >= CLEAN_BYTES as u64 {
                    self.write(&batch)?;
                    batch.clear();
                    bytes = 0;
                }
                rest = after;
            }
        }
        for (sequence, row) in needed(tail, ledger, false) {
            self.records += u64::from(Kind::of(row) != Some(Kind::Chunk));
            self.live_bytes += row.len() as u64;
            batch.push((sequence, row.to_vec()));
        }
        batch.push((end, self.recovered.opener.seal().row(Kind::Clean, end, &[])));
        self.write(&batch)?;
        self.end()
    }

    /// Reads complete records of one table into the batch, and returns their length in bytes. Skips damaged records.
    fn read(&mut self, places: &[RecordPlace], batch: &mut Batch) -> Result<u64, CompactError> {
        let [RecordPlace { segment, part, .. }, ..] = *places else { return Ok(0) };
        let Some(segment) = self.recovered.segments.get(&segment) else { return Ok(0) };
        let keys: Vec<u64> =
            places.iter().flat_map(|place| place.sequence..place.sequence + u64::from(place.rows)).collect();
        let mut rows: Vec<Option<Vec<u8>>> = vec![None; keys.len()];
        segment.get_each(part, &keys, |index, bytes| {
            rows[index] = segment.seal.read(bytes, keys[index]).map(|_| bytes.to_vec());
        })?;
        let mut rows = keys.into_iter().zip(rows);
        let mut taken = 0;
        for place in places {
            let record = rows.by_ref().take(place.rows as usize).map(|(key, row)| Some((key, row?)));
            let Some(record) = record.collect::<Vec<_>>().into_iter().collect::<Option<Batch>>() else { continue };
            taken += record.iter().map(|(_, row)| row.len() as u64).sum::<u64>();
            self.records += 1;
            batch.extend(record);
        }
        self.live_bytes += taken;
        Ok(taken)
    }

    fn write(&mut self, batch: &Batch) -> Result<(), CompactError> {
        let Some((first, _)) = batch.first() else { return Ok(()) };
        let len: u64 = batch.iter().map(|(_, row)| row_cost(row.len())).sum();
        // Leave room for redb's own pages, like the writer.
        if self.bytes > 0 && self.bytes + len > self.opener.len_max / 20 * 15 {
            self.end()?;
            self.begin(*first)?;
        }
        match self.append(batch) {
            Err(SegmentError::Bound) => {
                // The commit that did not fit is not in the file. All earlier commits are.
                self.active = None;
                self.active = Some(self.opener.open(self.number, ACTIVE_CACHE_BYTES)?);
                self.end()?;
                self.begin(*first)?;
                self.append(batch)?;
            }
            other => other?,
        }
        self.bytes += len;
        Ok(())
    }

    fn append(&self, batch: &Batch) -> Result<(), SegmentError> {
        let active = self.active.as_ref().ok_or_else(|| SegmentError::Failed("no segment is open".to_owned()))?;
        let rows = batch.iter().map(|(key, row)| (*key, row.as_slice()));
        active.append(Rows { stream: rows, kept: none() })
    }

    fn begin(&mut self, base: u64) -> Result<(), CompactError> {
        let snapshot = self.recovered.state.snapshot();
        self.number += 1;
        let about = About {
            salt: self.opener.salt,
            number: self.number,
            base,
            parts: snapshot.len() as u32,
            incarnation: self.recovered.report.incarnation,
            next_queue: self.recovered.next_queue,
            damaged: 0,
        };
        let rows = Rows { stream: none(), kept: none() };
        self.active = Some(self.opener.make(about, &snapshot, rows, ACTIVE_CACHE_BYTES)?);
        self.bytes = 0;
        Ok(())
    }

    fn end(&mut self) -> Result<(), CompactError> {
        if let Some(segment) = self.active.take() {
            segment.confirm_last_commit()?;
            drop(segment); // redb truncates the file when it is closed
            let file = self.opener.disk.open(&name_of(self.number), false);
            self.lens.push(file.and_then(|file| file.len()).map_err(|error| CompactError::Copy(error.to_string()))?);
        }
        Ok(())
    }
}

/// Returns the number of records to read at once.
fn fitting(places: &[RecordPlace]) -> usize {
    let mut rows = 0;
    let fits = places.iter().take_while(|place| {
        rows += place.rows;
        rows <= ROWS_AT_ONCE
    });
    fits.count().max(1)
}
