//! Links that are down, silent or interrupted.

use primer_harness::wire::{self, Version, prop};
use serde_json::{Value, json};
use tokio::time::{Instant, advance, sleep};

use super::{
    SECOND, Site,
    network::{Cable, Network},
    remote::{Reaction, Remote},
    repetitions, replay, simulate, within,
};
use crate::status::Phase;

/// Starts a broker whose bridge sends `a/#` to the host `far`. `keys` adds or overrides settings.
pub(super) fn edge(network: &Network, keys: &Value) -> Site {
    let mut definition = json!({"address": "mqtt://far", "client_id": "edge", "out": [{"topic": "a/#"}]});
    keys.as_object().unwrap().iter().for_each(|(key, value)| definition[key] = value.clone());
    Site::start(network, "edge", json!({"up": definition}))
}

#[test]
#[ignore = "nightly"]
fn three_day_outage_causes_no_loss_or_duplicates() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = edge(network, &json!({"out": [{"topic": "a/#"}, {"topic": "brief", "ttl": "1h"}]}));
        let reader = far.device(&["#"]).await;
        network.set("far", Cable::Down);
        edge.publish("brief", 0..10, 1).await;
        let mut sensor = edge.device(&[]).await;
        for minute in 0..3 * 24 * 60 {
            sensor.publish("a/1", &minute.to_string(), 1, false).await;
            advance(60 * SECOND).await;
        }
        let status = edge.status().await;
        assert_eq!((status.is_connected, status.backlog, status.lanes[0].expired), (false, 4_320, 10));
        network.set("far", Cable::Up);
        edge.await_drained(65).await;
        sleep(SECOND).await;
        assert_eq!((repetitions(&reader.numbers("a/1"), 4_320), reader.count()), (0, 4_320));
    });
}

/// Publishes 600 numbers at each site while the cable to `far` breaks at random. Returns the number of breaks.
async fn publish_with_outages(network: &Network, sites: &[(&Site, &str)], qos: u8) -> usize {
    let mut breaks = 0;
    let mut devices = Vec::new();
    for (site, topic) in sites {
        devices.push((site.device(&[]).await, topic));
    }
    for number in 0..600 {
        for (device, topic) in &mut devices {
            device.publish(topic, &number.to_string(), qos, false).await;
        }
        if number % 10 == 0 {
            network.pause(40).await;
            if network.below(4) == 0 {
                breaks += 1;
                network.set("far", [Cable::Down, Cable::Down, Cable::Silent][network.below(3) as usize]);
                network.pause(300).await;
                network.set("far", Cable::Up);
                network.pause(3_000).await;
            }
        }
    }
    breaks
}

fn short_timeout_settings(version: &str, qos: u8) -> Value {
    json!({
        "version": version, "receive_maximum": 20, "ack_timeout": "1s", "keep_alive": "2s", "retry": ["100ms", "1s"],
        "out": [{"topic": "a/#", "qos": qos}], "in": [{"topic": "b/#", "qos": qos}],
    })
}

/// Sends messages both ways between two Primer brokers over a flapping link. Returns everything that a replay must
/// reproduce.
async fn exchange(network: &Network, version: &str, qos: u8) -> ([Vec<u32>; 2], usize, u64) {
    let far = Site::start(network, "far", json!({}));
    let edge = edge(network, &short_timeout_settings(version, qos));
    let readers = [(far.device(&["a/#"]).await, "a/1"), (edge.device(&["b/#"]).await, "b/1")];
    edge.await_connected().await;
    let breaks = publish_with_outages(network, &[(&edge, "a/1"), (&far, "b/1")], qos).await;
    for (reader, topic) in &readers {
        within(60, topic, async || reader.numbers(topic).contains(&599)).await;
    }
    edge.await_drained(10).await;
    let arrived = readers.map(|(reader, topic)| reader.numbers(topic));
    let is_exact = qos == 2 || version == "5.0"; // marks make QoS 1 exact between Primers
    assert!(repetitions(&arrived[0], 600) <= if is_exact { 0 } else { 20 * breaks }, "{version} at QoS {qos}");
    assert!(repetitions(&arrived[1], 600) <= if is_exact { 0 } else { 100 * breaks }, "{version} at QoS {qos}");
    (arrived, network.dials("far"), edge.status().await.counters.again)
}

#[test]
#[ignore = "nightly"]
fn flapping_link_loses_nothing_in_either_direction() {
    for (version, qos) in [("5.0", 1), ("5.0", 2), ("3.1.1", 1), ("3.1.1", 2)] {
        let all = simulate(5, async |network| exchange(network, version, qos).await);
        assert!(all.iter().any(|(_, _, again)| *again > 0), "no outage interrupted a message in flight");
    }
}

#[test]
#[ignore = "slow"]
fn simulation_is_deterministic_per_seed() {
    let run = |seed| replay(seed, &async |network| exchange(network, "3.1.1", 1).await);
    let first = run(7);
    assert_eq!(first, run(7));
    assert_ne!(first, run(8));
}

#[test]
#[ignore = "slow"]
fn qos2_stays_exactly_once_across_drops_and_id_wraparound() {
    for version in ["5.0", "3.1.1"] {
        simulate(8, async |network| {
            let remote = Remote::start(network, "far");
            let edge = edge(network, &short_timeout_settings(version, 2));
            publish_with_outages(network, &[(&edge, "a/1")], 2).await;
            edge.await_drained(60).await;
            assert_eq!(repetitions(&remote.numbers("a/1"), 600), 0);
        });
    }
}

