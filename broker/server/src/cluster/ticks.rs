//! The periodic task for replicated sessions, which sends their reports and checks for lost leaders.

use std::sync::Arc;

use primer::frontend::cluster::Cluster;
use primer_core::commit::Refused;
use primer_sessions::{absences::Absences, packet_ids, pending_work::UnderReplicationAlarm};
use tokio::time::{Instant, sleep, timeout};

use super::{
    inbound_corrections,
    lost_contacts::{self, LostContacts},
    partition_heal, reconcile, reports, retained_corrections, take_over,
};
use crate::{
    limits::{IDLE_TICK, INBOUND_QUIET_MS, REPLICA_TICK, REPLICAS_PER_NOTICE_MAX, SWEEP_SLICE},
    replication::rows::SessionRows,
    session::{hub::Hub, replication_state::NodeReplication},
    will::in_cluster,
};

/// Announces the node's sessions to its cluster, if any, and starts the task.
pub(crate) fn start(hub: &Arc<Hub>) {
    let Some(rows) = SessionRows::lock(hub) else { return };
    hub.replication.set_lost_before_start(lost_contacts::load(&hub.plane));
    reconcile::announce_sessions(&rows);
    update_packet_ids(&hub.replication, rows.cluster); // before the first client
    let hub = Arc::clone(hub);
    let cluster = rows.cluster.clone();
    primer::frontend::system::spawn(async move {
        cluster.ready().await; // other nodes may have taken over since the last process
        while let Err(error) = primer::frontend::system::spawn(run(Arc::clone(&hub), cluster.clone())).await
            && error.is_panic()
        {
            tracing::error!(%error, "session replication task failed; restarting it");
            hub.replication.sweep_at(0); // the panic may have ended a sweep
            sleep(IDLE_TICK).await;
        }
        resolve_awaiting_copies(&hub.replication, usize::MAX, Err(Refused::TooFewCopies));
    });
}

async fn run(hub: Arc<Hub>, cluster: Cluster) {
    let replication = &hub.replication;
    let mut absences = Absences::default();
    let mut lost_contacts = LostContacts::new(&hub.plane);
    let mut last_failed = None;
    let mut inbound_check_ms = 0;
    let mut alarm = UnderReplicationAlarm::default();
    while !cluster.has_ended() {
        let now_ms = hub.plane.clock.now_ms();
        update_packet_ids(&hub.replication, &cluster);
        let failed = hub.plane.storage().and_then(|storage| storage.store().last_failed());
        if std::mem::replace(&mut last_failed, failed) != failed {
            hub.registry.all().iter().for_each(|session| session.lock().lose_withdrawn(&hub.plane, &hub.replication));
        }
        in_cluster::release_confirmed(&hub);
        let deferred = replication.agenda.lock().take_deferred();
        reconcile::apply_changed_rows(&hub, &deferred);
        let awaiting = replication.agenda.lock().awaiting();
        let view = replication.view_number();
        if replication.agenda.lock().take_sweep(now_ms, view) {
            sweep(&hub, &cluster).await;
        }
        let begun = Instant::now();
        let is_in_sync = poll_busy(&hub).await;
        replication.set_in_sync(view, is_in_sync);
        if !replication.expects_copies() {
            hub.plane.node.backend().set_frontend_under_replicated(false);
        }
        if awaiting > 0 && has_all_copies(&hub.replication) {
            resolve_awaiting_copies(&hub.replication, awaiting, Ok(()));
        }
        check_copies(&hub, &mut alarm, now_ms);
        partition_heal::tick(&hub, &mut absences, &cluster, now_ms);
        lost_contacts.update(&hub, now_ms, absences.nodes());
        retained_corrections::send_due(&hub, &cluster, now_ms);
        if now_ms >= inbound_check_ms {
            inbound_check_ms = now_ms + INBOUND_QUIET_MS;
            inbound_corrections::tick(&hub, &cluster, now_ms);
        }
        sleep(begun.elapsed().clamp(REPLICA_TICK, IDLE_TICK)).await; // many busy replicas leave time for clients
        let has_busy_replicas = replication.agenda.lock().is_busy();
        if !has_busy_replicas && replication.kept_wills.lock().is_empty() {
            // Either new work or the timeout starts the next tick.
            let _ = timeout(IDLE_TICK, replication.has_work.notified()).await;
        }
    }
}

fn update_packet_ids(replication: &NodeReplication, cluster: &Cluster) {
    let brokers = cluster.brokers();
    *replication.packet_ids.write() = packet_ids::own_range(cluster.node(), &brokers);
}

fn has_all_copies(replication: &NodeReplication) -> bool {
    replication.view().has_enough_nodes() && replication.is_in_sync()
}

/// Responds to the first `count` publishers that are waiting for replication.
fn resolve_awaiting_copies(replication: &NodeReplication, count: usize, answer: Result<(), Refused>) {
    let first = replication.agenda.lock().take_awaiting(count);
    first.iter().for_each(|copied| copied.confirm(answer));
}

/// Polls the busy replicas. Returns true if all are in sync.
async fn poll_busy(hub: &Arc<Hub>) -> bool {
    let busy = hub.replication.agenda.lock().take_busy();
    let mut is_in_sync = true;
    for clients in busy.chunks(REPLICAS_PER_NOTICE_MAX) {
        let sessions = clients.iter().filter_map(|client_id| hub.registry.get(client_id)).inspect(|session| {
            if let Some(replica) = &mut session.lock().replica {
                replica.begin_turn();
                is_in_sync &= replica.messages.inspect().is_in_sync();
            }
        });
        reports::poll(hub, sessions);
        tokio::task::yield_now().await;
    }
    is_in_sync
}

async fn sweep(hub: &Hub, cluster: &Cluster) {
    for keys in cluster.sessions().keys("").chunks(SWEEP_SLICE) {
        for client_id in keys.iter().filter(|key| !key.contains('\0') && !cluster.has_ended()) {
            SessionRows::lock(hub).iter().for_each(|rows| take_over::review_session(rows, client_id));
        }
        tokio::task::yield_now().await;
    }
}

/// Logs when under-replication begins and ends.
fn check_copies(hub: &Hub, alarm: &mut UnderReplicationAlarm, now_ms: u64) {
    let backend = hub.plane.node.backend();
    let under_replicated = hub.stats.counters.under_replicated.get() + backend.queue_copies().under_replicated;
    match alarm.update(now_ms, under_replicated, has_all_copies(&hub.replication) && backend.are_queues_in_sync()) {
        Some(true) => {
            tracing::warn!(hint = "run `primer cluster status` and check the disks", "messages are under-replicated");
        }
        Some(false) => tracing::info!("all messages are fully replicated again"),
        None => {}
    }
}
