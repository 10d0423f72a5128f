//! The simulated nodes, the clock, and the checks at the end of a run.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::topic;
use primer_mesh::{
    id::{NodeId, Origin},
    limits::OUTGOING_BYTES_MAX,
    link::{
        forwards::{NO_MEMBERS, Reply},
        frame::Frame,
        mesh::{ConnectionId, Mesh, MeshEvent, MeshOutput, MessageWeight, PeerLiveness, SentForward},
        wire::{Decoder, FrameEncoder},
    },
    routes::DeliveryScope,
};
use primer_random::Random;

use crate::{
    clients::{GROUP, Ledger, Message, Number, Subscription, Subscriptions, TOPICS},
    faults::{Faults, Mutant},
    network::{Network, Wire},
};

/// Length of a step in simulated milliseconds while clients are active.
const STEP_MS: u64 = 10;
/// Time within which a cluster must recover after the last fault.
const HEAL_MS: u64 = 15_000;

/// Time after which all nodes use their best paths. Unused connections are closed after 3 seconds.
const SETTLE_MS: u64 = 5_000;

/// The size and duration of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) nodes_min: usize,
    pub(crate) nodes_max: usize,
    pub(crate) zones: Zones,
    /// How long clients are active and faults occur.
    pub(crate) busy_ms: u64,
    pub(crate) faults: Faults,
    pub(crate) mutant: Option<Mutant>,
    pub(crate) trace: Trace,
}

/// How the nodes are assigned to zones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Zones {
    /// One to three zones.
    Any,
    /// Exactly this many zones, with nodes assigned round-robin.
    Exactly(usize),
}

/// What to do with a run's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trace {
    Nothing,
    Hash,
    Print,
}

#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) mesh: Mesh<Number, Message>,
    pub(crate) zone: Number,
    /// The nodes at the configured seed addresses.
    pub(crate) seeds: Vec<usize>,
    pub(crate) subscriptions: Subscriptions,
    pub(crate) published: u64,
    /// Messages to answer, each with the time at which to answer it.
    unanswered: Vec<(u64, Origin, u64, Reply)>,
    /// Answers that publishers are waiting for.
    waits: BTreeSet<(NodeId, u64)>,
    /// How far the node's clock is ahead of the simulated time.
    pub(crate) ahead_ms: u64,
    pub(crate) asleep_until_ms: u64,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) seed: u64,
    pub(crate) plan: Plan,
    pub(crate) random: Random,
    pub(crate) now_ms: u64,
    pub(crate) nodes: Vec<Node>,
    pub(crate) network: Network,
    pub(crate) ledger: Ledger,
    /// Number of connection attempts.
    dials: u32,
    /// The frames sent by all nodes, each with its sender and receiver. `None` while not recording.
    pub(crate) sent: Option<Vec<(usize, usize, Wire)>>,
    /// The highest numbers sent so far, used by the mutants.
    highest: BTreeMap<(usize, usize, u8), u64>,
    /// A hash of all events, used to check that two runs are identical.
    hash: u64,
}

pub(crate) const fn id_of(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

const fn index_of(id: NodeId) -> usize {
    id.0 as usize - 1
}

/// Prints the seed if a run panics.
struct SeedReporter(u64);

impl Drop for SeedReporter {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let test = std::thread::current().name().unwrap_or_default().to_owned();
            eprintln!("this was seed {0}: PRIMER_SEED={0} cargo test --test sim {test} -- --include-ignored", self.0);
        }
    }
}

impl World {
    pub(crate) fn new(seed: u64, plan: Plan) -> Self {
        let mut random = Random::new(seed);
        let count = plan.nodes_min + random.index(plan.nodes_max - plan.nodes_min + 1);
        let now_ms = 1_000_000;
        let latency_ms = 1 + random.below(40);
        // Each node knows an earlier node's address, and possibly others, including its own.
        let seeds = |node: usize, random: &mut Random| {
            let other = if node == 0 { 1 } else { random.index(node) };
            std::iter::once(other).chain((0..random.index(3)).map(|_| random.index(count))).collect()
        };
        let zones = 1 + random.below(3);
        let node = |node: usize| {
            let zone = match plan.zones {
                Zones::Exactly(zones) => Number((node % zones) as u64),
                Zones::Any => Number(random.below(zones)),
            };
            let ahead_ms = if random.one_in(4) { random.below(1 << 40) } else { random.below(5_000) };
            Node::new(now_ms, node, 1, seeds(node, &mut random), ahead_ms, zone)
        };
        let nodes = (0..count).map(node).collect();
        let network = Network::new(count, latency_ms);
        let ledger = Ledger::default();
        let highest = BTreeMap::new();
        Self { seed, plan, random, now_ms, nodes, network, ledger, dials: 0, sent: None, highest, hash: 0 }
    }

