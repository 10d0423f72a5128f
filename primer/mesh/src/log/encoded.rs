//! Records in their encoded form, as replicas keep them and pass them on. The format is [`Content`].

use primer_core::{message::NEVER_MS, message_bytes, queue::name};

use super::{
    query::{Content, PublishedOnly},
    wire::{Batch, Bytes, Message as _},
};

/// Offset, time and bytes of a record.
pub type Row = (u64, u64, Bytes);

/// Returns the topic of an encoded record, without decoding the rest.
#[must_use]
pub fn topic_of(mut encoded: &[u8]) -> Option<&str> {
    // `Content::message` is the first field: its key, its length, and then its bytes.
    let _key = encoded.split_off_first()?;
    let len = prost::decode_length_delimiter(&mut encoded).ok()?;
    Some(message_bytes::parts(encoded.get(..len)?, NEVER_MS)?.topic)
}

/// Returns the time that readers see for a record, in milliseconds since 1970.
///
/// The time of a row is that of its batch, which never decreases along the log. A record's own time may be earlier.
#[must_use]
pub fn time_of((_, batch_unix_ms, encoded): &Row) -> u64 {
    let published_ms = PublishedOnly::decode(&encoded[..]).ok().and_then(|only| only.published_unix_ms);
    published_ms.map_or(*batch_unix_ms, |published_ms| published_ms.min(*batch_unix_ms))
}

/// Returns the offset after the last of these records whose own time is before `unix_ms`.
pub fn end_of_time(rows: impl Iterator<Item = Row>, unix_ms: u64) -> Option<u64> {
    rows.filter(|row| time_of(row) < unix_ms).last().map(|(offset, ..)| offset + 1)
}

/// Returns true if there is no filter, or if the filter matches a topic. Unlike in a subscription, wildcards also match
/// topics that begin with `$`, because `#` has to give the whole log.
#[must_use]
pub fn matches(filter: Option<&str>, topic: &str) -> bool {
    filter.is_none_or(|filter| name::matches(filter, topic))
}

/// Returns true if there is no filter, or if the filter matches the topic of an encoded record.
#[must_use]
pub fn is_wanted(filter: Option<&str>, encoded: &[u8]) -> bool {
    filter.is_none() || topic_of(encoded).is_some_and(|topic| matches(filter, topic))
}

/// Returns an encoded record with the time of its publish. A time that the record has already stays.
#[must_use]
pub fn dated(encoded: &Bytes, unix_ms: u64) -> Bytes {
    let Ok(mut content) = Content::decode(encoded.clone()) else { return encoded.clone() };
    content.published_unix_ms.get_or_insert(unix_ms);
    content.encode_to_vec().into()
}

/// Returns an encoded record without the time of its publish.
pub(super) fn undated(encoded: &Bytes) -> Bytes {
    let Ok(content) = Content::decode(encoded.clone()) else { return encoded.clone() };
    Content { published_unix_ms: None, ..content }.encode_to_vec().into()
}

/// Returns offset, time and bytes of the records of batches.
pub fn rows<'b>(batches: impl Iterator<Item = &'b Batch>) -> impl Iterator<Item = Row> {
    batches.flat_map(|batch| {
        (batch.first()..).zip(&batch.records).map(|(offset, record)| (offset, batch.end.unix_ms, record.clone()))
    })
}
