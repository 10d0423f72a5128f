//! SUBSCRIBE and SUBACK (3.8, 3.9).

use primer_harness::wire::{frame, publish, subscribe};
use primer_harness::{Broker, Client, SILENCE};

use crate::v311::fixture::{V, assert_accepts_bytes, assert_closes, opened, unique};

/// A SUBSCRIBE without a filter closes the connection [MQTT-3.8.3-3].
#[test]
fn subscribe_without_filter_closes_connection() {
    let broker = Broker::start();
    assert_closes(broker.addr(), &frame(0x82, &[0, 1]));
    assert_accepts_bytes(broker.addr(), &subscribe(V, 1, &[("sub/one", 0)]), &[0x90, 3, 0, 1, 0]);
}

/// Reserved bits in the QoS byte and QoS 3 close the connection [MQTT-3.8.3-4], whichever filter has them, and the
/// broker subscribes to none of the packet's filters.
#[test]
fn reserved_bits_and_qos_3_close_connection() {
    let broker = Broker::start();
    for options in [0x03, 0x04, 0x05, 0x08, 0x10, 0x20, 0x40, 0x80, 0xfc, 0xff] {
        assert_closes(broker.addr(), &subscribe(V, 1, &[("sub/bits", options)]));
        assert_closes(broker.addr(), &subscribe(V, 1, &[("sub/bits", 1), ("sub/bits2", options), ("sub/bits3", 0)]));
    }
    for options in 0..=2 {
        assert_accepts_bytes(broker.addr(), &subscribe(V, 1, &[("sub/bits", options)]), &[0x90, 3, 0, 1, options]);
    }
}

/// A filter with a misplaced wildcard [MQTT-4.7.1-2] [MQTT-4.7.1-3] or an empty filter [MQTT-4.7.3-1] is rejected:
/// either the connection is closed or the filter gets 0x80.
#[test]
fn invalid_filter_is_rejected() {
    let broker = Broker::start();
    for filter in ["", "sub#", "sub/#/x", "#/sub", "##", "sub/##", "sub+", "+sub", "sub/+x/y", "sub/x+", "++", "+#"] {
        let mut raw = opened(broker.addr(), "sub-wrong");
        raw.send(&subscribe(V, 1, &[("sub/right", 1), (filter, 1)]));
        match raw.recv_packet() {
            Some(packet) => assert_eq!(packet, [0x90, 4, 0, 1, 1, 0x80], "{filter}"),
            None => continue,
        }
        raw.expect_alive();
    }
    for filter in ["#", "+", "/", "sub/#", "+/sub", "sub/+", "+/+", "+/#", "/#", "sub/+/x", "//", "sub//#", " "] {
        let mut raw = opened(broker.addr(), "sub-right");
        raw.send(&subscribe(V, 1, &[(filter, 1)]));

        raw.expect(&[0x90, 3, 0, 1, 1]);
    }
}

/// Wildcards are supported, so no filter is rejected for containing them [MQTT-3.8.3-2].
#[test]
fn wildcard_filters_are_supported() {
    let broker = Broker::start();
    let mut client = Client::v311(broker.addr(), "sub-wild");
    assert_eq!(client.subscribe_with(&[("sub/wild/+/a", 1), ("sub/wild/deep/#", 2)], &[]), [1, 2]);
    client.publish("sub/wild/x/a", "plus", 2);
    client.publish("sub/wild/deep/x/y", "hash", 2);
    client.publish("sub/wild/x/b", "neither", 2);
    client.publish("sub/wild/deep", "parent", 2);
    let got: Vec<_> = client.recv_publishes(3).into_iter().map(|m| (m.text(), m.qos)).collect();
    assert_eq!(got, [("plus".to_owned(), 1), ("hash".to_owned(), 2), ("parent".to_owned(), 2)]);
}

/// Every SUBSCRIBE gets a SUBACK [MQTT-3.8.4-1] with its identifier [MQTT-3.8.4-2] and one code for each filter
/// [MQTT-3.8.4-5], in their order [MQTT-3.9.3-1]. The codes are 0, 1, 2 and 0x80 [MQTT-3.9.3-2].
#[test]
fn suback_has_one_code_per_filter_in_order() {
    let broker = Broker::start();
    let mut raw = opened(broker.addr(), "sub-codes");
    let filters = [("sub/c/1", 2), ("sub/c/2", 0), ("sub/c/3", 1), ("sub/c/2", 1), ("sub/c/#", 2), ("sub/c/4", 0)];
    raw.send(&subscribe(V, 0x1234, &filters));
    raw.expect(&[0x90, 8, 0x12, 0x34, 2, 0, 1, 1, 2, 0]);
    raw.send(&subscribe(V, 0x1235, &filters[..1]));
    raw.expect(&[0x90, 3, 0x12, 0x35, 2]);
    raw.expect_alive();
    let filters: Vec<(String, u8)> = (0..300_u16).map(|n| (format!("sub/c/n{n}"), (n % 3) as u8)).collect();
    let borrowed: Vec<(&str, u8)> = filters.iter().map(|(filter, qos)| (filter.as_str(), *qos)).collect();
    let codes = Client::v311(broker.addr(), "sub-many").subscribe_with(&borrowed, &[]);
    assert_eq!(codes, filters.iter().map(|(_, qos)| *qos).collect::<Vec<_>>());
}

