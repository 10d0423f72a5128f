//! State of a session that all connections share: the session machine, the queue and the pending output,
//! under one lock.
//!
//! To deliver a message, a connection locks the session, appends the message, and takes the waker, which is called at
//! the end of the batch. The session's own connection takes the output under the same lock and writes it to the socket.
//! If the session has a waker, its connection is asleep, and the output is empty or the socket is full. Without a
//! waker, the connection is running or about to run.
//!
//! `pump` has the sending to the client, and `rights` the client's
//! permissions to read.
//!
//! Lock order: the routing table before a session. Two sessions are never locked together.

mod ages;
pub(crate) mod announcing;
pub(crate) mod consuming;
pub(crate) mod durable;
mod exchanges;
pub(crate) mod form;
mod orphans;
mod pump;
pub(crate) mod replay;
mod replicated;
mod rights;
mod stub;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    task::Waker,
};

use parking_lot::Mutex;
use primer::{
    cluster::Stamp,
    frontend::{Charge, SubscriberKey},
    journal::{self, QueueId, Whereabouts},
};
use primer_core::{
    backlog::{Backlog, Item, Stubs},
    message::Message,
};
use primer_mqtt::{
    ReasonCode,
    codec::packet::{PacketId, QoS, SubscribeOptions},
    session::{PublishToken, SESSION_NEVER_EXPIRES, Session, Terms},
};
use tokio::sync::Notify;

use crate::{
    access::Identity,
    hub::Hub,
    inspect::traffic::{Ages, Traffic, Visit},
    limits::{ANSWERS_BYTES_MAX, PUMP_BYTES_MAX, SESSION_BYTES, UNACCOUNTED_BYTES_MAX},
    loops::Claim,
    schema::{self, Share},
    session::{
        attachment::{Attachment, Connected, Contenders, Stage},
        buffers::{self, KEPT_BYTES_MAX},
        delivery::Queued,
        filters::Filters,
        keep_alive,
        lease::Leaving,
        party::Membership,
        replays::Replays,
        replica::SessionReplica,
        state::{
            consuming::Consuming,
            durable::Durable,
            form::{Form, SessionGuard},
        },
        will::{StoredWill, Will},
    },
};

/// Session, shared by its connection and all connections that deliver to it.
#[derive(Debug)]
pub(crate) struct SharedSession {
    pub(crate) key: SubscriberKey,
    pub(crate) client_id: Arc<str>,
    /// Notified when connections that wait for the session have to check its state again.
    pub(crate) changed: Notify,
    /// True while a client is connected. Can be read without the lock, and may be outdated then.
    is_online: AtomicBool,
    /// Number of messages that the session could send immediately at the last update: with QoS 0, and with QoS 1 and 2.
    /// Share groups select members by these numbers, without the lock.
    room: [AtomicU32; 2],
    /// Time of the last input from the client, in the node's milliseconds.
    heard_at_ms: AtomicU64,
    state: Mutex<Form>,
}

/// State of a session that its lock protects.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub(crate) client_id: Arc<str>,
    pub(crate) machine: Session,
    pub(crate) queue: Backlog<Queued>,
    /// Encoded packets that the connection has not taken yet.
    pub(crate) outbox: Vec<u8>,
    pub(crate) attachment: Attachment,
    pub(crate) stage: Stage,
    pub(crate) contenders: Contenders,
    /// Time in the cluster at which the client has last connected, at any node.
    pub(crate) claim: Option<Box<Stamp>>,
    /// Part of a persistent session in a cluster.
    pub(crate) replica: Option<Box<SessionReplica>>,
    /// Identity of the client that is connected or was connected last, also before a restart. `None` if there was none.
    reader: Option<Arc<Identity>>,
    /// True if the client may not read all messages of its subscriptions or of the queue. Each message is then checked.
    pub(crate) is_restricted: bool,
    /// Look-ups of retained messages that are not finished.
    pub(crate) replays: Replays,
    /// Packet identifier of the PUBREC that is being handled.
    pub(crate) receiving: Option<PacketId>,
    /// Subscriptions to queues; `None` if there are none.
    pub(crate) consuming: Option<Box<Consuming>>,
    pub(crate) will: Option<Box<Will>>,
    /// Queue in the store with the will, if the session ends with its connection.
    pub(crate) will_queue: Option<QueueId>,
    /// Time at which the will of a disconnected session is due.
    pub(crate) will_due_ms: u64,
    pub(crate) session_expiry_s: u32,
    /// Time at which a disconnected session expires. Has no meaning while a client is connected.
    pub(crate) ends_at_ms: u64,
    /// Stored part of the session; `None` if the session does not outlive the process, or only in its rows.
    pub(crate) durable: Option<Box<Durable>>,
    /// Filters as the client wrote them, including share prefixes.
    pub(crate) subscriptions: Filters,
    /// Bytes charged for the subscriptions.
    pub(crate) subscription_bytes: usize,
    /// Number of the current connection, so that references to earlier connections are recognized.
    pub(crate) connection: u32,
    charge: Charge,
    pub(crate) membership: Membership,
    pub(crate) traffic: Traffic,
    pub(crate) visit: Option<Visit>,
    /// Numbers of bridged messages whose publishes have no outcome yet, oldest first. The inlet of a bridge has some
    /// too, without a connection.
    #[expect(clippy::box_collection, reason = "most sessions have none")]
    pub(crate) marks: Option<Box<VecDeque<(PublishToken, Claim)>>>,
    /// Age of the queue; `None` if the last sweep has found no message.
    ages: Option<Box<Ages>>,
}

