//! A node's durable store. Wraps the `primer-storage` store, and translates its times and rejections.

pub(crate) mod content;
pub(crate) mod table_name;

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use primer_core::{
    backlog::{StoredSpan, Stub},
    commit::{DurableStore, Refused},
    message::advanced_deadline,
    time::SteadyTime,
};
use primer_mesh::{disk_stall::StallDetector, message_id::MessageId};
use primer_sets::{RangeSet, RunLane};
use primer_storage::{EvictionTerms, LoadRequest, MetaReader, RecoveryReport, StoreRefusal};
use tokio::time::{Instant, sleep};

use crate::{
    budget::Budget,
    clock::{Clock, ClockStamp, millis},
    watched::WatchedValue,
};

pub use self::table_name::{TABLE_STAMP, read_table_name, table_name};
pub(crate) use primer_sets::Bitmap;
pub(crate) use primer_storage::{
    CommitId, Disk, DiskError, Draft, DraftDestinations, EvictionRequest, Folder, FolderError, Holder, LatencyProbe,
    LoadResult, LoadedMessage, Location, MessageMeta, MessageRun, Move, OpenError, Patience, Positions, QueueId,
    ScanItem, Store, StoreChange, StoreState, StoredMessageView, StoredQueueState, Ticket, Victims,
};
pub use primer_storage::{Options, Sync};

/// How long to wait for another task to submit a message. This is longer than any deferred write.
const SUBMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The node's internal queue for retained messages.
#[derive(Debug)]
pub struct InternalQueue {
    /// The queue's ID in the store.
    pub id: QueueId,
    next: AtomicU64,
}

impl InternalQueue {
    /// Creates a queue whose next message will have position `next`.
    #[must_use]
    pub const fn new(id: QueueId, next: u64) -> Self {
        Self { id, next: AtomicU64::new(next) }
    }

    /// Marks a position as occupied by a message found in the store. The store's state only lists the positions of
    /// removed messages.
    pub fn take(&self, position: u64) {
        self.next.fetch_max(position.saturating_add(1), Ordering::Relaxed);
    }

    /// Allocates the position for a new message.
    pub fn next(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }
}

/// A message's position in an internal queue and its location in the store.
#[derive(Debug, Clone)]
pub struct StoredMessage {
    /// The message's position in the queue.
    pub position: u64,
    /// The message's location in the store.
    pub at: Location,
}

impl StoredMessage {
    /// Creates the entry for a message that is about to be submitted.
    #[must_use]
    pub fn with(position: u64, ticket: &Arc<Ticket>) -> Self {
        Self { position, at: Location::With(Arc::clone(ticket)) }
    }

    /// Returns the change that removes the message from the queue.
    #[must_use]
    pub fn gone(self, queue: QueueId) -> StoreChange {
        StoreChange::Gone { queue, position: self.position, floor: 0, at: release_location(self.at) }
    }

    /// Returns the move that removes the message from the queue if the rest of its commit becomes durable.
    #[must_use]
    pub fn moves(self, queue: QueueId) -> Move {
        Move::Gone { queue, position: self.position, at: self.at }
    }
}

/// Releases a message that may not have been written yet. Returns the location to record in the change that removes it.
#[must_use]
pub(crate) fn release_location(at: Location) -> Location {
    match at {
        Location::With(ticket) => Store::release(&ticket),
        other => other,
    }
}

/// Releases a message whose queue is being dropped, so that the store doesn't need to write it.
pub fn release(at: &Location) {
    if let Location::With(ticket) = at {
        // No change refers to the message.
        let _ = Store::release(ticket);
    }
}

/// Estimates the disk space used by messages totaling `bytes`. A message just over half a page occupies a whole page.
pub(crate) fn disk_bytes(messages: usize, bytes: u64) -> u64 {
    let mean_len = bytes.checked_div(messages as u64).unwrap_or(0);
    messages as u64 * primer_storage::record_cost(u32::try_from(mean_len).unwrap_or(u32::MAX))
}

/// Builds the request to load a queue's stored message.
#[must_use]
pub const fn want(queue: QueueId, stub: &Stub) -> LoadRequest {
    LoadRequest { sequence: stub.reference, slack: stub.slack, queue, position: stub.position.0 }
}

/// Converts a run of messages to the form that a queue holds. Each message costs `overhead_bytes` on top of its
/// content.
#[must_use]
pub fn span(clock: &Clock, run: &MessageRun, overhead_bytes: u32) -> StoredSpan {
    StoredSpan {
        positions: run.positions.clone(),
        reference: run.sequence,
        slack: run.slack,
        len: run.len,
        cost: run.content_len.saturating_add(run.positions.len() as u32 * overhead_bytes),
        expires_at_ms: clock.from_steady(run.expires_steady_ms.map(SteadyTime::from_ms)),
    }
}

