//! Lets another frontend, such as HTTP, inspect and modify a running broker. The frontend is responsible for
//! authorization.
//!
//! Clients, subscriptions, retained messages, bans, queues, rules, the cluster, incidents and traces use commands
//! instead; see [`primer::frontend::Backend::commands`].

mod publish;
mod retained;
mod sessions;
mod web_listener;

use std::{collections::BTreeSet, fmt::Display, net::SocketAddr, ops::Range, sync::Arc, time::Duration};

use primer::{
    Node, NodeId,
    frontend::{
        cluster::Cluster,
        delivery::{Lease, WorkerAnswer},
        routing::{RetainedMessage, SubscriberKey},
        storage::LoadRequest,
        system::spawn_blocking,
    },
};
use primer_core::{
    address::{Address, FilterAddress},
    backlog::{Backlog, ItemOrStub, Position},
    commit::{Accepted, CommitOutcome, Refused},
    topic,
};
use primer_diagnostic::Diagnostic;
use primer_mqtt::{
    ReasonCode,
    codec::{
        DecodeOptions, EndpointRole,
        packet::{QoS, RetainHandling, SubscribeOptions},
    },
    session::{InboundPublish, PublishToken, SessionStep, TopicRef},
};
use tokio::{
    sync::{Semaphore, oneshot},
    task::JoinError,
    time::timeout,
};

pub use self::{
    publish::{ConsoleMessage, ConsolePublishError},
    sessions::{SessionError, SessionInfo},
    web_listener::WebListener,
};
pub(super) use self::{
    retained::RetainedTreeEntry,
    sessions::{SessionMessage, SubscriptionInfo},
};
pub use crate::http_leases::PullError;
use crate::{
    access::{self, Identity, ReadCoverage},
    accounts::new_node,
    cluster::calls,
    diagnostics::model::{AuditKind, Incident, ListenerRow},
    http_leases::{LeaseToken, PullAnswer},
    lifecycle::end,
    limits::{QUEUES_CONSUMED_MAX, SCANNED_MAX, SUBSCRIPTIONS_MAX},
    listener::{Acceptor, readiness},
    options::Options,
    publication::{Burst, Publication, RetainedChange, targets},
    publish::{
        ack_collector::{AckCollector, Acks},
        arrival::{ClientPublish, PublishingClient},
        batch::PublishBatch,
        pipeline, refusal, to_retained,
    },
    replication::rows::SessionRows,
    schema::{self, SubscriptionRecord},
    session::{
        SessionState, SharedSession, consume,
        feed::log_feed::{self, LogFeed},
        hub::Hub,
        state::retained_lookups::RetainedLookup,
        subscription_rights,
    },
    subscription::{stored, subscribe},
    sys::snapshot::SysSnapshot,
};
pub use primer::frontend::cluster::Replies;

/// Client ID used for the console's publishes and changes, as in EMQX.
const CLIENT_ID: &str = "http_api";

const OWN_TOPIC: &str = "topic is reserved for the broker";

/// How long to wait for a connection to close.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Size in bytes at which a page of messages is cut off.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A handle to a running broker. Cheap to clone. Functions that visit every session are documented as blocking.
#[derive(Debug, Clone)]
pub struct Console {
    hub: Arc<Hub>,
    acceptor: Arc<Acceptor>,
    /// A single permit, which each [scan](Self::scan) holds.
    scans: Arc<Semaphore>,
}

/// The person or program making a change.
#[derive(Debug, Clone)]
pub struct Actor {
    /// Name of the user or API key.
    pub name: Arc<str>,
    /// The actor's network address.
    pub peer: SocketAddr,
}

impl Actor {
    /// Returns an identity with full permissions, because the frontend has already checked the role.
    fn identity(&self) -> Identity {
        Identity { is_operator: true, ..self.as_user() }
    }

    fn as_user(&self) -> Identity {
        Identity::remote(CLIENT_ID.into(), Some(Arc::clone(&self.name)), self.peer)
    }
}

