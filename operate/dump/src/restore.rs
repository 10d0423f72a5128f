//! Restores a dump into a data directory. The new store is built alongside the old one, and replaces it only once it is
//! complete and the dump has been verified. Until then, and after any error, the directory is unchanged.

use std::{
    io::{BufRead, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use primer::{
    StoreOptions,
    error::OpenError,
    frontend::storage::{Disk, Folder},
    offline::{FoundBatches, FoundRows, LogImport, OfflineStore, StagedStore, StoredLog},
};

use super::{
    DumpError, DumpProgress, Redact, Secrets,
    dump::{self, DumpOptions},
    export,
    format::{DumpLine, Header},
    gzip::{open_file, unpack},
    import::Importer,
    keyed,
    lines::LineReader,
    logs,
    merge::{self, QueuesByName},
    queue_export,
    site::Configuration,
    tables,
    union::{LineCallback, PartMerger},
};
use crate::format::DumpLineError;

/// Where to read a dump from.
pub enum DumpSource {
    /// A file. It is read twice, so that the whole dump is verified before anything is written.
    File(PathBuf),
    /// A stream, which is read only once.
    Stream(Box<dyn Read>),
}

impl std::fmt::Debug for DumpSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
            Self::Stream(_) => f.write_str("Stream"),
        }
    }
}

/// What to do if the data directory already contains a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExistingData {
    /// Fail unless the store is empty.
    Refuse,
    /// Replace a store that has no sessions, queues, messages or devices, such as that of a new site. Otherwise, fail.
    ReplaceUnused,
    /// Keep everything that is not in the dump. Queues with the same name are combined.
    Merge,
}

/// Options for a restore.
pub struct RestoreOptions {
    /// The data directory, created if missing.
    pub directory: PathBuf,
    /// Options for the new store.
    pub store: StoreOptions,
    /// How to treat an existing store.
    pub existing: ExistingData,
    /// If true, the broker does not connect to a cluster or any remote until an operator allows it.
    pub holds: bool,
    /// The function that dumps use to remove secrets. A merge keeps an existing value if the dump contains its redacted
    /// form.
    pub redact: Redact,
}

impl std::fmt::Debug for RestoreOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { directory, store, existing, .. } = self;
        let mut debug = f.debug_struct("RestoreOptions");
        debug.field("directory", directory).field("store", store).field("existing", existing).finish_non_exhaustive()
    }
}

/// Result of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoreSummary {
    /// Totals read from the dump.
    pub progress: DumpProgress,
    /// Number of records missing from the dump due to corruption, plus invalid records in the existing store.
    pub skipped: u64,
    /// Nodes that are missing from a cluster backup.
    pub missing_nodes: Vec<String>,
    /// Number of existing sessions without a counterpart in the dump.
    pub sessions_kept: u64,
    /// Number of existing sessions replaced by sessions from the dump.
    pub sessions_replaced: u64,
    /// Number of existing queues without a counterpart in the dump.
    pub queues_kept: u64,
    /// Number of existing queues merged with queues from the dump.
    pub queues_united: u64,
    /// Number of existing tables without a counterpart in the dump.
    pub tables_kept: u64,
    /// Number of existing tables replaced by tables from the dump.
    pub tables_replaced: u64,
    /// Number of existing keyed table rows without a counterpart in the dump.
    pub rows_kept: u64,
    /// Number of existing rows replaced by rows from the dump.
    pub rows_replaced: u64,
    /// Number of existing messages that were kept.
    pub messages_kept: u64,
}

/// Creates a data directory from a dump.
///
/// # Errors
/// Returns a [`DumpError`] on failure, leaving the data directory unchanged.
pub fn restore(
    what: RestoreOptions,
    source: DumpSource,
    progress: &mut dyn FnMut(&DumpProgress),
) -> Result<RestoreSummary, DumpError> {
    BackupReader::open(source)?.stage(what, progress)?.commit()
}

/// A backup whose header has been read.
pub struct BackupReader {
    header: Header,
    body: DumpBody,
}

enum DumpBody {
    Single(LineReader<Box<dyn BufRead>>),
    Cluster(PathBuf, PartMerger),
}

