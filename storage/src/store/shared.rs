//! State shared between the store's callers, the writer and the loader.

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

use super::{error::DiskError, eviction::EvictionExchange, loader::LoadQueue, writer::WriterJob};
use crate::{
    commit::{
        draft::{Draft, Patience},
        pending::PendingDrafts,
    },
    files::{
        journal::Tail,
        queue_index::Indexes,
        segment::{CorruptionSigns, Segment, SegmentError},
    },
    format::change::{QueueId, StoreChange},
    limits::{GATHER_BELOW, GATHER_WINDOW},
    options::{Options, Sync},
    state::ledger::Positions,
    stats::{StoreCounters, wear::Wear},
};

/// Why the store is not accepting messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreRefusal {
    /// The disk budget is exhausted, and no messages may be evicted.
    #[error("disk limit reached")]
    BudgetUsedUp,
    /// The disk is full.
    #[error("disk is full")]
    DiskFull,
    /// The disk is not writable.
    #[error("disk is not writable")]
    DiskFailed,
    /// Messages are arriving faster than the disk can write them.
    #[error("disk cannot keep up with the publish rate")]
    Overloaded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum StoreHealth {
    Well = 0,
    BudgetUsedUp = 1,
    DiskFull = 2,
    DiskFailed = 3,
    /// The disk is so full that not even changes fit.
    ReserveUsedUp = 4,
}

impl StoreHealth {
    pub(super) const fn refusal(word: u8) -> Option<StoreRefusal> {
        match word {
            1 => Some(StoreRefusal::BudgetUsedUp),
            2 | 4 => Some(StoreRefusal::DiskFull),
            3 => Some(StoreRefusal::DiskFailed),
            _ => None,
        }
    }
}

/// State shared between the store's callers and the writer.
#[derive(Debug)]
pub(crate) struct SharedState {
    pub(crate) options: ArcSwap<Options>,
    pub(crate) pending: Mutex<PendingDrafts>,
    pub(crate) requests: Mutex<LoadQueue>,
    /// Jobs for the writer, one per waiting thread. Locked while holding `pending`.
    pub(crate) jobs: Mutex<Vec<WriterJob>>,
    /// The last completed draft. All drafts up to this number have been written or have failed.
    pub(crate) done: AtomicU64,
    /// The last draft up to which everything written has been synced.
    pub(crate) synced: AtomicU64,
    pub(crate) tail: Mutex<Tail>,
    pub(crate) failed: Mutex<RangeSet>,
    pub(crate) has_failed: AtomicBool,
    /// The reason for the latest failure. A commit that fails without one failed because the writer had stopped.
    pub(super) last_error: Mutex<DiskError>,
    /// Why the final checkpoint was not written.
    pub(crate) close_error: OnceLock<DiskError>,
    /// The last draft rejected by a read-only disk.
    pub(super) last_read_only: AtomicU64,
    pub(crate) waiters: Mutex<Vec<(u64, Waker)>>,
    pub(crate) segments: RwLock<BTreeMap<u64, Arc<Segment>>>,
    pub(crate) indexes: Mutex<Indexes>,
    /// Segments that returned errors and must be reopened.
    pub(crate) broken: Mutex<BTreeSet<u64>>,
    /// Signs of corruption, by segment. Locked before `broken`.
    pub(crate) symptoms: Mutex<BTreeMap<u64, CorruptionSigns>>,
    /// Messages lost to corruption, held until the owner takes them.
    pub(crate) lost: Mutex<Option<Positions>>,
    pub(crate) health: AtomicU8,
    pub(crate) eviction: Mutex<EvictionExchange>,
    /// True while publishers are waiting for an eviction or compaction.
    pub(crate) is_freeing_space: AtomicBool,
    /// Number of segments that this process has removed.
    pub(crate) removed_segments: AtomicU64,
    /// The owner's waker, for eviction requests, failed commits and health changes.
    pub(crate) alarm: Mutex<Option<Waker>>,
    pub(crate) pending_bytes: AtomicU64,
    pub(crate) stats: Arc<StoreCounters>,
    /// Queues whose growth the disk forecast ignores.
    pub(crate) staging_queues: Mutex<BTreeSet<QueueId>>,
    pub(super) next_queue: AtomicU32,
    pub(crate) piggyback: OnceLock<Piggyback>,
}

/// Callback that returns a change to write along with other commits.
pub(crate) struct Piggyback(pub(crate) Box<dyn Fn() -> StoreChange + Send + std::marker::Sync>);

impl std::fmt::Debug for Piggyback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Piggyback")
    }
}

