//! The state behind a session's lock. Each part has its own file. This file has the methods that span several parts and
//! need nothing from the hub, and the [parent module](super) lists the files with the others.
//!
//! # Layers
//!
//! Each part imports only those listed before it.
//!
//! 1. `lifetime`, `connections`, `attachment`, `will_slot`: the session's lifetime, its connections and its will.
//! 2. `cluster_routes`, `filters`, `subscriptions`, `retained_lookups`: what the client subscribes to.
//! 3. `permissions`, `memory`: the client's permissions and memory use.
//! 4. `durable`, `replica`: the parts that exist only with a store or in a cluster.
//! 5. `consuming`, `active`: queue and log subscriptions, and the messages to deliver.

pub(crate) mod active;
pub(crate) mod attachment;
pub(crate) mod cluster_routes;
mod connections;
pub(crate) mod consuming;
pub(crate) mod durable;
pub(crate) mod filters;
mod lifetime;
mod memory;
mod permissions;
pub(crate) mod replica;
pub(crate) mod retained_lookups;
pub(crate) mod subscriptions;
mod will_slot;

use std::sync::Arc;

use primer::frontend::{cluster::Stamp, storage::Location};
use primer_core::backlog::{Backlog, Position, Stubs};
use primer_mqtt::{ReasonCode, session::Session};

use self::{
    active::ActiveSlot, attachment::Attachment, connections::ConnectionOrder, consuming::ConsumerSet,
    durable::DurableSession, lifetime::SessionLifetime, memory::MemoryAccount, permissions::ReadPermissions,
    replica::ReplicaState, subscriptions::SessionSubscriptions, will_slot::WillSlot,
};
use super::{buffers, delivery::SessionItem, feed::lease::OpenLeases, replication_state::NodeReplication};
use crate::{
    access_control::AccessControl,
    limits::ANSWERS_BYTES_MAX,
    settings::BrokerSettings,
    shutdown::Shutdown,
    stats::traffic::{LastConnection, Traffic},
};

/// The state protected by a session's lock.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub(crate) client_id: Arc<str>,
    /// The queue, protocol state machine and output. This is the only part that is dropped during hibernation.
    pub(crate) active: ActiveSlot,
    pub(crate) lifetime: SessionLifetime,
    pub(crate) attachment: Attachment,
    pub(crate) connections: ConnectionOrder,
    pub(crate) permissions: ReadPermissions,
    pub(crate) subscriptions: SessionSubscriptions,
    /// Queue and log subscriptions, if any.
    pub(crate) consuming: Option<Box<ConsumerSet>>,
    pub(crate) will: WillSlot,
    pub(crate) memory: MemoryAccount,
    /// The stored part of the session. `None` if the session doesn't outlive the process, or does so only through its
    /// rows.
    pub(crate) durable: Option<Box<DurableSession>>,
    /// Replication state for a persistent session in a cluster.
    pub(crate) replica: Option<Box<ReplicaState>>,
    /// The cluster time of the client's last connection to any node.
    pub(crate) claim: Option<Box<Stamp>>,
    pub(crate) traffic: Traffic,
    pub(crate) visit: Option<LastConnection>,
}

impl SessionState {
    pub(crate) fn new(client_id: Arc<str>, queue: Backlog<SessionItem>) -> Self {
        Self {
            client_id,
            active: ActiveSlot::new(queue),
            lifetime: SessionLifetime::default(),
            attachment: Attachment::Free,
            connections: ConnectionOrder::default(),
            permissions: ReadPermissions::default(),
            subscriptions: SessionSubscriptions::default(),
            consuming: None,
            will: WillSlot::default(),
            memory: MemoryAccount::default(),
            durable: None,
            replica: None,
            claim: None,
            traffic: Traffic::default(),
            visit: None,
        }
    }

    /// Adds a filter to the session and charges it to the user's quotas, unless the session already has it.
    pub(crate) fn add_subscription(&mut self, whole: &str) {
        self.subscriptions.insert(self.memory.account(), whole);
    }

    /// Removes and returns an ended session's filters.
    pub(crate) fn take_subscriptions(&mut self) -> impl Iterator<Item = Box<str>> + use<> {
        self.subscriptions.take(self.memory.account())
    }