impl std::fmt::Debug for BackupReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupReader").field("header", &self.header).finish_non_exhaustive()
    }
}

impl BackupReader {
    /// Opens a backup. A file is fully verified here; a stream is verified when it is [staged](Self::stage).
    ///
    /// # Errors
    /// Returns an error if the backup is unreadable or invalid.
    pub fn open(source: DumpSource) -> Result<Self, DumpError> {
        let input = match source {
            DumpSource::Stream(stream) => unpack(stream).map_err(|source| DumpError::Read { line: 0, source })?,
            DumpSource::File(path) => {
                let (mut lines, header) = LineReader::begin_part(open_file(&path)?)?;
                if header.part.is_some() {
                    let union = PartMerger::read(&path)?;
                    return Ok(Self { header, body: DumpBody::Cluster(path, union) });
                }
                lines.check()?;
                open_file(&path)?
            }
        };
        let (lines, header) = LineReader::begin(input)?;
        Ok(Self { header, body: DumpBody::Single(lines) })
    }

    /// Returns the configuration of the node that was backed up, if it was known.
    #[must_use]
    pub fn configuration(&self) -> Option<&Configuration> {
        self.header.configuration.as_deref()
    }

    /// Returns false if the secrets were deliberately omitted.
    #[must_use]
    pub const fn has_secrets(&self) -> bool {
        !self.header.without_secrets
    }

    /// Returns true if the backup was taken from a running cluster.
    #[must_use]
    pub const fn is_cluster_backup(&self) -> bool {
        self.header.part.is_some()
    }

    /// Returns the time of the backup, in RFC 3339 format.
    #[must_use]
    pub fn time(&self) -> &str {
        &self.header.time
    }

    /// Builds the new store next to the existing one.
    ///
    /// # Errors
    /// Returns a [`DumpError`] on failure, leaving the data directory unchanged.
    pub fn stage(
        self,
        what: RestoreOptions,
        progress: &mut dyn FnMut(&DumpProgress),
    ) -> Result<StagedRestore, DumpError> {
        let mut done = DumpProgress::default();
        let (mut staged, skipped) = match self.body {
            DumpBody::Single(mut lines) => {
                let staged = build(what, self.header.incarnation, |take| {
                    while let Some((line, number)) = lines.next_numbered()? {
                        take(line, number)?;
                        progress(&lines.progress);
                    }
                    Ok(())
                })?;
                done = lines.progress;
                (staged, lines.skipped)
            }
            DumpBody::Cluster(path, union) => {
                let skipped = union.skipped;
                let staged = build(what, union.incarnation, |take| {
                    union.visit(&path, &mut |line, number| {
                        done.count(&line);
                        progress(&done);
                        take(line, number)
                    })
                })?;
                (staged, skipped)
            }
        };
        staged.restored.progress = done;
        staged.restored.skipped += skipped;
        staged.restored.missing_nodes = self.header.part.map(|part| part.missing).unwrap_or_default();
        Ok(staged)
    }
}

/// A verified new store that has not replaced the existing one yet. Dropping it abandons the restore.
pub struct StagedRestore {
    // Fields are dropped in this order: files are closed before they are deleted, and the lock is released last.
    old_logs: Vec<StoredLog>,
    log_import: LogImport,
    importer: Importer,
    building: StagedStore,
    existing: OfflineStore,
    folder: Arc<dyn Disk>,
    directory: PathBuf,
    restored: RestoreSummary,
    authority: Option<Vec<u8>>,
    replaced: Option<Vec<u8>>,
}

