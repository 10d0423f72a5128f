//! Summaries: a small file beside a sealed segment, which a start reads in place of the segment
//! (docs/design/storage.md#summaries).
//!
//! A summary has the messages that were live when it was made: [runs](Run), and copies of those records that a start
//! needs whole. No data depends on a summary. If it is missing or damaged, the start reads the segment.
//! `docs/format.md` has the bytes.

use std::{collections::BTreeMap, io};

use super::{
    run::{MessageMeta, MetaReader, Run},
    segment::{About, Bounds, Opener, Segment},
};
use crate::{
    format::{
        block::Weight,
        change::QueueId,
        message::{Assembler, Record, Stored},
        record::{Kind, Row},
        varint::{self, VarintReader},
    },
    limits::{SUMMARY_BYTES_MAX, SUMMARY_MEMORY_SHARE, SUMMARY_SHARE, UNMIXED_RUN_MIN, UNMIXED_RUNS},
    state::{
        StoreState,
        ledger::{Ledger, Live},
    },
};

const SUFFIX: &str = ".summary";

const IS_RUN: u8 = 1;
const HAS_MESSAGE_ID: u8 = 2;
const EXPIRES: u8 = 4;

/// Content of a summary.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) head: Head,
    /// In ascending order of their sequence numbers.
    pub(crate) entries: Vec<Entry>,
}

/// Facts about a segment as a whole.
#[derive(Debug, Clone)]
pub(crate) struct Head {
    pub(crate) about: About,
    pub(crate) bounds: Bounds,
    /// Length of the segment's file.
    pub(crate) segment_len: u64,
    pub(crate) weight: Weight,
    pub(crate) live: Live,
    /// Length of the summary's own file, which is not stored in it.
    pub(crate) len: u64,
}

/// Live messages of a segment.
#[derive(Debug)]
pub(crate) enum Entry {
    Run(Run),
    Record(Record<'static>),
}

/// Maker of a summary, which takes all rows of a segment in ascending order.
#[derive(Debug)]
pub(crate) struct Summarizer {
    number: u64,
    /// `None` if the records are only counted, also once the summary is too large.
    meta_reader: Option<MetaReader>,
    assembler: Assembler,
    entries: Vec<Entry>,
    last_runs: BTreeMap<QueueId, LastRun>,
    /// Memory that further entries may take.
    room_bytes: usize,
    /// Number of the ledger's positions that were found.
    pub(crate) found: u64,
    pub(crate) live: Live,
}

#[derive(Debug, Clone, Copy, Default)]
struct LastRun {
    /// Index among the entries.
    index: usize,
    /// Number of the queue's runs so far.
    runs: usize,
}

/// Returns the file name of the summary of a segment.
pub(crate) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

/// Returns the segment number in the file name of a summary.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok().filter(|number| name_of(*number) == name)
}

/// Reads the summary of a segment.
pub(crate) fn read(opener: &Opener, number: u64) -> io::Result<Summary> {
    let file = opener.disk.open(&name_of(number), false)?;
    let mut bytes = vec![0; file.len()?.min(SUMMARY_BYTES_MAX) as usize];
    file.read(0, &mut bytes)?;
    file.close()?;
    let is_ours = |summary: &Summary| (summary.head.about.salt, summary.head.about.number) == (opener.salt, number);
    Summary::decode(&bytes).filter(is_ours).ok_or_else(|| io::Error::other("the summary is damaged"))
}

/// Writes the summary of a segment. A write that is interrupted leaves a damaged summary, which counts as none.
pub(crate) fn write(opener: &Opener, number: u64, bytes: &[u8]) -> io::Result<()> {
    let file = opener.disk.open(&name_of(number), true)?;
    file.set_len(bytes.len() as u64)?;
    file.write(0, bytes)?;
    opener.stats.count_written(bytes.len() as u64);
    file.sync_data()?;
    file.close()?;
    opener.disk.sync()
}

