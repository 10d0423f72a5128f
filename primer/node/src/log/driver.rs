//! The task that drives the logs' state machine: it handles inputs, writes, waits for the disk, sends packets and
//! publishes commits. Inputs that arrive in the meantime share the next store commit.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use primer_mesh::log::{
    AdmittedRequest, Incarnations, LogNode, ReplicaRejection,
    limits::{BLOCKED_MS, STALL_MS},
    query::{LogFrame, LogQuery, QueryAnswer, fault},
    wire::{LogId, LogLayout, Message},
    write_schedule::{TurnAction, WriteSchedule},
};
use primer_storage::history::{self, LogHistory, MemoryDisk};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    incarnations,
    limits::{BACKLOG_BYTES_MAX, BEAT, TICK},
    logs::{Input, LogRegistry, Logs},
    outbox,
    shared_log::SharedLog,
    stored::{Commit, LogLocations, RestoredLogs},
};
use crate::{
    definition::Durability,
    log::host::LogHost,
    store::{Disk, NodeStorage, Store, Sync},
    system::random,
};

#[derive(Debug)]
pub(crate) struct LogDriver {
    logs: Arc<Logs>,
    disk: Arc<dyn Disk>,
    machine: LogNode,
    incarnations: Incarnations,
    places: LogLocations,
    /// All logs in the state machine, including those not listed in the directory.
    shared: BTreeMap<LogId, Arc<SharedLog>>,
    waiting: Vec<(LogId, AdmittedRequest, oneshot::Sender<QueryAnswer>)>,
    flushes: Vec<oneshot::Sender<()>>,
    schedule: WriteSchedule,
    /// True while records are not being moved from the store to the files.
    is_backlogged: bool,
}

impl LogDriver {
    /// Opens the logs' files and publishes the logs.
    pub(super) fn new(host: &Arc<LogHost>, restored: RestoredLogs) -> Box<Self> {
        let RestoredLogs { identity, hard_state, generations, replicas, places } = restored;
        let logs = Arc::clone(host.logs());
        let storage = host.services.storage();
        let disk = storage.map_or_else(|| Arc::new(MemoryDisk::default()) as _, |storage| Arc::clone(&storage.disk));
        let names = disk.list().unwrap_or_default();
        let mut shared = BTreeMap::new();
        for id in
            names.iter().filter_map(|name| history::read_name(name)).map(|(id, _)| id).chain(replicas.keys().copied())
        {
            shared.entry(id).or_insert_with(|| SharedLog::new(id, LogHistory::open(Arc::clone(&disk), id, &names)));
        }
        for (id, log) in &shared {
            if let Some(replica) = replicas.get(id) {
                log.state.lock().restore(replica.checkpoint.committed, &replica.batches);
            } else if !hard_state.voter.decided.voters.is_empty() {
                tracing::warn!(
                    files = format!("log-{id:016x}-*.log"),
                    hint = "delete the files if they are no longer needed",
                    "found files that belong to no known log"
                );
            }
        }
        let mut incarnations = incarnations::begin(&logs, identity, &generations);
        shared.values().for_each(|log| log.state.lock().must_reconcile = incarnations.identity.must_reconcile);
        incarnations.own.is_stuck = incarnations.identity.must_reconcile;
        if hard_state.voter.decided.rank.is_shared && host.services.storage().is_some_and(NodeStorage::was_damaged) {
            incarnations.renew(random());
        }
        let machine = LogNode::new(
            logs.clock.now_ms(),
            incarnations.own.incarnation,
            incarnations.own.start,
            hard_state,
            replicas,
        );
        let (waiting, flushes) = Default::default();
        let mut driver = Box::new(Self {
            logs,
            disk,
            machine,
            incarnations,
            places,
            shared,
            waiting,
            flushes,
            schedule: WriteSchedule::default(),
            is_backlogged: false,
        });
        driver.refresh_view(host);
        // The state is already durable, so a single-node chain can serve its records even if the disk accepts no more
        // writes. No node is connected yet, so the frames can be discarded.
        let _ = driver.machine.send(0);
        driver.publish();
        driver
    }

