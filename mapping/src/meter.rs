//! Limits and counters for the current thread's call, used by Rhai's progress and print hooks.
//!
//! The hooks belong to the engine and receive no context, so this data is thread-local. A thread runs one call at a
//! time. A nested call (a native function that runs a rule) restores the previous data when it ends.

use std::{cell::RefCell, time::Duration};

use rhai::{Dynamic, EvalAltResult};
use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

use crate::{
    failure::NativeFailure,
    limits::{Limits, PRINTS_MAX},
};

/// Number of operations between deadline checks.
const OPERATIONS_PER_CHECK: u64 = 256;
/// A call is aborted after this multiple of its time limit even if it is only waiting, such as in a host function.
const WAITING_FACTOR: u32 = 50;

/// Printed lines are truncated to this many bytes.
const PRINT_BYTES_MAX: usize = 1_024;

thread_local! {
    static METER: RefCell<Meter> = const { RefCell::new(Meter::IDLE) };
}

struct Meter {
    /// Operations so far. Rhai's own counter misses operations in callbacks (`map`, `filter`).
    operations: u64,
    /// Operation count at which the deadline is next checked.
    next_check: u64,
    /// True once the deadline has passed. This is sticky, because some Rhai functions continue after a callback fails.
    is_late: bool,
    timeout: Duration,
    memory_bytes: usize,
    /// When the call started, or `None` outside a call.
    begun: Option<Instant>,
    /// The thread CPU time at which the call times out, or `None` until the first check.
    processor_deadline: Option<Duration>,
    prints: Vec<String>,
}

impl Meter {
    const IDLE: Self = Self {
        operations: 0,
        next_check: OPERATIONS_PER_CHECK,
        is_late: false,
        timeout: Duration::MAX,
        memory_bytes: Limits::QUEUED.memory_bytes,
        begun: None,
        processor_deadline: None,
        prints: Vec::new(),
    };

    /// Returns true if the call has exceeded its time limit.
    ///
    /// The limit applies to CPU time, so that load from other clients cannot fail a call. Reading that clock costs a
    /// system call, which calls of typical length avoid: the wall clock is used instead up to the first check.
    #[cold]
    fn check_deadline(&mut self) -> bool {
        let Some(elapsed) = self.begun.map(|begun| begun.elapsed()) else { return false };
        let now = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
        let initial_remaining = self.timeout - elapsed.min(self.timeout / 2);
        let deadline = *self.processor_deadline.get_or_insert(now.saturating_add(initial_remaining));
        self.is_late |= now > deadline || elapsed / WAITING_FACTOR > self.timeout;
        if !self.is_late {
            self.next_check = self.operations + OPERATIONS_PER_CHECK;
        }
        self.is_late
    }
}

/// Holds the enclosing call's data and restores it on drop.
pub(crate) struct MeterGuard(Meter);

/// Starts a call with these limits.
pub(crate) fn enter(timeout: Duration, memory_bytes: usize, begun: Instant) -> MeterGuard {
    MeterGuard(METER.replace(Meter { timeout, memory_bytes, begun: Some(begun), ..Meter::IDLE }))
}

impl MeterGuard {
    /// Returns the number of operations so far.
    pub(crate) fn operations(&self) -> u64 {
        METER.with_borrow(|meter| meter.operations)
    }

    /// Returns true if a check found that the deadline had passed, regardless of the call's result.
    pub(crate) fn is_late(&self) -> bool {
        METER.with_borrow(|meter| meter.is_late)
    }

    /// Returns and clears the lines printed by the call.
    pub(crate) fn prints(&self) -> Vec<String> {
        METER.with_borrow_mut(|meter| std::mem::take(&mut meter.prints))
    }
}

impl Drop for MeterGuard {
    fn drop(&mut self) {
        METER.with_borrow_mut(|meter| std::mem::swap(meter, &mut self.0));
    }
}

/// Returns the current call's memory limit, or the default outside a call.
pub(crate) fn memory_bytes() -> usize {
    METER.with_borrow(|meter| meter.memory_bytes)
}

/// Rhai's progress hook, called for each operation. Returns the error if the call must be aborted.
pub(crate) fn on_progress(_of_this_function: u64) -> Option<Dynamic> {
    let is_late = METER.with_borrow_mut(|meter| {
        meter.operations += 1;
        meter.operations >= meter.next_check && meter.check_deadline()
    });
    is_late.then(|| Dynamic::from(NativeFailure::timeout()))
}

/// Schedules a deadline check for the next operation. Use this after a native function has done a lot of work.
pub(crate) fn schedule_deadline_check() {
    METER.with_borrow_mut(|meter| meter.next_check = 0);
}

/// Checks the deadline immediately, for long-running native functions.
///
/// # Errors
/// Fails if the call has exceeded its time limit.
pub(crate) fn check_deadline_now() -> Result<(), Box<EvalAltResult>> {
    if METER.with_borrow_mut(Meter::check_deadline) { Err(NativeFailure::timeout().terminate()) } else { Ok(()) }
}

/// Rhai's print hook. Records the line for the trace.
pub(crate) fn on_print(text: &str) {
    schedule_deadline_check(); // converting a large value to text takes long
    METER.with_borrow_mut(|meter| {
        if meter.prints.len() < PRINTS_MAX {
            meter.prints.push(text[..text.floor_char_boundary(PRINT_BYTES_MAX)].to_owned());
        }
    });
}