/// Entry of a subscription in the routing table.
#[derive(Debug)]
pub(crate) struct Subscription {
    pub(crate) session: Arc<SharedSession>,
    pub(crate) options: SubscribeOptions,
    pub(crate) id: Option<u32>,
    pub(crate) share: Option<Arc<Share>>,
}

/// Stored part of a session that has ended.
#[derive(Debug)]
pub(crate) struct StoredRest {
    pub(crate) durable: Box<Durable>,
    pub(crate) stubs: Stubs,
    /// True if the session was a member of a share group. Other members then get its messages.
    pub(crate) is_shared: bool,
    /// True if the will of the session is published with its end.
    pub(crate) has_will: bool,
}

impl SharedSession {
    pub(crate) fn new(key: SubscriberKey, client_id: Arc<str>, queue: Backlog<Queued>) -> Self {
        let state = Box::new(SessionState::new(Arc::clone(&client_id), queue));
        Self {
            key,
            client_id,
            changed: Notify::new(),
            is_online: AtomicBool::new(false),
            room: Default::default(),
            heard_at_ms: AtomicU64::new(0),
            state: Mutex::new(Form::Whole(state)),
        }
    }

    pub(crate) fn is_online(&self) -> bool {
        self.is_online.load(Ordering::Relaxed)
    }

    pub(crate) fn set_online(&self, is_online: bool) {
        self.is_online.store(is_online, Ordering::Relaxed);
    }

    /// Returns the number of messages that a share group may give to this session for immediate sending. The number may
    /// be outdated, and some messages may then have to wait in the queue.
    pub(crate) fn room(&self, qos: QoS) -> usize {
        let [at_most_once, at_least_once] = &self.room;
        let room = if qos == QoS::AtMostOnce { at_most_once } else { at_least_once };
        room.load(Ordering::Relaxed) as usize
    }

    /// Updates the numbers for [`Self::room`].
    pub(crate) fn note_room(&self, state: &SessionState) {
        let is_open = state.is_connected() && state.backlog() < PUMP_BYTES_MAX;
        let credit = if state.has_next() { 0 } else { state.machine.credit() };
        for (room, now) in self.room.iter().zip([if is_open { u32::MAX } else { 0 }, credit as u32]) {
            room.store(now, Ordering::Relaxed);
        }
    }

    pub(crate) fn heard_at_ms(&self) -> u64 {
        self.heard_at_ms.load(Ordering::Relaxed)
    }

    pub(crate) fn set_heard(&self, at_ms: u64) {
        self.heard_at_ms.store(at_ms, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn lock(&self) -> SessionGuard<'_> {
        SessionGuard::new(self.state.lock(), &self.client_id)
    }

    /// Waits until `is_so` returns true. The state is checked whenever `changed` is notified.
    pub(crate) async fn until(&self, is_so: impl Fn(&SessionState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_so(&self.lock()) {
                return;
            }
            changed.await;
        }
    }
}

impl SessionState {
    fn new(client_id: Arc<str>, queue: Backlog<Queued>) -> Self {
        Self {
            client_id,
            machine: Session::default(),
            queue,
            outbox: Vec::new(),
            attachment: Attachment::Free,
            stage: Stage::New,
            contenders: Contenders::default(),
            claim: None,
            replica: None,
            reader: None,
            is_restricted: false,
            replays: Replays::default(),
            receiving: None,
            consuming: None,
            will: None,
            will_queue: None,
            will_due_ms: 0,
            session_expiry_s: 0,
            ends_at_ms: 0,
            durable: None,
            subscriptions: Filters::default(),
            subscription_bytes: 0,
            connection: 0,
            charge: Charge::default(),
            membership: Membership::default(),
            traffic: Traffic::default(),
            visit: None,
            marks: None,
            ages: None,
        }
    }

