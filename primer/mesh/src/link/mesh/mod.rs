//! Connections of a node to all other nodes, and everything that is sent over them.
//!
//! A driver passes in events ([`handle_opened`](Mesh::handle_opened), [`handle_frame`](Mesh::handle_frame),
//! [`handle_closed`](Mesh::handle_closed), [`handle_tick`](Mesh::handle_tick)) and carries out the [`Output`]s. Times
//! are milliseconds of a monotonic clock, which the driver starts at the last cluster time that the node has stored.
//!
//! Rows spread along trees. A message goes to every node with a matching route. [`Mesh::subscribe`] returns the number
//! of a row. Once all steady nodes know this row ([`Event::Known`]), no message that is published anywhere is missed.
//!
//! [`Mesh`] handles what concerns several of its parts, such as a hello or the loss of a node. Each part has a file,
//! and takes the other parts that it needs as arguments: the `Links` to send, and the `TableSync` for rows and zones.

mod connections;
mod heartbeats;
mod links;
mod multicast;
mod output;
mod peer;
mod router;
mod table_sync;
mod value;
mod wall_clocks;

use std::{collections::BTreeMap, sync::Arc};

use primer_core::{
    scope::Scope,
    shares::TenantId,
    time::{ClusterTime, SteadyTime},
};

use self::{
    connections::Connections,
    heartbeats::Heartbeats,
    links::Links,
    multicast::Multicaster,
    peer::{Incarnation, Merge, Path, Peer, Rival},
    router::Router,
    table_sync::TableSync,
    value::{HOST, LIVE_ROUTE, MEMBER, ROUTE, host_key, key_of, read_key},
    wall_clocks::WallClocks,
};
pub use self::{
    output::{Event, Output, Sent},
    peer::{ConnectionId, PeerInfo, Presence},
    value::Value,
};
use super::{
    forwards::{Parcel, Reply},
    frame::{Frame, Times},
};
use crate::{
    id::{NodeId, Origin, Stamp},
    limits::{
        BUSY_BYTES_MIN, COPY_KEPT_OUT_MS, FLAPPING_MS, LATE_ANSWER_MS, LOST_MS, MESH_TICK_MS, REDIAL_MS, SEED_PAUSE_MS,
        SEED_WAIT_MS, SILENT_MS, UNSTEADY_MS,
    },
    routes::{Audience, Interest, Reach},
    table::{Batch, Difference, Feed, Known, Merged, Row, RowValue, SavedWriter, Unsaved, plumtree::Edge},
    wall_clock::{WallClock, WallTime},
};

/// Room that a message takes until another node has answered it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Weight {
    /// Length of the message in bytes.
    pub bytes: usize,
    /// Tenant in whose share the bytes count.
    pub tenant: TenantId,
}

/// A node's view of its cluster.
#[derive(Debug)]
pub struct Mesh<V, C> {
    origin: Origin,
    member: V,
    links: Links<V, C>,
    connections: Connections<V, C>,
    table: TableSync<V>,
    router: Router,
    multicaster: Multicaster,
    heartbeats: Heartbeats,
    wall_clocks: WallClocks,
    /// Names and addresses from the host's store, for nodes whose member rows no running node has.
    remembered: BTreeMap<NodeId, V>,
    /// Nodes at the configured addresses, once known.
    seeds: Vec<Option<NodeId>>,
    started_ms: u64,
    next_tick_ms: u64,
    next_seed_ms: u64,
    /// True once another node has told its cluster time.
    has_heard_time: bool,
    /// True once the rows of the other nodes have arrived, for the first time since the start.
    has_merged: bool,
    /// See [`Mesh::take_member_change`].
    has_member_change: bool,
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Creates the state of a node. The node must never have used the term. `member` is what other
    /// nodes need to know about this one; `seeds` is the number of configured addresses.
    pub fn new(now_ms: u64, origin: Origin, member: V, seeds: usize) -> Self {
        let mut mesh = Self {
            origin,
            member: member.clone(),
            links: Links::new(origin),
            connections: Connections::new(),
            table: TableSync::new(now_ms, origin),
            router: Router::default(),
            multicaster: Multicaster::default(),
            heartbeats: Heartbeats::new(now_ms),
            wall_clocks: WallClocks::new(now_ms),
            remembered: BTreeMap::new(),
            seeds: vec![None; seeds],
            started_ms: now_ms,
            next_tick_ms: now_ms,
            next_seed_ms: now_ms,
            has_heard_time: false,
            has_merged: false,
            has_member_change: true,
        };
        mesh.table.write_row(&mut mesh.links, now_ms, &key_of(MEMBER, origin.node, ""), Value::Member(member));
        mesh.update_trees(origin.node);
        mesh
    }

    /// Takes the actions for the driver, in order.
    pub fn take_outputs(&mut self) -> Vec<Output<V, C>> {
        self.links.take_outputs()
    }

    /// Returns the time at which the driver has to call [`handle_tick`](Self::handle_tick).
    #[must_use]
    pub const fn next_deadline_ms(&self) -> u64 {
        self.next_tick_ms
    }

    /// Returns the identifier of this node.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.origin.node
    }

    /// Says whether the links to other zones are a WAN. Each node without a zone then counts as a site of its own.
    pub const fn set_wan(&mut self, is_wan: bool) {
        self.heartbeats.set_wan(is_wan);
    }

    /// Returns true once the node can serve clients: when it has the rows of all other nodes, and at the latest after
    /// [`LOST_MS`]. A client that publishes earlier would not reach all subscribers.
    #[must_use]
    pub fn is_ready(&self, now_ms: u64) -> bool {
        let is_alone = self.links.peers.is_empty() && !self.seeds.is_empty();
        now_ms >= self.started_ms + LOST_MS || (self.has_met_all() && !is_alone)
    }

    /// Returns true once a node has answered at each configured address, and each other node has sent all its rows.
    #[must_use]
    pub fn has_met_all(&self) -> bool {
        self.seeds.iter().all(Option::is_some) && self.has_rows_of_all_peers()
    }

    /// Returns true if this node is one of its own seeds, has waited [`SEED_WAIT_MS`] for the others, and has the rows
    /// of every node that it has heard of.
    #[must_use]
    pub fn has_waited_for_seeds(&self, now_ms: u64) -> bool {
        let is_seed = self.seeds.contains(&Some(self.origin.node));
        is_seed && now_ms >= self.started_ms + SEED_WAIT_MS && self.has_rows_of_all_peers()
    }

    fn has_rows_of_all_peers(&self) -> bool {
        self.links.peers.values().all(|peer| peer.incarnation.has_told)
    }
}

