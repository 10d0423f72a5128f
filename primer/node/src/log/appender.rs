//! Sends records from this node to the head of a log.
//!
//! An appender numbers its records and keeps one request in flight, so that the head can recognize a retry. Records
//! that arrive in the meantime form the next request. Records are also batched here to reduce disk writes, once for the
//! whole chain.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use primer_core::{commit::Refused, message::MessageParts};
use primer_mesh::log::{
    appending::{AppendFailure, AppendFallback},
    limits::RECORD_OVERHEAD_BYTES,
    query::LogQuery,
    wire::{AppendReceipt, AppendRequest, Submission},
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    copies::{self, CopyWaiters},
    error::LogError,
    host::HasLogs,
    limits::{BACKLOG_BYTES_MAX, BEAT, CONGESTED_REQUESTS, DUPLICATE_WARNING_MS, OUTBOX_TIMEOUT, REQUEST_BYTES, RETRY},
    logs::Logs,
    outbox, record,
};
use crate::{
    budget::{Budget, Charge},
    cluster::{Confirmation, UnderReplicated},
    drops::{Reason, reason_of},
    log::host::LogHost,
    message::RecordOrigin,
    services::Handle,
    store::{Draft, Patience},
    system::random,
};

/// A node's entry point for appending to a log, for use by frontends.
#[derive(Debug)]
pub struct Appender {
    pub(super) log: String,
    id: u64,
    has_outbox: bool,
    record_bytes_max: Arc<AtomicUsize>,
    state: Mutex<AppenderState>,
    /// Notified for each record that arrives while a batch is being gathered.
    has_record: Notify,
    /// Earliest time of the next warning about duplicates.
    warn_at_ms: AtomicU64,
    waiters: Arc<CopyWaiters>,
    /// The confirmation from [`Self::when_forwarded`] whose wait has not started yet, which further callers can share.
    next_forwarding: Mutex<Option<Arc<Confirmation>>>,
    /// Held by the task that drains the outbox.
    pub(super) draining: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct AppenderState {
    chunks: VecDeque<AppendBatch>,
    bytes: usize,
    number: u64,
    is_running: bool,
    is_gathering: bool,
    is_closed: bool,
}

/// The records in one request.
#[derive(Debug)]
struct AppendBatch {
    request: AppendRequest,
    arrivals: Vec<RecordArrival>,
    charge: (Arc<Budget>, Charge),
    confirmations: Vec<Arc<Confirmation>>,
    receipt: Arc<OnceLock<AppendReceipt>>,
    result: Result<(), Refused>,
    /// Least patience of the publishers; `None` if none of them waits for an answer.
    patience: Option<Patience>,
}

/// The lowest patience among the publishers, or `None` if none of them is waiting for a response.
#[derive(Debug)]
struct RecordArrival {
    at_ms: u64,
    /// True if the publisher is waiting for an acknowledgment.
    is_awaited: bool,
}

/// Completes a confirmation when a task ends, even if the node stops and cancels the task.
struct ConfirmOnDrop(Arc<Confirmation>);

impl Drop for ConfirmOnDrop {
    fn drop(&mut self) {
        self.0.confirm(Ok(()));
    }
}

/// Whether records accepted by the log or the outbox have enough copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CopyStatus {
    Enough,
    TooFew,
}

/// A record that is being appended to a log.
#[derive(Debug)]
pub struct PendingAppend {
    /// Completes once all replicas have the record or it is in the outbox.
    pub confirmation: Arc<Confirmation>,
    /// True if so many records are queued that the publisher should pause until this one is confirmed.
    pub is_congested: bool,
    receipt: Arc<OnceLock<AppendReceipt>>,
    place: usize,
}

impl PendingAppend {
    /// Waits for the record's offset. The flag is false if the record was a duplicate.
    pub(super) async fn offset(self) -> Result<(u64, bool), Refused> {
        self.confirmation.wait().await?;
        self.receipt
            .get()
            .map(|receipt| {
                (
                    receipt.offset_of(self.place),
                    receipt.duplicates.binary_search_by_key(&self.place, |duplicate| duplicate.place as usize).is_err(),
                )
            })
            .ok_or(Refused::LogBlocked)
    }
}

impl AppendBatch {
    /// Responds to the publishers.
    fn finish(mut self, host: &Arc<LogHost>, result: Result<(), Refused>) {
        if let Err(why) = result {
            host.services.drops.add(reason_of(why), self.confirmations.len() as u64);
        }
        self.result = result;
    }

