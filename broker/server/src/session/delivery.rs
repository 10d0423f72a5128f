//! Messages in a session's queue, along with their subscription options.

use std::sync::Arc;

use primer::frontend::{
    cluster::MessageId,
    storage::{Location, Ticket},
};
use primer_core::{
    backlog::BacklogItem,
    commit::{Accepted, Refused},
    message::{Message, NEVER_MS},
};
use primer_mqtt::{codec::packet::QoS, session::OutboundMessage};

use crate::{
    limits::QUEUED_OVERHEAD_BYTES,
    schema::{SessionNote, ShareRef, SubscriptionIds},
    session::feed::lease::SessionLease,
};

/// Options for delivering a message to a subscription.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeliveryOptions<'s> {
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) ids: &'s [u32],
    pub(crate) share: Option<&'s Arc<ShareRef>>,
    pub(crate) source: DeliverySource,
    /// True if several subscribers receive the burst, so its encoded frames are worth caching.
    pub(crate) shares_frames: bool,
    /// The message's ID in a replicated session, which is stored with it.
    pub(crate) message_id: Option<MessageId>,
}

/// How a message reached a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DeliverySource {
    /// A publish on this node.
    ThisNode,
    /// A publish forwarded by another node.
    OtherNode,
    /// A response to this client alone, which needs neither a subscription nor read permission.
    Direct,
}

/// The result of delivering a message to a session.
#[derive(Debug)]
pub(crate) enum DeliveryResult {
    /// The session has ended, or its client may not read the message. Treated as if there were no subscription.
    Gone,
    /// The QoS 0 message was sent, or was dropped and counted. No proof is needed.
    Live,
    /// The session's queue accepted or rejected the message.
    Queued(Result<Accepted, Refused>),
    /// The message was sent to another node. If there is a number, it identifies the confirmation in the batch to wait
    /// for. (Holding the confirmation itself would add drop overhead to every delivery.)
    Elsewhere(Option<u32>),
    /// The message is in the session's queue. The store accepts it once it is durable.
    Stored,
    /// A queue already has the message from an earlier publish. If there is no acceptance, the store provides one as
    /// for `Stored`.
    Duplicate(Option<Accepted>),
}

/// A message in a session's queue.
#[derive(Debug)]
pub(crate) struct SessionItem {
    /// The content, or `None` while the message is only in the store.
    pub(crate) message: Option<Message>,
    /// Location in the store, if the session is persistent.
    pub(crate) at: Location,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// True if the publisher set the retain flag. Only needed in a cluster.
    pub(crate) was_retained: bool,
    pub(crate) ids: SubscriptionIds,
    pub(crate) share: Option<Arc<ShareRef>>,
    /// The lease, if the message came from a queue or a log.
    pub(crate) lease: Option<Box<SessionLease>>,
    /// Bytes charged for the message.
    pub(crate) cost: u32,
    pub(crate) expires_at_ms: u64,
}

impl SessionItem {
    /// Creates an in-memory message.
    pub(crate) fn new(
        message: Message,
        qos: QoS,
        retain: bool,
        ids: SubscriptionIds,
        share: Option<Arc<ShareRef>>,
    ) -> Self {
        let cost = cost(message.len(), &ids);
        let expires_at_ms = message.expires_at_ms();
        let message = Some(message);
        let at = Location::Nowhere;
        Self { message, at, qos, retain, was_retained: false, ids, share, lease: None, cost, expires_at_ms }
    }

    /// Creates a placeholder with no content and default options.
    pub(crate) const fn blank() -> Self {
        Self {
            message: None,
            at: Location::Nowhere,
            qos: QoS::AtMostOnce,
            retain: false,
            was_retained: false,
            ids: SubscriptionIds::None,
            share: None,
            lease: None,
            cost: 0,
            expires_at_ms: NEVER_MS,
        }
    }

    /// Creates a message with no content and the options from a stored note.
    pub(crate) fn from_note(SessionNote { qos, retain, ids, share }: SessionNote) -> Self {
        Self { qos, retain, ids, share, ..Self::blank() }
    }

    /// Returns the message ready for sending, or `None` if its content is not in memory.
    pub(crate) fn as_delivery(&self, now_ms: u64) -> Option<OutboundMessage<'_>> {
        let message = self.message.as_ref()?;
        Some(OutboundMessage {
            topic: message.topic(),
            forward: message.properties(),
            payload: message.payload(),
            expiry_s: message.seconds_left(now_ms),
            qos: self.qos,
            retain: self.retain,
            subscription_ids: self.ids.as_slice(),
        })
    }

    /// Returns true if the message is on disk or doesn't need to be.
    pub(crate) fn is_settled(&self) -> bool {
        self.unwritten().is_none()
    }

    /// Returns the ticket if the message is still waiting to be written.
    pub(crate) fn unwritten(&self) -> Option<&Arc<Ticket>> {
        match &self.at {
            Location::With(ticket) if ticket.written().is_none() => Some(ticket),
            _ => None,
        }
    }

    /// Returns true if the store rejected the message after it was queued. The publisher was not acknowledged.
    pub(crate) fn is_withdrawn(&self) -> bool {
        matches!(&self.at, Location::With(ticket) if ticket.is_withdrawn())
    }
}

/// Returns the bytes charged for a message of `len` bytes.
pub(crate) fn cost(len: usize, ids: &SubscriptionIds) -> u32 {
    let ids = match ids {
        SubscriptionIds::Many(ids) => size_of_val(&**ids),
        _ => 0,
    };
    u32::try_from(len + ids + QUEUED_OVERHEAD_BYTES).unwrap_or(u32::MAX)
}

impl BacklogItem for SessionItem {
    fn cost(&self) -> usize {
        self.cost as usize
    }

    fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }

    fn is_durable(&self) -> bool {
        !matches!(self.at, Location::Nowhere)
    }

    fn is_rejected_by_store(&self) -> bool {
        self.is_withdrawn()
    }

    fn stub(&self) -> Option<(u64, u32)> {
        match &self.at {
            Location::At { sequence, len } => Some((*sequence, *len)),
            Location::With(ticket) => ticket.written(),
            Location::Released(_) | Location::Nowhere => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use primer_core::message::MessageParts;

    use super::*;

    /// Regression: subscription identifiers were not charged, although thousands of overlapping filters make a small
    /// message large.
    #[test]
    fn cost_includes_subscription_identifiers() {
        let message =
            Message::new(&MessageParts { topic: "t", properties: &[], payload: b"x", expires_at_ms: NEVER_MS });
        let with = |ids: &[u32]| {
            let ids = SubscriptionIds::from_slice(ids);
            SessionItem::new(message.clone(), QoS::AtLeastOnce, false, ids, None).cost()
        };
        assert_eq!(with(&vec![1; 1000]) - with(&[]), 4000);
    }
}
