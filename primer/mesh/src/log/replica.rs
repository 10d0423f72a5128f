//! One node's replica of one log: its entries and its uncommitted batches. Every node has a replica of every log, which
//! is idle while the node is not in the chain.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::Range,
};

use super::{
    appending,
    directory::Amendment,
    encoded,
    entries::{APPENDER, Entries, GAP, GROUP, PRODUCER, TRIM},
    limits::{
        APPENDER_KEPT_MS, APPENDERS_MAX, APPENDERS_MIN, FORCED_OFFSET_STEP, GROUPS_MAX, PRODUCER_KEPT_MS,
        PRODUCERS_MAX, RESEND_MS, ROLL_PAUSE_MS, SHUN_MS, STALL_MS, SWEEP_MS, TAIL_BATCHES_MAX,
    },
    placement::LogView,
    wire::{
        AppendReceipt, AppendRequest, Bytes, Checkpoint, ClosedRange, Duplicate, IncarnationId, LogBatch, LogId,
        LogLayout, LogMark, Message, MetadataEntry, PutRequest, RangePart,
    },
};
use crate::wall_clock::WallTime;

/// A replica's durable state.
#[derive(Debug, Clone, Default)]
pub struct StoredReplica {
    /// The replica's epoch, fence and watermark.
    pub checkpoint: Checkpoint,
    /// The entries as of the watermark.
    pub entries: Entries,
    /// The batches in the order they were written. The host may have removed those up to the watermark.
    pub batches: Vec<LogBatch>,
}

/// Changes to a [`StoredReplica`]. Everything but the batches must be written atomically; the batches may be written
/// afterwards.
#[derive(Debug, Default)]
pub struct ReplicaWrite {
    /// The log that the changes apply to.
    pub log: LogId,
    /// The replica's new epoch, fence and watermark.
    pub checkpoint: Checkpoint,
    /// Changed entries.
    pub entries: Vec<MetadataEntry>,
    /// If set, stored batches above this index are removed.
    pub discard_above: Option<u64>,
    /// New batches.
    pub batches: Vec<LogBatch>,
}

/// A request that the head has accepted. [`LogReplica::outcome`] reports when it is committed.
#[derive(Debug, Clone)]
pub struct AdmittedRequest {
    epoch: u64,
    index: u64,
    /// The records' offsets, which become valid once the request is committed.
    pub receipt: AppendReceipt,
}

/// Why a request was rejected without changing anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplicaRejection {
    /// The replica is not the head of an open range, or too many batches are pending. The request may be retried.
    NotNow,
    /// The entry does not have the expected value.
    Conflict,
    /// The log already has [`GROUPS_MAX`] groups.
    TooManyGroups,
}

/// Replica of a log.
#[derive(Debug, Default)]
pub struct LogReplica {
    own: IncarnationId,
    pub(super) layout: LogLayout,
    checkpoint: Checkpoint,
    pub(super) entries: Entries,
    tail: VecDeque<LogBatch>,
    pub(super) followers: Followers,
    pub(super) sealer: Sealer,
    /// Index of the last batch that was forwarded.
    forwarded: u64,
    must_confirm: bool,
    /// Sealers that are waiting for an answer.
    sealers: BTreeSet<IncarnationId>,
    pub(super) write: Option<ReplicaWrite>,
    /// Keys that have changed since the last write.
    changed: BTreeSet<String>,
    pub(super) commits: Vec<LogBatch>,
    /// True after a restart, until the other replicas confirm that the range is still open.
    may_be_outdated: bool,
    /// True if the replica is missing batches that it had confirmed, in which case its incarnation must end.
    pub(super) is_broken: bool,
}

impl LogReplica {
    pub(super) fn new(own: IncarnationId, StoredReplica { checkpoint, entries, batches }: StoredReplica) -> Self {
        let mut replica =
            Self { own, checkpoint, entries, must_confirm: true, may_be_outdated: true, ..Self::default() };
        let last = batches.iter().map(|batch| batch.end.index).max().unwrap_or(0);
        replica.take_batches(batches);
        replica.write = None;
        if last > replica.end().index {
            replica.write.get_or_insert_default().discard_above = Some(replica.end().index);
        }
        replica
    }

