//! The store's public interface: submitting drafts, waiting for commits, loading messages, and closing.

pub(crate) mod error;
pub(crate) mod eviction;
pub(crate) mod image;
pub(crate) mod image_hold;
pub(crate) mod loader;
pub(crate) mod shared;
pub(crate) mod steps;
pub(crate) mod writer;

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    task::Waker,
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;

use self::{
    error::DiskError,
    image::{Image, ImageHandle},
    loader::{LoadRequest, LoadResult, LoadedMessage, Loader},
    shared::{Piggyback, SharedState, StoreHealth, StoreRefusal},
    writer::Writer,
};
use crate::{
    commit::{
        draft::{Draft, Patience},
        pending::Urgency,
    },
    disk::Disk,
    files::run::{MetaReader, ScanItem},
    format::{
        change::{Location, QueueId, StoreChange},
        ticket::Ticket,
    },
    limits::{PENDING_BYTES_HARD, PENDING_BYTES_SOFT, WRITER_POLL},
    options::{Options, Sync},
    recover::{self, OpenError, RecoveryReport},
    state::{StoreState, ledger::Positions},
    stats::{Cause, StoreCounters, StoreStats},
};

/// Identifies one draft's commit. Commits complete in ID order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub(crate) u64);

impl CommitId {
    /// A commit that is already durable, for callers that don't need to wait.
    pub const NOW: Self = Self(0);
}

/// A newly opened store, with its writer and loader.
#[derive(Debug)]
pub struct OpenedStore {
    /// The store, which does nothing unless the caller steps the writer and the loader.
    pub store: Store,
    /// Commits drafts when stepped.
    pub writer: Writer,
    /// Loads messages when stepped.
    pub loader: Loader,
    /// The recovered state of all queues.
    pub state: StoreState,
    /// What recovery found.
    pub report: RecoveryReport,
}

/// A running store. Dropping the store [closes](Self::close) it.
#[derive(Debug)]
pub struct Store {
    pub(crate) shared: Arc<SharedState>,
    writer: Mutex<Option<JoinHandle<()>>>,
    loader: Mutex<Option<JoinHandle<()>>>,
}

impl Store {
    /// Opens the store, or creates one in an empty directory. Calls `visit` with the complete [`StoreState`] for every
    /// message that a queue holds, once per queue. Whole messages are visited in commit order.
    ///
    /// With a `meta_reader`, the store keeps summaries of its older files. Most of the messages in those files are then
    /// reported as runs, without being read.
    ///
    /// # Errors
    /// Returns an error if nothing can be read or written, or if the files have an unknown format. Corruption is not an
    /// error; see [`RecoveryReport`].
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        meta_reader: Option<MetaReader>,
        visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Result<(Self, StoreState, RecoveryReport), OpenError> {
        let OpenedStore { store, mut writer, mut loader, state, report } =
            Self::open_without_threads(disk, options, Instant::now(), meta_reader, visit)?;
        let writing = steps::spawn("primer-store", WRITER_POLL, move |now, waker| writer.step(now, waker));
        *store.writer.lock() = Some(writing.map_err(OpenError::Thread)?);
        let loading = steps::spawn("primer-load", Duration::ZERO, move |now, waker| loader.step(now, waker));
        *store.loader.lock() = Some(loading.map_err(OpenError::Thread)?);
        Ok((store, state, report))
    }

    /// Like [`open`](Self::open), but the caller steps the writer and the loader, for example in a simulator. `now` is
    /// the time on the caller's clock.
    ///
    /// # Errors
    /// Fails for the same reasons as [`open`](Self::open).
    #[expect(clippy::needless_pass_by_value, reason = "the store retains this argument")]
    pub fn open_without_threads(
        disk: Arc<dyn Disk>,
        options: Options,
        now: Instant,
        meta_reader: Option<MetaReader>,
        visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Result<OpenedStore, OpenError> {
        let stats = Arc::new(StoreCounters::default());
        stats.set_cause(Cause::Checkpoints);
        let recovered = recover::recover(&disk, &options, &stats, meta_reader.is_some(), visit)?;
        disk.started();
        let shared = Arc::new(SharedState::new(options, stats, recovered.next_queue));
        let state = recovered.state.clone();
        let report = recovered.report.clone();
        let loader = Loader::new(Arc::clone(&shared), recovered.opener.clone());
        let writer = Writer::new(Arc::clone(&shared), recovered, meta_reader, now);
        let store = Self { shared, writer: Mutex::default(), loader: Mutex::default() };
        Ok(OpenedStore { store, writer, loader, state, report })
    }

    /// Allocates a queue ID that has never been used.
    #[must_use]
    pub fn new_queue(&self) -> QueueId {
        QueueId(self.shared.next_queue.fetch_add(1, Ordering::Relaxed))
    }

    /// Checks whether the store is currently accepting messages.
    ///
    /// # Errors
    /// Returns the reason if messages are being rejected.
    pub fn admits(&self) -> Result<(), StoreRefusal> {
        if let Some(refusal) = StoreHealth::refusal(self.shared.health.load(Ordering::Acquire)) {
            return Err(refusal);
        }
        if self.shared.pending_bytes.load(Ordering::Relaxed) > PENDING_BYTES_HARD as u64 {
            return Err(StoreRefusal::Overloaded);
        }
        Ok(())
    }

    /// Returns true while not even changes can be written, because the disk has failed or is full, including the
    /// reserve.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.shared.is_read_only()
    }

