//! The stages of a shutdown: the request, the graceful stop, and force-closing the remaining connections.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Notify, futures::Notified};

/// Tracks shutdown progress.
#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    requested: Notify,
    stopping: AtomicBool,
    begun: Notify,
    cutting: AtomicBool,
}

impl Shutdown {
    /// Asks the host application to stop the broker after a `leave` command.
    pub(crate) fn request(&self) {
        self.requested.notify_one();
    }

    /// Waits for a [`request`](Self::request).
    pub(crate) fn requested(&self) -> Notified<'_> {
        self.requested.notified()
    }

    /// Waits for the next call of [`begin_stop`](Self::begin_stop).
    pub(crate) fn begun(&self) -> Notified<'_> {
        self.begun.notified()
    }

    pub(crate) fn begin_stop(&self) {
        self.stopping.store(true, Ordering::Relaxed);
        self.begun.notify_waiters();
    }

    pub(crate) fn begin_force_close(&self) {
        self.cutting.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Returns true once the grace period has expired.
    pub(crate) fn is_force_closing(&self) -> bool {
        self.cutting.load(Ordering::Relaxed)
    }
}
