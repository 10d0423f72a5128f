//! One log as the readers of a node see it: its committed records, and whether it is within reach.

use std::collections::{BTreeMap, VecDeque};

use super::{
    encoded::{self, Row},
    entries::{GAP, GROUP, TRIM},
    incarnations::Reach,
    limits::{BLOCK_BYTES, BLOCKED_MS, OVERTAKE_MS, RECORD_OVERHEAD_BYTES, REJOIN_TIMEOUT_MS},
    provisional::{Provisional, ProvisionalGroup},
    query::{GroupStatus, Page, Span, Status, fault},
    replica::LogReplica,
    wire::{Batch, Bytes, Incarnation, Layout, Mark, Message as _},
};
use crate::limits::LOST_MS;

/// History of a record at the provisional dispatchers of this node.
#[derive(Debug, Clone, Copy, Default)]
pub struct Past {
    /// True if the record has been in an outbox with provisional readers.
    pub(super) was_provisional: bool,
    /// True if the group has acknowledged it there.
    pub(super) is_done: bool,
}

/// End of a history that a node has written on an old image of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divergence {
    /// First offset at which the log has another record.
    pub offset: u64,
    /// Time at which the records from there on had moved to the end of the log.
    pub at_ms: u64,
}

/// Committed state of one log at one node. The host has the files, and tells what is in them.
#[derive(Debug, Default)]
pub struct LocalLog {
    /// Name, definition and chain.
    pub layout: Layout,
    /// True if the node is a replica in the present chain.
    pub is_member: bool,
    /// True if the node is the first of them.
    pub is_head: bool,
    /// True while the replica fetches older records, or waits to do so.
    pub is_filling: bool,
    /// True once the log is deleted.
    pub is_deleted: bool,
    /// True once the replica has had no uncommitted batches in this process.
    has_caught_up: bool,
    /// Time from which requests fail, while a replica does not answer or the range is sealed.
    pub blocked_from_ms: Option<u64>,
    /// End of the last outage, time of the last failed request, or the present time during an outage; 0 without any.
    returned_ms: u64,
    /// True while no node of the chain answers.
    is_cut_off: bool,
    /// Offset behind the last record that the log has taken from this process.
    pub appended_end: u64,
    /// End of the committed batches.
    pub committed: Mark,
    /// Offset behind the committed records that the start of this process has found.
    pub restored_end: u64,
    /// Ends of the batches that the start has found above the stored watermark.
    restored_tail: Vec<Mark>,
    /// End of the last batch, committed or not.
    pub last: Mark,
    /// Trim point.
    pub first: u64,
    /// Part of the trim point that the log has committed.
    pub committed_first: u64,
    /// Time of the oldest record, if the host has read it.
    pub first_unix_ms: Option<u64>,
    gaps: Vec<Span>,
    /// Committed progress of each group.
    pub groups: BTreeMap<String, Bytes>,
    /// Number of consumers of each group that the node dispatches as the head.
    pub(super) consumers: BTreeMap<String, u32>,
    /// Committed batches that have not moved to the files.
    recent: VecDeque<Batch>,
    recent_bytes: usize,
    /// Number of such bytes at which they move.
    pub move_bytes: usize,
    /// Records in the files, in ascending order.
    pub in_files: Vec<Span>,
    /// Length of the files.
    pub file_bytes: u64,
    /// Number of damaged blocks that the node has found since its start.
    pub damaged: u64,
    /// Time at which the disk limit has last removed records.
    pub evicted_at_ms: Option<u64>,
    /// True if the disk limit may have removed records, in this process or an earlier one.
    pub may_have_evicted: bool,
    /// Readers and groups of the outbox.
    pub provisional: Provisional,
    /// True while the records of this node may differ from those of the log. See [`fork`](super::fork).
    pub must_reconcile: bool,
    /// Last history of this node that has lost.
    pub divergence: Option<Divergence>,
}

