//! Request to end a run early.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// Stops a run from outside, for example from a Ctrl-C handler. A steady-load run reports its results so far; any other
/// run returns an error. Either way, the run's data is removed from the broker. Clones stop the same run.
#[derive(Debug, Clone, Default)]
pub struct Stop {
    is_asked: Arc<AtomicBool>,
}

impl Stop {
    /// Asks the run to stop.
    pub fn ask(&self) {
        self.is_asked.store(true, Ordering::Release);
    }

    /// Returns true if a stop has been requested.
    #[must_use]
    pub fn is_asked(&self) -> bool {
        self.is_asked.load(Ordering::Acquire)
    }
}
