//! Reads the queued and retained messages in a dump without restoring it. Only one line is held in memory at a time.

use std::io::BufRead;

use primer_core::properties::{MessageProperty, put};

use super::{
    DumpError,
    format::{DumpDestination, DumpLine, DumpedProperties},
    lines::LineReader,
    queue_lines::{DeadLetterInfo, DumpedPublishOptions, QueuePlacement},
};
use crate::format::DumpLineError;

/// A message read from a dump.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScannedMessage<'a> {
    /// The topic that the message was published to.
    pub topic: &'a str,
    /// The decoded payload.
    pub payload: &'a [u8],
    /// Properties, in the encoding of [`primer_core::properties`].
    pub properties: &'a [u8],
    /// Expiry time, or `None` if the message never expires.
    pub expires_unix_ms: Option<u64>,
    /// QoS of the retained message; `None` if the message is not retained.
    pub retained: Option<u8>,
    /// The message's position in each queue that holds it.
    pub places: Vec<ScannedPlace>,
}

/// Position of a message in a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScannedPlace {
    /// Name of the queue.
    pub queue: String,
    /// Position in the queue.
    pub position: u64,
    /// Priority, 0 to 9.
    pub priority: u8,
    /// When the message was published.
    pub published_unix_ms: u64,
    /// Expiry time in this queue, if earlier than the message's own.
    pub expires_unix_ms: Option<u64>,
    /// The publisher's client ID.
    pub publisher: Option<String>,
    /// The publisher's user name.
    pub user: Option<String>,
    /// Ordering key.
    pub key: Option<Box<[u8]>>,
    /// Message ID used for deduplication.
    pub id: Option<Box<[u8]>>,
    /// Quality of service, 0 to 2.
    pub qos: u8,
    /// True if the message was published with the retain flag.
    pub retain: bool,
    /// Number of mapping rules that the message has passed through.
    pub hops: u8,
    /// For a dead letter: the source queue, the reason and the delivery count.
    pub dead: Option<(String, String, u32)>,
}

