//! Queues while nodes die, come back or are partitioned.

use primer_harness::{Broker, SILENCE, TIMEOUT};

use crate::cluster::fixture::{
    Cluster, DATA, Sites, await_messages, await_ready, eventually, expect_numbers, json, leader_of, publish_numbers,
    queue_info, worker,
};

#[test]
#[ignore = "slow"]
fn queue_survives_leader_loss_and_resyncs_wiped_node() {
    let mut cluster = Cluster::start_with(2, DATA);
    worker(&cluster.nodes[0], "$share/late/$queue/jobs").disconnect();
    publish_numbers(&cluster.nodes[0], "$queue/jobs", 0..20_000);
    let leader = leader_of(&cluster.nodes[0], "jobs");
    let mut client = worker(&cluster.nodes[1 - leader], "$queue/jobs");
    expect_numbers(&mut client, 0..20_000);
    client.ping();
    cluster.nodes[leader].pause();
    publish_numbers(&cluster.nodes[1 - leader], "$queue/jobs", 20_000..20_010);
    expect_numbers(&mut client, 20_000..20_010);
    client.disconnect();

    cluster.nodes[leader].kill9();
    std::fs::remove_dir_all(cluster.nodes[leader].dir().join("data")).expect("failed to remove the data directory");
    publish_numbers(&cluster.nodes[1 - leader], "$queue/jobs", 20_010..20_020);
    cluster.nodes[1 - leader].restart(); // the copies come from the disk
    cluster.nodes[leader].start_again();
    await_ready(&cluster.nodes[1 - leader]);
    cluster.nodes[1 - leader].kill9();
    expect_numbers(&mut worker(&cluster.nodes[leader], "$queue/jobs"), 20_010..20_020);
    expect_numbers(&mut worker(&cluster.nodes[leader], "$share/late/$queue/jobs"), 0..20_020);
}

#[test]
#[ignore = "slow"]
fn returning_node_does_not_resurrect_acked_or_deleted_messages() {
    let mut cluster = Cluster::start_with(2, DATA);
    for topic in ["$queue/done", "$queue/deleted", "$queue/again"] {
        publish_numbers(&cluster.nodes[1], topic, 0..10);
    }
    cluster.nodes[1].kill9();
    let node = &mut cluster.nodes[0];
    let mut client = worker(node, "$queue/done");
    expect_numbers(&mut client, 0..10);
    client.disconnect();
    for command in [["queue", "rm", "deleted"], ["queue", "rm", "again"], ["queue", "create", "again"]] {
        json(node, &command);
    }
    publish_numbers(node, "$queue/again", 10..12);
    node.terminate();
    assert!(node.wait(TIMEOUT).is_some());
    cluster.nodes.iter_mut().for_each(Broker::start_again);
    for node in &cluster.nodes {
        await_messages(node, "done", 0);
        await_messages(node, "again", 2);
        eventually("the queue is deleted", || queue_info(node, "deleted").is_null());
    }
}

#[test]
#[ignore = "slow"]
fn at_most_once_holds_during_partition_and_resumes_after_forget() {
    let mut sites = Sites::start(2);
    json(&sites.nodes[0], &["queue", "create", "once", "--at-most-once"]);
    publish_numbers(&sites.nodes[0], "$queue/once", 0..10);
    let leader = leader_of(&sites.nodes[0], "once");
    sites.split(&[0, 1]);
    let mut far = worker(&sites.nodes[1 - leader], "$queue/once");
    let mut near = worker(&sites.nodes[leader], "$queue/once");
    expect_numbers(&mut near, 0..10);
    near.disconnect();
    let _line = sites.nodes[1 - leader].wait_for_line("pausing at-most-once groups");
    publish_numbers(&sites.nodes[1 - leader], "$queue/once", 10..20);
    sites.heal();
    expect_numbers(&mut far, 10..20);

    sites.nodes[1 - leader].kill9();
    publish_numbers(&sites.nodes[leader], "$queue/once", 20..30);
    let mut near = worker(&sites.nodes[leader], "$queue/once");
    let _line = sites.nodes[leader].wait_for_line("primer cluster forget");
    near.expect_no_publish(SILENCE);
    json(&sites.nodes[leader], &["cluster", "forget", &format!("node{}", 1 - leader)]);
    expect_numbers(&mut near, 20..30);
}