    /// Returns the bytes per second that each node sends while idle.
    pub(crate) fn idle_traffic(mut self) -> usize {
        const SECONDS: usize = 20;
        self.rest(HEAL_MS);
        self.sent = Some(Vec::new());
        self.rest(SECONDS as u64 * 1_000);
        let bytes: usize = self.sent.iter().flatten().map(|(.., frame)| bytes_of(frame)).sum();
        bytes / self.nodes.len() / SECONDS
    }

    /// Runs the whole scenario and returns the hash of all events.
    pub(crate) fn run(mut self) -> u64 {
        let _named = self.plan.mutant.is_none().then(|| SeedReporter(self.seed));
        let begun_ms = self.now_ms;
        let mut cut_until_ms = 0;
        while self.now_ms < begun_ms + self.plan.busy_ms {
            if self.plan.faults != Faults::None {
                self.fault(&mut cut_until_ms);
            }
            (0..self.nodes.len()).for_each(|node| self.act(node));
            self.now_ms += STEP_MS;
            self.step();
        }
        self.network.heal(self.now_ms, &mut self.random);
        self.run_until_recovered();
        self.rest(SETTLE_MS);
        // Every node must reach every subscriber again, and none may look for another path.
        self.dials = 0;
        for Node { mesh, subscriptions, .. } in &mut self.nodes {
            subscriptions
                .values_mut()
                .for_each(|subscription| subscription.number = subscription.number.min(mesh.rows().written()));
        }
        for node in 0..self.nodes.len() {
            TOPICS.iter().for_each(|topic| self.publish(node, topic, true));
        }
        self.rest(1_000);
        self.check_rest().unwrap_or_else(|why| panic!("seed {}: {why}", self.seed));
        let seed = self.seed;
        let pairs = self.nodes.len() * (self.nodes.len() - 1) / 2;
        assert_eq!(self.dials, 0, "seed {seed}: a node dialed a healthy peer");
        assert!(self.network.len() <= 2 * pairs, "seed {seed}: {} connections", self.network.len());
        self.hash
    }

    /// Runs the nodes without clients or faults, skipping from one event to the next.
    fn rest(&mut self, for_ms: u64) {
        let end_ms = self.now_ms + for_ms;
        while self.now_ms < end_ms {
            let turns = self.nodes.iter().map(|node| {
                let turn_ms = node.mesh.next_deadline_ms() - node.ahead_ms;
                node.unanswered.iter().map(|(at_ms, ..)| *at_ms).fold(turn_ms, u64::min).max(node.asleep_until_ms)
            });
            let next_ms = turns.chain(self.network.next_ms()).min().unwrap_or(end_ms);
            self.now_ms = next_ms.clamp(self.now_ms + 1, end_ms);
            self.step();
        }
    }

    /// Runs the nodes until the cluster has fully recovered.
    fn run_until_recovered(&mut self) {
        let awake_ms = self.nodes.iter().map(|node| node.asleep_until_ms).max().unwrap_or(0);
        self.rest(awake_ms.saturating_sub(self.now_ms));
        let end_ms = self.now_ms + HEAL_MS;
        loop {
            self.rest(1_000);
            match self.check_rest() {
                Ok(()) => return,
                Err(why) => assert!(self.now_ms < end_ms, "seed {}: {why}", self.seed),
            }
        }
    }

