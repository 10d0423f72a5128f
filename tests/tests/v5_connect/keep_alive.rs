//! Client keep alive (3.1.2.10) and server keep alive (3.2.2.3.14).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use primer_harness::wire::{Connect, Will, connect, prop};
use primer_harness::{Broker, Client, race};

use crate::v5_connect::fixture::{V, accepted_connection_with};

const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;

/// Returns how long the broker tolerates this client's silence.
#[track_caller]
fn time_until_keep_alive_timeout(addr: SocketAddr, packet: &Connect) -> Duration {
    let start = Instant::now();
    let (mut raw, ..) = accepted_connection_with(addr, packet);
    assert_eq!(raw.expect_refused(true), Some(KEEP_ALIVE_TIMEOUT));
    start.elapsed()
}

/// The broker disconnects a client that is silent for one and a half keep alives, and not sooner, as if the network had
/// failed [MQTT-3.1.2-22]: the will is published. Without a keep alive in CONNACK the client's own applies
/// [MQTT-3.2.2-22].
#[test]
fn silent_client_is_disconnected_after_1_5_keep_alives() {
    let broker = Broker::start();
    let mut watcher = Client::v5(broker.addr(), "silent-watch");
    watcher.subscribe("silent/will", 0);
    let packet = connect(V, "silent").keep_alive(1).will(Will::new("silent/will", b"silent"));
    let (_, _, props) = accepted_connection_with(broker.addr(), &connect(V, "silent-told").keep_alive(1));
    assert_eq!(prop::number(&props, prop::SERVER_KEEP_ALIVE), None);
    let elapsed = time_until_keep_alive_timeout(broker.addr(), &packet);
    assert!(elapsed >= Duration::from_millis(1400), "{elapsed:?}");
    assert_eq!(watcher.recv().text(), "silent");
}

/// Every packet from the client resets the keep alive timer [MQTT-3.1.2-22].
#[test]
fn every_client_packet_resets_keep_alive() {
    race(1, |timer| {
        let broker = Broker::start();
        let keep_alive = u16::try_from(timer.seconds).expect("a short timer");
        let mut sent_at = Instant::now();
        let mut client = Client::v5_with(broker.addr(), "lively", |c| c.keep_alive(keep_alive));
        let packet = primer_harness::wire::publish(V, "lively/t", b"").build();
        for _ in 0..5 {
            std::thread::sleep((timer.duration() / 2).saturating_sub(sent_at.elapsed()));
            let previous = std::mem::replace(&mut sent_at, Instant::now());
            timer.before_expiry_since(previous, || client.send(&packet))?;
        }
        timer.before_expiry_since(sent_at, || client.ping())?;
        Some(())
    });
}

/// The broker used to impose a 60 s keep alive on every client. Debian 12's Paho C ignores that value: it requested 120
/// s, stuck to it, and was disconnected every 90 s.
#[test]
fn client_keep_alive_is_not_overridden_by_default() {
    let broker = Broker::start();
    for seconds in [0, 61, 120, u16::MAX] {
        let (_, _, props) = accepted_connection_with(broker.addr(), &connect(V, "own-keep-alive").keep_alive(seconds));
        assert_eq!(prop::number(&props, prop::SERVER_KEEP_ALIVE), None, "{seconds} s");
    }
}

/// A keep alive in CONNACK overrides the client's [MQTT-3.1.2-22] [MQTT-3.2.2-22]. The broker sends and enforces its
/// own if that is shorter.
#[test]
fn server_keep_alive_overrides_client_value() {
    let broker = Broker::with_args(&["--set", "mqtt.max_keep_alive=1"]);
    let packet = connect(V, "server-keep-alive").keep_alive(600);
    let (_, _, props) = accepted_connection_with(broker.addr(), &packet);
    assert_eq!(prop::number(&props, prop::SERVER_KEEP_ALIVE), Some(1));
    let elapsed = time_until_keep_alive_timeout(broker.addr(), &packet);
    assert!(elapsed >= Duration::from_millis(1400), "{elapsed:?}");
}
