//! Repairs corruption while the store is running, and keeps the intact rows (docs/design/storage.md#corruption).
//!
//! 1. A read, a write or the scrub encounters a bad page and reports the segment.
//! 2. If the state depends on the segment, the writer starts a new one with a snapshot. It then scans the file for
//!    intact rows, in steps.
//! 3. From then on, reads use an index of those rows.
//! 4. Cleaning moves the live records. Whatever the ledger still lists in the segment afterward is lost, and is
//!    reported to the owner.
//! 5. The file is deleted once the owner has removed the lost messages. A restart before then detects the corruption
//!    again, which matters if the owner only has such a message in memory.

use std::sync::Arc;

use super::stream::WriteStream;
use crate::{
    files::{
        identity,
        row_index::RowIndex,
        salvage::SalvageScan,
        segment::{Segment, name_of},
    },
    stats::StoreCounters,
};

/// The writer component that scans corrupt segments for intact rows, one segment at a time.
#[derive(Default)]
pub(super) struct Repairer {
    /// The segment being scanned for intact rows. No reader can use it in the meantime.
    repair: Option<(u64, SalvageScan)>,
}

/// The result of examining a segment that returned errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Diagnosis {
    /// Corruption is not certain, so the segment should be reopened.
    Reopen,
    /// The segment is being scanned, or is waiting to be.
    Damaged,
    /// The repair finished without a scan, because the file no longer exists.
    Repaired,
}

impl Repairer {
    pub(super) const fn is_searching(&self) -> bool {
        self.repair.is_some()
    }

    /// Cancels the scan if its segment was removed.
    pub(super) fn forget_obsolete(&mut self, stream: &WriteStream) {
        self.repair.take_if(|(number, _)| !stream.has_segment(*number));
    }

    /// Starts repairing a broken segment if it is corrupt.
    pub(super) fn begin(&mut self, stream: &mut WriteStream, number: u64) -> Diagnosis {
        if self.repair.as_ref().is_some_and(|(searched, _)| *searched == number) {
            return Diagnosis::Damaged;
        }
        let symptoms = stream.shared.symptoms.lock().get(&number).copied().unwrap_or_default();
        // While the disk is unwritable, read errors say nothing about individual pages.
        let is_conclusive = symptoms.is_corrupt || stream.retry_at.is_none();
        if !symptoms.needs_salvage() || !is_conclusive {
            return Diagnosis::Reopen;
        }
        if stream.holds_state(number) && !rotate_from_corrupt(stream) {
            return Diagnosis::Reopen;
        }
        if self.repair.is_some() {
            return Diagnosis::Damaged; // one search at a time
        }
        stream.close_segment(number);
        match stream.opener.disk.open(&name_of(number), false) {
            Ok(file) => self.repair = Some((number, SalvageScan::new(file, stream.seal))),
            Err(_) if is_file_gone(stream, number) => {
                install_salvaged_index(stream, number, RowIndex::default());
                return Diagnosis::Repaired;
            }
            // Never hand a corrupt file back to redb, which could hide intact rows.
            Err(_) if symptoms.is_corrupt => {}
            Err(_) => return Diagnosis::Reopen,
        }
        Diagnosis::Damaged
    }

    /// Performs one step of the scan. Returns the segment number once its intact rows are readable.
    pub(super) fn step(&mut self, stream: &mut WriteStream) -> Option<u64> {
        let (number, mut search) = self.repair.take()?;
        let is_corrupt = stream.shared.symptoms.lock().get(&number).is_some_and(|symptoms| symptoms.is_corrupt);
        let is_conclusive = match search.step() {
            Ok(false) => {
                self.repair = Some((number, search));
                return None;
            }
            Ok(true) if search.has_bad_pages() => {
                is_disk_responsive(stream) && search.are_pages_still_bad() && is_disk_responsive(stream)
            }
            Ok(true) => is_corrupt,
            Err(_) => false,
        };
        if is_conclusive {
            install_salvaged_index(stream, number, search.into_index());
            return Some(number);
        }
        if !is_corrupt {
            tracing::debug!(segment = number, "no corrupt pages found; reopening segment");
            stream.shared.symptoms.lock().remove(&number);
            stream.reopen_at = None; // readers have waited long enough
        }
        None
    }
}

/// Returns true if the segment is missing from the directory, and the directory isn't just an empty mount point.
fn is_file_gone(stream: &WriteStream, number: u64) -> bool {
    let names = stream.opener.disk.list().unwrap_or_default();
    names.iter().any(|name| name == identity::NAME) && !names.contains(&name_of(number))
}

/// Returns true if the disk can open a file and make a write durable. A read would prove nothing, because the kernel
/// may serve it from its cache.
fn is_disk_responsive(stream: &mut WriteStream) -> bool {
    if stream.opener.disk.open(identity::NAME, false).is_err() {
        return false;
    }
    stream.active().and_then(Segment::confirm_last_commit).inspect_err(|error| stream.fail(error)).is_ok()
}

/// Starts a new segment, whose snapshot replaces the state in the corrupt one. Returns false on failure.
fn rotate_from_corrupt(stream: &mut WriteStream) -> bool {
    stream.is_doubtful = true;
    if stream.retry_at.is_some() {
        return false; // the next attempt to write begins a segment
    }
    stream.start_next_segment().inspect_err(|error| stream.fail(error)).is_ok()
}

/// Makes a corrupt segment's intact rows available to readers.
fn install_salvaged_index(stream: &mut WriteStream, number: u64, index: RowIndex) {
    let file = name_of(number);
    tracing::error!(file, hint = "replace the disk", "store file is corrupt; salvaging intact records");
    let about = stream.about(number, stream.ledger.range(number).start, None);
    let segment = Segment::from_row_index(about, index);
    stream.shared.segments.write().insert(number, Arc::new(segment));
    stream.shared.symptoms.lock().entry(number).or_default().is_corrupt = true;
    stream.shared.broken.lock().remove(&number);
    stream.suspects.entry(number).or_default();
    stream.remove_summary(number);
    // A disk that corrupted one file may have corrupted this one too.
    stream.mirror.renew(stream.now);
    StoreCounters::add(&stream.shared.stats.damaged_files, 1);
    stream.shared.call();
}