    /// Returns true if the store is read-only, or has been at any point since `commit` completed.
    #[must_use]
    pub fn was_read_only_since(&self, commit: CommitId) -> bool {
        self.is_read_only() || commit.0 <= self.shared.last_read_only.load(Ordering::Acquire)
    }

    /// Returns true if publishers should be throttled.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        let soft = (PENDING_BYTES_SOFT as u64).min(self.shared.options.load().segment_bytes() / 2);
        self.shared.pending_bytes.load(Ordering::Relaxed) > soft || self.shared.is_freeing_space.load(Ordering::Acquire)
    }

    /// Returns true if the pending drafts have grown to twice the size at which the store is
    /// [congested](Self::is_congested). This requires many concurrent publishers or large messages.
    #[must_use]
    pub fn is_backed_up(&self) -> bool {
        self.shared.pending_bytes.load(Ordering::Relaxed) > 2 * PENDING_BYTES_SOFT as u64
    }

    /// Returns the maximum size of one draft's messages in bytes. The same limit applies to its changes. A larger draft
    /// is rejected, and its group fails.
    #[must_use]
    pub fn draft_bytes_max(&self) -> usize {
        // A row may occupy twice its length in a file.
        usize::try_from(self.shared.options.load().draft_cost_max() / 9 * 4).unwrap_or(usize::MAX)
    }

    /// Registers a change to write along with other commits, at most once per second. Suitable for data that does not
    /// justify a commit of its own. Only the first call has an effect.
    pub fn on_commit(&self, change: impl Fn() -> StoreChange + Send + std::marker::Sync + 'static) {
        // Only the first call has an effect.
        let _ = self.shared.piggyback.set(Piggyback(Box::new(change)));
    }

    /// Submits a draft and returns its commit. Once the commit completes, the draft and all earlier ones are durable.
    /// With [`Sync::Background`], the returned commit counts as durable immediately.
    pub fn submit(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.flush() } else { self.hand_over(draft, Urgency::Everything) }
    }

    /// Like [`submit`](Self::submit), but the commit only covers the draft's messages. If all destinations release the
    /// messages first, it completes without a write. The writer waits for those releases if the destinations are
    /// [prompt](crate::LatencyProbe).
    pub fn submit_messages(&self, draft: Draft) -> CommitId {
        if draft.entries.is_empty() { self.submit(draft) } else { self.hand_over(draft, Urgency::Messages) }
    }

    /// Submits an unawaited draft, such as QoS 0 messages. The commit completes once the draft is written and would
    /// survive a process crash. It survives a power loss after the next sync.
    pub fn write(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.last() } else { self.hand_over(draft, Urgency::Written) }
    }

    /// Like [`write`](Self::write), but the draft may wait up to 50 ms to be batched with others.
    pub fn note(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.last() } else { self.hand_over(draft, Urgency::Soon) }
    }

    /// Returns a commit that makes all earlier drafts durable, regardless of the [`Sync`] option.
    pub fn flush(&self) -> CommitId {
        let pending = self.shared.pending.lock();
        if pending.ends_with_sync() || self.shared.synced.load(Ordering::Acquire) == pending.last {
            return CommitId(pending.last);
        }
        drop(pending);
        self.hand_over(Draft { sync: Some(Sync::Batch), ..Draft::default() }, Urgency::Everything)
    }

    /// Returns true if the commit has been synced. Only meaningful if it did not fail.
    #[must_use]
    pub fn is_synced(&self, commit: CommitId) -> bool {
        commit.0 <= self.shared.synced.load(Ordering::Acquire)
    }

    fn hand_over(&self, mut draft: Draft, urgency: Urgency) -> CommitId {
        let mut pending = self.shared.pending.lock();
        if pending.is_stopped {
            pending.last += 1;
            let number = pending.last;
            self.shared.mark_failed(number, number);
            drop(pending);
            draft.refuse();
            self.shared.end(number..=number, false);
            return CommitId(number);
        }
        let sync = self.shared.sync_of(&draft);
        draft.sync = Some(sync); // the option may change before the writer takes the draft
        let urgency = if sync == Sync::Background { urgency.min(Urgency::Written) } else { urgency };
        // Other drafts' commits must not determine whether this draft's moves are applied.
        let is_alone = sync == Sync::Each && !draft.moves.is_empty();
        let waker = pending.add(draft, urgency, is_alone);
        let number = pending.last;
        self.shared.pending_bytes.store(pending.bytes as u64, Ordering::Relaxed);
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
        if sync == Sync::Background { CommitId::NOW } else { CommitId(number) }
    }

    /// Returns how long this many messages may wait for more. Intended for an owner with a single commit in flight,
    /// which gathers messages itself and then submits an [impatient](Patience::Impatient) draft.
    #[must_use]
    pub fn gather_time(&self, patience: Patience, messages: usize) -> Duration {
        self.shared.gather_time(patience, messages)
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        self.shared.options.load_full()
    }

    /// Changes the options for subsequent drafts. [`Options::budget_bytes`] is left unchanged, because file lengths are
    /// derived from it.
    pub fn set_options(&self, options: &Options) {
        let budget_bytes = self.shared.options.load().budget_bytes;
        self.shared.options.store(Arc::new(Options { budget_bytes, ..options.clone() }));
    }

    /// Returns [`Options::delivery_wait`].
    #[must_use]
    pub fn delivery_wait(&self) -> Duration {
        self.shared.options.load().delivery_wait
    }

    /// Returns the next commit to complete. A caller waiting for another publisher's message should check again after
    /// each commit, because the message may be in a later one.
    #[must_use]
    pub fn next(&self) -> CommitId {
        CommitId(self.shared.done.load(Ordering::Acquire) + 1)
    }

    /// Returns the last submitted draft's commit. Once it completes, so have all earlier drafts. They aren't
    /// necessarily synced; see [`flush`](Self::flush).
    #[must_use]
    pub fn last(&self) -> CommitId {
        CommitId(self.shared.pending.lock().last)
    }

    /// Stops all drafts submitted so far from waiting for other drafts or for deliveries, because a caller needs them
    /// written.
    pub fn hurry(&self) {
        self.shared.notify_writer(|pending| pending.hurried = pending.last);
    }

    /// Returns a commit's outcome: `None` while it is pending, or `Some(false)` if it failed.
    #[must_use]
    pub fn outcome(&self, commit: CommitId) -> Option<bool> {
        if commit.0 > self.shared.done.load(Ordering::Acquire) {
            return None;
        }
        let is_durable =
            !self.shared.has_failed.load(Ordering::Acquire) || !self.shared.failed.lock().contains(commit.0);
        Some(is_durable)
    }

    /// Returns the last commit that failed.
    #[must_use]
    pub fn last_failed(&self) -> Option<CommitId> {
        self.shared.failed.lock().iter().last().map(|(_, last)| CommitId(last))
    }

    /// Registers `waker` to be woken when the commit completes. Returns false if it already has.
    #[must_use]
    pub fn wake_when(&self, commit: CommitId, waker: &Waker) -> bool {
        let mut waiters = self.shared.waiters.lock();
        if self.outcome(commit).is_some() {
            return false;
        }
        waiters.push((commit.0, waker.clone()));
        true
    }

    /// Waits for a commit to complete, and returns true if it is durable.
    pub async fn ended(&self, commit: CommitId) -> bool {
        std::future::poll_fn(|cx| match self.outcome(commit) {
            Some(is_durable) => std::task::Poll::Ready(is_durable),
            None if self.wake_when(commit, cx.waker()) => std::task::Poll::Pending,
            None => std::task::Poll::Ready(self.outcome(commit).unwrap_or(false)),
        })
        .await
    }

    /// Waits until a commit is durable.
    ///
    /// # Errors
    /// Returns the reason for the latest failure, which may belong to this commit or a later one.
    pub async fn durable(&self, commit: CommitId) -> Result<(), DiskError> {
        if self.ended(commit).await { Ok(()) } else { Err(self.shared.last_error.lock().clone()) }
    }

    /// Releases one of a message's destinations. If the writer hasn't taken the message yet, this takes effect
    /// immediately, and a message with no destinations left is never written. Returns the location for
    /// [`StoreChange::Gone`].
    #[must_use]
    pub fn release(ticket: &Arc<Ticket>) -> Location {
        if ticket.release_unwritten() {
            Location::Released(Arc::clone(ticket))
        } else {
            Location::With(Arc::clone(ticket))
        }
    }

    /// Sets the waker for eviction requests, failed commits, corruption, and changes in the store's health.
    pub fn on_alarm(&self, waker: Waker) {
        *self.shared.alarm.lock() = Some(waker);
    }

    /// Counts bytes that the owner wrote to other files on the disk, so that they count toward the write budget.
    pub fn count_written(&self, bytes: u64) {
        self.shared.stats.count_written_for(Cause::Logs, bytes);
    }

    /// Returns the current statistics.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        let day = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() / 86_400);
        let segments = self.shared.segments.read();
        StoreStats {
            file_bytes: segments.values().map(|segment| segment.len()).sum(),
            budget_bytes: self.shared.options.load().budget_bytes,
            segments: segments.len() as u64,
            ..self.shared.stats.snapshot(day)
        }
    }

    /// Writes all submitted drafts and stops the store, which makes the next open fast. Without threads, the caller
    /// must keep stepping the writer and loader until both have stopped.
    pub fn close(&self) {
        self.shared.notify_writer(|pending| pending.is_closed = true);
        join(&self.writer);
        let waker = self.shared.requests.lock().close();
        waker.into_iter().for_each(Waker::wake);
        join(&self.loader);
    }

    /// Returns the error that prevented [`close`](Self::close) from writing the last changes, if any.
    #[must_use]
    pub fn close_error(&self) -> Option<&DiskError> {
        self.shared.close_error.get()
    }
}