impl SharedState {
    /// Returns a draft's durability, which is the stricter of its own request and the store's option.
    pub(crate) fn sync_of(&self, draft: &Draft) -> Sync {
        let usual = self.options.load().sync;
        draft.sync.map_or(usual, |asked| asked.max(usual))
    }

    pub(crate) fn new(options: Options, stats: Arc<StoreCounters>, next_queue: u32) -> Self {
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
            health: AtomicU8::new(StoreHealth::Well as u8),
            piggyback: OnceLock::new(),
            eviction: Mutex::default(),
            is_freeing_space: AtomicBool::new(false),
            removed_segments: AtomicU64::new(0),
            alarm: Mutex::new(None),
            pending_bytes: AtomicU64::new(0),
            stats,
            staging_queues: Mutex::default(),
            next_queue: AtomicU32::new(next_queue),
        }
    }

    /// Returns how long a sync of this many messages may wait for more.
    pub(crate) fn gather_time(&self, patience: Patience, messages: usize) -> Duration {
        let is_asked_for = patience >= Patience::Unknown && messages < GATHER_BELOW;
        let asked = if is_asked_for { self.options.load().gather } else { Duration::ZERO };
        let spares_budget = patience == Patience::Patient && *self.stats.wear.lock() >= Wear::Gathering;
        if spares_budget { asked.max(GATHER_WINDOW) } else { asked }
    }

    /// Modifies the pending drafts and wakes the writer to replan.
    pub(crate) fn notify_writer(&self, change: impl FnOnce(&mut PendingDrafts)) {
        let mut pending = self.pending.lock();
        change(&mut pending);
        let waker = pending.waker.take();
        drop(pending);
        waker.into_iter().for_each(Waker::wake);
    }

    /// Queues a job for the writer to run between commits. The job is dropped if the writer has stopped.
    pub(crate) fn send_job(&self, job: WriterJob) {
        self.notify_writer(|pending| {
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
        [StoreHealth::DiskFailed as u8, StoreHealth::ReserveUsedUp as u8].contains(&self.health.load(Ordering::Acquire))
    }

    pub(crate) fn set_health(&self, health: StoreHealth) {
        if self.health.swap(health as u8, Ordering::AcqRel) != health as u8 {
            self.call();
        }
    }

    /// Records why commits are failing. Call this before they [complete](Self::end).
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

    /// Marks drafts as completed, and wakes the tasks waiting for them.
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

    /// Schedules a segment to be reopened. After one error, redb keeps returning errors until the file is reopened.
    pub(crate) fn report_broken(&self, number: u64) {
        let is_new = self.broken.lock().insert(number);
        if is_new {
            self.notify_writer(|_| {});
        }
    }

    /// Rejects all pending drafts and wakes all waiting tasks, because the writer has stopped.
    pub(crate) fn stop(&self) {
        self.end(self.reject_pending(), false);
    }

    /// Rejects all pending drafts and returns their numbers. They are marked as failed while the lock is held, because
    /// afterward another thread can complete a later draft at any moment, and all earlier unmarked drafts then count as
    /// durable.
    fn reject_pending(&self) -> RangeInclusive<u64> {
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

/// Corruption while the store is running.
impl SharedState {
    /// Reports a segment error, so that the writer reopens or repairs the segment.
    pub(crate) fn report_error(&self, number: u64, error: &SegmentError) {
        let mut all = self.symptoms.lock();
        let symptoms = all.entry(number).or_default();
        symptoms.is_corrupt |= matches!(error, SegmentError::Failed(_));
        // redb keeps returning the same error until the segment is reopened.
        symptoms.read_errors += u32::from(!self.broken.lock().contains(&number));
        drop(all);
        self.report_broken(number);
    }

    /// Reports the result of a repair to the owner.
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

    /// A thread that submits a draft while the store is stopping completes its group immediately. Regression: the
    /// rejected groups before it briefly counted as durable, so their publishers received acknowledgements for lost
    /// messages.
    #[test]
    fn rejected_drafts_never_appear_durable_during_stop() {
        let shared = SharedState::new(Options::default(), Arc::default(), 0);
        let mut draft = Draft::default();
        draft.change(StoreChange::Drop(QueueId(1)));
        shared.pending.lock().add(draft, Urgency::Everything, false);
        let refused = shared.reject_pending();
        assert!(refused.contains(&1));
        shared.end(refused.end() + 1..=refused.end() + 1, false); // the other thread is faster
        assert!(shared.done.load(Ordering::Acquire) > 1);
        assert!(refused.clone().all(|group| shared.failed.lock().contains(group)), "{refused:?}");
    }
}
