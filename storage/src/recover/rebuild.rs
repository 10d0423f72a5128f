//! Rebuilds the state from the newest complete snapshot and all later deltas in the segments and journal.

use std::{collections::BTreeMap, sync::Arc};

use super::RecoveryReport;
use crate::{
    files::{
        journal::RowMap,
        salvage::{self, SalvagedFile},
        segment::{RecordTable, Segment, SegmentHeader},
    },
    format::record::{RowKind, RowSeal, VerifiedRow},
    state::StoreState,
};

/// `found` holds the rows from files that failed to open, and from the backup copy.
pub(crate) fn rebuild(
    opened: &BTreeMap<u64, Arc<Segment>>,
    found: &[&SalvagedFile],
    tail: &RowMap,
    seal: RowSeal,
    report: &mut RecoveryReport,
) -> StoreState {
    let (base, snapshot) = newest_snapshot(opened, found, report);
    let mut replay = DeltaReplay::default();
    report.damaged += u64::from(!replay.state.apply_all(&snapshot));
    let others = found.iter().map(|file| file.rows(base)).chain([salvage::rows_of(tail, base)]);
    let mut salvaged = salvage::merge(others.collect()).peekable();
    let is_wanted = |segment: &&Arc<Segment>| matches!(segment.last(), Ok(Some((last, _))) if last >= base);
    for segment in opened.values().filter(is_wanted) {
        // Rows at or after the next segment's base belong to a failed commit. The valid part is in the next segment.
        let end = opened.range(segment.about.number + 1..).next().map_or(u64::MAX, |(_, next)| next.about.base);
        let scanned = segment.scan_all(RecordTable::Stream, base..end, |sequence, bytes| {
            while let Some((before, row)) = salvaged.next_if(|(key, _)| *key < sequence) {
                replay.take(seal.read(&row, before));
            }
            // Salvage may have found the same row in a copy of the file. Use the copy if the row itself is corrupt.
            let twin = salvaged.next_if(|(key, _)| *key == sequence);
            replay
                .take(seal.read(bytes, sequence).or_else(|| twin.as_ref().and_then(|(key, row)| seal.read(row, *key))));
        });
        if let Err(error) = scanned {
            tracing::error!(
                segment = segment.about.number,
                %error,
                "failed to read segment; skipping the remaining rows"
            );
            report.damaged += 1;
        }
    }
    for (sequence, row) in salvaged {
        replay.take(seal.read(&row, sequence));
    }
    report.damaged += replay.undecoded;
    replay.state
}

/// Returns the newest complete snapshot, and the sequence number at which the deltas that follow it start.
fn newest_snapshot(
    opened: &BTreeMap<u64, Arc<Segment>>,
    found: &[&SalvagedFile],
    report: &mut RecoveryReport,
) -> (u64, Vec<u8>) {
    enum From<'a> {
        Opened(&'a Segment),
        Salvaged(&'a SalvagedFile),
    }
    let from_opened = opened.values().map(|segment| (&segment.about, From::Opened(segment)));
    let from_salvaged = found.iter().filter_map(|file| Some((file.about.as_ref()?, From::Salvaged(file))));
    let mut all: Vec<(&SegmentHeader, From<'_>)> =
        from_opened.chain(from_salvaged).filter(|(about, _)| about.parts.is_some()).collect();
    // Two segments have the same base if there was no checkpoint between them. The later one has the newer snapshot.
    all.sort_by_key(|(about, _)| std::cmp::Reverse((about.base, about.number)));
    for (about, from) in all {
        let snapshot = match from {
            From::Opened(segment) => segment.snapshot().ok().flatten(),
            From::Salvaged(file) => file.snapshot(),
        };
        match snapshot {
            Some(parts) => return (about.base, parts.concat()),
            None => report.damaged += 1,
        }
    }
    (0, Vec::new())
}

#[derive(Default)]
struct DeltaReplay {
    state: StoreState,
    /// The parts collected so far of a multi-row delta, and the next part's sequence number.
    parts: Vec<u8>,
    next: u64,
    undecoded: u64,
}

impl DeltaReplay {
    fn take(&mut self, row: Option<VerifiedRow<'_>>) {
        let Some(row) = row else { return self.parts.clear() };
        if row.sequence != self.next {
            self.parts.clear();
        }
        match row.kind {
            RowKind::More => {
                self.parts.extend_from_slice(row.body);
                self.next = row.sequence + 1;
            }
            RowKind::Delta => {
                self.parts.extend_from_slice(row.body);
                self.undecoded += u64::from(!self.state.apply_all(&self.parts));
                self.parts.clear();
            }
            _ => self.parts.clear(),
        }
    }
}
