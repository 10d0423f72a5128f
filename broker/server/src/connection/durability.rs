//! Tracks a connection's publishes and acknowledgments while they wait for the store, and applies the resulting
//! backpressure.

use std::sync::Arc;

use primer::frontend::storage::{CommitId, NodeStorage};
use primer_core::{commit::Accepted, pending::ResolvedCommit};
use primer_mqtt::ReasonCode;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

use super::Connection;
use crate::{
    limits::STORE_TIMEOUT,
    publish::{ack_writer, batch::PublishBatch},
    session::{SessionState, disconnect_reason::ConnectionEnd},
    subscription::retained_replay,
};

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    /// Submits the batch to the store. Acknowledgements that depend on the commit wait in `awaiting`.
    pub(super) fn submit(&mut self, batch: &mut PublishBatch<'_>) {
        let Some((commit, acks)) = batch.submit(&self.hub) else { return };
        self.activity.is_unthrottled = acks.is_empty() || commit == CommitId::NOW;
        if !acks.is_empty() {
            self.activity.awaiting.add(commit, acks);
        }
    }

    /// Writes acknowledgements for publishes whose commits have finished, and releases the packets held for those
    /// commits.
    pub(super) fn process_durable_commits(&mut self) -> Result<(), ConnectionEnd> {
        if self.activity.awaiting.is_empty() && self.queue.is_none() {
            return Ok(());
        }
        let hub = Arc::clone(&self.hub);
        let Some(storage) = hub.plane.storage() else { return Ok(()) };
        let has_acks = self.apply_finished_commits(storage);
        if has_acks {
            self.record_response_time();
        } else if self.queue.is_none() {
            return Ok(());
        }
        let mut guard = self.session.lock();
        let state = &mut *guard;
        let settled = if has_acks {
            state.ensure_buffer();
            ack_writer::write_acks(&hub, &mut self.activity.acks, state)
        } else {
            Ok(())
        };
        let could_replay = retained_replay::can_advance(state);
        let released = match &mut state.durable {
            Some(durable) => durable.release(storage, &mut state.active.outbox),
            None => Ok(()),
        };
        let can_resume_replay = !could_replay && retained_replay::can_advance(state);
        drop(guard);
        settled.map_err(|violation| self.violated(&violation))?;
        released.map_err(|why| ConnectionEnd::by_broker(ReasonCode::IMPLEMENTATION_SPECIFIC, Some(why.to_string())))?;
        if can_resume_replay {
            self.replay_retained();
        }
        Ok(())
    }

    /// Records when the store or another node last responded.
    pub(super) fn record_response_time(&mut self) {
        if let Some(pattern) = &mut self.pattern {
            pattern.on_answer(self.hub.plane.clock.now_ms());
        }
    }

    /// Applies the results of finished commits to the pending acknowledgements. Returns true if there were any.
    fn apply_finished_commits(&mut self, storage: &NodeStorage) -> bool {
        let mut has_some = false;
        while let Some(ResolvedCommit { commit, value: acks, result }) = self.activity.awaiting.take_resolved(storage) {
            if result.is_err() {
                self.hub.uncommitted.roll_back_rule_state(storage);
            }
            for ack in acks {
                // Each publish needs its own proof. The outcome of a finished commit never changes.
                if let Some(answer) = Accepted::by(storage, commit) {
                    self.activity.acks.answer(ack, answer);
                    has_some = true;
                }
            }
        }
        has_some
    }

    /// Returns true if reading from the client must pause until the store has caught up.
    pub(super) fn is_ahead_of_store(&self) -> bool {
        let plane = &self.hub.plane;
        // An unwritten message uses memory in each of its destinations, which can add up to far more than its record.
        let lacks_memory = || plane.budget.used() > plane.budget.limit() / 2;
        !self.activity.awaiting.is_empty()
            && (lacks_memory() || plane.storage().is_some_and(|storage| storage.store().is_congested()))
    }

    /// Returns the earliest commit that the connection or its session is waiting for.
    pub(super) fn waits_for(&self, state: &SessionState) -> Option<CommitId> {
        if self.activity.awaiting.is_empty() && state.durable.is_none() {
            return None;
        }
        let mine = self.activity.awaiting.first();
        let session_commit = state.durable.as_ref().and_then(|durable| durable.first_awaited());
        mine.into_iter().chain(session_commit).min()
    }

    /// Waits for the store to finish a closing connection's last publishes, so the next connection finds none
    /// outstanding in the session.
    pub(super) async fn await_store(&mut self) {
        let hub = Arc::clone(&self.hub);
        let (Some(commit), Some(storage)) = (self.activity.awaiting.last(), hub.plane.storage()) else { return };
        // The connection closes even if the store doesn't respond.
        tokio::select! {
            biased;
            _ = timeout(STORE_TIMEOUT, storage.store().ended(commit)) => {}
            () = storage.hung() => {}
        }
        if self.apply_finished_commits(storage) {
            let mut guard = self.session.lock();
            // The connection is already closing, so a rejection needs no DISCONNECT.
            let _ = ack_writer::write_acks(&hub, &mut self.activity.acks, &mut guard);
        }
    }
}
