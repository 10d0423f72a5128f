//! Handles a node that has never synced with its cluster. It knows neither the accounts nor the subscriptions, so it
//! admits only its operator and runs no bridges. A host application's own authenticator may admit clients anyway.
//!
//! The wait ends when the node has the same accounts as a node that is not waiting. If all nodes are new, it ends when
//! each has reached all its seeds, since until then a missing node might be the one that requires a login. A seed whose
//! own configuration requires a login only waits for a limited time, so that it can start a cluster on its own.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer::frontend::cluster::{Call, Cluster, OWN_TABLE};
use primer_access::fingerprint;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    access_control::AccessControl,
    limits::{ACCOUNTS_TIMEOUT, REPLICA_TICK},
    session::hub::{Hub, Plane},
};

/// Key in the node's own table that is set once the wait is over.
pub(crate) const HAS_ACCOUNTS: &str = "has_accounts";

pub(crate) const REFUSAL: &str = "this node has not received the cluster's users yet (hint: start its seed \
    nodes, or, if this is the first node, start it once without seeds)";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Serialize, Deserialize)]
struct GetAccountsState;

impl Call for GetAccountsState {
    const CHANNEL: &'static str = "$cluster/access/knowledge";
    type State = Hub;
    type Reply = AccountsState;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(knowledge(hub))
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
enum AccountsState {
    /// The node has the accounts with this fingerprint.
    Accounts(String),
    /// The node is waiting, and has the rows of every node that it has heard of.
    MetAll,
    Nothing,
}

/// Registers the handler for queries from other new nodes.
pub(crate) fn serve(hub: &Arc<Hub>) {
    hub.plane.node.backend().channels().serve_call::<GetAccountsState>(hub);
}

/// Starts waiting if the node is new to its cluster.
pub(crate) fn start(hub: &Arc<Hub>) {
    let node = &hub.plane.node;
    let Some(cluster) = node.cluster().cloned() else { return };
    if node.table(OWN_TABLE).get(HAS_ACCOUNTS).is_some() {
        return;
    }
    if cluster.is_first() {
        return remember(&hub.plane);
    }
    if super::exist(&hub.plane) {
        tracing::warn!(
            hint = "review the users with `primer user ls`",
            "merging this node's users, ACL rules and API keys into the cluster"
        );
    }
    hub.access.lacks_accounts.store(true, Ordering::Release);
    let hub = Arc::clone(hub);
    primer::frontend::system::spawn(async move {
        while !accounts_have_arrived(&hub, &cluster).await {
            if hub.shutdown.is_stopping() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        super::apply_cluster_changes(&hub);
        remember(&hub.plane);
        hub.access.lacks_accounts.store(false, Ordering::Release);
    });
}

/// Returns true while the node is rejecting all clients.
pub(crate) fn is_waiting(plane: &Plane, access: &AccessControl) -> bool {
    is_new(plane, access) && access.authenticator.guard().is_some()
}

/// Returns true until the node has synced with its cluster for the first time.
pub(crate) fn is_new(plane: &Plane, access: &AccessControl) -> bool {
    access.lacks_accounts.load(Ordering::Acquire) && plane.node.cluster().is_some_and(|cluster| !cluster.has_ended())
}

/// Applies any accounts that have arrived, ahead of a login. Returns false if the node has none yet. Waits briefly for
/// accounts in transit, so that a client connecting just after a join is not rejected needlessly.
pub(crate) async fn has_accounts(hub: &Arc<Hub>) -> bool {
    let Some(cluster) = hub.plane.node.cluster() else { return true };
    let end = Instant::now() + ACCOUNTS_TIMEOUT;
    while is_waiting(&hub.plane, &hub.access) {
        if cluster.peers().len() == 1 || Instant::now() >= end {
            return false;
        }
        sleep(REPLICA_TICK).await;
    }
    super::apply_cluster_changes(hub);
    true
}

/// Returns true once the node no longer expects any more seeds to respond.
fn has_finished_search(hub: &Hub, cluster: &Cluster) -> bool {
    cluster.members().has_met_all() || cluster.members().has_waited_for_seeds() && requires_login(hub)
}

fn requires_login(hub: &Hub) -> bool {
    let options = hub.settings.options();
    hub.access.authenticator.guard().is_some_and(|guard| {
        options.listeners.iter().all(|listener| listener.allow_anonymous != Some(true))
            && guard.rejects_anonymous_everywhere()
    })
}

async fn accounts_have_arrived(hub: &Hub, cluster: &Cluster) -> bool {
    let plane = &hub.plane;
    // Check this before the call, so that the ban and device rows are in their tables once it returns.
    let has_met_all = has_finished_search(hub, cluster);
    if cluster.has_ended() || !(has_met_all || cluster.rows().has_synced_any_peer()) {
        return false;
    }
    let replies = plane.node.backend().call_others(&GetAccountsState, |_| true).await;
    let others = || replies.by_node.iter().map(|(_, knowledge)| knowledge);
    let own = accounts(plane);
    let are_all_new =
        has_met_all && replies.missing.is_empty() && others().all(|other| *other == AccountsState::MetAll);
    let needs_accounts = hub.access.authenticator.guard().is_some();
    let is_source =
        |other: &AccountsState| *other == own || !needs_accounts && matches!(other, AccountsState::Accounts(_));
    are_all_new || others().any(is_source)
}

fn knowledge(hub: &Hub) -> AccountsState {
    if !is_new(&hub.plane, &hub.access) {
        return accounts(&hub.plane);
    }
    let has_met_all = hub.plane.node.cluster().is_some_and(|cluster| has_finished_search(hub, cluster));
    if has_met_all { AccountsState::MetAll } else { AccountsState::Nothing }
}

fn accounts(plane: &Plane) -> AccountsState {
    let entries = plane.node.backend().find_table(super::TABLE).map(|table| table.entries("")).unwrap_or_default();
    AccountsState::Accounts(fingerprint(&serde_json::to_vec(&entries).unwrap_or_default()))
}

fn remember(plane: &Plane) {
    tracing::info!("user accounts are in sync with the cluster");
    // If the disk loses this entry, the node just waits once more.
    let _ = plane.node.table(OWN_TABLE).set(HAS_ACCOUNTS, Some(b"1"));
}
