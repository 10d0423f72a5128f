//! Encoded records, as stored and forwarded by replicas. The format is [`RecordContent`].

use primer_core::{message::NEVER_MS, message_bytes, queue::name};

use super::{
    query::{PublishedOnly, RecordContent},
    wire::{Bytes, LogBatch, Message as _},
};

/// A record's offset, timestamp and bytes.
pub type EncodedRecord = (u64, u64, Bytes);

/// Returns the topic of an encoded record, without decoding the rest.
#[must_use]
pub fn topic_of(mut encoded: &[u8]) -> Option<&str> {
    // `RecordContent::message` is the first field, so its key, length and bytes come first.
    let _key = encoded.split_off_first()?;
    let len = prost::decode_length_delimiter(&mut encoded).ok()?;
    Some(message_bytes::parts(encoded.get(..len)?, NEVER_MS)?.topic)
}

/// Returns the timestamp that readers see for a record, in milliseconds since 1970.
///
/// A row carries its batch's timestamp, which never decreases along the log. The record's own timestamp may be earlier.
#[must_use]
pub fn time_of((_, batch_unix_ms, encoded): &EncodedRecord) -> u64 {
    let published_ms = PublishedOnly::decode(&encoded[..]).ok().and_then(|only| only.published_unix_ms);
    published_ms.map_or(*batch_unix_ms, |published_ms| published_ms.min(*batch_unix_ms))
}

/// Returns the offset just past the last of these records whose own timestamp is before `unix_ms`.
pub fn end_before_time(rows: impl Iterator<Item = EncodedRecord>, unix_ms: u64) -> Option<u64> {
    rows.filter(|row| time_of(row) < unix_ms).last().map(|(offset, ..)| offset + 1)
}

/// Returns true if there is no filter or the filter matches `topic`. Unlike in a subscription, wildcards also match
/// topics that start with `$`, because `#` must select the whole log.
#[must_use]
pub fn matches(filter: Option<&str>, topic: &str) -> bool {
    filter.is_none_or(|filter| name::matches(filter, topic))
}

/// Returns true if there is no filter or the filter matches the encoded record's topic.
#[must_use]
pub fn is_wanted(filter: Option<&str>, encoded: &[u8]) -> bool {
    filter.is_none() || topic_of(encoded).is_some_and(|topic| matches(filter, topic))
}

/// Returns an encoded record with its publish time set. An existing publish time is kept.
#[must_use]
pub fn dated(encoded: &Bytes, unix_ms: u64) -> Bytes {
    let Ok(mut content) = RecordContent::decode(encoded.clone()) else { return encoded.clone() };
    content.published_unix_ms.get_or_insert(unix_ms);
    content.encode_to_vec().into()
}

/// Returns an encoded record with its publish time removed.
pub(super) fn without_publish_time(encoded: &Bytes) -> Bytes {
    let Ok(content) = RecordContent::decode(encoded.clone()) else { return encoded.clone() };
    RecordContent { published_unix_ms: None, ..content }.encode_to_vec().into()
}

/// Returns the offset, timestamp and bytes of each record in `batches`.
pub fn rows<'b>(batches: impl Iterator<Item = &'b LogBatch>) -> impl Iterator<Item = EncodedRecord> {
    batches.flat_map(|batch| {
        (batch.first()..).zip(&batch.records).map(|(offset, record)| (offset, batch.end.unix_ms, record.clone()))
    })
}
