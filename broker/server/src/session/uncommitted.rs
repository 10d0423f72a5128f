//! Moves of data within one commit, which are reverted if the commit fails: replaced retained messages, published
//! wills, messages handed on by ended sessions, and notes of mapping rules about a publish.
//!
//! The store reverts the stored part (`Move`), this module the part in memory. Replacements of retained messages are
//! recorded under the lock of the list, so that the list has every uncommitted replacement of a topic.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use primer::internal::{
    frontend::{RetainedMessage, Undo},
    storage::{Change, CommitId, Draft, Location, NodeStorage, QueueId},
};
use primer_core::{
    backlog::{Stub, Stubs},
    message::Message,
    pending::{Decided, Pending},
};
use primer_mqtt::codec::packet::QoS;

use super::{
    hub::{Hub, Plane, alarm},
    will::Due,
};
use crate::{
    limits::{FETCH_BYTES_MAX, LOAD_MESSAGES_MAX},
    schema::Share,
};

/// Moves whose commits have not ended, in the order in which they began.
#[derive(Debug, Default)]
pub(crate) struct Uncommitted(Mutex<Moves>);

#[derive(Debug, Default)]
pub(crate) struct Moves {
    next: u64,
    /// Moves by number, each with the result of its commit: true if it is durable.
    open: BTreeMap<u64, (Option<bool>, Moved)>,
    /// Numbers of the moves whose commits have not ended.
    pending: Pending<CommitId, Vec<u64>>,
}

/// A move whose commit has not ended.
#[derive(Debug)]
pub(crate) enum Moved {
    Retained(Replaced),
    Will(Due),
    /// Messages handed on from the memory of an ended session.
    Shared(Vec<HandedOn>),
    /// Messages handed on from the stored queue of an ended session.
    Leftover(Handover),
    /// Notes of mapping rules about a publish.
    Remembered(Undo),
}

/// Replacement or deletion of a retained message.
#[derive(Debug)]
pub(crate) struct Replaced {
    pub(crate) topic: Box<str>,
    /// Position of the new message; `None` for a deletion.
    pub(crate) position: Option<u64>,
    pub(crate) before: Option<RetainedMessage>,
    /// True if `before` comes from an earlier replacement that failed, so that the own commit does not remove `before`.
    pub(crate) inherits: bool,
}

impl Moves {
    pub(crate) fn add(&mut self, moved: Moved) -> u64 {
        self.next += 1;
        self.open.insert(self.next, (None, moved));
        self.next
    }

    /// Records the results of commits that have ended.
    fn decide(&mut self, storage: &NodeStorage) {
        while let Some(Decided { value: ids, result, .. }) = self.pending.take_decided(storage) {
            for id in ids {
                if let Some((is_durable, _)) = self.open.get_mut(&id) {
                    *is_durable = Some(result.is_ok());
                }
            }
        }
    }

    /// Returns the numbers of the moves whose commits have ended.
    pub(crate) fn decided(&mut self, storage: &NodeStorage) -> Vec<u64> {
        self.decide(storage);
        self.open.iter().filter(|(_, (is_durable, _))| is_durable.is_some()).map(|(id, _)| *id).collect()
    }

    /// Takes a move whose commit has ended. Returns true with it if the commit is durable.
    pub(crate) fn take(&mut self, id: u64) -> Option<(bool, Moved)> {
        let (is_durable, moved) = self.open.remove(&id)?;
        Some((is_durable.unwrap_or(false), moved))
    }

    /// Puts back a move of a failed commit, which is processed later.
    pub(crate) fn postpone(&mut self, id: u64, moved: Moved) {
        self.open.insert(id, (Some(false), moved));
    }

