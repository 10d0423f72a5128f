//! The loader: a step function that reads messages back, so that an event loop does not wait for the disk.

use std::{
    collections::VecDeque,
    ops::{ControlFlow, Range},
    sync::Arc,
    task::Waker,
    time::Instant,
};

use super::{shared::Shared, steps::Step};
use crate::{
    files::{
        journal::{RowMap, Tail},
        segment::{Part, Segment, SegmentError},
    },
    format::{
        change::QueueId,
        message::{self, NEVER_STEADY_MS},
        record::{self, Kind, Row, Seal},
    },
    limits::{READ_MESSAGES_MAX, REREAD_PAUSE, REREADS},
    state::intervals::Intervals,
    stats::Stats,
};

/// A request for a stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Want {
    /// Lowest sequence number that the record can have.
    pub sequence: u64,
    /// Number of further sequence numbers that it can have; 0 if `sequence` is exact.
    pub slack: u16,
    /// Queue that holds the message.
    pub queue: QueueId,
    /// Position of the message in the queue.
    pub position: u64,
}

impl Want {
    fn sequences(&self) -> Range<u64> {
        self.sequence..self.sequence.saturating_add(u64::from(self.slack) + 1)
    }
}

/// Result of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loaded<M = LoadedMessage> {
    /// The request.
    pub want: Want,
    /// The message. `None` if the record is damaged or lost, or if `is_unreadable` is true.
    pub message: Option<M>,
    /// True if the file could not be opened or read. The message may be readable later.
    pub is_unreadable: bool,
}

/// A message as submitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadedMessage<B = Vec<u8>> {
    /// Sequence number of the record.
    pub sequence: u64,
    /// Length of the record in bytes.
    pub len: u32,
    /// The note of the destination.
    pub note: B,
    /// Content of the message.
    pub content: B,
    /// Expiry in steady milliseconds; `None` if the message does not expire.
    pub expires_steady_ms: Option<u64>,
}

impl LoadedMessage<&[u8]> {
    pub(super) fn copy(&self) -> LoadedMessage {
        LoadedMessage {
            sequence: self.sequence,
            len: self.len,
            note: self.note.to_vec(),
            content: self.content.to_vec(),
            expires_steady_ms: self.expires_steady_ms,
        }
    }
}

/// Function that gets the index of a request, and its message in the memory of the file's cache.
type Decode<'d, M> = &'d mut dyn FnMut(usize, LoadedMessage<&[u8]>) -> M;

/// One attempt at a request. Returns true if the request is answered. The last attempt always answers.
type Job = Box<dyn FnMut(&Loader, bool) -> bool + Send>;

/// Requests that wait for the loader. The owner has at most one request per queue, so their number is bounded.
#[derive(Default)]
pub(crate) struct Requests {
    jobs: VecDeque<Job>,
    /// Waker of the loader, while the loader waits.
    waker: Option<Waker>,
    is_closed: bool,
}

impl Requests {
    /// Lets the loader stop after the last request. Returns its waker.
    pub(crate) fn close(&mut self) -> Option<Waker> {
        self.is_closed = true;
        self.waker.take()
    }
}

impl std::fmt::Debug for Requests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Requests").field("jobs", &self.jobs.len()).finish_non_exhaustive()
    }
}

/// The loader of a store. [`Store::open`](crate::Store::open) runs the steps on a separate thread.
#[derive(Debug)]
pub struct Loader {
    shared: Arc<Shared>,
    seal: Seal,
    /// Failed attempts at the first request, and the time of the next attempt.
    rereads: usize,
    reread_at: Option<Instant>,
}

impl Loader {
    pub(crate) const fn new(shared: Arc<Shared>, seal: Seal) -> Self {
        Self { shared, seal, rereads: 0, reread_at: None }
    }

    /// Answers the next request, which may wait for the disk. `waker` is woken when a request arrives.
    pub fn step(&mut self, now: Instant, waker: &Waker) -> Step {
        if self.reread_at.is_some_and(|at| now < at) {
            return Step::Wait(self.reread_at);
        }
        let mut requests = self.shared.requests.lock();
        let Some(mut job) = requests.jobs.pop_front() else {
            requests.waker = Some(waker.clone());
            return if requests.is_closed { Step::Stopped } else { Step::Wait(None) };
        };
        drop(requests);
        if job(self, self.rereads == REREADS) {
            self.rereads = 0;
        } else {
            // A segment has returned errors and is being reopened. Its messages are not lost.
            self.shared.requests.lock().jobs.push_front(job);
            self.rereads += 1;
            self.reread_at = Some(now + REREAD_PAUSE);
        }
        Step::Again
    }

