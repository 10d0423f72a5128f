//! The writer: a step function that commits drafts and keeps the store in order. The module `checkpoint` brings the
//! commits to the disk, `disk_space` manages the space, `reopen` recovers after failures, and `repair` after damage.

pub(crate) mod checkpoint;
pub(crate) mod cleaning;
pub(crate) mod disk_space;
pub(crate) mod reopen;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod summaries;

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::{Duration, Instant},
};

use self::{
    cleaning::{Cleaning, Spared},
    scrub::{Scrub, Walk},
};
use super::{Health, Shared, image_hold::ImageHold, steps::Step};
use crate::{
    commit::{
        deferred::Riders,
        delay::{CommitDelay, Waiting},
        draft::Draft,
        pending::{Pending, Plan},
        prepared::Prepared,
        split,
    },
    files::{
        journal::Journal,
        manifest::Manifest,
        mirror::{Mirror, Need},
        reserve::Reserve,
        run::Outliner,
        salvage::Search,
        segment::{Opener, Segment, SegmentError},
    },
    format::record::Seal,
    limits::{CLEAN_STEPS, COMPANION_INTERVAL, IDLE_COMMIT, WALK_BYTES},
    recover::Recovered,
    state::{StoreState, ledger::Ledger},
    stats::{Cause, Stats, forecast::Forecast, wear::WearMeter},
};

/// The writer of a store. [`Store::open`](crate::Store::open) runs the steps on a separate thread.
///
/// Dropping the writer refuses all drafts that are not written, like the end of the process.
pub struct Writer {
    /// Time of the present step.
    pub(crate) now: Instant,
    pub(crate) journal: Journal,
    pub(crate) shared: Arc<Shared>,
    pub(crate) opener: Opener,
    pub(crate) seal: Seal,
    /// Active segment; `None` while the file cannot be opened.
    pub(crate) active: Option<Arc<Segment>>,
    pub(crate) active_number: u64,
    pub(crate) state: StoreState,
    pub(crate) ledger: Ledger,
    pub(crate) next_sequence: u64,
    pub(crate) incarnation: u64,
    pub(crate) manifest: Manifest,
    pub(crate) mirror: Mirror,
    pub(crate) reserve: Reserve,
    /// Segment that is being searched for sound rows, and that no reader can use meanwhile.
    pub(crate) repair: Option<(u64, Search)>,
    pub(crate) scrub: Scrub,
    pub(crate) outliner: Option<Outliner>,
    /// Walk through a segment that has no summary yet.
    pub(crate) summarizing: Option<Walk>,
    /// Lengths of the summaries, by segment; 0 after an attempt without a result.
    pub(crate) summary_lens: BTreeMap<u64, u64>,
    pub(crate) usual_segment_bytes: u64,
    pub(crate) cleaning: Option<Cleaning>,
    pub(crate) spared: Option<Spared>,
    /// Images that are being read.
    pub(crate) images: Vec<Arc<ImageHold<Segment>>>,
    /// Segments with damaged rows or a failed sync, and the number of damaged rows.
    pub(crate) suspects: BTreeMap<u64, u64>,
    /// Failed attempts to clean, by segment.
    pub(crate) clean_failures: BTreeMap<u64, u32>,
    /// Bytes that the last cleaning without room on the disk had to move, and the end of the rest after it.
    pub(crate) too_large_to_clean: Option<(u64, Instant)>,
    /// Bytes that the rows of the active segment take.
    pub(crate) active_bytes: u64,
    /// Value of `active_bytes` when the segment was started; 0 for a segment of an earlier process.
    pub(crate) begun_bytes: u64,
    /// Bytes that the largest recent commit took. Decays with every commit.
    pub(crate) large_commit: u64,
    /// Capacity of a segment file in bytes of rows, as learned from files that were full too early.
    pub(crate) learned_room: u64,
    /// True after a failed commit: the state in memory is ahead of the files until the whole state is written again.
    pub(crate) is_ahead: bool,
    /// True if the active segment may have a successor on disk that the writer does not use. Rows written to the active
    /// segment now would count as older than the successor's snapshot.
    pub(crate) is_superseded: bool,
    /// True after a failed sync of the active segment. The kernel treats the unwritten pages as written, and reads do
    /// not reveal the loss. The writer leaves the segment and moves its live records to another one.
    pub(crate) is_doubtful: bool,
    /// Number of failed syncs that the writer has handled.
    pub(crate) failed_syncs: u64,
    /// True if rows were committed after the last [`Segment::confirm_last_commit`].
    pub(crate) has_unconfirmed_commit: bool,
    /// Sequence number of the last row that this writer knows to be in the active segment.
    pub(crate) last_checkpoint: Option<u64>,
    /// True from a commit until the next quiet time.
    is_busy: bool,
    /// True during the last commit, which marks a clean stop.
    pub(crate) is_closing: bool,
    /// Time at which the last commit began.
    committed_at: Instant,
    /// True until the next step, whose time tells how long the commit took.
    is_timing: bool,
    /// True from an attempt to recover until the next step, whose time tells how long the attempt took.
    is_recovering: bool,
    /// Time until which publishers wait for an eviction.
    pub(crate) making_room_until: Option<Instant>,
    wear_meter: WearMeter,
    pub(crate) forecast: Forecast,
    /// Time at which the forecast is renewed if nothing happens; `None` while there is none.
    pub(crate) forecast_at: Option<Instant>,
    riders: Riders,
    /// Time of the next attempt to write; `None` while the disk takes writes.
    pub(crate) retry_at: Option<Instant>,
    /// Time of the next attempt to reopen segments that returned errors.
    pub(crate) reopen_at: Option<Instant>,
    commit_delay: CommitDelay,
    /// End of the present commit delay.
    delayed_until: Option<Instant>,
    /// Time at which the companion change was last written.
    accompanied_at: Option<Instant>,
    last_commit: Duration,
    /// Messages that were pending or just acknowledged when the last group had been written.
    on_their_way: usize,
}