/// Rows of the host.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Writes a value for all nodes. Returns the number of the row.
    pub fn write(&mut self, now_ms: u64, key: &[u8], value: V) -> u64 {
        self.table.write_row(&mut self.links, now_ms, &host_key(key), Value::Host(value));
        self.table.feed.written()
    }

    /// Deletes a value on all nodes. Returns the number of the row.
    pub fn delete(&mut self, now_ms: u64, key: &[u8]) -> u64 {
        self.table.delete_row(&mut self.links, now_ms, &host_key(key));
        self.table.feed.written()
    }

    /// Writes or deletes a value with a given stamp. Returns the number of the row; `None` if the key has a row with
    /// the same stamp or a later one.
    pub fn write_at(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp) -> Option<u64> {
        let batch = self.table.feed.write_at(now_ms, &host_key(key), value.map(Value::Host), stamp)?;
        self.table.broadcast(&mut self.links, &batch);
        self.table.tell_known(&mut self.links);
        Some(self.table.feed.written())
    }

    /// Returns the time for a new value of the host, which the host can store before [`write_at`](Self::write_at).
    #[must_use]
    pub fn next_stamp(&self, now_ms: u64, key: &[u8]) -> Stamp {
        self.table.feed.next_stamp(now_ms, &host_key(key))
    }

    /// Returns a value of the host with its time; `None` for the value after a deletion.
    #[must_use]
    pub fn row(&self, key: &[u8]) -> Option<(Option<&V>, Stamp)> {
        let row = self.table.feed.row(&host_key(key))?;
        Some((row.value.as_ref().and_then(Value::of_host), row.stamp))
    }

    /// Returns the keys of the host's values that begin with `prefix`.
    #[must_use]
    pub fn keys(&self, prefix: &[u8]) -> Vec<Box<[u8]>> {
        let prefix = host_key(prefix);
        self.table.feed.with_prefix(&prefix).map(|row| row.key.get(1..).unwrap_or_default().into()).collect()
    }

    /// Returns a value of the host.
    #[must_use]
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.table.feed.get(&host_key(key))?.of_host()
    }

    /// Returns the rows of all nodes.
    #[must_use]
    pub const fn feed(&self) -> &Feed<Value<V>> {
        &self.table.feed
    }

    /// Returns the number of the last row of this node.
    #[must_use]
    pub fn written(&self) -> u64 {
        self.table.feed.written()
    }

    /// Returns true if all steady nodes know the rows of this node up to `number`.
    #[must_use]
    pub fn is_known(&self, number: u64) -> bool {
        let mut steady = self.links.peers.values().filter(|peer| peer.presence == Presence::Steady);
        steady.all(|peer| peer.incarnation.knows >= number)
    }

    /// Returns true if `node` has said that it knows the rows of this node up to `number`.
    #[must_use]
    pub fn is_known_by(&self, node: NodeId, number: u64) -> bool {
        self.links.is_known_by(node, number)
    }

    /// Returns true while rows of another node have arrived only in part. A replaced row may be missing until then.
    #[must_use]
    pub fn is_partial(&self) -> bool {
        self.links.is_partial()
    }

    /// Returns true while rows or messages from before a new connection are on their way from a node that answers.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.links.peers.values().any(|peer| peer.presence == Presence::Steady && peer.incarnation.merge != Merge::Done)
    }

    /// Returns true if any other node has sent all its rows.
    #[must_use]
    pub fn has_rows_of_a_peer(&self) -> bool {
        self.links.peers.values().any(|peer| peer.incarnation.has_told)
    }
}

/// Rows of the host that outlive the process.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Writes a row that the host has saved `age_ms` ago. Call this before the first connection.
    pub fn restore(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp, age_ms: u64) {
        assert!(self.connections.is_empty(), "no node is told of a restored row");
        self.table.feed.restore(now_ms, &host_key(key), value.map(Value::Host), stamp, age_ms);
    }

    /// Takes back the saved history of a writer.
    pub fn restore_writer(&mut self, saved: SavedWriter) {
        self.table.feed.restore_writer(saved);
    }

    /// Records that the host has written all rows of its store. Call this before the first connection.
    pub fn end_restoring(&mut self, now_ms: u64) {
        self.table.feed.end_restoring(now_ms);
    }

    /// Lowers the bytes that the remembered deletions may take.
    pub fn limit_deletions(&mut self, bytes_max: usize) {
        self.table.feed.limit_deletions(bytes_max);
    }

    /// Takes the changes of the rows that the host [saves](RowValue::is_saved), with the keys of the host.
    pub fn take_unsaved(&mut self) -> Vec<Unsaved<V>> {
        let of_host = |key: Arc<[u8]>| Arc::from(key.get(1..).unwrap_or_default());
        let change = |unsaved: Unsaved<Value<V>>| match unsaved {
            Unsaved::Row { key, value, stamp } => {
                Unsaved::Row { key: of_host(key), value: value.as_ref().and_then(Value::of_host).cloned(), stamp }
            }
            Unsaved::Gone(key) => Unsaved::Gone(of_host(key)),
            Unsaved::Writer(saved) => Unsaved::Writer(saved),
        };
        self.table.feed.take_unsaved().into_iter().map(change).collect()
    }
}

