//! Clients with many subscriptions.

use primer_harness::{
    Broker, Client,
    wire::{Ack, Version, publish},
};

use crate::greedy::neighbour::Neighbour;

/// Raises the per-user quota, so that one client can cause a very large fan-out.
pub(crate) const MANY_FILTERS: [&str; 2] = ["--set", "sessions.max_complex_filters=10000"];

/// Regression: publishes that arrived in one read were processed without yielding, so with many share groups the broker
/// served no other client for minutes. The same happened when a lost member's messages were reassigned to the others,
/// because every group was searched for each message.
#[test]
#[ignore = "slow"]
fn fan_out_to_many_groups_does_not_starve_other_clients() {
    let broker = Broker::with_args(&MANY_FILTERS);
    let mut members = ["one", "other"].map(|name| Client::v311(broker.addr(), name));
    join_groups(&mut members);
    let neighbour = Neighbour::of(&broker);
    let mut publisher = Client::v311(broker.addr(), "publisher");
    let publishes = (1..=20).flat_map(|pid| publish(Version::V311, "t", b"x").qos(1, pid).build());
    publisher.send(&publishes.collect::<Vec<_>>());
    (1..=20).for_each(|pid| assert_eq!(publisher.await_ack(Ack::Puback, pid), 0));
    let [first, mut second] = members;
    first.abort();
    let got = second.recv_publishes(200_000);
    assert_eq!(got.len(), 200_000);
    neighbour.leave("200,000 deliveries of one read");
}

/// Delayed messages, which the broker publishes itself, cause just as much work.
#[test]
#[ignore = "slow"]
fn delayed_fan_out_does_not_starve_other_clients() {
    let broker = Broker::with_args(&MANY_FILTERS);
    let mut members = [Client::v311(broker.addr(), "member")];
    join_groups(&mut members);
    let neighbour = Neighbour::of(&broker);
    let mut publisher = Client::v311(broker.addr(), "publisher");
    publisher.send(&publish(Version::V311, "$delayed/1/t", b"x").build().repeat(300));
    publisher.ping();
    let [mut member] = members;
    assert_eq!(member.recv_publishes(100_000).len(), 100_000);
    neighbour.leave("3,000,000 deliveries that were delayed");
}

/// Subscribes each member to 10,000 share groups on one topic.
pub(crate) fn join_groups(members: &mut [Client]) {
    for thousand in 0..10 {
        let filters: Vec<String> = (0..1_000).map(|n| format!("$share/{thousand}-{n}/t")).collect();
        let filters: Vec<(&str, u8)> = filters.iter().map(|filter| (&**filter, 1)).collect();
        members.iter_mut().for_each(|member| drop(member.subscribe_with(&filters, &[])));
    }
}

/// Regression: each queue in a SUBSCRIBE was looked up by scanning all the queues before it.
#[test]
#[ignore = "slow"]
fn excess_queues_in_one_subscribe_are_rejected() {
    let broker = Broker::start();
    let neighbour = Neighbour::of(&broker);
    let mut client = Client::v5(broker.addr(), "greedy");
    let filters: Vec<String> = (0..6_000).map(|n| format!("$queue/{n}")).collect();
    let codes = client.subscribe_with(&filters.iter().map(|filter| (&**filter, 1)).collect::<Vec<_>>(), &[]);
    let taken = codes.iter().filter(|code| **code == 1).count();
    assert_eq!((taken, codes.iter().filter(|code| **code == 0x97).count()), (4_096, 1_904));
    const NO_SUBSCRIBERS: u8 = 0x10;
    let mut publisher = Client::v5(broker.addr(), "publisher");
    assert_eq!(publisher.publish("5999", "x", 1), NO_SUBSCRIBERS, "a rejected subscription must leave nothing behind");
    neighbour.leave("6,000 queues in one SUBSCRIBE");
}
