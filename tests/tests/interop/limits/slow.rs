//! Clients that do not read: their messages at QoS 0 are dropped and counted, and no other client waits.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use primer_harness::sys::await_sys;
use primer_harness::wire::{self, Will};
use primer_harness::{Broker, Client, Version};

/// Payload size and number of the messages: 64 MiB, more than the kernel buffers for a connection.
const PAYLOAD_BYTES: usize = 16 * 1024;
const MESSAGES: u64 = 4096;

const OPTIONS: [&str; 4] = ["--set", "sessions.max_outbox=64K", "--set", "sys.interval=1"];

/// Publishes all messages at QoS 0; returns the time until the broker has read them.
fn publish_all(broker: &Broker) -> Duration {
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let packet = wire::publish(Version::V5, "flood", &vec![b'.'; PAYLOAD_BYTES]).build();
    let begun = Instant::now();
    for _ in 0..MESSAGES {
        publisher.send(&packet);
    }
    publisher.ping();
    begun.elapsed()
}

/// Floods a consumer that does not read until the flood is over. Returns how many messages the consumer got afterwards.
#[track_caller]
fn waited_for_a_slow_consumer(max_outbox: &str) -> u64 {
    let broker = Broker::with_args(&["--set", &format!("sessions.max_outbox={max_outbox}"), "--set", "sys.interval=1"]);
    let mut slow = Client::v5(broker.addr(), "slow");
    slow.subscribe("flood", 0);
    let took = publish_all(&broker);
    assert!(took < Duration::from_secs(10), "the publisher was held up for {took:?}");
    await_sys(&broker, "drops/slow_consumer", |count| count > 0);
    let mut received = 0;
    while slow.recv_publish(Duration::from_millis(500)).is_some() {
        received += 1;
    }
    // On a busy machine, the first report is made in the middle of the flood.
    let dropped = await_sys(&broker, "drops/slow_consumer", |count| received + count >= MESSAGES);
    assert_eq!(received + dropped, MESSAGES, "{received} were received and {dropped} dropped");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish("flood", "after", 0);
    assert_eq!(slow.recv().text(), "after", "a consumer that reads again gets messages again");
    received
}

#[test]
#[ignore = "slow"]
fn what_a_slow_consumer_does_not_read_is_dropped_and_counted() {
    let small = waited_for_a_slow_consumer("64K");
    let large = waited_for_a_slow_consumer("16M");
    // The kernel buffers some messages in both cases; 16 MiB hold 1,024 messages.
    assert!(small > 0 && large > small + 512, "{small} messages waited with 64 KiB, {large} with 16 MiB");
}

#[test]
#[ignore = "slow"]
fn a_slow_consumer_does_not_slow_another() {
    let broker = Broker::with_args(&["--set", "sessions.max_outbox=1M"]);
    let mut slow = Client::v5(broker.addr(), "slow");
    slow.subscribe("flood", 0);
    let mut quick = Client::v5(broker.addr(), "quick");
    quick.subscribe("flood", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let payload = vec![b'.'; PAYLOAD_BYTES];
    let begun = Instant::now();
    for _ in 0..MESSAGES / 2 {
        assert_eq!(publisher.publish("flood", &payload, 1), 0);
        assert_eq!(quick.recv().payload.len(), PAYLOAD_BYTES);
    }
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(15), "2,048 messages to a quick consumer took {took:?}");
}

#[test]
fn a_slow_consumer_is_disconnected_where_that_is_asked_for() {
    let broker = Broker::with_args(&[&OPTIONS[..], &["--set", "sessions.disconnect_slow_consumers=true"]].concat());
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("wills", 0);
    let mut slow = Client::v5_with(broker.addr(), "slow", |connect| connect.will(Will::new("wills", b"too slow")));
    slow.subscribe("flood", 0);
    // The pauses ensure that nothing moves in the socket when the buffer overflows, so that only the overflow itself
    // can end the connection.
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..MESSAGES / 4 {
        publisher.publish("flood", [b'.'; PAYLOAD_BYTES], 0);
        publisher.ping();
        std::thread::sleep(Duration::from_millis(1));
    }
    await_sys(&broker, "drops/slow_consumer", |count| count > 0);
    // The client reads nothing, so only its will shows that the connection has ended.
    let will = watcher.recv_publish(Duration::from_secs(5));
    assert_eq!(will.map(|will| will.text()).as_deref(), Some("too slow"), "its connection ends though it never reads");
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
    panic!("{BYTES_MAX} bytes of questions were taken from a client that reads no answers");
}

#[test]
#[ignore = "slow"]
fn a_client_that_never_reads_its_answers_is_closed() {
    for (version, packet) in
        [(Version::V311, wire::pingreq()), (Version::V5, wire::subscribe(Version::V5, 1, &[("a", 0); 64]))]
    {
        // The broker tolerates an outbox plus one packet of the maximum size, which would be megabytes by default.
        let broker = Broker::with_args(&["--set", "sessions.max_outbox=64K", "--set", "mqtt.max_packet_size=64K"]);
        let mut other = Client::v5_with(broker.addr(), "other", |connect| connect.keep_alive(0));
        let mut deaf = Client::connect_with(broker.addr(), version, "deaf", |connect| connect);
        // The receive buffer keeps its size. Shrunk below the window that it has announced, it drops the broker's
        // segments with their acknowledgements, and TCP itself stops the client.
        deaf.raw().shrink_send_buffer();
        send_until_closed(&mut deaf, &packet);
        other.ping();
    }
}
