//! Log file maintenance: moves records out of the store, deletes files to enforce retention and the disk limit, and
//! verifies blocks.

use std::{collections::BTreeMap, io, sync::Arc};

use primer_core::time::SteadyTime;
use primer_mesh::{
    log::{
        TRIM,
        arrival_times::{ArrivalTimes, LogEndOffsets},
        encoded::EncodedRecord,
        limits::{BLOCK_BYTES, MOVE_BYTES, RETENTION_STEPS},
        query::RecordPage,
        retention::{self, Cutoff, DiskBudget, ExpiryBounds, MoveTimer, Retention, ScrubSchedule},
        retention_clock::{ClockReading, RetentionClock},
        wire::{LogId, LogLayout, Message, MetadataEntry},
    },
    wall_clock::WallTime,
};
use tokio::time::timeout;

use super::{
    definition::LogDefinition,
    error::LogError,
    host::LogHost,
    limits::BEAT,
    logs::{Input, Logs, OwnedTask},
    outbox, reconcile, repair,
    shared_log::{self, SharedLog},
};
use crate::{budget::Charge, clock::millis, system::random};

/// Table that stores the logs' time-related state.
const TABLE: &str = "$logs";

/// Key of the stored [`RetentionClock`].
const AGING: &str = "time";

/// Key of the stored [`ArrivalTimes`].
const ARRIVALS: &str = "arrivals";

/// Per-log maintenance state.
#[derive(Debug, Default)]
struct LogMaintenance {
    mover: MoveTimer,
    /// Trim point already applied to the files.
    trimmed: u64,
    /// Offset of the record whose timestamp is cached in the log state.
    oldest: Option<u64>,
    scrubber: ScrubSchedule,
    has_failed: bool,
    /// True once the files found at startup have been checked against the store.
    has_checked_for_holes: bool,
    /// Background tasks that wait on other nodes.
    announcing: Option<OwnedTask>,
    repairing: Option<OwnedTask>,
    reconciling: Option<OwnedTask>,
    /// Definition last written to the files' label.
    labelled: Option<Arc<LogDefinition>>,
}

pub(super) async fn run(logs: Arc<Logs>) {
    let mut tasks = BTreeMap::<LogId, LogMaintenance>::new();
    let mut charge = Charge::default();
    let stored = |key| logs.host().and_then(|host| host.tables.value(TABLE, key)).unwrap_or_default();
    let mut aging = RetentionClock::from_bytes(&stored(AGING));
    let mut arrivals = ArrivalTimes::from_bytes(&stored(ARRIVALS));
    while let Some(host) = logs.host() {
        let all = logs.all();
        let reading = if all.is_empty() { None } else { read_clocks(&host, &mut aging) };
        tasks.retain(|id, _| logs.catalog.borrow().logs.contains_key(id));
        // Limit all logs combined to a small fraction of memory and of the store.
        let share = (logs.budget.limit() as u64).min(limit(&host)) / 32 / all.len().max(1) as u64;
        let now = host.services.clock.steady_time();
        for log in &all {
            let expiry = expiry(log, reading, &mut arrivals, now);
            tasks.entry(log.id).or_default().perform(&host, log, share.min(MOVE_BYTES as u64), expiry).await;
        }
        store(&host, ARRIVALS, arrivals.take_unstored(now, |id| tasks.contains_key(&id)));
        make_room(&host, all.clone()).await;
        let is_full = is_full(&host);
        for log in &all {
            let mut state = log.state.lock();
            state.may_have_evicted = is_full || state.evicted_at_ms.is_some();
        }
        let in_memory = |log: &Arc<SharedLog>| {
            let state = log.state.lock();
            state.recent_bytes() + if host.services.storage().is_none() { state.file_bytes as usize } else { 0 }
        };
        charge.set(&logs.budget, all.iter().map(in_memory).sum());
        drop((host, all));
        // Start the next round on either a notification or the timeout.
        let _ = timeout(BEAT, logs.has_records_to_move.notified()).await;
    }
}

/// Reads the clocks. Returns `None` while cluster members disagree on the wall-clock time.
fn read_clocks(host: &Arc<LogHost>, aging: &mut RetentionClock) -> Option<ClockReading> {
    let clock = &host.services.clock;
    let WallTime::Agreed(unix_ms) = clock.wall_time() else { return None };
    let reading = aging.handle_time(unix_ms, clock.steady_time());
    if reading.has_jumped {
        tracing::warn!(
            hint = "check the system clock, unless the machine was powered off for that long",
            "clock jumped forward by more than a week; ignoring the jump for log retention"
        );
    }
    store(host, AGING, aging.take_unstored());
    Some(reading)
}

