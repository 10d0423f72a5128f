//! Runs the checks in `tests/interop/mqttjs_checks.js` with MQTT.js over TCP.

use primer_harness::{Broker, peers};

use crate::interop::support::run_check;

#[track_caller]
fn check(name: &str, version: &str) {
    let broker = Broker::start();
    run_check(peers::node_with_mqtt(), "mqttjs_checks.js", broker.port(), name, &[version]);
}

#[track_caller]
fn check_in_both_versions(name: &str) {
    check(name, "4");
    check(name, "5");
}

#[test]
#[ignore = "needs MQTT.js"]
fn messages_are_delivered_at_every_qos() {
    check_in_both_versions("pubsub");
}

#[test]
#[ignore = "needs MQTT.js"]
fn burst_of_1000_messages_arrives_in_order() {
    check_in_both_versions("many");
}

#[test]
#[ignore = "needs MQTT.js"]
fn will_is_published_on_connection_loss() {
    check_in_both_versions("will");
}

#[test]
#[ignore = "needs MQTT.js"]
fn retained_messages_are_replaced_and_removed() {
    check_in_both_versions("retained");
}

#[test]
#[ignore = "needs MQTT.js"]
fn session_resumes_without_message_loss() {
    check_in_both_versions("session");
}

#[test]
#[ignore = "needs MQTT.js"]
fn topic_aliases_work_in_both_directions() {
    check("aliases", "5");
}