impl Summary {
    /// Returns true if a message of a run has got a lease since, so that a start needs the whole message.
    pub(crate) fn is_outdated(&self, state: &StoreState) -> bool {
        self.entries.iter().any(|entry| {
            let Entry::Run(run) = entry else { return false };
            state.queue(run.queue).is_some_and(|queue| queue.leases.range(run.positions()).next().is_some())
        })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (compressed, crc) = bytes.split_last_chunk()?;
        if crc32c::crc32c(compressed) != u32::from_le_bytes(*crc) {
            return None;
        }
        let body = lz4_flex::block::decompress_size_prepended(compressed).ok()?;
        let mut reader = VarintReader::new(&body);
        let head = Head::decode(&mut reader, bytes.len() as u64)?;
        let mut entries = Vec::new();
        while !reader.is_empty() {
            entries.push(Entry::decode(&mut reader)?);
        }
        Some(Self { head, entries })
    }
}

impl Head {
    /// Returns a lower bound for the sequence numbers of the entries.
    pub(crate) const fn first_sequence(&self) -> u64 {
        if self.bounds.kept.start < self.bounds.kept.end { self.bounds.kept.start } else { self.about.base }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let Self { about, bounds: Bounds { last, kept }, segment_len, weight, live, .. } = self;
        varint::put_bytes(out, &about.encode());
        varint::put(out, last.map_or(0, |(sequence, _)| sequence));
        out.push(last.map_or(0, |(_, kind)| kind as u8));
        let numbers =
            [kept.start, kept.end, *segment_len, weight.row_bytes, weight.file_bytes, live.records, live.bytes];
        numbers.into_iter().for_each(|number| varint::put(out, number));
    }

    fn decode(reader: &mut VarintReader<'_>, len: u64) -> Option<Self> {
        let about = About::decode(reader.bytes()?).ok()??;
        let last_sequence = reader.number()?;
        let last = Kind::from_byte(reader.byte()?).map(|kind| (last_sequence, kind));
        Some(Self {
            about,
            bounds: Bounds { last, kept: reader.number()?..reader.number()? },
            segment_len: reader.number()?,
            weight: Weight { row_bytes: reader.number()?, file_bytes: reader.number()? },
            live: Live { records: reader.number()?, bytes: reader.number()? },
            len,
        })
    }
}

impl Entry {
    pub(crate) const fn sequence(&self) -> u64 {
        match self {
            Self::Run(run) => run.sequence,
            Self::Record(record) => record.sequence,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        varint::put(out, self.sequence());
        let run = match self {
            Self::Run(run) => run,
            Self::Record(record) => {
                out.push(0);
                varint::put(out, record.rows.into());
                return varint::put_bytes(out, &record.body);
            }
        };
        let MessageMeta { priority, tenant, message_id, expires_steady_ms } = run.meta;
        out.push(IS_RUN | message_id.map_or(0, |_| HAS_MESSAGE_ID) | expires_steady_ms.map_or(0, |_| EXPIRES));
        out.push(priority);
        varint::put(out, run.position);
        let small = [run.count, run.slack, run.expiry_slack_ms].map(u32::from);
        let numbers = small.into_iter().chain([run.queue.0, run.len, run.content_len, tenant]);
        numbers.for_each(|number| varint::put(out, number.into()));
        if let Some((writer, number)) = message_id {
            varint::put(out, writer);
            varint::put(out, number);
        }
        expires_steady_ms.into_iter().for_each(|expiry| varint::put(out, expiry));
    }

    fn decode(reader: &mut VarintReader<'_>) -> Option<Self> {
        let sequence = reader.number()?;
        let flags = reader.byte()?;
        if flags & IS_RUN == 0 {
            return Some(Self::Record(Record {
                sequence,
                rows: reader.small()?,
                body: reader.bytes()?.to_vec().into(),
            }));
        }
        let priority = reader.byte()?;
        Some(Self::Run(Run {
            sequence,
            position: reader.number()?,
            count: reader.number()?.try_into().ok()?,
            slack: reader.number()?.try_into().ok()?,
            expiry_slack_ms: reader.number()?.try_into().ok()?,
            queue: QueueId(reader.small()?),
            len: reader.small()?,
            content_len: reader.small()?,
            meta: MessageMeta {
                priority,
                tenant: reader.small()?,
                message_id: if flags & HAS_MESSAGE_ID == 0 { None } else { Some((reader.number()?, reader.number()?)) },
                expires_steady_ms: if flags & EXPIRES == 0 { None } else { Some(reader.number()?) },
            },
        }))
    }
}

impl Summarizer {
    pub(crate) fn new(segment: &Segment, meta_reader: Option<MetaReader>) -> Self {
        Self {
            number: segment.about.number,
            meta_reader,
            assembler: Assembler::default(),
            entries: Vec::new(),
            last_runs: BTreeMap::new(),
            room_bytes: (segment.len() / SUMMARY_MEMORY_SHARE) as usize,
            found: 0,
            live: Live::default(),
        }
    }