/// Work of another thread that needs the writer between two commits.
pub(crate) struct Errand(pub(crate) Box<dyn FnOnce(&mut Writer) + Send>);

impl std::fmt::Debug for Errand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Errand")
    }
}

/// Next task of the writer.
enum Work {
    Commit(Group),
    /// Sync the unawaited commits.
    Sync,
    Errands(Vec<Errand>),
    Idle,
    Clean,
    Mirror,
    Reopen,
    Repair,
    Scrub,
    Summarize,
    Retry,
    Tend,
    Stop,
    Wait(Option<Instant>),
}

/// Drafts that are committed together.
struct Group {
    drafts: Vec<Draft>,
    /// Number of the last draft.
    last: u64,
    must_sync: bool,
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("next_sequence", &self.next_sequence).finish_non_exhaustive()
    }
}

impl Writer {
    /// # Panics
    /// Panics if `recovered` has no segment. Recovery always returns one.
    pub(crate) fn new(shared: Arc<Shared>, recovered: Recovered, outliner: Option<Outliner>, now: Instant) -> Self {
        let Recovered { opener, segments, state, ledger, manifest, suspects, tail, .. } = recovered;
        let active = segments.last_key_value().map(|(_, segment)| Arc::clone(segment)).expect("a segment to write to");
        let active_number = active.about.number;
        // A start after damage leaves older segments open. The reopening seals them.
        let unsealed = segments.range(..active_number).filter(|(_, segment)| segment.sealed_bounds().is_none());
        unsealed.for_each(|(number, _)| shared.report_broken(*number));
        *shared.segments.write() = segments;
        let reserve = Reserve::open(&*opener.disk, now);
        let journal = Journal::open(&opener, tail, now);
        *shared.tail.lock() = Arc::clone(&journal.tail);
        let wear_meter =
            WearMeter::new(shared.options.load().daily_write_budget_bytes, shared.stats.written_bytes(), now);
        let usual_segment_bytes = shared.options.load().usual_segment_bytes();
        let last_checkpoint = active.last().ok().flatten().map(|(sequence, _)| sequence);
        let mut writer = Self {
            now,
            journal,
            shared,
            seal: opener.seal(),
            opener,
            active: Some(active),
            active_number,
            state,
            ledger,
            next_sequence: recovered.next_sequence,
            incarnation: recovered.report.incarnation,
            manifest,
            mirror: Mirror::new(recovered.last_sequence, now),
            reserve,
            repair: None,
            scrub: Scrub::new(now),
            outliner,
            summarizing: None,
            summary_lens: recovered.summaries.iter().map(|(number, head)| (*number, head.len)).collect(),
            usual_segment_bytes,
            cleaning: None,
            spared: None,
            images: Vec::new(),
            suspects,
            clean_failures: BTreeMap::new(),
            too_large_to_clean: None,
            active_bytes: recovered.active_bytes,
            begun_bytes: 0,
            large_commit: 0,
            learned_room: u64::MAX,
            is_ahead: false,
            is_superseded: false,
            is_doubtful: false,
            failed_syncs: 0,
            has_unconfirmed_commit: true,
            last_checkpoint,
            is_busy: false,
            is_closing: false,
            committed_at: now,
            is_timing: false,
            is_recovering: false,
            making_room_until: None,
            wear_meter,
            forecast: Forecast::default(),
            forecast_at: None,
            riders: Riders::default(),
            retry_at: None,
            reopen_at: None,
            commit_delay: CommitDelay::default(),
            delayed_until: None,
            accompanied_at: None,
            last_commit: Duration::ZERO,
            on_their_way: 0,
        };
        writer.tend();
        writer
    }

