//! Redelivery when a client resumes its session (4.4).

use primer_harness::wire::Ack;
use primer_harness::{Broker, Client, Publish, SILENCE};

use crate::v311::fixture::{durable, durable_manual};

fn identifying_fields(messages: &[Publish]) -> Vec<(Option<u16>, u8, String)> {
    messages.iter().map(|m| (m.pid, m.qos, m.text())).collect()
}

/// Unacknowledged PUBLISH packets are resent with their original identifiers [MQTT-4.4.0-1] [MQTT-2.3.1-4], with DUP
/// set [MQTT-3.3.1-1], in order [MQTT-4.6.0-1] and ahead of new ones, on every connection until they are acknowledged.
#[test]
fn unacked_publishes_are_resent_in_order() {
    let broker = Broker::start();
    let mut subscriber = durable_manual(broker.addr(), "again");
    subscriber.subscribe("again/t", 2);
    let mut sender = Client::v311(broker.addr(), "again-pub");
    for n in 0..8_u8 {
        sender.publish("again/t", n.to_string(), 1 + n % 2);
    }
    let first = subscriber.recv_publishes(8);
    assert!(first.iter().all(|message| !message.dup), "{first:?}");
    subscriber.ack(&first[2]);
    subscriber.ack(&first[5]);
    subscriber.ping();
    let unacked: Vec<Publish> = [0, 1, 3, 4, 6, 7].map(|n: usize| first[n].clone()).into();
    for _ in 0..2 {
        subscriber.abort();
        sender.ping();
        subscriber = durable_manual(broker.addr(), "again");
        assert!(subscriber.session_present());
        let again = subscriber.recv_publishes(6);
        assert!(again.iter().all(|message| message.dup), "{again:?}");
        assert_eq!(identifying_fields(&again), identifying_fields(&unacked));
        subscriber.expect_no_publish_before_ping();
    }
    subscriber.disconnect();
    sender.publish("again/t", "new", 1);
    let mut subscriber = durable(broker.addr(), "again");
    let all = subscriber.recv_publishes(7);
    assert_eq!(identifying_fields(&all[..6]), identifying_fields(&unacked));
    assert_eq!((all[6].text().as_str(), all[6].dup), ("new", false));
    assert!(unacked.iter().all(|old| old.pid != all[6].pid), "reused a packet ID that was still in use");
}

/// PUBRELs are resent too [MQTT-4.4.0-1], except for completed exchanges.
#[test]
fn unanswered_pubrels_are_resent() {
    let broker = Broker::start();
    let mut subscriber = durable_manual(broker.addr(), "pubrel");
    subscriber.subscribe("pubrel/t", 2);
    let mut sender = Client::v311(broker.addr(), "pubrel-pub");
    for payload in ["done", "released", "unreceived"] {
        sender.publish("pubrel/t", payload, 2);
    }
    let messages = subscriber.recv_publishes(3);
    subscriber.ack(&messages[0]);
    let pid = messages[1].pid.unwrap_or(0);
    subscriber.send_ack(Ack::Pubrec, pid);
    subscriber.await_ack(Ack::Pubrel, pid);
    subscriber.abort_rst();
    let mut subscriber = durable_manual(broker.addr(), "pubrel");
    subscriber.await_ack(Ack::Pubrel, pid);
    let again = subscriber.recv();
    assert_eq!((again.text().as_str(), again.dup), ("unreceived", true));
    subscriber.expect_no_publish(SILENCE / 4);
    assert_eq!(subscriber.recv_other(SILENCE / 20), None);
}

/// Packets are resent only when the session is resumed, never on the same connection [MQTT-4.4.0-1].
#[test]
fn nothing_is_resent_on_same_connection() {
    let broker = Broker::start();
    let mut subscriber = Client::v311(broker.addr(), "same");
    subscriber.manual_ack();
    subscriber.subscribe("same/t", 2);
    subscriber.publish("same/t", "x", 1);
    subscriber.publish("same/t", "y", 2);
    subscriber.recv_publishes(2);
    subscriber.expect_no_publish(SILENCE * 3);
}

/// Messages beyond the window wait, and arrive over the next connection in order, after the unacknowledged ones
/// [MQTT-4.6.0-1] [MQTT-4.6.0-6].
#[test]
fn redeliveries_precede_unsent_messages() {
    let broker = Broker::with_args(&["--set", "mqtt.max_inflight=5"]);
    let mut subscriber = durable_manual(broker.addr(), "window");
    subscriber.subscribe("window/t", 1);
    let mut sender = Client::v311(broker.addr(), "window-pub");
    for n in 0..20_u8 {
        sender.publish("window/t", [n], 1);
    }
    let first: Vec<u8> = subscriber.recv_publishes(5).iter().map(|m| m.payload[0]).collect();
    assert_eq!(first, [0, 1, 2, 3, 4]);
    subscriber.expect_no_publish(SILENCE / 2);
    subscriber.abort();
    let mut subscriber = durable(broker.addr(), "window");
    let all: Vec<(u8, bool)> = subscriber.recv_publishes(20).iter().map(|m| (m.payload[0], m.dup)).collect();
    assert_eq!(all, (0..20_u8).map(|n| (n, n < 5)).collect::<Vec<_>>());
}