/// Converts the message IDs that the store reports at startup.
#[must_use]
pub fn message_ids(lane: &RunLane<(u64, u64)>) -> RunLane<MessageId> {
    let (writer, number) = lane.first_value();
    lane.with_scope(MessageId { writer, number })
}

/// Returns one queue's positions, or an empty set if it is not listed.
#[must_use]
pub fn queue_positions(all: &Positions, queue: QueueId) -> &RangeSet {
    static NONE: RangeSet = RangeSet::new();
    all.get(&queue).unwrap_or(&NONE)
}

/// [`EvictionTerms::hole_bytes_max`] is the memory limit divided by this. At 64 MiB, that is enough to spare about
/// 65,000 scattered messages.
const HOLE_MEMORY_PART: usize = 32;

/// An eviction of live messages caused by the disk limit.
#[derive(Debug, Clone)]
pub struct Eviction {
    /// When the eviction happened, in milliseconds on the node's clock.
    pub at_ms: u64,
    /// The user who lost the most, or empty for anonymous publishers.
    pub user: String,
}

/// A node's durable store, together with its clock and its retained-message queue.
#[derive(Debug)]
pub struct NodeStorage {
    store: Store,
    /// The store's disk, which also holds the log files.
    pub(crate) disk: Arc<dyn Disk>,
    /// Messages lost to corruption before startup, or `None` if no corruption was found.
    lost: Option<Positions>,
    clock: Clock,
    /// The time of the last wall-clock check.
    stamped: Mutex<ClockStamp>,
    /// All records found at startup have sequence numbers below this.
    restored_below: u64,
    /// The correction to apply to deadlines in restored records; see [`Clock::newly_missed_ms`].
    missed_ms: AtomicI64,
    last_eviction: Mutex<Option<Eviction>>,
    /// True while the disk is not completing any commits.
    is_hung: WatchedValue<bool>,
    stall_detector: Mutex<StallDetector<CommitId>>,
    /// The queue that holds retained messages.
    pub retained: InternalQueue,
}

impl NodeStorage {
    /// Opens the store, as [`Store::open`] does.
    ///
    /// # Errors
    /// Fails if the disk can be neither read nor written, or if the files were written by another version.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: Options,
        clock: &Clock,
        meta_reader: MetaReader,
        visit: &mut dyn FnMut(&StoreState, ScanItem<'_>),
    ) -> Result<(Self, StoreState, RecoveryReport), OpenError> {
        // The store's state only lists the positions of removed messages, so collect the positions in use here.
        let mut retained_below = 0;
        let mut has_time = false;
        let mut restored_below = 0;
        let borrowed = Arc::new(primer_storage::history::BorrowedDisk(Arc::downgrade(&disk)));
        let (store, state, report) = crate::system::open_store(disk, options, meta_reader, &mut |state, scan_item| {
            if !std::mem::replace(&mut has_time, true) {
                stamp_of(state).into_iter().for_each(|stamp| clock.resume_from(stamp));
            }
            let (queue, last_position, last_sequence) = match scan_item {
                ScanItem::Message(stored) => (stored.queue, stored.position, stored.sequence),
                ScanItem::Run(run) => {
                    let last = run.positions.last();
                    (run.queue, last, run.sequence_at(last) + u64::from(run.slack))
                }
                ScanItem::MessageIds(..) => return visit(state, scan_item),
            };
            if state.queue(queue).is_some_and(|queue| &*queue.name == RETAINED) {
                retained_below = last_position.saturating_add(1).max(retained_below);
            }
            restored_below = restored_below.max(last_sequence + 1);
            visit(state, scan_item);
        })?;
        let mut draft = Draft::default();
        let known = state.queues().find(|(_, queue)| &*queue.name == RETAINED);
        let retained = if let Some((id, queue)) = known {
            InternalQueue::new(id, queue.next_free().max(retained_below))
        } else {
            let queue = store.new_queue();
            draft.change(StoreChange::Define { queue, name: RETAINED.into() });
            InternalQueue::new(queue, 0)
        };
        if !has_time {
            stamp_of(&state).into_iter().for_each(|stamp| clock.resume_from(stamp));
        }
        store.note(draft);
        let queue = retained.id;
        let stamped = clock.clone();
        store.on_commit(move || stamp(queue, stamped.stamp()));
        let stamped = Mutex::new(clock.stamp());
        Ok((
            Self {
                store,
                disk: borrowed,
                lost: (report.files_damaged() > 0 || report.damaged > 0).then(|| report.lost.clone()),
                restored_below,
                missed_ms: AtomicI64::new(0),
                last_eviction: Mutex::default(),
                clock: clock.clone(),
                stamped,
                is_hung: WatchedValue::default(),
                stall_detector: Mutex::default(),
                retained,
            },
            state,
            report,
        ))
    }

