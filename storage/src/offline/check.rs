//! Checks a store by reading every row in the segments and journal and verifying every redb page. Reports problems per
//! file, and doesn't modify anything.

use std::sync::Arc;

use crate::{
    disk::Disk,
    files::{
        journal,
        manifest::{self, Manifest},
        salvage::{guess_salt, salvage},
        segment::{ALL, RecordTable, Segment, SegmentError, SegmentOpener, is_unfinished, name_of, number_of},
    },
    format::{
        message,
        record::{RowKind, VerifiedRow},
    },
    limits::READ_CACHE_BYTES,
    offline::DiskView,
    options::Options,
    recover::{
        LastRow, OpenError, RecoveryReport, last_row,
        migration::migrate,
        missing, read_journal, read_salt,
        sources::{unknown_format, with_file},
    },
    state::StoreState,
    stats::StoreCounters,
};

/// Maximum number of problems described per file. The rest are only counted.
const PROBLEMS_REPORTED: usize = 20;

/// The check's result for one file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FileCheck {
    /// The file's name within the data directory.
    pub name: String,
    /// The file's length in bytes.
    pub bytes: u64,
    /// Number of rows, whether intact or corrupt.
    pub rows: u64,
    /// Number of message records, live or not.
    pub messages: u64,
    /// Number of problems, which is 0 for an intact file.
    pub problems: u64,
    /// Descriptions of the first few problems, one sentence each.
    pub descriptions: Vec<String>,
}

/// The result of checking a store.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckReport {
    /// The segments in ascending order, followed by the journal if it has rows or problems.
    pub files: Vec<FileCheck>,
    /// Files that were set aside because a broker could not open them.
    pub set_aside: Vec<String>,
    /// Names of missing files that were not removed by a broker.
    pub missing: Vec<String>,
    /// Segments whose creation was interrupted. No data depends on them.
    pub unfinished: Vec<String>,
}

impl CheckReport {
    /// Returns true if no file is missing or has a problem.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.missing.is_empty() && self.files.iter().all(|file| file.problems == 0)
    }
}

impl FileCheck {
    fn problem(&mut self, description: impl Into<String>) {
        self.problems += 1;
        if self.descriptions.len() < PROBLEMS_REPORTED {
            self.descriptions.push(description.into());
        }
    }
}

/// Checks a store's integrity without modifying it.
///
/// # Errors
/// Returns an error if the directory cannot be read, or if a file has an unknown format.
pub fn check(disk: Arc<dyn Disk>) -> Result<CheckReport, OpenError> {
    let view: Arc<dyn Disk> = Arc::new(DiskView::new(disk).map_err(OpenError::Disk)?);
    migrate(&view, &Options::default())?;
    let salt = read_salt(&*view)?;
    let stats = Arc::new(StoreCounters::default());
    let len_max = Options::default().segment_bytes();
    let opener = SegmentOpener::new(Arc::clone(&view), stats, len_max, salt.unwrap_or_default());
    let mut checked = CheckReport::default();
    let names = view.list().map_err(OpenError::Disk)?;
    let mut numbers: Vec<u64> = names.iter().filter_map(|name| number_of(name)).collect();
    numbers.sort_unstable();
    checked.unfinished = names.iter().filter(|name| is_unfinished(name)).cloned().collect();
    let is_aside = |name: &&String| name.split_once(".damaged-").is_some_and(|(name, _)| number_of(name).is_some());
    checked.set_aside = names.iter().filter(is_aside).cloned().collect();
    let mut last_base = None;
    let mut salts = salt.into_iter().collect::<Vec<_>>();
    let mut last = None;
    for number in numbers {
        let mut file = FileCheck { name: name_of(number), ..FileCheck::default() };
        match check_file(&opener, number, last_base, &mut file) {
            Ok(segment) => {
                let of = segment.about.salt;
                last_base = Some(segment.about.base);
                last = Some(last_row(&segment));
                salts.push(of);
                if salt.is_some_and(|salt| salt != of) {
                    file.problem("file belongs to a different store");
                }
            }
            Err(SegmentError::UnknownFormat { found }) => return Err(unknown_format(&file.name, found)),
            Err(error) => {
                file.problem(format!("failed to open file: {error}"));
                if salts.is_empty() {
                    let guessed = with_file(&opener, &file.name, guess_salt).ok().flatten();
                    salts.extend(guessed.map(|(_, salt)| salt));
                }
                let salt = salts.first().copied().unwrap_or_default();
                last = check_salvaged(&SegmentOpener { salt, ..opener.clone() }, &mut file)?;
            }
        }
        checked.files.push(file);
    }
    if let Some(salt) = salts.first() {
        let unreadable = |source| OpenError::Unreadable { file: manifest::NAME.to_owned(), source };
        let (_, listed) = Manifest::read(&*view, *salt).map_err(unreadable)?;
        checked.missing = missing(&listed.numbers, &names);
        if last.is_some() {
            check_journal(&SegmentOpener { salt: *salt, ..opener }, last, &mut checked)?;
        }
    }
    Ok(checked)
}

