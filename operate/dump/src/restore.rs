//! Restore of a dump into a data directory. The new store is built beside the old one, and replaces it once the store
//! is complete and the dump is verified. Until then, and after any error, the directory is unchanged.

use std::{
    io::{BufRead, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::SystemTime,
};

use primer::internal::{
    frontend::FoundRows,
    log::{
        FoundBatches,
        offline::{LogImport, StoredLog},
    },
    storage::{Building, Disk, Folder, OpenError, Options, Reading},
};

use super::{
    DumpError, Progress, Redact, Secrets,
    dump::{self, Terms},
    export,
    format::{Header, Line},
    gzip::{open_file, unpack},
    import::Importer,
    keyed,
    lines::Lines,
    logs,
    merge::{self, Queues},
    queue_export,
    site::Configuration,
    tables,
    union::{Take, Union},
};
use crate::format::LineError;

/// Source of a dump.
pub enum Source {
    /// A file. It is read twice: the whole dump is verified before anything is written.
    File(PathBuf),
    /// A stream.
    Stream(Box<dyn Read>),
}

impl std::fmt::Debug for Source {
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
    /// Keep everything that the dump does not have. Queues with the same name are combined.
    Merge,
}

/// Options of a restore.
pub struct Restore {
    /// The data directory, created if missing.
    pub directory: PathBuf,
    /// Options of the new store.
    pub store: Options,
    /// How to treat an existing store.
    pub existing: ExistingData,
    /// True if the broker is to connect to no cluster and to no remote until an operator says so.
    pub holds: bool,
    /// Function with which dumps leave out secrets. A merge keeps a value of which the dump has that form.
    pub redact: Redact,
}

impl std::fmt::Debug for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { directory, store, existing, .. } = self;
        let mut debug = f.debug_struct("Restore");
        debug.field("directory", directory).field("store", store).field("existing", existing).finish_non_exhaustive()
    }
}

/// Result of a restore.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restored {
    /// Amounts read from the dump.
    pub progress: Progress,
    /// Number of records missing from the dump because of damage, and of invalid records in the existing store.
    pub left_out: u64,
    /// Nodes that a backup of a cluster lacks.
    pub missing_nodes: Vec<String>,
    /// Number of existing sessions without a counterpart in the dump.
    pub sessions_kept: u64,
    /// Number of existing sessions replaced by those of the dump.
    pub sessions_replaced: u64,
    /// Number of existing queues without a counterpart in the dump.
    pub queues_kept: u64,
    /// Number of existing queues united with those of the dump.
    pub queues_united: u64,
    /// Number of existing tables without a counterpart in the dump.
    pub tables_kept: u64,
    /// Number of existing tables replaced by those of the dump.
    pub tables_replaced: u64,
    /// Number of existing rows of keyed tables without a counterpart in the dump.
    pub rows_kept: u64,
    /// Number of existing rows replaced by those of the dump.
    pub rows_replaced: u64,
    /// Number of existing messages that were kept.
    pub messages_kept: u64,
}

/// Creates a data directory from a dump.
///
/// # Errors
/// Returns a [`DumpError`]. The data directory is then unchanged.
pub fn restore(what: Restore, source: Source, progress: &mut dyn FnMut(&Progress)) -> Result<Restored, DumpError> {
    BackupReader::open(source)?.stage(what, progress)?.commit()
}

/// A backup whose header has been read.
pub struct BackupReader {
    header: Header,
    body: Body,
}

enum Body {
    Single(Lines<Box<dyn BufRead>>),
    Cluster(PathBuf, Union),
}

impl std::fmt::Debug for BackupReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BackupReader").field("header", &self.header).finish_non_exhaustive()
    }
}

