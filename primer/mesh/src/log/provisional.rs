//! Provisional records: the records in this node's outbox, which its readers and groups receive while the log is
//! unreachable (docs/design/logs.md#provisional-records).
//!
//! The log keeps its single order and appends the records later. Each record then carries its former position in the
//! outbox, so that readers and groups can skip what they have already seen. They track that in memory only; if it is
//! lost, records are delivered twice.
//!
//! The request that was in flight when the outage began can be both in the outbox and in the log's tail, where it
//! carries no outbox position. This node recognizes it by its sequence numbers when the log commits it.
//!
//! A replica stores its watermark lazily, so after a restart its last records may have been acknowledged without being
//! known to be committed. These are also provisional, and come before the records in the outbox.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use primer_core::queue::Position;

use super::{
    encoded::{self, EncodedRecord},
    query::{ProvisionalOnly, ProvisionalPlace},
    replica::LogReplica,
    wire::{AppendRequest, Bytes, GroupProgress, LogBatch, LogMark, Message as _},
};

/// The lowest provisional offset. No log ever reaches it.
pub const PROVISIONAL_OFFSETS_FROM: u64 = 1 << 62;

/// The lowest provisional offset for records in the outbox. Lower ones belong to the restored tail.
const OUTBOX_OFFSETS_FROM: u64 = PROVISIONAL_OFFSETS_FROM + (1 << 32);

/// Number of bits in a provisional offset that hold a record's index within its request. No request has enough records
/// to overflow them.
const PLACE_BITS: u32 = 16;

/// Identifies an outbox within a process. Never reused.
pub type OutboxKey = u64;

/// The provisional records that a reader has already seen. `Log::resume_after` skips them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenRecords {
    outbox: u64,
    offsets: Range<u64>,
}

/// State of one log's provisional readers and groups.
#[derive(Debug, Default)]
pub struct ProvisionalState {
    /// The key and random ID of the outbox that has been read. A later queue with the same name reuses its positions.
    outbox: Option<(OutboxKey, u64)>,
    pub(super) groups: BTreeMap<String, ProvisionalGroup>,
    tail: Option<RestoredTail>,
    /// End of the records that were read after a restored tail. The log will deliver that tail again, so these records
    /// must be repeated after it, or a reader would end on an older record.
    repeated_below: u64,
    unanswered: Option<UnansweredRequest>,
    /// Outbox positions of the records in the last unanswered request that the log committed, keyed by log offset.
    unmarked: BTreeMap<u64, ProvisionalPlace>,
}

/// A request that was put in the outbox because the head did not answer it.
#[derive(Debug)]
struct UnansweredRequest {
    appender: u64,
    numbers: Range<u64>,
    outbox: OutboxKey,
    position: Position,
}

/// Uncommitted batches found at startup, kept until the log commits or discards them.
#[derive(Debug)]
struct RestoredTail {
    committed: LogMark,
    batches: Vec<LogBatch>,
}

/// A group that this node dispatches while the log is unreachable.
#[derive(Debug)]
pub(super) struct ProvisionalGroup {
    /// The end of the log when the dispatcher started. The dispatcher is outdated once the log advances.
    pub(super) base: LogMark,
    pub(super) progress: GroupProgress,
    /// Progress of the last outdated dispatcher that had reached the outbox.
    pub(super) earlier: Option<GroupProgress>,
    /// True if the group skipped log records that were unavailable.
    pub(super) has_overtaken: bool,
}

impl ProvisionalGroup {
    /// Returns true if the group has acknowledged the record at a provisional offset.
    fn has_acknowledged(&self, offset: u64) -> bool {
        let has_done =
            |progress: &GroupProgress| offset < progress.next && progress.pending.binary_search(&offset).is_err();
        has_done(&self.progress) || self.earlier.as_ref().is_some_and(has_done)
    }

    /// Returns the furthest progress that reached the provisional records, for use by the next dispatcher.
    pub(super) fn into_earlier(self) -> Option<GroupProgress> {
        self.earlier
            .into_iter()
            .chain([self.progress])
            .filter(|progress| is_offset(progress.next))
            .max_by_key(|progress| progress.next)
    }
}

/// The result of one read from the outbox.
#[derive(Debug)]
pub struct OutboxRows {
    /// The first offset that the read found, which may precede the requested ones.
    pub oldest: u64,
    /// The requested records, with their provisional offsets.
    pub rows: Vec<EncodedRecord>,
}

impl OutboxRows {
    /// Builds a page for a reader of the outbox with the ID `outbox`, or returns `None` if there are no records.
    #[must_use]
    pub fn into_page(self, outbox: u64, seen: Option<&SeenRecords>) -> Option<OutboxPage> {
        // If the last seen record is no longer in the outbox, later ones may have left it unseen, and must not be
        // marked as seen.
        let first = match seen.filter(|seen| seen.outbox == outbox) {
            Some(seen) if self.oldest < seen.offsets.end => seen.offsets.start,
            _ => self.rows.first()?.0,
        };
        let offsets = first..self.rows.last()?.0 + 1;
        Some(OutboxPage { rows: self.rows, seen: SeenRecords { outbox, offsets } })
    }
}

