//! Keeps a will in its row until it is confirmed. [`wills`] explains why, and makes the decisions about the row.

use std::sync::Arc;

use primer::frontend::{
    cluster::{Confirmation, Stamp},
    storage::{CommitId, NodeStorage},
};
use primer_core::commit::DurableStore as _;
use primer_sessions::{
    claim,
    wills::{self, UnconfirmedWill, WillRelease},
};

use super::due;
use crate::{
    limits::REPLICA_TICK,
    publish::{batch::PublishBatch, pipeline},
    replication::rows::SessionRows,
    schema,
    session::{
        SharedSession,
        hub::{Hub, Plane},
        replication_state::{NodeReplication, WillConfirmations},
        state::attachment::Attachment,
        will::{DueWill, SessionWill, StoredWill},
    },
};

/// Returns the stamp of a client's row if it holds the will that this node is publishing.
pub(crate) fn row_with_will(hub: &Hub, client_id: &str) -> Option<Stamp> {
    let rows = SessionRows::lock(hub)?;
    let (row, stamp) = rows.session(client_id)?;
    wills::is_in_row(&row?, &hub.replication.view()).then_some(stamp)
}

/// Keeps a will in its [row](row_with_will) until the other nodes have replied and all submitted drafts are durable.
pub(crate) fn keep(
    plane: &Plane,
    replication: &NodeReplication,
    client_id: &Arc<str>,
    stamp: Stamp,
    confirmations: Vec<Arc<Confirmation>>,
    own_commit: Option<CommitId>,
) {
    let commit = plane.storage().and_then(NodeStorage::flush_unless_background);
    let will = UnconfirmedWill {
        client_id: Arc::clone(client_id),
        stamp,
        awaited: WillConfirmations { confirmations, own_commit, commit },
    };
    replication.kept_wills.lock().insert(will);
    replication.has_work.notify_one();
}

/// Waits until every published will has been removed from its row.
pub(crate) async fn all_released(replication: &NodeReplication) {
    while !replication.kept_wills.lock().is_empty() {
        tokio::time::sleep(REPLICA_TICK).await;
    }
}

/// Removes confirmed wills from their rows.
pub(crate) fn release_confirmed(hub: &Hub) {
    if hub.replication.kept_wills.lock().is_empty() {
        return;
    }
    let Some(rows) = SessionRows::lock(hub) else { return };
    // No other node adopts a session whose row says `connected`, and a hung disk must not hold up a drain.
    let skips_disk = hub.replication.is_draining() && hub.plane.storage().is_some_and(NodeStorage::is_hung);
    let confirmed = hub.replication.kept_wills.lock().take_if(|awaited| {
        let has_answers = awaited.confirmations.iter().all(|confirmation| confirmation.is_complete());
        has_answers && (skips_disk || outcome(&hub.plane, awaited.commit).is_some())
    });
    for will in confirmed {
        settle(&rows, &will);
        if outcome(&hub.plane, will.awaited.commit) == Some(false) {
            hub.timers.wake_housekeeper(); // the will can now be handed to another node
        }
    }
}

/// Removes a fully confirmed will from the store and its row, unless it must be republished.
fn settle(rows: &SessionRows<'_>, will: &UnconfirmedWill<WillConfirmations>) {
    let hub = rows.hub;
    if outcome(&hub.plane, will.awaited.own_commit) == Some(false)
        || rows.is_publishing_will(&will.client_id, will.stamp)
    {
        return;
    }
    // If another node rejects a will for its sessions or share groups, the local disk must accept it.
    let has_refusal =
        will.awaited.confirmations.iter().any(|confirmation| matches!(confirmation.outcome(()), Some(Err(_))));
    if has_refusal && !pipeline::may_publish(&hub.plane) {
        return postpone(rows, will);
    }
    let session = hub.registry.get(&will.client_id).filter(|_| outcome(&hub.plane, will.awaited.commit) == Some(true));
    session.iter().for_each(|session| remove_stored(&hub.plane, session));
    release(rows, &will.client_id, will.stamp);
}

fn postpone(rows: &SessionRows<'_>, will: &UnconfirmedWill<WillConfirmations>) {
    let hub = rows.hub;
    let row = rows.session(&will.client_id).filter(|(_, stamp)| claim::of(*stamp) == claim::of(will.stamp));
    let Some(in_row) = row.and_then(|(row, _)| SessionWill::from_row(&row?)) else { return };
    let due = DueWill::new(Arc::clone(&will.client_id), Some(Box::new(in_row)), StoredWill::Nothing);
    let mut batch = PublishBatch::for_task(hub);
    due::postpone(DueWill { row: Some(will.stamp), ..due }, hub, &mut batch);
    batch.finish(hub);
    hub.timers.wake_housekeeper();
}

/// Returns true if a commit is durable or not needed, false if it failed, and `None` while it is still pending.
fn outcome(plane: &Plane, commit: Option<CommitId>) -> Option<bool> {
    let Some((storage, commit)) = plane.storage().zip(commit) else { return Some(true) };
    storage.outcome(commit).map(|result| result.is_ok())
}

/// Removes a will from the row that had the stamp `kept`.
pub(crate) fn release(rows: &SessionRows<'_>, client_id: &str, kept: Stamp) {
    let Some((Some(row), stamp)) = rows.session(client_id) else { return };
    match WillRelease::of(rows.own, &row, stamp, kept) {
        WillRelease::Nothing => {}
        WillRelease::Update => rows.hub.registry.get(client_id).iter().for_each(|session| rows.update(session)),
        WillRelease::Delete(read) => rows.revise(client_id, None, read),
    }
}

/// Removes a persistent session's will from the store, unless a new connection has replaced it.
fn remove_stored(plane: &Plane, session: &SharedSession) {
    let mut state = session.lock();
    let is_replaced = state.will.is_some() || matches!(state.attachment, Attachment::Reserved);
    if let Some((durable, storage)) = state.durable.as_mut().zip(plane.storage()).filter(|_| !is_replaced) {
        durable.remove(schema::WILL.into());
        durable.note(storage);
    }
}
