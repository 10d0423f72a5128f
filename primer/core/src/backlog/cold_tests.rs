use std::{cell::Cell, collections::BTreeMap, rc::Rc};

use proptest::prelude::*;

use super::*;

/// A message that counts as stored once it is committed.
#[derive(Debug, Clone)]
struct Letter {
    id: u64,
    cost: usize,
    expires_at_ms: u64,
    is_written: Rc<Cell<bool>>,
    is_rejected_by_store: Rc<Cell<bool>>,
}

impl PartialEq for Letter {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl BacklogItem for Letter {
    fn cost(&self) -> usize {
        self.cost
    }
    fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
    fn is_durable(&self) -> bool {
        true
    }
    fn is_rejected_by_store(&self) -> bool {
        self.is_rejected_by_store.get()
    }
    fn stub(&self) -> Option<(u64, u32)> {
        self.is_written.get().then_some((self.id, 1))
    }
}

fn letter(id: u64, cost: usize, expires_at_ms: u64) -> Letter {
    Letter { id, cost, expires_at_ms, is_written: Rc::default(), is_rejected_by_store: Rc::default() }
}

fn written(id: u64) -> Letter {
    let letter = letter(id, 1, u64::MAX);
    letter.is_written.set(true);
    letter
}

fn queue(messages_max: usize) -> Backlog<Letter> {
    Backlog::new(BacklogBounds { messages_max, bytes_max: usize::MAX, overflow: OverflowPolicy::DropOldest })
}

/// Loads the next message and leases it.
fn load_and_lease(queue: &mut Backlog<Letter>) -> Option<u64> {
    let next = queue.storage().next_to_load().next();
    if let Some(stub) = next {
        queue.storage().handle_loaded(stub.position, written(stub.reference));
    }
    queue.lease(0).map(|(_, letter)| letter.id)
}

#[test]
fn paged_out_backlog_reloads_in_order() {
    let mut queue = queue(10_000);
    for id in 0..1_000 {
        let _accepted = queue.push(0, written(id)).unwrap();
        if id % 100 == 99 {
            queue.memory_mut().page_out();
        }
    }
    assert_eq!((queue.len(), queue.bytes(), queue.inspect().ready_len()), (1_000, 1_000, 0));
    assert_eq!(queue.inspect().memory(), size_of::<StoredSpan>());
    let order: Vec<u64> = std::iter::from_fn(|| load_and_lease(&mut queue)).collect();
    assert_eq!(order, (0..1_000).collect::<Vec<_>>());
}

#[test]
fn unwritten_message_waits_behind_stored_ones() {
    let mut queue = queue(100);
    let _ = queue.push(0, written(0)).unwrap();
    queue.memory_mut().page_out();
    let late = letter(1, 1, u64::MAX);
    let _ = queue.push(0, late.clone()).unwrap();
    queue.memory_mut().page_out();
    assert_eq!((queue.storage().next_to_load().count(), queue.len()), (1, 2));
    late.is_written.set(true);
    queue.memory_mut().page_out();
    assert_eq!(queue.storage().next_to_load().count(), 2);
    assert_eq!((load_and_lease(&mut queue), load_and_lease(&mut queue)), (Some(0), Some(1)));
}

/// Regression test: a message that the store had rejected kept all later messages in memory.
#[test]
fn page_out_drops_messages_rejected_by_store() {
    let mut queue = queue(100);
    let refused = letter(1, 1, u64::MAX);
    for letter in [written(0), refused.clone(), written(2)] {
        let _accepted = queue.push(0, letter).unwrap();
    }
    refused.is_rejected_by_store.set(true);
    queue.memory_mut().page_out();
    assert_eq!((queue.len(), queue.bytes(), queue.storage().next_to_load().count()), (2, 2, 2));
}

#[test]
fn lost_and_evicted_messages_are_reported() {
    let mut queue = queue(100);
    for id in 0..5 {
        let _ = queue.push(0, written(id)).unwrap();
    }
    queue.memory_mut().page_out();
    assert!(queue.storage().handle_load_failure(Position(0)) && !queue.storage().handle_load_failure(Position(0)));
    queue.storage().evict(&RangeSet::new(), &(0..3).into());
    assert_eq!(queue.poll_dropped().evicted, 2);
    let left: Vec<u64> = queue.poll_removed().map(|(position, _)| position.0).collect();
    assert_eq!((left, queue.inspect().floor()), (vec![0, 1, 2], Position(3)));
}

#[test]
fn restored_backlog_resumes_at_saved_positions() {
    let mut queue = queue(100);
    queue.storage().restore_leased(Position(7), written(7));
    let mut stubs = Stubs::default();
    for position in [8, 9, 12] {
        let stub = Stub::exact(Position(position), (position, 1), 1, u64::MAX);
        stubs.insert(stub);
    }
    queue.storage().restore(stubs, PublisherIndex::new());
    queue.storage().skip_to(Position(20));
    let _ = queue.push(0, written(20)).unwrap();
    assert_eq!((queue.len(), queue.inspect().floor(), queue.last_position()), (5, Position(7), Position(20)));
    let order: Vec<u64> = std::iter::from_fn(|| load_and_lease(&mut queue)).collect();
    assert_eq!(order, [8, 9, 12, 20]);
    assert_eq!(queue.ack(Position(7)).map(|letter| letter.id), Some(7));
}

#[derive(Debug, Clone)]
enum Act {
    Push { cost: usize, ttl: u64 },
    Commit(usize),
    Chill,
    Load(bool),
    Lease,
    Ack(usize),
    Expire,
    Evict(u64),
    Tick(u64),
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        6 => (1_usize..5, 1_u64..40).prop_map(|(cost, ttl)| Act::Push { cost, ttl }),
        4 => (0_usize..8).prop_map(Act::Commit),
        3 => Just(Act::Chill),
        3 => any::<bool>().prop_map(Act::Load),
        4 => Just(Act::Lease),
        3 => (0_usize..8).prop_map(Act::Ack),
        1 => Just(Act::Expire),
        1 => (0_u64..40).prop_map(Act::Evict),
        1 => (1_u64..6).prop_map(Act::Tick),
    ]
}

