//! Fixed header (2.1): type and flags.

use primer_harness::Broker;
use primer_harness::wire::{connect, subscribe, unsubscribe};

use crate::v5_connect::fixture::{
    MALFORMED, PROTOCOL_ERROR, V, assert_accepts_bytes, assert_closes, assert_connection_rejected, opened,
};

/// Flags other than the listed ones are malformed [MQTT-2.1.3-1]. With the listed flags each packet is accepted.
#[test]
fn reserved_flags_must_be_as_listed() {
    let broker = Broker::start();
    let packets = [
        vec![0x40, 2, 0, 9],
        vec![0x50, 2, 0, 9],
        vec![0x62, 2, 0, 9],
        vec![0x70, 2, 0, 9],
        subscribe(V, 9, &[("flags/t", 1)]),
        unsubscribe(V, 9, &["flags/t"]),
        vec![0xc0, 0],
        vec![0xe0, 0],
    ];
    for packet in packets {
        let valid_flags = packet[0] & 0x0f;
        if packet[0] != 0xe0 {
            assert_accepts_bytes(broker.addr(), &packet);
        }
        for wrong in [0x00, 0x01, 0x02, 0x04, 0x08, 0x0f].into_iter().filter(|flags| *flags != valid_flags) {
            let mut damaged = packet.clone();
            damaged[0] = (packet[0] & 0xf0) | wrong;
            assert_closes(broker.addr(), &damaged, MALFORMED);
        }
    }
    for first_byte in [0x11, 0x12, 0x14, 0x18] {
        let mut packet = connect(V, "flags-connect").build();
        packet[0] = first_byte;
        assert_connection_rejected(broker.addr(), &packet, &[MALFORMED]);
    }
}

/// The broker's own packets have the listed flags [MQTT-2.1.3-1].
#[test]
fn broker_sends_correct_fixed_header_flags() {
    let broker = Broker::start();
    let mut raw = opened(broker.addr(), "flags-sent");
    raw.send(&subscribe(V, 9, &[("flags/sent", 1)]));
    raw.expect(&[0x90, 4, 0, 9, 0, 1]);
    raw.send(&[0x50, 2, 0, 9]);
    assert_eq!(raw.recv_packet().map(|packet| packet[0]), Some(0x62));
    raw.send(&[0x62, 2, 0, 9]);
    assert_eq!(raw.recv_packet().map(|packet| packet[0]), Some(0x70));
    raw.send(&unsubscribe(V, 9, &["flags/sent"]));
    raw.expect(&[0xb0, 4, 0, 9, 0, 0]);
    raw.send(&[0xc0, 0]);
    raw.expect(&[0xd0, 0]);
    raw.send(&[0xc1, 0]);
    assert_eq!(raw.recv_packet().map(|packet| packet[0]), Some(0xe0));
    raw.expect_closed();
}

/// Type 0 is forbidden, and so are the packets that only a server sends [MQTT-2.1.3-1].
#[test]
fn forbidden_packet_types_close_connection() {
    let broker = Broker::start();
    for packet in
        [vec![0x00, 0], vec![0x20, 3, 0, 0, 0], vec![0x90, 4, 0, 1, 0, 0], vec![0xb0, 4, 0, 1, 0, 0], vec![0xd0, 0]]
    {
        let mut raw = opened(broker.addr(), "flags-server");
        raw.send(&packet);
        let reason = raw.expect_refused(true);
        assert!(reason.is_some_and(|reason| [MALFORMED, PROTOCOL_ERROR].contains(&reason)), "{reason:02x?}");
    }
}
