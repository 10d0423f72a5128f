//! Counts the messages that a session drops or loses, and passes their removal on to its replica and the store.

use primer::drops::Reason;
use primer_core::backlog::{BacklogItem, ItemOrStub, Position};
use primer_sessions::admission::DropReason;

use super::{
    hub::{Hub, Plane},
    replication_state::NodeReplication,
    state::{SessionState, durable},
};
use crate::diagnostics::{incidents::IncidentEvent, model::Kind};

impl SessionState {
    /// Removes and counts a queued message that the client may not read.
    pub(super) fn withhold(&mut self, hub: &Hub, position: Position) {
        self.take_out(position);
        self.count_drops(hub, Reason::NotReadable, 1);
    }

    /// Records that a message was lost on this node only.
    pub(crate) fn lose(&mut self, plane: &Plane, replication: &NodeReplication, position: Position) {
        self.replica.iter_mut().for_each(|replica| replica.messages.lose(plane.clock.now_ms(), position.0));
        self.schedule(replication);
    }

    /// Forgets the messages from failed commits, so other nodes resend them.
    #[cold]
    pub(crate) fn lose_withdrawn(&mut self, plane: &Plane, replication: &NodeReplication) {
        let Some(replica) = &self.replica else { return };
        let is_lost = |position: &Position| match self.active.queue.inspect().peek(*position) {
            Some(ItemOrStub::Item(item)) => item.is_withdrawn(),
            Some(ItemOrStub::Stub(_)) => false,
            None => true,
        };
        let lost: Vec<Position> =
            replica.messages.inspect().messages().map(|(at, _)| Position(at)).filter(is_lost).collect();
        for position in lost {
            self.lose(plane, replication, position);
            let is_in_flight = self.active.queue.get(position).is_some();
            if !is_in_flight {
                self.remove_all(&[position.0]);
            }
        }
    }

    /// Accounts for the messages that the queue has dropped, and passes all changes to the store.
    pub(crate) fn count_dropped(&mut self, hub: &Hub) {
        self.collect_dropped(hub);
        if let (Some(durable), Some(storage)) = (&mut self.durable, hub.plane.storage()) {
            durable.note(storage);
        }
    }

    /// Accounts for the messages that the queue has dropped, but leaves the changes for the next draft.
    #[inline]
    pub(super) fn collect_dropped(&mut self, hub: &Hub) {
        let dropped = self.active.queue.poll_dropped();
        self.count_drops(hub, Reason::Expired, dropped.expired);
        if let Some(cause) = &dropped.trim_cause {
            let detail = cause.describe("sessions.max_queued_messages", "sessions.max_queued_bytes");
            self.record_drops(hub, Reason::QueueOverflow, dropped.overflow, "", &detail);
        }
        self.count_drops(hub, Reason::QueueFull, dropped.refused);
        self.count_drops(hub, Reason::Evicted, dropped.evicted);
        let damaged = self.durable.as_mut().map_or(0, |durable| durable.take_damaged());
        self.count_drops(hub, Reason::Damaged, damaged);
        if self.replica.is_some() {
            self.record_replica_drops(hub, dropped.evicted > 0);
        }
        if self.durable.is_some() {
            for (position, left) in self.active.queue.poll_removed() {
                self.store_removal(position, durable::location(left));
            }
        }
    }

    /// Updates the replica and the store for the messages that the queue has dropped.
    #[cold]
    fn record_replica_drops(&mut self, hub: &Hub, is_evicted: bool) {
        for (position, left) in self.active.queue.poll_removed() {
            let Some(replica) = &mut self.replica else { return };
            let now_ms = hub.plane.clock.now_ms();
            let (expires_at_ms, sequence) = match &left {
                ItemOrStub::Item(item) => (item.expires_at_ms, item.stub().map(|(sequence, _)| sequence)),
                ItemOrStub::Stub(stub) => (stub.expires_at_ms, Some(stub.reference)),
            };
            let at = durable::location(left);
            let dropped = match now_ms > expires_at_ms {
                true => {
                    DropReason::Expired { is_in_doubt: is_evicted || predates_uncertain_downtime(&hub.plane, sequence) }
                }
                false if is_evicted => DropReason::Evicted,
                false => DropReason::ByPolicy,
            };
            let is_under_replicated =
                replica.messages.handle_drop(now_ms, &hub.replication.view(), position.0, dropped);
            hub.count_under_replicated(u64::from(is_under_replicated));
            self.store_removal(position, at);
        }
        self.schedule(&hub.replication);
    }

    /// Adds lost messages to both the node's and the session's drop counters.
    pub(crate) fn count_drops(&self, hub: &Hub, reason: Reason, messages: u64) {
        if messages > 0 {
            self.record_topic_drops(hub, reason, messages, "");
        }
    }

    /// Like `count_drops`, but `count` must be at least 1. `topic` is empty if unknown.
    #[cold]
    pub(crate) fn record_topic_drops(&self, hub: &Hub, reason: Reason, count: u64, topic: &str) {
        self.record_drops(hub, reason, count, topic, reason.text());
    }

    fn record_drops(&self, hub: &Hub, reason: Reason, count: u64, topic: &str, detail: &str) {
        hub.plane.drops.add(reason, count);
        hub.stats.session_drops.add(&self.client_id, reason, count);
        self.traffic.dropped.update(|dropped| dropped.wrapping_add(count as u32));
        let identity = self.attachment.identity().map(|identity| &**identity);
        hub.diagnostics.note(&IncidentEvent {
            kind: Kind::Drop,
            client: &self.client_id,
            identity,
            topic,
            reason: reason.name(),
            detail: &detail,
            count,
        });
    }
}

/// Returns true if a message was stored before a period of downtime of uncertain length.
fn predates_uncertain_downtime(plane: &Plane, sequence: Option<u64>) -> bool {
    let (Some(sequence), Some(storage)) = (sequence, plane.storage()) else { return false };
    storage.is_restored(sequence) && plane.clock.doubtful_off_ms() > 0
}
