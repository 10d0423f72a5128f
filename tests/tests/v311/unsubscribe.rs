//! UNSUBSCRIBE and UNSUBACK (3.10, 3.11).

use primer_harness::wire::{Ack, binary, frame, unsubscribe};
use primer_harness::{Broker, Client, SILENCE};

use crate::v311::fixture::{V, assert_accepts_bytes, assert_closes, durable_manual, opened};

/// An UNSUBSCRIBE without a filter closes the connection [MQTT-3.10.3-2].
#[test]
fn unsubscribe_without_filter_closes_connection() {
    let broker = Broker::start();
    assert_closes(broker.addr(), &frame(0xa2, &[0, 1]));
    assert_accepts_bytes(broker.addr(), &unsubscribe(V, 1, &["uns/one"]), &[0xb0, 2, 0, 1]);
}

/// The filters are packed contiguously [MQTT-3.10.3-1]. Several filters behave like several UNSUBSCRIBEs with a single
/// UNSUBACK [MQTT-3.10.4-6], which echoes the identifier [MQTT-3.10.4-4] and is sent even if no subscription was
/// removed
/// [MQTT-3.10.4-5].
#[test]
fn multiple_filters_get_single_unsuback() {
    let broker = Broker::start();
    let mut client = Client::v311(broker.addr(), "uns-many");
    client.subscribe_with(&[("uns/m/1", 1), ("uns/m/2", 1), ("uns/m/3", 1)], &[]);
    let filters = [binary(b"uns/m/1"), binary(b"uns/m/never"), binary(b"uns/m/3")].concat();
    client.send(&frame(0xa2, &[&[0x12, 0x34], &filters[..]].concat()));
    client.raw().expect(&[0xb0, 2, 0x12, 0x34]);
    for topic in ["uns/m/1", "uns/m/2", "uns/m/3"] {
        client.publish(topic, topic, 1);
    }
    assert_eq!(client.recv().text(), "uns/m/2");
    client.expect_no_publish(SILENCE / 4);
    let mut raw = opened(broker.addr(), "uns-nothing");
    raw.send(&unsubscribe(V, 0xffff, &["uns/nothing"]));
    raw.expect(&[0xb0, 2, 0xff, 0xff]);
    raw.expect_alive();
}

/// Only subscriptions whose filter matches character for character are removed [MQTT-3.10.4-1].
#[test]
fn only_identical_filters_are_removed() {
    let broker = Broker::start();
    let mut client = Client::v311(broker.addr(), "uns-equal");
    client.subscribe("uns/e/+", 1);
    for filter in ["uns/e/x", "uns/e/#", "uns/e", "uns/e/", "uns/E/+", "+/e/+", "uns/e/+/#", "/uns/e/+", "#"] {
        client.unsubscribe(filter);
        client.publish("uns/e/x", filter, 1);
        assert_eq!(client.recv().text(), filter);
    }
    client.unsubscribe("uns/e/+");
    client.publish("uns/e/x", "removed", 1);
    client.expect_no_publish(SILENCE);
}

/// Another client's subscription to the same filter is unaffected.
#[test]
fn unsubscribe_does_not_affect_other_clients() {
    let broker = Broker::start();
    let mut first = Client::v311(broker.addr(), "uns-first");
    let mut second = Client::v311(broker.addr(), "uns-second");
    first.subscribe("uns/both", 1);
    second.subscribe("uns/both", 1);
    first.unsubscribe("uns/both");
    first.publish("uns/both", "x", 1);
    assert_eq!(second.recv().text(), "x");
    first.expect_no_publish(SILENCE / 2);
}

/// After an unsubscribe no new message arrives [MQTT-3.10.4-2], and deliveries in progress are completed
/// [MQTT-3.10.4-3], even over a new connection.
#[test]
fn in_flight_deliveries_complete_after_unsubscribe() {
    let broker = Broker::start();
    let mut client = durable_manual(broker.addr(), "uns-begun");
    client.subscribe("uns/begun", 2);
    let mut sender = Client::v311(broker.addr(), "uns-begun-pub");
    for (payload, qos) in [("one", 1), ("two", 2), ("three", 2)] {
        sender.publish("uns/begun", payload, qos);
    }
    let in_flight = client.recv_publishes(3);
    client.send_ack(Ack::Pubrec, in_flight[1].pid.unwrap_or(0));
    client.await_ack(Ack::Pubrel, in_flight[1].pid.unwrap_or(0));
    client.unsubscribe("uns/begun");
    sender.publish("uns/begun", "late", 1);
    client.expect_no_publish(SILENCE / 2);
    client.ack(&in_flight[2]);
    client.abort();
    let mut client = durable_manual(broker.addr(), "uns-begun");
    client.await_ack(Ack::Pubrel, in_flight[1].pid.unwrap_or(0));
    client.send_ack(Ack::Pubcomp, in_flight[1].pid.unwrap_or(0));
    let again = client.recv();
    assert_eq!((again.text().as_str(), again.dup, again.pid), ("one", true, in_flight[0].pid));
    client.ack(&again);
    client.expect_no_publish(SILENCE / 2);
}
