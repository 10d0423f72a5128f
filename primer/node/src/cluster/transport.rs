//! The interface through which a node reaches other nodes.

use std::{fmt::Debug, future::Future, io, pin::Pin};

pub use primer_mesh::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

/// A byte stream between two nodes.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// A connection to another node whose identity the transport has verified.
pub struct PeerStream {
    /// The plaintext byte stream.
    pub stream: Box<dyn ByteStream>,
    /// The other node's ID.
    pub node: NodeId,
    /// The other node's address, for logging.
    pub address: String,
    /// The address at which other nodes can reach this node on the same network, if known.
    pub reached_at: Option<String>,
}

impl Debug for PeerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerStream").field("node", &self.node).field("address", &self.address).finish_non_exhaustive()
    }
}

/// A connection that is being opened.
pub type ConnectFuture<'t> = Pin<Box<dyn Future<Output = io::Result<PeerStream>> + Send + 't>>;

/// Provides the connections between a cluster's nodes.
///
/// A transport encrypts its connections and only accepts nodes from its own cluster. The futures from `dial` and
/// `accept` may be dropped at any time.
pub trait Transport: Debug + Send + Sync {
    /// Returns this node's ID, which the transport proves to other nodes. No two nodes have the same ID.
    fn node(&self) -> NodeId;

    /// Returns the `HOSTNAME:PORT` entries that other nodes can use to find this one after its addresses change.
    fn host_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Opens a connection to an address of the form `HOST` or `HOST:PORT`.
    fn dial<'t>(&'t self, address: &'t str) -> ConnectFuture<'t>;

    /// Waits for the next connection from another node. An error only affects one connection, so the caller can keep
    /// accepting.
    fn accept(&self) -> ConnectFuture<'_>;
}
