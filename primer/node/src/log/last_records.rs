//! The last record of each topic. A node builds a log's index on the first request, and only reads new records after
//! that.

use std::sync::Arc;

use primer_mesh::log::{last_index::LastIndex, limits::LAST_INDEX_BYTES_MAX};

use super::{error::LogError, logs::Logs, shared_log::SharedLog};
use crate::budget::{Budget, Charge};

/// An index whose memory is charged to the node's budget.
#[derive(Debug, Default)]
pub(super) struct ChargedIndex {
    pub(crate) index: LastIndex,
    charge: Option<(Arc<Budget>, Charge)>,
}

/// One log's indexes.
#[derive(Debug, Default)]
pub(super) struct LastIndexes {
    pub(crate) all: ChargedIndex,
    /// An index for the most recently requested filter, used if the log has too many topics for `all`.
    pub(crate) filtered: Option<(Box<str>, ChargedIndex)>,
}

impl ChargedIndex {
    /// Indexes any new records. Progress is kept if the future is canceled.
    pub(crate) async fn update(
        &mut self,
        logs: &Arc<Logs>,
        log: &SharedLog,
        filter: Option<&str>,
    ) -> Result<(), LogError> {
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
