//! `primer restore`: rebuilds a site from a backup, or restores only its data.
//!
//! The new store is staged first, then the files are written, and then the store is committed. A failure at any step
//! undoes the earlier ones.

mod batch;
mod layout;
mod site;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail};
use clap::Args;
use primer::StoreOptions;
use primer_broker::DataOptions;
use primer_config::{Flags, mosquitto::ServicePaths};
use primer_diagnostic::Diagnostic;
use primer_dump::{BackupReader, Configuration, DumpSource, ExistingData, RestoreSummary, StagedRestore};

use self::{
    batch::FileTransaction,
    site::{CaSource, ConfigSource, RebuiltSite, RestoreSite},
};
use crate::{
    config,
    config_files::normalize,
    data_dir::{budget, budget_bytes, restore_file_ownership},
    dump::{ProgressLine, summary},
    init, report,
    units::count_of,
};

/// Options of `primer restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file, optionally gzip-compressed, or `-` for standard input.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Directory for the configuration, keys and data. Created if it does not exist [default: the current directory].
    directory: Option<PathBuf>,
    /// Restore the system service in /etc/primer and /var/lib/primer. The service must be stopped.
    #[arg(long, conflicts_with = "directory")]
    install: bool,
    /// Let bridges and a configured cluster connect on startup. Use this if the original broker is gone. By default,
    /// the restored broker waits for `primer bridge resume` or `primer cluster join`.
    #[arg(long)]
    connect: bool,
    /// Restore only the data, into this data directory. No configuration or certificates are written.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["directory", "install"])]
    data: Option<PathBuf>,
    /// Add the backup to the existing data, and keep the existing configuration and CA. Entries in the backup replace
    /// existing sessions (including their messages), retained messages, rule scripts, rule state and device records
    /// with the same name. Messages are appended to existing queues.
    #[arg(long)]
    merge: bool,
    /// Maximum size of the data directory [default: 4G or half of the free space, whichever is smaller]. Existing files
    /// in the directory count as free space.
    #[arg(long, value_parser = budget, env = "PRIMER_DISK_LIMIT")]
    disk_limit: Option<u64>,
}

pub(crate) fn run(options: &RestoreArgs) -> anyhow::Result<()> {
    options.restore().with_context(|| format!("nothing was restored from {}", options.file.display()))
}

impl RestoreArgs {
    fn restore(&self) -> anyhow::Result<()> {
        self.check_file()?;
        if let Some(data) = &self.data {
            return self.restore_data(data, None);
        }
        init::check_target(self.install, self.directory.as_deref())?;
        let directory = match &self.directory {
            _ if self.install => ServicePaths::default().configuration,
            directory => normalize(directory.as_deref().unwrap_or(Path::new(".")))?,
        };
        let configured = configured_data(&directory)?;
        if !self.merge {
            return self.restore_site(directory, configured.as_ref());
        }
        let DataOptions { directory: data, store } = configured.with_context(|| {
            Diagnostic::new(format!("no data directory is configured in {}", directory.display()))
                .with_hint("specify the directory that contains primer.toml, or pass `--data DIR`")
        })?;
        self.restore_data(&data, Some(store.budget_bytes))
    }

    /// Checks that the backup exists and is not a directory. Either can mean that the arguments are swapped.
    fn check_file(&self) -> anyhow::Result<()> {
        if self.is_stdin() {
            return Ok(());
        }
        let message = match fs::metadata(&self.file) {
            Ok(metadata) if metadata.is_dir() => "expected a backup file, but found a directory",
            Err(error) if error.kind() == io::ErrorKind::NotFound => "backup file not found",
            _ => return Ok(()),
        };
        let misplaced = self.directory.as_ref().or(self.data.as_ref()).filter(|path| path.is_file());
        let hint = misplaced.map(|path| format!("{} is a file; try swapping the two paths", path.display()));
        bail!(Diagnostic { message: message.to_owned(), hint })
    }

    fn is_stdin(&self) -> bool {
        self.file == Path::new("-")
    }

