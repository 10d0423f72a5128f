//! Backups of running brokers: the commands of `$CONTROL/backup/v1` (docs/design/storage.md#backups).
//!
//! A backup is a compressed dump of an image of the store. In a cluster, the dumps of all nodes follow each other.
//! `download` is the side of the node that was asked, and `part` that of each node. Nothing is written to a disk, and
//! nothing is produced faster than the caller reads.

mod download;
mod limits;
mod part;
mod slots;

use std::{fmt, path::PathBuf, sync::Arc};

use primer::internal::frontend::{CommandError, Router};
use primer_broker::admin::console::Console;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use self::{
    download::Download,
    part::{PartCall, Parts},
    slots::Slots,
};
use super::{Configuration, Redact, format::Base64};

primer::internal::commands! {
    handler HANDLER;
    Changes "startBackup": StartBackup => Started;
    Reads "readBackup": ReadBackup => Chunk;
    Reads "endBackup": EndBackup => ();
}

const HANDLER: &str = "backup";

/// Begins a backup of the cluster. The backup has every message that was acknowledged before, and is still waiting.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartBackup {
    /// Omits the site's CA, the configuration files and the passwords of bridges.
    #[serde(default)]
    pub without_secrets: bool,
}

/// Backup that can be read.
#[derive(Debug, Serialize, Deserialize)]
pub struct Started {
    /// Identifier for the other commands. It ends after a minute without a read.
    pub backup: String,
    /// Nodes whose data the backup has.
    pub nodes: Vec<String>,
    /// Nodes that do not answer, have no data directory, or are of a version without backups.
    pub missing: Vec<String>,
    /// Main configuration file, if the backup includes it.
    pub configuration: Option<PathBuf>,
    /// Why the configuration could not be read. The backup then contains only the data.
    pub configuration_error: Option<Diagnostic>,
}

/// Reads the next bytes of a backup.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadBackup {
    /// Identifier of the backup.
    pub backup: String,
}

/// Next bytes of a backup, and the progress.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Chunk {
    /// Bytes of the file. There may be none yet.
    data: Base64<'static>,
    /// True at the end of the file.
    pub is_last: bool,
    /// Bytes of the stores that were read.
    pub read_bytes: u64,
    /// Estimate of all bytes of the stores. The file has another size.
    pub total_bytes: u64,
    /// Number of damaged records that the file lacks so far.
    pub left_out: u64,
}

impl Chunk {
    /// Returns the bytes of the file.
    #[must_use]
    pub fn into_data(self) -> Vec<u8> {
        self.data.0.into_owned()
    }
}

/// Gives a backup up before its end.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndBackup {
    /// Identifier of the backup.
    pub backup: String,
}

/// Service for backups. Dropping the value ends it.
#[derive(Debug)]
pub struct Backups {
    _service: Arc<Service>,
}

struct Service {
    parts: Arc<Parts>,
    downloads: Slots<tokio::sync::Mutex<Download>>,
    read_configuration: Box<dyn Fn() -> Result<Configuration, Diagnostic> + Send + Sync>,
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").field("parts", &self.parts).finish_non_exhaustive()
    }
}

impl Backups {
    /// Registers the commands, and answers the other nodes. `redact` removes the secrets from a table's value.
    /// `read_configuration` is called once for each backup, and may block.
    #[must_use]
    pub fn start(
        console: Console,
        redact: Redact,
        read_configuration: impl Fn() -> Result<Configuration, Diagnostic> + Send + Sync + 'static,
    ) -> Self {
        let node = console.node().clone();
        let parts = Arc::new(Parts::new(console, redact));
        node.backend().channels().serve_call::<PartCall>(&parts);
        let service =
            Arc::new(Service { parts, downloads: Slots::default(), read_configuration: Box::new(read_configuration) });
        let weak = Arc::downgrade(&service);
        let router = Router::new(move || weak.upgrade()).on(start).on(read).on(end);
        node.backend().set_commands(HANDLER, Arc::new(router));
        Self { _service: service }
    }
}

async fn start(service: Arc<Service>, request: StartBackup) -> Result<Started, CommandError> {
    let reader = Arc::clone(&service);
    let configuration = spawn_blocking(move || (reader.read_configuration)()).await;
    let configuration = configuration.unwrap_or_else(|error| Err(error.to_string().into()));
    let (download, started) = Download::start(&service.parts, !request.without_secrets, configuration).await?;
    service.downloads.insert(&started.backup, download.into()).map_err(CommandError::unavailable)?;
    Ok(started)
}

async fn read(service: Arc<Service>, ReadBackup { backup }: ReadBackup) -> Result<Chunk, CommandError> {
    let download = service.downloads.get(&backup).map_err(CommandError::not_found)?;
    let chunk = download.lock().await.read().await;
    let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_last);
    if !has_more {
        service.downloads.remove(&backup);
    }
    chunk.map_err(CommandError::unavailable)
}

async fn end(service: Arc<Service>, EndBackup { backup }: EndBackup) -> Result<(), CommandError> {
    service.downloads.remove(&backup);
    Ok(())
}