    /// Checks that all nodes are connected, have the same rows, and owe their clients nothing.
    pub(crate) fn check_rest(&self) -> Result<(), String> {
        let that =
            |condition: bool, why: std::fmt::Arguments<'_>| if condition { Ok(()) } else { Err(why.to_string()) };
        for (at, node) in self.nodes.iter().enumerate() {
            let absent: Vec<_> =
                node.mesh.members().peers().filter(|(_, presence)| *presence != PeerLiveness::Steady).collect();
            that(absent.is_empty(), format_args!("node {at} does not hear {absent:?}"))?;
            let is_complete = node.mesh.members().peers().count() + 1 == self.nodes.len();
            that(is_complete, format_args!("node {at} does not know all"))?;
            that(node.waits.is_empty(), format_args!("publishers at node {at} wait for {:?}", node.waits))?;
            let is_equal = node.mesh.rows().feed().is_equal(self.nodes[0].mesh.rows().feed());
            that(is_equal, format_args!("the rows of node {at} differ"))?;
            let waiting = node.mesh.members().infos(self.now_of(at)).iter().map(|info| info.waiting_bytes).max();
            that(waiting <= Some(OUTGOING_BYTES_MAX), format_args!("{waiting:?} bytes wait at node {at}"))?;
            let has_answered = node.subscriptions.values().all(|subscription| subscription.acked_with.is_some());
            that(has_answered, format_args!("node {at} owes a SUBACK"))?;
        }
        let missing = self.ledger.missing();
        that(missing.is_empty(), format_args!("these have not arrived: {missing:?}"))
    }

    /// Returns the time according to a node's clock.
    pub(crate) fn now_of(&self, node: usize) -> u64 {
        self.now_ms + self.nodes[node].ahead_ms
    }

    pub(crate) fn is_awake(&self, node: usize) -> bool {
        self.nodes[node].asleep_until_ms <= self.now_ms
    }

    pub(crate) fn close(&mut self, end: u64) {
        self.note(format_args!("connection {} ends", end / 2));
        for (node, end) in self.network.close(end) {
            self.nodes[node].mesh.handle_closed(ConnectionId(end));
        }
    }

    pub(crate) fn publish(&mut self, from: usize, topic: &str, needs_answer: bool) {
        self.nodes[from].published += 1;
        let message = Message { from, number: self.nodes[from].published, needs_answer };
        // A message that needs no answer can be lost with its connection.
        if needs_answer || self.plan.faults == Faults::None {
            for (at, node) in self.nodes.iter().enumerate().filter(|(at, _)| *at != from) {
                let known = self.nodes[from].mesh.rows().feed().seen_of(node.mesh.rows().feed().origin());
                let is_due = |(filter, subscription): (&&str, &Subscription)| {
                    let is_acked = subscription
                        .acked_with
                        .as_ref()
                        .is_some_and(|with| with.contains(&from) || subscription.number <= known);
                    is_acked && topic::matches(filter, topic)
                };
                if node.subscriptions.iter().any(is_due) {
                    self.ledger.expect(at, message);
                }
            }
        }
        let is_for_group = topic::matches(GROUP.rsplit_once('/').map_or("", |(_, filter)| filter), topic);
        let is_here = self.nodes[from].subscriptions.contains_key(GROUP);
        // A crash may lose the message along with the member that has it.
        if needs_answer && is_for_group && !is_here && self.plan.faults != Faults::Crashes {
            let acked_here = |node: &Node| {
                let with = node.subscriptions.get(GROUP).and_then(|subscription| subscription.acked_with.as_ref());
                with.is_some_and(|with| with.contains(&from))
            };
            if self.nodes.iter().any(acked_here) {
                self.ledger.expect_at_group(message);
            }
        }
        let node = &mut self.nodes[from];
        let served = is_here.then(|| GROUP.to_owned()).into_iter().collect();
        let sent = node.mesh.publish(
            topic,
            &DeliveryScope::All { served, full: BTreeSet::new() },
            needs_answer,
            MessageWeight { bytes: 10, ..MessageWeight::default() },
            &message,
        );
        node.awaits(sent);
        self.note(format_args!("publish {message:?} to {topic}"));
    }

    pub(crate) fn step(&mut self) {
        let nodes = &self.nodes;
        let now_ms = self.now_ms;
        let arriving = self.network.arriving(now_ms, |node| nodes[node].asleep_until_ms <= now_ms);
        for (to, end, frame) in arriving {
            let now_ms = self.now_of(to);
            if let (Some(Mutant::RepetitionAnsweredAtOnce), Frame::Forward(forward)) = (self.plan.mutant, &frame) {
                let sender = id_of(self.network.other_end(end));
                let Node { mesh, unanswered, .. } = &mut self.nodes[to];
                let known = unanswered.iter().filter(|pending| (pending.1.node, pending.2) == (sender, forward.number));
                known.for_each(|(_, origin, number, answer)| mesh.answer(*origin, [(*number, answer.clone())]));
            }
            self.nodes[to].mesh.handle_frame(now_ms, ConnectionId(end), frame);
            self.perform(to);
        }
        for node in 0..self.nodes.len() {
            if !self.is_awake(node) {
                continue;
            }
            self.answer(node);
            let now_ms = self.now_of(node);
            if self.nodes[node].mesh.next_deadline_ms() <= now_ms {
                self.nodes[node].mesh.handle_tick(now_ms);
            }
            self.perform(node);
            self.acknowledge(node);
        }
    }

