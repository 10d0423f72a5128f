//! Wills and connection events when a client moves to another node, or its node stalls.

use primer_harness::{Broker, Client, wire::Will};

use crate::cluster::fixture::Cluster;

/// Connects a client that reports its presence at `state/ID`.
#[track_caller]
pub(crate) fn device(node: &Broker, id: &str, expiry_s: u32) -> Client {
    let topic = format!("state/{id}");
    let will = Will::new(&topic, b"offline").qos(1).retain();
    let mut client =
        Client::v5_with(node.addr(), id, |connect| connect.clean(false).session_expiry(expiry_s).will(will));
    client.publish_retained(&topic, "online", 1);
    client
}

#[test]
#[ignore = "slow"]
fn takeover_will_precedes_first_publish_of_new_connection() {
    let cluster = Cluster::start(3);
    let mut watcher = cluster.client(2, "watcher");
    watcher.subscribe("state/+", 1);
    for (id, expiry_s) in [("clean", 0), ("kept", 3600)] {
        let mut last = device(&cluster.nodes[0], id, expiry_s);
        assert_eq!(watcher.recv().text(), "online");
        for hop in 1..12 {
            let mut replaced = std::mem::replace(&mut last, device(&cluster.nodes[hop % 2], id, expiry_s));
            assert_eq!(replaced.expect_closed(), Some(0x8E));
            assert_eq!([watcher.recv().text(), watcher.recv().text()], ["offline", "online"], "{id}, hop {hop}");
        }
        last.disconnect();
    }
}

/// Regression: after a 3.2 s stall, all of the node's devices were declared dead, and no setting could change that.
#[test]
#[ignore = "slow"]
fn wan_node_stall_does_not_trigger_wills() {
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--set", "cluster.network=wan"]);
    let mut pump = device(&cluster.nodes[0], "pump", 3600);
    let mut watcher = cluster.client(1, "watcher");
    watcher.subscribe("state/+", 0x21); // without retained messages
    cluster.nodes[0].pause();
    watcher.expect_no_publish(std::time::Duration::from_secs(5));
    cluster.nodes[0].resume();
    pump.publish("state/pump", "still here", 1);
    assert_eq!(watcher.recv().text(), "still here");
}

/// Regression: `disconnected` arrived last, so observers believed that a connected client was offline.
#[test]
fn cross_node_takeover_emits_disconnected_before_connected() {
    let cluster = Cluster::start_with(2, &["--set", "sys.interval=10"]);
    for expiry_s in [0, 3600] {
        let id = format!("van{expiry_s}");
        let mut watchers = [0, 1].map(|at| cluster.client(at, ""));
        for watcher in &mut watchers {
            watcher.subscribe(&format!("$SYS/brokers/+/clients/{id}/+"), 0);
        }
        let mut connections = Vec::new();
        for (node, events) in cluster.nodes.iter().zip([&["/connected"][..], &["/disconnected", "/connected"]]) {
            connections.push(Client::v5_with(node.addr(), &id, |connect| connect.session_expiry(expiry_s)));
            for watcher in &mut watchers {
                for event in events {
                    let topic = watcher.recv().topic;
                    assert!(topic.ends_with(event), "expected {event}, got {topic}");
                }
            }
        }
    }
}

/// Regression: the new node couldn't wait for a frozen node, whose late `disconnected` became the last event.
#[test]
fn connected_is_last_event_after_leaving_frozen_node() {
    let mut cluster = Cluster::start_with(2, &["--set", "sys.interval=10"]);
    let _old = cluster.client(0, "van");
    let mut watcher = cluster.client(1, "");
    watcher.subscribe("$SYS/brokers/+/clients/van/+", 0);
    cluster.nodes[0].pause();
    let _new = cluster.client(1, "van");
    let connected = watcher.recv().topic;
    assert!(connected.ends_with("/connected"), "{connected}");
    cluster.nodes[0].resume();
    assert!(watcher.recv().topic.ends_with("/disconnected"));
    assert_eq!(watcher.recv().topic, connected);
}
