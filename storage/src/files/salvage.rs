//! Salvage: recovers records from a file that redb cannot open.
//!
//! The whole file is scanned for the row magic, and a row is intact if its length and CRC check out. The body of an
//! intact row is not scanned, because clients control its content. The scan also finds rows in pages that redb has
//! freed. Sequence numbers are never reused, so two rows with the same number are the same row. The rows stay in the
//! file, and only their [index](RowIndex) is held in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
};

use redb::StorageBackend;

use super::{
    journal::RowMap,
    row_index::{RowIndex, RowRuns},
    segment::{SegmentHeader, snapshot_part},
};
use crate::{
    format::record::{self, HEADER_BYTES, MAGIC, RowKind, RowSeal, VerifiedRow},
    limits::{BODY_BYTES_MAX, PAGE_BYTES, SALTS_TRIED_MAX, UNREADABLE_SHARE},
};

const WINDOW: usize = 1 << 20;
const PAGE: usize = 4096;

/// An incremental scan for a file's intact rows, performed while the store is running.
#[derive(Debug)]
pub(crate) struct SalvageScan {
    file: Box<dyn StorageBackend>,
    seal: RowSeal,
    /// Offset of the next window.
    at: u64,
    runs: RowRuns,
    /// Offsets of the pages that could not be read.
    unreadable: Vec<u64>,
}

/// The data salvaged from a file at startup.
#[derive(Debug, Default)]
pub(crate) struct SalvagedFile {
    /// Message, delta and chunk rows.
    index: RowIndex,
    /// Journal rows that the file should contain.
    pub(crate) journaled: RowMap,
    /// Sequence numbers from the headers of rows with a bad CRC.
    corrupt: BTreeSet<u64>,
    /// The segment's description, if found.
    pub(crate) about: Option<SegmentHeader>,
    /// Snapshot parts, by base and part number.
    snapshots: BTreeMap<(u64, u32), Vec<u8>>,
    /// The file's format, if it was written by another version.
    pub(crate) unknown_format: Option<u8>,
    /// Number of pages that could not be read.
    pub(crate) unreadable_pages: u64,
    /// Total length of all intact rows, in bytes.
    bytes: u64,
}

impl SalvageScan {
    pub(crate) fn new(file: Box<dyn StorageBackend>, seal: RowSeal) -> Self {
        Self { file, seal, at: 0, runs: RowRuns::default(), unreadable: Vec::new() }
    }

    /// Scans the next window of the file. Returns true at the end.
    ///
    /// # Errors
    /// Fails if the disk errors go beyond a few bad pages. In that case, the rows may become readable later.
    pub(crate) fn step(&mut self) -> io::Result<bool> {
        let len = self.file.len()?;
        let Self { file, seal, at, runs, unreadable } = self;
        *at = walk_window(&**file, *at..len, unreadable, |offset, bytes| {
            let row = seal.read_prefix(bytes)?;
            if !matches!(row.kind, RowKind::About | RowKind::Snapshot) {
                runs.add(&row, offset);
            }
            Some(HEADER_BYTES + row.body.len())
        });
        if self.unreadable.len() as u64 > len / PAGE_BYTES / UNREADABLE_SHARE {
            return Err(io::Error::other("too many unreadable pages"));
        }
        Ok(self.at >= len)
    }

    /// Returns true if some of the file's pages are unreadable.
    pub(crate) const fn has_bad_pages(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Retries the unreadable pages, and returns true if all of them still fail.
    pub(crate) fn are_pages_still_bad(&self) -> bool {
        self.unreadable.iter().all(|page| self.file.read(*page, &mut [0]).is_err())
    }

    pub(crate) fn into_index(self) -> RowIndex {
        RowIndex::new(self.file, self.seal, self.runs)
    }
}

impl SalvagedFile {
    /// Returns the rows starting at sequence number `from` in ascending order, skipping any that are no longer
    /// readable.
    pub(crate) fn rows(&self, from: u64) -> SortedRows<'_> {
        merge(vec![Box::new(self.index.rows(from..u64::MAX).flatten()), rows_of(&self.journaled, from)])
    }

