//! Benchmarks for a session's queue, and for the memory shared by in-flight messages.
//!
//! Messages go through push, lease and acknowledgment one at a time, with either none or many others in flight.

use divan::{Bencher, black_box, black_box_drop};
use primer_core::{
    backlog::{Backlog, BacklogBounds, BacklogItem, OverflowPolicy},
    message::{Message, MessageFactory, MessageParts, NEVER_MS},
};

const BOUNDS: BacklogBounds =
    BacklogBounds { messages_max: 1_000_000, bytes_max: 1 << 30, overflow: OverflowPolicy::DropOldest };
const PAYLOAD: [u8; 64] = [b'x'; 64];

fn main() {
    // Use enough calls per sample to mask the clock's resolution; `--sample-size` overrides this.
    divan::Divan::default().sample_size(1000).config_with_args().main();
}

struct BenchItem(Message);

impl BacklogItem for BenchItem {
    fn cost(&self) -> usize {
        self.0.len()
    }

    fn expires_at_ms(&self) -> u64 {
        self.0.expires_at_ms()
    }
}

fn parts() -> MessageParts<'static> {
    MessageParts { topic: "bench/topic", properties: &[], payload: &PAYLOAD, expires_at_ms: NEVER_MS }
}

/// Pushes, leases and acknowledges one message while `in_flight` older messages are leased.
#[divan::bench(args = [0, 64, 512])]
fn push_lease_ack(bencher: Bencher<'_, '_>, in_flight: usize) {
    let message = Message::new(&parts());
    let mut queue = Backlog::new(BOUNDS);
    let mut leased = std::collections::VecDeque::new();
    let mut turn = move || {
        let accepted = queue.push(0, BenchItem(message.clone()));
        assert!(accepted.is_ok());
        leased.push_back(queue.lease(0).expect("a message is queued").0);
        if leased.len() > in_flight { queue.ack(leased.pop_front()?) } else { None }
    };
    (0..in_flight).for_each(|_| assert!(turn().is_none()));
    bencher.bench_local(turn);
}

/// Creates and drops a message whose memory is shared with the other messages from the same read.
#[divan::bench]
fn message_in_a_run(bencher: Bencher<'_, '_>) {
    let source = [b"bench/topic".as_slice(), b"id", &PAYLOAD].concat().repeat(40);
    let topic = std::str::from_utf8(&source[..11]).expect("the topic is valid UTF-8");
    let parts = MessageParts { topic, properties: &[], payload: &source[13..77], expires_at_ms: NEVER_MS };
    let mut run = MessageFactory::of(&source);
    bencher.bench_local(|| black_box_drop(run.message(black_box(&parts))));
}

/// Copies a message into its own allocation, as is done for an offline session.
#[divan::bench]
fn message_of_its_own(bencher: Bencher<'_, '_>) {
    let source = [b"bench/topic".as_slice(), b"id", &PAYLOAD].concat().repeat(40);
    let topic = std::str::from_utf8(&source[..11]).expect("the topic is valid UTF-8");
    let parts = MessageParts { topic, properties: &[], payload: &source[13..77], expires_at_ms: NEVER_MS };
    let message = MessageFactory::of(&source).message(&parts);
    bencher.bench_local(|| black_box_drop(black_box(&message).compact()));
}
