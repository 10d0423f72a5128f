//! Keep-alive limits and the schedule for checking them. A connection checks itself in `check_keep_alive` using
//! [`has_timed_out`], and disconnects its client with reason code 0x8D. The schedule wakes sleeping connections.
//!
//! The schedule has one entry per connection, in one list per tick. A timer per connection would use more memory than
//! the rest of an idle connection, and would need updating for every packet. An entry only triggers a check of the
//! session, which has the exact times. Entries for closed connections are dropped when they come due.

use std::collections::BTreeMap;

use primer::frontend::routing::SubscriberKey;

/// Resolution of the schedule. A silent client is disconnected up to one tick late.
const TICK_MS: u64 = 256;

/// Maximum delay for an entry, so entries for closed connections don't accumulate.
const RECHECK_MS: u64 = 60_000;

/// Returns the maximum time a client may stay silent in milliseconds, which is one and a half times the keep-alive
/// [MQTT-3.1.2-22].
pub(crate) fn silence_ms_max(keep_alive_s: u16) -> u32 {
    u32::from(keep_alive_s) * 1500
}

/// Returns true if a client last heard from at `heard_at_ms` has been silent for too long.
pub(crate) const fn has_timed_out(heard_at_ms: u64, silence_ms_max: u32, now_ms: u64) -> bool {
    silence_ms_max > 0 && now_ms >= heard_at_ms + silence_ms_max as u64
}

/// Locates a session in the registry without holding a reference to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SessionLocator {
    pub(crate) hash: u64,
    pub(crate) key: SubscriberKey,
}

/// A scheduled check of a connection. It owns no heap memory, because it may outlive its connection by a minute and
/// isn't charged to any budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeepAliveCheck {
    pub(crate) place: SessionLocator,
    /// The connection's number within its session.
    pub(crate) connection: u32,
}

/// Scheduled checks, by tick.
#[derive(Debug, Default)]
pub(crate) struct KeepAliveSchedule {
    by_tick: BTreeMap<u64, Vec<KeepAliveCheck>>,
}

impl KeepAliveSchedule {
    /// Schedules a check for when `due_ms` has passed, or earlier. Returns true if the check is due before all others.
    pub(crate) fn add(&mut self, now_ms: u64, due_ms: u64, note: KeepAliveCheck) -> bool {
        let tick = due_ms.min(now_ms + RECHECK_MS) / TICK_MS + 1;
        let is_first = self.by_tick.first_key_value().is_none_or(|(first, _)| tick < *first);
        self.by_tick.entry(tick).or_default().push(note);
        is_first
    }

    /// Removes and returns the next check that is due.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<KeepAliveCheck> {
        loop {
            let mut first = self.by_tick.first_entry()?;
            if *first.key() * TICK_MS > now_ms {
                return None;
            }
            match first.get_mut().pop() {
                Some(note) => return Some(note),
                None => drop(first.remove()),
            }
        }
    }

    /// Returns the time of the next check.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.by_tick.first_key_value().map(|(tick, _)| tick * TICK_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(number: u64) -> KeepAliveCheck {
        KeepAliveCheck { place: SessionLocator { hash: number, key: SubscriberKey(number) }, connection: 1 }
    }

    #[test]
    fn client_times_out_after_one_and_a_half_keep_alives() {
        assert!(!has_timed_out(100, silence_ms_max(2), 3_099));
        assert!(has_timed_out(100, silence_ms_max(2), 3_100));
    }

    #[test]
    fn checks_fire_within_one_tick_after_deadline() {
        let mut silences = KeepAliveSchedule::default();
        assert!(silences.add(0, 5_000, note(1)));
        assert!(!silences.add(0, 9_000, note(2)));
        assert!(silences.add(0, 1_500, note(3)));
        assert_eq!(silences.pop_due(1_500), None);
        assert_eq!(silences.pop_due(1_500 + TICK_MS), Some(note(3)));
        assert_eq!(silences.pop_due(5_000), None);
        assert!(silences.next_ms().is_some_and(|at| (5_001..=5_000 + TICK_MS).contains(&at)));
        assert_eq!(silences.pop_due(20_000), Some(note(1)));
        assert_eq!(silences.pop_due(20_000), Some(note(2)));
        assert_eq!((silences.pop_due(20_000), silences.next_ms()), (None, None));
    }

    #[test]
    fn distant_deadline_is_checked_periodically() {
        let mut silences = KeepAliveSchedule::default();
        silences.add(1_000, 90_000_000, note(1));
        assert_eq!(silences.pop_due(1_000 + RECHECK_MS + TICK_MS), Some(note(1)));
    }
}
