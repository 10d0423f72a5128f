//! One attempt at a job: decodes the payload, runs the handler under a renewed lease, and settles the delivery.

use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::sleep;
use tracing::{Instrument, warn, warn_span};

use super::job::{Job, JobError};
use crate::{
    definition::Durability,
    limits::RENEWALS_PER_LEASE,
    node::queue_handle::Queue,
    queue::{ConsumeOptions, Delivery, LeaseOver, Settled},
};

/// A delivery, and what its task needs to settle it.
pub(super) struct JobAttempt {
    pub(super) queue: Queue,
    pub(super) delivery: Delivery,
}

impl JobAttempt {
    /// Runs the job. If the handler panics or the future is dropped, the handler is dropped before the delivery, so the
    /// retry cannot overlap with this attempt.
    pub(super) async fn run<T, F>(self, handler: impl FnOnce(Job<T>) -> F)
    where
        T: DeserializeOwned,
        F: Future<Output = Result<(), JobError>>,
    {
        let (position, attempt) = (self.delivery.position().0, self.delivery.attempt());
        let span = warn_span!("job", queue = self.queue.name(), position, attempt);
        let work = async move {
            let lease = self.queue.definition().lease.unwrap_or(ConsumeOptions::LEASE);
            // The job may have waited in the consumer's buffer for part of its lease, or for all of it.
            if self.delivery.extend(lease).is_err() {
                return warn!("job lost its lease before it started; skipping it");
            }
            let handled = async {
                let running = handler(Job::decode(&self.delivery)?);
                running.await
            };
            let result = tokio::select! {
                biased;
                result = handled => result,
                LeaseOver = self.renew_lease(lease) => return warn!("job lost its lease; canceled the handler"),
            };
            self.settle(result).await;
        };
        work.instrument(span).await;
    }

    /// Renews the lease until it is lost.
    async fn renew_lease(&self, lease: Duration) -> LeaseOver {
        loop {
            sleep(lease / RENEWALS_PER_LEASE).await;
            if let Err(lost) = self.delivery.extend(lease) {
                return lost;
            }
        }
    }

    async fn settle(self, result: Result<(), JobError>) {
        let Self { queue, delivery } = self;
        match result {
            // An at-most-once job was settled when it was dispatched.
            Ok(()) if delivery.is_at_most_once() => {}
            Ok(()) => confirm(&queue, delivery.ack()).await,
            // Rejecting a message in a dead-letter queue would delete it.
            Err(error) if error.is_permanent() && !queue.shared_queue().is_dead() => {
                warn!(%error, "job failed permanently; moving it to the dead-letter queue");
                if delivery.is_at_most_once() {
                    copy_to_dead_letters(&queue, delivery, &error).await;
                } else {
                    confirm(&queue, delivery.reject(error)).await;
                }
            }
            Err(error) => {
                warn!(%error, will_retry = !delivery.is_last_attempt(), "job failed");
                delivery.fail(error);
            }
        }
    }
}

/// Waits until a job's outcome is as durable as a push to its queue.
async fn confirm(queue: &Queue, settled: Result<Settled, LeaseOver>) {
    let Ok(settled) = settled else { return warn!("job finished after losing its lease; it may run again") };
    if queue.definition().sync != Durability::Batch {
        return;
    }
    // The worker continues after a failed write, because finishing jobs is what frees space on a full disk. During a
    // shutdown, the store may already be closed, and `Node::shutdown` reports the result of the last write.
    if let Err(error) = settled.durable().await
        && !queue.node().backend().is_stopping()
    {
        warn!(%error, "failed to store the job's outcome; it may run again after a restart");
    }
}

/// Dead-letters an at-most-once job, which cannot be rejected because it has already left its queue.
async fn copy_to_dead_letters(queue: &Queue, delivery: Delivery, reason: &JobError) {
    let mut transaction = queue.node().transaction();
    if let Err((_, error)) = transaction.dead_letter(delivery, &reason.to_string()) {
        return warn!(%error, "failed to dead-letter job; discarding it");
    }
    if let Err(error) = transaction.commit().await {
        warn!(%error, "failed to dead-letter job; discarding it");
    }
}