/// Subscriptions, and messages for other nodes.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Adds a subscription of a client. Returns the number of the row that the other nodes have to know before the
    /// client gets its SUBACK.
    pub fn subscribe(&mut self, now_ms: u64, filter: &str) -> u64 {
        self.add_interest(now_ms, Interest::All, filter, None);
        self.written()
    }

    /// Removes a subscription of a client.
    pub fn unsubscribe(&mut self, now_ms: u64, filter: &str) {
        self.remove_interest(now_ms, Interest::All, filter, None);
    }

    /// Adds an interest in the topics of a filter, or in those within a scope. Interests are counted.
    pub fn add_interest(&mut self, now_ms: u64, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.router.change_interest(&mut self.links, &mut self.table, now_ms, interest, |routes| {
            routes.subscribe(filter, scope)
        });
    }

    /// Removes an interest that was added with the same arguments.
    pub fn remove_interest(&mut self, now_ms: u64, interest: Interest, filter: &str, scope: Option<&Arc<Scope>>) {
        self.router.change_interest(&mut self.links, &mut self.table, now_ms, interest, |routes| {
            routes.unsubscribe(filter, scope)
        });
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
        let nodes = self.router.receivers(&self.links, topic, reach, needs_answer);
        if !needs_answer {
            let all = nodes.keys().map(|to| Sent { to: *to, number: None, is_awaited: false }).collect();
            self.multicaster.send_live(&mut self.links, &self.table, nodes, content);
            return all;
        }
        let mut all = Vec::new();
        for (to, audience) in nodes {
            let topic = if audience.groups.is_empty() { Box::default() } else { topic.into() };
            let parcel =
                Parcel { topic, tenant: weight.tenant, ..Parcel::new(weight.bytes, audience, content.clone()) };
            all.extend(router::forward(&mut self.links, &self.table, to, parcel));
        }
        all
    }

    /// Sends a message of the host itself to all other nodes. The message arrives with an empty audience.
    pub fn tell_all(&mut self, bytes: usize, content: &C) {
        for node in self.links.peers.keys().copied().collect::<Vec<_>>() {
            let parcel = Parcel::new(bytes, Audience::default(), content.clone());
            // No acknowledgement depends on the confirmation.
            let _ = router::forward(&mut self.links, &self.table, node, parcel);
        }
    }

    /// Sends a message to one node, and returns its number. Sends nothing, and returns `None`, if the node is not
    /// steady or too many messages wait.
    pub fn send_to(&mut self, node: NodeId, parcel: Parcel<C>) -> Option<u64> {
        if self.links.is_steady(node) {
            router::forward(&mut self.links, &self.table, node, parcel)?.number
        } else {
            None
        }
    }

    /// Sends a message to one node, later if the node does not answer now. Returns false if the node is unknown, or if
    /// too many messages wait.
    pub fn send_or_keep(&mut self, node: NodeId, parcel: Parcel<C>) -> bool {
        router::forward(&mut self.links, &self.table, node, parcel).is_some_and(|sent| sent.number.is_some())
    }

    /// Answers messages that have arrived from a node. Equal answers to consecutive messages take one frame.
    pub fn answer(&mut self, from: Origin, replies: impl IntoIterator<Item = (u64, Reply)>) {
        if from == self.origin {
            for (number, reply) in replies {
                self.router.on_answer(&mut self.links, &self.table, from.node, number, &reply);
            }
            return;
        }
        self.links.send_answers(from, replies);
    }

    /// Records that messages for a node have waited for [`SLOW_MS`](crate::limits::SLOW_MS) at the host. The link then
    /// counts as slow for a moment, however prompt its answers are.
    pub fn handle_long_wait(&mut self, now_ms: u64, node: NodeId) {
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.incarnation.long_wait_until_ms = now_ms + LATE_ANSWER_MS;
        }
    }

    /// Returns true if any other node has subscribers.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        self.router.has_routes()
    }

    /// Returns true if a message at QoS 1 to this topic would go to another node.
    #[must_use]
    pub fn has_subscribers(&self, topic: &str) -> bool {
        self.router.has_subscribers(topic)
    }

    /// Returns true if other reachable nodes have members of a share group who may read the topic.
    #[must_use]
    pub fn has_members(&self, group: &str, topic: &str) -> bool {
        self.router.has_members(&self.links, group, topic)
    }

    /// Returns true if an unanswered message is for a share group. No other node has a copy of such a message.
    #[must_use]
    pub fn is_for_group(&self, to: NodeId, number: u64) -> bool {
        let parcel = self.links.outgoing(to).and_then(|outgoing| outgoing.get(number));
        parcel.is_some_and(|one| !one.audience.groups.is_empty())
    }
}

