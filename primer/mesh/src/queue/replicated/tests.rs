//! Tests for handling individual messages from another node.

use primer_core::{
    message::NEVER_MS,
    queue::{Overflow, Position, PushOutcome, QueueEvent, QueueTerms},
    time::SteadyTime,
};

use super::*;
use crate::copies::placement::Candidate;

const OWN: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const THEIRS: MessageId = MessageId { writer: 9, number: 1 };

/// A message with the deduplication ID `order-7`.
#[derive(Debug, Clone)]
struct Order;

impl QueueItem for Order {
    fn cost(&self) -> usize {
        1
    }

    fn expires_at_ms(&self) -> u64 {
        NEVER_MS
    }

    fn key(&self) -> Option<u64> {
        None
    }

    fn is_rejected_by_store(&self) -> bool {
        false
    }

    fn stub(&self) -> Option<(u64, u32)> {
        None
    }
}

impl Replicable for Order {
    fn unique_id(&self) -> Option<Box<[u8]>> {
        Some((*b"order-7").into())
    }

    fn published_unix_ms(&self) -> u64 {
        0
    }
}

/// Returns a two-node queue containing one locally published message.
fn with_one_order() -> (ReplicatedQueue<Order, ()>, Queue<Order>, Position) {
    let nodes = [OWN, OTHER].map(|node| Candidate { node, ..Candidate::default() });
    let view = Arc::new(ClusterView { own: OWN, nodes: nodes.into(), copies: 1, ..ClusterView::default() });
    let terms = QueueTerms {
        messages_max: 10,
        bytes_max: 10,
        overflow: Overflow::Reject,
        deliveries_max: 0,
        retry_delay_ms: Some(0),
        dedupe_window_ms: 60_000,
    };
    let mut queue = Queue::new(terms);
    let Ok(PushOutcome::New(position, _)) = queue.push(0, 4, None, Some(b"order-7"), Order) else {
        panic!("the message must be new")
    };
    let (mut replicated, _) =
        ReplicatedQueue::new("jobs".into(), 3, Arc::clone(&view), &mut queue, &Default::default());
    replicated.place(0, view, 2);
    (replicated, queue, position)
}

fn arrival(unique_id: Option<&[u8]>) -> IncomingCopy<'_> {
    IncomingCopy { message_id: THEIRS, unique_id, window_ms: 60_000, delay_ms: 0, due_at: None, published_unix_ms: 0 }
}

fn pass_events(replicated: &mut ReplicatedQueue<Order, ()>, queue: &mut Queue<Order>) {
    let mut events: Vec<QueueEvent<Order>> = Vec::new();
    queue.swap_events(&mut events);
    replicated.handle_events(0, queue, &events, true);
}

#[test]
fn remote_duplicate_completes_only_with_original() {
    let (mut replicated, mut queue, position) = with_one_order();
    assert_eq!(replicated.copies().handle_copy(0, &mut queue, OTHER, &arrival(Some(b"order-7"))), None);
    assert!(!replicated.replica.inspect().is_done(THEIRS, None), "the other node would delete its only copy");
    queue.replication().settle(None, &Bitmap::run(position.0, 1));
    pass_events(&mut replicated, &mut queue);
    assert!(replicated.replica.inspect().is_done(THEIRS, None));
}

/// Regression: a refill that outpaced the disk backed off for longer and longer, and took minutes.
#[test]
fn rejection_backoff_resets_when_copy_is_accepted() {
    let (ReplicatedQueue { mut replica, .. }, ..) = with_one_order();
    let pause_ms = |replica: &QueueReplica<_>| replica.refusal_ms.map(|(pause_ms, _)| pause_ms);
    replica.refuse(0);
    replica.refuse(10_000);
    assert_eq!(pause_ms(&replica), Some(2_000));
    replica.insert(1, THEIRS);
    replica.refuse(20_000);
    assert_eq!(pause_ms(&replica), Some(1_000));
}

#[test]
fn equally_delayed_copies_keep_their_order() {
    let (mut replicated, mut queue, _) = with_one_order();
    let mut due_ms = |now_ms, number| {
        let message_id = MessageId { number, ..THEIRS };
        let delayed = IncomingCopy {
            message_id,
            delay_ms: 1_000,
            due_at: Some(SteadyTime::from_ms(1_000 + number)),
            ..arrival(None)
        };
        now_ms + replicated.copies().handle_copy(now_ms, &mut queue, OTHER, &delayed).unwrap().delay_ms
    };
    assert!(due_ms(500, 1) < due_ms(500, 2));
}

#[test]
fn publish_is_rejected_only_when_required_copies_exceed_nodes() {
    let (replicated, ..) = with_one_order();
    let next = |copies, under_replicated| {
        replicated.next_message_id(Redundancy { copies, under_replicated, ..Redundancy::default() }).err()
    };
    assert_eq!(next(3, UnderReplicated::Reject), Some(Refused::TooFewCopies));
    assert_eq!(
        [next(2, UnderReplicated::Reject), next(3, UnderReplicated::Wait), next(3, UnderReplicated::Accept)],
        [None; 3]
    );
}
