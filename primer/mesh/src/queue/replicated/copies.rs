//! Copies of messages: which ones another node gets next, and which ones of another node the local queue takes.

use std::collections::BTreeMap;

use primer_core::queue::{GroupId, Left, Position, Queue, Stub, is_among};

use super::{Replicable, ReplicatedQueue};
use crate::{
    id::NodeId,
    limits::{LOST_MS, PAGE_BYTES_MAX, PAGE_MESSAGES_MAX, REFUSAL_MS},
    queue::{
        Changes, Lookup,
        wire::{FinishedId, Part, QueueMessage},
    },
    replica::MessageId,
};

/// Copies between the local node and one other node.
#[derive(Debug)]
pub(super) struct CopyStream<C> {
    /// Messages read from the store for the peer, by position; `None` if no page is being read or sent.
    page: Option<BTreeMap<u64, C>>,
    is_loading: bool,
    /// Earliest time of the next read.
    load_at_ms: u64,
    /// Last delayed message of the peer.
    pub(super) last_delayed: Option<Delayed>,
}

/// Message of another node that had a delay.
#[derive(Debug, Clone, Copy)]
pub(super) struct Delayed {
    /// Local due time minus that at the peer.
    offset_ms: i128,
    published_unix_ms: u64,
}

/// First message that [`ReplicatedQueue::send_copies`] could not send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsent {
    /// The message waits for room on the link, or for a read.
    Waiting,
    /// The message is only in the store. The host may [begin a read](ReplicatedQueue::begin_load) there.
    Stored(Position),
}

/// Result of reading one message from the store.
#[derive(Debug)]
pub enum Loaded<C> {
    /// The message.
    Message(C),
    /// The disk has failed, and may work later.
    Unreadable,
    /// The record is damaged for good.
    Damaged,
}

/// Result of another node's update.
#[derive(Debug)]
pub struct Received {
    /// Changes that the host has to [apply](ReplicatedQueue::apply).
    pub changes: Changes,
    /// True if the queue exists at the sender, and the sender knows of its last deletion. A queue that the sender is
    /// about to delete must not come back.
    pub proves_existence: bool,
    /// True if the sender is the leader.
    pub is_from_leader: bool,
}

/// Message of another node, as far as the decisions need it.
#[derive(Debug, Clone, Copy)]
pub struct Arrival<'a> {
    /// Identifier in the cluster.
    pub message_id: MessageId,
    /// See [`Replicable::unique_id`].
    pub unique_id: Option<&'a [u8]>,
    /// See [`QueueMessage::window_ms`].
    pub window_ms: u64,
    /// See [`QueueMessage::delay_ms`].
    pub delay_ms: u64,
    /// Due time by the sender's clock.
    pub due_unix_ms: Option<u64>,
    /// Publishing time, in milliseconds since 1970.
    pub published_unix_ms: u64,
}

