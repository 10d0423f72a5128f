//! Numbered messages from clients that change nodes, and the checks at the end of a run.

use std::collections::{BTreeMap, BTreeSet};

use primer_harness::wire::{self, Ack, Connect, Packet, Publish, Version, Will, prop};

use crate::{
    client::Connection,
    expiry::Expiring,
    machine::QUEUES,
    sim::Random,
    world::{PATIENCE, SECOND, World},
};

/// Subscribers with persistent sessions: client identifier, filter, QoS, and the mean number of steps between two
/// changes of the node. A subscriber with 0 stays away until the end, so that its messages have to outlive all faults.
const SUBSCRIBERS: [(&str, &str, u8, u64); 7] = [
    ("hopper", "n/#", 1, SECOND),
    ("exact", "n/#", 2, 5 * SECOND),
    ("sleeper", "n/#", 1, 0),
    ("worker", "$queue/jobs", 1, 2 * SECOND),
    ("archivist", "$queue/archive", 1, 0),
    ("member 1", GROUP, 1, 2 * SECOND),
    ("member 2", GROUP, 1, 5 * SECOND),
];

/// Share group, whose members have to get each message between them.
const GROUP: &str = "$share/g/n/#";

/// Messages whose number is a multiple of this one are retained, each on a topic of its own.
const RETAINED_EVERY: u16 = 8;

pub(crate) fn persistent(id: &str) -> Connect {
    wire::connect(Version::V5, id).clean(false).session_expiry(3600)
}

fn with_will(number: u16, expiry_s: u32) -> Connect {
    let will = Will::new(&format!("n/{number}"), number.to_string().as_bytes()).qos(2);
    wire::connect(Version::V5, &format!("mortal{number}")).clean(false).session_expiry(expiry_s).will(will)
}

#[derive(Default)]
struct Subscriber {
    connection: Option<Connection>,
    got: BTreeSet<u16>,
    doubled: usize,
    /// Messages at QoS 2 by packet identifier. They count at their PUBREL, as in most client libraries.
    unreleased: BTreeMap<u16, u16>,
}

impl Subscriber {
    fn receive(&mut self, id: &str) {
        let Some(connection) = &mut self.connection else { return };
        while let Some(packet) = connection.next() {
            let (number, answer) = match packet {
                Packet::Connack { code, session_present, .. } => {
                    assert!(code != 0 || session_present, "{id} has lost its session");
                    continue;
                }
                Packet::Publish(message) => {
                    let (pid, number) = (message.pid.unwrap(), message.text().parse().unwrap());
                    if message.qos == 1 {
                        (Some(number), wire::puback(pid))
                    } else {
                        self.unreleased.entry(pid).or_insert(number);
                        (None, wire::pubrec(pid))
                    }
                }
                Packet::Ack { kind: Ack::Pubrel, pid, .. } => (self.unreleased.remove(&pid), wire::pubcomp(pid)),
                _ => continue,
            };
            self.doubled += usize::from(number.is_some_and(|number| !self.got.insert(number)));
            connection.send(&answer);
        }
        self.connection.take_if(|connection| connection.is_closed);
    }
}

pub(crate) struct Load {
    random: Random,
    /// One publisher for each machine. The number of a message is its packet identifier, and is never repeated.
    publishers: Vec<Option<Connection>>,
    subscribers: [Subscriber; SUBSCRIBERS.len()],
    sent: u16,
    acknowledged: BTreeSet<u16>,
    /// Clients with a will, each with the number of the will.
    mortals: Vec<(u16, Connection)>,
    /// Wills that have to be published.
    wills: BTreeSet<u16>,
    /// Wills that must not be published.
    unwanted: BTreeSet<u16>,
    expiring: Expiring,
    /// True if a fault may begin before the last one is over.
    pub(crate) has_overlaps: bool,
}

