//! Sessions (3.1.2.4, 4.1): state that is kept with CleanSession 0, and discarded with CleanSession 1.

use primer_harness::wire::{Ack, publish, pubrel};
use primer_harness::{Broker, Client, SILENCE};

use crate::v311::fixture::{V, durable, durable_manual};

/// Without CleanSession the broker creates a session [MQTT-3.1.2-4], which outlives the connection [MQTT-4.1.0-1] and
/// keeps the client's subscriptions.
#[test]
fn subscriptions_survive_every_kind_of_disconnect() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "keep-sender");
    let mut client = durable(broker.addr(), "keep");
    assert!(!client.session_present());
    assert_eq!(client.subscribe_with(&[("keep/1/+", 1), ("keep/2", 0)], &[]), [1, 0]);
    for round in 0..3 {
        match round {
            0 => client.disconnect(),
            1 => client.abort(),
            _ => client.abort_rst(),
        }
        client = durable(broker.addr(), "keep");
        assert!(client.session_present(), "in round {round}");
        sender.publish("keep/1/x", "one", 2);
        sender.publish("keep/2", "two", 2);
        let got: Vec<_> = client.recv_publishes(2).into_iter().map(|m| (m.text(), m.qos)).collect();
        assert_eq!(got, [("one".to_owned(), 1), ("two".to_owned(), 0)]);
        // A reset may discard data that the broker hasn't read yet, in this case the acknowledgment.
        client.ping();
    }
    client.unsubscribe("keep/2");
    client.disconnect();
    let mut client = durable(broker.addr(), "keep");
    sender.publish("keep/2", "gone", 1);
    sender.publish("keep/1/x", "still", 1);
    assert_eq!(client.recv().text(), "still");
}

/// While a client is offline, matching QoS 1 and 2 messages are stored and wait in order [MQTT-3.1.2-5] [MQTT-4.5.0-1]
/// [MQTT-4.6.0-6].
#[test]
fn messages_are_queued_for_offline_client() {
    let broker = Broker::start();
    let mut client = durable(broker.addr(), "away");
    client.subscribe("away/t", 2);
    client.disconnect();
    let mut sender = Client::v311(broker.addr(), "away-sender");
    for n in 0..40_u8 {
        sender.publish("away/t", [n], 1 + n % 2);
        sender.publish("away/other", [n], 1);
    }
    let mut client = durable(broker.addr(), "away");
    let got: Vec<_> = client.recv_publishes(40).into_iter().map(|m| (m.payload[0], m.qos, m.dup)).collect();
    let sent: Vec<_> = (0..40_u8).map(|n| (n, 1 + n % 2, false)).collect();
    assert_eq!(got, sent);
    client.expect_no_publish(SILENCE / 4);
}

/// CleanSession discards the old session with its subscriptions and queued messages. The new session ends with its
/// connection [MQTT-3.1.2-6] [MQTT-3.1.4-3].
#[test]
fn clean_session_starts_empty_and_is_not_stored() {
    let broker = Broker::start();
    let mut sender = Client::v311(broker.addr(), "clean-sender");
    let mut client = durable(broker.addr(), "clean");
    client.subscribe("clean/t", 2);
    client.disconnect();
    sender.publish("clean/t", "waits", 1);
    let mut client = Client::v311(broker.addr(), "clean");
    assert!(!client.session_present());
    sender.publish("clean/t", "unsubscribed", 1);
    client.expect_no_publish(SILENCE / 2);
    client.subscribe("clean/t", 2);
    sender.publish("clean/t", "live", 1);
    assert_eq!(client.recv().text(), "live");
    client.disconnect();
    sender.publish("clean/t", "lost", 1);
    let mut client = durable(broker.addr(), "clean");
    assert!(!client.session_present());
    sender.publish("clean/t", "not subscribed any more", 1);
    client.expect_no_publish(SILENCE / 2);
}

/// A clean session also discards unfinished exchanges [MQTT-3.1.2-6]: an unacknowledged message isn't resent, and the
/// client's QoS 2 identifier is free again.
#[test]
fn clean_session_discards_unfinished_exchanges() {
    let broker = Broker::start();
    let mut watcher = Client::v311(broker.addr(), "unfinished-watch");
    watcher.subscribe("unfinished/up", 2);
    let mut client = durable_manual(broker.addr(), "unfinished");
    client.subscribe("unfinished/down", 1);
    client.publish("unfinished/down", "x", 1);
    client.recv();
    client.send(&publish(V, "unfinished/up", b"one").qos(2, 77).build());
    client.await_ack(Ack::Pubrec, 77);
    assert_eq!(watcher.recv().text(), "one");
    client.abort();
    let mut client = Client::v311(broker.addr(), "unfinished");
    client.expect_no_publish(SILENCE / 2);
    client.send(&publish(V, "unfinished/up", b"two").qos(2, 77).build());
    client.await_ack(Ack::Pubrec, 77);
    client.send(&pubrel(77));
    client.await_ack(Ack::Pubcomp, 77);
    assert_eq!(watcher.recv().text(), "two");
}

/// An exchange that the client has started belongs to its session [MQTT-3.1.2-4] [MQTT-4.1.0-1] [MQTT-4.4.0-1]. A
/// PUBLISH that is resent after a reconnect isn't delivered twice, and PUBREL completes the exchange.
#[test]
fn persistent_session_keeps_inbound_qos_2_state() {
    let broker = Broker::start();
    let mut watcher = Client::v311(broker.addr(), "begun-watch");
    watcher.subscribe("begun/t", 2);
    let mut client = durable(broker.addr(), "begun");
    client.send(&publish(V, "begun/t", b"once").qos(2, 5).build());
    client.await_ack(Ack::Pubrec, 5);
    client.abort();
    let mut client = durable(broker.addr(), "begun");
    client.send(&publish(V, "begun/t", b"once").qos(2, 5).dup().build());
    client.await_ack(Ack::Pubrec, 5);
    client.send(&pubrel(5));
    client.await_ack(Ack::Pubcomp, 5);
    client.publish("begun/t", "end", 2);
    let got: Vec<_> = watcher.recv_publishes(2).iter().map(primer_harness::Publish::text).collect();
    assert_eq!(got, ["once", "end"]);
}

/// Retained messages are not part of a session: they outlive the session in which they were published [MQTT-3.1.2-7].
#[test]
fn retained_messages_outlive_the_session() {
    let broker = Broker::start();
    for clean in [true, false] {
        let topic = format!("outlive/{clean}");
        let mut client = Client::v311_with(broker.addr(), "outlive", |c| c.clean(clean));
        client.publish_retained(&topic, "kept", 1);
        client.disconnect();
        Client::v311(broker.addr(), "outlive").disconnect();
        let mut late = Client::v311(broker.addr(), "outlive-late");
        late.subscribe(&topic, 1);
        assert_eq!(late.recv().text(), "kept");
    }
}

/// A session lasts at least as long as its connection [MQTT-4.1.0-2]: a clean session keeps all of its state while
/// connected.
#[test]
fn clean_session_keeps_state_while_connected() {
    let broker = Broker::start();
    let mut client = Client::v311(broker.addr(), "lasts");
    client.manual_ack();
    client.subscribe("lasts/t", 2);
    for clean in [true, false, true] {
        Client::v311_with(broker.addr(), "lasts-other", |c| c.clean(clean)).disconnect();
        client.publish("lasts/t", "x", 2);
        let message = client.recv();
        client.ping();
        client.ack(&message);
    }
}
