//! Messages in the read-only view of a queue.

use super::{Left, Position};

/// The delivery state of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryState {
    /// The message is ready to be delivered.
    Ready,
    /// The message is leased to a consumer in at least one group.
    Leased,
    /// The message is delayed until this time, in milliseconds on the node's clock.
    Waiting(u64),
}

impl DeliveryState {
    /// Returns the name of the state, as shown in command responses and browse results.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Leased => "leased",
            Self::Waiting(_) => "waiting",
        }
    }
}

/// A message in a page of [`Queue::peek`](super::Queue::peek).
#[derive(Debug, Clone, PartialEq)]
pub struct Peeked<T> {
    /// Position of the message.
    pub position: Position,
    /// Priority of the message.
    pub priority: u8,
    /// The message, or its reference in the store.
    pub left: Left<T>,
    /// Delivery state of the message.
    pub state: DeliveryState,
}