    /// Creates a replica whose committed records are at the offsets `held`, in ascending order.
    pub(super) fn from_recovered_records(own: IncarnationId, held: &[Range<u64>]) -> Self {
        let mut replica = Self::new(own, StoredReplica::default());
        let Some((first, last)) = held.first().zip(held.last()) else { return replica };
        replica.checkpoint.committed = LogMark { index: last.end, offset: last.end, ..LogMark::default() };
        replica.apply(&MetadataEntry::of(TRIM, &first.start));
        for (before, behind) in held.iter().zip(held.iter().skip(1)) {
            let forced_offset = behind.start / FORCED_OFFSET_STEP * FORCED_OFFSET_STEP;
            if before.end < forced_offset {
                replica.apply(&MetadataEntry::of(format!("{GAP}{}", before.end), &forced_offset));
            }
        }
        replica.write.get_or_insert_default();
        replica
    }

    /// Returns the log's definition and ranges.
    #[must_use]
    pub const fn layout(&self) -> &LogLayout {
        &self.layout
    }

    /// Returns the watermark.
    #[must_use]
    pub const fn committed(&self) -> LogMark {
        self.checkpoint.committed
    }

    /// Returns the mark just past the last batch.
    #[must_use]
    pub fn end(&self) -> LogMark {
        self.tail.back().map_or(self.committed(), |batch| batch.end)
    }

    /// Returns the entries as of the watermark.
    #[must_use]
    pub const fn entries(&self) -> &Entries {
        &self.entries
    }

