//! Task of a consumer group at the head: reads the log, answers consumers, and commits the progress.
//!
//! Each commit expects the task's last one. A task whose commit fails ends, so that a group has one dealer. While the
//! log is out of reach, a replica runs the same task for its own consumers, with the records of its outbox, and commits
//! nothing (see [`provisional`]).

use std::{
    hash::BuildHasher,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use primer_core::{
    address::LOG,
    message::{self, Parts},
    properties::{Property, put},
    queue::name::DEAD_OF_LOG,
};
use primer_mesh::log::{
    GROUP,
    dealer::{Dealer, Dealt, Death},
    limits::GROUPS_MAX,
    query::{Answer, Deal, Page, Pull, Verdict, fault},
    wire::{Bytes, Entry, Message, Progress},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use super::{
    error::LogError,
    group::split_key,
    limits::{BEAT, GROUP_IDLE_MS, PULLS_MAX, TICK},
    logs::Logs,
    provisional::{self, ProvisionalGroup},
    record::{self, Record},
    shared_log::{DealerInbox, LogState, SharedLog},
};
use crate::{
    budget::Charge,
    clock::millis,
    queue::{ConsumeOptions, DeadLetter, record::REASONS, timers::STALL},
    system::{HashState, hash_state, random},
};

/// Offset, time and bytes of the next records.
type Fetched = Result<Vec<(u64, u64, Bytes)>, LogError>;
type Fetching = Pin<Box<dyn Future<Output = Fetched> + Send>>;

struct Dealing {
    logs: Arc<Logs>,
    log: Arc<SharedLog>,
    /// Name and filter of the group.
    group: String,
    dealer: Dealer<Deal>,
    keeper: Keeper,
    commit_at_ms: u64,
    /// Earliest time of the next move to the dead letters.
    bury_at_ms: u64,
    /// Time at which the task ends.
    idle_at_ms: u64,
    /// Time before the last commit. Consumers that wait for a slow commit are not silent.
    listened_ms: u64,
    /// Time before which no lease ends, after a stall of the process.
    grace_end_ms: Option<u64>,
    /// Number of records that are gone before the next one.
    skipped: u64,
    /// Trim point at the start of the task.
    first: u64,
    /// See [`Progress::replays_below`].
    replays_below: u64,
    waiting: Vec<Waiting>,
    keys: HashState,
    charge: Charge,
    /// Held while acknowledgements are not committed.
    unfinished: Option<Arc<()>>,
}

/// Place of a group's progress.
enum Keeper {
    /// The log, which has this entry.
    Log(Bytes),
    /// The memory of this node, for a provisional dealer, for as long as the progress there has this writer.
    Memory { writer: u64 },
}

struct Waiting {
    consumer: u64,
    wants_records: bool,
    until_ms: u64,
    asker: oneshot::Sender<Answer>,
}

/// Passes a request to the task of its group, which is started if needed.
pub(super) fn pass_on(logs: &Arc<Logs>, log: &Arc<SharedLog>, pull: Pull, asker: oneshot::Sender<Answer>) {
    let state = &mut *log.state.lock();
    let inbox = match &pull.provisional {
        Some(if_new) => provisional_inbox(logs, log, state, &pull.group, if_new),
        None => inbox_at_head(logs, log, state, &pull.group),
    };
    match inbox {
        // If the inbox is full, the consumer asks again.
        Ok(inbox) => drop(inbox.try_send((pull, asker))),
        Err(fault) => drop(asker.send(Answer::failed(fault))),
    }
}

fn inbox_at_head(
    logs: &Arc<Logs>,
    log: &Arc<SharedLog>,
    state: &mut LogState,
    group: &str,
) -> Result<DealerInbox, u32> {
    let Some(committed) = state.groups.get(group).filter(|_| state.is_head).cloned() else {
        // A head that has just started may not know yet that the group is committed.
        let is_removed = state.is_head && state.has_caught_up;
        return Err(if is_removed { fault::CONFLICT } else { fault::NOT_NOW });
    };
    state.dealers.retain(|_, (inbox, _)| !inbox.is_closed());
    if let Some((inbox, _)) = state.dealers.get(group) {
        return Ok(inbox.clone());
    }
    let progress = Progress { writer: random(), ..Progress::decode(&*committed).unwrap_or_default() };
    let inbox = Dealing::start(logs, log, state, group, progress, Keeper::Log(committed));
    state.dealers.insert(group.to_owned(), (inbox.clone(), 0));
    Ok(inbox)
}

/// Returns the provisional dealer of a group. It goes on where the last one has ended, unless the log has gone on.
fn provisional_inbox(
    logs: &Arc<Logs>,
    log: &Arc<SharedLog>,
    state: &mut LogState,
    group: &str,
    if_new: &Progress,
) -> Result<DealerInbox, u32> {
    let is_provisional = state.is_provisional(logs.clock.now_ms());
    // Once the log is back, a dealer only takes the last verdicts.
    let known = state.provisional.groups.get(group).filter(|known| known.base == state.committed || !is_provisional);
    if let Some(running) = known.filter(|known| !known.inbox.is_closed()) {
        return Ok(running.inbox.clone());
    }
    let of_log = || state.groups.get(group).and_then(|entry| Progress::decode(&**entry).ok());
    let progress = known.map(|known| known.progress.clone()).or_else(of_log).unwrap_or_else(|| if_new.clone());
    let has_room = state.provisional.groups.len() < GROUPS_MAX || state.provisional.groups.contains_key(group);
    if !is_provisional || !has_room || progress.is_at_most_once {
        return Err(fault::NOT_NOW);
    }
    // The head may be dealing all records of the log on the other side of a cut.
    let writer = random();
    let progress = Progress { writer, horizon: state.committed.offset, ..progress };
    let inbox = Dealing::start(logs, log, state, group, progress.clone(), Keeper::Memory { writer });
    let last = state.provisional.groups.remove(group);
    let has_overtaken = last.as_ref().is_some_and(|last| last.has_overtaken);
    let earlier = last.and_then(ProvisionalGroup::into_earlier);
    let new = ProvisionalGroup { inbox: inbox.clone(), base: state.committed, progress, earlier, has_overtaken };
    state.provisional.groups.insert(group.to_owned(), new);
    Ok(inbox)
}

/// Lets a provisional group go on with the outbox in place of records that it cannot get. Returns false if the group
/// has to wait.
fn overtake(logs: &Logs, log: &SharedLog, group: &str) -> bool {
    let mut state = log.state.lock();
    let may_overtake = state.may_overtake(logs.clock.now_ms());
    let Some(group) = state.provisional.groups.get_mut(group).filter(|_| may_overtake) else { return false };
    group.has_overtaken = true;
    true
}

impl Dealing {
    fn start(
        logs: &Arc<Logs>,
        log: &Arc<SharedLog>,
        state: &LogState,
        group: &str,
        progress: Progress,
        keeper: Keeper,
    ) -> DealerInbox {
        let dealing = Self {
            logs: Arc::clone(logs),
            log: Arc::clone(log),
            group: group.to_owned(),
            replays_below: progress.replays_below,
            dealer: Dealer::new(progress, state.committed.offset),
            keeper,
            commit_at_ms: 0,
            bury_at_ms: 0,
            idle_at_ms: 0,
            listened_ms: 0,
            grace_end_ms: None,
            skipped: 0,
            first: state.first,
            waiting: Vec::new(),
            keys: hash_state(),
            charge: Charge::default(),
            unfinished: None,
        };
        let (inbox, pulls) = mpsc::channel(PULLS_MAX);
        logs.spawn(dealing.run(pulls));
        inbox
    }

    async fn run(mut self, mut pulls: mpsc::Receiver<(Pull, oneshot::Sender<Answer>)>) {
        let mut fetching = None::<Fetching>;
        let mut arrived = Vec::new();
        pulls.recv_many(&mut arrived, usize::MAX).await;
        while self.is_in_charge() {
            arrived.drain(..).for_each(|(pull, asker)| self.handle(pull, asker));
            if !self.deal().await || self.is_idle() {
                return;
            }
            fetching = fetching.or_else(|| self.fetch());
            tokio::select! {
                biased;
                Some(fetched) = async { Some(fetching.as_mut()?.await) } => {
                    fetching = None;
                    self.offer(fetched);
                    // Pages that are ready at once must not keep the consumers waiting.
                    let waiting = pulls.len();
                    arrived.extend(std::iter::from_fn(|| pulls.try_recv().ok()).take(waiting));
                }
                _ = pulls.recv_many(&mut arrived, usize::MAX) => {}
                () = sleep(TICK) => {}
            }
        }
    }

    /// Returns true if no consumer has come for a while, and no delay of a record would be forgotten.
    fn is_idle(&self) -> bool {
        let now_ms = self.logs.clock.now_ms();
        now_ms >= self.idle_at_ms && !self.dealer.has_delayed(now_ms)
    }

    fn is_in_charge(&self) -> bool {
        let state = self.log.state.lock();
        // Without consumers, a window with records that retention has removed is not worth keeping.
        let is_current = self.dealer.consumers() > 0 || state.first == self.first;
        let is_kept = match &self.keeper {
            Keeper::Log(entry) => state.is_head && state.groups.get(&self.group) == Some(entry),
            Keeper::Memory { writer } => {
                state.provisional.groups.get(&self.group).is_some_and(|known| known.progress.writer == *writer)
            }
        };
        is_current && is_kept && !state.is_deleted
    }

    fn fetch(&self) -> Option<Fetching> {
        let has_room = self.dealer.bytes() == 0 || !self.logs.budget.lacks_room_to_keep();
        let offset =
            self.dealer.wanted().filter(|_| self.dealer.is_half_empty() && has_room && self.dealer.consumers() > 0)?;
        let logs = Arc::clone(&self.logs);
        let log = Arc::clone(&self.log);
        let group = self.group.clone();
        let is_provisional = matches!(self.keeper, Keeper::Memory { .. });
        let mut is_at_outbox = false;
        if is_provisional {
            let state = self.log.state.lock();
            let known = state.provisional.groups.get(&self.group)?;
            // If the log has gone on, its new records have to come before those of the outbox.
            (known.base == state.committed && state.is_provisional(logs.clock.now_ms())).then_some(())?;
            is_at_outbox = offset >= state.committed.offset;
        }
        Some(Box::pin(async move {
            let mut fetched = Err(LogError::Blocked);
            if !is_at_outbox {
                fetched = logs.fetch(&log, offset).await.map(|page| page.into_iter().flat_map(Page::rows).collect());
                is_at_outbox = is_provisional && fetched == Err(LogError::Blocked) && overtake(&logs, &log, &group);
            }
            if is_at_outbox {
                let rows = provisional::read_from(&logs, &log, offset).await;
                fetched = if rows.is_empty() { Err(LogError::Blocked) } else { Ok(rows) };
            }
            if fetched == Err(LogError::Blocked) {
                sleep(TICK).await;
            }
            fetched
        }))
    }

    fn offer(&mut self, fetched: Fetched) {
        if let Err(skipped @ LogError::Skipped { next, missing, .. }) = &fetched {
            tracing::warn!("The group {:?} of the log {:?} is too far behind: {skipped}", self.group, self.log.name());
            self.dealer.skip_to(*next);
            self.skipped += missing;
        }
        let definition = Arc::clone(&self.log.state.lock().definition);
        let (_, filter) = split_key(&self.group);
        for (offset, unix_ms, record) in fetched.into_iter().flatten() {
            // Provisional offsets have gaps.
            if provisional::is_offset(offset) && self.dealer.wanted().is_some_and(|wanted| wanted < offset) {
                self.dealer.skip_to(offset);
            }
            if self.dealer.wanted() != Some(offset) {
                continue;
            }
            let place = self.log.state.lock().provisional.place_of(offset, &record);
            // A record of the log names the groups that are done with it. One in the outbox does not.
            let is_done = match &place {
                Some(place) => place.done_by.contains(&self.group),
                None => self.log.state.lock().provisional.is_done(&self.group, offset),
            };
            if (is_done && offset >= self.replays_below) || !record::is_wanted(filter, &record) {
                self.dealer.skip_to(offset + 1);
                continue;
            }
            let key = Record::decode((offset, unix_ms, record.clone()))
                .and_then(|one| Some(self.keys.hash_one(one.key(&definition.key)?)));
            let record = Bytes::copy_from_slice(&record); // a slice would keep its whole block in memory
            let skipped = std::mem::take(&mut self.skipped);
            let bytes = record.len();
            let deal = Deal { offset, unix_ms, record, skipped, is_doubtful: place.is_some(), ..Deal::default() };
            self.dealer.offer(offset, key, bytes, deal);
        }
    }

    fn handle(&mut self, pull: Pull, asker: oneshot::Sender<Answer>) {
        let now_ms = self.logs.clock.now_ms();
        let consumer = pull.consumer;
        let definition = Arc::clone(&self.log.state.lock().definition);
        let wants_records = pull.prefetch > 0;
        let options = ConsumeOptions {
            is_adaptive: pull.is_adaptive,
            lease: pull.lease_ms.map(Duration::from_millis),
            keeps_leases: true,
            ..ConsumeOptions::prefetch(pull.prefetch)
        };
        let credit = options.credit(definition.lease, definition.of_group(split_key(&self.group).0));
        self.dealer.set_deliveries_max(definition.deliveries_max);
        self.dealer.hear(now_ms, consumer, wants_records.then_some(credit));
        self.idle_at_ms = now_ms + GROUP_IDLE_MS;
        for verdict in pull.verdicts {
            self.apply(now_ms, verdict);
        }
        if pull.has_left {
            self.dealer.leave(now_ms, consumer);
        }
        self.waiting.retain(|one| one.consumer != consumer || !pull.is_closed);
        let until_ms = if wants_records { now_ms + millis(BEAT) } else { 0 };
        self.waiting.push(Waiting { consumer, wants_records, until_ms, asker });
    }

    fn apply(&mut self, now_ms: u64, answer: Verdict) {
        self.unfinished.get_or_insert_with(|| Arc::clone(&self.logs.unfinished));
        let (kind, time_ms) = answer.meaning();
        let Verdict { consumer, offset, reason, is_declined, .. } = answer;
        match kind.verdict(time_ms) {
            _ if is_declined => self.dealer.decline(now_ms, consumer, offset),
            Some(verdict) => self.dealer.settle(now_ms, consumer, offset, verdict, reason),
            None => self.dealer.extend(now_ms, consumer, offset, time_ms),
        }
    }

    /// Moves the records that the group has given up to the queue of dead letters. A record counts as acknowledged only
    /// when the queue has it, so a crash in between repeats the record and loses nothing.
    async fn bury(&mut self) {
        let now_ms = self.logs.clock.now_ms();
        if now_ms < self.bury_at_ms || self.dealer.dead().next().is_none() {
            return;
        }
        let dead = self.dealer.dead();
        let (offsets, letters): (Vec<u64>, Vec<_>) = dead
            .filter_map(|(deal, death, failed)| Some((deal.offset, self.dead_letter(deal, death, failed)?)))
            .unzip();
        let queue = self.logs.node().and_then(|node| node.queue(&format!("{DEAD_OF_LOG}{}", self.log.name())).ok());
        let Some(queue) = queue else { return };
        for (offset, is_accepted) in offsets.into_iter().zip(queue.push_dead(letters).await) {
            if is_accepted {
                self.dealer.acknowledge(now_ms, offset);
            } else {
                self.bury_at_ms = now_ms + millis(BEAT);
            }
        }
    }

    /// Returns the message of a dead letter, its origin, and the reason in words.
    fn dead_letter(
        &self,
        deal: &Deal,
        death: &Death,
        deliveries: u32,
    ) -> Option<(message::Message, DeadLetter, Option<String>)> {
        let record = Record::decode((deal.offset, deal.unix_ms, deal.record.clone()))?;
        let mut properties = Vec::new();
        if !record.is_provisional() {
            // A number is never too long for a property.
            let _ = put(&mut properties, Property::User("primer-offset", &deal.offset.to_string()));
        }
        properties.extend_from_slice(record.message().properties());
        let (reason, why) = match death {
            Death::Rejected(why) => (REASONS[0], why.clone()),
            Death::Deliveries => (REASONS[1], None),
            Death::Declined => {
                (REASONS[0], Some("no consumer of the group may read the topic: give the group a filter".to_owned()))
            }
        };
        let letter = DeadLetter {
            queue: format!("{LOG}{}", self.log.name()).into(),
            group: split_key(&self.group).0.into(),
            reason,
            deliveries,
            died_unix_ms: self.logs.clock.unix_ms(),
        };
        Some((message::Message::new(&Parts { properties: &properties, ..record.message().parts() }), letter, why))
    }

    /// Publishes the number of consumers, and commits the progress if that is due. Returns false if the commit has
    /// failed.
    async fn keep_progress(&mut self, now_ms: u64, consumers: u32, is_urgent: bool) -> bool {
        let committed = match &mut self.keeper {
            Keeper::Log(committed) => committed,
            Keeper::Memory { writer } => {
                let mut state = self.log.state.lock();
                let own =
                    state.provisional.groups.get_mut(&self.group).filter(|known| known.progress.writer == *writer);
                own.into_iter().for_each(|known| known.progress = self.dealer.progress());
                self.unfinished = None;
                return true;
            }
        };
        self.log.state.lock().dealers.entry(self.group.clone()).and_modify(|(_, known)| *known = consumers);
        if !is_urgent && now_ms < self.commit_at_ms {
            return true;
        }
        let entry = Entry::of(format!("{GROUP}{}", self.group), &self.dealer.progress());
        if entry.value != *committed {
            let expected = std::mem::replace(committed, entry.value.clone());
            if self.logs.put(&self.log, entry, Some(expected)).await != Ok(true) {
                return false;
            }
            self.commit_at_ms = now_ms + millis(BEAT);
        }
        self.unfinished = None;
        true
    }

    /// Deals, commits if that is due, and answers. Returns false if the commit has failed.
    async fn deal(&mut self) -> bool {
        let now_ms = self.logs.clock.now_ms();
        // After a stall, each lease stays until the answers have been read. Leases still end if each turn is slow.
        let was_stalled = now_ms > self.listened_ms + millis(TICK + STALL);
        if was_stalled && self.grace_end_ms.is_none() {
            self.grace_end_ms = Some(now_ms + millis(STALL));
        }
        if self.grace_end_ms.is_none_or(|end_ms| now_ms >= end_ms) {
            self.grace_end_ms = None;
            self.dealer.expire(now_ms, self.listened_ms);
        }
        self.listened_ms = now_ms;
        self.bury().await;
        self.waiting.retain(|one| !one.asker.is_closed());
        let consumers: Vec<u64> = self.waiting.iter().filter(|one| one.wants_records).map(|one| one.consumer).collect();
        consumers.iter().for_each(|consumer| self.dealer.hear(now_ms, *consumer, None));
        let (hands, must_commit) = self.dealer.deal(now_ms, &consumers);
        let count = self.dealer.consumers() as u32;
        self.charge.keep(&self.logs.budget, self.dealer.bytes(), 0);
        let is_urgent = must_commit || count == 0 || self.logs.is_flushing.load(Ordering::Relaxed);
        if !self.keep_progress(now_ms, count, is_urgent).await {
            return false;
        }
        let mut hands = hands.into_iter();
        for one in std::mem::take(&mut self.waiting) {
            let hand = if one.wants_records { hands.next().unwrap_or_default() } else { Vec::new() };
            if hand.is_empty() && now_ms < one.until_ms {
                self.waiting.push(one);
                continue;
            }
            let deals = hand.into_iter().map(|Dealt { record, attempts, is_doubtful }| Deal {
                attempt: attempts.number(),
                unanswered: attempts.unanswered,
                is_doubtful: is_doubtful || record.is_doubtful,
                ..record
            });
            // If the asker is gone, its leases expire.
            let _ = one.asker.send(Answer { deals: deals.collect(), ..Answer::default() });
        }
        true
    }
}

impl Drop for Dealing {
    fn drop(&mut self) {
        self.charge.keep(&self.logs.budget, 0, 0);
    }
}