impl LocalLog {
    /// Takes the batches that a start has found, of which those up to `committed` are known to be committed.
    pub fn restore(&mut self, committed: Mark, batches: &[Batch]) {
        let (known, tail): (_, Vec<_>) = batches.iter().cloned().partition(|batch| batch.end.index <= committed.index);
        self.restored_end = committed.offset;
        self.restored_tail = tail.iter().map(|batch| batch.end).collect();
        self.add(known);
        self.provisional.restore_tail(committed, tail);
    }

    /// Adds committed batches.
    pub fn add(&mut self, batches: Vec<Batch>) {
        for batch in batches.into_iter().filter(|batch| !batch.records.is_empty()) {
            if self.restored_tail.contains(&batch.end) {
                self.restored_end = batch.end.offset;
            }
            self.provisional.handle_commit(&batch);
            self.recent_bytes += bytes_of(&batch);
            self.recent.push_back(Batch { entries: Vec::new(), ..batch });
        }
    }

    /// Takes over the state of the replica. Returns true if readers have to look again.
    pub fn follow(&mut self, replica: &LogReplica, own: Incarnation) -> bool {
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
        let gap = |(first, end): (&str, u64)| Some(Span { first: first.parse().ok()?, end });
        self.gaps = entries.with_prefix(GAP).filter_map(gap).collect();
        let group = |(name, ()): (&str, ())| (name.to_owned(), entries.get(&format!("{GROUP}{name}")));
        self.groups = entries.with_prefix(GROUP).map(group).collect();
        true
    }

    /// Notices the beginning and the end of an outage.
    pub fn check_reach(&mut self, now_ms: u64, replica: &LogReplica, reach: &Reach) {
        let chain = &replica.layout().chain;
        self.is_cut_off = chain.iter().all(|incarnation| reach.view.get(*incarnation).is_none());
        let is_whole = chain.iter().all(|incarnation| reach.view.get(*incarnation).is_some())
            && replica.is_open() == replica.is_member()
            && !self.must_reconcile;
        if self.is_blocked(now_ms) {
            self.returned_ms = now_ms;
        }
        self.blocked_from_ms = (!is_whole).then(|| self.blocked_from_ms.unwrap_or(now_ms + BLOCKED_MS));
    }

    /// Records that the head has not taken a request. On a thin link, that is all that shows an outage.
    pub const fn handle_failed_request(&mut self, now_ms: u64) {
        self.returned_ms = now_ms;
    }

    /// Lets requests fail from `blocked_from_ms` on, because the local disk takes no commit.
    pub fn handle_stuck_disk(&mut self, blocked_from_ms: u64, reach: &Reach) {
        self.blocked_from_ms.get_or_insert(blocked_from_ms);
        // The chain may go on without this node, so that readers have to ask the others.
        self.is_member &= reach.nodes.is_empty();
    }

    /// Raises the trim point at this node, unless it is higher.
    pub fn raise_first(&mut self, offset: u64) {
        self.first = self.first.max(offset);
    }

    /// Forgets the batches up to an index, which are in the files.
    pub fn release(&mut self, index: u64) {
        while let Some(batch) = self.recent.pop_front_if(|batch| batch.end.index <= index) {
            self.recent_bytes -= bytes_of(&batch);
        }
    }

    /// Forgets the records in memory and the trim point, because the replica has been emptied.
    ///
    /// # Panics
    /// Panics if bytes of records are left over.
    pub fn reset(&mut self) {
        self.release(u64::MAX);
        assert_eq!(self.recent_bytes, 0, "each batch is released as it was added");
        self.provisional.reset();
        self.first = 0;
        self.first_unix_ms = None;
    }

    /// Returns true if requests fail, because the log has been out of reach for a while.
    #[must_use]
    pub fn is_blocked(&self, now_ms: u64) -> bool {
        self.blocked_from_ms.is_some_and(|from_ms| now_ms >= from_ms)
    }

    /// Returns true if readers and groups may go on with the outbox.
    ///
    /// A replica has all the records that were acknowledged before those of its outbox. A former one, which the chain
    /// has left out for its disk or its link, goes on too: it may be the only box that is left.
    #[must_use]
    pub fn is_provisional(&self, now_ms: u64) -> bool {
        (self.is_member || self.was_replica() && self.is_cut_off) && self.is_blocked(now_ms)
    }

