//! Timers of rules: a tick at the end of each period of the wall clock, so that a window closes without a next message.
//! The module has no clock. Its callers tell the time, and call the rule with the tick like with any message.
//!
//! Periods are counted from 1970, so that minutes and hours are those of the clock. After a pause, or a jump of the
//! clock, there is one tick, and not one for each period between.

use std::time::Duration;

use rhai::Dynamic;

use crate::{
    duration::{self, shown},
    executor::CallResult,
    state::tumbling::{CLOSED_MAX, PREFIX as WINDOW_PREFIX},
};

/// Beginning of the topic of ticks. A rule that has only a timer stands on an empty queue of that name.
pub(crate) const EVERY: &str = "every/";

const PERIOD_MIN: Duration = Duration::from_millis(100);

/// Reads the option `every`.
pub(crate) fn period(value: &Dynamic) -> Result<Duration, String> {
    let period = duration::of(value).map_err(|error| format!("`every`: {error}"))?;
    if period < PERIOD_MIN {
        return Err(format!("`every` must be at least {} ms, got {}", PERIOD_MIN.as_millis(), shown(value)));
    }
    Ok(period)
}

/// Returns true if a tick has to come again at once: the call has taken a full page of windows out of the state, where
/// more may wait.
pub(crate) fn has_more(called: &CallResult) -> bool {
    called.changes.iter().filter(|change| change.after.is_none() && change.key.starts_with(WINDOW_PREFIX)).count()
        >= CLOSED_MAX
}
