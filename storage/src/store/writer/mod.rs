//! The writer: a step function that commits drafts and maintains the store.
//!
//! The [`Writer`] decides what to do next. The [`WriteStream`] writes commits to disk and recovers from failures. Four
//! tasks work on the stream between commits: the [`Cleaner`], the [`Evictor`], the [`Repairer`] (after corruption), and
//! the [`Scrubber`].

mod cleaning;
mod evictor;
mod repair;
mod scrub;
mod selection;
pub(super) mod stream;
mod walk;

use std::{
    sync::{Arc, atomic::Ordering},
    task::Waker,
    time::{Duration, Instant},
};

use self::{
    cleaning::Cleaner,
    evictor::Evictor,
    repair::{Diagnosis, Repairer},
    scrub::Scrubber,
    stream::WriteStream,
};
use super::{
    error::DiskError,
    shared::{SharedState, StoreHealth},
    steps::StepOutcome,
};
use crate::{
    commit::{
        deferred::DeferredChanges,
        delay::{CommitDelay, PendingLoad},
        draft::Draft,
        pending::{CommitAction, PendingDrafts},
        prepared::PreparedCommit,
        split,
    },
    files::{
        mirror::MirrorUrgency,
        run::MetaReader,
        segment::{Segment, SegmentError},
    },
    limits::{
        CLEAN_STEPS, FORECAST_INTERVAL, GARBAGE_SHARE, IDLE_COMMIT, PIGGYBACK_INTERVAL, RETRY_PAUSE, SEGMENTS_RESERVED,
        SPACE_TIMEOUT, URGENT_CLEAN_PACE, WALK_BYTES,
    },
    recover::RecoveredStore,
    stats::{Cause, StoreCounters, forecast::Forecast, wear::WearMeter},
};

/// Commits a store's drafts. [`Store::open`](crate::Store::open) runs its steps on a separate thread.
///
/// Dropping the writer rejects all unwritten drafts, as if the process had exited.
pub struct Writer {
    stream: WriteStream,
    cleaner: Cleaner,
    evictor: Evictor,
    repairer: Repairer,
    scrubber: Scrubber,
    /// When publishers stop waiting for space, unless the cleaner or evictor makes progress.
    waits_for_space_until: Option<Instant>,
    /// True from a commit until the next idle period.
    is_busy: bool,
    /// When the last commit started.
    committed_at: Instant,
    /// True until the next step, whose timestamp shows how long the commit took.
    is_timing: bool,
    /// True from a recovery attempt until the next step, whose timestamp shows how long the attempt took.
    is_recovering: bool,
    wear_meter: WearMeter,
    forecast: Forecast,
    /// When to refresh the forecast if nothing else happens, or `None` while there is no forecast.
    forecast_at: Option<Instant>,
    deferred: DeferredChanges,
    commit_delay: CommitDelay,
    /// End of the current commit delay.
    delayed_until: Option<Instant>,
    /// When the piggyback change was last written.
    piggybacked_at: Option<Instant>,
    last_commit: Duration,
    /// Number of messages that were pending or just acknowledged when the last group finished writing.
    in_flight_messages: usize,
}

/// Work from another thread that the writer runs between commits.
pub(crate) struct WriterJob(pub(crate) Box<dyn FnOnce(&mut WriteStream) + Send>);

impl std::fmt::Debug for WriterJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Job")
    }
}

/// The writer's next task.
enum WriterTask {
    Commit(CommitGroup),
    /// Sync the unawaited commits.
    Sync,
    Jobs(Vec<WriterJob>),
    Idle,
    Clean,
    Evict,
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
struct CommitGroup {
    drafts: Vec<Draft>,
    /// Number of the last draft.
    last: u64,
    must_sync: bool,
}

impl std::fmt::Debug for Writer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Writer").field("next_sequence", &self.stream.next_sequence).finish_non_exhaustive()
    }
}

