//! Shows the owner all messages that its queues hold, oldest first, and counts the messages in the ledger.
//!
//! Records that cleaning has moved are read from their new segment, and shown in their original order.

use std::{collections::BTreeMap, io, iter::Peekable, ops::ControlFlow, sync::Arc};

use crate::{
    cost::row_cost,
    journal::RowMap,
    ledger::Ledger,
    limits::READ_ROWS_MAX,
    loader::{Source, assemble},
    message::{Body, NEVER_UNIX_MS},
    record::{Kind, Row},
    recover::{OpenError, Report, Stored, record_len},
    segment::{Part, Segment, SegmentError, name_of},
    state::StoreState,
};

/// Segments of the records that cleaning has moved, by sequence number.
pub(crate) type Kept = BTreeMap<u64, Arc<Segment>>;

/// Scans a whole table, starting at a key.
pub(crate) fn scan_all(
    segment: &Segment,
    part: Part,
    from: u64,
    rows: usize,
    take: &mut dyn FnMut(u64, &[u8]),
) -> Result<(), SegmentError> {
    let mut from = Some(from);
    while let Some(start) = from {
        from = segment.scan(part, start, rows, |sequence, bytes| {
            take(sequence, bytes);
            ControlFlow::Continue(())
        })?;
    }
    Ok(())
}

/// Scans the stream of a segment from a key on. Leaves out rows from the base of the next segment on: such rows belong
/// to a failed commit, and the next segment has the valid part.
pub(crate) fn scan_stream(
    segments: &BTreeMap<u64, Arc<Segment>>,
    segment: &Segment,
    from: u64,
    take: &mut dyn FnMut(u64, &[u8]),
) -> Result<(), SegmentError> {
    let end = segments.range(segment.about.number + 1..).next().map_or(u64::MAX, |(_, next)| next.about.base);
    scan_all(segment, Part::Stream, from, 16 * READ_ROWS_MAX, &mut |sequence, bytes| {
        if sequence < end {
            take(sequence, bytes);
        }
    })
}

/// Returns all records that cleaning has moved. Passes every row to `see`, including damaged ones.
pub(crate) fn kept_records(segments: &BTreeMap<u64, Arc<Segment>>, mut see: impl FnMut(Seen<'_>)) -> Kept {
    let mut kept = Kept::new();
    for (number, segment) in segments {
        let scanned = scan_all(segment, Part::Kept, 0, 16 * READ_ROWS_MAX, &mut |sequence, bytes| {
            let row = segment.seal.read(bytes, sequence);
            see(Seen { number: *number, bytes, is_damaged: row.is_none() });
            if row.is_some_and(|row| row.kind != Kind::Chunk) {
                kept.insert(sequence, Arc::clone(segment));
            }
        });
        if scanned.is_err() {
            see(Seen { number: *number, bytes: &[], is_damaged: true });
        }
    }
    kept
}

/// A row that was read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seen<'a> {
    number: u64,
    bytes: &'a [u8],
    is_damaged: bool,
}

/// Visitor of all messages in a store.
pub(crate) struct Show<'s> {
    state: &'s StoreState,
    /// `None` for an image, which only reads.
    ledger: Option<&'s mut Ledger>,
    report: &'s mut Report,
    visit: &'s mut dyn FnMut(&StoreState, Stored<'_>),
    counts: Counts,
    /// Record whose chunks are being read.
    partial: Option<Partial>,
}

/// Bytes and damaged rows, by segment.
#[derive(Debug, Default)]
struct Counts {
    bytes: BTreeMap<u64, u64>,
    damaged: BTreeMap<u64, u64>,
}

impl Counts {
    fn see(&mut self, seen: Seen<'_>) {
        *self.bytes.entry(seen.number).or_default() += row_cost(seen.bytes.len());
        if seen.is_damaged {
            *self.damaged.entry(seen.number).or_default() += 1;
        }
    }
}

