//! Field-by-field diff of two messages. If both payloads are JSON, they are compared field by field too.

use serde_json::{Map, Value};

/// Maximum number of characters to show per value.
const SHOWN_MAX: usize = 300;

/// Maximum number of changes to show per message.
const CHANGES_MAX: usize = 60;

/// A difference in a single field of a message.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct FieldDifference {
    /// The field's path, such as `topic`, `headers.unit`, `payload.celsius` or `payload.all[2]`.
    pub(super) at: String,
    /// The old value, or `None` if the field was added.
    pub(super) old: Option<Value>,
    /// The new value, or `None` if the field was removed.
    pub(super) new: Option<Value>,
}

/// Compares two messages in the JSON format used by `primer rule`.
pub(super) fn messages(old: &Value, new: &Value) -> Vec<FieldDifference> {
    let mut changes = Vec::new();
    let (Some(before), Some(after)) = (old.as_object(), new.as_object()) else {
        values("message", Some(old), Some(new), &mut changes);
        return changes;
    };
    for name in names(before, after) {
        let old_value = before.get(name);
        let new_value = after.get(name);
        if old_value == new_value {
            continue;
        }
        match (name, old_value.and_then(parsed), new_value.and_then(parsed)) {
            ("payload", Some(old_value), Some(new_value)) if old_value == new_value => changes.push(FieldDifference {
                at: "payload (same JSON, different formatting)".to_owned(),
                old: before.get(name).cloned(),
                new: after.get(name).cloned(),
            }),
            ("payload", Some(old_value), Some(new_value)) => {
                values("payload", Some(&old_value), Some(&new_value), &mut changes);
            }
            _ => values(name, old_value, new_value, &mut changes),
        }
    }
    changes
}

/// Parses a payload. Returns `None` unless the payload is a JSON object or array.
fn parsed(payload: &Value) -> Option<Value> {
    let value: Value = serde_json::from_str(payload.as_str()?).ok()?;
    (value.is_object() || value.is_array()).then_some(value)
}

fn names<'v>(left: &'v Map<String, Value>, right: &'v Map<String, Value>) -> Vec<&'v str> {
    let mut names: Vec<&str> = left.keys().chain(right.keys()).map(String::as_str).collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn values(at: &str, old: Option<&Value>, new: Option<&Value>, changes: &mut Vec<FieldDifference>) {
    if old == new {
        return;
    }
    match (old, new) {
        (Some(Value::Object(old)), Some(Value::Object(new))) => {
            for name in names(old, new) {
                values(&member(at, name), old.get(name), new.get(name), changes);
            }
        }
        (Some(Value::Array(old)), Some(Value::Array(new))) => {
            for index in 0..old.len().max(new.len()) {
                values(&format!("{at}[{index}]"), old.get(index), new.get(index), changes);
            }
        }
        _ => changes.push(FieldDifference { at: at.to_owned(), old: old.cloned(), new: new.cloned() }),
    }
}

fn member(at: &str, name: &str) -> String {
    let is_plain = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || matches!(c, '_' | '-'));
    if is_plain { format!("{at}.{name}") } else { format!("{at}[{}]", Value::from(name)) }
}

/// Formats the changes as `- at: old` and `+ at: new` lines.
pub(super) fn lines(changes: &[FieldDifference]) -> Vec<String> {
    let mut lines = Vec::new();
    for FieldDifference { at, old, new } in changes.iter().take(CHANGES_MAX) {
        lines.extend(old.iter().map(|old| format!("- {at}: {}", shown(old))));
        lines.extend(new.iter().map(|new| format!("+ {at}: {}", shown(new))));
    }
    if changes.len() > CHANGES_MAX {
        lines.push(format!("  ... and {} more", changes.len() - CHANGES_MAX));
    }
    lines
}

/// Formats a value as a single line. JSON escapes all control characters except U+007F to U+009F, which `plain`
/// handles.
pub(super) fn shown(value: &Value) -> String {
    let text = crate::table::plain(&value.to_string());
    if text.chars().count() <= SHOWN_MAX {
        return text;
    }
    text.chars().take(SHOWN_MAX).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn diff(old: &Value, new: &Value) -> Vec<String> {
        lines(&messages(old, new))
    }

    #[test]
    fn json_payloads_are_diffed_by_field() {
        let old = json!({"topic": "a", "qos": 1, "payload": r#"{"f":186.8,"deep":{"x":1,"y":2},"all":[1,2],"a b":0}"#});
        let new = json!({
            "topic": "m/a", "qos": 1, "payload": r#"{"c":86.0,"deep":{"x":1,"y":3},"all":[1,2,{}],"a b":"0"}"#,
        });
        let wanted = [
            "- payload[\"a b\"]: 0",
            "+ payload[\"a b\"]: \"0\"",
            "+ payload.all[2]: {}",
            "+ payload.c: 86.0",
            "- payload.deep.y: 2",
            "+ payload.deep.y: 3",
            "- payload.f: 186.8",
            "- topic: \"a\"",
            "+ topic: \"m/a\"",
        ];
        assert_eq!(diff(&old, &new), wanted);
    }

    #[test]
    fn other_payloads_are_diffed_as_whole_values() {
        let of = |payload: &str| json!({"payload": payload, "headers": {"unit": "F"}});
        assert_eq!(diff(&of("12"), &of("13")), ["- payload: \"12\"", "+ payload: \"13\""]);
        assert_eq!(diff(&of("{}"), &of("x")), ["- payload: \"{}\"", "+ payload: \"x\""]);
        let hex = json!({"payload_base64": "/w==", "headers": {"unit": "F", "n": "1"}});
        let wanted = ["+ headers.n: \"1\"", "- payload: \"x\"", "+ payload_base64: \"/w==\""];
        assert_eq!(diff(&of("x"), &hex), wanted);
        assert_eq!(diff(&of("x"), &of("x")), [""; 0]);
        let again = diff(&of("{\"a\": 1}"), &of("{\"a\":1}"));
        assert!(again.len() == 2 && again[0].contains("same JSON, different formatting"), "{again:?}");
    }

    #[test]
    fn long_diffs_and_values_are_truncated() {
        let many = |n: u32| json!({"payload": json!((0..100).map(|i| i + n).collect::<Vec<_>>()).to_string()});
        let lines = diff(&many(0), &many(1));
        assert_eq!((lines.len(), &*lines[120]), (121, "  ... and 40 more"));
        assert_eq!(shown(&json!("x".repeat(500))).chars().count(), SHOWN_MAX + 1);
        assert_eq!(shown(&json!("\u{1b}[2J\u{9b}")), "\"\\u001b[2J\\u{9b}\"");
    }
}
