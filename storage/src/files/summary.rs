//! Summaries: a small file beside a sealed segment, which startup reads instead of the segment
//! (docs/design/storage.md#summaries).
//!
//! A summary lists the messages that were live when it was made: [runs](Run), and copies of the records that startup
//! needs whole. The [index by queue](super::queue_index) follows. No data depends on a summary: if it is missing or
//! damaged, startup reads the segment. `docs/format.md` specifies the bytes.

use std::{collections::BTreeMap, io, ops::Range};

use primer_sets::{Lane, RunMap};

use super::{
    queue_index::{Directory, IndexBuilder},
    run::{MetaReader, Run, latest},
    segment::{About, Bounds, Opener, Segment},
    usage::{Usage, UsageCounter, hash_user},
};
use crate::{
    format::{
        block::Weight,
        change::QueueId,
        message::{Record, Stored},
        record::Kind,
        varint::{self, VarintReader},
    },
    limits::{SUMMARY_BYTES_MAX, SUMMARY_MEMORY_SHARE, SUMMARY_SHARE, UNMIXED_RUN_MIN, UNMIXED_RUNS},
    state::{
        StoreState,
        ledger::{Ledger, Live},
    },
};

const SUFFIX: &str = ".summary";

/// First byte of each kind of entry.
const RECORD: u8 = 0;
const RUN: u8 = 1;
const EXPIRING_RUN: u8 = 2;
const MESSAGE_IDS: u8 = 3;

/// Size of the length that precedes the first part of the file.
const PREFIX_BYTES: u64 = 4;

/// Content of a summary.
#[derive(Debug)]
pub(crate) struct Summary {
    pub(crate) head: Head,
    /// Message IDs first, and then the rest in the order of their first records.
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
    pub(crate) usage: Usage,
    pub(crate) directory: Directory,
}

/// Live messages of a segment.
#[derive(Debug)]
pub(crate) enum Entry {
    Run(Run),
    Record(Record<'static>),
    MessageIds(QueueId, Lane<(u64, u64)>),
}

/// Builder of a summary, which takes all records of a segment in ascending order.
#[derive(Debug)]
pub(crate) struct Summarizer {
    number: u64,
    meta_reader: Option<MetaReader>,
    /// `None` if the records are only counted: without a metadata reader, or once the summary is too large.
    content: Option<Content>,
    /// Number of the ledger's positions that were found.
    pub(crate) found: u64,
    pub(crate) live: Live,
    usage: UsageCounter,
}

#[derive(Debug)]
struct Content {
    entries: Vec<Entry>,
    /// Index of the last run of each queue and priority.
    last_runs: BTreeMap<(QueueId, u8), usize>,
    /// Message IDs by queue and position.
    message_ids: RunMap<(u64, u64), (u64, u64)>,
    /// Memory use of the entries, in bytes.
    bytes: usize,
    index: IndexBuilder,
    segment_len: u64,
}

/// An encoded summary.
#[derive(Debug)]
pub(crate) struct Encoded {
    pub(crate) bytes: Vec<u8>,
    pub(crate) directory: Directory,
}

/// Returns the file name of the summary of a segment.
pub(crate) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

/// Returns the segment number in the file name of a summary.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok().filter(|number| name_of(*number) == name)
}

/// Reads the summary of a segment, without the pages of its index.
pub(crate) fn read(opener: &Opener, number: u64) -> io::Result<Summary> {
    let damaged = || io::Error::other("segment summary is corrupt");
    let prefix = read_bytes(opener, number, 0..PREFIX_BYTES)?;
    let len = prefix.first_chunk().map(|len| u64::from(u32::from_le_bytes(*len))).ok_or_else(damaged)?;
    let bytes = read_bytes(opener, number, PREFIX_BYTES..PREFIX_BYTES + len.min(SUMMARY_BYTES_MAX))?;
    let is_ours = |summary: &Summary| (summary.head.about.salt, summary.head.about.number) == (opener.salt, number);
    Summary::decode(&bytes).filter(is_ours).ok_or_else(damaged)
}

