//! Committed records and state of one log at this node. Lock order: the history, the state.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::Arc,
};

use parking_lot::Mutex;
use primer_mesh::log::{
    GAP, GROUP, Replica, TRIM,
    query::{Answer, GroupStatus, Page, Pull, Span, Status},
    wire::{Batch, Bytes, Layout, LogId, Mark, Message},
};
use primer_storage::{
    Intervals,
    history::{Block, History},
};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{
    definition::LogDefinition,
    last::LastIndexes,
    limits::{BLOCK_BYTES, OVERTAKE_MS, RECORD_OVERHEAD_BYTES},
    provisional::Provisional,
};

#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(super) id: LogId,
    pub(super) state: Mutex<LogState>,
    /// Files; `None` once the node has stopped.
    history: Mutex<Option<History>>,
    /// Notified after commits and rolls.
    pub(super) changed: Notify,
    /// Last record of each topic; empty until a reader asks.
    pub(super) last: tokio::sync::Mutex<LastIndexes>,
}

#[derive(Debug, Default)]
pub(super) struct LogState {
    pub(super) layout: Layout,
    pub(super) definition: Arc<LogDefinition>,
    pub(super) is_member: bool,
    pub(super) is_head: bool,
    pub(super) is_deleted: bool,
    /// True once the replica has had no uncommitted batches in this process.
    pub(super) has_caught_up: bool,
    /// Time from which requests fail, while a replica does not answer or the range is sealed.
    pub(super) blocked_from_ms: Option<u64>,
    /// End of the last outage, or the present time during one; 0 without any.
    pub(super) returned_ms: u64,
    /// True while no node of the chain answers.
    pub(super) is_cut_off: bool,
    /// Offset behind the last record that the log has taken from this process.
    pub(super) appended_end: u64,
    pub(super) committed: Mark,
    /// Offset behind the records that the start of this process has found.
    pub(super) restored_end: u64,
    /// Index of the last batch, committed or not.
    pub(super) last_index: u64,
    /// Trim point, and the part of it that the log has committed.
    pub(super) first: u64,
    pub(super) committed_first: u64,
    pub(super) first_unix_ms: Option<u64>,
    gaps: Vec<Span>,
    pub(super) groups: BTreeMap<String, Bytes>,
    /// Task and number of consumers of each group that this node deals.
    pub(super) dealers: BTreeMap<String, (DealerInbox, u32)>,
    /// Committed batches that have not moved to the files.
    pub(super) recent: VecDeque<Batch>,
    pub(super) recent_bytes: usize,
    /// Number of such bytes at which they move.
    pub(super) move_bytes: usize,
    in_files: Intervals,
    pub(super) file_bytes: u64,
    pub(super) damaged: u64,
    /// Time at which the disk limit has last removed records.
    pub(super) evicted_at_ms: Option<u64>,
    /// True if the disk limit may have removed records, in this process or an earlier one.
    pub(super) may_have_evicted: bool,
    pub(super) provisional: Provisional,
    /// True while the records of this node may differ from those of the log. See [`reconcile`](super::reconcile).
    pub(super) must_reconcile: bool,
    /// Last history of this node that has lost.
    pub(super) divergence: Option<Divergence>,
}

/// End of a history that a node has written on an old image of its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Divergence {
    /// First offset at which the log has another record.
    pub(super) offset: u64,
    /// Time at which the records from there on had moved to the end of the log.
    pub(super) at_ms: u64,
}

pub(super) type DealerInbox = mpsc::Sender<(Pull, oneshot::Sender<Answer>)>;

fn bytes_of(batch: &Batch) -> usize {
    size_of::<Batch>() + batch.records.iter().map(|record| record.len() + RECORD_OVERHEAD_BYTES).sum::<usize>()
}

/// Returns offset, time and bytes of the records of batches.
pub(super) fn rows<'b>(batches: impl Iterator<Item = &'b Batch>) -> impl Iterator<Item = (u64, u64, Bytes)> {
    batches.flat_map(|batch| {
        (batch.first()..).zip(&batch.records).map(|(offset, record)| (offset, batch.end.unix_ms, record.clone()))
    })
}

impl LogState {
    pub(super) fn add(&mut self, batches: Vec<Batch>) {
        for batch in batches.into_iter().filter(|batch| !batch.records.is_empty()) {
            self.provisional.handle_commit(&batch);
            self.recent_bytes += bytes_of(&batch);
            self.recent.push_back(Batch { entries: Vec::new(), ..batch });
        }
    }