    /// Does the next piece of work, which may wait for the disk. `now` must not go backwards. `waker` is woken when a
    /// step that returned [`Step::Wait`] has to be repeated early, and must be the same in all steps.
    pub fn step(&mut self, now: Instant, waker: &Waker) -> Step {
        if self.is_recovering {
            self.postpone_attempts(now - self.now);
        }
        self.now = now;
        if std::mem::take(&mut self.is_timing) {
            self.last_commit = now - self.committed_at;
            self.shared.stats.time_commit(self.last_commit);
        }
        let stats = &self.shared.stats;
        self.wear_meter.set_budget(self.shared.options.load().daily_write_budget_bytes, now);
        *stats.wear.lock() = self.wear_meter.update(stats.written_bytes(), now);
        stats.set_cause(Cause::Checkpoints);
        self.limit_images();
        let work = self.next_work(waker);
        self.is_recovering = matches!(work, Work::Reopen | Work::Retry);
        match work {
            Work::Commit(group) => self.group(group),
            Work::Sync => self.sync_unawaited(),
            Work::Errands(errands) => errands.into_iter().for_each(|Errand(run)| run(self)),
            Work::Idle => self.use_quiet(),
            Work::Clean => self.clean(),
            Work::Mirror => self.write_mirror(),
            Work::Reopen => self.reopen_broken(),
            Work::Repair => self.continue_repair(),
            Work::Scrub => self.scrub(),
            Work::Summarize => self.summarize(),
            Work::Retry => self.come_back(),
            Work::Tend => self.tend(),
            Work::Wait(until) => return Step::Wait(until),
            Work::Stop => {
                self.say_goodbye();
                return Step::Stopped;
            }
        }
        Step::Again
    }

    fn next_work(&mut self, waker: &Waker) -> Work {
        let shared = Arc::clone(&self.shared);
        let now = self.now;
        if self.making_room_until.is_some_and(|until| now >= until) {
            self.set_making_room(None);
        }
        let mut pending = shared.pending.lock();
        // Registered first: a segment that breaks after the look below must wake the writer.
        pending.waker = Some(waker.clone());
        if std::mem::take(&mut pending.has_errands) {
            return Work::Errands(std::mem::take(&mut *shared.errands.lock()));
        }
        if let Some(until) = self.pause_for_images() {
            return Work::Wait(Some(until));
        }
        let is_well = self.retry_at.is_none();
        let timers = [
            (self.retry_at, Work::Retry),
            (self.reserve.try_at().filter(|_| is_well), Work::Tend),
            (self.spared.map(|spared| spared.until).filter(|_| is_well), Work::Tend),
            (shared.is_any_broken().then(|| self.reopen_at.unwrap_or(now)), Work::Reopen),
            (self.journal.sync_at.filter(|_| is_well), Work::Sync),
            (self.mirror.due_at.filter(|_| is_well && self.may_write_mirror()), Work::Mirror),
            (self.forecast_at.filter(|_| is_well), Work::Tend),
            (is_well.then_some(self.scrub.due_at), Work::Scrub),
        ];
        let mut until = self.making_room_until.into_iter().chain(self.wear_meter.deadline(now)).min();
        let mut wait_for = |at: Instant| until = Some(until.map_or(at, |until| until.min(at)));
        for (at, work) in timers.into_iter().filter(|_| !pending.is_closed) {
            match at {
                Some(at) if now >= at => return work,
                Some(at) => wait_for(at),
                None => {}
            }
        }
        match self.plan(&mut pending, waker) {
            Some(Plan::Wait(at)) => wait_for(at),
            Some(plan @ (Plan::Write(count) | Plan::Sync(count))) => {
                let (drafts, last) = pending.take(count);
                shared.pending_bytes.store(pending.bytes as u64, Ordering::Relaxed);
                pending.waker = None;
                return Work::Commit(Group { drafts, last, must_sync: matches!(plan, Plan::Sync(_)) });
            }
            None if pending.is_closed => return Work::Stop,
            None if self.repair.is_some() => return Work::Repair,
            None if !is_well => {}
            None if self.cleaning.is_some() => return Work::Clean,
            None if self.summarizing.is_some() => return Work::Summarize,
            None if !(self.has_unconfirmed_commit || self.is_busy) => {}
            None if now >= self.committed_at + IDLE_COMMIT => return Work::Idle,
            None => wait_for(self.committed_at + IDLE_COMMIT),
        }
        Work::Wait(until)
    }

