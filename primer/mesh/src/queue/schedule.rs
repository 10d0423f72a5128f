//! Schedules the turns of a node's queues and their access to a saturated link. Queues are identified by number.

use std::collections::{BTreeSet, VecDeque};

use crate::limits::{MESH_TICK_MS, QUEUE_TICK_MS, QUEUES_PER_TURN_MAX};

/// The queues that have work to do.
#[derive(Debug, Default)]
pub struct QueueSchedule {
    /// Queues to run in the next turns.
    due: VecDeque<u64>,
    /// Queues to run at the next tick.
    later: BTreeSet<u64>,
    /// Queues whose older messages are being copied.
    behind: BTreeSet<u64>,
    ticked_ms: Option<u64>,
}

/// The work that remains for a queue after its turn.
#[derive(Debug, Clone, Copy, Default)]
pub struct RemainingWork {
    /// True if the queue sent messages and may have more to send immediately.
    pub has_more: bool,
    /// True if the queue is waiting for time to pass.
    pub is_waiting: bool,
    /// True if older or already acknowledged messages in the queue are still being copied.
    pub is_behind: bool,
}

impl QueueSchedule {
    /// Adds queues that have changed.
    pub fn add(&mut self, queues: impl IntoIterator<Item = u64>) {
        self.due.extend(queues);
    }

    /// Gives every queue on the node one turn after the view has changed.
    pub fn restart(&mut self, all: impl IntoIterator<Item = u64>) {
        self.due = all.into_iter().collect();
    }

    /// Returns true if a tick is due. Waiting queues then get a turn, unless many others are already due.
    pub fn tick(&mut self, now_ms: u64) -> bool {
        if self.ticked_ms.is_some_and(|at_ms| now_ms < at_ms + QUEUE_TICK_MS) {
            return false;
        }
        self.ticked_ms = Some(now_ms);
        if self.due.len() < QUEUES_PER_TURN_MAX {
            self.due.extend(std::mem::take(&mut self.later));
        }
        true
    }

    /// Removes and returns the queues to run in one host turn.
    pub fn take_due(&mut self) -> Vec<u64> {
        let due: Vec<u64> = self.due.drain(..self.due.len().min(QUEUES_PER_TURN_MAX)).collect();
        for queue in &due {
            self.behind.remove(queue);
        }
        due
    }

    /// Schedules a queue's next turn.
    pub fn end_turn(&mut self, queue: u64, leftover: RemainingWork) {
        if leftover.is_behind {
            self.behind.insert(queue);
        }
        if leftover.has_more {
            self.due.push_back(queue);
        } else if leftover.is_waiting || leftover.is_behind {
            self.later.insert(queue);
        }
    }

    /// Returns how long the host may sleep, in milliseconds, or `None` if queues are due.
    #[must_use]
    pub fn pause_ms(&self) -> Option<u64> {
        self.due.is_empty().then_some(if self.later.is_empty() { MESH_TICK_MS } else { QUEUE_TICK_MS })
    }

    /// Returns true if any queue's older messages are being copied, or if too many queues are due to know for sure.
    #[must_use]
    pub fn is_behind(&self) -> bool {
        !self.behind.is_empty() || self.due.len() >= QUEUES_PER_TURN_MAX
    }
}

/// Queues that take turns waiting for capacity on one link.
#[derive(Debug, Default)]
pub struct RoundRobin {
    waiting: BTreeSet<u64>,
    served: u64,
}

impl RoundRobin {
    /// Adds a queue unless it is already waiting.
    pub fn add(&mut self, queue: u64) {
        self.waiting.insert(queue);
    }

    /// Removes and returns the queue after the one served last, provided that one is waiting and `has_capacity` returns
    /// true.
    pub fn take_if(&mut self, has_capacity: impl FnOnce() -> bool) -> Option<u64> {
        self.served = *self.waiting.range(self.served + 1..).chain(&self.waiting).next().filter(|_| has_capacity())?;
        self.waiting.take(&self.served)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_queue_does_not_monopolize_full_link() {
        let mut line = RoundRobin::default();
        line.add(7);
        let mut served = Vec::new();
        for _ in 0..3 {
            line.add(1);
            served.extend(line.take_if(|| true));
        }
        assert_eq!(served, [1, 7, 1]);
    }

    #[test]
    fn waiting_queue_runs_on_next_tick() {
        let mut schedule = QueueSchedule::default();
        assert!(schedule.tick(0));
        schedule.end_turn(1, RemainingWork { is_behind: true, ..RemainingWork::default() });
        assert_eq!(schedule.pause_ms(), Some(QUEUE_TICK_MS));
        assert!(!schedule.tick(QUEUE_TICK_MS - 1) && schedule.is_behind());
        assert!(schedule.tick(QUEUE_TICK_MS));
        assert_eq!(schedule.take_due(), [1]);
        assert!(!schedule.is_behind());
    }
}