impl Load {
    /// Subscribes for the only time, and lets all nodes store the sessions.
    pub(crate) fn begin(world: &mut World) -> Self {
        for (id, filter, qos, _) in SUBSCRIBERS {
            let at = world.any();
            world.connect(at, persistent(id), &[(filter, qos)]);
        }
        let expiring = Expiring::begin(world);
        world.run(SECOND / 2);
        let (random, publishers) = (Random(world.random.next()), world.all().map(|_| None).collect());
        let (subscribers, acknowledged, mortals, wills, unwanted, has_overlaps) = Default::default();
        Self {
            random,
            publishers,
            subscribers,
            sent: 0,
            acknowledged,
            mortals,
            wills,
            unwanted,
            expiring,
            has_overlaps,
        }
    }

    /// Connects two clients with wills to a node: one with a persistent session, and one without.
    pub(crate) fn add_mortals(&mut self, world: &mut World, at: usize) {
        world.note("pairs of clients with wills", at);
        for expiry_s in [0, 3600] {
            let number = self.next_will();
            self.mortals.extend(world.dial(at, with_will(number, expiry_s)).map(|connection| (number, connection)));
        }
    }

    /// Drops the connections of these clients. The will of each that has its CONNACK counts as acknowledged.
    pub(crate) fn end_mortals(&mut self) {
        for (number, mut connection) in self.mortals.drain(..) {
            if connection.next().is_some_and(|connack| connack.reason() == Some(0)) {
                self.wills.insert(number);
            }
        }
    }

    /// Lets a node fail under a client that connects to the next node at once, and whose will must therefore not come.
    /// Returns the new connection.
    pub(crate) fn outlive(
        &mut self,
        world: &mut World,
        at: usize,
        fail: impl FnOnce(&mut World, &mut Self),
    ) -> Connection {
        let number = self.next_will();
        self.unwanted.insert(number);
        let connect = || with_will(number, u32::from(number % 4 == 1) * 3600);
        let before = world.connect(at, connect(), &[]);
        fail(world, self);
        drop(before);
        world.count("wills of clients that were back in time", 1);
        world.dial((at + 1) % world.machines.len(), connect()).unwrap()
    }

    /// Allows the will of the last client that has [outlived](Self::outlive) its node. It may still come only once.
    pub(crate) fn allow_will(&mut self) {
        self.unwanted.pop_last();
    }

    /// Lets time pass. The last steps are the busiest, so that the next fault meets messages on their way.
    pub(crate) fn run(&mut self, world: &mut World, steps: u64) {
        for left in (0..steps).rev() {
            let mut random = Random(self.random.next());
            for at in world.all().filter(|_| random.below(if left < 10 { 2 } else { 40 }) == 0) {
                self.publish(world, at);
            }
            for ((id, .., stay), subscriber) in SUBSCRIBERS.into_iter().zip(&mut self.subscribers) {
                if stay > 0 && random.below(if subscriber.connection.is_some() { stay } else { 20 }) == 0 {
                    subscriber.connection = world.dial(random.below(world.all().end as u64) as usize, persistent(id));
                }
            }
            if random.below(SECOND) == 0 {
                self.expiring.visit(world, random.below(world.all().end as u64) as usize);
            }
            world.step();
            self.receive();
        }
    }

    /// Goes on until each node may be stopped, as an operator waits before planned work.
    pub(crate) fn await_ready(&mut self, world: &mut World) {
        world.until("all nodes are ready", |world| {
            self.run(world, 5);
            (world.is_whole() && world.all().all(|at| world.objections(at).is_empty())).then_some(())
        });
    }

    /// Checks a cluster without faults: each acknowledged message reaches each subscriber, nothing else does, all
    /// queues become empty, and all nodes have the retained messages, and nothing outlives its expiry.
    /// Returns the repetitions at QoS 2.
    pub(crate) fn check(mut self, world: &mut World) -> usize {
        // A will waits for a failing disk in memory, where a power cut ends it.
        if !["full disks", "failed syncs", "worn cards"].iter().any(|fault| world.figures.contains_key(fault)) {
            world.count("wills", self.wills.len());
            self.acknowledged.extend(&self.wills);
        }
        let end = world.steps + PATIENCE;
        while let Some(flaw) = self.flaw(world) {
            assert!(world.steps < end, "{flaw}");
            for ((id, ..), subscriber) in SUBSCRIBERS.into_iter().zip(&mut self.subscribers) {
                let at = world.any();
                subscriber.connection = subscriber.connection.take().or_else(|| world.dial(at, persistent(id)));
            }
            for _ in 0..10 {
                world.step();
                self.receive();
            }
        }
        assert!(!self.acknowledged.is_empty(), "the run has shown nothing");
        assert!(self.subscribers.iter().all(|one| one.got.last() <= Some(&self.sent)), "ghosts");
        let early: Vec<_> = self.subscribers[1].got.intersection(&self.unwanted).collect();
        assert!(early.is_empty(), "the wills {early:?} have come although their clients were back in time");
        world.all().for_each(|at| self.check_retained(world, at));
        self.expiring.check(world);
        world.count("acknowledged", self.acknowledged.len());
        world.count("repeated at QoS 2", self.subscribers[1].doubled);
        world.count("simulated seconds", (world.steps / SECOND) as usize);
        self.subscribers[1].doubled
    }

