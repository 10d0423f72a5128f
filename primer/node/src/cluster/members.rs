//! Changes to the set of members, and progress in contacting them.

use std::sync::Arc;

use primer_diagnostic::Diagnostic;
use primer_mesh::link::endpoint::content::ReplicatedValue;

use super::{ClusterState, MemberRecord, NodeId, driver, host::NodeDeparture};

/// Adds, removes and reconnects members. Returned by [`Cluster::members`](super::Cluster::members).
#[derive(Debug, Clone, Copy)]
pub struct MemberRoster<'c> {
    pub(super) shared: &'c Arc<ClusterState>,
}

impl MemberRoster<'_> {
    /// Deletes everything that the cluster knows about a node. All nodes close their connections to it and reject it
    /// from then on.
    pub fn forget(self, node: NodeId) {
        self.shared.act_now(|endpoint, now_ms| endpoint.mesh.members_mut().forget(now_ms, node));
        self.shared.host.set_departure(node, Some(NodeDeparture::Removed));
    }

    /// Allows a [forgotten](Self::forget) node to rejoin. Returns false if the node was not forgotten.
    #[must_use]
    pub fn readmit(self, node: NodeId) -> bool {
        let was_removed = self.shared.host.departure(node) == Some(NodeDeparture::Removed);
        if was_removed {
            self.shared.host.set_departure(node, None);
        }
        was_removed
    }

    /// Connects to a member at an address that this node does not know, and returns the member's name. The two nodes
    /// then exchange and store their current addresses.
    ///
    /// # Errors
    /// Fails if no other member of this cluster responds at the address.
    pub async fn reconnect(self, address: &str) -> Result<String, Diagnostic> {
        driver::reconnect(self.shared, address).await
    }

    /// Returns true once a node has responded at every seed and every other node has sent all its rows.
    #[must_use]
    pub fn has_met_all(self) -> bool {
        self.shared.endpoint.lock().mesh.members().has_met_all()
    }

    /// Returns true if this node is one of its own seeds and has waited long enough for the unresponsive ones.
    #[must_use]
    pub fn has_waited_for_seeds(self) -> bool {
        self.shared.endpoint.lock().mesh.members().has_waited_for_seeds(self.shared.now_ms())
    }

    /// Adds a member from the store.
    pub(crate) fn remember(self, node: NodeId, member: MemberRecord) {
        self.shared.act_now(|endpoint, now_ms| {
            endpoint.mesh.members_mut().remember(now_ms, node, ReplicatedValue::Member(Box::new(member)));
        });
    }

    /// Removes a stored member that left while this node was off.
    pub(crate) fn drop_remembered(self, node: NodeId) {
        self.shared.act_now(|endpoint, _| endpoint.mesh.members_mut().drop_remembered(node));
    }
}
