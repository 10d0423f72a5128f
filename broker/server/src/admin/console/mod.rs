//! Reading and changing a running broker from another frontend, such as HTTP. The frontend decides who may do what.
//!
//! Queues, rules, the cluster, incidents and traces have commands instead: see
//! [`primer::internal::frontend::Backend::commands`].

mod publish;
mod retained;
mod sessions;
mod web_listener;

use std::{fmt::Display, net::SocketAddr, ops::Range, sync::Arc, time::Duration};

use primer::{
    Node,
    error::TableError,
    internal::{
        cluster::{Cluster, NodeId},
        frontend::{CommandError, Lease, RetainedMessage, SubscriberKey, WorkerAnswer},
        storage::Want,
    },
};
use primer_core::{
    address::{Address, FilterAddress},
    backlog::{Backlog, Left, Position},
    commit::{Accepted, Outcome, Refused},
    topic,
};
use primer_diagnostic::Diagnostic;
use primer_mqtt::{
    ReasonCode,
    codec::{
        Role, Rules,
        packet::{QoS, RetainHandling, SubscribeOptions},
    },
    session::{Incoming, PublishToken, Step, TopicRef},
};
use tokio::{sync::oneshot, time::timeout};

pub use self::{
    publish::{Outgoing, PublishError},
    retained::Branch,
    sessions::{SessionError, SessionInfo, SessionMessage, SubscriptionInfo},
    web_listener::WebListener,
};
use super::inspect::{alarms, inspector::Inspector};
pub use crate::http_leases::PullError;
use crate::{
    access::{self, Identity, Reading},
    accounts::{ban_enforcement, new_node},
    bans::{Ban, BanKind},
    cluster::calls,
    diagnostics::model::{
        AuditKind, AuditPage, AuditSelection, Finding, Incident, ListenerRow, LiveTopics, Overview, Selection,
    },
    http_leases::{PullAnswer, Token},
    lifecycle::end,
    limits::{LOOKS_MAX, QUEUES_CONSUMED_MAX, SUBSCRIPTIONS_MAX},
    listener::{Acceptor, readiness},
    options::Options,
    publication::{Burst, Publication, RetainedChange, targets},
    publish::{
        ack_collector::{AckCollector, Acks},
        batch::Batch,
        pipeline::{self, Arrival, Publisher},
        refusal, to_retained,
    },
    replication::rows::Rows,
    schema::{self, SubscriptionRecord},
    session::{
        SessionState, SharedSession,
        consume::{
            self,
            log_feed::{self, LogFeed},
        },
        hub::Hub,
        state::retained_lookups::Replay,
        subscription_rights,
    },
    subscription::{stored, subscribe},
    sys::snapshot::Snapshot,
};
pub use primer::internal::cluster::Replies;

/// Client identifier of the console's publishes and changes, as in EMQX.
const CLIENT_ID: &str = "http_api";

const OWN_TOPIC: &str = "topic is reserved for the broker";

/// Time for a connection to end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes after which a page of messages ends.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Handle of a running broker. Cheap to clone. Functions that visit all sessions say "Blocks".
#[derive(Debug, Clone)]
pub struct Console {
    hub: Arc<Hub>,
    acceptor: Arc<Acceptor>,
    inspector: Arc<Inspector>,
}

/// Person or program behind a change.
#[derive(Debug, Clone)]
pub struct Actor {
    /// Name of the user or the key.
    pub name: Arc<str>,
    /// Network address.
    pub peer: SocketAddr,
}

impl Actor {
    /// Returns the identity with all rights, because the frontend has checked the role.
    fn identity(&self) -> Identity {
        Identity { is_operator: true, ..self.as_user() }
    }

    fn as_user(&self) -> Identity {
        Identity::remote(CLIENT_ID.into(), Some(Arc::clone(&self.name)), self.peer)
    }
}

