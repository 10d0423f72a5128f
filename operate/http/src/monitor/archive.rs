//! The `HISTORY` file in the data directory, which preserves charts, past alarms and incidents across restarts
//! (docs/design/operation.md#history). After each save, the next is delayed in proportion to the flash writes it
//! caused.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Read, Write},
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use primer_broker::admin::console::Console;
use primer_core::row::RowReader;
use tokio::time::sleep;

use super::{
    Monitor,
    record::{HEAD, MonitorRecord},
};
use crate::limits::{HISTORY_DAILY_BYTES_MAX, HISTORY_READ_BYTES_MAX, INCIDENTS_APPENDED_MAX, INCIDENTS_REWRITTEN_MAX};

const NAME: &str = "HISTORY";

const PAGE_BYTES: u64 = 4 << 10;
/// Bytes that ext4 writes for an append within a page: the page, the inode and its journal.
const APPEND_BYTES: u64 = 20 << 10;
/// Additional bytes that ext4 writes when a file grows by new pages.
const GROWTH_BYTES: u64 = 16 << 10;
/// Bytes that ext4 writes to replace a file, in addition to the content.
const REPLACE_BYTES: u64 = 92 << 10;
/// The file is never rewritten until at least this many bytes have been appended.
const SLACK_BYTES: u64 = 128 << 10;

/// Writes the history file. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct HistoryArchive(Arc<Mutex<MonitorArchive>>);

#[derive(Debug)]
struct MonitorArchive {
    console: Console,
    monitor: Arc<Monitor>,
    path: PathBuf,
    /// File length up to the end of the first record; 0 if there is no file, and `None` if it cannot be appended to.
    base_bytes: Option<u64>,
    appended_bytes: u64,
    /// Incidents at or after this time on the node's clock have not been saved.
    unsaved_since_ms: u64,
}

impl HistoryArchive {
    /// Restores the history from the file. Returns `None` for an in-memory broker.
    pub(crate) fn open(console: &Console, monitor: &Arc<Monitor>) -> Option<Self> {
        let mut file = MonitorArchive {
            path: console.options().data.as_ref()?.directory.join(NAME),
            console: console.clone(),
            monitor: Arc::clone(monitor),
            base_bytes: None,
            appended_bytes: 0,
            unsaved_since_ms: 0,
        };
        match file.restore() {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => file.base_bytes = Some(0),
            Err(error) => {
                tracing::warn!(
                    path = %file.path.display(),
                    %error,
                    "failed to load history; older chart data and incidents may be missing"
                );
            }
        }
        Some(Self(Arc::new(Mutex::new(file))))
    }

    /// Saves new data as often as the daily write budget allows.
    pub(crate) async fn run(self) {
        let mut cost = APPEND_BYTES;
        loop {
            sleep(Duration::from_secs(cost * 86_400 / HISTORY_DAILY_BYTES_MAX + 1)).await;
            let file = Arc::clone(&self.0);
            cost = primer::frontend::system::spawn_blocking(move || file.lock().save_changes())
                .await
                .unwrap_or(0)
                .max(APPEND_BYTES);
        }
    }

    /// Saves everything at shutdown.
    pub(crate) async fn save_all(&self) {
        let file = Arc::clone(&self.0);
        // `rewrite` logs its own failures.
        let _ = primer::frontend::system::spawn_blocking(move || file.lock().rewrite(usize::MAX)).await;
    }
}

impl MonitorArchive {
    /// Restores the records up to the first corrupt one.
    fn restore(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        File::open(&self.path)?.take(HISTORY_READ_BYTES_MAX).read_to_end(&mut bytes)?;
        let mut rest = RowReader(bytes.strip_prefix(HEAD).ok_or_else(|| io::Error::other("unrecognized file format"))?);
        let mut incidents = Vec::new();
        let mut base_bytes = None;
        let mut valid_bytes = HEAD.len();
        while let Some(record) = MonitorRecord::decode(&mut rest) {
            record.frames.into_iter().for_each(|frame| self.monitor.charts.lock().push(frame));
            self.monitor.history.lock().restore(record.alarms);
            incidents.push(record.incidents);
            valid_bytes = bytes.len() - rest.0.len();
            base_bytes.get_or_insert(valid_bytes as u64);
        }
        self.console.restore_incidents(incidents.into_iter().rev().flatten());
        if valid_bytes < bytes.len() {
            return Err(io::Error::other("file is truncated or corrupt, possibly due to a power failure"));
        }
        self.base_bytes = base_bytes;
        self.appended_bytes = valid_bytes as u64 - base_bytes.unwrap_or(0);
        Ok(())
    }

