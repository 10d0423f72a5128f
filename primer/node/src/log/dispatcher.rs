//! A consumer group's task, which reads the log, responds to consumers and commits progress. [`GroupDispatcher`] makes
//! the decisions.

use std::{
    collections::BTreeMap,
    hash::BuildHasher,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_core::{
    address::LOG,
    message::{self, MessageParts},
    properties::{MessageProperty, put},
    queue::name::LOG_DEAD_LETTER_PREFIX,
};
use primer_mesh::log::{
    consumer_group::{GroupDispatcher, ProgressSave, RecordSource, split_key},
    dispatcher::DeadRecordReason,
    encoded::EncodedRecord,
    query::{LogDispatch, Pull, QueryAnswer, RecordPage, fault},
    wire::{GroupProgress, PutRequest},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use super::{
    definition::LogDefinition,
    error::LogError,
    limits::{PULLS_MAX, TICK},
    logs::Logs,
    provisional,
    record::Record,
    shared_log::{DispatcherInbox, SharedLog},
};
use crate::{
    budget::MessageCharge,
    queue::{ConsumeOptions, DeadLetter, Pusher, record::REASONS},
    system::{HashState, hash_state, random},
};

/// The offset, timestamp and bytes of each fetched record.
type FetchResult = Result<Vec<EncodedRecord>, LogError>;
type FetchFuture = Pin<Box<dyn Future<Output = FetchResult> + Send>>;
type AnswerSender = oneshot::Sender<QueryAnswer>;

struct GroupTask {
    logs: Arc<Logs>,
    log: Arc<SharedLog>,
    machine: GroupDispatcher<AnswerSender>,
    /// The definition whose ordering settings were last applied to `machine`.
    definition: Option<Arc<LogDefinition>>,
    keys: HashState,
    charge: MessageCharge,
    /// Held while there are uncommitted acknowledgments.
    unfinished: Option<Arc<()>>,
}

/// Forwards a request to its group's task, starting the task if necessary.
pub(super) fn pass_on(logs: &Arc<Logs>, log: &Arc<SharedLog>, pull: Pull, asker: AnswerSender) {
    let dispatchers = &mut *log.dispatchers.lock();
    let inbox = match &pull.provisional {
        Some(if_new) => provisional_inbox(logs, log, &mut dispatchers.provisional, &pull.group, if_new),
        None => inbox_at_head(logs, log, &mut dispatchers.at_head, &pull.group),
    };
    match inbox {
        // If the inbox is full, the consumer retries.
        Ok(inbox) => drop(inbox.try_send((pull, asker))),
        Err(fault) => drop(asker.send(QueryAnswer::failed(fault))),
    }
}

fn inbox_at_head<'d>(
    logs: &Arc<Logs>,
    log: &Arc<SharedLog>,
    inboxes: &'d mut BTreeMap<String, DispatcherInbox>,
    group: &str,
) -> Result<&'d DispatcherInbox, u32> {
    let entry = log.state.lock().group_entry(group)?;
    inboxes.retain(|_, inbox| !inbox.is_closed());
    Ok(inboxes.entry(group.to_owned()).or_insert_with(|| {
        let machine = GroupDispatcher::at_head(&log.state.lock(), group, entry, random());
        GroupTask::start(logs, log, machine)
    }))
}

fn provisional_inbox<'d>(
    logs: &Arc<Logs>,
    log: &Arc<SharedLog>,
    inboxes: &'d mut BTreeMap<String, DispatcherInbox>,
    group: &str,
    if_new: &GroupProgress,
) -> Result<&'d DispatcherInbox, u32> {
    let now_ms = logs.clock.now_ms();
    let is_running = inboxes.get(group).is_some_and(|inbox| !inbox.is_closed());
    if !is_running || !log.state.lock().continues_provisional(now_ms, group) {
        // A consumer sends an empty progress if the log already has its group.
        let is_new = *if_new != GroupProgress::default() && !log.state.lock().provisional.has_group(group);
        let machine = GroupDispatcher::provisional(now_ms, &mut log.state.lock(), group, if_new, random);
        inboxes.insert(group.to_owned(), GroupTask::start(logs, log, machine.ok_or(fault::NOT_NOW)?));
        if is_new {
            logs.spawn(create_after_outage(Arc::clone(logs), Arc::clone(log), group.to_owned(), if_new.clone()));
        }
    }
    inboxes.get(group).ok_or(fault::NOT_NOW)
}

