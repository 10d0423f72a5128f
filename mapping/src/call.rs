//! State of the call in progress. Native functions access it through Rhai's tag.

use std::sync::Arc;

use parking_lot::Mutex;
use rhai::{Dynamic, EvalAltResult, NativeCallContext, Position, Scope};

use crate::{
    failure::{FailureReason, MEMORY_ADVICE, NativeFailure},
    fields::FieldTracker,
    limits::{Limits, OUTPUT_BYTES},
    memory_usage::{self, Footprint, UsageCheck},
    message::{MessageOrigin, Msg, RuleStage},
    meter,
    output::{EmittedMessage, OutputTarget},
    state::RuleState,
    unused_results::UnusedResults,
};

/// Maximum number of variables that closures may capture in one call. Each is kept until the call ends.
const CAPTURED_MAX: usize = 16_384;
/// The total size of all captured variables is measured once per this many new captures.
const CAPTURED_PER_MEASUREMENT: usize = 64;
/// Tag marking a shared variable that the call has already recorded as captured.
pub(crate) const KNOWN: Tag = 0x5ea7;

/// Rhai's tag type, which it does not export.
#[cfg(target_pointer_width = "64")]
type Tag = i32;
#[cfg(not(target_pointer_width = "64"))]
type Tag = i16;

/// A native function that produces at least this many bytes triggers a deadline check before the script continues.
const BYTES_PER_CHECK: usize = 64 << 10;

/// Inputs, limits and results of one call.
#[derive(Debug)]
pub(crate) struct CallState {
    /// When the call started, in Unix milliseconds.
    pub(crate) now_unix_ms: u64,
    /// The rule's key-value state.
    pub(crate) state: RuleState,
    pub(crate) stage: RuleStage,
    pub(crate) origin: Arc<MessageOrigin>,
    pub(crate) outputs: Vec<EmittedMessage>,
    pub(crate) failed: Option<(NativeFailure, Position)>,
    /// True if the state rejected a value. The script may catch that error and continue.
    pub(crate) found_state_full: bool,
    pub(crate) fields: Arc<FieldTracker>,
    pub(crate) unused_results: Arc<UnusedResults>,
    /// True once `fields` has seen this call's payload.
    is_payload_observed: bool,
    memory_left: usize,
    variables_max: usize,
    memory_max: usize,
    footprint: Footprint,
    /// Number of variables at each call level, as last counted.
    variables: Vec<usize>,
    /// Variables captured by closures. They are emptied when the call ends, because a closure stored in a variable that
    /// it captures would never be freed.
    captured: Vec<Dynamic>,
}

/// The handle that native functions get from the engine to access the call.
#[derive(Debug, Clone)]
pub(crate) struct CallHandle(pub(crate) Arc<Mutex<CallState>>);

impl CallState {
    pub(crate) fn idle() -> Self {
        Self {
            now_unix_ms: 0,
            state: RuleState::new(0, 0),
            stage: RuleStage::Queued,
            origin: Arc::default(),
            outputs: Vec::new(),
            failed: None,
            found_state_full: false,
            fields: Arc::default(),
            unused_results: Arc::default(),
            is_payload_observed: false,
            memory_left: 0,
            variables_max: 0,
            memory_max: 0,
            footprint: Footprint::default(),
            variables: Vec::new(),
            captured: Vec::new(),
        }
    }

    /// Resets the call for a new message.
    pub(crate) fn begin(&mut self, now_unix_ms: u64, stage: RuleStage, origin: &Arc<MessageOrigin>, limits: &Limits) {
        self.now_unix_ms = now_unix_ms;
        self.stage = stage;
        self.origin = Arc::clone(origin);
        self.outputs.clear();
        self.failed = None;
        self.found_state_full = false;
        self.is_payload_observed = false;
        self.memory_left = limits.memory_bytes;
        self.variables_max = limits.variables;
        self.memory_max = limits.memory_bytes;
        self.footprint.clear();
        self.variables.clear();
    }

    /// Records the number of variables at a call level.
    ///
    /// # Errors
    /// Fails if the functions on the call stack have more variables in total than allowed.
    pub(crate) fn count_variables(&mut self, level: usize, count: usize) -> Result<(), Box<EvalAltResult>> {
        self.variables.resize(level + 1, 0);
        self.variables[level] = count;
        if self.variables.iter().sum::<usize>() > self.variables_max {
            return Err(EvalAltResult::ErrorTooManyVariables(Position::NONE).into());
        }
        Ok(())
    }

    /// Accounts for a variable read. See [`Footprint::read`].
    ///
    /// # Errors
    /// Fails if the variables are too large or too deeply nested. Scripts cannot catch this error.
    pub(crate) fn read_variable(
        &mut self,
        level: usize,
        variable: Option<&Dynamic>,
        scope: &Scope<'_>,
    ) -> Result<(), Box<EvalAltResult>> {
        match self.footprint.read(level, variable, scope, self.memory_max) {
            UsageCheck::Fine => Ok(()),
            UsageCheck::Slowly => {
                meter::schedule_deadline_check();
                Ok(())
            }
            UsageCheck::TooMuch(what) => Err(size_limit_error(what)),
        }
    }

    /// Holds on to a captured variable until the call ends. Returns true if it was not already held.
    ///
    /// # Errors
    /// Fails if there are too many captured variables or they are too large. Scripts cannot catch this error.
    pub(crate) fn track_captured(&mut self, value: &Dynamic) -> Result<bool, Box<EvalAltResult>> {
        if !value.is_shared() || value.tag() == KNOWN || value.is_read_only() {
            return Ok(false);
        }
        if self.captured.len() >= CAPTURED_MAX {
            return Err(size_limit_error("closures capture too many variables"));
        }
        self.captured.push(value.clone());
        if self.captured.len().is_multiple_of(CAPTURED_PER_MEASUREMENT) {
            let mut bytes = 0_usize;
            for value in &self.captured {
                bytes = bytes.saturating_add(memory_usage::weight(value, self.memory_max).map_err(size_limit_error)?);
            }
            if bytes > self.memory_max {
                return Err(size_limit_error("closures capture more data than the memory limit allows"));
            }
        }
        Ok(true)
    }

