//! A log's consumer groups, as used by consumers on any node.

use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
};

use futures_core::Stream;
use primer_core::{
    address::Start,
    queue::{GroupOptions, Mode, Order, name},
    shares::{TenantId, has_exceeded_share},
};
use primer_mesh::log::{
    GROUP,
    consumer_group::group_key,
    limits::{GROUPS_MAX, WINDOW_RECORDS_MAX},
    query::{GroupStatus, LogQuery, Pull, QueryAnswer, Status},
    wire::{Bytes, GroupProgress, Message, MetadataEntry},
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    delivery::{LogDelivery, UnsentVerdict, VerdictSender},
    error::LogError,
    limits::{BEAT, REMOVAL_ATTEMPTS, TICK},
    logs::{Logs, OwnedTask},
    shared_log::SharedLog,
};
use crate::{clock::millis, cluster::Confirmation, definition::DefinitionError, queue::ConsumeOptions, system::random};

/// A consumer group of a log. Its consumers share a single position, which is stored by the log.
///
/// As with shared subscriptions (MQTT 5.0, 4.8.2), a group is identified by both its name and its
/// [filter](super::Log::filtered). Otherwise, one consumer could skip records meant for another.
#[derive(Debug, Clone)]
pub struct LogGroup {
    pub(super) logs: Arc<Logs>,
    pub(super) log: Arc<str>,
    pub(super) name: String,
    pub(super) filter: Option<Arc<str>>,
    pub(super) start: Start,
    pub(super) options: Option<GroupOptions>,
    /// True if consumers continue into the outbox while the log is unreachable.
    pub(super) is_provisional: bool,
}

/// A stream of the records that a group assigns to one consumer. Works like a queue's [`Consumer`](crate::Consumer).
#[derive(Debug)]
pub struct LogConsumer {
    deliveries: mpsc::Receiver<LogDelivery>,
    member: Arc<GroupMember>,
    verdicts: VerdictSender,
    _task: OwnedTask,
}

#[derive(Debug)]
struct GroupMember {
    group: LogGroup,
    options: ConsumeOptions,
    /// The log, once the consumer has joined.
    log: std::sync::OnceLock<Arc<SharedLog>>,
    /// The consumer's ID. It is replaced whenever a response may have been lost, which ends its leases.
    number: AtomicU64,
    /// The consumer's ID at this node's provisional dispatcher.
    provisional_number: u64,
    is_closed: AtomicBool,
    joined: Arc<Confirmation>,
    error: std::sync::OnceLock<LogError>,
}

impl LogGroup {
    /// Sets the starting position, used if the group does not exist yet. Defaults to [`Start::Earliest`].
    #[must_use]
    pub const fn from(mut self, start: Start) -> Self {
        self.start = start;
        self
    }

    /// Sets the delivery mode and order, used if the group does not exist yet. Defaults to the log's definition.
    #[must_use]
    pub const fn options(mut self, options: GroupOptions) -> Self {
        self.options = Some(options);
        self
    }

    /// Adds a consumer with up to `prefetch` unsettled deliveries at a time. Creates the group if necessary.
    ///
    /// # Errors
    /// Returns an error if the group name is invalid, or if this node knows that the log has reached its group limit.
    pub fn consume(&self, prefetch: u32) -> Result<LogConsumer, LogError> {
        self.consume_with(ConsumeOptions::prefetch(prefetch))
    }

    /// Adds a consumer with the given options. Logs use only `prefetch`, `is_adaptive` and `lease`.
    ///
    /// # Errors
    /// Returns the same errors as [`consume`](Self::consume).
    pub fn consume_with(&self, options: ConsumeOptions) -> Result<LogConsumer, LogError> {
        self.check(options.tenant)?;
        let prefetch = options.prefetch.clamp(1, WINDOW_RECORDS_MAX as u32);
        let member = Arc::new(GroupMember {
            group: self.clone(),
            options: ConsumeOptions { prefetch, ..options },
            log: Default::default(),
            number: random().into(),
            provisional_number: random(),
            is_closed: false.into(),
            joined: Confirmation::of(1),
            error: Default::default(),
        });
        let (sender, deliveries) = mpsc::channel(prefetch as usize);
        let (verdicts, settled) = mpsc::channel(4 * WINDOW_RECORDS_MAX);
        let verdicts = VerdictSender(verdicts, Arc::clone(&self.logs));
        let own = Arc::clone(&member);
        let own_verdicts = verdicts.clone();
        let task = self.logs.spawn(async move {
            let error = match own.join().await {
                Ok((log, uncreated)) => {
                    own.log.get_or_init(|| Arc::clone(&log));
                    own.group.logs.spawn(Arc::clone(&own).settle(Arc::clone(&log), settled));
                    own.pull(&log, uncreated, &sender, &own_verdicts).await
                }
                Err(error) => error,
            };
            tracing::info!(log = ?own.group.log, group = ?own.group.name, %error, "closing log consumer");
            own.error.get_or_init(|| error);
        });
        Ok(LogConsumer { deliveries, member, verdicts, _task: OwnedTask(task) })
    }