impl Writer {
    /// # Panics
    /// Panics if `recovered` has no segment. Recovery always returns one.
    pub(crate) fn new(
        shared: Arc<SharedState>,
        recovered: RecoveredStore,
        meta_reader: Option<MetaReader>,
        now: Instant,
    ) -> Self {
        let budget_bytes = shared.options.load().daily_write_budget_bytes;
        let stream = WriteStream::new(shared, recovered, now);
        let wear_meter = WearMeter::new(budget_bytes, stream.shared.stats.written_bytes(), now);
        let mut writer = Self {
            stream,
            cleaner: Cleaner::default(),
            evictor: Evictor::new(meta_reader),
            repairer: Repairer::default(),
            scrubber: Scrubber::new(meta_reader, now),
            waits_for_space_until: None,
            is_busy: false,
            committed_at: now,
            is_timing: false,
            is_recovering: false,
            wear_meter,
            forecast: Forecast::default(),
            forecast_at: None,
            deferred: DeferredChanges::default(),
            commit_delay: CommitDelay::default(),
            delayed_until: None,
            piggybacked_at: None,
            last_commit: Duration::ZERO,
            in_flight_messages: 0,
        };
        writer.manage_space();
        writer
    }

    /// Performs the next piece of work, which may block on the disk. `now` must not go backward. `waker` is woken when
    /// a step that returned [`StepOutcome::Wait`] must be rerun early, and must be the same for every step.
    pub fn step(&mut self, now: Instant, waker: &Waker) -> StepOutcome {
        if self.is_recovering {
            self.stream.postpone_attempts(now - self.stream.now);
        }
        self.stream.now = now;
        if std::mem::take(&mut self.is_timing) {
            self.last_commit = now - self.committed_at;
            self.stream.shared.stats.time_commit(self.last_commit);
        }
        let stats = &self.stream.shared.stats;
        self.wear_meter.set_budget(self.stream.shared.options.load().daily_write_budget_bytes, now);
        *stats.wear.lock() = self.wear_meter.update(stats.written_bytes(), now);
        stats.set_cause(Cause::Checkpoints);
        self.stream.limit_images();
        self.forget_obsolete_work();
        let work = self.next_work(waker);
        self.is_recovering = matches!(work, WriterTask::Reopen | WriterTask::Retry);
        match work {
            WriterTask::Commit(group) => self.group(group),
            WriterTask::Sync => self.sync_unawaited(),
            WriterTask::Jobs(jobs) => jobs.into_iter().for_each(|WriterJob(run)| run(&mut self.stream)),
            WriterTask::Idle => self.confirm_when_idle(),
            WriterTask::Clean => self.clean(),
            WriterTask::Evict => self.evict(),
            WriterTask::Mirror => self.stream.write_mirror(),
            WriterTask::Reopen => self.reopen_broken(),
            WriterTask::Repair => self.continue_repair(),
            WriterTask::Scrub => self.scrub(),
            WriterTask::Summarize => self.scrubber.summarize(&mut self.stream, &self.cleaner),
            WriterTask::Retry => self.retry_after_failure(),
            WriterTask::Tend => self.manage_space(),
            WriterTask::Wait(until) => return StepOutcome::Wait(until),
            WriterTask::Stop => {
                self.close_cleanly();
                return StepOutcome::Stopped;
            }
        }
        StepOutcome::Again
    }

