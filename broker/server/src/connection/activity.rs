//! A connection's in-progress input, output and acknowledgements. An idle connection has none, and allocates no memory
//! for them (docs/design/broker.md#idle-connections).

use std::{
    collections::VecDeque,
    ops::{Deref, DerefMut},
    pin::Pin,
    sync::Arc,
    task::Waker,
};

use primer::frontend::{cluster::Confirmation, storage::CommitId};
use primer_core::{
    commit::{Accepted, PendingAck},
    pending::CommitQueue,
};
use tokio::time::Sleep;

use super::{input::InputCharges, memory::MemoryWait};
use crate::{
    auth::scram::ScramExchange,
    limits::LAST_BYTES_MAX,
    publish::{ack_collector::Acks, batch::PublishBatch},
    subscription::held_suback::HeldSuback,
};

/// A connection's work in progress.
#[derive(Debug, Default)]
pub(super) struct ConnectionActivity {
    /// Received bytes that have not been processed yet, usually the start of an incomplete packet.
    pub(super) pending: Vec<u8>,
    /// The task's [`read_waker`](super::input::read_waker), created by the first read.
    pub(super) read_waker: Option<Waker>,
    /// Output taken from the session, partly written.
    pub(super) writing: Vec<u8>,
    pub(super) written: usize,
    /// Length of the last packet in `writing` if it is written separately, or 0 otherwise.
    pub(super) last_packet_len: usize,
    /// Confirmation from other nodes that `writing` is waiting for.
    pub(super) gate: Option<Arc<Confirmation>>,
    /// True if the stream may still buffer written bytes.
    pub(super) is_unflushed: bool,
    pub(super) is_blocked: bool,
    /// Why the socket is no longer writable.
    pub(super) write_failure: Option<String>,
    pub(super) acks: Acks,
    /// Acknowledgements waiting for the store, keyed by their publishes' commit.
    pub(super) awaiting: CommitQueue<CommitId, Vec<PendingAck>>,
    /// Publishes and subscriptions waiting for other nodes, if any.
    pub(super) unconfirmed: Option<Box<PendingConfirmations>>,
    pub(super) exchange: Option<Box<ScramExchange>>,
    /// True if `pending` may hold complete packets, either received with the CONNECT or deferred in favor of other
    /// connections.
    pub(super) has_rest: bool,
    /// How many more bytes may be read once the connection must close.
    pub(super) last_bytes: usize,
    /// Timeout for the final input from a client that has reconnected or appears silent.
    pub(super) last_wait: Option<Pin<Box<Sleep>>>,
    /// Memory charges for `pending`, or `None` while every read has ended on a packet boundary.
    pub(super) charges: Option<Box<InputCharges>>,
    pub(super) memory_wait: Option<Box<MemoryWait>>,
    /// True if the most recently stored messages don't wait for a commit, because of QoS 0 or background sync.
    pub(super) is_unthrottled: bool,
}

impl ConnectionActivity {
    /// Takes the batch's publishes that are waiting for other nodes.
    #[inline]
    pub(super) fn await_nodes(&mut self, batch: &mut PublishBatch<'_>) {
        if let Some((publishes, pause)) = batch.take_unconfirmed() {
            let unconfirmed = self.unconfirmed.get_or_insert_default();
            unconfirmed.publishes.extend(publishes);
            unconfirmed.pause = pause.or(unconfirmed.pause.take());
        }
    }

    /// Pauses reading from the client until a confirmation completes.
    pub(super) fn pause_until(&mut self, confirmation: Arc<Confirmation>) {
        self.unconfirmed.get_or_insert_default().pause.get_or_insert(confirmation);
    }

    /// Holds a SUBACK until the subscriptions have reached all nodes.
    pub(super) fn hold_suback(&mut self, held: HeldSuback) {
        self.unconfirmed.get_or_insert_default().subacks.push_back(held);
    }

    /// Returns true while reading is paused because a SUBACK is pending, or a log or link is congested.
    #[inline]
    pub(super) fn is_reading_paused(&self) -> bool {
        self.unconfirmed
            .as_ref()
            .is_some_and(|unconfirmed| unconfirmed.pause.is_some() || !unconfirmed.subacks.is_empty())
    }

    /// Returns true while a SUBACK is pending. Reading is paused in the meantime so packets are answered in order.
    #[inline]
    pub(super) fn awaits_suback(&self) -> bool {
        self.unconfirmed.as_ref().is_some_and(|unconfirmed| !unconfirmed.subacks.is_empty())
    }

    /// Applies completed confirmations to the pending acknowledgements. Returns true if there were any.
    pub(super) fn apply_confirmations(&mut self) -> bool {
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

    /// Registers `waker` for the next confirmation. Returns false if one has already arrived, in which case the
    /// connection must not sleep.
    pub(super) fn may_sleep_until_confirmed(&self, waker: &Waker) -> bool {
        self.unconfirmed.as_ref().is_none_or(|unconfirmed| unconfirmed.wake_when_confirmed(waker))
    }

    /// Returns true if no work is in progress, so this activity could be replaced by a fresh one.
    pub(super) fn is_finished(&self) -> bool {
        // Destructure exhaustively so a new field cannot be overlooked.
        let Self {
            pending,
            read_waker: _,
            writing,
            written: _,
            last_packet_len: _,
            gate,
            is_unflushed,
            is_blocked,
            write_failure,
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
        let is_ending = write_failure.is_some() || *last_bytes < LAST_BYTES_MAX || last_wait.is_some();
        !(has_input || has_output || owes_answers || is_ending)
    }
}

/// Holds a connection's [`ConnectionActivity`]. It is filled throughout each turn and vacant while the connection is
/// idle.
#[derive(Debug)]
pub(super) struct ActivitySlot(Option<Box<ConnectionActivity>>);

impl ActivitySlot {
    /// Creates a filled slot. `pending` is input that has not been processed yet.
    pub(super) fn new(pending: Vec<u8>) -> Self {
        let has_rest = !pending.is_empty();
        Self(Some(Box::new(ConnectionActivity {
            pending,
            has_rest,
            last_bytes: LAST_BYTES_MAX,
            ..ConnectionActivity::default()
        })))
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
    type Target = ConnectionActivity;

    #[inline]
    fn deref(&self) -> &ConnectionActivity {
        self.0.as_ref().expect("the slot is filled during a turn")
    }
}

impl DerefMut for ActivitySlot {
    #[inline]
    fn deref_mut(&mut self) -> &mut ConnectionActivity {
        self.0.as_mut().expect("the slot is filled during a turn")
    }
}

/// Everything a connection is waiting on other nodes for, in order.
#[derive(Debug, Default)]
pub(super) struct PendingConfirmations {
    pub(super) publishes: VecDeque<(Arc<Confirmation>, PendingAck)>,
    pub(super) subacks: VecDeque<HeldSuback>,
    /// Reading is paused until this completes. It confirms either a record for a congested log or capacity on the
    /// links.
    pub(super) pause: Option<Arc<Confirmation>>,
}

impl PendingConfirmations {
    /// Registers `waker` for the first confirmation to complete. Returns false if one already has.
    fn wake_when_confirmed(&self, waker: &Waker) -> bool {
        let publish = self.publishes.front().map(|(confirmation, _)| confirmation);
        let suback = self.subacks.front().map(|held| &held.confirmation);
        publish.into_iter().chain(suback).chain(&self.pause).all(|confirmation| confirmation.wake_when_complete(waker))
    }
}
