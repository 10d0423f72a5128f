//! A node that stalls intermittently. The simulator runs each node on a single thread, so it can't expose these races.

use std::{thread, time::Duration};

use crate::cluster::fixture::Cluster;

const MESSAGES: u16 = 4_000;

/// Regression: each stall changed the route, which dropped QoS 0 messages and reordered QoS 1 messages.
#[test]
#[ignore = "slow"]
fn stalls_neither_drop_nor_reorder_messages() {
    let mut cluster = Cluster::start(3);
    thread::scope(|scope| {
        for (from, to, qos) in [(0, 1, 0), (0, 1, 1), (1, 2, 0), (1, 2, 1)] {
            let topic = format!("n/{from}/{qos}");
            let mut publisher = cluster.client(from, "");
            let mut subscriber = cluster.client(to, "");
            subscriber.subscribe(&topic, qos);
            scope.spawn(move || {
                for number in 1..=MESSAGES {
                    publisher.publish(&topic, number.to_string(), qos);
                    thread::sleep(Duration::from_millis(2));
                }
            });
            scope.spawn(move || {
                (1..=MESSAGES).for_each(|number| assert_eq!(subscriber.recv().text(), number.to_string()));
            });
        }
        // The longer stalls still change the route.
        for stall_ms in [500, 1_000].repeat(3) {
            cluster.nodes[1].pause();
            thread::sleep(Duration::from_millis(stall_ms));
            cluster.nodes[1].resume();
            thread::sleep(Duration::from_millis(600));
        }
    });
}
