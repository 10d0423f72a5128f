//! The eventually consistent state of a queue. Each field is merged by taking the maximum or the union.

use std::collections::BTreeMap;

use primer_core::time::ClusterTime;
use prost::Message;

use crate::{id::NodeId, message_id::MessageIdSet};

/// The node that holds a role. The highest term wins, and term 0 means that no node holds the role.
///
/// Two disconnected nodes can start the same term. The derived ordering then makes the higher node win everywhere, so
/// the field order is part of the protocol.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Leadership {
    /// Increases with every change.
    #[prost(uint64, tag = "1")]
    pub term: u64,
    /// ID of the node that holds the role.
    #[prost(uint64, tag = "2")]
    pub node: u64,
}

/// The state of a consumer group, which may have been removed.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct GroupState {
    /// Time of the latest creation.
    #[prost(uint64, tag = "1")]
    pub created_cluster_ms: u64,
    /// Time of the latest creation that has been removed.
    #[prost(uint64, tag = "2")]
    pub removed_cluster_ms: u64,
    /// The group's options, encoded as in the store.
    #[prost(bytes = "vec", tag = "3")]
    pub options: Vec<u8>,
    /// Messages that this group has finished but other groups still need.
    #[prost(message, required, tag = "4")]
    pub done: MessageIdSet,
}

/// A queue's state, excluding its messages. A summary that lists only some of the done messages is also valid.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ReplicaSummary {
    /// The node that dispatches.
    #[prost(message, required, tag = "1")]
    pub leader: Leadership,
    /// The node that may dispatch to at-most-once groups. Only the token holder itself names its successor.
    #[prost(message, required, tag = "2")]
    pub token_holder: Leadership,
    /// Twice the time of the last pause or resume, plus 1 if it was a pause.
    #[prost(uint64, tag = "3")]
    pub pause: u64,
    /// Time of the last deletion of a queue with the same name.
    #[prost(uint64, tag = "4")]
    pub deleted_cluster_ms: u64,
    /// Groups by name.
    #[prost(btree_map = "string, message", tag = "5")]
    pub groups: BTreeMap<String, GroupState>,
    /// Messages that have permanently left the queue.
    #[prost(message, required, tag = "6")]
    pub done: MessageIdSet,
}

impl Leadership {
    /// Returns the node that holds the role, if any.
    #[must_use]
    pub fn holder(self) -> Option<NodeId> {
        (self.term > 0).then_some(NodeId(self.node))
    }

    pub(super) const fn next(self, node: NodeId) -> Self {
        Self { term: self.term.saturating_add(1), node: node.0 }
    }
}

impl GroupState {
    /// Returns true unless the group has been removed.
    #[must_use]
    pub const fn is_present(&self) -> bool {
        self.created_cluster_ms > self.removed_cluster_ms
    }

    pub(super) fn remove(&mut self) {
        self.removed_cluster_ms = self.created_cluster_ms.max(self.removed_cluster_ms);
        self.done = MessageIdSet::default();
    }

    /// Returns a copy of the group without its done messages.
    pub(super) fn header(&self) -> Self {
        Self { done: MessageIdSet::default(), options: self.options.clone(), ..*self }
    }
}

/// The changes introduced by a merge.
#[derive(Debug, Default)]
pub(super) struct SummaryChanges {
    pub(super) done: MessageIdSet,
    pub(super) done_by: Vec<(String, MessageIdSet)>,
    pub(super) removed: Vec<String>,
    /// True if anything other than the done messages changed.
    pub(super) has_header: bool,
}

impl ReplicaSummary {
    /// Returns true while the queue is paused.
    #[must_use]
    pub const fn is_paused(&self) -> bool {
        self.pause & 1 == 1
    }

    /// Returns a copy of the summary without its done messages.
    #[must_use]
    pub fn header(&self) -> Self {
        let groups = self.groups.iter().map(|(name, group)| (name.clone(), group.header())).collect();
        Self { groups, done: MessageIdSet::default(), ..*self }
    }

    /// Returns the groups that have not been removed.
    pub fn present(&self) -> impl Iterator<Item = (&String, &GroupState)> {
        self.groups.iter().filter(|(_, group)| group.is_present())
    }

    pub(super) fn set_paused(&mut self, now: ClusterTime, is_paused: bool) {
        // This change supersedes every known change, even if the clock is behind. Concurrent changes are ordered by
        // cluster time, and in a tie the lowest bit makes the pause win.
        self.pause = now.as_ms().max((self.pause >> 1) + 1) << 1 | u64::from(is_paused);
    }

    /// Merges another replica's summary and returns the changes.
    ///
    /// Terms and times only increase, and a done message stays done. A late, duplicate or partial summary therefore
    /// undoes nothing, and replicas that have exchanged summaries are identical. Nothing is inferred from absence, so a
    /// replica that has lost its state removes nothing elsewhere.
    pub(super) fn merge(&mut self, other: &Self) -> SummaryChanges {
        let header = |summary: &Self| (summary.leader, summary.token_holder, summary.pause, summary.deleted_cluster_ms);
        let before = header(self);
        self.leader = self.leader.max(other.leader);
        self.token_holder = self.token_holder.max(other.token_holder);
        self.pause = self.pause.max(other.pause);
        self.deleted_cluster_ms = self.deleted_cluster_ms.max(other.deleted_cluster_ms);
        let mut news = SummaryChanges {
            done: other.done.without(&self.done),
            has_header: header(self) != before,
            ..SummaryChanges::default()
        };
        self.done.add(&news.done);
        self.groups.values_mut().for_each(|group| group.done.subtract(&news.done));
        for (name, theirs) in &other.groups {
            let own = self.groups.entry(name.clone()).or_default();
            // A removal carries the time of the creation that it saw, and cancels all creations up to that time. A
            // later creation survives. Concurrent creations are ordered by wall clock.
            if own.is_present() && own.created_cluster_ms <= theirs.removed_cluster_ms {
                own.remove();
                news.removed.push(name.clone());
            }
            own.removed_cluster_ms = own.removed_cluster_ms.max(theirs.removed_cluster_ms);
            // Concurrent creations merge into one group with the later options. Comparing the bytes breaks ties the
            // same way on every node.
            if (theirs.created_cluster_ms, &theirs.options) > (own.created_cluster_ms, &own.options) {
                own.created_cluster_ms = theirs.created_cluster_ms;
                own.options = theirs.options.clone();
                news.has_header |= own.is_present();
            }
            let done = theirs.done.without(&own.done).without(&self.done);
            // A removed group's progress must not carry over to a new group with the same name.
            if theirs.created_cluster_ms > own.removed_cluster_ms && !done.is_empty() {
                own.done.add(&done);
                news.done_by.push((name.clone(), done));
            }
        }
        news.has_header |= !news.removed.is_empty();
        news
    }
}
