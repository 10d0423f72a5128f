//! A node as part of a cluster: joining, and named values that are the same at all nodes.
//!
//! Definitions of queues and scripts of rules are such values. A component of the node registers its values
//! ([`Backend::set_common_values`]), and tells the cluster when it has changed one ([`Backend::share`]). The values are
//! rows of the replicated table, which the component follows.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use primer_core::address::REPLY;
use primer_mesh::{
    endpoint::content::{KEYED, TABLES},
    replica::intake::NOT_HELD_CODE,
};

use crate::{
    calls,
    cluster::{
        Arrived, Cluster, ClusterOptions, NodeId, OWN_TABLE, Transport,
        host::{Departure, Host},
    },
    common_values::CommonValues,
    drops::Reason,
    inner::Inner,
    log,
    members::Members,
    node::{Backend, Node},
    queue::cluster::replicator,
};

impl Node {
    /// Returns the cluster that the node has joined.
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

    /// Writes the values of a component to the cluster, and passes later values of the cluster to the component.
    ///
    /// A value without a row is from before the cluster, and loses against every change in the cluster.
    fn announce(&self, cluster: &Cluster, table: &'static str, values: &dyn CommonValues) {
        let own: BTreeMap<String, Vec<u8>> = values.all().into_iter().collect();
        own.iter().for_each(|(key, value)| cluster.put(table, key, Some(value), cluster.first_stamp()));
        let keys: BTreeSet<String> = own.keys().cloned().chain(cluster.keys(table)).collect();
        for key in keys.iter().filter(|key| self.backend().common_value(table, key).as_ref() != own.get(*key)) {
            self.change(cluster, table, key);
        }
    }

    /// Passes a value of the cluster to its component.
    fn change(&self, cluster: &Cluster, table: &str, key: &str) {
        if let Some((name, key)) = key.split_once('\0').filter(|_| table == TABLES) {
            self.table(name).take_row(key);
            if let Some(frontend) = self.inner.frontend() {
                frontend.change_table(name);
            }
            if name == replicator::DELETED && self.find_queue(key).is_some_and(|queue| !queue.definition().local) {
                self.follow_deletion(key); // a queue without a definition of its own has no other row
            }
            return;
        }
        if let Some((name, key)) = key.split_once('\0').filter(|_| table == KEYED) {
            return self.backend().keyed_table(name).take_row(cluster, key);
        }
        let commons = &self.inner.commons;
        // The feed has chosen the last writer. Each call reads the present row under this lock, so the component ends
        // with the winner in whatever order the calls come.
        let _order_guard = commons.changing();
        if let Some(values) = commons.get(table).filter(|_| cluster.value(table, key).is_some()) {
            values.changed(key);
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
        let all = self.node.inner.commons.all();
        all.into_iter().for_each(|(table, values)| self.node.announce(cluster, table, &*values));
        self.node.announce_tables();
        self.node.announce_keyed_tables();
        self.node.run_replication(cluster);
        let node = self.node.clone();
        cluster.run(async move {
            // A disk that takes nothing has its own alarm, and does not keep the node from its cluster.
            let _ = node.sync().await;
        });
    }

    /// Registers values that are the same at all nodes of a cluster.
    pub fn set_common_values(self, table: &'static str, values: Arc<dyn CommonValues>) {
        let announced = self.node.cluster().map(|cluster| (cluster, Arc::clone(&values)));
        self.node.inner.commons.set(table, values);
        if let Some((cluster, values)) = announced {
            self.node.announce(cluster, table, &*values);
        }
    }

    /// Returns a value of the cluster; `None` if the value was deleted, or without a cluster.
    #[must_use]
    pub fn common_value(self, table: &str, key: &str) -> Option<Vec<u8>> {
        self.node.cluster()?.value(table, key)?.0.map(Vec::from)
    }

    /// Changes a value at all nodes, after this node has changed it. Deletes the value if `value` is `None`.
    ///
    /// Without a cluster, the change takes effect when the node joins, unless the cluster has a later change by then.
    pub fn share(self, table: &'static str, key: &str, value: Option<&[u8]>) {
        if let Some(cluster) = self.node.cluster() {
            cluster.put_now(table, key, value);
            // A change by another node may have arrived since this node has made its own.
            self.node.change(cluster, table, key);
        } else if let Some(journal) = self.journal() {
            self.node.inner.saved_rows.lock().revise(journal, table, key, value);
        }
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
