//! A node's log state, shared by all log tasks.

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use parking_lot::{Mutex, RwLock};
use primer_core::{address::Start, trie::Trie};
use primer_mesh::log::{
    Amendment, GROUP, Generations, ReachableNodes, appending,
    last_index::{RecordPlace, TopicSelection},
    limits::BLOCKED_MS,
    query::{LogFrame, LogQuery, QueryAnswer, RecordPage, Status, fault},
    search::{RecordSearch, RecordSearchResult},
    wire::{
        Bytes, Directory, GroupProgress, IncarnationId, LogId, LogLayout, LogPacket, Message as _, MetadataEntry,
        PutRequest,
    },
};
use tokio::{
    sync::{Notify, oneshot},
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{
    appender::Appender,
    bookmark::Bookmark,
    definition::{LogDefinition, WhenBlocked},
    dispatcher,
    driver::LogDriver,
    error::LogError,
    host::LogHost,
    last_records::{ChargedIndex, LastIndexes},
    limits::{ANSWER_TIMEOUT, BEAT, DECISION_S, RECORD_BYTES_MAX, RETRY, TICK, TIMEOUT},
    queries::CALL,
    reader::ReaderStartup,
    record::Record,
    shared_log::SharedLog,
};
use crate::{
    budget::Budget,
    clock::{Clock, millis},
    cluster::{Cluster, EncodedRequest, NodeId},
    services::Handle,
    store::CommitId,
    watched::WatchedValue,
};

pub(crate) struct Logs {
    host: Weak<LogHost>,
    pub(super) clock: Clock,
    pub(super) budget: Arc<Budget>,
    /// Holds the driver between opening the store and starting the node.
    pub(super) restored: Mutex<Option<Box<LogDriver>>>,
    pub(super) inputs: Mutex<Vec<Input>>,
    pub(super) has_inputs: Notify,
    pub(super) has_records_to_move: Notify,
    pub(super) catalog: WatchedValue<LogRegistry>,
    pub(super) reach: WatchedValue<ReachableNodes>,
    pub(super) generations: Mutex<Generations>,
    /// Configured definitions that are not in the directory yet.
    pub(super) defined: Mutex<BTreeMap<String, Arc<LogDefinition>>>,
    /// Appenders, keyed by log name and by whether they use the outbox.
    appenders: Mutex<BTreeMap<(String, bool), Arc<Appender>>>,
    bindings: RwLock<Trie<usize, Arc<Appender>>>,

    /// Size of the largest record that every node accepts.
    pub(super) common_record_bytes_max: Arc<AtomicUsize>,
    /// Latest commit of unawaited records. It may not be synced yet.
    pub(super) unsynced: Mutex<CommitId>,
    /// Cloned by each piece of work that shutdown must wait for.
    pub(super) unfinished: Arc<()>,
    /// Set when the node is about to stop, so that no work is deferred.
    pub(super) is_flushing: AtomicBool,
    is_stopped: Arc<WatchedValue<bool>>,
}

/// Omits all fields, because every delivery holds a reference to the logs.
impl std::fmt::Debug for Logs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Logs")
    }
}

/// An event for the driver to process.
#[derive(Debug)]
pub(super) enum Input {
    Frame(Box<LogFrame>),
    /// An append or an entry update.
    Request(Box<LogQuery>, oneshot::Sender<QueryAnswer>),
    Amend(Amendment),
    /// A log's batches up to this index have been written to its files.
    Moved(LogId, u64),
    /// A log must be created, but no directory exists yet.
    Found,
    Promote,
    /// Clears a log's replica, and replies once that is durable.
    Reset(LogId, oneshot::Sender<()>),
    /// Writes all state immediately.
    Flush(oneshot::Sender<()>),
}

/// The durable directory and the logs it lists.
#[derive(Debug, Default)]
pub(super) struct LogRegistry {
    pub(super) directory: Directory,
    pub(super) logs: BTreeMap<LogId, Arc<SharedLog>>,
    /// True if every reachable node has this directory.
    pub(super) is_spread: bool,
}

