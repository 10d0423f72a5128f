//! Sends outbox messages to a sink, one batch at a time.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use primer::Delivery;
use primer_diagnostic::Diagnostic;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::{BatchVerdict, BatchWrite, Sink, SinkTarget};
use crate::{
    bridge::{Bridge, LinkDirectives},
    definition::BodyFormat,
    endpoint::RemoteKind,
    limits::{BATCH_BULK, BATCH_HTTP, BODY_BYTES, RECORD_BYTES, REFUSAL_PAUSE, SLOWNESS_MAX, STRIKES_MAX},
    link::GracefulClose,
    outbox::LaneConsumers,
    plan::BridgePlan,
    rate_limit::Throttle,
    status::Phase,
    triage::{RejectionKind, RemoteRejection, SendAttempt, Triage},
};

/// Why sending cannot continue, and the minimum delay that the remote requested.
type SinkFailure = (Diagnostic, Duration);

/// What has been learned about a remote, kept across connections.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct RemoteHistory {
    /// Number of recent timeouts. Each one halves the batch size and doubles the timeout.
    slowness: u32,
    /// Number of consecutive batches that the remote rejected with a [vague](RejectionKind::Vague) error.
    failures: u8,
}

/// Sends batches to one address. Dropping it puts its batches back in the outbox.
pub(crate) struct Batcher<'b> {
    bridge: &'b Bridge,
    index: usize,
    plan: Arc<BridgePlan>,
    address: usize,
    lanes: LaneConsumers,
    triage: &'b mut Triage,
    throttle: Throttle,
    /// The sink, if it is open and not owned by a write in progress.
    sink: Option<Box<dyn Sink>>,
    /// Batches to send, oldest first. A rejected batch is split until the offending messages are isolated.
    batches: VecDeque<Vec<SendAttempt>>,
    /// The write in progress for the first batch, and when it started.
    writing: Option<(BatchWrite, Instant)>,
    has_progress: bool,
    pub(crate) history: RemoteHistory,
    begun: Instant,
    /// True if the last batch was a single message and was rejected. The next message is likely to be rejected too, and
    /// sending it on its own avoids splitting a batch.
    sends_individually: bool,
    /// True once a message has caused the remote to fail. After that, the search for the next such message starts
    /// immediately.
    has_found_culprit: bool,
    /// True if the last batch contained a message that is stored on disk.
    was_stored: bool,
}

/// Returns the maximum number of messages in a batch.
fn batch_max(plan: &BridgePlan) -> usize {
    match plan.remote() {
        RemoteKind::Http { .. } if plan.definition.body == BodyFormat::Payload => 1,
        RemoteKind::Http { .. } => plan.definition.batch.unwrap_or(BATCH_HTTP),
        _ => plan.definition.batch.unwrap_or(BATCH_BULK),
    }
}

/// Returns how many messages to lease: one batch, plus the next one to read from disk.
fn prefetch(plan: &BridgePlan) -> usize {
    2 * batch_max(plan).max(BATCH_HTTP)
}

/// Estimates how many bytes a message adds to a batch.
fn estimated_batch_bytes(plan: &BridgePlan, delivery: &Delivery) -> usize {
    let len = delivery.message().len();
    match plan.remote() {
        RemoteKind::Http { .. } if plan.definition.body == BodyFormat::Json => 2 * len,
        RemoteKind::Kafka { .. } => len + RECORD_BYTES,
        _ => len,
    }
}

impl<'b> Batcher<'b> {
    pub(crate) fn new(
        bridge: &'b Bridge,
        index: usize,
        orders: &LinkDirectives,
        address: usize,
        history: RemoteHistory,
        triage: &'b mut Triage,
    ) -> Self {
        Self {
            bridge,
            index,
            plan: Arc::clone(&orders.plan),
            address,
            lanes: LaneConsumers::new(&orders.lanes, prefetch(&orders.plan)),
            triage,
            throttle: Throttle::default(),
            sink: None,
            batches: VecDeque::new(),
            writing: None,
            has_progress: false,
            history,
            begun: Instant::now(),
            sends_individually: false,
            has_found_culprit: false,
            was_stored: true,
        }
    }