    /// Returns true if the replica is in the open range's chain.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.checkpoint.epoch == self.layout.epoch && self.layout.chain.contains(&self.own) && !self.is_broken
    }

    /// Returns true if the replica is in the chain and has not been fenced.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.is_member() && self.checkpoint.fence < self.layout.epoch
    }

    /// Applies a decision: truncates the tail at its agreed end (R5), and joins the open range if this node is in the
    /// chain.
    pub(super) fn adopt(&mut self, now_ms: u64, layout: &LogLayout) {
        let held_up_above = self.followers.held_up_above;
        if layout.epoch != self.layout.epoch {
            self.followers = Followers::default();
            self.forwarded = 0;
            self.sealers.clear();
            self.sealer.begin_range(now_ms);
        }
        self.layout.clone_from(layout);
        if layout.epoch == self.checkpoint.epoch {
            return;
        }
        self.may_be_outdated = false;
        self.close_tail(held_up_above);
        if !layout.chain.contains(&self.own) {
            return;
        }
        let committed = self.committed();
        if let Some(offset) = layout.forced_offset() {
            let offset = offset.max(committed.offset);
            self.apply(&MetadataEntry::of(format!("{GAP}{}", committed.offset), &offset));
            self.checkpoint.committed = LogMark { index: offset.max(committed.index), offset, ..committed };
        } else if layout.chain.len() > 1
            && layout.closed.last().and_then(|last| last.end).unwrap_or_default() != committed
        {
            self.is_broken = true;
            return;
        }
        // A fence from a losing directory may be higher than this epoch.
        self.checkpoint.epoch = layout.epoch;
        self.checkpoint.fence = layout.epoch.saturating_sub(1);
        self.write.get_or_insert_default();
    }

    fn close_tail(&mut self, held_up_above: Option<u64>) {
        if self.tail.is_empty() {
            return;
        }
        match self.layout.closed.iter().find(|range| range.epoch == self.checkpoint.epoch).map(|range| range.end) {
            Some(Some(end)) if !self.differs_at(end) => self.commit(end.index),
            Some(None) => self.commit(held_up_above.unwrap_or(u64::MAX)),
            _ => {}
        }
        self.discard_tail();
    }

    /// Keeps the head's unsent batches out of a range that is closed by force.
    ///
    /// This head has not acknowledged any of them. The chain continues without it, and their appenders retry them at
    /// the next head. If that history loses and is appended again, the log would contain them twice.
    pub(super) fn handle_stuck_disk(&mut self) {
        // A restarted head does not know which batches in its tail it has acknowledged.
        let is_current_head = self.is_open() && self.layout.head() == self.own && !self.may_be_outdated;
        let sent = self.forwarded.max(self.committed().index);
        if is_current_head && self.end().index > sent {
            self.followers.held_up_above.get_or_insert(sent);
        }
    }

    /// Continues as a new incarnation. A head running on an old disk may have created batches that differ from the
    /// log's.
    pub(super) fn begin_incarnation(&mut self, own: IncarnationId) {
        self.own = own;
        self.is_broken = false;
        self.checkpoint.epoch = 0;
        self.sealer.begin_range(0);
        self.discard_tail();
    }

    /// Discards all batches and entries.
    pub(super) fn reset(&mut self) {
        let keys = std::mem::take(&mut self.entries).to_vec().into_iter().map(|entry| entry.key);
        self.changed.extend(keys);
        self.checkpoint = Checkpoint::default();
        self.tail.clear();
        self.commits.clear();
        self.write = Some(ReplicaWrite { discard_above: Some(0), ..ReplicaWrite::default() });
    }

    fn discard_tail(&mut self) {
        let index = self.committed().index;
        let write = self.write.get_or_insert_default();
        write.batches.retain(|batch| batch.end.index <= index);
        write.discard_above.get_or_insert(index);
        self.tail.clear();
    }

    pub(super) fn handle(&mut self, from: IncarnationId, part: RangePart) {
        if part.epoch != self.layout.epoch || self.is_broken {
            return;
        }
        match (part.is_seal, part.confirmed) {
            (true, None) => self.on_handover(from, part),
            (true, Some(_)) if part.committed.index > self.end().index => self.is_broken = true,
            (true, Some(end)) => self.sealer.on_answer(from, end),
            (false, None) if self.is_open() => self.on_append(part),
            (false, Some(end)) if self.is_open() => self.on_confirm(from, end, part.committed),
            _ => {} // R3
        }
    }

    fn on_append(&mut self, part: RangePart) {
        self.must_confirm |= part.asks || !part.batches.is_empty();
        self.is_broken = part.committed.index > self.end().index;
        if !self.differs_at(part.committed) {
            self.commit(part.committed.index);
            self.take_batches(part.batches);
        }
    }

    /// Turns the replica into a fenced copy of the sealer's replica, keeping any batches beyond the sealer's end (R6,
    /// R10).
    fn on_handover(&mut self, from: IncarnationId, part: RangePart) {
        if self.differs_at(part.committed) && self.checkpoint.epoch == part.epoch {
            return;
        }
        self.commit(part.committed.index);
        if self.checkpoint.epoch != part.epoch || self.committed().index <= part.committed.index {
            let old = std::mem::take(&mut self.entries);
            part.entries.iter().for_each(|entry| self.entries.apply(entry));
            let keys = old.to_vec().into_iter().chain(part.entries).map(|entry| entry.key);
            self.changed.extend(keys.filter(|key| old.get(key) != self.entries.get(key)));
            self.checkpoint.epoch = part.epoch;
            self.checkpoint.committed = part.committed;
        }
        self.fence();
        self.take_batches(part.batches);
        self.sealers.insert(from);
    }

    fn fence(&mut self) {
        self.checkpoint.fence = self.layout.epoch;
        self.write.get_or_insert_default();
    }

    /// Returns true if the replica has a different batch at `mark`'s index.
    fn differs_at(&self, mark: LogMark) -> bool {
        self.tail
            .iter()
            .map(|batch| batch.end)
            .chain([self.committed()])
            .any(|own| own.index == mark.index && own != mark)
    }

    /// Appends the batches that continue the tail (R1, R8).
    fn take_batches(&mut self, batches: Vec<LogBatch>) {
        for batch in batches {
            let end = self.end();
            if batch.end.index > end.index && batch.end == end.after(batch.end.unix_ms, &batch.records, &batch.entries)
            {
                self.push(batch);
            }
        }
    }

    fn push(&mut self, batch: LogBatch) {
        self.write.get_or_insert_default().batches.push(batch.clone());
        self.tail.push_back(batch);
    }

    fn commit(&mut self, index: u64) {
        while let Some(batch) = self.tail.pop_front_if(|batch| batch.end.index <= index) {
            assert!(batch.end.index > self.committed().index, "the tail must start after the watermark");
            batch.entries.iter().for_each(|entry| self.apply(entry));
            self.checkpoint.committed = batch.end;
            self.commits.push(batch);
        }
    }

    fn apply(&mut self, entry: &MetadataEntry) {
        self.entries.apply(entry);
        self.changed.insert(entry.key.clone());
    }

    pub(super) fn take_write(&mut self, log: LogId) -> Option<ReplicaWrite> {
        let write = self.write.take()?;
        let entries = std::mem::take(&mut self.changed)
            .into_iter()
            .map(|key| MetadataEntry { value: self.entries.get(&key), key });
        Some(ReplicaWrite { log, checkpoint: self.checkpoint, entries: entries.collect(), ..write })
    }

    /// Builds a message with the watermark and the batches after index `above`.
    fn part(&self, above: u64) -> RangePart {
        let batches = self.tail.iter().filter(|batch| batch.end.index > above).cloned().collect();
        RangePart {
            log: self.layout.id,
            epoch: self.layout.epoch,
            committed: self.committed(),
            batches,
            ..RangePart::default()
        }
    }

    /// Forwards and confirms batches, which must be durable by now (R2).
    pub(super) fn send(&mut self, now_ms: u64, out: &mut Vec<(IncarnationId, RangePart)>) {
        if self.is_open() && self.layout.chain.get(1..) == Some(&[self.own]) {
            self.commit(u64::MAX); // the second of two replicas knows that both have a batch
        }
        let answer = RangePart { confirmed: Some(self.end()), ..self.part(u64::MAX) };
        out.extend(
            std::mem::take(&mut self.sealers).into_iter().map(|to| (to, RangePart { is_seal: true, ..answer.clone() })),
        );
        if !self.is_open() {
            return self.hand_over(now_ms, out);
        }
        let is_head = self.layout.head() == self.own;
        let new = self.part(self.forwarded);
        self.forwarded = self.end().index;
        let fanout = match (self.layout.is_parallel, is_head) {
            _ if new.batches.is_empty() => 0,
            (true, true) => usize::MAX,
            (true, false) => 0,
            (false, _) => 1,
        };
        let successors = self.layout.chain.iter().skip_while(|incarnation| **incarnation != self.own).skip(1);
        out.extend(successors.take(fanout).map(|to| (*to, new.clone())));
        if is_head {
            self.lead(now_ms, out);
        } else if std::mem::take(&mut self.must_confirm) {
            out.push((self.layout.head(), answer));
        }
    }
}

