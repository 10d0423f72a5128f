//! Queues, which are one queue at all nodes.

use primer_harness::{Client, SILENCE};

use crate::fixture::{
    Cluster, DATA, await_messages, eventually, expect_numbers, json, publish_numbers, queue_info, worker,
};

#[test]
fn workers_at_all_nodes_share_the_messages_and_each_group_gets_all() {
    let cluster = Cluster::start_with(3, DATA);
    let mut workers: Vec<Client> = cluster.nodes.iter().map(|node| worker(node, "$queue/jobs")).collect();
    let mut audit = worker(&cluster.nodes[2], "$share/audit/$queue/jobs");
    for (at, node) in (0..).zip(&cluster.nodes) {
        publish_numbers(node, "$queue/jobs", at * 100..at * 100 + 100);
    }
    expect_numbers(&mut audit, 0..300);
    let mut got: Vec<String> = workers.iter_mut().map(|one| one.recv().text()).collect();
    eventually("all messages are handled", || {
        for one in &mut workers {
            got.extend(std::iter::from_fn(|| one.recv_publish(SILENCE / 10)).map(|message| message.text()));
        }
        got.len() >= 300
    });
    got.sort_by_key(|text| text.parse::<u32>().ok());
    assert!(got.into_iter().eq((0..300).map(|number| number.to_string())));
    cluster.nodes.iter().for_each(|node| await_messages(node, "jobs", 0));
}

#[test]
fn commands_at_one_node_count_for_all() {
    let cluster = Cluster::start(2);
    let [one, other] = [&cluster.nodes[0], &cluster.nodes[1]];
    publish_numbers(one, "$queue/jobs", 0..10);
    json(other, &["queue", "pause", "jobs"]);
    let mut client = worker(one, "$queue/jobs");
    client.expect_no_publish(SILENCE);
    assert_eq!(json(other, &["queue", "purge", "jobs"])["messages"], 10);
    assert_eq!(queue_info(one, "jobs")["messages"], 0);
    publish_numbers(other, "$queue/jobs", 10..12);
    json(one, &["queue", "resume", "jobs"]);
    expect_numbers(&mut client, 10..12);
    await_messages(other, "jobs", 0);
    json(other, &["queue", "rm", "jobs"]);
    publish_numbers(other, "$queue/jobs", 12..14);
    expect_numbers(&mut client, 12..14);
}

#[test]
fn only_the_home_trims_and_each_dead_letter_exists_once() {
    let cluster = Cluster::start_with(2, DATA);
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--max-messages", "10", "--overflow", "dead-letter"]);
    cluster.nodes.iter().for_each(|node| publish_numbers(node, "$queue/jobs", 0..100));
    for node in &cluster.nodes {
        eventually("all messages are in one of the two queues", || {
            let info = queue_info(node, "jobs");
            (1..=10).any(|left| info["messages"] == left && info["dead_letters"] == 200 - left)
        });
    }
}

#[test]
fn clients_cannot_reach_the_delayed_messages_of_others() {
    let cluster = Cluster::start(2);
    let mut client = cluster.client(0, "curious");
    assert_eq!(client.publish("$delayed/60/door", "open", 1), 0);
    client.subscribe("$queue/$delayed", 1);
    assert!(client.subscribe("$share/g/$queue/$delayed", 1) >= 0x80);
    assert!(client.publish("$queue/$delayed", "forged", 1) >= 0x80);
    await_messages(&cluster.nodes[1], "$delayed", 1);
    assert_eq!(queue_info(&cluster.nodes[0], "$delayed")["consumers"], 2, "the two brokers");
}
