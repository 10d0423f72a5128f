//! Human-readable output for a rule call: the message, the rule's changes and outputs, and the time taken. The format
//! is the same for broker traces and dry runs.

use std::fmt::Write as _;

use primer_mapping::commands::RuleCall;
use serde_json::Value;

use super::{diff, micros};
use crate::{control::text, table::plain, units};

/// Maximum number of payload characters to show.
const PAYLOAD_SHOWN: usize = 500;

/// Maximum number of outputs to show per call.
const OUTPUTS_SHOWN: usize = 20;

/// Message fields that are shown unless they are missing, null or false.
const MEMBERS: [&str; 15] = [
    "retain",
    "content_type",
    "response_topic",
    "correlation_base64",
    "key",
    "key_base64",
    "id",
    "id_base64",
    "priority",
    "ttl",
    "ttl_ms",
    "client",
    "user",
    "queue",
    "dead",
];

/// Formats a call. The result ends with a newline.
pub(super) fn shown(index: u64, call: &RuleCall) -> String {
    let mut shown = format!("{index}. rule {}: {}\n", plain(&call.rule), plain(&call.verdict));
    let mut line = |name: &str, value: &str| {
        let _ = writeln!(shown, "   {name:<10} {value}");
    };
    message(&call.message, &mut |value| line("message", value));
    if let Some(new) = &call.changed {
        let changes = diff::lines(&diff::messages(&call.message, new));
        changes.iter().for_each(|change| line("change", change));
    }
    for (name, value) in call.variables.iter().flatten() {
        line("variable", &format!("{} = {}", plain(name), cut(&plain(value))));
    }
    call.prints.iter().flatten().for_each(|printed| line("print", &cut(&plain(printed))));
    let outputs = &call.outputs;
    for output in outputs.iter().take(OUTPUTS_SHOWN) {
        let delay = output.delay_ms.map(|ms| format!(", after {}", units::span(ms))).unwrap_or_default();
        line("output", &format!("to {}{delay}: {}", plain(&output.to), payload(&output.message)));
        members(&output.message, &mut |value| line("", &format!("  {value}")));
    }
    if outputs.len() > OUTPUTS_SHOWN {
        line("output", &format!("... and {} more", outputs.len() - OUTPUTS_SHOWN));
    }
    if !call.state.is_empty() {
        line("state", &format!("changed: {}", cut(&plain(&call.state.join(", ")))));
    }
    line(
        "took",
        &format!("{}, {}", units::count_of(units::count(call.operations), "operation"), micros(call.micros as f64)),
    );
    shown
}

fn message(message: &Value, line: &mut dyn FnMut(&str)) {
    line(&format!("{} (QoS {}): {}", plain(text(&message["topic"])), message["qos"], payload(message)));
    members(message, &mut |value| line(&format!("  {value}")));
}

/// Writes the headers and all other fields except the topic and payload.
fn members(message: &Value, line: &mut dyn FnMut(&str)) {
    for (name, value) in message["headers"].as_object().into_iter().flatten() {
        line(&format!("header {} = {}", plain(name), diff::shown(value)));
    }
    let members: Vec<String> = MEMBERS
        .iter()
        .filter_map(|name| Some((name, message.get(*name)?)))
        .filter(|(_, value)| !value.is_null() && **value != Value::Bool(false))
        .map(|(name, value)| format!("{name} {}", diff::shown(value)))
        .collect();
    if !members.is_empty() {
        line(&members.join(", "));
    }
}

/// Formats a payload as a single line.
fn payload(message: &Value) -> String {
    if let Some(base64) = message["payload_base64"].as_str() {
        return format!("(base64) {}", cut(base64));
    }
    match &message["payload"] {
        Value::String(text) if text.is_empty() => "(no payload)".to_owned(),
        Value::String(text) => cut(&plain(text)),
        other => {
            let hex = other["hex"].as_str().unwrap_or_default();
            format!("({}, hex) {}", units::bytes(other["bytes"].as_u64().unwrap_or(0)), cut(hex))
        }
    }
}

fn cut(text: &str) -> String {
    if text.chars().count() <= PAYLOAD_SHOWN {
        return text.to_owned();
    }
    text.chars().take(PAYLOAD_SHOWN).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn call_output_lists_changes_outputs_and_timing() {
        let call = json!({
            "rule": "units", "verdict": "ok",
            "message": {"topic": "yard/7", "qos": 1, "retain": false, "payload": "{\"temp_f\":186.8}",
                "headers": {"unit": "F"}, "client": "shed"},
            "changed": {"topic": "yard/7", "qos": 1, "retain": false, "payload": "{\"celsius\":86.0}",
                "headers": {"unit": "C"}, "client": "shed"},
            "outputs": [
                {"to": "metric/yard/7", "delay_ms": null, "message": {"payload": "86.0", "retain": true}},
                {"to": "$queue/alarms", "delay_ms": 5000, "message": {"payload_base64": "/w==", "key": "k"}},
                {"to": "raw", "message": {"payload": {"hex": "00ff", "bytes": 2}}},
            ],
            "state": ["alarm/7"], "variables": {"value": "21\n"}, "prints": ["hot"], "operations": 1234, "micros": 85,
        });
        let wanted = "\
1. rule units: ok
   message    yard/7 (QoS 1): {\"temp_f\":186.8}
   message      header unit = \"F\"
   message      client \"shed\"
   change     - headers.unit: \"F\"
   change     + headers.unit: \"C\"
   change     + payload.celsius: 86.0
   change     - payload.temp_f: 186.8
   variable   value = 21\\n
   print      hot
   output     to metric/yard/7: 86.0
                retain true
   output     to $queue/alarms, after 5 s: (base64) /w==
                key \"k\"
   output     to raw: (2 B, hex) 00ff
   state      changed: alarm/7
   took       1,234 operations, 85 µs
";
        assert_eq!(shown(1, &serde_json::from_value(call).unwrap()), wanted);
    }

    #[test]
    fn failed_call_omits_empty_sections() {
        let call = json!({
            "rule": "r", "verdict": "failed: 2:5: error: no", "message": {"topic": "t", "qos": 0, "payload": ""},
            "changed": null, "outputs": [], "state": [], "variables": null, "prints": null, "operations": 3,
            "micros": 2,
        });
        let wanted = "7. rule r: failed: 2:5: error: no\n   message    t (QoS 0): (no payload)\n   \
                      took       3 operations, 2.0 µs\n";
        assert_eq!(shown(7, &serde_json::from_value(call).unwrap()), wanted);
    }
}