/// Terms on which the host adds a message of another node to the queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    /// Time until the message is due.
    pub delay_ms: u64,
    /// Groups that have finished the message already.
    pub finished: Vec<GroupId>,
}

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Adds the next update for a node to `part`, with about `room` bytes of messages.
    pub fn send_copies(
        &mut self,
        now_ms: u64,
        queue: &Queue<C>,
        to: NodeId,
        mut room: usize,
        part: &mut Part,
        mut encode: impl FnMut(&C, Option<MessageId>) -> QueueMessage,
    ) -> Option<Unsent> {
        let peer = self.peers.entry(to).or_default();
        let stream = &mut peer.copies;
        let mut waiting = None;
        part.update = self.replica.poll(now_ms, to, |position, message_id| {
            if self.withheld.contains(&position) {
                return Lookup::Withheld;
            }
            let queued = queue.get(Position(position));
            let message = match &queued {
                Some(Left::Item(message)) => Some(message),
                _ => stream.loaded(position),
            };
            let Some(message) = message.filter(|_| room > 0) else {
                waiting = Some(position);
                return Lookup::Later;
            };
            let window_ms = queue.window_left_ms(now_ms, message.unique_id().as_deref(), Position(position));
            let copy = QueueMessage { window_ms, ..encode(message, Some(message_id)) };
            let bytes = copy.note.len() + copy.content.len();
            part.copies.push(copy);
            room = room.saturating_sub(bytes);
            Lookup::Sent(bytes)
        });
        // A node that knows the identifier of a finished message ends each copy that it gets.
        if part.update.is_some() && !self.replica.hides_ends() {
            part.finished_ids = std::mem::take(&mut peer.finished_ids);
        }
        if !stream.is_loading && waiting.and_then(|position| stream.loaded(position)).is_none() {
            stream.page = None;
        }
        let may_load = room > 0 && !stream.is_loading && now_ms >= stream.load_at_ms;
        waiting.map(|position| if may_load { Unsent::Stored(Position(position)) } else { Unsent::Waiting })
    }

    /// Returns the messages that the host has to read for a node, and then pass to [`end_load`](Self::end_load).
    ///
    /// # Panics
    /// Panics if a read for that node is under way.
    pub fn begin_load(&mut self, queue: &Queue<C>, to: NodeId, from: Position) -> Vec<Stub> {
        let stream = &mut self.peers.entry(to).or_default().copies;
        assert!(!stream.is_loading, "each node has one read at a time");
        stream.is_loading = true;
        stream.page.get_or_insert_default();
        let mut stubs = Vec::new();
        let mut bytes = 0;
        for one in queue.peek(from, false, PAGE_MESSAGES_MAX) {
            if let Left::Stub(stub) = one.left
                && bytes < PAGE_BYTES_MAX
            {
                bytes += stub.cost as usize;
                stubs.push(stub);
            }
        }
        stubs
    }

    /// Takes the messages of a read.
    pub fn end_load(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        to: NodeId,
        loaded: impl Iterator<Item = (Position, Loaded<C>)>,
    ) {
        let Some(stream) = self.peers.get_mut(&to).map(|peer| &mut peer.copies) else { return };
        stream.is_loading = false;
        for (position, result) in loaded {
            match result {
                Loaded::Message(message) => drop(stream.page.get_or_insert_default().insert(position.0, message)),
                Loaded::Unreadable => stream.load_at_ms = now_ms + REFUSAL_MS,
                Loaded::Damaged => queue.lose(position),
            }
        }
    }

    /// Carries out the update of a part; `None` if the part has none.
    pub fn handle_update(&mut self, now_ms: u64, from: NodeId, part: &Part) -> Option<Received> {
        let update = part.update.as_ref()?;
        let changes = self.replica.handle(now_ms, from, part.writer, update);
        let summary = self.replica.summary();
        let proves_existence = part.exists && update.summary.deleted_ms == summary.deleted_ms;
        Some(Received { changes, proves_existence, is_from_leader: summary.leader.holder() == Some(from) })
    }

    /// Lets the queue remember the identifiers of messages that it may never have had.
    pub fn handle_finished_ids(now_ms: u64, queue: &mut Queue<C>, ids: &[FinishedId]) {
        for FinishedId { id, window_ms } in ids {
            if queue.known(now_ms, id).is_none() {
                queue.restore_id(now_ms.saturating_add(*window_ms), id, Position(u64::MAX));
            }
        }
    }

    /// Decides about a message of another node. Returns `None` if the queue does not need it.
    pub fn handle_copy(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        from: NodeId,
        arrival: &Arrival<'_>,
    ) -> Option<Admission> {
        let message_id = arrival.message_id;
        let is_known = self.replica.has_seen(message_id) || self.replica.position_of(message_id).is_some();
        if is_known || self.absorb_duplicate(now_ms, queue, arrival) {
            return None;
        }
        let delay_ms = self.peers.entry(from).or_default().copies.delay_ms(now_ms, arrival);
        let finished = queue.groups().filter(|(_, name, _)| self.replica.is_done(message_id, Some(name)));
        Some(Admission { delay_ms, finished: finished.map(|(group, ..)| group).collect() })
    }

    /// Drops the copies of other nodes' messages, once the local node is no holder and the holders have stored them.
    /// Returns their number.
    pub fn drop_surplus(&mut self, now_ms: u64, queue: &mut Queue<C>) -> usize {
        let surplus = self.replica.take_surplus(now_ms, self.has_leases(queue));
        if !surplus.is_empty() {
            // The duplicates of these messages must not end with them.
            self.duplicates.retain(|original, _| !is_among(&surplus, *original));
            queue.give_away(&surplus);
        }
        surplus.into_iter().map(Iterator::count).sum()
    }

    /// Returns true while a page from the store takes memory for a node, or is about to.
    #[must_use]
    pub fn has_page(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.copies.page.is_some())
    }

    /// Returns true if a message has the identifier of another one, and needs no place in the queue.
    ///
    /// Two nodes can accept messages with one identifier, and each keeps the one that it got first. The duplicate ends
    /// only with that original: if it ended at once, the nodes would end each other's message and lose both. An
    /// original that has left the queue ends the duplicate, unless this node may have lost the original undelivered.
    fn absorb_duplicate(&mut self, now_ms: u64, queue: &mut Queue<C>, arrival: &Arrival<'_>) -> bool {
        let Arrival { message_id, unique_id: Some(id), window_ms, .. } = *arrival else { return false };
        // A known duplicate is sent again in each round, also after the window of its identifier.
        if window_ms == 0 && self.duplicates.values().any(|duplicates| duplicates.contains(&message_id)) {
            return true;
        }
        let Some(original) = queue.original(now_ms, id, window_ms, LOST_MS) else { return false };
        match queue.get(original) {
            Some(Left::Item(message)) if message.is_void() => false,
            Some(_) => {
                self.duplicates.entry(original.0).or_default().insert(message_id);
                true
            }
            None if self.has_lost => false,
            None => {
                self.replica.finish(message_id, None);
                true
            }
        }
    }
}

impl<C> Default for CopyStream<C> {
    fn default() -> Self {
        Self { page: None, is_loading: false, load_at_ms: 0, last_delayed: None }
    }
}

impl<C> CopyStream<C> {
    fn loaded(&self, position: u64) -> Option<&C> {
        self.page.as_ref()?.get(&position)
    }

    /// Returns the delay of a message of the peer. Evens out the time on the way, so that messages with equal delays
    /// stay in order. Never shortens a delay.
    fn delay_ms(&mut self, now_ms: u64, arrival: &Arrival<'_>) -> u64 {
        let Arrival { delay_ms, due_unix_ms, published_unix_ms, .. } = *arrival;
        let Some(theirs) = due_unix_ms.filter(|_| delay_ms > 0) else { return delay_ms };
        let offset_ms = i128::from(now_ms) + i128::from(delay_ms) - i128::from(theirs);
        // An earlier slow message counts the less, the longer ago it was published.
        let faded = |last: Delayed| last.offset_ms - i128::from(published_unix_ms.abs_diff(last.published_unix_ms) / 2);
        let least_ms = self.last_delayed.map_or(offset_ms, faded);
        let more_ms = u64::try_from(least_ms - offset_ms).unwrap_or(0).min(LOST_MS);
        self.last_delayed = Some(Delayed { offset_ms: offset_ms + i128::from(more_ms), published_unix_ms });
        delay_ms.saturating_add(more_ms)
    }
}
