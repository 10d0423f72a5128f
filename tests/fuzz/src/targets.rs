//! Fuzz targets: plain functions over bytes that panic on a codec bug. The codec's tests also run them for a bounded
//! number of cases.

use crate::generate::{Sample, Source, VERSIONS, kinds};
use primer_mqtt::{
    Version,
    codec::{
        DecodeOptions, Decoded, EndpointRole, PublishFrame, decode, encode,
        packet::{Filters, Packet, Publish},
        properties::{Properties, Property},
    },
};

/// Decodes a client stream the way a server would. The first byte selects the version (or none, before CONNECT), and
/// the second selects the maximum packet size.
pub fn decode_server(data: &[u8]) {
    decode_stream(data, EndpointRole::Server);
}

/// Decodes a server stream the way a client would.
pub fn decode_client(data: &[u8]) {
    decode_stream(data, EndpointRole::Client);
}

/// Generates a valid packet from `data`. Checks that the packet survives encoding and decoding, and that no prefix of
/// its bytes decodes as a packet.
pub fn roundtrip(data: &[u8]) {
    let mut source = Source::new(data);
    let version = source.pick(&VERSIONS);
    let sender = source.pick(&[EndpointRole::Client, EndpointRole::Server]);
    let kind = source.pick(&kinds(sender, version));
    let sample = Sample::new(kind, version, sender, &mut source);
    check_roundtrip(&sample, sender);
}

/// Encodes the packet, decodes the bytes and compares the result. Then checks that prefixes are reported as incomplete.
pub fn check_roundtrip(sample: &Sample, sender: EndpointRole) {
    let packet = sample.packet();
    let receiver = if sender == EndpointRole::Server { EndpointRole::Client } else { EndpointRole::Server };
    let rules = rules(&packet, sample.version, receiver);
    let mut bytes = vec![0xAA];
    encode(&packet, sample.version, &mut bytes).expect("a valid packet must encode");
    assert_eq!(bytes.remove(0), 0xAA, "encoding appends");
    let decoded = decode(&bytes, &rules).expect("an encoded packet must decode");
    assert_eq!(decoded, Decoded::Packet { packet: packet.clone(), len: bytes.len() });
    check_packet(&packet, sample.version, receiver);
    let total = bytes.len();
    for len in (0..total).filter(|&len| len < 64 || len % 97 == 0 || total - len < 8) {
        let piece = bytes.get(..len).expect("a prefix");
        match decode(piece, &rules) {
            Ok(Decoded::Incomplete { need }) => {
                assert!(need.is_none_or(|need| need == total), "{need:?} of {total}");
            }
            other => panic!("{len} of {total} bytes decoded as {other:?}"),
        }
    }
    bytes.extend_from_slice(&[0x30, 0xFF]);
    assert_eq!(
        decode(&bytes, &rules),
        Ok(Decoded::Packet { packet, len: total }),
        "the next packet must not be consumed"
    );
}

fn decode_stream(data: &[u8], role: EndpointRole) {
    let [choice, size, stream @ ..] = data else {
        return;
    };
    let mut rules = DecodeOptions {
        role,
        version: [None, Some(Version::V31), Some(Version::V311), Some(Version::V5)]
            .get(usize::from(choice % 4))
            .copied()
            .flatten(),
        max_packet_size: if size % 2 == 1 { u32::from(*size) } else { u32::MAX },
    };
    let mut rest = stream;
    loop {
        match decode(rest, &rules) {
            Ok(Decoded::Packet { packet, len }) => {
                assert!(len >= 2 && u32::try_from(len).is_ok_and(|len| len <= rules.max_packet_size));
                if let Packet::Connect(connect) = &packet {
                    rules.version = Some(connect.version);
                }
                let version = rules.version.expect("CONNECT sets the version");
                check_packet(&packet, version, role);
                rest = rest.get(len..).expect("a packet must fit in its buffer");
            }
            Ok(Decoded::Incomplete { need }) => {
                assert!(need.is_none_or(|need| need > rest.len()), "{need:?} of {} bytes", rest.len());
                return;
            }
            Err(violation) => {
                assert!(violation.reason.is_error() && violation.clause.starts_with("MQTT"), "{violation:?}");
                return;
            }
        }
    }
}