/// A page of outbox records for a reader.
#[derive(Debug)]
pub struct OutboxPage {
    /// The provisional offset, timestamp and bytes of each record. Never empty.
    pub rows: Vec<EncodedRecord>,
    /// Everything the reader has seen, including this page.
    pub seen: SeenRecords,
}

impl SeenRecords {
    /// Returns a set that covers the restored tail and all requests before `end` in the outbox with the ID `outbox`.
    #[must_use]
    pub const fn all_before(outbox: u64, end: Position) -> Self {
        Self { outbox, offsets: PROVISIONAL_OFFSETS_FROM..offset_of(end) }
    }

    /// Returns the subset of records before a provisional offset.
    #[must_use]
    pub fn before(&self, offset: u64) -> Self {
        Self { outbox: self.outbox, offsets: self.offsets.start..self.offsets.end.min(offset) }
    }

    /// Returns a token that identifies these records in a command.
    #[must_use]
    pub fn to_token(&self) -> String {
        format!("{:x}-{:x}-{:x}", self.outbox, self.offsets.start, self.offsets.end)
    }

    /// Parses a token, or returns `None` if it is malformed.
    #[must_use]
    pub fn from_token(token: &str) -> Option<Self> {
        let numbers: Option<Vec<u64>> = token.split('-').map(|text| u64::from_str_radix(text, 16).ok()).collect();
        let [outbox, first, end] = numbers?.try_into().ok()?;
        Some(Self { outbox, offsets: first..end })
    }

    /// Returns true if the log record with this former [outbox position](ProvisionalState::place_of) has been seen.
    #[must_use]
    pub fn has(&self, place: &ProvisionalPlace) -> bool {
        place.outbox == self.outbox && self.offsets.contains(&place.offset)
    }
}

impl ProvisionalState {
    pub(super) fn restore_tail(&mut self, committed: LogMark, batches: Vec<LogBatch>) {
        let has_records = batches.iter().any(|batch| !batch.records.is_empty());
        self.tail = has_records.then_some(RestoredTail { committed, batches });
    }

    /// Forgets the restored tail once the replica has committed or discarded it.
    pub(super) fn follow(&mut self, replica: &LogReplica) {
        self.tail.take_if(|tail| tail.committed != replica.committed() || tail.committed == replica.end());
    }

    /// Records that a request is in the outbox even though the head may have accepted it.
    pub fn record_unanswered(&mut self, request: &AppendRequest, outbox: OutboxKey, position: Position) {
        let numbers = request.number..request.number + request.records.len() as u64;
        self.unanswered = Some(UnansweredRequest { appender: request.appender, numbers, outbox, position });
    }

    /// Works out the outbox positions of an unanswered request that the log accepted after all. This is only possible
    /// now, while the request is still in the outbox, because a later dispatcher skips its offsets as if they were
    /// done.
    pub(super) fn handle_commit(&mut self, batch: &LogBatch) {
        let Some(request) =
            self.unanswered.take_if(|unanswered| batch.is_request(unanswered.appender, &unanswered.numbers))
        else {
            return;
        };
        let Some((_, outbox)) = self.outbox.as_ref().filter(|(read, _)| *read == request.outbox) else { return };
        let offsets = (batch.first()..batch.end.offset).zip(offset_of(request.position)..);
        self.unmarked =
            offsets.filter_map(|(in_log, in_outbox)| Some((in_log, self.place(*outbox, in_outbox)?))).collect();
    }

    /// Forgets all log offsets, because the replica is switching to a different history.
    pub(super) fn reset(&mut self) {
        self.unmarked.clear();
    }

    /// Returns the position that the log record at `offset` had in an outbox with provisional readers.
    #[must_use]
    pub fn place_of(&self, offset: u64, encoded: &Bytes) -> Option<ProvisionalPlace> {
        let marked = ProvisionalOnly::decode(encoded.clone()).ok()?.provisional;
        marked.or_else(|| self.unmarked.get(&offset).cloned())
    }

    /// Returns the outbox position of the record at a provisional offset, or `None` if the record must be delivered
    /// again.
    fn place(&self, outbox: u64, offset: u64) -> Option<ProvisionalPlace> {
        let groups = self.groups.iter().filter(|(_, group)| group.has_acknowledged(offset));
        let done_by = groups.map(|(key, _)| key.clone()).collect();
        (offset >= self.repeated_below).then_some(ProvisionalPlace { outbox, offset, done_by })
    }

    /// Returns true if an outbox record does not need to be dispatched to the group again.
    pub(super) fn is_done(&self, group: &str, offset: u64) -> bool {
        offset >= self.repeated_below.max(OUTBOX_OFFSETS_FROM)
            && self.groups.get(group).is_some_and(|group| group.has_acknowledged(offset))
    }