    /// Returns true if the record with this sequence number was written by an earlier process.
    #[must_use]
    pub const fn is_restored(&self, sequence: u64) -> bool {
        sequence < self.restored_below
    }

    /// Returns true if corruption was found at startup.
    pub(crate) const fn was_damaged(&self) -> bool {
        self.lost.is_some()
    }

    /// Returns the messages that a queue lost before startup, or `None` if no corruption was found.
    #[must_use]
    pub fn lost_before_start(&self, queue: QueueId) -> Option<&RangeSet> {
        self.lost.as_ref().map(|lost| queue_positions(lost, queue))
    }

    /// Returns a loaded message's deadline in milliseconds on the node's clock, given the time in its record.
    #[must_use]
    pub fn deadline_ms(&self, stub: &Stub, recorded: Option<SteadyTime>) -> u64 {
        let missed_ms = if self.is_restored(stub.reference) { self.missed_ms.load(Ordering::Relaxed) } else { 0 };
        advanced_deadline(self.clock.from_steady(recorded), missed_ms).min(stub.expires_at_ms)
    }

    /// Sets the correction for deadlines in records written by earlier processes.
    pub(crate) fn set_missed_ms(&self, missed_ms: i64) {
        self.missed_ms.store(missed_ms, Ordering::Relaxed);
    }

    /// Answers [`EvictionRequest::Holders`].
    pub(crate) fn set_holders(&self, holders: Vec<Holder>, budget: &Budget) {
        // If the clock was ahead at startup, older records expire later than their recorded time.
        let now = self.clock.steady_time().as_ms().saturating_add_signed(self.missed_ms.load(Ordering::Relaxed).min(0));
        let hole_bytes_max = budget.limit() / HOLE_MEMORY_PART;
        self.store.set_holders(EvictionTerms { holders, now_steady_ms: now, hole_bytes_max });
    }

    /// Answers [`EvictionRequest::Remove`] once the victims' removal has been submitted.
    pub(crate) fn evicted(&self, victims: Victims) {
        self.store.evicted();
        if victims.evicted.is_empty() {
            return;
        }
        let mut last = self.last_eviction.lock();
        if last.as_ref().is_none_or(|last| last.user != victims.user) {
            let limit_bytes = self.store.options().budget_bytes;
            tracing::warn!(
                user = victims.user,
                limit_bytes,
                "disk limit reached; evicting oldest messages of the user with the highest usage"
            );
        }
        *last = Some(Eviction { at_ms: self.clock.now_ms(), user: victims.user });
    }

    /// Returns the last eviction of live messages in this process.
    #[must_use]
    pub fn last_eviction(&self) -> Option<Eviction> {
        self.last_eviction.lock().clone()
    }

    /// Returns the underlying store.
    #[must_use]
    pub const fn store(&self) -> &Store {
        &self.store
    }

    /// Checks that the store is currently accepting new messages.
    ///
    /// # Errors
    /// Returns the reason why new messages are rejected.
    pub fn admits(&self) -> Result<(), Refused> {
        self.store.admits().map_err(refused)
    }

    /// Waits until messages that other tasks submit are written or no longer needed. Fails if one of them is withdrawn,
    /// and returns `None` if one is not submitted within a few seconds.
    pub(crate) async fn await_written(&self, mut pending: Vec<&Ticket>) -> Option<Result<(), Refused>> {
        let deadline = Instant::now() + SUBMIT_TIMEOUT;
        for round in 0_u32.. {
            if pending.iter().any(|ticket| ticket.is_withdrawn()) {
                return Some(Err(self.refusal()));
            }
            pending.retain(|ticket| ticket.written().is_none() && !ticket.is_unwanted());
            if pending.is_empty() {
                return Some(Ok(()));
            }
            // The first rounds cover a message that is about to be submitted, however slow the disk is.
            if round > 2 {
                if Instant::now() >= deadline {
                    break;
                }
                sleep(Duration::from_millis(1)).await;
            }
            let last = self.store.last();
            self.store.hurry();
            self.store.ended(last).await;
        }
        None
    }

    /// Returns the rejection reason for messages in a failed commit.
    pub(crate) fn refusal(&self) -> Refused {
        self.admits().err().unwrap_or(Refused::DiskFull)
    }

    /// Checks that the disk itself is writable, ignoring the disk limit and any write backlog.
    ///
    /// # Errors
    /// Fails if the disk has failed or its file system has no free space.
    pub fn check_writable(&self) -> Result<(), Refused> {
        match self.admits() {
            Err(why @ (Refused::DiskFailed | Refused::DiskFull)) => Err(why),
            _ => Ok(()),
        }
    }