proptest! {
    /// With any mix of in-memory and stored messages, each is leased once and in order. Every message ends up
    /// acknowledged, reported by [`Backlog::poll_removed`], or still queued, and the totals match.
    #[test]
    fn every_message_is_accounted_for(acts in proptest::collection::vec(act(), 0..150), messages_max in 2_usize..20) {
        let mut queue = queue(messages_max);
        let mut now = 0;
        let mut pushed = Vec::<Letter>::new();
        let mut acked = 0;
        let mut leased: Vec<Position> = Vec::new();
        let mut last = None;
        let mut left = 0;
        for act in acts {
            let pushed_before = pushed.len();
            match act {
                Act::Push { cost, ttl } => {
                    let letter = letter(pushed.len() as u64, cost, now + ttl);
                    if queue.push(now, letter.clone()).is_ok() {
                        prop_assert_eq!(queue.last_position().0, letter.id);
                        pushed.push(letter);
                    }
                }
                Act::Commit(n) => pushed.iter().filter(|letter| !letter.is_written.get()).take(n).for_each(|letter| {
                    letter.is_written.set(true);
                }),
                Act::Chill => queue.memory_mut().page_out(),
                Act::Load(is_intact) => {
                    let next = queue.storage().next_to_load().next();
                    if let Some(stub) = next {
                        if is_intact {
                            let loaded = pushed[usize::try_from(stub.reference).unwrap()].clone();
                            queue.storage().handle_loaded(stub.position, loaded);
                        } else {
                            prop_assert!(queue.storage().handle_load_failure(stub.position));
                        }
                    }
                }
                Act::Lease => {
                    if let Some((position, letter)) = queue.lease(now) {
                        prop_assert_eq!(position.0, letter.id);
                        prop_assert!(now <= letter.expires_at_ms && last < Some(letter.id), "out of order");
                        last = Some(letter.id);
                        leased.push(position);
                    }
                }
                Act::Ack(n) if n < leased.len() => {
                    prop_assert!(queue.ack(leased.remove(n)).is_some(), "a leased message was lost");
                    acked += 1;
                }
                Act::Ack(_) => {}
                Act::Expire => queue.expire(now),
                Act::Evict(below) => queue.storage().evict(&RangeSet::new(), &(below / 2..below).into()),
                Act::Tick(by) => now += by,
            }
            left += queue.poll_removed().count();
            prop_assert_eq!(queue.len() + acked + left, pushed.len());
            // Only a push can exceed the bounds, and only if all other messages are leased.
            let is_within = queue.len() <= messages_max;
            let is_alone = queue.len() <= queue.inspect().leased().count() + 1;
            prop_assert!(is_within || is_alone || pushed.len() == pushed_before);
            let floor = queue.inspect().floor();
            prop_assert!(leased.iter().all(|position| queue.get(*position).is_some() && *position >= floor));
            prop_assert_eq!(queue.bytes() == 0, queue.is_empty());
        }
        let DrainedBacklog { head, stored, tail } = queue.drain();
        let there: usize = head.len() + stored.len() + tail.len();
        prop_assert_eq!(there + acked + left, pushed.len());
    }
}

