//! Script functions for tumbling windows. A window is kept under `~window/END/KEY`, so that the closed ones come first.

use rhai::{Array, Dynamic, Map, Module, NativeCallContext, plugin::*};

use super::script::{Outcome, StateHandle, broken, int, length_ms, number, within};
use crate::call::with_call;

pub(crate) const PREFIX: &str = "~window/";

/// Maximum number of closed windows that one call gets, so that the time of a call does not grow with the site.
pub(crate) const CLOSED_MAX: usize = 100;

/// Numbers of one window.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Summary {
    begin_unix_ms: u64,
    count: u32,
    sum: f64,
    min: f64,
    max: f64,
}

impl Summary {
    const fn empty(begin_unix_ms: u64) -> Self {
        Self { begin_unix_ms, count: 0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }

    fn read(kept: &[u8]) -> Option<Self> {
        let (begin_unix_ms, count, sum, min, max) = minicbor::decode(kept).ok()?;
        Some(Self { begin_unix_ms, count, sum, min, max })
    }

    fn write(self) -> Option<Vec<u8>> {
        minicbor::to_vec((self.begin_unix_ms, self.count, self.sum, self.min, self.max)).ok()
    }

    fn add(&mut self, value: f64) {
        self.count = self.count.saturating_add(1);
        self.sum = (self.sum + value).clamp(f64::MIN, f64::MAX);
        self.min = self.min.min(value);
        self.max = self.max.max(value);
    }

    fn to_map(self, key: &str) -> Map {
        Map::from([
            ("key".into(), key.into()),
            ("time".into(), int(self.begin_unix_ms).into()),
            ("count".into(), int(self.count.into()).into()),
            ("sum".into(), self.sum.into()),
            ("average".into(), (self.sum / f64::from(self.count)).into()),
            ("min".into(), self.min.into()),
            ("max".into(), self.max.into()),
        ])
    }
}

/// Returns the end and the script's key of a stored window.
fn split(kept_under: &str) -> Option<(u64, &str)> {
    let (end, key) = kept_under.strip_prefix(PREFIX)?.split_once('/')?;
    Some((end.parse().ok()?, key))
}

pub(crate) fn module() -> Module {
    exported_module!(tumbling_functions)
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro registers what is public, and takes what it checked"
)]
mod tumbling_functions {
    /// Adds a number to the key's window that contains the message's publish time. `length` is a duration such as
    /// `"1m"`.
    #[rhai_fn(return_raw, pure)]
    pub fn collect(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        length: &str,
    ) -> Outcome<()> {
        let time_unix_ms = with_call(&ctx, |call| call.origin.time_unix_ms)?;
        within(&ctx, key, |state, _| {
            let length_ms = length_ms(length)?;
            let begin_unix_ms = time_unix_ms - time_unix_ms % length_ms;
            let kept_under = format!("{PREFIX}{:015}/{key}", begin_unix_ms.saturating_add(length_ms));
            let mut summary = state.get(&kept_under).and_then(Summary::read).unwrap_or(Summary::empty(begin_unix_ms));
            summary.add(number(&value)?);
            Ok(state.put(&kept_under, &summary.write().ok_or_else(broken)?)?)
        })
    }

    /// Removes and returns the windows that ended by `msg.time`, oldest first. Each is a map with `key`, `time` (the
    /// start of the window), `count`, `sum`, `average`, `min` and `max`. Returns up to 100 windows per call; the timer
    /// fires again if there are more.
    #[rhai_fn(return_raw, pure)]
    pub fn closed(ctx: NativeCallContext, _state: &mut StateHandle) -> Outcome<Array> {
        with_call(&ctx, |call| {
            let time_unix_ms = call.origin.time_unix_ms;
            let has_ended = |kept_under: &&str| split(kept_under).is_some_and(|(end, _)| end <= time_unix_ms);
            let all = call.state.beginning_with(PREFIX).map(|(kept_under, _)| kept_under);
            let ended: Vec<String> = all.take_while(has_ended).take(CLOSED_MAX).map(str::to_owned).collect();
            let take = |kept_under: &String| {
                let summary = call.state.get(kept_under).and_then(Summary::read);
                call.state.remove(kept_under);
                Some(Dynamic::from_map(summary?.to_map(split(kept_under)?.1)))
            };
            ended.iter().filter_map(take).collect()
        })
    }
}
