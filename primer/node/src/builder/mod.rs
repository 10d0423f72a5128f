//! Node startup: the [`Builder`] and opening the data directory.

#[cfg(feature = "cluster")]
mod cluster;

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    definition::Definition,
    node::{Node, restore::ScannedMessages},
    queue::QueueError,
    store::{self, Disk, Folder, FolderError, NodeStorage, OpenError},
};

/// An error returned when a node fails to start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store in the data directory could not be opened.
    #[error("failed to open data directory {}", directory.display())]
    Store {
        /// The data directory.
        directory: PathBuf,
        /// The underlying error.
        source: OpenError,
    },
    /// A queue definition is invalid.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The thread that opens the store exited unexpectedly.
    #[error("failed to open data directory: {0}")]
    Opening(String),
    /// The join string is invalid, or the invitation in it could not be redeemed.
    #[error("failed to join cluster: {0}")]
    Line(primer_diagnostic::Diagnostic),
    /// A cluster member rejected the secret, and no other member accepted it.
    #[error("node at {address} rejected the cluster secret")]
    SecretRefused {
        /// The address of the member that rejected the secret.
        address: String,
    },
    /// The node could not listen for connections from other nodes.
    #[error("failed to listen for cluster connections on {address}")]
    Listen {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl primer_diagnostic::Hint for StartError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Folder(error) => error.hint(),
            Self::Store { source, .. } => source.hint(),
            Self::Queue(error) => error.hint(),
            Self::Opening(_) => None,
            Self::Line(error) => error.hint.clone(),
            Self::SecretRefused { .. } => Some("use the same secret as the other cluster members".to_owned()),
            Self::Listen { .. } => Some("set a different address with `Builder::cluster_bind`".to_owned()),
        }
    }
}

#[derive(Debug)]
enum DataLocation {
    Folder(PathBuf),
    Disk(Arc<dyn Disk>),
}

/// Configures and starts a [`Node`]. Created by [`Node::builder`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use primer::{Definition, Full, Node};
/// let small = Definition { max_messages: 1000, overflow: Full::DeadLetter, ..Definition::default() };
/// let node = Node::builder().memory_limit(64 << 20).queue("plant/+/alarms", small).start().await?;
/// assert_eq!(node.queue("plant/7/alarms")?.definition().max_messages, 1000);
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Default)]
pub struct Builder {
    data: Option<DataLocation>,
    store: store::Options,
    memory_bytes_max: Option<usize>,
    queues: Vec<(String, Definition)>,
    #[cfg(feature = "cluster")]
    cluster: cluster::ClusterSettings,
}

impl Builder {
    /// Stores queues in this directory so that they survive restarts. The directory is created if it does not exist. By
    /// default, queues are kept in memory only.
    #[must_use]
    pub fn data_dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.data = Some(DataLocation::Folder(directory.as_ref().to_owned()));
        self
    }

    /// Stores queues on a custom [`Disk`] implementation, such as a simulated disk for tests.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.data = Some(DataLocation::Disk(disk));
        self
    }

    /// Configures the durable store, including its disk limit and when messages are acknowledged.
    #[must_use]
    pub fn store(mut self, options: store::Options) -> Self {
        self.store = options;
        self
    }

    /// Sets the total memory that all queues may use, in bytes. Defaults to 1 GiB.
    #[must_use]
    pub const fn memory_limit(mut self, bytes: usize) -> Self {
        self.memory_bytes_max = Some(bytes);
        self
    }

    /// Sets the definition for queues whose names match a pattern, such as `jobs`, `plant/+/alarms` or `plant/#`. If
    /// several patterns match, the most specific one wins. A pattern without wildcards also creates the queue at
    /// startup.
    ///
    /// In a cluster, the definition applies only to this node, like a broker's configuration file, unless the queue is
    /// bound to topics. Use [`Node::create_queue`] to define any queue on every node.
    #[must_use]
    pub fn queue(mut self, pattern: impl Into<String>, definition: Definition) -> Self {
        self.queues.push((pattern.into(), definition));
        self
    }

    /// Starts the node on the current tokio runtime.
    ///
    /// # Errors
    /// Returns an error if a definition is invalid, the data directory cannot be opened, the cluster port cannot be
    /// bound, or the cluster rejects the secret.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. A partially started node is not shut down and may keep holding its data
    /// directory and port.
    pub async fn start(self) -> Result<Node, StartError> {
        let node = Node::unstarted(self.memory_bytes_max.unwrap_or(1 << 30));
        for (pattern, definition) in self.queues {
            node.define(&pattern, definition)?;
        }
        if let Some(data) = self.data {
            let opening = node.clone();
            let store = self.store;
            let opened = crate::system::spawn_blocking(move || open(&opening, data, store));
            opened.await.map_err(|error| StartError::Opening(error.to_string()))??;
        }
        node.backend().run()?;
        #[cfg(feature = "cluster")]
        if let Err(error) = self.cluster.join(&node).await {
            node.shutdown(std::time::Duration::ZERO).await;
            return Err(error);
        }
        Ok(node)
    }
}

