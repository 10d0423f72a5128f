//! Output files and progress display for `primer backup` and `primer restore`.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use anyhow::Context;
use primer_dump::DumpProgress;

use crate::units::count_of;

/// Creates a file that only its owner can read, since it contains keys and payloads. First removes any leftover from an
/// earlier dump, or a link that would redirect the output.
fn begin(part: &Path) -> io::Result<File> {
    match std::fs::remove_file(part) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::options().write(true).create_new(true).mode(0o600).open(part),
    }
}

/// Writes to a temporary file, and renames it to `file` only once it is fully on disk.
pub(crate) fn to_file<T>(file: &Path, write: impl FnOnce(&mut dyn Write) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let mut name = file.as_os_str().to_owned();
    name.push(".part");
    let part = PathBuf::from(name);
    let cannot = || format!("failed to write {}", file.display());
    let mut out = begin(&part).with_context(cannot)?;
    let written = write(&mut out).and_then(|written| {
        out.sync_all().and_then(|()| std::fs::rename(&part, file)).with_context(cannot)?;
        Ok(written)
    });
    if written.is_err() {
        // The file may not exist.
        let _ = std::fs::remove_file(&part);
    }
    // Sync the directory so that the name survives a power failure. Some directories are writable but cannot be opened.
    let _ = File::open(Path::new(".").join(file).with_file_name(".")).and_then(|folder| folder.sync_all());
    written
}

/// Summarizes the session, queue, table, row and message counts.
pub(crate) fn summary(DumpProgress { sessions, queues, tables, rows, messages, .. }: &DumpProgress) -> String {
    format!(
        "{}, {}, {}, {} and {}",
        count_of(sessions, "session"),
        count_of(queues, "queue"),
        count_of(tables, "table"),
        count_of(rows, "row"),
        count_of(messages, "message")
    )
}

/// A progress line that is erased on drop. Prints nothing unless stderr is a terminal.
pub(crate) struct ProgressLine {
    verb: &'static str,
    is_terminal: bool,
    started: Instant,
    last: Instant,
}

impl ProgressLine {
    pub(crate) fn new(verb: &'static str) -> Self {
        Self { verb, is_terminal: io::stderr().is_terminal(), started: Instant::now(), last: Instant::now() }
    }

    pub(crate) fn show(&mut self, done: &DumpProgress) {
        const PAUSE: Duration = Duration::from_millis(200);
        /// Number of messages between clock checks.
        const MESSAGES_PER_CHECK: u64 = 64;
        if self.is_terminal && done.messages.is_multiple_of(MESSAGES_PER_CHECK) && self.last.elapsed() >= PAUSE {
            self.last = Instant::now();
            let mib = done.bytes as f64 / f64::from(1 << 20);
            let rate = mib / self.started.elapsed().as_secs_f64();
            eprint!("\r{} {}: {mib:.1} MiB, {rate:.1} MiB/s\x1b[K", self.verb, summary(done));
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_terminal {
            eprint!("\r\x1b[K");
        }
    }
}
