//! Connections of a node to all other nodes, and everything that is sent over them.
//!
//! A driver passes in events ([`handle_opened`](Mesh::handle_opened), [`handle_frame`](Mesh::handle_frame),
//! [`handle_closed`](Mesh::handle_closed), [`handle_tick`](Mesh::handle_tick)) and carries out the [`Output`]s. Times
//! are milliseconds of a monotonic clock, which the driver starts at the last cluster time that the node has stored.
//!
//! Rows spread along trees (`gossip.rs`). A message goes to every node with a matching route. [`Mesh::subscribe`]
//! returns the number of a row. Once all steady nodes know this row ([`Event::Known`]), no message that is published
//! anywhere is missed.

mod clocks;
mod flush;
mod frames;
mod gossip;
mod groups;
mod interests;
mod live;
mod members;
mod peer;
mod probes;
mod row_order;
mod saving;
mod tick;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use primer_core::shares::PartyId;

use self::peer::{Former, Path, Peer};
pub use self::{
    members::PeerInfo,
    peer::{ConnectionId, Presence},
};
use crate::{
    feed::{Feed, Row, RowValue, Seen},
    forwards::{Answer, Forward, Outgoing, Parcel, Reply},
    frame::Frame,
    id::{NodeId, Origin, Stamp},
    limits::{EXCHANGE_MS, LOST_MS},
    plumtree::Plumtree,
    routes::{Audience, Interest, OwnRoutes, Reach, Readers, RoutingTable},
    wall_clock::WallClock,
};

/// Value of a row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value<V> {
    /// The node in the key has subscribers for the filter in the key.
    Route(Readers),
    /// Addresses and other data of the node in the key.
    Member(V),
    /// Value that the host has written.
    Host(V),
}

impl<V: RowValue> RowValue for Value<V> {
    fn bytes(&self) -> usize {
        match self {
            Self::Route(readers) => readers.bytes(),
            Self::Member(value) | Self::Host(value) => value.bytes(),
        }
    }

    fn may_be_restamped(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_none_or(V::may_be_restamped)
    }

    fn has_movable_claim(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(V::has_movable_claim)
    }

    /// Routes and members count as one table.
    fn table_len(key: &[u8]) -> usize {
        key.strip_prefix(&[HOST]).map_or(0, |key| 1 + V::table_len(key))
    }

    fn is_restored_first(key: &[u8]) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(V::is_restored_first)
    }

    /// Routes and members describe running processes, and end with them.
    fn is_saved(key: &[u8], value: Option<&Self>) -> bool {
        key.strip_prefix(&[HOST]).is_some_and(|key| V::is_saved(key, value.and_then(Self::of_host)))
    }
}

impl<V> Value<V> {
    const fn of_host(&self) -> Option<&V> {
        match self {
            Self::Host(value) => Some(value),
            Self::Route(_) | Self::Member(_) => None,
        }
    }
}

/// First byte of the keys of routes. The identifier of the node and the filter follow.
const ROUTE: u8 = b'r';
/// First byte of the keys of routes for messages with QoS 0 alone.
const LIVE_ROUTE: u8 = b'l';
/// First byte of the keys of members. The identifier of the node follows.
const MEMBER: u8 = b'm';
/// First byte of the keys of the host.
const HOST: u8 = b'h';

/// Action for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output<V, C> {
    /// Connect to a node at its addresses, which are in its [`member`](Mesh::member) row.
    Dial(NodeId),
    /// Connect to the configured address with this index.
    DialSeed(usize),
    /// Send a frame. The frames of a connection arrive in order, or the connection ends. If too many wait, the driver
    /// may drop rows, relayed frames and messages without an answer.
    Send(ConnectionId, Frame<Value<V>, C>),
    /// Close a connection.
    Close(ConnectionId),
    /// Call [`Mesh::resume`] from the task that reads the connection. Messages then reach the host in their order,
    /// also if other connections have other threads.
    Resume(ConnectionId),
    /// Tell the host.
    Event(Event<V, C>),
}

