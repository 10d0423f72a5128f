//! Sessions outlive their node. SIGSTOP simulates a power failure, because a killed process would close its sockets.

use primer_harness::{SILENCE, sys::await_sys};

use crate::cluster::{
    fixture::{Cluster, DATA, expect_numbers, primer, publish_numbers, resume, subscribe_and_leave},
    moves,
};

/// Simulated nodes always have a disk.
#[test]
#[ignore = "slow"]
fn acked_messages_survive_loss_of_diskless_leader() {
    let mut cluster = Cluster::start(2);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    publish_numbers(&cluster.nodes[0], "orders", 0..300);
    cluster.nodes[0].pause();
    publish_numbers(&cluster.nodes[1], "orders", 300..600);
    let mut van = resume(&cluster.nodes[1], "van");
    assert!(van.session_present());
    // Each publisher's order is preserved.
    let mut got: Vec<u32> =
        van.recv_publishes(600).iter().map(|message| message.text().parse().expect("a number")).collect();
    got.sort_by_key(|number| *number >= 300);
    assert!(got.into_iter().eq(0..600));
    van.disconnect();
    // The old leader doesn't resurrect any messages.
    cluster.nodes[0].restart();
    let mut van = resume(&cluster.nodes[0], "van");
    publish_numbers(&cluster.nodes[0], "orders", 600..601);
    expect_numbers(&mut van, 600..601);
}

#[test]
fn qos_2_exchanges_survive_leader_loss() {
    moves::assert_exchanges_resume(|cluster| cluster.nodes[0].pause());
}

#[test]
fn publishing_node_stores_message_if_no_holder_responds() {
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--set", "cluster.copies=1"]);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    cluster.nodes[0].pause();
    publish_numbers(&cluster.nodes[1], "orders", 0..250);
    cluster.nodes[1].kill9();
    cluster.nodes[0].restart();
    cluster.nodes[1].start_again();
    expect_numbers(&mut resume(&cluster.nodes[0], "van"), 0..250);
}

#[test]
fn under_replicated_publish_is_counted_or_rejected() {
    for (policy, code, counter) in [("accept", 0, "cluster/under_replicated"), ("reject", 0x97, "drops/too_few_copies")]
    {
        let mut cluster = Cluster::start_with(
            2,
            &["--set", "sys.interval=1", "--set", &format!("cluster.under_replicated={policy}")],
        );
        subscribe_and_leave(&cluster.nodes[0], "van", "orders");
        cluster.nodes[1].kill9();
        (0..3).for_each(|_| assert_eq!(cluster.client(0, "").publish("orders", "x", 1), code));
        await_sys(&cluster.nodes[0], counter, |count| count == 3);
    }
}

#[test]
fn offline_share_member_receives_only_if_none_is_connected() {
    let mut cluster = Cluster::start_with(3, DATA);
    subscribe_and_leave(&cluster.nodes[0], "absent", "$share/g/jobs");
    let mut present = resume(&cluster.nodes[2], "present");
    present.subscribe("$share/g/jobs", 1);
    for node in &cluster.nodes {
        publish_numbers(node, "jobs", 0..50);
        expect_numbers(&mut present, 0..50);
    }
    present.unsubscribe("$share/g/jobs");
    publish_numbers(&cluster.nodes[1], "jobs", 50..100);
    cluster.nodes[0].kill9();
    expect_numbers(&mut resume(&cluster.nodes[1], "absent"), 50..100);
}

/// Regression: the follower evicted old copies to store new ones, while the leader considered them all fully
/// replicated.
#[test]
#[ignore = "slow"]
fn full_follower_does_not_count_as_replica() {
    let mut cluster = Cluster::start_with(2, DATA);
    subscribe_and_leave(&cluster.nodes[0], "van", "pictures");
    cluster.nodes[1].add_args(&["--disk-limit", "40M"]);
    cluster.nodes[1].restart();
    cluster.client(1, "").ping();
    let mut camera = cluster.client(0, "camera");
    (0..150).for_each(|_| assert_eq!(camera.publish("pictures", vec![7; 300_000], 1), 0));
    let _line = cluster.nodes[0].wait_for_line("messages are under-replicated");
    assert!(!primer(&cluster.nodes[0], &["cluster", "ready"]).status.success());
    // On becoming leader, the small node used to fetch everything, and its evictions also deleted the messages on the
    // large node.
    resume(&cluster.nodes[1], "van").abort();
    std::thread::sleep(10 * SILENCE);
    let mut van = resume(&cluster.nodes[0], "van");
    van.recv_publishes(150);
    let _line = cluster.nodes[0].wait_for_line("messages are fully replicated again");
}

/// Regression: new messages on the restarted leader overtook the messages that the follower had kept for it.
#[test]
fn restarted_leader_preserves_message_order() {
    let mut cluster = Cluster::start_with(2, DATA);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    cluster.nodes[0].kill9();
    publish_numbers(&cluster.nodes[1], "orders", 0..100);
    cluster.nodes[0].start_again();
    publish_numbers(&cluster.nodes[0], "orders", 100..200);
    expect_numbers(&mut resume(&cluster.nodes[0], "van"), 0..200);
}

/// Regression: a stand-in node delivered its own messages before the holders' older ones.
#[test]
#[ignore = "slow"]
fn stand_in_node_fetches_older_messages_first() {
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--set", "cluster.copies=1"]);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    publish_numbers(&cluster.nodes[1], "orders", 0..100);
    cluster.nodes[0].kill9();
    publish_numbers(&cluster.nodes[1], "orders", 100..200);
    let _line = cluster.nodes[1].wait_for_line("failing over its sessions node=\"node0\"");
    cluster.nodes[0].start_again();
    let _line = cluster.nodes[1].wait_for_line("network partition healed nodes=\"node0");
    expect_numbers(&mut resume(&cluster.nodes[1], "van"), 0..200);
}
