//! Provisional records: those in the outbox of this node, which its readers and groups get while the log is out of
//! reach (docs/decisions/0061).
//!
//! The log keeps its one order, and takes the records later. Each record then carries its place in the outbox, so that
//! readers and groups pass over what they have had. That knowledge is in memory. If it is lost, records come twice.
//!
//! The request that was under way when the outage began can be both in the outbox and in the tail of the log, where it
//! carries no place. This node recognises it by its numbers when the log commits it.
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
    query::{ProvisionalOnly, ProvisionalPlace},
    wire::{Append, Batch, Bytes, Mark, Message, Progress},
};

use super::{
    limits::PROVISIONAL_REQUESTS,
    logs::Logs,
    outbox, record,
    shared_log::{self, DealerInbox, SharedLog},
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
    unanswered: Option<UnansweredRequest>,
    /// Places of the records of the last unanswered request that the log has committed, by their offsets in the log.
    unmarked: BTreeMap<u64, ProvisionalPlace>,
}

/// Request that has gone to the outbox after the head had not answered it.
#[derive(Debug)]
struct UnansweredRequest {
    appender: u64,
    numbers: Range<u64>,
    outbox: Weak<SharedQueue>,
    position: Position,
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
    /// Progress of the last outdated dealer that had reached the outbox.
    pub(super) earlier: Option<Progress>,
    /// True if the group has passed over records of the log that it could not get.
    pub(super) has_overtaken: bool,
}

impl ProvisionalGroup {
    /// Returns true if the group has acknowledged the record at a provisional offset.
    fn has_done(&self, offset: u64) -> bool {
        let has_done = |progress: &Progress| offset < progress.next && progress.pending.binary_search(&offset).is_err();
        has_done(&self.progress) || self.earlier.as_ref().is_some_and(has_done)
    }

    /// Returns the furthest progress that has reached the provisional records, for the next dealer.
    pub(super) fn into_earlier(self) -> Option<Progress> {
        self.earlier.into_iter().chain([self.progress]).filter(|one| is_offset(one.next)).max_by_key(|one| one.next)
    }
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