#[derive(Debug, Clone, Copy)]
enum Change {
    Insert,
    Write,
    Chill,
    Fill,
    LeaseAt,
    Lease,
    Unlease,
    Remove,
    UnleaseAll,
}

fn change() -> impl Strategy<Value = Change> {
    use Change::*;
    prop_oneof![
        15 => Just(Insert),
        35 => proptest::sample::select(&[Write, Chill, Fill, LeaseAt, Lease, Unlease, Remove]),
        1 => Just(UnleaseAll),
    ]
}

proptest! {
    /// Messages arrive and leave in any order, as in a cluster. The model tracks whether each position is leased.
    #[test]
    #[ignore = "slow"]
    fn access_by_position_matches_map_model(acts in proptest::collection::vec((change(), 0..40_u64), 0..200)) {
        let mut queue = queue(100);
        let mut letters = BTreeMap::<u64, Letter>::new();
        let mut model = BTreeMap::<u64, bool>::new();
        for (act, at) in acts {
            let position = Position(at);
            match act {
                Change::Insert if !letters.contains_key(&at) => {
                    letters.insert(at, letter(at, 1, u64::MAX));
                    queue.replication().insert(position, letters[&at].clone());
                    model.insert(at, false);
                }
                Change::Write => letters.range(at / 2..=at).for_each(|(_, letter)| letter.is_written.set(true)),
                Change::Chill => queue.memory_mut().page_out(),
                Change::Fill if letters.contains_key(&at) => {
                    queue.storage().handle_loaded(position, letters[&at].clone());
                }
                Change::LeaseAt => {
                    let is_in_memory = matches!(queue.inspect().peek(position), Some(ItemOrStub::Item(_)));
                    let is_ready = is_in_memory && model.get(&at) == Some(&false);
                    let leased = queue.replication().lease_at(position).map(|(_, letter)| letter.id);
                    prop_assert_eq!(leased, is_ready.then_some(at));
                    model.entry(at).and_modify(|is_leased| *is_leased |= is_ready);
                }
                Change::Lease => model.extend(queue.lease(0).map(|(position, _)| (position.0, true))),
                Change::Unlease => {
                    queue.unlease(position);
                    model.entry(at).and_modify(|is_leased| *is_leased = false);
                }
                Change::Remove => {
                    prop_assert_eq!(queue.replication().remove(position).is_some(), model.remove(&at).is_some());
                }
                Change::UnleaseAll => {
                    model.extend(queue.replication().unlease_all().into_iter().map(|at| (at.0, false)));
                }
                Change::Insert | Change::Fill => {}
            }
            let with = |is_leased| model.iter().filter(move |(_, is)| **is == is_leased).map(|(at, _)| Position(*at));
            prop_assert!(queue.inspect().positions().eq(with(true).chain(with(false))));
            let view = queue.inspect();
            prop_assert!(model.keys().all(|at| view.peek(Position(*at)).is_some() && view.floor().0 <= *at));
            prop_assert_eq!((queue.len(), queue.bytes()), (model.len(), model.len()));
        }
    }
}
