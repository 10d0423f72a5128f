//! Tests of the sessions themselves: presence, expiry and removal.

use std::time::Duration;

use primer_harness::wire::prop;
use primer_harness::{Client, SILENCE, TIMEOUT, Version, eventually, race};

use crate::durable::fixture::{
    NO_SUBSCRIBERS, Stop, broker, create_offline_session, each, end, fetch, persistent_client, settle, stop_and_restart,
};

/// Session Present is 1 for clients with a persistent session and 0 for all others [MQTT-3.2.2-2] [MQTT-3.2.2-3].
#[test]
#[ignore = "slow"]
fn session_present_is_accurate_after_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        let plain = persistent_client(broker.addr(), version, "plain");
        assert!(!plain.session_present());
        let clean = Client::connect_with(broker.addr(), version, "clean", |c| c.clean(true));
        create_offline_session(broker.addr(), version, "subscribed", "present", 1);
        stop_and_restart(&mut broker, stop);
        for (id, present) in [("plain", true), ("clean", false), ("subscribed", true), ("unknown", false)] {
            assert_eq!(
                persistent_client(broker.addr(), version, id).session_present(),
                present,
                "{id} {stop:?} {version:?}"
            );
        }
        drop((plain, clean));
        stop_and_restart(&mut broker, stop);
        for id in ["plain", "clean", "subscribed", "unknown"] {
            assert!(
                persistent_client(broker.addr(), version, id).session_present(),
                "{id} must have a persistent session by now"
            );
        }
    }
}

/// A new session is durable before its CONNACK is sent, so the broker can be killed immediately afterward.
#[test]
fn session_is_durable_before_connack() {
    let mut broker = broker();
    for round in 0..8 {
        let version = Version::BOTH[round % 2];
        let client = persistent_client(broker.addr(), version, &format!("promised-{round}"));
        stop_and_restart(&mut broker, Stop::Kill);
        drop(client);
        assert!(
            persistent_client(broker.addr(), version, &format!("promised-{round}")).session_present(),
            "round {round}"
        );
    }
}

/// A clean start discards the whole session [MQTT-3.1.2-4] before the CONNACK is sent. The old session doesn't come
/// back if the broker is killed immediately afterward.
#[test]
#[ignore = "slow"]
fn clean_start_discards_session_permanently() {
    for (stop, version) in each() {
        let mut broker = broker();
        for expiry in [0, 600] {
            create_offline_session(broker.addr(), version, "discarded", "discard", 2);
            let mut publisher = Client::v5(broker.addr(), "publisher");
            assert_eq!(publisher.publish("discard", "old", 2), 0);
            stop_and_restart(&mut broker, stop);
            let clean = |c: primer_harness::wire::Connect| if version.is_v5() { c.session_expiry(expiry) } else { c };
            let client = Client::connect_with(broker.addr(), version, "discarded", clean);
            assert!(!client.session_present());
            stop_and_restart(&mut broker, stop);
            drop(client);
            let mut publisher = Client::v5(broker.addr(), "publisher");
            assert_eq!(publisher.publish("discard", "new", 1), NO_SUBSCRIBERS, "the subscription must be discarded");
            let mut client = persistent_client(broker.addr(), version, "discarded");
            assert_eq!(client.session_present(), version.is_v5() && expiry > 0, "{stop:?} {version:?} {expiry}");
            client.expect_no_publish(SILENCE / 4);
            client.disconnect();
            Client::connect_with(broker.addr(), version, "discarded", |c| c).disconnect();
        }
    }
}

/// A disconnected client's session expiry keeps running while the broker is down. If the client was connected when the
/// broker was killed, the interval starts at the next startup.
#[test]
fn session_expires_while_broker_is_down() {
    race(2, |timer| {
        let mut broker = broker();
        let with = |expiry: u32| move |c: primer_harness::wire::Connect| c.clean(false).session_expiry(expiry);
        for (id, expiry) in [("short", timer.seconds), ("long", 600)] {
            let mut client = Client::v5_with(broker.addr(), id, with(expiry));
            client.subscribe(&format!("expire/{id}"), 1);
            client.disconnect();
        }
        let mut connected = Client::v5_with(broker.addr(), "connected", with(timer.seconds));
        connected.subscribe("expire/connected", 1);
        Client::v5(broker.addr(), "publisher").publish("expire/short", "x", 1);
        settle(&broker);
        end(&mut broker, Stop::Kill);
        std::thread::sleep(timer.duration() + Duration::from_millis(300));
        timer.before_expiry(|| {
            broker.start_again();
            let mut publisher = Client::v5(broker.addr(), "publisher");
            assert_eq!(publisher.publish("expire/short", "x", 1), NO_SUBSCRIBERS);
            assert_eq!(publisher.publish("expire/long", "x", 1), 0);
            assert_eq!(publisher.publish("expire/connected", "x", 1), 0);
            for (id, present) in [("short", false), ("long", true), ("connected", true)] {
                assert_eq!(Client::v5_with(broker.addr(), id, with(60)).session_present(), present, "{id}");
            }
        })?;
        Some(())
    });
}

