use proptest::prelude::*;

use super::*;

#[derive(Debug, Clone, PartialEq)]
struct Job {
    id: u32,
    cost: usize,
    expires_at_ms: u64,
}

impl BacklogItem for Job {
    fn cost(&self) -> usize {
        self.cost
    }
    fn expires_at_ms(&self) -> u64 {
        self.expires_at_ms
    }
}

fn job(id: u32) -> Job {
    Job { id, cost: 1, expires_at_ms: u64::MAX }
}

fn queue(messages_max: usize, overflow: OverflowPolicy) -> Backlog<Job> {
    Backlog::new(BacklogBounds { messages_max, bytes_max: usize::MAX, overflow })
}

#[test]
fn leased_message_is_kept_until_acked() {
    let mut queue = queue(10, OverflowPolicy::Reject);
    for id in 0..3 {
        let _accepted = queue.push(0, job(id)).unwrap();
    }
    let (first, _) = queue.lease(0).unwrap();
    let (second, _) = queue.lease(0).unwrap();
    assert_eq!(queue.ack(second).unwrap().id, 1, "an out-of-order ack must succeed");
    assert_eq!(queue.get(first).unwrap().id, 0);
    assert_eq!(queue.len(), 2);
    assert_eq!(queue.ack(first).unwrap().id, 0);
    assert_eq!(queue.ack(first), None);
    assert_eq!(queue.lease(0).unwrap().1.id, 2);
    assert!(queue.lease(0).is_none());
}

#[test]
fn reject_policy_keeps_existing_messages() {
    let mut queue = queue(2, OverflowPolicy::Reject);
    let _ = (queue.push(0, job(0)).unwrap(), queue.push(0, job(1)).unwrap());
    assert_eq!(queue.push(0, job(2)).unwrap_err(), Refused::QueueFull);
    assert_eq!(queue.lease(0).unwrap().1.id, 0);
    assert_eq!(queue.poll_dropped(), DropCounts { refused: 1, ..DropCounts::default() });
}

#[test]
fn drop_oldest_skips_leased_messages() {
    let mut queue = queue(3, OverflowPolicy::DropOldest);
    for id in 0..3 {
        let _accepted = queue.push(0, job(id)).unwrap();
    }
    let (leased, _) = queue.lease(0).unwrap();
    let _accepted = queue.push(0, job(3)).unwrap();
    assert_eq!(queue.get(leased).unwrap().id, 0);
    assert_eq!(queue.lease(0).unwrap().1.id, 2);
    assert_eq!(queue.poll_dropped().overflow, 1);
}

#[test]
fn expired_messages_are_dropped_before_live_ones() {
    let mut queue = queue(3, OverflowPolicy::DropOldest);
    let _ = queue.push(0, job(0)).unwrap();
    let _ = queue.push(0, Job { expires_at_ms: 5, ..job(1) }).unwrap();
    let _ = queue.push(0, job(2)).unwrap();
    let _ = queue.push(10, job(3)).unwrap();
    assert_eq!(queue.poll_dropped(), DropCounts { expired: 1, ..DropCounts::default() });
    let order: Vec<u32> = queue.drain().head.iter().map(|job| job.id).collect();
    assert_eq!(order, [0, 2, 3]);
}

#[test]
fn reject_policy_rejects_oversized_message() {
    let mut queue = Backlog::new(BacklogBounds { messages_max: 9, bytes_max: 10, overflow: OverflowPolicy::Reject });
    let _ = queue.push(0, job(0)).unwrap();
    assert!(queue.push(0, Job { cost: 11, ..job(1) }).is_err());
    assert_eq!(queue.len(), 1);
}

/// Regression test: once one message went unacknowledged, every later message leaked an entry, without bound.
#[test]
fn unacked_message_does_not_leak_entries() {
    let mut queue = queue(10, OverflowPolicy::Reject);
    let _accepted = queue.push(0, job(0)).unwrap();
    queue.lease(0).unwrap();
    for id in 1..100_000 {
        let _accepted = queue.push(0, job(id)).unwrap();
        let (position, _) = queue.lease(0).unwrap();
        queue.ack(position).unwrap();
    }
    assert!(queue.entries.len() <= 3 + GAPS_MAX && queue.entries.capacity() < 1024, "{}", queue.entries.len());
    assert_eq!(queue.get(Position(0)).unwrap().id, 0);
}

