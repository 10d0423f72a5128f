//! With `mqtt.emqx_queues = true`, `$queue/FILTER` behaves as in EMQX 4: it is a shared subscription unless the filter
//! names a queue.

use std::collections::BTreeSet;

use primer_harness::{Broker, Client, Publish, SILENCE, wire::prop};

fn publish(broker: &Broker, topic: &str, count: usize) -> BTreeSet<String> {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let payloads: BTreeSet<String> = (0..count).map(|n| n.to_string()).collect();
    payloads.iter().for_each(|text| assert_eq!(publisher.publish(topic, text, 1), 0));
    payloads
}

fn members(broker: &Broker, filter: &str) -> [Client; 2] {
    ["m1", "m2"].map(|id| {
        let mut client = Client::v5_with(broker.addr(), id, |connect| connect.props(&[prop::prefetch(10)]));
        assert_eq!(client.subscribe(filter, 1), 1);
        client
    })
}

fn shared(members: &mut [Client; 2], each: usize) -> BTreeSet<String> {
    members.iter_mut().flat_map(|member| member.recv_publishes(each)).map(|message: Publish| message.text()).collect()
}

/// Plain publishes are shared if the filter has a wildcard, or if there is no queue of that name.
#[test]
fn filter_acts_as_shared_subscription_without_queue() {
    for (filter, topic) in [("$queue/a/+", "a/b"), ("$queue/#", "a/b"), ("$queue/a/b", "a/b")] {
        let broker = Broker::with_args(&["--set", "mqtt.emqx_queues=true"]);
        let mut members = members(&broker, filter);
        let all = publish(&broker, topic, 6);
        assert_eq!(shared(&mut members, 3), all, "{filter}");
        assert_eq!(members[0].unsubscribe(filter), 0);
        assert_eq!(members[1].unsubscribe(filter), 0);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        assert_eq!(publisher.publish(topic, "x", 1), 0x10, "the message must have no subscriber or queue");
    }
}

/// The same subscribers start consuming from the queue as soon as a message is published to it.
#[test]
fn subscribers_consume_queue_once_it_exists() {
    let broker = Broker::with_args(&["--set", "mqtt.emqx_queues=true"]);
    let mut members = members(&broker, "$queue/a");
    let all = publish(&broker, "$queue/a", 6);
    assert_eq!(shared(&mut members, 3), all);
}

/// If the queue exists, the filter refers only to the queue.
#[test]
fn existing_queue_takes_precedence_over_topic() {
    let broker = Broker::with_args(&["--set", "mqtt.emqx_queues=true"]);
    publish(&broker, "$queue/a", 1);
    let mut client = Client::v5(broker.addr(), "worker");
    client.subscribe("$queue/a", 1);
    assert_eq!(client.recv().text(), "0");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    assert_eq!(publisher.publish("a", "plain", 1), 0x10);
    client.expect_no_publish(SILENCE);
}
