//! Retained topics of which subscribers have last heard another value than the retained one
//! (docs/design/cluster.md#retained-messages-after-a-merge).
//!
//! Rows merge by their stamps, while messages arrive in the order of their links. After a cut, the losing value of a
//! topic can therefore arrive last, and a winning value at QoS 0 does not arrive at all. A node notes each such topic.
//! If no later message settles the difference, the host sends the retained value once more.
//!
//! Values are hashes of payloads, and a deletion has the hash of an empty payload. The pause before a repetition only
//! saves duplicates: a message that comes later still is noted again.

use std::{collections::BTreeMap, sync::Arc};

use primer_core::deadlines::Deadlines;

use crate::limits::{LAST_VALUE_PAUSE_MS, LAST_VALUES_BYTES_MAX};

/// Value that is the hash of no payload, so that a correction follows.
pub const UNKNOWN_PAYLOAD: u64 = 0;

/// Subscribers of one node that get the messages of a topic in the same order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Recipient {
    /// All sessions that end with their connection.
    Transient,
    /// All persistent sessions that get the topic at QoS 0.
    Unqueued,
    /// The persistent session with this client identifier, through its queue.
    Session(Arc<str>),
}

impl Recipient {
    /// Subscribers that get a message at once or never.
    pub const LIVE: &[Self] = &[Self::Transient, Self::Unqueued];
}

/// Last values that differ from the retained ones.
#[derive(Debug, Default)]
pub struct LastValues {
    stale: BTreeMap<Key, u64>,
    due: Deadlines<Key>,
    bytes: usize,
}

/// Subscribers and topic.
type Key = (Recipient, Arc<str>);

impl LastValues {
    /// Forgets the last value of a topic, because the subscribers are about to get another message.
    ///
    /// The host calls this before a delivery, and [`add`](Self::add) after it. If two threads deliver at once and any
    /// subscriber gets the losing value last, that value is then added last as well.
    pub fn remove(&mut self, recipient: Recipient, topic: &str) {
        let key = (recipient, topic.into());
        if self.stale.remove(&key).is_some() {
            self.due.cancel(&key);
            self.bytes -= cost(topic);
        }
    }

    /// Records that subscribers are left with a value that is not the retained one. Does nothing if the topic is
    /// listed already, or beyond [`LAST_VALUES_BYTES_MAX`].
    pub fn add(&mut self, now_ms: u64, recipient: Recipient, topic: &str, value: u64) {
        let key = (recipient, topic.into());
        if self.bytes < LAST_VALUES_BYTES_MAX && !self.stale.contains_key(&key) {
            self.bytes += cost(topic);
            self.due.insert(now_ms + LAST_VALUE_PAUSE_MS, key.clone());
            self.stale.insert(key, value);
        }
    }

    /// Records that a new subscriber gets the value that is retained now. If the topic is listed, its subscribers no
    /// longer have one last value: the listed one may be a message whose row has yet to replace the retained one.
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

    /// Removes up to `count_max` topics without a delivery for [`LAST_VALUE_PAUSE_MS`], and returns each with its last
    /// value, the oldest first.
    pub fn take_due(&mut self, now_ms: u64, count_max: usize) -> Vec<(Recipient, Arc<str>, u64)> {
        let mut due = Vec::new();
        for key in std::iter::from_fn(|| self.due.pop_due(now_ms)).take(count_max) {
            let value = self.stale.remove(&key).expect("each deadline has a value");
            let (recipient, topic) = key;
            self.bytes -= cost(&topic);
            due.push((recipient, topic, value));
        }
        assert_eq!(self.stale.is_empty(), self.bytes == 0, "each topic is charged once");
        due
    }
}

/// Returns the memory of an entry in bytes. The key is in three collections, which have spare room.
const fn cost(topic: &str) -> usize {
    topic.len() + 5 * size_of::<(Key, u64)>()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPEN: u64 = 1;

    #[test]
    fn a_stale_value_is_due_once_unless_the_retained_one_follows() {
        let mut values = LastValues::default();
        values.add(0, Recipient::Transient, "valve", OPEN);
        values.add(0, Recipient::Unqueued, "valve", OPEN);
        values.remove(Recipient::Unqueued, "valve");
        assert_eq!(values.take_due(LAST_VALUE_PAUSE_MS - 1, 9), []);
        assert_eq!(values.take_due(LAST_VALUE_PAUSE_MS, 9), [(Recipient::Transient, "valve".into(), OPEN)]);
        assert_eq!(values.take_due(u64::MAX, 9), []);
    }

    #[test]
    fn a_replay_makes_the_last_value_of_a_listed_topic_unknown() {
        let mut values = LastValues::default();
        values.add(0, Recipient::Transient, "valve", OPEN);
        values.handle_replay("valve");
        values.handle_replay("pump");
        assert_eq!(values.take_due(u64::MAX, 9), [(Recipient::Transient, "valve".into(), UNKNOWN_PAYLOAD)]);
    }

    #[test]
    fn long_topics_take_bounded_memory() {
        let mut values = LastValues::default();
        let long = "x".repeat(LAST_VALUES_BYTES_MAX / 8);
        (0..20).for_each(|number| values.add(0, Recipient::Transient, &format!("{long}{number}"), OPEN));
        assert_eq!(values.take_due(u64::MAX, 20).len(), 8);
    }
}
