//! Data of a persistent session in a cluster. Every node has a replica of each such session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use primer::cluster::{
    NodeId, PARKING_DISTANCE,
    replica::{
        Dot, DotSet, Replica,
        ownership::Ownership,
        wire::{Exchanges, SentPublish},
    },
};
use primer_core::backlog::{Item, Position};

use crate::{
    limits::{DOT_BYTES, REPLICA_BYTES},
    schema::ReplicaNote,
    session::delivery::Queued,
};

/// Part of a session that exists only in a cluster.
#[derive(Debug)]
pub(crate) struct SessionReplica {
    pub(crate) messages: Replica,
    pub(crate) note: ReplicaNote,
    pub(crate) ownership: Ownership,
    /// Number of the view and home for which the holders were chosen.
    pub(crate) placed: Option<(u64, NodeId)>,
    pub(crate) parked: Parked,
    /// True from a change of the view to the next message, which must not overtake messages that are not offered yet.
    pub(crate) may_lack: bool,
    /// True while the session is in the list for the next turn.
    pub(crate) is_scheduled: bool,
    /// Filters for which other nodes route messages here.
    pub(crate) announced: BTreeSet<Box<str>>,
    /// Filters of share groups that the cluster knows the local node to have a member of.
    pub(crate) groups: BTreeSet<Box<str>>,
    /// Exchanges of a later connection at another node.
    pub(crate) foreign: Option<Box<Exchanges>>,
    /// Publishes that another node has sent, and the local node has not sent again yet.
    pub(crate) resumed: BTreeMap<Dot, SentPublish>,
    /// Exchanges at QoS 2 that the followers know; `None` while the client uses no QoS 2.
    pub(crate) told: Option<Box<Exchanges>>,
    /// Version of the last report of the local node's exchanges.
    pub(crate) version: u64,
    /// Claim of the connection whose exchanges were restored from the disk, until a follower has told its own.
    pub(crate) restored_claim_ms: Option<u64>,
    /// Lists of orphans that other nodes have reported during a move.
    pub(crate) orphans: Vec<Vec<u32>>,
    /// Checksums of the lists of orphans that this home and its predecessors have taken over.
    pub(crate) settled: Vec<u32>,
}

/// New messages that wait while older messages are fetched. Their positions leave room for the older messages, so that
/// the order is right after a restart as well.
#[derive(Debug, Default)]
pub(crate) struct Parked {
    pub(crate) messages: VecDeque<(Position, Queued)>,
    /// Positions given to parked messages.
    pub(crate) used: Option<std::ops::Range<u64>>,
    /// Position up to which the queue may grow before it meets a parked message.
    limit: u64,
    pub(crate) bytes: usize,
    /// Bytes of the messages whose content is in memory.
    memory: usize,
}

impl SessionReplica {
    /// Creates a replica whose home is the local node.
    pub(crate) fn new(own: NodeId, actor: u64, note: ReplicaNote, done: DotSet) -> Self {
        Self {
            messages: Replica::new(actor, done),
            note,
            ownership: Ownership::new(own),
            placed: None,
            parked: Parked::default(),
            is_scheduled: false,
            may_lack: false,
            announced: BTreeSet::new(),
            groups: BTreeSet::new(),
            foreign: None,
            resumed: BTreeMap::new(),
            told: None,
            version: 0,
            restored_claim_ms: None,
            orphans: Vec::new(),
            settled: Vec::new(),
        }
    }

    /// Returns true if the holders are those of the present view and home.
    pub(crate) fn is_placed(&self, view_number: u64) -> bool {
        self.placed == Some((view_number, self.ownership.home()))
    }

    /// Returns true while new messages have to wait for older messages.
    pub(crate) fn is_parking(&self) -> bool {
        self.awaits_older() && !self.messages.is_suspended()
    }

    /// Returns true until a catch-up has ended and its parked messages are in the queue.
    pub(crate) const fn awaits_older(&self) -> bool {
        self.parked.used.is_some() || self.messages.is_catching_up()
    }

    /// Returns the bytes charged to the session.
    pub(crate) fn memory(&self) -> usize {
        let parked = self.parked.memory + self.parked.messages.len() * size_of::<Queued>();
        REPLICA_BYTES + self.messages.messages().len() * DOT_BYTES + parked
    }
}

impl Parked {
    /// Adds a message behind a queue whose next position is `next`. Returns the position of the message.
    pub(crate) fn insert(&mut self, next: Position, place: u64, item: Queued) -> Position {
        let used = self.used.get_or_insert(next.0 + PARKING_DISTANCE..next.0 + PARKING_DISTANCE);
        self.limit = self.limit.max(used.start);
        let position = Position(used.start + place);
        used.end = used.end.max(position.0 + 1);
        self.bytes += item.cost();
        self.memory += item.message.as_ref().map_or(0, |message| message.len());
        self.messages.insert(self.messages.partition_point(|(other, _)| *other < position), (position, item));
        position
    }

    /// Gives `places` to the queue. Removes and returns the messages before them, which the caller appends.
    pub(crate) fn release(&mut self, places: &std::ops::Range<u64>) -> Self {
        let Some(first) = self.used.as_ref().map(|used| used.start) else { return Self::default() };
        let end = first + places.start;
        self.limit = first + places.end;
        let mut released = Self { used: Some(first..end), ..Self::default() };
        while let Some(&(position, _)) = self.messages.front().filter(|(position, _)| position.0 < end) {
            released.messages.extend(self.remove(position).map(|item| (position, item)));
        }
        released
    }

    pub(crate) fn remove(&mut self, position: Position) -> Option<Queued> {
        let (_, item) = self.messages.remove(self.index_of(position)?)?;
        self.bytes -= item.cost();
        self.memory -= item.message.as_ref().map_or(0, |message| message.len());
        Some(item)
    }

    pub(crate) fn get(&self, position: Position) -> Option<&Queued> {
        self.messages.get(self.index_of(position)?).map(|(_, item)| item)
    }

    /// Returns true if the queue has used half of the room before the parked messages.
    pub(crate) fn is_near(&self, next: Position) -> bool {
        self.used.is_some() && next.0 + PARKING_DISTANCE / 2 > self.limit
    }

    fn index_of(&self, position: Position) -> Option<usize> {
        self.messages.binary_search_by_key(&position, |(position, _)| *position).ok()
    }
}
