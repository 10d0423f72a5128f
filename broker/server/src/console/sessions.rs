//! Sessions with their subscriptions and messages. Each lock of a session covers a bounded slice of work.

use std::{fmt::Display, sync::Arc, time::Duration};

use primer::internal::journal::Want;
use primer_core::{
    address::FilterAddress,
    backlog::{Left, Position},
    message::Message,
    topic,
};
use primer_mqtt::{
    ReasonCode,
    codec::packet::{QoS, RetainHandling, SubscribeOptions},
};
use tokio::{sync::oneshot, time::timeout};

use super::Console;
use crate::{
    access::{Identity, Reading},
    cluster::sessions::rows::Rows,
    limits::{LOOKS_MAX, QUEUES_CONSUMED_MAX, SUBSCRIPTIONS_MAX},
    schema::{self, SubscriptionRecord},
    session::{
        SessionState, SharedSession,
        consume::{
            self,
            log_feed::{LogFeed, Selection},
        },
        end,
        state::retained_lookups::Replay,
        stored_subscription, subscribe, subscription_rights,
    },
};

/// Time for a connection to end.
const CLOSE_PATIENCE: Duration = Duration::from_secs(5);

/// Bytes after which a page of messages ends.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Session, with its last connection to the node. Times are in milliseconds since 1970.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct SessionInfo {
    /// Number of the session. Later sessions have higher numbers.
    pub number: u64,
    /// Client identifier.
    pub id: Arc<str>,
    /// Last client.
    pub identity: Option<Arc<Identity>>,
    /// Name of the leader, for a session of another node.
    pub leader: Option<String>,
    /// True while the client is connected, at any node.
    pub is_connected: bool,
    /// True if the session is on the disk.
    pub is_durable: bool,
    /// True if other nodes hold the session, and this node only passes messages on to them.
    pub is_stub: bool,
    /// Beginning of the connection.
    pub connected_unix_ms: Option<u64>,
    /// End of the connection.
    pub disconnected_unix_ms: Option<u64>,
    /// Protocol level: 3, 4 or 5.
    pub level: Option<u8>,
    /// Keep alive.
    pub keep_alive_s: Option<u16>,
    /// Clean Start flag.
    pub clean_start: bool,
    /// Session expiry.
    pub expiry_s: u32,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Unsent messages.
    pub waiting: usize,
    /// Sent messages without an acknowledgement.
    pub in_flight: usize,
    /// Maximum of `in_flight`.
    pub window: usize,
    /// Messages from the client.
    pub received: u64,
    /// Messages to the client. Wraps.
    pub sent: u32,
    /// Dropped messages for the client. Wraps.
    pub dropped: u32,
}

/// Subscription of a session.
#[derive(Debug, Clone, Copy)]
pub struct SubscriptionInfo<'s> {
    /// Client identifier.
    pub client: &'s str,
    /// Filter, with a share prefix if any.
    pub filter: &'s str,
    /// Options.
    pub options: SubscribeOptions,
}

/// Message in a session.
#[derive(Debug)]
pub struct SessionMessage {
    /// Position in the session.
    pub position: u64,
    /// QoS of the delivery.
    pub qos: QoS,
    /// Content.
    pub message: Message,
}

/// Error of a request about a session.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SessionError {
    /// The session does not exist.
    #[error("this node has no session with that client identifier")]
    Unknown,
    /// Only the leader can change the session.
    #[error("the session is at the node {0}: ask that node")]
    Elsewhere(String),
    /// The change is not possible.
    #[error("{0}")]
    Refused(String),
}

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
                    if let Some(options) = stored_subscription::get(&self.hub.plane, &session, filter)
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
        if let Some(journal) = self.hub.plane.journal().filter(|_| !wants.is_empty()) {
            let (sender, receiver) = oneshot::channel();
            journal.store().load(wants.clone(), move |loaded| drop(sender.send(loaded)));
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
        let _ = timeout(
            CLOSE_PATIENCE,
            session.until(|state| state.is_free() || state.connections.current() != connection),
        )
        .await;
        if discards && session.lock().is_free() {
            // The caller waits for the commit.
            let _ = end::end_session(&self.hub, &session);
        }
        if discards && !session.lock().has_ended() {
            return Err(SessionError::Refused("the client has connected again: ban the client first".to_owned()));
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
        let refused = |why: &dyn Display| SessionError::Refused(format!("the filter {why}"));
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
            queue.group(group).map_err(|error| SessionError::Refused(error.to_string()))?;
            if let Some(known) = queue.backend().known_everywhere() {
                // Absent nodes learn of the change when they return.
                let _ = known.wait().await;
            }
        }
        let mut bookmark = stored_subscription::get(&hub.plane, &session, whole)
            .and_then(|value| SubscriptionRecord::read(&value)?.bookmark());
        if let (Some(FilterAddress::Log { name, group, from, form }), None) =
            (options.and(hub.settings.address_of(whole)), bookmark)
        {
            bookmark = Some(
                LogFeed::new(&hub.plane.node, Selection { log: name, group, filter: form.suffix }, from)
                    .map_err(|error| SessionError::Refused(error.to_string()))?
                    .bookmark,
            );
        }
        let value = options.map(|options| SubscriptionRecord::new(options, None, bookmark).to_bytes());
        let is_new = !session.lock().subscriptions.filters().contains(whole);
        let confirmation = {
            let rows = Rows::lock(hub);
            stored_subscription::set(hub, &session, whole, value.as_deref());
            if stored_subscription::get(&hub.plane, &session, whole).is_some() != value.is_some()
                && !session.lock().has_ended()
            {
                stored_subscription::set(hub, &session, whole, None);
                return Err(refused(&"has too many levels"));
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
            Some("is shared, and cannot have No Local [MQTT-3.8.3-4]")
        } else if matches!(address, Some(FilterAddress::Invalid(_) | FilterAddress::Browse { .. })) {
            Some("names no topics and no queue")
        } else if state.rights.reader().is_some_and(|reader| reading(reader) == Reading::None) {
            Some("is denied to the client by the ACL")
        } else if state.durable.is_some() && hub.plane.journal().is_some_and(|one| one.takes_writes().is_err()) {
            Some("cannot be stored: the disk takes no writes")
        } else if address.and(state.consuming.as_ref()).is_some_and(|all| all.len() >= QUEUES_CONSUMED_MAX) {
            Some("names one queue too many for a session")
        } else if state.subscriptions.filters().len() >= SUBSCRIPTIONS_MAX
            || state.memory.is_exhausted(&hub.plane.budget)
        {
            Some("does not fit into the memory of the session")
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
            connected_unix_ms: visit.map(|visit| visit.connected_at_ms),
            disconnected_unix_ms: visit.filter(|_| !state.is_connected()).map(|visit| visit.left_at_ms),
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
        wants.extend(stored.map(|(stub, durable)| primer::internal::journal::want(durable.queue, &stub)));
        bytes += cost as usize;
        if page.len() + wants.len() >= limit || bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    (page, wants, positions.next().map(|position| position.0))
}
