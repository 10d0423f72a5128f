//! Loader thread: reads messages back, so that an event loop does not wait for the disk.

use std::{collections::VecDeque, sync::Arc, thread::JoinHandle};

use parking_lot::{Condvar, Mutex};

use crate::{
    change::QueueId,
    limits::{READ_ROWS_MAX, REREAD_PAUSE, REREADS},
    message::{self, NEVER_UNIX_MS},
    record::Kind,
    segment::{Part, Segment, SegmentError},
    stats::Stats,
    store::{Shared, Store},
};

/// A request for a stored message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Want {
    /// Sequence number of the record.
    pub sequence: u64,
    /// Queue that holds the message.
    pub queue: QueueId,
    /// Position of the message in the queue.
    pub position: u64,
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
    /// The note of the destination.
    pub note: B,
    /// Content of the message.
    pub content: B,
    /// Expiry in steady milliseconds; `None` if the message does not expire.
    pub expires_unix_ms: Option<u64>,
}

impl LoadedMessage<&[u8]> {
    fn copy(&self) -> LoadedMessage {
        LoadedMessage {
            note: self.note.to_vec(),
            content: self.content.to_vec(),
            expires_unix_ms: self.expires_unix_ms,
        }
    }
}

/// Function that gets the index of a request, and its message in the memory of the file's cache.
type Decode<'d, M> = &'d mut dyn FnMut(usize, LoadedMessage<&[u8]>) -> M;

type Job = Box<dyn FnOnce(&Shared) + Send>;

#[derive(Default)]
struct Waiting {
    jobs: VecDeque<Job>,
    is_stopped: bool,
}

/// Handle of the loader thread.
pub(crate) struct Loader {
    waiting: Arc<(Mutex<Waiting>, Condvar)>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl std::fmt::Debug for Loader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Loader")
    }
}

impl Loader {
    pub(crate) fn start(shared: Arc<Shared>) -> std::io::Result<Self> {
        let waiting = Arc::new((Mutex::new(Waiting::default()), Condvar::new()));
        let jobs = Arc::clone(&waiting);
        let run = move || {
            let (waiting, to_load) = &*jobs;
            loop {
                let mut guard = waiting.lock();
                let job = loop {
                    if let Some(job) = guard.jobs.pop_front() {
                        break job;
                    }
                    if guard.is_stopped {
                        return;
                    }
                    to_load.wait(&mut guard);
                };
                drop(guard);
                job(&shared);
            }
        };
        let thread = std::thread::Builder::new().name("primer-load".to_owned()).spawn(run)?;
        Ok(Self { waiting, thread: Mutex::new(Some(thread)) })
    }

    /// Queues a request. The owner has at most one request per queue, so the number of waiting requests is bounded.
    fn load(&self, job: Job) {
        let (waiting, to_load) = &*self.waiting;
        waiting.lock().jobs.push_back(job);
        to_load.notify_one();
    }

    pub(crate) fn stop(&self) {
        let (waiting, to_load) = &*self.waiting;
        waiting.lock().is_stopped = true;
        to_load.notify_one();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.thread().id() != std::thread::current().id()
        {
            let _it_has_said_why = thread.join();
        }
    }
}

impl Store {
    /// Reads messages on the store's own thread and passes them to `take`, in the order of `wants`.
    pub fn load(&self, wants: Vec<Want>, take: impl FnOnce(Vec<Loaded>) + Send + 'static) {
        self.load_with(wants, |_, message| message.copy(), take);
    }

    /// Like [`load`](Self::load), without copies: `decode` gets the index of each want with its message, in any order.
    /// `decode` runs within a read transaction, and must not wait.
    pub fn load_with<M>(
        &self,
        wants: Vec<Want>,
        mut decode: impl FnMut(usize, LoadedMessage<&[u8]>) -> M + Send + 'static,
        take: impl FnOnce(Vec<Loaded<M>>) + Send + 'static,
    ) {
        self.loader.load(Box::new(move |shared| take(read(shared, wants, &mut decode))));
    }
}

fn read<M>(shared: &Shared, wants: Vec<Want>, decode: Decode<'_, M>) -> Vec<Loaded<M>> {
    let mut loaded: Vec<Loaded<M>> =
        wants.into_iter().map(|want| Loaded { want, message: None, is_unreadable: false }).collect();
    for (some, first) in loaded.chunks_mut(READ_ROWS_MAX).zip((0..).step_by(READ_ROWS_MAX)) {
        let (mut looks, mut rereads) = (0, 0);
        loop {
            let missing: Vec<usize> = (0..some.len()).filter(|index| some[*index].message.is_none()).collect();
            if missing.is_empty() {
                break;
            }
            let has_erred = read_some(shared, some, &missing, &mut |index, one| decode(first + index, one));
            if has_erred && rereads < REREADS {
                // A segment has returned errors and is being reopened. Its messages are not lost.
                rereads += 1;
                std::thread::park_timeout(REREAD_PAUSE);
                continue;
            }
            // Cleaning may move a record and remove its segment between the lookup and the read. Try once more.
            looks += 1;
            if looks == 2 || has_erred {
                some.iter_mut().for_each(|one| one.is_unreadable = has_erred && one.message.is_none());
                break;
            }
        }
        let damaged = some.iter().filter(|one| one.message.is_none() && !one.is_unreadable).count();
        Stats::add(&shared.stats.damaged, damaged as u64);
    }
    loaded
}