/// Messages that expired after the newest leased one do not prevent [`Backlog::unlease`].
#[test]
fn unlease_works_after_later_message_expires() {
    let mut queue = queue(10, OverflowPolicy::Reject);
    let _ = (queue.push(0, job(0)).unwrap(), queue.push(0, Job { expires_at_ms: 5, ..job(1) }).unwrap());
    let (first, _) = queue.lease(0).unwrap();
    assert!(queue.lease(6).is_none());
    queue.unlease(first);
    assert_eq!((queue.len(), queue.has_ready(), queue.get(first)), (1, true, None));
    let _ = queue.push(6, job(2)).unwrap();
    let order: Vec<u32> = std::iter::from_fn(|| queue.lease(6).map(|(_, job)| job.id)).collect();
    assert_eq!(order, [0, 2]);
}

/// A long backlog keeps its order despite out-of-order acknowledgments in front of it and trimming after the leased
/// messages.
#[test]
fn order_survives_out_of_order_acks_and_trimming() {
    let mut queue = queue(10_000, OverflowPolicy::DropOldest);
    for id in 0..10_000 {
        let _accepted = queue.push(0, job(id)).unwrap();
    }
    let leased: Vec<Position> = (0..500).map(|_| queue.lease(0).unwrap().0).collect();
    leased.iter().rev().take(499).for_each(|position| assert!(queue.ack(*position).is_some()));
    assert!(queue.leased_entries <= 3 + GAPS_MAX, "{}", queue.leased_entries);
    assert_eq!((queue.len(), queue.lease(0).unwrap().1.id), (9_501, 500));
    for id in 10_000..10_600 {
        let _accepted = queue.push(0, job(id)).unwrap();
    }
    let dropped = u32::try_from(queue.poll_dropped().overflow).unwrap();
    assert!(dropped >= 101, "{dropped}");
    let order: Vec<u32> = queue.drain().head.iter().map(|job| job.id).collect();
    let expected: Vec<u32> = [0, 500].into_iter().chain(501 + dropped..10_600).collect();
    assert_eq!(order, expected);
}

/// Regression test: a message too large for the queue emptied the queue before being rejected.
#[test]
fn oversized_message_does_not_trigger_trim() {
    let mut queue =
        Backlog::new(BacklogBounds { messages_max: 9, bytes_max: 10, overflow: OverflowPolicy::DropOldest });
    for id in 0..5 {
        let _accepted = queue.push(0, job(id)).unwrap();
    }
    assert!(queue.push(0, Job { cost: 11, ..job(9) }).is_err());
    assert_eq!((queue.len(), queue.poll_dropped().overflow), (5, 0));
}

#[derive(Debug, Clone)]
enum Act {
    Push { cost: usize, ttl: u64 },
    Lease,
    Ack(usize),
    Unlease,
    Expire,
    Tick(u64),
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        4 => (1_usize..5, 0_u64..20).prop_map(|(cost, ttl)| Act::Push { cost, ttl }),
        3 => Just(Act::Lease),
        3 => (0_usize..8).prop_map(Act::Ack),
        1 => Just(Act::Unlease),
        1 => Just(Act::Expire),
        1 => (1_u64..6).prop_map(Act::Tick),
    ]
}

