//! Keep alive of the client (3.1.2.10) and of the server (3.2.2.3.14).

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use primer_harness::wire::{Connect, Will, connect, prop};
use primer_harness::{Broker, Client};

use crate::v5_connect::fixture::{V, broker, opened_with};

const KEEP_ALIVE_TIMEOUT: u8 = 0x8d;

/// Returns how long the broker tolerates this client's silence.
#[track_caller]
fn silence_borne(addr: SocketAddr, packet: &Connect) -> Duration {
    let start = Instant::now();
    let (mut raw, ..) = opened_with(addr, packet);
    assert_eq!(raw.expect_refused(true), Some(KEEP_ALIVE_TIMEOUT));
    start.elapsed()
}

/// The broker disconnects a client that is silent for one and a half keep alives, and not sooner, as if the network had
/// failed [MQTT-3.1.2-22]: the will is published. Without a keep alive in CONNACK the client's own applies
/// [MQTT-3.2.2-22].
#[test]
fn a_silent_client_is_cut_off_after_one_and_a_half_keep_alives() {
    let broker = broker();
    let mut watcher = Client::v5(broker.addr(), "silent-watch");
    watcher.subscribe("silent/will", 0);
    let packet = connect(V, "silent").keep_alive(1).will(Will::new("silent/will", b"silent"));
    let (_, _, props) = opened_with(broker.addr(), &connect(V, "silent-told").keep_alive(1));
    assert_eq!(prop::number(&props, prop::SERVER_KEEP_ALIVE), None);
    let borne = silence_borne(broker.addr(), &packet);
    assert!(borne >= Duration::from_millis(1400) && borne < Duration::from_secs(6), "{borne:?}");
    assert_eq!(watcher.recv().text(), "silent");
}

/// Every packet of the client restarts the keep alive [MQTT-3.1.2-22].
#[test]
fn each_packet_of_the_client_starts_the_keep_alive_anew() {
    let broker = broker();
    let mut client = Client::v5_with(broker.addr(), "lively", |c| c.keep_alive(1));
    for _ in 0..5 {
        std::thread::sleep(Duration::from_millis(500));
        client.send(&primer_harness::wire::publish(V, "lively/t", b"").build());
    }
    client.ping();
}

/// The broker used to set a keep alive of 60 s for every client. Debian 12's Paho C ignores that value: it requested
/// 120 s, kept to that, and was disconnected every 90 s.
#[test]
fn the_clients_own_keep_alive_holds_unless_the_operator_sets_a_maximum() {
    let broker = broker();
    for seconds in [0, 61, 120, u16::MAX] {
        let (_, _, props) = opened_with(broker.addr(), &connect(V, "own-keep-alive").keep_alive(seconds));
        assert_eq!(prop::number(&props, prop::SERVER_KEEP_ALIVE), None, "{seconds} s");
    }
}

/// A keep alive in CONNACK replaces the client's [MQTT-3.1.2-22] [MQTT-3.2.2-22]: the broker states it if its own is
/// shorter, and applies it.
#[test]
fn a_keep_alive_of_the_server_holds_in_place_of_the_clients() {
    let broker = Broker::with_args(&["--set", "mqtt.max_keep_alive=1"]);
    let packet = connect(V, "server-keep-alive").keep_alive(600);
    let (_, _, props) = opened_with(broker.addr(), &packet);
    assert_eq!(prop::number(&props, prop::SERVER_KEEP_ALIVE), Some(1));
    let borne = silence_borne(broker.addr(), &packet);
    assert!(borne >= Duration::from_millis(1400) && borne < Duration::from_secs(6), "{borne:?}");
}
