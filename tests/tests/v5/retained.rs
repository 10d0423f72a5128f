//! Retained messages (3.3.1.3, 3.8.3.1): their storage, their recipients, and the RETAIN flag.

use std::collections::{BTreeMap, BTreeSet};

use primer_harness::wire::prop;
use primer_harness::{Broker, Client, SILENCE};

use crate::v5::fixture::{RETAIN_AS_PUBLISHED, unique};

/// Returns the payloads of the retained messages that a new subscription to `filter` receives.
fn retained_messages(broker: &Broker, filter: &str) -> Vec<String> {
    let mut client = Client::v5(broker.addr(), &unique("kept"));
    client.subscribe(filter, 2);
    let mut got = Vec::new();
    let mut wait = SILENCE;
    while let Some(message) = client.recv_publish(wait) {
        assert!(message.retain, "a retained message must have RETAIN set: {message:02x?}");
        got.push(message.text());
        wait = SILENCE / 4;
    }
    got
}

/// [MQTT-3.3.1-5]
#[test]
fn retained_message_replaces_previous_one() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "replace");
    for qos in 0..3 {
        publisher.publish_retained("replace/t", format!("qos {qos}"), qos);
        publisher.ping();
        let mut client = Client::v5(broker.addr(), &unique("replace"));
        client.subscribe("replace/t", 2);
        let message = client.recv();
        assert_eq!((message.text(), message.qos, message.retain), (format!("qos {qos}"), qos, true));
        client.expect_no_publish_before_ping();
    }
}

/// An empty retained message is delivered as usual, deletes the stored message [MQTT-3.3.1-6], and is not stored itself
/// [MQTT-3.3.1-7].
#[test]
fn empty_retained_message_is_delivered_and_deletes_stored_one() {
    let broker = Broker::start();
    let mut subscriber = Client::v5(broker.addr(), "wipe-sub");
    subscriber.subscribe("wipe/t", 1);
    let mut publisher = Client::v5(broker.addr(), "wipe-pub");
    publisher.publish_retained("wipe/t", "kept", 1);
    publisher.publish_retained("wipe/other", "other", 1);
    assert_eq!(subscriber.recv().text(), "kept");
    publisher.publish_retained("wipe/t", "", 1);
    let empty = subscriber.recv();
    assert_eq!((empty.payload.as_slice(), empty.retain, empty.qos), (&[][..], false, 1));
    assert_eq!(retained_messages(&broker, "wipe/#"), ["other"]);
    publisher.publish_retained("wipe/other", "", 0);
    publisher.ping();
    // With two nodes, the empty message may still be in transit to the subscription that just ended. A QoS 1 message
    // follows the same path and is acknowledged only once it arrives.
    publisher.publish("wipe/other", "not kept", 1);
    assert!(retained_messages(&broker, "wipe/#").is_empty());
}

/// [MQTT-3.3.1-8]
#[test]
fn non_retained_publish_keeps_retained_message() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "untouched");
    publisher.publish("untouched/t", "live", 1);
    assert!(retained_messages(&broker, "untouched/t").is_empty());
    publisher.publish_retained("untouched/t", "kept", 1);
    publisher.publish("untouched/t", "live", 1);
    publisher.publish("untouched/t", "", 1);
    assert_eq!(retained_messages(&broker, "untouched/t"), ["kept"]);
}

/// Retain handling 0 sends retained messages [MQTT-3.3.1-9], even for a repeated subscription [MQTT-3.8.4-4].
#[test]
fn retain_handling_0_always_sends_retained_messages() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "handling0-pub");
    for topic in ["a", "b", "c/d"] {
        publisher.publish_retained(&format!("handling0/{topic}"), topic, 1);
    }
    let mut client = Client::v5(broker.addr(), "handling0");
    for _ in 0..3 {
        client.subscribe("handling0/+", 1);
        let mut got: Vec<_> = client.recv_publishes(2).iter().map(|m| (m.text(), m.retain)).collect();
        got.sort();
        assert_eq!(got, [("a".to_owned(), true), ("b".to_owned(), true)]);
        client.expect_no_publish_before_ping();
    }
}

/// [MQTT-3.3.1-10]
#[test]
fn retain_handling_1_sends_only_for_new_subscription() {
    let broker = Broker::start();
    Client::v5(broker.addr(), "handling1-pub").publish_retained("handling1/t", "kept", 1);
    let mut client = Client::v5(broker.addr(), "handling1");
    client.subscribe("handling1/t", 0x10 | 1);
    assert_eq!(client.recv().text(), "kept");
    client.subscribe("handling1/t", 0x10 | 1);
    client.subscribe("handling1/t", 0x10);
    client.expect_no_publish(SILENCE / 2);
    client.unsubscribe("handling1/t");
    client.subscribe("handling1/t", 0x10 | 1);
    assert_eq!(client.recv().text(), "kept", "the subscription must count as new again");
}

