//! Shows the owner all messages that its queues hold, oldest first, and counts the messages in the ledger.
//!
//! One cursor reads each table or summary. Their rows are merged by sequence number, so that the records which cleaning
//! has moved are shown in their original order.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{ControlFlow, Range},
};

use primer_sets::Lane;

use super::{OpenError, Report};
use crate::{
    files::{
        journal::RowMap,
        queue_index::IndexBuilder,
        run::{Run, ScanItem},
        segment::{Part, Segment, SegmentError},
        summary::{Entry, Head},
    },
    format::{
        block::Weight,
        change::QueueId,
        message::{Assembler, Record},
        record::{Kind, Row, Seal},
    },
    limits::CURSOR_BYTES,
    state::{
        StoreState,
        ledger::{Ledger, Positions},
    },
};

/// Place in one table of a segment, in a summary, or in the rows of the journal.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) number: u64,
    /// `None` for a summary.
    part: Option<Part>,
    /// Entries of the summary that are not shown.
    entries: VecDeque<Entry>,
    /// Sequence numbers and lengths of the rows that were read and not shown.
    rows: VecDeque<(u64, usize)>,
    /// These rows, from `shown_bytes` on.
    bytes: Vec<u8>,
    shown_bytes: usize,
    /// Sequence numbers that are still to be read from the file.
    unread: Range<u64>,
    /// All rows that were read from the file.
    pub(crate) weight: Weight,
}

/// Files from which cursors read.
pub(crate) trait Files {
    /// Lets a cursor [read](Cursor::read) its next rows.
    fn fill(&self, cursor: &mut Cursor) -> Result<(), OpenError>;

    /// Learns that no cursor needs a segment any more.
    fn release(&self, _number: u64) {}
}

impl Cursor {
    /// Returns the cursors for all segments, and for the rows of the journal, which begin at `end`.
    ///
    /// The stream of a segment ends at the base of the next one: later rows belong to a failed commit, and the next
    /// segment has the valid part.
    pub(crate) fn all(ledger: &Ledger, summaries: &BTreeMap<u64, Head>, tail: &RowMap, end: u64) -> Vec<Self> {
        let mut cursors = Vec::new();
        for number in ledger.segments() {
            if let Some(head) = summaries.get(&number) {
                cursors.push(Self::new(number, None, head.first_sequence()..u64::MAX));
                continue;
            }
            let range = ledger.range(number);
            cursors.push(Self::new(number, Some(Part::Kept), 0..end));
            cursors.push(Self::new(number, Some(Part::Stream), range.start..range.end.min(end)));
        }
        let mut journal = Self::new(ledger.segments().last().unwrap_or(0), Some(Part::Stream), end..end);
        tail.iter().for_each(|(sequence, row)| journal.push(*sequence, row));
        cursors.push(journal);
        cursors
    }

    fn new(number: u64, part: Option<Part>, unread: Range<u64>) -> Self {
        let entries = VecDeque::new();
        let rows = VecDeque::new();
        Self { number, part, entries, rows, bytes: Vec::new(), shown_bytes: 0, unread, weight: Weight::default() }
    }

    pub(crate) const fn is_of_summary(&self) -> bool {
        self.part.is_none()
    }

    /// Takes all entries of the summary.
    pub(crate) fn take_entries(&mut self, entries: Vec<Entry>) {
        self.entries = entries.into();
        self.unread = 0..0;
    }

    /// Reads the next rows, in one short transaction. After an error, the cursor is where it was.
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

    /// Returns a lower bound for the sequence number of the next row; `None` at the end.
    fn next(&self) -> Option<u64> {
        let of_rows = self.rows.front().map(|(sequence, _)| *sequence);
        of_rows.or(self.entries.front().map(Entry::sequence)).or(self.unread.clone().next())
    }
}

/// Visitor of all messages in a store.
pub(crate) struct Visitor<'s> {
    state: &'s StoreState,
    /// `None` for an image, which only reads.
    ledger: Option<&'s mut Ledger>,
    /// Segment whose records are indexed, and its index.
    pub(crate) index: Option<(u64, &'s mut IndexBuilder)>,
    report: &'s mut Report,
    visit: &'s mut dyn FnMut(&StoreState, ScanItem<'_>),
    /// Number of damaged rows, by segment.
    damaged: BTreeMap<u64, u64>,
    assembler: Assembler,
    /// Segment in which the present record begins.
    home: u64,
    /// Positions that runs have shown.
    in_runs: Positions,
    /// Buffer for the destinations that hold a record.
    held: Vec<(QueueId, u64)>,
}

