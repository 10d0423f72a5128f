//! One session on 2 to 5 nodes, with a publisher on each node and a client that hops between them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use primer_mesh::{
    copies::{placement::Candidate, redundancy::UnderReplicated},
    id::NodeId,
    message_id::MessageId,
};
use primer_random::Random;
use primer_sessions::{DeliveryPath, ReplicaReport, ReportPurpose, admission::AddressedMessage};

use super::node::{Content, Node, Stored};

/// A bug injected into the host, which the checks must catch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mutant {
    AcknowledgesBeforeFollower,
    AcknowledgesBeforeDisk,
    NeverStandsIn,
    KeepsWriterOverRestart,
    SendsInOrderOfQueue,
    ServesWithoutAsking,
    MergeOnlyAdds,
    TakesLossForDone,
    KeepsHoldersInNewView,
    IgnoresRestarts,
    DropsCopyEarly,
    IgnoresPlacement,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Faults {
    None,
    /// One node loses its disk or one message, in a cluster that was healthy until then.
    OneLoss,
    /// Any number of crashes and partitions. Disks lose unsynced data.
    Many,
    /// The same while the client is offline. It must then receive each writer's messages in order.
    ManyWhileAway,
}

impl Faults {
    const fn are_many(self) -> bool {
        matches!(self, Self::Many | Self::ManyWhileAway)
    }
}

#[derive(Debug)]
enum Frame {
    Copy { message: (MessageId, Content), path: DeliveryPath, is_first: bool, placement: u32 },
    Held(Content),
    Report(ReplicaReport),
    Claim((u64, usize)),
    Claimed(u64),
}

#[derive(Debug)]
pub(super) struct World {
    seed: u64,
    random: Random,
    faults: Faults,
    mutant: Option<Mutant>,
    now_ms: u64,
    /// Counter used to number messages, writers, claims and terms.
    counter: u64,
    nodes: Vec<Node>,
    links: BTreeMap<(usize, usize), VecDeque<Frame>>,
    cut: BTreeSet<(usize, usize)>,
    /// Unanswered copies, keyed by message and holder. The flag is true for the first holder.
    unanswered: BTreeMap<(Content, usize), (MessageId, bool)>,
    /// The client's node, and the nodes that have not answered its claim.
    client: Option<(usize, BTreeSet<usize>)>,
    is_served: bool,
    message_ids: BTreeSet<MessageId>,
    writers: BTreeMap<Content, u64>,
    pub(super) acknowledged: BTreeSet<Content>,
    pub(super) delivered: Vec<Content>,
    pub(super) injected: u64,
}

impl World {
    pub(super) fn run(seed: u64, faults: Faults, mutant: Option<Mutant>) -> Self {
        let mut random = Random::new(seed);
        let nodes = (0..2 + random.index(4)).map(|at| Node::start(at, at as u64, (0, 0), Stored::default())).collect();
        let mut world = Self {
            seed,
            random,
            faults,
            mutant,
            now_ms: 0,
            counter: 10,
            nodes,
            links: BTreeMap::new(),
            cut: BTreeSet::new(),
            unanswered: BTreeMap::new(),
            client: None,
            is_served: false,
            message_ids: BTreeSet::new(),
            writers: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            delivered: Vec::new(),
            injected: 0,
        };
        world.refresh_all_views();
        (0..150).for_each(|_| world.step());
        world.check();
        world
    }

    fn step(&mut self) {
        self.now_ms += if self.faults.are_many() { self.random.below(60) } else { 2 };
        let at = self.random.index(self.nodes.len());
        let other = self.random.index(self.nodes.len());
        match self.random.below(30) {
            0..=2 if self.faults.are_many() => self.inject_random_fault(at, other),
            _ if !self.nodes[at].is_up => {}
            0 if self.faults == Faults::OneLoss && self.injected == 0 => self.lose(at),
            3 if self.client.is_none() || self.is_served || self.faults == Faults::ManyWhileAway => self.connect(at),
            4..=8 => self.publish(at),
            9..=11 if self.faults != Faults::ManyWhileAway => drop(self.consume()),
            12..=14 => self.poll(at),
            15 => self.nodes[at].sync(),
            16..=18 => self.update_view(at),
            _ => {
                for from in 0..self.nodes.len() {
                    while from != other && !self.random.one_in(4) && self.receive(from, at) {}
                }
            }
        }
    }