    /// Takes an output buffer from the pool. A connection whose socket is full doesn't get one, because it might hold
    /// on to it for a long time.
    pub(crate) fn ensure_buffer(&mut self) {
        if self.active.outbox.capacity() == 0
            && self.attachment.connected().is_some_and(|connected| !connected.is_blocked)
        {
            self.active.outbox = buffers::take();
        }
    }

    pub(super) fn leases(&mut self) -> &mut OpenLeases {
        &mut self.consuming.get_or_insert_default().leases
    }

    // The queue.

    /// Permanently removes a message from the queue.
    #[inline(always)]
    pub(super) fn take_out(&mut self, position: Position) -> Option<SessionItem> {
        let item = self.active.queue.ack(position)?;
        if let Some(replica) = &mut self.replica {
            replica.messages.finish(position.0);
        }
        if self.durable.is_some() && item.lease.is_none() {
            self.store_removal(position, item.at.clone());
        }
        Some(item)
    }

    /// Removes messages that the replica no longer holds.
    pub(crate) fn remove_all(&mut self, positions: &[u64]) {
        for position in positions.iter().copied().map(Position) {
            if let Some(left) = self.active.queue.replication().remove(position) {
                self.store_removal(position, durable::location(left));
            }
        }
    }

    /// Records in the store that a message has left the queue.
    #[inline]
    pub(super) fn store_removal(&mut self, position: Position, at: Location) {
        // A fetched message may still be placed ahead of the queue's first position.
        let reserved = self.replica.as_ref().and_then(|replica| replica.messages.inspect().first_reserved());
        let floor = self.active.queue.inspect().floor().min(Position(reserved.unwrap_or(u64::MAX)));
        if let Some(durable) = &mut self.durable {
            durable.gone(position, floor, at);
        }
    }

    /// Records a queued message's publisher if the queue may be trimmed. The store reads it from the record.
    pub(crate) fn record_publisher(&mut self, position: Position, user: Option<&Arc<str>>, cost: u32) {
        if let Some(user) = user.filter(|_| self.durable.is_none() || self.active.queue.bounds().trims()) {
            self.active.queue.record_publisher(position, user, cost);
        }
    }

    /// Schedules a replicated session for the next turn if its replica has work to do.
    pub(crate) fn schedule(&mut self, replication: &NodeReplication) {
        if let Some(replica) = &mut self.replica {
            replica.schedule(replication, &self.client_id);
        }
    }

    // Hibernation.

    /// Hibernates an [unused](Attachment::is_unused) session if nothing would be lost. A stub always hibernates.
    #[cold]
    #[inline(never)]
    pub(super) fn shrink(&mut self, may_hibernate: bool) {
        if self.is_stub() {
            return self.hibernate_as_stub();
        }
        let is_opening = !self.is_established() || self.connections.waiting_len() > 0;
        if !may_hibernate || is_opening || !self.active.is_empty() {
            return;
        }
        if self.is_connected() {
            return self.active.hibernate(None); // the replica of a connected client stays whole
        }
        if self.will.is_some() || self.will.has_queue() {
            return; // the session is needed again when its will is due
        }
        let Some(replica) = &mut self.replica else { return self.active.hibernate(None) };
        if let Some(small) = replica.hibernate() {
            self.replica = None;
            self.active.hibernate(Some(small));
        }
    }

    /// Hibernates, and discards what remains of past connections to this node.
    fn hibernate_as_stub(&mut self) {
        self.connections.forget_last();
        self.visit = None;
        self.will = WillSlot::default();
        self.active.machine = Session::default();
        self.active.hibernate(self.replica.take().map(|mut replica| replica.take_stub()));
    }

    #[cold]
    pub(super) fn leave_hibernation(&mut self) {
        if let Some(small) = self.active.wake_up() {
            self.replica = Some(small.expand());
        }
        self.active.queue.replication().report_all(self.replica.is_some());
    }

    // Queries that span several parts or are widely used.

    /// Returns true if no connection holds the session, or is opening or releasing it.
    pub(crate) const fn is_free(&self) -> bool {
        matches!(self.attachment, Attachment::Free)
    }

    pub(crate) const fn is_connected(&self) -> bool {
        self.attachment.connected().is_some()
    }

    pub(crate) const fn has_ended(&self) -> bool {
        self.lifetime.has_ended()
    }

