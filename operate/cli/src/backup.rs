//! `primer backup`: downloads a backup from a running broker, or reads the data directory of a stopped one.

use std::{
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

use anyhow::{Context, ensure};
use clap::Args;
use flate2::write::MultiGzDecoder;
use primer_config::Flags;
use primer_diagnostic::Diagnostic;
use primer_dump::{
    Configuration, DumpSummary, MaybeCompressed, Secrets,
    backup::{BackupStarted, EndBackup, ReadBackup, StartBackup},
};
use serde::Serialize;

use crate::{
    config, config_files,
    control::{self, ControlConnection, TargetArgs},
    dump::{ProgressLine, to_file},
    report, system_service, units,
};

/// Exit code of a backup that is missing nodes, corrupt records or the configuration.
const INCOMPLETE: u8 = 2;

/// Options of `primer backup`.
#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Backup {
    /// Omit the site's CA, the configuration files and bridge passwords. Devices will need a new ca.crt if you restore
    /// such a backup.
    #[arg(long)]
    without_secrets: bool,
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
    target: TargetArgs,
}

/// Result of a backup.
#[derive(Debug, Default, Serialize)]
struct BackupSummary {
    bytes: u64,
    /// Empty for a stopped broker.
    nodes: Vec<String>,
    missing: Vec<String>,
    skipped: u64,
    has_secrets: bool,
    /// Main configuration file, if the backup includes it.
    configuration: Option<PathBuf>,
    #[serde(skip)]
    warnings: Vec<Diagnostic>,
}

impl BackupSummary {
    /// Says which kind of backup was written.
    fn kind(&self) -> String {
        match (self.has_secrets, &self.configuration) {
            (true, Some(file)) => {
                format!("the backup includes secrets and the configuration in {}, so keep it private", file.display())
            }
            (true, None) => "the backup includes secrets, so keep it private; it has no configuration file".to_owned(),
            (false, _) => "the backup has no secrets, so devices will need a new ca.crt if you restore it".to_owned(),
        }
    }
}

pub(crate) fn run(Backup { without_secrets, directory, compress, file, target }: &Backup) -> anyhow::Result<ExitCode> {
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
    check_replaceable(file)?;
    let write = |out: &mut dyn Write| match directory {
        Some(directory) => back_up_stopped(directory, *without_secrets, gzip, out),
        None => back_up_running(target, *without_secrets, gzip, out),
    };
    let outcome = if is_to_stdout { write(&mut io::stdout().lock()) } else { to_file(file, write) };
    let mut outcome = BackupSummary { has_secrets: !without_secrets, ..outcome.context("backup failed")? };
    if is_to_stdout {
        report::note(outcome.kind());
    } else {
        outcome.bytes = file.metadata().map_or(outcome.bytes, |written| written.len());
        control::print(target, &outcome, |outcome| {
            let source = directory.as_ref().map_or_else(|| outcome.nodes.join(", "), |data| data.display().to_string());
            let size = units::bytes(outcome.bytes);
            format!("wrote {} ({size}) with data from {source}\n{}\n", file.display(), outcome.kind())
        })?;
    }
    let code = if outcome.warnings.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(INCOMPLETE) };
    outcome.warnings.into_iter().for_each(report::warning);
    Ok(code)
}

fn back_up_stopped(
    directory: &Path,
    without_secrets: bool,
    gzip: bool,
    out: &mut dyn Write,
) -> anyhow::Result<BackupSummary> {
    let secrets =
        if without_secrets { Secrets::LeftOut(primer_bridge::entry_without_secrets) } else { Secrets::Included };
    let mut reading = primer_dump::open(directory)?;
    let mut outcome = BackupSummary::default();
    let configuration = find_configuration(directory).unwrap_or_else(|error| {
        outcome.warnings.extend((!without_secrets).then(|| configuration_warning(report::diagnose(&error))));
        None
    });
    outcome.configuration = configuration.as_ref().filter(|_| !without_secrets).and_then(|found| found.file.clone());

    let mut progress = ProgressLine::new("backed up");
    let mut out = MaybeCompressed::new(out, gzip);
    let program = env!("CARGO_PKG_VERSION");
    let show = &mut |done: &_| progress.show(done);
    let DumpSummary { skipped, files_damaged, .. } =
        primer_dump::dump(directory, &mut reading, program, secrets, configuration, &mut out, show)?;
    out.finish().and_then(Write::flush).context("failed to write output")?;
    if skipped > 0 || files_damaged > 0 {
        let message =
            format!("store is corrupt; skipped {files_damaged} unreadable files and {skipped} unreadable records");
        outcome.warnings.push(Diagnostic::new(message).with_hint("run `primer store check --data DIR` for details"));
    }
    Ok(BackupSummary { skipped, ..outcome })
}

