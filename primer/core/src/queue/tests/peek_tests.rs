//! Tests of paging through a queue without modifying it.

use super::*;
use crate::limits::PEEK_MAX;

fn page(queue: &Queue<Letter>, from: u64, is_backward: bool) -> Vec<u64> {
    queue.inspect().peek(Position(from), is_backward, 7).iter().map(|seen| seen.position.0).collect()
}

#[test]
fn paging_visits_each_message_once_in_both_directions() {
    let mut random = Random::new(1);
    for _ in 0..50 {
        let mut queue = queue(TERMS);
        for id in 0..random.below(60) {
            let priority = u8::try_from(random.below(4)).unwrap();
            push_at(&mut queue, 0, priority, None, letter(id)).unwrap();
        }
        for position in 0..60 {
            if random.one_in(3) {
                queue.remove_one(Position(position));
            }
        }
        let all: Vec<u64> = queue.inspect().all_positions().numbers().collect();
        let mut seen = Vec::new();
        let mut from = 0;
        while let [.., last] = page(&queue, from, false)[..] {
            seen.extend(page(&queue, from, false));
            from = last + 1;
        }
        assert_eq!(seen, all);
        let mut seen = Vec::new();
        let mut from = Some(u64::MAX);
        while let Some([.., last]) = from.map(|from| page(&queue, from, true)).as_deref() {
            seen.extend(page(&queue, from.unwrap(), true));
            from = last.checked_sub(1);
        }
        seen.reverse();
        assert_eq!(seen, all);
    }
}

#[test]
fn peek_is_bounded_and_read_only() {
    let (mut queue, _, _) = served(TERMS, 1);
    push_all(&mut queue, 0..PEEK_MAX as u64 + 9);
    dispatch(&mut queue, 0);
    let seen = queue.inspect().peek(Position(0), false, usize::MAX);
    assert_eq!(seen.len(), PEEK_MAX);
    assert_eq!(seen[0].state, DeliveryState::Leased);
    assert_eq!((seen[1].state, seen[1].priority), (DeliveryState::Ready, 4));
    assert_eq!(seen[1].left, ItemOrStub::Item(letter(1)));
    assert!(queue.take_events().is_empty() && queue.inspect().peek(Position(0), true, 0).is_empty());
    check(&queue);
}