/// [MQTT-3.3.1-11]
#[test]
fn retain_handling_2_never_sends_retained_messages() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "handling2-pub");
    publisher.publish_retained("handling2/t", "kept", 1);
    let mut client = Client::v5(broker.addr(), "handling2");
    client.subscribe("handling2/t", 0x20 | 1);
    client.subscribe("handling2/t", 0x20 | 1);
    client.expect_no_publish(SILENCE / 2);
    publisher.publish("handling2/t", "live", 1);
    assert_eq!(client.recv().text(), "live");
}

/// Without Retain As Published, the flag is cleared [MQTT-3.3.1-12]. With it, the publisher's flag is preserved
/// [MQTT-3.3.1-13].
#[test]
fn retain_flag_follows_retain_as_published_option() {
    let broker = Broker::start();
    let mut plain = Client::v5(broker.addr(), "asis-plain");
    plain.subscribe("asis/t", 2);
    let mut as_published = Client::v5(broker.addr(), "asis-rap");
    as_published.subscribe("asis/t", 2 | RETAIN_AS_PUBLISHED);
    let mut publisher = Client::v5(broker.addr(), "asis-pub");
    for qos in 0..3 {
        publisher.publish_retained("asis/t", "retained", qos);
        publisher.publish("asis/t", "live", qos);
    }
    for message in plain.recv_publishes(6) {
        assert!(!message.retain, "{message:02x?}");
    }
    for message in as_published.recv_publishes(6) {
        assert_eq!(message.retain, message.text() == "retained", "{message:02x?}");
    }
}

/// A client that subscribes through several filters gets a retained message for each of them [MQTT-3.3.1-9].
#[test]
fn each_subscription_gets_retained_message_at_lower_qos() {
    let broker = Broker::start();
    Client::v5(broker.addr(), "keptqos-pub").publish_retained("keptqos/t", "kept", 2);
    let mut client = Client::v5(broker.addr(), "keptqos");
    for qos in 0..3 {
        client.subscribe(["keptqos/t", "keptqos/+", "keptqos/#"][usize::from(qos)], qos);
        let message = client.recv();
        assert_eq!((message.qos, message.retain), (qos, true));
    }
    client.expect_no_publish_before_ping();
}

/// All retained messages arrive once, however many there are and however small the client's window is [MQTT-3.3.1-9].
#[test]
fn many_retained_messages_arrive_once_with_small_window() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "manykept-pub");
    for n in 0..300 {
        publisher.publish_retained(&format!("manykept/{n}"), n.to_string(), 1);
    }
    let mut client = Client::v5_with(broker.addr(), "manykept", |c| c.props(&[prop::receive_maximum(3)]));
    client.subscribe("manykept/+", 1);
    let mut got: Vec<u32> = client.recv_publishes(300).iter().filter_map(|m| m.text().parse().ok()).collect();
    got.sort_unstable();
    assert_eq!(got, (0..300).collect::<Vec<_>>());
    client.expect_no_publish_before_ping();
}

/// A repeated subscription replaces the earlier one even while retained messages are still being sent [MQTT-3.8.4-3]:
/// all of them are sent again for the new subscription [MQTT-3.8.4-4].
#[test]
fn resubscribe_restarts_retained_delivery() {
    const RETAINED_COUNT: usize = 60;
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "keptagain-pub");
    for n in 0..RETAINED_COUNT {
        publisher.publish_retained(&format!("keptagain/{n}"), "x", 1);
    }
    let mut client = Client::v5_with(broker.addr(), "keptagain", |c| c.props(&[prop::receive_maximum(1)]));
    client.manual_ack();
    client.subscribe_with(&[("keptagain/+", 1)], &[prop::subscription_identifier(5)]);
    let first = client.recv();
    client.subscribe_with(&[("keptagain/+", 1)], &[prop::subscription_identifier(6)]);
    client.ack(&first);
    let mut from_new = BTreeSet::new();
    let mut from_old = 0;
    while from_new.len() < RETAINED_COUNT {
        let message = client.recv();
        client.ack(&message);
        if message.props == [prop::subscription_identifier(6)] {
            assert!(from_new.insert(message.topic.clone()), "received {} twice", message.topic);
        } else {
            from_old += 1;
        }
    }
    assert!(from_old < RETAINED_COUNT / 2, "{from_old} more messages arrived for the replaced subscription");
}

/// A client that subscribes while retained messages are being replaced receives each topic's newest message last.
#[test]
fn stale_retained_message_never_follows_newer_one() {
    const TOPICS: usize = 200;
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "newest-pub");
    for n in 0..TOPICS {
        publisher.publish_retained(&format!("newest/{n}"), "old", 1);
    }
    let publisher = std::thread::spawn(move || {
        for n in (0..TOPICS).rev() {
            publisher.publish_retained(&format!("newest/{n}"), "new", 1);
        }
    });
    let mut client = Client::v5_with(broker.addr(), "newest", |c| c.props(&[prop::receive_maximum(4)]));
    client.subscribe("newest/+", 1);
    let mut last = BTreeMap::new();
    while last.len() < TOPICS || last.values().any(|text| text != "new") {
        let message = client.recv();
        let before = last.insert(message.topic.clone(), message.text());
        assert!(
            before.as_deref() != Some("new") || message.text() == "new",
            "{} reverted to a stale message",
            message.topic
        );
    }
    assert!(publisher.join().is_ok());
}
