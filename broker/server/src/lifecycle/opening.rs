//! Opens a session for a connection.
//!
//! The terms have already been negotiated: `primer_mqtt::session` has capped the session expiry at
//! `session_expiry_max_s`.
//!
//! A session has one connection at a time. A new connection asks the current one to close and waits for the session to
//! be released, which serializes all changes to it. If several connections are waiting, the newest gets the session
//! immediately. An older one goes first only if its client has sent more than a CONNECT, so that those packets are
//! handled.
//!
//! A connection is newer than another if its CONNECT arrived after the other's CONNACK was sent. Among simultaneous
//! connections, the last one accepted is the newest, because the order in which their bytes arrived is unreliable.

use std::{sync::Arc, task::Poll, time::Duration};

use primer::frontend::{
    cluster::Confirmation,
    storage::{CommitId, Draft, NodeStorage, QueueId, StoreChange},
};
use primer_core::{
    backlog::Backlog,
    commit::{CommitNotifier, CommitOutcome, Committed},
};
use primer_mqtt::{
    ReasonCode,
    session::{ConnAckOptions, ConnectionTerms, OpenToken, ServerOptions, Session},
};

use super::{arrival_order::ConnectionArrival, end};
use crate::{
    access::Identity,
    replication::replicas,
    schema,
    session::{
        SessionState, SharedSession, authorization, consume,
        delivery::SessionItem,
        hub::{Hub, Plane},
        registry::SessionRegistry,
        shared::SessionGuard,
        state::{active::ActiveSession, attachment::Attachment, durable::DurableSession},
        will::SessionWill,
    },
    stats::traffic::LastConnection,
    timers::{Timer, keep_alive::KeepAliveCheck},
};

/// How long a connection has to release a session that another connection has requested.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a connection failed to open its session.
#[derive(Debug)]
pub(crate) enum OpenSessionError {
    /// A newer connection from the client has the session. Holds packets that accept the client and then report the
    /// takeover, as if this connection had briefly held the session.
    Overtaken(Vec<u8>),
    /// The reason code for the client, and a message for the client and the log.
    Refused(ReasonCode, &'static str),
}

const NOT_STORED: OpenSessionError =
    OpenSessionError::Refused(ReasonCode::QUOTA_EXCEEDED, "failed to write session to disk");

pub(crate) const OWNED_BY_OTHER_USER: OpenSessionError =
    OpenSessionError::Refused(ReasonCode::CLIENT_IDENTIFIER_NOT_VALID, "client ID is in use by another user");

const STOPPING: OpenSessionError =
    OpenSessionError::Refused(ReasonCode::SERVER_SHUTTING_DOWN, "broker is shutting down");

const HELD: OpenSessionError = OpenSessionError::Refused(
    ReasonCode::SERVER_UNAVAILABLE,
    "timed out waiting for the previous connection to release the session",
);

/// A connection's request to open a session.
pub(crate) struct SessionRequest<'e> {
    pub(crate) hub: &'e Hub,
    pub(crate) identity: &'e Arc<Identity>,
    pub(crate) terms: &'e ConnectionTerms,
    /// The limits announced in the CONNACK.
    pub(crate) limits: &'e ServerOptions,
    pub(crate) will: Option<&'e SessionWill>,
    pub(crate) greeting: ConnAckOptions<'e>,
    /// How many unacknowledged messages the client wants from each queue, if it specified a number.
    pub(crate) prefetch: Option<u32>,
    /// Arrival order of the connection and its CONNECT.
    pub(crate) arrival: &'e ConnectionArrival,
    /// True if the client has sent more than the CONNECT.
    pub(crate) has_more: bool,
}

/// Waits until the runtime has polled the sockets and every ready task has had a turn.
async fn let_others_run() {
    tokio::task::yield_now().await;
    // The runtime can resume a yielded task ahead of the others. A task that wakes itself is queued behind them.
    let mut has_yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Outcome of one attempt to open a session.
enum OpenAttempt {
    Opened,
    /// The session has ended or is about to, so it must be looked up again.
    Again,
    /// Another connection currently holds the session.
    Held,
    /// The session belongs to another user.
    OwnedByOtherUser,
    Overtaken(Vec<u8>),
    /// The session can be opened once this commit is durable.
    Stored(CommitId),
    /// A new session can be opened once this commit, which removes the previous one, is durable.
    Ended(CommitId),
}

/// A guard that registers a connection as waiting for a session.
struct SessionWaiter<'c> {
    session: &'c SharedSession,
    accepted: u64,
}

