//! State of a node that all replicated sessions share: the view of the cluster, and the work for the next turn.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    hash::{DefaultHasher, Hasher},
    ops::{Range, RangeInclusive},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use parking_lot::{Mutex, ReentrantMutex, RwLock};
use primer::{
    Node,
    cluster::{
        Cluster, Confirmation, LOST_MS, NodeId, Peer, QUIET_MS, SILENT_MS, Stamp,
        last_values::{LastValues, Recipient},
        replica::{Candidate, View},
    },
    face::{Clock, RetainedMessage},
    journal::QueueId,
};
use primer_core::{deadlines::Deadlines, message::Message};
use tokio::sync::{Notify, Semaphore};

use super::options::ClusterOptions;
use crate::limits::{ASLEEP_MS, CONFLICTS_MAX, FETCHES_MAX, HEAL_PATIENCE_MS, HEALING_MS, REPLICA_TURN, WAKING_MS};

/// State of the replication at one node.
#[derive(Debug)]
pub(crate) struct Replication {
    /// Keeps the rows about sessions and the sessions themselves in the same order. Taken before all other locks.
    pub(super) order: ReentrantMutex<()>,
    pub(super) stored: Mutex<StoredRows>,
    pub(super) work: Mutex<Work>,
    pub(super) has_work: Notify,
    /// Permits for serving the requests of other nodes for messages.
    pub(super) fetches: Semaphore,
    pub(super) retained_wills: Mutex<RetainedWills>,
    pub(super) last_values: Mutex<LastValues>,
    /// Latest reports of healed partitions, oldest first.
    pub(super) heals: Mutex<VecDeque<serde_json::Value>>,
    /// Conflicts for the next report.
    pub(super) conflicts: Mutex<Vec<serde_json::Value>>,
    /// True if at the last look all holders had their messages.
    pub(super) is_in_step: AtomicBool,
    pub(super) packet_ids: RwLock<RangeInclusive<u16>>,
    view: RwLock<Arc<View>>,
    view_number: AtomicU64,
    /// Silence after which the sessions and wills of a node are taken over, in milliseconds.
    take_over_ms: u64,
    times: Mutex<Times>,
}

/// Rows about sessions in the store.
#[derive(Debug, Default)]
pub(super) struct StoredRows {
    pub(super) queue: Option<QueueId>,
    pub(super) stamps: HashMap<Box<str>, Stamp>,
    /// Deleted keys, with the steady time at which they are forgotten.
    pub(super) deletions: Deadlines<Box<str>>,
}

/// Work for later turns.
#[derive(Debug, Default)]
pub(super) struct Work {
    /// Sessions whose replicas have reports to send, now or later.
    pub(super) busy: Vec<Arc<str>>,
    /// Sessions whose rows have to be carried out again.
    pub(super) deferred: BTreeSet<Box<str>>,
    /// Time of the next look at all sessions.
    pub(super) sweep_at_ms: Option<u64>,
    /// Publishers that wait until all sessions have their copies again.
    pub(super) awaiting_copies: Vec<Arc<Confirmation>>,
}

/// Retained wills of the connected clients.
#[derive(Debug, Default)]
pub(super) struct RetainedWills {
    /// Wills by topic, each with its client identifier.
    pub(super) by_topic: HashMap<Box<str>, (Arc<str>, Message)>,
    /// Retained messages that another node has replaced by such a will.
    pub(super) replaced: BTreeMap<Box<str>, RetainedMessage>,
}

/// Times in the node's milliseconds.
#[derive(Debug, Default)]
struct Times {
    /// Time at which each absent node has left the view.
    absent: BTreeMap<NodeId, u64>,
    /// Time since which the local node has been running without a pause.
    awake_since_ms: u64,
    /// Last turn; `None` while no turns are made.
    turn_ms: Option<u64>,
    waking_until_ms: u64,
    healing_until_ms: u64,
    /// Last return of a node.
    returned_ms: u64,
    /// Last end of a connection whose client has connected to another node.
    yielded_ms: Option<u64>,
    /// True while a member that can have clients does not answer, or has a backlog.
    lacks_news: bool,
    /// Times of the stamps during the last partition.
    partition: Option<Range<u64>>,
    /// Time of the stamps at which each absent node was last heard.
    parted: BTreeMap<NodeId, u64>,
}

impl Replication {
    pub(crate) fn new(options: &ClusterOptions) -> Self {
        let copies = options.node.redundancy.copies;
        Self {
            order: ReentrantMutex::new(()),
            stored: Mutex::default(),
            work: Mutex::default(),
            has_work: Notify::new(),
            fetches: Semaphore::new(FETCHES_MAX),
            retained_wills: Mutex::default(),
            last_values: Mutex::default(),
            heals: Mutex::default(),
            conflicts: Mutex::default(),
            is_in_step: AtomicBool::new(true),
            packet_ids: RwLock::new(1..=u16::MAX),
            view: RwLock::new(Arc::new(View { own: NodeId(0), nodes: Vec::new(), copies: copies.max(1) })),
            view_number: AtomicU64::new(0),
            take_over_ms: (options.take_over_after.as_millis() as u64).max(LOST_MS),
            times: Mutex::default(),
        }
    }

