//! The bridge flag in the protocol level (0x83, 0x84). mosquitto bridges set it, although no specification defines it.

use primer_harness::wire::Will;
use primer_harness::{Broker, Client, Launch, Version};

const BRIDGE_VERSIONS: [Version; 2] = [Version::V31, Version::V311];

/// Regression: a bidirectional bridge for `#` received its own messages back, so local subscribers got each message
/// twice. Messages sent to the bridge also lost their retain flag.
#[test]
fn bridge_flag_implies_no_local_and_retain_as_published() {
    let broker = Broker::start();
    for version in BRIDGE_VERSIONS {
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
        // As in mosquitto, a new subscription receives all retained messages, including the bridge's own.
        bridge.publish_retained(&topic("own-kept"), "on", 1);
        bridge.subscribe(&topic("#"), 1);
        let got: Vec<String> = bridge.recv_publishes(2).into_iter().map(|message| message.topic).collect();
        assert_eq!(got, [topic("kept"), topic("own-kept")]);

        let mut plain = Client::connect_with(broker.addr(), version, "bridge-none", |c| c);
        plain.subscribe(&topic("plain"), 1);
        plain.publish(&topic("plain"), "own", 1);
        assert_eq!(plain.recv().text(), "own", "without the bridge flag, a client must receive its own messages");
    }
}

/// A subscription restored after a restart keeps its bridge semantics, even before the bridge subscribes again.
#[test]
fn bridge_subscription_options_survive_restart() {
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

    // A bridge's will also counts as its own message.
    other.subscribe("will", 1);
    bridge.abort();
    assert_eq!(other.recv().text(), "gone");
    connect(&broker).expect_no_publish_before_ping();
}
