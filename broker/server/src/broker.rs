//! The API for embedding the broker: startup, listener addresses, host-provided streams and shutdown.

use std::{
    io,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use primer::{
    Node,
    error::{FolderError, OpenError, QueueError},
    frontend::{
        Frontend,
        cluster::InboundMessage,
        publish::JointCommit,
        storage::{Folder, NodeStorage, RecoveryReport, ScanItem, ScannedMessages, read_keyed_name},
    },
    info::Sent,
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
    access::{Authenticator, Authorizer},
    accounts,
    admin::{self, console::Console},
    bridging::BridgeHandle,
    cluster::{self, leaving, reconcile},
    housekeeper,
    listener::{
        Acceptor, accept, readiness,
        set::{self, ListenerChange, ListenerEndpoint, ListenerError, bind_hint},
    },
    loops::BridgeOrigin,
    options::{DataOptions, ListenerOptions, Options},
    publication::{Provenance, Publication, qos_of},
    publish::{batch::PublishBatch, pipeline, retained_in_cluster},
    reload::{self, LimitsError},
    replication::rows::SessionRows,
    restore::RecoveredData,
    session::{
        SessionState, authorization,
        hub::{Hub, alarm},
        will::DueWill,
    },
    sys::snapshot::SysSnapshot,
    transport::{
        TlsError,
        origin::{ConnectionOrigin, ListenerContext},
    },
    will::{delay, due, in_cluster},
};

/// An error starting the broker. Nothing is left running.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BrokerStartError {
    /// A log definition is invalid.
    #[error(transparent)]
    Log(#[from] primer::log::LogError),
    /// A listener failed to bind or to load its files.
    #[error(transparent)]
    Listener(#[from] ListenerError),
    /// The data directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The store in the data directory failed to open.
    #[error("failed to open data directory {}", directory.display())]
    Store {
        /// Path of the data directory.
        directory: PathBuf,
        /// The underlying error.
        source: OpenError,
    },
    /// The cluster listener failed to bind.
    #[error("failed to bind cluster listener to {address}")]
    Cluster {
        /// The address that could not be bound.
        address: SocketAddr,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The invitation in the cluster options cannot be redeemed.
    #[error("failed to join cluster: {0}")]
    Invitation(Diagnostic),
    /// The host application's `prepare` callback failed.
    #[error("{0}")]
    Prepare(Diagnostic),
    /// A configured queue could not be created.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The operating system failed to provide random bytes.
    #[error("failed to get random bytes from the operating system")]
    Random,
}

impl Hint for BrokerStartError {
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
    /// The listener that host-provided streams are attributed to.
    program_listener: Arc<ListenerContext>,
    tasks: Vec<JoinHandle<()>>,
    /// Commands hold this weakly, so they fail once the broker is dropped.
    console: Arc<Console>,
}

impl Broker {
    /// Starts a broker on the caller's tokio runtime.
    ///
    /// # Errors
    /// Fails if a listener, the data directory or a queue definition cannot be used; see [`BrokerStartError`].
    pub fn start(
        options: Options,
        authenticator: impl Authenticator,
        decider: impl Authorizer,
    ) -> Result<Self, BrokerStartError> {
        Self::start_with(options, authenticator, decider, |_| {})
    }

    /// Like [`start`](Self::start), but calls `prepare` with the node after stored data is restored and before any
    /// client can connect. Use it to set an ingress or register command handlers.
    ///
    /// # Errors
    /// Fails in the same cases as [`start`](Self::start).
    pub fn start_with(
        options: Options,
        authenticator: impl Authenticator,
        decider: impl Authorizer,
        prepare: impl FnOnce(&Node),
    ) -> Result<Self, BrokerStartError> {
        Self::start_bridging(options, authenticator, decider, |bridging| {
            prepare(bridging.node());
            Ok(())
        })
    }

    /// Like [`start_with`](Self::start_with), but `prepare` can also start bridges and other components, such as
    /// `primer-inspect`.
    ///
    /// # Errors
    /// Fails in the same cases as [`start`](Self::start), or if `prepare` fails, in which case no listener is opened.
    pub fn start_bridging(
        options: Options,
        authenticator: impl Authenticator,
        decider: impl Authorizer,
        prepare: impl FnOnce(&BridgeHandle) -> Result<(), Diagnostic>,
    ) -> Result<Self, BrokerStartError> {
        let mut secret = [0; 32];
        primer::frontend::system::fill_secret(&mut secret).map_err(|_| BrokerStartError::Random)?;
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
        hub.plane.node.backend().set_frontend(Arc::new(MqttFrontend(Arc::downgrade(&hub))));
        cluster::serve(&hub);
        hub.plane.node.backend().set_commands("cluster", Arc::new(admin::cluster::router(Arc::downgrade(&hub))));
        hub.plane.node.backend().set_name(&hub.settings.options().node_name);
        admin::accounts::serve(&hub);
        cluster::start(&hub);
        hub.plane.node.backend().run_cluster();
        prepare(&BridgeHandle(Arc::clone(&hub))).map_err(BrokerStartError::Prepare)?;
        match hub.plane.node.cluster().cloned() {
            Some(cluster) => {
                let hub = Arc::clone(&hub);
                primer::frontend::system::spawn(async move {
                    cluster.ready().await; // the wills may have subscribers at other nodes
                    publish_last_wills(&hub, wills);
                });
            }
            None => publish_last_wills(&hub, wills),
        }
        let acceptor = Arc::new(Acceptor::new(Arc::clone(&hub)));
        hub.plane.node.backend().set_commands("health", Arc::new(readiness::router(Arc::downgrade(&acceptor))));
        let console = Arc::new(Console::new(&acceptor));
        admin::bans::serve(&console);
        admin::clients::serve(&console);
        admin::retained::serve(&console);
        set::open_initial_listeners(&acceptor, &hub.settings.options().listeners)?;
        hub.timers.record_turn(hub.plane.clock.now_ms()); // a recovery can take long
        let watched = Arc::clone(&acceptor);
        let tasks = vec![
            primer::frontend::system::spawn(readiness::watch(Arc::clone(&acceptor))),
            primer::frontend::system::spawn(housekeeper::supervise(Arc::clone(&hub))),
            primer::frontend::system::spawn(crate::publish::delayed::run(Arc::clone(&hub))),
            primer::frontend::system::spawn(accept::watch_certificates(Arc::clone(&hub), move || {
                watched.listeners.all()
            })),
        ];
        let program_listener = Arc::new(ListenerContext::for_host_streams());
        Ok(Self { hub, acceptor, program_listener, tasks, console })
    }

    /// Returns the report from opening the store, or `None` for an in-memory broker.
    #[must_use]
    pub fn report(&self) -> Option<&RecoveryReport> {
        self.hub.diagnostics.report()
    }

    /// Returns a snapshot of the broker's statistics. Locks each session in turn.
    #[must_use]
    pub fn snapshot(&self) -> SysSnapshot {
        SysSnapshot::of(&self.hub)
    }

    /// Returns the node, which gives the host application access to queues and topics. Messages published to the node
    /// reach MQTT subscribers, and messages from MQTT clients reach the application's subscribers.
    #[must_use]
    pub fn node(&self) -> Node {
        self.hub.plane.node.clone()
    }

    /// Waits until this broker has left its cluster through the `leave` command. The caller should then stop the
    /// broker.
    ///
    /// # Errors
    /// Fails if the broker was forgotten by the cluster, had already left before it started, or failed to leave.
    pub async fn removed(&self) -> Result<(), Diagnostic> {
        tokio::select! {
            biased;
            () = self.hub.shutdown.requested() => {}
            why = self.rejected_by_cluster() => return Err(why),
        }
        match self.hub.plane.node.cluster() {
            Some(cluster) if !cluster.has_left() && cluster.peers().len() > 1 => Err(cluster::still_member_error()),
            _ => Ok(()),
        }
    }

    async fn rejected_by_cluster(&self) -> Diagnostic {
        let cluster = loop {
            match self.hub.plane.node.cluster() {
                Some(cluster) => break cluster,
                None => sleep(Duration::from_secs(5)).await, // the broker may join later
            }
        };
        let has_left = async {
            // The other nodes may have readmitted this one. Their tables are applied shortly after first contact.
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

    /// Returns a handle for use by other frontends, such as HTTP.
    #[must_use]
    pub fn console(&self) -> Console {
        Console::clone(&self.console)
    }

    /// Returns the endpoints that clients connect to.
    #[must_use]
    pub fn entrances(&self) -> Vec<ListenerEndpoint> {
        self.acceptor.listeners.entrances()
    }

    /// Prepares to switch to these listeners; call [`ListenerChange::commit`] to apply the change. A listener whose
    /// name and address are unchanged keeps its socket. Blocks while reading files, and while another change is in
    /// progress.
    ///
    /// # Errors
    /// Fails if any listener cannot be set up. The existing listeners are left unchanged.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn change_listeners(&self, listeners: &[ListenerOptions]) -> Result<ListenerChange<'_>, ListenerError> {
        ListenerChange::prepare(&self.acceptor, listeners)
    }

    /// Applies the limits and policies in `options`. Ignores listeners, queue and log definitions, and everything fixed
    /// at startup: the data directory and its limit, the name, the dialect, the retained message limit, and the cluster
    /// settings other than the topic lists. Blocks while it visits every session.
    ///
    /// No clients are disconnected and no messages are dropped. Connections keep the limits announced in their CONNACK.
    /// A session that would lose messages under the new queue limits keeps the old ones until its queue has drained
    /// enough. Returns the number of such sessions.
    ///
    /// # Errors
    /// Fails if the broker is using too much memory to lower the limit; see [`LimitsError`].
    pub fn set_limits(&self, options: Options) -> Result<usize, LimitsError> {
        reload::set_limits(&self.acceptor, options)
    }

    /// Reloads every listener's certificates, keys and revocation lists, and disconnects clients whose certificates are
    /// revoked. This also happens automatically a few seconds after a file changes. Returns whether anything changed
    /// for each listener. If a file is invalid, the listener keeps its previous certificates. Blocks while reading
    /// files.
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

    /// Returns the addresses the broker is listening on, with port 0 replaced by the assigned port.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.acceptor.listeners.addresses()
    }

    /// Serves a byte stream provided by the host application, such as an in-process client (`tokio::io::duplex`) or a
    /// transport the broker has no listener for. The stream is treated like an accepted socket and runs in its own task
    /// from CONNECT until it closes. If [`Options::connections_max`] is reached, the stream is dropped unread.
    /// [`Options::connect_timeout`], the counters and [`shutdown`](Self::shutdown) also apply. Only
    /// [`Options::connection_rate_max`] does not, because the host controls how fast it adds streams.
    ///
    /// `peer` is the client address passed to the log, the authenticator and the decider. If there is no meaningful
    /// address, pass the unspecified address with port 0.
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
        accept::admit(&self.acceptor, stream, ConnectionOrigin::new(&self.acceptor.order, peer, listener));
    }

    /// Applies changes to users or their permissions. Clients that the authenticator no longer accepts are
    /// disconnected, and the decider rechecks every subscription. Messages that a client may no longer read are not
    /// delivered, even if already queued. Consumers are removed from queues they may no longer read, and wills that are
    /// no longer permitted are discarded. A restored session is checked against the stored identity of its last client.
    ///
    /// Visits every session, which can be slow with a million of them. Do not call this from a context that must not
    /// block.
    pub fn access_changed(&self) {
        accounts::check_sessions(&self.hub);
    }

    /// Shuts down gracefully. The broker stops accepting connections and only processes publishes sent before this
    /// call. Clients with no pending messages are disconnected immediately (0x8B); the rest are disconnected once they
    /// have received and acknowledged their messages, or at the deadline. Wills are published, because the clients did
    /// not send DISCONNECT. Returns shortly after `deadline` at the latest, with the number of connections that were
    /// forcibly closed.
    pub async fn shutdown(self, deadline: Duration) -> u64 {
        self.shutdown_with(deadline, async {}).await
    }

    /// Like [`shutdown`](Self::shutdown), but awaits `last` after the final publish, while queues are still delivering.
    /// Bridges use this to drain their outboxes.
    pub async fn shutdown_with(self, deadline: Duration, last: impl Future<Output = ()>) -> u64 {
        const FINAL_CLOSE_TIMEOUT: Duration = Duration::from_millis(300);
        const HAND_OVER: Duration = Duration::from_secs(2);
        const INBOUND_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
        self.acceptor.listeners.close();
        self.hub.shutdown.begin_stop();
        self.hub.timers.wake_housekeeper();
        self.drain_inbound_packets(Instant::now() + deadline.min(INBOUND_DRAIN_TIMEOUT)).await;
        self.publish_wills(); // while their subscribers are still connected
        self.close_all(Instant::now() + deadline).await;
        self.publish_wills(); // of the clients just disconnected, for queues and retained messages
        let cut = self.hub.stats.connections.get();
        self.hub.shutdown.begin_force_close();
        self.close_all(Instant::now() + FINAL_CLOSE_TIMEOUT).await;
        self.hub.pulls.forget(u64::MAX);
        last.await;
        self.hub.loops.save(&self.hub.plane.node, true);
        self.hub.diagnostics.audit.end_series(&self.hub.plane.node);
        self.hub.diagnostics.audit.save(&self.hub.plane.node).await;
        self.hub.plane.node.backend().flush_logs(deadline).await;
        if let Some(cluster) = self.hub.plane.node.cluster() {
            leaving::before_stop(&self.hub, cluster, HAND_OVER).await;
            // A will left in its row will be published again.
            let _ = tokio::time::timeout(HAND_OVER, in_cluster::all_released(&self.hub.replication)).await;
            cluster.finish().await; // the wills may have subscribers at other nodes
        }
        self.hub.plane.node.backend().begin_stop();
        for task in self.tasks {
            task.abort();
        }
        let hub = self.hub;
        let closed = primer::frontend::system::spawn_blocking(move || {
            if let Some(storage) = hub.plane.storage() {
                storage.close();
            }
        });
        if let Err(error) = closed.await {
            tracing::error!(%error, "failed to close store");
        }
        cut
    }

    /// Lets each connection process the packets sent before shutdown began, while all subscribers are still connected.
    async fn drain_inbound_packets(&self, end: Instant) {
        let mut undrained = self.hub.registry.all();
        undrained.iter().for_each(|session| session.lock().attachment.wake());
        while Instant::now() < end {
            undrained.retain(|session| {
                let state = session.lock();
                state.attachment.connected().is_some_and(|connected| !connected.is_input_drained)
            });
            if undrained.is_empty() {
                return;
            }
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Asks every connection to close and waits for them. The request is repeated to catch clients that connected just
    /// before shutdown.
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
        let mut batch = PublishBatch::begin(&self.hub);
        for session in self.hub.registry.all() {
            let survives_shutdown = |state: &SessionState| {
                state.durable.is_some() || state.replica.is_some() && leaving::has_successor(&self.hub.replication)
            };
            if survives_shutdown(&session.lock()) {
                continue;
            }
            delay::publish_will_if_due(&self.hub, &mut batch, &session, |_| true);
        }
        batch.finish(&self.hub);
    }
}

/// Opens the store, if configured, and restores its content. Returns the wills that are due.
fn open_storage(hub: &Arc<Hub>) -> Result<Vec<DueWill>, BrokerStartError> {
    let Some(DataOptions { directory, store }) = &hub.settings.options().data else {
        return join(hub).map(|()| Vec::new());
    };
    let folder = || Folder::take_or_read_only(directory);
    let disk = hub.settings.options().ports.disk.clone().map_or_else(folder, Ok)?;
    let clock = &hub.plane.clock;
    let mut found = RecoveredData::default();
    let mut queues = ScannedMessages::default();
    let mut rows = 0;
    let opened = NodeStorage::open(disk, store.clone(), clock, RecoveredData::meta, &mut |state, scan_item| {
        if let ScanItem::Message(stored) = scan_item {
            rows += u64::from(state.queue(stored.queue).is_some_and(|queue| read_keyed_name(&queue.name).is_some()));
        }
        if !queues.take(clock, state, &scan_item) {
            found.take(clock, state, &scan_item);
        }
    });
    let failed = |source| BrokerStartError::Store { directory: directory.clone(), source };
    let (storage, state, mut report) = opened.map_err(failed)?;
    report.messages = report.messages.saturating_sub(rows); // operators do not count devices as messages
    hub.plane.attach_storage(storage);
    hub.diagnostics.set_report(report);
    let Some(storage) = hub.plane.storage() else { return Ok(Vec::new()) };
    storage.store().on_alarm(alarm(hub));
    hub.plane.node.backend().restore(queues, &state); // before the sessions, which may consume from queues
    accounts::restore(hub);
    join(hub)?; // before the subscriptions, which the other nodes have to know
    Ok(found.restore(hub, storage, &state))
}

/// Publishes the wills of connections that were lost when the previous process exited.
fn publish_last_wills(hub: &Hub, wills: Vec<DueWill>) {
    let mut batch = PublishBatch::begin(hub);
    for mut due in wills {
        if SessionRows::lock(hub).is_some_and(|rows| rows.session(&due.client_id).is_some()) {
            due.will = None; // the row decides which node publishes the will
        }
        due::publish(due, hub, &mut batch);
    }
    batch.finish(hub);
}

/// Prepares the node for its cluster, if it has one.
fn join(hub: &Hub) -> Result<(), BrokerStartError> {
    cluster::redeem_configured(hub).map_err(BrokerStartError::Invitation)?;
    cluster::join(hub)
        .map_err(|source| BrokerStartError::Cluster { address: hub.settings.options().cluster.bind, source })
}

/// Delivers messages from the host application and other nodes to MQTT subscribers.
#[derive(Debug)]
struct MqttFrontend(Weak<Hub>);

impl Frontend for MqttFrontend {
    fn publish(&self, messages: &[(Message, Sent)], joint: Option<&mut JointCommit>) -> Result<(), Refused> {
        let Some(hub) = self.0.upgrade() else { return Err(Refused::Stopping) };
        let mut batch = PublishBatch::begin(&hub);
        let is_from_qos_0 = joint.as_ref().is_some_and(|joint| joint.is_from_qos_0);
        for (message, sent) in messages {
            let provenance =
                Provenance { passage: BridgeOrigin::NEW_MESSAGE, hops: sent.hops, is_from_qos_0, ..Provenance::DIRECT };
            let publication = Publication::from_message(message, qos_of(sent.qos), sent.retain, batch.now_ms);
            let publication = Publication { provenance: &provenance, ..publication };
            pipeline::publish_unacknowledged(&hub, &mut batch, &publication, pipeline::PublishRoute::Program);
        }
        if let Some(joint) = joint {
            batch.join(&hub, joint);
        }
        batch.finish(&hub);
        Ok(())
    }

    fn deliver(&self, messages: &[InboundMessage]) {
        if let Some(hub) = self.0.upgrade() {
            cluster::deliver(&hub, messages);
        }
    }

    fn apply_session_rows(&self, keys: &[Box<str>]) {
        if let Some(hub) = self.0.upgrade() {
            reconcile::apply_changed_rows(&hub, keys);
        }
    }

    fn handle_view_change(&self) {
        if let Some(hub) = self.0.upgrade() {
            hub.replication.handle_new_view();
        }
    }

    fn change_table(&self, name: &str) {
        if let Some(hub) = self.0.upgrade().filter(|_| accounts::affects_access(name)) {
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
