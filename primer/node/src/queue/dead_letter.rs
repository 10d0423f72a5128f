//! Moves of undeliverable messages from their queues to the queues of dead letters.
//!
//! A stored message is in one of the two queues at any time: its removal from the first is a [`Move`] of the store,
//! which takes effect if the rest of the commit is durable. A move that fails, or that finds no room, is repeated until
//! it succeeds. If the process ends before, the next process finds the message in the first queue.

use std::sync::Arc;

use parking_lot::Mutex;
use primer_core::{
    commit::Refused,
    message::{Message, NEVER_MS, Parts},
    pending::{Decided, Pending},
    properties::{self, Properties, Property},
    queue::{DeadLetterReason, GroupId, Position},
};

use super::{dead_letter_log::DeadLetterLog, effects::PushInDraft, queues::Queues, shared_queue::SharedQueue};
use crate::{
    drops::{Reason, reason_of},
    message::item::{DeadLetter, Item, PushOptions, REASON},
    store::{Change, CommitId, Draft, Location, Move, QueueId},
};

/// Maximum length of the reason in a dead letter, in bytes.
pub(crate) const REASON_BYTES_MAX: usize = 1_024;

/// Undeliverable message that is not in the queue of dead letters yet.
#[derive(Debug)]
pub(crate) struct PendingDeadLetter {
    pub(crate) item: Arc<Item>,
    pub(crate) letter: DeadLetter,
    /// Reason that the consumer gave for the rejection.
    pub(crate) why: Option<Box<str>>,
    /// Queue of the message, and its position there.
    pub(crate) origin: Arc<SharedQueue>,
    pub(crate) position: Position,
    /// Records to delete with the move: the message in its queue, and the state of its consumer group.
    pub(crate) leaves: Vec<(QueueId, Position)>,
    pub(crate) at: Location,
}

/// Message that leaves its queue with a pending commit.
#[derive(Debug)]
enum Leaving {
    /// To the dead letters. Repeated if the commit fails.
    DeadLetter(PendingDeadLetter),
    /// To a queue that a user has chosen. If the commit fails, the next process finds the message where it was.
    Moved(Arc<SharedQueue>, Position),
}

/// Messages on their way to the dead letters or to other queues.
#[derive(Debug, Default)]
pub(crate) struct PendingDeadLetters {
    leaving: Mutex<Pending<CommitId, Leaving>>,
    /// Messages whose move has to be repeated.
    failed: Mutex<Vec<PendingDeadLetter>>,
    /// Log lines about dead letters.
    pub(crate) log: DeadLetterLog,
}

/// Reason why a message is undeliverable, and the consumer group that could not process it.
pub(crate) struct Verdict {
    pub(super) group: Option<GroupId>,
    pub(super) deliveries: u32,
    pub(super) reason: DeadLetterReason,
    /// True if the message leaves the queue, and not only the group.
    pub(super) is_gone: bool,
}

/// Result of a move that needs no further work: the message is in a queue in memory, or deleted.
pub(crate) struct Ended;

impl PendingDeadLetters {
    /// Adds moves, each with true if it is part of the submitted commit.
    pub(super) fn add(&self, commit: Option<CommitId>, dead_letters: Vec<(bool, PendingDeadLetter)>) {
        for (is_begun, dead_letter) in dead_letters {
            match commit.filter(|_| is_begun) {
                Some(commit) => self.leaving.lock().add(commit, Leaving::DeadLetter(dead_letter)),
                None => self.failed.lock().push(dead_letter),
            }
        }
    }

    /// Adds a message that leaves its queue for a queue that a user has chosen.
    pub(crate) fn moved(&self, commit: CommitId, from: &Arc<SharedQueue>, position: Position) {
        self.leaving.lock().add(commit, Leaving::Moved(Arc::clone(from), position));
    }

    /// Completes the moves whose commits are durable. Until then, each move holds its whole message in memory.
    pub(crate) fn complete(&self, queues: &Queues) {
        let Some(storage) = queues.services.storage() else { return };
        let mut failed = Vec::new();
        let mut sure = Vec::new();
        let mut leaving = self.leaving.lock();
        while let Some(Decided { value, result, .. }) = leaving.take_decided(storage) {
            match (value, result) {
                (Leaving::DeadLetter(dead_letter), Ok(())) => sure.push((dead_letter.origin, dead_letter.position)),
                (Leaving::DeadLetter(dead_letter), Err(_)) => failed.push(dead_letter),
                (Leaving::Moved(from, position), Ok(())) => sure.push((from, position)),
                (Leaving::Moved(..), Err(_)) => {}
            }
        }
        drop(leaving);
        self.failed.lock().append(&mut failed);
        sure.into_iter().for_each(|(origin, position)| origin.state.lock().let_go_of_floor(position));
    }

