//! Wills after a restart, both for clients whose will delay is running and for clients that lost their connection when
//! the broker stopped.

use std::time::{Duration, Instant};

use primer_harness::wire::{Will, prop};
use primer_harness::{Broker, Client, SILENCE, Version, eventually, race};

use crate::durable::fixture::{
    Stop, broker, create_offline_session, each, end, fetch, payloads, persistent_client, settle, stop_and_restart,
};

/// Connects a client with a persistent session and a will.
#[track_caller]
fn with_will(broker: &Broker, version: Version, id: &str, expiry: u32, delay: u32) -> Client {
    let props = [prop::will_delay_interval(delay), prop::content_type("will")];
    let will = Will::new("will/x", id.as_bytes()).qos(1).props(&props[usize::from(delay == 0)..]);
    Client::connect_with(broker.addr(), version, id, |c| c.clean(false).session_expiry(expiry).will(will))
}

/// Waits until the broker has noticed the client's disconnect.
#[track_caller]
fn await_disconnect_logged(broker: &Broker, id: &str) {
    let line = format!("Client {id} disconnected");
    eventually("the broker sees that the client is gone", || broker.stderr().contains(&line));
    settle(broker);
}

/// The connection was closed by the broker stopping, without a DISCONNECT.
#[test]
#[ignore = "slow"]
fn connected_client_will_is_published_after_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "heir", "will/#", 1);
        let client = with_will(&broker, version, "connected", 600, 0);
        stop_and_restart(&mut broker, stop);
        drop(client);
        std::thread::sleep(SILENCE);
        let messages = fetch(broker.addr(), version, "heir", 1);
        assert_eq!(payloads(&messages), ["connected"]);
        assert!(!version.is_v5() || messages[0].props == [prop::content_type("will")]);
        stop_and_restart(&mut broker, stop);
        std::thread::sleep(SILENCE);
        fetch(broker.addr(), version, "heir", 0);
        assert!(persistent_client(broker.addr(), version, "connected").session_present());
    }
}

/// Regression: after a power failure, the broker came back but a device didn't. The device's retained state stayed
/// "online" forever, because it had a clean session and its will was lost with the process.
#[test]
#[ignore = "slow"]
fn clean_session_will_is_published_after_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        let open = |id: &str| {
            let will = Will::new(&format!("state/{id}"), b"offline").qos(1).retain();
            let mut client = Client::connect_with(broker.addr(), version, id, |c| c.clean(true).will(will));
            client.publish_retained(&format!("state/{id}"), "online", 1);
            client
        };
        let stays = open("stays");
        let _returns = open("returns");
        open("polite").disconnect();
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        drop(stays);
        let mut returns = Client::connect_with(broker.addr(), version, "returns", |c| c.clean(true));
        returns.publish_retained("state/returns", "online", 1);
        for _ in 0..2 {
            let mut observer = Client::connect_with(broker.addr(), version, "looker", |c| c.clean(true));
            observer.subscribe("state/#", 1);
            let mut states: Vec<_> =
                observer.recv_publishes(3).into_iter().map(|it| (it.topic.clone(), it.text())).collect();
            states.sort_unstable();
            let awaited = [("state/polite", "online"), ("state/returns", "online"), ("state/stays", "offline")];
            assert_eq!(states, awaited.map(|(topic, text)| (topic.to_owned(), text.to_owned())), "after {stop:?}");
            observer.disconnect();
            stop_and_restart(&mut broker, stop);
        }
    }
}

/// A DISCONNECT deletes the will, and it stays deleted after a restart.
#[test]
#[ignore = "slow"]
fn discarded_will_is_not_published_after_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "heir", "will/#", 1);
        with_will(&broker, version, "polite", 600, 0).disconnect();
        with_will(&broker, version, "polite-delayed", 600, u32::from(version.is_v5())).disconnect();
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        std::thread::sleep(Duration::from_millis(1300));
        fetch(broker.addr(), version, "heir", 0);
    }
}

/// The session's most recent CONNECT wins, whether it has a different will or none.
#[test]
fn will_from_latest_connect_wins() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "heir", "#", 1);
        with_will(&broker, Version::V5, "other", 600, 0).disconnect();
        with_will(&broker, Version::V5, "none", 600, 0).disconnect();
        let other = Client::v5_with(broker.addr(), "other", |c| {
            c.clean(false).session_expiry(600).will(Will::new("will/other", b"another").qos(2))
        });
        let none = persistent_client(broker.addr(), Version::V5, "none");
        stop_and_restart(&mut broker, stop);
        drop((other, none));
        std::thread::sleep(SILENCE);
        let messages = fetch(broker.addr(), Version::V5, "heir", 1);
        assert_eq!((messages[0].topic.as_str(), messages[0].text().as_str()), ("will/other", "another"));
    }
}

