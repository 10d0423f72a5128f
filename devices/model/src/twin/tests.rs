//! Single-node tests for the shadow protocol.

use primer_core::time::ClusterTime;
use serde_json::{Value, json};

use super::{
    ShadowOperation::{Delete, Get, Update},
    *,
};
use crate::limits::{SHADOW_BYTES_DEFAULT, SHADOW_DELETED_MS};

const LAMP: ShadowId<'static> = ShadowId { thing: "lamp", name: None };

/// A shadow with a clock that starts at 1 and advances one second per request.
#[derive(Default)]
struct Lamp {
    stored: Option<ShadowDocument>,
    now_s: u64,
}

impl Lamp {
    fn ask(&mut self, operation: ShadowOperation, payload: &[u8]) -> ShadowOutcome {
        self.now_s += 1;
        let now = ShadowStamp { time: ClusterTime::from_ms(self.now_s * 1_000), node: 7, unix_ms: self.now_s * 1_000 };
        let outcome = apply(LAMP, self.stored.as_ref(), operation, payload, now, SHADOW_BYTES_DEFAULT);
        if let Some(document) = &outcome.document {
            self.stored = Some(ShadowDocument::decode(&document.encode()).unwrap());
        }
        outcome
    }

    /// Sends a request and returns the resulting messages, keyed by topic suffix.
    fn send(&mut self, operation: ShadowOperation, payload: &Value) -> Value {
        let outcome = self.ask(operation, payload.to_string().as_bytes());
        outcome.messages().map(|message| (message.suffix, parsed(&message.payload))).collect()
    }

    fn desire(&mut self, desired: &Value) -> Value {
        self.send(Update, &json!({ "state": { "desired": desired } }));
        self.stored.as_ref().unwrap().state()["desired"].clone()
    }
}

fn parsed(payload: &[u8]) -> Value {
    serde_json::from_slice(payload).unwrap()
}

#[test]
fn request_topics_parse_and_reply_topics_do_not() {
    let named = ShadowId { thing: "shadow", name: Some("update") };
    for id in [LAMP, named] {
        for (suffix, operation) in [("get", Get), ("update", Update), ("delete", Delete)] {
            assert_eq!(ShadowId::from_request_topic(&id.topic(suffix)), Some((id, operation)));
        }
        for suffix in ["", "get/", "get/accepted", "update/delta", "name/x"] {
            assert_eq!(ShadowId::from_request_topic(&id.topic(suffix)), None);
        }
        assert_eq!(ShadowId::from_delta_topic(&id.topic(DELTA_SUFFIX)), Some(id));
    }
    assert_eq!(LAMP.topic("get"), "$aws/things/lamp/shadow/get");
    assert_eq!(named.topic("get"), "$aws/things/shadow/shadow/name/update/get");
    assert_eq!(ShadowId::from_delta_topic("$aws/things/+/shadow/update/delta"), None);
    assert_eq!(ShadowId::from_request_topic("$aws/things/lamp/jobs/get"), None);
}

