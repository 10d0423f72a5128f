//! A clustered queue. Keeps a node's [`Queue`] and its [`QueueReplica`] in sync, and serves consumers on other nodes.
//!
//! The host owns the queue and its consumers' inboxes, and lends them to each call. It makes its calls in this order:
//!
//! 1. Before the queue dispatches: [`follow`](ReplicatedQueue::follow), [`arrange`](ConsumerExchange::arrange), and
//!    [`role`](ReplicatedQueue::role).
//! 2. After it has dispatched: [`handle_events`](ReplicatedQueue::handle_events) and
//!    [`take_entry`](ReplicatedQueue::take_entry).
//! 3. For each part received from another node: the `handle_*` methods for copies, then those for consumers.
//! 4. Periodically: [`elect`](ReplicatedQueue::elect) and [`next_settled`](ReplicatedQueue::next_settled), and for each
//!    other node [`send_copies`](CopyExchange::send_copies) and
//!    [`send_dispatches`](ConsumerExchange::send_dispatches).

mod consumer_view;
mod consumers;
mod copies;
mod copy_view;
pub mod group_change;
pub mod stats;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use primer_core::{
    commit::Refused,
    queue::{
        ConsumerId, Credit, DeliveryRef, EndReason, GroupId, GroupOptions, GroupStats, ItemOrStub, LeaseId, Mode,
        Occupancy, Overflow, Position, Queue, QueueEvent, QueueItem, ReplicaRole,
    },
    time::ClusterTime,
};
use primer_sets::{Bitmap, RangeSet, RunMap};

use self::group_change::GroupChange;
pub use self::{
    consumer_view::ConsumerExchange,
    consumers::{ConsumerResponse, DeliveryInbox, Inboxes, Parcel, RemoteDispatcher},
    copies::{CopyAdmission, IncomingCopy, LoadedCopy, ReceivedUpdate, UnsentCopy},
    copy_view::CopyExchange,
};
use super::{
    Leadership, MergeChanges, QueueReplica, ReplicaSummary,
    wire::{self, FinishedId, Message as _, QueueStats, VerdictKind},
};
use crate::{
    copies::{
        placement::ClusterView,
        redundancy::{Redundancy, UnderReplicated},
    },
    id::NodeId,
    limits::{LOST_MS, SLOW_MS, SUMMARY_BYTES_MAX, SUMMARY_BYTES_PER_MS, SUMMARY_PAUSE_MS, TOKEN_HOLDER_WARNING_MS},
    membership::Membership,
    message_id::MessageId,
};

/// A message that can be stored in a replicated queue.
pub trait Replicable: QueueItem {
    /// Returns the ID that the queue uses for deduplication.
    fn unique_id(&self) -> Option<Box<[u8]>>;
    /// Returns the publish time, in milliseconds since 1970.
    fn published_unix_ms(&self) -> u64;
}

/// A replica's state as recovered from the store.
#[derive(Debug, Default)]
pub struct RecoveredReplica {
    /// IDs of the stored messages by position, including finished messages.
    pub message_ids: RunMap<u64, MessageId>,
    /// Positions of the messages that every group finished just before the previous process exited.
    pub finished: RangeSet,
    /// The last stored [`SummaryEntry::value`].
    pub entry: Box<[u8]>,
}

/// A summary, encoded for the store.
#[derive(Debug)]
pub struct SummaryEntry {
    /// The writer of the messages that have no `MessageId` (u64, little-endian), followed by the encoded
    /// [`ReplicaSummary`].
    pub value: Box<[u8]>,
    /// True if anything other than the done messages has changed.
    pub has_new_header: bool,
}

/// A publisher or command that is waiting for other nodes.
#[derive(Debug)]
pub struct ReplicationWaiter<W> {
    /// The value that the host uses to respond.
    pub token: W,
    /// Number of messages to count as under-replicated if copies are missing.
    pub messages: u64,
    since_ms: u64,
}

/// The outcome of waiting for copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicationOutcome {
    /// Acknowledge the messages.
    Fully,
    /// Acknowledge the messages, and count them as under-replicated.
    Partly,
    /// Reject the messages because copies are missing.
    Refused,
}

/// Result of an election.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Election {
    /// True if the local node took over the queue from another leader.
    pub is_adopted: bool,
    /// True if the token for at-most-once groups moved. No part may be sent until the summary is durable.
    pub has_token_moved: bool,
    /// True while at-most-once groups are waiting for the token.
    pub awaits_token: bool,
    /// The silent node that holds the token. Set whenever the operator should be warned about it.
    pub silent_token_holder: Option<NodeId>,
}

/// The node that performs a browse, purge or move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueryRoute {
    /// The local node.
    Here,
    /// The leader, which is another node.
    Leader {
        /// The leader's node ID.
        node: NodeId,
        /// True if the local node has all messages and can step in if the leader is silent.
        has_all: bool,
    },
    /// No node, because all holders are silent.
    OutOfReach,
}

