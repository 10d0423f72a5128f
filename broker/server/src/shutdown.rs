//! Stages of a broker's stop: the request, the graceful stop, and the cut of the remaining connections.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Notify, futures::Notified};

/// Progress of the stop.
#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    requested: Notify,
    stopping: AtomicBool,
    begun: Notify,
    cutting: AtomicBool,
}

impl Shutdown {
    /// Asks the program to stop the broker, after the command `leave`.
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

    pub(crate) fn begin_cut(&self) {
        self.cutting.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Returns true once the time for a graceful stop is over.
    pub(crate) fn is_cutting(&self) -> bool {
        self.cutting.load(Ordering::Relaxed)
    }
}
