//! Knowledge of a feed that outlives its process, so that a node that restarts brings back no deleted value.
//!
//! Marks cannot tell that: a node that starts writes its saved rows again, under new marks. Stamps stay, and the stamps
//! of one writer ascend. A feed that has had all rows of a writer up to some time, and lacks one of them now, therefore
//! knows that the row was deleted.
//!
//! The feed draws that conclusion only if the other node has missed a deletion that is forgotten. In all other cases,
//! the local disk has more likely lost the row, and the other node's copy is welcome.

use std::collections::BTreeMap;

use crate::id::Stamp;

/// Upper half of the identifier of the node in a stamp. The lower half also counts.
pub type Writer = u32;

/// Cluster times in milliseconds, by writer.
pub type WriterTimes = BTreeMap<Writer, u64>;

/// History of one writer, as the host saves it and as other nodes get it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SavedWriter {
    /// The writer.
    #[prost(fixed32, tag = "1")]
    pub writer: Writer,
    /// Time up to which the feed has had all rows of the writer.
    #[prost(uint64, tag = "2")]
    pub had_ms: u64,
    /// Time of the writer's latest deletion that the feed has forgotten.
    #[prost(uint64, tag = "3")]
    pub forgotten_ms: u64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct History {
    /// Times up to which the feed has had all rows.
    had: WriterTimes,
    /// Times of the latest forgotten deletions.
    forgotten: WriterTimes,
    /// Times of the latest rows that the start of this process has found. Empty once the node has caught up.
    pub(super) restored: WriterTimes,
    pub(super) is_unsaved: bool,
}

impl History {
    /// Records that the feed has all rows of a writer up to this one.
    pub(super) fn handle_row(&mut self, stamp: Stamp) {
        raise(&mut self.had, writer(stamp), stamp.unix_ms);
    }

    /// Records that the feed has all rows of another feed, which has this history.
    pub(super) fn handle_all_rows(&mut self, theirs: &[SavedWriter]) {
        for SavedWriter { writer, had_ms, forgotten_ms } in theirs.iter().copied() {
            raise(&mut self.had, writer, had_ms);
            // Until its restored rows are judged, the node still counts as one that has missed these deletions.
            if self.restored.is_empty() && forgotten_ms > time_of(&self.forgotten, writer) {
                raise(&mut self.forgotten, writer, forgotten_ms);
                self.is_unsaved = true;
            }
        }
    }

    pub(super) fn handle_forgotten(&mut self, deletion: Stamp) {
        raise(&mut self.forgotten, writer(deletion), deletion.unix_ms);
        self.is_unsaved = true;
    }

    /// Records a row that the start of the process has found.
    pub(super) fn handle_restored(&mut self, stamp: Stamp) {
        raise(&mut self.restored, writer(stamp), stamp.unix_ms);
    }

    pub(super) fn restore(&mut self, SavedWriter { writer, had_ms, forgotten_ms }: SavedWriter) {
        raise(&mut self.had, writer, had_ms);
        raise(&mut self.forgotten, writer, forgotten_ms);
        raise(&mut self.restored, writer, had_ms.max(forgotten_ms));
    }

    /// Returns the entries for the store if a deletion was forgotten since the last call.
    pub(super) fn take_unsaved(&mut self) -> Vec<SavedWriter> {
        if std::mem::take(&mut self.is_unsaved) { self.writers() } else { Vec::new() }
    }

    pub(super) fn writers(&self) -> Vec<SavedWriter> {
        let saved = |writer: &Writer| SavedWriter {
            writer: *writer,
            had_ms: time_of(&self.had, *writer),
            forgotten_ms: time_of(&self.forgotten, *writer),
        };
        self.had
            .keys()
            .chain(self.forgotten.keys().filter(|writer| !self.had.contains_key(writer)))
            .map(saved)
            .collect()
    }

    /// Returns true if a row with this stamp may be one that the start of this process has found.
    pub(super) fn is_restored(&self, stamp: Stamp) -> bool {
        covers(&self.restored, stamp)
    }

    /// Returns true if a value that the feed lacks was deleted. Its sender has started with the rows up to `restored`.
    pub(super) fn was_deleted(&self, stamp: Stamp, restored: &WriterTimes) -> bool {
        let has_missed_deletion = self.forgotten.iter().any(|(writer, ms)| *ms > time_of(restored, *writer));
        let may_be_forgotten = self.forgotten.values().any(|ms| *ms >= stamp.unix_ms);
        // A node that has started with an old time gives its new rows old stamps. They are not among the restored ones.
        covers(restored, stamp) && covers(&self.had, stamp) && has_missed_deletion && may_be_forgotten
    }
}

const fn writer(stamp: Stamp) -> Writer {
    (stamp.node.0 >> Writer::BITS) as Writer
}

fn covers(times: &WriterTimes, stamp: Stamp) -> bool {
    times.get(&writer(stamp)).is_some_and(|ms| stamp.unix_ms <= *ms)
}

fn time_of(times: &WriterTimes, writer: Writer) -> u64 {
    times.get(&writer).copied().unwrap_or(0)
}

fn raise(times: &mut WriterTimes, writer: Writer, ms: u64) {
    let known = times.entry(writer).or_insert(0);
    *known = ms.max(*known);
}