impl Console {
    pub(crate) fn new(acceptor: &Arc<Acceptor>) -> Self {
        let scans = Arc::new(Semaphore::new(1));
        Self { hub: Arc::clone(&acceptor.hub), acceptor: Arc::clone(acceptor), scans }
    }

    pub(super) fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Runs a scan of all sessions or topics on a blocking thread. Only one scan runs at a time, so they use at most
    /// one core.
    ///
    /// # Errors
    /// Fails if `work` panics or the runtime is shutting down.
    pub async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let permit = Arc::clone(&self.scans).acquire_owned().await;
        let console = self.clone();
        spawn_blocking(move || {
            let _permit = permit;
            work(&console)
        })
        .await
    }

    /// Returns the broker's node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.hub.plane.node
    }

    /// Returns the node's name.
    #[must_use]
    pub fn node_name(&self) -> String {
        self.hub.diagnostics.node_name()
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.hub.settings.options())
    }

    /// Returns true if the timers have run in the last 30 seconds, or if the broker is stopping.
    #[must_use]
    pub fn is_live(&self) -> bool {
        readiness::is_live(&self.hub)
    }

    /// Returns the readiness checks by name, each with the reason if it failed. Other nodes are not considered.
    #[must_use]
    pub fn readiness(&self) -> readiness::ReadinessChecks {
        readiness::check(&self.acceptor)
    }

    /// Returns false while a new node is waiting for its cluster's users and rules.
    #[must_use]
    pub fn has_accounts(&self) -> bool {
        !new_node::is_waiting(&self.hub.plane, &self.hub.access)
    }

    /// Returns a summary of each listener.
    #[must_use]
    pub fn listeners(&self) -> Vec<ListenerRow> {
        self.acceptor.listeners.rows()
    }

    /// Returns all statistics. This blocks.
    #[must_use]
    pub fn snapshot(&self) -> SysSnapshot {
        SysSnapshot::of(&self.hub)
    }

    /// Returns the current counters, reusing the per-session totals from `walked` and omitting the lists of sessions
    /// and queues. Does not lock any session or queue.
    #[must_use]
    pub fn recount(&self, walked: &SysSnapshot) -> SysSnapshot {
        SysSnapshot::recount(&self.hub, walked)
    }

    /// Returns the names of all brokers in the cluster, in order.
    #[must_use]
    pub fn node_names(&self) -> Vec<String> {
        let mut names = BTreeSet::from([self.node_name()]);
        if let Some(cluster) = self.node().cluster().filter(|cluster| !cluster.has_ended()) {
            let others =
                cluster.brokers().into_iter().filter(|peer| peer.id != cluster.node() && !peer.member.is_witness);
            names.extend(others.map(|peer| peer.member.name));
        }
        names.into_iter().collect()
    }

    /// Records a change in the log, in the audit trail and as an incident. The entry becomes durable within five
    /// seconds, or on [`save_audit`](Self::save_audit).
    pub fn record_change(&self, actor: &Actor, what: &str) {
        self.hub.diagnostics.record_change(&actor.identity(), "request", what);
    }

    /// Records a configuration reload like [`record_change`](Self::record_change), but attributes it to the broker.
    pub fn note_reload(&self, what: &str) {
        self.hub.diagnostics.note_reload(what);
    }

    /// Records a sign-in in the audit trail.
    pub fn record_sign_in(&self, actor: &Actor, how: &str) {
        self.hub.diagnostics.audit(AuditKind::SignIn, &actor.identity(), how);
    }

    /// Records a denied request in the audit trail.
    pub fn note_refusal(&self, actor: &Actor, what: &str) {
        self.hub.diagnostics.audit(AuditKind::Refusal, &actor.identity(), what);
    }

    /// Waits up to two seconds for the audit trail to become durable.
    pub async fn save_audit(&self) {
        self.hub.diagnostics.audit.save(&self.hub.plane.node).await;
    }

    /// Returns this node's latest incidents of each kind, newest first. The period is in milliseconds since the node
    /// started. A period that starts at `None` includes [restored](Self::restore_incidents) incidents.
    #[must_use]
    pub fn incidents_during(&self, period: &Range<Option<u64>>, each_max: usize) -> Vec<Incident> {
        self.hub.diagnostics.incidents.during(period, each_max)
    }

    /// Adds incidents from earlier runs, supplied newest first. They do not raise alarms.
    pub fn restore_incidents(&self, incidents: impl Iterator<Item = Incident>) {
        self.hub.diagnostics.incidents.restore(incidents);
    }
}

