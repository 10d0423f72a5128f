//! A node's connections to all other nodes, and everything that is sent over them.
//!
//! A driver feeds in events ([`handle_opened`](Mesh::handle_opened), [`handle_frame`](Mesh::handle_frame),
//! [`handle_closed`](Mesh::handle_closed), [`handle_tick`](Mesh::handle_tick)) and executes the [`MeshOutput`]s. Times
//! are milliseconds on a monotonic clock, which the driver starts at the last cluster time that the node stored.
//!
//! Rows spread along trees, and a message goes to every node with a matching route. [`RoutesViewMut::subscribe`] returns a row
//! number. Once all steady nodes know that row ([`MeshEvent::Known`]), the subscription misses no message, wherever it
//! is published.
//!
//! [`Mesh`] handles anything that involves several of its parts, such as a hello or the loss of a node. Each part has
//! its own file, and takes the other parts that it needs as arguments: `Links` for sending, and `TableSync` for rows
//! and zones.

mod connections;
mod heartbeats;
mod links;
mod member_view;
mod multicast;
mod output;
mod peer;
mod route_view;
mod router;
mod table_sync;
mod table_view;
mod value;
mod wall_clocks;

use std::collections::BTreeMap;

use primer_core::{
    shares::TenantId,
    time::{ClusterTime, SteadyTime},
};

use self::{
    connections::PeerConnections,
    heartbeats::Heartbeats,
    links::Links,
    multicast::Multicaster,
    peer::{Merge, PeerPath, PeerState, PeerTerm, RivalProcess},
    router::MeshRouter,
    table_sync::TableSync,
    value::{HOST, MEMBER, key_of, read_key},
    wall_clocks::WallClocks,
};
pub use self::{
    member_view::{MembersView, MembersViewMut},
    output::{MeshEvent, MeshOutput, SentForward},
    peer::{ConnectionId, PeerInfo, PeerLiveness},
    route_view::{RoutesView, RoutesViewMut},
    table_view::{RowsView, RowsViewMut},
    value::MeshValue,
};
use super::{
    forwards::{ForwardParcel, Reply},
    frame::{ClockReadings, Frame},
};
use crate::{
    id::{NodeId, Origin, Stamp},
    limits::{
        BUSY_BYTES_MIN, COPY_TAKEOVER_MS, LATE_ANSWER_MS, LOST_MS, MESH_TICK_MS, REDIAL_MS, SEED_PAUSE_MS, SILENT_MS,
        UNSTEADY_MS,
    },
    routes::{Audience, DeliveryScope},
    table::{Batch, Difference, FeedDigest, MergeResult, Row, RowValue, plumtree::Edge},
    wall_clock::{WallClock, WallTime},
};

/// The capacity that a message uses until another node responds to it.
#[derive(Debug, Clone, Copy, Default)]
pub struct MessageWeight {
    /// Length of the message in bytes.
    pub bytes: usize,
    /// The tenant whose share the bytes count against.
    pub tenant: TenantId,
}

