//! Stops two devices that share a client identifier from disconnecting each other forever.
//!
//! After five takeovers between different addresses within a minute, the connected device keeps its connection and the
//! other must wait. The wait doubles for as long as the conflict continues. A device whose old connection is dead is
//! delayed by at most one wait.

use std::{collections::BTreeMap, net::IpAddr};

use crate::limits::{CONTESTS_MAX, FLAPPING_TAKEOVERS, FLAPPING_WAIT_MS, FLAPPING_WINDOW_MS};

/// Recent takeovers of one client identifier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TakeoverConflict {
    /// Addresses of the connected device and its competitor.
    pub addresses: (IpAddr, IpAddr),
    /// When the current wait ends, or 0 before the first wait.
    pub until_ms: u64,
    wait_ms: u64,
    /// Times of the takeovers since the last wait.
    takeovers: Vec<u64>,
    last_ms: u64,
}

/// Tracks takeover conflicts by client identifier. Times are monotonic, in milliseconds.
#[derive(Debug, Default)]
pub struct FlappingDetector {
    contests: BTreeMap<Box<str>, TakeoverConflict>,
    last_cleanup_ms: u64,
}

impl FlappingDetector {
    /// Returns true if a client at `newcomer` may take over the connection from `holder`, and records the takeover.
    pub fn allows(&mut self, now_ms: u64, id: &str, holder: IpAddr, newcomer: IpAddr) -> bool {
        if holder == newcomer {
            return true;
        }
        if now_ms >= self.last_cleanup_ms + FLAPPING_WINDOW_MS {
            self.last_cleanup_ms = now_ms;
            self.contests.retain(|_, contest| !contest.is_over(now_ms));
        }
        if self.contests.len() >= CONTESTS_MAX && !self.contests.contains_key(id) {
            return true;
        }
        let addresses = (holder, newcomer);
        let fresh = || TakeoverConflict { addresses, until_ms: 0, wait_ms: 0, takeovers: Vec::new(), last_ms: now_ms };
        let contest = self.contests.entry(id.into()).or_insert_with(fresh);
        if contest.is_over(now_ms) {
            *contest = fresh();
        }
        contest.addresses = addresses;
        contest.last_ms = now_ms;
        if now_ms < contest.until_ms {
            return false;
        }
        contest.takeovers.retain(|at_ms| now_ms < at_ms + FLAPPING_WINDOW_MS);
        // After a wait, the other device is allowed one takeover, in case the holder is dead.
        if contest.takeovers.len() < if contest.wait_ms == 0 { FLAPPING_TAKEOVERS } else { 1 } {
            contest.takeovers.push(now_ms);
            return true;
        }
        contest.wait_ms = FLAPPING_WAIT_MS.after(contest.wait_ms);
        contest.until_ms = now_ms + contest.wait_ms;
        contest.takeovers.clear();
        false
    }

    /// Returns the ongoing conflicts in which a device has been made to wait.
    pub fn contests(&self, now_ms: u64) -> impl Iterator<Item = (&str, &TakeoverConflict)> {
        let all = self.contests.iter().map(|(id, contest)| (&**id, contest));
        all.filter(move |(_, contest)| contest.wait_ms > 0 && !contest.is_over(now_ms))
    }
}

impl TakeoverConflict {
    fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.last_ms.max(self.until_ms) + FLAPPING_WINDOW_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates two devices that reconnect one second after each rejection or takeover.
    #[test]
    fn clone_backoff_doubles_to_five_minutes_then_resets() {
        let mut addresses = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse::<IpAddr>().unwrap());
        let mut flapping = FlappingDetector::default();
        let mut turns = Vec::new();
        for second in 0..1_000 {
            if flapping.allows(second * 1_000, "pump", addresses[0], addresses[1]) {
                addresses.reverse();
                turns.push(second);
            }
        }
        let gaps: Vec<u64> = turns.windows(2).map(|pair| pair[1] - pair[0] - 1).collect();
        assert_eq!(gaps, [0, 0, 0, 0, 10, 20, 40, 80, 160, 300, 300]);
        assert_eq!(flapping.contests(1_000_000).map(|(id, _)| id).collect::<Vec<_>>(), ["pump"]);
        assert_eq!(flapping.contests(1_400_000).count(), 0);
        assert!((0..5).all(|_| flapping.allows(1_400_000, "pump", addresses[0], addresses[1])));
    }

    #[test]
    fn infrequent_or_same_address_takeovers_are_allowed() {
        let [a, b] = ["10.0.0.1", "10.0.0.2"].map(|text| text.parse::<IpAddr>().unwrap());
        let mut flapping = FlappingDetector::default();
        assert!((0..100).all(|turn| flapping.allows(turn * 13_000, "van", a, b)));
        assert!((0..100).all(|_| flapping.allows(1_300_000, "pump", a, a)));
    }
}
