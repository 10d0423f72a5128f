//! Reports all messages that the owner's queues hold, oldest first, and counts them in the ledger.
//!
//! Each table or summary is read by its own cursor. Their rows are merged by sequence number, so records that cleaning
//! has moved are reported in their original order.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{ControlFlow, Range},
};

use primer_sets::RunLane;

use super::{OpenError, RecoveryReport};
use crate::{
    files::{
        journal::RowMap,
        queue_index::IndexBuilder,
        run::{MessageRun, ScanItem},
        segment::{RecordTable, Segment, SegmentError},
        summary::{SummaryHeader, SummaryItem},
    },
    format::{
        block::RowSizes,
        change::QueueId,
        message::{RecordAssembler, StoredRecord},
        record::{RowKind, RowSeal, VerifiedRow},
    },
    limits::CURSOR_BYTES,
    state::{
        StoreState,
        ledger::{Ledger, Positions},
    },
};

/// A position in a segment table, a summary, or the journal's rows.
#[derive(Debug)]
pub(crate) struct ScanCursor {
    pub(crate) number: u64,
    /// `None` for a summary.
    part: Option<RecordTable>,
    /// Summary entries that have not been visited yet.
    entries: VecDeque<SummaryItem>,
    /// Sequence numbers and lengths of the rows that have been read but not visited yet.
    rows: VecDeque<(u64, usize)>,
    /// The bytes of those rows, starting at `shown_bytes`.
    bytes: Vec<u8>,
    shown_bytes: usize,
    /// Sequence numbers that have yet to be read from the file.
    unread: Range<u64>,
    /// Total size of the rows read from the file.
    pub(crate) weight: RowSizes,
}

/// The files that cursors read from.
pub(crate) trait CursorSource {
    /// Makes a cursor [read](ScanCursor::read) its next rows.
    fn fill(&self, cursor: &mut ScanCursor) -> Result<(), OpenError>;

    /// Called when no cursor needs a segment anymore.
    fn release(&self, _number: u64) {}
}

impl ScanCursor {
    /// Returns cursors for all segments and for the journal's rows, which start at `end`.
    ///
    /// A segment's stream ends at the next segment's base. Any later rows belong to a failed commit, whose valid part
    /// is in the next segment.
    pub(crate) fn all(ledger: &Ledger, summaries: &BTreeMap<u64, SummaryHeader>, tail: &RowMap, end: u64) -> Vec<Self> {
        let mut cursors = Vec::new();
        for number in ledger.segments() {
            if let Some(head) = summaries.get(&number) {
                cursors.push(Self::new(number, None, head.first_sequence()..u64::MAX));
                continue;
            }
            let range = ledger.range(number);
            cursors.push(Self::new(number, Some(RecordTable::Kept), 0..end));
            cursors.push(Self::new(number, Some(RecordTable::Stream), range.start..range.end.min(end)));
        }
        let mut journal = Self::new(ledger.segments().last().unwrap_or(0), Some(RecordTable::Stream), end..end);
        tail.iter().for_each(|(sequence, row)| journal.push(*sequence, row));
        cursors.push(journal);
        cursors
    }

    fn new(number: u64, part: Option<RecordTable>, unread: Range<u64>) -> Self {
        let entries = VecDeque::new();
        let rows = VecDeque::new();
        Self { number, part, entries, rows, bytes: Vec::new(), shown_bytes: 0, unread, weight: RowSizes::default() }
    }

    pub(crate) const fn is_summary_cursor(&self) -> bool {
        self.part.is_none()
    }

    /// Loads all of the summary's entries.
    pub(crate) fn take_entries(&mut self, entries: Vec<SummaryItem>) {
        self.entries = entries.into();
        self.unread = 0..0;
    }

    /// Reads the next rows in one short transaction. On error, the cursor doesn't move.
    pub(crate) fn read(&mut self, segment: &Segment) -> Result<(), SegmentError> {
        let part = self.part.expect("the cursor is in a table");
        self.bytes.clear();
        self.shown_bytes = 0;
        let unread = self.unread.clone();
        let scanned = segment.scan(part, unread.clone(), |sequence, row| {
            if self.bytes.len() >= CURSOR_BYTES {
                return ControlFlow::Break(());
            }
            self.push(sequence, row);
            ControlFlow::Continue(())
        });
        let scanned = scanned.inspect_err(|_| self.rows.clear())?;
        self.unread.start = scanned.next.unwrap_or(unread.end);
        self.weight += scanned.weight;
        Ok(())
    }

    fn push(&mut self, sequence: u64, row: &[u8]) {
        self.rows.push_back((sequence, row.len()));
        self.bytes.extend_from_slice(row);
    }

    fn pop(&mut self) -> Option<(u64, &[u8])> {
        let (sequence, len) = self.rows.pop_front()?;
        self.shown_bytes += len;
        Some((sequence, &self.bytes[self.shown_bytes - len..self.shown_bytes]))
    }

    /// Returns a lower bound for the next row's sequence number, or `None` at the end.
    fn next(&self) -> Option<u64> {
        let first_in_rows = self.rows.front().map(|(sequence, _)| *sequence);
        first_in_rows.or(self.entries.front().map(SummaryItem::sequence)).or(self.unread.clone().next())
    }
}

/// Visits all messages in a store.
pub(crate) struct MessageVisitor<'s> {
    state: &'s StoreState,
    /// `None` for an image, which is read-only.
    ledger: Option<&'s mut Ledger>,
    /// The segment whose records are being indexed, and its index.
    pub(crate) index: Option<(u64, &'s mut IndexBuilder)>,
    report: &'s mut RecoveryReport,
    visit: &'s mut dyn FnMut(&StoreState, ScanItem<'_>),
    /// Corrupt row counts, by segment.
    damaged: BTreeMap<u64, u64>,
    assembler: RecordAssembler,
    /// The segment in which the current record starts.
    home: u64,
    /// Positions already reported as part of a run.
    in_runs: Positions,
    /// Buffer for the destinations that hold a record.
    held: Vec<(QueueId, u64)>,
}