/// The head's duties: assigning offsets to records, deduplicating retries, and committing the batches that all replicas
/// have.
impl LogReplica {
    /// Appends those records of a request that are not in the log yet. The oldest producers are evicted when the
    /// entries exceed `entry_bytes_max` bytes.
    ///
    /// # Errors
    /// Fails with [`ReplicaRejection::NotNow`].
    pub fn append(
        &mut self,
        time: WallTime,
        request: &AppendRequest,
        entry_bytes_max: usize,
    ) -> Result<AdmittedRequest, ReplicaRejection> {
        self.check_head()?;
        let unix_ms = time.unix_ms().max(self.end().unix_ms).max(1);
        let appender = appender_key(request.appender);
        let last = self.receipt(&appender).unwrap_or_default();
        let number = request.number.saturating_add(request.records.len() as u64);
        if number <= last.number && !request.records.is_empty() {
            return Ok(self.admitted(last));
        }
        let known = usize::try_from(last.number.saturating_sub(request.number)).unwrap_or(usize::MAX);
        let mut receipt = AppendReceipt { number, unix_ms, offset: self.end().offset, duplicates: Vec::new() };
        let mut records = Vec::new();
        let mut producers = BTreeMap::<String, AppendReceipt>::new();
        for (place, submission) in (0..).zip(&request.records).skip(known) {
            if !submission.producer.is_empty() {
                let key = format!("{PRODUCER}{}", submission.producer);
                let last = producers.get(&key).cloned().or_else(|| self.receipt(&key));
                match last.filter(|last| {
                    submission.sequence <= last.number && !time.has_passed(last.unix_ms, PRODUCER_KEPT_MS)
                }) {
                    // The record was acknowledged, and its producer has since continued on another node.
                    Some(last) if request.is_late && submission.sequence < last.number => {}
                    Some(last) => {
                        receipt.duplicates.push(Duplicate { place, offset: last.offset });
                        continue;
                    }
                    None => {
                        let offset = receipt.offset + records.len() as u64;
                        producers.insert(
                            key,
                            AppendReceipt { number: submission.sequence, unix_ms, offset, duplicates: Vec::new() },
                        );
                    }
                }
            }
            records.push(match appending::corrected_time(time, unix_ms) {
                Some(corrected_ms) => encoded::dated(&submission.record, corrected_ms),
                None => submission.record.clone(),
            });
        }
        let mut entries = self.forgotten(time, entry_bytes_max);
        entries.extend(producers.iter().map(|(key, receipt)| MetadataEntry::of(key, receipt)));
        entries.extend((request.appender != 0).then(|| MetadataEntry::of(appender, &receipt)));
        self.push(LogBatch { end: self.end().after(unix_ms, &records, &entries), records, entries });
        Ok(self.admitted(receipt))
    }

    /// Changes an entry. The trim point never decreases.
    ///
    /// # Errors
    /// May fail with any [`ReplicaRejection`].
    pub fn put(&mut self, PutRequest { entry, expected }: &PutRequest) -> Result<AdmittedRequest, ReplicaRejection> {
        self.check_head()?;
        let current = self.latest(&entry.key);
        let moves_backward = entry.key == TRIM && u64::decode(&*entry.value).ok() < u64::decode(&*current).ok();
        if current != entry.value && !moves_backward {
            if expected.as_ref().is_some_and(|expected| *expected != current) {
                return Err(ReplicaRejection::Conflict);
            }
            if current.is_empty()
                && entry.key.starts_with(GROUP)
                && self.entries.with_prefix::<()>(GROUP).count() >= GROUPS_MAX
            {
                return Err(ReplicaRejection::TooManyGroups);
            }
            let entries = vec![entry.clone()];
            self.push(LogBatch { end: self.end().after(0, &[], &entries), records: Vec::new(), entries });
        }
        Ok(self.admitted(AppendReceipt::default()))
    }

