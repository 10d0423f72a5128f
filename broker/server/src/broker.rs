//! The broker as part of a host program: start, addresses, streams of the host program, and shutdown.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use primer::{
    Node,
    error::QueueError,
    internal::{
        cluster::Arrived,
        frontend::{FoundQueues, Frontend, JointCommit, NodeStorage, Sent, read_keyed_name},
        storage::{Folder, FolderError, OpenError, Report, ScanItem},
    },
};
use primer_core::{commit::Refused, message::Message};
use primer_diagnostic::{Diagnostic, Hint};
use primer_mqtt::ReasonCode;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinHandle,
    time::{Instant, sleep},
};

use crate::{
    access::{Authenticator, Decider},
    accounts,
    admin::{
        self,
        console::Console,
        inspect::{commands, inspector::Inspector},
    },
    bridging::Bridging,
    cluster::{self, leaving, reconcile},
    housekeeper,
    listener::{
        Acceptor, accept, readiness,
        set::{self, Entrance, ListenerChange, ListenerError, bind_hint},
    },
    loops::Passage,
    options::{DataOptions, ListenerOptions, Options},
    publication::{Provenance, Publication, qos_of},
    publish::{batch::Batch, pipeline, retained_in_cluster},
    reload::{self, LimitsError},
    replication::rows::Rows,
    restore::Found,
    session::{
        SessionState, authorization,
        hub::{Hub, alarm},
        will::Due,
    },
    sys::snapshot::Snapshot,
    transport::{
        TlsError,
        origin::{Listener, Origin},
    },
    will::{delay, due, in_cluster},
};

/// Error of a broker that did not start. Nothing keeps running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The definition of a log is invalid.
    #[error(transparent)]
    Log(#[from] primer::log::LogError),
    /// A listener cannot be bound, or its files cannot be used.
    #[error(transparent)]
    Listener(#[from] ListenerError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store in the data directory does not open.
    #[error("failed to open data directory {}", directory.display())]
    Store {
        /// Path of the data directory.
        directory: PathBuf,
        /// Reason.
        source: OpenError,
    },
    /// The cluster port cannot be used.
    #[error("failed to bind cluster listener to {address}")]
    Cluster {
        /// Address and port.
        address: SocketAddr,
        /// Error of the system.
        source: io::Error,
    },
    /// The invitation in the cluster options cannot be redeemed.
    #[error("failed to join cluster: {0}")]
    Invitation(Diagnostic),
    /// The host program's `prepare` function failed.
    #[error("{0}")]
    Prepare(Diagnostic),
    /// A defined queue cannot be created.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The system provides no random bytes.
    #[error("failed to get random bytes from the operating system")]
    Random,
}

impl Hint for StartError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Log(error) => error.hint(),
            Self::Listener(error) => error.hint(),
            Self::Folder(error) => error.hint(),
            Self::Store { source, .. } => source.hint(),
            Self::Cluster { source, .. } => bind_hint(source),
            Self::Invitation(error) | Self::Prepare(error) => error.hint.clone(),
            Self::Queue(error) => error.hint(),
            Self::Random => None,
        }
    }
}

/// A running broker. Dropping the handle does not stop the broker: call [`shutdown`](Self::shutdown).
#[derive(Debug)]
pub struct Broker {
    hub: Arc<Hub>,
    acceptor: Arc<Acceptor>,
    /// Listener of the streams that the host program brings.
    program_listener: Arc<Listener>,
    tasks: Vec<JoinHandle<()>>,
    inspector: Arc<Inspector>,
}

impl Broker {
    /// Starts a broker on the caller's tokio runtime.
    ///
    /// # Errors
    /// Fails if a listener, the data directory or a queue definition cannot be used; see [`StartError`].
    pub fn start(
        options: Options,
        authenticator: impl Authenticator,
        decider: impl Decider,
    ) -> Result<Self, StartError> {
        Self::start_with(options, authenticator, decider, |_| {})
    }

    /// Starts a broker like [`start`](Self::start), and calls `prepare` with the node. The call comes after the stored
    /// data is restored and before the first client can connect. `prepare` can set an ingress and register handlers of
    /// commands.
    ///
    /// # Errors
    /// Fails in the same cases as [`start`](Self::start).
    pub fn start_with(
        options: Options,
        authenticator: impl Authenticator,
        decider: impl Decider,
        prepare: impl FnOnce(&Node),
    ) -> Result<Self, StartError> {
        Self::start_bridging(options, authenticator, decider, |bridging| {
            prepare(bridging.node());
            Ok(())
        })
    }

