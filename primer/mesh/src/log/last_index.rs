//! An index of the latest record for each topic in a log.

use std::{collections::BTreeMap, ops::Bound};

use super::{encoded, limits::LAST_INDEX_ENTRY_BYTES, query::RecordPage};

/// The latest record for each topic, up to some offset.
#[derive(Debug, Default)]
pub struct LastIndex {
    topics: BTreeMap<Box<str>, RecordPlace>,
    end: u64,
    /// The trim point as of the last update.
    first: u64,
    bytes: usize,
}

/// A record's location in its log.
#[derive(Debug, Clone, Copy)]
pub struct RecordPlace {
    /// Offset of the record.
    pub offset: u64,
    /// Encoded length of the record.
    pub bytes: usize,
}

/// Selects a subset of a log's topics.
#[derive(Debug, Clone, Copy, Default)]
pub struct TopicSelection<'t> {
    /// Only topics that match this filter are selected.
    pub filter: Option<&'t str>,
    /// Only topics that sort after this one are selected.
    pub after: Option<&'t str>,
}

impl LastIndex {
    /// Removes the records before the trim point.
    pub fn trim(&mut self, first: u64) {
        if std::mem::replace(&mut self.first, first) != first {
            self.topics.retain(|_, place| place.offset >= first);
            self.bytes = self.topics.keys().map(|topic| topic.len() + LAST_INDEX_ENTRY_BYTES).sum();
        }
    }

    /// Skips records that no longer exist.
    pub const fn skip_to(&mut self, offset: u64) {
        self.end = offset;
    }

    /// Indexes the records whose topics match `filter`, starting at the [end](Self::end) of the index.
    pub fn add(&mut self, page: &RecordPage, filter: Option<&str>) {
        for (offset, bytes) in (page.first..).zip(&page.records) {
            let Some(topic) = encoded::topic_of(bytes).filter(|topic| encoded::matches(filter, topic)) else {
                continue;
            };
            let place = RecordPlace { offset, bytes: bytes.len() };
            match self.topics.get_mut(topic) {
                Some(known) => *known = place,
                None => {
                    self.bytes += topic.len() + LAST_INDEX_ENTRY_BYTES;
                    self.topics.insert(topic.into(), place);
                }
            }
        }
        self.end = page.end();
    }

    /// Returns the locations of the selected topics' records in topic order, and the index's end offset.
    #[must_use]
    pub fn select(&self, wanted: TopicSelection<'_>, topics_max: usize) -> (Vec<RecordPlace>, u64) {
        let from = wanted.after.map_or(Bound::Unbounded, Bound::Excluded);
        let all = self.topics.range::<str, _>((from, Bound::Unbounded));
        let places = all.filter(|(topic, _)| encoded::matches(wanted.filter, topic)).map(|(_, place)| *place);
        (places.take(topics_max).collect(), self.end)
    }

    /// Returns the offset of the first record that has not been read.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.end
    }

    /// Returns the index's approximate memory usage, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}
