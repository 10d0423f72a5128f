//! Messages that a remote or an outbox rejects.

use std::collections::BTreeMap;

use primer_broker::Options;
use primer_harness::wire::prop;
use serde_json::json;
use tokio::time::sleep;

use super::{
    SECOND, Site,
    outages::edge,
    remote::{Reaction, Remote},
    repetitions, simulate, within,
};

#[test]
#[ignore = "slow"]
fn undeliverable_messages_are_dead_lettered_without_blocking() {
    simulate(10, async |network| {
        let remote = Remote::start(network, "far");
        remote.script().limits = vec![prop::maximum_packet_size(200), prop::receive_maximum(10)];
        remote.react(|message| match &*message.topic {
            "a/denied" => Reaction::Refuse(0x87),
            "a/poison" => Reaction::HangUp,
            _ => Reaction::Accept,
        });
        let edge = edge(network, &json!({"in": [{"topic": "denied"}]}));
        let mut sensor = edge.device(&[]).await;
        let large = "x".repeat(200);
        for (at, (topic, payload)) in (0..).zip([("a/denied", ""), ("a/large", &large), ("a/poison", "")]) {
            edge.publish("a/1", at * 25..at * 25 + 25, 1).await;
            sensor.publish(topic, payload, 1, false).await;
        }
        edge.publish("a/1", 75..100, 1).await;
        edge.await_drained(60).await;
        assert!(repetitions(&remote.numbers("a/1"), 100) <= 30);
        within(10, "the next connection", async || !edge.status().await.problems.is_empty()).await;
        let status = edge.status().await;
        let reasons = ["hang_up", "not_authorized", "too_large"].map(|reason| (reason.to_owned(), 1));
        assert_eq!((status.counters.refused, status.lanes[0].dead_letters), (BTreeMap::from(reasons), 3));
        assert!(status.problems[0].contains("rejected the subscription to \"denied\""), "{:?}", status.problems);
    });
}

#[test]
#[ignore = "slow"]
fn quota_exceeded_pauses_only_affected_lane() {
    simulate(3, async |network| {
        let remote = Remote::start(network, "far");
        remote.react(|message| if message.topic == "a/1" { Reaction::Refuse(0x97) } else { Reaction::Accept });
        let edge = edge(network, &json!({"out": [{"topic": "a/#"}, {"topic": "alarm", "lane": "alarms"}]}));
        edge.publish("a/1", 0..100, 1).await;
        sleep(600 * SECOND).await;
        edge.publish("alarm", 0..5, 1).await;
        within(1, "the other lane", async || remote.numbers("alarm").len() == 5).await;
        assert!(
            (100..140).contains(&edge.status().await.counters.refused["quota_exceeded"]),
            "the retry delay must grow"
        );
        remote.react(|_| Reaction::Accept);
        edge.await_drained(32).await;
        assert_eq!((repetitions(&remote.numbers("a/1"), 100), network.dials("far")), (0, 1));
    });
}

#[test]
#[ignore = "slow"]
fn disconnect_on_every_message_loses_nothing() {
    simulate(1, async |network| {
        let remote = Remote::start(network, "far");
        let edge = edge(network, &json!({}));
        remote.react(|_| Reaction::HangUp);
        edge.publish("a/1", 0..100, 1).await;
        sleep(3_600 * SECOND).await;
        remote.react(|_| Reaction::Accept);
        edge.await_drained(100).await;
        assert_eq!((remote.numbers("a/1").len(), edge.status().await.lanes[0].dead_letters), (100, 0));
        assert!(network.dials("far") < 200, "{} dials", network.dials("far"));
    });
}

#[test]
fn full_lane_drops_oldest_or_rejects_publish() {
    simulate(1, async |network| {
        let out = json!([{"topic": "a/#"}, {"topic": "order", "lane": "orders", "overflow": "reject"}]);
        let edge = edge(network, &json!({"out": out, "max_messages": 10}));
        edge.publish("a/1", 0..100, 1).await;
        edge.publish("order", 0..10, 1).await;
        assert_eq!(edge.device(&[]).await.publish("order", "10", 1, false).await, 0x97);
        let remote = Remote::start(network, "far");
        edge.await_drained(5).await;
        let kept = remote.numbers("a/1");
        let lanes = edge.status().await.lanes;
        assert!(kept.len() >= 8 && kept.iter().copied().eq(100 - kept.len() as u32..100), "{kept:?}");
        assert_eq!([lanes[0].dropped, lanes[1].dropped], [1, 100 - kept.len() as u64]);
        assert_eq!(repetitions(&remote.numbers("order"), 10), 0);
    });
}

#[test]
fn aws_hostname_applies_aws_limits() {
    simulate(1, async |network| {
        let host = "a1b2-ats.iot.eu-west-1.amazonaws.com";
        let remote = Remote::start(network, host);
        let keys = json!({"address": format!("mqtts://{host}"), "keep_alive": 5, "out": [{"topic": "a/#", "qos": 2}]});
        let edge = edge(network, &keys);
        edge.publish("a/2/3/4/5/6/7/8/9", 0..1, 2).await;
        edge.publish("a/1", 0..450, 2).await;
        sleep(2 * SECOND).await;
        assert!((150..=200).contains(&remote.numbers("a/1").len()), "the rate must be about 90 per second");
        edge.await_drained(5).await;
        assert_eq!(edge.status().await.lanes[0].dead_letters, 1);
        let script = remote.script();
        assert!(script.connects[0].keep_alive == 30 && script.accepted.iter().all(|message| message.qos == 1));
    });
}

#[test]
#[ignore = "slow"]
fn slow_link_carries_large_messages_and_skips_oversized() {
    for version in ["5.0", "3.1.1"] {
        simulate(1, async |network| {
            let far = Site::start(network, "far", json!({}));
            let out = json!([{"topic": "a/#"}]);
            let inward = json!([{"topic": "b/#"}]);
            let up = json!({"address": "mqtt://far", "version": version, "out": out, "in": inward});
            let mut options = Options::default();
            options.protocol.packet_bytes_max = 3_000_000;
            let edge = Site::start_with(network, "edge", json!({"up": up}), options);
            let mut here = edge.device(&["b/#"]).await;
            let mut there = far.device(&["a/#"]).await;
            edge.await_connected().await;
            network.slow_down(8_000);
            for len in [2_900_000, 3_100_000, 1] {
                there.publish("b/1", &"x".repeat(len), 1, false).await;
            }
            for len in [1, 2_900_000] {
                here.publish("a/1", &"x".repeat(len), 1, false).await;
            }
            sleep(800 * SECOND).await;
            let lens = [here, there]
                .map(|device| device.messages().iter().map(|message| message.payload.len()).collect::<Vec<_>>());
            assert_eq!((lens, network.dials("far")), ([vec![2_900_000, 1], vec![1, 2_900_000]], 1));
            assert_eq!(edge.status().await.counters.refused_here["too_large"], 1);
        });
    }
}