    /// Returns `Some(true)` once a request is committed, `Some(false)` if it must be retried at the next head, and
    /// `None` while it is pending.
    #[must_use]
    pub fn outcome(&self, admitted: &AdmittedRequest) -> Option<bool> {
        if admitted.epoch != self.layout.epoch {
            return Some(false);
        }
        // After a handover, a different batch may be at this index, because this head may have been running on an old
        // disk.
        (self.is_open() && self.committed().index >= admitted.index).then_some(true)
    }

    fn check_head(&self) -> Result<(), ReplicaRejection> {
        let is_head = self.is_open() && self.layout.head() == self.own;
        let admits = is_head && !self.awaits_chain() && self.tail.len() < TAIL_BATCHES_MAX;
        admits.then_some(()).ok_or(ReplicaRejection::NotNow)
    }

    /// Returns true for a restarted head that has not yet heard from all other replicas. Until it has, it commits
    /// nothing.
    ///
    /// The chain may have continued without this node. If that history is lost, a forced range would commit a new tail
    /// at offsets that readers have already passed.
    fn awaits_chain(&self) -> bool {
        self.may_be_outdated && self.layout.chain.len() > 1
    }

    fn admitted(&self, receipt: AppendReceipt) -> AdmittedRequest {
        AdmittedRequest { epoch: self.layout.epoch, index: self.end().index, receipt }
    }

    /// Returns an entry's value as of the end of the tail.
    fn latest(&self, key: &str) -> Bytes {
        let newest = self.tail.iter().flat_map(|batch| &batch.entries).rfind(|entry| entry.key == key);
        newest.map_or_else(|| self.entries.get(key), |entry| entry.value.clone())
    }

    fn receipt(&self, key: &str) -> Option<AppendReceipt> {
        AppendReceipt::decode(Some(self.latest(key)).filter(|value| !value.is_empty())?).ok()
    }

    /// Returns removal entries for the producers and appenders that are too old or over the limit.
    fn forgotten(&self, time: WallTime, bytes_max: usize) -> Vec<MetadataEntry> {
        let (count, bytes) = self.entries.size();
        if count <= PRODUCERS_MAX + 2 * APPENDERS_MAX
            && bytes <= bytes_max
            && time.unix_ms() / SWEEP_MS <= self.end().unix_ms / SWEEP_MS
        {
            return Vec::new();
        }
        let newest_first = |prefix| {
            let mut all: Vec<_> = self.entries.with_prefix::<AppendReceipt>(prefix).collect();
            // Sort by offset, because after a clock has been ahead, all receipts share the same timestamp for a while.
            all.sort_by_key(|(_, last)| Reverse(last.offset));
            interleave_by_user(all.into_iter().map(|(name, last)| (last.unix_ms, format!("{prefix}{name}"))).collect())
        };
        let producers_max = if bytes > bytes_max { count * 9 / 10 / bytes.div_ceil(bytes_max.max(1)) } else { count };
        let mut keys = Vec::new();
        for (prefix, kept_ms, count_min, count_max) in [
            (PRODUCER, PRODUCER_KEPT_MS, 0, producers_max.min(PRODUCERS_MAX)),
            (APPENDER, APPENDER_KEPT_MS, APPENDERS_MIN, APPENDERS_MAX),
        ] {
            let candidates = newest_first(prefix).into_iter().enumerate().skip(count_min);
            let old = candidates.filter(|(place, (at_ms, _))| *place >= count_max || time.has_passed(*at_ms, kept_ms));
            keys.extend(old.map(|(_, (_, key))| key).filter(|key| self.latest(key) == self.entries.get(key)));
        }
        keys.into_iter().map(|key| MetadataEntry { key, value: Bytes::new() }).collect()
    }

    fn on_confirm(&mut self, from: IncarnationId, end: LogMark, committed: LogMark) {
        // Only this head has created batches in this range, and each one was durable before it was sent.
        self.is_broken = end.index > self.end().index || self.differs_at(end);
        if !self.is_broken {
            let known = self.followers.confirmed.entry(from).or_default();
            *known = (known.0.max(end.index), committed.index);
            self.may_be_outdated &= self.followers.confirmed.len() + 1 < self.layout.chain.len();
            self.commit_confirmed();
        }
    }