/// A task that is aborted when this handle is dropped.
#[derive(Debug)]
pub(super) struct OwnedTask(pub(super) JoinHandle<()>);

impl Drop for OwnedTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl LogRegistry {
    pub(super) fn named(&self, name: &str) -> Option<Arc<SharedLog>> {
        self.logs.get(&self.directory.named(name)?.id).cloned()
    }
}

impl Logs {
    pub(super) fn new(host: &Arc<LogHost>) -> Self {
        Self {
            host: Arc::downgrade(host),
            clock: host.services.clock.clone(),
            budget: Arc::clone(&host.services.budget),
            restored: Mutex::default(),
            inputs: Mutex::default(),
            has_inputs: Notify::new(),
            has_records_to_move: Notify::new(),
            catalog: WatchedValue::default(),
            reach: WatchedValue::default(),
            generations: Mutex::default(),
            defined: Mutex::default(),
            appenders: Mutex::default(),
            bindings: RwLock::new(Trie::new()),

            unsynced: Mutex::new(CommitId::NOW),
            common_record_bytes_max: Arc::new(RECORD_BYTES_MAX.into()),
            unfinished: Arc::default(),
            is_flushing: AtomicBool::new(false),
            is_stopped: Arc::default(),
        }
    }

    /// Stops all tasks.
    pub(super) fn end(&self) {
        self.is_stopped.set(true);
        self.restored.lock().take();
        self.inputs.lock().clear();
        self.all().iter().for_each(|log| log.close());
        let appenders = std::mem::take(&mut *self.appenders.lock());
        appenders.values().for_each(|appender| appender.close());
    }

    pub(super) fn is_stopped(&self) -> bool {
        *self.is_stopped.borrow()
    }

    pub(super) fn host(&self) -> Option<Handle<LogHost>> {
        self.host.upgrade().map(|host| host.handle())
    }

    /// Runs a task until the node stops.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        self.spawn_boxed(Box::pin(task))
    }

    fn spawn_boxed(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) -> JoinHandle<()> {
        let runtime = self
            .host()
            .and_then(|host| host.services.runtime().cloned())
            .unwrap_or_else(tokio::runtime::Handle::current);
        let is_stopped = Arc::clone(&self.is_stopped);
        crate::system::spawn_on(&runtime, async move {
            tokio::select! {
                biased;
                () = is_stopped.wait_for(|is_stopped| *is_stopped) => {}
                () = task => {}
            }
        })
    }

    pub(super) fn send_input(&self, input: Input) {
        let mut inputs = self.inputs.lock();
        if !self.is_stopped() {
            inputs.push(input);
            self.has_inputs.notify_one();
        }
    }

    pub(super) fn all(&self) -> Vec<Arc<SharedLog>> {
        self.catalog.borrow().logs.values().cloned().collect()
    }

    /// Returns true if the log exists or is about to be created.
    pub(super) fn knows(&self, name: &str) -> bool {
        let is_defined = self.defined.lock().contains_key(name);
        is_defined || self.catalog.borrow().directory.named(name).is_some()
    }

    /// Looks up a log, waiting briefly if it is about to be created.
    pub(super) async fn find(&self, name: &str) -> Result<Arc<SharedLog>, LogError> {
        if !self.knows(name) {
            return Err(LogError::Unknown(name.to_owned()));
        }
        self.until(4, |catalog| catalog.directory.named(name).is_some()).await?;
        self.catalog.borrow().named(name).ok_or(LogError::Blocked)
    }

    /// Waits up to `seconds` for `condition` to return true.
    pub(super) async fn until(
        &self,
        seconds: u32,
        condition: impl FnMut(&LogRegistry) -> bool,
    ) -> Result<(), LogError> {
        timeout(BEAT * seconds, self.catalog.wait_for(condition)).await.map_err(|_| LogError::Blocked)
    }

    /// Returns the maximum record size in bytes. The same limit applies to a request.
    pub(super) fn record_bytes_max(&self) -> usize {
        let store_limit = self.host().and_then(|host| Some(host.services.storage()?.store().draft_bytes_max() / 2));
        store_limit.unwrap_or(RECORD_BYTES_MAX).min(RECORD_BYTES_MAX)
    }

    pub(super) fn appender(&self, name: &str, has_outbox: bool) -> Arc<Appender> {
        let bytes_max = Arc::clone(&self.common_record_bytes_max);
        Arc::clone(
            self.appenders
                .lock()
                .entry((name.to_owned(), has_outbox))
                .or_insert_with(|| Appender::new(name, has_outbox, bytes_max)),
        )
    }

    /// Returns the appenders of the logs that are bound to a topic.
    pub(super) fn bound_to(&self, topic: &str) -> Vec<Arc<Appender>> {
        let mut appenders: Vec<Arc<Appender>> = Vec::new();
        self.bindings.read().matching(topic, |node| {
            for (_, appender) in node.direct() {
                if !appenders.iter().any(|known| Arc::ptr_eq(known, appender)) {
                    appenders.push(Arc::clone(appender));
                }
            }
        });
        appenders
    }

    /// Rebuilds the bindings from the directory and the configuration.
    pub(super) fn bind(&self) {
        let mut bindings = self.bindings.write();
        let mut definitions = self.defined.lock().clone();
        for log in self.all() {
            definitions.entry(log.name()).or_insert_with(|| log.definition());
        }
        *bindings = Trie::new();
        self.appenders
            .lock()
            .retain(|(name, _), appender| definitions.contains_key(name) || Arc::strong_count(appender) > 1);
        for (key, (name, definition)) in definitions.iter().enumerate() {
            for filter in &definition.bind {
                // The definition's filters have already been validated.
                let _ = bindings.insert(
                    filter,
                    None,
                    key,
                    self.appender(name, definition.when_blocked == WhenBlocked::Queue),
                );
            }
        }
        let is_bound = definitions.values().any(|definition| !definition.bind.is_empty());

        self.host().iter().for_each(|host| host.has_bound_logs.store(is_bound, Ordering::Release));
    }
}

