//! The cluster's interface to a node, which receives rows and messages from other nodes.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use primer_core::address::REPLY;
use primer_mesh::{
    delivery::NOT_HELD_CODE,
    link::endpoint::content::{KEYED, QUEUE_DEFINITIONS, TABLES},
};

use super::{Node, members::MemberStore, parts::NodeParts};
use crate::{
    cluster::{
        Cluster, InboundMessage, NodeId, Responder,
        host::{MessageHost, NodeDeparture},
        row_sync::SyncStore,
    },
    drops::Reason,
    queue::{definitions, replication::replicator, request_reply},
    services::NodeServices,
    system::spawn,
};

/// Applies a cluster row to its shared or keyed table.
pub(crate) fn apply_cluster_row(node: &Node, cluster: &Cluster, kind: &str, row_key: &str) {
    let Some((name, key)) = row_key.split_once('\0') else { return };
    match kind {
        TABLES => apply_table_row(node, cluster, name, key),
        KEYED => node.backend().keyed_table(name).apply_cluster_row(cluster, key),
        _ => {}
    }
}

fn apply_table_row(node: &Node, cluster: &Cluster, name: &str, key: &str) {
    node.table(name).apply_cluster_row(key);
    if let Some(frontend) = node.parts.frontend() {
        frontend.change_table(name);
    }
    // Apply this inline rather than in a watcher, because the messages that follow the row need the definition.
    if name == QUEUE_DEFINITIONS {
        definitions::follow_definition(&node.parts.queues, cluster, key);
    }
    if name == definitions::PATTERNS {
        definitions::apply_stored_patterns(&node.parts.queues, [key]);
    }
    if name == replicator::DELETED && node.find_queue(key).is_some_and(|queue| !queue.definition().local) {
        definitions::apply_cluster_deletion(&node.parts.queues, key); // a queue without a definition of its own has no other row
    }
}

/// The cluster's interface to a node. Does not keep the node alive.
#[derive(Debug)]
pub(super) struct ClusterHost {
    node: Weak<NodeParts>,
    members: Mutex<MemberStore>,
}

impl ClusterHost {
    pub(crate) fn new(node: &Node) -> Self {
        Self { node: Arc::downgrade(&node.parts), members: Mutex::default() }
    }
}

impl MessageHost for ClusterHost {
    fn deliver(&self, cluster: &Cluster, arrived: &[InboundMessage]) {
        let Some(parts) = self.node.upgrade() else { return };
        // Handle a request only after the messages that its sender sent before it.
        for run in arrived.chunk_by(|previous, next| !previous.is_from_node() && !next.is_from_node()) {
            match (run, parts.frontend()) {
                ([one], _) if one.is_from_node() => handle_node_message(&parts, cluster, one),
                (_, Some(frontend)) => frontend.deliver(run),
                (_, None) => deliver_to_application(&parts, cluster, run),
            }
        }
    }

    fn apply_session_rows(&self, keys: &[Box<str>]) {
        if let Some(parts) = self.node.upgrade() {
            parts.frontend().into_iter().for_each(|frontend| frontend.apply_session_rows(keys));
        }
    }

    fn handle_view_change(&self) {
        if let Some(parts) = self.node.upgrade() {
            parts.queues.replicator.handle_view_change();
            parts.frontend().into_iter().for_each(|frontend| frontend.handle_view_change());
        }
    }

    fn persist_members(&self, cluster: &Cluster) {
        if let Some(parts) = self.node.upgrade() {
            self.members.lock().tick(&Node { parts }, cluster);
        }
    }

    fn save_rows(&self, cluster: &Cluster) {
        if let Some(parts) = self.node.upgrade() {
            cluster.rows().save(&parts.services.saved_rows, parts.services.storage());
        }
    }

    fn departure(&self, node: NodeId) -> Option<NodeDeparture> {
        let value = self.node.upgrade()?.tables.value(replicator::REMOVED, &node.to_string())?;
        [NodeDeparture::Replaced, NodeDeparture::Removed].into_iter().find(|departure| *value == [*departure as u8])
    }

    fn set_departure(&self, node: NodeId, departure: Option<NodeDeparture>) {
        let Some(table) = self.node.upgrade().map(|parts| Node { parts }.shared_table(replicator::REMOVED)) else {
            return;
        };
        if let Err(error) = table.set(&node.to_string(), departure.map(|kind| vec![kind as u8]).as_deref()) {
            tracing::warn!(node_id = %node, %error, "failed to record node membership change");
        }
    }

    fn count_dropped(&self, messages: u64) {
        if let Some(parts) = self.node.upgrade() {
            parts.services.drops.add(Reason::NodeBehind, messages);
        }
    }

    fn retain(&self, topics: &[Box<str>]) {
        if let Some(parts) = self.node.upgrade() {
            parts.frontend().into_iter().for_each(|frontend| frontend.retain(topics));
        }
    }

    fn change(&self, cluster: &Cluster, table: &str, key: &str) {
        if let Some(parts) = self.node.upgrade() {
            apply_cluster_row(&Node { parts }, cluster, table, key);
        }
    }
}

/// Handles a request from another node, or its reply to a call.
fn handle_node_message(
    parts: &NodeParts,
    cluster: &Cluster,
    InboundMessage { forwarded, reply_to, .. }: &InboundMessage,
) {
    let message = &forwarded.message;
    if message.topic().starts_with(REPLY) {
        request_reply::deliver(&parts.calls, &parts.services, message);
        cluster.answer(reply_to.map(|to| (to, Ok(()))).as_slice());
    } else {
        parts.services.channels.dispatch(cluster, message, *reply_to);
    }
}

/// Delivers messages on a node that has no frontend.
fn deliver_to_application(parts: &NodeParts, cluster: &Cluster, messages: &[InboundMessage]) {
    let mut answers = Vec::new();
    for InboundMessage { forwarded, audience, reply_to, .. } in messages {
        // A broker that doesn't have this member's row assumes that it holds sessions.
        let is_for_session = audience.addressees.is_some();
        if !is_for_session {
            parts.subscriptions.deliver(&forwarded.message, parts.services.clock.unix_ms(), &parts.services.drops);
        }
        let answer = if is_for_session { Err(NOT_HELD_CODE) } else { Ok(()) };
        answers.extend(reply_to.map(|to| (to, answer)));
    }
    cluster.answer(&answers);
}

/// Registers the handler for other nodes' requests to sync the store.
pub(crate) fn serve_sync(services: &Arc<NodeServices>) {
    let weak = Arc::downgrade(services);
    services.channels.serve(move |SyncStore, responder| {
        if let Some(services) = weak.upgrade() {
            spawn(sync_store(services, responder));
        }
    });
}

async fn sync_store(services: Arc<NodeServices>, responder: Responder) {
    // The rows may have arrived on another connection, whose thread is still passing them to the store.
    let applied = services.cluster().and_then(|cluster| cluster.rows().await_changes());
    if let Some(applied) = applied {
        // Changes cannot be rejected.
        let _ = applied.wait().await;
    }
    if let Some(storage) = services.storage()
        && let Some(commit) = storage.flush_unless_background()
    {
        tokio::select! {
            biased;
            _ = storage.store().ended(commit) => {}
            () = storage.hung() => {}
        }
    }
    responder.confirm();
}
