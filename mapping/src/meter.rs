//! Limits and counters of the call on this thread, for Rhai's progress and print hooks.
//!
//! The hooks belong to the engine and receive no context, so the data is in a thread-local. A thread runs one call at a
//! time. A nested call (a native function that runs a rule) restores the previous data at its end.

use std::{
    cell::{Cell, RefCell},
    time::Duration,
};

use rhai::Dynamic;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::{failure::FailureReason, limits::PRINTS_MAX};

/// Number of operations between two deadline checks. Reading the clock costs about as much as one operation.
const OPERATIONS_A_LOOK: u64 = 256;
/// Multiple of its time after which a call ends even if it only waits, as in a function of the program.
const WAITING_FACTOR: u32 = 50;

/// Maximum number of bytes kept of a printed line.
const PRINT_BYTES_MAX: usize = 1_024;

thread_local! {
    static METER: Meter = const {
        Meter {
            count: Cell::new(0),
            next: Cell::new(u64::MAX),
            over: Cell::new(None),
            operations: Cell::new(u64::MAX),
            wall: Cell::new(Duration::MAX),
            begun: Cell::new(None),
            late_at: Cell::new(None),
            prints: RefCell::new(Vec::new()),
        }
    };
}

struct Meter {
    /// Operations so far. Rhai's own counter misses the operations of callbacks (`map`, `filter`).
    count: Cell<u64>,
    /// Operation count at which the limits are checked next.
    next: Cell<u64>,
    /// Limit exceeded by the call. It is kept, because some of Rhai's functions continue after a callback has failed.
    over: Cell<Option<FailureReason>>,
    operations: Cell<u64>,
    wall: Cell<Duration>,
    begun: Cell<Option<Instant>>,
    /// Processor time of the thread when half of the call's time was over.
    late_at: Cell<Option<Duration>>,
    prints: RefCell<Vec<String>>,
}

/// Holds the data of the enclosing call, and restores it when dropped.
pub(crate) struct Guard {
    count: u64,
    next: u64,
    over: Option<FailureReason>,
    operations: u64,
    wall: Duration,
    begun: Option<Instant>,
    late_at: Option<Duration>,
    prints: Vec<String>,
}

/// Starts a call with these limits.
pub(crate) fn enter(operations: u64, wall: Duration, begun: Instant) -> Guard {
    METER.with(|meter| Guard {
        count: meter.count.replace(0),
        over: meter.over.replace(None),
        next: meter.next.replace(OPERATIONS_A_LOOK.min(operations.saturating_add(1))),
        operations: meter.operations.replace(operations),
        wall: meter.wall.replace(wall),
        begun: meter.begun.replace(Some(begun)),
        late_at: meter.late_at.take(),
        prints: meter.prints.take(),
    })
}

impl Guard {
    /// Returns the number of operations so far.
    pub(crate) fn operations(&self) -> u64 {
        METER.with(|meter| meter.count.get())
    }

    /// Returns the limit exceeded by the call, if any, regardless of the call's result.
    pub(crate) fn over(&self) -> Option<FailureReason> {
        METER.with(|meter| meter.over.get())
    }

    /// Returns and clears the lines printed by the call.
    pub(crate) fn prints(&self) -> Vec<String> {
        METER.with(|meter| meter.prints.take())
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        METER.with(|meter| {
            meter.count.set(self.count);
            meter.over.set(self.over);
            meter.next.set(self.next);
            meter.operations.set(self.operations);
            meter.wall.set(self.wall);
            meter.begun.set(self.begun);
            meter.late_at.set(self.late_at);
            meter.prints.replace(std::mem::take(&mut self.prints));
        });
    }
}

/// Progress hook of Rhai, called for each operation. Returns the exceeded limit if the call must end.
pub(crate) fn on_progress(_of_this_function: u64) -> Option<Dynamic> {
    METER.with(|meter| {
        let count = meter.count.get() + 1;
        meter.count.set(count);
        if count < meter.next.get() { None } else { look(meter, count).map(Dynamic::from) }
    })
}

/// Schedules a limit check for the next operation, after a native function has done much work at once.
pub(crate) fn look_soon() {
    METER.with(|meter| meter.next.set(0));
}

/// Checks the limits now, for native functions with much work. Returns the exceeded limit if the call must end.
pub(crate) fn look_now() -> Option<FailureReason> {
    METER.with(|meter| look(meter, meter.count.get()))
}

#[cold]
fn look(meter: &Meter, count: u64) -> Option<FailureReason> {
    let over = meter.over.get().or_else(|| {
        if count > meter.operations.get() {
            Some(FailureReason::Operations)
        } else {
            is_late(meter).then_some(FailureReason::Time)
        }
    });
    meter.over.set(over);
    if over.is_none() {
        meter.next.set(count.saturating_add(OPERATIONS_A_LOOK).min(meter.operations.get().saturating_add(1)));
    }
    over
}

/// Returns true if the call has used up its time.
///
/// The second half is counted in processor time, so that the load of other clients fails no call. That clock costs a
/// system call, which a call of the usual length is spared.
fn is_late(meter: &Meter) -> bool {
    let elapsed = meter.begun.get().map_or(Duration::ZERO, |begun| begun.elapsed());
    let half = meter.wall.get() / 2;
    if elapsed <= half {
        return false;
    }
    let now = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let late_at = meter.late_at.get().unwrap_or(now);
    meter.late_at.set(Some(late_at));
    now.saturating_sub(late_at) > half || elapsed / WAITING_FACTOR > meter.wall.get()
}

/// Print hook of Rhai. Keeps the printed line for the trace.
pub(crate) fn on_print(text: &str) {
    look_soon(); // converting a large value to text takes long
    METER.with(|meter| {
        if let Ok(mut prints) = meter.prints.try_borrow_mut()
            && prints.len() < PRINTS_MAX
        {
            prints.push(text[..text.floor_char_boundary(PRINT_BYTES_MAX)].to_owned());
        }
    });
}
