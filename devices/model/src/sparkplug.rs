//! Topics and payloads for a "Sparkplug Aware MQTT Server" (Eclipse Sparkplug 3.0, chapters 4, 6 and 10).
//!
//! The caller retains each non-empty birth unchanged under [`SparkplugTopic::certificate_topic`], and applies
//! [`with_timestamp`] to an NDEATH before delivering it. This module does not parse data messages or check sequence
//! numbers.

use primer_core::text;
use prost::Message;

use crate::limits::LABEL_BYTES_MAX;

/// Prefix of all Sparkplug B topics.
pub const TOPIC_PREFIX: &str = "spBv1.0/";

/// Prefix of the topics for retained births.
pub const CERTIFICATE_PREFIX: &str = "$sparkplug/certificates/";

/// Protobuf key of `Payload.timestamp`: field 1, varint.
const TIMESTAMP_KEY: u64 = 0x08;

/// Protobuf key of `Payload.metrics`: field 2, length-delimited.
const METRIC_KEY: u64 = 0x12;

/// Sparkplug's code for the Boolean data type.
const BOOLEAN: u32 = 11;

/// A lifecycle event of an edge node or device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lifecycle {
    /// NBIRTH or DBIRTH.
    Birth,
    /// NDEATH or DDEATH. The death of an edge node implies the death of all its devices.
    Death,
}

/// A birth or death topic: `spBv1.0/GROUP/TYPE/NODE[/DEVICE]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SparkplugTopic<'a> {
    /// Group identifier.
    pub group: &'a str,
    /// Birth or death.
    pub lifecycle: Lifecycle,
    /// Edge node identifier.
    pub node: &'a str,
    /// Device identifier, or `None` for NBIRTH and NDEATH.
    pub device: Option<&'a str>,
}

impl<'a> SparkplugTopic<'a> {
    /// Parses the topic of an NBIRTH, NDEATH, DBIRTH or DDEATH. Returns `None` for all other topics.
    pub fn parse(topic: &'a str) -> Option<Self> {
        let mut levels = topic.strip_prefix(TOPIC_PREFIX)?.split('/');
        let group = levels.next()?;
        let kind = levels.next()?;
        let node = levels.next()?;
        let device = levels.next();
        let lifecycle = match (kind, device) {
            ("NBIRTH", None) | ("DBIRTH", Some(_)) => Lifecycle::Birth,
            ("NDEATH", None) | ("DDEATH", Some(_)) => Lifecycle::Death,
            _ => return None,
        };
        let is_valid = levels.next().is_none() && [group, node].into_iter().chain(device).all(is_identifier);
        is_valid.then_some(Self { group, lifecycle, node, device })
    }

    /// Returns the topic under which the node's or device's birth is retained, even if this is a death topic
    /// (`tck-id-conformance-mqtt-aware-nbirth-mqtt-topic`, `tck-id-conformance-mqtt-aware-dbirth-mqtt-topic`).
    pub fn certificate_topic(&self) -> String {
        let Self { group, node, .. } = self;
        match self.device {
            Some(device) => format!("{CERTIFICATE_PREFIX}{TOPIC_PREFIX}{group}/DBIRTH/{node}/{device}"),
            None => format!("{CERTIFICATE_PREFIX}{TOPIC_PREFIX}{group}/NBIRTH/{node}"),
        }
    }
}

/// Metadata from a birth or death message. Strings are truncated to [`LABEL_BYTES_MAX`] bytes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SparkplugMetadata {
    /// The `bdSeq` metric. An NDEATH only ends the session whose NBIRTH had the same number.
    pub bd_seq: Option<u64>,
    /// Metric `Properties/Hardware Make`.
    pub manufacturer: Option<String>,
    /// Metric `Properties/Hardware Model`.
    pub model: Option<String>,
    /// The `Properties/FW Version` or `Properties/Firmware Version` metric, falling back to `Properties/FW` or
    /// `Properties/OS Version`. The specification doesn't prescribe a name.
    pub firmware: Option<String>,
}

