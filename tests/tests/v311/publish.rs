//! PUBLISH (3.3): its flags, its topic, and its acknowledgment.

use primer_harness::wire::{Ack, frame, publish, subscribe};
use primer_harness::{Broker, Client, Launch, Packet, Raw, SILENCE};

use crate::v311::fixture::{V, assert_accepts_bytes, assert_closes, durable, opened};

/// A QoS 0 PUBLISH with DUP closes the connection [MQTT-3.3.1-2] [MQTT-4.3.1-1] [MQTT-4.8.0-1].
#[test]
fn qos_0_with_dup_closes_connection() {
    let broker = Broker::start();
    assert_closes(broker.addr(), &publish(V, "dup/zero", b"x").dup().build());
    assert_closes(broker.addr(), &publish(V, "dup/zero", b"x").dup().retain().build());
    assert_accepts_bytes(broker.addr(), &publish(V, "dup/zero", b"x").build(), &[]);
    assert_accepts_bytes(broker.addr(), &publish(V, "dup/one", b"x").qos(1, 1).dup().build(), &[0x40, 2, 0, 1]);
    assert_accepts_bytes(broker.addr(), &publish(V, "dup/two", b"x").qos(2, 1).dup().build(), &[0x50, 2, 0, 1]);
}

/// The first delivery to a subscriber has DUP clear, whatever the publisher's DUP was [MQTT-3.3.1-3] [MQTT-3.3.1-2]
/// [MQTT-4.3.1-1] [MQTT-4.3.2-1] [MQTT-4.3.3-1].
#[test]
fn publisher_dup_flag_is_not_propagated() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "dup-sub");
    subscriber.subscribe_with(&[("dup/pass/0", 0), ("dup/pass/1", 1), ("dup/pass/2", 2)], &[]);
    let mut sender = Client::v311(broker.addr(), "dup-pub");
    for topic in ["dup/pass/0", "dup/pass/1", "dup/pass/2"] {
        for qos in [1, 2] {
            sender.publish_packet(publish(V, topic, b"x").dup(), qos);
            sender.publish_packet(publish(V, topic, b"x"), qos);
        }
    }
    let messages = subscriber.recv_publishes(12);
    assert!(messages.iter().all(|message| !message.dup), "{messages:?}");
}

/// QoS 3 closes the connection [MQTT-3.3.1-4], with or without an identifier, and with or without DUP.
#[test]
fn qos_3_closes_connection() {
    let broker = Broker::start();
    let mut watcher = Client::v311(broker.addr(), "qos3-watch");
    watcher.subscribe("qos3", 0);
    for first_byte in [0x36, 0x37, 0x3e, 0x3f] {
        assert_closes(broker.addr(), &frame(first_byte, b"\x00\x04qos3\x00\x01x"));
        assert_closes(broker.addr(), &frame(first_byte, b"\x00\x04qos3"));
    }
    watcher.expect_no_publish(SILENCE / 2);
}

/// The topic name comes first [MQTT-3.3.2-1], has no wildcards [MQTT-3.3.2-2] [MQTT-4.7.1-1], and is not empty
/// [MQTT-4.7.3-1].
#[test]
fn empty_or_wildcard_topic_name_closes_connection() {
    let broker = Broker::start();
    for topic in ["", "#", "+", "name/#", "name/+", "+/name", "name/+/x", "name#", "na+me", "#/name"] {
        for qos in 0..=2 {
            let mut packet = publish(V, topic, b"x");
            packet.qos = qos;
            packet.pid = (qos > 0).then_some(1);
            assert_closes(broker.addr(), &packet.build());
        }
    }
    for topic in ["/", "name", "/name", "name//x", " ", "name/$x", "n*m"] {
        assert_accepts_bytes(broker.addr(), &publish(V, topic, b"x").qos(1, 1).build(), &[0x40, 2, 0, 1]);
    }
}

/// Subscribers receive the published topic name that matched their filter, rather than the filter itself
/// [MQTT-3.3.2-3]. The payload arrives unchanged.
#[test]
fn topic_and_payload_are_delivered_unchanged() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "as-sub");
    subscriber.subscribe_with(&[("as/+/x/#", 1), ("as//#", 1)], &[]);
    let mut sender = Client::v311(broker.addr(), "as-pub");
    let all_bytes: Vec<u8> = (0..=255).collect();
    for (topic, payload) in [("as/1/x", &all_bytes[..]), ("as/1/x/y/", b""), ("as//z", b"\x00"), ("as/é/x/€", b"x")]
    {
        sender.publish(topic, payload, 1);
        let message = subscriber.recv();
        assert_eq!((message.topic.as_str(), &message.payload[..]), (topic, payload));
    }
    sender.publish("as/1/2/x", "no match", 1);
    sender.publish("as/1/x", "match", 1);
    assert_eq!(subscriber.recv().text(), "match");
}

/// QoS 0 gets no response, QoS 1 a PUBACK, and QoS 2 a PUBREC [MQTT-3.3.4-1] [MQTT-4.3.2-2] [MQTT-4.3.3-2], with or
/// without subscribers.
#[test]
fn each_qos_gets_matching_ack() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "answer-sub");
    subscriber.subscribe("answer/heard", 2);
    for topic in ["answer/heard", "answer/unheard"] {
        let mut raw = opened(broker.addr(), "answer");
        raw.send(&publish(V, topic, b"x").build());
        raw.expect_alive();
        raw.send(&publish(V, topic, b"x").qos(1, 3).build());
        raw.expect(&[0x40, 2, 0, 3]);
        raw.send(&publish(V, topic, b"x").qos(2, 4).build());
        raw.expect(&[0x50, 2, 0, 4]);
        raw.send(&[0x62, 2, 0, 4]);
        raw.expect(&[0x70, 2, 0, 4]);
        raw.expect_alive();
    }
    assert_eq!(subscriber.recv_publishes(3).len(), 3);
}

