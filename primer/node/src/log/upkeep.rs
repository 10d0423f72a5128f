//! Upkeep of the files: records move out of the store, retention and the disk limit delete files, and blocks are
//! verified.

use std::{collections::BTreeMap, io, sync::Arc};

use primer_mesh::log::{
    TRIM,
    query::Page,
    wire::{Bytes, Entry, Layout, LogId, Message},
};
use tokio::time::timeout;

use super::{
    aging::{Aging, ClockReading},
    arrivals::{Arrivals, Ends},
    definition::LogDefinition,
    error::LogError,
    limits::{BEAT, BLOCK_BYTES, FILE_BYTES_MAX, FOLLOWER_STEPS, MOVE_BYTES, MOVE_MS, RETENTION_STEPS, SCRUB_MS},
    logs::{Input, Logs, OwnedTask},
    outbox, reconcile, repair,
    shared_log::{self, SharedLog},
};
use crate::{budget::Charge, clock::millis, node::Node, system::random};

/// Memory of the upkeep about one log.
#[derive(Debug, Default)]
struct Chores {
    moved_index: u64,
    waiting_since_ms: Option<u64>,
    /// Trim point that the files have.
    trimmed: u64,
    /// Offset of the record whose time the state has.
    oldest: Option<u64>,
    scrub_offset: Option<u64>,
    scrub_at_ms: u64,
    has_failed: bool,
    /// Work that waits for other nodes.
    announcing: Option<OwnedTask>,
    repairing: Option<OwnedTask>,
    reconciling: Option<OwnedTask>,
    /// Definition that the label of the files has.
    labelled: Option<Arc<LogDefinition>>,
}

/// Bounds for the removal of one log's records by their age.
#[derive(Debug, Clone, Copy)]
struct Expiry {
    /// Time of day by which the records age.
    unix_ms: u64,
    age_ms: u64,
    /// Offset from which records have not been at this node for that age, whatever their dates say.
    old_end: u64,
}

pub(super) async fn run(logs: Arc<Logs>) {
    let mut chores = BTreeMap::<LogId, Chores>::new();
    let mut charge = Charge::default();
    let Some((mut aging, mut arrivals)) = logs.node().map(|node| (Aging::new(&node), Arrivals::new(&node))) else {
        return;
    };
    while let Some(node) = logs.node() {
        let all = logs.all();
        let reading = if all.is_empty() { None } else { aging.read_clocks(&node) };
        chores.retain(|id, _| logs.catalog.borrow().logs.contains_key(id));
        // All logs together keep a small part of the memory and of the store.
        let share = (logs.budget.limit() as u64).min(limit(&node)) / 32 / all.len().max(1) as u64;
        let steady_ms = node.inner.clock.stamp().steady_ms;
        for log in &all {
            let expiry = expiry(log, reading, &mut arrivals, steady_ms);
            chores.entry(log.id).or_default().carry_out(&node, log, share.min(MOVE_BYTES as u64), expiry).await;
        }
        arrivals.store(&node, steady_ms, |id| chores.contains_key(&id));
        make_room(&node, all.clone()).await;
        let is_full = is_full(&node);
        for log in &all {
            let mut state = log.state.lock();
            state.may_have_evicted = is_full || state.evicted_at_ms.is_some();
        }
        let in_memory = |log: &Arc<SharedLog>| {
            let state = log.state.lock();
            state.recent_bytes + if node.backend().journal().is_none() { state.file_bytes as usize } else { 0 }
        };
        charge.set(&logs.budget, all.iter().map(in_memory).sum());
        drop((node, all));
        // A change and the end of the pause both lead to the next round.
        let _ = timeout(BEAT, logs.has_records_to_move.notified()).await;
    }
}

/// Returns what decides about the age of a log's records; `None` without a maximum age or an agreed time of day.
fn expiry(log: &SharedLog, reading: Option<ClockReading>, arrivals: &mut Arrivals, steady_ms: u64) -> Option<Expiry> {
    let state = log.state.lock();
    let age_ms = millis(state.definition.age_max?);
    let ends = Ends { restored: state.restored_end, present: state.committed.offset };
    let old_end = arrivals.old_end(steady_ms, log.id, ends, age_ms);
    Some(Expiry { unix_ms: reading?.unix_ms_for(age_ms), age_ms, old_end })
}

/// Returns the disk limit, or the share of the memory that stands for it.
fn limit(node: &Node) -> u64 {
    node.backend().journal().map_or(node.inner.budget.limit() as u64 / 4, |journal| journal.options.budget_bytes)
}

