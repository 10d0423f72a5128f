//! Compiles a rule file: parses the script, checks the names, evaluates the script once to collect its rules, and
//! extracts the data needed to call each rule.

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use primer_diagnostic::{Context, Diagnostic};
use rhai::{AST, Array, Caches, Dynamic, Engine, EvalAltResult, FnPtr, Map, ParseError, Position, Scope};
use tokio::time::Instant;

use crate::{
    call::LoadContext,
    declaration::{DeclaredRule, RuleCollector},
    destinations::{self, CallGraph, RuleDestination},
    executor::{Constants, Executor, RuleFunction},
    failure::CallFailure,
    fields::FieldTracker,
    host::Host,
    limits::{ERRORS_PER_FILE_MAX, LOAD_TIMEOUT, Limits, SCRIPT_BYTES_MAX},
    load_error::LoadError,
    message::RuleStage,
    meter, name_check,
    options::{OnError, RuleOptions},
    rule::Rule,
    unused_results::{self, UnusedResults},
};

/// Maximum nesting depth of values in captured variables.
const SEAL_DEPTH_MAX: usize = 64;

/// A compiled rule and the destinations found in its source.
pub(crate) struct CompiledRule {
    pub(crate) rule: Rule,
    pub(crate) places: BTreeSet<RuleDestination>,
    pub(crate) at: Position,
}

/// Parts of a loaded file that all its rules share.
struct CompiledScript<'a> {
    ast: &'a AST,
    file: Arc<str>,
    constants: Option<Constants>,
}

/// Compiles a file.
///
/// # Errors
/// Returns up to [`ERRORS_PER_FILE_MAX`] of the file's errors.
pub(crate) fn compile(host: &Host, file: &str, text: &str) -> Result<Vec<CompiledRule>, Vec<LoadError>> {
    let error = |at: Position, message: Diagnostic| LoadError::new(file, text, at, message);
    if text.len() > SCRIPT_BYTES_MAX {
        let message = format!("script must be at most {SCRIPT_BYTES_MAX} bytes, got {}", text.len());
        return Err(vec![error(Position::NONE, message.into())]);
    }
    let engines = host.engines();
    let engine = &engines.group;
    let mut ast = engine.compile(text).map_err(|wrong| vec![error(wrong.position(), describe_parse_error(&wrong))])?;
    ast.set_source(file);
    let unused_results = Arc::new(UnusedResults::of(&ast, None));
    let mut problems = name_check::unknown(&ast, engine, &engines.catalogue);
    problems.extend(unused_results.errors(|name| engines.catalogue.is_only_for_strings(name)));
    problems.extend(unused_results::missing_results(&ast));
    if !problems.is_empty() {
        return Err(problems.into_iter().take(ERRORS_PER_FILE_MAX).map(|(at, text)| error(at, text)).collect());
    }
    let (declared, constants) =
        evaluate(engine, &ast, &unused_results).map_err(|(at, message)| vec![error(at, message.into())])?;
    let edges = CallGraph::of(&ast);
    let script = CompiledScript { ast: &ast, file: file.into(), constants };
    let mut compiled = Vec::new();
    let mut errors = Vec::new();
    for declaration in declared {
        let at = declaration.at;
        match rule(host, &script, declaration) {
            Ok((rule, function)) => compiled.push(CompiledRule { places: edges.places(&function), rule, at }),
            Err(message) => errors.push(error(at, message)),
        }
    }
    errors.truncate(ERRORS_PER_FILE_MAX);
    if errors.is_empty() { Ok(compiled) } else { Err(errors) }
}

type EvaluatedScript = (Vec<DeclaredRule>, Option<Constants>);

/// Evaluates a file and returns its declared rules and constants.
#[expect(deprecated, reason = "this API keeps the file's constants accessible")]
fn evaluate(
    engine: &Engine,
    ast: &AST,
    unused_results: &Arc<UnusedResults>,
) -> Result<EvaluatedScript, (Position, String)> {
    let collector = RuleCollector::default();
    let mut global = engine.new_global_runtime_state();
    global.lib.push(ast.shared_lib().clone());
    global.source = ast.source().map(Into::into);
    global.tag = Dynamic::from(LoadContext {
        collector: Dynamic::from(collector.clone()),
        unused_results: Arc::clone(unused_results),
    });
    let mut scope = Scope::new();
    let guard = meter::enter(LOAD_TIMEOUT, Limits::QUEUED.memory_bytes, Instant::now());
    let ended = catch_unwind(AssertUnwindSafe(|| {
        engine.eval_statements_raw(&mut global, &mut Caches::new(), &mut scope, ast.statements())
    }));
    drop(guard);
    match ended {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => return Err((place(&error), CallFailure::of(&error).message)),
        Err(_) => return Err((Position::NONE, "native function panicked".into())),
    }
    let declared = std::mem::take(&mut *collector.0.lock());
    Ok((declared, global.constants.take()))
}

fn place(error: &EvalAltResult) -> Position {
    match CallFailure::of(error) {
        CallFailure { line: 0, .. } => Position::NONE,
        CallFailure { line, column, .. } => {
            Position::new(u16::try_from(line).unwrap_or(u16::MAX), u16::try_from(column).unwrap_or(0))
        }
    }
}

fn describe_parse_error(error: &ParseError) -> Diagnostic {
    let mut text = error.err_type().to_string();
    if let Some(first) = text.get(..1).map(str::to_ascii_lowercase) {
        text.replace_range(..1, &first);
    }
    for keyword in ["import", "eval"] {
        if text.contains(&format!("'{keyword}'")) {
            text = format!("`{keyword}` cannot be used in rule scripts");
        }
    }
    text.into()
}

