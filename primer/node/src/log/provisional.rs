//! Provisional records: those in the outbox of this node, which its readers and groups get while the log is out of
//! reach (docs/decisions/0061).
//!
//! The log keeps its one order, and takes the records later. Each record then carries its place in the outbox, so that
//! readers and groups pass over what they have had. That knowledge is in memory. If it is lost, records come twice.
//!
//! A replica stores its watermark late. After a restart, its last records can therefore be acknowledged, and still not
//! known to be committed. They are provisional too, and come before those of the outbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, Weak},
};

use primer_core::queue::Position;
use primer_mesh::log::{
    Replica,
    wire::{Append, Batch, Bytes, Mark, Message, Progress},
};

use super::{
    limits::PROVISIONAL_REQUESTS,
    logs::Logs,
    outbox, record,
    shared_log::{self, DealerInbox, SharedLog},
    wire::{ProvisionalOnly, ProvisionalPlace},
};
use crate::{
    queue::{Queue, shared_queue::SharedQueue},
    system::random,
};

/// Lowest provisional offset. No log gets that far.
pub const PROVISIONAL_OFFSETS_FROM: u64 = 1 << 62;

/// Lowest provisional offset of a record in the outbox. The lower ones are those of the restored tail.
const OUTBOX_OFFSETS_FROM: u64 = PROVISIONAL_OFFSETS_FROM + (1 << 32);

/// Bits of a provisional offset for the place of a record in its request. A request has fewer records.
const PLACE_BITS: u32 = 16;

/// Provisional records that a reader has had. [`Log::resume_after`](super::Log::resume_after) passes over them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenRecords {
    outbox: u64,
    offsets: Range<u64>,
}

/// State of the provisional readers and groups of one log.
#[derive(Debug, Default)]
pub(super) struct Provisional {
    /// Outbox that has been read, with its random number. A later queue of the same name uses its positions again.
    outbox: Option<(Weak<SharedQueue>, u64)>,
    pub(super) groups: BTreeMap<String, ProvisionalGroup>,
    tail: Option<RestoredTail>,
    /// End of the records that were read behind a restored tail. The log brings that tail again, and these records must
    /// follow it again, or a reader would end with an older one.
    repeated_below: u64,
}

/// Uncommitted batches that the start has found, until the log decides about them.
#[derive(Debug)]
struct RestoredTail {
    committed: Mark,
    batches: Vec<Batch>,
    /// The outbox, whose number also names these records. An empty one would otherwise be forgotten.
    outbox: Option<Arc<SharedQueue>>,
}

/// Group that this node deals while the log is out of reach.
#[derive(Debug)]
pub(super) struct ProvisionalGroup {
    pub(super) inbox: DealerInbox,
    /// End of the log at which the dealer has begun. It is outdated once the log has gone on.
    pub(super) base: Mark,
    pub(super) progress: Progress,
}

/// Records of the outbox.
#[derive(Debug)]
pub(super) struct OutboxPage {
    /// Provisional offset, time and bytes of each record; not empty.
    pub(super) rows: Vec<(u64, u64, Bytes)>,
    /// All that the reader has had after this page.
    pub(super) seen: SeenRecords,
}

impl SeenRecords {
    /// Returns the records before a provisional offset.
    #[must_use]
    pub fn before(&self, offset: u64) -> Self {
        Self { outbox: self.outbox, offsets: self.offsets.start..self.offsets.end.min(offset) }
    }

    /// Returns the text by which a command names these records.
    pub(super) fn to_token(&self) -> String {
        format!("{:x}-{:x}-{:x}", self.outbox, self.offsets.start, self.offsets.end)
    }

    pub(super) fn from_token(token: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = token.split('-').map(|text| u64::from_str_radix(text, 16).ok()).collect();
        let [outbox, first, end] = numbers?.try_into().ok()?;
        Some(Self { outbox, offsets: first..end })
    }

    /// Returns true if a record of the log is one of these.
    pub(super) fn has(&self, encoded: &Bytes) -> bool {
        place_of(encoded).is_some_and(|place| place.outbox == self.outbox && self.offsets.contains(&place.offset))
    }
}

impl Provisional {
    pub(super) fn restore_tail(&mut self, committed: Mark, batches: Vec<Batch>) {
        let has_records = batches.iter().any(|batch| !batch.records.is_empty());
        self.tail = has_records.then_some(RestoredTail { committed, batches, outbox: None });
    }

    /// Forgets the restored tail once the replica has committed or discarded it.
    pub(super) fn follow(&mut self, replica: &Replica) {
        self.tail.take_if(|tail| tail.committed != replica.committed() || tail.committed == replica.end());
    }

    /// Returns the records of the restored tail from a provisional offset on.
    fn tail_from(&self, from: u64) -> Vec<(u64, u64, Bytes)> {
        let rows = shared_log::rows(self.tail.iter().flat_map(|tail| &tail.batches));
        let numbered =
            rows.zip(PROVISIONAL_OFFSETS_FROM..).map(|((_, unix_ms, record), offset)| (offset, unix_ms, record));
        numbered.filter(|(offset, ..)| *offset >= from).collect()
    }

    /// Returns the number of an outbox. The progress of groups in an earlier outbox means nothing in this one.
    fn number_of(&mut self, queue: &Queue) -> u64 {
        if let Some(number) = self.known_number_of(queue) {
            return number;
        }
        if let Some(tail) = &mut self.tail {
            tail.outbox = Some(Arc::clone(queue.shared_queue()));
        }
        self.repeated_below = 0;
        let number = random();
        if self.outbox.replace((Arc::downgrade(queue.shared_queue()), number)).is_some() {
            self.groups.clear();
        }
        number
    }

