//! Queues and logs with real-world clients, each unmodified and in its own process.
//!
//! The matrix below generates both the tests and the table in `docs/guides/queues.md`. Each cell runs with MQTT 3.1.1
//! on one node, and with 5.0 on two.

mod cases;
mod chaos;
mod examples;
mod guides;
mod site;
mod worker;

use worker::Kind;

/// Table row headings, by case name.
const CASES: [(&str, &str); 9] = [
    ("topics", "gets queues, dead letters and logs"),
    ("one_job", "takes one job and leaves"),
    ("crash", "a crashing job dies alone"),
    ("lease", "a waiting job keeps its lease"),
    ("second_worker", "a second worker gets work"),
    ("killed", "is killed, and loses nothing"),
    ("answers", "`nack`, `reject`, `extend`"),
    ("one_sensor", "replays one sensor"),
    ("producer", "sees a dropped repetition (MQTT 5)"),
];

/// Generates a test for each case and client, as well as the `MATRIX` list.
macro_rules! matrix {
    ($($module:ident, $kind:ident, $reason:literal: $($case:ident)*;)*) => {
        $(mod $module {
            $(#[test]
            #[ignore = $reason]
            fn $case() {
                crate::workers::site::run_on_all_sites(crate::workers::Kind::$kind, crate::workers::cases::$case);
            })*
        })*
        const MATRIX: &[(Kind, &[&str])] = &[$((Kind::$kind, &[$(stringify!($case)),*])),*];
    };
}

matrix! {
    mosquitto, Mosquitto, "needs mosquitto": topics one_job one_sensor producer;
    paho, Paho, "needs paho-mqtt": topics one_job crash lease second_worker killed answers one_sensor producer;
    aiomqtt, Aiomqtt, "needs aiomqtt": topics one_job crash lease second_worker killed answers one_sensor;
    mqttjs, MqttJs, "needs MQTT.js": topics one_job crash lease second_worker killed answers one_sensor producer;
    node_red, NodeRed, "needs Node-RED": topics crash lease second_worker killed answers one_sensor;
    rumqttc, Rumqttc, "slow": topics one_job crash lease second_worker killed answers one_sensor;
}

#[test]
fn guide_table_matches_test_matrix() {
    let names: Vec<&str> = MATRIX.iter().map(|(kind, _)| kind.name()).collect();
    let mut table = format!("| | {} |\n|---|{}\n", names.join(" | "), "---|".repeat(names.len()));
    for (case, heading) in CASES {
        let cell = |(kind, cases): &(Kind, &[&str])| match cases.contains(&case) {
            false => "-",
            true if cases::needs_explicit_acks(*kind, case) => "`$ack/+/`",
            true => "yes",
        };
        table += &format!("| {heading} | {} |\n", MATRIX.iter().map(cell).collect::<Vec<_>>().join(" | "));
    }
    assert!(
        include_str!("../../../docs/guides/queues.md").contains(&table),
        "the guide must contain this table:\n{table}"
    );
}
