//! Consumer inboxes, deliveries and responses. A consumer may be on a different node than the leader.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use primer_core::queue::{Attempts, ConsumerId, GroupId, LeaseId, Position, Verdict};

use crate::{id::NodeId, message_id::MessageId, queue::wire};

/// Where the host collects the deliveries for one consumer.
pub trait DeliveryInbox<C> {
    /// Creates an inbox for a proxy consumer.
    fn for_proxy(consumer: &wire::ConsumerCredit) -> Self;
    /// Returns true if the consumer is on another node.
    fn is_proxy(&self) -> bool;
    /// Returns true if such a consumer may only be active in the group on one node of the cluster at a time.
    fn is_exclusive(&self) -> bool;
    /// Removes and returns all deliveries.
    fn take(&self) -> VecDeque<Parcel<C>>;
}

/// The inboxes of all of a queue's consumers.
pub type Inboxes<I> = BTreeMap<(GroupId, ConsumerId), Arc<I>>;

/// A message on its way to a consumer.
#[derive(Debug)]
pub struct Parcel<C> {
    /// The message's lease, or `None` in at-most-once groups.
    pub lease: Option<LeaseId>,
    /// The position on the node that dispatched the message.
    pub position: Position,
    /// Earlier delivery attempts.
    pub attempts: Attempts,
    /// True if another leader may have delivered the message.
    pub is_doubtful: bool,
    /// The message.
    pub item: C,
    /// The node that dispatched the message, or `None` for the local node.
    pub dispatcher: Option<Box<RemoteDispatcher>>,
}

/// The remote replica that dispatched a message, and the message's lease there.
#[derive(Debug, Clone, Copy)]
pub struct RemoteDispatcher {
    pub(super) node: NodeId,
    pub(super) writer: u64,
    pub(super) lease: u64,
    pub(super) position: u64,
    /// The message's cluster-wide ID.
    pub message_id: Option<MessageId>,
}

/// A consumer's response to a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConsumerResponse {
    /// Ends the lease with a verdict.
    End(Verdict),
    /// Extends the lease to this many milliseconds, or by the default duration if `None`.
    Extend(Option<u64>),
    /// The consumer has received a message that has no lease.
    Taken,
}

impl<C> Parcel<C> {
    /// Builds the delivery for a dispatch by the replica `writer` on `node`. `item` and `message_id` come from the
    /// dispatched message.
    pub fn from_dispatch(
        node: NodeId,
        writer: u64,
        dispatch: &wire::QueueDispatch,
        item: C,
        message_id: Option<MessageId>,
    ) -> Self {
        let dispatcher = RemoteDispatcher {
            node,
            writer,
            lease: dispatch.lease.unwrap_or(0),
            position: dispatch.position,
            message_id,
        };
        Self {
            lease: dispatch.lease.map(LeaseId),
            position: Position(dispatch.position),
            attempts: Attempts { failed: dispatch.attempt.saturating_sub(1), unanswered: dispatch.unanswered },
            is_doubtful: dispatch.is_doubtful,
            item,
            dispatcher: Some(Box::new(dispatcher)),
        }
    }
}
