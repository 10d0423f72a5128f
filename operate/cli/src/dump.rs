//! `primer backup --data` and `primer restore`: files, progress, and the final report.

use std::{
    fs::File,
    io::{self, IsTerminal, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::Context;
use clap::Args;
use primer_broker::storage;
use primer_diagnostic::Diagnostic;
use primer_dump::{Dumped, Packed, Progress, Restored, Secrets, Source};

use crate::{
    data_dir::{budget, budget_bytes, leave_to_owner},
    report,
    units::count_of,
};

/// Exit code of a dump or a backup that lacks damaged parts of the store, or nodes.
pub(crate) const INCOMPLETE: u8 = 2;

/// Options of `primer restore`.
#[derive(Debug, Args)]
pub(crate) struct Restore {
    /// Data directory to restore into. Created if it does not exist.
    #[arg(long = "data", value_name = "DIR", env = "PRIMER_DATA")]
    directory: PathBuf,
    /// Merge the backup into an existing data directory. Entries in the backup replace existing sessions (including
    /// their messages), retained messages, rule scripts, rule state and device records with the same name. Messages are
    /// appended to existing queues.
    #[arg(long)]
    merge: bool,
    /// Connect to the cluster and to bridge remotes on startup. By default, the restored broker waits for `primer
    /// cluster join` or `primer bridge resume`, in case the original broker is still running.
    #[arg(long)]
    connect: bool,
    /// Maximum size of the data directory [default: 4G or half of the free space, whichever is smaller]. Existing files
    /// in the directory count as free space.
    #[arg(long, value_parser = budget, env = "PRIMER_DISK_LIMIT")]
    disk_limit: Option<u64>,
    /// Backup file, optionally gzip-compressed, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Writes a dump. A file gets its name only when it is complete.
pub(crate) fn dump(directory: &Path, with_secrets: bool, gzip: bool, file: &Path) -> anyhow::Result<ExitCode> {
    let secrets = if with_secrets { Secrets::Included } else { Secrets::LeftOut(primer_bridge::entry_without_secrets) };
    let mut reading = primer_dump::open(directory)?;
    let mut shown = Shown::new("backed up");
    let mut write = |out: &mut dyn Write| -> anyhow::Result<Dumped> {
        let mut out = Packed::new(out, gzip);
        let program = env!("CARGO_PKG_VERSION");
        let dumped =
            primer_dump::dump(directory, &mut reading, program, secrets, &mut out, &mut |done| shown.show(done))?;
        out.finish().and_then(Write::flush).context("failed to write backup")?;
        Ok(dumped)
    };
    let dumped = if file == Path::new("-") { write(&mut io::stdout())? } else { to_file(file, write)? };
    shown.end(&dumped.progress);
    Ok(judge(&dumped))
}

/// Creates a file that only its owner can read, since payloads may be confidential. Removes a leftover of an earlier
/// dump first, and also a link, which would redirect the output.
fn begin(part: &Path) -> io::Result<File> {
    match std::fs::remove_file(part) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => File::options().write(true).create_new(true).mode(0o600).open(part),
    }
}

/// Writes a file that gets its name only when it is complete on the disk.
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
    // The name then survives a power cut. Some folders can be written, but not opened.
    let _ = File::open(Path::new(".").join(file).with_file_name(".")).and_then(|folder| folder.sync_all());
    written
}

fn judge(dumped: &Dumped) -> ExitCode {
    if dumped.left_out == 0 && dumped.files_damaged == 0 {
        return ExitCode::SUCCESS;
    }
    report::warning(
        Diagnostic::new(format!(
            "store is corrupt; skipped {} unreadable files and {} unreadable records",
            dumped.files_damaged, dumped.left_out
        ))
        .with_hint("run `primer store check --data DIR` for details"),
    );
    ExitCode::from(INCOMPLETE)
}

/// Creates a data directory from a dump.
pub(crate) fn restore(arguments: Restore) -> anyhow::Result<ExitCode> {
    let Restore { directory, merge, connect, disk_limit, file } = arguments;
    let budget_bytes = disk_limit.unwrap_or_else(|| budget_bytes(&directory));
    let store = storage::Options { budget_bytes, ..storage::Options::default() };
    let what = primer_dump::Restore {
        directory: directory.clone(),
        store,
        merge,
        holds: !connect,
        redact: primer_bridge::entry_without_secrets,
    };
    let source =
        if file == Path::new("-") { Source::Stream(Box::new(io::stdin())) } else { Source::File(file.clone()) };
    let mut shown = Shown::new("restored");
    let restored = primer_dump::restore(what, source, &mut |done| shown.show(done));
    leave_to_owner(&directory);
    let restored = restored.with_context(|| format!("nothing was restored from {}", file.display()))?;
    shown.end(&restored.progress);
    if shown.is_terminal && !connect {
        report::note(
            Diagnostic::new("the restored broker will not connect to its cluster or bridges automatically")
                .with_hint("once it is running, run `primer cluster join` or `primer bridge resume NAME`"),
        );
    }
    if shown.is_terminal && merge {
        let Restored { sessions_kept, queues_kept, tables_kept, rows_kept, messages_kept, .. } = restored;
        let Restored { sessions_replaced, tables_replaced, rows_replaced, queues_united, .. } = restored;
        eprintln!(
            "kept {}, {}, {}, {} and {}",
            count_of(sessions_kept, "session"),
            count_of(queues_kept, "queue"),
            count_of(tables_kept, "table"),
            count_of(rows_kept, "row"),
            count_of(messages_kept, "message")
        );
        eprintln!(
            "replaced {}, {} and {}, appended messages to {}",
            count_of(sessions_replaced, "session"),
            count_of(tables_replaced, "table"),
            count_of(rows_replaced, "row"),
            count_of(queues_united, "queue")
        );
    }
    if !restored.missing_nodes.is_empty() {
        let nodes = restored.missing_nodes.join(", ");
        report::warning(format!("backup has no data from {nodes}; messages stored only there were not restored"));
    }
    if restored.left_out > 0 {
        report::warning(format!(
            "backup is missing {} due to corruption in the original store",
            count_of(restored.left_out, "record")
        ));
    }
    Ok(ExitCode::SUCCESS)
}

/// Progress display on a terminal. Prints nothing elsewhere.
struct Shown {
    did: &'static str,
    is_terminal: bool,
    begun: Instant,
    last: Instant,
}

impl Shown {
    fn new(did: &'static str) -> Self {
        Self { did, is_terminal: io::stderr().is_terminal(), begun: Instant::now(), last: Instant::now() }
    }

    fn show(&mut self, done: &Progress) {
        const PAUSE: Duration = Duration::from_millis(200);
        /// Number of messages between two checks of the clock.
        const LOOK: u64 = 64;
        if self.is_terminal && done.messages.is_multiple_of(LOOK) && self.last.elapsed() >= PAUSE {
            self.last = Instant::now();
            eprint!("\r{}\x1b[K", self.line(done));
        }
    }

    fn end(&self, done: &Progress) {
        if self.is_terminal {
            eprintln!("\r{}\x1b[K", self.line(done));
        }
    }

    fn line(&self, done: &Progress) -> String {
        let seconds = self.begun.elapsed().as_secs_f64();
        let mib = done.bytes as f64 / f64::from(1 << 20);
        let Progress { sessions, queues, tables, rows, messages, .. } = done;
        format!(
            "{} {}, {}, {}, {}, {}: {mib:.1} MiB in {seconds:.1} s, {:.1} MiB/s",
            self.did,
            count_of(sessions, "session"),
            count_of(queues, "queue"),
            count_of(tables, "table"),
            count_of(rows, "row"),
            count_of(messages, "message"),
            mib / seconds.max(0.001)
        )
    }
}
