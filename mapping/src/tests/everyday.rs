//! Tests for the kinds of rules that people write for their first devices.

use super::{call, load, load_errors, message, run_on, text};
use crate::{MessageContent, MessageOrigin, Msg};

/// Evaluates an expression over the payload field `v`. Returns the result as a string, or the failure message.
fn with_field(value: &str, expression: &str) -> String {
    let body = format!("let v = msg.json.v; msg.text = `${{{expression}}}`; ok");
    let called = run_on(&body, &message("a", &format!("{{\"v\":{value}}}")));
    called.result.map_or_else(|failure| failure.message, |_| text(&called.message))
}

#[test]
fn arithmetic_is_consistent_across_number_types() {
    for (value, expression, expected) in [
        ("21", "[round(v), floor(v), sqrt(v + 4), ln(v - 20)]", "[21, 21, 5, 0]"),
        ("21", "v / 2", "10.5"),
        ("600", "v / 1500", "0.4"),
        ("21.300000000000001", "[abs(v), max(v, 20), v == 21.3]", "[21.3, 21.3, true]"),
        ("9007199254740993123", "v", "9007199254740993123"),
        ("18446744073709551615", "[v, v == 18446744073709551615.0]", "[18446744073709551615, true]"),
        ("2.0", "[[5, 6, 7][v], v & 3, 1 << v, [5, 6, 7][v / 2]]", "[7, 2, 4, 6]"),
        ("7", "div(v, -2)", "-4"),
        ("21.5", "v in 0..100", "true"),
        ("9223372036854775807", "v + 1 > 0", "true"),
    ] {
        assert_eq!(with_field(value, expression), expected, "{expression} with value {value}");
    }
    assert!(with_field("0", "5 / v").contains("division by zero"));
    assert!(with_field("2.5", "v & 1").contains("requires a 64-bit integer"));
}

#[test]
fn numeric_strings_compare_and_others_suggest_to_number() {
    assert_eq!(with_field("\"69.8\"", "[v > 60.0, 70 > v, v == 69.8, to_number(v) * 10]"), "[true, true, true, 698]");
    assert_eq!(with_field("\"off\"", "[v == 0, to_number(v, -1)]"), "[false, -1]");
    assert_eq!(with_field("\"100.5\"", r#"[v > "80", v < "a", "0" + 5, "1." + 5]"#), r#"[true, true, "05", "1.5"]"#);
    assert!(with_field("\"21.5\"", "v + 273.15").contains("to_number"));
    assert!(with_field("[93]", "v > 80").contains("requires numbers"));
    for expression in ["v > 60", "v * 2", "round(v)"] {
        let failure = with_field("\"off\"", expression);
        assert!(failure.contains("to_number"), "{expression}: {failure}");
    }
}

#[test]
fn time_zones_observe_daylight_saving() {
    for (expression, expected) in [
        (r#"format_time(parse_time("2027-01-15T12:00:00Z"), "%H:%M %z", "Europe/Berlin")"#, "13:00 +0100"),
        (r#"time_parts(parse_time("2027-07-15T12:00:00Z"), "Europe/Berlin").hour"#, "14"),
        (r#"format_time(parse_time("2027-07-15 12:00 Europe/Berlin", "%F %R %Q"))"#, "2027-07-15T10:00:00Z"),
        (r#"format_time(parse_time("2027-10-31 02:30", "%F %R", "Europe/Berlin"))"#, "2027-10-31T00:30:00Z"),
    ] {
        assert_eq!(with_field("0", expression), expected, "{expression}");
    }
    assert!(with_field("0", r#"time_parts(v, "Europe/Bielefeld")"#).contains("unknown time zone"));
    assert!(with_field("0", r#"format_time(v, "Europe/Berlin")"#).contains("before the time zone"));
}

#[test]
fn large_realistic_payloads_fit_default_limits() {
    let feature = r#"{"access":7,"description":"On/off state of this light","name":"state","property":"state",
        "type":"binary","values":["ON","OFF","TOGGLE"]}"#;
    let features = vec![feature; 60].join(",");
    let device = |number| format!(r#"{{"friendly_name":"lamp{number}","definition":{{"exposes":[{features}]}}}}"#);
    let devices = format!("[{}]", Vec::from_iter((0..80).map(device)).join(","));
    let body =
        r#"for device in msg.json { publish("names/" + device.friendly_name, device.definition.exposes.len()); } ok"#;
    let called = run_on(body, &message("zigbee2mqtt/bridge/devices", &devices));
    assert_eq!((called.result.err(), called.outputs.len()), (None, 80));

    let tags = format!("[{}]", vec![r#"{"id":"a","v":1.5}"#; 1_001].join(","));
    let called = run_on(r#"for tag in msg.json { publish("tags/" + tag.id, tag); } ok"#, &message("a", &tags));
    assert_eq!((called.result.err(), called.outputs.len()), (None, 1_001));
}

#[test]
fn multiple_sources_must_be_topic_filters() {
    let rules = load(r#"rule("r", ["solar/+", "meter/power"], |msg| ok);"#);
    let is_match = |topic| rules.rules()[0].is_match(&message(topic, ""));
    assert_eq!(["solar/1", "meter/power", "meter/gas"].map(is_match), [true, true, false]);
    for (sources, part) in [("[]", "is empty"), (r#"["a", "$queue/b"]"#, "a separate rule"), ("[5]", "got 5")] {
        let errors = load_errors(&format!("rule(\"r\", {sources}, |msg| ok);")).to_string();
        assert!(errors.contains(part), "{errors}");
    }
}

#[test]
fn line_protocol_separates_points_in_same_millisecond() {
    let rules = load(r#"rule("r", "a", |msg| { msg.text = line_protocol("m", #{}, #{ v: 1 }, msg.time); ok });"#);
    let line = |position| {
        let origin = MessageOrigin { time_unix_ms: 1_700_000_000_000, position, ..MessageOrigin::default() };
        let message =
            Msg::new(MessageContent { topic: "a".into(), origin: origin.into(), ..MessageContent::default() });
        text(&call(&rules.rules()[0], &message).message)
    };
    assert_eq!([7, 8].map(line), ["m v=1 1700000000000000007", "m v=1 1700000000000000008"]);
}
