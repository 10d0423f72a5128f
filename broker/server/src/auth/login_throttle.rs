//! Rate limiter for password checks: controls their concurrency, their order and the delay before each.
//!
//! `primer_access::LoginLimiter` computes the delays, and this module enforces them. In a lane with few failures,
//! several attempts are checked concurrently. In a lane with many failures, they are checked one at a time, in order of
//! arrival.
//!
//! Each check costs CPU time. Previously correct passwords don't wait for other passwords. Among the others, the newest
//! attempt is checked first, so that a flood of guesses does not lock out any client.

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use hashbrown::HashMap;
use parking_lot::Mutex;
use primer::frontend::system::Clock;
use primer_access::{HashedCredentials, LoginLane, LoginLimiter, limits::FAILURES_FREE};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use super::cpu_permits::{CpuPermit, CpuPermits};
use crate::limits::{BUDGET_BYTES_PER_PASSWORD_CHECK, PASSWORD_CHECKS_MAX};

/// Rate limiter for password checks.
#[derive(Debug)]
pub(crate) struct LoginThrottle {
    /// Permits for checking previously correct passwords. `unknown` holds the permits for all others.
    known: Arc<CpuPermits>,
    unknown: Arc<CpuPermits>,
    /// Limits both kinds of check together, because each check allocates several MiB.
    memory: Arc<Semaphore>,
    guesses: Mutex<LoginLimiter>,
    logged_at_s: AtomicU64,
    /// A semaphore for each lane that has waiting attempts.
    gates: Mutex<HashMap<LoginLane, Arc<Semaphore>>>,
}

/// A login attempt whose password is being checked. If it is dropped without an outcome, it counts as neither a success
/// nor a failure.
#[derive(Debug)]
pub(crate) struct LoginAttempt<'h> {
    throttle: &'h LoginThrottle,
    clock: &'h Clock,
    lane: LoginLane,
    ip: IpAddr,
    guess: HashedCredentials,
    permit: Option<OwnedSemaphorePermit>,
}

impl LoginThrottle {
    /// Creates a throttle for a node whose memory budget is `budget_bytes`.
    pub(crate) fn new(budget_bytes: usize) -> Self {
        let checks = || CpuPermits::new(PASSWORD_CHECKS_MAX);
        Self {
            known: checks(),
            unknown: checks(),
            memory: Arc::new(Semaphore::new((budget_bytes / BUDGET_BYTES_PER_PASSWORD_CHECK).max(1))),
            guesses: Mutex::default(),
            gates: Mutex::default(),
            logged_at_s: u64::MAX.into(),
        }
    }

    /// Waits until the password may be checked. The caller must apply a timeout.
    pub(crate) async fn wait<'h>(&'h self, clock: &'h Clock, ip: IpAddr, guess: HashedCredentials) -> LoginAttempt<'h> {
        let lane = self.guesses.lock().begin(ip, guess, clock.now_ms());
        // Create this before the first await, so that a canceled attempt removes its gate when dropped.
        let mut turn = LoginAttempt { throttle: self, clock, lane, ip, guess, permit: None };
        if lane.is_known() && !self.guesses.lock().is_throttled(lane, clock.now_ms()) {
            return turn; // many devices may connect with one password
        }
        let gate = Arc::clone(
            self.gates.lock().entry(lane).or_insert_with(|| Arc::new(Semaphore::new(FAILURES_FREE as usize))),
        );
        loop {
            let is_slowed = self.guesses.lock().is_throttled(lane, clock.now_ms());
            let permits = if is_slowed { FAILURES_FREE } else { 1 };
            turn.permit = Arc::clone(&gate).acquire_many_owned(permits).await.ok();
            let wait_ms = {
                let guesses = self.guesses.lock();
                let now_ms = clock.now_ms();
                if guesses.is_throttled(lane, now_ms) && !is_slowed {
                    turn.permit = None; // other attempts have failed in the meantime
                    continue;
                }
                guesses.wait_ms(lane, now_ms)
            };
            if wait_ms > 0 {
                // An abandoned attempt passes the same delay on to the next one, so the log lines must be rate limited.
                if self.logged_at_s.swap(clock.now_ms() / 1_000, Relaxed) != clock.now_ms() / 1_000 {
                    tracing::info!(
                        parent: None,
                        address = %ip,
                        delay_ms = wait_ms,
                        "delaying login after failed attempts"
                    );
                }
                sleep(Duration::from_millis(wait_ms)).await;
            }
            return turn;
        }
    }
}

impl LoginAttempt<'_> {
    /// Waits for a CPU core and enough memory to check the password. The caller must apply a timeout.
    pub(crate) async fn core(&self) -> (CpuPermit, Option<OwnedSemaphorePermit>) {
        let throttle = self.throttle;
        let cores = if self.lane.is_known() { &throttle.known } else { &throttle.unknown };
        let core = cores.permit(self.ip).await;
        (core, Arc::clone(&throttle.memory).acquire_owned().await.ok())
    }

    /// Records a correct password.
    pub(crate) fn record_success(self) {
        self.throttle.guesses.lock().succeeded(self.ip, self.guess, self.clock.now_ms());
    }

    /// Records a wrong password.
    pub(crate) fn record_failure(self) {
        self.throttle.guesses.lock().failed(self.lane, self.clock.now_ms());
    }
}

impl Drop for LoginAttempt<'_> {
    /// Removes the lane's gate if this was its last attempt.
    fn drop(&mut self) {
        self.permit = None;
        let mut gates = self.throttle.gates.lock();
        if gates.get(&self.lane).is_some_and(|gate| Arc::strong_count(gate) == 1) {
            gates.remove(&self.lane);
        }
    }
}
