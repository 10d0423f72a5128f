//! The memory limit: messages beyond it are rejected, and stored messages can still be consumed.

use std::time::Duration;

use primer_harness::{Broker, Client, Version, eventually, wire};

use super::{Bystander, resident_megabytes};

const PAYLOAD: [u8; 16 * 1024] = [b'.'; 16 * 1024];
const QUOTA_EXCEEDED: u8 = 0x97;

/// Enough messages with this payload to be sure of exceeding 8 MiB.
const MORE_THAN_FIT: usize = 1024;

/// Starts a broker with an 8 MiB memory budget, and creates a persistent session whose client is offline.
fn broker_with_offline_subscriber() -> Broker {
    let broker =
        Broker::with_args(&["--memory-limit", "16M", "--set", "sys.interval=1", "--set", "sessions.overflow=reject"]);
    let mut sleeper = persistent_client(&broker);
    sleeper.subscribe("work", 1);
    sleeper.disconnect();
    broker
}

fn persistent_client(broker: &Broker) -> Client {
    Client::v5_with(broker.addr(), "sleeper", |connect| connect.clean(false).session_expiry(3600))
}

/// Publishes until a message is rejected. Returns the number of accepted messages.
#[track_caller]
fn fill(publisher: &mut Client) -> usize {
    fill_with(publisher, || {})
}

/// Like [`fill`], but calls `after_each` after every publish, including the rejected one.
#[track_caller]
fn fill_with(publisher: &mut Client, mut after_each: impl FnMut()) -> usize {
    for accepted in 0..MORE_THAN_FIT {
        let reason = publisher.publish("work", PAYLOAD, 1);
        after_each();
        match reason {
            0 => {}
            QUOTA_EXCEEDED => return accepted,
            other => panic!("unexpected reason code {other:#04x} at the memory limit"),
        }
    }
    panic!("{MORE_THAN_FIT} messages of 16 KiB were accepted with a memory budget of 8 MiB");
}

#[test]
fn memory_limit_rejects_publishers_without_affecting_others() {
    let mut broker = broker_with_offline_subscriber();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut reader = Client::v5(broker.addr(), "reader");
    reader.subscribe("live", 0);
    let mut bystander = Bystander::connect(&broker, "early");
    let accepted = fill_with(&mut publisher, || bystander.assert_served());
    assert!(accepted >= 256, "only {accepted} messages of 16 KiB fit into 8 MiB");
    publisher.publish("live", "QoS 0 needs no memory", 0);
    assert_eq!(reader.recv().text(), "QoS 0 needs no memory");
    // The other clients' buffers can shrink, which may free just enough memory for one more message.
    let reason = (0..2).map(|_| publisher.publish("work", PAYLOAD, 2)).find(|reason| *reason != 0);
    assert_eq!(reason, Some(QUOTA_EXCEEDED), "QoS 2 must be rejected too");
    publisher.ping();
    assert_eq!(broker.wait(Duration::ZERO), None, "the broker must still be running");
}

#[test]
fn backlog_can_be_drained_at_memory_limit() {
    let broker = broker_with_offline_subscriber();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let accepted = fill(&mut publisher);
    let mut sleeper = persistent_client(&broker);
    assert!(sleeper.session_present());
    assert_eq!(sleeper.recv_publishes(accepted).len(), accepted);
    sleeper.ping();
    eventually("publishes are accepted again", || publisher.publish("work", "again", 1) == 0);
    assert_eq!(sleeper.recv().text(), "again");
}

#[test]
fn v311_publisher_is_disconnected_at_memory_limit() {
    let broker = broker_with_offline_subscriber();
    fill(&mut Client::v5(broker.addr(), "publisher"));
    // The broker may reject the connection outright. Otherwise, check that it sends no PUBACK.
    let mut older = match Client::try_open(broker.addr(), &wire::connect(Version::V311, "older")) {
        Ok(client) => client,
        Err(refused) => {
            assert_eq!(refused.code, Some(3), "server unavailable");
            return;
        }
    };
    older.send(&wire::publish(Version::V311, "work", &PAYLOAD).qos(1, 1).build());
    assert_eq!(older.expect_closed(), None);
    assert_eq!(older.recv_other(Duration::ZERO), None, "a rejected message must not get a PUBACK");
}

