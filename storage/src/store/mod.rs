//! Public interface of the store: submit drafts, wait for commits, load messages, close.

pub(crate) mod eviction;
pub(crate) mod image;
pub(crate) mod image_hold;
pub(crate) mod loader;
pub(crate) mod steps;
pub(crate) mod writer;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    },
    task::Waker,
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};

use self::{
    eviction::Room,
    loader::{Loader, Requests},
    steps,
    writer::{Errand, Writer},
};
use crate::{
    commit::{
        draft::{Draft, Patience},
        pending::{Pending, Urgency},
    },
    disk::Disk,
    files::{
        journal::Tail,
        run::{Outliner, Shown},
        segment::{Segment, Symptoms},
    },
    format::change::{Change, QueueId, Whereabouts},
    limits::{GATHER_BELOW, GATHER_WINDOW, PENDING_BYTES_HARD, PENDING_BYTES_SOFT, WRITER_POLL},
    options::{Options, Sync},
    recover::{self, OpenError, Report},
    state::{StoreState, intervals::Intervals, ledger::Positions},
    stats::{Cause, Figures, Stats, wear::Wear},
};

/// Identifier of the commit of one draft. Commits end in ascending order of their identifiers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub(crate) u64);

impl CommitId {
    /// A commit that is already durable, for callers that do not have to wait.
    pub const NOW: Self = Self(0);
}

/// Reason why the store accepts no messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The disk budget is used up, and no message may be evicted.
    #[error("the disk budget is used up")]
    BudgetUsedUp,
    /// The disk is full.
    #[error("the disk is full")]
    DiskFull,
    /// The disk does not take writes.
    #[error("the disk does not take writes")]
    DiskFailed,
    /// Messages arrive faster than the disk can write them.
    #[error("the disk is too slow for what is published")]
    Overloaded,
}

/// Health of the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Health {
    Well = 0,
    BudgetUsedUp = 1,
    DiskFull = 2,
    DiskFailed = 3,
    /// The disk is full, and has no room for changes either.
    ReserveUsedUp = 4,
}

impl Health {
    const fn refusal(word: u8) -> Option<Refusal> {
        match word {
            1 => Some(Refusal::BudgetUsedUp),
            2 | 4 => Some(Refusal::DiskFull),
            3 => Some(Refusal::DiskFailed),
            _ => None,
        }
    }
}

/// State shared by the callers of the store and the writer.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: ArcSwap<Options>,
    pub(crate) pending: Mutex<Pending>,
    pub(crate) requests: Mutex<Requests>,
    /// Errands for the writer, one for each thread that waits. Locked under `pending`.
    pub(crate) errands: Mutex<Vec<Errand>>,
    /// Last draft that has ended. All drafts up to this number were written or have failed.
    pub(crate) done: AtomicU64,
    /// Last draft up to which the disk has everything that was written.
    pub(crate) synced: AtomicU64,
    pub(crate) tail: Mutex<Tail>,
    pub(crate) failed: Mutex<Intervals>,
    pub(crate) has_failed: AtomicBool,
    /// Last draft refused by a read-only disk.
    last_read_only: AtomicU64,
    pub(crate) waiters: Mutex<Vec<(u64, Waker)>>,
    pub(crate) segments: RwLock<BTreeMap<u64, Arc<Segment>>>,
    /// Segments that returned errors and must be reopened.
    pub(crate) broken: Mutex<BTreeSet<u64>>,
    /// Signs of damage, by segment. Locked before `broken`.
    pub(crate) symptoms: Mutex<BTreeMap<u64, Symptoms>>,
    /// Messages that were lost to damage, until the owner takes them.
    pub(crate) lost: Mutex<Option<Positions>>,
    pub(crate) health: AtomicU8,
    /// Latest eviction request to the owner.
    pub(crate) room: Mutex<Arc<Room>>,
    /// True while publishers wait for an eviction.
    pub(crate) is_making_room: AtomicBool,
    /// Last eviction request that the owner has answered, and the commit of these evictions.
    pub(crate) evicted_number: AtomicU64,
    pub(crate) evicted_with: AtomicU64,
    /// False if the last eviction found no messages to evict.
    pub(crate) has_freed: AtomicBool,
    /// Waker of the owner, for eviction requests, failed commits and changes of health.
    pub(crate) alarm: Mutex<Option<Waker>>,
    pub(crate) pending_bytes: AtomicU64,
    pub(crate) stats: Arc<Stats>,
    next_queue: AtomicU32,
    pub(crate) companion: OnceLock<Companion>,
}

