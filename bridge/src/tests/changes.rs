//! Retained messages across outages, and definitions that change under load.

use std::collections::BTreeMap;

use serde_json::json;
use tokio::time::sleep;

use super::{SECOND, Site, define, network::Cable, outages::edge, remote::Remote, repetitions, simulate};

pub(super) async fn retained(site: &Site) -> BTreeMap<String, String> {
    let reader = site.device(&["a/#"]).await;
    sleep(SECOND).await;
    reader.messages().iter().map(|message| (message.topic.clone(), message.text())).collect()
}

#[test]
#[ignore = "slow"]
fn retained_messages_converge_without_resends_on_reconnect() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = Site::start(network, "edge", json!({}));
        let mut writers = [edge.device(&[]).await, far.device(&[]).await];
        for number in 0..10_000 {
            writers[number % 2].publish(&format!("a/{number}"), "first", 1, true).await;
        }
        let all = json!([{"topic": "a/#"}]);
        let up = json!({"address": "mqtt://far", "retry": ["100ms"], "out": all, "in": all});
        define(&edge.bridges, json!({"up": up}));
        sleep(30 * SECOND).await;
        let before = edge.status().await.counters;
        assert_eq!((before.sent, before.received), (5_000, 10_000));
        for round in 0..100 {
            network.set("far", Cable::Down);
            for (side, writer) in writers.iter_mut().enumerate() {
                let topic = format!("a/{}", 2 * network.below(50) + side as u64);
                writer.publish(&topic, &if round % 3 == 0 { String::new() } else { round.to_string() }, 1, true).await;
            }
            network.set("far", Cable::Up);
            sleep(SECOND).await;
        }
        let after = edge.status().await.counters;
        assert_eq!((after.connects, after.sent - before.sent, after.received - before.received), (101, 100, 100));
        let here = retained(&edge).await;
        assert!((9_900..10_000).contains(&here.len()) && here == retained(&far).await);
    });
}

#[test]
#[ignore = "slow"]
fn interrupted_retained_replay_loses_nothing() {
    for version in ["5.0", "3.1.1"] {
        simulate(2, async |network| {
            let far = Site::start(network, "far", json!({}));
            let mut writer = far.device(&[]).await;
            for number in 0..2_000 {
                writer.publish(&format!("a/{number}"), "first", 1, true).await;
            }
            let edge = edge(network, &json!({"version": version, "receive_maximum": 10, "in": [{"topic": "a/#"}]}));
            while edge.status().await.counters.received == 0 {
                sleep(SECOND / 1_000).await;
            }
            network.set("far", [Cable::Down, Cable::Silent][network.below(2) as usize]);
            sleep(10 * SECOND).await;
            assert!(retained(&edge).await.len() < 2_000);
            network.set("far", Cable::Up);
            sleep(150 * SECOND).await;
            assert_eq!(retained(&edge).await.len(), 2_000);
        });
    }
}

#[test]
#[ignore = "slow"]
fn conflicting_retained_changes_converge_after_outage() {
    for version in ["5.0", "3.1.1"] {
        simulate(10, async |network| {
            let far = Site::start(network, "far", json!({}));
            let edge = edge(network, &json!({"version": version, "retry": ["100ms"], "in": [{"topic": "a/#"}]}));
            let mut writers = [edge.device(&[]).await, far.device(&[]).await];
            edge.await_connected().await;
            for round in 0..10 {
                network.set("far", Cable::Down);
                for change in 0..8 {
                    let value = if network.below(4) == 0 { String::new() } else { format!("{round}.{change}") };
                    let topic = format!("a/{}", network.below(4));
                    writers[network.below(2) as usize].publish(&topic, &value, 1, true).await;
                }
                network.set("far", Cable::Up);
                sleep(2 * SECOND).await;
                assert_eq!(retained(&edge).await, retained(&far).await, "{version}, round {round}");
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn reconfiguring_under_load_loses_nothing() {
    simulate(5, async |network| {
        let remotes = [Remote::start(network, "far"), Remote::start(network, "new")];
        let mut up = json!({"address": "mqtt://far", "out": [{"topic": "a/#"}], "in": [{"topic": "old/#"}]});
        let edge = Site::start(network, "edge", json!({"up": up}));
        let changes = [
            ("in", json!([{"topic": "new/#"}]), 1),
            ("out", json!([{"topic": "b/#"}, {"topic": "a/#"}]), 1),
            ("password", json!("second"), 2),
            ("address", json!("mqtt://new"), 2),
        ];
        for (at, (key, value, connects)) in (0..).zip(changes) {
            edge.await_connected().await;
            edge.publish("a/1", at * 200..at * 200 + 100, 1).await;
            network.pause(20).await;
            up[key] = value;
            define(&edge.bridges, json!({"up": up}));
            edge.publish("a/1", at * 200 + 100..at * 200 + 200, 1).await;
            edge.await_drained(5).await;
            let script = remotes[0].script();
            assert!(script.connects.len() == connects && script.filters.iter().eq(["new/#"]), "{key}");
        }
        assert_eq!(remotes[1].script().connects[0].password.as_deref(), Some(&b"second"[..]));
        assert_eq!(repetitions(&remotes.each_ref().map(|remote| remote.numbers("a/1")).concat(), 800), 0);
        define(&edge.bridges, json!({"up": null}));
        sleep(5 * SECOND).await;
        assert!(remotes[1].script().filters.is_empty() && edge.broker.node().find_queue("bridge/up").is_none());
    });
}

#[test]
#[ignore = "slow"]
fn parallel_connections_preserve_per_topic_order() {
    simulate(3, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = edge(network, &json!({"connections": 3, "rate": 100}));
        let reader = far.device(&["a/#"]).await;
        let mut sensor = edge.device(&[]).await;
        edge.await_connected().await;
        for number in 0..1_500 {
            sensor.publish(&format!("a/{}", number % 30), &(number / 30).to_string(), 1, false).await;
        }
        sleep(2 * SECOND).await;
        network.set("far", Cable::Up);
        edge.await_drained(12).await;
        sleep(SECOND).await;
        (0..30).for_each(|topic| assert_eq!(repetitions(&reader.numbers(&format!("a/{topic}")), 50), 0));
    });
}

#[test]
fn backlog_keeps_mapping_and_order_after_redefinition() {
    simulate(1, async |network| {
        let mut up = json!({"address": "mqtt://far", "out": [{"topic": "a/#", "to": "site/#"}]});
        let edge = Site::start(network, "edge", json!({"up": up}));
        edge.publish("a/1", 0..200, 1).await;
        for (key, value) in [("out", json!([{"topic": "b/#"}])), ("connections", json!(4))] {
            up[key] = value;
            define(&edge.bridges, json!({"up": up}));
        }
        let far = Site::start(network, "far", json!({}));
        let reader = far.device(&["site/#"]).await;
        edge.await_drained(30).await;
        assert_eq!(repetitions(&reader.numbers("site/1"), 200), 0);
    });
}

#[test]
fn reenabled_bridge_syncs_changed_retained_messages() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = Site::start(network, "edge", json!({}));
        for (enabled, value) in [(true, "old"), (false, "new"), (true, "")] {
            let up = json!({"address": "mqtt://far", "enabled": enabled, "out": [{"topic": "a/#"}]});
            define(&edge.bridges, json!({"up": up}));
            edge.device(&[]).await.publish(if value.is_empty() { "a/2" } else { "a/1" }, value, 1, true).await;
            sleep(5 * SECOND).await;
        }
        assert_eq!(retained(&far).await["a/1"], "new");
    });
}
