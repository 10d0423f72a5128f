//! Inspection of a store in the state that a broker would find, without changing any file.

use std::sync::Arc;

use crate::{
    disk::Disk,
    files::{
        run::ScanItem,
        segment::{FORMAT, name_of},
    },
    format::message::Stored,
    offline::View,
    options::Options,
    recover::{self, OpenError, Recovered, Report},
    state::StoreState,
    stats::Stats,
};

/// A store that is open for inspection.
pub struct Reading {
    recovered: Recovered,
    /// Names of the files in the folder. Recovery may have created further files in memory.
    names: Vec<String>,
}

/// Statistics of one segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStats {
    /// Name of the file.
    pub name: String,
    /// Length of the file in bytes.
    pub bytes: u64,
    /// Bytes of live records, which at least one queue still holds.
    pub live_bytes: u64,
    /// Number of live records.
    pub live_records: u64,
    /// Lowest sequence number in the stream of the segment.
    pub base: u64,
    /// Incarnation of the store in which the segment was created.
    pub incarnation: u64,
}

impl std::fmt::Debug for Reading {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reading").field("report", self.report()).finish_non_exhaustive()
    }
}

impl Reading {
    /// Newest segment format that this version reads.
    pub const FORMAT: u8 = FORMAT;

    /// Opens a store for inspection. Damage is not an error: see [`Report`].
    ///
    /// # Errors
    /// Returns an error if the folder cannot be read, or if a file has an unknown format.
    pub fn open(disk: Arc<dyn Disk>) -> Result<Self, OpenError> {
        let view: Arc<dyn Disk> = Arc::new(View::new(disk).map_err(OpenError::Disk)?);
        let names = view.list().map_err(OpenError::Disk)?;
        let gathered = recover::gather(&view, &Options::default(), &Arc::new(Stats::default()), &[])?;
        Ok(Self { recovered: gathered.recovered, names })
    }

    /// Returns the files of the folder. Changes stay in memory.
    #[must_use]
    pub const fn disk(&self) -> &Arc<dyn Disk> {
        &self.recovered.opener.disk
    }

    /// Returns the state of all queues.
    #[must_use]
    pub const fn state(&self) -> &StoreState {
        &self.recovered.state
    }

    /// Returns the report from opening the store. The numbers of messages and damaged rows are complete only
    /// after [`visit`](Self::visit).
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.recovered.report
    }

    /// Calls `visit` for every message that a queue holds, once per queue. The calls for one record follow each other.
    /// Must not be called twice.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read to its end.
    pub fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, Stored<'_>)) -> Result<(), OpenError> {
        self.recovered.show(&mut |state, scan_item| {
            let ScanItem::Message(stored) = scan_item else { return }; // only summaries have runs
            visit(state, stored);
        })
    }

    /// Returns the statistics of all segment files that opened. Only complete after [`visit`](Self::visit).
    #[must_use]
    pub fn files(&self) -> Vec<FileStats> {
        let opened = self.recovered.segments.values();
        let opened = opened.filter(|segment| self.names.contains(&name_of(segment.about.number)));
        let stats = opened.map(|segment| {
            let live = self.recovered.ledger.live(segment.about.number);
            FileStats {
                name: name_of(segment.about.number),
                bytes: segment.len(),
                live_bytes: live.bytes,
                live_records: live.records,
                base: segment.about.base,
                incarnation: segment.about.incarnation,
            }
        });
        stats.collect()
    }
}