/// Callback that returns a change to write along with other commits.
pub(crate) struct Companion(pub(crate) Box<dyn Fn() -> Change + Send + std::marker::Sync>);

impl std::fmt::Debug for Companion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Companion")
    }
}

impl Shared {
    /// Returns the durability of a draft: the stricter of its own request and the store's option.
    pub(crate) fn sync_of(&self, draft: &Draft) -> Sync {
        let usual = self.options.load().sync;
        draft.sync.map_or(usual, |asked| asked.max(usual))
    }

    pub(crate) fn new(options: Options, stats: Arc<Stats>, next_queue: u32) -> Self {
        Self {
            options: ArcSwap::from_pointee(options),
            pending: Mutex::default(),
            requests: Mutex::default(),
            errands: Mutex::default(),
            tail: Mutex::default(),
            synced: AtomicU64::new(0),
            done: AtomicU64::new(0),
            failed: Mutex::default(),
            has_failed: AtomicBool::new(false),
            last_read_only: AtomicU64::new(0),
            waiters: Mutex::default(),
            segments: RwLock::default(),
            broken: Mutex::default(),
            symptoms: Mutex::default(),
            lost: Mutex::default(),
            health: AtomicU8::new(Health::Well as u8),
            companion: OnceLock::new(),
            room: Mutex::default(),
            is_making_room: AtomicBool::new(false),
            evicted_number: AtomicU64::new(0),
            evicted_with: AtomicU64::new(0),
            has_freed: AtomicBool::new(true),
            alarm: Mutex::new(None),
            pending_bytes: AtomicU64::new(0),
            stats,
            next_queue: AtomicU32::new(next_queue),
        }
    }

    /// Returns the time for which the sync of so many messages may wait for more.
    pub(crate) fn gather_time(&self, patience: Patience, messages: usize) -> Duration {
        let is_asked_for = patience >= Patience::Unknown && messages < GATHER_BELOW;
        let asked = if is_asked_for { self.options.load().gather } else { Duration::ZERO };
        let spares_budget = patience == Patience::Patient && *self.stats.wear.lock() >= Wear::Gathering;
        if spares_budget { asked.max(GATHER_WINDOW) } else { asked }
    }

