//! Tracks poison messages, which make a remote disconnect.

use std::collections::BTreeMap;

use primer::Delivery;
use tokio::time::Instant;

use crate::limits::DENIED_TOPIC;

/// Maximum number of denied topics.
const DENIED_MAX: usize = 1_024;

/// History of disconnects caused by messages. AWS disconnects on any topic that its policy denies.
#[derive(Debug, Default)]
pub(super) struct PoisonTracker {
    /// Topic of the last poison message, and whether the remote has since accepted other topics but not this one.
    last: Option<(String, bool)>,
    /// Number of poison messages since the last acknowledgment.
    in_a_row: u32,
    /// Topics that must not be sent, and until when.
    denied: BTreeMap<String, Instant>,
}

impl PoisonTracker {
    /// Returns false if the remote appears to disconnect on every message.
    pub(super) const fn is_isolated(&self) -> bool {
        self.in_a_row < 2
    }

    pub(super) fn is_denied(&self, now: Instant, delivery: &Delivery) -> bool {
        !self.denied.is_empty() && self.denied.get(delivery.topic()).is_some_and(|until| now < *until)
    }

    pub(super) fn handle_acceptance(&mut self, delivery: &Delivery) {
        self.in_a_row = 0;
        self.last.take_if(|(last, _)| last == delivery.topic());
        self.last.iter_mut().for_each(|(_, has_others)| *has_others = true);
    }

    /// Counts a message that caused a disconnect when sent on its own.
    pub(super) const fn handle_hang_up(&mut self) {
        self.in_a_row = self.in_a_row.saturating_add(1);
    }

    /// Records that a poison message was dead-lettered, which implies that the remote accepts other messages.
    pub(super) fn handle_culprit(&mut self, now: Instant, topic: &str) {
        self.in_a_row = 0;
        self.denied.retain(|_, until| now < *until);
        if self.last.as_ref().is_some_and(|(last, has_others)| last == topic && *has_others)
            && self.denied.len() < DENIED_MAX
        {
            self.denied.insert(topic.to_owned(), now + DENIED_TOPIC);
        }
        self.last = Some((topic.to_owned(), false));
    }
}