    fn answer(&mut self, node: usize) {
        let Node { mesh, unanswered, .. } = &mut self.nodes[node];
        let due = unanswered.extract_if(.., |(at_ms, ..)| *at_ms <= self.now_ms);
        due.for_each(|(_, to, number, answer)| mesh.answer(to, [(number, answer)]));
    }

    /// Sends SUBACKs for the subscriptions that all steady nodes know about.
    fn acknowledge(&mut self, at: usize) {
        let Node { mesh, subscriptions, .. } = &self.nodes[at];
        let is_known = |number| mesh.rows().is_known(number) || self.plan.mutant == Some(Mutant::SubackAtOnce);
        let waiting = subscriptions
            .iter()
            .filter(|(_, subscription)| subscription.acked_with.is_none() && is_known(subscription.number));
        let ready: Vec<(&'static str, u64)> =
            waiting.map(|(filter, subscription)| (*filter, subscription.number)).collect();
        for (filter, number) in ready {
            let mesh = &self.nodes[at].mesh;
            let steady = mesh.members().peers().filter(|(_, presence)| *presence == PeerLiveness::Steady);
            // A node that has just lost its state is still considered steady for a moment.
            let has_row = |node: &usize| {
                self.plan.faults != Faults::Crashes
                    || self.nodes[*node].mesh.rows().feed().seen_of(mesh.rows().feed().origin()) >= number
            };
            let with = steady.map(|(node, _)| index_of(node)).filter(has_row).collect();
            if let Some(subscription) = self.nodes[at].subscriptions.get_mut(filter) {
                subscription.acked_with = Some(with);
            }
        }
    }

    pub(crate) fn perform(&mut self, node: usize) {
        let mut resumed = Vec::new();
        for output in self.nodes[node].mesh.poll_outputs() {
            match output {
                MeshOutput::Dial(to) => self.dial(node, index_of(to), None),
                MeshOutput::DialSeed(seed) => self.dial(node, self.nodes[node].seeds[seed], Some(seed)),
                MeshOutput::Send(end, frame) => self.send(node, end.0, frame),
                MeshOutput::Close(end) => self.close(end.0),
                MeshOutput::Resume(end) => resumed.push(end),
                MeshOutput::Event(event) => self.on_event(node, &event),
            }
        }
        for end in resumed {
            let now_ms = self.now_of(node);
            self.nodes[node].mesh.resume(now_ms, end);
            self.perform(node);
        }
    }

    fn send(&mut self, from: usize, end: u64, mut frame: Wire) {
        if let Some(mutant) = self.plan.mutant
            && !mutant.filter_frame(&mut self.highest, (from, self.network.other_end(end)), &mut frame)
        {
            return;
        }
        if let Frame::Answer { first, last, .. } = frame {
            let to = self.nodes[self.network.other_end(end)].mesh.rows().feed().origin();
            let is_early = self.nodes[from]
                .unanswered
                .iter()
                .any(|pending| pending.1 == to && (first..=last).contains(&pending.2));
            assert!(!is_early, "seed {}: node {from} answered before its host did", self.seed);
        }
        // A relaying node may drop the frames that it forwards.
        let is_passed_on = matches!(&frame, Frame::Relay { from: sender, .. } if sender.node != id_of(from));
        if is_passed_on && self.plan.faults != Faults::None && self.random.one_in(20) {
            return;
        }
        let to = self.network.other_end(end);
        self.note(format_args!("{from} sends to {to}: {frame:?}"));
        let crosses_zones = self.network.is_open(end) && self.nodes[from].zone != self.nodes[to].zone;
        // A live frame has no number, so nobody would notice if it overtook one that goes through the zone's entry
        // node.
        let crosses_unnumbered = matches!(frame, Frame::Live(..)) && crosses_zones;
        assert!(!crosses_unnumbered, "seed {}: node {from} sent {frame:?} to another zone", self.seed);
        if let Some(sent) = &mut self.sent {
            sent.push((from, to, frame.clone()));
        }
        // Only one run in eight encodes its frames, because encoding dominates the run time.
        if self.seed.is_multiple_of(8) {
            frame = wire_round_trip(&frame);
        }
        self.network.send(self.now_ms, &mut self.random, end, frame);
    }

    fn dial(&mut self, from: usize, to: usize, seed: Option<usize>) {
        self.dials += 1;
        if !self.is_awake(to) {
            return;
        }
        if let Some(end) = self.network.dial(from, to) {
            self.note(format_args!("{from} opens connection {} to {to}", end / 2));
            let [now_from_ms, now_to_ms] = [from, to].map(|node| self.now_of(node));
            self.nodes[to].mesh.handle_opened(now_to_ms, ConnectionId(end + 1), false, None);
            self.nodes[from].mesh.handle_opened(now_from_ms, ConnectionId(end), true, seed);
        }
    }

    fn on_event(&mut self, node: usize, event: &MeshEvent<Number, Message>) {
        self.note(format_args!("{node}: {event:?}"));
        match event {
            MeshEvent::Arrived { from, number, audience, content } => {
                if audience.has_subscribers {
                    self.ledger.arrive(node, *content);
                }
                let has_members = self.nodes[node].subscriptions.contains_key(GROUP);
                if !audience.groups.is_empty() && has_members {
                    self.ledger.arrive_at_group(*content);
                }
                let taken = if has_members { Ok(()) } else { Err(NO_MEMBERS) };
                let answer = Reply::new(audience, Ok(()), vec![taken; audience.groups.len()]);
                if let Some(number) = number {
                    let at_ms = self.now_ms + self.random.below(30);
                    self.nodes[node].unanswered.push((at_ms, *from, *number, answer));
                }
            }
            MeshEvent::Redirected { from, number, sent } => {
                if self.nodes[node].waits.contains(&(*from, *number)) {
                    self.nodes[node].awaits(vec![*sent]);
                }
            }
            MeshEvent::Answered { by, number, .. } => {
                self.nodes[node].waits.remove(&(*by, *number));
            }
            MeshEvent::Presence(other, PeerLiveness::Quiet | PeerLiveness::Lost) => {
                self.nodes[node].waits.retain(|(to, _)| to != other);
            }
            MeshEvent::Left(other) => {
                self.nodes[node].waits.retain(|(to, _)| to != other);
                self.suspend_expectations(index_of(*other));
            }
            MeshEvent::Copied(..) => panic!("node IDs must be unique"),
            MeshEvent::Presence(..) | MeshEvent::Changed { .. } | MeshEvent::Known(_) | MeshEvent::Dropped(_) => {}
        }
    }

    pub(crate) fn note(&mut self, what: std::fmt::Arguments<'_>) {
        match self.plan.trace {
            Trace::Nothing => {}
            Trace::Print => eprintln!("{} {what}", self.now_ms),
            Trace::Hash => {
                for byte in format!("{} {what}", self.now_ms).bytes() {
                    self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01B3); // FNV-1a
                }
            }
        }
    }
}

