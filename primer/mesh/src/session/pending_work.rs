//! Work of a node for all its replicated sessions, and the alarm about missing copies.

use std::{collections::BTreeSet, mem::take, sync::Arc};

use crate::limits::UNDER_REPLICATION_ALARM_MS_MIN;

/// Work for later turns. `W` stands for a waiting publisher.
#[derive(Debug)]
pub struct PendingWork<W> {
    /// Sessions whose replicas have reports to send, now or later.
    busy: Vec<Arc<str>>,
    /// Sessions whose rows have to be carried out again.
    deferred: BTreeSet<Box<str>>,
    /// Time of the next look at all sessions.
    sweep_at_ms: Option<u64>,
    /// Number of the view at the last such look.
    swept_view: u64,
    /// Publishers that wait until all sessions have their copies again.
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
    /// Lists a session whose replica has work.
    pub fn schedule(&mut self, client_id: Arc<str>) {
        self.busy.push(client_id);
    }

    /// Lists a session whose row cannot be carried out now.
    pub fn defer(&mut self, client_id: &str) {
        self.deferred.insert(client_id.into());
    }

    /// Schedules a look at all sessions, unless an earlier one is due.
    pub fn sweep_at(&mut self, at_ms: u64) {
        self.sweep_at_ms = Some(self.sweep_at_ms.map_or(at_ms, |known| known.min(at_ms)));
    }

    /// Lets a publisher wait for all copies.
    pub fn await_copies(&mut self, waiter: W) {
        self.awaiting_copies.push(waiter);
    }

    /// Takes the sessions whose replicas have work.
    pub fn take_busy(&mut self) -> Vec<Arc<str>> {
        take(&mut self.busy)
    }

    /// Takes the sessions whose rows have to be carried out again.
    pub fn take_deferred(&mut self) -> Vec<Box<str>> {
        take(&mut self.deferred).into_iter().collect()
    }

    /// Returns true if the host has to look at all sessions: the time has come, or the view has changed.
    pub fn take_sweep(&mut self, now_ms: u64, view_number: u64) -> bool {
        let is_due = self.sweep_at_ms.take_if(|at_ms| *at_ms <= now_ms).is_some();
        std::mem::replace(&mut self.swept_view, view_number) != view_number || is_due
    }

    /// Takes the first `count` publishers that wait for copies.
    pub fn take_awaiting(&mut self, count: usize) -> Vec<W> {
        self.awaiting_copies.drain(..count.min(self.awaiting_copies.len())).collect()
    }

    /// Returns the number of publishers that wait for copies. Only those who waited before a turn may go on after it.
    #[must_use]
    pub const fn awaiting(&self) -> usize {
        self.awaiting_copies.len()
    }

    /// Returns true if any replica has work.
    #[must_use]
    pub const fn is_busy(&self) -> bool {
        !self.busy.is_empty()
    }
}

/// Alarm from the first under-replicated message until all copies are complete, and no new message has lacked one for a
/// while. A node with a bad disk would otherwise raise and clear it for each message.
#[derive(Debug, Default)]
pub struct UnderReplicationAlarm {
    short: u64,
    raised_until_ms: u64,
    is_raised: bool,
}

impl UnderReplicationAlarm {
    /// Takes the number of under-replicated messages so far. Returns the new state of the alarm if it has changed.
    pub fn update(&mut self, now_ms: u64, short: u64, has_all_copies: bool) -> Option<bool> {
        if std::mem::replace(&mut self.short, short) != short {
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
    fn the_alarm_is_raised_once_and_ends_only_with_all_copies() {
        let mut alarm = UnderReplicationAlarm::default();
        assert_eq!(alarm.update(0, 0, false), None, "no message has lacked a copy");
        assert_eq!(alarm.update(1, 1, true), Some(true));
        assert_eq!(alarm.update(2, 2, true), None);
        assert_eq!(alarm.update(9 * UNDER_REPLICATION_ALARM_MS_MIN, 2, false), None);
        assert_eq!(alarm.update(9 * UNDER_REPLICATION_ALARM_MS_MIN, 2, true), Some(false));
    }
}
