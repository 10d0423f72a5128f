//! Connection limits: count, rate, and the time allowed for a complete CONNECT.

use std::process::Stdio;
use std::time::{Duration, Instant};

use primer_harness::sys::await_sys;
use primer_harness::wire::{self, Packet, Will, prop};
use primer_harness::{Broker, Client, Raw, Received, SILENCE, Version, eventually, peers};

use super::{Bystander, resident_bytes, resident_megabytes};

#[test]
fn excess_connections_are_shed_without_affecting_others() {
    let broker = Broker::with_args(&["--set", "mqtt.max_connections=3", "--set", "sys.interval=1"]);
    let mut clients: Vec<Client> = (0..3).map(|n| Client::v5(broker.addr(), &format!("c{n}"))).collect();
    for _ in 0..10 {
        let mut extra = Raw::connect(broker.addr());
        let _ = extra.try_send(&wire::connect(Version::V5, "extra").build());
        assert_eq!(extra.expect_refused(true), None, "the connection must be closed without a CONNACK");
    }
    for client in &mut clients {
        client.ping();
    }
    clients.pop().expect("three clients").disconnect();
    // A connection counts until the broker has closed its side too.
    eventually("the disconnected client's slot is freed", || {
        Client::try_open(broker.addr(), &wire::connect(Version::V5, "next")).is_ok()
    });
    clients.pop().expect("two clients").disconnect();
    await_sys(&broker, "totals/shed", |count| count >= 10);
}

#[test]
fn connection_rate_limit_throttles_without_rejecting() {
    let broker = Broker::with_args(&["--set", "mqtt.max_connection_rate=40"]);
    let started = Instant::now();
    // One second's allowance is served immediately, then 40 connections per second.
    let clients: Vec<_> = (0..120).map(|n| Client::v5(broker.addr(), &format!("c{n}"))).collect();
    let took = started.elapsed();
    assert!(took >= Duration::from_millis(1_800), "120 connections took {took:?} at 40 per second");
    for mut client in clients {
        client.ping();
    }
}

/// At one connection per second, the last of the waiting clients is accepted after 100 seconds.
#[test]
fn connected_client_is_served_while_new_connections_are_throttled() {
    let broker = Broker::with_args(&["--set", "mqtt.max_connection_rate=1"]);
    let mut bystander = Bystander::connect(&broker, "early");
    let mut waiting: Vec<Raw> = (0..100).map(|_| Raw::connect(broker.addr())).collect();
    for (number, raw) in waiting.iter_mut().enumerate() {
        raw.send(&wire::connect(Version::V5, &format!("c{number}")).build());
    }
    (0..200).for_each(|_| bystander.assert_served());
    waiting.last_mut().expect("a connection").expect_silence(SILENCE);
}

#[test]
fn incomplete_connect_times_out() {
    let broker = Broker::with_args(&["--set", "mqtt.connect_timeout=1"]);
    // Trickling single bytes doesn't extend the timeout. At this pace, the packet would take almost a minute.
    let connect = wire::connect(Version::V5, &"x".repeat(1_000)).build();
    for trickled in [&[][..], &connect[..connect.len() - 1]] {
        let started = Instant::now();
        let mut raw = Raw::connect(broker.addr());
        let mut bytes = trickled.chunks(1);
        eventually("the broker closes the connection", || {
            // The broker may already have closed the connection.
            let _ = raw.try_send(bytes.next().unwrap_or_default());
            match raw.recv_within(Duration::from_millis(30)) {
                Received::Packet(connack) => {
                    assert!(
                        wire::parse(&connack, true).reason().is_some_and(|reason| reason >= 0x80),
                        "{connack:02x?}"
                    );
                    false
                }
                Received::Closed => true,
                Received::Silence => false,
            }
        });
        let took = started.elapsed();
        assert!(took >= Duration::from_millis(950), "closed after {took:?} with a limit of 1 s");
    }
    let mut client = Client::v5(broker.addr(), "quick");
    std::thread::sleep(Duration::from_millis(1_100));
    client.ping();
}

/// Raises this process's open file limit, like `ulimit -n`. Returns the resulting limit.
fn raise_open_files(wanted: u32) -> usize {
    let pid = std::process::id().to_string();
    let mut prlimit = peers::command("prlimit");
    prlimit.args(["--pid", &pid, &format!("--nofile={wanted}:")]).stderr(Stdio::null());
    let _ = prlimit.status(); // without prlimit, or if it fails, the limit stays
    let limits = std::fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap_or_default();
    line.split_ascii_whitespace().nth(3).and_then(|soft| soft.parse().ok()).unwrap_or(1024)
}

#[test]
#[ignore = "needs prlimit"]
fn broker_holds_two_thousand_idle_connections() {
    let count = 2_000.min(raise_open_files(8_192).saturating_sub(300));
    assert!(count >= 500, "the open file limit is too low for this test");
    let broker = Broker::with_args(&["--set", "sys.interval=1"]);
    let mut clients: Vec<Client> = (0..count)
        .map(|n| {
            let mut client = Client::v5_with(broker.addr(), &format!("idle-{n}"), |connect| connect.keep_alive(0));
            client.send(&wire::subscribe(Version::V5, 1, &[("all", 0), (&format!("one/{n}"), 1)]));
            client
        })
        .collect();
    for client in &mut clients {
        assert!(matches!(client.recv_other(primer_harness::TIMEOUT), Some(Packet::Suback { .. })));
    }
    await_sys(&broker, "clients/connected", |connected| connected >= count as u64);
    let megabytes = resident_megabytes(&broker);
    assert!(megabytes < 50, "{count} idle connections use {megabytes} MB");
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish("all", "to each", 0);
    for client in &mut clients {
        assert_eq!(client.recv().text(), "to each");
    }
    publisher.publish(&format!("one/{}", count - 1), "to one", 1);
    assert_eq!(clients.last_mut().expect("a client").recv().text(), "to one");
}