    /// Returns true if a connection has opened the session, and the session has not ended.
    pub(crate) const fn is_established(&self) -> bool {
        self.lifetime.is_established()
    }

    pub(crate) const fn is_expired(&self, now_ms: u64) -> bool {
        !self.is_connected() && self.lifetime.is_over(now_ms)
    }

    /// Returns true if the session counts as a subscriber for a topic that matches one of its filters.
    pub(crate) fn takes(&self, access: &AccessControl, topic: &str) -> bool {
        !self.has_ended() && self.permissions.may_read(access, topic)
    }

    /// Returns the number of bytes waiting to be sent to the client.
    pub(crate) fn backlog(&self) -> usize {
        self.active.outbox.len()
            + self.attachment.unwritten()
            + self.durable.as_ref().map_or(0, |durable| durable.held_bytes())
    }

    /// Returns true if packets for the client are waiting for a commit.
    pub(crate) fn holds_packets(&self) -> bool {
        self.durable.as_ref().is_some_and(|durable| durable.waits_for().is_some())
    }

    /// Returns true if a queued message is waiting only for the client or the store.
    pub(crate) fn has_next(&self) -> bool {
        let waits_for_older = || self.replica.as_ref().is_some_and(|replica| replica.messages.inspect().is_blocked());
        self.active.queue.has_ready() && !waits_for_older()
    }

    /// Returns true if the client has unacknowledged messages. If its group also has messages ready, the client has
    /// reached its prefetch limit.
    pub(crate) fn owes_answer(&self) -> bool {
        self.active.machine.in_flight() > 0 || self.consuming.as_ref().is_some_and(|all| all.leases.awaits_answer())
    }

    /// Returns true if the client keeps triggering responses without reading them.
    pub(crate) fn has_unread_overflow(&self, settings: &BrokerSettings) -> bool {
        self.backlog() > settings.unread_bytes_max().saturating_add(ANSWERS_BYTES_MAX)
    }

    /// Returns the reason code if the connection must close now. During shutdown, it stays open until the client has
    /// received all pending messages or the deadline passes.
    pub(crate) fn must_close(&self, shutdown: &Shutdown) -> Option<ReasonCode> {
        let reason = self.attachment.close_reason()?;
        let drains = reason == ReasonCode::SERVER_SHUTTING_DOWN && !shutdown.is_force_closing();
        let is_working = || self.consuming.as_ref().is_some_and(|consuming| consuming.leases.awaits_answer());
        let waits = self.has_next() || self.backlog() > 0 || self.active.machine.in_flight() > 0 || is_working();
        let stays = self.attachment.owes_answer() || drains && waits;
        (!stays).then_some(reason)
    }

    /// Returns true if this node knows nothing about the session beyond its rows.
    pub(crate) fn is_stub(&self) -> bool {
        self.durable.is_none()
            && self.is_unused()
            && self
                .replica
                .as_ref()
                .is_some_and(|replica| replica.messages.inspect().is_blank() && replica.exchanges.is_blank())
    }

    /// Returns true for a replica that is neither the leader nor a holder, and has no messages, connection or pending
    /// work.
    pub(crate) fn is_unused(&self) -> bool {
        self.replica.as_ref().is_some_and(|replica| replica.is_unused())
            && self.is_established()
            && self.is_free()
            && self.connections.waiting_len() == 0
            && self.active.queue.is_empty()
            && self.will.get().is_none()
            && self.lifetime.ends_at_ms() == u64::MAX
            && self.active.machine.in_flight() == 0
            && self.active.machine.inspect().received().next().is_none()
    }

    /// Returns false for a copy or stub of a session that another node serves.
    pub(crate) fn is_served_here(&self) -> bool {
        self.is_connected() || self.replica.as_ref().is_none_or(|replica| replica.ownership.is_leader())
    }
}

/// The stored part of a session that has ended.
#[derive(Debug)]
pub(crate) struct StoredRemnant {
    pub(crate) durable: Box<DurableSession>,
    pub(crate) stubs: Stubs,
    /// True if the session was a member of a share group. Other members then get its messages.
    pub(crate) is_shared: bool,
    /// True if the session's will is published as it ends.
    pub(crate) has_will: bool,
}
