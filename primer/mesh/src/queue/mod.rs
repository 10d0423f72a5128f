//! Replicas of a queue with consumer groups (docs/decisions/0042).
//!
//! Every node has a replica, and accepts messages. The host keeps the messages, and passes only their positions, which
//! differ between nodes. `placement` chooses the nodes that hold all messages, and `outline` tells the others about
//! them. `exchange` brings the replicas into step, `leader` chooses the node that dispatches, and `waits` decides when
//! a publisher gets its answer. `replicated` joins a replica to the queue of its node.

mod doubt;
mod exchange;
mod hidden_ends;
mod leader;
mod outline;
mod placement;
pub mod query;
pub mod replicated;
mod round;
pub mod schedule;
mod summary;
mod waits;
pub mod wire;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use self::{
    doubt::{Doubt, Situation},
    hidden_ends::HiddenEnds,
    placement::Placement,
    round::{Mark, Round},
    wire::{Figures, Outline},
};
pub use self::{
    exchange::Lookup,
    summary::{GroupState, Leadership, Summary},
};
use crate::{
    id::NodeId,
    limits::{FORMER_MAX, REFUSAL_MS},
    placement::View,
    replica::{MessageId, MessageIdSet},
    run_map::{Run, RunMap},
};

/// Result of a merge, which the host applies to its queue. The host also adds missing groups, and sets the pause.
#[derive(Debug, Default)]
pub struct Changes {
    /// Positions of messages that have left the queue.
    pub gone: Vec<Range<u64>>,
    /// Removed groups. A new group may have the same name.
    pub removed: Vec<String>,
    /// True if the groups were removed by a deletion of the queue.
    pub is_deleted: bool,
    /// Positions of finished messages, by group.
    pub finished: Vec<(String, Vec<Range<u64>>)>,
    /// True if the host takes the messages of the update.
    pub takes_copies: bool,
}

/// Knowledge of one node about one queue. `W` stands for a waiting publisher.
#[derive(Debug)]
pub struct QueueReplica<W> {
    /// Last message ID assigned by the replica.
    last: MessageId,
    summary: Summary,
    message_ids: RunMap<u64, MessageId>,
    positions: RunMap<MessageId, u64>,
    /// Position after the last message.
    end: u64,
    /// Held and done messages, and messages about to be done.
    seen: MessageIdSet,
    placement: Placement,
    /// See [`defer_backlogs`](Self::defer_backlogs).
    message_bytes: Option<u64>,
    /// Outline in the last update of a leader.
    outline: Option<Outline>,
    /// Messages that any outline has named, and that were neither held nor done here at the last one.
    outlined: MessageIdSet,
    /// Figures of the host's queue, for the outlines of the local node.
    figures: Option<Figures>,
    /// Rounds with the nodes of the view.
    rounds: BTreeMap<NodeId, Round>,
    /// Writer, round and number of each node's last update, if no message of the round is missing here.
    unbroken: BTreeMap<NodeId, (u64, u64, u64)>,
    /// Length and end of the pause after the last refusal; `None` if messages have left or come since.
    refusal_ms: Option<(u64, u64)>,
    /// Highest known round.
    last_round: u64,
    /// Leader outside of the view, with the beginning of the absence.
    absent: Option<(Leadership, u64)>,
    /// Time at which the local node has stopped dispatching, to hand the queue over.
    resigned_ms: Option<u64>,
    /// Node that has older messages that are missing here. A leader hands the queue over to that node, and any other
    /// replica clears the field.
    intact_node: Option<NodeId>,
    doubt: Doubt,
    hidden_ends: HiddenEnds,
    last_wait: u64,
    /// Last wait that has ended with too few copies.
    last_under_replicated: Mark,
    publishers: VecDeque<(Mark, W)>,
    barriers: VecDeque<(Mark, W)>,
    is_stored: bool,
}

impl<W> QueueReplica<W> {
    /// Creates a replica without messages. The `writer` comes from [`new_writer`](crate::replica::new_writer), is not
    /// 0, and is never used again.
    #[must_use]
    pub fn new(writer: u64) -> Self {
        Self {
            last: MessageId { writer, number: 0 },
            summary: Summary::default(),
            message_ids: RunMap::default(),
            positions: RunMap::default(),
            end: 0,
            seen: MessageIdSet::default(),
            placement: Placement::default(),
            message_bytes: None,
            outline: None,
            outlined: MessageIdSet::default(),
            figures: None,
            rounds: BTreeMap::new(),
            unbroken: BTreeMap::new(),
            refusal_ms: None,
            last_round: 0,
            absent: None,
            resigned_ms: None,
            intact_node: None,
            doubt: Doubt::default(),
            hidden_ends: HiddenEnds::default(),
            last_wait: 0,
            last_under_replicated: Mark::default(),
            publishers: VecDeque::new(),
            barriers: VecDeque::new(),
            is_stored: false,
        }
    }

