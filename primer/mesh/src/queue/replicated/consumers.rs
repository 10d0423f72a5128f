//! Consumers at other nodes. Every replica has a proxy for each such consumer. The leader sends the deliveries of a
//! proxy to the consumer's node, and gets the verdicts back.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use primer_core::queue::{Attempts, ConsumerId, Credit, GroupId, LeaseId, Position, Queue, Receipt, Verdict};

use super::{Replicable, ReplicatedQueue};
use crate::{
    id::NodeId,
    limits::{LOST_MS, PAGE_BYTES_MAX, QUIET_MS},
    placement::View,
    queue::wire::{self, Part, QueueMessage, VerdictKind},
    replica::MessageId,
};

/// Place in which the host collects the deliveries to one consumer.
pub trait Inbox<C> {
    /// Creates the inbox of a proxy.
    fn for_proxy(consumer: &wire::Consumer) -> Self;
    /// Returns true if the consumer is at another node.
    fn is_proxy(&self) -> bool;
    /// Returns true if only one node of the cluster may have such a consumer active in the group.
    fn is_exclusive(&self) -> bool;
    /// Takes all deliveries.
    fn take(&self) -> VecDeque<Parcel<C>>;
}

/// Inboxes of all consumers of a queue.
pub type Inboxes<I> = BTreeMap<(GroupId, ConsumerId), Arc<I>>;

/// A message on its way to a consumer.
#[derive(Debug)]
pub struct Parcel<C> {
    /// Lease of the message; `None` in at-most-once groups.
    pub lease: Option<LeaseId>,
    /// Position at the node that has dispatched the message.
    pub position: Position,
    /// Earlier deliveries.
    pub attempts: Attempts,
    /// True if another leader may have delivered the message.
    pub is_doubtful: bool,
    /// The message.
    pub item: C,
    /// Node that has dispatched the message, unless that is the local node.
    pub dispatcher: Option<Box<Dispatcher>>,
}

/// Replica at another node that has dispatched a message, with the lease there.
#[derive(Debug, Clone, Copy)]
pub struct Dispatcher {
    node: NodeId,
    writer: u64,
    lease: u64,
    position: u64,
    /// Identifier of the message in the cluster.
    pub message_id: Option<MessageId>,
}

/// Answer of a consumer to a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The lease ends.
    End(Verdict),
    /// New duration of the lease, in milliseconds; `None` for the usual one.
    Extend(Option<u64>),
    /// The consumer has taken a message without a lease.
    Taken,
}

/// Consumers at one other node, and the answers of local consumers to that node.
#[derive(Debug)]
pub(super) struct RemoteConsumers<C> {
    /// Writer of the replica there.
    writer: u64,
    listed: Vec<wire::Consumer>,
    proxies: BTreeMap<u32, Proxy<C>>,
    verdicts: Vec<wire::Verdict>,
    /// True if the node has the present list of the local consumers.
    has_own_list: bool,
    absent_since_ms: Option<u64>,
}

/// Stand-in for a consumer at another node.
#[derive(Debug)]
struct Proxy<C> {
    group: GroupId,
    consumer: ConsumerId,
    unsent: VecDeque<Parcel<C>>,
}

impl<C: Replicable, W> ReplicatedQueue<C, W> {
    /// Records that a local consumer has come, has gone, or has another credit.
    pub fn change_consumers(&mut self) {
        self.arranged = None;
        for peer in self.peers.values_mut() {
            peer.consumers.has_own_list = false;
        }
    }

    /// Attaches and detaches proxies. Puts consumers on standby whose node is silent, or whose exclusive group is
    /// served by another node: by the leader if possible, and otherwise by the lowest node.
    ///
    /// Every replica ranks the same consumers by the same rule, so nodes that hear each other choose one node without a
    /// vote. A silent node keeps its rank until it is lost, so a short stall moves no work. Each side of a partition
    /// then chooses its own node: exclusive work must tolerate running twice.
    pub fn arrange<I: Inbox<C>>(&mut self, now_ms: u64, queue: &mut Queue<C>, inboxes: &mut Inboxes<I>) {
        let leader = self.replica.summary().leader;
        if self.arranged.replace(leader) == Some(leader) {
            return;
        }
        let mut nodes = BTreeMap::new();
        for (node, peer) in &mut self.peers {
            peer.consumers.attach_proxies(now_ms, queue, inboxes);
            nodes.extend(peer.consumers.proxies.values().map(|proxy| (proxy.consumer, *node)));
        }
        let node_of = |consumer| nodes.get(consumer).copied().unwrap_or(self.view.own);
        let rank = |consumer| (leader.holder() != Some(node_of(consumer)), node_of(consumer));
        let mut best = BTreeMap::new();
        for ((group, consumer), _) in inboxes.iter().filter(|(_, inbox)| inbox.is_exclusive()) {
            best.entry(group).and_modify(|best| *best = rank(consumer).min(*best)).or_insert(rank(consumer));
        }
        for ((group, consumer), inbox) in inboxes.iter() {
            let is_second = inbox.is_exclusive() && best.get(group) != Some(&rank(consumer));
            queue.set_standby(*group, *consumer, is_second || self.view.get(node_of(consumer)).is_none());
        }
    }

