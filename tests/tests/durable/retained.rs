//! Tests of retained messages after a restart.

use std::time::Duration;

use primer_harness::wire::{prop, publish};
use primer_harness::{Client, SILENCE, Version, race};

use crate::durable::fixture::{
    NO_SUBSCRIBERS, Stop, broker, create_offline_session, each, end, payloads, settle, stop_and_restart,
};

/// Returns the retained messages that a new subscriber to `filter` receives.
#[track_caller]
fn retained_messages(
    broker: &primer_harness::Broker,
    version: Version,
    filter: &str,
    count: usize,
) -> Vec<primer_harness::Publish> {
    let mut client = Client::connect_with(broker.addr(), version, "looker", |c| c);
    client.subscribe(filter, 2);
    let mut messages = client.recv_publishes(count);
    client.expect_no_publish(SILENCE / 4);
    client.disconnect();
    messages.sort_by(|a, b| a.topic.cmp(&b.topic));
    assert!(messages.iter().all(|message| message.retain && !message.dup));
    messages
}

/// Covers topics that are set, replaced, deleted, and set again after deletion.
#[test]
#[ignore = "slow"]
fn latest_retained_message_survives_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for qos in 0..3 {
            publisher.publish_retained(&format!("kept/set/{qos}"), "set", qos);
        }
        for n in 0..4 {
            publisher.publish_retained("kept/replaced", n.to_string(), 1 + n % 2);
        }
        for topic in ["kept/deleted", "kept/again"] {
            publisher.publish_retained(topic, "first", 1);
            publisher.publish_retained(topic, "", 1);
        }
        publisher.publish_retained("kept/again", "again", 2);
        publisher.ping();
        settle(&broker);
        for _ in 0..2 {
            stop_and_restart(&mut broker, stop);
            let messages = retained_messages(&broker, version, "kept/#", 5);
            assert_eq!(payloads(&messages), ["again", "3", "set", "set", "set"]);
            let qos: Vec<u8> = messages.iter().map(|message| message.qos).collect();
            assert_eq!(qos, [2, 2, 0, 1, 2]);
        }
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        publisher.publish_retained("kept/set/1", "anew", 1);
        publisher.publish_retained("kept/replaced", "", 1);
        stop_and_restart(&mut broker, stop);
        assert_eq!(payloads(&retained_messages(&broker, version, "kept/#", 4)), ["again", "set", "anew", "set"]);
    }
}

/// Acknowledged retained messages and acknowledged deletions are durable, with or without subscribers.
#[test]
#[ignore = "slow"]
fn acked_retained_changes_survive_kill() {
    let mut broker = broker();
    for round in 0..6_u8 {
        let mut publisher = Client::v5(broker.addr(), "publisher");
        // For QoS 2, `publish` returns the PUBCOMP's reason code, but NO_MATCHING_SUBSCRIBERS is in the PUBREC.
        let wanted = if round % 2 == 0 { NO_SUBSCRIBERS } else { 0 };
        assert_eq!(publisher.publish_retained("promise", round.to_string(), 1 + round % 2), wanted);
        stop_and_restart(&mut broker, Stop::Kill);
        assert_eq!(payloads(&retained_messages(&broker, Version::V5, "promise", 1)), [round.to_string()]);
        if round % 3 == 2 {
            let mut publisher = Client::v5(broker.addr(), "publisher");
            assert_eq!(publisher.publish_retained("promise", "", 1), NO_SUBSCRIBERS);
            stop_and_restart(&mut broker, Stop::Kill);
            retained_messages(&broker, Version::V5, "promise", 0);
        }
    }
}

