//! Publishes wills that are due, and retries them if the store rejects them.

use std::sync::Arc;

use primer::frontend::storage::Move;
use primer_sessions::claim;

use super::in_cluster;
use crate::{
    publish::{
        batch::PublishBatch,
        pipeline::{self, PublishRoute, may_publish},
        share_handover,
    },
    replication::rows::SessionRows,
    schema,
    session::{
        SessionState,
        hub::Hub,
        uncommitted::{PendingSessionMove, UncommittedMoves},
        will::{DueWill, StoredWill},
    },
};

/// Maximum number of wills published per turn.
const TURN_MAX: usize = 1024;

/// Republishes wills that became due while the store was rejecting messages, up to one turn's worth of work.
pub(crate) fn publish_waiting_wills(hub: &Hub, batch: &mut PublishBatch<'_>) {
    for _ in 0..TURN_MAX {
        if batch.is_heavy() {
            break;
        }
        // Otherwise, a sweep could find the row of a will that is neither waiting nor published.
        let _order = SessionRows::lock(hub);
        let Some(due) = may_publish(&hub.plane).then(|| hub.waiting_wills.take()).flatten() else { return };
        republish_will(due, hub, batch);
    }
    hub.timers.wake_housekeeper();
}

/// Returns true if a client is connected to any node. A closing connection doesn't count, since it may be the one the
/// will belongs to.
fn is_connected(hub: &Hub, client_id: &str) -> bool {
    let stays = |state: &SessionState| state.is_connected() && state.attachment.close_reason().is_none();
    SessionRows::lock(hub).is_some_and(|rows| rows.is_connected_elsewhere(client_id))
        || hub.registry.get(client_id).is_some_and(|session| stays(&session.lock()))
}

/// Publishes the will, and removes the stored will or session in the same commit. In a cluster, the will is also
/// [kept](crate::will::in_cluster) until it is confirmed.
pub(crate) fn publish(mut due: DueWill, hub: &Hub, batch: &mut PublishBatch<'_>) {
    let len = batch.draft.len();
    let was_admitting = may_publish(&hub.plane);
    let mut is_refused = false;
    let earlier_confirmations = batch.confirmations().len();
    if let Some(will) = &due.will {
        // No Local applies to wills as well.
        let from = hub.registry.get(&due.client_id).map(|session| session.key);
        let publication = will.publication(from, &due.client_id, batch.now_ms);
        is_refused = pipeline::publish_unacknowledged(hub, batch, &publication, PublishRoute::Ingress);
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
    let Some(stamp) = due.row else { return remove_stored_will(due, &hub.uncommitted, batch) };
    let client_id = Arc::clone(&due.client_id);
    let is_stored = due.will.is_some();
    let confirmations = batch.confirmations()[earlier_confirmations..].to_vec();
    // After a restart, the leader uses the stored session rather than the row, so the stored will must be kept too.
    if confirmations.is_empty() || !matches!(due.store, StoredWill::Will(_)) {
        remove_stored_will(due, &hub.uncommitted, batch);
    } else if is_stored {
        batch.moves(&hub.uncommitted, PendingSessionMove::Will(due));
    }
    let own_commit = batch.submit(hub).filter(|_| is_stored).map(|(commit, _)| commit);
    in_cluster::keep(&hub.plane, &hub.replication, &client_id, stamp, confirmations, own_commit);
}

/// Postpones a rejected will until a disk can accept it. In the meantime, it stays in the store and in its row.
pub(crate) fn postpone(due: DueWill, hub: &Hub, batch: &mut PublishBatch<'_>) {
    if let StoredWill::Session(queue) = due.store {
        share_handover::mark_ended(&mut batch.draft, queue);
    }
    let client_id = Arc::clone(&due.client_id);
    for store in hub.waiting_wills.add(due) {
        republish_will(DueWill::new(Arc::clone(&client_id), None, store), hub, batch);
    }
}

/// Returns true if a rejected will must no longer be published. Either its client has reconnected, so the will would be
/// the last word and wrong, or the node that had the connection has returned and will publish it itself.
pub(crate) fn is_outdated(due: &DueWill, hub: &Hub) -> bool {
    match due.row.filter(|_| SessionRows::lock(hub).is_some()) {
        Some(stamp) => in_cluster::row_with_will(hub, &due.client_id).map(claim::of) != Some(claim::of(stamp)),
        None => is_connected(hub, &due.client_id),
    }
}

/// Removes the stored will or session in the batch's commit.
fn remove_stored_will(due: DueWill, uncommitted: &UncommittedMoves, batch: &mut PublishBatch<'_>) {
    match due.store {
        StoredWill::Nothing => {}
        StoredWill::Will(queue) => batch.draft.when_durable(Move::Remove { queue, key: schema::WILL.into() }),
        StoredWill::Session(queue) => batch.draft.when_durable(Move::Drop(queue)),
    }
    if due.will.is_some() || due.store != StoredWill::Nothing {
        batch.moves(uncommitted, PendingSessionMove::Will(due));
    }
}

/// Republishes a rejected will, or just removes it from the store.
pub(crate) fn republish_will(mut due: DueWill, hub: &Hub, batch: &mut PublishBatch<'_>) {
    if let StoredWill::Will(queue) = due.store
        && let Some(session) = hub.registry.get(&due.client_id)
    {
        let state = session.lock();
        let owns_queue = state.durable.as_ref().is_some_and(|durable| durable.queue == queue);
        if owns_queue && state.will.is_some() {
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