    pub(crate) fn follow(&mut self, orders: &LinkDirectives, is_retry: bool) {
        self.plan = Arc::clone(&orders.plan);
        self.lanes.change(&orders.lanes, prefetch(&self.plan));
        if is_retry {
            self.lanes.close();
            self.triage.reset();
        }
    }

    /// Returns true if the remote has accepted any messages.
    pub(crate) const fn has_progress(&self) -> bool {
        self.has_progress
    }

    /// Sends until a write fails. Cancel safe.
    pub(crate) async fn run(&mut self) -> SinkFailure {
        loop {
            if let Err(failure) = self.step().await {
                return failure;
            }
        }
    }

    /// Waits for the write in progress, and sends the backlog if `closing` requests it.
    pub(crate) async fn finish(&mut self, closing: GracefulClose) -> Result<(), SinkFailure> {
        let rest = async {
            while self.writing.is_some() || closing.sends_backlog && self.lanes.backlog() > 0 {
                self.step().await?;
            }
            Ok(())
        };
        timeout_at(closing.until, rest).await.unwrap_or(Ok(()))
    }

    fn target(&self) -> SinkTarget {
        SinkTarget {
            plan: Arc::clone(&self.plan),
            address: self.address,
            dialer: Arc::clone(&self.bridge.dialer),
            patience: self.plan.definition.ack_timeout.0 * (1 << self.history.slowness),
        }
    }

    async fn step(&mut self) -> Result<(), SinkFailure> {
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
        match verdict {
            BatchVerdict::Accepted { except } => self.handle_acceptance(except),
            BatchVerdict::Rejected(rejection) => self.handle_rejection(rejection)?,
            BatchVerdict::Postponed(rejection, pause) => {
                self.report(&rejection);
                return Err((rejection.summary.into(), pause));
            }
        }
        self.report_connected(Some(took));
        if self.triage.is_rejecting_all() && self.plan.endpoints.len() > 1 && self.begun.elapsed() > REFUSAL_PAUSE.max {
            return Err(("remote is rejecting all messages".into(), Duration::ZERO)); // tries the next address
        }
        Ok(())
    }

    async fn open(&mut self) -> Result<(), SinkFailure> {
        self.sink = Some(self.target().open().await.map_err(|why| (why, Duration::ZERO))?);
        self.bridge.counters.lock().connects += 1;
        // A remote that fails every write doesn't count as connected.
        let has_failed = self.bridge.links.lock().get(&self.index).is_some_and(|state| state.error.is_some());
        if !has_failed || self.lanes.backlog() == 0 {
            self.report_connected(None);
        }
        Ok(())
    }

