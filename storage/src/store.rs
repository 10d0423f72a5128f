//! Public interface of the store: submit drafts, wait for commits, load messages, close.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    },
    task::Waker,
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use parking_lot::{Condvar, Mutex, RwLock};

use crate::{
    change::{Change, QueueId, Whereabouts},
    draft::Draft,
    folder::Disk,
    intervals::Intervals,
    limits::{
        BESIDE_BYTES, BUDGET_BYTES_MIN, DOUBLINGS_MAX, DOUBLINGS_MIN, GROUP_BYTES_MAX, GROUP_MESSAGES_MAX,
        PENDING_BYTES_HARD, PENDING_BYTES_SOFT, SEGMENTS_PER_BUDGET, segment_bytes,
    },
    loader::Loader,
    recover::{self, OpenError, Report, Stored},
    room::Room,
    segment::{Segment, try_file as try_segment},
    state::StoreState,
    stats::{Figures, Stats},
    writer::Writer,
};

/// Point at which a submitted draft counts as durable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sync {
    /// Immediately. The draft is written with the next commit, and no acknowledgement waits for the commit.
    Never,
    /// After the group commit with the draft is on disk.
    #[default]
    Group,
    /// Like [`Sync::Group`], but with one commit per message. A draft with changes stays in one commit.
    Each,
}

/// Options of a store.
#[derive(Debug, Clone)]
pub struct Options {
    /// Point at which a message may be acknowledged.
    pub sync: Sync,
    /// Maximum length of all files together, in bytes.
    pub budget_bytes: u64,
    /// Time that the writer waits for more messages while fewer than ten are pending. Makes commits fewer and larger,
    /// and acknowledgements later. Zero disables the wait.
    pub gather: Duration,
    /// Bytes written per day above which an alarm is raised; 0 disables the alarm.
    pub daily_write_budget_bytes: u64,
    /// True if old messages may be evicted when the budget is used up. Otherwise new messages are refused.
    pub evicts: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            sync: Sync::Group,
            budget_bytes: 4 << 30,
            gather: Duration::ZERO,
            daily_write_budget_bytes: 0,
            evicts: true,
        }
    }
}

impl Options {
    /// Returns the maximum length of a segment in bytes.
    pub(crate) fn segment_bytes(&self) -> u64 {
        let room = self.budget_bytes.saturating_sub(BESIDE_BYTES) / SEGMENTS_PER_BUDGET;
        let fitting = (DOUBLINGS_MIN..=DOUBLINGS_MAX).rev().map(segment_bytes).find(|bytes| *bytes <= room);
        fitting.unwrap_or(segment_bytes(DOUBLINGS_MIN))
    }

    /// Returns the number of segments that fit into the budget.
    pub(crate) fn slots(&self) -> u64 {
        (self.budget_bytes.max(BUDGET_BYTES_MIN) - BESIDE_BYTES) / self.segment_bytes()
    }

    /// Returns the bytes of a file that the messages of one draft may take: half of a segment, which also needs room
    /// for a snapshot of the state.
    pub(crate) fn draft_cost_max(&self) -> u64 {
        self.segment_bytes() / 2
    }
}

/// Identifier of a group commit. Commits become durable in ascending order of their identifiers.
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

/// Drafts that wait for the writer.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    pub(crate) drafts: VecDeque<(u64, Draft)>,
    /// Number of the group that the next draft joins.
    pub(crate) group: u64,
    /// Bytes and messages in this group.
    group_bytes: usize,
    group_messages: usize,
    pub(crate) bytes: usize,
    pub(crate) messages: usize,
    /// True if a caller waits for a pending draft.
    pub(crate) is_urgent: bool,
    /// Number of messages that wakes the waiting writer; 0 while the writer does not wait for messages.
    pub(crate) wake_at: usize,
    pub(crate) is_closed: bool,
    /// True once the writer has stopped.
    is_stopped: bool,
}

impl Pending {
    /// Closes a group. Later drafts join the next one.
    pub(crate) fn close_group(&mut self, group: u64) {
        if self.group == group {
            self.group += 1;
            (self.group_bytes, self.group_messages) = (0, 0);
        }
    }