impl<'c> SessionWaiter<'c> {
    fn new(session: &'c SharedSession, accepted: u64) -> Self {
        session.lock().connections.add_waiting(accepted);
        session.changed.notify_waiters(); // older connections give up
        Self { session, accepted }
    }
}

impl Drop for SessionWaiter<'_> {
    fn drop(&mut self) {
        self.session.lock().connections.remove_waiting(self.accepted);
        self.session.changed.notify_waiters();
    }
}

/// Reserves a session while a connection waits for the store. If the connection gives up, others may open the session.
struct SessionReservation<'c> {
    hub: &'c Hub,
    session: &'c Arc<SharedSession>,
    is_disarmed: bool,
}

impl Drop for SessionReservation<'_> {
    fn drop(&mut self) {
        if self.is_disarmed {
            return;
        }
        let mut state = self.session.lock();
        state.attachment = Attachment::Free;
        let is_unowned = !state.is_established() && state.connections.waiting_len() <= 1;
        state.store_terms(&self.hub.plane, Some(0)); // in place of those of this connection
        drop(state);
        if is_unowned {
            // No acknowledgement depends on the confirmation.
            let _ = end::end_session(self.hub, self.session);
        }
        self.session.changed.notify_waiters();
    }
}

impl SessionRequest<'_> {
    /// Opens the session and writes the CONNACK into its buffer.
    ///
    /// # Errors
    /// Fails if a newer connection from the client holds or has requested the session, the previous one did not release
    /// it in time, the session belongs to another user, the store rejected the session, or the broker is stopping.
    pub(crate) async fn open(&self) -> Result<Arc<SharedSession>, OpenSessionError> {
        let deadline = tokio::time::Instant::now() + RELEASE_TIMEOUT;
        loop {
            let session = self.hub.registry.get_or_create(&self.hub.settings.queue_bounds(), &self.identity.client_id);
            if self.open_existing(&session, deadline).await? {
                return Ok(session);
            }
            tokio::task::yield_now().await;
        }
    }

    /// Returns false if the session ended before it could be opened.
    async fn open_existing(
        &self,
        session: &Arc<SharedSession>,
        deadline: tokio::time::Instant,
    ) -> Result<bool, OpenSessionError> {
        if authorization::is_owned_by_other_user(self.hub, &session.lock(), self.identity) {
            return Err(OWNED_BY_OTHER_USER); // before connections that wait are affected
        }
        let _waiter = SessionWaiter::new(session, self.arrival.accepted);
        let_others_run().await; // lets simultaneous connections add their claims
        loop {
            if self.hub.shutdown.is_stopping() {
                return Err(STOPPING);
            }
            let changed = session.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable(); // no change is missed from here on
            match self.try_open(session) {
                OpenAttempt::Opened => return Ok(true),
                OpenAttempt::Again => return Ok(false),
                OpenAttempt::OwnedByOtherUser => return Err(OWNED_BY_OTHER_USER),
                OpenAttempt::Overtaken(will_action) => return Err(OpenSessionError::Overtaken(will_action)),
                OpenAttempt::Held => {
                    if tokio::time::timeout_at(deadline, changed).await.is_err() {
                        return Err(HELD);
                    }
                }
                OpenAttempt::Stored(commit) => {
                    // The session is reserved for this connection in the meantime.
                    let mut reserved = SessionReservation { hub: self.hub, session, is_disarmed: false };
                    let is_durable = self.is_durable(commit).await;
                    let state = session.lock();
                    if state.has_ended() {
                        return Ok(false); // an operator has ended the session meanwhile
                    }
                    // An existing session is opened even if the disk has failed, because its messages can
                    // still be read.
                    let is_read = state.is_established() && self.is_read_only();
                    if !is_durable && !is_read {
                        drop(state);
                        return Err(NOT_STORED);
                    }
                    if self.is_overtaken(&state) {
                        let will_action = self.accept_then_disconnect(&state);
                        drop(state);
                        return Err(OpenSessionError::Overtaken(will_action));
                    }
                    if self.has_earlier_waiter(&state) {
                        continue; // drops the reservation
                    }
                    self.attach(session, state);
                    reserved.is_disarmed = true;
                    return Ok(true);
                }
                // Until this commit is durable, a restarted broker would find the old session.
                OpenAttempt::Ended(commit) => {
                    let is_gone = self.is_durable(commit).await || self.is_read_only();
                    return if is_gone { Ok(false) } else { Err(NOT_STORED) };
                }
            }
        }
    }

    async fn is_durable(&self, commit: CommitId) -> bool {
        match self.hub.plane.storage() {
            Some(storage) => storage.store().ended(commit).await,
            None => true,
        }
    }

    fn is_read_only(&self) -> bool {
        self.hub.plane.storage().is_some_and(NodeStorage::is_read_only)
    }

    /// Returns true if a newer connection holds the session, or is requesting it while this connection has no other
    /// packets to handle.
    fn is_overtaken(&self, state: &SessionState) -> bool {
        let accepted = self.arrival.accepted;
        let is_last = !state.connections.has_later_waiting(accepted);
        let is_before_holder = state.connections.is_opened_by_newer(accepted, self.arrival.last());
        is_before_holder || !(is_last || self.has_more)
    }

    /// Returns the packets for a connection that loses its session immediately. The will is not published, because the
    /// client is still connected.
    fn accept_then_disconnect(&self, state: &SessionState) -> Vec<u8> {
        let Self { hub, terms, greeting, .. } = *self;
        let mut machine = Session::default();
        let mut packets = Vec::new();
        let is_present = state.is_established() && !terms.clean_start;
        machine.accept(commit_opening(is_present, &state.active.queue), terms, self.limits, greeting, &mut packets);
        machine.disconnect(ReasonCode::SESSION_TAKEN_OVER, None, &mut packets);
        hub.stats.counters.totals.taken_over.add(1);
        packets
    }

    /// Returns true if an earlier connection is still waiting, because its client has sent more than a CONNECT.
    fn has_earlier_waiter(&self, state: &SessionState) -> bool {
        state.connections.has_earlier_waiting(self.arrival.accepted)
    }

    fn try_open(&self, session: &Arc<SharedSession>) -> OpenAttempt {
        let Self { hub, terms, will, .. } = *self;
        let now_ms = hub.plane.clock.now_ms();
        let mut guard = session.lock();
        let state = &mut *guard;
        if state.has_ended() {
            return OpenAttempt::Again;
        }
        if authorization::is_owned_by_other_user(hub, state, self.identity) {
            return OpenAttempt::OwnedByOtherUser;
        }
        if self.is_overtaken(state) {
            return OpenAttempt::Overtaken(self.accept_then_disconnect(state));
        }
        if self.has_earlier_waiter(state) {
            return OpenAttempt::Held;
        }
        if state.is_connected() {
            state.attachment.force_close(ReasonCode::SESSION_TAKEN_OVER);
            state.attachment.wake();
            return OpenAttempt::Held;
        }
        if !state.is_free() {
            return OpenAttempt::Held;
        }
        if state.is_established()
            && (terms.clean_start
                || state.is_expired(now_ms)
                || state.permissions.is_squatted(&hub.access, self.identity))
        {
            drop(guard);
            return end::end_session(hub, session).map_or(OpenAttempt::Again, OpenAttempt::Ended);
        }
        if let Some(commit) = store_opening(&hub.plane, &hub.registry, session, state, self.identity, terms, will) {
            state.attachment = Attachment::Reserved;
            return OpenAttempt::Stored(commit);
        }
        self.attach(session, guard);
        OpenAttempt::Opened
    }

    /// Starts the connection and attaches it to the session. `guard` must be the lock under which the session was found
    /// to be free. If it were released in between, two connections could get the session, and one would never receive
    /// its CONNACK.
    fn attach(&self, session: &Arc<SharedSession>, mut guard: SessionGuard<'_>) {
        let Self { hub, identity, terms, will, greeting, arrival, .. } = *self;
        let now_ms = hub.plane.clock.now_ms();
        let state = &mut *guard;
        state.connections.begin(arrival.accepted, arrival.answered());
        let proof = commit_opening(state.is_established(), &state.active.queue);
        state.memory.join(&hub.tenants, identity, state.subscriptions.filters());
        let is_another = state.permissions.set_reader(identity);
        state.attach(Arc::clone(identity), terms, will.cloned().map(Box::new));
        state.visit = Some(LastConnection::begin(hub.plane.clock.unix_ms(), terms));
        authorization::check_subscriptions(hub, state, is_another);
        let ActiveSession { machine, outbox, .. } = &mut *state.active;
        if !machine.accept(proof, terms, self.limits, greeting, outbox) {
            state.attachment.force_close(ReasonCode::PACKET_TOO_LARGE);
        }
        state.attachment.watch_grant(&hub.plane.clock, &hub.timers, &session.client_id);
        consume::begin(hub, state, self.prefetch);
        state.pump(hub, now_ms);
        session.set_online(true);
        session.set_last_heard(now_ms);
        session.update_capacity(state);
        let connection = state.connections.current();
        let silence_ms_max = state.attachment.silence_ms_max();
        drop(guard);
        if silence_ms_max > 0 {
            let note = KeepAliveCheck { place: hub.registry.place(session), connection };
            hub.timers.watch_keep_alive(hub.plane.clock.now_ms(), note, now_ms + u64::from(silence_ms_max));
        }
        // A timer that fires before this point finds a connection and does nothing.
        hub.timers.disarm(&Timer::SessionEnd(Arc::clone(&session.client_id)));
        hub.timers.disarm(&Timer::Will(Arc::clone(&session.client_id)));
    }
}