    fn next_work(&mut self, waker: &Waker) -> WriterTask {
        let shared = Arc::clone(&self.stream.shared);
        let now = self.stream.now;
        let mut pending = shared.pending.lock();
        // Register first, so that a segment that breaks after the check below wakes the writer.
        pending.waker = Some(waker.clone());
        if std::mem::take(&mut pending.has_jobs) {
            return WriterTask::Jobs(std::mem::take(&mut *shared.jobs.lock()));
        }
        if let Some(until) = self.stream.pause_for_images() {
            return WriterTask::Wait(Some(until));
        }
        let is_healthy = self.stream.retry_at.is_none();
        let timers = [
            (self.stream.retry_at, WriterTask::Retry),
            (self.stream.reserve.try_at().filter(|_| is_healthy), WriterTask::Tend),
            (self.cleaner.spared_until().filter(|_| is_healthy), WriterTask::Tend),
            (shared.is_any_broken().then(|| self.stream.reopen_at.unwrap_or(now)), WriterTask::Reopen),
            (self.stream.journal.sync_at.filter(|_| is_healthy), WriterTask::Sync),
            (self.stream.mirror.due_at.filter(|_| is_healthy && self.stream.may_write_mirror()), WriterTask::Mirror),
            (self.waits_for_space_until.filter(|_| self.stream.is_freeing_space()), WriterTask::Tend),
            (self.forecast_at.filter(|_| is_healthy), WriterTask::Tend),
            (is_healthy.then_some(self.scrubber.due_at()), WriterTask::Scrub),
        ];
        let mut until = self.wear_meter.deadline(now);
        let mut wait_for = |at: Instant| until = Some(until.map_or(at, |until| until.min(at)));
        for (at, work) in timers.into_iter().filter(|_| !pending.is_closed) {
            match at {
                Some(at) if now >= at => return work,
                Some(at) => wait_for(at),
                None => {}
            }
        }
        match self.plan(&mut pending, waker) {
            Some(CommitAction::Wait(at)) => wait_for(at),
            Some(plan @ (CommitAction::Write(count) | CommitAction::Sync(count))) => {
                let (drafts, last) = pending.take(count);
                shared.pending_bytes.store(pending.bytes as u64, Ordering::Relaxed);
                pending.waker = None;
                return WriterTask::Commit(CommitGroup {
                    drafts,
                    last,
                    must_sync: matches!(plan, CommitAction::Sync(_)),
                });
            }
            None if pending.is_closed => return WriterTask::Stop,
            None if self.repairer.is_searching() => return WriterTask::Repair,
            None if self.evictor.has_work(&self.stream) => return WriterTask::Evict,
            None if !is_healthy => {}
            None if self.cleaner.segment().is_some() => return WriterTask::Clean,
            None if self.scrubber.is_summarizing() => return WriterTask::Summarize,
            None if !(self.stream.has_unconfirmed_commit || self.is_busy) => {}
            None if now >= self.committed_at + IDLE_COMMIT => return WriterTask::Idle,
            None => wait_for(self.committed_at + IDLE_COMMIT),
        }
        WriterTask::Wait(until)
    }

    /// Plans the next commit. A sync waits briefly for more messages if such delays have been paying off.
    fn plan(&mut self, pending: &mut PendingDrafts, waker: &Waker) -> Option<CommitAction> {
        if let Some(until) = self.delayed_until {
            if pending.messages < pending.wake_at && self.stream.now < until && !pending.is_closed {
                return Some(CommitAction::Wait(until));
            }
            self.commit_delay.learn(pending.messages);
        }
        let was_delayed = self.delayed_until.take().is_some();
        pending.wake_at = 0;
        let gather = |patience, messages| self.stream.shared.gather_time(patience, messages);
        let plan = pending.plan(self.stream.now, waker, self.stream.shared.options.load().delivery_wait, gather)?;
        if was_delayed || !matches!(plan, CommitAction::Sync(_)) {
            return Some(plan);
        }
        let waiting = PendingLoad { messages: pending.messages, bytes: pending.bytes };
        let Some(delay) = self.commit_delay.plan(waiting, self.in_flight_messages, self.last_commit) else {
            return Some(plan);
        };
        pending.wake_at = delay.messages;
        self.delayed_until = Some(self.stream.now + delay.patience);
        self.delayed_until.map(CommitAction::Wait)
    }

    fn group(&mut self, CommitGroup { drafts, last, must_sync }: CommitGroup) {
        let mut is_durable = true;
        let mut spent = Vec::new();
        let answered: usize = drafts.iter().map(|draft| draft.entries.len()).sum();
        let usual = self.stream.shared.options.load().sync;
        let commits = if must_sync { split::split_into_commits(drafts, usual) } else { vec![drafts] };
        for drafts in commits {
            let (prepared, written) = self.commit(drafts, must_sync);
            is_durable &= written;
            spent.push(prepared);
        }
        self.committed_at = self.stream.now;
        self.is_timing = must_sync;
        self.in_flight_messages = answered + self.stream.shared.pending.lock().messages;
        if self.stream.journal.sync_at.is_none() && !self.stream.is_ahead {
            self.stream.shared.synced.store(last, Ordering::Release);
        }
        self.stream.shared.end(self.stream.shared.done.load(Ordering::Acquire) + 1..=last, is_durable);
        let written_bytes: u64 = spent.iter().map(|prepared| prepared.cost).sum();
        drop(spent); // slow, so it runs after the waiting tasks were woken
        self.is_busy = true;
        self.forget_obsolete_work();
        self.continue_repair();
        self.manage_space();
        // The walk reads twice as fast as commits write, so that it keeps up even if the writer is never idle.
        for _ in 0..=2 * written_bytes / WALK_BYTES as u64 {
            self.scrubber.summarize(&mut self.stream, &self.cleaner);
        }
        // Freeing a byte at the disk limit can take several bytes of reading and moving. Waiting publishers still add
        // one batch after each commit, so in the last segment this work must outpace them even in the worst case.
        let pace = if self.stream.is_freeing_space() { URGENT_CLEAN_PACE } else { GARBAGE_SHARE };
        for _ in 0..CLEAN_STEPS as u64 + pace * written_bytes / WALK_BYTES as u64 {
            if self.evictor.has_work(&self.stream) {
                self.evict();
            }
            let is_urgent =
                self.cleaner.segment().is_some() && (self.stream.is_at_high_watermark() || self.stream.has_oversized());
            if is_urgent && self.stream.retry_at.is_none() {
                self.clean();
            }
        }
    }

