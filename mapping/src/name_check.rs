//! Finds functions and variables that a script uses but never defines. Rhai only reports such names when the line runs,
//! which may not be until the first alarm.
//!
//! The check has no type information, so a method is considered known if any type has it. So are names that a script
//! might define itself, such as a closure in a variable or a map.

use std::collections::{BTreeMap, BTreeSet};

use primer_diagnostic::Diagnostic;
use rhai::{AST, ASTNode, Array, Dynamic, Engine, Expr, FnCallExpr, Map, Position, Stmt};

use crate::{
    destinations,
    engine::{CONSTANTS, FunctionCatalog},
};

/// Functions that are part of the Rhai language.
const BUILT_IN: &[&str] =
    &["call", "curry", "Fn", "is_def_fn", "is_def_var", "is_shared", "type_of", "print", "debug", "this", "eval"];

/// Names defined by a script, with the parameter counts of its functions.
#[derive(Default)]
struct ScriptNames {
    functions: BTreeMap<String, BTreeSet<usize>>,
    /// The parameters of all functions. This includes variables captured by closures, whether or not they are defined
    /// outside the closure.
    parameters: BTreeSet<String>,
    variables: BTreeSet<String>,
    fields: BTreeSet<String>,
}

/// Returns an error for each unknown name, with its position.
pub(crate) fn unknown(ast: &AST, engine: &Engine, catalogue: &FunctionCatalog) -> Vec<(Position, Diagnostic)> {
    let own = ScriptNames::of(ast);
    let check = NameChecker { own: &own, engine, catalogue };
    let mut errors = Vec::new();
    check.walk(&ast.clone_statements_only(), &BTreeSet::new(), &mut errors);
    for function in ast.iter_functions() {
        let parameters = function.params.iter().copied().collect();
        check.walk(&destinations::only(ast, function.name, function.params.len()), &parameters, &mut errors);
    }
    // The walk can visit the same name and position several times, for example in a closure. Report each only once.
    errors.sort_by(|(at, error), (other_at, other)| (at, &error.message).cmp(&(other_at, &other.message)));
    errors.dedup();
    errors
}

/// Returns true if a variable of this name is read anywhere in the file.
pub(crate) fn mentions(ast: &AST, name: &str) -> bool {
    let mut found = false;
    ast.walk(&mut |path| {
        if let Some(ASTNode::Expr(Expr::Variable(variable, ..))) = path.last() {
            found |= variable.1 == name;
        }
        !found
    });
    found
}

/// Returns true if a function of this name is called anywhere in the file.
pub(crate) fn calls(ast: &AST, name: &str) -> bool {
    let mut is_called = false;
    ast.walk(&mut |path| {
        if let Some(
            ASTNode::Stmt(Stmt::FnCall(call, _)) | ASTNode::Expr(Expr::FnCall(call, _) | Expr::MethodCall(call, _)),
        ) = path.last()
        {
            is_called |= call.name == name;
        }
        !is_called
    });
    is_called
}

struct NameChecker<'c> {
    own: &'c ScriptNames,
    engine: &'c Engine,
    catalogue: &'c FunctionCatalog,
}

impl NameChecker<'_> {
    /// Checks one function, or the top-level code. `parameters` includes the variables captured by a closure, because
    /// Rhai looks them up by name.
    fn walk(&self, ast: &AST, parameters: &BTreeSet<&str>, errors: &mut Vec<(Position, Diagnostic)>) {
        let Self { own, engine, catalogue } = self;
        ast.walk(&mut |path| {
            let error = match path.last() {
                Some(ASTNode::Stmt(Stmt::FnCall(call, at)) | ASTNode::Expr(Expr::FnCall(call, at))) => {
                    function(call, *at, own, catalogue)
                }
                Some(ASTNode::Expr(Expr::MethodCall(call, at))) => method(call, *at, own, catalogue),
                Some(ASTNode::Expr(Expr::Variable(variable, None, at)))
                    if variable.0.is_none() && variable.2.is_empty() && !parameters.contains(variable.1.as_str()) =>
                {
                    unknown_variable(&variable.1, *at, own, engine)
                }
                _ => None,
            };
            errors.extend(error);
            true
        });
    }
}

impl ScriptNames {
    fn is_variable(&self, name: &str) -> bool {
        self.variables.contains(name) || self.parameters.contains(name)
    }

    fn of(ast: &AST) -> Self {
        let mut own = Self::default();
        for function in ast.iter_functions() {
            own.functions.entry(function.name.to_owned()).or_default().insert(function.params.len());
            own.parameters.extend(function.params.iter().map(|name| (*name).to_owned()));
        }
        ast.walk(&mut |path| {
            match path.last() {
                Some(ASTNode::Stmt(Stmt::Var(variable, ..))) => {
                    own.variables.insert(variable.0.name.to_string());
                }
                Some(ASTNode::Stmt(Stmt::For(each, _))) => {
                    own.variables.insert(each.0.name.to_string());
                }
                Some(ASTNode::Expr(Expr::Map(map, _))) => {
                    own.fields.extend(map.0.iter().map(|(name, _)| name.name.to_string()));
                }
                Some(ASTNode::Expr(Expr::DynamicConstant(value, _))) => own.collect_field_names(value),
                Some(ASTNode::Expr(Expr::Property(property, _))) => {
                    own.fields.insert(property.2.to_string());
                }
                _ => {}
            }
            true
        });
        own
    }