    /// Reads the messages that are still missing. Returns false if a segment could not be read, and may have some.
    fn read<M>(&self, tail: &Tail, loaded: &mut [Loaded<M>], decode: Decode<'_, M>) -> bool {
        let mut is_complete = true;
        for (some, first) in loaded.chunks_mut(READ_MESSAGES_MAX).zip((0..).step_by(READ_MESSAGES_MAX)) {
            let decode = &mut |index, one: LoadedMessage<&[u8]>| decode(first + index, one);
            // A read from memory cannot fail.
            let _ = read_from(&Source::Tail(&tail.read(), self.seal), some, &missing(some), decode);
            // Cleaning may move a record and remove its segment between the lookup and the read. Try once more.
            let has_erred = (0..2).any(|_| read_some(&self.shared, some, &missing(some), decode));
            some.iter_mut().for_each(|one| one.is_unreadable = has_erred && one.message.is_none());
            is_complete &= !some.iter().any(|one| one.is_unreadable);
        }
        is_complete
    }
}

/// Asks the loader for messages. [`Store::load_with`](crate::Store::load_with) describes the arguments.
pub(super) fn request<M: Send + 'static>(
    shared: &Shared,
    wants: Vec<Want>,
    mut decode: impl FnMut(usize, LoadedMessage<&[u8]>) -> M + Send + 'static,
    take: impl FnOnce(Vec<Loaded<M>>) + Send + 'static,
) {
    // Taken now, while the owner still wants the messages. A later checkpoint may leave them out.
    let tail = Arc::clone(&shared.tail.lock());
    let mut loaded: Vec<_> =
        wants.into_iter().map(|want| Loaded { want, message: None, is_unreadable: false }).collect();
    let mut take = Some(take);
    let job = move |loader: &Loader, is_last_attempt: bool| {
        if !loader.read(&tail, &mut loaded, &mut decode) && !is_last_attempt {
            return false;
        }
        let damaged = loaded.iter().filter(|one| one.message.is_none() && !one.is_unreadable).count();
        Stats::add(&loader.shared.stats.damaged, damaged as u64);
        take.take().into_iter().for_each(|take| take(std::mem::take(&mut loaded)));
        true
    };
    let mut requests = shared.requests.lock();
    requests.jobs.push_back(Box::new(job));
    let waker = requests.waker.take();
    drop(requests);
    waker.into_iter().for_each(Waker::wake);
}

