//! Serves consumers on other nodes, and represents local consumers to the node that dispatches.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use primer_core::queue::{ConsumerId, Credit, GroupId, Queue, Verdict};
use primer_sets::Bitmap;

use super::{
    Replicable, ReplicatedQueue,
    consumers::{ConsumerResponse, DeliveryInbox, Inboxes, RemoteDispatcher},
};
use crate::{
    copies::placement::ClusterView,
    id::NodeId,
    limits::{LOST_MS, PAGE_BYTES_MAX, QUIET_MS},
    message_id::MessageId,
    queue::wire::{self, QueueMessage, QueuePart, VerdictKind},
};

/// Exchanges consumers, deliveries and verdicts with other nodes. Returned by [`ReplicatedQueue::consumers`].
#[derive(Debug)]
pub struct ConsumerExchange<'m, C, W> {
    pub(super) replicated: &'m mut ReplicatedQueue<C, W>,
}

impl<C: Replicable, W> ConsumerExchange<'_, C, W> {
    /// Records that a local consumer was added or removed, or that its credit changed.
    pub fn mark_consumers_changed(&mut self) {
        self.replicated.arranged = None;
        for peer in self.replicated.peers.values_mut() {
            peer.consumers.has_own_list = false;
        }
    }

    /// Attaches and detaches proxies. Puts a consumer on standby if its node is silent or if its exclusive group is
    /// served by another node, which is the leader if possible and otherwise the node with the lowest ID.
    ///
    /// Every replica ranks the same consumers by the same rule, so connected nodes pick the same node without a vote. A
    /// silent node keeps its rank until it is lost, so a brief stall does not move any work. After that, each side of a
    /// partition picks its own node, so exclusive work must tolerate running twice.
    pub fn arrange<I: DeliveryInbox<C>>(&mut self, now_ms: u64, queue: &mut Queue<C>, inboxes: &mut Inboxes<I>) {
        let leader = self.replicated.replica.summary().leader;
        if self.replicated.arranged.replace(leader) == Some(leader) {
            return;
        }
        let mut nodes = BTreeMap::new();
        for (node, peer) in &mut self.replicated.peers {
            peer.consumers.attach_proxies(now_ms, queue, inboxes);
            nodes.extend(peer.consumers.proxies.values().map(|proxy| (proxy.consumer, *node)));
        }
        let node_of = |consumer| nodes.get(consumer).copied().unwrap_or(self.replicated.view.own);
        let rank = |consumer| (leader.holder() != Some(node_of(consumer)), node_of(consumer));
        let mut best = BTreeMap::new();
        for ((group, consumer), _) in inboxes.iter().filter(|(_, inbox)| inbox.is_exclusive()) {
            best.entry(group).and_modify(|best| *best = rank(consumer).min(*best)).or_insert(rank(consumer));
        }
        for ((group, consumer), inbox) in inboxes.iter() {
            let is_second = inbox.is_exclusive() && best.get(group) != Some(&rank(consumer));
            queue.consumers().set_standby(
                *group,
                *consumer,
                is_second || self.replicated.view.get(node_of(consumer)).is_none(),
            );
        }
    }

    /// Detaches all proxies when the queue stops being replicated.
    pub fn detach_proxies<I: DeliveryInbox<C>>(&mut self, now_ms: u64, queue: &mut Queue<C>, inboxes: &mut Inboxes<I>) {
        for peer in self.replicated.peers.values_mut() {
            peer.consumers.listed.clear();
        }
        self.replicated.arranged = None;
        self.arrange(now_ms, queue, inboxes);
    }

    /// Returns true if the local consumers' standby state can be trusted. `latest` is the current cluster view.
    pub fn knows_consumers(&mut self, now_ms: u64, latest: &Arc<ClusterView>) -> bool {
        // This only applies after startup. A later round must not interrupt the active node.
        self.replicated.is_informed = self.replicated.is_informed
            || self.replicated.replica.inspect().is_agreed(now_ms)
                && self.replicated.arranged == Some(self.replicated.replica.summary().leader)
                && Arc::ptr_eq(latest, &self.replicated.view);
        self.replicated.is_informed && self.replicated.reaches_leader()
    }

    /// Removes the consumers of lost nodes. Returns true if a silent node still has consumers.
    pub fn remove_lost_consumers(&mut self, now_ms: u64) -> bool {
        let mut is_waiting = false;
        self.replicated.peers.retain(|node, peer| {
            let remote = &mut peer.consumers;
            remote.absent_since_ms =
                self.replicated.view.get(*node).is_none().then(|| remote.absent_since_ms.unwrap_or(now_ms));
            let Some(since_ms) = remote.absent_since_ms else { return true };
            if now_ms >= since_ms + LOST_MS - QUIET_MS && !remote.listed.is_empty() {
                remote.listed.clear();
                self.replicated.arranged = None;
            }
            let has_consumers = !remote.listed.is_empty() || !remote.proxies.is_empty();
            is_waiting |= has_consumers;
            has_consumers || !remote.verdicts.is_empty()
        });
        is_waiting
    }

    /// Adds the verdicts for a node to `part`, along with the list of local consumers if the node does not have it.
    pub fn send_consumers<I: DeliveryInbox<C>>(
        &mut self,
        queue: &Queue<C>,
        inboxes: &Inboxes<I>,
        to: NodeId,
        part: &mut QueuePart,
    ) {
        let remote = &mut self.replicated.peers.entry(to).or_default().consumers;
        part.verdicts = std::mem::take(&mut remote.verdicts);
        let begins_round = part.update.as_ref().is_some_and(|update| update.number == 1);
        if std::mem::replace(&mut remote.has_own_list, true) && !begins_round {
            return;
        }
        let all = inboxes.iter().filter(|(_, inbox)| !inbox.is_proxy()).filter_map(|((group, id), inbox)| {
            let (Credit { messages, is_adaptive, lease_ms }, _) = queue.inspect().credit(*group, *id)?;
            let group = queue.inspect().group_name(*group)?.to_owned();
            let is_exclusive = inbox.is_exclusive();
            Some(wire::ConsumerCredit { id: id.0, group, credit: messages, lease_ms, is_exclusive, is_adaptive })
        });
        part.consumers = Some(wire::ConsumerList { all: all.collect() });
    }

    /// Adds up to about `bytes_max` bytes of deliveries for a node to `part`. Returns true if more are waiting.
    pub fn send_dispatches<I: DeliveryInbox<C>>(
        &mut self,
        inboxes: &Inboxes<I>,
        to: NodeId,
        bytes_max: usize,
        part: &mut QueuePart,
        mut encode: impl FnMut(&C, Option<MessageId>) -> QueueMessage,
    ) -> bool {
        let remote = &mut self.replicated.peers.entry(to).or_default().consumers;
        let mut bytes = 0;
        for (id, proxy) in &mut remote.proxies {
            if let Some(inbox) = inboxes.get(&(proxy.group, proxy.consumer)) {
                proxy.unsent.append(&mut inbox.take());
            }
            while let Some(parcel) = proxy.unsent.pop_front_if(|_| bytes < bytes_max.min(PAGE_BYTES_MAX)) {
                let message = encode(&parcel.item, self.replicated.replica.inspect().message_id_at(parcel.position.0));
                bytes += message.content.len();
                part.dispatches.push(wire::QueueDispatch {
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

    /// Sends a local consumer's response to the dispatching node. An acknowledgment remains valid even if that node
    /// dies.
    pub fn send_answer(
        &mut self,
        queue: &mut Queue<C>,
        group: GroupId,
        consumer: ConsumerId,
        dispatcher: &RemoteDispatcher,
        answer: ConsumerResponse,
        reason: Option<String>,
    ) {
        let (kind, time_ms) = match answer {
            ConsumerResponse::End(verdict) => VerdictKind::of(verdict),
            ConsumerResponse::Extend(lease_ms) => (VerdictKind::Extend, lease_ms),
            ConsumerResponse::Taken => (VerdictKind::Taken, None),
        };
        let RemoteDispatcher { node, writer, lease, position, message_id } = *dispatcher;
        let kind = kind.into();
        let verdict =
            wire::QueueVerdict { receiver: writer, consumer: consumer.0, lease, position, kind, time_ms, reason };
        self.replicated.peers.entry(node).or_default().consumers.verdicts.push(verdict);
        if let (ConsumerResponse::End(Verdict::Ack), Some(message_id), Some(name)) =
            (answer, message_id, queue.inspect().group_name(group))
        {
            self.replicated.replica.finish(message_id, Some(name));
            if let Some(here) = self.replicated.replica.inspect().position_of(message_id) {
                queue.replication().settle(Some(group), &Bitmap::run(here, 1));
            }
        }
    }

    /// Records a part's writer. A new replica on that node reuses the old one's consumer IDs, so the old proxies are
    /// removed.
    pub fn handle_writer<I: DeliveryInbox<C>>(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        inboxes: &mut Inboxes<I>,
        from: NodeId,
        writer: u64,
    ) {
        let peer = self.replicated.peers.entry(from).or_default();
        if std::mem::replace(&mut peer.consumers.writer, writer) != writer {
            peer.copies.last_delayed = None;
            peer.consumers.listed.clear();
            self.replicated.arranged = None;
            self.arrange(now_ms, queue, inboxes);
        }
    }

    /// Replaces a node's list of consumers. A consumer responds to every message it has seen before it leaves the list,
    /// so its remaining messages were still in flight.
    pub fn handle_consumers(
        &mut self,
        now_ms: u64,
        queue: &mut Queue<C>,
        from: NodeId,
        listed: Vec<wire::ConsumerCredit>,
    ) {
        let remote = &mut self.replicated.peers.entry(from).or_default().consumers;
        let staying: BTreeSet<u32> = listed.iter().map(|consumer| consumer.id).collect();
        for (_, proxy) in remote.proxies.iter().filter(|(id, _)| !staying.contains(id)) {
            queue.consumers().release_all(now_ms, proxy.group, proxy.consumer);
        }
        remote.listed = listed;
        self.replicated.arranged = None;
    }
}