fn bytes_of(frame: &Wire) -> usize {
    const RECORD_BYTES: usize = 22; // around the frames in TLS 1.3
    let mut encoder = FrameEncoder::default();
    let before = encoder.len();
    encoder.push(0, frame);
    encoder.len() - before + RECORD_BYTES
}

fn wire_round_trip(frame: &Wire) -> Wire {
    let mut encoder = FrameEncoder::default();
    let mut bytes = Vec::new();
    let mut frames = Vec::new();
    encoder.push(0, frame);
    while !encoder.is_empty() {
        encoder.take(&mut bytes, usize::MAX);
    }
    Decoder::default().read(0, &bytes, &mut frames).unwrap();
    frames.pop().unwrap()
}

impl Node {
    pub(crate) fn new(now_ms: u64, node: usize, term: u64, seeds: Vec<usize>, ahead_ms: u64, zone: Number) -> Self {
        let mesh = Mesh::new(now_ms + ahead_ms, Origin { node: id_of(node), term }, zone, seeds.len());
        Self {
            mesh,
            zone,
            seeds,
            subscriptions: BTreeMap::new(),
            published: 0,
            unanswered: Vec::new(),
            waits: BTreeSet::new(),
            ahead_ms,
            asleep_until_ms: 0,
        }
    }

    fn awaits(&mut self, sent: Vec<SentForward>) {
        let awaited = sent.into_iter().filter(|sent| sent.is_awaited);
        self.waits.extend(awaited.map(|sent| (sent.to, sent.number.expect("the send buffer must have space"))));
    }
}
