//! One node's replica of a queue.

mod inspect_view;
mod waiters_view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use primer_core::{queue::ReplicaRole, time::ClusterTime};
use primer_sets::{Bitmap, RangeSet, RunLane, RunMap};

pub use self::{inspect_view::QueueReplicaView, waiters_view::WaitersView};
use super::{
    maybe_delivered::{MaybeDelivered, ReplicaSnapshot},
    placement::{Placement, Shedding, choose},
    summary::{GroupState, Leadership, ReplicaSummary},
    sync_round::{StreamMark, SyncRound, UnconfirmedUpdate},
    wire::{Inventory, QueueStats, ReplicaUpdate},
};
use crate::{
    copies::placement::{Candidate, ClusterView},
    id::NodeId,
    limits::{
        ENDS_HIDDEN_MS_MAX, FORMER_MAX, FULL_HAND_OVER_MS, HAND_OVER_MS, LARGE_BACKLOG_BYTES, LOST_MS, PAGE_BYTES_MAX,
        QUIET_MS, REFUSAL_MS, REFUSAL_PAUSE_MS, SURPLUS_TIMEOUT_MS,
    },
    message_id::{MessageId, MessageIdSet},
};

/// The result of a merge, which the host applies to its queue. The host also adds any missing groups and updates the
/// paused state.
#[derive(Debug, Default)]
pub struct MergeChanges {
    /// Positions of messages that have left the queue.
    pub gone: RangeSet,
    /// Removed groups. A new group may have the same name.
    pub removed: Vec<String>,
    /// True if the groups were removed because the queue was deleted.
    pub is_deleted: bool,
    /// Positions of finished messages, by group.
    pub finished: Vec<(String, RangeSet)>,
    /// True if the host should accept the update's messages.
    pub accepts_copies: bool,
}

/// The host's response when it is asked for a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageLookup {
    /// The message is sent with the update, and has this size in bytes.
    Sent(usize),
    /// The message must be read first.
    Later,
    /// The message must not leave the node until the host releases it.
    Withheld,
}

/// One node's replication state for one queue. It performs no I/O and has no clock. The host stores the messages, and
/// identifies them by their positions in its queue. `W` identifies a waiting publisher or command.
///
/// At startup, the host [inserts](Self::insert) its stored messages and [merges](Self::merge) its stored summary. It
/// then reports these inputs as they occur:
///
/// - **The view changes:** [`place`](Self::place). It also calls [`record_partition`](Self::record_partition) before it
///   adds or dispatches a message.
/// - **A message is published:** [`insert`](Self::insert) it under [`next_message_id`](Self::next_message_id), and
///   register the publisher with [`WaitersView::await_copies`].
/// - **A group finishes a message:** [`finish`](Self::finish).
/// - **A message leaves the queue:** [`remove`](Self::remove), followed by [`finish`](Self::finish) if all nodes must
///   drop it, or by [`lose`](Self::lose) if they must resend it.
/// - **An update arrives:** [`handle_update`](Self::handle_update), and apply the returned [`MergeChanges`]. If they
///   allow it, insert the copies that the replica has not [seen](QueueReplicaView::has_seen), or
///   [`refuse`](Self::refuse) them if there is no space. If the update has `wants_stored` set, make the copies durable
///   before responding.
/// - **An operator changes the queue:** [`add_group`](Self::add_group), [`remove_group`](Self::remove_group) or
///   [`set_paused`](Self::set_paused). To delete the queue, merge its [`tombstone`](Self::tombstone).
///
/// After any input, and periodically until the replica [is idle](Self::is_idle), the host collects the outputs:
///
/// 1. Call [`elect`](Self::elect) and [`pass_token`](Self::pass_token). If the token moved, make the summary durable
///    before step 4.
/// 2. Drop the messages returned by [`take_surplus`](Self::take_surplus).
/// 3. Respond to the waiters returned by [`WaitersView::take_settled`].
/// 4. Send each other node the result of [`poll_update`](Self::poll_update), in order.
/// 5. Store the summary returned by [`take_unstored`](Self::take_unstored).
///
/// The host may only dispatch as far as its current [`role`](Self::role) allows. Read-only queries are in
/// [`inspect`](Self::inspect). [`ReplicatedQueue`](super::replicated::ReplicatedQueue) connects a replica to a core
/// queue.
#[derive(Debug)]
pub struct QueueReplica<W> {
    /// Last message ID assigned by the replica.
    last: MessageId,
    summary: ReplicaSummary,
    message_ids: RunMap<u64, MessageId>,
    positions: RunMap<MessageId, u64>,
    /// Position just past the last message.
    end: u64,
    /// Messages that are held, done, or about to be done.
    seen: MessageIdSet,
    placement: Placement,
    /// See [`defer_backlogs`](Self::defer_backlogs).
    message_bytes: Option<u64>,
    /// The inventory from a leader's latest update.
    inventory: Option<Inventory>,
    /// Messages listed in any inventory that were neither held nor done here as of the latest one.
    listed: MessageIdSet,
    /// The host queue's statistics, for inclusion in the local node's inventories.
    stats: Option<QueueStats>,
    /// The current round with each node in the view.
    rounds: BTreeMap<NodeId, SyncRound>,
    /// Each node's latest update, provided that no message from its round is missing here.
    unbroken: BTreeMap<NodeId, UpdateId>,
    /// Duration and end time of the backoff after the last rejection. `None` if messages have been added or removed
    /// since.
    pub(super) refusal_ms: Option<(u64, u64)>,
    /// Highest known round.
    last_round: u64,
    /// A leader that is not in the view, and when its absence began.
    absent: Option<(Leadership, u64)>,
    /// When the local node stopped dispatching in order to hand over the queue.
    resigned_ms: Option<u64>,
    /// A node that has older messages that are missing here. A leader hands the queue over to that node; any other
    /// replica clears the field.
    intact_node: Option<NodeId>,
    maybe_delivered: MaybeDelivered,
    hidden_ends: HiddenCompletions,
    last_wait: u64,
    /// The last wait that ended with too few copies.
    last_under_replicated: StreamMark,
    publishers: VecDeque<(StreamMark, W)>,
    barriers: VecDeque<(StreamMark, W)>,
    is_stored: bool,
}

