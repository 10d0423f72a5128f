//! Rate limits for log lines that a single client or address can trigger repeatedly. Each gets a few lines, then one
//! summary line per minute. For example, two devices with the same client ID disconnect each other thousands of times
//! per second.

use std::{
    collections::HashMap,
    hash::{BuildHasher, Hash},
};

use parking_lot::Mutex;

use crate::limits::{REPEATER_CHARS_MAX, REPEATERS_MAX, REPEATS_LOGGED_MAX};

const MINUTE_MS: u64 = 60_000;

/// Counts how often each client or address repeated an event in the current minute.
#[derive(Debug, Default)]
pub(crate) struct RepeatLimiter {
    hasher: foldhash::fast::RandomState,
    minute: Mutex<MinuteWindow>,
}

#[derive(Debug, Default)]
struct MinuteWindow {
    number: u64,
    /// Clients or addresses seen this minute, plus those with suppressed lines in the previous one. Keyed by hash,
    /// because a client ID can be 64 KiB long.
    seen: HashMap<u64, RepeatCount>,
}

#[derive(Debug, Default)]
struct RepeatCount {
    logged: u32,
    suppressed: u64,
    /// A prefix of the name, set once a line has been suppressed.
    name: Box<str>,
}

impl RepeatLimiter {
    /// Counts an event. Returns true if it should be logged.
    pub(crate) fn count<W: Hash + ToString + ?Sized>(&self, who: &W) -> bool {
        let hash = self.hasher.hash_one(who);
        let seen = &mut self.minute.lock().seen;
        if seen.len() >= REPEATERS_MAX && !seen.contains_key(&hash) {
            return true; // with so many names, no single name floods the log
        }
        let seen = seen.entry(hash).or_default();
        let should_log = seen.logged < REPEATS_LOGGED_MAX;
        seen.logged += u32::from(should_log);
        seen.suppressed += u64::from(!should_log);
        if seen.suppressed == 1 {
            seen.name = who.to_string().chars().take(REPEATER_CHARS_MAX).collect();
        }
        should_log
    }

    /// Returns true if the last event was not logged.
    pub(crate) fn is_quiet<W: Hash + ?Sized>(&self, who: &W) -> bool {
        let hash = self.hasher.hash_one(who);
        self.minute.lock().seen.get(&hash).is_some_and(|seen| seen.suppressed > 0)
    }

    /// Rolls over to the next minute if the current one has ended. Returns the names with suppressed lines, and how
    /// many each had. A name stays suppressed until a minute passes without any of its events.
    pub(crate) fn end_minute(&self, now_ms: u64) -> Vec<(Box<str>, u64)> {
        let mut minute = self.minute.lock();
        let mut suppressed = Vec::new();
        if minute.number != now_ms / MINUTE_MS {
            minute.number = now_ms / MINUTE_MS;
            minute.seen.retain(|_, seen| {
                let more = std::mem::take(&mut seen.suppressed);
                if more > 0 {
                    suppressed.push((seen.name.clone(), more));
                }
                more > 0
            });
            minute.seen.shrink_to_fit();
        }
        suppressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_events_are_summarized_once_per_minute() {
        let repeats = RepeatLimiter::default();
        assert!(repeats.end_minute(MINUTE_MS).is_empty());
        let logged = (0..10_000).filter(|_| repeats.count("clone")).count();
        assert_eq!(logged, REPEATS_LOGGED_MAX as usize);
        assert!(repeats.count("other") && repeats.is_quiet("clone") && !repeats.is_quiet("other"));
        assert!(repeats.end_minute(MINUTE_MS + 5_000).is_empty(), "the minute has not elapsed yet");
        assert_eq!(repeats.end_minute(2 * MINUTE_MS), [("clone".into(), 10_000 - u64::from(REPEATS_LOGGED_MAX))]);
        assert_eq!((0..500).filter(|_| repeats.count("clone")).count(), 0, "suppression must continue");
        assert_eq!(repeats.end_minute(3 * MINUTE_MS), [("clone".into(), 500)]);
        assert!(repeats.end_minute(4 * MINUTE_MS).is_empty());
        assert!(repeats.count("clone"), "a quiet minute must end suppression");
    }
}
