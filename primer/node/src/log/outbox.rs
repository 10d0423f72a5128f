//! A log's outbox: a local queue that holds the appender's requests while the log is unreachable. Requests keep their
//! numbers, so each record is appended exactly once, even after a crash.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_core::{
    commit::Refused,
    queue::{
        Position,
        name::{DEFAULT_GROUP, OUTBOX},
    },
    shares::TenantId,
};
use primer_mesh::log::{
    appending, encoded,
    provisional::OutboxKey,
    wire::{AppendRequest, Message},
};
use tokio::time::{sleep, timeout};

use super::{
    appender::Appender,
    limits::{BEAT, RETRY, TICK},
};
use crate::{
    log::host::LogHost,
    queue::{ConsumeOptions, Delivery, Group, PushError, PushInDraft, Pusher, SharedQueue, definitions},
    store::Draft,
};

/// Maximum number of requests to read from the queue at a time.
pub(super) const PREFETCH: usize = 256;

pub(super) fn find(host: &Arc<LogHost>, log: &str) -> Option<Arc<SharedQueue>> {
    host.queues.find(&format!("{OUTBOX}{log}"))
}

pub(super) fn key(queue: &SharedQueue) -> OutboxKey {
    queue.key.0
}

/// Returns the number of bytes queued in a log's outbox.
pub(super) fn bytes(host: &Arc<LogHost>, log: &str) -> u64 {
    find(host, log).map_or(0, |queue| queue.state.lock().bytes())
}

pub(super) fn delete(host: &Arc<LogHost>, log: &str) {
    // Most logs have no outbox.
    let _ = find(host, log).map(|queue| definitions::delete_everywhere(&host.queues, &queue.name));
}

/// Waits up to `patience` for the outbox to drain, unless the log is unreachable. Returns true if the outbox is empty.
pub(super) async fn await_empty(host: &Arc<LogHost>, appender: &Appender, patience: Duration) -> bool {
    let is_open = || {
        host.logs().catalog.borrow().named(&appender.log).is_some_and(|log| log.state.lock().blocked_from_ms.is_none())
    };
    let emptied = async {
        while bytes(host, &appender.log) > 0 && is_open() {
            sleep(RETRY).await;
        }
    };
    timeout(patience, emptied).await.is_ok() && bytes(host, &appender.log) == 0
}

/// Stamps a request's records with their publish times, which `arrivals_ms` yields on the node's clock.
pub(super) fn date(
    host: &Arc<LogHost>,
    log: &str,
    request: &mut AppendRequest,
    arrivals_ms: impl Iterator<Item = u64>,
) {
    let clock = &host.services.clock;
    let log = host.logs().catalog.borrow().named(log);
    let last_unix_ms = log.map_or(0, |log| log.state.lock().committed.unix_ms);
    let Some(unix_ms) = appending::outbox_time(clock.wall_time(), last_unix_ms) else { return };
    let now_ms = clock.now_ms();
    for (submission, arrival_ms) in request.records.iter_mut().zip(arrivals_ms) {
        submission.record =
            encoded::dated(&submission.record, unix_ms.saturating_sub(now_ms.saturating_sub(arrival_ms)));
    }
}

/// Enqueues a request and returns its position once it is durable.
pub(super) async fn push(
    host: &Arc<LogHost>,
    appender: &Arc<Appender>,
    request: &AppendRequest,
) -> Result<Position, Refused> {
    if bytes(host, &appender.log) == 0 {
        tracing::warn!(log = ?appender.log, "log is unavailable; queuing messages in the local outbox");
    }
    let queue = get_or_add(host, &appender.log)?;
    let pusher = Pusher { queues: &host.queues, shared_queue: &queue };
    match pusher.push(request.encode_to_vec().into()).await {
        Ok(receipt) => {
            resume(host, &appender.log);
            Ok(receipt.position())
        }
        Err(PushError::Refused { why, .. }) => Err(why),
        Err(PushError::Message(_)) => Err(Refused::RecordTooLarge),
    }
}

