//! The cluster secret and node identity in backups, in cloned data directories, and across a rotation.

use std::{process::Command, time::Duration};

use primer_harness::{Broker, Client, Launch, TIMEOUT, port::free_port, program};

use crate::cluster::fixture::{
    Cluster, DATA, SECRET, await_ready, cluster_args, eventually, expect_numbers, json, primer, publish_numbers,
    status_of, worker,
};

fn stop(node: &mut Broker) {
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some());
}

fn run_in_node_dir(node: &Broker, arguments: &[&str]) {
    let output = program::command().args(arguments).current_dir(node.dir()).output().expect("failed to run primer");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// Starts an additional broker with the given name and arguments.
fn start(name: &str, arguments: &[&str]) -> Broker {
    let own = cluster_args(name, free_port());
    Broker::with_args(&own.iter().map(String::as_str).chain(arguments.iter().copied()).collect::<Vec<_>>())
}

fn invitation(node: &Broker, command: &str) -> String {
    json(node, &["cluster", command])["join"].as_str().expect("a line").to_owned()
}

fn node_count(node: &Broker) -> usize {
    json(node, &["cluster", "status"])["nodes"].as_array().expect("a list").len()
}

/// Regression: a backup that was test-restored on a spare machine joined the cluster in place of the original node.
#[test]
#[ignore = "slow"]
fn restored_broker_has_no_secrets_and_does_not_auto_connect() {
    let mut cluster = Cluster::start_with(2, DATA);
    let join = invitation(&cluster.nodes[1], "invite");
    let far = Broker::start();
    let remote = format!("mqtt://{}", far.addr());
    json(
        &cluster.nodes[0],
        &["bridge", "create", "up", &remote, "--in", "do/#", "--remote-username=u", "--remote-password=hunter2"],
    );
    let node = &mut cluster.nodes[0];
    stop(node);
    for (option, has_secrets) in [(&[][..], true), (&["--without-secrets"], false)] {
        run_in_node_dir(node, &[&["backup", "--data", "data", "all.jsonl"], option].concat());
        let dump = std::fs::read_to_string(node.dir().join("all.jsonl")).expect("a dump");
        // A string has three possible base64 encodings, depending on its alignment.
        let has_password = ["aHVudGVy", "h1bnRlcj", "odW50ZXIy"].iter().any(|form| dump.contains(form));
        assert_eq!([has_password, dump.contains(r#""name":"$cluster""#)], [has_secrets, false]);
    }
    run_in_node_dir(node, &["restore", "--data", "spare", "all.jsonl"]);
    node.start_again();

    let data = cluster.nodes[0].dir().join("spare");
    let spare = start("spare", &["--data", data.to_str().expect("a path"), "--join", &join]);
    let _line = spare.wait_for_line("run `primer cluster join` to rejoin the cluster");
    let _line = spare.wait_for_line("restored from a dump without its secrets");
    assert!(String::from_utf8_lossy(&primer(&spare, &["bridge", "resume", "up"]).stderr).contains("bridge update"));
    json(&spare, &["bridge", "update", "up", "--remote-password=hunter2"]);
    assert_eq!(json(&spare, &["bridge", "show", "up"])["state"], "paused");
    assert!(!primer(&spare, &["cluster", "status"]).status.success());
    json(&spare, &["bridge", "resume", "up"]);
    eventually("the bridge connects", || json(&spare, &["bridge", "show", "up"])["counters"]["connects"] != 0);
    assert_eq!(node_count(&cluster.nodes[1]), 2);
    json(&spare, &["cluster", "join"]);
    eventually("the spare joins as a separate node", || node_count(&cluster.nodes[1]) == 3);
}

/// Regression: the clone replaced the live node, whose subscribers then received no messages from other nodes.
#[test]
#[ignore = "slow"]
fn clone_of_live_node_is_reported_and_rejected() {
    let mut cluster = Cluster::start_with(2, DATA);
    let join = invitation(&cluster.nodes[1], "secret");
    await_ready(&cluster.nodes[0]);
    let original = &mut cluster.nodes[0];
    stop(original);
    let copied = Command::new("cp").args(["-a", "data", "copy"]).current_dir(original.dir()).status();
    assert!(copied.expect("cp runs").success());
    original.start_again();
    let data = original.dir().join("copy");
    await_ready(original);
    let mut reader = worker(original, "n");
    let _copy = start("node0", &["--data", data.to_str().expect("a path"), "--join", &join]);
    let third = &cluster.nodes[1];
    assert!(third.wait_for_line("running as the same node node=\"node0\"").contains("peer=127.0.0.1"));
    assert_eq!(status_of(third, 0)["copy_at"], "127.0.0.1");
    publish_numbers(third, "n", 0..5);
    expect_numbers(&mut reader, 0..5);

    cluster.nodes[0].kill9();
    eventually("the original is lost", || status_of(&cluster.nodes[1], 0)["state"] == "lost");
    std::thread::sleep(Duration::from_secs(2)); // the copy dials each second
    cluster.nodes[0].start_again();
    await_ready(&cluster.nodes[0]);
    let mut reader = worker(&cluster.nodes[0], "m");
    publish_numbers(&cluster.nodes[1], "m", 0..5);
    expect_numbers(&mut reader, 0..5);
}

/// Regression: the jobs in the backup were delivered a second time, and after a rotation `join` reported success
/// without doing anything.
#[test]
#[ignore = "slow"]
fn restored_broker_explains_why_join_fails() {
    let mut cluster = Cluster::start_with(2, DATA);
    let join = invitation(&cluster.nodes[1], "secret");
    let node = &mut cluster.nodes[0];
    Client::v5(node.addr(), "").publish("$queue/jobs", "once", 1);
    stop(node);
    run_in_node_dir(node, &["backup", "--data", "data", "all.jsonl"]);
    run_in_node_dir(node, &["restore", "--data", "spare", "all.jsonl"]);
    json(&cluster.nodes[1], &["cluster", "rotate"]);

    let data = cluster.nodes[0].dir().join("spare");
    let spare = start("spare", &["--data", data.to_str().expect("a path"), "--join", &join]);
    for (options, why) in [(&[][..], "--with-messages"), (&["--with-messages"], "cluster secret mismatch")] {
        let refused = primer(&spare, &[&["cluster", "join"], options].concat());
        assert!(String::from_utf8_lossy(&refused.stderr).contains(why), "{refused:?}");
    }
}

#[test]
#[ignore = "slow"]
fn secret_rotates_without_downtime() {
    let mut cluster = Cluster::start_with(3, DATA);
    let old = invitation(&cluster.nodes[0], "secret");
    await_ready(&cluster.nodes[2]);
    stop(&mut cluster.nodes[2]);
    let mut reader = worker(&cluster.nodes[1], "n");
    json(&cluster.nodes[0], &["cluster", "rotate"]);
    json(&cluster.nodes[0], &["cluster", "rotate"]);
    let new = invitation(&cluster.nodes[0], "secret");
    assert!(old.contains(SECRET) && !new.contains(SECRET));
    publish_numbers(&cluster.nodes[0], "n", 0..5);
    expect_numbers(&mut reader, 0..5);

    let stranger = start("stranger", &[]);
    assert!(
        String::from_utf8_lossy(&primer(&stranger, &["cluster", "join", &old]).stderr)
            .contains("cluster secret mismatch")
    );
    // Both nodes still have the old secret on their command line, and one has missed the rotations.
    cluster.nodes[0].restart();
    cluster.nodes[2].start_again();
    let secret_of = |line: &str| line.split_once('@').expect("a line").0.to_owned();
    eventually("the late node has the secret", || {
        secret_of(&invitation(&cluster.nodes[2], "secret")) == secret_of(&new)
    });
    let newcomer = start("newcomer", &["--join", &new]);
    eventually("all nodes are connected", || node_count(&newcomer) == 4);
    Client::v5(newcomer.addr(), "").publish("n", "5", 1);
    expect_numbers(&mut reader, 5..6);
}

#[test]
fn example_secret_from_docs_is_rejected() {
    let guide = include_str!("../../../docs/guides/clusters.md");
    let line = guide.lines().find_map(|line| line.trim().strip_prefix("primer init --join ")).expect("an example");
    assert!(Launch::new().args(&["--join", line]).refusal().contains("example from the documentation"));
    let refused = primer(&start("alone", &[]), &["cluster", "join", line]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("example from the documentation"));
}
