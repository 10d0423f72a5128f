//! Scheduled background work: wills, session and message expiry, and `$SYS`.

use std::sync::Arc;

use primer::frontend::routing::RetainedMessage;
use primer_core::message::Message;
use primer_diagnostic::Diagnostic;
use tokio::time::{Instant, sleep_until};

use crate::{
    accounts::{self, ban_enforcement},
    failed_commits,
    lifecycle::{end, events, user_removal},
    limits::{RELIEF_INTERVAL, SWEEP_INTERVAL, SWEEP_SLICE},
    publish::{batch::PublishBatch, retained_in_cluster},
    replication::{replicas, rows::SessionRows},
    restore,
    session::{
        eviction,
        hub::{Hub, Plane},
        loading,
        replication_state::NodeReplication,
        state::attachment::ConnectedState,
    },
    sys::{self, dropped::DropReporter, tree::SysPublisher},
    timers::{BrokerTimers, Timer, keep_alive},
    will::delay,
};

/// Delay before rechecking a woken connection or a session that has outlived its expiry, in milliseconds.
const RETRY_MS: u64 = 1000;

/// Maximum number of entries of one kind to handle before moving on to the next kind.
const TURN_MAX: usize = 1024;

/// Runs the housekeeper until the broker stops. A panic is logged and the housekeeper restarted, because wills and
/// expiry depend on it.
pub(crate) async fn supervise(hub: Arc<Hub>) {
    while !hub.shutdown.is_stopping() {
        if let Err(error) = primer::frontend::system::spawn(run(Arc::clone(&hub))).await {
            tracing::error!(%error, "housekeeping task failed; restarting it");
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    }
}

/// Runs until the broker stops.
async fn run(hub: Arc<Hub>) {
    if let Some(cluster) = hub.plane.node.cluster() {
        cluster.ready().await; // wills may have subscribers at other nodes
    }
    let mut sys = SysPublisher::new(&hub.plane);
    let mut next_sweep = Instant::now() + SWEEP_INTERVAL;
    let mut next_relief = Instant::now();
    let mut counted_ms = 0;
    let mut alarm = None;
    let mut ban_changes = 0;
    let mut dropped = DropReporter::default();
    loop {
        let next = next_turn(&hub.plane, &hub.timers, next_sweep.min(sys.next(&hub.settings)));
        tokio::select! {
            biased;
            () = sleep_until(next) => {}
            () = hub.timers.woken() => {}
        }
        if hub.shutdown.is_stopping() {
            return;
        }
        hub.replication.awake(&hub.plane.clock).await;
        if let Some(missed_ms) = hub.plane.clock.newly_missed_ms(&mut counted_ms) {
            restore::advance_expiry(&hub, missed_ms);
        }
        accounts::apply_cluster_changes(&hub);
        ban_enforcement::apply_cluster_changes(&hub, &mut ban_changes);
        let mut batch = PublishBatch::for_task(&hub);
        hub.timers.record_turn(batch.now_ms);
        failed_commits::process_finished(&hub, &mut batch);
        run_timers(&hub, &mut batch);
        wake_timed_out_connections(&hub, batch.now_ms);
        expire_retained(&hub.plane, &hub.replication, &mut batch);
        if let Some(request) = hub.plane.storage().and_then(|storage| storage.store().take_eviction_request()) {
            eviction::answer(&hub, request).await;
        }
        handle_damage(&hub).await;
        log_storage_alarm(&hub, &mut alarm);
        let now = Instant::now();
        if now >= next_relief && eviction::is_urgent(&hub.plane) {
            batch.finish(&hub);
            next_relief = eviction::reclaim_memory_urgently(&hub).await;
        }
        if now >= next_sweep {
            next_sweep = now + SWEEP_INTERVAL;
            batch.finish(&hub);
            sweep(&hub, batch.now_ms).await;
            retained_in_cluster::tidy(&hub);
            hub.loops.save(&hub.plane.node, false);
            maintain_accounts(&hub);
            if hub.diagnostics.audit.tidy(&hub.plane.node) {
                let hub = Arc::clone(&hub);
                primer::frontend::system::spawn(async move { hub.diagnostics.audit.save(&hub.plane.node).await });
            }
            hub.access.quotas.tidy(batch.now_ms);
            hub.tenants.delayed.release(batch.now_ms);
            hub.pulls.forget(batch.now_ms);
            hub.diagnostics.watch.end_leases(batch.now_ms);
            hub.diagnostics.topics.discard_expired(batch.now_ms);
            eviction::reclaim_memory(&hub).await;
            dropped.log_new_drops(&hub.plane, &hub.stats, now);
            events::log_suppressed_lines(&hub.stats, batch.now_ms);
        }
        if now >= sys.next(&hub.settings) {
            sys.publish(&hub, &mut batch);
        }
        batch.finish(&hub);
        tokio::task::yield_now().await;
    }
}

/// Discards the remaining sessions of deleted users, and announces changed access files.
fn maintain_accounts(hub: &Hub) {
    user_removal::discard_sessions(hub);
    accounts::files::announce(&hub.plane, &hub.access);
}

/// Returns when the next turn should run, which is `latest` unless something is due earlier.
fn next_turn(plane: &Plane, timers: &BrokerTimers, latest: Instant) -> Instant {
    let relief = plane.budget.is_short().then(|| Instant::now() + RELIEF_INTERVAL);
    let deadline = next_deadline(plane, timers).map(|at_ms| plane.clock.instant(at_ms).into());
    relief.into_iter().chain(deadline).fold(latest, Instant::min)
}

fn next_deadline(plane: &Plane, timers: &BrokerTimers) -> Option<u64> {
    let timer = timers.next_ms();
    let retained = plane.retained.next_expiry_ms();
    timer.into_iter().chain(retained).min()
}

/// Logs when a storage problem appears or clears.
fn log_storage_alarm(hub: &Hub, known: &mut Option<Diagnostic>) {
    let alarm = sys::store::problems(hub);
    if *known != alarm {
        match &alarm {
            Some(error) => tracing::error!(%error, hint = error.hint.as_deref(), "storage alarm raised"),
            None => tracing::info!("storage alarm cleared"),
        }
        *known = alarm;
    }
}

/// Removes messages that the store has lost from queues and sessions, so they are refetched from other nodes.
async fn handle_damage(hub: &Hub) {
    let Some(lost) = hub.plane.storage().and_then(|storage| storage.store().take_lost()) else { return };
    hub.plane.node.backend().lose(&lost);
    for sessions in hub.registry.all().chunks(SWEEP_SLICE) {
        sessions.iter().for_each(|session| loading::lose_all(hub, &mut session.lock(), &lost));
        tokio::task::yield_now().await;
    }
}

fn expire_retained(plane: &Plane, replication: &NodeReplication, batch: &mut PublishBatch) {
    let mut expired: Vec<Message> = Vec::new();
    plane.retained.expire(&plane.budget, batch.now_ms, TURN_MAX, |RetainedMessage { message, kept, .. }| {
        if let Some((storage, kept)) = plane.storage().zip(kept) {
            batch.draft.change(kept.gone(storage.retained.id));
        }
        if plane.node.cluster().is_some() {
            expired.push(message);
        }
    });
    expired.iter().for_each(|message| retained_in_cluster::expire(plane, replication, batch.now_ms, message.topic()));
}

fn run_timers(hub: &Hub, batch: &mut PublishBatch) {
    for _ in 0..TURN_MAX {
        let due = hub.timers.pop_due(batch.now_ms);
        match due {
            None => return,
            Some(Timer::Will(client_id)) => {
                let now_ms = batch.now_ms;
                if let Some(session) = hub.registry.get(&client_id) {
                    delay::publish_will_if_due(hub, batch, &session, |due_ms| due_ms <= now_ms);
                }
            }
            Some(Timer::GrantEnd(client_id)) => {
                hub.registry.get(&client_id).inspect(|session| {
                    session.lock().attachment.watch_grant(&hub.plane.clock, &hub.timers, &session.client_id);
                });
            }
            Some(Timer::PauseEnd(client_id)) => {
                hub.registry.get(&client_id).inspect(|session| session.lock().attachment.wake());
            }
            Some(Timer::Positions(client_id)) => {
                if let Some((session, rows)) = hub.registry.get(&client_id).zip(SessionRows::lock(hub)) {
                    rows.share_positions(&session);
                }
            }
            Some(Timer::SessionEnd(client_id)) => {
                let Some(session) = hub.registry.get(&client_id) else { continue };
                let is_expired = session.lock().is_expired(batch.now_ms);
                if is_expired && replicas::outlives_expiry(&hub.plane, &hub.replication, &session.lock(), batch.now_ms)
                {
                    SessionRows::lock(hub).iter().for_each(|rows| rows.report_expiry(&session));
                    hub.timers.arm(batch.now_ms + RETRY_MS, Timer::SessionEnd(client_id));
                } else if is_expired {
                    // No acknowledgement depends on the confirmation.
                    let _ = end::end_session(hub, &session);
                    hub.stats.counters.totals.sessions_expired.add(1);
                }
            }
        }
    }
}

/// Wakes connections whose keep-alive has expired so they can close, and schedules the next check.
fn wake_timed_out_connections(hub: &Hub, now_ms: u64) {
    for _ in 0..TURN_MAX {
        let Some(note) = hub.timers.pop_due_keep_alive(now_ms) else { return };
        let Some(session) = hub.registry.at(note.place) else { continue };
        let mut state = session.lock();
        if !state.is_connected() || state.connections.current() != note.connection {
            continue; // the new connection has its own entry
        }
        let mut due_ms = session.heard_at_ms() + u64::from(state.attachment.silence_ms_max());
        if keep_alive::has_timed_out(session.heard_at_ms(), state.attachment.silence_ms_max(), now_ms) {
            state.attachment.wake();
            due_ms = now_ms + RETRY_MS; // in case the connection cannot end yet
        }
        drop(state);
        hub.timers.watch_keep_alive(hub.plane.clock.now_ms(), note, due_ms);
    }
}

/// Removes expired messages from session queues, so expiry doesn't depend on a queue being accessed. Also frees memory
/// that sessions no longer need.
async fn sweep(hub: &Hub, now_ms: u64) {
    for (index, session) in hub.registry.all().iter().enumerate() {
        if index % SWEEP_SLICE == SWEEP_SLICE - 1 {
            tokio::task::yield_now().await;
        }
        let mut state = session.lock();
        let was_busy = state.attachment.connected_mut().is_some_and(ConnectedState::reset_traffic);
        if was_busy {
            state.attachment.wake(); // the burst may be over, and a connection becomes idle only at the end of a turn
        }
        state.active.machine.release_idle_memory();
        state.active.queue.memory_mut().release_idle_memory();
        state.active.apply_queue_limits(&hub.settings);
        state.durable.iter_mut().for_each(|durable| durable.give_back());
        replicas::retire(&hub.plane, &hub.replication, &mut state);
        state.active.mark_age(now_ms);
        state.attachment.watch_grant(&hub.plane.clock, &hub.timers, &session.client_id);
        // Messages that were sent immediately share a buffer with others from the same read. A client that is slow to
        // acknowledge would keep that buffer alive.
        state
            .active
            .queue
            .for_each_leased(|item| item.message = item.message.as_ref().map(Message::compact_if_wasteful));
        if state.active.queue.has_ready() {
            if !state.is_connected() {
                state.active.queue.memory_mut().page_out();
            }
            state.active.queue.expire(now_ms);
            state.count_dropped(hub);
            if !state.is_connected() {
                state.account(&hub.plane);
            }
        }
    }
}
