//! Messages in the queue of a session, with the options of their subscriptions.

use std::sync::Arc;

use primer::internal::{
    cluster::session::MessageId,
    storage::{Location, Ticket},
};
use primer_core::{
    backlog::Item,
    commit::{Accepted, Refused},
    message::{Message, NEVER_MS},
};
use primer_mqtt::{codec::packet::QoS, session::Delivery};

use crate::{
    limits::QUEUED_OVERHEAD_BYTES,
    schema::{Ids, Note, Share},
    session::consume::lease::Lease,
};

/// Options with which a subscription receives a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeliveryOptions<'s> {
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) ids: &'s [u32],
    pub(crate) share: Option<&'s Arc<Share>>,
    pub(crate) source: Source,
    /// True if several subscribers get the burst, so that its encoded frames are worth keeping.
    pub(crate) shares_frames: bool,
    /// Identifier of the message in a replicated session, which is stored with the message.
    pub(crate) message_id: Option<MessageId>,
}

/// Way on which a message reaches a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A publish at this node.
    ThisNode,
    /// A publish that another node has forwarded.
    OtherNode,
    /// An answer to this client alone, which needs neither a subscription nor a permission to read.
    Direct,
}

/// Result of the delivery of a message to a session.
#[derive(Debug)]
pub(crate) enum Delivered {
    /// The session has ended, or its client may not read the message. Counts as if there were no subscription.
    Gone,
    /// The QoS 0 message was sent, or was dropped and counted. No proof is needed.
    Live,
    /// The session's queue has accepted or refused the message.
    Queued(Result<Accepted, Refused>),
    /// Another node has the message. Its answer counts if there is a number, which is that of a confirmation in the
    /// batch. (The confirmation itself would have to be dropped, at a cost for every delivery.)
    Elsewhere(Option<u32>),
    /// The message is in the session's queue. The store accepts the message when it is durable.
    Stored,
    /// A queue has the message from an earlier publish. Without an acceptance, the store gives one as for `Stored`.
    Duplicate(Option<Accepted>),
}

/// Message in the queue of a session.
#[derive(Debug)]
pub(crate) struct Queued {
    /// Content; `None` while the message is only in the store.
    pub(crate) message: Option<Message>,
    /// Location in the store, if the session is persistent.
    pub(crate) at: Location,
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// True if the publisher has set the retain flag. Only a cluster needs to know.
    pub(crate) was_retained: bool,
    pub(crate) ids: Ids,
    pub(crate) share: Option<Arc<Share>>,
    /// Lease of a message that came from a queue or a log.
    pub(crate) lease: Option<Box<Lease>>,
    /// Bytes charged for the message.
    pub(crate) cost: u32,
    pub(crate) expires_at_ms: u64,
}

impl Queued {
    /// Creates a message that is only in memory.
    pub(crate) fn new(message: Message, qos: QoS, retain: bool, ids: Ids, share: Option<Arc<Share>>) -> Self {
        let cost = cost(message.len(), &ids);
        let expires_at_ms = message.expires_at_ms();
        let message = Some(message);
        let at = Location::Nowhere;
        Self { message, at, qos, retain, was_retained: false, ids, share, lease: None, cost, expires_at_ms }
    }

    /// Creates a message without content and with default options, to be filled in.
    pub(crate) const fn blank() -> Self {
        Self {
            message: None,
            at: Location::Nowhere,
            qos: QoS::AtMostOnce,
            retain: false,
            was_retained: false,
            ids: Ids::None,
            share: None,
            lease: None,
            cost: 0,
            expires_at_ms: NEVER_MS,
        }
    }

    /// Creates a message with the options of a stored note, and without content.
    pub(crate) fn of_note(Note { qos, retain, ids, share }: Note) -> Self {
        Self { qos, retain, ids, share, ..Self::blank() }
    }

    /// Returns the message for sending; `None` if the content is not in memory.
    pub(crate) fn as_delivery(&self, now_ms: u64) -> Option<Delivery<'_>> {
        let message = self.message.as_ref()?;
        Some(Delivery {
            topic: message.topic(),
            forward: message.properties(),
            payload: message.payload(),
            expiry_s: message.seconds_left(now_ms),
            qos: self.qos,
            retain: self.retain,
            subscription_ids: self.ids.as_slice(),
        })
    }

    /// Returns true if the message is on the disk, or does not have to be.
    pub(crate) fn is_settled(&self) -> bool {
        self.unwritten().is_none()
    }

    /// Returns the ticket, unless the message is written or needs no write.
    pub(crate) fn unwritten(&self) -> Option<&Arc<Ticket>> {
        match &self.at {
            Location::With(ticket) if ticket.written().is_none() => Some(ticket),
            _ => None,
        }
    }

    /// Returns true if the store has refused the message after it was queued. The publisher has received no
    /// acknowledgement.
    pub(crate) fn is_withdrawn(&self) -> bool {
        matches!(&self.at, Location::With(ticket) if ticket.is_withdrawn())
    }
}

/// Returns the bytes charged for a message of `len` bytes.
pub(crate) fn cost(len: usize, ids: &Ids) -> u32 {
    let ids = match ids {
        Ids::Many(ids) => size_of_val(&**ids),
        _ => 0,
    };
    u32::try_from(len + ids + QUEUED_OVERHEAD_BYTES).unwrap_or(u32::MAX)
}

impl Item for Queued {
    fn cost(&self) -> usize {
        self.cost as usize
    }

    fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }

    fn is_durable(&self) -> bool {
        !matches!(self.at, Location::Nowhere)
    }

    fn is_void(&self) -> bool {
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
    use primer_core::message::Parts;

    use super::*;

    /// Regression: subscription identifiers were not charged, although thousands of overlapping filters make a small
    /// message large.
    #[test]
    fn subscription_identifiers_are_part_of_the_cost() {
        let message = Message::new(&Parts { topic: "t", properties: &[], payload: b"x", expires_at_ms: NEVER_MS });
        let with = |ids: &[u32]| {
            let ids = Ids::from_slice(ids);
            Queued::new(message.clone(), QoS::AtLeastOnce, false, ids, None).cost()
        };
        assert_eq!(with(&vec![1; 1000]) - with(&[]), 4000);
    }
}