    fn check(&mut self) {
        let seed = self.seed;
        self.cut.clear();
        self.client = None;
        (0..self.nodes.len()).for_each(|at| {
            if !self.nodes[at].is_up {
                self.restart(at);
            }
        });
        self.refresh_all_views();
        self.settle();
        for holder in self.nodes[0].holders() {
            let queue = &self.nodes[holder.0 as usize].memory.queue;
            let is_present =
                |content: &Content| self.delivered.contains(content) || queue.values().any(|(_, held)| held == content);
            assert!(
                self.acknowledged.iter().all(is_present),
                "seed {seed}: node {holder} is missing an acknowledged message"
            );
        }
        let first = self.random.index(self.nodes.len());
        self.connect(first);
        self.settle();
        // Each gap that no node can fill requires a search.
        for _ in 0..20 {
            while self.consume() {}
            let is_empty = self.nodes[first].memory.queue.is_empty();
            self.settle();
            if is_empty {
                break;
            }
        }
        assert!(
            self.acknowledged.iter().all(|content| self.delivered.contains(content)),
            "seed {seed}: a message was lost"
        );
        assert!(
            self.nodes.iter().all(|node| node.memory.queue.is_empty()),
            "seed {seed}: a completed message is still queued"
        );
        if matches!(self.faults, Faults::None | Faults::ManyWhileAway) {
            let mut last_by_writer = BTreeMap::new();
            for content in &self.delivered {
                let last = last_by_writer.insert(self.writers[content], content);
                assert!(last < Some(content), "seed {seed}: duplicated or out of order: {:?}", self.delivered);
            }
        }
    }

    /// Runs until no frames are in flight and all replicas are idle.
    fn settle(&mut self) {
        for _ in 0..400 {
            (0..self.nodes.len()).for_each(|at| self.poll(at));
            for _ in 0..10_000 {
                let Some((&(from, to), _)) = self.links.iter().find(|(_, frames)| !frames.is_empty()) else { break };
                self.receive(from, to);
            }
            if self.nodes.iter().all(|node| node.replica.is_idle()) {
                return;
            }
            self.now_ms += 250;
        }
        panic!("seed {}: the replicas never settled", self.seed);
    }

    fn inject_random_fault(&mut self, at: usize, other: usize) {
        self.injected += 1;
        let pair = (at.min(other), at.max(other));
        if !self.nodes[at].is_up {
            self.restart(at);
        } else if at == other {
            self.crash(at);
        } else if !self.cut.remove(&pair) {
            self.cut.insert(pair);
        }
    }

    fn lose(&mut self, at: usize) {
        self.injected += 1;
        if self.random.one_in(2) {
            self.crash(at);
            self.nodes[at].disk = Stored::default();
            self.restart(at);
        } else if let Some((position, _)) = self.nodes[at].memory.queue.pop_first() {
            match self.mutant {
                Some(Mutant::TakesLossForDone) => self.nodes[at].replica.finish(position),
                _ => self.nodes[at].replica.lose(self.now_ms, position),
            }
        }
    }

    /// Stops a node. Frames addressed to it wait at their senders and arrive late.
    fn crash(&mut self, at: usize) {
        self.nodes[at].is_up = false;
        self.links.retain(|(from, _), _| *from != at);
        self.unanswered.retain(|(content, _), _| content.0 != at);
        self.client.take_if(|(node, _)| *node == at);
    }

    fn restart(&mut self, at: usize) {
        self.refresh_all_views();
        self.counter += 1;
        let writer = if self.mutant == Some(Mutant::KeepsWriterOverRestart) { at as u64 } else { self.counter };
        self.nodes[at] = Node::start(at, writer, self.nodes[at].claim, std::mem::take(&mut self.nodes[at].disk));
        self.nodes[at].term = self.counter;
        self.update_view(at);
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.nodes[from].is_up && self.nodes[to].is_up && !self.cut.contains(&(from.min(to), from.max(to)))
    }