impl<W> QueueReplica<W> {
    /// Creates an empty replica. `writer` comes from [`new_writer`](crate::message_id::new_writer), and must be nonzero
    /// and never reused.
    #[must_use]
    pub fn new(writer: u64) -> Self {
        Self {
            last: MessageId { writer, number: 0 },
            summary: ReplicaSummary::default(),
            message_ids: RunMap::default(),
            positions: RunMap::default(),
            end: 0,
            seen: MessageIdSet::default(),
            placement: Placement::default(),
            message_bytes: None,
            inventory: None,
            listed: MessageIdSet::default(),
            stats: None,
            rounds: BTreeMap::new(),
            unbroken: BTreeMap::new(),
            refusal_ms: None,
            last_round: 0,
            absent: None,
            resigned_ms: None,
            intact_node: None,
            maybe_delivered: MaybeDelivered::default(),
            hidden_ends: HiddenCompletions::default(),
            last_wait: 0,
            last_under_replicated: StreamMark::default(),
            publishers: VecDeque::new(),
            barriers: VecDeque::new(),
            is_stored: false,
        }
    }

    /// Chooses `copies` holders for the queue `name` and starts a new round with each node. The host calls this
    /// whenever the view or `copies` changes.
    pub fn place(&mut self, now_ms: u64, view: &ClusterView, name: &str, copies: usize) {
        self.update_own_place(view);
        self.placement = self.placement.next(view, name, copies);
        self.last_round = self.last_round.saturating_add(1);
        self.refusal_ms = None;
        let writer = |node| self.rounds.get(&node).map_or(0, |round| round.writer);
        self.rounds =
            view.others().map(|node| (node, SyncRound::begin(now_ms, self.last_round, writer(node)))).collect();
    }

    /// Records the number of unreachable nodes that may be dispatching. The host calls this before every dispatch and
    /// before adding a message.
    pub fn record_partition(&mut self, now_ms: u64, absent: usize) {
        if absent > 0 || self.maybe_delivered.is_open() {
            let is_in_sync = self.inspect().is_agreed(now_ms) && !self.inspect().is_behind();
            self.maybe_delivered
                .update(now_ms, ReplicaSnapshot { absent, is_in_sync, leader: self.summary.leader, end: self.end });
        }
    }

    /// Returns the ID for the next locally published message.
    #[must_use]
    pub const fn next_message_id(&self) -> MessageId {
        MessageId { writer: self.last.writer, number: self.last.number + 1 }
    }

    /// Records a message appended to the host's queue.
    ///
    /// # Panics
    /// Panics if the position is not higher than all earlier ones, or if the message is already held.
    pub fn insert(&mut self, position: u64, message_id: MessageId) {
        assert!(position >= self.end, "positions ascend");
        self.positions.insert(message_id, position);
        self.message_ids.insert(position, message_id);
        self.seen.insert(message_id);
        self.end = position + 1;
        if message_id == self.next_message_id() {
            self.last = message_id;
        }
        if message_id.writer != self.last.writer {
            self.on_space_freed(); // a refill that outruns the disk is refused now and then, and makes progress
        }
        self.placement.handle_insert(message_id);
        if self.maybe_delivered.is_open()
            && self.inventory.as_ref().is_some_and(|inventory| inventory.message_ids.contains(message_id))
        {
            self.maybe_delivered.handle_late_copy(self.end);
        }
    }

    /// Records messages found at startup. Returns the positions of those whose IDs had already been seen.
    pub(crate) fn restore(&mut self, lane: &RunLane<MessageId>) -> Bitmap {
        let writer = lane.first_value();
        let mut numbers = lane.values().clone();
        numbers.subtract(&self.seen.numbers_among(writer, &numbers));
        let mut repeated = lane.keys().clone();
        if let Some(new) = lane.inverse(0).with_keys(&numbers) {
            self.positions.insert_lane(writer, &new);
            self.message_ids.insert_lane(0, &new.inverse(writer));
            self.seen.insert_bitmap(writer, &numbers);
            self.end = self.end.max(new.values().end());
            repeated.subtract(new.values());
        }
        repeated
    }

    /// Records that a message has left the host's queue. The host then calls [`finish`](Self::finish) or
    /// [`lose`](Self::lose). Returns `None` if a merge already removed the message.
    pub fn remove(&mut self, position: u64) -> Option<MessageId> {
        let message_id = self.message_ids.remove(position)?;
        self.positions.remove(message_id);
        self.on_space_freed();
        Some(message_id)
    }

    /// Like [`remove`](Self::remove), for many messages.
    pub(super) fn remove_all(&mut self, positions: &Bitmap) -> MessageIdSet {
        let mut removed = MessageIdSet::default();
        for lane in self.message_ids.remove_all(0, positions) {
            self.positions.remove_all(lane.first_value(), lane.values());
            removed.insert_bitmap(lane.first_value(), lane.values());
            self.on_space_freed();
        }
        removed
    }

    /// Like [`finish`](Self::finish), for many messages.
    pub(super) fn finish_all(&mut self, message_ids: &MessageIdSet, group: Option<&str>) {
        let new = message_ids.without(&self.summary.done);
        if new.is_empty() {
            return;
        }
        self.is_stored = false;
        let Some(name) = group else {
            self.summary.done.add(&new);
            self.seen.add(&new);
            self.summary.groups.values_mut().for_each(|group| group.done.subtract(&new));
            return self.rounds.values_mut().for_each(|round| round.unreported.done.add(&new));
        };
        let Some(group) = self.summary.groups.get_mut(name).filter(|group| group.is_present()) else { return };
        let new = new.without(&group.done);
        group.done.add(&new);
        for round in self.rounds.values_mut().filter(|_| !new.is_empty()) {
            round.unreported.groups.entry(name.to_owned()).or_insert_with(|| group.header()).done.add(&new);
        }
    }

    /// Like [`mark_unseen`](Self::mark_unseen), for many messages.
    pub(super) fn mark_all_unseen(&mut self, message_ids: &MessageIdSet) {
        self.seen.subtract(&message_ids.without(&self.summary.done));
    }

    /// Marks a message as done on all nodes, either for one group or for all groups.
    pub fn finish(&mut self, message_id: MessageId, group: Option<&str>) {
        if self.inspect().is_done(message_id, group) {
            return;
        }
        self.is_stored = false;
        let Some(name) = group else {
            self.summary.done.insert(message_id);
            self.seen.insert(message_id);
            self.summary.groups.values_mut().for_each(|group| group.done.remove(message_id));
            return self.rounds.values_mut().for_each(|round| round.unreported.done.insert(message_id));
        };
        let Some(group) = self.summary.groups.get_mut(name).filter(|group| group.is_present()) else { return };
        group.done.insert(message_id);
        for round in self.rounds.values_mut() {
            round.unreported.groups.entry(name.to_owned()).or_insert_with(|| group.header()).done.insert(message_id);
        }
    }

