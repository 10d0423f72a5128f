//! Threads for the writer and the loader, which are step functions and never sleep on their own.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Wake, Waker},
    thread::{self, JoinHandle, Thread},
    time::{Duration, Instant},
};

/// The result of one step of the [`Writer`](crate::Writer) or the [`Loader`](crate::Loader).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum StepOutcome {
    /// The step did some work, and there may be more.
    Again,
    /// The next step is due when the waker is woken, or at this time. Stepping earlier is harmless.
    Wait(Option<Instant>),
    /// The store is closed, and all work is done.
    Stopped,
}

/// Parks a thread between steps.
struct Parker {
    thread: Thread,
    is_woken: AtomicBool,
}

impl Wake for Parker {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
}

impl Parker {
    /// Waits for the waker or the deadline, spinning rather than sleeping until `awake_until`.
    fn wait(&self, awake_until: Instant, deadline: Option<Instant>) {
        while !self.is_woken.swap(false, Ordering::Acquire) {
            let now = Instant::now();
            match deadline {
                Some(deadline) if now >= deadline => return,
                _ if now < awake_until => thread::yield_now(),
                Some(deadline) => thread::park_timeout(deadline - now),
                None => thread::park(),
            }
        }
    }
}

/// Spawns a thread that calls `step` with the current time until it returns [`StepOutcome::Stopped`].
///
/// After a wait shorter than `poll`, the thread polls for that long before sleeping again. On a fast disk, waking a
/// sleeping thread accounts for a tenth of the round trip of a publisher with one message in flight.
pub(crate) fn spawn(
    name: &str,
    poll: Duration,
    mut step: impl FnMut(Instant, &Waker) -> StepOutcome + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(move || {
        let parker = Arc::new(Parker { thread: thread::current(), is_woken: AtomicBool::new(false) });
        let waker = Waker::from(Arc::clone(&parker));
        let mut was_short = false;
        loop {
            let now = Instant::now();
            match step(now, &waker) {
                StepOutcome::Again => {}
                StepOutcome::Wait(deadline) => {
                    parker.wait(if was_short { now + poll } else { now }, deadline);
                    was_short = now.elapsed() < poll;
                }
                StepOutcome::Stopped => return,
            }
        }
    })
}
