//! A node that has never reached its cluster, and therefore doesn't know whether the cluster requires a login.

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use primer_harness::{
    Broker, Client, Launch,
    cli::against,
    port::free_port,
    wire::{self, Version},
};

use crate::cluster::{
    accounts::{log_in, with_password},
    fixture::{Cluster, DATA, Relay, SECRET, await_ready, cluster_args, eventually},
};

const NOT_AUTHORIZED: u8 = 0x87;
const SERVER_UNAVAILABLE: u8 = 0x88;

/// Prepares a node whose advertised address is unreachable, so connections can only go through the seeds.
fn node(name: &str, port: u16) -> Launch {
    let own = cluster_args(name, port);
    Launch::new()
        .args(&own.iter().map(String::as_str).collect::<Vec<_>>())
        .args(&["--set", "cluster.advertise=127.0.0.1:1"])
}

fn joining(seed: u16) -> Launch {
    node("new", free_port()).args(&["--join", &format!("{SECRET}@127.0.0.1:{seed}")])
}

/// Connects anonymously as `van` with a clean start. Returns the reason code if the connection is rejected.
fn refusal(node: &Broker) -> Option<u8> {
    Client::try_open(node.addr(), &wire::connect(Version::V5, "van"))
        .err()
        .map(|rejection| rejection.code.expect("a CONNACK"))
}

/// Regression: an anonymous client took over a device's client identifier, and the device's acknowledged message was
/// lost in the merge.
#[test]
#[ignore = "slow"]
fn anonymous_client_is_rejected_until_accounts_sync() {
    let port = free_port();
    let first = node("first", port).args(DATA).env("PRIMER_CLUSTER__SECRET", SECRET).start();
    with_password(&first, "create", "van", "secret").assert_stderr(0, &[]);
    let mut van = log_in(&first, "van", "secret").expect("a user");
    van.subscribe("orders", 1);
    van.disconnect();
    let mut office = Client::v5(first.addr(), "office");
    assert_eq!(office.publish("orders", "seven", 1), 0);
    for number in 0..20 {
        office.publish_retained(&format!("ballast/{number}"), [0; 10_000], 1); // the accounts will arrive late
    }
    against(&first, "user require on").assert_stderr(0, &[]);

    let relay = Relay::to(port);
    relay.cut();
    let new = joining(relay.port).args(DATA).start();
    assert_eq!(refusal(&new), Some(SERVER_UNAVAILABLE));
    let _line = new.wait_for_line("has not received the cluster's users");
    against(&new, "cluster status").printed(0, &["new"]);

    relay.slow_down(200);
    relay.heal();
    eventually("the node has the accounts", || refusal(&new).expect("no gap") == NOT_AUTHORIZED);
    assert_eq!(log_in(&new, "van", "secret").expect("a user").recv().text(), "seven");
}

/// Regression: a program on a new node created a user for itself there, which then became valid across the whole
/// secured cluster.
#[test]
fn unsynced_node_admits_only_local_operator() {
    for args in [DATA, &[]] {
        let node = joining(free_port()).args(args).start();
        assert_eq!(refusal(&node), Some(SERVER_UNAVAILABLE));
        against(&node, "queue ls -h 127.0.0.1").failed(1, &["has not received the cluster's users"]);
        against(&node, "cluster status").printed(0, &["new"]);
    }
}

/// A seed that requires a login stops waiting for the other seeds after 10 seconds. A seed that allows anonymous access
/// must keep waiting.
#[test]
#[ignore = "slow"]
fn lone_seed_starts_cluster_only_if_login_is_required() {
    let lone_seed = || {
        let port = free_port();
        node("seed", port).args(&["--join", &format!("{SECRET}@127.0.0.1:{port},127.0.0.1:1")])
    };
    let open = lone_seed().start();
    let joiner = joining(1).args(&["--user", "app:secret"]).start();
    let closed = lone_seed().args(&["--user", "app:secret"]).start();
    let deadline = Instant::now() + Duration::from_secs(60);
    while refusal(&closed) == Some(SERVER_UNAVAILABLE) && Instant::now() < deadline {
        sleep(Duration::from_millis(200));
    }
    assert!(log_in(&closed, "app", "secret").is_ok());
    assert_eq!([refusal(&open), refusal(&joiner)], [Some(SERVER_UNAVAILABLE); 2]);
}

/// Regression: two new nodes that could reach only each other concluded that the cluster required no login.
#[test]
#[ignore = "slow"]
fn new_nodes_do_not_vouch_for_each_other() {
    let [first, second] = [free_port(), free_port()];
    let waiting = node("second", second).args(&["--join", &format!("{SECRET}@127.0.0.1:{first}")]).start();
    let third = joining(second).start();
    let _line = third.wait_for_line("connected to peer node=\"second\"");
    assert_eq!([refusal(&waiting), refusal(&third)], [Some(SERVER_UNAVAILABLE); 2]);
    let _first = node("first", first).env("PRIMER_CLUSTER__SECRET", SECRET).start();
    eventually("the cluster is known to allow anonymous clients", || refusal(&third).is_none());
}

#[test]
#[ignore = "slow"]
fn restarted_node_accepts_clients_while_peer_is_down() {
    let mut cluster = Cluster::start_with(2, DATA);
    cluster.nodes.iter().for_each(await_ready);
    against(&cluster.nodes[0], "queue create jobs").assert_stderr(0, &[]);
    cluster.nodes.iter_mut().for_each(Broker::kill9);
    cluster.nodes[0].start_again();
    assert_eq!(refusal(&cluster.nodes[0]), None);
}

/// Regression: the command printed `node "node first (ID)"`.
#[test]
fn reconnect_prints_node_name() {
    let port = free_port();
    let _first = node("first", port).env("PRIMER_CLUSTER__SECRET", SECRET).start();
    let new = joining(port).start();
    let _line = new.wait_for_line("user accounts are in sync with the cluster");
    against(&new, &format!("cluster reconnect 127.0.0.1:{port}")).printed(0, &["connected to node \"first\""]);
}
