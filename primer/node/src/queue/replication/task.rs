//! The task that exchanges queue packets and drives the replicas' timers.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, Weak, atomic::Ordering},
    task::Waker,
    time::Duration,
};

use primer_core::commit::Refused;
use primer_mesh::{
    copies::placement::ClusterView,
    limits::QUEUES_PER_TURN_MAX,
    queue::{
        schedule::{QueueSchedule, RemainingWork},
        wire::{QueuePacket, QueuePart},
    },
};
use tokio::time::{Instant, sleep};

use super::{
    handover,
    outbox::PacketOutbox,
    replicated::HeldParts,
    replicator::{REMOVED, ReplicationWork, Replicator},
};
use crate::{
    cluster::{Cluster, NodeId, Redundancy, Responder, UnderReplicated},
    limits::COPIES_DISK_PERCENT,
    queue::{
        queues::Queues,
        shared_queue::{QueueKey, SharedQueue},
        state::QueueState,
    },
    store::{CommitId, NodeStorage},
};

/// Percentage of the disk limit below which a full node is no longer considered full.
const NOT_FULL_PERCENT: u64 = 50;

/// Enables replication for all queues.
pub(crate) fn begin_replication(queues: &Queues, cluster: &Cluster, redundancy: Redundancy) {
    // Only the first call has an effect.
    let _ = queues.replicator.redundancy.set(redundancy);
    let replicator = Arc::clone(&queues.replicator);
    queues
        .services
        .channels
        .serve(move |packet, responder| replicator.add(|work| work.packets.push((packet, responder))));
    ReplicationTask::new(cluster).publish_disk_state(queues);
    queues.replicator.is_on.store(true, Ordering::Release);
}

/// Spawns the task, which exits when the cluster stops or the node's last handle is dropped.
pub(crate) fn run_replication(queues: &Arc<Queues>, cluster: &Cluster) {
    crate::system::spawn(ReplicationTask::new(cluster).run(Arc::downgrade(queues), Arc::clone(&queues.replicator)));
}

#[derive(Debug)]
struct ReplicationTask {
    cluster: Cluster,
    outboxes: BTreeMap<NodeId, PacketOutbox>,
    schedule: QueueSchedule,
    /// The view for which every queue has been given a turn.
    view: Arc<ClusterView>,
    /// The last failed commit whose messages have been removed from their queues.
    cleared: Option<CommitId>,
}

impl ReplicationTask {
    fn new(cluster: &Cluster) -> Self {
        Self {
            cluster: cluster.clone(),
            outboxes: BTreeMap::new(),
            schedule: QueueSchedule::default(),
            view: Arc::default(),
            cleared: None,
        }
    }

    async fn run(mut self, weak: Weak<Queues>, replicator: Arc<Replicator>) {
        let mut timer = pin!(sleep(Duration::ZERO));
        while let Some(queues) = weak.upgrade().map(|queues| queues.handle()) {
            if self.cluster.has_ended() {
                return handover::end_replication(&queues);
            }
            self.tick(&queues);
            drop(queues);
            if let Some(pause) = self.schedule.pause_ms().map(Duration::from_millis) {
                // Setting a timer can wake the runtime's I/O thread, so keep one that already fires soon enough.
                let now = Instant::now();
                if !(now < timer.deadline() && timer.deadline() <= now + pause) {
                    timer.as_mut().reset(now + pause);
                }
                tokio::select! {
                    biased;
                    () = replicator.has_work.notified() => {}
                    () = &mut timer => {}
                }
            }
            tokio::task::yield_now().await; // more work shares a packet
        }
    }

