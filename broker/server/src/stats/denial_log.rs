//! Logs rejected client actions, limited to a few lines per second so that a device that retries forever doesn't fill
//! the log.

use parking_lot::Mutex;

use crate::limits::DENIALS_PER_SECOND_MAX;

/// A rate-limited log of rejected client actions.
#[derive(Debug, Default)]
pub(crate) struct DenialLog(Mutex<SecondWindow>);

/// Line counts for one second.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct SecondWindow {
    number: u64,
    logged: u32,
    suppressed: u64,
}

impl DenialLog {
    /// Calls `write_line` unless the limit for the current second has been reached. The next line in a later second
    /// reports how many were suppressed. Create spans inside `write_line`, so a suppressed line costs nothing.
    pub(crate) fn log(&self, now_ms: u64, write_line: impl FnOnce()) {
        let (should_log, suppressed) = self.0.lock().take(now_ms / 1000);
        if suppressed > 0 {
            tracing::info!(parent: None, count = suppressed, "suppressed log lines about denied requests");
        }
        if should_log {
            write_line();
        }
    }
}

impl SecondWindow {
    /// Counts a rejection. Returns whether it should be logged, and the number of lines suppressed in an earlier
    /// second.
    fn take(&mut self, number: u64) -> (bool, u64) {
        let mut suppressed = 0;
        if self.number != number {
            suppressed = std::mem::replace(self, Self { number, ..Self::default() }).suppressed;
        }
        let should_log = self.logged < DENIALS_PER_SECOND_MAX;
        self.logged += u32::from(should_log);
        self.suppressed += u64::from(!should_log);
        (should_log, suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_over_per_second_limit_are_suppressed_and_counted() {
        let mut second = SecondWindow::default();
        let logged = (0..100).filter(|_| second.take(7).0).count();
        assert_eq!(logged, DENIALS_PER_SECOND_MAX as usize);
        assert_eq!(second.take(8), (true, 100 - u64::from(DENIALS_PER_SECOND_MAX)));
        assert_eq!(second.take(8), (true, 0));
        assert_eq!(second.take(99), (true, 0));
    }
}