/// Creates a rule from its declaration. Returns the rule and its function's name.
fn rule(host: &Host, script: &CompiledScript<'_>, declared: DeclaredRule) -> Result<(Rule, String), Diagnostic> {
    let CompiledScript { ast, file, .. } = script;
    let DeclaredRule { id, source, options, silence, function, at } = declared;
    let options = match options {
        None => Ok(RuleOptions::defaults_for_stage(RuleStage::Queued)),
        Some(map) => RuleOptions::read(&map, &source, |stage| host.limits_of(stage).timeout),
    };
    let options = options.map_err(|error| format!("rule {id:?}: {error}"))?;
    if silence.is_some() && options.stage == RuleStage::Ingress {
        return Err(Diagnostic::new(format!("silence rule {id:?} cannot run at the ingress stage"))
            .with_hint("remove the `stage` option"));
    }
    if silence.is_some() && options.every.is_some() {
        return Err(
            Diagnostic::new(format!("silence rule {id:?} cannot have a timer")).with_hint("remove the `every` option")
        );
    }
    let limits = host.limits_of(options.stage);
    let limits = Limits { timeout: options.timeout.unwrap_or(limits.timeout), ..limits.clone() };
    let name = function.fn_name().to_owned();
    let function = extract_function(script, &id, &function).with_context(|| format!("rule {id:?}"))?;
    let catalogue = &host.engines().catalogue;
    if let Some((_, error)) = function.unused_results.errors(|name| catalogue.is_only_for_strings(name)).next() {
        return Err(error.context(format!("rule {id:?}")));
    }
    let engine = Arc::clone(host.engines().of(options.stage));
    let rule = Rule {
        id: id.into(),
        source,
        file: Arc::clone(file),
        line: at.line().unwrap_or(0),
        executor: Executor::new(function, engine, options.stage, limits),
        may_retry: options.on_error == OnError::Retry || name_check::calls(ast, "retry"),
        options,
        silence,
        uses_state: name_check::mentions(ast, "state"),
    };
    Ok((rule, name))
}

/// Extracts the function for rule `id` from the script.
fn extract_function(script: &CompiledScript<'_>, id: &str, pointer: &FnPtr) -> Result<RuleFunction, Diagnostic> {
    let CompiledScript { ast, file, constants } = script;
    let captured = pointer.curry();
    let wanted = captured.len() + 1;
    let counts: Vec<usize> =
        ast.iter_functions().filter(|f| f.name == pointer.fn_name()).map(|f| f.params.len()).collect();
    let found = ast.iter_functions().find(|f| f.name == pointer.fn_name() && f.params.len() == wanted);
    let Some(found) = found else {
        return Err(match counts.first() {
            None => format!("function {:?} is not defined in this script", pointer.fn_name()).into(),
            Some(count) => {
                let has = count.saturating_sub(captured.len());
                Diagnostic::new(format!("rule function must take exactly one parameter, got {has}"))
                    .with_hint("write the function as `|msg| { ... }`")
            }
        });
    };
    let names = found.params.iter().map(|name| (*name).to_owned());
    let captured =
        names.zip(captured).map(|(name, value)| Ok((name, sealed(value, 0)?))).collect::<Result<_, String>>()?;
    Ok(RuleFunction {
        parameter: found.params[wanted - 1].to_owned(),
        captured,
        body: destinations::body(ast, pointer.fn_name(), wanted),
        fields: Arc::new(FieldTracker::new(id, ast, pointer.fn_name(), wanted)),
        unused_results: Arc::new(UnusedResults::of(ast, Some(pointer.fn_name()))),
        library: ast.shared_lib().clone(),
        constants: constants.clone(),
        source: file.as_ref().into(),
    })
}

/// Copies a file-level variable for a rule, so that other rules and earlier calls cannot change it. Large values stay
/// shared, which is safe because rules see them as constants.
fn sealed(value: &Dynamic, depth: usize) -> Result<Dynamic, String> {
    if depth > SEAL_DEPTH_MAX {
        return Err(format!("captured variable is nested more than {SEAL_DEPTH_MAX} levels deep"));
    }
    let flat = value.clone().flatten();
    let sealed = if let Some(pointer) = flat.read_lock::<FnPtr>() {
        let mut pointer = pointer.clone();
        let curry: Result<Vec<Dynamic>, String> =
            pointer.curry().iter().map(|value| seal_nested(value, depth)).collect();
        pointer.set_curry(curry?);
        Dynamic::from(pointer)
    } else if flat.is_array() || flat.is_map() {
        seal_nested(&flat, depth)?.into_read_only().into_shared()
    } else {
        flat
    };
    Ok(sealed)
}

fn seal_nested(value: &Dynamic, depth: usize) -> Result<Dynamic, String> {
    let flat = value.clone().flatten();
    if let Some(array) = flat.read_lock::<Array>() {
        let items: Result<Array, String> = array.iter().map(|item| seal_nested(item, depth + 1)).collect();
        return Ok(items?.into());
    }
    if let Some(map) = flat.read_lock::<Map>() {
        let entry = |(name, item): (&rhai::Identifier, &Dynamic)| Ok((name.clone(), seal_nested(item, depth + 1)?));
        let entries: Result<Map, String> = map.iter().map(entry).collect();
        return Ok(entries?.into());
    }
    let value = sealed(&flat, depth + 1)?;
    Ok(value.flatten())
}
