//! Quirky remotes and applications, and metered uplinks.

use primer_harness::wire::{self, Version};
use serde_json::json;
use tokio::time::sleep;

use super::{SECOND, Site, network::Network, outages::edge, remote::Remote, repetitions, simulate};

#[test]
fn unanswered_v5_connect_falls_back_to_v311() {
    simulate(1, async |network| {
        let far = Remote::start(network, "far");
        far.script().ignores_v5 = true;
        let edge = edge(network, &json!({}));
        edge.publish("a/1", 0..10, 1).await;
        edge.await_drained(30).await;
        assert_eq!(edge.status().await.version.as_deref(), Some("3.1.1"));
    });
}

/// Regression: the remote disconnected before acknowledging any message, on every connection, forever.
#[test]
#[ignore = "nightly"]
fn filter_causing_disconnect_blocks_nothing_else() {
    for version in ["5.0", "3.1.1"] {
        simulate(5, async |network| {
            let far = Remote::start(network, "far");
            let filters = json!([{"topic": "do/#"}, {"topic": "forbidden"}, {"topic": "set/#"}]);
            let edge = edge(network, &json!({"version": version, "in": filters}));
            edge.publish("a/1", 0..100, 1).await;
            edge.await_drained(15).await;
            // The filter is retried after ten minutes.
            sleep(1_500 * SECOND).await;
            edge.await_connected().await;
            edge.publish("a/1", 100..200, 1).await;
            edge.await_drained(5).await;
            assert_eq!(repetitions(&far.numbers("a/1"), 200), 0);
            assert!(far.script().filters.iter().eq(["do/#", "set/#"]) && far.script().connects.len() < 10);
            let problems = edge.status().await.problems;
            assert_eq!(
                problems,
                ["remote closes the connection when subscribing to \"forbidden\" (hint: check its policy)"]
            );
        });
    }
}

/// Regression: Node-RED copies the user properties of `switch/1` to `lamp/1/set`, and the command was mistaken for a
/// loop.
#[test]
fn copied_mark_is_not_treated_as_loop() {
    simulate(2, async |network| {
        let far = Site::start(network, "far", json!({}));
        let out = json!([{"topic": "switch/#"}]);
        let edge = edge(network, &json!({"out": out, "in": [{"topic": "lamp/#"}]}));
        let lamp = edge.device(&["lamp/#"]).await;
        let mut flow = far.device(&["switch/#"]).await;
        edge.await_connected().await;
        edge.publish("switch/1", 0..10, 1).await;
        sleep(SECOND).await;
        for heard in flow.messages() {
            assert!(!heard.props.is_empty(), "the message must carry a mark to copy");
            let command = wire::publish(Version::V5, "lamp/1/set", &heard.payload).qos(1, 1);
            flow.send(command.props(&heard.props)).await;
        }
        sleep(SECOND).await;
        assert_eq!(repetitions(&lamp.numbers("lamp/1/set"), 10), 0);
    });
}

/// Returns the average uplink bytes and payload bytes per message in a backlog.
async fn bytes_per_message(network: &Network, start_far: impl FnOnce()) -> (usize, usize) {
    const COUNT: usize = 2_000;
    let edge = edge(network, &json!({"retry": ["100ms"]}));
    let mut sensor = edge.device(&[]).await;
    let mut payload_bytes = 0;
    for number in 0..COUNT {
        let celsius = 20.0 + network.below(500) as f64 / 100.0;
        let payload =
            json!({"time": 1_795_896_900_000 + number as u64 * 1_000, "celsius": celsius, "state": "running"});
        payload_bytes += payload.to_string().len();
        sensor.publish(&format!("a/hall-1/machine-{}/status", number % 5), &payload.to_string(), 1, false).await;
    }
    start_far();
    edge.await_drained(60).await;
    (network.bytes_sent() / COUNT, payload_bytes / COUNT)
}

#[test]
#[ignore = "slow"]
fn uplink_has_minimal_overhead_and_compresses_for_primer() {
    let topic_bytes = "a/hall-1/machine-1/status".len();
    simulate(1, async |network| {
        let (bytes, payload_bytes) = bytes_per_message(network, || drop(Remote::start(network, "far"))).await;
        // The overhead is the fixed header, length fields and packet ID of an MQTT 5.0 PUBLISH. This remote doesn't
        // support topic aliases.
        assert!(bytes <= payload_bytes + topic_bytes + 8, "{bytes} bytes sent for {payload_bytes} payload bytes");
    });
    simulate(1, async |network| {
        let mut far = None;
        let (bytes, payload_bytes) =
            bytes_per_message(network, || far = Some(Site::start(network, "far", json!({})))).await;
        assert!(bytes <= (payload_bytes + topic_bytes) / 3, "{bytes} bytes sent for {payload_bytes} payload bytes");
    });
}

#[test]
fn settings_control_marks_and_state_sent_to_foreign_broker() {
    for (keys, has_mark, has_state) in [
        (json!({"notify": "up"}), false, true),
        (json!({"notify": "up", "notify_remote": false, "loop_detection": true}), true, false),
    ] {
        simulate(1, async |network| {
            let far = Remote::start(network, "far");
            let edge = edge(network, &keys);
            edge.publish("a/1", 0..1, 1).await;
            edge.await_drained(5).await;
            assert_eq!(far.numbers("up") == [1], has_state);
            assert_eq!(far.script().accepted.iter().any(|message| !message.props.is_empty()), has_mark);
        });
    }
}
