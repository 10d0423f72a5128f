//! The node interface used by frontends and other broker components.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_core::{address::Address, commit::Refused, queue::name};
use primer_mesh::log::wire::Bytes;
use tokio::{task::JoinHandle, time::timeout};

use super::{
    Node,
    cluster_host::{self, ClusterHost},
    publish::Frontend,
    queue_handle::{Queue, catalog::QueueCatalog, commands, leader_queries},
    restore::ScannedMessages,
};
use crate::{
    clock::Clock,
    cluster::{Call, Channels, Cluster, ClusterOptions, OWN_TABLE, Peer, Replies, Transport, saved_rows::SavedRows},
    commands::{Catalog, CommandError, Commands},
    definition::Definition,
    drops::Reason,
    limits::CALL_TIMEOUT,
    log::{self, Log, LogDefinition, LogError, ReplicaInfo, appender::Appender, definitions::LogCatalog},
    message::ingress::Ingress,
    queue::{
        self, QueueError, SharedQueue, definitions,
        replication::{handover, replicator::QueueReplicationStats, task},
        request_reply,
    },
    store::{self, NodeStorage},
    table::{
        Table,
        definition_files::DefinitionFiles,
        keyed::{self, KeyedTable},
    },
};

/// The node interface used by frontends and other broker components. Returned by [`Node::backend`].
///
/// A node started through [`Node::builder`] is already running, so applications don't need any of these methods.
#[derive(Debug, Clone, Copy)]
pub struct Backend<'n> {
    pub(crate) node: &'n Node,
}

impl<'n> Backend<'n> {
    /// Returns true if a queue with this name exists, or if a definition matches the name.
    #[must_use]
    pub fn knows_queue(self, name: &str) -> bool {
        self.node.find_queue(name).is_some() || self.node.parts.queues.registry.is_defined(name)
    }

    /// Returns the definition that a queue with this name would get on first use, taken from the most specific matching
    /// pattern.
    #[must_use]
    pub fn default_definition_for(self, name: &str) -> Definition {
        self.node.parts.queues.registry.default_definition_for(name)
    }

    /// Returns the node's clock.
    #[must_use]
    pub fn clock(self) -> Clock {
        self.node.parts.services.clock.clone()
    }

    /// Returns the durable store, or `None` for an in-memory node.
    #[must_use]
    pub fn storage(self) -> Option<&'n NodeStorage> {
        self.node.parts.services.storage()
    }

    /// Returns true once the node is stopping or has stopped.
    #[must_use]
    pub fn is_stopping(self) -> bool {
        self.node.parts.services.is_stopping()
    }

    /// Starts shutting the node down. New messages are rejected, and consumer and subscriber streams end.
    pub fn begin_stop(self) {
        self.node.parts.begin_stop();
        self.node.parts.queues.timers.nudge();
        for shared_queue in self.node.parts.queues.registry.all() {
            SharedQueue::close_inboxes(&shared_queue);
            if shared_queue.state.lock().deferred.is_some() {
                shared_queue.with(&self.node.parts.queues, |_, _| ()); // writes the deferred messages
            }
        }
        self.node.parts.subscriptions.close();
        if self.node.parts.queues.replicator.is_on() {
            handover::end_replication(&self.node.parts.queues);
        }
    }
}

/// # Definitions
impl<'n> Backend<'n> {
    /// Returns the queue and log catalogs.
    #[must_use]
    pub fn catalogs(self) -> [Arc<dyn Catalog>; 2] {
        [Arc::new(QueueCatalog(self.node.clone())), Arc::new(LogCatalog(Arc::clone(&self.node.parts.log_host)))]
    }

    /// Returns the record of which definitions come from files.
    #[must_use]
    pub fn definition_files(self) -> DefinitionFiles<'n> {
        DefinitionFiles(&self.node.parts.tables)
    }

    /// Returns the name of this node.
    #[must_use]
    pub fn name(self) -> String {
        self.node.cluster().map_or_else(|| self.node.parts.name.lock().clone(), |cluster| cluster.name().to_owned())
    }
}