    /// Moves the group to `start` and returns the new offset. Creates the group if necessary.
    ///
    /// # Errors
    /// Returns an error if `start` is past the end, or if the log is unavailable or has reached its group limit.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn reset(&self, start: Start) -> Result<u64, LogError> {
        self.check(TenantId::NOBODY)?;
        let log = self.logs.find(&self.log).await?;
        let old = self.progress(&log).await?.filter(|_| self.options.is_none());
        let mut new = self.first_progress(&log, Start::Offset(self.logs.resolve_within(&log, start).await?)).await?;
        old.into_iter().for_each(|old| (new.is_at_most_once, new.is_by_key) = (old.is_at_most_once, old.is_by_key));
        self.make_room(&log, TenantId::NOBODY).await?;
        self.logs.put(&log, MetadataEntry::of(self.entry_key(), &new), None).await.map(|_| new.next)
    }

    /// Deletes the group and ends its consumers' streams.
    ///
    /// # Errors
    /// Returns an error if the group does not exist or the log is unavailable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn remove(&self) -> Result<(), LogError> {
        let log = self.logs.find(&self.log).await?;
        self.progress(&log).await?.ok_or_else(|| LogError::UnknownGroup(self.name.clone()))?;
        self.logs.put(&log, MetadataEntry { key: self.entry_key(), value: Bytes::new() }, None).await.map(drop)
    }

    /// Returns true if the group delivers at least once and treats PUBACK as the acknowledgment. The group does not
    /// have to exist yet. A node without a replica of the log answers based on the definition. For use by frontends.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn relies_on_puback(&self) -> bool {
        let Some(log) = self.logs.catalog.borrow().named(&self.log) else { return true };
        let definition = log.definition();
        let known = log.state.lock().status().groups.into_iter().find(|group| group.name == self.key());
        let progress = known.and_then(|group| GroupProgress::decode(group.progress).ok());
        let settings = definition.group_settings(&self.name);
        let is_at_most_once = progress.map_or(settings.mode() == Mode::AtMostOnce, |progress| progress.is_at_most_once);
        !is_at_most_once && !settings.needs_explicit_ack()
    }

    fn check(&self, tenant: TenantId) -> Result<(), LogError> {
        name::check_group(&self.name).map_err(|why| DefinitionError { field: "group", why: why.to_string() })?;
        if self.start == Start::Last {
            return Err(LogError::NoOffset);
        }
        let is_full = |log: Arc<SharedLog>| {
            let state = log.state.lock();
            let is_new = state.is_member && !state.groups.contains_key(&self.key());
            is_new && group_to_evict(&state.status(), tenant).is_err()
        };
        let log = self.logs.catalog.borrow().named(&self.log);
        if log.is_some_and(is_full) { Err(LogError::TooMany("groups")) } else { Ok(()) }
    }

    /// Removes an abandoned group if this group is new and needs its slot.
    async fn make_room(&self, log: &SharedLog, tenant: TenantId) -> Result<(), LogError> {
        for _ in 0..REMOVAL_ATTEMPTS {
            let status = self.logs.status(log).await?;
            if status.groups.iter().any(|group| group.name == self.key()) {
                return Ok(());
            }
            let Some(abandoned) = group_to_evict(&status, tenant)? else { return Ok(()) };
            let removal = MetadataEntry { key: format!("{GROUP}{}", abandoned.name), value: Bytes::new() };
            if self.logs.put(log, removal, Some(abandoned.progress.clone())).await? {
                tracing::info!(log = ?self.log, group = ?abandoned.name, "removed unused consumer group");
                return Ok(());
            }
            // The group's last acknowledgments are being committed, so it may be in use after all.
            sleep(TICK).await;
        }
        Err(LogError::TooMany("groups"))
    }

    /// Returns the key that identifies the group in the log, which combines its name and filter.
    fn key(&self) -> String {
        group_key(&self.name, self.filter.as_deref())
    }

    fn entry_key(&self) -> String {
        format!("{GROUP}{}", self.key())
    }

    async fn progress(&self, log: &SharedLog) -> Result<Option<GroupProgress>, LogError> {
        let group = self.logs.status(log).await?.groups.into_iter().find(|group| group.name == self.key());
        Ok(group.and_then(|group| GroupProgress::decode(group.progress).ok()))
    }

    async fn first_progress(&self, log: &SharedLog, start: Start) -> Result<GroupProgress, LogError> {
        let next = self.logs.resolve(log, start).await?;
        let definition = log.definition();
        let end = self.logs.status(log).await?.end;
        let next = next.min(end);
        let options = self.options.unwrap_or_else(|| definition.group_settings(&self.name).initial_options());
        let (is_at_most_once, is_by_key) = (options.mode == Mode::AtMostOnce, options.order == Order::ByKey);
        Ok(GroupProgress {
            next,
            is_at_most_once,
            is_by_key,
            writer: random(),
            replays_below: end,
            ..GroupProgress::default()
        })
    }
}