/// The cluster state of a queue with messages of type `C`. `W` identifies a caller that is waiting for other nodes.
#[derive(Debug)]
pub struct ReplicatedQueue<C, W> {
    /// Message IDs, rounds and roles.
    pub replica: QueueReplica<ReplicationWaiter<W>>,
    name: Arc<str>,
    view: Arc<ClusterView>,
    /// Number of holders that the replica was last placed with.
    holders: usize,
    /// The writer of messages that were stored without a `MessageId`. Each such message is numbered by its position
    /// plus 1.
    first_writer: u64,
    peers: BTreeMap<NodeId, PeerReplica<C>>,
    /// Positions of messages whose transactions are still open.
    withheld: BTreeSet<u64>,
    /// Messages being moved to another queue, keyed by position and by the group that gave up on them.
    moving: BTreeMap<(u64, Option<String>), MessageId>,
    /// Other nodes' messages that share a held message's deduplication ID, keyed by its position. They all complete
    /// together with the held message.
    duplicates: BTreeMap<u64, BTreeSet<MessageId>>,
    /// The leader for which proxies and standby were last arranged. `None` after consumers, groups or nodes change.
    arranged: Option<Leadership>,
    /// Set the first time after startup that all nodes in the view have reported their state and consumers.
    is_informed: bool,
    /// The leader as of the last election.
    last_leader: Option<NodeId>,
    /// Time of the next warning about groups waiting for the token holder.
    warn_at_ms: u64,
    /// Earliest time for the next write of the summary.
    store_at_ms: u64,
    /// Encoded header of the last stored summary.
    stored_header: Vec<u8>,
    /// True if a message was lost on this node, in which case a known deduplication ID does not prove that its message
    /// was handled.
    has_lost: bool,
}

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Assigns IDs to a queue's messages. Also returns the stored summary, which the host must merge.
    ///
    /// # Panics
    /// Panics if `writer` is even. `writer - 1` is reserved for messages that predate the cluster.
    pub fn new(
        name: Arc<str>,
        writer: u64,
        view: Arc<ClusterView>,
        queue: &mut Queue<C>,
        found: &RecoveredReplica,
    ) -> (Self, ReplicaSummary) {
        assert!(writer % 2 == 1, "the writer ID must be odd, to reserve the ID below it");
        let (first_writer, stored) = match found.entry.split_first_chunk() {
            Some((first, rest)) => (u64::from_le_bytes(*first), rest),
            None => (writer - 1, &[][..]),
        };
        let mut replicated = Self {
            replica: QueueReplica::new(writer),
            name,
            view,
            holders: 0,
            first_writer,
            peers: BTreeMap::new(),
            withheld: BTreeSet::new(),
            moving: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            arranged: None,
            is_informed: false,
            last_leader: None,
            warn_at_ms: 0,
            store_at_ms: 0,
            stored_header: Vec::new(),
            has_lost: false,
        };
        replicated.assign_message_ids(queue, found);
        (replicated, ReplicaSummary::decode(stored).unwrap_or_default())
    }

    /// Chooses the holders again after the view or the number of holders has changed.
    pub fn place(&mut self, now_ms: u64, view: Arc<ClusterView>, holders: usize) {
        self.replica.place(now_ms, &view, &self.name, holders);
        self.view = view;
        self.holders = holders;
        self.arranged = None;
    }

    /// Updates the replica to the current view and records any partition.
    pub fn follow(&mut self, now_ms: u64, membership: &Membership, holders: usize) {
        if !Arc::ptr_eq(membership.queues(), &self.view) || holders != self.holders {
            self.place(now_ms, Arc::clone(membership.queues()), holders);
        }
        self.replica.record_partition(now_ms, membership.absent_dispatchers());
    }

    /// Returns the ID for the next locally published message.
    ///
    /// # Errors
    /// Fails under [`UnderReplicated::Reject`] if too few nodes are responsive.
    pub fn next_message_id(&self, redundancy: Redundancy) -> Result<MessageId, Refused> {
        let is_refused =
            redundancy.under_replicated == UnderReplicated::Reject && self.view.nodes.len() < redundancy.copies;
        if is_refused { Err(Refused::TooFewCopies) } else { Ok(self.replica.next_message_id()) }
    }

    /// Withholds a message from other nodes while its transaction is open.
    pub fn withhold(&mut self, position: u64) {
        self.withheld.insert(position);
    }

    /// Allows a [withheld](Self::withhold) message to be sent to other nodes.
    pub fn release(&mut self, position: u64) {
        if self.withheld.remove(&position) {
            self.replica.rewind(position);
        }
    }

    /// Registers a waiter that completes once all messages so far are replicated. If copies are missing, the last
    /// `messages` are counted as under-replicated.
    pub fn await_copies(&mut self, now_ms: u64, token: W, messages: u64) {
        self.replica.waiters().await_copies(ReplicationWaiter { token, messages, since_ms: now_ms });
    }

    /// Registers a waiter that completes once all reachable nodes know the groups and the done messages.
    pub fn await_summary(&mut self, now_ms: u64, token: W) {
        self.replica.waiters().await_summary(ReplicationWaiter { token, messages: 0, since_ms: now_ms });
    }

    /// Returns the next waiter that is ready for a response.
    pub fn next_settled(
        &mut self,
        now_ms: u64,
        redundancy: Redundancy,
    ) -> Option<(ReplicationWaiter<W>, ReplicationOutcome)> {
        let Redundancy { copies, under_replicated, .. } = redundancy;
        let (waiter, is_under_replicated) = self.replica.waiters().take_settled(
            now_ms,
            &self.view,
            copies,
            under_replicated == UnderReplicated::Wait,
        )?;
        let copied = match under_replicated {
            _ if !is_under_replicated => ReplicationOutcome::Fully,
            UnderReplicated::Reject => ReplicationOutcome::Refused,
            UnderReplicated::Accept | UnderReplicated::Wait => ReplicationOutcome::Partly,
        };
        Some((waiter, copied))
    }

    /// Returns the summary to persist if it has changed. Rate-limited unless `is_urgent` is set. Always returns `None`
    /// if `is_stored` is false.
    pub fn take_entry(&mut self, now_ms: u64, is_urgent: bool, is_stored: bool) -> Option<SummaryEntry> {
        if !is_urgent && now_ms < self.store_at_ms {
            return None;
        }
        let summary = self.replica.take_unstored()?;
        let whole = summary.encode_to_vec();
        self.store_at_ms = now_ms + SUMMARY_PAUSE_MS + whole.len() as u64 / SUMMARY_BYTES_PER_MS;
        if !is_stored {
            return None;
        }
        let header = summary.header().encode_to_vec();
        let encoded = if whole.len() > SUMMARY_BYTES_MAX { &header } else { &whole };
        let value = [&self.first_writer.to_le_bytes()[..], encoded].concat().into();
        let has_new_header = header != self.stored_header;
        self.stored_header = header;
        Some(SummaryEntry { value, has_new_header })
    }

    /// Returns the nodes that a publisher has been waiting on for seconds. The congestion window keeps responses prompt
    /// even on a saturated link, so waiting publishers are the only sign that the link is slow.
    pub fn slow_nodes(&self, now_ms: u64) -> impl Iterator<Item = NodeId> {
        let late = self.replica.inspect().oldest_wait(now_ms).filter(|(waiter, _)| now_ms >= waiter.since_ms + SLOW_MS);
        late.into_iter().flat_map(|(_, nodes)| nodes)
    }

    /// Returns the view that the replica was last placed with.
    #[must_use]
    pub const fn view(&self) -> &Arc<ClusterView> {
        &self.view
    }

    /// Returns the local replica's writer ID.
    #[must_use]
    pub const fn writer(&self) -> u64 {
        self.replica.next_message_id().writer
    }

    /// Returns true if the local node receives all messages.
    #[must_use]
    pub fn is_holder(&self) -> bool {
        self.replica.inspect().is_holder(self.view.own)
    }

    /// Returns true if the local node must accept copies even on a nearly full disk, because it is the leader and no
    /// other node has space to take over. An eviction on the leader removes the messages from all nodes.
    #[must_use]
    pub fn is_last_resort(&self) -> bool {
        let mut others = self.view.staying().filter(|candidate| candidate.node != self.view.own);
        self.is_leader() && others.all(|candidate| candidate.is_full || candidate.is_program)
    }

    fn assign_message_ids(&mut self, queue: &mut Queue<C>, found: &RecoveredReplica) {
        let held = queue.inspect().all_positions();
        let numbered: RangeSet = found.message_ids.lanes().map(|(_, lane)| lane.keys().clone()).collect();
        let mut unnumbered = held.clone();
        numbered.iter().for_each(|(first, last)| unnumbered.remove(first, last));
        let mut older = RunMap::default();
        for (first, last) in unnumbered.iter() {
            older.insert_run(first, MessageId { writer: self.first_writer, number: first + 1 }, last - first + 1);
        }
        for (_, lane) in older.lanes().chain(found.message_ids.lanes()) {
            let Some(lane) = lane.with_keys(&held.intersection(lane.keys())) else { continue };
            queue.replication().settle(None, &self.replica.restore(&lane)); // a failed commit has left these records behind
        }
        for message_id in found.finished.numbers().filter_map(|position| found.message_ids.get(position)) {
            if !self.replica.inspect().has_seen(message_id) {
                self.replica.finish(message_id, None);
            }
        }
    }
}