    fn sync_unawaited(&mut self) {
        self.stream.shared.stats.set_cause(Cause::Unawaited);
        match self.stream.write(&mut PreparedCommit::empty(self.stream.next_sequence), true) {
            Ok(()) => {
                let shared = &self.stream.shared;
                shared.synced.store(shared.done.load(Ordering::Acquire), Ordering::Release);
            }
            Err(error) => self.stream.fail(&error),
        }
    }

    /// Commits the drafts, skipping messages that all queues have released. Returns the written rows, and true if all
    /// drafts were written.
    fn commit(&mut self, mut drafts: Vec<Draft>, must_sync: bool) -> (PreparedCommit, bool) {
        let is_refused = self.stream.refuse(&mut drafts);
        let need = MirrorUrgency::of(&drafts, &self.stream.state);
        let is_wanted = must_sync || drafts.iter().any(Draft::is_wanted);
        if !is_wanted {
            drafts.iter_mut().for_each(|draft| self.deferred.add(draft));
        }
        if is_wanted || self.deferred.is_full() {
            drafts.extend(self.piggyback(&drafts));
            drafts.insert(0, self.deferred.take());
        }
        let mut prepared =
            PreparedCommit::new(drafts, self.stream.next_sequence, self.stream.seal, &mut self.stream.state);
        StoreCounters::add(&self.stream.shared.stats.skipped, prepared.skipped);
        let messages = prepared.messages();
        let has_rows = !prepared.is_empty();
        self.stream.shared.stats.set_cause(match (must_sync, messages) {
            (false, _) => Cause::Unawaited,
            (true, _) if !has_rows => Cause::Unawaited, // only earlier commits are synced
            (true, 0) => Cause::State,
            (true, _) => Cause::Messages,
        });
        match self.stream.write(&mut prepared, must_sync) {
            Ok(()) => {
                prepared.finish(self.stream.active_number, &mut self.stream.ledger, &mut self.stream.state);
                self.stream.mirror.add(&prepared, need, self.stream.now);
                StoreCounters::add(&self.stream.shared.stats.commits, u64::from(has_rows));
                StoreCounters::add(&self.stream.shared.stats.messages, messages);
                StoreCounters::add(&self.stream.shared.stats.payload_bytes, prepared.payload_bytes);
                if self.stream.retry_at.is_some() && !self.stream.is_ahead {
                    self.stream.recover();
                }
                (prepared, !is_refused)
            }
            Err(error) => {
                if messages > 0 {
                    tracing::error!(count = messages, %error, "commit failed; rejecting messages");
                } else {
                    tracing::debug!(%error, "commit failed; deferring changes to the next commit");
                }
                StoreCounters::add(&self.stream.shared.stats.failed_commits, 1);
                prepared.withdraw(&mut self.stream.ledger);
                self.stream.fail(&error);
                (PreparedCommit::empty(self.stream.next_sequence), false)
            }
        }
    }