/// Publishing without a connection, through the same path as a client's publish.
impl Console {
    /// Publishes a message immediately, which may block. The future resolves when a client would receive PUBACK, and
    /// yields true if the message reached a subscriber or queue.
    ///
    /// # Errors
    /// Returns an error if the message is invalid or is a command. The future fails if a destination or rule rejects
    /// the message.
    pub fn publish(
        &self,
        actor: &Actor,
        credential: &access::Credential,
        message: &ConsoleMessage,
    ) -> Result<impl Future<Output = Result<bool, ConsolePublishError>> + Send + use<>, ConsolePublishError> {
        let hub = Arc::clone(&self.hub);
        let identity = Arc::new(Identity { credential: credential.clone(), ..actor.identity() });
        self.check(&identity, message)?;
        let incoming = InboundPublish {
            topic: TopicRef::Packet(&message.topic),
            qos: message.qos,
            retain: message.retain,
            expiry_s: message.expiry_s,
            properties: message.properties.as_properties(),
            forwards_unchanged: false,
            payload: &message.payload,
        };
        let session = Arc::new(SharedSession::new(
            SubscriberKey(u64::MAX),
            Arc::clone(&identity.client_id),
            Backlog::new(Arc::clone(&hub.settings.queue_bounds())),
        ));
        let from = PublishingClient {
            session: &session,
            identity: &identity,
            queue: None,
            is_late: readiness::rejects_publishes(&hub.plane, &hub.shutdown),
            bridge: None,
        };
        let mut batch = PublishBatch::begin_as(&self.hub, Arc::clone(&identity));
        let mut acks = Acks::default();
        pipeline::publish(
            &hub,
            &mut batch,
            &mut acks,
            &from,
            &[ClientPublish { incoming: &incoming, token: Some(PublishToken::DETACHED) }],
        );

        hub.stats.counters.publishes_received.add([0, 1, 2].map(|qos| u64::from(qos == message.qos as u8)));
        hub.stats.counters.totals.payload_received_bytes.add(message.payload.len() as u64);
        let rules = DecodeOptions { role: EndpointRole::Server, version: None, max_packet_size: 0 };
        hub.diagnostics.watch.read(
            batch.now_ms,
            &identity.client_id,
            &[],
            &rules,
            &[SessionStep::Publish { incoming, token: None }],
        );
        Ok(outcome(hub, batch, acks))
    }

    /// Deletes a retained message on all nodes. Unlike an empty publish, the deletion is not delivered to subscribers.
    ///
    /// # Errors
    /// Returns an error if the topic is reserved for the broker or the disk has failed. The message is then kept.
    pub(super) async fn delete_retained(&self, topic: &str) -> Result<(), ConsolePublishError> {
        if access::is_sys(topic) {
            return Err(ConsolePublishError { code: ReasonCode::NOT_AUTHORIZED, text: OWN_TOPIC.to_owned() });
        }
        let Some(old) = self.retained(topic) else { return Ok(()) };
        let mut batch = PublishBatch::begin(&self.hub);
        let mut acks = Acks::default();
        let empty = Publication {
            payload: &[],
            ..Publication::from_message(&old.message, QoS::AtLeastOnce, true, batch.now_ms)
        };
        let ack = acks.open(PublishToken::DETACHED);
        let mut collector = AckCollector::of(&mut acks, Some(ack));
        let change = RetainedChange::Quiet;
        to_retained::deliver_to_retained(&self.hub, &mut batch, Burst::one(&empty), &mut collector, change);
        collector.close(&self.hub.settings, &self.hub.plane, &mut batch, Burst::one(&empty));
        outcome(Arc::clone(&self.hub), batch, acks).await.map(drop)
    }

