//! Tracks filters that make a remote disconnect, as AWS does for any filter its policy denies. Performs no I/O.
//!
//! After a disconnect, the filters in unanswered requests become suspects and are subscribed to one at a time. A filter
//! that causes several disconnects this way is skipped for a while, so that the other filters and the outbox can make
//! progress.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::limits::{DENIED_TOPIC, STRIKES_MAX};

#[derive(Debug, Default)]
pub(super) struct SuspectFilters {
    /// Number of disconnects while the filter was requested on its own.
    strikes: BTreeMap<String, u8>,
    /// Filters to skip, and until when.
    forbidden: BTreeMap<String, Instant>,
}

impl SuspectFilters {
    pub(super) fn handle_hang_up(&mut self, now: Instant, filter: String) {
        // The first disconnect only marks the filter as a suspect, since it was not requested on its own.
        let strikes = self.strikes.get(&filter).map_or(0, |strikes| strikes.saturating_add(1));
        self.strikes.insert(filter.clone(), strikes);
        if strikes >= STRIKES_MAX {
            self.forbidden.insert(filter, now + DENIED_TOPIC);
        }
    }

    pub(super) fn handle_answer(&mut self, filter: &str) {
        self.strikes.remove(filter);
        self.forbidden.remove(filter);
    }

    pub(super) fn is_suspect(&self, filter: &str) -> bool {
        self.strikes.contains_key(filter)
    }

    pub(super) fn is_forbidden(&self, now: Instant, filter: &str) -> bool {
        self.forbidden.get(filter).is_some_and(|until| now < *until)
    }

    /// Allows one more attempt for each forbidden filter.
    pub(super) fn hurry(&mut self) {
        self.forbidden.clear();
    }
}
