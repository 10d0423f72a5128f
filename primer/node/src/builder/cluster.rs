//! Part of the [`Builder`] that makes a node a member of a cluster.

use std::{
    net::{Ipv6Addr, SocketAddr},
    sync::Arc,
};

use super::{Builder, StartError};
use crate::{
    cluster::ClusterOptions,
    node::Node,
    queue::definitions,
    system,
    tls::{CLUSTER_PORT, Invitation, TlsTransport},
};

/// Settings for the cluster of a node that has not started.
#[derive(Debug, Default)]
pub(super) struct ClusterSettings {
    invitation: Option<Result<Invitation, String>>,
    bind: Option<SocketAddr>,
    options: ClusterOptions,
}

/// # In a cluster
///
/// These functions need the feature `cluster`.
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
        self.cluster.invitation = Some(read_line(line));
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
    pub fn cluster_options(mut self, options: ClusterOptions) -> Self {
        self.cluster.options = options;
        self
    }
}

impl ClusterSettings {
    /// Joins the cluster if there is one, and waits until the node knows the subscribers at the other nodes.
    pub(super) async fn join(self, node: &Node) -> Result<(), StartError> {
        let Some(invitation) = self.invitation else { return Ok(()) };
        let Invitation { secret, seeds } = invitation.map_err(StartError::Line)?;
        let address = self.bind.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, CLUSTER_PORT).into());
        // The transport logs the strangers that it refuses.
        let transport = TlsTransport::listen(node, address, secret, Box::new(|_, _, _| ()))
            .map_err(|source| StartError::Listen { address, source })?;
        let transport = Arc::new(transport);
        let mut options = ClusterOptions { seeds, ..self.options };
        if options.name.is_empty() {
            options.name = system::host_name();
        }
        let cluster = node.backend().join(options, transport.clone());
        cluster.ready().await;
        // If any member accepts the secret, the node that refuses it is the one with the mistake.
        let is_accepted = cluster.peers().iter().any(|peer| peer.id != cluster.node() && peer.is_steady());
        if !is_accepted && let Some(address) = transport.refused_at() {
            return Err(StartError::SecretRefused { address });
        }
        share_bound_queues(node);
        Ok(())
    }
}

/// Gives all nodes the definitions of the program's queues that are bound to topics, because each node puts the
/// publishes of its clients into such a queue.
fn share_bound_queues(node: &Node) {
    for name in node.parts.queues.registry.defined() {
        let definition = node.backend().defined_as(&name);
        if !definition.bind.is_empty() {
            definitions::share(&node.parts.queues, &name, &definition);
        }
    }
}

fn read_line(line: &str) -> Result<Invitation, String> {
    let invitation = line.trim().parse::<Invitation>().map_err(|error| error.to_string())?;
    invitation.secret.check_unpublished().map_err(|error| error.to_string())?;
    Ok(invitation)
}
