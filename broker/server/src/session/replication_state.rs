//! Per-node state shared by all replicated sessions: rows, wills, and the work for the next tick.

use std::{
    collections::VecDeque,
    hash::{DefaultHasher, Hasher},
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, ReentrantMutex, RwLock};
use primer::{
    Node, NodeId,
    frontend::{
        cluster::{
            Cluster, ClusterView, Confirmation, LOST_MS, LinkShare, Membership,
            retained::{LastValues, Recipient, RetainedWills, UNKNOWN_PAYLOAD},
        },
        storage::CommitId,
        system::Clock,
    },
};
use primer_core::message::Message;
use primer_sessions::{pending_work::PendingWork, wills::UnconfirmedWills};
use tokio::sync::{Notify, Semaphore};

use super::retained_notes::RetainedNotes;
use crate::{
    inbound_order::InboundOrder,
    limits::{CONFLICTS_MAX, FETCHES_MAX, REPLICA_TICK},
    options::cluster::BrokerClusterOptions,
};

/// What a published will is waiting for.
#[derive(Debug)]
pub(crate) struct WillConfirmations {
    /// Confirmations from the other nodes.
    pub(crate) confirmations: Vec<Arc<Confirmation>>,
    /// The commit that contains the will's own record. If it fails, the will is republished.
    pub(crate) own_commit: Option<CommitId>,
    /// Commit that makes the will durable at the local destinations; `None` if none is awaited.
    pub(crate) commit: Option<CommitId>,
}

/// One node's replication state.
#[derive(Debug)]
pub(crate) struct NodeReplication {
    /// Ensures that session rows and the sessions themselves change in the same order. Taken before all other locks.
    pub(crate) order: ReentrantMutex<()>,
    pub(crate) agenda: Mutex<PendingWork<Arc<Confirmation>>>,
    pub(crate) has_work: Notify,
    /// Permits for serving other nodes' message fetches.
    pub(crate) fetches: Semaphore,
    /// The link share for all messages sent from session backlogs, equal to one user's share.
    backlog_share: LinkShare,
    pub(crate) retained_wills: Mutex<RetainedWills>,
    pub(crate) kept_wills: Mutex<UnconfirmedWills<WillConfirmations>>,
    pub(crate) last_values: Mutex<LastValues>,
    pub(crate) inbound_order: InboundOrder,
    /// The most recent partition heal reports, oldest first.
    pub(crate) heals: Mutex<VecDeque<crate::commands::cluster::Heal>>,
    /// Conflicts for the next report.
    pub(crate) conflicts: Mutex<Vec<serde_json::Value>>,
    /// The view number if all holders had their messages at the last tick, or 0 otherwise.
    in_sync_view: AtomicU64,
    pub(crate) packet_ids: RwLock<RangeInclusive<u16>>,
    /// The broker cluster that the node has joined.
    cluster: OnceLock<Cluster>,
    /// Nodes that the previous process had lost contact with while it was running.
    lost_before_start: OnceLock<Vec<NodeId>>,
    /// How long a node must be silent before its sessions and wills are taken over, in milliseconds.
    take_over_ms: u64,
    /// When a connection was last closed because its client connected to another node.
    yielded_ms: Mutex<Option<u64>>,
    /// Held while `connected` is republished, so that connection's `disconnected` comes after it.
    pub(crate) event_order: Mutex<()>,
    pub(crate) retained_notes: RetainedNotes,
    /// True while this node's store is failing and another node is ready to take its devices.
    pub(crate) yields_clients: AtomicBool,
}

impl NodeReplication {
    pub(crate) fn new(options: &BrokerClusterOptions) -> Self {
        Self {
            order: ReentrantMutex::new(()),
            agenda: Mutex::default(),
            has_work: Notify::new(),
            fetches: Semaphore::new(FETCHES_MAX),
            backlog_share: LinkShare::default(),
            retained_wills: Mutex::default(),
            kept_wills: Mutex::default(),
            last_values: Mutex::default(),
            inbound_order: InboundOrder::default(),
            heals: Mutex::default(),
            conflicts: Mutex::default(),
            in_sync_view: AtomicU64::new(0),
            packet_ids: RwLock::new(1..=u16::MAX),
            cluster: OnceLock::new(),
            lost_before_start: OnceLock::new(),
            take_over_ms: (options.failover_timeout.as_millis() as u64).max(LOST_MS),
            yielded_ms: Mutex::default(),
            event_order: Mutex::default(),
            retained_notes: RetainedNotes::default(),
            yields_clients: AtomicBool::new(false),
        }
    }