    /// Returns the piggyback change if one is due and the drafts contain anything to write.
    fn piggyback(&mut self, drafts: &[Draft]) -> Option<Draft> {
        let piggyback = self.stream.shared.piggyback.get()?;
        let is_time = self.piggybacked_at.is_none_or(|at| self.stream.now >= at + PIGGYBACK_INTERVAL);
        if !is_time || !drafts.iter().any(Draft::is_wanted) {
            return None;
        }
        self.piggybacked_at = Some(self.stream.now);
        let mut draft = Draft::default();
        draft.change((piggyback.0)());
        Some(draft)
    }

    /// Uses an idle moment to write the commit that confirms the previous one.
    fn confirm_when_idle(&mut self) {
        if std::mem::take(&mut self.is_busy) {
            self.manage_space();
        }
        if self.cleaner.segment().is_some() || !std::mem::take(&mut self.stream.has_unconfirmed_commit) {
            return;
        }
        if let Err(error) = self.stream.active().and_then(Segment::confirm_last_commit) {
            self.stream.fail(&error);
        }
    }

    /// Writes the final checkpoint and closes the files.
    fn close_cleanly(&mut self) {
        if std::mem::replace(&mut self.stream.is_closing, true) {
            return;
        }
        let mut last = PreparedCommit::new(
            vec![self.deferred.take()],
            self.stream.next_sequence,
            self.stream.seal,
            &mut self.stream.state,
        );
        let written = self.stream.checkpoint(&mut last);
        if written.is_ok() && self.stream.may_write_mirror() {
            self.stream.mirror.add(&last, MirrorUrgency::WithOthers, self.stream.now);
            // A new snapshot records where each queue ends, so that losses can be counted if the newest segment goes
            // missing.
            self.stream.state.record_bounds(&self.stream.ledger);
            self.stream.mirror.renew(self.stream.now);
            self.stream.write_mirror();
        }
        if let Err(error) = written.and_then(|()| self.stream.active()?.confirm_last_commit()) {
            let is_synced = self.stream.journal.sync().is_ok();
            tracing::warn!(%error, is_synced, "failed to close store cleanly");
            self.stream.shared.close_error.get_or_init(|| DiskError::of(&error));
        }
        self.stream.shared.set_error(DiskError::Closed);
        self.stream.active = None;
        self.stream.shared.segments.write().clear();
        self.stream.shared.stop();
    }
}

/// Maintenance between commits.
impl Writer {
    /// Manages disk space: removes segments, selects one to clean, requests evictions, and updates the store's health.
    fn manage_space(&mut self) {
        self.stream.rotate_if_oversized();
        self.stream.rotate_if_disk_full();
        self.stream.remove_dead_segments();
        self.forget_obsolete_work();
        self.update_stats();
        if !self.evictor.is_running() {
            let can_evict = !self.evictor.is_exhausted(&self.stream);
            self.cleaner.choose(&mut self.stream, can_evict);
        }
        // Only evict messages once compaction has nothing left to gain.
        if self.stream.is_at_high_watermark() && self.cleaner.segment().is_none() && self.evictor.start(&self.stream) {
            self.extend_space_timeout();
        }
        self.hold_publishers();
        self.scrubber.choose_summary(&self.stream, &self.cleaner);
        if self.stream.retry_at.is_none() {
            self.stream.update_health();
        }
    }

    /// Makes publishers wait instead of being rejected if the last segment is in use and space is about to be freed.
    fn hold_publishers(&self) {
        let is_freeing = self.evictor.is_running() || self.cleaner.segment().is_some();
        let is_timely = self.waits_for_space_until.is_some_and(|until| self.stream.now < until);
        let holds = is_freeing && is_timely && self.stream.free_slots() <= SEGMENTS_RESERVED;
        self.stream.shared.is_freeing_space.store(holds, Ordering::Release);
    }

    fn extend_space_timeout(&mut self) {
        self.waits_for_space_until = Some(self.stream.now + SPACE_TIMEOUT);
    }