    /// Returns the snapshot at the start of the segment, if all parts were found.
    pub(crate) fn snapshot(&self) -> Option<Vec<Vec<u8>>> {
        let about = self.about.as_ref()?;
        (1..=about.snapshot_rows()).map(|part| self.snapshots.get(&(about.base, part)).cloned()).collect()
    }

    /// Returns the last row's sequence number. For a segment without rows, this is the number before its base.
    pub(crate) fn last_sequence(&self) -> u64 {
        let before_base = self.about.as_ref().map_or(0, |about| about.base.saturating_sub(1));
        let journaled = self.journaled.last_key_value().map_or(0, |(sequence, _)| *sequence);
        self.index.last_sequence().max(journaled).max(before_base)
    }

    /// Returns the sequence numbers of corrupt rows that have no intact copy, where their headers survived.
    pub(crate) fn damaged_rows(&self) -> impl Iterator<Item = u64> {
        // Higher numbers come from bytes that happen to look like a header.
        let after_last = self.last_sequence().saturating_add(1);
        self.corrupt
            .range(..=after_last)
            .copied()
            .filter(|sequence| self.rows(*sequence).next().is_none_or(|(found, _)| found != *sequence))
    }

    fn take(&mut self, row: &VerifiedRow<'_>, offset: u64, runs: &mut RowRuns) {
        match row.kind {
            RowKind::About => match SegmentHeader::decode(row.body) {
                Ok(Some(about)) => self.about = Some(about),
                Ok(None) => {}
                Err(format) => self.unknown_format = Some(format),
            },
            RowKind::Snapshot => {
                if let Some((part, changes)) = snapshot_part(row.body) {
                    self.snapshots.insert((row.sequence, part), changes.to_vec());
                }
            }
            _ => runs.add(row, offset),
        }
    }
}

/// Rows sorted by sequence number.
pub(crate) type SortedRows<'r> = Box<dyn Iterator<Item = (u64, Vec<u8>)> + 'r>;

pub(crate) fn rows_of(rows: &RowMap, from: u64) -> SortedRows<'_> {
    Box::new(rows.range(from..).map(|(sequence, row)| (*sequence, row.clone())))
}

