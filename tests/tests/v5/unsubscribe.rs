//! UNSUBSCRIBE and UNSUBACK (3.10, 3.11).

use primer_harness::wire::{self, Ack, Packet, frame, unsubscribe};
use primer_harness::{Broker, Client, SILENCE, TIMEOUT, Version};

use crate::v5::fixture::{MALFORMED, PROTOCOL_ERROR, assert_closed_with, assert_packet_accepted, durable_manual};

fn with_filter(filter: &[u8]) -> Vec<u8> {
    let mut body = vec![0, 1, 0];
    body.extend(wire::binary(filter));
    body
}

/// [MQTT-3.10.1-1]
#[test]
fn unsubscribe_with_wrong_flags_is_malformed() {
    let broker = Broker::start();
    for flags in [0x0, 0x1, 0x3, 0x6, 0xa] {
        assert_closed_with(broker.addr(), &frame(0xa0 | flags, &with_filter(b"a")), &[MALFORMED]);
    }
    assert_packet_accepted(broker.addr(), &frame(0xa2, &with_filter(b"a")));
}

/// [MQTT-3.10.3-1]
#[test]
fn non_utf8_unsubscribe_filter_is_malformed() {
    let broker = Broker::start();
    assert_closed_with(broker.addr(), &frame(0xa2, &with_filter(&[b'a', 0xff])), &[MALFORMED]);
}

/// [MQTT-3.10.3-2]
#[test]
fn unsubscribe_without_filter_is_protocol_error() {
    let broker = Broker::start();
    assert_closed_with(broker.addr(), &unsubscribe(Version::V5, 1, &[]), &[PROTOCOL_ERROR]);
}

/// Only a filter that matches character for character is removed [MQTT-3.10.4-1], and no more messages arrive for it
/// [MQTT-3.10.4-2].
#[test]
fn only_identical_filter_is_removed() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "unsubeq");
    client.subscribe_with(&[("unsubeq/+", 1), ("unsubeq/B", 1)], &[]);
    let mut publisher = Client::v5(broker.addr(), "unsubeq-pub");
    for other in ["unsubeq/a", "unsubeq/#", "unsubeq", "unsubeq/b", "unsubeq/+/", "#"] {
        assert_eq!(client.unsubscribe(other), 0x11, "{other}");
    }
    publisher.publish("unsubeq/a", "x", 1);
    assert_eq!(client.recv().topic, "unsubeq/a");
    assert_eq!(client.unsubscribe("unsubeq/+"), 0);
    publisher.publish("unsubeq/a", "x", 1);
    client.expect_no_publish_before_ping();
    publisher.publish("unsubeq/B", "x", 1);
    assert_eq!(client.recv().topic, "unsubeq/B");
}

/// [MQTT-3.10.4-4] [MQTT-3.10.4-5] [MQTT-3.10.4-6] [MQTT-3.11.3-1] [MQTT-3.11.3-2]
#[test]
fn unsuback_has_packet_id_and_one_code_per_filter() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), "unsuback");
    client.subscribe_with(&[("unsuback/a", 1), ("unsuback/b", 1), ("$share/g/unsuback/c", 1)], &[]);
    let filters = ["unsuback/b", "unsuback/none", "unsuback/a", "unsuback/b", "$share/g/unsuback/c", "unsuback/c"];
    client.send(&unsubscribe(Version::V5, 0x1234, &filters));
    let answer = client.recv_other(TIMEOUT);
    let Some(Packet::Unsuback { pid, codes, .. }) = answer else { panic!("{answer:02x?}") };
    assert_eq!((pid, codes), (0x1234, vec![0, 0x11, 0, 0x11, 0, 0x11]));
    let mut publisher = Client::v5(broker.addr(), "unsuback-pub");
    for topic in ["unsuback/a", "unsuback/b", "unsuback/c"] {
        assert_eq!(publisher.publish(topic, "x", 1), 0x10, "{topic} must have no subscribers left");
    }
    client.expect_no_publish_before_ping();
    client.send(&unsubscribe(Version::V5, 9, &["unsuback/a"]));
    let answer = client.recv_other(TIMEOUT);
    assert!(
        matches!(&answer, Some(Packet::Unsuback { pid: 9, codes, .. }) if *codes == [0x11]),
        "expected an UNSUBACK even though nothing was removed: {answer:02x?}"
    );
}

/// The next connection completes the QoS 2 exchange and receives the QoS 1 message again [MQTT-3.10.4-3].
#[test]
fn in_flight_deliveries_complete_after_unsubscribe() {
    let broker = Broker::start();
    let mut client = durable_manual(broker.addr(), "unsubmid");
    client.subscribe("unsubmid/t", 2);
    let mut publisher = Client::v5(broker.addr(), "unsubmid-pub");
    publisher.publish("unsubmid/t", "one", 1);
    publisher.publish("unsubmid/t", "two", 2);
    let current = client.recv();
    let two = client.recv();
    assert_eq!(client.unsubscribe("unsubmid/t"), 0);
    client.send_ack(Ack::Pubrec, two.pid.unwrap_or_default());
    assert_eq!(client.await_ack(Ack::Pubrel, two.pid.unwrap_or_default()), 0);
    client.abort();
    let mut client = durable_manual(broker.addr(), "unsubmid");
    assert_eq!(client.await_ack(Ack::Pubrel, two.pid.unwrap_or_default()), 0);
    let again = client.recv();
    assert_eq!((again.pid, again.dup, again.text().as_str()), (current.pid, true, "one"));
    client.ack(&again);
    client.send_ack(Ack::Pubcomp, two.pid.unwrap_or_default());
    publisher.publish("unsubmid/t", "three", 1);
    client.expect_no_publish_before_ping();
}

/// Retained messages that haven't been queued yet aren't sent after an unsubscribe [MQTT-3.10.4-2]. Those already
/// queued may still arrive.
#[test]
fn unsubscribe_stops_pending_retained_delivery() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "unsubkept-pub");
    for n in 0..100 {
        publisher.publish_retained(&format!("unsubkept/{n}"), "x", 1);
    }
    let mut client = Client::v5_with(broker.addr(), "unsubkept", |c| c.props(&[wire::prop::receive_maximum(1)]));
    client.manual_ack();
    client.subscribe("unsubkept/+", 1);
    let mut message = Some(client.recv());
    assert_eq!(client.unsubscribe("unsubkept/+"), 0);
    let mut received = 0;
    while let Some(current) = message {
        received += 1;
        client.ack(&current);
        message = client.recv_publish(SILENCE);
    }
    assert!(received < 50, "{received} of 100 retained messages arrived, most after the UNSUBACK");
}