impl SparkplugMetadata {
    /// Extracts the metadata from a payload, skipping malformed metrics. Returns `None` if the payload is not protobuf.
    pub fn read(mut payload: &[u8]) -> Option<Self> {
        let mut facts = Self::default();
        let mut fallback_firmware = None;
        // Decode metrics one at a time, since a birth can have a hundred thousand of them.
        while !payload.is_empty() {
            let (METRIC_KEY, content) = take_field(&mut payload)? else { continue };
            let Some(metric) = Metric::decode(content).ok().filter(|metric| !metric.is_null) else { continue };
            let label = || metric.string_value.as_deref().and_then(label);
            match metric.name.as_str() {
                "bdSeq" => facts.bd_seq = metric.long_value.or(metric.int_value.map(u64::from)),
                "Properties/Hardware Make" => facts.manufacturer = label(),
                "Properties/Hardware Model" => facts.model = label(),
                "Properties/FW Version" | "Properties/Firmware Version" => facts.firmware = label(),
                "Properties/FW" | "Properties/OS Version" => fallback_firmware = label(),
                _ => {}
            }
        }
        facts.firmware = facts.firmware.or(fallback_firmware);
        Some(facts)
    }
}

/// Returns the payload with its timestamp set to `unix_ms` and all other bytes unchanged
/// (`tck-id-conformance-mqtt-aware-ndeath-timestamp`). If there is no timestamp, one is prepended.
///
/// Returns `None` if the payload is not protobuf; the caller then delivers the original.
pub fn with_timestamp(mut payload: &[u8], unix_ms: u64) -> Option<Vec<u8>> {
    let timestamp = Payload { timestamp: Some(unix_ms), metrics: Vec::new() }.encode_to_vec();
    let mut stamped = Vec::with_capacity(payload.len() + timestamp.len());
    let mut position = None;
    while !payload.is_empty() {
        let before = payload;
        if take_field(&mut payload)?.0 == TIMESTAMP_KEY {
            position.get_or_insert(stamped.len());
        } else {
            stamped.extend_from_slice(before.get(..before.len() - payload.len())?);
        }
    }
    let position = position.unwrap_or(0);
    stamped.splice(position..position, timestamp);
    Some(stamped)
}

/// Returns the topic and payload of a `Node Control/Rebirth` NCMD, or `None` if an identifier is invalid.
///
/// The caller publishes the command at QoS 0 without the retain flag. The edge node then resends all its births.
pub fn rebirth_command(group: &str, node: &str, now_unix_ms: u64) -> Option<(String, Vec<u8>)> {
    let timestamp = Some(now_unix_ms);
    let name = "Node Control/Rebirth".to_owned();
    let metric = Metric { name, timestamp, datatype: BOOLEAN, boolean_value: Some(true), ..Metric::default() };
    let payload = Payload { timestamp, metrics: vec![metric] }.encode_to_vec();
    (is_identifier(group) && is_identifier(node)).then(|| (format!("{TOPIC_PREFIX}{group}/NCMD/{node}"), payload))
}

/// The fields of Sparkplug's `Payload` that are used here.
#[derive(Message)]
struct Payload {
    #[prost(uint64, optional, tag = "1")]
    timestamp: Option<u64>,
    #[prost(message, repeated, tag = "2")]
    metrics: Vec<Metric>,
}

/// The fields of Sparkplug's `Payload.Metric` that are used here.
#[derive(Message)]
struct Metric {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(uint64, optional, tag = "3")]
    timestamp: Option<u64>,
    #[prost(uint32, tag = "4")]
    datatype: u32,
    #[prost(bool, tag = "7")]
    is_null: bool,
    #[prost(uint32, optional, tag = "10")]
    int_value: Option<u32>,
    #[prost(uint64, optional, tag = "11")]
    long_value: Option<u64>,
    #[prost(bool, optional, tag = "14")]
    boolean_value: Option<bool>,
    #[prost(string, optional, tag = "15")]
    string_value: Option<String>,
}

/// Sanitizes and truncates a device-supplied name or version. Returns `None` if the result is empty.
pub(crate) fn label(text: &str) -> Option<String> {
    let clean = text::cleaned(text.trim());
    clean.get(..clean.floor_char_boundary(LABEL_BYTES_MAX)).filter(|label| !label.is_empty()).map(str::to_owned)
}

fn is_identifier(level: &str) -> bool {
    !level.is_empty() && !level.contains(['/', '+', '#'])
}

/// Splits a protobuf field off the front and returns its key and content (empty for a varint). Round-tripping the whole
/// payload through prost would lose unknown fields.
fn take_field<'a>(bytes: &mut &'a [u8]) -> Option<(u64, &'a [u8])> {
    let key = take_varint(bytes).filter(|key| key >> 3 != 0)?;
    let length = match key & 7 {
        0 => take_varint(bytes).map(|_| 0)?,
        1 => 8,
        2 => usize::try_from(take_varint(bytes)?).ok()?,
        5 => 4,
        _ => return None,
    };
    Some((key, bytes.split_off(..length)?))
}

