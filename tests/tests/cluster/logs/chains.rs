//! Tests logs in a cluster, one failure at a time.

use std::{collections::BTreeSet, io::Read, process::Command};

use primer_harness::{
    Broker, Client, SILENCE,
    cli::against,
    port::free_port,
    wire::{self, Version, prop},
};

use super::{
    DUPLICATE, NO_OFFSET, await_chain, damage, header, is_redelivered, log, lose_store, numbered, produce, records,
};
use crate::cluster::fixture::{
    Cluster, DATA, Sites, await_ready, cluster_args, eventually, expect_numbers, json, publish_numbers, resume,
    status_of, worker,
};

/// Creates the log `l` and returns its chain.
fn create(nodes: &[Broker], options: &str) -> Vec<usize> {
    log(&nodes[0], format!("create l --bind t {options}").trim());
    await_voters(&nodes[0], (nodes.len() - 1) | 1);
    await_chain(&nodes[0], if options.contains("--copies 1") { 1 } else { 2 })
}

/// Runs a shell script in a node's directory.
fn shell(node: &Broker, script: &str) {
    assert!(Command::new("sh").args(["-c", script]).current_dir(node.dir()).status().expect("a shell").success());
}

pub(crate) fn await_voters(node: &Broker, count: usize) {
    eventually("all nodes know the voters", || {
        let status = json(node, &["cluster", "status"]);
        status["are_voters_known"] == true
            && status["voters"]
                .as_array()
                .is_some_and(|all| all.len() == count && all.iter().all(|voter| voter["is_up"] == true))
    });
}

fn start_standalone(at: usize, more: &[&str]) -> Broker {
    let own = cluster_args(&format!("node{at}"), free_port());
    Broker::with_args(&[&own.iter().map(String::as_str).collect::<Vec<_>>(), DATA, more].concat())
}

fn invite(node: &Broker) -> String {
    json(node, &["cluster", "create"])["join"].as_str().expect("an invitation").to_owned()
}

#[test]
#[ignore = "slow"]
fn new_log_survives_killing_all_nodes_after_first_append() {
    let mut nodes = Cluster::start_with(3, DATA).nodes;
    log(&nodes[1], "create l --copies 3 --replication parallel");
    assert_eq!(produce(&nodes[2], 0), 0);
    nodes.iter_mut().for_each(Broker::kill9);
    nodes.iter_mut().for_each(Broker::start_again);
    await_chain(&nodes[0], 3);
    nodes.iter().for_each(|node| expect_numbers(&mut worker(node, "$log/l/from/0"), 0..1));
}

#[test]
#[ignore = "slow"]
fn history_producers_and_positions_survive_original_replicas() {
    let mut nodes = Cluster::start_with(3, DATA).nodes;
    let chain = create(&nodes, "--max-bytes 1M");
    let head = chain[0];
    let tail = chain[1];
    let spare = 3 - chain[0] - chain[1];
    let mut reader = resume(&nodes[head], "reader");
    reader.subscribe("$log/l", 1);
    publish_numbers(&nodes[spare], "t", 0..5_000);
    expect_numbers(&mut reader, 0..5_000);
    reader.disconnect();
    let mut reader = resume(&nodes[spare], "reader");
    assert_eq!(produce(&nodes[head], 5_000), 0);

    nodes[head].kill9();
    assert_eq!([5_000, 5_001].map(|number| produce(&nodes[spare], number)), [DUPLICATE, 0]);
    std::fs::remove_dir_all(nodes[head].dir().join("data")).expect("failed to remove the data directory");
    nodes[head].start_again();
    await_voters(&nodes[spare], 3);
    // The history moves without a grace period, because the old disk is known to be gone.
    await_ready(&nodes[tail]);
    nodes[tail].kill9();
    assert_eq!([5_001, 5_002].map(|number| produce(&nodes[head], number)), [DUPLICATE, 0]);
    expect_numbers(&mut reader, 5_000..5_003);
    assert_eq!(records(&nodes[head]), numbered(0..5_003));
}