    /// Provides a buffer for output. A connection whose socket is full gets none, because it might hold the
    /// buffer for long.
    pub(crate) fn ensure_buffer(&mut self) {
        if self.outbox.capacity() == 0 && self.attachment.connected().is_some_and(|connected| !connected.is_blocked) {
            self.outbox = buffers::take();
        }
    }

    /// Accounts for new output. Moves the waker of a sleeping connection to `wakers`, so that the connection is woken
    /// once, at the end of the batch.
    pub(crate) fn touch(&mut self, hub: &Hub, wakers: &mut Vec<Waker>) {
        // A connection with a full socket is woken by the socket.
        let can_act = |connected: &&mut Connected| !connected.is_blocked || connected.close.is_some();
        let Some(connected) = self.attachment.connected_mut().filter(can_act) else { return self.account(hub) };
        if let Some(waker) = connected.waker.take() {
            self.account(hub);
            wakers.push(waker);
        } else if self.queue.memory() + self.outbox.len() > self.charge.bytes() + UNACCOUNTED_BYTES_MAX {
            self.account(hub);
        }
    }

    /// Records the bytes that the connection has taken and not written, and whether its socket is full.
    pub(crate) const fn note_unwritten(&mut self, bytes: usize, is_blocked: bool) {
        if let Some(connected) = self.attachment.connected_mut() {
            connected.unwritten = bytes;
            connected.is_blocked = is_blocked;
        }
    }

    /// Wakes the connection immediately.
    pub(crate) fn wake(&mut self) {
        if let Some(waker) = self.attachment.connected_mut().and_then(|connected| connected.waker.take()) {
            waker.wake();
        }
    }

    /// Updates the charges on the budgets of the node and of the session's party.
    pub(crate) fn account(&mut self, hub: &Hub) {
        let names = self.reader.as_ref().map_or(0, |reader| reader.bytes());
        let fixed = SESSION_BYTES
            + names
            + self.attachment.connected().map_or(0, |connected| connected.alias_bytes)
            + self.subscription_bytes
            + self.will.as_ref().map_or(0, |will| will.bytes());
        // Buffers of the usual size are passed on between connections, so that only the content is charged here.
        let outbox = if self.outbox.capacity() > KEPT_BYTES_MAX { self.outbox.capacity() } else { self.outbox.len() };
        let held = self.durable.as_ref().map_or(0, |durable| durable.held_bytes());
        let bytes = fixed
            + self.queue.memory()
            + outbox
            + self.unwritten()
            + held
            + self.replica.as_ref().map_or(0, |one| one.memory());
        self.charge.set(&hub.plane.budget, bytes);
        self.membership.set(bytes);
    }

    /// Updates the charge if the topic aliases have changed.
    pub(crate) fn account_aliases(&mut self, hub: &Hub) {
        let bytes = self.machine.alias_bytes();
        if let Some(connected) = self.attachment.connected_mut().filter(|connected| connected.alias_bytes != bytes) {
            connected.alias_bytes = bytes;
            self.account(hub);
        }
    }

    /// Returns the bytes charged to the node's budget for this session.
    pub(crate) const fn charged(&self) -> usize {
        self.charge.bytes()
    }

    /// Returns true if there is no memory for waiting messages: the node's budget is spent, or the session's party
    /// exceeds its share.
    pub(crate) fn has_no_memory(&self, hub: &Hub) -> bool {
        hub.plane.budget.is_spent() || self.membership.is_greedy(&hub.plane.budget)
    }