/// A node's view of its cluster. It performs no I/O and has no clock.
///
/// The driver reports connections and frames with the `handle_*` methods, and calls [`handle_tick`](Self::handle_tick)
/// at [`next_deadline_ms`](Self::next_deadline_ms). After every call that changes the mesh, it executes the results of
/// [`poll_outputs`](Self::poll_outputs) in order.
///
/// The host sends messages with [`publish`](Self::publish) and the `send_*` methods, and responds to received ones with
/// [`answer`](Self::answer). It accesses everything else through three pairs of views: [`rows`](Self::rows),
/// [`members`](Self::members) and [`routes`](Self::routes).
#[derive(Debug)]
pub struct Mesh<V, C> {
    origin: Origin,
    member: V,
    links: Links<V, C>,
    connections: PeerConnections<V, C>,
    table: TableSync<V>,
    router: MeshRouter,
    multicaster: Multicaster,
    heartbeats: Heartbeats,
    wall_clocks: WallClocks,
    /// Names and addresses from the host's store, for nodes whose member rows no running node has.
    remembered: BTreeMap<NodeId, V>,
    /// The node at each configured address, once known.
    seeds: Vec<Option<NodeId>>,
    started_ms: u64,
    next_tick_ms: u64,
    next_seed_ms: u64,
    /// True once another node has reported its cluster time.
    has_heard_time: bool,
    /// True once the other nodes' rows have arrived for the first time since startup.
    has_merged: bool,
    /// See [`MembersViewMut::poll_member_change`].
    has_member_change: bool,
}

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Creates a node's mesh state. The node must never have used this term before. `member` is what other nodes need
    /// to know about this one, and `seeds` is the number of configured addresses.
    pub fn new(now_ms: u64, origin: Origin, member: V, seeds: usize) -> Self {
        let mut mesh = Self {
            origin,
            member: member.clone(),
            links: Links::new(origin),
            connections: PeerConnections::new(),
            table: TableSync::new(now_ms, origin),
            router: MeshRouter::default(),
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
        mesh.table.write_row(&mut mesh.links, now_ms, &key_of(MEMBER, origin.node, ""), MeshValue::Member(member));
        mesh.update_trees(origin.node);
        mesh
    }

    /// Takes the pending actions for the driver, in order.
    pub fn poll_outputs(&mut self) -> Vec<MeshOutput<V, C>> {
        self.links.take_outputs()
    }

    /// Returns when the driver must next call [`handle_tick`](Self::handle_tick).
    #[must_use]
    pub const fn next_deadline_ms(&self) -> u64 {
        self.next_tick_ms
    }

    /// Returns this node's ID.
    #[must_use]
    pub const fn node(&self) -> NodeId {
        self.origin.node
    }

    /// Sets whether links to other zones are a WAN. If so, each node without a zone is treated as its own site.
    pub const fn set_wan(&mut self, is_wan: bool) {
        self.heartbeats.set_wan(is_wan);
    }

    /// Returns true once the node can serve clients: when it has all other nodes' rows, or after [`LOST_MS`] at the
    /// latest. A publish before then would not reach all subscribers.
    #[must_use]
    pub fn is_ready(&self, now_ms: u64) -> bool {
        let is_alone = self.links.peers.is_empty() && !self.seeds.is_empty();
        now_ms >= self.started_ms + LOST_MS || (self.members().has_met_all() && !is_alone)
    }

    fn has_all_peer_rows(&self) -> bool {
        self.links.peers.values().all(|peer| peer.term_state.rows.has_received_all)
    }
}

/// Messages for other nodes.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Sends a message once to each node with subscribers for `topic` within `reach`.
    pub fn publish(
        &mut self,
        topic: &str,
        reach: &DeliveryScope,
        needs_answer: bool,
        weight: MessageWeight,
        content: &C,
    ) -> Vec<SentForward> {
        let nodes = self.router.receivers(&self.links, topic, reach, needs_answer);
        if !needs_answer {
            let all = nodes.keys().map(|to| SentForward { to: *to, number: None, is_awaited: false }).collect();
            self.multicaster.send_live(&mut self.links, &self.table, nodes, content);
            return all;
        }
        let mut all = Vec::new();
        for (to, audience) in nodes {
            let topic = if audience.groups.is_empty() { Box::default() } else { topic.into() };
            let parcel = ForwardParcel {
                topic,
                tenant: weight.tenant,
                ..ForwardParcel::new(weight.bytes, audience, content.clone())
            };
            all.extend(router::forward(&mut self.links, &self.table, to, parcel));
        }
        all
    }

    /// Sends a message from the host itself to all other nodes. It arrives with an empty audience.
    pub fn send_to_all(&mut self, bytes: usize, content: &C) {
        for node in self.links.peers.keys().copied().collect::<Vec<_>>() {
            let parcel = ForwardParcel::new(bytes, Audience::default(), content.clone());
            // No acknowledgment depends on the confirmation.
            let _ = router::forward(&mut self.links, &self.table, node, parcel);
        }
    }

    /// Sends a message to one node and returns its number. Returns `None` without sending if the node is not steady or
    /// too many messages are queued.
    pub fn send_to(&mut self, node: NodeId, parcel: ForwardParcel<C>) -> Option<u64> {
        if self.links.is_steady(node) {
            router::forward(&mut self.links, &self.table, node, parcel)?.number
        } else {
            None
        }
    }

    /// Sends a message to one node, or queues it if the node is not responding. Returns false if the node is unknown or
    /// too many messages are queued.
    pub fn send_or_keep(&mut self, node: NodeId, parcel: ForwardParcel<C>) -> bool {
        router::forward(&mut self.links, &self.table, node, parcel).is_some_and(|sent| sent.number.is_some())
    }

    /// Responds to messages received from a node. Identical responses to consecutive messages share one frame.
    pub fn answer(&mut self, from: Origin, replies: impl IntoIterator<Item = (u64, Reply)>) {
        if from == self.origin {
            for (number, reply) in replies {
                self.router.on_answer(&mut self.links, &self.table, from.node, number, &reply);
            }
            return;
        }
        self.links.send_answers(from, replies);
    }

    /// Records that messages for a node have been waiting at the host for [`SLOW_MS`](crate::limits::SLOW_MS). The link
    /// is then briefly considered slow, however promptly the node responds.
    pub fn handle_long_wait(&mut self, now_ms: u64, node: NodeId) {
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.term_state.responses.long_wait_until_ms = now_ms + LATE_ANSWER_MS;
        }
    }
}