    /// Detaches all proxies, because the queue ceases to be replicated.
    pub fn detach_proxies<I: Inbox<C>>(&mut self, now_ms: u64, queue: &mut Queue<C>, inboxes: &mut Inboxes<I>) {
        for peer in self.peers.values_mut() {
            peer.consumers.listed.clear();
        }
        self.arranged = None;
        self.arrange(now_ms, queue, inboxes);
    }

    /// Returns true if the standby of local consumers can be trusted. `latest` is the view of the cluster.
    pub fn knows_consumers(&mut self, now_ms: u64, latest: &Arc<View>) -> bool {
        // Only after a start: a later round must not interrupt the node that is at work.
        self.is_informed = self.is_informed
            || self.replica.is_agreed(now_ms)
                && self.arranged == Some(self.replica.summary().leader)
                && Arc::ptr_eq(latest, &self.view);
        self.is_informed && self.reaches_leader()
    }

    /// Ends the consumers of lost nodes. Returns true if a silent node still has consumers.
    pub fn end_lost_consumers(&mut self, now_ms: u64) -> bool {
        let mut is_waiting = false;
        self.peers.retain(|node, peer| {
            let remote = &mut peer.consumers;
            remote.absent_since_ms = self.view.get(*node).is_none().then(|| remote.absent_since_ms.unwrap_or(now_ms));
            let Some(since_ms) = remote.absent_since_ms else { return true };
            if now_ms >= since_ms + LOST_MS - QUIET_MS && !remote.listed.is_empty() {
                remote.listed.clear();
                self.arranged = None;
            }
            let has_consumers = !remote.listed.is_empty() || !remote.proxies.is_empty();
            is_waiting |= has_consumers;
            has_consumers || !remote.verdicts.is_empty()
        });
        is_waiting
    }

    /// Adds the verdicts for a node to `part`, and the local consumers if the node lacks their list.
    pub fn send_consumers<I: Inbox<C>>(&mut self, queue: &Queue<C>, inboxes: &Inboxes<I>, to: NodeId, part: &mut Part) {
        let remote = &mut self.peers.entry(to).or_default().consumers;
        part.verdicts = std::mem::take(&mut remote.verdicts);
        let begins_round = part.update.as_ref().is_some_and(|update| update.number == 1);
        if std::mem::replace(&mut remote.has_own_list, true) && !begins_round {
            return;
        }
        let all = inboxes.iter().filter(|(_, inbox)| !inbox.is_proxy()).filter_map(|((group, id), inbox)| {
            let (Credit { messages, is_adaptive, lease_ms }, _) = queue.credit(*group, *id)?;
            let group = queue.name_of(*group)?.to_owned();
            let is_exclusive = inbox.is_exclusive();
            Some(wire::Consumer { id: id.0, group, credit: messages, lease_ms, is_exclusive, is_adaptive })
        });
        part.consumers = Some(wire::Consumers { all: all.collect() });
    }

    /// Adds about `room` bytes of deliveries for a node to `part`. Returns true if more are waiting.
    pub fn send_dispatches<I: Inbox<C>>(
        &mut self,
        inboxes: &Inboxes<I>,
        to: NodeId,
        room: usize,
        part: &mut Part,
        mut encode: impl FnMut(&C, Option<MessageId>) -> QueueMessage,
    ) -> bool {
        let remote = &mut self.peers.entry(to).or_default().consumers;
        let mut bytes = 0;
        for (id, proxy) in &mut remote.proxies {
            if let Some(inbox) = inboxes.get(&(proxy.group, proxy.consumer)) {
                proxy.unsent.append(&mut inbox.take());
            }
            while let Some(parcel) = proxy.unsent.pop_front_if(|_| bytes < room.min(PAGE_BYTES_MAX)) {
                let message = encode(&parcel.item, self.replica.message_id_at(parcel.position.0));
                bytes += message.content.len();
                part.dispatches.push(wire::Dispatch {
                    receiver: remote.writer,
                    consumer: *id,
                    lease: parcel.lease.map(|lease| lease.0),
                    position: parcel.position.0,
                    attempt: parcel.attempts.number(),
                    message,
                    unanswered: parcel.attempts.unanswered,
                    is_doubtful: parcel.is_doubtful,
                });
            }
        }
        remote.proxies.values().any(|proxy| !proxy.unsent.is_empty())
    }

