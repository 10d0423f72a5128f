//! Finds the payload fields that a rule reads by analyzing its syntax tree.
//!
//! Rhai's hook for a missing property cannot tell a read from an assignment, so the reads are found when the script is
//! loaded. The payload is followed through variables, loops, the script's functions, and the closures of array methods.
//! A read that this analysis doesn't see is simply not checked.

use std::collections::{BTreeMap, BTreeSet};

use rhai::{AST, ASTFlags, ASTNode, Expr, FnCallExpr, FnPtr, Position, Stmt};

use crate::destinations;

/// Maximum number of fields checked per rule.
const FIELDS_MAX: usize = 256;
/// Maximum number of function bodies analyzed per rule. Ensures that the analysis of recursive functions terminates.
const BODIES_MAX: usize = 256;

/// Array methods that call a closure with each element as its first parameter.
const ELEMENT_METHODS: [&str; 9] = ["map", "filter", "some", "all", "find", "find_map", "index_of", "retain", "drain"];

/// One step into a nested value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PathStep {
    Key(String),
    /// Any element of an array, or any value of a map.
    Any,
}

/// The path from the decoded payload to a value.
pub(super) type FieldPath = Vec<PathStep>;

/// What is statically known about an expression's value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum AbstractValue {
    Message,
    InPayload(FieldPath),
}

type Variables = BTreeMap<String, AbstractValue>;

/// Returns the fields that a rule's function reads, each with the position of its first read. The message is the last
/// of the function's `parameters`.
pub(super) fn find(ast: &AST, function: &str, parameters: usize) -> BTreeMap<FieldPath, Position> {
    let mut analysis = Analysis { ast, reads: BTreeMap::new(), written: BTreeSet::new(), visited: BTreeSet::new() };
    let mut arguments = vec![None; parameters - 1];
    arguments.push(Some(AbstractValue::Message));
    analysis.visit_function(function, arguments);
    let Analysis { mut reads, written, .. } = analysis;
    reads.retain(|path, _| !written.iter().any(|written| path.starts_with(written)));
    reads.into_iter().take(FIELDS_MAX).collect()
}

struct Analysis<'a> {
    ast: &'a AST,
    reads: BTreeMap<FieldPath, Position>,
    /// Fields that the script sets itself, which therefore need not come from a device.
    written: BTreeSet<FieldPath>,
    visited: BTreeSet<(String, Vec<Option<AbstractValue>>)>,
}

