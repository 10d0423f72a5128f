//! Clients with one identifier at several nodes: the last one to connect stays, as at a single node [MQTT-3.1.4-3].
//!
//! A node tells all others about each client that connects. The message waits for a node that does not answer, so that
//! two clients that have connected during a network partition meet afterwards.

use std::sync::Arc;

use primer::cluster::{Arrived, Cluster, Forwarded, Stamp, replica::claim};
use primer_core::message::{Message, NEVER_MS, Parts};

use crate::{access::Identity, hub::Hub, schema};

/// Topic of the messages between nodes.
pub(super) const TOPIC: &str = "$cluster/connected";

/// Tells the other nodes that a client has connected.
pub(super) fn tell(cluster: &Cluster, stamp: Stamp, identity: &Identity) {
    let address = identity.peer.to_string();
    let payload: Vec<u8> = stamp
        .to_bytes()
        .into_iter()
        .chain([u8::try_from(address.len()).unwrap_or(0)])
        .chain(address.bytes())
        .chain(identity.client_id.bytes())
        .collect();
    let message = Message::new(&Parts { topic: TOPIC, properties: &[], payload: &payload, expires_at_ms: NEVER_MS });
    cluster.tell_all(&Forwarded { message, qos: 1, retain: false });
}

/// Disconnects the client with this identifier if it has connected earlier than the client at another node.
///
/// Both nodes compare the same two stamps, so only the earlier connection ends. Observing the stamp makes the next
/// CONNECT at this node a later one, even within one millisecond. The cluster time orders connections whose nodes
/// had not heard of each other's claim.
pub(super) fn handle(hub: &Arc<Hub>, cluster: &Cluster, arrived: &Arrived) {
    let Some((stamp, address, client_id)) = read(arrived.forwarded.message.payload()) else {
        tracing::warn!("Ignored a damaged message from another node: run the same version of Primer on all nodes");
        return;
    };
    cluster.observe(stamp);
    let Some(session) = hub.registry.get(client_id) else { return };
    let mut state = session.lock();
    let is_later = state.claim.as_ref().is_some_and(|own| **own < stamp);
    let Some(identity) = state.connected.clone().filter(|_| is_later) else { return };
    state.yield_to_later(hub);
    drop(state);
    let here = identity.peer;
    let client_id = client_id.escape_debug();
    let node = cluster
        .name_of(cluster.peers().iter().map(|peer| peer.id).find(|id| claim::is_by(stamp, *id)).unwrap_or(stamp.node));
    tracing::warn!("Client {client_id} has connected from {address} to {node}: its connection from {here} is closed");
}

fn read(payload: &[u8]) -> Option<(Stamp, &str, &str)> {
    let (stamp, rest) = Stamp::read(payload)?;
    let mut value = schema::ValueReader(rest);
    let len = usize::from(value.u8()?);
    let address = std::str::from_utf8(value.bytes(len)?).ok()?;
    Some((stamp, address, std::str::from_utf8(value.0).ok()?))
}