impl<'s> Visitor<'s> {
    pub(crate) fn new(
        state: &'s StoreState,
        ledger: Option<&'s mut Ledger>,
        report: &'s mut Report,
        visit: &'s mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Self {
        let assembler = Assembler::default();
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

    /// Shows all messages in commit order. Returns the number of damaged rows by segment.
    pub(crate) fn all(
        mut self,
        cursors: &mut [Cursor],
        files: &dyn Files,
        seal: Seal,
    ) -> Result<BTreeMap<u64, u64>, OpenError> {
        // Of two copies of a moved record, that of the later cursor counts: its segment is the newer one.
        let turn = |index: usize, cursor: &Cursor| Some((cursor.next()?, Reverse(index)));
        let mut turns: BTreeSet<_> = (0..).zip(&*cursors).filter_map(|(index, cursor)| turn(index, cursor)).collect();
        let mut last = None;
        while let Some((_, Reverse(index))) = turns.pop_first() {
            let cursor = &mut cursors[index];
            let number = cursor.number;
            let next_turn = turns.first().copied();
            while turn(index, cursor).is_some_and(|own| next_turn.is_none_or(|next| own < next)) {
                if let Some(entry) = cursor.entries.pop_front() {
                    match entry {
                        Entry::Run(run) => self.run(number, &run),
                        Entry::MessageIds(queue, lane) => self.message_ids(queue, &lane),
                        Entry::Record(record) if Some(record.sequence) <= last => {}
                        Entry::Record(record) => {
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

    /// Takes the next sound row. A record with several rows is shown after its last chunk.
    fn take(&mut self, number: u64, row: &Row<'_>) {
        if row.kind != Kind::Chunk {
            self.home = number;
        }
        if let Some(record) = self.assembler.take(row) {
            self.record(self.home, &record);
        }
    }

    /// Shows a whole record and counts it in the ledger.
    fn record(&mut self, number: u64, record: &Record<'_>) {
        self.held.clear();
        let is_sound = record.each_destination(|stored| {
            // While a segment is cleaned, a record is in two of them.
            let was_in_run = self.in_runs.get(&stored.queue).is_some_and(|shown| shown.contains(stored.position));
            if self.state.holds(stored.queue, stored.position) && !was_in_run {
                self.held.push((stored.queue, stored.position));
                (self.visit)(self.state, ScanItem::Message(stored));
            }
        });
        if !is_sound {
            *self.damaged.entry(number).or_default() += 1;
        }
        self.report.messages += u64::from(!self.held.is_empty());
        if let Some((_, index)) = self.index.as_mut().filter(|(indexed, _)| *indexed == number) {
            index.add(record.sequence, record.len().into(), &self.held);
        }
        if let Some(ledger) = &mut self.ledger {
            // Of two records for one position, the owner takes the first.
            self.held.retain(|(queue, position)| !ledger.has(*queue, *position));
            ledger.write(number, record.sequence, record.len(), &self.held);
        }
    }

    /// Shows the messages of a run that are still held and were not shown before, and counts them in the ledger.
    fn run(&mut self, number: u64, run: &Run) {
        let Some((ledger, queue)) = self.ledger.as_mut().zip(self.state.queue(run.queue)) else { return };
        let positions = ledger.unknown_among(run.queue, queue.held_among(&run.positions));
        if positions.is_empty() {
            return;
        }
        let part = run.part(positions);
        (self.visit)(self.state, ScanItem::Run(&part));
        self.in_runs.entry(run.queue).or_default().insert_bitmap(0, &part.positions);
        ledger.write_all(number, part.sequence, run.queue, part.positions, part.len.into());
    }

    /// Shows the IDs of the messages that are still held.
    fn message_ids(&mut self, id: QueueId, lane: &Lane<(u64, u64)>) {
        let Some(queue) = self.state.queue(id) else { return };
        if let Some(held) = lane.with_keys(&queue.held_among(lane.keys())) {
            (self.visit)(self.state, ScanItem::MessageIds(id, &held));
        }
    }
}