/// Disk space.
impl Store {
    /// Marks a queue as one that holds records only until they move to other files. The growth of such a queue cannot
    /// fill the store, so [`StoreStats::full_in`] ignores it. The mark is not persistent.
    pub fn set_staging(&self, queue: QueueId, is_staging: bool) {
        let mut queues = self.shared.staging_queues.lock();
        if is_staging {
            queues.insert(queue);
        } else {
            queues.remove(&queue);
        }
    }

    /// Returns the file space used by messages and the maximum available, in bytes.
    #[must_use]
    pub fn space_usage(&self) -> (u64, u64) {
        let stats = &self.shared.stats;
        (stats.taken_bytes.load(Ordering::Relaxed), stats.capacity_bytes.load(Ordering::Relaxed))
    }
}

/// Images.
impl Store {
    /// Takes an image that includes all completed commits. Blocks until the current commit finishes.
    ///
    /// The store then commits nothing until [`ImageHandle::resume`] is called or `pause` elapses. Images of several
    /// stores capture the same moment if all are taken before the first store resumes.
    ///
    /// # Errors
    /// Fails if the store is closed, or if a log file cannot be opened.
    pub fn image(&self, pause: Duration) -> io::Result<(Image, ImageHandle)> {
        image::take(&self.shared, pause)
    }
}

