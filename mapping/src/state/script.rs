//! The script functions on `state`.
//!
//! A value set by a script is stored under its key as CBOR, together with a timestamp. Other functions store their data
//! under `~FUNCTION/KEY`, so each has separate data for the same key. Script keys cannot start with `~`.

use minicbor::{Decoder, Encoder};
use rhai::{Array, Dynamic, FLOAT, INT, Module, NativeCallContext, plugin::*};
use sha2::{Digest, Sha256};

use super::{
    RuleState, StateFull,
    windows::{SlidingWindow, VALUES_MAX, WindowSize},
};
use crate::{
    call::{CallState, with_call},
    duration,
    failure::NativeResult,
    values::{self, ValueError, as_float},
};

/// Maximum length of a key in bytes.
const KEY_BYTES_MAX: usize = 512;

/// Maximum number of identifiers kept by [`state_functions::seen`] under a key. At the limit, the oldest
/// quarter is removed.
const SEEN_MAX: usize = 1024;

/// Functions with separate data under a key.
const STATEFUL_FUNCTIONS: [&str; 9] = ["average", "sum", "min", "max", "count", "rate", "rate_of", "once", "seen"];

/// Functions whose data can end, and `id` for the identifiers of `seen`. Such data is an array that begins with its
/// end.
const TIMED: [&str; 9] = ["average", "sum", "min", "max", "count", "rate", "once", "seen", "id"];

/// Value of `state` in a script. Holds no data, because the state belongs to the call.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StateHandle;