    /// Plans the next commit. A sync waits a moment for more messages if such delays have paid off.
    fn plan(&mut self, pending: &mut Pending, waker: &Waker) -> Option<Plan> {
        if let Some(until) = self.delayed_until {
            if pending.messages < pending.wake_at && self.now < until && !pending.is_closed {
                return Some(Plan::Wait(until));
            }
            self.commit_delay.learn(pending.messages);
        }
        let was_delayed = self.delayed_until.take().is_some();
        pending.wake_at = 0;
        let gather = |patience, messages| self.shared.gather_time(patience, messages);
        let plan = pending.plan(self.now, waker, self.shared.options.load().delivery_wait, gather)?;
        if was_delayed || !matches!(plan, Plan::Sync(_)) {
            return Some(plan);
        }
        let waiting = Waiting { messages: pending.messages, bytes: pending.bytes };
        let Some(delay) = self.commit_delay.plan(waiting, self.on_their_way, self.last_commit) else {
            return Some(plan);
        };
        pending.wake_at = delay.messages;
        self.delayed_until = Some(self.now + delay.patience);
        self.delayed_until.map(Plan::Wait)
    }

    fn group(&mut self, Group { drafts, last, must_sync }: Group) {
        let mut is_durable = true;
        let mut spent = Vec::new();
        let answered: usize = drafts.iter().map(|draft| draft.entries.len()).sum();
        let commits = if must_sync { split::commits_of(&self.shared, drafts) } else { vec![drafts] };
        for drafts in commits {
            let (prepared, written) = self.commit(drafts, must_sync);
            is_durable &= written;
            spent.push(prepared);
        }
        self.committed_at = self.now;
        self.is_timing = must_sync;
        self.on_their_way = answered + self.shared.pending.lock().messages;
        if self.journal.sync_at.is_none() && !self.is_ahead {
            self.shared.synced.store(last, Ordering::Release);
        }
        self.shared.end(self.shared.done.load(Ordering::Acquire) + 1..=last, is_durable);
        let written_bytes: u64 = spent.iter().map(|prepared| prepared.cost).sum();
        drop(spent); // slow, so it runs after the waiting tasks were woken
        self.is_busy = true;
        self.continue_repair();
        self.tend();
        // The walk reads twice as fast as commits write, so that a writer that is never idle keeps up.
        for _ in 0..=2 * written_bytes / WALK_BYTES as u64 {
            self.summarize();
        }
        for _ in 0..CLEAN_STEPS {
            let is_urgent = self.cleaning.is_some() && (self.is_pressed() || self.has_oversized());
            if is_urgent && self.retry_at.is_none() {
                self.clean();
            }
        }
    }

    fn sync_unawaited(&mut self) {
        self.shared.stats.set_cause(Cause::Unawaited);
        match self.write(&mut Prepared::empty(self.next_sequence), true) {
            Ok(()) => self.shared.synced.store(self.shared.done.load(Ordering::Acquire), Ordering::Release),
            Err(error) => self.fail(&error),
        }
    }