    /// Performs the checks that the codec and session would perform for a client.
    fn check(&self, identity: &Identity, message: &ConsoleMessage) -> Result<(), ConsolePublishError> {
        let ConsoleMessage { topic, payload, qos, retain, properties, .. } = message;
        let limits = &self.hub.settings.options().protocol;
        let plain = targets::strip_delay_prefix(topic);
        let (code, text) = if let Err(error) = topic::check_topic(topic) {
            (ReasonCode::TOPIC_NAME_INVALID, format!("invalid publish topic {topic:?}: {error}"))
        } else if Address::of(plain).needs_connection()
            || !self.hub.access.decider.may_publish(identity, plain, *qos, *retain)
        {
            (ReasonCode::NOT_AUTHORIZED, OWN_TOPIC.to_owned())
        } else if topic.len() + properties.len() + payload.len() > limits.packet_bytes_max as usize {
            (
                ReasonCode::PACKET_TOO_LARGE,
                format!("message exceeds `mqtt.max_packet_size` ({} bytes)", limits.packet_bytes_max),
            )
        } else if *qos > limits.qos_max {
            (
                ReasonCode::QOS_NOT_SUPPORTED,
                format!("QoS {} exceeds `mqtt.max_qos` ({})", *qos as u8, limits.qos_max as u8),
            )
        } else if *retain && !limits.retain_available {
            (ReasonCode::RETAIN_NOT_SUPPORTED, "retained messages are disabled by `mqtt.retain_available`".to_owned())
        } else {
            return Ok(());
        };
        Err(ConsolePublishError { code, text })
    }
}

/// Messages that a worker pulled through another frontend, and the worker's responses.
impl Console {
    /// Holds the leases from one pull, each for the duration `lease`, and returns a token for each.
    ///
    /// # Errors
    /// Fails if too many pulls are open, in which case the messages are returned to their group.
    pub fn hold_pulled_leases(
        &self,
        worker: &Actor,
        leases: Vec<Lease>,
        lease: Duration,
    ) -> Result<Vec<String>, PullError> {
        let node = self.node().cluster().map_or(NodeId(0), Cluster::node);
        self.hub.pulls.add(self.hub.plane.clock.now_ms(), node, &worker.name, leases, lease)
    }

    /// Applies a worker's response to a message that it pulled, on any node.
    ///
    /// # Errors
    /// Fails if the worker has no such lease, or if the node that served the pull is unreachable.
    pub async fn settle_pulled(&self, worker: &Actor, token: &str, answer: WorkerAnswer) -> Result<(), PullError> {
        let NodeId(node) = LeaseToken::parse(token).ok_or(PullError::NoLease)?.node;
        let answer = PullAnswer { token: token.to_owned(), owner: worker.name.to_string(), answer };
        match self.node().cluster().filter(|cluster| node != 0 && node != cluster.node().0) {
            Some(cluster) => calls::pass_on(cluster, NodeId(node), &answer).await,
            None => self.hub.pulls.answer(self.hub.plane.clock.now_ms(), &answer),
        }
    }
}

/// Retained messages as a list and as a tree.
impl Console {
    /// Returns a topic's retained message.
    #[must_use]
    pub(super) fn retained(&self, topic: &str) -> Option<RetainedMessage> {
        self.hub.plane.retained.get(topic)
    }

    /// Calls `visit` for each retained message that matches a valid filter, in topic order. This blocks.
    pub fn visit_retained(&self, filter: &str, visit: impl FnMut(&RetainedMessage)) {
        self.hub.plane.retained.for_each_match(filter, self.hub.plane.clock.now_ms(), visit);
    }

