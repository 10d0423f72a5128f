//! Rescues, in small batches at startup, the live records that exist only in files that failed to open.

use std::{collections::BTreeMap, iter::Peekable, ops::ControlFlow, sync::Arc};

use primer_sets::RangeSet;

use crate::{
    files::{
        salvage::{self, SalvagedFile, SortedRows},
        segment::{ALL, RecordTable, Segment},
    },
    format::{cost::row_cost, message::chunk_count},
    limits::CLEAN_BYTES,
    state::{StoreState, is_wanted},
};

/// Complete records for one commit.
#[derive(Debug, Default)]
pub(crate) struct RescuedCommit {
    pub(crate) rows: Vec<(u64, Vec<u8>)>,
    /// Upper bound on the file space that the rows occupy, in bytes.
    pub(crate) cost: u64,
}

/// An iterator over the batches.
pub(crate) struct Rescue<'f> {
    rows: Peekable<SortedRows<'f>>,
    state: StoreState,
    /// The segments that opened successfully.
    intact: Vec<Arc<Segment>>,
    /// Rows that cleaning has moved to those segments. `None` until a record is found.
    kept: Option<RangeSet>,
}

impl<'f> Rescue<'f> {
    pub(crate) fn new(
        files: impl Iterator<Item = &'f SalvagedFile>,
        intact: &BTreeMap<u64, Arc<Segment>>,
        state: &StoreState,
    ) -> Self {
        let rows = salvage::merge(files.map(|file| file.rows(0)).collect()).peekable();
        Self { rows, state: state.clone(), intact: intact.values().cloned().collect(), kept: None }
    }

    /// Returns true if an intact segment has an intact row with this sequence number.
    fn is_safe(&mut self, sequence: u64) -> bool {
        if self.kept.get_or_insert_with(|| kept_rows(&self.intact)).contains(sequence) {
            return true;
        }
        let Some(home) = self.intact.iter().rfind(|segment| segment.about.base <= sequence) else { return false };
        let mut found = false;
        let read = home.scan(RecordTable::Stream, sequence..sequence + 1, |_, row| {
            found = home.seal.read(row, sequence).is_some();
            ControlFlow::Break(())
        });
        found && read.is_ok()
    }
}

impl Iterator for Rescue<'_> {
    type Item = RescuedCommit;

    fn next(&mut self) -> Option<RescuedCommit> {
        let mut batch = RescuedCommit::default();
        while batch.cost < CLEAN_BYTES as u64
            && let Some((sequence, head)) = self.rows.next()
        {
            if !is_wanted(&head, &self.state) || self.is_safe(sequence) {
                continue;
            }
            let chunks = chunk_count(&head);
            let mut record = vec![(sequence, head)];
            record.extend(std::iter::from_fn(|| self.rows.next_if(|(key, _)| *key <= sequence + u64::from(chunks))));
            if record.len() > chunks.into() {
                batch.cost += record.iter().map(|(_, row)| row_cost(row.len())).sum::<u64>();
                batch.rows.append(&mut record);
            }
        }
        (!batch.rows.is_empty()).then_some(batch)
    }
}

fn kept_rows(segments: &[Arc<Segment>]) -> RangeSet {
    let mut kept = RangeSet::default();
    for segment in segments {
        // An error only means that a record is saved a second time.
        let _ = segment.scan_all(RecordTable::Kept, ALL, |sequence, row| {
            if segment.seal.read(row, sequence).is_some() {
                kept.insert(sequence, sequence);
            }
        });
    }
    kept
}
