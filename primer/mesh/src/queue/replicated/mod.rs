//! A queue in a cluster: keeps the [`Queue`] of a node and its [`QueueReplica`] equal, and serves the consumers of
//! other nodes.
//!
//! The host owns the queue and the inboxes of its consumers, and lends them to each call. Its calls come in this order:
//!
//! 1. Before the queue dispatches: [`follow`](ReplicatedQueue::follow), [`arrange`](ReplicatedQueue::arrange), and
//!    [`role`](ReplicatedQueue::role).
//! 2. After it has dispatched: [`handle_events`](ReplicatedQueue::handle_events) and
//!    [`take_entry`](ReplicatedQueue::take_entry).
//! 3. For a part of another node: the `handle_*` methods in `copies.rs`, and then those in `consumers.rs`.
//! 4. From time to time: [`elect`](ReplicatedQueue::elect) and [`next_settled`](ReplicatedQueue::next_settled), and for
//!    each other node [`send_copies`](ReplicatedQueue::send_copies) and
//!    [`send_dispatches`](ReplicatedQueue::send_dispatches).

mod consumers;
mod copies;
pub mod events;
pub mod figures;
mod roles;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
};

use primer_core::{
    commit::Refused,
    queue::{Content, Queue},
};

use self::{consumers::RemoteConsumers, copies::CopyStream};
pub use self::{
    consumers::{Answer, Dispatcher, Inbox, Inboxes, Parcel},
    copies::{Admission, Arrival, Loaded, Received, Unsent},
    roles::{Election, Route},
};
use super::{
    Leadership, QueueReplica, Summary,
    wire::{FinishedId, Message as _},
};
use crate::{
    id::NodeId,
    limits::{SLOW_MS, SUMMARY_BYTES_MAX, SUMMARY_BYTES_PER_MS, SUMMARY_PAUSE_MS},
    membership::Membership,
    placement::View,
    redundancy::{Redundancy, UnderReplicated},
    replica::MessageId,
    run_map::RunMap,
};

/// Message of a replicated queue.
pub trait Replicable: Content {
    /// Returns the identifier by which the queue detects duplicates.
    fn unique_id(&self) -> Option<Box<[u8]>>;
    /// Returns the publishing time, in milliseconds since 1970.
    fn published_unix_ms(&self) -> u64;
}

/// Replica as found in the store.
#[derive(Debug, Default)]
pub struct FoundReplica {
    /// IDs of the stored messages, by position.
    pub message_ids: RunMap<u64, MessageId>,
    /// Messages finished by all groups just before the end of the last process.
    pub finished: Vec<MessageId>,
    /// Last [`SummaryEntry::value`].
    pub entry: Box<[u8]>,
}

/// Summary for the store.
#[derive(Debug)]
pub struct SummaryEntry {
    /// Writer of the messages without a `MessageId` (u64, little-endian), and the encoded [`Summary`].
    pub value: Box<[u8]>,
    /// True if more than the done messages has changed.
    pub has_new_header: bool,
}

/// Publisher or command that waits for other nodes.
#[derive(Debug)]
pub struct Waiter<W> {
    /// Value by which the host answers.
    pub token: W,
    /// Number of messages that are counted if copies are missing.
    pub messages: u64,
    since_ms: u64,
}

/// End of a wait for copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Copied {
    /// Acknowledge the messages.
    Fully,
    /// Acknowledge the messages, and count them as under-replicated.
    Partly,
    /// Refuse the messages, because copies are missing.
    Refused,
}

/// State of a queue with messages `C` in its cluster. `W` stands for somebody who waits for other nodes.
#[derive(Debug)]
pub struct ReplicatedQueue<C, W> {
    /// Message IDs, rounds and roles.
    pub replica: QueueReplica<Waiter<W>>,
    name: Arc<str>,
    view: Arc<View>,
    /// Number of holders for which the replica is placed.
    holders: usize,
    /// Writer of the messages stored without a `MessageId`. The number of such a message is its position plus 1.
    first_writer: u64,
    peers: BTreeMap<NodeId, Peer<C>>,
    /// Positions of messages whose transactions are still open.
    withheld: BTreeSet<u64>,
    /// Messages on their way to another queue, by position and by the group that has given up.
    moving: BTreeMap<(u64, Option<String>), MessageId>,
    /// Messages of other nodes with the identifier of a held message, by its position. All end with the held message.
    duplicates: BTreeMap<u64, BTreeSet<MessageId>>,
    /// Leader for which proxies and standby were last arranged; `None` after a change of consumers, groups or nodes.
    arranged: Option<Leadership>,
    /// True once all nodes in the view have told their state and their consumers, for the first time since the start.
    is_informed: bool,
    /// Leader at the last election.
    last_leader: Option<NodeId>,
    /// Time of the next warning about groups waiting for the token holder.
    warn_at_ms: u64,
    /// Earliest time for the next write of the summary.
    store_at_ms: u64,
    /// Encoded header of the last stored summary.
    stored_header: Vec<u8>,
    /// True if a message was lost here, so that a known identifier does not prove that its message was handled.
    has_lost: bool,
}

/// Replica at another node.
#[derive(Debug)]
struct Peer<C> {
    consumers: RemoteConsumers<C>,
    copies: CopyStream<C>,
    /// Identifiers of acknowledged messages, for the next update.
    finished_ids: Vec<FinishedId>,
}

