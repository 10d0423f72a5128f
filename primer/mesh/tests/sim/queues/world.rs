//! The simulated nodes of one queue, the links between them, and the checks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use primer_core::{queue::ReplicaRole, time::ClusterTime};
use primer_mesh::{
    copies::placement::{Candidate, ClusterView},
    id::NodeId,
    limits::PAGE_BYTES_MAX,
    message_id::{MessageId, new_writer},
    queue::{MessageLookup, QueueReplica, ReplicaSummary, wire::ReplicaUpdate},
};
use primer_random::Random;

use crate::seeds::ONLY;

const GROUPS: [&str; 3] = ["a", "b", "once"];
const COPIES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Faults {
    /// Nodes drain and resume.
    None,
    /// Nodes reject copies, and one node loses its disk or a record.
    OneLoss,
    /// Crashes, partitions and rejections.
    Many,
}

/// A bug deliberately injected into the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutant {
    DispatchesWithoutAgreement,
    MergeOnlyAdds,
    AcknowledgesAlone,
    TakesLossForDone,
    HidesRefusal,
    KeepsWriter,
    KeepsRounds,
    IgnoresToken,
    ForgetsToStoreToken,
    ConfirmsBeforeStoring,
}

/// A message and its number within the run.
type Message = (MessageId, u64);

struct Node {
    own: Candidate,
    view: ClusterView,
    replica: QueueReplica<u64>,
    queue: BTreeMap<u64, Message>,
    disk: (BTreeMap<u64, Message>, ReplicaSummary),
    side: u64,
}

impl Node {
    fn store(&mut self) {
        self.disk = (self.queue.clone(), self.replica.summary().clone());
    }

    /// Removes the messages that all groups have finished.
    fn tidy(&mut self) {
        self.queue.retain(|position, (message_id, _)| {
            let is_done = GROUPS.iter().all(|group| self.replica.inspect().is_done(*message_id, Some(group)));
            if is_done {
                self.replica.remove(*position);
                self.replica.finish(*message_id, None);
            }
            !is_done
        });
    }
}

/// The sender and its writer, the update, and the copies.
type Packet = ((NodeId, u64), ReplicaUpdate, Vec<Message>);

pub(super) struct World {
    seed: u64,
    faults: Faults,
    mutant: Option<Mutant>,
    random: Random,
    now_ms: u64,
    /// Counter used to number messages, positions and writers.
    last: u64,
    nodes: Vec<Node>,
    links: BTreeMap<(usize, usize), VecDeque<Packet>>,
    delivered: [Vec<Message>; 3],
    has_lost: bool,
    waiting: BTreeSet<u64>,
    pub(super) acknowledged: BTreeSet<u64>,
    pub(super) injected: u64,
    /// Number of surplus copies that nodes have dropped.
    pub(super) given_away: usize,
}

impl World {
    pub(super) fn run(seed: u64, faults: Faults, mutant: Option<Mutant>) -> Self {
        let mut world = Self {
            seed,
            faults,
            mutant,
            random: Random::new(seed),
            now_ms: 1,
            last: 100,
            nodes: Vec::new(),
            links: BTreeMap::new(),
            delivered: Default::default(),
            has_lost: false,
            waiting: BTreeSet::new(),
            acknowledged: BTreeSet::new(),
            injected: 0,
            given_away: 0,
        };
        for at in 0..2 + world.random.index(4) {
            let node = world.new_node();
            world.nodes.push(node);
            world.start(at);
        }
        world.settle();
        (0..300).for_each(|_| world.step());
        world.nodes.iter_mut().for_each(|node| (node.side, node.own.is_draining) = (0, false));
        world.settle();
        world.check_replicas();
        for at in 0..world.nodes.len() {
            (0..GROUPS.len()).for_each(|group| while world.dispatch(at, group) {});
        }
        world.settle();
        world.check_deliveries();
        world
    }

    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    fn number(&mut self) -> u64 {
        self.last += 2;
        self.last
    }