impl Console {
    pub(crate) fn new(acceptor: &Arc<Acceptor>, inspector: Arc<Inspector>) -> Self {
        Self { hub: Arc::clone(&acceptor.hub), acceptor: Arc::clone(acceptor), inspector }
    }

    /// Returns the node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.hub.plane.node
    }

    /// Returns the name of the node.
    #[must_use]
    pub fn node_name(&self) -> String {
        self.hub.diagnostics.node_name()
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        Arc::clone(&self.hub.settings.options())
    }

    /// Returns true if timers have run within 30 seconds, or the broker is stopping.
    #[must_use]
    pub fn is_live(&self) -> bool {
        readiness::is_live(&self.hub)
    }

    /// Returns the checks for readiness by name, each with the reason of a failure. Other nodes do not count.
    #[must_use]
    pub fn readiness(&self) -> readiness::Checks {
        readiness::check(&self.acceptor)
    }

    /// Returns false while a new node waits for the users and rules of its cluster.
    #[must_use]
    pub fn has_accounts(&self) -> bool {
        !new_node::is_waiting(&self.hub.plane, &self.hub.access)
    }

    /// Returns the listeners.
    #[must_use]
    pub fn listeners(&self) -> Vec<ListenerRow> {
        self.acceptor.listeners.rows()
    }

    /// Returns all figures. Blocks.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::of(&self.hub)
    }

    /// Returns the present counters, with the sums over sessions from `walked`, and without lists of sessions and
    /// queues. Locks no session and no queue.
    #[must_use]
    pub fn recount(&self, walked: &Snapshot) -> Snapshot {
        Snapshot::recount(&self.hub, walked)
    }

    /// Returns the present alarms, worst first. The growth of queues comes from two snapshots.
    pub async fn alarms(&self, now: &Snapshot, before: &Snapshot) -> Vec<Finding> {
        alarms::between(&self.hub, &now.queues, &before.queues, now.uptime.saturating_sub(before.uptime)).await
    }

    /// Returns the latest overview, and samples publishes for the next 10 seconds. The first call takes a second.
    ///
    /// # Errors
    /// The selected node is unknown, or does not answer.
    pub async fn overview(&self, selection: &Selection) -> Result<Overview, CommandError> {
        self.inspector.overview(selection).await
    }

    /// Returns the `uptime_ms` that an [overview](Self::overview) would have now, without asking other nodes.
    pub async fn overview_ms(&self) -> u64 {
        self.inspector.observer.overview(&self.hub).await.uptime_ms
    }

    /// Returns the topics in use that contain `filter`, and samples publishes for the next 10 seconds.
    ///
    /// # Errors
    /// `node` is unknown, or does not answer.
    pub async fn live_topics(
        &self,
        filter: String,
        limit: usize,
        node: Option<&str>,
    ) -> Result<LiveTopics, CommandError> {
        self.inspector.topics(filter, limit, node).await
    }

    /// Returns the names of all brokers of the cluster, in order.
    #[must_use]
    pub fn node_names(&self) -> Vec<String> {
        self.inspector.node_names()
    }

    /// Sets or lifts a ban, and disconnects the banned clients. [`Node::sync`] waits for the disk. Blocks.
    ///
    /// # Errors
    /// The ban is too long, or there are too many bans. Nothing has changed.
    pub fn set_ban(&self, kind: BanKind, who: &str, ban: Option<&Ban>) -> Result<(), TableError> {
        ban_enforcement::set(&self.hub, kind, who, ban)
    }

    /// Records a change in the log, in the audit trail, and as an incident. [`save_audit`](Self::save_audit) or the
    /// next five seconds make the entry durable.
    pub fn note_change(&self, actor: &Actor, what: &str) {
        self.hub.diagnostics.note_change(&actor.identity(), "request", what);
    }

    /// Records a configuration reload like [`note_change`](Self::note_change), but attributes it to the broker.
    pub fn note_reload(&self, what: &str) {
        self.hub.diagnostics.note_reload(what);
    }

    /// Records a sign-in in the audit trail.
    pub fn note_sign_in(&self, actor: &Actor, how: &str) {
        self.hub.diagnostics.audit(AuditKind::SignIn, &actor.identity(), how);
    }

    /// Records a refusal in the audit trail.
    pub fn note_refusal(&self, actor: &Actor, what: &str) {
        self.hub.diagnostics.audit(AuditKind::Refusal, &actor.identity(), what);
    }

    /// Waits until the audit trail is durable, two seconds at most.
    pub async fn save_audit(&self) {
        self.hub.diagnostics.audit.save(&self.hub.plane.node).await;
    }

    /// Returns a page of the audit trail of the cluster.
    ///
    /// # Errors
    /// The selected node is unknown, or does not answer.
    pub async fn audit(&self, selection: &AuditSelection) -> Result<AuditPage, CommandError> {
        self.inspector.audit(selection).await
    }

    /// Returns the last incidents of each kind at this node, newest first. The period is in milliseconds since the
    /// start of the node. One that begins with `None` includes [restored](Self::restore_incidents) incidents.
    #[must_use]
    pub fn incidents_during(&self, period: &Range<Option<u64>>, each_max: usize) -> Vec<Incident> {
        self.hub.diagnostics.incidents.during(period, each_max)
    }

    /// Adds incidents of earlier processes, given newest first. These raise no alarm.
    pub fn restore_incidents(&self, incidents: impl Iterator<Item = Incident>) {
        self.hub.diagnostics.incidents.restore(incidents);
    }
}