/// Checks the journal rows that follow the `last` row in the segments.
fn check_journal(opener: &SegmentOpener, last: Option<LastRow>, checked: &mut CheckReport) -> Result<(), OpenError> {
    let mut report = RecoveryReport::default();
    let tail = read_journal(opener, last, &mut [], &mut report)?;
    let mut file = FileCheck { name: journal::NAME.to_owned(), rows: tail.len() as u64, ..FileCheck::default() };
    file.bytes = opener.disk.open(&file.name, false).and_then(|file| Ok(file.len()?)).unwrap_or(0);
    if report.damaged > 0 {
        file.problem(format!("committed rows are missing (gaps: {})", report.damaged));
    }
    let mut open = PartialRecord::default();
    for row in tail.iter().filter_map(|(sequence, bytes)| opener.seal().read(bytes, *sequence)) {
        check_row(&row, &mut open, &mut file);
    }
    checked.missing.append(&mut report.missing);
    checked.files.extend(Some(file).filter(|file| file.rows + file.problems > 0));
    Ok(())
}

/// Checks a segment file and returns the segment.
fn check_file(
    opener: &SegmentOpener,
    number: u64,
    last_base: Option<u64>,
    file: &mut FileCheck,
) -> Result<Segment, SegmentError> {
    file.bytes = opener.disk.open(&file.name, false).and_then(|file| Ok(file.len()?)).unwrap_or(0);
    let segment = opener.open_verified(number, READ_CACHE_BYTES)?;
    let header_number = segment.about.number;
    let base = segment.about.base;
    if header_number != number {
        file.problem(format!("file name does not match segment number {header_number} in the header"));
    }
    if last_base.is_some_and(|last| base < last) {
        file.problem(format!("first record {base} overlaps the previous segment"));
    }
    check_snapshot(&segment, file);
    for part in [RecordTable::Stream, RecordTable::Kept] {
        if let Err(error) = check_rows(&segment, part, file) {
            file.problem(format!("failed to read {} table: {error}", name(part)));
        }
    }
    Ok(segment)
}

/// Counts the rows that startup would salvage from a file that fails to open, and reports the corrupt ones. Returns the
/// last row, which the journal may continue from, or `None` if the file has no intact rows.
fn check_salvaged(opener: &SegmentOpener, file: &mut FileCheck) -> Result<Option<LastRow>, OpenError> {
    // An unreadable file has already been reported.
    let Ok(found) = opener.disk.open(&file.name, false).and_then(|raw| salvage(raw, opener.salt)) else {
        return Ok(None);
    };
    if let Some(format) = found.unknown_format {
        return Err(unknown_format(&file.name, format));
    }
    if found.unreadable_pages > 0 {
        file.problem(format!("unreadable pages: {}", found.unreadable_pages));
    }
    if found.snapshot().is_none() {
        file.problem("queue snapshot is corrupt");
    }
    for (_, row) in found.rows(0) {
        file.rows += 1;
        file.messages += u64::from(message::beginning(&row).is_some());
    }
    for sequence in found.damaged_rows() {
        file.rows += 1;
        file.problem(format!("row {sequence} is corrupt"));
    }
    Ok(Some(found.last_sequence()).filter(|last| *last > 0).map(|last| (last, None)))
}

