//! Side of a node that frontends and other parts of a broker use.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_core::{address::Address, commit::Refused, queue::name};
use primer_mesh::log::wire::Bytes;
use tokio::{task::JoinHandle, time::timeout};

use super::{
    Node,
    cluster_host::ClusterHost,
    publish::Frontend,
    queue::{Queue, catalog::QueueCatalog, commands, leader_queries},
    restore::FoundQueues,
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
        replication::{handover, replicator::QueueCopies, task},
        request_reply,
    },
    store::{self, NodeStorage},
    table::{
        Table,
        definition_files::DefinitionFiles,
        keyed::{self, KeyedTable},
    },
};

/// Side of a node that frontends and other parts of a broker use, from [`Node::backend`].
///
/// A node that [`Node::builder`] has started is running already, and a program needs none of these functions.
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

    /// Returns the definition that a queue with this name gets at its first use: that of the most specific matching
    /// pattern.
    #[must_use]
    pub fn defined_as(self, name: &str) -> Definition {
        self.node.parts.queues.registry.defined_as(name)
    }

    /// Returns the node's clock.
    #[must_use]
    pub fn clock(self) -> Clock {
        self.node.parts.services.clock.clone()
    }

    /// Returns the durable store; `None` for a node in memory.
    #[must_use]
    pub fn storage(self) -> Option<&'n NodeStorage> {
        self.node.parts.services.storage()
    }

    /// Returns true once the node is stopping or has stopped.
    #[must_use]
    pub fn is_stopping(self) -> bool {
        self.node.parts.services.is_stopping()
    }

    /// Begins to stop the node: new messages are refused, and the streams of consumers and subscribers end.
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
    /// Returns the catalogs of the queues and of the logs.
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
    /// Returns a table if the table exists. Writes nothing to the disk otherwise.
    #[must_use]
    pub fn find_table(self, name: &str) -> Option<Table> {
        self.node.parts.tables.find(name)
    }

    /// Returns a [shared table](Node::shared_table) if the table exists. Writes nothing to the disk otherwise.
    #[must_use]
    pub fn find_shared_table(self, name: &str) -> Option<Table> {
        self.node.parts.tables.find_shared(name)
    }

    /// Returns the keyed table with this name, which is empty at first. Writes nothing to the disk.
    #[must_use]
    pub fn keyed_table(self, name: &str) -> KeyedTable {
        KeyedTable::open(&self.node.parts.keyed, &self.node.parts.services, name)
    }
}

/// # Logs
impl Backend<'_> {
    /// Returns a log that need not exist. [`Log::resume`] and consumers wait until it does.
    #[must_use]
    pub fn awaited_log(self, name: &str) -> Log {
        self.node.parts.log_host.awaited_log(name)
    }

    /// Creates or changes a log as soon as the voters answer. Its bindings hold at once. For a configuration.
    ///
    /// # Errors
    /// Fails if the name or the definition is invalid.
    ///
    /// # Panics
    /// Panics if the node does not run yet, and the call is outside of a tokio runtime.
    pub fn define_log(self, name: &str, definition: LogDefinition) -> Result<(), LogError> {
        self.node.parts.log_host.define_log(name, definition)
    }

    /// Returns true if the logs lose nothing, and go on, when this node hands over and stops.
    pub async fn are_logs_safe(self) -> bool {
        self.node.parts.log_host.are_logs_safe().await
    }

    /// Waits until appends and acknowledgements so far are durable, for `patience` or a second at most. For a node that
    /// is about to stop.
    pub async fn flush_logs(self, patience: Duration) {
        self.node.parts.log_host.flush_logs(patience).await;
    }

    /// Returns true if each log has the replicas that it should have, and this node has no older records to fetch.
    #[must_use]
    pub fn are_logs_placed(self) -> bool {
        self.node.parts.log_host.are_logs_placed()
    }

    /// Returns the nodes that vote about logs; none before the first log. Also returns true if all nodes that answer
    /// know them, so that an earlier voter may be switched off for good.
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

    /// Returns the appenders for a publish: that of the log that the topic names, or those of the logs bound to the
    /// topic.
    ///
    /// # Errors
    /// The named log does not exist.
    pub fn appenders_of(self, topic: &str) -> Result<Vec<Arc<Appender>>, Refused> {
        self.node.parts.log_host.appenders_of(topic)
    }
}

