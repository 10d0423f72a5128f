//! Errors of benchmark runs.

use std::{io, time::Duration};

/// Error that ends a run without a result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BenchError {
    /// The options contradict each other or are out of range.
    #[error("{0}")]
    Options(String),
    /// The host name of the broker has no address.
    #[error("cannot find the address of {host}")]
    Host {
        /// Host name given in the options.
        host: String,
        /// Error reported by the system.
        source: io::Error,
    },
    /// The process does not exist, or its usage cannot be read.
    #[error("no process {pid} whose CPU time and memory can be read")]
    Process {
        /// Process identifier given in the options.
        pid: u32,
    },
    /// Clients failed, and the run needs all clients.
    #[error("{stage}: {failed} of {of} clients failed; the first: {why}")]
    Clients {
        /// Current stage of the run.
        stage: &'static str,
        /// Number of failed clients.
        failed: u64,
        /// Number of all clients.
        of: u64,
        /// Error of the first failed client.
        why: String,
    },
    /// The run waits for an event, but makes no progress.
    #[error(
        "{stage}: nothing has happened for {} s, with {ready} of {of} clients ready, {sent} messages sent, \
         {answered} answered and {received} received", after.as_secs_f64()
    )]
    Stalled {
        /// Current stage of the run.
        stage: &'static str,
        /// Time without progress.
        after: Duration,
        /// Clients that have connected and subscribed.
        ready: u64,
        /// Number of all clients.
        of: u64,
        /// Messages sent.
        sent: u64,
        /// Messages acknowledged or refused.
        answered: u64,
        /// Messages received.
        received: u64,
    },
    /// The run was interrupted on request.
    #[error("{stage}: interrupted")]
    Interrupted {
        /// Current stage of the run.
        stage: &'static str,
    },
    /// The load generator itself failed.
    #[error("the load generator failed")]
    Worker(#[source] io::Error),
    /// A broker did not start.
    #[error("{broker} did not start: {command}")]
    Start {
        /// Name of the broker.
        broker: String,
        /// Command that starts the broker.
        command: String,
        /// Error reported by the system.
        source: io::Error,
    },
    /// A broker started, but accepts no connections.
    #[error("{broker} accepts no connections on port {port} after {} s: {command}", after.as_secs())]
    Silent {
        /// Name of the broker.
        broker: String,
        /// Command that starts the broker.
        command: String,
        /// Port on which the broker should listen.
        port: u16,
        /// Time waited for the broker.
        after: Duration,
    },
    /// A broker runs, but the bridge does not connect.
    #[error("the bridge of {broker} has not connected to port {{remote}} after {} s", after.as_secs())]
    NoBridge {
        /// Name of the broker.
        broker: String,
        /// Time waited for the bridge.
        after: Duration,
    },
}

impl BenchError {
    /// Returns the message with all causes.
    pub(crate) fn with_causes(&self) -> String {
        let mut text = self.to_string();
        let mut source = std::error::Error::source(self);
        while let Some(cause) = source {
            text = format!("{text}: {cause}");
            source = cause.source();
        }
        text
    }
}
