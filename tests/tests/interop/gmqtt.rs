//! Runs the checks in `tests/interop/gmqtt_checks.py` with gmqtt for Python.

use primer_harness::{Broker, peers};

use crate::interop::support::run_check;

#[track_caller]
fn check(name: &str, version: &str) {
    let broker = Broker::start();
    run_check(peers::python_with("gmqtt"), "gmqtt_checks.py", broker.port(), name, &[version]);
}

#[track_caller]
fn check_in_both_versions(name: &str) {
    check(name, "4");
    check(name, "5");
}

#[test]
#[ignore = "needs Python with gmqtt"]
fn messages_are_delivered_at_every_qos() {
    check_in_both_versions("pubsub");
}

#[test]
#[ignore = "needs Python with gmqtt"]
fn retained_messages_are_replaced_and_removed() {
    check_in_both_versions("retained");
}

#[test]
#[ignore = "needs Python with gmqtt"]
fn session_resumes_without_message_loss() {
    check_in_both_versions("session");
}

#[test]
#[ignore = "needs Python with gmqtt"]
fn will_is_published_on_connection_loss() {
    check_in_both_versions("will");
}

#[test]
#[ignore = "needs Python with gmqtt"]
fn v5_properties_and_share_groups_work() {
    check("properties", "5");
}
