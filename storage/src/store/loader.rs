//! The loader: a step function that reads messages back, so that event loops don't block on the disk.

use std::{
    collections::VecDeque,
    ops::{ControlFlow, Range},
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::Instant,
};

use primer_sets::RangeSet;

use super::{shared::SharedState, steps::StepOutcome};
use crate::{
    files::{
        journal::{RowMap, Tail},
        queue_index,
        segment::{RecordTable, Segment, SegmentError, SegmentOpener},
        summary,
    },
    format::{
        change::QueueId,
        message::{self, NEVER_STEADY_MS},
        record::{self, RowKind, RowSeal, VerifiedRow},
    },
    limits::{READ_MESSAGES_MAX, REREAD_PAUSE, REREADS, SCAN_SLACK_MAX},
    state::ledger::Positions,
    stats::StoreCounters,
};

/// A request for a stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadRequest {
    /// Lower bound for the record's sequence number.
    pub sequence: u64,
    /// How far the record's sequence number may exceed `sequence`, or 0 if it is exact.
    pub slack: u32,
    /// The queue that holds the message.
    pub queue: QueueId,
    /// The message's position in the queue.
    pub position: u64,
}

impl LoadRequest {
    fn sequences(&self) -> Range<u64> {
        self.sequence..self.sequence.saturating_add(u64::from(self.slack) + 1)
    }
}

/// The result of a load request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadResult<M = LoadedMessage> {
    /// The request that this result answers.
    pub want: LoadRequest,
    /// The message, or `None` if the record is corrupt or lost, or if `is_unreadable` is true.
    pub message: Option<M>,
    /// True if the file could not be opened or read. The message may become readable later.
    pub is_unreadable: bool,
}

/// A loaded message, as it was submitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedMessage<B = Vec<u8>> {
    /// The record's sequence number.
    pub sequence: u64,
    /// The record's length in bytes.
    pub len: u32,
    /// The user who published the message, or empty if there is none.
    pub user: B,
    /// The note stored for this destination.
    pub note: B,
    /// The message's content, which is opaque to the store.
    pub content: B,
    /// Expiry in steady milliseconds, or `None` if the message never expires.
    pub expires_steady_ms: Option<u64>,
}

impl LoadedMessage<&[u8]> {
    pub(super) fn copy(&self) -> LoadedMessage {
        LoadedMessage {
            sequence: self.sequence,
            len: self.len,
            user: self.user.to_vec(),
            note: self.note.to_vec(),
            content: self.content.to_vec(),
            expires_steady_ms: self.expires_steady_ms,
        }
    }
}

/// A callback that receives a request's index and its message, borrowed from the file's cache.
type Decode<'d, M> = &'d mut dyn FnMut(usize, LoadedMessage<&[u8]>) -> M;

/// Makes one attempt at a request, and returns true if it was answered. The last attempt always answers.
type LoadJob = Box<dyn FnMut(&Loader, bool) -> bool + Send>;

/// Requests waiting for the loader. The owner has at most one request per queue, so their number is bounded.
#[derive(Default)]
pub(crate) struct LoadQueue {
    jobs: VecDeque<LoadJob>,
    /// The loader's waker, while it is waiting.
    waker: Option<Waker>,
    is_closed: bool,
}

impl LoadQueue {
    /// Tells the loader to stop after the last request, and returns its waker.
    pub(crate) fn close(&mut self) -> Option<Waker> {
        self.is_closed = true;
        self.waker.take()
    }
}

impl std::fmt::Debug for LoadQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LoadQueue").field("jobs", &self.jobs.len()).finish_non_exhaustive()
    }
}

/// Reads messages back from a store. [`Store::open`](crate::Store::open) runs its steps on a separate thread.
#[derive(Debug)]
pub struct Loader {
    shared: Arc<SharedState>,
    opener: SegmentOpener,
    /// Number of failed attempts at the first request, and the time of the next attempt.
    rereads: usize,
    reread_at: Option<Instant>,
}