    /// Responds to the publishers that are not waiting for an acknowledgment, and returns the others' confirmations.
    fn into_awaited(mut self) -> Vec<Arc<Confirmation>> {
        self.mark_duplicates();
        let mut awaited = Vec::new();
        for (confirmation, arrival) in std::mem::take(&mut self.confirmations).into_iter().zip(&self.arrivals) {
            if arrival.is_awaited {
                awaited.push(confirmation);
            } else {
                confirmation.confirm(Ok(()));
            }
        }
        awaited
    }

    fn mark_duplicates(&self) {
        for duplicate in self.receipt.get().iter().flat_map(|receipt| &receipt.duplicates) {
            self.confirmations.get(duplicate.place as usize).inspect(|confirmation| confirmation.mark_duplicate());
        }
    }
}

impl Drop for AppendBatch {
    fn drop(&mut self) {
        self.charge.1.set(&self.charge.0, 0);
        self.mark_duplicates();
        // Confirm in reverse order, so that a connection finds all of its responses when it wakes up.
        self.confirmations.iter().rev().for_each(|confirmation| confirmation.confirm(self.result));
    }
}

impl Appender {
    pub(super) fn new(log: &str, has_outbox: bool, record_bytes_max: Arc<AtomicUsize>) -> Arc<Self> {
        Arc::new(Self {
            log: log.to_owned(),
            id: random(),
            has_outbox,
            record_bytes_max,
            state: Mutex::default(),
            has_record: Notify::new(),
            warn_at_ms: AtomicU64::new(0),
            waiters: Arc::default(),
            next_forwarding: Mutex::default(),
            draining: Default::default(),
        })
    }

    /// Returns the name of the log.
    #[must_use]
    pub fn log(&self) -> &str {
        &self.log
    }

    /// Starts appending a message. Records are appended in call order. `patience` is `None` if the publisher is not
    /// waiting for a response, in which case the confirmation does not guarantee anything.
    ///
    /// # Errors
    /// Fails if the record is invalid, or if memory or disk is full. The rejection is counted.
    pub fn append(
        self: &Arc<Self>,
        node: &impl HasLogs,
        message: &MessageParts<'_>,
        origin: RecordOrigin<'_>,
        patience: Option<Patience>,
    ) -> Result<PendingAppend, Refused> {
        self.append_at(node.log_host(), message, origin, patience)
    }

    pub(super) fn append_at(
        self: &Arc<Self>,
        host: &Arc<LogHost>,
        message: &MessageParts<'_>,
        origin: RecordOrigin<'_>,
        patience: Option<Patience>,
    ) -> Result<PendingAppend, Refused> {
        self.prepare(message, origin)
            .and_then(|submission| self.submit(host, submission, patience))
            .inspect_err(|why| host.services.drops.add(reason_of(*why), 1))
    }

    /// Appends a message at least once via the outbox, which holds it as soon as `draft` is durable. This is for wills
    /// and delayed messages, which are removed from their old location in the same draft.
    ///
    /// # Errors
    /// Returns the same errors as [`append`](Self::append).
    pub fn append_with(
        &self,
        node: &impl HasLogs,
        message: &MessageParts<'_>,
        origin: RecordOrigin<'_>,
        draft: &mut Draft,
    ) -> Result<(), Refused> {
        let host = node.log_host();
        let push = |record| {
            let mut request = AppendRequest { records: vec![record], ..AppendRequest::default() };
            outbox::date(host, &self.log, &mut request, std::iter::once(host.services.clock.now_ms()));
            outbox::push_in_draft(host, &self.log, &request, draft)
        };
        self.prepare(message, origin).and_then(push).inspect_err(|why| host.services.drops.add(reason_of(*why), 1))
    }

    /// Returns a confirmation that completes once the log has every record passed to [`append_with`](Self::append_with)
    /// so far, or `None` if there is no cluster. The outbox is only on one disk, so other nodes must keep their copies
    /// of a will or delayed message until then. The wait times out after a second, or immediately if the log is
    /// unreachable. It ends with a rejection if the records are left on a failed disk.
    ///
    /// Callers share a confirmation, and only one of them may [wait](Confirmation::wait) on it.
    #[must_use]
    pub fn when_forwarded(self: &Arc<Self>, node: &impl HasLogs) -> Option<Arc<Confirmation>> {
        let host = node.log_host();
        host.services.cluster()?;
        let mut next = self.next_forwarding.lock();
        let confirmation = next.get_or_insert_with(|| {
            let confirmation = Confirmation::of(1);
            let forwarding = ConfirmOnDrop(Arc::clone(&confirmation));
            host.logs().spawn(Arc::clone(self).await_forwarding(host.handle(), forwarding));
            confirmation
        });
        Some(Arc::clone(confirmation))
    }