/// Enqueues a request, adding its store record to `draft`.
pub(super) fn push_in_draft(
    host: &Arc<LogHost>,
    log: &str,
    request: &AppendRequest,
    draft: &mut Draft,
) -> Result<(), Refused> {
    let queue = get_or_add(host, log)?;
    let now_ms = host.services.clock.now_ms();
    let message = crate::message::Message::new(request.encode_to_vec());
    let built = message.build(now_ms, &queue.name).map_err(|_| Refused::RecordTooLarge)?;
    let push = PushInDraft {
        deferral: None,
        message: &built,
        options: &message.push_options(&built, &queue.definition()),
        time_unix_ms: None,
        is_own: false,
        is_held: false,
        skipped_groups: &[],
    };
    queue.push_in_draft(&host.queues, now_ms, push, draft).map(|_| resume(host, log))
}

pub(super) fn get_or_add(host: &Arc<LogHost>, log: &str) -> Result<Arc<SharedQueue>, Refused> {
    host.queues.registry.get_or_add(&format!("{OUTBOX}{log}")).map_err(|_| Refused::LogBlocked)
}

/// Starts the task that drains a log's outbox, if needed.
pub(super) fn resume(host: &Arc<LogHost>, log: &str) {
    if bytes(host, log) > 0 {
        // Wake provisional readers that are waiting for new records.
        host.logs().catalog.borrow().named(log).inspect(|log| log.changed.notify_waiters());
        let own = host.handle();
        let appender = host.logs().appender(log, true);
        host.logs().spawn(async move {
            drain(&own, &appender).await;
        });
    }
}

async fn drain(host: &Arc<LogHost>, appender: &Appender) -> Option<()> {
    let _guard = appender.draining.try_lock().ok()?;
    let options = ConsumeOptions { keeps_leases: true, ..ConsumeOptions::prefetch(PREFETCH as u32) };
    let queue = find(host, &appender.log)?;
    let mut consumer = Group::open(&host.queues, &queue, DEFAULT_GROUP, None, false, TenantId::NOBODY)
        .ok()?
        .consume_with(options)
        .ok()?;
    while bytes(host, &appender.log) > 0 && !consumer.is_deleted() {
        let deliveries = timeout(BEAT, consumer.next_batch(PREFETCH)).await.unwrap_or_default();
        let decode = |delivery: &Delivery| Some((delivery.position(), AppendRequest::decode(delivery.payload()).ok()?));
        let requests: Vec<(Position, AppendRequest)> = deliveries.iter().filter_map(decode).collect();
        let mut left = requests.as_slice();
        while !left.is_empty() && !consumer.is_deleted() {
            match send_first(host, appender, &queue, left).await {
                Some(count) => left = &left[count..],
                None => sleep(TICK).await,
            }
        }
        Delivery::ack_all(deliveries);
        tokio::task::yield_now().await;
    }
    Some(())
}

/// Sends the first request, merged with any that directly follow on from it. Returns the number of requests sent, or
/// `None` on failure.
async fn send_first(
    host: &Arc<LogHost>,
    appender: &Appender,
    queue: &SharedQueue,
    requests: &[(Position, AppendRequest)],
) -> Option<usize> {
    let logs = host.logs();
    let log = logs.find(&appender.log).await.ok()?;
    let epoch = {
        let state = log.state.lock();
        state.may_drain_outbox(logs.clock.now_ms(), &logs.reach.borrow()).then_some(state.layout.epoch)?
    };
    let (_, first) = requests.first()?;
    let mut joined =
        AppendRequest { appender: first.appender, number: first.number, records: Vec::new(), is_late: true };
    let count =
        appending::mergeable_request_count(requests.iter().map(|(_, request)| request), appender.request_bytes());
    // Every head accepts requests of up to 7/4 of the common size limit.
    let mut room_for_marks = logs.common_record_bytes_max.load(Ordering::Relaxed) / 2;
    for (position, request) in &requests[..count] {
        // Mark the records as late as possible, because provisional groups keep acknowledging them while the log is
        // unreachable.
        let mut request = request.clone();
        log.state.lock().provisional.mark(key(queue), *position, &mut request, &mut room_for_marks);
        joined.records.append(&mut request.records);
    }
    if appender.send(logs, joined, Some(epoch)).await.is_err() {
        log.state.lock().handle_failed_request(logs.clock.now_ms());
        return None;
    }
    Some(count)
}
