//! Knowledge of a feed that outlives its process, so that a node that restarts brings back no deleted value.
//!
//! Marks cannot tell that: a node that starts writes its saved rows again, under new marks. Stamps stay, and the stamps
//! of one writer ascend. A feed that has had all rows of a writer up to some time, and lacks one of them now, therefore
//! knows that the row was deleted.
//!
//! The feed draws that conclusion only if the other node has missed a deletion that is forgotten. In all other cases,
//! the local disk has more likely lost the row, and the other node's copy is welcome.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;

use crate::id::Stamp;

/// Upper half of the identifier of the node in a stamp. The lower half also counts.
pub type Writer = u32;

/// Times by writer.
pub type WriterTimes = BTreeMap<Writer, ClusterTime>;

/// History of one writer, as the host saves it and as other nodes get it.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SavedWriter {
    /// The writer.
    #[prost(fixed32, tag = "1")]
    pub writer: Writer,
    /// Time up to which the feed has had all rows of the writer.
    #[prost(uint64, tag = "2")]
    pub had_cluster_ms: u64,
    /// Time of the writer's latest deletion that the feed has forgotten.
    #[prost(uint64, tag = "3")]
    pub forgotten_cluster_ms: u64,
}

impl SavedWriter {
    const fn had(self) -> ClusterTime {
        ClusterTime::from_ms(self.had_cluster_ms)
    }

    const fn forgotten(self) -> ClusterTime {
        ClusterTime::from_ms(self.forgotten_cluster_ms)
    }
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
        raise(&mut self.had, writer(stamp), stamp.time);
    }

    /// Records that the feed has all rows of another feed, which has this history.
    pub(super) fn handle_all_rows(&mut self, theirs: &[SavedWriter]) {
        for saved in theirs {
            raise(&mut self.had, saved.writer, saved.had());
            // Until its restored rows are judged, the node still counts as one that has missed these deletions.
            if self.restored.is_empty() && saved.forgotten() > time_of(&self.forgotten, saved.writer) {
                raise(&mut self.forgotten, saved.writer, saved.forgotten());
                self.is_unsaved = true;
            }
        }
    }

    pub(super) fn handle_forgotten(&mut self, deletion: Stamp) {
        raise(&mut self.forgotten, writer(deletion), deletion.time);
        self.is_unsaved = true;
    }

    /// Records a row that the start of the process has found.
    pub(super) fn handle_restored(&mut self, stamp: Stamp) {
        raise(&mut self.restored, writer(stamp), stamp.time);
    }

    pub(super) fn restore(&mut self, saved: SavedWriter) {
        raise(&mut self.had, saved.writer, saved.had());
        raise(&mut self.forgotten, saved.writer, saved.forgotten());
        raise(&mut self.restored, saved.writer, saved.had().max(saved.forgotten()));
    }

    /// Returns the entries for the store if a deletion was forgotten since the last call.
    pub(super) fn take_unsaved(&mut self) -> Vec<SavedWriter> {
        if std::mem::take(&mut self.is_unsaved) { self.writers() } else { Vec::new() }
    }

    pub(super) fn writers(&self) -> Vec<SavedWriter> {
        let saved = |writer: &Writer| SavedWriter {
            writer: *writer,
            had_cluster_ms: time_of(&self.had, *writer).as_ms(),
            forgotten_cluster_ms: time_of(&self.forgotten, *writer).as_ms(),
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
        let has_missed_deletion = self.forgotten.iter().any(|(writer, time)| *time > time_of(restored, *writer));
        let may_be_forgotten = self.forgotten.values().any(|time| *time >= stamp.time);
        // A node that has started with an old time gives its new rows old stamps. They are not among the restored ones.
        covers(restored, stamp) && covers(&self.had, stamp) && has_missed_deletion && may_be_forgotten
    }
}

const fn writer(stamp: Stamp) -> Writer {
    (stamp.node.0 >> Writer::BITS) as Writer
}

fn covers(times: &WriterTimes, stamp: Stamp) -> bool {
    times.get(&writer(stamp)).is_some_and(|time| stamp.time <= *time)
}

fn time_of(times: &WriterTimes, writer: Writer) -> ClusterTime {
    times.get(&writer).copied().unwrap_or_default()
}

fn raise(times: &mut WriterTimes, writer: Writer, time: ClusterTime) {
    let known = times.entry(writer).or_default();
    *known = time.max(*known);
}
