//! Provisional records: those in the outbox of this node, which its readers and groups get while the log is out of
//! reach (docs/design/logs.md#provisional-records).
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
};

use primer_core::queue::Position;

use super::{
    encoded::{self, Row},
    query::{ProvisionalOnly, ProvisionalPlace},
    replica::LogReplica,
    wire::{Append, Batch, Bytes, Mark, Message as _, Progress},
};

/// Lowest provisional offset. No log gets that far.
pub const PROVISIONAL_OFFSETS_FROM: u64 = 1 << 62;

/// Lowest provisional offset of a record in the outbox. The lower ones are those of the restored tail.
const OUTBOX_OFFSETS_FROM: u64 = PROVISIONAL_OFFSETS_FROM + (1 << 32);

/// Bits of a provisional offset for the place of a record in its request. A request has fewer records.
const PLACE_BITS: u32 = 16;

/// Identifier of an outbox within a process; never reused.
pub type OutboxKey = u64;

/// Provisional records that a reader has had. `Log::resume_after` passes over them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenRecords {
    outbox: u64,
    offsets: Range<u64>,
}

/// State of the provisional readers and groups of one log.
#[derive(Debug, Default)]
pub struct Provisional {
    /// Key and random number of the outbox that has been read. A later queue of the same name uses its positions again.
    outbox: Option<(OutboxKey, u64)>,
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
    outbox: OutboxKey,
    position: Position,
}

/// Uncommitted batches that the start has found, until the log decides about them.
#[derive(Debug)]
struct RestoredTail {
    committed: Mark,
    batches: Vec<Batch>,
}

/// Group that this node dispatches while the log is out of reach.
#[derive(Debug)]
pub(super) struct ProvisionalGroup {
    /// End of the log at which the dispatcher has begun. It is outdated once the log has gone on.
    pub(super) base: Mark,
    pub(super) progress: Progress,
    /// Progress of the last outdated dispatcher that had reached the outbox.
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

    /// Returns the furthest progress that has reached the provisional records, for the next dispatcher.
    pub(super) fn into_earlier(self) -> Option<Progress> {
        self.earlier.into_iter().chain([self.progress]).filter(|one| is_offset(one.next)).max_by_key(|one| one.next)
    }
}

/// Result of one read.
#[derive(Debug)]
pub struct OutboxRows {
    /// First offset that the read has found, also before the wanted ones.
    pub oldest: u64,
    /// Wanted records, with their provisional offsets.
    pub rows: Vec<Row>,
}

impl OutboxRows {
    /// Returns the page for a reader of the outbox with the number `outbox`; `None` without records.
    #[must_use]
    pub fn into_page(self, outbox: u64, seen: Option<&SeenRecords>) -> Option<OutboxPage> {
        // If the outbox has lost the last seen record, later ones may have left it unseen. They must not count as seen.
        let first = match seen.filter(|seen| seen.outbox == outbox) {
            Some(seen) if self.oldest < seen.offsets.end => seen.offsets.start,
            _ => self.rows.first()?.0,
        };
        let offsets = first..self.rows.last()?.0 + 1;
        Some(OutboxPage { rows: self.rows, seen: SeenRecords { outbox, offsets } })
    }
}

/// Records of the outbox for a reader.
#[derive(Debug)]
pub struct OutboxPage {
    /// Provisional offset, time and bytes of each record; not empty.
    pub rows: Vec<Row>,
    /// All that the reader has had after this page.
    pub seen: SeenRecords,
}

impl SeenRecords {
    /// Returns the restored tail, and all requests before `end` in the outbox with the number `outbox`.
    #[must_use]
    pub const fn all_before(outbox: u64, end: Position) -> Self {
        Self { outbox, offsets: PROVISIONAL_OFFSETS_FROM..offset_of(end) }
    }

    /// Returns the records before a provisional offset.
    #[must_use]
    pub fn before(&self, offset: u64) -> Self {
        Self { outbox: self.outbox, offsets: self.offsets.start..self.offsets.end.min(offset) }
    }