/// Members of the cluster: what a node knows about the others, and how it forgets one.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Replaces the addresses and other data of this node at all nodes.
    pub fn set_member(&mut self, now_ms: u64, member: V) {
        self.member = member.clone();
        self.has_member_change = true;
        self.table.write_row(&mut self.links, now_ms, &key_of(MEMBER, self.origin.node, ""), Value::Member(member));
        self.update_trees(self.origin.node);
    }

    /// Returns true if a member has come or gone since the last call, or has another presence, term or row.
    pub const fn take_member_change(&mut self) -> bool {
        std::mem::replace(&mut self.has_member_change, false)
    }

    /// Adds a member that the host knows from its store, unless the rows say more about it. The member is lost until
    /// it answers.
    pub fn remember(&mut self, now_ms: u64, node: NodeId, member: V) {
        if self.table.feed.row(&key_of(MEMBER, node, "")).is_none() {
            self.remembered.insert(node, member);
            self.add_peer(now_ms, node);
        }
    }

    /// Removes a lost member that only the host's store has named.
    pub fn drop_remembered(&mut self, node: NodeId) {
        let is_lost = self.links.peers.get(&node).is_some_and(|peer| peer.presence == Presence::Lost);
        if is_lost && self.remembered.contains_key(&node) {
            self.remove_peer(node);
        }
    }

    /// Deletes all that the cluster knows about a lost node: its address, its subscribers, and the messages for them.
    /// The node is a member again as soon as it connects.
    pub fn forget(&mut self, now_ms: u64, node: NodeId) {
        self.has_member_change = true;
        for kind in [ROUTE, LIVE_ROUTE, MEMBER] {
            let prefix = key_of(kind, node, "");
            let keys: Vec<_> = self.table.feed.with_prefix(&prefix).map(|row| row.key.clone()).collect();
            for key in keys {
                self.table.delete_row(&mut self.links, now_ms, &key);
                if let Some(route) = key.get(prefix.len()..).and_then(|route| std::str::from_utf8(route).ok()) {
                    self.router.remove_route(kind, node, route);
                }
            }
        }
        self.remove_peer(node);
    }

    /// Returns the addresses and other data of a node.
    #[must_use]
    pub fn member(&self, node: NodeId) -> Option<&V> {
        match self.table.feed.get(&key_of(MEMBER, node, "")) {
            Some(Value::Member(value)) => Some(value),
            _ => self.remembered.get(&node),
        }
    }

    /// Returns the other nodes.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, Presence)> {
        self.links.peers.iter().map(|(node, peer)| (*node, peer.presence))
    }

    /// Returns all other nodes, without those that are leaving.
    #[must_use]
    pub fn infos(&self, now_ms: u64) -> Vec<PeerInfo> {
        let members = self.links.peers.iter().filter(|(_, peer)| !peer.incarnation.has_left);
        members.map(|(node, peer)| peer.info(now_ms, *node, self.wall_clocks.own())).collect()
    }

    /// Returns the nodes that answer now, but have fallen silent twice of late. Publishers wait only briefly for them.
    pub fn unsteady(&self) -> impl Iterator<Item = NodeId> {
        self.links
            .peers
            .iter()
            .filter(|(_, peer)| peer.incarnation.is_unsteady && peer.presence == Presence::Steady)
            .map(|(node, _)| *node)
    }

    /// Returns true if a node does not count as steady, although it was heard within [`LOST_MS`].
    #[must_use]
    pub fn is_wavering(&self, now_ms: u64, node: NodeId) -> bool {
        !self.links.is_steady(node) && self.links.peers.get(&node).is_some_and(|peer| now_ms < peer.heard_ms + LOST_MS)
    }

    /// Returns true if publishers wait for the node at the other end of a connection.
    #[must_use]
    pub fn is_awaited(&self, connection: ConnectionId) -> bool {
        let origin = self.connections.get(connection).and_then(|connection| connection.origin);
        let peer = origin.and_then(|origin| self.links.peers.get(&origin.node));
        peer.is_some_and(|peer| peer.presence == Presence::Steady && !peer.incarnation.is_unsteady)
    }

    /// Returns true if all members have answered without a break for [`WHOLE_MS`](crate::limits::WHOLE_MS), and so have
    /// all older rows.
    #[must_use]
    pub fn is_whole(&self, now_ms: u64) -> bool {
        self.links.is_whole(now_ms)
    }

    fn on_member(&mut self, now_ms: u64, row: &Row<Value<V>>) {
        let Some((_, node, _)) = read_key(row) else {
            return;
        };
        self.has_member_change = true;
        if node == self.origin.node {
            // A row of an earlier term, or of a clock that was ahead. Only the node itself knows its addresses.
            if row.value != Some(Value::Member(self.member.clone())) {
                self.table.write_row(&mut self.links, now_ms, &row.key, Value::Member(self.member.clone()));
            }
            return;
        }
        if row.value.is_none() {
            self.update_trees(node);
            return self.on_member_gone(node);
        }
        self.add_peer(now_ms, node);
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.incarnation.has_left = false;
        }
        self.update_trees(node);
    }

    /// Handles the deletion of a member by another node.
    fn on_member_gone(&mut self, node: NodeId) {
        match self.links.peers.get_mut(&node) {
            Some(peer) if peer.presence == Presence::Steady => peer.incarnation.has_left = true,
            _ => self.remove_peer(node),
        }
    }

    fn add_peer(&mut self, now_ms: u64, node: NodeId) {
        self.has_member_change |= self.links.add_peer(now_ms, node);
    }

    fn remove_peer(&mut self, node: NodeId) {
        self.router.redirect_all(&mut self.links, &self.table, node);
        self.remembered.remove(&node);
        let Some(outgoing) = self.links.remove_peer(node) else {
            return;
        };
        self.has_member_change = true;
        self.update_trees(node);
        self.connections.close_all_of(&mut self.links, node);
        self.links.tell(Event::Left(node));
        // All other messages are of the node itself, or have a copy here.
        let dropped =
            outgoing.unanswered().filter(|one| one.audience.has_subscribers || !one.audience.groups.is_empty()).count();
        if dropped > 0 {
            self.links.tell(Event::Dropped(dropped as u64));
        }
        self.table.tell_known(&mut self.links);
    }

    /// Tells the trees the zone and the presence of a node, which can be this one.
    fn update_trees(&mut self, node: NodeId) {
        let is_member = node == self.origin.node || self.links.peers.contains_key(&node);
        let zone = self.member(node).filter(|_| is_member).and_then(V::gossip_zone).map(str::to_owned);
        self.table.plumtree.set_member(node, zone.as_deref(), self.links.is_steady(node));
    }
}

/// The times that nodes tell each other: the *cluster time*, which orders writes and which the [`Feed`] keeps, and
/// their wall clocks (docs/design/cluster.md#time).
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Handles a reading of the local wall clock. The driver calls this before each tick.
    pub fn handle_wall_clock(&mut self, now_ms: u64, wall_ms: u64) {
        self.wall_clocks.handle_reading(&self.links, now_ms, wall_ms);
    }

    /// Makes all later times of this node later than `stamp`.
    pub fn observe(&mut self, now_ms: u64, stamp: Stamp) {
        self.table.feed.observe(now_ms, stamp);
    }

    /// Moves the cluster time forward, unless another node has told its own since the start. A node that has started
    /// alone learns that way how long it was off.
    pub fn advance_alone(&mut self, now_ms: u64, time: ClusterTime) {
        if !self.has_heard_time {
            self.table.feed.advance_alone(now_ms, time);
        }
    }

    /// Returns the time of day. Without an agreement, the guess is the wall clock that is closest to `expected`, the
    /// time that the node would have if no clock had ever jumped.
    #[must_use]
    pub fn wall_time(&self, now_ms: u64, expected: SteadyTime) -> WallTime {
        self.wall_clocks.time(&self.links, now_ms, expected)
    }

    /// Returns the cluster time.
    #[must_use]
    pub const fn time(&self, now_ms: u64) -> ClusterTime {
        self.table.feed.time(now_ms)
    }

    /// Returns the stamp for a new value of the host that was due at `time`, before the start. Returns `None` once
    /// the rows of other nodes have arrived, which may have later values.
    #[must_use]
    pub fn past_stamp(&self, now_ms: u64, key: &[u8], time: ClusterTime) -> Option<Stamp> {
        let may_lack_rows = !self.has_heard_time || !self.has_merged && self.has_backlog();
        may_lack_rows.then(|| self.table.feed.past_stamp(now_ms, &host_key(key), time))
    }

    fn times(&self, now_ms: u64) -> Times {
        Times { cluster_time: self.table.feed.time(now_ms), wall_ms: self.wall_clocks.own().at(now_ms).max(1) }
    }

    fn on_times(&mut self, now_ms: u64, from: NodeId, times: Times) {
        let Some(peer) = self.links.peers.get_mut(&from).filter(|_| times != Times::default()) else { return };
        peer.incarnation.wall_clock = Some(WallClock::new(now_ms, times.wall_ms));
        peer.incarnation.told_time = times.cluster_time;
        if std::mem::replace(&mut self.has_heard_time, true) {
            return self.table.feed.advance(now_ms, times.cluster_time);
        }
        self.table.feed.learn_time(now_ms, times.cluster_time).iter().for_each(|row| self.tell_host(row));
    }
}