const fn name(part: RecordTable) -> &'static str {
    match part {
        RecordTable::Stream => "stream",
        RecordTable::Kept => "kept records",
    }
}

fn check_snapshot(segment: &Segment, file: &mut FileCheck) {
    file.rows += 1 + u64::from(segment.about.snapshot_rows());
    match segment.snapshot() {
        Ok(Some(bodies)) => {
            let mut state = StoreState::default();
            if !state.apply_all(&bodies.concat()) {
                file.problem("queue snapshot is invalid");
            }
        }
        Ok(None) => file.problem("queue snapshot is corrupt"),
        Err(error) => file.problem(format!("failed to read queue snapshot: {error}")),
    }
}

/// An incomplete record whose chunks are expected next.
#[derive(Default)]
struct PartialRecord {
    head: u64,
    next: u64,
    left: u16,
    body: Vec<u8>,
    /// The parts collected so far of a delta that continues in the next row.
    delta: Vec<u8>,
}

fn check_rows(segment: &Segment, part: RecordTable, file: &mut FileCheck) -> Result<(), SegmentError> {
    let base = segment.about.base;
    let mut open = PartialRecord::default();
    segment.scan_all(part, ALL, |sequence, bytes| {
        file.rows += 1;
        let Some(row) = segment.seal.read(bytes, sequence) else {
            file.problem(format!("row {sequence} in the {} table is corrupt", name(part)));
            open.left = 0; // reported once
            return;
        };
        if open.left > 0 && (row.kind != RowKind::Chunk || sequence != open.next) {
            file.problem(format!("record {} is missing {} of its rows", open.head, open.left));
            open.left = 0;
        }
        if part == RecordTable::Stream && sequence < base {
            file.problem(format!("row {sequence} precedes the segment's first row ({base})"));
        }
        check_row(&row, &mut open, file);
    })?;
    if open.left > 0 {
        file.problem(format!("record {} is missing {} of its rows", open.head, open.left));
    }
    Ok(())
}

fn check_row(row: &VerifiedRow<'_>, open: &mut PartialRecord, file: &mut FileCheck) {
    let is_valid = match row.kind {
        RowKind::Message => {
            file.messages += 1;
            message::split(row.body, |_| {}).is_some()
        }
        RowKind::Head => {
            file.messages += 1;
            let Some((count, first)) = row.body.split_first_chunk::<2>() else {
                file.problem(format!("row {} is malformed", row.sequence));
                return;
            };
            open.left = u16::from_le_bytes(*count);
            open.head = row.sequence;
            open.next = row.sequence + 1;
            open.body.clear();
            open.body.extend_from_slice(first);
            true
        }
        // Either the corrupt head was already reported, or no queue holds the record anymore.
        RowKind::Chunk if open.left == 0 => true,
        RowKind::Chunk => {
            open.left -= 1;
            open.next += 1;
            open.body.extend_from_slice(row.body);
            open.left > 0 || message::split(&open.body, |_| {}).is_some()
        }
        RowKind::More => {
            open.delta.extend_from_slice(row.body);
            true
        }
        RowKind::Delta => {
            let mut delta = std::mem::take(&mut open.delta);
            delta.extend_from_slice(row.body);
            StoreState::default().apply_all(&delta)
        }
        RowKind::Clean | RowKind::Commit | RowKind::Checkpoint => true,
        RowKind::Snapshot | RowKind::About | RowKind::Block => false,
    };
    if !is_valid {
        file.problem(format!("row {} has a valid checksum but is malformed", row.sequence));
    }
}
