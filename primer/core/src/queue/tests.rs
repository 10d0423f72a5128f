//! Tests of the queue's guarantees, grouped by topic, and their shared helpers.

mod credit_tests;
mod dedupe_tests;
mod delivery_tests;
mod fold_tests;
mod group_tests;
mod invariants_tests;
mod key_tests;
mod memory_tests;
mod model_tests;
mod overflow_tests;
mod peek_tests;
mod schedule_tests;
mod steps_tests;
mod stored_tests;
mod worker_tests;

use std::{cell::Cell, rc::Rc};

use primer_random::Random;

use self::invariants_tests::check;
use super::*;

/// A message that counts as stored once it is written.
#[derive(Debug, Clone)]
pub(super) struct Letter {
    id: u64,
    cost: usize,
    expires_at_ms: u64,
    key: Option<u64>,
    user: Option<Arc<str>>,
    is_rejected_by_store: Rc<Cell<bool>>,
    /// Reference in the store, once the message has been written.
    reference: Rc<Cell<Option<u64>>>,
}

impl PartialEq for Letter {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl QueueItem for Letter {
    fn cost(&self) -> usize {
        self.cost
    }
    fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
    fn key(&self) -> Option<u64> {
        self.key
    }
    fn user(&self) -> Option<&Arc<str>> {
        self.user.as_ref()
    }
    fn is_rejected_by_store(&self) -> bool {
        self.is_rejected_by_store.get()
    }
    fn stub(&self) -> Option<(u64, u32)> {
        Some((self.reference.get()?, 1))
    }
}

fn letter(id: u64) -> Letter {
    Letter {
        id,
        cost: 1,
        expires_at_ms: u64::MAX,
        key: None,
        user: None,
        is_rejected_by_store: Rc::default(),
        reference: Rc::default(),
    }
}

fn keyed(id: u64, key: u64) -> Letter {
    Letter { key: Some(key), ..letter(id) }
}

fn written(id: u64) -> Letter {
    let letter = letter(id);
    letter.reference.set(Some(id));
    letter
}

const TERMS: QueueTerms = QueueTerms {
    messages_max: usize::MAX,
    bytes_max: u64::MAX,
    overflow: Overflow::Reject,
    deliveries_max: 0,
    retry_delay_ms: Some(0),
    dedupe_window_ms: 0,
};

const BY_KEY: GroupOptions = GroupOptions { mode: Mode::AtLeastOnce, order: Order::ByKey };
const ONCE: GroupOptions = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };

/// A delivery: the consumer, the message and the attempt.
#[derive(Debug, Clone, Copy)]
struct Given {
    group: GroupId,
    consumer: ConsumerId,
    lease: Option<LeaseId>,
    position: Position,
    attempts: Attempts,
    id: u64,
}

impl Queue<Letter> {
    fn set_prefetch(&mut self, group: GroupId, consumer: ConsumerId, messages: u32) {
        if let Some((credit, _)) = self.inspect().credit(group, consumer) {
            self.consumers().set_credit(group, consumer, Credit { messages, ..credit });
        }
    }
}

impl Given {
    fn attempt(&self) -> u32 {
        self.attempts.number()
    }

    fn receipt(&self) -> DeliveryRef {
        DeliveryRef { group: self.group, consumer: self.consumer, position: self.position, lease: self.lease.unwrap() }
    }

    fn settle(&self, queue: &mut Queue<Letter>, now_ms: u64, verdict: Verdict) -> Result<(), StaleLease> {
        queue.end_lease(now_ms, self.receipt(), verdict)
    }

    fn ack(&self, queue: &mut Queue<Letter>) {
        self.settle(queue, 0, Verdict::Ack).unwrap();
    }
}

fn credit(messages: u32) -> Credit {
    Credit { messages, is_adaptive: false, lease_ms: Some(10) }
}

fn queue(terms: QueueTerms) -> Queue<Letter> {
    Queue::new(terms)
}