#[test]
#[ignore = "slow"]
fn side_without_voters_reads_and_buffers_in_outbox() {
    let mut sites = Sites::start(2);
    create(&sites.nodes, "");
    log(&sites.nodes[1], "create strict --bind s --when-blocked reject");
    publish_numbers(&sites.nodes[1], "t", 0..10);

    sites.split(&[0, 1]);
    publish_numbers(&sites.nodes[0], "t", 10..20);
    publish_numbers(&sites.nodes[1], "t", 20..1_000);
    assert_eq!(["s", "$log/l"].map(|topic| Client::v5(sites.nodes[1].addr(), "").publish(topic, "x", 1)), [0x97; 2]);
    let with_outbox =
        |end: u64| [numbered(0..10), (20..end).map(|number| (NO_OFFSET, number.to_string())).collect()].concat();
    assert_eq!(records(&sites.nodes[1]), with_outbox(1_000));
    against(&sites.nodes[1], "log ls").printed(0, &["unreachable", "in the outbox", "node0 (down)"]);
    sites.nodes[1].kill9();
    sites.nodes[1].start_again();
    publish_numbers(&sites.nodes[1], "t", 1_000..1_500);
    assert!(records(&sites.nodes[1]).starts_with(&numbered(0..10)), "records must stay readable after a restart");
    eventually("the outbox is readable again", || records(&sites.nodes[1]) == with_outbox(1_500));
    expect_numbers(&mut worker(&sites.nodes[1], "$share/late/$log/l/from/10"), 20..1_500);
    sites.heal();
    publish_numbers(&sites.nodes[1], "t", 1_500..2_000);
    // Until then, a reader would get provisional records first.
    eventually("the outbox is merged into the log", || records(&sites.nodes[0]) == numbered(0..2_000));
    expect_numbers(&mut worker(&sites.nodes[1], "$log/l/from/0"), 0..2_000);
}

#[test]
#[ignore = "slow"]
fn promoted_node_continues_and_old_voter_follows() {
    let mut nodes = Cluster::start_with(2, DATA).nodes;
    create(&nodes, "");
    publish_numbers(&nodes[0], "t", 0..10);
    against(&nodes[1], "cluster promote --accept-loss").failed(1, &["a quorum of voters is reachable"]);
    nodes[0].kill9();
    publish_numbers(&nodes[1], "t", 10..20);
    json(&nodes[1], &["cluster", "promote", "--accept-loss"]);
    expect_numbers(&mut worker(&nodes[1], "$share/g/$log/l"), 0..20);
    nodes[0].start_again();
    await_chain(&nodes[1], 2);
    assert!(records(&nodes[0]).into_iter().map(|(_, text)| text).eq((0..20).map(|number| number.to_string())));
    assert!(log(&nodes[0], "show l")["next_offset"].as_u64() >= Some(1_000_000_000_000));
    assert_eq!(log(&nodes[0], "show l")["messages"], 20);
}

/// Publishes 40 MB of incompressible data as 400 records.
fn publish_noise(node: &Broker) {
    let mut noise = vec![0; 100_000];
    std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut noise)).expect("random bytes");
    let mut publisher = Client::v5(node.addr(), "");
    for _ in 0..400 {
        eventually("the record is accepted", || publisher.publish("$log/l", &noise, 1) == 0);
    }
}

/// Regression: a head that ran out of space raised the trim point, and all replicas deleted acknowledged records.
#[test]
#[ignore = "slow"]
fn records_are_kept_while_any_replica_has_space() {
    for (limit, has_space) in [("500M", true), ("36M", false)] {
        let head = start_standalone(0, &["--disk-limit", "36M"]);
        log(&head, "create l");
        let _follower = start_standalone(1, &["--disk-limit", limit, "--join", &invite(&head)]);
        assert_eq!(await_chain(&head, 2), [0, 1]);
        publish_noise(&head);
        drop(head.wait_for_line("evicting oldest log records"));
        if has_space {
            let mut reader = worker(&head, "$log/l/from/0");
            (0..400).for_each(|offset| assert_eq!(header(&reader.recv(), "primer-offset"), Some(offset)));
        } else {
            eventually("the log is trimmed", || log(&head, "show l")["messages"].as_u64() < Some(400));
        }
    }
}