/// The local node's roles for a queue: whether it dispatches, which node it queries, and whether it may stop.
impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Updates the leader and the token holder. `is_removed` returns true for a node that has been permanently removed.
    pub fn elect(&mut self, now_ms: u64, queue: &Queue<C>, is_removed: impl Fn(NodeId) -> bool) -> Election {
        self.replica.elect(now_ms, &self.view, &self.name, self.has_leases(queue));
        let last_leader = std::mem::replace(&mut self.last_leader, self.replica.summary().leader.holder());
        let is_adopted = self.is_leader() && last_leader.is_some_and(|last| last != self.view.own);
        let has_token_moved = self.replica.pass_token(now_ms, &self.view, is_removed);
        let awaits_token = self.role(now_ms) == ReplicaRole::Successor && has_at_most_once_group(queue);
        let silent_token_holder = self.stalled_by(queue).filter(|_| awaits_token && now_ms >= self.warn_at_ms);
        if silent_token_holder.is_some() {
            self.warn_at_ms = now_ms + TOKEN_HOLDER_WARNING_MS;
        }
        Election { is_adopted, has_token_moved, awaits_token, silent_token_holder }
    }

    /// Returns the unreachable node that holds the token, if the queue has at-most-once groups.
    #[must_use]
    pub fn stalled_by(&self, queue: &Queue<C>) -> Option<NodeId> {
        let token_holder = self.replica.summary().token_holder.holder()?;
        (self.view.get(token_holder).is_none() && has_at_most_once_group(queue)).then_some(token_holder)
    }

    /// Returns true if a non-draining node has the messages up to `position`.
    ///
    /// A draining node also waits for its replacement holder, or the queue would be left one copy short.
    pub fn check_copies(&self, position: u64) -> bool {
        let is_safe = self
            .view
            .nodes
            .iter()
            .any(|candidate| !candidate.is_draining && self.replica.inspect().is_copied(candidate.node, position));
        let is_draining = self.view.get(self.view.own).is_some_and(|own| own.is_draining);
        let awaits_successor = is_draining && self.replica.is_filling_chosen(&self.view, position);
        is_safe && !awaits_successor
    }

    /// Returns the role in which the queue dispatches, assuming that the view can be trusted.
    #[must_use]
    pub fn role(&self, now_ms: u64) -> ReplicaRole {
        self.replica.role(now_ms, self.view.own)
    }

    /// Returns true if the local node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.replica.summary().leader.holder() == Some(self.view.own)
    }

    /// Returns true if the local node is the leader or holds the token, and so must hand over the queue before it
    /// stops.
    #[must_use]
    pub fn has_role(&self) -> bool {
        self.is_leader() || self.is_token_holder()
    }

    /// Returns the node that should perform an operation on all messages.
    #[must_use]
    pub fn route(&self, membership: &Membership) -> QueryRoute {
        // Other nodes may have replaced the holders one by one.
        if !self.reaches_holder(membership) && !self.replica.is_backlog_reachable() {
            return QueryRoute::OutOfReach;
        }
        let has_all =
            self.is_holder() && self.replica.inspect().inventory().is_none() && !self.replica.inspect().is_behind();
        let leader = self.replica.summary().leader.holder().filter(|leader| *leader != self.view.own);
        leader.map_or(QueryRoute::Here, |node| QueryRoute::Leader { node, has_all })
    }

    fn reaches_leader(&self) -> bool {
        self.replica.summary().leader.holder().is_some_and(|leader| self.view.get(leader).is_some())
    }

    /// Returns false while all nodes that should hold the queue are silent. They may have messages that no reachable
    /// node knows about.
    fn reaches_holder(&self, membership: &Membership) -> bool {
        membership.reaches_holder(&self.name, self.holders)
    }

    /// Returns true while consumers hold messages dispatched by the local node, or messages are being moved to another
    /// queue.
    fn has_leases(&self, queue: &Queue<C>) -> bool {
        !self.moving.is_empty()
            || queue.inspect().groups().any(|(group, ..)| queue.inspect().group_stats(group).leased > 0)
    }

    fn is_token_holder(&self) -> bool {
        self.replica.summary().token_holder.holder() == Some(self.view.own)
    }
}