impl std::fmt::Debug for StagedRestore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StagedRestore").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl StagedRestore {
    /// Returns the CA from the backup, in its stored form.
    #[must_use]
    pub fn authority(&self) -> Option<&[u8]> {
        self.authority.as_deref()
    }

    /// Returns a dump of the [unused store](ExistingData::ReplaceUnused) that is about to be replaced, unless it is
    /// empty.
    #[must_use]
    pub fn replaced_store(&self) -> Option<&[u8]> {
        self.replaced.as_deref()
    }

    /// Adds a CA to a store whose backup had none.
    ///
    /// # Errors
    /// Returns an error if the new store is full.
    pub fn add_authority(&mut self, authority: Vec<u8>) -> Result<(), DumpError> {
        let table = tables::DumpedTable::with_authority(authority);
        if self.importer.has_table(&table.name) { Ok(()) } else { self.importer.table(&table) }
    }

    /// Replaces the existing store.
    ///
    /// # Errors
    /// Returns an error if the new store cannot be completed, leaving the data directory unchanged.
    pub fn commit(mut self) -> Result<RestoreSummary, DumpError> {
        // The certificates next to the existing store were signed by its CA, so keep that CA if the backup has none.
        if let Some(authority) = stored_authority(&self.existing) {
            self.add_authority(authority)?;
        }
        self.importer.finish(&mut self.log_import)?;
        self.log_import.keep();
        drop(self.existing); // closes the old store before its files are replaced
        self.building.take_place().map_err(|source| DumpError::Build { directory: self.directory, source })?;
        for log in self.old_logs {
            // Files that cannot be removed are reported at the next startup.
            let _ = log.delete();
        }
        drop(self.folder);
        Ok(self.restored)
    }
}

fn stored_authority(store: &OfflineStore) -> Option<Vec<u8>> {
    tables::tables(store.state()).find_map(|(table, _)| table.authority())
}

