//! The will (3.1.2.5 to 3.1.2.7): when it is published or discarded, and what it contains.

use std::net::SocketAddr;

use primer_harness::wire::{Will, disconnect, subscribe};
use primer_harness::{Broker, Client, SILENCE};

use crate::v311::fixture::{V, durable, unique};

/// Connects a client that subscribes to all topics under `name`.
fn watcher(addr: SocketAddr, name: &str) -> Client {
    let mut watcher = Client::v311(addr, &format!("{name}-watch"));
    watcher.subscribe(&format!("{name}/#"), 2);
    watcher
}

/// Connects a client with this will.
fn client_with_will(addr: SocketAddr, name: &str, will: Will) -> Client {
    Client::v311_with(addr, &unique(name), |c| c.will(will))
}

/// The broker stores the will of the CONNECT, and publishes it when the connection ends without a DISCONNECT
/// [MQTT-3.1.2-8]: closed by the client, reset, or closed by the broker for a violation. Its topic and message are
/// taken from the CONNECT payload [MQTT-3.1.2-9].
#[test]
fn will_is_published_on_connection_loss() {
    let broker = Broker::start();
    let mut watcher = watcher(broker.addr(), "lost");
    let binary = [0, 0xff, 0xfe, b'x'];
    let client = client_with_will(broker.addr(), "lost", Will::new("lost/closed", &binary));
    watcher.expect_no_publish(SILENCE / 4);
    client.abort();
    let message = watcher.recv();
    assert_eq!((message.topic.as_str(), &message.payload[..]), ("lost/closed", &binary[..]));
    client_with_will(broker.addr(), "lost", Will::new("lost/reset", b"")).abort_rst();
    let message = watcher.recv();
    assert_eq!((message.topic.as_str(), message.payload.len()), ("lost/reset", 0));
    let mut client = client_with_will(broker.addr(), "lost", Will::new("lost/violation", b"x"));
    client.send(&subscribe(V, 0, &[("lost/t", 0)]));
    client.expect_closed();
    assert_eq!(watcher.recv().topic, "lost/violation");
}

/// A client that is taken over hasn't sent a DISCONNECT, so its will is published [MQTT-3.1.2-8].
#[test]
fn will_is_published_on_takeover() {
    let broker = Broker::start();
    let mut watcher = watcher(broker.addr(), "pushed");
    let mut first = Client::v311_with(broker.addr(), "pushed", |c| c.will(Will::new("pushed/will", b"first")));
    let second = Client::v311_with(broker.addr(), "pushed", |c| c.will(Will::new("pushed/will", b"second")));
    first.expect_closed();
    assert_eq!(watcher.recv().text(), "first");
    second.disconnect();
    watcher.expect_no_publish(SILENCE);
}

/// The will is discarded after a DISCONNECT [MQTT-3.1.2-10] [MQTT-3.14.4-3] and once it has been published
/// [MQTT-3.1.2-10], so the client's next connection loss publishes nothing.
#[test]
fn will_is_discarded_after_disconnect_or_publication() {
    let broker = Broker::start();
    let mut watcher = watcher(broker.addr(), "forgotten");
    let with_will = |text: &str| {
        let will = Will::new("forgotten/will", text.as_bytes());
        Client::v311_with(broker.addr(), "forgotten", |c| c.clean(false).will(will))
    };
    with_will("said farewell").disconnect();
    // Only the DISCONNECT matters, not how the socket is closed afterward.
    let mut client = with_will("said farewell, then reset");
    client.send(&disconnect());
    client.abort();
    watcher.expect_no_publish(SILENCE);
    with_will("lost").abort();
    assert_eq!(watcher.recv().text(), "lost");
    durable(broker.addr(), "forgotten").abort();
    watcher.expect_no_publish(SILENCE);
}

/// Without the will flag nothing is published, however the connection ends [MQTT-3.1.2-12].
#[test]
fn nothing_is_published_without_will() {
    let broker = Broker::with_args(&["--set", "sys.interval=0"]);
    let mut watcher = Client::v311(broker.addr(), "watch");
    watcher.subscribe("#", 0);
    Client::v311(broker.addr(), "none").abort();
    Client::v311(broker.addr(), "none").abort_rst();
    Client::v311(broker.addr(), "none").disconnect();
    watcher.expect_no_publish(SILENCE);
}

/// The will is published with its QoS, and delivered with the lower of the published and the granted QoS [MQTT-3.1.2-8]
/// [MQTT-3.8.4-6].
#[test]
fn will_is_published_with_its_qos() {
    let broker = Broker::start();
    let mut watcher = watcher(broker.addr(), "will-qos");
    for qos in 0..=2 {
        client_with_will(broker.addr(), "will-qos", Will::new("will-qos/t", b"x").qos(qos)).abort();
        assert_eq!(watcher.recv().qos, qos);
    }
}

/// A will without Will Retain is an ordinary message [MQTT-3.1.2-16]: later subscribers don't receive it, and its
/// topic's retained message is unchanged. A will with Will Retain is retained [MQTT-3.1.2-17].
#[test]
fn will_is_retained_only_with_will_retain() {
    let broker = Broker::start();
    let mut watcher = watcher(broker.addr(), "will-retain");
    let publish_will = |will: Will, watcher: &mut Client| {
        Client::v311_with(broker.addr(), "will-retain-mortal", |c| c.will(will)).abort();
        let live = watcher.recv();
        // The next CONNACK is sent after the will has reached all nodes, so no later subscriber receives it live.
        Client::v311(broker.addr(), "will-retain-mortal").disconnect();
        assert!(!live.retain, "an existing subscription must get the will with RETAIN clear");
    };
    publish_will(Will::new("will-retain/a", b"ordinary"), &mut watcher);
    publish_will(Will::new("will-retain/b", b"kept").qos(1).retain(), &mut watcher);
    let mut late = Client::v311(broker.addr(), "will-retain-late");
    late.subscribe("will-retain/#", 2);
    let message = late.recv();
    assert_eq!((message.text().as_str(), message.retain, message.qos), ("kept", true, 1));
    late.expect_no_publish(SILENCE);

    publish_will(Will::new("will-retain/b", b"ordinary"), &mut watcher);
    let mut late = Client::v311(broker.addr(), "will-retain-late2");
    late.subscribe("will-retain/#", 2);
    assert_eq!(late.recv().text(), "kept");
    publish_will(Will::new("will-retain/b", b"").retain(), &mut watcher);
    let mut late = Client::v311(broker.addr(), "will-retain-late3");
    late.subscribe("will-retain/#", 2);
    late.expect_no_publish(SILENCE);
}