/// Resolving start positions and locating records across a log's replicas.
impl Logs {
    /// Converts a start that is relative to the current time into an absolute time.
    pub(super) fn fix(&self, start: Start) -> Start {
        match start {
            Start::Latest => Start::Time(self.clock.wall_time().unix_ms()),
            Start::Ago(age) => Start::Time(self.clock.wall_time().unix_ms().saturating_sub(millis(age))),
            other => other,
        }
    }

    /// Converts a position to Unix milliseconds. Returns `None` if it isn't a time or an age.
    pub(super) fn time_of(&self, position: Start) -> Option<u64> {
        match self.fix(position) {
            Start::Time(unix_ms) if position != Start::Latest => Some(unix_ms),
            _ => None,
        }
    }

    /// Returns the offset after the last record older than `unix_ms`. Earlier offsets may still hold newer records,
    /// because record timestamps are not sorted.
    pub(super) async fn resolve_end(self: &Arc<Self>, log: &SharedLog, unix_ms: u64) -> Result<u64, LogError> {
        let Status { first: mut found, end, .. } = self.status(log).await?;
        for incarnation in self.sources(log) {
            let query = LogQuery { log: log.id, seek_end: Some(unix_ms), ..LogQuery::default() };
            let Some(answer) = self.ask(incarnation, query).await else { continue };
            found = found.max(answer.found.unwrap_or(found));
            if answer.status.is_some_and(|status| status.is_member && status.next_missing(found) >= end) {
                return Ok(found);
            }
        }
        // An unreachable node may have records at later offsets that are older than this time.
        Ok(if self.reach.borrow().all_reachable { found } else { end })
    }

