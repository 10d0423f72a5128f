//! Clients whose wills are numbered messages.

use std::collections::BTreeSet;

use primer_harness::wire::{self, Connect, Version, Will};

use super::numbers::{Number, Numbers};
use crate::world::{Connection, World};

fn with_will(number: Number, expiry_s: u32) -> Connect {
    let will = Will::new(&format!("n/{number}"), number.to_string().as_bytes()).qos(2);
    wire::connect(Version::V5, &format!("mortal{number}")).clean(false).session_expiry(expiry_s).will(will)
}

#[derive(Default)]
pub(crate) struct Wills {
    clients: Vec<(Number, Connection)>,
    /// Wills that must not be published.
    pub(crate) unwanted: BTreeSet<Number>,
}

/// A client that connects to the next node as soon as its own fails, so its will must not be published.
pub(crate) struct FailoverClient {
    connection: Connection,
    connect: Connect,
    node: usize,
}

impl Wills {
    /// Connects two clients with wills to a node: one with a persistent session, and one without.
    pub(crate) fn connect_will_clients(&mut self, world: &World, numbers: &mut Numbers, at: usize) {
        for expiry_s in [0, 3600] {
            let number = numbers.add(at, None, world.steps).number;
            self.clients.extend(world.dial(at, with_will(number, expiry_s)).map(|connection| (number, connection)));
        }
    }

    /// Drops these clients' connections. The will of each client that received a CONNACK counts as acknowledged.
    pub(crate) fn drop_will_clients(&mut self, world: &World, numbers: &mut Numbers) {
        for (number, mut connection) in self.clients.drain(..) {
            if connection.next().is_some_and(|connack| connack.reason() == Some(0)) {
                numbers.get_mut(number).acknowledged_at = Some(world.steps);
            }
        }
    }

    pub(crate) fn add_failover_client(
        &mut self,
        world: &mut World,
        numbers: &mut Numbers,
        node: usize,
    ) -> FailoverClient {
        let number = numbers.add(node, None, world.steps).number;
        self.unwanted.insert(number);
        let connect = with_will(number, world.rng.pick(&[0, 3600]));
        FailoverClient { connection: world.connect(node, connect.clone(), &[]), connect, node }
    }

    /// Allows the last survivor's will to be published, though still only once.
    pub(crate) fn allow_last(&mut self) {
        self.unwanted.pop_last();
    }
}

impl FailoverClient {
    /// Reconnects to the next node and returns the new connection.
    pub(crate) fn reconnect_to_next_node(self, world: &World) -> Connection {
        drop(self.connection);
        world.dial((self.node + 1) % world.machines.len(), self.connect).unwrap()
    }
}