    /// Returns true if the outbox may overtake older records that only silent nodes have. They may be gone for good,
    /// and must not stop readers and groups for ever.
    #[must_use]
    pub fn may_overtake(&self, now_ms: u64) -> bool {
        self.is_provisional(now_ms) && self.is_blocked(now_ms.saturating_sub(OVERTAKE_MS))
    }

    /// Returns true if a provisional reader at `offset` has all records of the log that can be had now.
    #[must_use]
    pub fn is_at_outbox(&self, now_ms: u64, offset: u64) -> bool {
        // The chain may have left this node out, and have taken its records before those of the outbox. A cut
        // can come before the node hears of that, so it may still take itself for a member.
        let lacks_own_records = offset < self.appended_end;
        let has_all = offset >= self.committed.offset && (!lacks_own_records || self.may_overtake(now_ms));
        self.is_provisional(now_ms) && has_all
    }

    /// Returns true for a former replica that reaches no present one. Its end may be weeks old.
    #[must_use]
    pub fn is_left_alone(&self, now_ms: u64) -> bool {
        !self.is_member && !self.must_reconcile && self.is_provisional(now_ms)
    }

    /// Returns false while the log is out of reach, or while this node is about to rejoin a short chain. The records of
    /// the whole outage would otherwise have their only copy on the node that has just failed.
    #[must_use]
    pub fn may_drain_outbox(&self, now_ms: u64, reach: &Reach) -> bool {
        let was_left_out = !self.is_member && self.was_replica();
        let is_short = self.layout.chain.len() < self.layout.copies as usize;
        let can_join = reach.view.get(reach.own).is_some();
        let is_rejoining = was_left_out && is_short && can_join && now_ms < self.returned_ms + REJOIN_TIMEOUT_MS;
        // Other nodes may be about to tell that the disk is an old image, whose outbox is in their log already.
        let has_others = !reach.is_whole || !reach.nodes.is_empty();
        let may_be_old_image = has_others && is_short && self.layout.chain == [reach.own] && now_ms < LOST_MS;
        !self.is_blocked(now_ms) && !is_rejoining && !may_be_old_image
    }

    /// Returns true if a query need not wait any longer: for the record `read`, or else for the batch `index`.
    #[must_use]
    pub fn can_answer(&self, now_ms: u64, read: Option<u64>, index: u64) -> bool {
        match read {
            _ if !self.is_member => true,
            Some(offset) => offset < self.committed.offset,
            // A log that is out of reach commits nothing.
            None => self.committed.index >= index || self.is_blocked(now_ms),
        }
    }

    /// Returns the nodes that may have records: the replicas first, and among equals this node.
    #[must_use]
    pub fn sources(&self, reach: &Reach) -> Vec<Incarnation> {
        let mut all: Vec<Incarnation> = std::iter::once(reach.own).chain(reach.nodes.keys().copied()).collect();
        all.sort_by_key(|incarnation| !self.layout.chain.contains(incarnation));
        all
    }

    /// Returns the log as other nodes are told.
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

    /// Returns records from `offset` on, if that record is in memory.
    #[must_use]
    pub fn read(&self, offset: u64) -> Option<Page> {
        let batches = self.recent.range(self.recent.partition_point(|batch| batch.end.offset <= offset)..);
        let mut rows = encoded::rows(batches).skip_while(|row| row.0 < offset).peekable();
        rows.peek().filter(|row| row.0 == offset)?;
        Page::gather(rows, BLOCK_BYTES).next()
    }

    /// Returns the offset of the first record in memory from a time on.
    #[must_use]
    pub fn seek(&self, unix_ms: u64) -> Option<u64> {
        self.recent.iter().find(|batch| batch.end.unix_ms >= unix_ms).map(Batch::first)
    }

    /// Returns the offset after the last record in memory that is from before a time.
    #[must_use]
    pub fn seek_end(&self, unix_ms: u64) -> Option<u64> {
        encoded::end_of_time(encoded::rows(self.recent.iter()), unix_ms)
    }

