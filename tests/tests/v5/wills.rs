//! How DISCONNECT and the will delay affect wills (3.14.4, 3.1.3.2.2).

use std::time::{Duration, Instant};

use primer_harness::wire::{Will, disconnect, disconnect_with, prop};
use primer_harness::{Broker, Client, SILENCE, Version, race};

use crate::v5::fixture::unique;

/// Connects a subscriber to `topic`, and a client whose will is addressed to it.
fn pair(broker: &Broker, topic: &str, delay: Option<u32>, expiry: u32) -> (Client, Client) {
    let mut subscriber = Client::v5(broker.addr(), &unique("will-sub"));
    subscriber.subscribe(topic, 1);
    let delay: Vec<_> = delay.into_iter().map(prop::will_delay_interval).collect();
    let will = Will::new(topic, b"gone").qos(1).props(&delay);
    (subscriber, Client::v5_with(broker.addr(), topic, |c| c.session_expiry(expiry).will(will)))
}

/// A DISCONNECT with 0x00 discards the will [MQTT-3.14.4-3], and a DISCONNECT without a code means 0x00
/// [MQTT5-3.14.2.1].
#[test]
fn normal_disconnect_discards_will() {
    let broker = Broker::start();
    for (n, bytes) in [disconnect(), disconnect_with(0, None), disconnect_with(0, Some(&[]))].iter().enumerate() {
        let (mut subscriber, mut client) = pair(&broker, &format!("willdrop-{n}"), None, 0);
        client.send(bytes);
        client.raw().expect_closed();
        subscriber.expect_no_publish(SILENCE / 2);
    }
}

/// The will is discarded permanently, rather than postponed until the session ends [MQTT-3.14.4-3].
#[test]
fn discarded_will_is_not_published_on_session_expiry() {
    let broker = Broker::start();
    let (mut subscriber, client) = pair(&broker, "willexpiry", Some(1), 1);
    client.disconnect();
    subscriber.expect_no_publish(Duration::from_millis(1500));
}

/// The will is published after a DISCONNECT with 0x04 [MQTT5-3.14.2.1-2], and after one with an error code.
#[test]
fn disconnect_with_0x04_or_error_publishes_will() {
    let broker = Broker::start();
    for code in [0x04, 0x80, 0x98] {
        let (mut subscriber, client) = pair(&broker, &format!("willsent-{code}"), None, 0);
        client.disconnect_with(code, &[]);
        assert_eq!(subscriber.recv().text(), "gone");
        subscriber.expect_no_publish_before_ping();
    }
}

/// The will is published when a connection is closed or reset without a DISCONNECT.
#[test]
fn will_is_published_on_connection_loss() {
    let broker = Broker::start();
    let (mut subscriber, client) = pair(&broker, "willclose", None, 0);
    client.abort();
    assert_eq!(subscriber.recv().text(), "gone");
    let (mut subscriber, client) = pair(&broker, "willreset", None, 60);
    client.abort_rst();
    assert_eq!(subscriber.recv().text(), "gone");
}

#[test]
fn will_is_published_after_its_delay() {
    let broker = Broker::start();
    let (mut subscriber, client) = pair(&broker, "willdelay", Some(1), 60);
    let aborted_at = Instant::now();
    client.abort();
    assert_eq!(subscriber.recv().text(), "gone");
    assert!(aborted_at.elapsed() >= Duration::from_millis(950), "after {:?}", aborted_at.elapsed());
}

/// The will is discarded if the client reconnects before the delay has elapsed.
#[test]
fn reconnect_cancels_delayed_will() {
    race(1, |timer| {
        let broker = Broker::start();
        let (mut subscriber, client) = pair(&broker, "willback", Some(timer.seconds), 600);
        let resumed = timer.before_expiry(|| {
            client.abort();
            std::thread::sleep(SILENCE / 4);
            Client::v5_with(broker.addr(), "willback", |c| c.clean(false).session_expiry(600))
        })?;
        assert!(resumed.session_present());
        subscriber.expect_no_publish(timer.duration() + 2 * SILENCE);
        Some(())
    });
}

/// Ending the session also ends the delay, whether by expiry, an interval of 0, or a clean start.
#[test]
fn session_end_publishes_delayed_will() {
    let broker = Broker::start();
    let (mut subscriber, client) = pair(&broker, "willends-0", Some(600), 0);
    client.abort();
    assert_eq!(subscriber.recv().text(), "gone");
    let (mut subscriber, client) = pair(&broker, "willends-1", Some(600), 1);
    client.abort();
    assert_eq!(subscriber.recv().text(), "gone");
    let (mut subscriber, client) = pair(&broker, "willends-2", Some(600), 60);
    client.abort();
    let _clean_start = Client::v5(broker.addr(), "willends-2");
    assert_eq!(subscriber.recv().text(), "gone");
}

/// A takeover publishes the old connection's will, unless a will delay gives the new connection time to cancel it.
#[test]
fn takeover_publishes_will_only_if_not_delayed() {
    let broker = Broker::start();
    let again = |id: &str| Client::v5_with(broker.addr(), id, |c| c.clean(false).session_expiry(60));
    let (mut subscriber, _first) = pair(&broker, "willtaken-1", None, 60);
    let _second = again("willtaken-1");
    assert_eq!(subscriber.recv().text(), "gone");
    let (mut subscriber, _first) = pair(&broker, "willtaken-2", Some(1), 60);
    let _second = again("willtaken-2");
    subscriber.expect_no_publish(Duration::from_millis(1400));
}

/// The will reaches clients of both versions.
#[test]
fn will_reaches_v311_subscribers() {
    let broker = Broker::start();
    let mut old = Client::connect_with(broker.addr(), Version::V311, "willold-sub", |c| c);
    old.subscribe("willold", 1);
    let (_subscriber, client) = pair(&broker, "willold", None, 0);
    client.abort();
    assert_eq!(old.recv().text(), "gone");
}
