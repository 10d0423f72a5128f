//! Wills that a node could not publish because its disk has failed. Another node publishes them, because that
//! disk may never work again.

use std::sync::Arc;

use primer::internal::cluster::{Cluster, NodeId, session::Candidate};
use prost::Message;

use super::{due, in_cluster};
use crate::{
    publish::{batch::Batch, pipeline},
    replication::rows::Rows,
    session::{
        hub::Hub,
        will::{Due, StoredWill, Will},
    },
};

/// Will of a client of the sender.
#[derive(Clone, Message)]
struct RefusedWill {
    #[prost(string, tag = "1")]
    client_id: String,
    /// The will as in the store.
    #[prost(bytes = "vec", tag = "2")]
    will: Vec<u8>,
}

/// Call with a [`RefusedWill`]. A node that replies is going to publish the will.
pub(crate) const TAKE_WILL: &str = "$cluster/will";

/// Sends the waiting wills to a node with a sound disk, if the local disk takes no writes, or if the node is about to
/// stop and cannot publish them.
pub(crate) fn hand_over(hub: &Hub, batch: &mut Batch<'_>) {
    let has_failed = hub.plane.storage().is_some_and(|storage| storage.takes_writes().is_err());
    let needs_help = has_failed || hub.replication.is_draining() && !pipeline::may_publish(&hub.plane);
    let Some(cluster) = hub.plane.node.cluster().filter(|_| needs_help) else { return };
    let view = hub.replication.view();
    let sound: Vec<&Candidate> = view.staying().filter(|one| !one.is_unwritable).collect();
    // At random, so that the next attempt gets past a node that does not take the will.
    let chosen = sound.get(primer::internal::system::random() as usize % sound.len().max(1));
    let (Some(node), Some(hub)) = (chosen.map(|one| one.node), hub.me()) else { return };
    let Some(rows) = Rows::lock(&hub) else { return };
    let waiting: Vec<Due> = std::iter::from_fn(|| hub.waiting_wills.take()).collect();
    for mut due in waiting {
        // The other node would take a row that keeps its will for a connection, and drop the will.
        if rows.session(&due.client_id).is_some_and(|(_, stamp)| rows.keeps_will(&due.client_id, stamp)) {
            hub.waiting_wills.add(due);
            continue;
        }
        let will = due.will.take().filter(|_| !due::is_outdated(&due, &hub));
        if let Some(will) = will {
            due.row.into_iter().for_each(|stamp| in_cluster::release(&rows, &due.client_id, stamp));
            primer::internal::system::spawn(send(
                Arc::clone(&hub),
                cluster.clone(),
                node,
                Arc::clone(&due.client_id),
                will,
            ));
        }
        due::publish_again(due, &hub, batch); // only the removal from the store is left
    }
}

async fn send(hub: Arc<Hub>, cluster: Cluster, to: NodeId, client_id: Arc<str>, will: Box<Will>) {
    // The request could overtake the row that has released the will, and the other node would drop the will.
    if let Some(known) = cluster.routes_known() {
        // Nodes never refuse a row.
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
    keep(hub, client_id.into(), Box::new(Will::from_stored(&will)?));
    hub.timers.wake_housekeeper();
    Some(Vec::new())
}

/// Lets a will wait that no row has any more, unless a valid will of its client waits.
///
/// After a take-over, the same will can wait at both nodes. The sender has taken it out of the row, which has made the
/// local one outdated.
fn keep(hub: &Hub, client_id: Arc<str>, will: Box<Will>) {
    let _order = Rows::lock(hub);
    let due = match hub.waiting_wills.remove(&client_id) {
        Some(local) if local.will.is_some() && !due::is_outdated(&local, hub) => local,
        local => Due::new(client_id, Some(will), local.map_or(StoredWill::Nothing, |local| local.store)),
    };
    hub.waiting_wills.add(due);
}
