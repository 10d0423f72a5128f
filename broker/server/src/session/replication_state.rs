//! State of a node that all replicated sessions share: the rows, the wills, and the work for the next tick.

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
    Node,
    internal::{
        cluster::{
            Cluster, Confirmation, LOST_MS, LinkShare, Membership, NodeId,
            last_values::{LastValues, Recipient, UNKNOWN_PAYLOAD},
            retained::RetainedWills,
            session::{View, pending_work::PendingWork, wills::KeptWills},
        },
        frontend::Clock,
        storage::CommitId,
    },
};
use primer_core::message::Message;
use tokio::sync::{Notify, Semaphore};

use super::retained_notes::RetainedNotes;
use crate::{
    inbound_order::InboundOrder,
    limits::{CONFLICTS_MAX, FETCHES_MAX, REPLICA_TICK},
    options::cluster::ClusterOptions,
};

/// Answers that a published will waits for.
#[derive(Debug)]
pub(crate) struct Awaited {
    /// Answers of the other nodes.
    pub(crate) confirmations: Vec<Arc<Confirmation>>,
    /// Commit with the will's own record. If it fails, the will is published again.
    pub(crate) own_commit: Option<CommitId>,
    /// Commit that makes the will durable at the local destinations; `None` if none is awaited.
    pub(crate) commit: Option<CommitId>,
}

/// State of the replication at one node.
#[derive(Debug)]
pub(crate) struct Replication {
    /// Keeps the rows about sessions and the sessions themselves in the same order. Taken before all other locks.
    pub(crate) order: ReentrantMutex<()>,
    pub(crate) agenda: Mutex<PendingWork<Arc<Confirmation>>>,
    pub(crate) has_work: Notify,
    /// Permits for serving the requests of other nodes for messages.
    pub(crate) fetches: Semaphore,
    /// Share of the links for all messages that leave the backlog of a session: that of one user.
    backlog_share: LinkShare,
    pub(crate) retained_wills: Mutex<RetainedWills>,
    pub(crate) kept_wills: Mutex<KeptWills<Awaited>>,
    pub(crate) last_values: Mutex<LastValues>,
    pub(crate) inbound_order: InboundOrder,
    /// Latest reports of healed partitions, oldest first.
    pub(crate) heals: Mutex<VecDeque<crate::commands::cluster::Heal>>,
    /// Conflicts for the next report.
    pub(crate) conflicts: Mutex<Vec<serde_json::Value>>,
    /// Number of the view in which all holders had their messages at the last tick; 0 if they had not.
    in_step_view: AtomicU64,
    pub(crate) packet_ids: RwLock<RangeInclusive<u16>>,
    /// Cluster of brokers that the node has joined.
    cluster: OnceLock<Cluster>,
    /// Nodes that the previous process had lost contact with while it was running.
    lost_before_start: OnceLock<Vec<NodeId>>,
    /// Silence after which the sessions and wills of a node are taken over, in milliseconds.
    take_over_ms: u64,
    /// Last end of a connection whose client has connected to another node.
    yielded_ms: Mutex<Option<u64>>,
    /// Held while `connected` is repeated, so that the `disconnected` of that connection comes after it.
    pub(crate) event_order: Mutex<()>,
    /// Notes about the retained messages of the cluster.
    pub(crate) retained_notes: RetainedNotes,
    /// True while the store of this node fails its devices, and another node is ready for them.
    pub(crate) yields_clients: AtomicBool,
}

