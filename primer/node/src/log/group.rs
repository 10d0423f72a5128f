//! Consumer groups of a log, as consumers at any node use them.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use futures_core::Stream;
use primer_core::{
    address::Start,
    queue::{GroupOptions, Mode, Order, name},
};
use primer_mesh::log::{
    GROUP,
    limits::WINDOW_RECORDS_MAX,
    wire::{Bytes, Entry, Message, Progress},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    error::LogError,
    limits::{BEAT, RETRY, TICK},
    logs::{Logs, OwnedTask, random},
    record::Record,
    shared_log::SharedLog,
    wire::{Pull, Query, Verdict},
};
use crate::{clock::millis, cluster::Confirmation, definition::DefinitionError};

/// Consumer group of a log: its consumers share one position, which the log keeps.
#[derive(Debug, Clone)]
pub struct LogGroup {
    pub(super) logs: Arc<Logs>,
    pub(super) log: Arc<str>,
    pub(super) name: String,
    pub(super) start: Start,
    pub(super) options: Option<GroupOptions>,
}

/// Stream of the records that a group assigns to one consumer.
#[derive(Debug)]
pub struct LogConsumer {
    deliveries: mpsc::Receiver<LogDelivery>,
    member: Arc<Member>,
    verdicts: Verdicts,
    _task: OwnedTask,
}

/// Record for a consumer. A delivery that is dropped is delivered again.
#[derive(Debug)]
#[must_use = "a delivery that is dropped is delivered again"]
pub struct LogDelivery {
    record: Record,
    attempt: u32,
    skipped: u64,
    verdict: Verdict,
    verdicts: Verdicts,
}

/// Sender of verdicts, each with a hold on the node's stop. A message without a verdict only wakes the task.
#[derive(Debug, Clone)]
struct Verdicts(mpsc::Sender<(Option<Verdict>, Arc<()>)>, Arc<Logs>);

#[derive(Debug)]
struct Member {
    group: LogGroup,
    /// Number of the consumer. An answer that may be lost ends a number, and with it the leases.
    number: AtomicU64,
    is_closed: AtomicBool,
    joined: Arc<Confirmation>,
    error: std::sync::OnceLock<LogError>,
}

