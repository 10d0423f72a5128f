//! Consumers at other nodes. Every replica has a proxy for each such consumer. The home sends the deliveries of a proxy
//! to the consumer's node, and gets the verdicts back.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    task::Waker,
};

use primer_core::queue::{Attempts, ConsumerId, Credit, GroupId, LeaseId, Position, Queue, Receipt, Verdict};
use primer_mesh::{
    id::NodeId,
    limits::{LOST_MS, PAGE_BYTES_MAX, QUIET_MS},
    queue::wire::{self, Part, VerdictKind},
};

use super::{
    copies,
    replicated::{Peer, Proxy},
};
use crate::{
    drops::Reason,
    inner::Inner,
    queue::{
        inbox::{Answer, Dealer, Inbox, Parcel},
        item::Shared,
        options::ConsumeOptions,
        shared_queue::{QueueState, SharedQueue},
    },
};

type Inboxes = BTreeMap<(GroupId, ConsumerId), Arc<Inbox>>;

impl Peer {
    /// Makes the proxies equal to the consumers of the peer.
    fn attach_proxies(&mut self, machine: &mut Queue<Shared>, inboxes: &mut Inboxes, now_ms: u64) {
        let mut old = std::mem::take(&mut self.proxies);
        for one in &self.consumers {
            let Some(group) = machine.group_named(&one.group) else { continue };
            let credit = Credit { messages: one.credit, is_adaptive: one.is_adaptive, lease_ms: one.lease_ms };
            let known = old.remove(&one.id).filter(|proxy| inboxes.contains_key(&(proxy.group, proxy.consumer)));
            let proxy = known.or_else(|| {
                let consumer = machine.attach(group, credit)?;
                let options = ConsumeOptions { is_exclusive: one.is_exclusive, ..ConsumeOptions::prefetch(one.credit) };
                let inbox = Arc::new(Inbox::new(options, true));
                inboxes.insert((group, consumer), Arc::clone(&inbox));
                Some(Proxy { group, consumer, inbox, unsent: [].into() })
            });
            let Some(proxy) = proxy else { continue };
            machine.set_credit(group, proxy.consumer, credit);
            self.proxies.insert(one.id, proxy);
        }
        for Proxy { group, consumer, .. } in old.into_values() {
            machine.detach(now_ms, group, consumer);
            inboxes.remove(&(group, consumer));
        }
    }
}

impl QueueState {
    /// Attaches and detaches proxies. Puts consumers on standby whose node is silent, or whose exclusive group is
    /// served by another node: by the home if possible, and otherwise by the lowest node.
    ///
    /// Every replica ranks the same consumers by the same rule, so nodes that hear each other choose one node without a
    /// vote. A silent node keeps its rank until it is lost, so a short stall moves no work. Each side of a partition
    /// then chooses its own node: exclusive work must tolerate running twice.
    pub(super) fn arrange_consumers(&mut self, now_ms: u64) {
        let Some(replicated) = &mut self.replicated else { return };
        let home = replicated.replica.summary().home;
        if replicated.arranged.replace(home) == Some(home) {
            return;
        }
        let mut nodes = BTreeMap::new();
        for (node, peer) in &mut replicated.peers {
            peer.attach_proxies(&mut self.machine, &mut self.inboxes, now_ms);
            nodes.extend(peer.proxies.values().map(|proxy| (proxy.consumer, *node)));
        }
        let node_of = |consumer| nodes.get(consumer).copied().unwrap_or(replicated.view.own);
        let rank = |consumer| (home.holder() != Some(node_of(consumer)), node_of(consumer));
        let mut best = BTreeMap::new();
        for ((group, consumer), _) in self.inboxes.iter().filter(|(_, inbox)| inbox.options.is_exclusive) {
            best.entry(group).and_modify(|best| *best = rank(consumer).min(*best)).or_insert(rank(consumer));
        }
        for ((group, consumer), inbox) in &self.inboxes {
            let is_second = inbox.options.is_exclusive && best.get(group) != Some(&rank(consumer));
            self.machine.set_standby(*group, *consumer, is_second || replicated.view.get(node_of(consumer)).is_none());
        }
    }