/// Connections, and received frames.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Handles a new connection. `seed` is the index of the configured address for [`Output::DialSeed`]. `is_dialled`
    /// is true if this node has opened the connection.
    pub fn handle_opened(&mut self, now_ms: u64, connection: ConnectionId, is_dialled: bool, seed: Option<usize>) {
        self.connections.open(now_ms, connection, seed);
        if is_dialled {
            let hello = self.hello(now_ms, false);
            self.links.output(Output::Send(connection, hello));
        }
    }

    /// Records that the transport has reached a node. On a full link, the hello that follows may never arrive.
    pub fn handle_handshake(&mut self, now_ms: u64, node: NodeId) {
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.incarnation.openings = peer.incarnation.openings.saturating_add(1);
            peer.incarnation.opened_ms = now_ms;
        }
    }

    /// Handles received bytes, before the frames that they complete. They are a sign of life: on a slow link, the
    /// heartbeats wait behind a large message. Many bytes also mean that the peer hears this node, because TCP stops
    /// sending without acknowledgements.
    pub fn handle_bytes(&mut self, now_ms: u64, connection: ConnectionId, bytes: usize) {
        self.connections.handle_bytes(&mut self.links, now_ms, connection, bytes);
    }

    /// Handles the end of a connection. Frames that were sent on it may be lost.
    pub fn handle_closed(&mut self, connection: ConnectionId) {
        let path = Path::Direct(connection);
        let Some(origin) = self.connections.remove(connection) else { return };
        let Some(peer) = self.links.peers.get_mut(&origin.node) else {
            return;
        };
        if peer.incarnation.receiving == Some(path) {
            peer.incarnation.receiving = None;
        }
        if peer.sending == Some(path) {
            peer.sending = None;
            if let Some(other) = peer.incarnation.receiving {
                self.switch_to(origin.node, other);
            }
        }
    }

    /// Handles a frame.
    pub fn handle_frame(&mut self, now_ms: u64, connection: ConnectionId, frame: Frame<Value<V>, C>) {
        let path = Path::Direct(connection);
        let Some(open) = self.connections.get_mut(connection) else {
            return;
        };
        if let Frame::Hello { origin, known, is_answer, times } = frame {
            open.origin = Some(origin);
            if let Some(seed) = open.seed.and_then(|seed| self.seeds.get_mut(seed)) {
                *seed = Some(origin.node);
            }
            if origin.node == self.origin.node {
                if origin != self.origin {
                    self.links.tell(Event::Copied(origin.node, connection));
                }
                // The end that has dialled needs to know that it has reached itself or a copy, and closes.
                let answer = if is_answer {
                    Output::Close(connection)
                } else {
                    Output::Send(connection, self.hello(now_ms, true))
                };
                self.links.output(answer);
            } else {
                self.on_hello(now_ms, path, origin, known, is_answer, times);
            }
        } else if let Some(origin) = open.origin {
            if open.must_hold(origin, &frame) {
                open.hold(frame);
            } else {
                self.on_frame(now_ms, path, origin, frame);
            }
            self.resume(now_ms, connection);
        }
    }

    /// Handles the messages of a connection that need not wait any more. The driver calls this for an
    /// [`Output::Resume`].
    pub fn resume(&mut self, now_ms: u64, connection: ConnectionId) {
        while let Some((sender, frame)) = self.connections.take_ready(&self.links, &self.table, connection) {
            self.on_frame(now_ms, Path::Direct(connection), sender, frame);
        }
    }

    fn hello(&self, now_ms: u64, is_answer: bool) -> Frame<Value<V>, C> {
        Frame::Hello {
            origin: self.origin,
            known: self.table.feed.known().clone(),
            is_answer,
            times: self.times(now_ms),
        }
    }

    /// Returns true if a hello comes from another process of the node than the known one, and does not replace it.
    ///
    /// The known process keeps its place while it is heard, because the other one may run on a copy of its disk.
    /// A lower term alone does not prove an earlier process, because a node with a read-only or restored disk does not
    /// remember its last term. Such a node shows that it is the later one by speaking up after the known process has
    /// fallen silent.
    fn is_rival(&self, now_ms: u64, path: Path, origin: Origin) -> bool {
        let Some(peer) = self.links.peers.get(&origin.node).filter(|peer| origin.term != peer.incarnation.term) else {
            return false;
        };
        if peer.copy_term == Some(origin.term) {
            return now_ms < peer.heard_ms + COPY_KEPT_OUT_MS;
        }
        if origin.term > peer.incarnation.term {
            return peer.incarnation.receiving.is_some() && now_ms <= peer.heard_ms + SILENT_MS;
        }
        let has_outlived = match path {
            Path::Direct(id) => self.connections.get(id).is_some_and(|one| one.opened_ms > peer.heard_ms + SILENT_MS),
            // Nothing tells how long a frame has waited at the node in between.
            Path::Relay(_) => now_ms >= peer.heard_ms + LOST_MS,
        };
        !has_outlived
    }

    /// Notices two processes of one node that both go on. An earlier process would fall silent.
    fn on_rival(&mut self, now_ms: u64, path: Path, origin: Origin, times: Times) {
        let (Path::Direct(connection), Some(peer)) = (path, self.links.peers.get_mut(&origin.node)) else { return };
        let since = self.table.feed.time(now_ms).max(times.cluster_time);
        let first_hello = Rival { term: origin.term, since_ms: now_ms, since };
        let rival = peer.incarnation.rival.filter(|rival| rival.term == origin.term).unwrap_or(first_hello);
        peer.incarnation.rival = Some(rival);
        // A thin link brings the frames of a dead process for a long time, but they have old times.
        let has_gone_on =
            peer.heard_ms > rival.since_ms + LOST_MS && peer.incarnation.told_time > rival.since.plus_ms(LOST_MS);
        if has_gone_on {
            peer.copy_term = Some(origin.term);
        }
        if peer.copy_term == Some(origin.term) {
            self.links.tell(Event::Copied(origin.node, connection));
        }
    }

    fn on_hello(&mut self, now_ms: u64, path: Path, origin: Origin, known: Known, is_answer: bool, times: Times) {
        let node = origin.node;
        self.add_peer(now_ms, node);
        self.links.probe_soon(node); // the peer has had a reason to dial
        if self.is_rival(now_ms, path, origin) {
            return self.on_rival(now_ms, path, origin, times);
        }
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let is_new_term = origin.term != peer.incarnation.term;
        if is_new_term {
            peer.incarnation = Incarnation { term: origin.term, ..Incarnation::default() };
            peer.copy_term.take_if(|term| *term == origin.term);
            self.has_member_change = true;
        }
        peer.incarnation.has = known;
        let needs_it = is_new_term || peer.needs(now_ms, path);
        peer.incarnation.is_congested |= needs_it && peer.sending.is_some() && now_ms < peer.incarnation.busy_until_ms;
        peer.hear(now_ms);
        // A hello that is no answer does not show that the peer hears this node. It counts once, so that both ends of a
        // new connection are steady together. A peer whose answers are lost dials again and again.
        if is_answer || !std::mem::replace(&mut peer.incarnation.is_unproven, true) {
            peer.answered_ms = now_ms;
        }
        self.on_times(now_ms, node, times);
        if !is_answer {
            let hello = self.hello(now_ms, true);
            self.links.send_on(path, node, hello);
        }
        if needs_it {
            self.switch_to(node, path);
        }
        self.look_at_presence(now_ms, node);
    }

    /// Sends all frames for a peer on a new path, beginning with everything that the peer may lack.
    fn switch_to(&mut self, node: NodeId, path: Path) {
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let needs_flush = std::mem::take(&mut peer.incarnation.needs_flush);
        let replaced = peer.sending.replace(path);
        peer.incarnation.is_comparing = false;
        peer.incarnation.merge = Merge::Rows(self.table.feed.written());
        let is_partial = peer.incarnation.is_partial;
        let difference = self.table.feed.difference(&peer.incarnation.has);
        self.links.send_switch(node, replaced.filter(|_| needs_flush));
        self.table.confirm(&mut self.links, node);
        self.links.send(node, Frame::Difference(difference));
        if is_partial {
            // The request for the next part may be lost with the earlier path.
            self.table.compare_with(&mut self.links, node);
        }
        self.links.repeat_unanswered(node);
    }

    fn on_frame(&mut self, now_ms: u64, path: Path, origin: Origin, frame: Frame<Value<V>, C>) {
        let node = origin.node;
        let Some(peer) = self.links.peers.get_mut(&node).filter(|peer| peer.incarnation.term == origin.term) else {
            return;
        };
        let is_present_path = peer.incarnation.receiving == Some(path);
        if is_present_path {
            peer.hear(now_ms);
        }
        match frame {
            Frame::Hello { .. } | Frame::Removed => {} // see `handle_frame`
            Frame::Switch(number) => self.on_switch(node, path, number),
            Frame::Flush(number) => self.links.send(node, Frame::Flushed(number)),
            Frame::Flushed(number) => self.links.on_flushed(node, number),
            Frame::Live(..) | Frame::Multicast(_) if peer.incarnation.note_live(path) => {
                multicast::on_live(&mut self.links, origin, frame);
            }
            Frame::Live(..) | Frame::Multicast(_) => self.links.tell(Event::Dropped(1)),
            _ if !is_present_path => {} // the peer has repeated on its present path whatever was not answered
            Frame::Beat { heard, misses, times, is_slow, is_reply } => {
                peer.incarnation.is_slow_there = is_slow;
                peer.handle_beat(now_ms, heard);
                let missed_before = std::mem::replace(&mut peer.incarnation.misses, misses.iter().copied().collect());
                for missed in misses.into_iter().filter(|one| !missed_before.contains(one)) {
                    self.links.probe_soon(missed);
                }
                self.on_times(now_ms, node, times);
                self.look_at_presence(now_ms, node);
                if !is_reply && self.heartbeats.probe_interval_ms(&self.links, &self.table, node).is_some() {
                    let times = self.times(now_ms);
                    self.heartbeats.send_beat(&mut self.links, node, times, true);
                }
            }
            Frame::Relay { from, to, frame } => self.on_relay(now_ms, node, from, to, *frame),
            Frame::Rows(batch) => {
                if batch.rows.is_empty() {
                    peer.incarnation.is_comparing = false; // the peer repeats what may be lost
                }
                let merged = self.table.on_push(&mut self.links, now_ms, node, &batch);
                self.on_rows(now_ms, node, batch.origin.node, &merged);
            }
            Frame::Announce { marks, is_eager } => {
                self.table.on_announcement(&mut self.links, now_ms, node, &marks, is_eager);
            }
            Frame::Graft(writer) => self.table.plumtree.handle_graft(Edge { writer, peer: node }),
            Frame::Prune(writer) => self.table.plumtree.handle_prune(Edge { writer, peer: node }),
            Frame::Difference(difference) => self.on_difference(now_ms, node, difference),
            Frame::Compare(known) => {
                let difference = self.table.feed.difference(&known);
                peer.incarnation.has = known;
                self.links.send(node, Frame::Difference(difference));
            }
            Frame::Knows(number) => {
                peer.incarnation.knows = number.max(peer.incarnation.knows);
                self.table.tell_known(&mut self.links);
            }
            Frame::Forward(forward) => self.links.on_forward(origin, forward),
            Frame::Answer { first, last, reply } => {
                for number in peer.outgoing.numbers(first, last) {
                    self.router.on_answer(&mut self.links, &self.table, node, number, &reply);
                }
            }
        }
    }

    fn on_switch(&mut self, node: NodeId, path: Path, number: u64) {
        let Some(Peer { incarnation, .. }) = self.links.peers.get_mut(&node) else { return };
        incarnation.note_switch(number, path);
        if number > incarnation.switched {
            incarnation.receiving = Some(path);
            incarnation.switched = number;
            incarnation.has_told = false; // a difference follows each switch
            incarnation.merge = Merge::Rows(self.table.feed.written());
            incarnation.is_comparing = false;
            self.links.repeat_unanswered(node); // answers may be lost with the earlier path
        }
    }

    fn on_difference(&mut self, now_ms: u64, node: NodeId, difference: Difference<Value<V>>) {
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.incarnation.is_comparing = false;
            peer.incarnation.has_told = !difference.has_more;
            peer.incarnation.is_partial = difference.has_more;
        }
        let seen_before = self.table.feed.known().seen.clone();
        let merged = self.table.feed.apply(now_ms, difference);
        self.on_rows(now_ms, node, node, &merged);
        self.table.announce_difference(&mut self.links, now_ms, node, &seen_before, &merged);
        // A difference has rows of all nodes.
        let has_news = |(writer, peer): &(&NodeId, &Peer<C>)| {
            self.table.feed.seen_of(Origin { node: **writer, term: peer.incarnation.term }) > peer.incarnation.confirmed
        };
        let writers: Vec<NodeId> = self.links.peers.iter().filter(has_news).map(|(writer, _)| *writer).collect();
        for writer in writers {
            self.table.confirm(&mut self.links, writer);
        }
    }

    /// Handles a frame that came through `through`, or passes it on to its receiver.
    fn on_relay(&mut self, now_ms: u64, through: NodeId, from: Origin, to: Origin, frame: Frame<Value<V>, C>) {
        if to.node != self.origin.node {
            // A node that is silent here too has stalled. The hello would make it leave a sound path when it wakes up.
            let is_stalled = self.links.peers.get(&to.node).is_some_and(|peer| peer.silence_ms(now_ms) > SILENT_MS);
            let offers_path = matches!(frame, Frame::Hello { is_answer: false, .. });
            if !(is_stalled && offers_path) {
                self.links.send_relayed(to.node, from, to, frame);
            }
            return;
        }
        if from.node == to.node || (to.term != 0 && to.term != self.origin.term) {
            return; // a late frame for an earlier process
        }
        match frame {
            Frame::Hello { origin, known, is_answer, times } if origin == from => {
                self.on_hello(now_ms, Path::Relay(through), origin, known, is_answer, times);
            }
            Frame::Relay { .. } | Frame::Hello { .. } => {} // one node between two others is enough
            frame => self.on_frame(now_ms, Path::Relay(through), from, frame),
        }
    }

    /// Carries out changed rows, and confirms them to their writer.
    fn on_rows(&mut self, now_ms: u64, from: NodeId, writer: NodeId, merged: &Merged<Value<V>>) {
        merged.written.iter().for_each(|batch| self.table.broadcast(&mut self.links, batch));
        for row in &merged.changed {
            match row.key.first() {
                Some(&HOST) => self.tell_host(row),
                Some(&MEMBER) => self.on_member(now_ms, row),
                _ => self.on_route(now_ms, row),
            }
        }
        if merged.has_gap {
            self.table.compare_with(&mut self.links, from);
        } else {
            self.table.confirm(&mut self.links, writer);
        }
        self.connections.ask_to_resume(&mut self.links, &self.table);
    }

    fn on_route(&mut self, now_ms: u64, row: &Row<Value<V>>) {
        if let Some(node) = self.router.apply_route(&mut self.links, &mut self.table, now_ms, row) {
            // A node that was removed from the cluster may have subscribers before it has its member row again.
            self.add_peer(now_ms, node);
        }
    }

    /// Tells the host of a changed row, if the row is one of the host's.
    fn tell_host(&mut self, row: &Row<Value<V>>) {
        if let Some(key) = row.key.strip_prefix(&[HOST]) {
            let value = row.value.as_ref().and_then(Value::of_host).cloned();
            self.links.tell(Event::Changed { key: key.into(), value });
        }
    }
}