/// Returns the bytes that the files of all logs have, and the bytes that they may have. The store comes first.
fn room(node: &Node) -> (u64, u64) {
    let limit = limit(node);
    let of_store = node.backend().journal().map_or(0, |journal| journal.store().figures().file_bytes);
    let used = node.logs().all().iter().map(|log| log.state.lock().file_bytes).sum();
    (used, (limit / 8 * 7).saturating_sub(of_store).max(limit / 16))
}

/// Returns true if the files have no room for older records.
pub(super) fn is_full(node: &Node) -> bool {
    let (used, allowed) = room(node);
    used >= allowed / 16 * 15
}

/// Deletes the oldest files while the logs exceed their room: first of old replicas, then of the largest log.
async fn make_room(node: &Node, mut all: Vec<Arc<SharedLog>>) -> Option<()> {
    let is_alone = node.cluster().is_none_or(|cluster| cluster.peers().len() == 1);
    loop {
        let weight = |log: &&Arc<SharedLog>| {
            let state = log.state.lock();
            (state.file_bytes > 0, !state.is_member, state.file_bytes)
        };
        let log = all.iter().max_by_key(weight).cloned()?;
        let (used, allowed) = room(node);
        (used > allowed).then_some(())?;
        let evicted =
            log.with_files(|files| files.oldest_end().map(|offset| files.trim(offset).map(|()| offset)).transpose());
        let Ok(Some(offset)) = evicted.await else {
            all.retain(|other| other.id != log.id);
            continue;
        };
        let mut state = log.state.lock();
        // The trim point holds for all nodes, and another one may have room. `repair` raises it once none has.
        if state.is_head && is_alone {
            state.first = state.first.max(offset);
        }
        if state.evicted_at_ms.replace(node.inner.clock.now_ms()).is_none() {
            tracing::warn!(
                "The log {:?} loses its oldest records for lack of room: raise the disk limit, or lower its bytes_max",
                state.layout.name
            );
        }
    }
}

/// Writes records to the files, except those that the files have or retention has removed.
pub(super) async fn write(node: &Node, log: &Arc<SharedLog>, rows: Vec<(u64, u64, Bytes)>) -> io::Result<()> {
    let (first, bytes_max) = {
        let state = log.state.lock();
        (state.first, state.definition.bytes_max)
    };
    let file_bytes = (bytes_max.min(limit(node) / 4) / RETENTION_STEPS).clamp(1_024, FILE_BYTES_MAX);
    // The files must not be ahead of the store.
    if !node.logs().sync().await {
        return Err(io::Error::other("the store cannot sync the newest records"));
    }
    let written = log.with_files(move |files| {
        let held = files.held();
        let before = files.bytes();
        let new = rows.into_iter().filter(|row| row.0 >= first && !held.contains(row.0));
        let blocks: Vec<_> =
            Page::gather(new, BLOCK_BYTES.min(file_bytes as usize)).map(|page| shared_log::block_of(&page)).collect();
        files.append(&blocks, file_bytes).map(|()| files.bytes() - before)
    });
    written
        .await
        .map(|bytes| node.backend().journal().into_iter().for_each(|journal| journal.store().count_written(bytes)))
}

/// Raises the trim point of all replicas.
pub(super) async fn announce_trim(logs: &Arc<Logs>, log: &SharedLog, offset: u64) -> Result<(), LogError> {
    logs.put(log, Entry::of(TRIM, &offset), None).await.map(drop)
}

impl Chores {
    async fn carry_out(&mut self, node: &Node, log: &Arc<SharedLog>, move_bytes: u64, expiry: Option<Expiry>) {
        if log.state.lock().must_reconcile {
            if self.reconciling.as_ref().is_none_or(|task| task.0.is_finished()) {
                let logs = node.logs();
                // All else that the upkeep knows is about a history that may have lost.
                let reconciling = Some(OwnedTask(logs.spawn(reconcile::run(Arc::clone(logs), Arc::clone(log)))));
                *self = Self { reconciling, ..Self::default() };
            }
            return;
        }
        let done = self
            .move_records(node, log, move_bytes)
            .await
            .and(self.retain(log, expiry).await)
            .and(self.label(log).await)
            .and(self.scrub(node, log).await);
        if let (false, Err(error)) = (std::mem::replace(&mut self.has_failed, done.is_err()), done) {
            tracing::error!(
                "Cannot update the files of the log {:?}: {error}. New records stay in the store. Check the disk",
                log.name()
            );
        }
        outbox::resume(node, &log.name());
        let logs = node.logs();
        let state = log.state.lock();
        if state.is_member
            && state.first > state.committed_first
            && self.announcing.as_ref().is_none_or(|task| task.0.is_finished())
        {
            let own = Arc::clone(logs);
            let log = Arc::clone(log);
            let first = state.first;
            self.announcing = Some(OwnedTask(logs.spawn(async move { drop(announce_trim(&own, &log, first).await) })));
        }
        if node.cluster().is_some() {
            self.repairing.get_or_insert_with(|| OwnedTask(logs.spawn(repair::run(Arc::clone(logs), Arc::clone(log)))));
        }
    }