    fn tick(&mut self, queues: &Arc<Queues>) {
        let now_ms = queues.services.clock.now_ms();
        let ReplicationWork { packets, changed, moved } = std::mem::take(&mut *queues.replicator.work.lock());
        self.schedule.add(changed);
        let view = Arc::clone(self.cluster.membership().queues());
        if !Arc::ptr_eq(&view, &self.view) {
            self.view = view;
            self.outboxes.values().for_each(PacketOutbox::restart);
            self.schedule.restart(queues.registry.all().iter().map(|queue| queue.key.0));
        }
        if self.schedule.tick(now_ms) {
            self.publish_disk_state(queues);
            let peers = self.cluster.peers();
            self.outboxes.retain(|node, _| peers.iter().any(|peer| peer.id == *node));
        }
        for (queue, position) in moved {
            let Some(queue) = queues.registry.by_key(QueueKey(queue)) else { continue };
            queue.with(queues, |state, _| state.end_move(queues, position));
        }
        let (packets, responders): (Vec<_>, Vec<_>) = packets.into_iter().unzip();
        self.clear_failed_commits(queues);
        Self::receive(queues, packets);
        for _ in 0..QUEUES_PER_TURN_MAX {
            let Some(key) = self.outboxes.values_mut().find_map(|outbox| outbox.next_waiting_queue(now_ms)) else {
                break;
            };
            queues.registry.by_key(QueueKey(key)).iter().for_each(|queue| self.poll(queues, queue));
        }
        self.schedule.add(std::mem::take(&mut queues.replicator.work.lock().changed));
        for key in self.schedule.take_due() {
            queues.registry.by_key(QueueKey(key)).iter().for_each(|queue| self.poll(queues, queue));
        }
        queues.replicator.is_behind.store(self.schedule.is_behind(), Ordering::Relaxed);
        if !self.schedule.is_behind() && self.view.others().next().is_some() {
            queues.replicator.mark_queues_in_sync();
        }
        responders.into_iter().for_each(Responder::confirm);
        self.outboxes.iter_mut().for_each(|(to, outbox)| outbox.send(&self.cluster, *to, &queues.replicator, now_ms));
    }

    /// Notifies all nodes when the local disk becomes full or unwritable, or recovers.
    fn publish_disk_state(&self, queues: &Queues) {
        let view = Arc::clone(self.cluster.membership().sessions());
        let (was_full, was_unwritable) =
            view.get(view.own).map_or((false, false), |own| (own.is_full, own.is_unwritable));
        let percent = if was_full { NOT_FULL_PERCENT } else { COPIES_DISK_PERCENT };
        let is_hung = queues.services.storage().is_some_and(NodeStorage::detect_stall);
        let is_full = is_hung
            || queues.services.storage().is_some_and(|storage| {
                storage.is_above(percent) || storage.admits().is_err_and(|why| why != Refused::Overloaded)
            });
        let is_unwritable =
            is_hung || queues.services.storage().is_some_and(|storage| storage.check_writable().is_err());
        if (is_full, is_unwritable) != (was_full, was_unwritable) {
            self.cluster.change_member(|member| (member.is_full, member.is_unwritable) = (is_full, is_unwritable));
        }
    }

    /// Removes the messages of failed commits before the store accepts more copies. Until then they count as seen,
    /// which would make other nodes send later messages first.
    fn clear_failed_commits(&mut self, queues: &Arc<Queues>) {
        let Some(storage) = queues.services.storage().filter(|storage| storage.admits().is_ok()) else { return };
        let failed = storage.store().last_failed();
        if std::mem::replace(&mut self.cleared, failed) != failed {
            for queue in queues.registry.all() {
                queue.with(queues, |state, _| state.machine.storage().remove_rejected());
            }
        }
    }