/// Error of a function of `state`.
#[derive(Debug, thiserror::Error)]
pub(super) enum StateError {
    #[error(transparent)]
    Full(#[from] StateFull),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error("invalid key {0:?}: must be 1 to {KEY_BYTES_MAX} bytes long and must not start with '~'")]
    Key(String),
    #[error("{0}")]
    Other(String),
}

/// Returns the functions of `state`.
pub(crate) fn module() -> Module {
    rhai::exported_module!(state_functions)
}

/// Runs a function on the state of the call. Errors contain the name of the function.
pub(super) fn within<R>(
    ctx: &NativeCallContext,
    key: &str,
    act: impl FnOnce(&mut RuleState, u64) -> Result<R, StateError>,
) -> NativeResult<R> {
    let name = ctx.fn_name();
    if key.is_empty() || key.len() > KEY_BYTES_MAX || key.starts_with('~') {
        return Err(format!("state.{name}: {}", StateError::Key(key.chars().take(64).collect())).into());
    }
    let result = with_call(ctx, |CallState { state, now_unix_ms, found_state_full, .. }| {
        state.now_unix_ms = *now_unix_ms;
        let result = act(state, *now_unix_ms);
        *found_state_full |= matches!(result, Err(StateError::Full(_)));
        result
    })?;
    result.map_err(|error| format!("state.{name}(\"{key}\"): {error}").into())
}

fn storage_key(function: &str, key: &str) -> String {
    format!("~{function}/{key}")
}

fn read_value(kept: &[u8]) -> Result<(u64, Dynamic), StateError> {
    let mut source = Decoder::new(kept);
    let time = source.array().and_then(|_| source.u64()).map_err(|_| broken())?;
    let value = kept.get(source.position()..).ok_or_else(broken)?;
    Ok((time, values::from_cbor(value)?))
}

fn write_value(time_unix_ms: u64, value: &Dynamic) -> Result<Vec<u8>, StateError> {
    let mut out = Encoder::new(Vec::with_capacity(32));
    out.array(2).and_then(|out| out.u64(time_unix_ms)).map_err(|_| broken())?;
    let mut kept = out.into_writer();
    kept.extend_from_slice(&values::to_cbor(value)?);
    Ok(kept)
}

/// Returns a stored entry as JSON for display: a value set by a script with its time, or the data of another function.
pub(crate) fn shown(key: &str, kept: &[u8]) -> serde_json::Value {
    let json = |value: &Dynamic| {
        let text = values::to_json(value).ok();
        text.and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_else(|| value.to_string().into())
    };
    if !key.starts_with('~')
        && let Ok((time, value)) = read_value(kept)
    {
        return serde_json::json!({"value": json(&value), "time": time});
    }
    values::from_cbor(kept).map_or(serde_json::Value::Null, |value| json(&value))
}

pub(super) fn broken() -> StateError {
    StateError::Other("stored value is corrupt".to_owned())
}

fn set(state: &mut RuleState, now: u64, key: &str, value: &Dynamic) -> Result<(), StateError> {
    Ok(state.put(key, &write_value(now, value)?)?)
}

fn get(state: &RuleState, key: &str) -> Result<Option<(u64, Dynamic)>, StateError> {
    state.get(key).map(read_value).transpose()
}

pub(super) fn number(value: &Dynamic) -> Result<FLOAT, StateError> {
    as_float(value)
        .filter(|number| number.is_finite())
        .ok_or_else(|| StateError::Other(format!("expected a finite number, got {}", duration::shown(value))))
}

pub(super) fn length_ms(text: &str) -> Result<u64, StateError> {
    match primer_core::quantity::duration_ms(text) {
        Some(ms) if ms > 0 => Ok(ms),
        Some(_) => Err(StateError::Other("duration must be greater than zero".to_owned())),
        None => Err(StateError::Other(duration::expected(text))),
    }
}

fn span(window: &Dynamic) -> Result<WindowSize, StateError> {
    if let Ok(text) = window.as_immutable_string_ref() {
        return length_ms(&text).map(WindowSize::Ms);
    }
    match values::as_int(window).and_then(|values| usize::try_from(values).ok()) {
        Some(values @ 1..=VALUES_MAX) => Ok(WindowSize::Values(values)),
        _ => Err(StateError::Other(format!(
            "window must be a count between 1 and {VALUES_MAX} or a duration such as \"5m\", got {window}"
        ))),
    }
}

/// Adds a value to the window of the current function under the key.
fn take(ctx: &NativeCallContext, key: &str, value: &Dynamic, window: &Dynamic) -> NativeResult<SlidingWindow> {
    within(ctx, key, |state, now| {
        let span = span(window)?;
        let storage_key = storage_key(ctx.fn_name(), key);
        let mut window = SlidingWindow::read(state.get(&storage_key), span);
        window.push(number(value)?, now, span);
        state.put(&storage_key, &window.write(span)?)?;
        Ok(window)
    })
}

/// Returns the time from which an entry makes no difference to any call; `None` if it stays.
pub(super) fn end_of(storage_key: &str, kept: &[u8]) -> Option<u64> {
    let (function, _) = storage_key.strip_prefix('~')?.split_once('/')?;
    let mut source = Decoder::new(kept);
    TIMED.contains(&function).then(|| source.array().and_then(|_| source.u64()).ok())?
}

/// Returns the number that a function has stored with an end.
fn read_timed(kept: &[u8]) -> Option<u64> {
    minicbor::decode(kept).ok().map(|(_, number): (u64, u64)| number)
}

fn put_timed(state: &mut RuleState, storage_key: &str, end_unix_ms: u64, number: u64) -> Result<(), StateError> {
    Ok(state.put(storage_key, &minicbor::to_vec((end_unix_ms, number)).map_err(|_| broken())?)?)
}

/// Returns true if the time under a key is less than `length` ago. A time in the future is from a clock that was ahead,
/// and must not count as recent for longer than `length`.
fn is_recent(state: &RuleState, storage_key: &str, now: u64, length: u64) -> bool {
    state.get(storage_key).and_then(read_timed).is_some_and(|time| now.abs_diff(time) < length)
}

/// Returns the key prefix of all identifiers known under a key. The prefix contains the length of the key, to separate
/// keys with the same beginning.
fn identifiers_under(key: &str) -> String {
    format!("~id/{}/{key}/", key.len())
}

fn seen(state: &mut RuleState, now: u64, key: &str, id: &Dynamic, length: u64) -> Result<bool, StateError> {
    let under = identifiers_under(key);
    let hash = Sha256::digest(values::to_cbor(id)?);
    let storage_key = hash.iter().take(16).fold(under.clone(), |text, byte| format!("{text}{byte:02x}"));
    if is_recent(state, &storage_key, now, length) {
        return Ok(true);
    }
    // The counter is an upper bound, because it includes expired identifiers.
    let counter = format!("~seen/{key}");
    let mut count = state.get(&counter).and_then(read_timed).unwrap_or(0);
    if count >= SEEN_MAX as u64 {
        count = sweep(state, now, &under, length) as u64;
    }
    let end = now.saturating_add(length);
    put_timed(state, &storage_key, end, now)?;
    put_timed(state, &counter, end, count + 1)?;
    Ok(false)
}

/// Removes expired identifiers, and also the oldest quarter if too many are left. Returns the number of
/// remaining identifiers.
fn sweep(state: &mut RuleState, now: u64, under: &str, length: u64) -> usize {
    let mut known: Vec<(u64, String)> =
        state.entries_with_prefix(under).map(|(key, kept)| (read_timed(kept).unwrap_or(0), key.to_owned())).collect();
    known.sort_unstable();
    let over = known.iter().take_while(|(time, _)| now.saturating_sub(*time) >= length).count();
    let past = if known.len() - over >= SEEN_MAX { over + SEEN_MAX / 4 } else { over };
    for (_, key) in known.iter().take(past) {
        state.remove(key);
    }
    known.len() - past
}

/// Returns true if two values are equal for a script. Numbers are compared by value, not by type.
fn same(a: &Dynamic, b: &Dynamic) -> Result<bool, ValueError> {
    if let Some(order) = values::compare(a, b) {
        return Ok(order.is_eq());
    }
    Ok(values::to_cbor(a)? == values::to_cbor(b)?)
}

pub(super) fn int(value: u64) -> INT {
    value as INT
}

/// State of a rule, kept from message to message and over restarts.
///
/// Windows (`average`, `sum`, `min`, `max`, `count`) are measured in values (1 to 512) or in time ("5m"). Each function
/// has a separate window under a key; two windows of different size need two keys. A time window is kept in 256 parts,
/// and is exact except for its oldest 1/256.
#[export_module]
#[expect(
    unreachable_pub,
    clippy::unwrap_used,
    reason = "the macro only registers pub items, and unwraps values it has checked"
)]
mod state_functions {
    /// Returns the value for a key, or `()` if it is not set.
    #[rhai_fn(return_raw, pure)]
    pub fn get(ctx: NativeCallContext, _state: &mut StateHandle, key: &str) -> NativeResult<Dynamic> {
        get_or(ctx, _state, key, Dynamic::UNIT)
    }