    /// Empties the captured variables at the end of the call, so that no closure keeps itself alive.
    pub(crate) fn release_captured(&mut self) {
        for mut value in self.captured.drain(..) {
            let held = value.write_lock::<Dynamic>().map(|mut inner| std::mem::take(&mut *inner));
            drop(held); // frees the content after the lock is released
        }
    }

    /// Charges bytes produced by a native function to the call.
    ///
    /// # Errors
    /// Fails if the call has produced more bytes than allowed. Catching the error does not save the call.
    pub(crate) fn charge(&mut self, bytes: usize, at: Position) -> Result<(), Box<EvalAltResult>> {
        if bytes >= BYTES_PER_CHECK {
            meter::schedule_deadline_check();
        }
        match self.memory_left.checked_sub(bytes) {
            Some(left) => {
                self.memory_left = left;
                Ok(())
            }
            None => Err(self.fail(FailureReason::Size, format!("memory limit exceeded (hint: {MEMORY_ADVICE})"), at)),
        }
    }

    /// Marks the call as failed and returns the error for the script. The call fails even if the
    /// script catches the error.
    pub(crate) fn fail(&mut self, reason: FailureReason, message: String, at: Position) -> Box<EvalAltResult> {
        let fault = NativeFailure(reason, message);
        if self.failed.is_none() {
            self.failed = Some((fault.clone(), at));
        }
        fault.raise()
    }

    /// Adds an output, with a hop count one higher than the input message's.
    pub(crate) fn output(
        &mut self,
        target: OutputTarget,
        mut message: Msg,
        at: Position,
    ) -> Result<&mut EmittedMessage, Box<EvalAltResult>> {
        self.charge(OUTPUT_BYTES + message.bytes(), at)?;
        let hops = self.origin.hops.saturating_add(1);
        let origin = &mut message.content_mut().origin;
        if origin.hops != hops {
            let next = self.outputs.last().map(|last| &last.message.content().origin);
            *origin = match next {
                Some(next) if Arc::ptr_eq(origin, &self.origin) && next.hops == hops => Arc::clone(next),
                _ => Arc::new(MessageOrigin { hops, ..MessageOrigin::clone(origin) }),
            };
        }
        let index = self.outputs.len();
        self.outputs.push(EmittedMessage { target, message, delay: None });
        Ok(&mut self.outputs[index])
    }
}

/// Returns an error that ends the call. Scripts cannot catch this error.
fn size_limit_error(what: &str) -> Box<EvalAltResult> {
    NativeFailure(FailureReason::Size, what.into()).terminate()
}

/// Runs `act` on the current call. `act` must not call back into the engine.
///
/// # Errors
/// Fails if no call is in progress because the script is being loaded, or if another native function holds the call.
pub(crate) fn with_call<R>(
    ctx: &NativeCallContext<'_>,
    act: impl FnOnce(&mut CallState) -> R,
) -> Result<R, Box<EvalAltResult>> {
    let handle = ctx.tag().and_then(Dynamic::read_lock::<CallHandle>);
    let Some(handle) = handle else {
        return Err(
            format!("`{}` can only be called inside a rule, not at the top level of a script", ctx.fn_name()).into()
        );
    };
    match handle.0.try_lock() {
        Some(mut call) => Ok(act(&mut call)),
        None => Err(format!("`{}` cannot be called from inside another built-in function", ctx.fn_name()).into()),
    }
}

/// Charges bytes produced by a native function to the current call. Does nothing while a file is being loaded.
///
/// # Errors
/// See [`CallState::charge`].
pub(crate) fn charge(ctx: &NativeCallContext<'_>, bytes: usize) -> Result<(), Box<EvalAltResult>> {
    match ctx.tag().and_then(Dynamic::read_lock::<CallHandle>) {
        Some(_) => with_call(ctx, |call| call.charge(bytes, ctx.call_position()))?,
        None => Ok(()),
    }
}

/// Checks a decoded payload for the fields that the rule reads. Only the first payload of each call counts, because a
/// script may decode it again for every access.
pub(crate) fn observe_payload(ctx: &NativeCallContext<'_>, payload: &Dynamic) {
    // There is no call while a file is being loaded.
    let _ = with_call(ctx, |call| {
        if !std::mem::replace(&mut call.is_payload_observed, true) {
            call.fields.observe(payload);
        }
    });
}

/// Used as the engine's tag instead of a [`CallHandle`] while it runs a file's top level.
#[derive(Debug, Clone)]
pub(crate) struct LoadContext {
    /// Collects the rules that the file declares. Its type belongs to a higher layer.
    pub(crate) collector: Dynamic,
    pub(crate) unused_results: Arc<UnusedResults>,
}

/// Fails if the script ignores the result of the running string function.
pub(crate) fn check_used(ctx: &NativeCallContext<'_>) -> Result<(), Box<EvalAltResult>> {
    let position = ctx.call_position();
    let in_call = || ctx.tag()?.read_lock::<CallHandle>()?.0.try_lock()?.unused_results.error_at(position);
    let at_load = || ctx.tag()?.read_lock::<LoadContext>()?.unused_results.error_at(position);
    in_call().or_else(at_load).map_or(Ok(()), |error| Err(error.into()))
}