impl<C> Default for Peer<C> {
    fn default() -> Self {
        Self { consumers: RemoteConsumers::default(), copies: CopyStream::default(), finished_ids: Vec::new() }
    }
}

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Gives the messages of a queue their IDs. Also returns the stored summary, which the host has to merge.
    ///
    /// # Panics
    /// Panics if `writer` is even. The number below it is the writer of the messages from before the cluster.
    pub fn new(
        name: Arc<str>,
        writer: u64,
        view: Arc<View>,
        queue: &mut Queue<C>,
        found: &FoundReplica,
    ) -> (Self, Summary) {
        assert!(writer % 2 == 1, "no other replica has the writer below this one");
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
        replicated.number_messages(queue, found);
        (replicated, Summary::decode(stored).unwrap_or_default())
    }

    /// Chooses the holders anew, from another view or in another number.
    pub fn place(&mut self, now_ms: u64, view: Arc<View>, holders: usize) {
        self.replica.place(now_ms, &view, &self.name, holders);
        self.view = view;
        self.holders = holders;
        self.arranged = None;
    }

    /// Takes over the present view, and notes a cut.
    pub fn follow(&mut self, now_ms: u64, membership: &Membership, holders: usize) {
        if !Arc::ptr_eq(membership.queues(), &self.view) || holders != self.holders {
            self.place(now_ms, Arc::clone(membership.queues()), holders);
        }
        self.replica.note_cut(now_ms, membership.absent_dispatchers());
    }

    /// Returns the ID for a message of a local publisher.
    ///
    /// # Errors
    /// Too few nodes answer for [`UnderReplicated::Reject`].
    pub fn next_message_id(&self, redundancy: Redundancy) -> Result<MessageId, Refused> {
        let is_refused =
            redundancy.under_replicated == UnderReplicated::Reject && self.view.nodes.len() < redundancy.copies;
        if is_refused { Err(Refused::TooFewCopies) } else { Ok(self.replica.next_message_id()) }
    }

    /// Keeps a message from other nodes while its transaction is open.
    pub fn withhold(&mut self, position: u64) {
        self.withheld.insert(position);
    }

    /// Lets other nodes have a [withheld](Self::withhold) message.
    pub fn release(&mut self, position: u64) {
        if self.withheld.remove(&position) {
            self.replica.rewind(position);
        }
    }

    /// Waits until the messages so far have their copies. The last `messages` are counted if copies are missing.
    pub fn await_copies(&mut self, now_ms: u64, token: W, messages: u64) {
        self.replica.await_copies(Waiter { token, messages, since_ms: now_ms });
    }

    /// Waits until all reachable nodes know the groups and the done messages.
    pub fn await_summary(&mut self, now_ms: u64, token: W) {
        self.replica.await_summary(Waiter { token, messages: 0, since_ms: now_ms });
    }

    /// Returns the next waiter that gets its answer.
    pub fn next_settled(&mut self, now_ms: u64, redundancy: Redundancy) -> Option<(Waiter<W>, Copied)> {
        let Redundancy { copies, under_replicated: short, .. } = redundancy;
        let (waiter, is_under_replicated) =
            self.replica.take_settled(now_ms, &self.view, copies, short == UnderReplicated::Wait)?;
        let copied = match short {
            _ if !is_under_replicated => Copied::Fully,
            UnderReplicated::Reject => Copied::Refused,
            UnderReplicated::Accept | UnderReplicated::Wait => Copied::Partly,
        };
        Some((waiter, copied))
    }

    /// Returns a changed summary for the store, if `is_urgent` or after a pause. Returns `None` unless `is_stored`.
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

    /// Returns the nodes for which a publisher has waited for seconds. The congestion window keeps the answers of a
    /// full link prompt, so only the publishers show that the link is slow.
    pub fn slow_nodes(&self, now_ms: u64) -> impl Iterator<Item = NodeId> {
        let late = self.replica.oldest_wait(now_ms).filter(|(waiter, _)| now_ms >= waiter.since_ms + SLOW_MS);
        late.into_iter().flat_map(|(_, nodes)| nodes)
    }

    /// Returns the view for which the replica is placed.
    #[must_use]
    pub const fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns the writer of the local replica.
    #[must_use]
    pub const fn writer(&self) -> u64 {
        self.replica.next_message_id().writer
    }

    /// Returns true if the local node gets all messages.
    #[must_use]
    pub fn is_holder(&self) -> bool {
        self.replica.is_holder(self.view.own)
    }

    /// Returns true if the local node has to take copies on a disk that is nearly full: it is the leader, and no other
    /// node has room to take over. An eviction at the leader ends the messages at all nodes.
    #[must_use]
    pub fn is_last_resort(&self) -> bool {
        let mut others = self.view.staying().filter(|one| one.node != self.view.own);
        self.is_leader() && others.all(|one| one.is_full || one.is_program)
    }

    fn number_messages(&mut self, queue: &mut Queue<C>, found: &FoundReplica) {
        for Range { start: mut position, end } in queue.all_positions() {
            while position < end {
                let undotted = MessageId { writer: self.first_writer, number: position + 1 };
                let (first, len) = match found.message_ids.runs(position..=end - 1).next() {
                    Some((at, run)) if at == position => (run.first_value, run.len),
                    Some((at, _)) => (undotted, at - position),
                    None => (undotted, end - position),
                };
                let restored = self.replica.restore(position, first, len);
                if restored == 0 {
                    queue.settle(None, position..position + 1); // a failed commit has left a record behind
                }
                position += restored.max(1);
            }
        }
        for message_id in &found.finished {
            if !self.replica.has_seen(*message_id) {
                self.replica.finish(*message_id, None);
            }
        }
    }
}