    async fn await_forwarding(self: Arc<Self>, host: Handle<LogHost>, forwarding: ConfirmOnDrop) {
        sleep(RETRY).await; // the wills of one failed switch share a wait
        self.next_forwarding.lock().take();
        let is_forwarded = outbox::await_empty(&host, &self, BEAT).await;
        let failure = host.services.storage().and_then(|storage| storage.check_writable().err());
        if let Some(why) = failure.filter(|_| !is_forwarded) {
            forwarding.0.confirm(Err(why));
        }
    }

    pub(crate) fn prepare(&self, message: &MessageParts<'_>, origin: RecordOrigin<'_>) -> Result<Submission, Refused> {
        Some(record::submission(message, origin)?)
            .filter(|submission| submission.record.len() <= self.record_bytes_max.load(Ordering::Relaxed))
            .ok_or(Refused::RecordTooLarge)
    }

    pub(crate) fn submit(
        self: &Arc<Self>,
        host: &Arc<LogHost>,
        submission: Submission,
        patience: Option<Patience>,
    ) -> Result<PendingAppend, Refused> {
        let logs = host.logs();
        let bytes = submission.record.len() + submission.producer.len() + RECORD_OVERHEAD_BYTES;
        host.services.storage().map_or(Ok(()), |storage| storage.admits())?;
        let mut state = self.state.lock();
        let limits = [
            (state.is_closed || host.services.is_stopping(), Refused::Stopping),
            (logs.budget.is_spent(), Refused::MemoryFull),
            (state.bytes > BACKLOG_BYTES_MAX || logs.budget.excess(state.bytes) > 0, Refused::Overloaded),
        ];
        limits.into_iter().try_for_each(|(is_violated, why)| if is_violated { Err(why) } else { Ok(()) })?;
        let open = state.chunks.pop_back_if(|chunk| chunk.charge.1.bytes() + bytes <= self.request_bytes());
        let mut chunk = open.unwrap_or_else(|| AppendBatch {
            request: AppendRequest { appender: self.id, number: state.number, ..AppendRequest::default() },
            arrivals: Vec::new(),
            charge: (Arc::clone(&logs.budget), Charge::default()),
            confirmations: Vec::new(),
            receipt: Arc::default(),
            result: Err(Refused::Stopping),
            patience,
        });
        chunk.patience = chunk.patience.into_iter().chain(patience).min();
        let appending = PendingAppend {
            confirmation: Confirmation::of(1),
            is_congested: state.chunks.len() >= CONGESTED_REQUESTS,
            receipt: Arc::clone(&chunk.receipt),
            place: chunk.confirmations.len(),
        };
        chunk.charge.1.set(&logs.budget, chunk.charge.1.bytes() + bytes);
        chunk.confirmations.push(Arc::clone(&appending.confirmation));
        chunk.request.records.push(submission);
        chunk.arrivals.push(RecordArrival { at_ms: logs.clock.now_ms(), is_awaited: patience.is_some() });
        state.chunks.push_back(chunk);
        state.number += 1;
        state.bytes += bytes;
        if state.is_gathering {
            self.has_record.notify_one();
        }
        if !std::mem::replace(&mut state.is_running, true) {
            logs.spawn(Arc::clone(self).run(host.handle(), Arc::clone(&logs.unfinished)));
        }
        Ok(appending)
    }

    /// Closes the appender and rejects all queued records.
    pub(super) fn close(&self) {
        let waiting =
            std::mem::replace(&mut *self.state.lock(), AppenderState { is_closed: true, ..AppenderState::default() });
        drop(waiting);
        self.waiters.close();
    }

    pub(super) fn request_bytes(&self) -> usize {
        REQUEST_BYTES.min(self.record_bytes_max.load(Ordering::Relaxed))
    }

    /// Returns once all replicas have a request's records. Fails if the log has moved to a later `epoch`.
    pub(super) async fn send(
        &self,
        logs: &Arc<Logs>,
        request: AppendRequest,
        epoch: Option<u64>,
    ) -> Result<AppendReceipt, LogError> {
        self.ask(logs, LogQuery { append: Some(request), epoch, ..LogQuery::default() })
            .await
            .map(|(receipt, _)| receipt)
    }

