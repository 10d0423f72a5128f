//! Bugs that a review of the server found before any test did. Each comment describes the original bug.

use std::time::Duration;

use primer_harness::{
    Broker, Client, TIMEOUT, Version,
    sys::await_sys,
    wire::{self, Packet, prop},
};

use crate::v5::fixture::{durable, unique};

/// A retained message lookup waited for buffer space, and nothing resumed it once the buffer had been flushed. The
/// client received 64 KiB per PINGREQ, and nothing in between.
#[test]
fn retained_delivery_resumes_after_buffer_flush() {
    const RETAINED_COUNT: usize = 600;
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), &unique("wide-pub"));
    for n in 0..RETAINED_COUNT {
        publisher.publish_retained(&format!("wide/{n}"), [b'x'; 1024], 1);
    }
    let mut client = Client::v5(broker.addr(), &unique("wide"));
    client.subscribe("wide/#", 0);
    assert_eq!(client.recv_publishes(RETAINED_COUNT).len(), RETAINED_COUNT);
}

/// Each filter in a SUBSCRIBE scanned the lookups of all preceding filters while the session was locked, so 65,535
/// filters blocked the whole broker for seconds.
#[test]
#[ignore = "slow"]
fn subscribe_with_60_000_filters_does_not_stall_others() {
    let broker = Broker::start();
    let mut other = Client::v5(broker.addr(), &unique("many-other"));
    let mut many = Client::v5_with(broker.addr(), &unique("many"), |c| c.keep_alive(0));
    let filters: Vec<String> = (0..60_000).map(|n| format!("many/{n}")).collect();
    let filters: Vec<(&str, u8)> = filters.iter().map(|filter| (filter.as_str(), 1)).collect();
    let packet = wire::subscribe(Version::V5, 1, &filters);
    let again = packet.clone();
    many.send(&packet);
    many.send(&again);
    let mut longest = Duration::ZERO;
    for _ in 0..20 {
        let before = broker.cpu_time();
        other.ping();
        longest = longest.max(broker.cpu_time().saturating_sub(before));
    }
    assert!(longest < Duration::from_secs(5), "the broker used {longest:?} of CPU time before it answered a ping");
    for _ in 0..2 {
        let suback = many.await_other(|packet| matches!(packet, Packet::Suback { .. }));
        assert!(
            matches!(suback, Packet::Suback { codes, .. } if codes.len() == 60_000 && codes.iter().all(|c| *c == 1))
        );
    }
}

/// When a client pipelined more than 1,024 SUBSCRIBEs, all further ones were rejected.
#[test]
fn pipelined_subscribes_are_all_accepted() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), &unique("pipelined"));
    let mut bytes = Vec::new();
    for n in 1..=3000_u16 {
        bytes.extend(wire::subscribe(Version::V5, n, &[(&format!("pipelined/{n}"), 0)]));
    }
    client.send(&bytes);
    for _ in 1..=3000 {
        let suback = client.await_other(|packet| matches!(packet, Packet::Suback { .. }));
        assert!(matches!(suback, Packet::Suback { codes, .. } if codes == [0]));
    }
}

/// Subscriptions were charged a small fixed amount instead of their actual size, so one client could exhaust the
/// memory.
#[test]
fn subscriptions_count_against_the_memory_limit() {
    let broker = Broker::with_args(&["--memory-limit", "8M"]);
    let mut client = Client::v5(broker.addr(), "deep");
    let refused = (0..2000).any(|n| client.subscribe(&format!("{n}{}", "/x".repeat(150)), 0) == 0x97);
    assert!(refused, "2,000 filters of 151 levels must not fit in 4 MiB");
    let mut other = Client::v5(broker.addr(), "deep"); // the same client, because no new one is accepted
    other.ping();
}

/// A rate limiter pause lasted longer than the keep alive, so the broker considered the client it wasn't reading from
/// dead.
#[test]
fn rate_limit_pause_does_not_trigger_keep_alive_timeout() {
    let broker = Broker::with_args(&["--set", "mqtt.max_publish_rate=20", "--set", "mqtt.max_keep_alive=60"]);
    let mut bytes = Vec::new();
    for n in 1..=100_u16 {
        bytes.extend(wire::publish(Version::V5, "paused", b"x").qos(1, n).build());
    }
    bytes.extend(wire::pingreq());
    let mut client = Client::v5_with(broker.addr(), "paused", |c| c.keep_alive(1));
    client.send(&bytes); // a pause of four seconds at 20 a second
    client.await_other(|packet| matches!(packet, Packet::Pingresp));
    // The broker reads this ping only after the pause.
    client.ping();
}