/// Publishes without a connection, on the path of a client's publish.
impl Console {
    /// Publishes a message at once, which can block. The future waits until a client would get PUBACK, and returns true
    /// if the message has a subscriber or a queue.
    ///
    /// # Errors
    /// The message is invalid, or is a command. The error of the future is the refusal of a destination or a rule.
    pub fn publish(
        &self,
        actor: &Actor,
        credential: &access::Credential,
        message: &Outgoing,
    ) -> Result<impl Future<Output = Result<bool, PublishError>> + Send + use<>, PublishError> {
        let hub = Arc::clone(&self.hub);
        let identity = Arc::new(Identity { credential: credential.clone(), ..actor.identity() });
        self.check(&identity, message)?;
        let incoming = Incoming {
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
        let from = Publisher {
            session: &session,
            identity: &identity,
            queue: None,
            is_late: readiness::takes_no_publishes(&hub.plane, &hub.shutdown),
            bridge: None,
        };
        let mut batch = Batch::begin_as(&self.hub, Arc::clone(&identity));
        let mut acks = Acks::default();
        pipeline::publish(
            &hub,
            &mut batch,
            &mut acks,
            &from,
            &[Arrival { incoming: &incoming, token: Some(PublishToken::DETACHED) }],
        );

        hub.stats.counters.publishes_received.add([0, 1, 2].map(|qos| u64::from(qos == message.qos as u8)));
        hub.stats.counters.totals.payload_received_bytes.add(message.payload.len() as u64);
        let rules = Rules { role: Role::Server, version: None, max_packet_size: 0 };
        hub.diagnostics.watch.read(
            batch.now_ms,
            &identity.client_id,
            &[],
            &rules,
            &[Step::Publish { incoming, token: None }],
        );
        Ok(outcome(hub, batch, acks))
    }

    /// Deletes a retained message at all nodes. Unlike an empty publish, the deletion reaches no subscriber.
    ///
    /// # Errors
    /// The topic is the broker's own, or the disk has failed. The message stays.
    pub async fn delete_retained(&self, topic: &str) -> Result<(), PublishError> {
        if access::is_sys(topic) {
            return Err(PublishError { code: ReasonCode::NOT_AUTHORIZED, text: OWN_TOPIC.to_owned() });
        }
        let Some(old) = self.retained(topic) else { return Ok(()) };
        let mut batch = Batch::begin(&self.hub);
        let mut acks = Acks::default();
        let empty =
            Publication { payload: &[], ..Publication::of_message(&old.message, QoS::AtLeastOnce, true, batch.now_ms) };
        let ack = acks.open(PublishToken::DETACHED);
        let mut collector = AckCollector::of(&mut acks, Some(ack));
        let change = RetainedChange::Quiet;
        to_retained::give_to_retained(&self.hub, &mut batch, Burst::one(&empty), &mut collector, change);
        collector.close(&self.hub.settings, &self.hub.plane, &mut batch, Burst::one(&empty));
        outcome(Arc::clone(&self.hub), batch, acks).await.map(drop)
    }

    /// Makes the checks that the codec and the session make for a client.
    fn check(&self, identity: &Identity, message: &Outgoing) -> Result<(), PublishError> {
        let Outgoing { topic, payload, qos, retain, properties, .. } = message;
        let limits = &self.hub.settings.options().protocol;
        let plain = targets::undelayed(topic);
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
        Err(PublishError { code, text })
    }
}

/// Messages that a worker has pulled through another frontend, and the worker's answers.
impl Console {
    /// Keeps the leases of one pull, each of which lasts `lease`, and returns a token for each.
    ///
    /// # Errors
    /// Fails if too many pulls are open. The messages return to their group.
    pub fn keep_pulled(&self, worker: &Actor, leases: Vec<Lease>, lease: Duration) -> Result<Vec<String>, PullError> {
        let node = self.node().cluster().map_or(NodeId(0), Cluster::node);
        self.hub.pulls.add(self.hub.plane.clock.now_ms(), node, &worker.name, leases, lease)
    }