    /// Returns true if the disk is stalled, and logs when that changes. Call this at least every 400 ms.
    pub fn detect_stall(&self) -> bool {
        let mut detector = self.stall_detector.lock();
        let oldest = Some(self.store.next()).filter(|next| *next <= self.store.last());
        let options = self.store.options();
        let delay = options.delivery_wait + options.gather;
        let is_hung = detector.check(self.clock.now_ms(), oldest, millis(delay));
        if is_hung != self.is_hung() {
            self.is_hung.set(is_hung);
            if is_hung {
                tracing::error!(hint = "check the disk", "disk is stalled; no write has completed for several seconds");
            } else {
                tracing::info!("disk is no longer stalled");
            }
        }
        is_hung
    }

    /// Returns a commit that makes all earlier drafts durable, or `None` if the node is configured never to wait for a
    /// sync.
    #[must_use]
    pub fn flush_unless_background(&self) -> Option<CommitId> {
        (self.store.options().sync != Sync::Background).then(|| self.store().flush())
    }

    /// Returns true while the disk is stalled.
    #[must_use]
    pub fn is_hung(&self) -> bool {
        *self.is_hung.borrow()
    }

    /// Waits until the disk stalls.
    pub async fn hung(&self) {
        self.is_hung.wait_for(|is_hung| *is_hung).await;
    }

    /// Checks that the store accepts messages that can't be evicted: retained messages, and those in queues that reject
    /// when full. Together they are limited to one share of the disk, which leaves space for all other messages.
    ///
    /// # Errors
    /// Returns the reason why such messages are rejected.
    pub fn admits_unevictable(&self, budget: &Budget) -> Result<(), Refused> {
        self.admits()?;
        let (taken, disk_capacity) = self.store.space_usage();
        if budget.lacks_disk_for_messages(taken, disk_capacity) { Err(Refused::DiskFull) } else { Ok(()) }
    }

    /// Returns the time until the store reaches its high watermark; see [`StoreStats::full_in`].
    #[must_use]
    pub fn full_in_ms(&self) -> Option<u64> {
        self.store.stats().full_in.map(millis)
    }

    /// Returns true if the store has used more than `percent` of its disk limit.
    #[must_use]
    pub fn is_above(&self, percent: u64) -> bool {
        let (taken, disk_capacity) = self.store.space_usage();
        taken > disk_capacity / 100 * percent
    }

    /// Returns true while the disk rejects all writes. An acknowledgement to a client then covers only memory, or must
    /// be withheld.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.store.is_read_only()
    }

    /// Converts a deadline from the node's clock to the store's format; see [`Clock::to_steady`].
    #[must_use]
    pub fn to_steady(&self, at_ms: u64) -> Option<SteadyTime> {
        self.clock.to_steady(at_ms)
    }

    /// Records any wall-clock adjustment in the store, because the next process relies on the recorded time. Call this
    /// every few seconds.
    pub fn check_wall_clock(&self) {
        let mut last = self.stamped.lock();
        let now = self.clock.stamp();
        if now.has_jumped_since(std::mem::replace(&mut *last, now)) {
            self.record_timestamp(now);
        }
    }

    /// Writes all pending changes and the current time, and closes the store.
    pub fn close(&self) {
        self.record_timestamp(self.clock.stamp());
        self.store.close();
    }

    fn record_timestamp(&self, now: ClockStamp) {
        let mut draft = Draft::default();
        draft.change(stamp(self.retained.id, now));
        self.store.note(draft);
    }
}

/// Key of the timestamp, which is stored as an entry of the retained-message queue.
const TIME: &[u8] = b"t";

fn stamp(queue: QueueId, now: ClockStamp) -> StoreChange {
    StoreChange::Put { queue, key: TIME.into(), value: now.to_bytes().into() }
}

/// Returns the time at which the store was last written, if recorded.
#[must_use]
pub fn stamp_of(state: &StoreState) -> Option<ClockStamp> {
    let (_, own) = state.queues().find(|(_, queue)| &*queue.name == RETAINED)?;
    ClockStamp::read(own.entries.get(TIME)?)
}

/// Name of the internal retained-message queue.
pub const RETAINED: &[u8] = b"r";

const fn refused(refusal: StoreRefusal) -> Refused {
    match refusal {
        StoreRefusal::DiskFailed => Refused::DiskFailed,
        StoreRefusal::Overloaded => Refused::Overloaded,
        StoreRefusal::BudgetUsedUp => Refused::DiskLimit,
        _ => Refused::DiskFull,
    }
}

impl DurableStore for NodeStorage {
    type CommitId = CommitId;

    fn outcome(&self, commit: CommitId) -> Option<Result<(), Refused>> {
        let is_durable = self.store.outcome(commit)?;
        Some(if is_durable { Ok(()) } else { Err(self.refusal()) })
    }
}