    /// Records that a message was lost on the local node only, so that other nodes resend it.
    pub fn lose(&mut self, now_ms: u64, message_id: MessageId) {
        self.mark_unseen(message_id);
        self.refuse(now_ms);
    }

    /// Allows other nodes to resend a removed message in the next round.
    pub(super) fn mark_unseen(&mut self, message_id: MessageId) {
        if !self.summary.done.contains(message_id) {
            self.seen.remove(message_id);
        }
    }

    /// Creates a group on all nodes, unless it already exists.
    pub fn add_group(&mut self, now: ClusterTime, name: &str, options: Vec<u8>) {
        let group = self.summary.groups.entry(name.to_owned()).or_default();
        if !group.is_present() {
            group.created_cluster_ms = now.as_ms().max(group.removed_cluster_ms.saturating_add(1));
            group.options = options;
            self.schedule_full_summary();
        }
    }

    /// Removes a group on all nodes. A later creation that the local node has not heard of is unaffected.
    pub fn remove_group(&mut self, name: &str) {
        self.summary.groups.get_mut(name).into_iter().for_each(GroupState::remove);
        self.schedule_full_summary();
    }

    /// Pauses or resumes the queue on all nodes. The latest change wins.
    pub fn set_paused(&mut self, now: ClusterTime, is_paused: bool) {
        self.summary.set_paused(now, is_paused);
        self.schedule_full_summary();
    }

    /// Returns a summary that removes all known messages and groups. Messages unknown to this node are unaffected.
    #[must_use]
    pub fn tombstone(&self, now: ClusterTime) -> ReplicaSummary {
        let deleted_cluster_ms = now.as_ms().max(self.summary.deleted_cluster_ms.saturating_add(1));
        let mut summary = ReplicaSummary { done: self.seen.clone(), deleted_cluster_ms, ..self.summary.clone() };
        summary.done.add(&self.unseen());
        summary.groups.values_mut().for_each(GroupState::remove);
        summary.set_paused(now, false);
        summary
    }

    /// Merges a summary from another replica or from the store.
    pub fn merge(&mut self, summary: &ReplicaSummary) -> MergeChanges {
        let is_deleted = summary.deleted_cluster_ms > self.summary.deleted_cluster_ms;
        let news = self.summary.merge(summary);
        self.is_stored &= news.done.is_empty() && news.done_by.is_empty();
        if news.has_header {
            self.schedule_full_summary();
        }
        self.seen.add(&news.done);
        let gone = self.find(&news.done);
        for positions in gone.bitmaps() {
            self.remove_all(&positions);
        }
        let finished = news.done_by.into_iter().map(|(name, done)| (name, self.find(&done))).collect();
        MergeChanges { gone, removed: news.removed, is_deleted, finished, accepts_copies: false }
    }

    /// Returns the summary for the host to persist, if it has changed since the last call.
    pub fn take_unstored(&mut self) -> Option<&ReplicaSummary> {
        if std::mem::replace(&mut self.is_stored, true) {
            return None;
        }
        self.prune_summary();
        Some(&self.summary)
    }

    /// Returns the replica's state, excluding the messages.
    #[must_use]
    pub const fn summary(&self) -> &ReplicaSummary {
        &self.summary
    }

    /// Returns true if there is nothing to do until the next input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.rounds.values().all(SyncRound::is_quiescent)
            && !self.placement.is_shedding()
            && self.is_stored
            && self.absent.is_none()
            && !self.is_resigning()
            && !self.hides_completions()
            && self.publishers.is_empty()
            && self.barriers.is_empty()
    }

    /// Schedules the full summary to be persisted and sent to all nodes again.
    pub fn schedule_full_summary(&mut self) {
        self.is_stored = false;
        self.rounds.values_mut().for_each(|round| round.needs_full_summary = true);
    }

    /// Starts a new round with a node, if it is in the view.
    fn begin_round(&mut self, now_ms: u64, node: NodeId) {
        if let Some(round) = self.rounds.get_mut(&node) {
            self.last_round = self.last_round.saturating_add(1);
            *round = SyncRound::begin(now_ms, self.last_round, round.writer);
        }
    }

    fn begin_all_rounds(&mut self, now_ms: u64) {
        let nodes: Vec<NodeId> = self.rounds.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.begin_round(now_ms, node));
    }

    /// Shortens the backoff after a rejection, now that there is space again.
    fn on_space_freed(&mut self) {
        if let Some((pause_ms, end_ms)) = self.refusal_ms.take() {
            let ends = self.rounds.values_mut().filter_map(|round| round.refuses_until_ms.as_mut());
            ends.for_each(|until_ms| *until_ms = end_ms - pause_ms + REFUSAL_MS);
        }
    }

    /// Returns the positions of the held messages among the given IDs.
    fn find(&self, message_ids: &MessageIdSet) -> RangeSet {
        let mut positions = RangeSet::new();
        for (writer, numbers) in message_ids.pieces() {
            self.positions.select(writer, &numbers).for_each(|lane| positions.insert_bitmap(0, lane.values()));
        }
        positions
    }

    /// Limits the size of the summary. A pruned message or group reappears if an absent node still has it.
    fn prune_summary(&mut self) {
        let ReplicaSummary { groups, done, .. } = &mut self.summary;
        let removals: BTreeSet<u64> = groups.values().map(|group| group.removed_cluster_ms).collect();
        if let Some(newest) = removals.into_iter().nth_back(FORMER_MAX) {
            groups.retain(|_, group| group.is_present() || group.removed_cluster_ms > newest);
        }
        let mut writers: BTreeSet<u64> = done.pieces().map(|(first, _)| first.writer).collect();
        writers
            .retain(|writer| *writer != self.last.writer && self.rounds.values().all(|round| round.writer != *writer));
        for writer in writers.into_iter().rev().skip(FORMER_MAX) {
            let old = done.writer_subset(writer, usize::MAX);
            done.subtract(&old);
            self.seen.subtract(&old);
        }
    }
}

