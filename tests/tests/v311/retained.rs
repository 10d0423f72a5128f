//! Retained messages (3.3.1.3).

use std::net::SocketAddr;

use primer_harness::{Broker, Client, Publish, SILENCE};

use crate::v311::fixture::{durable, unique};

/// Returns the first message that a new subscriber receives, if any.
fn first_retained(addr: SocketAddr, filter: &str) -> Option<Publish> {
    let mut late = Client::v311(addr, &unique("late"));
    late.subscribe(filter, 2);
    late.recv_publish(SILENCE)
}

#[track_caller]
fn assert_retained_message(addr: SocketAddr, topic: &str, text: &str, qos: u8) {
    let message = first_retained(addr, topic).map(|m| (m.topic.clone(), m.text(), m.qos, m.retain));
    assert_eq!(message, Some((topic.to_owned(), text.to_owned(), qos, true)));
}

/// A PUBLISH with RETAIN is stored with its QoS [MQTT-3.3.1-5]. Later subscribers get the message with RETAIN set
/// [MQTT-3.3.1-8] and with the lower of the published and the granted QoS [MQTT-3.8.4-6].
#[test]
fn retained_message_reaches_later_subscribers_with_its_qos() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "ret-qos");
    for qos in 0..=2 {
        let topic = format!("ret/qos/{qos}");
        sender.publish_retained(&topic, "kept", qos);
        sender.ping(); // QoS 0 has no acknowledgement

        assert_retained_message(broker.addr(), &topic, "kept", qos);
        for granted in 0..=2 {
            let mut late = Client::v311(broker.addr(), &unique("ret-late"));
            assert_eq!(late.subscribe(&topic, granted), granted);
            let message = late.recv();
            assert_eq!((message.qos, message.retain, message.dup), (qos.min(granted), true, false));
        }
    }
}

/// A new subscription gets the retained message of every matching topic [MQTT-3.3.1-6], and of no other.
#[test]
fn new_subscription_gets_all_matching_retained_messages() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "ret-many");
    for topic in ["ret/many", "ret/many/a", "ret/many/a/x", "ret/many/b/x", "ret/other/a"] {
        sender.publish_retained(topic, topic, 1);
    }
    for (filter, topics) in [
        ("ret/many/#", &["ret/many", "ret/many/a", "ret/many/a/x", "ret/many/b/x"][..]),
        ("ret/many/+", &["ret/many/a"]),
        ("ret/many/+/x", &["ret/many/a/x", "ret/many/b/x"]),
        ("ret/+/a", &["ret/many/a", "ret/other/a"]),
        ("ret/many", &["ret/many"]),
        ("ret/man", &[]),
    ] {
        let mut late = Client::v311(broker.addr(), &unique("ret-many-late"));
        late.subscribe(filter, 1);
        let mut got: Vec<_> = late.recv_publishes(topics.len()).into_iter().map(|m| m.topic).collect();
        got.sort_unstable();
        assert_eq!(got, topics, "{filter}");
        late.expect_no_publish(SILENCE / 4);
    }
}

/// A retained message replaces the previous message of its topic, even at QoS 0 [MQTT-3.3.1-7].
#[test]
fn new_retained_message_replaces_old_one() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "ret-new");
    sender.publish_retained("ret/new", "first", 1);
    assert_retained_message(broker.addr(), "ret/new", "first", 1);
    sender.publish_retained("ret/new", "second", 0);
    sender.ping();
    // The standard allows a broker to discard a retained QoS 0 message at any time; Primer keeps it.
    assert_retained_message(broker.addr(), "ret/new", "second", 0);
    sender.publish_retained("ret/new", "third", 2);
    assert_retained_message(broker.addr(), "ret/new", "third", 2);
}

/// An existing subscription gets the message with RETAIN clear [MQTT-3.3.1-9], whether the client is connected or not.
#[test]
fn existing_subscription_receives_retain_flag_clear() {
    let broker = Broker::start();
    let mut subscriber = durable(broker.addr(), "ret-standing");
    subscriber.subscribe("ret/standing", 2);
    let mut sender = Client::v311(broker.addr(), "ret-standing-pub");
    for qos in 0..=2 {
        sender.publish_retained("ret/standing", "live", qos);
        assert!(!subscriber.recv().retain);
    }
    subscriber.disconnect();
    sender.publish_retained("ret/standing", "waited", 1);
    let mut subscriber = durable(broker.addr(), "ret-standing");
    let message = subscriber.recv();
    assert_eq!((message.text().as_str(), message.retain), ("waited", false));
    subscriber.expect_no_publish(SILENCE / 4);
}

/// An empty retained message is delivered as usual, deletes the stored message [MQTT-3.3.1-10], and is not stored
/// itself [MQTT-3.3.1-11].
#[test]
fn empty_retained_message_deletes_stored_one() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "ret-wipe-sub");
    subscriber.subscribe("ret/wipe/+", 2);
    let mut sender = Client::v311(broker.addr(), "ret-wipe");
    for qos in 0..=2 {
        let topic = format!("ret/wipe/{qos}");
        sender.publish_retained(&topic, "kept", 1);
        assert_eq!(subscriber.recv().text(), "kept");
        assert_retained_message(broker.addr(), &topic, "kept", 1);
        sender.publish_retained(&topic, "", qos);
        let deletion = subscriber.recv();
        assert_eq!((deletion.topic.as_str(), deletion.payload.len(), deletion.retain), (topic.as_str(), 0, false));
        assert_eq!(first_retained(broker.addr(), &topic), None);
    }
    sender.publish_retained("ret/wipe/never", "", 1);
    assert_eq!(first_retained(broker.addr(), "ret/wipe/never"), None);
}

/// A PUBLISH without RETAIN, even an empty one, is not stored and does not change the stored message [MQTT-3.3.1-12].
#[test]
fn non_retained_publish_keeps_retained_message() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "ret-touch");
    sender.publish_retained("ret/touch", "kept", 1);
    for qos in 0..=2 {
        sender.publish("ret/touch", "passing", qos);
        sender.publish("ret/touch", "", qos);
        sender.publish("ret/untouched", "passing", qos);
    }
    sender.ping();
    assert_retained_message(broker.addr(), "ret/touch", "kept", 1);
    assert_eq!(first_retained(broker.addr(), "ret/untouched"), None);
}

/// Resuming a session isn't a new subscription, so the retained message isn't sent again [MQTT-3.3.1-6].
#[test]
fn session_resume_does_not_resend_retained_messages() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "ret-return-pub");
    sender.publish_retained("ret/return", "kept", 1);
    let mut subscriber = durable(broker.addr(), "ret-return");
    subscriber.subscribe("ret/return", 1);
    assert!(subscriber.recv().retain);
    subscriber.ping();
    subscriber.disconnect();
    let mut subscriber = durable(broker.addr(), "ret-return");
    assert!(subscriber.session_present());
    subscriber.expect_no_publish(SILENCE);
}
