//! Numbered commands from the remote, which two inbound bridges deliver to valves.

use std::collections::{BTreeMap, BTreeSet};

use primer_harness::wire::{self, Version, prop};

use super::{
    client::{Client, Event},
    persistent,
};
use crate::{
    rng::Rng,
    schedule::BEGIN,
    world::{REMOTE, SECOND, World, software::INBOUND},
};

const FILTER: &str = "cmd/#";

const TOPICS_PER_BRIDGE: usize = 3;

/// How a valve connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Connects to one node without a persistent session.
    Clean,
    Stays,
    Moves,
    /// Stays offline until the load ends.
    Away,
}

/// A command as received by a valve.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) number: u16,
    /// Value of the `primer-order` property.
    pub(crate) order: Option<String>,
    /// The node that delivered the command, and the step at which it arrived.
    pub(crate) node: usize,
    pub(crate) step: u64,
}

pub(crate) struct Valve {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    client: Client,
    /// Commands by topic, in arrival order. For a clean session, only those from the current connection.
    pub(crate) received: BTreeMap<String, Vec<Received>>,
    pub(crate) has_lost_session: bool,
    /// Node of the latest connection.
    node: usize,
    /// Nodes that the valve has connected to.
    pub(crate) nodes: BTreeSet<usize>,
}

impl Valve {
    fn subscribe(world: &mut World, kind: Kind, node: usize) -> Self {
        let name = format!("valve-{kind:?}-{node}");
        let mut valve = Self {
            name,
            kind,
            client: Client::default(),
            received: BTreeMap::new(),
            has_lost_session: false,
            node,
            nodes: BTreeSet::new(),
        };
        valve.connect(world, node);
        if kind != Kind::Clean {
            valve.client.send(&wire::subscribe(Version::V5, 1, &[(FILTER, 1)]));
        }
        world.until("a SUBACK", |world| {
            matches!(valve.client.poll(world.steps), Some(Event::Answer { is_success: true, .. })).then_some(())
        });
        if kind == Kind::Away {
            valve.client.hang_up();
        }
        valve
    }

    fn connect(&mut self, world: &World, node: usize) {
        self.node = node;
        self.nodes.insert(node);
        if self.kind == Kind::Clean {
            self.client.dial(world, node, wire::connect(Version::V5, &self.name));
            self.client.send(&wire::subscribe(Version::V5, 1, &[(FILTER, 1)]));
        } else {
            self.client.dial(world, node, persistent(&self.name));
        }
    }

    fn receive(&mut self, now: u64) {
        while let Some(event) = self.client.poll(now) {
            match event {
                Event::Message(message) => {
                    let properties = prop::user_properties(&message.props);
                    let order = properties.iter().find(|(name, _)| *name == "primer-order");
                    let order = order.map(|(_, value)| (*value).to_owned());
                    let number = message.text().parse().unwrap();
                    self.received.entry(message.topic).or_default().push(Received {
                        number,
                        order,
                        node: self.node,
                        step: now,
                    });
                }
                Event::Closed if self.kind == Kind::Clean => self.received.clear(),
                Event::Connected { session_present: false } if self.kind != Kind::Clean => self.has_lost_session = true,
                _ => {}
            }
        }
    }
}

pub(crate) struct Commands {
    rng: Rng,
    cloud: Client,
    /// Each topic and the step at which its commands stop. A command sent after the last fault would mask misordering.
    topics: Vec<(String, u64)>,
    /// Topic of each command, by number. The remote has no faults, so it accepts all of them.
    pub(crate) sent: BTreeMap<u16, String>,
    pub(crate) valves: Vec<Valve>,
}

impl Commands {
    pub(crate) fn begin(world: &mut World) -> Self {
        let mut rng = Rng::new(world.seed, "commands");
        let start = BEGIN.max(world.steps);
        let mut cloud = Client::default();
        cloud.dial(world, REMOTE, wire::connect(Version::V5, "commander"));
        let topics =
            INBOUND.iter().flat_map(|(name, _)| (0..TOPICS_PER_BRIDGE).map(move |index| format!("cmd/{name}/{index}")));
        let topics = topics.map(|topic| (topic, start + rng.within(SECOND..20 * SECOND))).collect();
        let mut valves: Vec<Valve> = world.all().map(|node| Valve::subscribe(world, Kind::Clean, node)).collect();
        for kind in [Kind::Stays, Kind::Moves, Kind::Away] {
            let node = rng.index(world.machines.len());
            valves.push(Valve::subscribe(world, kind, node));
        }
        Self { rng, cloud, topics, sent: BTreeMap::new(), valves }
    }

    pub(crate) fn act(&mut self, world: &World) {
        for (topic, end) in &self.topics {
            if (BEGIN..*end).contains(&world.steps) && self.rng.one_in(SECOND) {
                let number = self.sent.len() as u16 + 1;
                self.cloud
                    .send(&wire::publish(Version::V5, topic, number.to_string().as_bytes()).qos(1, number).build());
                self.sent.insert(number, topic.clone());
            }
        }
        for valve in &mut self.valves {
            let is_back = valve.client.is_idle() && self.rng.one_in(SECOND / 5);
            match valve.kind {
                Kind::Moves if is_back || self.rng.one_in(3 * SECOND) => {
                    valve.connect(world, self.rng.index(world.machines.len()));
                }
                Kind::Clean | Kind::Stays if is_back => valve.connect(world, valve.client.node),
                _ => {}
            }
        }
    }

    /// Reconnects any disconnected persistent valves once the cluster is whole.
    pub(crate) fn reconnect_all(&mut self, world: &World) {
        for valve in &mut self.valves {
            if valve.kind != Kind::Clean && valve.client.is_idle() && world.is_fully_connected() {
                valve.connect(world, self.rng.pick(&world.running()));
            }
        }
    }

    pub(crate) fn receive(&mut self, now: u64) {
        while self.cloud.poll(now).is_some() {}
        for valve in &mut self.valves {
            valve.receive(now);
        }
    }
}
