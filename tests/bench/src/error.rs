//! Benchmark errors.

use std::{io, path::PathBuf, time::Duration};

/// An error that aborts a run without producing a result.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BenchError {
    /// The options contradict each other or are out of range.
    #[error("{0}")]
    Options(String),
    /// The directory to measure is not on a block device with write counters.
    #[error("cannot measure writes in {}: no block device found for its file system", .0.display())]
    NoBlockDevice(PathBuf),
    /// The broker's host name could not be resolved.
    #[error("failed to resolve host {host:?}")]
    Host {
        /// Host name given in the options.
        host: String,
        /// The underlying OS error.
        source: io::Error,
    },
    /// The file with the CA certificates is unreadable or invalid.
    #[error("failed to load CA certificates from {}", path.display())]
    CaFile {
        /// Path given in the options.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The process does not exist, or its usage cannot be read.
    #[error("failed to read CPU and memory usage of process {pid}")]
    Process {
        /// Process ID given in the options.
        pid: u32,
    },
    /// Some clients failed, and the run needs all of them.
    #[error("{stage}: {failed} of {of} clients failed; first error: {why}")]
    Clients {
        /// Current stage of the run.
        stage: &'static str,
        /// Number of failed clients.
        failed: u64,
        /// Total number of clients.
        of: u64,
        /// Error from the first client that failed.
        why: String,
    },
    /// The run stopped making progress while waiting for an event.
    #[error(
        "{stage}: no progress for {} s ({ready} of {of} clients ready, {sent} messages sent, \
         {answered} acknowledged or refused, {received} received)", after.as_secs_f64()
    )]
    Stalled {
        /// Current stage of the run.
        stage: &'static str,
        /// Time without progress.
        after: Duration,
        /// Clients that have connected and subscribed.
        ready: u64,
        /// Total number of clients.
        of: u64,
        /// Messages sent.
        sent: u64,
        /// Messages acknowledged or rejected.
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
    #[error("load generator failed")]
    Worker(#[source] io::Error),
    /// A broker failed to start.
    #[error("failed to start broker {broker:?} with `{command}`")]
    Start {
        /// Name of the broker.
        broker: String,
        /// Command that starts the broker.
        command: String,
        /// The underlying OS error.
        source: io::Error,
    },
    /// A broker started but is not accepting connections.
    #[error(
        "broker {broker:?} is not listening on port {port} after {} s (started with `{command}`)", after.as_secs()
    )]
    Silent {
        /// Name of the broker.
        broker: String,
        /// Command that starts the broker.
        command: String,
        /// Port on which the broker should listen.
        port: u16,
        /// How long the run waited for the broker.
        after: Duration,
    },
    /// A broker is running, but its bridge did not connect.
    #[error("bridge of broker {broker:?} did not connect to port {{remote}} within {} s", after.as_secs())]
    NoBridge {
        /// Name of the broker.
        broker: String,
        /// How long the run waited for the bridge.
        after: Duration,
    },
}

impl BenchError {
    /// Returns a hint on how to fix the error, if there is one.
    #[must_use]
    pub const fn hint(&self) -> Option<&'static str> {
        match self {
            Self::NoBlockDevice(_) => Some("choose a directory on ext4, f2fs or xfs, outside a container"),
            _ => None,
        }
    }

    /// Formats the error with its full chain of causes.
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