impl BackupReader {
    /// Opens a backup. A file is verified in full, but a stream only when it is [staged](Self::stage).
    ///
    /// # Errors
    /// Returns an error if the backup is unreadable or invalid.
    pub fn open(source: Source) -> Result<Self, DumpError> {
        let input = match source {
            Source::Stream(stream) => unpack(stream).map_err(|source| DumpError::Read { line: 0, source })?,
            Source::File(path) => {
                let (mut lines, header) = Lines::begin_part(open_file(&path)?)?;
                if header.part.is_some() {
                    let union = Union::read(&path)?;
                    return Ok(Self { header, body: Body::Cluster(path, union) });
                }
                lines.check()?;
                open_file(&path)?
            }
        };
        let (lines, header) = Lines::begin(input)?;
        Ok(Self { header, body: Body::Single(lines) })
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
    pub const fn is_of_cluster(&self) -> bool {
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
    /// Returns a [`DumpError`]. The data directory is then unchanged.
    pub fn stage(self, what: Restore, progress: &mut dyn FnMut(&Progress)) -> Result<Staged, DumpError> {
        let mut done = Progress::default();
        let (mut staged, left_out) = match self.body {
            Body::Single(mut lines) => {
                let staged = build(what, self.header.incarnation, |take| {
                    while let Some((line, number)) = lines.next_numbered()? {
                        take(line, number)?;
                        progress(&lines.progress);
                    }
                    Ok(())
                })?;
                done = lines.progress;
                (staged, lines.left_out)
            }
            Body::Cluster(path, union) => {
                let left_out = union.left_out;
                let staged = build(what, union.incarnation, |take| {
                    union.visit(&path, &mut |line, number| {
                        done.count(&line);
                        progress(&done);
                        take(line, number)
                    })
                })?;
                (staged, left_out)
            }
        };
        staged.restored.progress = done;
        staged.restored.left_out += left_out;
        staged.restored.missing_nodes = self.header.part.map(|part| part.missing).unwrap_or_default();
        Ok(staged)
    }
}

/// A verified new store that has not replaced the existing one yet. Dropping it abandons the restore.
pub struct Staged {
    // Fields are dropped in this order: files are closed before they are deleted, and the lock is released last.
    old_logs: Vec<StoredLog>,
    log_import: LogImport,
    importer: Importer,
    building: Building,
    existing: Reading,
    folder: Arc<dyn Disk>,
    directory: PathBuf,
    restored: Restored,
    authority: Option<Vec<u8>>,
    replaced: Option<Vec<u8>>,
}

impl std::fmt::Debug for Staged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Staged").field("directory", &self.directory).finish_non_exhaustive()
    }
}

impl Staged {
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
        let table = tables::Table::with_authority(authority);
        if self.importer.has_table(&table.name) { Ok(()) } else { self.importer.table(&table) }
    }

    /// Replaces the existing store.
    ///
    /// # Errors
    /// Returns an error if the new store cannot be completed. The data directory is then unchanged.
    pub fn commit(mut self) -> Result<Restored, DumpError> {
        // The certificates next to the existing store were signed by its CA, so a backup without one keeps it.
        if let Some(authority) = authority_of(&self.existing) {
            self.add_authority(authority)?;
        }
        self.importer.finish(&mut self.log_import)?;
        self.log_import.keep();
        drop(self.existing); // closes the old store before its files are replaced
        self.building.take_place().map_err(|source| DumpError::Build { directory: self.directory, source })?;
        for log in self.old_logs {
            // The next start reports files that cannot be removed.
            let _ = log.delete();
        }
        drop(self.folder);
        Ok(self.restored)
    }
}

fn authority_of(store: &Reading) -> Option<Vec<u8>> {
    tables::tables(store.state()).find_map(|(table, _)| table.authority())
}