    /// Returns the records that have not moved to the files.
    pub fn recent_rows(&self) -> impl Iterator<Item = Row> {
        encoded::rows(self.recent.iter())
    }

    /// Returns the memory of these records, in bytes.
    #[must_use]
    pub const fn recent_bytes(&self) -> usize {
        self.recent_bytes
    }

    /// Returns true if the files have a record.
    #[must_use]
    pub fn is_in_files(&self, offset: u64) -> bool {
        self.in_files.iter().any(|span| span.contains(offset))
    }

    const fn was_replica(&self) -> bool {
        self.committed.index > 0
    }

    /// Returns the records in the files and in memory, as spans that neither overlap nor touch.
    fn held(&self) -> Vec<Span> {
        let (front, back) = self.recent.as_slices();
        let runs = [front, back].into_iter().flat_map(|batches| batches.chunk_by(|a, b| a.end.offset == b.first()));
        let recent = runs.filter_map(|run| Some(Span { first: run.first()?.first(), end: run.last()?.end.offset }));
        let mut held: Vec<Span> = self.in_files.iter().copied().chain(recent).collect();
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
    /// Returns the committed progress of a group, if this node is the one to dispatch it.
    ///
    /// # Errors
    /// Returns the [`fault`] for the consumer.
    pub fn group_entry(&self, group: &str) -> Result<Bytes, u32> {
        // A head that has just started may not know yet that the group is committed.
        let is_removed = self.is_head && self.has_caught_up;
        let entry = self.groups.get(group).filter(|_| self.is_head).cloned();
        entry.ok_or(if is_removed { fault::CONFLICT } else { fault::NOT_NOW })
    }

    /// Returns the history of a record for a group.
    #[must_use]
    pub fn past_of(&self, group: &str, &(offset, _, ref record): &Row) -> Past {
        // A record of the log names the groups that are done with it. One in the outbox does not.
        match self.provisional.place_of(offset, record) {
            Some(place) => Past { was_provisional: true, is_done: place.done_by.iter().any(|done| done == group) },
            None => Past { was_provisional: false, is_done: self.provisional.is_done(group, offset) },
        }
    }

    /// Returns true if the last provisional dispatcher of a group may take further requests.
    #[must_use]
    pub fn continues_provisional(&self, now_ms: u64, group: &str) -> bool {
        self.current_provisional(now_ms, group).is_some()
    }

    /// Lets a provisional group go on with the outbox in place of records that it cannot get. Returns false if the
    /// group has to wait.
    pub fn overtake(&mut self, now_ms: u64, group: &str) -> bool {
        let may_overtake = self.may_overtake(now_ms);
        let Some(group) = self.provisional.groups.get_mut(group).filter(|_| may_overtake) else { return false };
        group.has_overtaken = true;
        true
    }

    pub(super) fn current_provisional(&self, now_ms: u64, group: &str) -> Option<&ProvisionalGroup> {
        // Once the log is back, a dispatcher only takes the last verdicts.
        self.provisional.groups.get(group).filter(|known| known.base == self.committed || !self.is_provisional(now_ms))
    }
}

/// Retention of the records.
impl LocalLog {
    /// Returns a value that is highest for the log whose files go first: an old replica, then the largest log.
    #[must_use]
    pub fn eviction_rank(&self) -> impl Ord + use<> {
        (self.file_bytes > 0, !self.is_member, self.file_bytes)
    }

    /// Records that the disk limit has removed the records before an offset. Returns true the first time.
    pub fn handle_eviction(&mut self, now_ms: u64, offset: u64, is_alone: bool) -> bool {
        // The trim point holds for all nodes, and another one may have room. The repair raises it once none has.
        if self.is_head && is_alone {
            self.raise_first(offset);
        }
        self.evicted_at_ms.replace(now_ms).is_none()
    }
}

fn bytes_of(batch: &Batch) -> usize {
    size_of::<Batch>() + batch.records.iter().map(|record| record.len() + RECORD_OVERHEAD_BYTES).sum::<usize>()
}
