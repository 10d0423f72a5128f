//! Tests for fields that a rule reads but that no payload contains.

use super::{call, load, message};
use crate::MissingField;

const READING: &str = r#"{"celsius":90,"air":{"humidity":40},"tags":[{"name":"a"}]}"#;

fn missing_fields(body: &str, payloads: &[&str]) -> Vec<MissingField> {
    let helper = "fn is_hot(reading) { reading.celcius > 80 }";
    let rules = load(&format!("{helper}\nrule(\"r\", \"a\", |msg| {{ {body}; ok }});"));
    let rule = &rules.rules()[0];
    for payload in payloads {
        call(rule, &message("a", payload)).result.unwrap_or_else(|failure| panic!("{body}: {failure}"));
    }
    rule.missing_fields()
}

/// Regression: `msg.json.celcius > 80` was silently false forever.
#[test]
fn misspelled_field_is_reported_with_nearest_name() {
    for (body, field, nearest) in [
        ("if msg.json.celcius > 80 { return drop; }", "celcius", "celsius"),
        ("let v = msg.json; let t = v.Celsius ?? 0", "Celsius", "celsius"),
        ("let t = msg.json[\"celcius\"]", "celcius", "celsius"),
        ("let t = `${msg.json_or(#{}).celcius}`", "celcius", "celsius"),
        ("let air = msg.json.air; let h = air.humdity", "air.humdity", "humidity"),
        ("let h = msg.json.aire?.humidity", "aire", "air"),
        ("let h = get(msg.json, \"air.hum\", 0)", "air.hum", "humidity"),
        ("for tag in msg.json.tags { let n = tag.nmae; }", "tags.*.nmae", "name"),
        ("let n = msg.json.tags[0].nmae", "tags.*.nmae", "name"),
        ("let k = 1; let n = msg.json.tags.filter(|tag| tag.nmae == k)", "tags.*.nmae", "name"),
        ("let hot = is_hot(msg.json)", "celcius", "celsius"),
    ] {
        let missing = missing_fields(body, &[READING; 3]);
        let [found] = &missing[..] else { panic!("{body}: {missing:?}") };
        let summary = (&*found.field, found.nearest.as_deref(), found.payloads, found.is_misspelled);
        assert_eq!(summary, (field, Some(nearest), 3, true), "{body}");
    }
}

#[test]
fn field_that_was_present_once_is_not_reported() {
    let payloads = ["{}", READING, "{}", "{}"];
    assert_eq!(missing_fields("let t = msg.json.celsius", &payloads), []);
}

#[test]
fn fields_that_are_not_read_from_payload_are_not_reported() {
    for body in [
        "msg.json.fahrenheit = 1; let f = msg.json.fahrenheit",
        "let v = msg.json; v.unit = \"C\"; publish(\"b\", v.unit)",
        "let v = msg.json; v = #{}; let x = v.other",
        "let has = \"other\" in msg.json",
        "let v = #{}; let x = v.other",
    ] {
        assert_eq!(missing_fields(body, &[READING]), [], "{body}");
    }
}

#[test]
fn rare_field_is_not_called_misspelled() {
    let missing = missing_fields("let t = msg.json.celsius; let e = msg.json.error", &[READING]);
    assert_eq!((&*missing[0].field, missing[0].is_misspelled, missing.len()), ("error", false, 1));
    // The rule reads `temp1` too, so its author knows the difference.
    let missing = missing_fields("let t = [msg.json.temp1, msg.json.temp2]", &[r#"{"temp1":1}"#]);
    assert_eq!((&*missing[0].field, &missing[0].nearest), ("temp2", &None));
}