    /// Chooses `copies` holders for the queue `name`, and begins a new round with each node. The host calls the
    /// function whenever the view or `copies` changes.
    pub fn place(&mut self, now_ms: u64, view: &View, name: &str, copies: usize) {
        self.update_own_place(view);
        self.placement = self.placement.next(view, name, copies);
        self.last_round = self.last_round.saturating_add(1);
        self.refusal_ms = None;
        let writer = |node| self.rounds.get(&node).map_or(0, |round| round.writer);
        self.rounds = view.others().map(|node| (node, Round::begin(now_ms, self.last_round, writer(node)))).collect();
    }

    /// Records the number of nodes that may dispatch and are out of reach. The host calls the function before each
    /// dispatch, and before it adds a message.
    pub fn note_cut(&mut self, now_ms: u64, absent: usize) {
        if absent > 0 || self.doubt.is_open() {
            let is_in_step = self.is_agreed(now_ms) && !self.is_behind();
            self.doubt.update(now_ms, Situation { absent, is_in_step, leader: self.summary.leader, end: self.end });
        }
    }

    /// Returns true if another node may have delivered a message during a cut, or before its death.
    #[must_use]
    pub fn is_doubtful(&self, now_ms: u64, position: u64) -> bool {
        self.doubt.covers(now_ms, position)
    }

    /// Returns the ID for the next message of a local publisher.
    #[must_use]
    pub const fn next_message_id(&self) -> MessageId {
        MessageId { writer: self.last.writer, number: self.last.number + 1 }
    }

    /// Records a message at the end of the host's queue.
    ///
    /// # Panics
    /// If the position is not higher than all earlier positions, or if the message is held.
    pub fn insert(&mut self, position: u64, message_id: MessageId) {
        self.insert_run(position, message_id, 1);
        if message_id.writer != self.last.writer {
            self.on_room(); // a refill that outruns the disk is refused now and then, and makes progress
        }
        self.placement.handle_insert(message_id);
        if self.doubt.is_open() && self.outline.as_ref().is_some_and(|outline| outline.message_ids.contains(message_id))
        {
            self.doubt.handle_late_copy(self.end);
        }
    }

    /// Records up to `len` messages with consecutive IDs that a start has found, as far as none was seen before.
    /// Returns their number.
    pub(crate) fn restore(&mut self, position: u64, first: MessageId, len: u64) -> u64 {
        let len = self.seen.gap_len_from(first).min(len);
        if len > 0 {
            self.insert_run(position, first, len);
        }
        len
    }

    fn insert_run(&mut self, position: u64, first: MessageId, len: u64) {
        assert!(position >= self.end, "positions ascend");
        let last = MessageId { number: first.number + (len - 1), ..first };
        self.positions.insert_run(first, position, len);
        self.message_ids.insert_run(position, first, len);
        self.seen.insert_run(first, last.number);
        self.end = position + len;
        if first == self.next_message_id() {
            self.last = last;
        }
    }

    /// Records that a message has left the host's queue. The host then calls [`finish`](Self::finish) or
    /// [`lose`](Self::lose). Returns `None` for a message that a merge has removed.
    pub fn remove(&mut self, position: u64) -> Option<MessageId> {
        let message_id = self.message_ids.remove(position)?;
        self.positions.remove(message_id);
        self.on_room();
        Some(message_id)
    }

    /// Like [`remove`](Self::remove), for many messages. Takes one step for each run of message IDs.
    pub fn remove_all(&mut self, positions: &Range<u64>) -> MessageIdSet {
        let mut removed = MessageIdSet::default();
        for (position, run) in self.runs_at(positions).collect::<Vec<_>>() {
            self.message_ids.remove_run(position, run.len);
            self.positions.remove_run(run.first_value, run.len);
            removed.insert_run(run.first_value, run.last_value().number);
            self.on_room();
        }
        removed
    }

    /// Like [`finish`](Self::finish), for many messages.
    pub fn finish_all(&mut self, message_ids: &MessageIdSet, group: Option<&str>) {
        let new = message_ids.without(&self.summary.done);
        if new.is_empty() {
            return;
        }
        self.is_stored = false;
        let Some(name) = group else {
            self.summary.done.add(&new);
            self.seen.add(&new);
            self.summary.groups.values_mut().for_each(|group| group.done.subtract(&new));
            return self.rounds.values_mut().for_each(|round| round.untold.done.add(&new));
        };
        let Some(group) = self.summary.groups.get_mut(name).filter(|group| group.is_present()) else { return };
        let new = new.without(&group.done);
        group.done.add(&new);
        for round in self.rounds.values_mut().filter(|_| !new.is_empty()) {
            round.untold.groups.entry(name.to_owned()).or_insert_with(|| group.header()).done.add(&new);
        }
    }