/// Cluster membership: what a node knows about the others, and how it forgets one.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    fn on_member(&mut self, now_ms: u64, row: &Row<MeshValue<V>>) {
        let Some((_, node, _)) = read_key(row) else {
            return;
        };
        self.has_member_change = true;
        if node == self.origin.node {
            // The row is from an earlier term, or from a clock that was ahead. Only this node knows its own addresses.
            if row.value != Some(MeshValue::Member(self.member.clone())) {
                self.table.write_row(&mut self.links, now_ms, &row.key, MeshValue::Member(self.member.clone()));
            }
            return;
        }
        if row.value.is_none() {
            self.update_trees(node);
            return self.on_member_gone(node);
        }
        self.add_peer(now_ms, node);
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.term_state.has_left = false;
        }
        self.update_trees(node);
    }

    /// Handles another node's deletion of a member.
    fn on_member_gone(&mut self, node: NodeId) {
        match self.links.peers.get_mut(&node) {
            Some(peer) if peer.liveness == PeerLiveness::Steady => peer.term_state.has_left = true,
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
        self.connections.close_all_to(&mut self.links, node);
        self.links.emit(MeshEvent::Left(node));
        // All other messages either come from the node itself or have a copy here.
        let dropped = outgoing
            .unanswered()
            .filter(|forward| forward.audience.has_subscribers || !forward.audience.groups.is_empty())
            .count();
        if dropped > 0 {
            self.links.emit(MeshEvent::Dropped(dropped as u64));
        }
        self.table.report_known_rows(&mut self.links);
    }

    /// Updates the trees with a node's zone and presence. The node may be this one.
    fn update_trees(&mut self, node: NodeId) {
        let is_member = node == self.origin.node || self.links.peers.contains_key(&node);
        let zone = self.members().member(node).filter(|_| is_member).and_then(V::gossip_zone).map(str::to_owned);
        self.table.plumtree.set_member(node, zone.as_deref(), self.links.is_steady(node));
    }
}

/// The times that nodes exchange: the *cluster time*, which orders writes and is kept by the feed, and their wall
/// clocks (docs/design/cluster.md#time).
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Handles a reading of the local wall clock. The driver calls this before each tick.
    pub fn handle_wall_clock(&mut self, now_ms: u64, wall_ms: u64) {
        self.wall_clocks.handle_reading(&self.links, now_ms, wall_ms);
    }

    /// Ensures that all of this node's future times are later than `stamp`.
    pub fn observe(&mut self, now_ms: u64, stamp: Stamp) {
        self.table.feed.observe(now_ms, stamp);
    }

    /// Advances the cluster time, unless another node has reported its own since startup. This is how a node that
    /// starts alone accounts for the time that it was off.
    pub fn advance_alone(&mut self, now_ms: u64, time: ClusterTime) {
        if !self.has_heard_time {
            self.table.feed.advance_alone(now_ms, time);
        }
    }

    /// Returns the wall-clock time. If the nodes do not agree, guesses the clock that is closest to `expected`, the
    /// time that this node would have if no clock had ever jumped.
    #[must_use]
    pub fn wall_time(&self, now_ms: u64, expected: SteadyTime) -> WallTime {
        self.wall_clocks.time(&self.links, now_ms, expected)
    }

    /// Returns the cluster time.
    #[must_use]
    pub const fn time(&self, now_ms: u64) -> ClusterTime {
        self.table.feed.time(now_ms)
    }

    fn times(&self, now_ms: u64) -> ClockReadings {
        ClockReadings { cluster_time: self.table.feed.time(now_ms), wall_ms: self.wall_clocks.own().at(now_ms).max(1) }
    }

    fn on_times(&mut self, now_ms: u64, from: NodeId, times: ClockReadings) {
        let Some(peer) = self.links.peers.get_mut(&from).filter(|_| times != ClockReadings::default()) else { return };
        peer.term_state.wall_clock = Some(WallClock::new(now_ms, times.wall_ms));
        peer.term_state.reported_time = times.cluster_time;
        if std::mem::replace(&mut self.has_heard_time, true) {
            return self.table.feed.advance(now_ms, times.cluster_time);
        }
        self.table.feed.learn_time(now_ms, times.cluster_time).iter().for_each(|row| self.notify_host(row));
    }
}

