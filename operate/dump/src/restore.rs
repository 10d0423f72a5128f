//! Restore of a dump into a data directory. The new store is built beside the old one, and replaces it once the store
//! is complete and the dump is verified. Until then, and after any error, the directory is unchanged.

use std::{
    io::{BufRead, Read},
    path::{Path, PathBuf},
    sync::Arc,
};

use primer::internal::{
    frontend::FoundRows,
    log::{FoundBatches, offline::LogImport},
    storage::{Building, Disk, Folder, OpenError, Options, Reading},
};

use super::{
    DumpError, Progress, Redact, export,
    format::Line,
    gzip::{open_file, unpack},
    import::Importer,
    keyed,
    lines::Lines,
    logs,
    merge::{self, Queues},
    queue_export, tables,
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

/// Options of a restore.
pub struct Restore {
    /// The data directory, created if missing.
    pub directory: PathBuf,
    /// Options of the new store.
    pub store: Options,
    /// True to keep existing data with names that the dump does not have. Queues of the same name are united.
    pub merge: bool,
    /// True if the broker is to connect to no cluster and to no remote until an operator says so.
    pub holds: bool,
    /// Function with which dumps leave out secrets. A merge keeps a value of which the dump has that form.
    pub redact: Redact,
}

impl std::fmt::Debug for Restore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { directory, store, merge, .. } = self;
        let mut debug = f.debug_struct("Restore");
        debug.field("directory", directory).field("store", store).field("merge", merge).finish_non_exhaustive()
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
    let path = match source {
        Source::File(path) => path,
        Source::Stream(stream) => {
            let input = unpack(stream).map_err(|source| DumpError::Read { line: 0, source })?;
            return restore_dump(what, input, progress);
        }
    };
    let (mut lines, header) = Lines::begin_part(open_file(&path)?)?;
    let Some(part) = header.part else {
        lines.check()?;
        return restore_dump(what, open_file(&path)?, progress);
    };
    let union = Union::read(&path)?;
    let left_out = union.left_out;
    let mut done = Progress::default();
    let restored = build(what, union.incarnation, |take| {
        union.visit(&path, &mut |line, number| {
            done.count(&line);
            progress(&done);
            take(line, number)
        })
    })?;
    Ok(Restored { progress: done, left_out: restored.left_out + left_out, missing_nodes: part.missing, ..restored })
}

fn restore_dump(
    what: Restore,
    input: impl BufRead,
    progress: &mut dyn FnMut(&Progress),
) -> Result<Restored, DumpError> {
    let (mut lines, header) = Lines::begin(input)?;
    let restored = build(what, header.incarnation, |take| {
        while let Some((line, number)) = lines.next_numbered()? {
            take(line, number)?;
            progress(&lines.progress);
        }
        Ok(())
    })?;
    Ok(Restored { progress: lines.progress, left_out: restored.left_out + lines.left_out, ..restored })
}

/// Builds the new store from the lines that `feed` passes on, and puts it in place if `feed` succeeds.
fn build(
    what: Restore,
    incarnation: u64,
    feed: impl FnOnce(Take<'_>) -> Result<(), DumpError>,
) -> Result<Restored, DumpError> {
    let Restore { directory, store, merge, holds, redact } = what;
    let folder: Arc<dyn Disk> = Arc::new(Folder::take(&directory)?);
    let opened = |source: OpenError| DumpError::Open { directory: directory.clone(), source };
    let look = || Reading::open(Arc::clone(&folder)).map_err(opened);
    let mut restored = Restored::default();
    let mut existing = look()?;
    look_at(&directory, &mut existing, merge)?;
    let mut there = Queues::new();
    if merge && queue_export::queues(existing.state()).next().is_some() {
        there = merge::queues_of(&mut existing, &mut restored).map_err(opened)?;
        drop(existing);
        existing = look()?; // a store can be visited only once
    }
    let failed = |source| DumpError::Build { directory: directory.clone(), source };
    let building = Building::begin(&directory).map_err(failed)?;
    let mut importer = Importer::new(new_store(&building, &store, incarnation, &existing).map_err(opened)?, merge);
    let mut log_import = LogImport::new(Arc::clone(&folder));
    feed(&mut |mut line, number| {
        if let Line::Table(table) = &mut line {
            table.keep_secrets(existing.state(), redact);
            if table.is_accounts() {
                table.keep_entries(existing.state());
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
    importer.finish(&mut log_import)?;
    log_import.keep();
    drop(existing); // closes the old store before its files are replaced
    building.take_place().map_err(failed)?;
    for log in old_logs {
        // The next start reports files that cannot be removed.
        let _ = log.delete();
    }
    drop(folder);
    Ok(restored)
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

/// Checks that the existing store permits a restore: undamaged, and empty unless `merge` is set.
fn look_at(directory: &Path, existing: &mut Reading, merge: bool) -> Result<(), DumpError> {
    if existing.report().files_damaged() > 0 || existing.report().damaged > 0 {
        return Err(DumpError::Damaged { directory: directory.to_owned() });
    }
    if merge {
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
    let invalid = keyed::visit(&found, existing.state(), &mut |_| rows += 1);
    let rows = rows + invalid;
    let messages = existing.report().messages.saturating_sub(records);
    if sessions > 0 || says_something || tables > 0 || rows > 0 || messages > 0 {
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