    /// Sends the answer of a local consumer to the node that has dispatched. An acknowledgement also holds if that node
    /// dies.
    pub fn send_answer(
        &mut self,
        queue: &mut Queue<C>,
        group: GroupId,
        consumer: ConsumerId,
        dispatcher: &Dispatcher,
        answer: Answer,
        reason: Option<String>,
    ) {
        let (kind, time_ms) = match answer {
            Answer::End(verdict) => VerdictKind::of(verdict),
            Answer::Extend(lease_ms) => (VerdictKind::Extend, lease_ms),
            Answer::Taken => (VerdictKind::Taken, None),
        };
        let Dispatcher { node, writer, lease, position, message_id } = *dispatcher;
        let kind = kind.into();
        let verdict = wire::Verdict { receiver: writer, consumer: consumer.0, lease, position, kind, time_ms, reason };
        self.peers.entry(node).or_default().consumers.verdicts.push(verdict);
        if let (Answer::End(Verdict::Ack), Some(message_id), Some(name)) = (answer, message_id, queue.name_of(group)) {
            self.replica.finish(message_id, Some(name));
            if let Some(here) = self.replica.position_of(message_id) {
                queue.settle(Some(group), here..here + 1);
            }
        }
    }

    /// Notes the writer of a part. A new replica at that node uses the numbers of the old one's consumers again, so
    /// their proxies end.
    pub fn handle_writer<I: Inbox<C>>(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        inboxes: &mut Inboxes<I>,
        from: NodeId,
        writer: u64,
    ) {
        let peer = self.peers.entry(from).or_default();
        if std::mem::replace(&mut peer.consumers.writer, writer) != writer {
            peer.copies.last_delayed = None;
            peer.consumers.listed.clear();
            self.arranged = None;
            self.arrange(now_ms, queue, inboxes);
        }
    }

    /// Returns the local lease that a verdict of another node is about, and the answer; `None` if its proxy has ended.
    #[must_use]
    pub fn lease_of(&self, from: NodeId, verdict: &wire::Verdict) -> Option<(Receipt, Answer)> {
        let peer = self.peers.get(&from).filter(|_| verdict.receiver == self.writer())?;
        let Proxy { group, consumer, .. } = *peer.consumers.proxies.get(&verdict.consumer)?;
        let receipt = Receipt { group, consumer, position: Position(verdict.position), lease: LeaseId(verdict.lease) };
        let answer = match verdict.kind().verdict(verdict.time_ms) {
            Some(verdict) => Answer::End(verdict),
            None if verdict.kind() == VerdictKind::Extend => Answer::Extend(verdict.time_ms),
            None => Answer::Taken,
        };
        Some((receipt, answer))
    }

    /// Takes over the list of a node's consumers. A consumer answers all messages that it has seen before it leaves the
    /// list, so the rest of its messages were still on their way.
    pub fn handle_consumers(&mut self, now_ms: u64, queue: &mut Queue<C>, from: NodeId, listed: Vec<wire::Consumer>) {
        let remote = &mut self.peers.entry(from).or_default().consumers;
        let staying: BTreeSet<u32> = listed.iter().map(|consumer| consumer.id).collect();
        for (_, proxy) in remote.proxies.iter().filter(|(id, _)| !staying.contains(id)) {
            queue.release_all(now_ms, proxy.group, proxy.consumer);
        }
        remote.listed = listed;
        self.arranged = None;
    }
}

impl<C> Parcel<C> {
    /// Returns the delivery in a dispatch of the replica `writer` at `node`. `item` and `message_id` are from the
    /// dispatched message.
    pub fn of_dispatch(
        node: NodeId,
        writer: u64,
        dispatch: &wire::Dispatch,
        item: C,
        message_id: Option<MessageId>,
    ) -> Self {
        let dispatcher =
            Dispatcher { node, writer, lease: dispatch.lease.unwrap_or(0), position: dispatch.position, message_id };
        Self {
            lease: dispatch.lease.map(LeaseId),
            position: Position(dispatch.position),
            attempts: Attempts { failed: dispatch.attempt.saturating_sub(1), unanswered: dispatch.unanswered },
            is_doubtful: dispatch.is_doubtful,
            item,
            dispatcher: Some(Box::new(dispatcher)),
        }
    }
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
    /// Makes the proxies equal to the listed consumers.
    fn attach_proxies<I: Inbox<C>>(&mut self, now_ms: u64, queue: &mut Queue<C>, inboxes: &mut Inboxes<I>) {
        let mut old = std::mem::take(&mut self.proxies);
        for one in &self.listed {
            let Some(group) = queue.group_named(&one.group) else { continue };
            let credit = Credit { messages: one.credit, is_adaptive: one.is_adaptive, lease_ms: one.lease_ms };
            let known = old.remove(&one.id).filter(|proxy| inboxes.contains_key(&(proxy.group, proxy.consumer)));
            let proxy = known.or_else(|| {
                let consumer = queue.attach(group, credit)?;
                inboxes.insert((group, consumer), Arc::new(I::for_proxy(one)));
                Some(Proxy { group, consumer, unsent: VecDeque::new() })
            });
            let Some(proxy) = proxy else { continue };
            queue.set_credit(group, proxy.consumer, credit);
            self.proxies.insert(one.id, proxy);
        }
        for Proxy { group, consumer, .. } in old.into_values() {
            queue.detach(now_ms, group, consumer);
            inboxes.remove(&(group, consumer));
        }
    }
}
