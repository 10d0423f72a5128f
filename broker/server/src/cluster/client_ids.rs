//! Clients with one identifier at several nodes: the last one to connect stays, as at a single node [MQTT-3.1.4-3].
//!
//! A node tells all others about each client that connects. The message waits for a node that does not answer, so that
//! two clients that have connected during a network partition meet afterwards.
//!
//! A session belongs to its user. Every node knows the owner of a persistent session. For all other sessions, a node
//! asks the others before it lets a client in. Each reply comes after the news of earlier connections, so no clock has
//! to tell which one is the last. If a thin link delays the refusal, the node of the owner answers the intruder's claim
//! with a later one.

use std::sync::Arc;

use primer::internal::cluster::{
    Cluster, Stamp,
    session::claim::{self, Connected},
};
use primer_mqtt::session::Terms;
use tokio::{task::JoinSet, time::timeout};

use crate::{
    access::{Identity, is_assigned},
    limits::MOVE_TIMEOUT,
    replication::replicas,
    schema,
    session::{
        SessionState, authorization,
        hub::{Hub, Plane},
        registry::Registry,
        replication_state::Replication,
    },
};

/// Call that asks whether the receiver has a session that a client must not take over. Its body is the identity.
pub(super) const MAY_CONNECT: &str = "$cluster/owner";

/// Reply if it has. The reply is empty otherwise.
const ANOTHERS: &[u8] = b"anothers";

/// Returns true for a random identifier that the broker, or the operator's command line, has just made up. No other
/// node has it, so the CONNECT causes no traffic between nodes.
pub(crate) fn is_fresh(identity: &Identity, terms: &Terms) -> bool {
    terms.assign_client_id || identity.is_operator && is_assigned(&identity.client_id)
}

/// Returns true if another user has a session with the client's identifier at another node. A node that does not answer
/// in time has no say, because its users may have come here.
pub(crate) async fn is_anothers_elsewhere(plane: &Plane, registry: &Registry, identity: &Arc<Identity>) -> bool {
    let Some(cluster) = plane.node.cluster() else { return false };
    if registry.get(&identity.client_id).is_some_and(|session| session.lock().replica.is_some()) {
        return false;
    }
    let membership = cluster.membership();
    let mut answers = JoinSet::new();
    for member in membership.members().iter().skip(1).filter(|member| member.has_clients() && member.is_steady) {
        let cluster = cluster.clone();
        let node = member.candidate.node;
        let question = schema::identity(identity);
        answers.spawn(async move { timeout(MOVE_TIMEOUT, cluster.call_bytes(node, MAY_CONNECT, question)).await });
    }
    answers.join_all().await.into_iter().flatten().flatten().any(|reply| reply == ANOTHERS)
}

pub(crate) fn answer(hub: &Hub, question: &[u8]) -> Option<Vec<u8>> {
    let newcomer = &schema::read_identity(question)?;
    let Some(session) = hub.registry.get(&newcomer.client_id) else { return Some(Vec::new()) };
    let mut state = session.lock();
    let is_anothers = authorization::is_anothers(hub, &state, newcomer);
    if let Some(connected) = state.attachment.connected_mut() {
        connected.intruders = connected.intruders.saturating_add(is_anothers.into());
        connected.expects_successor |= !is_anothers;
    }
    Some(if is_anothers { ANOTHERS.to_vec() } else { Vec::new() })
}

/// Answers the later claim of a client that was refused with a new claim. The other node then ends that client's
/// connection and its session. Returns false if the local connection has to yield.
///
/// Each refusal allows one such answer, so that two nodes do not outbid each other for ever.
pub(super) fn defend(plane: &Plane, replication: &Replication, state: &mut SessionState, theirs: Stamp) -> bool {
    let connected = state.attachment.connected_mut().filter(|one| one.intruders > 0 && !one.expects_successor);
    let (Some(cluster), Some(connected)) = (plane.node.cluster(), connected) else { return false };
    connected.intruders -= 1;
    let identity = Arc::clone(&connected.identity);
    cluster.observe(theirs);
    let claim = cluster.next_claim(&identity.client_id);
    state.claim = Some(Box::new(claim));
    tell(cluster, claim, &identity);
    replication.defer(&identity.client_id); // the row follows the claim
    true
}

/// Tells the other nodes that a client has connected.
pub(super) fn tell(cluster: &Cluster, stamp: Stamp, identity: &Identity) {
    let address = identity.peer.to_string();
    cluster.tell_all(&Connected { stamp, address, client_id: identity.client_id.to_string() });
}

/// Disconnects the client with this identifier if it has connected earlier than the client at another node.
///
/// Both nodes compare the same two stamps, so only the earlier connection ends. Observing the stamp makes the next
/// CONNECT at this node a later one, even within one millisecond. The cluster time orders connections whose nodes
/// had not heard of each other's claim.
pub(crate) fn handle(hub: &Hub, Connected { stamp, address, client_id }: Connected) {
    let Some(cluster) = hub.plane.node.cluster() else { return };
    cluster.observe(stamp);
    let Some(session) = hub.registry.get(&client_id) else { return };
    let mut state = session.lock();
    let is_later = state.claim.as_ref().is_some_and(|own| **own < stamp);
    let Some(identity) = state.attachment.identity().cloned().filter(|_| is_later) else { return };
    if defend(&hub.plane, &hub.replication, &mut state, stamp) {
        return;
    }
    replicas::yield_to_later(hub, &mut state);
    drop(state);
    let node = cluster
        .name_of(cluster.peers().iter().map(|peer| peer.id).find(|id| claim::is_by(stamp, *id)).unwrap_or(stamp.node));
    let _span = identity.span().entered();
    tracing::warn!(node, new_peer = address.as_str(), "client connected to another node; closing its old connection");
}