    fn commit_confirmed(&mut self) {
        let confirmed = |incarnation| self.followers.confirmed.get(incarnation).map_or(0, |(index, _)| *index);
        self.commit(self.layout.chain.iter().skip(1).map(confirmed).min().unwrap_or(u64::MAX));
        let committed = self.committed().index;
        self.followers.held_up_above.take_if(|index| committed > *index);
    }

    /// Propagates the watermark, and resends batches to replicas that have not confirmed them.
    fn lead(&mut self, now_ms: u64, out: &mut Vec<(IncarnationId, RangePart)>) {
        self.commit_confirmed();
        let end = self.end().index;
        let committed = self.committed().index;
        let is_waiting = end > committed || self.awaits_chain();
        let followers = &mut self.followers;
        let has_advanced = std::mem::replace(&mut followers.announced, committed) != committed;
        if has_advanced || followers.waiting_since_ms.is_some() != is_waiting {
            followers.waiting_since_ms = is_waiting.then_some(now_ms);
            followers.resend_at_ms = now_ms + RESEND_MS;
        }
        let is_due = now_ms >= followers.resend_at_ms;
        if is_due {
            followers.resend_at_ms = now_ms + RESEND_MS;
        }
        for incarnation in self.layout.chain.iter().skip(1) {
            let known = self.followers.confirmed.get(incarnation).copied();
            if is_due && known != Some((end, committed)) {
                out.push((*incarnation, RangePart { asks: true, ..self.part(known.unwrap_or_default().0) }));
            } else if has_advanced && self.layout.chain.len() > 2 {
                out.push((*incarnation, self.part(u64::MAX)));
            }
        }
    }
}

/// Rolling from one range to the next. Any replica can be the sealer.
///
/// The sealer first fences itself, so that nothing beyond its own end can be committed anymore (R3, R4). It then hands
/// its tail and entries over to every replica in the next chain (R6, R10), and only then proposes to close the range
/// (R5).
impl LogReplica {
    /// Starts or continues a roll if one is due. Returns the amendment once the next chain has a copy of the range.
    ///
    /// A commit requires every replica in the chain, so each replica has all committed batches, and a single fence
    /// prevents any commit beyond its end. Two sealers may propose different ends, but both cover everything that was
    /// acknowledged, and the register picks one. A false suspicion therefore costs a roll, but never a record.
    pub(super) fn roll(&mut self, now_ms: u64, view: &LogView) -> Option<Amendment> {
        if !self.is_member() {
            return None;
        }
        let Sealer { opened_ms, shunned, seal, .. } = &mut self.sealer;
        shunned.retain(|_, until_ms| now_ms < *until_ms);
        if let Some(RangeSeal { asked, copied, .. }) = seal {
            let silent = asked.extract_if(.., |incarnation, (since_ms, _)| {
                !copied.contains(incarnation) && now_ms >= *since_ms + STALL_MS
            });
            shunned.extend(silent.map(|(incarnation, _)| (incarnation, now_ms + SHUN_MS)));
        }
        // A new replica blocks the log until it has answered, so a slow node is held back until its link recovers,
        // though not indefinitely while a copy is missing.
        let stays = |incarnation: &IncarnationId| view.get(*incarnation).is_some_and(|peer| !peer.is_draining);
        let staying = self.layout.chain.iter().filter(|incarnation| stays(incarnation)).count();
        let can_wait = staying >= self.layout.copies as usize || staying > 0 && now_ms < *opened_ms + SHUN_MS;
        let is_slow_newcomer = |incarnation| {
            view.get(incarnation).is_some_and(|peer| peer.is_slow) && !self.layout.chain.contains(&incarnation)
        };
        let is_excluded = |incarnation| shunned.contains_key(&incarnation) || can_wait && is_slow_newcomer(incarnation);
        let chain = view.chain(&self.layout, |incarnation| !is_excluded(incarnation));
        if chain.is_empty() {
            return None;
        }
        if self.sealer.seal.is_none() && self.is_turn_to_seal(now_ms, view, &chain) {
            self.fence();
            self.sealer.seal = Some(RangeSeal { end: self.end(), ..RangeSeal::default() });
        }
        let seal = self.sealer.seal.as_mut()?;
        seal.chain = chain;
        let range = ClosedRange { epoch: self.layout.epoch, end: Some(seal.end) };
        seal.chain
            .iter()
            .all(|incarnation| seal.copied.contains(incarnation))
            .then(|| Amendment::Close(self.layout.id, range, seal.chain.clone()))
    }