    /// Forgets the batches up to an index, which are in the files.
    pub(super) fn release(&mut self, index: u64) {
        while let Some(batch) = self.recent.pop_front_if(|batch| batch.end.index <= index) {
            self.recent_bytes -= bytes_of(&batch);
        }
    }

    /// Forgets the records in memory and the trim point, because the replica has been emptied.
    pub(super) fn reset(&mut self) {
        self.release(u64::MAX);
        self.provisional.reset();
        self.first = 0;
        self.first_unix_ms = None;
    }

    /// Returns true if requests fail, because the log has been out of reach for a while.
    pub(super) fn is_blocked(&self, now_ms: u64) -> bool {
        self.blocked_from_ms.is_some_and(|from_ms| now_ms >= from_ms)
    }

    /// Returns true if readers and groups may go on with the outbox.
    ///
    /// A replica has all the records that were acknowledged before those of its outbox. A former one, which the chain
    /// has left out for its disk or its link, goes on too: it may be the only box that is left.
    pub(super) fn is_provisional(&self, now_ms: u64) -> bool {
        let was_replica = self.committed.index > 0;
        (self.is_member || was_replica && self.is_cut_off) && self.is_blocked(now_ms)
    }

    /// Returns true if the outbox may overtake older records that only silent nodes have. They may be gone for good,
    /// and must not stop readers and groups for ever.
    pub(super) fn may_overtake(&self, now_ms: u64) -> bool {
        self.is_provisional(now_ms) && self.is_blocked(now_ms.saturating_sub(OVERTAKE_MS))
    }

    /// Takes over the state of the replica. Returns true if anything has changed.
    pub(super) fn follow(&mut self, replica: &Replica, own: u64) -> bool {
        self.last_index = replica.end().index;
        self.provisional.follow(replica);
        self.has_caught_up |= replica.end() == replica.committed();
        if (&self.layout, self.committed, self.is_member)
            == (replica.layout(), replica.committed(), replica.is_member())
        {
            return false;
        }
        if self.layout != *replica.layout() {
            self.layout = replica.layout().clone();
            self.definition = Arc::new(LogDefinition::of(replica.layout()));
        }
        self.committed = replica.committed();
        self.is_member = replica.is_member();
        self.is_head = self.is_member && self.layout.head() == own;
        let entries = replica.entries();
        self.committed_first = u64::decode(entries.get(TRIM)).unwrap_or(0);
        self.first = self.first.max(self.committed_first);
        self.gaps = entries
            .with_prefix(GAP)
            .filter_map(|(first, end)| Some(Span { first: first.parse().ok()?, end }))
            .collect();
        self.groups = entries
            .with_prefix(GROUP)
            .map(|(name, ())| (name.to_owned(), entries.get(&format!("{GROUP}{name}"))))
            .collect();
        true
    }

    pub(super) fn status(&self) -> Status {
        let mut held = self.in_files.clone();
        let (front, back) = self.recent.as_slices();
        for page in [front, back].iter().flat_map(|batches| batches.chunk_by(|a, b| a.end.offset == b.first())) {
            page.first()
                .zip(page.last())
                .into_iter()
                .for_each(|(first, last)| held.insert(first.first(), last.end.offset.saturating_sub(1)));
        }
        let group = |(name, progress): (&String, &Bytes)| {
            let consumers =
                self.dealers.get(name).filter(|(task, _)| !task.is_closed()).map_or(0, |(_, consumers)| *consumers);
            GroupStatus { name: name.clone(), progress: progress.clone(), consumers }
        };
        Status {
            is_member: self.is_member,
            first: self.first,
            end: self.committed.offset,
            held: held.iter().map(|(first, last)| Span { first, end: last.saturating_add(1) }).collect(),
            gaps: self.gaps.clone(),
            bytes: self.file_bytes + self.recent_bytes as u64,
            first_unix_ms: self.first_unix_ms.or_else(|| self.read(self.first)?.unix_ms.first().copied()),
            last_unix_ms: self.committed.unix_ms,
            damaged: self.damaged,
            may_have_evicted: self.may_have_evicted,
            groups: self.groups.iter().map(group).collect(),
        }
    }

