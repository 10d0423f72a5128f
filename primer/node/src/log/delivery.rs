//! Deliveries to a log's consumer group, and how their verdicts reach the consumer's task.

use std::{sync::Arc, time::Duration};

use primer_core::queue::{Attempts, Verdict};
use primer_mesh::{
    log::query::{self, LogDispatch},
    queue::wire::VerdictKind,
};
use tokio::sync::mpsc;

use super::{logs::Logs, record::Record};
use crate::{
    clock::millis,
    queue::{LeaseOver, REASON_BYTES_MAX},
};

/// A record delivered to a consumer.
///
/// Dropping a delivery counts as a failed attempt, and the record is redelivered. If it was part of a batch, another
/// record may have caused the failure, so it is redelivered on its own.
///
/// The methods mirror those of a queue's [`Delivery`](crate::Delivery), but do not return a
/// [`Settled`](crate::Settled). The log commits the group's position within a second, without notifying consumers.
#[derive(Debug)]
#[must_use = "dropping a delivery causes it to be redelivered"]
pub struct LogDelivery {
    record: Record,
    skipped: u64,
    is_doubtful: bool,
    lease: LogLease,
}

/// The right to settle a delivered record, without the record itself.
#[derive(Debug)]
pub(crate) struct LogLease {
    consumer: u64,
    offset: u64,
    pub(crate) attempts: Attempts,
    /// The verdict to send if the lease is dropped, or `None` once the record is settled.
    if_dropped: Option<Verdict>,
    verdicts: VerdictSender,
}

/// A verdict, paired with a guard that delays the node's shutdown. A message without a verdict only wakes the task.
pub(super) type UnsentVerdict = (Option<query::LogVerdict>, Arc<()>);

/// Sends verdicts to a consumer's task.
#[derive(Debug, Clone)]
pub(super) struct VerdictSender(pub(super) mpsc::Sender<UnsentVerdict>, pub(super) Arc<Logs>);

impl VerdictSender {
    /// Fails if the task has ended or is too far behind.
    pub(super) fn send(&self, verdict: Option<query::LogVerdict>) -> Result<(), LeaseOver> {
        self.0.try_send((verdict, Arc::clone(&self.1.unfinished))).map_err(|_| LeaseOver)
    }
}

impl LogDelivery {
    /// Creates the delivery for a dispatch. A record that cannot be decoded is acknowledged and skipped.
    pub(super) fn of(dispatch: LogDispatch, consumer: u64, verdicts: &VerdictSender) -> Option<Self> {
        let mut lease = LogLease {
            consumer,
            offset: dispatch.offset,
            attempts: Attempts { failed: dispatch.attempt.saturating_sub(1), unanswered: dispatch.unanswered },
            if_dropped: Some(Verdict::Release),
            verdicts: verdicts.clone(),
        };
        let Some(record) = Record::decode((dispatch.offset, dispatch.unix_ms, dispatch.record)) else {
            // If the verdict is lost, the record is redelivered.
            let _ = lease.end(Verdict::Ack, None);
            return None;
        };
        Some(Self { record, skipped: dispatch.skipped, is_doubtful: dispatch.is_doubtful, lease })
    }

    /// Records that the delivery has been handed to the application, either alone or in a batch.
    pub(super) const fn mark_handed_out(&mut self, is_in_batch: bool) {
        self.lease.if_dropped = Some(if is_in_batch { Verdict::Abandon } else { Verdict::Nack { delay_ms: None } });
    }

    /// Acknowledges the record. The acknowledgment is committed within a second.
    ///
    /// # Errors
    /// Returns an error if this node knows that the lease has ended, because the group or log was deleted or the node
    /// has shut down. Only the head of the log can detect that a lease has timed out.
    pub fn ack(mut self) -> Result<(), LeaseOver> {
        self.lease.end(Verdict::Ack, None)
    }

    /// Returns the record to the group for redelivery after `delay`. This counts as a failed attempt.
    ///
    /// # Errors
    /// Returns the same errors as [`ack`](Self::ack).
    pub fn nack(mut self, delay: Duration) -> Result<(), LeaseOver> {
        self.lease.end(Verdict::Nack { delay_ms: Some(millis(delay)) }, None)
    }

