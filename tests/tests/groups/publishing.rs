//! Publishing to a queue: options in user properties, and what the acknowledgment means.

use std::time::{Duration, Instant};

use primer_harness::wire::{Will, prop};
use primer_harness::{Broker, Client, SILENCE, Version, race};

/// Reason code TOPIC_NAME_INVALID.
const INVALID: u8 = 0x90;

#[test]
fn queue_publish_at_any_qos_reaches_only_queue() {
    for version in Version::BOTH {
        let broker = Broker::start();
        let mut all = Client::v5(broker.addr(), "all");
        all.subscribe("#", 0);
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for qos in 0..=2 {
            assert_eq!(publisher.publish("$queue/jobs", format!("{qos}"), qos), 0);
        }
        publisher.publish_retained("$queue/jobs", "retained?", 1);
        publisher.ping();
        all.expect_no_publish(SILENCE);
        let mut worker = Client::v5(broker.addr(), "worker");
        worker.subscribe("$queue/jobs", 1);
        let messages = worker.recv_publishes(4);
        assert!(messages.iter().all(|message| message.qos == 1 && !message.retain));
    }
}

#[test]
fn invalid_queue_name_is_rejected_without_disconnect() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for topic in ["$queue/", "$queue/a//b", "$queue//a", "$queue/$x", "$dead/"] {
        assert_eq!(publisher.publish(topic, "x", 1), INVALID, "{topic}");
        assert_eq!(publisher.publish(topic, "x", 2), INVALID, "{topic}");
    }
    publisher.ping();
}

/// User properties set priority, key, identifier and delay. Application properties pass through unchanged.
#[test]
fn user_properties_set_priority_and_delay() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let mut push = |text: &str, name: &str, value: &str| {
        let props = [prop::user_property(name, value), prop::user_property("mine", "kept"), prop::content_type("t")];
        assert_eq!(publisher.publish_with("$queue/jobs", text, 1, &props), 0);
    };
    push("low", "primer-priority", "0");
    push("later", "primer-delay-ms", "900");
    push("usual", "primer-priority", "no number");
    push("high", "primer-priority", "9");
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/jobs", 1);
    let messages = worker.recv_publishes(4);
    let payloads: Vec<_> = messages.iter().map(primer_harness::Publish::text).collect();
    assert_eq!(payloads, ["high", "usual", "low", "later"]);
    for message in &messages {
        let users = prop::user_properties(&message.props);
        assert!(users.contains(&("mine", "kept")), "{users:?}");
    }
}

#[test]
fn queued_messages_expire_and_report_remaining_ttl() {
    let broker = Broker::start();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let started = Instant::now();
    for (text, seconds) in [("short", 1), ("long", 600)] {
        publisher.publish_with("$queue/jobs", text, 1, &[prop::message_expiry_interval(seconds)]);
    }
    std::thread::sleep(Duration::from_millis(2100));
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/jobs", 1);
    let message = worker.recv();
    assert_eq!(message.text(), "long");
    let left = prop::number(&message.props, prop::MESSAGE_EXPIRY_INTERVAL).expect("missing message expiry interval");
    let least = 599 - started.elapsed().as_secs() as u32;
    assert!((least..=598).contains(&left), "{left}");
    worker.expect_no_publish(SILENCE);
}

/// The queue itself holds and acknowledges the delayed message, so a full queue would reject it.
#[test]
fn delayed_queue_publish_is_held_until_due() {
    race(1, |timer| {
        let broker = Broker::start();
        let mut worker = Client::v311(broker.addr(), "worker");
        worker.subscribe("$queue/jobs", 1);
        let mut publisher = Client::v311(broker.addr(), "publisher");
        let started = Instant::now();
        timer.before_expiry(|| {
            publisher.publish(&format!("$delayed/{}/$queue/jobs", timer.seconds), "later", 1);
            publisher.publish("$queue/jobs", "now", 1);
            assert_eq!(worker.recv().text(), "now");
        })?;
        assert_eq!(worker.recv_publish(timer.timeout()).expect("the delayed message").text(), "later");
        assert!(started.elapsed() + SILENCE / 4 >= timer.duration(), "after {:?}", started.elapsed());
        Some(())
    });
}

/// Wills and delayed messages may be addressed to a queue.
#[test]
fn will_can_target_queue() {
    let broker = Broker::start();
    let client = Client::v5_with(broker.addr(), "mortal", |c| {
        let topic = "$queue/deaths".to_owned();
        let payload = b"it was me".to_vec();
        c.will(Will { topic, payload, qos: 1, retain: false, props: Vec::new() })
    });
    client.abort();
    let mut worker = Client::v5(broker.addr(), "worker");
    worker.subscribe("$queue/deaths", 1);
    assert_eq!(worker.recv().text(), "it was me");
}
