//! CONNACK (3.2): that it is sent first, and its session present flag.

use primer_harness::wire::{connect, publish, subscribe};
use primer_harness::{Broker, Client, Raw};

use crate::v311::fixture::{ACCEPTED, RESUMED, V, durable, open_and_send_connect};

/// CONNACK precedes all other packets [MQTT-3.2.0-1], even if the session has queued messages and the client doesn't
/// wait for CONNACK.
#[test]
fn connack_is_first_packet_sent() {
    let broker = Broker::start();
    let mut subscriber = durable(broker.addr(), "first-ack");
    subscriber.subscribe("first-ack/t", 1);
    subscriber.disconnect();
    let mut sender = Client::v311(broker.addr(), "first-ack-sender");
    sender.publish("first-ack/t", "waited", 1);
    sender.publish_retained("first-ack/retained", "kept", 1); // acknowledged, or it could come live as well
    let mut raw = Raw::connect(broker.addr());
    let pipelined = [
        connect(V, "first-ack").clean(false).build(),
        subscribe(V, 7, &[("first-ack/retained", 0)]),
        publish(V, "first-ack/t", b"own").qos(1, 9).build(),
    ];
    raw.send(&pipelined.concat());
    raw.expect(&RESUMED);
    let mut kinds: Vec<u8> = (0..5).filter_map(|_| raw.recv_packet()).map(|packet| packet[0] >> 4).collect();
    kinds.sort_unstable();
    assert_eq!(kinds, [3, 3, 3, 4, 9]);
}

/// Session present is always 0 with a clean session [MQTT-3.2.2-1]. Otherwise the flag is 0 without a stored session
/// [MQTT-3.2.2-3] and 1 with a stored session [MQTT-3.2.2-2]. The code is 0 each time [MQTT-3.1.4-4], and the broker
/// acts on the clean session flag each time [MQTT-3.1.4-3].
#[test]
fn session_present_reflects_stored_session() {
    let broker = Broker::start();
    for (clean, answer) in [
        (false, ACCEPTED),
        (false, RESUMED),
        (true, ACCEPTED),
        (true, ACCEPTED),
        (false, ACCEPTED),
        (false, RESUMED),
        (false, RESUMED),
        (true, ACCEPTED),
        (false, ACCEPTED),
    ] {
        let mut raw = open_and_send_connect(broker.addr(), &connect(V, "present").clean(clean));
        raw.expect(&answer);
        raw.send(&[0xe0, 0]);
        raw.expect_closed();
    }
}

/// Session present is also correct when the first connection is still open and is taken over [MQTT-3.1.4-2]
/// [MQTT-3.2.2-1] [MQTT-3.2.2-2]
/// [MQTT-3.2.2-3].
#[test]
fn session_present_is_correct_on_takeover() {
    let broker = Broker::start();
    let mut before: Option<Raw> = None;
    for (clean, answer) in
        [(false, ACCEPTED), (false, RESUMED), (true, ACCEPTED), (false, ACCEPTED), (false, RESUMED), (true, ACCEPTED)]
    {
        let mut raw = open_and_send_connect(broker.addr(), &connect(V, "push-present").clean(clean));
        raw.expect(&answer);
        if let Some(mut pushed_out) = before.replace(raw) {
            pushed_out.expect_closed();
        }
    }
}
