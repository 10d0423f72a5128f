//! Copies of messages: sent from memory or from the store, and added to the queue of the receiver.

use std::{sync::Arc, task::Waker};

use primer_core::{commit::Refused, queue::Stub};
use primer_mesh::{
    id::NodeId,
    link::wire::Content as _,
    queue::{
        replicated::{Admission, Arrival, Loaded, Unsent},
        wire::{Bytes, BytesMut, Part, QueueMessage},
    },
    session::MessageId,
};

use super::{outbox::Outbox, replicated::Machine};
use crate::{
    cluster::Forwarded,
    journal::{self, Whereabouts, content},
    limits::{COPIES_BUFFER_BYTES, COPIES_DISK_PERCENT, COPY_HEAD_BYTES},
    queue::queues::Queues,
    queue::{
        item::{Item, PushOptions, Shared},
        reading, record,
        shared_queue::{Offer, QueueState, SharedQueue},
    },
};

/// Encoder of messages for another node.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    scratch: Vec<u8>,
    buffer: BytesMut,
}

impl Encoder {
    /// Encodes a message. Deadlines travel as the time left.
    pub(super) fn encode(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        item: &Item,
        message_id: Option<MessageId>,
    ) -> QueueMessage {
        let scratch = &mut self.scratch;
        scratch.reserve(item.message.len() + COPY_HEAD_BYTES);
        record::note(scratch, item.priority, item.time_unix_ms, &item.extra(), message_id);
        let note_len = scratch.len();
        Forwarded { message: item.message.clone(), qos: 1, retain: false }.encode(now_ms, scratch);
        let mut content = self.take_encoded();
        let note = content.split_to(note_len);
        let due_ms = item.due_unix_ms().map(|due| queues.services.clock.from_steady_ms(Some(due)));
        QueueMessage { note, content, delay_ms: due_ms.unwrap_or(0).saturating_sub(now_ms), window_ms: 0 }
    }

    /// Empties `scratch`. A small message moves to the shared buffer, and a large one keeps its allocation.
    fn take_encoded(&mut self) -> Bytes {
        if self.scratch.len() > COPIES_BUFFER_BYTES / 2 {
            return std::mem::take(&mut self.scratch).into();
        }
        if self.buffer.capacity() < self.scratch.len() {
            self.buffer = BytesMut::with_capacity(COPIES_BUFFER_BYTES);
        }
        self.buffer.extend_from_slice(&self.scratch);
        self.scratch.clear();
        self.buffer.split().freeze()
    }
}

pub(super) fn decode(now_ms: u64, message: &QueueMessage) -> Option<(Item, Option<MessageId>)> {
    let note = record::read_note(&message.note)?;
    let content = Forwarded::decode(now_ms, &message.content)?;
    Some((
        Item::new(content.message, Whereabouts::Nowhere, note.time_unix_ms, note.priority, note.extra),
        note.message_id,
    ))
}

impl SharedQueue {
    /// Adds the next update for a node to `part`, as far as its outbox has room. Returns true if a message had to
    /// wait. A page from the store takes a permit of the outbox until the page is sent.
    pub(super) fn send_copies(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        to: NodeId,
        outbox: &Outbox,
        part: &mut Part,
    ) -> bool {
        let Some(replicated) = &mut state.replicated else { return false };
        let mut encoder = Encoder::default();
        let encode = |item: &Shared, message_id| encoder.encode(queues, now_ms, &item.0, message_id);
        let unsent = replicated.send_copies(now_ms, &state.machine, to, outbox.room(now_ms), part, encode);
        replicated.release_permits();
        if let Some(Unsent::Stored(from)) = unsent
            && let Some((kept, journal)) = state.kept.as_ref().zip(queues.services.journal())
            && let Ok(permit) = Arc::clone(&outbox.reads).try_acquire_owned()
        {
            replicated.permits.insert(to, permit);
            let stubs = replicated.begin_load(&state.machine, to, from);
            let wants = stubs.iter().map(|stub| journal::want(kept.id, stub)).collect();
            let me = Arc::clone(self);
            let queues = queues.handle();
            journal.store().load(wants, move |loaded| me.end_load(&queues, to, &stubs, &loaded));
        }
        unsent.is_some()
    }

