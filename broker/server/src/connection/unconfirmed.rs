//! Publishes and subscriptions of a connection that wait for other nodes.

use std::{collections::VecDeque, sync::Arc, task::Waker};

use primer::internal::cluster::Confirmation;
use primer_core::commit::{Accepted, PendingAck};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

use super::Connection;
use crate::{
    limits::NODES_PATIENCE,
    publish::{batch::Batch, pipeline},
    session::{disconnect_reason::Ending, held_suback::HeldSuback},
};

/// Everything of a connection that waits for other nodes, in order.
#[derive(Debug, Default)]
pub(super) struct Unconfirmed {
    publishes: VecDeque<(Arc<Confirmation>, PendingAck)>,
    subacks: VecDeque<HeldSuback>,
    /// Confirmation until which the client is not read: of a record for a congested log, or of room on the links.
    pause: Option<Arc<Confirmation>>,
}

impl Unconfirmed {
    /// Wakes the connection when the first of its confirmations is complete. Returns false if one is complete already.
    fn wake_when_confirmed(&self, waker: &Waker) -> bool {
        let publish = self.publishes.front().map(|(confirmation, _)| confirmation);
        let suback = self.subacks.front().map(|held| &held.confirmation);
        publish.into_iter().chain(suback).chain(&self.pause).all(|confirmation| confirmation.wake_when_complete(waker))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Takes over the publishes of a batch that wait for other nodes.
    #[inline]
    pub(super) fn await_nodes(&mut self, batch: &mut Batch<'_>) {
        if let Some((publishes, pause)) = batch.take_unconfirmed() {
            let unconfirmed = self.activity.unconfirmed.get_or_insert_default();
            unconfirmed.publishes.extend(publishes);
            unconfirmed.pause = pause.or(unconfirmed.pause.take());
        }
    }

    /// Stops reading the client until a confirmation is complete.
    pub(super) fn pause_until(&mut self, confirmation: Arc<Confirmation>) {
        self.activity.unconfirmed.get_or_insert_default().pause.get_or_insert(confirmation);
    }

    /// Holds a SUBACK until all nodes know the subscriptions.
    pub(super) fn hold_suback(&mut self, held: HeldSuback) {
        self.activity.unconfirmed.get_or_insert_default().subacks.push_back(held);
    }

    /// Returns true while the client is not read, because a SUBACK waits, or a log or a link is congested.
    #[inline]
    pub(super) fn is_held_up(&self) -> bool {
        self.activity.unconfirmed.as_ref().is_some_and(|one| one.pause.is_some() || !one.subacks.is_empty())
    }

    /// Returns true while a SUBACK waits. The client is not read meanwhile, so that its packets are answered in order.
    #[inline]
    pub(super) fn awaits_suback(&self) -> bool {
        self.activity.unconfirmed.as_ref().is_some_and(|unconfirmed| !unconfirmed.subacks.is_empty())
    }

    /// Answers the publishes and subscriptions that all nodes have confirmed.
    pub(super) fn take_confirmed(&mut self) -> Result<(), Ending> {
        let has_acks = self.count_confirmed();
        let hub = Arc::clone(&self.hub);
        let mut guard = self.session.lock();
        let state = &mut *guard;
        let mut has_suback = false;
        if let Some(unconfirmed) = &mut self.activity.unconfirmed {
            while let Some(held) = unconfirmed.subacks.pop_front_if(|held| held.confirmation.is_complete()) {
                state.ensure_buffer();
                held.release(state);
                has_suback = true;
            }
            unconfirmed.pause.take_if(|pause| pause.is_complete());
            if unconfirmed.publishes.is_empty() && unconfirmed.pause.is_none() && unconfirmed.subacks.is_empty() {
                self.activity.unconfirmed = None;
            }
        }
        let mut written = Ok(());
        if has_acks {
            state.ensure_buffer();
            written = pipeline::write_acks(&hub, &mut self.activity.acks, state);
        }
        drop(guard);
        if has_acks {
            self.note_answer();
        }
        written.map_err(|violation| self.violated(&violation))?;
        if has_suback {
            self.replay_retained();
        }
        Ok(())
    }

    /// Applies complete confirmations to the waiting acknowledgements. Returns true if there were any.
    fn count_confirmed(&mut self) -> bool {
        let activity = &mut *self.activity;
        let Some(unconfirmed) = &mut activity.unconfirmed else { return false };
        let mut has_some = false;
        while let Some((confirmation, ack)) =
            unconfirmed.publishes.pop_front_if(|(confirmation, _)| confirmation.is_complete())
        {
            if let Some(answer) = Accepted::by(&*confirmation, ()) {
                if confirmation.is_duplicate() {
                    activity.acks.mark_duplicate(ack);
                }
                activity.acks.answer(ack, answer);
                has_some = true;
            }
        }
        has_some
    }

    /// Wakes the connection at its next confirmation. Returns false if a confirmation has arrived already, so that the
    /// connection must not sleep.
    pub(super) fn may_sleep_until_confirmed(&self, waker: &Waker) -> bool {
        self.activity.unconfirmed.as_ref().is_none_or(|unconfirmed| unconfirmed.wake_when_confirmed(waker))
    }

    /// Waits for the other nodes' answers to the last publishes of an ending connection, so that the next connection
    /// finds a session without open publishes.
    pub(super) async fn await_last_confirmation(&mut self) {
        let Some(unconfirmed) = &self.activity.unconfirmed else { return };
        let all: Vec<Arc<Confirmation>> =
            unconfirmed.publishes.iter().map(|(confirmation, _)| Arc::clone(confirmation)).collect();
        let all_answers = async {
            for confirmation in all {
                // The outcome is counted below.
                let _ = confirmation.wait().await;
            }
        };
        // The connection ends even if this takes longer.
        let _ = timeout(NODES_PATIENCE, all_answers).await;
        if self.count_confirmed() {
            let hub = Arc::clone(&self.hub);
            let mut guard = self.session.lock();
            // The connection is ending, so that a refusal needs no DISCONNECT.
            let _ = pipeline::write_acks(&hub, &mut self.activity.acks, &mut guard);
        }
    }
}
