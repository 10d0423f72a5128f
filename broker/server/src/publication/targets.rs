//! Parses publish topic names into destinations and delays.

use primer_core::{address::TopicTarget, commit::Refused};

use crate::limits::DELAY_MAX_S;

pub(crate) fn target(topic: &str) -> Result<TopicTarget<'_>, Refused> {
    TopicTarget::parse(topic, DELAY_MAX_S).map_err(|_| Refused::InvalidTopic)
}

/// Returns the topic name without the delay prefix, if any.
#[must_use]
pub fn strip_delay_prefix(topic: &str) -> &str {
    target(topic).map_or(topic, |target| target.topic)
}

/// Returns true if a will may use this topic name. Delays are not allowed, because a will has its own.
pub(crate) fn is_plain(topic: &str) -> bool {
    target(topic).is_ok_and(|target| {
        target.delay_s.is_none() && !target.address.needs_connection() && !target.address.is_for_operators()
    })
}
