//! Handling of retained messages changed by other nodes, including retained wills.
//!
//! The feed has already chosen each topic's last writer. What remains is to decide whom to notify: the operator about a
//! conflict, subscribers about a value they missed ([`last_values`](crate::retained::last_values)), and all nodes about
//! a client that is still connected even though its will was published.

pub mod last_values;

use std::{collections::BTreeMap, sync::Arc};

use primer_core::{message::Message, time::ClusterTime};

use crate::{
    id::Stamp,
    limits::{LOST_MS, QUIET_MS},
    link::endpoint::content::ForwardedMessage,
    membership::Membership,
};

/// A row from another node that replaces a retained message in the local store.
#[derive(Debug, Clone, Copy)]
pub struct Replacement<'r> {
    /// The new message, which is empty for a deletion.
    pub message: &'r Message,
    /// The row's stamp.
    pub stamp: Stamp,
    /// The message currently in the store.
    pub before: Option<&'r Message>,
    /// That message's stamp, unless it predates the cluster.
    pub stamp_before: Option<Stamp>,
}

impl Replacement<'_> {
    /// Returns true if the two sides of the healing partition retained different values.
    #[must_use]
    pub fn is_conflict(&self, now_ms: u64, membership: &Membership) -> bool {
        let is_during_partition = |stamp: Stamp| membership.is_within_partition(now_ms, stamp.time);
        self.before.is_some_and(|before| before.payload() != self.message.payload())
            && self.stamp_before.is_some_and(|before| !before.is_by(self.stamp.node) && is_during_partition(before))
            && is_during_partition(self.stamp)
    }

    /// Returns true if the row was delayed by a partition, a third node, or the local disk.
    #[must_use]
    pub fn is_late(&self, now_ms: u64, now: ClusterTime, membership: &Membership) -> bool {
        // The first rows after a partition arrive even before their node is back in the view.
        let is_from_absent_node = membership.sessions().nodes.iter().all(|candidate| !self.stamp.is_by(candidate.node));
        let is_old = now > self.stamp.time.plus_ms(QUIET_MS);
        is_from_absent_node || is_old || membership.is_healing(now_ms)
    }

    /// Returns true for a deletion that subscribers are not notified of: one made by an operator, or an expiry.
    #[must_use]
    pub fn is_quiet(&self, now_ms: u64) -> bool {
        // The publisher's node notices an expiry slightly before the others do.
        let is_expiry = self.before.is_some_and(|before| before.is_expired(now_ms + LOST_MS));
        self.message.payload().is_empty() && (is_expiry || self.stamp.is_quiet())
    }
}

/// The retained wills of the clients connected to the local node.
#[derive(Debug, Default)]
pub struct RetainedWills {
    /// Wills by topic, each with its client identifier.
    by_topic: BTreeMap<Box<str>, (Arc<str>, Message)>,
    /// Retained messages that another node has replaced with one of those wills.
    replaced: BTreeMap<Box<str>, ForwardedMessage>,
}

impl RetainedWills {
    /// Adds the will of a newly connected client.
    pub fn insert(&mut self, client_id: Arc<str>, will: Message) {
        self.by_topic.insert(will.topic().into(), (client_id, will));
    }

    /// Removes a disconnecting client's will, unless the topic now belongs to another client.
    pub fn remove(&mut self, client_id: &str, topic: &str) {
        if self.by_topic.get(topic).is_some_and(|(known, _)| **known == *client_id) {
            self.by_topic.remove(topic);
        }
    }

    /// Saves a retained message if a [late](Replacement::is_late) row replaced it with one of the wills.
    pub fn handle_late_row(&mut self, before: ForwardedMessage, new: &Message) {
        if self.has_payload(new.topic(), new.payload()) && before.message.payload() != new.payload() {
            self.replaced.insert(new.topic().into(), before);
        }
    }

    /// Removes and returns the replaced messages. The host republishes each one whose topic [still holds the
    /// will](Self::is_will).
    pub fn take_replaced(&mut self) -> BTreeMap<Box<str>, ForwardedMessage> {
        std::mem::take(&mut self.replaced)
    }

    /// Returns true if a topic's retained message, or its deletion, is a connected client's will.
    #[must_use]
    pub fn is_will(&self, topic: &str, retained: Option<&ForwardedMessage>) -> bool {
        self.has_payload(topic, retained.map_or(&[], |retained| retained.message.payload()))
    }

    /// Returns true if a connected client has a retained will for the topic.
    #[must_use]
    pub fn has_topic(&self, topic: &str) -> bool {
        self.by_topic.contains_key(topic)
    }

    fn has_payload(&self, topic: &str, payload: &[u8]) -> bool {
        self.by_topic.get(topic).is_some_and(|(_, will)| will.payload() == payload)
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::{MessageParts, NEVER_MS};

    use super::*;

    fn status(payload: &[u8]) -> ForwardedMessage {
        let message =
            Message::new(&MessageParts { topic: "pump/status", properties: &[], payload, expires_at_ms: NEVER_MS });
        ForwardedMessage { message, qos: 1, retain: true }
    }

    #[test]
    fn only_connected_clients_will_is_withdrawn() {
        let mut wills = RetainedWills::default();
        wills.insert("pump".into(), status(b"offline").message);
        wills.handle_late_row(status(b"online"), &status(b"in repair").message);
        assert!(wills.take_replaced().is_empty());
        wills.handle_late_row(status(b"online"), &status(b"offline").message);
        assert_eq!(wills.take_replaced().into_values().collect::<Vec<_>>(), [status(b"online")]);
        wills.remove("its predecessor", "pump/status");
        assert!(wills.is_will("pump/status", Some(&status(b"offline"))));
        wills.remove("pump", "pump/status");
        assert!(!wills.is_will("pump/status", Some(&status(b"offline"))));
    }
}