    /// Changes the pending drafts, and makes the writer plan anew.
    pub(crate) fn tell_writer(&self, change: impl FnOnce(&mut Pending)) {
        let mut pending = self.pending.lock();
        change(&mut pending);
        let waker = pending.waker.take();
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Lets the writer run an errand between two commits. A writer that has stopped drops the errand.
    pub(crate) fn send_errand(&self, errand: Errand) {
        self.tell_writer(|pending| {
            if !pending.is_stopped {
                self.errands.lock().push(errand);
                pending.has_errands = true;
            }
        });
    }

    pub(crate) fn next_queue(&self) -> u32 {
        self.next_queue.load(Ordering::Relaxed)
    }

    fn is_read_only(&self) -> bool {
        [Health::DiskFailed as u8, Health::ReserveUsedUp as u8].contains(&self.health.load(Ordering::Acquire))
    }

    pub(crate) fn set_health(&self, health: Health) {
        if self.health.swap(health as u8, Ordering::AcqRel) != health as u8 {
            self.call();
        }
    }

    /// Wakes the owner.
    pub(crate) fn call(&self) {
        let waker = self.alarm.lock().clone();
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Marks drafts as ended, and wakes the tasks that wait for them.
    pub(crate) fn end(&self, drafts: RangeInclusive<u64>, is_durable: bool) {
        let (first, last) = drafts.into_inner();
        if !is_durable {
            if self.is_read_only() {
                self.last_read_only.fetch_max(last, Ordering::AcqRel);
            }
            self.mark_failed(first, last);
        }
        self.done.fetch_max(last, Ordering::AcqRel);
        let ready: Vec<_> = self.waiters.lock().extract_if(.., |(waits_for, _)| *waits_for <= last).collect();
        ready.into_iter().for_each(|(_, waker)| waker.wake());
        if !is_durable {
            self.call(); // the owner must undo its moves
        }
    }

    fn mark_failed(&self, first: u64, last: u64) {
        self.failed.lock().insert(first, last);
        self.has_failed.store(true, Ordering::Release);
    }

    pub(crate) fn is_any_broken(&self) -> bool {
        !self.broken.lock().is_empty()
    }

    /// Schedules a segment to be reopened. After one error, redb returns only errors until the file is reopened.
    pub(crate) fn report_broken(&self, number: u64) {
        let is_new = self.broken.lock().insert(number);
        if is_new {
            self.tell_writer(|_| {});
        }
    }

    /// Refuses all pending drafts and wakes all waiting tasks, because the writer has ended.
    pub(crate) fn stop(&self) {
        self.end(self.refuse_pending(), false);
    }

    /// Refuses all pending drafts, and returns their numbers. The drafts are marked as failed while they are locked.
    /// From then on, another thread can end a later draft at any moment, and all earlier drafts without a mark count as
    /// durable.
    fn refuse_pending(&self) -> RangeInclusive<u64> {
        let mut pending = self.pending.lock();
        pending.is_stopped = true;
        self.errands.lock().clear();
        let count = pending.len();
        pending.take(count).0.iter_mut().for_each(Draft::refuse);
        pending.last += 1; // a caller may wait for the next commit
        let first = self.done.load(Ordering::Acquire) + 1;
        self.mark_failed(first, pending.last);
        first..=pending.last
    }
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
    /// every message that a queue holds, once per queue and in commit order.
    ///
    /// With an `outliner`, the store keeps summaries of its older files. It shows most messages of these files in runs,
    /// and does not read them.
    ///
    /// # Errors
    /// Returns an error if nothing can be read or written, or if the files have an unknown format. Damage is not
    /// an error: see [`Report`].
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        outliner: Option<Outliner>,
        visit: &mut dyn FnMut(&StoreState, Shown<'_>),
    ) -> Result<(Self, StoreState, Report), OpenError> {
        let Opened { store, mut writer, mut loader, state, report } =
            Self::open_without_threads(disk, options, Instant::now(), outliner, visit)?;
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
        outliner: Option<Outliner>,
        visit: &mut dyn FnMut(&StoreState, Shown<'_>),
    ) -> Result<Opened, OpenError> {
        let stats = Arc::new(Stats::default());
        stats.set_cause(Cause::Checkpoints);
        let recovered = recover::recover(&disk, &options, &stats, outliner.is_some(), visit)?;
        disk.started();
        let shared = Arc::new(Shared::new(options, stats, recovered.next_queue));
        let state = recovered.state.clone();
        let report = recovered.report.clone();
        let loader = Loader::new(Arc::clone(&shared), recovered.opener.seal());
        let writer = Writer::new(Arc::clone(&shared), recovered, outliner, now);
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
        let _ = self.shared.companion.set(Companion(Box::new(change)));
    }

    /// Submits a draft and returns the commit. Once the commit has ended, the draft and all earlier drafts are durable.
    /// With [`Sync::Background`], the returned commit counts as durable immediately.
    pub fn submit(&self, draft: Draft) -> CommitId {
        if draft.is_empty() { self.flush() } else { self.hand_over(draft, Urgency::Everything) }
    }

    /// Like [`submit`](Self::submit), with a proof for the draft's messages alone. If all destinations release the
    /// messages first, the commit ends without a write. The writer waits for the releases if the destinations are
    /// [prompt](crate::Promptness).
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

    /// Releases one destination of a message. If the writer has not taken the message yet, the release is
    /// immediate, and a message without destinations is never written. Returns the location for
    /// [`Change::Gone`].
    #[must_use]
    pub fn release(ticket: &Arc<crate::Ticket>) -> Whereabouts {
        if ticket.release_unwritten() {
            Whereabouts::Released(Arc::clone(ticket))
        } else {
            Whereabouts::With(Arc::clone(ticket))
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

    /// Returns the current figures.
    #[must_use]
    pub fn figures(&self) -> Figures {
        let day = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() / 86_400);
        let segments = self.shared.segments.read();
        Figures {
            file_bytes: segments.values().map(|segment| segment.len()).sum(),
            budget_bytes: self.shared.options.load().budget_bytes,
            segments: segments.len() as u64,
            ..self.shared.stats.figures(day)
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

#[cfg(test)]
mod tests {
    use super::*;

    /// A thread that submits a draft while the store stops ends its group at once. The groups before it were refused,
    /// and once counted as durable for a moment: their publishers got acknowledgements for lost messages.
    #[test]
    fn refused_groups_are_never_durable_while_the_store_stops() {
        let shared = Shared::new(Options::default(), Arc::default(), 0);
        let mut draft = Draft::default();
        draft.change(Change::Drop(QueueId(1)));
        shared.pending.lock().add(draft, Urgency::Everything, false);
        let refused = shared.refuse_pending();
        assert!(refused.contains(&1));
        shared.end(refused.end() + 1..=refused.end() + 1, false); // the other thread is faster
        assert!(shared.done.load(Ordering::Acquire) > 1);
        assert!(refused.clone().all(|group| shared.failed.lock().contains(group)), "{refused:?}");
    }
}