    fn known_number_of(&self, queue: &Queue) -> Option<u64> {
        let (known, number) = self.outbox.as_ref()?;
        (known.as_ptr() == Arc::as_ptr(queue.shared_queue())).then_some(*number)
    }

    /// Adds their places to the records of the request at a position of the outbox, if anybody has read the outbox.
    /// Takes the bytes from `room`. Records without room get no place, and come twice.
    pub(super) fn mark(&self, queue: &Queue, position: Position, request: &mut Append, room: &mut usize) {
        let Some(outbox) = self.known_number_of(queue) else { return };
        let records = (offset_of(position)..).zip(&mut request.records);
        for (offset, one) in records.filter(|(offset, _)| *offset >= self.repeated_below) {
            let has_done =
                |progress: &Progress| offset < progress.next && progress.pending.binary_search(&offset).is_err();
            let groups = self.groups.iter().filter(|(_, group)| has_done(&group.progress));
            let done_by = groups.map(|(key, _)| key.clone()).collect();
            let place = ProvisionalOnly { provisional: Some(ProvisionalPlace { outbox, offset, done_by }) };
            let Some(left) = room.checked_sub(place.encoded_len()) else { return };
            *room = left;
            // Encoded messages that are joined decode as one message.
            one.record = [&*one.record, &place.encode_to_vec()].concat().into();
        }
    }
}

pub(super) const fn is_offset(offset: u64) -> bool {
    offset >= PROVISIONAL_OFFSETS_FROM
}

/// Returns the place that a record of the log has had in an outbox with provisional readers.
pub(super) fn place_of(encoded: &Bytes) -> Option<ProvisionalPlace> {
    ProvisionalOnly::decode(encoded.clone()).ok()?.provisional
}

/// Returns all provisional records so far, for a reader that wants only later ones.
pub(super) fn all_so_far(logs: &Logs, log: &SharedLog) -> Option<SeenRecords> {
    let (queue, outbox) = find_outbox(logs, log)?;
    let end = queue.newest_position().map_or(0, |newest| newest.0 + 1);
    Some(SeenRecords { outbox, offsets: PROVISIONAL_OFFSETS_FROM..offset_of(Position(end)) })
}

/// Returns the next records for a reader; `None` if there are none now.
pub(super) async fn read_after(logs: &Logs, log: &SharedLog, seen: Option<&SeenRecords>) -> Option<OutboxPage> {
    let (queue, outbox) = find_outbox(logs, log)?;
    let seen = seen.filter(|seen| seen.outbox == outbox).map(|seen| &seen.offsets);
    let from = seen.map_or(PROVISIONAL_OFFSETS_FROM, |seen| seen.end);
    let (oldest, rows) = read(logs, log, &queue, from).await?;
    // If the outbox has lost the last seen record, later ones may have left it unseen. They must not count as seen.
    let first = match seen {
        Some(seen) if oldest < from => seen.start,
        _ => rows.first()?.0,
    };
    let offsets = first..rows.last()?.0 + 1;
    Some(OutboxPage { rows, seen: SeenRecords { outbox, offsets } })
}

/// Returns the records from a provisional offset on, for a group; none if there are none now.
pub(super) async fn read_from(logs: &Logs, log: &SharedLog, offset: u64) -> Vec<(u64, u64, Bytes)> {
    let Some((queue, _)) = find_outbox(logs, log) else { return Vec::new() };
    read(logs, log, &queue, offset).await.map(|(_, rows)| rows).unwrap_or_default()
}

/// Returns the outbox and its number, which also names a restored tail.
fn find_outbox(logs: &Logs, log: &SharedLog) -> Option<(Queue, u64)> {
    let node = logs.node()?;
    let has_tail = log.state.lock().provisional.tail.is_some();
    let queue = if has_tail { outbox::get_or_add(&node, &log.name()).ok() } else { outbox::find(&node, &log.name()) }?;
    let number = log.state.lock().provisional.number_of(&queue);
    Some((queue, number))
}

/// Reads the restored tail, or else a few requests, beginning with that of the record before `from`. Returns the first
/// offset that it has found, and the records from `from` on.
async fn read(logs: &Logs, log: &SharedLog, queue: &Queue, from: u64) -> Option<(u64, Vec<(u64, u64, Bytes)>)> {
    let before = from.saturating_sub(OUTBOX_OFFSETS_FROM + 1);
    let requests = queue.peek(Position(before >> PLACE_BITS), PROVISIONAL_REQUESTS).await?;
    let unix_ms = logs.clock.wall_time().unix_ms();
    let mut rows = Vec::new();
    for (position, envelope) in &requests {
        let records = Append::decode(envelope.payload()).unwrap_or_default().records;
        rows.extend((offset_of(*position)..).zip(records).map(|(offset, one)| (offset, unix_ms, one.record)));
    }
    let provisional = &mut log.state.lock().provisional;
    let mut tail = provisional.tail_from(from);
    if !tail.is_empty() {
        // A request that has failed at the head is in its tail, and has then gone to the outbox.
        let waiting: BTreeSet<Bytes> = rows.iter().map(|(.., record)| record::undated(record)).collect();
        tail.retain(|(.., record)| !waiting.contains(&record::undated(record)));
    }
    if !tail.is_empty() {
        return Some((PROVISIONAL_OFFSETS_FROM, tail));
    }
    rows.retain(|(offset, ..)| *offset >= from);
    if let Some((last, ..)) = rows.last().filter(|_| provisional.tail.is_some()) {
        provisional.repeated_below = provisional.repeated_below.max(last + 1);
    }
    Some((offset_of(requests.first()?.0), rows))
}

/// Returns the provisional offset of the first record of a request.
const fn offset_of(position: Position) -> u64 {
    OUTBOX_OFFSETS_FROM + (position.0 << PLACE_BITS)
}
