//! Detects string functions whose result is discarded, and uses of the result of array functions that return nothing.
//!
//! In plain Rhai, `s.trim();` modifies `s` and returns nothing. In Primer, strings are immutable as in most languages,
//! so that statement would silently do nothing. It is reported as an error instead: at load time if the function only
//! exists for strings, and otherwise when it is called on a string.

use std::{collections::BTreeMap, ptr};

use primer_diagnostic::Diagnostic;
use rhai::{AST, ASTFlags, ASTNode, Expr, FnCallExpr, Position, Stmt};

use crate::destinations;

/// Functions that return a new string. In plain Rhai, most of them modify the string in place.
const RETURN_NEW_STRING: [&str; 12] = [
    "clear",
    "crop",
    "make_lower",
    "make_upper",
    "pad",
    "remove",
    "replace",
    "set",
    "to_lower",
    "to_upper",
    "trim",
    "truncate",
];

/// Functions that modify an array in place and don't return it, because that would copy it for each element added.
const RETURN_NO_ARRAY: [&str; 6] = ["append", "for_each", "insert", "push", "retain", "splice"];

/// A script's calls to [`RETURN_NEW_STRING`] functions whose results are unused, with each function's name.
#[derive(Debug, Default)]
pub(crate) struct UnusedResults(BTreeMap<Position, &'static str>);

impl UnusedResults {
    /// Finds such calls in a script. `rule` names a rule's function, whose result is ignored if it is a string.
    pub(crate) fn of(ast: &AST, rule: Option<&str>) -> Self {
        let mut unused = Self::default();
        unused.add_block(ast.statements(), false);
        for function in ast.iter_functions() {
            let body = destinations::body(ast, function.name, function.params.len());
            unused.add_block(&body, rule != Some(function.name));
        }
        // A script-defined function with the same name may have side effects.
        unused.0.retain(|_, name| ast.iter_functions().all(|function| function.name != *name));
        unused
    }

    /// Returns an error for each call whose receiver can only be a string.
    pub(crate) fn errors(
        &self,
        is_only_for_strings: impl Fn(&str) -> bool,
    ) -> impl Iterator<Item = (Position, Diagnostic)> {
        let certain = self.0.iter().filter(move |(_, name)| is_only_for_strings(name));
        certain.map(|(position, name)| (*position, Diagnostic::new(error_text(name)).with_hint(hint_text(name))))
    }

    /// Returns the error for the call at a position, if its result is unused.
    pub(crate) fn error_at(&self, position: Position) -> Option<String> {
        self.0.get(&position).map(|name| format!("{} (hint: {})", error_text(name), hint_text(name)))
    }

    fn add_block(&mut self, statements: &[Stmt], is_value_used: bool) {
        for statement in statements {
            let is_used = is_value_used && is_last(statements, statement);
            statement.walk(&mut Vec::new(), &mut |path| {
                if let Some(ASTNode::Stmt(inner)) = path.last()
                    && let Some((call, position)) = final_call(inner)
                    && let Some(name) = RETURN_NEW_STRING.into_iter().find(|name| call.name == *name)
                    && is_discarded(path, is_used)
                {
                    self.0.insert(position, name);
                }
                true
            });
        }
    }
}

/// Returns an error for each use of the result of a function in [`RETURN_NO_ARRAY`], as in `a = a.push(1)`.
pub(crate) fn missing_results(ast: &AST) -> Vec<(Position, Diagnostic)> {
    let mut errors = Vec::new();
    ast.walk(&mut |path| {
        if let Some(ASTNode::Expr(Expr::MethodCall(call, position))) = path.last()
            && let Some(name) = RETURN_NO_ARRAY.into_iter().find(|name| call.name == *name)
            && ast.iter_functions().all(|function| function.name != name)
            && is_operand(path)
        {
            let advice = if name == "retain" { "use `filter` instead" } else { "call it as a separate statement" };
            let error = Diagnostic::new(format!("`{name}` modifies an array in place and does not return it"));
            errors.push((*position, error.with_hint(advice)));
        }
        true
    });
    errors
}

/// Returns true if the value of the last node is assigned, passed to a function, or used in a chain.
fn is_operand(path: &[ASTNode<'_>]) -> bool {
    let [.., parent, ASTNode::Expr(child)] = path else { return false };
    match parent {
        ASTNode::Expr(Expr::Dot(link, ..) | Expr::Index(link, ..)) if ptr::eq(&link.rhs, *child) => {
            is_operand(&path[..path.len() - 1])
        }
        ASTNode::Expr(_) | ASTNode::Stmt(Stmt::Var(..) | Stmt::Assignment(_) | Stmt::FnCall(..) | Stmt::For(..)) => {
            true
        }
        _ => false,
    }
}

fn error_text(name: &str) -> String {
    format!("unused result of `{name}`, which returns a new string")
}

fn hint_text(name: &str) -> String {
    format!("assign the result, as in `s = s.{name}(...)`")
}

/// Returns the call that produces a statement's value, such as `trim` in `msg.text.trim();`.
fn final_call(statement: &Stmt) -> Option<(&FnCallExpr, Position)> {
    let mut expression = match statement {
        Stmt::FnCall(call, position) => return Some((call, *position)),
        Stmt::Expr(expression) => &**expression,
        _ => return None,
    };
    loop {
        match expression {
            Expr::MethodCall(call, position) | Expr::FnCall(call, position) => return Some((call, *position)),
            // The flag marks the end of a chain, whose right side is then an index.
            Expr::Dot(link, flags, _) | Expr::Index(link, flags, _) if !flags.contains(ASTFlags::BREAK) => {
                expression = &link.rhs;
            }
            _ => return None,
        }
    }
}

/// Returns true if the last node's value is discarded. `is_root_used` says whether the first node's value is used.
fn is_discarded(path: &[ASTNode<'_>], is_root_used: bool) -> bool {
    let [.., parent, child] = path else { return !is_root_used };
    let passes_value_on = match (parent, child) {
        (ASTNode::Stmt(Stmt::Block(block)) | ASTNode::Expr(Expr::Stmt(block)), ASTNode::Stmt(child)) => {
            is_last(block.statements(), child)
        }
        (ASTNode::Stmt(Stmt::If(flow, _) | Stmt::TryCatch(flow, _)), ASTNode::Stmt(child)) => {
            is_last(flow.body.statements(), child) || is_last(flow.branch.statements(), child)
        }
        (ASTNode::Stmt(Stmt::While(..) | Stmt::Do(..) | Stmt::For(..)), ASTNode::Stmt(_)) => false,
        (ASTNode::Stmt(Stmt::Expr(_)), _) => true,
        (ASTNode::Stmt(Stmt::Switch(switch, _)), ASTNode::Expr(child))
            if switch.1.expressions.iter().any(|case| ptr::eq(&case.rhs, *child)) =>
        {
            true
        }
        _ => return false,
    };
    !passes_value_on || is_discarded(&path[..path.len() - 1], is_root_used)
}

fn is_last(statements: &[Stmt], statement: &Stmt) -> bool {
    statements.last().is_some_and(|last| ptr::eq(last, statement))
}
