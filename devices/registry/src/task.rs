//! The registry's background task: saves the tables, publishes what has become durable, and runs timers.

use std::{sync::Arc, task::Poll, time::Duration};

use primer::{
    Message, Node,
    frontend::{
        cluster::Confirmation,
        storage::{KeyedTable, PendingSave},
    },
};
use primer_core::commit::Refused;
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    limits::{ALIVE_INTERVAL_MS, SAVE_BURST, SAVE_INTERVAL_MS, TICK_MS},
    presences::count_refusal,
    registry::check_disk,
    service::RegistryService,
    write_requests::Continuation,
};

/// Interval between scans for expired twins, in milliseconds.
const CLEANUP_INTERVAL_MS: u64 = 3_600_000;

/// Rate-limits background saves.
#[derive(Debug)]
struct SaveLimiter {
    /// Number of saves that may be made immediately.
    credit: u64,
    credited_ms: u64,
    saved_ms: u64,
}

impl SaveLimiter {
    /// Returns true if it is time to save changed rows or a heartbeat.
    fn is_due(&mut self, now_ms: u64, interval_ms: u64, has_changes: bool, has_devices: bool) -> bool {
        if now_ms >= self.credited_ms + interval_ms {
            self.credit = (self.credit + 1).min(SAVE_BURST);
            self.credited_ms = now_ms;
        }
        // After a power failure, the time of the last save becomes the connected devices' "last seen" time.
        let owes_sign_of_life = has_devices && now_ms >= self.saved_ms + interval_ms.max(ALIVE_INTERVAL_MS);
        let is_due = self.credit > 0 && (has_changes || owes_sign_of_life);
        if is_due {
            self.credit -= 1;
            self.saved_ms = now_ms;
        }
        is_due
    }
}

pub(crate) async fn run(service: Arc<RegistryService>) {
    let node = service.host.node();
    let presences = &service.presences;
    if let Some(cluster) = node.cluster() {
        cluster.ready().await; // the events of the last process may have subscribers at other nodes
    }
    let mut ticks = interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut limiter = SaveLimiter { credit: SAVE_BURST, credited_ms: 0, saved_ms: node.backend().clock().now_ms() };
    let mut last_cleanup_ms = 0;
    let mut has_suspicions_due = false;
    loop {
        let is_tick = tokio::select! {
            biased;
            _ = ticks.tick() => true,
            () = service.saver.work.notified() => false,
            () = tokio::task::yield_now(), if has_suspicions_due || presences.has_events() => false,
        };
        let now_ms = node.backend().clock().now_ms();
        let mut is_due = false;
        if is_tick {
            presences.handle_node_changes();
            presences.forget(&service.registry);
            clean_up(&service, now_ms, &mut last_cleanup_ms);
            let is_used = presences.has_readers() || !service.registry.table.is_empty();
            let interval_ms = if is_used { SAVE_INTERVAL_MS.0 } else { SAVE_INTERVAL_MS.1 };
            let has_changes = presences.table.has_unsaved() || tables(&service).any(KeyedTable::has_unsaved);
            is_due = limiter.is_due(now_ms, interval_ms, has_changes, presences.has_connected());
            if is_due {
                presences.record_heartbeat();
            }
        }
        apply_cluster_changes(&service);
        if is_tick || has_suspicions_due && !presences.has_events() {
            has_suspicions_due = !presences.resolve_suspicions();
        }
        let requested = service.saver.take();
        if requested.is_some() || is_due || presences.has_events() {
            save(&service, requested).await;
        }
    }
}

/// Returns the tables whose changes a caller may be waiting on.
fn tables(service: &RegistryService) -> impl Iterator<Item = &KeyedTable> {
    [&service.registry.table, &service.claims.table].into_iter().chain(service.twins.iter().map(|twins| &twins.table))
}

fn apply_cluster_changes(service: &RegistryService) {
    service.registry.apply_cluster_changes();
    service.presences.handle_remote_changes();
    service.twins.iter().for_each(|twins| twins.apply_cluster_changes());
}

