//! State that the callers of the store share with the writer and the loader.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    },
    task::Waker,
    time::Duration,
};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use primer_sets::RangeSet;

use super::{error::DiskError, eviction::Exchange, loader::Requests, writer::Job};
use crate::{
    commit::{
        draft::{Draft, Patience},
        pending::Pending,
    },
    files::{
        journal::Tail,
        queue_index::Indexes,
        segment::{Segment, SegmentError, Symptoms},
    },
    format::change::{Change, QueueId},
    limits::{GATHER_BELOW, GATHER_WINDOW},
    options::{Options, Sync},
    state::ledger::Positions,
    stats::{Stats, wear::Wear},
};

/// Reason why the store accepts no messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The disk budget is used up, and no message may be evicted.
    #[error("disk limit reached")]
    BudgetUsedUp,
    /// The disk is full.
    #[error("disk is full")]
    DiskFull,
    /// The disk does not take writes.
    #[error("disk is not writable")]
    DiskFailed,
    /// Messages arrive faster than the disk can write them.
    #[error("disk cannot keep up with the publish rate")]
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
    pub(super) const fn refusal(word: u8) -> Option<Refusal> {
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
    /// Jobs for the writer, one for each thread that waits. Locked under `pending`.
    pub(crate) jobs: Mutex<Vec<Job>>,
    /// Last draft that has ended. All drafts up to this number were written or have failed.
    pub(crate) done: AtomicU64,
    /// Last draft up to which the disk has everything that was written.
    pub(crate) synced: AtomicU64,
    pub(crate) tail: Mutex<Tail>,
    pub(crate) failed: Mutex<RangeSet>,
    pub(crate) has_failed: AtomicBool,
    /// Reason of the latest failure. A commit that fails without one has found the writer gone.
    pub(super) last_error: Mutex<DiskError>,
    /// Reason why the last checkpoint was not written.
    pub(crate) close_error: OnceLock<DiskError>,
    /// Last draft refused by a read-only disk.
    pub(super) last_read_only: AtomicU64,
    pub(crate) waiters: Mutex<Vec<(u64, Waker)>>,
    pub(crate) segments: RwLock<BTreeMap<u64, Arc<Segment>>>,
    pub(crate) indexes: Mutex<Indexes>,
    /// Segments that returned errors and must be reopened.
    pub(crate) broken: Mutex<BTreeSet<u64>>,
    /// Signs of damage, by segment. Locked before `broken`.
    pub(crate) symptoms: Mutex<BTreeMap<u64, Symptoms>>,
    /// Messages that were lost to damage, until the owner takes them.
    pub(crate) lost: Mutex<Option<Positions>>,
    pub(crate) health: AtomicU8,
    pub(crate) eviction: Mutex<Exchange>,
    /// True while publishers wait for an eviction or a compaction.
    pub(crate) is_making_room: AtomicBool,
    /// Number of segments that this process has removed.
    pub(crate) removed_segments: AtomicU64,
    /// Waker of the owner, for eviction requests, failed commits and changes of health.
    pub(crate) alarm: Mutex<Option<Waker>>,
    pub(crate) pending_bytes: AtomicU64,
    pub(crate) stats: Arc<Stats>,
    /// Queues whose growth the disk forecast ignores.
    pub(crate) staging_queues: Mutex<BTreeSet<QueueId>>,
    pub(super) next_queue: AtomicU32,
    pub(crate) piggyback: OnceLock<Piggyback>,
}

/// Callback that returns a change to write along with other commits.
pub(crate) struct Piggyback(pub(crate) Box<dyn Fn() -> Change + Send + std::marker::Sync>);

impl std::fmt::Debug for Piggyback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Piggyback")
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
            jobs: Mutex::default(),
            tail: Mutex::default(),
            synced: AtomicU64::new(0),
            done: AtomicU64::new(0),
            failed: Mutex::default(),
            has_failed: AtomicBool::new(false),
            last_error: Mutex::new(DiskError::Closed),
            close_error: OnceLock::new(),
            last_read_only: AtomicU64::new(0),
            waiters: Mutex::default(),
            segments: RwLock::default(),
            indexes: Mutex::default(),
            broken: Mutex::default(),
            symptoms: Mutex::default(),
            lost: Mutex::default(),
            health: AtomicU8::new(Health::Well as u8),
            piggyback: OnceLock::new(),
            eviction: Mutex::default(),
            is_making_room: AtomicBool::new(false),
            removed_segments: AtomicU64::new(0),
            alarm: Mutex::new(None),
            pending_bytes: AtomicU64::new(0),
            stats,
            staging_queues: Mutex::default(),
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

    /// Lets the writer run a job between two commits. A writer that has stopped drops the job.
    pub(crate) fn send_job(&self, job: Job) {
        self.tell_writer(|pending| {
            if !pending.is_stopped {
                self.jobs.lock().push(job);
                pending.has_jobs = true;
            }
        });
    }

    pub(crate) fn next_queue(&self) -> u32 {
        self.next_queue.load(Ordering::Relaxed)
    }

    pub(super) fn is_read_only(&self) -> bool {
        [Health::DiskFailed as u8, Health::ReserveUsedUp as u8].contains(&self.health.load(Ordering::Acquire))
    }

    pub(crate) fn set_health(&self, health: Health) {
        if self.health.swap(health as u8, Ordering::AcqRel) != health as u8 {
            self.call();
        }
    }

    /// Records why commits fail. Call this before the commits [end](Self::end).
    pub(crate) fn set_error(&self, error: DiskError) {
        *self.last_error.lock() = error;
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

    pub(super) fn mark_failed(&self, first: u64, last: u64) {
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
        self.jobs.lock().clear();
        let count = pending.len();
        pending.take(count).0.iter_mut().for_each(Draft::refuse);
        pending.last += 1; // a caller may wait for the next commit
        let first = self.done.load(Ordering::Acquire) + 1;
        self.mark_failed(first, pending.last);
        first..=pending.last
    }
}

/// Damage under a running store.
impl Shared {
    /// Reports an error of a segment. The writer reopens the segment, or repairs it.
    pub(crate) fn report_error(&self, number: u64, error: &SegmentError) {
        let mut all = self.symptoms.lock();
        let symptoms = all.entry(number).or_default();
        symptoms.is_corrupt |= matches!(error, SegmentError::Failed(_));
        // Until the segment is reopened, redb repeats the error.
        symptoms.read_errors += u32::from(!self.broken.lock().contains(&number));
        drop(all);
        self.report_broken(number);
    }

    /// Tells the owner the result of a repair.
    pub(crate) fn report_lost(&self, positions: Positions) {
        let mut guard = self.lost.lock();
        let lost = guard.get_or_insert_default();
        for (queue, positions) in positions {
            let known = lost.entry(queue).or_default();
            positions.iter().for_each(|(first, last)| known.insert(first, last));
        }
        drop(guard);
        self.call();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commit::pending::Urgency;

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