/// Reads a part of the summary's file.
pub(crate) fn read_bytes(opener: &Opener, number: u64, range: Range<u64>) -> io::Result<Vec<u8>> {
    let file = opener.disk.open(&name_of(number), false)?;
    let read = file.len().and_then(|len| {
        if len < range.end {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read(range.start, &mut bytes).map(|()| bytes)
    });
    Ok(file.close().and(read)?)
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
            let leases =
                state.queue(run.queue).map(|queue| queue.leases.range(run.positions.first()..run.positions.end()));
            leases.is_some_and(|mut leases| leases.any(|(position, _)| run.positions.contains(*position)))
        })
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (compressed, crc) = bytes.split_last_chunk()?;
        if crc32c::crc32c(compressed) != u32::from_le_bytes(*crc) {
            return None;
        }
        let body = lz4_flex::block::decompress_size_prepended(compressed).ok()?;
        let mut reader = VarintReader::new(&body);
        let head = Head::decode(&mut reader, PREFIX_BYTES + bytes.len() as u64)?;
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
        let Self { about, bounds: Bounds { last, kept }, segment_len, weight, live, usage, directory } = self;
        varint::put_bytes(out, &about.encode());
        varint::put(out, last.map_or(0, |(sequence, _)| sequence));
        out.push(last.map_or(0, |(_, kind)| kind as u8));
        let numbers =
            [kept.start, kept.end, *segment_len, weight.row_bytes, weight.file_bytes, live.records, live.bytes];
        numbers.into_iter().for_each(|number| varint::put(out, number));
        usage.encode(out);
        directory.encode(out);
    }

    fn decode(reader: &mut VarintReader<'_>, index_offset: u64) -> Option<Self> {
        let about = About::decode(reader.bytes()?).ok()??;
        let last_sequence = reader.number()?;
        let last = Kind::from_byte(reader.byte()?).map(|kind| (last_sequence, kind));
        Some(Self {
            about,
            bounds: Bounds { last, kept: reader.number()?..reader.number()? },
            segment_len: reader.number()?,
            weight: Weight { row_bytes: reader.number()?, file_bytes: reader.number()? },
            live: Live { records: reader.number()?, bytes: reader.number()? },
            usage: Usage::decode(reader)?,
            directory: Directory::decode(reader, index_offset)?,
        })
    }
}

impl Entry {
    /// Returns a lower bound for the sequence number of the first record.
    pub(crate) const fn sequence(&self) -> u64 {
        match self {
            Self::Run(run) => run.sequence,
            Self::Record(record) => record.sequence,
            Self::MessageIds(..) => 0,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let put_all = |out: &mut Vec<u8>, numbers: &[u64]| numbers.iter().for_each(|number| varint::put(out, *number));
        match self {
            Self::Record(record) => {
                out.push(RECORD);
                put_all(out, &[record.sequence, record.rows.into()]);
                varint::put_bytes(out, &record.body);
            }
            Self::Run(run) => {
                out.extend([run.expires_steady_ms.map_or(RUN, |_| EXPIRING_RUN), run.priority]);
                varint::put_bitmap(out, &run.positions);
                varint::put(out, run.sequence);
                put_all(out, &[run.queue.0, run.slack, run.len, run.content_len, run.tenant].map(u64::from));
                put_all(out, run.expires_steady_ms.as_slice());
            }
            Self::MessageIds(queue, lane) => {
                let (positions, (writer, _), numbers) = (lane.keys(), lane.first_value(), lane.values());
                out.push(MESSAGE_IDS);
                put_all(out, &[queue.0.into(), writer]);
                varint::put_bitmap(out, positions);
                varint::put_bitmap(out, numbers);
            }
        }
    }

    fn decode(reader: &mut VarintReader<'_>) -> Option<Self> {
        Some(match reader.byte()? {
            RECORD => Self::Record(Record {
                sequence: reader.number()?,
                rows: reader.small()?,
                body: reader.bytes()?.to_vec().into(),
            }),
            kind @ (RUN | EXPIRING_RUN) => Self::Run(Run {
                priority: reader.byte()?,
                positions: reader.bitmap()?,
                sequence: reader.number()?,
                queue: QueueId(reader.small()?),
                slack: reader.small()?,
                len: reader.small()?,
                content_len: reader.small()?,
                tenant: reader.small()?,
                expires_steady_ms: if kind == RUN { None } else { Some(reader.number()?) },
            }),
            MESSAGE_IDS => {
                let (queue, writer) = (QueueId(reader.small()?), reader.number()?);
                Self::MessageIds(queue, Lane::new(reader.bitmap()?, (writer, 0), reader.bitmap()?)?)
            }
            _ => return None,
        })
    }
}

impl Summarizer {
    pub(crate) fn new(segment: &Segment, weight: Weight, meta_reader: Option<MetaReader>) -> Self {
        Self {
            number: segment.about.number,
            meta_reader,
            content: meta_reader.map(|_| Content::new(segment.len())),
            found: 0,
            live: Live::default(),
            usage: UsageCounter::new(weight.row_bytes),
        }
    }