/// Passing queue events to the replica, and applying the replica's merges to the queue.
impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Passes message completions to the replica. `awaits_store` is true if publishers are notified of a failed commit.
    pub fn handle_events(&mut self, now_ms: u64, queue: &Queue<C>, events: &[QueueEvent<C>], awaits_store: bool) {
        for event in events {
            match event {
                QueueEvent::Deliver { .. }
                | QueueEvent::Done { fate: EndReason::Removed, .. }
                | QueueEvent::AllDone { fate: EndReason::Removed, .. } => {}
                QueueEvent::AllDone { group, positions, .. } => {
                    let Some(name) = queue.inspect().group_name(*group) else { continue };
                    self.replica.finish_all(&self.replica.inspect().message_ids_at(positions), Some(name));
                }
                QueueEvent::AllGone { positions, fate } => self.on_all_gone(now_ms, queue, positions, *fate),
                QueueEvent::Done { group, position, fate, .. } => {
                    let Some((message_id, name)) =
                        self.replica.inspect().message_id_at(position.0).zip(queue.inspect().group_name(*group))
                    else {
                        continue;
                    };
                    match fate {
                        EndReason::Dead(_) => drop(self.moving.insert((position.0, Some(name.to_owned())), message_id)),
                        _ => self.replica.finish(message_id, Some(name)),
                    }
                }
                QueueEvent::Gone { position, fate: EndReason::Dead(_), .. } => self.begin_move(position.0),
                QueueEvent::Gone { position, fate, left, .. } => {
                    let id = if let ItemOrStub::Item(item) = left { item.unique_id() } else { None };
                    self.on_gone(now_ms, queue, *position, *fate, id.as_deref(), awaits_store);
                }
            }
        }
    }

    /// Applies the result of a merge to the queue. `read_options` decodes the options that
    /// [`add_group`](Self::add_group) encoded.
    pub fn apply(
        &mut self,
        queue: &mut Queue<C>,
        changes: &MergeChanges,
        read_options: fn(&[u8]) -> GroupOptions,
    ) -> Vec<GroupChange> {
        let mut group_changes = Vec::new();
        changes.gone.bitmaps().for_each(|positions| queue.replication().settle(None, &positions));
        self.add_missing_groups(queue, read_options, &mut group_changes);
        for name in &changes.removed {
            let Some(group) = queue.inspect().group_named(name) else { continue };
            queue.replication().abandon_group(group);
            queue.consumers().remove_group(group);
            group_changes.push(GroupChange::Removed { group, is_deleted: changes.is_deleted });
            // A later group may have the same name.
            self.add_missing_groups(queue, read_options, &mut group_changes);
        }
        if !group_changes.is_empty() {
            queue.replication().drop_finished();
            self.consumers().mark_consumers_changed();
        }
        for (name, finished) in &changes.finished {
            let Some(group) = queue.inspect().group_named(name) else { continue };
            finished.bitmaps().for_each(|positions| queue.replication().settle(Some(group), &positions));
        }
        let is_paused = self.replica.summary().is_paused();
        if is_paused != queue.is_paused() {
            if is_paused {
                queue.pause();
            } else {
                queue.resume();
            }
            group_changes.push(GroupChange::Pause);
        }
        group_changes
    }

    /// Creates one of the queue's groups on all nodes, excluding the messages that the group does not receive here.
    pub fn add_group(
        &mut self,
        now: ClusterTime,
        queue: &Queue<C>,
        group: GroupId,
        encode_options: fn(GroupOptions) -> Vec<u8>,
    ) {
        let Some((_, name, options)) = queue.inspect().groups().find(|(id, ..)| *id == group) else { return };
        self.replica.add_group(now, name, encode_options(options));
        for positions in queue.inspect().finished_by(group) {
            self.replica.finish_all(&self.replica.inspect().message_ids_at(&positions), Some(name));
        }
    }

    /// Records that a message is being moved to another queue. Other nodes keep the message until the move is safe.
    pub fn begin_move(&mut self, position: u64) {
        self.moving.extend(self.replica.remove(position).map(|message_id| ((position, None), message_id)));
    }

    /// Completes a moved message on all nodes once the wait for its copies in the new queue is over. The completion is
    /// hidden if `is_under_replicated` is set.
    pub fn end_move(&mut self, position: u64, is_under_replicated: bool) {
        let moved: Vec<_> = self.moving.extract_if((position, None)..(position + 1, None), |_, _| true).collect();
        for ((_, group), message_id) in moved {
            self.replica.finish(message_id, group.as_deref());
            if is_under_replicated {
                self.hide_completion_with_duplicates(position, message_id);
            }
        }
        if self.replica.inspect().message_id_at(position).is_none() {
            self.finish_duplicates(position);
        }
    }

    /// Makes other nodes keep a message that is about to be acknowledged until its results have been replicated.
    pub fn hide_completion(&mut self, position: u64) {
        if let Some(message_id) = self.replica.inspect().message_id_at(position) {
            self.hide_completion_with_duplicates(position, message_id);
        }
    }

    /// Reveals hidden completions once their time is up. The host calls this before sending updates.
    /// `is_under_replicated` is true while any message on the node is short of copies.
    pub fn review_hidden_completions(&mut self, now_ms: u64, queue: &Queue<C>, is_under_replicated: bool) {
        // The next leader must know about every message that an at-most-once group has received.
        let are_needed = is_under_replicated && !has_at_most_once_group(queue);
        // Other nodes count these messages against the watermark, and would reject their own publishers.
        let terms = queue.terms();
        let messages_max = if terms.overflow == Overflow::Reject { terms.messages_max / 4 } else { usize::MAX };
        self.replica.review_hidden_completions(now_ms, are_needed, messages_max);
    }

    /// Hides the completion of a message and of its duplicates, which other nodes may hold in its place.
    fn hide_completion_with_duplicates(&mut self, position: u64, message_id: MessageId) {
        self.replica.hide_completion(message_id);
        for duplicate in self.duplicates.get(&position).into_iter().flatten() {
            self.replica.hide_completion(*duplicate);
        }
    }

    /// Decides whether a message that has left the queue is removed on all nodes or only on this one.
    fn on_gone(
        &mut self,
        now_ms: u64,
        queue: &Queue<C>,
        position: Position,
        fate: EndReason,
        id: Option<&[u8]>,
        awaits_store: bool,
    ) {
        let is_own = self
            .replica
            .inspect()
            .message_id_at(position.0)
            .is_some_and(|message_id| message_id.writer == self.writer());
        // Other nodes remember the deduplication ID, and would mistake the publisher's retry for a duplicate.
        let is_refused = self.withheld.remove(&position.0) || is_own && id.is_none() && awaits_store;
        match self.removal_scope(queue, fate) {
            RemovalScope::Lost => self.lose(now_ms, position.0),
            RemovalScope::Everywhere if fate == EndReason::Void && !is_refused => self.lose(now_ms, position.0),
            RemovalScope::Here => {
                self.duplicates.remove(&position.0);
                if let Some(message_id) = self.replica.remove(position.0) {
                    self.replica.mark_unseen(message_id);
                }
            }
            RemovalScope::Everywhere => {
                let window_ms = queue.inspect().window_left_ms(now_ms, id, position);
                self.finish(position.0, id.filter(|_| fate == EndReason::Acked), window_ms);
            }
        }
    }

    /// Like [`on_gone`](Self::on_gone), for stored messages.
    fn on_all_gone(&mut self, now_ms: u64, queue: &Queue<C>, positions: &Bitmap, fate: EndReason) {
        self.withheld.retain(|position| !positions.contains(*position));
        let bounds = positions.first()..positions.end();
        let duplicates: Vec<_> =
            self.duplicates.extract_if(bounds, |position, _| positions.contains(*position)).collect();
        let mut message_ids = self.replica.remove_all(positions);
        match self.removal_scope(queue, fate) {
            RemovalScope::Everywhere => {
                duplicates.into_iter().flat_map(|(_, all)| all).for_each(|duplicate| message_ids.insert(duplicate));
                self.replica.finish_all(&message_ids, None);
            }
            RemovalScope::Here => self.replica.mark_all_unseen(&message_ids),
            RemovalScope::Lost => {
                self.has_lost = true;
                self.replica.mark_all_unseen(&message_ids);
                self.replica.refuse(now_ms);
            }
        }
    }

    fn removal_scope(&self, queue: &Queue<C>, fate: EndReason) -> RemovalScope {
        match fate {
            EndReason::Lost => RemovalScope::Lost,
            EndReason::Evicted if !self.is_leader() => RemovalScope::Lost,
            // The local clock may have jumped while the node was off.
            EndReason::Expired if queue.inspect().role() == ReplicaRole::Follower => RemovalScope::Here,
            _ => RemovalScope::Everywhere,
        }
    }

    fn finish(&mut self, position: u64, id: Option<&[u8]>, window_ms: u64) {
        self.finish_duplicates(position);
        let Some(message_id) = self.replica.remove(position) else { return };
        self.replica.finish(message_id, None);
        for node in self.view.others().filter(|_| window_ms > 0) {
            let peer = self.peers.entry(node).or_default();
            peer.finished_ids.extend(id.map(|id| FinishedId { id: id.into(), window_ms }));
        }
    }

    fn lose(&mut self, now_ms: u64, position: u64) {
        self.has_lost = true;
        self.duplicates.remove(&position);
        if let Some(message_id) = self.replica.remove(position) {
            self.replica.lose(now_ms, message_id);
        }
    }

    fn finish_duplicates(&mut self, position: u64) {
        for message_id in self.duplicates.remove(&position).into_iter().flatten() {
            self.replica.finish(message_id, None);
        }
    }

    fn add_missing_groups(
        &self,
        queue: &mut Queue<C>,
        read_options: fn(&[u8]) -> GroupOptions,
        group_changes: &mut Vec<GroupChange>,
    ) {
        for (name, known) in self.replica.summary().present() {
            let options = read_options(&known.options);
            let Some((group, is_new)) = queue.consumers().add_group(name, options, false) else { continue };
            queue.replication().set_mode(group, options.mode);
            if is_new {
                group_changes.push(GroupChange::Added { group, name: name.to_owned(), options });
            }
        }
    }
}

