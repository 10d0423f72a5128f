//! The coordinating side of a backup: takes images of all nodes at the same instant, then reads their parts in
//! sequence.
//!
//! An *image* is a snapshot of one node's store, and a *part* is the dump of that image. The backup file is the
//! concatenation of all parts. [`super::part`] implements each node's side.

use std::{collections::BTreeSet, sync::Arc};

use primer::frontend::command::CommandError;
use primer_broker::admin::console::Replies;
use primer_diagnostic::Diagnostic;
use tokio::time::{Instant, sleep};

use super::{
    BackupStarted, Chunk,
    limits::{KEEP_INTERVAL, NODE_RETRY_PAUSE, NODE_TIMEOUT, PAUSE_ATTEMPTS},
    part::{BackupParts, BackupStep, PartCall, PartReply},
};
use crate::{Configuration, format::PartHeader};

/// A backup that is being read. Dropping it releases the images on all nodes.
#[derive(Debug)]
pub(super) struct BackupDownload {
    parts: Arc<BackupParts>,
    /// Backup ID, which identifies the images on all nodes.
    backup: String,
    with_secrets: bool,
    /// Configuration of the local node. `None` if it could not be read, or if the local node has no image.
    configuration: Option<Configuration>,
    /// Name and store size of each node that has an image. The local node comes first.
    nodes: Vec<(String, u64)>,
    /// Nodes that have no part in the backup, for example because they didn't respond or have no store.
    missing: Vec<String>,
    /// Index of the node whose part is being read.
    node_index: usize,
    /// Offset of the next chunk in that part.
    offset: u64,
    /// Number of corrupt records omitted from the file so far.
    skipped: u64,
    /// When the nodes were last told to keep their images, which would otherwise expire before their turn.
    last_keep_alive: Instant,
}

impl BackupDownload {
    /// Takes the images, and starts over if the stores were not all paused at the same time. An error in
    /// `configuration` doesn't fail the backup, which then contains only the data.
    pub(super) async fn start(
        parts: &Arc<BackupParts>,
        with_secrets: bool,
        configuration: Result<Configuration, Diagnostic>,
    ) -> Result<(Self, BackupStarted), CommandError> {
        for _ in 0..PAUSE_ATTEMPTS {
            let mut download = Self {
                parts: Arc::clone(parts),
                backup: format!("{:016x}", primer::frontend::system::random()),
                with_secrets,
                configuration: None,
                nodes: Vec::new(),
                missing: Vec::new(),
                node_index: 0,
                offset: 0,
                skipped: 0,
                last_keep_alive: Instant::now(),
            };
            download.take_images().await?;
            if download.resume().await {
                let nodes = download.nodes.iter().map(|(name, _)| name.clone()).collect();
                // A backup without secrets omits the configuration files, so neither their path nor a failure to read
                // them is reported.
                let configuration_error = configuration.as_ref().err().filter(|_| with_secrets).cloned();
                let has_local_part = download.nodes.iter().any(|(name, _)| *name == parts.console.node_name());
                download.configuration = configuration.ok().filter(|_| has_local_part);
                let included = download.configuration.as_ref().filter(|_| with_secrets);
                let started = BackupStarted {
                    backup: download.backup.clone(),
                    nodes,
                    missing: download.missing.clone(),
                    configuration: included.and_then(|configuration| configuration.file.clone()),
                    configuration_error,
                };
                return Ok((download, started));
            }
        }
        Err(CommandError::unavailable(
            Diagnostic::new("failed to take a consistent snapshot: nodes did not pause at the same time")
                .with_hint("check `primer cluster status`, then try again"),
        ))
    }

    /// Returns the next chunk of the file.
    pub(super) async fn read(&mut self) -> Result<Chunk, Diagnostic> {
        if self.last_keep_alive.elapsed() >= KEEP_INTERVAL {
            self.last_keep_alive = Instant::now();
            self.send_to_all_nodes(BackupStep::Keep);
        }
        let (node, _) = self.nodes.get(self.node_index).ok_or("backup has already been read completely")?;
        let chunk = self.read_from_node(node).await.map_err(|error| {
            tracing::warn!(node = node.as_str(), %error, hint = error.hint, "failed to read store; aborting backup");
            error.context(format!("failed to back up node {node:?}"))
        })?;
        let bytes_of_first = |nodes: usize| self.nodes.iter().take(nodes).map(|(_, bytes)| bytes).sum::<u64>();
        let total_bytes = bytes_of_first(usize::MAX);
        let read_bytes = bytes_of_first(self.node_index) + chunk.read_bytes;
        self.skipped += chunk.skipped;
        self.offset += chunk.data.0.len() as u64;
        if chunk.is_last {
            self.node_index += 1;
            self.offset = 0;
        }
        let is_last = self.node_index == self.nodes.len();
        Ok(Chunk { data: chunk.data, is_last, read_bytes, total_bytes, skipped: self.skipped })
    }

