//! Writes a dump of a data directory.

use std::{
    collections::HashSet,
    io::{self, Write},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use primer::{
    error::OpenError,
    frontend::storage::{Disk, Folder, QueueId, RecoveryReport, StoreState, StoredMessageView},
    offline::{Image, OfflineStore, StoredLog},
};

use super::{
    DumpError, DumpProgress,
    deadlines::DeadlineConverter,
    export::{self, MessageCollector},
    format::{DumpLine, DumpTrailer, DumpedMessage, DumpedRow, DumpedSession, FORMAT, Header, PART_FORMAT, PartHeader},
    keyed,
    lines::hexadecimal,
    logs, queue_export,
    site::{AUTHORITY_TABLE, Configuration},
    tables,
};

/// Result of a dump.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DumpSummary {
    /// Totals written.
    pub progress: DumpProgress,
    /// Number of corrupt or invalid records omitted from the dump.
    pub skipped: u64,
    /// Number of files that failed to open. Any data recovered from them is included in the dump.
    pub files_damaged: u64,
}

/// Given a table, key and value, returns the value with its secrets removed, or `None` if it has no secrets.
pub type Redact = fn(&str, &str, &[u8]) -> Option<Vec<u8>>;

/// Whether a dump contains the site's CA and bridge passwords.
///
/// A dump never contains the node's key, the cluster secret or the member list. A restored node has none of the
/// original's replication state, so it must not be able to impersonate the original.
#[derive(Debug, Clone, Copy)]
pub enum Secrets {
    /// The dump is enough to rebuild the site.
    Included,
    /// The CA is omitted. The function removes the secrets from other tables.
    LeftOut(Redact),
}

/// Checks that a directory contains a store.
///
/// # Errors
/// Returns [`DumpError::NoStore`] otherwise.
pub fn check_store_exists(directory: &Path) -> Result<(), DumpError> {
    let is_store_file = |name: &str| name.contains(".redb") || name.starts_with("next");
    let has_store = std::fs::read_dir(directory).is_ok_and(|mut entries| {
        entries.any(|entry| entry.is_ok_and(|entry| entry.file_name().to_str().is_some_and(is_store_file)))
    });
    if has_store { Ok(()) } else { Err(DumpError::NoStore { directory: directory.to_owned() }) }
}

/// Opens the store in a data directory for reading.
///
/// # Errors
/// Returns an error if there is no store, another process has locked it, or it fails to open.
pub fn open(directory: &Path) -> Result<OfflineStore, DumpError> {
    check_store_exists(directory)?;
    let folder = Arc::new(Folder::take_for_reading(directory)?);
    OfflineStore::open(folder).map_err(|source| DumpError::Open { directory: directory.to_owned(), source })
}

/// Writes a dump of a store. `program` is the version to record in the header.
///
/// # Errors
/// Returns an error if the dump cannot be written or the store cannot be read.
pub fn dump(
    directory: &Path,
    reading: &mut OfflineStore,
    program: &str,
    secrets: Secrets,
    configuration: Option<Configuration>,
    out: &mut dyn Write,
    progress: &mut dyn FnMut(&DumpProgress),
) -> Result<DumpSummary, DumpError> {
    let terms = DumpOptions {
        program,
        time: SystemTime::now(),
        secrets,
        part: None,
        configuration: configuration.map(Box::new),
    };
    write(reading, terms, out, progress).map_err(|error| match error {
        DumpError::Store(source) => DumpError::Open { directory: directory.to_owned(), source },
        other => other,
    })
}

/// A store that can be dumped: either a data directory or an image of a running store.
pub(super) trait DumpableStore {
    /// True if retention is still running, or other nodes hold some of the log records. In that case, a gap in a log
    /// does not indicate corruption.
    const IS_RUNNING: bool;

    fn state(&self) -> &StoreState;
    fn report(&self) -> &RecoveryReport;
    fn disk(&self) -> Arc<dyn Disk>;
    fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, StoredMessageView<'_>)) -> Result<(), OpenError>;
}

impl DumpableStore for OfflineStore {
    const IS_RUNNING: bool = false;

    fn state(&self) -> &StoreState {
        self.state()
    }

    fn report(&self) -> &RecoveryReport {
        self.report()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(self.disk())
    }

    fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, StoredMessageView<'_>)) -> Result<(), OpenError> {
        self.visit(visit)
    }
}