    /// Returns the text by which a command names these records.
    #[must_use]
    pub fn to_token(&self) -> String {
        format!("{:x}-{:x}-{:x}", self.outbox, self.offsets.start, self.offsets.end)
    }

    /// Reads such a text. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_token(token: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = token.split('-').map(|text| u64::from_str_radix(text, 16).ok()).collect();
        let [outbox, first, end] = numbers?.try_into().ok()?;
        Some(Self { outbox, offsets: first..end })
    }

    /// Returns true if the record of the log that has had this [place](Provisional::place_of) is one of these.
    #[must_use]
    pub fn has(&self, place: &ProvisionalPlace) -> bool {
        place.outbox == self.outbox && self.offsets.contains(&place.offset)
    }
}

impl Provisional {
    pub(super) fn restore_tail(&mut self, committed: Mark, batches: Vec<Batch>) {
        let has_records = batches.iter().any(|batch| !batch.records.is_empty());
        self.tail = has_records.then_some(RestoredTail { committed, batches });
    }

    /// Forgets the restored tail once the replica has committed or discarded it.
    pub(super) fn follow(&mut self, replica: &LogReplica) {
        self.tail.take_if(|tail| tail.committed != replica.committed() || tail.committed == replica.end());
    }

    /// Records that a request is in the outbox, although the head may have taken it.
    pub fn note_unanswered(&mut self, request: &Append, outbox: OutboxKey, position: Position) {
        let numbers = request.number..request.number + request.records.len() as u64;
        self.unanswered = Some(UnansweredRequest { appender: request.appender, numbers, outbox, position });
    }

    /// Finds the places of an unanswered request that the log has taken after all. That is possible only now, while
    /// the request is in the outbox: a later dispatcher passes over its offsets as if they were done.
    pub(super) fn handle_commit(&mut self, batch: &Batch) {
        let Some(request) = self.unanswered.take_if(|one| batch.is_request(one.appender, &one.numbers)) else { return };
        let Some((_, outbox)) = self.outbox.as_ref().filter(|(read, _)| *read == request.outbox) else { return };
        let offsets = (batch.first()..batch.end.offset).zip(offset_of(request.position)..);
        self.unmarked =
            offsets.filter_map(|(in_log, in_outbox)| Some((in_log, self.place(*outbox, in_outbox)?))).collect();
    }

    /// Forgets all offsets of the log, because the replica gets another history.
    pub(super) fn reset(&mut self) {
        self.unmarked.clear();
    }

    /// Returns the place that the record at an offset of the log has had in an outbox with provisional readers.
    #[must_use]
    pub fn place_of(&self, offset: u64, encoded: &Bytes) -> Option<ProvisionalPlace> {
        let marked = ProvisionalOnly::decode(encoded.clone()).ok()?.provisional;
        marked.or_else(|| self.unmarked.get(&offset).cloned())
    }

    /// Returns the place of the record at a provisional offset; `None` if the record has to come again.
    fn place(&self, outbox: u64, offset: u64) -> Option<ProvisionalPlace> {
        let groups = self.groups.iter().filter(|(_, group)| group.has_done(offset));
        let done_by = groups.map(|(key, _)| key.clone()).collect();
        (offset >= self.repeated_below).then_some(ProvisionalPlace { outbox, offset, done_by })
    }

    /// Returns true if a record of the outbox need not be dispatched to a group again.
    pub(super) fn is_done(&self, group: &str, offset: u64) -> bool {
        offset >= self.repeated_below.max(OUTBOX_OFFSETS_FROM)
            && self.groups.get(group).is_some_and(|group| group.has_done(offset))
    }

    /// Returns what a group that has begun during an outage has done with the records of the log itself.
    #[must_use]
    pub fn progress_in_log(&self, group: &str) -> Option<Progress> {
        let ProvisionalGroup { base, progress, .. } = self.groups.get(group).filter(|group| !group.has_overtaken)?;
        let mut progress = Progress { next: progress.next.min(base.offset), horizon: base.offset, ..progress.clone() };
        progress.pending.retain(|offset| *offset < base.offset);
        progress.tried.retain(|tried| tried.offset < base.offset);
        Some(progress)
    }

