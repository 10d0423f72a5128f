//! Circuit breaker for rules that reach their limits repeatedly. It bounds their cost for the calling threads.
//!
//! A message can drive a rule to its limits, so a suspension holds only for the client that has sent such messages.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use primer_core::shares::TenantId;

use crate::message::Origin;

/// Number of consecutive calls ending at a limit or in a panic before a rule is suspended.
const STRIKES_MAX: u32 = 5;

/// Duration of a suspension at stage `ingress`, in milliseconds.
const REST_MS: u64 = 10_000;

/// Pause at stage `queued`, as a multiple of the time worked in vain. The rule keeps a fifth of a thread.
const GROUP_REST: u32 = 4;

/// Time after which the strikes of a client may be forgotten, in milliseconds.
const MEMORY_MS: u64 = 600_000;
/// Number of clients whose strikes a rule remembers.
const CLIENTS_MAX: usize = 1_024;

/// Consecutive failures of a rule.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    /// Strikes in a row, whoever has sent the messages.
    in_a_row: AtomicU32,
    by_client: Mutex<BTreeMap<(TenantId, TenantId), Strikes>>,
    /// True unless `by_client` is empty, so that a sound rule takes no lock.
    has_strikes: AtomicBool,
}

#[derive(Debug, Default)]
struct Strikes {
    count: u32,
    last_ms: u64,
}

impl Strikes {
    const fn is_suspended(&self, now_ms: u64) -> bool {
        self.count >= STRIKES_MAX && now_ms < self.last_ms + REST_MS
    }
}

impl CircuitBreaker {
    /// Records the end of a call. `is_strike` is true for a call that ended at a limit or in a panic. Returns true if
    /// the rule is suspended for the client from now on.
    pub(crate) fn note(&self, origin: &Origin, is_strike: bool, now_ms: u64) -> bool {
        if !is_strike && !self.has_strikes.load(Ordering::Relaxed) {
            return false;
        }
        let mut by_client = self.by_client.lock();
        let mut strikes = by_client.remove(&client_of(origin)).unwrap_or_default();
        if !is_strike {
            self.in_a_row.store(0, Ordering::Relaxed);
            // One entry for each call, so that clients that never return do not make a sound rule lock for good.
            if let Some(old) = by_client.first_entry().filter(|first| now_ms > first.get().last_ms + MEMORY_MS) {
                old.remove();
            }
            self.has_strikes.store(!by_client.is_empty(), Ordering::Relaxed);
            return false;
        }
        self.in_a_row.fetch_add(1, Ordering::Relaxed);
        self.has_strikes.store(true, Ordering::Relaxed);
        let was_suspended = strikes.is_suspended(now_ms);
        strikes = Strikes { count: strikes.count.saturating_add(1), last_ms: now_ms };
        let is_suspended = strikes.is_suspended(now_ms);
        if by_client.len() >= CLIENTS_MAX {
            by_client.pop_first();
        }
        by_client.insert(client_of(origin), strikes);
        is_suspended && !was_suspended
    }

    /// Returns true while the rule is suspended for a client. After a suspension, one more strike starts the next.
    pub(crate) fn is_on_for(&self, origin: &Origin, now_ms: u64) -> bool {
        self.has_strikes.load(Ordering::Relaxed)
            && self.by_client.lock().get(&client_of(origin)).is_some_and(|strikes| strikes.is_suspended(now_ms))
    }

    /// Returns true while the rule is suspended for any client.
    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        self.by_client.lock().values().any(|strikes| strikes.is_suspended(now_ms))
    }

    /// Returns the pause before the next batch of a rule of stage `queued`, if the rule has too many strikes.
    pub(crate) fn after(&self, worked: Duration) -> Option<Duration> {
        (self.in_a_row.load(Ordering::Relaxed) >= STRIKES_MAX).then(|| worked * GROUP_REST)
    }

    /// Resets the breaker for a new version of the script.
    pub(crate) fn forgive(&self) {
        self.in_a_row.store(0, Ordering::Relaxed);
        self.by_client.lock().clear();
    }
}

/// The client identifier counts too, because all devices of a site may have one login.
fn client_of(origin: &Origin) -> (TenantId, TenantId) {
    (TenantId::of_user(origin.user.as_deref()), TenantId::named(&origin.client))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_strikes_in_a_row_suspend_a_rule_for_one_client_and_ten_seconds() {
        let [pump, door] = ["pump", "door"].map(|id| Origin { client: Some(id.into()), ..Origin::default() });
        let breaker = CircuitBreaker::default();
        for is_strike in [true, true, true, true, false, true, true, true, true] {
            assert!(!breaker.note(&pump, is_strike, 0));
            assert!(!breaker.note(&door, false, 0));
        }
        assert!(breaker.note(&pump, true, 0));
        assert!(breaker.is_on_for(&pump, 9_999) && !breaker.is_on_for(&door, 0));
        assert!(!breaker.is_on(10_000));
        assert!(breaker.note(&pump, true, 10_000));
        breaker.forgive();
        assert!(!breaker.is_on(10_000));
    }
}