    /// Replicas take turns in chain order, so that sealers rarely compete.
    fn is_turn_to_seal(&mut self, now_ms: u64, view: &LogView, best: &[IncarnationId]) -> bool {
        let chain = &self.layout.chain;
        if !view.is_settled && chain.iter().any(|incarnation| view.get(*incarnation).is_none()) {
            return false;
        }
        let is_urgent = chain.iter().any(|incarnation| view.get(*incarnation).is_none_or(|peer| peer.is_draining));
        let can_improve = best != chain && (is_urgent || now_ms >= self.sealer.opened_ms + ROLL_PAUSE_MS);
        if !can_improve && self.is_open() && !self.followers.is_stalled(now_ms) {
            self.sealer.due_since_ms = None;
            return false;
        }
        let before = chain
            .iter()
            .take_while(|incarnation| **incarnation != self.own)
            .filter(|incarnation| view.get(**incarnation).is_some())
            .count();
        now_ms >= *self.sealer.due_since_ms.get_or_insert(now_ms) + before as u64 * ROLL_PAUSE_MS
    }

    fn hand_over(&mut self, now_ms: u64, out: &mut Vec<(IncarnationId, RangePart)>) {
        let Some(mut seal) = self.sealer.seal.take() else { return };
        seal.copied.insert(self.own); // only now is the own tail durable
        for incarnation in seal.chain.iter().filter(|incarnation| !seal.copied.contains(incarnation)) {
            let (_, due_ms) = seal.asked.entry(*incarnation).or_insert((now_ms, now_ms));
            if now_ms >= *due_ms {
                *due_ms = now_ms + RESEND_MS;
                out.push((*incarnation, RangePart { is_seal: true, entries: self.entries.to_vec(), ..self.part(0) }));
            }
        }
        self.sealer.seal = Some(seal);
    }
}

/// What the head knows about the other replicas.
#[derive(Debug, Default)]
pub(super) struct Followers {
    /// Confirmed index and known watermark of each replica.
    pub(super) confirmed: BTreeMap<IncarnationId, (u64, u64)>,
    /// Last watermark that was sent.
    announced: u64,
    /// Since when batches have been pending without progress.
    waiting_since_ms: Option<u64>,
    resend_at_ms: u64,
    /// The index above which a stuck disk has held up this head's batches. Cleared once one of them is committed.
    held_up_above: Option<u64>,
}

impl Followers {
    fn is_stalled(&self, now_ms: u64) -> bool {
        self.waiting_since_ms.is_some_and(|since_ms| now_ms >= since_ms + STALL_MS)
    }
}

#[derive(Debug, Default)]
pub(super) struct Sealer {
    opened_ms: u64,
    due_since_ms: Option<u64>,
    seal: Option<RangeSeal>,
    /// Nodes that did not answer a handover, each with the time until which it is excluded.
    shunned: BTreeMap<IncarnationId, u64>,
}

impl Sealer {
    fn begin_range(&mut self, now_ms: u64) {
        self.opened_ms = now_ms;
        self.due_since_ms = None;
        self.seal = None;
    }

    fn on_answer(&mut self, from: IncarnationId, end: LogMark) {
        // Every replica holds a prefix of the same sequence (R1), so a longer replica also has the whole range.
        if let Some(seal) = self.seal.as_mut().filter(|seal| end == seal.end || end.index > seal.end.index) {
            seal.copied.insert(from);
        }
    }

    /// Gives every node another chance after the view has changed.
    pub(super) fn reset_failures(&mut self) {
        self.shunned.clear();
        self.seal.iter_mut().for_each(|seal| seal.asked.clear());
    }
}

#[derive(Debug, Default)]
struct RangeSeal {
    end: LogMark,
    chain: Vec<IncarnationId>,
    /// For each node, the time of the first handover and of the next retry.
    asked: BTreeMap<IncarnationId, (u64, u64)>,
    copied: BTreeSet<IncarnationId>,
}

impl LogBatch {
    /// Returns true if the batch consists of exactly the records that `appender` numbered `numbers`.
    #[must_use]
    pub fn is_request(&self, appender: u64, numbers: &Range<u64>) -> bool {
        let key = appender_key(appender);
        let entry = self.entries.iter().find(|entry| entry.key == key);
        let receipt = entry.and_then(|entry| AppendReceipt::decode(entry.value.clone()).ok());
        receipt.is_some_and(|receipt| receipt.number == numbers.end)
            && self.records.len() as u64 == numbers.end - numbers.start
    }
}

fn appender_key(appender: u64) -> String {
    format!("{APPENDER}{appender:x}")
}

