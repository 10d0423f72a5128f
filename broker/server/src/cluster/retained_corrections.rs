//! Resends a retained message to subscribers that a merge left with a different value.
//! [`LastValues`](primer::frontend::cluster::retained::LastValues) tracks those subscribers.

use primer::frontend::cluster::{Cluster, QUIET_MS, retained::Recipient};

use crate::{
    limits::SWEEP_SLICE,
    publication::{Burst, Publication},
    publish::{batch::PublishBatch, retained_in_cluster, to_subscribers},
    session::{hub::Hub, registry::SessionRegistry, replication_state::hash},
};

/// Sends the corrections that are due.
pub(super) fn send_due(hub: &Hub, cluster: &Cluster, now_ms: u64) {
    // A backlog may deliver the value anyway. Once it has drained, other nodes need a moment to withdraw wills.
    if cluster.rows().has_backlog() || hub.replication.membership().is_healing(now_ms.saturating_sub(QUIET_MS)) {
        return;
    }
    let last_values = &hub.replication.last_values;
    let due = last_values.lock().take_due(now_ms, SWEEP_SLICE);
    for (recipient, topic, value) in due {
        let Some((message, qos)) = retained_in_cluster::cluster_message(cluster, &topic) else { continue };
        if hash(message.payload()) == value || message.is_expired(now_ms) {
            continue;
        }
        if may_still_receive_value(&hub.registry, &recipient) {
            last_values.lock().add(now_ms, recipient, &topic, value);
            continue;
        }
        let mut batch = PublishBatch::for_task(hub);
        let publication = Publication::from_message(&message, qos, true, now_ms);
        to_subscribers::route_to_selected(hub, &mut batch, Burst::one(&publication), |subscription| {
            retained_in_cluster::matches_recipient(&recipient, subscription, qos)
        });
        batch.finish(hub);
        // A newer publish may have overtaken the correction on another thread.
        hub.replication.after_retained(&hub.plane.node, now_ms, &[recipient], &topic, message.payload());
    }
}

/// Returns true for a local session whose queue may still deliver the retained value.
fn may_still_receive_value(registry: &SessionRegistry, recipient: &Recipient) -> bool {
    let Recipient::Session(client_id) = recipient else { return false };
    let Some(session) = registry.get(client_id) else { return false };
    let state = session.lock();
    let Some(replica) = state.replica.as_ref().filter(|replica| replica.ownership.is_leader()) else { return false };
    !state.is_connected() || state.active.queue.has_ready() || replica.messages.inspect().is_catching_up()
}