    fn writer(&mut self, node: NodeId) -> u64 {
        new_writer(ClusterTime::from_ms(self.number() << 10), node, 0)
    }

    fn new_node(&mut self) -> Node {
        let node = NodeId(self.random.below(u64::MAX));
        let own = Candidate { node, zone: self.random.below(2).to_string(), ..Candidate::default() };
        Node {
            own,
            view: ClusterView { own: node, copies: 1, ..ClusterView::default() },
            replica: QueueReplica::new(self.writer(node)),
            queue: BTreeMap::new(),
            disk: Default::default(),
            side: 0,
        }
    }

    /// Starts a process from its disk. Packets for the previous process may still arrive.
    fn start(&mut self, at: usize) {
        let new_writer = self.writer(self.nodes[at].own.node);
        let writer =
            if self.is(Mutant::KeepsWriter) { self.nodes[at].replica.next_message_id().writer } else { new_writer };
        self.links.retain(|(from, _), _| *from != at);
        let node = &mut self.nodes[at];
        node.replica.waiters().take_all().for_each(|number| assert!(self.waiting.remove(&number)));
        node.replica = QueueReplica::new(writer);
        node.queue = node.disk.0.clone();
        node.queue.iter().for_each(|(position, (message_id, _))| node.replica.insert(*position, *message_id));
        node.replica.merge(&node.disk.1);
        GROUPS.iter().for_each(|name| node.replica.add_group(ClusterTime::from_ms(self.now_ms), name, Vec::new()));
        node.own.term += 1;
        node.view.nodes.clear();
        self.update_view(at);
    }

    fn update_view(&mut self, at: usize) {
        let nodes: Vec<Candidate> =
            self.nodes.iter().filter(|peer| peer.side == self.nodes[at].side).map(|peer| peer.own.clone()).collect();
        let keeps_rounds = self.is(Mutant::KeepsRounds);
        let node = &mut self.nodes[at];
        let before = std::mem::replace(&mut node.view.nodes, nodes);
        if before != node.view.nodes && !(keeps_rounds && before.len() > 1) {
            node.replica.place(self.now_ms, &node.view, "q", COPIES);
        }
    }

    fn step(&mut self) {
        let at = self.random.index(self.nodes.len());
        let other = self.random.index(self.nodes.len());
        self.now_ms += self.random.below(if self.faults == Faults::Many { 150 } else { 8 });
        match self.random.below(25) {
            0..2 => self.publish(at),
            2..6 => {
                let group = self.random.index(GROUPS.len());
                self.dispatch(at, group);
            }
            6..8 => self.update_view(at),
            8 => self.fail(at),
            9..14 => self.turn(at),
            _ => {
                let is_full = self.faults != Faults::None && self.random.one_in(20);
                while self.receive(other, at, is_full) && !self.random.one_in(3) {}
            }
        }
    }

    fn fail(&mut self, at: usize) {
        self.injected += 1;
        match (self.faults, self.random.below(4)) {
            (Faults::Many, 0) => self.start(at),
            (Faults::Many, 1 | 2) => self.nodes[at].side = self.random.below(2),
            (Faults::OneLoss, 0) if !self.has_lost => {
                self.has_lost = true;
                let Node { own, view, .. } = self.new_node();
                let is_done = self.is(Mutant::TakesLossForDone);
                let node = &mut self.nodes[at];
                let mut acknowledged = node
                    .queue
                    .extract_if(.., |_, (_, number)| self.seed.is_multiple_of(2) && self.acknowledged.contains(number));
                if let Some(message_id) = acknowledged.next().and_then(|(position, _)| node.replica.remove(position)) {
                    return if is_done {
                        node.replica.finish(message_id, None);
                    } else {
                        node.replica.lose(self.now_ms, message_id);
                    };
                }
                node.own = own;
                node.view = view;
                node.disk = Default::default();
                self.links.retain(|(_, to), _| *to != at);
                self.start(at);
            }
            _ => self.nodes[at].own.is_draining ^= true,
        }
    }