#[test]
#[ignore = "slow"]
fn log_without_replicas_waits_for_operator() {
    let mut nodes = Cluster::start_with(3, DATA).nodes;
    let head = create(&nodes, "--copies 1")[0];
    let other = (head + 1) % 3;
    publish_numbers(&nodes[other], "t", 0..10);
    nodes[head].kill9();
    assert_eq!(produce(&nodes[other], 10), 0x97);
    log(&nodes[other], "force-close l --accept-loss");
    assert_eq!(produce(&nodes[other], 10), 0);
    assert!(header(&worker(&nodes[other], "$log/l/from/0").recv(), "primer-skipped").is_some());
    nodes[head].start_again();
    eventually("the old records are available again", || records(&nodes[other]).len() == 11);
}

#[test]
#[ignore = "slow"]
fn standalone_broker_grows_and_witness_enables_failover() {
    let mut first = start_standalone(0, &[]);
    let second = start_standalone(1, &[]);
    for (node, name) in [(&first, "l"), (&second, "l"), (&second, "own")] {
        log(node, &format!("create {name}"));
        publish_numbers(node, &format!("$log/{name}"), 0..100);
    }
    json(&second, &["cluster", "join", &invite(&first)]);
    let witness = start_standalone(2, &["--set", "cluster.witness=true", "--join", &invite(&first)]);
    await_voters(&first, 3);
    assert_eq!(await_chain(&first, 2), [0, 1]);
    eventually("no log is lost", || log(&first, "ls")["logs"][2]["name"] == "own");
    expect_numbers(&mut worker(&first, "$log/own/from/0"), 0..100);
    publish_numbers(&first, "$queue/jobs", 0..10);
    first.kill9();
    publish_numbers(&second, "$log/l", 100..200);
    assert_eq!((records(&second), await_chain(&second, 1)), (numbered(0..200), vec![1]));
    assert_eq!(json(&witness, &["queue", "stats"])["messages"], 0);
    let refused = Client::try_open(witness.addr(), &wire::connect(Version::V5, ""));
    assert_eq!(refused.err().and_then(|refused| refused.code), Some(0x88));
}

/// Regression: records that the node had accepted while standalone never reached the cluster's log.
#[test]
#[ignore = "slow"]
fn node_with_adopted_files_merges_new_records_on_join() {
    let mut first = start_standalone(0, &[]);
    let second = start_standalone(1, &["--join", &invite(&first)]);
    log(&first, "create l --max-bytes 1M");
    await_chain(&first, 2);
    publish_numbers(&first, "$log/l", 0..5_000);
    lose_store(&mut first);
    publish_numbers(&first, "$log/l", 5_000..5_003);
    json(&first, &["cluster", "join", &invite(&second)]);
    let _line = second.wait_for_line("failing over its sessions");
    let _line = second.wait_for_line("promoting this node to voter");
    let _line = first.wait_for_line("log diverged");
    let kept = records(&second);
    assert!(kept.iter().map(|(_, text)| text.clone()).eq((0..5_003).map(|number| number.to_string())));
    eventually("both nodes have the same records", || records(&first) == kept);
}

#[test]
fn only_voter_hands_over_before_leaving() {
    let nodes = Cluster::start_with(2, DATA).nodes;
    create(&nodes, "");
    publish_numbers(&nodes[0], "t", 0..100);
    await_ready(&nodes[0]);
    json(&nodes[0], &["cluster", "leave"]);
    publish_numbers(&nodes[1], "$log/l", 100..200);
    assert_eq!(records(&nodes[1]), numbered(0..200));
}

