//! Script functions for tumbling windows (docs/design/queues.md#time-in-rules).
//!
//! A window is stored under `~window/END/KEY`, so that windows sort by end time. The *watermark* is the end of the most
//! recently closed window. A window that ends at or before the watermark is never reopened.

use primer::frontend::cluster::CLOCKS_APART_MS;
use rhai::{Array, Dynamic, Map, Module, NativeCallContext, plugin::*};

use super::{
    RuleState,
    script::{StateHandle, broken, int, length_ms, number, within},
};
use crate::{
    call::{CallState, with_call},
    failure::NativeResult,
};

pub(crate) const PREFIX: &str = "~window/";

const WATERMARK: &str = "~watermark";

/// Maximum number of closed windows that one call gets, so that the time of a call does not grow with the site.
pub(crate) const CLOSED_MAX: usize = 100;

/// Numbers of one window.
#[derive(Debug, Clone, Copy, PartialEq)]
struct WindowSummary {
    begin_unix_ms: u64,
    count: u32,
    /// Number of values, included in `count`, whose own window had already closed.
    late: u32,
    sum: f64,
    min: f64,
    max: f64,
}

impl WindowSummary {
    const fn empty(begin_unix_ms: u64) -> Self {
        Self { begin_unix_ms, count: 0, late: 0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }

    fn read(kept: &[u8]) -> Option<Self> {
        // Store format 5 did not count late values.
        let former = |(begin_unix_ms, count, sum, min, max)| (begin_unix_ms, count, 0, sum, min, max);
        let decoded = minicbor::decode(kept).or_else(|_| minicbor::decode(kept).map(former));
        let (begin_unix_ms, count, late, sum, min, max) = decoded.ok()?;
        Some(Self { begin_unix_ms, count, late, sum, min, max })
    }

    fn write(self) -> Option<Vec<u8>> {
        minicbor::to_vec((self.begin_unix_ms, self.count, self.late, self.sum, self.min, self.max)).ok()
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
            ("late".into(), int(self.late.into()).into()),
            ("sum".into(), self.sum.into()),
            ("average".into(), (self.sum / f64::from(self.count)).into()),
            ("min".into(), self.min.into()),
            ("max".into(), self.max.into()),
        ])
    }
}

/// Returns the end and the script's key of a stored window.
fn split(storage_key: &str) -> Option<(u64, &str)> {
    let (end, key) = storage_key.strip_prefix(PREFIX)?.split_once('/')?;
    Some((end.parse().ok()?, key))
}

/// Returns the publish time of the call's message, but no time in the future. A node whose clock is ahead would
/// otherwise close windows early.
fn event_time_unix_ms(call: &CallState) -> u64 {
    call.origin.time_unix_ms.min(call.now_unix_ms)
}

/// Returns the watermark. It is ignored after the clock has been set back by a minute or more, because no window would
/// close until the clock had caught up.
fn watermark_unix_ms(state: &RuleState, now_unix_ms: u64) -> u64 {
    let stored = state.get(WATERMARK).and_then(|value| minicbor::decode::<u64>(value).ok());
    stored.filter(|watermark| watermark.saturating_sub(now_unix_ms) < CLOCKS_APART_MS).unwrap_or(0)
}

pub(crate) fn module() -> Module {
    exported_module!(tumbling_functions)
}

#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only registers pub items, and unwraps values it has checked"
)]
mod tumbling_functions {
    /// Adds a number to the key's window that contains the message's publish time. `length` is a duration such as
    /// `"1m"`. If that window has already closed, the number is added to the oldest open window and counted as `late`.
    #[rhai_fn(return_raw, pure)]
    pub fn collect(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        length: &str,
    ) -> NativeResult<()> {
        let time_unix_ms = with_call(&ctx, |call| event_time_unix_ms(call))?;
        within(&ctx, key, |state, now_unix_ms| {
            let length_ms = length_ms(length)?;
            let start_of = |unix_ms: u64| unix_ms - unix_ms % length_ms;
            let begin_unix_ms = start_of(time_unix_ms.max(watermark_unix_ms(state, now_unix_ms)));
            let storage_key = format!("{PREFIX}{:015}/{key}", begin_unix_ms.saturating_add(length_ms));
            let mut summary =
                state.get(&storage_key).and_then(WindowSummary::read).unwrap_or(WindowSummary::empty(begin_unix_ms));
            summary.add(number(&value)?);
            summary.late = summary.late.saturating_add(u32::from(time_unix_ms < begin_unix_ms));
            Ok(state.put(&storage_key, &summary.write().ok_or_else(broken)?)?)
        })
    }

    /// Removes and returns the windows that ended by `msg.time`, oldest first. Each is a map with `key`, `time` (the
    /// start of the window), `count`, `late`, `sum`, `average`, `min` and `max`. Each window is returned once. Returns up
    /// to 100 windows per call; the timer fires again if there are more.
    #[rhai_fn(return_raw, pure)]
    pub fn closed(ctx: NativeCallContext, _state: &mut StateHandle) -> NativeResult<Array> {
        with_call(&ctx, |call| {
            let time_unix_ms = event_time_unix_ms(call);
            let has_ended = |storage_key: &&str| split(storage_key).is_some_and(|(end, _)| end <= time_unix_ms);
            let all = call.state.entries_with_prefix(PREFIX).map(|(storage_key, _)| storage_key);
            let ended: Vec<String> = all.take_while(has_ended).take(CLOSED_MAX).map(str::to_owned).collect();
            let take = |storage_key: &String| {
                let summary = call.state.get(storage_key).and_then(WindowSummary::read);
                call.state.remove(storage_key);
                Some(Dynamic::from_map(summary?.to_map(split(storage_key)?.1)))
            };
            let windows = ended.iter().filter_map(take).collect();
            if let Some((end_unix_ms, _)) = ended.last().and_then(|last| split(last))
                && let Ok(watermark) =
                    minicbor::to_vec(end_unix_ms.max(watermark_unix_ms(&call.state, call.now_unix_ms)))
            {
                // The removed windows have freed more space than this needs, unless it belongs to another user's share.
                // Failing the call would then keep the windows open forever.
                let _ = call.state.put(WATERMARK, &watermark);
            }
            windows
        })
    }
}