    fn publish(&mut self, at: usize) {
        let number = self.number();
        let node = &mut self.nodes[at];
        node.queue.insert(number, (node.replica.next_message_id(), number));
        node.replica.insert(number, node.replica.next_message_id());
        node.replica.waiters().await_copies(number);
        node.store();
        self.waiting.insert(number);
    }

    fn dispatch(&mut self, at: usize, group: usize) -> bool {
        let node = &self.nodes[at];
        let name = GROUPS[group];
        let may_dispatch = match node.replica.role(self.now_ms, node.view.own) {
            ReplicaRole::Leader => true,
            ReplicaRole::Successor => name != "once" || self.is(Mutant::IgnoresToken),
            ReplicaRole::Follower => {
                self.is(Mutant::DispatchesWithoutAgreement) && node.view.successor("q") == Some(node.view.own)
            }
        };
        let node = &mut self.nodes[at];
        let Some(&message) = node
            .queue
            .values()
            .find(|(message_id, _)| may_dispatch && !node.replica.inspect().is_done(*message_id, Some(name)))
        else {
            return false;
        };
        node.replica.finish(message.0, Some(name));
        node.tidy();
        if name == "once" {
            node.store();
        }
        self.delivered[group].push(message);
        true
    }

    fn turn(&mut self, at: usize) {
        let all: Vec<NodeId> = self.nodes.iter().map(|peer| peer.view.own).collect();
        let copies = if self.is(Mutant::AcknowledgesAlone) { 1 } else { COPIES };
        let stores = !self.is(Mutant::ForgetsToStoreToken);
        let node = &mut self.nodes[at];
        node.replica.elect(self.now_ms, &node.view, "q", false);
        if node.replica.pass_token(self.now_ms, &node.view, |token_holder| !all.contains(&token_holder)) && stores {
            node.store();
        }
        let surplus: Vec<u64> = node.replica.take_surplus(self.now_ms, false).numbers().collect();
        self.give_away(at, &surplus);
        let node = &mut self.nodes[at];
        while let Some((number, is_under_replicated)) =
            node.replica.waiters().take_settled(self.now_ms, &node.view, copies, self.seed.is_multiple_of(3))
        {
            self.waiting.remove(&number);
            self.acknowledged.extend((!is_under_replicated || self.faults != Faults::OneLoss).then_some(number));
        }
        for (to, id) in all.into_iter().enumerate() {
            let mut copies = Vec::new();
            let update = node.replica.poll_update(self.now_ms, id, |position, _| {
                copies.push(node.queue[&position]);
                MessageLookup::Sent(PAGE_BYTES_MAX / 2)
            });
            self.links
                .entry((at, to))
                .or_default()
                .extend(update.map(|update| ((node.view.own, node.replica.next_message_id().writer), update, copies)));
        }
    }

    /// Drops surplus copies, checking that each one is on enough other nodes' disks.
    fn give_away(&mut self, at: usize, surplus: &[u64]) {
        for position in surplus {
            let message = self.nodes[at].queue.remove(position).expect("the node holds the surplus copy");
            self.nodes[at].store();
            self.given_away += 1;
            let copies = self.nodes.iter().filter(|node| node.disk.0.values().any(|stored| *stored == message)).count();
            let is_done = self.nodes.iter().any(|node| node.disk.1.done.contains(message.0));
            assert!(
                copies >= COPIES || is_done || self.has_lost,
                "seed {}: {message:?} has {copies} copies",
                self.seed
            );
        }
    }

