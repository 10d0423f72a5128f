//! Summaries: small files stored next to sealed segments, which startup reads instead of the segments
//! (docs/design/storage.md#summaries).
//!
//! A summary lists the messages that were live when it was created, as [runs](MessageRun) and as copies of the records
//! that startup needs in full. The [per-queue index](super::queue_index) follows. No data depends on a summary: if it
//! is missing or corrupt, startup reads the segment instead. `docs/format.md` specifies the format.

use std::{collections::BTreeMap, io, ops::Range};

use primer_sets::{RunLane, RunMap};

use super::{
    queue_index::{IndexBuilder, IndexDirectory},
    run::{MessageRun, MetaReader, latest},
    segment::{Segment, SegmentBounds, SegmentHeader, SegmentOpener},
    usage::{SegmentUsage, UsageCounter, hash_user},
};
use crate::{
    format::{
        block::RowSizes,
        change::QueueId,
        message::{StoredMessageView, StoredRecord},
        record::RowKind,
        varint::{self, VarintReader},
    },
    limits::{SUMMARY_BYTES_MAX, SUMMARY_MEMORY_SHARE, SUMMARY_SHARE, UNMIXED_RUN_MIN, UNMIXED_RUNS},
    state::{
        StoreState,
        ledger::{Ledger, LiveTotals},
    },
};

const SUFFIX: &str = ".summary";

/// Tag bytes for each kind of entry.
const RECORD: u8 = 0;
const RUN: u8 = 1;
const EXPIRING_RUN: u8 = 2;
const MESSAGE_IDS: u8 = 3;

/// Size of the length prefix before the first part of the file.
const PREFIX_BYTES: u64 = 4;

/// A summary's contents.
#[derive(Debug)]
pub(crate) struct SegmentSummary {
    pub(crate) head: SummaryHeader,
    /// Message IDs come first, followed by the rest, ordered by their first record.
    pub(crate) entries: Vec<SummaryItem>,
}

/// Metadata about the segment as a whole.
#[derive(Debug, Clone)]
pub(crate) struct SummaryHeader {
    pub(crate) about: SegmentHeader,
    pub(crate) bounds: SegmentBounds,
    /// Length of the segment file.
    pub(crate) segment_len: u64,
    pub(crate) weight: RowSizes,
    pub(crate) live: LiveTotals,
    pub(crate) usage: SegmentUsage,
    pub(crate) directory: IndexDirectory,
}

