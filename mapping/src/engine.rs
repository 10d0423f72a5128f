//! Rhai engines, one per stage, with the same functions and different limits.
//!
//! Scripts cannot import files or evaluate strings, and `print` writes to the trace. The host application's functions
//! are registered last, so they may override the functions registered here, but not the limits.

use std::{
    any::TypeId,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use rhai::{Dynamic, Engine, EvalAltResult, EvalContext, ImmutableString, module_resolvers::DummyModuleResolver};

use crate::{
    builtins::{SECTIONS, ScriptVerdict},
    call::{CallHandle, KNOWN},
    declaration,
    host::Host,
    limits::{FUNCTIONS_PER_FILE_MAX, Limits},
    lookup,
    message::{Msg, RuleStage},
    meter,
    output::RuleVerdict,
    state::StateHandle,
    values::{self, Number},
};

/// Constants available in every script, with their descriptions.
pub(crate) const CONSTANTS: [(&str, &str); 3] = [
    ("ok", "Verdict that acknowledges the message. In an `ingress` rule, it lets the message through."),
    ("drop", "Verdict that discards the message."),
    ("state", "The rule's persistent [state](#state)."),
];

/// The engines for both stages, and their function catalog.
#[derive(Debug)]
pub(crate) struct Engines {
    pub(crate) group: Arc<Engine>,
    pub(crate) ingress: Arc<Engine>,
    pub(crate) catalogue: FunctionCatalog,
}

/// The names of all registered functions, with the argument counts that each accepts.
#[derive(Debug, Default)]
pub(crate) struct FunctionCatalog {
    pub(crate) functions: BTreeMap<String, BTreeSet<usize>>,
    /// Names of the functions that accept something other than a string or a character as their first argument.
    for_other_types: BTreeSet<String>,
}

impl Engines {
    pub(crate) fn new(host: &Host) -> Self {
        let group = build_engine(host, RuleStage::Queued);
        let ingress = build_engine(host, RuleStage::Ingress);
        Self { catalogue: FunctionCatalog::of(&group), group: Arc::new(group), ingress: Arc::new(ingress) }
    }

    pub(crate) fn of(&self, stage: RuleStage) -> &Arc<Engine> {
        match stage {
            RuleStage::Queued => &self.group,
            RuleStage::Ingress => &self.ingress,
        }
    }
}

impl FunctionCatalog {
    fn of(engine: &Engine) -> Self {
        let mut catalogue = Self::default();
        let infos =
            engine.collect_fn_metadata(None, |info| Some((info.namespace.to_string(), info.metadata.clone())), true);
        for (namespace, metadata) in infos {
            let name = if namespace.is_empty() {
                metadata.name.to_string()
            } else {
                format!("{namespace}::{}", metadata.name)
            };
            let strings = [TypeId::of::<ImmutableString>(), TypeId::of::<char>()];
            if !metadata.param_types.first().is_some_and(|first| strings.contains(first)) {
                catalogue.for_other_types.insert(name.clone());
            }
            catalogue.functions.entry(name).or_default().insert(metadata.num_params);
        }
        catalogue
    }

    pub(crate) fn is_only_for_strings(&self, function: &str) -> bool {
        !self.for_other_types.contains(function)
    }
}

/// Registers this crate's types with an engine, under the names used in scripts.
pub(crate) fn with_types(mut engine: Engine) -> Engine {
    engine.register_type_with_name::<Msg>("Message");
    engine.register_type_with_name::<ScriptVerdict>("Verdict");
    engine.register_type_with_name::<StateHandle>("State");
    engine.register_type_with_name::<Number>("Number");
    engine
}

fn build_engine(host: &Host, stage: RuleStage) -> Engine {
    let mut engine = with_types(Engine::new());
    engine.set_module_resolver(DummyModuleResolver::new());
    for symbol in ["eval", "import", "export"] {
        engine.disable_symbol(symbol);
    }
    for section in SECTIONS.iter() {
        engine.register_global_module(section.module.clone());
    }
    values::register(&mut engine);
    engine.register_global_module(lookup::module(host.tables()).into());
    engine.register_global_module(declaration::module());
    engine.register_fn("sleep", |_: i64| sleep_error());
    engine.register_fn("sleep", |_: f64| sleep_error());
    for registration in host.registrations() {
        registration(&mut engine);
    }
    values::overloads::register(&mut engine);
    hook(&mut engine);
    bound(&mut engine, host.limits_of(stage));
    engine
}

/// Returns the error for a call to `sleep`. Rhai's own `sleep` would block the thread.
fn sleep_error() -> Result<(), Box<EvalAltResult>> {
    Err("`sleep` is not available in rules (hint: return `retry(delay)`, or enqueue the message with a delay)".into())
}

fn bound(engine: &mut Engine, limits: &Limits) {
    engine
        .set_max_call_levels(limits.call_depth)
        .set_max_expr_depths(limits.expression_depth, limits.expression_depth)
        .set_max_functions(FUNCTIONS_PER_FILE_MAX)
        .set_max_modules(0)
        .set_max_operations(0)
        .set_max_string_size(limits.string_bytes())
        .set_max_array_size(limits.array_len())
        .set_max_map_size(limits.map_len())
        .set_max_variables(limits.variables);
}

fn hook(engine: &mut Engine) {
    engine.on_progress(meter::on_progress);
    engine.on_print(meter::on_print);
    engine.on_debug(|text, _, at| meter::on_print(&format!("{at:?}: {text}")));
    engine.on_var(|name, index, mut context| {
        let (is_variable, is_captured) = on_read(name, index, &context)?;
        if is_captured && let Some(variable) = context.scope_mut().get_mut(name) {
            variable.set_tag(KNOWN);
        }
        Ok(if is_variable { None } else { constant(name) })
    });
    engine.on_def_var(|is_run, _, context| if is_run { on_variable(&context) } else { Ok(true) });
}

/// Accounts for reading a name. Returns whether the name is a variable in scope, and whether that variable was newly
/// captured by a closure. `index` is 1-based from the end of the scope, or 0 if Rhai has not resolved the name.
fn on_read(
    name: &str,
    index: usize,
    context: &EvalContext<'_, '_, '_, '_, '_, '_>,
) -> Result<(bool, bool), Box<EvalAltResult>> {
    let scope = context.scope();
    let variable = match index {
        0 => scope.iter_raw().filter(|(known, ..)| *known == name).last(),
        _ => scope.len().checked_sub(index).and_then(|position| scope.iter_raw().nth(position)),
    };
    let variable = variable.map(|(_, _, value)| value);
    let is_variable = index > 0 || variable.is_some();
    let Some(handle) = context.tag().read_lock::<CallHandle>() else { return Ok((is_variable, false)) };
    let Some(mut call) = handle.0.try_lock() else { return Ok((is_variable, false)) };
    call.read_variable(context.call_level(), variable, scope)?;
    Ok((is_variable, variable.map_or(Ok(false), |value| call.track_captured(value))?))
}

/// Resolves the built-in constants. They are kept out of the scope so that closures and named functions can use them
/// too.
fn constant(name: &str) -> Option<Dynamic> {
    match name {
        "ok" => Some(Dynamic::from(ScriptVerdict(RuleVerdict::Ok))),
        "drop" => Some(Dynamic::from(ScriptVerdict(RuleVerdict::Drop))),
        "state" => Some(Dynamic::from(StateHandle)),
        _ => None,
    }
}

/// Counts the variables of all functions on the call stack. Rhai's own limit covers only one function.
fn on_variable(context: &EvalContext<'_, '_, '_, '_, '_, '_>) -> Result<bool, Box<EvalAltResult>> {
    let Some(handle) = context.tag().read_lock::<CallHandle>() else { return Ok(true) };
    let Some(mut call) = handle.0.try_lock() else { return Ok(true) };
    call.count_variables(context.call_level(), context.scope().len() + 1)?;
    Ok(true)
}