/// Periodic work: heartbeats, presence, dialling and relays.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Does the periodic work that is due. The driver calls this at [`next_deadline_ms`](Self::next_deadline_ms).
    pub fn handle_tick(&mut self, now_ms: u64) {
        if now_ms < self.next_tick_ms {
            return;
        }
        self.next_tick_ms = now_ms + MESH_TICK_MS;
        let times = if self.heartbeats.poll_times(now_ms) { self.times(now_ms) } else { Times::default() };
        let has_new_misses = self.heartbeats.update_misses(&self.links, now_ms);
        for node in self.links.peers.keys().copied().collect::<Vec<_>>() {
            self.look_at_presence(now_ms, node);
            self.table.look_at_merge(&mut self.links, node);
            let Some(peer) = self.links.peers.get_mut(&node) else {
                continue;
            };
            if peer.outgoing.bytes() >= BUSY_BYTES_MIN {
                peer.incarnation.busy_until_ms = now_ms + LOST_MS;
            }
            peer.incarnation.is_congested &= now_ms < peer.incarnation.busy_until_ms;
            if peer.steady_since_ms.is_some_and(|since_ms| now_ms >= since_ms + LOST_MS) {
                peer.incarnation.openings = 0;
            }
            peer.time_answers(now_ms);
            peer.incarnation.probes.is_wanted |= has_new_misses;
            if self.heartbeats.poll_beat(&mut self.links, &self.table, now_ms, node) {
                self.heartbeats.send_beat(&mut self.links, node, times, false);
            }
            self.dial_if_silent(now_ms, node);
        }
        self.has_merged |= self.has_heard_time && !self.has_backlog();
        self.table.tick_gossip(&mut self.links, now_ms);
        self.dial_seeds(now_ms);
        self.links.tick_flushes();
        self.connections.close_unused(&mut self.links, now_ms);
        self.table.tick_exchange(&mut self.links, now_ms, self.heartbeats.is_wan());
    }

    /// Updates the presence of a peer, and tells the host if it has changed. The connections of a lost node are closed:
    /// frames would otherwise collect in their buffers.
    fn look_at_presence(&mut self, now_ms: u64, node: NodeId) {
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let presence = peer.presence_at(now_ms);
        if peer.presence == Presence::Steady && presence != Presence::Steady {
            peer.incarnation.is_unsteady =
                peer.incarnation.quiet_ms.replace(now_ms).is_some_and(|last_ms| now_ms < last_ms + FLAPPING_MS);
        } else if peer.steady_since_ms.is_some_and(|since_ms| now_ms >= since_ms + UNSTEADY_MS) {
            peer.incarnation.is_unsteady = false;
        }
        let before = std::mem::replace(&mut peer.presence, presence);
        if before == presence {
            return;
        }
        if (before, presence) == (Presence::Quiet, Presence::Steady) {
            // Rows that were written during the silence may still be on their way, because heartbeats overtake them.
            peer.incarnation.merge = Merge::Rows(self.table.feed.written());
            peer.incarnation.is_resuming = true;
        }
        self.has_member_change = true;
        peer.steady_since_ms = (presence == Presence::Steady).then_some(now_ms);
        if presence == Presence::Lost && peer.incarnation.has_left {
            return self.remove_peer(node);
        }
        if presence == Presence::Lost {
            peer.sending = None;
            peer.incarnation.receiving = None;
            self.connections.close_all_of(&mut self.links, node);
            self.table.catch_up_elsewhere(&mut self.links, node);
        }
        self.update_trees(node);
        if presence != Presence::Steady {
            // Before the event, which ends the waits for the node. Publishers then wait for the next member instead.
            self.router.redirect_all(&mut self.links, &self.table, node);
        }
        self.links.tell(Event::Presence(node, presence));
        self.table.tell_known(&mut self.links);
    }

    /// Opens a new path to a peer that does not answer: a connection, and a relay through a node that reaches the peer.
    fn dial_if_silent(&mut self, now_ms: u64, node: NodeId) {
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let is_silent = peer.sending.is_none() || peer.is_silent(now_ms);
        if !is_silent && peer.sending.is_some_and(Path::is_direct) {
            return;
        }
        let pause_ms = if peer.presence == Presence::Lost || !is_silent { REDIAL_MS } else { MESH_TICK_MS };
        if now_ms < peer.dialled_ms + pause_ms * peer.backoff() {
            return;
        }
        peer.dialled_ms = now_ms;
        if peer.presence == Presence::Lost {
            // Members of its share groups may have connected elsewhere.
            self.router.redirect_all(&mut self.links, &self.table, node);
        }
        self.links.output(Output::Dial(node));
        if !is_silent {
            return self.repeat_over_relay(node);
        }
        let is_between =
            |(_, middle): &(&NodeId, &Peer<C>)| middle.is_direct(now_ms) && !middle.incarnation.misses.contains(&node);
        let middle = self.links.peers.iter().find(is_between).map(|(node, _)| *node);
        if let Some(middle) = middle {
            let hello = self.hello(now_ms, false);
            self.links.send_on(Path::Relay(middle), node, hello);
        }
    }

    /// Repeats what the node between two others may have lost. A peer that lacks rows notices the number, and asks for
    /// them; a peer that has all rows says so again.
    fn repeat_over_relay(&mut self, node: NodeId) {
        let nothing = Batch { origin: self.origin, after: self.written(), rows: Vec::new() };
        self.links.send(node, Frame::Rows(nothing));
        self.links.repeat_unanswered(node);
    }

    /// Dials the configured addresses whose nodes are unknown or lost.
    fn dial_seeds(&mut self, now_ms: u64) {
        if now_ms < self.next_seed_ms {
            return;
        }
        // Machines that are switched on together find each other before their first clients connect.
        self.next_seed_ms = now_ms + if now_ms < self.started_ms + LOST_MS { MESH_TICK_MS } else { REDIAL_MS };
        // A node on a full link is dialled by its own addresses, with pauses.
        let is_found = |peer: &Peer<C>| {
            peer.presence != Presence::Lost || peer.backoff() > 1 && now_ms < peer.incarnation.opened_ms + SEED_PAUSE_MS
        };
        let is_there = |node: &NodeId| *node == self.origin.node || self.links.peers.get(node).is_some_and(is_found);
        let missing = self.seeds.iter().enumerate().filter(|(_, node)| !node.as_ref().is_some_and(is_there));
        let missing: Vec<usize> = missing.map(|(seed, _)| seed).collect();
        for seed in missing {
            self.links.output(Output::DialSeed(seed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TODAY_MS: u64 = 1_790_000_000_000;
    const NEXT_YEAR_MS: u64 = 1_822_000_000_000;

    fn node_with(wall_ms: u64) -> Mesh<&'static str, ()> {
        let mut mesh = Mesh::new(0, Origin { node: NodeId(1), term: 1 }, "own", 0);
        mesh.handle_wall_clock(0, wall_ms);
        mesh
    }

    fn meet(mesh: &mut Mesh<&'static str, ()>, node: u64, times: Times) {
        let origin = Origin { node: NodeId(node), term: 1 };
        let hello = Frame::Hello { origin, known: Known::default(), is_answer: true, times };
        mesh.handle_opened(0, ConnectionId(node), true, None);
        mesh.handle_frame(0, ConnectionId(node), hello);
    }

    #[test]
    fn a_node_that_joins_with_a_wrong_clock_is_in_doubt_until_a_majority_outvotes_it() {
        let right = Times { cluster_time: ClusterTime::from_ms(TODAY_MS), wall_ms: TODAY_MS };
        let mut mesh = node_with(NEXT_YEAR_MS);
        meet(&mut mesh, 2, right);
        mesh.handle_wall_clock(0, NEXT_YEAR_MS);
        assert_eq!(mesh.wall_time(0, SteadyTime::from_ms(TODAY_MS)), WallTime::InDoubt(TODAY_MS));
        meet(&mut mesh, 3, right);
        mesh.handle_wall_clock(0, NEXT_YEAR_MS);
        assert_eq!(mesh.wall_time(7, SteadyTime::from_ms(NEXT_YEAR_MS)), WallTime::Agreed(TODAY_MS + 7));
    }

    #[test]
    fn the_cluster_time_follows_a_peer_unless_its_time_is_absurd() {
        let mut mesh = node_with(TODAY_MS);
        meet(&mut mesh, 2, Times { cluster_time: ClusterTime::from_ms(TODAY_MS), wall_ms: 5 });
        meet(&mut mesh, 3, Times { cluster_time: ClusterTime::MAX, wall_ms: u64::MAX });
        assert_eq!(mesh.time(7), ClusterTime::from_ms(TODAY_MS + 7));
    }
}