    async fn ask(&self, logs: &Arc<Logs>, query: LogQuery) -> Result<(AppendReceipt, CopyStatus), LogError> {
        let log = logs.find(&self.log).await?;
        let answer = logs.ask_head(&log, &query).await?;
        let receipt = answer.receipt.ok_or(LogError::Blocked)?;
        let records = query.append.map(|request| request.records).unwrap_or_default();
        let end = receipt.offset.saturating_add(records.len().saturating_sub(receipt.duplicates.len()) as u64);
        log.state.lock().appended_end = end;
        if let Some(first) = receipt.duplicates.first() {
            self.count_duplicates(logs, receipt.duplicates.len(), records.get(first.place as usize));
        }
        let is_under_replicated = |host: &Handle<LogHost>| {
            answer.copies.is_some_and(|chain| copies::are_copies_too_few(host, &self.log, chain as usize))
        };
        let Some(host) = logs.host().filter(is_under_replicated) else { return Ok((receipt, CopyStatus::Enough)) };
        if copies::policy(&host) == UnderReplicated::Wait {
            let first = receipt.duplicates.iter().map(|duplicate| duplicate.offset).fold(receipt.offset, u64::min);
            self.waiters.add_offsets(first..end);
        }
        Ok((receipt, CopyStatus::TooFew))
    }

    fn count_duplicates(&self, logs: &Logs, count: usize, first: Option<&Submission>) {
        logs.host().inspect(|host| host.services.drops.add(Reason::Duplicate, count as u64));
        let now_ms = logs.clock.now_ms();
        let Some(first) = first.filter(|_| now_ms >= self.warn_at_ms.load(Ordering::Relaxed)) else { return };
        self.warn_at_ms.store(now_ms + DUPLICATE_WARNING_MS, Ordering::Relaxed);
        tracing::warn!(
            log = &*self.log,
            producer = first.producer.replace(char::is_control, " "),
            sequence = first.sequence,
            hint = "a producer that restarts its sequence numbers must send a new `primer-epoch`",
            "dropped duplicate log record"
        );
    }

    async fn run(self: Arc<Self>, host: Handle<LogHost>, _unfinished: Arc<()>) {
        while let Some(mut chunk) = self.gather(&host).await {
            // The policy governs acknowledgments, so it does not apply if no publisher is waiting for one.
            let under_replicated = chunk.patience.map_or(UnderReplicated::Accept, |_| copies::policy(&host));
            match (self.store(&host, &mut chunk, under_replicated).await, under_replicated) {
                // Wait even with enough copies, because a record may duplicate one that is still under-replicated.
                (Ok(copies), UnderReplicated::Wait) if copies == CopyStatus::TooFew || self.waiters.is_any() => {
                    self.waiters.add(host.logs(), &self.log, chunk.into_awaited());
                }
                // A replica failed during the append.
                (Ok(CopyStatus::TooFew), UnderReplicated::Reject) => chunk.finish(&host, Err(Refused::TooFewCopies)),
                (Ok(CopyStatus::TooFew), _) => {
                    let awaited = chunk.arrivals.iter().filter(|arrival| arrival.is_awaited);
                    host.queues.replicator.count_under_replicated(awaited.count() as u64);
                    chunk.finish(&host, Ok(()));
                }
                (stored, _) => chunk.finish(&host, stored.map(drop)),
            }
        }
    }

