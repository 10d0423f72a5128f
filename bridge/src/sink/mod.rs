//! Remotes that take messages in batches: HTTP services, PostgreSQL and Kafka.
//!
//! A [`Sink`] knows how to write one batch. The [`Batcher`] does the rest for all sinks: it takes the messages from the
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
    endpoint::{Endpoint, Remote},
    plan::Plan,
    triage::{Attempt, Rejection},
};

/// Open connection to a remote.
pub(crate) trait Sink: Send {
    /// Encodes a batch, and returns the write. The write owns the sink, and so outlives a cancelled wait for it.
    fn write(self: Box<Self>, target: Target, batch: &[Attempt]) -> Write;
}

/// The sink and the remote's answer, or the reason why there is no answer.
type Outcome = Result<(Box<dyn Sink>, Verdict), Diagnostic>;

/// Write of one batch.
pub(crate) struct Write {
    /// Size of the batch, for the rate limit.
    bytes: usize,
    outcome: Pin<Box<dyn Future<Output = Outcome> + Send>>,
}

impl Write {
    fn new(bytes: usize, outcome: impl Future<Output = Outcome> + Send + 'static) -> Self {
        Self { bytes, outcome: Box::pin(outcome) }
    }
}

/// Answer of a remote to a batch.
#[derive(Debug)]
enum Verdict {
    /// The remote has the messages, except for those at these indexes.
    Accepted { except: Vec<(usize, Rejection)> },
    /// The remote has rejected the batch, without saying whether one of the messages is the cause.
    Rejected(Rejection),
    /// The remote accepts nothing right now, and asks for at least this pause. No message is blamed.
    Postponed(Rejection, Duration),
}

/// One address of a bridge, with all that a sink needs to reach it.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) plan: Arc<Plan>,
    /// Index of the address.
    pub(crate) address: usize,
    pub(crate) dialer: Dialer,
    /// Time for an answer.
    pub(crate) patience: Duration,
}

impl Target {
    fn endpoint(&self) -> &Endpoint {
        &self.plan.endpoints[self.address]
    }

    /// Connects, logs in, and makes sure that the remote can take messages as far as that shows without any.
    pub(crate) async fn open(&self) -> Result<Box<dyn Sink>, Diagnostic> {
        Ok(match &self.endpoint().remote {
            Remote::Http { .. } => Box::new(http::Http::open(self).await?),
            #[cfg(feature = "postgres")]
            Remote::Postgres(database) => Box::new(self.in_time(postgres::Postgres::open(self, database)).await?),
            #[cfg(feature = "kafka")]
            Remote::Kafka { .. } => Box::new(self.in_time(kafka::Kafka::open(self)).await?),
            other => return Err(format!("this binary does not support batch writes to {}", other.kind()).into()),
        })
    }

    #[cfg(any(feature = "postgres", feature = "kafka"))]
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, Diagnostic>>) -> Result<T, Diagnostic> {
        let late = |_| Diagnostic::new("timed out waiting for the remote (`ack_timeout`)");
        tokio::time::timeout(self.patience, work).await.map_err(late)?
    }
}