impl DumpableStore for Image {
    const IS_RUNNING: bool = true;

    fn state(&self) -> &StoreState {
        self.state()
    }

    fn report(&self) -> &RecoveryReport {
        self.report()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk()
    }

    fn visit(&mut self, visit: &mut dyn FnMut(&StoreState, StoredMessageView<'_>)) -> Result<(), OpenError> {
        self.visit(visit)
    }
}

/// The dump's header fields, and how to handle secrets.
#[derive(Debug)]
pub(super) struct DumpOptions<'t> {
    pub(super) program: &'t str,
    pub(super) time: SystemTime,
    pub(super) secrets: Secrets,
    pub(super) part: Option<PartHeader>,
    pub(super) configuration: Option<Box<Configuration>>,
}

pub(super) fn write<C: DumpableStore>(
    store: &mut C,
    terms: DumpOptions<'_>,
    out: &mut dyn Write,
    progress: &mut dyn FnMut(&DumpProgress),
) -> Result<DumpSummary, DumpError> {
    let secrets = terms.secrets;
    let number = terms.part.as_ref().map(|part| part.number);
    let mut writer = DumpWriter::new(out, progress);
    writer.begin(terms, store.report().incarnation);
    let state = store.state();
    let superseded = export::superseded(state);
    let mut skipped =
        writer.sessions(state, &superseded, number) + writer.queues(state) + writer.tables(state, secrets);
    let mut collector = MessageCollector::new(DeadlineConverter::of(state), number, superseded);
    let visited = store.visit(&mut |state, stored| {
        if writer.error.is_none() {
            collector.take(state, &stored, &mut |message| writer.message(message));
        }
    });
    collector.end(&mut |message| writer.message(message));
    visited.map_err(DumpError::Store)?;
    skipped += collector.skipped + store.report().messages_lost();
    skipped += keyed::visit(&collector.rows, store.state(), &mut |row| writer.row(row));
    let logs = collector.log_batches.into_logs(store.state(), &store.disk());
    let logs_skipped = logs.and_then(|logs| writer.logs(logs, C::IS_RUNNING, number.is_some()));
    skipped += logs_skipped.map_err(|error| DumpError::Store(OpenError::Disk(error)))?;
    let progress = writer.end(skipped)?;
    Ok(DumpSummary { progress, skipped, files_damaged: store.report().files_damaged() })
}

/// Writes a dump line by line, and records the checksum and counts in the last line.
pub(super) struct DumpWriter<'w> {
    out: &'w mut dyn Write,
    line: Vec<u8>,
    crc: u32,
    /// The first write error. Later lines are skipped, since a visit of the store cannot be aborted.
    error: Option<io::Error>,
    done: DumpProgress,
    progress: &'w mut dyn FnMut(&DumpProgress),
}

impl<'w> DumpWriter<'w> {
    pub(super) fn new(out: &'w mut dyn Write, progress: &'w mut dyn FnMut(&DumpProgress)) -> Self {
        Self { out, line: Vec::new(), crc: 0, error: None, done: DumpProgress::default(), progress }
    }

    /// Writes the header.
    pub(super) fn begin(&mut self, terms: DumpOptions<'_>, incarnation: u64) {
        let DumpOptions { program, time, secrets, part, mut configuration } = terms;
        let without_secrets = matches!(secrets, Secrets::LeftOut(_));
        if without_secrets {
            configuration = configuration.map(|configuration| Box::new(configuration.without_secrets()));
        }
        self.write(&DumpLine::PrimerDump(Header {
            format: if part.is_some() { PART_FORMAT } else { FORMAT },
            program: program.to_owned(),
            time: rfc3339(time),
            incarnation,
            part,
            without_secrets,
            configuration,
        }));
    }

    /// Writes the end marker.
    pub(super) fn end(mut self, skipped: u64) -> Result<DumpProgress, DumpError> {
        let DumpProgress { sessions, queues, tables, rows, messages, .. } = self.done;
        self.write(&DumpLine::End(DumpTrailer {
            sessions,
            queues,
            tables,
            rows,
            messages,
            skipped,
            crc32c: hexadecimal(self.crc),
        }));
        match self.error {
            Some(error) => Err(DumpError::Write(error)),
            None => Ok(self.done),
        }
    }

    pub(super) fn session(&mut self, session: DumpedSession<'_>) {
        self.done.sessions += 1;
        self.write(&DumpLine::Session(session));
    }

