//! Holds presence events until they are published.
//!
//! Each event needs two commits. The first stores the event, so that a crash cannot cause its number to be reused for
//! another change. The second publishes the event, stores the device's row and removes the event. Any events found at
//! startup are published.
//!
//! Events have consecutive sequence numbers, and move through the outbox in order:
//!
//! ```text
//!  published │ stored, ready to publish │ waiting for their first commit │
//!          first                     durable                            next
//! ```
//!
//! They are stored in this format:
//!
//! ```text
//! table "devices/events" (not replicated)
//!   sequence number, as 16 hex digits   device ID, a zero byte, the presence row (empty for a removed device)
//!   "~alive"                            when the node was last running, in Unix milliseconds (u64, little-endian)
//! ```

use std::ops::Bound;

use primer::{
    Message, Node, Transaction,
    drops::{Reason, reason_of},
    error::PublishError,
    frontend::storage::KeyedTable,
};
use primer_devices::presence::{self, Presence};

use crate::limits::{EVENTS_MAX, EVENTS_PER_COMMIT_MAX};

/// The queue that receives all events, if it exists.
pub(super) const QUEUE: &str = "presence";

/// The key of the heartbeat. It is not valid hexadecimal, so it cannot be mistaken for an event.
const ALIVE: &str = "~alive";

/// Bytes of a commit that are budgeted for each event that it publishes.
const PUBLISHED_EVENT_BYTES: usize = 3_000;

/// Number of new events that a commit can store for each event that it publishes. Table rows get half of a commit's
/// bytes, and this many fit in half of [`PUBLISHED_EVENT_BYTES`].
const STORED_PER_PUBLISHED_EVENT: u64 = 8;

/// A change to a device's presence.
#[derive(Debug, PartialEq)]
pub(super) struct PresenceEvent {
    pub(super) id: String,
    /// The new presence, or `None` if the device was removed.
    pub(super) presence: Option<Presence>,
}

/// Pending events, in the order they occurred.
#[derive(Debug)]
pub(super) struct PresenceOutbox {
    pub(super) table: KeyedTable,
    /// Sequence number of the oldest unpublished event.
    first: u64,
    /// Sequence number of the oldest event that has not been stored. The caller advances it after each commit.
    pub(super) durable: u64,
    /// Sequence number for the next event.
    pub(super) next: u64,
}

impl PresenceOutbox {
    /// Opens the outbox and returns the events left by the previous process.
    pub(super) fn open(node: &Node) -> (Self, Vec<PresenceEvent>) {
        let table = node.backend().keyed_table("devices/events");
        let mut numbers = Vec::new();
        let mut events = Vec::new();
        table.scan(Bound::Unbounded, |key, row| {
            if let Ok(number) = u64::from_str_radix(key, 16) {
                numbers.push(number);
                events.extend(decode(row));
            }
            true
        });
        let next = numbers.last().map_or(0, |last| last.saturating_add(1));
        let first = numbers.first().copied().unwrap_or(0);
        // Every event that survived a restart is durable.
        (Self { table, first, durable: next, next }, events)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.first == self.next
    }

    /// Adds an event with a device's encoded presence, or `None` if the device was removed. If the outbox is full, the
    /// event is dropped and counted.
    pub(super) fn push(&mut self, node: &Node, id: &str, row: Option<&[u8]>) {
        if self.table.len() < EVENTS_MAX {
            self.table.set(&key(self.next), Some([id.as_bytes(), &[0], row.unwrap_or_default()].concat()));
            self.next += 1;
        } else {
            node.drops().add(Reason::Overloaded, 1);
        }
    }

    /// Removes and returns the durable events that the next commit should publish.
    pub(super) fn pop(&mut self, node: &Node) -> Vec<PresenceEvent> {
        let commit_bytes = node.backend().storage().map_or(usize::MAX, |storage| storage.store().draft_bytes_max());
        let batch_len = (commit_bytes / PUBLISHED_EVENT_BYTES).clamp(1, EVENTS_PER_COMMIT_MAX) as u64;
        // Publishing an event also stores its device's current row, which may already reflect later events. The same
        // commit must store all of those, or a crash would leave the row ahead of them. If there are too many, this
        // commit only stores events.
        let unstored = self.next - self.durable;
        if unstored > STORED_PER_PUBLISHED_EVENT * batch_len {
            return Vec::new();
        }
        let batch = self.first..self.durable.min(self.first + batch_len);
        self.first = batch.end;
        let take = |number| {
            let event = self.table.get(&key(number), decode);
            self.table.set(&key(number), None);
            event
        };
        batch.filter_map(take).collect()
    }

    /// Returns the last time the node is known to have been running.
    pub(super) fn alive_unix_ms(&self) -> u64 {
        self.table.get(ALIVE, |row| Some(u64::from_le_bytes(*row.first_chunk()?))).unwrap_or(0)
    }

    /// Records that the node is running. After a crash, this is the last-seen time of the devices that were connected.
    pub(super) fn record_heartbeat(&self, unix_ms: u64) {
        self.table.set(ALIVE, Some(unix_ms.to_le_bytes().into()));
    }
}

/// Publishes an event as part of the transaction `step`.
pub(super) fn publish(node: &Node, step: &mut Transaction, PresenceEvent { id, presence }: &PresenceEvent) {
    let topic = presence::topic(id);
    let is_bound = node.backend().queues_of(&topic).is_ok_and(|all| all.iter().any(|queue| queue.name() == QUEUE));
    // A removed device gets an empty payload, which deletes its retained message.
    let payload = presence.as_ref().map(Presence::payload).unwrap_or_default();
    let message = Message::new(payload).topic(topic).qos(1);
    // A queue that is bound to the topic receives the publish below, so a push would duplicate the event.
    let pushed = (!is_bound && node.find_queue(QUEUE).is_some()).then(|| step.push(QUEUE, message.clone()));
    let published = step.publish(message.retain(true));
    for error in pushed.into_iter().chain([published]).filter_map(Result::err) {
        count_refusal(node, &error);
    }
}

/// Counts a registry message that a queue rejected. Such messages are not retried.
pub(crate) fn count_refusal(node: &Node, error: &PublishError) {
    tracing::debug!(%error, "failed to publish device registry message; dropping it");
    let reason = if let PublishError::Refused { why, .. } = error { reason_of(*why) } else { Reason::InvalidTopic };
    node.drops().add(reason, 1);
}

/// Returns an event's key. The padding makes keys sort in numeric order.
fn key(number: u64) -> String {
    format!("{number:016x}")
}

fn decode(row: &[u8]) -> Option<PresenceEvent> {
    let (id, presence) = row.split_at(row.iter().position(|byte| *byte == 0)?);
    Some(PresenceEvent { id: String::from_utf8(id.to_vec()).ok()?, presence: Presence::decode(presence.get(1..)?) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn full_outbox_drops_and_counts_new_events() {
        let node = Node::builder().start().await.expect("a node");
        let (mut outbox, _) = PresenceOutbox::open(&node);
        (0..EVENTS_MAX + 2).for_each(|number| outbox.push(&node, &number.to_string(), None));
        assert_eq!((outbox.next, node.drops().get(Reason::Overloaded)), (EVENTS_MAX as u64, 2));
        outbox.durable = outbox.next;
        assert_eq!(outbox.pop(&node)[0], PresenceEvent { id: "0".to_owned(), presence: None });
        outbox.push(&node, "later", None);
        assert_eq!(outbox.next, EVENTS_MAX as u64 + 1);
    }
}
