//! Holds presence events until they are published.
//!
//! Each event needs two commits. The first stores the event, so that a crash cannot cause its number to be reused for
//! another change. The second publishes the event, stores the device's row and removes the event. Any events found at
//! startup are published.
//!
//! ```text
//! table "devices/events", of one node
//!   16 hexadecimal digits   identifier, a zero, the presence row; no row for a removed device
//!   "~alive"                u64 milliseconds since 1970 at which the node was running (little-endian)
//! ```

use std::ops::Bound;

use primer::{
    Message, Node, Transaction,
    drops::{Reason, reason_of},
    error::PublishError,
    internal::frontend::KeyedTable,
};
use primer_devices::presence::{self, Presence};

use crate::limits::{EVENTS_MAX, EVENTS_PER_COMMIT_MAX};

/// The queue that receives all events, if it exists.
pub(super) const QUEUE: &str = "presence";
const ALIVE: &str = "~alive";

/// A device's identifier and new presence, which is `None` if the device was removed.
pub(super) type Event = (String, Option<Presence>);

/// Pending events, in the order they occurred.
#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) table: KeyedTable,
    /// Sequence numbers of the oldest event, the first non-durable event, and the next event.
    first: u64,
    pub(super) durable: u64,
    pub(super) next: u64,
}

impl Outbox {
    /// Opens the outbox and returns the events left by the previous process.
    pub(super) fn open(node: &Node) -> (Self, Vec<Event>) {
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
        (Self { table, first: numbers.first().copied().unwrap_or(0), durable: next, next }, events)
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.first == self.next
    }

    pub(super) fn push(&mut self, node: &Node, id: &str, row: Option<&[u8]>) {
        if self.table.len() < EVENTS_MAX {
            self.table.set(&key(self.next), Some([id.as_bytes(), &[0], row.unwrap_or_default()].concat()));
            self.next += 1;
        } else {
            node.drops().add(Reason::Overloaded, 1);
        }
    }

    /// Removes one commit's worth of durable events. Removes none if that commit could not also store all later events,
    /// since the device rows would then be ahead of the stored events.
    pub(super) fn pop(&mut self, node: &Node) -> Vec<Event> {
        /// Draft bytes budgeted per published event. Half of this covers eight stored events.
        const EVENT_BYTES: usize = 3_000;
        let room = node.backend().storage().map_or(usize::MAX, |storage| storage.store().draft_bytes_max());
        let count = (room / EVENT_BYTES).clamp(1, EVENTS_PER_COMMIT_MAX) as u64;
        let end = if self.next - self.durable > 8 * count { self.first } else { self.durable.min(self.first + count) };
        let take = |number| {
            let event = self.table.get(&key(number), decode);
            self.table.set(&key(number), None);
            event
        };
        (std::mem::replace(&mut self.first, end)..end).filter_map(take).collect()
    }

    /// Returns the last time the node is known to have been running.
    pub(super) fn alive_unix_ms(&self) -> u64 {
        self.table.get(ALIVE, |row| Some(u64::from_le_bytes(*row.first_chunk()?))).unwrap_or(0)
    }

    pub(super) fn record_heartbeat(&self, unix_ms: u64) {
        self.table.set(ALIVE, Some(unix_ms.to_le_bytes().into()));
    }
}

/// Publishes an event as part of the transaction `step`.
pub(super) fn publish(node: &Node, step: &mut Transaction, (id, presence): &Event) {
    let topic = presence::topic(id);
    let is_bound = node.backend().queues_of(&topic).is_ok_and(|all| all.iter().any(|queue| queue.name() == QUEUE));
    let message = Message::new(presence.as_ref().map(Presence::payload).unwrap_or_default()).topic(topic).qos(1);
    let pushed = (!is_bound && node.find_queue(QUEUE).is_some()).then(|| step.push(QUEUE, message.clone()));
    let results = pushed.into_iter().chain([step.publish(message.retain(true))]);
    results.filter_map(Result::err).for_each(|error| count_refusal(node, &error));
}

/// Counts a registry message that a queue rejected. Such messages are not retried.
pub(crate) fn count_refusal(node: &Node, error: &PublishError) {
    tracing::debug!(%error, "failed to publish device registry message; dropping it");
    let reason = if let PublishError::Refused { why, .. } = error { reason_of(*why) } else { Reason::InvalidTopic };
    node.drops().add(reason, 1);
}

fn key(number: u64) -> String {
    format!("{number:016x}")
}

fn decode(row: &[u8]) -> Option<Event> {
    let (id, presence) = row.split_at(row.iter().position(|byte| *byte == 0)?);
    Some((String::from_utf8(id.to_vec()).ok()?, Presence::decode(presence.get(1..)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn full_outbox_drops_and_counts_new_events() {
        let node = Node::builder().start().await.expect("a node");
        let (mut outbox, _) = Outbox::open(&node);
        (0..EVENTS_MAX + 2).for_each(|number| outbox.push(&node, &number.to_string(), None));
        assert_eq!((outbox.next, node.drops().get(Reason::Overloaded)), (EVENTS_MAX as u64, 2));
        outbox.durable = outbox.next;
        assert_eq!(outbox.pop(&node)[0], ("0".to_owned(), None));
        outbox.push(&node, "later", None);
        assert_eq!(outbox.next, EVENTS_MAX as u64 + 1);
    }
}