/// Calls `each` for every message in dump order, until it returns false. Truncation or corruption is only detected at
/// the end of the dump.
///
/// # Errors
/// Returns an error if the dump is invalid. Earlier messages will already have been passed to `each`.
pub fn scan(input: impl BufRead, each: &mut dyn FnMut(ScannedMessage<'_>) -> bool) -> Result<(), DumpError> {
    let (mut lines, _) = LineReader::begin(input)?;
    loop {
        let number = lines.number + 1;
        let Some(line) = lines.next()? else { return Ok(()) };
        let DumpLine::Message(message) = line else { continue };
        let mut retained = None;
        let mut places = Vec::new();
        for to in message.to {
            match to {
                DumpDestination::Queue(place) => places.push(to_scanned_place(place)),
                DumpDestination::Retained { qos, .. } => retained = Some(qos),
                DumpDestination::Session { .. } => {}
            }
        }
        if retained.is_none() && places.is_empty() {
            continue;
        }
        let properties = encoded(&message.properties).map_err(|DumpLineError { reason, expected }| {
            DumpError::Line { line: number, reason, expected: expected.to_owned() }
        })?;
        let should_continue = each(ScannedMessage {
            topic: &message.topic,
            payload: &message.payload.0,
            properties: &properties,
            expires_unix_ms: message.expires_unix_ms,
            retained,
            places,
        });
        if !should_continue {
            return Ok(());
        }
    }
}

fn to_scanned_place(place: QueuePlacement) -> ScannedPlace {
    let QueuePlacement {
        name,
        position,
        priority,
        published_unix_ms,
        expires_unix_ms,
        publisher,
        key,
        id,
        dead,
        user,
        ..
    } = place;
    let DumpedPublishOptions { qos, retain, hops } =
        place.sent.unwrap_or(DumpedPublishOptions { qos: 1, retain: false, hops: 0 });
    ScannedPlace {
        queue: name,
        position,
        priority,
        published_unix_ms,
        expires_unix_ms,
        publisher,
        user,
        key: key.map(|key| key.0),
        id: id.map(|id| id.0),
        qos,
        retain,
        hops,
        dead: dead.map(|DeadLetterInfo { queue, reason, deliveries, .. }| (queue, reason, deliveries)),
    }
}

fn encoded(properties: &DumpedProperties<'_>) -> Result<Vec<u8>, DumpLineError> {
    let DumpedProperties { payload_format, content_type, response_topic, correlation_data, user } = properties;
    let mut out = Vec::new();
    let mut all: Vec<MessageProperty<'_>> = Vec::new();
    all.extend(payload_format.map(|format| MessageProperty::IsText(format == 1)));
    all.extend(content_type.as_deref().map(MessageProperty::ContentType));
    all.extend(response_topic.as_deref().map(MessageProperty::ResponseTopic));
    all.extend(correlation_data.as_ref().map(|data| MessageProperty::CorrelationData(&data.0)));
    all.extend(user.iter().map(|(name, value)| MessageProperty::User(name, value)));
    if all.into_iter().all(|property| put(&mut out, property)) {
        return Ok(out);
    }
    Err(DumpLineError { reason: "property is too long".to_owned(), expected: "at most 65,535 bytes" })
}

#[cfg(test)]
mod tests {
    use primer_core::properties::PropertyIter;

    use super::*;

    #[test]
    fn scan_yields_queued_and_retained_messages_with_metadata() {
        let dump = concat!(
            r#"{"primer_dump":{"format":8,"program":"0","time":"","incarnation":0}}"#,
            "\n",
            r#"{"queue":{"name":"q","paused":false,"next":0,"groups":[]}}"#,
            "\n",
            r#"{"message":{"sequence":1,"topic":"a/b","payload":"NDI=","properties":{"user":[["unit","bar"]]},"#,
            r#""to":[{"retained":{"position":0,"qos":1}},{"queue":{"name":"q","position":4,"priority":7,"#,
            r#""published_unix_ms":99,"publisher":"shop","key":{"base64":"/w=="},"#,
            r#""sent":{"qos":2,"retain":true,"hops":3},"dead":{"queue":"o","group":"","reason":"rule","#,
            r#""deliveries":2,"died_unix_ms":1}}}]}}"#,
            "\n",
            r#"{"message":{"sequence":2,"topic":"d","payload":"","to":[{"session":{"client_id":"c","position":0,"#,
            r#""qos":1,"retain":false}}]}}"#,
            "\n",
        );
        let end = format!(
            r#"{{"end":{{"sessions":0,"queues":1,"tables":0,"rows":0,"messages":2,"left_out":0,"crc32c":"{:08x}"}}}}"#,
            crc32c::crc32c(dump.as_bytes())
        );
        let mut count = 0;
        let mut visit = |message: ScannedMessage<'_>| {
            count += 1;
            assert_eq!((message.topic, message.payload, message.retained), ("a/b", &b"42"[..], Some(1)));
            assert_eq!(PropertyIter::of(message.properties).user("unit"), Some("bar"));
            let [place] = &message.places[..] else { panic!("expected exactly one place: {message:?}") };
            assert_eq!((&*place.queue, place.position, place.priority, place.published_unix_ms), ("q", 4, 7, 99));
            assert_eq!((place.publisher.as_deref(), place.key.as_deref()), (Some("shop"), Some(&b"\xFF"[..])));
            assert_eq!((place.qos, place.retain, place.hops), (2, true, 3));
            assert_eq!(place.dead, Some(("o".to_owned(), "rule".to_owned(), 2)));
            true
        };
        scan(format!("{dump}{end}").as_bytes(), &mut visit).unwrap();
        assert!(matches!(scan(dump.as_bytes(), &mut visit), Err(DumpError::CutOff { line: 4 })));
        assert_eq!(count, 2);
    }
}