    /// Returns the number of a will, which is not retained.
    fn next_will(&mut self) -> u16 {
        self.sent += 1 + u16::from((self.sent + 1).is_multiple_of(RETAINED_EVERY));
        self.sent
    }

    fn publish(&mut self, world: &World, at: usize) {
        let publisher = &mut self.publishers[at];
        *publisher = publisher.take().or_else(|| world.dial(at, wire::connect(Version::V5, "")));
        let Some(connection) = publisher else { return };
        self.sent += 1;
        let (topic, retain) = (format!("n/{}", self.sent), self.sent.is_multiple_of(RETAINED_EVERY));
        let message = wire::publish(Version::V5, &topic, self.sent.to_string().as_bytes()).qos(2, self.sent);
        // A third of the messages has an expiry that no run reaches.
        let expiry = [prop::message_expiry_interval(3600)];
        let message = message.props(&expiry[..usize::from(self.sent.is_multiple_of(3))]);
        connection.send(&Publish { retain, ..message }.build());
    }

    fn receive(&mut self) {
        for publisher in &mut self.publishers {
            let Some(connection) = publisher else { continue };
            while let Some(packet) = connection.next() {
                if let Packet::Ack { kind: Ack::Pubrec, pid, reason: ..0x80, .. } = packet {
                    self.acknowledged.insert(pid);
                    connection.send(&wire::pubrel(pid));
                }
            }
            publisher.take_if(|connection| connection.is_closed);
        }
        SUBSCRIBERS.into_iter().zip(&mut self.subscribers).for_each(|((id, ..), subscriber)| subscriber.receive(id));
    }

    /// Describes the first promise that does not hold yet.
    fn flaw(&self, world: &World) -> Option<String> {
        let all = || SUBSCRIBERS.into_iter().zip(&self.subscribers);
        for ((id, filter, ..), subscriber) in all() {
            let members = || all().filter(|((_, other, ..), _)| [filter, *other] == [GROUP; 2]);
            // A will on its way to a member at a dead node ends with a second power cut.
            let may_lack = |number: &&u16| filter == GROUP && self.has_overlaps && self.wills.contains(number);
            let lost = self.acknowledged.difference(&subscriber.got).filter(|number| !may_lack(number));
            let lost: Vec<_> = lost.filter(|number| members().all(|(_, one)| !one.got.contains(number))).collect();
            if !lost.is_empty() {
                return Some(format!("{id} lacks the acknowledged messages {lost:?}"));
            }
        }
        world.all().flat_map(|at| QUEUES.map(|queue| (at, queue))).find_map(|(at, queue)| {
            let left = world.with(at, |node| node.queue(queue).unwrap().info().messages);
            (left > 0).then(|| format!("{left} messages stay in {queue} at node{at}"))
        })
    }

    fn check_retained(&self, world: &mut World, at: usize) {
        let mut missing = self.acknowledged.clone();
        missing.retain(|number| number.is_multiple_of(RETAINED_EVERY));
        let end = world.steps + PATIENCE;
        while !missing.is_empty() {
            assert!(world.steps < end, "node{at} lacks the retained messages {missing:?}");
            let mut reader = world.connect(at, wire::connect(Version::V5, ""), &[("n/#", 0)]);
            world.run(5);
            while let Some(Packet::Publish(message)) = reader.next() {
                missing.retain(|number| !message.retain || message.text() != number.to_string());
            }
        }
    }
}