    /// Returns the value for a key, or `default` if it is not set.
    #[rhai_fn(name = "get", return_raw, pure)]
    pub fn get_or(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        default: Dynamic,
    ) -> NativeResult<Dynamic> {
        within(&ctx, key, |state, _| Ok(super::get(state, key)?.map_or(default, |(_, value)| value)))
    }

    /// Sets the value for a key.
    #[rhai_fn(return_raw, pure)]
    pub fn set(ctx: NativeCallContext, _state: &mut StateHandle, key: &str, value: Dynamic) -> NativeResult<()> {
        within(&ctx, key, |state, now| super::set(state, now, key, &value))
    }

    /// Removes a key's value, sliding windows, timestamps and seen IDs. Returns `true` if anything was removed.
    #[rhai_fn(return_raw, pure)]
    pub fn remove(ctx: NativeCallContext, _state: &mut StateHandle, key: &str) -> NativeResult<bool> {
        within(&ctx, key, |state, _| {
            let mut any = state.remove(key);
            for keeper in STATEFUL_FUNCTIONS {
                any |= state.remove(&storage_key(keeper, key));
            }
            let under = identifiers_under(key);
            let identifiers: Vec<String> = state.entries_with_prefix(&under).map(|(key, _)| key.to_owned()).collect();
            for identifier in identifiers {
                state.remove(&identifier);
            }
            Ok(any)
        })
    }

    /// Returns `true` if the key has a value.
    #[rhai_fn(return_raw, pure)]
    pub fn has(ctx: NativeCallContext, _state: &mut StateHandle, key: &str) -> NativeResult<bool> {
        within(&ctx, key, |state, _| Ok(state.get(key).is_some()))
    }

