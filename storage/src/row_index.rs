//! Index of the sound rows in a damaged segment, by which a running store reads that file without redb.
//!
//! The rows of a page of redb follow each other in the file. The index has one entry for each such run, and so takes
//! less than a hundredth of the file's length.

use std::{
    collections::BTreeMap,
    io,
    ops::{ControlFlow, Range},
};

use redb::StorageBackend;

use crate::{
    intervals::Intervals,
    limits::{PAGE_BYTES, RUN_BYTES_MAX, UNREADABLE_SHARE},
    record::{HEADER_BYTES, Kind, Seal},
    salvage::walk_window,
};

/// Sound rows that follow each other in the file, with ascending sequence numbers.
#[derive(Debug, Clone, Copy)]
struct Run {
    first: u64,
    last: u64,
    /// Highest `last` of this run and of all before it. Runs overlap where redb has left older copies of a page.
    reach: u64,
    offset: u64,
    len: u32,
}

/// Search for the sound rows of a file.
#[derive(Debug)]
pub(crate) struct Search {
    file: Box<dyn StorageBackend>,
    seal: Seal,
    /// Offset of the next window.
    at: u64,
    runs: Vec<Run>,
    /// Offsets of the pages that could not be read.
    unreadable: Vec<u64>,
}

/// Sound rows of a file. The default is that of a file that is gone.
#[derive(Debug, Default)]
pub(crate) struct RowIndex {
    file: Option<(Box<dyn StorageBackend>, Seal)>,
    /// In ascending order of their first rows.
    runs: Vec<Run>,
}

impl Search {
    pub(crate) const fn new(file: Box<dyn StorageBackend>, seal: Seal) -> Self {
        Self { file, seal, at: 0, runs: Vec::new(), unreadable: Vec::new() }
    }

    /// Reads the next window of the file. Returns true at the end.
    ///
    /// # Errors
    /// Fails if the errors of the disk are not those of a few bad pages. The rows may then be readable later.
    pub(crate) fn step(&mut self) -> io::Result<bool> {
        let len = self.file.len()?;
        let Self { file, seal, at, runs, unreadable } = self;
        *at = walk_window(&**file, *at..len, unreadable, |offset, bytes| {
            let row = seal.read_prefix(bytes)?;
            let row_len = HEADER_BYTES + row.body.len();
            if !matches!(row.kind, Kind::About | Kind::Snapshot) {
                add_row(runs, row.sequence, offset, row_len as u32);
            }
            Some(row_len)
        });
        if self.unreadable.len() as u64 > len / PAGE_BYTES / UNREADABLE_SHARE {
            return Err(io::Error::other("the disk reads too little of the file"));
        }
        Ok(self.at >= len)
    }

    /// Returns true if the disk cannot read some pages of the file.
    pub(crate) const fn has_bad_pages(&self) -> bool {
        !self.unreadable.is_empty()
    }

    /// Returns true if none of these pages can be read at a further attempt.
    pub(crate) fn are_pages_still_bad(&self) -> bool {
        self.unreadable.iter().all(|page| self.file.read(*page, &mut [0]).is_err())
    }

    pub(crate) fn into_index(self) -> RowIndex {
        let Self { file, seal, mut runs, .. } = self;
        runs.sort_unstable_by_key(|run| run.first);
        let mut reach = 0;
        for run in &mut runs {
            reach = reach.max(run.last);
            run.reach = reach;
        }
        RowIndex { file: Some((file, seal)), runs }
    }
}

fn add_row(runs: &mut Vec<Run>, sequence: u64, offset: u64, len: u32) {
    let is_continued =
        |run: &&mut Run| run.offset + u64::from(run.len) == offset && run.last < sequence && run.len < RUN_BYTES_MAX;
    match runs.last_mut().filter(is_continued) {
        Some(run) => {
            run.last = sequence;
            run.len += len;
        }
        None => runs.push(Run { first: sequence, last: sequence, reach: 0, offset, len }),
    }
}

impl RowIndex {
    /// Passes the rows with these keys to `take`, in ascending order. Returns the key at which `take` has broken off.
    pub(crate) fn scan(
        &self,
        keys: Range<u64>,
        mut take: impl FnMut(u64, &[u8]) -> ControlFlow<()>,
    ) -> io::Result<Option<u64>> {
        let from = self.runs.partition_point(|run| run.reach < keys.start);
        let candidates = self.runs[from..].iter().take_while(|run| run.first < keys.end);
        let mut runs = candidates.filter(|run| run.last >= keys.start).peekable();
        let mut rows = BTreeMap::new();
        while let Some(run) = runs.next() {
            self.read(run, &keys, &mut rows)?;
            // The next run may have rows that belong between these.
            let complete_below = runs.peek().map_or(u64::MAX, |next| next.first);
            while let Some(row) = rows.first_entry().filter(|row| *row.key() < complete_below) {
                let (key, row) = row.remove_entry();
                if take(key, &row).is_break() {
                    return Ok(Some(key));
                }
            }
        }
        Ok(None)
    }

    /// Returns the length of the file in bytes.
    pub(crate) fn file_len(&self) -> u64 {
        self.file.as_ref().and_then(|(file, _)| file.len().ok()).unwrap_or(0)
    }

    /// Returns all sequence numbers that the file may have. It has no others.
    pub(crate) fn sequences(&self) -> Intervals {
        let mut all = Intervals::default();
        self.runs.iter().for_each(|run| all.insert(run.first, run.last));
        all
    }

    fn read(&self, run: &Run, keys: &Range<u64>, rows: &mut BTreeMap<u64, Vec<u8>>) -> io::Result<()> {
        let Some((file, seal)) = &self.file else { return Ok(()) };
        let mut bytes = vec![0; run.len as usize];
        file.read(run.offset, &mut bytes)?;
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            // The damage has spread, and the file needs another search.
            let row = seal.read_prefix(rest).ok_or(io::ErrorKind::InvalidData)?;
            let (whole, after) = rest.split_at(HEADER_BYTES + row.body.len());
            if keys.contains(&row.sequence) {
                rows.insert(row.sequence, whole.to_vec());
            }
            rest = after;
        }
        Ok(())
    }
}