/// Exchanging updates. Messages are sent in queue order, so that no message overtakes an older one.
impl<W> QueueReplica<W> {
    /// Handles an update from the replica `writer` on another node.
    pub fn handle_update(&mut self, now_ms: u64, from: NodeId, writer: u64, update: &ReplicaUpdate) -> MergeChanges {
        // Messages from an earlier round are still accepted, because on a slow link a large message can take longer
        // than a whole round.
        let id = UpdateId { writer, round: update.round, number: update.number };
        let follows = self.unbroken.remove(&from) == Some(UpdateId { number: id.number.wrapping_sub(1), ..id });
        let is_sender_gone = self.rounds.get(&from).is_none_or(|round| round.writer != writer);
        let in_round = self.continue_round(now_ms, from, writer, update);
        let Some(accepts_copies) = in_round.or(follows.then_some(true)) else { return MergeChanges::default() };
        if in_round.is_none() && is_sender_gone {
            // The sender may not have reached any other node with this update, and the current rounds would not forward
            // it.
            self.begin_all_rounds(now_ms);
        }
        if accepts_copies {
            self.unbroken.insert(from, id);
        }
        self.placement.set_stepped_back(from, !update.keeps_place);
        self.release_former();
        let changes = MergeChanges { accepts_copies, ..self.merge(&update.summary) };
        let is_for_current_queue = update.summary.deleted_cluster_ms == self.summary.deleted_cluster_ms;
        if self.summary.leader.holder() == Some(from) && is_for_current_queue {
            self.take_inventory(update.inventory.as_ref());
        }
        if self.has_hole(&update.seen) {
            self.intact_node = Some(from);
        }
        changes
    }

    /// Returns true if one of these messages is missing here even though a later message from the same writer is held.
    /// A corrupt disk leaves such holes. The missing message then ends up at the back of the queue, out of order.
    fn has_hole(&self, elsewhere: &MessageIdSet) -> bool {
        let is_overtaken =
            |first: MessageId| self.positions.runs(first..=MessageId { number: u64::MAX, ..first }).next().is_some();
        elsewhere.without(&self.seen).runs().any(|(first, _)| is_overtaken(first))
    }

    /// Returns whether the round accepts the update's messages, or `None` if the update is not part of the round.
    fn continue_round(&mut self, now_ms: u64, from: NodeId, writer: u64, update: &ReplicaUpdate) -> Option<bool> {
        self.last_round = self.last_round.max(update.round);
        let round = self.rounds.get_mut(&from)?;
        let is_for_us = update.receiver == 0 || update.receiver == self.last.writer;
        if update.round > round.id && update.number == 1 {
            *round = SyncRound::begin(now_ms, update.round, writer);
        }
        if update.round < round.id && writer == round.writer {
            return None; // the first update of the present round has the same news
        }
        let is_next = (update.round, update.number) == (round.id, round.received + 1);
        if !is_for_us || !is_next || round.writer != 0 && round.writer != writer {
            self.last_round = self.last_round.saturating_add(1);
            *round = SyncRound::begin(now_ms, self.last_round, writer);
            return None;
        }
        round.receive(now_ms, update);
        if update.number == 1 {
            round.writer = writer;
            round.horizon = self.end;
            let lacking = self.seen.without(&self.summary.done).without(&round.has);
            round.lacking = lacking.len();
            // Skipping the node's existing messages one by one would take seconds in a long backlog.
            let first_held = |(first, last): (MessageId, u64)| {
                let numbers = Bitmap::run(first.number, (last - first.number).saturating_add(1));
                self.positions.select(first, &numbers).map(|lane| lane.values().first()).min()
            };
            round.cursor.position = lacking.runs().filter_map(first_held).min().unwrap_or(self.end);
        }
        Some(round.refuses_until_ms.is_none())
    }

    /// Records that the local node is out of space. Other nodes stop sending and retry after a backoff, which doubles
    /// until a message leaves the queue, a copy is accepted, or the view changes.
    pub fn refuse(&mut self, now_ms: u64) {
        self.unbroken.clear();
        let begin = |pause_ms| (pause_ms, now_ms + pause_ms);
        let (_, end_ms) = *self.refusal_ms.insert(match self.refusal_ms {
            Some(running @ (_, end_ms)) if now_ms < end_ms => running,
            Some((pause_ms, _)) => begin(REFUSAL_PAUSE_MS.after(pause_ms)),
            None => begin(REFUSAL_PAUSE_MS.first),
        });
        for round in self.rounds.values_mut().filter(|round| round.refuses_until_ms.is_none()) {
            round.refuses_until_ms = Some(end_ms);
            round.owes_answer = true;
        }
    }

    /// Resumes sending withheld messages, starting at `position`.
    pub(super) fn rewind(&mut self, position: u64) {
        self.rounds.values_mut().for_each(|round| round.cursor.position = round.cursor.position.min(position));
    }

    /// Returns the next update for a node, if any. Calls `lookup` for each message that the node is missing.
    pub fn poll_update(
        &mut self,
        now_ms: u64,
        to: NodeId,
        mut lookup: impl FnMut(u64, MessageId) -> MessageLookup,
    ) -> Option<ReplicaUpdate> {
        self.refresh_round(now_ms, to);
        let round = self.rounds.get_mut(&to)?;
        if round.is_stalled(now_ms) && !round.owes_answer {
            return None;
        }
        let before = round.cursor;
        let mut bytes = 0;
        let mut is_last = false;
        if round.accepts_messages() {
            let mut from = before.position;
            let stop = loop {
                let Some((position, run)) = self.message_ids.runs(from..=u64::MAX).next() else { break None };
                let message_id = run.first_value;
                let is_wanted = position < round.horizon || message_id.writer == self.last.writer;
                let skipped = if is_wanted { round.has.run_len_from(message_id).min(run.len) } else { run.len };
                from = position + skipped.max(1);
                if skipped > 0 {
                    continue;
                }
                match if bytes < PAGE_BYTES_MAX { lookup(position, message_id) } else { MessageLookup::Later } {
                    MessageLookup::Sent(more) => {
                        bytes += more.max(1);
                        round.has.insert(message_id);
                    }
                    MessageLookup::Later => break Some(position),
                    MessageLookup::Withheld => {}
                }
            };
            round.cursor.position = stop.unwrap_or(self.end);
            is_last = stop.is_none();
        }
        round.cursor.wait = self.last_wait;
        let is_awaited = if round.is_to_holder {
            let has_progress = |mark: StreamMark| before.position < mark.position.min(round.cursor.position);
            before.wait < self.last_wait || self.publishers.back().is_some_and(|(mark, _)| has_progress(*mark))
        } else {
            self.barriers.back().is_some_and(|(mark, _)| before.wait < mark.wait)
        };
        let catches_up = is_last && !round.is_caught_up && !round.unconfirmed.iter().any(|sent| sent.is_last);
        let wants_answer = bytes > 0 || round.sent == 0 || is_awaited || catches_up;
        if wants_answer {
            if round.unconfirmed.is_empty() {
                round.awaited_since_ms = now_ms;
            }
            round.unconfirmed.push_back(UnconfirmedUpdate {
                number: round.sent + 1,
                mark: round.cursor,
                bytes,
                is_last,
            });
        }
        let is_backlog = before.position < round.horizon;
        let is_due = wants_answer || round.owes_answer || round.needs_full_summary || round.is_update_due(now_ms, to);
        is_due.then(|| self.next_update(now_ms, to, wants_answer, is_backlog))?
    }