/// Stores the changes that must be durable before the session can be opened. Returns `None` if there is nothing to wait
/// for, because the store is up to date or the session does not outlive the process.
fn store_opening(
    plane: &Plane,
    registry: &SessionRegistry,
    session: &Arc<SharedSession>,
    state: &mut SessionState,
    identity: &Identity,
    terms: &ConnectionTerms,
    will: Option<&SessionWill>,
) -> Option<CommitId> {
    let storage = plane.storage()?;
    replicas::ensure_stored(plane, registry, state);
    if state.durable.is_none() && terms.session_expiry_s == 0 {
        state.will.set_queue(will.map(|will| store_transient_will(storage, identity, will)));
        return None;
    }
    let mut is_new = false;
    if state.durable.is_none() {
        is_new = true;
        state.durable = Some(Box::new(DurableSession::define(storage, &session.client_id, Arc::downgrade(session))));
    }
    let has_will = state.will.is_some();
    let is_established = state.is_established();
    let has_new_permissions = state.permissions.reader().is_some_and(|reader| !reader.has_same_grant(identity));
    let durable = state.durable.as_mut()?;
    let has_changed = is_new
        || !is_established
        || state.lifetime.expiry_s() != terms.session_expiry_s
        || has_new_permissions
        || has_will
        || will.is_some()
        || durable.is_unsettled(storage);
    durable.put(schema::EXPIRY.into(), terms.session_expiry_s.to_le_bytes().into());
    durable.remove(schema::GONE_AT.into());
    durable.put(schema::USER.into(), schema::identity(identity).into());
    match will {
        Some(will) => durable.put(schema::WILL.into(), will.to_stored()),
        // In a cluster, the store may still hold a will that has already been published.
        None if has_will || state.replica.is_some() => durable.remove(schema::WILL.into()),
        None => {}
    }
    if has_changed {
        return Some(durable.submit(storage));
    }
    durable.note(storage);
    None
}

