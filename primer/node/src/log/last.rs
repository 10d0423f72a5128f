//! Last record of each topic. A node builds an index of a log at the first request, and later reads only new records.

use std::{collections::BTreeMap, ops::Bound, sync::Arc};

use primer_mesh::log::query::Page;

use super::{
    error::LogError,
    limits::{LAST_INDEX_BYTES_MAX, LAST_INDEX_ENTRY_BYTES},
    logs::Logs,
    record::{self, Record},
    shared_log::SharedLog,
};
use crate::budget::{Budget, Charge};

/// Place of a record in its log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Place {
    pub(super) offset: u64,
    pub(super) bytes: usize,
}

/// Last record of each topic below an offset.
#[derive(Debug, Default)]
struct LastIndex {
    topics: BTreeMap<Box<str>, Place>,
    /// Offset of the first record that has not been read.
    end: u64,
    /// Trim point at the last update.
    first: u64,
    bytes: usize,
    charge: Option<(Arc<Budget>, Charge)>,
}

/// Indexes of one log.
#[derive(Debug, Default)]
pub(super) struct LastIndexes {
    all: LastIndex,
    /// Index of the last filter that was asked for, if the log has too many topics for `all`.
    filtered: Option<(Box<str>, LastIndex)>,
}

/// Part of the topics of a log.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Topics<'t> {
    pub(super) filter: Option<&'t str>,
    /// Topic that all wanted topics come after.
    pub(super) after: Option<&'t str>,
}

impl LastIndex {
    /// Reads the records that are new. The progress survives a cancellation.
    async fn update(&mut self, logs: &Arc<Logs>, log: &SharedLog, filter: Option<&str>) -> Result<(), LogError> {
        let status = logs.status(log).await?;
        if std::mem::replace(&mut self.first, status.first) != status.first {
            self.topics.retain(|_, place| place.offset >= status.first);
            self.bytes = self.topics.keys().map(|topic| topic.len() + LAST_INDEX_ENTRY_BYTES).sum();
        }
        while self.end < status.end {
            if self.bytes > LAST_INDEX_BYTES_MAX {
                return Err(LogError::TooManyTopics);
            }
            match logs.fetch_existing(log, self.end).await {
                Ok(page) => self.add(&page, filter),
                Err(LogError::Skipped { next, .. }) => self.end = next,
                Err(error) => return Err(error),
            }
            let (budget, charge) = self.charge.get_or_insert_with(|| (Arc::clone(&logs.budget), Charge::default()));
            charge.set(budget, self.bytes);
            tokio::task::yield_now().await; // a log may have millions of records
        }
        Ok(())
    }

    fn add(&mut self, page: &Page, filter: Option<&str>) {
        for (offset, bytes) in (page.first..).zip(&page.records) {
            let Some(topic) = record::topic_of(bytes).filter(|topic| record::matches(filter, topic)) else { continue };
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
    fn select(&self, wanted: Topics<'_>, topics_max: usize) -> (Vec<Place>, u64) {
        let from = wanted.after.map_or(Bound::Unbounded, Bound::Excluded);
        let all = self.topics.range::<str, _>((from, Bound::Unbounded));
        let places = all.filter(|(topic, _)| record::matches(wanted.filter, topic)).map(|(_, place)| *place);
        (places.take(topics_max).collect(), self.end)
    }
}

impl Drop for LastIndex {
    fn drop(&mut self) {
        if let Some((budget, charge)) = &mut self.charge {
            charge.set(budget, 0);
        }
    }
}

impl Logs {
    /// Returns the places of the last records of up to `topics_max` topics, in the order of the topics. Also returns
    /// the offset from which on there may be later records.
    pub(super) async fn last_places(
        self: &Arc<Self>,
        log: &SharedLog,
        wanted: Topics<'_>,
        topics_max: usize,
    ) -> Result<(Vec<Place>, u64), LogError> {
        let LastIndexes { all, filtered } = &mut *log.last.lock().await;
        match (all.update(self, log, None).await, wanted.filter) {
            // The topics of one filter may still fit.
            (Err(LogError::TooManyTopics), Some(filter)) => {
                filtered.take_if(|(known, _)| **known != *filter);
                let (_, index) = filtered.get_or_insert_with(|| (filter.into(), LastIndex::default()));
                index.update(self, log, Some(filter)).await?;
                Ok(index.select(wanted, topics_max))
            }
            (updated, _) => updated.map(|()| all.select(wanted, topics_max)),
        }
    }

    /// Removes the first of some ascending offsets, and those in the same block. Returns their records, unless
    /// retention has just removed them.
    pub(super) async fn fetch_some(
        self: &Arc<Self>,
        log: &SharedLog,
        offsets: &mut &[u64],
    ) -> Result<Vec<Record>, LogError> {
        let Some(first) = offsets.first() else { return Ok(Vec::new()) };
        let (end, page) = match self.fetch_existing(log, *first).await {
            Ok(page) => (page.end(), Some(page)),
            Err(LogError::Skipped { next, .. }) => (next.max(first + 1), None),
            Err(error) => return Err(error),
        };
        let (taken, left) = offsets.split_at(offsets.partition_point(|offset| *offset < end));
        *offsets = left;
        let rows = page.into_iter().flat_map(Page::rows).filter(|(offset, ..)| taken.binary_search(offset).is_ok());
        Ok(rows.filter_map(Record::decode).collect())
    }
}
