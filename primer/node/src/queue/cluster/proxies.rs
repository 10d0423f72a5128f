//! Deliveries and verdicts between the queue's leader and the consumers of other nodes.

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
    queue::queues::Queues,
    queue::{
        inbox::{Answer, Dispatcher, Parcel},
        item::Shared,
        shared_queue::{QueueState, SharedQueue},
    },
};

impl QueueState {
    /// Returns true if a local consumer gets messages now.
    pub(crate) fn is_active(&mut self, queues: &Queues, group: GroupId, consumer: ConsumerId) -> bool {
        let Some(replicated) = &mut self.replicated else { return true };
        let now_ms = queues.services.clock.now_ms();
        let Some(cluster) = queues.services.cluster().filter(|cluster| cluster.is_awake(now_ms)) else { return false };
        replicated.knows_consumers(now_ms, cluster.membership().queues())
            && self.machine.credit(group, consumer).is_some_and(|(_, is_standby)| !is_standby)
    }

    /// Adds consumers and verdicts for a node to `part`, and about `room` bytes of deliveries. Returns true if more are
    /// waiting.
    pub(super) fn send_dispatches(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        to: NodeId,
        room: usize,
        part: &mut Part,
    ) -> bool {
        let Some(replicated) = &mut self.replicated else { return false };
        replicated.send_consumers(&self.machine, &self.inboxes, to, part);
        let mut encoder = copies::Encoder::default();
        replicated.send_dispatches(&self.inboxes, to, room, part, |item, message_id| {
            encoder.encode(queues, now_ms, &item.0, message_id)
        })
    }

    /// Sends the answer of a local consumer to the node that has dispatched.
    pub(crate) fn send_answer(
        &mut self,
        group: GroupId,
        consumer: ConsumerId,
        dispatcher: &Dispatcher,
        answer: Answer,
        reason: Option<Box<str>>,
    ) {
        let (Some(replicated), Some(inbox)) = (&mut self.replicated, self.inboxes.get(&(group, consumer))) else {
            return;
        };
        if !matches!(answer, Answer::Extend(_)) {
            inbox.dispatched_elsewhere.fetch_sub(1, Ordering::Relaxed);
        }
        replicated.send_answer(&mut self.machine, group, consumer, dispatcher, answer, reason.map(String::from));
    }

    /// Gives a delivery of another node to its local consumer.
    fn receive_dispatch(
        &mut self,
        queues: &Queues,
        now_ms: u64,
        node: NodeId,
        writer: u64,
        dispatch: &wire::Dispatch,
        wakers: &mut Vec<Waker>,
    ) {
        let inbox_in = |group| self.inboxes.get_key_value(&(group, ConsumerId(dispatch.consumer)));
        let found = self.machine.groups().find_map(|(group, ..)| inbox_in(group));
        let (Some((&(group, consumer), inbox)), Some((item, message_id))) =
            (found, copies::decode(now_ms, &dispatch.message))
        else {
            return queues.services.drops.add(Reason::Abandoned, u64::from(dispatch.lease.is_none()));
        };
        let parcel = Parcel::of_dispatch(node, writer, dispatch, Shared(Arc::new(item)), message_id);
        inbox.dispatched_elsewhere.fetch_add(1, Ordering::Relaxed);
        let takes_no_more = self.machine.credit(group, consumer).is_none_or(|(credit, _)| credit.messages == 0);
        match parcel.dispatcher.as_deref().filter(|_| parcel.lease.is_some() && takes_no_more) {
            Some(dispatcher) => self.send_answer(group, consumer, dispatcher, Answer::End(Verdict::Release), None),
            None => inbox.put(parcel, wakers),
        }
    }
}

impl SharedQueue {
    /// Carries out the verdicts, the consumers and the deliveries of a part.
    pub(super) fn receive_dispatches(
        self: &Arc<Self>,
        queues: &Arc<Queues>,
        state: &mut QueueState,
        now_ms: u64,
        from: NodeId,
        part: Part,
        wakers: &mut Vec<Waker>,
    ) {
        let Some(replicated) = &mut state.replicated else { return };
        let own = replicated.writer();
        replicated.handle_writer(now_ms, &mut state.machine, &mut state.inboxes, from, part.writer);
        for verdict in &part.verdicts {
            let lease = state.replicated.as_ref().and_then(|one| one.lease_of(from, verdict));
            let Some((receipt, answer)) = lease else { continue };
            let reason = verdict.reason.as_deref().map(Box::from);
            if state.answer(now_ms, receipt, None, answer, reason).is_ok() && verdict.reason.is_some() {
                self.drive(queues, state, now_ms, wakers); // each call has one reason
            }
        }
        if let Some((replicated, consumers)) = state.replicated.as_mut().zip(part.consumers) {
            replicated.handle_consumers(now_ms, &mut state.machine, from, consumers.all);
        }
        for dispatch in part.dispatches.iter().filter(|dispatch| dispatch.receiver == own) {
            state.receive_dispatch(queues, now_ms, from, part.writer, dispatch, wakers);
        }
    }
}
