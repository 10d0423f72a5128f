//! Sessions at a node that holds no copy of them (docs/decisions/0073).
//!
//! Such a node only numbers the messages of its publishers, and sends them to the holders. While the session is not
//! locked, it takes the small form of a [`SessionStub`]. That drops only what is left of past connections at this
//! node, so no other module has to know the form.
//!
//! The node stores the session only once it has something to store. A former holder [retires](SessionState::retire),
//! and is then like a node that has never held the session.

use std::{
    mem::take,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use parking_lot::MutexGuard;
use primer::{
    cluster::{
        NodeId, Stamp,
        replica::{ReplicaStub, exchanges::ExchangeReplica, ownership::Ownership},
    },
    face::Charge,
    journal::Change,
};
use primer_core::backlog::{Backlog, Bounds, Position};
use primer_mqtt::session::Session;

use super::{SessionState, consuming::Consuming, durable::Durable};
use crate::{
    access::Identity,
    hub::Hub,
    inspect::traffic::Traffic,
    schema::{self, ReplicaNote},
    session::{attachment::Stage, filters::Filters, party::Membership, replica::SessionReplica},
};

/// Form in which the state of a session is in memory.
#[derive(Debug)]
pub(super) enum Form {
    Whole(Box<SessionState>),
    Stub(Box<SessionStub>),
}

/// Fields of a [`SessionState`] that may differ from their defaults while it [is a stub](SessionState::is_stub).
#[derive(Debug)]
pub(super) struct SessionStub {
    bounds: Arc<Bounds>,
    next_position: Position,
    claim: Option<Box<Stamp>>,
    reader: Option<Arc<Identity>>,
    is_restricted: bool,
    session_expiry_s: u32,
    connection: u32,
    consuming: Option<Box<Consuming>>,
    subscriptions: Filters,
    subscription_bytes: usize,
    charge: Charge,
    membership: Membership,
    traffic: Traffic,
    messages: ReplicaStub,
    note: ReplicaNote,
    ownership: Ownership,
    placed: Option<(u64, NodeId)>,
    may_lack: bool,
}

/// Lock of a session, whose state is whole meanwhile.
#[derive(Debug)]
pub(crate) struct SessionGuard<'s>(MutexGuard<'s, Form>);

impl<'s> SessionGuard<'s> {
    #[inline]
    pub(super) fn new(mut form: MutexGuard<'s, Form>, client_id: &Arc<str>) -> Self {
        if let Form::Stub(stub) = &mut *form {
            *form = Form::Whole(stub.expand(client_id));
        }
        Self(form)
    }

    #[cold]
    fn shrink(&mut self) {
        if let Some(stub) = self.take_stub() {
            *self.0 = Form::Stub(stub);
        }
    }
}

impl Deref for SessionGuard<'_> {
    type Target = SessionState;

    #[inline]
    fn deref(&self) -> &SessionState {
        match &*self.0 {
            Form::Whole(state) => state,
            Form::Stub(_) => unreachable!("a locked session is whole"),
        }
    }
}

impl DerefMut for SessionGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut SessionState {
        match &mut *self.0 {
            Form::Whole(state) => state,
            Form::Stub(_) => unreachable!("a locked session is whole"),
        }
    }
}

impl Drop for SessionGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.replica.is_some() && self.is_stub() {
            self.shrink();
        }
    }
}

impl SessionStub {
    #[cold]
    fn expand(&mut self, client_id: &Arc<str>) -> Box<SessionState> {
        let mut queue = Backlog::new(Arc::clone(&self.bounds));
        queue.skip_to(self.next_position);
        queue.report_all(true);
        let mut replica = SessionReplica::new(take(&mut self.messages).into(), self.note, self.ownership.clone());
        replica.placed = self.placed;
        replica.may_lack = self.may_lack;
        Box::new(SessionState {
            stage: Stage::Established,
            ends_at_ms: u64::MAX,
            replica: Some(Box::new(replica)),
            claim: self.claim.take(),
            reader: self.reader.take(),
            is_restricted: self.is_restricted,
            session_expiry_s: self.session_expiry_s,
            connection: self.connection,
            consuming: self.consuming.take(),
            subscriptions: take(&mut self.subscriptions),
            subscription_bytes: self.subscription_bytes,
            charge: take(&mut self.charge),
            membership: take(&mut self.membership),
            traffic: take(&mut self.traffic),
            ..SessionState::new(Arc::clone(client_id), queue)
        })
    }
}