    /// Returns the entries directly below a prefix, starting at `from`, as if only the visible topics existed.
    pub(super) fn branches(
        &self,
        prefix: &str,
        from: &str,
        is_visible: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = RetainedTreeEntry> {
        let mut next = from.max(prefix).to_owned();
        std::iter::from_fn(move || {
            let mut found = self.hub.plane.retained.first_from(&next)?;
            while found.message.topic().starts_with(prefix) && !is_visible(found.message.topic()) {
                found = self.hub.plane.retained.first_from(&format!("{}\0", found.message.topic()))?;
            }
            let Some((level, _)) = found.message.topic().strip_prefix(prefix)?.split_once('/') else {
                next = format!("{}\0", found.message.topic());
                return Some(RetainedTreeEntry::Leaf(found));
            };
            next = format!("{prefix}{level}0"); // `0` is the byte after `/`
            Some(RetainedTreeEntry::Prefix(format!("{prefix}{level}/")))
        })
    }
}

/// Sessions with their subscriptions and messages.
impl Console {
    /// Returns a client's session, if it exists.
    #[must_use]
    pub fn session(&self, client: &str) -> Option<SessionInfo> {
        Some(self.info(&*self.hub.registry.get(client)?))
    }

    /// Returns all sessions, oldest first. This blocks.
    pub fn sessions(&self) -> impl Iterator<Item = SessionInfo> {
        self.sessions_oldest_first().into_iter().map(|session| self.info(&session))
    }

