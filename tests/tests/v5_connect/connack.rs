//! CONNACK (3.2): that it is sent first, its session present flag, and its reason codes.

use primer_harness::wire::{Will, connect, prop, publish, subscribe};
use primer_harness::{Broker, Client, Packet, Raw};

use crate::v5_connect::fixture::{V, accepted_connection_with, open_and_send_connect};

/// Valid CONNACK reason codes (table 3-1).
const CODES: [u8; 22] = [
    0x00, 0x80, 0x81, 0x82, 0x83, 0x84, 0x85, 0x86, 0x87, 0x88, 0x89, 0x8a, 0x8c, 0x90, 0x95, 0x97, 0x99, 0x9a, 0x9b,
    0x9c, 0x9d, 0x9f,
];

/// CONNACK precedes all other packets [MQTT-3.2.0-1] and is sent only once [MQTT-3.2.0-2], even if the session has
/// queued messages and the client doesn't wait for CONNACK. The accepted CONNECT gets 0x00 [MQTT-3.1.4-5].
#[test]
fn connack_is_first_packet_sent() {
    let broker = Broker::start();
    let packet = connect(V, "first-ack").clean(false).session_expiry(60);
    let mut subscriber = Client::open(broker.addr(), &packet);
    subscriber.subscribe("first-ack/t", 1);
    subscriber.disconnect();
    let mut sender = Client::v5(broker.addr(), "first-ack-sender");
    sender.publish("first-ack/t", "waited", 1);
    sender.publish_retained("first-ack/retained", "kept", 0);
    let pipelined = [
        packet.build(),
        subscribe(V, 7, &[("first-ack/retained", 0)]),
        publish(V, "first-ack/t", b"own").qos(1, 9).build(),
    ];
    let mut raw = open_and_send_connect(broker.addr(), &pipelined.concat());
    assert!(matches!(raw.recv(true), Packet::Connack { session_present: true, code: 0, .. }));
    let mut kinds: Vec<u8> = (0..5).filter_map(|_| raw.recv_packet()).map(|packet| packet[0] >> 4).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, [3, 3, 3, 4, 9]);
}

/// Session present is 0 after a clean start [MQTT-3.2.2-2], and otherwise shows whether there was a session
/// [MQTT-3.2.2-3]. The other acknowledge flags are 0 [MQTT-3.2.2-1]. The broker acts on the clean start flag each time
/// [MQTT-3.1.4-4] [MQTT-3.1.4-5].
#[test]
fn session_present_reflects_stored_session() {
    let broker = Broker::start();
    let mut before: Option<Raw> = None;
    // The last value is true if the connection stays open until the next one takes over.
    for (clean, present, stays) in [
        (false, 0, false),
        (false, 1, false),
        (true, 0, false),
        (false, 1, true),
        (false, 1, true),
        (true, 0, true),
        (true, 0, true),
        (false, 1, false),
    ] {
        let mut raw =
            open_and_send_connect(broker.addr(), &connect(V, "present").clean(clean).session_expiry(60).build());
        let packet = raw.recv_packet().unwrap_or_default();
        assert_eq!((packet[0], packet[2], packet[3]), (0x20, present, 0), "{packet:02x?}");
        if let Some(mut pushed_out) = before.take() {
            assert_eq!(pushed_out.expect_refused(true), Some(0x8e));
        }
        if stays {
            before = Some(raw);
        } else {
            raw.send(&[0xe0, 0]);
            raw.expect_closed();
        }
    }
}

/// Every rejection has a valid CONNACK reason code [MQTT-3.2.2-8], session present 0 [MQTT-3.2.2-6] and the other
/// acknowledge flags 0 [MQTT-3.2.2-1], and the connection is closed [MQTT-3.2.2-7].
#[test]
fn rejections_use_valid_connack_code_and_close_connection() {
    let broker =
        Broker::with_args(&["--user", "ann:secret", "--set", "mqtt.max_qos=0", "--set", "mqtt.retain_available=false"]);
    let valid = |id| connect(V, id).user("ann").password(b"secret");
    let refused = [
        connect(V, "codes"),
        connect(V, "codes").user("ann").password(b"wrong"),
        connect(V, "codes").props(&[prop::authentication_method("unheard of")]),
        connect(V, "codes").props(&[prop::authentication_data(b"d")]),
        valid("codes").will(Will::new("codes/will", b"").qos(1)),
        valid("codes").will(Will::new("codes/will", b"").retain()),
        valid("codes").will(Will::new("codes/+", b"")),
        valid("codes").will(Will::new("$SYS/codes", b"")),
        valid("codes").props(&[prop::receive_maximum(0)]),
        valid("codes").raw_props(&[0x7f, 0]),
        valid("co\0des"),
        valid("codes").flags(0xc3),
    ];
    for packet in refused {
        let packets = open_and_send_connect(broker.addr(), &packet.build()).recv_until_closed();
        match packets.first().map(Vec::as_slice) {
            None => {}
            Some([0x20, _, 0, code, ..]) if *code >= 0x80 => {
                assert!(CODES.contains(code), "{code:#04x} is not a valid CONNACK code: {packet:?}");
                assert_eq!(packets.len(), 1, "{packets:02x?}");
            }
            Some(other) => panic!("{packet:?} was answered with {other:02x?}"),
        }
    }
    accepted_connection_with(broker.addr(), &valid("codes")).0.expect_alive();
}
