//! Part of the [`Builder`](super::Builder) that makes a node a member of a cluster.

use std::{
    net::{Ipv6Addr, SocketAddr},
    sync::Arc,
};

use primer_diagnostic::Diagnostic;

use super::StartError;
use crate::{
    cluster::ClusterOptions,
    node::Node,
    queue::definitions,
    system,
    tls::{self, CLUSTER_PORT, Invitation, TlsTransport},
};

/// Settings for the cluster of a node that has not started.
#[derive(Debug, Default)]
pub(super) struct ClusterSettings {
    pub(super) invitation: Option<Result<Invitation, Diagnostic>>,
    pub(super) bind: Option<SocketAddr>,
    pub(super) options: ClusterOptions,
}

impl ClusterSettings {
    /// Joins the cluster if there is one, and waits until the node knows the subscribers at the other nodes.
    pub(super) async fn join(self, node: &Node) -> Result<(), StartError> {
        let Some(invitation) = self.invitation else { return Ok(()) };
        let invitation = invitation.map_err(StartError::Line)?;
        let Invitation { secret, seeds } = tls::redeem(node, &invitation).await.map_err(StartError::Line)?;
        let address = self.bind.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, CLUSTER_PORT).into());
        // The transport logs the strangers that it refuses.
        let transport = TlsTransport::listen(node, address, secret, Arc::default(), Box::new(|_, _, _, _| ()))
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
        // A node that dies in the handshake seems to refuse, so the refusal has to happen once more.
        if !is_accepted
            && let Some(address) = transport.refused_at()
            && transport.find_refusal(std::slice::from_ref(&address)).await.is_some()
        {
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

pub(super) fn read_line(line: &str) -> Result<Invitation, Diagnostic> {
    let invitation = line.trim().parse::<Invitation>().map_err(|error| error.to_string())?;
    invitation.secret.check_unpublished()?;
    Ok(invitation)
}
