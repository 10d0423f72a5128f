//! MQTT.js over TCP: the checks of `tests/interop/mqttjs_checks.js`.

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
fn messages_of_each_qos_go_through() {
    check_in_both_versions("pubsub");
}

#[test]
#[ignore = "needs MQTT.js"]
fn a_thousand_messages_at_once_come_in_order() {
    check_in_both_versions("many");
}

#[test]
#[ignore = "needs MQTT.js"]
fn a_will_comes_for_a_broken_connection() {
    check_in_both_versions("will");
}

#[test]
#[ignore = "needs MQTT.js"]
fn retained_messages_are_replaced_and_removed() {
    check_in_both_versions("retained");
}

#[test]
#[ignore = "needs MQTT.js"]
fn a_session_is_resumed_without_a_loss() {
    check_in_both_versions("session");
}

#[test]
#[ignore = "needs MQTT.js"]
fn topic_aliases_stand_for_their_topics_both_ways() {
    check("aliases", "5");
}