/// Returns the group to evict for a new group created by `tenant`, or `None` if there is still space.
///
/// A group can be evicted if it has no consumers and either has never acknowledged a record (as with queues) or has
/// been overtaken by retention. A tenant that has used up its share of groups can only replace its own. Otherwise, the
/// tenant with the most groups loses one.
fn group_to_evict(status: &Status, tenant: TenantId) -> Result<Option<&GroupStatus>, LogError> {
    let groups = &status.groups;
    let progress = |group: &GroupStatus| GroupProgress::decode(&*group.progress).unwrap_or_default();
    let creator = |group: &GroupStatus| TenantId::from_bits(progress(group).creator);
    let has_share = has_exceeded_share(tenant, GROUPS_MAX, groups.iter().map(creator));
    if groups.len() < GROUPS_MAX && !has_share {
        return Ok(None);
    }
    let is_abandoned = |group: &&GroupStatus| {
        let GroupProgress { first, next, pending, .. } = progress(group);
        // A rule briefly has no consumer when the head changes.
        let is_rule_group = group.name.starts_with(name::RULE_GROUP_PREFIX);
        let is_unused = !is_rule_group && first.is_some_and(|first| next <= first + pending.len() as u64);
        // Such a position carries no more information than a new group's.
        let is_passed = next < status.first;
        group.consumers == 0 && (is_unused || is_passed)
    };
    let eligible = groups.iter().filter(is_abandoned).filter(|group| !has_share || creator(group) == tenant);
    let found = eligible.max_by_key(|group| groups.iter().filter(|other| creator(other) == creator(group)).count());
    found.map(Some).ok_or(LogError::TooMany("groups"))
}

