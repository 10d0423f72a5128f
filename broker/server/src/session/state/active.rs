//! Part of a session that is needed only while messages are on their way.
//!
//! Most sessions of a large site have no message, and an idle connection or none. Such a session *hibernates* while it
//! is not locked: it keeps a few numbers in place of this part. The lock builds the part again, so no other module has
//! to know.

use std::{
    collections::VecDeque,
    mem::take,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use primer_core::{
    backlog::{Backlog, Bounds, Item as _, Left, Position, Stub},
    commit::Outcome,
};
use primer_mqtt::session::{Delivery, HibernatedSession, PublishToken, Sent, Session};

use super::{replica::SmallReplica, retained_lookups::Replays};
use crate::{
    loops::Reservation,
    session::{buffers::KEPT_BYTES_MAX, delivery::Queued},
    settings::Settings,
    stats::traffic::Ages,
};

/// Messages of a session, from the queue through the protocol machine to the output.
#[derive(Debug)]
pub(crate) struct Active {
    pub(crate) machine: Session,
    pub(crate) queue: Backlog<Queued>,
    /// Encoded packets that the connection has not taken yet.
    pub(crate) outbox: Vec<u8>,
    /// Look-ups of retained messages that are not finished.
    pub(crate) replays: Replays,
    /// Numbers of bridged messages whose publishes have no outcome yet, oldest first. The inlet of a bridge has some
    /// too, without a connection.
    #[expect(clippy::box_collection, reason = "most sessions have none")]
    marks: Option<Box<VecDeque<(PublishToken, Reservation)>>>,
    /// Age of the queue; `None` if the last sweep has found no message.
    ages: Option<Box<Ages>>,
}

impl Active {
    fn new(machine: Session, queue: Backlog<Queued>) -> Self {
        Self { machine, queue, outbox: Vec::new(), replays: Replays::default(), marks: None, ages: None }
    }

    /// Writes a message at QoS 0 to the output.
    #[inline]
    pub(crate) fn send_at_most_once(&mut self, delivery: &Delivery<'_>) -> Sent {
        self.machine.send_at_most_once(delivery, &mut self.outbox)
    }

    /// Gives the queue the bounds in effect. Returns false while the queue keeps its former bounds, because the new
    /// ones would drop messages.
    pub(crate) fn follow_bounds(&mut self, settings: &Settings) -> bool {
        let bounds = &settings.queue_bounds();
        Arc::ptr_eq(self.queue.bounds(), bounds) || self.queue.set_bounds(bounds)
    }

    /// Adds the numbers of bridged messages, which count once their publishes are committed.
    pub(crate) fn add_marks(&mut self, marks: Vec<(PublishToken, Reservation)>) {
        self.marks.get_or_insert_default().extend(marks);
    }

    /// Remembers the number of a bridged message once the message is committed.
    #[inline]
    pub(crate) fn settle_mark(&mut self, outcome: &Outcome<PublishToken>) {
        let Some(marks) = &mut self.marks else { return };
        let (token, is_committed) = match outcome {
            Outcome::Committed(proof) => (proof.token(), true),
            Outcome::Refused { token, .. } => (token, false),
        };
        if let Some((_, reservation)) = marks.pop_front_if(|(first, _)| first == token).filter(|_| is_committed) {
            reservation.confirm();
        }
    }

    /// Gives up the numbers of bridged messages whose publishes will get no outcome.
    pub(super) fn forget_marks(&mut self) {
        self.marks = None;
    }

    /// Records the time for [`oldest_ms`](Self::oldest_ms).
    pub(crate) fn mark_age(&mut self, now_ms: u64) {
        if self.queue.is_empty() {
            self.ages = None;
        } else {
            self.ages.get_or_insert_default().mark(now_ms, self.queue.floor().0, self.queue.next_position().0);
        }
    }

    /// Returns a lower bound for the age of the oldest message, in milliseconds.
    pub(crate) fn oldest_ms(&self, now_ms: u64) -> Option<u64> {
        self.ages.as_ref()?.age_ms(now_ms, self.queue.floor().0)
    }

    /// Returns true if there may be messages to send.
    pub(crate) fn may_pump(&self) -> bool {
        self.queue.has_ready() || self.machine.has_resends()
    }

    /// Returns the stub of a message whose content is only in the store.
    pub(crate) fn stub_at(&self, position: Position) -> Option<Stub> {
        match self.queue.peek(position)? {
            Left::Stub(stub) => Some(stub),
            Left::Item(item) if item.message.is_some() => None,
            Left::Item(item) => Some(Stub::exact(position, item.stub()?, item.cost, item.expires_at_ms)),
        }
    }

    /// Returns the bytes charged for the queue and the output.
    #[inline]
    pub(super) fn memory(&self) -> usize {
        // Buffers of the usual size are passed on between connections, so that only the content is charged here.
        let outbox = if self.outbox.capacity() > KEPT_BYTES_MAX { self.outbox.capacity() } else { self.outbox.len() };
        self.queue.memory() + outbox
    }

    /// Returns true if hibernation would lose no message, exchange or answer.
    pub(super) fn is_empty(&self) -> bool {
        let has_messages = !self.queue.is_blank() || !self.replays.is_empty() || !self.machine.is_idle();
        // The inlet of a bridge has these without a connection.
        let has_answers = self.marks.is_some() || !self.outbox.is_empty();
        !has_messages && !has_answers
    }
}

/// Place of the [`Active`] part, to which it dereferences while the session is locked.
#[derive(Debug)]
pub(crate) struct ActiveSlot(Form);

#[derive(Debug)]
enum Form {
    Active(Box<Active>),
    Hibernated {
        bounds: Arc<Bounds>,
        next_position: Position,
        machine: HibernatedSession,
        /// Stands in for the session's replica, unless a client is connected.
        replica: Option<Box<SmallReplica>>,
    },
}

impl ActiveSlot {
    pub(super) fn new(queue: Backlog<Queued>) -> Self {
        Self(Form::Active(Box::new(Active::new(Session::default(), queue))))
    }

    /// Frees the active part, and keeps `replica` until the session wakes up.
    ///
    /// # Panics
    /// Panics if the machine has open exchanges.
    pub(super) fn hibernate(&mut self, replica: Option<SmallReplica>) {
        self.0 = Form::Hibernated {
            bounds: Arc::clone(self.queue.bounds()),
            next_position: self.queue.next_position(),
            machine: take(&mut self.machine).hibernate(),
            replica: replica.map(Box::new),
        };
    }

    /// Builds the active part again. Returns the replica that was kept.
    pub(super) fn wake_up(&mut self) -> Option<Box<SmallReplica>> {
        let Form::Hibernated { bounds, next_position, machine, replica } = &mut self.0 else { return None };
        let replica = replica.take();
        let mut queue = Backlog::new(Arc::clone(bounds));
        queue.skip_to(*next_position);
        self.0 = Form::Active(Box::new(Active::new(take(machine).into(), queue)));
        replica
    }

    #[inline]
    pub(crate) const fn is_hibernated(&self) -> bool {
        matches!(self.0, Form::Hibernated { .. })
    }
}

impl Deref for ActiveSlot {
    type Target = Active;

    #[inline]
    fn deref(&self) -> &Active {
        match &self.0 {
            Form::Active(active) => active,
            Form::Hibernated { .. } => unreachable!("a locked session is active"),
        }
    }
}

impl DerefMut for ActiveSlot {
    #[inline]
    fn deref_mut(&mut self) -> &mut Active {
        match &mut self.0 {
            Form::Active(active) => active,
            Form::Hibernated { .. } => unreachable!("a locked session is active"),
        }
    }
}
