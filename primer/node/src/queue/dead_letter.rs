//! Moves undeliverable messages to their dead-letter queues.
//!
//! A stored message is always in one of the two queues. Its removal from the source is a store [`Move`], which only
//! takes effect if the rest of the commit is durable. A move that fails or runs out of space is retried until it
//! succeeds. If the process exits first, the message is still in the source queue after a restart.

use std::sync::Arc;

use parking_lot::Mutex;
use primer_core::{
    commit::Refused,
    message::{Message, MessageParts, NEVER_MS},
    pending::{CommitQueue, ResolvedCommit},
    properties::{self, MessageProperty, PropertyIter},
    queue::{DeadLetterReason, GroupId, Position},
};

use super::{dead_letter_log::DeadLetterLog, effects::PushInDraft, queues::Queues, shared_queue::SharedQueue};
use crate::{
    drops::{Reason, reason_of},
    message::item::{DeadLetter, Item, PushOptions, REASON},
    store::{CommitId, Draft, Location, Move, QueueId, StoreChange},
};

/// Maximum length of a dead letter's reason, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 1_024;

/// An undeliverable message that has not reached the dead-letter queue yet.
#[derive(Debug)]
pub(crate) struct PendingDeadLetter {
    pub(crate) item: Arc<Item>,
    pub(crate) letter: DeadLetter,
    /// The consumer's reason for rejecting the message.
    pub(crate) why: Option<Box<str>>,
    /// The message's source queue and its position there.
    pub(crate) origin: Arc<SharedQueue>,
    pub(crate) position: Position,
    /// Records to delete as part of the move: the message in its source queue, and its consumer group state.
    pub(crate) leaves: Vec<(QueueId, Position)>,
    pub(crate) at: Location,
}

/// A message that leaves its queue once a pending commit completes.
#[derive(Debug)]
enum LeavingMessage {
    /// Moving to the dead-letter queue. Retried if the commit fails.
    DeadLetter(PendingDeadLetter),
    /// Moving to a user-specified queue. If the commit fails, the message is back in its source queue after a restart.
    Moved(Arc<SharedQueue>, Position),
}

/// Messages in transit to dead-letter queues or other queues.
#[derive(Debug, Default)]
pub(crate) struct PendingDeadLetters {
    leaving: Mutex<CommitQueue<CommitId, LeavingMessage>>,
    /// Messages whose move must be retried.
    failed: Mutex<Vec<PendingDeadLetter>>,
    pub(crate) log: DeadLetterLog,
}

/// Why a message is undeliverable, and which consumer group failed to process it.
pub(crate) struct DeadLetterCause {
    pub(super) group: Option<GroupId>,
    pub(super) deliveries: u32,
    pub(super) reason: DeadLetterReason,
    /// True if the message is removed from the whole queue, not just from the group.
    pub(super) is_gone: bool,
}

/// Indicates that a move needs no further work, because the message is in an in-memory queue or was deleted.
pub(crate) struct MoveFinished;

impl PendingDeadLetters {
    /// Tracks moves, each paired with true if it is part of the submitted commit.
    pub(super) fn add(&self, commit: Option<CommitId>, dead_letters: Vec<(bool, PendingDeadLetter)>) {
        for (is_begun, dead_letter) in dead_letters {
            match commit.filter(|_| is_begun) {
                Some(commit) => self.leaving.lock().add(commit, LeavingMessage::DeadLetter(dead_letter)),
                None => self.failed.lock().push(dead_letter),
            }
        }
    }

    /// Tracks a message that is moving to a user-specified queue.
    pub(crate) fn moved(&self, commit: CommitId, from: &Arc<SharedQueue>, position: Position) {
        self.leaving.lock().add(commit, LeavingMessage::Moved(Arc::clone(from), position));
    }

    /// Completes the moves whose commits are durable. Until then, each move holds its whole message in memory.
    pub(crate) fn complete(&self, queues: &Queues) {
        let Some(storage) = queues.services.storage() else { return };
        let mut failed = Vec::new();
        let mut durable = Vec::new();
        let mut leaving = self.leaving.lock();
        while let Some(ResolvedCommit { value, result, .. }) = leaving.take_resolved(storage) {
            match (value, result) {
                (LeavingMessage::DeadLetter(dead_letter), Ok(())) => {
                    durable.push((dead_letter.origin, dead_letter.position));
                }
                (LeavingMessage::DeadLetter(dead_letter), Err(_)) => failed.push(dead_letter),
                (LeavingMessage::Moved(from, position), Ok(())) => durable.push((from, position)),
                (LeavingMessage::Moved(..), Err(_)) => {}
            }
        }
        drop(leaving);
        self.failed.lock().append(&mut failed);
        durable.into_iter().for_each(|(origin, position)| origin.state.lock().release_floor(position));
    }

