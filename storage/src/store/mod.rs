//! Public interface of the store: submit drafts, wait for commits, load messages, close.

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
    loader::{Loaded, LoadedMessage, Loader, Want},
    shared::{Health, Piggyback, Refusal, Shared},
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
        change::{Change, Location, QueueId},
        ticket::Ticket,
    },
    limits::{PENDING_BYTES_HARD, PENDING_BYTES_SOFT, WRITER_POLL},
    options::{Options, Sync},
    recover::{self, OpenError, Report},
    state::{StoreState, ledger::Positions},
    stats::{Cause, Stats, StoreStats},
};

/// Identifier of the commit of one draft. Commits end in ascending order of their identifiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub(crate) u64);

impl CommitId {
    /// A commit that is already durable, for callers that do not have to wait.
    pub const NOW: Self = Self(0);
}

/// A newly opened store, with the writer and the loader.
#[derive(Debug)]
pub struct Opened {
    /// The store, which does nothing unless the caller runs the steps of the writer and the loader.
    pub store: Store,
    /// The writer.
    pub writer: Writer,
    /// The loader.
    pub loader: Loader,
    /// State of all queues.
    pub state: StoreState,
    /// Result of the recovery.
    pub report: Report,
}

/// A running store. Dropping the store [closes](Self::close) it.
#[derive(Debug)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    writer: Mutex<Option<JoinHandle<()>>>,
    loader: Mutex<Option<JoinHandle<()>>>,
}

impl Store {
    /// Opens the store, or creates a new one in an empty folder. Calls `visit` with the complete [`StoreState`] for
    /// every message that a queue holds, once per queue. Whole messages come in commit order.
    ///
    /// With a `meta_reader`, the store keeps summaries of its older files. It shows most messages of these files in
    /// runs, and does not read them.
    ///
    /// # Errors
    /// Returns an error if nothing can be read or written, or if the files have an unknown format. Damage is not
    /// an error: see [`Report`].
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        meta_reader: Option<MetaReader>,
        visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Result<(Self, StoreState, Report), OpenError> {
        let Opened { store, mut writer, mut loader, state, report } =
            Self::open_without_threads(disk, options, Instant::now(), meta_reader, visit)?;
        let writing = steps::spawn("primer-store", WRITER_POLL, move |now, waker| writer.step(now, waker));
        *store.writer.lock() = Some(writing.map_err(OpenError::Thread)?);
        let loading = steps::spawn("primer-load", Duration::ZERO, move |now, waker| loader.step(now, waker));
        *store.loader.lock() = Some(loading.map_err(OpenError::Thread)?);
        Ok((store, state, report))
    }

    /// Like [`open`](Self::open), but the caller runs the steps of the writer and the loader, for example in a
    /// simulator. `now` is the time of the caller's clock.
    ///
    /// # Errors
    /// The same as for [`open`](Self::open).
    #[expect(clippy::needless_pass_by_value, reason = "the store keeps it")]
    pub fn open_without_threads(
        disk: Arc<dyn Disk>,
        options: Options,
        now: Instant,
        meta_reader: Option<MetaReader>,
        visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Result<Opened, OpenError> {
        let stats = Arc::new(Stats::default());
        stats.set_cause(Cause::Checkpoints);
        let recovered = recover::recover(&disk, &options, &stats, meta_reader.is_some(), visit)?;
        disk.started();
        let shared = Arc::new(Shared::new(options, stats, recovered.next_queue));
        let state = recovered.state.clone();
        let report = recovered.report.clone();
        let loader = Loader::new(Arc::clone(&shared), recovered.opener.clone());
        let writer = Writer::new(Arc::clone(&shared), recovered, meta_reader, now);
        let store = Self { shared, writer: Mutex::default(), loader: Mutex::default() };
        Ok(Opened { store, writer, loader, state, report })
    }

    /// Returns a queue number that was never used before.
    #[must_use]
    pub fn new_queue(&self) -> QueueId {
        QueueId(self.shared.next_queue.fetch_add(1, Ordering::Relaxed))
    }

    /// Checks whether the store accepts messages now.
    ///
    /// # Errors
    /// Returns the reason if messages are refused.
    pub fn admits(&self) -> Result<(), Refusal> {
        if let Some(refusal) = Health::refusal(self.shared.health.load(Ordering::Acquire)) {
            return Err(refusal);
        }
        if self.shared.pending_bytes.load(Ordering::Relaxed) > PENDING_BYTES_HARD as u64 {
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// Returns true while not even changes can be written: the disk has failed, or is full including the reserve.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.shared.is_read_only()
    }

    /// Returns true if the store is read-only, or has been since the end of a commit.
    #[must_use]
    pub fn was_read_only_since(&self, commit: CommitId) -> bool {
        self.is_read_only() || commit.0 <= self.shared.last_read_only.load(Ordering::Acquire)
    }

    /// Returns true if publishers should be read more slowly.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        let soft = (PENDING_BYTES_SOFT as u64).min(self.shared.options.load().segment_bytes() / 2);
        self.shared.pending_bytes.load(Ordering::Relaxed) > soft || self.shared.is_making_room.load(Ordering::Acquire)
    }

    /// Returns true if the pending drafts have grown to twice the size at which the store is
    /// [congested](Self::is_congested). That takes many concurrent publishers, or large messages.
    #[must_use]
    pub fn is_backed_up(&self) -> bool {
        self.shared.pending_bytes.load(Ordering::Relaxed) > 2 * PENDING_BYTES_SOFT as u64
    }

    /// Returns the maximum bytes for the messages of one draft. The same limit applies to its changes. A longer draft
    /// is refused, and its group fails.
    #[must_use]
    pub fn draft_bytes_max(&self) -> usize {
        // A row may take twice its length in a file.
        usize::try_from(self.shared.options.load().draft_cost_max() / 9 * 4).unwrap_or(usize::MAX)
    }

    /// Registers a change to write along with other commits, at most once per second. Suitable for data that does not
    /// justify a commit of its own. Only the first call has an effect.
    pub fn on_commit(&self, change: impl Fn() -> Change + Send + std::marker::Sync + 'static) {
        // Only the first call has an effect.
        let _ = self.shared.piggyback.set(Piggyback(Box::new(change)));
    }

    /// Submits a draft and returns the commit. Once the commit has ended, the draft and all earlier drafts are durable.
    /// With [`Sync::Background`], the returned commit counts as durable immediately.
    pub fn submit(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.flush() } else { self.hand_over(draft, Urgency::Everything) }
    }

