//! Limits and counters of the call on this thread, for Rhai's progress and print hooks.
//!
//! The hooks belong to the engine and receive no context, so the data is in a thread-local. A thread runs one call at a
//! time. A nested call (a native function that runs a rule) restores the previous data at its end.

use std::{cell::RefCell, time::Duration};

use rhai::{Dynamic, EvalAltResult};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::{
    failure::Fault,
    limits::{Limits, PRINTS_MAX},
};

/// Number of operations between two deadline checks.
const OPERATIONS_A_LOOK: u64 = 256;
/// Multiple of its time after which a call ends even if it only waits, as in a function of the program.
const WAITING_FACTOR: u32 = 50;

/// Maximum number of bytes kept of a printed line.
const PRINT_BYTES_MAX: usize = 1_024;

thread_local! {
    static METER: RefCell<Meter> = const { RefCell::new(Meter::IDLE) };
}

struct Meter {
    /// Operations so far. Rhai's own counter misses the operations of callbacks (`map`, `filter`).
    operations: u64,
    /// Operation count at which the time is checked next.
    next_look: u64,
    /// True once the time is over. It is kept, because some of Rhai's functions continue after a callback has failed.
    is_late: bool,
    timeout: Duration,
    memory_bytes: usize,
    /// Beginning of the call; `None` outside of calls.
    begun: Option<Instant>,
    /// Processor time of the thread at which the call ends; `None` until the first check.
    processor_deadline: Option<Duration>,
    prints: Vec<String>,
}

impl Meter {
    const IDLE: Self = Self {
        operations: 0,
        next_look: OPERATIONS_A_LOOK,
        is_late: false,
        timeout: Duration::MAX,
        memory_bytes: Limits::QUEUED.memory_bytes,
        begun: None,
        processor_deadline: None,
        prints: Vec::new(),
    };

    /// Returns true if the call has used up its time.
    ///
    /// The time is that of the processor, so that the load of other clients fails no call. That clock costs a system
    /// call, which a call of the usual length is spared. The wall clock stands in for it until the first check.
    #[cold]
    fn look(&mut self) -> bool {
        let Some(elapsed) = self.begun.map(|begun| begun.elapsed()) else { return false };
        let now = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let left_at_first = self.timeout - elapsed.min(self.timeout / 2);
        let deadline = *self.processor_deadline.get_or_insert(now.saturating_add(left_at_first));
        self.is_late |= now > deadline || elapsed / WAITING_FACTOR > self.timeout;
        if !self.is_late {
            self.next_look = self.operations + OPERATIONS_A_LOOK;
        }
        self.is_late
    }
}

/// Holds the data of the enclosing call, and restores it when dropped.
pub(crate) struct Guard(Meter);

/// Starts a call with these limits.
pub(crate) fn enter(timeout: Duration, memory_bytes: usize, begun: Instant) -> Guard {
    Guard(METER.replace(Meter { timeout, memory_bytes, begun: Some(begun), ..Meter::IDLE }))
}

impl Guard {
    /// Returns the number of operations so far.
    pub(crate) fn operations(&self) -> u64 {
        METER.with_borrow(|meter| meter.operations)
    }

    /// Returns true if a check has found the time used up, regardless of the call's result.
    pub(crate) fn is_late(&self) -> bool {
        METER.with_borrow(|meter| meter.is_late)
    }

    /// Returns and clears the lines printed by the call.
    pub(crate) fn prints(&self) -> Vec<String> {
        METER.with_borrow_mut(|meter| std::mem::take(&mut meter.prints))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        METER.with_borrow_mut(|meter| std::mem::swap(meter, &mut self.0));
    }
}

/// Returns the memory limit of the call; the default outside of calls.
pub(crate) fn memory_bytes() -> usize {
    METER.with_borrow(|meter| meter.memory_bytes)
}

/// Progress hook of Rhai, called for each operation. Returns the fault if the call must end.
pub(crate) fn on_progress(_of_this_function: u64) -> Option<Dynamic> {
    let is_late = METER.with_borrow_mut(|meter| {
        meter.operations += 1;
        meter.operations >= meter.next_look && meter.look()
    });
    is_late.then(|| Dynamic::from(Fault::timeout()))
}

/// Schedules a check of the time for the next operation, after a native function has done much work at once.
pub(crate) fn look_soon() {
    METER.with_borrow_mut(|meter| meter.next_look = 0);
}

/// Checks the time now, for native functions with much work.
///
/// # Errors
/// The call must end.
pub(crate) fn look_now() -> Result<(), Box<EvalAltResult>> {
    if METER.with_borrow_mut(Meter::look) { Err(Fault::timeout().terminate()) } else { Ok(()) }
}

/// Print hook of Rhai. Keeps the printed line for the trace.
pub(crate) fn on_print(text: &str) {
    look_soon(); // converting a large value to text takes long
    METER.with_borrow_mut(|meter| {
        if meter.prints.len() < PRINTS_MAX {
            meter.prints.push(text[..text.floor_char_boundary(PRINT_BYTES_MAX)].to_owned());
        }
    });
}
