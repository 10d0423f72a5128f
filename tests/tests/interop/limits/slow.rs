//! Clients that don't read: their QoS 0 messages are dropped and counted, and no other client is delayed.

use std::io::ErrorKind;
use std::time::Duration;

use primer_harness::sys::await_sys;
use primer_harness::wire::{self, Will};
use primer_harness::{Broker, Client, SILENCE, TIMEOUT, Version, eventually};

/// Payload size and message count: 64 MiB in total, more than the kernel buffers for a connection.
const PAYLOAD_BYTES: usize = 16 * 1024;
const MESSAGES: u64 = 4096;

const OPTIONS: [&str; 4] = ["--set", "sessions.max_outbox=64K", "--set", "sys.interval=1"];

/// Publishes all messages at QoS 0. Times out if the broker waits for a consumer that never reads.
fn publish_all(broker: &Broker) {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let packet = wire::publish(Version::V5, "flood", &vec![b'.'; PAYLOAD_BYTES]).build();
    for _ in 0..MESSAGES {
        publisher.send(&packet);
    }
    publisher.ping();
}

/// Floods a consumer that doesn't read until the flood is over. Returns how many messages it then received.
#[track_caller]
fn count_buffered_for_slow_consumer(max_outbox: &str) -> u64 {
    let broker = Broker::with_args(&["--set", &format!("sessions.max_outbox={max_outbox}"), "--set", "sys.interval=1"]);
    let mut slow = Client::v5(broker.addr(), "slow");
    slow.subscribe("flood", 0);
    publish_all(&broker);
    let mut dropped = await_sys(&broker, "drops/slow_consumer", |count| count > 0);
    let mut received = 0;
    // On a busy machine, the first report is published in the middle of the flood, and deliveries may pause.
    eventually("every message is received or counted as dropped", || {
        while slow.recv_publish(SILENCE).is_some() {
            received += 1;
        }
        dropped = await_sys(&broker, "drops/slow_consumer", |_| true);
        received + dropped >= MESSAGES
    });
    assert_eq!(received + dropped, MESSAGES, "{received} were received and {dropped} dropped");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish("flood", "after", 0);
    assert_eq!(slow.recv().text(), "after", "delivery must resume when the consumer reads again");
    received
}

#[test]
#[ignore = "slow"]
fn slow_consumer_overflow_is_dropped_and_counted() {
    let small = count_buffered_for_slow_consumer("64K");
    let large = count_buffered_for_slow_consumer("16M");
    // The kernel buffers some messages in both cases. 16 MiB holds 1,024 messages.
    assert!(small > 0 && large > small + 512, "{small} messages were buffered with 64 KiB, {large} with 16 MiB");
}

#[test]
#[ignore = "slow"]
fn slow_consumer_does_not_slow_others() {
    let broker = Broker::with_args(&["--set", "sessions.max_outbox=1M"]);
    let mut slow = Client::v5(broker.addr(), "slow");
    slow.subscribe("flood", 0);
    let mut quick = Client::v5(broker.addr(), "quick");
    quick.subscribe("flood", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let payload = vec![b'.'; PAYLOAD_BYTES];
    // The slow consumer never reads, so a broker that waited for it would never finish.
    for _ in 0..MESSAGES / 2 {
        assert_eq!(publisher.publish("flood", &payload, 1), 0);
        assert_eq!(quick.recv().payload.len(), PAYLOAD_BYTES);
    }
}

#[test]
fn slow_consumer_is_disconnected_if_configured() {
    let broker = Broker::with_args(&[&OPTIONS[..], &["--set", "sessions.disconnect_slow_consumers=true"]].concat());
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("wills", 0);
    let mut slow = Client::v5_with(broker.addr(), "slow", |connect| connect.will(Will::new("wills", b"too slow")));
    slow.subscribe("flood", 0);
    // The pauses keep the socket idle when the buffer overflows, so that only the overflow itself can close the
    // connection.
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..MESSAGES / 4 {
        publisher.publish("flood", [b'.'; PAYLOAD_BYTES], 0);
        publisher.ping();
        std::thread::sleep(Duration::from_millis(1));
    }
    await_sys(&broker, "drops/slow_consumer", |count| count > 0);
    // The client reads nothing, so only its will shows that the connection was closed.
    let will = watcher.recv_publish(TIMEOUT);
    assert_eq!(
        will.map(|will| will.text()).as_deref(),
        Some("too slow"),
        "the consumer must be disconnected even if it never reads"
    );
    await_sys(&broker, "totals/slow_closed", |count| count == 1);
    slow.expect_closed();
}

/// Sends the packet repeatedly without reading, until the broker closes the connection.
#[track_caller]
fn send_until_closed(client: &mut Client, packet: &[u8]) {
    const BYTES_MAX: usize = 256 * 1024 * 1024;
    let block = packet.repeat((64 * 1024 / packet.len()).max(1));
    for _ in 0..BYTES_MAX / block.len() {
        match client.raw().try_send(&block) {
            Ok(()) => {}
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => return,
            Err(error) => panic!("the connection was neither served nor closed: {error}"),
        }
    }
    panic!("accepted {BYTES_MAX} bytes of requests from a client that reads no responses");
}

#[test]
#[ignore = "slow"]
fn client_that_never_reads_responses_is_disconnected() {
    for (version, packet) in
        [(Version::V311, wire::pingreq()), (Version::V5, wire::subscribe(Version::V5, 1, &[("a", 0); 64]))]
    {
        // The broker tolerates an outbox plus one packet of the maximum size, which would be megabytes by default.
        let broker = Broker::with_args(&["--set", "sessions.max_outbox=64K", "--set", "mqtt.max_packet_size=64K"]);
        let mut other = Client::v5_with(broker.addr(), "other", |connect| connect.keep_alive(0));
        let mut deaf = Client::connect_with(broker.addr(), version, "deaf", |connect| connect);
        // Leave the receive buffer alone. If it shrinks below the advertised window, it drops the broker's segments
        // along with their ACKs, and TCP itself stalls the client.
        deaf.raw().shrink_send_buffer();
        send_until_closed(&mut deaf, &packet);
        other.ping();
    }
}
