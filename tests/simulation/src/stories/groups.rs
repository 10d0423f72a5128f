//! Share groups whose members have persistent sessions.

use primer_harness::wire::{self, Packet, Version};

use crate::{
    load::persistent,
    world::{SECOND, World},
};

/// Regression: a message bound for a member on a dead node was acknowledged, yet sat for 3 s only in the memory of the
/// publisher's node. Publishers waited even less for an unsteady node.
#[test]
fn acked_message_for_member_on_dead_node_is_durable() {
    for stalls in [0, 2] {
        let mut world = World::start(0, 2);
        let _member = world.connect(0, persistent("member"), &[("$share/g/orders", 1)]);
        let mut publisher = world.connect(1, wire::connect(Version::V5, ""), &[]);
        for _ in 0..stalls {
            world.cut_off(0);
            world.run(3 * SECOND / 2);
            world.heal();
            world.await_fully_connected();
        }
        world.run(SECOND);
        world.cut_power(0);
        publisher.send(&wire::publish(Version::V5, "orders", b"paid").qos(1, 1).build());
        assert_eq!(world.until("a PUBACK", |_| publisher.next()).reason(), Some(0));
        world.cut_power_losing_unsynced(1);
        world.all().for_each(|at| world.boot(at));
        world.await_fully_connected();
        let mut member = world.connect(0, persistent("member"), &[]);
        let message = world.until("the message", |_| member.next());
        assert!(matches!(&message, Packet::Publish(message) if message.text() == "paid"), "{message:?}");
    }
}
