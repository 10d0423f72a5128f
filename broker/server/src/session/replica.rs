//! Data of a persistent session in a cluster. Every node has a replica of each such session.

use primer::cluster::{
    NodeId,
    replica::{DotSet, Replica, exchanges::ExchangeReplica, ownership::Ownership},
};

use crate::{
    limits::{DOT_BYTES, REPLICA_BYTES},
    schema::ReplicaNote,
};

/// Part of a session that exists only in a cluster.
#[derive(Debug)]
pub(crate) struct SessionReplica {
    pub(crate) messages: Replica,
    pub(crate) note: ReplicaNote,
    pub(crate) ownership: Ownership,
    /// Number of the view and home for which the holders were chosen.
    pub(crate) placed: Option<(u64, NodeId)>,
    /// True from a change of the view to the next message, which must not overtake messages that are not offered yet.
    pub(crate) may_lack: bool,
    /// True while the session is in the list for the next turn.
    pub(crate) is_scheduled: bool,
    pub(crate) exchanges: ExchangeReplica,
}

impl SessionReplica {
    /// Creates a replica whose home is the local node.
    pub(crate) fn new(own: NodeId, actor: u64, note: ReplicaNote, done: DotSet) -> Self {
        Self {
            messages: Replica::new(actor, done),
            note,
            ownership: Ownership::new(own),
            placed: None,
            is_scheduled: false,
            may_lack: false,
            exchanges: ExchangeReplica::default(),
        }
    }

    /// Returns true if the holders are those of the present view and home.
    pub(crate) fn is_placed(&self, view_number: u64) -> bool {
        self.placed == Some((view_number, self.ownership.home()))
    }

    /// Returns the bytes charged to the session.
    pub(crate) fn memory(&self) -> usize {
        REPLICA_BYTES + (self.messages.messages().len() + self.messages.held_back()) * DOT_BYTES
    }
}
