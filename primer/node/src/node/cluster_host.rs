//! A node as its cluster reaches it: takes the rows and messages of other nodes.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use primer_core::address::REPLY;
use primer_mesh::{
    link::endpoint::content::{KEYED, QUEUE_DEFINITIONS, TABLES},
    session::admission::NOT_HELD_CODE,
};

use super::{Node, members::Members, parts::NodeParts};
use crate::{
    cluster::{
        Arrived, Cluster, NodeId,
        host::{Departure, Host},
    },
    drops::Reason,
    queue::{definitions, replication::replicator, request_reply},
};

/// Passes a row of the cluster to its shared or keyed table.
pub(crate) fn take_row(node: &Node, cluster: &Cluster, kind: &str, row_key: &str) {
    let Some((name, key)) = row_key.split_once('\0') else { return };
    match kind {
        TABLES => take_table_row(node, cluster, name, key),
        KEYED => node.backend().keyed_table(name).take_row(cluster, key),
        _ => {}
    }
}

fn take_table_row(node: &Node, cluster: &Cluster, name: &str, key: &str) {
    node.table(name).take_row(key);
    if let Some(frontend) = node.parts.frontend() {
        frontend.change_table(name);
    }
    // Not by a watcher: the messages that follow the row need the definition.
    if name == QUEUE_DEFINITIONS {
        definitions::follow_definition(&node.parts.queues, cluster, key);
    }
    if name == definitions::PATTERNS {
        definitions::follow_patterns(&node.parts.queues, [key]);
    }
    if name == replicator::DELETED && node.find_queue(key).is_some_and(|queue| !queue.definition().local) {
        definitions::follow_deletion(&node.parts.queues, key); // a queue without a definition of its own has no other row
    }
}

/// Node as its cluster reaches it. Does not keep the node in memory.
#[derive(Debug)]
pub(super) struct ClusterHost {
    node: Weak<NodeParts>,
    members: Mutex<Members>,
}

impl ClusterHost {
    pub(crate) fn new(node: &Node) -> Self {
        Self { node: Arc::downgrade(&node.parts), members: Mutex::default() }
    }
}

impl Host for ClusterHost {
    fn deliver(&self, cluster: &Cluster, arrived: &[Arrived]) {
        let Some(parts) = self.node.upgrade() else { return };
        // A request comes after the messages that its sender has sent before.
        for run in arrived.chunk_by(|one, next| !one.is_of_node() && !next.is_of_node()) {
            match (run, parts.frontend()) {
                ([one], _) if one.is_of_node() => take_from_node(&parts, cluster, one),
                (_, Some(frontend)) => frontend.deliver(run),
                (_, None) => deliver_to_program(&parts, cluster, run),
            }
        }
    }

    fn change_sessions(&self, keys: &[Box<str>]) {
        if let Some(parts) = self.node.upgrade() {
            parts.frontend().into_iter().for_each(|frontend| frontend.change_sessions(keys));
        }
    }

    fn change_nodes(&self) {
        if let Some(parts) = self.node.upgrade() {
            parts.queues.replicator.change_nodes();
            parts.frontend().into_iter().for_each(|frontend| frontend.change_nodes());
        }
    }

    fn keep_members(&self, cluster: &Cluster) {
        if let Some(parts) = self.node.upgrade() {
            self.members.lock().tick(&Node { parts }, cluster);
        }
    }

    fn save_rows(&self, cluster: &Cluster) {
        if let Some(parts) = self.node.upgrade() {
            cluster.save_rows(&parts.services.saved_rows, parts.services.storage());
        }
    }

    fn departure(&self, node: NodeId) -> Option<Departure> {
        let value = self.node.upgrade()?.tables.value(replicator::REMOVED, &node.to_string())?;
        [Departure::Replaced, Departure::Removed].into_iter().find(|one| *value == [*one as u8])
    }

    fn set_departure(&self, node: NodeId, departure: Option<Departure>) {
        let Some(table) = self.node.upgrade().map(|parts| Node { parts }.shared_table(replicator::REMOVED)) else {
            return;
        };
        if let Err(error) = table.set(&node.to_string(), departure.map(|one| vec![one as u8]).as_deref()) {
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
            take_row(&Node { parts }, cluster, table, key);
        }
    }
}

/// Handles a request of another node, or its reply to a call.
fn take_from_node(parts: &NodeParts, cluster: &Cluster, Arrived { forwarded, reply_to, .. }: &Arrived) {
    let message = &forwarded.message;
    if message.topic().starts_with(REPLY) {
        request_reply::deliver(&parts.calls, &parts.services, message);
        cluster.answer(reply_to.map(|to| (to, Ok(()))).as_slice());
    } else {
        parts.services.channels.dispatch(cluster, message, *reply_to);
    }
}

/// Delivers messages at a node without a frontend.
fn deliver_to_program(parts: &NodeParts, cluster: &Cluster, messages: &[Arrived]) {
    let mut answers = Vec::new();
    for Arrived { forwarded, audience, reply_to, .. } in messages {
        // A broker that lacks the row of this member takes it for a holder of sessions.
        let is_for_session = audience.addressees.is_some();
        if !is_for_session {
            parts.subscriptions.deliver(&forwarded.message, parts.services.clock.unix_ms(), &parts.services.drops);
        }
        let answer = if is_for_session { Err(NOT_HELD_CODE) } else { Ok(()) };
        answers.extend(reply_to.map(|to| (to, answer)));
    }
    cluster.answer(&answers);
}