/// # Tables
impl Backend<'_> {
    /// Returns the table if it exists. Writes nothing to disk if it doesn't.
    #[must_use]
    pub fn find_table(self, name: &str) -> Option<Table> {
        self.node.parts.tables.find(name)
    }

    /// Returns the [shared table](Node::shared_table) if it exists. Writes nothing to disk if it doesn't.
    #[must_use]
    pub fn find_shared_table(self, name: &str) -> Option<Table> {
        self.node.parts.tables.find_shared(name)
    }

    /// Returns the named keyed table, which starts out empty. Writes nothing to disk.
    #[must_use]
    pub fn keyed_table(self, name: &str) -> KeyedTable {
        KeyedTable::open(&self.node.parts.keyed, &self.node.parts.services, name)
    }
}

/// # Logs
impl Backend<'_> {
    /// Returns a handle to a log that may not exist yet. [`Log::resume`] and consumers wait until it does.
    #[must_use]
    pub fn unchecked_log_handle(self, name: &str) -> Log {
        self.node.parts.log_host.unchecked_log_handle(name)
    }

    /// Creates or updates a log as soon as the voters respond. Its bindings take effect immediately. Intended for logs
    /// defined in the configuration.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime before the node is running.
    pub fn define_log(self, name: &str, definition: LogDefinition) -> Result<(), LogError> {
        self.node.parts.log_host.define_log(name, definition)
    }

    /// Returns true if this node can hand over and stop without the logs losing data or becoming unavailable.
    pub async fn are_logs_safe(self) -> bool {
        self.node.parts.log_host.are_logs_safe().await
    }

    /// Waits until all previous appends and acknowledgements are durable, for at most `patience` or one second.
    /// Intended for a node that is about to stop.
    pub async fn flush_logs(self, patience: Duration) {
        self.node.parts.log_host.flush_logs(patience).await;
    }

    /// Returns true if every log has its intended replicas and this node has no older records left to fetch.
    #[must_use]
    pub fn are_logs_placed(self) -> bool {
        self.node.parts.log_host.are_logs_placed()
    }

    /// Returns the log voters, of which there are none until the first log is created. The flag is true if every
    /// reachable node knows these voters, so that a former voter can be shut down permanently.
    #[must_use]
    pub fn voters(self) -> (Vec<ReplicaInfo>, bool) {
        self.node.parts.log_host.voters()
    }

    /// Returns the number of queues on this node, including outboxes and the queues of rules.
    #[inline]
    #[must_use]
    pub fn queue_count(self) -> usize {
        self.node.parts.queues.registry.len()
    }

    /// Returns true if any log is bound to topics.
    #[inline]
    #[must_use]
    pub fn has_bound_logs(self) -> bool {
        self.node.parts.log_host.has_bound_logs()
    }

    /// Returns the appenders for a publish: either for the log that the topic names, or for the logs bound to the
    /// topic.
    ///
    /// # Errors
    /// Fails if the named log does not exist.
    pub fn appenders_for_topic(self, topic: &str) -> Result<Vec<Arc<Appender>>, Refused> {
        self.node.parts.log_host.appenders_for_topic(topic)
    }
}

/// Interface for frontends.
impl<'n> Backend<'n> {
    /// Registers `commands` as the command handler with this name.
    pub fn set_commands(self, name: &str, commands: Arc<dyn Commands>) {
        self.node.parts.commands.set(name, commands);
    }

    /// Returns the command handler with this name.
    #[must_use]
    pub fn commands(self, name: &str) -> Option<Arc<dyn Commands>> {
        match name {
            commands::HANDLER => Some(Arc::new(commands::router(self.node.clone()))),
            log::commands::HANDLER => Some(Arc::new(log::commands::router(self.node.parts.log_host.handle()))),
            _ => self.node.parts.commands.get(name),
        }
    }

