//! A node as part of a cluster: joining, and named values that are the same at all nodes.
//!
//! Definitions of queues and scripts of rules are such values. A component of the node registers its values
//! ([`Node::set_common_values`]), and tells the cluster when it has changed one ([`Node::share`]). The last change
//! counts. The time of each change is stored, so that a node that was off does not bring an old value back.
//!
//! ```text
//! table "$cluster"
//!   term          u64 number of the last start
//!   c/TABLE/KEY   u64 time in milliseconds since 1970, u64 node, u8 1 after a deletion (numbers little-endian)
//!   key, join     private key and invitation, written by the broker
//! ```

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use parking_lot::Mutex;
use primer_core::address::REPLY;

use crate::{
    calls,
    cluster::{
        Arrived, Cluster, ClusterOptions, NodeId, Stamp, Transport,
        host::{Departure, Host},
    },
    common_values::CommonValues,
    drops::Reason,
    inner::Inner,
    keyed::content::ROWS as KEYED_ROWS,
    log,
    members::Members,
    node::Node,
    queue::cluster::replicator,
    table,
};

/// Table of the node with the state of the cluster that outlives the process.
const TABLE: &str = "$cluster";

impl Node {
    /// Joins a cluster. Call this once, after the start of the node and before its first subscription.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn join(&self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        let cluster = self.prepare_to_join(options, transport);
        self.run_cluster();
        cluster
    }

    /// Prepares the node for a cluster. For faces, which have subscriptions to restore before
    /// [`run_cluster`](Self::run_cluster).
    pub fn prepare_to_join(&self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        let host = Box::new(Joined { node: Arc::downgrade(&self.inner), members: Mutex::default() });
        let redundancy = options.redundancy;
        let cluster = Cluster::new(self.inner.clock.clone(), self.next_term(), options, transport, host);
        self.inner.join(cluster.clone());
        cluster.begin();
        self.replicate_queues(&cluster, redundancy);
        log::serve(self);
        // No acknowledgement depends on the confirmation.
        let _ = cluster.subscribe(self.inner.subscriptions.filters().iter().map(|filter| &**filter));
        cluster
    }

    /// Connects the node to its cluster, if it has one.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn run_cluster(&self) {
        let Some(cluster) = self.cluster() else { return };
        let all = self.inner.commons.all();
        all.into_iter().for_each(|(table, values)| self.announce(cluster, table, &*values));
        self.announce_tables();
        self.announce_keyed_tables();
        self.run_replication(cluster);
        let node = self.clone();
        cluster.run(async move {
            // A disk that takes nothing has its own alarm, and does not keep the node from its cluster.
            let _ = node.sync().await;
        });
    }

    /// Returns the cluster that the node has joined.
    #[must_use]
    pub fn cluster(&self) -> Option<&Cluster> {
        self.inner.cluster()
    }

    /// Registers values that are the same at all nodes of a cluster.
    pub fn set_common_values(&self, table: &'static str, values: Arc<dyn CommonValues>) {
        let announced = self.cluster().map(|cluster| (cluster, Arc::clone(&values)));
        self.inner.commons.set(table, values);
        if let Some((cluster, values)) = announced {
            self.announce(cluster, table, &*values);
        }
    }

    /// Returns a value of the cluster; `None` if the value was deleted, or without a cluster.
    #[must_use]
    pub fn common_value(&self, table: &str, key: &str) -> Option<Vec<u8>> {
        self.cluster()?.value(table, key)?.0.map(Vec::from)
    }

    /// Changes a value at all nodes, after this node has changed it. Deletes the value if `value` is `None`. Does
    /// nothing without a cluster.
    pub fn share(&self, table: &'static str, key: &str, value: Option<&[u8]>) {
        if let Some(cluster) = self.cluster() {
            cluster.put_now(table, key, value);
            // A change by another node may have arrived since this node has made its own.
            self.change(cluster, table, key);
        }
    }

    /// Returns a new term, and stores it. Other nodes take a higher term at once, and a lower one after a short wait.
    fn next_term(&self) -> u64 {
        let table = self.table(TABLE);
        let last = table.get("term").and_then(|bytes| Some(u64::from_le_bytes(*bytes.first_chunk()?))).unwrap_or(0);
        let term = self.inner.clock.start_number(last);
        // The row becomes durable before the first connection.
        let _ = table.set("term", Some(&term.to_le_bytes()));
        term
    }

    /// Writes the values of a component to the cluster, and passes later values of the cluster to the component.
    ///
    /// Values and deletions go out with their stored stamps. A new stamp would let a node that was off undo the changes
    /// that it has missed. A value without a stamp is from before the cluster, and loses against every change in the
    /// cluster.
    fn announce(&self, cluster: &Cluster, table: &'static str, values: &dyn CommonValues) {
        let prefix = format!("c/{table}/");
        let noted = self.table(TABLE).entries(&prefix);
        let mut stamps: BTreeMap<String, (Stamp, bool)> = noted
            .into_iter()
            .filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?.to_owned(), read_note(&value)?)))
            .collect();
        for (key, value) in values.all() {
            let (stamp, is_deleted) = stamps.remove(&key).unwrap_or_else(|| (cluster.first_stamp(), false));
            // A component may keep its own part of a deleted value, as of a queue with messages.
            cluster.put(table, &key, (!is_deleted).then_some(&*value), stamp);
        }
        for (key, (stamp, _)) in stamps.into_iter().filter(|(_, (_, is_deleted))| *is_deleted) {
            cluster.put(table, &key, None, stamp);
        }
        cluster.keys(table).iter().for_each(|key| self.change(cluster, table, key));
    }

    /// Passes a value of the cluster to its component.
    fn change(&self, cluster: &Cluster, table: &str, key: &str) {
        if let Some((name, key)) = key.split_once('\0').filter(|_| table == table::ROWS) {
            self.table(name).take_row(key);
            if name == replicator::DELETED && self.find_queue(key).is_some_and(|queue| !queue.definition().local) {
                self.follow_deletion(key); // a queue without a definition of its own has no other row
            }
            return;
        }
        if let Some((name, key)) = key.split_once('\0').filter(|_| table == KEYED_ROWS) {
            return self.keyed_table(name).take_row(cluster, key);
        }
        let commons = &self.inner.commons;
        // The feed has chosen the last writer. Each call reads the present row under this lock, so the component ends
        // with the winner in whatever order the calls come.
        let _order_guard = commons.changing();
        let (Some(values), Some((value, stamp))) = (commons.get(table), cluster.value(table, key)) else { return };
        let note = (stamp, value.is_none());
        let known = self.table(TABLE).get(&format!("c/{table}/{key}")).and_then(|bytes| read_note(&bytes));
        if known != Some(note) {
            self.note(table, key, stamp, value.is_none());
            values.changed(key);
        }
    }

    /// Stores the time of a change.
    fn note(&self, table: &str, key: &str, stamp: Stamp, is_deleted: bool) {
        let value = [&stamp.to_bytes()[..], &[u8::from(is_deleted)]].concat();
        if let Err(error) = self.table(TABLE).set(&format!("c/{table}/{key}"), Some(&value)) {
            tracing::warn!("Cannot store the time of a change in {table}, so an old {key:?} may come back: {error}");
        }
    }
}

