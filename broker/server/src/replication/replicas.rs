//! Keeps a replicated session's queue and stored state in sync with its replica.
//!
//! A node that holds no copy of a session has a *stub*, which only numbers its publishers' messages and sends them to
//! the holders. The node doesn't store the session until it has something to store. A former holder [retires](retire),
//! and then behaves as if it had never held the session.

use std::sync::Arc;

use primer::{
    NodeId,
    frontend::{
        cluster::{Confirmation, MessageId, MessageIdSet, new_writer},
        storage::StoreChange,
    },
    limits::COPIES_DISK_PERCENT,
};
use primer_core::{
    address::SHARE,
    backlog::{ItemOrStub, OverflowPolicy, Position},
};
use primer_mqtt::{ReasonCode, session::Session};
use primer_sessions::{
    FetchMode, ReplicaReport, ReportPurpose, SessionReplica,
    admission::DiskHealth,
    claim,
    ownership::{MoveStage, Ownership},
    wire::{Notice, SessionReport},
};

use super::exchanges;
use crate::{
    limits::{EXPIRY_GRACE_MS, SCATTERED_RUNS_MIN},
    replication::send_notice,
    schema::{self, ReplicaNote},
    session::{
        SessionState,
        delivery::SessionItem,
        hub::{Hub, Plane},
        registry::SessionRegistry,
        replication_state::NodeReplication,
        state::{
            durable::{DurableSession, disk_health},
            replica::{ReplicaState, store_done},
        },
    },
};

/// Turns the session into a replica led by this node. `message_id_of` returns the stored message ID for a position.
pub(crate) fn replicate(
    plane: &Plane,
    state: &mut SessionState,
    note: Option<ReplicaNote>,
    mut done: MessageIdSet,
    message_id_of: impl Fn(u64) -> Option<MessageId>,
) {
    let Some(cluster) = plane.node.cluster() else { return };
    let writer = || new_writer(cluster.rows().stamp().time, cluster.node(), primer::frontend::system::random());
    let is_new = note.is_none();
    let note = note.unwrap_or_else(|| ReplicaNote {
        epoch: 0,
        served_cluster_ms: u64::from(state.is_established()),
        first_writer: writer(),
    });
    let first = |position: u64| MessageId { writer: note.first_writer, number: position + 1 };
    if is_new && !state.active.queue.is_empty() {
        // Otherwise, other nodes would search for the messages that were already delivered.
        done.insert_run(first(0), state.active.queue.next_position().0);
        state.active.queue.inspect().positions().for_each(|position| done.remove(first(position.0)));
        if let Some(durable) = &mut state.durable {
            store_done(durable, note.first_writer, &done, true);
        }
    }
    let mut replica = ReplicaState::new(SessionReplica::new(writer(), done), note, Ownership::new(cluster.node()));
    let message_id = |position: u64| message_id_of(position).unwrap_or(first(position));
    let is_leased = |position: &Position| {
        matches!(
            state.active.queue.inspect().peek(*position),
            Some(ItemOrStub::Item(SessionItem { lease: Some(_), .. }))
        )
    };
    let own =
        state.active.queue.inspect().positions().filter(|position| !is_leased(position)).map(|position| position.0);
    let known: Vec<u64> = own.filter(|position| !replica.messages.insert(*position, message_id(*position))).collect();
    state.active.queue.inspect().leased().for_each(|(position, _)| replica.messages.sending().handle_sent(position.0));
    state.replica = Some(Box::new(replica));
    state.active.queue.replication().report_all(true);
    state.remove_all(&known);
    store_note(state);
}

/// Adds a replica to the store if it isn't there yet. Until then, the session is recovered from its rows at startup.
pub(crate) fn ensure_stored(plane: &Plane, registry: &SessionRegistry, state: &mut SessionState) {
    let Some(replica) = state.replica.as_ref().filter(|_| state.durable.is_none()) else { return };
    let (Some(storage), Some(cluster)) = (plane.storage(), plane.node.cluster()) else { return };
    let Some(session) = registry.get(&state.client_id) else { return };
    let absent_ms = replica.ownership.absent_ms(plane.clock.now_ms());
    let mut durable = DurableSession::define(storage, &session.client_id, Arc::downgrade(&session));
    for whole in state.subscriptions.filters().all() {
        let row = cluster.sessions().get(&schema::subscription_key(&state.client_id, &whole)).and_then(|(row, _)| row);
        if let Some(subscription) = row.as_ref().and_then(|row| row.get(size_of::<u64>()..)) {
            durable.put(schema::filter_key(&whole), subscription.into());
        }
    }
    state.durable = Some(Box::new(durable));
    store_note(state);
    state.store_terms(plane, absent_ms);
}

