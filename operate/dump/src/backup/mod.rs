//! Online backups: the `$CONTROL/backup/v1` commands (docs/design/storage.md#backups).
//!
//! A backup is a compressed dump of a store image. In a cluster, the dumps of all nodes are concatenated. `download`
//! runs on the node that received the request, and `part` runs on every node. Nothing is written to disk, and data is
//! produced only as fast as the caller reads it.

mod download;
mod limits;
mod part;
mod slots;

use std::{fmt, path::PathBuf, sync::Arc};

use primer::frontend::command::{CommandError, CommandRouter};
use primer_broker::admin::console::Console;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use self::{
    download::BackupDownload,
    part::{BackupParts, PartCall},
    slots::BackupSlots,
};
use super::{Configuration, Redact, format::Base64};

primer::frontend::command::commands! {
    handler HANDLER;
    Changes "startBackup": StartBackup => BackupStarted;
    Reads "readBackup": ReadBackup => Chunk;
    Reads "endBackup": EndBackup => ();
}

const HANDLER: &str = "backup";

/// Starts a backup of the cluster. It includes every previously acknowledged message that is still queued.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartBackup {
    /// Omits the site's CA, the configuration files and bridge passwords.
    #[serde(default)]
    pub without_secrets: bool,
}

/// A backup that is ready to be read.
#[derive(Debug, Serialize, Deserialize)]
pub struct BackupStarted {
    /// Backup ID to pass to the other commands. It expires after one minute without a read.
    pub backup: String,
    /// Nodes whose data is included in the backup.
    pub nodes: Vec<String>,
    /// Nodes that did not respond, have no data directory, or run a version without backup support.
    pub missing: Vec<String>,
    /// Main configuration file, if the backup includes it.
    pub configuration: Option<PathBuf>,
    /// Why the configuration could not be read. The backup then contains only the data.
    pub configuration_error: Option<Diagnostic>,
}

/// Reads the next chunk of a backup.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReadBackup {
    /// Backup ID.
    pub backup: String,
}

/// The next chunk of a backup, with progress information.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Chunk {
    /// File contents. Empty if no data is ready yet.
    data: Base64<'static>,
    /// True if this is the final chunk.
    pub is_last: bool,
    /// Bytes read from the stores so far.
    pub read_bytes: u64,
    /// Estimated total size of the stores in bytes. This differs from the size of the backup file.
    pub total_bytes: u64,
    /// Number of corrupt records omitted from the file so far.
    #[serde(rename = "left_out")]
    pub skipped: u64,
}

impl Chunk {
    /// Returns the file contents in this chunk.
    #[must_use]
    pub fn into_data(self) -> Vec<u8> {
        self.data.0.into_owned()
    }
}

/// Cancels a backup before it completes.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndBackup {
    /// Backup ID.
    pub backup: String,
}

/// The backup service. Dropping this stops it.
#[derive(Debug)]
pub struct Backups {
    _service: Arc<BackupService>,
}

struct BackupService {
    parts: Arc<BackupParts>,
    downloads: BackupSlots<tokio::sync::Mutex<BackupDownload>>,
    read_configuration: Box<dyn Fn() -> Result<Configuration, Diagnostic> + Send + Sync>,
}

impl fmt::Debug for BackupService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupService").field("parts", &self.parts).finish_non_exhaustive()
    }
}

impl Backups {
    /// Registers the commands and serves calls from other nodes. `redact` removes secrets from a table value.
    /// `read_configuration` is called once per backup and may block.
    #[must_use]
    pub fn start(
        console: Console,
        redact: Redact,
        read_configuration: impl Fn() -> Result<Configuration, Diagnostic> + Send + Sync + 'static,
    ) -> Self {
        let node = console.node().clone();
        let parts = Arc::new(BackupParts::new(console, redact));
        node.backend().channels().serve_call::<PartCall>(&parts);
        let service = Arc::new(BackupService {
            parts,
            downloads: BackupSlots::default(),
            read_configuration: Box::new(read_configuration),
        });
        let weak = Arc::downgrade(&service);
        let router = CommandRouter::new(move || weak.upgrade()).on(start).on(read).on(end);
        node.backend().set_commands(HANDLER, Arc::new(router));
        Self { _service: service }
    }
}

async fn start(service: Arc<BackupService>, request: StartBackup) -> Result<BackupStarted, CommandError> {
    let reader = Arc::clone(&service);
    let configuration = spawn_blocking(move || (reader.read_configuration)()).await;
    let configuration = configuration.unwrap_or_else(|error| Err(error.to_string().into()));
    let (download, started) = BackupDownload::start(&service.parts, !request.without_secrets, configuration).await?;
    service.downloads.insert(&started.backup, download.into()).map_err(CommandError::unavailable)?;
    Ok(started)
}

async fn read(service: Arc<BackupService>, ReadBackup { backup }: ReadBackup) -> Result<Chunk, CommandError> {
    let download = service.downloads.get(&backup).map_err(CommandError::not_found)?;
    let chunk = download.lock().await.read().await;
    let has_more = chunk.as_ref().is_ok_and(|chunk| !chunk.is_last);
    if !has_more {
        service.downloads.remove(&backup);
    }
    chunk.map_err(CommandError::unavailable)
}

async fn end(service: Arc<BackupService>, EndBackup { backup }: EndBackup) -> Result<(), CommandError> {
    service.downloads.remove(&backup);
    Ok(())
}