/// Message copies: which ones to send to another node next, and which incoming ones the local queue accepts.
impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Adds deduplication IDs to the queue for messages that it may never have received.
    pub fn handle_finished_ids(now_ms: u64, queue: &mut Queue<C>, ids: &[FinishedId]) {
        for FinishedId { id, window_ms } in ids {
            if queue.inspect().find_id(now_ms, id).is_none() {
                queue.storage().restore_id(now_ms.saturating_add(*window_ms), id, Position(u64::MAX));
            }
        }
    }

    /// Returns true while a page read from the store for `node` is in memory or being loaded.
    #[must_use]
    pub fn has_page(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.copies.page.is_some())
    }

    /// Returns true if a message has the same deduplication ID as another one, and so does not need to be enqueued.
    ///
    /// Two nodes can accept messages with the same ID, and each keeps the one it received first. The duplicate only
    /// completes together with that original; if it completed immediately, each node would complete the other's message
    /// and both would be lost. If the original has already left the queue, the duplicate is completed, unless this node
    /// may have lost the original before it was delivered.
    fn absorb_duplicate(&mut self, now_ms: u64, queue: &mut Queue<C>, arrival: &IncomingCopy<'_>) -> bool {
        let IncomingCopy { message_id, unique_id: Some(id), window_ms, .. } = *arrival else { return false };
        // A known duplicate is resent in every round, even after its deduplication window has passed.
        if window_ms == 0 && self.duplicates.values().any(|duplicates| duplicates.contains(&message_id)) {
            return true;
        }
        let Some(original) = queue.inspect().find_original(now_ms, id, window_ms, LOST_MS) else { return false };
        match queue.inspect().get(original) {
            Some(ItemOrStub::Item(message)) if message.is_rejected_by_store() => false,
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

/// Consumers on other nodes. Every replica has a proxy for each remote consumer. The leader sends a proxy's deliveries
/// to the consumer's node and receives the verdicts in return.
impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Returns the local lease that another node's verdict refers to, along with the response. Returns `None` if the
    /// proxy no longer exists.
    #[must_use]
    pub fn lease_of(&self, from: NodeId, verdict: &wire::QueueVerdict) -> Option<(DeliveryRef, ConsumerResponse)> {
        let peer = self.peers.get(&from).filter(|_| verdict.receiver == self.writer())?;
        let ConsumerProxy { group, consumer, .. } = *peer.consumers.proxies.get(&verdict.consumer)?;
        let receipt =
            DeliveryRef { group, consumer, position: Position(verdict.position), lease: LeaseId(verdict.lease) };
        let answer = match verdict.kind().verdict(verdict.time_ms) {
            Some(verdict) => ConsumerResponse::End(verdict),
            None if verdict.kind() == VerdictKind::Extend => ConsumerResponse::Extend(verdict.time_ms),
            None => ConsumerResponse::Taken,
        };
        Some((receipt, answer))
    }
}

/// Sharing queue statistics from the leader with the nodes that do not hold all messages.
impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Provides the replica with the statistics for its next updates.
    pub fn share_stats(&mut self, queue: &Queue<C>) {
        self.replica.update_stats(|| collect_queue_stats(queue), is_nearly_full(queue));
    }

    /// Counts the leader's messages against the local watermarks.
    pub fn adopt_occupancy(&self, queue: &mut Queue<C>) {
        let occupancy = |stats: &QueueStats| Occupancy { messages: stats.messages.into(), bytes: stats.bytes.into() };
        queue.replication().set_occupancy_at_leader(self.stats_at_leader().map(occupancy));
    }

    /// Returns the leader's statistics, or `None` if the local node has all messages.
    #[must_use]
    pub fn stats_at_leader(&self) -> Option<&QueueStats> {
        Some(&self.replica.inspect().inventory()?.stats)
    }

    /// Returns true if the message count is based on information from a holder.
    #[must_use]
    pub fn knows_all_messages(&self, now_ms: u64, membership: &Membership) -> bool {
        let is_in_sync = self.replica.inspect().is_agreed(now_ms) && !self.replica.inspect().is_behind();
        self.reaches_leader() && is_in_sync && self.reaches_holder(membership)
    }
}

