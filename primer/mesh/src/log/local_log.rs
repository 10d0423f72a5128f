//! A log as seen by one node's readers: its committed records and whether it is reachable.

use std::collections::{BTreeMap, VecDeque};

use super::{
    encoded::{self, EncodedRecord},
    entries::{GAP, GROUP, TRIM},
    incarnations::ReachableNodes,
    limits::{BLOCK_BYTES, BLOCKED_MS, OVERTAKE_MS, RECORD_OVERHEAD_BYTES, REJOIN_TIMEOUT_MS},
    provisional::{ProvisionalGroup, ProvisionalState},
    query::{GroupStatus, OffsetSpan, RecordPage, Status, fault},
    replica::LogReplica,
    wire::{Bytes, IncarnationId, LogBatch, LogLayout, LogMark, Message as _},
};
use crate::limits::LOST_MS;

/// A record's history with this node's provisional dispatchers.
#[derive(Debug, Clone, Copy, Default)]
pub struct ProvisionalHistory {
    /// True if the record was in an outbox that had provisional readers.
    pub(super) was_provisional: bool,
    /// True if the group acknowledged it there.
    pub(super) is_done: bool,
}

/// The end of a history that a node wrote while running on an old disk image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divergence {
    /// First offset at which the log has a different record.
    pub offset: u64,
    /// When the records from that offset on finished moving to the end of the log.
    pub at_ms: u64,
}

/// The committed state of one log on one node. The host owns the files and reports their contents.
#[derive(Debug, Default)]
pub struct LocalLog {
    /// Name, definition and chain.
    pub layout: LogLayout,
    /// True if the node is a replica in the current chain.
    pub is_member: bool,
    /// True if the node is the first replica in the chain.
    pub is_head: bool,
    /// True while the replica is backfilling older records or waiting to do so.
    pub is_filling: bool,
    /// True once the log is deleted.
    pub is_deleted: bool,
    /// True if the replica has had no uncommitted batches at some point since this process started.
    has_caught_up: bool,
    /// The time from which requests fail. Set while a replica is unresponsive or the range is sealed.
    pub blocked_from_ms: Option<u64>,
    /// The end of the last outage, the time of the last failed request, or the current time during an outage. 0 if
    /// there has been neither.
    returned_ms: u64,
    /// True while no node in the chain is reachable.
    is_cut_off: bool,
    /// Offset just past the last record that the log accepted from this process.
    pub appended_end: u64,
    /// End of the committed batches.
    pub committed: LogMark,
    /// End offset of the committed records found at startup.
    pub restored_end: u64,
    /// Ends of the batches found above the stored watermark at startup.
    restored_tail: Vec<LogMark>,
    /// End of the last batch, committed or not.
    pub last: LogMark,
    /// The trim point: the first offset that is kept.
    pub first: u64,
    /// The trim point that the log has committed.
    pub committed_first: u64,
    /// Timestamp of the oldest record, if the host has read it.
    pub first_unix_ms: Option<u64>,
    gaps: Vec<OffsetSpan>,
    /// Committed progress of each group.
    pub groups: BTreeMap<String, Bytes>,
    /// Consumer count for each group that this node dispatches as the head.
    pub(super) consumers: BTreeMap<String, u32>,
    /// Committed batches that have not been moved to the files yet.
    recent: VecDeque<LogBatch>,
    recent_bytes: usize,
    /// Size in bytes at which those batches are moved to the files.
    pub move_bytes: usize,
    /// Records in the files, in ascending order.
    pub in_files: Vec<OffsetSpan>,
    /// Total size of the files.
    pub file_bytes: u64,
    /// Number of corrupt blocks found since the node started.
    pub damaged: u64,
    /// When the disk limit last evicted records.
    pub evicted_at_ms: Option<u64>,
    /// True if the disk limit may have evicted records, in this process or an earlier one.
    pub may_have_evicted: bool,
    /// State of the readers and groups that consume from the outbox.
    pub provisional: ProvisionalState,
    /// True while this node's records may differ from the log's. See [`fork`](super::fork).
    pub must_reconcile: bool,
    /// This node's most recent losing history.
    pub divergence: Option<Divergence>,
}

impl LocalLog {
    /// Loads the batches found at startup. Those up to `committed` are known to be committed.
    pub fn restore(&mut self, committed: LogMark, batches: &[LogBatch]) {
        let (known, tail): (_, Vec<_>) = batches.iter().cloned().partition(|batch| batch.end.index <= committed.index);
        self.restored_end = committed.offset;
        self.restored_tail = tail.iter().map(|batch| batch.end).collect();
        self.add(known);
        self.provisional.restore_tail(committed, tail);
    }