/// Reselects the holders if the view or the leader has changed.
pub(crate) fn place(hub: &Hub, state: &mut SessionState) {
    let Some(replica) = &mut state.replica else { return };
    if !replica.place(&hub.settings, &hub.replication, &state.client_id) {
        return;
    }
    // A node that is starting or partitioned briefly holds every session. That isn't worth a write.
    let membership = hub.replication.membership();
    let is_temporary = membership.is_starting(hub.plane.clock.now_ms()) || membership.lacks_brokers();
    if replica.ownership.is_leader() || replica.is_holder() && !is_temporary {
        ensure_stored(&hub.plane, &hub.registry, state);
    }
    exchanges::offer_orphans(&hub.replication, state);
    state.schedule(&hub.replication);
}

/// Adds the epoch and the last connection's claim to the pending store changes.
pub(crate) fn store_note(state: &mut SessionState) {
    if let (Some(durable), Some(replica)) = (&mut state.durable, &state.replica) {
        durable.put(schema::REPLICA.into(), replica.note.to_bytes());
    }
}

/// Merges a report from another node.
pub(crate) fn merge(hub: &Hub, state: &mut SessionState, from: NodeId, report: &ReplicaReport) {
    place(hub, state);
    if report.done.run_count() > SCATTERED_RUNS_MIN {
        // Remove expired messages in one pass, rather than one by one from the middle of the queue.
        state.active.queue.expire(hub.plane.clock.now_ms());
        state.count_dropped(hub);
    }
    let Some(replica) = &mut state.replica else { return };
    let view = hub.replication.view();
    replica.exchanges.forget_done(&replica.messages);
    let mut removed = replica.messages.handle_report(&view, from, report);
    if let Some(durable) = &mut state.durable {
        removed.iter().for_each(|position| durable.latency_probe.on_finished(*position, || hub.plane.clock.now_ms()));
    }
    state.remove_all(&removed);
    removed.sort_unstable();
    exchanges::release_done(&hub.plane, state, &removed);
}

/// Polls the replica. Returns its reports for other nodes.
pub(crate) fn poll(hub: &Hub, state: &mut SessionState) -> Vec<(NodeId, SessionReport)> {
    place(hub, state);
    // On such a disk, a copy may evict a message that has no other copy. Only a connected client is worth that risk.
    let is_short_of_space = hub.plane.storage().is_some_and(|storage| storage.is_above(COPIES_DISK_PERCENT));
    let is_disk_failing = disk_health(hub.plane.storage(), state.durable.as_deref()) != DiskHealth::Sound;
    let is_offline = state.is_free();
    let Some(replica) =
        state.replica.as_mut().filter(|replica| replica.ownership.moving() != Some(MoveStage::Claiming))
    else {
        return Vec::new();
    };
    let was_catching_up = replica.messages.inspect().is_catching_up();
    let fetch_mode = match (is_offline, is_short_of_space) {
        (true, _) if is_disk_failing => FetchMode::Unwritable,
        (true, true) => FetchMode::Declined,
        (false, true) => FetchMode::Paced,
        (_, false) => FetchMode::Eager,
    };
    replica.messages.set_fetch_mode(fetch_mode);
    let reports = replica.messages.poll(hub.plane.clock.now_ms(), &hub.replication.view());
    let has_caught_up = was_catching_up && !replica.messages.inspect().is_catching_up();
    // Messages that were completed without ever being written don't justify a write now.
    let must_write = state.durable.as_mut().is_some_and(|durable| durable.take_has_stored_removal());
    replica.store_done(state.durable.as_deref_mut(), must_write);
    replica.store_gaps(state.durable.as_deref_mut());
    // Share groups don't guarantee order (MQTT 5.0, 4.6), so their jobs needn't wait for an unresponsive node to
    // return.
    let has_filter = |is_shared| state.subscriptions.filters().any(|filter| filter.starts_with(SHARE) == is_shared);
    let may_fetch = matches!(fetch_mode, FetchMode::Eager | FetchMode::Paced);
    if has_caught_up && may_fetch && has_filter(true) && !has_filter(false) {
        replica.messages.sending().stop_waiting();
    }
    if has_caught_up || replica.messages.inspect().held_back() > 0 {
        // A connection that is about to sleep checks its output, not the queue.
        state.pump(hub, hub.plane.clock.now_ms());
        state.attachment.wake();
    }
    state.store_spares(&hub.plane);
    state.count_dropped(hub); // also notifies the store
    state.account(&hub.plane);
    reports.into_iter().map(|(node, report)| (node, encode(&hub.plane, state, report))).collect()
}

