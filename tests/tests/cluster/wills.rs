//! Wills of the clients of a dead node: published once by a survivor, and not for clients that are back in time.

use primer_harness::{Broker, Client, SILENCE, wire::Will};

use crate::cluster::fixture::{Cluster, DATA};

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

fn wills_come_once(fail: impl FnOnce(&mut Broker), come_back: impl FnOnce(&mut Broker)) {
    let mut cluster = Cluster::start_with(3, DATA);
    let devices =
        [("clean", 0), ("kept", 3600), ("quick", 3600)].map(|(id, expiry_s)| device(&cluster.nodes[0], id, expiry_s));
    let _bystander = device(&cluster.nodes[2], "bystander", 3600);
    let mut watcher = cluster.client(1, "watcher");
    watcher.subscribe("state/+", 0x21); // without retained messages
    fail(&mut cluster.nodes[0]);
    let _quick = device(&cluster.nodes[2], "quick", 3600);
    drop(devices);
    let mut heard: Vec<String> =
        watcher.recv_publishes(3).iter().map(|one| format!("{} {}", one.topic, one.text())).collect();
    heard.sort();
    assert_eq!(heard, ["state/clean offline", "state/kept offline", "state/quick online"]);
    come_back(&mut cluster.nodes[0]);
    cluster.client(0, "late").ping();
    watcher.expect_no_publish(3 * SILENCE);
}

#[test]
#[ignore = "slow"]
fn a_restarted_node_does_not_publish_wills_again() {
    wills_come_once(Broker::pause, Broker::restart);
}

#[test]
#[ignore = "slow"]
fn a_node_that_wakes_up_publishes_neither_its_own_wills_nor_those_of_others() {
    wills_come_once(Broker::pause, Broker::resume);
}

#[test]
#[ignore = "slow"]
fn the_will_of_a_replaced_connection_comes_before_the_first_publish_of_the_next() {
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

/// Regression: a node that systemd restarted at once published the wills before its clients could return.
#[test]
#[ignore = "slow"]
fn a_quick_restart_leaves_clients_the_time_to_return() {
    wills_come_once(Broker::restart, |_| ());
}

/// Regression: a stall of 3.2 s declared all devices of the node dead, and no setting could change that.
#[test]
#[ignore = "slow"]
fn a_node_behind_a_wan_may_stall_without_the_wills_of_its_clients() {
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

/// Regression: `disconnected` came last, and observers took a connected client for gone.
#[test]
fn a_takeover_at_another_node_announces_the_end_of_the_old_connection_first() {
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
                    assert!(topic.ends_with(event), "{topic} in place of {event}");
                }
            }
        }
    }
}

/// Regression: the new node could not wait for a frozen one, whose late `disconnected` was the last event.
#[test]
fn the_last_event_of_a_client_that_has_left_a_frozen_node_is_connected() {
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
