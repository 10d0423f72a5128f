//! Tests `primer cluster`: brokers joining and leaving at runtime.

use std::net::TcpListener;

use primer_harness::{
    Broker, Client, Launch, TIMEOUT,
    cli::{self, against},
    port::free_port,
    wire::{self, Version},
};
use serde_json::Value;

use crate::cluster::fixture::{SECRET, cluster_args, eventually, json, primer};

/// Starts a standalone broker with a data directory. Returns the broker and its arguments.
fn start_standalone(name: &str) -> (Broker, Vec<String>) {
    let args = cluster_args(name, free_port());
    let args: Vec<String> = args.into_iter().chain(["--data".to_owned(), "data".to_owned()]).collect();
    (Broker::with_args(&args.iter().map(String::as_str).collect::<Vec<_>>()), args)
}

fn states(node: &Broker) -> Vec<String> {
    let status = json(node, &["cluster", "status"]);
    let nodes = status["nodes"].as_array().into_iter().flatten();
    let text = |node: &Value, field: &str| node[field].as_str().unwrap_or_default().to_owned();
    nodes.map(|node| format!("{} {}", text(node, "name"), text(node, "state"))).collect()
}

#[track_caller]
fn fails(node: &Broker, arguments: &[&str], word: &str) {
    let output = primer(node, arguments);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && stderr.contains(word), "{arguments:?}: {stderr}");
}

#[test]
#[ignore = "slow"]
fn brokers_join_and_leave_at_runtime() {
    let (mut first, _) = start_standalone("one");
    let (mut two, _) = start_standalone("two");
    fails(&two, &["cluster", "status"], "not part of a cluster");
    let created = json(&first, &["cluster", "create"]);
    let invitation = created["join"].as_str().expect("a line").to_owned();
    let secret = json(&first, &["cluster", "secret"]);
    assert_ne!(json(&first, &["cluster", "create"])["join"], invitation, "each invitation must be unique");
    assert_eq!(json(&first, &["cluster", "secret"]), secret, "the cluster secret must not change");
    // After a wrong secret or address, the broker is still standalone and can try again.
    let host = invitation.rsplit_once('@').expect("SECRET@HOST").1;
    fails(&two, &["cluster", "join", &format!("a secret with a mistake@{host}")], "cluster secret mismatch");
    fails(
        &two,
        &["cluster", "join", &format!("{SECRET}@127.0.0.1:{}", free_port())],
        "failed to connect to a cluster node",
    );
    json(&two, &["cluster", "join", &invitation]);
    eventually("both nodes are connected", || states(&first) == ["one here", "two connected"]);
    // Both remember the cluster.
    first.kill9();
    two.kill9();
    first.start_again();
    two.start_again();
    eventually("both nodes have reconnected", || states(&two) == ["two here", "one connected"]);
    let mut there = Client::v5(first.addr(), "there");
    there.subscribe("#", 1);
    let mut here = Client::v5(two.addr(), "here");
    assert_eq!(here.publish("a", "both", 1), 0);
    assert_eq!(there.recv().text(), "both");
    // Regression: clients stayed connected, and received PUBACKs for messages that never reached the cluster.
    let left = json(&two, &["cluster", "leave"]);
    assert_eq!(here.expect_closed(), Some(0x9C), "expected reason code \"Use another server\"");
    assert!(two.wait(TIMEOUT).is_some_and(|status| status.success()));
    eventually("the remaining node has forgotten the one that left", || states(&first) == ["one here"]);
    there.expect_no_publish_before_ping();
    // The departed node serves no clients, even if no other node is there to reject it.
    first.pause();
    two.start_again();
    assert!(Client::try_open(two.addr(), &wire::connect(Version::V5, "here")).is_err());
    assert!(two.wait(TIMEOUT).is_some_and(|status| !status.success()));
    first.resume();
    json(&first, &["cluster", "forget", "--undo", left["id"].as_str().expect("an identifier")]);
    two.start_again();
    assert_eq!(Client::v5(two.addr(), "here").publish("a", "back", 1), 0);
    assert_eq!(there.recv().text(), "back");
}

#[test]
fn last_node_leaves_cluster_with_its_data() {
    let (mut only, _) = start_standalone("only");
    json(&only, &["cluster", "create"]);
    Client::v5(only.addr(), "").publish("$queue/jobs", "kept", 1);
    assert_eq!(json(&only, &["cluster", "leave"])["was_alone"], true);
    assert!(only.wait(TIMEOUT).is_some_and(|status| status.success()));
    only.start_again();
    fails(&only, &["cluster", "status"], "not part of a cluster");
    assert_eq!(json(&only, &["queue", "get", "jobs"])[0]["text"], "kept");
}

