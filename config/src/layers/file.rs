//! Reads one TOML file, recording the line of each value.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use primer::frontend::definitions::{DefinitionKey, DefinitionKind};
use primer_diagnostic::Diagnostic;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{
    LayerSetting, setting, unknown_names,
    variables::{Expander, VariableScope},
};
use crate::{
    bridges::{self, BridgeRule},
    definitions::toml_to_json,
    logs::{self, LogRule},
    mosquitto,
    problem::{Problems, ValueOrigin, hinted, line_of},
    queues::{self, QueueRule},
    schema::{self, Form, ListenerTransport, RawKeyValue},
    site::{self, FileDefinition},
};

/// The values from one file.
#[derive(Debug, Default)]
pub(super) struct FileLayer {
    pub(super) settings: Vec<LayerSetting>,
    pub(super) listeners: Vec<(ListenerTransport, String, ValueOrigin)>,
    pub(super) queues: Vec<QueueRule>,
    pub(super) logs: Vec<(String, LogRule)>,
    pub(super) bridges: Vec<(String, BridgeRule)>,
    pub(super) definitions: Vec<(DefinitionKey, FileDefinition)>,
    pub(super) include: Option<(PathBuf, ValueOrigin)>,
}

struct FileReader<'a> {
    file: &'a Path,
    text: &'a str,
    is_first: bool,
    scope: VariableScope<'a>,
    problems: &'a mut Problems,
    layer: FileLayer,
}

/// Reads a file. Only the first file may include other files.
pub(super) fn read(
    file: &Path,
    text: &str,
    is_first: bool,
    scope: VariableScope<'_>,
    problems: &mut Problems,
) -> FileLayer {
    let mut reader = FileReader { file, text, is_first, scope, problems, layer: FileLayer::default() };
    if let Some(table) = reader.parse() {
        reader.root(&table);
    }
    reader.layer
}

/// Reads a file that may contain only queues.
pub(super) fn queues_of(file: &Path, text: &str, scope: VariableScope<'_>, problems: &mut Problems) -> Vec<QueueRule> {
    let mut reader = FileReader { file, text, is_first: false, scope, problems, layer: FileLayer::default() };
    let Some(table) = reader.parse() else { return Vec::new() };
    for (key, value) in &table {
        if key.get_ref() == "queues" {
            reader.queues(value);
        } else {
            let message = hinted(
                "a queues file may only contain [queues.NAME] tables",
                "move other settings to the `--config` file",
            );
            reader.fault(key.span(), key.get_ref(), message);
        }
    }
    reader.layer.queues
}

/// Truncates a line before its first string, which may be a password, or before a secret value, which may be missing
/// its quotes.
fn redact_line(line: &str) -> String {
    let key = line.split_once('=').map_or("", |(key, _)| key.trim_end());
    let is_secret = ["password", "secret", "join", "authorization", "url"].into_iter().any(|name| key.ends_with(name));
    let is_hidden = line.starts_with("users") || (is_secret && !key.contains(['"', '\'']));
    let end = if is_hidden { line.find('=').map(|at| at + 1) } else { line.find(['"', '\'']) };
    end.and_then(|end| line.get(..end)).map_or_else(|| line.to_owned(), |begin| format!("{begin}..."))
}