/// Encodes a report, adding the session's client ID and exchanges.
pub(super) fn encode(plane: &Plane, state: &mut SessionState, mut report: ReplicaReport) -> SessionReport {
    let open =
        exchanges::report(plane, state, matches!(report.purpose, ReportPurpose::Answer(_) | ReportPurpose::Offer));
    if let Some((replica, open)) = state.replica.as_mut().zip(open.as_ref()) {
        replica.messages.add_released(&mut report, open);
    }
    SessionReport::new(&state.client_id, state.replica.as_ref().map_or(0, |replica| replica.note.epoch), &report, open)
}

/// Returns the confirmation that the current output must wait for.
#[inline]
pub(crate) fn take_gate(hub: &Hub, state: &mut SessionState) -> Option<Arc<Confirmation>> {
    if state.replica.is_some() {
        replicate_exchanges(hub, state);
    }
    state.attachment.connected_mut()?.gate.take()
}

/// Sends changed QoS 2 exchanges to the followers.
#[cold]
fn replicate_exchanges(hub: &Hub, state: &mut SessionState) {
    if state.replica.as_ref().is_none_or(|replica| !replica.exchanges.is_replicating_exchanges())
        && state.active.machine.inspect().received().next().is_none()
    {
        return;
    }
    place(hub, state);
    let open = exchanges::list_open(state, false);
    let (Some(replica), Some(cluster)) = (&mut state.replica, hub.plane.node.cluster()) else { return };
    if !replica.exchanges.record_reported(open) {
        return;
    }
    for (node, report) in replica.messages.progress(&hub.replication.view()) {
        let reports = vec![encode(&hub.plane, state, report)];
        state.attachment.add_gate([send_notice(cluster, node, Notice { reports, ..Notice::default() })]);
    }
}

/// Turns a former holder into a stub, which takes [two calls](ReplicaState::retire).
///
/// While any member is unreachable, the node keeps everything. That member may hold messages that only this node knows
/// are complete, and this node may have to stand in again.
pub(crate) fn retire(plane: &Plane, replication: &NodeReplication, state: &mut SessionState) {
    let is_fully_synced = || plane.node.cluster().is_some_and(|cluster| cluster.rows().is_fully_synced());
    if !state.is_unused() || state.is_stub() || !is_fully_synced() || !exchanges::orphans(state).is_empty() {
        return;
    }
    let Some(replica) = &mut state.replica else { return };
    if !replica.retire() {
        return state.schedule(replication);
    }
    state.active.machine = Session::default();
    if let Some((mut durable, storage)) = state.durable.take().zip(plane.storage()) {
        durable.change(StoreChange::Drop(durable.queue));
        durable.note(storage);
    }
    state.account(plane);
}

/// Closes the connection because the client has connected to another node. After a partition, that may have happened
/// long ago, and the will would then declare a connected client dead.
pub(crate) fn yield_to_newer_connection(hub: &Hub, state: &mut SessionState) {
    let is_new = state.attachment.close_reason() != Some(ReasonCode::SESSION_TAKEN_OVER);
    state.attachment.force_close(ReasonCode::SESSION_TAKEN_OVER);
    let now_ms = hub.plane.clock.now_ms();
    hub.replication.record_yield(now_ms);
    if hub.replication.membership().is_healing(now_ms) {
        state.cancel_will(&hub.replication);
        if is_new {
            hub.stats.counters.conflicts.add(1);
            hub.replication.record_conflict(serde_json::json!({"client": &*state.client_id, "kept": "other side"}));
        }
    }
    state.attachment.wake();
}

/// Returns true if an expired session must be kept because its client may be connected on the other side of a
/// partition. That client would otherwise miss messages that this side has acknowledged. A session is also kept while a
/// CONNECT is waiting for it to move.
pub(crate) fn outlives_expiry(plane: &Plane, replication: &NodeReplication, state: &SessionState, now_ms: u64) -> bool {
    let Some(replica) = &state.replica else { return false };
    if replica.ownership.moving().is_some() {
        return true;
    }
    let membership = replication.membership();
    let is_adopted = state.claim.as_deref().is_some_and(|last| !claim::is_by(*last, replica.ownership.own()));
    let is_in_doubt = membership.may_miss_clients(now_ms) || is_adopted && membership.awaits_waking_nodes(now_ms);
    // The client is most likely gone, so its session must not cause other clients' messages to be rejected or delayed.
    let affects_others = || {
        let bounds = state.active.queue.bounds();
        let is_half_full =
            state.active.queue.len() > bounds.messages_max / 2 || state.active.queue.bytes() > bounds.bytes_max / 2;
        is_half_full && bounds.overflow == OverflowPolicy::Reject
            || state.memory.is_exhausted(&plane.budget)
            || plane.storage().is_some_and(|storage| storage.is_above(COPIES_DISK_PERCENT))
            || state.subscriptions.filters().any(|filter| filter.starts_with(SHARE))
    };
    is_in_doubt && now_ms < state.lifetime.ends_at_ms().saturating_add(EXPIRY_GRACE_MS) && !affects_others()
}