    fn end_load(self: &Arc<Self>, queues: &Arc<Queues>, to: NodeId, stubs: &[Stub], loaded: &[journal::Loaded]) {
        let results = stubs.iter().zip(loaded).map(|(stub, one)| {
            let result = match reading::read(&queues.services.clock, one, stub) {
                Some(item) => Loaded::Message(Shared(Arc::new(item))),
                None if one.is_unreadable => Loaded::Unreadable,
                None => Loaded::Damaged,
            };
            (stub.position, result)
        });
        self.with(queues, |state, now_ms| {
            if let Some(replicated) = &mut state.replicated {
                replicated.end_load(now_ms, &mut state.machine, to, results);
            }
        });
    }

    /// Carries out the update of a part, and adds its messages to the queue.
    pub(super) fn receive_copies(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: &Part,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(received) = state.replicated.as_mut().and_then(|one| one.handle_update(now_ms, from, part)) else {
            return;
        };
        state.apply(queues, &received.changes, wakers);
        if let Some(replicated) = state.replicated.as_ref().filter(|_| received.is_from_leader) {
            replicated.adopt_occupancy(&mut state.machine);
        }
        let is_in_use = state.machine.groups().next().is_some() || state.messages() > 0;
        if received.proves_existence && is_in_use {
            self.make_known(queues, state);
        }
        if !received.changes.takes_copies {
            return;
        }
        Machine::handle_finished_ids(now_ms, &mut state.machine, &part.finished_ids);
        let is_backlog = part.update.as_ref().is_some_and(|update| update.is_backlog);
        for copy in &part.copies {
            match self.hold(queues, state, now_ms, from, copy) {
                Ok(true) if is_backlog => queues.replicator.count_merged(&self.name),
                Ok(_) => {}
                Err(why) => {
                    tracing::debug!(queue = &*self.name, "Refused a copy: {why}");
                    state.machine.chill();
                    return state.replicated.iter_mut().for_each(|one| one.replica.refuse(now_ms));
                }
            }
        }
    }

    /// Adds a message of another node to the queue. Returns false for a known message.
    fn hold(
        &self,
        queues: &Queues,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        copy: &QueueMessage,
    ) -> Result<bool, Refused> {
        let (Some(replicated), Some((item, Some(message_id)))) = (&mut state.replicated, decode(now_ms, copy)) else {
            return Err(Refused::InvalidTopic);
        };
        let unique_id = item.unique_id();
        let arrival = Arrival {
            message_id,
            unique_id: unique_id.as_deref(),
            window_ms: copy.window_ms,
            delay_ms: copy.delay_ms,
            due_unix_ms: item.due_unix_ms(),
            published_unix_ms: item.time_unix_ms,
        };
        let Some(Admission { delay_ms, finished }) = replicated.handle_copy(now_ms, &mut state.machine, from, &arrival)
        else {
            return Ok(false);
        };
        let is_last_resort = replicated.is_last_resort();
        let journal = queues.services.journal().filter(|_| state.may_keep(queues));
        if !is_last_resort && journal.is_some_and(|journal| journal.is_above(COPIES_DISK_PERCENT)) {
            return Err(Refused::DiskLimit);
        }
        let extra = item.extra();
        let Item { message, time_unix_ms, priority, .. } = item;
        let is_acknowledged = extra.sent.qos > 0;
        let ticket = journal.map(|_| Arc::default());
        let options = PushOptions { priority, delay_ms, extra, ..PushOptions::default() };
        let offer = Offer {
            message: message.clone(),
            options,
            unix_ms: time_unix_ms,
            time_unix_ms: None,
            ticket: ticket.as_ref(),
            is_own: false,
            copy_of: Some((message_id, copy.window_ms)),
            accepts_under_replication: true,
        };
        let taken = self.accept(queues, state, now_ms, offer)?;
        if let (Some(ticket), Some((queue, note)), Some(journal)) = (ticket, taken.note, journal) {
            content::write(&mut state.draft, journal, ticket, queue, taken.position.0, &note, &message);
            if is_acknowledged {
                state.draft.sync_soon();
            }
        }
        let position = taken.position.0;
        finished.into_iter().for_each(|group| state.machine.settle(Some(group), position..position + 1));
        Ok(true)
    }
}
