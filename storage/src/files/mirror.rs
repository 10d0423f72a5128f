//! The file `STATE`: a second copy of the state, so that no bad page and no missing segment costs a queue or an entry.
//!
//! The file has rows, one after another: the description, the parts of a snapshot, and the deltas since then. It gets
//! only durable changes, and gets them late. A start uses it only if the other files are damaged, and if no later
//! segment than the one in its description has a whole snapshot.

use std::{io, time::Instant};

use super::{
    salvage::{Salvaged, salvage},
    segment::{About, Opener, snapshot_body},
};
use crate::{
    commit::{draft::Draft, prepared::Prepared},
    disk,
    format::{change::Change, record::Kind},
    limits::{MIRROR_BATCH_BYTES, MIRROR_BURST, MIRROR_DELAY, MIRROR_DELTAS_BYTES, MIRROR_INTERVAL},
    state::StoreState,
    stats::Cause,
};

/// Name of the file.
pub(crate) const NAME: &str = "STATE";

const UNFINISHED: &str = "STATE.new";

/// Progress of the second copy.
#[derive(Debug)]
pub(crate) struct Mirror {
    /// Lengths in the file; `None` if the file has to begin anew with a snapshot.
    written: Option<Lengths>,
    /// Delta rows that the file lacks.
    unwritten: Vec<u8>,
    /// Last sequence number of the commits so far.
    covered: u64,
    /// Time of the next write; `None` while that can wait.
    pub(crate) due_at: Option<Instant>,
    /// Time from which a whole burst of writes is allowed again.
    rested_at: Instant,
}

#[derive(Debug, Clone, Copy)]
struct Lengths {
    snapshot: u64,
    deltas: u64,
}

/// Returns the sound rows of the file. A file that is missing or cannot be read has none.
pub(crate) fn read(opener: &Opener) -> Salvaged {
    opener.disk.open(NAME, false).and_then(|file| salvage(file, opener.salt)).unwrap_or_default()
}

/// Need of some changes for their second copy, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Need {
    /// They only say which messages are done, and their loss repeats messages.
    WithOthers,
    /// They replace the values of entries, which some owners do in every commit.
    InTime,
    /// They add or remove queues or entries.
    Soon,
}

impl Need {
    /// Returns the greatest need among drafts that are not applied to the state yet.
    pub(crate) fn of(drafts: &[Draft], state: &StoreState) -> Self {
        let of_change = |change: &Change| match change {
            Change::Put { queue, key, .. }
                if state.queue(*queue).is_some_and(|queue| queue.entries.get(key).is_some()) =>
            {
                Self::InTime
            }
            Change::Define { .. } | Change::Drop(_) | Change::Put { .. } | Change::Remove { .. } => Self::Soon,
            _ => Self::WithOthers,
        };
        drafts.iter().flat_map(|draft| &draft.changes).map(of_change).max().unwrap_or(Self::WithOthers)
    }
}

impl Mirror {
    /// Begins after the commit that ends with the sequence number `covered`. The file of the last process may lag.
    pub(crate) fn new(covered: u64, now: Instant) -> Self {
        Self { written: None, unwritten: Vec::new(), covered, due_at: Some(now + MIRROR_DELAY), rested_at: now }
    }

    /// Takes the deltas of a commit that has succeeded.
    pub(crate) fn add(&mut self, prepared: &Prepared, need: Need, now: Instant) {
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
        } else if need == Need::Soon {
            self.schedule(now);
        } else if need == Need::InTime {
            self.due_at.get_or_insert(now + MIRROR_INTERVAL);
        }
    }

    /// Lets the next write begin the file anew, because the file lacks changes or may be damaged.
    pub(crate) fn renew(&mut self, now: Instant) {
        self.written = None;
        self.unwritten = Vec::new();
        self.schedule(now);
    }

    /// Begins the file anew at once, because a segment with a newer snapshot has made it obsolete.
    pub(crate) fn follow_rotation(&mut self, now: Instant) {
        self.due_at = Some(now);
        self.renew(now);
    }

    /// Plans a write. The first ones after a quiet time come soon, and further ones keep an interval.
    fn schedule(&mut self, now: Instant) {
        let wait = self.rested_at.saturating_duration_since(now).saturating_sub(MIRROR_INTERVAL * MIRROR_BURST);
        let due_at = now + wait.max(MIRROR_DELAY);
        if self.due_at.is_some_and(|planned| planned <= due_at) {
            return;
        }
        self.due_at = Some(due_at);
        self.rested_at = self.rested_at.max(now) + MIRROR_INTERVAL;
    }

    /// Brings the file up to date with a durable state. `about` describes the active segment. A failure
    /// costs nothing but the copy, and the write is repeated later.
    pub(crate) fn write(&mut self, opener: &Opener, state: &StoreState, about: &About, now: Instant) {
        opener.stats.set_cause(Cause::Checkpoints);
        self.due_at = None;
        let deltas = std::mem::take(&mut self.unwritten);
        let has_room = |file: &Lengths| file.deltas + deltas.len() as u64 <= file.snapshot.max(MIRROR_DELTAS_BYTES);
        let written = match self.written.filter(has_room) {
            Some(file) if deltas.is_empty() => Ok(file),
            Some(file) => append(opener, file, &deltas),
            None => replace(opener, state, &About { base: self.covered + 1, ..*about }),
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

fn append(opener: &Opener, file: Lengths, deltas: &[u8]) -> io::Result<Lengths> {
    let handle = opener.disk.open(NAME, false)?;
    handle.write(file.snapshot + file.deltas, deltas)?;
    opener.stats.count_written(deltas.len() as u64);
    handle.sync_data()?;
    handle.close()?;
    Ok(Lengths { deltas: file.deltas + deltas.len() as u64, ..file })
}

fn replace(opener: &Opener, state: &StoreState, about: &About) -> io::Result<Lengths> {
    let snapshot = state.snapshot();
    let about = About { parts: Some(snapshot.len() as u32), ..*about };
    let seal = opener.seal();
    let part_row = |(part, body): (u32, &Vec<u8>)| seal.row(Kind::Snapshot, about.base, &snapshot_body(part, body));
    let about_row = seal.row(Kind::About, about.base, &about.encode());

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
    Ok(Lengths { snapshot: len, deltas: 0 })
}