    pub(super) async fn run(mut self: Box<Self>) {
        while let Some(host) = self.logs.host() {
            self.turn(&host).await;
            let is_idle = host.services.cluster().is_none() && !self.schedule.has_deferred();
            drop(host);
            // Start the next turn on either new work or the timeout.
            let _ = timeout(if is_idle { BEAT } else { TICK }, self.logs.has_inputs.notified()).await;
        }
    }

    async fn turn(&mut self, host: &Arc<LogHost>) {
        let now_ms = self.logs.clock.now_ms();
        let inputs = std::mem::take(&mut *self.logs.inputs.lock());
        let deferred = inputs.iter().map(|input| self.deferrable_bytes(host, input)).sum::<Option<usize>>();
        let is_known = |incarnation| self.logs.reach.borrow().nodes.contains_key(&incarnation);
        let is_from_unknown_node = |input: &Input| matches!(input, Input::Frame(frame) if !is_known(frame.from));
        self.incarnations.own.wants_directory |= inputs.iter().any(|input| matches!(input, Input::Found));
        self.incarnations.own.wants_directory |= host.services.cluster().is_none() && !self.shared.is_empty();
        self.incarnations.own.wants_directory &= self.machine.directory().voters.is_empty();
        let turn = self.schedule.plan(
            now_ms,
            deferred,
            self.incarnations.own.wants_directory || inputs.iter().any(is_from_unknown_node),
        );
        if turn == TurnAction::Tick {
            self.tick(host, now_ms);
        }
        // In a chain, a replica that lost records in a power failure would be treated as a new disk.
        let is_unawaited = |input: &Input| matches!(input, Input::Request(query, _) if query.is_unawaited);
        let may_skip_sync = host.services.cluster().is_none() && !inputs.is_empty() && inputs.iter().all(is_unawaited);
        let is_awaited = inputs.iter().any(|input| matches!(input, Input::Request(..)) && !is_unawaited(input));
        inputs.into_iter().for_each(|input| self.handle(now_ms, input));
        if turn != TurnAction::Defer {
            self.machine.decide(now_ms);
            self.write(host, may_skip_sync).await;
            // Responding to a duplicate writes nothing, but still requires the original to be synced.
            if is_awaited && !self.logs.sync().await {
                self.waiting.clear(); // the requests are repeated
            }
        }
        let packets = self.machine.send(self.logs.clock.now_ms());
        // Readers must not see records that a crash could lose.
        if !self.schedule.has_deferred() {
            self.publish(); // before other nodes hear that this one knows a log
        }
        for (to, packet) in packets {
            self.logs.send(LogFrame { to, packet: Some(packet), ..LogFrame::default() });
        }
        self.answer();
    }

    /// Returns an input's size if it may be acknowledged before it is written.
    fn deferrable_bytes(&self, host: &Arc<LogHost>, input: &Input) -> Option<usize> {
        let Input::Request(query, _) = input else { return None };
        let log = &query.log;
        let append = query.append.as_ref()?;
        let is_lazy = host.services.storage()?.store().options().sync == Sync::Background
            || self.shared.get(log)?.definition().sync == Durability::Background;
        let may_wait = is_lazy
            && host.services.cluster().is_none()
            && !append.records.is_empty()
            && !self.logs.is_flushing.load(Ordering::Relaxed);
        may_wait.then(|| append.records.iter().map(|submission| submission.record.len()).sum())
    }

    fn tick(&mut self, host: &Arc<LogHost>, now_ms: u64) {
        self.is_backlogged = host.services.cluster().is_some()
            && self.shared.values().any(|log| log.state.lock().recent_bytes() >= BACKLOG_BYTES_MAX);
        if self.machine.is_broken() {
            self.begin_incarnation();
        }
        if self.incarnations.identity.must_reconcile
            && self.logs.all().iter().all(|log| !log.state.lock().must_reconcile)
        {
            self.incarnations.identity.must_reconcile = false;
            self.incarnations.has_changed = true;
        }
        self.refresh_view(host);
        self.machine.handle_tick(self.logs.reach.borrow().view.clone());
        if self.logs.generations.lock().take_unannounced() {
            let others: Vec<_> = self.logs.reach.borrow().nodes.keys().copied().collect();
            for to in others {
                self.logs.send(LogFrame { to, ..LogFrame::default() });
            }
        }
        let is_current = self.logs.reach.borrow().all_reachable && !self.incarnations.identity.must_reconcile;
        if is_current && self.machine.must_promote() {
            tracing::warn!(
                hint = "records stored only on the lost disks are missing unless one of those disks is restored",
                "a majority of log voters lost their disks; promoting this node to voter"
            );
            self.machine.promote(now_ms, self.logs.clock.cluster_time());
        }
        let must_found = self.logs.reach.borrow().must_found;
        if must_found && self.machine.is_spread() {
            self.machine.found(now_ms, self.logs.clock.cluster_time());
            if host.services.cluster().is_none() {
                self.adopt_files();
            }
        }
    }