fn read_note(value: &[u8]) -> Option<(Stamp, bool)> {
    let (stamp, rest) = Stamp::read(value)?;
    Some((stamp, rest.first() == Some(&1)))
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

/// Delivers messages at a node without a face.
fn deliver_to_program(inner: &Inner, cluster: &Cluster, messages: &[Arrived]) {
    let mut answers = Vec::new();
    for Arrived { forwarded, reply_to, .. } in messages {
        inner.subscriptions.deliver(&forwarded.message, inner.clock.unix_ms(), &inner.drops);
        answers.extend(reply_to.map(|to| (to, Ok(()))));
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
            match (run, inner.face()) {
                ([one], _) if one.is_of_node() => take_from_node(&inner, cluster, one),
                (_, Some(face)) => face.deliver(run),
                (_, None) => deliver_to_program(&inner, cluster, run),
            }
        }
    }

    fn change_sessions(&self, keys: &[Box<str>]) {
        if let Some(inner) = self.node.upgrade() {
            inner.face().into_iter().for_each(|face| face.change_sessions(keys));
        }
    }

    fn change_nodes(&self) {
        if let Some(inner) = self.node.upgrade() {
            inner.replicator.change_nodes();
            inner.face().into_iter().for_each(|face| face.change_nodes());
        }
    }

    fn keep_members(&self, cluster: &Cluster) {
        if let Some(inner) = self.node.upgrade() {
            self.members.lock().turn(&Node { inner }, cluster);
        }
    }

    fn forget_members(&self) {
        if let Some(inner) = self.node.upgrade() {
            Members::forget_all(&Node { inner });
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
            inner.face().into_iter().for_each(|face| face.retain(topics));
        }
    }

    fn change(&self, cluster: &Cluster, table: &str, key: &str) {
        if let Some(inner) = self.node.upgrade() {
            Node { inner }.change(cluster, table, key);
        }
    }
}
