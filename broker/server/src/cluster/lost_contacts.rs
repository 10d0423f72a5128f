//! Persists the set of nodes this one has lost contact with across restarts
//! (docs/design/replication.md#session-expiry).
//!
//! To the other nodes, a power failure and a partition look the same. Only this node can tell whether it was still
//! serving clients after they last heard from it.

use primer::{NodeId, frontend::cluster::OWN_TABLE};

use crate::session::hub::{Hub, Plane};

/// Key in the node's own table. The value is a list of little-endian node IDs.
const KEY: &str = "lost-contacts";

/// Returns the stored nodes.
pub(super) fn load(plane: &Plane) -> Vec<NodeId> {
    let bytes = plane.node.table(OWN_TABLE).get(KEY).unwrap_or_default();
    bytes.as_chunks().0.iter().map(|id| NodeId(u64::from_le_bytes(*id))).collect()
}

/// List of lost contacts, as last written to the store.
#[derive(Debug)]
pub(super) struct LostContacts {
    /// Entries from before the restart, for nodes that this process has not merged with yet.
    inherited: Vec<NodeId>,
    stored: Vec<NodeId>,
}

impl LostContacts {
    pub(super) fn new(plane: &Plane) -> Self {
        let stored = load(plane);
        Self { inherited: stored.clone(), stored }
    }

    /// Stores the list if it has changed. `absent` yields the nodes this process has lost contact with, until their
    /// merge completes.
    pub(super) fn update(&mut self, hub: &Hub, now_ms: u64, absent: impl Iterator<Item = NodeId>) {
        let membership = hub.replication.membership();
        self.inherited.retain(|node| {
            let member = membership.members().iter().find(|member| member.candidate.node == *node);
            membership.is_merging(now_ms) || member.is_some_and(|member| !member.is_steady)
        });
        let mut nodes: Vec<NodeId> = absent.chain(self.inherited.iter().copied()).collect();
        nodes.sort_unstable();
        nodes.dedup();
        if nodes == self.stored {
            return;
        }
        let bytes: Vec<u8> = nodes.iter().flat_map(|node| node.0.to_le_bytes()).collect();
        if let Ok(receipt) = hub.plane.node.table(OWN_TABLE).set(KEY, (!bytes.is_empty()).then_some(&bytes)) {
            self.stored = nodes;
            primer::frontend::system::spawn(async move {
                // If the commit fails, a later commit retries its changes.
                let _ = receipt.durable().await;
            });
        }
    }
}
