//! Messages of the outbox to a sink, one batch at a time.

use std::{collections::VecDeque, future::poll_fn, sync::Arc, task::Poll, time::Duration};

use primer::Delivery;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Refusal, Sink, Target, Verdict, Write};
use crate::{
    bridge::{Bridge, Orders},
    definition::Body,
    endpoint::Remote,
    lanes::Lanes,
    limits::{BATCH_BULK, BATCH_HTTP, BODY_BYTES, RECORD_BYTES, SLOWNESS_MAX},
    link::Closing,
    pace::Pace,
    plan::Plan,
    status::Phase,
};

/// Reason why sending cannot go on, and the least pause that the remote asks for.
type Failure = (String, Duration);

/// Sender to one address. Dropping the sender returns all messages to the outbox.
pub(crate) struct Batcher<'b> {
    bridge: &'b Bridge,
    index: usize,
    plan: Arc<Plan>,
    address: usize,
    lanes: Lanes,
    pace: Pace,
    /// The sink, while it is open and no write has it.
    sink: Option<Box<dyn Sink>>,
    /// Batches to send, oldest first. A batch that the remote refuses is split, until the bad messages are alone.
    batches: VecDeque<Vec<Delivery>>,
    /// Write of the first batch, and the time of its start.
    writing: Option<(Write, Instant)>,
    has_progress: bool,
    /// Number of recent time-outs, each of which has halved the batch and doubled the patience.
    pub(crate) slowness: u32,
}

/// Returns the maximum number of messages in a batch.
fn batch_max(plan: &Plan) -> usize {
    match plan.remote() {
        Remote::Http { .. } if plan.definition.body == Body::Payload => 1,
        Remote::Http { .. } => plan.definition.batch.unwrap_or(BATCH_HTTP),
        _ => plan.definition.batch.unwrap_or(BATCH_BULK),
    }
}

/// Returns the number of messages to lease: a batch, and the next one from the disk.
fn prefetch(plan: &Plan) -> usize {
    2 * batch_max(plan).max(BATCH_HTTP)
}

/// Estimates the bytes that a message adds to a batch.
fn weight(plan: &Plan, delivery: &Delivery) -> usize {
    let len = delivery.message().len();
    match plan.remote() {
        Remote::Http { .. } if plan.definition.body == Body::Json => 2 * len,
        Remote::Kafka { .. } => len + RECORD_BYTES,
        _ => len,
    }
}

impl<'b> Batcher<'b> {
    pub(crate) fn new(bridge: &'b Bridge, index: usize, orders: &Orders, address: usize, slowness: u32) -> Self {
        Self {
            bridge,
            index,
            plan: Arc::clone(&orders.plan),
            address,
            lanes: Lanes::new(&orders.lanes, prefetch(&orders.plan)),
            pace: Pace::default(),
            sink: None,
            batches: VecDeque::new(),
            writing: None,
            has_progress: false,
            slowness,
        }
    }

    pub(crate) fn follow(&mut self, orders: &Orders) {
        self.plan = Arc::clone(&orders.plan);
        self.lanes.change(&orders.lanes, prefetch(&self.plan));
    }

    /// Returns true if the remote has accepted messages.
    pub(crate) const fn has_progress(&self) -> bool {
        self.has_progress
    }