    /// Like [`submit`](Self::submit), with a proof for the draft's messages alone. If all destinations release the
    /// messages first, the commit ends without a write. The writer waits for the releases if the destinations are
    /// [prompt](crate::LatencyProbe).
    pub fn submit_messages(&self, draft: Draft) -> CommitId {
        if draft.entries.is_empty() { self.submit(draft) } else { self.hand_over(draft, Urgency::Messages) }
    }

    /// Submits an unawaited draft, such as messages at QoS 0. The commit ends when the draft is written and survives
    /// the end of the process. The draft survives a power cut after the next sync.
    pub fn write(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.last() } else { self.hand_over(draft, Urgency::Written) }
    }

    /// Like [`write`](Self::write), but the draft may wait 50 ms for others.
    pub fn note(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.last() } else { self.hand_over(draft, Urgency::Soon) }
    }

    /// Returns a commit for making all earlier drafts durable, regardless of the option [`Sync`].
    pub fn flush(&self) -> CommitId {
        let pending = self.shared.pending.lock();
        if pending.ends_with_sync() || self.shared.synced.load(Ordering::Acquire) == pending.last {
            return CommitId(pending.last);
        }
        drop(pending);
        self.hand_over(Draft { sync: Some(Sync::Batch), ..Draft::default() }, Urgency::Everything)
    }

    /// Returns true if a commit that has not failed is durable.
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
        // Commits of other drafts must not decide whether the moves of this draft are made.
        let is_alone = sync == Sync::Each && !draft.moves.is_empty();
        let waker = pending.add(draft, urgency, is_alone);
        let number = pending.last;
        self.shared.pending_bytes.store(pending.bytes as u64, Ordering::Relaxed);
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
        if sync == Sync::Background { CommitId::NOW } else { CommitId(number) }
    }

    /// Returns the longest wait of so many messages for more. Meant for an owner with a single commit under way: such
    /// an owner gathers first, and then submits an [impatient](Patience::Impatient) draft.
    #[must_use]
    pub fn gather_time(&self, patience: Patience, messages: usize) -> Duration {
        self.shared.gather_time(patience, messages)
    }

    /// Returns the options in effect.
    #[must_use]
    pub fn options(&self) -> Arc<Options> {
        self.shared.options.load_full()
    }

    /// Changes the options for further drafts. [`Options::budget_bytes`] stays, because the lengths of the files follow
    /// from the budget.
    pub fn set_options(&self, options: &Options) {
        let budget_bytes = self.shared.options.load().budget_bytes;
        self.shared.options.store(Arc::new(Options { budget_bytes, ..options.clone() }));
    }

    /// Returns [`Options::delivery_wait`].
    #[must_use]
    pub fn delivery_wait(&self) -> Duration {
        self.shared.options.load().delivery_wait
    }

    /// Returns the next commit to end. A caller that waits for another publisher's message checks again after each
    /// commit, because the message may be in a later one.
    #[must_use]
    pub fn next(&self) -> CommitId {
        CommitId(self.shared.done.load(Ordering::Acquire) + 1)
    }

    /// Returns the commit of the last submitted draft. Once this commit has ended, all earlier drafts have ended too.
    /// They need not be synced: see [`flush`](Self::flush).
    #[must_use]
    pub fn last(&self) -> CommitId {
        CommitId(self.shared.pending.lock().last)
    }

    /// Ends the waits of all drafts so far, for other drafts and for deliveries, because a caller needs them written.
    pub fn hurry(&self) {
        self.shared.tell_writer(|pending| pending.hurried = pending.last);
    }

    /// Returns the outcome of a commit: `None` while the commit is pending, `Some(false)` if it has failed.
    #[must_use]
    pub fn outcome(&self, commit: CommitId) -> Option<bool> {
        if commit.0 > self.shared.done.load(Ordering::Acquire) {
            return None;
        }
        let is_durable =
            !self.shared.has_failed.load(Ordering::Acquire) || !self.shared.failed.lock().contains(commit.0);
        Some(is_durable)
    }

    /// Returns the last commit that has failed.
    #[must_use]
    pub fn last_failed(&self) -> Option<CommitId> {
        self.shared.failed.lock().iter().last().map(|(_, last)| CommitId(last))
    }

    /// Wakes `waker` when the commit has ended. Returns false if the commit has already ended.
    #[must_use]
    pub fn wake_when(&self, commit: CommitId, waker: &Waker) -> bool {
        let mut waiters = self.shared.waiters.lock();
        if self.outcome(commit).is_some() {
            return false;
        }
        waiters.push((commit.0, waker.clone()));
        true
    }

    /// Waits until a commit has ended, and returns true if the commit is durable.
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
    /// Returns the reason of the latest failure, which is that of this commit or of a later one.
    pub async fn durable(&self, commit: CommitId) -> Result<(), DiskError> {
        if self.ended(commit).await { Ok(()) } else { Err(self.shared.last_error.lock().clone()) }
    }

    /// Releases one destination of a message. If the writer has not taken the message yet, the release is
    /// immediate, and a message without destinations is never written. Returns the location for
    /// [`Change::Gone`].
    #[must_use]
    pub fn release(ticket: &Arc<Ticket>) -> Location {
        if ticket.release_unwritten() {
            Location::Released(Arc::clone(ticket))
        } else {
            Location::With(Arc::clone(ticket))
        }
    }

    /// Sets the waker for eviction requests, failed commits, damage, and changes of the store's health.
    pub fn on_alarm(&self, waker: Waker) {
        *self.shared.alarm.lock() = Some(waker);
    }

    /// Counts bytes that the owner has written to other files of the disk, so that the write budget covers them.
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

    /// Writes all submitted drafts and stops the store. The next open is fast. Without threads, the caller has to run
    /// the steps until both have stopped.
    pub fn close(&self) {
        self.shared.tell_writer(|pending| pending.is_closed = true);
        join(&self.writer);
        let waker = self.shared.requests.lock().close();
        waker.into_iter().for_each(Waker::wake);
        join(&self.loader);
    }

    /// Returns the reason why [`close`](Self::close) could not write the last changes.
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

    /// Returns the bytes of file space that messages take, and the maximum.
    #[must_use]
    pub fn taken_of_room(&self) -> (u64, u64) {
        let stats = &self.shared.stats;
        (stats.taken_bytes.load(Ordering::Relaxed), stats.room_bytes.load(Ordering::Relaxed))
    }
}