    /// Calls `visit` for each subscription of one client, or of all clients, whose session is led by the node `leader`.
    /// This blocks.
    pub(super) fn visit_subscriptions(
        &self,
        leader: &str,
        client: Option<&str>,
        mut visit: impl FnMut(SubscriptionInfo<'_>),
    ) {
        let own = self.node_name();
        let all = client
            .map_or_else(|| self.sessions_oldest_first(), |client| self.hub.registry.get(client).into_iter().collect());
        for session in all.into_iter().filter(|session| self.info(session).leader.as_deref().unwrap_or(&own) == leader)
        {
            let mut some = session.lock().subscriptions.filters().after("");
            while let Some(last) = some.last() {
                for filter in &some {
                    if let Some(options) = stored::get(&self.hub.plane, &session, filter)
                        .and_then(|value| SubscriptionRecord::read(&value)?.options())
                    {
                        visit(SubscriptionInfo { client: &session.client_id, filter, options });
                    }
                }
                some = session.lock().subscriptions.filters().after(last);
            }
        }
    }

    /// Returns a page of unacknowledged or unsent messages starting at `from`, and the position of the next page.
    /// Returns `None` if the session does not exist.
    pub(super) async fn session_messages(
        &self,
        client: &str,
        is_sent: bool,
        from: u64,
        limit: usize,
    ) -> Option<(Vec<SessionMessage>, Option<u64>)> {
        let (mut page, wants, next) = peek(&self.hub.registry.get(client)?.lock(), is_sent, from, limit);
        if let Some(storage) = self.hub.plane.storage().filter(|_| !wants.is_empty()) {
            let (sender, receiver) = oneshot::channel();
            storage.store().load(wants.clone(), move |loaded| drop(sender.send(loaded)));
            page.extend(wants.iter().zip(receiver.await.unwrap_or_default()).filter_map(|(want, loaded)| {
                let record = loaded.message?;
                Some(SessionMessage {
                    position: want.position,
                    qos: schema::read_note(&record.note)?.qos,
                    message: schema::message(&record.content, u64::MAX)?,
                    is_leased: false,
                })
            }));
            page.sort_by_key(|entry| entry.position);
        }
        Some((page, next))
    }

    /// Disconnects a client with 0x98. If `discards` is set, a persistent session is also deleted, along with all its
    /// messages.
    ///
    /// # Errors
    /// Returns an error if the session is not on this node, or if the client reconnected before the session could be
    /// deleted.
    pub async fn disconnect(&self, client: &str, discards: bool) -> Result<(), SessionError> {
        let session = self.own_session(client)?;
        close_connection(&session, true).await;
        if discards && session.lock().is_free() {
            // The caller waits for the commit.
            let _ = end::end_session(&self.hub, &session);
        }
        if discards && !session.lock().has_ended() {
            let error = Diagnostic::new(format!("client {client:?} reconnected before its session could be deleted"));
            return Err(SessionError::Refused(error.with_hint("ban the client first")));
        }
        Ok(())
    }

    /// Disconnects a client with 0x98, optionally waiting for the connection to close. Returns false if the client was
    /// not connected to this node.
    pub(super) async fn disconnect_if_connected(&self, client: &str, waits: bool) -> bool {
        let Ok(session) = self.own_session(client) else { return false };
        close_connection(&session, waits).await
    }

    /// Adds a subscription on a client's behalf, subject to the client's permissions; `None` removes it. Use
    /// [`Node::sync`](primer::Node::sync) to wait for the disk.
    ///
    /// # Errors
    /// Returns an error if the session is not on this node, or if the client's own SUBSCRIBE would fail. Nothing is
    /// changed in that case.
    pub(super) async fn set_subscription(
        &self,
        client: &str,
        whole: &str,
        options: Option<SubscribeOptions>,
    ) -> Result<(), SessionError> {
        let hub = &*self.hub;
        let session = self.own_session(client)?;
        let refused =
            |why: &dyn Display| SessionError::Refused(format!("cannot change subscription {whole:?}: {why}").into());
        topic::check_filter(whole).map_err(|error| refused(&error))?;
        let is_shared = topic::split_shared(whole).map_err(|error| refused(&error))?.is_some();
        if let Some(why) =
            options.and_then(|options| self.objection(&session.lock(), whole, is_shared && options.no_local))
        {
            return Err(refused(&why));
        }
        let options = options.map(|options| session.lock().active.machine.effective_options(options));
        // Without its group, a queue would keep nothing for an offline client.
        if let Some(FilterAddress::Queue { name, group, .. }) = options.and(hub.settings.address_of(whole))
            && let Ok(queue) = hub.plane.node.queue(name)
        {
            queue.group(group).map_err(|error| SessionError::Refused(error.into()))?;
            if let Some(known) = queue.backend().known_everywhere() {
                // Unreachable nodes learn of the change when they come back.
                let _ = known.wait().await;
            }
        }
        let mut bookmark =
            stored::get(&hub.plane, &session, whole).and_then(|value| SubscriptionRecord::read(&value)?.bookmark());
        if let (Some(FilterAddress::Log { name, group, from, form }), None) =
            (options.and(hub.settings.address_of(whole)), bookmark)
        {
            bookmark = Some(
                LogFeed::new(
                    &hub.plane.node,
                    log_feed::RecordSelection { log: name, group, filter: form.suffix },
                    from,
                )
                .map_err(|error| SessionError::Refused(error.into()))?
                .bookmark,
            );
        }
        let value = options.map(|options| SubscriptionRecord::new(options, None, bookmark).to_bytes());
        let is_new = !session.lock().subscriptions.filters().contains(whole);
        let confirmation = {
            let rows = SessionRows::lock(hub);
            stored::set(hub, &session, whole, value.as_deref());
            if stored::get(&hub.plane, &session, whole).is_some() != value.is_some() && !session.lock().has_ended() {
                stored::set(hub, &session, whole, None);
                return Err(refused(&"topic filter has too many levels"));
            }
            subscribe::replicate_subscriptions(&hub.plane, rows, &session, std::iter::once((whole, value)))
        };
        if let Some(confirmation) = confirmation {
            // Unreachable nodes learn of the change when they come back.
            let _ = confirmation.wait().await;
        }
        let mut state = session.lock();
        if state.has_ended() {
            // The session ended in the meantime, possibly without seeing the new route and memory charge.
            subscribe::remove(&hub.plane, &mut state, whole);
            drop((state.end(hub), state));
            subscribe::unroute(&hub.plane, &session, &[whole]);
            return Err(SessionError::Unknown);
        }
        if let Some(options) = options.filter(|_| !is_shared && hub.settings.address_of(whole).is_none())
            && (options.retain_handling == RetainHandling::Always
                || is_new && options.retain_handling == RetainHandling::IfNew)
        {
            state.active.replays.add(RetainedLookup::new(whole, options.qos, None));
        }
        if state.is_connected() {
            consume::rejoin_queues(hub, &mut state);
            state.attachment.wake();
        }
        Ok(())
    }

    fn objection(&self, state: &SessionState, whole: &str, is_contradictory: bool) -> Option<&'static str> {
        let hub = &*self.hub;
        let address = self.hub.settings.address_of(whole);
        let reading = |reader| {
            subscription_rights::reading(
                &*hub.access.decider,
                reader,
                whole,
                address,
                subscription_rights::is_routed(&hub.plane.node, address),
            )
        };
        if is_contradictory {
            Some("shared subscriptions cannot use No Local [MQTT-3.8.3-4]")
        } else if matches!(address, Some(FilterAddress::Invalid(_) | FilterAddress::Browse { .. })) {
            Some("filter does not refer to a topic or a queue")
        } else if state.permissions.reader().is_some_and(|reader| reading(reader) == ReadCoverage::None) {
            Some("client is not authorized to subscribe")
        } else if state.durable.is_some()
            && hub.plane.storage().is_some_and(|storage| storage.check_writable().is_err())
        {
            Some("failed to store the subscription because the disk is not writable")
        } else if address.and(state.consuming.as_ref()).is_some_and(|all| all.len() >= QUEUES_CONSUMED_MAX) {
            Some("session has reached its limit of queue subscriptions")
        } else if state.subscriptions.filters().len() >= SUBSCRIPTIONS_MAX
            || state.memory.is_exhausted(&hub.plane.budget)
        {
            Some("session has reached its subscription or memory limit")
        } else {
            None
        }
    }