    /// Starts a new round after an out-of-space backoff, or when the node has become a holder.
    fn refresh_round(&mut self, now_ms: u64, to: NodeId) {
        let is_to_holder = self.inspect().is_holder(to);
        let Some(round) = self.rounds.get(&to) else { return };
        let is_deferred = self.defers_backlog(to, round);
        let has_become_holder = is_to_holder && !round.is_to_holder && round.sent > 0;
        if has_become_holder || round.refuses_until_ms.is_some_and(|until_ms| until_ms <= now_ms) {
            self.begin_round(now_ms, to);
        }
        if let Some(round) = self.rounds.get_mut(&to) {
            round.is_deferred = is_deferred;
            round.owes_answer |= std::mem::replace(&mut round.is_to_holder, is_to_holder) != is_to_holder;
        }
    }

    fn next_update(&mut self, now_ms: u64, to: NodeId, wants_answer: bool, is_backlog: bool) -> Option<ReplicaUpdate> {
        let inventory = self.inventory_for(to);
        let round = self.rounds.get_mut(&to)?;
        let unreported = std::mem::take(&mut round.unreported);
        let needs_full_summary = std::mem::take(&mut round.needs_full_summary);
        round.owes_answer = false;
        round.has_new_stats = false;
        round.sent_ms = now_ms;
        round.sent += 1;
        round.has.add(&unreported.done); // closes the gaps of messages that were done before they were sent
        let ReplicaSummary { leader, token_holder, deleted_cluster_ms, .. } = self.summary;
        let summary = if needs_full_summary {
            self.summary.clone()
        } else {
            ReplicaSummary { leader, token_holder, deleted_cluster_ms, ..unreported }
        };
        let summary = self.without_hidden_completions(summary);
        let round = self.rounds.get(&to)?;
        Some(ReplicaUpdate {
            receiver: round.writer,
            round: round.id,
            number: round.sent,
            confirmed: round.received,
            wants_answer,
            is_backlog,
            has_backlog: round.has_backlog(),
            is_chosen: self.placement.is_chosen(self.placement.own),
            keeps_place: !self.placement.has_stepped_back(self.placement.own),
            is_to_holder: round.is_to_holder,
            wants_stored: self.placement.asks_to_store(to) && !round.is_caught_up,
            inventory,
            is_refusing: round.refuses_until_ms.is_some(),
            summary,
            seen: if round.sent == 1 { self.seen.clone() } else { MessageIdSet::default() },
        })
    }
}

/// Managing the holders. See `placement.rs` for the rules.
impl<W> QueueReplica<W> {
    /// Lets large backlogs wait for a holder that is briefly offline. `message_bytes` is the mean message size.
    ///
    /// A node only accepts messages in order, so new messages are short one copy in the meantime. The host therefore
    /// passes `None` if publishers require all copies.
    pub const fn defer_backlogs(&mut self, message_bytes: Option<u64>) {
        self.message_bytes = message_bytes;
    }

    /// Returns true if a node receives no messages for now, because it is only a stand-in and is missing many.
    fn defers_backlog(&self, to: NodeId, round: &SyncRound) -> bool {
        let is_needed = self.placement.backlog_holders.contains(&to) || self.summary.leader.holder() == Some(to);
        // Consumers may have drained the backlog since the round began.
        let lacking = round.lacking.min(self.message_ids.len() as u64);
        let is_large = self.message_bytes.is_some_and(|bytes| lacking.saturating_mul(bytes) >= LARGE_BACKLOG_BYTES);
        is_large && !is_needed && !round.is_caught_up
    }

    /// Makes the local node step back until it has space again. Returns true if that state changed.
    fn update_own_place(&mut self, view: &ClusterView) -> bool {
        let is_full = view.get(view.own).is_some_and(|own| own.is_full);
        let is_useless = self.refusal_ms.is_some() || self.message_ids.iter_from(0).next().is_none();
        let steps_back = is_full && (is_useless || self.placement.has_stepped_back(view.own));
        self.placement.set_stepped_back(view.own, steps_back)
    }

    /// Chooses the holders again if a node has stepped back.
    fn follow_full_nodes(&mut self, now_ms: u64, view: &ClusterView, name: &str) {
        if !view.nodes.iter().any(|candidate| candidate.is_full && !candidate.is_unwritable) {
            return;
        }
        let copies = self.placement.copies;
        let has_changed = self.update_own_place(view);
        if has_changed || choose(&self.placement.view_for_queue(view), name, copies) != self.placement.chosen {
            self.place(now_ms, view, name, copies);
        }
    }

    /// Returns true if a chosen node is accepting messages but has not yet confirmed those up to `position`.
    pub(super) fn is_filling_chosen(&self, view: &ClusterView, position: u64) -> bool {
        let chosen =
            view.staying().filter(|candidate| !candidate.is_unwritable && self.placement.is_chosen(candidate.node));
        let mut rounds = chosen.filter_map(|candidate| self.rounds.get(&candidate.node));
        rounds.any(|round| !round.is_refused && !round.is_deferred && round.confirmed.position <= position)
    }

    /// Releases the holders from an earlier choice once the chosen nodes have all older messages.
    fn release_former(&mut self) {
        let lags = |node: &NodeId| self.rounds.get(node).is_some_and(|round| !round.is_caught_up);
        if !self.placement.former.is_empty() && !self.placement.chosen.iter().any(lags) {
            self.placement.former.clear();
        }
    }

    /// Returns the positions of the surplus messages once the host may drop them. They are not done, so other nodes can
    /// resend them. `has_leases` is true while consumers hold messages from this replica.
    ///
    /// Two nodes never drop a message by relying on each other, regardless of their views. A confirmation is only valid
    /// if it comes from a node that has chosen itself, in a round that began after the local node last chose itself.
    /// The confirming node therefore needs a confirmation later than its own before it can drop the message, so no
    /// chain of confirmations can form a cycle.
    pub fn take_surplus(&mut self, now_ms: u64, has_leases: bool) -> RangeSet {
        let is_needed = self.inspect().is_holder(self.placement.own)
            || self.placement.keeps_surplus
            || has_leases
            // A node with a different view would resend the messages.
            || self.rounds.values().any(|round| round.regards_as_holder);
        if is_needed || !self.has_surplus() {
            self.placement.shedding = None;
            return RangeSet::new();
        }
        match self.placement.shedding {
            None => self.placement.shedding = Some(Shedding::WaitingUntil(now_ms + SURPLUS_TIMEOUT_MS)),
            Some(Shedding::WaitingUntil(at_ms)) if now_ms >= at_ms => {
                self.placement.shedding = Some(Shedding::Asking);
                self.placement.chosen.clone().into_iter().for_each(|node| self.begin_round(now_ms, node));
            }
            Some(Shedding::Asking) if self.is_stored_by_chosen() && self.inspect().is_agreed(now_ms) => {
                return self.drop_surplus(now_ms);
            }
            Some(_) => {}
        }
        RangeSet::new()
    }

