//! Task of a consumer group at the head: reads the log, answers consumers, and commits the progress.
//!
//! Each commit expects the task's last one. A task whose commit fails ends, so that a group has one dealer.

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
    record::{self, Record},
    shared_log::SharedLog,
    wire::{Answer, Deal, Page, Pull, Verdict, fault},
};
use crate::{
    budget::Charge,
    clock::millis,
    queue::timers::STALL,
    queue::{ConsumeOptions, DeadLetter, record::REASONS},
    system::{HashState, hash_state, random},
};

type Fetching = Pin<Box<dyn Future<Output = Result<Option<Page>, LogError>> + Send>>;

struct Dealing {
    logs: Arc<Logs>,
    log: Arc<SharedLog>,
    /// Name and filter of the group.
    group: String,
    dealer: Dealer<Deal>,
    /// Entry of the group as the log has it.
    committed: Bytes,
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
    waiting: Vec<Waiting>,
    keys: HashState,
    charge: Charge,
    /// Held while acknowledgements are not committed.
    unfinished: Option<Arc<()>>,
}

struct Waiting {
    consumer: u64,
    wants_records: bool,
    until_ms: u64,
    asker: oneshot::Sender<Answer>,
}

/// Passes a request to the task of its group, which is started if needed.
pub(super) fn pass_on(logs: &Arc<Logs>, log: &Arc<SharedLog>, pull: Pull, asker: oneshot::Sender<Answer>) {
    let mut state = log.state.lock();
    let Some(committed) = state.groups.get(&pull.group).filter(|_| state.is_head).cloned() else {
        // A head that has just started may not know yet that the group is committed.
        let is_removed = state.is_head && state.has_caught_up;
        return drop(asker.send(Answer::failed(if is_removed { fault::CONFLICT } else { fault::NOT_NOW })));
    };
    let first = state.first;
    let end = state.committed.offset;
    state.dealers.retain(|_, (inbox, _)| !inbox.is_closed());
    let (inbox, _) = state.dealers.entry(pull.group.clone()).or_insert_with(|| {
        let dealer =
            Dealer::new(Progress { writer: random(), ..Progress::decode(&*committed).unwrap_or_default() }, end);
        let dealing = Dealing {
            logs: Arc::clone(logs),
            log: Arc::clone(log),
            group: pull.group.clone(),
            dealer,
            committed,
            commit_at_ms: 0,
            bury_at_ms: 0,
            idle_at_ms: 0,
            listened_ms: 0,
            grace_end_ms: None,
            skipped: 0,
            first,
            waiting: Vec::new(),
            keys: hash_state(),
            charge: Charge::default(),
            unfinished: None,
        };
        let (inbox, pulls) = mpsc::channel(PULLS_MAX);
        logs.spawn(dealing.run(pulls));
        (inbox, 0)
    });
    // If the inbox is full, the consumer asks again.
    let _ = inbox.try_send((pull, asker));
}

impl Dealing {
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
        is_current && state.is_head && !state.is_deleted && state.groups.get(&self.group) == Some(&self.committed)
    }

    fn fetch(&self) -> Option<Fetching> {
        let has_room = self.dealer.bytes() == 0 || !self.logs.budget.lacks_room_to_keep();
        let offset =
            self.dealer.wanted().filter(|_| self.dealer.is_half_empty() && has_room && self.dealer.consumers() > 0)?;
        let logs = Arc::clone(&self.logs);
        let log = Arc::clone(&self.log);
        Some(Box::pin(async move {
            let fetched = logs.fetch(&log, offset).await;
            if fetched == Err(LogError::Blocked) {
                sleep(TICK).await;
            }
            fetched
        }))
    }

    fn offer(&mut self, fetched: Result<Option<Page>, LogError>) {
        if let Err(skipped @ LogError::Skipped { next, missing, .. }) = &fetched {
            tracing::warn!("The group {:?} of the log {:?} is too far behind: {skipped}", self.group, self.log.name());
            self.dealer.skip_to(*next);
            self.skipped += missing;
        }
        let definition = Arc::clone(&self.log.state.lock().definition);
        let (_, filter) = split_key(&self.group);
        for (offset, unix_ms, record) in fetched.into_iter().flatten().flat_map(Page::rows) {
            if self.dealer.wanted() != Some(offset) {
                continue;
            }
            if !record::is_wanted(filter, &record) {
                self.dealer.skip_to(offset + 1);
                continue;
            }
            let key = Record::decode((offset, unix_ms, record.clone()))
                .and_then(|one| Some(self.keys.hash_one(one.key(&definition.key)?)));
            let record = Bytes::copy_from_slice(&record); // a slice would keep its whole block in memory
            let skipped = std::mem::take(&mut self.skipped);
            self.dealer.offer(offset, key, record.len(), Deal { offset, unix_ms, record, skipped, ..Deal::default() });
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
        // A number is never too long for a property.
        let _ = put(&mut properties, Property::User("primer-offset", &deal.offset.to_string()));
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
        self.log.state.lock().dealers.entry(self.group.clone()).and_modify(|(_, known)| *known = count);
        self.charge.keep(&self.logs.budget, self.dealer.bytes(), 0);
        if must_commit || count == 0 || now_ms >= self.commit_at_ms || self.logs.is_flushing.load(Ordering::Relaxed) {
            let entry = Entry::of(format!("{GROUP}{}", self.group), &self.dealer.progress());
            if entry.value != self.committed {
                let expected = std::mem::replace(&mut self.committed, entry.value.clone());
                if self.logs.put(&self.log, entry, Some(expected)).await != Ok(true) {
                    return false;
                }
                self.commit_at_ms = now_ms + millis(BEAT);
            }
            self.unfinished = None;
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
                is_doubtful,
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
