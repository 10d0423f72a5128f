//! The `STATE` file: a backup copy of the state, so that a bad page or missing segment never loses a queue or an entry.
//!
//! The file is a sequence of rows: the description, the parts of a snapshot, and the deltas since then. It only
//! receives durable changes, and with a delay. Startup only uses it if the other files are corrupt, and no segment
//! later than the one in its description has a complete snapshot.

use std::{io, time::Instant};

use super::{
    salvage::{SalvagedFile, salvage},
    segment::{SegmentHeader, SegmentOpener, snapshot_body},
};
use crate::{
    commit::{draft::Draft, prepared::PreparedCommit},
    disk,
    format::{change::StoreChange, record::RowKind},
    limits::{MIRROR_BATCH_BYTES, MIRROR_BURST, MIRROR_DELAY, MIRROR_DELTAS_BYTES, MIRROR_INTERVAL},
    state::StoreState,
    stats::Cause,
};

pub(crate) const NAME: &str = "STATE";

const UNFINISHED: &str = "STATE.new";

/// Tracks how up to date the backup copy is.
#[derive(Debug)]
pub(crate) struct Mirror {
    /// Lengths of the file's contents, or `None` if it must be rewritten from a snapshot.
    written: Option<MirrorLengths>,
    /// Delta rows not yet written to the file.
    unwritten: Vec<u8>,
    /// The last sequence number committed so far.
    covered: u64,
    /// When the next write is due, or `None` if it can wait.
    pub(crate) due_at: Option<Instant>,
    /// When a full burst of writes is allowed again.
    refilled_at: Instant,
}

#[derive(Debug, Clone, Copy)]
struct MirrorLengths {
    snapshot: u64,
    deltas: u64,
}

/// Returns the file's intact rows, or none if it is missing or unreadable.
pub(crate) fn read(opener: &SegmentOpener) -> SalvagedFile {
    opener.disk.open(NAME, false).and_then(|file| salvage(file, opener.salt)).unwrap_or_default()
}

/// How urgently changes need to reach the backup copy, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MirrorUrgency {
    /// The changes only mark messages as settled, so losing them just causes redelivery.
    WithOthers,
    /// The changes overwrite existing entries, which some owners do in every commit.
    InTime,
    /// The changes add or remove queues or entries.
    Soon,
}

impl MirrorUrgency {
    /// Returns the highest urgency among drafts that have not been applied to the state yet.
    pub(crate) fn of(drafts: &[Draft], state: &StoreState) -> Self {
        let change_urgency = |change: &StoreChange| match change {
            StoreChange::Put { queue, key, .. }
                if state.queue(*queue).is_some_and(|queue| queue.entries.get(key).is_some()) =>
            {
                Self::InTime
            }
            StoreChange::Define { .. }
            | StoreChange::Drop(_)
            | StoreChange::Put { .. }
            | StoreChange::Remove { .. } => Self::Soon,
            _ => Self::WithOthers,
        };
        drafts.iter().flat_map(|draft| &draft.changes).map(change_urgency).max().unwrap_or(Self::WithOthers)
    }
}

impl Mirror {
    /// Starts after the commit that ends at sequence number `covered`. The previous process's file may be behind.
    pub(crate) fn new(covered: u64, now: Instant) -> Self {
        Self { written: None, unwritten: Vec::new(), covered, due_at: Some(now + MIRROR_DELAY), refilled_at: now }
    }

    /// Buffers the deltas of a successful commit.
    pub(crate) fn add(&mut self, prepared: &PreparedCommit, need: MirrorUrgency, now: Instant) {
        if prepared.is_empty() {
            return;
        }
        self.covered = prepared.next - 1;
        if self.written.is_none() {
            return;
        }
        prepared.delta_rows().for_each(|row| self.unwritten.extend_from_slice(row));
        if self.unwritten.len() >= MIRROR_BATCH_BYTES {
            self.due_at = Some(now);
        } else if need == MirrorUrgency::Soon {
            self.schedule(now);
        } else if need == MirrorUrgency::InTime {
            self.due_at.get_or_insert(now + MIRROR_INTERVAL);
        }
    }