    /// Returns the node to hand the queue over to if the leader is not among the chosen nodes.
    ///
    /// The next leader would redeliver leased messages, so the leader waits for a moment with no leases. A node that
    /// became leader while partitioned does not wait, because it would fetch the whole backlog in the meantime.
    fn chosen_leader<'v>(&self, view: &'v ClusterView, has_leases: bool) -> Option<&'v Candidate> {
        let lacks_backlog = self.rounds.values().any(|round| round.awaits_backlog);
        if self.placement.is_chosen(view.own) || has_leases && !lacks_backlog {
            return None;
        }
        let is_ready = |node: &&NodeId| self.rounds.get(node).is_some_and(SyncRound::is_held_by_peer);
        self.placement.chosen.iter().filter(is_ready).find_map(|node| view.get(*node))
    }

    fn is_stored_by_chosen(&self) -> bool {
        self.placement.chosen.iter().all(|node| self.rounds.get(node).is_some_and(SyncRound::is_held_by_peer))
    }

    fn has_surplus(&self) -> bool {
        let first_from =
            |writer| self.positions.iter_from(MessageId { writer, number: 0 }).next().map(|(message_id, _)| message_id);
        let first_after = |message_id: &MessageId| first_from(message_id.writer.checked_add(1)?);
        let mut one_of_each_writer = std::iter::successors(first_from(0), first_after);
        one_of_each_writer.any(|message_id| !message_id.is_from_node(self.placement.own))
    }

    fn drop_surplus(&mut self, now_ms: u64) -> RangeSet {
        let own = self.placement.own;
        let foreign = self.message_ids.lanes().filter(|(_, lane)| !lane.first_value().is_from_node(own));
        let surplus: RangeSet = foreign.map(|(_, lane)| lane.keys().clone()).collect();
        for positions in surplus.bitmaps() {
            let removed = self.remove_all(&positions);
            self.mark_all_unseen(&removed);
        }
        // The other nodes must learn what is missing here before they send any later message.
        self.unbroken.clear();
        self.begin_all_rounds(now_ms);
        self.placement.shedding = None;
        surplus
    }
}

/// What a node knows about the messages that it does not hold.
///
/// The leader attaches an [`Inventory`] to every update for a node that is missing messages. That node can then count
/// them, enforce the watermarks, and delete the queue without asking the leader.
impl<W> QueueReplica<W> {
    /// Collects the host queue's statistics if another node needs them. The host calls this before each series of
    /// [polls](Self::poll_update). Changes are sent to other nodes after a delay, or immediately if `is_urgent`.
    pub(super) fn update_stats(&mut self, stats: impl FnOnce() -> QueueStats, is_urgent: bool) {
        let lacking: Vec<NodeId> = self.rounds.keys().copied().filter(|node| self.needs_inventory(*node)).collect();
        let stats = (!lacking.is_empty()).then(stats);
        if stats == self.stats {
            return;
        }
        self.stats = stats;
        for (_, round) in self.rounds.iter_mut().filter(|(node, _)| lacking.contains(node)) {
            round.has_new_stats = true;
            round.owes_answer |= is_urgent;
        }
    }

    /// Makes a new group skip the messages that only other nodes hold.
    pub fn skip_unseen(&mut self, group: &str) {
        let unseen = self.unseen();
        if let Some(group) = self.summary.groups.get_mut(group).filter(|group| group.is_present()) {
            group.done.add(&unseen);
            self.schedule_full_summary();
        }
    }

    fn take_inventory(&mut self, inventory: Option<&Inventory>) {
        if let Some(inventory) = inventory {
            self.listed.add(&inventory.message_ids);
            self.listed = self.listed.without(&self.seen);
        }
        self.inventory = inventory.cloned();
    }

    /// Returns true if the local node or the leader has messages, including all those listed by a former leader.
    pub(super) fn is_backlog_reachable(&self) -> bool {
        let at_leader = self.unseen();
        let has_messages = self.message_ids.iter_from(0).next().is_some() || !at_leader.is_empty();
        has_messages && self.listed.without(&self.seen).without(&at_leader).is_empty()
    }

    /// Returns the messages in the inventory that are neither held nor done here.
    fn unseen(&self) -> MessageIdSet {
        self.inspect().inventory().map(|inventory| inventory.message_ids.without(&self.seen)).unwrap_or_default()
    }

    /// Returns the inventory for the next update to a node.
    fn inventory_for(&self, to: NodeId) -> Option<Inventory> {
        let stats = self.stats.as_ref().filter(|_| self.needs_inventory(to))?.clone();
        // Done messages fill the gaps between held ones, which keeps the set small.
        let is_in_use = |&(first, number): &(MessageId, u64)| {
            self.positions.runs(first..=MessageId { number, ..first }).next().is_some()
        };
        let mut message_ids = MessageIdSet::default();
        self.seen.runs().filter(is_in_use).for_each(|(first, last)| message_ids.insert_run(first, last));
        Some(Inventory { message_ids, stats })
    }

    fn needs_inventory(&self, node: NodeId) -> bool {
        let is_lagging = || self.rounds.get(&node).is_some_and(|round| round.has_backlog() || round.is_refused);
        self.is_leader() && (!self.inspect().is_holder(node) || is_lagging() || self.hides_completions())
    }

    fn is_leader(&self) -> bool {
        self.summary.leader.holder() == Some(self.placement.own)
    }
}

