//! Small forms of a session while it is not locked (docs/decisions/0073 and 0086).
//!
//! Most sessions of a large site have no message, and an idle connection or none. Their locks expand them and shrink
//! them again, so no other module has to know the forms.

use std::{
    mem::{replace, take},
    ops::{Deref, DerefMut},
    sync::Arc,
};

use parking_lot::MutexGuard;
use primer::{cluster::Stamp, frontend::Charge, journal::QueueId};
use primer_core::backlog::{Backlog, Bounds, Position};
use primer_mqtt::session::HibernatedSession;

use super::{SessionState, consuming::Consuming, durable::Durable};
use crate::{
    access::Identity,
    inspect::traffic::{Traffic, Visit},
    session::{
        attachment::{Attachment, Stage},
        filters::Filters,
        party::Membership,
        replica::{SessionReplica, SmallReplica},
        will::Will,
    },
};

/// Form in which the state of a session is in memory.
#[derive(Debug)]
pub(super) enum Form {
    Whole(Box<SessionState>),
    Idle(Box<IdleSession>),
    Hibernated(Box<Hibernated>),
    Stub(Box<SessionStub>),
}

impl Form {
    #[cold]
    fn expand(&mut self, client_id: &Arc<str>) {
        match self {
            Self::Whole(_) => {}
            Self::Idle(idle) => *self = Self::Whole(idle.expand(client_id)),
            Self::Hibernated(hibernated) => *self = Self::Whole(hibernated.expand(client_id)),
            Self::Stub(stub) => *self = Self::Whole(stub.expand(client_id)),
        }
    }
}

/// Fields of a [`SessionState`] that every form has.
#[derive(Debug)]
struct Essentials {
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
}

/// Fields that a session without messages keeps, with or without a connection.
#[derive(Debug)]
struct EmptySession {
    essentials: Essentials,
    machine: HibernatedSession,
    durable: Option<Box<Durable>>,
    visit: Option<Visit>,
    /// Places of the last connection among the [`contenders`](SessionState::contenders).
    accepted: u64,
    answered: u64,
}

/// Session without a message, whose connection is idle.
#[derive(Debug)]
pub(super) struct IdleSession {
    empty: EmptySession,
    attachment: Attachment,
    replica: Option<Box<SessionReplica>>,
    will: Option<Box<Will>>,
    will_queue: Option<QueueId>,
}

/// Session without a connection, a message or a will.
#[derive(Debug)]
pub(super) struct Hibernated {
    empty: EmptySession,
    replica: Option<Box<SmallReplica>>,
    ends_at_ms: u64,
}

/// Session that [is a stub](SessionState::is_stub). It lacks what is left of past connections at this node.
#[derive(Debug)]
pub(super) struct SessionStub {
    essentials: Essentials,
    replica: SmallReplica,
}

/// Lock of a session, whose state is whole meanwhile.
#[derive(Debug)]
pub(crate) struct SessionGuard<'s> {
    form: MutexGuard<'s, Form>,
    may_hibernate: bool,
}

impl<'s> SessionGuard<'s> {
    #[inline]
    pub(super) fn new(mut form: MutexGuard<'s, Form>, client_id: &Arc<str>) -> Self {
        if !matches!(*form, Form::Whole(_)) {
            form.expand(client_id);
        }
        Self { form, may_hibernate: true }
    }

    /// Leaves it to a later lock to let the session hibernate, because the next use is likely to come soon.
    pub(crate) const fn stay_awake(&mut self) {
        self.may_hibernate = false;
    }

    #[cold]
    #[inline(never)]
    fn shrink(&mut self) {
        let small = if self.is_free()
            && let Some(stub) = SessionStub::take(self)
        {
            Some(Form::Stub(stub))
        } else if !self.may_hibernate {
            None
        } else if self.is_free() {
            Hibernated::take(self).map(Form::Hibernated)
        } else {
            IdleSession::take(self).map(Form::Idle)
        };
        if let Some(small) = small {
            *self.form = small;
        }
    }
}

