//! Task that runs the state machine of the logs: takes inputs, writes, waits for the disk, sends, and publishes the
//! commits. Inputs that arrive meanwhile share the next commit of the store.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};

use primer_mesh::log::{
    Admitted, Incarnations, LogNode, Rejection,
    limits::{BLOCKED_MS, STALL_MS},
    query::{Answer, Frame, Query, fault},
    wire::{Layout, LogId, Message},
    write_schedule::{Turn, WriteSchedule},
};
use primer_storage::history::{self, History, MemoryDisk};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    incarnations,
    limits::{BACKLOG_BYTES_MAX, BEAT, TICK},
    logs::{Catalog, Input, Logs},
    outbox,
    shared_log::SharedLog,
    stored::{Commit, Places, Restored},
};
use crate::{
    definition::Durability,
    log::host::LogHost,
    store::{Disk, NodeStorage, Store, Sync},
    system::random,
};

#[derive(Debug)]
pub(crate) struct Driver {
    logs: Arc<Logs>,
    disk: Arc<dyn Disk>,
    machine: LogNode,
    incarnations: Incarnations,
    places: Places,
    /// All logs of the machine, including those that the directory does not name.
    shared: BTreeMap<LogId, Arc<SharedLog>>,
    waiting: Vec<(LogId, Admitted, oneshot::Sender<Answer>)>,
    flushes: Vec<oneshot::Sender<()>>,
    schedule: WriteSchedule,
    /// True while the files do not take the records of the store.
    is_backlogged: bool,
}

impl Driver {
    /// Opens the files of the logs, and publishes the logs.
    pub(super) fn new(host: &Arc<LogHost>, restored: Restored) -> Box<Self> {
        let Restored { identity, hard_state, generations, replicas, places } = restored;
        let logs = Arc::clone(host.logs());
        let storage = host.services.storage();
        let disk = storage.map_or_else(|| Arc::new(MemoryDisk::default()) as _, |storage| Arc::clone(&storage.disk));
        let names = disk.list().unwrap_or_default();
        let mut shared = BTreeMap::new();
        for id in
            names.iter().filter_map(|name| history::read_name(name)).map(|(id, _)| id).chain(replicas.keys().copied())
        {
            shared.entry(id).or_insert_with(|| SharedLog::new(id, History::open(Arc::clone(&disk), id, &names)));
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
        driver.look(host);
        // The state is durable, so that a chain of one has its records even if the disk takes no more writes.
        // No node is connected, so that the frames have no receiver.
        let _ = driver.machine.send(0);
        driver.publish();
        driver
    }

    pub(super) async fn run(mut self: Box<Self>) {
        while let Some(host) = self.logs.host() {
            self.turn(&host).await;
            let is_idle = host.services.cluster().is_none() && !self.schedule.has_deferred();
            drop(host);
            // New work and the end of the pause both lead to the next turn.
            let _ = timeout(if is_idle { BEAT } else { TICK }, self.logs.has_inputs.notified()).await;
        }
    }

    async fn turn(&mut self, host: &Arc<LogHost>) {
        let now_ms = self.logs.clock.now_ms();
        let inputs = std::mem::take(&mut *self.logs.inputs.lock());
        let deferred = inputs.iter().map(|input| self.deferrable_bytes(host, input)).sum::<Option<usize>>();
        let is_known = |incarnation| self.logs.reach.borrow().nodes.contains_key(&incarnation);
        let is_stranger = |input: &Input| matches!(input, Input::Frame(frame) if !is_known(frame.from));
        self.incarnations.own.wants_directory |= inputs.iter().any(|input| matches!(input, Input::Found));
        self.incarnations.own.wants_directory |= host.services.cluster().is_none() && !self.shared.is_empty();
        self.incarnations.own.wants_directory &= self.machine.directory().voters.is_empty();
        let turn = self.schedule.plan(
            now_ms,
            deferred,
            self.incarnations.own.wants_directory || inputs.iter().any(is_stranger),
        );
        if turn == Turn::Tick {
            self.tick(host, now_ms);
        }
        // In a chain, a replica that lost records with its power would count as a new disk.
        let is_unawaited = |input: &Input| matches!(input, Input::Request(query, _) if query.is_unawaited);
        let may_skip_sync = host.services.cluster().is_none() && !inputs.is_empty() && inputs.iter().all(is_unawaited);
        let is_awaited = inputs.iter().any(|input| matches!(input, Input::Request(..)) && !is_unawaited(input));
        inputs.into_iter().for_each(|input| self.handle(now_ms, input));
        if turn != Turn::Defer {
            self.machine.decide(now_ms);
            self.write(host, may_skip_sync).await;
            // The answer for a duplicate writes nothing, and needs the sync of the original.
            if is_awaited && !self.logs.sync().await {
                self.waiting.clear(); // the requests are repeated
            }
        }
        let packets = self.machine.send(self.logs.clock.now_ms());
        // Readers see no record that a crash can take back.
        if !self.schedule.has_deferred() {
            self.publish(); // before other nodes hear that this one knows a log
        }
        for (to, packet) in packets {
            self.logs.send(Frame { to, packet: Some(packet), ..Frame::default() });
        }
        self.answer();
    }

    /// Returns the size of an input that may be answered before it is written.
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
        may_wait.then(|| append.records.iter().map(|one| one.record.len()).sum())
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
        self.look(host);
        self.machine.handle_tick(self.logs.reach.borrow().view.clone());
        if self.logs.generations.lock().take_untold() {
            let others: Vec<_> = self.logs.reach.borrow().nodes.keys().copied().collect();
            for to in others {
                self.logs.send(Frame { to, ..Frame::default() });
            }
        }
        let is_current = self.logs.reach.borrow().is_whole && !self.incarnations.identity.must_reconcile;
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

    /// Makes logs of the files that a lone node has found without their store. In a cluster, the directory of the other
    /// nodes names such logs, and their files are simply used.
    fn adopt_files(&mut self) {
        for (id, log) in &self.shared {
            let held: Vec<_> = log.state.lock().status().held.iter().map(|span| span.first..span.end).collect();
            if held.is_empty() || self.machine.replica(*id).is_some() {
                continue;
            }
            // A layout without a definition removes no records.
            let unnamed = || Layout { name: format!("recovered-{id:016x}"), copies: 1, ..Layout::default() };
            let layout = Layout { id: *id, ..log.label().unwrap_or_else(unnamed) };
            tracing::warn!(
                log = ?layout.name,
                "recovered log from its files; consumer groups and records not yet flushed to the files were lost"
            );
            self.machine.adopt_records(layout, &held);
        }
    }

    fn look(&mut self, host: &Arc<LogHost>) {
        let reach = incarnations::look(&mut self.incarnations, host);
        self.logs.reach.update(|known| std::mem::replace(known, reach) != *known);
    }

    fn begin_incarnation(&mut self) {
        tracing::warn!("data directory is missing previously stored log records; resyncing as a new replica");
        self.incarnations.renew(random());
        self.machine.begin_incarnation(self.incarnations.own.incarnation, self.incarnations.own.start);
        self.machine.doubt_directory(self.incarnations.own.start);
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
                let Frame { from, packet, .. } = *frame;
                if let Some(mut packet) = packet.filter(|_| self.logs.reach.borrow().nodes.contains_key(&from)) {
                    // The store would refuse such a batch for ever. The chain goes on without this node instead.
                    packet.parts.retain(|part| part.batches.iter().all(|batch| self.fits(batch)));
                    self.machine.handle_packet(now_ms, from, packet);
                }
            }
            Input::Request(query, asker) => match self.admit(&query) {
                Ok(admitted) => self.waiting.push((query.log, admitted, asker)),
                Err(Rejection::NotNow) => {}
                Err(Rejection::Conflict) => drop(asker.send(Answer::failed(fault::CONFLICT))),
                Err(Rejection::TooManyGroups) => drop(asker.send(Answer::failed(fault::TOO_MANY))),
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

    fn admit(&mut self, query: &Query) -> Result<Admitted, Rejection> {
        let has_room =
            self.shared.get(&query.log).is_some_and(|log| log.state.lock().recent_bytes() < BACKLOG_BYTES_MAX);
        let fits = self.fits(query);
        let entry_bytes_max = self.logs.record_bytes_max() / 4;
        match (self.machine.replica_mut(query.log), &query.append, &query.put) {
            (Some(replica), ..) if query.epoch.is_some_and(|epoch| epoch < replica.layout().epoch) => {
                Err(Rejection::Conflict)
            }
            (Some(replica), Some(append), _) if has_room && fits => {
                replica.append(self.logs.clock.wall_time(), append, entry_bytes_max)
            }
            (Some(replica), _, Some(put)) => replica.put(put),
            _ => Err(Rejection::NotNow),
        }
    }

    async fn write(&mut self, host: &Arc<LogHost>, may_skip_sync: bool) {
        let writes = self.machine.take_writes();
        if let Some(storage) = host.services.storage() {
            // A node without logs writes nothing, and has a new incarnation at each start.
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
            self.look(host);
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

    /// Repeats a commit until the disk takes it. Other nodes meanwhile treat this one as failed.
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
                    self.note_stuck(host, 0);
                    sleep(BEAT / 2).await;
                    if storage.admits().is_ok() || commit.has_no_batches() {
                        id = store.submit(self.places.draft(&mut commit));
                    }
                }
                // A lone node has nobody to take over, and waits for a slow disk.
                Err(_) if host.services.cluster().is_some() && self.logs.clock.now_ms() >= began_ms + STALL_MS => {
                    self.note_stuck(host, BLOCKED_MS);
                }
                Err(_) => {}
            }
        }
    }