/// Electing the dispatching node. A leader stays in place until it is lost, drains, runs out of space, finds its own
/// messages out of order, or is no longer a chosen holder.
impl<W> QueueReplica<W> {
    /// Takes over or hands over the queue as the view requires. `has_leases` is true while consumers hold messages.
    ///
    /// There is no quorum, so that each side of a partition gets a leader. Only the successor claims a vacant queue,
    /// and only when its view agrees on the old leader and term. Nodes with different views can still both claim it.
    /// When they meet, the higher `Leadership` wins, and `role` stops a node from dispatching while any node in its
    /// view disagrees. Leaders that cannot reach each other may deliver a message twice. At-least-once groups allow
    /// that, and at-most-once groups additionally require the token.
    pub fn elect(&mut self, now_ms: u64, view: &ClusterView, name: &str, has_leases: bool) {
        self.follow_full_nodes(now_ms, view, name);
        let view = &*self.placement.view_for_queue(view);
        // A node whose replica is unresponsive is treated as absent, because as leader or successor it would block the
        // queue.
        let is_stalled = |node| self.rounds.get(&node).is_some_and(|round| round.is_stalled(now_ms));
        let answering = view.nodes.iter().filter(|candidate| !is_stalled(candidate.node)).cloned();
        let view = if view.others().any(is_stalled) {
            &ClusterView { nodes: answering.collect(), ..view.clone() }
        } else {
            view
        };
        let leader = self.summary.leader;
        // An application may exit at any moment, so brokers are preferred, as they are for holders.
        let best = view.choose(name, None, 1).first().and_then(|node| view.get(*node));
        // A stand-in would have to fetch the backlog first.
        let mut with_backlog = self.placement.backlog_holders.iter().filter_map(|node| view.get(*node));
        let successor = with_backlog
            .find(|candidate| !candidate.is_draining && !candidate.is_full && !candidate.is_program)
            .or(best);
        let present = leader.holder().and_then(|node| view.get(node));
        let absent_ms = self.absent.filter(|(known, _)| *known == leader).map_or(now_ms, |(_, since_ms)| since_ms);
        self.absent = present.is_none().then_some((leader, absent_ms));
        let own = present.filter(|candidate| candidate.node == view.own);
        // A resigning leader stops dispatching immediately and gives its consumers time to respond, because the next
        // leader would redeliver their messages. A full leader only yields to a node with free space, or the queue
        // would bounce back and forth.
        let better = successor.filter(|next| own.is_some_and(|own| own.is_draining || own.is_full && !next.is_full));
        // Only the current leader hands over because of a hole, so that two damaged replicas do not pass the queue back
        // and forth.
        let intact = self.intact_node.and_then(|node| view.get(node));
        let intact = intact.filter(|next| own.is_some() && !next.is_draining && !next.is_full);
        self.intact_node = intact.map(|next| next.node);
        let better = better.or(intact).or_else(|| own.and(self.chosen_leader(view, has_leases)));
        self.resigned_ms = better.map(|_| self.resigned_ms.unwrap_or(now_ms));
        // The leader left the view after `QUIET_MS` of silence, so the queue becomes vacant after `LOST_MS` in total.
        let is_vacant = leader.term == 0 || present.is_none() && now_ms >= absent_ms + LOST_MS - QUIET_MS;
        // A leader that is merely low on space still works, and has no reason to cut its consumers' jobs short.
        let can_wait = own.is_some_and(|own| own.is_full && !own.is_unwritable && !own.is_draining);
        let patience_ms = if can_wait { FULL_HAND_OVER_MS } else { HAND_OVER_MS };
        let next = match self.resigned_ms {
            Some(since_ms) => {
                better.filter(|_| !has_leases || now_ms >= since_ms + patience_ms).map(|candidate| candidate.node)
            }
            None if is_vacant && self.inspect().is_agreed(now_ms) => {
                // Nodes can disagree about a grace period, and would then wait for each other.
                let claimant = if now_ms < absent_ms + LOST_MS + HAND_OVER_MS { successor } else { best };
                Some(view.own).filter(|own| claimant.is_none_or(|candidate| candidate.node == *own))
            }
            None => None,
        };
        if let Some(node) = next {
            self.summary.leader = leader.next(node);
            self.schedule_full_summary();
        }
    }

    /// Moves the token for at-most-once groups to the leader. `is_gone` returns true for a node that will never return.
    /// Returns true if the token moved, in which case the summary must be durable before the next update is sent.
    ///
    /// Silence never moves the token, because a silent token holder may still be dispatching. The holder passes the
    /// token on itself, in a summary that also lists the finished messages. If that summary were not durable, the
    /// holder could restart with a token that it had already given away. The leader only takes the token from a node
    /// that is permanently gone, and assumes that the node has dispatched nothing since it was last heard from.
    pub fn pass_token(&mut self, now_ms: u64, view: &ClusterView, is_gone: impl FnOnce(NodeId) -> bool) -> bool {
        let Some(leader) = self.summary.leader.holder().filter(|node| view.get(*node).is_some()) else { return false };
        let token_holder = self.summary.token_holder;
        let may_take = leader == view.own && self.inspect().is_agreed(now_ms);
        self.summary.token_holder = match token_holder.holder() {
            // A queue created on both sides of a partition gets two tokens, and both sides dispatch until they
            // reconnect. The merge keeps the higher term. Writer IDs increase with the wall clock, so the complement
            // makes the older replica's token win: a node that starts alone with an empty disk does not displace the
            // token holder unless its clock is far behind. The shift leaves headroom for later terms.
            None if may_take => Leadership { term: !self.last.writer >> 1, node: leader.0 },
            Some(node)
                if node != leader && (node == view.own || may_take && view.get(node).is_none() && is_gone(node)) =>
            {
                token_holder.next(leader)
            }
            _ => return false,
        };
        self.schedule_full_summary();
        token_holder.term > 0
    }

    /// Returns the local node's role, which determines the groups that it may dispatch to right now.
    #[must_use]
    pub fn role(&self, now_ms: u64, own: NodeId) -> ReplicaRole {
        let is_leader =
            self.summary.leader.holder() == Some(own) && !self.is_resigning() && self.inspect().is_agreed(now_ms);
        match (is_leader, self.summary.token_holder.holder() == Some(own)) {
            (false, _) => ReplicaRole::Follower,
            (true, false) => ReplicaRole::Successor,
            (true, true) => ReplicaRole::Leader,
        }
    }

    const fn is_resigning(&self) -> bool {
        self.resigned_ms.is_some() || self.intact_node.is_some()
    }
}

/// Views.
impl<W> QueueReplica<W> {
    /// Registers and releases the publishers and commands that wait for other nodes.
    pub const fn waiters(&mut self) -> WaitersView<'_, W> {
        WaitersView { replica: self }
    }

    /// Looks up messages and the progress of replication.
    #[must_use]
    pub const fn inspect(&self) -> QueueReplicaView<'_, W> {
        QueueReplicaView { replica: self }
    }
}

