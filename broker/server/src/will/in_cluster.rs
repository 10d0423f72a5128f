//! Keeps a will in its row until it is confirmed. [`wills`] says why, and makes the decisions about the row.

use std::sync::Arc;

use primer::internal::{
    cluster::{
        Confirmation, Stamp,
        session::{
            claim,
            wills::{self, KeptWill, Release},
        },
    },
    frontend::NodeStorage,
    storage::CommitId,
};
use primer_core::commit::Durable as _;

use super::due;
use crate::{
    limits::REPLICA_TICK,
    publish::{batch::Batch, pipeline},
    replication::rows::Rows,
    schema,
    session::{
        SharedSession,
        hub::{Hub, Plane},
        replication_state::{Awaited, Replication},
        state::attachment::Attachment,
        will::{Due, StoredWill, Will},
    },
};

/// Returns the stamp of a client's row, if that row has the will that the local node is publishing.
pub(crate) fn row_with_will(hub: &Hub, client_id: &str) -> Option<Stamp> {
    let rows = Rows::lock(hub)?;
    let (row, stamp) = rows.session(client_id)?;
    wills::is_in_row(&row?, &hub.replication.view()).then_some(stamp)
}

/// Keeps a will in its [row](row_with_will) until the other nodes have answered, and all submitted drafts are durable.
pub(crate) fn keep(
    plane: &Plane,
    replication: &Replication,
    client_id: &Arc<str>,
    stamp: Stamp,
    confirmations: Vec<Arc<Confirmation>>,
    own_commit: Option<CommitId>,
) {
    let commit = plane.storage().and_then(NodeStorage::sync_unless_never);
    let will =
        KeptWill { client_id: Arc::clone(client_id), stamp, awaited: Awaited { confirmations, own_commit, commit } };
    replication.kept_wills.lock().insert(will);
    replication.has_work.notify_one();
}

/// Waits until no row keeps a will that is published.
pub(crate) async fn all_released(replication: &Replication) {
    while !replication.kept_wills.lock().is_empty() {
        tokio::time::sleep(REPLICA_TICK).await;
    }
}

/// Takes the wills that are confirmed out of their rows.
pub(crate) fn release_confirmed(hub: &Hub) {
    if hub.replication.kept_wills.lock().is_empty() {
        return;
    }
    let Some(rows) = Rows::lock(hub) else { return };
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

/// Takes a will that has all its answers out of the store and its row, unless it has to be published again.
fn settle(rows: &Rows<'_>, will: &KeptWill<Awaited>) {
    let hub = rows.hub;
    if outcome(&hub.plane, will.awaited.own_commit) == Some(false) || rows.keeps_will(&will.client_id, will.stamp) {
        return;
    }
    // If another node does not take a will for its sessions or share groups, the local disk has to.
    let has_refusal = will.awaited.confirmations.iter().any(|one| matches!(one.outcome(()), Some(Err(_))));
    if has_refusal && !pipeline::may_publish(&hub.plane) {
        return postpone(rows, will);
    }
    let session = hub.registry.get(&will.client_id).filter(|_| outcome(&hub.plane, will.awaited.commit) == Some(true));
    session.iter().for_each(|session| remove_stored(&hub.plane, session));
    release(rows, &will.client_id, will.stamp);
}

fn postpone(rows: &Rows<'_>, will: &KeptWill<Awaited>) {
    let hub = rows.hub;
    let row = rows.session(&will.client_id).filter(|(_, stamp)| claim::of(*stamp) == claim::of(will.stamp));
    let Some(in_row) = row.and_then(|(row, _)| Will::from_row(&row?)) else { return };
    let due = Due::new(Arc::clone(&will.client_id), Some(Box::new(in_row)), StoredWill::Nothing);
    let mut batch = Batch::of_task(hub);
    due::postpone(Due { row: Some(will.stamp), ..due }, hub, &mut batch);
    batch.finish(hub);
    hub.timers.wake_housekeeper();
}

/// Returns true if a commit is durable or not needed, and false if it has failed; `None` until the disk has answered.
fn outcome(plane: &Plane, commit: Option<CommitId>) -> Option<bool> {
    let Some((storage, commit)) = plane.storage().zip(commit) else { return Some(true) };
    storage.outcome(commit).map(|result| result.is_ok())
}

/// Takes a will out of the row that had the stamp `kept`.
pub(crate) fn release(rows: &Rows<'_>, client_id: &str, kept: Stamp) {
    let Some((Some(row), stamp)) = rows.session(client_id) else { return };
    match Release::of(rows.own, &row, stamp, kept) {
        Release::Nothing => {}
        Release::Update => rows.hub.registry.get(client_id).iter().for_each(|session| rows.update(session)),
        Release::Delete(read) => rows.revise(client_id, None, read),
    }
}

/// Removes the will of a persistent session from the store, unless a new connection has replaced it there.
fn remove_stored(plane: &Plane, session: &SharedSession) {
    let mut state = session.lock();
    let is_replaced = state.will.is_some() || matches!(state.attachment, Attachment::Reserved);
    if let Some((durable, storage)) = state.durable.as_mut().zip(plane.storage()).filter(|_| !is_replaced) {
        durable.remove(schema::WILL.into());
        durable.note(storage);
    }
}
