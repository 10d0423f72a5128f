//! Rate limiter for password attempts: after several failures for a user name, an address must wait before each
//! further attempt for that name.
//!
//! The limiter is a state machine with no clock of its own. No client is locked out permanently, different addresses
//! and user names don't slow each other down, and memory use is bounded. IPv6 addresses are grouped by /64, which
//! corresponds to one customer's network.
//!
//! A previously correct password gets its own *lane*, shared by all addresses, so failures with other passwords do not
//! slow it down. This matters when many devices share a user name and one of them has an old password. Correct
//! passwords are recognized by 16 bits of a hash. These bits reveal too little to recover the password and grant no
//! access: one wrong password in 65,536 matches by chance, and is then verified like any other, just sooner.
//!
//! A fast response reveals that a password is correct, even to an attacker who doesn't wait for the slow ones. An
//! address that keeps switching passwords therefore loses access to that lane, unless the password was previously
//! correct from the same address.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use crate::limits::{CHANGES_FREE, FAILURES_FREE, LANES_MAX, QUIET_MS, USERS_MAX, WAIT_MS};

/// The network address that an attempt came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SourceAddress {
    /// IPv4 address.
    V4([u8; 4]),
    /// First 64 bits of an IPv6 address.
    V6(u64),
}

impl SourceAddress {
    fn of(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip.octets()),
            IpAddr::V6(ip) => Self::V6((ip.to_bits() >> 64) as u64),
        }
    }
}

/// An attempt's credentials, as hashes that clients cannot predict.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashedCredentials {
    /// Hash of the user name.
    pub user: u64,
    /// Hash of the password.
    pub password: u64,
}

/// Bits of the password hash that are stored for a correct password.
const PASSWORD_BITS: u64 = 0xffff;

impl HashedCredentials {
    /// Returns the bits that are stored for a correct password.
    const fn mark(self) -> u64 {
        self.user & !PASSWORD_BITS | self.password & PASSWORD_BITS
    }
}

/// A group of attempts that share a failure count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LoginLane {
    /// Attempts with a user name and password that were previously correct.
    Known(u64),
    /// All other attempts for one user name from one address.
    Unknown(SourceAddress, u64),
}

impl LoginLane {
    /// Returns true if the password was very likely correct on an earlier attempt.
    #[must_use]
    pub const fn is_known(self) -> bool {
        matches!(self, Self::Known(_))
    }
}

/// A count of failures or password switches, and when it last changed.
#[derive(Debug, Clone, Copy)]
struct AttemptRecord {
    failures: u32,
    /// Bits of the most recent password. Only used in the table of password switches.
    password: u16,
    last_ms: u64,
}

/// Rate limiter state. Times are in milliseconds on a monotonic clock.
#[derive(Debug, Default)]
pub struct LoginLimiter {
    failing: BoundedMap<LoginLane>,
    /// Successful logins, by [`HashedCredentials::mark`], with the time of the last login.
    welcome: BoundedMap<u64>,
    /// Addresses of successful logins, paired with the login's mark.
    homes: BoundedMap<(SourceAddress, u64)>,
    /// Number of password switches, by address and user.
    changes: BoundedMap<(SourceAddress, u64)>,
}

impl LoginLimiter {
    /// Records a new attempt and returns its lane.
    pub fn begin(&mut self, ip: IpAddr, guess: HashedCredentials, now_ms: u64) -> LoginLane {
        self.changes.forget_before((now_ms + 1).saturating_sub(QUIET_MS));
        let lane = self.lane(ip, guess);
        let key = (SourceAddress::of(ip), guess.user);
        let password = guess.password as u16;
        let last = self.changes.entries.get(&key);
        if !lane.is_known() && last.is_none_or(|last| last.password != password) {
            let failures = last.map_or(0, |last| last.failures.saturating_add(1));
            self.changes.put(key, AttemptRecord { failures, password, last_ms: now_ms }, LANES_MAX);
        }
        lane
    }

    fn lane(&self, ip: IpAddr, guess: HashedCredentials) -> LoginLane {
        let mark = guess.mark();
        let is_guessing = self
            .changes
            .entries
            .get(&(SourceAddress::of(ip), guess.user))
            .is_some_and(|all| all.failures >= CHANGES_FREE);
        if self.welcome.entries.contains_key(&mark)
            && (!is_guessing || self.homes.entries.contains_key(&(SourceAddress::of(ip), mark)))
        {
            LoginLane::Known(mark)
        } else {
            LoginLane::Unknown(SourceAddress::of(ip), guess.user)
        }
    }

    /// Returns true if attempts in this lane must be checked one at a time, because of earlier failures.
    #[must_use]
    pub fn is_throttled(&self, lane: LoginLane, now_ms: u64) -> bool {
        self.failures(lane, now_ms) >= FAILURES_FREE
    }