    /// Carries out the answer to a message that the same worker has pulled, at any node.
    ///
    /// # Errors
    /// Fails if the worker has no such lease, or if the node of the pull is silent.
    pub async fn answer_pulled(&self, worker: &Actor, token: &str, answer: WorkerAnswer) -> Result<(), PullError> {
        let NodeId(node) = Token::parse(token).ok_or(PullError::NoLease)?.node;
        let answer = PullAnswer { token: token.to_owned(), owner: worker.name.to_string(), answer };
        match self.node().cluster().filter(|cluster| node != 0 && node != cluster.node().0) {
            Some(cluster) => calls::pass_on(cluster, NodeId(node), &answer).await,
            None => self.hub.pulls.answer(self.hub.plane.clock.now_ms(), &answer),
        }
    }
}

/// Retained messages as a list and as a tree.
impl Console {
    /// Returns the retained message of a topic.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<RetainedMessage> {
        self.hub.plane.retained.get(topic)
    }

    /// Calls `visit` for each retained message that matches a valid filter, in the order of the topics. Blocks.
    pub fn visit_retained(&self, filter: &str, visit: impl FnMut(&RetainedMessage)) {
        self.hub.plane.retained.for_each_match(filter, self.hub.plane.clock.now_ms(), visit);
    }

    /// Returns the entries directly below a prefix, beginning at the text `from`.
    pub fn branches(&self, prefix: &str, from: &str) -> impl Iterator<Item = Branch> {
        let mut next = from.max(prefix).to_owned();
        std::iter::from_fn(move || {
            let found = self.hub.plane.retained.first_from(&next)?;
            let Some((level, _)) = found.message.topic().strip_prefix(prefix)?.split_once('/') else {
                next = format!("{}\0", found.message.topic());
                return Some(Branch::Leaf(found));
            };
            next = format!("{prefix}{level}0"); // `0` is the byte after `/`
            Some(Branch::Prefix(format!("{prefix}{level}/")))
        })
    }
}

/// Sessions with their subscriptions and messages.
impl Console {
    /// Returns a session.
    #[must_use]
    pub fn session(&self, client: &str) -> Option<SessionInfo> {
        Some(self.info(&*self.hub.registry.get(client)?))
    }

