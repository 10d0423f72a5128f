//! Bridge flag in the protocol level (0x83, 0x84). Bridges of mosquitto set it, although no specification defines it.

use primer_harness::wire::Will;
use primer_harness::{Broker, Client, Launch, Version};

use crate::v311::fixture::broker;

const MARKED: [Version; 2] = [Version::V31, Version::V311];

/// A bridge for `#` in both directions got back the messages that it had published, so that local subscribers had each
/// message twice. Messages to the bridge had lost their retain flag.
#[test]
fn a_bridge_does_not_get_its_own_messages_and_sees_which_are_retained() {
    let broker = broker();
    for version in MARKED {
        let topic = |name: &str| format!("bridge/{}/{name}", version.level());
        let mut other = Client::v311(broker.addr(), "bridge-other");
        let mut bridge = Client::connect_with(broker.addr(), version, "bridge", |c| c.bridge());
        bridge.subscribe(&topic("#"), 1);
        for qos in 0..=2 {
            bridge.publish(&topic("own"), "brought", qos);
        }
        other.publish_retained(&topic("kept"), "on", 1);
        let got = bridge.recv();
        assert_eq!((got.topic, got.retain), (topic("kept"), true), "{version:?}");
        // As with mosquitto, a new subscription gets all retained messages, including the bridge's own.
        bridge.publish_retained(&topic("own-kept"), "on", 1);
        bridge.subscribe(&topic("#"), 1);
        let got: Vec<String> = bridge.recv_publishes(2).into_iter().map(|message| message.topic).collect();
        assert_eq!(got, [topic("kept"), topic("own-kept")]);

        let mut plain = Client::connect_with(broker.addr(), version, "bridge-none", |c| c);
        plain.subscribe(&topic("plain"), 1);
        plain.publish(&topic("plain"), "own", 1);
        assert_eq!(plain.recv().text(), "own", "without the mark nothing is held back");
    }
}

/// A subscription restored after a restart still belongs to a bridge, before the bridge subscribes again.
#[test]
fn the_subscription_of_a_bridge_stays_one_over_a_restart() {
    let mut broker = Launch::new().args(&["--data", "data"]).start();
    let connect = |broker: &Broker| {
        Client::v311_with(broker.addr(), "lasting", |c| c.bridge().clean(false).will(Will::new("will", b"gone").qos(1)))
    };
    connect(&broker).subscribe("#", 1);
    broker.restart();
    let mut other = Client::v311(broker.addr(), "other");
    other.publish_retained("kept", "on", 1);
    let mut bridge = connect(&broker);
    assert!(bridge.session_present());
    bridge.publish("own", "brought", 1);
    let got = bridge.recv();
    assert_eq!((&*got.topic, got.retain), ("kept", true));
    bridge.expect_no_publish_before_ping();

    // The will of a bridge is its own message, too.
    other.subscribe("will", 1);
    bridge.abort();
    assert_eq!(other.recv().text(), "gone");
    connect(&broker).expect_no_publish_before_ping();
}