    /// Returns the progress that a group started during an outage has made on the records in the log itself.
    #[must_use]
    pub fn progress_in_log(&self, group: &str) -> Option<GroupProgress> {
        let ProvisionalGroup { base, progress, .. } = self.groups.get(group).filter(|group| !group.has_overtaken)?;
        let mut progress =
            GroupProgress { next: progress.next.min(base.offset), horizon: base.offset, ..progress.clone() };
        progress.pending.retain(|offset| *offset < base.offset);
        progress.tried.retain(|tried| tried.offset < base.offset);
        Some(progress)
    }

    /// Returns the records of the restored tail, with their provisional offsets.
    #[must_use]
    pub fn tail_rows(&self) -> Vec<EncodedRecord> {
        let rows = encoded::rows(self.tail.iter().flat_map(|tail| &tail.batches));
        rows.zip(PROVISIONAL_OFFSETS_FROM..).map(|((_, unix_ms, record), offset)| (offset, unix_ms, record)).collect()
    }

    /// Returns true if a tail was found at startup and the log has not committed or discarded it yet.
    #[must_use]
    pub const fn has_tail(&self) -> bool {
        self.tail.is_some()
    }

    /// Returns true if this node is dispatching the group provisionally or has done so before.
    #[must_use]
    pub fn has_group(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    /// Returns an outbox's ID, using `random` to generate one for a new outbox. Group progress from an earlier outbox
    /// is meaningless in a new one.
    pub fn number_of(&mut self, key: OutboxKey, random: impl FnOnce() -> u64) -> u64 {
        if let Some(number) = self.known_outbox_number(key) {
            return number;
        }
        self.repeated_below = 0;
        let number = random();
        if self.outbox.replace((key, number)).is_some() {
            self.groups.clear();
        }
        number
    }

    /// Returns the records in the given outbox requests, starting at offset `from` and timestamped with `unix_ms`.
    pub fn handle_read(
        &mut self,
        unix_ms: u64,
        requests: Vec<(Position, AppendRequest)>,
        from: u64,
    ) -> Option<OutboxRows> {
        let oldest = offset_of(requests.first()?.0);
        let mut rows = Vec::new();
        for (position, request) in requests {
            let numbered = (offset_of(position)..).zip(request.records).filter(|(offset, _)| *offset >= from);
            rows.extend(numbered.map(|(offset, submission)| (offset, unix_ms, submission.record)));
        }
        if let Some((last, ..)) = rows.last().filter(|_| self.has_tail()) {
            self.repeated_below = self.repeated_below.max(last + 1);
        }
        Some(OutboxRows { oldest, rows })
    }

    fn known_outbox_number(&self, key: OutboxKey) -> Option<u64> {
        self.outbox.filter(|(known, _)| *known == key).map(|(_, number)| number)
    }

    /// Tags the records of the request at `position` with their outbox positions, if anyone has read the outbox. The
    /// added bytes are deducted from `bytes_left`. Records whose tags don't fit are left untagged and are delivered
    /// twice.
    pub fn mark(&self, key: OutboxKey, position: Position, request: &mut AppendRequest, bytes_left: &mut usize) {
        let Some(outbox) = self.known_outbox_number(key) else { return };
        for (offset, submission) in (offset_of(position)..).zip(&mut request.records) {
            let Some(place) = self.place(outbox, offset) else { continue };
            let place = ProvisionalOnly { provisional: Some(place) };
            let Some(left) = bytes_left.checked_sub(place.encoded_len()) else { return };
            *bytes_left = left;
            // Concatenated protobuf messages decode as a single message.
            submission.record = [&*submission.record, &place.encode_to_vec()].concat().into();
        }
    }
}

/// Returns true for a provisional offset.
#[must_use]
pub const fn is_offset(offset: u64) -> bool {
    offset >= PROVISIONAL_OFFSETS_FROM
}

/// Returns the offset at which a reader resumes in the outbox with the ID `outbox`.
#[must_use]
pub fn next_offset(outbox: u64, seen: Option<&SeenRecords>) -> u64 {
    seen.filter(|seen| seen.outbox == outbox).map_or(PROVISIONAL_OFFSETS_FROM, |seen| seen.offsets.end)
}

/// Returns true if a provisional offset is in the restored tail's range or below it.
#[must_use]
pub const fn is_before_outbox(offset: u64) -> bool {
    offset < OUTBOX_OFFSETS_FROM
}

/// Returns the request at which a read starts. This is the one containing the record before `from`, which reveals
/// whether any records are missing.
#[must_use]
pub const fn first_request(from: u64) -> Position {
    Position(from.saturating_sub(OUTBOX_OFFSETS_FROM + 1) >> PLACE_BITS)
}

/// Removes the records from a restored tail that are also queued in the given outbox requests.
pub fn remove_waiting(tail: &mut Vec<EncodedRecord>, requests: &[(Position, AppendRequest)]) {
    let records = requests.iter().flat_map(|(_, request)| &request.records);
    let waiting: BTreeSet<Bytes> =
        records.map(|submission| encoded::without_publish_time(&submission.record)).collect();
    tail.retain(|(.., record)| !waiting.contains(&encoded::without_publish_time(record)));
}

/// Returns the provisional offset of a request's first record.
const fn offset_of(position: Position) -> u64 {
    OUTBOX_OFFSETS_FROM + (position.0 << PLACE_BITS)
}