    /// Returns all keys that have a value, sorted.
    #[rhai_fn(return_raw, pure)]
    pub fn keys(ctx: NativeCallContext, _state: &mut StateHandle) -> NativeResult<Array> {
        with_call(&ctx, |call| {
            let keys = call.state.entries().filter(|(key, _)| !key.starts_with('~'));
            keys.map(|(key, _)| Dynamic::from(key.to_owned())).collect()
        })
    }

    /// Increments a counter and returns the new value. Counters start at 0.
    #[rhai_fn(return_raw, pure)]
    pub fn incr(ctx: NativeCallContext, _state: &mut StateHandle, key: &str) -> NativeResult<INT> {
        incr_by(ctx, _state, key, 1)
    }

    /// Adds `by` to a counter and returns the new value.
    #[rhai_fn(name = "incr", return_raw, pure)]
    pub fn incr_by(ctx: NativeCallContext, _state: &mut StateHandle, key: &str, by: INT) -> NativeResult<INT> {
        within(&ctx, key, |state, now| {
            let value = super::get(state, key)?.map_or(Dynamic::from_int(0), |(_, value)| value);
            let counter = values::as_int(&value).ok_or_else(|| {
                StateError::Other(format!("stored value must be an integer, got {}", value.type_name()))
            })?;
            let counter = counter
                .checked_add(by)
                .ok_or_else(|| StateError::Other(format!("integer overflow: {counter} + {by}")))?;
            super::set(state, now, key, &counter.into())?;
            Ok(counter)
        })
    }

    /// Adds a number to the window, and returns the average of the window.
    #[rhai_fn(return_raw, pure)]
    pub fn average(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        window: Dynamic,
    ) -> NativeResult<FLOAT> {
        take(&ctx, key, &value, &window).map(|window| window.average())
    }

    /// Adds a number to the window, and returns the sum of the window.
    #[rhai_fn(return_raw, pure)]
    pub fn sum(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        window: Dynamic,
    ) -> NativeResult<FLOAT> {
        take(&ctx, key, &value, &window).map(|window| window.sum())
    }

    /// Adds a number to the window, and returns the minimum of the window.
    #[rhai_fn(return_raw, pure)]
    pub fn min(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        window: Dynamic,
    ) -> NativeResult<FLOAT> {
        take(&ctx, key, &value, &window).map(|window| window.least())
    }

    /// Adds a number to the window, and returns the maximum of the window.
    #[rhai_fn(return_raw, pure)]
    pub fn max(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        window: Dynamic,
    ) -> NativeResult<FLOAT> {
        take(&ctx, key, &value, &window).map(|window| window.greatest())
    }

    /// Adds a number to the window, and returns the number of values in the window.
    #[rhai_fn(return_raw, pure)]
    pub fn count(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        window: Dynamic,
    ) -> NativeResult<INT> {
        take(&ctx, key, &value, &window).map(|window| int(window.count()))
    }

    /// Counts an event, and returns the number of events in the window.
    #[rhai_fn(name = "count", return_raw, pure)]
    pub fn count_events(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        window: Dynamic,
    ) -> NativeResult<INT> {
        take(&ctx, key, &Dynamic::ONE, &window).map(|window| int(window.count()))
    }

    /// Counts an event, and returns the average number of events per second in the window.
    #[rhai_fn(return_raw, pure)]
    pub fn rate(ctx: NativeCallContext, _state: &mut StateHandle, key: &str, window: &str) -> NativeResult<FLOAT> {
        let seconds = within(&ctx, key, |_, _| length_ms(window))? as FLOAT / 1000.0;
        Ok(take(&ctx, key, &Dynamic::ONE, &window.into())?.sum() / seconds)
    }

