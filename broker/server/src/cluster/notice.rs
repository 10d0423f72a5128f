//! Sending of notices: messages from one node to another about sessions.

use std::{sync::Arc, task::Waker};

use primer::cluster::{
    Cluster, Confirmation, Forwarded, NodeId,
    replica::wire::{Message as _, Notice},
};
use primer_core::message::{Message, NEVER_MS, Parts};

/// Topic of notices.
pub(super) const TOPIC: &str = "$cluster/sessions";

/// Sends a notice. The node answers once the notice is carried out.
pub(crate) fn send(cluster: &Cluster, node: NodeId, notice: Notice) -> Arc<Confirmation> {
    let payload = Notice { from: cluster.node().0, ..notice }.encode_to_vec();
    let message = Message::new(&Parts { topic: TOPIC, properties: &[], payload: &payload, expires_at_ms: NEVER_MS });
    let mut wakers = Vec::new();
    let confirmation = cluster.send_to(node, Forwarded { message, qos: 1, retain: false }, None, &mut wakers);
    wakers.into_iter().for_each(Waker::wake);
    confirmation
}