    /// Moves the record to the dead-letter queue `$dead/$log/NAME`, recording `why` as the reason.
    ///
    /// # Errors
    /// Returns the same errors as [`ack`](Self::ack).
    pub fn reject(mut self, why: impl std::fmt::Display) -> Result<(), LeaseOver> {
        self.lease.end(Verdict::Reject, Some(&why.to_string()))
    }

    /// Returns the record to the group without counting a delivery attempt.
    ///
    /// # Errors
    /// Returns the same errors as [`ack`](Self::ack).
    pub fn release(mut self) -> Result<(), LeaseOver> {
        self.lease.end(Verdict::Release, None)
    }

    /// Passes the record on to the group's other consumers. Use this if the consumer is not allowed to read it.
    ///
    /// # Errors
    /// Returns the same errors as [`ack`](Self::ack).
    pub fn decline(mut self) -> Result<(), LeaseOver> {
        self.lease.if_dropped = None;
        let verdict = query::LogVerdict { is_declined: true, ..self.lease.verdict(VerdictKind::Release, None) };
        self.lease.verdicts.send(Some(verdict))
    }

    /// Resets the lease to expire `lease` from now. Has no effect if the log does not use leases.
    ///
    /// # Errors
    /// Returns the same errors as [`ack`](Self::ack).
    pub fn extend(&self, lease: Duration) -> Result<(), LeaseOver> {
        self.lease.extend(Some(lease))
    }

    /// Returns the attempt number. It starts at 1 and increases each time the record fails in this group.
    #[must_use]
    pub const fn attempt(&self) -> u32 {
        self.lease.attempts.number()
    }

    /// Returns `true` if a consumer in this group may already have received, or even processed, the record.
    #[must_use]
    pub const fn is_redelivered(&self) -> bool {
        self.is_doubtful || self.lease.attempts.is_redelivery()
    }

    /// Returns `true` if another node may have delivered the record, regardless of [`attempt`](Self::attempt).
    #[must_use]
    pub const fn is_doubtful(&self) -> bool {
        self.is_doubtful
    }

    /// Returns the number of preceding records that retention removed before the group could receive them.
    #[must_use]
    pub const fn skipped(&self) -> u64 {
        self.skipped
    }

    /// Returns the underlying record, which can be cloned and kept after the delivery is settled.
    #[must_use]
    pub const fn record(&self) -> &Record {
        &self.record
    }

    pub(crate) fn into_lease(self) -> LogLease {
        self.lease
    }
}

impl std::ops::Deref for LogDelivery {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}

impl LogLease {
    /// Returns the consumer's random ID.
    pub(crate) const fn consumer_key(&self) -> u64 {
        self.consumer
    }

    /// Settles the record. `why` is the reason for a rejection.
    pub(crate) fn end(&mut self, verdict: Verdict, why: Option<&str>) -> Result<(), LeaseOver> {
        if self.if_dropped.take().is_none() {
            return Ok(());
        }
        let (kind, time_ms) = VerdictKind::of(verdict);
        let reason = why.map(|why| why[..why.floor_char_boundary(REASON_BYTES_MAX)].to_owned());
        self.verdicts.send(Some(query::LogVerdict { reason, ..self.verdict(kind, time_ms) }))
    }

    /// Extends the lease by `time`, or by the default duration.
    pub(crate) fn extend(&self, time: Option<Duration>) -> Result<(), LeaseOver> {
        self.verdicts.send(Some(self.verdict(VerdictKind::Extend, time.map(millis))))
    }

    fn verdict(&self, kind: VerdictKind, time_ms: Option<u64>) -> query::LogVerdict {
        query::LogVerdict::new(self.consumer, self.offset, kind, time_ms)
    }
}

impl Drop for LogLease {
    fn drop(&mut self) {
        if let Some(verdict) = self.if_dropped {
            // If the verdict is lost, the record is redelivered.
            let _ = self.end(verdict, None);
        }
    }
}