    /// Frees memory of a session whose party exceeds its share. Closes a connection that does not read, or else drops
    /// the oldest queued messages. Returns the number of bytes that this frees.
    pub(crate) fn let_go(&mut self, hub: &Hub) -> usize {
        if self.is_blocked() && self.attachment.close_reason().is_none() {
            tracing::warn!(
                client = &*self.client_id,
                "does not read, and its user or address has its share of the memory"
            );
            self.attachment.force_close(ReasonCode::QUOTA_EXCEEDED);
            hub.counters.totals.slow_closed.add(1);
            self.wake();
            return self.backlog();
        }
        let before = self.charge.bytes();
        if self.queue.is_compact(hub.plane.budget.limit()) {
            self.queue.chill();
        } else {
            self.queue.thin_out();
        }
        self.count_dropped(hub);
        self.account(hub);
        before.saturating_sub(self.charge.bytes())
    }

    /// Returns true if the client keeps causing answers without reading them.
    pub(crate) fn never_reads(&self, hub: &Hub) -> bool {
        self.backlog() > hub.unread_bytes_max().saturating_add(ANSWERS_BYTES_MAX)
    }

    /// Gives the queue the bounds in effect. Returns false while the queue keeps its former bounds, because the new
    /// ones would drop messages.
    pub(crate) fn follow_bounds(&mut self, hub: &Hub) -> bool {
        let bounds = &hub.queue_bounds.load();
        Arc::ptr_eq(self.queue.bounds(), bounds) || self.queue.set_bounds(bounds)
    }

    /// Returns true if the backlog has to shrink for lack of memory. Short backlogs go last, and of those the ones of
    /// connected clients.
    pub(crate) fn must_make_way(&self, hub: &Hub) -> bool {
        let budget = &hub.plane.budget;
        match self.queue.memory() - self.queue.leased_bytes() {
            0 => false,
            1..=PUMP_BYTES_MAX if self.is_connected() => self.membership.is_greedy(budget),
            1..=PUMP_BYTES_MAX => self.membership.is_nearly_greedy(budget),
            bytes => !self.queue.is_compact(budget.limit()) && self.membership.is_crowded_by(budget, bytes),
        }
    }

    /// Returns the number of bytes on their way to the client.
    pub(crate) fn backlog(&self) -> usize {
        self.outbox.len() + self.unwritten() + self.durable.as_ref().map_or(0, |durable| durable.held_bytes())
    }

    /// Returns true if retained messages may be sent now: no queued message is waiting, and the buffer has room.
    pub(crate) fn has_room_for_retained(&self) -> bool {
        let holds = self.durable.as_ref().is_some_and(|durable| durable.waits_for().is_some())
            || self.replica.as_ref().is_some_and(|replica| replica.messages.is_catching_up());
        // While the queue waits for older messages, each retained message may add to it.
        let piles_up = self.queue.has_ready() && self.queue.memory() > PUMP_BYTES_MAX;
        self.is_connected() && !holds && !piles_up && !self.has_next() && self.backlog() < PUMP_BYTES_MAX
    }

    /// Returns the reason with which the connection has to end now. If the broker is stopping, the connection stays
    /// open until the client has taken all waiting messages, or until the time for that is up.
    pub(crate) fn must_close(&self, hub: &Hub) -> Option<ReasonCode> {
        let reason = self.attachment.close_reason()?;
        let drains = reason == ReasonCode::SERVER_SHUTTING_DOWN && !hub.is_cutting();
        let is_at_work = || self.consuming.as_ref().is_some_and(|consuming| consuming.leases.awaits_answer());
        let waits = self.has_next() || self.backlog() > 0 || self.machine.in_flight() > 0 || is_at_work();
        let stays = self.attachment.owes_answer() || drains && waits;
        (!stays).then_some(reason)
    }

    /// Returns true if no connection has the session, or is opening or releasing it.
    pub(crate) const fn is_free(&self) -> bool {
        matches!(self.attachment, Attachment::Free)
    }

    pub(crate) const fn is_connected(&self) -> bool {
        self.attachment.connected().is_some()
    }

    pub(crate) const fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// Returns true if a connection has opened the session, and the session has not ended.
    pub(crate) const fn is_established(&self) -> bool {
        matches!(self.stage, Stage::Established)
    }

    /// Returns the identity of the connected client.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        self.attachment.connected().map(|connected| &connected.identity)
    }

    /// Returns true while the socket of the connection is full.
    pub(crate) fn is_blocked(&self) -> bool {
        self.attachment.connected().is_some_and(|connected| connected.is_blocked)
    }

