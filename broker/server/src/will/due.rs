//! Publication of a will that is due, and its repetition after the store has refused it.

use std::sync::Arc;

use primer::internal::{cluster::session::claim, storage::Move};

use super::in_cluster;
use crate::{
    publish::{
        batch::Batch,
        pipeline::{self, Via, may_publish},
        share_handover,
    },
    replication::rows::Rows,
    schema,
    session::{
        SessionState,
        hub::Hub,
        uncommitted::{Moved, Uncommitted},
        will::{Due, StoredWill},
    },
};

/// Maximum number of wills that are published in one turn.
const TURN_MAX: usize = 1024;

/// Publishes the wills again that came while the store refused messages, up to the work of one turn.
pub(crate) fn publish_waiting_wills(hub: &Hub, batch: &mut Batch<'_>) {
    for _ in 0..TURN_MAX {
        if batch.is_heavy() {
            break;
        }
        // A sweep would find the row of a will that neither waits nor is published.
        let _order = Rows::lock(hub);
        let Some(due) = may_publish(&hub.plane).then(|| hub.waiting_wills.take()).flatten() else { return };
        publish_again(due, hub, batch);
    }
    hub.timers.wake_housekeeper();
}

/// Returns true if a client is connected to any node. A connection that is ending may be that of the will.
fn is_connected(hub: &Hub, client_id: &str) -> bool {
    let stays = |state: &SessionState| state.is_connected() && state.attachment.close_reason().is_none();
    Rows::lock(hub).is_some_and(|rows| rows.is_connected_elsewhere(client_id))
        || hub.registry.get(client_id).is_some_and(|session| stays(&session.lock()))
}

/// Publishes the will, and removes the stored will or session in the same commit. In a cluster, the will also
/// [stays](crate::will::in_cluster) until it is confirmed.
pub(crate) fn publish(mut due: Due, hub: &Hub, batch: &mut Batch<'_>) {
    let len = batch.draft.len();
    let was_admitting = may_publish(&hub.plane);
    let mut is_refused = false;
    let earlier_confirmations = batch.confirmations().len();
    if let Some(will) = &due.will {
        // No Local applies to wills as well.
        let from = hub.registry.get(&due.client_id).map(|session| session.key);
        let publication = will.publication(from, &due.client_id, batch.now_ms);
        is_refused = pipeline::publish_unacknowledged(hub, batch, &publication, Via::Ingress);
    }
    let needs_confirmation = due.will.as_ref().is_some_and(|will| will.is_at_least_once());
    due.row = needs_confirmation.then(|| in_cluster::row_with_will(hub, &due.client_id)).flatten();
    if is_refused && !(was_admitting && may_publish(&hub.plane)) {
        postpone(due, hub, batch);
        return hub.timers.wake_housekeeper(); // another node may be able to publish the will
    }
    if batch.draft.len() == len {
        due.will = None; // nothing was stored, so nothing can be refused later
    }
    let Some(stamp) = due.row else { return remove_with(due, &hub.uncommitted, batch) };
    let client_id = Arc::clone(&due.client_id);
    let is_stored = due.will.is_some();
    let confirmations = batch.confirmations()[earlier_confirmations..].to_vec();
    // After a restart, the stored session counts at its leader, and not the row. Its will has to stay as well.
    if confirmations.is_empty() || !matches!(due.store, StoredWill::Will(_)) {
        remove_with(due, &hub.uncommitted, batch);
    } else if is_stored {
        batch.moves(&hub.uncommitted, Moved::Will(due));
    }
    let own_commit = batch.submit(hub).filter(|_| is_stored).map(|(commit, _)| commit);
    in_cluster::keep(&hub.plane, &hub.replication, &client_id, stamp, confirmations, own_commit);
}

/// Lets a refused will wait for a disk that takes it. The store and the row keep the will meanwhile.
pub(crate) fn postpone(due: Due, hub: &Hub, batch: &mut Batch<'_>) {
    if let StoredWill::Session(queue) = due.store {
        share_handover::mark_ended(&mut batch.draft, queue);
    }
    let client_id = Arc::clone(&due.client_id);
    for store in hub.waiting_wills.add(due) {
        publish_again(Due::new(Arc::clone(&client_id), None, store), hub, batch);
    }
}

/// Returns true if a will that was refused has to stay unpublished. Its client is back, and the will would be the
/// last word, and wrong. Or the node that had the connection has returned, and publishes the will itself.
pub(crate) fn is_outdated(due: &Due, hub: &Hub) -> bool {
    match due.row.filter(|_| Rows::lock(hub).is_some()) {
        Some(stamp) => in_cluster::row_with_will(hub, &due.client_id).map(claim::of) != Some(claim::of(stamp)),
        None => is_connected(hub, &due.client_id),
    }
}

/// Removes the stored will or session in the commit of the batch.
fn remove_with(due: Due, uncommitted: &Uncommitted, batch: &mut Batch<'_>) {
    match due.store {
        StoredWill::Nothing => {}
        StoredWill::Will(queue) => batch.draft.when_durable(Move::Remove { queue, key: schema::WILL.into() }),
        StoredWill::Session(queue) => batch.draft.when_durable(Move::Drop(queue)),
    }
    if due.will.is_some() || due.store != StoredWill::Nothing {
        batch.moves(uncommitted, Moved::Will(due));
    }
}

/// Publishes a refused will again, or only removes it from the store.
pub(crate) fn publish_again(mut due: Due, hub: &Hub, batch: &mut Batch<'_>) {
    if let StoredWill::Will(queue) = due.store
        && let Some(session) = hub.registry.get(&due.client_id)
    {
        let state = session.lock();
        let is_its = state.durable.as_ref().is_some_and(|durable| durable.queue == queue);
        if is_its && state.will.is_some() {
            due.store = StoredWill::Nothing; // a new will has replaced the old will in the store
        }
    }
    if due.will.is_some() && is_outdated(&due, hub) {
        due.will = None;
    }
    if due.will.is_some() {
        tracing::warn!(client = &*due.client_id, "failed to publish will message; retrying");
    }
    publish(due, hub, batch);
}