    /// Returns the milliseconds until the next password in this lane may be checked, or 0 if there is no wait.
    #[must_use]
    pub fn wait_ms(&self, lane: LoginLane, now_ms: u64) -> u64 {
        let Some(more) = self.failures(lane, now_ms).checked_sub(FAILURES_FREE) else { return 0 };
        let wait_ms = WAIT_MS.nth(more);
        let last_ms = self.failing.entries.get(&lane).map_or(0, |known| known.last_ms);
        (last_ms + wait_ms).saturating_sub(now_ms)
    }

    /// Records a wrong password.
    pub fn failed(&mut self, lane: LoginLane, now_ms: u64) {
        self.failing.forget_before((now_ms + 1).saturating_sub(QUIET_MS));
        let failures = self.failures(lane, now_ms).saturating_add(1);
        self.failing.put(lane, AttemptRecord { failures, last_ms: now_ms, password: 0 }, LANES_MAX);
    }

    /// Records a correct password, which gets its own lane from now on. Failures with other passwords still count;
    /// otherwise a device with the correct password would help an attacker.
    pub fn succeeded(&mut self, ip: IpAddr, guess: HashedCredentials, now_ms: u64) {
        let mark = guess.mark();
        self.failing.take(LoginLane::Known(mark));
        self.homes.put(
            (SourceAddress::of(ip), mark),
            AttemptRecord { failures: 0, last_ms: now_ms, password: 0 },
            USERS_MAX,
        );
        self.welcome.put(mark, AttemptRecord { failures: 0, last_ms: now_ms, password: 0 }, USERS_MAX);
    }

    fn failures(&self, lane: LoginLane, now_ms: u64) -> u32 {
        let known = self.failing.entries.get(&lane);
        known.filter(|known| now_ms.saturating_sub(known.last_ms) < QUIET_MS).map_or(0, |known| known.failures)
    }
}

/// A bounded map that evicts its oldest entry.
#[derive(Debug)]
struct BoundedMap<K> {
    entries: BTreeMap<K, AttemptRecord>,
    /// Keys of `entries`, oldest first.
    by_age: BTreeSet<(u64, K)>,
}

impl<K> Default for BoundedMap<K> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), by_age: BTreeSet::new() }
    }
}

