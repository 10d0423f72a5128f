//! Tests of a queue's memory use.

use super::*;
use crate::queue::{group::ConsumerGroupState, priority_list::PriorityList};

/// A message that is never finished costs one entry, regardless of how many messages follow it.
#[test]
fn long_lease_pins_only_one_entry() {
    let (mut queue, group, _) = served(TERMS, 1);
    queue.consumers().attach(group, Credit { messages: 1, is_adaptive: false, lease_ms: None }).unwrap();
    push(&mut queue, letter(0));
    let long = dispatch(&mut queue, 0);
    for id in 1..50_000 {
        push(&mut queue, letter(id));
        queue.dispatch(0);
        given(queue.take_events())[0].ack(&mut queue);
    }
    check(&queue);
    assert!(
        queue.tracker.messages.lists[0].entries.len() < 100
            && queue.tracker.messages.lists[0].entries.capacity() < 1_024
    );
    assert_eq!((queue.len(), queue.inspect().floor()), (1, long[0].position));
}

#[test]
fn memory_is_released_after_burst() {
    let (mut queue, _, _) = served(TERMS, 1_000);
    push_all(&mut queue, 0..20_000);
    assert_eq!(drain(&mut queue, 0).len(), 20_000);
    assert!(queue.tracker.messages.lists[0].entries.capacity() <= 1_024);
    queue.memory_mut().release_idle_memory();
    assert_eq!((queue.tracker.messages.lists[0].entries.capacity(), queue.inspect().memory_bytes()), (0, 0));
}

/// Checks the size of an idle queue with one group and one consumer, after a busy period. A node can have a million
/// such queues. The sizes cover the structs and their lists.
#[test]
fn idle_queue_has_small_footprint() {
    let (mut queue, _, _) = served(TERMS, 1_000);
    push_all(&mut queue, 0..10_000);
    assert_eq!(drain(&mut queue, 0).len(), 10_000);
    queue.memory_mut().release_idle_memory();
    let group = queue.tracker.groups.get(0).unwrap();
    assert!(
        group.returned.is_empty()
            && group.delays.is_empty()
            && group.retries.is_none()
            && queue.tracker.messages.due.is_empty()
            && queue.dedupe.is_none()
    );
    let lists = queue.tracker.messages.lists.capacity() * size_of::<PriorityList<Letter>>();
    let group_bytes = group.consumers.capacity() * size_of::<group::ConsumerState>()
        + group.ring.capacity() * size_of::<ConsumerId>()
        + group.cursors.capacity() * size_of::<u64>()
        + group.leases.allocation_size();
    let bytes = (size_of::<Queue<Letter>>(), size_of::<ConsumerGroupState>(), lists, group_bytes);
    assert!(bytes.0 <= 384 && bytes.1 <= 384 && bytes.2 <= 256 && bytes.3 <= 256, "{bytes:?}");
}
