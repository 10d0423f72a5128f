//! Objections to the stop of a node: reasons for which a stop could lose acknowledged messages.

use super::View;
use crate::{
    channel::{Answer, Request},
    endpoint::Peer,
};

/// Reason against a stop. The numbers travel between nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Objection {
    /// No other node stays.
    NoSuccessor = 2,
    /// A holder lacks messages of a session.
    SessionsNotCopied = 3,
    /// Messages have one copy, and the node has not handed them over.
    OnlyCopy = 4,
    /// Only this node has messages of a queue.
    QueuesNotCopied = 5,
    /// A log would lose records, or its voters.
    LogsNotCopied = 6,
    /// Another node cannot store its copies.
    OtherDiskFailed = 7,
    /// Copies may still be on their way.
    SlowLink = 8,
}

impl Objection {
    /// All objections, in the order in which they are checked.
    pub const ALL: [Self; 7] = [
        Self::NoSuccessor,
        Self::SessionsNotCopied,
        Self::OnlyCopy,
        Self::QueuesNotCopied,
        Self::LogsNotCopied,
        Self::OtherDiskFailed,
        Self::SlowLink,
    ];

    /// Returns the objection in words for an operator.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::NoSuccessor => "all other nodes are lost or draining",
            Self::SessionsNotCopied => "messages of sessions are still being copied, or a node has no room for them",
            Self::OnlyCopy => "cluster.copies is 1: run `primer cluster drain` first",
            Self::QueuesNotCopied => "messages of queues are still being copied, or the other nodes are full",
            Self::LogsNotCopied => {
                "records of logs have no copy yet, or too few other voters answer: see `primer log ls`"
            }
            Self::OtherDiskFailed => "the disk of another node takes no writes: see `primer cluster status`",
            Self::SlowLink => "messages between nodes wait for seconds: see `primer cluster status`",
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
            Objection::SlowLink => {
                !self.is_answered || peers.iter().flat_map(|peer| &peer.link).any(|link| link.is_slow)
            }
        })
    }
}

/// Question whether the receiver may be stopped now.
#[derive(Debug)]
pub struct MayStop;

/// Answer to [`MayStop`].
#[derive(Debug, PartialEq, Eq)]
pub struct Readiness(pub Option<Objection>);

impl Request for MayStop {
    const CHANNEL: &'static str = "$cluster/ready";
    type Answer = Readiness;

    fn to_bytes(&self) -> Vec<u8> {
        Vec::new()
    }

    fn from_bytes(_: &[u8]) -> Option<Self> {
        Some(Self)
    }
}

impl Answer for Readiness {
    fn to_code(&self) -> Option<u8> {
        Some(self.0.map_or(1, |objection| objection as u8))
    }

    fn from_code(code: Option<u8>) -> Option<Self> {
        match code? {
            1 => Some(Self(None)),
            code => Objection::ALL.into_iter().find(|known| *known as u8 == code).map(|known| Self(Some(known))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_keep_the_codes_of_earlier_versions() {
        let answers = std::iter::once(None).chain(Objection::ALL.map(Some)).map(Readiness);
        for (answer, code) in answers.zip(1..) {
            assert_eq!(answer.to_code(), Some(code));
            assert_eq!(Readiness::from_code(Some(code)), Some(answer));
        }
        assert_eq!(Readiness::from_code(Some(99)), None, "an objection of a later version is no consent");
        assert_eq!(Readiness::from_code(None), None, "nor is the answer of a node without the channel");
    }
}