/// Regression: after starting with `--join`, a broker restarted without it came up standalone.
#[test]
#[ignore = "slow"]
fn broker_remembers_cluster_without_join_flag() {
    let port = free_port();
    let first = cluster_args("first", port);
    let seed = format!("{SECRET}@127.0.0.1:{port}");
    let args: Vec<&str> = first.iter().map(String::as_str).chain(["--join", &seed]).collect();
    let first = Broker::with_args(&args);
    let (mut second, args) = start_standalone("second");
    second.kill9();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    for with in [&["--join", &*seed][..], &[]] {
        second.set_args(&[&args[..], with].concat());
        second.start_again();
        eventually("the node has rejoined the cluster", || states(&first) == ["first here", "second connected"]);
        second.kill9();
        eventually("the node is down", || states(&first) != ["first here", "second connected"]);
    }
}

/// A node that cannot join logs the reason once.
#[test]
fn wrong_secret_is_logged_and_joins_are_audited() {
    let port = free_port();
    let seed = |secret: &str| format!("{secret}@127.0.0.1:{port}");
    let start = |name: &str, port: u16, seed: String| {
        let args = cluster_args(name, port);
        Broker::with_args(&args.iter().map(String::as_str).chain(["--join", &seed]).collect::<Vec<_>>())
    };
    let first = start("first", port, seed(SECRET));
    let second = start("second", free_port(), seed("a secret with a mistake"));
    let _line = second.wait_for_line("cluster secret mismatch");
    assert_eq!(second.stderr().matches("cluster secret mismatch").count(), 1);

    let third = start("third", free_port(), seed(SECRET));
    let _line = third.wait_for_line("connected to peer node=\"first\"");
    for (kind, what) in [("refusal", "wrong cluster secret"), ("sign_in", "joined the cluster")] {
        let entries = json(&first, &["audit", "--kind", kind])["entries"].take();
        let [entry] = &entries.as_array().expect("a list")[..] else { panic!("expected exactly one entry: {entries}") };
        assert!(entry["what"].to_string().contains(what) && entry["from"] == "127.0.0.1", "{entry}");
    }
}

#[test]
fn invite_prints_only_invitation_to_stdout() {
    let (one, _) = start_standalone("one");
    let (two, _) = start_standalone("two");
    let invited = against(&one, "cluster invite");
    invited.assert_stderr(0, &["expires in 15 minutes", "primer init --join"]);
    json(&two, &["cluster", "join", invited.stdout.trim_end()]);
    eventually("both nodes are connected", || states(&one) == ["one here", "two connected"]);
}

#[test]
fn health_waits_for_broker_to_start() {
    let port = free_port();
    // Drop the first connection, so that the command can only succeed by retrying.
    let listener = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
    listener.set_nonblocking(true).expect("a nonblocking listener");
    let waiting = cli::start(&["health", "--wait", "1m", "-p", &port.to_string()]);
    eventually("the command connects", || listener.accept().is_ok());
    drop(listener);

    let _broker = Launch::new().port(port).start();
    assert_eq!(cli::end(waiting).text(), "ready\n");
}

#[test]
fn ready_waits_for_second_node_until_timeout() {
    let (one, _) = start_standalone("one");
    let invitation = against(&one, "cluster invite").stdout;
    let waiting = cli::start(&["cluster", "ready", "--wait", "1m", "-p", &one.port().to_string()]);
    against(&one, "cluster ready --wait 500ms").failed(1, &["not safe to stop the broker"]);

    let (two, _) = start_standalone("two");
    json(&two, &["cluster", "join", invitation.trim_end()]);
    assert_eq!(cli::end(waiting).text(), "safe to stop the broker\n");
}

/// Regression: nothing reported that two running nodes had the same name.
#[test]
fn duplicate_node_name_raises_alarm() {
    let (one, _) = start_standalone("gate");
    let (two, _) = start_standalone("gate");
    json(&two, &["cluster", "join", against(&one, "cluster invite").stdout.trim_end()]);
    eventually("the alarm is raised", || {
        against(&one, "status").stdout.contains("more than one running node is named \"gate\"")
    });
}
