//! Deliveries and verdicts between the queue's home and the consumers of other nodes.

use std::{
    sync::{Arc, atomic::Ordering},
    task::Waker,
};

use primer_core::queue::{ConsumerId, GroupId, Verdict};
use primer_mesh::{
    id::NodeId,
    queue::wire::{self, Part},
};

use super::copies;
use crate::{
    drops::Reason,
    inner::Inner,
    queue::{
        inbox::{Answer, Dealer, Parcel},
        item::Shared,
        shared_queue::{QueueState, SharedQueue},
    },
};

impl QueueState {
    /// Returns true if a local consumer gets messages now.
    pub(crate) fn is_active(&mut self, inner: &Inner, group: GroupId, consumer: ConsumerId) -> bool {
        let Some(replicated) = &mut self.replicated else { return true };
        let now_ms = inner.clock.now_ms();
        let Some(cluster) = inner.cluster().filter(|cluster| cluster.is_awake(now_ms)) else { return false };
        replicated.knows_consumers(now_ms, cluster.membership().queues())
            && self.machine.credit(group, consumer).is_some_and(|(_, is_standby)| !is_standby)
    }

    /// Adds consumers and verdicts for a node to `part`, and about `room` bytes of deliveries. Returns true if more are
    /// waiting.
    pub(super) fn send_deals(&mut self, inner: &Inner, now_ms: u64, to: NodeId, room: usize, part: &mut Part) -> bool {
        let Some(replicated) = &mut self.replicated else { return false };
        replicated.send_consumers(&self.machine, &self.inboxes, to, part);
        let mut encoder = copies::Encoder::default();
        replicated.send_deals(&self.inboxes, to, room, part, |item, dot| encoder.encode(inner, now_ms, &item.0, dot))
    }

    /// Sends the answer of a local consumer to the node that has dealt.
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
        if !matches!(answer, Answer::Extend(_)) {
            inbox.dealt_elsewhere.fetch_sub(1, Ordering::Relaxed);
        }
        replicated.send_answer(&mut self.machine, group, consumer, dealer, answer, reason.map(String::from));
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
        let inbox_in = |group| self.inboxes.get_key_value(&(group, ConsumerId(deal.consumer)));
        let found = self.machine.groups().find_map(|(group, ..)| inbox_in(group));
        let (Some((&(group, consumer), inbox)), Some((item, dot))) = (found, copies::decode(now_ms, &deal.message))
        else {
            return inner.drops.add(Reason::Abandoned, u64::from(deal.lease.is_none()));
        };
        let parcel = Parcel::of_deal(node, actor, deal, Shared(Arc::new(item)), dot);
        inbox.dealt_elsewhere.fetch_add(1, Ordering::Relaxed);
        let takes_no_more = self.machine.credit(group, consumer).is_none_or(|(credit, _)| credit.messages == 0);
        match parcel.dealer.as_deref().filter(|_| parcel.lease.is_some() && takes_no_more) {
            Some(dealer) => self.send_answer(group, consumer, dealer, Answer::End(Verdict::Release), None),
            None => inbox.put(parcel, wakers),
        }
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
        let own = replicated.actor();
        replicated.handle_actor(now_ms, &mut state.machine, &mut state.inboxes, from, part.actor);
        for verdict in &part.verdicts {
            let lease = state.replicated.as_ref().and_then(|one| one.lease_of(from, verdict));
            let Some((receipt, answer)) = lease else { continue };
            let reason = verdict.reason.as_deref().map(Box::from);
            if state.answer(now_ms, receipt, None, answer, reason).is_ok() && verdict.reason.is_some() {
                self.turn(inner, state, now_ms, wakers); // a turn has one reason
            }
        }
        if let Some((replicated, consumers)) = state.replicated.as_mut().zip(part.consumers) {
            replicated.handle_consumers(now_ms, &mut state.machine, from, consumers.all);
        }
        for deal in part.deals.iter().filter(|deal| deal.receiver == own) {
            state.receive_deal(inner, now_ms, from, part.actor, deal, wakers);
        }
    }
}