    /// Returns the records of the restored tail, with their provisional offsets.
    #[must_use]
    pub fn tail_rows(&self) -> Vec<Row> {
        let rows = encoded::rows(self.tail.iter().flat_map(|tail| &tail.batches));
        rows.zip(PROVISIONAL_OFFSETS_FROM..).map(|((_, unix_ms, record), offset)| (offset, unix_ms, record)).collect()
    }

    /// Returns true if the start has found a tail about which the log has not decided yet.
    #[must_use]
    pub const fn has_tail(&self) -> bool {
        self.tail.is_some()
    }

    /// Returns true if the node dispatches a group provisionally, or has done so.
    #[must_use]
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Returns the number of an outbox, which is `random` for a new one. The progress of groups in an earlier outbox
    /// means nothing in this one.
    pub fn number_of(&mut self, key: OutboxKey, random: impl FnOnce() -> u64) -> u64 {
        if let Some(number) = self.known_number_of(key) {
            return number;
        }
        self.repeated_below = 0;
        let number = random();
        if self.outbox.replace((key, number)).is_some() {
            self.groups.clear();
        }
        number
    }

    /// Returns the records of some requests of the outbox from the offset `from` on, with `unix_ms` as their time.
    pub fn handle_read(&mut self, unix_ms: u64, requests: Vec<(Position, Append)>, from: u64) -> Option<OutboxRows> {
        let oldest = offset_of(requests.first()?.0);
        let mut rows = Vec::new();
        for (position, request) in requests {
            let numbered = (offset_of(position)..).zip(request.records).filter(|(offset, _)| *offset >= from);
            rows.extend(numbered.map(|(offset, one)| (offset, unix_ms, one.record)));
        }
        if let Some((last, ..)) = rows.last().filter(|_| self.has_tail()) {
            self.repeated_below = self.repeated_below.max(last + 1);
        }
        Some(OutboxRows { oldest, rows })
    }

    fn known_number_of(&self, key: OutboxKey) -> Option<u64> {
        self.outbox.filter(|(known, _)| *known == key).map(|(_, number)| number)
    }

    /// Adds their places to the records of the request at a position of the outbox, if anybody has read the outbox.
    /// Takes the bytes from `room`. Records without room get no place, and come twice.
    pub fn mark(&self, key: OutboxKey, position: Position, request: &mut Append, room: &mut usize) {
        let Some(outbox) = self.known_number_of(key) else { return };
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

/// Returns true for a provisional offset.
#[must_use]
pub const fn is_offset(offset: u64) -> bool {
    offset >= PROVISIONAL_OFFSETS_FROM
}

/// Returns the offset at which a reader goes on in the outbox with the number `outbox`.
#[must_use]
pub fn next_offset(outbox: u64, seen: Option<&SeenRecords>) -> u64 {
    seen.filter(|seen| seen.outbox == outbox).map_or(PROVISIONAL_OFFSETS_FROM, |seen| seen.offsets.end)
}

/// Returns true if a provisional offset is that of a restored tail, or lower.
#[must_use]
pub const fn is_before_outbox(offset: u64) -> bool {
    offset < OUTBOX_OFFSETS_FROM
}

/// Returns the request at which a read begins: that of the record before `from`, which shows whether any are missing.
#[must_use]
pub const fn first_request(from: u64) -> Position {
    Position(from.saturating_sub(OUTBOX_OFFSETS_FROM + 1) >> PLACE_BITS)
}

/// Removes the records from a restored tail that also wait in these requests of the outbox.
pub fn remove_waiting(tail: &mut Vec<Row>, requests: &[(Position, Append)]) {
    let records = requests.iter().flat_map(|(_, request)| &request.records);
    let waiting: BTreeSet<Bytes> = records.map(|one| encoded::undated(&one.record)).collect();
    tail.retain(|(.., record)| !waiting.contains(&encoded::undated(record)));
}

/// Returns the provisional offset of the first record of a request.
const fn offset_of(position: Position) -> u64 {
    OUTBOX_OFFSETS_FROM + (position.0 << PLACE_BITS)
}