    /// Resolves a start position to an offset.
    pub(super) async fn resolve(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let unix_ms = match (start, self.fix(start)) {
            (Start::Offset(offset), _) => return Ok(offset),
            (Start::Last, _) => return Err(LogError::NoOffset),
            (Start::Latest, _) => return Ok(self.status(log).await?.end),
            (_, Start::Time(unix_ms)) => unix_ms,
            _ => match self.status_if_isolated(log) {
                Some(own) => return Ok(own.first),
                None => return Ok(self.status(log).await?.first),
            },
        };
        let Status { first, end: mut found, .. } = self.status(log).await?;
        for incarnation in self.sources(log) {
            let Some(answer) =
                self.ask(incarnation, LogQuery { log: log.id, seek: Some(unix_ms), ..LogQuery::default() }).await
            else {
                continue;
            };
            found = found.min(answer.found.unwrap_or(found));
            if answer.status.is_some_and(|status| status.is_member && status.next_missing(0) >= found) {
                return Ok(found.max(first));
            }
        }
        // An unreachable node may have matching records at earlier offsets.
        let all_reachable = self.reach.borrow().all_reachable;
        Ok(if all_reachable { found.max(first) } else { self.status(log).await?.before_hole(found) })
    }

    /// Resolves a start position to an offset, failing if it is past the end of the log.
    pub(super) async fn resolve_within(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let offset = self.resolve(log, start).await?;
        let end = self.status(log).await?.end;
        if offset <= end { Ok(offset) } else { Err(LogError::BeyondEnd(end)) }
    }