    /// Recovers logs from files that a standalone node found without their store. In a cluster, the other nodes'
    /// directory lists such logs, and their files are simply reused.
    fn adopt_files(&mut self) {
        for (id, log) in &self.shared {
            let held: Vec<_> = log.state.lock().status().held.iter().map(|span| span.first..span.end).collect();
            if held.is_empty() || self.machine.replica(*id).is_some() {
                continue;
            }
            // A layout without a definition removes no records.
            let unnamed = || LogLayout { name: format!("recovered-{id:016x}"), copies: 1, ..LogLayout::default() };
            let layout = LogLayout { id: *id, ..log.label().unwrap_or_else(unnamed) };
            tracing::warn!(
                log = ?layout.name,
                "recovered log from its files; consumer groups and records not yet flushed to the files were lost"
            );
            self.machine.adopt_records(layout, &held);
        }
    }

    fn refresh_view(&mut self, host: &Arc<LogHost>) {
        let reach = incarnations::sync_with_cluster(&mut self.incarnations, host);
        self.logs.reach.update(|known| std::mem::replace(known, reach) != *known);
    }

    fn begin_incarnation(&mut self) {
        tracing::warn!("data directory is missing previously stored log records; resyncing as a new replica");
        self.incarnations.renew(random());
        self.machine.begin_incarnation(self.incarnations.own.incarnation, self.incarnations.own.start);
        self.machine.distrust_directory(self.incarnations.own.start);
        self.incarnations.identity.must_reconcile = true;
        self.incarnations.own.is_stuck = true;
        self.logs.all().iter().for_each(|log| log.state.lock().must_reconcile = true);
        self.logs.has_records_to_move.notify_one(); // the upkeep starts the reconciliation
        self.logs.reach.update(|reach| {
            reach.own = self.incarnations.own.incarnation;
            true
        });
    }

    fn handle(&mut self, now_ms: u64, input: Input) {
        match input {
            Input::Frame(frame) if frame.to != self.incarnations.own.incarnation => {}
            Input::Frame(frame) if frame.is_outdated && frame.start == self.incarnations.own.start => {
                self.begin_incarnation();
            }
            Input::Frame(frame) => {
                let LogFrame { from, packet, .. } = *frame;
                if let Some(mut packet) = packet.filter(|_| self.logs.reach.borrow().nodes.contains_key(&from)) {
                    // The store would reject such a batch forever. Let the chain continue without this node instead.
                    packet.parts.retain(|part| part.batches.iter().all(|batch| self.fits(batch)));
                    self.machine.handle_packet(now_ms, from, packet);
                }
            }
            Input::Request(query, asker) => match self.admit(&query) {
                Ok(admitted) => self.waiting.push((query.log, admitted, asker)),
                Err(ReplicaRejection::NotNow) => {}
                Err(ReplicaRejection::Conflict) => drop(asker.send(QueryAnswer::failed(fault::CONFLICT))),
                Err(ReplicaRejection::TooManyGroups) => drop(asker.send(QueryAnswer::failed(fault::TOO_MANY))),
            },
            Input::Amend(amendment) => self.machine.amend(now_ms, amendment),
            Input::Moved(log, index) => {
                self.places.release(log, index);
                self.machine.checkpoint(log);
            }
            Input::Found => {}
            Input::Promote => self.machine.promote(now_ms, self.logs.clock.cluster_time()),
            Input::Reset(log, done) => {
                self.places.release(log, 0);
                self.machine.reset(log);
                self.shared.get(&log).inspect(|log| log.state.lock().reset());
                self.flushes.push(done);
            }
            Input::Flush(done) => {
                self.shared
                    .iter()
                    .filter(|(_, log)| log.state.lock().is_member)
                    .for_each(|(id, _)| self.machine.checkpoint(*id));
                self.flushes.push(done);
            }
        }
    }