    /// Sends until a write fails. Cancel safe.
    pub(crate) async fn run(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.step().await {
                return failure;
            }
        }
    }

    /// Waits for the open write, and sends the backlog if `closing` says so.
    pub(crate) async fn finish(&mut self, closing: Closing) -> Result<(), Failure> {
        let rest = async {
            while self.writing.is_some() || closing.sends_backlog && self.lanes.backlog() > 0 {
                self.step().await?;
            }
            Ok(())
        };
        timeout_at(closing.until, rest).await.unwrap_or(Ok(()))
    }

    fn target(&self) -> Target {
        Target {
            plan: Arc::clone(&self.plan),
            address: self.address,
            dialer: Arc::clone(&self.bridge.dialer),
            patience: self.plan.definition.ack_timeout.0 * (1 << self.slowness),
        }
    }

    async fn step(&mut self) -> Result<(), Failure> {
        let Some((write, begun)) = &mut self.writing else {
            if self.sink.is_none() {
                return self.open().await;
            }
            self.begin_write().await;
            return Ok(());
        };
        let outcome = write.outcome.as_mut().await;
        let took = begun.elapsed();
        self.writing = None;
        let patience = self.plan.definition.ack_timeout.0;
        if took >= patience && outcome.is_err() {
            self.slowness = SLOWNESS_MAX.min(self.slowness + 1);
        } else if took < patience / 4 {
            self.slowness = self.slowness.saturating_sub(outcome.is_ok().into());
        }
        let (sink, verdict) = outcome.map_err(|why| (why, Duration::ZERO))?;
        self.sink = Some(sink);
        match verdict {
            Verdict::Accepted => self.handle_acceptance(),
            Verdict::Refused(refusal) => self.handle_refusal(&refusal),
            Verdict::Postponed(refusal, pause) => {
                self.report(&refusal);
                return Err((refusal.summary, pause));
            }
        }
        self.show_connected(Some(took));
        Ok(())
    }

    async fn open(&mut self) -> Result<(), Failure> {
        self.sink = Some(self.target().open().await.map_err(|why| (why, Duration::ZERO))?);
        self.bridge.counters.lock().connects += 1;
        // A remote that answers each write with an error is not connected.
        let has_failed = self.bridge.links.lock().get(&self.index).is_some_and(|state| state.error.is_some());
        if !has_failed || self.lanes.backlog() == 0 {
            self.show_connected(None);
        }
        Ok(())
    }

    /// Waits for the rate limit and for messages, and hands the first batch to the sink.
    async fn begin_write(&mut self) {
        if let Some(at) = self.pace.wait_until(Instant::now()) {
            sleep_until(at).await;
        }
        if self.batches.is_empty() {
            self.lanes.review();
            let batch = poll_fn(|cx| self.poll_batch(cx)).await;
            self.batches.push_back(batch);
        }
        // A crash must neither repeat the last batch as well, nor forget a message that the remote has.
        self.bridge.broker.node().sync().await;
        let Some((sink, batch)) = self.sink.take().zip(self.batches.front()) else { return };
        let write = sink.write(self.target(), batch);
        let definition = &self.plan.definition;
        let rate = definition.rate.map(|rate| rate / batch.len() as f64);
        let held = self.pace.spend(Instant::now(), rate, definition.rate_bytes.map(|size| size.0), write.bytes);
        let mut counters = self.bridge.counters.lock();
        counters.sent += batch.len() as u64;
        counters.held_s += held.as_secs_f64();
        self.writing = Some((write, Instant::now()));
    }

    fn poll_batch(&mut self, cx: &std::task::Context<'_>) -> Poll<Vec<Delivery>> {
        let definition = &self.plan.definition;
        let now = Instant::now();
        let now_ms = self.bridge.broker.node().backend().clock().now_ms();
        let by_rate = definition.rate.map_or(usize::MAX, |rate| rate.ceil() as usize);
        let count = (batch_max(&self.plan).min(by_rate) >> self.slowness).max(1);
        let mut room = definition.max_packet_size.map_or(BODY_BYTES, |size| size.bytes()) >> self.slowness;
        let mut batch = Vec::new();
        while batch.len() < count
            && let Some((delivery, _)) = self.lanes.next(cx, now, |_| false)
        {
            let len = weight(&self.plan, &delivery);
            if delivery.message().is_expired(now_ms) {
                drop(delivery.release()); // the queue counts it
            } else if len > room && !batch.is_empty() {
                self.lanes.put_back(delivery);
                break;
            } else {
                room = room.saturating_sub(len + 1);
                batch.push(delivery);
            }
        }
        if batch.is_empty() { Poll::Pending } else { Poll::Ready(batch) }
    }

    fn handle_acceptance(&mut self) {
        let batch = self.batches.pop_front().unwrap_or_default();
        self.has_progress = true;
        self.bridge.counters.lock().acknowledged += batch.len() as u64;
        Delivery::ack_all(batch);
    }

    fn handle_refusal(&mut self, refusal: &Refusal) {
        let mut batch = self.batches.pop_front().unwrap_or_default();
        if batch.len() > 1 {
            self.batches.push_front(batch.split_off(batch.len() / 2));
            self.batches.push_front(batch);
        } else if let Some(culprit) = batch.pop() {
            self.bridge.give_up(culprit, &refusal.reason, &refusal.to_string());
        }
    }

    /// Counts a passing refusal, and logs the first of each reason.
    fn report(&self, refusal: &Refusal) {
        self.bridge.count_refusal(&refusal.reason);
        self.bridge.show(self.index, |state| {
            if state.logged.insert(String::new(), refusal.reason.clone()).as_ref() != Some(&refusal.reason) {
                tracing::warn!("Bridge {}: {refusal}", self.bridge.name);
            }
        });
    }

    fn show_connected(&self, took: Option<Duration>) {
        self.bridge.show(self.index, |state| {
            if state.phase != Phase::Connected {
                tracing::info!("Bridge {}: connected to {}", self.bridge.name, state.address);
            }
            state.phase = Phase::Connected;
            state.error = None;
            state.window = batch_max(&self.plan);
            state.ack_ms = took.map(|took| took.as_secs_f64() * 1e3);
            state.logged.clear();
        });
    }
}

impl Drop for Batcher<'_> {
    fn drop(&mut self) {
        self.lanes.close();
        self.bridge.counters.lock().again += self.batches.front().map_or(0, Vec::len) as u64;
        self.batches.drain(..).flatten().for_each(|delivery| drop(delivery.release()));
    }
}