impl Replication {
    pub(crate) fn new(options: &ClusterOptions) -> Self {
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
            in_step_view: AtomicU64::new(0),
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

    /// Replicates the sessions in a cluster from now on.
    pub(crate) fn turn_on(&self, cluster: Cluster) {
        // A node joins one cluster at most.
        let _ = self.cluster.set(cluster);
    }

    pub(crate) fn set_lost_before_start(&self, nodes: Vec<NodeId>) {
        // A node joins one cluster at most.
        let _ = self.lost_before_start.set(nodes);
    }

    /// Returns the nodes that the previous process had lost contact with while it was running.
    pub(crate) fn lost_before_start(&self) -> &[NodeId] {
        self.lost_before_start.get().map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the view of the cluster, which is empty without one.
    pub(crate) fn membership(&self) -> Arc<Membership> {
        self.cluster.get().map(Cluster::membership).unwrap_or_default()
    }

    /// Returns the nodes that answer.
    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(self.membership().sessions())
    }

    /// Returns the packet identifiers that the local node may give to new publishes at QoS 2.
    pub(crate) fn packet_ids(&self) -> RangeInclusive<u16> {
        self.packet_ids.read().clone()
    }

    /// Returns a number that changes with the view.
    pub(crate) fn view_number(&self) -> u64 {
        self.cluster.get().map_or(0, Cluster::view_number)
    }

    /// Returns true once the broker has joined a cluster of brokers. In a cluster that the host program has formed with
    /// [`Backend::join`](primer::internal::frontend::Backend::join), other nodes may know nothing of sessions, and
    /// sessions stay at their nodes.
    pub(crate) fn is_on(&self) -> bool {
        self.cluster.get().is_some()
    }

    /// Lets the next tick begin now, because the view has changed.
    pub(crate) fn handle_new_view(&self) {
        self.has_work.notify_one();
    }

    /// Records whether all holders in a view have their messages.
    pub(crate) fn set_in_step(&self, view_number: u64, is_in_step: bool) {
        self.in_step_view.store(if is_in_step { view_number } else { 0 }, Ordering::Release);
    }

    /// Returns true if at the last tick all holders had their messages, and the view has not changed since.
    pub(crate) fn is_in_step(&self) -> bool {
        self.in_step_view.load(Ordering::Acquire) == self.view_number()
    }

    /// Returns true if missing copies can still be made: by brokers that catch up, or else by one that returns.
    pub(crate) fn expects_copies(&self) -> bool {
        let membership = self.membership();
        let is_alone = membership.sessions().others().next().is_none();
        if is_alone { membership.lacks_brokers() } else { !self.is_in_step() }
    }

    /// Returns true if the local node hands its sessions to other nodes.
    pub(crate) fn is_draining(&self) -> bool {
        self.cluster.get().is_some_and(|cluster| {
            cluster.membership().sessions().get(cluster.node()).is_some_and(|own| own.is_draining)
        })
    }

    /// Returns the confirmation that enough nodes answer, and that all holders have their messages.
    pub(crate) fn await_copies(&self) -> Arc<Confirmation> {
        let copied = Confirmation::of(1);
        self.agenda.lock().await_copies(Arc::clone(&copied));
        copied
    }

    /// Returns the confirmation that the links have room for a page of a backlog; `None` if they have room now.
    ///
    /// A wait ends for all backlogs at once, and the first page may take the room. The caller therefore asks again.
    pub(crate) fn await_links(&self) -> Option<Arc<Confirmation>> {
        self.cluster.get()?.await_share(&self.backlog_share)
    }

    /// Records that a page of a backlog has gone to the links.
    pub(crate) fn charge_links(&self, bytes: usize) {
        if let Some(cluster) = self.cluster.get() {
            cluster.charge(&self.backlog_share, bytes);
        }
    }

    /// Lists something that both sides of a partition have changed, for the next report.
    pub(crate) fn note_conflict(&self, conflict: serde_json::Value) {
        let mut conflicts = self.conflicts.lock();
        if conflicts.len() < CONFLICTS_MAX {
            conflicts.push(conflict);
        }
    }

    /// Lists a session whose replica has work.
    pub(crate) fn schedule(&self, client_id: &Arc<str>) {
        self.agenda.lock().schedule(Arc::clone(client_id));
        self.has_work.notify_one();
    }

    /// Lists a session whose row cannot be carried out now.
    pub(crate) fn defer(&self, client_id: &str) {
        self.agenda.lock().defer(client_id);
        self.has_work.notify_one();
    }

    /// Schedules a look at all sessions.
    pub(crate) fn sweep_at(&self, at_ms: u64) {
        self.agenda.lock().sweep_at(at_ms);
        self.has_work.notify_one();
    }

    /// Returns the time from which an absent node counts as lost.
    pub(crate) fn lost_at_ms(&self, now_ms: u64, node: NodeId) -> u64 {
        self.membership().lost_at_ms(now_ms, node, self.take_over_ms)
    }

    /// Records that a connection ends because its client has connected to another node.
    pub(crate) fn note_yield(&self, now_ms: u64) {
        *self.yielded_ms.lock() = Some(now_ms);
    }

    /// Returns true if the last messages of such a connection may still be on their way.
    pub(crate) fn has_just_yielded(&self, now_ms: u64) -> bool {
        self.yielded_ms.lock().is_some_and(|yielded_ms| now_ms < yielded_ms + LOST_MS)
    }

    /// After a pause of the process, waits until the other nodes have had the time to say what they have taken over.
    pub(crate) async fn awake(&self, clock: &Clock) {
        while self.cluster.get().is_some_and(|cluster| cluster.membership().is_waking(clock.now_ms())) {
            Box::pin(tokio::time::sleep(REPLICA_TICK)).await; // boxed, because every connection has this future
        }
    }

    /// Records that subscribers are about to get a message that was published with the retain flag.
    #[cold]
    pub(crate) fn before_retained(&self, recipients: &[Recipient], topic: &str) {
        for recipient in recipients {
            self.last_values.lock().remove(recipient.clone(), topic);
        }
    }

    /// Records that subscribers have got such a message, unless it has the retained value.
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
        // A topic without a row counts as empty. In a merge, its first row may still come, and may be its deletion.
        let retained = cluster.retained(topic).and_then(|(value, _)| value);
        if retained.as_ref().map_or(&[][..], |one| one.message.payload()) != payload {
            self.note_stale(now_ms, recipients, topic, Some(payload));
        }
    }

    /// Records that a new subscriber gets the retained value of a topic.
    pub(crate) fn note_replay(&self, topic: &str) {
        if self.is_on() {
            self.last_values.lock().handle_replay(topic);
        }
    }

    /// Records that subscribers are left with a payload that is not the retained one; `None` if it is unknown.
    pub(crate) fn note_stale(&self, now_ms: u64, recipients: &[Recipient], topic: &str, payload: Option<&[u8]>) {
        let value = payload.map_or(UNKNOWN_PAYLOAD, hash);
        for recipient in recipients {
            self.last_values.lock().add(now_ms, recipient.clone(), topic, value);
        }
    }

    /// Forgets the retained will of a client whose connection ends.
    pub(crate) fn forget_will(&self, client_id: &str, will: &Message) {
        self.retained_wills.lock().remove(client_id, will.topic());
    }
}

/// Returns the value of a payload for [`LastValues`].
pub(crate) fn hash(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}
