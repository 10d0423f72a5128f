//! Strings (1.5.3) in every string field: valid UTF-8, no U+0000, and no bytes altered.

use primer_harness::wire::{binary, frame, publish, subscribe};
use primer_harness::{Broker, Client, Raw};

use crate::v311::fixture::{ACCEPTED, V, assert_accepts_bytes, assert_closes, assert_no_connack};

/// Returns a CONNECT with a clean session, a will and a user name. Its strings may be any bytes.
fn connect_with(id: &[u8], will_topic: &[u8], user: &[u8]) -> Vec<u8> {
    let mut body = b"\x00\x04MQTT\x04\x86\x00\x3c".to_vec();
    body.extend(binary(id));
    body.extend(binary(will_topic));
    body.extend(binary(b"will"));
    body.extend(binary(user));
    frame(0x10, &body)
}

/// Returns a QoS 1 PUBLISH, a SUBSCRIBE and an UNSUBSCRIBE that use these bytes as their string, each paired with its
/// response.
fn requests_with_string(text: &[u8]) -> [(Vec<u8>, Vec<u8>); 3] {
    let text = binary(text);
    [
        (frame(0x32, &[&text[..], &[0, 7], b"x"].concat()), vec![0x40, 2, 0, 7]),
        (frame(0x82, &[&[0, 8], &text[..], &[0]].concat()), vec![0x90, 3, 0, 8, 0]),
        (frame(0xa2, &[&[0, 9], &text[..]].concat()), vec![0xb0, 2, 0, 9]),
    ]
}

fn assert_refused_everywhere(broker: &Broker, text: &[u8]) {
    assert_no_connack(broker.addr(), &connect_with(text, b"text/will", b"user"));
    assert_no_connack(broker.addr(), &connect_with(b"text-refused", text, b"user"));
    assert_no_connack(broker.addr(), &connect_with(b"text-refused", b"text/will", text));
    for (request, _) in requests_with_string(text) {
        assert_closes(broker.addr(), &request);
    }
}

/// A string that isn't well-formed UTF-8 closes the connection [MQTT-1.5.3-1], whether it is the client identifier
/// [MQTT-3.1.3-4], will topic [MQTT-3.1.3-10], user name [MQTT-3.1.3-11], topic name [MQTT-3.3.2-1], or a filter in
/// SUBSCRIBE
/// [MQTT-3.8.3-1] or UNSUBSCRIBE [MQTT-3.10.3-1].
#[test]
fn ill_formed_utf8_is_rejected_in_every_field() {
    let broker = Broker::start();
    let invalid_byte = b"a\xff".as_slice();
    let truncated = b"a\xe2\x82".as_slice();
    let overlong = b"\xc0\xaf".as_slice();
    let surrogates = [b"\xed\xa0\x80".as_slice(), b"\xed\xbf\xbf", b"\xed\xa0\xb4\xed\xb4\x9e"];
    let above_unicode = b"\xf4\x90\x80\x80".as_slice();
    for text in [invalid_byte, truncated, overlong, above_unicode].into_iter().chain(surrogates) {
        assert_refused_everywhere(&broker, text);
    }
}

/// A string that contains U+0000 closes the connection [MQTT-1.5.3-2], including in topic names and filters
/// [MQTT-4.7.3-2].
#[test]
fn null_character_is_rejected_in_every_field() {
    let broker = Broker::start();
    for text in [b"\x00".as_slice(), b"a\x00b", b"a/\x00"] {
        assert_refused_everywhere(&broker, text);
    }
}

/// Control characters and non-characters close the connection, as in mosquitto. The specification leaves this to the
/// receiver (1.5.3), and clients built on mosquitto's library reject them: a single retained message with a tab in its
/// topic made `mosquitto_sub -t '#'` and bridges reconnect forever.
#[test]
fn control_and_non_characters_are_rejected_in_every_field() {
    let broker = Broker::start();
    for bad in ['\t', '\n', '\u{1}', '\u{1f}', '\u{7f}', '\u{80}', '\u{9f}', '\u{fdd0}', '\u{fffe}', '\u{10ffff}'] {
        assert_refused_everywhere(&broker, format!("text/{bad}/x").as_bytes());
    }
}

/// Well-formed UTF-8 of every length is accepted in the same fields [MQTT-1.5.3-1] [MQTT-3.1.3-4] [MQTT-3.1.3-10]
/// [MQTT-3.1.3-11] [MQTT-3.3.2-1] [MQTT-3.8.3-1] [MQTT-3.10.3-1].
#[test]
fn well_formed_utf8_is_accepted_in_every_field() {
    let broker = Broker::start();
    for text in ["text/é", "text/€", "text/\u{10fffd}", "text/\u{d7ff}\u{e000}"] {
        let text = text.as_bytes();
        for connect in [
            connect_with(text, b"text/will", b"user"),
            connect_with(b"text-taken", text, b"user"),
            connect_with(b"text-taken", b"text/will", text),
        ] {
            let mut raw = Raw::connect(broker.addr());
            raw.send(&connect);
            raw.expect(&ACCEPTED);
            raw.expect_alive();
        }
        for (request, answer) in requests_with_string(text) {
            assert_accepts_bytes(broker.addr(), &request, &answer);
        }
    }
}

/// The bytes EF BB BF are U+FEFF and are part of the string wherever they appear [MQTT-1.5.3-3]. A name with them
/// differs from the name without them, and all three bytes arrive unchanged.
#[test]
fn byte_order_mark_is_preserved() {
    let broker = Broker::start();
    let mut with_bom = Client::v311(broker.addr(), "\u{feff}text-bom");
    let mut plain = Client::v311(broker.addr(), "text-bom");
    assert_eq!(with_bom.subscribe("\u{feff}bom/\u{feff}", 0), 0);
    assert_eq!(plain.subscribe("bom/", 0), 0);
    plain.publish("\u{feff}bom/\u{feff}", "marked", 0);
    plain.publish("bom/", "plain", 0);
    plain.ping();
    assert_eq!(plain.recv().text(), "plain");
    plain.expect_no_publish_before_ping();
    with_bom.raw().expect(b"\x30\x12\x00\x0a\xef\xbb\xbfbom/\xef\xbb\xbfmarked");
    with_bom.raw().expect_alive();
}

/// A field can be up to 65,535 bytes long. A topic can't be longer, because its length prefix is two bytes
/// [MQTT-4.7.3-3].
#[test]
fn topic_may_be_65535_bytes_long() {
    let broker = Broker::start();
    let longest = format!("long/{}", "x".repeat(65_530));
    let mut client = Client::v311(broker.addr(), "text-long");
    assert_eq!(client.subscribe(&longest, 1), 1);
    client.publish(&longest, "whole", 1);
    let message = client.recv();
    assert_eq!((message.topic.len(), message.text().as_str()), (65_535, "whole"));
    assert_eq!(message.topic, longest);
    // The excess of a longer string is parsed as the next field, and the byte after the first 65,535 isn't a valid
    // options byte.
    let mut body = vec![0, 1];
    body.extend([0xff, 0xff]);
    body.extend(std::iter::repeat_n(b'x', 65_536));
    body.push(0);
    assert_closes(broker.addr(), &frame(0x82, &body));
    assert_accepts_bytes(broker.addr(), &publish(V, "text/after", b"").build(), &[]);
    assert_accepts_bytes(broker.addr(), &subscribe(V, 1, &[("text/after", 0)]), &[0x90, 3, 0, 1, 0]);
}