    /// Updates the disk space statistics and the forecast of the time until the high watermark.
    fn update_stats(&mut self) {
        let stream = &self.stream;
        let live = stream.ledger.total();
        stream.shared.stats.live_bytes.store(live.bytes, Ordering::Relaxed);
        let usable = stream.shared.options.load().slots().saturating_sub(SEGMENTS_RESERVED + 3) * stream.rotate_at();
        let taken: u64 = stream.ledger.segments().map(|number| stream.ledger.cost(number)).sum();
        stream.shared.stats.capacity_bytes.store(usable, Ordering::Relaxed);
        stream.shared.stats.taken_bytes.store(taken, Ordering::Relaxed);
        stream.shared.stats.live_records.store(live.records, Ordering::Relaxed);
        let capacity_bytes = stream.ledger.weight().estimate_row_bytes(usable.saturating_sub(taken));
        let staged: u64 = stream.shared.staging_queues.lock().iter().map(|queue| stream.ledger.bytes_of(*queue)).sum();
        let full_in = self.forecast.update(stream.now, live.bytes.saturating_sub(staged), capacity_bytes);
        *stream.shared.stats.full_in.lock() = full_in;
        self.forecast_at = full_in.map(|_| stream.now + FORECAST_INTERVAL);
    }

    /// Cancels the cleaning and the repair if changes to the stream have made them unnecessary.
    fn forget_obsolete_work(&mut self) {
        self.cleaner.forget_obsolete(&self.stream);
        self.repairer.forget_obsolete(&self.stream);
    }

    fn clean(&mut self) {
        self.extend_space_timeout();
        let is_segment_done = self.cleaner.step(&mut self.stream);
        if is_segment_done {
            self.manage_space();
        }
    }

    fn evict(&mut self) {
        self.extend_space_timeout();
        let has_ended = self.evictor.step(&mut self.stream);
        if has_ended {
            self.manage_space();
        }
    }

    fn scrub(&mut self) {
        let is_segment_done = self.scrubber.scrub(&mut self.stream, &self.cleaner);
        if is_segment_done {
            self.manage_space();
        }
    }

    fn continue_repair(&mut self) {
        if let Some(number) = self.repairer.step(&mut self.stream) {
            self.on_repaired(number);
        }
    }

    fn on_repaired(&mut self, number: u64) {
        self.cleaner.reset_attempts(number);
        self.manage_space();
    }

    /// Reopens the segments that returned errors, or starts repairing them.
    fn reopen_broken(&mut self) {
        self.stream.reopen_at = Some(self.stream.now + RETRY_PAUSE);
        let numbers: Vec<u64> = self.stream.shared.broken.lock().iter().copied().collect();
        for number in numbers {
            // A backup may still be reading a segment that the store has removed.
            if !self.stream.has_segment(number) {
                self.stream.shared.symptoms.lock().remove(&number);
                self.stream.shared.broken.lock().remove(&number);
                continue;
            }
            let diagnosis = self.repairer.begin(&mut self.stream, number);
            if diagnosis == Diagnosis::Repaired {
                self.on_repaired(number);
            }
            if diagnosis != Diagnosis::Reopen {
                continue;
            }
            if self.stream.shared.segments.read().get(&number).is_some_and(|segment| segment.is_unverified()) {
                self.stream.shared.broken.lock().remove(&number); // nothing is open, and the next read tries again
                continue;
            }
            if number == self.stream.active_number {
                self.stream.active = None;
            }
            match self.stream.reopen_segment(number) {
                Ok(()) => tracing::debug!(segment = number, "reopened segment"),
                Err(error) => tracing::warn!(segment = number, %error, "failed to reopen segment"),
            }
        }
        self.manage_space();
    }

    /// Tries to write again after a failure.
    fn retry_after_failure(&mut self) {
        self.stream.remove_dead_segments();
        if let Err(error) = self.stream.reopen() {
            tracing::debug!(%error, "failed to reopen active segment");
        }
        match self.stream.checkpoint(&mut PreparedCommit::empty(self.stream.next_sequence)) {
            Ok(()) => {
                self.stream.recover();
                self.manage_space();
            }
            Err(error) => {
                tracing::debug!(%error, "disk is still not writable");
                if matches!(error, SegmentError::Bound) {
                    self.evictor.start(&self.stream); // nothing else frees space
                }
                self.stream.fail(&error);
            }
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("storage writer panicked; no further data will be written");
            let error = DiskError::Failed("storage writer panicked".to_owned());
            self.stream.shared.close_error.get_or_init(|| error.clone());
            self.stream.shared.set_error(error);
            self.stream.shared.set_health(StoreHealth::DiskFailed);
        }
        self.stream.shared.stop();
    }
}
