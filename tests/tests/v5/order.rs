//! Message order (4.6) over the transport (4.2).

use primer_harness::wire::publish;
use primer_harness::{Broker, Client, Publish, TIMEOUT, Version};

use crate::v5::fixture::durable;

/// Each subscriber receives a publisher's messages for one topic and QoS in order [MQTT-4.6.0-5], on every non-shared
/// topic [MQTT-4.6.0-6].
#[test]
fn order_is_preserved_per_publisher_topic_and_qos() {
    const ROUNDS: u32 = 150;
    let broker = Broker::start();
    let mut subscribers: Vec<_> = (0..3).map(|n| durable(broker.addr(), &format!("order-{n}"))).collect();
    for subscriber in &mut subscribers {
        subscriber.subscribe("order/#", 2);
    }
    let Some(offline) = subscribers.pop() else { return };
    offline.disconnect();
    let addr = broker.addr();
    let publishers: Vec<_> = (0..2)
        .map(|p| {
            std::thread::spawn(move || {
                let mut client = Client::v5(addr, &format!("order-pub-{p}"));
                for n in 0..ROUNDS {
                    for topic in ["a", "b"] {
                        for qos in 0..3 {
                            client.publish(&format!("order/{p}/{topic}/{qos}"), n.to_string(), qos);
                        }
                    }
                }
                client.ping();
            })
        })
        .collect();
    for publisher in publishers {
        assert!(publisher.join().is_ok());
    }
    let expected: Vec<_> = (0..ROUNDS).map(|n| n.to_string()).collect();
    subscribers.push(durable(broker.addr(), "order-2"));
    for (index, subscriber) in subscribers.iter_mut().enumerate() {
        let was_offline = index == 2; // has missed the QoS 0 messages
        let count = 2 * 2 * ROUNDS as usize * if was_offline { 2 } else { 3 };
        let messages: Vec<_> = std::iter::from_fn(|| subscriber.recv_publish(TIMEOUT)).take(count).collect();
        for p in 0..2 {
            for topic in ["a", "b"] {
                for qos in u8::from(was_offline)..3 {
                    let name = format!("order/{p}/{topic}/{qos}");
                    let got: Vec<_> = messages.iter().filter(|m| m.topic == name).map(Publish::text).collect();
                    assert_eq!(got, expected, "{name} at subscriber {index}");
                }
            }
        }
    }
}

/// The broker reads the stream without loss, however it is fragmented [MQTT-4.2.0-1].
#[test]
fn fragmented_stream_is_reassembled() {
    let broker = Broker::start();
    let mut subscriber = Client::v5(broker.addr(), "stream-sub");
    subscriber.subscribe("stream", 1);
    let mut publisher = Client::v5(broker.addr(), "stream-pub");
    let packets: Vec<u8> =
        (1..=20).flat_map(|n| publish(Version::V5, "stream", &[n as u8]).qos(1, n).build()).collect();
    publisher.raw().send_bytewise(&packets);
    publisher.raw().send(&packets);
    for chunk in packets.chunks(13) {
        publisher.raw().send(chunk);
    }
    let got: Vec<_> = subscriber.recv_publishes(60).into_iter().flat_map(|message| message.payload).collect();
    assert_eq!(got, (1..=20).cycle().take(60).collect::<Vec<u8>>());
}

/// Acknowledgments arrive in publish order, and clients may rely on that.
#[test]
fn acks_arrive_in_publish_order() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "ackorder");
    let pids = [9, 3, 700, 1, 0xffff];
    let packets: Vec<u8> =
        pids.iter().flat_map(|&pid| publish(Version::V5, "ackorder", b"x").qos(1, pid).build()).collect();
    publisher.send(&packets);
    for expected in pids {
        let answer = publisher.recv_other(TIMEOUT);
        assert!(matches!(answer, Some(primer_harness::Packet::Ack { pid, .. }) if pid == expected), "{answer:02x?}");
    }
}

/// Payloads of many sizes, up to 3 MiB, arrive intact and in order, both live and from a queue [MQTT-4.2.0-1].
#[test]
fn payloads_of_all_sizes_arrive_intact() {
    let broker = Broker::start();
    let mut online = Client::v5(broker.addr(), "sizes-on");
    online.subscribe("sizes", 2);
    let mut offline = durable(broker.addr(), "sizes-off");
    offline.subscribe("sizes", 2);
    offline.disconnect();
    let mut publisher = Client::v5(broker.addr(), "sizes-pub");
    let sizes = [0, 1, 127, 128, 16_300, 16_384, 32_768, 65_500, 65_536, 66_000, 131_072, 3 << 20, 5];
    let payload = |size: usize| (0..size).map(|n| (n % 251) as u8).collect::<Vec<u8>>();
    for (size, qos) in sizes.into_iter().zip([1, 2].into_iter().cycle()) {
        assert_eq!(publisher.publish("sizes", payload(size), qos), 0);
    }
    let mut offline = durable(broker.addr(), "sizes-off");
    for client in [&mut online, &mut offline] {
        for size in sizes {
            let message = client.recv();
            assert!(
                message.payload == payload(size),
                "payload mismatch: received {} bytes, sent {size}",
                message.payload.len()
            );
        }
    }
}
