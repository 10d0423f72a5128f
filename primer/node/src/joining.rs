//! A node as part of a cluster: joining, and the delivery of the rows and messages of other nodes.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use primer_core::address::REPLY;
use primer_mesh::{
    link::endpoint::content::{KEYED, QUEUE_DEFINITIONS, TABLES},
    session::admission::NOT_HELD_CODE,
};

use crate::{
    calls,
    cluster::{
        Arrived, Cluster, ClusterOptions, NodeId, OWN_TABLE, Transport,
        host::{Departure, Host},
    },
    drops::Reason,
    inner::NodeParts,
    keyed, log,
    members::Members,
    node::{Backend, Node},
    queue::{
        cluster::{queries, replicator, task},
        definitions,
    },
};

impl Node {
    /// Returns the cluster that the node has joined.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.parts.services.cluster()
    }
}

impl Backend<'_> {
    /// Joins a cluster over a transport of the program's own. Call this once, after the start of the node and before
    /// its first subscription. `Builder::join` does it over the transport of the feature `cluster`.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn join(self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        // Without a frontend, nothing stores the retained messages.
        self.node.parts.services.saved_rows.lock().drop_history();
        let cluster = self.prepare_to_join(options, transport);
        cluster.change_member(|member| member.is_program = true);
        self.run_cluster();
        cluster
    }

    /// Prepares the node for a cluster. For frontends, which have subscriptions to restore before
    /// [`run_cluster`](Self::run_cluster).
    pub fn prepare_to_join(self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        let host = Box::new(ClusterHost::new(self.node));
        let redundancy = options.redundancy;
        let cluster =
            Cluster::new(self.node.parts.services.clock.clone(), next_term(self.node), options, transport, host);
        // First, so that no task finds the cluster without its rows, or without a view.
        cluster.restore_rows(&self.node.parts.services.saved_rows, self.node.parts.services.budget.limit());
        self.node.parts.services.join(cluster.clone());
        cluster.begin();
        task::begin_replication(&self.node.parts.queues, &cluster, redundancy);
        queries::serve(self.node);
        log::serve(&self.node.parts.log_host);
        crate::queue_commands::counts::serve(self.node);
        // No acknowledgement depends on the confirmation.
        let _ = cluster.subscribe(self.node.parts.subscriptions.filters().iter().map(|filter| &**filter));
        cluster
    }

    /// Connects the node to its cluster, if it has one.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn run_cluster(self) {
        let Some(cluster) = self.node.cluster() else { return };
        self.node.parts.tables.announce();
        definitions::announce_definitions(&self.node.parts.queues, cluster);
        keyed::announce_all(&self.node.parts.keyed, &self.node.parts.services);
        task::run_replication(&self.node.parts.queues, cluster);
        let node = self.node.clone();
        cluster.run(async move {
            // A disk that takes nothing has its own alarm, and does not keep the node from its cluster.
            let _ = node.sync().await;
        });
    }
}

/// Handles a request of another node, or its reply to a call.
fn take_from_node(parts: &NodeParts, cluster: &Cluster, Arrived { forwarded, reply_to, .. }: &Arrived) {
    let message = &forwarded.message;
    if message.topic().starts_with(REPLY) {
        calls::deliver(&parts.calls, &parts.services, message);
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

/// Node as its cluster reaches it. Does not keep the node in memory.
#[derive(Debug)]
struct ClusterHost {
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
            cluster.save_rows(&parts.services.saved_rows, parts.services.journal());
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
            tracing::warn!("Cannot record that the node {node} is gone: {error}");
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

/// Returns a new term, and stores it. Other nodes take a higher term at once, and a lower one after a short wait.
fn next_term(node: &Node) -> u64 {
    let table = node.table(OWN_TABLE);
    let last = table.get("term").and_then(|bytes| Some(u64::from_le_bytes(*bytes.first_chunk()?))).unwrap_or(0);
    let term = node.parts.services.clock.start_number(last);
    // The row becomes durable before the first connection.
    let _ = table.set("term", Some(&term.to_le_bytes()));
    term
}

/// Passes a row of the cluster to its shared or keyed table.
fn take_row(node: &Node, cluster: &Cluster, kind: &str, row_key: &str) {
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
    if name == replicator::DELETED && node.find_queue(key).is_some_and(|queue| !queue.definition().local) {
        definitions::follow_deletion(&node.parts.queues, key); // a queue without a definition of its own has no other row
    }
}