    /// Adds committed batches.
    pub fn add(&mut self, batches: Vec<LogBatch>) {
        for batch in batches.into_iter().filter(|batch| !batch.records.is_empty()) {
            if self.restored_tail.contains(&batch.end) {
                self.restored_end = batch.end.offset;
            }
            self.provisional.handle_commit(&batch);
            self.recent_bytes += bytes_of(&batch);
            self.recent.push_back(LogBatch { entries: Vec::new(), ..batch });
        }
    }

    /// Updates the state from the replica. Returns true if readers need to check again.
    pub fn follow(&mut self, replica: &LogReplica, own: IncarnationId) -> bool {
        self.last = replica.end();
        self.provisional.follow(replica);
        self.has_caught_up |= replica.end() == replica.committed();
        let is_same = self.layout == *replica.layout() && self.committed == replica.committed();
        if is_same && self.is_member == replica.is_member() {
            return false;
        }
        if self.layout != *replica.layout() {
            self.layout = replica.layout().clone();
        }
        self.committed = replica.committed();
        self.is_member = replica.is_member();
        self.is_head = self.is_member && self.layout.head() == own;
        let entries = replica.entries();
        self.committed_first = u64::decode(entries.get(TRIM)).unwrap_or(0);
        self.raise_first(self.committed_first);
        let gap = |(first, end): (&str, u64)| Some(OffsetSpan { first: first.parse().ok()?, end });
        self.gaps = entries.with_prefix(GAP).filter_map(gap).collect();
        let group = |(name, ()): (&str, ())| (name.to_owned(), entries.get(&format!("{GROUP}{name}")));
        self.groups = entries.with_prefix(GROUP).map(group).collect();
        true
    }

    /// Detects the start and end of an outage.
    pub fn update_reachability(&mut self, now_ms: u64, replica: &LogReplica, reach: &ReachableNodes) {
        let chain = &replica.layout().chain;
        self.is_cut_off = chain.iter().all(|incarnation| reach.view.get(*incarnation).is_none());
        let all_reachable = chain.iter().all(|incarnation| reach.view.get(*incarnation).is_some())
            && replica.is_open() == replica.is_member()
            && !self.must_reconcile;
        if self.is_blocked(now_ms) {
            self.returned_ms = now_ms;
        }
        self.blocked_from_ms = (!all_reachable).then(|| self.blocked_from_ms.unwrap_or(now_ms + BLOCKED_MS));
    }

    /// Records that the head did not accept a request. On a slow link, this is the only sign of an outage.
    pub const fn handle_failed_request(&mut self, now_ms: u64) {
        self.returned_ms = now_ms;
    }

    /// Makes requests fail starting at `blocked_from_ms`, because the local disk cannot commit.
    pub fn handle_stuck_disk(&mut self, blocked_from_ms: u64, reach: &ReachableNodes) {
        self.blocked_from_ms.get_or_insert(blocked_from_ms);
        // The chain may continue without this node, so readers must ask the other nodes.
        self.is_member &= reach.nodes.is_empty();
    }

    /// Raises the local trim point to `offset`, unless it is already higher.
    pub fn raise_first(&mut self, offset: u64) {
        self.first = self.first.max(offset);
    }

    /// Drops the batches up to `index` from memory, now that they are in the files.
    pub fn release(&mut self, index: u64) {
        while let Some(batch) = self.recent.pop_front_if(|batch| batch.end.index <= index) {
            self.recent_bytes -= bytes_of(&batch);
        }
    }

    /// Clears the in-memory records and the trim point after the replica has been emptied.
    ///
    /// # Panics
    /// Panics if any record bytes are still accounted for afterwards.
    pub fn reset(&mut self) {
        self.release(u64::MAX);
        assert_eq!(self.recent_bytes, 0, "releasing all batches must reset the byte count");
        self.provisional.reset();
        self.first = 0;
        self.first_unix_ms = None;
    }

    /// Returns true if requests fail because the log has been unreachable for a while.
    #[must_use]
    pub fn is_blocked(&self, now_ms: u64) -> bool {
        self.blocked_from_ms.is_some_and(|from_ms| now_ms >= from_ms)
    }

    /// Returns true if readers and groups may continue into the outbox.
    ///
    /// A replica has every record that was acknowledged before those in its outbox. A former replica that was dropped
    /// from the chain because of its disk or link also continues, since it may be the only node left.
    #[must_use]
    pub fn is_provisional(&self, now_ms: u64) -> bool {
        (self.is_member || self.was_replica() && self.is_cut_off) && self.is_blocked(now_ms)
    }