    /// Returns all sessions, oldest first. Blocks.
    pub fn sessions(&self) -> impl Iterator<Item = SessionInfo> {
        self.in_order().into_iter().map(|session| self.info(&session))
    }

    /// Calls `visit` for each subscription of a client, or of all clients, whose session has the node `leader`. Blocks.
    pub fn visit_subscriptions(&self, leader: &str, client: Option<&str>, mut visit: impl FnMut(SubscriptionInfo<'_>)) {
        let own = self.node_name();
        let all = client.map_or_else(|| self.in_order(), |client| self.hub.registry.get(client).into_iter().collect());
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

    /// Returns a page of the unacknowledged or of the unsent messages from a position on, and the position of the next
    /// page. Returns `None` without a session.
    pub async fn session_messages(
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
                let one = loaded.message?;
                Some(SessionMessage {
                    position: want.position,
                    qos: schema::read_note(&one.note)?.qos,
                    message: schema::message(&one.content, u64::MAX)?,
                })
            }));
            page.sort_by_key(|one| one.position);
        }
        Some((page, next))
    }

    /// Disconnects a client with 0x98. With `discards`, a persistent session ends too, with all messages.
    ///
    /// # Errors
    /// The session is not at the node, or the client was back before the session could end.
    pub async fn disconnect(&self, client: &str, discards: bool) -> Result<(), SessionError> {
        let session = self.own_session(client)?;
        let connection = {
            let mut state = session.lock();
            state.attachment.request_close(ReasonCode::ADMINISTRATIVE_ACTION);
            state.attachment.wake();
            state.connections.current()
        };
        // A slow connection ends later by itself.
        let _ =
            timeout(CLOSE_TIMEOUT, session.until(|state| state.is_free() || state.connections.current() != connection))
                .await;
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

    /// Adds a subscription on behalf of a client, within the rights of the client; `None` removes the subscription.
    /// [`Node::sync`](primer::Node::sync) waits for the disk.
    ///
    /// # Errors
    /// The session is not at the node, or a SUBSCRIBE of the client would fail. Nothing has changed.
    pub async fn set_subscription(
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
        // Without its group, a queue would keep nothing for a client that is away.
        if let Some(FilterAddress::Queue { name, group, .. }) = options.and(hub.settings.address_of(whole))
            && let Ok(queue) = hub.plane.node.queue(name)
        {
            queue.group(group).map_err(|error| SessionError::Refused(error.into()))?;
            if let Some(known) = queue.backend().known_everywhere() {
                // Absent nodes learn of the change when they return.
                let _ = known.wait().await;
            }
        }
        let mut bookmark =
            stored::get(&hub.plane, &session, whole).and_then(|value| SubscriptionRecord::read(&value)?.bookmark());
        if let (Some(FilterAddress::Log { name, group, from, form }), None) =
            (options.and(hub.settings.address_of(whole)), bookmark)
        {
            bookmark = Some(
                LogFeed::new(&hub.plane.node, log_feed::Selection { log: name, group, filter: form.suffix }, from)
                    .map_err(|error| SessionError::Refused(error.into()))?
                    .bookmark,
            );
        }
        let value = options.map(|options| SubscriptionRecord::new(options, None, bookmark).to_bytes());
        let is_new = !session.lock().subscriptions.filters().contains(whole);
        let confirmation = {
            let rows = Rows::lock(hub);
            stored::set(hub, &session, whole, value.as_deref());
            if stored::get(&hub.plane, &session, whole).is_some() != value.is_some() && !session.lock().has_ended() {
                stored::set(hub, &session, whole, None);
                return Err(refused(&"topic filter has too many levels"));
            }
            subscribe::tell_cluster(&hub.plane, rows, &session, std::iter::once((whole, value)))
        };
        if let Some(confirmation) = confirmation {
            // Absent nodes learn of the change when they return.
            let _ = confirmation.wait().await;
        }
        let mut state = session.lock();
        if state.has_ended() {
            // The session has ended meanwhile, perhaps without seeing the new route and charge.
            subscribe::remove(&hub.plane, &mut state, whole);
            drop((state.end(hub), state));
            subscribe::unroute(&hub.plane, &session, &[whole]);
            return Err(SessionError::Unknown);
        }
        if let Some(options) = options.filter(|_| !is_shared && hub.settings.address_of(whole).is_none())
            && (options.retain_handling == RetainHandling::Always
                || is_new && options.retain_handling == RetainHandling::IfNew)
        {
            state.active.replays.add(Replay::new(whole, options.qos, None));
        }
        if state.is_connected() {
            consume::join_anew(hub, &mut state);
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
        } else if state.rights.reader().is_some_and(|reader| reading(reader) == Reading::None) {
            Some("client is not authorized to subscribe")
        } else if state.durable.is_some() && hub.plane.storage().is_some_and(|one| one.takes_writes().is_err()) {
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

    fn in_order(&self) -> Vec<Arc<SharedSession>> {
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
            identity: state.rights.reader().cloned(),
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

/// Ends a batch with one open acknowledgement. The future waits for the store and the other nodes.
fn outcome(
    hub: Arc<Hub>,
    mut batch: Batch<'_>,
    mut acks: Acks,
) -> impl Future<Output = Result<bool, PublishError>> + use<> {
    let stored = batch.submit(&hub);
    let copies = batch.take_unconfirmed().map(|(acks, _)| acks);
    batch.finish(&hub);
    async move {
        if let Some(((commit, waiting), storage)) = stored.zip(hub.plane.storage()) {
            for ack in waiting {
                if !storage.store().ended(commit).await {
                    hub.uncommitted.take_back_remembered(storage);
                }
                acks.answer(ack, Accepted::by(storage, commit).unwrap_or(Err(Refused::DiskFailed)));
            }
        }
        for (confirmation, ack) in copies.into_iter().flatten() {
            // The outcome is read below.
            let _ = confirmation.wait().await;
            acks.answer(ack, Accepted::by(&*confirmation, ()).unwrap_or(Err(Refused::TooFewCopies)));
        }
        match acks.release().expect("every destination has answered") {
            Outcome::Committed(proof) => Ok(proof.reached()),
            Outcome::Refused { why, .. } => Err(PublishError {
                code: refusal::code_of(&hub.settings, why),
                text: primer_diagnostic::with_inline_hint(&why.into()),
            }),
        }
    }
}

/// Returns the messages of a page in memory, the others as places in the store, and the position of the next page.
fn peek(state: &SessionState, is_sent: bool, from: u64, limit: usize) -> (Vec<SessionMessage>, Vec<Want>, Option<u64>) {
    let sent = state.active.queue.leased().map(|(position, _)| position).filter(|position| position.0 >= from);
    let mut positions: Box<dyn Iterator<Item = Position>> =
        if is_sent { Box::new(sent) } else { Box::new(state.active.queue.ready_from(Position(from))) };
    let mut page = Vec::new();
    let mut wants = Vec::new();
    let mut bytes = 0;
    for Position(position) in positions.by_ref().take(LOOKS_MAX) {
        let cost = match state.active.queue.peek(Position(position)) {
            None => continue,
            Some(Left::Stub(stub)) => stub.cost,
            Some(Left::Item(item)) => {
                page.extend(item.message.clone().map(|message| SessionMessage { position, qos: item.qos, message }));
                item.cost
            }
        };
        let stored = state.active.stub_at(Position(position)).zip(state.durable.as_ref());
        wants.extend(stored.map(|(stub, durable)| primer::internal::storage::want(durable.queue, &stub)));
        bytes += cost as usize;
        if page.len() + wants.len() >= limit || bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    (page, wants, positions.next().map(|position| position.0))
}
