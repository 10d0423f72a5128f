//! Shared subscriptions (4.8.2): their filters, how messages are distributed, and what happens to a lost member's
//! messages.

use std::collections::BTreeSet;

use primer_harness::wire::{Ack, ack_with, prop, subscribe};
use primer_harness::{Broker, Client, Publish, SILENCE, Version, race};

use crate::v5::fixture::{
    MALFORMED, PROTOCOL_ERROR, assert_closed_with, assert_packet_accepted, durable_manual, manual,
};

/// Connects two QoS 2 group members with manual acknowledgment.
fn members(broker: &Broker, name: &str) -> (Client, Client) {
    let filter = format!("$share/g/{name}/t");
    let mut first = manual(broker.addr(), &format!("{name}-1"));
    let mut second = manual(broker.addr(), &format!("{name}-2"));
    assert_eq!(first.subscribe(&filter, 2), 2);
    assert_eq!(second.subscribe(&filter, 2), 2);
    (first, second)
}

fn payloads(messages: &[Publish]) -> BTreeSet<String> {
    messages.iter().map(Publish::text).collect()
}

/// [MQTT-4.8.2-1] [MQTT-4.8.2-2]
#[test]
fn invalid_shared_filter_is_rejected() {
    let broker = Broker::start();
    for filter in ["$share/", "$share//t", "$share/g", "$share/g/", "$share/a+/t", "$share/#/t", "$share/+/t"] {
        let bytes = subscribe(Version::V5, 1, &[(filter, 0)]);
        assert_closed_with(broker.addr(), &bytes, &[MALFORMED, PROTOCOL_ERROR, 0x8f]);
    }
    for filter in ["$share/g/t", "$share/g//t", "$share/é/#", "$share/g/+/t", "$shared/t"] {
        assert_packet_accepted(broker.addr(), &subscribe(Version::V5, 1, &[(filter, 0)]));
    }
}

/// Each message goes to one member of each group, and to direct subscribers as well [MQTT-4.8.2-1].
#[test]
fn each_group_and_direct_subscriber_gets_message_once() {
    let broker = Broker::start();
    let mut clients: Vec<_> =
        [("a", "$share/a/once/t"), ("a2", "$share/a/once/t"), ("b", "$share/b/once/#"), ("d", "once/t")]
            .map(|(id, filter)| {
                let mut client = Client::v5(broker.addr(), &format!("once-{id}"));
                client.subscribe(filter, 1);
                client
            })
            .into();
    let mut publisher = Client::v5(broker.addr(), "once-pub");
    for n in 0..10 {
        assert_eq!(publisher.publish("once/t", n.to_string(), 1), 0);
    }
    let all: BTreeSet<_> = (0..10).map(|n| n.to_string()).collect();
    let mut group_a = clients[0].recv_publishes(5);
    group_a.extend(clients[1].recv_publishes(5));
    assert_eq!(payloads(&group_a), all);
    assert_eq!(payloads(&clients[2].recv_publishes(10)), all);
    assert_eq!(payloads(&clients[3].recv_publishes(10)), all);
    clients.iter_mut().for_each(Client::expect_no_publish_before_ping);
}

/// [MQTT-4.8.2-3]
#[test]
fn shared_delivery_uses_qos_granted_to_member() {
    let broker = Broker::start();
    let mut members: Vec<_> = (0..3)
        .map(|qos| {
            let mut client = Client::v5(broker.addr(), &format!("shareqos-{qos}"));
            assert_eq!(client.subscribe("$share/g/shareqos", qos), qos);
            client
        })
        .collect();
    let mut publisher = Client::v5(broker.addr(), "shareqos-pub");
    for _ in 0..3 {
        publisher.publish("shareqos", "x", 2);
    }
    for (qos, member) in (0..3).zip(&mut members) {
        assert_eq!(member.recv().qos, qos);
        publisher.publish("shareqos", "x", 1);
    }
    for (qos, member) in (0..3).zip(&mut members) {
        assert_eq!(member.recv().qos, qos.min(1));
    }
}