    /// Starts a node built by a frontend on the current tokio runtime.
    ///
    /// # Errors
    /// Fails if a defined queue cannot be created.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn run(self) -> Result<(), QueueError> {
        let runtime = tokio::runtime::Handle::current();
        self.node.parts.services.run_on(runtime.clone());
        for name in self.node.parts.queues.registry.defined() {
            self.node.queue(&name)?;
        }
        let queues = &self.node.parts.queues;
        log::run(&self.node.parts.log_host);
        crate::system::spawn_on(
            &runtime,
            queue::run(Arc::downgrade(queues), Arc::clone(&queues.timers), queues.services.clock.clone()),
        );
        Ok(())
    }

    /// Sets the frontend that receives the application's publishes. Later calls have no effect.
    pub fn set_frontend(self, frontend: Arc<dyn Frontend>) {
        self.node.parts.set_frontend(frontend);
    }

    /// Returns the handlers for requests from other nodes.
    #[must_use]
    pub fn channels(self) -> &'n Channels {
        &self.node.parts.services.channels
    }

    /// Sets the ingress, which processes each publish before it is routed. Further calls have no effect.
    pub fn set_ingress(self, ingress: Arc<dyn Ingress>) {
        self.node.parts.set_ingress(ingress);
    }

    /// Returns the ingress if it processes publishes to this topic.
    #[must_use]
    pub fn ingress_for_topic(self, topic: &str) -> Option<&'n Arc<dyn Ingress>> {
        self.node.parts.ingress().filter(|ingress| ingress.matches(topic))
    }

    /// Delivers a frontend's message to the application's subscriptions. Returns true if there are any.
    pub fn deliver(self, message: &primer_core::message::Message) -> bool {
        self.node.parts.subscriptions.deliver(
            message,
            self.node.parts.services.clock.unix_ms(),
            &self.node.parts.services.drops,
        )
    }

    /// Returns true if the application has any subscriptions.
    #[must_use]
    pub fn has_subscribers(self) -> bool {
        self.node.parts.subscriptions.is_any()
    }

    /// Passes a reply from a frontend to the pending call. Returns true if the call was still waiting.
    pub fn answer(self, message: &primer_core::message::Message) -> bool {
        request_reply::deliver(&self.node.parts.calls, &self.node.parts.services, message)
    }

    /// Restores the queues from the store. Frontends, which open the store themselves, must call this before anything
    /// is pushed.
    pub fn restore(self, mut found: ScannedMessages, state: &store::StoreState) {
        self.node.parts.tables.restore(state);
        let patterns = definitions::stored_patterns(&self.node.parts.queues);
        definitions::apply_stored_patterns(
            &self.node.parts.queues,
            patterns.iter().map(|(pattern, _)| pattern.as_str()),
        );
        *self.node.parts.services.saved_rows.lock() = SavedRows::find(state);
        if let Some(storage) = self.node.parts.services.storage() {
            log::restore(&self.node.parts.log_host, std::mem::take(&mut found.log_batches), state);
            self.node.parts.services.drops.add(Reason::Damaged, found.rows.skipped);
            std::mem::take(&mut found.rows).restore(
                &self.node.parts.keyed,
                &self.node.parts.services.budget,
                storage,
                state,
            );
            found.queue_messages.restore(&self.node.parts.queues, storage, state);
        }
    }

    /// Returns the queue in which a frontend keeps delayed publishes.
    ///
    /// # Errors
    /// Fails if the node has too many queues.
    pub fn delayed_queue(self) -> Result<Queue, QueueError> {
        Ok(Queue::new(self.node.clone(), self.node.parts.queues.registry.get_or_add(name::DELAYED)?))
    }

    /// Returns the number of queues that can still be created.
    #[must_use]
    pub fn remaining_queue_capacity(self) -> usize {
        self.node.parts.queues.registry.remaining_slots()
    }

    /// Returns true if the fixed overhead of all queues exceeds half of the memory limit.
    #[must_use]
    pub fn has_many_queues(self) -> bool {
        let queues = &self.node.parts.queues;
        queues.registry.overhead(queues) > queues.services.budget.limit() / 2
    }

    /// Removes the messages that the store [has lost](store::Store::take_lost) from all queues.
    pub fn lose(self, lost: &store::Positions) {
        queue::timers::lose(&self.node.parts.queues, lost);
    }

    /// Answers [`store::EvictionRequest::Holders`] with the node's queues and the frontend's `others`.
    pub fn set_holders(self, others: Vec<store::Holder>) {
        queue::disk_limit::set_holders(&self.node.parts.queues, others);
    }

    /// Answers [`store::EvictionRequest::Remove`] by removing the victims from all queues. The frontend must already
    /// have removed its own.
    pub fn evict(self, victims: store::Victims) {
        queue::disk_limit::evict(&self.node.parts.queues, victims);
    }
}