impl Loader {
    pub(crate) const fn new(shared: Arc<SharedState>, opener: SegmentOpener) -> Self {
        Self { shared, opener, rereads: 0, reread_at: None }
    }

    /// Handles the next request, which may block on the disk. `waker` is woken when a request arrives.
    pub fn step(&mut self, now: Instant, waker: &Waker) -> StepOutcome {
        if self.reread_at.is_some_and(|at| now < at) {
            return StepOutcome::Wait(self.reread_at);
        }
        let mut requests = self.shared.requests.lock();
        let Some(mut job) = requests.jobs.pop_front() else {
            requests.waker = Some(waker.clone());
            return if requests.is_closed { StepOutcome::Stopped } else { StepOutcome::Wait(None) };
        };
        drop(requests);
        if job(self, self.rereads == REREADS) {
            self.rereads = 0;
        } else {
            // A segment returned errors and is being reopened. Its messages are not lost.
            self.shared.requests.lock().jobs.push_front(job);
            self.rereads += 1;
            self.reread_at = Some(now + REREAD_PAUSE);
        }
        StepOutcome::Again
    }

    /// Reads the messages that are still missing. Returns false if an unreadable segment may contain some of them.
    fn read<M>(&self, tail: &Tail, loaded: &mut [LoadResult<M>], decode: Decode<'_, M>) -> bool {
        let mut is_complete = true;
        for (some, first) in loaded.chunks_mut(READ_MESSAGES_MAX).zip((0..).step_by(READ_MESSAGES_MAX)) {
            let decode = &mut |index, message: LoadedMessage<&[u8]>| decode(first + index, message);
            // A read from memory cannot fail.
            let _ = read_from(&RowSource::Tail(&tail.read(), self.opener.seal()), None, some, &missing(some), decode);
            // Cleaning may move a record and remove its segment between the lookup and the read. Try once more.
            let searches = [SearchMode::Indexed, SearchMode::Complete, SearchMode::Complete];
            let has_failed = searches.into_iter().any(|search| self.search(search, some, decode));
            some.iter_mut().for_each(|request| request.is_unreadable = has_failed && request.message.is_none());
            is_complete &= !some.iter().any(|request| request.is_unreadable);
        }
        is_complete
    }
}

/// Asks the loader for messages. See [`Store::load_with`](crate::Store::load_with) for the arguments.
pub(super) fn request<M: Send + 'static>(
    shared: &SharedState,
    wants: Vec<LoadRequest>,
    mut decode: impl FnMut(usize, LoadedMessage<&[u8]>) -> M + Send + 'static,
    take: impl FnOnce(Vec<LoadResult<M>>) + Send + 'static,
) {
    // Capture the tail now, while the owner still wants the messages. A later checkpoint may omit them.
    let tail = Arc::clone(&shared.tail.lock());
    let mut loaded: Vec<_> =
        wants.into_iter().map(|want| LoadResult { want, message: None, is_unreadable: false }).collect();
    let mut take = Some(take);
    let removed_before = shared.removed_segments.load(Ordering::Acquire);
    let job = move |loader: &Loader, is_last_attempt: bool| {
        if !loader.read(&tail, &mut loaded, &mut decode) && !is_last_attempt {
            return false;
        }
        // A message may have been evicted since the request and its segment removed, which only the owner can tell.
        if loader.shared.removed_segments.load(Ordering::Acquire) == removed_before {
            let damaged = loaded.iter().filter(|result| result.message.is_none() && !result.is_unreadable).count();
            StoreCounters::add(&loader.shared.stats.damaged, damaged as u64);
        }
        take.take().into_iter().for_each(|take| take(std::mem::take(&mut loaded)));
        true
    };
    let mut requests = shared.requests.lock();
    requests.jobs.push_back(Box::new(job));
    let waker = requests.waker.take();
    drop(requests);
    waker.into_iter().for_each(Waker::wake);
}