    /// Returns true if the record of the log that has had this [place](Provisional::place_of) is one of these.
    pub(super) fn has(&self, place: &ProvisionalPlace) -> bool {
        place.outbox == self.outbox && self.offsets.contains(&place.offset)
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

    /// Records that a request is in the outbox, although the head may have taken it.
    pub(super) fn note_unanswered(&mut self, request: &Append, outbox: &Queue, position: Position) {
        let numbers = request.number..request.number + request.records.len() as u64;
        let outbox = Arc::downgrade(outbox.shared_queue());
        self.unanswered = Some(UnansweredRequest { appender: request.appender, numbers, outbox, position });
    }

    /// Finds the places of an unanswered request that the log has taken after all. That is possible only now, while
    /// the request is in the outbox: a later dealer passes over its offsets as if they were done.
    pub(super) fn handle_commit(&mut self, batch: &Batch) {
        let Some(request) = self.unanswered.take_if(|one| batch.is_request(one.appender, &one.numbers)) else { return };
        let Some((_, outbox)) = self.outbox.as_ref().filter(|(read, _)| read.ptr_eq(&request.outbox)) else { return };
        let offsets = (batch.first()..batch.end.offset).zip(offset_of(request.position)..);
        self.unmarked =
            offsets.filter_map(|(in_log, in_outbox)| Some((in_log, self.place(*outbox, in_outbox)?))).collect();
    }

    /// Forgets all offsets of the log, because the replica gets another history.
    pub(super) fn reset(&mut self) {
        self.unmarked.clear();
    }

    /// Returns the place that the record at an offset of the log has had in an outbox with provisional readers.
    pub(super) fn place_of(&self, offset: u64, encoded: &Bytes) -> Option<ProvisionalPlace> {
        let marked = ProvisionalOnly::decode(encoded.clone()).ok()?.provisional;
        marked.or_else(|| self.unmarked.get(&offset).cloned())
    }

    /// Returns the place of the record at a provisional offset; `None` if the record has to come again.
    fn place(&self, outbox: u64, offset: u64) -> Option<ProvisionalPlace> {
        let groups = self.groups.iter().filter(|(_, group)| group.has_done(offset));
        let done_by = groups.map(|(key, _)| key.clone()).collect();
        (offset >= self.repeated_below).then_some(ProvisionalPlace { outbox, offset, done_by })
    }

    /// Returns true if a record of the outbox need not be dealt to a group again.
    pub(super) fn is_done(&self, group: &str, offset: u64) -> bool {
        offset >= self.repeated_below.max(OUTBOX_OFFSETS_FROM)
            && self.groups.get(group).is_some_and(|group| group.has_done(offset))
    }

    /// Returns what a group that has begun during an outage has done with the records of the log itself.
    pub(super) fn progress_in_log(&self, group: &str) -> Option<Progress> {
        let ProvisionalGroup { base, progress, .. } = self.groups.get(group).filter(|group| !group.has_overtaken)?;
        let mut progress = Progress { next: progress.next.min(base.offset), horizon: base.offset, ..progress.clone() };
        progress.pending.retain(|offset| *offset < base.offset);
        progress.tried.retain(|tried| tried.offset < base.offset);
        Some(progress)
    }

    /// Returns the records of the restored tail, with their provisional offsets.
    fn tail_rows(&self) -> Vec<(u64, u64, Bytes)> {
        let rows = shared_log::rows(self.tail.iter().flat_map(|tail| &tail.batches));
        rows.zip(PROVISIONAL_OFFSETS_FROM..).map(|((_, unix_ms, record), offset)| (offset, unix_ms, record)).collect()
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
        for (offset, one) in (offset_of(position)..).zip(&mut request.records) {
            let Some(place) = self.place(outbox, offset) else { continue };
            let place = ProvisionalOnly { provisional: Some(place) };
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
    if from < OUTBOX_OFFSETS_FROM {
        let mut tail = tail_without_outbox(log, queue).await?;
        tail.retain(|(offset, ..)| *offset >= from);
        if !tail.is_empty() {
            return Some((PROVISIONAL_OFFSETS_FROM, tail));
        }
    }
    let before = from.saturating_sub(OUTBOX_OFFSETS_FROM + 1);
    let requests = queue.peek(Position(before >> PLACE_BITS), PROVISIONAL_REQUESTS).await?;
    let unix_ms = logs.clock.wall_time().unix_ms();
    let mut rows = Vec::new();
    for (position, envelope) in &requests {
        let records = Append::decode(envelope.payload()).unwrap_or_default().records;
        rows.extend((offset_of(*position)..).zip(records).map(|(offset, one)| (offset, unix_ms, one.record)));
    }
    let provisional = &mut log.state.lock().provisional;
    rows.retain(|(offset, ..)| *offset >= from);
    if let Some((last, ..)) = rows.last().filter(|_| provisional.tail.is_some()) {
        provisional.repeated_below = provisional.repeated_below.max(last + 1);
    }
    Some((offset_of(requests.first()?.0), rows))
}

/// Returns the records of the restored tail that do not wait in the outbox as well.
///
/// The head has in its tail the requests that it has taken and not answered. Those are among the oldest of the outbox.
async fn tail_without_outbox(log: &SharedLog, queue: &Queue) -> Option<Vec<(u64, u64, Bytes)>> {
    let mut tail = log.state.lock().provisional.tail_rows();
    let mut next = Position(0);
    for _ in 0..outbox::PREFETCH.div_ceil(PROVISIONAL_REQUESTS) {
        if tail.is_empty() {
            break;
        }
        let requests = queue.peek(next, PROVISIONAL_REQUESTS).await?;
        let Some((last, _)) = requests.last() else { break };
        next = Position(last.0 + 1);
        let records = requests.iter().flat_map(|(_, one)| Append::decode(one.payload()).unwrap_or_default().records);
        let waiting: BTreeSet<Bytes> = records.map(|one| record::undated(&one.record)).collect();
        tail.retain(|(.., record)| !waiting.contains(&record::undated(record)));
    }
    Some(tail)
}

/// Returns the provisional offset of the first record of a request.
const fn offset_of(position: Position) -> u64 {
    OUTBOX_OFFSETS_FROM + (position.0 << PLACE_BITS)
}