    /// Saves any changes since the last save. Returns the write cost in bytes.
    fn save_changes(&mut self) -> u64 {
        let clock = self.console.node().backend().clock().clone();
        let now_ms = clock.now_ms();
        let unsaved = Some(self.unsaved_since_ms)..Some(now_ms);
        let incidents = self.console.incidents_during(&unsaved, INCIDENTS_APPENDED_MAX);
        let has_chart_changes = self.monitor.charts.lock().has_changes();
        let has_changes = has_chart_changes || !incidents.is_empty() || self.monitor.history.lock().has_changes();
        if !has_changes || !self.may_write() {
            return 0;
        }
        // Each append prepays half its size toward the next rewrite, which happens once appends total twice the size of
        // the previous rewrite.
        let Some(base_bytes) = self.base_bytes.filter(|base| self.appended_bytes < 2 * base + SLACK_BYTES) else {
            let paid = self.appended_bytes / 2;
            return (self.rewrite(INCIDENTS_REWRITTEN_MAX) + REPLACE_BYTES).saturating_sub(paid);
        };
        self.unsaved_since_ms = now_ms;
        let alarms = self.monitor.history.lock().take_unsaved(clock.unix_ms());
        let frames = self.monitor.charts.lock().take_unsaved();
        let before = base_bytes + self.appended_bytes;
        let append = |bytes: Vec<u8>| {
            let bytes = if before == 0 { [HEAD, &bytes].concat() } else { bytes };
            OpenOptions::new().append(true).create(before == 0).mode(0o600).open(&self.path)?.write_all(&bytes)?;
            Ok(bytes.len() as u64)
        };
        let appended = MonitorRecord { incidents, alarms, frames }.encode().and_then(append);
        let len = appended.unwrap_or_else(|error| self.handle_failure(&error));
        let new_pages = (before + len).div_ceil(PAGE_BYTES) - before.div_ceil(PAGE_BYTES);
        self.appended_bytes += len;
        APPEND_BYTES + new_pages.min(1) * GROWTH_BYTES + new_pages * PAGE_BYTES + len / 2
    }

    /// Replaces the file with a single record that has up to `incidents_max` incidents of each kind. Returns the new
    /// length.
    fn rewrite(&mut self, incidents_max: usize) -> u64 {
        if !self.may_write() {
            return 0;
        }
        let clock = self.console.node().backend().clock().clone();
        self.unsaved_since_ms = clock.now_ms() + 1;
        let incidents = self.console.incidents_during(&(None..Some(self.unsaved_since_ms)), incidents_max);
        let alarms = self.monitor.history.lock().take_all(clock.unix_ms());
        let frames = self.monitor.charts.lock().take_all();
        let draft = self.path.with_extension("new");
        let replace = |bytes: Vec<u8>| {
            let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
            file.write_all(HEAD)?;
            file.write_all(&bytes)?;
            file.sync_all()?;
            fs::rename(&draft, &self.path)?;
            Ok((HEAD.len() + bytes.len()) as u64)
        };
        let replaced = MonitorRecord { incidents, alarms, frames }.encode().and_then(replace);
        self.appended_bytes = 0;
        self.base_bytes = replaced.as_ref().ok().copied();
        replaced.unwrap_or_else(|error| {
            // The temporary file may not exist.
            let _ = fs::remove_file(&draft);
            self.handle_failure(&error)
        })
    }

    /// Logs a failed write and makes the next save rewrite the file. Returns 0 as the number of bytes written.
    fn handle_failure(&mut self, error: &io::Error) -> u64 {
        tracing::warn!(path = %self.path.display(), %error, "failed to save chart data and incidents");
        self.base_bytes = None;
        0
    }

    /// Returns false while the disk is full or has failed. The last free space is reserved for the store.
    fn may_write(&self) -> bool {
        self.console.node().backend().storage().is_some_and(|storage| storage.check_writable().is_ok())
    }
}
