//! Retained state after a reconnect, when the changes were not queued.

use std::collections::BTreeMap;

use serde_json::json;
use tokio::time::sleep;

use super::{SECOND, Site, changes::retained, network::Cable, outages::edge, simulate};

fn state(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(topic, value)| ((*topic).to_owned(), (*value).to_owned())).collect()
}

/// Regression: a retained `closed` changed to `open` during an outage, but the other side kept reporting `closed`.
#[test]
fn qos0_retained_changes_sync_both_ways_after_outage() {
    for (version, session_expiry) in [("5.0", "never"), ("3.1.1", "never"), ("5.0", "0"), ("3.1.1", "0")] {
        simulate(2, async |network| {
            let far = Site::start(network, "far", json!({}));
            let all = json!([{"topic": "a/#", "qos": 0}]);
            let keys = json!({
                "version": version, "session_expiry": session_expiry, "retry": ["100ms"], "out": all, "in": all,
            });
            let edge = edge(network, &keys);
            let mut writers = [("here", edge.device(&[]).await), ("there", far.device(&[]).await)];
            edge.await_connected().await;
            for (side, writer) in &mut writers {
                for name in ["door", "gone", "same"] {
                    writer.publish(&format!("a/{side}/{name}"), "closed", 1, true).await;
                }
            }
            sleep(5 * SECOND).await;
            let watcher = edge.device(&["a/there/same"]).await;
            network.set("far", Cable::Down);
            sleep(SECOND).await;
            for (side, writer) in &mut writers {
                for (name, value) in [("door", "ajar"), ("door", "open"), ("gone", "")] {
                    writer.publish(&format!("a/{side}/{name}"), value, 1, true).await;
                }
            }
            network.set("far", Cable::Up);
            sleep(10 * SECOND).await;
            let expected = [
                ("a/here/door", "open"),
                ("a/here/same", "closed"),
                ("a/there/door", "open"),
                ("a/there/same", "closed"),
            ];
            let mut here = retained(&edge).await;
            // Without a session, a deletion is indistinguishable from the remote losing its data.
            assert_eq!(here.remove("a/there/gone").is_some(), session_expiry == "0");
            assert_eq!(here, state(&expected), "{version}, {session_expiry}");
            assert_eq!(retained(&far).await, state(&expected), "{version}, {session_expiry}");
            assert_eq!(watcher.count(), 1, "an unchanged message must not be redelivered");
        });
    }
}

#[test]
fn remote_data_loss_resends_retained_and_deletes_none() {
    simulate(2, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = edge(network, &json!({"retry": ["100ms"], "in": [{"topic": "a/#"}]}));
        far.device(&[]).await.publish("a/theirs", "kept", 1, true).await;
        for topic in ["a/ours", "a/both"] {
            edge.device(&[]).await.publish(topic, "old", 1, true).await;
        }
        sleep(SECOND).await; // shorter than the replay
        network.set("far", Cable::Down);
        let new = Site::start(network, "new", json!({}));
        new.device(&[]).await.publish("a/both", "new", 1, true).await;
        network.listen("far", {
            let broker = new.broker.clone();
            move |stream| broker.serve_stream(stream, ([10, 0, 0, 1], 1).into())
        });
        sleep(10 * SECOND).await;
        assert_eq!(retained(&new).await, state(&[("a/both", "new"), ("a/ours", "old")]));
        assert_eq!(retained(&edge).await, state(&[("a/both", "new"), ("a/ours", "old"), ("a/theirs", "kept")]));
    });
}

#[test]
fn notify_publishes_state_on_both_sides() {
    simulate(1, async |network| {
        let far = Site::start(network, "far", json!({}));
        let edge = edge(network, &json!({"notify": "a/%c/state", "retry": ["100ms"], "in": [{"topic": "a/#"}]}));
        let watcher = edge.device(&["a/edge/state"]).await;
        for (cable, value) in [(Cable::Up, "1"), (Cable::Down, "0"), (Cable::Up, "1")] {
            network.set("far", cable);
            sleep(5 * SECOND).await;
            assert_eq!(retained(&edge).await, state(&[("a/edge/state", value)]));
            assert_eq!(retained(&far).await, state(&[("a/edge/state", value)]));
        }
        assert_eq!(watcher.numbers("a/edge/state"), [0, 1, 0, 1]);
    });
}
