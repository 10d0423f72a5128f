//! Salvage: recovers records from a file that redb cannot open.
//!
//! The whole file is scanned for the magic of rows. Length and CRC decide whether a row is sound. The body of a sound
//! row is not scanned, because clients control its content. The scan also finds rows in pages that redb has freed. No
//! sequence number is used twice, so two rows with the same number are the same row.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
};

use redb::StorageBackend;

use crate::{
    limits::{BODY_BYTES_MAX, SALTS_TRIED_MAX},
    record::{self, HEADER_BYTES, Kind, MAGIC, Row, Seal},
    segment::{About, snapshot_part},
};

const WINDOW: usize = 1 << 20;
const PAGE: usize = 4096;

/// Data found in a file.
#[derive(Debug, Default)]
pub(crate) struct Salvaged {
    /// Rows of messages, deltas and chunks, by sequence number.
    pub(crate) rows: BTreeMap<u64, Vec<u8>>,
    /// Sequence numbers in the headers of rows whose CRC is wrong.
    unsound: BTreeSet<u64>,
    /// Description of the segment, if found.
    pub(crate) about: Option<About>,
    /// Parts of snapshots, by base and part number.
    snapshots: BTreeMap<(u64, u32), Vec<u8>>,
    /// Format of the file, if another version has written it.
    pub(crate) unknown_format: Option<u8>,
    /// Number of pages that could not be read.
    pub(crate) unreadable_pages: u64,
    /// Total length of all sound rows in bytes.
    bytes: u64,
}

impl Salvaged {
    /// Returns the snapshot at the start of the segment, if all parts were found.
    pub(crate) fn snapshot(&self) -> Option<Vec<Vec<u8>>> {
        let about = self.about.as_ref()?;
        (1..=about.parts).map(|part| self.snapshots.get(&(about.base, part)).cloned()).collect()
    }

    /// Returns the sequence number of the last row. For a segment without rows, that is the number before its base.
    pub(crate) fn last_sequence(&self) -> u64 {
        let before_base = self.about.as_ref().map_or(0, |about| about.base.saturating_sub(1));
        self.rows.last_key_value().map_or(0, |(sequence, _)| *sequence).max(before_base)
    }

    /// Returns the sequence numbers of the damaged rows that have no sound copy, as far as their headers are intact.
    pub(crate) fn damaged_rows(&self) -> impl Iterator<Item = u64> {
        // Higher numbers come from bytes that look like a header by chance.
        let after_last = self.last_sequence().saturating_add(1);
        self.unsound.range(..=after_last).copied().filter(|sequence| !self.rows.contains_key(sequence))
    }

    fn take(&mut self, row: &Row<'_>, bytes: &[u8]) {
        match row.kind {
            Kind::About => match About::decode(row.body) {
                Ok(Some(about)) => self.about = Some(about),
                Ok(None) => {}
                Err(format) => self.unknown_format = Some(format),
            },
            Kind::Snapshot => {
                if let Some((part, changes)) = snapshot_part(row.body) {
                    self.snapshots.insert((row.sequence, part), changes.to_vec());
                }
            }
            _ => {
                self.rows.insert(row.sequence, bytes.to_vec());
            }
        }
    }
}

/// Scans a whole file for the rows of one store. Skips unreadable pages.
pub(crate) fn salvage(file: &dyn StorageBackend, salt: u64) -> io::Result<Salvaged> {
    let seal = Seal::new(salt);
    let mut found = Salvaged::default();
    let unreadable_pages = walk(file, |bytes| {
        if let Some(row) = seal.read_prefix(bytes) {
            let taken = HEADER_BYTES + row.body.len();
            found.take(&row, &bytes[..taken]);
            found.bytes += taken as u64;
            return Some(taken);
        }
        found.unsound.extend(record::claimed_sequence(bytes));
        let body = record::read_about(bytes, |body| About::salt_of(body).filter(|known| *known == salt))?;
        found.unknown_format = found.unknown_format.or(About::decode(body).err());
        Some(HEADER_BYTES + body.len())
    })?;
    Ok(Salvaged { unreadable_pages, ..found })
}

/// Guesses the salt of a file if no other file tells it: the salt that seals the most bytes. A payload may imitate the
/// start of a segment and rows with a salt of its own. However, the payload is itself part of rows with the true salt,
/// which therefore seals more bytes. Returns these bytes and the salt.
pub(crate) fn guess_salt(file: &dyn StorageBackend) -> io::Result<Option<(u64, u64)>> {
    let mut salts: Vec<u64> = Vec::new();
    walk(file, |bytes| {
        let body = record::read_about(bytes, About::salt_of)?;
        let salt = About::salt_of(body)?;
        if salts.len() < SALTS_TRIED_MAX && !salts.contains(&salt) {
            salts.push(salt);
        }
        None
    })?;
    let mut best = None;
    for salt in salts {
        let bytes = salvage(file, salt)?.bytes;
        if best.is_none_or(|(most, _)| bytes > most) {
            best = Some((bytes, salt));
        }
    }
    Ok(best)
}

/// Calls `try_row` at every place where a row may begin. `try_row` returns the length of the row, or `None`. Returns
/// the number of pages that could not be read.
fn walk(file: &dyn StorageBackend, mut try_row: impl FnMut(&[u8]) -> Option<usize>) -> io::Result<u64> {
    let len = file.len()?;
    let mut at = 0;
    let mut unreadable = Vec::new();
    while at < len {
        at = walk_window(file, at..len, &mut unreadable, |_, bytes| try_row(bytes));
    }
    Ok(unreadable.len() as u64)
}

/// Like [`walk`], for the first window of the `rest` of a file. `try_row` also gets the offset in the file. Adds the
/// offsets of unreadable pages to a list, and returns the offset of the next window.
pub(crate) fn walk_window(
    file: &dyn StorageBackend,
    rest: Range<u64>,
    unreadable: &mut Vec<u64>,
    mut try_row: impl FnMut(u64, &[u8]) -> Option<usize>,
) -> u64 {
    let longest = HEADER_BYTES + BODY_BYTES_MAX;
    let at = rest.start;
    let size = usize::try_from(rest.end.saturating_sub(at)).unwrap_or(usize::MAX).min(WINDOW + longest);
    let mut window = vec![0; size];
    read_what_can_be(file, at, &mut window, unreadable);
    // A row that begins in the overlap is read with the next window, where it is complete. If a row reaches into
    // the overlap, the next window begins after the row, and the body is not scanned.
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

/// Reads a window of the file. Fills unreadable pages with zeros, and lists each of them once.
pub(crate) fn read_what_can_be(file: &dyn StorageBackend, at: u64, window: &mut [u8], unreadable: &mut Vec<u64>) {
    if file.read(at, window).is_ok() {
        return;
    }
    let mut from = 0;
    while from < window.len() {
        // Pages are aligned to the file, not to the window, which may begin anywhere.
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