/// Looks in the usual places for the configuration that uses a data directory.
fn find_configuration(data: &Path) -> anyhow::Result<Option<Configuration>> {
    let canonical = data.canonicalize()?;
    let nearby = [Path::new("."), data, &data.join("..")].map(|directory| directory.join(config::FILE));
    let named = std::env::var_os("PRIMER_CONFIG").map(PathBuf::from);
    let candidates = named.into_iter().chain(nearby).chain(system_service::file(config::FILE));
    let mut first_error = None;
    for file in candidates.filter(|file| file.exists()) {
        let flags = Flags { config: Some(file), ..Flags::default() };
        match config::load(&flags).map(|settings| settings.broker.data?.directory.canonicalize().ok()) {
            Ok(configured) if configured.as_ref() == Some(&canonical) => {
                return config_files::snapshot(&flags).map(Some);
            }
            Ok(_) => {}
            // This may be the right file, with a variable that is not set in this shell.
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    first_error.map_or(Ok(None), Err)
}

/// Refuses to replace a file that is not a backup, such as a site file that was named by mistake.
fn check_replaceable(file: &Path) -> anyhow::Result<()> {
    let mut start = Vec::new();
    if file.is_file() {
        // If the file is unreadable, any problem will be reported when writing.
        let _ = std::fs::File::open(file).and_then(|file| file.take(1).read_to_end(&mut start));
    }
    // A backup starts with gzip's magic number or with a JSON object.
    ensure!(
        matches!(start[..], [] | [0x1f | b'{']),
        Diagnostic::new(format!("{} already exists and is not a backup", file.display()))
            .with_hint("choose another name")
    );
    Ok(())
}

fn configuration_warning(error: Diagnostic) -> Diagnostic {
    error.context("backup is missing the configuration").with_hint("run `primer config check`, then repeat the backup")
}

fn back_up_running(
    target: &TargetArgs,
    without_secrets: bool,
    gzip: bool,
    out: &mut dyn Write,
) -> anyhow::Result<BackupSummary> {
    let mut control = ControlConnection::open(target)?;
    let mut outcome = if gzip {
        download(&mut control, without_secrets, out)?
    } else {
        // The broker always compresses.
        let mut plain = MultiGzDecoder::new(out);
        let outcome = download(&mut control, without_secrets, &mut plain)?;
        plain.finish()?.flush()?;
        outcome
    };
    // The backup is complete regardless of what happens to the connection.
    let _ = control.end();
    if !outcome.missing.is_empty() {
        let nodes = outcome.missing.join(", ");
        outcome.warnings.push(
            Diagnostic::new(format!("backup is missing data from {nodes} (unreachable, or running without `--data`)"))
                .with_hint(
                    "messages stored only there are missing; check `primer cluster status`, then repeat the backup",
                ),
        );
    }
    if outcome.skipped > 0 {
        let message = format!("skipped {} corrupt records", outcome.skipped);
        outcome.warnings.push(Diagnostic::new(message).with_hint("check the disk for errors"));
    }
    Ok(outcome)
}

fn download(
    control: &mut ControlConnection,
    without_secrets: bool,
    out: &mut dyn Write,
) -> anyhow::Result<BackupSummary> {
    let BackupStarted { backup, nodes, missing, configuration, configuration_error } =
        control.call(&StartBackup { without_secrets })?;
    let warnings = configuration_error.map(configuration_warning).into_iter().collect();
    let mut outcome = BackupSummary { nodes, missing, configuration, warnings, ..BackupSummary::default() };
    let mut bar = ProgressBar::new();
    let mut is_last = false;
    while !is_last {
        let chunk = control.call(&ReadBackup { backup: backup.clone() })?;
        is_last = chunk.is_last;
        outcome.skipped = chunk.skipped;
        let share = if is_last { 1.0 } else { chunk.read_bytes as f64 / chunk.total_bytes.max(1) as f64 };
        let data = chunk.into_data();
        if let Err(error) = out.write_all(&data).and_then(|()| out.flush()) {
            // Otherwise the broker would only end the backup after a minute.
            let _ = control.call(&EndBackup { backup });
            return Err(error).context("failed to write output");
        }
        outcome.bytes += data.len() as u64;
        bar.show(share, outcome.bytes);
    }
    Ok(outcome)
}

/// Progress bar on a terminal. Prints nothing elsewhere.
struct ProgressBar {
    started: Instant,
    shown_at: Option<Instant>,
}

impl ProgressBar {
    const WIDTH: usize = 30;
    const PAUSE: Duration = Duration::from_millis(100);

    fn new() -> Self {
        Self { started: Instant::now(), shown_at: None }
    }

    fn show(&mut self, share: f64, bytes: u64) {
        let is_due = share >= 1.0 || self.shown_at.is_none_or(|at| at.elapsed() >= Self::PAUSE);
        if !is_due || !io::stderr().is_terminal() {
            return;
        }
        self.shown_at = Some(Instant::now());
        let filled = "#".repeat((share * Self::WIDTH as f64) as usize);
        let percent = (share * 100.0) as u8;
        let rate = units::bytes((bytes as f64 / self.started.elapsed().as_secs_f64().max(0.001)) as u64);
        eprint!("\r[{filled:-<width$}] {percent:3}%  {}  {rate}/s\x1b[K", units::bytes(bytes), width = Self::WIDTH);
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        if self.shown_at.is_some() {
            eprintln!();
        }
    }
}
