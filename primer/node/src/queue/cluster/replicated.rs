//! Additional state of a queue in a cluster.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use primer_core::queue::{ConsumerId, GroupId};
use primer_mesh::{
    id::NodeId,
    queue::{QueueReplica, Tenure, wire},
    replica::{Dot, View},
};
use primer_storage::CommitId;
use tokio::sync::OwnedSemaphorePermit;

use crate::{
    cluster::{Cluster, Confirmation},
    queue::{
        inbox::{Inbox, Parcel},
        item::Item,
    },
};

/// Approximate memory of a replica for each message, in bytes.
pub(crate) const DOT_BYTES: usize = 96;

/// Publisher or command that waits for other nodes.
#[derive(Debug)]
pub(crate) struct Waiter {
    pub(super) confirmation: Arc<Confirmation>,
    pub(super) messages: u64,
    pub(super) since_ms: u64,
}

impl Waiter {
    pub(super) fn new(now_ms: u64, messages: u64) -> Self {
        Self { confirmation: Confirmation::of(1), messages, since_ms: now_ms }
    }
}

/// Replica as found in the store.
#[derive(Debug, Default)]
pub(crate) struct FoundReplica {
    pub(crate) dots: BTreeMap<u64, Dot>,
    /// Messages finished by all groups just before the end of the last process.
    pub(crate) finished: Vec<Dot>,
    /// Value of the entry [`REPLICA`](crate::queue::record::REPLICA).
    pub(crate) entry: Box<[u8]>,
}

#[derive(Debug)]
pub(crate) struct Replicated {
    pub(crate) replica: QueueReplica<Waiter>,
    /// Name of the queue.
    pub(super) name: Arc<str>,
    pub(super) view: Arc<View>,
    /// Number of holders for which the replica is placed.
    pub(super) holders: usize,
    /// Actor of the messages stored without a dot. The number of such a message is its position plus 1.
    pub(super) first_actor: u64,
    pub(super) peers: BTreeMap<NodeId, Peer>,
    /// Positions of messages whose transactions are still open.
    pub(crate) withheld: BTreeSet<u64>,
    /// Messages on their way to another queue, by position and by the group that has given up.
    pub(super) moving: BTreeMap<(u64, Option<String>), Dot>,
    /// Messages of other nodes with the identifier of a held message, by its position. All end with the held message.
    pub(super) duplicates: BTreeMap<u64, BTreeSet<Dot>>,
    /// Home for which proxies and standby were last arranged; `None` after a change of consumers, groups or nodes.
    pub(super) arranged: Option<Tenure>,
    /// True once all nodes in the view have told their state and their consumers, for the first time since the start.
    pub(super) is_informed: bool,
    /// Home at the last turn of the task.
    pub(super) last_home: Option<NodeId>,
    /// Time of the next warning about groups waiting for the keeper.
    pub(super) warn_at_ms: u64,
    /// Messages below the position were at a staying node at the last check.
    pub(super) handed_over_below: u64,
    /// Position after the last message sent to any node.
    pub(super) sent_below: u64,
    /// Earliest time for the next write of the summary.
    pub(super) store_at_ms: u64,
    /// Encoded header of the last stored summary.
    pub(super) stored_header: Vec<u8>,
    /// True if a message was lost here, so that a known identifier does not prove that its message was handled.
    pub(super) has_lost: bool,
    pub(super) unsynced: Option<Unsynced>,
    /// True while the task has the queue on its list.
    pub(super) is_scheduled: bool,
}

/// Commits that must be durable before the queue's next parts leave.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unsynced {
    pub(super) first: CommitId,
    pub(super) last: CommitId,
    pub(super) holds: Holds,
}

/// Share of a queue's parts that waits for a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holds {
    /// The updates, which confirm copies. Deliveries and verdicts go on, because the store may be waiting for their
    /// acknowledgements in place of the write.
    Updates,
    Everything,
}