fn clean_up(service: &RegistryService, now_ms: u64, last_cleanup_ms: &mut u64) {
    if now_ms >= *last_cleanup_ms + CLEANUP_INTERVAL_MS {
        *last_cleanup_ms = now_ms;
        service.twins.iter().for_each(|twins| twins.expire());
    }
}

/// Writes all pending changes. A `requested` save also syncs them and then runs the continuations.
async fn save(service: &RegistryService, requested: Option<Vec<Continuation>>) {
    /// Caps the number of commits when presence rows keep changing during the save.
    const COMMITS_MAX: usize = 100;
    let node = service.host.node();
    let mut left: Vec<&KeyedTable> = tables(service).collect();
    let mut is_durable = true;
    for commits in 1.. {
        let mut step = node.transaction();
        let mut saving = PendingSave::default();
        // If the store rejected the draft, publishers' messages in the same commit would fail too.
        is_durable = check_disk(&service.host).is_ok();
        let (events, has_all_rows) = service
            .presences
            .fill(&mut step, (is_durable && node.backend().storage().is_some()).then_some(&mut saving));
        left.retain(|table| !is_durable || !saving.add(table, [], &mut step.joint().draft));
        let committed = if requested.is_some() { step.commit().await } else { step.commit_lazily().await };
        is_durable &= committed.is_ok();
        service.presences.stored(events);
        if is_durable {
            saving.durable();
        }
        if !is_durable || left.is_empty() && (has_all_rows || commits >= COMMITS_MAX) {
            break;
        }
    }
    // An earlier background save may have written the rows without syncing them.
    is_durable = is_durable && (requested.is_none() || node.sync().await.is_ok());
    let waiting = requested.unwrap_or_default();
    if let Some(known) = node.cluster().filter(|_| !waiting.is_empty()).and_then(|cluster| cluster.routes_known()) {
        // Nodes never reject a row.
        let _ = known.wait().await;
    }
    for Continuation { next, published } in waiting {
        let kept = publish_all(node, next(is_durable)).await;
        if let Some(published) = published {
            kept.then(move |answer| published.confirm(answer.unwrap_or(Ok(()))));
        }
    }
}

/// Publishes messages in order. Returns a confirmation that completes once their receivers have stored them.
async fn publish_all(node: &Node, messages: Vec<Message>) -> Arc<Confirmation> {
    let kept = Confirmation::of(messages.len());
    for message in messages {
        let mut step = node.transaction();
        if let Err(error) = step.publish(message) {
            count_refusal(node, &error);
            kept.confirm(Ok(()));
            continue;
        }
        let kept = Arc::clone(&kept);
        // Runs inline until it waits for the disk, which keeps the messages in order.
        start(async move { kept.confirm(step.commit().await.or(Err(Refused::DiskFailed))) }).await;
    }
    kept
}

/// Polls a future once, and spawns it if it is still pending.
async fn start(future: impl Future<Output = ()> + Send + 'static) {
    let mut future = Box::pin(future);
    if std::future::poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await.is_pending() {
        primer::frontend::system::spawn(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saves_per_day(interval_ms: u64, has_changes: bool, has_devices: bool) -> usize {
        let mut limiter = SaveLimiter { credit: SAVE_BURST, credited_ms: 0, saved_ms: 0 };
        (1..=86_400).filter(|second| limiter.is_due(second * 1_000, interval_ms, has_changes, has_devices)).count()
    }

    #[test]
    fn save_rate_is_bounded_under_client_churn() {
        assert_eq!(saves_per_day(SAVE_INTERVAL_MS.1, true, true), 10 + 8, "below 1 MB");
        assert_eq!(saves_per_day(SAVE_INTERVAL_MS.0, true, true), 10 + 1_440);
        assert_eq!(saves_per_day(SAVE_INTERVAL_MS.0, false, true), 144, "one heartbeat every ten minutes");
        assert_eq!(saves_per_day(SAVE_INTERVAL_MS.0, false, false), 0);
    }
}