/// A record with several rows, of which some are missing.
struct Partial {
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
        Self { state, ledger, report, visit, counts: Counts::default(), partial: None }
    }

    /// Shows all messages in commit order. The rows of the journal continue the newest segment.
    pub(crate) fn all(&mut self, segments: &BTreeMap<u64, Arc<Segment>>, tail: &RowMap) -> Result<(), OpenError> {
        let kept = kept_records(segments, |seen| self.counts.see(seen));
        let mut kept = kept.into_iter().peekable();
        for (number, segment) in segments {
            self.counts.bytes.entry(*number).or_default();
            let scanned = scan_stream(segments, segment, 0, &mut |sequence, bytes| {
                let is_damaged = !self.row(segment, sequence, bytes, &mut kept);
                self.counts.see(Seen { number: *number, bytes, is_damaged });
            });
            scanned.map_err(|error| OpenError::Unreadable {
                file: name_of(*number),
                source: io::Error::other(error.to_string()),
            })?;
        }
        if let Some(newest) = segments.values().next_back() {
            for (sequence, bytes) in tail {
                self.row(newest, *sequence, bytes, &mut kept);
            }
        }
        for (sequence, segment) in kept {
            self.kept(sequence, &segment);
        }
        Ok(())
    }

    /// Returns the bytes that the rows of the newest segment take, and the number of damaged rows by segment.
    pub(crate) fn end(self) -> (u64, BTreeMap<u64, u64>) {
        self.report.damaged += self.counts.damaged.values().sum::<u64>();
        (self.counts.bytes.last_key_value().map_or(0, |(_, bytes)| *bytes), self.counts.damaged)
    }

    /// Takes the next row in commit order; `None` for a damaged one. Returns true if the row is sound.
    pub(crate) fn take(&mut self, number: u64, row: Option<Row<'_>>) -> bool {
        match &row {
            Some(row) if row.kind == Kind::Chunk => self.chunk(number, row),
            Some(row) => self.partial = self.begin(number, row),
            None => *self.counts.damaged.entry(number).or_default() += 1,
        }
        row.is_some()
    }

    /// Takes a row of a stream, after the moved records before it. Returns false if the row is lost to damage.
    fn row(
        &mut self,
        segment: &Segment,
        sequence: u64,
        bytes: &[u8],
        kept: &mut Peekable<impl Iterator<Item = (u64, Arc<Segment>)>>,
    ) -> bool {
        let mut has_moved = false;
        while let Some((moved, segment)) = kept.next_if(|(key, _)| *key <= sequence) {
            self.kept(moved, &segment);
            has_moved = moved == sequence;
        }
        let row = segment.seal.read(bytes, sequence);
        let number = segment.about.number;
        match row {
            Some(row) if row.kind == Kind::Chunk => self.chunk(number, &row),
            Some(row) if !has_moved => self.partial = self.begin(number, &row),
            _ => self.partial = None,
        }
        row.is_some() || has_moved
    }

    /// Shows a record with one row. Returns a record with several rows, which is shown after its last chunk.
    fn begin(&mut self, number: u64, row: &Row<'_>) -> Option<Partial> {
        match row.kind {
            Kind::Message => self.record(row.sequence, row.body, 1, number),
            Kind::Head => {
                let (count, first) = row.body.split_first_chunk::<2>()?;
                let missing = u32::from(u16::from_le_bytes(*count));
                return Some(Partial { sequence: row.sequence, rows: missing + 1, missing, body: first.to_vec() });
            }
            _ => {}
        }
        None
    }

    fn chunk(&mut self, number: u64, row: &Row<'_>) {
        let Some(mut part) = self.partial.take() else { return };
        if row.sequence != part.sequence + u64::from(part.rows - part.missing) {
            return;
        }
        part.body.extend_from_slice(row.body);
        part.missing -= 1;
        if part.missing == 0 {
            self.record(part.sequence, &part.body, part.rows, number);
        } else {
            self.partial = Some(part);
        }
    }

    fn kept(&mut self, sequence: u64, segment: &Segment) {
        let mut head = None;
        let read = segment.get_each(Part::Kept, &[sequence], |_, bytes| {
            head = segment.seal.read(bytes, sequence).map(|row| (row.kind, row.body.to_vec()));
        });
        let number = segment.about.number;
        match (read, head) {
            (Ok(()), Some((Kind::Message, body))) => self.record(sequence, &body, 1, number),
            (Ok(()), Some((Kind::Head, head))) => {
                let rows = 1 + head.first_chunk::<2>().map_or(0, |count| u32::from(u16::from_le_bytes(*count)));
                // A damaged part was already counted by `kept_records`.
                if let Ok(Some(body)) = assemble(&Source::Segment(segment, Part::Kept), sequence, &head) {
                    self.record(sequence, &body, rows, number);
                }
            }
            _ => {}
        }
    }

    /// Shows a complete record and counts it in the ledger.
    fn record(&mut self, sequence: u64, bytes: &[u8], rows: u32, number: u64) {
        let Some(body) = Body::decode(bytes) else {
            *self.counts.damaged.entry(number).or_default() += 1;
            return;
        };
        let len = record_len(bytes.len(), rows);
        let mut wanted = 0;
        for one in &body.destinations {
            if self.state.holds(one.queue, one.position) {
                wanted += 1;
                let stored = Stored {
                    queue: one.queue,
                    position: one.position,
                    sequence,
                    len,
                    expires_unix_ms: (body.expires_unix_ms != NEVER_UNIX_MS).then_some(body.expires_unix_ms),
                    note: one.note,
                    content: body.content,
                };
                (self.visit)(self.state, stored);
            }
        }
        self.report.messages += u64::from(wanted > 0);
        let Some(ledger) = self.ledger.as_mut().filter(|_| wanted > 0) else { return };
        if ledger.place(sequence) == Some(number) {
            ledger.write(sequence, len, wanted);
        } else {
            ledger.write_moved(sequence, len, wanted, number);
        }
    }
}
