//! The part of the [`Builder`](super::Builder) that joins a node to a cluster.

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

/// Cluster settings for a node that has not started yet.
#[derive(Debug, Default)]
pub(super) struct ClusterSettings {
    pub(super) invitation: Option<Result<Invitation, Diagnostic>>,
    pub(super) bind: Option<SocketAddr>,
    pub(super) options: ClusterOptions,
}

impl ClusterSettings {
    /// Joins the cluster if one is configured, and waits until the node knows the other nodes' subscribers.
    pub(super) async fn join(self, node: &Node) -> Result<(), StartError> {
        let Some(invitation) = self.invitation else { return Ok(()) };
        let invitation = invitation.map_err(StartError::Line)?;
        let Invitation { secret, seeds } = tls::redeem(node, &invitation).await.map_err(StartError::Line)?;
        let address = self.bind.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, CLUSTER_PORT).into());
        // The transport already logs the unknown peers that it rejects.
        let transport = TlsTransport::listen(node, address, secret, Arc::default(), Box::new(|_, _, _, _| ()))
            .map_err(|source| StartError::Listen { address, source })?;
        let transport = Arc::new(transport);
        let mut options = ClusterOptions { seeds, ..self.options };
        if options.name.is_empty() {
            options.name = system::host_name();
        }
        let cluster = node.backend().join(options, transport.clone());
        cluster.ready().await;
        // If any member accepts the secret, the node that rejects it is the misconfigured one.
        let is_accepted = cluster.peers().iter().any(|peer| peer.id != cluster.node() && peer.is_steady());
        // A node that dies during the handshake looks like a rejection, so confirm it with a second attempt.
        if !is_accepted
            && let Some(address) = transport.refused_at()
            && transport.find_secret_rejection(std::slice::from_ref(&address)).await.is_some()
        {
            return Err(StartError::SecretRefused { address });
        }
        share_bound_queues(node);
        Ok(())
    }
}

/// Shares the definitions of the application's topic-bound queues with all nodes, because each node enqueues its own
/// clients' publishes in such queues.
fn share_bound_queues(node: &Node) {
    for name in node.parts.queues.registry.defined() {
        let definition = node.backend().default_definition_for(&name);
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
