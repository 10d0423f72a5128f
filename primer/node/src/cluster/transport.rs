//! Port through which a node reaches other nodes.

use std::{fmt::Debug, future::Future, io, pin::Pin};

pub use primer_mesh::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

/// Byte stream between two nodes.
pub trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

/// Connection to another node, whose identity the transport has verified.
pub struct PeerStream {
    /// The bytes, unencrypted.
    pub stream: Box<dyn ByteStream>,
    /// Identifier of the other node.
    pub node: NodeId,
    /// Address of the other node, for the log.
    pub address: String,
    /// Address at which other nodes reach this node over the same network, if known.
    pub reached_at: Option<String>,
}

impl Debug for PeerStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PeerStream").field("node", &self.node).field("address", &self.address).finish_non_exhaustive()
    }
}

/// A connection that is being opened.
pub type Opening<'t> = Pin<Box<dyn Future<Output = io::Result<PeerStream>> + Send + 't>>;

/// Connections between the nodes of a cluster.
///
/// A transport encrypts the connections, and accepts only nodes of its own cluster. Both futures may be dropped at any
/// time.
pub trait Transport: Debug + Send + Sync {
    /// Returns the identifier of this node, which the transport proves to other nodes. Two nodes never have the same
    /// identifier.
    fn node(&self) -> NodeId;

    /// Returns the `HOSTNAME:PORT` entries under which other nodes may find this one after its addresses have changed.
    fn host_names(&self) -> Vec<String> {
        Vec::new()
    }

    /// Opens a connection to an address: `HOST` or `HOST:PORT`.
    fn dial<'t>(&'t self, address: &'t str) -> Opening<'t>;

    /// Waits for the next connection from another node. An error concerns one connection, and the next call goes on.
    fn accept(&self) -> Opening<'_>;
}
