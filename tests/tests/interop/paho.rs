//! Runs the checks in `tests/interop/paho_checks.py` with paho-mqtt for Python.

use primer_harness::{Broker, Launch, peers};

use crate::interop::support::run_check;

#[track_caller]
fn check(name: &str, version: &str) {
    let broker = Broker::start();
    run_check(peers::python_with("paho.mqtt.client"), "paho_checks.py", broker.port(), name, &[version]);
}

#[test]
#[ignore = "needs paho-mqtt"]
fn session_resumes_with_new_token_after_expiry() {
    const KEY: &str = "a secret of thirty-two characters";
    for version in ["4", "5"] {
        let broker = Launch::new().env("PRIMER_JWT__SECRET", KEY).env("PRIMER_JWT__LEEWAY", "0").start();
        run_check(peers::python_with("paho.mqtt.client"), "paho_checks.py", broker.port(), "tokens", &[version, KEY]);
    }
}

/// Generates a test for each check and version.
macro_rules! checks {
    ($($test:ident: $name:literal, $version:literal;)+) => {
        $(
            #[test]
            #[ignore = "needs paho-mqtt"]
            fn $test() {
                check($name, $version);
            }
        )+
    };
}

checks! {
    every_callback_is_called_v311: "callbacks", "4";
    every_callback_is_called_v5: "callbacks", "5";
    exactly_once_holds_both_ways_v311: "exactly_once_both_ways", "4";
    exactly_once_holds_both_ways_v5: "exactly_once_both_ways", "5";
    session_survives_disconnect_v311: "session_survives", "4";
    session_survives_disconnect_v5: "session_survives", "5";
    dropped_connections_lose_nothing_v311: "cut_connections_lose_nothing", "4";
    dropped_connections_lose_nothing_v5: "cut_connections_lose_nothing", "5";
    threads_share_a_client_v311: "threads_share_a_client", "4";
    workers_share_a_subscription_v311: "shared_subscription", "4";
    workers_share_a_subscription_v5: "shared_subscription", "5";
    dead_worker_messages_are_redelivered_to_others: "a_worker_dies", "5";
    queue_groups_lose_nothing_when_worker_dies_v311: "queue_groups", "4";
    queue_groups_lose_nothing_when_worker_dies_v5: "queue_groups", "5";
    topic_aliases_are_resolved: "topic_alias", "5";
    messages_expire: "message_expiry", "5";
    receive_maximum_applies_with_manual_acks: "manual_acknowledgement", "5";
    subscription_options_are_honored: "subscription_options", "5";
}