impl LogGroup {
    /// Sets the first record, in case the group is new. Default: [`Start::Earliest`].
    #[must_use]
    pub const fn from(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    /// Sets mode and order, in case the group is new. Default: as in the definition of the log.
    #[must_use]
    pub const fn options(mut self, options: GroupOptions) -> Self {
        self.options = Some(options);
        self
    }

    /// Joins the group, which is created if needed. The consumer has at most `prefetch` unsettled deliveries.
    ///
    /// # Errors
    /// Fails if the name of the group is invalid, or if this node knows that the log has too many groups.
    pub fn consume(&self, prefetch: u32) -> Result<LogConsumer, LogError> {
        self.check()?;
        let prefetch = prefetch.clamp(1, WINDOW_RECORDS_MAX as u32);
        let member = Arc::new(Member {
            group: self.clone(),
            number: random().into(),
            is_closed: false.into(),
            joined: Confirmation::of(1),
            error: Default::default(),
        });
        let ((sender, deliveries), (verdicts, settled)) =
            (mpsc::channel(prefetch as usize), mpsc::channel(4 * WINDOW_RECORDS_MAX));
        let verdicts = Verdicts(verdicts, Arc::clone(&self.logs));
        let (own, own_verdicts) = (Arc::clone(&member), verdicts.clone());
        let task = self.logs.spawn(async move {
            let error = match own.join().await {
                Ok(log) => {
                    own.group.logs.spawn(Arc::clone(&own).settle(Arc::clone(&log), settled));
                    own.pull(&log, &sender, &own_verdicts).await
                }
                Err(error) => error,
            };
            tracing::info!("A consumer in the group {:?} of the log {:?} ends: {error}", own.group.name, own.group.log);
            own.error.get_or_init(|| error);
        });
        Ok(LogConsumer { deliveries, member, verdicts, _task: OwnedTask(task) })
    }

    /// Moves the position of the group, which is created if needed. Returns the new offset.
    ///
    /// # Errors
    /// Fails if the log is shorter, is out of reach, or has too many groups.
    pub async fn reset(&self, start: Start) -> Result<u64, LogError> {
        self.check()?;
        let log = self.logs.find(&self.log).await?;
        let old = self.progress(&log).await?.filter(|_| self.options.is_none());
        let mut new = self.first_progress(&log, Start::Offset(self.logs.resolve_within(&log, start).await?)).await?;
        old.into_iter().for_each(|old| (new.is_at_most_once, new.is_by_key) = (old.is_at_most_once, old.is_by_key));
        self.logs.put(&log, Entry::of(self.key(), &new), None).await.map(|_| new.next)
    }

    /// Removes the group. The streams of its consumers end.
    ///
    /// # Errors
    /// Fails if the group does not exist, or if the log is out of reach.
    pub async fn remove(&self) -> Result<(), LogError> {
        let log = self.logs.find(&self.log).await?;
        self.progress(&log).await?.ok_or_else(|| LogError::UnknownGroup(self.name.clone()))?;
        self.logs.put(&log, Entry { key: self.key(), value: Bytes::new() }, None).await.map(drop)
    }

    fn check(&self) -> Result<(), LogError> {
        name::check_group(&self.name).map_err(|why| DefinitionError { field: "group", why: why.to_string() })?;
        let is_full = |log: Arc<SharedLog>| {
            let state = log.state.lock();
            state.is_member
                && state.groups.len() >= primer_mesh::log::limits::GROUPS_MAX
                && !state.groups.contains_key(&self.name)
        };
        let log = self.logs.catalog.borrow().named(&self.log);
        if log.is_some_and(is_full) { Err(LogError::TooMany("groups")) } else { Ok(()) }
    }

    fn key(&self) -> String {
        format!("{GROUP}{}", self.name)
    }

    async fn progress(&self, log: &SharedLog) -> Result<Option<Progress>, LogError> {
        let group = self.logs.status(log).await?.groups.into_iter().find(|group| group.name == self.name);
        Ok(group.and_then(|group| Progress::decode(group.progress).ok()))
    }

    async fn first_progress(&self, log: &SharedLog, start: Start) -> Result<Progress, LogError> {
        let (next, definition) = (self.logs.resolve(log, start).await?, Arc::clone(&log.state.lock().definition));
        let next = next.min(self.logs.status(log).await?.end);
        let is_at_most_once = self.options.map_or(definition.at_most_once, |options| options.mode == Mode::AtMostOnce);
        let is_by_key = self.options.map_or(definition.by_key, |options| options.order == Order::ByKey);
        Ok(Progress { next, is_at_most_once, is_by_key, writer: random(), ..Progress::default() })
    }
}

impl Member {
    /// Creates the group if needed. Waits while the log is out of reach.
    async fn join(&self) -> Result<Arc<SharedLog>, LogError> {
        let (group, logs) = (&self.group, &self.group.logs);
        let (mut start, fixed) = (group.start, logs.fix(group.start));
        loop {
            let attempt = async {
                let log = logs.find(&group.log).await?;
                if group.progress(&log).await?.is_none() {
                    logs.put(
                        &log,
                        Entry::of(group.key(), &group.first_progress(&log, start).await?),
                        Some(Bytes::new()),
                    )
                    .await?;
                }
                Ok(log)
            };
            let joined = attempt.await;
            self.joined.confirm(Ok(()));
            match joined {
                Err(LogError::Blocked | LogError::Unknown(_)) => start = fixed,
                joined => return joined,
            }
            sleep(TICK).await;
        }
    }

    fn query(&self, log: &SharedLog, pull: Pull) -> Query {
        let pull = Pull { group: self.group.name.clone(), consumer: self.number.load(Ordering::Relaxed), ..pull };
        Query { log: log.id, pull: Some(pull), ..Query::default() }
    }

