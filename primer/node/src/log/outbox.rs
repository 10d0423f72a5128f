//! Outbox of a log: a local queue with the requests of its appender while the log is out of reach. The requests keep
//! their numbers, so that each record is appended once, also after a crash.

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
};
use primer_mesh::{
    log::wire::{Append, Message},
    wall_clock::WallTime,
};
use tokio::time::{sleep, timeout};

use super::{
    appender::Appender,
    limits::{BEAT, REJOIN_PATIENCE_MS, RETRY, TICK},
    logs::Logs,
    record,
    shared_log::SharedLog,
};
use crate::{
    journal::Draft,
    node::Node,
    queue::{ConsumeOptions, Delivery, PushError, PushInDraft, Queue},
};

/// Maximum number of requests that are read from the queue at a time.
pub(super) const PREFETCH: usize = 256;

pub(super) fn find(node: &Node, log: &str) -> Option<Queue> {
    node.find_queue(&format!("{OUTBOX}{log}"))
}

/// Returns the number of bytes that wait for a log.
pub(super) fn bytes(node: &Node, log: &str) -> usize {
    find(node, log).map_or(0, |queue| queue.info().bytes)
}

pub(super) fn delete(node: &Node, log: &str) {
    // Most logs have no outbox.
    let _ = find(node, log).map(|queue| node.delete_queue(queue.name()));
}

/// Returns true if the outbox is empty. Waits up to `patience` for that, unless the log is out of reach.
pub(super) async fn await_empty(node: &Node, appender: &Appender, patience: Duration) -> bool {
    let is_open = || {
        node.logs().catalog.borrow().named(&appender.log).is_some_and(|log| log.state.lock().blocked_from_ms.is_none())
    };
    let emptied = async {
        while bytes(node, &appender.log) > 0 && is_open() {
            sleep(RETRY).await;
        }
    };
    timeout(patience, emptied).await.is_ok() && bytes(node, &appender.log) == 0
}

/// Gives the records of a request the times of their publishes. `arrivals_ms` has these times by the node's clock.
///
/// A time of day on which the members have not agreed may be that of 1970. It counts only if it is not before the last
/// record that the node has. Otherwise the records get the time of their append.
pub(super) fn date(node: &Node, log: &str, request: &mut Append, arrivals_ms: impl Iterator<Item = u64>) {
    let clock = &node.inner.clock;
    let log = node.logs().catalog.borrow().named(log);
    let last_unix_ms = log.map(|log| log.state.lock().committed.unix_ms).filter(|unix_ms| *unix_ms > 0);
    let unix_ms = match clock.wall_time() {
        WallTime::Agreed(unix_ms) => unix_ms,
        WallTime::InDoubt(unix_ms) if last_unix_ms.is_some_and(|last_ms| unix_ms >= last_ms) => unix_ms,
        WallTime::InDoubt(_) => return,
    };
    let now_ms = clock.now_ms();
    for (one, arrival_ms) in request.records.iter_mut().zip(arrivals_ms) {
        one.record = record::dated(&one.record, unix_ms.saturating_sub(now_ms.saturating_sub(arrival_ms)));
    }
}

/// Adds a request, and returns its position once it is durable.
pub(super) async fn push(node: &Node, appender: &Arc<Appender>, request: &Append) -> Result<Position, Refused> {
    if bytes(node, &appender.log) == 0 {
        tracing::warn!("The log {:?} is out of reach. Publishes wait in the outbox of this node", appender.log);
    }
    match get_or_add(node, &appender.log)?.push(request.encode_to_vec()).await {
        Ok(receipt) => {
            resume(node, &appender.log);
            Ok(receipt.position())
        }
        Err(PushError::Refused { why, .. }) => Err(why),
        Err(PushError::Message(_)) => Err(Refused::RecordTooLarge),
    }
}

/// Adds a request whose record in the store is part of `draft`.
pub(super) fn push_in_draft(node: &Node, log: &str, request: &Append, draft: &mut Draft) -> Result<(), Refused> {
    let queue = get_or_add(node, log)?;
    let now_ms = node.inner.clock.now_ms();
    let message = crate::message::Message::new(request.encode_to_vec());
    let built = message.build(now_ms, queue.name()).map_err(|_| Refused::RecordTooLarge)?;
    let push = PushInDraft {
        message: &built,
        wishes: &message.wishes(&built, &queue.definition()),
        time_unix_ms: None,
        is_own: false,
        is_held: false,
    };
    queue.shared_queue().push_in_draft(&node.inner, now_ms, push, draft).map(|_| resume(node, log))
}

