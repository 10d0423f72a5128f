//! Messages in the store. All destinations of a message share one copy.

use std::sync::Arc;

pub(crate) use primer_core::message_bytes::{head, message, parts};
use primer_core::{message::Message, time::SteadyTime};

use super::{Draft, DraftDestinations, NodeStorage, QueueId, Ticket};

/// A message's sole destination.
#[derive(Debug)]
pub(crate) struct SoleDestination {
    pub(crate) queue: QueueId,
    pub(crate) position: u64,
    pub(crate) note: Vec<u8>,
    /// The publisher's username.
    pub(crate) user: Option<Arc<str>>,
}

/// Adds a message with one destination to a draft.
pub(crate) fn write(
    draft: &mut Draft,
    storage: &NodeStorage,
    ticket: Arc<Ticket>,
    to: &SoleDestination,
    message: &Message,
) {
    let mut destinations = DraftDestinations::default();
    destinations.push(to.queue, to.position, &to.note);
    let head = head(message.topic(), message.properties());
    let content = [&head[..], message.topic().as_bytes(), message.properties(), message.payload()];
    let expires_at = storage.to_steady(message.expires_at_ms());
    draft.message_from(
        to.user.as_deref().unwrap_or_default(),
        ticket,
        &destinations,
        expires_at.map(SteadyTime::as_ms),
        &content,
    );
}
