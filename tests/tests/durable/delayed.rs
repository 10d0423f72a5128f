//! Tests of `$delayed/SECONDS/TOPIC` across a restart.

use std::time::{Duration, Instant};

use primer_harness::wire::{prop, publish};
use primer_harness::{Broker, Client, SILENCE, TIMEOUT, Version, cli::against, race};

use crate::durable::fixture::{
    Stop, broker, create_offline_session, each, end, fetch, payloads, persistent_client, settle, stop_and_restart,
};

/// Messages that became due while the broker was down are published at startup, in due-time order. The rest are
/// published when they become due.
#[test]
#[ignore = "slow"]
fn delayed_messages_are_published_when_due_or_at_startup() {
    for (stop, version) in each() {
        race(1, |timer| {
            let mut broker = broker();
            create_offline_session(broker.addr(), version, "away", "later/#", 2);
            let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
            let started = Instant::now();
            timer.before_expiry(|| {
                for (factor, text) in [(4, "fourth"), (1, "first"), (2, "third"), (1, "second")] {
                    let seconds = u32::from(factor) * timer.seconds;
                    publisher.publish(&format!("$delayed/{seconds}/later/x"), text, 1 + factor % 2);
                }
            })?;
            end(&mut broker, stop);
            std::thread::sleep(2 * timer.duration() + SILENCE);
            broker.start_again();
            // If the delays started over at startup, this message would overtake the overdue ones.
            Client::v5(broker.addr(), "publisher").publish("$delayed/0/later/x", "after startup", 1);
            let mut subscriber = persistent_client(broker.addr(), version, "away");
            let messages = subscriber.recv_publishes(3);
            assert_eq!(payloads(&messages), ["first", "second", "third"]);
            let topics: Vec<_> = messages.iter().map(|message| (message.topic.as_str(), message.qos)).collect();
            assert_eq!(topics, [("later/x", 2), ("later/x", 2), ("later/x", 1)]);
            let mut rest = [(); 2].map(|()| subscriber.recv_publish(2 * timer.timeout()).expect("a message").text());
            rest.sort_unstable();
            assert_eq!(rest, ["after startup", "fourth"]);
            assert!(started.elapsed() + SILENCE / 4 >= 4 * timer.duration(), "after {:?}", started.elapsed());
            subscriber.ping();
            settle(&broker);
            stop_and_restart(&mut broker, stop);
            fetch(broker.addr(), version, "away", 0);
            Some(())
        });
    }
}

/// The order also holds when there are more messages than fit in one commit or in one read from disk.
#[test]
#[ignore = "slow"]
fn overdue_backlog_is_published_in_due_time_order() {
    const COUNT: usize = 600;
    race(2, |timer| {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "backlog", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        let text = |number: usize| format!("{number:01000}");
        timer.before_expiry(|| {
            for number in 1..=COUNT {
                let topic = format!("$delayed/{}/backlog", 2 * timer.seconds);
                publisher.send(&publish(Version::V5, &topic, text(number).as_bytes()).qos(1, number as u16).build());
            }
            (0..COUNT).for_each(|_| assert!(publisher.recv_other(TIMEOUT).is_some(), "a PUBACK"));
            publisher.publish("$delayed/600/backlog", "not due", 1);
            publisher.publish(&format!("$delayed/{}/backlog", timer.seconds), text(0), 1);
        })?;
        end(&mut broker, Stop::Kill);
        std::thread::sleep(2 * timer.duration());
        broker.start_again();
        let messages = persistent_client(broker.addr(), Version::V5, "away").recv_publishes(COUNT + 1);
        let numbers: Vec<usize> = messages.iter().map(|message| message.text().parse().expect("a number")).collect();
        assert_eq!(numbers, (0..=COUNT).collect::<Vec<_>>());
        Some(())
    });
}

/// The `$delayed` queue doesn't exist until the first delayed message arrives.
#[test]
fn delayed_queue_is_created_on_first_use() {
    let names = |broker: &Broker| {
        let list = against(broker, "queue ls --json").json();
        list["queues"].as_array().expect("queues").iter().map(|queue| queue["name"].clone()).collect::<Vec<_>>()
    };
    let mut broker = broker();
    settle(&broker);
    stop_and_restart(&mut broker, Stop::Kill);
    assert!(names(&broker).is_empty());
    assert_eq!(Client::v5(broker.addr(), "publisher").publish("$delayed/600/t", "x", 1), 0);
    assert_eq!(names(&broker), ["$delayed"]);
}

/// With different settings, the queue could drop messages, or accept them from clients whose permissions were never
/// checked.
#[test]
fn delayed_queue_cannot_be_redefined() {
    let broker = broker();
    assert_eq!(Client::v5(broker.addr(), "publisher").publish("$delayed/600/t", "x", 1), 0);
    against(&broker, "queue update $delayed --bind sensors/#").failed(1, &["$delayed"]);
}

/// A delayed message moves to its queue atomically, so it is delivered exactly once no matter when the broker is
/// killed.
#[test]
fn delayed_message_is_delivered_once_across_kills() {
    const COUNT: usize = 40;
    let mut broker = broker();
    create_offline_session(broker.addr(), Version::V5, "away", "once", 2);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for number in 0..COUNT {
        assert_eq!(publisher.publish("$delayed/1/once", number.to_string(), 2), 0);
    }
    std::thread::sleep(Duration::from_millis(700));
    for _ in 0..6 {
        stop_and_restart(&mut broker, Stop::Kill);
        std::thread::sleep(Duration::from_millis(30));
    }
    std::thread::sleep(Duration::from_millis(500));
    let mut got: Vec<usize> = payloads(&fetch(broker.addr(), Version::V5, "away", COUNT))
        .iter()
        .map(|text| text.parse().expect("a number"))
        .collect();
    got.sort_unstable();
    assert_eq!(got, (0..COUNT).collect::<Vec<_>>());
}

/// Properties and the retain flag are restored. A message that expires before it is due is not published.
#[test]
#[ignore = "slow"]
fn delayed_message_keeps_properties_and_retain_flag() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "whole/#", 1);
        let mut publisher = Client::v5(broker.addr(), "publisher");
        let props = [prop::content_type("t"), prop::user_property("k", "v")];
        let delayed = |topic: &str| publish(Version::V5, &format!("$delayed/2/whole/{topic}"), b"x");
        publisher.publish_packet(delayed("props").props(&props), 1);
        publisher.publish_packet(delayed("kept").retain(), 1);
        publisher.publish_packet(delayed("over").props(&[prop::message_expiry_interval(1)]), 1);
        stop_and_restart(&mut broker, stop);
        std::thread::sleep(Duration::from_millis(2100));
        let messages = fetch(broker.addr(), Version::V5, "away", 2);
        assert_eq!((messages[0].topic.as_str(), messages[0].props.as_slice()), ("whole/props", &props[..]));
        assert_eq!(messages[1].topic, "whole/kept");
        stop_and_restart(&mut broker, stop);
        let mut observer = Client::v5(broker.addr(), "looker");
        observer.subscribe("whole/#", 1);
        let kept = observer.recv();
        assert_eq!((kept.topic.as_str(), kept.retain), ("whole/kept", true));
        observer.expect_no_publish(SILENCE / 4);
    }
}
