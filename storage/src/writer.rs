//! The writer thread: commits groups, starts new segments, and recovers after disk failures. The module
//! `space` manages the disk space.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use parking_lot::MutexGuard;

use crate::{
    apart,
    clean::Cleaning,
    commit::Prepared,
    commit_delay::{CommitDelay, Waiting},
    cost::row_cost,
    draft::Draft,
    ledger::Ledger,
    limits::{ACTIVE_CACHE_BYTES, CLEAN_STEPS, COMPANION_INTERVAL, IDLE_COMMIT, LAZY_FLUSH, SEGMENTS_RESERVED},
    manifest::Manifest,
    record::{Kind, Seal},
    recover::Recovered,
    reserve::Reserve,
    segment::{About, Opener, Rows, Segment, SegmentError, none},
    state::StoreState,
    stats::Stats,
    store::{Pending, Shared},
};

/// Number of pending messages below which the writer waits for the gather window.
const GATHER_BELOW: usize = 10;

/// Attempts to write one group.
const ATTEMPTS: usize = 3;

/// The writer of a store. Runs on its own thread.
pub(crate) struct Writer {
    pub(crate) shared: Arc<Shared>,
    pub(crate) opener: Opener,
    pub(crate) seal: Seal,
    /// Active segment; `None` while the file cannot be opened.
    pub(crate) active: Option<Arc<Segment>>,
    pub(crate) active_number: u64,
    pub(crate) state: StoreState,
    pub(crate) ledger: Ledger,
    pub(crate) next_sequence: u64,
    incarnation: u64,
    pub(crate) manifest: Manifest,
    pub(crate) reserve: Reserve,
    pub(crate) cleaning: Option<Cleaning>,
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
    learned_room: u64,
    /// True after a failed commit: the state in memory is ahead of the files until the whole state is written again.
    pub(crate) is_ahead: bool,
    /// True if the active segment may have a successor on disk that the writer does not use. Rows written to the active
    /// segment now would count as older than the successor's snapshot.
    is_superseded: bool,
    /// True after a failed sync of the active segment. The kernel treats the unwritten pages as written, and reads do
    /// not reveal the loss. The writer leaves the segment and moves its live records to another one.
    pub(crate) is_doubtful: bool,
    /// Number of failed syncs that the writer has handled.
    pub(crate) failed_syncs: u64,
    /// True if rows were committed after the last commit for a fast reopen.
    pub(crate) is_reopen_slow: bool,
    /// True from a commit until the next quiet time.
    pub(crate) is_busy: bool,
    /// Time of the next attempt to write; `None` while the disk takes writes.
    pub(crate) retry_at: Option<Instant>,
    /// Time of the next attempt to reopen segments that returned errors.
    pub(crate) reopen_at: Option<Instant>,
    commit_delay: CommitDelay,
    /// Time at which the companion change was last written.
    accompanied_at: Option<Instant>,
    last_commit: Duration,
    /// Messages that were pending or just acknowledged when the last group had been written.
    on_their_way: usize,
}

/// Next task of the writer.
enum Work {
    Group(u64, Vec<Draft>),
    Idle,
    Clean,
    Reopen,
    Retry,
    Refill,
    Stop,
}

impl Writer {
    /// # Panics
    /// Panics if `recovered` has no segment. Recovery always returns one.
    pub(crate) fn new(shared: Arc<Shared>, recovered: Recovered) -> Self {
        let Recovered {
            opener, segments, state, ledger, next_sequence, report, manifest, active_bytes, suspects, ..
        } = recovered;
        let active = segments.last_key_value().map(|(_, segment)| Arc::clone(segment)).expect("a segment to write to");
        let active_number = active.about.number;
        *shared.segments.write() = segments;
        let reserve = Reserve::open(&*opener.disk);
        let mut writer = Self {
            shared,
            seal: opener.seal(),
            opener,
            active: Some(active),
            active_number,
            state,
            ledger,
            next_sequence,
            incarnation: report.incarnation,
            manifest,
            reserve,
            cleaning: None,
            suspects,
            clean_failures: BTreeMap::new(),
            too_large_to_clean: None,
            active_bytes,
            begun_bytes: 0,
            large_commit: 0,
            learned_room: u64::MAX,
            is_ahead: false,
            is_superseded: false,
            is_doubtful: false,
            failed_syncs: 0,
            is_reopen_slow: true,
            is_busy: false,
            retry_at: None,
            reopen_at: None,
            commit_delay: CommitDelay::default(),
            accompanied_at: None,
            last_commit: Duration::ZERO,
            on_their_way: 0,
        };
        writer.tend();
        writer
    }