/// Once the log is available again, creates a group that started during an outage. Its consumers may be gone by then.
async fn create_after_outage(logs: Arc<Logs>, log: Arc<SharedLog>, group: String, first: GroupProgress) {
    let name = log.name();
    while log.has_name(&name) {
        sleep(TICK).await;
        if log.state.lock().is_provisional(logs.clock.now_ms()) {
            continue;
        }
        match logs.create_provisional_group(&log, &group, &first).await {
            Ok(()) => return,
            Err(LogError::Blocked) => {}
            Err(error) => return tracing::warn!(log = ?name, ?group, %error, "failed to save new consumer group"),
        }
    }
}

impl GroupTask {
    fn start(logs: &Arc<Logs>, log: &Arc<SharedLog>, machine: GroupDispatcher<AnswerSender>) -> DispatcherInbox {
        let task = Self {
            logs: Arc::clone(logs),
            log: Arc::clone(log),
            machine,
            definition: None,
            keys: hash_state(),
            charge: MessageCharge::default(),
            unfinished: None,
        };
        let (inbox, pulls) = mpsc::channel(PULLS_MAX);
        logs.spawn(task.run(pulls));
        inbox
    }

    async fn run(mut self, mut pulls: mpsc::Receiver<(Pull, AnswerSender)>) {
        self.serve(&mut pulls).await;
        // The next dispatcher only starts once `pulls` is dropped.
        self.machine.end(&mut self.log.state.lock());
    }

    async fn serve(&mut self, pulls: &mut mpsc::Receiver<(Pull, AnswerSender)>) {
        let mut fetching = None::<FetchFuture>;
        let mut arrived = Vec::new();
        pulls.recv_many(&mut arrived, usize::MAX).await;
        while self.machine.is_responsible(&self.log.state.lock()) {
            arrived.drain(..).for_each(|(pull, asker)| self.handle(pull, asker));
            if !self.dispatch().await || self.machine.is_idle(self.logs.clock.now_ms()) {
                return;
            }
            fetching = fetching.or_else(|| self.fetch());
            tokio::select! {
                biased;
                Some(fetched) = async { Some(fetching.as_mut()?.await) } => {
                    fetching = None;
                    self.offer(fetched);
                    // Pages that are immediately ready must not starve the consumers.
                    let waiting = pulls.len();
                    arrived.extend(std::iter::from_fn(|| pulls.try_recv().ok()).take(waiting));
                }
                _ = pulls.recv_many(&mut arrived, usize::MAX) => {}
                () = sleep(TICK) => {}
            }
        }
    }

    fn fetch(&self) -> Option<FetchFuture> {
        let lacks_memory = self.logs.budget.lacks_memory_for_messages();
        let source = self.machine.wanted(self.logs.clock.now_ms(), &self.log.state.lock(), lacks_memory)?;
        let logs = Arc::clone(&self.logs);
        let log = Arc::clone(&self.log);
        let provisional_group = self.machine.is_provisional().then(|| self.machine.group().to_owned());
        Some(Box::pin(async move {
            let overtakes = |group: &String| log.state.lock().overtake(logs.clock.now_ms(), group);
            let offset = match source {
                RecordSource::Outbox(offset) => Some(offset),
                RecordSource::Log(offset) => match logs.fetch(&log, offset).await {
                    Err(LogError::Blocked) => provisional_group.as_ref().is_some_and(overtakes).then_some(offset),
                    fetched => return fetched.map(|page| page.into_iter().flat_map(RecordPage::rows).collect()),
                },
            };
            let rows = match offset {
                Some(offset) => provisional::read_from(&logs, &log, offset).await,
                None => Vec::new(),
            };
            if rows.is_empty() {
                sleep(TICK).await;
            }
            Ok(rows)
        }))
    }

    fn offer(&mut self, fetched: FetchResult) {
        if let Err(skipped @ LogError::Skipped { next, missing, .. }) = &fetched {
            let group = self.machine.group();
            tracing::warn!(
                log = ?self.log.name(),
                ?group,
                error = %skipped,
                "consumer group fell too far behind; skipping missing records"
            );
            self.machine.skip(*next, *missing);
        }
        let definition = self.apply_current_definition();
        for row in fetched.into_iter().flatten() {
            let past = self.log.state.lock().provisional_history(self.machine.group(), &row);
            self.machine.offer(&row, past, |row| key_of(&self.keys, &definition, row));
        }
    }

    /// Returns the log's current definition, after applying any changes to the records in memory.
    fn apply_current_definition(&mut self) -> Arc<LogDefinition> {
        let definition = self.log.definition();
        if self.definition.as_ref().is_none_or(|applied| !Arc::ptr_eq(applied, &definition)) {
            let is_by_key = definition.group_settings(split_key(self.machine.group()).0).by_key == Some(true);
            self.machine.set_ordering(is_by_key, |row| key_of(&self.keys, &definition, row));
            self.definition = Some(Arc::clone(&definition));
        }
        definition
    }

