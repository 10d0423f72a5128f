//! Exchanges copies of messages with the queue's other replicas.

use primer_core::queue::{ItemOrStub, Position, Queue, Stub};
use primer_sets::RangeSet;

use super::{
    Replicable, ReplicatedQueue,
    copies::{CopyAdmission, IncomingCopy, LoadedCopy, ReceivedUpdate, UnsentCopy},
};
use crate::{
    id::NodeId,
    limits::{PAGE_BYTES_MAX, PAGE_MESSAGES_MAX, REFUSAL_MS},
    message_id::MessageId,
    queue::{
        MessageLookup,
        wire::{QueueMessage, QueuePart},
    },
};

/// Exchanges message copies with other nodes. Returned by [`ReplicatedQueue::copies`].
#[derive(Debug)]
pub struct CopyExchange<'m, C, W> {
    pub(super) replicated: &'m mut ReplicatedQueue<C, W>,
}

impl<C: Replicable, W> CopyExchange<'_, C, W> {
    /// Adds the next update for a node to `part`, with up to about `bytes_left` bytes of messages.
    pub fn send_copies(
        &mut self,
        now_ms: u64,
        queue: &Queue<C>,
        to: NodeId,
        mut bytes_left: usize,
        part: &mut QueuePart,
        mut encode: impl FnMut(&C, Option<MessageId>) -> QueueMessage,
    ) -> Option<UnsentCopy> {
        let peer = self.replicated.peers.entry(to).or_default();
        let stream = &mut peer.copies;
        let mut waiting = None;
        part.update = self.replicated.replica.poll_update(now_ms, to, |position, message_id| {
            if self.replicated.withheld.contains(&position) {
                return MessageLookup::Withheld;
            }
            let queued = queue.inspect().get(Position(position));
            let message = match &queued {
                Some(ItemOrStub::Item(message)) => Some(message),
                _ => stream.loaded(position),
            };
            let Some(message) = message.filter(|_| bytes_left > 0) else {
                waiting = Some(position);
                return MessageLookup::Later;
            };
            let window_ms = queue.inspect().window_left_ms(now_ms, message.unique_id().as_deref(), Position(position));
            let copy = QueueMessage { window_ms, ..encode(message, Some(message_id)) };
            let bytes = copy.note.len() + copy.content.len();
            part.copies.push(copy);
            bytes_left = bytes_left.saturating_sub(bytes);
            MessageLookup::Sent(bytes)
        });
        // A node that knows a finished message's deduplication ID completes every copy of it that it receives.
        if part.update.is_some() && !self.replicated.replica.hides_completions() {
            part.finished_ids = std::mem::take(&mut peer.finished_ids);
        }
        if !stream.is_loading && waiting.and_then(|position| stream.loaded(position)).is_none() {
            stream.page = None;
        }
        let may_load = bytes_left > 0 && !stream.is_loading && now_ms >= stream.load_at_ms;
        waiting.map(|position| if may_load { UnsentCopy::Stored(Position(position)) } else { UnsentCopy::Waiting })
    }

    /// Returns the messages that the host must read for a node and then pass to [`end_load`](Self::end_load).
    ///
    /// # Panics
    /// Panics if a read for that node is already in progress.
    pub fn begin_load(&mut self, queue: &Queue<C>, to: NodeId, from: Position) -> Vec<Stub> {
        let stream = &mut self.replicated.peers.entry(to).or_default().copies;
        assert!(!stream.is_loading, "only one read per node may be in progress");
        stream.is_loading = true;
        stream.page.get_or_insert_default();
        let mut stubs = Vec::new();
        let mut bytes = 0;
        for peeked in queue.inspect().peek(from, false, PAGE_MESSAGES_MAX) {
            if let ItemOrStub::Stub(stub) = peeked.left
                && bytes < PAGE_BYTES_MAX
            {
                bytes += stub.cost as usize;
                stubs.push(stub);
            }
        }
        stubs
    }

    /// Handles the messages returned by a read.
    pub fn end_load(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        to: NodeId,
        loaded: impl Iterator<Item = (Position, LoadedCopy<C>)>,
    ) {
        let Some(stream) = self.replicated.peers.get_mut(&to).map(|peer| &mut peer.copies) else { return };
        stream.is_loading = false;
        // Only the record itself shows that a stored message has expired. The peer would receive it with a TTL of 0 and
        // deliver it.
        let mut expired = RangeSet::new();
        for (position, result) in loaded {
            match result {
                LoadedCopy::Message(message) => {
                    if now_ms > message.expires_at_ms() {
                        expired.insert(position.0, position.0);
                    }
                    stream.page.get_or_insert_default().insert(position.0, message);
                }
                LoadedCopy::Unreadable => stream.load_at_ms = now_ms + REFUSAL_MS,
                LoadedCopy::Damaged => queue.storage().handle_load_failure(position),
            }
        }
        queue.storage().evict(&expired, &RangeSet::new());
    }

    /// Applies a part's update, or returns `None` if it has none.
    pub fn handle_update(&mut self, now_ms: u64, from: NodeId, part: &QueuePart) -> Option<ReceivedUpdate> {
        let update = part.update.as_ref()?;
        let changes = self.replicated.replica.handle_update(now_ms, from, part.writer, update);
        let summary = self.replicated.replica.summary();
        let proves_existence = part.exists && update.summary.deleted_cluster_ms == summary.deleted_cluster_ms;
        Some(ReceivedUpdate { changes, proves_existence, is_from_leader: summary.leader.holder() == Some(from) })
    }

    /// Decides whether to accept another node's message. Returns `None` if the queue does not need it.
    pub fn handle_copy(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        from: NodeId,
        arrival: &IncomingCopy<'_>,
    ) -> Option<CopyAdmission> {
        let message_id = arrival.message_id;
        let is_known = self.replicated.replica.inspect().has_seen(message_id)
            || self.replicated.replica.inspect().position_of(message_id).is_some();
        if is_known || self.replicated.absorb_duplicate(now_ms, queue, arrival) {
            return None;
        }
        let delay_ms = self.replicated.peers.entry(from).or_default().copies.delay_ms(now_ms, arrival);
        let finished = queue
            .inspect()
            .groups()
            .filter(|(_, name, _)| self.replicated.replica.inspect().is_done(message_id, Some(name)));
        Some(CopyAdmission { delay_ms, finished: finished.map(|(group, ..)| group).collect() })
    }

    /// Drops the copies of other nodes' messages once the local node is no longer a holder and the holders have stored
    /// them. Returns the number dropped.
    pub fn drop_surplus(&mut self, now_ms: u64, queue: &mut Queue<C>) -> usize {
        let surplus = self.replicated.replica.take_surplus(now_ms, self.replicated.has_leases(queue));
        if !surplus.is_empty() {
            // The duplicates of these messages must not be completed along with them.
            self.replicated.duplicates.retain(|original, _| !surplus.contains(*original));
            queue.replication().hand_off(&surplus);
        }
        surplus.len() as usize
    }
}