impl Deref for SessionGuard<'_> {
    type Target = SessionState;

    #[inline]
    fn deref(&self) -> &SessionState {
        match &*self.form {
            Form::Whole(state) => state,
            Form::Idle(_) | Form::Hibernated(_) | Form::Stub(_) => unreachable!("a locked session is whole"),
        }
    }
}

impl DerefMut for SessionGuard<'_> {
    #[inline]
    fn deref_mut(&mut self) -> &mut SessionState {
        match &mut *self.form {
            Form::Whole(state) => state,
            Form::Idle(_) | Form::Hibernated(_) | Form::Stub(_) => unreachable!("a locked session is whole"),
        }
    }
}

impl Drop for SessionGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.attachment.is_unused() {
            self.shrink();
        }
    }
}

impl Essentials {
    fn take(state: &mut SessionState) -> Self {
        // All fields are named, so that a new one cannot be forgotten.
        let SessionState {
            queue,
            claim,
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
            // The small forms keep these by themselves, as far as they need them.
            replica: _,
            machine: _,
            durable: _,
            ends_at_ms: _,
            visit: _,
            contenders: _,
            attachment: _,
            will: _,
            will_queue: _,
            // These are known, empty or without a meaning in a small form.
            client_id: _,
            outbox: _,
            stage: _,
            replays: _,
            receiving: _,
            will_due_ms: _,
            marks: _,
            ages: _,
        } = state;
        Self {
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
        }
    }