    /// Returns true if a local consumer gets messages now.
    pub(crate) fn is_active(&mut self, inner: &Inner, group: GroupId, consumer: ConsumerId) -> bool {
        let Some(replicated) = &mut self.replicated else { return true };
        let now_ms = inner.clock.now_ms();
        if !inner.cluster().is_some_and(|cluster| cluster.is_awake(now_ms)) {
            return false;
        }
        // Only after a start: a later round must not interrupt the node that is at work.
        replicated.is_informed = replicated.is_informed
            || replicated.replica.is_agreed(now_ms)
                && replicated.arranged == Some(replicated.replica.summary().home)
                && inner.queue_view().is_some_and(|view| Arc::ptr_eq(&view, &replicated.view));
        let has_home =
            replicated.replica.summary().home.holder().is_some_and(|home| replicated.view.get(home).is_some());
        has_home
            && replicated.is_informed
            && self.machine.credit(group, consumer).is_some_and(|(_, is_standby)| !is_standby)
    }

    /// Ends the consumers of lost nodes. Returns true if a silent node still has consumers.
    pub(super) fn end_lost_consumers(&mut self, now_ms: u64) -> bool {
        let Some(replicated) = &mut self.replicated else { return false };
        let mut is_waiting = false;
        replicated.peers.retain(|node, peer| {
            peer.absent_since_ms = replicated.view.get(*node).is_none().then(|| peer.absent_since_ms.unwrap_or(now_ms));
            let Some(since_ms) = peer.absent_since_ms else { return true };
            if now_ms >= since_ms + LOST_MS - QUIET_MS && !std::mem::take(&mut peer.consumers).is_empty() {
                replicated.arranged = None;
            }
            let has_consumers = !peer.consumers.is_empty() || !peer.proxies.is_empty();
            is_waiting |= has_consumers;
            has_consumers || !peer.verdicts.is_empty()
        });
        is_waiting
    }

    /// Adds consumers and verdicts for a node to `part`, and about `room` bytes of deliveries. Returns true if more are
    /// waiting.
    pub(super) fn send_deals(&mut self, inner: &Inner, now_ms: u64, to: NodeId, room: usize, part: &mut Part) -> bool {
        let Some(replicated) = &mut self.replicated else { return false };
        let peer = replicated.peers.entry(to).or_default();
        part.verdicts = std::mem::take(&mut peer.verdicts);
        if !std::mem::replace(&mut peer.knows_consumers, true)
            || part.update.as_ref().is_some_and(|one| one.number == 1)
        {
            let all = self.inboxes.iter().filter(|(_, inbox)| !inbox.is_proxy).filter_map(|((group, id), inbox)| {
                let (Credit { messages, is_adaptive, lease_ms }, _) = self.machine.credit(*group, *id)?;
                Some(wire::Consumer {
                    id: id.0,
                    group: self.machine.name_of(*group)?.to_owned(),
                    credit: messages,
                    lease_ms,
                    is_exclusive: inbox.options.is_exclusive,
                    is_adaptive,
                })
            });
            part.consumers = Some(wire::Consumers { all: all.collect() });
        }
        let mut bytes = 0;
        for (id, proxy) in &mut peer.proxies {
            proxy.unsent.append(&mut proxy.inbox.take());
            while let Some(Parcel { lease, position, attempts, is_doubtful, item, .. }) =
                proxy.unsent.pop_front_if(|_| bytes < room.min(PAGE_BYTES_MAX))
            {
                let message = copies::encode(inner, now_ms, &item.0, replicated.replica.dot_at(position.0));
                bytes += message.content.len();
                part.deals.push(wire::Deal {
                    receiver: peer.actor,
                    consumer: *id,
                    lease: lease.map(|lease| lease.0),
                    position: position.0,
                    attempt: attempts.number(),
                    message,
                    unanswered: attempts.unanswered,
                    is_doubtful,
                });
            }
        }
        peer.proxies.values().any(|proxy| !proxy.unsent.is_empty())
    }

    /// Sends the answer of a local consumer to the node that has dealt. An acknowledgement also holds if that node
    /// dies.
    pub(crate) fn send_answer(
        &mut self,
        group: GroupId,
        consumer: ConsumerId,
        dealer: &Dealer,
        answer: Answer,
        reason: Option<Box<str>>,
    ) {
        let (Some(replicated), Some(inbox)) = (&mut self.replicated, self.inboxes.get(&(group, consumer))) else {
            return;
        };
        let (kind, time_ms) = match answer {
            Answer::End(verdict) => VerdictKind::of(verdict),
            Answer::Extend(lease_ms) => (VerdictKind::Extend, lease_ms),
            Answer::Taken => (VerdictKind::Taken, None),
        };
        if !matches!(answer, Answer::Extend(_)) {
            inbox.dealt_elsewhere.fetch_sub(1, Ordering::Relaxed);
        }
        let Dealer { node, actor, lease, position, dot } = *dealer;
        let verdict = wire::Verdict {
            receiver: actor,
            consumer: consumer.0,
            lease,
            position,
            kind: kind.into(),
            time_ms,
            reason: reason.map(String::from),
        };
        replicated.peers.entry(node).or_default().verdicts.push(verdict);
        if let (Answer::End(Verdict::Ack), Some(dot), Some(name)) = (answer, dot, self.machine.name_of(group)) {
            replicated.replica.finish(dot, Some(name));
            replicated
                .replica
                .position_of(dot)
                .into_iter()
                .for_each(|at| self.machine.settle(Some(group), Position(at)));
        }
    }