    /// Like [`unsee`](Self::unsee), for many messages.
    pub fn unsee_all(&mut self, message_ids: &MessageIdSet) {
        self.seen.subtract(&message_ids.without(&self.summary.done));
    }

    /// Ends a message at all nodes: for one group, or for all groups.
    pub fn finish(&mut self, message_id: MessageId, group: Option<&str>) {
        if self.is_done(message_id, group) {
            return;
        }
        self.is_stored = false;
        let Some(name) = group else {
            self.summary.done.insert(message_id);
            self.seen.insert(message_id);
            self.summary.groups.values_mut().for_each(|group| group.done.remove(message_id));
            return self.rounds.values_mut().for_each(|round| round.untold.done.insert(message_id));
        };
        let Some(group) = self.summary.groups.get_mut(name).filter(|group| group.is_present()) else { return };
        group.done.insert(message_id);
        for round in self.rounds.values_mut() {
            round.untold.groups.entry(name.to_owned()).or_insert_with(|| group.header()).done.insert(message_id);
        }
    }

    /// Records that the local node alone has lost a message. Other nodes send the message again.
    pub fn lose(&mut self, now_ms: u64, message_id: MessageId) {
        self.unsee(message_id);
        self.refuse(now_ms);
    }

    /// Lets other nodes send a removed message again, in the next round.
    pub fn unsee(&mut self, message_id: MessageId) {
        if !self.summary.done.contains(message_id) {
            self.seen.remove(message_id);
        }
    }

    /// Creates a group at all nodes, unless the group is present.
    pub fn add_group(&mut self, unix_ms: u64, name: &str, options: Vec<u8>) {
        let group = self.summary.groups.entry(name.to_owned()).or_default();
        if !group.is_present() {
            group.created_ms = unix_ms.max(group.removed_ms.saturating_add(1));
            group.options = options;
            self.tell_all();
        }
    }

    /// Removes a group at all nodes. A later creation that the local node has not heard of stays.
    pub fn remove_group(&mut self, name: &str) {
        self.summary.groups.get_mut(name).into_iter().for_each(GroupState::remove);
        self.tell_all();
    }

    /// Pauses or resumes the queue at all nodes. The last change counts.
    pub fn set_paused(&mut self, unix_ms: u64, is_paused: bool) {
        self.summary.set_paused(unix_ms, is_paused);
        self.tell_all();
    }

    /// Returns a summary that removes all known messages and groups. Messages that are unknown here stay.
    #[must_use]
    pub fn tombstone(&self, unix_ms: u64) -> Summary {
        let deleted_ms = unix_ms.max(self.summary.deleted_ms.saturating_add(1));
        let mut summary = Summary { done: self.seen.clone(), deleted_ms, ..self.summary.clone() };
        summary.done.add(&self.unseen());
        summary.groups.values_mut().for_each(GroupState::remove);
        summary.set_paused(unix_ms, false);
        summary
    }

    /// Merges a summary of another replica, or of the store.
    pub fn merge(&mut self, summary: &Summary) -> Changes {
        let is_deleted = summary.deleted_ms > self.summary.deleted_ms;
        let news = self.summary.merge(summary);
        self.is_stored &= news.done.is_empty() && news.done_by.is_empty();
        if news.has_header {
            self.tell_all();
        }
        self.seen.add(&news.done);
        let gone = self.find(&news.done);
        for positions in &gone {
            self.remove_all(positions);
        }
        let finished = news.done_by.into_iter().map(|(name, done)| (name, self.find(&done))).collect();
        Changes { gone, removed: news.removed, is_deleted, finished, takes_copies: false }
    }

    /// Returns the summary for the host's store, if there are changes since the last call.
    pub fn take_unstored(&mut self) -> Option<&Summary> {
        if std::mem::replace(&mut self.is_stored, true) {
            return None;
        }
        self.forget_former();
        Some(&self.summary)
    }

    /// Returns the state without the messages.
    #[must_use]
    pub const fn summary(&self) -> &Summary {
        &self.summary
    }

    /// Returns the position and the ID of each held message, in order.
    pub fn messages(&self) -> impl DoubleEndedIterator<Item = (u64, MessageId)> {
        self.message_ids.iter_from(0)
    }

    /// Returns the ID of a held message.
    #[must_use]
    pub fn message_id_at(&self, position: u64) -> Option<MessageId> {
        self.message_ids.get(position)
    }