    /// Passes the previous message of a refused replacement to the next uncommitted replacement of the topic. Returns
    /// the refused replacement if there is no next replacement.
    pub(crate) fn inherit(&mut self, refused: Replaced) -> Option<Replaced> {
        let next = self.open.values_mut().find_map(|(_, moved)| match moved {
            Moved::Retained(next) if next.before_position() == refused.position && next.topic == refused.topic => {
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

impl Replaced {
    /// Completes a durable replacement: removes an inherited previous message, which the commit did not remove.
    pub(crate) fn let_go(self, storage: &NodeStorage, draft: &mut Draft) {
        if let Some(kept) = self.before.and_then(|before| before.kept).filter(|_| self.inherits) {
            draft.change(kept.gone(storage.retained.id));
        }
    }

    /// Restores the previous message after its replacement was refused. Returns the topic, unless a later message has
    /// replaced both.
    pub(crate) fn put_back(self, plane: &Plane, storage: &NodeStorage, draft: &mut Draft) -> Option<Box<str>> {
        let Self { topic, position, before, .. } = self;
        let queue = storage.retained.id;
        if let Some(position) = position {
            // The refused message may be in the file nevertheless.
            draft.change(Change::Gone { queue, position, floor: 0, at: Location::Nowhere });
        }
        match plane.retained.put_back(&plane.budget, &topic, position, before) {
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

impl Uncommitted {
    /// Locks the moves. A change of a retained message and its record are made under one lock.
    pub(crate) fn lock(&self) -> parking_lot::MutexGuard<'_, Moves> {
        self.0.lock()
    }

    /// Returns true if there are no open moves.
    #[cfg(test)]
    pub(crate) fn is_settled(&self) -> bool {
        self.0.lock().open.is_empty()
    }

    /// Records the commit of the moves in a submitted batch.
    pub(crate) fn handed_over(&self, hub: &Hub, storage: &NodeStorage, moved: Vec<u64>, commit: CommitId) {
        let mut moves = self.0.lock();
        let is_leftover = |id: &u64| matches!(moves.open.get(id), Some((_, Moved::Leftover(_))));
        let has_leftover = moved.iter().any(is_leftover);
        moves.pending.add(commit, moved);
        moves.decide(storage);
        // Durable moves need no entry any more.
        while let Some(entry) = moves.open.first_entry()
            && let (Some(true), moved) = entry.get()
            && !moved.goes_on()
        {
            entry.remove();
        }
        drop(moves);
        if has_leftover && hub.me().is_none_or(|hub| !storage.store().wake_when(commit, &alarm(&hub))) {
            hub.timers.wake_housekeeper();
        }
    }

    /// Reverts the notes of rules about the publishes of failed commits, the newest first. Must be called before the
    /// publishers get their answers: the rules have to treat a repeated publish as new.
    pub(crate) fn take_back_remembered(&self, storage: &NodeStorage) {
        let mut moves = self.0.lock();
        moves.decide(storage);
        let is_refused = |one: &(Option<bool>, Moved)| matches!(one, (Some(false), Moved::Remembered(_)));
        let ids: Vec<u64> = moves.open.iter().rev().filter(|(_, one)| is_refused(one)).map(|(id, _)| *id).collect();
        for id in ids {
            if let Some((_, Moved::Remembered(undo))) = moves.open.remove(&id) {
                undo.run();
            }
        }
    }
}

impl Moved {
    /// Returns true if the move needs more work after its commit is durable.
    const fn goes_on(&self) -> bool {
        matches!(self, Self::Leftover(_) | Self::Retained(Replaced { inherits: true, .. }))
    }
}

/// Messages in the stored queue of an ended session, which are handed on to other members of their share groups.
#[derive(Debug)]
pub(crate) struct Handover {
    pub(crate) queue: QueueId,
    /// Messages that were handed on and are not durable at their destinations yet.
    pub(crate) taken: Vec<Stub>,
    pub(crate) rest: Stubs,
    /// Number of messages in `taken` that could not be handed on.
    pub(crate) undeliverable: u64,
}

impl Handover {
    /// Selects the next few messages. Returns false if there are none.
    pub(crate) fn take_next(&mut self) -> bool {
        let mut bytes = 0;
        let fits = |stub: &Stub| {
            let has_room = bytes < FETCH_BYTES_MAX;
            bytes += stub.cost as usize;
            has_room
        };
        self.taken = self.rest.iter().take(LOAD_MESSAGES_MAX).take_while(fits).collect();
        for stub in &self.taken {
            self.rest.remove(stub.position);
        }
        !self.taken.is_empty()
    }
}

/// A message that is handed on to another member of its share group.
#[derive(Debug)]
pub(crate) struct HandedOn {
    pub(crate) message: Message,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) share: Arc<Share>,
}
