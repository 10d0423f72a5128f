//! Queues and delayed messages while nodes die, come back or are partitioned.

use primer_harness::{Broker, Client, SILENCE, TIMEOUT, wire::prop};

use crate::cluster::fixture::{
    Cluster, DATA, Sites, await_messages, await_ready, eventually, expect_numbers, json, leader_of, publish_numbers,
    queue_info, resume, subscribe_and_leave, worker,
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
fn three_way_partition_keeps_serving_and_merges() {
    let sites = Sites::start(3);
    subscribe_and_leave(&sites.nodes[0], "van", "orders");
    json(&sites.nodes[0], &["queue", "create", "jobs", "--bind", "orders"]);
    sites.split(&[0, 1, 2]);
    for (at, node) in (0..).zip(&sites.nodes) {
        publish_numbers(node, "orders", at * 100..at * 100 + 100);
        Client::v5(node.addr(), "").publish_retained("mode", at.to_string(), 1);
    }
    sites.split(&[0, 0, 2]);
    let mut client = worker(&sites.nodes[2], "$queue/jobs");
    expect_numbers(&mut client, 200..300);
    await_messages(&sites.nodes[1], "jobs", 200);
    let heal = || json(&sites.nodes[0], &["cluster", "heals", "--node", "node0"])["heals"][0].clone();
    eventually("a report", || !heal().is_null());
    assert_eq!(heal()["merged_by_queue"]["jobs"], 100);
    assert_eq!(
        heal()["changed_on_both_sides"],
        serde_json::json!([{"retained": "mode", "kept": "1", "replaced": "0"}])
    );
    sites.split(&[0, 1, 1]); // node 1 passes on the messages of node 0
    let expect_all = |client: &mut Client, count: u16| {
        let mut got: Vec<u16> =
            client.recv_publishes(count.into()).iter().filter_map(|message| message.text().parse().ok()).collect();
        got.sort_by_key(|number| number / 100);
        assert_eq!(got, Vec::from_iter(0..count));
    };
    expect_all(&mut client, 200);
    sites.heal();
    expect_all(&mut resume(&sites.nodes[1], "van"), 300);
    sites.nodes.iter().for_each(|node| await_messages(node, "jobs", 0));
    client.expect_no_publish(SILENCE);
}

#[test]
#[ignore = "slow"]
fn message_id_is_deduplicated_across_nodes_and_partition() {
    let sites = Sites::start(2);
    json(&sites.nodes[0], &["queue", "create", "jobs", "--dedupe-window", "10m"]);
    // Returns each node's reason code. A node that has already seen the identifier responds with 0x10.
    let publish = |id: &str| -> Vec<u8> {
        let headers = [prop::user_property("primer-id", id)];
        sites
            .nodes
            .iter()
            .map(|node| Client::v5(node.addr(), "").publish_with("$queue/jobs", id, 1, &headers))
            .collect()
    };
    assert_eq!(publish("0"), [0, 0x10]);
    sites.split(&[0, 1]);
    assert_eq!(publish("1"), [0, 0]);
    sites.heal();
    let mut client = worker(&sites.nodes[0], "$queue/jobs");
    expect_numbers(&mut client, 0..2);
    sites.nodes.iter().for_each(|node| await_messages(node, "jobs", 0));
    assert_eq!(["0", "1", "2"].map(publish), [[0x10, 0x10], [0x10, 0x10], [0, 0x10]]);
    expect_numbers(&mut client, 2..3);
    client.expect_no_publish(SILENCE);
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

#[test]
#[ignore = "slow"]
fn delayed_message_is_delivered_once_after_node_dies() {
    let mut cluster = Cluster::start_with(3, DATA);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    publish_numbers(&cluster.nodes[0], "$delayed/600/orders", 9..10);
    let leader = leader_of(&cluster.nodes[0], "$delayed");
    publish_numbers(&cluster.nodes[leader], "$delayed/3/orders", 0..5);
    cluster.nodes[leader].kill9();
    let mut van = resume(&cluster.nodes[(leader + 1) % 3], "van");
    expect_numbers(&mut van, 0..5);
    cluster.nodes[leader].start_again();
    await_messages(&cluster.nodes[leader], "$delayed", 1);
    van.expect_no_publish(SILENCE);
}