/// Round robin: members that keep up get equal shares.
#[test]
fn members_take_turns() {
    let broker = Broker::start();
    let mut members: Vec<_> = (0..3).map(|n| Client::v5(broker.addr(), &format!("turns-{n}"))).collect();
    for member in &mut members {
        member.subscribe("$share/g/turns", 0);
    }
    let mut publisher = Client::v5(broker.addr(), "turns-pub");
    for n in 0..30 {
        publisher.publish("turns", n.to_string(), 0);
    }
    publisher.ping();
    let mut all = BTreeSet::new();
    for member in &mut members {
        all.extend(payloads(&member.recv_publishes(10)));
        member.expect_no_publish_before_ping();
    }
    assert_eq!(all.len(), 30);
}

/// Sticky: all of a publisher's messages go to one member, in order. Different publishers are spread across the
/// members.
#[test]
fn sticky_groups_keep_a_publisher_with_one_member() {
    let broker = Broker::with_args(&["--set", "sessions.share_strategy=sticky"]);
    let mut members: Vec<_> = (0..2).map(|n| Client::v5(broker.addr(), &format!("member-{n}"))).collect();
    for member in &mut members {
        member.subscribe("$share/g/sticky/+", 1);
    }
    let publishers = 16;
    for publisher in 0..publishers {
        let mut client = Client::v5(broker.addr(), &format!("publisher-{publisher}"));
        for n in 0..3 {
            assert_eq!(client.publish(&format!("sticky/{publisher}"), n.to_string(), 1), 0);
        }
    }
    let mut used = 0;
    let mut seen = BTreeSet::new();
    for member in &mut members {
        member.ping();
        let mut got = Vec::new();
        while let Some(message) = member.recv_publish(SILENCE / 4) {
            got.push(message);
        }
        used += usize::from(!got.is_empty());
        for same_topic in got.chunk_by(|a, b| a.topic == b.topic) {
            assert_eq!(
                same_topic.iter().map(Publish::text).collect::<Vec<_>>(),
                ["0", "1", "2"],
                "{}",
                same_topic[0].topic
            );
            assert!(seen.insert(same_topic[0].topic.clone()), "{} went to both members", same_topic[0].topic);
        }
    }
    assert_eq!((seen.len(), used), (publishers, 2), "sixteen publishers must be spread across both members");
}

/// Unacknowledged QoS 1 messages go to the other members when a member's session has ended.
#[test]
fn dead_member_qos_1_messages_are_reassigned() {
    let broker = Broker::start();
    let (mut first, mut second) = members(&broker, "dead1");
    let mut publisher = Client::v5(broker.addr(), "dead1-pub");
    for n in 0..6 {
        assert_eq!(publisher.publish("dead1/t", n.to_string(), 1), 0);
    }
    let mut got = second.recv_publishes(3);
    second.expect_no_publish_before_ping();
    let done = first.recv();
    first.ack(&done);
    first.ping();
    first.abort(); // the session ends with the connection
    got.extend(second.recv_publishes(2));
    second.expect_no_publish(SILENCE / 2);
    let mut payloads = payloads(&got);
    assert!(payloads.insert(done.text()), "an acknowledged message must not be reassigned");
    assert_eq!(payloads.len(), 6);
    assert!(got.iter().all(|message| !message.dup), "a first delivery to this member must not have DUP set");
}