    fn fits(&self, content: &impl Message) -> bool {
        content.encoded_len() <= self.incarnations.own.record_bytes_max / 4 * 7
    }

    fn admit(&mut self, query: &LogQuery) -> Result<AdmittedRequest, ReplicaRejection> {
        let has_capacity =
            self.shared.get(&query.log).is_some_and(|log| log.state.lock().recent_bytes() < BACKLOG_BYTES_MAX);
        let fits = self.fits(query);
        let entry_bytes_max = self.logs.record_bytes_max() / 4;
        match (self.machine.replica_mut(query.log), &query.append, &query.put) {
            (Some(replica), ..) if query.epoch.is_some_and(|epoch| epoch < replica.layout().epoch) => {
                Err(ReplicaRejection::Conflict)
            }
            (Some(replica), Some(append), _) if has_capacity && fits => {
                replica.append(self.logs.clock.wall_time(), append, entry_bytes_max)
            }
            (Some(replica), _, Some(put)) => replica.put(put),
            _ => Err(ReplicaRejection::NotNow),
        }
    }

    async fn write(&mut self, host: &Arc<LogHost>, may_skip_sync: bool) {
        let writes = self.machine.take_writes();
        if let Some(storage) = host.services.storage() {
            // A node with no logs writes nothing, and gets a new incarnation at every start.
            let has_logs = writes.hard_state.is_some() || !self.machine.directory().voters.is_empty();
            let identity =
                (has_logs && std::mem::take(&mut self.incarnations.has_changed)).then_some(&self.incarnations.identity);
            let has_only_records = identity.is_none() && writes.hard_state.is_none() && writes.deleted.is_empty();
            let mut commits = self.places.plan(storage.store(), identity, &writes);
            let counted = commits.first_mut().filter(|_| host.services.cluster().is_some());
            let is_counted = counted.is_some();
            if let Some(first) = counted {
                self.places.add_generations(first, &self.logs.generations.lock().next_to_store());
            }
            for commit in commits {
                self.commit(host, storage, commit, may_skip_sync && has_only_records).await;
            }
            if is_counted {
                self.logs.generations.lock().advance();
            }
        }
        let is_stuck = self.is_backlogged || self.incarnations.identity.must_reconcile;
        if !self.incarnations.is_durable || self.incarnations.own.is_stuck != is_stuck {
            self.incarnations.is_durable = true;
            self.incarnations.own.is_stuck = is_stuck;
            self.refresh_view(host);
        }
        for log in writes.deleted.iter().filter_map(|id| self.shared.remove(id)) {
            log.state.lock().is_deleted = true;
            if self.machine.directory().named(&log.name()).is_none() {
                outbox::delete(host, &log.name());
            }
            if let Err(error) = log.with_files(|_| Ok(())).await {
                tracing::warn!(
                    files = format!("log-{:016x}-*.log", log.id),
                    %error,
                    "failed to remove files of deleted log"
                );
            }
        }
    }

    /// Retries a commit until the disk accepts it. In the meantime, other nodes treat this one as failed.
    async fn commit(&mut self, host: &Arc<LogHost>, storage: &NodeStorage, mut commit: Commit, skips_sync: bool) {
        let store = storage.store();
        let began_ms = self.logs.clock.now_ms();
        let submit = if skips_sync { Store::write } else { Store::submit };
        let mut id = submit(store, self.places.draft(&mut commit));
        loop {
            match timeout(TICK, store.ended(id)).await {
                Ok(true) if skips_sync => return *self.logs.unsynced.lock() = id,
                Ok(true) => return,
                Ok(false) => {
                    self.mark_disk_stuck(host, 0);
                    sleep(BEAT / 2).await;
                    if storage.admits().is_ok() || commit.has_no_batches() {
                        id = store.submit(self.places.draft(&mut commit));
                    }
                }
                // A standalone node has nobody to take over, so it waits for a slow disk.
                Err(_) if host.services.cluster().is_some() && self.logs.clock.now_ms() >= began_ms + STALL_MS => {
                    self.mark_disk_stuck(host, BLOCKED_MS);
                }
                Err(_) => {}
            }
        }
    }