    /// Gives a delivery of another node to its local consumer.
    fn receive_deal(
        &mut self,
        inner: &Inner,
        now_ms: u64,
        node: NodeId,
        actor: u64,
        deal: &wire::Deal,
        wakers: &mut Vec<Waker>,
    ) {
        let found = self
            .machine
            .groups()
            .find_map(|(group, ..)| self.inboxes.get_key_value(&(group, ConsumerId(deal.consumer))));
        let (Some((&(group, consumer), inbox)), Some((item, dot))) = (found, copies::decode(now_ms, &deal.message))
        else {
            return inner.drops.add(Reason::Abandoned, u64::from(deal.lease.is_none()));
        };
        let dealer = Box::new(Dealer { node, actor, lease: deal.lease.unwrap_or(0), position: deal.position, dot });
        inbox.dealt_elsewhere.fetch_add(1, Ordering::Relaxed);
        if deal.lease.is_some() && self.machine.credit(group, consumer).is_none_or(|(credit, _)| credit.messages == 0) {
            return self.send_answer(group, consumer, &dealer, Answer::End(Verdict::Release), None);
        }
        let parcel = Parcel {
            lease: deal.lease.map(LeaseId),
            position: Position(deal.position),
            attempts: Attempts { failed: deal.attempt.saturating_sub(1), unanswered: deal.unanswered },
            is_doubtful: deal.is_doubtful,
            item: Shared(Arc::new(item)),
            dealer: Some(dealer),
        };
        inbox.put(parcel, wakers);
    }

    fn receive_verdict(&mut self, now_ms: u64, from: NodeId, one: &wire::Verdict) -> Option<()> {
        let Proxy { group, consumer, .. } = *self.replicated.as_ref()?.peers.get(&from)?.proxies.get(&one.consumer)?;
        let receipt = Receipt { group, consumer, position: Position(one.position), lease: LeaseId(one.lease) };
        let answer = match one.kind().verdict(one.time_ms) {
            Some(verdict) => Answer::End(verdict),
            None if one.kind() == VerdictKind::Extend => Answer::Extend(one.time_ms),
            None => Answer::Taken,
        };
        self.answer(now_ms, receipt, None, answer, one.reason.as_deref().map(Box::from)).ok()
    }

    /// Takes over the list of a node's consumers. A consumer answers all messages that it has seen before it leaves the
    /// list, so the rest of its messages were still on their way.
    fn receive_consumers(&mut self, now_ms: u64, from: NodeId, consumers: Vec<wire::Consumer>) {
        let Some(replicated) = &mut self.replicated else { return };
        let peer = replicated.peers.entry(from).or_default();
        let staying: BTreeSet<u32> = consumers.iter().map(|consumer| consumer.id).collect();
        for (_, proxy) in peer.proxies.iter().filter(|(id, _)| !staying.contains(id)) {
            self.machine.release_all(now_ms, proxy.group, proxy.consumer);
        }
        peer.consumers = consumers;
        replicated.arranged = None;
    }
}

impl SharedQueue {
    /// Carries out the verdicts, the consumers and the deliveries of a part.
    pub(super) fn receive_deals(
        self: &Arc<Self>,
        inner: &Arc<Inner>,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: Part,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(replicated) = &mut state.replicated else { return };
        let own = replicated.replica.next_dot().actor;
        let peer = replicated.peers.entry(from).or_default();
        if std::mem::replace(&mut peer.actor, part.actor) != part.actor {
            peer.offset_ms = None;
            peer.consumers = Vec::new();
            replicated.arranged = None; // a new replica uses the same numbers
            state.arrange_consumers(now_ms);
        }
        for verdict in part.verdicts.into_iter().filter(|verdict| verdict.receiver == own) {
            if state.receive_verdict(now_ms, from, &verdict).is_some() && verdict.reason.is_some() {
                self.turn(inner, state, now_ms, wakers); // a turn has one reason
            }
        }
        if let Some(consumers) = part.consumers {
            state.receive_consumers(now_ms, from, consumers.all);
        }
        for deal in part.deals.iter().filter(|deal| deal.receiver == own) {
            state.receive_deal(inner, now_ms, from, part.actor, deal, wakers);
        }
    }
}