/// Views.
impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Exchanges consumers, deliveries and verdicts with other nodes.
    pub const fn consumers(&mut self) -> ConsumerExchange<'_, C, W> {
        ConsumerExchange { replicated: self }
    }

    /// Exchanges message copies with other nodes.
    pub const fn copies(&mut self) -> CopyExchange<'_, C, W> {
        CopyExchange { replicated: self }
    }
}

/// State for the replica on another node.
#[derive(Debug)]
struct PeerReplica<C> {
    consumers: RemoteConsumers<C>,
    copies: CopyStream<C>,
    /// Deduplication IDs of acknowledged messages, to be sent with the next update.
    finished_ids: Vec<FinishedId>,
}

impl<C> Default for PeerReplica<C> {
    fn default() -> Self {
        Self { consumers: RemoteConsumers::default(), copies: CopyStream::default(), finished_ids: Vec::new() }
    }
}

/// The nodes on which a message is removed after it leaves the local queue.
#[derive(Debug, Clone, Copy)]
enum RemovalScope {
    Everywhere,
    /// Only this node. The next round may resend the message.
    Here,
    /// Only this node, which requests the message again after a backoff.
    Lost,
}

/// The stream of copies between the local node and one peer.
#[derive(Debug)]
struct CopyStream<C> {
    /// Messages read from the store for the peer, by position. `None` if no page is being read or sent.
    page: Option<BTreeMap<u64, C>>,
    is_loading: bool,
    /// Earliest time of the next read.
    load_at_ms: u64,
    /// The last delayed message received from the peer.
    last_delayed: Option<DelayedCopy>,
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