/// A restart doesn't postpone session expiry.
#[test]
#[ignore = "slow"]
fn session_expires_on_time_after_restart() {
    for stop in Stop::BOTH {
        race(4, |timer| {
            let mut broker = broker();
            let short = |c: primer_harness::wire::Connect| c.clean(false).session_expiry(timer.seconds);
            let mut client = Client::v5_with(broker.addr(), "short", short);
            client.subscribe("ontime", 1);
            let mut publisher = timer.before_expiry(|| {
                client.disconnect();
                settle(&broker);
                std::thread::sleep(timer.duration() / 2);
                stop_and_restart(&mut broker, stop);
                let mut publisher = Client::v5(broker.addr(), "publisher");
                assert_eq!(publisher.publish("ontime", "x", 1), 0, "the session must not expire early");
                publisher
            })?;
            std::thread::sleep(timer.duration() / 2 + SILENCE);
            assert_eq!(publisher.publish("ontime", "x", 1), NO_SUBSCRIBERS);
            assert!(!Client::v5_with(broker.addr(), "short", short).session_present());
            Some(())
        });
    }
}

/// A session expiry interval in a DISCONNECT or a later CONNECT replaces the earlier value.
#[test]
fn latest_session_expiry_interval_wins() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        let with = |expiry: u32| move |c: primer_harness::wire::Connect| c.clean(false).session_expiry(expiry);
        for (id, word) in [("ends", 0), ("shorter", 1), ("longer", 600)] {
            Client::v5_with(broker.addr(), id, with(300)).disconnect_with(0, &[prop::session_expiry_interval(word)]);
        }
        Client::v5_with(broker.addr(), "anew", with(1)).abort();
        Client::v5_with(broker.addr(), "anew", with(600)).abort();
        // A 3.1.1 session without clean session never expires.
        persistent_client(broker.addr(), Version::V311, "for-ever").abort();
        eventually("the connections end", || broker.stderr().matches("for-ever disconnected").count() == 1);
        settle(&broker);
        end(&mut broker, stop);
        std::thread::sleep(Duration::from_millis(1300));
        broker.start_again();
        for (id, present) in [("ends", false), ("shorter", false), ("longer", true), ("anew", true)] {
            assert_eq!(Client::v5_with(broker.addr(), id, with(9)).session_present(), present, "{id} {stop:?}");
        }
        fetch(broker.addr(), Version::V311, "for-ever", 0);
    }
}

/// A session can be resumed with a different protocol version.
#[test]
fn session_resumes_with_different_protocol_version() {
    let mut broker = broker();
    create_offline_session(broker.addr(), Version::V311, "changes", "change", 2);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish_with("change", "x", 2, &[prop::content_type("t")]);
    stop_and_restart(&mut broker, Stop::Kill);
    let messages = fetch(broker.addr(), Version::V5, "changes", 1);
    assert_eq!(messages[0].props, [prop::content_type("t")]);
    stop_and_restart(&mut broker, Stop::Kill);
    fetch(broker.addr(), Version::V311, "changes", 0);
}

#[test]
fn unusual_client_ids_survive_restart() {
    let mut broker = broker();
    let long = "l".repeat(65_535 - 4) + "é!!";
    let ids = ["a", "é/+#$", " ", "s", "r", "d", long.as_str()];
    for id in ids {
        create_offline_session(broker.addr(), Version::V5, id, "ids", 1);
    }
    Client::v5(broker.addr(), "publisher").publish("ids", "x", 1);
    stop_and_restart(&mut broker, Stop::Kill);
    for id in ids {
        fetch(broker.addr(), Version::V5, id, 1);
    }
}

/// Startup doesn't read the sessions' messages, so a large number of sessions doesn't slow it down.
#[test]
#[ignore = "slow"]
fn many_sessions_survive_restart() {
    const COUNT: usize = 300;
    let mut broker = broker();
    let mut clients: Vec<Client> =
        (0..COUNT).map(|n| persistent_client(broker.addr(), Version::BOTH[n % 2], &format!("many-{n}"))).collect();
    for (n, client) in clients.iter_mut().enumerate() {
        client.subscribe(&format!("many/{n}"), 1);
    }
    stop_and_restart(&mut broker, Stop::Kill);
    drop(clients);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in (0..COUNT).step_by(7) {
        assert_eq!(publisher.publish(&format!("many/{n}"), "x", 1), 0);
        fetch(broker.addr(), Version::BOTH[n % 2], &format!("many-{n}"), 1);
    }
}

/// `storage.commit_delay` delays only messages. Clients that connected or subscribed used to wait out the delay as
/// well, at least twice.
#[test]
fn connect_and_subscribe_skip_commit_delay() {
    // A request that waits out this delay times out.
    let delay = format!("storage.commit_delay={}s", TIMEOUT.as_secs());
    let broker = crate::durable::fixture::broker_with(&["--set", &delay]);
    for id in ["first", "second", "third"] {
        assert_eq!(persistent_client(broker.addr(), Version::V5, id).subscribe("t", 1), 1);
    }
}
