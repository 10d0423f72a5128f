//! The part of a session that is only needed while it has messages to deliver.
//!
//! Most sessions at a large site have no messages, and either an idle connection or none. Such a session *hibernates*
//! while it is unlocked, keeping just a few numbers instead of this part. Locking it rebuilds the part, so no other
//! module needs to know.

use std::{
    collections::VecDeque,
    mem::take,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use primer_core::{
    backlog::{Backlog, BacklogBounds, BacklogItem as _, ItemOrStub, Position, Stub},
    commit::CommitOutcome,
};
use primer_mqtt::session::{HibernatedSession, OutboundMessage, PublishToken, SendOutcome, Session};

use super::{replica::CompactReplica, retained_lookups::RetainedLookups};
use crate::{
    loops::DedupReservation,
    session::{buffers::KEPT_BYTES_MAX, delivery::SessionItem},
    settings::BrokerSettings,
    stats::traffic::AgeMarks,
};

/// A session's messages, from the queue through the protocol state machine to the output.
#[derive(Debug)]
pub(crate) struct ActiveSession {
    pub(crate) machine: Session,
    pub(crate) queue: Backlog<SessionItem>,
    /// Encoded packets that the connection has not taken yet.
    pub(crate) outbox: Vec<u8>,
    /// Retained message lookups in progress.
    pub(crate) replays: RetainedLookups,
    /// Reservations for bridged messages whose publishes have no outcome yet, oldest first. A bridge's inlet has these
    /// too, despite having no connection.
    #[expect(clippy::box_collection, reason = "most sessions have none")]
    marks: Option<Box<VecDeque<(PublishToken, DedupReservation)>>>,
    /// Tracks the queue's age. `None` if the last sweep found it empty.
    ages: Option<Box<AgeMarks>>,
}

impl ActiveSession {
    fn new(machine: Session, queue: Backlog<SessionItem>) -> Self {
        Self { machine, queue, outbox: Vec::new(), replays: RetainedLookups::default(), marks: None, ages: None }
    }

    /// Writes a QoS 0 message to the output.
    #[inline]
    pub(crate) fn send_at_most_once(&mut self, delivery: &OutboundMessage<'_>) -> SendOutcome {
        self.machine.send_at_most_once(delivery, &mut self.outbox)
    }

    /// Applies the current limits to the queue. Returns false if it keeps its old limits because the new ones would
    /// drop messages.
    pub(crate) fn apply_queue_limits(&mut self, settings: &BrokerSettings) -> bool {
        let bounds = &settings.queue_bounds();
        Arc::ptr_eq(self.queue.bounds(), bounds) || self.queue.set_bounds(bounds)
    }

    /// Adds reservations for bridged messages, which are confirmed once their publishes are committed.
    pub(crate) fn add_marks(&mut self, marks: Vec<(PublishToken, DedupReservation)>) {
        self.marks.get_or_insert_default().extend(marks);
    }

    /// Confirms a bridged message's reservation if the message was committed.
    #[inline]
    pub(crate) fn settle_mark(&mut self, outcome: &CommitOutcome<PublishToken>) {
        let Some(marks) = &mut self.marks else { return };
        let (token, is_committed) = match outcome {
            CommitOutcome::Committed(proof) => (proof.token(), true),
            CommitOutcome::Refused { token, .. } => (token, false),
        };
        if let Some((_, reservation)) = marks.pop_front_if(|(first, _)| first == token).filter(|_| is_committed) {
            reservation.confirm();
        }
    }

    /// Releases the reservations for bridged messages whose publishes will never get an outcome.
    pub(crate) fn forget_marks(&mut self) {
        self.marks = None;
    }

    /// Records the time for [`oldest_ms`](Self::oldest_ms).
    pub(crate) fn mark_age(&mut self, now_ms: u64) {
        if self.queue.is_empty() {
            self.ages = None;
        } else {
            self.ages.get_or_insert_default().mark(
                now_ms,
                self.queue.inspect().floor().0,
                self.queue.next_position().0,
            );
        }
    }

    /// Returns a lower bound for the age of the oldest message, in milliseconds.
    pub(crate) fn oldest_ms(&self, now_ms: u64) -> Option<u64> {
        self.ages.as_ref()?.age_ms(now_ms, self.queue.inspect().floor().0)
    }

    /// Returns true if there may be messages to send.
    pub(crate) fn may_pump(&self) -> bool {
        self.queue.has_ready() || self.machine.has_resends()
    }

    /// Returns the stub for a message whose content is only in the store.
    pub(crate) fn stub_at(&self, position: Position) -> Option<Stub> {
        match self.queue.inspect().peek(position)? {
            ItemOrStub::Stub(stub) => Some(stub),
            ItemOrStub::Item(item) if item.message.is_some() => None,
            ItemOrStub::Item(item) => Some(Stub::exact(position, item.stub()?, item.cost, item.expires_at_ms)),
        }
    }

    /// Returns the bytes charged for the queue and the output.
    #[inline]
    pub(crate) fn memory(&self) -> usize {
        // Normal-sized buffers are pooled between connections, so only their content is charged here.
        let outbox = if self.outbox.capacity() > KEPT_BYTES_MAX { self.outbox.capacity() } else { self.outbox.len() };
        self.queue.inspect().memory() + outbox
    }

    /// Returns true if hibernating would not lose any message, exchange or response.
    pub(super) fn is_empty(&self) -> bool {
        let has_messages = !self.queue.inspect().is_blank() || !self.replays.is_empty() || !self.machine.is_idle();
        // A bridge's inlet has these despite having no connection.
        let has_answers = self.marks.is_some() || !self.outbox.is_empty();
        !has_messages && !has_answers
    }
}

/// Holds the [`ActiveSession`] part, and dereferences to it while the session is locked.
#[derive(Debug)]
pub(crate) struct ActiveSlot(ActiveForm);

#[derive(Debug)]
enum ActiveForm {
    Active(Box<ActiveSession>),
    Hibernated {
        bounds: Arc<BacklogBounds>,
        next_position: Position,
        machine: HibernatedSession,
        /// Stands in for the session's replica, unless a client is connected.
        replica: Option<Box<CompactReplica>>,
    },
}

impl ActiveSlot {
    pub(super) fn new(queue: Backlog<SessionItem>) -> Self {
        Self(ActiveForm::Active(Box::new(ActiveSession::new(Session::default(), queue))))
    }

    /// Frees the active part, and keeps `replica` until the session wakes up.
    ///
    /// # Panics
    /// Panics if the state machine has open exchanges.
    pub(super) fn hibernate(&mut self, replica: Option<CompactReplica>) {
        self.0 = ActiveForm::Hibernated {
            bounds: Arc::clone(self.queue.bounds()),
            next_position: self.queue.next_position(),
            machine: take(&mut self.machine).hibernate(),
            replica: replica.map(Box::new),
        };
    }

    /// Rebuilds the active part. Returns the replica that was kept.
    pub(super) fn wake_up(&mut self) -> Option<Box<CompactReplica>> {
        let ActiveForm::Hibernated { bounds, next_position, machine, replica } = &mut self.0 else { return None };
        let replica = replica.take();
        let mut queue = Backlog::new(Arc::clone(bounds));
        queue.storage().skip_to(*next_position);
        self.0 = ActiveForm::Active(Box::new(ActiveSession::new(take(machine).into(), queue)));
        replica
    }

    #[inline]
    pub(crate) const fn is_hibernated(&self) -> bool {
        matches!(self.0, ActiveForm::Hibernated { .. })
    }
}

impl Deref for ActiveSlot {
    type Target = ActiveSession;

    #[inline]
    fn deref(&self) -> &ActiveSession {
        match &self.0 {
            ActiveForm::Active(active) => active,
            ActiveForm::Hibernated { .. } => unreachable!("a locked session is active"),
        }
    }
}

impl DerefMut for ActiveSlot {
    #[inline]
    fn deref_mut(&mut self) -> &mut ActiveSession {
        match &mut self.0 {
            ActiveForm::Active(active) => active,
            ActiveForm::Hibernated { .. } => unreachable!("a locked session is active"),
        }
    }
}