    fn refresh_all_views(&mut self) {
        (0..self.nodes.len()).for_each(|at| self.update_view(at));
    }

    /// Updates a node's view. The node stands in for any holders that have gone silent.
    fn update_view(&mut self, at: usize) {
        let reached: Vec<usize> = (0..self.nodes.len()).filter(|to| self.reaches(at, *to)).collect();
        let candidate = |to: &usize| Candidate {
            is_restarting: false,
            is_full: false,
            is_unwritable: false,
            is_unsteady: false,
            is_program: false,
            node: NodeId(*to as u64),
            term: if self.mutant == Some(Mutant::IgnoresRestarts) { 0 } else { self.nodes[*to].term },
            steady_since_ms: 0,
            zone: String::new(),
            is_draining: false,
        };
        let candidates: Vec<Candidate> = reached.iter().map(candidate).collect();
        let node = &mut self.nodes[at];
        if !node.is_up || node.view.nodes == candidates {
            return;
        }
        node.view.nodes = candidates;
        if self.mutant != Some(Mutant::KeepsHoldersInNewView) || node.replica.holders().is_empty() {
            node.place();
        }
        self.broadcast_claim(at);
        self.client
            .iter_mut()
            .filter(|(node, _)| *node == at)
            .for_each(|(_, waits)| waits.retain(|to| reached.contains(to)));
        let is_silent = |((content, to), _): &(&(Content, usize), _)| content.0 == at && !reached.contains(to);
        let silent: Vec<_> = self.unanswered.iter().filter(is_silent).map(|(key, value)| (*key, *value)).collect();
        for ((content, to), (message_id, is_first)) in silent {
            if self.mutant != Some(Mutant::NeverStandsIn) {
                self.hold(at, (message_id, content), DeliveryPath::Repaired, is_first);
                self.nodes[at].replica.offer(self.now_ms);
            }
            self.answer(content, to);
        }
    }

    fn publish(&mut self, at: usize) {
        self.counter += 1;
        let node = &mut self.nodes[at];
        let AddressedMessage { message_id, holders, first, .. } =
            node.replica.address(&node.view, UnderReplicated::Accept).expect("accepted");
        let content = (at, self.counter);
        let placement = self.nodes[at].replica.placement();
        assert!(self.message_ids.insert(message_id), "seed {}: {message_id:?} was assigned to two messages", self.seed);
        self.writers.insert(content, message_id.writer);
        self.unanswered.insert((content, at), (message_id, false));
        // The host's guess may be wrong in either direction.
        let path = DeliveryPath::Published { is_merging: self.seed.is_multiple_of(2) };
        for holder in holders {
            let to = holder.0 as usize;
            let is_first = first == Some(holder);
            if to == at {
                self.hold(at, (message_id, content), path, is_first);
                continue;
            }
            self.send(at, to, Frame::Copy { message: (message_id, content), path, is_first, placement });
            if is_first || self.mutant != Some(Mutant::AcknowledgesBeforeFollower) {
                self.unanswered.insert((content, to), (message_id, is_first));
            }
        }
        self.answer(content, at);
    }

    fn answer(&mut self, content: Content, by: usize) {
        let was_open = self.unanswered.remove(&(content, by)).is_some();
        if was_open && self.unanswered.range((content, 0)..(content, usize::MAX)).next().is_none() {
            self.acknowledged.insert(content);
        }
    }

    fn hold(&mut self, at: usize, message: (MessageId, Content), path: DeliveryPath, is_first: bool) {
        self.nodes[at].hold(self.now_ms, message, path);
        if is_first && self.mutant != Some(Mutant::AcknowledgesBeforeDisk) {
            self.nodes[at].sync();
        }
    }

    fn connect(&mut self, at: usize) {
        self.counter += 1;
        let node = &mut self.nodes[at];
        node.claim = (self.counter, at);
        node.place();
        node.replica.catch_up();
        self.client = Some((at, node.view.others().map(|other| other.0 as usize).collect()));
        self.is_served = false;
        self.broadcast_claim(at);
    }