    pub(crate) fn run(mut self) {
        loop {
            match self.next_work() {
                Work::Group(group, drafts) => self.group(group, drafts),
                Work::Idle => self.use_quiet(),
                Work::Clean => self.clean(),
                Work::Reopen => self.reopen_broken(),
                Work::Retry => self.come_back(),
                Work::Refill => self.tend(),
                Work::Stop => break,
            }
        }
        self.say_goodbye();
    }

    fn next_work(&mut self) -> Work {
        let mut quiet_since = Instant::now();
        let shared = Arc::clone(&self.shared);
        let mut pending = shared.pending.lock();
        loop {
            let now = Instant::now();
            if !pending.is_closed && self.retry_at.is_some_and(|at| now >= at) {
                return Work::Retry;
            }
            let refill_at = self.reserve.try_at().filter(|_| self.retry_at.is_none());
            if !pending.is_closed && refill_at.is_some_and(|at| now >= at) {
                return Work::Refill;
            }
            if shared.is_any_broken() && !pending.is_closed && self.reopen_at.is_none_or(|at| now >= at) {
                return Work::Reopen;
            }
            if let Some((group, _)) = pending.drafts.front() {
                let group = *group;
                if !pending.is_urgent && !pending.is_closed && group == pending.group {
                    // No caller waits, and the group has room: give other drafts time to join.
                    let waited = shared.to_write.wait_for(&mut pending, LAZY_FLUSH);
                    if !waited.timed_out() && !pending.is_urgent && !pending.is_closed {
                        continue;
                    }
                }
                self.gather(&mut pending);
                return Work::Group(group, take_group(&shared, &mut pending, group));
            }
            if pending.is_closed {
                return Work::Stop;
            }
            if self.cleaning.is_some() && self.retry_at.is_none() {
                return Work::Clean;
            }
            let mend_at = self.reopen_at.filter(|_| shared.is_any_broken());
            let next = self.retry_at.into_iter().chain(mend_at).chain(refill_at).min();
            let waits = next.map_or(IDLE_COMMIT, |at| at.saturating_duration_since(now).min(IDLE_COMMIT));
            let timed_out = shared.to_write.wait_for(&mut pending, waits).timed_out();
            if !timed_out {
                quiet_since = Instant::now();
            } else if (self.is_reopen_slow || self.is_busy)
                && quiet_since.elapsed() >= IDLE_COMMIT
                && self.retry_at.is_none()
            {
                return Work::Idle;
            }
        }
    }

    /// Waits for more messages: for the configured window while few are pending, then for a moment if
    /// such delays have paid off.
    fn gather(&mut self, pending: &mut MutexGuard<'_, Pending>) {
        let window = self.shared.options.gather;
        if !window.is_zero() {
            // A client that connects or subscribes never waits for messages of other clients, even if it
            // arrives during the window.
            let is_asked = |pending: &Pending| pending.messages == 0 && pending.is_urgent;
            self.wait_for_messages(pending, GATHER_BELOW, window, |pending| !is_asked(pending));
        }
        let waiting = Waiting { messages: pending.messages, bytes: pending.bytes };
        if let Some(plan) = self.commit_delay.plan(waiting, self.on_their_way, self.last_commit) {
            self.wait_for_messages(pending, plan.messages, plan.patience, |_| true);
        }
        self.commit_delay.learn(pending.messages);
    }

    fn wait_for_messages(
        &self,
        pending: &mut MutexGuard<'_, Pending>,
        messages: usize,
        patience: Duration,
        is_worth_it: impl Fn(&Pending) -> bool,
    ) {
        let until = Instant::now() + patience;
        pending.wake_at = messages;
        while pending.messages < messages && !pending.is_closed && is_worth_it(pending) && Instant::now() < until {
            self.shared.to_write.wait_until(pending, until);
        }
        pending.wake_at = 0;
    }

    fn group(&mut self, group: u64, drafts: Vec<Draft>) {
        let begun = Instant::now();
        let mut is_durable = true;
        let mut messages = 0;
        let mut spent = Vec::new();
        let answered: usize = drafts.iter().map(|draft| draft.entries.len()).sum();
        for drafts in apart::commits_of(&self.shared, drafts) {
            let (prepared, written) = self.commit(drafts);
            (messages, is_durable) = (messages + prepared.messages(), is_durable && written);
            spent.push(prepared);
        }
        self.last_commit = begun.elapsed();
        self.on_their_way = answered + self.shared.pending.lock().messages;
        self.shared.stats.commit(self.shared.now_ms(), messages, self.last_commit);
        assert!(group > self.shared.done.load(Ordering::Acquire), "groups end in the order of their numbers");
        self.shared.end(group, is_durable);
        drop(spent); // slow, so it runs after the waiting tasks were woken
        self.is_busy = true;
        self.tend();
        for _ in 0..CLEAN_STEPS {
            if self.cleaning.is_some() && self.is_pressed() && self.retry_at.is_none() {
                self.clean();
            }
        }
    }