    /// Waits for the rate limit and for messages, then passes the first batch to the sink.
    async fn begin_write(&mut self) {
        if let Some(at) = self.throttle.wait_until(Instant::now()) {
            sleep_until(at).await;
        }
        while self.batches.is_empty() {
            self.lanes.review();
            let deadline = self.triage.deadline();
            let next = poll_fn(|cx| self.poll_batch(cx));
            let batch = match deadline {
                Some(deadline) => timeout_at(deadline, next).await.ok(),
                None => Some(next.await),
            };
            self.batches.extend(batch.filter(|batch| !batch.is_empty()));
        }
        // Sync first, so that a crash neither repeats the previous batch as well nor loses a message that the remote
        // already has. Neither applies to QoS 0 messages that are only in memory.
        let is_stored = self.batches.front().is_some_and(|batch| !batch.iter().all(|attempt| attempt.is_unpromised()));
        if is_stored || self.was_stored {
            // A disk failure raises its own alarm, and must not hold messages back.
            let _ = self.bridge.broker.node().sync().await;
        }
        self.was_stored = is_stored;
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

    /// Dequeues the next batch. It is empty if all of its messages have expired.
    fn poll_batch(&mut self, cx: &std::task::Context<'_>) -> Poll<Vec<SendAttempt>> {
        let definition = &self.plan.definition;
        let now = Instant::now();
        let now_ms = self.bridge.broker.node().backend().clock().now_ms();
        let by_rate = definition.rate.map_or(usize::MAX, |rate| rate.ceil() as usize);
        let count = if self.sends_individually {
            1
        } else {
            (batch_max(&self.plan).min(by_rate) >> self.history.slowness).max(1)
        };
        let mut bytes_left =
            definition.max_packet_size.map_or(BODY_BYTES, |size| size.bytes()) >> self.history.slowness;
        let mut batch = Vec::new();
        let mut has_expired = false;
        while batch.len() < count
            && let Some(attempt) = self.triage.next(cx, now, &mut self.lanes, |_| false)
        {
            let len = estimated_batch_bytes(&self.plan, &attempt);
            if attempt.message().is_expired(now_ms) {
                has_expired = true;
                drop(self.triage.withdraw(attempt).release()); // the queue counts it
            } else if len > bytes_left && !batch.is_empty() {
                self.triage.put_back(&mut self.lanes, attempt);
                break;
            } else {
                bytes_left = bytes_left.saturating_sub(len + 1);
                batch.push(attempt);
            }
        }
        // Expired suspects change the triage's deadline and reported problems, so the caller must check again.
        if has_expired {
            self.bridge.show(self.index, |state| self.triage.report(&mut state.problems));
        }
        if batch.is_empty() && !has_expired { Poll::Pending } else { Poll::Ready(batch) }
    }

    fn handle_acceptance(&mut self, except: Vec<(usize, RemoteRejection)>) {
        let now = Instant::now();
        let rejections = BTreeMap::from_iter(except);
        let mut accepted = Vec::new();
        // Handle rejections first, so that every message accepted in the same batch counts as evidence against them.
        for (index, attempt) in self.batches.pop_front().into_iter().flatten().enumerate() {
            match rejections.get(&index) {
                Some(rejection) => drop(self.triage.handle_rejection(now, &mut self.lanes, attempt, rejection)),
                None => accepted.push(attempt),
            }
        }
        self.has_progress |= !accepted.is_empty();
        self.sends_individually = false;
        self.bridge.counters.lock().acknowledged += accepted.len() as u64;
        Delivery::ack_all(Vec::from_iter(
            accepted.into_iter().map(|attempt| self.triage.handle_acceptance(now, attempt)),
        ));
        if !self.has_found_culprit && !self.triage.has_suspects() && self.batches.is_empty() {
            self.history.failures = 0;
        }
    }

    /// Splits a rejected batch, or passes it to triage if it has only one message.
    ///
    /// A vague error usually means that the remote is briefly down, so the whole batch is retried a few times first.
    /// This preserves order and reduces the load on the remote.
    fn handle_rejection(&mut self, rejection: RemoteRejection) -> Result<(), SinkFailure> {
        if rejection.kind == RejectionKind::Vague {
            self.history.failures = self.history.failures.saturating_add(1);
            if self.history.failures <= STRIKES_MAX {
                self.report(&rejection);
                return Err((rejection.summary.into(), Duration::ZERO));
            }
        }
        let mut batch = self.batches.pop_front().unwrap_or_default();
        if batch.len() > 1 {
            self.batches.push_front(batch.split_off(batch.len() / 2));
            self.batches.push_front(batch);
        } else if let Some(attempt) = batch.pop() {
            self.sends_individually = true;
            self.has_found_culprit |=
                self.triage.handle_rejection(Instant::now(), &mut self.lanes, attempt, &rejection);
        }
        Ok(())
    }

    /// Counts a rejection that ends the connection, and logs it unless the reason is the same as last time.
    fn report(&self, refusal: &RemoteRejection) {
        self.bridge.count_refusal(&refusal.reason);
        self.bridge.show(self.index, |state| {
            if state.logged.insert(String::new(), refusal.reason.clone()).as_ref() != Some(&refusal.reason) {
                tracing::warn!(error = refusal.to_string(), "remote rejected a batch; retrying");
            }
        });
    }

    fn report_connected(&self, took: Option<Duration>) {
        self.bridge.show(self.index, |state| {
            if state.phase != Phase::Connected {
                tracing::info!(address = state.address, "connected to remote");
            }
            state.phase = Phase::Connected;
            state.error = None;
            state.window = batch_max(&self.plan);
            state.ack_ms = took.map(|took| took.as_secs_f64() * 1e3);
            state.logged.clear();
            self.triage.report(&mut state.problems);
        });
    }
}

impl Drop for Batcher<'_> {
    fn drop(&mut self) {
        self.lanes.close();
        self.bridge.counters.lock().again += self.batches.front().map_or(0, Vec::len) as u64;
        self.batches.drain(..).flatten().for_each(|attempt| self.triage.handle_unanswered(attempt));
    }
}
