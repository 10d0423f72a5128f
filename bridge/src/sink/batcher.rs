//! Messages of the outbox to a sink, one batch at a time.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use primer::Delivery;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{Refusal, Sink, Target, Verdict, Write};
use crate::{
    bridge::{Bridge, Orders},
    definition::Body,
    endpoint::Remote,
    limits::{BATCH_BULK, BATCH_HTTP, BODY_BYTES, RECORD_BYTES, SLOWNESS_MAX, STRIKES_MAX},
    link::Closing,
    outbox::LaneConsumers,
    plan::Plan,
    rate_limit::Throttle,
    status::Phase,
};

/// Number of messages in a row on which a remote may fail before it counts as down. It is below every prefetch.
const SUSPECTS_MAX: usize = BATCH_HTTP;

/// Reason why sending cannot go on, and the least pause that the remote asks for.
type Failure = (String, Duration);

/// Knowledge about a remote that outlasts a connection.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RemoteHistory {
    /// Number of recent time-outs, each of which has halved the batch and doubled the patience.
    slowness: u32,
    /// Number of batches in a row on which the remote has [failed](Verdict::Failed).
    failures: u8,
}

/// Sender to one address. Dropping the sender returns all messages to the outbox.
pub(crate) struct Batcher<'b> {
    bridge: &'b Bridge,
    index: usize,
    plan: Arc<Plan>,
    address: usize,
    lanes: LaneConsumers,
    throttle: Throttle,
    /// The sink, while it is open and no write has it.
    sink: Option<Box<dyn Sink>>,
    /// Batches to send, oldest first. A batch that the remote refuses is split, until the bad messages are alone.
    batches: VecDeque<Vec<Delivery>>,
    /// Write of the first batch, and the time of its start.
    writing: Option<(Write, Instant)>,
    has_progress: bool,
    pub(crate) history: RemoteHistory,
    /// Messages on which the remote has failed alone. They wait until it has taken another message.
    suspects: Vec<Delivery>,
    /// Number of the first batches that are such suspects, on their second trial.
    retrials: usize,
    /// True once the remote has failed because of a message. The search for the next such message then begins at once.
    has_found_culprit: bool,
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
    pub(crate) fn new(
        bridge: &'b Bridge,
        index: usize,
        orders: &Orders,
        address: usize,
        history: RemoteHistory,
    ) -> Self {
        Self {
            bridge,
            index,
            plan: Arc::clone(&orders.plan),
            address,
            lanes: LaneConsumers::new(&orders.lanes, prefetch(&orders.plan)),
            throttle: Throttle::default(),
            sink: None,
            batches: VecDeque::new(),
            writing: None,
            has_progress: false,
            history,
            suspects: Vec::new(),
            retrials: 0,
            has_found_culprit: false,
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
            patience: self.plan.definition.ack_timeout.0 * (1 << self.history.slowness),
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
            self.history.slowness = SLOWNESS_MAX.min(self.history.slowness + 1);
        } else if took < patience / 4 {
            self.history.slowness = self.history.slowness.saturating_sub(outcome.is_ok().into());
        }
        let (sink, verdict) = outcome.map_err(|why| (why, Duration::ZERO))?;
        self.sink = Some(sink);
        let has_failed = matches!(verdict, Verdict::Failed(_));
        match verdict {
            Verdict::Accepted { except } => self.handle_acceptance(except),
            Verdict::Failed(refusal) => self.handle_failure(refusal)?,
            Verdict::Refused(refusal) => self.handle_refusal(&refusal),
            Verdict::Postponed(refusal, pause) => {
                self.report(&refusal);
                return Err((refusal.summary, pause));
            }
        }
        if !has_failed {
            self.show_connected(Some(took));
        }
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
        if let Some(at) = self.throttle.wait_until(Instant::now()) {
            sleep_until(at).await;
        }
        if self.batches.is_empty() {
            self.lanes.review();
            let batch = poll_fn(|cx| self.poll_batch(cx)).await;
            self.batches.push_back(batch);
        }
        // A crash must neither repeat the last batch as well, nor forget a message that the remote has.
        // A failed disk has its own alarm, and is no reason to hold messages back.
        let _ = self.bridge.broker.node().sync().await;
        let Some((sink, batch)) = self.sink.take().zip(self.batches.front()) else { return };
        let write = sink.write(self.target(), batch);
        let definition = &self.plan.definition;
        let rate = definition.rate.map(|rate| rate / batch.len() as f64);
        let held = self.throttle.spend(Instant::now(), rate, definition.rate_bytes.map(|size| size.0), write.bytes);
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
        let count = (batch_max(&self.plan).min(by_rate) >> self.history.slowness).max(1);
        let mut room = definition.max_packet_size.map_or(BODY_BYTES, |size| size.bytes()) >> self.history.slowness;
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

    fn handle_acceptance(&mut self, except: Vec<(usize, Refusal)>) {
        let refusals = BTreeMap::from_iter(except);
        let mut accepted = Vec::new();
        for (index, delivery) in self.take_first_batch().into_iter().enumerate() {
            match refusals.get(&index) {
                Some(refusal) => self.bridge.give_up(delivery, &refusal.reason, &refusal.to_string()),
                None => accepted.push(delivery),
            }
        }
        self.has_progress = true;
        self.bridge.counters.lock().acknowledged += accepted.len() as u64;
        Delivery::ack_all(accepted);
        if !self.has_found_culprit && self.suspects.is_empty() && self.batches.is_empty() {
            self.history.failures = 0;
        }
        self.retrials += self.suspects.len();
        self.suspects.drain(..).rev().for_each(|suspect| self.batches.push_front(vec![suspect]));
    }

    fn take_first_batch(&mut self) -> Vec<Delivery> {
        self.retrials = self.retrials.saturating_sub(1);
        self.batches.pop_front().unwrap_or_default()
    }

    /// Tells a remote that is down from one that fails on certain messages.
    ///
    /// At first the batch only comes again, which keeps the order. Then it is split. A message is given up if the remote
    /// fails on it alone, takes a later message, and fails on it again.
    fn handle_failure(&mut self, refusal: Refusal) -> Result<(), Failure> {
        self.history.failures = self.history.failures.saturating_add(1);
        let is_searching = self.history.failures > STRIKES_MAX;
        let is_alone = self.batches.front().is_some_and(|batch| batch.len() == 1);
        let suspects = self.suspects.len() + 1;
        let has_later_message = suspects < self.lanes.backlog().min(SUSPECTS_MAX);
        if is_searching && (!is_alone || self.retrials > 0) {
            self.has_found_culprit |= is_alone;
            self.handle_refusal(&refusal);
            // The remote may be down again, so each verdict needs a success of its own before it.
            let untried = self.batches.drain(..std::mem::take(&mut self.retrials));
            self.suspects.extend(untried.flatten());
        } else if is_searching && has_later_message {
            self.suspects.extend(self.batches.pop_front().unwrap_or_default());
        } else {
            self.report(&refusal);
            return Err((refusal.summary, Duration::ZERO));
        }
        Ok(())
    }

    fn handle_refusal(&mut self, refusal: &Refusal) {
        let mut batch = self.take_first_batch();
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
        let unsent = self.suspects.drain(..).chain(self.batches.drain(..).flatten());
        unsent.for_each(|delivery| drop(delivery.release()));
    }
}
