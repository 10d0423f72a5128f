//! `-F FORMAT` and `--json`: select which parts of a message are printed.

use base64::{Engine, engine::general_purpose::STANDARD};
use jiff::Timestamp;
use primer_mqtt::{client::ClientMessage, codec::properties::Property};
use serde_json::{Value, json};

/// Letters that may follow a `%`.
const FIELDS: &str = "tpxlqrIUj";

/// A parsed output format for messages.
#[derive(Debug, Clone)]
pub(crate) struct OutputFormat(Vec<FormatPart>);

#[derive(Debug, Clone, Copy)]
enum FormatPart {
    Character(char),
    /// One of [`FIELDS`].
    Field(char),
}

impl OutputFormat {
    pub(crate) fn json() -> Self {
        Self(vec![FormatPart::Field('j')])
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut parts = Vec::new();
        let mut characters = text.chars();
        while let Some(first) = characters.next() {
            let second = ['%', '\\'].contains(&first).then(|| characters.next()).flatten();
            parts.push(match (first, second) {
                ('%', Some(letter)) if FIELDS.contains(letter) => FormatPart::Field(letter),
                ('\\', Some('n')) => FormatPart::Character('\n'),
                ('\\', Some('t')) => FormatPart::Character('\t'),
                ('%' | '\\', _) if second != Some(first) => {
                    return Err(format!("% must be followed by % or one of {FIELDS}, and \\ by \\, n or t"));
                }
                _ => FormatPart::Character(first),
            });
        }
        Ok(Self(parts))
    }

    pub(crate) fn print(&self, message: &ClientMessage, now: Timestamp, out: &mut Vec<u8>) {
        for part in &self.0 {
            let text = match part {
                FormatPart::Field('p') => {
                    out.extend_from_slice(&message.payload);
                    continue;
                }
                FormatPart::Field('t') => message.topic.clone(),
                FormatPart::Field('x') => message.payload.iter().map(|byte| format!("{byte:02x}")).collect(),
                FormatPart::Field('l') => message.payload.len().to_string(),
                FormatPart::Field('q') => (message.qos as u8).to_string(),
                FormatPart::Field('r') => u8::from(message.retain).to_string(),
                FormatPart::Field('I') => format!("{now:.3}"),
                FormatPart::Field('U') => now.strftime("%s%.9f").to_string(),
                FormatPart::Field(_) => object(message, now).to_string(),
                FormatPart::Character(character) => character.to_string(),
            };
            out.extend_from_slice(text.as_bytes());
        }
    }
}

/// Converts a message to JSON, using the same field names as an HTTP sink.
fn object(message: &ClientMessage, now: Timestamp) -> Value {
    let ClientMessage { topic, payload, qos, retain, properties, .. } = message;
    let mut object = json!({"topic": topic, "time_ms": now.as_millisecond(), "qos": *qos as u8, "retain": retain});
    match std::str::from_utf8(payload) {
        Ok(text) => object["payload"] = text.into(),
        Err(_) => object["payload_base64"] = STANDARD.encode(payload).into(),
    }
    for property in properties.as_properties().iter() {
        match property {
            Property::UserProperty(name, value) => object["user_properties"][name] = value.into(),
            Property::ContentType(text) => object["content_type"] = text.into(),
            Property::ResponseTopic(text) => object["response_topic"] = text.into(),
            Property::CorrelationData(bytes) => object["correlation_base64"] = STANDARD.encode(bytes).into(),
            Property::MessageExpiry(seconds) => object["expiry_s"] = seconds.into(),
            _ => {}
        }
    }
    object
}

#[cfg(test)]
mod tests {
    use primer_mqtt::codec::{packet::QoS, properties::PropertiesBuf};

    use super::*;

    #[test]
    fn format_prints_known_fields_and_rejects_unknown() {
        let mut properties = PropertiesBuf::new();
        properties.push(&Property::UserProperty("unit", "C"));
        let message = ClientMessage {
            topic: "a".into(),
            payload: "21".into(),
            qos: QoS::AtLeastOnce,
            retain: true,
            properties,
            mid: 1,
        };
        let mut out = Vec::new();
        let now = Timestamp::from_millisecond(1_500).unwrap();
        OutputFormat::parse(r"%t %p %x %l %q %r %I %U 100%%\n%j").unwrap().print(&message, now, &mut out);
        let fields = "a 21 3231 2 1 1 1970-01-01T00:00:01.500Z 1.500000000 100%";
        let object =
            r#"{"payload":"21","qos":1,"retain":true,"time_ms":1500,"topic":"a","user_properties":{"unit":"C"}}"#;
        assert_eq!(String::from_utf8_lossy(&out), format!("{fields}\n{object}"));
        assert!(["%", "%5t", r"\e"].into_iter().all(|wrong| OutputFormat::parse(wrong).is_err()));
    }
}