#[test]
#[ignore = "slow"]
fn corrupt_block_and_stale_disk_are_repaired() {
    let mut nodes = Cluster::start_with(2, DATA).nodes;
    create(&nodes, "--max-bytes 256k");
    publish_numbers(&nodes[0], "t", 0..10_000);
    damage(&mut nodes[1]);
    await_chain(&nodes[0], 2);
    assert_eq!(records(&nodes[1]), numbered(0..10_000));
    for (script, number) in [("cp -a data old", 10_000), ("rm -r data && mv old data", 10_001)] {
        nodes[1].kill9();
        shell(&nodes[1], script);
        nodes[1].start_again();
        eventually("the node accepts appends", || produce(&nodes[1], number) == 0);
    }
    let _line = nodes[1].wait_for_line("resyncing as a new replica");
    await_chain(&nodes[0], 2);
    expect_numbers(&mut worker(&nodes[1], "$log/l/from/0"), 0..10_002);
    await_chain(&nodes[0], 2);
    nodes[0].kill9();
    eventually("the peer is disconnected", || status_of(&nodes[1], 0)["state"] != "connected");
    assert_eq!(records(&nodes[1]), numbered(0..10_002));
}

/// Regression: a node sent an append before learning that its disk was an old copy. The response was addressed to the
/// previous incarnation, so the publisher waited ten seconds for a retry.
#[test]
#[ignore = "slow"]
fn node_with_stale_disk_retries_first_append_immediately() {
    let mut sites = Sites::start(2);
    create(&sites.nodes, "");
    for number in (0..6).step_by(2) {
        for (script, number) in [("cp -a data old", number), ("rm -r data && mv old data", number + 1)] {
            sites.nodes[1].kill9();
            shell(&sites.nodes[1], script);
            sites.relays_of(1).for_each(|(relay, _)| relay.slow_down(100));
            sites.nodes[1].start_again();
            eventually("the node accepts appends", || produce(&sites.nodes[1], number) == 0);
            sites.relays_of(1).for_each(|(relay, _)| relay.slow_down(0));
            await_chain(&sites.nodes[0], 2);
        }
    }
}

#[test]
#[ignore = "slow"]
fn groups_span_nodes_and_survive_head_failure() {
    let mut nodes = Cluster::start_with(3, DATA).nodes;
    let head = create(&nodes, "")[0];
    let [left, right] = [1, 2].map(|step| (head + step) % 3);
    log(&nodes[left], "group reset l keyed --to earliest --by-key");
    log(&nodes[left], "group reset l once --to earliest --at-most-once");
    let join = |at: usize, group: &str, window| {
        let mut client = Client::v5_with(nodes[at].addr(), "", |connect| connect.props(&[prop::prefetch(window)]));
        client.manual_ack();
        client.subscribe(&format!("$share/{group}/$log/l"), 1);
        client
    };
    let mut keyed = [left, right].map(|at| join(at, "keyed", 1));
    let mut once = join(left, "once", 10);
    for text in ["a1", "a2", "b1"] {
        Client::v5(nodes[head].addr(), "").publish_with("t", text, 1, &[prop::user_property("primer-key", &text[..1])]);
    }
    let held = keyed.each_mut().map(Client::recv);
    assert_eq!(
        held.iter().map(|message| message.text()).collect::<BTreeSet<_>>(),
        ["a1", "b1"].map(str::to_owned).into()
    );
    once.recv_publishes(3);
    let group = &log(&nodes[right], "group ls l")["groups"][0];
    assert_eq!((&group["lag"], &group["consumers"]), (&3.into(), &2.into()));

    nodes[head].kill9();
    keyed.into_iter().for_each(Client::abort);
    let again = worker(&nodes[right], "$share/keyed/$log/l").recv_publishes(3);
    let of_a: Vec<_> = again.iter().filter(|message| message.text() != "b1").collect();
    assert_eq!((&*of_a[0].text(), &*of_a[1].text()), ("a1", "a2"));
    assert!(is_redelivered(of_a[0]));
    once.expect_no_publish(SILENCE);
    publish_numbers(&nodes[right], "t", 3..4);
    expect_numbers(&mut once, 3..4);
}