fn store(host: &Arc<LogHost>, key: &str, changed: Option<Vec<u8>>) {
    if let Some(value) = changed {
        // The next process can cope if this entry is lost.
        let _ = host.tables.open(TABLE).set(key, Some(&value));
    }
}

/// Returns the inputs for expiring a log's records by age. Returns `None` if there is no maximum age or no agreed
/// wall-clock time.
fn expiry(
    log: &SharedLog,
    reading: Option<ClockReading>,
    arrivals: &mut ArrivalTimes,
    now: SteadyTime,
) -> Option<ExpiryBounds> {
    let state = log.state.lock();
    let age_ms = millis(log.definition().max_age?);
    let ends = LogEndOffsets { restored: state.restored_end, present: state.committed.offset };
    let old_end = arrivals.old_end(now, log.id, ends, age_ms);
    Some(ExpiryBounds { unix_ms: reading?.unix_ms_for(age_ms), age_ms, old_end })
}

/// Returns the disk limit or, without storage, the share of memory used in its place.
fn limit(host: &Arc<LogHost>) -> u64 {
    host.services
        .storage()
        .map_or(host.services.budget.limit() as u64 / 4, |storage| storage.store().options().budget_bytes)
}

fn disk_budget(host: &Arc<LogHost>) -> DiskBudget {
    let store_bytes = host.services.storage().map_or(0, |storage| storage.store().stats().file_bytes);
    let used = host.logs().all().iter().map(|log| log.state.lock().file_bytes).sum();
    DiskBudget::new(limit(host), store_bytes, used)
}

/// Returns true if there is no file space left for older records.
pub(super) fn is_full(host: &Arc<LogHost>) -> bool {
    disk_budget(host).is_full()
}

/// Deletes the oldest files until the logs fit, starting with former replicas and then the largest log.
async fn make_room(host: &Arc<LogHost>, mut all: Vec<Arc<SharedLog>>) -> Option<()> {
    let is_alone = host.services.cluster().is_none_or(|cluster| cluster.peers().len() == 1);
    loop {
        let log = all.iter().max_by_key(|log| log.state.lock().eviction_rank()).cloned()?;
        disk_budget(host).is_exceeded().then_some(())?;
        let evicted =
            log.with_files(|files| files.oldest_end().map(|offset| files.trim(offset).map(|()| offset)).transpose());
        let Ok(Some(offset)) = evicted.await else {
            all.retain(|other| other.id != log.id);
            continue;
        };
        let mut state = log.state.lock();
        if state.handle_eviction(host.services.clock.now_ms(), offset, is_alone) {
            tracing::warn!(
                log = ?state.layout.name,
                hint = "raise the disk limit or lower the log's `max_bytes`",
                "not enough disk space; evicting oldest log records"
            );
        }
    }
}

/// Writes records to the files, skipping any that are already there or were removed by retention.
pub(super) async fn write(host: &Arc<LogHost>, log: &Arc<SharedLog>, rows: Vec<EncodedRecord>) -> io::Result<()> {
    let first = log.state.lock().first;
    let file_bytes = retention::file_bytes(log.definition().max_bytes, limit(host));
    // The files must not get ahead of the store.
    if !host.logs().sync().await {
        return Err(io::Error::other("failed to sync the latest records to the store"));
    }
    let written = log.with_files(move |files| {
        let held = files.held();
        let before = files.bytes();
        let new = rows.into_iter().filter(|row| row.0 >= first && !held.contains(row.0));
        let blocks: Vec<_> = RecordPage::gather(new, BLOCK_BYTES.min(file_bytes as usize))
            .map(|page| shared_log::block_of(&page))
            .collect();
        files.append(&blocks, file_bytes).map(|()| files.bytes() - before)
    });
    written
        .await
        .map(|bytes| host.services.storage().into_iter().for_each(|storage| storage.store().count_written(bytes)))
}

/// Reports records that are missing from a standalone node's files. At startup, corruption in an open file is
/// indistinguishable from an interrupted write, but the store still has the records of an interrupted write. In a
/// cluster, repair fetches missing records instead.
async fn report_holes(log: &Arc<SharedLog>) -> io::Result<()> {
    let from = log.with_files(|files| Ok(files.complete_from())).await?;
    let status = log.state.lock().status();
    let missing = status.missing_in_range(from..status.end);
    if missing == 0 {
        return Ok(());
    }
    tracing::error!(
        log = ?log.name(),
        count = missing,
        first_offset = status.next_missing(from),
        hint = "check the disk",
        "log records lost because a file is corrupt or missing"
    );
    log.with_files(|files| {
        files.count_damage();
        Ok(())
    })
    .await
}

