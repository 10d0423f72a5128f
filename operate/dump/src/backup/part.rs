//! One node's part of a backup: an image of its store, dumped in chunks.

use std::{
    io::{self, Write},
    sync::Arc,
    time::{Duration, SystemTime},
};

use primer::{
    frontend::cluster::Call,
    offline::{Image, ImageHandle},
};
use primer_broker::admin::console::Console;
use primer_diagnostic::Diagnostic;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Mutex, mpsc},
    task::{JoinHandle, spawn_blocking},
    time::timeout,
};

use super::{
    Chunk,
    limits::{CHUNK_BYTES, CHUNK_WAIT, CHUNKS_AHEAD, DISK_TIMEOUT, PAUSE_MAX},
    slots::BackupSlots,
};
use crate::{
    Configuration, DumpError, MaybeCompressed, Redact, Secrets,
    dump::{self, DumpOptions},
    format::{Base64, PartHeader},
};

/// A request from the node coordinating the backup, to itself or to another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PartCall {
    pub(super) backup: String,
    pub(super) step: BackupStep,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum BackupStep {
    /// Commits all pending writes.
    Sync,
    /// Takes an image on each of these nodes. In a cluster, the store then pauses.
    TakeImage {
        nodes: Vec<String>,
    },
    /// Resumes the paused store.
    Resume,
    /// Returns the chunk at `offset`, which is either the next chunk or a repeat of the last one.
    Read {
        offset: u64,
        with_secrets: bool,
        header: Option<PartHeader>,
        /// Only passed to the local node.
        #[serde(skip)]
        configuration: Option<Box<Configuration>>,
    },
    /// Keeps the image from expiring.
    Keep,
    End,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PartReply {
    Image {
        total_bytes: u64,
    },
    /// The node has no store, or was not selected.
    NoImage,
    /// The store resumed committing prematurely.
    Late,
    Chunk(Chunk),
    Done,
}

impl Call for PartCall {
    const CHANNEL: &'static str = "$cluster/backup";
    type State = BackupParts;
    type Reply = Result<PartReply, Diagnostic>;

    async fn answer(self, parts: &Arc<BackupParts>) -> Option<Self::Reply> {
        Some(Arc::clone(parts).perform(self).await)
    }
}

/// This node's parts of the running backups.
#[derive(Debug)]
pub(super) struct BackupParts {
    pub(super) console: Console,
    redact: Redact,
    running: BackupSlots<BackupPart>,
}

#[derive(Debug)]
struct BackupPart {
    handle: ImageHandle,
    time: SystemTime,
    dumping: Mutex<DumpState>,
}

/// The dump's chunks, and the task that produces them and returns the number of omitted records.
type DumpChunks = (mpsc::Receiver<Vec<u8>>, JoinHandle<Result<u64, DumpError>>);

#[derive(Debug, Default)]
struct DumpState {
    /// The image, until the first read.
    image: Option<Image>,
    output: Option<DumpChunks>,
    /// The last chunk and its offset, kept in case the reply was lost.
    last: Option<(u64, Chunk)>,
}

impl BackupParts {
    pub(super) fn new(console: Console, redact: Redact) -> Self {
        Self { console, redact, running: BackupSlots::default() }
    }

    pub(super) async fn perform(self: Arc<Self>, PartCall { backup, step }: PartCall) -> Result<PartReply, Diagnostic> {
        match step {
            BackupStep::Sync => with_disk_timeout(self.sync()).await.map(|()| PartReply::Done),
            BackupStep::TakeImage { nodes } if !nodes.contains(&self.console.node_name()) => Ok(PartReply::NoImage),
            BackupStep::TakeImage { .. } => with_disk_timeout(self.take_image(&backup)).await?,
            BackupStep::Resume => {
                Ok(if self.running.get(&backup)?.handle.resume() { PartReply::Done } else { PartReply::Late })
            }
            BackupStep::Read { offset, with_secrets, header, configuration } => {
                let part = self.running.get(&backup)?;
                let secrets = if with_secrets { Secrets::Included } else { Secrets::LeftOut(self.redact) };
                let terms = DumpOptions {
                    program: env!("CARGO_PKG_VERSION"),
                    time: part.time,
                    secrets,
                    part: header,
                    configuration,
                };
                part.read(offset, terms).await.map(PartReply::Chunk)
            }
            BackupStep::Keep => self.running.get(&backup).map(|_| PartReply::Done),
            BackupStep::End => {
                self.running.remove(&backup);
                Ok(PartReply::Done)
            }
        }
    }

    async fn sync(&self) {
        let node = self.console.node();
        if let Some(storage) = node.backend().storage() {
            storage.check_wall_clock(); // the dump converts its deadlines by the time in the store
        }
        // Ignore the result: a disk that rejects writes is all the more reason to take a backup.
        let _ = node.sync().await;
    }

    async fn take_image(&self, backup: &str) -> Result<PartReply, Diagnostic> {
        let node = self.console.node().clone();
        let pause = if node.cluster().is_some() { PAUSE_MAX } else { Duration::ZERO };
        let taken = spawn_blocking(move || node.backend().storage().map(|storage| storage.store().image(pause))).await;
        let Some(taken) = taken.map_err(|error| error.to_string())? else { return Ok(PartReply::NoImage) };
        let (image, handle) = taken.map_err(|error| format!("failed to snapshot store: {error}"))?;
        let (_, total_bytes) = handle.progress();
        let dumping = Mutex::new(DumpState { image: Some(image), ..DumpState::default() });
        self.running.insert(backup, BackupPart { handle, time: SystemTime::now(), dumping })?;
        Ok(PartReply::Image { total_bytes })
    }
}

impl BackupPart {
    async fn read(&self, offset: u64, terms: DumpOptions<'static>) -> Result<Chunk, Diagnostic> {
        let mut dumping = self.dumping.lock().await;
        if let Some(image) = dumping.image.take() {
            let (sender, receiver) = mpsc::channel(CHUNKS_AHEAD);
            dumping.output = Some((receiver, spawn_blocking(move || write_dump(image, terms, sender))));
        }
        match &dumping.last {
            Some((at, chunk)) if *at == offset => return Ok(chunk.clone()),
            Some((at, _)) if *at > offset => return Err("backup chunk has already been read".into()),
            _ => {}
        }
        let (chunks, task) =
            dumping.output.as_mut().ok_or("this node's backup data has already been read completely")?;
        let (data, outcome) = match timeout(CHUNK_WAIT, chunks.recv()).await {
            Ok(Some(data)) => (data, None),
            Ok(None) => (Vec::new(), Some(task.await)),
            Err(_) => (Vec::new(), None),
        };
        let is_last = outcome.is_some();
        if is_last {
            dumping.output = None;
        }
        // The dump mistakes an abandoned image for a corrupt store, so report the image's error first.
        self.handle.check().map_err(|error| error.to_string())?;
        let outcome = outcome.transpose().map_err(|error| error.to_string())?;
        let skipped = outcome.transpose().map_err(Diagnostic::from)?.unwrap_or(0);
        let has_progress = is_last || !data.is_empty();
        let (read_bytes, total_bytes) = self.handle.progress();
        let chunk = Chunk { data: Base64(data.into()), is_last, read_bytes, total_bytes, skipped };
        if has_progress {
            dumping.last = Some((offset, chunk.clone()));
        }
        Ok(chunk)
    }
}

async fn with_disk_timeout<T>(work: impl Future<Output = T>) -> Result<T, Diagnostic> {
    timeout(DISK_TIMEOUT, work)
        .await
        .map_err(|_| Diagnostic::new("timed out waiting for a disk write").with_hint("check the disk for errors"))
}

/// Returns the number of omitted records.
fn write_dump(mut image: Image, terms: DumpOptions<'_>, sender: mpsc::Sender<Vec<u8>>) -> Result<u64, DumpError> {
    let mut out = MaybeCompressed::new(ChunkWriter(sender), true);
    let dumped = dump::write(&mut image, terms, &mut out, &mut |_| {})?;
    out.finish().map_err(DumpError::Write)?;
    Ok(dumped.skipped)
}

/// A writer that blocks while the reader is behind.
struct ChunkWriter(mpsc::Sender<Vec<u8>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(chunk) = bytes.chunks(CHUNK_BYTES).next() else { return Ok(0) };
        self.0.blocking_send(chunk.to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