/// Replica at another node.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) actor: u64,
    pub(super) consumers: Vec<wire::Consumer>,
    pub(super) proxies: BTreeMap<u32, Proxy>,
    pub(super) verdicts: Vec<wire::Verdict>,
    pub(super) finished_ids: Vec<wire::FinishedId>,
    /// True if the peer has the present list of the local consumers.
    pub(super) knows_consumers: bool,
    pub(super) absent_since_ms: Option<u64>,
    /// Messages read from the store for the peer, by position.
    pub(super) loaded: BTreeMap<u64, Item>,
    /// Earliest time of the next read; `u64::MAX` during a read.
    pub(super) load_at_ms: u64,
    pub(super) permit: Option<OwnedSemaphorePermit>,
    /// Local due time minus that at the peer, and the publishing time, of the last delayed message from the peer.
    pub(super) offset_ms: Option<(i128, u64)>,
}

/// Stand-in for a consumer at another node.
#[derive(Debug)]
pub(super) struct Proxy {
    pub(super) group: GroupId,
    pub(super) consumer: ConsumerId,
    pub(super) inbox: Arc<Inbox>,
    pub(super) unsent: VecDeque<Parcel>,
}

impl Replicated {
    pub(super) fn new(name: Arc<str>, actor: u64, first_actor: u64, view: Arc<View>) -> Self {
        Self {
            replica: QueueReplica::new(actor),
            name,
            view,
            holders: 0,
            first_actor,
            peers: BTreeMap::new(),
            withheld: BTreeSet::new(),
            moving: BTreeMap::new(),
            duplicates: BTreeMap::new(),
            arranged: None,
            is_informed: false,
            last_home: None,
            warn_at_ms: 0,
            handed_over_below: 0,
            sent_below: 0,
            store_at_ms: 0,
            stored_header: Vec::new(),
            has_lost: false,
            unsynced: None,
            is_scheduled: false,
        }
    }

    /// Chooses the holders anew, from another view or in another number.
    pub(super) fn place(&mut self, now_ms: u64, view: Arc<View>, holders: usize) {
        self.replica.place(now_ms, &view, &self.name, holders);
        self.view = view;
        self.holders = holders;
        self.arranged = None;
    }

    /// Returns true if the local node gets all messages.
    pub(crate) fn is_holder(&self) -> bool {
        self.replica.is_holder(self.view.own)
    }

    /// Returns false while all nodes are silent that should hold the queue. They may have messages that nobody here
    /// knows of.
    pub(super) fn reaches_holder(&self, cluster: &Cluster) -> bool {
        cluster.membership().reaches_holder(&self.name, self.holders.max(self.view.copies))
    }

    /// Records that a local consumer has come, has gone, or has another credit.
    pub(crate) fn change_consumers(&mut self) {
        self.arranged = None;
        self.peers.values_mut().for_each(|peer| peer.knows_consumers = false);
    }

    /// Records that a message has left for another queue. Other nodes keep the message until the move is safe.
    pub(crate) fn begin_move(&mut self, position: u64) {
        self.moving.extend(self.replica.remove(position).map(|dot| ((position, None), dot)));
    }

    pub(crate) fn end_move(&mut self, position: u64) {
        for ((_, group), dot) in self.moving.extract_if((position, None)..(position + 1, None), |_, _| true) {
            self.replica.finish(dot, group.as_deref());
        }
        if self.replica.dot_at(position).is_none() {
            self.end_duplicates(position);
        }
    }

    pub(super) fn end_duplicates(&mut self, position: u64) {
        self.duplicates.remove(&position).into_iter().flatten().for_each(|dot| self.replica.finish(dot, None));
    }
}

/// A deleted queue needs no copies.
impl Drop for Replicated {
    fn drop(&mut self) {
        self.replica.take_waiters().for_each(|waiter| waiter.confirmation.confirm(Ok(())));
    }
}
