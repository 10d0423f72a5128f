//! The write schedule for a node's logs: which of the driver's turns check on the other nodes, and which ones write.
//!
//! With `sync = "background"`, a standalone node acknowledges appends before writing them. Such records are *deferred*
//! until enough have accumulated, the next tick occurs, or any other input requires a write.

use super::limits::{MOVE_BYTES, TICK_MS};

/// Decides when the driver ticks and writes.
#[derive(Debug, Default)]
pub struct WriteSchedule {
    tick_at_ms: u64,
    /// Number of bytes acknowledged but not yet written.
    deferred_bytes: usize,
}

/// What a turn does besides handling its inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TurnAction {
    /// Check on the other nodes before handling the inputs, and write afterwards.
    Tick,
    /// Write after handling the inputs.
    Write,
    /// Respond without writing.
    Defer,
}

impl WriteSchedule {
    /// Plans a turn. `deferrable` is the size of its inputs if they may all be deferred. `needs_fresh_view` is true if
    /// they require a fresh view of the nodes.
    pub fn plan(&mut self, now_ms: u64, deferrable: Option<usize>, needs_fresh_view: bool) -> TurnAction {
        let deferred = deferrable.map(|bytes| self.deferred_bytes + bytes).filter(|bytes| *bytes <= MOVE_BYTES);
        let ends_deferral = deferred.is_none() && self.has_deferred();
        let turn = match deferred {
            _ if now_ms >= self.tick_at_ms || ends_deferral || needs_fresh_view => TurnAction::Tick,
            Some(_) => TurnAction::Defer,
            None => TurnAction::Write,
        };
        if turn == TurnAction::Tick {
            self.tick_at_ms = now_ms + TICK_MS;
        }
        self.deferred_bytes = deferred.filter(|_| turn == TurnAction::Defer).unwrap_or(0);
        turn
    }

    /// Returns true while a crash could lose acknowledged records. Readers must not see those records.
    #[must_use]
    pub const fn has_deferred(&self) -> bool {
        self.deferred_bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_writes_are_bounded_by_size_and_time() {
        let mut schedule = WriteSchedule::default();
        assert_eq!(schedule.plan(0, Some(1), false), TurnAction::Tick);
        assert_eq!(schedule.plan(1, None, false), TurnAction::Write);
        assert_eq!(schedule.plan(2, Some(MOVE_BYTES), false), TurnAction::Defer);
        assert_eq!(schedule.plan(3, Some(1), false), TurnAction::Tick);
        assert_eq!(schedule.plan(4, Some(1), false), TurnAction::Defer);
        assert!(schedule.has_deferred());
        assert_eq!(schedule.plan(3 + TICK_MS, Some(0), false), TurnAction::Tick);
        assert!(!schedule.has_deferred());
    }
}