/// Event for the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event<V, C> {
    /// Another node has written or deleted a value of the host.
    Changed {
        /// The key.
        key: Arc<[u8]>,
        /// The value; `None` for a deletion.
        value: Option<V>,
    },
    /// All steady nodes know the rows of this node up to this number. The number falls when a node joins.
    Known(u64),
    /// A message has arrived. If it has a number, the host must call [`Mesh::answer`].
    Arrived {
        /// Node that has sent the message. It is this node for a message for a share group whose members at another
        /// node are gone.
        from: Origin,
        /// Number of the message; `None` for QoS 0.
        number: Option<u64>,
        /// Subscribers of this node that get the message.
        audience: Audience,
        /// The message.
        content: C,
    },
    /// A message was sent to a further node, for share groups that the first receiver cannot serve: it is lost, has no
    /// members any more, or has refused the message. Whoever waits for the first answer waits for this one as well.
    Redirected {
        /// First receiver.
        from: NodeId,
        /// Number of the message there.
        number: u64,
        /// Further receiver, and number of the message there.
        sent: Sent,
    },
    /// A node has answered a message. A share group that has no members any more is no reason for a refusal.
    Answered {
        /// The node.
        by: NodeId,
        /// Number of the message.
        number: u64,
        /// The answer.
        answer: Answer,
    },
    /// A node has become steady, quiet or lost. Publishers do not wait for the answers of a node that is not steady.
    /// Its messages are kept and sent later.
    Presence(NodeId, Presence),
    /// A node is not in the cluster any more. Messages for it are dropped.
    Left(NodeId),
    /// Number of messages that were dropped because their node is away or has left.
    Dropped(u64),
    /// Two processes have the identifier of a node, which can be this one, because the store of one is a copy. The
    /// connection leads to the process that does not count here. One of the two must begin with an empty store.
    Copied(NodeId, ConnectionId),
}

/// Room that a message takes until another node has answered it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Weight {
    /// Length of the message in bytes.
    pub bytes: usize,
    /// Party in whose share the bytes count.
    pub party: PartyId,
}

/// Message for another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sent {
    /// The node.
    pub to: NodeId,
    /// Number of the message; `None` for a message that needs no answer, and if
    /// [`OUTGOING_BYTES_MAX`](crate::limits::OUTGOING_BYTES_MAX) or the share of its party was reached, and the
    /// message was not sent.
    pub number: Option<u64>,
    /// True if the node is steady, so that the publisher has to wait for the answer. The host must store messages for
    /// other nodes before it acknowledges them.
    pub is_awaited: bool,
}

/// A node's view of its cluster.
#[derive(Debug)]
pub struct Mesh<V, C> {
    origin: Origin,
    member: V,
    feed: Feed<Value<V>>,
    plumtree: Plumtree,
    /// Last rows of other writers that have arrived since the last tick.
    unannounced: Seen,
    /// Number of the last own row at the last tick.
    written_at_tick: u64,
    /// Nodes through which messages without an answer enter other zones, by zone.
    live_entries: BTreeMap<String, NodeId>,
    /// Number of the last [`Multicast`](crate::frame::Multicast).
    multicasts: u64,
    own_routes: OwnRoutes,
    routes: RoutingTable,
    /// Routes of [`Interest::Live`].
    own_live_routes: OwnRoutes,
    live_routes: RoutingTable,
    absent_members: OwnRoutes,
    peers: BTreeMap<NodeId, Peer<C>>,
    /// Names and addresses from the host's store, for nodes whose member rows no running node has.
    remembered: BTreeMap<NodeId, V>,
    /// Nodes that have left.
    former: BTreeMap<NodeId, Former>,
    /// Messages for share groups that have come back to this node.
    own: Outgoing<C>,
    /// Open connections, each with the time of its opening and its node, once known.
    connections: BTreeMap<ConnectionId, Connection<V, C>>,
    /// Nodes at the configured addresses, once known.
    seeds: Vec<Option<NodeId>>,
    started_ms: u64,
    wall_clock: WallClock,
    /// Wall clock on which most members have last agreed.
    agreed_wall_clock: Option<WallClock>,
    /// Time since which most members have another wall clock than the agreed one.
    jumped_since_ms: Option<u64>,
    /// True once another node has told its cluster time.
    has_heard_time: bool,
    /// True once the rows of the other nodes have arrived, for the first time since the start.
    has_merged: bool,
    /// Number of the last switch to another path.
    switches: u64,
    flushes: BTreeMap<NodeId, flush::Flush<V, C>>,
    is_wan: bool,
    /// Peers without a direct path at the last tick.
    misses: Vec<NodeId>,
    compared_ms: u64,
    next_tick_ms: u64,
    next_times_ms: u64,
    next_exchange_ms: u64,
    next_seed_ms: u64,
    exchanged_with: Option<NodeId>,
    known: u64,
    /// See [`Mesh::take_member_change`].
    has_member_change: bool,
    outputs: Vec<Output<V, C>>,
}