impl Analysis<'_> {
    fn visit_function(&mut self, name: &str, arguments: Vec<Option<AbstractValue>>) {
        let count = arguments.len();
        let function =
            self.ast.iter_functions().find(|function| function.name == name && function.params.len() == count);
        let Some(function) = function.filter(|_| arguments.iter().any(Option::is_some)) else { return };
        if self.visited.len() >= BODIES_MAX || !self.visited.insert((name.to_owned(), arguments.clone())) {
            return;
        }
        let known =
            function.params.iter().zip(arguments).filter_map(|(name, value)| Some(((*name).to_owned(), value?)));
        let mut variables = Variables::from_iter(known);
        for statement in destinations::body(self.ast, name, count) {
            // A variable is bound only after its initializer has been visited, as in `let v = v.inner`.
            let mut pending = Vec::<(usize, String, Option<AbstractValue>)>::new();
            statement.walk(&mut Vec::new(), &mut |path| {
                while let Some((_, name, value)) = pending.pop_if(|(depth, ..)| path.len() <= *depth) {
                    bind(&mut variables, name, value);
                }
                pending.extend(self.visit(path, &mut variables).map(|(name, value)| (path.len(), name, value)));
                true
            });
            pending.into_iter().rev().for_each(|(_, name, value)| bind(&mut variables, name, value));
        }
    }

    /// Visits the last node of a path. Returns the variable that the node binds, if any.
    fn visit(&mut self, path: &[ASTNode<'_>], variables: &mut Variables) -> Option<(String, Option<AbstractValue>)> {
        match path.last()? {
            ASTNode::Stmt(Stmt::Var(definition, ..)) => {
                return Some((definition.0.name.to_string(), self.evaluate(&definition.1, variables)));
            }
            ASTNode::Stmt(Stmt::Assignment(assignment)) => {
                let sides = &assignment.1;
                if let Expr::Variable(variable, ..) = &sides.lhs {
                    return Some((variable.1.to_string(), self.evaluate(&sides.rhs, variables)));
                }
                if let Some(AbstractValue::InPayload(written)) = self.evaluate(&sides.lhs, variables) {
                    self.written.insert(written);
                }
            }
            ASTNode::Stmt(Stmt::For(each, _)) => {
                let element = self.evaluate(&each.2.expr, variables).and_then(|array| inside(array, PathStep::Any));
                bind(variables, each.0.name.to_string(), element);
            }
            ASTNode::Stmt(Stmt::FnCall(call, position)) => drop(self.evaluate_call(call, *position, variables)),
            ASTNode::Expr(expression) => drop(self.evaluate(expression, variables)),
            _ => {}
        }
        None
    }

    /// Evaluates an expression, recording the fields that it reads along the way.
    fn evaluate(&mut self, expression: &Expr, variables: &Variables) -> Option<AbstractValue> {
        match expression {
            Expr::Variable(variable, ..) => variables.get(variable.1.as_str()).cloned(),
            Expr::Coalesce(alternatives, _) => self.evaluate(alternatives.first()?, variables),
            Expr::FnCall(call, position) => self.evaluate_call(call, *position, variables),
            Expr::Dot(link, ..) | Expr::Index(link, ..) => {
                let object = self.evaluate(&link.lhs, variables)?;
                self.follow_chain(object, expression, variables)
            }
            _ => None,
        }
    }

    fn evaluate_call(&mut self, call: &FnCallExpr, position: Position, variables: &Variables) -> Option<AbstractValue> {
        let arguments = Vec::from_iter(call.args.iter().map(|argument| self.evaluate(argument, variables)));
        if call.name == "get" {
            return self.follow_get(arguments.into_iter().next()??, call.args.get(1..)?, position);
        }
        self.visit_function(&call.name, arguments);
        None
    }

    /// Follows the right side of a chain. Rhai nests `a.b[c].d` to the right, as `a.(b[(c.d)])`.
    fn follow_chain(&mut self, object: AbstractValue, chain: &Expr, variables: &Variables) -> Option<AbstractValue> {
        let (Expr::Dot(link, flags, _) | Expr::Index(link, flags, _)) = chain else { return Some(object) };
        match &link.rhs {
            Expr::Dot(next, ..) | Expr::Index(next, ..) if !flags.contains(ASTFlags::BREAK) => {
                let object = self.follow_step(object, &next.lhs, variables)?;
                self.follow_chain(object, &link.rhs, variables)
            }
            last => self.follow_step(object, last, variables),
        }
    }

    fn follow_step(&mut self, object: AbstractValue, step: &Expr, variables: &Variables) -> Option<AbstractValue> {
        match (&object, step) {
            (AbstractValue::Message, Expr::Property(property, _)) if property.2 == "json" || property.2 == "cbor" => {
                Some(AbstractValue::InPayload(FieldPath::new()))
            }
            (AbstractValue::Message, Expr::MethodCall(call, _)) if call.name == "json_or" => {
                Some(AbstractValue::InPayload(FieldPath::new()))
            }
            (AbstractValue::Message, _) => None,
            (_, Expr::Property(property, position)) => self.read(object, &property.2, *position),
            (_, Expr::StringConstant(key, position)) => self.read(object, key, *position),
            (_, Expr::MethodCall(call, position)) if call.name == "get" => {
                self.follow_get(object, &call.args, *position)
            }
            (_, Expr::MethodCall(call, _)) if ELEMENT_METHODS.contains(&call.name.as_str()) => {
                self.visit_closure(call.args.first()?, inside(object.clone(), PathStep::Any)?, variables);
                (call.name == "filter").then_some(object)
            }
            (_, Expr::MethodCall(..)) => None,
            _ => inside(object, PathStep::Any),
        }
    }

    /// Follows `get(key)`, or `get(path, default)` with dots in the path.
    fn follow_get(&mut self, object: AbstractValue, arguments: &[Expr], position: Position) -> Option<AbstractValue> {
        match arguments {
            [Expr::StringConstant(key, _)] => self.read(object, key, position),
            [Expr::StringConstant(path, _), _] => {
                path.split('.').try_fold(object, |object, key| match key.parse::<usize>() {
                    Ok(_) => inside(object, PathStep::Any),
                    Err(_) => self.read(object, key, position),
                })
            }
            _ => None,
        }
    }

    /// Visits a closure that is called with `element`. The variables that it captures are its first parameters.
    fn visit_closure(&mut self, closure: &Expr, element: AbstractValue, variables: &Variables) {
        let mut name = None;
        let mut arguments = Vec::new();
        closure.walk(&mut Vec::new(), &mut |path| {
            match path.last() {
                Some(ASTNode::Expr(Expr::DynamicConstant(value, _))) => {
                    name = value.read_lock::<FnPtr>().map(|pointer| pointer.fn_name().to_owned());
                }
                Some(ASTNode::Expr(Expr::Variable(captured, ..))) => {
                    arguments.push(variables.get(captured.1.as_str()).cloned());
                }
                _ => {}
            }
            true
        });
        arguments.push(Some(element));
        name.into_iter().for_each(|name| self.visit_function(&name, arguments.clone()));
    }

    fn read(&mut self, object: AbstractValue, key: &str, position: Position) -> Option<AbstractValue> {
        let field = inside(object, PathStep::Key(key.to_owned()))?;
        if let AbstractValue::InPayload(path) = &field {
            self.reads.entry(path.clone()).or_insert(position);
        }
        Some(field)
    }
}

fn inside(object: AbstractValue, step: PathStep) -> Option<AbstractValue> {
    let AbstractValue::InPayload(mut path) = object else { return None };
    path.push(step);
    Some(AbstractValue::InPayload(path))
}

fn bind(variables: &mut Variables, name: String, value: Option<AbstractValue>) {
    match value {
        Some(value) => variables.insert(name, value),
        None => variables.remove(&name),
    };
}