    /// Takes the next row.
    pub(crate) fn take(&mut self, row: &Row<'_>, state: &StoreState, ledger: &Ledger) {
        let Some(record) = self.assembler.take(row) else { return };
        // One run for each destination that holds the record; `None` where a start needs the whole record.
        let mut runs = Vec::new();
        record.each_destination(|stored| {
            let Stored { queue, position, sequence, .. } = stored;
            let is_here = ledger.is_in(self.number, queue, position);
            self.found += u64::from(is_here);
            // A refused commit may be on the disk. A start that reads the segment finds its messages, so their
            // positions have to be taken after any start.
            let is_refused = || {
                state.holds(queue, position) && !ledger.has(queue, position) && sequence < ledger.range(self.number).end
            };
            if is_here || is_refused() {
                runs.push(self.run_of(&stored, state));
            }
        });
        if runs.is_empty() {
            return;
        }
        self.live.add(Live::of_record(record.len()));
        if self.meta_reader.is_none() {
            return;
        }
        if runs.iter().all(Option::is_some) {
            runs.into_iter().flatten().for_each(|run| self.add_to_run(run));
        } else {
            let body_bytes = record.body.len();
            self.push(Entry::Record(record.into_owned()), body_bytes);
        }
    }

    /// Returns the bytes of the summary's file; `None` if it would spare a start too little.
    pub(crate) fn finish(self, segment: &Segment, weight: Weight) -> Option<Vec<u8>> {
        self.meta_reader?;
        let bounds = segment.sealed_bounds()?.clone();
        let about = segment.about.clone();
        let head = Head { about, bounds, segment_len: segment.len(), weight, live: self.live, len: 0 };
        let mut body = Vec::new();
        head.encode(&mut body);
        self.entries.iter().for_each(|entry| entry.encode(&mut body));
        let mut bytes = lz4_flex::block::compress_prepend_size(&body);
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        (bytes.len() as u64 <= SUMMARY_BYTES_MAX.min(segment.len() / SUMMARY_SHARE)).then_some(bytes)
    }

    fn run_of(&self, stored: &Stored<'_>, state: &StoreState) -> Option<Run> {
        let queue = state.queue(stored.queue).filter(|queue| !queue.leases.contains_key(&stored.position))?;
        self.meta_reader?(&queue.name, stored).map(|meta| Run::of(stored, meta))
    }

    /// Adds one message to the last run of its queue, or begins another run.
    fn add_to_run(&mut self, next: Run) {
        let last = self.last_runs.get(&next.queue).copied();
        if let Some(LastRun { index, runs }) = last
            && let Some(Entry::Run(run)) = self.entries.get_mut(index)
            && let Some(longer) = run.followed_by(&next)
        {
            // The messages of a short queue stay in the shares of their users, and so does a flood.
            let may_mix = runs >= UNMIXED_RUNS && (run.count < UNMIXED_RUN_MIN || run.meta.tenant == 0);
            if may_mix || run.meta.tenant == next.meta.tenant {
                *run = longer;
                return;
            }
        }
        let runs = last.map_or(1, |last| last.runs + 1);
        self.last_runs.insert(next.queue, LastRun { index: self.entries.len(), runs });
        self.push(Entry::Run(next), 0);
    }

    fn push(&mut self, entry: Entry, body_bytes: usize) {
        if let Some(room_bytes) = self.room_bytes.checked_sub(size_of::<Entry>() + body_bytes) {
            self.room_bytes = room_bytes;
            self.entries.push(entry);
        } else {
            self.room_bytes = 0;
            self.meta_reader = None;
            self.entries = Vec::new();
        }
    }
}
