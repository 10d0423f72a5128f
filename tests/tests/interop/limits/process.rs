//! The broker process: signals, restarts and startup errors.

use std::time::Duration;

use primer_harness::wire::Will;
use primer_harness::{Broker, Client, Launch, TIMEOUT};

/// Starts a broker whose shutdown hangs if it waits for anything that never happens.
fn patient_broker() -> Broker {
    Broker::with_args(&["--set", "node.drain_timeout=1h"])
}

#[track_caller]
fn expect_clean_exit(broker: &mut Broker) {
    assert_eq!(broker.wait(TIMEOUT).and_then(|status| status.code()), Some(0), "{}", broker.stderr());
}

/// Connects a client that has a backlog and never acknowledges it.
fn non_acking_client(broker: &Broker) -> Client {
    let mut silent = Client::v5_with(broker.addr(), "silent", |connect| connect.session_expiry(3600));
    silent.manual_ack();
    silent.subscribe("queue", 1);
    let mut sender = Client::v5(broker.addr(), "sender");
    for number in 0..1000 {
        sender.publish("queue", number.to_string(), 1);
    }
    silent
}

#[test]
fn sigterm_notifies_clients_and_exits_cleanly() {
    let mut broker = patient_broker();
    let mut newer = Client::v5(broker.addr(), "newer");
    let mut older = Client::v311(broker.addr(), "older");
    broker.terminate();
    assert_eq!(newer.expect_closed(), Some(0x8b), "the reason must be Server shutting down");
    assert_eq!(older.expect_closed(), None);
    // Clients close their end after the DISCONNECT. If they don't, the broker waits briefly so that the packet isn't
    // lost.
    drop((newer, older));
    expect_clean_exit(&mut broker);
}

#[test]
fn sigterm_flushes_outboxes() {
    let mut broker = patient_broker();
    let mut subscriber = Client::v5(broker.addr(), "taker");
    subscriber.subscribe("flood", 0);
    let mut sender = Client::v5(broker.addr(), "sender");
    // More than the kernel buffers, and less than `sessions.max_outbox`.
    for _ in 0..1024 {
        sender.publish("flood", [b'.'; 14 * 1024], 0);
    }
    sender.ping();
    broker.terminate();
    std::thread::sleep(Duration::from_millis(300));
    assert_eq!(subscriber.recv_publishes(1024).len(), 1024);
    assert_eq!(subscriber.expect_closed(), Some(0x8b));
    drop((subscriber, sender));
    expect_clean_exit(&mut broker);
}

#[test]
fn sigterm_drains_backlog_of_connected_clients() {
    let mut broker = patient_broker();
    let mut subscriber = Client::v5_with(broker.addr(), "taker", |connect| connect.session_expiry(3600));
    subscriber.subscribe("queue", 1);
    let mut sender = Client::v5(broker.addr(), "sender");
    // The subscriber hasn't acknowledged anything, so `mqtt.max_inflight` messages are in flight and the rest are
    // queued.
    for number in 0..2000 {
        assert_eq!(sender.publish("queue", number.to_string(), 1), 0);
    }
    broker.terminate();
    let payloads: Vec<String> = std::iter::from_fn(|| subscriber.recv_publish(TIMEOUT)).map(|m| m.text()).collect();
    assert_eq!(payloads.len(), 2000, "shutdown lost accepted messages although the client was reading");
    assert_eq!(subscriber.expect_closed(), Some(0x8b));
    drop((subscriber, sender));
    expect_clean_exit(&mut broker);
}

#[test]
fn non_reading_client_cannot_block_shutdown() {
    let mut broker = Broker::with_args(&["--set", "node.drain_timeout=1"]);
    let mut deaf = Client::v5(broker.addr(), "deaf");
    deaf.subscribe("flood", 0);
    let mut sender = Client::v5(broker.addr(), "sender");
    for _ in 0..1500 {
        sender.publish("flood", [b'.'; 16 * 1024], 0);
    }
    sender.ping();
    broker.terminate();
    expect_clean_exit(&mut broker);
}