/// Describes some of a segment's live messages.
#[derive(Debug)]
pub(crate) enum SummaryItem {
    Run(MessageRun),
    Record(StoredRecord<'static>),
    MessageIds(QueueId, RunLane<(u64, u64)>),
}

/// Builds a summary from all of a segment's records, in ascending order.
#[derive(Debug)]
pub(crate) struct Summarizer {
    number: u64,
    meta_reader: Option<MetaReader>,
    /// `None` if records are only being counted, because there is no metadata reader or the summary grew too large.
    content: Option<SummaryContent>,
    /// Number of the ledger's positions that were found.
    pub(crate) found: u64,
    pub(crate) live: LiveTotals,
    usage: UsageCounter,
}

#[derive(Debug)]
struct SummaryContent {
    entries: Vec<SummaryItem>,
    /// Index of the last run for each queue and priority.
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
pub(crate) struct EncodedSummary {
    pub(crate) bytes: Vec<u8>,
    pub(crate) directory: IndexDirectory,
}

/// Returns the file name of a segment's summary.
pub(crate) fn name_of(number: u64) -> String {
    format!("{number:010}{SUFFIX}")
}

/// Parses the segment number from a summary's file name.
pub(crate) fn number_of(name: &str) -> Option<u64> {
    name.strip_suffix(SUFFIX)?.parse().ok().filter(|number| name_of(*number) == name)
}

/// Reads a segment's summary, without its index pages.
pub(crate) fn read(opener: &SegmentOpener, number: u64) -> io::Result<SegmentSummary> {
    let damaged = || io::Error::other("segment summary is corrupt");
    let prefix = read_bytes(opener, number, 0..PREFIX_BYTES)?;
    let len = prefix.first_chunk().map(|len| u64::from(u32::from_le_bytes(*len))).ok_or_else(damaged)?;
    let bytes = read_bytes(opener, number, PREFIX_BYTES..PREFIX_BYTES + len.min(SUMMARY_BYTES_MAX))?;
    let is_ours =
        |summary: &SegmentSummary| (summary.head.about.salt, summary.head.about.number) == (opener.salt, number);
    SegmentSummary::decode(&bytes).filter(is_ours).ok_or_else(damaged)
}

/// Reads a byte range from a summary file.
pub(crate) fn read_bytes(opener: &SegmentOpener, number: u64, range: Range<u64>) -> io::Result<Vec<u8>> {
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

/// Writes a segment's summary. An interrupted write leaves a corrupt summary, which is treated as missing.
pub(crate) fn write(opener: &SegmentOpener, number: u64, bytes: &[u8]) -> io::Result<()> {
    let file = opener.disk.open(&name_of(number), true)?;
    file.set_len(bytes.len() as u64)?;
    file.write(0, bytes)?;
    opener.stats.count_written(bytes.len() as u64);
    file.sync_data()?;
    file.close()?;
    opener.disk.sync()
}

impl SegmentSummary {
    /// Returns true if a message in a run has since been leased, so that startup needs the whole message.
    pub(crate) fn is_outdated(&self, state: &StoreState) -> bool {
        self.entries.iter().any(|entry| {
            let SummaryItem::Run(run) = entry else { return false };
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
        let head = SummaryHeader::decode(&mut reader, PREFIX_BYTES + bytes.len() as u64)?;
        let mut entries = Vec::new();
        while !reader.is_empty() {
            entries.push(SummaryItem::decode(&mut reader)?);
        }
        Some(Self { head, entries })
    }
}

impl SummaryHeader {
    /// Returns a lower bound for the entries' sequence numbers.
    pub(crate) const fn first_sequence(&self) -> u64 {
        if self.bounds.kept.start < self.bounds.kept.end { self.bounds.kept.start } else { self.about.base }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let Self { about, bounds: SegmentBounds { last, kept }, segment_len, weight, live, usage, directory } = self;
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
        let about = SegmentHeader::decode(reader.bytes()?).ok()??;
        let last_sequence = reader.number()?;
        let last = RowKind::from_byte(reader.byte()?).map(|kind| (last_sequence, kind));
        Some(Self {
            about,
            bounds: SegmentBounds { last, kept: reader.number()?..reader.number()? },
            segment_len: reader.number()?,
            weight: RowSizes { row_bytes: reader.number()?, file_bytes: reader.number()? },
            live: LiveTotals { records: reader.number()?, bytes: reader.number()? },
            usage: SegmentUsage::decode(reader)?,
            directory: IndexDirectory::decode(reader, index_offset)?,
        })
    }
}

impl SummaryItem {
    /// Returns a lower bound for the first record's sequence number.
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
            RECORD => Self::Record(StoredRecord {
                sequence: reader.number()?,
                rows: reader.small()?,
                body: reader.bytes()?.to_vec().into(),
            }),
            kind @ (RUN | EXPIRING_RUN) => Self::Run(MessageRun {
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
                Self::MessageIds(queue, RunLane::new(reader.bitmap()?, (writer, 0), reader.bitmap()?)?)
            }
            _ => return None,
        })
    }
}

impl Summarizer {
    pub(crate) fn new(segment: &Segment, weight: RowSizes, meta_reader: Option<MetaReader>) -> Self {
        Self {
            number: segment.about.number,
            meta_reader,
            content: meta_reader.map(|_| SummaryContent::new(segment.len())),
            found: 0,
            live: LiveTotals::default(),
            usage: UsageCounter::new(weight.row_bytes),
        }
    }

    /// Processes the next record.
    pub(crate) fn take(&mut self, record: StoredRecord<'_>, state: &StoreState, ledger: &Ledger) {
        // One run for each destination that holds the record, unless startup needs the whole record.
        let mut runs = Vec::new();
        let mut places = Vec::new();
        let mut expires_steady_ms = Some(0);
        record.each_destination(|stored| {
            let StoredMessageView { queue, position, sequence, .. } = stored;
            let is_here = ledger.is_in(self.number, queue, position);
            self.found += u64::from(is_here);
            // A rejected commit may still be on disk. Startup would find its messages in the segment, so their
            // positions must count as used after any restart.
            let is_refused = || {
                state.holds(queue, position) && !ledger.has(queue, position) && sequence < ledger.range(self.number).end
            };
            let Some(held) = (is_here || is_refused()).then(|| state.queue(queue)).flatten() else { return };
            let meta = self.meta_reader.and_then(|read| read(&held.name, &stored));
            expires_steady_ms = latest(expires_steady_ms, meta.and_then(|meta| meta.expires_steady_ms));
            let meta = meta.filter(|_| !held.leases.contains_key(&position));
            runs.extend(meta.map(|meta| (MessageRun::of(&stored, meta), meta.message_id)));
            places.push((queue, position));
        });
        self.content.iter_mut().for_each(|content| content.index.add(record.sequence, record.len().into(), &places));
        if places.is_empty() {
            return;
        }
        self.live.add(LiveTotals::for_record(record.len()));
        self.usage.add(hash_user(record.user()), record.len(), expires_steady_ms);
        let Some(content) = &mut self.content else { return };
        if runs.len() < places.len() {
            content.bytes += size_of::<SummaryItem>() + record.body.len();
            content.entries.push(SummaryItem::Record(record.into_owned()));
        } else {
            runs.into_iter().for_each(|(single, message_id)| content.add_message(single, message_id));
        }
        self.content.take_if(|content| content.is_too_large());
    }

    /// Returns the segment's usage, and its summary unless that would save too little time at startup.
    pub(crate) fn finish(self, segment: &Segment, weight: RowSizes) -> (SegmentUsage, Option<EncodedSummary>) {
        let usage = self.usage.finish();
        let encoded = self.content.zip(segment.sealed_bounds()).and_then(|(content, bounds)| {
            let head = SummaryHeader {
                about: segment.about.clone(),
                bounds: bounds.clone(),
                segment_len: segment.len(),
                weight,
                live: self.live,
                usage: usage.clone(),
                directory: IndexDirectory::default(),
            };
            content.encode(head)
        });
        (usage, encoded)
    }
}

impl SummaryContent {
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

    /// Adds a message to the last run for its queue and priority, or starts a new run.
    fn add_message(&mut self, single: MessageRun, message_id: Option<(u64, u64)>) {
        let place = (single.queue.0.into(), single.positions.first());
        if let Some(message_id) = message_id.filter(|_| self.message_ids.get(place).is_none()) {
            self.message_ids.insert(place, message_id);
        }
        let count = self.entries.len();
        let last = self.last_runs.entry((single.queue, single.priority)).or_insert(count);
        if let Some(SummaryItem::Run(run)) = self.entries.get_mut(*last) {
            // Keep messages attributed to their users in a short backlog, and in a flood from one user.
            let may_mix = count >= UNMIXED_RUNS && (run.positions.len() < UNMIXED_RUN_MIN || run.tenant == 0);
            let heap_bytes = run.positions.heap_bytes();
            if (may_mix || run.tenant == single.tenant) && run.add(&single).is_some() {
                self.bytes = self.bytes + run.positions.heap_bytes() - heap_bytes;
                return;
            }
        }
        *last = count;
        self.bytes += size_of::<SummaryItem>();
        self.entries.push(SummaryItem::Run(single));
    }

    fn encode(self, mut head: SummaryHeader) -> Option<EncodedSummary> {
        let (directory, pages) = self.index.finish();
        head.directory = directory;
        let mut body = Vec::new();
        head.encode(&mut body);
        for ((queue, _), lane) in self.message_ids.lanes() {
            SummaryItem::MessageIds(QueueId(queue as u32), lane.clone()).encode(&mut body);
        }
        self.entries.iter().for_each(|entry| entry.encode(&mut body));
        let mut compressed = lz4_flex::block::compress_prepend_size(&body);
        compressed.extend(crc32c::crc32c(&compressed).to_le_bytes());
        if compressed.len() as u64 > SUMMARY_BYTES_MAX.min(self.segment_len / SUMMARY_SHARE) {
            return None;
        }
        head.directory.offset = PREFIX_BYTES + compressed.len() as u64;
        let bytes = [&(compressed.len() as u32).to_le_bytes(), &compressed[..], &pages].concat();
        Some(EncodedSummary { bytes, directory: head.directory })
    }
}