impl<'s> MessageVisitor<'s> {
    pub(crate) fn new(
        state: &'s StoreState,
        ledger: Option<&'s mut Ledger>,
        report: &'s mut RecoveryReport,
        visit: &'s mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Self {
        let assembler = RecordAssembler::default();
        let in_runs = Positions::new();
        Self {
            state,
            ledger,
            index: None,
            report,
            visit,
            damaged: BTreeMap::new(),
            assembler,
            home: 0,
            in_runs,
            held: Vec::new(),
        }
    }

    /// Visits all messages in commit order. Returns the corrupt row counts by segment.
    pub(crate) fn all(
        mut self,
        cursors: &mut [ScanCursor],
        files: &dyn CursorSource,
        seal: RowSeal,
    ) -> Result<BTreeMap<u64, u64>, OpenError> {
        // If there are two copies of a moved record, the later cursor's wins, because its segment is newer.
        let turn = |index: usize, cursor: &ScanCursor| Some((cursor.next()?, Reverse(index)));
        let mut turns: BTreeSet<_> = (0..).zip(&*cursors).filter_map(|(index, cursor)| turn(index, cursor)).collect();
        let mut last = None;
        while let Some((_, Reverse(index))) = turns.pop_first() {
            let cursor = &mut cursors[index];
            let number = cursor.number;
            let next_turn = turns.first().copied();
            while turn(index, cursor).is_some_and(|own| next_turn.is_none_or(|next| own < next)) {
                if let Some(entry) = cursor.entries.pop_front() {
                    match entry {
                        SummaryItem::Run(run) => self.run(number, &run),
                        SummaryItem::MessageIds(queue, lane) => self.message_ids(queue, &lane),
                        SummaryItem::Record(record) if Some(record.sequence) <= last => {}
                        SummaryItem::Record(record) => {
                            self.record(number, &record);
                            last = Some(record.sequence + u64::from(record.rows) - 1);
                        }
                    }
                    continue;
                }
                match cursor.pop() {
                    None => files.fill(cursor)?,
                    Some((sequence, _)) if Some(sequence) <= last => {}
                    Some((sequence, bytes)) => match seal.read(bytes, sequence) {
                        Some(row) => {
                            self.take(number, &row);
                            last = Some(sequence);
                        }
                        None => *self.damaged.entry(number).or_default() += 1,
                    },
                }
            }
            if let Some(turn) = turn(index, cursor) {
                turns.insert(turn);
                continue;
            }
            cursor.bytes = Vec::new();
            cursor.entries = VecDeque::new();
            if cursors.iter().all(|other| other.number != number || other.unread.is_empty()) {
                files.release(number);
            }
        }
        self.report.damaged += self.damaged.values().sum::<u64>();
        Ok(self.damaged)
    }

    /// Processes the next intact row. A multi-row record is visited after its last chunk.
    fn take(&mut self, number: u64, row: &VerifiedRow<'_>) {
        if row.kind != RowKind::Chunk {
            self.home = number;
        }
        if let Some(record) = self.assembler.take(row) {
            self.record(self.home, &record);
        }
    }

    /// Visits a complete record and counts it in the ledger.
    fn record(&mut self, number: u64, record: &StoredRecord<'_>) {
        self.held.clear();
        let is_valid = record.each_destination(|stored| {
            // While a segment is being cleaned, a record exists in two segments.
            let was_in_run = self.in_runs.get(&stored.queue).is_some_and(|shown| shown.contains(stored.position));
            if self.state.holds(stored.queue, stored.position) && !was_in_run {
                self.held.push((stored.queue, stored.position));
                (self.visit)(self.state, ScanItem::Message(stored));
            }
        });
        if !is_valid {
            *self.damaged.entry(number).or_default() += 1;
        }
        self.report.messages += u64::from(!self.held.is_empty());
        if let Some((_, index)) = self.index.as_mut().filter(|(indexed, _)| *indexed == number) {
            index.add(record.sequence, record.len().into(), &self.held);
        }
        if let Some(ledger) = &mut self.ledger {
            // If there are two records for one position, the owner uses the first.
            self.held.retain(|(queue, position)| !ledger.has(*queue, *position));
            ledger.write(number, record.sequence, record.len(), &self.held);
        }
    }

    /// Visits the messages in a run that are still held and haven't been visited yet, and counts them in the ledger.
    fn run(&mut self, number: u64, run: &MessageRun) {
        let Some((ledger, queue)) = self.ledger.as_mut().zip(self.state.queue(run.queue)) else { return };
        let positions = ledger.untracked_positions(run.queue, queue.live_positions(&run.positions));
        if positions.is_empty() {
            return;
        }
        let part = run.part(positions);
        (self.visit)(self.state, ScanItem::Run(&part));
        self.in_runs.entry(run.queue).or_default().insert_bitmap(0, &part.positions);
        ledger.write_all(number, part.sequence, run.queue, part.positions, part.len.into());
    }

    /// Reports the IDs of the messages that are still held.
    fn message_ids(&mut self, id: QueueId, lane: &RunLane<(u64, u64)>) {
        let Some(queue) = self.state.queue(id) else { return };
        if let Some(held) = lane.with_keys(&queue.live_positions(lane.keys())) {
            (self.visit)(self.state, ScanItem::MessageIds(id, &held));
        }
    }
}