/// Builds the new store from the lines that `feed` supplies.
fn build(
    what: RestoreOptions,
    incarnation: u64,
    feed: impl FnOnce(LineCallback<'_>) -> Result<(), DumpError>,
) -> Result<StagedRestore, DumpError> {
    let RestoreOptions { directory, store, existing: policy, holds, redact } = what;
    let merge = policy == ExistingData::Merge;
    let folder: Arc<dyn Disk> = Arc::new(Folder::take(&directory)?);
    let opened = |source: OpenError| DumpError::Open { directory: directory.clone(), source };
    let open_store = || OfflineStore::open(Arc::clone(&folder)).map_err(opened);
    let mut restored = RestoreSummary::default();
    let mut existing = open_store()?;
    check_existing_store(&directory, &mut existing, policy)?;
    let mut there = QueuesByName::new();
    let mut replaced = None;
    // A store can be visited only once, so it is reopened after each visit.
    if merge && queue_export::queues(existing.state()).next().is_some() {
        there = merge::queues_of(&mut existing, &mut restored).map_err(opened)?;
        drop(existing);
        existing = open_store()?;
    } else if !merge && tables::tables_without_hold(existing.state()).next().is_some() {
        drop(existing);
        replaced = Some(dump_to_memory(&mut open_store()?)?);
        existing = open_store()?;
    }
    let failed = |source| DumpError::Build { directory: directory.clone(), source };
    let building = StagedStore::begin(&directory).map_err(failed)?;
    let mut importer = Importer::new(new_store(&building, &store, incarnation, &existing).map_err(opened)?, merge);
    let mut log_import = LogImport::new(Arc::clone(&folder));
    let mut authority = None;
    feed(&mut |mut line, number| {
        if let DumpLine::Table(table) = &mut line {
            authority = authority.take().or_else(|| table.authority());
            if merge {
                table.merge_existing(existing.state(), redact);
            }
        }
        take(line, &there, &mut importer, &mut log_import)?.map_err(|DumpLineError { reason, expected }| {
            let expected = expected.to_owned();
            DumpError::Line { line: number, reason, expected }
        })?;
        importer.write()
    })?;
    logs::write(&mut log_import, true)?;
    if holds && !importer.has_table(primer_broker::restore_hold::TABLE) {
        importer.table(&tables::DumpedTable::hold())?;
    }
    let found = if merge {
        merge::merge(&mut existing, &there, &mut importer, &mut restored)?
    } else {
        FoundBatches::default()
    };
    let mut old_logs = found.into_logs(existing.state(), &folder).map_err(failed)?;
    for log in &mut old_logs {
        restored.skipped += logs::keep(&mut log_import, log)?;
    }
    Ok(StagedRestore {
        old_logs,
        log_import,
        importer,
        building,
        existing,
        folder,
        directory,
        restored,
        authority,
        replaced,
    })
}

fn dump_to_memory(store: &mut OfflineStore) -> Result<Vec<u8>, DumpError> {
    let program = env!("CARGO_PKG_VERSION");
    let terms =
        DumpOptions { program, time: SystemTime::now(), secrets: Secrets::Included, part: None, configuration: None };
    let mut bytes = Vec::new();
    dump::write(store, terms, &mut bytes, &mut |_| {})?;
    Ok(bytes)
}

/// Creates the new store. When full, it rejects messages instead of evicting restored ones. Its incarnation is higher
/// than both the dump's and the old store's.
fn new_store(
    building: &StagedStore,
    options: &StoreOptions,
    incarnation: u64,
    existing: &OfflineStore,
) -> Result<primer::frontend::storage::Store, OpenError> {
    let incarnation = incarnation.max(existing.report().incarnation).saturating_add(1);
    building.store(StoreOptions { evicts: false, ..options.clone() }, incarnation)
}

/// Checks that the existing store permits a restore: it must be intact, and contain no more than `policy` allows.
fn check_existing_store(directory: &Path, existing: &mut OfflineStore, policy: ExistingData) -> Result<(), DumpError> {
    if existing.report().files_damaged() > 0 || existing.report().damaged > 0 {
        return Err(DumpError::Damaged { directory: directory.to_owned() });
    }
    if policy == ExistingData::Merge {
        return Ok(());
    }
    let sessions = existing.state().queues().filter(|(_, queue)| export::client_id(queue).is_some()).count() as u64;
    let mut queues = 0;
    let mut has_metadata = false;
    for (queue, nonsense) in queue_export::queues(existing.state()) {
        queues += 1;
        has_metadata |= queue.has_metadata() || nonsense > 0;
    }
    let tables = tables::tables_without_hold(existing.state()).count() as u64;
    let mut found = FoundRows::default();
    let mut records = 0;
    let mut rows = 0;
    let visited = existing.visit(&mut |state, stored| records += u64::from(found.take(state, &stored)));
    visited.map_err(|source| DumpError::Open { directory: directory.to_owned(), source })?;
    let mut device_rows = 0;
    let invalid = keyed::visit(&found, existing.state(), &mut |row| {
        rows += 1;
        // A broker writes to its audit trail and to `devices/events` even if no client ever connects.
        device_rows += u64::from(row.table.starts_with("devices/") && row.table != "devices/events");
    });
    let rows = rows + invalid;
    let messages = existing.report().messages.saturating_sub(records);
    let is_used = sessions > 0 || has_metadata || device_rows > 0 || messages > 0;
    if is_used || policy == ExistingData::Refuse && (tables > 0 || rows > 0) {
        return Err(DumpError::NotEmpty { directory: directory.to_owned(), sessions, queues, tables, rows, messages });
    }
    Ok(())
}

/// Adds a line to the new store. The inner error means that the line itself is invalid.
fn take(
    line: DumpLine<'_>,
    there: &QueuesByName,
    importer: &mut Importer,
    log_import: &mut LogImport,
) -> Result<Result<(), DumpLineError>, DumpError> {
    logs::write(log_import, matches!(line, DumpLine::Log(_)))?;
    Ok(match line {
        DumpLine::Session(session) => importer.session(&session),
        DumpLine::Queue(queue) => {
            let there = there.get(&queue.name);
            let checked = importer.check_queue(&queue, there);
            if checked.is_ok() {
                importer.queue(&queue, there)?;
            }
            checked
        }
        DumpLine::Table(table) => {
            let checked = importer.check_table(&table);
            if checked.is_ok() {
                importer.table(&table)?;
            }
            checked
        }
        DumpLine::Message(message) => importer.message(&message),
        DumpLine::Row(row) => importer.row(&row),
        DumpLine::Log(log) => logs::begin(log_import, log),
        DumpLine::Record(record) => logs::add(log_import, &record),
        DumpLine::PrimerDump(_) | DumpLine::End(_) => Ok(()),
    })
}