/// Asserts that a forbidden PUBLISH either gets this acknowledgment or closes the connection.
#[track_caller]
fn assert_acked_or_closed(raw: &mut Raw, ack: &[u8]) {
    match raw.recv_packet() {
        Some(packet) => assert_eq!(packet, ack),
        None => return,
    }
    raw.expect_alive();
}

/// A forbidden PUBLISH is either acknowledged as usual or closes the connection [MQTT-3.3.5-2]. Either way it reaches
/// no subscriber. The test publishes to `$SYS`, which belongs to the broker.
#[test]
fn forbidden_publish_is_acked_or_closes_connection() {
    let broker = Broker::start();
    let mut watcher = Client::v311(broker.addr(), "forbidden-watch");
    watcher.subscribe("$SYS/forbidden/#", 2);
    for (packet, ack) in [
        (publish(V, "$SYS/forbidden/x", b"x").qos(1, 3), [0x40, 2, 0, 3]),
        (publish(V, "$SYS/forbidden/x", b"x").qos(2, 4), [0x50, 2, 0, 4]),
        (publish(V, "$SYS/forbidden/x", b"x").qos(1, 5).retain(), [0x40, 2, 0, 5]),
    ] {
        let mut raw = opened(broker.addr(), "forbidden");
        raw.send(&packet.build());
        assert_acked_or_closed(&mut raw, &ack);
    }
    watcher.expect_no_publish(SILENCE);
    watcher.subscribe("$SYS/forbidden/+", 2);
    watcher.expect_no_publish(SILENCE / 4);
}

/// The same applies if the operator has disabled QoS 2 or retained messages, for which 3.1.1 has no return code
/// [MQTT-3.3.5-2].
#[test]
fn publish_using_disabled_feature_is_acked_or_closes_connection() {
    let broker = Broker::with_args(&["--set", "mqtt.max_qos=1", "--set", "mqtt.retain_available=false"]);
    let mut watcher = Client::v311(broker.addr(), "off-watch");
    watcher.subscribe("off/#", 1);
    for (packet, ack) in [
        (publish(V, "off/qos", b"x").qos(2, 4), [0x50, 2, 0, 4]),
        (publish(V, "off/retain", b"x").qos(1, 5).retain(), [0x40, 2, 0, 5]),
    ] {
        let mut raw = opened(broker.addr(), "off");
        raw.send(&packet.build());
        assert_acked_or_closed(&mut raw, &ack);
    }
    let mut raw = opened(broker.addr(), "off");
    raw.send(&publish(V, "off/allowed", b"x").qos(1, 6).build());
    raw.expect(&[0x40, 2, 0, 6]);
    assert_eq!(watcher.recv().topic, "off/allowed");
    let mut late = opened(broker.addr(), "off-late");
    late.send(&subscribe(V, 1, &[("off/#", 0)]));
    late.expect(&[0x90, 3, 0, 1, 0]);
    late.expect_alive();
}

/// A transient error, in this case an offline subscriber's full queue, closes the publisher's connection instead of
/// acknowledging the PUBLISH [MQTT-4.8.0-2] [MQTT-3.3.5-2]. All other connections stay open, and acknowledged messages
/// are delivered.
#[test]
fn publish_to_full_queue_is_not_acked() {
    let broker =
        Launch::new().args(&["--set", "sessions.overflow=reject", "--set", "sessions.max_queued_messages=3"]).start();
    let mut subscriber = durable(broker.addr(), "full");
    subscriber.subscribe("full/t", 1);
    subscriber.disconnect();
    let mut bystander = opened(broker.addr(), "full-bystander");
    let mut raw = opened(broker.addr(), "full-pub");
    let mut acknowledged = 0_u8;
    loop {
        raw.send(&publish(V, "full/t", &[acknowledged]).qos(1, 1).build());
        match raw.recv_packet() {
            Some(packet) => assert_eq!(packet, [0x40, 2, 0, 1]),
            None => break,
        }
        acknowledged += 1;
        assert!(acknowledged < 100, "the queue exceeded its limit");
    }
    assert!(acknowledged > 0, "the empty queue accepted no messages");
    bystander.expect_alive();
    let mut subscriber = durable(broker.addr(), "full");
    let got: Vec<u8> = subscriber.recv_publishes(usize::from(acknowledged)).iter().map(|m| m.payload[0]).collect();
    assert_eq!(got, (0..acknowledged).collect::<Vec<u8>>());
    subscriber.expect_no_publish_before_ping();
    let mut again = Client::v311(broker.addr(), "full-pub2");
    again.publish("full/t", "room", 1);
    assert_eq!(subscriber.recv().text(), "room");
}

/// Acknowledgments for unused identifiers are harmless.
#[test]
fn stray_acks_are_harmless() {
    let broker = Broker::start();
    let mut client = Client::v311(broker.addr(), "stray");
    for kind in [Ack::Puback, Ack::Pubcomp, Ack::Pubrel, Ack::Pubrec] {
        client.send_ack(kind, 999);
    }
    client.ping();
    let answers: Vec<Packet> = std::iter::from_fn(|| client.recv_other(SILENCE / 10)).collect();
    assert!(answers.iter().all(|packet| matches!(packet, Packet::Ack { pid: 999, .. })), "{answers:?}");
}