/// # Calls to other nodes
impl Backend<'_> {
    /// Concurrently calls every other broker whose name passes `is_wanted`, waiting at most 3 seconds.
    pub async fn call_others<C: Call>(self, call: &C, is_wanted: impl Fn(&str) -> bool) -> Replies<C::Reply> {
        let json = Bytes::from(serde_json::to_vec(call).unwrap_or_default());
        let tasks = self.spawn_calls(C::CHANNEL, &json, &is_wanted);
        let mut replies = Replies::default();
        for (name, task) in tasks {
            let json = task.await.ok().flatten();
            match json.and_then(|json| serde_json::from_slice(&json).ok()) {
                Some(reply) => replies.by_node.push((name, reply)),
                None => replies.missing.push(name),
            }
        }
        replies.missing.sort_unstable();
        replies
    }

    /// Calls all other brokers once they have received this node's changes to shared tables.
    pub async fn call_after_changes<C: Call>(self, call: &C) -> Replies<C::Reply> {
        if let Some(known) = self.node.cluster().and_then(Cluster::routes_known) {
            // An unresponsive node is reported as missing in the replies.
            let _ = known.wait().await;
        }
        self.call_others(call, |_| true).await
    }

    /// Spawns a call task for each selected broker. Returns each broker's name with the task that yields its JSON
    /// reply.
    fn spawn_calls(
        self,
        call: &'static str,
        json: &Bytes,
        is_wanted: &dyn Fn(&str) -> bool,
    ) -> Vec<(String, JoinHandle<Option<Bytes>>)> {
        let mut tasks = Vec::new();
        let Some(cluster) = self.node.cluster().filter(|cluster| !cluster.has_ended()) else { return tasks };
        for peer in cluster.brokers() {
            let name = peer.member.name.clone();
            if peer.id != cluster.node() && !peer.member.is_witness && is_wanted(&name) {
                let task = crate::system::spawn(call_with_timeout(cluster.clone(), peer, call, json.clone()));
                tasks.push((name, task));
            }
        }
        tasks
    }

    /// Sets the name that the node uses in replies while it is not in a cluster.
    pub fn set_name(self, name: &str) {
        name.clone_into(&mut self.node.parts.name.lock());
    }

    /// Collects replies from all brokers, or just from the broker `only`. This node's reply is computed from `state`
    /// and comes first.
    ///
    /// There is no network traffic if `only` names this node.
    ///
    /// # Errors
    /// Fails if the node `only` does not exist or does not respond.
    pub async fn gather<C: Call>(
        self,
        call: C,
        state: &Arc<C::State>,
        only: Option<&str>,
    ) -> Result<Replies<C::Reply>, CommandError> {
        let name = self.name();
        let other = only.filter(|only| *only != name);
        let others = self.call_others(&call, |node| only.is_none() || other == Some(node));
        let replies = if other.is_some() {
            others.await
        } else {
            let (mut replies, reply) = tokio::join!(biased; others, call.clone().answer(state));
            match reply {
                Some(reply) => replies.by_node.insert(0, (name, reply)),
                None => replies.missing.push(name),
            }
            replies
        };
        match only {
            Some(only) if replies.by_node.is_empty() => Err(no_reply(only, &replies.missing)),
            _ => Ok(replies),
        }
    }
}

/// Cluster operations.
impl Backend<'_> {
    /// Joins a cluster over a custom transport. Call this once, after starting the node and before its first
    /// subscription. `Builder::join` does the same using the transport from the `cluster` feature.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn join(self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        // Without a frontend, retained messages are not stored.
        self.node.parts.services.saved_rows.lock().drop_history();
        let cluster = self.prepare_to_join(options, transport);
        cluster.change_member(|member| member.is_program = true);
        self.run_cluster();
        cluster
    }

    /// Prepares the node to join a cluster. Intended for frontends, which need to restore subscriptions before
    /// [`run_cluster`](Self::run_cluster).
    pub fn prepare_to_join(self, options: ClusterOptions, transport: Arc<dyn Transport>) -> Cluster {
        let host = Box::new(ClusterHost::new(self.node));
        let redundancy = options.redundancy;
        let cluster =
            Cluster::new(self.node.parts.services.clock.clone(), next_term(self.node), options, transport, host);
        // Do this first, so that no task sees the cluster without its rows or without a view.
        cluster.rows().restore(&self.node.parts.services.saved_rows, self.node.parts.services.budget.limit());
        self.node.parts.services.join(cluster.clone());
        cluster.begin();
        task::begin_replication(&self.node.parts.queues, &cluster, redundancy);
        leader_queries::serve(self.node);
        cluster_host::serve_sync(&self.node.parts.services);
        log::serve(&self.node.parts.log_host);
        commands::counts::serve(self.node);
        // No acknowledgement depends on the confirmation.
        let _ = cluster.routes().subscribe(self.node.parts.subscriptions.filters().iter().map(|filter| &**filter));
        cluster
    }

    /// Connects the node to its cluster, if it has one.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn run_cluster(self) {
        let Some(cluster) = self.node.cluster() else { return };
        self.node.parts.tables.announce();
        definitions::announce_definitions(&self.node.parts.queues, cluster);
        keyed::announce_all(&self.node.parts.keyed, &self.node.parts.services);
        task::run_replication(&self.node.parts.queues, cluster);
        let node = self.node.clone();
        cluster.run(async move {
            // An unwritable disk raises its own alarm, and shouldn't stop the node from joining its cluster.
            let _ = node.sync().await;
        });
    }
}