    /// Repeats the moves that have failed.
    pub(crate) fn repeat_failed(&self, queues: &Arc<Queues>) {
        let Some(storage) = queues.services.storage() else { return };
        let failed = std::mem::take(&mut *self.failed.lock());
        let mut draft = Draft::default();
        let now_ms = queues.services.clock.now_ms();
        let mut begun = Vec::new();
        for dead_letter in failed {
            let origin = Arc::clone(&dead_letter.origin);
            let position = dead_letter.position;
            match dead_letter.attempt(queues, now_ms, &mut draft) {
                Ok(unsure) => begun.push(unsure),
                Err(Ended) => origin.state.lock().let_go_of_floor(position),
            }
        }
        if !draft.is_empty() || !begun.is_empty() {
            let commit = storage.store().submit(draft);
            self.add(Some(commit), begun);
        }
    }
}

impl PendingDeadLetter {
    /// Adds the move to the draft. Returns the pending move, with false if it has to be repeated.
    pub(crate) fn attempt(self, queues: &Arc<Queues>, now_ms: u64, draft: &mut Draft) -> Result<(bool, Self), Ended> {
        let mut extra = self.item.extra();
        extra.id = None;
        extra.due_at = None;
        extra.dead = Some(self.letter.clone());
        let options = PushOptions { priority: self.item.priority, extra, ..PushOptions::default() };
        let message = with_reason(&self.item.message, self.why.as_deref());
        let dead = queues.registry.dead_letters_of(&self.letter.queue);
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
            queues.replicator.end_moved(
                self.origin.key.0,
                self.position.0,
                dead.ok().and_then(|dead| dead.await_copies(queues, 1)),
            );
        }
        match pushed {
            Ok(pushed) => {
                if !pushed.is_kept {
                    // The dead letters of a stored queue are in memory: the draft has to delete the message.
                    leave(draft, &self.leaves, self.at.clone());
                    return Err(Ended);
                }
                let ((queue, position), groups) = self.leaves.split_first().ok_or(Ended)?;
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
            // The user has defined a limit for the dead letters, and they are full.
            Err(Refused::QueueFull) => {
                queues.services.drops.add(Reason::QueueFull, 1);
                leave(draft, &self.leaves, self.at.clone());
                Err(Ended)
            }
            Err(why) if queues.services.storage().is_none() => {
                queues.services.drops.add(reason_of(why), 1);
                Err(Ended)
            }
            Err(_) => Ok((false, self)),
        }
    }
}

/// Returns the message for the dead letters: without an expiry, and with the new reason instead of an earlier one.
pub(crate) fn with_reason(message: &Message, why: Option<&str>) -> Message {
    let is_reason = |property: &Property<'_>| matches!(property, Property::User(REASON, _));
    if why.is_none() && !Properties::of(message.properties()).any(|property| is_reason(&property)) {
        return message.expiring_at(NEVER_MS);
    }
    let mut kept = Vec::with_capacity(message.properties().len() + 64);
    let others = Properties::of(message.properties()).filter(|property| !is_reason(property));
    let why = why.map(|why| Property::User(REASON, &why[..why.floor_char_boundary(REASON_BYTES_MAX)]));
    for property in others.chain(why) {
        // The value is short enough for a property.
        let _ = properties::put(&mut kept, property);
    }
    let topic = message.topic();
    let payload = message.payload();
    Message::new(&Parts { topic, properties: &kept, payload, expires_at_ms: NEVER_MS })
}

/// Deletes a message that was not moved anywhere.
pub(super) fn leave(draft: &mut Draft, leaves: &[(QueueId, Position)], at: Location) {
    let mut at = crate::store::done_with(at);
    for (queue, position) in leaves {
        let its = std::mem::replace(&mut at, Location::Nowhere);
        draft.change(Change::Gone { queue: *queue, position: position.0, floor: 0, at: its });
    }
}
