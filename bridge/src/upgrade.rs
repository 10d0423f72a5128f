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

/// Returns the prefix of the default client IDs that bridges have already connected with, given the entries of a table
/// without a site ID. A different client ID would abandon the session on the remote.
///
/// Store format 5 used the hostname. A cluster stored the whole client ID, so that all nodes used the same one.
pub(crate) fn former_site_id(entries: &BTreeMap<String, Vec<u8>>, host_name: &str) -> Option<String> {
    entries.keys().filter_map(|key| key.strip_suffix("/met")).find_map(|name| {
        if decode_definition(entries.get(name)?).ok()?.client_id.is_some() {
            return None;
        }
        let Some(shared) = entries.get(&format!("{name}/client_id")) else { return Some(host_name.to_owned()) };
        let client_id: String = serde_json::from_slice(shared).ok()?;
        client_id.strip_suffix(&format!(".{name}")).map(str::to_owned)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site_id(entries: &[(&str, &str)]) -> Option<String> {
        let entries = entries.iter().map(|(key, value)| ((*key).to_owned(), value.as_bytes().to_vec()));
        former_site_id(&entries.collect(), "host")
    }

    #[test]
    fn former_site_id_requires_connection_with_default_client_id() {
        let (bridge, met) = (("up", r#"{"keys":{},"by":null}"#), ("up/met", "true"));
        assert_eq!(site_id(&[bridge, met]).as_deref(), Some("host"));
        assert_eq!(site_id(&[bridge, met, ("up/client_id", r#""first.node.up""#)]).as_deref(), Some("first.node"));
        assert_eq!(site_id(&[bridge]), None);
        assert_eq!(site_id(&[("up", r#"{"client_id":"own"}"#), met]), None);
    }
}