/// Where rows are read from.
enum RowSource<'s> {
    Segment(&'s Segment, RecordTable),
    /// Rows that are only in the journal.
    Tail(&'s RowMap, RowSeal),
}

impl RowSource<'_> {
    /// Passes the intact rows in the ascending `ranges` to `take`, until it breaks.
    fn scan(
        &self,
        ranges: &[Range<u64>],
        mut take: impl FnMut(VerifiedRow<'_>) -> ControlFlow<()>,
    ) -> Result<(), SegmentError> {
        let mut check = |seal: RowSeal, key: u64, bytes: &[u8]| match seal.read(bytes, key) {
            Some(row) => take(row),
            None => ControlFlow::Continue(()),
        };
        match self {
            Self::Segment(segment, part) => {
                segment.scan_ranges(*part, ranges, |key, bytes| check(segment.seal, key, bytes))?;
            }
            Self::Tail(rows, seal) => {
                let mut found = ranges.iter().flat_map(|range| rows.range(range.clone()));
                let _ = found.try_for_each(|(key, bytes)| check(*seal, *key, bytes));
            }
        }
        Ok(())
    }
}

/// Which of a segment's rows to read for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SearchMode {
    /// The rows listed in the segment's index, if that saves work.
    Indexed,
    /// All rows that could contain the record.
    Complete,
}

/// Returns the indices of the messages that haven't been found yet.
fn missing<M>(loaded: &[LoadResult<M>]) -> Vec<usize> {
    (0..loaded.len()).filter(|index| loaded[*index].message.is_none()).collect()
}

impl Loader {
    /// Reads each missing record from its original segment, or from the one that cleaning moved it to. Returns true if
    /// a complete search failed to read a segment.
    fn search<M>(&self, search: SearchMode, loaded: &mut [LoadResult<M>], decode: Decode<'_, M>) -> bool {
        if loaded.iter().all(|request| request.message.is_some()) {
            return false;
        }
        let shared = &*self.shared;
        let streams = streams(shared);
        let mut has_failed = shared.is_any_broken();
        let originals = streams.iter().map(|(number, stream)| (*number, RecordTable::Stream, stream.clone()));
        let moved = streams.iter().rev().map(|(number, stream)| (*number, RecordTable::Kept, 0..stream.start));
        for (number, part, keys) in originals.chain(moved) {
            let may_be_here = |index: &usize| overlap(&loaded[*index].want.sequences(), &keys);
            let here: Vec<usize> = missing(loaded).into_iter().filter(may_be_here).collect();
            if !here.is_empty() {
                has_failed |= !self.search_table(search, number, part, loaded, &here, decode);
            }
        }
        search == SearchMode::Complete && (has_failed || self.report_suspect_segment(&streams, loaded))
    }

    /// Reads records from one table. Returns false if the segment cannot be read.
    fn search_table<M>(
        &self,
        search: SearchMode,
        number: u64,
        part: RecordTable,
        loaded: &mut [LoadResult<M>],
        which: &[usize],
        decode: Decode<'_, M>,
    ) -> bool {
        // Only hold the segment being read, because the writer waits for readers when it closes one.
        let Some(segment) = self.shared.segments.read().get(&number).map(Arc::clone) else { return false };
        let wants = || which.iter().map(|index| loaded[*index].want);
        let uses_index = match (part, segment.sealed_bounds()) {
            (RecordTable::Stream, _) => wants().any(|want| want.slack > SCAN_SLACK_MAX),
            (RecordTable::Kept, Some(bounds)) if !wants().any(|want| overlap(&want.sequences(), &bounds.kept)) => {
                return true;
            }
            // Most segments with moved records don't contain these ones, and the index is cheaper to open.
            (RecordTable::Kept, _) => true,
        };
        let rows = (search == SearchMode::Indexed && uses_index).then(|| self.indexed_rows(number, wants())).flatten();
        let read = read_from(&RowSource::Segment(&segment, part), rows.as_ref(), loaded, which, decode);
        read.inspect_err(|error| {
            tracing::debug!(%error, segment = number, "failed to read messages");
            self.shared.report_error(number, error);
        })
        .is_ok()
    }