#[test]
fn retained_messages_respect_memory_limit() {
    let broker = Broker::with_args(&["--memory-limit", "16M"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let kept = (0..MORE_THAN_FIT).find(|n| match publisher.publish_retained(&format!("kept/{n}"), PAYLOAD, 1) {
        0x10 => false, // stored, without a subscriber
        QUOTA_EXCEEDED => true,
        other => panic!("unexpected reason code {other:#04x} at the memory limit"),
    });
    let kept = kept.expect("1,024 retained messages of 16 KiB must not fit in 8 MiB");
    assert!(kept >= 256, "only {kept} retained messages of 16 KiB fit into 8 MiB");
    for number in 0..kept {
        publisher.publish_retained(&format!("kept/{number}"), "", 1);
    }
    assert_eq!(publisher.publish_retained("kept/again", PAYLOAD, 1), 0x10, "space must be available again");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn non_reading_consumers_respect_memory_limit() {
    let broker = Broker::with_args(&["--memory-limit", "16M"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut deaf: Vec<Client> = (0..10).map(|n| Client::v5(broker.addr(), &format!("deaf-{n}"))).collect();
    for client in &mut deaf {
        client.subscribe("flood", 0);
    }
    let packet = wire::publish(Version::V5, "flood", &PAYLOAD).build();
    let mut bystander = Bystander::connect(&broker, "other");
    // The consumers never read, so a broker that waited for them would stop serving the bystander.
    for _ in 0..30 {
        for _ in 0..50 {
            publisher.send(&packet);
        }
        bystander.assert_served();
    }
    publisher.ping();
    bystander.assert_served();
    let megabytes = resident_megabytes(&broker);
    assert!(megabytes < 24, "{megabytes} MB used with a memory budget of 8 MB");
    drop(deaf);
    eventually("new clients are accepted again", || {
        Client::try_open(broker.addr(), &wire::connect(Version::V5, "late")).is_ok()
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
fn incomplete_packets_respect_memory_limit() {
    let broker = Broker::with_args(&["--memory-limit", "32M"]);
    let mut senders: Vec<Client> = (0..30).map(|n| Client::v5(broker.addr(), &format!("half-{n}"))).collect();
    let packet = wire::publish(Version::V5, "large", &vec![b'.'; 12 * 1024 * 1024]).build();
    let half = &packet[..4 * 1024 * 1024];
    let mut bystander = Bystander::connect(&broker, "other");
    // The packets are never completed, so a broker that waited for them would stop serving the bystander.
    for sender in &mut senders {
        // The broker may reject the bytes beyond the limit, or simply not read them.
        sender
            .raw()
            .stream()
            .set_write_timeout(Some(Duration::from_millis(50)))
            .expect("failed to set the write timeout");
        let _ = sender.raw().try_send(half);
        bystander.assert_served();
    }
    let megabytes = resident_megabytes(&broker);
    assert!(megabytes < 32, "{megabytes} MB used with a memory budget of 16 MB");
}

/// Regression: a consumer that had read most of its outbox still held the whole outbox's memory, but was charged only
/// for the remainder.
#[test]
#[ignore = "slow"]
fn partially_read_outbox_releases_memory() {
    const CONSUMERS: usize = 6;
    let broker = Broker::with_args(&["--set", "sessions.max_outbox=16M"]);
    let packet = wire::publish(Version::V5, "flood", &PAYLOAD).build();
    let mut slow: Vec<Client> = (0..CONSUMERS).map(|n| Client::v5(broker.addr(), &format!("slow-{n}"))).collect();
    for client in &mut slow {
        client.subscribe("flood", 0);
    }
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..1_600 {
        publisher.send(&packet);
    }
    publisher.ping();
    let full = resident_megabytes(&broker);
    assert!(full > CONSUMERS * 16, "only {full} MB used with 16 MB pending per consumer");
    for client in &mut slow {
        assert_eq!(client.recv_publishes(900).len(), 900, "the backlog must exceed the kernel's buffers");
    }
    eventually(&format!("half of {full} MB is released"), || resident_megabytes(&broker) <= full / 2);
}
