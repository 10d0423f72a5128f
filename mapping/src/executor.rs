//! Executes rule calls. A context preserves the scope, Rhai's function cache and the native functions' state between
//! calls. A rule has as many contexts as its peak number of concurrent calls.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rhai::{Caches, Dynamic, Engine, EvalAltResult, GlobalRuntimeState, Module, Position, Scope, Shared, Stmt};
use tokio::time::Instant;

use crate::{
    builtins::ScriptVerdict,
    call::{CallHandle, CallState},
    failure::{CallFailure, FailureReason, NativeFailure},
    fields::{FieldTracker, MissingField},
    limits::Limits,
    message::{Msg, RuleStage},
    meter,
    output::{EmittedMessage, RuleVerdict},
    shard::{SHARDS, shard},
    state::{RuleState, StateChange},
    unused_results::UnusedResults,
};

/// Maximum length of a variable's value in a trace, in bytes.
const VALUE_BYTES_MAX: usize = 1_024;

/// The time and options for a rule call.
#[derive(Debug, Clone, Copy, Default)]
pub struct CallOptions {
    /// The current time as seen by the script, in Unix milliseconds.
    pub now_unix_ms: u64,
    /// The rule's total running time in milliseconds, accumulated across node restarts. Silence is measured against
    /// this clock, which never goes backward.
    pub running_ms: u64,
    /// True if the result should include a [`CallTrace`].
    pub is_traced: bool,
}

/// Details of a traced call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CallTrace {
    /// The variables of the rule's function when it ended, with their values formatted as strings.
    pub variables: Vec<(String, String)>,
    /// Lines written by `print` and `debug`.
    pub prints: Vec<String>,
}

/// The result of a rule call.
#[derive(Debug)]
pub struct CallResult {
    /// The verdict, or why the call failed.
    pub result: Result<RuleVerdict, CallFailure>,
    /// The message as modified by the rule. Unchanged if the call failed.
    pub message: Msg,
    /// The messages that the rule produced. Empty if the call failed.
    pub outputs: Vec<EmittedMessage>,
    /// Changes to the rule's state. Empty if the call failed.
    pub changes: Vec<StateChange>,
    /// How long the call took.
    pub took: Duration,
    /// Number of Rhai operations executed.
    pub operations: u64,
    /// The call's trace, if requested.
    pub trace: Option<CallTrace>,
}

impl CallResult {
    /// Returns the result for a message that didn't require calling the function.
    pub(crate) fn nothing(message: &Msg) -> Self {
        Self {
            result: Ok(RuleVerdict::Ok),
            message: message.clone(),
            outputs: Vec::new(),
            changes: Vec::new(),
            took: Duration::ZERO,
            operations: 0,
            trace: None,
        }
    }
}

/// A rule's compiled function.
pub(crate) struct RuleFunction {
    /// Name of the message parameter.
    pub(crate) parameter: String,
    /// File-level variables captured by the function. They are copied at load time and are constant.
    pub(crate) captured: Vec<(String, Dynamic)>,
    pub(crate) body: Vec<Stmt>,
    pub(crate) fields: Arc<FieldTracker>,
    pub(crate) unused_results: Arc<UnusedResults>,
    /// The functions defined in the rule's file.
    pub(crate) library: Shared<Module>,
    /// The constants defined in the rule's file, in the form that Rhai uses for `global::`.
    pub(crate) constants: Option<Constants>,
    pub(crate) source: rhai::ImmutableString,
}

/// Constants that Rhai resolves under `global::`.
#[expect(clippy::disallowed_types, reason = "Rhai's API requires this lock type")]
pub(crate) type Constants = Shared<rhai::Locked<std::collections::BTreeMap<rhai::ImmutableString, Dynamic>>>;

/// Scope, caches and call state, reused across a rule's calls.
struct CallContext {
    scope: Scope<'static>,
    caches: Caches,
    call: Arc<Mutex<CallState>>,
    /// A handle to `call`, passed to the engine as its tag.
    tag: Dynamic,
}