    fn receive(queues: &Arc<Queues>, packets: Vec<QueuePacket>) {
        let mut wakers = Vec::new();
        for QueuePacket { from, parts } in packets {
            for part in parts {
                let Ok(queue) = queues.registry.get_or_add(&part.queue) else { continue };
                queue.with(queues, |state, now_ms| {
                    queue.replicate(queues, state, now_ms);
                    state.place(queues, now_ms);
                    queue.receive_copies(queues, state, now_ms, NodeId(from), &part, &mut wakers);
                    let commit = state.commit_to_confirm(queues, &part);
                    state.hold_parts_until_durable(queues, queue.key, commit, HeldParts::Updates);
                    queue.receive_dispatches(queues, state, now_ms, NodeId(from), part, &mut wakers);
                });
            }
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Gives one queue a turn, and adds its parts to the outboxes.
    fn poll(&mut self, queues: &Arc<Queues>, queue: &Arc<SharedQueue>) {
        let mut guard = queue.state.lock();
        let state = &mut *guard;
        let now_ms = queues.services.clock.now_ms();
        let mut wakers = Vec::new();
        let is_awake = self.cluster.is_awake(now_ms);
        let mut is_waiting = !is_awake;
        state.place(queues, now_ms);
        if let Some(replicated) = &mut state.replicated {
            replicated.is_scheduled = true;
            is_waiting |= replicated.consumers().remove_lost_consumers(now_ms);
            replicated.release_permits();
        }
        if is_awake {
            is_waiting |= self.elect(queues, queue, state, now_ms);
            state.resolve_waiters(queues, now_ms);
        }
        let holds = state.holds(queues);
        queue.drive(queues, state, now_ms, &mut wakers);
        let may_lack_copies = state.redundancy(queues).under_replicated == UnderReplicated::Accept;
        let message_bytes = state.machine.bytes().checked_div(state.machine.len() as u64);
        let known = state.replicated.as_mut().map(|replicated| {
            replicated.replica.defer_backlogs(message_bytes.filter(|_| may_lack_copies));
            replicated.review_hidden_completions(now_ms, &state.machine, queues.replicator.is_under_replicated());
            replicated.share_stats(&state.machine);
            (Arc::clone(replicated.view()), replicated.writer())
        });
        let known = known.filter(|_| holds != Some(HeldParts::Everything));
        let mut has_more = false;
        for (to, writer) in known.iter().flat_map(|(view, writer)| view.others().map(|to| (to, *writer))) {
            let outbox = self.outboxes.entry(to).or_default();
            let mut part = QueuePart::default();
            let available = outbox.available(now_ms);
            let has_copies = holds.is_none() && queue.send_copies(queues, state, now_ms, to, outbox, &mut part);
            let has_rest = state.send_dispatches(queues, now_ms, to, available, &mut part) || has_copies;
            if has_rest && available == 0 {
                outbox.enqueue_waiting(queue.key.0);
            }
            is_waiting |= has_rest;
            has_more |= !part.copies.is_empty() || !part.dispatches.is_empty();
            if part != QueuePart::default() {
                let parts = vec![QueuePart { queue: queue.name.to_string(), writer, exists: queue.is_known(), ..part }];
                outbox.add(now_ms, &QueuePacket { from: self.cluster.node().0, parts });
            }
        }
        if let Some(replicated) = &mut state.replicated {
            replicated.is_scheduled = has_more;
            let is_waiting = is_waiting || !replicated.replica.is_idle();
            let is_behind = replicated.replica.inspect().is_behind() || replicated.replica.inspect().owes_copies();
            let leftover = RemainingWork { has_more, is_waiting, is_behind };
            self.schedule.end_turn(queue.key.0, leftover);
        }
        drop(guard);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Reassigns the leader and token, and drops surplus copies. Returns true while groups are waiting for the token.
    fn elect(&self, queues: &Arc<Queues>, queue: &SharedQueue, state: &mut QueueState, now_ms: u64) -> bool {
        let name = &*queue.name;
        let Some(replicated) = &mut state.replicated else { return false };
        let is_removed = |node: NodeId| queues.tables.value(REMOVED, &node.to_string()).is_some();
        let election = replicated.elect(now_ms, &state.machine, is_removed);
        if election.is_adopted {
            queues.replicator.counters.lock().adopted += 1;
        }
        if let Some(token_holder) = election.silent_token_holder {
            tracing::warn!(
                queue = name,
                node = self.cluster.name_of(token_holder),
                hint = format!("if the node is permanently lost, run `primer cluster forget {token_holder}`"),
                "pausing at-most-once groups because an unreachable node may still be delivering their messages"
            );
        }
        if election.has_token_moved {
            state.persist_summary(now_ms, true);
            let commit = state.submit(queues);
            state.hold_parts_until_durable(queues, queue.key, commit, HeldParts::Everything);
        }
        if let Some(messages @ 1..) =
            state.replicated.as_mut().map(|replicated| replicated.copies().drop_surplus(now_ms, &mut state.machine))
        {
            tracing::debug!(queue = name, count = messages, "dropped surplus message replicas");
        }
        election.awaits_token
    }
}