    /// Returns the longest permitted silence of the client in milliseconds; 0 for no limit.
    pub(crate) fn silence_ms_max(&self) -> u32 {
        self.attachment.connected().map_or(0, |connected| connected.silence_ms_max)
    }

    fn unwritten(&self) -> usize {
        self.attachment.connected().map_or(0, |connected| connected.unwritten)
    }

    /// Starts a connection.
    pub(crate) fn attach(&mut self, identity: Arc<Identity>, terms: &Terms, will: Option<Box<Will>>) {
        if let Some(durable) = &mut self.durable {
            durable.attach();
        }
        self.attachment =
            Attachment::Connected(Connected::new(identity, keep_alive::silence_ms_max(terms.keep_alive_s)));
        self.claim = None;
        self.will = will;
        self.session_expiry_s = terms.session_expiry_s;
        self.stage = Stage::Established;
        self.connection = self.connection.wrapping_add(1);
        self.outbox.clear();
    }

    /// Ends a connection. Messages in flight stay in the session, either in the store or in memory of their own.
    pub(crate) fn detach(&mut self, hub: &Hub, now_ms: u64, leaving: Leaving) {
        self.machine.detach();
        self.follow_bounds(hub); // the client may have taken enough by now
        self.marks = None;
        self.visit.iter_mut().for_each(|visit| visit.left_at_ms = hub.plane.clock.unix_ms());
        self.forget_retained_will(hub);
        self.leave_queues(hub, leaving);
        self.attachment = Attachment::Releasing { close: self.attachment.close_reason() };
        if let Some(replica) = &mut self.replica {
            replica.ownership.handle_disconnect(now_ms, 0);
            replica.messages.handle_disconnect();
        }
        self.announce_all(hub);
        self.outbox = Vec::new();
        self.ends_at_ms = match self.session_expiry_s {
            SESSION_NEVER_EXPIRES => u64::MAX,
            seconds => now_ms + u64::from(seconds) * 1000,
        };
        self.queue.for_each_leased(|item| match item.stub().filter(|_| item.is_durable()) {
            Some((sequence, len)) => {
                item.message = None;
                item.at = Whereabouts::At { sequence, len };
            }
            None => item.message = item.message.as_ref().map(Message::compact),
        });
        if let (Some(durable), Some(journal)) = (&mut self.durable, hub.plane.journal()) {
            self.queue.chill();
            durable.detach();
            let gone_at = journal.to_steady_ms(now_ms).unwrap_or(0);
            durable.put(schema::GONE_AT.into(), gone_at.to_le_bytes().into());
            durable.put(schema::EXPIRY.into(), self.session_expiry_s.to_le_bytes().into());
            durable.note(journal);
            durable.give_back();
        }
        self.account(hub);
    }

    /// Removes and returns the will, which is due, and its place in the store.
    pub(crate) fn take_will(&mut self) -> Option<(Box<Will>, StoredWill)> {
        let will = self.will.take()?;
        let place = match (&self.durable, self.will_queue.take()) {
            (Some(durable), _) => StoredWill::Will(durable.queue),
            (None, Some(queue)) => StoredWill::Session(queue),
            (None, None) => StoredWill::Nothing,
        };
        Some((will, place))
    }

    /// Returns true if the session has expired.
    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        !self.is_connected()
            && self.is_established()
            && self.session_expiry_s != SESSION_NEVER_EXPIRES
            && now_ms >= self.ends_at_ms
    }

    /// Ends the session. Returns the queued messages that were in memory, and the stored part, which
    /// [`handover::end`](super::handover::end) removes from the store.
    pub(crate) fn end(&mut self, hub: &Hub) -> (Vec<Queued>, Option<StoredRest>) {
        let mut rest = None;
        self.stage = Stage::Ended;
        self.announce_all(hub);
        self.stop_replicating();
        self.machine.clear();
        self.replays.clear();
        self.consuming = None;
        let (stubs, newer) = self.queue.drain_stored();
        let mut left: Vec<Queued> = self.queue.drain().collect();
        if let Some(durable) = self.durable.take() {
            left.extend(newer);
            left.iter().for_each(|item| journal::release(&item.at));
            let is_shared = self.subscriptions.any(|filter| filter.starts_with("$share/"));
            rest = Some(StoredRest { durable, stubs, is_shared, has_will: self.will.is_some() });
        }
        self.outbox = Vec::new();
        self.charge.set(&hub.plane.budget, 0);
        self.membership.set(0);
        (left, rest)
    }
}
