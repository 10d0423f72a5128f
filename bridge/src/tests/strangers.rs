//! Remotes and programs with habits of their own, and uplinks that are paid by the megabyte.

use primer_harness::wire::{self, Version};
use serde_json::json;
use tokio::time::sleep;

use super::{SECOND, Site, network::Network, outages::edge, remote::Remote, repetitions, simulate};

#[test]
fn a_remote_that_stays_silent_on_5_0_is_tried_with_3_1_1() {
    simulate(1, async |network| {
        let far = Remote::start(network, "far");
        far.script().ignores_v5 = true;
        let edge = edge(network, &json!({}));
        edge.publish("a/1", 0..10, 1).await;
        edge.await_drained(30).await;
        assert_eq!(edge.status().await.version.as_deref(), Some("3.1.1"));
    });
}

/// Regression: the hang-up came before any message was acknowledged, on each connection, for ever.
#[test]
#[ignore = "slow"]
fn a_filter_on_which_the_remote_hangs_up_blocks_neither_the_outbox_nor_the_other_filters() {
    for version in ["5.0", "3.1.1"] {
        simulate(5, async |network| {
            let far = Remote::start(network, "far");
            let filters = json!([{"topic": "do/#"}, {"topic": "forbidden"}, {"topic": "set/#"}]);
            let edge = edge(network, &json!({"version": version, "in": filters}));
            edge.publish("a/1", 0..100, 1).await;
            edge.await_drained(15).await;
            // The filter is tried again after ten minutes.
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

/// Regression: Node-RED copies the user properties of `switch/1` to `lamp/1/set`, and the command was taken for a loop.
#[test]
fn a_mark_that_a_program_has_copied_to_another_message_drops_nothing() {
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
            assert!(!heard.props.is_empty(), "the message has a mark to copy");
            let command = wire::publish(Version::V5, "lamp/1/set", &heard.payload).qos(1, 1);
            flow.send(command.props(&heard.props)).await;
        }
        sleep(SECOND).await;
        assert_eq!(repetitions(&lamp.numbers("lamp/1/set"), 10), 0);
    });
}

/// Returns the bytes on the uplink for each message of a backlog, and the bytes of its payload.
async fn bytes_a_message(network: &Network, start_far: impl FnOnce()) -> (usize, usize) {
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
fn another_broker_gets_nothing_but_topic_and_payload_and_a_primer_gets_a_third() {
    let topic_bytes = "a/hall-1/machine-1/status".len();
    simulate(1, async |network| {
        let (bytes, payload_bytes) = bytes_a_message(network, || drop(Remote::start(network, "far"))).await;
        // The fixed header, and the lengths and the identifier of a PUBLISH in 5.0. This remote has no topic aliases.
        assert!(bytes <= payload_bytes + topic_bytes + 8, "{bytes} bytes for {payload_bytes}");
    });
    simulate(1, async |network| {
        let mut far = None;
        let (bytes, payload_bytes) =
            bytes_a_message(network, || far = Some(Site::start(network, "far", json!({})))).await;
        assert!(bytes <= (payload_bytes + topic_bytes) / 3, "{bytes} bytes for {payload_bytes}");
    });
}

#[test]
fn marks_and_the_state_go_to_another_broker_as_the_keys_say() {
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
            assert_eq!(far.script().accepted.iter().any(|one| !one.props.is_empty()), has_mark);
        });
    }
}