pub(super) fn get_or_add(node: &Node, log: &str) -> Result<Queue, Refused> {
    Ok(Queue::new(
        node.clone(),
        node.inner.registry.get_or_add(&format!("{OUTBOX}{log}")).map_err(|_| Refused::LogBlocked)?,
    ))
}

/// Starts the task that empties the outbox of a log, if needed.
pub(super) fn resume(node: &Node, log: &str) {
    if bytes(node, log) > 0 {
        // Provisional readers wait for new records.
        node.logs().catalog.borrow().named(log).inspect(|log| log.changed.notify_waiters());
        let own = node.clone();
        let appender = node.logs().appender(log, true);
        node.logs().spawn(async move {
            drain(&own, &appender).await;
        });
    }
}

async fn drain(node: &Node, appender: &Appender) -> Option<()> {
    let _guard = appender.draining.try_lock().ok()?;
    let options = ConsumeOptions { keeps_leases: true, ..ConsumeOptions::prefetch(PREFETCH as u32) };
    let queue = find(node, &appender.log)?;
    let mut consumer = queue.group(DEFAULT_GROUP).ok()?.consume_with(options).ok()?;
    while bytes(node, &appender.log) > 0 && !consumer.is_deleted() {
        let deliveries = timeout(BEAT, consumer.next_batch(PREFETCH)).await.unwrap_or_default();
        let decode = |one: &Delivery| Some((one.position(), Append::decode(one.payload()).ok()?));
        let requests: Vec<(Position, Append)> = deliveries.iter().filter_map(decode).collect();
        let mut left = requests.as_slice();
        while !left.is_empty() && !consumer.is_deleted() {
            match send_first(node, appender, &queue, left).await {
                Some(count) => left = &left[count..],
                None => sleep(TICK).await,
            }
        }
        Delivery::ack_all(deliveries);
        tokio::task::yield_now().await;
    }
    Some(())
}

/// Returns false while the log is out of reach, or while this node is about to rejoin a short chain. The records of the
/// whole outage would otherwise have their only copy on the node that has just failed.
fn may_drain(logs: &Logs, log: &SharedLog) -> bool {
    let now_ms = logs.clock.now_ms();
    let state = log.state.lock();
    let reach = logs.reach.borrow();
    let was_left_out = !state.is_member && state.committed.index > 0;
    let is_short = state.layout.chain.len() < state.layout.copies as usize;
    let can_join = reach.view.get(reach.own).is_some();
    let is_rejoining = was_left_out && is_short && can_join && now_ms < state.returned_ms + REJOIN_PATIENCE_MS;
    !state.is_blocked(now_ms) && !is_rejoining
}

/// Sends the first request, joined with those that continue it. Returns their number, or `None` if that fails.
async fn send_first(node: &Node, appender: &Appender, queue: &Queue, requests: &[(Position, Append)]) -> Option<usize> {
    let logs = node.logs();
    let log = logs.find(&appender.log).await.ok()?;
    let (_, first) = requests.first().filter(|_| may_drain(logs, &log))?;
    let mut joined = Append { appender: first.appender, number: first.number, records: Vec::new(), is_late: true };
    let mut count = 0;
    let mut bytes = 0;
    // Each head takes requests of 7/4 of the common size.
    let mut room_for_marks = logs.common_record_bytes_max.load(Ordering::Relaxed) / 2;
    for (position, request) in requests {
        let next_number = if joined.appender == 0 { 0 } else { joined.number + joined.records.len() as u64 };
        bytes += request.encoded_len();
        let continues = (request.appender, request.number) == (joined.appender, next_number);
        if count > 0 && !(continues && bytes <= appender.request_bytes()) {
            break;
        }
        // Marked only now, because provisional groups acknowledge records for as long as the log is out of reach.
        let mut request = request.clone();
        log.state.lock().provisional.mark(queue, *position, &mut request, &mut room_for_marks);
        joined.records.append(&mut request.records);
        count += 1;
    }
    appender.send(logs, joined).await.ok().map(|_| count)
}
