//! Poison messages: those on which a remote hangs up.

use std::collections::BTreeMap;

use primer::Delivery;
use tokio::time::Instant;

use crate::limits::DENIED_TOPIC;

/// Maximum number of denied topics.
const DENIED_MAX: usize = 1_024;

/// History of hang-ups caused by messages. AWS hangs up on each topic denied by the policy.
#[derive(Debug, Default)]
pub(super) struct Poison {
    /// Topic of the last such message, and true if the remote has since accepted other topics and not this one.
    last: Option<(String, bool)>,
    /// Number of such messages since the last acknowledgement.
    in_a_row: u32,
    /// Topics to send no more, each until a time.
    denied: BTreeMap<String, Instant>,
}

impl Poison {
    /// Returns false if the remote seems to hang up on everything.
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

    /// Counts a message on which the remote has hung up when it was sent alone.
    pub(super) const fn handle_hang_up(&mut self) {
        self.in_a_row = self.in_a_row.saturating_add(1);
    }

    /// Records that such a message has become a dead letter. The remote accepts other messages, then.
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