#[derive(Debug)]
struct Connection<V, C> {
    /// Node at the other end, once known.
    origin: Option<Origin>,
    seed: Option<usize>,
    opened_ms: u64,
    /// Number of ticks since either node has last sent on the connection.
    unused_ticks: u64,
    /// Messages that wait for a row, or behind such a message.
    waiting: VecDeque<Frame<Value<V>, C>>,
    /// Bytes that have arrived since no message was waiting.
    waiting_bytes: usize,
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Creates the state of a node. The node must never have used the term. `member` is what other
    /// nodes need to know about this one; `seeds` is the number of configured addresses.
    pub fn new(now_ms: u64, origin: Origin, member: V, seeds: usize) -> Self {
        let mut mesh = Self {
            origin,
            member: member.clone(),
            feed: Feed::new(origin),
            plumtree: Plumtree::new(origin.node),
            unannounced: Seen::new(),
            written_at_tick: 0,
            live_entries: BTreeMap::new(),
            multicasts: 0,
            own_routes: OwnRoutes::default(),
            routes: RoutingTable::default(),
            own_live_routes: OwnRoutes::default(),
            live_routes: RoutingTable::default(),
            absent_members: OwnRoutes::default(),
            peers: BTreeMap::new(),
            remembered: BTreeMap::new(),
            former: BTreeMap::new(),
            own: Outgoing::default(),
            connections: BTreeMap::new(),
            seeds: vec![None; seeds],
            started_ms: now_ms,
            wall_clock: WallClock::new(now_ms, now_ms),
            agreed_wall_clock: None,
            jumped_since_ms: None,
            has_heard_time: false,
            has_merged: false,
            switches: 0,
            flushes: BTreeMap::new(),
            is_wan: false,
            misses: Vec::new(),
            compared_ms: now_ms,
            next_tick_ms: now_ms,
            next_times_ms: now_ms,
            next_exchange_ms: now_ms + EXCHANGE_MS,
            next_seed_ms: now_ms,
            exchanged_with: None,
            known: 0,
            has_member_change: true,
            outputs: Vec::new(),
        };
        mesh.write_row(now_ms, &key_of(MEMBER, origin.node, ""), Value::Member(member));
        mesh.update_trees(origin.node);
        mesh
    }

    /// Takes the actions for the driver, in order.
    pub fn take_outputs(&mut self) -> Vec<Output<V, C>> {
        std::mem::take(&mut self.outputs)
    }

    /// Returns the time at which the driver has to call [`handle_tick`](Self::handle_tick).
    #[must_use]
    pub const fn next_deadline_ms(&self) -> u64 {
        self.next_tick_ms
    }

    /// Adds a subscription of a client. Returns the number of the row that the other nodes have to know before the
    /// client gets its SUBACK.
    pub fn subscribe(&mut self, now_ms: u64, filter: &str) -> u64 {
        self.add_interest(now_ms, Interest::All, filter, None);
        self.written()
    }