proptest! {
    /// Checks the queue against a list of pushed messages. Every message ends up acknowledged, dropped and counted, or
    /// still queued. Leases are in order, and the totals match.
    #[test]
    fn every_message_is_accounted_for(
        acts in proptest::collection::vec(act(), 0..120),
        messages_max in 1_usize..8,
        bytes_max in 4_usize..24,
        reject in any::<bool>(),
    ) {
        let overflow = if reject { OverflowPolicy::Reject } else { OverflowPolicy::DropOldest };
        let mut queue = Backlog::new(BacklogBounds { messages_max, bytes_max, overflow });
        let mut now = 0;
        let mut pushed = 0_u32;
        let mut acked = 0_usize;
        let mut dropped = DropCounts::default();
        let mut leased: Vec<Position> = Vec::new();
        let mut last_leased = None;
        for act in acts {
            let pushed_before = pushed;
            match act {
                Act::Push { cost, ttl } => {
                    if queue.push(now, Job { id: pushed, cost, expires_at_ms: now + ttl }).is_ok() {
                        pushed += 1;
                    }
                }
                Act::Lease => {
                    if let Some((position, job)) = queue.lease(now) {
                        prop_assert!(now <= job.expires_at_ms);
                        prop_assert!(last_leased < Some(job.id), "out of order");
                        last_leased = Some(job.id);
                        leased.push(position);
                    }
                }
                Act::Ack(n) if n < leased.len() => {
                    prop_assert!(queue.ack(leased.remove(n)).is_some(), "a leased message was lost");
                    acked += 1;
                }
                Act::Unlease => {
                    if let Some(position) = leased.pop() {
                        queue.unlease(position);
                        let next = queue.entries.get(queue.leased_entries).and_then(|entry| entry.item.as_ref());
                        last_leased = next.and_then(|job| job.id.checked_sub(1));
                    }
                }
                Act::Ack(_) => {}
                Act::Expire => queue.expire(now),
                Act::Tick(by) => now += by,
            }
            let more = queue.poll_dropped();
            dropped.expired += more.expired;
            dropped.overflow += more.overflow;
            // Only a push can exceed the bounds, and only if all other messages are leased.
            let is_within = queue.len() <= messages_max && queue.bytes() <= bytes_max;
            let is_alone = !reject && queue.len() <= queue.inspect().leased().count() + 1;
            prop_assert!(is_within || is_alone || pushed == pushed_before);
            prop_assert!(leased.iter().all(|position| queue.get(*position).is_some()));
            let gone = acked + usize::try_from(dropped.expired + dropped.overflow).unwrap();
            prop_assert_eq!(queue.len() + gone, pushed as usize);
            let sum: usize = queue.entries.iter().filter_map(|entry| entry.item.as_ref()).map(|job| job.cost).sum();
            prop_assert_eq!(queue.bytes(), sum);
            prop_assert!(queue.entries.front().is_none_or(|entry| entry.item.is_some()), "gap at the front of the list");
            prop_assert!(queue.entries.iter().skip(queue.leased_entries).all(|entry| entry.item.is_some()));
        }
    }
}

/// A session that is not full accepts a message of any size from a queue, without trimming.
#[test]
fn append_exceeds_bounds_without_trimming() {
    let bounds = BacklogBounds { messages_max: 3, bytes_max: 100, overflow: OverflowPolicy::DropOldest };
    let mut queue = Backlog::new(bounds);
    let _accepted = queue.append(Job { cost: 60, ..job(0) });
    assert!(!queue.is_full());
    let _accepted = queue.append(Job { cost: 500, ..job(1) });
    assert!(queue.is_full(), "by bytes");
    assert_eq!((queue.len(), queue.bytes(), queue.poll_dropped()), (2, 560, DropCounts::default()));
}

/// Regression: one reload lowered the limit of a rejecting queue, and a second reload then let it trim down to that
/// limit.
#[test]
fn repeated_bounds_changes_never_trim_accepted_messages() {
    let mut queue = queue(100, OverflowPolicy::Reject);
    for id in 0..50 {
        let _accepted = queue.push(0, job(id)).unwrap();
    }
    let lower = |overflow| Arc::new(BacklogBounds { messages_max: 10, bytes_max: usize::MAX, overflow });
    assert!(queue.set_bounds(&lower(OverflowPolicy::Reject)));
    assert!(!queue.set_bounds(&lower(OverflowPolicy::DropOldest)));
    assert_eq!(queue.push(0, job(50)).unwrap_err(), Refused::QueueFull);
    assert_eq!(queue.len(), 50);
}
