//! A node that has never reached its cluster, and so cannot know whether the accounts require a login.
//!
//! The sessions of such a node later merge with those of the cluster. A stranger with the client identifier of a
//! device would then end the session of that device.

use std::sync::Arc;

use primer_mqtt::ReasonCode;
use tokio::time::{Instant, sleep};

use crate::{
    access::{Denial, Identity, is_assigned},
    hub::Hub,
    limits::{ACCOUNTS_PATIENCE, REPLICA_TICK},
};

const REFUSAL: &str = "this node has never reached the cluster that it joins, which may require a login: start \
                       another node. If the cluster is open, restart this node with cluster.wait_for_accounts = false";

/// Restricts the commands, unless the operator has said otherwise.
pub(super) fn start(hub: &Hub) {
    if hub.options.load().cluster.waits_for_accounts != Some(false) {
        hub.plane.node.backend().restrict_commands_while_new();
    }
}

/// Waits a moment for accounts that are on their way, so that a client just after a join is not refused in vain.
async fn await_accounts(hub: &Hub) {
    let node = &hub.plane.node;
    let are_coming =
        || node.backend().has_met_nobody() && node.cluster().is_some_and(|cluster| cluster.peers().len() > 1);
    let end = Instant::now() + ACCOUNTS_PATIENCE;
    while hub.authenticator.guard().is_some() && are_coming() && Instant::now() < end {
        sleep(REPLICA_TICK).await;
    }
}

/// Applies the accounts that have arrived, before a login. Returns false if the node still waits for them.
pub(crate) async fn catch_up(hub: &Arc<Hub>) -> bool {
    await_accounts(hub).await;
    // Asked first: accounts that arrive between the two steps must not count as applied.
    let has_accounts = !is_waiting(hub);
    if hub.plane.node.cluster().is_some() {
        super::follow_cluster(hub);
    }
    has_accounts
}

/// Returns true while the node refuses clients that the accounts could refuse.
pub(crate) fn is_waiting(hub: &Hub) -> bool {
    // A node without a data directory is new at each start, and would be of no use while the other nodes are down.
    let waits = hub.options.load().cluster.waits_for_accounts.unwrap_or(hub.options.load().data.is_some());
    hub.authenticator.guard().is_some() && hub.plane.node.backend().has_met_nobody() && waits
}

/// Checks a client of a waiting node. `leaves_no_trace` is true if the client has no will, and the broker has chosen
/// its identifier.
pub(crate) fn admit(identity: &Identity, leaves_no_trace: bool) -> Result<(), Denial> {
    // The operator needs `primer cluster status` most of all now.
    let is_local_tool = identity.is_local && leaves_no_trace;
    if needs_no_account(identity) || is_local_tool { Ok(()) } else { Err((ReasonCode::SERVER_UNAVAILABLE, REFUSAL)) }
}

/// Returns true for a local tool at a waiting node. It may only look, because its changes would reach the cluster.
#[inline]
pub(crate) fn is_read_only(hub: &Hub, identity: &Identity) -> bool {
    identity.is_local && is_assigned(&identity.client_id) && !needs_no_account(identity) && is_waiting(hub)
}

fn needs_no_account(identity: &Identity) -> bool {
    identity.proven().is_some()
        || identity.is_operator
        || identity.allow_anonymous == Some(true)
        || identity.grant.is_some()
}
