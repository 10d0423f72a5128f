//! Per-client limits: publishes per second, bytes per second, and packet size.

use std::time::{Duration, Instant};

use primer_harness::mqttbytes_client::{Load, LoadClient};
use primer_harness::wire::{self, prop};
use primer_harness::{Broker, Client, SILENCE, TIMEOUT, Version};

use super::Bystander;

/// Publishes a QoS 1 load to a subscriber, which must receive each message once. Returns how long publishing took.
fn time_publishing(options: &[&str], load: &Load) -> Duration {
    let broker = Broker::with_args(options);
    let mut subscriber = LoadClient::connect(broker.addr(), Version::V5, "taker", true);
    subscriber.subscribe(&load.topic, 1);
    let mut sender = LoadClient::connect(broker.addr(), Version::V311, "sender", true);
    let took = sender.publish_many(load);
    subscriber.receive_many(load.count, TIMEOUT).assert_exact(0, 0..load.count);
    took
}

#[test]
fn publish_rate_limit_throttles_without_loss() {
    // One second's allowance passes immediately, and the rest takes two seconds.
    let load = Load { count: 1500, window: 50, ..Load::to("slowed") };
    let took = time_publishing(&["--set", "mqtt.max_publish_rate=500"], &load);
    assert!(took >= Duration::from_millis(1_500), "1,500 messages at 500 per second took {took:?}");
}

#[test]
fn byte_rate_limit_throttles_without_loss() {
    let load = Load { count: 300, window: 10, payload_bytes: 1000, ..Load::to("slowed") };
    let took = time_publishing(&["--set", "mqtt.max_byte_rate=100K"], &load);
    assert!(took >= Duration::from_millis(1_500), "300 kB at 100 K per second took {took:?}");
}

/// The burst exceeds each limit by minutes, so any client that had to wait for the sender would time out.
#[test]
fn throttled_publisher_does_not_delay_others() {
    for limit in ["mqtt.max_publish_rate=2", "mqtt.max_byte_rate=100"] {
        let broker = Broker::with_args(&["--set", limit]);
        let mut subscriber = Client::v5(broker.addr(), "taker");
        subscriber.subscribe("burst", 0);
        let mut sender = Client::v5(broker.addr(), "sender");
        sender.send(&wire::publish(Version::V5, "burst", b"x").build().repeat(3_000));
        subscriber.recv();
        Bystander::connect(&broker, "other").assert_served();
        sender.send(&wire::pingreq());
        sender.raw().expect_silence(SILENCE);
    }
}

#[test]
fn burst_is_throttled_without_loss() {
    let broker = Broker::with_args(&["--set", "mqtt.max_publish_rate=1000"]);
    let mut subscriber = Client::v5(broker.addr(), "taker");
    subscriber.subscribe("burst", 0);
    let mut sender = Client::v5(broker.addr(), "sender");
    let burst: Vec<u8> =
        (0..3000).flat_map(|n: u32| wire::publish(Version::V5, "burst", n.to_string().as_bytes()).build()).collect();
    let started = Instant::now();
    sender.send(&burst);
    let payloads: Vec<String> = subscriber.recv_publishes(3000).iter().map(wire::Publish::text).collect();
    assert!(
        payloads.iter().enumerate().all(|(n, text)| *text == n.to_string()),
        "each message must arrive once and in order"
    );
    sender.ping();
    assert!(
        started.elapsed() >= Duration::from_millis(1_500),
        "3,000 messages at 1,000 per second took {:?}",
        started.elapsed()
    );
}

#[test]
fn oversized_packet_closes_only_its_connection() {
    let broker = Broker::with_args(&["--set", "mqtt.max_packet_size=1K"]);
    let mut subscriber = Client::v5(broker.addr(), "taker");
    subscriber.subscribe("#", 0);
    let mut sender = Client::v5(broker.addr(), "sender");
    assert_eq!(prop::number(sender.connack_props(), prop::MAXIMUM_PACKET_SIZE), Some(1024));
    // 1024 bytes: a fixed header of 3, a topic of 2 + 1, a property length of 1, and the payload.
    sender.publish("x", [b'.'; 1017], 0);
    assert_eq!(subscriber.recv().payload.len(), 1017);
    sender.send(&wire::publish(Version::V5, "x", &[b'.'; 1018]).build());
    assert_eq!(sender.expect_closed(), Some(0x95));
    let mut sender = Client::v311(broker.addr(), "sender");
    sender.send(&wire::publish(Version::V311, "x", &[b'.'; 1100]).build());
    assert_eq!(sender.expect_closed(), None);
    // The fixed header alone shows that the packet is too large, so the broker doesn't wait for the rest.
    let mut sender = Client::v5(broker.addr(), "sender");
    sender.send(&[0x30, 0xff, 0xff, 0xff, 0x7f]);
    assert_eq!(sender.expect_closed(), Some(0x95));
    subscriber.expect_no_publish_before_ping();
}

#[test]
fn messages_above_client_maximum_packet_size_are_skipped() {
    let broker = Broker::start();
    let small = [prop::maximum_packet_size(200)];
    let mut subscriber = Client::v5_with(broker.addr(), "small", |connect| connect.props(&small));
    subscriber.subscribe("x", 2);
    let mut sender = Client::v5(broker.addr(), "sender");
    for qos in 0..3 {
        sender.publish("x", [b'.'; 300], qos);
        sender.publish("x", format!("small {qos}"), qos);
        assert_eq!(subscriber.recv().text(), format!("small {qos}"));
    }
}
