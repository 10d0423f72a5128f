//! Execution of one call of a rule. A context keeps the scope, Rhai's function cache and the state for native functions
//! from call to call. A rule has as many contexts as it has had concurrent calls.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use rhai::{Caches, Dynamic, EvalAltResult, GlobalRuntimeState, Module, Position, Scope, Shared, Stmt};
use tokio::time::Instant;

use crate::{
    call::{Call, CallHandle},
    failure::{Failure, FailureReason, Fault},
    message::Msg,
    meter,
    natives::Outcome,
    output::Verdict,
    rule::{Called, How, Rule, Trace},
    shard::shard,
    state::RuleState,
};

/// Maximum length of a variable's value in a trace, in bytes.
const VALUE_BYTES_MAX: usize = 1_024;

/// Compiled function of a rule.
pub(crate) struct Function {
    /// Name of the parameter.
    pub(crate) parameter: String,
    /// Variables of the file captured by the function: copied when the file was loaded, and constant.
    pub(crate) captured: Vec<(String, Dynamic)>,
    pub(crate) body: Vec<Stmt>,
    /// Functions of the rule's file.
    pub(crate) library: Shared<Module>,
    /// Constants of the rule's file, in the form that Rhai keeps for `global::`.
    pub(crate) constants: Option<Constants>,
    pub(crate) source: rhai::ImmutableString,
}

/// Constants that Rhai resolves under `global::`.
#[expect(clippy::disallowed_types, reason = "the lock is Rhai's")]
pub(crate) type Constants = Shared<rhai::Locked<std::collections::BTreeMap<rhai::ImmutableString, Dynamic>>>;

/// Scope, caches and call state, reused between the calls of a rule.
pub(crate) struct CallContext {
    scope: Scope<'static>,
    caches: Caches,
    call: Arc<Mutex<Call>>,
    /// Handle of `call`, passed to the engine as its tag.
    tag: Dynamic,
}

impl CallContext {
    fn new() -> Self {
        let call = Arc::new(Mutex::new(Call::idle()));
        let tag = Dynamic::from(CallHandle(Arc::clone(&call)));
        Self { scope: Scope::new(), caches: Caches::new(), call, tag }
    }
}

/// Calls the function of a rule with a message; see [`Rule::call`].
pub(crate) fn call(rule: &Rule, message: &Msg, state: &mut RuleState, how: How) -> Called {
    let failed = |failure, ran: Option<Ran>| {
        let (took, operations, trace) = ran.map_or_else(Default::default, |ran| (ran.took, ran.operations, ran.trace));
        let outputs = Vec::new();
        let changes = Vec::new();
        Called { result: Err(failure), message: message.clone(), outputs, changes, took, operations, trace }
    };
    let origin = &message.content().origin;
    if origin.hops >= rule.limits.hops {
        let text = format!("the message has gone through {} rules", origin.hops);
        return failed(Failure::new(FailureReason::Hops, Position::NONE, text), None);
    }
    let mut context = rule.contexts[shard()].lock().pop().unwrap_or_else(CallContext::new);
    state.begin_for(origin.user.as_deref());
    {
        let mut call = context.call.lock();
        call.begin(how.now_unix_ms, rule.stage(), origin, &rule.limits);
        std::mem::swap(&mut call.state, state);
    }
    let mut ran = run(rule, &mut context, message, how);
    let mut call = context.call.lock();
    call.release_captured();
    std::mem::swap(&mut call.state, state);
    let result = match call.failed.take() {
        Some((Fault(reason, text), at)) => Err(Failure::new(reason, at, text)),
        None => std::mem::replace(&mut ran.result, Ok((Verdict::Ok, message.clone()))),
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
    rule.contexts[shard()].lock().push(context);
    Called {
        result: Ok(verdict),
        message: changed,
        outputs,
        changes: state.changes(),
        took: ran.took,
        operations: ran.operations,
        trace: ran.trace,
    }
}

struct Ran {
    result: Result<(Verdict, Msg), Failure>,
    took: Duration,
    operations: u64,
    trace: Option<Trace>,
}

fn run(rule: &Rule, context: &mut CallContext, message: &Msg, how: How) -> Ran {
    let function = &rule.function;
    let mut global = rule.engine.new_global_runtime_state();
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
    let guard = meter::enter(rule.limits.timeout, rule.limits.memory_bytes, begun);
    let ended = catch_unwind(AssertUnwindSafe(|| evaluate(rule, context, &mut global)));
    let prints = if how.is_traced { guard.prints() } else { Vec::new() };
    let operations = guard.operations();
    let is_late = guard.is_late();
    drop(guard);
    context.tag = std::mem::take(&mut global.tag);
    let trace = how.is_traced.then(|| Trace { variables: variables(function, &context.scope), prints });
    let result = match ended {
        Ok(Ok(_)) if is_late => Err(Failure::of(&Fault::timeout().terminate())),
        Ok(Ok(value)) => verdict(function, &context.scope, value),
        Ok(Err(error)) => Err(Failure::of(&error)),
        Err(panic) => Err(Failure::new(FailureReason::Panic, Position::NONE, panic_text(panic.as_ref()))),
    };
    context.scope.clear();
    Ran { result, took: begun.elapsed(), operations, trace }
}

#[expect(deprecated, reason = "the other ways to call a function make Rhai's cache anew each time")]
fn evaluate(
    rule: &Rule,
    context: &mut CallContext,
    global: &mut GlobalRuntimeState,
) -> Result<Dynamic, Box<EvalAltResult>> {
    rule.engine.eval_statements_raw(global, &mut context.caches, &mut context.scope, &rule.function.body)
}

/// Returns the verdict and the resulting message: the parameter, or the message returned by the function.
fn verdict(function: &Function, scope: &Scope<'_>, value: Dynamic) -> Result<(Verdict, Msg), Failure> {
    let wrong = |text: String| Failure::new(FailureReason::Result, Position::NONE, text);
    let verdict = if value.is::<Outcome>() {
        value.cast::<Outcome>().0
    } else if value.is::<Msg>() {
        return Ok((Verdict::Ok, value.cast::<Msg>()));
    } else {
        // In Rhai the last statement has a value even with a semicolon, as in `state.incr("n");`.
        Verdict::Ok
    };
    // `iter_raw` starts with the last variable, so variables created by the function come before the parameter.
    let parameter = scope.iter_raw().nth(scope.len() - 1 - function.captured.len());
    let changed = parameter.and_then(|(_, _, value)| value.read_lock::<Msg>().map(|message| message.clone()));
    match changed {
        Some(message) => Ok((verdict, message)),
        None => Err(wrong(format!("{} is not a message any more", function.parameter))),
    }
}

fn variables(function: &Function, scope: &Scope<'_>) -> Vec<(String, String)> {
    let mut all: Vec<(String, String)> = scope
        .iter()
        .skip(function.captured.len())
        .map(|(name, _, value)| {
            let mut text = shown_variable(&value);
            text.truncate(text.floor_char_boundary(VALUE_BYTES_MAX));
            (name.to_owned(), text)
        })
        .collect();
    // Shadowed variables are left out, as the script cannot see them either.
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

fn shown_variable(value: &Dynamic) -> String {
    if let Some(message) = value.read_lock::<Msg>() {
        return message.to_string();
    }
    if let Some(outcome) = value.read_lock::<Outcome>() {
        return outcome.to_string();
    }
    crate::values::number_text(value).unwrap_or_else(|| format!("{value:?}"))
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    format!("a function of the program panicked: {}", text.unwrap_or("it does not say why"))
}