    fn restore_data(&self, data: &Path, configured_limit: Option<u64>) -> anyhow::Result<()> {
        let backup = self.open()?;
        let has_secrets = backup.has_secrets();
        let existing = if self.merge { ExistingData::Merge } else { ExistingData::Refuse };
        let restored = self.stage(backup, data, configured_limit, existing).and_then(|staged| Ok(staged.commit()?));
        restore_file_ownership(data);
        let restored = restored?;
        println!("Restored {} to {}.", summary(&restored.progress), data.display());
        if self.merge {
            print_merge(&restored);
        }
        self.print_paused_bridges_notice();
        if !has_secrets && !self.merge {
            warn_about_missing_secrets("run `primer init --renew` in the site's directory to create a new CA");
        }
        warn_about_missing_data(&restored);
        Ok(())
    }

    fn restore_site(&self, directory: PathBuf, configured: Option<&DataOptions>) -> anyhow::Result<()> {
        let backup = self.open()?;
        let (has_secrets, is_of_cluster, time) =
            (backup.has_secrets(), backup.is_cluster_backup(), backup.time().to_owned());
        let saved = backup.configuration().cloned();
        let data = match configured {
            Some(data) => normalize(&data.directory)?,
            None if self.install => ServicePaths::default().data,
            None => default_data(&directory, saved.as_ref()),
        };
        let site = RestoreSite { directory, data, is_service: self.install, saved };

        let mut batch = FileTransaction::new(self.install.then_some(&*site.directory))?;
        batch.create_directory(&site.directory)?;
        batch.create_private_directory(&site.data)?;
        let limit = configured.map(|data| data.store.budget_bytes);
        let outcome = self.stage(backup, &site.data, limit, ExistingData::ReplaceUnused).and_then(|mut staged| {
            let rebuilt = site.rebuild(&mut staged, &mut batch)?;
            Ok((rebuilt, staged.commit()?))
        });
        restore_file_ownership(&site.data);
        let (rebuilt, restored) = outcome?;
        let renamed = batch.commit();

        let (node, directory) = (&rebuilt.settings.broker.node_name, site.directory.display());
        println!("Restored node {node:?} in {directory} from a backup taken at {time}.\n");
        print_site(&site, &rebuilt, &restored, &renamed);
        let named_directory = self.directory.as_ref().map(|_| &*site.directory);
        println!("\nStart the broker:\n  {}", init::start_command(self.install, named_directory));
        self.print_paused_bridges_notice();
        if is_of_cluster {
            println!("\nThis node replaces the whole cluster. Add new nodes with `primer cluster invite`.");
            println!(
                "If one of the original nodes is still running, use `primer init --join` instead of this restore."
            );
        }
        warn_about_site(&site, &rebuilt, has_secrets);
        warn_about_missing_data(&restored);
        Ok(())
    }

    fn open(&self) -> anyhow::Result<BackupReader> {
        let source = if self.is_stdin() {
            DumpSource::Stream(Box::new(io::stdin()))
        } else {
            DumpSource::File(self.file.clone())
        };
        Ok(BackupReader::open(source)?)
    }

    fn stage(
        &self,
        backup: BackupReader,
        data: &Path,
        configured_limit: Option<u64>,
        existing: ExistingData,
    ) -> anyhow::Result<StagedRestore> {
        let budget_bytes = self.disk_limit.or(configured_limit).unwrap_or_else(|| budget_bytes(data));
        let what = primer_dump::RestoreOptions {
            directory: data.to_owned(),
            store: StoreOptions { budget_bytes, ..StoreOptions::default() },
            existing,
            holds: !self.connect,
            redact: primer_bridge::entry_without_secrets,
        };
        let mut progress = ProgressLine::new("restored");
        Ok(backup.stage(what, &mut |done| progress.show(done))?)
    }

    fn print_paused_bridges_notice(&self) {
        if !self.connect {
            println!("\nBridges stay paused, in case the original broker is still running (see `--connect`).");
            println!("Once the broker is up, start each one with `primer bridge resume NAME`.");
            println!("If the configuration specifies a cluster, rejoin it with `primer cluster join`.");
        }
    }
}

/// Returns the data directory that the environment or an existing configuration in `directory` specifies.
fn configured_data(directory: &Path) -> anyhow::Result<Option<DataOptions>> {
    let file = Some(directory.join(config::FILE)).filter(|file| file.exists());
    let settings = config::load(&Flags { config: file, ..Flags::default() }).context(
        Diagnostic::new("the existing configuration is invalid")
            .with_hint("fix or remove it, or restore into another directory"),
    )?;
    Ok(settings.broker.data)
}