/// A will that was due when its client reconnected was published after the new connection's first message, so the
/// client appeared "offline" while it was online.
#[test]
fn old_will_precedes_first_publish_of_new_connection() {
    let broker = Broker::start();
    let id = unique("presence");
    let mut watcher = Client::v5(broker.addr(), &unique("presence-watcher"));
    let topic = format!("{id}/state");
    watcher.subscribe(&topic, 1);
    // Retained messages are looked up after the SUBACK, and the first "online" must not be among them.
    watcher.ping();
    let connect = |id: &str, topic: &str| {
        wire::connect(Version::V5, id).will(wire::Will::new(topic, b"offline").qos(1).retain()).build()
    };
    for _ in 0..30 {
        let mut both = connect(&id, &topic);
        both.extend(wire::publish(Version::V5, &topic, b"online").qos(1, 1).retain().build());
        let mut raw = primer_harness::Raw::connect(broker.addr());
        raw.send(&both);
        let online = watcher.recv();
        assert_eq!(online.text(), "online");
        raw.abort();
        assert_eq!(watcher.recv().text(), "offline");
        let mut original = primer_harness::Raw::connect(broker.addr());
        original.send(&both);
        assert_eq!(watcher.recv().text(), "online");
        let mut successor = primer_harness::Raw::connect(broker.addr());
        successor.send(&both); // takes over: the will of `original` first, then the new "online"
        assert_eq!(watcher.recv().text(), "offline");
        assert_eq!(watcher.recv().text(), "online");
        successor.abort();
        assert_eq!(watcher.recv().text(), "offline");
    }
}

/// Delayed messages that expired before they were due were still sent and retained.
#[test]
fn delayed_message_expiring_before_due_is_dropped() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), &unique("late"));
    client.subscribe("late/#", 0);
    client.publish_with("$delayed/2/late/expired", "x", 1, &[prop::message_expiry_interval(1)]);
    client.publish("$delayed/2/late/alive", "x", 1);
    assert_eq!(client.recv().topic, "late/alive");
    client.expect_no_publish_before_ping();
}

/// A rejected publish from a 3.1.1 client masked the results of the publishes after it, so their QoS 2 exchanges never
/// completed.
#[test]
fn exchanges_after_rejected_publish_still_complete() {
    let broker = Broker::with_args(&["--set", "sessions.max_queued_bytes=2K", "--set", "sessions.overflow=reject"]);
    let mut sleeper = durable(broker.addr(), "behind-sleeper");
    sleeper.subscribe("behind/#", 2);
    sleeper.disconnect();
    let mut client = Client::v311_with(broker.addr(), "behind", |c| c.clean(false));
    let publish = |topic: &str, payload: &[u8], pid| wire::publish(Version::V311, topic, payload).qos(2, pid);
    let mut bytes = publish("behind/fits", b"x", 1).build();
    bytes.extend(publish("behind/not", &[b'x'; 4000], 2).build());
    bytes.extend(publish("elsewhere", b"x", 3).build());
    client.send(&bytes);
    client.expect_closed();
    let mut client = Client::v311_with(broker.addr(), "behind", |c| c.clean(false));
    assert!(client.session_present());
    for (topic, pid) in [("behind/fits", 1), ("elsewhere", 3)] {
        client.send(&publish(topic, b"x", pid).dup().build());
        assert_eq!(client.await_ack(wire::Ack::Pubrec, pid), 0, "{topic}");
        client.send_ack(wire::Ack::Pubrel, pid);
        client.await_ack(wire::Ack::Pubcomp, pid);
    }
    let mut sleeper = durable(broker.addr(), "behind-sleeper");
    assert_eq!(sleeper.recv().topic, "behind/fits");
    sleeper.expect_no_publish_before_ping();
}

