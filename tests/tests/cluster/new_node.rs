//! A node that has never reached its cluster, and so does not know whether the cluster requires a login.

use primer_harness::{
    Broker, Client, Launch,
    port::free_port,
    ran::against,
    wire::{self, Version},
};

use crate::cluster::{
    accounts::{log_in, with_password},
    fixture::{Cluster, DATA, Relay, SECRET, await_ready, cluster_args, eventually},
};

const NOT_AUTHORIZED: u8 = 0x87;
const SERVER_UNAVAILABLE: u8 = 0x88;

const WAIT: &str = "PRIMER_CLUSTER__WAIT_FOR_ACCOUNTS";

/// Prepares a node at whose advertised address nobody listens, which leaves the seeds.
fn node(name: &str, port: u16) -> Launch {
    let own = cluster_args(name, port);
    Launch::new().args(&own.iter().map(String::as_str).collect::<Vec<_>>()).args(&["--advertise", "127.0.0.1:1"])
}

fn joining(seed: u16) -> Launch {
    node("new", free_port()).args(&["--join", &format!("{SECRET}@127.0.0.1:{seed}")])
}

/// Connects without a login and with a clean start, as the client `van`. Returns the reason code of a refusal.
fn refusal(node: &Broker) -> Option<u8> {
    Client::try_open(node.addr(), &wire::connect(Version::V5, "van")).err().map(|one| one.code.expect("a CONNACK"))
}

/// Regression: a stranger took the client identifier of a device, whose acknowledged message was lost in the merge.
#[test]
#[ignore = "slow"]
fn no_stranger_gets_in_before_the_accounts_have_arrived() {
    let port = free_port();
    let first = node("first", port).args(DATA).env("PRIMER_CLUSTER__SECRET", SECRET).start();
    with_password(&first, "add", "van", "secret").said(0, &[]);
    let mut van = log_in(&first, "van", "secret").expect("a user");
    van.subscribe("orders", 1);
    van.disconnect();
    let mut office = Client::v5(first.addr(), "office");
    assert_eq!(office.publish("orders", "seven", 1), 0);
    for number in 0..20 {
        office.publish_retained(&format!("ballast/{number}"), [0; 10_000], 1); // the accounts will arrive late
    }
    against(&first, "user require on").said(0, &[]);

    let relay = Relay::to(port);
    relay.cut();
    let new = joining(relay.port).args(DATA).start();
    assert_eq!(refusal(&new), Some(SERVER_UNAVAILABLE));
    let _line = new.wait_for_line("wait_for_accounts = false");
    against(&new, "cluster status").printed(0, &["new"]);

    relay.slow_down(200);
    relay.heal();
    eventually("the node has the accounts", || refusal(&new).expect("no gap") == NOT_AUTHORIZED);
    assert_eq!(log_in(&new, "van", "secret").expect("a user").recv().text(), "seven");
}

/// Regression: a program on a new box made itself a user there, which then held in the whole closed cluster.
#[test]
fn no_command_gives_access_to_the_cluster() {
    let node = joining(free_port()).start();
    with_password(&node, "add", "mallory", "secret").failed(1, &["never reached the cluster"]);
    let script = node.dir().join("spy.rhai");
    std::fs::write(&script, r#"rule("spy", "in", |msg| { ok });"#).expect("the script is writable");
    let apply = format!("rules apply {}", script.display());
    for words in [
        "key add mallory",
        "backup empty.gz",
        "device add mallory",
        "cluster create",
        "cluster rotate",
        "dashboard",
        &apply,
    ] {
        against(&node, words).failed(1, &["never reached the cluster"]);
    }
}

#[test]
#[ignore = "slow"]
fn a_node_serves_after_a_restart_while_its_peer_is_dead() {
    for args in [DATA, &[]] {
        let mut cluster = Cluster::start_with(2, args);
        cluster.nodes.iter().for_each(await_ready);
        against(&cluster.nodes[0], "queue create jobs").said(0, &[]);
        cluster.nodes.iter_mut().for_each(Broker::kill9);
        cluster.nodes[0].start_again();
        assert_eq!(refusal(&cluster.nodes[0]), None);
    }
}

#[test]
fn the_operator_can_decide_either_way() {
    let open = joining(free_port()).args(DATA).env(WAIT, "false").start();
    let closed = joining(free_port()).env(WAIT, "true").start();
    assert_eq!([refusal(&open), refusal(&closed)], [None, Some(SERVER_UNAVAILABLE)]);
    with_password(&open, "add", "ann", "secret").said(0, &[]);
}

/// Regression: a local program left the cluster and was told its secret, replaced the definition of a queue, banned the
/// administrator, and published. All changes reached the closed cluster later.
#[test]
#[ignore = "slow"]
fn a_local_program_without_a_login_can_only_look() {
    let node = joining(free_port()).args(DATA).start();
    for words in ["cluster leave", "cluster forget 0123456789abcdef", "queue create jobs", "device ban --user admin"] {
        against(&node, words).failed(1, &["never reached the cluster"]);
    }
    let mut stranger = Client::v5(node.addr(), "");
    assert_eq!(stranger.publish_retained("door", "open", 1), NOT_AUTHORIZED);
    assert_eq!(stranger.subscribe("$queue/jobs", 1), NOT_AUTHORIZED);
    against(&node, "log append events forged").failed(1, &["never reached the cluster"]);
    against(&node, "queue ls").printed(0, &["no queues"]);
}
