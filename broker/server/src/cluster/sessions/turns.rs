//! Task that keeps the time of the replicated sessions: sends their reports, and looks for lost homes.

use std::sync::Arc;

use primer::cluster::Cluster;
use primer_core::commit::Refused;
use tokio::time::{Instant, sleep, timeout};

use super::{heals::Heals, reconcile, reports, rows::Rows, take_over, wills};
use crate::{
    cluster::{corrections, packet_ids},
    hub::Hub,
    limits::{IDLE_TURN, REPLICA_TURN, REPLICAS_PER_NOTICE_MAX, SHORT_ALARM_MS_MIN, SWEEP_SLICE},
};

/// Makes the node's sessions known to its cluster, if there is one, and starts the task.
pub(crate) fn start(hub: &Arc<Hub>) {
    let Some(rows) = Rows::lock(hub) else { return };
    reconcile::begin(&rows);
    packet_ids::update(hub, rows.cluster); // before the first client
    let hub = Arc::clone(hub);
    let cluster = rows.cluster.clone();
    tokio::spawn(async move {
        cluster.ready().await; // other nodes may have taken over since the last process
        while let Err(error) = tokio::spawn(run(Arc::clone(&hub), cluster.clone())).await
            && error.is_panic()
        {
            tracing::error!(%error, "the replication of sessions ended and is started again");
            sleep(IDLE_TURN).await;
        }
        answer_awaiting(&hub, usize::MAX, Err(Refused::TooFewCopies));
    });
}

async fn run(hub: Arc<Hub>, cluster: Cluster) {
    let replication = &hub.replication;
    let mut heals = Heals::default();
    let mut last_failed = None;
    let mut swept_view = 0;
    let mut alarm = ShortAlarm::default();
    while !cluster.has_ended() {
        let now_ms = hub.plane.clock.now_ms();
        packet_ids::update(&hub, &cluster);
        let failed = hub.plane.journal().and_then(|journal| journal.store().last_failed());
        if std::mem::replace(&mut last_failed, failed) != failed {
            hub.registry.all().iter().for_each(|session| session.lock().lose_withdrawn(&hub));
        }
        wills::release_confirmed(&hub);
        let deferred = std::mem::take(&mut replication.work.lock().deferred);
        reconcile::changed(&hub, &Vec::from_iter(deferred));
        let awaiting = replication.work.lock().awaiting_copies.len();
        let view = replication.view_number();
        let is_due = replication.work.lock().sweep_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        if is_due || view != swept_view {
            swept_view = view;
            sweep(&hub, &cluster).await;
        }
        let begun = Instant::now();
        let is_in_step = poll_busy(&hub).await;
        replication.set_in_step(view, is_in_step);
        if awaiting > 0 && has_all_copies(&hub) {
            answer_awaiting(&hub, awaiting, Ok(()));
        }
        alarm.look(&hub, now_ms);
        heals.turn(&hub, &cluster, now_ms);
        corrections::send_due(&hub, &cluster, now_ms);
        sleep(begun.elapsed().clamp(REPLICA_TURN, IDLE_TURN)).await; // many busy replicas leave time for clients
        let has_busy_replicas = !replication.work.lock().busy.is_empty();
        if !has_busy_replicas && replication.kept_wills.lock().is_empty() {
            // New work and the end of the pause both lead to the next turn.
            let _ = timeout(IDLE_TURN, replication.has_work.notified()).await;
        }
    }
}

fn has_all_copies(hub: &Hub) -> bool {
    let view = hub.replication.view();
    view.nodes.iter().filter(|one| !one.is_draining).count() >= view.copies && hub.replication.is_in_step()
}

/// Answers the first publishers that wait for copies.
fn answer_awaiting(hub: &Hub, count: usize, answer: Result<(), Refused>) {
    let first: Vec<_> = hub.replication.work.lock().awaiting_copies.extract_if(.., |_| true).take(count).collect();
    first.iter().for_each(|copied| copied.confirm(answer));
}

/// Lets the busy replicas act. Returns true if all are in step.
async fn poll_busy(hub: &Arc<Hub>) -> bool {
    let busy = std::mem::take(&mut hub.replication.work.lock().busy);
    let mut is_in_step = true;
    for clients in busy.chunks(REPLICAS_PER_NOTICE_MAX) {
        let sessions = clients.iter().filter_map(|client_id| hub.registry.get(client_id)).inspect(|session| {
            if let Some(replica) = &mut session.lock().replica {
                replica.is_scheduled = false;
                is_in_step &= replica.messages.is_in_step();
            }
        });
        reports::poll(hub, sessions);
        tokio::task::yield_now().await;
    }
    is_in_step
}

async fn sweep(hub: &Hub, cluster: &Cluster) {
    for keys in cluster.session_keys("").chunks(SWEEP_SLICE) {
        for client_id in keys.iter().filter(|key| !key.contains('\0') && !cluster.has_ended()) {
            Rows::lock(hub).iter().for_each(|rows| take_over::look_at(rows, client_id));
        }
        tokio::task::yield_now().await;
    }
}

/// Alarm in the log from the first short message until all copies are complete, and no new message has lacked one for
/// a while. A node with a bad disk would otherwise raise and clear it for each message.
#[derive(Debug, Default)]
struct ShortAlarm {
    short: u64,
    raised_until_ms: u64,
    is_raised: bool,
}

impl ShortAlarm {
    fn look(&mut self, hub: &Hub, now_ms: u64) {
        let short = hub.counters.short.get() + hub.plane.node.backend().queue_copies().short;
        if std::mem::replace(&mut self.short, short) != short {
            self.raised_until_ms = now_ms + SHORT_ALARM_MS_MIN;
        }
        let is_whole = has_all_copies(hub) && hub.plane.node.backend().are_queues_in_step();
        let is_raised = now_ms < self.raised_until_ms || self.is_raised && !is_whole;
        match (std::mem::replace(&mut self.is_raised, is_raised), is_raised) {
            (false, true) => {
                tracing::warn!("Messages have too few copies: check `primer cluster status`, and the disks");
            }
            (true, false) => tracing::info!("All messages have their copies again"),
            _ => {}
        }
    }
}
