//! Reads the entries that bridges stored in store format 5 (docs/format.md#10-older-formats).

use std::collections::BTreeMap;

use serde_json::Value;

use crate::definition::BridgeDefinition;

/// Settings by their name in store format 5 and their current name.
const RENAMED: [(&str, &str); 4] = [
    ("dead_after", "tcp_user_timeout"),
    ("hold", "wait_for_remote"),
    ("marks", "loop_detection"),
    ("stamp", "timestamp"),
];

/// Parses a stored definition. Store format 5 wrapped the settings in `{"keys": ..., "by": ...}`.
pub(crate) fn decode_definition(json: &[u8]) -> serde_json::Result<BridgeDefinition> {
    let mut stored: Value = serde_json::from_slice(json)?;
    let Some(Value::Object(mut keys)) = stored.get_mut("keys").map(Value::take) else {
        return serde_json::from_value(stored);
    };
    for (former, current) in RENAMED {
        if let Some(value) = keys.remove(former) {
            keys.insert(current.to_owned(), value);
        }
    }
    serde_json::from_value(keys.into())
}

/// Persistent state key: the whole default client ID of a bridge in a cluster, where each bridge had its own prefix.
pub(crate) const CLIENT_ID: &str = "client_id";

/// Returns true if a bridge has connected with the hostname as the prefix of its client ID, given the entries of a
/// table without a site ID. A different client ID would abandon the session on the remote.
pub(crate) fn has_used_host_name(entries: &BTreeMap<String, Vec<u8>>) -> bool {
    entries.keys().filter_map(|key| key.strip_suffix("/met")).any(|name| {
        // A standalone node did not store the definitions from its files.
        let definition = entries.get(name).and_then(|json| decode_definition(json).ok());
        definition.is_none_or(|definition| definition.client_id.is_none())
            && !entries.contains_key(&format!("{name}/{CLIENT_ID}"))
    })
}

/// Returns the hostname as store format 5 determined it: only on Linux, and including any `.local`.
pub(crate) fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or("localhost").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn has_used(entries: &[(&str, &str)]) -> bool {
        let entries = entries.iter().map(|(key, value)| ((*key).to_owned(), value.as_bytes().to_vec()));
        has_used_host_name(&entries.collect())
    }

    #[test]
    fn host_name_is_kept_only_after_connection_with_it() {
        let (bridge, met) = (("up", r#"{"keys":{},"by":null}"#), ("up/met", "true"));
        assert!(has_used(&[bridge, met]));
        assert!(has_used(&[met]));
        assert!(!has_used(&[bridge, met, ("up/client_id", r#""first.node.up""#)]));
        assert!(!has_used(&[bridge]));
        assert!(!has_used(&[("up", r#"{"client_id":"own"}"#), met]));
    }
}