    /// Marks the disk as stuck, and makes requests fail after `patience_ms`.
    fn mark_disk_stuck(&mut self, host: &Arc<LogHost>, patience_ms: u64) {
        self.machine.handle_stuck_disk();
        self.incarnations.own.is_stuck = true;
        self.refresh_view(host);
        self.logs.inputs.lock().retain(|input| matches!(input, Input::Moved(..)));
        for log in self.shared.values() {
            log.state.lock().handle_stuck_disk(self.logs.clock.now_ms() + patience_ms, &self.logs.reach.borrow());
        }
    }

    /// Makes the commits and the directory visible to readers.
    fn publish(&mut self) {
        let now_ms = self.logs.clock.now_ms();
        for (id, batches) in self.machine.take_commits() {
            let Some(replica) = self.machine.replica(id).filter(|replica| replica.layout().epoch > 0) else { continue };
            let log = self
                .shared
                .entry(id)
                .or_insert_with(|| SharedLog::new(id, LogHistory::open(Arc::clone(&self.disk), id, &[])));
            let mut state = log.state.lock();
            let layout = replica.layout();
            let reach = self.logs.reach.borrow();
            if state.layout.epoch > 0 && layout.epoch > state.layout.epoch && layout.head() == reach.own {
                let names: Vec<_> = layout.chain.iter().map(|incarnation| reach.name_of(*incarnation)).collect();
                tracing::info!(
                    log = ?layout.name,
                    offset = replica.committed().offset,
                    replicas = names.join(", "),
                    "log resumed on new replica set"
                );
            }
            if state.layout != *layout {
                log.redefine(layout);
            }
            state.add(batches);
            if state.follow(replica, reach.own) {
                log.changed.notify_waiters();
            }

            if state.recent_bytes() > state.move_bytes {
                self.logs.has_records_to_move.notify_one();
            }
            if !state.provisional.has_tail() {
                log.held_outbox.lock().take();
            }
            state.update_reachability(now_ms, replica, &reach);
        }
        self.publish_directory();
    }

    fn publish_directory(&self) {
        let is_spread = self.machine.is_spread();
        if self.logs.catalog.borrow().directory.rank != self.machine.directory().rank {
            let mut directory = self.machine.directory().clone();
            // A log that is waiting to be adopted is unreachable, not deleted.
            for orphan in
                self.machine.orphans().iter().filter(|orphan| self.machine.directory().named(&orphan.name).is_none())
            {
                let Some(log) = self.shared.get(&orphan.id) else { continue };
                let mut state = log.state.lock();
                log.redefine(orphan);
                state.layout = orphan.clone();
                state.blocked_from_ms = Some(self.logs.clock.now_ms() + BLOCKED_MS);
                directory.logs.push(orphan.clone());
            }
            let listed = directory
                .logs
                .iter()
                .filter_map(|layout| Some((layout.id, Arc::clone(self.shared.get(&layout.id)?))))
                .collect();
            self.logs.catalog.set(LogRegistry { directory, logs: listed, is_spread: false });
            self.logs.bind();
        }
        self.logs.catalog.update(|catalog| std::mem::replace(&mut catalog.is_spread, is_spread) != is_spread);
    }

    fn answer(&mut self) {
        for (log, admitted, asker) in std::mem::take(&mut self.waiting) {
            if let Some((shared, replica)) = self.shared.get(&log).zip(self.machine.replica(log)) {
                shared.state.lock().last = replica.end();
            }
            let replica = self.machine.replica(log);
            let copies = replica.map(|replica| replica.layout().chain.len() as u32);
            match replica.map(|replica| replica.outcome(&admitted)) {
                Some(Some(true)) => {
                    drop(asker.send(QueryAnswer { receipt: Some(admitted.receipt), copies, ..QueryAnswer::default() }));
                }
                Some(None) if !asker.is_closed() => self.waiting.push((log, admitted, asker)),
                _ => {}
            }
        }
        for done in self.flushes.drain(..) {
            // The requester may have given up.
            let _ = done.send(());
        }
    }
}
