//! SUBACKs that are waiting for other cluster nodes.

use std::sync::Arc;

use primer::frontend::{cluster::Confirmation, storage::CommitId};

use crate::session::{SessionState, state::retained_lookups::RetainedLookup};

/// A SUBACK that is held until publishers on all nodes can reach the new subscriptions.
#[derive(Debug)]
pub(crate) struct HeldSuback {
    pub(crate) confirmation: Arc<Confirmation>,
    /// The commit that stores the subscriptions, if the session is stored.
    pub(crate) commit: Option<CommitId>,
    pub(crate) packet: Vec<u8>,
    /// Retained message lookups to start afterward, so none is missed.
    pub(crate) replays: Vec<RetainedLookup>,
}

impl HeldSuback {
    /// Writes the packet, and starts the retained message lookups.
    pub(crate) fn release(self, state: &mut SessionState) {
        match (&mut state.durable, self.commit) {
            (Some(durable), Some(commit)) => durable.hold(commit, self.packet),
            _ => state.active.outbox.extend_from_slice(&self.packet),
        }
        self.replays.into_iter().for_each(|replay| state.active.replays.add(replay));
    }
}
