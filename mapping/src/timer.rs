//! Rule timers, which tick at the end of each wall-clock period so that a window can close without another message.
//! This module has no clock: callers supply the time, and pass the tick to the rule like any other message.
//!
//! Periods are aligned to the Unix epoch, so that minutes and hours match the clock. After a pause or a clock jump
//! there is a single tick, not one per missed period.

use std::time::Duration;

use rhai::Dynamic;

use crate::{
    duration::{self, shown},
    executor::CallResult,
    state::tumbling::{CLOSED_MAX, PREFIX as WINDOW_PREFIX},
};

/// Topic prefix for ticks. A timer-only rule reads from an empty queue with that name.
pub(crate) const EVERY: &str = "every/";

const PERIOD_MIN: Duration = Duration::from_millis(100);

/// Parses the `every` option.
pub(crate) fn period(value: &Dynamic) -> Result<Duration, String> {
    let period = duration::of(value).map_err(|error| format!("`every`: {error}"))?;
    if period < PERIOD_MIN {
        return Err(format!("`every` must be at least {} ms, got {}", PERIOD_MIN.as_millis(), shown(value)));
    }
    Ok(period)
}

/// Returns true if the tick must be repeated immediately, because the call removed a full page of windows from the
/// state and more may remain.
pub(crate) fn has_more(called: &CallResult) -> bool {
    called.changes.iter().filter(|change| change.after.is_none() && change.key.starts_with(WINDOW_PREFIX)).count()
        >= CLOSED_MAX
}