    fn own_session(&self, client: &str) -> Result<Arc<SharedSession>, SessionError> {
        let session = self.hub.registry.get(client).ok_or(SessionError::Unknown)?;
        self.info(&session).leader.map_or(Ok(session), |leader| Err(SessionError::Elsewhere(leader)))
    }

    fn sessions_oldest_first(&self) -> Vec<Arc<SharedSession>> {
        let mut all = self.hub.registry.all();
        all.sort_by_key(|session| session.key.0);
        all
    }

    fn info(&self, session: &SharedSession) -> SessionInfo {
        let state = session.lock();
        let foreign = state.replica.as_ref().filter(|replica| !replica.ownership.is_leader() && !state.is_connected());
        let visit = state.visit.filter(|_| foreign.is_none());
        let in_flight = state.active.machine.in_flight();
        SessionInfo {
            number: session.key.0,
            id: Arc::clone(&session.client_id),
            identity: state.permissions.reader().cloned(),
            leader: foreign
                .zip(self.hub.plane.node.cluster())
                .map(|(replica, cluster)| cluster.name_of(replica.ownership.leader())),
            is_connected: foreign.map_or(state.is_connected(), |replica| replica.ownership.is_connected()),
            is_durable: state.is_durable(&self.hub.plane),
            is_stub: state.is_stub(),
            connected_unix_ms: visit.map(|visit| visit.connected_unix_ms),
            disconnected_unix_ms: visit.filter(|_| !state.is_connected()).map(|visit| visit.left_unix_ms),
            level: visit.map(|visit| visit.level),
            keep_alive_s: visit.map(|visit| visit.keep_alive_s),
            clean_start: visit.is_some_and(|visit| visit.clean_start),
            expiry_s: state.lifetime.expiry_s(),
            subscriptions: state.subscriptions.filters().len(),
            waiting: state.active.queue.len().saturating_sub(in_flight),
            in_flight,
            window: in_flight + state.active.machine.credit(),
            received: state.traffic.received,
            sent: state.traffic.sent,
            dropped: state.traffic.dropped.get(),
        }
    }
}

/// Asks a session's connection to close. Returns false if there was none.
async fn close_connection(session: &SharedSession, waits: bool) -> bool {
    let (was_connected, connection) = {
        let mut state = session.lock();
        state.attachment.request_close(ReasonCode::ADMINISTRATIVE_ACTION);
        state.attachment.wake();
        (state.is_connected(), state.connections.current())
    };
    if waits {
        let closed = session.until(|state| state.is_free() || state.connections.current() != connection);
        // A slow connection will close on its own later.
        let _ = timeout(CLOSE_TIMEOUT, closed).await;
    }
    was_connected
}

/// Finishes a batch that has one open acknowledgment. The future waits for the store and the other nodes.
fn outcome(
    hub: Arc<Hub>,
    mut batch: PublishBatch<'_>,
    mut acks: Acks,
) -> impl Future<Output = Result<bool, ConsolePublishError>> + use<> {
    let stored = batch.submit(&hub);
    let copies = batch.take_unconfirmed().map(|(acks, _)| acks);
    batch.finish(&hub);
    async move {
        if let Some(((commit, waiting), storage)) = stored.zip(hub.plane.storage()) {
            for ack in waiting {
                if !storage.store().ended(commit).await {
                    hub.uncommitted.roll_back_rule_state(storage);
                }
                acks.answer(ack, Accepted::by(storage, commit).unwrap_or(Err(Refused::DiskFailed)));
            }
        }
        for (confirmation, ack) in copies.into_iter().flatten() {
            // The outcome is read below.
            let _ = confirmation.wait().await;
            acks.answer(ack, Accepted::by(&*confirmation, ()).unwrap_or(Err(Refused::TooFewCopies)));
        }
        match acks.release().expect("every destination has responded") {
            CommitOutcome::Committed(proof) => Ok(proof.reached()),
            CommitOutcome::Refused { why, .. } => Err(ConsolePublishError {
                code: refusal::code_of(&hub.settings, why),
                text: primer_diagnostic::with_inline_hint(&why.into()),
            }),
        }
    }
}

/// Returns a page's in-memory messages, the store locations of the rest, and the position of the next page.
fn peek(
    state: &SessionState,
    is_sent: bool,
    from: u64,
    limit: usize,
) -> (Vec<SessionMessage>, Vec<LoadRequest>, Option<u64>) {
    let sent =
        state.active.queue.inspect().leased().map(|(position, _)| position).filter(|position| position.0 >= from);
    let mut positions: Box<dyn Iterator<Item = Position>> =
        if is_sent { Box::new(sent) } else { Box::new(state.active.queue.inspect().ready_from(Position(from))) };
    let mut page = Vec::new();
    let mut wants = Vec::new();
    let mut bytes = 0;
    for Position(position) in positions.by_ref().take(SCANNED_MAX) {
        let cost = match state.active.queue.inspect().peek(Position(position)) {
            None => continue,
            Some(ItemOrStub::Stub(stub)) => stub.cost,
            Some(ItemOrStub::Item(item)) => {
                let (qos, is_leased) = (item.qos, item.lease.is_some());
                page.extend(item.message.clone().map(|message| SessionMessage { position, qos, message, is_leased }));
                item.cost
            }
        };
        let stored = state.active.stub_at(Position(position)).zip(state.durable.as_ref());
        wants.extend(stored.map(|(stub, durable)| primer::frontend::storage::want(durable.queue, &stub)));
        bytes += cost as usize;
        if page.len() + wants.len() >= limit || bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    (page, wants, positions.next().map(|position| position.0))
}
