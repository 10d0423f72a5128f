//! Shows the owner all messages that its queues hold, oldest first, and counts the messages in the ledger.
//!
//! One cursor reads each table. Their rows are merged by sequence number, so that the records which cleaning has moved
//! are shown in their original order.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::{ControlFlow, Range},
};

use crate::{
    block::Weight,
    change::QueueId,
    journal::RowMap,
    ledger::Ledger,
    limits::CURSOR_BYTES,
    message::{self, NEVER_UNIX_MS},
    record::{self, Kind, Row, Seal},
    recover::{OpenError, Report, Stored},
    segment::{Part, Segment, SegmentError},
    state::StoreState,
};

/// Place in one table of a segment, or in the rows of the journal.
#[derive(Debug)]
pub(crate) struct Cursor {
    pub(crate) number: u64,
    part: Part,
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
    pub(crate) fn all(ledger: &Ledger, tail: &RowMap, end: u64) -> Vec<Self> {
        let mut cursors = Vec::new();
        for number in ledger.segments() {
            let range = ledger.range(number);
            cursors.push(Self::new(number, Part::Kept, 0..end));
            cursors.push(Self::new(number, Part::Stream, range.start..range.end.min(end)));
        }
        let mut journal = Self::new(ledger.segments().last().unwrap_or(0), Part::Stream, end..end);
        tail.iter().for_each(|(sequence, row)| journal.push(*sequence, row));
        cursors.push(journal);
        cursors
    }

    fn new(number: u64, part: Part, unread: Range<u64>) -> Self {
        let rows = VecDeque::new();
        Self { number, part, rows, bytes: Vec::new(), shown_bytes: 0, unread, weight: Weight::default() }
    }

    /// Reads the next rows, in one short transaction. After an error, the cursor is where it was.
    pub(crate) fn read(&mut self, segment: &Segment) -> Result<(), SegmentError> {
        self.bytes.clear();
        self.shown_bytes = 0;
        let unread = self.unread.clone();
        let scanned = segment.scan(self.part, unread.clone(), |sequence, row| {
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
        self.rows.front().map(|(sequence, _)| *sequence).or(self.unread.clone().next())
    }
}

/// Visitor of all messages in a store.
pub(crate) struct Show<'s> {
    state: &'s StoreState,
    /// `None` for an image, which only reads.
    ledger: Option<&'s mut Ledger>,
    report: &'s mut Report,
    visit: &'s mut dyn FnMut(&StoreState, Stored<'_>),
    /// Number of damaged rows, by segment.
    damaged: BTreeMap<u64, u64>,
    /// Record whose chunks are being read.
    partial: Option<Partial>,
    /// Buffer for the destinations that hold a record.
    held: Vec<(QueueId, u64)>,
}

/// A record with several rows, of which some are missing.
struct Partial {
    /// Segment of the head.
    number: u64,
    sequence: u64,
    rows: u32,
    missing: u32,
    body: Vec<u8>,
}

impl<'s> Show<'s> {
    pub(crate) fn new(
        state: &'s StoreState,
        ledger: Option<&'s mut Ledger>,
        report: &'s mut Report,
        visit: &'s mut dyn FnMut(&StoreState, Stored<'_>),
    ) -> Self {
        Self { state, ledger, report, visit, damaged: BTreeMap::new(), partial: None, held: Vec::new() }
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
            if cursors.iter().all(|other| other.number != number || other.unread.is_empty()) {
                files.release(number);
            }
        }
        self.report.damaged += self.damaged.values().sum::<u64>();
        Ok(self.damaged)
    }

    /// Takes the next sound row. A record with several rows is shown after its last chunk.
    fn take(&mut self, number: u64, row: &Row<'_>) {
        let partial = self.partial.take();
        match row.kind {
            Kind::Message => self.record(row.sequence, row.body, 1, number),
            Kind::Head => {
                let Some((count, first)) = row.body.split_first_chunk::<2>() else { return };
                let missing = u32::from(u16::from_le_bytes(*count));
                let body = first.to_vec();
                self.partial = Some(Partial { number, sequence: row.sequence, rows: missing + 1, missing, body });
            }
            Kind::Chunk => partial.into_iter().for_each(|part| self.chunk(part, row)),
            _ => {}
        }
    }

    fn chunk(&mut self, mut part: Partial, row: &Row<'_>) {
        if row.sequence != part.sequence + u64::from(part.rows - part.missing) {
            return;
        }
        part.body.extend_from_slice(row.body);
        part.missing -= 1;
        if part.missing == 0 {
            self.record(part.sequence, &part.body, part.rows, part.number);
        } else {
            self.partial = Some(part);
        }
    }

    /// Shows a complete record and counts it in the ledger.
    fn record(&mut self, sequence: u64, body: &[u8], rows: u32, number: u64) {
        let Some((expires_unix_ms, content)) = message::split(body, |_| {}) else {
            *self.damaged.entry(number).or_default() += 1;
            return;
        };
        let expires_unix_ms = (expires_unix_ms != NEVER_UNIX_MS).then_some(expires_unix_ms);
        let len = record::record_len(body.len(), rows);
        self.held.clear();
        message::split(body, |message::Destination { queue, position, note }| {
            if self.state.holds(queue, position) {
                self.held.push((queue, position));
                (self.visit)(self.state, Stored { queue, position, sequence, len, expires_unix_ms, note, content });
            }
        });
        self.report.messages += u64::from(!self.held.is_empty());
        if let Some(ledger) = &mut self.ledger {
            // Of two records for one position, which a damaged store can have, the owner takes the first.
            self.held.retain(|(queue, position)| !ledger.has(*queue, *position));
            ledger.write(number, sequence, len, &self.held);
        }
    }
}