    fn receive(&mut self, from: usize, to: usize, is_full: bool) -> bool {
        let link = self.links.get_mut(&(from, to)).filter(|_| self.nodes[from].side == self.nodes[to].side);
        let Some((sender, mut update, copies)) = link.and_then(VecDeque::pop_front) else { return false };
        if ONLY.is_some() {
            println!("{} ms, {from} to {to}: {update:?} {copies:?}", self.now_ms);
        }
        if self.is(Mutant::MergeOnlyAdds) {
            update.summary = update.summary.header();
        }
        let accepts_copies =
            self.nodes[to].replica.handle_update(self.now_ms, sender.0, sender.1, &update).accepts_copies;
        if is_full && !copies.is_empty() && !self.is(Mutant::HidesRefusal) {
            self.nodes[to].replica.refuse(self.now_ms);
        }
        for message in copies.into_iter().filter(|_| accepts_copies && !is_full) {
            let position = self.number();
            let node = &mut self.nodes[to];
            if !node.replica.inspect().has_seen(message.0) {
                node.replica.insert(position, message.0);
                node.queue.insert(position, message);
            }
        }
        self.nodes[to].tidy();
        if update.wants_stored && !self.is(Mutant::ConfirmsBeforeStoring) {
            self.nodes[to].store();
        }
        true
    }

    /// Runs without faults until no node has anything to do.
    fn settle(&mut self) {
        let count = self.nodes.len();
        (0..count).for_each(|at| self.update_view(at));
        for _ in 0..200 {
            (0..count).for_each(|at| self.turn(at));
            let is_silent = self.links.values().all(VecDeque::is_empty);
            self.now_ms += if is_silent { 500 } else { 1 };
            (0..count * count).for_each(|link| while self.receive(link / count, link % count, false) {});
            for node in &mut self.nodes {
                if node.replica.take_unstored().is_some() {
                    node.store();
                }
            }
            if is_silent && self.nodes.iter().all(|node| node.replica.is_idle()) {
                return;
            }
        }
        panic!("seed {}: the nodes did not settle", self.seed);
    }

    fn check_replicas(&self) {
        let seed = self.seed;
        let content = |node: &Node| node.queue.values().copied().collect::<BTreeSet<_>>();
        let all: BTreeSet<Message> = self.nodes.iter().flat_map(content).collect();
        let is_holder = |node: &&Node| node.replica.inspect().is_holder(node.own.node);
        assert_eq!(self.nodes.iter().filter(is_holder).count(), COPIES, "seed {seed}: number of holders");
        for node in &self.nodes {
            assert_eq!(node.replica.summary(), self.nodes[0].replica.summary(), "seed {seed}: summaries differ");
            if is_holder(&node) {
                assert_eq!(content(node), all, "seed {seed}: a holder is missing a message");
            } else {
                assert!(
                    content(node).iter().all(|(message_id, _)| message_id.is_from_node(node.own.node)),
                    "seed {seed}: a non-holder kept surplus messages"
                );
            }
            assert!(!node.replica.inspect().is_behind(), "seed {seed}: a replica is lagging");
        }
        let roles = self.nodes.iter().map(|node| node.replica.role(self.now_ms, node.view.own));
        assert!(
            roles.filter(|role| *role != ReplicaRole::Follower).eq([ReplicaRole::Leader]),
            "seed {seed}: expected exactly one leader"
        );
        assert!(self.waiting.is_empty(), "seed {seed}: a publisher is still waiting");
    }

    fn check_deliveries(&self) {
        let seed = self.seed;
        assert!(
            self.nodes.iter().all(|node| node.queue.is_empty()),
            "seed {seed}: a completed message is still queued"
        );
        for (name, delivered) in GROUPS.iter().zip(&self.delivered) {
            let numbers: BTreeSet<u64> = delivered.iter().map(|(_, number)| *number).collect();
            assert!(self.acknowledged.is_subset(&numbers), "seed {seed}: {name} lost a message");
            if self.faults == Faults::None || *name == "once" && self.faults == Faults::Many {
                assert_eq!(numbers.len(), delivered.len(), "seed {seed}: {name} received a duplicate message");
            }
            let mut last = BTreeMap::new();
            for (message_id, _) in delivered.iter().filter(|_| !self.has_lost) {
                let last = last.entry(message_id.writer).or_insert(0);
                assert!(message_id.number <= *last + 1, "seed {seed}: {name} received {message_id:?} too early");
                *last = message_id.number.max(*last);
            }
        }
    }
}