    /// Enables session replication in `cluster`.
    pub(crate) fn turn_on(&self, cluster: Cluster) {
        // A node joins at most one cluster.
        let _ = self.cluster.set(cluster);
    }

    pub(crate) fn set_lost_before_start(&self, nodes: Vec<NodeId>) {
        // A node joins at most one cluster.
        let _ = self.lost_before_start.set(nodes);
    }

    /// Returns the nodes that the previous process had lost contact with while it was running.
    pub(crate) fn lost_before_start(&self) -> &[NodeId] {
        self.lost_before_start.get().map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the cluster membership, which is empty for a standalone node.
    pub(crate) fn membership(&self) -> Arc<Membership> {
        self.cluster.get().map(Cluster::membership).unwrap_or_default()
    }

    /// Returns the responsive nodes.
    pub(crate) fn view(&self) -> Arc<ClusterView> {
        Arc::clone(self.membership().sessions())
    }

    /// Returns the packet identifiers that this node may assign to new QoS 2 publishes.
    pub(crate) fn packet_ids(&self) -> RangeInclusive<u16> {
        self.packet_ids.read().clone()
    }

    /// Returns a number that changes whenever the view does.
    pub(crate) fn view_number(&self) -> u64 {
        self.cluster.get().map_or(0, Cluster::view_number)
    }

    /// Returns true once the broker has joined a broker cluster. In a cluster that the host application formed with
    /// [`Backend::join`](primer::frontend::Backend::join), other nodes may not support sessions, so sessions
    /// stay on their own nodes.
    pub(crate) fn is_on(&self) -> bool {
        self.cluster.get().is_some()
    }

    /// Triggers the next tick immediately, because the view has changed.
    pub(crate) fn handle_new_view(&self) {
        self.has_work.notify_one();
    }

    /// Records whether all holders in a view have their messages.
    pub(crate) fn set_in_sync(&self, view_number: u64, is_in_sync: bool) {
        self.in_sync_view.store(if is_in_sync { view_number } else { 0 }, Ordering::Release);
    }

    /// Returns true if all holders had their messages at the last tick, and the view has not changed since.
    pub(crate) fn is_in_sync(&self) -> bool {
        self.in_sync_view.load(Ordering::Acquire) == self.view_number()
    }

    /// Returns true if missing copies can still be made, either by brokers that are catching up or by one that returns.
    pub(crate) fn expects_copies(&self) -> bool {
        let membership = self.membership();
        let is_alone = membership.sessions().others().next().is_none();
        if is_alone { membership.lacks_brokers() } else { !self.is_in_sync() }
    }

    /// Returns true if this node is handing its sessions over to other nodes.
    pub(crate) fn is_draining(&self) -> bool {
        self.cluster.get().is_some_and(|cluster| {
            cluster.membership().sessions().get(cluster.node()).is_some_and(|own| own.is_draining)
        })
    }

    /// Returns a confirmation that completes once enough nodes are responsive and all holders have their messages.
    pub(crate) fn await_copies(&self) -> Arc<Confirmation> {
        let copied = Confirmation::of(1);
        self.agenda.lock().await_copies(Arc::clone(&copied));
        copied
    }

    /// Returns a confirmation that completes once the links have capacity for a backlog page, or `None` if they have it
    /// now.
    ///
    /// All waiting backlogs are woken together, and the first page may use up the capacity, so the caller must check
    /// again.
    pub(crate) fn await_links(&self) -> Option<Arc<Confirmation>> {
        self.cluster.get()?.link_shares().await_share(&self.backlog_share)
    }

    /// Records that a backlog page was sent over the links.
    pub(crate) fn charge_links(&self, bytes: usize) {
        if let Some(cluster) = self.cluster.get() {
            cluster.link_shares().charge(&self.backlog_share, bytes);
        }
    }

    /// Records something that was changed on both sides of a partition, for the next report.
    pub(crate) fn record_conflict(&self, conflict: serde_json::Value) {
        let mut conflicts = self.conflicts.lock();
        if conflicts.len() < CONFLICTS_MAX {
            conflicts.push(conflict);
        }
    }

    /// Schedules a session whose replica has work to do.
    pub(crate) fn schedule(&self, client_id: &Arc<str>) {
        self.agenda.lock().schedule(Arc::clone(client_id));
        self.has_work.notify_one();
    }

    /// Defers a session whose row cannot be applied yet.
    pub(crate) fn defer(&self, client_id: &str) {
        self.agenda.lock().defer(client_id);
        self.has_work.notify_one();
    }

    /// Schedules a sweep of all sessions.
    pub(crate) fn sweep_at(&self, at_ms: u64) {
        self.agenda.lock().sweep_at(at_ms);
        self.has_work.notify_one();
    }

    /// Returns the time at which an absent node is considered lost.
    pub(crate) fn lost_at_ms(&self, now_ms: u64, node: NodeId) -> u64 {
        self.membership().lost_at_ms(now_ms, node, self.take_over_ms)
    }

    /// Records that a connection is closing because its client connected to another node.
    pub(crate) fn record_yield(&self, now_ms: u64) {
        *self.yielded_ms.lock() = Some(now_ms);
    }

    /// Returns true if such a connection's last messages may still be in transit.
    pub(crate) fn has_just_yielded(&self, now_ms: u64) -> bool {
        self.yielded_ms.lock().is_some_and(|yielded_ms| now_ms < yielded_ms + LOST_MS)
    }

    /// After the process was suspended, waits until the other nodes have had time to report what they took over.
    pub(crate) async fn awake(&self, clock: &Clock) {
        while self.cluster.get().is_some_and(|cluster| cluster.membership().is_waking(clock.now_ms())) {
            Box::pin(tokio::time::sleep(REPLICA_TICK)).await; // boxed, because every connection has this future
        }
    }

    /// Records that subscribers are about to receive a message published with the retain flag.
    #[cold]
    pub(crate) fn before_retained(&self, recipients: &[Recipient], topic: &str) {
        for recipient in recipients {
            self.last_values.lock().remove(recipient.clone(), topic);
        }
    }

    /// Records that subscribers have received such a message, unless it matches the retained value.
    #[cold]
    pub(crate) fn after_retained(
        &self,
        node: &Node,
        now_ms: u64,
        recipients: &[Recipient],
        topic: &str,
        payload: &[u8],
    ) {
        let Some(cluster) = node.cluster().filter(|cluster| self.is_on() && !cluster.has_ended()) else { return };
        // A topic without a row is treated as empty. During a merge, its first row may still arrive, and may be a
        // deletion.
        let retained = cluster.retained().get(topic).and_then(|(value, _)| value);
        if retained.as_ref().map_or(&[][..], |retained| retained.message.payload()) != payload {
            self.record_stale_value(now_ms, recipients, topic, Some(payload));
        }
    }

    /// Records that a new subscriber is being sent a topic's retained value.
    pub(crate) fn record_replay(&self, topic: &str) {
        if self.is_on() {
            self.last_values.lock().handle_replay(topic);
        }
    }

    /// Records that subscribers were left with a payload other than the retained one. `payload` is `None` if it is
    /// unknown.
    pub(crate) fn record_stale_value(
        &self,
        now_ms: u64,
        recipients: &[Recipient],
        topic: &str,
        payload: Option<&[u8]>,
    ) {
        let value = payload.map_or(UNKNOWN_PAYLOAD, hash);
        for recipient in recipients {
            self.last_values.lock().add(now_ms, recipient.clone(), topic, value);
        }
    }

    /// Forgets a disconnecting client's retained will.
    pub(crate) fn forget_will(&self, client_id: &str, will: &Message) {
        self.retained_wills.lock().remove(client_id, will.topic());
    }
}

/// Hashes a payload for [`LastValues`].
pub(crate) fn hash(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}
