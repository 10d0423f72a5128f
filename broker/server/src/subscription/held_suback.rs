//! SUBACKs that wait for other nodes of the cluster.

use std::sync::Arc;

use primer::internal::{cluster::Confirmation, storage::CommitId};

use crate::session::{SessionState, state::retained_lookups::Replay};

/// SUBACK that has to wait until publishers at all nodes reach the new subscriptions.
#[derive(Debug)]
pub(crate) struct HeldSuback {
    pub(crate) confirmation: Arc<Confirmation>,
    /// Commit of the subscriptions, if the session is stored.
    pub(crate) commit: Option<CommitId>,
    pub(crate) packet: Vec<u8>,
    /// Retained messages to look up afterwards, so that none is missed.
    pub(crate) replays: Vec<Replay>,
}

impl HeldSuback {
    /// Writes the packet, and begins the look-up of retained messages.
    pub(crate) fn release(self, state: &mut SessionState) {
        match (&mut state.durable, self.commit) {
            (Some(durable), Some(commit)) => durable.hold(commit, self.packet),
            _ => state.active.outbox.extend_from_slice(&self.packet),
        }
        self.replays.into_iter().for_each(|replay| state.active.replays.add(replay));
    }
}