impl CallContext {
    fn new(function: &RuleFunction) -> Self {
        let mut call = CallState::idle();
        call.fields = Arc::clone(&function.fields);
        call.unused_results = Arc::clone(&function.unused_results);
        let call = Arc::new(Mutex::new(call));
        let tag = Dynamic::from(CallHandle(Arc::clone(&call)));
        Self { scope: Scope::new(), caches: Caches::new(), call, tag }
    }
}

struct RawCallResult {
    result: Result<(RuleVerdict, Msg), CallFailure>,
    took: Duration,
    operations: u64,
    trace: Option<CallTrace>,
}

/// A rule's function and everything needed to call it.
pub(crate) struct Executor {
    function: RuleFunction,
    engine: Arc<Engine>,
    stage: RuleStage,
    limits: Limits,
    contexts: [Mutex<Vec<CallContext>>; SHARDS],
}

impl Executor {
    pub(crate) fn new(function: RuleFunction, engine: Arc<Engine>, stage: RuleStage, limits: Limits) -> Self {
        Self { function, engine, stage, limits, contexts: Default::default() }
    }

    pub(crate) const fn limits(&self) -> &Limits {
        &self.limits
    }

    pub(crate) fn missing_fields(&self) -> Vec<MissingField> {
        self.function.fields.missing()
    }

    /// Calls the rule's function with a message. See [`Rule::call`](crate::Rule::call).
    pub(crate) fn call(&self, message: &Msg, state: &mut RuleState, how: CallOptions) -> CallResult {
        let failed = |failure, ran: Option<RawCallResult>| {
            let (took, operations, trace) =
                ran.map_or_else(Default::default, |ran| (ran.took, ran.operations, ran.trace));
            let outputs = Vec::new();
            let changes = Vec::new();
            CallResult { result: Err(failure), message: message.clone(), outputs, changes, took, operations, trace }
        };
        let origin = &message.content().origin;
        if origin.hops >= self.limits.hops {
            let text = format!("hop limit reached: message has already passed through {} rules", origin.hops);
            return failed(CallFailure::new(FailureReason::Hops, Position::NONE, text), None);
        }
        let mut context = self.contexts[shard()].lock().pop().unwrap_or_else(|| CallContext::new(&self.function));
        state.begin_for(origin.user.as_deref());
        {
            let mut call = context.call.lock();
            call.begin(how.now_unix_ms, self.stage, origin, &self.limits);
            std::mem::swap(&mut call.state, state);
        }
        let mut ran = self.run(&mut context, message, how);
        let mut call = context.call.lock();
        call.release_captured();
        std::mem::swap(&mut call.state, state);
        let result = match call.failed.take() {
            Some((NativeFailure(reason, text), at)) => Err(CallFailure::new(reason, at, text)),
            None => std::mem::replace(&mut ran.result, Ok((RuleVerdict::Ok, message.clone()))),
        };
        let (verdict, changed) = match result {
            Ok(ended) => ended,
            Err(mut failure) => {
                if call.found_state_full && failure.reason == FailureReason::Error {
                    failure.reason = FailureReason::State;
                }
                // The context may be inconsistent after an error, so it is dropped.
                state.rollback();
                return failed(failure, Some(ran));
            }
        };
        let outputs = std::mem::take(&mut call.outputs);
        drop(call);
        self.contexts[shard()].lock().push(context);
        CallResult {
            result: Ok(verdict),
            message: changed,
            outputs,
            changes: state.changes(),
            took: ran.took,
            operations: ran.operations,
            trace: ran.trace,
        }
    }

