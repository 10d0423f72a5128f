//! Remotes that accept messages in batches: HTTP services, PostgreSQL and Kafka.
//!
//! A [`Sink`] knows how to write one batch. The [`Batcher`] does the rest for all sinks: it dequeues messages from the
//! outbox, isolates those that the remote rejects, and settles them.

mod batcher;
mod http;
#[cfg(any(feature = "postgres", feature = "kafka"))]
mod id;
#[cfg(feature = "kafka")]
mod kafka;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod rows;
#[cfg(feature = "postgres")]
mod unverified_tls;

use std::{pin::Pin, sync::Arc, time::Duration};

pub(crate) use self::batcher::{Batcher, RemoteHistory};
use primer_diagnostic::Diagnostic;

use crate::{
    bridge::Dialer,
    endpoint::{RemoteEndpoint, RemoteKind},
    plan::BridgePlan,
    triage::{RemoteRejection, SendAttempt},
};

/// An open connection to a remote.
pub(crate) trait Sink: Send {
    /// Encodes a batch and returns the write operation. The operation owns the sink, so it survives if a wait for it is
    /// canceled.
    fn write(self: Box<Self>, target: SinkTarget, batch: &[SendAttempt]) -> BatchWrite;
}

/// The sink and the remote's response, or the reason why there was no response.
type SinkResult = Result<(Box<dyn Sink>, BatchVerdict), Diagnostic>;

/// A write in progress for one batch.
pub(crate) struct BatchWrite {
    /// Size of the batch, for the rate limit.
    bytes: usize,
    outcome: Pin<Box<dyn Future<Output = SinkResult> + Send>>,
}

impl BatchWrite {
    fn new(bytes: usize, outcome: impl Future<Output = SinkResult> + Send + 'static) -> Self {
        Self { bytes, outcome: Box::pin(outcome) }
    }
}

/// A remote's response to a batch.
#[derive(Debug)]
enum BatchVerdict {
    /// The remote accepted all messages except those at these indexes.
    Accepted { except: Vec<(usize, RemoteRejection)> },
    /// The remote rejected the batch without saying whether one of the messages was the cause.
    Rejected(RemoteRejection),
    /// The remote is not accepting anything right now and asks for at least this delay. No message is blamed.
    Postponed(RemoteRejection, Duration),
}

/// One of a bridge's addresses, with everything a sink needs to reach it.
#[derive(Clone)]
pub(crate) struct SinkTarget {
    pub(crate) plan: Arc<BridgePlan>,
    /// Index of the address.
    pub(crate) address: usize,
    pub(crate) dialer: Dialer,
    /// How long to wait for a response.
    pub(crate) patience: Duration,
}

impl SinkTarget {
    fn endpoint(&self) -> &RemoteEndpoint {
        &self.plan.endpoints[self.address]
    }

    /// Connects, logs in and checks that the remote can accept messages, as far as is possible without sending any.
    pub(crate) async fn open(&self) -> Result<Box<dyn Sink>, Diagnostic> {
        Ok(match &self.endpoint().remote {
            RemoteKind::Http { .. } => Box::new(http::HttpSink::open(self).await?),
            #[cfg(feature = "postgres")]
            RemoteKind::Postgres(database) => Box::new(self.in_time(postgres::Postgres::open(self, database)).await?),
            #[cfg(feature = "kafka")]
            RemoteKind::Kafka { .. } => Box::new(self.in_time(kafka::Kafka::open(self)).await?),
            other => return Err(format!("this binary does not support batch writes to {}", other.kind()).into()),
        })
    }

    #[cfg(any(feature = "postgres", feature = "kafka"))]
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, Diagnostic>>) -> Result<T, Diagnostic> {
        let late = |_| Diagnostic::new("timed out waiting for the remote (`ack_timeout`)");
        tokio::time::timeout(self.patience, work).await.map_err(late)?
    }
}
