//! Sessions follow their clients between live nodes without losing, duplicating or reordering messages.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

use primer_harness::{
    Broker, Client, SILENCE,
    wire::{self, Ack, Publish},
};

use crate::cluster::fixture::{Cluster, DATA, expect_numbers, publish_numbers, resume, subscribe_and_leave};

#[test]
#[ignore = "slow"]
fn subscriptions_and_backlog_move_in_order() {
    for args in [DATA, &[]] {
        let cluster = Cluster::start_with(3, args);
        subscribe_and_leave(&cluster.nodes[0], "van", "orders/#");
        for (round, node) in (0..).zip([1, 2, 0, 2]) {
            // The publisher moves between nodes too.
            for (part, from) in (3 * round..).zip(&cluster.nodes) {
                publish_numbers(from, "orders/7", part * 700..(part + 1) * 700);
            }
            let mut van = resume(&cluster.nodes[node], "van");
            assert!(van.session_present());
            expect_numbers(&mut van, round * 2100..(round + 1) * 2100);
            for (at, qos) in [(0, 0), (1, 0), (2, 0)] {
                cluster.client(at, "").publish("orders/now", "live", qos);
                assert_eq!(van.recv().text(), "live");
            }
            van.disconnect();
        }
    }
}

#[test]
#[ignore = "slow"]
fn roaming_client_gets_messages_once_in_order_under_load() {
    let cluster = Cluster::start_with(3, DATA);
    subscribe_and_leave(&cluster.nodes[0], "van", "from/+");
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        for at in 0..3 {
            let mut publisher = cluster.client(at, "");
            let is_over = &is_over;
            let numbers = (0..5_000).take_while(|_| !is_over.load(Ordering::Relaxed));
            scope.spawn(move || {
                numbers.for_each(|n| assert_eq!(publisher.publish(&format!("from/{at}"), n.to_string(), 1), 0));
            });
        }
        let mut next = [0; 3];
        for hop in 0..40 {
            let mut van = resume(&cluster.nodes[(hop + hop / 7) % 3], "van");
            van.manual_ack();
            for message in van.recv_publishes(40) {
                let from: usize = message.topic["from/".len()..].parse().expect("a node");
                assert_eq!(message.text(), next[from].to_string(), "hop {hop}, from node {from}");
                next[from] += 1;
                van.ack(&message);
            }
            van.disconnect();
        }
        is_over.store(true, Ordering::Relaxed);
    });
}

/// Leaves one QoS 2 exchange in each phase on node 0, runs `between`, and checks that node 1 completes them.
pub(crate) fn assert_exchanges_resume(between: impl FnOnce(&mut Cluster)) {
    let mut cluster = Cluster::start_with(2, DATA);
    let mut van = resume(&cluster.nodes[0], "van");
    let mut office = cluster.client(1, "office");
    van.manual_ack();
    van.subscribe("orders", 2);
    office.subscribe("bills", 2);
    office.publish("orders", "released", 2);
    office.publish("orders", "sent", 2);
    let [released, sent] = [van.recv(), van.recv()].map(|message| message.pid.expect("an identifier"));
    van.send_ack(Ack::Pubrec, released);
    van.await_ack(Ack::Pubrel, released);
    let bill = Publish { qos: 2, pid: Some(9), ..wire::publish(van.version(), "bills", b"once") };
    van.send(&bill.build());
    van.await_ack(Ack::Pubrec, 9);
    between(&mut cluster);

    let mut van = resume(&cluster.nodes[1], "van");
    van.manual_ack();
    van.await_ack(Ack::Pubrel, released);
    let again = van.recv();
    assert_eq!((&*again.text(), again.pid, again.dup), ("sent", Some(sent), true));
    van.publish_packet(bill, 2);
    van.publish("bills", "next", 2);
    assert_eq!([office.recv().text(), office.recv().text()], ["once", "next"]);
    van.expect_no_publish_before_ping();
}

#[test]
fn qos_2_exchanges_keep_packet_ids_after_move() {
    assert_exchanges_resume(|_| ());
}

#[test]
fn clean_start_discards_session_on_all_nodes() {
    let cluster = Cluster::start_with(3, DATA);
    for expiry_s in [0, 3600] {
        subscribe_and_leave(&cluster.nodes[0], "van", "orders");
        publish_numbers(&cluster.nodes[0], "orders", 0..3);
        let van = Client::v5_with(cluster.nodes[1].addr(), "van", |connect| connect.session_expiry(expiry_s));
        assert!(!van.session_present());
        (0..3).for_each(|at| assert_eq!(cluster.client(at, "").publish("orders", "x", 1), 0x10, "no subscribers"));
        van.disconnect();
        let mut van = resume(&cluster.nodes[2], "van");
        assert_eq!(van.session_present(), expiry_s > 0);
        van.expect_no_publish(SILENCE / 4);
    }
}

#[test]
fn unsubscribe_applies_to_node_that_was_offline() {
    let mut cluster = Cluster::start_with(2, DATA);
    subscribe_and_leave(&cluster.nodes[1], "van", "old");
    cluster.nodes[1].kill9();
    let mut van = resume(&cluster.nodes[0], "van");
    assert_eq!(van.unsubscribe("old"), 0);
    van.subscribe("new", 1);
    cluster.nodes[1].start_again();
    assert_eq!(cluster.client(1, "").publish("old", "x", 1), 0x10);
    publish_numbers(&cluster.nodes[1], "new", 0..1);
    expect_numbers(&mut van, 0..1);
}

#[test]
fn follower_does_not_deliver_rejected_message() {
    let cluster =
        Cluster::start_with(2, &["--set", "sessions.max_queued_messages=3", "--set", "sessions.overflow=reject"]);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    publish_numbers(&cluster.nodes[1], "orders", 0..3);
    (0..2).for_each(|at| assert_eq!(cluster.client(at, "").publish("orders", "refused", 1), 0x97));
    let mut van = resume(&cluster.nodes[1], "van");
    expect_numbers(&mut van, 0..3);
    van.expect_no_publish(SILENCE);
}

/// Regression: the new leader stored all resumed messages under one packet identifier and resent only one of them.
#[test]
fn in_flight_messages_survive_move_and_restart() {
    let mut cluster = Cluster::start_with(2, DATA);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    (0..5).for_each(|n| assert_eq!(cluster.client(0, "").publish("orders", n.to_string(), 2), 0));
    let in_flight = |node: &Broker| {
        let mut van = resume(node, "van");
        van.manual_ack();
        van.recv_publishes(5).iter().map(|message| (message.pid, message.text())).collect::<Vec<_>>()
    };
    let first = in_flight(&cluster.nodes[0]);
    assert_eq!(in_flight(&cluster.nodes[1]), first);
    cluster.nodes[1].restart();
    assert_eq!(in_flight(&cluster.nodes[1]), first);
}

/// Regression: if the new leader's claim arrived just as the old connection closed, the former leader recorded the
/// disconnect on that claim. The new leader then concluded that the client had moved again, and disconnected it.
#[test]
#[ignore = "slow"]
fn client_stays_connected_when_move_races_disconnect() {
    let cluster = Cluster::start(2);
    for turn in 0..200 {
        let mut van = resume(&cluster.nodes[turn % 2], "van");
        van.ping();
        van.abort();
    }
}
