//! Messages queued for an offline client.

use primer_harness::wire::publish;
use primer_harness::{Client, SILENCE, Version};

use crate::durable::fixture::{
    Stop, broker, broker_with, create_offline_session, each, fetch, payloads, persistent_client, settle,
    stop_and_restart,
};

/// Acknowledged messages are delivered exactly once, in order and with their QoS. DUP isn't set, because they were
/// never sent before.
#[test]
#[ignore = "slow"]
fn offline_messages_survive_restart() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "away", "offline/#", 2);
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for number in 0..40 {
            publisher.publish(&format!("offline/{}", number % 3), number.to_string(), 1 + number % 2);
        }
        stop_and_restart(&mut broker, stop);
        let messages = fetch(broker.addr(), version, "away", 40);
        let wanted: Vec<String> = (0..40).map(|number: u32| number.to_string()).collect();
        assert_eq!(payloads(&messages), wanted);
        for (number, message) in messages.iter().enumerate() {
            let topic = format!("offline/{}", number % 3);
            let qos = 1 + number % 2;
            assert_eq!((&message.topic, usize::from(message.qos), message.dup), (&topic, qos, false));
            assert!(!message.retain);
        }
    }
}

/// Messages survive several restarts and keep their order.
#[test]
fn order_is_preserved_across_multiple_restarts() {
    let mut broker = broker();
    create_offline_session(broker.addr(), Version::V5, "away", "lives", 1);
    for incarnation in 0..6 {
        let mut publisher = Client::v5(broker.addr(), "publisher");
        for number in 0..5 {
            assert_eq!(publisher.publish("lives", format!("{incarnation}.{number}"), 1), 0);
        }
        stop_and_restart(&mut broker, if incarnation % 3 == 2 { Stop::Term } else { Stop::Kill });
    }
    let messages = fetch(broker.addr(), Version::V5, "away", 30);
    let wanted: Vec<String> =
        (0..6).flat_map(|incarnation| (0..5).map(move |number| format!("{incarnation}.{number}"))).collect();
    assert_eq!(payloads(&messages), wanted);
}

/// Messages that the client has acknowledged aren't redelivered. All others are.
#[test]
#[ignore = "slow"]
fn acked_messages_are_not_redelivered() {
    for (stop, version) in each() {
        let mut broker = broker();
        create_offline_session(broker.addr(), version, "away", "acked", 2);
        let mut publisher = Client::connect_with(broker.addr(), version, "publisher", |c| c);
        for number in 0..10 {
            publisher.publish("acked", number.to_string(), 1 + number % 2);
        }
        let mut subscriber = persistent_client(broker.addr(), version, "away");
        subscriber.manual_ack();
        for message in &subscriber.recv_publishes(10)[..7] {
            subscriber.ack(message);
        }
        subscriber.ping();
        settle(&broker);
        stop_and_restart(&mut broker, stop);
        let messages = fetch(broker.addr(), version, "away", 3);
        assert_eq!(payloads(&messages), ["7", "8", "9"]);
        stop_and_restart(&mut broker, Stop::Term);
        fetch(broker.addr(), version, "away", 0);
    }
}

/// A message for several offline clients is stored once and kept until every client has received it.
#[test]
fn shared_message_is_kept_until_all_clients_receive_it() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        for (id, qos) in [("one", 1), ("two", 2), ("three", 1)] {
            create_offline_session(broker.addr(), Version::V5, id, "several", qos);
        }
        let mut publisher = Client::v5(broker.addr(), "publisher");
        for number in 0..5 {
            publisher.publish("several", number.to_string(), 2);
        }
        fetch(broker.addr(), Version::V5, "one", 5);
        stop_and_restart(&mut broker, stop);
        fetch(broker.addr(), Version::V5, "two", 5);
        stop_and_restart(&mut broker, stop);
        let messages = fetch(broker.addr(), Version::V5, "three", 5);
        assert!(messages.iter().all(|message| message.qos == 1));
    }
}

/// `sessions.queue_qos0 = true` stores QoS 0 messages like all others. Without it, only connected clients receive them.
#[test]
#[ignore = "slow"]
fn qos_0_messages_are_stored_only_with_queue_qos0() {
    for (args, count) in [(&["--set", "sessions.queue_qos0=true"][..], 6), (&[][..], 3)] {
        for stop in Stop::BOTH {
            let mut broker = broker_with(args);
            create_offline_session(broker.addr(), Version::V311, "away", "zero", 1);
            let mut publisher = Client::v311(broker.addr(), "publisher");
            for number in 0..6 {
                publisher.publish("zero", number.to_string(), number % 2);
            }
            publisher.ping();
            settle(&broker);
            stop_and_restart(&mut broker, stop);
            let messages = fetch(broker.addr(), Version::V311, "away", count);
            let wanted: Vec<String> = (0..6).filter(|n| count == 6 || n % 2 == 1).map(|n: u32| n.to_string()).collect();
            assert_eq!(payloads(&messages), wanted);
            assert!(messages.iter().all(|message| message.qos == message.text().parse::<u8>().unwrap_or(9) % 2));
        }
    }
}

/// Messages are kept even if the publisher has since gone offline or never had a persistent session.
#[test]
fn messages_persist_regardless_of_publisher_session() {
    for stop in Stop::BOTH {
        let mut broker = broker();
        create_offline_session(broker.addr(), Version::V5, "away", "who", 1);
        let mut clean = Client::v311(broker.addr(), "clean");
        clean.publish("who", "clean", 1);
        let mut own = persistent_client(broker.addr(), Version::V5, "away-not");
        own.publish("who", "lasting", 2);
        own.disconnect();
        stop_and_restart(&mut broker, stop);
        assert_eq!(payloads(&fetch(broker.addr(), Version::V5, "away", 2)), ["clean", "lasting"]);
    }
}

/// The backlog is larger than one read from the store, and the client acknowledges slowly.
#[test]
fn long_backlog_is_delivered_completely_and_in_order() {
    const COUNT: usize = 1500;
    let mut broker = broker();
    create_offline_session(broker.addr(), Version::V5, "away", "backlog", 2);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for round in 0..COUNT / 100 {
        let burst = (0..100_u16).flat_map(|n| {
            let text = (round * 100 + usize::from(n)).to_string();
            publish(Version::V5, "backlog", text.as_bytes()).qos(1, n + 1).build()
        });
        publisher.send(&burst.collect::<Vec<u8>>());
        for n in 0..100 {
            assert_eq!(publisher.await_ack(primer_harness::wire::Ack::Puback, n + 1), 0);
        }
    }
    stop_and_restart(&mut broker, Stop::Kill);
    let few = |c: primer_harness::wire::Connect| {
        let props = [primer_harness::wire::prop::receive_maximum(7)];
        c.clean(false).session_expiry(3600).props(&props)
    };
    let mut subscriber = Client::v5_with(broker.addr(), "away", few);
    let wanted: Vec<String> = (0..COUNT).map(|number| number.to_string()).collect();
    assert_eq!(payloads(&subscriber.recv_publishes(COUNT)), wanted);
    subscriber.expect_no_publish(SILENCE / 4);
}