/// Interleaves producers (given newest first) by user: each user's newest, then each user's second newest, and so on.
/// The user with the most producers is therefore the first to lose one. In a key, the user name ends at a NUL
/// character.
fn interleave_by_user(producers: Vec<(u64, String)>) -> Vec<(u64, String)> {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    let mut with_turns = Vec::with_capacity(producers.len());
    for (unix_ms, key) in producers {
        let user = key.split_once('\0').map_or("", |(user, _)| user);
        let turn = counts.entry(user.to_owned()).or_insert(0);
        *turn += 1;
        with_turns.push((*turn, (unix_ms, key)));
    }
    with_turns.sort_by_key(|(turn, _)| *turn);
    with_turns.into_iter().map(|(_, producer)| producer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::wire::Submission;

    #[test]
    fn forced_range_drops_batches_held_up_by_stuck_disk() {
        let mut head = LogReplica::new(1, StoredReplica::default());
        head.adopt(0, &LogLayout { epoch: 1, chain: vec![1, 2], ..LogLayout::default() });
        head.append(WallTime::Agreed(8), &AppendRequest::default(), usize::MAX).unwrap();
        head.send(0, &mut Vec::new());
        head.append(WallTime::Agreed(9), &AppendRequest::default(), usize::MAX).unwrap();
        head.handle_stuck_disk();
        head.send(0, &mut Vec::new());
        let closed = vec![ClosedRange { epoch: 1, end: None }];
        head.adopt(0, &LogLayout { epoch: 2, chain: vec![1], closed, ..LogLayout::default() });
        assert_eq!(Vec::from_iter(head.commits.iter().map(|batch| batch.end.unix_ms)), [8]);
    }

    /// The head came back on an old disk and accepted a record before it found out. Its new incarnation then rejected
    /// every handover because its tail differed. Later, the handover of the real batch was mistaken for that record's
    /// commit.
    #[test]
    fn new_incarnation_discards_tail_from_old_disk() {
        let mut replica = LogReplica::new(1, StoredReplica::default());
        replica.adopt(0, &LogLayout { epoch: 1, chain: vec![1, 2], ..LogLayout::default() });
        let admitted = replica.append(WallTime::Agreed(9), &AppendRequest::default(), usize::MAX).unwrap();
        replica.begin_incarnation(3);
        let committed = LogMark::default().after(5, &["real".into()], &[]);
        replica.handle(2, RangePart { epoch: 1, is_seal: true, committed, ..RangePart::default() });
        assert_eq!((replica.end(), replica.commits.len()), (committed, 0));
        assert_eq!(replica.outcome(&admitted), None, "the dropped record must not be acknowledged");
        replica.adopt(0, &LogLayout { epoch: 2, chain: vec![2, 3], ..LogLayout::default() });
        assert_eq!(replica.outcome(&admitted), Some(false));
    }

    const TODAY: WallTime = WallTime::Agreed(1_790_000_000_000);
    const NEXT_YEAR_MS: u64 = 1_822_000_000_000;

    fn standalone_head() -> LogReplica {
        let mut head = LogReplica::new(1, StoredReplica::default());
        head.adopt(0, &LogLayout { epoch: 1, chain: vec![1], ..LogLayout::default() });
        head
    }

    /// Commits an appender's first request, containing a producer's first record. Returns true if the log grew.
    fn takes(head: &mut LogReplica, time: WallTime, appender: u64, producer: &str) -> bool {
        let before = head.end().offset;
        let record = Submission { producer: producer.to_owned(), sequence: 1, ..Submission::default() };
        head.append(time, &AppendRequest { appender, records: vec![record], ..AppendRequest::default() }, usize::MAX)
            .unwrap();
        head.commit(u64::MAX);
        head.end().offset > before
    }

    /// Regression: the head started with the wrong date, forgot the producer, and stored its retry as a new record.
    #[test]
    fn producer_entry_expires_only_by_agreed_time() {
        let head = &mut standalone_head();
        assert!(takes(head, TODAY, 1, "pump"));
        assert!(!takes(head, WallTime::InDoubt(NEXT_YEAR_MS), 2, "pump"));
        assert!(!takes(head, TODAY, 3, "pump"), "a wrong date left in the log must not count later");
        assert!(takes(head, WallTime::Agreed(NEXT_YEAR_MS), 4, "pump"));
    }

    /// Regression: after a long power outage, an outbox retried a request that the head had already accepted.
    #[test]
    fn most_recent_appenders_never_expire() {
        let head = &mut standalone_head();
        let next_year = WallTime::Agreed(NEXT_YEAR_MS);
        for appender in 1..=100 {
            assert!(takes(head, TODAY, appender, ""));
        }
        assert!(takes(head, next_year, 101, ""));
        assert!(!takes(head, next_year, 100, ""));
        assert!(takes(head, next_year, 15, ""), "appenders from earlier runs must expire");
    }
}
