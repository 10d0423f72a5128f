//! Messages that are pushed as part of a draft, and messages and deliveries that wait for the store.

use std::{collections::VecDeque, sync::Arc};

use primer_core::{
    commit::Refused,
    message::Message,
    queue::{ConsumerId, GroupId, Position},
};

use super::{
    deferred::{Deferral, Unwritten},
    inbox::{Inbox, Parcel},
    queues::Queues,
};
use crate::{
    cluster::Confirmation,
    message::item::PushOptions,
    store::{CommitId, Draft, content},
};

/// Push that is part of a draft.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushInDraft<'a> {
    pub(crate) message: &'a Message,
    pub(crate) options: &'a PushOptions,
    /// Time of the publish, in milliseconds since 1970; `None` for the current time.
    pub(crate) time_unix_ms: Option<u64>,
    /// True if the node already holds the message, so that no limit applies.
    pub(crate) is_own: bool,
    /// True if the queue must not deliver anything until the draft is submitted.
    pub(crate) is_held: bool,
    /// Permission to write the message later, and not in the draft.
    pub(crate) deferral: Option<Deferral>,
    /// Groups that must not get the message, because it is returning to other groups.
    pub(crate) skipped_groups: &'a [Box<str>],
}

/// Result of a push that is part of a draft.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PushedInDraft {
    pub(crate) position: Position,
    /// True if the message is in the draft; false for a queue in memory.
    pub(crate) is_kept: bool,
    /// True if the queue delivers nothing until `SharedQueue::let_go` is called.
    pub(crate) is_held: bool,
    pub(crate) is_duplicate: bool,
}

/// At-most-once delivery that waits until the removal of the message is durable.
#[derive(Debug)]
pub(crate) struct Held {
    pub(crate) group: GroupId,
    pub(crate) consumer: ConsumerId,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) parcel: Parcel,
}

/// Deliveries that wait for one commit, and for the other nodes.
#[derive(Debug)]
pub(crate) struct HeldBatch {
    pub(crate) commit: Option<CommitId>,
    pub(crate) known: Option<Arc<Confirmation>>,
    pub(crate) held: Vec<Held>,
}

/// Deliveries that wait for their commits.
#[derive(Debug, Default)]
pub(crate) struct Holding {
    pub(crate) pending: VecDeque<HeldBatch>,
    /// True while a task waits for the first commit.
    pub(crate) is_awaited: bool,
}

/// Writes deferred messages, and answers the waiting publishers after the commit.
pub(crate) fn write_deferred(queues: &Arc<Queues>, due: Vec<Unwritten>) {
    let Some((storage, runtime)) = queues.services.storage().zip(queues.services.runtime()).filter(|_| !due.is_empty())
    else {
        return;
    };
    let mut draft = Draft::default();
    let mut waiting = Vec::new();
    for one in due {
        content::write(&mut draft, storage, one.ticket, &one.destination, &one.message);
        waiting.extend(one.confirmation);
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
