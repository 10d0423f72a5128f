//! Runs the checks in `tests/interop/home_checks.py`, which cover Home Assistant, Zigbee2MQTT and similar programs.

use primer_harness::{Broker, Launch, peers, program};

use crate::interop::support::{Program, run_check};

fn run(broker: &Broker, name: &str, version: &str) {
    run_check(peers::python_with("paho.mqtt.client"), "home_checks.py", broker.port(), name, &[version]);
}

#[track_caller]
fn check(name: &str) {
    for version in ["4", "5"] {
        run(&Broker::start(), name, version);
    }
}

/// The best-known complaint in home automation is that all entities become unavailable after a broker restart.
#[test]
#[ignore = "needs paho-mqtt"]
fn entities_are_available_after_broker_kill() {
    for version in ["4", "5"] {
        let mut broker = Launch::new().args(&["--data", "data"]).start();
        run(&broker, "announce", version);
        broker.restart();
        run(&broker, "come_back", version);
    }
}

#[test]
#[ignore = "needs paho-mqtt"]
fn availability_is_tracked_in_both_directions() {
    check("availability");
}

#[test]
#[ignore = "needs paho-mqtt"]
fn empty_discovery_message_removes_entity() {
    check("removal");
}

#[test]
#[ignore = "needs paho-mqtt"]
fn explorer_receives_all_retained_messages() {
    check("explorer");
}

/// Regression: Home Assistant reads one packet each time its socket is readable. When several packets shared a TLS
/// record, it received only the first, and the rest up to a minute later.
#[test]
#[ignore = "needs paho-mqtt"]
fn event_loop_client_receives_whole_burst_over_tls() {
    for transport in ["tcp", "websockets"] {
        let mut python = peers::python_with("paho.mqtt.enums");
        python.arg(program::workspace().join("tests/interop/home_assistant.py"));
        Program::start(python.arg(program::command().get_program()).arg(transport)).succeed();
    }
}
