//! Input, output and answers that a connection has in progress. An idle connection has none, and no memory for them
//! (docs/design/broker.md#idle-connections).

use std::{
    collections::VecDeque,
    ops::{Deref, DerefMut},
    pin::Pin,
    sync::Arc,
    task::Waker,
};

use primer::internal::{cluster::Confirmation, storage::CommitId};
use primer_core::{
    commit::{Accepted, PendingAck},
    pending::Pending,
};
use tokio::time::Sleep;

use super::{input::InputCharges, memory::MemoryWait};
use crate::{
    auth::scram::Exchange,
    limits::LAST_BYTES_MAX,
    publish::{ack_collector::Acks, batch::Batch},
    subscription::held_suback::HeldSuback,
};

/// Work in progress of a connection.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// Received bytes that are not handled yet, usually the start of an incomplete packet.
    pub(super) pending: Vec<u8>,
    /// Output taken from the session, partly written.
    pub(super) writing: Vec<u8>,
    pub(super) written: usize,
    /// Length of the last packet in `writing` if that packet is written separately, and otherwise 0.
    pub(super) last_packet_len: usize,
    /// Answers of other nodes that `writing` waits for.
    pub(super) gate: Option<Arc<Confirmation>>,
    /// True if the stream may still buffer written bytes.
    pub(super) is_unflushed: bool,
    pub(super) is_blocked: bool,
    /// Reason why the socket cannot be written to any more.
    pub(super) lost_because: Option<String>,
    pub(super) acks: Acks,
    /// Acknowledgements that wait for the store, by the commit of their publishes.
    pub(super) awaiting: Pending<CommitId, Vec<PendingAck>>,
    /// Publishes and subscriptions that wait for other nodes; `None` if there are none.
    pub(super) unconfirmed: Option<Box<Unconfirmed>>,
    pub(super) exchange: Option<Box<Exchange>>,
    /// True if `pending` may have complete packets, received with the CONNECT or deferred in favour of
    /// other connections.
    pub(super) has_rest: bool,
    /// Bytes that may still be read once the connection has to end.
    pub(super) last_bytes: usize,
    /// Timer for the last input of a client that has connected again, or seems silent.
    pub(super) last_wait: Option<Pin<Box<Sleep>>>,
    /// Charges for `pending`; `None` as long as each read has ended with a whole packet.
    pub(super) charges: Option<Box<InputCharges>>,
    pub(super) memory_wait: Option<Box<MemoryWait>>,
    /// True if the last messages for the store need no commit, because of QoS 0 or background sync.
    pub(super) is_unthrottled: bool,
}

impl Activity {
    /// Takes over the publishes of a batch that wait for other nodes.
    #[inline]
    pub(super) fn await_nodes(&mut self, batch: &mut Batch<'_>) {
        if let Some((publishes, pause)) = batch.take_unconfirmed() {
            let unconfirmed = self.unconfirmed.get_or_insert_default();
            unconfirmed.publishes.extend(publishes);
            unconfirmed.pause = pause.or(unconfirmed.pause.take());
        }
    }

    /// Stops reading the client until a confirmation is complete.
    pub(super) fn pause_until(&mut self, confirmation: Arc<Confirmation>) {
        self.unconfirmed.get_or_insert_default().pause.get_or_insert(confirmation);
    }

    /// Holds a SUBACK until all nodes know the subscriptions.
    pub(super) fn hold_suback(&mut self, held: HeldSuback) {
        self.unconfirmed.get_or_insert_default().subacks.push_back(held);
    }

    /// Returns true while the client is not read, because a SUBACK waits, or a log or a link is congested.
    #[inline]
    pub(super) fn is_held_up(&self) -> bool {
        self.unconfirmed.as_ref().is_some_and(|one| one.pause.is_some() || !one.subacks.is_empty())
    }

    /// Returns true while a SUBACK waits. The client is not read meanwhile, so that its packets are answered in order.
    #[inline]
    pub(super) fn awaits_suback(&self) -> bool {
        self.unconfirmed.as_ref().is_some_and(|unconfirmed| !unconfirmed.subacks.is_empty())
    }