    fn read(&self, offset: u64) -> Option<Page> {
        let batches = self.recent.range(self.recent.partition_point(|batch| batch.end.offset <= offset)..);
        let mut rows = rows(batches).skip_while(|row| row.0 < offset).peekable();
        rows.peek().filter(|row| row.0 == offset)?;
        Page::gather(rows, BLOCK_BYTES).next()
    }
}

impl SharedLog {
    pub(super) fn new(id: LogId, history: History) -> Arc<Self> {
        let log = Self {
            id,
            state: Mutex::default(),
            history: Mutex::default(),
            changed: Notify::new(),
            last: Default::default(),
        };
        log.note_files(&history);
        *log.history.lock() = Some(history);
        Arc::new(log)
    }

    /// Returns name and definition as the files have them.
    pub(super) fn label(&self) -> Option<Layout> {
        Layout::decode(&*self.history.lock().as_ref()?.label()?).ok()
    }

    /// Waits for the work on the files, and allows no more: another node may open them next.
    pub(super) fn close(&self) {
        self.history.lock().take();
    }

    pub(super) fn name(&self) -> String {
        self.state.lock().layout.name.clone()
    }

    /// Returns false once the log is deleted, or another log has taken its name.
    pub(super) fn has_name(&self, name: &str) -> bool {
        let state = self.state.lock();
        !state.is_deleted && state.layout.name == name
    }

    /// Waits until `is_so` returns true.
    pub(super) async fn until(&self, is_so: impl Fn(&LogState) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_so(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Works on the files, on a thread that may block.
    pub(super) async fn with_files<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut History) -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let log = Arc::clone(self);
        let done = crate::system::spawn_blocking(move || {
            let mut history = log.history.lock();
            let history = history.as_mut().ok_or_else(|| io::Error::other("the node has stopped"))?;
            let before = (history.bytes(), history.damaged());
            let result = work(history);
            if log.state.lock().is_deleted {
                history.trim(u64::MAX)?; // also the files of a move that was under way
            }
            if before != (history.bytes(), history.damaged()) {
                log.note_files(history);
            }
            result
        });
        done.await.map_err(io::Error::other)?
    }

    /// Raises the trim point at this node, and deletes the files below it.
    pub(super) async fn trim(self: &Arc<Self>, offset: u64) -> io::Result<()> {
        {
            let mut state = self.state.lock();
            state.first = state.first.max(offset);
        }
        let oldest = self.read(offset).await.ok().flatten();
        self.state.lock().first_unix_ms = oldest.and_then(|page| page.unix_ms.first().copied());
        self.with_files(move |files| files.trim(offset)).await
    }

    /// Returns records from `offset` on, if this node has that record.
    pub(super) async fn read(self: &Arc<Self>, offset: u64) -> io::Result<Option<Page>> {
        {
            let state = self.state.lock();
            let recent = state.read(offset);
            if recent.is_some() || !state.in_files.contains(offset) {
                return Ok(recent);
            }
        }
        let body = self.with_files(move |files| files.read(offset)).await?;
        let page = body.map(|body| Page::decode(Bytes::from(body))).transpose()?;
        Ok(page.and_then(|page| Page::gather(page.rows().skip_while(|row| row.0 < offset), usize::MAX).next()))
    }

    /// Returns the offset of the first record from a time on that this node has.
    pub(super) async fn seek(self: &Arc<Self>, unix_ms: u64) -> io::Result<Option<u64>> {
        let recent = self.state.lock().recent.iter().find(|batch| batch.end.unix_ms >= unix_ms).map(Batch::first);
        let Some(block) = self.with_files(move |files| Ok(files.seek(unix_ms))).await? else { return Ok(recent) };
        let found = self
            .read(block)
            .await?
            .map_or(block, |page| page.first + page.unix_ms.partition_point(|time| *time < unix_ms) as u64);
        Ok(Some(recent.unwrap_or(found).min(found)))
    }

    fn note_files(&self, history: &History) {
        let held = history.held();
        let mut state = self.state.lock();
        state.in_files = held;
        state.file_bytes = history.bytes();
        state.damaged = history.damaged();
    }
}

/// Returns a page in the form in which the files take it.
pub(super) fn block_of(page: &Page) -> Block {
    let first_unix_ms = page.unix_ms.first().copied().unwrap_or(0);
    let last_unix_ms = page.unix_ms.last().copied().unwrap_or(0);
    Block { offsets: page.first..page.end(), first_unix_ms, last_unix_ms, body: page.encode_to_vec() }
}