    fn run(&self, context: &mut CallContext, message: &Msg, how: CallOptions) -> RawCallResult {
        let function = &self.function;
        let mut global = self.engine.new_global_runtime_state();
        global.lib.push(function.library.clone());
        global.constants.clone_from(&function.constants);
        global.source = Some(function.source.clone());
        global.tag = std::mem::take(&mut context.tag);
        context.scope.clear();
        for (name, value) in &function.captured {
            context.scope.push_constant_dynamic(name.as_str(), value.clone());
        }
        context.scope.push_dynamic(function.parameter.as_str(), Dynamic::from(message.clone()));
        let begun = Instant::now();
        let guard = meter::enter(self.limits.timeout, self.limits.memory_bytes, begun);
        let ended = catch_unwind(AssertUnwindSafe(|| self.evaluate(context, &mut global)));
        let prints = if how.is_traced { guard.prints() } else { Vec::new() };
        let operations = guard.operations();
        let is_late = guard.is_late();
        drop(guard);
        context.tag = std::mem::take(&mut global.tag);
        let trace = how.is_traced.then(|| CallTrace { variables: variables(function, &context.scope), prints });
        let result = match ended {
            Ok(Ok(_)) if is_late => Err(CallFailure::of(&NativeFailure::timeout().terminate())),
            Ok(Ok(value)) => verdict(function, &context.scope, value),
            Ok(Err(error)) => Err(CallFailure::of(&error)),
            Err(panic) => Err(CallFailure::new(FailureReason::Panic, Position::NONE, panic_message(panic.as_ref()))),
        };
        context.scope.clear();
        RawCallResult { result, took: begun.elapsed(), operations, trace }
    }

    #[expect(deprecated, reason = "the other call APIs rebuild Rhai's cache on every call")]
    fn evaluate(
        &self,
        context: &mut CallContext,
        global: &mut GlobalRuntimeState,
    ) -> Result<Dynamic, Box<EvalAltResult>> {
        self.engine.eval_statements_raw(global, &mut context.caches, &mut context.scope, &self.function.body)
    }
}

/// Returns the verdict and the resulting message: the parameter, or the message returned by the function.
fn verdict(function: &RuleFunction, scope: &Scope<'_>, value: Dynamic) -> Result<(RuleVerdict, Msg), CallFailure> {
    let wrong = |text: String| CallFailure::new(FailureReason::Result, Position::NONE, text);
    let verdict = if value.is::<ScriptVerdict>() {
        value.cast::<ScriptVerdict>().0
    } else if value.is::<Msg>() {
        return Ok((RuleVerdict::Ok, value.cast::<Msg>()));
    } else {
        // In Rhai, the last statement yields a value even with a trailing semicolon, as in `state.incr("n");`.
        RuleVerdict::Ok
    };
    // Look it up by position, because the function may have shadowed the parameter.
    let parameter = scope.iter_raw().nth(function.captured.len());
    let changed = parameter.and_then(|(_, _, value)| value.read_lock::<Msg>().map(|message| message.clone()));
    match changed {
        Some(message) => Ok((verdict, message)),
        None => {
            Err(wrong(format!("parameter `{}` was overwritten with a value that is not a message", function.parameter)))
        }
    }
}

fn variables(function: &RuleFunction, scope: &Scope<'_>) -> Vec<(String, String)> {
    let mut all: Vec<(String, String)> = scope
        .iter()
        .skip(function.captured.len())
        .map(|(name, _, value)| {
            let mut text = format_variable(&value);
            text.truncate(text.floor_char_boundary(VALUE_BYTES_MAX));
            (name.to_owned(), text)
        })
        .collect();
    // Omit shadowed variables, since the script can't see them either.
    let mut at = 0;
    while at < all.len() {
        if all[at + 1..].iter().any(|(name, _)| *name == all[at].0) {
            all.remove(at);
        } else {
            at += 1;
        }
    }
    all
}

fn format_variable(value: &Dynamic) -> String {
    if let Some(message) = value.read_lock::<Msg>() {
        return message.to_string();
    }
    if let Some(outcome) = value.read_lock::<ScriptVerdict>() {
        return outcome.to_string();
    }
    crate::values::number_text(value).unwrap_or_else(|| format!("{value:?}"))
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("native function panicked: {}", text.unwrap_or("unknown cause"))
}
