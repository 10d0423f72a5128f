//! Tests that must act before one of the broker's timers expires, such as reconnecting during a will delay.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

use crate::TIMEOUT;

/// [`race`] gives up after an attempt with a timer of at least this many seconds. This exceeds [`TIMEOUT`], so a step
/// that hangs is eventually reported as a failure.
const LAST_ATTEMPT_S: u32 = TIMEOUT.as_secs() as u32 + 5;

/// How early a timer may expire, because the broker rounds its clock.
const ROUNDING: Duration = Duration::from_millis(50);

/// The length of the timer for one attempt of a [`race`].
#[derive(Clone, Copy, Debug)]
pub struct Timer {
    /// The value to configure in the broker.
    pub seconds: u32,
}

impl Timer {
    /// Returns the timer's length.
    #[must_use]
    pub fn duration(self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    /// Returns how long to wait for an event that the timer's expiry causes.
    #[must_use]
    pub fn timeout(self) -> Duration {
        self.duration() + TIMEOUT
    }

    /// Runs `steps`, which start the broker's timer and rely on it not expiring. Returns `None` if they took so long
    /// that it may have expired, whether or not they panicked.
    ///
    /// # Panics
    /// Panics if `steps` panics before the timer can have expired.
    pub fn before_expiry<T>(self, steps: impl FnOnce() -> T) -> Option<T> {
        self.before_expiry_since(Instant::now(), steps)
    }

    /// Like [`Timer::before_expiry`], for a timer that starts no earlier than `start`.
    ///
    /// # Panics
    /// Panics if `steps` panics before the timer can have expired.
    pub fn before_expiry_since<T>(self, start: Instant, steps: impl FnOnce() -> T) -> Option<T> {
        let outcome = catch_unwind(AssertUnwindSafe(steps));
        (start.elapsed() + ROUNDING < self.duration()).then(|| outcome.unwrap_or_else(|panic| resume_unwind(panic)))
    }
}

/// Runs `attempt` with a timer of `seconds`. If the machine was too slow for the attempt to prove anything, the attempt
/// returns `None` (see [`Timer::before_expiry`]) and is repeated with a timer four times as long.
///
/// # Panics
/// Panics if an attempt panics, or if even the longest timer expired too soon.
#[track_caller]
pub fn race(seconds: u32, mut attempt: impl FnMut(Timer) -> Option<()>) {
    let mut timer = Timer { seconds };
    while attempt(timer).is_none() {
        assert!(timer.seconds < LAST_ATTEMPT_S, "the steps did not finish within a timer of {} s", timer.seconds);
        eprintln!("the steps outlasted a timer of {} s; repeating them with a longer one", timer.seconds);
        timer.seconds *= 4;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_attempt_is_repeated_with_longer_timer() {
        let mut lengths = Vec::new();
        race(1, |timer| {
            lengths.push(timer.seconds);
            timer.before_expiry(|| {
                if timer.seconds == 1 {
                    std::thread::sleep(timer.duration());
                    panic!("the timer has expired");
                }
            })
        });
        assert_eq!(lengths[..2], [1, 4]);
    }

    #[test]
    #[should_panic(expected = "wrong answer")]
    fn failure_before_expiry_is_reported() {
        race(3600, |timer| timer.before_expiry(|| panic!("wrong answer")));
    }
}
