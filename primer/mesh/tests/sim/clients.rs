//! The simulated nodes' clients: what they publish, what they subscribe to, and what they must receive.

use std::collections::{BTreeMap, BTreeSet};

use primer_mesh::{link::wire::FrameContent, table::RowValue};

use crate::world::World;

pub(crate) const TOPICS: [&str; 4] = ["a/b", "a/c", "b/b", "$x/y"];
const FILTERS: [&str; 7] = ["a/b", "a/+", "#", "+/b", "$x/#", "b/b", GROUP];

/// A shared subscription with a one-level filter.
pub(crate) const GROUP: &str = "$share/g/#";

/// A client message, identified by the node it was published on and its number there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Message {
    pub(crate) from: usize,
    pub(crate) number: u64,
    pub(crate) needs_answer: bool,
}

/// A node's subscriptions, by filter.
pub(crate) type Subscriptions = BTreeMap<&'static str, Subscription>;

#[derive(Debug)]
pub(crate) struct Subscription {
    /// Number of the row that the other nodes must know.
    pub(crate) number: u64,
    /// The nodes that were steady at the time of the SUBACK. Anything published on them from then on must arrive.
    pub(crate) acked_with: Option<BTreeSet<usize>>,
}

/// Some runs send messages over the wire in this encoding.
impl FrameContent for Message {
    fn encode(&self, _now_ms: u64, out: &mut Vec<u8>) {
        out.extend([self.from as u8, u8::from(self.needs_answer)]);
        out.extend(self.number.to_le_bytes());
    }

    fn decode(_now_ms: u64, bytes: &[u8]) -> Option<Self> {
        let ([from, needs_answer], number) = bytes.split_first_chunk()?;
        let number = u64::from_le_bytes(number.try_into().ok()?);
        Some(Self { from: usize::from(*from), number, needs_answer: *needs_answer == 1 })
    }
}

/// A host value that is replicated to all nodes. For a member, it is the zone number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Number(pub(crate) u64);

impl RowValue for Number {
    fn bytes(&self) -> usize {
        8
    }

    fn gossip_zone(&self) -> Option<&str> {
        "abcdefghij".get(self.0 as usize..=self.0 as usize)
    }
}

impl FrameContent for Number {
    fn encode(&self, _now_ms: u64, out: &mut Vec<u8>) {
        out.extend(self.0.to_le_bytes());
    }

    fn decode(_now_ms: u64, bytes: &[u8]) -> Option<Self> {
        Some(Self(u64::from_le_bytes(bytes.try_into().ok()?)))
    }
}

/// The messages that must reach each node's subscribers, and those that have.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    due: BTreeSet<(usize, Message)>,
    /// Messages that must reach a share group member on any node.
    due_to_group: BTreeSet<Message>,
    arrived: BTreeMap<(usize, Message), u32>,
    /// The last message that each node received from each other node.
    last: BTreeMap<(usize, usize, bool), u64>,
}

impl Ledger {
    pub(crate) fn expect(&mut self, at: usize, message: Message) {
        self.due.insert((at, message));
    }

    pub(crate) fn expect_at_group(&mut self, message: Message) {
        self.due_to_group.insert(message);
    }

    /// Records an arrival at a share group member. After a node is lost, another one may receive the message too.
    pub(crate) fn arrive_at_group(&mut self, message: Message) {
        self.due_to_group.remove(&message);
    }

    /// Stops expecting messages for a share group that may no longer have any members.
    pub(crate) fn end_group(&mut self) {
        self.due_to_group.clear();
    }

    /// Records an arrival, and checks that each publisher's messages arrive in order and only once.
    pub(crate) fn arrive(&mut self, at: usize, message: Message) {
        let times = self.arrived.entry((at, message)).or_insert(0);
        *times += 1;
        assert_eq!(*times, 1, "{message:?} reached node {at} twice");
        let last = self.last.entry((message.from, at, message.needs_answer)).or_insert(0);
        assert!(*last < message.number, "{message:?} reached node {at} after number {last}");
        *last = message.number;
    }

    /// Clears a crashed node's state. Its clients are gone, and messages may reach it again.
    pub(crate) fn crash(&mut self, node: usize) {
        self.due.retain(|(at, message)| *at != node && message.from != node);
        self.arrived.retain(|(at, _), _| *at != node);
        self.last.retain(|(_, at, _), _| *at != node);
    }

    /// Stops expecting messages for a node that was removed from the cluster.
    pub(crate) fn forget(&mut self, node: usize) {
        self.due.retain(|(at, _)| *at != node);
        self.end_group();
    }

    /// Returns the messages that have not arrived.
    pub(crate) fn missing(&self) -> Vec<(usize, Message)> {
        let for_group = self.due_to_group.iter().map(|message| (usize::MAX, *message));
        self.due.iter().filter(|due| !self.arrived.contains_key(due)).copied().chain(for_group).collect()
    }
}

impl World {
    /// Randomly subscribes, unsubscribes, writes a value or publishes on a node.
    pub(crate) fn act(&mut self, node: usize) {
        let now_ms = self.now_of(node);
        if !self.random.one_in(12) || !self.is_awake(node) || !self.nodes[node].mesh.is_ready(now_ms) {
            return;
        }
        match self.random.below(8) {
            0 => {
                let filter = FILTERS[self.random.index(FILTERS.len())];
                let node = &mut self.nodes[node];
                if !node.subscriptions.contains_key(filter) {
                    let number = node.mesh.routes_mut().subscribe(now_ms, filter);
                    node.subscriptions.insert(filter, Subscription { number, acked_with: None });
                }
            }
            1 => {
                let filter = FILTERS[self.random.index(FILTERS.len())];
                if self.nodes[node]
                    .subscriptions
                    .get(filter)
                    .is_some_and(|subscription| subscription.acked_with.is_some())
                {
                    // The client may still receive messages that are in flight, but does not have to.
                    self.nodes[node].subscriptions.remove(filter);
                    self.nodes[node].mesh.routes_mut().unsubscribe(now_ms, filter);
                    if filter == GROUP {
                        self.ledger.end_group();
                    }
                }
            }
            2 => {
                let key = [self.random.below(4) as u8];
                let value = self.random.below(1_000);
                let mesh = &mut self.nodes[node].mesh;
                let _number = if value < 300 {
                    mesh.rows_mut().delete(now_ms, &key)
                } else {
                    mesh.rows_mut().write(now_ms, &key, Number(value))
                };
            }
            _ => {
                let topic = TOPICS[self.random.index(TOPICS.len())];
                let needs_answer = !self.random.one_in(3);
                self.publish(node, topic, needs_answer);
            }
        }
    }
}