    /// Commits the drafts, but no messages that all queues have released. Returns the written rows, and true
    /// if all drafts are written.
    fn commit(&mut self, mut drafts: Vec<Draft>, must_sync: bool) -> (Prepared, bool) {
        let is_refused = self.refuse(&mut drafts);
        let need = Need::of(&drafts, &self.state);
        let is_wanted = must_sync || drafts.iter().any(Draft::is_wanted);
        if !is_wanted {
            drafts.iter_mut().for_each(|draft| self.riders.add(draft));
        }
        if is_wanted || self.riders.is_full() {
            drafts.extend(self.companion(&drafts));
            drafts.insert(0, self.riders.take());
        }
        let mut prepared = Prepared::new(drafts, self.next_sequence, self.seal, &mut self.state);
        Stats::add(&self.shared.stats.skipped, prepared.skipped);
        let messages = prepared.messages();
        let has_rows = !prepared.is_empty();
        self.shared.stats.set_cause(match (must_sync, messages) {
            (false, _) => Cause::Unawaited,
            (true, _) if !has_rows => Cause::Unawaited, // only earlier commits are synced
            (true, 0) => Cause::State,
            (true, _) => Cause::Messages,
        });
        match self.write(&mut prepared, must_sync) {
            Ok(()) => {
                prepared.finish(self.active_number, &mut self.ledger, &mut self.state);
                self.mirror.add(&prepared, need, self.now);
                Stats::add(&self.shared.stats.commits, u64::from(has_rows));
                Stats::add(&self.shared.stats.messages, messages);
                Stats::add(&self.shared.stats.payload_bytes, prepared.payload_bytes);
                if self.retry_at.is_some() && !self.is_ahead {
                    self.recover();
                }
                (prepared, !is_refused)
            }
            Err(error) => {
                if messages > 0 {
                    tracing::error!(%error, messages, "a commit failed; its messages are refused");
                } else {
                    tracing::debug!(%error, "a commit failed; its changes come with a later one");
                }
                Stats::add(&self.shared.stats.failed_commits, 1);
                prepared.withdraw(&mut self.ledger);
                self.fail(&error);
                (Prepared::empty(self.next_sequence), false)
            }
        }
    }

    /// Returns the companion change if one is due and the drafts contain anything to write.
    fn companion(&mut self, drafts: &[Draft]) -> Option<Draft> {
        let companion = self.shared.companion.get()?;
        let is_time = self.accompanied_at.is_none_or(|at| self.now >= at + COMPANION_INTERVAL);
        if !is_time || !drafts.iter().any(Draft::is_wanted) {
            return None;
        }
        self.accompanied_at = Some(self.now);
        let mut draft = Draft::default();
        draft.change((companion.0)());
        Some(draft)
    }

    pub(crate) fn active(&self) -> Result<&Segment, SegmentError> {
        self.active.as_deref().ok_or_else(|| SegmentError::Io("the segment is not open".to_owned()))
    }

    /// Returns true if the state in memory is durable, and the disk has room for a copy of it.
    const fn may_write_mirror(&self) -> bool {
        self.journal.sync_at.is_none() && !self.is_ahead && !self.reserve.lacks_room()
    }

    fn write_mirror(&mut self) {
        assert!(self.may_write_mirror(), "the copy is never ahead of the other files");
        let about = self.about(self.active_number, self.next_sequence, &[]);
        self.mirror.write(&self.opener, &self.state, &about, self.now);
    }

    /// Uses an idle moment for the commit that confirms the last one.
    fn use_quiet(&mut self) {
        if std::mem::take(&mut self.is_busy) {
            self.tend();
        }
        if self.cleaning.is_some() || !std::mem::take(&mut self.has_unconfirmed_commit) {
            return;
        }
        if let Err(error) = self.active().and_then(Segment::confirm_last_commit) {
            self.fail(&error);
        }
    }

    /// Writes the last checkpoint, and closes the files.
    fn say_goodbye(&mut self) {
        if std::mem::replace(&mut self.is_closing, true) {
            return;
        }
        let mut last = Prepared::new(vec![self.riders.take()], self.next_sequence, self.seal, &mut self.state);
        let said = self.checkpoint(&mut last);
        if said.is_ok() && self.may_write_mirror() {
            self.mirror.add(&last, Need::WithOthers, self.now);
            self.write_mirror();
        }
        if let Err(error) = said.and_then(|()| self.active()?.confirm_last_commit()) {
            let is_synced = self.journal.sync().is_ok();
            tracing::warn!(%error, is_synced, "the store was not closed cleanly");
        }
        self.active = None;
        self.shared.segments.write().clear();
        self.shared.stop();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("the store's writer has panicked: nothing is written any more");
            self.shared.set_health(Health::DiskFailed);
        }
        self.shared.stop();
    }
}