/// Messages are also reassigned if the session ends later than the connection, including ones that were never sent.
#[test]
fn expired_session_qos_1_messages_are_reassigned() {
    race(1, |timer| {
        let broker = Broker::start();
        let mut expiring = Client::v5_with(broker.addr(), "dead2-1", |c| c.clean(false).session_expiry(timer.seconds));
        expiring.subscribe("$share/g/dead2", 1);
        timer.before_expiry(|| {
            expiring.disconnect();
            let mut publisher = Client::v5(broker.addr(), "dead2-pub");
            for n in 0..3 {
                assert_eq!(
                    publisher.publish("dead2", n.to_string(), 1),
                    0,
                    "the offline session must queue the message"
                );
            }
        })?;
        let mut other = Client::v5(broker.addr(), "dead2-2");
        other.subscribe("$share/g/dead2", 1);
        std::thread::sleep(timer.duration());
        assert_eq!(payloads(&other.recv_publishes(3)).len(), 3);
        Some(())
    });
}

/// [MQTT-4.8.2-5]
#[test]
fn dead_member_qos_2_messages_are_not_reassigned() {
    let broker = Broker::start();
    let (mut first, mut second) = members(&broker, "dead3");
    let mut publisher = Client::v5(broker.addr(), "dead3-pub");
    for n in 0..4 {
        assert_eq!(publisher.publish("dead3/t", n.to_string(), 2), 0);
    }
    let seen = payloads(&first.recv_publishes(2));
    let got = payloads(&second.recv_publishes(2));
    assert!(seen.is_disjoint(&got));
    first.abort();
    second.expect_no_publish(SILENCE);
    publisher.publish("dead3/t", "next", 2);
    assert_eq!(second.recv().text(), "next", "the remaining member must receive new messages");
}

/// [MQTT-4.8.2-4]
#[test]
fn interrupted_qos_2_delivery_resumes_with_same_member() {
    let broker = Broker::start();
    let mut first = durable_manual(broker.addr(), "cut-1");
    first.subscribe("$share/g/cut", 2);
    let mut publisher = Client::v5(broker.addr(), "cut-pub");
    publisher.publish("cut", "sent", 2);
    publisher.publish("cut", "received", 2);
    let sent = first.recv();
    let received = first.recv();
    let received_pid = received.pid.unwrap_or_default();
    first.send_ack(Ack::Pubrec, received_pid);
    assert_eq!(first.await_ack(Ack::Pubrel, received_pid), 0);
    let mut second = manual(broker.addr(), "cut-2");
    second.subscribe("$share/g/cut", 2);
    first.abort();
    second.expect_no_publish(SILENCE);
    let mut first = durable_manual(broker.addr(), "cut-1");
    assert_eq!(first.await_ack(Ack::Pubrel, received_pid), 0);
    let again = first.recv();
    assert_eq!((again.pid, again.dup, again.text().as_str()), (sent.pid, true, "sent"));
    first.ack(&again);
    first.send_ack(Ack::Pubcomp, received_pid);
    first.expect_no_publish_before_ping();
    second.expect_no_publish_before_ping();
}

/// [MQTT-4.8.2-6]
#[test]
fn rejected_shared_delivery_is_not_reassigned() {
    let broker = Broker::start();
    let (mut first, mut second) = members(&broker, "refuse");
    let mut publisher = Client::v5(broker.addr(), "refuse-pub");
    for (qos, kind) in [(1, Ack::Puback), (2, Ack::Pubrec)] {
        publisher.publish("refuse/t", "a", qos);
        publisher.publish("refuse/t", "b", qos);
        for member in [&mut first, &mut second] {
            let pid = member.recv().pid.unwrap_or_default();
            member.send(&ack_with(kind, pid, 0x83, Some(&[])));
        }
    }
    first.abort(); // the session ends, too
    second.expect_no_publish(SILENCE);
}

/// [MQTT5-4.8.2]
#[test]
fn shared_subscription_gets_no_retained_messages() {
    let broker = Broker::start();
    Client::v5(broker.addr(), "shareret-pub").publish_retained("shareret", "kept", 1);
    let mut member = Client::v5(broker.addr(), "shareret-1");
    member.subscribe("$share/g/shareret", 1);
    member.expect_no_publish(SILENCE / 2);
    member.subscribe("shareret", 1);
    assert_eq!(member.recv().text(), "kept");
}