impl SessionState {
    /// Returns true if the local node knows no more about the session than its rows say.
    pub(crate) fn is_stub(&self) -> bool {
        self.durable.is_none()
            && self.is_unused()
            && self.replica.as_ref().is_some_and(|one| one.messages.is_blank() && one.exchanges.is_blank())
    }

    /// Returns true for a replica that is neither the home nor a holder, and has no message, connection or work.
    fn is_unused(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_unused())
            && self.is_established()
            && self.is_free()
            && self.contenders.waiting.is_empty()
            && self.queue.is_empty()
            && self.will.is_none()
            && self.ends_at_ms == u64::MAX
            && self.machine.in_flight() == 0
            && self.machine.received().next().is_none()
    }

    fn take_stub(&mut self) -> Option<Box<SessionStub>> {
        // All fields are named, so that a new one cannot be forgotten. Those that are dropped are empty in a stub, or
        // are about a connection.
        let Self {
            queue,
            claim,
            replica,
            reader,
            is_restricted,
            consuming,
            session_expiry_s,
            subscriptions,
            subscription_bytes,
            connection,
            charge,
            membership,
            traffic,
            client_id: _,
            machine: _,
            outbox: _,
            attachment: _,
            stage: _,
            contenders: _,
            replays: _,
            receiving: _,
            will: _,
            will_queue: _,
            will_due_ms: _,
            ends_at_ms: _,
            durable: _,
            visit: _,
            marks: _,
            ages: _,
        } = self;
        let SessionReplica {
            mut messages,
            note,
            ownership,
            placed,
            may_lack,
            is_scheduled: _,
            is_retiring: _,
            exchanges: _,
        } = *replica.take()?;
        Some(Box::new(SessionStub {
            bounds: Arc::clone(queue.bounds()),
            next_position: queue.next_position(),
            claim: claim.take(),
            reader: reader.take(),
            is_restricted: *is_restricted,
            session_expiry_s: *session_expiry_s,
            connection: *connection,
            consuming: consuming.take(),
            subscriptions: take(subscriptions),
            subscription_bytes: *subscription_bytes,
            charge: take(charge),
            membership: take(membership),
            traffic: take(traffic),
            messages: messages.take_stub(),
            note,
            ownership,
            placed,
            may_lack,
        }))
    }

    /// Returns true if the session outlives the process, in the store or in its rows.
    pub(crate) fn is_durable(&self, hub: &Hub) -> bool {
        self.durable.is_some() || self.replica.is_some() && hub.plane.journal().is_some()
    }

    /// Gives a replica its place in the store, unless it has one. Until then, a start finds the session in its rows.
    pub(crate) fn ensure_stored(&mut self, hub: &Hub) {
        let Some(replica) = self.replica.as_ref().filter(|_| self.durable.is_none()) else { return };
        let (Some(journal), Some(cluster)) = (hub.plane.journal(), hub.plane.node.cluster()) else { return };
        let Some(session) = hub.registry.get(&self.client_id) else { return };
        let gone_at_ms = replica.ownership.gone_at_ms();
        let mut durable = Durable::define(journal, &session);
        for whole in self.subscriptions.all() {
            let row = cluster.session_row(&schema::subscription_key(&self.client_id, &whole)).and_then(|(row, _)| row);
            if let Some(subscription) = row.as_ref().and_then(|row| row.get(size_of::<u64>()..)) {
                durable.put(schema::filter_key(&whole), subscription.into());
            }
        }
        self.durable = Some(Box::new(durable));
        self.store_note();
        self.store_terms(hub, gone_at_ms);
    }

    /// Makes a former holder a stub, in two calls. The first call offers the done messages and the exchanges to the
    /// holders, and a call after their receipts forgets them.
    ///
    /// While a member is away, the node keeps everything: that member may hold messages that only this node knows to be
    /// done, and the node may have to stand in again.
    pub(crate) fn retire(&mut self, hub: &Hub) {
        let is_whole = || hub.plane.node.cluster().is_some_and(primer::cluster::Cluster::is_whole);
        if !self.is_unused() || self.is_stub() || !is_whole() || !self.orphans().is_empty() {
            return;
        }
        let Some(replica) = &mut self.replica else { return };
        if !std::mem::replace(&mut replica.is_retiring, true) {
            replica.messages.offer(0);
            return self.schedule(hub);
        }
        replica.is_retiring = false;
        replica.messages = replica.messages.take_stub().into();
        replica.exchanges = ExchangeReplica::default();
        replica.note.served_ms = 0;
        self.machine = Session::default();
        if let Some((mut durable, journal)) = self.durable.take().zip(hub.plane.journal()) {
            durable.change(Change::Drop(durable.queue));
            durable.note(journal);
        }
        self.account(hub);
    }
}