fn take_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = *bytes.split_off_first()?;
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Metric `bdSeq` of type Int64 with the value 3.
    const BD_SEQ: &[u8] = b"\x12\x0b\x0a\x05bdSeq\x20\x04\x58\x03";

    #[test]
    fn birth_and_death_topics_are_parsed() {
        for (topic, lifecycle, certificate) in [
            ("spBv1.0/g/NBIRTH/n", Lifecycle::Birth, "$sparkplug/certificates/spBv1.0/g/NBIRTH/n"),
            ("spBv1.0/g/NDEATH/n", Lifecycle::Death, "$sparkplug/certificates/spBv1.0/g/NBIRTH/n"),
            ("spBv1.0/g/DBIRTH/n/d", Lifecycle::Birth, "$sparkplug/certificates/spBv1.0/g/DBIRTH/n/d"),
            ("spBv1.0/g/DDEATH/n/d", Lifecycle::Death, "$sparkplug/certificates/spBv1.0/g/DBIRTH/n/d"),
        ] {
            let parsed = SparkplugTopic::parse(topic).unwrap();
            assert_eq!((parsed.lifecycle, parsed.certificate_topic().as_str()), (lifecycle, certificate));
        }
        for rest in ["g/NDATA/n", "g/NBIRTH/n/d", "g/DBIRTH/n", "g/DBIRTH/n/d/e", "g/NBIRTH/", "STATE/host"] {
            assert_eq!(SparkplugTopic::parse(&format!("spBv1.0/{rest}")), None, "{rest}");
        }
    }

    #[test]
    fn metadata_is_extracted_and_truncated() {
        let text = |name: &str, value: &str| Metric {
            name: format!("Properties/{name}"),
            string_value: Some(value.to_owned()),
            ..Metric::default()
        };
        let metrics = vec![text("FW Version", "1.2"), text("OS Version", "9"), text("Hardware Model", &"€".repeat(99))];
        let payload = [BD_SEQ, &Payload { timestamp: Some(1), metrics }.encode_to_vec()].concat();
        let model = Some("€".repeat(42));
        let firmware = Some("1.2".to_owned());
        let expected = SparkplugMetadata { bd_seq: Some(3), manufacturer: None, model, firmware };
        assert_eq!(SparkplugMetadata::read(&payload), Some(expected));
        assert_eq!(SparkplugMetadata::read(b"\x12\x05ab"), None);
    }

    #[test]
    fn with_timestamp_preserves_other_fields() {
        let old: &[u8] = b"\x08\x01";
        let new: &[u8] = b"\x08\xac\x02";
        let unknown: &[u8] = b"\x35abcd\x18\x80\x00";
        for (before, after) in [
            ([old, BD_SEQ, unknown], [new, BD_SEQ, unknown]),
            ([BD_SEQ, old, unknown], [BD_SEQ, new, unknown]),
            ([old, BD_SEQ, old], [new, BD_SEQ, b""]),
            ([b"", BD_SEQ, b""], [new, BD_SEQ, b""]),
        ] {
            assert_eq!(with_timestamp(&before.concat(), 300), Some(after.concat()));
        }
        assert_eq!((with_timestamp(b"\x08\x80", 300), with_timestamp(b"offline", 300)), (None, None));
    }

    #[test]
    fn rebirth_command_encodes_true_without_sequence_number() {
        let payload = b"\x08\x05\x12\x1c\x0a\x14Node Control/Rebirth\x18\x05\x20\x0b\x70\x01".to_vec();
        assert_eq!(rebirth_command("g", "n", 5), Some(("spBv1.0/g/NCMD/n".to_owned(), payload)));
        assert_eq!(rebirth_command("g", "n/d", 5), None);
    }

    proptest! {
        #[test]
        fn with_timestamp_preserves_metadata_for_any_payload(tail in proptest::collection::vec(0..40_u8, 0..12), unix_ms: u64) {
            let payload = [BD_SEQ, &tail].concat();
            let stamped = with_timestamp(&payload, unix_ms);
            prop_assert_eq!(stamped.and_then(|stamped| SparkplugMetadata::read(&stamped)), SparkplugMetadata::read(&payload));
        }
    }
}