/// Reads each record from its original segment, or from the segment to which cleaning has moved it. Returns true if a
/// segment could not be read.
fn read_some<M>(shared: &Shared, loaded: &mut [Loaded<M>], which: &[usize], decode: Decode<'_, M>) -> bool {
    let segments: Vec<Arc<Segment>> = shared.segments.read().values().map(Arc::clone).collect();
    let mut has_erred = shared.is_any_broken();
    let mut look = |segment: &Segment, part, loaded: &mut [Loaded<M>], which: &[usize]| {
        if let Err(error) = read_from(segment, part, loaded, which, decode) {
            tracing::warn!(%error, segment = segment.about.number, "messages could not be read");
            shared.report_broken(segment.about.number);
            has_erred = true;
        }
    };
    let home = |sequence: u64| segments.iter().rposition(|segment| segment.about.base <= sequence);
    let mut at_home: Vec<(Option<usize>, usize)> =
        which.iter().map(|index| (home(loaded[*index].want.sequence), *index)).collect();
    at_home.sort_unstable();
    for same in at_home.chunk_by(|a, b| a.0 == b.0) {
        let segment = same.first().and_then(|(at, _)| segments.get((*at)?));
        let which: Vec<usize> = same.iter().map(|(_, index)| *index).collect();
        if let Some(segment) = segment {
            look(segment, Part::Stream, loaded, &which);
        }
    }
    for segment in segments.iter().rev() {
        let missing: Vec<usize> = which.iter().copied().filter(|index| loaded[*index].message.is_none()).collect();
        if missing.is_empty() {
            break;
        }
        look(segment, Part::Kept, loaded, &missing);
    }
    has_erred
}

fn read_from<M>(
    segment: &Segment,
    part: Part,
    loaded: &mut [Loaded<M>],
    which: &[usize],
    decode: Decode<'_, M>,
) -> Result<(), SegmentError> {
    let keys: Vec<u64> = which.iter().map(|index| loaded[*index].want.sequence).collect();
    let mut heads: Vec<(usize, Vec<u8>)> = Vec::new();
    segment.get_each(part, &keys, |at, bytes| {
        let index = which[at];
        let want = loaded[index].want;
        let Some(row) = bytes.and_then(|bytes| segment.seal.read(bytes, want.sequence)) else { return };
        match row.kind {
            Kind::Message => loaded[index].message = message_of(row.body, &want).map(|one| decode(index, one)),
            Kind::Head => heads.push((index, row.body.to_vec())),
            _ => {}
        }
    })?;
    for (index, head) in heads {
        let want = loaded[index].want;
        if let Some(body) = assemble(segment, part, want.sequence, &head)? {
            loaded[index].message = message_of(&body, &want).map(|one| decode(index, one));
        }
    }
    Ok(())
}

/// Returns the whole body of a record with several rows, or `None` if a part is damaged.
pub(crate) fn assemble(
    segment: &Segment,
    part: Part,
    sequence: u64,
    head: &[u8],
) -> Result<Option<Vec<u8>>, SegmentError> {
    let Some((count, first)) = head.split_first_chunk::<2>() else { return Ok(None) };
    let count = u64::from(u16::from_le_bytes(*count));
    let mut body = first.to_vec();
    let keys: Vec<u64> = (sequence + 1..=sequence + count).collect();
    let mut is_whole = true;
    segment.get_each(part, &keys, |index, bytes| {
        match bytes.and_then(|bytes| segment.seal.read(bytes, keys[index])).filter(|row| row.kind == Kind::Chunk) {
            Some(row) => body.extend_from_slice(row.body),
            None => is_whole = false,
        }
    })?;
    Ok(is_whole.then_some(body))
}

fn message_of<'b>(body: &'b [u8], want: &Want) -> Option<LoadedMessage<&'b [u8]>> {
    let mut note = None;
    let (expires_unix_ms, content) = message::split(body, |one| {
        note = note.or(((one.queue, one.position) == (want.queue, want.position)).then_some(one.note));
    })?;
    let expires_unix_ms = (expires_unix_ms != NEVER_UNIX_MS).then_some(expires_unix_ms);
    Some(LoadedMessage { note: note?, content, expires_unix_ms })
}
