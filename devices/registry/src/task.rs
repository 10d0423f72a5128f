//! The task of the registry: writes the tables to the store, publishes what has become durable, and keeps the time.

use std::{sync::Arc, task::Poll, time::Duration};

use primer::{
    Message, Node,
    internal::{
        cluster::Confirmation,
        frontend::{KeyedTable, Saving},
    },
};
use primer_core::commit::Refused;
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    limits::{ALIVE_INTERVAL_MS, SAVE_BURST, SAVE_INTERVAL_MS, TICK_MS},
    presences::count_refusal,
    registry::check_disk,
    service::Service,
    write_requests::Continuation,
};

/// Interval of the search for expired twins, in milliseconds.
const TIDY_MS: u64 = 3_600_000;

/// Limiter of the saves that nobody waits for.
#[derive(Debug)]
struct SaveLimiter {
    /// Saves that may be made at once.
    credit: u64,
    credited_ms: u64,
    saved_ms: u64,
}

impl SaveLimiter {
    /// Returns true if it is time for a save: of changed rows, or of the sign that the node still runs.
    fn is_due(&mut self, now_ms: u64, interval_ms: u64, has_changes: bool, has_devices: bool) -> bool {
        if now_ms >= self.credited_ms + interval_ms {
            self.credit = (self.credit + 1).min(SAVE_BURST);
            self.credited_ms = now_ms;
        }
        // After a power cut, the last save is the "last seen" of the connected devices.
        let owes_sign_of_life = has_devices && now_ms >= self.saved_ms + interval_ms.max(ALIVE_INTERVAL_MS);
        let is_due = self.credit > 0 && (has_changes || owes_sign_of_life);
        if is_due {
            self.credit -= 1;
            self.saved_ms = now_ms;
        }
        is_due
    }
}

pub(crate) async fn run(service: Arc<Service>) {
    let node = service.host.node();
    let presences = &service.presences;
    if let Some(cluster) = node.cluster() {
        cluster.ready().await; // the events of the last process may have subscribers at other nodes
    }
    let mut ticks = interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut limiter = SaveLimiter { credit: SAVE_BURST, credited_ms: 0, saved_ms: node.backend().clock().now_ms() };
    let mut tidied_ms = 0;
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
            presences.follow_nodes();
            presences.forget(&service.registry);
            tidy(&service, now_ms, &mut tidied_ms);
            let is_used = presences.has_readers() || !service.registry.table.is_empty();
            let interval_ms = if is_used { SAVE_INTERVAL_MS.0 } else { SAVE_INTERVAL_MS.1 };
            let has_changes = presences.table.has_unsaved() || tables(&service).any(KeyedTable::has_unsaved);
            is_due = limiter.is_due(now_ms, interval_ms, has_changes, presences.has_connected());
            if is_due {
                presences.note_alive();
            }
        }
        follow_cluster(&service);
        if is_tick || has_suspicions_due && !presences.has_events() {
            has_suspicions_due = !presences.decide_suspicions();
        }
        let requested = service.saver.take();
        if requested.is_some() || is_due || presences.has_events() {
            save(&service, requested).await;
        }
    }
}

/// Returns the tables whose changes somebody may wait for.
fn tables(service: &Service) -> impl Iterator<Item = &KeyedTable> {
    [&service.registry.table, &service.claims.table].into_iter().chain(service.twins.iter().map(|twins| &twins.table))
}

fn follow_cluster(service: &Service) {
    service.registry.follow_cluster();
    service.presences.follow_rows();
    service.twins.iter().for_each(|twins| twins.follow_cluster());
}

fn tidy(service: &Service, now_ms: u64, tidied_ms: &mut u64) {
    if now_ms >= *tidied_ms + TIDY_MS {
        *tidied_ms = now_ms;
        service.twins.iter().for_each(|twins| twins.expire());
    }
}

/// Writes all changes so far. A `requested` save syncs the changes, and then carries out the waiting work.
async fn save(service: &Service, requested: Option<Vec<Continuation>>) {
    /// Maximum number of commits for presence rows that keep changing meanwhile.
    const COMMITS_MAX: usize = 100;
    let node = service.host.node();
    let mut left: Vec<&KeyedTable> = tables(service).collect();
    let mut is_durable = true;
    for commits in 1.. {
        let mut step = node.transaction();
        let mut saving = Saving::default();
        // A draft that the store refuses would fail the messages of publishers in the same commit.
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
    // An earlier save that nobody has waited for may have taken the rows, and has not synced them.
    is_durable = is_durable && (requested.is_none() || node.sync().await.is_ok());
    let waiting = requested.unwrap_or_default();
    if let Some(known) = node.cluster().filter(|_| !waiting.is_empty()).and_then(|one| one.routes_known()) {
        // Nodes never refuse a row.
        let _ = known.wait().await;
    }
    for Continuation { next, published } in waiting {
        let kept = publish_all(node, next(is_durable)).await;
        if let Some(published) = published {
            kept.then(move |answer| published.confirm(answer.unwrap_or(Ok(()))));
        }
    }
}

/// Publishes messages in their order. Returns the confirmation that their receivers keep them.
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
        // Runs up to its wait for the disk, so that the messages keep their order.
        start(async move { kept.confirm(step.commit().await.or(Err(Refused::DiskFailed))) }).await;
    }
    kept
}

/// Polls a future once, and lets a task of its own do the rest.
async fn start(future: impl Future<Output = ()> + Send + 'static) {
    let mut future = Box::pin(future);
    if std::future::poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx))).await.is_pending() {
        primer::internal::system::spawn(future);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn saves_in_a_day(interval_ms: u64, has_changes: bool, has_devices: bool) -> usize {
        let mut limiter = SaveLimiter { credit: SAVE_BURST, credited_ms: 0, saved_ms: 0 };
        (1..=86_400).filter(|second| limiter.is_due(second * 1_000, interval_ms, has_changes, has_devices)).count()
    }

    #[test]
    fn clients_that_come_and_go_cannot_wear_out_the_flash() {
        assert_eq!(saves_in_a_day(SAVE_INTERVAL_MS.1, true, true), 10 + 8, "below 1 MB");
        assert_eq!(saves_in_a_day(SAVE_INTERVAL_MS.0, true, true), 10 + 1_440);
        assert_eq!(saves_in_a_day(SAVE_INTERVAL_MS.0, false, true), 144, "one sign of life in ten minutes");
        assert_eq!(saves_in_a_day(SAVE_INTERVAL_MS.0, false, false), 0);
    }
}