#[test]
fn unresponsive_link_reconnects_after_ack_timeout() {
    for answers_pings in [false, true] {
        simulate(3, async |network| {
            let remote = Remote::start(network, "far");
            let edge = edge(network, &json!({"keep_alive": 5}));
            edge.await_connected().await;
            if answers_pings {
                remote.react(|_| Reaction::Discard);
            } else {
                network.set("far", Cable::Silent);
            }
            edge.publish("a/1", 0..50, 1).await;
            sleep(29 * SECOND).await;
            assert_eq!(network.dials("far"), 1);
            network.set("far", if answers_pings { Cable::Silent } else { Cable::Up });
            network.set("far", Cable::Up);
            remote.react(|_| Reaction::AcknowledgeTwice);
            edge.await_drained(3).await;
            assert_eq!(repetitions(&remote.numbers("a/1"), 50), 0);
        });
    }
}

#[test]
#[ignore = "slow"]
fn throttling_remote_eventually_receives_all_messages() {
    for rate in [Some(90), None] {
        simulate(2, async |network| {
            let remote = Remote::start(network, "far");
            let mut second = std::collections::VecDeque::new();
            remote.react(move |_| {
                second.retain(|at: &Instant| at.elapsed() < SECOND);
                let has_capacity = second.len() < 100;
                second.extend(has_capacity.then(Instant::now));
                if has_capacity { Reaction::Accept } else { Reaction::Discard }
            });
            let edge = edge(network, &json!({"rate": rate}));
            edge.publish("a/1", 0..1_000, 1).await;
            edge.await_drained(if rate.is_some() { 13 } else { 400 }).await;
            assert_eq!(repetitions(&remote.numbers("a/1"), 1_000), 0);
            let counters = edge.status().await.counters;
            assert_eq!([counters.connects == 1, counters.held_s > 5.0], [rate.is_some(); 2], "{counters:?}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn fallback_is_used_until_primary_accepts_connect() {
    simulate(3, async |network| {
        let second = Remote::start(network, "second");
        let edge = edge(network, &json!({"address": ["mqtt://far", "mqtt://second"]}));
        let mut sensor = edge.device(&[]).await;
        let mut numbers = 0..;
        let mut run = async |seconds| {
            for number in numbers.by_ref().take(seconds) {
                sensor.publish("a/1", &number.to_string(), 1, false).await;
                sleep(SECOND).await;
            }
        };
        run(100).await;
        network.listen("far", std::mem::forget); // half open: accepts, and never answers
        run(200).await;
        assert!(network.dials("far") > 2 && second.script().connects.len() == 1);
        assert_eq!(second.numbers("a/1").len(), 300);
        let first = Remote::start(network, "far");
        run(100).await;
        assert_eq!(edge.status().await.address, "mqtt://far");
        assert_eq!(repetitions(&[second.numbers("a/1"), first.numbers("a/1")].concat(), 400), 0);
    });
}

#[test]
#[ignore = "slow"]
fn lazy_bridge_connects_on_count_or_age_then_idles() {
    simulate(1, async |network| {
        let remote = Remote::start(network, "far");
        let edge = edge(network, &json!({"lazy": {"messages": 10, "age": "5m", "idle": "20s"}}));
        edge.publish("a/1", 0..9, 1).await;
        sleep(200 * SECOND).await;
        assert_eq!((network.dials("far"), edge.status().await.state), (0, Phase::Idle));
        edge.publish("a/1", 9..10, 1).await;
        edge.await_drained(2).await;
        within(25, "idle", async || edge.status().await.state == Phase::Idle).await;
        edge.publish("a/1", 10..11, 1).await;
        edge.await_drained(302).await;
        assert_eq!((network.dials("far"), repetitions(&remote.numbers("a/1"), 11)), (2, 0));
    });
}

#[test]
fn high_priority_lane_drains_first_after_outage() {
    simulate(1, async |network| {
        let out = json!([
            {"topic": "a/#", "live_first": true}, {"topic": "alarm", "lane": "alarms"}, {"topic": "live", "qos": 0},
        ]);
        let edge = edge(network, &json!({"out": out, "rate": 10, "timestamp": true}));
        for (topic, count) in [("a/1", 100), ("alarm", 7), ("live", 5)] {
            edge.publish(topic, 0..count, 1).await;
        }
        let long_lived = wire::publish(Version::V5, "alarm", b"7").qos(1, 1);
        let props = [prop::message_expiry_interval(100), prop::user_property("unit", "bar")];
        edge.device(&[]).await.send(long_lived.props(&props)).await;
        sleep(20 * SECOND).await;
        let remote = Remote::start(network, "far");
        within(70, "the alarms", async || remote.numbers("alarm").len() == 8).await;
        assert!(remote.numbers("a/1").len() <= 2);
        edge.publish("live", 5..6, 1).await;
        edge.await_drained(15).await;
        assert_eq!((remote.numbers("live"), repetitions(&remote.numbers("a/1"), 100)), (vec![5], 0));
        let last = remote.script().accepted.iter().rfind(|message| message.topic == "alarm").unwrap().props.clone();
        assert!(prop::number(&last, prop::MESSAGE_EXPIRY_INTERVAL).is_some_and(|left| left <= 80), "{last:?}");
        let names: Vec<_> = prop::user_properties(&last).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["unit", "primer-time"]);
    });
}

#[test]
fn live_first_sends_new_message_before_backlog() {
    simulate(1, async |network| {
        let edge = edge(network, &json!({"live_first": true, "rate": 10}));
        edge.publish("a/old", 0..300, 1).await;
        let remote = Remote::start(network, "far");
        edge.await_connected().await;
        sleep(SECOND).await;
        edge.publish("a/new", 0..1, 1).await;
        within(6, "the present", async || remote.numbers("a/new") == [0]).await;
        edge.await_drained(40).await;
        assert_eq!(repetitions(&remote.numbers("a/old"), 300), 0);
    });
}
