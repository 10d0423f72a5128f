//! Feed state that survives a restart, so that a restarted node does not resurrect deleted values.
//!
//! Marks cannot detect this, because a node rewrites its saved rows under new marks at startup. Stamps, however, are
//! preserved, and each writer's stamps increase. If a feed once had all of a writer's rows up to some time and is now
//! missing one of them, it knows that the row was deleted.
//!
//! The feed only draws that conclusion if the other node missed a deletion that has since been forgotten. Otherwise, it
//! is more likely that the local disk lost the row, and the other node's copy is accepted.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;

use crate::id::Stamp;

/// The upper half of the node ID in a stamp. The lower half doubles as a counter.
pub type WriterId = u32;

/// A time for each writer.
pub type WriterTimes = BTreeMap<WriterId, ClusterTime>;

/// One writer's history, as saved by the host and sent to other nodes.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct SavedWriter {
    /// The writer that this history belongs to.
    #[prost(fixed32, tag = "1")]
    pub writer: WriterId,
    /// The time up to which the feed has had all of the writer's rows.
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
pub(super) struct WriterHistory {
    /// For each writer, the time up to which the feed has had all rows.
    had: WriterTimes,
    /// For each writer, the time of the latest forgotten deletion.
    forgotten: WriterTimes,
    /// Times of the latest rows found at startup. Empty once the node has caught up.
    pub(super) restored: WriterTimes,
    pub(super) is_unsaved: bool,
}

impl WriterHistory {
    /// Records that the feed has all of a writer's rows up to this one.
    pub(super) fn handle_row(&mut self, stamp: Stamp) {
        raise(&mut self.had, writer(stamp), stamp.time);
    }

    /// Records that the feed has all rows from another feed, whose history is `theirs`.
    pub(super) fn handle_all_rows(&mut self, theirs: &[SavedWriter]) {
        for saved in theirs {
            raise(&mut self.had, saved.writer, saved.had());
            // Until its restored rows have been checked, the node is still treated as having missed these deletions.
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

    /// Records a row found at startup.
    pub(super) fn handle_restored(&mut self, stamp: Stamp) {
        raise(&mut self.restored, writer(stamp), stamp.time);
    }

    pub(super) fn restore(&mut self, saved: SavedWriter) {
        raise(&mut self.had, saved.writer, saved.had());
        raise(&mut self.forgotten, saved.writer, saved.forgotten());
        raise(&mut self.restored, saved.writer, saved.had().max(saved.forgotten()));
    }

    /// Returns the entries to persist if a deletion has been forgotten since the last call.
    pub(super) fn take_unsaved(&mut self) -> Vec<SavedWriter> {
        if std::mem::take(&mut self.is_unsaved) { self.writers() } else { Vec::new() }
    }

    pub(super) fn writers(&self) -> Vec<SavedWriter> {
        let saved = |writer: &WriterId| SavedWriter {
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

    /// Returns true if a row with this stamp may have been found at startup.
    pub(super) fn is_restored(&self, stamp: Stamp) -> bool {
        covers(&self.restored, stamp)
    }

    /// Returns true if a value that the feed is missing was deleted. Its sender started with the rows up to `restored`.
    pub(super) fn was_deleted(&self, stamp: Stamp, restored: &WriterTimes) -> bool {
        let has_missed_deletion = self.forgotten.iter().any(|(writer, time)| *time > time_of(restored, *writer));
        let may_be_forgotten = self.forgotten.values().any(|time| *time >= stamp.time);
        // A node that started with an old time gives its new rows old stamps. Those rows are not among the restored
        // ones.
        covers(restored, stamp) && covers(&self.had, stamp) && has_missed_deletion && may_be_forgotten
    }
}

const fn writer(stamp: Stamp) -> WriterId {
    (stamp.node.0 >> WriterId::BITS) as WriterId
}

fn covers(times: &WriterTimes, stamp: Stamp) -> bool {
    times.get(&writer(stamp)).is_some_and(|time| stamp.time <= *time)
}

fn time_of(times: &WriterTimes, writer: WriterId) -> ClusterTime {
    times.get(&writer).copied().unwrap_or_default()
}

fn raise(times: &mut WriterTimes, writer: WriterId, time: ClusterTime) {
    let known = times.entry(writer).or_default();
    *known = time.max(*known);
}