    /// Asks for records until the group or the log is gone.
    async fn pull(&self, log: &SharedLog, deliveries: &mpsc::Sender<LogDelivery>, verdicts: &Verdicts) -> LogError {
        while log.has_name(&self.group.log) {
            let (head, consumer) = (log.state.lock().layout.head(), self.number.load(Ordering::Relaxed));
            let query = self.query(log, Pull { prefetch: deliveries.max_capacity() as u32, ..Pull::default() });
            let Some(answer) = self.group.logs.ask(head, query).await else {
                self.number.store(random(), Ordering::Relaxed);
                sleep(TICK).await;
                continue;
            };
            if answer.fault != 0 {
                return LogError::UnknownGroup(self.group.name.clone());
            }
            for deal in answer.deals {
                // A record that fails again and again comes more and more slowly.
                let delay_ms = Some((u64::from(deal.attempt.saturating_sub(1)).pow(2)).min(500) * millis(RETRY));
                let verdict = Verdict { consumer, offset: deal.offset, delay_ms };
                match Record::decode((deal.offset, deal.unix_ms, deal.record)) {
                    Some(record) => drop(
                        deliveries
                            .send(LogDelivery {
                                record,
                                attempt: deal.attempt,
                                skipped: deal.skipped,
                                verdict,
                                verdicts: verdicts.clone(),
                            })
                            .await,
                    ),
                    None => verdicts.send(Some(Verdict { delay_ms: None, ..verdict })),
                }
            }
        }
        LogError::Unknown(log.name())
    }

    /// Sends verdicts and signs of life until the consumer and all its deliveries are gone.
    async fn settle(self: Arc<Self>, log: Arc<SharedLog>, mut settled: mpsc::Receiver<(Option<Verdict>, Arc<()>)>) {
        let (mut unsent, mut has_left) = (Vec::new(), false);
        while !has_left && self.error.get().is_none() {
            has_left = timeout(BEAT, settled.recv_many(&mut unsent, usize::MAX)).await == Ok(0);
            let (verdicts, is_closed) =
                (unsent.iter().filter_map(|(verdict, _)| *verdict).collect(), self.is_closed.load(Ordering::Relaxed));
            let _a_stop_waits = Arc::clone(&self.group.logs.unfinished);
            if self
                .group
                .logs
                .ask_head(&log, self.query(&log, Pull { verdicts, is_closed, has_left, ..Pull::default() }))
                .await
                .is_ok()
            {
                unsent.clear();
            }
        }
    }
}

impl Verdicts {
    fn send(&self, verdict: Option<Verdict>) {
        let _the_record_comes_again = self.0.try_send((verdict, Arc::clone(&self.1.unfinished)));
    }
}

impl LogConsumer {
    /// Returns the next delivery; `None` when the node stops, or after an [`error`](Self::error).
    pub async fn next(&mut self) -> Option<LogDelivery> {
        self.deliveries.recv().await
    }

    /// Returns the deliveries that have arrived, at least one unless the stream has ended.
    pub async fn next_batch(&mut self) -> Vec<LogDelivery> {
        let mut batch = Vec::new();
        self.deliveries.recv_many(&mut batch, usize::MAX).await;
        batch
    }

    /// Polls for the next delivery, as [`next`](Self::next) returns it.
    pub fn poll_next_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Option<LogDelivery>> {
        self.deliveries.poll_recv(cx)
    }

    /// Returns the reason why the stream has ended: the log or the group is gone, or there are too many groups.
    #[must_use]
    pub fn error(&self) -> Option<&LogError> {
        self.member.error.get()
    }

    /// Returns a confirmation that is complete once the group misses no later record.
    #[must_use]
    pub fn opened(&self) -> Arc<Confirmation> {
        Arc::clone(&self.member.joined)
    }
}

impl Stream for LogConsumer {
    type Item = LogDelivery;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<LogDelivery>> {
        self.poll_next_delivery(cx)
    }
}

impl Drop for LogConsumer {
    fn drop(&mut self) {
        self.member.is_closed.store(true, Ordering::Relaxed);
        self.member.joined.confirm(Ok(()));
        self.verdicts.send(None);
    }
}

impl LogDelivery {
    /// Acknowledges the record. The log commits that within a second.
    pub fn ack(mut self) {
        self.verdict.delay_ms = None;
    }

    /// Returns the record to the group, which delivers it again after a delay.
    pub fn nack(mut self, delay: Duration) {
        self.verdict.delay_ms = Some(millis(delay));
    }

    /// Returns the number of this delivery, from 1. After a change of head, 2 means that the record may be known.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.attempt
    }

    /// Returns the number of records before this one that retention has removed before the group got them.
    #[must_use]
    pub const fn skipped(&self) -> u64 {
        self.skipped
    }
}

impl std::ops::Deref for LogDelivery {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

impl Drop for LogDelivery {
    fn drop(&mut self) {
        self.verdicts.send(Some(self.verdict));
    }
}