    /// Returns true if the outbox may overtake older records that only silent nodes have. Those records may be
    /// permanently lost, and must not block readers and groups forever.
    #[must_use]
    pub fn may_overtake(&self, now_ms: u64) -> bool {
        self.is_provisional(now_ms) && self.is_blocked(now_ms.saturating_sub(OVERTAKE_MS))
    }

    /// Returns true if a provisional reader at `offset` has read every log record that is currently available.
    #[must_use]
    pub fn is_at_outbox(&self, now_ms: u64, offset: u64) -> bool {
        // The chain may have dropped this node and then accepted records from it that precede those in the outbox. A
        // partition can occur before the node learns of that, so it may still consider itself a member.
        let lacks_own_records = offset < self.appended_end;
        let has_all = offset >= self.committed.offset && (!lacks_own_records || self.may_overtake(now_ms));
        self.is_provisional(now_ms) && has_all
    }

    /// Returns true for a former replica that cannot reach any current one. Its copy of the log may be weeks out of
    /// date.
    #[must_use]
    pub fn is_isolated_former_replica(&self, now_ms: u64) -> bool {
        !self.is_member && !self.must_reconcile && self.is_provisional(now_ms)
    }

    /// Returns false while the log is unreachable, or while this node is about to rejoin a short chain. Otherwise, the
    /// only copy of all records from the outage would be on the node that just failed.
    #[must_use]
    pub fn may_drain_outbox(&self, now_ms: u64, reach: &ReachableNodes) -> bool {
        let was_excluded = !self.is_member && self.was_replica();
        let is_short = self.layout.chain.len() < self.layout.copies as usize;
        let can_join = reach.view.get(reach.own).is_some();
        let is_rejoining = was_excluded && is_short && can_join && now_ms < self.returned_ms + REJOIN_TIMEOUT_MS;
        // Other nodes may be about to report that this disk is an old image whose outbox is already in their log.
        let has_others = !reach.all_reachable || !reach.nodes.is_empty();
        let may_be_old_image = has_others && is_short && self.layout.chain == [reach.own] && now_ms < LOST_MS;
        !self.is_blocked(now_ms) && !is_rejoining && !may_be_old_image
    }

    /// Returns true if a query can stop waiting: for the record at `read` if given, or otherwise for the batch at
    /// `index`.
    #[must_use]
    pub fn can_answer(&self, now_ms: u64, read: Option<u64>, index: u64) -> bool {
        match read {
            _ if !self.is_member => true,
            Some(offset) => offset < self.committed.offset,
            // An unreachable log commits nothing.
            None => self.committed.index >= index || self.is_blocked(now_ms),
        }
    }

    /// Returns the nodes that may have records, replicas first. This node comes first within its category.
    #[must_use]
    pub fn sources(&self, reach: &ReachableNodes) -> Vec<IncarnationId> {
        let mut all: Vec<IncarnationId> = std::iter::once(reach.own).chain(reach.nodes.keys().copied()).collect();
        all.sort_by_key(|incarnation| !self.layout.chain.contains(incarnation));
        all
    }

    /// Returns the status to report to other nodes.
    #[must_use]
    pub fn status(&self) -> Status {
        let group = |(name, progress): (&String, &Bytes)| {
            let consumers = self.consumers.get(name).copied().unwrap_or(0);
            GroupStatus { name: name.clone(), progress: progress.clone(), consumers }
        };
        Status {
            is_member: self.is_member,
            first: self.first,
            end: self.committed.offset,
            uncommitted: self.last.offset.saturating_sub(self.committed.offset),
            held: self.held(),
            gaps: self.gaps.clone(),
            bytes: self.file_bytes + self.recent_bytes as u64,
            first_unix_ms: self.first_unix_ms.or_else(|| self.read(self.first)?.unix_ms.first().copied()),
            last_unix_ms: self.committed.unix_ms,
            damaged: self.damaged,
            may_have_evicted: self.may_have_evicted,
            groups: self.groups.iter().map(group).collect(),
        }
    }

    /// Returns a page of records starting at `offset`, if that record is in memory.
    #[must_use]
    pub fn read(&self, offset: u64) -> Option<RecordPage> {
        let batches = self.recent.range(self.recent.partition_point(|batch| batch.end.offset <= offset)..);
        let mut rows = encoded::rows(batches).skip_while(|row| row.0 < offset).peekable();
        rows.peek().filter(|row| row.0 == offset)?;
        RecordPage::gather(rows, BLOCK_BYTES).next()
    }

    /// Returns the offset of the first in-memory record at or after `unix_ms`.
    #[must_use]
    pub fn seek(&self, unix_ms: u64) -> Option<u64> {
        self.recent.iter().find(|batch| batch.end.unix_ms >= unix_ms).map(LogBatch::first)
    }

