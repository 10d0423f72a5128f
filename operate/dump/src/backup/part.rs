//! Part of one node in a backup: the image of its store, and the dump of that image in chunks.

use std::{
    io::{self, Write},
    sync::Arc,
    time::{Duration, SystemTime},
};

use primer::internal::{
    cluster::Call,
    storage::{Image, ImageHandle},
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
    slots::Slots,
};
use crate::{
    Configuration, DumpError, Packed, Redact, Secrets,
    dump::{self, Terms},
    format::{Base64, PartHeader},
};

/// Request of the node that was asked for a backup, to itself or to another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PartCall {
    pub(super) backup: String,
    pub(super) step: Step,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// Commits all that was submitted.
    Sync,
    /// Takes an image at each of these nodes. A store in a cluster then pauses.
    TakeImage {
        nodes: Vec<String>,
    },
    /// Ends the pause.
    Resume,
    /// Returns the chunk at an offset: the next one, or the last one again.
    Read {
        offset: u64,
        with_secrets: bool,
        header: Option<PartHeader>,
        /// Only passed to the local node.
        #[serde(skip)]
        configuration: Option<Box<Configuration>>,
    },
    /// Keeps the image for another while.
    Keep,
    End,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Reply {
    Image {
        total_bytes: u64,
    },
    /// The node has no store, or is not wanted.
    NoImage,
    /// The store has committed again before it was told to.
    Late,
    Chunk(Chunk),
    Done,
}

impl Call for PartCall {
    const CHANNEL: &'static str = "$cluster/backup";
    type State = Parts;
    type Reply = Result<Reply, Diagnostic>;

    async fn answer(self, parts: &Arc<Parts>) -> Option<Self::Reply> {
        Some(Arc::clone(parts).carry_out(self).await)
    }
}

/// Parts of this node in the backups that are running.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) console: Console,
    redact: Redact,
    running: Slots<Part>,
}

#[derive(Debug)]
struct Part {
    handle: ImageHandle,
    time: SystemTime,
    dumping: Mutex<Dumping>,
}

/// Chunks of a dump, and the task that returns the number of records that are left out.
type Output = (mpsc::Receiver<Vec<u8>>, JoinHandle<Result<u64, DumpError>>);

#[derive(Debug, Default)]
struct Dumping {
    /// The image, until the first read.
    image: Option<Image>,
    output: Option<Output>,
    /// Last chunk with its offset. The reply may have been lost.
    last: Option<(u64, Chunk)>,
}

impl Parts {
    pub(super) fn new(console: Console, redact: Redact) -> Self {
        Self { console, redact, running: Slots::default() }
    }

    pub(super) async fn carry_out(self: Arc<Self>, PartCall { backup, step }: PartCall) -> Result<Reply, Diagnostic> {
        match step {
            Step::Sync => in_time(self.sync()).await.map(|()| Reply::Done),
            Step::TakeImage { nodes } if !nodes.contains(&self.console.node_name()) => Ok(Reply::NoImage),
            Step::TakeImage { .. } => in_time(self.take_image(&backup)).await?,
            Step::Resume => Ok(if self.running.get(&backup)?.handle.resume() { Reply::Done } else { Reply::Late }),
            Step::Read { offset, with_secrets, header, configuration } => {
                let part = self.running.get(&backup)?;
                let secrets = if with_secrets { Secrets::Included } else { Secrets::LeftOut(self.redact) };
                let terms =
                    Terms { program: env!("CARGO_PKG_VERSION"), time: part.time, secrets, part: header, configuration };
                part.read(offset, terms).await.map(Reply::Chunk)
            }
            Step::Keep => self.running.get(&backup).map(|_| Reply::Done),
            Step::End => {
                self.running.remove(&backup);
                Ok(Reply::Done)
            }
        }
    }

    async fn sync(&self) {
        let node = self.console.node();
        if let Some(storage) = node.backend().storage() {
            storage.look_at_clock(); // the dump converts its deadlines by the time in the store
        }
        // A disk that refuses writes is the best reason for a backup, so the result does not matter.
        let _ = node.sync().await;
    }

    async fn take_image(&self, backup: &str) -> Result<Reply, Diagnostic> {
        let node = self.console.node().clone();
        let pause = if node.cluster().is_some() { PAUSE_MAX } else { Duration::ZERO };
        let taken = spawn_blocking(move || node.backend().storage().map(|storage| storage.store().image(pause))).await;
        let Some(taken) = taken.map_err(|error| error.to_string())? else { return Ok(Reply::NoImage) };
        let (image, handle) = taken.map_err(|error| format!("failed to snapshot store: {error}"))?;
        let (_, total_bytes) = handle.progress();
        let dumping = Mutex::new(Dumping { image: Some(image), ..Dumping::default() });
        self.running.insert(backup, Part { handle, time: SystemTime::now(), dumping })?;
        Ok(Reply::Image { total_bytes })
    }
}

impl Part {
    async fn read(&self, offset: u64, terms: Terms<'static>) -> Result<Chunk, Diagnostic> {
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
        // The dump takes an abandoned image for a damaged store, so the error of the image comes first.
        self.handle.check().map_err(|error| error.to_string())?;
        let outcome = outcome.transpose().map_err(|error| error.to_string())?;
        let left_out = outcome.transpose().map_err(Diagnostic::from)?.unwrap_or(0);
        let has_news = is_last || !data.is_empty();
        let (read_bytes, total_bytes) = self.handle.progress();
        let chunk = Chunk { data: Base64(data.into()), is_last, read_bytes, total_bytes, left_out };
        if has_news {
            dumping.last = Some((offset, chunk.clone()));
        }
        Ok(chunk)
    }
}

async fn in_time<T>(work: impl Future<Output = T>) -> Result<T, Diagnostic> {
    timeout(DISK_TIMEOUT, work)
        .await
        .map_err(|_| Diagnostic::new("timed out waiting for a disk write").with_hint("check the disk for errors"))
}

/// Returns the number of records that are left out.
fn write_dump(mut image: Image, terms: Terms<'_>, sender: mpsc::Sender<Vec<u8>>) -> Result<u64, DumpError> {
    let mut out = Packed::new(ChunkWriter(sender), true);
    let dumped = dump::write(&mut image, terms, &mut out, &mut |_| {})?;
    out.finish().map_err(DumpError::Write)?;
    Ok(dumped.left_out)
}

/// Output that blocks while the reader is behind.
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