    fn broadcast_claim(&mut self, at: usize) {
        (0..self.nodes.len())
            .filter(|to| *to != at)
            .for_each(|to| self.send(at, to, Frame::Claim(self.nodes[at].claim)));
    }

    fn consume(&mut self) -> bool {
        let Some((at, waits)) = &self.client else { return false };
        let node = &mut self.nodes[*at];
        self.is_served |= waits.is_empty() && !node.replica.inspect().has_pending_requests()
            || self.mutant == Some(Mutant::ServesWithoutAsking);
        let next = match self.mutant {
            _ if !self.is_served => None,
            Some(Mutant::SendsInOrderOfQueue) => node.memory.queue.keys().next().copied(),
            _ => node.next_to_send(self.now_ms),
        };
        self.delivered.extend(next.map(|position| node.deliver(position)));
        next.is_some()
    }

    fn poll(&mut self, at: usize) {
        if self.client.as_ref().is_some_and(|(node, waits)| *node == at && !waits.is_empty()) {
            return;
        }
        let node = &mut self.nodes[at];
        if self.mutant == Some(Mutant::DropsCopyEarly) && !node.holders().contains(&node.view.own) {
            std::mem::take(&mut node.memory.queue).into_keys().for_each(|position| node.replica.remove(position));
        }
        let reports = node.replica.poll(self.now_ms, &node.view);
        node.memory.done.extend(node.replica.storage().take_unstored_done());
        reports.into_iter().for_each(|(to, report)| self.send(at, to.0 as usize, Frame::Report(report)));
    }

    fn send(&mut self, from: usize, to: usize, frame: Frame) {
        self.links.entry((from, to)).or_default().push_back(frame);
    }

    /// Handles the next frame on a link. Returns false if there is none.
    fn receive(&mut self, from: usize, at: usize) -> bool {
        let works = self.reaches(from, at);
        let Some(frame) = self.links.get_mut(&(from, at)).filter(|_| works).and_then(VecDeque::pop_front) else {
            return false;
        };
        if *super::ONLY == Some(self.seed) {
            println!("{} ms, {from} to {at}: {frame:?}", self.now_ms);
        }
        let node = &mut self.nodes[at];
        match frame {
            Frame::Copy { message, path, is_first, placement } => {
                if path.is_new() {
                    if self.mutant != Some(Mutant::IgnoresPlacement) {
                        node.replica.check_placement(self.now_ms, placement);
                    }
                    self.send(at, from, Frame::Held(message.1));
                }
                self.hold(at, message, path, is_first);
            }
            Frame::Held(content) => self.answer(content, from),
            Frame::Claim(claim) => {
                if claim > node.claim {
                    node.claim = claim;
                    node.place();
                    self.broadcast_claim(at);
                }
                self.send(at, from, Frame::Claimed(claim.0));
            }
            Frame::Claimed(number) => {
                if let Some((_, waits)) = self.client.as_mut().filter(|(to, _)| *to == at && node.claim.0 == number) {
                    waits.remove(&from);
                }
                self.poll(at);
            }
            Frame::Report(report) => self.merge(from, at, &report),
        }
        true
    }

    fn merge(&mut self, from: usize, at: usize, report: &ReplicaReport) {
        let node = &mut self.nodes[at];
        let done = node.replica.handle_report(&node.view, NodeId(from as u64), report);
        if self.mutant != Some(Mutant::MergeOnlyAdds) {
            done.iter().for_each(|position| assert!(node.memory.queue.remove(position).is_some()));
        }
        if report.purpose == ReportPurpose::Fetch {
            let copy = |(position, _)| Frame::Copy {
                message: node.memory.queue[&position],
                path: DeliveryPath::Repaired,
                is_first: false,
                placement: 0,
            };
            let page = node.replica.find(&report.held).take(4).map(copy);
            self.links
                .entry((at, from))
                .or_default()
                .extend(page.chain([Frame::Report(node.replica.report(ReportPurpose::Fetched))]));
        }
        self.poll(at);
    }
}
