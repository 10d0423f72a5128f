//! Home Assistant, Zigbee2MQTT and similar programs: the checks of `tests/interop/home_checks.py`.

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

/// The best-known complaint in home automation is that all entities are unavailable after a restart of the broker.
#[test]
#[ignore = "needs paho-mqtt"]
fn all_entities_are_there_again_after_kill_9() {
    for version in ["4", "5"] {
        let mut broker = Launch::new().args(&["--data", "data"]).start();
        run(&broker, "announce", version);
        broker.restart();
        run(&broker, "come_back", version);
    }
}

#[test]
#[ignore = "needs paho-mqtt"]
fn both_sides_know_when_the_other_goes_and_comes() {
    check("availability");
}

#[test]
#[ignore = "needs paho-mqtt"]
fn an_empty_discovery_message_removes_an_entity() {
    check("removal");
}

#[test]
#[ignore = "needs paho-mqtt"]
fn an_explorer_gets_all_that_is_retained() {
    check("explorer");
}

/// Regression: Home Assistant reads one packet each time its socket is readable. It got only the first of the packets
/// that shared a TLS record, and the others up to a minute later.
#[test]
#[ignore = "needs paho-mqtt"]
fn event_loop_client_receives_whole_burst_over_tls() {
    for transport in ["tcp", "websockets"] {
        let mut python = peers::python_with("paho.mqtt.enums");
        python.arg(program::workspace().join("tests/interop/home_assistant.py"));
        Program::start(python.arg(program::command().get_program()).arg(transport)).succeed();
    }
}