    /// Writes all sessions. Returns the number of invalid entries.
    fn sessions(&mut self, state: &StoreState, superseded: &HashSet<QueueId>, part: Option<usize>) -> u64 {
        let mut skipped = 0;
        let deadlines = DeadlineConverter::of(state);
        for (id, queue) in state.queues() {
            let Some((mut session, nonsense)) = export::session(queue, deadlines) else { continue };
            if superseded.contains(&id) {
                session.client_id = export::superseded_name(part, id);
                session.expiry_s = Some(0);
                session.subscriptions.clear();
            }
            session.served =
                export::replica_note(queue).filter(|_| part.is_some()).map(|note| (note.epoch, note.served_cluster_ms));
            skipped += nonsense;
            self.session(session);
        }
        skipped
    }

    /// Writes all queues. Returns the number of invalid entries.
    fn queues(&mut self, state: &StoreState) -> u64 {
        let mut skipped = 0;
        for (queue, nonsense) in queue_export::queues(state) {
            skipped += nonsense;
            self.queue(queue);
        }
        skipped
    }

    pub(super) fn queue(&mut self, queue: crate::queue_lines::DumpedQueue) {
        self.done.queues += 1;
        self.write(&DumpLine::Queue(queue));
    }

    /// Writes all tables. Returns the number of invalid entries.
    fn tables(&mut self, state: &StoreState, secrets: Secrets) -> u64 {
        let mut skipped = 0;
        for (mut table, nonsense) in tables::tables_without_hold(state) {
            match secrets {
                Secrets::Included if table.name == AUTHORITY_TABLE => {}
                // This also matches the CA table.
                _ if primer_broker::cluster::is_membership_table(&table.name) => continue,
                Secrets::Included => {}
                Secrets::LeftOut(redact) => table.redact(redact),
            }
            skipped += nonsense;
            self.done.tables += 1;
            self.write(&DumpLine::Table(table));
        }
        skipped
    }

    pub(super) fn message(&mut self, message: DumpedMessage<'_>) {
        self.done.messages += 1;
        self.write(&DumpLine::Message(message));
    }

    fn row(&mut self, row: DumpedRow<'_>) {
        self.done.rows += 1;
        self.write(&DumpLine::Row(row));
    }

    /// Returns the number of missing records, plus one for each log whose latest records are on other nodes.
    fn logs(&mut self, mut logs: Vec<StoredLog>, is_running: bool, is_part: bool) -> io::Result<u64> {
        let mut skipped = 0;
        logs.sort_by(|a, b| a.header.name.cmp(&b.header.name)); // the parts of a backup are merged in this order
        for mut log in logs {
            self.write(&DumpLine::Log(logs::line(&log.header, is_part.then_some(log.epoch))));
            let missing = log.visit(&mut |record| {
                self.done.messages += 1;
                self.write(&DumpLine::Record(logs::record_line(record)));
            })?;
            if !is_running {
                skipped += missing + u64::from(!log.is_current);
            } else if log.is_damaged() {
                skipped += missing;
            }
        }
        Ok(skipped)
    }

    fn write(&mut self, line: &DumpLine<'_>) {
        if self.error.is_some() {
            return;
        }
        self.line.clear();
        let encoded = serde_json::to_writer(&mut self.line, line).map_err(io::Error::from);
        self.line.push(b'\n');
        self.crc = crc32c::crc32c_append(self.crc, &self.line);
        self.done.bytes += self.line.len() as u64;
        self.error = encoded.and_then(|()| self.out.write_all(&self.line)).err();
        (self.progress)(&self.done);
    }
}

/// Formats a time as RFC 3339 in UTC, with millisecond precision.
fn rfc3339(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    let days = (since.as_secs() / 86_400) as i64;
    let second = since.as_secs() % 86_400;
    // Convert days to a date using 400-year eras that start on March 1 (H. Hinnant, "chrono-compatible date
    // algorithms").
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let day_of_era = shifted.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    let year = year_of_era + era * 400 + i64::from(month <= 2);
    let hour = second / 3600;
    let minute = second / 60 % 60;
    let second = second % 60;
    let milli = since.subsec_millis();
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_rfc_3339() {
        for (unix_ms, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_001, "2000-02-29T00:00:00.001Z"),
            (1_709_251_199_999, "2024-02-29T23:59:59.999Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(UNIX_EPOCH + Duration::from_millis(unix_ms)), text);
        }
    }
}
