//! An index of the intact rows in a corrupt segment, which lets the store read the file without redb.
//!
//! The rows in a redb page are contiguous in the file. The index has one entry per such run, so it uses less than 1% of
//! the file's size.

use std::{
    collections::BTreeMap,
    io,
    ops::{ControlFlow, Range},
};

use redb::StorageBackend;

use crate::{
    format::{
        block::{self, Unpacker},
        record::{HEADER_BYTES, RowSeal, VerifiedRow},
    },
    limits::RUN_BYTES_MAX,
};

/// Intact rows that are contiguous in the file and have ascending sequence numbers.
#[derive(Debug, Clone, Copy)]
struct RowRun {
    first: u64,
    last: u64,
    /// The highest `last` of this run and all earlier ones. Runs overlap where redb has left stale copies of a page.
    reach: u64,
    offset: u64,
    len: u32,
}

/// A file's runs, in the order they were found.
#[derive(Debug, Default)]
pub(crate) struct RowRuns(Vec<RowRun>);

/// A file's intact rows. The default value represents a missing file.
#[derive(Debug, Default)]
pub(crate) struct RowIndex {
    file: Option<(Box<dyn StorageBackend>, RowSeal)>,
    /// Sorted by first row.
    runs: Vec<RowRun>,
}

impl RowRuns {
    /// Adds an intact row at the given file offset.
    pub(crate) fn add(&mut self, row: &VerifiedRow<'_>, offset: u64) {
        let first = block::first_sequence(row);
        let len = (HEADER_BYTES + row.body.len()) as u32;
        let is_continued = |run: &&mut RowRun| {
            run.offset + u64::from(run.len) == offset && run.last < first && run.len < RUN_BYTES_MAX
        };
        match self.0.last_mut().filter(is_continued) {
            Some(run) => {
                run.last = row.sequence;
                run.len += len;
            }
            None => self.0.push(RowRun { first, last: row.sequence, reach: 0, offset, len }),
        }
    }
}

impl RowIndex {
    pub(crate) fn new(file: Box<dyn StorageBackend>, seal: RowSeal, RowRuns(mut runs): RowRuns) -> Self {
        runs.sort_unstable_by_key(|run| run.first);
        let mut reach = 0;
        for run in &mut runs {
            reach = reach.max(run.last);
            run.reach = reach;
        }
        Self { file: Some((file, seal)), runs }
    }

    /// Returns the rows with these keys in ascending order, and an error for each run that is no longer readable.
    pub(crate) fn rows(&self, keys: Range<u64>) -> impl Iterator<Item = io::Result<(u64, Vec<u8>)>> {
        let Range { start, end } = keys;
        let from = self.runs.partition_point(|run| run.reach < start);
        let candidates = self.runs[from..].iter().take_while(move |run| run.first < end);
        let mut runs = candidates.filter(move |run| run.last >= start).peekable();
        let mut rows = BTreeMap::new();
        std::iter::from_fn(move || {
            // The next run may contain rows that sort before those already read.
            while let Some(run) = runs.next_if(|run| rows.first_key_value().is_none_or(|(key, _)| *key >= run.first)) {
                if let Err(error) = self.read(run, &keys, &mut rows) {
                    return Some(Err(error));
                }
            }
            rows.pop_first().map(Ok)
        })
    }

    /// Passes the rows with these keys to `take` in ascending order. Returns the key at which `take` broke out, if it
    /// did.
    pub(crate) fn scan(
        &self,
        keys: Range<u64>,
        mut take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> io::Result<Option<u64>> {
        for row in self.rows(keys) {
            let (key, row) = row?;
            if take(key, &row).is_break() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Returns the highest sequence number, or 0 if there are no rows.
    pub(crate) fn last_sequence(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.reach)
    }

    /// Returns the file's length in bytes.
    pub(crate) fn file_len(&self) -> u64 {
        self.file.as_ref().and_then(|(file, _)| file.len().ok()).unwrap_or(0)
    }

    fn read(&self, run: &RowRun, keys: &Range<u64>, rows: &mut BTreeMap<u64, Vec<u8>>) -> io::Result<()> {
        let Some((file, seal)) = &self.file else { return Ok(()) };
        let mut bytes = vec![0; run.len as usize];
        file.read(run.offset, &mut bytes)?;
        let mut unpacker = Unpacker::new(*seal);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            // The corruption has spread, so the file needs to be rescanned.
            let row = seal.read_prefix(rest).ok_or(io::ErrorKind::InvalidData)?;
            let (whole, after) = rest.split_at(HEADER_BYTES + row.body.len());
            if row.sequence >= keys.start && block::first_sequence(&row) < keys.end {
                let _ = unpacker.unpack(row.sequence, whole, keys, &mut |sequence, row| {
                    rows.insert(sequence, row.to_vec());
                    ControlFlow::Continue(())
                });
            }
            rest = after;
        }
        Ok(())
    }
}

impl Drop for RowIndex {
    fn drop(&mut self) {
        // Nothing was written.
        let _ = self.file.as_ref().map(|(file, _)| file.close());
    }
}
