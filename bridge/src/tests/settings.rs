//! How changes to each setting are applied to a running bridge.

use documented::DocumentedFields;
use serde_json::{Value, json};

use crate::{BridgeDefinition, plan::BridgePlan};

/// Settings that a connection reads from the current plan, or that the supervisor applies to the outbox.
fn without_reconnect() -> Value {
    json!({
        "out": [{"topic": "b"}], "in": [{"topic": "c"}], "rate": 5, "rate_bytes": "1K", "timestamp": true,
        "wait_for_remote": "1s", "max_bytes": "1M", "max_messages": 5, "overflow": "reject", "ttl": "1h",
        "live_first": true, "retry": ["5s"],
    })
}

fn with_reconnect() -> [Value; 3] {
    [
        json!({
            "address": "mqtt://other", "enabled": false, "node": "n", "client_id": "c", "username": "u",
            "password": "p", "password_file": "f", "sas_key": "k", "version": "3.1.1", "keep_alive": "5s",
            "session_expiry": "1h", "proxy": "http://p", "bind": "127.0.0.1", "tcp_user_timeout": "5s",
        }),
        json!({
            "cafile": "f", "capath": "d", "tls_use_os_certs": true, "certfile": "f", "keyfile": "f", "alpn": "a",
            "insecure": true, "tls_version": "1.3", "ciphers": "c", "ack_timeout": "5s", "prefer_first": false,
            "lazy": {}, "notify": "n", "notify_remote": false, "loop_detection": true, "compress": false,
        }),
        json!({
            "receive_maximum": 5, "max_packet_size": "1K", "topic_alias_maximum": 5, "connections": 2,
            "retain": false, "batch": 5, "body": "lines", "headers": {"a": "b"}, "table": "t",
            "columns": {"a": "topic"}, "upsert_key": ["a"], "sasl": "plain",
        }),
    ]
}

#[test]
fn every_bridge_setting_is_applied_live_or_by_reconnecting() {
    let base = json!({"address": "mqtt://far", "out": [{"topic": "a"}]});
    let plan = || BridgePlan::new("up", serde_json::from_value(base.clone()).unwrap()).unwrap();
    let tables = with_reconnect().map(|table| (table, false)).into_iter().chain([(without_reconnect(), true)]);
    let mut covered = Vec::new();
    for (table, stays_connected) in tables {
        for (key, value) in table.as_object().unwrap() {
            let mut definition = base.clone();
            definition[key] = value.clone();
            // Not validated, because some settings are only valid for other kinds of remote.
            let mut changed = plan();
            changed.definition = serde_json::from_value(definition).unwrap();
            assert_ne!(changed.definition, plan().definition, "{key}");
            assert_eq!(plan().connects_like(&changed), stays_connected, "{key}");
            covered.push(key.clone());
        }
    }
    for field in BridgeDefinition::FIELD_NAMES {
        let key = if *field == "inward" { "in" } else { field };
        assert!(covered.iter().any(|known| known == key), "`{key}` is missing");
    }
}
