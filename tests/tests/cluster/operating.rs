//! Planned maintenance on a cluster with persistent sessions: `ready`, `drain`, restarts, joining and leaving.

use std::{ops::Range, process::Command};

use primer_harness::{
    Broker, Client, TIMEOUT,
    port::free_port,
    program,
    wire::{self, Version},
};

use crate::cluster::fixture::{
    Cluster, DATA, await_messages, await_ready, cluster_args, expect_numbers, json, primer, publish_numbers, resume,
    subscribe_and_leave, worker,
};

#[test]
#[ignore = "slow"]
fn drain_hands_over_sessions_and_queues() {
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--set", "cluster.copies=1"]);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    let mut connected = resume(&cluster.nodes[0], "connected");
    publish_numbers(&cluster.nodes[0], "orders", 0..2_000);
    assert_eq!(primer(&cluster.nodes[0], &["cluster", "ready"]).status.code(), Some(1));

    json(&cluster.nodes[0], &["queue", "create", "here", "--local"]);
    publish_numbers(&cluster.nodes[0], "$queue/here", 0..3);
    publish_numbers(&cluster.nodes[0], "$queue/jobs", 0..500);
    let rejected_leave = primer(&cluster.nodes[0], &["cluster", "leave"]);
    assert!(
        String::from_utf8_lossy(&rejected_leave.stderr).contains("3 messages in local queues"),
        "{rejected_leave:?}"
    );
    assert_eq!(json(&cluster.nodes[0], &["cluster", "drain"])["only_here"], 3);
    assert_eq!(connected.expect_closed(), Some(0x9C), "expected reason code Use Another Server");
    let refused = Client::try_open(cluster.nodes[0].addr(), &wire::connect(Version::V5, "van"));
    assert_eq!(refused.err().and_then(|refused| refused.code), Some(0x88));
    let last_drain = primer(&cluster.nodes[1], &["cluster", "drain"]);
    assert!(String::from_utf8_lossy(&last_drain.stderr).contains("node0 is draining"), "{last_drain:?}");
    let status = primer(&cluster.nodes[1], &["status"]);
    assert!(String::from_utf8_lossy(&status.stdout).contains("\"node0\" is draining"), "{status:?}");
    assert_eq!(primer(&cluster.nodes[0], &["health"]).status.code(), Some(1));
    json(&cluster.nodes[0], &["cluster", "resume"]);
    json(&cluster.nodes[0], &["health"]);
    assert!(resume(&cluster.nodes[0], "connected").session_present());

    cluster.nodes[0].kill9();
    expect_numbers(&mut resume(&cluster.nodes[1], "van"), 0..2_000);
    expect_numbers(&mut worker(&cluster.nodes[1], "$queue/jobs"), 0..500);
    await_messages(&cluster.nodes[1], "here", 0);
}

#[test]
#[ignore = "slow"]
fn rolling_restart_of_diskless_nodes_keeps_messages() {
    let mut cluster = Cluster::start(3);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    for (round, node) in (0..).zip(&mut cluster.nodes) {
        publish_numbers(node, "orders", round * 100..(round + 1) * 100);
        await_ready(node);
        node.terminate();
        assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()));
        node.start_again();
    }
    let mut got: Vec<u32> = resume(&cluster.nodes[0], "van")
        .recv_publishes(300)
        .iter()
        .map(|message| message.text().parse().expect("a number"))
        .collect();
    got.sort_by_key(|number| number / 100);
    assert!(got.into_iter().eq(0..300));
}

