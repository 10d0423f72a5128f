//! Timers of rules: a tick at the end of each period of the wall clock, so that a window closes without a next message.
//! The module has no clock. Its callers tell the time, and call the rule with the tick like with any message.
//!
//! Periods are counted from 1970, so that minutes and hours are those of the clock. After a pause, or a jump of the
//! clock, there is one tick, and not one for each period between.

use std::{sync::Arc, time::Duration};

use rhai::Dynamic;

use crate::{
    duration::{self, shown},
    message::{Content, Msg, Origin},
    rule::{Called, Rule},
    state::tumbling::{CLOSED_MAX, PREFIX as WINDOW_PREFIX},
};

/// Beginning of the topic of ticks. A rule that has only a timer stands on an empty queue of that name.
pub(crate) const EVERY: &str = "every/";

const PERIOD_MIN: Duration = Duration::from_millis(100);

/// Reads the option `every`.
pub(crate) fn period(value: &Dynamic) -> Result<Duration, String> {
    let period = duration::of(value).map_err(|error| format!("every: {error}"))?;
    if period < PERIOD_MIN {
        return Err(format!("every is at least {} ms, and not {}", PERIOD_MIN.as_millis(), shown(value)));
    }
    Ok(period)
}

impl Rule {
    fn period_ms(&self) -> Option<u64> {
        u64::try_from(self.options.every?.as_millis()).ok()
    }

    /// Returns true if the rule is called without a message: by a timer, or for a silence.
    pub(crate) const fn needs_clock(&self) -> bool {
        self.options.every.is_some() || self.silence.is_some()
    }

    /// Returns the tick that is due, if a period has ended between two times. Both are milliseconds since 1970.
    #[must_use]
    pub fn tick(&self, last_unix_ms: u64, now_unix_ms: u64) -> Option<Msg> {
        let period_ms = self.period_ms()?;
        if now_unix_ms / period_ms == last_unix_ms / period_ms {
            return None;
        }
        let time_unix_ms = now_unix_ms - now_unix_ms % period_ms;
        let origin = Arc::new(Origin { time_unix_ms, attempt: 1, is_tick: true, ..Origin::default() });
        Some(Msg::new(Content { topic: format!("{EVERY}{}", self.id).into(), qos: 1, origin, ..Content::default() }))
    }

    /// Returns the time of the first tick after a time. Both are milliseconds since 1970.
    pub(crate) fn next_tick_unix_ms(&self, after_unix_ms: u64) -> Option<u64> {
        let period_ms = self.period_ms()?;
        Some((after_unix_ms / period_ms + 1).saturating_mul(period_ms))
    }
}

/// Returns true if a tick has to come again at once: the call has taken a full page of windows out of the state, where
/// more may wait.
pub(crate) fn has_more(called: &Called) -> bool {
    called.changes.iter().filter(|change| change.after.is_none() && change.key.starts_with(WINDOW_PREFIX)).count()
        >= CLOSED_MAX
}
