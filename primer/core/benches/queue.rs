//! Benchmarks for a queue with consumer groups: the cost per message from push to final acknowledgment.

use divan::{Bencher, counter::ItemsCount};
use primer_core::{
    message::{Message, MessageParts, NEVER_MS},
    queue::{
        Credit, DeliveryRef, GroupId, GroupOptions, Mode, Order, Overflow, Queue, QueueEvent, QueueItem, QueueTerms,
        Verdict,
    },
};

const TERMS: QueueTerms = QueueTerms {
    messages_max: 1_000_000,
    bytes_max: 1 << 30,
    overflow: Overflow::Reject,
    deliveries_max: 5,
    retry_delay_ms: Some(1_000),
    dedupe_window_ms: 0,
};

fn main() {
    // Use enough calls per sample to mask the clock's resolution; `--sample-size` overrides this.
    divan::Divan::default().sample_size(100).config_with_args().main();
}

#[derive(Clone)]
struct Letter {
    message: Message,
    key: Option<u64>,
}

impl QueueItem for Letter {
    fn cost(&self) -> usize {
        self.message.len()
    }
    fn expires_at_ms(&self) -> u64 {
        self.message.expires_at_ms()
    }
    fn key(&self) -> Option<u64> {
        self.key
    }
    fn is_rejected_by_store(&self) -> bool {
        false
    }
    fn stub(&self) -> Option<(u64, u32)> {
        None
    }
}

/// A queue whose messages are pushed, dispatched and acknowledged in batches.
struct QueueBench {
    queue: Queue<Letter>,
    letter: Letter,
    keys: u64,
    pushed: u64,
    events: Vec<QueueEvent<Letter>>,
    batch: usize,
}

impl QueueBench {
    fn new(groups: usize, consumers: usize, options: GroupOptions, batch: usize) -> Self {
        let parts =
            MessageParts { topic: "bench/topic", properties: &[], payload: &[b'x'; 64], expires_at_ms: NEVER_MS };
        let letter = Letter { message: Message::new(&parts), key: None };
        let mut queue = Queue::new(TERMS);
        for n in 0..groups {
            let (group, _) = queue
                .consumers()
                .add_group(&n.to_string(), options, false)
                .expect("the group count is within the limit");
            for _ in 0..consumers {
                let credit = Credit { messages: 1_000, is_adaptive: false, lease_ms: Some(30_000) };
                assert!(queue.consumers().attach(group, credit).is_some());
            }
        }
        let keys = if options.order == Order::ByKey { 1_000 } else { 0 };
        Self { queue, letter, keys, pushed: 0, events: Vec::new(), batch }
    }

    fn turn(&mut self) -> usize {
        let now_ms = self.pushed / 100;
        for _ in 0..self.batch {
            self.pushed += 1;
            let key = (self.keys > 0).then(|| self.pushed % self.keys);
            let letter = Letter { message: self.letter.message.clone(), key };
            assert!(self.queue.push(now_ms, 4, None, None, letter).is_ok());
        }
        self.queue.dispatch(now_ms);
        let mut events = std::mem::take(&mut self.events);
        self.queue.swap_events(&mut events);
        for event in events.drain(..) {
            if let QueueEvent::Deliver { group, consumer, lease: Some(lease), position, .. } = event {
                let receipt = DeliveryRef { group, consumer, position, lease };
                assert!(self.queue.end_lease(now_ms, receipt, Verdict::Ack).is_ok());
            }
        }
        self.queue.swap_events(&mut events);
        let done = events.len();
        events.clear();
        self.events = events;
        done
    }

    fn run(mut self, bencher: Bencher<'_, '_>) {
        let batch = self.batch;
        bencher.counter(ItemsCount::new(batch)).bench_local(move || assert!(self.turn() >= batch));
    }
}

const ANY: GroupOptions = GroupOptions { mode: Mode::AtLeastOnce, order: Order::Any };
const ONCE: GroupOptions = GroupOptions { mode: Mode::AtMostOnce, order: Order::Any };
const BY_KEY: GroupOptions = GroupOptions { mode: Mode::AtLeastOnce, order: Order::ByKey };

#[divan::bench(args = [1, 100])]
fn one_consumer(bencher: Bencher<'_, '_>, batch: usize) {
    QueueBench::new(1, 1, ANY, batch).run(bencher);
}

#[divan::bench(args = [1, 100])]
fn eight_consumers(bencher: Bencher<'_, '_>, batch: usize) {
    QueueBench::new(1, 8, ANY, batch).run(bencher);
}

#[divan::bench(args = [1, 100])]
fn by_key(bencher: Bencher<'_, '_>, batch: usize) {
    QueueBench::new(1, 8, BY_KEY, batch).run(bencher);
}

#[divan::bench(args = [1, 100])]
fn three_groups(bencher: Bencher<'_, '_>, batch: usize) {
    QueueBench::new(3, 1, ANY, batch).run(bencher);
}

/// At-most-once delivery, without leases and verdicts. Credit is returned in batches.
#[divan::bench(args = [1, 100])]
fn at_most_once(bencher: Bencher<'_, '_>, batch: usize) {
    let mut bench = QueueBench::new(1, 0, ONCE, batch);
    let (group, _) = bench.queue.consumers().add_group("0", ONCE, false).expect("the group already exists");
    let consumer = bench
        .queue
        .consumers()
        .attach(group, Credit { messages: 1_000, is_adaptive: false, lease_ms: None })
        .expect("this is the first consumer");
    let mut turn = move |group: GroupId| {
        assert!(bench.turn() <= 2 * batch);
        (0..batch).for_each(|_| bench.queue.consumers().handle_taken(0, group, consumer));
    };
    bencher.counter(ItemsCount::new(batch)).bench_local(move || turn(group));
}