    /// Retries the moves that failed.
    pub(crate) fn retry_failed_moves(&self, queues: &Arc<Queues>) {
        let Some(storage) = queues.services.storage() else { return };
        let failed = std::mem::take(&mut *self.failed.lock());
        let mut draft = Draft::default();
        let now_ms = queues.services.clock.now_ms();
        let mut begun = Vec::new();
        for dead_letter in failed {
            let origin = Arc::clone(&dead_letter.origin);
            let position = dead_letter.position;
            match dead_letter.attempt(queues, now_ms, &mut draft) {
                Ok(pending_move) => begun.push(pending_move),
                Err(MoveFinished) => origin.state.lock().release_floor(position),
            }
        }
        if !draft.is_empty() || !begun.is_empty() {
            let commit = storage.store().submit(draft);
            self.add(Some(commit), begun);
        }
    }
}

impl PendingDeadLetter {
    /// Adds the move to the draft. Returns the pending move, paired with false if it must be retried.
    pub(crate) fn attempt(
        self,
        queues: &Arc<Queues>,
        now_ms: u64,
        draft: &mut Draft,
    ) -> Result<(bool, Self), MoveFinished> {
        let mut extra = self.item.extra();
        extra.id = None;
        extra.due_at = None;
        extra.dead = Some(self.letter.clone());
        let options = PushOptions { priority: self.item.priority, extra, ..PushOptions::default() };
        let message = with_reason(&self.item.message, self.why.as_deref());
        let dead = queues.registry.dead_letter_queue_for(&self.letter.queue);
        let time = Some(self.item.time_unix_ms);
        let pushed = match &dead {
            Ok(dead) => {
                let message = &message;
                let push = PushInDraft {
                    message,
                    options: &options,
                    time_unix_ms: time,
                    is_own: true,
                    is_held: false,
                    deferral: None,
                    skipped_groups: &[],
                };
                dead.push_in_draft(queues, now_ms, push, draft)
            }
            Err(_) => Err(Refused::QueueFull),
        };
        if matches!(pushed, Ok(_) | Err(Refused::QueueFull)) {
            queues.replicator.finish_move_when_replicated(
                self.origin.key.0,
                self.position.0,
                dead.ok().and_then(|dead| dead.await_copies(queues, 1)),
            );
        }
        match pushed {
            Ok(pushed) => {
                if !pushed.is_in_draft {
                    // The source queue is stored but its dead-letter queue is in memory, so the draft must delete the
                    // message.
                    leave(draft, &self.leaves, self.at.clone());
                    return Err(MoveFinished);
                }
                let ((queue, position), groups) = self.leaves.split_first().ok_or(MoveFinished)?;
                let queue = *queue;
                let position = position.0;
                let at = self.at.clone();
                draft.when_durable(Move::Gone { queue, position, at });
                for (queue, position) in groups {
                    let at = Location::Nowhere;
                    draft.when_durable(Move::Gone { queue: *queue, position: position.0, at });
                }
                Ok((true, self))
            }
            // The dead-letter queue has reached a user-defined limit.
            Err(Refused::QueueFull) => {
                queues.services.drops.add(Reason::QueueFull, 1);
                leave(draft, &self.leaves, self.at.clone());
                Err(MoveFinished)
            }
            Err(why) if queues.services.storage().is_none() => {
                queues.services.drops.add(reason_of(why), 1);
                Err(MoveFinished)
            }
            Err(_) => Ok((false, self)),
        }
    }
}

/// Returns the message as a dead letter, with its expiry removed and any earlier reason replaced.
pub(crate) fn with_reason(message: &Message, why: Option<&str>) -> Message {
    let is_reason = |property: &MessageProperty<'_>| matches!(property, MessageProperty::User(REASON, _));
    if why.is_none() && !PropertyIter::of(message.properties()).any(|property| is_reason(&property)) {
        return message.expiring_at(NEVER_MS);
    }
    let mut kept = Vec::with_capacity(message.properties().len() + 64);
    let others = PropertyIter::of(message.properties()).filter(|property| !is_reason(property));
    let why = why.map(|why| MessageProperty::User(REASON, &why[..why.floor_char_boundary(REASON_BYTES_MAX)]));
    for property in others.chain(why) {
        // The value is short enough for a property.
        let _ = properties::put(&mut kept, property);
    }
    let topic = message.topic();
    let payload = message.payload();
    Message::new(&MessageParts { topic, properties: &kept, payload, expires_at_ms: NEVER_MS })
}

/// Deletes a message that was not moved anywhere.
pub(super) fn leave(draft: &mut Draft, leaves: &[(QueueId, Position)], at: Location) {
    let mut at = crate::store::release_location(at);
    for (queue, position) in leaves {
        let location = std::mem::replace(&mut at, Location::Nowhere);
        draft.change(StoreChange::Gone { queue: *queue, position: position.0, floor: 0, at: location });
    }
}
