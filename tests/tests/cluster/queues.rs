//! Queues, each of which behaves as a single queue across all nodes.

use primer_harness::{Broker, Client, SILENCE};

use crate::cluster::fixture::{
    Cluster, DATA, await_messages, eventually, expect_numbers, json, leader_of, pair, primer, publish_numbers,
    queue_info, worker,
};

#[test]
#[ignore = "slow"]
fn workers_share_messages_and_each_group_receives_all() {
    let cluster = Cluster::start_with(3, DATA);
    let mut workers: Vec<Client> = cluster.nodes.iter().map(|node| worker(node, "$queue/jobs")).collect();
    let mut audit = worker(&cluster.nodes[2], "$share/audit/$queue/jobs");
    for (at, node) in (0..).zip(&cluster.nodes) {
        publish_numbers(node, "$queue/jobs", at * 100..at * 100 + 100);
    }
    expect_numbers(&mut audit, 0..300);
    let mut got: Vec<String> = workers.iter_mut().map(|client| client.recv().text()).collect();
    eventually("all messages are handled", || {
        for client in &mut workers {
            got.extend(std::iter::from_fn(|| client.recv_publish(SILENCE / 10)).map(|message| message.text()));
        }
        got.len() >= 300
    });
    got.sort_by_key(|text| text.parse::<u32>().ok());
    assert!(got.into_iter().eq((0..300).map(|number| number.to_string())));
    cluster.nodes.iter().for_each(|node| await_messages(node, "jobs", 0));
}

#[test]
fn queue_commands_apply_cluster_wide() {
    let cluster = Cluster::start(2);
    let [first, second] = [&cluster.nodes[0], &cluster.nodes[1]];
    publish_numbers(first, "$queue/jobs", 0..10);
    json(second, &["queue", "pause", "jobs"]);
    let mut client = worker(first, "$queue/jobs");
    client.expect_no_publish(SILENCE);
    assert_eq!(json(second, &["queue", "purge", "jobs"])["messages"], 10);
    assert_eq!(queue_info(first, "jobs")["messages"], 0);
    publish_numbers(second, "$queue/jobs", 10..12);
    json(first, &["queue", "resume", "jobs"]);
    expect_numbers(&mut client, 10..12);
    await_messages(second, "jobs", 0);
    json(second, &["queue", "rm", "jobs"]);
    publish_numbers(second, "$queue/jobs", 12..14);
    expect_numbers(&mut client, 12..14);
}