/// Regression: the outbox lost both, treating the record as a retry of a lower sequence number and the delayed message
/// as rejected.
#[test]
#[ignore = "slow"]
fn outbox_keeps_acked_publishes_when_producer_moves() {
    let sites = Sites::start(2);
    create(&sites.nodes, "");
    sites.split(&[0, 1]);
    let mut client = Client::v5(sites.nodes[1].addr(), "");
    assert_eq!(
        client.publish_with(
            "t",
            "1",
            1,
            &[prop::user_property("primer-producer", "p"), prop::user_property("primer-seq", "1")]
        ),
        0
    );
    assert_eq!(client.publish("$delayed/1/$log/l", "3", 1), 0);
    crate::cluster::fixture::await_messages(&sites.nodes[1], "$outbox/l", 2);
    assert_eq!(produce(&sites.nodes[0], 2), 0);
    sites.heal();
    let all = worker(&sites.nodes[0], "$log/l/from/0").recv_publishes(3);
    assert_eq!(all.iter().map(|message| message.text()).collect::<Vec<_>>(), ["2", "1", "3"]);
}

/// Regression: the smaller store retried such a record forever, which stalled all logs on its node.
#[test]
fn record_too_large_for_smallest_store_is_rejected() {
    let small = start_standalone(0, &["--disk-limit", "36M"]);
    let large = start_standalone(1, &["--join", &invite(&small)]);
    let nodes = [small, large];
    create(&nodes, "");
    assert_eq!(Client::v5(nodes[1].addr(), "").publish("t", vec![0; 900_000], 1), 0x99);
    assert_eq!(produce(&nodes[1], 0), 0);
}

/// Regression: such a node left the cluster and deleted its outbox.
#[test]
#[ignore = "slow"]
fn node_with_pending_outbox_is_not_ready_to_leave() {
    let mut nodes = Cluster::start_with(4, DATA).nodes;
    let head = create(&nodes, "--copies 1")[0];
    let voters = json(&nodes[0], &["cluster", "status"])["voters"].to_string();
    let other = (0..4).filter(|at| *at != head).min_by_key(|at| voters.contains(&format!("node{at}"))).expect("a node");
    nodes[head].kill9();
    await_ready(&nodes[other]);
    publish_numbers(&nodes[other], "t", 0..100);
    against(&nodes[other], "cluster ready").failed(1, &["log records are not replicated yet"]);
    // Regression: the outbox counted as a local queue, so `leave` would not wait for it and suggested a purge.
    against(&nodes[other], "cluster ready --json").printed(1, &[r#""only_here":0"#]);
    nodes[head].start_again();
    json(&nodes[other], &["cluster", "leave"]);
    assert_eq!(records(&nodes[head]), numbered(0..100));
}

/// Regression: the other node had taken over the vote, so the log was treated as one that it had never known. The log
/// stayed unreachable forever and could not be removed.
#[test]
#[ignore = "slow"]
fn deleted_log_stays_deleted_after_old_image_restore() {
    let mut cluster = Cluster::start_with(2, DATA);
    create(&cluster.nodes, "");
    let first = &mut cluster.nodes[0];
    publish_numbers(first, "t", 0..10);
    first.pause();
    shell(first, "cp -a data old");
    first.resume();
    json(first, &["log", "rm", "l"]);
    first.kill9();
    shell(first, "rm -r data && mv old data");
    first.start_again();
    for node in &cluster.nodes {
        eventually("the log is deleted", || json(node, &["log", "ls"])["logs"] == serde_json::json!([]));
        await_ready(node);
    }
}