    /// Starts a broker like [`start_with`](Self::start_with), and lets `prepare` start bridges as well.
    ///
    /// # Errors
    /// Fails in the same cases as [`start`](Self::start), or if `prepare` fails. No listener is opened then.
    pub fn start_bridging(
        options: Options,
        authenticator: impl Authenticator,
        decider: impl Decider,
        prepare: impl FnOnce(&Bridging) -> Result<(), Diagnostic>,
    ) -> Result<Self, StartError> {
        let mut secret = [0; 32];
        primer::internal::system::fill_secret(&mut secret).map_err(|_| StartError::Random)?;
        let hub = Arc::new(Hub::new(options, Arc::new(authenticator), Box::new(decider), secret));
        hub.set_me(Arc::downgrade(&hub));
        for (pattern, definition) in &hub.settings.options().queues {
            hub.plane.node.define(pattern, definition.clone())?;
        }
        let wills = open_storage(&hub)?;
        hub.loops.restore(&hub.plane.node);
        hub.diagnostics.audit.start(&hub.plane.node);
        hub.plane.node.backend().run()?;
        for (name, definition) in &hub.settings.options().logs {
            hub.plane.node.backend().define_log(name, definition.clone())?;
        }
        hub.plane.node.backend().set_frontend(Arc::new(Programs(Arc::downgrade(&hub))));
        cluster::serve(&hub);
        hub.plane.node.backend().set_commands("cluster", Arc::new(admin::cluster::router(Arc::downgrade(&hub))));
        let inspector = Inspector::start(&hub);
        hub.plane.node.backend().set_commands("broker", Arc::new(commands::router(inspector.clone())));
        admin::accounts::serve(&hub);
        cluster::start(&hub);
        hub.plane.node.backend().run_cluster();
        prepare(&Bridging(Arc::clone(&hub))).map_err(StartError::Prepare)?;
        match hub.plane.node.cluster().cloned() {
            Some(cluster) => {
                let hub = Arc::clone(&hub);
                primer::internal::system::spawn(async move {
                    cluster.ready().await; // the wills may have subscribers at other nodes
                    publish_last_wills(&hub, wills);
                });
            }
            None => publish_last_wills(&hub, wills),
        }
        let acceptor = Arc::new(Acceptor::new(Arc::clone(&hub)));
        hub.plane.node.backend().set_commands("health", Arc::new(readiness::router(Arc::downgrade(&acceptor))));
        set::open_first(&acceptor, &hub.settings.options().listeners)?;
        hub.timers.note_turn(hub.plane.clock.now_ms()); // a recovery can take long
        let watched = Arc::clone(&acceptor);
        let tasks = vec![
            primer::internal::system::spawn(readiness::watch(Arc::clone(&acceptor))),
            primer::internal::system::spawn(housekeeper::supervise(Arc::clone(&hub))),
            primer::internal::system::spawn(crate::publish::delayed::run(Arc::clone(&hub))),
            primer::internal::system::spawn(admin::inspect::alarm_topics::run(Arc::clone(&hub))),
            primer::internal::system::spawn(accept::watch_certificates(Arc::clone(&hub), move || {
                watched.listeners.all()
            })),
        ];
        let program_listener = Arc::new(Listener::of_the_program());
        Ok(Self { hub, acceptor, program_listener, tasks, inspector })
    }

    /// Returns the result of opening the store; `None` for a broker in memory.
    #[must_use]
    pub fn report(&self) -> Option<&Report> {
        self.hub.diagnostics.report()
    }

