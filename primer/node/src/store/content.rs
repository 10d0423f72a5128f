//! Messages in the store. All destinations of a message share one copy.

use std::sync::Arc;

pub use primer_core::message_bytes::{head, message, parts};
use primer_core::{message::Message, time::SteadyTime};

use super::{Destinations, Draft, NodeStorage, QueueId, Ticket};

/// Adds a message with one destination to a draft.
pub(crate) fn write(
    draft: &mut Draft,
    storage: &NodeStorage,
    ticket: Arc<Ticket>,
    queue: QueueId,
    position: u64,
    note: &[u8],
    message: &Message,
) {
    let mut destinations = Destinations::default();
    destinations.push(queue, position, note);
    let head = head(message.topic(), message.properties());
    let content = [&head[..], message.topic().as_bytes(), message.properties(), message.payload()];
    let expires_at = storage.to_steady(message.expires_at_ms());
    draft.message(ticket, &destinations, expires_at.map(SteadyTime::as_ms), &content);
}