    /// Takes the next record.
    pub(crate) fn take(&mut self, record: Record<'_>, state: &StoreState, ledger: &Ledger) {
        // One run for each destination that holds the record, unless startup needs the whole record.
        let mut runs = Vec::new();
        let mut places = Vec::new();
        let mut expires_steady_ms = Some(0);
        record.each_destination(|stored| {
            let Stored { queue, position, sequence, .. } = stored;
            let is_here = ledger.is_in(self.number, queue, position);
            self.found += u64::from(is_here);
            // A refused commit may be on the disk. Startup would find its messages in the segment, so their positions
            // must be in use after any restart.
            let is_refused = || {
                state.holds(queue, position) && !ledger.has(queue, position) && sequence < ledger.range(self.number).end
            };
            let Some(held) = (is_here || is_refused()).then(|| state.queue(queue)).flatten() else { return };
            let meta = self.meta_reader.and_then(|read| read(&held.name, &stored));
            expires_steady_ms = latest(expires_steady_ms, meta.and_then(|meta| meta.expires_steady_ms));
            let meta = meta.filter(|_| !held.leases.contains_key(&position));
            runs.extend(meta.map(|meta| (Run::of(&stored, meta), meta.message_id)));
            places.push((queue, position));
        });
        self.content.iter_mut().for_each(|content| content.index.add(record.sequence, record.len().into(), &places));
        if places.is_empty() {
            return;
        }
        self.live.add(Live::of_record(record.len()));
        self.usage.add(hash_user(record.user()), record.len(), expires_steady_ms);
        let Some(content) = &mut self.content else { return };
        if runs.len() < places.len() {
            content.bytes += size_of::<Entry>() + record.body.len();
            content.entries.push(Entry::Record(record.into_owned()));
        } else {
            runs.into_iter().for_each(|(single, message_id)| content.add_message(single, message_id));
        }
        self.content.take_if(|content| content.is_too_large());
    }

    /// Returns the usage of the segment, and the summary unless it would save too little at startup.
    pub(crate) fn finish(self, segment: &Segment, weight: Weight) -> (Usage, Option<Encoded>) {
        let usage = self.usage.finish();
        let encoded = self.content.zip(segment.sealed_bounds()).and_then(|(content, bounds)| {
            let head = Head {
                about: segment.about.clone(),
                bounds: bounds.clone(),
                segment_len: segment.len(),
                weight,
                live: self.live,
                usage: usage.clone(),
                directory: Directory::default(),
            };
            content.encode(head)
        });
        (usage, encoded)
    }
}

impl Content {
    fn new(segment_len: u64) -> Self {
        Self {
            entries: Vec::new(),
            last_runs: BTreeMap::new(),
            message_ids: RunMap::default(),
            bytes: 0,
            index: IndexBuilder::default(),
            segment_len,
        }
    }

    fn is_too_large(&self) -> bool {
        (self.bytes + self.message_ids.heap_bytes()) as u64 > self.segment_len / SUMMARY_MEMORY_SHARE
    }

    /// Adds one message to the last run of its queue and priority, or begins another run.
    fn add_message(&mut self, single: Run, message_id: Option<(u64, u64)>) {
        let place = (single.queue.0.into(), single.positions.first());
        if let Some(message_id) = message_id.filter(|_| self.message_ids.get(place).is_none()) {
            self.message_ids.insert(place, message_id);
        }
        let count = self.entries.len();
        let last = self.last_runs.entry((single.queue, single.priority)).or_insert(count);
        if let Some(Entry::Run(run)) = self.entries.get_mut(*last) {
            // The messages of a short backlog stay in the shares of their users, and so does a flood.
            let may_mix = count >= UNMIXED_RUNS && (run.positions.len() < UNMIXED_RUN_MIN || run.tenant == 0);
            let heap_bytes = run.positions.heap_bytes();
            if (may_mix || run.tenant == single.tenant) && run.add(&single).is_some() {
                self.bytes = self.bytes + run.positions.heap_bytes() - heap_bytes;
                return;
            }
        }
        *last = count;
        self.bytes += size_of::<Entry>();
        self.entries.push(Entry::Run(single));
    }

    fn encode(self, mut head: Head) -> Option<Encoded> {
        let (directory, pages) = self.index.finish();
        head.directory = directory;
        let mut body = Vec::new();
        head.encode(&mut body);
        for ((queue, _), lane) in self.message_ids.lanes() {
            Entry::MessageIds(QueueId(queue as u32), lane.clone()).encode(&mut body);
        }
        self.entries.iter().for_each(|entry| entry.encode(&mut body));
        let mut compressed = lz4_flex::block::compress_prepend_size(&body);
        compressed.extend(crc32c::crc32c(&compressed).to_le_bytes());
        if compressed.len() as u64 > SUMMARY_BYTES_MAX.min(self.segment_len / SUMMARY_SHARE) {
            return None;
        }
        head.directory.offset = PREFIX_BYTES + compressed.len() as u64;
        let bytes = [&(compressed.len() as u32).to_le_bytes(), &compressed[..], &pages].concat();
        Some(Encoded { bytes, directory: head.directory })
    }
}