    /// Returns the segment rows that could contain the records, or `None` if there is no usable index.
    fn indexed_rows(&self, number: u64, wants: impl Iterator<Item = LoadRequest>) -> Option<RangeSet> {
        let mut positions = Positions::new();
        wants.for_each(|want| positions.entry(want.queue).or_default().insert(want.position, want.position));
        let mut rows = RangeSet::new();
        for (queue, positions) in &positions {
            let indexes = self.shared.indexes.lock();
            if let Some(index) = indexes.in_memory.get(&number) {
                index.find_rows(*queue, positions, &mut rows)?;
                continue;
            }
            let page = indexes.stored.get(&number)?.page_of(*queue);
            drop(indexes);
            if let Some(page) = page {
                let page = summary::read_bytes(&self.opener, number, page).ok()?;
                queue_index::find_rows(&page, *queue, positions, &mut rows)?;
            }
        }
        Some(rows)
    }

    /// Reports a segment that should contain a missing record, and returns true if there is one. A corrupt B-tree page
    /// can hide intact rows without causing an error, and only scanning the file reveals them.
    fn report_suspect_segment<M>(&self, streams: &[(u64, Range<u64>)], loaded: &[LoadResult<M>]) -> bool {
        let suspect = loaded.iter().filter(|request| request.message.is_none()).find_map(|request| {
            let sequences = request.want.sequences();
            let (number, _) = streams.iter().find(|(_, stream)| stream.contains(&sequences.start))?;
            let home = self.shared.segments.read().get(number).map(Arc::clone)?;
            should_contain_record(&home, sequences.end - 1).then_some(*number)
        });
        suspect.inspect(|number| self.shared.report_error(*number, &SegmentError::damaged_row())).is_some()
    }
}

const fn overlap(a: &Range<u64>, b: &Range<u64>) -> bool {
    a.start < b.end && b.start < a.end
}

/// Returns each segment's number, with the sequence numbers from its base to the next segment's.
fn streams(shared: &SharedState) -> Vec<(u64, Range<u64>)> {
    let segments = shared.segments.read();
    let ends = segments.values().skip(1).map(|next| next.about.base).chain([u64::MAX]);
    segments.iter().zip(ends).map(|((number, segment), end)| (*number, segment.about.base..end)).collect()
}

/// Returns true if a record was written to the stream of a segment that is not known to be corrupt. A record from a
/// removed segment falls after the last row of the preceding one.
fn should_contain_record(segment: &Segment, sequence: u64) -> bool {
    !segment.is_salvaged() && segment.last().is_ok_and(|last| last.is_some_and(|(last, _)| sequence <= last))
}

/// The requests served by one read.
struct RecordLookup<'l, 'd, M> {
    loaded: &'l mut [LoadResult<M>],
    decode: &'l mut (dyn FnMut(usize, LoadedMessage<&[u8]>) -> M + 'd),
    /// Queue, position and index of each request, in ascending order.
    places: Vec<(QueueId, u64, usize)>,
    unanswered: usize,
}

impl<M> RecordLookup<'_, '_, M> {
    /// Passes the index and note of each pending request that the record satisfies to `take`. Returns the result of
    /// [`message::split`].
    fn answers<'b>(
        &self,
        sequence: u64,
        body: &'b [u8],
        mut take: impl FnMut(usize, &'b [u8]),
    ) -> Option<(u64, &'b [u8])> {
        message::split(body, |destination| {
            let place = (destination.queue, destination.position);
            let first = self.places.partition_point(|(queue, position, _)| (*queue, *position) < place);
            let same = self.places[first..].iter().take_while(|(queue, position, _)| (*queue, *position) == place);
            for (_, _, index) in same {
                let request = &self.loaded[*index];
                if request.message.is_none() && request.want.sequences().contains(&sequence) {
                    take(*index, destination.note);
                }
            }
        })
    }

