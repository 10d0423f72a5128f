//! Pushes that are part of a draft, and messages and deliveries that are waiting for the store.

use std::{collections::VecDeque, sync::Arc};

use primer_core::{
    commit::Refused,
    message::Message,
    queue::{ConsumerId, GroupId, Position},
};
use tokio::sync::SetOnce;

use super::{
    deferred::{Deferral, DeferredMessage},
    inbox::{ConsumerInbox, Parcel},
    queues::Queues,
};
use crate::{
    cluster::Confirmation,
    message::item::PushOptions,
    store::{CommitId, Draft, content},
};

/// A push that is part of a draft.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushInDraft<'a> {
    pub(crate) message: &'a Message,
    pub(crate) options: &'a PushOptions,
    /// Publish time in Unix milliseconds, or `None` for the current time.
    pub(crate) time_unix_ms: Option<u64>,
    /// True if the node already holds the message, so that no limit applies.
    pub(crate) is_own: bool,
    /// True if the queue must not deliver anything until the draft is submitted.
    pub(crate) is_held: bool,
    /// If set, the message may be written later instead of in the draft.
    pub(crate) deferral: Option<Deferral>,
    /// Groups that must not receive the message, because it is being returned to other groups.
    pub(crate) skipped_groups: &'a [Box<str>],
}

/// Set to true when the transaction that pushed a message commits, or to false if it rolls the push back.
pub(crate) type CommitDecision = Arc<SetOnce<bool>>;

/// Result of a push that is part of a draft.
#[derive(Debug)]
pub(crate) struct PushedInDraft {
    pub(crate) position: Position,
    /// True if the message is in the draft, and false for an in-memory queue.
    pub(crate) is_in_draft: bool,
    /// True if the queue delivers nothing until `SharedQueue::release_holds` is called.
    pub(crate) is_held: bool,
    pub(crate) is_duplicate: bool,
    /// The pending decision on the message, or on the original of a duplicate. Only a held push with an ID has one, and
    /// its transaction must call `SharedQueue::decide`.
    pub(crate) decision: Option<CommitDecision>,
}

/// An at-most-once delivery that is held until the message's removal is durable.
#[derive(Debug)]
pub(crate) struct HeldDelivery {
    pub(crate) group: GroupId,
    pub(crate) consumer: ConsumerId,
    pub(crate) inbox: Arc<ConsumerInbox>,
    pub(crate) parcel: Parcel,
}

/// Deliveries waiting for one commit and for the other nodes.
#[derive(Debug)]
pub(crate) struct HeldBatch {
    pub(crate) commit: Option<CommitId>,
    pub(crate) known: Option<Arc<Confirmation>>,
    pub(crate) held: Vec<HeldDelivery>,
}

/// Deliveries waiting for their commits.
#[derive(Debug, Default)]
pub(crate) struct HeldDeliveries {
    pub(crate) pending: VecDeque<HeldBatch>,
    /// True while a task is waiting for the first commit.
    pub(crate) is_awaited: bool,
}

/// Writes deferred messages, and confirms them to any waiting publishers after the commit.
pub(crate) fn write_deferred(queues: &Arc<Queues>, due: Vec<DeferredMessage>) {
    let Some((storage, runtime)) = queues.services.storage().zip(queues.services.runtime()).filter(|_| !due.is_empty())
    else {
        return;
    };
    let mut draft = Draft::default();
    let mut waiting = Vec::new();
    for entry in due {
        content::write(&mut draft, storage, entry.ticket, &entry.destination, &entry.message);
        waiting.extend(entry.confirmation);
    }
    if waiting.is_empty() {
        storage.store().write(draft);
        return;
    }
    let commit = storage.store().submit(draft);
    let queues = queues.handle();
    crate::system::spawn_on(runtime, async move {
        let Some(storage) = queues.services.storage() else { return };
        let answer = if storage.store().ended(commit).await { Ok(()) } else { Err(Refused::DiskFailed) };
        for confirmation in waiting {
            confirmation.confirm(answer);
        }
    });
}
