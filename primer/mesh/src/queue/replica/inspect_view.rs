//! Read-only queries about a queue's replica.

use primer_sets::Bitmap;

use super::QueueReplica;
use crate::{
    id::NodeId,
    message_id::{MessageId, MessageIdSet},
    queue::wire::Inventory,
};

/// Looks up messages and the progress of replication. Returned by [`QueueReplica::inspect`].
#[derive(Debug)]
pub struct QueueReplicaView<'r, W> {
    pub(super) replica: &'r QueueReplica<W>,
}

impl<W> Clone for QueueReplicaView<'_, W> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<W> Copy for QueueReplicaView<'_, W> {}

impl<'r, W> QueueReplicaView<'r, W> {
    /// Returns true if `node` receives all of the queue's messages.
    #[must_use]
    pub fn is_holder(self, node: NodeId) -> bool {
        self.replica.placement.is_chosen(node)
            || self.replica.summary.leader.holder() == Some(node)
            || self.replica.placement.former.contains(&node)
    }

    /// Returns the other holders that have all of the local node's older messages and receive new ones immediately.
    pub fn in_sync_holders(self) -> impl Iterator<Item = NodeId> {
        self.replica
            .rounds
            .iter()
            .filter(move |(node, round)| self.is_holder(**node) && round.is_caught_up)
            .map(|(node, _)| *node)
    }

    /// Returns true while this node or a holder is missing older messages.
    #[must_use]
    pub fn is_behind(self) -> bool {
        self.replica
            .rounds
            .iter()
            .any(|(node, round)| self.is_holder(*node) && !round.is_caught_up || round.awaits_backlog)
    }

    /// Returns true if all nodes in the view name the same leader and token holder. In that case only the leader is
    /// dispatching, and all of them have reported their state.
    ///
    /// A stalled replica is ignored, because it would block the queue. Like a node outside the view, it may disagree.
    #[must_use]
    pub(crate) fn is_agreed(self, now_ms: u64) -> bool {
        let own = Some((self.replica.summary.leader, self.replica.summary.token_holder));
        self.replica.rounds.values().all(|round| round.agreed == own || round.is_stalled(now_ms))
    }

    /// Returns true while a holder in the view is missing messages whose publishers have stopped waiting for it. That
    /// node is not necessarily [behind](Self::is_behind), since its link may have stalled after it caught up.
    #[must_use]
    pub fn owes_copies(self) -> bool {
        self.replica
            .rounds
            .iter()
            .any(|(node, round)| self.is_holder(*node) && !round.has_all_before(self.replica.last_under_replicated))
    }

    /// Returns true if `node` has confirmed the messages up to and including `position`.
    #[must_use]
    pub(crate) fn is_copied(self, node: NodeId, position: u64) -> bool {
        self.replica.rounds.get(&node).is_some_and(|round| round.confirmed.position > position)
    }

    /// Returns the oldest waiting publisher and the nodes that it is waiting for.
    pub(crate) fn oldest_wait(self, now_ms: u64) -> Option<(&'r W, impl Iterator<Item = NodeId>)> {
        let (mark, waiter) = self.replica.publishers.front()?;
        let holders = self.replica.rounds.iter().filter(move |(node, _)| self.is_holder(**node));
        let awaited = holders.filter(move |(_, round)| round.is_awaited(now_ms, *mark, false));
        Some((waiter, awaited.map(|(node, _)| *node)))
    }

    /// Returns the leader's latest inventory, or `None` if the local node has all messages.
    #[must_use]
    pub(crate) fn inventory(self) -> Option<&'r Inventory> {
        self.replica.inventory.as_ref().filter(|_| !self.replica.is_leader())
    }

    /// Returns true if the replica does not need a copy of the message.
    #[must_use]
    pub fn has_seen(self, message_id: MessageId) -> bool {
        self.replica.seen.contains(message_id)
    }

    /// Returns true if a message has permanently left the queue or has been finished by the given group.
    #[must_use]
    pub fn is_done(self, message_id: MessageId, group: Option<&str>) -> bool {
        let group = group.and_then(|name| self.replica.summary.groups.get(name));
        self.replica.summary.done.contains(message_id) || group.is_some_and(|group| group.done.contains(message_id))
    }

    /// Returns true if another node may have delivered the message during a partition or before it died.
    #[must_use]
    pub fn is_doubtful(self, now_ms: u64, position: u64) -> bool {
        self.replica.maybe_delivered.covers(now_ms, position)
    }

    /// Returns the position of a held message.
    #[must_use]
    pub fn position_of(self, message_id: MessageId) -> Option<u64> {
        self.replica.positions.get(message_id)
    }

    /// Returns the ID of a held message.
    #[must_use]
    pub fn message_id_at(self, position: u64) -> Option<MessageId> {
        self.replica.message_ids.get(position)
    }

    /// Returns the IDs of the held messages at the given positions.
    #[must_use]
    pub(crate) fn message_ids_at(self, positions: &Bitmap) -> MessageIdSet {
        let mut message_ids = MessageIdSet::default();
        self.replica
            .message_ids
            .select(0, positions)
            .for_each(|lane| message_ids.insert_bitmap(lane.first_value(), lane.values()));
        message_ids
    }

    /// Returns the position of the last held message.
    #[must_use]
    pub fn last_position(self) -> Option<u64> {
        self.replica.message_ids.lanes().map(|(_, lane)| lane.keys().last()).max()
    }

    /// Estimates the memory that grows with the number of messages, in bytes.
    #[must_use]
    pub fn memory(self) -> usize {
        self.replica.message_ids.heap_bytes() + self.replica.positions.heap_bytes()
    }
}