/// Builds the new store from the lines that `feed` passes on.
fn build(
    what: Restore,
    incarnation: u64,
    feed: impl FnOnce(Take<'_>) -> Result<(), DumpError>,
) -> Result<Staged, DumpError> {
    let Restore { directory, store, existing: policy, holds, redact } = what;
    let merge = policy == ExistingData::Merge;
    let folder: Arc<dyn Disk> = Arc::new(Folder::take(&directory)?);
    let opened = |source: OpenError| DumpError::Open { directory: directory.clone(), source };
    let look = || Reading::open(Arc::clone(&folder)).map_err(opened);
    let mut restored = Restored::default();
    let mut existing = look()?;
    look_at(&directory, &mut existing, policy)?;
    let mut there = Queues::new();
    let mut replaced = None;
    // A store can be visited only once, so it is reopened after each visit.
    if merge && queue_export::queues(existing.state()).next().is_some() {
        there = merge::queues_of(&mut existing, &mut restored).map_err(opened)?;
        drop(existing);
        existing = look()?;
    } else if !merge && tables::tables_without_hold(existing.state()).next().is_some() {
        drop(existing);
        replaced = Some(dump_to_memory(&mut look()?)?);
        existing = look()?;
    }
    let failed = |source| DumpError::Build { directory: directory.clone(), source };
    let building = Building::begin(&directory).map_err(failed)?;
    let mut importer = Importer::new(new_store(&building, &store, incarnation, &existing).map_err(opened)?, merge);
    let mut log_import = LogImport::new(Arc::clone(&folder));
    let mut authority = None;
    feed(&mut |mut line, number| {
        if let Line::Table(table) = &mut line {
            authority = authority.take().or_else(|| table.authority());
            if merge {
                table.merge_existing(existing.state(), redact);
            }
        }
        take(line, &there, &mut importer, &mut log_import)?.map_err(|LineError { says, expected }| {
            let expected = expected.to_owned();
            DumpError::Line { line: number, says, expected }
        })?;
        importer.write()
    })?;
    logs::write(&mut log_import, true)?;
    if holds && !importer.has_table(primer_broker::restore_hold::TABLE) {
        importer.table(&tables::Table::hold())?;
    }
    let found = if merge {
        merge::merge(&mut existing, &there, &mut importer, &mut restored)?
    } else {
        FoundBatches::default()
    };
    let mut old_logs = found.into_logs(existing.state(), &folder).map_err(failed)?;
    for log in &mut old_logs {
        restored.left_out += logs::keep(&mut log_import, log)?;
    }
    Ok(Staged { old_logs, log_import, importer, building, existing, folder, directory, restored, authority, replaced })
}

fn dump_to_memory(store: &mut Reading) -> Result<Vec<u8>, DumpError> {
    let program = env!("CARGO_PKG_VERSION");
    let terms = Terms { program, time: SystemTime::now(), secrets: Secrets::Included, part: None, configuration: None };
    let mut bytes = Vec::new();
    dump::write(store, terms, &mut bytes, &mut |_| {})?;
    Ok(bytes)
}

/// Creates the new store. When full it refuses messages instead of evicting restored ones, and its incarnation is
/// higher than that of the dump and of the old store.
fn new_store(
    building: &Building,
    options: &Options,
    incarnation: u64,
    existing: &Reading,
) -> Result<primer::internal::storage::Store, OpenError> {
    let incarnation = incarnation.max(existing.report().incarnation).saturating_add(1);
    building.store(Options { evicts: false, ..options.clone() }, incarnation)
}

/// Checks that the existing store permits a restore: it must be intact, and contain no more than `policy` allows.
fn look_at(directory: &Path, existing: &mut Reading, policy: ExistingData) -> Result<(), DumpError> {
    if existing.report().files_damaged() > 0 || existing.report().damaged > 0 {
        return Err(DumpError::Damaged { directory: directory.to_owned() });
    }
    if policy == ExistingData::Merge {
        return Ok(());
    }
    let sessions = existing.state().queues().filter(|(_, queue)| export::client_id(queue).is_some()).count() as u64;
    let mut queues = 0;
    let mut says_something = false;
    for (queue, nonsense) in queue_export::queues(existing.state()) {
        queues += 1;
        says_something |= queue.says_something() || nonsense > 0;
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
    let is_used = sessions > 0 || says_something || device_rows > 0 || messages > 0;
    if is_used || policy == ExistingData::Refuse && (tables > 0 || rows > 0) {
        return Err(DumpError::NotEmpty { directory: directory.to_owned(), sessions, queues, tables, rows, messages });
    }
    Ok(())
}

/// Adds a line to the new store. The inner error is a fault of the line.
fn take(
    line: Line<'_>,
    there: &Queues,
    importer: &mut Importer,
    log_import: &mut LogImport,
) -> Result<Result<(), LineError>, DumpError> {
    logs::write(log_import, matches!(line, Line::Log(_)))?;
    Ok(match line {
        Line::Session(session) => importer.session(&session),
        Line::Queue(queue) => {
            let there = there.get(&queue.name);
            let checked = importer.check_queue(&queue, there);
            if checked.is_ok() {
                importer.queue(&queue, there)?;
            }
            checked
        }
        Line::Table(table) => {
            let checked = importer.check_table(&table);
            if checked.is_ok() {
                importer.table(&table)?;
            }
            checked
        }
        Line::Message(message) => importer.message(&message),
        Line::Row(row) => importer.row(&row),
        Line::Log(log) => logs::begin(log_import, log),
        Line::Record(record) => logs::add(log_import, &record),
        Line::PrimerDump(_) | Line::End(_) => Ok(()),
    })
}
