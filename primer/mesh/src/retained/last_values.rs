//! Tracks retained topics whose subscribers last received a value other than the retained one
//! (docs/design/cluster.md#retained-messages-after-a-merge).
//!
//! Rows are merged by stamp, whereas messages arrive in link order. After a partition, a topic's losing value can
//! therefore arrive last, and a winning value at QoS 0 does not arrive at all. The node records each such topic. If no
//! later message resolves the difference, the host resends the retained value.
//!
//! Values are payload hashes, and a deletion has the hash of an empty payload. The delay before resending only serves
//! to avoid duplicates; a message that arrives even later is recorded again.

use std::{collections::BTreeMap, sync::Arc};

use primer_core::deadlines::Deadlines;

use crate::limits::{LAST_VALUE_PAUSE_MS, LAST_VALUES_BYTES_MAX};

/// A value that is not the hash of any payload, and so forces a correction.
pub const UNKNOWN_PAYLOAD: u64 = 0;

/// A set of subscribers on one node that receive a topic's messages in the same order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Recipient {
    /// All sessions that end with their connection.
    Transient,
    /// All persistent sessions that receive the topic at QoS 0.
    Unqueued,
    /// The persistent session with this client identifier, via its queue.
    Session(Arc<str>),
}

impl Recipient {
    /// Subscribers that receive a message either immediately or never.
    pub const LIVE: &[Self] = &[Self::Transient, Self::Unqueued];
}

/// The last delivered values that differ from the retained ones.
#[derive(Debug, Default)]
pub struct LastValues {
    stale: BTreeMap<LastValueKey, u64>,
    due: Deadlines<LastValueKey>,
    bytes: usize,
}

type LastValueKey = (Recipient, Arc<str>);

impl LastValues {
    /// Clears a topic's last value, because the subscribers are about to receive another message.
    ///
    /// The host calls this before a delivery and [`add`](Self::add) after it. If two threads deliver concurrently and
    /// any subscriber receives the losing value last, that value is also added last.
    pub fn remove(&mut self, recipient: Recipient, topic: &str) {
        let key = (recipient, topic.into());
        if self.stale.remove(&key).is_some() {
            self.due.cancel(&key);
            self.bytes -= cost(topic);
        }
    }

    /// Records that subscribers were left with a value other than the retained one. A topic that is already listed
    /// only changes if `value` is [`UNKNOWN_PAYLOAD`]. No topic is added beyond [`LAST_VALUES_BYTES_MAX`].
    pub fn add(&mut self, now_ms: u64, recipient: Recipient, topic: &str, value: u64) {
        let key = (recipient, topic.into());
        if let Some(listed) = self.stale.get_mut(&key) {
            if value == UNKNOWN_PAYLOAD {
                *listed = value;
            }
        } else if self.bytes < LAST_VALUES_BYTES_MAX {
            self.bytes += cost(topic);
            self.due.insert(now_ms + LAST_VALUE_PAUSE_MS, key.clone());
            self.stale.insert(key, value);
        }
    }

    /// Records that a new subscriber is receiving the currently retained value. If the topic is listed, its subscribers
    /// no longer share a single last value, since the listed one may be a message whose row has not replaced the
    /// retained one yet.
    pub fn handle_replay(&mut self, topic: &str) {
        if self.stale.is_empty() {
            return; // the usual case, which allocates no key
        }
        for recipient in Recipient::LIVE {
            if let Some(value) = self.stale.get_mut(&(recipient.clone(), topic.into())) {
                *value = UNKNOWN_PAYLOAD;
            }
        }
    }

    /// Removes up to `count_max` topics that have had no delivery for [`LAST_VALUE_PAUSE_MS`], and returns each with
    /// its last value, oldest first.
    pub fn take_due(&mut self, now_ms: u64, count_max: usize) -> Vec<(Recipient, Arc<str>, u64)> {
        let mut due = Vec::new();
        for key in std::iter::from_fn(|| self.due.pop_due(now_ms)).take(count_max) {
            let value = self.stale.remove(&key).expect("each deadline has a value");
            let (recipient, topic) = key;
            self.bytes -= cost(&topic);
            due.push((recipient, topic, value));
        }
        assert_eq!(self.stale.is_empty(), self.bytes == 0, "each topic must be charged exactly once");
        due
    }
}

/// Returns an entry's memory cost in bytes. The key is stored in three collections, each with spare capacity.
const fn cost(topic: &str) -> usize {
    topic.len() + 5 * size_of::<(LastValueKey, u64)>()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: u64 = 1;

    #[test]
    fn stale_value_is_due_once_unless_superseded() {
        let mut values = LastValues::default();
        values.add(0, Recipient::Transient, "valve", OPEN);
        values.add(0, Recipient::Unqueued, "valve", OPEN);
        values.remove(Recipient::Unqueued, "valve");
        assert_eq!(values.take_due(LAST_VALUE_PAUSE_MS - 1, 9), []);
        assert_eq!(values.take_due(LAST_VALUE_PAUSE_MS, 9), [(Recipient::Transient, "valve".into(), OPEN)]);
        assert_eq!(values.take_due(u64::MAX, 9), []);
    }

    #[test]
    fn replay_marks_last_value_of_tracked_topic_unknown() {
        let mut values = LastValues::default();
        values.add(0, Recipient::Transient, "valve", OPEN);
        values.handle_replay("valve");
        values.handle_replay("pump");
        assert_eq!(values.take_due(u64::MAX, 9), [(Recipient::Transient, "valve".into(), UNKNOWN_PAYLOAD)]);
    }

    #[test]
    fn memory_is_bounded_for_long_topics() {
        let mut values = LastValues::default();
        let long = "x".repeat(LAST_VALUES_BYTES_MAX / 8);
        (0..20).for_each(|number| values.add(0, Recipient::Transient, &format!("{long}{number}"), OPEN));
        assert_eq!(values.take_due(u64::MAX, 20).len(), 8);
    }
}