    /// Commits the drafts, but no messages that all queues have released. Returns the written rows, and true
    /// if all drafts are durable.
    fn commit(&mut self, mut drafts: Vec<Draft>) -> (Prepared, bool) {
        let is_refused = self.refuse(&mut drafts);
        drafts.extend(self.companion(&drafts));
        let mut prepared = Prepared::new(drafts, self.next_sequence, self.seal, &mut self.state);
        Stats::add(&self.shared.stats.skipped, prepared.skipped);
        let written = if prepared.is_empty() { Ok(()) } else { self.write(&mut prepared) };
        self.next_sequence = prepared.next;
        let messages = prepared.messages();
        match written {
            Ok(()) => {
                prepared.finish(&mut self.ledger, &mut self.state);
                self.active_bytes += prepared.cost;
                Stats::add(&self.shared.stats.messages, messages);
                Stats::add(&self.shared.stats.payload_bytes, prepared.payload_bytes);
                self.is_reopen_slow |= !prepared.is_empty();
                if self.retry_at.is_some() && !prepared.is_empty() {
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
        let is_time = self.accompanied_at.is_none_or(|at| at.elapsed() >= COMPANION_INTERVAL);
        if !is_time || !drafts.iter().any(Draft::is_wanted) {
            return None;
        }
        self.accompanied_at = Some(Instant::now());
        let mut draft = Draft::default();
        draft.change((companion.0)());
        Some(draft)
    }

    pub(crate) fn write(&mut self, prepared: &mut Prepared) -> Result<(), SegmentError> {
        assert_eq!(prepared.first, self.next_sequence, "each commit follows the one before it");
        let is_full = self.active_bytes + prepared.cost > self.rotate_at();
        if self.is_ahead || is_full || self.is_doubtful {
            self.drop_dead();
            match self.rotate(prepared) {
                Ok(()) => return Ok(()),
                Err(error)
                    if self.is_superseded
                        || self.is_doubtful
                        || (self.is_ahead && !matches!(error, SegmentError::Bound)) =>
                {
                    return Err(error);
                }
                // The active segment stays in use while its file has room.
                Err(error) => tracing::debug!(%error, "the next segment cannot be begun"),
            }
        }
        if self.is_ahead {
            prepared.add_deltas(&self.state.restatement(), self.seal);
            prepared.add_moves(self.seal);
        }
        let mut result = Ok(());
        for _ in 0..ATTEMPTS {
            result = self.active()?.append(Rows { stream: prepared.rows(), kept: none() });
            match &result {
                Ok(()) => {
                    self.is_ahead = false;
                    break;
                }
                Err(SegmentError::Bound) => {
                    self.learn_room();
                    self.reopen()?;
                    self.drop_dead();
                    return self.rotate(prepared);
                }
                Err(error) => {
                    tracing::warn!(%error, "a commit failed; opening the segment anew");
                    if matches!(error, SegmentError::DiskFull) {
                        self.drop_dead();
                    }
                    if self.look_at_syncs() {
                        return self.rotate(prepared);
                    }
                    self.reopen()?;
                    // A commit may have become durable although it returned an error.
                    if self.active()?.last()?.is_some_and(|(last, _)| last + 1 >= prepared.next) {
                        self.is_ahead = false;
                        return Ok(());
                    }
                }
            }
        }
        result
    }

    /// Returns the bytes of rows at which the writer leaves the active segment for the next one.
    pub(crate) fn rotate_at(&self) -> u64 {
        let room = self.active.as_ref().map_or(self.opener.len_max / 20 * 17, |segment| segment.room());
        // Without a free slot for the next segment, the writer fills the file as far as possible.
        if self.free_slots() == 0 { room } else { room.min(self.learned_room) }
    }

    /// Lowers the assumed capacity of a segment after a file was full earlier than its row sizes predicted: large rows
    /// leave gaps. The writer then leaves later segments in time, and no commit has to fail first. This matters most
    /// when no further segment is free.
    pub(crate) fn learn_room(&mut self) {
        let least = self.opener.len_max / 4;
        self.learned_room = (self.active_bytes / 20 * 19).max(least).min(self.learned_room);
    }

    /// Raises the assumed capacity again, because rows may have become smaller. Only done while enough segments are
    /// free to absorb a wrong guess.
    fn unlearn_room(&mut self) {
        if self.learned_room < self.opener.len_max && self.free_slots() > SEGMENTS_RESERVED + 2 {
            self.learned_room += self.opener.len_max / 50;
        }
    }

    pub(crate) fn active(&self) -> Result<&Segment, SegmentError> {
        self.active.as_deref().ok_or_else(|| SegmentError::Failed("the segment is not open".to_owned()))
    }

    /// Starts the next segment with a snapshot of the state and the rows of a group, in one atomic commit.
    pub(crate) fn rotate(&mut self, prepared: &Prepared) -> Result<(), SegmentError> {
        // An oversized or doubtful segment must be replaced, even if the store exceeds its budget until
        // the old file is removed.
        let is_oversized = self.active.as_ref().is_some_and(|active| self.is_oversized(active));
        if self.free_slots() == 0 && !is_oversized && !self.is_doubtful {
            return Err(SegmentError::Bound);
        }
        let snapshot = self.state.snapshot();
        let newest = self.shared.segments.read().keys().next_back().copied().unwrap_or(0);
        let about = About {
            salt: self.opener.salt,
            number: newest.max(self.active_number) + 1,
            base: prepared.first,
            parts: snapshot.len() as u32,
            incarnation: self.incarnation,
            next_queue: self.shared.next_queue().max(self.state.next_id()),
            damaged: self.suspects.values().sum(),
        };
        let (number, base) = (about.number, about.base);
        if self.retry_at.is_none()
            && let Err(error) = self.active().and_then(Segment::make_reopen_quick)
        {
            tracing::debug!(%error, "the full segment will open more slowly");
        }
        let rows = Rows { stream: prepared.rows(), kept: none() };
        let made = self.opener.make(about, &snapshot, rows, ACTIVE_CACHE_BYTES);
        self.is_superseded |= matches!(made, Err(SegmentError::Unsure(_)));
        let segment = Arc::new(made?);
        self.ledger.add_segment(number, base);
        self.shared.segments.write().insert(number, Arc::clone(&segment));
        self.active = Some(segment);
        // The previous segment is reopened with the small cache of a read-only segment.
        self.shared.report_broken(std::mem::replace(&mut self.active_number, number));
        self.reopen_at = None;
        self.unlearn_room();
        self.active_bytes = snapshot.iter().map(|body| row_cost(body.len())).sum();
        self.begun_bytes = self.active_bytes;
        (self.is_ahead, self.is_superseded, self.is_doubtful) = (false, false, false);
        self.failed_syncs = self.shared.stats.failed_syncs.load(Ordering::Relaxed);
        tracing::debug!(number, base, "a segment begins");
        let _the_next_change_tries_again = self.list(&[]);
        Ok(())
    }

    /// Starts the next segment without rows.
    pub(crate) fn begin_next(&mut self) -> Result<(), SegmentError> {
        self.rotate(&Prepared::empty(self.next_sequence))
    }

    /// Uses an idle moment for the commit that makes the next open fast.
    fn use_quiet(&mut self) {
        if std::mem::take(&mut self.is_busy) {
            self.tend();
        }
        if self.cleaning.is_some() || !std::mem::take(&mut self.is_reopen_slow) {
            return;
        }
        if let Err(error) = self.active().and_then(Segment::make_reopen_quick) {
            self.fail(&error);
        }
    }

    fn say_goodbye(&mut self) {
        let mut nothing = Prepared::empty(self.next_sequence);
        let said = if self.is_ahead { self.write(&mut nothing) } else { Ok(()) };
        let sequence = nothing.next;
        let row = self.seal.row(Kind::Clean, sequence, &[]);
        let stream = std::iter::once((sequence, row.as_slice()));
        let said = said.and_then(|()| self.active()?.append(Rows { stream, kept: none() }));
        if let Err(error) = said.and_then(|()| self.active()?.make_reopen_quick()) {
            tracing::warn!(%error, "the store was not closed cleanly");
        }
        self.active = None;
        self.shared.segments.write().clear();
    }
}

/// Removes the drafts of a group from the pending drafts and returns them.
fn take_group(shared: &Shared, pending: &mut Pending, group: u64) -> Vec<Draft> {
    let mut drafts = Vec::with_capacity(pending.drafts.len()); // usually all drafts
    while pending.drafts.front().is_some_and(|(of, _)| *of == group)
        && let Some((_, draft)) = pending.drafts.pop_front()
    {
        let is_counted = pending.bytes >= draft.weight() && pending.messages >= draft.entries.len();
        assert!(is_counted, "the sums cover each pending draft");
        pending.bytes -= draft.weight();
        pending.messages -= draft.entries.len();
        drafts.push(draft);
    }
    assert!(!drafts.is_empty(), "a group has at least one draft");
    pending.close_group(group);
    pending.is_urgent = !pending.drafts.is_empty() && pending.is_urgent;
    shared.pending_bytes.store(pending.bytes as u64, Ordering::Relaxed);
    drafts
}