    /// Returns the group after which all submitted drafts have ended.
    fn last_group(&self) -> u64 {
        self.drafts.back().map_or(self.group - 1, |(group, _)| *group)
    }

    /// Adds a draft and returns its group. A large draft has a group of its own, so that its delay or
    /// failure affects no other draft.
    fn add(&mut self, draft: Draft, is_alone: bool) -> u64 {
        let weight = draft.weight();
        let is_full = self.group_bytes + weight > GROUP_BYTES_MAX || self.group_messages >= GROUP_MESSAGES_MAX;
        if (is_full || is_alone) && (self.group_bytes > 0 || self.group_messages > 0) {
            self.close_group(self.group);
        }
        let group = self.group;
        assert!(self.drafts.back().is_none_or(|(last, _)| *last <= group), "groups of pending drafts ascend");
        self.group_bytes += weight;
        self.group_messages += draft.entries.len();
        self.bytes += weight;
        self.messages += draft.entries.len();
        self.drafts.push_back((group, draft));
        let is_part = self.group_bytes <= self.bytes && self.group_messages <= self.messages;
        assert!(is_part, "the open group is a part of the pending drafts");
        if is_alone {
            self.close_group(group);
        }
        group
    }
}

/// State shared by the callers of the store and the writer.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) pending: Mutex<Pending>,
    pub(crate) to_write: Condvar,
    /// Last group that has ended. All groups up to this number were committed or have failed.
    pub(crate) done: AtomicU64,
    pub(crate) failed: Mutex<Intervals>,
    pub(crate) has_failed: AtomicBool,
    pub(crate) waiters: Mutex<Vec<(u64, Waker)>>,
    pub(crate) segments: RwLock<BTreeMap<u64, Arc<Segment>>>,
    /// Segments that returned errors and must be reopened.
    pub(crate) broken: Mutex<BTreeSet<u64>>,
    pub(crate) health: AtomicU8,
    /// Latest eviction request to the owner.
    pub(crate) room: Mutex<Arc<Room>>,
    /// Time until which publishers wait for an eviction, in milliseconds since `began`; 0 without an eviction.
    pub(crate) making_room_until_ms: AtomicU64,
    /// Last eviction request that the owner has answered, and the commit of these evictions.
    pub(crate) evicted_number: AtomicU64,
    pub(crate) evicted_with: AtomicU64,
    /// False if the last eviction found no messages to evict.
    pub(crate) has_freed: AtomicBool,
    began: Instant,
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
        draft.sync.map_or(self.options.sync, |asked| asked.max(self.options.sync))
    }

    pub(crate) fn new(options: Options, stats: Arc<Stats>, next_queue: u32) -> Self {
        Self {
            options,
            pending: Mutex::new(Pending { group: 1, ..Pending::default() }),
            to_write: Condvar::new(),
            done: AtomicU64::new(0),
            failed: Mutex::default(),
            has_failed: AtomicBool::new(false),
            waiters: Mutex::default(),
            segments: RwLock::default(),
            broken: Mutex::default(),
            health: AtomicU8::new(Health::Well as u8),
            companion: OnceLock::new(),
            room: Mutex::default(),
            making_room_until_ms: AtomicU64::new(0),
            evicted_number: AtomicU64::new(0),
            evicted_with: AtomicU64::new(0),
            has_freed: AtomicBool::new(true),
            began: Instant::now(),
            alarm: Mutex::new(None),
            pending_bytes: AtomicU64::new(0),
            stats,
            next_queue: AtomicU32::new(next_queue),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    pub(crate) fn next_queue(&self) -> u32 {
        self.next_queue.load(Ordering::Relaxed)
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

    /// Marks a group as ended and wakes the tasks that wait for it.
    pub(crate) fn end(&self, group: u64, is_durable: bool) {
        if !is_durable {
            self.mark_failed(group, group);
        }
        self.done.fetch_max(group, Ordering::AcqRel);
        let ready: Vec<_> = self.waiters.lock().extract_if(.., |(waits_for, _)| *waits_for <= group).collect();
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
        if self.broken.lock().insert(number) {
            self.to_write.notify_one();
        }
    }

    /// Refuses all pending drafts and wakes all waiting tasks, because the writer has ended.
    fn stop(&self) {
        for group in self.refuse_pending() {
            self.end(group, false);
        }
    }

    /// Refuses all pending drafts, and returns their groups. The groups are marked as failed while the drafts are
    /// locked. From then on, another thread can end a later group at any moment, and all earlier groups without a mark
    /// count as durable.
    fn refuse_pending(&self) -> std::ops::RangeInclusive<u64> {
        let mut pending = self.pending.lock();
        pending.is_stopped = true;
        let (first, last) = (self.done.load(Ordering::Acquire) + 1, pending.group);
        for (_, mut draft) in std::mem::take(&mut pending.drafts) {
            draft.refuse();
        }
        self.mark_failed(first, last);
        first..=last
    }
}

/// A running store. Dropping the store [closes](Self::close) it.
#[derive(Debug)]
pub struct Store {
    pub(crate) shared: Arc<Shared>,
    pub(crate) loader: Loader,
    writer: Mutex<Option<JoinHandle<()>>>,
}

impl Store {
    /// Opens the store, or creates a new one in an empty folder. Calls `visit` with the complete [`StoreState`] for
    /// every message that a queue holds, once per queue and in commit order.
    ///
    /// # Errors
    /// Returns an error if nothing can be read or written, or if the files have a newer format. Damage is not
    /// an error: see [`Report`].
    #[expect(clippy::needless_pass_by_value, reason = "the store keeps it")]
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        visit: &mut dyn FnMut(&StoreState, Stored<'_>),
    ) -> Result<(Self, StoreState, Report), OpenError> {
        let stats = Arc::new(Stats::default());
        let recovered = recover::recover(&disk, &options, &stats, visit);
        disk.started(); // the process has survived the start, whatever the result
        let recovered = recovered?;
        let shared = Arc::new(Shared::new(options, stats, recovered.next_queue));
        let state = recovered.state.clone();
        let report = recovered.report.clone();
        let writer = Writer::new(Arc::clone(&shared), recovered);
        let loader = Loader::start(Arc::clone(&shared)).map_err(OpenError::Thread)?;
        let stopped = Arc::clone(&shared);
        let run = move || {
            if catch_unwind(AssertUnwindSafe(|| writer.run())).is_err() {
                tracing::error!("the store's writer has panicked: nothing is written any more");
                stopped.set_health(Health::DiskFailed);
            }
            stopped.stop();
        };
        let thread = std::thread::Builder::new().name("primer-store".to_owned()).spawn(run);
        let thread = thread.map_err(OpenError::Thread)?;
        Ok((Self { shared, loader, writer: Mutex::new(Some(thread)) }, state, report))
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
        [Health::DiskFailed as u8, Health::ReserveUsedUp as u8].contains(&self.shared.health.load(Ordering::Acquire))
    }

    /// Returns true if publishers should be read more slowly.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        let soft = (PENDING_BYTES_SOFT as u64).min(self.shared.options.segment_bytes() / 2);
        self.shared.pending_bytes.load(Ordering::Relaxed) > soft || self.shared.is_making_room()
    }

    /// Returns the maximum bytes for the messages of one draft. The same limit applies to its changes. A longer draft
    /// is refused, and its group fails.
    #[must_use]
    pub fn draft_bytes_max(&self) -> usize {
        // A row may take twice its length in a file.
        usize::try_from(self.shared.options.draft_cost_max() / 9 * 4).unwrap_or(usize::MAX)
    }

    /// Registers a change to write along with other commits, at most once per second. Suitable for data that does not
    /// justify a commit of its own. Only the first call has an effect.
    pub fn on_commit(&self, change: impl Fn() -> Change + Send + std::marker::Sync + 'static) {
        let _there_is_one = self.shared.companion.set(Companion(Box::new(change)));
    }

    /// Submits a draft and returns its commit. The draft is durable once the commit is. With [`Sync::Never`], the
    /// returned commit counts as durable immediately.
    pub fn submit(&self, draft: Draft) -> CommitId {
        self.hand_over(draft, true)
    }

    /// Submits changes that no caller waits for. The changes join the next commit, or are written alone soon after.
    pub fn note(&self, draft: Draft) -> CommitId {
        self.hand_over(draft, false)
    }

    fn hand_over(&self, draft: Draft, is_urgent: bool) -> CommitId {
        let mut pending = self.shared.pending.lock();
        if draft.is_empty() {
            // An empty draft is durable as soon as all earlier drafts are.
            return CommitId(pending.last_group());
        }
        if pending.is_stopped {
            pending.group += 1;
            let group = pending.group;
            self.shared.mark_failed(group, group);
            drop(pending);
            let mut draft = draft;
            draft.refuse();
            self.shared.end(group, false);
            return CommitId(group);
        }
        let was_empty = pending.drafts.is_empty();
        // Commits of other drafts must not decide whether the moves of this draft are made.
        let sync = self.shared.sync_of(&draft);
        let is_alone = sync == Sync::Each && !draft.moves.is_empty();
        let group = pending.add(draft, is_alone);
        let is_enough = pending.wake_at > 0 && pending.messages >= pending.wake_at;
        let must_wake = was_empty || (is_urgent && !pending.is_urgent) || is_enough;
        self.shared.pending_bytes.store(pending.bytes as u64, Ordering::Relaxed);
        pending.is_urgent |= is_urgent;
        drop(pending);
        if must_wake {
            self.shared.to_write.notify_one();
        }
        if sync == Sync::Never { CommitId::NOW } else { CommitId(group) }
    }

    /// Returns the next commit to end. A caller that waits for another publisher's message checks again after each
    /// commit, because the message may be in a later one.
    #[must_use]
    pub fn next(&self) -> CommitId {
        CommitId(self.shared.done.load(Ordering::Acquire) + 1)
    }

    /// Returns the commit of the last submitted draft. Once this commit has ended, all earlier drafts have ended too.
    #[must_use]
    pub fn last(&self) -> CommitId {
        CommitId(self.shared.pending.lock().last_group())
    }

    /// Makes the writer commit without delay, because a caller now waits for drafts that were only [noted](Self::note).
    pub fn hurry(&self) {
        let mut pending = self.shared.pending.lock();
        if !pending.is_urgent && !pending.drafts.is_empty() {
            pending.is_urgent = true;
            drop(pending);
            self.shared.to_write.notify_one();
        }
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
    /// [`Change::Gone`] or [`Change::Release`].
    #[must_use]
    pub fn release(ticket: &Arc<crate::Ticket>) -> Whereabouts {
        if ticket.release_unwritten() { Whereabouts::Nowhere } else { Whereabouts::With(Arc::clone(ticket)) }
    }

    /// Sets the waker for eviction requests, failed commits and changes of the store's health.
    pub fn on_alarm(&self, waker: Waker) {
        *self.shared.alarm.lock() = Some(waker);
    }

    /// Counts bytes that the owner has written to other files of the disk, so that the write budget covers them.
    pub fn count_written(&self, bytes: u64) {
        self.shared.stats.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the current figures.
    #[must_use]
    pub fn figures(&self) -> Figures {
        let day = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs() / 86_400);
        let segments = self.shared.segments.read();
        Figures {
            file_bytes: segments.values().map(|segment| segment.len()).sum(),
            budget_bytes: self.shared.options.budget_bytes,
            segments: segments.len() as u64,
            ..self.shared.stats.figures(day)
        }
    }

    /// Writes all submitted drafts and stops the store. The next open is fast.
    pub fn close(&self) {
        self.shared.pending.lock().is_closed = true;
        self.shared.to_write.notify_one();
        let thread = self.writer.lock().take();
        if let Some(thread) = thread {
            let _it_has_said_why = thread.join();
        }
        self.loader.stop();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        self.close();
    }
}

/// Opens one segment file and reads every row. Meant for a separate process, because redb may abort on a damaged file.
///
/// # Errors
/// Returns an error if the file does not open or cannot be read.
pub fn try_file(path: &std::path::Path) -> Result<(), std::io::Error> {
    try_segment(path).map_err(|error| std::io::Error::other(error.to_string()))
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
        let group = shared.pending.lock().add(draft, false);
        let refused = shared.refuse_pending();
        assert!(refused.contains(&group));
        shared.end(refused.end() + 1, false); // the other thread is faster
        assert!(shared.done.load(Ordering::Acquire) > group);
        assert!(refused.clone().all(|group| shared.failed.lock().contains(group)), "{refused:?}");
    }
}