    /// Lets requests fail after `patience_ms`.
    fn note_stuck(&mut self, host: &Arc<LogHost>, patience_ms: u64) {
        self.machine.handle_stuck_disk();
        self.incarnations.own.is_stuck = true;
        self.look(host);
        self.logs.inputs.lock().retain(|input| matches!(input, Input::Moved(..)));
        for log in self.shared.values() {
            log.state.lock().handle_stuck_disk(self.logs.clock.now_ms() + patience_ms, &self.logs.reach.borrow());
        }
    }

    /// Shows the commits and the directory to readers.
    fn publish(&mut self) {
        let now_ms = self.logs.clock.now_ms();
        for (id, batches) in self.machine.take_commits() {
            let Some(replica) = self.machine.replica(id).filter(|replica| replica.layout().epoch > 0) else { continue };
            let log = self
                .shared
                .entry(id)
                .or_insert_with(|| SharedLog::new(id, History::open(Arc::clone(&self.disk), id, &[])));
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
            state.check_reach(now_ms, replica, &reach);
        }
        self.publish_directory();
    }

    fn publish_directory(&self) {
        let is_spread = self.machine.is_spread();
        if self.logs.catalog.borrow().directory.rank != self.machine.directory().rank {
            let mut directory = self.machine.directory().clone();
            // A log that waits to be taken in is out of reach, and not gone.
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
            self.logs.catalog.set(Catalog { directory, logs: listed, is_spread: false });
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
                    drop(asker.send(Answer { receipt: Some(admitted.receipt), copies, ..Answer::default() }));
                }
                Some(None) if !asker.is_closed() => self.waiting.push((log, admitted, asker)),
                _ => {}
            }
        }
        for done in self.flushes.drain(..) {
            // The asker may have given up.
            let _ = done.send(());
        }
    }
}