    fn handle(&mut self, pull: Pull, asker: AnswerSender) {
        let definition = self.log.definition();
        let options = ConsumeOptions {
            is_adaptive: pull.is_adaptive,
            lease: pull.lease_ms.map(Duration::from_millis),
            keeps_leases: true,
            ..ConsumeOptions::prefetch(pull.prefetch)
        };
        let credit = options.credit(definition.lease, definition.group_settings(split_key(self.machine.group()).0));
        if !pull.verdicts.is_empty() {
            self.unfinished.get_or_insert_with(|| Arc::clone(&self.logs.unfinished));
        }
        self.machine.handle_pull(self.logs.clock.now_ms(), pull, credit, definition.max_deliveries, asker);
    }

    /// Dispatches records, commits if due, and responds. Returns false if the commit failed.
    async fn dispatch(&mut self) -> bool {
        let now_ms = self.logs.clock.now_ms();
        self.machine.expire(now_ms);
        self.move_dead_letters(now_ms).await;
        self.apply_current_definition();
        self.machine.retain_waiters(|asker| !asker.is_closed());
        let is_flushing = self.logs.is_flushing.load(Ordering::Relaxed);
        let round = self.machine.dispatch(now_ms, is_flushing);
        self.machine.publish(&mut self.log.state.lock());
        self.charge.keep(&self.logs.budget, self.machine.bytes(), 0);
        if let ProgressSave::Commit(PutRequest { entry, expected }) = &round.save
            && self.logs.put(&self.log, entry.clone(), expected.clone()).await != Ok(true)
        {
            return false;
        }
        if round.save != ProgressSave::Deferred {
            self.unfinished = None;
        }
        for (asker, answer) in self.machine.answer(now_ms, round) {
            // If the requester is gone, its leases expire.
            let _ = asker.send(answer);
        }
        true
    }

    /// Moves the records that the group has given up on to the dead-letter queue.
    async fn move_dead_letters(&mut self, now_ms: u64) {
        if self.machine.dead(now_ms).next().is_none() {
            return;
        }
        let letter = |(dispatch, cause, failed): (&LogDispatch, _, _)| {
            Some((dispatch.offset, self.dead_letter(dispatch, cause, failed)?))
        };
        let (offsets, letters): (Vec<u64>, Vec<_>) = self.machine.dead(now_ms).filter_map(letter).unzip();
        let Some(host) = self.logs.host() else { return };
        let name = format!("{LOG_DEAD_LETTER_PREFIX}{}", self.log.name());
        let Ok(shared_queue) = host.queues.registry.get_or_create(&host.queues, &name) else { return };
        let queue = Pusher { queues: &host.queues, shared_queue: &shared_queue };
        for (offset, is_accepted) in offsets.into_iter().zip(queue.push_dead_letters(letters).await) {
            self.machine.handle_dead_letter_result(now_ms, offset, is_accepted);
        }
    }

    /// Returns a dead letter's message, its origin, and a description of the reason.
    fn dead_letter(
        &self,
        dispatch: &LogDispatch,
        cause: &DeadRecordReason,
        deliveries: u32,
    ) -> Option<(message::Message, DeadLetter, Option<String>)> {
        let record = Record::decode((dispatch.offset, dispatch.unix_ms, dispatch.record.clone()))?;
        let mut properties = Vec::new();
        if !record.is_provisional() {
            // A number is never too long for a property.
            let _ = put(&mut properties, MessageProperty::User("primer-offset", &dispatch.offset.to_string()));
        }
        properties.extend_from_slice(record.message().properties());
        let (reason, why) = match cause {
            DeadRecordReason::Rejected(why) => (REASONS[0], why.clone()),
            DeadRecordReason::Deliveries => (REASONS[1], None),
            DeadRecordReason::Declined => (
                REASONS[0],
                Some(
                    "no consumer in the group is authorized to read the topic (hint: add a topic filter to the group)"
                        .to_owned(),
                ),
            ),
        };
        let letter = DeadLetter {
            queue: format!("{LOG}{}", self.log.name()).into(),
            group: split_key(self.machine.group()).0.into(),
            reason,
            deliveries,
            died_unix_ms: self.logs.clock.unix_ms(),
        };
        Some((
            message::Message::new(&MessageParts { properties: &properties, ..record.message().parts() }),
            letter,
            why,
        ))
    }
}

/// Returns the hash of a record's ordering key.
fn key_of(keys: &HashState, definition: &LogDefinition, row: &EncodedRecord) -> Option<u64> {
    Some(keys.hash_one(Record::decode(row.clone())?.key_by(&definition.key)?))
}

impl Drop for GroupTask {
    fn drop(&mut self) {
        self.charge.keep(&self.logs.budget, 0, 0);
    }
}
