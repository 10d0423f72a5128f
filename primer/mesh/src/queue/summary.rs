//! State of a queue that all replicas agree on in the end. Each field merges by maximum or by union.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use prost::Message;

use crate::{id::NodeId, session::MessageIdSet};

/// Node with a role. The highest term is valid; term 0 means that no node has the role.
///
/// Two nodes can begin the same term without hearing each other. The derived order then lets the higher node win
/// everywhere, so the order of the fields is part of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Leadership {
    /// Number rising with each change.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// The node.
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

/// Consumer group, present or removed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupState {
    /// Time of the last creation.
    #[prost(uint64, tag = "1")]
    pub created_cluster_ms: u64,
    /// Time of the last creation that was removed.
    #[prost(uint64, tag = "2")]
    pub removed_cluster_ms: u64,
    /// Options of the group, as in the store.
    #[prost(bytes = "vec", tag = "3")]
    pub options: Vec<u8>,
    /// Messages that the group has finished, and that other groups still need.
    #[prost(message, required, tag = "4")]
    pub done: MessageIdSet,
}

/// State of a queue without its messages. A summary with only some of the done messages is valid too.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Summary {
    /// Node that dispatches.
    #[prost(message, required, tag = "1")]
    pub leader: Leadership,
    /// Node that may dispatch to at-most-once groups. Only the token holder itself names the next one.
    #[prost(message, required, tag = "2")]
    pub token_holder: Leadership,
    /// Twice the time of the last pause or resumption, plus 1 for a pause.
    #[prost(uint64, tag = "3")]
    pub pause: u64,
    /// Time of the last deletion of a queue with the same name.
    #[prost(uint64, tag = "4")]
    pub deleted_cluster_ms: u64,
    /// Groups by name.
    #[prost(btree_map = "string, message", tag = "5")]
    pub groups: BTreeMap<String, GroupState>,
    /// Messages that have left the queue for good.
    #[prost(message, required, tag = "6")]
    pub done: MessageIdSet,
}

impl Leadership {
    /// Returns the node, if any node has the role.
    #[must_use]
    pub fn holder(self) -> Option<NodeId> {
        (self.term > 0).then_some(NodeId(self.node))
    }

    pub(super) const fn next(self, node: NodeId) -> Self {
        Self { term: self.term.saturating_add(1), node: node.0 }
    }
}

impl GroupState {
    /// Returns true unless the group is removed.
    #[must_use]
    pub const fn is_present(&self) -> bool {
        self.created_cluster_ms > self.removed_cluster_ms
    }

    pub(super) fn remove(&mut self) {
        self.removed_cluster_ms = self.created_cluster_ms.max(self.removed_cluster_ms);
        self.done = MessageIdSet::default();
    }

    /// Returns the group without done messages.
    pub(super) fn header(&self) -> Self {
        Self { done: MessageIdSet::default(), options: self.options.clone(), ..*self }
    }
}

/// News that a merge has brought.
#[derive(Debug, Default)]
pub(super) struct News {
    pub(super) done: MessageIdSet,
    pub(super) done_by: Vec<(String, MessageIdSet)>,
    pub(super) removed: Vec<String>,
    /// True if anything but done messages has changed.
    pub(super) has_header: bool,
}

impl Summary {
    /// Returns true while the queue is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.pause & 1 == 1
    }

    /// Returns the summary without done messages.
    #[must_use]
    pub fn header(&self) -> Self {
        let groups = self.groups.iter().map(|(name, group)| (name.clone(), group.header())).collect();
        Self { groups, done: MessageIdSet::default(), ..*self }
    }

    /// Returns the groups that are not removed.
    pub fn present(&self) -> impl Iterator<Item = (&String, &GroupState)> {
        self.groups.iter().filter(|(_, group)| group.is_present())
    }

    pub(super) fn set_paused(&mut self, now: ClusterTime, is_paused: bool) {
        // The change beats every known change, even if the clock is behind. Between concurrent changes the cluster
        // time decides, and at equal times the pause wins by the lowest bit.
        self.pause = now.as_ms().max((self.pause >> 1) + 1) << 1 | u64::from(is_paused);
    }

    /// Merges the summary of another replica, and returns the changes.
    ///
    /// Terms and times only rise, and a done message stays done. A late, repeated or partial summary therefore undoes
    /// nothing, and replicas that have exchanged their summaries are equal. Nothing follows from an absence: a replica
    /// that has lost its state removes nothing elsewhere.
    pub(super) fn merge(&mut self, other: &Self) -> News {
        let header = |one: &Self| (one.leader, one.token_holder, one.pause, one.deleted_cluster_ms);
        let before = header(self);
        self.leader = self.leader.max(other.leader);
        self.token_holder = self.token_holder.max(other.token_holder);
        self.pause = self.pause.max(other.pause);
        self.deleted_cluster_ms = self.deleted_cluster_ms.max(other.deleted_cluster_ms);
        let mut news =
            News { done: other.done.without(&self.done), has_header: header(self) != before, ..News::default() };
        self.done.add(&news.done);
        self.groups.values_mut().for_each(|group| group.done.subtract(&news.done));
        for (name, theirs) in &other.groups {
            let own = self.groups.entry(name.clone()).or_default();
            // A removal carries the time of the creation that it has seen, and ends the creations up to that time. A
            // later creation survives. The wall clocks order creations that did not know of each other.
            if own.is_present() && own.created_cluster_ms <= theirs.removed_cluster_ms {
                own.remove();
                news.removed.push(name.clone());
            }
            own.removed_cluster_ms = own.removed_cluster_ms.max(theirs.removed_cluster_ms);
            // Concurrent creations become one group with the later options. The bytes break a tie the same way
            // everywhere.
            if (theirs.created_cluster_ms, &theirs.options) > (own.created_cluster_ms, &own.options) {
                own.created_cluster_ms = theirs.created_cluster_ms;
                own.options = theirs.options.clone();
                news.has_header |= own.is_present();
            }
            let done = theirs.done.without(&own.done).without(&self.done);
            // The progress of a removed group must not count for a new group with the same name.
            if theirs.created_cluster_ms > own.removed_cluster_ms && !done.is_empty() {
                own.done.add(&done);
                news.done_by.push((name.clone(), done));
            }
        }
        news.has_header |= !news.removed.is_empty();
        news
    }
}