/// Place from which rows are read.
enum Source<'s> {
    Segment(&'s Segment, Part),
    /// Rows that only the journal has.
    Tail(&'s RowMap, Seal),
}

impl Source<'_> {
    /// Passes the sound rows in ascending ranges to `take`, until `take` breaks.
    fn scan(
        &self,
        ranges: &[Range<u64>],
        mut take: impl FnMut(Row<'_>) -> ControlFlow<()>,
    ) -> Result<(), SegmentError> {
        let mut check = |seal: Seal, key: u64, bytes: &[u8]| match seal.read(bytes, key) {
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

/// Returns the indices of the messages that were not found so far.
fn missing<M>(loaded: &[Loaded<M>]) -> Vec<usize> {
    (0..loaded.len()).filter(|index| loaded[*index].message.is_none()).collect()
}

/// Reads each record from its original segment, or from the segment to which cleaning has moved it. Returns true if a
/// segment could not be read.
fn read_some<M>(shared: &Shared, loaded: &mut [Loaded<M>], which: &[usize], decode: Decode<'_, M>) -> bool {
    if which.is_empty() {
        return false;
    }
    // Only the segment that is being read is held, because the writer waits for its readers when it closes one.
    let segment = |number: u64| shared.segments.read().get(&number).map(Arc::clone);
    let streams = streams(shared);
    let mut has_erred = shared.is_any_broken();
    let mut look = |number: u64, part, loaded: &mut [Loaded<M>], which: &[usize]| {
        let Some(segment) = segment(number) else {
            has_erred = true;
            return;
        };
        if let Err(error) = read_from(&Source::Segment(&segment, part), loaded, which, decode) {
            tracing::debug!(%error, segment = number, "messages could not be read");
            shared.report_error(number, &error);
            has_erred = true;
        }
    };
    for (number, stream) in &streams {
        let overlaps = |sequences: Range<u64>| sequences.start < stream.end && stream.start < sequences.end;
        let may_be_here = |index: &usize| loaded[*index].message.is_none() && overlaps(loaded[*index].want.sequences());
        let here: Vec<usize> = which.iter().copied().filter(may_be_here).collect();
        if !here.is_empty() {
            look(*number, Part::Stream, loaded, &here);
        }
    }
    for (number, _) in streams.iter().rev() {
        let missing: Vec<usize> = which.iter().copied().filter(|index| loaded[*index].message.is_none()).collect();
        if missing.is_empty() {
            break;
        }
        look(*number, Part::Kept, loaded, &missing);
    }
    if has_erred {
        return true;
    }
    // A damaged page of the tree can hide sound rows without an error. Only a search of the file tells.
    for one in which.iter().map(|index| &loaded[*index]).filter(|one| one.message.is_none()) {
        let sequences = one.want.sequences();
        let home = streams.iter().find(|(_, stream)| stream.contains(&sequences.start));
        let home = home.and_then(|(number, _)| segment(*number));
        if let Some(home) = home.filter(|home| should_have(home, sequences.end - 1)) {
            shared.report_error(home.about.number, &SegmentError::damaged_row());
            return true;
        }
    }
    false
}

/// Returns the number of each segment, with the sequence numbers from its base to that of the next one.
fn streams(shared: &Shared) -> Vec<(u64, Range<u64>)> {
    let segments = shared.segments.read();
    let ends = segments.values().skip(1).map(|next| next.about.base).chain([u64::MAX]);
    segments.iter().zip(ends).map(|((number, segment), end)| (*number, segment.about.base..end)).collect()
}

/// Returns true if a record was written to the stream of a segment that is not known to be damaged. The record of a
/// segment that is gone comes after the last row of the segment before that one.
fn should_have(segment: &Segment, sequence: u64) -> bool {
    !segment.is_salvaged() && segment.last().is_ok_and(|last| last.is_some_and(|(last, _)| sequence <= last))
}

/// Requests that one read answers.
struct Lookup<'l, 'd, M> {
    loaded: &'l mut [Loaded<M>],
    decode: &'l mut (dyn FnMut(usize, LoadedMessage<&[u8]>) -> M + 'd),
    /// Queue, position and index of each request, in ascending order.
    places: Vec<(QueueId, u64, usize)>,
    unanswered: usize,
}

impl<M> Lookup<'_, '_, M> {
    /// Passes the index and the note of each open request that a record answers to `take`. Returns what
    /// [`message::split`] does.
    fn answers<'b>(
        &self,
        sequence: u64,
        body: &'b [u8],
        mut take: impl FnMut(usize, &'b [u8]),
    ) -> Option<(u64, &'b [u8])> {
        message::split(body, |one| {
            let place = (one.queue, one.position);
            let first = self.places.partition_point(|(queue, position, _)| (*queue, *position) < place);
            let same = self.places[first..].iter().take_while(|(queue, position, _)| (*queue, *position) == place);
            for (_, _, index) in same {
                let request = &self.loaded[*index];
                if request.message.is_none() && request.want.sequences().contains(&sequence) {
                    take(*index, one.note);
                }
            }
        })
    }

    /// Returns true if the record of a head may answer a request.
    fn may_need(&self, head: &Row<'_>) -> bool {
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
            let message = (self.decode)(index, LoadedMessage { sequence, len, note, content, expires_steady_ms });
            self.unanswered -= usize::from(self.loaded[index].message.replace(message).is_none());
        }
    }
}

fn read_from<M>(
    source: &Source<'_>,
    loaded: &mut [Loaded<M>],
    which: &[usize],
    decode: Decode<'_, M>,
) -> Result<(), SegmentError> {
    if which.is_empty() {
        return Ok(());
    }
    let mut sequences = Intervals::default();
    let mut places = Vec::with_capacity(which.len());
    for index in which {
        let want = loaded[*index].want;
        sequences.insert(want.sequence, want.sequences().end - 1);
        places.push((want.queue, want.position, *index));
    }
    places.sort_unstable();
    let ranges: Vec<Range<u64>> = sequences.iter().map(|(first, last)| first..last + 1).collect();
    let mut lookup = Lookup { loaded, decode, places, unanswered: which.len() };
    let mut heads: Vec<(u64, Vec<u8>)> = Vec::new();
    source.scan(&ranges, |row| {
        match row.kind {
            Kind::Message => lookup.take(row.sequence, row.body, 1),
            Kind::Head if lookup.may_need(&row) => heads.push((row.sequence, row.body.to_vec())),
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

/// Returns the whole body of a record with several rows, and their number; `None` if a part is damaged.
fn assemble(source: &Source<'_>, sequence: u64, head: &[u8]) -> Result<Option<(Vec<u8>, u32)>, SegmentError> {
    let Some((count, first)) = head.split_first_chunk::<2>() else { return Ok(None) };
    let count = u16::from_le_bytes(*count);
    let mut body = first.to_vec();
    let mut chunks = 0;
    let keys = sequence + 1..sequence + 1 + u64::from(count);
    source.scan(&[keys], |row| {
        if row.kind == Kind::Chunk {
            body.extend_from_slice(row.body);
            chunks += 1;
        }
        ControlFlow::Continue(())
    })?;
    Ok((chunks == count).then_some((body, u32::from(count) + 1)))
}