impl<'a> FileReader<'a> {
    /// Parses the text as TOML and expands its variables. Reports all errors and returns `None` if there are any.
    fn parse(&mut self) -> Option<DeTable<'a>> {
        let (table, errors) = DeTable::parse_recoverable(self.text);
        if errors.is_empty() {
            let mut table = table.into_inner();
            let faults = self.problems.faults.len();
            Expander { scope: self.scope, file: self.file, text: self.text, problems: self.problems }
                .table(&mut table, &[]);
            let is_valid = self.problems.faults.len() == faults;
            self.problems.has_unknown_table |= !is_valid;
            return is_valid.then_some(table);
        }
        if let Some(line) = mosquitto::detect_mosquitto_syntax(self.text) {
            let file = self.file.display();
            let description = hinted(
                "this looks like a mosquitto.conf, not a TOML file",
                format!("convert it with `primer import {file}`"),
            );
            self.problems.fault(&ValueOrigin::file(self.file, line), "", description);
            return None;
        }
        for error in errors {
            let at = error.span().unwrap_or_default().start;
            let start = self.text.get(..at).and_then(|before| before.rfind('\n')).map_or(0, |newline| newline + 1);
            let column = 1 + self.text.get(start..at).map_or(0, |before| before.chars().count());
            let line = self.text.get(start..).and_then(|rest| rest.lines().next()).unwrap_or_default().trim();
            let message = error.message().trim().replace('\n', ", ");
            self.fault(at..at, "", format!("column {column}: {message}: `{}`", redact_line(line)));
        }
        None
    }

    fn root(&mut self, table: &DeTable<'_>) {
        for (key, value) in table {
            let name = key.get_ref().as_ref();
            match name {
                "include" => self.include(key, value),
                "queues" => self.queues(value),
                "logs" => self.layer.logs.extend(logs::read(self.file, self.text, value, self.problems)),
                "bridges" => self.layer.bridges.extend(bridges::read(self.file, self.text, value, self.problems)),
                "listeners" => self.listeners(key, value),
                "require" => self.definitions(DefinitionKind::Requirement, key, value),
                "users" => self.definitions(DefinitionKind::User, key, value),
                "groups" => self.definitions(DefinitionKind::Group, key, value),
                "acl" => self.definitions(DefinitionKind::Acl, key, value),
                _ if schema::section(name).is_some() => self.section(name, key, value),
                _ => {
                    self.problems.has_unknown_table = true;
                    self.fault(key.span(), name, unknown_names::table(name));
                }
            }
        }
    }

    fn section(&mut self, table: &str, at: &Spanned<std::borrow::Cow<'_, str>>, value: &Spanned<DeValue<'_>>) {
        let Some(values) = value.get_ref().as_table() else {
            return self.fault(at.span(), table, format!("must be a table, such as [{table}]"));
        };
        // `[devices]` and `[rules]` contain both settings and definitions. None of their settings is a table.
        let kind = DefinitionKind::ALL.into_iter().find(|kind| kind.table() == table);
        for (key, value) in values {
            let name = key.get_ref().as_ref();
            match (kind.filter(|_| value.get_ref().is_table()), schema::find(&format!("{table}.{name}"))) {
                (Some(kind), _) => self.definition(kind.key(name), key.span(), value),
                (None, Some(found)) => self.value(&format!("{table}.{name}"), found, key.span(), value),
                (None, None) => self.fault(key.span(), &format!("{table}.{name}"), unknown_names::key(table, name)),
            }
        }
    }

    fn definitions(
        &mut self,
        kind: DefinitionKind,
        at: &Spanned<std::borrow::Cow<'_, str>>,
        value: &Spanned<DeValue<'_>>,
    ) {
        let Some(values) = value.get_ref().as_table() else {
            let table = kind.table();
            return self.fault(at.span(), table, format!("must be a table, such as [{table}.NAME]"));
        };
        for (key, value) in values {
            self.definition(kind.key(key.get_ref()), key.span(), value);
        }
    }

    fn definition(&mut self, key: DefinitionKey, at: Range<usize>, value: &Spanned<DeValue<'_>>) {
        let origin = self.origin(at.start);
        let mut secrets = ["password", "secret"].into_iter().filter_map(|name| value.get_ref().get(name));
        if secrets.any(|secret| !self.has_variable(secret)) {
            let hint = r#"use a hash, or a reference such as "${file:PATH}" or "${VARIABLE}""#;
            self.problems.warn(&origin, key.to_string(), hinted("contains a plaintext secret", hint));
        }
        let folder = self.file.parent().unwrap_or(Path::new(""));
        match toml_to_json(value).and_then(|value| site::check(&key, value, folder, self.scope.machine)) {
            Ok(value) => self.layer.definitions.push((key, FileDefinition { value, origin })),
            Err(error) => self.problems.fault(&origin, key.to_string(), error),
        }
    }

    /// Returns true if the value contained a variable before it was expanded.
    fn has_variable(&self, value: &Spanned<DeValue<'_>>) -> bool {
        self.text.get(value.span()).is_some_and(|source| source.contains("${"))
    }

    fn listeners(&mut self, at: &Spanned<std::borrow::Cow<'_, str>>, value: &Spanned<DeValue<'_>>) {
        let Some(transports) = value.get_ref().as_table() else {
            return self.fault(at.span(), "listeners", "must be a table, such as [listeners.tcp.NAME]");
        };
        for (key, value) in transports {
            let name = key.get_ref().as_ref();
            let Some(transport) = ListenerTransport::named(name) else {
                self.problems.has_unknown_table = true;
                self.fault(key.span(), &format!("listeners.{name}"), unknown_names::transport(name));
                continue;
            };
            let Some(listeners) = value.get_ref().as_table() else {
                self.fault(
                    key.span(),
                    &format!("listeners.{name}"),
                    format!("must be a table, such as [listeners.{name}.NAME]"),
                );
                continue;
            };
            for (key, value) in listeners {
                self.listener(transport, key, value);
            }
        }
    }

    fn listener(
        &mut self,
        transport: ListenerTransport,
        at: &Spanned<std::borrow::Cow<'_, str>>,
        value: &Spanned<DeValue<'_>>,
    ) {
        let kind = transport.name();
        let listener = at.get_ref().as_ref();
        let table = format!("listeners.{kind}.{listener}");
        let Some(values) = value.get_ref().as_table() else {
            let message = if transport.keys().any(|key| key.name == listener) {
                hinted("missing listener name", format!("move the setting under [listeners.{kind}.default]"))
            } else {
                format!("must be a table, such as [{table}]").into()
            };
            return self.fault(at.span(), &table, message);
        };
        if !schema::is_listener_name(listener) {
            let message =
                "listener name must be 1 to 64 lowercase letters, digits, `-` or `_`, and must not contain `__`";
            return self.fault(at.span(), &table, message);
        }
        // An empty table is enough to define a listener.
        let origin = self.origin(at.span().start);
        self.layer.listeners.push((transport, listener.to_owned(), origin));
        for (key, value) in values {
            let name = key.get_ref().as_ref();
            match schema::find(&format!("{table}.{name}")) {
                Some(found) => self.value(&format!("{table}.{name}"), found, key.span(), value),
                None => {
                    let message = unknown_names::listener_key(transport, listener, name);
                    self.fault(key.span(), &format!("{table}.{name}"), message);
                }
            }
        }
    }

    fn value(&mut self, name: &str, key: &'static schema::ConfigKey, at: Range<usize>, value: &Spanned<DeValue<'_>>) {
        let origin = self.origin(at.start);
        let folder = self.file.parent().unwrap_or(Path::new(""));
        // TOML only allows a variable inside a string, even if it stands for a number.
        let is_scalar = matches!(key.form, Form::Boolean | Form::Integer);
        let word = value.get_ref().as_str().filter(|_| is_scalar && self.has_variable(value));
        let read = setting(
            name,
            key,
            word.map_or(RawKeyValue::Toml(value.get_ref()), RawKeyValue::Word),
            folder,
            origin,
            self.problems,
        );
        self.layer.settings.extend(read);
    }

    fn include(&mut self, at: &Spanned<std::borrow::Cow<'_, str>>, value: &Spanned<DeValue<'_>>) {
        match value.get_ref().as_str() {
            _ if !self.is_first => self.fault(at.span(), "include", "nested includes are not supported"),
            None => self.fault(at.span(), "include", "must be a string, such as \"conf.d/*.toml\""),
            Some(pattern) => {
                let folder = self.file.parent().unwrap_or(Path::new(""));
                self.layer.include = Some((folder.join(pattern), self.origin(at.span().start)));
            }
        }
    }

    fn queues(&mut self, value: &Spanned<DeValue<'_>>) {
        self.layer.queues.extend(queues::read(self.file, self.text, value, self.problems));
    }

    fn fault(&mut self, at: Range<usize>, key: &str, message: impl Into<Diagnostic>) {
        let origin = self.origin(at.start);
        self.problems.fault(&origin, key, message);
    }

    fn origin(&self, at: usize) -> ValueOrigin {
        ValueOrigin::file(self.file, line_of(self.text, at))
    }
}