    /// Returns the offset just past the last in-memory record from before `unix_ms`.
    #[must_use]
    pub fn seek_end(&self, unix_ms: u64) -> Option<u64> {
        encoded::end_before_time(encoded::rows(self.recent.iter()), unix_ms)
    }

    /// Returns the records that have not been moved to the files yet.
    pub fn recent_rows(&self) -> impl Iterator<Item = EncodedRecord> {
        encoded::rows(self.recent.iter())
    }

    /// Returns the memory used by those records, in bytes.
    #[must_use]
    pub const fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Returns true if the record at `offset` is in the files.
    #[must_use]
    pub fn is_in_files(&self, offset: u64) -> bool {
        self.in_files.iter().any(|span| span.contains(offset))
    }

    const fn was_replica(&self) -> bool {
        self.committed.index > 0
    }

    /// Returns the records in the files and in memory, as spans that neither overlap nor touch.
    fn held(&self) -> Vec<OffsetSpan> {
        let (front, back) = self.recent.as_slices();
        let runs = [front, back].into_iter().flat_map(|batches| batches.chunk_by(|a, b| a.end.offset == b.first()));
        let recent =
            runs.filter_map(|run| Some(OffsetSpan { first: run.first()?.first(), end: run.last()?.end.offset }));
        let mut held: Vec<OffsetSpan> = self.in_files.iter().copied().chain(recent).collect();
        held.sort_by_key(|span| span.first);
        held.dedup_by(|next, last| {
            let joins = next.first <= last.end;
            if joins {
                last.end = last.end.max(next.end);
            }
            joins
        });
        held
    }
}

/// Consumer groups of the log.
impl LocalLog {
    /// Returns a group's committed progress if this node is responsible for dispatching the group.
    ///
    /// # Errors
    /// Returns the [`fault`] to send to the consumer.
    pub fn group_entry(&self, group: &str) -> Result<Bytes, u32> {
        // A head that has just started may not know yet that the group is committed.
        let is_removed = self.is_head && self.has_caught_up;
        let entry = self.groups.get(group).filter(|_| self.is_head).cloned();
        entry.ok_or(if is_removed { fault::CONFLICT } else { fault::NOT_NOW })
    }

    /// Returns a record's history for the given group.
    #[must_use]
    pub fn provisional_history(&self, group: &str, &(offset, _, ref record): &EncodedRecord) -> ProvisionalHistory {
        // A record in the log lists the groups that are done with it, but a record in the outbox does not.
        match self.provisional.place_of(offset, record) {
            Some(place) => {
                ProvisionalHistory { was_provisional: true, is_done: place.done_by.iter().any(|done| done == group) }
            }
            None => ProvisionalHistory { was_provisional: false, is_done: self.provisional.is_done(group, offset) },
        }
    }

    /// Returns true if the group's latest provisional dispatcher may accept more requests.
    #[must_use]
    pub fn continues_provisional(&self, now_ms: u64, group: &str) -> bool {
        self.current_provisional(now_ms, group).is_some()
    }

    /// Lets a provisional group skip unavailable records and continue into the outbox. Returns false if the group must
    /// wait.
    pub fn overtake(&mut self, now_ms: u64, group: &str) -> bool {
        let may_overtake = self.may_overtake(now_ms);
        let Some(group) = self.provisional.groups.get_mut(group).filter(|_| may_overtake) else { return false };
        group.has_overtaken = true;
        true
    }

    pub(super) fn current_provisional(&self, now_ms: u64, group: &str) -> Option<&ProvisionalGroup> {
        // Once the log is available again, a dispatcher only accepts the remaining verdicts.
        self.provisional.groups.get(group).filter(|known| known.base == self.committed || !self.is_provisional(now_ms))
    }
}

/// Record retention.
impl LocalLog {
    /// Returns a sort key that is highest for the log whose files should be evicted first: former replicas, then the
    /// largest log.
    #[must_use]
    pub fn eviction_rank(&self) -> impl Ord + use<> {
        (self.file_bytes > 0, !self.is_member, self.file_bytes)
    }

    /// Records that the disk limit evicted the records before `offset`. Returns true on the first eviction.
    pub fn handle_eviction(&mut self, now_ms: u64, offset: u64, is_alone: bool) -> bool {
        // The trim point applies to all nodes, and another node may still have space. Repair raises it once none do.
        if self.is_head && is_alone {
            self.raise_first(offset);
        }
        self.evicted_at_ms.replace(now_ms).is_none()
    }
}

fn bytes_of(batch: &LogBatch) -> usize {
    size_of::<LogBatch>() + batch.records.iter().map(|record| record.len() + RECORD_OVERHEAD_BYTES).sum::<usize>()
}