    /// Returns true if the record that starts with `head` may satisfy a request.
    fn may_need(&self, head: &VerifiedRow<'_>) -> bool {
        let mut is_needed = false;
        let beginning = head.body.get(2..).unwrap_or_default();
        let has_all_destinations = self.answers(head.sequence, beginning, |_, _| is_needed = true).is_some();
        is_needed || !has_all_destinations
    }

    fn take(&mut self, sequence: u64, body: &[u8], rows: u32) {
        let mut found = Vec::new();
        let parts = self.answers(sequence, body, |index, note| found.push((index, note)));
        let Some((expires_steady_ms, content)) = parts else { return };
        let expires_steady_ms = (expires_steady_ms != NEVER_STEADY_MS).then_some(expires_steady_ms);
        let len = record::record_len(body.len(), rows);
        for (index, note) in found {
            let user = message::user_of(body);
            let message = (self.decode)(index, LoadedMessage { sequence, len, user, note, content, expires_steady_ms });
            self.unanswered -= usize::from(self.loaded[index].message.replace(message).is_none());
        }
    }
}

/// Reads the requests whose indices are in `which`, restricted to `rows` if provided.
fn read_from<M>(
    source: &RowSource<'_>,
    rows: Option<&RangeSet>,
    loaded: &mut [LoadResult<M>],
    which: &[usize],
    decode: Decode<'_, M>,
) -> Result<(), SegmentError> {
    if which.is_empty() {
        return Ok(());
    }
    let mut sequences = RangeSet::new();
    let mut places = Vec::with_capacity(which.len());
    for index in which {
        let want = loaded[*index].want;
        sequences.insert(want.sequence, want.sequences().end - 1);
        places.push((want.queue, want.position, *index));
    }
    places.sort_unstable();
    let rows = rows.unwrap_or(&sequences);
    let ranges = sequences.iter().flat_map(|(first, last)| rows.within(first, last));
    let ranges: Vec<Range<u64>> = ranges.map(|(first, last)| first..last + 1).collect();
    if ranges.is_empty() {
        return Ok(());
    }
    let mut lookup = RecordLookup { loaded, decode, places, unanswered: which.len() };
    let mut heads: Vec<(u64, Vec<u8>)> = Vec::new();
    source.scan(&ranges, |row| {
        match row.kind {
            RowKind::Message => lookup.take(row.sequence, row.body, 1),
            RowKind::Head if lookup.may_need(&row) => heads.push((row.sequence, row.body.to_vec())),
            _ => {}
        }
        if lookup.unanswered == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    for (sequence, head) in heads {
        if let Some((body, rows)) = assemble(source, sequence, &head)? {
            lookup.take(sequence, &body, rows);
        }
    }
    Ok(())
}

/// Reassembles a multi-row record's body and returns it with the row count, or `None` if a part is corrupt.
fn assemble(source: &RowSource<'_>, sequence: u64, head: &[u8]) -> Result<Option<(Vec<u8>, u32)>, SegmentError> {
    let Some((count, first)) = head.split_first_chunk::<2>() else { return Ok(None) };
    let count = u16::from_le_bytes(*count);
    let mut body = first.to_vec();
    let mut chunks = 0;
    let keys = sequence + 1..sequence + 1 + u64::from(count);
    source.scan(&[keys], |row| {
        if row.kind == RowKind::Chunk {
            body.extend_from_slice(row.body);
            chunks += 1;
        }
        ControlFlow::Continue(())
    })?;
    Ok((chunks == count).then_some((body, u32::from(count) + 1)))
}
