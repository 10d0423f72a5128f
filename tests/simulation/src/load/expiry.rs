//! Sessions and messages that expire while the faults go on. No node may bring them back.

use primer_harness::wire::{self, Packet, Version, prop};

use crate::{
    client::Connection,
    load::persistent,
    world::{SECOND, World},
};

/// Lifetime of the sessions and messages.
const EXPIRY_S: u32 = 1;

/// Reason code of a publish without subscribers.
const NO_SUBSCRIBERS: u8 = 0x10;

#[derive(Default)]
pub(crate) struct Expiring {
    /// Client that has a short session, and has published a short-lived message.
    visitor: Option<Connection>,
    visits: usize,
    /// Number of visitors that have got their SUBACK and their PUBACK.
    complete: usize,
}

impl Expiring {
    /// Leaves a session that stays away until the messages have expired.
    pub(crate) fn begin(world: &mut World) -> Self {
        let at = world.any();
        world.connect(at, persistent("latecomer"), &[("perishable", 1)]);
        Self::default()
    }

    /// Ends the last visit, and begins the next one.
    pub(crate) fn visit(&mut self, world: &World, at: usize) {
        self.leave();
        self.visits += 1;
        self.visitor =
            world.dial(at, wire::connect(Version::V5, &format!("visitor{}", self.visits)).session_expiry(EXPIRY_S));
        if let Some(visitor) = &mut self.visitor {
            visitor.send(&wire::subscribe(Version::V5, 1, &[("visitors", 1)]));
            let message = wire::publish(Version::V5, "perishable", b"expired").qos(1, 2);
            visitor.send(&message.props(&[prop::message_expiry_interval(EXPIRY_S)]).build());
        }
    }

    /// Checks a cluster without faults: no node has a session of a visitor, and no expired message is delivered.
    pub(crate) fn check(mut self, world: &mut World) {
        self.leave();
        world.count("expired sessions and messages", self.complete);
        // A node that restarts goes by the wall clock, which is real, and so loses up to all simulated time before.
        world.run(SECOND / 4);
        world.skip(world.steps + u64::from(EXPIRY_S) * SECOND);
        world.await_whole();
        for at in world.all() {
            let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
            world.until("the sessions of the visitors have ended", |world| {
                publisher.send(&wire::publish(Version::V5, "visitors", b"anybody?").qos(1, 1).build());
                (world.until("a PUBACK", |_| publisher.next()).reason() == Some(NO_SUBSCRIBERS)).then_some(())
            });
        }
        let at = world.any();
        let mut publisher = world.connect(at, wire::connect(Version::V5, ""), &[]);
        publisher.send(&wire::publish(Version::V5, "perishable", b"fresh").qos(1, 1).build());
        let mut latecomer = world.connect(at, persistent("latecomer"), &[]);
        let Packet::Publish(first) = world.until("the fresh message", |_| latecomer.next()) else {
            panic!("no PUBLISH")
        };
        assert_eq!(first.text(), "fresh");
        world.run(SECOND / 4);
        assert_eq!(latecomer.next(), None);
    }

    fn leave(&mut self) {
        if let Some(mut visitor) = self.visitor.take() {
            self.complete += usize::from(std::iter::from_fn(|| visitor.next()).count() == 3);
        }
    }
}
