//! Publishing while too few nodes can store a copy.

use primer_harness::{
    SILENCE, ScratchDir,
    wire::{self, Ack, Publish},
};

use crate::cluster::fixture::{
    Cluster, DATA, await_messages, await_ready, eventually, json, primer, resume, status_of, subscribe_and_leave,
    worker,
};

#[test]
fn under_replicated_policy_accepts_waits_or_rejects() {
    let folder = ScratchDir::new("policies");
    let config = folder.write("primer.toml", "[cluster]\ntopics_wait = ['t/wait']\ntopics_reject = ['t/reject']");
    let mut cluster = Cluster::start_with(2, &["--data", "data", "--config", config.to_str().expect("a path")]);
    subscribe_and_leave(&cluster.nodes[0], "van", "t/+");
    for short in ["accept", "wait", "reject"] {
        json(&cluster.nodes[0], &["queue", "create", short, "--under-replicated", short]);
    }
    cluster.nodes[1].kill9();
    let mut waiting = Vec::new();
    // In the first round the peer has only just died. In the second it is known to be down.
    for number in ["0", "1"] {
        for topic in ["t/wait", "$queue/wait"] {
            let mut client = cluster.client(0, "");
            client.send(
                &Publish { qos: 1, pid: Some(1), ..wire::publish(client.version(), topic, number.as_bytes()) }.build(),
            );
            waiting.push(client);
        }
        for (topic, code) in [("$queue/reject", 0x97), ("t/reject", 0x97), ("t/accept", 0), ("$queue/accept", 0)] {
            assert_eq!(cluster.client(0, "").publish(topic, "x", 1), code, "{topic}");
        }
    }
    waiting.iter_mut().for_each(|client| assert!(client.recv_other(SILENCE / 2).is_none()));
    cluster.nodes[1].start_again();
    waiting.iter_mut().for_each(|client| assert_eq!(client.await_ack(Ack::Puback, 1), 0));
    cluster.nodes[0].kill9();
    await_messages(&cluster.nodes[1], "wait", 2);
    let mut van = resume(&cluster.nodes[1], "van");
    assert!(
        std::iter::repeat_with(|| van.recv())
            .filter(|message| message.topic == "t/wait")
            .take(2)
            .map(|message| message.text())
            .eq(["0", "1"])
    );
}

/// Regression: in one run out of three, the small node leads the queue. It then used to evict messages on every node.
#[test]
#[ignore = "slow"]
fn node_with_free_space_replaces_full_follower() {
    let mut cluster = Cluster::start_with(3, DATA);
    cluster.nodes[1].add_args(&["--disk-limit", "40M", "--set", "cluster.zone=preferred"]);
    cluster.nodes[1].restart();
    eventually("the node is back", || status_of(&cluster.nodes[0], 1)["zone"] == "preferred");
    subscribe_and_leave(&cluster.nodes[0], "van", "photos");
    json(&cluster.nodes[0], &["queue", "create", "archive", "--bind", "photos"]);
    let mut camera = cluster.client(0, "camera");
    (0..200).for_each(|number| assert_eq!(camera.publish("photos", vec![number; 150_000], 1), 0));
    eventually("the follower is full", || status_of(&cluster.nodes[0], 1)["is_full"] == true);
    await_ready(&cluster.nodes[0]);
    cluster.nodes[0].kill9();
    for mut client in [worker(&cluster.nodes[2], "$queue/archive"), resume(&cluster.nodes[2], "van")] {
        let mut got: Vec<u8> = (0..200).map(|_| client.recv().payload[0]).collect();
        got.sort_unstable();
        assert!(got.into_iter().eq(0..200));
    }
}

/// Regression: a delayed message was replicated and acknowledged, but then rejected when it became due.
#[test]
fn due_message_is_not_rejected_when_under_replicated() {
    let mut cluster = Cluster::start_with(2, &["--set", "cluster.under_replicated=reject"]);
    subscribe_and_leave(&cluster.nodes[0], "van", "orders");
    for short in ["wait", "reject"] {
        json(&cluster.nodes[0], &["queue", "create", short, "--under-replicated", short, "--bind", "orders"]);
    }
    assert_eq!(cluster.client(0, "").publish("$delayed/2/orders", "x", 1), 0);
    cluster.nodes[1].kill9();
    assert_eq!(resume(&cluster.nodes[0], "van").recv().text(), "x");
    for (queue, count) in [("wait", 1), ("reject", 1), ("$delayed", 0)] {
        await_messages(&cluster.nodes[0], queue, count);
    }
}

/// Regression: full nodes handed over all their queues, which filled up every node that was added for capacity.
#[test]
#[ignore = "slow"]
fn full_node_keeps_its_share_when_nodes_are_added() {
    let mut cluster = Cluster::start_with(4, &["--data", "data", "--disk-limit", "40M"]);
    for node in &mut cluster.nodes[2..] {
        node.terminate();
        assert!(node.wait(primer_harness::TIMEOUT).is_some(), "the node must stop");
    }
    let queues: Vec<String> = (0..16).map(|number| format!("photos-{number}")).collect();
    let mut camera = cluster.client(0, "camera");
    for queue in &queues {
        assert_eq!(camera.publish(&format!("$queue/{queue}"), "photo", 1), 0);
    }
    for at in 0..2 {
        json(&cluster.nodes[at], &["queue", "create", &format!("ballast-{at}"), "--local"]);
        let mut filler = cluster.client(at, "");
        let topic = format!("$queue/ballast-{at}");
        assert!((0..400).any(|_| filler.publish(&topic, vec![0; 150_000], 1) != 0), "the disk never filled up");
        eventually("the node is full", || status_of(&cluster.nodes[1 - at], at)["is_full"] == true);
    }
    cluster.nodes[2..].iter_mut().for_each(primer_harness::Broker::start_again);
    let copies_at = |at: usize, queue: &String| {
        let info = primer(&cluster.nodes[at], &["queue", "show", queue, "--json"]).stdout;
        serde_json::from_slice::<serde_json::Value>(&info).ok()?["messages_here"].as_u64()
    };
    let mut moved = None;
    eventually("the new nodes know all queues", || {
        moved = queues.iter().flat_map(|queue| [2, 3].map(|at| copies_at(at, queue))).sum::<Option<u64>>();
        moved > Some(0)
    });
    assert!(moved < Some(28), "{moved:?} of 32 copies moved; expected about 16 for two nodes");
}