/// The will delay keeps running across a restart: the will is published once, and not early.
#[test]
#[ignore = "slow"]
fn will_delay_continues_across_restart() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "heir", "will/#", 1);
        let client = with_will(&broker, Version::V5, "delayed", 600, 3);
        let gone = Instant::now();
        client.abort();
        await_disconnect_logged(&broker, "delayed");
        stop_and_restart(&mut broker, stop);
        assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "heir", 1)), ["delayed"]);
        assert!(gone.elapsed() >= Duration::from_millis(2900), "after {:?}", gone.elapsed());
        stop_and_restart(&mut broker, stop);
        std::thread::sleep(SILENCE);
        fetch(broker.addr(), Version::V5, "heir", 0);
    }
}

/// Wills that become due while the broker is down are published when the broker starts.
#[test]
fn overdue_will_is_published_at_startup() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "heir", "will/#", 2);
        with_will(&broker, Version::V5, "due", 600, 1).abort();
        with_will(&broker, Version::V5, "ended", 1, 500).abort(); // the end of the session ends the delay
        await_disconnect_logged(&broker, "due");
        await_disconnect_logged(&broker, "ended");
        end(&mut broker, stop);
        std::thread::sleep(Duration::from_millis(1300));
        broker.start_again();
        std::thread::sleep(SILENCE);
        let mut got = payloads(&fetch(broker.addr(), Version::V5, "heir", 2));
        got.sort_unstable();
        assert_eq!(got, ["due", "ended"]);
        let alive = |id: &str| persistent_client(broker.addr(), Version::V5, id).session_present();
        assert!(alive("due") && !alive("ended"));
    }
}

/// A client that reconnects in time cancels its will, whether it disconnected before the restart or because of it.
#[test]
#[ignore = "slow"]
fn reconnect_after_restart_cancels_will() {
    for stop in Stop::BOTH {
        race(2, |timer| {
            let mut broker = broker();
            create_offline_session(broker.addr(), Version::V5, "heir", "will/#", 1);
            let gone = with_will(&broker, Version::V5, "back-1", 600, timer.seconds);
            let back = timer.before_expiry(|| {
                gone.abort();
                await_disconnect_logged(&broker, "back-1");
                let cut = with_will(&broker, Version::V5, "back-2", 600, timer.seconds);
                stop_and_restart(&mut broker, stop);
                drop(cut);
                ["back-1", "back-2"].map(|id| persistent_client(broker.addr(), Version::V5, id))
            })?;
            assert!(back.iter().all(Client::session_present));
            std::thread::sleep(timer.duration() + SILENCE);
            fetch(broker.addr(), Version::V5, "heir", 0);
            stop_and_restart(&mut broker, stop);
            std::thread::sleep(SILENCE);
            fetch(broker.addr(), Version::V5, "heir", 0);
            Some(())
        });
    }
}

/// A will is published and deleted atomically, so it is published exactly once no matter when the broker is killed.
#[test]
#[ignore = "slow"]
fn will_is_published_once_across_kills() {
    for round in 0..8_u64 {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "heir", "will/#", 2);
        with_will(&broker, Version::V5, "once", 600, 0).abort();
        std::thread::sleep(Duration::from_micros(round * 700));
        for _ in 0..2 {
            stop_and_restart(&mut broker, Stop::Kill);
            std::thread::sleep(Duration::from_millis(20));
        }
        std::thread::sleep(SILENCE);
        assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "heir", 1)), ["once"], "round {round}");
    }
}

/// A will with the retain flag is stored as a retained message.
#[test]
fn retained_will_survives_restart() {
    let mut broker = broker();
    let will = Will::new("will/kept", b"state: gone").qos(1).retain();
    let client = Client::v311_with(broker.addr(), "keeper", |c| c.clean(false).will(will));
    stop_and_restart(&mut broker, Stop::Kill);
    drop(client);
    std::thread::sleep(SILENCE);
    settle(&broker);
    stop_and_restart(&mut broker, Stop::Kill);
    let mut observer = Client::v311(broker.addr(), "looker");
    observer.subscribe("will/#", 1);
    let kept = observer.recv();
    assert_eq!((kept.text().as_str(), kept.retain), ("state: gone", true));
}
