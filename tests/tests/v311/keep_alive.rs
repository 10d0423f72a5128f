//! Keep alive (3.1.2.10) and PINGREQ (3.12).

use std::thread::sleep;
use std::time::{Duration, Instant};

use primer_harness::wire::{Will, connect, pingreq, publish};
use primer_harness::{Broker, Client, race};

use crate::v311::fixture::{ACCEPTED, V, open_and_send_connect, opened};

/// The broker disconnects a client that is silent for one and a half keep alives, as if the network had failed
/// [MQTT-3.1.2-24]: not sooner, and the will is published.
#[test]
fn silent_client_is_disconnected_after_1_5_keep_alives() {
    let broker = Broker::start();
    let mut watcher = Client::v311(broker.addr(), "silent-watch");
    watcher.subscribe("silent/will", 0);
    let packet = connect(V, "silent").keep_alive(1).will(Will::new("silent/will", b"silent"));
    let start = Instant::now();
    let mut raw = open_and_send_connect(broker.addr(), &packet);
    raw.expect(&ACCEPTED);
    raw.expect_closed();
    let silent_for = start.elapsed();
    assert!(silent_for >= Duration::from_millis(1400), "disconnected too early, after {silent_for:?}");
    assert_eq!(watcher.recv().text(), "silent");
}

/// Every packet from the client resets the keep alive timer [MQTT-3.1.2-24], but packets from the broker don't. A
/// client with keep alive 0 may stay silent.
#[test]
fn every_client_packet_resets_keep_alive() {
    race(1, |timer| {
        let broker = Broker::start();
        let keep_alive = u16::try_from(timer.seconds).expect("a short timer");
        let mut unbound = Client::v311_with(broker.addr(), "lively-unbound", |c| c.keep_alive(0));
        let mut sent_at = Instant::now();
        let (mut client, mut silent) = timer.before_expiry(|| {
            let mut silent = Client::v311_with(broker.addr(), "lively-silent", |c| c.keep_alive(keep_alive));
            silent.subscribe("lively/t", 0);
            (Client::v311_with(broker.addr(), "lively", |c| c.keep_alive(keep_alive)), silent)
        })?;
        let packets = [pingreq(), publish(V, "lively/t", b"x").build(), primer_harness::wire::puback(1)];
        for packet in packets.iter().cycle().take(6) {
            sleep((timer.duration() / 2).saturating_sub(sent_at.elapsed()));
            let previous = std::mem::replace(&mut sent_at, Instant::now());
            timer.before_expiry_since(previous, || client.send(packet))?;
        }
        timer.before_expiry_since(sent_at, || client.ping())?;
        unbound.ping();
        silent.expect_closed();
        Some(())
    });
}

/// Each PINGREQ gets a PINGRESP [MQTT-3.12.4-1].
#[test]
fn each_pingreq_gets_a_pingresp() {
    let broker = Broker::start();
    let mut raw = opened(broker.addr(), "ping");
    raw.send(&[0xc0, 0, 0xc0, 0, 0xc0, 0]);
    raw.expect(&[0xd0, 0, 0xd0, 0, 0xd0, 0]);
    raw.expect_alive();
}
