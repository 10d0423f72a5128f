//! Sessions (3.1.2.4, 3.1.2.11.2): clean start, expiry, and the expiry interval that the broker returns.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use primer_harness::wire::prop;
use primer_harness::{Broker, Client, SILENCE, race};

/// Connects a client with this clean start flag and session expiry.
#[track_caller]
fn open(addr: SocketAddr, id: &str, clean: bool, expiry: Option<u32>) -> Client {
    Client::v5_with(addr, id, |c| {
        let c = c.clean(clean);
        expiry.map_or(c.clone(), |seconds| c.session_expiry(seconds))
    })
}

/// Clean start discards the old session and creates a new one [MQTT-3.1.2-4] [MQTT-3.1.4-4]: subscriptions and queued
/// messages are gone.
#[test]
fn clean_start_discards_previous_session() {
    let broker = Broker::start();
    let mut sender = Client::v5(broker.addr(), "clean-pub");
    let mut client = open(broker.addr(), "clean", false, Some(60));
    client.subscribe("clean/t", 1);
    client.disconnect();
    sender.publish("clean/t", "waits", 1);
    let mut client = open(broker.addr(), "clean", true, Some(60));
    assert!(!client.session_present());
    sender.publish("clean/t", "unsubscribed", 1);
    client.expect_no_publish(SILENCE / 2);
    // The new session can be resumed.
    client.subscribe("clean/t", 1);
    client.disconnect();
    let mut client = open(broker.addr(), "clean", false, Some(60));
    assert!(client.session_present());
    sender.publish("clean/t", "live", 1);
    assert_eq!(client.recv().text(), "live");
}

/// Without clean start the broker resumes the stored session [MQTT-3.1.2-5], which was kept because its expiry was
/// above 0 [MQTT-3.1.2-23]. Without a stored session it creates a new one [MQTT-3.1.2-6].
#[test]
fn session_is_resumed_without_clean_start() {
    let broker = Broker::start();
    let mut sender = Client::v5(broker.addr(), "resume-pub");
    let mut client = open(broker.addr(), "resume", false, Some(60));
    assert!(!client.session_present());
    client.subscribe("resume/t", 2);
    for round in 0..3 {
        match round {
            0 => client.disconnect(),
            1 => client.abort(),
            _ => client.abort_rst(),
        }
        for qos in [1, 2] {
            sender.publish("resume/t", [qos], qos);
        }
        client = open(broker.addr(), "resume", false, Some(60));
        assert!(client.session_present(), "in round {round}");
        let got: Vec<_> = client.recv_publishes(2).into_iter().map(|m| (m.payload[0], m.qos)).collect();
        assert_eq!(got, [(1, 1), (2, 2)]);
        sender.publish("resume/t", "live", 1);
        assert_eq!(client.recv().text(), "live");
        // A reset may discard data that the broker hasn't read yet, in this case the acknowledgment.
        client.ping();
    }
}

/// A session whose expiry is absent or 0 ends with its connection [MQTT5-3.1.2.11.2], whatever its expiry was before.
#[test]
fn session_without_expiry_ends_on_disconnect() {
    let broker = Broker::start();
    for expiry in [None, Some(0)] {
        let mut client = open(broker.addr(), "ends", true, expiry);
        client.subscribe("ends/t", 1);
        client.disconnect();
        let client = open(broker.addr(), "ends", false, Some(60));
        assert!(!client.session_present());
        client.abort();
        let client = open(broker.addr(), "ends", false, expiry);
        assert!(client.session_present());
        client.abort();
        assert!(!open(broker.addr(), "ends", false, expiry).session_present());
    }
}

/// A session exists for its expiry interval and no longer [MQTT-3.1.2-23]. With 0xFFFFFFFF it never expires
/// [MQTT5-3.1.2.11.2].
#[test]
#[ignore = "slow"]
fn session_expires_after_its_interval() {
    race(1, |timer| {
        let broker = Broker::start();
        for (id, expiry) in [("expires-not", 600), ("expires-never", u32::MAX)] {
            open(broker.addr(), id, true, Some(expiry)).disconnect();
        }
        let short = open(broker.addr(), "expires", true, Some(timer.seconds));
        // The interval starts when the connection closes.
        sleep(timer.duration() + SILENCE);
        timer.before_expiry(|| {
            short.disconnect();
            let short = open(broker.addr(), "expires", false, Some(timer.seconds));
            assert!(short.session_present(), "the session expired too early");
            short.disconnect();
        })?;
        sleep(timer.duration() + Duration::from_millis(500));
        assert!(
            !open(broker.addr(), "expires", false, Some(timer.seconds)).session_present(),
            "the session outlived its expiry interval"
        );
        assert!(open(broker.addr(), "expires-not", false, Some(600)).session_present());
        assert!(open(broker.addr(), "expires-never", false, Some(u32::MAX)).session_present());
        Some(())
    });
}

/// A broker that shortens the requested expiry returns the new value in CONNACK and enforces it [MQTT5-3.2.2.3.2].
/// Requests within the maximum are left unchanged.
#[test]
fn capped_session_expiry_is_advertised_and_enforced() {
    race(1, |timer| {
        let broker = Broker::with_args(&["--set", &format!("mqtt.max_session_expiry={}", timer.seconds)]);
        let granted_expiry = |client: &Client| prop::number(client.connack_props(), prop::SESSION_EXPIRY_INTERVAL);
        for asked in [timer.seconds + 1, 3600, u32::MAX] {
            let client = open(broker.addr(), "shortened", false, Some(asked));
            assert_eq!(granted_expiry(&client), Some(timer.seconds), "requested {asked} s");
            timer.before_expiry(|| {
                client.disconnect();
                assert!(open(broker.addr(), "shortened", false, Some(asked)).session_present());
            })?;
        }
        for asked in [None, Some(0), Some(timer.seconds)] {
            let client = open(broker.addr(), "as-asked", true, asked);
            assert!(
                granted_expiry(&client)
                    .is_none_or(|seconds| Some(seconds) == asked || (asked.is_none() && seconds == 0))
            );
        }
        open(broker.addr(), "shortened", false, Some(3600)).disconnect();
        sleep(timer.duration() + Duration::from_millis(500));
        assert!(!open(broker.addr(), "shortened", false, Some(3600)).session_present());
        Some(())
    });
}