    /// Returns the figures of the broker at this moment. Locks the sessions one after another.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::of(&self.hub)
    }

    /// Returns the node with its queues and topics, for the host program. Messages that the program publishes to the
    /// node reach MQTT subscribers, and messages of MQTT clients reach the subscribers of the program.
    #[must_use]
    pub fn node(&self) -> Node {
        self.hub.plane.node.clone()
    }

    /// Waits until this broker has left its cluster, by the command `leave`. The program should then stop the broker.
    ///
    /// # Errors
    /// The broker was forgotten, has left before this start, or has failed to leave.
    pub async fn removed(&self) -> Result<(), Diagnostic> {
        tokio::select! {
            biased;
            () = self.hub.shutdown.requested() => {}
            why = self.refused_by_cluster() => return Err(why),
        }
        match self.hub.plane.node.cluster() {
            Some(cluster) if !cluster.has_left() && cluster.peers().len() > 1 => Err(cluster::still_member()),
            _ => Ok(()),
        }
    }

    async fn refused_by_cluster(&self) -> Diagnostic {
        let cluster = loop {
            match self.hub.plane.node.cluster() {
                Some(cluster) => break cluster,
                None => sleep(Duration::from_secs(5)).await, // the broker may join later
            }
        };
        let has_left = async {
            // The other nodes may have let this one in again. Their tables are applied just after the first contact.
            cluster.ready().await;
            sleep(Duration::from_millis(500)).await;
            cluster.has_left()
        };
        tokio::select! {
            biased;
            true = has_left => {}
            () = cluster.removed() => {}
        }
        if self.hub.shutdown.is_stopping() {
            return std::future::pending().await; // `leave` is under way
        }
        Diagnostic::new("this node was removed from the cluster").with_hint(format!(
            "to rejoin with its messages, run `primer cluster forget --undo {}` on another node; otherwise, start it \
             with an empty data directory and run `primer cluster join SECRET@HOST`",
            cluster.node()
        ))
    }

    /// Returns a handle for another frontend of the broker, such as HTTP.
    #[must_use]
    pub fn console(&self) -> Console {
        Console::new(&self.acceptor, self.inspector.clone())
    }

    /// Returns the endpoints to which clients connect.
    #[must_use]
    pub fn entrances(&self) -> Vec<Entrance> {
        self.acceptor.listeners.entrances()
    }

    /// Prepares the change to these listeners; [`ListenerChange::commit`] completes the change. A listener with the
    /// same name and address as before keeps its socket. Blocks while files are read, and during another change.
    ///
    /// # Errors
    /// One of the listeners cannot serve. All listeners stay as they are.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn change_listeners(&self, listeners: &[ListenerOptions]) -> Result<ListenerChange<'_>, ListenerError> {
        ListenerChange::prepare(&self.acceptor, listeners)
    }

    /// Applies the limits and policies of `options`. Ignores the listeners, the definitions of queues and logs, and all
    /// that is fixed at the start: the data directory and its limit, the name, the dialect, the number of retained
    /// messages, and the cluster except for its lists of topics. Visits every session, so it blocks.
    ///
    /// No client is disconnected, and no message is dropped. Connections keep the limits that their CONNACK has
    /// announced. A session that would lose messages under the new bounds of its queue keeps the former bounds until
    /// its queue is short enough. Returns the number of such sessions.
    ///
    /// # Errors
    /// The broker uses too much memory for a lower limit; see [`LimitsError`].
    pub fn set_limits(&self, options: Options) -> Result<usize, LimitsError> {
        reload::set_limits(&self.acceptor, options)
    }

    /// Reloads the certificates, keys and revocation lists of all listeners, and disconnects the clients whose
    /// certificates are revoked. The broker also does so by itself, a few seconds after a file has changed. Returns for
    /// each listener whether anything has changed. If a file is invalid, the listener keeps its previous certificates.
    /// Blocks while the files are read.
    #[must_use]
    pub fn reload_certificates(&self) -> Vec<(String, Result<bool, TlsError>)> {
        let listeners = self.acceptor.listeners.all();
        let with_tls = listeners.iter().filter_map(|listener| Some((listener, listener.tls()?)));
        let outcomes: Vec<_> = with_tls.map(|(listener, tls)| (listener.name().to_owned(), tls.reload())).collect();
        if outcomes.iter().any(|(_, outcome)| matches!(outcome, Ok(true))) {
            authorization::check_logins(&self.hub);
        }
        outcomes
    }

    /// Returns the addresses on which the broker listens, with the ports that the system has chosen for port 0.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.acceptor.listeners.addresses()
    }

    /// Serves a byte stream of the host program: a client in the same process (`tokio::io::duplex`), or a transport for
    /// which the broker has no listener. The stream is served like an accepted socket, in a task of its own, from its
    /// CONNECT to its end. Above [`Options::connections_max`], the stream is dropped unread.
    /// [`Options::connect_timeout`], the counters and [`shutdown`](Self::shutdown) apply as well. Only
    /// [`Options::connection_rate_max`] does not apply, because the host controls the rate of its streams.
    ///
    /// `peer` is the address of the client, for the log, the authenticator and the decider. A host without a better
    /// value passes the unspecified address and port 0.
    ///
    /// The broker flushes the stream once all pending data is written.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn serve_stream<S>(&self, stream: S, peer: SocketAddr)
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let listener = Arc::clone(&self.program_listener);
        accept::admit(&self.acceptor, stream, Origin::new(&self.acceptor.order, peer, listener));
    }

    /// Applies a change of the users or of their rights. Clients that the authenticator does not accept any more are
    /// disconnected. The decider checks every subscription again. Messages that a client may not read any more are not
    /// delivered, even if they already wait for the client. Consumers leave queues that they may not read any more, and
    /// wills that may not be published any more are removed. A restored session is checked with the stored identity of
    /// its last client.
    ///
    /// Visits every session, which takes a while with a million sessions. Do not call this where blocking is not
    /// allowed.
    pub fn access_changed(&self) {
        accounts::check_sessions(&self.hub);
    }

    /// Stops gracefully. The broker accepts no new connections, and only those publishes that clients have sent before
    /// the call. A client without pending messages is disconnected at once (0x8B), every other client after it has
    /// received and acknowledged its messages, or at the deadline. Wills are published, because the connections end
    /// without a DISCONNECT of the client. Takes at most `deadline` and a moment. Returns the number of connections
    /// that were cut.
    pub async fn shutdown(self, deadline: Duration) -> u64 {
        self.shutdown_with(deadline, async {}).await
    }

    /// Stops like [`shutdown`](Self::shutdown), and awaits `last` after the last publish, while the queues still
    /// deliver. Bridges empty their outboxes then.
    pub async fn shutdown_with(self, deadline: Duration, last: impl Future<Output = ()>) -> u64 {
        const LAST_WORD: Duration = Duration::from_millis(300);
        const HAND_OVER: Duration = Duration::from_secs(2);
        const HEAR_OUT: Duration = Duration::from_secs(1);
        self.acceptor.listeners.close();
        self.hub.shutdown.begin_stop();
        self.hub.timers.wake_housekeeper();
        self.hear_all(Instant::now() + deadline.min(HEAR_OUT)).await;
        self.publish_wills(); // while their subscribers are still connected
        self.close_all(Instant::now() + deadline).await;
        self.publish_wills(); // of the clients just disconnected, for queues and retained messages
        let cut = self.hub.stats.connections.get();
        self.hub.shutdown.begin_cut();
        self.close_all(Instant::now() + LAST_WORD).await;
        self.hub.pulls.forget(u64::MAX);
        last.await;
        self.hub.loops.save(&self.hub.plane.node, true);
        self.hub.diagnostics.audit.end_series(&self.hub.plane.node);
        self.hub.diagnostics.audit.save(&self.hub.plane.node).await;
        self.hub.plane.node.backend().flush_logs(deadline).await;
        if let Some(cluster) = self.hub.plane.node.cluster() {
            leaving::before_stop(&self.hub, cluster, HAND_OVER).await;
            // A will that stays in its row is published once more.
            let _ = tokio::time::timeout(HAND_OVER, in_cluster::all_released(&self.hub.replication)).await;
            cluster.finish().await; // the wills may have subscribers at other nodes
        }
        self.hub.plane.node.backend().begin_stop();
        for task in self.tasks {
            task.abort();
        }
        let hub = self.hub;
        let closed = primer::internal::system::spawn_blocking(move || {
            if let Some(storage) = hub.plane.storage() {
                storage.close();
            }
        });
        if let Err(error) = closed.await {
            tracing::error!(%error, "failed to close store");
        }
        cut
    }

    /// Lets every connection process the packets that its client had sent before the stop, while all subscribers are
    /// still connected.
    async fn hear_all(&self, end: Instant) {
        let mut unheard = self.hub.registry.all();
        unheard.iter().for_each(|session| session.lock().attachment.wake());
        while Instant::now() < end {
            unheard.retain(|session| {
                let state = session.lock();
                state.attachment.connected().is_some_and(|connected| !connected.is_heard_out)
            });
            if unheard.is_empty() {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Requests the end of every connection and waits until all have ended. Repeats the request for clients that
    /// connected just before the stop.
    async fn close_all(&self, end: Instant) {
        let mut ask_at = Instant::now();
        while self.hub.stats.connections.get() > 0 && Instant::now() < end {
            if Instant::now() >= ask_at {
                ask_at = Instant::now() + Duration::from_millis(200);
                for session in self.hub.registry.all() {
                    let mut state = session.lock();
                    if state.is_connected() {
                        state.attachment.request_close(ReasonCode::SERVER_SHUTTING_DOWN);
                        if state.must_close(&self.hub.shutdown).is_some() {
                            state.attachment.wake();
                        }
                    }
                }
            }
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Publishes delayed wills now if their sessions end with the process.
    fn publish_wills(&self) {
        let mut batch = Batch::begin(&self.hub);
        for session in self.hub.registry.all() {
            let is_lasting = |state: &SessionState| {
                state.durable.is_some() || state.replica.is_some() && leaving::has_successor(&self.hub.replication)
            };
            if is_lasting(&session.lock()) {
                continue;
            }
            delay::publish_will_if_due(&self.hub, &mut batch, &session, |_| true);
        }
        batch.finish(&self.hub);
    }
}

/// Opens the store, if configured, and restores its content. Returns the wills that are due.
fn open_storage(hub: &Arc<Hub>) -> Result<Vec<Due>, StartError> {
    let Some(DataOptions { directory, store }) = &hub.settings.options().data else {
        return join(hub).map(|()| Vec::new());
    };
    let folder = || Folder::take_as_it_is(directory);
    let disk = hub.settings.options().ports.disk.clone().map_or_else(folder, Ok)?;
    let clock = &hub.plane.clock;
    let mut found = Found::default();
    let mut queues = FoundQueues::default();
    let mut rows = 0;
    let opened = NodeStorage::open(disk, store.clone(), clock, Found::meta, &mut |state, scan_item| {
        if let ScanItem::Message(stored) = scan_item {
            rows += u64::from(state.queue(stored.queue).is_some_and(|queue| read_keyed_name(&queue.name).is_some()));
        }
        if !queues.take(clock, state, &scan_item) {
            found.take(clock, state, &scan_item);
        }
    });
    let failed = |source| StartError::Store { directory: directory.clone(), source };
    let (storage, state, mut report) = opened.map_err(failed)?;
    report.messages = report.messages.saturating_sub(rows); // to an operator, devices are no messages
    hub.plane.keep_in(storage);
    hub.diagnostics.set_report(report);
    let Some(storage) = hub.plane.storage() else { return Ok(Vec::new()) };
    storage.store().on_alarm(alarm(hub));
    hub.plane.node.backend().restore(queues, &state); // before the sessions, which may consume from queues
    accounts::restore(hub);
    join(hub)?; // before the subscriptions, which the other nodes have to know
    Ok(found.restore(hub, storage, &state))
}

/// Publishes the wills of the connections that have ended with the last process.
fn publish_last_wills(hub: &Hub, wills: Vec<Due>) {
    let mut batch = Batch::begin(hub);
    for mut due in wills {
        if Rows::lock(hub).is_some_and(|rows| rows.session(&due.client_id).is_some()) {
            due.will = None; // the row decides which node publishes the will
        }
        due::publish(due, hub, &mut batch);
    }
    batch.finish(hub);
}

/// Prepares the node for its cluster, if it has one.
fn join(hub: &Hub) -> Result<(), StartError> {
    cluster::redeem_configured(hub).map_err(StartError::Invitation)?;
    cluster::join(hub).map_err(|source| StartError::Cluster { address: hub.settings.options().cluster.bind, source })
}

/// Delivers the messages of the host program and of other nodes to MQTT subscribers.
#[derive(Debug)]
struct Programs(Weak<Hub>);

impl Frontend for Programs {
    fn publish(&self, messages: &[(Message, Sent)], joint: Option<&mut JointCommit>) -> Result<(), Refused> {
        let Some(hub) = self.0.upgrade() else { return Err(Refused::Stopping) };
        let mut batch = Batch::begin(&hub);
        let is_from_qos_0 = joint.as_ref().is_some_and(|joint| joint.is_from_qos_0);
        for (message, sent) in messages {
            let provenance =
                Provenance { passage: Passage::ANEW, hops: sent.hops, is_from_qos_0, ..Provenance::DIRECT };
            let publication = Publication::of_message(message, qos_of(sent.qos), sent.retain, batch.now_ms);
            let publication = Publication { provenance: &provenance, ..publication };
            pipeline::publish_unacknowledged(&hub, &mut batch, &publication, pipeline::Via::Program);
        }
        if let Some(joint) = joint {
            batch.join(&hub, joint);
        }
        batch.finish(&hub);
        Ok(())
    }

    fn deliver(&self, messages: &[Arrived]) {
        if let Some(hub) = self.0.upgrade() {
            cluster::deliver(&hub, messages);
        }
    }

    fn change_sessions(&self, keys: &[Box<str>]) {
        if let Some(hub) = self.0.upgrade() {
            reconcile::changed(&hub, keys);
        }
    }

    fn change_nodes(&self) {
        if let Some(hub) = self.0.upgrade() {
            hub.replication.handle_new_view();
        }
    }

    fn change_table(&self, name: &str) {
        if let Some(hub) = self.0.upgrade().filter(|_| accounts::decides_access(name)) {
            hub.timers.wake_housekeeper(); // the housekeeper applies the change
        }
    }

    fn retain(&self, topics: &[Box<str>]) {
        if let Some(hub) = self.0.upgrade() {
            retained_in_cluster::take_over(&hub, topics);
        }
    }
}

#[cfg(test)]
mod tests;