/// Images.
impl Store {
    /// Takes an image with all commits that have ended. Blocks until the present commit is over.
    ///
    /// The store then commits nothing until [`ImageHandle::resume`], or until `pause` is over. Images of several stores
    /// show the same moment if all are taken before the first store resumes.
    ///
    /// # Errors
    /// Fails if the store is closed, or if a file of a log does not open.
    pub fn image(&self, pause: Duration) -> io::Result<(Image, ImageHandle)> {
        image::take(&self.shared, pause)
    }
}

/// Reading messages back.
impl Store {
    /// Reads messages in a step of the loader and passes them to `take`, in the order of `wants`.
    pub fn load(&self, wants: Vec<Want>, take: impl FnOnce(Vec<Loaded>) + Send + 'static) {
        self.load_with(wants, |_, message| message.copy(), take);
    }

    /// Like [`load`](Self::load), without copies: `decode` gets the index of each want with its message, in any order.
    /// `decode` runs within a read transaction, and must not wait.
    pub fn load_with<M: Send + 'static>(
        &self,
        wants: Vec<Want>,
        decode: impl FnMut(usize, LoadedMessage<&[u8]>) -> M + Send + 'static,
        take: impl FnOnce(Vec<Loaded<M>>) + Send + 'static,
    ) {
        loader::request(&self.shared, wants, decode, take);
    }
}

/// Damage under a running store.
impl Store {
    /// Returns the messages that were lost to damage since the last call; `None` if no repair has ended. The owner
    /// has to remove them from their queues. The store [wakes](Self::on_alarm) the owner for this.
    #[must_use]
    pub fn take_lost(&self) -> Option<Positions> {
        self.shared.lost.lock().take()
    }
}

/// Waits for the end of a thread, unless the caller is this thread.
fn join(thread: &Mutex<Option<JoinHandle<()>>>) {
    let thread = thread.lock().take();
    if let Some(thread) = thread.filter(|thread| thread.thread().id() != std::thread::current().id()) {
        // A panic was reported where it happened.
        let _ = thread.join();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}