/// Returns the data directory for a site that has no configuration yet. A copy of a site never uses the original's.
fn default_data(directory: &Path, saved: Option<&Configuration>) -> PathBuf {
    let original = saved.filter(|saved| saved.file.as_deref().and_then(Path::parent) == Some(directory));
    original.and_then(|saved| normalize(&saved.data).ok()).unwrap_or_else(|| directory.join("data"))
}

fn print_site(site: &RestoreSite, rebuilt: &RebuiltSite, restored: &RestoreSummary, renamed: &[PathBuf]) {
    println!("  Data:           {} in {}", summary(&restored.progress), site.data.display());
    let config = match rebuilt.config {
        ConfigSource::Backup => "primer.toml and the files that it refers to, from the backup",
        ConfigSource::Existing => "kept the existing primer.toml, because the backup has none",
        ConfigSource::Default => "default primer.toml, because the backup has none",
    };
    println!("  Configuration:  {config}");
    match rebuilt.ca {
        CaSource::Backup => println!("  CA:             from the backup, so devices can keep their ca.crt"),
        CaSource::New => println!("  CA:             new"),
        CaSource::Unchanged => {}
    }
    if !rebuilt.hosts.is_empty() {
        println!("  Certificate:    valid for {}", rebuilt.hosts.join(", "));
    }
    if let Some(path) = &rebuilt.replaced_store {
        println!("  Previous data:  saved as {}; its users and passwords no longer apply", path.display());
        println!("  Context:        may still have the previous password; check with `primer context ls`");
    }
    if !renamed.is_empty() {
        let names = renamed.iter().map(|path| path.strip_prefix(&site.directory).unwrap_or(path).display().to_string());
        println!("  Previous files: {}", names.collect::<Vec<_>>().join(", "));
    }
}

fn print_merge(restored: &RestoreSummary) {
    println!(
        "Kept {}, {}, {}, {} and {}.",
        count_of(restored.sessions_kept, "session"),
        count_of(restored.queues_kept, "queue"),
        count_of(restored.tables_kept, "table"),
        count_of(restored.rows_kept, "row"),
        count_of(restored.messages_kept, "message")
    );
    println!(
        "Replaced {}, {} and {}, and appended messages to {}.",
        count_of(restored.sessions_replaced, "session"),
        count_of(restored.tables_replaced, "table"),
        count_of(restored.rows_replaced, "row"),
        count_of(restored.queues_united, "queue")
    );
}

fn warn_about_site(site: &RestoreSite, rebuilt: &RebuiltSite, has_secrets: bool) {
    let copy_ca = format!("copy {} to them", site.directory.join("ca.crt").display());
    match rebuilt.ca {
        CaSource::New if has_secrets => report::warning(
            Diagnostic::new("the backup has no CA, so devices that use TLS will need a new ca.crt").with_hint(copy_ca),
        ),
        CaSource::New => warn_about_missing_secrets(&copy_ca),
        CaSource::Unchanged if !has_secrets => {
            warn_about_missing_secrets(&format!("{copy_ca}, unless they already trust that file"));
        }
        CaSource::Backup | CaSource::Unchanged => {}
    }
    if let Some(saved) = site.saved.as_ref().filter(|saved| !saved.overrides.is_empty()) {
        report::warning(
            Diagnostic::new(format!(
                "the backup does not contain settings from the command line or environment: {}",
                saved.overrides.join(", ")
            ))
            .with_hint("start the broker with the same options, or add them to primer.toml"),
        );
    }
}

fn warn_about_missing_secrets(hint: &str) {
    report::warning(
        Diagnostic::new("the backup was created without secrets, so devices that use TLS will need a new ca.crt")
            .with_hint(hint),
    );
    report::warning(
        Diagnostic::new("bridge passwords were not restored").with_hint("set them with `primer bridge update NAME`"),
    );
}

fn warn_about_missing_data(restored: &RestoreSummary) {
    if !restored.missing_nodes.is_empty() {
        let nodes = restored.missing_nodes.join(", ");
        report::warning(format!("backup has no data from {nodes}; messages stored only there were not restored"));
    }
    if restored.skipped > 0 {
        report::warning(format!(
            "backup is missing {} due to corruption in the original store",
            count_of(restored.skipped, "record")
        ));
    }
}