/// PINGRESP was sent before the responses to packets that had arrived before the PINGREQ.
#[test]
fn pingresp_follows_responses_to_earlier_packets() {
    let broker = Broker::start();
    let mut client = Client::v5(broker.addr(), &unique("barrier"));
    let mut bytes = wire::subscribe(Version::V5, 9, &[("barrier", 0)]);
    bytes.extend(wire::publish(Version::V5, "barrier", b"x").qos(1, 7).build());
    bytes.extend(wire::pingreq());
    client.send(&bytes);
    let mut order = Vec::new();
    while order.last() != Some(&"ping") {
        order.push(match client.raw().recv(true) {
            Packet::Suback { .. } => "suback",
            Packet::Pingresp => "ping",
            Packet::Publish(_) => "publish",
            _ => "puback",
        });
    }
    assert_eq!(order.len(), 4, "{order:?}");
}

/// A will addressed to a special topic was accepted, and later dropped without being counted.
#[test]
fn unpublishable_will_is_rejected_at_connect() {
    let broker = Broker::start();
    for topic in ["$delayed/1/x", "$delayed/soon/x", "$share/g/x", "$SYS/x"] {
        let connect = wire::connect(Version::V5, &unique("odd-will")).will(wire::Will::new(topic, b"x"));
        let refused = Client::try_open(broker.addr(), &connect).err().and_then(|refused| refused.code);
        assert_eq!(refused, Some(0x87), "{topic}");
    }
}

/// The retained store rejected `$SYS` values while memory was exhausted, and they were never published again.
#[test]
fn sys_values_recover_after_memory_exhaustion() {
    let broker =
        Broker::with_args(&["--memory-limit", "4M", "--set", "sys.interval=1", "--set", "sessions.overflow=reject"]);
    let mut sleeper = durable(broker.addr(), "pressed");
    sleeper.subscribe("pressed", 1);
    sleeper.disconnect();
    let mut publisher = Client::v5(broker.addr(), "pressing");
    let mut accepted = 0_u32;
    while publisher.publish("pressed", [b'x'; 10_000], 1) == 0 {
        accepted += 1;
    }
    std::thread::sleep(Duration::from_millis(1500)); // one publication of `$SYS` while nothing fits
    let mut sleeper = durable(broker.addr(), "pressed");
    assert_eq!(sleeper.recv_publishes(accepted as usize).len(), accepted as usize);
    sleeper.ping();
    await_sys(&broker, "publish/messages/received", |reported| reported >= u64::from(accepted));
}

/// During shutdown, delayed wills were published only after all subscribers had been disconnected.
#[test]
fn delayed_will_reaches_subscribers_on_shutdown() {
    let mut broker = Broker::start();
    let mut watcher = Client::v5(broker.addr(), "stop-watcher");
    watcher.subscribe("stop/will", 1);
    let will = wire::Will::new("stop/will", b"gone").qos(1).props(&[prop::will_delay_interval(60)]);
    let connect = wire::connect(Version::V5, "stop-dying").will(will).session_expiry(100);
    Client::open(broker.addr(), &connect).abort();
    let _line = broker.wait_for_line("Client stop-dying disconnected");
    broker.terminate();
    assert_eq!(watcher.recv().text(), "gone");
    assert_eq!(watcher.expect_closed(), Some(0x8B));
}

/// A comma in a password split one user into two.
#[test]
fn password_may_contain_comma() {
    let broker = Broker::with_args(&["--user", "alice:a,b:c"]);
    let connect = |user: &str, password: &[u8]| {
        let connect = wire::connect(Version::V5, user).user(user).password(password);
        Client::try_open(broker.addr(), &connect).map(Client::disconnect).map_err(|refused| refused.code)
    };
    assert_eq!(connect("alice", b"a,b:c"), Ok(()));
    assert_eq!(connect("alice", b"a"), Err(Some(0x86)));
    assert_eq!(connect("b", b"c"), Err(Some(0x86)));
}

/// A connection that never sent CONNECT made every shutdown last the full drain timeout.
#[test]
fn socket_without_connect_does_not_delay_shutdown() {
    let mut broker = Broker::with_args(&["--set", "node.drain_timeout=1h", "--set", "mqtt.connect_timeout=1h"]);
    let _idle = primer_harness::Raw::connect(broker.addr());
    Client::v5(broker.addr(), "after-idle").disconnect(); // by now the idle connection is accepted
    broker.terminate();
    assert!(broker.wait(TIMEOUT).is_some_and(|status| status.success()));
}