    /// Takes an image on each available node, and fills in `nodes` and `missing`. In a cluster, each store then stays
    /// paused until [`Self::resume`] is called or its pause times out.
    async fn take_images(&mut self) -> Result<(), CommandError> {
        // This excludes nodes with a hung disk before any store has to pause for them.
        let synced = call_all_nodes(&self.parts, self.call(BackupStep::Sync)).await.by_node;
        let nodes = synced.into_iter().filter(|(_, reply)| reply.is_ok()).map(|(node, _)| node).collect();
        let Replies { by_node, missing } =
            call_all_nodes(&self.parts, self.call(BackupStep::TakeImage { nodes })).await;
        self.missing = missing;
        let mut names = BTreeSet::new();
        for (node, reply) in by_node {
            if !names.insert(node.clone()) {
                return Err(Diagnostic::new(format!("two nodes are named {node:?}"))
                    .with_hint("give each node a unique name with `--node`")
                    .into());
            }
            match reply {
                Ok(PartReply::Image { total_bytes }) => self.nodes.push((node, total_bytes)),
                Ok(_) => self.missing.push(node),
                Err(why) => {
                    return Err(CommandError::unavailable(why.context(format!("failed to back up node {node:?}"))));
                }
            }
        }
        if self.nodes.is_empty() {
            return Err(Diagnostic::new("no store is available to back up")
                .with_hint("check that the broker runs with `--data DIR` and that its disk is responding")
                .into());
        }
        Ok(())
    }

    /// Resumes all stores. Returns true if their images were taken at the same instant.
    ///
    /// Otherwise, a message moving between nodes could leave one before its image is taken and reach the next after its
    /// image is taken.
    async fn resume(&self) -> bool {
        let Replies { by_node, .. } = call_all_nodes(&self.parts, self.call(BackupStep::Resume)).await;
        // A store whose pause has already timed out replies with `Late`.
        let stayed_paused =
            |name: &String| by_node.iter().any(|(node, reply)| node == name && matches!(reply, Ok(PartReply::Done)));
        self.nodes.len() == 1 || self.nodes.iter().all(|(name, _)| stayed_paused(name))
    }

    /// Reads the chunk at `self.offset` in the current part, which belongs to `node`.
    async fn read_from_node(&self, node: &str) -> Result<Chunk, Diagnostic> {
        // A complete backup of a single node is an ordinary dump, without a part header.
        let is_alone = self.nodes.len() == 1 && self.missing.is_empty();
        let header = (!is_alone).then(|| PartHeader {
            backup: self.backup.clone(),
            node: node.to_owned(),
            number: self.node_index + 1,
            of: self.nodes.len(),
            missing: self.missing.clone(),
        });
        // The configuration belongs in the header of the local node's part, which comes first.
        let is_first_chunk = self.node_index == 0 && self.offset == 0;
        let configuration = self.configuration.as_ref().filter(|_| is_first_chunk).cloned().map(Box::new);
        let call =
            self.call(BackupStep::Read { offset: self.offset, with_secrets: self.with_secrets, header, configuration });
        let reply = if node == self.parts.console.node_name() {
            Arc::clone(&self.parts).perform(call).await?
        } else {
            self.call_with_retries(node, &call).await?
        };
        match reply {
            PartReply::Chunk(chunk) => Ok(chunk),
            _ => Err("unexpected reply to a read request".into()),
        }
    }

    async fn call_with_retries(&self, node: &str, call: &PartCall) -> Result<PartReply, Diagnostic> {
        let end = Instant::now() + NODE_TIMEOUT;
        while Instant::now() < end {
            let mut replies = self.parts.console.node().backend().call_others(call, |name| name == node).await;
            if let Some((_, reply)) = replies.by_node.pop() {
                return reply;
            }
            sleep(NODE_RETRY_PAUSE).await;
        }
        Err(Diagnostic::new("node stopped responding").with_hint("check `primer cluster status`, then try again"))
    }

    /// Sends a step to all nodes without waiting. A node that misses it eventually releases its image on a timeout.
    fn send_to_all_nodes(&self, step: BackupStep) {
        let parts = Arc::clone(&self.parts);
        let call = self.call(step);
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            primer::frontend::system::spawn_on(&runtime, async move { drop(call_all_nodes(&parts, call).await) });
        }
    }

    fn call(&self, step: BackupStep) -> PartCall {
        PartCall { backup: self.backup.clone(), step }
    }
}

impl Drop for BackupDownload {
    fn drop(&mut self) {
        self.send_to_all_nodes(BackupStep::End);
    }
}

/// Calls all brokers concurrently. The local node's reply comes first.
async fn call_all_nodes(parts: &Arc<BackupParts>, call: PartCall) -> Replies<Result<PartReply, Diagnostic>> {
    // Only a call to a single node can fail.
    parts.console.node().backend().gather(call, parts, None).await.unwrap_or_default()
}
