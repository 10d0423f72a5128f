//! A node's pending work for all its replicated sessions, and the under-replication alarm.

use std::{collections::BTreeSet, mem::take, sync::Arc};

use crate::limits::UNDER_REPLICATION_ALARM_MS_MIN;

/// Work for later turns. `W` identifies a waiting publisher.
#[derive(Debug)]
pub struct PendingWork<W> {
    /// Sessions whose replicas have reports to send, now or later.
    busy: Vec<Arc<str>>,
    /// Sessions whose rows must be applied again.
    deferred: BTreeSet<Box<str>>,
    /// Time of the next sweep over all sessions.
    sweep_at_ms: Option<u64>,
    /// The view number at the last sweep.
    swept_view: u64,
    /// Publishers that are waiting until all sessions are fully replicated again.
    awaiting_copies: Vec<W>,
}

impl<W> Default for PendingWork<W> {
    fn default() -> Self {
        Self {
            busy: Vec::new(),
            deferred: BTreeSet::new(),
            sweep_at_ms: None,
            swept_view: 0,
            awaiting_copies: Vec::new(),
        }
    }
}

impl<W> PendingWork<W> {
    /// Schedules a session whose replica has work to do.
    pub fn schedule(&mut self, client_id: Arc<str>) {
        self.busy.push(client_id);
    }

    /// Defers a session whose row cannot be applied right now.
    pub fn defer(&mut self, client_id: &str) {
        self.deferred.insert(client_id.into());
    }

    /// Schedules a sweep over all sessions, unless an earlier one is already scheduled.
    pub fn sweep_at(&mut self, at_ms: u64) {
        self.sweep_at_ms = Some(self.sweep_at_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    /// Registers a publisher that is waiting for all copies.
    pub fn await_copies(&mut self, waiter: W) {
        self.awaiting_copies.push(waiter);
    }

    /// Removes and returns the sessions whose replicas have work to do.
    pub fn take_busy(&mut self) -> Vec<Arc<str>> {
        take(&mut self.busy)
    }

    /// Removes and returns the sessions whose rows must be applied again.
    pub fn take_deferred(&mut self) -> Vec<Box<str>> {
        take(&mut self.deferred).into_iter().collect()
    }

    /// Returns true if the host must sweep all sessions, because a sweep is due or the view has changed.
    pub fn take_sweep(&mut self, now_ms: u64, view_number: u64) -> bool {
        let is_due = self.sweep_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        std::mem::replace(&mut self.swept_view, view_number) != view_number || is_due
    }

    /// Removes and returns the first `count` publishers that are waiting for copies.
    pub fn take_awaiting(&mut self, count: usize) -> Vec<W> {
        self.awaiting_copies.drain(..count.min(self.awaiting_copies.len())).collect()
    }

    /// Returns the number of publishers waiting for copies. Only those that were waiting before a turn may proceed
    /// after it.
    #[must_use]
    pub const fn awaiting(&self) -> usize {
        self.awaiting_copies.len()
    }

    /// Returns true if any replica has work to do.
    #[must_use]
    pub const fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }
}

/// An alarm that is raised by the first under-replicated message, and clears once all copies are complete and no new
/// message has been under-replicated for a while. Without that delay, a node with a bad disk would raise and clear it
/// for every message.
#[derive(Debug, Default)]
pub struct UnderReplicationAlarm {
    under_replicated: u64,
    raised_until_ms: u64,
    is_raised: bool,
}

impl UnderReplicationAlarm {
    /// Updates the alarm with the total number of under-replicated messages so far. Returns the new state if it
    /// changed.
    pub fn update(&mut self, now_ms: u64, under_replicated: u64, has_all_copies: bool) -> Option<bool> {
        if std::mem::replace(&mut self.under_replicated, under_replicated) != under_replicated {
            self.raised_until_ms = now_ms + UNDER_REPLICATION_ALARM_MS_MIN;
        }
        let is_raised = now_ms < self.raised_until_ms || self.is_raised && !has_all_copies;
        (std::mem::replace(&mut self.is_raised, is_raised) != is_raised).then_some(is_raised)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_raises_once_and_clears_when_fully_replicated() {
        let mut alarm = UnderReplicationAlarm::default();
        assert_eq!(alarm.update(0, 0, false), None, "no message has been under-replicated yet");
        assert_eq!(alarm.update(1, 1, true), Some(true));
        assert_eq!(alarm.update(2, 2, true), None);
        assert_eq!(alarm.update(9 * UNDER_REPLICATION_ALARM_MS_MIN, 2, false), None);
        assert_eq!(alarm.update(9 * UNDER_REPLICATION_ALARM_MS_MIN, 2, true), Some(false));
    }
}
