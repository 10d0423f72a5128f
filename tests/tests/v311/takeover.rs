//! A client that reconnects before the broker has noticed that its previous connection closed.

use primer_harness::wire::{Will, connect, disconnect, publish};
use primer_harness::{Broker, Client, Raw, Version};

/// A DISCONNECT discards the will, even if the next CONNECT arrives before the broker has read it [MQTT-3.14.4-3].
#[test]
fn packets_sent_before_takeover_are_processed() {
    const ROUNDS: usize = 300;
    let broker = Broker::start();
    let mut reader = Client::v311(broker.addr(), "reader");
    reader.subscribe("device/#", 0);
    let will = Will::new("device/will", b"lost");
    let connect = connect(Version::V311, "device").will(will).build();
    for round in 0..ROUNDS {
        let mut device = Raw::connect(broker.addr());
        device.send(&connect);
        device.expect(&[0x20, 2, 0, 0]);
        device.send(&publish(Version::V311, "device/said", round.to_string().as_bytes()).build());
        device.send(&disconnect());
        device.abort();
    }
    let received: Vec<_> = reader.recv_publishes(ROUNDS).iter().map(|message| message.text()).collect();
    let expected: Vec<_> = (0..ROUNDS).map(|round| round.to_string()).collect();
    assert_eq!(received, expected);
    reader.expect_no_publish_before_ping();
}

/// When one client opens several connections, the last one wins, whichever the broker handles first [MQTT-3.1.4-2].
#[test]
fn last_of_concurrent_connections_wins() {
    let mut broker = Broker::start();
    for round in 0..50 {
        // Make sure that all CONNECTs have arrived before the broker reads any. Otherwise, on a busy machine, the first
        // could reach the broker after it has answered the last, and would then rightly be the newest.
        broker.pause();
        let connect = connect(Version::V311, &format!("clones{round}")).clean(false).build();
        let mut clones: Vec<_> = (0..8).map(|_| Raw::connect(broker.addr())).collect();
        for clone in &mut clones {
            clone.send(&connect);
        }
        broker.resume();
        let mut last = clones.pop().expect("a clone");
        assert_eq!(last.recv_packet().map(|connack| connack[3]), Some(0), "round {round}");
        for mut clone in clones {
            assert_eq!(
                clone.recv_packet().map(|connack| connack[3]),
                Some(0),
                "round {round}: the client must be accepted before it is disconnected"
            );
            clone.expect_closed();
        }
        last.expect_alive();
    }
}