    /// Returns the delay for a message from the peer. Compensates for varying transit times, so that messages with
    /// equal delays stay in order. Never shortens a delay.
    fn delay_ms(&mut self, now_ms: u64, arrival: &IncomingCopy<'_>) -> u64 {
        let IncomingCopy { delay_ms, due_at, published_unix_ms, .. } = *arrival;
        let Some(theirs) = due_at.filter(|_| delay_ms > 0) else { return delay_ms };
        let offset_ms = i128::from(now_ms) + i128::from(delay_ms) - i128::from(theirs.as_ms());
        // The influence of an earlier slow message fades with the time since it was published.
        let faded =
            |last: DelayedCopy| last.offset_ms - i128::from(published_unix_ms.abs_diff(last.published_unix_ms) / 2);
        let least_ms = self.last_delayed.map_or(offset_ms, faded);
        let more_ms = u64::try_from(least_ms - offset_ms).unwrap_or(0).min(LOST_MS);
        self.last_delayed = Some(DelayedCopy { offset_ms: offset_ms + i128::from(more_ms), published_unix_ms });
        delay_ms.saturating_add(more_ms)
    }
}

/// A delayed message from another node.
#[derive(Debug, Clone, Copy)]
struct DelayedCopy {
    /// The local due time minus the peer's due time.
    offset_ms: i128,
    published_unix_ms: u64,
}