#[test]
#[ignore = "slow"]
fn sessions_predating_cluster_survive_their_node_leaving() {
    let mut nodes = ["first", "second"].map(|name| {
        let args = cluster_args(name, free_port());
        Broker::with_args(&args.iter().map(String::as_str).chain(DATA.iter().copied()).collect::<Vec<_>>())
    });
    subscribe_and_leave(&nodes[0], "van", "orders");
    publish_numbers(&nodes[0], "orders", 0..100);
    publish_numbers(&nodes[0], "$queue/jobs", 0..100);
    let invitation = json(&nodes[0], &["cluster", "create"]);
    json(&nodes[1], &["cluster", "join", invitation["join"].as_str().expect("a line")]);
    await_ready(&nodes[0]);
    nodes[0].restart(); // the old messages keep their identifiers
    publish_numbers(&nodes[0], "orders", 100..200);
    json(&nodes[0], &["cluster", "leave"]);
    assert!(nodes[0].wait(TIMEOUT).is_some());
    let mut van = resume(&nodes[1], "van");
    publish_numbers(&nodes[1], "orders", 200..201);
    expect_numbers(&mut van, 0..201);

    await_messages(&nodes[1], "jobs", 100);
    expect_numbers(&mut worker(&nodes[1], "$queue/jobs"), 0..100);
}

#[test]
#[ignore = "slow"]
fn follower_backup_restores_session_on_standalone_broker() {
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--set", "cluster.copy_sync=batch"]);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    publish_numbers(&cluster.nodes[0], "orders", 0..20);
    publish_numbers(&cluster.nodes[0], "$queue/jobs", 0..20);
    publish_numbers(&cluster.nodes[0], "$delayed/3/orders", 20..21);
    let follower = &mut cluster.nodes[1];
    follower.kill9();
    for arguments in [&["backup", "--data", "data", "all.jsonl"][..], &["restore", "--data", "restored", "all.jsonl"]] {
        let output =
            program::command().args(arguments).current_dir(follower.dir()).output().expect("failed to run primer");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    follower.set_args(&["--data", "restored"]);
    cluster.nodes[0].kill9();
    cluster.nodes[1].start_again();
    expect_numbers(&mut resume(&cluster.nodes[1], "van"), 0..21);
    expect_numbers(&mut worker(&cluster.nodes[1], "$queue/jobs"), 0..20);
    let hint = String::from_utf8(primer(&cluster.nodes[1], &["cluster", "status"]).stderr).expect("text");
    assert!(hint.contains("restored from a backup") && hint.contains("cluster join"), "{hint}");
}

/// Regression: a dead node still counted as a copy for 0.8 s, so a script wiped the last remaining disk.
#[test]
fn node_is_not_ready_immediately_after_peer_dies() {
    let mut cluster = Cluster::start(2);
    await_ready(&cluster.nodes[0]);
    cluster.nodes[1].kill9();
    assert_eq!(primer(&cluster.nodes[0], &["cluster", "ready"]).status.code(), Some(1));
}

#[test]
#[ignore = "slow"]
fn backups_restore_single_node_or_whole_cluster() {
    let mut cluster = Cluster::start_with(2, DATA);
    let shell = |node: &Broker, line: &str| {
        assert!(Command::new("sh").args(["-c", line]).current_dir(node.dir()).status().expect("a shell").success());
    };
    let publish = |node: &Broker, numbers: Range<u32>| {
        for topic in ["orders", "$queue/jobs"] {
            publish_numbers(node, topic, numbers.clone());
        }
    };
    let expect = |node: &Broker, numbers: Range<u32>| {
        expect_numbers(&mut resume(node, "van"), numbers.clone());
        expect_numbers(&mut worker(node, "$queue/jobs"), numbers);
    };
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    publish(&cluster.nodes[0], 0..50);
    for node in &mut cluster.nodes {
        await_ready(node);
        node.terminate();
        assert!(node.wait(TIMEOUT).is_some());
        shell(node, "cp -a data backup");
        node.start_again();
    }
    await_ready(&cluster.nodes[0]);
    publish(&cluster.nodes[0], 50..100);
    let restore = |node: &mut Broker| {
        shell(node, "rm -r data && cp -a backup data");
        node.start_again();
    };
    cluster.nodes[0].kill9();
    restore(&mut cluster.nodes[0]);
    expect(&cluster.nodes[0], 0..100);

    cluster.nodes.iter_mut().for_each(Broker::kill9);
    cluster.nodes.iter_mut().for_each(restore);
    expect(&cluster.nodes[1], 0..50);
}
