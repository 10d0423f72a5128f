//! Inboxes of consumers, their deliveries, and their answers. A consumer may be at another node than the leader.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

use primer_core::queue::{Attempts, ConsumerId, GroupId, LeaseId, Position, Verdict};

use crate::{id::NodeId, queue::wire, session::MessageId};

/// Place in which the host collects the deliveries to one consumer.
pub trait Inbox<C> {
    /// Creates the inbox of a proxy.
    fn for_proxy(consumer: &wire::Consumer) -> Self;
    /// Returns true if the consumer is at another node.
    fn is_proxy(&self) -> bool;
    /// Returns true if only one node of the cluster may have such a consumer active in the group.
    fn is_exclusive(&self) -> bool;
    /// Takes all deliveries.
    fn take(&self) -> VecDeque<Parcel<C>>;
}

/// Inboxes of all consumers of a queue.
pub type Inboxes<I> = BTreeMap<(GroupId, ConsumerId), Arc<I>>;

/// A message on its way to a consumer.
#[derive(Debug)]
pub struct Parcel<C> {
    /// Lease of the message; `None` in at-most-once groups.
    pub lease: Option<LeaseId>,
    /// Position at the node that has dispatched the message.
    pub position: Position,
    /// Earlier deliveries.
    pub attempts: Attempts,
    /// True if another leader may have delivered the message.
    pub is_doubtful: bool,
    /// The message.
    pub item: C,
    /// Node that has dispatched the message, unless that is the local node.
    pub dispatcher: Option<Box<Dispatcher>>,
}

/// Replica at another node that has dispatched a message, with the lease there.
#[derive(Debug, Clone, Copy)]
pub struct Dispatcher {
    pub(super) node: NodeId,
    pub(super) writer: u64,
    pub(super) lease: u64,
    pub(super) position: u64,
    /// Identifier of the message in the cluster.
    pub message_id: Option<MessageId>,
}

/// Answer of a consumer to a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The lease ends.
    End(Verdict),
    /// New duration of the lease, in milliseconds; `None` for the usual one.
    Extend(Option<u64>),
    /// The consumer has taken a message without a lease.
    Taken,
}

impl<C> Parcel<C> {
    /// Returns the delivery in a dispatch of the replica `writer` at `node`. `item` and `message_id` are from the
    /// dispatched message.
    pub fn of_dispatch(
        node: NodeId,
        writer: u64,
        dispatch: &wire::Dispatch,
        item: C,
        message_id: Option<MessageId>,
    ) -> Self {
        let dispatcher =
            Dispatcher { node, writer, lease: dispatch.lease.unwrap_or(0), position: dispatch.position, message_id };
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
