//! A reader's position, and the check that its offset still refers to the same record
//! (docs/design/logs.md#stale-disks).

use std::sync::Arc;

use primer_core::address::Start;
use primer_mesh::log::fork::Anchor;

use super::{logs::Logs, shared_log::SharedLog};

/// A reader's position, in a form that can be persisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bookmark {
    /// The log's ID, once known. A later log with the same name is read from the beginning.
    pub log: Option<u64>,
    /// Where to read the next record.
    pub start: Start,
    /// The last record that the reader fetched, if any.
    pub anchor: Option<Anchor>,
}

impl Bookmark {
    /// Returns a position that is not tied to a particular log ID.
    #[must_use]
    pub const fn at(start: Start) -> Self {
        Self { log: None, start, anchor: None }
    }
}

/// Returns the offset at which a reader at `offset` should resume, or `None` while that cannot be determined.
///
/// If the log does not have the anchor's record, the reader resumes at the fork, or at the beginning if this node knows
/// of no fork.
pub(super) async fn check(anchor: Anchor, logs: &Arc<Logs>, log: &SharedLog, offset: u64) -> Option<u64> {
    let is_deleted = log.state.lock().is_deleted;
    if is_deleted || !anchor.is_replaced(&logs.search(log, anchor.offset).await)? {
        return Some(offset);
    }
    let fork = log.state.lock().divergence.map(|divergence| divergence.offset);
    match fork.filter(|fork| *fork <= anchor.offset) {
        Some(fork) => Some(fork.min(offset)),
        None => logs.resolve(log, Start::Earliest).await.ok(),
    }
}
