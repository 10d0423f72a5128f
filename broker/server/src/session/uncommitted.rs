//! Tracks data moves that are part of one commit and must be reverted if it fails: replaced retained messages,
//! published wills, messages handed over by ended sessions, and the state that mapping rules keep about a publish.
//!
//! The store reverts the stored part (`Move`), and this module reverts the in-memory part. Retained message
//! replacements are recorded under the list's lock, so the list contains every uncommitted replacement for a topic.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use primer::frontend::{
    memory::Budget,
    publish::Undo,
    routing::{RetainedMessage, RetainedStore},
    storage::{CommitId, Draft, Location, NodeStorage, QueueId, StoreChange},
};
use primer_core::{
    backlog::{Stub, Stubs},
    message::Message,
    pending::{CommitQueue, ResolvedCommit},
};
use primer_mqtt::codec::packet::QoS;

use super::will::DueWill;
use crate::{
    limits::{FETCH_BYTES_MAX, LOAD_MESSAGES_MAX},
    schema::ShareRef,
};

/// Moves whose commits have not finished, in the order they began.
#[derive(Debug, Default)]
pub(crate) struct UncommittedMoves(Mutex<MoveList>);

#[derive(Debug, Default)]
pub(crate) struct MoveList {
    next: u64,
    /// Moves by ID, each with its commit's result (true if durable).
    open: BTreeMap<u64, (Option<bool>, PendingSessionMove)>,
    /// IDs of the moves whose commits have not finished.
    pending: CommitQueue<CommitId, Vec<u64>>,
}

/// A move whose commit has not finished.
#[derive(Debug)]
pub(crate) enum PendingSessionMove {
    Retained(RetainedReplacement),
    Will(DueWill),
    /// Messages handed over from an ended session's memory.
    Shared(Vec<ReassignedMessage>),
    /// Messages handed over from an ended session's stored queue.
    Leftover(ShareHandover),
    /// State that mapping rules recorded about a publish.
    Remembered(Undo),
}

/// The replacement or deletion of a retained message.
#[derive(Debug)]
pub(crate) struct RetainedReplacement {
    pub(crate) topic: Box<str>,
    /// Position of the new message; `None` for a deletion.
    pub(crate) position: Option<u64>,
    pub(crate) before: Option<RetainedMessage>,
    /// True if `before` was inherited from an earlier replacement that failed, so this move's own commit doesn't remove
    /// it.
    pub(crate) inherits: bool,
}

impl MoveList {
    pub(crate) fn add(&mut self, moved: PendingSessionMove) -> u64 {
        self.next += 1;
        self.open.insert(self.next, (None, moved));
        self.next
    }

    /// Records the results of finished commits.
    fn decide(&mut self, storage: &NodeStorage) {
        while let Some(ResolvedCommit { value: ids, result, .. }) = self.pending.take_resolved(storage) {
            for id in ids {
                if let Some((is_durable, _)) = self.open.get_mut(&id) {
                    *is_durable = Some(result.is_ok());
                }
            }
        }
    }

    /// Returns the IDs of the moves whose commits have finished.
    pub(crate) fn decided(&mut self, storage: &NodeStorage) -> Vec<u64> {
        self.decide(storage);
        self.open.iter().filter(|(_, (is_durable, _))| is_durable.is_some()).map(|(id, _)| *id).collect()
    }

    /// Takes a move whose commit has finished, along with whether that commit is durable.
    pub(crate) fn take(&mut self, id: u64) -> Option<(bool, PendingSessionMove)> {
        let (is_durable, moved) = self.open.remove(&id)?;
        Some((is_durable.unwrap_or(false), moved))
    }

    /// Puts back a move from a failed commit, to be processed later.
    pub(crate) fn postpone(&mut self, id: u64, moved: PendingSessionMove) {
        self.open.insert(id, (Some(false), moved));
    }

    /// Passes a rejected replacement's previous message on to the topic's next uncommitted replacement. Returns the
    /// rejected replacement if there is no next one.
    pub(crate) fn inherit(&mut self, refused: RetainedReplacement) -> Option<RetainedReplacement> {
        let next = self.open.values_mut().find_map(|(_, moved)| match moved {
            PendingSessionMove::Retained(next)
                if next.before_position() == refused.position && next.topic == refused.topic =>
            {
                Some(next)
            }
            _ => None,
        });
        match next {
            Some(next) => {
                next.before = refused.before;
                next.inherits = true;
                None
            }
            None => Some(refused),
        }
    }
}

impl RetainedReplacement {
    /// Completes a durable replacement by removing any inherited previous message, which the commit did not remove.
    pub(crate) fn finish_replacement(self, storage: &NodeStorage, draft: &mut Draft) {
        if let Some(kept) = self.before.and_then(|before| before.kept).filter(|_| self.inherits) {
            draft.change(kept.gone(storage.retained.id));
        }
    }

