//! Repairs corruption while the store is running, and keeps the intact rows (docs/design/storage.md#corruption).
//!
//! 1. A read, a write or the scrub encounters a bad page, and reports the segment.
//! 2. If the state depends on the segment, the writer starts a new one with a snapshot. It then scans the file for
//!    intact rows, in steps.
//! 3. Reads use the index of these rows from then on.
//! 4. Cleaning moves the live records. What the ledger then still has in the segment is lost, and the owner learns it.
//! 5. The file goes once the owner has removed the lost messages. A start before then finds the damage again, which
//!    matters to an owner that has such a message only in its memory.

use std::sync::Arc;

use super::stream::Stream;
use crate::{
    files::{
        identity,
        row_index::RowIndex,
        salvage::Search,
        segment::{Segment, name_of},
    },
    stats::Stats,
};

/// Part of the writer that searches damaged segments for their sound rows, one at a time.
#[derive(Default)]
pub(super) struct Repairer {
    /// Segment that is being searched for sound rows, and that no reader can use meanwhile.
    repair: Option<(u64, Search)>,
}

/// Result of a look at a segment that has returned errors.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Diagnosis {
    /// No damage is certain, so the segment is to be reopened.
    Reopen,
    /// The segment is being searched, or waits for its search.
    Damaged,
    /// The repair has ended without a search, because the file is gone.
    Repaired,
}

impl Repairer {
    pub(super) const fn is_searching(&self) -> bool {
        self.repair.is_some()
    }

    /// Ends the search if its segment was removed.
    pub(super) fn forget_obsolete(&mut self, stream: &Stream) {
        self.repair.take_if(|(number, _)| !stream.has_segment(*number));
    }

    /// Begins to repair a broken segment, if it is damaged.
    pub(super) fn begin(&mut self, stream: &mut Stream, number: u64) -> Diagnosis {
        if self.repair.as_ref().is_some_and(|(searched, _)| *searched == number) {
            return Diagnosis::Damaged;
        }
        let symptoms = stream.shared.symptoms.lock().get(&number).copied().unwrap_or_default();
        // While the disk takes no writes, its read errors say nothing about single pages.
        let is_conclusive = symptoms.is_corrupt || stream.retry_at.is_none();
        if !symptoms.need_repair() || !is_conclusive {
            return Diagnosis::Reopen;
        }
        if stream.holds_state(number) && !leave_damaged(stream) {
            return Diagnosis::Reopen;
        }
        if self.repair.is_some() {
            return Diagnosis::Damaged; // one search at a time
        }
        stream.close_segment(number);
        match stream.opener.disk.open(&name_of(number), false) {
            Ok(file) => self.repair = Some((number, Search::new(file, stream.seal))),
            Err(_) if is_file_gone(stream, number) => {
                use_index(stream, number, RowIndex::default());
                return Diagnosis::Repaired;
            }
            // A corrupt file never goes back to redb, which could hide sound rows.
            Err(_) if symptoms.is_corrupt => {}
            Err(_) => return Diagnosis::Reopen,
        }
        Diagnosis::Damaged
    }

    /// Performs one step of the search. Returns the segment if its sound rows can now be read.
    pub(super) fn step(&mut self, stream: &mut Stream) -> Option<u64> {
        let (number, mut search) = self.repair.take()?;
        let is_corrupt = stream.shared.symptoms.lock().get(&number).is_some_and(|symptoms| symptoms.is_corrupt);
        let is_conclusive = match search.step() {
            Ok(false) => {
                self.repair = Some((number, search));
                return None;
            }
            Ok(true) if search.has_bad_pages() => {
                is_disk_there(stream) && search.are_pages_still_bad() && is_disk_there(stream)
            }
            Ok(true) => is_corrupt,
            Err(_) => false,
        };
        if is_conclusive {
            use_index(stream, number, search.into_index());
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

/// Returns true if the folder lacks a segment, and is not the empty place at which it was mounted.
fn is_file_gone(stream: &Stream, number: u64) -> bool {
    let names = stream.opener.disk.list().unwrap_or_default();
    names.iter().any(|name| name == identity::NAME) && !names.contains(&name_of(number))
}

/// Returns true if the disk opens a file and makes a write durable. A read would prove nothing: the kernel may
/// answer it from its cache.
fn is_disk_there(stream: &mut Stream) -> bool {
    if stream.opener.disk.open(identity::NAME, false).is_err() {
        return false;
    }
    stream.active().and_then(Segment::confirm_last_commit).inspect_err(|error| stream.fail(error)).is_ok()
}

/// Begins the next segment, whose snapshot replaces the state in the damaged one. Returns false after a failure.
fn leave_damaged(stream: &mut Stream) -> bool {
    stream.is_doubtful = true;
    if stream.retry_at.is_some() {
        return false; // the next attempt to write begins a segment
    }
    stream.begin_next().inspect_err(|error| stream.fail(error)).is_ok()
}

/// Lets readers use the sound rows of a damaged segment.
fn use_index(stream: &mut Stream, number: u64, index: RowIndex) {
    let file = name_of(number);
    tracing::error!(file, hint = "replace the disk", "store file is corrupt; salvaging intact records");
    let about = stream.about(number, stream.ledger.range(number).start, None);
    let segment = Segment::of_index(about, index);
    stream.shared.segments.write().insert(number, Arc::new(segment));
    stream.shared.symptoms.lock().entry(number).or_default().is_corrupt = true;
    stream.shared.broken.lock().remove(&number);
    stream.suspects.entry(number).or_default();
    stream.remove_summary(number);
    // A disk that has damaged one file may have damaged this one.
    stream.mirror.renew(stream.now);
    Stats::add(&stream.shared.stats.damaged_files, 1);
    stream.shared.call();
}