    /// Collects the field names of maps that Rhai evaluated at parse time, including nested maps. The expression depth
    /// limit bounds the nesting.
    fn collect_field_names(&mut self, value: &Dynamic) {
        if let Some(map) = value.read_lock::<Map>() {
            for (name, value) in map.iter() {
                self.fields.insert(name.to_string());
                self.collect_field_names(value);
            }
        } else if let Some(array) = value.read_lock::<Array>() {
            array.iter().for_each(|value| self.collect_field_names(value));
        }
    }
}

fn function(
    call: &FnCallExpr,
    at: Position,
    own: &ScriptNames,
    catalogue: &FunctionCatalog,
) -> Option<(Position, Diagnostic)> {
    let name = call.name.as_str();
    if call.is_operator_call() || !rhai::is_valid_identifier(name) || BUILT_IN.contains(&name) {
        return None;
    }
    let count = call.args.len();
    if call.is_qualified() {
        let path: Vec<&str> = call.namespace.path.iter().map(|part| part.name.as_str()).collect();
        let full = format!("{}::{name}", path.join("::"));
        return check_call_signature("function", &full, count, catalogue.functions.get(&full), at, own, catalogue);
    }
    if own.is_variable(name) {
        return None;
    }
    let mut counts = catalogue.functions.get(name).cloned().unwrap_or_default();
    counts.extend(own.functions.get(name).into_iter().flatten());
    check_call_signature("function", name, count, Some(&counts), at, own, catalogue)
}

fn method(
    call: &FnCallExpr,
    at: Position,
    own: &ScriptNames,
    catalogue: &FunctionCatalog,
) -> Option<(Position, Diagnostic)> {
    let name = call.name.as_str();
    if BUILT_IN.contains(&name) || own.is_variable(name) || own.fields.contains(name) {
        return None;
    }
    // The object before the dot is the first argument of a native function, and `this` in a script function.
    let natives = catalogue.functions.get(name).into_iter().flatten().filter_map(|count| count.checked_sub(1));
    let scripts = own.functions.get(name).into_iter().flatten();
    let counts: BTreeSet<usize> =
        natives.chain(scripts.flat_map(|count| [Some(*count), count.checked_sub(1)]).flatten()).collect();
    check_call_signature("method", name, call.args.len(), Some(&counts), at, own, catalogue)
}

fn check_call_signature(
    kind: &str,
    name: &str,
    count: usize,
    counts: Option<&BTreeSet<usize>>,
    at: Position,
    own: &ScriptNames,
    catalogue: &FunctionCatalog,
) -> Option<(Position, Diagnostic)> {
    let arguments = |count: usize| if count == 1 { "1 argument".to_owned() } else { format!("{count} arguments") };
    let counts = counts.filter(|counts| !counts.is_empty());
    let text = match counts {
        Some(counts) if counts.contains(&count) => return None,
        Some(counts) => {
            let takes: Vec<String> = counts.iter().map(ToString::to_string).collect();
            format!("{kind} {name:?} called with {}, expected {}", arguments(count), takes.join(" or "))
        }
        None => {
            let known = catalogue.functions.keys().chain(own.functions.keys()).map(String::as_str);
            let hint = closest(name, known).map(|known| format!("; did you mean {known:?}?")).unwrap_or_default();
            format!("unknown {kind} {name:?} with {}{hint}", arguments(count))
        }
    };
    Some((at, text.into()))
}

fn unknown_variable(name: &str, at: Position, own: &ScriptNames, engine: &Engine) -> Option<(Position, Diagnostic)> {
    let is_constant = CONSTANTS.iter().any(|(constant, _)| *constant == name);
    if is_constant || own.functions.contains_key(name) {
        return None;
    }
    // The host application may have registered constants, which the engine does not list.
    if engine.eval_expression::<Dynamic>(name).is_ok() {
        return None;
    }
    if own.variables.contains(name) {
        let hint =
            format!("named functions cannot access outer variables; use `global::{name}` for a top-level constant");
        return Some((at, Diagnostic::new(format!("variable {name:?} is not in scope")).with_hint(hint)));
    }
    let known = own.variables.iter().chain(&own.parameters).map(String::as_str).filter(|known| *known != name);
    let known = known.chain(CONSTANTS.iter().map(|(constant, _)| *constant));
    let hint = closest(name, known).map(|known| format!("; did you mean {known:?}?")).unwrap_or_default();
    Some((at, format!("unknown variable {name:?}{hint}").into()))
}

/// Returns the most similar known name, if any is similar enough.
fn closest<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let most = (name.len() / 3).clamp(1, 3);
    let is_identifier = |known: &&str| rhai::is_valid_identifier(known.rsplit("::").next().unwrap_or(known));
    known
        .filter(is_identifier)
        .filter(|known| known.len().abs_diff(name.len()) <= most)
        .map(|known| (strsim::osa_distance(name, known), known))
        .filter(|(far, _)| *far <= most)
        .min()
        .map(|(_, known)| known)
}