    /// Returns the IDs of the held messages at some positions.
    #[must_use]
    pub fn message_ids_at(&self, positions: &Range<u64>) -> MessageIdSet {
        let mut message_ids = MessageIdSet::default();
        self.runs_at(positions).for_each(|(_, run)| message_ids.insert_run(run.first_value, run.last_value().number));
        message_ids
    }

    /// Returns the number of runs among the held messages, with which the memory of the replica grows.
    #[must_use]
    pub fn run_count(&self) -> usize {
        self.message_ids.run_count()
    }

    /// Returns the position of a held message.
    #[must_use]
    pub fn position_of(&self, message_id: MessageId) -> Option<u64> {
        self.positions.get(message_id)
    }

    /// Returns true if the replica needs no copy of a message.
    #[must_use]
    pub fn has_seen(&self, message_id: MessageId) -> bool {
        self.seen.contains(message_id)
    }

    /// Returns true if a message has left the queue for good, or is finished by the given group.
    #[must_use]
    pub fn is_done(&self, message_id: MessageId, group: Option<&str>) -> bool {
        let group = group.and_then(|name| self.summary.groups.get(name));
        self.summary.done.contains(message_id) || group.is_some_and(|group| group.done.contains(message_id))
    }

    /// Returns the other holders that have all older messages of the local node, and get new messages at once.
    pub fn in_step(&self) -> impl Iterator<Item = NodeId> {
        self.rounds.iter().filter(|(node, round)| self.is_holder(**node) && round.is_caught_up).map(|(node, _)| *node)
    }

    /// Returns true while older messages are missing, here or at a holder.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        self.rounds.iter().any(|(node, round)| self.is_holder(*node) && !round.is_caught_up || round.awaits_backlog)
    }

    /// Returns true if nothing is to do until the next input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.rounds.values().all(Round::is_calm)
            && !self.placement.is_shedding()
            && self.is_stored
            && self.absent.is_none()
            && !self.is_resigning()
            && !self.hides_ends()
            && self.publishers.is_empty()
            && self.barriers.is_empty()
    }

    /// Tells the store and all nodes the whole summary again.
    pub fn tell_all(&mut self) {
        self.is_stored = false;
        self.rounds.values_mut().for_each(|round| round.tells_all = true);
    }

    /// Replaces the round with a node, if that node is in the view.
    fn begin_round(&mut self, now_ms: u64, node: NodeId) {
        if let Some(round) = self.rounds.get_mut(&node) {
            self.last_round = self.last_round.saturating_add(1);
            *round = Round::begin(now_ms, self.last_round, round.writer);
        }
    }

    fn begin_all_rounds(&mut self, now_ms: u64) {
        let nodes: Vec<NodeId> = self.rounds.keys().copied().collect();
        nodes.into_iter().for_each(|node| self.begin_round(now_ms, node));
    }

    /// Shortens the pause after a refusal, because there is room again.
    fn on_room(&mut self) {
        if let Some((pause_ms, end_ms)) = self.refusal_ms.take() {
            let ends = self.rounds.values_mut().filter_map(|round| round.refuses_until_ms.as_mut());
            ends.for_each(|until_ms| *until_ms = end_ms - pause_ms + REFUSAL_MS);
        }
    }

    fn runs_at(&self, positions: &Range<u64>) -> impl Iterator<Item = (u64, Run<MessageId>)> {
        let last = positions.clone().next_back();
        let first = positions.start;
        last.into_iter().flat_map(move |last| self.message_ids.runs(first..=last))
    }

    fn find(&self, message_ids: &MessageIdSet) -> Vec<Range<u64>> {
        let held =
            message_ids.runs().flat_map(|(first, number)| self.positions.runs(first..=MessageId { number, ..first }));
        held.map(|(_, run)| run.first_value..run.first_value + run.len).collect()
    }

    /// Bounds the summary. A forgotten message or group comes back if an absent node still has it.
    fn forget_former(&mut self) {
        let Summary { groups, done, .. } = &mut self.summary;
        let removals: BTreeSet<u64> = groups.values().map(|group| group.removed_ms).collect();
        if let Some(newest) = removals.into_iter().nth_back(FORMER_MAX) {
            groups.retain(|_, group| group.is_present() || group.removed_ms > newest);
        }
        let mut writers: BTreeSet<u64> = done.runs().map(|(first, _)| first.writer).collect();
        writers
            .retain(|writer| *writer != self.last.writer && self.rounds.values().all(|round| round.writer != *writer));
        for writer in writers.into_iter().rev().skip(FORMER_MAX) {
            let old = done.of_writer(writer, usize::MAX);
            done.subtract(&old);
            self.seen.subtract(&old);
        }
    }
}