/// A member that has left its group gets no more messages, and the others get all of them.
#[test]
fn unsubscribed_member_is_skipped() {
    let broker = Broker::start();
    let (mut first, mut second) = members(&broker, "leave");
    assert_eq!(first.unsubscribe("$share/g/leave/t"), 0);
    let mut publisher = Client::v5(broker.addr(), "leave-pub");
    for _ in 0..4 {
        publisher.publish("leave/t", "x", 1);
    }
    second.recv_publishes(4);
    first.expect_no_publish_before_ping();
}

/// A member that is offline or has a full window is skipped as long as another member can accept the message.
#[test]
fn member_with_capacity_is_preferred() {
    let broker = Broker::start();
    let mut full = Client::v5_with(broker.addr(), "credit-full", |c| c.props(&[prop::receive_maximum(1)]));
    full.manual_ack();
    full.subscribe("$share/g/credit", 1);
    let mut offline = durable_manual(broker.addr(), "credit-away");
    offline.subscribe("$share/g/credit", 1);
    offline.disconnect();
    let mut free = Client::v5(broker.addr(), "credit-free");
    free.subscribe("$share/g/credit", 1);
    let mut publisher = Client::v5(broker.addr(), "credit-pub");
    for n in 0..12 {
        publisher.publish("credit", n.to_string(), 1);
    }
    full.recv();
    free.recv_publishes(11);
    let mut offline = durable_manual(broker.addr(), "credit-away");
    offline.expect_no_publish_before_ping();
}

/// A shared delivery carries its subscription's identifier [MQTT-3.3.4-3].
#[test]
fn shared_delivery_carries_subscription_id() {
    let broker = Broker::start();
    let mut member = Client::v5(broker.addr(), "shareid");
    member.subscribe_with(&[("$share/g/shareid", 1)], &[prop::subscription_identifier(300)]);
    let mut publisher = Client::v5(broker.addr(), "shareid-pub");
    for qos in 0..2 {
        publisher.publish("shareid", "x", qos);
        assert_eq!(member.recv().props, [prop::subscription_identifier(300)]);
    }
}

/// An offline session's shared subscription queues messages if there is no other member.
#[test]
fn group_without_connected_member_queues_messages() {
    let broker = Broker::start();
    let mut only = durable_manual(broker.addr(), "sharekeep");
    only.subscribe("$share/g/sharekeep", 2);
    only.disconnect();
    let mut publisher = Client::v5(broker.addr(), "sharekeep-pub");
    for (text, qos) in [("1", 1), ("2", 2), ("0", 0)] {
        publisher.publish("sharekeep", text, qos);
    }
    publisher.ping();
    let mut only = durable_manual(broker.addr(), "sharekeep");
    let got: Vec<_> = only.recv_publishes(2).iter().map(Publish::text).collect();
    assert_eq!(got, ["1", "2"]);
    only.expect_no_publish_before_ping();
}

/// A sticky group switches to another member when the chosen one leaves.
#[test]
fn sticky_group_fails_over_when_member_leaves() {
    let broker = Broker::with_args(&["--set", "sessions.share_strategy=sticky"]);
    let mut members: Vec<_> = (0..3).map(|n| Client::v5(broker.addr(), &format!("member-{n}"))).collect();
    for member in &mut members {
        member.subscribe("$share/g/sticky", 1);
    }
    let mut publisher = Client::v5(broker.addr(), "publisher");
    while !members.is_empty() {
        assert_eq!(publisher.publish("sticky", "x", 1), 0);
        let mut chosen = None;
        for (index, member) in members.iter_mut().enumerate() {
            member.ping();
            if member.recv_publish(SILENCE / 10).is_some() {
                assert_eq!(chosen.replace(index), None, "only one member must receive the message");
            }
        }
        members.remove(chosen.expect("no member received the message")).disconnect();
    }
    assert_eq!(publisher.publish("sticky", "x", 1), 0x10);
}
