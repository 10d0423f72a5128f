//! Numbered messages and their publishers, one per node.

use primer_harness::wire::{self, Publish, Version, prop};

use super::client::{Client, Event};
use crate::{rng::Rng, schedule::Workload, world::World};

/// A message's number serves as its topic, payload and packet identifier, and is never reused.
pub(crate) type Number = u16;

/// Messages whose number is a multiple of this are retained, each on its own topic.
const RETAINED_EVERY: Number = 8;

/// One message in this many needs more than one packet.
const LARGE_EVERY: Number = 11;
const LARGE_BYTES: usize = 2000;

/// What happened to one message.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub(crate) number: Number,
    pub(crate) node: usize,
    /// The publisher's connection number, or `None` for a will.
    pub(crate) publisher: Option<usize>,
    pub(crate) sent_at: u64,
    /// Step of the PUBACK or the PUBREC. A will counts as acknowledged when its accepted connection breaks.
    pub(crate) acknowledged_at: Option<u64>,
    /// Step at which any response arrived, or at which the connection closed without one.
    pub(crate) ended_at: Option<u64>,
}

impl Sent {
    pub(crate) const fn is_retained(&self) -> bool {
        self.publisher.is_some() && self.number.is_multiple_of(RETAINED_EVERY)
    }
}

/// All numbered messages in a run.
#[derive(Debug, Default)]
pub(crate) struct Numbers(Vec<Sent>);

impl Numbers {
    pub(crate) fn add(&mut self, node: usize, publisher: Option<usize>, sent_at: u64) -> &Sent {
        let number = Number::try_from(self.0.len() + 1).unwrap();
        self.0.push(Sent { number, node, publisher, sent_at, acknowledged_at: None, ended_at: None });
        &self.0[self.0.len() - 1]
    }

    pub(crate) fn get_mut(&mut self, number: Number) -> &mut Sent {
        &mut self.0[usize::from(number) - 1]
    }

    pub(crate) fn get(&self, number: Number) -> Option<&Sent> {
        self.0.get(usize::from(number).checked_sub(1)?)
    }

    pub(crate) fn all(&self) -> &[Sent] {
        &self.0
    }
}

/// Parses the number in a payload. Returns 0, which no message uses, if there is none.
pub(crate) fn parse_message_number(payload: &[u8]) -> Number {
    std::str::from_utf8(payload).ok().and_then(|text| text.trim_end().parse().ok()).unwrap_or(0)
}

#[derive(Default)]
struct Publisher {
    client: Client,
    connection: usize,
    qos: u8,
}

pub(crate) struct Publishers {
    rng: Rng,
    by_node: Vec<Publisher>,
    connections: usize,
}

impl Publishers {
    pub(crate) fn new(world: &World) -> Self {
        Self { rng: Rng::new(world.seed, "publishers"), by_node: Vec::new(), connections: 0 }
    }

    /// Publishes about six messages per second in total, or a hundred while `is_busy`.
    pub(crate) fn act(&mut self, world: &World, numbers: &mut Numbers, is_busy: bool) {
        self.by_node.resize_with(world.machines.len(), Publisher::default);
        let nodes = self.by_node.len() as u64;
        for at in world.all() {
            if self.rng.one_in(if is_busy { nodes } else { 16 * nodes }) {
                self.publish(world, numbers, at);
            }
        }
    }

    pub(crate) fn receive(&mut self, now: u64, numbers: &mut Numbers) {
        for publisher in &mut self.by_node {
            while let Some(event) = publisher.client.poll(now) {
                match event {
                    Event::Answer { pid, is_success } => {
                        let sent = numbers.get_mut(pid);
                        sent.acknowledged_at = is_success.then_some(now);
                        sent.ended_at = Some(now);
                    }
                    Event::Closed => {
                        for sent in numbers.0.iter_mut().filter(|sent| sent.publisher == Some(publisher.connection)) {
                            sent.ended_at.get_or_insert(now);
                        }
                    }
                    Event::Connected { .. } | Event::Message(_) => {}
                }
            }
        }
    }

    fn publish(&mut self, world: &World, numbers: &mut Numbers, at: usize) {
        let publisher = &mut self.by_node[at];
        if publisher.client.is_idle() {
            if !publisher.client.dial(world, at, wire::connect(Version::V5, "")) {
                return;
            }
            self.connections += 1;
            publisher.connection = self.connections;
            publisher.qos = if self.rng.one_in(2) && world.has(Workload::Qos1) { 1 } else { 2 };
        }
        let sent = numbers.add(at, Some(publisher.connection), world.steps);
        let number = sent.number;
        let width = if number.is_multiple_of(LARGE_EVERY) { LARGE_BYTES } else { 0 };
        let mut message = wire::publish(Version::V5, &format!("n/{number}"), format!("{number:<width$}").as_bytes());
        if number.is_multiple_of(3) {
            message = message.props(&[prop::message_expiry_interval(3600)]); // which no run reaches
        }
        publisher.client.send(&Publish { retain: sent.is_retained(), ..message.qos(publisher.qos, number) }.build());
    }
}