/// Advances the trim point on all replicas.
pub(super) async fn announce_trim(logs: &Arc<Logs>, log: &SharedLog, offset: u64) -> Result<(), LogError> {
    logs.put(log, MetadataEntry::of(TRIM, &offset), None).await.map(drop)
}

impl LogMaintenance {
    async fn perform(
        &mut self,
        host: &Arc<LogHost>,
        log: &Arc<SharedLog>,
        move_bytes: u64,
        expiry: Option<ExpiryBounds>,
    ) {
        if log.state.lock().must_reconcile {
            if self.reconciling.as_ref().is_none_or(|task| task.0.is_finished()) {
                let logs = host.logs();
                // The remaining maintenance state may describe the losing side of a fork.
                let reconciling = Some(OwnedTask(logs.spawn(reconcile::run(Arc::clone(logs), Arc::clone(log)))));
                *self = Self { reconciling, ..Self::default() };
            }
            return;
        }
        if !std::mem::replace(&mut self.has_checked_for_holes, true) && host.services.cluster().is_none() {
            // The next step reports disk errors.
            let _ = report_holes(log).await;
        }
        let done = self
            .move_records(host, log, move_bytes)
            .await
            .and(self.retain(log, expiry).await)
            .and(self.label(log).await)
            .and(self.scrub(host, log).await);
        if let (false, Err(error)) = (std::mem::replace(&mut self.has_failed, done.is_err()), done) {
            tracing::error!(
                log = ?log.name(),
                %error,
                hint = "check the disk",
                "failed to update log files; keeping new records in the store"
            );
        }
        outbox::resume(host, &log.name());
        let logs = host.logs();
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
        if host.services.cluster().is_some() {
            self.repairing.get_or_insert_with(|| OwnedTask(logs.spawn(repair::run(Arc::clone(logs), Arc::clone(log)))));
        }
    }

    async fn move_records(&mut self, host: &Arc<LogHost>, log: &Arc<SharedLog>, move_bytes: u64) -> io::Result<()> {
        let now_ms = host.services.clock.now_ms();
        let (index, rows) = {
            let mut state = log.state.lock();
            state.move_bytes = move_bytes.min(log.definition().max_bytes / RETENTION_STEPS) as usize;
            if !self.mover.is_due(now_ms, &state) {
                return Ok(());
            }
            (state.committed.index, state.recent_rows().collect())
        };
        write(host, log, rows).await?;
        log.state.lock().release(index);
        host.logs().send_input(Input::Moved(log.id, index));
        self.mover.handle_moved(index);
        Ok(())
    }

    /// Advances the trim point and deletes the files below it.
    async fn retain(&mut self, log: &Arc<SharedLog>, expiry: Option<ExpiryBounds>) -> io::Result<()> {
        let retention = Retention::of(&log.state.lock());
        let status = &retention.status;
        let definition = log.definition();
        let mut first = retention.first_by_count(definition.max_messages);
        if let Some(Cutoff { unix_ms, offset_max, is_oldest_ahead }) =
            expiry.and_then(|expiry| retention.cutoff(first, expiry))
        {
            let old_end = match is_oldest_ahead {
                true => log.seek_end(unix_ms).await?.unwrap_or(first),
                false => log.seek(unix_ms).await?.unwrap_or(status.end),
            };
            first = first.max(old_end.min(offset_max));
        }
        if retention.is_too_large(log.state.lock().file_bytes, definition.max_bytes) {
            first = first.max(log.with_files(move |files| Ok(files.offset_to_keep(definition.max_bytes))).await?);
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

    /// Writes the log's name and definition next to its files, so that they can be adopted without the store.
    async fn label(&mut self, log: &Arc<SharedLog>) -> io::Result<()> {
        let definition = log.definition();
        let label = {
            let state = log.state.lock();
            if state.file_bytes == 0 || self.labelled.as_ref() == Some(&definition) {
                return Ok(());
            }
            LogLayout { epoch: 0, chain: Vec::new(), closed: Vec::new(), ..state.layout.clone() }.encode_to_vec()
        };
        log.with_files(move |files| files.set_label(&label)).await?;
        self.labelled = Some(definition);
        Ok(())
    }

    /// Reads one block if a scrub is due.
    async fn scrub(&mut self, host: &Arc<LogHost>, log: &Arc<SharedLog>) -> io::Result<()> {
        let now_ms = host.services.clock.now_ms();
        let due = self.scrubber.next(now_ms, &log.state.lock(), random);
        if let Some(offset) = due {
            self.scrubber.handle_page(now_ms, &log.read(offset).await?.unwrap_or_default());
        }
        Ok(())
    }
}