#[test]
fn non_acking_client_cannot_block_shutdown() {
    let mut broker = Broker::with_args(&["--set", "node.drain_timeout=1"]);
    let mut silent = non_acking_client(&broker);
    broker.terminate();
    assert_eq!(silent.expect_closed(), Some(0x8b));
    expect_clean_exit(&mut broker);
}

#[test]
fn idle_client_is_notified_while_others_drain() {
    let mut broker = patient_broker();
    let mut idle = Client::v5(broker.addr(), "idle");
    let _silent = non_acking_client(&broker);
    broker.terminate();
    assert_eq!(idle.expect_closed(), Some(0x8b));
}

#[test]
#[ignore = "slow"]
fn drain_timeout_overrides_default() {
    let mut broker = patient_broker();
    let _silent = non_acking_client(&broker);
    broker.terminate();
    assert_eq!(broker.wait(Duration::from_secs(7)), None, "the broker stopped after the default of 5 s");
}

#[test]
fn killed_broker_rebinds_port_immediately() {
    let mut broker = Broker::start();
    for _ in 0..5 {
        let will = Will::new("wills", b"gone");
        let mut client = Client::v5_with(broker.addr(), "client", |connect| connect.will(will));
        client.ping();
        broker.restart(); // panics if the old connections keep the port in use
        client.expect_closed();
        let again = Client::v5_with(broker.addr(), "client", |connect| connect.clean(false));
        assert!(!again.session_present(), "an in-memory session must not survive a restart");
        again.abort();
    }
}

#[test]
fn port_in_use_error_includes_address() {
    let broker = Broker::start();
    let story = Launch::new().port(broker.port()).refusal();
    assert!(story.contains("exit status: 1"), "{story}");
    assert!(story.contains(&broker.addr().to_string()), "{story}");
    assert!(story.to_lowercase().contains("in use"), "{story}");
    Client::v5(broker.addr(), "still served").ping();
}

#[test]
fn invalid_option_is_explained() {
    for (options, words) in [
        (&["--user", "nobody"][..], &["--user", "NAME:PASSWORD"][..]),
        (&["--user", ":secret"], &["--user", "NAME:PASSWORD"]),
        (&["--set", "mqtt.max_packet_size=1"], &["mqtt.max_packet_size", "from 16"]),
        (&["--set", "mqtt.max_packet_size=lots"], &["mqtt.max_packet_size", "\"lots\""]),
        (&["--memory-limit=-1"], &["--memory-limit", "-1"]),
        (&["--memory-limit", "0"], &["--memory-limit"]),
        (&["--set", "mqtt.max_connections=0"], &["mqtt.max_connections"]),
        (&["--set", "mqtt.receive_maximum=0"], &["mqtt.receive_maximum"]),
        (&["--set", "mqtt.max_qos=3"], &["mqtt.max_qos"]),
        (&["--node", "a/b"], &["--node", "a/b"]),
        (&["--set", "sessions.overflow=explode"], &["sessions.overflow", "drop_oldest"]),
        (&["--no-such-option"], &["--no-such-option"]),
        (&["--bind", "nowhere"], &["--bind", "nowhere"]),
    ] {
        let story = Launch::new().args(options).refusal();
        let has_code = story.contains("exit status: 1") || story.contains("exit status: 2");
        assert!(has_code, "{options:?}: {story}");
        assert!(words.iter().all(|word| story.contains(word)), "{options:?}: {story}");
        assert!(!story.contains("secret") && !story.contains("panicked"), "{options:?}: {story}");
    }
}

#[test]
fn option_can_be_set_by_environment_variable() {
    let broker = Launch::new().env("PRIMER_USER", "ann:secret").start();
    let connect = |user: &str, password: &[u8]| {
        let connect = primer_harness::wire::connect(primer_harness::Version::V5, user);
        Client::try_open(broker.addr(), &connect.user(user).password(password)).map(Client::disconnect)
    };
    assert_eq!(connect("ann", b"secret").map_err(|refused| refused.code), Ok(()));
    assert_eq!(connect("ann", b"wrong").map_err(|refused| refused.code), Err(Some(0x86)));
    assert!(!broker.stderr().contains("secret"), "{}", broker.stderr());
}
