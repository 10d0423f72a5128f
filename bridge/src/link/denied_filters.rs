//! Filters on which a remote may hang up, as AWS does on each one that its policy denies. Pure.
//!
//! After a hang-up, the filters of the unanswered requests are suspects, and each is asked for alone. One that ends
//! several connections in this way is left out for a while, so that the other filters and the outbox go on.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::limits::{DENIED_TOPIC, STRIKES_MAX};

#[derive(Debug, Default)]
pub(super) struct Suspects {
    /// Number of hang-ups while the filter was asked for alone.
    strikes: BTreeMap<String, u8>,
    /// Filters to leave out, each until a time.
    forbidden: BTreeMap<String, Instant>,
}

impl Suspects {
    pub(super) fn handle_hang_up(&mut self, now: Instant, filter: String) {
        // The first hang-up only makes a suspect, since the filter was not alone.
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

    /// Gives each forbidden filter one more attempt.
    pub(super) fn hurry(&mut self) {
        self.forbidden.clear();
    }
}