    /// Makes the next write rewrite the file, because it is missing changes or may be corrupt.
    pub(crate) fn renew(&mut self, now: Instant) {
        self.written = None;
        self.unwritten = Vec::new();
        self.schedule(now);
    }

    /// Rewrites the file immediately, because a segment with a newer snapshot has made it obsolete.
    pub(crate) fn follow_rotation(&mut self, now: Instant) {
        self.due_at = Some(now);
        self.renew(now);
    }

    /// Schedules a write. The first few after a quiet period happen promptly, and later ones are rate-limited.
    fn schedule(&mut self, now: Instant) {
        let wait = self.refilled_at.saturating_duration_since(now).saturating_sub(MIRROR_INTERVAL * MIRROR_BURST);
        let due_at = now + wait.max(MIRROR_DELAY);
        if self.due_at.is_some_and(|planned| planned <= due_at) {
            return;
        }
        self.due_at = Some(due_at);
        self.refilled_at = self.refilled_at.max(now) + MIRROR_INTERVAL;
    }

    /// Brings the file up to date with a durable state. `about` describes the active segment. A failure only affects
    /// the copy, and the write is retried later.
    pub(crate) fn write(&mut self, opener: &SegmentOpener, state: &StoreState, about: &SegmentHeader, now: Instant) {
        opener.stats.set_cause(Cause::Checkpoints);
        self.due_at = None;
        let deltas = std::mem::take(&mut self.unwritten);
        let has_capacity =
            |file: &MirrorLengths| file.deltas + deltas.len() as u64 <= file.snapshot.max(MIRROR_DELTAS_BYTES);
        let written = match self.written.filter(has_capacity) {
            Some(file) if deltas.is_empty() => Ok(file),
            Some(file) => append(opener, file, &deltas),
            None => replace(opener, state, &SegmentHeader { base: self.covered + 1, ..*about }),
        };
        match written {
            Ok(file) => self.written = Some(file),
            Err(error) => {
                tracing::debug!(%error, "failed to write backup copy of store state");
                disk::remove(&*opener.disk, UNFINISHED);
                self.renew(now);
            }
        }
    }
}

fn append(opener: &SegmentOpener, file: MirrorLengths, deltas: &[u8]) -> io::Result<MirrorLengths> {
    let handle = opener.disk.open(NAME, false)?;
    handle.write(file.snapshot + file.deltas, deltas)?;
    opener.stats.count_written(deltas.len() as u64);
    handle.sync_data()?;
    handle.close()?;
    Ok(MirrorLengths { deltas: file.deltas + deltas.len() as u64, ..file })
}

fn replace(opener: &SegmentOpener, state: &StoreState, about: &SegmentHeader) -> io::Result<MirrorLengths> {
    let snapshot = state.snapshot();
    let about = SegmentHeader { parts: Some(snapshot.len() as u32), ..*about };
    let seal = opener.seal();
    let part_row = |(part, body): (u32, &Vec<u8>)| seal.row(RowKind::Snapshot, about.base, &snapshot_body(part, body));
    let about_row = seal.row(RowKind::About, about.base, &about.encode());

    let file = opener.disk.open(UNFINISHED, true)?;
    file.set_len(0)?;
    let mut len = 0;
    for row in std::iter::once(about_row).chain((1..).zip(&snapshot).map(part_row)) {
        file.write(len, &row)?;
        len += row.len() as u64;
    }
    opener.stats.count_written(len);
    file.sync_data()?;
    file.close()?;
    opener.disk.rename(UNFINISHED, NAME)?;
    opener.disk.sync()?;
    Ok(MirrorLengths { snapshot: len, deltas: 0 })
}
