//! Types for browsing a queue without modifying it.

use super::{ItemOrStub, Position};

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

/// A message returned by [`InspectView::peek`](super::InspectView::peek).
#[derive(Debug, Clone, PartialEq)]
pub struct PeekedMessage<T> {
    /// The message's position in the queue.
    pub position: Position,
    /// The message's priority, 0 to 9.
    pub priority: u8,
    /// The message, or its reference in the store.
    pub left: ItemOrStub<T>,
    /// Whether the message is ready, leased or delayed.
    pub state: DeliveryState,
}