/// Publishing from the application.
impl Backend<'_> {
    /// Returns the queues for a publish: either the queue that the topic names, or the queues bound to the topic.
    ///
    /// # Errors
    /// Fails if the named queue cannot be created.
    pub fn queues_of(self, topic: &str) -> Result<Vec<Queue>, QueueError> {
        if let Address::Queue(name) = Address::of(topic) {
            return Ok(vec![self.node.queue(name)?]);
        }
        let bound = self.node.parts.queues.registry.bound_to(topic);
        Ok(bound.into_iter().map(|shared_queue| Queue::new(self.node.clone(), shared_queue)).collect())
    }
}

/// Checking that other nodes have this node's queues before it stops.
impl Backend<'_> {
    /// Returns the queue replication counters.
    #[must_use]
    pub fn queue_copies(self) -> QueueReplicationStats {
        self.node.parts.queues.replicator.counters.lock().clone()
    }

    /// Returns true if, as of the last check, this node and all reachable nodes had each other's older messages.
    #[must_use]
    pub fn are_queues_in_sync(self) -> bool {
        !self.node.parts.queues.replicator.is_behind.load(Ordering::Relaxed)
    }

    /// Sets whether any of the frontend's messages are under-replicated. They may be the results of a
    /// [transaction](crate::Transaction), in which case the other nodes keep its source messages.
    pub fn set_frontend_under_replicated(self, is_under_replicated: bool) {
        self.node.parts.queues.replicator.is_frontend_under_replicated.store(is_under_replicated, Ordering::Relaxed);
    }

    /// Queries the other nodes and returns the queues with messages that none of the remaining nodes has. On a draining
    /// node, also returns the queues that it has not handed over yet. Local queues are excluded.
    pub async fn queues_at_risk(self) -> Vec<Arc<str>> {
        handover::queues_at_risk(&self.node.parts.queues).await
    }
}

/// Returns the error for a call to a single node that did not reply.
fn no_reply(node: &str, missing: &[String]) -> CommandError {
    let node = format!("{node:.300}");
    match missing.is_empty() {
        true => CommandError::not_found(format!("node {node:?} not found"))
            .with_hint("list the nodes with `primer cluster status`"),
        false => CommandError::unavailable(format!("node {node:?} is not responding"))
            .with_hint("connect to that node directly"),
    }
}

async fn call_with_timeout(cluster: Cluster, peer: Peer, name: &str, json: Bytes) -> Option<Bytes> {
    // On a slow link, the replies would delay device messages.
    if peer.link.is_some_and(|link| link.is_slow) {
        return None;
    }
    timeout(CALL_TIMEOUT, cluster.call_bytes(peer.id, name, json)).await.ok()?.ok()
}

/// Allocates and stores a new term. Other nodes accept a higher term immediately, and a lower one after a short wait.
fn next_term(node: &Node) -> u64 {
    let table = node.table(OWN_TABLE);
    let last = table.get("term").and_then(|bytes| Some(u64::from_le_bytes(*bytes.first_chunk()?))).unwrap_or(0);
    let term = node.parts.services.clock.start_number(last);
    // The row is made durable before the first connection.
    let _ = table.set("term", Some(&term.to_le_bytes()));
    term
}