    /// Fetches records starting at `offset` from any node that has them. Returns `None` if the log hasn't reached that
    /// offset.
    pub(super) async fn fetch(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<Option<RecordPage>, LogError> {
        if log.state.lock().is_deleted {
            return Err(LogError::Unknown(log.name()));
        }
        match self.search(log, offset).await {
            RecordSearchResult::Page(page) => Ok(Some(page)),
            RecordSearchResult::NotYet => Ok(None),
            RecordSearchResult::Skipped { next, missing } => Err(LogError::Skipped { wanted: offset, next, missing }),
            RecordSearchResult::Blocked => Err(LogError::Blocked),
        }
    }

    /// Asks each node in turn for the record at `offset`.
    pub(super) async fn search(self: &Arc<Self>, log: &SharedLog, offset: u64) -> RecordSearchResult {
        let all_reachable = self.reach.borrow().all_reachable;
        let mut search = RecordSearch::new(offset);
        for incarnation in self.sources(log) {
            let query = LogQuery { log: log.id, read: Some(offset), waits: true, ..LogQuery::default() };
            if let Some(found) = search.handle_answer(self.ask(incarnation, query).await) {
                return found;
            }
        }
        search.end(all_reachable, || {
            self.host().and_then(|host| Some(host.services.cluster()?.peers())).unwrap_or_default()
        })
    }

    /// Fetches records starting at an offset before the end of the log. Waits a limited time for a replica that has
    /// them.
    pub(super) async fn fetch_existing(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<RecordPage, LogError> {
        let until_ms = self.clock.now_ms() + BLOCKED_MS;
        loop {
            match self.fetch(log, offset).await {
                Ok(None) | Err(LogError::Blocked) if self.clock.now_ms() < until_ms => sleep(TICK).await,
                fetched => return fetched?.ok_or(LogError::Blocked),
            }
        }
    }
}

/// Looking up each topic's last record.
impl Logs {
    /// Returns the locations of the last records of up to `topics_max` topics, in topic order. Also returns the offset
    /// from which newer records may exist.
    pub(super) async fn last_record_locations(
        self: &Arc<Self>,
        log: &SharedLog,
        wanted: TopicSelection<'_>,
        topics_max: usize,
    ) -> Result<(Vec<RecordPlace>, u64), LogError> {
        let LastIndexes { all, filtered } = &mut *log.last.lock().await;
        match (all.update(self, log, None).await, wanted.filter) {
            // The topics that match a single filter may still fit.
            (Err(LogError::TooManyTopics), Some(filter)) => {
                filtered.take_if(|(known, _)| **known != *filter);
                let (_, filtered_index) = filtered.get_or_insert_with(|| (filter.into(), ChargedIndex::default()));
                filtered_index.update(self, log, Some(filter)).await?;
                Ok(filtered_index.index.select(wanted, topics_max))
            }
            (updated, _) => updated.map(|()| all.index.select(wanted, topics_max)),
        }
    }

    /// Consumes the first of the ascending `offsets` and any others in the same block. Returns their records, unless
    /// retention has just removed them.
    pub(super) async fn fetch_next_offsets(
        self: &Arc<Self>,
        log: &SharedLog,
        offsets: &mut &[u64],
    ) -> Result<Vec<Record>, LogError> {
        let Some(first) = offsets.first() else { return Ok(Vec::new()) };
        let (end, page) = match self.fetch_existing(log, *first).await {
            Ok(page) => (page.end(), Some(page)),
            Err(LogError::Skipped { next, .. }) => (next.max(first + 1), None),
            Err(error) => return Err(error),
        };
        let (taken, left) = offsets.split_at(offsets.partition_point(|offset| *offset < end));
        *offsets = left;
        let rows =
            page.into_iter().flat_map(RecordPage::rows).filter(|(offset, ..)| taken.binary_search(offset).is_ok());
        Ok(rows.filter_map(Record::decode).collect())
    }
}

/// Directory changes and node shutdown.
impl Logs {
    /// Waits for the amendment to be decided, then briefly for the other nodes to learn of it.
    pub(super) async fn amend(&self, amendment: Amendment) -> Result<(), LogError> {
        self.send_input(Input::Amend(amendment.clone()));
        self.until(DECISION_S, |catalog| !catalog.directory.lacks(&amendment)).await?;
        self.until(2, |catalog| catalog.is_spread).await.or(Ok(()))
    }

    pub(super) async fn flush(&self) {
        if !self.catalog.borrow().directory.voters.is_empty() {
            let (done, flushed) = oneshot::channel();
            self.send_input(Input::Flush(done));
            // The store logs disk failures.
            let _ = timeout(BEAT * DECISION_S, flushed).await;
        }
    }

    pub(super) fn check_capacity(&self, new: &LogLayout) -> Result<(), LogError> {
        let has_capacity = self.catalog.borrow().directory.has_capacity_for(new, self.record_bytes_max());
        if has_capacity { Ok(()) } else { Err(LogError::TooMany("logs")) }
    }

    pub(super) async fn retry_definition(self: Arc<Self>, name: String) {
        while self.apply_log_definition(&name).await == Some(false) {
            sleep(BEAT).await;
        }
    }

    /// Returns true once the log's latest definition has been applied or has permanently failed.
    async fn apply_log_definition(&self, name: &str) -> Option<bool> {
        let host = self.host()?;
        let wanted = self.defined.lock().get(name).cloned()?;
        let done = match host.create_log(name, LogDefinition::clone(&wanted)).await {
            Err(LogError::Exists(_)) => host
                .log(name)
                .ok()?
                .redefine(&wanted)
                .await
                .inspect(|()| tracing::info!(log = ?name, "updated log definition")),
            created => created.map(drop),
        };
        match done {
            Err(LogError::Blocked) => return Some(false),
            Err(error) => tracing::error!(log = ?name, %error, "failed to apply log definition"),
            Ok(()) => {}
        }
        let is_latest = self.defined.lock().extract_if(.., |_, latest| Arc::ptr_eq(latest, &wanted)).count() > 0;
        self.bind();
        Some(is_latest)
    }

    /// Returns true if one of the remaining replicas has all of this node's records.
    pub(super) async fn is_copied(self: &Arc<Self>, log: &SharedLog, stays: impl Fn(u64) -> bool) -> bool {
        let (own, chain) = {
            let state = log.state.lock();
            (state.status(), state.layout.chain.clone())
        };
        for incarnation in chain.into_iter().filter(|incarnation| stays(*incarnation)) {
            if self.status_at(log, incarnation).await.is_some_and(|other| own.is_covered_by(&other)) {
                return true;
            }
        }
        !own.is_member && own.held.is_empty()
    }
}

/// Sending queries to local or remote replicas, and answering them.
impl Logs {
    /// Processes the generations in a frame. Returns `None` if they show that the local disk is a stale image.
    pub(crate) fn receive(&self, frame: LogFrame) -> Option<LogFrame> {
        let (own, start) = self.reach.borrow().identity();
        if frame.to == own && !self.generations.lock().handle(frame.from, frame.generation, frame.known) {
            let outdated = LogFrame { to: own, start, is_outdated: true, ..LogFrame::default() };
            self.send_input(Input::Frame(outdated.into()));
            return None;
        }
        Some(frame)
    }

    pub(crate) async fn reply_to(self: Arc<Self>, LogFrame { from, to, query, .. }: LogFrame) -> Option<Vec<u8>> {
        let mut query = query?;
        // Outside of an outage, a request that looks old only indicates clock skew.
        if self.is_after_outage() {
            appending::timestamp_if_delayed(&mut query, self.clock.wall_time());
        }
        // The sender may have discovered this node slightly before this node discovers the sender.
        let is_known = self.reach.wait_for(|reach| reach.own == to && reach.nodes.contains_key(&from));
        timeout(BEAT, is_known).await.ok()?;
        let answer = Some(self.answer(query).await);
        Some(self.with_generations(LogFrame { to: from, answer, ..LogFrame::default() }).encode_to_vec())
    }

    /// Returns true shortly after this process was paused or another node rejoined.
    fn is_after_outage(&self) -> bool {
        self.cluster().is_some_and(|cluster| cluster.membership().is_healing(self.clock.now_ms()))
    }

    /// Sends a frame if its recipient is reachable. The state machine retransmits anything that is lost.
    pub(super) fn send(&self, frame: LogFrame) {
        let node = self.reach.borrow().nodes.get(&frame.to).copied();
        if let Some(node) = node {
            self.send_to(node, frame);
        }
    }

    pub(super) fn send_to(&self, to: NodeId, frame: LogFrame) {
        if let Some(cluster) = self.cluster() {
            cluster.try_send(to, &EncodedRequest::new(&self.with_generations(frame)));
        }
    }

    fn cluster(&self) -> Option<Cluster> {
        self.host()?.services.cluster().cloned()
    }

    /// Stamps a frame with the sender and with the generations it knows for both disks.
    fn with_generations(&self, mut frame: LogFrame) -> LogFrame {
        let from = self.reach.borrow().own;
        let generations = self.generations.lock();
        frame.generation = generations.own_generation_for(frame.to);
        frame.known = generations.of(frame.to);
        if let Some(packet) = frame.packet.as_mut().filter(|_| !generations.is_vouched_by(frame.to)) {
            // The reply shows whether this disk is up to date. Everything omitted here is retransmitted.
            *packet = LogPacket { rank: packet.rank, asks: true, ..LogPacket::default() };
        }
        LogFrame { from, ..frame }
    }

    /// Queries one node. Returns `None` if it doesn't respond or can't answer right now.
    pub(super) async fn ask(self: &Arc<Self>, to: IncarnationId, query: LogQuery) -> Option<QueryAnswer> {
        let reach = &self.reach;
        let own = reach.borrow().own;
        if to == own {
            return Some(self.answer(query).await).filter(|answer| answer.fault != fault::NOT_NOW);
        }
        let node = reach.borrow().nodes.get(&to).copied()?;
        let cluster = self.cluster()?;
        let frame = self.with_generations(LogFrame { to, query: Some(query), ..LogFrame::default() });
        let call = timeout(ANSWER_TIMEOUT, cluster.call_bytes(node, CALL, frame.encode_to_vec()));
        // A node still responds to heartbeats if its disk is stuck or it has started a new incarnation.
        let was_in_view = reach.borrow().view.get(to).is_some();
        let is_gone = |reach: &ReachableNodes| {
            reach.own != own || !reach.nodes.contains_key(&to) || reach.view.get(to).is_some() != was_in_view
        };
        let body = tokio::select! {
            biased;
            body = call => body.ok()?.ok()?,
            () = reach.wait_for(is_gone) => return None,
        };
        self.receive(LogFrame::decode(body).ok()?)?.answer.filter(|answer| answer.fault != fault::NOT_NOW)
    }

    /// Retries a query until the log's head responds.
    pub(super) async fn ask_head(self: &Arc<Self>, log: &SharedLog, query: &LogQuery) -> Result<QueryAnswer, LogError> {
        let asking = async {
            loop {
                let head = log.state.lock().layout.head();
                let must_wait = query.append.is_some() && log.state.lock().must_reconcile;
                if !must_wait && let Some(answer) = self.ask(head, LogQuery { log: log.id, ..query.clone() }).await {
                    return answer;
                }
                sleep(RETRY).await;
            }
        };
        tokio::select! {
            biased;
            error = self.until_blocked(log) => Err(error),
            answer = timeout(TIMEOUT, asking) => answer.map_err(|_| LogError::Blocked),
        }
    }

    /// Updates an entry. Returns false if its current value is not the expected one.
    pub(super) async fn put(
        self: &Arc<Self>,
        log: &SharedLog,
        entry: MetadataEntry,
        expected: Option<Bytes>,
    ) -> Result<bool, LogError> {
        match self
            .ask_head(log, &LogQuery { put: Some(PutRequest { entry, expected }), ..LogQuery::default() })
            .await?
            .fault
        {
            fault::TOO_MANY => Err(LogError::TooMany("groups")),
            fault => Ok(fault == 0),
        }
    }

    /// Creates the group with this key if it doesn't exist.
    pub(super) async fn create_group(
        self: &Arc<Self>,
        log: &SharedLog,
        group: &str,
        first: &GroupProgress,
    ) -> Result<(), LogError> {
        self.put(log, MetadataEntry::of(format!("{GROUP}{group}"), first), Some(Bytes::new())).await.map(drop)
    }

    /// Creates a group that started during an outage, including the progress it has made on this node since `first`.
    pub(super) async fn create_provisional_group(
        self: &Arc<Self>,
        log: &SharedLog,
        group: &str,
        first: &GroupProgress,
    ) -> Result<(), LogError> {
        let so_far = log.state.lock().provisional.progress_in_log(group);
        self.create_group(log, group, so_far.as_ref().unwrap_or(first)).await
    }

    /// Returns the head's status, falling back to the next replica that responds.
    pub(super) async fn status(self: &Arc<Self>, log: &SharedLog) -> Result<Status, LogError> {
        let chain = log.state.lock().layout.chain.clone();
        for incarnation in chain {
            let answer = self.ask(incarnation, LogQuery { log: log.id, waits: true, ..LogQuery::default() }).await;
            if let Some(status) = answer.and_then(|answer| answer.status).filter(|status| status.is_member) {
                return Ok(status);
            }
        }
        Err(LogError::Blocked)
    }

    /// Returns the local status if this is a former replica that can't reach any current one. Its end offset may be
    /// weeks old.
    pub(super) fn status_if_isolated(&self, log: &SharedLog) -> Option<Status> {
        let state = log.state.lock();
        state.is_isolated_former_replica(self.clock.now_ms()).then(|| state.status())
    }

    /// Returns the log's status on the given node.
    pub(super) async fn status_at(self: &Arc<Self>, log: &SharedLog, incarnation: IncarnationId) -> Option<Status> {
        self.ask(incarnation, LogQuery { log: log.id, ..LogQuery::default() }).await?.status
    }

    /// Returns the nodes that may have records, replicas first. Ties go to this node.
    pub(super) fn sources(&self, log: &SharedLog) -> Vec<IncarnationId> {
        log.state.lock().sources(&self.reach.borrow())
    }

    /// Syncs unawaited records before a reader sees their offsets, because after a power loss those offsets would be
    /// reassigned. Returns false if the disk has failed.
    pub(super) async fn sync(&self) -> bool {
        let host = self.host();
        let unsynced = *self.unsynced.lock();
        match host.filter(|host| host.services.storage().is_some_and(|storage| !storage.store().is_synced(unsynced))) {
            Some(host) => host.services.sync().await.is_ok(),
            None => true,
        }
    }

    async fn until_blocked(&self, log: &SharedLog) -> LogError {
        loop {
            match &*log.state.lock() {
                state if state.is_deleted => return LogError::Unknown(state.layout.name.clone()),
                state if self.is_stopped() || state.is_blocked(self.clock.now_ms()) => return LogError::Blocked,
                _ => {}
            }
            sleep(TICK).await;
        }
    }

    async fn answer(self: &Arc<Self>, mut query: LogQuery) -> QueryAnswer {
        let log = self.catalog.borrow().logs.get(&query.log).cloned();
        // Don't propagate records that may belong to the losing side of a fork.
        let log = log.filter(|log| !log.state.lock().must_reconcile);
        let (asker, answer) = oneshot::channel();
        match (log, query.pull.take()) {
            (None, _) => drop(asker),
            (Some(log), Some(pull)) => dispatcher::pass_on(self, &log, pull, asker),
            _ if query.append.is_some() || query.put.is_some() => self.send_input(Input::Request(query.into(), asker)),
            (Some(log), None) => {
                let answer = look_up(&log, &query, self.clock.now_ms())
                    .await
                    .unwrap_or_else(|_| QueryAnswer::failed(fault::NOT_NOW));
                if answer.page.is_some() || answer.found.is_some() || query.waits {
                    // A failed disk can't reassign the offsets.
                    let _ = self.sync().await;
                }
                return answer;
            }
        }
        timeout(TIMEOUT, answer).await.ok().and_then(Result::ok).unwrap_or_else(|| QueryAnswer::failed(fault::NOT_NOW))
    }
}

/// Reading a log from any node.
impl Logs {
    /// Returns the log, and the reader's starting offset and time. [`Start::Last`] has no offset. Waits while the log
    /// is unreachable.
    pub(crate) async fn open(
        self: &Arc<Self>,
        name: &str,
        mut bookmark: Bookmark,
        opening: &ReaderStartup,
    ) -> Result<(Arc<SharedLog>, Option<u64>, u64), LogError> {
        let fixed = self.fix(bookmark.start);
        loop {
            let attempt = async {
                let log = self.find(name).await?;
                let is_another_log = bookmark.log.is_some_and(|id| id != log.id);
                let Bookmark { start, anchor, .. } =
                    if is_another_log { Bookmark::at(Start::Earliest) } else { bookmark };
                if start == Start::Last {
                    opening.first.get_or_init(|| Bookmark { log: Some(log.id), start, anchor });
                    return Ok((log, None, 0));
                }
                let offset = self.resolve(&log, start).await?;
                let (first, since_unix_ms) = match (start, fixed) {
                    (Start::Time(_) | Start::Ago(_), Start::Time(unix_ms)) => (fixed, unix_ms),
                    _ => (Start::Offset(offset), 0),
                };
                opening.first.get_or_init(|| Bookmark { log: Some(log.id), start: first, anchor });
                Ok((log, Some(offset), since_unix_ms))
            };
            match attempt.await {
                Err(LogError::Blocked) => bookmark.start = fixed,
                Err(LogError::Unknown(_)) if opening.awaits_log => bookmark.start = fixed,
                opened => return opened,
            }
            opening.tried.confirm(Ok(()));
            sleep(TICK).await;
        }
    }
}

/// Answers a query with records if there are any, and with the status otherwise.
async fn look_up(log: &Arc<SharedLog>, query: &LogQuery, now_ms: u64) -> std::io::Result<QueryAnswer> {
    if query.waits {
        let index = log.state.lock().last.index;
        let is_ready = log.until(|state| state.can_answer(now_ms, query.read, index));
        // The returned status shows whether the log became ready.
        let _ = timeout(BEAT, is_ready).await;
    }
    if let Some(offset) = query.read.filter(|offset| *offset >= log.state.lock().first)
        && let Some(page) = log.read(offset).await?
    {
        return Ok(QueryAnswer { page: Some(page), ..QueryAnswer::default() });
    }
    let mut answer = QueryAnswer { status: Some(log.state.lock().status()), ..QueryAnswer::default() };
    if let Some(unix_ms) = query.seek {
        answer.found = log.seek(unix_ms).await?;
    } else if let Some(unix_ms) = query.seek_end {
        answer.found = log.seek_end(unix_ms).await?;
    }
    Ok(answer)
}