    /// Returns the rate of change per second since the previous value, based on the publish times of the two messages.
    /// Returns `()` for the first value, or if the message was not published after the previous one.
    #[rhai_fn(return_raw, pure)]
    pub fn rate_of(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
    ) -> NativeResult<Dynamic> {
        // A backlog is processed much faster than it was published, so the time of the call would inflate the rate.
        let published = with_call(&ctx, |call| call.origin.time_unix_ms)?;
        within(&ctx, key, |state, _| {
            let value = number(&value)?;
            let storage_key = storage_key("rate_of", key);
            let last = super::get(state, &storage_key)?;
            if last.as_ref().is_some_and(|(time, _)| *time == published) {
                return Ok(Dynamic::UNIT);
            }
            super::set(state, published, &storage_key, &value.into())?;
            Ok(last.filter(|(time, _)| *time < published).map_or(Dynamic::UNIT, |(time, last)| {
                let seconds = (published - time) as FLOAT / 1000.0;
                Dynamic::from_float((value - as_float(&last).unwrap_or(value)) / seconds)
            }))
        })
    }

    /// Returns the value last stored by `set`, `incr`, `changed` or `changed_by`. Falls back to the last value passed
    /// to `rate_of`, then to `()`.
    #[rhai_fn(return_raw, pure)]
    pub fn last(ctx: NativeCallContext, _state: &mut StateHandle, key: &str) -> NativeResult<Dynamic> {
        within(&ctx, key, |state, _| {
            let value = super::get(state, key)?;
            let value = if value.is_none() { super::get(state, &storage_key("rate_of", key))? } else { value };
            Ok(value.map_or(Dynamic::UNIT, |(_, value)| value))
        })
    }

    /// Stores the value and returns `true` if it differs from the stored value or the key is not set.
    #[rhai_fn(return_raw, pure)]
    pub fn changed(ctx: NativeCallContext, _state: &mut StateHandle, key: &str, value: Dynamic) -> NativeResult<bool> {
        within(&ctx, key, |state, now| {
            let last = super::get(state, key)?;
            if let Some((_, last)) = last
                && same(&last, &value)?
            {
                return Ok(false);
            }
            super::set(state, now, key, &value)?;
            Ok(true)
        })
    }

    /// Stores the number and returns `true` if it differs from the stored number by at least `threshold` or the key is
    /// not set.
    #[rhai_fn(return_raw, pure)]
    pub fn changed_by(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        value: Dynamic,
        threshold: Dynamic,
    ) -> NativeResult<bool> {
        within(&ctx, key, |state, now| {
            let new = number(&value)?;
            let threshold = number(&threshold)?;
            let last = super::get(state, key)?.and_then(|(_, last)| as_float(&last));
            if last.is_some_and(|last| (new - last).abs() < threshold) {
                return Ok(false);
            }
            super::set(state, now, key, &value)?;
            Ok(true)
        })
    }

    /// Returns the number of milliseconds since the key was last set, or `()` if it is not set.
    #[rhai_fn(return_raw, pure)]
    pub fn since(ctx: NativeCallContext, _state: &mut StateHandle, key: &str) -> NativeResult<Dynamic> {
        within(&ctx, key, |state, now| {
            let time = super::get(state, key)?.map(|(time, _)| int(now.saturating_sub(time)));
            Ok(time.map_or(Dynamic::UNIT, Dynamic::from_int))
        })
    }

    /// Returns `true` at most once per duration `length`. Use it for rate limiting.
    #[rhai_fn(return_raw, pure)]
    pub fn once(ctx: NativeCallContext, _state: &mut StateHandle, key: &str, length: &str) -> NativeResult<bool> {
        within(&ctx, key, |state, now| {
            let length = length_ms(length)?;
            let storage_key = storage_key("once", key);
            if is_recent(state, &storage_key, now, length) {
                return Ok(false);
            }
            put_timed(state, &storage_key, now.saturating_add(length), now)?;
            Ok(true)
        })
    }

    /// Returns `true` if `id` was seen within the duration `length`, and otherwise records it. Keeps up to 1024 IDs per
    /// key and evicts the oldest first.
    #[rhai_fn(return_raw, pure)]
    pub fn seen(
        ctx: NativeCallContext,
        _state: &mut StateHandle,
        key: &str,
        id: Dynamic,
        length: &str,
    ) -> NativeResult<bool> {
        within(&ctx, key, |state, now| super::seen(state, now, key, &id, length_ms(length)?))
    }
}
