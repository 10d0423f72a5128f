//! Hands over wills that a node could not publish because its disk failed. Another node publishes them, since that disk
//! may never recover.

use std::sync::Arc;

use primer::{
    NodeId,
    frontend::cluster::{Candidate, Cluster},
};
use prost::Message;

use super::{due, in_cluster};
use crate::{
    publish::{batch::PublishBatch, pipeline},
    replication::rows::SessionRows,
    session::{
        hub::Hub,
        will::{DueWill, SessionWill, StoredWill},
    },
};

/// The will of one of the sender's clients.
#[derive(Clone, Message)]
struct RefusedWill {
    #[prost(string, tag = "1")]
    client_id: String,
    /// The will in its stored form.
    #[prost(bytes = "vec", tag = "2")]
    will: Vec<u8>,
}

/// A call that carries a [`RefusedWill`]. A node that replies commits to publishing the will.
pub(crate) const TAKE_WILL: &str = "$cluster/will";

/// Sends the waiting wills to a node with a healthy disk if the local disk is unwritable, or if this node is about to
/// stop and cannot publish them.
pub(crate) fn hand_over(hub: &Hub, batch: &mut PublishBatch<'_>) {
    let has_failed = hub.plane.storage().is_some_and(|storage| storage.check_writable().is_err());
    let needs_help = has_failed || hub.replication.is_draining() && !pipeline::may_publish(&hub.plane);
    let Some(cluster) = hub.plane.node.cluster().filter(|_| needs_help) else { return };
    let view = hub.replication.view();
    let writable: Vec<&Candidate> = view.staying().filter(|candidate| !candidate.is_unwritable).collect();
    // Choose at random, so a retry can get past a node that doesn't accept the will.
    let chosen = writable.get(primer::frontend::system::random() as usize % writable.len().max(1));
    let (Some(node), Some(hub)) = (chosen.map(|candidate| candidate.node), hub.me()) else { return };
    let Some(rows) = SessionRows::lock(&hub) else { return };
    let waiting: Vec<DueWill> = std::iter::from_fn(|| hub.waiting_wills.take()).collect();
    for mut due in waiting {
        // The other node would mistake a row that still holds its will for a live connection, and drop the will.
        if rows.session(&due.client_id).is_some_and(|(_, stamp)| rows.is_publishing_will(&due.client_id, stamp)) {
            hub.waiting_wills.add(due);
            continue;
        }
        let will = due.will.take().filter(|_| !due::is_outdated(&due, &hub));
        if let Some(will) = will {
            due.row.into_iter().for_each(|stamp| in_cluster::release(&rows, &due.client_id, stamp));
            primer::frontend::system::spawn(send(
                Arc::clone(&hub),
                cluster.clone(),
                node,
                Arc::clone(&due.client_id),
                will,
            ));
        }
        due::republish_will(due, &hub, batch); // only the removal from the store is left
    }
}

async fn send(hub: Arc<Hub>, cluster: Cluster, to: NodeId, client_id: Arc<str>, will: Box<SessionWill>) {
    // Otherwise the request could overtake the row that released the will, and the other node would drop it.
    if let Some(known) = cluster.routes_known() {
        // Nodes never reject a row.
        let _ = known.wait().await;
    }
    let request = RefusedWill { client_id: client_id.to_string(), will: will.to_stored().into() };
    if cluster.call_bytes(to, TAKE_WILL, request.encode_to_vec()).await.is_err() {
        keep(&hub, client_id, will);
    }
}

/// Takes over a will, which the housekeeper then publishes.
pub(crate) fn handle(hub: &Hub, request: &[u8]) -> Option<Vec<u8>> {
    let RefusedWill { client_id, will } = RefusedWill::decode(request).ok()?;
    keep(hub, client_id.into(), Box::new(SessionWill::from_stored(&will)?));
    hub.timers.wake_housekeeper();
    Some(Vec::new())
}

/// Queues a will that is no longer in any row, unless a valid will from the same client is already waiting.
///
/// After a takeover, the same will can be waiting on both nodes. The sender has removed it from the row, which makes
/// the local one outdated.
fn keep(hub: &Hub, client_id: Arc<str>, will: Box<SessionWill>) {
    let _order = SessionRows::lock(hub);
    let due = match hub.waiting_wills.remove(&client_id) {
        Some(local) if local.will.is_some() && !due::is_outdated(&local, hub) => local,
        local => DueWill::new(client_id, Some(will), local.map_or(StoredWill::Nothing, |local| local.store)),
    };
    hub.waiting_wills.add(due);
}
