//! Objections to stopping a node: the ways in which a stop could lose acknowledged messages.

use primer_mesh::link::endpoint::Peer;

use super::ClusterView;

/// A reason not to stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopObjection {
    /// No other node will remain.
    NoSuccessor,
    /// A holder is missing some of a session's messages.
    SessionsNotCopied,
    /// Messages have only one copy, and the node has not handed them over.
    OnlyCopy,
    /// Some queue messages exist only on this node.
    QueuesNotCopied,
    /// A log would lose records or its voters.
    LogsNotCopied,
    /// Another node cannot store its copies.
    OtherDiskFailed,
    /// Copies may still be in transit.
    SlowLink,
    /// A log is not back on its assigned nodes yet, so its copies may share a zone.
    LogsMisplaced,
}

impl StopObjection {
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

    /// Describes the objection for an operator.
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

/// What a node has determined about the safety of its messages.
#[derive(Debug, Clone, Copy)]
pub struct StopFindings {
    /// True if all session holders have their messages.
    pub are_sessions_copied: bool,
    /// True if other nodes have the messages from every queue.
    pub are_queues_copied: bool,
    /// True if the logs would lose nothing and remain available.
    pub are_logs_safe: bool,
    /// True if the logs are on their assigned nodes.
    pub are_logs_placed: bool,
    /// True if all other nodes answered a query in time.
    pub is_answered: bool,
}

impl StopFindings {
    /// Returns the first objection to stopping the local node.
    #[must_use]
    pub fn objection(self, view: &ClusterView, peers: &[Peer]) -> Option<StopObjection> {
        let is_draining = view.get(view.own).is_some_and(|own| own.is_draining);
        StopObjection::ALL.into_iter().find(|objection| match objection {
            StopObjection::NoSuccessor => view.staying().next().is_none(),
            StopObjection::SessionsNotCopied => !self.are_sessions_copied,
            StopObjection::OnlyCopy => view.copies < 2 && !is_draining,
            StopObjection::QueuesNotCopied => !self.are_queues_copied,
            StopObjection::LogsNotCopied => !self.are_logs_safe,
            StopObjection::OtherDiskFailed => {
                view.nodes.iter().any(|candidate| candidate.node != view.own && candidate.is_unwritable)
            }
            StopObjection::LogsMisplaced => !self.are_logs_placed,
            StopObjection::SlowLink => {
                !self.is_answered || peers.iter().flat_map(|peer| &peer.link).any(|link| link.is_slow)
            }
        })
    }
}
