//! Reads [provisional records](primer_mesh::log::provisional) from this node's outbox.

use std::sync::Arc;

use primer_core::queue::Position;
use primer_mesh::log::{
    encoded::EncodedRecord,
    provisional::{self, OutboxPage, OutboxRows, PROVISIONAL_OFFSETS_FROM, SeenRecords},
    wire::{AppendRequest, Message},
};

use super::{host::LogHost, limits::PROVISIONAL_REQUESTS, logs::Logs, outbox, shared_log::SharedLog};
use crate::{
    queue::{SharedQueue, browse},
    services::Handle,
    system::random,
};

/// An outbox being read. Keeps the node alive for the duration.
struct OutboxReader {
    host: Handle<LogHost>,
    shared_queue: Arc<SharedQueue>,
}

/// Returns all existing provisional records as already seen, for a reader that only wants new ones.
pub(super) fn all_so_far(logs: &Logs, log: &SharedLog) -> Option<SeenRecords> {
    let (queue, outbox) = find_outbox(logs, log)?;
    Some(SeenRecords::all_before(
        outbox,
        Position(browse::newest_position(&queue.shared_queue).map_or(0, |newest| newest.0 + 1)),
    ))
}

/// Returns a reader's next records, or `None` if none are available.
pub(super) async fn read_after(logs: &Logs, log: &SharedLog, seen: Option<&SeenRecords>) -> Option<OutboxPage> {
    let (queue, outbox) = find_outbox(logs, log)?;
    read(logs, log, &queue, provisional::next_offset(outbox, seen)).await?.into_page(outbox, seen)
}

/// Returns a group's records starting at a provisional offset. The result is empty if none are available.
pub(super) async fn read_from(logs: &Logs, log: &SharedLog, offset: u64) -> Vec<EncodedRecord> {
    let Some((queue, _)) = find_outbox(logs, log) else { return Vec::new() };
    read(logs, log, &queue, offset).await.map(|read| read.rows).unwrap_or_default()
}

/// Returns the outbox and its number, which also identifies a restored tail.
fn find_outbox(logs: &Logs, log: &SharedLog) -> Option<(OutboxReader, u64)> {
    let host = logs.host()?;
    let has_tail = log.state.lock().provisional.has_tail();
    let queue = if has_tail { outbox::get_or_add(&host, &log.name()).ok() } else { outbox::find(&host, &log.name()) }?;
    let mut dispatchers = log.dispatchers.lock();
    let provisional = &mut log.state.lock().provisional;
    let number = provisional.number_of(outbox::key(&queue), random);
    dispatchers.provisional.retain(|group, _| provisional.has_group(group));
    *log.held_outbox.lock() = provisional.has_tail().then(|| Arc::clone(&queue));
    Some((OutboxReader { host, shared_queue: queue }, number))
}

/// Reads from the restored tail, or otherwise a few requests, starting at offset `from`.
async fn read(logs: &Logs, log: &SharedLog, queue: &OutboxReader, from: u64) -> Option<OutboxRows> {
    if provisional::is_before_outbox(from) {
        let mut rows = tail_without_outbox(log, queue).await?;
        rows.retain(|(offset, ..)| *offset >= from);
        if !rows.is_empty() {
            return Some(OutboxRows { oldest: PROVISIONAL_OFFSETS_FROM, rows });
        }
    }
    let requests = peek(queue, provisional::first_request(from)).await?;
    let unix_ms = logs.clock.wall_time().unix_ms();
    log.state.lock().provisional.handle_read(unix_ms, requests, from)
}

/// Returns the records in the restored tail that are not also queued in the outbox.
///
/// The head's tail contains requests that it accepted but did not answer. These are among the oldest in the outbox.
async fn tail_without_outbox(log: &SharedLog, queue: &OutboxReader) -> Option<Vec<EncodedRecord>> {
    let mut tail = log.state.lock().provisional.tail_rows();
    let mut next = Position(0);
    for _ in 0..outbox::PREFETCH.div_ceil(PROVISIONAL_REQUESTS) {
        if tail.is_empty() {
            break;
        }
        let requests = peek(queue, next).await?;
        let Some((last, _)) = requests.last() else { break };
        next = Position(last.0 + 1);
        provisional::remove_waiting(&mut tail, &requests);
    }
    Some(tail)
}

/// Returns a few requests from an outbox, or `None` if they can't be read from disk.
async fn peek(queue: &OutboxReader, from: Position) -> Option<Vec<(Position, AppendRequest)>> {
    let requests = browse::peek(&queue.host.services, &queue.shared_queue, from, PROVISIONAL_REQUESTS).await?;
    Some(
        requests
            .iter()
            .map(|(position, message)| (*position, AppendRequest::decode(message.payload()).unwrap_or_default()))
            .collect(),
    )
}