/// Reading messages back.
impl Store {
    /// Reads messages on the loader and passes them to `take`, in the order of `wants`.
    pub fn load(&self, wants: Vec<LoadRequest>, take: impl FnOnce(Vec<LoadResult>) + Send + 'static) {
        self.load_with(wants, |_, message| message.copy(), take);
    }

    /// Like [`load`](Self::load), but without copying. `decode` is called with each request's index and message, in any
    /// order. It runs inside a read transaction and must not block.
    pub fn load_with<M: Send + 'static>(
        &self,
        wants: Vec<LoadRequest>,
        decode: impl FnMut(usize, LoadedMessage<&[u8]>) -> M + Send + 'static,
        take: impl FnOnce(Vec<LoadResult<M>>) + Send + 'static,
    ) {
        loader::request(&self.shared, wants, decode, take);
    }
}

/// Corruption while the store is running.
impl Store {
    /// Takes the messages lost to corruption since the last call, or returns `None` if no repair has finished. The
    /// owner must remove them from their queues, and the store [wakes](Self::on_alarm) it to do so.
    #[must_use]
    pub fn take_lost(&self) -> Option<Positions> {
        self.shared.lost.lock().take()
    }
}

/// Joins a thread, unless called from that thread.
fn join(thread: &Mutex<Option<JoinHandle<()>>>) {
    let thread = thread.lock().take();
    if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
        // Any panic has already been reported.
        let _ = thread.join();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}
