//! Home Assistant MQTT discovery: parses announcement topics and the device descriptions that they carry.
//!
//! Source: "MQTT Discovery" in the documentation for Home Assistant's MQTT integration. This module ignores entities
//! and supports only the default prefix. An empty retained payload withdraws an announcement.

use serde_json::Value;

use crate::{
    limits::{ANNOUNCED_IDENTIFIERS_MAX, ANNOUNCEMENT_BYTES_MAX},
    sparkplug::label,
};

/// Prefix of all discovery topics.
pub const TOPIC_PREFIX: &str = "homeassistant/";

/// An announcement topic: `homeassistant/COMPONENT/[NODE/]OBJECT/config`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiscoveryTopic<'a> {
    /// The entity type, such as `sensor`, or `device` if a single message announces all of a device's entities.
    pub component: &'a str,
    /// Optional level for structuring topics, often the name of the device.
    pub node: Option<&'a str>,
    /// Identifier of the entity or device.
    pub object: &'a str,
}

impl<'a> DiscoveryTopic<'a> {
    /// Parses an announcement topic. Returns `None` for any other topic, including those with a level that doesn't
    /// match `[a-zA-Z0-9_-]+`, which Home Assistant ignores.
    pub fn parse(topic: &'a str) -> Option<Self> {
        let (component, rest) = topic.strip_prefix(TOPIC_PREFIX)?.strip_suffix("/config")?.split_once('/')?;
        let (node, object) = rest.split_once('/').map_or((None, rest), |(node, object)| (Some(node), object));
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-');
        let is_level = |level: &str| !level.is_empty() && level.bytes().all(is_allowed);
        [component, object].into_iter().chain(node).all(is_level).then_some(Self { component, node, object })
    }
}

/// The device described in an announcement. Strings are truncated to [`crate::limits::LABEL_BYTES_MAX`] bytes.
///
/// Firmware often describes the device only in the first announcement and repeats just the identifiers in later ones,
/// so a missing field does not clear a known value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AnnouncedDevice {
    /// The first [`ANNOUNCED_IDENTIFIERS_MAX`] entries of `identifiers` or `ids`. Empty if the device has only
    /// `connections`.
    pub identifiers: Vec<String>,
    /// The device's `name`, as opposed to the entity's.
    pub name: Option<String>,
    /// `manufacturer` or `mf`.
    pub manufacturer: Option<String>,
    /// `model` or `mdl`.
    pub model: Option<String>,
    /// `sw_version` or `sw`.
    pub firmware: Option<String>,
}

impl AnnouncedDevice {
    /// Parses the `device` or `dev` object in a payload, skipping fields of the wrong type. Returns `None` if the
    /// payload is not JSON, has no device, or exceeds [`ANNOUNCEMENT_BYTES_MAX`] bytes.
    pub fn read(payload: &[u8]) -> Option<Self> {
        if payload.len() > ANNOUNCEMENT_BYTES_MAX {
            return None;
        }
        let announcement: Value = serde_json::from_slice(payload).ok()?;
        let device = announcement.get("dev").or_else(|| announcement.get("device"))?.as_object()?;
        let field = |short: &str, long: &str| device.get(short).or_else(|| device.get(long));
        let identifiers = match field("ids", "identifiers") {
            Some(Value::Array(list)) => list.iter().filter_map(text).take(ANNOUNCED_IDENTIFIERS_MAX).collect(),
            single => single.and_then(text).into_iter().collect(),
        };
        Some(Self {
            identifiers,
            name: device.get("name").and_then(text),
            manufacturer: field("mf", "manufacturer").and_then(text),
            model: field("mdl", "model").and_then(text),
            firmware: field("sw", "sw_version").and_then(text),
        })
    }
}

/// Converts a value to a label. As in Home Assistant, numbers are accepted as well as strings.
fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => label(text),
        Value::Number(number) => label(&number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::limits::LABEL_BYTES_MAX;

    fn read(payload: &Value) -> Option<AnnouncedDevice> {
        AnnouncedDevice::read(payload.to_string().as_bytes())
    }

    #[test]
    fn discovery_topic_node_is_optional() {
        let parts = |topic| DiscoveryTopic::parse(topic).map(|topic| (topic.component, topic.node, topic.object));
        assert_eq!(parts("homeassistant/sensor/t-1/config"), Some(("sensor", None, "t-1")));
        assert_eq!(parts("homeassistant/binary_sensor/n/config/config"), Some(("binary_sensor", Some("n"), "config")));
        assert_eq!(parts("homeassistant/device/0AFFD2/config"), Some(("device", None, "0AFFD2")));
        for rest in ["status", "sensor/config", "sensor//config", "sensor/t/state", "a/b/c/d/config", "a/b c/config"] {
            assert_eq!(DiscoveryTopic::parse(&format!("homeassistant/{rest}")), None, "{rest}");
        }
    }

    #[test]
    fn abbreviated_keys_match_full_keys() {
        let long = json!({ "identifiers": ["a"], "name": "N", "manufacturer": "F", "model": "M", "sw_version": "2" });
        let short = json!({ "ids": "a", "name": "N", "mf": "F", "mdl": "M", "sw": 2 });
        let [name, manufacturer, model, firmware] = ["N", "F", "M", "2"].map(|text| Some(text.to_owned()));
        let expected = Some(AnnouncedDevice { identifiers: vec!["a".to_owned()], name, manufacturer, model, firmware });
        assert_eq!(read(&json!({ "name": "entity", "device": long })), expected);
        assert_eq!(read(&json!({ "dev": short, "cmps": {} })), expected);
    }

    #[test]
    fn oversized_or_invalid_payloads_are_truncated_or_ignored() {
        let device = read(&json!({ "dev": { "ids": vec!["a"; 99], "name": "n".repeat(999), "mdl": [] } })).unwrap();
        assert_eq!((device.identifiers.len(), device.model), (ANNOUNCED_IDENTIFIERS_MAX, None));
        assert_eq!(device.name.unwrap().len(), LABEL_BYTES_MAX);
        assert_eq!(read(&json!({ "dev": { "name": "n".repeat(ANNOUNCEMENT_BYTES_MAX) } })), None);
        for payload in ["", "[]", "{", r#"{"name":"entity"}"#, r#"{"dev":1}"#] {
            assert_eq!(AnnouncedDevice::read(payload.as_bytes()), None, "{payload}");
        }
    }
}