/// Regression: the listing on a node that held no copy was missing the newest messages.
#[test]
#[ignore = "slow"]
fn queue_and_log_listings_match_on_every_node() {
    let cluster = Cluster::start_with(3, DATA);
    json(&cluster.nodes[0], &["queue", "create", "jobs"]);
    json(&cluster.nodes[0], &["queue", "pause", "jobs"]);
    json(&cluster.nodes[0], &["log", "create", "l"]);
    let leader = &cluster.nodes[leader_of(&cluster.nodes[0], "jobs")];
    let _worker = worker(&cluster.nodes[1], "$queue/jobs");
    let mut publisher = Client::v5(leader.addr(), "publisher");
    let mut published = 0;
    for node in cluster.nodes.iter().cycle().take(9) {
        // A raw client is faster than `primer queue ls`, so its request arrives before the leader has pushed its
        // statistics.
        let mut operator = Client::v5(node.addr(), "");
        assert_eq!(publisher.publish("$log/l", "record", 1), 0);
        (0..2).for_each(|_| assert_eq!(publisher.publish("$queue/jobs", "job", 1), 0));
        published += 1;
        operator.publish("$CONTROL/queue/v1", r#"{"commands":[{"command":"listQueues"}]}"#, 1);
        let answer: serde_json::Value = serde_json::from_slice(&operator.recv().payload).expect("JSON");
        let queue = &answer["responses"][0]["data"]["queues"][0];
        assert_eq!(queue["messages"], 2 * published);
        assert_eq!(queue["consumers"], 1);
        assert_eq!(queue["oldest_unix_ms"], json(leader, &["queue", "browse", "jobs"])["messages"][0]["time_unix_ms"]);
        assert_eq!(json(node, &["log", "ls"])["logs"][0]["messages"], published);
    }
}

#[test]
#[ignore = "slow"]
fn queue_on_two_of_four_nodes_looks_identical_everywhere() {
    let cluster = Cluster::start_with(4, DATA);
    json(&cluster.nodes[0], &["queue", "create", "jobs"]);
    json(&cluster.nodes[0], &["queue", "create", "news", "--copies", "all"]);
    let leader = &cluster.nodes[leader_of(&cluster.nodes[0], "jobs")];
    for (queue, copies) in [("jobs", 2), ("news", 4)] {
        publish_numbers(leader, &format!("$queue/{queue}"), 0..10);
        let has_messages = |node: &&Broker| queue_info(node, queue)["messages_here"] == 10;
        eventually("the messages are replicated", || cluster.nodes.iter().filter(has_messages).count() == copies);
    }
    let page = json(leader, &["queue", "browse", "jobs"]);
    for node in &cluster.nodes {
        assert_eq!(queue_info(node, "jobs")["messages"], 10);
        assert_eq!(json(node, &["queue", "browse", "jobs"]), page);
    }
}

#[test]
fn overflow_dead_letters_each_message_once() {
    let cluster = Cluster::start_with(2, DATA);
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--max-messages", "10", "--overflow", "dead_letter"]);
    cluster.nodes.iter().for_each(|node| publish_numbers(node, "$queue/jobs", 0..100));
    for node in &cluster.nodes {
        eventually("all messages are in one of the two queues", || {
            let info = queue_info(node, "jobs");
            (1..=10).any(|left| info["messages"] == left && info["dead_letters"] == 200 - left)
        });
    }
}

#[test]
fn clients_cannot_access_internal_delayed_queue() {
    let cluster = Cluster::start(2);
    let mut client = cluster.client(0, "curious");
    assert_eq!(client.publish("$delayed/60/door", "open", 1), 0);
    client.subscribe("$queue/$delayed", 1);
    assert!(client.subscribe("$share/g/$queue/$delayed", 1) >= 0x80);
    assert!(client.publish("$queue/$delayed", "forged", 1) >= 0x80);
    await_messages(&cluster.nodes[1], "$delayed", 1);
    assert_eq!(queue_info(&cluster.nodes[0], "$delayed")["consumers"], 2, "only the two brokers may be consumers");
}

/// Regression: `rm` reported 0 messages but deleted the messages on all other nodes.
#[test]
fn local_queue_survives_rm_while_other_node_has_messages() {
    let cluster = Cluster::start(2);
    let [first, second] = [&cluster.nodes[0], &cluster.nodes[1]];
    json(second, &["queue", "create", "video", "--local"]);
    publish_numbers(second, "$queue/video", 0..5);
    await_messages(first, "video", 0);
    json(first, &["queue", "rm", "video"]);
    let _line = second.wait_for_line("local queue still has messages on this node");
    eventually("the queue is restored", || primer(first, &["queue", "show", "video"]).status.success());
    expect_numbers(&mut worker(second, "$queue/video"), 0..5);
}

/// Regression: each copy became a separate message.
#[test]
fn non_empty_queue_cannot_be_made_local() {
    let cluster = Cluster::start(2);
    publish_numbers(&cluster.nodes[0], "$queue/jobs", 0..1);
    let refused = primer(&cluster.nodes[0], &["queue", "update", "jobs", "--local"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("must be empty before it can be made local"));
}

/// Regression: the broker prefetched a second window of messages for the client, and dropped them when it disconnected.
#[test]
fn at_most_once_get_consumes_only_requested_messages() {
    let cluster = Cluster::start(2);
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--at-most-once"]);
    publish_numbers(&cluster.nodes[0], "$queue/jobs", 0..99);
    for (node, first, count) in [(0, "0", "1"), (1, "1", "1"), (0, "2", "30"), (1, "32", "30"), (0, "62", "1")] {
        assert_eq!(json(&cluster.nodes[node], &["queue", "get", "jobs", "-n", count, "-w", "20"])[0]["text"], first);
    }
}

#[test]
fn leave_under_load_hands_over_all_at_most_once_messages() {
    let cluster = Cluster::start(2);
    let [leaver, other] = [&cluster.nodes[0], &cluster.nodes[1]];
    json(other, &["queue", "create", "jobs", "--at-most-once"]);
    let mut publisher = cluster.client(1, "publisher");
    publisher.publish("$queue/jobs", "x", 1);
    let mut count = 1;
    std::thread::scope(|scope| {
        let leaving = scope.spawn(|| json(leaver, &["cluster", "leave"]));
        for _ in (0..50_000).take_while(|_| !leaving.is_finished()) {
            assert_eq!(publisher.publish("$queue/jobs", "x", 1), 0);
            count += 1;
        }
    });
    await_messages(other, "jobs", count);
    assert_eq!(worker(other, "$queue/jobs").recv().text(), "x");
}

/// Regression: responses were stuck behind a megabyte of copies, so a second node started dispatching.
#[test]
#[ignore = "slow"]
fn burst_over_slow_link_is_delivered_once() {
    let pair = pair(&[]);
    publish_numbers(&pair.nodes[0], "$queue/jobs", 0..1);
    let leader = leader_of(&pair.nodes[0], "jobs");
    let mut consumer = worker(&pair.nodes[leader], "$queue/jobs");
    expect_numbers(&mut consumer, 0..1);
    pair.relays.iter().for_each(|relay| relay.slow_down(50));
    let mut publisher = Client::v5(pair.nodes[1 - leader].addr(), "publisher");
    for number in 0..250 {
        publisher.publish("$queue/jobs", vec![number; 1_000], 0);
    }
    (0..250).for_each(|number| assert_eq!(consumer.recv().payload[0], number));
    consumer.expect_no_publish(SILENCE);
    assert_eq!(leader_of(&pair.nodes[1 - leader], "jobs"), leader);
}
