//! Position of a reader, and the check that its offset still means the same record (docs/design/logs.md#stale-disks).

use std::sync::Arc;

use primer_core::address::Start;
use primer_mesh::log::fork::Anchor;

use super::{logs::Logs, shared_log::SharedLog};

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

impl Bookmark {
    /// Returns a position in whichever log has the name.
    #[must_use]
    pub const fn at(start: Start) -> Self {
        Self { log: None, start, anchor: None }
    }
}

/// Returns the offset at which a reader at `offset` goes on; `None` while the log cannot tell.
///
/// If the log does not have the anchor's record, that is the fork, or the beginning if this node knows of no fork.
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