/// Regression: after one message in each direction, a connection kept its empty queues and permanently used over 3 kB.
#[test]
#[ignore = "needs prlimit"]
fn idle_connection_releases_memory_between_messages() {
    const COUNT: usize = 3_000;
    assert!(raise_open_files(8_192) >= 2 * COUNT, "the open file limit is too low for this test");
    let broker = Broker::with_args(&["--set", "sys.interval=0"]);
    let connect_and_use = |n| {
        let name = format!("sensor-{n}");
        let mut client = Client::v5_with(broker.addr(), &name, |connect| connect.keep_alive(0));
        client.subscribe(&name, 1);
        client.publish(&name, "21.5", 1);
        assert_eq!(client.recv().text(), "21.5");
        client.ping();
        client
    };
    // The first clients also pay for the allocations that all clients share.
    let mut clients: Vec<Client> = (0..500).map(connect_and_use).collect();
    let before = resident_bytes(&broker);
    clients.extend((500..500 + COUNT).map(connect_and_use));
    let bytes = resident_bytes(&broker).saturating_sub(before) / COUNT;
    assert!(bytes < 2_500, "an idle connection with one subscription uses {bytes} bytes");
}

/// Regression: keep-alive was checked before the sockets were read, so all clients were disconnected.
#[test]
#[ignore = "slow"]
fn broker_freeze_keeps_clients_that_pinged_in_time() {
    let mut broker = Broker::start();
    let connect = |n| Client::v5_with(broker.addr(), &format!("sensor-{n}"), |connect| connect.keep_alive(3));
    let mut clients: Vec<Client> = (0..20).map(connect).collect();
    broker.pause();
    std::thread::sleep(Duration::from_secs(3));
    for client in &mut clients {
        client.send(&wire::pingreq());
    }
    std::thread::sleep(Duration::from_secs(2));
    broker.resume();
    for client in &mut clients {
        let answer = client.recv_other(primer_harness::TIMEOUT);
        assert!(matches!(answer, Some(Packet::Pingresp)), "{answer:?}");
    }
}

#[test]
fn session_survives_fifty_takeovers() {
    let broker = Broker::start();
    let open = |will_delay: u32| {
        let will = Will::new("wills", b"gone").qos(1).props(&[prop::will_delay_interval(will_delay)]);
        Client::v5_with(broker.addr(), "contested", |c| c.clean(false).session_expiry(3600).will(will))
    };
    let mut watcher = Client::v5(broker.addr(), "watcher");
    watcher.subscribe("wills", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut holder = open(60);
    holder.subscribe("work", 1);
    let mut received = Vec::new();
    for number in 0..50 {
        assert_eq!(publisher.publish("work", format!("{number}"), 1), 0);
        let next = open(60);
        assert!(next.session_present(), "takeover {number}");
        assert_eq!(holder.expect_closed(), Some(0x8e), "takeover {number}");
        while let Some(message) = holder.recv_publish(Duration::ZERO) {
            received.push(message.text());
        }
        holder = next;
    }
    while !received.iter().any(|text| text == "49") {
        received.push(holder.recv().text());
    }
    // Messages that weren't acknowledged before a takeover are redelivered. Duplicates are allowed, but gaps and
    // reordering aren't.
    let mut firsts: Vec<String> = Vec::new();
    received.into_iter().for_each(|text| {
        if !firsts.contains(&text) {
            firsts.push(text);
        }
    });
    assert_eq!(firsts, (0..50).map(|number| number.to_string()).collect::<Vec<_>>());
    watcher.expect_no_publish_before_ping();
    for _ in 0..5 {
        let next = open(0);
        assert_eq!(holder.expect_closed(), Some(0x8e));
        holder = next;
    }
    // The first of these five took over a connection with a delayed will. The other four wills were due immediately.
    assert_eq!(watcher.recv_publishes(4).len(), 4);
    watcher.expect_no_publish_before_ping();
    holder.abort();
    assert_eq!(watcher.recv().text(), "gone");
}

#[test]
fn concurrent_takeovers_leave_exactly_one_connection() {
    let broker = Broker::start();
    let first = Client::v5_with(broker.addr(), "wanted", |c| c.session_expiry(3600));
    let opened: Vec<Client> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..8)
            .map(|_| {
                scope.spawn(|| {
                    let open = || Client::v5_with(broker.addr(), "wanted", |c| c.clean(false).session_expiry(3600));
                    (0..12).map(|_| open()).collect::<Vec<_>>()
                })
            })
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().expect("all connections must be accepted")).collect()
    });
    assert!(opened.iter().all(Client::session_present));
    let mut connected: Vec<Client> = opened.into_iter().chain([first]).collect();
    eventually("at most one connection remains", || {
        connected.retain_mut(|client| match client.raw().recv_within(SILENCE / 4) {
            Received::Packet(bytes) => {
                assert_eq!(wire::parse(&bytes, true).reason(), Some(0x8e));
                false
            }
            Received::Closed => panic!("closed without a reason code"),
            Received::Silence => true,
        });
        connected.len() <= 1
    });
    let holder = connected.first_mut().expect("one connection must remain");
    holder.subscribe("alive", 1);
    assert_eq!(holder.publish("alive", "x", 1), 0);
    assert_eq!(holder.recv().text(), "x");
}