    /// Restores the previous message after its replacement was rejected. Returns the topic, unless a later message has
    /// replaced both.
    pub(crate) fn put_back(
        self,
        retained: &RetainedStore,
        budget: &Budget,
        storage: &NodeStorage,
        draft: &mut Draft,
    ) -> Option<Box<str>> {
        let Self { topic, position, before, .. } = self;
        let queue = storage.retained.id;
        if let Some(position) = position {
            // The rejected message may have reached the file anyway.
            draft.change(StoreChange::Gone { queue, position, floor: 0, at: Location::Nowhere });
        }
        match retained.put_back(budget, &topic, position, before) {
            Ok(()) => {
                tracing::warn!(topic = &*topic, "publish rejected; restored previous retained message");
                Some(topic)
            }
            Err(before) => {
                before.and_then(|before| before.kept).into_iter().for_each(|kept| draft.change(kept.gone(queue)));
                None
            }
        }
    }

    fn before_position(&self) -> Option<u64> {
        self.before.as_ref()?.kept.as_ref().map(|kept| kept.position)
    }
}

impl UncommittedMoves {
    /// Locks the moves. A retained message is changed and the change recorded under this one lock.
    pub(crate) fn lock(&self) -> parking_lot::MutexGuard<'_, MoveList> {
        self.0.lock()
    }

    /// Returns true if there are no open moves.
    #[cfg(test)]
    pub(crate) fn is_settled(&self) -> bool {
        self.0.lock().open.is_empty()
    }

    /// Associates the moves in a submitted batch with their commit. Returns true if one of them is a share handover,
    /// which continues when the commit finishes.
    pub(super) fn track_commit(&self, storage: &NodeStorage, moved: Vec<u64>, commit: CommitId) -> bool {
        let mut moves = self.0.lock();
        let is_leftover = |id: &u64| matches!(moves.open.get(id), Some((_, PendingSessionMove::Leftover(_))));
        let has_leftover = moved.iter().any(is_leftover);
        moves.pending.add(commit, moved);
        moves.decide(storage);
        // Durable moves no longer need an entry.
        while let Some(entry) = moves.open.first_entry()
            && let (Some(true), moved) = entry.get()
            && !moved.needs_follow_up()
        {
            entry.remove();
        }
        has_leftover
    }

    /// Reverts the state that rules recorded for publishes in failed commits, newest first. Must be called before the
    /// publishers get their responses, because the rules must treat a retried publish as new.
    pub(crate) fn roll_back_rule_state(&self, storage: &NodeStorage) {
        let mut moves = self.0.lock();
        moves.decide(storage);
        let is_refused = |pending_move: &(Option<bool>, PendingSessionMove)| {
            matches!(pending_move, (Some(false), PendingSessionMove::Remembered(_)))
        };
        let ids: Vec<u64> = moves.open.iter().rev().filter(|(_, entry)| is_refused(entry)).map(|(id, _)| *id).collect();
        for id in ids {
            if let Some((_, PendingSessionMove::Remembered(undo))) = moves.open.remove(&id) {
                undo.run();
            }
        }
    }
}

impl PendingSessionMove {
    /// Returns true if the move needs more work after its commit is durable.
    const fn needs_follow_up(&self) -> bool {
        matches!(self, Self::Leftover(_) | Self::Retained(RetainedReplacement { inherits: true, .. }))
    }
}

/// The messages in an ended session's stored queue, which are handed over to other members of their share groups.
#[derive(Debug)]
pub(crate) struct ShareHandover {
    pub(crate) queue: QueueId,
    /// Messages that have been handed over but are not yet durable at their destinations.
    pub(crate) taken: Vec<Stub>,
    pub(crate) rest: Stubs,
    /// Number of messages in `taken` that could not be handed over.
    pub(crate) undeliverable: u64,
}

impl ShareHandover {
    /// Selects the next few messages. Returns false if there are none.
    pub(crate) fn take_next(&mut self) -> bool {
        let mut bytes = 0;
        let fits = |stub: &Stub| {
            let has_capacity = bytes < FETCH_BYTES_MAX;
            bytes += stub.cost as usize;
            has_capacity
        };
        self.taken = self.rest.iter().take(LOAD_MESSAGES_MAX).take_while(fits).collect();
        for stub in &self.taken {
            self.rest.remove(stub.position);
        }
        !self.taken.is_empty()
    }
}

/// A message being handed over to another member of its share group.
#[derive(Debug)]
pub(crate) struct ReassignedMessage {
    pub(crate) message: Message,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) share: Arc<ShareRef>,
}