    /// Returns the number of the last row of this node.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.feed.written()
    }

    /// Removes a subscription of a client.
    pub fn unsubscribe(&mut self, now_ms: u64, filter: &str) {
        self.remove_interest(now_ms, Interest::All, filter, None);
    }

    /// Writes a value for all nodes. Returns the number of the row.
    pub fn write(&mut self, now_ms: u64, key: &[u8], value: V) -> u64 {
        self.write_row(now_ms, &host_key(key), Value::Host(value));
        self.feed.written()
    }

    /// Deletes a value on all nodes. Returns the number of the row.
    pub fn delete(&mut self, now_ms: u64, key: &[u8]) -> u64 {
        self.delete_row(now_ms, &host_key(key));
        self.feed.written()
    }

    /// Returns the time for a new value of the host, which the host can store before [`write_at`](Self::write_at).
    #[must_use]
    pub fn next_stamp(&self, now_ms: u64, key: &[u8]) -> Stamp {
        self.feed.next_stamp(now_ms, &host_key(key))
    }

    /// Writes or deletes a value with a given stamp. Returns the number of the row; `None` if the key has a row with
    /// the same stamp or a later one.
    pub fn write_at(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp) -> Option<u64> {
        let batch = self.feed.write_at(now_ms, &host_key(key), value.map(Value::Host), stamp)?;
        self.broadcast(&batch);
        self.tell_known();
        Some(self.feed.written())
    }

    /// Returns a value of the host with its time; `None` for the value after a deletion.
    #[must_use]
    pub fn row(&self, key: &[u8]) -> Option<(Option<&V>, Stamp)> {
        let row = self.feed.row(&host_key(key))?;
        Some((row.value.as_ref().and_then(Value::of_host), row.stamp))
    }

    /// Returns the keys of the host's values that begin with `prefix`.
    #[must_use]
    pub fn keys(&self, prefix: &[u8]) -> Vec<Box<[u8]>> {
        let prefix = host_key(prefix);
        self.feed.with_prefix(&prefix).map(|row| row.key.get(1..).unwrap_or_default().into()).collect()
    }

    /// Returns a value of the host.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.feed.get(&host_key(key))?.of_host()
    }

    /// Returns the addresses and other data of a node.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&V> {
        match self.feed.get(&key_of(MEMBER, node, "")) {
            Some(Value::Member(value)) => Some(value),
            _ => self.remembered.get(&node),
        }
    }

    /// Replaces the addresses and other data of this node at all nodes.
    pub fn set_member(&mut self, now_ms: u64, member: V) {
        self.member = member.clone();
        self.has_member_change = true;
        self.write_row(now_ms, &key_of(MEMBER, self.origin.node, ""), Value::Member(member));
        self.update_trees(self.origin.node);
    }

    /// Returns the identifier of this node.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.origin.node
    }

    /// Returns true if any other node has subscribers.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        !self.routes.is_empty() || !self.live_routes.is_empty()
    }

    /// Returns the rows of all nodes.
    #[must_use]
    pub const fn feed(&self) -> &Feed<Value<V>> {
        &self.feed
    }

    /// Returns true once the node can serve clients: when it has the rows of all other nodes, and at the latest after
    /// [`LOST_MS`]. A client that publishes earlier would not reach all subscribers.
    #[must_use]
    pub fn is_ready(&self, now_ms: u64) -> bool {
        let is_alone = self.peers.is_empty() && !self.seeds.is_empty();
        now_ms >= self.started_ms + LOST_MS || (self.has_met_all() && !is_alone)
    }

    /// Returns true once a node has answered at each configured address, and each other node has sent all its rows.
    #[must_use]
    pub fn has_met_all(&self) -> bool {
        self.seeds.iter().all(Option::is_some) && self.peers.values().all(|peer| peer.incarnation.has_told)
    }

    /// Returns true while rows of another node have arrived only in part. A replaced row may be missing until then.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.peers.values().any(|peer| peer.incarnation.is_partial)
    }

    /// Returns the other nodes.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, Presence)> {
        self.peers.iter().map(|(node, peer)| (*node, peer.presence))
    }

    /// Sends a message once to each node with subscribers for `topic` within `reach`.
    pub fn publish(
        &mut self,
        topic: &str,
        reach: &Reach,
        needs_answer: bool,
        weight: Weight,
        content: &C,
    ) -> Vec<Sent> {
        let mut nodes = self.routes.find(topic, reach, |node| self.is_steady(node));
        if !needs_answer {
            if !self.live_routes.is_empty() {
                for node in self.live_routes.find(topic, reach, |_| true).into_keys() {
                    nodes.entry(node).or_default().has_subscribers = true;
                }
            }
            let all = nodes.keys().map(|to| Sent { to: *to, number: None, is_awaited: false }).collect();
            self.send_live(nodes, content);
            return all;
        }
        if let Reach::All { full, .. } = reach {
            nodes.extend(self.fallback(full, &nodes));
        }
        let mut all = Vec::new();
        for (to, audience) in nodes {
            let topic = if audience.groups.is_empty() { Box::default() } else { topic.into() };
            let parcel = Parcel { topic, party: weight.party, ..Parcel::new(weight.bytes, audience, content.clone()) };
            all.extend(self.forward(to, parcel));
        }
        all
    }

    /// Returns true if a message at QoS 1 to this topic would go to another node.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        !self.routes.find(topic, &Reach::default(), |_| true).is_empty()
    }

    /// Sends a message of the host itself to all other nodes. The message arrives with an empty audience.
    pub fn tell_all(&mut self, bytes: usize, content: &C) {
        for node in self.peers.keys().copied().collect::<Vec<_>>() {
            // No acknowledgement depends on the confirmation.
            let _ = self.forward(node, Parcel::new(bytes, Audience::default(), content.clone()));
        }
    }

    /// Sends a message to one node, and returns its number. Sends nothing, and returns `None`, if the node is not
    /// steady or too many messages wait.
    pub fn send_to(&mut self, node: NodeId, parcel: Parcel<C>) -> Option<u64> {
        if self.is_steady(node) { self.forward(node, parcel)?.number } else { None }
    }

    /// Sends a message to one node, later if the node does not answer now. Returns false if the node is unknown, or if
    /// too many messages wait.
    pub fn send_or_keep(&mut self, node: NodeId, parcel: Parcel<C>) -> bool {
        self.forward(node, parcel).is_some_and(|sent| sent.number.is_some())
    }

    /// Returns true if a node does not count as steady, although it was heard within [`LOST_MS`].
    #[must_use]
    pub fn is_wavering(&self, now_ms: u64, node: NodeId) -> bool {
        !self.is_steady(node) && self.peers.get(&node).is_some_and(|peer| now_ms < peer.heard_ms + LOST_MS)
    }

    /// Makes all later times of this node later than `stamp`.
    pub fn observe(&mut self, now_ms: u64, stamp: Stamp) {
        self.feed.observe(now_ms, stamp);
    }

    /// Sends a numbered message to a node, which can be this one.
    fn forward(&mut self, to: NodeId, mut parcel: Parcel<C>) -> Option<Sent> {
        parcel.audience.after_row = self.row_before_message(to);
        let is_awaited = self.is_steady(to);
        let forward = self.outgoing_mut(to)?.push(parcel);
        let number = forward.as_ref().map(|forward| forward.number);
        match forward {
            Some(Forward { number, audience, content, .. }) if to == self.origin.node => {
                self.tell(Event::Arrived { from: self.origin, number: Some(number), audience, content });
            }
            Some(forward) => self.send(to, Frame::Forward(forward)),
            None => {}
        }
        Some(Sent { to, number, is_awaited })
    }

    fn outgoing(&self, to: NodeId) -> Option<&Outgoing<C>> {
        if to == self.origin.node { Some(&self.own) } else { self.peers.get(&to).map(|peer| &peer.outgoing) }
    }

    fn outgoing_mut(&mut self, to: NodeId) -> Option<&mut Outgoing<C>> {
        if to == self.origin.node {
            Some(&mut self.own)
        } else {
            self.peers.get_mut(&to).map(|peer| &mut peer.outgoing)
        }
    }

    /// Returns true for this node and for nodes that answer.
    fn is_steady(&self, node: NodeId) -> bool {
        node == self.origin.node || self.peers.get(&node).is_some_and(|peer| peer.presence == Presence::Steady)
    }

    /// Answers messages that have arrived from a node. Equal answers to consecutive messages take one frame.
    pub fn answer(&mut self, from: Origin, replies: impl IntoIterator<Item = (u64, Reply)>) {
        if from == self.origin {
            return replies.into_iter().for_each(|(number, reply)| self.on_answer(from.node, number, &reply));
        }
        let present = self.peers.get_mut(&from.node).map(|one| (one.incarnation.term, &mut one.incarnation.incoming));
        let former = self.former.get_mut(&from.node).map(|former| (former.term, &mut former.incoming));
        let Some((_, incoming)) = present.or(former).filter(|(term, _)| *term == from.term) else { return };
        let is_due = |(number, reply): &(u64, Reply)| incoming.answer(*number, reply);
        let due: Vec<(u64, Reply)> = replies.into_iter().filter(is_due).collect();
        for same in due.chunk_by(|(number, reply), next| next.0 == number + 1 && next.1 == *reply) {
            if let ([(first, reply), ..], Some((last, _))) = (same, same.last()) {
                self.send(from.node, Frame::Answer { first: *first, last: *last, reply: reply.clone() });
            }
        }
    }

    fn write_row(&mut self, now_ms: u64, key: &[u8], value: Value<V>) {
        let batch = self.feed.write(now_ms, key, value);
        self.broadcast(&batch);
        self.tell_known();
    }

    fn delete_row(&mut self, now_ms: u64, key: &[u8]) {
        if let Some(batch) = self.feed.delete(now_ms, key) {
            self.broadcast(&batch);
            self.tell_known();
        }
    }

    /// Sends a frame on the peer's path. Without a path, the frame is dropped: rows and unanswered messages are sent
    /// again on the next path.
    fn send(&mut self, to: NodeId, frame: Frame<Value<V>, C>) {
        if let Some(path) = self.peers.get(&to).and_then(|peer| peer.sending) {
            self.send_on(path, to, frame);
        }
    }

    fn send_on(&mut self, path: Path, to: NodeId, frame: Frame<Value<V>, C>) {
        match path {
            Path::Direct(connection) => self.outputs.push(Output::Send(connection, frame)),
            Path::Relay(through) => {
                let to = Origin { node: to, term: self.peers.get(&to).map_or(0, |peer| peer.incarnation.term) };
                self.send_relayed(through, self.origin, to, frame);
            }
        }
    }

    /// Sends a relayed frame on its next hop. Drops it if there is no direct connection to that node.
    fn send_relayed(&mut self, next: NodeId, from: Origin, to: Origin, frame: Frame<Value<V>, C>) {
        if let Some(Path::Direct(connection)) = self.peers.get(&next).and_then(|peer| peer.sending) {
            self.outputs.push(Output::Send(connection, Frame::Relay { from, to, frame: Box::new(frame) }));
        } else if frame.is_live() {
            self.tell(Event::Dropped(1));
        }
    }

    fn tell(&mut self, event: Event<V, C>) {
        self.outputs.push(Output::Event(event));
    }

    /// Tells the host if the number of the last row that all steady nodes know has changed.
    fn tell_known(&mut self) {
        let steady = self.peers.values().filter(|peer| peer.presence == Presence::Steady);
        let known = steady.map(|peer| peer.incarnation.knows).min().unwrap_or_else(|| self.feed.written());
        if std::mem::replace(&mut self.known, known) != known {
            self.tell(Event::Known(known));
        }
    }

    /// Returns true if all steady nodes know the rows of this node up to `number`.
    #[must_use]
    pub fn is_known(&self, number: u64) -> bool {
        let mut steady = self.peers.values().filter(|peer| peer.presence == Presence::Steady);
        steady.all(|peer| peer.incarnation.knows >= number)
    }

    /// Returns true if `node` has said that it knows the rows of this node up to `number`.
    #[must_use]
    pub fn is_known_by(&self, node: NodeId, number: u64) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.incarnation.knows >= number)
    }
}

fn key_of(table: u8, node: NodeId, rest: &str) -> Vec<u8> {
    [&[table], &node.0.to_be_bytes()[..], rest.as_bytes()].concat()
}

fn host_key(key: &[u8]) -> Vec<u8> {
    [&[HOST], key].concat()
}

/// Returns the node and the filter of a route, or the node of a member.
fn read_key<V>(row: &Row<Value<V>>) -> Option<(u8, NodeId, &str)> {
    let (table, rest) = row.key.split_first()?;
    let (node, rest) = rest.split_first_chunk()?;
    Some((*table, NodeId(u64::from_be_bytes(*node)), std::str::from_utf8(rest).ok()?))
}