/// Connection and frame handling.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Handles a new connection. `seed` is the index of the configured address from [`MeshOutput::DialSeed`].
    /// `is_dialled` is true if this node opened the connection.
    pub fn handle_opened(&mut self, now_ms: u64, connection: ConnectionId, is_dialled: bool, seed: Option<usize>) {
        self.connections.open(now_ms, connection, seed);
        if is_dialled {
            let hello = self.hello(now_ms, false);
            self.links.output(MeshOutput::Send(connection, hello));
        }
    }

    /// Records that the transport has reached a node. On a saturated link, the hello that follows may never arrive.
    pub fn handle_handshake(&mut self, now_ms: u64, node: NodeId) {
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.term_state.openings.count = peer.term_state.openings.count.saturating_add(1);
            peer.term_state.openings.last_ms = now_ms;
        }
    }

    /// Handles received bytes; call this before handling the frames that they complete. The bytes are a sign of life,
    /// since on a slow link heartbeats wait behind a large message. A large number of them also shows that the peer can
    /// hear this node, because TCP stops sending without acknowledgments.
    pub fn handle_bytes(&mut self, now_ms: u64, connection: ConnectionId, bytes: usize) {
        self.connections.handle_bytes(&mut self.links, now_ms, connection, bytes);
    }

    /// Handles a closed connection. Frames that were sent on it may have been lost.
    pub fn handle_closed(&mut self, connection: ConnectionId) {
        let path = PeerPath::Direct(connection);
        let Some(origin) = self.connections.remove(connection) else { return };
        let Some(peer) = self.links.peers.get_mut(&origin.node) else {
            return;
        };
        if peer.term_state.receiving == Some(path) {
            peer.term_state.receiving = None;
        }
        if peer.sending == Some(path) {
            peer.sending = None;
            if let Some(other) = peer.term_state.receiving {
                self.switch_to(origin.node, other);
            }
        }
    }

    /// Handles a frame received on a connection.
    pub fn handle_frame(&mut self, now_ms: u64, connection: ConnectionId, frame: Frame<MeshValue<V>, C>) {
        let path = PeerPath::Direct(connection);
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
                    self.links.emit(MeshEvent::Copied(origin.node, connection));
                }
                // The dialing side needs to learn that it reached itself or a clone, and then closes the connection.
                let answer = if is_answer {
                    MeshOutput::Close(connection)
                } else {
                    MeshOutput::Send(connection, self.hello(now_ms, true))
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

    /// Handles a connection's messages that no longer need to wait. The driver calls this in response to
    /// [`MeshOutput::Resume`].
    pub fn resume(&mut self, now_ms: u64, connection: ConnectionId) {
        while let Some((sender, frame)) = self.connections.take_ready(&self.links, &self.table, connection) {
            self.on_frame(now_ms, PeerPath::Direct(connection), sender, frame);
        }
    }

    fn hello(&self, now_ms: u64, is_answer: bool) -> Frame<MeshValue<V>, C> {
        Frame::Hello {
            origin: self.origin,
            known: self.table.feed.known().clone(),
            is_answer,
            times: self.times(now_ms),
        }
    }

    /// Returns true if a hello comes from a different process than the one known for this node, and should not replace
    /// it.
    ///
    /// The known process keeps its place as long as it is heard from, because the other may be running on a copy of its
    /// disk. A lower term does not by itself prove that a process is older, because a node with a read-only or restored
    /// disk does not remember its last term. Such a node proves that it is the newer one by connecting after the known
    /// process has gone silent.
    fn is_rival(&self, now_ms: u64, path: PeerPath, origin: Origin) -> bool {
        let Some(peer) = self.links.peers.get(&origin.node).filter(|peer| origin.term != peer.term_state.term) else {
            return false;
        };
        if peer.copy_term == Some(origin.term) {
            return now_ms < peer.heard_ms + COPY_TAKEOVER_MS;
        }
        if origin.term > peer.term_state.term {
            return peer.term_state.receiving.is_some() && now_ms <= peer.heard_ms + SILENT_MS;
        }
        let has_outlived = match path {
            PeerPath::Direct(id) => {
                self.connections.get(id).is_some_and(|connection| connection.opened_ms > peer.heard_ms + SILENT_MS)
            }
            // There is no way to know how long a frame waited at the relay.
            PeerPath::Relay(_) => now_ms >= peer.heard_ms + LOST_MS,
        };
        !has_outlived
    }

    /// Detects two processes for one node that both keep running. An older process would have gone silent.
    fn on_rival(&mut self, now_ms: u64, path: PeerPath, origin: Origin, times: ClockReadings) {
        let (PeerPath::Direct(connection), Some(peer)) = (path, self.links.peers.get_mut(&origin.node)) else { return };
        let since = self.table.feed.time(now_ms).max(times.cluster_time);
        let first_hello = RivalProcess { term: origin.term, since_ms: now_ms, since };
        let rival = peer.term_state.rival.filter(|rival| rival.term == origin.term).unwrap_or(first_hello);
        peer.term_state.rival = Some(rival);
        // A slow link can keep delivering a dead process's frames for a long time, but they carry old timestamps.
        let is_still_alive =
            peer.heard_ms > rival.since_ms + LOST_MS && peer.term_state.reported_time > rival.since.plus_ms(LOST_MS);
        if is_still_alive {
            peer.copy_term = Some(origin.term);
        }
        if peer.copy_term == Some(origin.term) {
            self.links.emit(MeshEvent::Copied(origin.node, connection));
        }
    }

    fn on_hello(
        &mut self,
        now_ms: u64,
        path: PeerPath,
        origin: Origin,
        known: FeedDigest,
        is_answer: bool,
        times: ClockReadings,
    ) {
        let node = origin.node;
        self.add_peer(now_ms, node);
        self.links.probe_soon(node); // the peer has had a reason to dial
        if self.is_rival(now_ms, path, origin) {
            return self.on_rival(now_ms, path, origin, times);
        }
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let is_new_term = origin.term != peer.term_state.term;
        if is_new_term {
            peer.term_state = PeerTerm { term: origin.term, ..PeerTerm::default() };
            peer.copy_term.take_if(|term| *term == origin.term);
            self.has_member_change = true;
        }
        peer.term_state.rows.digest = known;
        let is_needed = is_new_term || peer.needs(now_ms, path);
        peer.term_state.traffic.is_congested |=
            is_needed && peer.sending.is_some() && peer.term_state.traffic.is_busy(now_ms);
        peer.record_activity(now_ms);
        // An unsolicited hello does not prove that the peer can hear this node. It is counted once, so that both ends
        // of a new connection become steady together, but no more, since a peer whose responses are being lost keeps
        // redialing.
        if is_answer || !std::mem::replace(&mut peer.term_state.heard.is_unproven, true) {
            peer.answered_ms = now_ms;
        }
        self.on_times(now_ms, node, times);
        if !is_answer {
            let hello = self.hello(now_ms, true);
            self.links.send_on(path, node, hello);
        }
        if is_needed {
            self.switch_to(node, path);
        }
        self.update_liveness(now_ms, node);
    }

    /// Switches all frames for a peer to a new path, starting with everything that the peer may be missing.
    fn switch_to(&mut self, node: NodeId, path: PeerPath) {
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let needs_flush = std::mem::take(&mut peer.term_state.needs_flush);
        let replaced = peer.sending.replace(path);
        peer.term_state.rows.is_comparing = false;
        peer.term_state.rows.merge = Merge::Rows(self.table.feed.written());
        let is_partial = peer.term_state.rows.is_partial;
        let difference = self.table.feed.difference(&peer.term_state.rows.digest);
        self.links.send_switch(node, replaced.filter(|_| needs_flush));
        self.table.confirm(&mut self.links, node);
        self.links.send(node, Frame::Difference(difference));
        if is_partial {
            // The request for the next part may have been lost along with the old path.
            self.table.compare_with(&mut self.links, node);
        }
        self.links.resend_unanswered(node);
    }

    fn on_frame(&mut self, now_ms: u64, path: PeerPath, origin: Origin, frame: Frame<MeshValue<V>, C>) {
        let node = origin.node;
        let Some(peer) = self.links.peers.get_mut(&node).filter(|peer| peer.term_state.term == origin.term) else {
            return;
        };
        let is_present_path = peer.term_state.receiving == Some(path);
        if is_present_path {
            peer.record_activity(now_ms);
        }
        match frame {
            Frame::Hello { .. } | Frame::Removed => {} // see `handle_frame`
            Frame::Switch(number) => self.on_switch(node, path, number),
            Frame::Flush(number) => self.links.send(node, Frame::Flushed(number)),
            Frame::Flushed(number) => self.links.on_flushed(node, number),
            Frame::Live(..) | Frame::Multicast(_) if peer.term_state.switches.record_live_message(path) => {
                multicast::on_live(&mut self.links, origin, frame);
            }
            Frame::Live(..) | Frame::Multicast(_) => self.links.emit(MeshEvent::Dropped(1)),
            _ if !is_present_path => {} // the peer has repeated on its present path whatever was not answered
            Frame::Beat { heard, misses, times, is_slow, is_reply } => {
                peer.term_state.responses.is_slow_at_peer = is_slow;
                peer.handle_beat(now_ms, heard);
                let missed_before = std::mem::replace(&mut peer.term_state.misses, misses.iter().copied().collect());
                for missed in misses.into_iter().filter(|peer_id| !missed_before.contains(peer_id)) {
                    self.links.probe_soon(missed);
                }
                self.on_times(now_ms, node, times);
                self.update_liveness(now_ms, node);
                if !is_reply && self.heartbeats.probe_interval_ms(&self.links, &self.table, node).is_some() {
                    let times = self.times(now_ms);
                    self.heartbeats.send_beat(&mut self.links, node, times, true);
                }
            }
            Frame::Relay { from, to, frame } => self.on_relay(now_ms, node, from, to, *frame),
            Frame::Rows(batch) => {
                if batch.rows.is_empty() {
                    peer.term_state.rows.is_comparing = false; // the peer repeats what may be lost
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
                peer.term_state.rows.digest = known;
                self.links.send(node, Frame::Difference(difference));
            }
            Frame::Knows(number) => {
                peer.term_state.rows.confirmed_by_peer = number.max(peer.term_state.rows.confirmed_by_peer);
                self.table.report_known_rows(&mut self.links);
            }
            Frame::Forward(forward) => self.links.on_forward(origin, forward),
            Frame::Answer { first, last, reply } => {
                for number in peer.outgoing.numbers(first, last) {
                    self.router.on_answer(&mut self.links, &self.table, node, number, &reply);
                }
            }
        }
    }

    fn on_switch(&mut self, node: NodeId, path: PeerPath, number: u64) {
        let Some(PeerState { term_state, .. }) = self.links.peers.get_mut(&node) else { return };
        if term_state.switches.record(number, path) {
            term_state.receiving = Some(path);
            term_state.rows.has_received_all = false; // a difference follows each switch
            term_state.rows.merge = Merge::Rows(self.table.feed.written());
            term_state.rows.is_comparing = false;
            self.links.resend_unanswered(node); // answers may be lost with the earlier path
        }
    }

    fn on_difference(&mut self, now_ms: u64, node: NodeId, difference: Difference<MeshValue<V>>) {
        if let Some(peer) = self.links.peers.get_mut(&node) {
            peer.term_state.rows.is_comparing = false;
            peer.term_state.rows.has_received_all = !difference.has_more;
            peer.term_state.rows.is_partial = difference.has_more;
        }
        let seen_before = self.table.feed.known().seen.clone();
        let merged = self.table.feed.apply(now_ms, difference);
        self.on_rows(now_ms, node, node, &merged);
        self.table.announce_difference(&mut self.links, now_ms, node, &seen_before, &merged);
        // A difference contains rows from all nodes.
        let has_unconfirmed_rows = |(writer, peer): &(&NodeId, &PeerState<C>)| {
            self.table.feed.seen_of(Origin { node: **writer, term: peer.term_state.term })
                > peer.term_state.rows.confirmed_to_peer
        };
        let writers: Vec<NodeId> =
            self.links.peers.iter().filter(has_unconfirmed_rows).map(|(writer, _)| *writer).collect();
        for writer in writers {
            self.table.confirm(&mut self.links, writer);
        }
    }

    /// Handles a frame relayed via `through`, or forwards it to its receiver.
    fn on_relay(&mut self, now_ms: u64, through: NodeId, from: Origin, to: Origin, frame: Frame<MeshValue<V>, C>) {
        if to.node != self.origin.node {
            // If the node is silent from here too, it has stalled. The hello would make it abandon a working path when
            // it wakes up.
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
                self.on_hello(now_ms, PeerPath::Relay(through), origin, known, is_answer, times);
            }
            Frame::Relay { .. } | Frame::Hello { .. } => {} // one node between two others is enough
            frame => self.on_frame(now_ms, PeerPath::Relay(through), from, frame),
        }
    }

    /// Applies changed rows and confirms them to their writer.
    fn on_rows(&mut self, now_ms: u64, from: NodeId, writer: NodeId, merged: &MergeResult<MeshValue<V>>) {
        merged.written.iter().for_each(|batch| self.table.broadcast(&mut self.links, batch));
        for row in &merged.changed {
            match row.key.first() {
                Some(&HOST) => self.notify_host(row),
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

    fn on_route(&mut self, now_ms: u64, row: &Row<MeshValue<V>>) {
        if let Some(node) = self.router.apply_route(&mut self.links, &mut self.table, now_ms, row) {
            // A node that was removed from the cluster may have subscribers before its member row is back.
            self.add_peer(now_ms, node);
        }
    }

    /// Notifies the host of a changed row, if it is one of the host's.
    fn notify_host(&mut self, row: &Row<MeshValue<V>>) {
        if let Some(key) = row.key.strip_prefix(&[HOST]) {
            let value = row.value.as_ref().and_then(MeshValue::as_host_value).cloned();
            self.links.emit(MeshEvent::Changed { key: key.into(), value });
        }
    }
}

/// Periodic work: heartbeats, presence, dialing and relays.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Runs any periodic work that is due. The driver calls this at [`next_deadline_ms`](Self::next_deadline_ms).
    pub fn handle_tick(&mut self, now_ms: u64) {
        if now_ms < self.next_tick_ms {
            return;
        }
        self.next_tick_ms = now_ms + MESH_TICK_MS;
        let times = if self.heartbeats.poll_times(now_ms) { self.times(now_ms) } else { ClockReadings::default() };
        let has_new_misses = self.heartbeats.update_misses(&self.links, now_ms);
        for node in self.links.peers.keys().copied().collect::<Vec<_>>() {
            self.update_liveness(now_ms, node);
            self.table.advance_merge(&mut self.links, node);
            let Some(peer) = self.links.peers.get_mut(&node) else {
                continue;
            };
            if peer.outgoing.bytes() >= BUSY_BYTES_MIN {
                peer.term_state.traffic.busy_until_ms = now_ms + LOST_MS;
            }
            peer.term_state.traffic.is_congested &= peer.term_state.traffic.is_busy(now_ms);
            if peer.steady_since_ms.is_some_and(|since_ms| now_ms >= since_ms + LOST_MS) {
                peer.term_state.openings.count = 0;
            }
            peer.measure_response_time(now_ms);
            peer.term_state.probes.is_wanted |= has_new_misses;
            if self.heartbeats.poll_beat(&mut self.links, &self.table, now_ms, node) {
                self.heartbeats.send_beat(&mut self.links, node, times, false);
            }
            self.dial_if_silent(now_ms, node);
        }
        self.has_merged |= self.has_heard_time && !self.rows().has_backlog();
        self.table.tick_gossip(&mut self.links, now_ms);
        self.dial_seeds(now_ms);
        self.links.tick_flushes();
        self.connections.close_unused(&mut self.links, now_ms);
        self.table.tick_exchange(&mut self.links, now_ms, self.heartbeats.is_wan());
    }

    /// Updates a peer's liveness and notifies the host of any change. A lost node's connections are closed, since
    /// frames would otherwise pile up in their buffers.
    fn update_liveness(&mut self, now_ms: u64, node: NodeId) {
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let liveness = peer.liveness_at(now_ms);
        if peer.liveness == PeerLiveness::Steady && liveness != PeerLiveness::Steady {
            peer.term_state.flapping.record_silence(now_ms);
        } else if peer.steady_since_ms.is_some_and(|since_ms| now_ms >= since_ms + UNSTEADY_MS) {
            peer.term_state.flapping.is_flapping = false;
        }
        let before = std::mem::replace(&mut peer.liveness, liveness);
        if before == liveness {
            return;
        }
        if (before, liveness) == (PeerLiveness::Quiet, PeerLiveness::Steady) {
            // Rows written during the silence may still be in transit, because heartbeats overtake them.
            peer.term_state.rows.merge = Merge::Rows(self.table.feed.written());
            peer.term_state.rows.is_resuming = true;
        }
        self.has_member_change = true;
        peer.steady_since_ms = (liveness == PeerLiveness::Steady).then_some(now_ms);
        if liveness == PeerLiveness::Lost && peer.term_state.has_left {
            return self.remove_peer(node);
        }
        if liveness == PeerLiveness::Lost {
            peer.sending = None;
            peer.term_state.receiving = None;
            self.connections.close_all_to(&mut self.links, node);
            self.table.catch_up_elsewhere(&mut self.links, node);
        }
        self.update_trees(node);
        if liveness != PeerLiveness::Steady {
            // Redirect before emitting the event, which ends the waits for this node, so that publishers wait for the
            // next member instead.
            self.router.redirect_all(&mut self.links, &self.table, node);
        }
        self.links.emit(MeshEvent::Presence(node, liveness));
        self.table.report_known_rows(&mut self.links);
    }

    /// Tries new paths to an unresponsive peer: a direct connection, and a relay through a node that can reach it.
    fn dial_if_silent(&mut self, now_ms: u64, node: NodeId) {
        let Some(peer) = self.links.peers.get_mut(&node) else {
            return;
        };
        let is_silent = peer.sending.is_none() || peer.is_silent(now_ms);
        if !is_silent && peer.sending.is_some_and(PeerPath::is_direct) {
            return;
        }
        let pause_ms = if peer.liveness == PeerLiveness::Lost || !is_silent { REDIAL_MS } else { MESH_TICK_MS };
        if now_ms < peer.dialled_ms + pause_ms * peer.backoff() {
            return;
        }
        peer.dialled_ms = now_ms;
        if peer.liveness == PeerLiveness::Lost {
            // Members of its share groups may have connected elsewhere.
            self.router.redirect_all(&mut self.links, &self.table, node);
        }
        self.links.output(MeshOutput::Dial(node));
        if !is_silent {
            return self.resend_over_relay(node);
        }
        let is_between = |(_, middle): &(&NodeId, &PeerState<C>)| {
            middle.is_direct(now_ms) && !middle.term_state.misses.contains(&node)
        };
        let middle = self.links.peers.iter().find(is_between).map(|(node, _)| *node);
        if let Some(middle) = middle {
            let hello = self.hello(now_ms, false);
            self.links.send_on(PeerPath::Relay(middle), node, hello);
        }
    }

    /// Resends what the relay may have lost. A peer that is missing rows notices from the number and requests them; a
    /// peer that has them all confirms again.
    fn resend_over_relay(&mut self, node: NodeId) {
        let nothing = Batch { origin: self.origin, after: self.rows().written(), rows: Vec::new() };
        self.links.send(node, Frame::Rows(nothing));
        self.links.resend_unanswered(node);
    }

    /// Dials the configured addresses whose nodes are unknown or lost.
    fn dial_seeds(&mut self, now_ms: u64) {
        if now_ms < self.next_seed_ms {
            return;
        }
        // Dial frequently at first, so that machines that are powered on together find each other before their first
        // clients connect.
        self.next_seed_ms = now_ms + if now_ms < self.started_ms + LOST_MS { MESH_TICK_MS } else { REDIAL_MS };
        // A node on a saturated link is dialed at its own addresses instead, with backoff.
        let is_found = |peer: &PeerState<C>| {
            peer.liveness != PeerLiveness::Lost
                || peer.backoff() > 1 && now_ms < peer.term_state.openings.last_ms + SEED_PAUSE_MS
        };
        let is_located = |node: &NodeId| *node == self.origin.node || self.links.peers.get(node).is_some_and(is_found);
        let missing = self.seeds.iter().enumerate().filter(|(_, node)| !node.as_ref().is_some_and(is_located));
        let missing: Vec<usize> = missing.map(|(seed, _)| seed).collect();
        for seed in missing {
            self.links.output(MeshOutput::DialSeed(seed));
        }
    }
}

/// Views.
impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Reads the replicated table and its synchronization state.
    #[must_use]
    pub const fn rows(&self) -> RowsView<'_, V, C> {
        RowsView { mesh: self }
    }

    /// Writes, saves and restores the rows of the replicated table.
    pub const fn rows_mut(&mut self) -> RowsViewMut<'_, V, C> {
        RowsViewMut { mesh: self }
    }

    /// Reads the state of the other nodes.
    #[must_use]
    pub const fn members(&self) -> MembersView<'_, V, C> {
        MembersView { mesh: self }
    }

    /// Adds, updates and removes members.
    pub const fn members_mut(&mut self) -> MembersViewMut<'_, V, C> {
        MembersViewMut { mesh: self }
    }

    /// Reads which other nodes have subscribers.
    #[must_use]
    pub const fn routes(&self) -> RoutesView<'_, V, C> {
        RoutesView { mesh: self }
    }

    /// Changes this node's subscriptions.
    pub const fn routes_mut(&mut self) -> RoutesViewMut<'_, V, C> {
        RoutesViewMut { mesh: self }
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

    fn meet(mesh: &mut Mesh<&'static str, ()>, node: u64, times: ClockReadings) {
        let origin = Origin { node: NodeId(node), term: 1 };
        let hello = Frame::Hello { origin, known: FeedDigest::default(), is_answer: true, times };
        mesh.handle_opened(0, ConnectionId(node), true, None);
        mesh.handle_frame(0, ConnectionId(node), hello);
    }

    #[test]
    fn wrong_clock_is_in_doubt_until_majority_agrees() {
        let right = ClockReadings { cluster_time: ClusterTime::from_ms(TODAY_MS), wall_ms: TODAY_MS };
        let mut mesh = node_with(NEXT_YEAR_MS);
        meet(&mut mesh, 2, right);
        mesh.handle_wall_clock(0, NEXT_YEAR_MS);
        assert_eq!(mesh.wall_time(0, SteadyTime::from_ms(TODAY_MS)), WallTime::InDoubt(TODAY_MS));
        meet(&mut mesh, 3, right);
        mesh.handle_wall_clock(0, NEXT_YEAR_MS);
        assert_eq!(mesh.wall_time(7, SteadyTime::from_ms(NEXT_YEAR_MS)), WallTime::Agreed(TODAY_MS + 7));
    }

    #[test]
    fn cluster_time_follows_peer_unless_out_of_range() {
        let mut mesh = node_with(TODAY_MS);
        meet(&mut mesh, 2, ClockReadings { cluster_time: ClusterTime::from_ms(TODAY_MS), wall_ms: 5 });
        meet(&mut mesh, 3, ClockReadings { cluster_time: ClusterTime::MAX, wall_ms: u64::MAX });
        assert_eq!(mesh.time(7), ClusterTime::from_ms(TODAY_MS + 7));
    }
}