    pub(crate) fn view(&self) -> Arc<View> {
        Arc::clone(&self.view.read())
    }

    /// Returns the packet identifiers that the local node may give to new publishes at QoS 2.
    pub(crate) fn packet_ids(&self) -> RangeInclusive<u16> {
        self.packet_ids.read().clone()
    }

    /// Returns a number that changes with the view.
    pub(crate) fn view_number(&self) -> u64 {
        self.view_number.load(Ordering::Acquire)
    }

    /// Returns true once the broker has joined a cluster of brokers. In a cluster that the host program has formed with
    /// [`Node::join`](primer::Node::join), other nodes may know nothing of sessions, and sessions stay at their nodes.
    pub(crate) fn is_on(&self) -> bool {
        self.view_number() > 0
    }

    /// Updates the view.
    pub(crate) fn look(&self, cluster: &Cluster, now_ms: u64) {
        let stamp_ms = cluster.stamp().unix_ms;
        let mut times = self.times.lock();

        let peers = cluster.peers();
        let has_backlog = cluster.has_backlog();
        times.lacks_news = has_backlog || peers.iter().any(|peer| !peer.is_steady() && !peer.member.is_witness);
        // On a thin link, the news of a cut takes long. A link that never catches up must not hold up the others.
        if has_backlog && now_ms < times.healing_until_ms.min(times.returned_ms + HEAL_PATIENCE_MS) {
            times.healing_until_ms = now_ms + HEALING_MS;
        }
        let nodes = peers.into_iter().filter(Peer::is_steady).map(Candidate::from);
        let before = self.view();
        let view = View { own: cluster.node(), nodes: nodes.collect(), copies: before.copies };
        if view == *before {
            return;
        }
        if before.nodes.is_empty() {
            times.awake_since_ms = now_ms;
        }
        times.absent.extend(before.others().filter(|node| view.get(*node).is_none()).map(|node| (node, now_ms)));
        times.parted.extend(
            before
                .others()
                .filter(|node| view.get(*node).is_none())
                .map(|node| (node, stamp_ms.saturating_sub(QUIET_MS + SILENT_MS / 2))),
        );
        if let Some(since_ms) =
            times.parted.extract_if(.., |node, _| view.get(*node).is_some()).map(|(_, at_ms)| at_ms).min()
        {
            times.partition = Some(since_ms..stamp_ms);
        }
        // A node that has started during a partition meets the other side for the first time.
        let is_late = now_ms >= times.awake_since_ms + LOST_MS && view.others().any(|node| before.get(node).is_none());
        if times.absent.extract_if(.., |node, _| view.get(*node).is_some()).count() > 0 || is_late {
            times.returned_ms = now_ms;
            times.healing_until_ms = now_ms + HEALING_MS;
        }
        *self.view.write() = Arc::new(view);
        self.view_number.fetch_add(1, Ordering::AcqRel);
        self.is_in_step.store(false, Ordering::Release);
        self.sweep_at(now_ms);
    }

    /// Returns true if the local node hands its sessions to other nodes.
    pub(crate) fn is_draining(&self) -> bool {
        let view = self.view();
        view.get(view.own).is_some_and(|own| own.is_draining)
    }

    /// Returns an actor that no other replica has: the time in the upper 42 bits, and random bits.
    pub(crate) fn new_actor(&self, cluster: &Cluster) -> u64 {
        cluster.stamp().unix_ms << 22 | primer::system::random() >> 42
    }

    /// Returns the confirmation that enough nodes answer, and that all holders have their messages.
    pub(crate) fn await_copies(&self) -> Arc<Confirmation> {
        let copied = Confirmation::of(1);
        self.work.lock().awaiting_copies.push(Arc::clone(&copied));
        copied
    }

    /// Lists something that both sides of a partition have changed, for the next report.
    pub(crate) fn note_conflict(&self, conflict: serde_json::Value) {
        let mut conflicts = self.conflicts.lock();
        if conflicts.len() < CONFLICTS_MAX {
            conflicts.push(conflict);
        }
    }

    /// Returns true if a value was written during the partition that is healing now.
    pub(super) fn is_of_partition(&self, now_ms: u64, stamp: Stamp) -> bool {
        self.is_healing(now_ms)
            && self.times.lock().partition.as_ref().is_some_and(|times| times.contains(&stamp.unix_ms))
    }

    /// Lists a session whose replica has work.
    pub(crate) fn schedule(&self, client_id: &Arc<str>) {
        self.work.lock().busy.push(Arc::clone(client_id));
        self.has_work.notify_one();
    }

    /// Lists a session whose row cannot be carried out now.
    pub(super) fn defer(&self, client_id: &str) {
        self.work.lock().deferred.insert(client_id.into());
        self.has_work.notify_one();
    }

