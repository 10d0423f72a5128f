//! The simulated OS for one process: its wall clock, its random numbers, and tasks that replace the store's threads.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    task::{Wake, Waker},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use primer::simulation::System;
use primer_storage::{Loader, StepOutcome, Writer};
use tokio::{
    sync::Notify,
    time::{sleep, timeout_at},
};

use super::{STEP, Time};
use crate::rng::Rng;

/// True time at the start of each run: 2026-09-21.
const START_UNIX_MS: i64 = 1_790_000_000_000;

/// Maximum delay before a healthy disk starts a commit or a read, in milliseconds.
const LATENCY_MS_MAX: u64 = 15;

/// A machine's wall clock.
#[derive(Debug, Clone)]
pub(crate) struct WallClock {
    time: Time,
    ahead_ms: Rc<Cell<i64>>,
    /// A small, permanent clock error, added to `ahead_ms`.
    pub(crate) skew_ms: i64,
}

impl WallClock {
    pub(crate) fn new(time: Time) -> Self {
        Self { time, ahead_ms: Rc::default(), skew_ms: 0 }
    }

    /// Sets the clock `ahead_ms` ahead of the true time. A negative value sets it behind.
    pub(crate) fn set_ahead(&self, ahead_ms: i64) {
        self.ahead_ms.set(ahead_ms);
    }

    /// Sets the clock to the first seconds of 1970, as after booting without a clock battery.
    pub(crate) fn set_to_1970(&self) {
        self.set_ahead(10_000 - self.true_unix_ms());
    }

    fn true_unix_ms(&self) -> i64 {
        START_UNIX_MS + (STEP * self.time.now() as u32).as_millis() as i64
    }
}

pub(crate) struct SimulatedSystem {
    clock: WallClock,
    rng: RefCell<Rng>,
    does_disk_hang: Arc<AtomicBool>,
    writer: RefCell<Weak<Mutex<Writer>>>,
}

impl SimulatedSystem {
    pub(crate) fn new(clock: WallClock, rng: Rng, does_disk_hang: Arc<AtomicBool>) -> Self {
        Self { clock, rng: rng.into(), does_disk_hang, writer: RefCell::default() }
    }

    /// Lets the writer do any due work while no other task runs, so that nothing observes these commits.
    pub(crate) fn write_unobserved(&self) {
        let Some(writer) = self.writer.borrow().upgrade() else { return };
        // Enough steps for a commit and for the sync or checkpoint that may follow it.
        for _ in 0..3 {
            let _ = writer.lock().step(tokio::time::Instant::now().into_std(), Waker::noop());
        }
    }

    fn spawn_steps(&self, step: impl FnMut(Instant, &Waker) -> StepOutcome + Send + 'static) {
        let rng = Rng::new(self.random(), "latency");
        tokio::spawn(run_steps(step, rng, Arc::clone(&self.does_disk_hang)));
    }
}

impl System for SimulatedSystem {
    fn wall_time(&self) -> SystemTime {
        let unix_ms = self.clock.true_unix_ms() + self.clock.ahead_ms.get() + self.clock.skew_ms;
        UNIX_EPOCH + Duration::from_millis(unix_ms.cast_unsigned())
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().next()
    }

    fn run_store(&self, writer: Writer, mut loader: Loader) {
        let writer = Arc::new(Mutex::new(writer));
        self.writer.replace(Arc::downgrade(&writer));
        self.spawn_steps(move |now, waker| writer.lock().step(now, waker));
        self.spawn_steps(move |now, waker| loader.step(now, waker));
    }
}

#[derive(Default)]
struct Signal(Notify);

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Stands in for one of the store's threads. A step takes no time, so the disk latency is simulated before it.
async fn run_steps(
    mut step: impl FnMut(Instant, &Waker) -> StepOutcome,
    mut rng: Rng,
    does_disk_hang: Arc<AtomicBool>,
) {
    let signal = Arc::new(Signal::default());
    let waker = Waker::from(Arc::clone(&signal));
    loop {
        while does_disk_hang.load(Ordering::Relaxed) {
            sleep(STEP).await;
        }
        match step(tokio::time::Instant::now().into_std(), &waker) {
            StepOutcome::Again => {}
            StepOutcome::Wait(Some(deadline)) => drop(timeout_at(deadline.into(), signal.0.notified()).await),
            StepOutcome::Wait(None) => signal.0.notified().await,
            StepOutcome::Stopped => return,
        }
        let latency_ms = if rng.one_in(4) { rng.within(1..LATENCY_MS_MAX) } else { 1 };
        sleep(Duration::from_millis(latency_ms)).await;
    }
}