    /// Sends a request's records to the log, falling back to the outbox.
    async fn store(
        self: &Arc<Self>,
        host: &Arc<LogHost>,
        chunk: &mut AppendBatch,
        under_replicated: UnderReplicated,
    ) -> Result<CopyStatus, Refused> {
        if under_replicated == UnderReplicated::Reject && copies::is_chain_under_replicated(host, &self.log) {
            return Err(Refused::TooFewCopies);
        }
        // Without this wait, a steady stream of publishes could keep the outbox in use forever.
        let is_behind = self.has_outbox && !outbox::await_empty(host, self, BEAT / 2).await;
        let is_unawaited = chunk.patience.is_none();
        let clock = &host.services.clock;
        let waited_ms = chunk.arrivals.last().map_or(0, |last| clock.now_ms().saturating_sub(last.at_ms));
        let published_unix_ms = clock.wall_time().agreed().map(|unix_ms| unix_ms.saturating_sub(waited_ms));
        let query =
            LogQuery { append: Some(chunk.request.clone()), is_unawaited, published_unix_ms, ..LogQuery::default() };
        let sent = if is_behind {
            Err(LogError::Blocked)
        } else if self.has_outbox && host.services.cluster().is_some() {
            // The chain can be stuck on a link between two other nodes, which this node cannot see.
            timeout(OUTBOX_TIMEOUT, self.ask(host.logs(), query)).await.unwrap_or(Err(LogError::Blocked))
        } else {
            self.ask(host.logs(), query).await
        };
        let error = match sent {
            Ok((receipt, copies)) => return chunk.receipt.set(receipt).map(|()| copies).or(Err(Refused::LogBlocked)),
            Err(error) => error,
        };
        let failure = AppendFailure {
            was_unknown: matches!(error, LogError::Unknown(_)),
            is_known: host.logs().knows(&self.log),
            has_outbox: self.has_outbox,
            needs_more_copies: under_replicated == UnderReplicated::Reject
                && copies::are_copies_too_few(host, &self.log, 1),
        };
        match failure.fallback() {
            AppendFallback::Discard => Ok(CopyStatus::Enough),
            // The local disk may be the cause, and its error is more informative.
            AppendFallback::Refuse(Refused::LogBlocked) => {
                host.services.storage().map_or(Ok(()), |storage| storage.admits()).and(Err(Refused::LogBlocked))
            }
            AppendFallback::Refuse(why) => Err(why),
            AppendFallback::Outbox => {
                outbox::date(host, &self.log, &mut chunk.request, chunk.arrivals.iter().map(|arrival| arrival.at_ms));
                let position = outbox::push(host, self, &chunk.request).await?;
                let log = host.logs().catalog.borrow().named(&self.log);
                if let Some((log, queue)) = log.zip(outbox::find(host, &self.log)).filter(|_| !is_behind) {
                    let mut state = log.state.lock();
                    state.handle_failed_request(host.services.clock.now_ms());
                    state.provisional.record_unanswered(&chunk.request, outbox::key(&queue), position);
                }
                Ok(if copies::are_copies_too_few(host, &self.log, 1) { CopyStatus::TooFew } else { CopyStatus::Enough })
            }
        }
    }

    /// Returns the records for the next request, after waiting for the store's batching delay.
    async fn gather(&self, host: &Arc<LogHost>) -> Option<AppendBatch> {
        let began = Instant::now();
        loop {
            let until = {
                let mut state = self.state.lock();
                let open = state.chunks.front().filter(|_| state.chunks.len() == 1 && !host.services.is_stopping());
                let wait = host.services.storage().zip(open).map(|(storage, chunk)| {
                    storage.store().gather_time(chunk.patience.unwrap_or(Patience::Patient), chunk.confirmations.len())
                });
                let until = wait.map(|wait| began + wait).filter(|until| Instant::now() < *until);
                state.is_gathering = until.is_some();
                let Some(until) = until else { return state.next_chunk() };
                until
            };
            // Check again on either a new record or the deadline.
            let _ = timeout_at(until, self.has_record.notified()).await;
        }
    }
}

impl AppenderState {
    fn next_chunk(&mut self) -> Option<AppendBatch> {
        let chunk = self.chunks.pop_front();
        self.is_running = chunk.is_some();
        chunk.inspect(|chunk| self.bytes -= chunk.charge.1.bytes())
    }
}

/// A function that starts appending a record.
pub(crate) type PreparedRecord = Box<dyn FnOnce() -> Result<Arc<Confirmation>, Refused> + Send>;

/// Encodes a message for the log named by `address`, or for the logs bound to it.
pub(crate) fn prepare_records(
    host: &Arc<LogHost>,
    address: &str,
    message: &MessageParts<'_>,
    origin: RecordOrigin<'_>,
) -> Result<Vec<PreparedRecord>, Refused> {
    if host.logs.get().is_none() {
        return Ok(Vec::new());
    }
    let prepare = |appender: Arc<Appender>| -> Result<PreparedRecord, Refused> {
        let record = appender.prepare(message, origin)?;
        let host = host.handle();
        Ok(Box::new(move || Ok(appender.submit(&host, record, Some(Patience::Impatient))?.confirmation)))
    };
    host.appenders_for_topic(address)?.into_iter().map(prepare).collect()
}
