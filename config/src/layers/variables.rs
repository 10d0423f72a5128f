//! Expands `${NAME}`, `${NAME:-DEFAULT}` and `${file:PATH}` in the strings and keys of a TOML file.
//!
//! Expansion runs after parsing, so a value needs no quoting and cannot add settings.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use primer_diagnostic::Diagnostic;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::{
    Machine,
    problem::{Problems, ValueOrigin, hinted, line_of},
};

/// Built-in variable that holds the hostname of the broker's machine.
pub const HOSTNAME: &str = "HOSTNAME";

/// Built-in variable that holds `node.name`, or the hostname if that is not set.
pub const NODE_NAME: &str = "node.name";

/// EMQX's placeholders, which `[jwt]` and `[hook]` interpret themselves.
const LOGIN_PLACEHOLDERS: [&str; 2] = ["clientid", "username"];

/// Where variables get their values.
#[derive(Clone, Copy)]
pub(crate) struct VariableScope<'a> {
    /// Environment variables and built-in variables.
    pub(crate) variables: &'a BTreeMap<String, String>,
    pub(crate) machine: &'a dyn Machine,
    /// Collects the names of the variables whose values were used.
    pub(crate) used: &'a RefCell<BTreeSet<String>>,
}

/// Expands the variables in one file.
pub(super) struct Expander<'a> {
    pub(super) scope: VariableScope<'a>,
    pub(super) file: &'a Path,
    pub(super) text: &'a str,
    pub(super) problems: &'a mut Problems,
}

/// Escapes a string so that expansion returns it unchanged.
pub(crate) fn escape(text: &str) -> String {
    text.replace("${", "$${")
}

impl Expander<'_> {
    /// Expands a table in place. `path` holds the keys that lead to it.
    pub(super) fn table(&mut self, table: &mut DeTable<'_>, path: &[&str]) {
        for (key, mut value) in std::mem::take(table) {
            let span = key.span();
            let path = [path, &[key.get_ref().as_ref()]].concat();
            // Rhai has its own `${...}` syntax.
            if !matches!(path[..], ["rules", _, "script"]) {
                self.value(&mut value, &path);
            }
            let name = self.string(key.get_ref(), span.start, &path);
            if table.insert(Spanned::new(span.clone(), name.into()), value).is_some() {
                self.fault(span.start, &path, "duplicate key after expanding variables".into());
            }
        }
    }

    fn value(&mut self, value: &mut Spanned<DeValue<'_>>, path: &[&str]) {
        let offset = value.span().start;
        match value.get_mut() {
            DeValue::String(text) => *text = self.string(text, offset, path).into(),
            DeValue::Array(items) => items.iter_mut().for_each(|item| self.value(item, path)),
            DeValue::Table(table) => self.table(table, path),
            _ => {}
        }
    }

    /// Returns the expanded string, or reports the error and returns the original.
    fn string(&mut self, text: &str, offset: usize, path: &[&str]) -> String {
        self.expand(text, matches!(path, ["jwt" | "hook", ..])).unwrap_or_else(|error| {
            self.fault(offset, path, error);
            text.to_owned()
        })
    }

    fn expand(&self, mut rest: &str, keeps_placeholders: bool) -> Result<String, Diagnostic> {
        let mut expanded = String::new();
        while let Some((before, after)) = rest.split_once("${") {
            if let Some(before) = before.strip_suffix('$') {
                expanded.extend([before, "${"]);
                rest = after;
                continue;
            }
            let unclosed = || hinted("missing `}` after `${`", "write `$${` for a literal `${`");
            let (reference, after) = after.split_once('}').ok_or_else(unclosed)?;
            if keeps_placeholders && LOGIN_PLACEHOLDERS.contains(&reference) {
                expanded.extend([before, "${", reference, "}"]);
            } else {
                expanded.extend([before, &self.look_up(reference)?]);
            }
            rest = after;
        }
        Ok(expanded + rest)
    }

    fn look_up(&self, reference: &str) -> Result<String, Diagnostic> {
        if let Some(path) = reference.strip_prefix("file:") {
            let path = self.file.parent().unwrap_or(Path::new("")).join(path);
            let text = super::read_text(&path, self.scope.machine)?;
            return match text.trim_end_matches(['\r', '\n']) {
                "" => Err(format!("file {} is empty", path.display()).into()),
                text => Ok(text.to_owned()),
            };
        }
        let (name, default) = reference.split_once(":-").map_or((reference, None), |(name, it)| (name, Some(it)));
        // An empty value is usually a provisioning mistake, and would give every gateway the same topic.
        let value = self.scope.variables.get(name).map(String::as_str).filter(|value| !value.is_empty());
        self.scope.used.borrow_mut().extend(value.map(|_| name.to_owned()));
        value.or(default).map(str::to_owned).ok_or_else(|| {
            let hint = if LOGIN_PLACEHOLDERS.contains(&name) {
                "in ACL rules, use %u for the username and %c for the client ID".to_owned()
            } else if name.to_lowercase().starts_with("node") {
                format!("set it in the environment, or use `${{{NODE_NAME}}}` for the name of the node")
            } else {
                format!("set it in the environment, or add a default as in `${{{name}:-VALUE}}`")
            };
            hinted(format!("variable {name:?} is not set"), hint)
        })
    }

    fn fault(&mut self, offset: usize, path: &[&str], error: Diagnostic) {
        self.problems.fault(&ValueOrigin::file(self.file, line_of(self.text, offset)), path.join("."), error);
    }
}