/// # Clustering
///
/// These methods require the `cluster` feature.
#[cfg(feature = "cluster")]
impl Builder {
    /// Joins a cluster.
    ///
    /// The join string has the form `SECRET@HOST,HOST`: a secret of at least 16 characters, followed by the addresses
    /// of one or more members. The list may include this node, so every node can use the same string. To join a cluster
    /// of brokers, use the string printed by `primer cluster invite`. That string is single-use: the first start must
    /// reach the inviting node, and later starts use the secret that was saved in the data directory.
    ///
    /// Queues, logs, shared tables and topics are shared across the cluster. This node stores replicas for other
    /// members, so it should have a [data directory](Self::data_dir).
    ///
    /// [`start`](Self::start) waits up to 3 seconds for other nodes and succeeds even if none responds. It returns
    /// [`StartError::SecretRefused`] if a node rejects the secret during that time and no other node accepts it.
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let line = std::env::var("PRIMER_JOIN")?;
    /// let node = primer::Node::builder().data_dir("data").join(&line).start().await?;
    /// node.queue("jobs")?.push("water the plants").await?; // the job is now stored on two nodes
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn join(mut self, line: &str) -> Self {
        self.cluster.invitation = Some(cluster::read_line(line));
        self
    }

    /// Sets the address to listen on for connections from other nodes. Defaults to port 7883 on all interfaces.
    #[must_use]
    pub const fn cluster_bind(mut self, address: SocketAddr) -> Self {
        self.cluster.bind = Some(address);
        self
    }

    /// Sets cluster options such as the node's name, zone and number of copies. Defaults to the host name, no zone, and
    /// two copies. The seeds are taken from the string passed to [`join`](Self::join).
    #[must_use]
    pub fn cluster_options(mut self, options: crate::cluster::ClusterOptions) -> Self {
        self.cluster.options = options;
        self
    }
}

// Defined here rather than in `node`, which would otherwise have to import the builder and its transport.
impl Node {
    /// Returns a builder with default settings.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }
}

fn open(node: &Node, data: DataLocation, store: store::Options) -> Result<(), StartError> {
    let (disk, directory): (Arc<dyn Disk>, PathBuf) = match data {
        DataLocation::Folder(directory) => (Folder::take_or_read_only(&directory)?, directory),
        DataLocation::Disk(disk) => (disk, PathBuf::new()),
    };
    let clock = &node.parts.services.clock;
    let mut found = ScannedMessages::default();
    let opened = NodeStorage::open(disk, store, clock, ScannedMessages::meta, &mut |state, scan_item| {
        found.take(clock, state, &scan_item);
    });
    let (storage, state, report) =
        opened.map_err(|source| StartError::Store { directory: directory.clone(), source })?;
    storage.store().on_alarm(Arc::clone(&node.parts.queues.timers).into());
    node.parts.services.attach_storage(storage);
    node.backend().restore(found, &state);
    let path = directory.display();
    let messages = report.messages;
    let queues = node.parts.queues.registry.all().len();
    tracing::info!(%path, queues, messages, was_unclean = report.was_unclean, "opened data directory");
    if report.files_damaged() > 0 || report.damaged > 0 {
        let missing = &report.missing;
        let set_aside = report.set_aside.len();
        tracing::error!(
            %path,
            ?missing,
            set_aside,
            damaged_messages = report.damaged,
            "data directory is damaged; messages may have been lost"
        );
    }
    Ok(())
}
