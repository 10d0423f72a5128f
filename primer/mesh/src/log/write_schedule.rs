//! Write schedule of the logs at one node: which turns of the driver look at the other nodes, and which ones write.
//!
//! With `sync = "background"`, a lone node answers appends before it writes them. Such records are *deferred*, until they
//! are many, until a tick, or until any other input needs a write.

use super::limits::{MOVE_BYTES, TICK_MS};

/// Timer of the driver.
#[derive(Debug, Default)]
pub struct WriteSchedule {
    tick_at_ms: u64,
    /// Number of bytes that were acknowledged without a write.
    deferred_bytes: usize,
}

/// Work of one turn, beside its inputs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Turn {
    /// Look at the other nodes before the inputs, and write after them.
    Tick,
    /// Write after the inputs.
    Write,
    /// Only answer.
    Defer,
}

impl WriteSchedule {
    /// Plans a turn. `deferrable` is the size of its inputs if all of them may be deferred. `needs_look` is true if
    /// they cannot be handled with the last view of the nodes.
    pub fn plan(&mut self, now_ms: u64, deferrable: Option<usize>, needs_look: bool) -> Turn {
        let deferred = deferrable.map(|bytes| self.deferred_bytes + bytes).filter(|bytes| *bytes <= MOVE_BYTES);
        let ends_deferral = deferred.is_none() && self.has_deferred();
        let turn = match deferred {
            _ if now_ms >= self.tick_at_ms || ends_deferral || needs_look => Turn::Tick,
            Some(_) => Turn::Defer,
            None => Turn::Write,
        };
        if turn == Turn::Tick {
            self.tick_at_ms = now_ms + TICK_MS;
        }
        self.deferred_bytes = deferred.filter(|_| turn == Turn::Defer).unwrap_or(0);
        turn
    }

    /// Returns true while a crash could take back records that were acknowledged. Readers must not see them.
    #[must_use]
    pub const fn has_deferred(&self) -> bool {
        self.deferred_bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_records_are_bounded_in_size_and_in_time() {
        let mut schedule = WriteSchedule::default();
        assert_eq!(schedule.plan(0, Some(1), false), Turn::Tick);
        assert_eq!(schedule.plan(1, None, false), Turn::Write);
        assert_eq!(schedule.plan(2, Some(MOVE_BYTES), false), Turn::Defer);
        assert_eq!(schedule.plan(3, Some(1), false), Turn::Tick);
        assert_eq!(schedule.plan(4, Some(1), false), Turn::Defer);
        assert!(schedule.has_deferred());
        assert_eq!(schedule.plan(3 + TICK_MS, Some(0), false), Turn::Tick);
        assert!(!schedule.has_deferred());
    }
}