/// Completions that the leader hides from other nodes because the resulting messages are under-replicated.
///
/// A rule, a delay or a dead letter turns a message into a new one. After a partition, the old message's completion
/// takes only a few bytes to send, while the new message waits behind a backlog. Other nodes would delete the old
/// message before receiving the new one, and losing the leader's disk would then lose both
/// (docs/design/replication.md#deferred-completion).
impl<W> QueueReplica<W> {
    /// Hides the completion of a message and of its writer's earlier messages. This only has an effect on the leader;
    /// on any other node, it would cause the leader to dispatch the messages again.
    pub(super) fn hide_completion(&mut self, message_id: MessageId) {
        let hidden = &mut self.hidden_ends;
        if !hidden.is_exhausted {
            hidden.message_ids.insert_run(MessageId { number: 1, ..message_id }, message_id.number);
            hidden.messages += usize::from(!self.rounds.is_empty());
        }
    }

    /// Reveals the hidden completions if they are no longer needed, or if they make other nodes keep more than
    /// `messages_max` messages.
    pub(super) fn review_hidden_completions(&mut self, now_ms: u64, are_needed: bool, messages_max: usize) {
        if !are_needed || !self.is_leader() {
            self.reveal_completions();
            self.hidden_ends = HiddenCompletions::default();
            return;
        }
        let is_counting = self.hides_completions();
        let hidden = &mut self.hidden_ends;
        if let Some(since_ms) = hidden.counted_until_ms {
            hidden.hidden_ms += now_ms.saturating_sub(since_ms);
        }
        hidden.counted_until_ms = is_counting.then_some(now_ms);
        hidden.is_exhausted = hidden.hidden_ms >= ENDS_HIDDEN_MS_MAX || hidden.messages > messages_max;
        if hidden.is_exhausted {
            self.reveal_completions();
        }
    }

    /// Reports all completions so far to the other nodes.
    pub fn reveal_completions(&mut self) {
        if !std::mem::take(&mut self.hidden_ends.message_ids).is_empty() {
            self.schedule_full_summary();
        }
    }

    /// Returns true if completions are being hidden from a node in the view.
    pub(super) fn hides_completions(&self) -> bool {
        !self.hidden_ends.message_ids.is_empty() && !self.rounds.is_empty()
    }

    /// Returns the part of a summary that other nodes may see.
    fn without_hidden_completions(&self, mut summary: ReplicaSummary) -> ReplicaSummary {
        if self.is_leader() {
            summary.done.subtract(&self.hidden_ends.message_ids);
            for group in summary.groups.values_mut() {
                group.done.subtract(&self.hidden_ends.message_ids);
            }
        }
        summary
    }
}

/// Identifies an update from another replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct UpdateId {
    writer: u64,
    round: u64,
    number: u64,
}

/// The completions hidden during one period of under-replication.
#[derive(Debug, Default)]
struct HiddenCompletions {
    /// One run per writer, starting at its first message, so that memory use stays constant even in an outage lasting
    /// weeks.
    message_ids: MessageIdSet,
    /// Number of completions hidden while other nodes were responsive. Those nodes still hold the messages.
    messages: usize,
    /// Total time for which completions were hidden while other nodes were responsive.
    hidden_ms: u64,
    /// The time up to which `hidden_ms` has been accumulated, or `None` while it is not accumulating.
    counted_until_ms: Option<u64>,
    /// True once a limit is reached. Nothing is hidden for the rest of the period.
    is_exhausted: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::copies::placement::{Candidate, ClusterView};

    type Replica = QueueReplica<()>;

    /// Gives the replica on node `own` a view of `nodes`. Its writer has the same number.
    fn set_view(replica: &mut Replica, own: u64, nodes: &[u64]) {
        let nodes = nodes.iter().map(|node| Candidate { node: NodeId(*node), ..Candidate::default() }).collect();
        replica.place(0, &ClusterView { own: NodeId(own), nodes, ..ClusterView::default() }, "jobs", 3);
    }

    /// Exchanges updates between two replicas until they go quiet. Returns the messages that the first one sent.
    fn exchange_updates(replicas: &mut [Replica; 3], [first, second]: [usize; 2]) -> Vec<MessageId> {
        let mut sent = Vec::new();
        for [from, to] in [[first, second], [second, first]].repeat(5) {
            let update = replicas[from].poll_update(0, NodeId(to as u64), |_, message_id| {
                sent.push(message_id);
                MessageLookup::Sent(1)
            });
            let writer = replicas[from].next_message_id().writer;
            update.iter().for_each(|update| drop(replicas[to].handle_update(0, NodeId(from as u64), writer, update)));
        }
        sent
    }

    /// Regression: an application claimed queues only to hand them over to a broker, which repeated jobs.
    #[test]
    fn application_node_leaves_vacant_queue_to_broker() {
        let candidate = |node| Candidate { node: NodeId(node), is_program: node == 0, ..Candidate::default() };
        let view = ClusterView { own: NodeId(0), nodes: vec![candidate(0), candidate(1)], ..ClusterView::default() };
        for name in (0..20).map(|number| format!("queue-{number}")) {
            let mut replicas = [1, 2, 3].map(Replica::new);
            (0..2).zip(&mut replicas).for_each(|(own, replica)| set_view(replica, own, &[0, 1]));
            exchange_updates(&mut replicas, [0, 1]);
            replicas[0].elect(0, &view, &name, false);
            assert_eq!(replicas[0].summary().leader.holder(), None);
        }
    }

    /// Regression: a dead node's last message was delayed in transit, and arrived after the survivors had compared
    /// their queues. It never reached the leader (broker simulator seeds 217311 and 222169).
    #[test]
    fn late_message_from_dead_node_is_forwarded() {
        let mut replicas = [1, 2, 3].map(Replica::new);
        (0..).zip(&mut replicas).for_each(|(own, replica)| set_view(replica, own, &[0, 1, 2]));
        exchange_updates(&mut replicas, [0, 1]);
        let message_id = replicas[0].next_message_id();
        replicas[0].insert(0, message_id);
        let late = replicas[0].poll_update(0, NodeId(1), |_, _| MessageLookup::Sent(1)).unwrap();

        (0..).zip(&mut replicas).skip(1).for_each(|(own, replica)| set_view(replica, own, &[1, 2]));
        assert_eq!(exchange_updates(&mut replicas, [1, 2]), []);
        assert!(replicas[1].handle_update(0, NodeId(0), message_id.writer, &late).accepts_copies);
        replicas[1].insert(0, message_id);
        assert_eq!(exchange_updates(&mut replicas, [1, 2]), [message_id]);
    }
}
