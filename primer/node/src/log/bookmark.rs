//! Position of a reader, and the check that its offset still means the same record (docs/decisions/0061).

use std::sync::Arc;

use primer_core::address::Start;
use primer_mesh::log::query::Page;

use super::{error::LogError, logs::Logs, shared_log::SharedLog};

/// Position of a reader, which can be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bookmark {
    /// Identifier of the log, once known. A later log with the same name is read from its beginning.
    pub log: Option<u64>,
    /// Next record.
    pub start: Start,
    /// Last record that the reader has fetched; `None` if there is none.
    pub anchor: Option<Anchor>,
}

/// Record by which a reader notices that its offsets have come to mean other records. That happens after a node has
/// gone on alone from an old image of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Anchor {
    /// Offset of the record.
    pub offset: u64,
    /// Time at which the log has taken the record, in milliseconds since 1970.
    pub unix_ms: u64,
}

impl Bookmark {
    /// Returns a position in whichever log has the name.
    #[must_use]
    pub const fn at(start: Start) -> Self {
        Self { log: None, start, anchor: None }
    }
}

impl Anchor {
    /// Returns the last record of a page.
    pub(super) fn of(page: &Page) -> Option<Self> {
        page.unix_ms.last().map(|&unix_ms| Self { offset: page.end() - 1, unix_ms })
    }

    /// Returns the offset at which a reader at `offset` goes on; `None` while the log cannot tell.
    ///
    /// If the log does not have this record, that is the fork, or the beginning if this node knows of no fork.
    pub(super) async fn check(self, logs: &Arc<Logs>, log: &SharedLog, offset: u64) -> Option<u64> {
        let is_replaced = match logs.fetch(log, self.offset).await {
            Ok(None) | Err(LogError::Blocked) => return None,
            Ok(Some(page)) => page.unix_ms.first() != Some(&self.unix_ms),
            // The offsets have jumped over this one, so the log has never had the record.
            Err(LogError::Skipped { missing: 0, .. }) => true,
            // Retention has removed the record, which says nothing against the reader.
            Err(_) => false,
        };
        if !is_replaced {
            return Some(offset);
        }
        let fork = log.state.lock().divergence.map(|divergence| divergence.offset);
        match fork.filter(|fork| *fork <= self.offset) {
            Some(fork) => Some(fork.min(offset)),
            None => logs.resolve(log, Start::Earliest).await.ok(),
        }
    }
}