    fn expand(&mut self, client_id: &Arc<str>, replica: Option<Box<SessionReplica>>) -> Box<SessionState> {
        let mut queue = Backlog::new(Arc::clone(&self.bounds));
        queue.skip_to(self.next_position);
        queue.report_all(replica.is_some());
        Box::new(SessionState {
            stage: Stage::Established,
            ends_at_ms: u64::MAX,
            replica,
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

impl EmptySession {
    /// Returns true if no message, exchange or opening of the session would be lost in this form.
    fn can_hold(state: &SessionState) -> bool {
        let has_messages = !state.queue.is_blank() || !state.replays.is_empty() || !state.machine.is_idle();
        let is_opening = !state.is_established() || !state.contenders.waiting.is_empty();
        // The inlet of a bridge has these without a connection.
        let has_answers = state.marks.is_some() || !state.outbox.is_empty();
        !(has_messages || is_opening || has_answers)
    }

    fn take(state: &mut SessionState) -> Self {
        Self {
            essentials: Essentials::take(state),
            machine: take(&mut state.machine).hibernate(),
            durable: state.durable.take(),
            visit: state.visit,
            accepted: state.contenders.accepted,
            answered: state.contenders.answered,
        }
    }

    fn expand(&mut self, client_id: &Arc<str>, replica: Option<Box<SessionReplica>>) -> Box<SessionState> {
        let mut state = self.essentials.expand(client_id, replica);
        state.machine = take(&mut self.machine).into();
        state.durable = self.durable.take();
        state.visit = self.visit;
        state.contenders.accepted = self.accepted;
        state.contenders.answered = self.answered;
        state
    }
}

impl IdleSession {
    /// Takes the fields of a connected session; `None` if it has more than this form can hold.
    fn take(state: &mut SessionState) -> Option<Box<Self>> {
        if !EmptySession::can_hold(state) {
            return None;
        }
        Some(Box::new(Self {
            empty: EmptySession::take(state),
            attachment: replace(&mut state.attachment, Attachment::Free),
            replica: state.replica.take(),
            will: state.will.take(),
            will_queue: state.will_queue,
        }))
    }

    #[cold]
    fn expand(&mut self, client_id: &Arc<str>) -> Box<SessionState> {
        let mut state = self.empty.expand(client_id, self.replica.take());
        state.attachment = replace(&mut self.attachment, Attachment::Free);
        state.will = self.will.take();
        state.will_queue = self.will_queue;
        state
    }
}

impl Hibernated {
    /// Takes the fields of a free session; `None` if it has more than this form can hold.
    fn take(state: &mut SessionState) -> Option<Box<Self>> {
        let has_will = state.will.is_some() || state.will_queue.is_some();
        if has_will || !EmptySession::can_hold(state) {
            return None;
        }
        let replica = match &mut state.replica {
            Some(replica) => Some(Box::new(replica.hibernate()?)),
            None => None,
        };
        Some(Box::new(Self { empty: EmptySession::take(state), replica, ends_at_ms: state.ends_at_ms }))
    }

    #[cold]
    fn expand(&mut self, client_id: &Arc<str>) -> Box<SessionState> {
        let mut state = self.empty.expand(client_id, self.replica.as_deref_mut().map(SmallReplica::expand));
        state.ends_at_ms = self.ends_at_ms;
        state
    }
}

impl SessionStub {
    /// Takes the fields of a session; `None` if it is no stub.
    fn take(state: &mut SessionState) -> Option<Box<Self>> {
        if !state.is_stub() {
            return None;
        }
        let replica = state.replica.as_mut()?.take_stub();
        Some(Box::new(Self { essentials: Essentials::take(state), replica }))
    }

    #[cold]
    fn expand(&mut self, client_id: &Arc<str>) -> Box<SessionState> {
        self.essentials.expand(client_id, Some(self.replica.expand()))
    }
}

#[cfg(test)]
mod tests {
    use primer::frontend::SubscriberKey;
    use primer_mqtt::codec::packet::PacketId;

    use super::*;
    use crate::{
        access::Standing,
        session::{SharedSession, attachment::Connected},
    };

    fn offline_session() -> SharedSession {
        let session =
            SharedSession::new(SubscriberKey(1), "pump".into(), Backlog::new(crate::Options::default().queue));
        session.lock().stage = Stage::Established;
        session
    }

    fn is_hibernated(session: &SharedSession) -> bool {
        matches!(*session.state.lock(), Form::Hibernated(_))
    }

    #[test]
    fn an_offline_session_hibernates_in_256_bytes_and_wakes_up_as_it_was() {
        let session = offline_session();
        let mut state = session.lock();
        state.queue.skip_to(Position(7));
        state.ends_at_ms = 8;
        state.contenders.accepted = 9;
        state.contenders.answered = 10;
        state.connection = 11;
        let before = format!("{:?}", *state);
        drop(state);
        assert!(is_hibernated(&session));
        assert!(size_of::<Hibernated>() <= 256, "{} bytes", size_of::<Hibernated>());
        assert_eq!(format!("{:?}", *session.lock()), before);
    }

    fn idle_session() -> SharedSession {
        let session = offline_session();
        let identity = Identity {
            client_id: "pump".into(),
            username: None,
            peer: ([10, 0, 0, 7], 40_000).into(),
            standing: Standing::Claimed,
            is_local: false,
            is_certified: false,
            allow_anonymous: None,
            is_operator: false,
            grant: None,
            credential: Default::default(),
        };
        let mut connected = Connected::new(Arc::new(identity), 90_000);
        connected.is_idle = true;
        session.lock().attachment = Attachment::Connected(connected);
        session
    }

    #[test]
    fn the_session_of_an_idle_connection_takes_312_bytes_and_wakes_up_as_it_was() {
        let session = idle_session();
        let mut state = session.lock();
        state.queue.skip_to(Position(7));
        state.will_queue = Some(QueueId(8));
        state.contenders.accepted = 9;
        let before = format!("{:?}", *state);
        drop(state);
        assert!(matches!(*session.state.lock(), Form::Idle(_)));
        assert!(size_of::<IdleSession>() <= 312, "{} bytes", size_of::<IdleSession>());
        assert_eq!(format!("{:?}", *session.lock()), before);
    }

    #[test]
    fn output_for_an_idle_connection_stays_until_the_connection_wakes() {
        let session = idle_session();
        session.lock().outbox.push(0xD0);
        assert_eq!(session.lock().outbox, [0xD0]);
    }

    #[test]
    fn a_session_with_an_open_exchange_stays_whole() {
        let session = offline_session();
        session.lock().machine.restore_received(PacketId::new(1).unwrap(), None);
        assert!(!is_hibernated(&session));
    }
}