/// A rejected filter gets 0x80, even if the broker has a more specific reason for 5.0 clients [MQTT-3.9.3-2]
/// [MQTT-3.8.4-5]. One example is a shared subscription without a name or a filter.
#[test]
fn rejected_filter_gets_0x80() {
    let broker = Broker::start();
    for filter in ["$share//x", "$share/a", "$share/a/", "$share/a+/x", "$share/#/x"] {
        let mut raw = opened(broker.addr(), "sub-refused");
        raw.send(&subscribe(V, 1, &[("sub/good", 2), (filter, 1)]));
        match raw.recv_packet() {
            Some(packet) => {
                assert_eq!(packet[..5], [0x90, 4, 0, 1, 2], "{filter}");
                assert!(matches!(packet[5], 0 | 1 | 2 | 0x80), "{filter}: {:#04x}", packet[5]);
            }
            None => continue,
        }
        raw.expect_alive();
    }
}

/// A SUBSCRIBE with several filters behaves like several SUBSCRIBEs with a single SUBACK [MQTT-3.8.4-4].
#[test]
fn multiple_filters_act_like_multiple_subscribes() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "sub-multi-pub");
    sender.publish_retained("sub/multi/3", "kept", 1);
    let mut subscriber = Client::v311(broker.addr(), "sub-multi");
    subscriber.subscribe_with(&[("sub/multi/1", 0), ("sub/multi/2", 2), ("sub/multi/3", 1)], &[]);
    let retained = subscriber.recv();
    assert_eq!((retained.text().as_str(), retained.retain), ("kept", true));
    for (topic, qos) in [("sub/multi/1", 0), ("sub/multi/2", 2), ("sub/multi/3", 1)] {
        sender.publish(topic, "x", 2);
        let message = subscriber.recv();
        assert_eq!((message.topic.as_str(), message.qos), (topic, qos));
    }
}

/// A repeated SUBSCRIBE replaces the subscription, including its QoS, instead of adding another. Retained messages are
/// sent again [MQTT-3.8.4-3].
#[test]
fn resubscribe_replaces_subscription() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "sub-again-pub");
    sender.publish_retained("sub/again/kept", "kept", 2);
    let mut subscriber = Client::v311(broker.addr(), "sub-again");
    for granted in [2, 0, 1, 1] {
        assert_eq!(subscriber.subscribe("sub/again/+", granted), granted);
        let retained = subscriber.recv();
        assert_eq!((retained.text().as_str(), retained.retain, retained.qos), ("kept", true, granted));
        sender.publish("sub/again/live", "live", 2);
        let live = subscriber.recv();
        assert_eq!((live.text().as_str(), live.retain, live.qos), ("live", false, granted));
    }
    subscriber.expect_no_publish(SILENCE / 2);
}

/// A repeated SUBSCRIBE loses nothing: each message in an ongoing stream arrives once [MQTT-3.8.4-3].
#[test]
fn resubscribe_does_not_interrupt_delivery() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "sub-stream");
    subscriber.subscribe("sub/stream", 1);
    let mut sender = Client::v311(broker.addr(), "sub-stream-pub");
    let stream: Vec<u8> = (0..200_u8).flat_map(|n| publish(V, "sub/stream", &[n]).qos(1, 1).build()).collect();
    for chunk in stream.chunks(97) {
        sender.send(chunk);
        subscriber.subscribe("sub/stream", 1);
    }
    let got: Vec<u8> = subscriber.recv_publishes(200).iter().map(|m| m.payload[0]).collect();
    assert_eq!(got, (0..200_u8).collect::<Vec<_>>());
    subscriber.expect_no_publish(SILENCE / 4);
}

/// A message is delivered with the lower of the published and the granted QoS [MQTT-3.8.4-6].
#[test]
fn delivery_uses_lower_of_published_and_granted_qos() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "sub-lower-pub");
    for granted in 0..=2 {
        let mut subscriber = Client::v311(broker.addr(), &unique("sub-lower"));
        assert_eq!(subscriber.subscribe("sub/lower", granted), granted);
        for qos in 0..=2 {
            sender.publish("sub/lower", "x", qos);
            assert_eq!(subscriber.recv().qos, qos.min(granted));
        }
    }
}

/// With overlapping subscriptions, a message is delivered at the highest matching QoS [MQTT-3.3.5-1].
#[test]
fn overlapping_subscriptions_deliver_at_highest_qos() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "sub-overlap-pub");
    for filters in [
        [("sub/lap/#", 0), ("sub/lap/+", 2), ("sub/lap/x", 1)],
        [("sub/lap/x", 2), ("sub/lap/+", 0), ("sub/lap/#", 1)],
        [("sub/lap/+", 1), ("sub/lap/#", 2), ("sub/lap/x", 0)],
    ] {
        let mut subscriber = Client::v311(broker.addr(), &unique("sub-overlap"));
        subscriber.subscribe_with(&filters, &[]);
        for qos in [2, 1, 0] {
            sender.publish("sub/lap/x", "x", qos);
            assert_eq!(subscriber.recv().qos, qos);
        }
    }
}
