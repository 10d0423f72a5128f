//! Task of a consumer group at the head: reads the log, answers consumers, and commits the progress.
//!
//! Each commit expects the task's last one. A task whose commit fails ends, so that a group has one dealer.

use std::{
    hash::{BuildHasher, RandomState},
    pin::Pin,
    sync::{Arc, atomic::Ordering},
};

use primer_mesh::log::{
    GROUP,
    dealer::Dealer,
    wire::{Bytes, Entry, Message, Progress},
};
use tokio::{
    sync::{mpsc, oneshot},
    time::sleep,
};

use super::{
    error::LogError,
    limits::{BEAT, GROUP_IDLE_MS, PULLS_MAX, TICK},
    logs::{Logs, random},
    record::Record,
    shared_log::SharedLog,
    wire::{Answer, Deal, Page, Pull, fault},
};
use crate::{budget::Charge, clock::millis};

type Fetching = Pin<Box<dyn Future<Output = Result<Option<Page>, LogError>> + Send>>;

struct Dealing {
    logs: Arc<Logs>,
    log: Arc<SharedLog>,
    group: String,
    dealer: Dealer<Deal>,
    /// Entry of the group as the log has it.
    committed: Bytes,
    commit_at_ms: u64,
    /// Time at which the task ends, and forgets the numbers of deliveries.
    idle_at_ms: u64,
    /// Time before the last commit. Consumers that wait for a slow commit are not silent.
    listened_ms: u64,
    /// Number of records that are gone before the next one.
    skipped: u64,
    /// Trim point at the start of the task.
    first: u64,
    waiting: Vec<Waiting>,
    keys: RandomState,
    charge: Charge,
    /// Held while acknowledgements are not committed.
    unfinished: Option<Arc<()>>,
}

struct Waiting {
    consumer: u64,
    prefetch: usize,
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
    let (first, end) = (state.first, state.committed.offset);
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
            idle_at_ms: 0,
            listened_ms: 0,
            skipped: 0,
            first,
            waiting: Vec::new(),
            keys: RandomState::new(),
            charge: Charge::default(),
            unfinished: None,
        };
        let (inbox, pulls) = mpsc::channel(PULLS_MAX);
        logs.spawn(dealing.run(pulls));
        (inbox, 0)
    });
    let _the_consumer_asks_again = inbox.try_send((pull, asker));
}

impl Dealing {
    async fn run(mut self, mut pulls: mpsc::Receiver<(Pull, oneshot::Sender<Answer>)>) {
        let (mut fetching, mut arrived) = (None::<Fetching>, Vec::new());
        pulls.recv_many(&mut arrived, usize::MAX).await;
        while self.is_in_charge() {
            arrived.drain(..).for_each(|(pull, asker)| self.handle(&pull, asker));
            if !self.deal().await || self.logs.clock.now_ms() >= self.idle_at_ms {
                return;
            }
            fetching = fetching.or_else(|| self.fetch());
            tokio::select! {
                _ = pulls.recv_many(&mut arrived, usize::MAX) => {}
                Some(fetched) = async { Some(fetching.as_mut()?.await) } => {
                    fetching = None;
                    self.offer(fetched);
                }
                () = sleep(TICK) => {}
            }
        }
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
        let (logs, log) = (Arc::clone(&self.logs), Arc::clone(&self.log));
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
        for (offset, unix_ms, record) in fetched.into_iter().flatten().flat_map(Page::rows) {
            if self.dealer.wanted() == Some(offset) {
                let key = Record::decode((offset, unix_ms, record.clone()))
                    .and_then(|one| Some(self.keys.hash_one(one.key(&definition.key)?)));
                let (record, skipped) = (Bytes::copy_from_slice(&record), std::mem::take(&mut self.skipped));
                self.dealer.offer(offset, key, record.len(), Deal { offset, unix_ms, record, attempt: 0, skipped });
            }
        }
    }

    fn handle(&mut self, pull: &Pull, asker: oneshot::Sender<Answer>) {
        let (now_ms, consumer) = (self.logs.clock.now_ms(), pull.consumer);
        self.dealer.hear(now_ms, consumer);
        self.idle_at_ms = now_ms + GROUP_IDLE_MS;
        for verdict in &pull.verdicts {
            self.unfinished.get_or_insert_with(|| Arc::clone(&self.logs.unfinished));
            match verdict.delay_ms {
                Some(delay_ms) => {
                    self.dealer.give_back(verdict.consumer, verdict.offset, now_ms.saturating_add(delay_ms));
                }
                None => self.dealer.acknowledge(verdict.offset),
            }
        }
        if pull.has_left {
            self.dealer.leave(consumer);
        }
        self.waiting.retain(|one| one.consumer != consumer || !pull.is_closed);
        let until_ms = if pull.prefetch > 0 { now_ms + millis(BEAT) } else { 0 };
        self.waiting.push(Waiting { consumer, prefetch: pull.prefetch as usize, until_ms, asker });
    }

    /// Deals, commits if that is due, and answers. Returns false if the commit has failed.
    async fn deal(&mut self) -> bool {
        let now_ms = self.logs.clock.now_ms();
        self.dealer.expire(self.listened_ms);
        self.listened_ms = now_ms;
        self.waiting.retain(|one| !one.asker.is_closed());
        self.waiting.iter().filter(|one| one.prefetch > 0).for_each(|one| self.dealer.hear(now_ms, one.consumer));
        let consumers: Vec<_> = self.waiting.iter().map(|one| (one.consumer, one.prefetch)).collect();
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
        for (one, hand) in std::mem::take(&mut self.waiting).into_iter().zip(hands) {
            if hand.is_empty() && now_ms < one.until_ms {
                self.waiting.push(one);
            } else {
                let deals = hand.into_iter().map(|(deal, attempt)| Deal { attempt, ..deal }).collect();
                let _its_leases_expire = one.asker.send(Answer { deals, ..Answer::default() });
            }
        }
        true
    }
}

impl Drop for Dealing {
    fn drop(&mut self) {
        self.charge.keep(&self.logs.budget, 0, 0);
    }
}