fn rules(packet: &Packet<'_>, version: Version, role: EndpointRole) -> DecodeOptions {
    let version = if matches!(packet, Packet::Connect(_)) { None } else { Some(version) };
    DecodeOptions { role, version, max_packet_size: u32::MAX }
}

/// Checks that a decoded packet can be encoded and decodes to the same packet, and that its lists are consistent.
fn check_packet(packet: &Packet<'_>, version: Version, receiver: EndpointRole) {
    let mut bytes = Vec::new();
    encode(packet, version, &mut bytes).expect("a decoded packet must re-encode");
    let again = decode(&bytes, &rules(packet, version, receiver)).expect("a re-encoded packet must decode");
    assert_eq!(again, Decoded::Packet { packet: packet.clone(), len: bytes.len() });
    match packet {
        Packet::Connect(connect) => {
            check_properties(connect.properties);
            connect.will.iter().for_each(|will| check_properties(will.properties));
        }
        Packet::Publish(publish) => check_publish(publish, version, receiver, bytes.len()),
        Packet::Subscribe(subscribe) => check_filters(subscribe.filters),
        Packet::Unsubscribe(unsubscribe) => check_filters(unsubscribe.filters),
        Packet::ConnAck(connack) => check_properties(connack.properties),
        Packet::Disconnect(outcome) | Packet::Auth(outcome) => check_properties(outcome.properties),
        Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubRel(ack) | Packet::PubComp(ack) => {
            check_properties(ack.properties);
        }
        Packet::SubAck(answer) | Packet::UnsubAck(answer) => check_properties(answer.properties),
        Packet::PingReq | Packet::PingResp => {}
    }
    assert!(!format!("{packet:?}").is_empty());
}

/// Checks that a block built from the listed properties equals the original block.
fn check_properties(properties: Properties<'_>) {
    let mut built = primer_mqtt::codec::properties::PropertiesBuf::new();
    built.extend(properties.iter());
    assert_eq!(built.as_properties(), properties);
}

fn check_filters(filters: Filters<'_>) {
    assert_eq!(filters.iter().count(), filters.len());
    assert!(!filters.is_empty());
}

/// Checks that the frame used to forward a message has the predicted length and decodes to the original message.
fn check_publish(publish: &Publish<'_>, version: Version, receiver: EndpointRole, len: usize) {
    check_properties(publish.properties);
    let forward = publish.properties.forwardable().collect::<Vec<_>>().concat();
    assert_eq!(forward == publish.properties.as_bytes(), publish.forwards_unchanged);
    let subscription_ids: Vec<u32> = publish.properties.subscription_ids().collect();
    let frame = PublishFrame {
        dup: publish.dup,
        qos: publish.qos,
        retain: publish.retain,
        topic: publish.topic,
        packet_id: publish.packet_id,
        topic_alias: publish.topic_alias,
        expiry: publish.expiry,
        subscription_ids: &subscription_ids,
        forward: &forward,
        payload: publish.payload,
    };
    let mut bytes = Vec::new();
    frame.encode(version, &mut bytes);
    assert_eq!(bytes.len(), frame.encoded_len(version));
    assert_eq!(bytes.len(), len, "reordering properties must not change the length");
    let rules = DecodeOptions { role: receiver, version: Some(version), max_packet_size: u32::MAX };
    let Ok(Decoded::Packet { packet: Packet::Publish(got), .. }) = decode(&bytes, &rules) else {
        panic!("a frame must decode as a PUBLISH");
    };
    assert_eq!(Publish { properties: publish.properties, ..got }, *publish);
    let forwarded = |property: &Property<'_>| {
        !matches!(property, Property::TopicAlias(_) | Property::MessageExpiry(_) | Property::SubscriptionId(_))
    };
    assert!(got.properties.iter().filter(forwarded).eq(publish.properties.iter().filter(forwarded)));
}
