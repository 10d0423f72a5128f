//! Valid requests, and the errors for invalid requests.

use serde_json::{Value, json};

use crate::{
    Definition, Full, KeyOf,
    commands::{
        DefinitionChanges,
        request::{COMMANDS_MAX, read},
    },
};

#[test]
fn malformed_request_error_describes_problem() {
    for (body, word) in [
        ("", "not valid JSON"),
        ("{", "line 1 column 1"),
        ("[]", "a JSON object"),
        ("{}", "missing field `commands`"),
        (r#"{"commands":{}}"#, "an array"),
        (r#"{"commands":[]}"#, "empty"),
        (r#"{"commands":[{"command":"stats"}],"comands":1}"#, "`comands`"),
    ] {
        let why = read(body.as_bytes()).unwrap_err();
        assert!(why.message.contains(word), "{body}: {why}");
    }
    let many = json!({"commands": vec![json!({"command": "stats"}); COMMANDS_MAX + 1]}).to_string();
    assert!(read(many.as_bytes()).unwrap_err().message.contains("100 entries, got 101"));
    assert!(read("[".repeat(50_000).as_bytes()).is_err(), "deep nesting must not overflow the stack");
}

#[test]
fn invalid_command_does_not_affect_rest_of_batch() {
    let body = json!({"commands": [
        {"command": "stats", "correlationData": {"n": 1}},
        {"command": "getQueues"},
        7,
        {"correlationData": "x"},
    ]});
    let all = read(body.to_string().as_bytes()).unwrap();
    let names: Vec<String> = all.iter().map(|command| command.name.clone()).collect();
    assert_eq!(names, ["stats", "getQueues", "unknown", "unknown"]);
    assert_eq!(all[0].correlation, Some(json!({"n": 1})));
    assert_eq!(all[3].correlation, Some(json!("x")));
    let are_commands: Vec<bool> = all.iter().map(|command| command.fields.is_ok()).collect();
    assert_eq!(are_commands, [true, true, false, false]);
}

#[test]
fn definition_changes_apply_per_field() {
    let base = Definition { max_messages: 7, ..Definition::default() };
    let change = |changes: Value| serde_json::from_value::<DefinitionChanges>(changes).unwrap().apply(&base);
    let wanted = Definition { overflow: Full::DropOldest, key: KeyOf::Property("unit".to_owned()), ..base.clone() };
    assert_eq!(change(json!({"overflow": "drop_oldest", "key": "property:unit"})), Ok(wanted));
    assert_eq!(change(json!({"ttl": null})), Ok(base.clone()));
    for (changes, words) in [
        (json!({"overflw": 1}), ["overflw", "overflow"]),
        (json!({"overflow": "drop"}), ["`overflow`", "drop_oldest"]),
        (json!({"max_messages": "many"}), ["`max_messages`", "many"]),
        (json!({"priority": 300}), ["`priority`", "300"]),
    ] {
        let error = change(changes).unwrap_err();
        let why = format!("{error} {}", error.hint.as_deref().unwrap_or_default());
        assert!(words.iter().all(|word| why.contains(word)), "{why}");
    }
}
