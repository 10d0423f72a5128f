//! Last record of each topic. A node builds an index of a log at the first request, and later reads only new records.

use std::sync::Arc;

use primer_mesh::log::{
    last_index::{LastIndex, Place, Topics},
    limits::LAST_INDEX_BYTES_MAX,
    query::Page,
};

use super::{error::LogError, logs::Logs, record::Record, shared_log::SharedLog};
use crate::budget::{Budget, Charge};

/// Index whose memory is charged to the node.
#[derive(Debug, Default)]
struct ChargedIndex {
    index: LastIndex,
    charge: Option<(Arc<Budget>, Charge)>,
}

/// Indexes of one log.
#[derive(Debug, Default)]
pub(super) struct LastIndexes {
    all: ChargedIndex,
    /// Index of the last filter that was asked for, if the log has too many topics for `all`.
    filtered: Option<(Box<str>, ChargedIndex)>,
}

impl ChargedIndex {
    /// Reads the records that are new. The progress survives a cancellation.
    async fn update(&mut self, logs: &Arc<Logs>, log: &SharedLog, filter: Option<&str>) -> Result<(), LogError> {
        let status = logs.status(log).await?;
        self.index.trim(status.first);
        while self.index.end() < status.end {
            if self.index.bytes() > LAST_INDEX_BYTES_MAX {
                return Err(LogError::TooManyTopics);
            }
            match logs.fetch_existing(log, self.index.end()).await {
                Ok(page) => self.index.add(&page, filter),
                Err(LogError::Skipped { next, .. }) => self.index.skip_to(next),
                Err(error) => return Err(error),
            }
            let (budget, charge) = self.charge.get_or_insert_with(|| (Arc::clone(&logs.budget), Charge::default()));
            charge.set(budget, self.index.bytes());
            tokio::task::yield_now().await; // a log may have millions of records
        }
        Ok(())
    }
}

impl Drop for ChargedIndex {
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
                let (_, one) = filtered.get_or_insert_with(|| (filter.into(), ChargedIndex::default()));
                one.update(self, log, Some(filter)).await?;
                Ok(one.index.select(wanted, topics_max))
            }
            (updated, _) => updated.map(|()| all.index.select(wanted, topics_max)),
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