/// The consumers on one other node, and the local consumers' responses to that node.
#[derive(Debug)]
struct RemoteConsumers<C> {
    /// The remote replica's writer ID.
    writer: u64,
    listed: Vec<wire::ConsumerCredit>,
    proxies: BTreeMap<u32, ConsumerProxy<C>>,
    verdicts: Vec<wire::QueueVerdict>,
    /// True if the node has the current list of local consumers.
    has_own_list: bool,
    absent_since_ms: Option<u64>,
}

impl<C> Default for RemoteConsumers<C> {
    fn default() -> Self {
        Self {
            writer: 0,
            listed: Vec::new(),
            proxies: BTreeMap::new(),
            verdicts: Vec::new(),
            has_own_list: false,
            absent_since_ms: None,
        }
    }
}

impl<C: Replicable> RemoteConsumers<C> {
    /// Updates the proxies to match the listed consumers.
    fn attach_proxies<I: DeliveryInbox<C>>(&mut self, now_ms: u64, queue: &mut Queue<C>, inboxes: &mut Inboxes<I>) {
        let mut old = std::mem::take(&mut self.proxies);
        for remote in &self.listed {
            let Some(group) = queue.inspect().group_named(&remote.group) else { continue };
            let credit = Credit { messages: remote.credit, is_adaptive: remote.is_adaptive, lease_ms: remote.lease_ms };
            let known = old.remove(&remote.id).filter(|proxy| inboxes.contains_key(&(proxy.group, proxy.consumer)));
            let proxy = known.or_else(|| {
                let consumer = queue.consumers().attach(group, credit)?;
                inboxes.insert((group, consumer), Arc::new(I::for_proxy(remote)));
                Some(ConsumerProxy { group, consumer, unsent: VecDeque::new() })
            });
            let Some(proxy) = proxy else { continue };
            queue.consumers().set_credit(group, proxy.consumer, credit);
            self.proxies.insert(remote.id, proxy);
        }
        for ConsumerProxy { group, consumer, .. } in old.into_values() {
            queue.consumers().detach(now_ms, group, consumer);
            inboxes.remove(&(group, consumer));
        }
    }
}

/// A stand-in for a consumer on another node.
#[derive(Debug)]
struct ConsumerProxy<C> {
    group: GroupId,
    consumer: ConsumerId,
    unsent: VecDeque<Parcel<C>>,
}

fn has_at_most_once_group<C: Replicable>(queue: &Queue<C>) -> bool {
    queue.inspect().groups().any(|(.., options)| options.mode == Mode::AtMostOnce)
}

fn collect_queue_stats<C: Replicable>(queue: &Queue<C>) -> QueueStats {
    let groups = queue.inspect().groups().map(|(group, name, _)| {
        let GroupStats { pending, leased, waiting, .. } = queue.inspect().group_stats(group);
        let stats = wire::WireGroupStats { pending: pending as u64, leased: leased as u64, waiting: waiting as u64 };
        (name.to_owned(), stats)
    });
    let Occupancy { messages, bytes } = queue.inspect().occupancy();
    QueueStats {
        messages: messages.into(),
        bytes: bytes.into(),
        oldest_unix_ms: queue.inspect().first_item().map(C::published_unix_ms),
        groups: groups.collect(),
    }
}

/// Returns true if other nodes may soon need to reject messages, so that stale statistics are not good enough.
fn is_nearly_full<C: QueueItem>(queue: &Queue<C>) -> bool {
    let terms = queue.terms();
    let is_near = |used: u64, watermark: u64| used >= watermark - watermark / 4;
    terms.overflow == Overflow::Reject
        && (is_near(queue.len() as u64, terms.messages_max as u64) || is_near(queue.bytes(), terms.bytes_max))
}

#[cfg(test)]
mod tests;
