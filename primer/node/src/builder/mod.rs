//! Start of a node: the [`Builder`], and the opening of the data directory.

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
    node::{Node, restore::FoundQueues},
    queue::QueueError,
    store::{self, Disk, Folder, FolderError, NodeStorage, OpenError},
};

/// Error of a node that did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store in the data directory does not open.
    #[error("cannot open the data directory {}", directory.display())]
    Store {
        /// The data directory.
        directory: PathBuf,
        /// The cause.
        source: OpenError,
    },
    /// A queue definition is invalid.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The thread that opened the store ended early.
    #[error("the data directory was not opened: {0}")]
    Opening(String),
    /// The line for the cluster is invalid.
    #[error("cannot join the cluster: {0}")]
    Line(String),
    /// A node of the cluster has refused the secret, and none has accepted it.
    #[error("the node at {address} has refused the secret: give this node the same line as the members")]
    SecretRefused {
        /// Address of the other node.
        address: String,
    },
    /// The node cannot listen for other nodes.
    #[error("cannot listen for other nodes on {address}: give the builder another address with `cluster_bind`")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
}

#[derive(Debug)]
enum Data {
    Folder(PathBuf),
    Disk(Arc<dyn Disk>),
}

/// Settings of a node before its start, made by [`Node::builder`].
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
    data: Option<Data>,
    store: store::Options,
    memory_bytes_max: Option<usize>,
    queues: Vec<(String, Definition)>,
    #[cfg(feature = "cluster")]
    cluster: cluster::ClusterSettings,
}

impl Builder {
    /// Stores queues in this directory, so that they survive restarts. Creates the directory if it is missing. By
    /// default all queues are in memory only.
    #[must_use]
    pub fn data_dir(mut self, directory: impl AsRef<Path>) -> Self {
        self.data = Some(Data::Folder(directory.as_ref().to_owned()));
        self
    }

    /// Stores queues on a [`Disk`] that the program implements, such as a simulated disk for tests.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    #[must_use]
    pub fn disk(mut self, disk: Arc<dyn Disk>) -> Self {
        self.data = Some(Data::Disk(disk));
        self
    }

    /// Sets the options of the durable store: its disk budget, and when an acknowledgement may be given.
    #[must_use]
    pub fn store(mut self, options: store::Options) -> Self {
        self.store = options;
        self
    }

    /// Sets the number of bytes of memory that all queues may take together. Default: 1 GiB.
    #[must_use]
    pub const fn memory_limit(mut self, bytes: usize) -> Self {
        self.memory_bytes_max = Some(bytes);
        self
    }

    /// Defines the queues whose names match a pattern, such as `jobs`, `plant/+/alarms` or `plant/#`. The most specific
    /// matching pattern applies. A pattern without wildcards creates its queue when the node starts.
    ///
    /// In a cluster, the pattern holds at this node alone, like the configuration of a broker. Only a queue that is
    /// bound to topics is defined at all nodes. [`Node::create_queue`] does that for any queue.
    #[must_use]
    pub fn queue(mut self, pattern: impl Into<String>, definition: Definition) -> Self {
        self.queues.push((pattern.into(), definition));
        self
    }

    /// Starts the node on the current tokio runtime.
    ///
    /// # Errors
    /// Fails if a definition is invalid, the data directory does not open, the node cannot listen for other nodes, or
    /// its cluster refuses the secret.
    ///
    /// # Panics
    /// Panics when called outside of a tokio runtime.
    ///
    /// # Cancel safety
    /// This method is not cancel safe: a node that has begun to start is not shut down, and may keep its data directory
    /// and its port.
    pub async fn start(self) -> Result<Node, StartError> {
        let node = Node::still(self.memory_bytes_max.unwrap_or(1 << 30));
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

/// # In a cluster
///
/// These functions need the feature `cluster`.
#[cfg(feature = "cluster")]
impl Builder {
    /// Makes the node a member of a cluster. The line is `SECRET@HOST,HOST`, with a secret of at least 16 characters,
    /// and the addresses of one or more members. The node's own address may be among them, so all nodes can get the
    /// same line. `primer cluster invite` prints the line of a cluster of brokers.
    ///
    /// Queues, logs, shared tables and topics are then those of the cluster. The node holds copies for the others, so
    /// give it a [data directory](Self::data_dir). [`start`](Self::start) waits up to 3 seconds for the other nodes,
    /// and succeeds if none answers. It fails with [`StartError::SecretRefused`] if a node refuses the secret in that
    /// time, and no other node accepts it.
    ///
    /// ```no_run
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let line = std::env::var("PRIMER_JOIN")?;
    /// let node = primer::Node::builder().data_dir("data").join(&line).start().await?;
    /// node.queue("jobs")?.push("water the plants").await?; // two nodes have the job now
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn join(mut self, line: &str) -> Self {
        self.cluster.invitation = Some(cluster::read_line(line));
        self
    }

    /// Sets the address on which the node listens for other nodes. Default: port 7883 on all interfaces.
    #[must_use]
    pub const fn cluster_bind(mut self, address: SocketAddr) -> Self {
        self.cluster.bind = Some(address);
        self
    }

    /// Sets the name and the zone of the node, and the number of copies. Default: the name of the machine, no zone,
    /// and two copies. The seeds come from the line of [`join`](Self::join).
    #[must_use]
    pub fn cluster_options(mut self, options: crate::cluster::ClusterOptions) -> Self {
        self.cluster.options = options;
        self
    }
}

// Here and not in `node`, which would have to import the builder and its transport.
impl Node {
    /// Returns a builder with default settings.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }
}

fn open(node: &Node, data: Data, store: store::Options) -> Result<(), StartError> {
    let (disk, directory): (Arc<dyn Disk>, PathBuf) = match data {
        Data::Folder(directory) => (Folder::take_as_it_is(&directory)?, directory),
        Data::Disk(disk) => (disk, PathBuf::new()),
    };
    let clock = &node.parts.services.clock;
    let mut found = FoundQueues::default();
    let opened = NodeStorage::open(disk, store, clock, FoundQueues::meta, &mut |state, scan_item| {
        found.take(clock, state, &scan_item);
    });
    let (storage, state, report) =
        opened.map_err(|source| StartError::Store { directory: directory.clone(), source })?;
    storage.store().on_alarm(Arc::clone(&node.parts.queues.timers).into());
    node.parts.services.keep_in(storage);
    node.backend().restore(found, &state);
    let directory = directory.display();
    let messages = report.messages;
    let queues = node.parts.queues.registry.all().len();
    tracing::info!(%directory, queues, messages, was_unclean = report.was_unclean, "the data directory is open");
    if report.files_damaged() > 0 || report.damaged > 0 {
        let missing = &report.missing;
        let set_aside = report.set_aside.len();
        tracing::error!(%directory, ?missing, set_aside, damaged_messages = report.damaged, "messages may be lost");
    }
    Ok(())
}