/// Creates a queue with a group.
fn grouped(terms: QueueTerms, options: GroupOptions) -> (Queue<Letter>, GroupId) {
    let mut queue = queue(terms);
    let (group, _) = queue.consumers().add_group("workers", options, false).unwrap();
    (queue, group)
}

/// Creates a queue with one group and one consumer.
fn served(terms: QueueTerms, messages: u32) -> (Queue<Letter>, GroupId, ConsumerId) {
    let (mut queue, group) = grouped(terms, GroupOptions::default());
    let consumer = queue.consumers().attach(group, credit(messages)).unwrap();
    (queue, group, consumer)
}

fn push(queue: &mut Queue<Letter>, letter: Letter) -> Position {
    push_at(queue, 0, 4, None, letter).unwrap()
}

fn push_at(
    queue: &mut Queue<Letter>,
    now_ms: u64,
    priority: u8,
    due_ms: Option<u64>,
    letter: Letter,
) -> Result<Position, Refused> {
    match queue.push(now_ms, priority, due_ms, None, letter)? {
        PushOutcome::New(position, _) => Ok(position),
        PushOutcome::Duplicate(..) => panic!("unexpected duplicate: the message had no ID"),
    }
}

fn push_all(queue: &mut Queue<Letter>, ids: std::ops::Range<u64>) {
    for id in ids {
        push(queue, letter(id));
    }
}

/// Dispatches and returns the deliveries, discarding all other events.
fn dispatch(queue: &mut Queue<Letter>, now_ms: u64) -> Vec<Given> {
    queue.dispatch(now_ms);
    check(queue);
    given(queue.take_events())
}

/// Advances the time and dispatches.
fn tick(queue: &mut Queue<Letter>, now_ms: u64) -> Vec<Given> {
    queue.handle_timeout(now_ms);
    check(queue);
    dispatch(queue, now_ms)
}

fn given(events: Vec<QueueEvent<Letter>>) -> Vec<Given> {
    let given = events.into_iter().filter_map(|event| match event {
        QueueEvent::Deliver { group, consumer, lease, position, attempts, item } => {
            Some(Given { group, consumer, lease, position, attempts, id: item.id })
        }
        _ => None,
    });
    given.collect()
}

fn ids(given: &[Given]) -> Vec<u64> {
    given.iter().map(|given| given.id).collect()
}

/// Returns the messages that were finished since the last call, with the reasons.
fn fates(queue: &mut Queue<Letter>) -> Vec<(u64, EndReason)> {
    let ended = one_by_one(queue.take_events()).into_iter().filter_map(|event| match event {
        QueueEvent::Gone { position, fate, .. } | QueueEvent::Done { position, fate, .. } => Some((position.0, fate)),
        _ => None,
    });
    ended.collect()
}

/// Expands each multi-message event into single-message events.
fn one_by_one(events: Vec<QueueEvent<Letter>>) -> Vec<QueueEvent<Letter>> {
    let mut single = Vec::new();
    for event in events {
        match event {
            QueueEvent::AllDone { group, positions, fate } => {
                let done = |position| QueueEvent::Done { group, position, fate, attempts: 0, left: None };
                single.extend(positions.iter().map(Position).map(done));
            }
            QueueEvent::AllGone { positions, fate } => single.extend(positions.iter().map(Position).map(|position| {
                let left = ItemOrStub::Stub(Stub::exact(position, (0, 0), 0, 0));
                QueueEvent::Gone { group: None, position, fate, attempts: 0, left }
            })),
            event => single.push(event),
        }
    }
    single
}

/// Acknowledges deliveries until there are none left. Returns the message IDs in delivery order.
fn drain(queue: &mut Queue<Letter>, now_ms: u64) -> Vec<u64> {
    let mut all = Vec::new();
    loop {
        let given = tick(queue, now_ms);
        if given.is_empty() {
            return all;
        }
        for delivery in given {
            all.push(delivery.id);
            delivery.settle(queue, now_ms, Verdict::Ack).unwrap();
        }
    }
}
