//! Nodes of the cluster, as the local node sees them.

use super::content::Member;
use crate::{
    id::NodeId,
    mesh::{PeerInfo, Presence},
};

/// A node of the cluster, as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Identifier.
    pub id: NodeId,
    /// Number that changes with each start of the node.
    pub term: u64,
    /// Name, zone, addresses and version of the node.
    pub member: Member,
    /// Connection to the node; `None` for this node.
    pub link: Option<PeerInfo>,
    /// Address of a second machine that runs with the identifier of this node.
    pub copy_at: Option<String>,
}

impl Peer {
    /// Returns false for a node of which only the store has told: it has not run together with any running node.
    #[must_use]
    pub const fn has_introduced_itself(&self) -> bool {
        !self.member.version.is_empty()
    }

    /// Returns true if the node answers, or is this one.
    #[must_use]
    pub fn is_steady(&self) -> bool {
        self.link.as_ref().is_none_or(|link| link.presence == Presence::Steady)
    }
}