/// Message expiry keeps running while the broker is down, so less time remains afterward.
#[test]
#[ignore = "slow"]
fn retained_message_expires_while_broker_is_down() {
    for stop in Stop::BOTH {
        race(4, |timer| {
            let mut broker = broker();
            let mut publisher = Client::v5(broker.addr(), "publisher");
            let set = |topic: &str, seconds: u32| {
                publish(Version::V5, topic, b"x").retain().props(&[prop::message_expiry_interval(seconds)])
            };
            publisher.publish_packet(set("over/short", 2), 1);
            let messages = timer.before_expiry(|| {
                publisher.publish_packet(set("over/soon", timer.seconds), 1);
                publisher.publish_packet(set("over/long", 100), 1);
                end(&mut broker, stop);
                std::thread::sleep(Duration::from_millis(2200));
                broker.start_again();
                retained_messages(&broker, Version::V5, "over/#", 2)
            })?;
            let left = prop::number(&messages[0].props, prop::MESSAGE_EXPIRY_INTERVAL);
            assert!(left.is_some_and(|left| (60..=98).contains(&left)), "{left:?} s of 100 remaining");
            std::thread::sleep(timer.duration().saturating_sub(Duration::from_secs(2)));
            assert_eq!(retained_messages(&broker, Version::V5, "over/#", 1)[0].topic, "over/long");
            Some(())
        });
    }
}

/// Properties and payloads of any size are restored.
#[test]
fn retained_properties_and_large_payload_survive_restart() {
    let mut broker = broker();
    let props = [prop::content_type("x/y"), prop::user_property("a", "1"), prop::user_property("a", "2")];
    let large = vec![7; 3 << 20];
    let mut publisher = Client::v5(broker.addr(), "publisher");
    publisher.publish_packet(publish(Version::V5, "whole/props", b"p").retain().props(&props), 1);
    publisher.publish_retained("whole/large", &large, 2);
    stop_and_restart(&mut broker, Stop::Kill);
    let messages = retained_messages(&broker, Version::V5, "whole/#", 2);
    assert!(messages[0].payload == large);
    assert_eq!((messages[1].text().as_str(), messages[1].props.as_slice()), ("p", &props[..]));
}

/// A retained message is also queued for offline subscribers. Replacing the retained copy does not change the queue.
#[test]
fn retained_message_is_also_queued_for_offline_subscribers() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "both", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        publisher.publish_retained("both", "one", 1);
        publisher.publish_retained("both", "two", 1);
        publisher.publish_retained("both", "", 1);
        stop_and_restart(&mut broker, stop);
        retained_messages(&broker, Version::V5, "both", 0);
        let messages = crate::durable::fixture::fetch(broker.addr(), Version::V5, "away", 3);
        assert_eq!(payloads(&messages), ["one", "two", ""]);
    }
}

/// `$SYS` messages belong to the process and aren't stored.
#[test]
fn many_retained_messages_survive_restart() {
    const COUNT: usize = 1000;
    let mut broker = crate::durable::fixture::broker_with(&["--set", "sys.interval=1"]);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for n in 0..COUNT {
        publisher.publish_retained(&format!("many/{n:04}"), n.to_string(), 0);
    }
    publisher.publish_retained("many/last", "last", 1);
    stop_and_restart(&mut broker, Stop::Kill);
    let messages = retained_messages(&broker, Version::V311, "many/#", COUNT + 1);
    assert!((0..COUNT).all(|n| messages[n].text() == n.to_string()));
}

/// A topic's first retained message is replaced after a restart. Removing the old message must not remove the new one.
/// The same applies to delayed messages.
#[test]
#[ignore = "slow"]
fn first_change_after_restart_removes_no_other_message() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "own/later", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        publisher.publish_retained("own/kept", "old", 1);
        publisher.publish("$delayed/1/own/later", "first", 1);
        stop_and_restart(&mut broker, stop);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        publisher.publish_retained("own/kept", "new", 1);
        publisher.publish("$delayed/3/own/later", "second", 1);
        std::thread::sleep(Duration::from_millis(1300));
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        assert_eq!(payloads(&retained_messages(&broker, Version::V5, "own/kept", 1)), ["new"]);
        std::thread::sleep(Duration::from_millis(2200));
        assert_eq!(
            payloads(&crate::durable::fixture::fetch(broker.addr(), Version::V5, "away", 2)),
            ["first", "second"]
        );
    }
}
