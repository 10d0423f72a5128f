//! `primer backup`: downloads a backup from a running broker, or reads the data directory of a stopped one.

use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Args;
use flate2::write::MultiGzDecoder;
use primer_diagnostic::Diagnostic;
use primer_dump::backup::{EndBackup, ReadBackup, StartBackup, Started};
use serde::Serialize;

use crate::{
    control::{self, Control, Target},
    dump::{self, INCOMPLETE, to_file},
    report, units,
};

/// Options of `primer backup`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Backup {
    /// Include the node identity, cluster secret and bridge passwords. Anyone with such a backup can impersonate the
    /// node.
    #[arg(long)]
    with_secrets: bool,
    /// Back up the data directory of a stopped broker instead of connecting to a running one.
    #[arg(long = "data", value_name = "DIR")]
    directory: Option<PathBuf>,
    /// Compress with gzip (implied if FILE ends in .gz).
    #[arg(long)]
    compress: bool,
    /// Output file in JSON Lines format, such as primer.jsonl.gz, or `-` for standard output.
    #[arg(value_name = "FILE", default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    target: Target,
}

/// Result of a backup.
#[derive(Debug, Serialize)]
struct Outcome {
    bytes: u64,
    nodes: Vec<String>,
    missing: Vec<String>,
    left_out: u64,
}

pub(crate) fn run(Backup { with_secrets, directory, compress, file, target }: &Backup) -> anyhow::Result<ExitCode> {
    let gzip = *compress || file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz"));
    let is_verb = ["ls", "list", "show", "create", "rm", "restore"].iter().any(|verb| file.as_os_str() == *verb);
    ensure!(
        !is_verb,
        Diagnostic::new("`primer backup` has no subcommands")
            .with_hint(format!("to write to a file with that name, use ./{}", file.display()))
    );
    let is_to_stdout = file == Path::new("-");
    ensure!(
        !is_to_stdout || !io::stdout().is_terminal(),
        Diagnostic::new("refusing to write a backup to the terminal")
            .with_hint("specify an output file, for example `primer backup primer.jsonl.gz`")
    );
    if let Some(directory) = directory {
        return dump::dump(directory, *with_secrets, gzip, file);
    }
    let mut control = Control::open(target)?;
    let mut write = |out: &mut dyn Write| {
        if gzip {
            return download(&mut control, *with_secrets, out);
        }
        // The broker always compresses.
        let mut plain = MultiGzDecoder::new(out);
        let outcome = download(&mut control, *with_secrets, &mut plain)?;
        plain.finish()?.flush()?;
        Ok(outcome)
    };
    let outcome = if is_to_stdout { write(&mut io::stdout().lock()) } else { to_file(file, write) };
    let mut outcome = outcome.context("backup failed")?;
    outcome.bytes = file.metadata().map_or(outcome.bytes, |written| written.len());
    // The file is complete, whatever becomes of the connection.
    let _ = control.end();
    if !is_to_stdout {
        control::print(target, &outcome, |Outcome { bytes, nodes, .. }| {
            format!("wrote {} ({}) with data from {}\n", file.display(), units::bytes(*bytes), nodes.join(", "))
        })?;
    }
    if !outcome.missing.is_empty() {
        report::warning(
            Diagnostic::new(format!(
                "backup is missing data from {} (unreachable, or running without `--data`)",
                outcome.missing.join(", ")
            ))
            .with_hint(
                "messages stored only there are not included; check `primer cluster status`, then repeat the backup",
            ),
        );
    }
    if outcome.left_out > 0 {
        report::warning(
            Diagnostic::new(format!("skipped {} corrupt records", outcome.left_out))
                .with_hint("check the disk for errors"),
        );
    }
    let is_complete = outcome.missing.is_empty() && outcome.left_out == 0;
    Ok(if is_complete { ExitCode::SUCCESS } else { ExitCode::from(INCOMPLETE) })
}

fn download(control: &mut Control, with_secrets: bool, out: &mut dyn Write) -> anyhow::Result<Outcome> {
    let Started { backup, nodes, missing } = control.call(&StartBackup { with_secrets })?;
    let mut outcome = Outcome { bytes: 0, nodes, missing, left_out: 0 };
    let mut bar = Bar::new();
    let mut is_last = false;
    while !is_last {
        let chunk = control.call(&ReadBackup { backup: backup.clone() })?;
        is_last = chunk.is_last;
        outcome.left_out = chunk.left_out;
        let share = if is_last { 1.0 } else { chunk.read_bytes as f64 / chunk.total_bytes.max(1) as f64 };
        let data = chunk.into_data();
        if let Err(error) = out.write_all(&data).and_then(|()| out.flush()) {
            // Otherwise the broker ends the backup after a minute.
            let _ = control.call(&EndBackup { backup });
            return Err(error).context("failed to write output");
        }
        outcome.bytes += data.len() as u64;
        bar.show(share, outcome.bytes);
    }
    Ok(outcome)
}

/// Progress bar on a terminal. Prints nothing elsewhere.
struct Bar {
    begun: Instant,
    shown_at: Option<Instant>,
}

impl Bar {
    const WIDTH: usize = 30;
    const PAUSE: Duration = Duration::from_millis(100);

    fn new() -> Self {
        Self { begun: Instant::now(), shown_at: None }
    }

    fn show(&mut self, share: f64, bytes: u64) {
        let is_due = share >= 1.0 || self.shown_at.is_none_or(|at| at.elapsed() >= Self::PAUSE);
        if !is_due || !io::stderr().is_terminal() {
            return;
        }
        self.shown_at = Some(Instant::now());
        let filled = "#".repeat((share * Self::WIDTH as f64) as usize);
        let percent = (share * 100.0) as u8;
        let rate = units::bytes((bytes as f64 / self.begun.elapsed().as_secs_f64().max(0.001)) as u64);
        eprint!("\r[{filled:-<width$}] {percent:3}%  {}  {rate}/s\x1b[K", units::bytes(bytes), width = Self::WIDTH);
    }
}

impl Drop for Bar {
    fn drop(&mut self) {
        if self.shown_at.is_some() {
            eprintln!();
        }
    }
}
