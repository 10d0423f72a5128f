//! Request to end a run early.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

/// Ends a run from outside, for example from a Ctrl-C handler. A run at a steady load reports the results so far; any
/// other run ends with an error. Both remove their data from the broker. Clones stop the same run.
#[derive(Debug, Clone, Default)]
pub struct Stop {
    is_asked: Arc<AtomicBool>,
}

impl Stop {
    /// Requests the end of the run.
    pub fn ask(&self) {
        self.is_asked.store(true, Ordering::Release);
    }

    /// Returns true if the end of the run was requested.
    #[must_use]
    pub fn is_asked(&self) -> bool {
        self.is_asked.load(Ordering::Acquire)
    }
}