    /// Applies complete confirmations to the waiting acknowledgements. Returns true if there were any.
    pub(super) fn count_confirmed(&mut self) -> bool {
        let Some(unconfirmed) = &mut self.unconfirmed else { return false };
        let mut has_some = false;
        while let Some((confirmation, ack)) =
            unconfirmed.publishes.pop_front_if(|(confirmation, _)| confirmation.is_complete())
        {
            if let Some(answer) = Accepted::by(&*confirmation, ()) {
                if confirmation.is_duplicate() {
                    self.acks.mark_duplicate(ack);
                }
                self.acks.answer(ack, answer);
                has_some = true;
            }
        }
        has_some
    }

    /// Wakes the connection at its next confirmation. Returns false if a confirmation has arrived already, so that the
    /// connection must not sleep.
    pub(super) fn may_sleep_until_confirmed(&self, waker: &Waker) -> bool {
        self.unconfirmed.as_ref().is_none_or(|unconfirmed| unconfirmed.wake_when_confirmed(waker))
    }

    /// Returns true if a new activity could take the place of this one.
    pub(super) fn is_finished(&self) -> bool {
        // All fields are named, so that a new one cannot be forgotten.
        let Self {
            pending,
            writing,
            written: _,
            last_packet_len: _,
            gate,
            is_unflushed,
            is_blocked,
            lost_because,
            acks,
            awaiting,
            unconfirmed,
            exchange,
            has_rest,
            last_bytes,
            last_wait,
            charges,
            memory_wait,
            is_unthrottled: _,
        } = self;
        let is_charged = charges.as_ref().is_some_and(|charges| charges.node.bytes() > 0);
        let has_input = !pending.is_empty() || *has_rest || is_charged || memory_wait.is_some();
        let is_gated = gate.as_ref().is_some_and(|gate| !gate.is_complete());
        let has_output = !writing.is_empty() || is_gated || *is_unflushed || *is_blocked;
        let owes_answers = !acks.is_empty() || !awaiting.is_empty() || unconfirmed.is_some() || exchange.is_some();
        let is_ending = lost_because.is_some() || *last_bytes < LAST_BYTES_MAX || last_wait.is_some();
        !(has_input || has_output || owes_answers || is_ending)
    }
}

/// Place for the [`Activity`] of a connection. It is filled throughout each turn, and vacant while the connection is
/// idle.
#[derive(Debug)]
pub(super) struct ActivitySlot(Option<Box<Activity>>);

impl ActivitySlot {
    /// Creates a filled slot. `pending` is input that is not handled yet.
    pub(super) fn new(pending: Vec<u8>) -> Self {
        let has_rest = !pending.is_empty();
        Self(Some(Box::new(Activity { pending, has_rest, last_bytes: LAST_BYTES_MAX, ..Activity::default() })))
    }

    /// Drops the activity, which must be finished.
    #[cold]
    pub(super) fn vacate(&mut self) {
        assert!(self.is_finished(), "work in progress would be lost");
        self.0 = None;
    }

    /// Removes the charges for unhandled input. May be called between turns.
    pub(super) fn take_charges(&mut self) -> Option<Box<InputCharges>> {
        self.0.as_mut()?.charges.take()
    }

    pub(super) const fn is_vacant(&self) -> bool {
        self.0.is_none()
    }
}

impl Deref for ActivitySlot {
    type Target = Activity;

    #[inline]
    fn deref(&self) -> &Activity {
        self.0.as_ref().expect("the slot is filled during a turn")
    }
}

impl DerefMut for ActivitySlot {
    #[inline]
    fn deref_mut(&mut self) -> &mut Activity {
        self.0.as_mut().expect("the slot is filled during a turn")
    }
}

/// Everything of a connection that waits for other nodes, in order.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    pub(super) publishes: VecDeque<(Arc<Confirmation>, PendingAck)>,
    pub(super) subacks: VecDeque<HeldSuback>,
    /// Confirmation until which the client is not read: of a record for a congested log, or of room on the links.
    pub(super) pause: Option<Arc<Confirmation>>,
}

impl Unconfirmed {
    /// Wakes the connection when the first of its confirmations is complete. Returns false if one is complete already.
    fn wake_when_confirmed(&self, waker: &Waker) -> bool {
        let publish = self.publishes.front().map(|(confirmation, _)| confirmation);
        let suback = self.subacks.front().map(|held| &held.confirmation);
        publish.into_iter().chain(suback).chain(&self.pause).all(|confirmation| confirmation.wake_when_complete(waker))
    }
}
