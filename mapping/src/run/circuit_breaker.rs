//! A circuit breaker for rules that repeatedly exceed their limits. It bounds what they cost the calling threads.
//!
//! A message can push a rule over its limits, so a suspension only applies to the client that sent such messages.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use primer_core::shares::TenantId;

use crate::message::MessageOrigin;

/// Number of consecutive calls that hit a limit or panic before a rule is suspended.
const STRIKES_MAX: u32 = 5;

/// How long an `ingress` rule is suspended, in milliseconds.
const REST_MS: u64 = 10_000;

/// How long a `queued` rule pauses, as a multiple of the time it wasted. This leaves the rule a fifth of a thread.
const QUEUED_PAUSE_FACTOR: u32 = 4;

/// How long until a client's strikes may be forgotten, in milliseconds.
const MEMORY_MS: u64 = 600_000;
/// Maximum number of clients whose strikes are tracked per rule.
const CLIENTS_MAX: usize = 1_024;

/// Tracks a rule's consecutive failures.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    /// Consecutive strikes across all senders.
    in_a_row: AtomicU32,
    by_client: Mutex<BTreeMap<(TenantId, TenantId), Strikes>>,
    /// True if `by_client` is non-empty. Lets a healthy rule skip the lock.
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
    /// Records the outcome of a call. `is_strike` is true if the call hit a limit or panicked. Returns true if this
    /// suspends the rule for the client.
    pub(crate) fn note(&self, origin: &MessageOrigin, is_strike: bool, now_ms: u64) -> bool {
        if !is_strike && !self.has_strikes.load(Ordering::Relaxed) {
            return false;
        }
        let mut by_client = self.by_client.lock();
        let mut strikes = by_client.remove(&client_key(origin)).unwrap_or_default();
        if !is_strike {
            self.in_a_row.store(0, Ordering::Relaxed);
            // Expire one entry per call, so that clients that never return don't force a healthy rule to take the lock
            // forever.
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
        by_client.insert(client_key(origin), strikes);
        is_suspended && !was_suspended
    }

    /// Returns true while the rule is suspended for a client. After a suspension, one more strike starts the next.
    pub(crate) fn is_suspended_for(&self, origin: &MessageOrigin, now_ms: u64) -> bool {
        self.has_strikes.load(Ordering::Relaxed)
            && self.by_client.lock().get(&client_key(origin)).is_some_and(|strikes| strikes.is_suspended(now_ms))
    }

    /// Returns true while the rule is suspended for any client.
    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        self.by_client.lock().values().any(|strikes| strikes.is_suspended(now_ms))
    }

    /// Returns how long a `queued` rule should pause before its next batch, if it has too many strikes.
    pub(crate) fn after(&self, worked: Duration) -> Option<Duration> {
        (self.in_a_row.load(Ordering::Relaxed) >= STRIKES_MAX).then(|| worked * QUEUED_PAUSE_FACTOR)
    }

    /// Resets the breaker for a new version of the script.
    pub(crate) fn reset(&self) {
        self.in_a_row.store(0, Ordering::Relaxed);
        self.by_client.lock().clear();
    }
}

/// The key includes the client identifier, because all devices at a site may share one login.
fn client_key(origin: &MessageOrigin) -> (TenantId, TenantId) {
    (TenantId::for_user(origin.user.as_deref()), TenantId::named(&origin.client))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_strikes_suspend_rule_for_one_client_for_ten_seconds() {
        let [pump, door] =
            ["pump", "door"].map(|id| MessageOrigin { client: Some(id.into()), ..MessageOrigin::default() });
        let breaker = CircuitBreaker::default();
        for is_strike in [true, true, true, true, false, true, true, true, true] {
            assert!(!breaker.note(&pump, is_strike, 0));
            assert!(!breaker.note(&door, false, 0));
        }
        assert!(breaker.note(&pump, true, 0));
        assert!(breaker.is_suspended_for(&pump, 9_999) && !breaker.is_suspended_for(&door, 0));
        assert!(!breaker.is_on(10_000));
        assert!(breaker.note(&pump, true, 10_000));
        breaker.reset();
        assert!(!breaker.is_on(10_000));
    }
}