/// Merges the rows from all sources, yielding each sequence number once.
pub(crate) fn merge(sources: Vec<SortedRows<'_>>) -> SortedRows<'_> {
    let mut sources: Vec<_> = sources.into_iter().map(Iterator::peekable).collect();
    Box::new(std::iter::from_fn(move || {
        let lowest = sources.iter_mut().filter_map(|source| Some(source.peek()?.0)).min()?;
        sources.iter_mut().filter_map(|source| source.next_if(|(sequence, _)| *sequence == lowest)).last()
    }))
}

/// Scans a whole file for one store's rows, skipping unreadable pages.
pub(crate) fn salvage(file: Box<dyn StorageBackend>, salt: u64) -> io::Result<SalvagedFile> {
    let (found, runs) = search(&*file, salt)?;
    Ok(SalvagedFile { index: RowIndex::new(file, RowSeal::new(salt), runs), ..found })
}

fn search(file: &dyn StorageBackend, salt: u64) -> io::Result<(SalvagedFile, RowRuns)> {
    let seal = RowSeal::new(salt);
    let mut found = SalvagedFile::default();
    let mut runs = RowRuns::default();
    let unreadable_pages = walk(file, |offset, bytes| {
        if let Some(row) = seal.read_prefix(bytes) {
            let taken = HEADER_BYTES + row.body.len();
            found.take(&row, offset, &mut runs);
            found.bytes += taken as u64;
            return Some(taken);
        }
        found.corrupt.extend(record::claimed_sequence(bytes));
        let body = record::read_about(bytes, |body| SegmentHeader::salt_of(body).filter(|known| *known == salt))?;
        found.unknown_format = found.unknown_format.or(SegmentHeader::decode(body).err());
        Some(HEADER_BYTES + body.len())
    })?;
    Ok((SalvagedFile { unreadable_pages, ..found }, runs))
}

/// Guesses a file's salt when no other file provides it, by picking the salt that seals the most bytes. A payload could
/// imitate the start of a segment and rows with its own salt. However, that payload is itself contained in rows with
/// the true salt, which therefore seals more bytes. Returns the byte count and the salt.
pub(crate) fn guess_salt(file: &dyn StorageBackend) -> io::Result<Option<(u64, u64)>> {
    let mut salts: Vec<u64> = Vec::new();
    walk(file, |_, bytes| {
        let body = record::read_about(bytes, SegmentHeader::salt_of)?;
        let salt = SegmentHeader::salt_of(body)?;
        if salts.len() < SALTS_TRIED_MAX && !salts.contains(&salt) {
            salts.push(salt);
        }
        None
    })?;
    let mut best = None;
    for salt in salts {
        let bytes = search(file, salt)?.0.bytes;
        if best.is_none_or(|(most, _)| bytes > most) {
            best = Some((bytes, salt));
        }
    }
    Ok(best)
}

/// Calls `try_row` at every offset where a row may start. `try_row` returns the row's length, or `None`. Returns the
/// number of unreadable pages.
fn walk(file: &dyn StorageBackend, mut try_row: impl FnMut(u64, &[u8]) -> Option<usize>) -> io::Result<u64> {
    let len = file.len()?;
    let mut at = 0;
    let mut unreadable = Vec::new();
    while at < len {
        at = walk_window(file, at..len, &mut unreadable, &mut try_row);
    }
    Ok(unreadable.len() as u64)
}

/// Like [`walk`], but only for the first window of `rest`. Appends the offsets of unreadable pages to `unreadable`, and
/// returns the next window's offset.
fn walk_window(
    file: &dyn StorageBackend,
    rest: Range<u64>,
    unreadable: &mut Vec<u64>,
    mut try_row: impl FnMut(u64, &[u8]) -> Option<usize>,
) -> u64 {
    let longest = HEADER_BYTES + BODY_BYTES_MAX;
    let at = rest.start;
    let size = usize::try_from(rest.end.saturating_sub(at)).unwrap_or(usize::MAX).min(WINDOW + longest);
    let mut window = vec![0; size];
    read_skipping_bad_pages(file, at, &mut window, unreadable);
    // A row that starts in the overlap is read with the next window, where it is complete. If a row extends into the
    // overlap, the next window starts after it, so its body is not scanned.
    let begins = size.min(WINDOW);
    let mut offset = 0;
    while offset < begins {
        let Some(step) = window[offset..begins].iter().position(|byte| *byte == MAGIC[0]) else {
            offset = begins;
            break;
        };
        offset += step;
        offset += try_row(at + offset as u64, &window[offset..]).unwrap_or(1);
    }
    at + offset as u64
}

/// Reads a window of the file. Unreadable pages are zero-filled, and each is listed once.
pub(crate) fn read_skipping_bad_pages(
    file: &dyn StorageBackend,
    at: u64,
    window: &mut [u8],
    unreadable: &mut Vec<u64>,
) {
    if file.read(at, window).is_ok() {
        return;
    }
    let mut from = 0;
    while from < window.len() {
        // Pages are aligned to the file, not to the window, which may start anywhere.
        let offset = at + from as u64;
        let inside = offset % PAGE as u64;
        let to = (from + PAGE - inside as usize).min(window.len());
        let page = &mut window[from..to];
        if file.read(offset, page).is_err() {
            page.fill(0);
            // Windows overlap.
            if unreadable.last().is_none_or(|last| *last < offset - inside) {
                unreadable.push(offset - inside);
            }
        }
        from = to;
    }
}