impl<K: Copy + Ord> BoundedMap<K> {
    fn put(&mut self, key: K, known: AttemptRecord, entries_max: usize) {
        self.take(key);
        if self.entries.len() >= entries_max
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.entries.remove(&oldest);
        }
        self.entries.insert(key, known);
        self.by_age.insert((known.last_ms, key));
    }

    fn take(&mut self, key: K) {
        if let Some(known) = self.entries.remove(&key) {
            self.by_age.remove(&(known.last_ms, key));
        }
    }

    fn forget_before(&mut self, ms: u64) {
        while let Some((last_ms, key)) = self.by_age.first().copied()
            && last_ms < ms
        {
            self.take(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    /// Builds an attempt for the given user and password.
    const fn guess(user: u64, password: u64) -> HashedCredentials {
        HashedCredentials { user: user << 32, password }
    }

    fn fail(guesses: &mut LoginLimiter, from: IpAddr, times: u32, now_ms: u64) {
        let lane = guesses.lane(from, guess(1, 0));
        (0..times).for_each(|_| guesses.failed(lane, now_ms));
    }

    fn wait(guesses: &LoginLimiter, from: IpAddr, now_ms: u64) -> u64 {
        guesses.wait_ms(guesses.lane(from, guess(1, 0)), now_ms)
    }

    #[test]
    fn delay_doubles_up_to_maximum_after_free_failures() {
        let mut guesses = LoginLimiter::default();
        let here = ip("192.0.2.1");
        let waits: Vec<u64> = (0..12)
            .map(|_| {
                fail(&mut guesses, here, 1, 500);
                wait(&guesses, here, 500)
            })
            .collect();
        assert_eq!(waits, [0, 0, 0, 0, 1000, 2000, 4000, 8000, 8000, 8000, 8000, 8000]);
        assert_eq!(wait(&guesses, here, 8_499), 1);
        assert_eq!(wait(&guesses, here, 8_500), 0, "the delay must have elapsed");
        assert!(
            guesses.is_throttled(guesses.lane(here, guess(1, 0)), 8_500),
            "attempts must still be checked one at a time"
        );
        fail(&mut guesses, here, 100, 40_000);
        assert_eq!(wait(&guesses, here, 40_000), 8_000, "however often");
    }

    #[test]
    fn addresses_are_throttled_independently() {
        let mut guesses = LoginLimiter::default();
        fail(&mut guesses, ip("192.0.2.1"), 9, 0);
        assert_eq!(wait(&guesses, ip("192.0.2.2"), 0), 0);
        assert!(wait(&guesses, ip("::ffff:192.0.2.1"), 0) > 0, "the same address");
        fail(&mut guesses, ip("2001:db8:1:2:3::4"), 9, 0);
        assert!(wait(&guesses, ip("2001:db8:1:2:5::6"), 0) > 0, "the same network");
        assert_eq!(wait(&guesses, ip("2001:db8:1:3:3::4"), 0), 0);
    }

    /// Regression test: failures for one user name blocked new clients behind the same address.
    #[test]
    fn user_names_are_throttled_independently() {
        let mut guesses = LoginLimiter::default();
        let here = ip("192.0.2.1");
        fail(&mut guesses, here, 99, 0);
        assert_eq!(guesses.wait_ms(guesses.lane(here, guess(2, 7)), 0), 0);
    }

    #[test]
    fn failures_expire_after_quiet_period() {
        let mut guesses = LoginLimiter::default();
        let here = ip("192.0.2.1");
        fail(&mut guesses, here, 9, 0);
        let lane = guesses.lane(here, guess(1, 0));
        assert!(guesses.is_throttled(lane, QUIET_MS - 1));
        assert!(!guesses.is_throttled(lane, QUIET_MS));
        fail(&mut guesses, ip("192.0.2.9"), 1, 2 * QUIET_MS);
        assert_eq!(guesses.failing.entries.len(), 1, "expired entries must be removed");
    }

    /// When devices share a user name, one with an old password only slows down those that have not logged in yet.
    #[test]
    fn previously_correct_password_gets_own_lane() {
        let mut guesses = LoginLimiter::default();
        let here = ip("192.0.2.1");
        let there = ip("192.0.2.2");
        let right = guess(1, 7);
        let wrong = guess(1, 8);
        guesses.succeeded(here, right, 0);
        fail(&mut guesses, here, 9, 1);
        let known = guesses.lane(here, right);
        let unknown = guesses.lane(here, wrong);
        assert!(known.is_known() && !unknown.is_known());
        assert_eq!((guesses.wait_ms(known, 1), guesses.wait_ms(unknown, 1)), (0, 8000));
        assert_eq!(guesses.lane(there, right), known, "the lane must not depend on the address");
        assert!(!guesses.lane(here, guess(2, 7)).is_known(), "another user's password must not count as known");
        // The password file has changed, so this password is now wrong.
        (0..9).for_each(|_| guesses.failed(known, 2));
        assert_eq!(guesses.wait_ms(known, 2), 8000, "failures in the known lane must count");
        guesses.succeeded(here, right, 3);
        assert_eq!(guesses.wait_ms(guesses.lane(here, right), 3), 0);
    }

    /// Regression: an attacker who disconnected after 100 ms tried 2,000 passwords in 4 s, because only the correct one
    /// got a fast response.
    #[test]
    fn fast_lane_does_not_reveal_password_to_attacker() {
        let mut guesses = LoginLimiter::default();
        let right = guess(1, 7);
        let [home, guesser, stale] = ["192.0.2.1", "192.0.2.2", "192.0.2.3"].map(ip);
        guesses.succeeded(home, right, 0);
        for wrong in 100..200 {
            guesses.begin(home, guess(1, wrong), 0);
            guesses.begin(guesser, guess(1, wrong), 0);
            guesses.begin(stale, guess(1, 8), 0);
        }
        assert_eq!([home, guesser, stale].map(|from| guesses.begin(from, right, 0).is_known()), [true, false, true]);
        assert!(guesses.begin(guesser, right, QUIET_MS).is_known());
    }

    /// A successful login does not reset the failures with other passwords.
    #[test]
    fn success_does_not_reset_other_failures() {
        let mut guesses = LoginLimiter::default();
        let here = ip("192.0.2.1");
        for round in 0..3 {
            fail(&mut guesses, here, 4, round);
            guesses.succeeded(here, guess(1, 7), round);
        }
        assert!(guesses.is_throttled(guesses.lane(here, guess(1, 0)), 3));
    }

    #[test]
    #[ignore = "slow"]
    fn full_tables_evict_oldest_entries() {
        let mut guesses = LoginLimiter::default();
        let address = |n: usize| -> IpAddr {
            if n.is_multiple_of(2) { Ipv4Addr::from(n as u32).into() } else { Ipv6Addr::from((n as u128) << 64).into() }
        };
        let first = address(0);
        fail(&mut guesses, first, 9, 0);
        for n in 1..LANES_MAX {
            fail(&mut guesses, address(n), 1, n as u64);
        }
        assert_eq!(guesses.failing.entries.len(), LANES_MAX);
        assert!(wait(&guesses, first, 5) > 0);
        fail(&mut guesses, address(LANES_MAX), 1, 70_000);
        assert_eq!((guesses.failing.entries.len(), guesses.failing.by_age.len()), (LANES_MAX, LANES_MAX));
        assert_eq!(wait(&guesses, first, 70_000), 0, "the oldest entry must be evicted");
        for n in 0..USERS_MAX + 10 {
            guesses.succeeded(first, guess(n as u64, 0), n as u64);
        }
        assert_eq!((guesses.welcome.entries.len(), guesses.welcome.by_age.len()), (USERS_MAX, USERS_MAX));
        assert!(!guesses.lane(first, guess(0, 0)).is_known());
        assert!(guesses.lane(first, guess(10, 0)).is_known());
    }
}
