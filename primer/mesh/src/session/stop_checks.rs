//! Objections to the stop of a node: reasons for which a stop could lose acknowledged messages.

use super::View;
use crate::link::endpoint::Peer;

/// Reason against a stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Objection {
    /// No other node stays.
    NoSuccessor,
    /// A holder lacks messages of a session.
    SessionsNotCopied,
    /// Messages have one copy, and the node has not handed them over.
    OnlyCopy,
    /// Only this node has messages of a queue.
    QueuesNotCopied,
    /// A log would lose records, or its voters.
    LogsNotCopied,
    /// Another node cannot store its copies.
    OtherDiskFailed,
    /// Copies may still be on their way.
    SlowLink,
    /// A log is not back at its nodes, so its copies may share a zone.
    LogsMisplaced,
}

impl Objection {
    /// All objections, in the order in which they are checked.
    const ALL: [Self; 8] = [
        Self::NoSuccessor,
        Self::SessionsNotCopied,
        Self::OnlyCopy,
        Self::QueuesNotCopied,
        Self::LogsNotCopied,
        Self::OtherDiskFailed,
        Self::SlowLink,
        Self::LogsMisplaced,
    ];

    /// Returns the objection in words for an operator.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::NoSuccessor => "no other node can take over",
            Self::SessionsNotCopied => "session messages are still being replicated, or a node has no space for them",
            Self::OnlyCopy => "messages have no replicas because `cluster.copies` is 1",
            Self::QueuesNotCopied => "queue messages are still being replicated, or the other nodes are full",
            Self::LogsNotCopied => "log records are not replicated yet, or too few other voters are reachable",
            Self::OtherDiskFailed => "another node's disk is not writable",
            Self::LogsMisplaced => "a log is still moving to its assigned nodes",
            Self::SlowLink => "messages between nodes are delayed by several seconds",
        }
    }

    /// Returns what an operator can do about the objection.
    #[must_use]
    pub const fn hint(self) -> Option<&'static str> {
        match self {
            Self::NoSuccessor | Self::SessionsNotCopied | Self::QueuesNotCopied => None,
            Self::OnlyCopy => Some("run `primer cluster drain` first"),
            Self::LogsNotCopied | Self::LogsMisplaced => Some("see `primer log ls`"),
            Self::OtherDiskFailed | Self::SlowLink => Some("see `primer cluster status`"),
        }
    }
}

/// Findings of a node about its messages.
#[derive(Debug, Clone, Copy)]
pub struct Findings {
    /// True if all holders of sessions have their messages.
    pub are_sessions_copied: bool,
    /// True if other nodes have the messages of all queues.
    pub are_queues_copied: bool,
    /// True if the logs lose nothing, and go on.
    pub are_logs_safe: bool,
    /// True if the logs are at the nodes that should have them.
    pub are_logs_placed: bool,
    /// True if all other nodes have answered a question in time.
    pub is_answered: bool,
}

impl Findings {
    /// Returns the first objection against a stop of the local node.
    #[must_use]
    pub fn objection(self, view: &View, peers: &[Peer]) -> Option<Objection> {
        let is_draining = view.get(view.own).is_some_and(|own| own.is_draining);
        Objection::ALL.into_iter().find(|objection| match objection {
            Objection::NoSuccessor => view.staying().next().is_none(),
            Objection::SessionsNotCopied => !self.are_sessions_copied,
            Objection::OnlyCopy => view.copies < 2 && !is_draining,
            Objection::QueuesNotCopied => !self.are_queues_copied,
            Objection::LogsNotCopied => !self.are_logs_safe,
            Objection::OtherDiskFailed => view.nodes.iter().any(|one| one.node != view.own && one.is_unwritable),
            Objection::LogsMisplaced => !self.are_logs_placed,
            Objection::SlowLink => {
                !self.is_answered || peers.iter().flat_map(|peer| &peer.link).any(|link| link.is_slow)
            }
        })
    }
}
