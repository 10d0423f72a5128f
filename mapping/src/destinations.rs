//! Static analysis of where rules send messages. Finds the literal targets of `publish` and `enqueue` in a rule's
//! function and the functions it calls. Computed targets are not detected, but the hop limit covers them.

use std::collections::{BTreeMap, BTreeSet};

use primer_core::address::{LOG, QUEUE};
use rhai::{AST, ASTNode, Array, Dynamic, Expr, FnCallExpr, FnPtr, Map, Stmt};

use crate::source::RuleSource;

/// A topic or queue that a rule sends messages to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RuleDestination {
    Topic(String),
    Queue(String),
}

impl RuleDestination {
    /// Returns true if a rule with this source receives messages sent to this destination.
    pub(crate) fn reaches(&self, source: &RuleSource) -> bool {
        match (self, source) {
            (Self::Topic(topic), _) => source.filters().iter().any(|filter| primer_core::topic::matches(filter, topic)),
            (Self::Queue(queue), RuleSource::Queue(name)) => queue == name,
            _ => false,
        }
    }

    fn from_topic(topic: &str) -> Self {
        match topic.strip_prefix(QUEUE).or(topic.starts_with(LOG).then_some(topic)) {
            Some(queue) => Self::Queue(queue.to_owned()),
            None => Self::Topic(topic.to_owned()),
        }
    }
}

/// The destinations and calls found in one script function.
#[derive(Debug, Default)]
struct FunctionEffects {
    places: BTreeSet<RuleDestination>,
    /// Topics assigned to messages. They count as destinations if the function publishes a message.
    given: BTreeSet<String>,
    publishes_message: bool,
    calls: BTreeSet<String>,
}

/// The destinations and calls of every function in a script, by function name.
#[derive(Debug)]
pub(crate) struct CallGraph(BTreeMap<String, FunctionEffects>);

impl CallGraph {
    pub(crate) fn of(ast: &AST) -> Self {
        let mut functions: BTreeMap<String, FunctionEffects> = BTreeMap::new();
        let all: Vec<(String, usize)> = ast.iter_functions().map(|f| (f.name.to_owned(), f.params.len())).collect();
        for (name, parameters) in all {
            let function_ast = only(ast, &name, parameters);
            let doing = functions.entry(name).or_default();
            function_ast.walk(&mut |path| {
                doing.see(path);
                true
            });
        }
        Self(functions)
    }

    /// Returns a function's destinations, including those of all the functions it calls.
    pub(crate) fn places(&self, function: &str) -> BTreeSet<RuleDestination> {
        let mut seen = BTreeSet::new();
        let mut open = vec![function];
        let mut places = BTreeSet::new();
        let mut given = BTreeSet::new();
        let mut publishes = false;
        while let Some(name) = open.pop() {
            let Some(doing) = self.0.get(name).filter(|_| seen.insert(name)) else { continue };
            places.extend(doing.places.iter().cloned());
            given.extend(doing.given.iter().map(|topic| RuleDestination::from_topic(topic)));
            publishes |= doing.publishes_message;
            open.extend(doing.calls.iter().map(String::as_str));
        }
        if publishes {
            places.extend(given);
        }
        places
    }
}

/// Returns a copy of the script that contains only this function, so that its body can be walked.
pub(crate) fn only(ast: &AST, function: &str, parameters: usize) -> AST {
    // `clone_functions_only_filtered` ignores its filter, as of Rhai 1.27, because the new module starts empty.
    let mut function_ast = ast.clone_functions_only();
    function_ast.retain_functions(|_, _, name, count| name == function && count == parameters);
    function_ast
}

/// Returns a function's statements, which Rhai only exposes through a walk.
pub(crate) fn body(ast: &AST, function: &str, parameters: usize) -> Vec<Stmt> {
    let mut body = Vec::new();
    only(ast, function, parameters).walk(&mut |path| {
        if let [ASTNode::Stmt(statement)] = path {
            body.push((*statement).clone());
        }
        true
    });
    body
}

impl FunctionEffects {
    fn see(&mut self, path: &[ASTNode<'_>]) {
        match path.last() {
            Some(
                ASTNode::Stmt(Stmt::FnCall(call, _)) | ASTNode::Expr(Expr::FnCall(call, _) | Expr::MethodCall(call, _)),
            ) => self.visit_call(call),
            Some(ASTNode::Expr(Expr::DynamicConstant(value, _))) => self.visit_constant(value),
            Some(ASTNode::Stmt(Stmt::Assignment(assignment))) => {
                self.visit_assignment(&assignment.1.lhs, &assignment.1.rhs);
            }
            _ => {}
        }
    }

    /// Collects the functions in a value that Rhai evaluated at parse time, such as a map of closures.
    fn visit_constant(&mut self, value: &Dynamic) {
        if let Some(function) = value.read_lock::<FnPtr>() {
            self.calls.insert(function.fn_name().to_owned());
        } else if let Some(map) = value.read_lock::<Map>() {
            map.values().for_each(|value| self.visit_constant(value));
        } else if let Some(array) = value.read_lock::<Array>() {
            array.iter().for_each(|value| self.visit_constant(value));
        }
    }

    fn visit_call(&mut self, call: &FnCallExpr) {
        self.calls.insert(call.name.to_string());
        let first = match call.args.first() {
            Some(Expr::StringConstant(text, _)) => Some(text.as_str()),
            _ => None,
        };
        match (call.name.as_str(), first, call.args.len()) {
            ("enqueue", Some(queue), _) => {
                self.places.insert(RuleDestination::Queue(queue.to_owned()));
            }
            ("append", Some(log), 2) => {
                self.places.insert(RuleDestination::Queue(format!("{LOG}{log}")));
            }
            ("publish", Some(topic), 2..) => {
                self.places.insert(RuleDestination::from_topic(topic));
            }
            ("publish", _, 0 | 1) => self.publishes_message = true,
            ("message", Some(topic), _) => {
                self.given.insert(topic.to_owned());
            }
            _ => {}
        }
    }

    fn visit_assignment(&mut self, to: &Expr, value: &Expr) {
        let (Expr::Dot(dot, ..), Expr::StringConstant(topic, _)) = (to, value) else { return };
        if matches!(&dot.rhs, Expr::Property(property, _) if property.2 == "topic") {
            self.given.insert(topic.to_string());
        }
    }
}
