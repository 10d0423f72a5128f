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
    inner::Inner,
    log,
    members::Members,
    node::{Backend, Node},
    queue::cluster::replicator,
};

impl Node {
    /// Returns the cluster that the node has joined.
    ///
    /// Not public API: see [`internal`](crate::internal).
    #[doc(hidden)]
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.inner.cluster()
    }

    /// Returns a new term, and stores it. Other nodes take a higher term at once, and a lower one after a short wait.
    fn next_term(&self) -> u64 {
        let table = self.table(OWN_TABLE);
        let last = table.get("term").and_then(|bytes| Some(u64::from_le_bytes(*bytes.first_chunk()?))).unwrap_or(0);
        let term = self.inner.clock.start_number(last);
        // The row becomes durable before the first connection.
        let _ = table.set("term", Some(&term.to_le_bytes()));
        term
    }

    /// Passes a row of the cluster to its shared or keyed table.
    fn change(&self, cluster: &Cluster, kind: &str, row_key: &str) {
        let Some((name, key)) = row_key.split_once('\0') else { return };
        match kind {
            TABLES => self.change_table(cluster, name, key),
            KEYED => self.backend().keyed_table(name).take_row(cluster, key),
            _ => {}
        }
    }

    fn change_table(&self, cluster: &Cluster, name: &str, key: &str) {
        self.table(name).take_row(key);
        if let Some(frontend) = self.inner.frontend() {
            frontend.change_table(name);
        }
        // Not by a watcher: the messages that follow the row need the definition.
        if name == QUEUE_DEFINITIONS {
            self.follow_definition(cluster, key);
        }
        if name == replicator::DELETED && self.find_queue(key).is_some_and(|queue| !queue.definition().local) {
            self.follow_deletion(key); // a queue without a definition of its own has no other row
        }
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
        self.node.inner.saved_rows.lock().drop_history();
        let cluster = self.prepare_to_join(options, transport);
        cluster.change_member(|member| member.is_program = true);
        self.run_cluster();
        cluster
    }

    /// Prepares the node for a cluster. For frontends, which have subscriptions to restore before
    /// [`run_cluster`](Self::run_cluster).
    pub fn prepare_to_join(self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        let host = Box::new(Joined { node: Arc::downgrade(&self.node.inner), members: Mutex::default() });
        let redundancy = options.redundancy;
        let cluster = Cluster::new(self.node.inner.clock.clone(), self.node.next_term(), options, transport, host);
        // First, so that no task finds the cluster without its rows, or without a view.
        cluster.restore_rows(&self.node.inner.saved_rows, self.node.inner.budget.limit());
        self.node.inner.join(cluster.clone());
        cluster.begin();
        self.node.replicate_queues(&cluster, redundancy);
        log::serve(self.node);
        crate::queue_commands::counts::serve(self.node);
        // No acknowledgement depends on the confirmation.
        let _ = cluster.subscribe(self.node.inner.subscriptions.filters().iter().map(|filter| &**filter));
        cluster
    }

    /// Connects the node to its cluster, if it has one.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn run_cluster(self) {
        let Some(cluster) = self.node.cluster() else { return };
        self.node.announce_tables();
        self.node.announce_definitions(cluster);
        self.node.announce_keyed_tables();
        self.node.run_replication(cluster);
        let node = self.node.clone();
        cluster.run(async move {
            // A disk that takes nothing has its own alarm, and does not keep the node from its cluster.
            let _ = node.sync().await;
        });
    }
}

/// Handles a request of another node, or its reply to a call.
fn take_from_node(inner: &Inner, cluster: &Cluster, Arrived { forwarded, reply_to, .. }: &Arrived) {
    let message = &forwarded.message;
    if message.topic().starts_with(REPLY) {
        calls::deliver(inner, message);
        cluster.answer(reply_to.map(|to| (to, Ok(()))).as_slice());
    } else {
        inner.channels.dispatch(cluster, message, *reply_to);
    }
}

/// Delivers messages at a node without a frontend.
fn deliver_to_program(inner: &Inner, cluster: &Cluster, messages: &[Arrived]) {
    let mut answers = Vec::new();
    for Arrived { forwarded, audience, reply_to, .. } in messages {
        // A broker that lacks the row of this member takes it for a holder of sessions.
        let is_for_session = audience.addressees.is_some();
        if !is_for_session {
            inner.subscriptions.deliver(&forwarded.message, inner.clock.unix_ms(), &inner.drops);
        }
        let answer = if is_for_session { Err(NOT_HELD_CODE) } else { Ok(()) };
        answers.extend(reply_to.map(|to| (to, answer)));
    }
    cluster.answer(&answers);
}

/// Node as its cluster reaches it. Does not keep the node in memory.
#[derive(Debug)]
struct Joined {
    node: Weak<Inner>,
    members: Mutex<Members>,
}

impl Host for Joined {
    fn deliver(&self, cluster: &Cluster, arrived: &[Arrived]) {
        let Some(inner) = self.node.upgrade() else { return };
        // A request comes after the messages that its sender has sent before.
        for run in arrived.chunk_by(|one, next| !one.is_of_node() && !next.is_of_node()) {
            match (run, inner.frontend()) {
                ([one], _) if one.is_of_node() => take_from_node(&inner, cluster, one),
                (_, Some(frontend)) => frontend.deliver(run),
                (_, None) => deliver_to_program(&inner, cluster, run),
            }
        }
    }

    fn change_sessions(&self, keys: &[Box<str>]) {
        if let Some(inner) = self.node.upgrade() {
            inner.frontend().into_iter().for_each(|frontend| frontend.change_sessions(keys));
        }
    }

    fn change_nodes(&self) {
        if let Some(inner) = self.node.upgrade() {
            inner.replicator.change_nodes();
            inner.frontend().into_iter().for_each(|frontend| frontend.change_nodes());
        }
    }

    fn keep_members(&self, cluster: &Cluster) {
        if let Some(inner) = self.node.upgrade() {
            self.members.lock().tick(&Node { inner }, cluster);
        }
    }

    fn save_rows(&self, cluster: &Cluster) {
        if let Some(inner) = self.node.upgrade() {
            cluster.save_rows(&inner.saved_rows, inner.journal());
        }
    }

    fn departure(&self, node: NodeId) -> Option<Departure> {
        let value = self.node.upgrade()?.tables.value(replicator::REMOVED, &node.to_string())?;
        [Departure::Replaced, Departure::Removed].into_iter().find(|one| *value == [*one as u8])
    }

    fn set_departure(&self, node: NodeId, departure: Option<Departure>) {
        let Some(table) = self.node.upgrade().map(|inner| Node { inner }.shared_table(replicator::REMOVED)) else {
            return;
        };
        if let Err(error) = table.set(&node.to_string(), departure.map(|one| vec![one as u8]).as_deref()) {
            tracing::warn!("Cannot record that the node {node} is gone: {error}");
        }
    }

    fn count_dropped(&self, messages: u64) {
        if let Some(inner) = self.node.upgrade() {
            inner.drops.add(Reason::NodeBehind, messages);
        }
    }

    fn retain(&self, topics: &[Box<str>]) {
        if let Some(inner) = self.node.upgrade() {
            inner.frontend().into_iter().for_each(|frontend| frontend.retain(topics));
        }
    }

    fn change(&self, cluster: &Cluster, table: &str, key: &str) {
        if let Some(inner) = self.node.upgrade() {
            Node { inner }.change(cluster, table, key);
        }
    }
}