/// Stores the will of a session that ends with its connection, in case the process exits before the client disconnects.
/// At QoS 0 nothing waits for the commit, because none of the client's publishes can become durable before it.
fn store_transient_will(storage: &NodeStorage, identity: &Identity, will: &SessionWill) -> QueueId {
    let queue = storage.store().new_queue();
    let mut draft = Draft::default();
    draft.change(StoreChange::Define { queue, name: schema::connection_name(&identity.client_id) });
    draft.change(StoreChange::Put { queue, key: schema::USER.into(), value: schema::identity(identity).into() });
    draft.change(StoreChange::Put { queue, key: schema::WILL.into(), value: will.to_stored() });
    storage.store().note(draft);
    queue
}

/// For a session that ends with its connection, holds the CONNACK until its QoS 1 or 2 will is durable. A failed disk
/// does not cause the client to be rejected, and a hung disk does not delay it as long as another node has the will.
pub(crate) fn await_stored_will(hub: &Arc<Hub>, session: &SharedSession) {
    let mut state = session.lock();
    if !state.will.has_queue() || !state.will.get().is_some_and(SessionWill::is_at_least_once) {
        return;
    }
    let Some(commit) = hub.plane.storage().and_then(NodeStorage::flush_unless_background) else { return };
    let stored = Confirmation::of(1);
    state.attachment.add_gate([Arc::clone(&stored)]);
    let hub = Arc::clone(hub);
    primer::frontend::system::spawn(async move {
        if let Some(storage) = hub.plane.storage() {
            let has_other_nodes = hub.replication.view().others().next().is_some();
            tokio::select! {
                biased;
                _ = storage.store().ended(commit) => {}
                () = storage.hung(), if has_other_nodes => {}
            }
        }
        stored.confirm(Ok(()));
    });
}

/// Returns the proof required for CONNACK: the session's queue exists and accepts messages.
fn commit_opening(session_present: bool, queue: &Backlog<SessionItem>) -> Committed<OpenToken> {
    let mut notifier = CommitNotifier::default();
    let ack = notifier.open(OpenToken { session_present });
    notifier.record(ack, Ok(queue.confirm()));
    notifier.close(ack);
    match notifier.release() {
        Some(CommitOutcome::Committed(proof)) => proof,
        outcome => unreachable!("a closed acknowledgment with one acceptance always commits: {outcome:?}"),
    }
}