#[test]
fn name_validation_matches_aws() {
    let status = |thing: &str, name: Option<&str>| {
        let now = ShadowStamp { time: ClusterTime::from_ms(1), node: 1, unix_ms: 1 };
        apply(ShadowId { thing, name }, None, Update, br#"{"state":{}}"#, now, 100).status()
    };
    assert_eq!(status(&"a".repeat(128), Some(&"b".repeat(64))), 200);
    assert_eq!(status("a:B_9-", Some("$package")), 200);
    for (thing, name) in [("", None), ("a.b", None), ("$a", None), ("a", Some("")), ("a", Some("b/c"))] {
        assert_eq!(status(thing, name), 400);
    }
    assert_eq!((status(&"a".repeat(129), None), status("a", Some(&"b".repeat(65)))), (400, 400));
}

#[test]
fn update_responses_match_aws_format() {
    let mut lamp = Lamp::default();
    let at = |seconds: u64| json!({ "color": { "timestamp": seconds } });
    let green = json!({ "color": "green" });
    let red = json!({ "color": "red" });
    let first = json!({ "state": { "reported": green }, "metadata": { "reported": at(1) }, "version": 1 });
    let expected = json!({
        "update/accepted":
            { "state": { "reported": green }, "metadata": { "reported": at(1) }, "version": 1, "timestamp": 1 },
        "update/documents": { "previous": null, "current": first, "timestamp": 1 },
    });
    assert_eq!(lamp.send(Update, &json!({ "state": { "reported": green } })), expected);

    let metadata = json!({ "desired": at(2), "reported": at(1) });
    let second = json!({ "state": { "desired": red, "reported": green }, "metadata": metadata, "version": 2 });
    let expected = json!({
        "update/accepted": {
            "state": { "desired": red }, "metadata": { "desired": at(2) },
            "version": 2, "timestamp": 2, "clientToken": "t",
        },
        "update/delta": { "state": red, "metadata": at(2), "version": 2, "timestamp": 2, "clientToken": "t" },
        "update/documents": { "previous": first, "current": second, "timestamp": 2, "clientToken": "t" },
    });
    assert_eq!(lamp.send(Update, &json!({ "state": { "desired": red }, "version": 1, "clientToken": "t" })), expected);

    let state = json!({ "desired": red, "reported": green, "delta": red });
    let expected = json!({ "state": state, "metadata": metadata, "version": 2, "timestamp": 3 });
    assert_eq!(parsed(&lamp.ask(Get, b"").reply.payload), expected);
    let delta = parsed(&lamp.stored.as_ref().unwrap().delta_message(9_000).unwrap());
    assert_eq!(delta, json!({ "state": red, "metadata": at(2), "version": 2, "timestamp": 9 }));

    assert!(lamp.send(Update, &json!({ "state": { "reported": red } })).get(DELTA_SUFFIX).is_none());
    assert_eq!(lamp.stored.unwrap().delta_message(0), None);
}

#[test]
fn delta_includes_full_path_and_whole_arrays() {
    let desired = json!({ "light": { "r": 255, "g": 255 }, "list": [1, { "a": 2 }], "same": [20.0] });
    let reported = json!({ "light": { "r": 255, "g": 0 }, "list": [1], "same": [20], "other": 1 });
    let messages = Lamp::default().send(Update, &json!({ "state": { "desired": desired, "reported": reported } }));
    let at = json!({ "timestamp": 1 });
    assert_eq!(messages[DELTA_SUFFIX]["state"], json!({ "light": { "g": 255 }, "list": [1, { "a": 2 }] }));
    assert_eq!(messages[DELTA_SUFFIX]["metadata"], json!({ "light": { "g": at }, "list": [at, { "a": at }] }));
}

#[test]
fn null_removes_keys_and_arrays_are_replaced() {
    let mut lamp = Lamp::default();
    lamp.desire(&json!({ "a": { "b": 1, "c": 2 }, "list": [1, 2] }));
    assert_eq!(lamp.desire(&json!({ "a": { "b": null }, "list": [3] })), json!({ "a": { "c": 2 }, "list": [3] }));
    assert_eq!(lamp.desire(&json!({ "a": { "c": null }, "list": null, "x": { "y": null } })), json!({ "a": {} }));
    assert_eq!(lamp.desire(&json!({ "a": 1 })), json!({ "a": 1 }));
    assert_eq!(lamp.desire(&json!({ "a": { "d": 1 } })), json!({ "a": { "d": 1 } }));
    assert_eq!(lamp.desire(&json!({ "a": null })), Value::Null);
    lamp.send(Update, &json!({ "state": { "desired": { "a": 1 }, "reported": { "a": 2 } } }));
    assert_eq!(lamp.desire(&Value::Null), Value::Null);
    lamp.send(Update, &json!({ "state": null }));
    let expected = json!({ "get/accepted": { "state": {}, "metadata": {}, "version": 9, "timestamp": 10 } });
    assert_eq!(lamp.send(Get, &json!({})), expected);
}

#[test]
fn numbers_keep_full_precision() {
    let numbers = "[0.21291890726713458,-9223372036854775808,18446744073709551615,51.248178375505404]";
    let mut lamp = Lamp::default();
    lamp.ask(Update, format!(r#"{{"state": {{"desired": {{"n": {numbers} }} }} }}"#).as_bytes());
    assert!(String::from_utf8(lamp.ask(Get, b"").reply.payload).unwrap().contains(numbers));
}

#[test]
fn version_continues_after_delete() {
    let mut lamp = Lamp::default();
    lamp.desire(&json!({ "old": 1 }));
    let expected = json!({ "delete/accepted": { "version": 1, "timestamp": 2, "clientToken": "t" } });
    assert_eq!(lamp.send(Delete, &json!({ "clientToken": "t" })), expected);
    assert_eq!(lamp.stored.as_ref().unwrap().expires_unix_ms(), Some(2_000 + SHADOW_DELETED_MS));
    let error = json!({ "code": 404, "message": "No shadow exists with name: 'lamp'", "timestamp": 3 });
    assert_eq!(lamp.send(Get, &json!({})), json!({ "get/rejected": error }));
    assert_eq!(lamp.ask(Delete, b"anything").status(), 404);
    assert_eq!(lamp.ask(Update, br#"{"state":{},"version":1}"#).status(), 409);
    let documents = &lamp.send(Update, &json!({ "state": { "desired": { "new": 1 } } }))["update/documents"];
    assert_eq!((&documents["previous"], &documents["current"]["version"]), (&Value::Null, &json!(2)));
    assert_eq!(documents["current"]["state"], json!({ "desired": { "new": 1 } }));
    assert_eq!(lamp.stored.unwrap().expires_unix_ms(), None);
}

#[test]
fn invalid_updates_return_aws_errors() {
    let nested = |levels: usize| {
        format!(r#"{{"state":{{"desired":{}1{}}}}}"#, r#"{"a":"#.repeat(levels), "}".repeat(levels)).into_bytes()
    };
    let token = |bytes: usize| json!({ "state": {}, "clientToken": "t".repeat(bytes) }).to_string().into_bytes();
    let mut lamp = Lamp::default();
    assert_eq!((lamp.ask(Update, &nested(8)).status(), lamp.ask(Update, &token(64)).status()), (200, 200));
    let cases: [(&[u8], u16, &str); 16] = [
        (b"", 400, "Invalid JSON"),
        (b"[]", 400, "Invalid JSON"),
        (br#"{"state":{"desired":{"a":1e999}}}"#, 400, "Invalid JSON"),
        (b"{}", 400, "Missing required node: state"),
        (br#"{"state":1}"#, 400, "State node must be an object"),
        (br#"{"state":{"desired":[]}}"#, 400, "Desired node must be an object"),
        (br#"{"state":{"reported":1}}"#, 400, "Reported node must be an object"),
        (br#"{"state":{},"version":"2"}"#, 400, "Invalid version"),
        (&token(65), 400, "Invalid clientToken"),
        (&nested(9), 400, "JSON contains too many levels of nesting; maximum is 8"),
        (&nested(20_000), 400, "JSON contains too many levels of nesting; maximum is 8"),
        (br#"{"state":{"delta":{}}}"#, 400, "State contains an invalid node"),
        (br#"{"state":{"desired":{"a":[null]}}}"#, 400, "State contains an invalid node"),
        (br#"{"state":{},"version":3}"#, 409, "Version conflict"),
        (&[b' '; 200_000], 413, "The payload exceeds the maximum size allowed"),
        (b"\xff", 415, "Unsupported documented encoding; supported encoding is UTF-8"),
    ];
    for (payload, code, message) in cases {
        let outcome = lamp.ask(Update, payload);
        assert_eq!(
            parsed(&outcome.reply.payload),
            json!({ "code": code, "message": message, "timestamp": lamp.now_s })
        );
        assert_eq!((outcome.status(), outcome.reply.suffix), (code, "update/rejected"));
        assert_eq!((outcome.messages().count(), outcome.messages_after_http().count()), (1, 0));
    }
    assert_eq!(lamp.send(Update, &json!({ "clientToken": "t" }))["update/rejected"]["clientToken"], "t");
    let forbidden = ShadowOutcome::rejected(Get, br#"{"clientToken":"t"}"#, ShadowRejection::Forbidden, 0);
    assert_eq!((forbidden.status(), &parsed(&forbidden.reply.payload)["clientToken"]), (403, &json!("t")));
}

#[test]
fn size_limit_covers_whole_state_and_allows_shrinking() {
    let mut lamp = Lamp::default();
    let max_length = SHADOW_BYTES_DEFAULT - r#"{"desired":{"a":""}}"#.len();
    assert_eq!(lamp.desire(&json!({ "a": "x".repeat(max_length) }))["a"].as_str().unwrap().len(), max_length);
    assert_eq!(lamp.ask(Update, br#"{"state":{"reported":{"b":1}}}"#).status(), 413);
    let now = ShadowStamp { time: ClusterTime::from_ms(0), node: 1, unix_ms: 0 };
    let shrunk = apply(LAMP, lamp.stored.as_ref(), Update, br#"{"state":{"desired":{"a":"x"}}}"#, now, 5);
    assert_eq!(
        shrunk.document.unwrap().state(),
        json!({ "desired": { "a": "x" } }),
        "shrinking must work even with a slow clock"
    );
}

#[test]
fn shadow_list_is_paginated() {
    let list = |token, size| list_named_shadows(["a", "b", "c"], token, size, 1_000).map(|body| parsed(&body));
    assert_eq!(list(None, Some(2)), Ok(json!({ "results": ["a", "b"], "nextToken": "b", "timestamp": 1 })));
    assert_eq!(list(Some("b"), Some(1)), Ok(json!({ "results": ["c"], "timestamp": 1 })));
    assert_eq!(list(Some("c"), None), Ok(json!({ "results": [], "timestamp": 1 })));
    assert_eq!(list(None, Some(0)), Err(ShadowRejection::PageSize));
}

#[test]
fn format_1_stays_readable() {
    let bytes = b"\x01\x0a\x0c\x09\x07\0\0\0\0\0\0\0\x10\xe8\x07\x12\x0b\x09\x07\0\0\0\0\0\0\0\x10\x01\
                  \x1a\x19\x20\x01\x2a\x15\x0a\x07desired\x20\x01\x2a\x08\x0a\x01a\x10\x01\x1a\x011";
    let mut lamp = Lamp::default();
    lamp.desire(&json!({ "a": 1 }));
    assert_eq!(ShadowDocument::decode(bytes).ok(), lamp.stored);
    assert_eq!(lamp.stored.unwrap().encode(), bytes);
    assert_eq!(ShadowDocument::decode(&[2]), Err(ShadowRecordError::Format(2)));
    assert_eq!(ShadowDocument::decode(&[1]), Err(ShadowRecordError::Damaged));
}