/// Interface for frontends.
impl<'n> Backend<'n> {
    /// Registers `commands` as the handler of the commands with this name.
    pub fn set_commands(self, name: &str, commands: Arc<dyn Commands>) {
        self.node.parts.commands.set(name, commands);
    }

    /// Returns the handler of the commands with this name.
    #[must_use]
    pub fn commands(self, name: &str) -> Option<Arc<dyn Commands>> {
        match name {
            commands::HANDLER => Some(Arc::new(commands::router(self.node.clone()))),
            log::commands::HANDLER => Some(Arc::new(log::commands::router(self.node.parts.log_host.handle()))),
            _ => self.node.parts.commands.get(name),
        }
    }

    /// Starts a node that a frontend has built, on the current tokio runtime.
    ///
    /// # Errors
    /// Fails if a defined queue cannot be created.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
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

    /// Sets the frontend, which then receives the publishes of the host program. Further calls have no effect.
    pub fn set_frontend(self, frontend: Arc<dyn Frontend>) {
        self.node.parts.set_frontend(frontend);
    }

    /// Returns the handlers for the requests of other nodes.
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
    pub fn ingress_of(self, topic: &str) -> Option<&'n Arc<dyn Ingress>> {
        self.node.parts.ingress().filter(|ingress| ingress.matches(topic))
    }

    /// Delivers a message of a frontend to the subscriptions of the host program. Returns true if there are any.
    pub fn deliver(self, message: &primer_core::message::Message) -> bool {
        self.node.parts.subscriptions.deliver(
            message,
            self.node.parts.services.clock.unix_ms(),
            &self.node.parts.services.drops,
        )
    }

    /// Returns true if the host program has subscriptions.
    #[must_use]
    pub fn has_subscribers(self) -> bool {
        self.node.parts.subscriptions.is_any()
    }

    /// Passes an answer from a frontend to the waiting call. Returns true if the call still waited.
    pub fn answer(self, message: &primer_core::message::Message) -> bool {
        request_reply::deliver(&self.node.parts.calls, &self.node.parts.services, message)
    }

    /// Restores the queues of the store before anything is pushed. For frontends, which open the store themselves.
    pub fn restore(self, mut found: FoundQueues, state: &store::StoreState) {
        self.node.parts.tables.restore(state);
        let patterns = definitions::stored_patterns(&self.node.parts.queues);
        definitions::follow_patterns(&self.node.parts.queues, patterns.iter().map(|(pattern, _)| pattern.as_str()));
        *self.node.parts.services.saved_rows.lock() = SavedRows::find(state);
        if let Some(storage) = self.node.parts.services.storage() {
            log::restore(&self.node.parts.log_host, std::mem::take(&mut found.of_logs), state);
            self.node.parts.services.drops.add(Reason::Damaged, found.rows.left_out);
            std::mem::take(&mut found.rows).restore(
                &self.node.parts.keyed,
                &self.node.parts.services.budget,
                storage,
                state,
            );
            found.of_queues.restore(&self.node.parts.queues, storage, state);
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
    pub fn queues_left(self) -> usize {
        self.node.parts.queues.registry.names_left()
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

    /// Answers [`store::EvictionRequest::Holders`] with the queues of the node and the `others` of the frontend.
    pub fn set_holders(self, others: Vec<store::Holder>) {
        queue::eviction::set_holders(&self.node.parts.queues, others);
    }

    /// Answers [`store::EvictionRequest::Remove`]: removes the victims from all queues. The frontend must have removed
    /// its own.
    pub fn evict(self, victims: store::Victims) {
        queue::eviction::evict(&self.node.parts.queues, victims);
    }
}

/// # Calls to other nodes
impl Backend<'_> {
    /// Calls the other brokers whose names are wanted, all at once, and waits for 3 seconds at most.
    pub async fn call_others<C: Call>(self, call: &C, is_wanted: impl Fn(&str) -> bool) -> Replies<C::Reply> {
        let json = Bytes::from(serde_json::to_vec(call).unwrap_or_default());
        let tasks = self.begin_calls(C::CHANNEL, &json, &is_wanted);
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

    /// Calls all other brokers once they have this node's changes of shared tables.
    pub async fn call_after_changes<C: Call>(self, call: &C) -> Replies<C::Reply> {
        if let Some(known) = self.node.cluster().and_then(Cluster::routes_known) {
            // A node that does not answer is missing from the replies.
            let _ = known.wait().await;
        }
        self.call_others(call, |_| true).await
    }

    /// Starts a task for each wanted broker. Returns the names, each with the task that gives the JSON of the reply.
    fn begin_calls(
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
                let task = crate::system::spawn(call_briefly(cluster.clone(), peer, call, json.clone()));
                tasks.push((name, task));
            }
        }
        tasks
    }

    /// Sets the name under which the node replies while it has no cluster.
    pub fn set_name(self, name: &str) {
        name.clone_into(&mut self.node.parts.name.lock());
    }

    /// Returns the replies of all brokers, or of the broker `only`. The reply of this node, from `state`, comes first.
    ///
    /// Nothing crosses a link if `only` names this node.
    ///
    /// # Errors
    /// The node `only` does not exist, or does not answer.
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

/// A node as part of a cluster.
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
        leader_queries::serve(self.node);
        log::serve(&self.node.parts.log_host);
        commands::counts::serve(self.node);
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

/// Publishes of the host program.
impl Backend<'_> {
    /// Returns the queues for a publish to a topic: the queue that the topic names, or the queues that are bound to it.
    ///
    /// # Errors
    /// The named queue cannot exist.
    pub fn queues_of(self, topic: &str) -> Result<Vec<Queue>, QueueError> {
        if let Address::Queue(name) = Address::of(topic) {
            return Ok(vec![self.node.queue(name)?]);
        }
        let bound = self.node.parts.queues.registry.bound_to(topic);
        Ok(bound.into_iter().map(|shared_queue| Queue::new(self.node.clone(), shared_queue)).collect())
    }
}

