//! The JSON format of a single dry-run call. It has the same fields as a call in a broker's trace.

use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_core::properties::{MessageProperty, PropertyIter};
use primer_mapping::{CallResult, Msg, RuleVerdict, commands::RuleCall, record, view};
use serde_json::{Map, Value, json};

use crate::{rules::diff, units};

/// Builds the record of a rule call.
pub(super) fn of(rule: &str, given: &Msg, called: &CallResult, took: Duration) -> RuleCall {
    let mut call = view::call(rule, given, called, called.trace.as_ref(), took, message);
    call.changed.take_if(|after| *after == call.message);
    if let Ok(RuleVerdict::Retry(delay)) = &called.result {
        call.verdict = format!("retry after {}", units::span(units::millis(*delay)));
    }
    call
}

/// Converts a call to JSON, including a diff of its message.
pub(super) fn json(call: &RuleCall) -> Value {
    let changes = call.changed.iter().flat_map(|after| diff::messages(&call.message, after));
    let mut all = json!(call);
    all["diff"] = changes.map(|change| json!({"at": change.at, "old": change.old, "new": change.new})).collect();
    all
}

/// Converts a message to the [`record`] format, but with its properties as separate fields.
fn message(message: &Msg) -> Value {
    let mut value = record::to_json(message);
    let Some(all) = value.as_object_mut() else { return value };
    all.remove("properties_base64");
    let mut headers: Map<String, Value> = Map::new();
    for property in PropertyIter::of(&message.content().properties) {
        match property {
            MessageProperty::User(name, text) => match headers.get_mut(name) {
                None => drop(headers.insert(name.to_owned(), json!(text))),
                Some(Value::Array(texts)) => texts.push(json!(text)),
                Some(first) => *first = json!([first.take(), text]),
            },
            MessageProperty::ContentType(text) => drop(all.insert("content_type".to_owned(), json!(text))),
            MessageProperty::ResponseTopic(text) => drop(all.insert("response_topic".to_owned(), json!(text))),
            MessageProperty::CorrelationData(bytes) => {
                all.insert("correlation_base64".to_owned(), json!(STANDARD.encode(bytes)));
            }
            _ => {}
        }
    }
    if !headers.is_empty() {
        all.insert("headers".to_owned(), Value::Object(headers));
    }
    value
}

#[cfg(test)]
mod tests {
    use primer_core::properties::put;
    use primer_mapping::{CallOptions, Host, MessageContent, RuleState, Ruleset};

    use super::*;

    #[test]
    fn case_json_includes_message_diff_and_outputs() {
        let script = r#"rule("r", "a", |msg| {
            msg.json.n += 1; msg.headers["unit"] = "C"; enqueue("q", msg, #{ delay: "2s" }); publish(msg);
            state.set("k", 1);
        });"#;
        let set = Ruleset::load(&Host::new(), &[("f", script)]).unwrap();
        let mut properties = Vec::new();
        for (name, value) in [("tag", "x"), ("tag", "y"), ("tag", "z")] {
            assert!(put(&mut properties, MessageProperty::User(name, value)));
        }
        let payload = b"{\"n\":1}"[..].into();
        let given = Msg::new(MessageContent {
            topic: "a".into(),
            payload,
            properties: properties.into(),
            ..MessageContent::default()
        });
        let called = set.rules()[0].call(
            &given,
            &mut RuleState::new(9, 999),
            CallOptions { now_unix_ms: 5, running_ms: 5, is_traced: true },
        );
        let case = json(&of("r", &given, &called, Duration::from_micros(7)));
        assert_eq!(
            (&case["verdict"], &case["micros"], &case["state"]),
            (&json!("ok"), &json!(7), &json!(["k"])),
            "{case}"
        );
        assert_eq!(case["message"]["headers"]["tag"], json!(["x", "y", "z"]));
        let wanted = json!([
            {"at": "headers.unit", "old": null, "new": "C"},
            {"at": "payload.n", "old": 1, "new": 2},
        ]);
        assert_eq!(case["diff"], wanted);
        let outputs = case["outputs"].as_array().unwrap();
        assert_eq!((&outputs[0]["to"], &outputs[0]["delay_ms"]), (&json!("$queue/q"), &json!(2000)));
        assert_eq!((&outputs[1]["to"], &outputs[1]["delay_ms"]), (&json!("a"), &Value::Null));
        assert!(record::from_json(&case["message"]).is_ok());
    }
}
