//! The network between the nodes: connections that behave like TCP, and links that can be cut in one direction.
//!
//! Frames on a connection arrive in order. They are held while their direction is cut, and are delayed after the cut
//! ends, because TCP retransmits lost packets at increasing intervals. Closing a connection drops any frames in flight.
//!
//! Each end of a connection has its own number: twice the connection number for the node that opened it, and that plus
//! one for the other node.

use std::collections::{BTreeMap, VecDeque};

use primer_mesh::link::{frame::Frame, mesh::MeshValue};
use primer_random::Random;

use crate::clients::{Message, Number};

pub(crate) type Wire = Frame<MeshValue<Number>, Message>;

/// One direction of a connection.
#[derive(Debug, Default)]
struct Direction {
    frames: VecDeque<(u64, Wire)>,
    /// After a cut, nothing arrives before this time.
    stalled_until_ms: u64,
}

/// A connection between two nodes, opened by `ends.0`.
#[derive(Debug)]
struct Connection {
    ends: (usize, usize),
    directions: [Direction; 2],
    /// True if one end's node crashed without notifying the other.
    is_dead: bool,
}

#[derive(Debug)]
pub(crate) struct Network {
    connections: BTreeMap<u64, Connection>,
    next: u64,
    /// `cut[from][to]` is true while nothing gets from one node to the other.
    cut: Vec<Vec<bool>>,
    latency_ms: u64,
}

impl Network {
    pub(crate) fn new(nodes: usize, latency_ms: u64) -> Self {
        Self { connections: BTreeMap::new(), next: 0, cut: vec![vec![false; nodes]; nodes], latency_ms }
    }

    /// Opens a connection, unless either direction is cut. Returns `from`'s end.
    pub(crate) fn dial(&mut self, from: usize, to: usize) -> Option<u64> {
        if self.cut[from][to] || self.cut[to][from] {
            return None;
        }
        self.next += 1;
        self.connections
            .insert(self.next, Connection { ends: (from, to), directions: Default::default(), is_dead: false });
        Some(self.next * 2)
    }

    /// Sends a frame from one end of a connection to the other.
    pub(crate) fn send(&mut self, now_ms: u64, random: &mut Random, end: u64, frame: Wire) {
        let Some(connection) = self.connections.get_mut(&(end / 2)).filter(|connection| !connection.is_dead) else {
            return;
        };
        let direction = &mut connection.directions[usize::from(end % 2 == 1)];
        let last_ms = direction.frames.back().map_or(0, |(at_ms, _)| *at_ms);
        let at_ms = (now_ms + 1 + random.below(self.latency_ms * 2)).max(last_ms);
        direction.frames.push_back((at_ms, frame));
    }

    /// Returns the frames that arrive now at nodes that are awake, each with its receiver and the receiver's end of the
    /// connection.
    pub(crate) fn arriving(&mut self, now_ms: u64, is_awake: impl Fn(usize) -> bool) -> Vec<(usize, u64, Wire)> {
        let mut arriving = Vec::new();
        for (id, connection) in &mut self.connections {
            let (one, other) = connection.ends;
            let places = [(one, other, id * 2 + 1), (other, one, id * 2)];
            for (direction, (from, to, end)) in connection.directions.iter_mut().zip(places) {
                while !self.cut[from][to]
                    && is_awake(to)
                    && direction.stalled_until_ms <= now_ms
                    && direction.frames.front().is_some_and(|(at_ms, _)| *at_ms <= now_ms)
                {
                    let (_, frame) = direction.frames.pop_front().unwrap();
                    arriving.push((to, end, frame));
                }
            }
        }
        arriving
    }

    /// Returns the node at the other end of a connection.
    pub(crate) fn other_end(&self, end: u64) -> usize {
        let ends = self.connections.get(&(end / 2)).map_or((0, 0), |connection| connection.ends);
        if end.is_multiple_of(2) { ends.1 } else { ends.0 }
    }

    pub(crate) fn is_open(&self, end: u64) -> bool {
        self.connections.contains_key(&(end / 2))
    }

    /// Returns the time of the next arrival, assuming that no direction is cut.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        let directions = self.connections.values().flat_map(|connection| &connection.directions);
        directions.filter_map(|direction| Some(direction.frames.front()?.0.max(direction.stalled_until_ms))).min()
    }

    /// Cuts a node's power. Its connections die without the other nodes being notified.
    pub(crate) fn kill(&mut self, node: usize) {
        for connection in self.connections.values_mut() {
            if connection.ends.0 == node || connection.ends.1 == node {
                connection.is_dead = true;
                connection.directions = Default::default();
            }
        }
    }

    /// Closes a connection. Returns its two nodes and their ends.
    pub(crate) fn close(&mut self, end: u64) -> Vec<(usize, u64)> {
        let id = end / 2;
        let ended = self.connections.remove(&id).map(|connection| connection.ends);
        ended.into_iter().flat_map(|(opener, other)| [(opener, id * 2), (other, id * 2 + 1)]).collect()
    }

    /// Returns the number of working connections.
    pub(crate) fn len(&self) -> usize {
        self.connections.values().filter(|connection| !connection.is_dead).count()
    }

    /// Returns one end of each of a node's connections.
    pub(crate) fn of(&self, node: usize) -> Vec<u64> {
        let involves_node = |connection: &Connection| connection.ends.0 == node || connection.ends.1 == node;
        self.connections.iter().filter(|(_, connection)| involves_node(connection)).map(|(id, _)| id * 2).collect()
    }

    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cut[from][to] = true;
    }

    /// Heals all cuts. Connections that were cut stay silent for a while.
    pub(crate) fn heal(&mut self, now_ms: u64, random: &mut Random) {
        for connection in self.connections.values_mut() {
            let (one, other) = connection.ends;
            for (direction, (from, to)) in connection.directions.iter_mut().zip([(one, other), (other, one)]) {
                if self.cut[from][to] {
                    direction.stalled_until_ms = now_ms + random.below(2_000);
                }
            }
        }
        self.cut.iter_mut().flatten().for_each(|cut| *cut = false);
    }
}