/// A node that is about to stop: do other nodes have its queues?
impl Backend<'_> {
    /// Returns the counters about copies of queues.
    #[must_use]
    pub fn queue_copies(self) -> QueueCopies {
        self.node.parts.queues.replicator.counters.lock().clone()
    }

    /// Returns true if, at the last look, the local node and all reachable nodes had each other's older messages.
    #[must_use]
    pub fn are_queues_in_step(self) -> bool {
        !self.node.parts.queues.replicator.is_behind.load(Ordering::Relaxed)
    }

    /// Tells whether messages that the frontend keeps have too few copies. They may be the results of a
    /// [transaction](crate::Transaction), whose sources the other nodes then keep.
    pub fn set_frontend_under_replicated(self, is_under_replicated: bool) {
        self.node.parts.queues.replicator.is_frontend_under_replicated.store(is_under_replicated, Ordering::Relaxed);
    }

    /// Asks the other nodes, and returns the queues with messages that no staying node has. At a draining node, also
    /// returns the queues that the node has not handed over yet. Local queues are left out.
    pub async fn queues_at_risk(self) -> Vec<Arc<str>> {
        handover::queues_at_risk(&self.node.parts.queues).await
    }
}

/// Returns the error for a node that was called alone, and has not replied.
fn no_reply(node: &str, missing: &[String]) -> CommandError {
    let node = format!("{node:.300}");
    match missing.is_empty() {
        true => CommandError::not_found(format!("node {node:?} not found"))
            .with_hint("list the nodes with `primer cluster status`"),
        false => CommandError::unavailable(format!("node {node:?} is not responding"))
            .with_hint("connect to that node directly"),
    }
}

async fn call_briefly(cluster: Cluster, peer: Peer, name: &str, json: Bytes) -> Option<Bytes> {
    // On a link that is too thin, the replies would hold up the messages of devices.
    if peer.link.is_some_and(|link| link.is_slow) {
        return None;
    }
    timeout(CALL_TIMEOUT, cluster.call_bytes(peer.id, name, json)).await.ok()?.ok()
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
