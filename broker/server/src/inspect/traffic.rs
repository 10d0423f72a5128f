//! Counters of one session, which change under the session's lock.

use std::cell::Cell;

/// Maximum number of marks of a backlog.
const MARKS_MAX: usize = 8;

/// Counters of a session. Only differences have a meaning, so the counters may wrap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Traffic<D = Cell<u32>> {
    pub(crate) bytes: u64,
    pub(crate) received: u64,
    pub(crate) sent: u32,
    pub(crate) dropped: D,
}

impl Traffic {
    pub(super) const fn snapshot(&self) -> Traffic<u32> {
        Traffic { bytes: self.bytes, received: self.received, sent: self.sent, dropped: self.dropped.get() }
    }

    pub(crate) const fn add_read(&mut self, bytes: usize, publishes: u64) {
        self.bytes += bytes as u64;
        self.received += publishes;
    }
}

/// Marks that give the age of a backlog: all messages below a position were there at a time. Oldest first.
#[derive(Debug, Default)]
pub(crate) struct Ages(Vec<(u64, u64)>);

impl Ages {
    /// Records the positions of a backlog: that of the oldest message, and that of the next message.
    pub(crate) fn mark(&mut self, now_ms: u64, floor: u64, next: u64) {
        self.0.retain(|(below, _)| *below > floor);
        if self.0.last().is_none_or(|(below, _)| *below < next) {
            self.0.push((next, now_ms));
        }
        if self.0.len() > MARKS_MAX {
            let closest = (1..MARKS_MAX).min_by_key(|at| self.0[at + 1].1 - self.0[at - 1].1);
            self.0.remove(closest.unwrap_or(1));
        }
    }

    /// Returns a lower bound for the age of the message at a position, in milliseconds.
    pub(crate) fn age_ms(&self, now_ms: u64, position: u64) -> Option<u64> {
        self.0.iter().find(|(below, _)| position < *below).map(|(_, at_ms)| now_ms.saturating_sub(*at_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_marks_give_an_age_that_is_close_and_never_too_high() {
        let mut ages = Ages::default();
        (0..1_000).for_each(|second| ages.mark(second, 0, second + 1));
        assert_eq!((ages.0.len(), ages.age_ms(1_000, 0)), (MARKS_MAX, Some(1_000)));
        assert!((0..1_000).all(|position| (750..=1_000).contains(&(ages.age_ms(1_000, position).unwrap() + position))));
    }
}