impl GroupMember {
    /// Creates the group if necessary. Waits while the log is unreachable, unless the consumer can start provisionally,
    /// in which case the result includes the initial progress of the group that has not been created yet.
    async fn join(&self) -> Result<(Arc<SharedLog>, Option<GroupProgress>), LogError> {
        let group = &self.group;
        let logs = &self.group.logs;
        let mut start = group.start;
        let fixed = logs.fix(group.start);
        loop {
            let attempt = async {
                let log = logs.find(&group.log).await?;
                let is_known_here = log.state.lock().groups.contains_key(&group.key());
                if is_known_here && self.is_provisional(&log) || group.progress(&log).await?.is_some() {
                    return Ok((log, None));
                }
                let mut first = group.first_progress(&log, start).await?;
                first.creator = self.options.tenant.to_bits();
                first.first = Some(first.next);
                group.make_room(&log, self.options.tenant).await?;
                match logs.create_group(&log, &group.key(), &first).await {
                    Err(LogError::Blocked) if self.is_provisional(&log) => Ok((log, Some(first))),
                    created => created.map(|()| (log, None)),
                }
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

    /// Returns true while the consumer receives its records from this node's provisional dispatcher.
    fn is_provisional(&self, log: &SharedLog) -> bool {
        self.group.is_provisional && log.state.lock().is_provisional(self.group.logs.clock.now_ms())
    }

    /// Sends a request to the provisional dispatcher. `if_new` is the progress to use if the log does not have the
    /// group.
    async fn ask_provisional(
        &self,
        log: &SharedLog,
        pull: Pull,
        if_new: Option<&GroupProgress>,
    ) -> Option<QueryAnswer> {
        let provisional = Some(if_new.cloned().unwrap_or_default());
        let pull = Pull { group: self.group.key(), consumer: self.provisional_number, provisional, ..pull };
        let own = self.group.logs.reach.borrow().own;
        self.group.logs.ask(own, LogQuery { log: log.id, pull: Some(pull), ..LogQuery::default() }).await
    }

    fn query(&self, log: &SharedLog, pull: Pull) -> LogQuery {
        let pull = Pull { group: self.group.key(), consumer: self.number.load(Ordering::Relaxed), ..pull };
        LogQuery { log: log.id, pull: Some(pull), ..LogQuery::default() }
    }

    /// Requests records until the group or the log is deleted.
    async fn pull(
        &self,
        log: &SharedLog,
        mut uncreated: Option<GroupProgress>,
        deliveries: &mpsc::Sender<LogDelivery>,
        verdicts: &VerdictSender,
    ) -> LogError {
        let ConsumeOptions { is_adaptive, lease, .. } = self.options;
        while log.has_name(&self.group.log) {
            let prefetch = self.options.credit(None, log.definition().group_settings(&self.group.name)).messages;
            let pull = Pull { prefetch, is_adaptive, lease_ms: lease.map(millis), ..Pull::default() };
            let mut consumer = self.number.load(Ordering::Relaxed);
            let answer = if self.is_provisional(log) {
                consumer = self.provisional_number;
                self.ask_provisional(log, pull, uncreated.as_ref()).await
            } else if let Some(first) = &uncreated {
                match self.group.logs.create_provisional_group(log, &self.group.key(), first).await {
                    Ok(()) => uncreated = None,
                    Err(LogError::Blocked) => {}
                    Err(error) => return error,
                }
                None
            } else {
                let head = log.state.lock().layout.head();
                self.group.logs.ask(head, self.query(log, pull)).await
            };
            let Some(answer) = answer else {
                self.number.store(random(), Ordering::Relaxed);
                sleep(TICK).await;
                continue;
            };
            if answer.fault != 0 {
                return LogError::UnknownGroup(self.group.name.clone());
            }
            for delivery in
                answer.dispatches.into_iter().filter_map(|dispatch| LogDelivery::of(dispatch, consumer, verdicts))
            {
                // If the consumer is gone, dropping the delivery releases the record.
                let _ = deliveries.send(delivery).await;
            }
        }
        LogError::Unknown(log.name())
    }

    /// Sends verdicts and keepalives until the consumer and all its deliveries have been dropped.
    async fn settle(self: Arc<Self>, log: Arc<SharedLog>, mut settled: mpsc::Receiver<UnsentVerdict>) {
        let mut unsent = Vec::new();
        let mut has_left = false;
        while !has_left && self.error.get().is_none() {
            has_left = timeout(BEAT, settled.recv_many(&mut unsent, usize::MAX)).await == Ok(0);
            let is_closed = self.is_closed.load(Ordering::Relaxed);
            let is_provisional = |(verdict, _): &mut UnsentVerdict| {
                verdict.as_ref().is_some_and(|verdict| verdict.consumer == self.provisional_number)
            };
            let verdicts: Vec<_> = unsent.extract_if(.., is_provisional).filter_map(|(verdict, _)| verdict).collect();
            // The dispatcher must be started by a request for records, because only that request describes a new group.
            let has_dispatcher = log.state.lock().provisional.has_group(&self.group.key());
            if has_dispatcher && (!verdicts.is_empty() || self.is_provisional(&log)) {
                // If the dispatcher has stopped, the records are redelivered.
                let _ =
                    self.ask_provisional(&log, Pull { verdicts, is_closed, has_left, ..Pull::default() }, None).await;
            }
            let verdicts = unsent.iter().filter_map(|(verdict, _)| verdict.clone()).collect();
            // Shutdown waits until this reference is dropped.
            let _unfinished = Arc::clone(&self.group.logs.unfinished);
            if self
                .group
                .logs
                .ask_head(&log, &self.query(&log, Pull { verdicts, is_closed, has_left, ..Pull::default() }))
                .await
                .is_ok()
            {
                unsent.clear();
            }
        }
    }
}

impl LogConsumer {
    /// Waits for the next delivery. Returns `None` when the node shuts down or after an [`error`](Self::error).
    ///
    /// # Cancel safety
    /// This method is cancel safe. No record is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<LogDelivery> {
        std::future::poll_fn(|cx| self.poll_next_delivery(cx)).await
    }

    /// Waits for at least one record, then returns up to `messages_max` of those available. Returns an empty vector
    /// once the stream has ended.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No record is lost if the future is dropped.
    pub async fn next_batch(&mut self, messages_max: usize) -> Vec<LogDelivery> {
        let mut batch = Vec::new();
        self.deliveries.recv_many(&mut batch, messages_max.max(1)).await;
        let is_in_batch = batch.len() > 1;
        for delivery in &mut batch {
            delivery.mark_handed_out(is_in_batch);
        }
        batch
    }

    /// Returns the next delivery without waiting, or `None` if there is none.
    pub fn try_next(&mut self) -> Option<LogDelivery> {
        let mut delivery = self.deliveries.try_recv().ok()?;
        delivery.mark_handed_out(false);
        Some(delivery)
    }

    /// Polls for the next delivery. See [`next`](Self::next).
    pub fn poll_next_delivery(&mut self, cx: &mut Context<'_>) -> Poll<Option<LogDelivery>> {
        let mut next = ready!(self.deliveries.poll_recv(cx));
        if let Some(delivery) = &mut next {
            delivery.mark_handed_out(false);
        }
        Poll::Ready(next)
    }

    /// Returns true if the log's definition requires explicit acknowledgments for this group. For use by frontends; an
    /// application always acknowledges explicitly.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn needs_explicit_ack(&self) -> bool {
        let group = &self.member.group;
        let log = self.member.log.get().cloned().or_else(|| group.logs.catalog.borrow().named(&group.log));
        log.is_some_and(|log| log.definition().group_settings(&group.name).needs_explicit_ack())
    }

    /// Returns the error that ended the stream, if any: the log or group was deleted, or there are too many groups.
    #[must_use]
    pub fn error(&self) -> Option<&LogError> {
        self.member.error.get()
    }

    /// Returns a confirmation that completes once the group is guaranteed not to miss any later record.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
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
        // The task may have already exited.
        let _ = self.verdicts.send(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unused(name: String, user: &str) -> GroupStatus {
        let progress =
            GroupProgress { creator: TenantId::named(user).to_bits(), first: Some(0), ..GroupProgress::default() };
        GroupStatus { name, progress: progress.encode_to_vec().into(), ..GroupStatus::default() }
    }

    #[test]
    fn eviction_picks_tenant_with_most_groups_and_skips_rules() {
        let mut groups = vec![unused("of-ann".into(), "ann"), unused("of-eve".into(), "eve")];
        groups.extend((2..GROUPS_MAX).map(|number| unused(format!("rule.{number}"), "eve")));
        let status = Status { groups, ..Status::default() };
        assert_eq!(group_to_evict(&status, TenantId::named("bob")).unwrap().unwrap().name, "of-eve");
    }

    /// Regression: 64 groups that had each been used once permanently blocked new groups on a log.
    #[test]
    fn group_overtaken_by_retention_is_evicted() {
        let group = |number: usize| {
            let progress = GroupProgress { next: 100 + number as u64, first: Some(0), ..GroupProgress::default() };
            GroupStatus { name: format!("g{number}"), progress: progress.encode_to_vec().into(), consumers: 0 }
        };
        let mut status = Status { first: 100, groups: (0..GROUPS_MAX).map(group).collect(), ..Status::default() };
        assert!(group_to_evict(&status, TenantId::NOBODY).is_err());
        status.first = 101;
        assert_eq!(group_to_evict(&status, TenantId::NOBODY).unwrap().unwrap().name, "g0");
        status.groups[0].consumers = 1;
        assert!(group_to_evict(&status, TenantId::NOBODY).is_err());
    }
}
