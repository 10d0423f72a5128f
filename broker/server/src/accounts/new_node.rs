//! A node that has never had the accounts of its cluster, and therefore admits nobody but its operator.
//!
//! The wait ends when the node has the same accounts as a node that does not wait. If all nodes are new, it ends when
//! each has reached all its seeds: until then, the one that is missing may be the one that requires a login.
//! A seed whose own configuration requires a login waits only for a limited time, so that it can start a cluster alone.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer::internal::cluster::{Call, Cluster, OWN_TABLE};
use primer_access::fingerprint;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    access_control::AccessControl,
    limits::{ACCOUNTS_TIMEOUT, REPLICA_TICK},
    session::hub::{Hub, Plane},
};

/// Key in the node's own table that is present once the wait is over.
pub(crate) const HAS_ACCOUNTS: &str = "has_accounts";

pub(crate) const REFUSAL: &str = "this node has not received the cluster's users yet (hint: start its seed \
    nodes, or, if this is the first node, start it once without seeds)";

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Serialize, Deserialize)]
struct GetKnowledge;

impl Call for GetKnowledge {
    const CHANNEL: &'static str = "$cluster/access/knowledge";
    type State = Hub;
    type Reply = Knowledge;

    async fn answer(self, hub: &Arc<Hub>) -> Option<Self::Reply> {
        Some(knowledge(hub))
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Knowledge {
    /// The node has the accounts with this fingerprint.
    Accounts(String),
    /// The node waits, and has the rows of all nodes that it has heard of.
    MetAll,
    Nothing,
}

/// Answers the questions of other new nodes.
pub(crate) fn serve(hub: &Arc<Hub>) {
    hub.plane.node.backend().channels().serve_call::<GetKnowledge>(hub);
}

/// Begins the wait if the node is new to its cluster.
pub(crate) fn start(hub: &Arc<Hub>) {
    let node = &hub.plane.node;
    let Some(cluster) = node.cluster().filter(|_| hub.access.authenticator.guard().is_some()).cloned() else { return };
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
    primer::internal::system::spawn(async move {
        while !have_arrived(&hub, &cluster).await {
            if hub.shutdown.is_stopping() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
        super::follow_cluster(&hub);
        remember(&hub.plane);
        hub.access.lacks_accounts.store(false, Ordering::Release);
    });
}

/// Returns true while the node admits nobody.
pub(crate) fn is_waiting(plane: &Plane, access: &AccessControl) -> bool {
    access.lacks_accounts.load(Ordering::Acquire) && plane.node.cluster().is_some_and(|cluster| !cluster.has_ended())
}

/// Applies the accounts that have arrived, before a login. Returns false if the node has none yet. Waits a moment for
/// accounts that are on their way, so that a client just after a join is not refused in vain.
pub(crate) async fn has_accounts(hub: &Arc<Hub>) -> bool {
    let Some(cluster) = hub.plane.node.cluster() else { return true };
    let end = Instant::now() + ACCOUNTS_TIMEOUT;
    while is_waiting(&hub.plane, &hub.access) {
        if cluster.peers().len() == 1 || Instant::now() >= end {
            return false;
        }
        sleep(REPLICA_TICK).await;
    }
    super::follow_cluster(hub);
    true
}

/// Returns true once the node expects no further seeds to answer.
fn has_finished_search(hub: &Hub, cluster: &Cluster) -> bool {
    cluster.has_met_all() || cluster.has_waited_for_seeds() && requires_login(hub)
}

fn requires_login(hub: &Hub) -> bool {
    let options = hub.settings.options();
    hub.access.authenticator.guard().is_some_and(|guard| {
        options.listeners.iter().all(|listener| listener.allow_anonymous != Some(true))
            && guard.rejects_anonymous_everywhere()
    })
}

async fn have_arrived(hub: &Hub, cluster: &Cluster) -> bool {
    let plane = &hub.plane;
    // Asked before the call, so that the rows with bans and devices are in their tables after it.
    let has_met_all = has_finished_search(hub, cluster);
    if cluster.has_ended() || !(has_met_all || cluster.has_rows_of_a_peer()) {
        return false;
    }
    let replies = plane.node.backend().call_others(&GetKnowledge, |_| true).await;
    let others = || replies.by_node.iter().map(|(_, knowledge)| knowledge);
    let own = accounts(plane);
    let are_all_new = has_met_all && replies.missing.is_empty() && others().all(|other| *other == Knowledge::MetAll);
    are_all_new || others().any(|other| *other == own)
}

fn knowledge(hub: &Hub) -> Knowledge {
    if !is_waiting(&hub.plane, &hub.access) {
        return accounts(&hub.plane);
    }
    let has_met_all = hub.plane.node.cluster().is_some_and(|cluster| has_finished_search(hub, cluster));
    if has_met_all { Knowledge::MetAll } else { Knowledge::Nothing }
}

fn accounts(plane: &Plane) -> Knowledge {
    let entries = plane.node.backend().find_table(super::TABLE).map(|table| table.entries("")).unwrap_or_default();
    Knowledge::Accounts(fingerprint(&serde_json::to_vec(&entries).unwrap_or_default()))
}

fn remember(plane: &Plane) {
    tracing::info!("user accounts are in sync with the cluster");
    // A node whose disk loses the entry only waits once more.
    let _ = plane.node.table(OWN_TABLE).set(HAS_ACCOUNTS, Some(b"1"));
}