    /// Schedules a look at all sessions.
    pub(super) fn sweep_at(&self, at_ms: u64) {
        let mut work = self.work.lock();
        work.sweep_at_ms = Some(work.sweep_at_ms.map_or(at_ms, |known| known.min(at_ms)));
        self.has_work.notify_one();
    }

    /// Returns the time from which an absent node counts as lost. Silence counts only while the local node was running.
    pub(super) fn lost_at_ms(&self, node: NodeId) -> u64 {
        let times = self.times.lock();
        let heard_ms = times.absent.get(&node).map_or(0, |left_ms| left_ms.saturating_sub(QUIET_MS));
        heard_ms.max(times.awake_since_ms).saturating_add(self.take_over_ms)
    }

    /// Records a turn, or with `None` the end of all turns.
    pub(super) fn note_turn(&self, now_ms: Option<u64>) {
        let mut times = self.times.lock();
        if let Some(now_ms) = now_ms.filter(|now_ms| times.has_slept(*now_ms)) {
            times.awake_since_ms = now_ms;
            times.waking_until_ms = now_ms + WAKING_MS;
            times.healing_until_ms = now_ms + HEALING_MS;
        }
        times.turn_ms = now_ms;
    }

    /// Records that a connection ends because its client has connected to another node.
    pub(crate) fn note_yield(&self, now_ms: u64) {
        self.times.lock().yielded_ms = Some(now_ms);
    }

    /// Returns true if the last messages of such a connection may still be on their way.
    pub(super) fn has_just_yielded(&self, now_ms: u64) -> bool {
        self.times.lock().yielded_ms.is_some_and(|yielded_ms| now_ms < yielded_ms + LOST_MS)
    }

    /// Returns true if a client may be connected to another node without the knowledge of this one.
    pub(crate) fn may_miss_clients(&self, now_ms: u64) -> bool {
        self.is_healing(now_ms) || self.times.lock().lacks_news
    }

    /// Returns true from the return of a node, or a pause of the local node, until shortly after the end of the
    /// backlog. News may then be old.
    pub(crate) fn is_healing(&self, now_ms: u64) -> bool {
        let times = self.times.lock();
        now_ms < times.healing_until_ms || times.has_slept(now_ms)
    }

    /// Returns true shortly after the start or the return of a node, while offers of other nodes are on their way.
    pub(crate) fn is_merging(&self, now_ms: u64) -> bool {
        self.is_healing(now_ms) || self.is_starting(now_ms)
    }

    /// Returns true shortly after the start, or after a pause of the process.
    pub(super) fn is_starting(&self, now_ms: u64) -> bool {
        now_ms < self.times.lock().awake_since_ms + LOST_MS
    }

    /// Returns true for a short time after a pause of the process.
    pub(crate) fn is_waking(&self, now_ms: u64) -> bool {
        let times = self.times.lock();
        now_ms < times.waking_until_ms || times.has_slept(now_ms)
    }

    /// After a pause of the process, waits until the other nodes have had the time to say what they have taken over.
    pub(crate) async fn awake(&self, clock: &Clock) {
        while self.is_waking(clock.now_ms()) {
            Box::pin(tokio::time::sleep(REPLICA_TURN)).await; // boxed, because every connection has this future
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
        let Some((retained, _)) = cluster.retained(topic) else { return };
        if retained.as_ref().map_or(&[][..], |one| one.message.payload()) != payload {
            self.note_stale(now_ms, recipients, topic, payload);
        }
    }

    /// Records that subscribers are left with a payload that is not the retained one.
    pub(super) fn note_stale(&self, now_ms: u64, recipients: &[Recipient], topic: &str, payload: &[u8]) {
        let value = hash(payload);
        for recipient in recipients {
            self.last_values.lock().add(now_ms, recipient.clone(), topic, value);
        }
    }

    /// Returns true if a connected client has a retained will with the topic.
    pub(super) fn has_will(&self, topic: &str) -> bool {
        self.retained_wills.lock().by_topic.contains_key(topic)
    }

    /// Forgets the retained will of a client whose connection ends.
    pub(crate) fn forget_will(&self, client_id: &str, will: &Message) {
        let mut wills = self.retained_wills.lock();
        if wills.by_topic.get(will.topic()).is_some_and(|(known, _)| **known == *client_id) {
            wills.by_topic.remove(will.topic());
        }
    }

    /// Remembers a retained message if a late row has replaced it by the will of a client that is connected here.
    pub(super) fn note_replaced(&self, before: RetainedMessage, new: &Message) {
        let mut wills = self.retained_wills.lock();
        let is_will = wills.by_topic.get(new.topic()).is_some_and(|(_, will)| will.payload() == new.payload());
        if is_will && before.message.payload() != new.payload() {
            wills.replaced.insert(new.topic().into(), before);
        }
    }
}

/// Returns the value of a payload for [`LastValues`].
pub(super) fn hash(payload: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(payload);
    hasher.finish()
}

impl Times {
    fn has_slept(&self, now_ms: u64) -> bool {
        self.turn_ms.is_some_and(|turn_ms| now_ms >= turn_ms + ASLEEP_MS)
    }
}
