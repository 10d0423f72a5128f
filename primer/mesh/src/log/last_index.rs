//! Index of the last record of each topic in a log.

use std::{collections::BTreeMap, ops::Bound};

use super::{encoded, limits::LAST_INDEX_ENTRY_BYTES, query::Page};

/// Last record of each topic below an offset.
#[derive(Debug, Default)]
pub struct LastIndex {
    topics: BTreeMap<Box<str>, Place>,
    end: u64,
    /// Trim point at the last update.
    first: u64,
    bytes: usize,
}

/// Place of a record in its log.
#[derive(Debug, Clone, Copy)]
pub struct Place {
    /// Offset of the record.
    pub offset: u64,
    /// Its encoded length.
    pub bytes: usize,
}

/// Part of the topics of a log.
#[derive(Debug, Clone, Copy, Default)]
pub struct Topics<'t> {
    /// Filter that all wanted topics match.
    pub filter: Option<&'t str>,
    /// Topic that all wanted topics come after.
    pub after: Option<&'t str>,
}

impl LastIndex {
    /// Forgets the records before the trim point.
    pub fn trim(&mut self, first: u64) {
        if std::mem::replace(&mut self.first, first) != first {
            self.topics.retain(|_, place| place.offset >= first);
            self.bytes = self.topics.keys().map(|topic| topic.len() + LAST_INDEX_ENTRY_BYTES).sum();
        }
    }

    /// Passes over records that are gone.
    pub const fn skip_to(&mut self, offset: u64) {
        self.end = offset;
    }

    /// Adds the records from the [end](Self::end) on whose topics match a filter.
    pub fn add(&mut self, page: &Page, filter: Option<&str>) {
        for (offset, bytes) in (page.first..).zip(&page.records) {
            let Some(topic) = encoded::topic_of(bytes).filter(|topic| encoded::matches(filter, topic)) else {
                continue;
            };
            let place = Place { offset, bytes: bytes.len() };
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

    /// Returns the places of the wanted topics in the order of the topics, and the offset behind the index.
    #[must_use]
    pub fn select(&self, wanted: Topics<'_>, topics_max: usize) -> (Vec<Place>, u64) {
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

    /// Returns the approximate memory of the index, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}
