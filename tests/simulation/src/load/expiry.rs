//! Sessions and messages that expire during the faults. No node may resurrect them.

use primer_harness::wire::{self, Version, prop};

use super::persistent;
use crate::{
    rng::Rng,
    world::{Connection, SECOND, World},
};

/// Lifetime of the sessions and messages.
const EXPIRY_S: u32 = 1;

/// Topic that only the short-lived sessions subscribe to.
pub(crate) const VISITORS: &str = "visitors";

/// Topic for the short-lived messages, and the session that stays offline until they have expired.
pub(crate) const PERISHABLE: &str = "perishable";
pub(crate) const LATECOMER: &str = "latecomer";

/// Payload of that session's only non-expiring messages.
pub(crate) const FRESH: &str = "fresh";

pub(crate) struct Visitors {
    rng: Rng,
    /// Client with a short-lived session that has published a short-lived message.
    present: Option<Connection>,
    visits: usize,
    /// True if a visitor left without receiving a CONNACK.
    has_unanswered: bool,
}

impl Visitors {
    pub(crate) fn begin(world: &mut World) -> Self {
        let mut rng = Rng::new(world.seed, "visitors");
        let at = rng.index(world.machines.len());
        world.connect(at, persistent(LATECOMER), &[(PERISHABLE, 1)]);
        Self { rng, present: None, visits: 0, has_unanswered: false }
    }

    /// Ends the current visit and starts the next one, about once a second.
    pub(crate) fn act(&mut self, world: &World) {
        if !self.rng.one_in(SECOND) {
            return;
        }
        self.leave();
        self.visits += 1;
        let connect = wire::connect(Version::V5, &format!("visitor{}", self.visits)).session_expiry(EXPIRY_S);
        self.present = world.dial(self.rng.index(world.machines.len()), connect);
        if let Some(visitor) = &mut self.present {
            visitor.send(&wire::subscribe(Version::V5, 1, &[(VISITORS, 1)]));
            let message = wire::publish(Version::V5, PERISHABLE, b"expired").qos(1, 2);
            visitor.send(&message.props(&[prop::message_expiry_interval(EXPIRY_S)]).build());
        }
    }

    pub(crate) fn leave(&mut self) {
        if let Some(mut visitor) = self.present.take() {
            self.has_unanswered |= visitor.next().is_none();
        }
    }

    /// Lets the last messages expire once all nodes accept clients. A node that has just woken up delays new
    /// connections for seconds, and a message's lifetime starts only when the node reads its PUBLISH.
    pub(crate) fn await_expiry(&mut self, world: &mut World) {
        if std::mem::take(&mut self.has_unanswered) {
            world.run(u64::from(EXPIRY_S) * SECOND);
        }
    }
}
