//! Rate limiter for password checks: their number at a time, their order, and the wait before each.
//!
//! `primer_access::Guesses` computes the waits, and this module carries them out. In a lane with few failures, several
//! attempts are checked at a time. In a lane with many failures, they are checked one by one, in order of arrival.
//!
//! A check takes CPU time. Passwords that were correct before do not wait for other passwords. Of the others, the
//! newest attempt is checked first, so that a flood of guesses does not lock out any client.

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
use primer::internal::frontend::Clock;
use primer_access::{Guess, Guesses, Lane, limits::FAILURES_FREE};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use super::cpu_permits::{NewestFirst, Permit};
use crate::limits::{BUDGET_BYTES_PER_PASSWORD_CHECK, PASSWORD_CHECKS_MAX};

/// Rate limiter for password checks.
#[derive(Debug)]
pub(crate) struct LoginThrottle {
    /// Permits for checks of passwords that were correct before. `unknown` has those for other passwords.
    known: Arc<NewestFirst>,
    unknown: Arc<NewestFirst>,
    /// Limits both kinds of check together, because each check allocates several MiB.
    memory: Arc<Semaphore>,
    guesses: Mutex<Guesses>,
    told_at_s: AtomicU64,
    /// Semaphore of each lane that has waiting attempts.
    gates: Mutex<HashMap<Lane, Arc<Semaphore>>>,
}

/// A login attempt whose password is being checked. An attempt that is dropped without an outcome is not recorded,
/// neither as correct nor as wrong.
#[derive(Debug)]
pub(crate) struct LoginAttempt<'h> {
    throttle: &'h LoginThrottle,
    clock: &'h Clock,
    lane: Lane,
    ip: IpAddr,
    guess: Guess,
    permit: Option<OwnedSemaphorePermit>,
}

impl LoginThrottle {
    /// Creates a throttle for a node whose memory budget is `budget_bytes`.
    pub(crate) fn new(budget_bytes: usize) -> Self {
        let checks = || NewestFirst::new(PASSWORD_CHECKS_MAX);
        Self {
            known: checks(),
            unknown: checks(),
            memory: Arc::new(Semaphore::new((budget_bytes / BUDGET_BYTES_PER_PASSWORD_CHECK).max(1))),
            guesses: Mutex::default(),
            gates: Mutex::default(),
            told_at_s: u64::MAX.into(),
        }
    }

    /// Waits until the password may be checked. The caller limits the time.
    pub(crate) async fn wait<'h>(&'h self, clock: &'h Clock, ip: IpAddr, guess: Guess) -> LoginAttempt<'h> {
        let lane = self.guesses.lock().begin(ip, guess, clock.now_ms());
        // Created before the first wait, so that a cancelled attempt removes its gate when it is dropped.
        let mut turn = LoginAttempt { throttle: self, clock, lane, ip, guess, permit: None };
        if lane.is_known() && !self.guesses.lock().is_slowed(lane, clock.now_ms()) {
            return turn; // many devices may connect with one password
        }
        let gate = Arc::clone(
            self.gates.lock().entry(lane).or_insert_with(|| Arc::new(Semaphore::new(FAILURES_FREE as usize))),
        );
        loop {
            let is_slowed = self.guesses.lock().is_slowed(lane, clock.now_ms());
            let permits = if is_slowed { FAILURES_FREE } else { 1 };
            turn.permit = Arc::clone(&gate).acquire_many_owned(permits).await.ok();
            let wait_ms = {
                let guesses = self.guesses.lock();
                let now_ms = clock.now_ms();
                if guesses.is_slowed(lane, now_ms) && !is_slowed {
                    turn.permit = None; // other attempts have failed in the meantime
                    continue;
                }
                guesses.wait_ms(lane, now_ms)
            };
            if wait_ms > 0 {
                // An attempt that is given up passes the same wait on to the next attempt, so the lines need a limit.
                if self.told_at_s.swap(clock.now_ms() / 1_000, Relaxed) != clock.now_ms() / 1_000 {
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
    /// Waits for a CPU core and the memory to check the password. The caller limits the time.
    pub(crate) async fn core(&self) -> (Permit, Option<OwnedSemaphorePermit>) {
        let throttle = self.throttle;
        let cores = if self.lane.is_known() { &throttle.known } else { &throttle.unknown };
        let core = cores.permit(self.ip).await;
        (core, Arc::clone(&throttle.memory).acquire_owned().await.ok())
    }

    /// Records a correct password.
    pub(crate) fn was_right(self) {
        self.throttle.guesses.lock().succeeded(self.ip, self.guess, self.clock.now_ms());
    }

    /// Records a wrong password.
    pub(crate) fn was_wrong(self) {
        self.throttle.guesses.lock().failed(self.lane, self.clock.now_ms());
    }
}

impl Drop for LoginAttempt<'_> {
    /// Removes the gate with the last attempt of the lane.
    fn drop(&mut self) {
        self.permit = None;
        let mut gates = self.throttle.gates.lock();
        if gates.get(&self.lane).is_some_and(|gate| Arc::strong_count(gate) == 1) {
            gates.remove(&self.lane);
        }
    }
}