    async fn move_records(&mut self, node: &Node, log: &Arc<SharedLog>, move_bytes: u64) -> io::Result<()> {
        let now_ms = node.inner.clock.now_ms();
        let (index, rows) = {
            let mut state = log.state.lock();
            state.move_bytes = move_bytes.min(state.definition.bytes_max / RETENTION_STEPS) as usize;
            if state.committed.index == self.moved_index
                || state.recent_bytes < state.move_bytes
                    && now_ms < *self.waiting_since_ms.get_or_insert(now_ms) + MOVE_MS
            {
                return Ok(());
            }
            (state.committed.index, shared_log::rows(state.recent.iter()).collect())
        };
        write(node, log, rows).await?;
        log.state.lock().release(index);
        node.logs().tell(Input::Moved(log.id, index));
        self.moved_index = index;
        self.waiting_since_ms = None;
        Ok(())
    }

    /// Raises the trim point, and deletes the files below it.
    ///
    /// The head comes first. Another replica steps in a little later, because a head with a small disk may not have the
    /// records that exceed the age or the size of the log.
    async fn retain(&mut self, log: &Arc<SharedLog>, expiry: Option<Expiry>) -> io::Result<()> {
        let (status, definition, is_head) = {
            let state = log.state.lock();
            (state.status(), Arc::clone(&state.definition), state.is_head)
        };
        let mut first = status.first;
        let patience = if is_head { 0 } else { FOLLOWER_STEPS };
        let exceeds = |value: u64, limit: u64, steps: u64| {
            status.is_member && value > limit.saturating_add(limit / RETENTION_STEPS * (steps + patience))
        };
        let messages_max = definition.messages_max.filter(|_| is_head);
        if let Some(count) = messages_max.filter(|count| exceeds(status.count(first, status.end), *count, 1)) {
            first += status.count(first, status.end) - count;
            first = status
                .gaps
                .iter()
                .fold(first, |first, gap| if (gap.first..gap.end).contains(&first) { gap.end } else { first });
        }
        if let Some(Expiry { unix_ms, age_ms, old_end }) = expiry
            && first < old_end
            && exceeds(unix_ms.saturating_sub(status.first_unix_ms.unwrap_or(unix_ms)), age_ms, 1)
        {
            // A hole behind old records may have young ones.
            let hole = status.next_missing(status.next_held(first).unwrap_or(first));
            first = first.max(log.seek(unix_ms - age_ms).await?.unwrap_or(status.end).min(hole).min(old_end));
        }
        if exceeds(log.state.lock().file_bytes, definition.bytes_max, 0) {
            first = first.max(log.with_files(move |files| Ok(files.offset_to_keep(definition.bytes_max))).await?);
        }
        if first > self.trimmed {
            log.trim(first).await?;
            self.trimmed = first;
        }
        let oldest = status.next_held(first);
        if std::mem::replace(&mut self.oldest, oldest) != oldest || status.first_unix_ms.is_none() {
            let time = log.read(oldest.unwrap_or(u64::MAX)).await?.and_then(|page| page.unix_ms.first().copied());
            log.state.lock().first_unix_ms = time;
        }
        Ok(())
    }

    /// Writes name and definition beside the files, so that they can be adopted without the store.
    async fn label(&mut self, log: &Arc<SharedLog>) -> io::Result<()> {
        let (definition, label) = {
            let state = log.state.lock();
            if state.file_bytes == 0 || self.labelled.as_ref() == Some(&state.definition) {
                return Ok(());
            }
            let label = Layout { epoch: 0, chain: Vec::new(), closed: Vec::new(), ..state.layout.clone() };
            (Arc::clone(&state.definition), label.encode_to_vec())
        };
        log.with_files(move |files| files.set_label(&label)).await?;
        self.labelled = Some(definition);
        Ok(())
    }

    /// Reads one block when its turn has come. Each process begins at another block.
    async fn scrub(&mut self, node: &Node, log: &Arc<SharedLog>) -> io::Result<()> {
        let now_ms = node.inner.clock.now_ms();
        if now_ms >= self.scrub_at_ms {
            let status = log.state.lock().status();
            let records = status.count(status.first, status.end).max(1);
            let from = self.scrub_offset.unwrap_or_else(|| status.first + random() % records);
            let page = log.read(status.next_held(from).unwrap_or(from)).await?.unwrap_or_default();
            self.scrub_offset = Some(page.end());
            self.scrub_at_ms = now_ms + (SCRUB_MS * page.records.len().max(1) as u64 / records).min(MOVE_MS);
        }
        Ok(())
    }
}
