//! Inspects a store in the state that a broker would find it in, without modifying any files.

use std::sync::Arc;

use crate::{
    disk::Disk,
    files::{
        run::ScanItem,
        segment::{FORMAT, name_of},
    },
    format::message::StoredMessageView,
    offline::DiskView,
    options::Options,
    recover::{self, OpenError, RecoveredStore, RecoveryReport, migration::migrate},
    state::StoreState,
    stats::StoreCounters,
};

/// A store that is open for inspection.
pub struct OfflineStore {
    recovered: RecoveredStore,
    /// Names of the files in the directory. Recovery may have created more files in memory.
    names: Vec<String>,
    format: u8,
}

/// Statistics for one segment file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileStats {
    /// The file's name within the data directory.
    pub name: String,
    /// The file's length in bytes.
    pub bytes: u64,
    /// Total bytes of live records, which at least one queue still holds.
    pub live_bytes: u64,
    /// Number of live records.
    pub live_records: u64,
    /// The lowest sequence number in the segment's stream.
    pub base: u64,
    /// The store's incarnation when the segment was created.
    pub incarnation: u64,
}

impl std::fmt::Debug for OfflineStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OfflineStore").field("report", self.report()).finish_non_exhaustive()
    }
}

impl OfflineStore {
    /// The newest segment format that this version can read.
    pub const FORMAT: u8 = FORMAT;

    /// Opens a store for inspection. Corruption is not an error; see [`RecoveryReport`].
    ///
    /// # Errors
    /// Returns an error if the directory cannot be read, or if a file has an unknown format.
    pub fn open(disk: Arc<dyn Disk>) -> Result<Self, OpenError> {
        let view: Arc<dyn Disk> = Arc::new(DiskView::new(disk).map_err(OpenError::Disk)?);
        let names = view.list().map_err(OpenError::Disk)?;
        let format = migrate(&view, &Options::default())?;
        let rebuilt = recover::rebuild_store(&view, &Options::default(), &Arc::new(StoreCounters::default()), &[])?;
        Ok(Self { recovered: rebuilt.recovered, names, format })
    }

    /// Returns the format of the directory's files. An older format is only migrated in memory.
    #[must_use]
    pub const fn format(&self) -> u8 {
        self.format
    }

    /// Returns a view of the directory's files. Changes stay in memory.
    #[must_use]
    pub const fn disk(&self) -> &Arc<dyn Disk> {
        &self.recovered.opener.disk
    }

    /// Returns the state of all queues.
    #[must_use]
    pub const fn state(&self) -> &StoreState {
        &self.recovered.state
    }

    /// Returns the report from opening the store. The message and corrupt row counts are only complete after
    /// [`visit`](Self::visit).
    #[must_use]
    pub const fn report(&self) -> &RecoveryReport {
        &self.recovered.report
    }

    /// Calls `visit` for every message that a queue holds, once per queue. Calls for the same record are consecutive.
    /// Must not be called twice.
    ///
    /// # Errors
    /// Returns an error if a file cannot be read to the end.
    pub fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, StoredMessageView<'_>)) -> Result<(), OpenError> {
        self.recovered.scan_messages(&mut |state, scan_item| {
            let ScanItem::Message(stored) = scan_item else { return }; // only summaries have runs
            visit(state, stored);
        })
    }

    /// Returns statistics for all segment files that were opened successfully. Only complete after
    /// [`visit`](Self::visit).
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
