//! TOML definitions of users, permissions, devices, queues, logs, bridges and rules.

use std::{
    collections::BTreeMap,
    fmt::{self, Write},
    path::Path,
};

use primer::frontend::definitions::{DefinitionKey, DefinitionKind, non_default_settings, parse_definition};
use primer_access::{AclSubject, Hash, Permissions};
use primer_diagnostic::{Context, Diagnostic};
use primer_registry::DeviceDefinition;
use serde_json::{Map, Value, json};

pub use crate::layers::variables::{HOSTNAME, NODE_NAME};
use crate::{
    Machine, bridges,
    layers::{self, Layers, variables},
    problem::{Faults, Problem, Problems, ValueOrigin, hinted},
};

/// Fields of user and device definitions that hold a secret or its hash.
const SECRET_FIELDS: [&str; 4] = ["password", "password_hash", "secret", "secret_hash"];

/// A definition read from a file.
#[derive(Clone, PartialEq, Eq)]
pub struct FileDefinition {
    /// Settings, with all variables expanded and all paths absolute. May contain secrets.
    pub value: Value,
    /// The file and line where it is defined.
    pub origin: ValueOrigin,
}

impl FileDefinition {
    /// Returns true if this definition of a user or device sets its password or secret.
    #[must_use]
    pub fn has_secret(&self) -> bool {
        SECRET_FIELDS.iter().any(|field| !self.value[field].is_null())
    }

    fn has_rules(&self) -> bool {
        self.value.as_object().is_some_and(|fields| fields.keys().any(|name| !SECRET_FIELDS.contains(&&**name)))
    }

    /// Returns the settings of a user or device with any secret masked.
    pub(crate) fn redacted(&self) -> Value {
        let mut value = self.value.clone();
        let fields = value.as_object_mut().into_iter().flatten();
        fields.filter(|(name, _)| SECRET_FIELDS.contains(&name.as_str())).for_each(|(_, it)| *it = "***".into());
        value
    }
}

impl fmt::Debug for FileDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileDefinition").field("origin", &self.origin).finish_non_exhaustive()
    }
}

/// The definitions in a file and in the files that it includes.
pub type SiteDefinitions = BTreeMap<DefinitionKey, FileDefinition>;

/// A file for `primer apply` or `primer diff`.
#[derive(Debug)]
pub struct SiteFile {
    /// All definitions in the file and its includes.
    pub definitions: SiteDefinitions,
    /// The key and location of each node setting, which only takes effect in a node's own configuration.
    pub node_settings: Vec<(String, ValueOrigin)>,
    /// Problems that do not make the file invalid.
    pub warnings: Vec<Problem>,
}

/// Reads a site file. `variables` holds the environment and the target node's built-in variables.
///
/// # Errors
/// Returns all errors, each with its location.
pub fn load(file: &Path, variables: &BTreeMap<String, String>, machine: &dyn Machine) -> Result<SiteFile, Faults> {
    let mut problems = Problems::default();
    let mut layers = Layers::default();
    let scope = variables::VariableScope { variables, machine, used: &std::cell::RefCell::default() };
    layers::read_file(file, &ValueOrigin::Default, scope, &mut problems, &mut layers);
    if !problems.faults.is_empty() {
        return Err(Faults(problems.faults));
    }
    let definitions = definitions(&layers, true);
    let settings = layers.settings.into_iter().map(|setting| (setting.name, setting.origin));
    let listeners = layers.listeners.into_iter().map(|(_, _, origin)| ("listeners".to_owned(), origin));
    Ok(SiteFile { definitions, node_settings: settings.chain(listeners).collect(), warnings: problems.warnings })
}

/// Collects the definitions of all layers.
///
/// As with mosquitto's password and ACL files, defining passwords or permissions enables their enforcement, unless
/// `[require]` overrides it.
pub(crate) fn definitions(layers: &Layers, passwords_require_login: bool) -> SiteDefinitions {
    let mut all = SiteDefinitions::from_iter(layers.definitions.iter().cloned());
    let mut add =
        |key, value, origin: &ValueOrigin| drop(all.insert(key, FileDefinition { value, origin: origin.clone() }));
    for rule in &layers.queues {
        add(DefinitionKind::Queue.key(&rule.pattern), non_default_settings(&rule.definition), &rule.origin);
    }
    for (name, rule) in &layers.logs {
        add(DefinitionKind::Log.key(name), non_default_settings(&rule.definition), &rule.origin);
    }
    for (name, rule) in &layers.bridges {
        let mut definition = rule.definition.clone();
        // The stored definition must not depend on a working directory.
        definition
            .files_mut()
            .for_each(|(_, file)| *file = std::path::absolute(&*file).unwrap_or_else(|_| file.clone()));
        add(DefinitionKind::Bridge.key(name), definition.to_keys().into(), &rule.origin);
    }
    let first_password = first_password(&all).filter(|_| passwords_require_login);
    let implied = [("login", first_password), ("acl", first_permission(&all))];
    let implied = implied.map(|(name, cause)| (name, cause.map(|(_, defined)| defined.origin.clone())));
    for (name, origin) in implied.into_iter().filter_map(|(name, origin)| Some((name, origin?))) {
        all.entry(DefinitionKind::Requirement.key(name)).or_insert(FileDefinition { value: true.into(), origin });
    }
    all
}

pub(crate) fn first_password(all: &SiteDefinitions) -> Option<(&DefinitionKey, &FileDefinition)> {
    all.iter().find(|(key, defined)| key.kind == DefinitionKind::User && defined.has_secret())
}

pub(crate) fn first_permission(all: &SiteDefinitions) -> Option<(&DefinitionKey, &FileDefinition)> {
    use DefinitionKind::{Acl, Group, User};
    all.iter().find(|(key, defined)| matches!(key.kind, User | Group | Acl) && defined.has_rules())
}

/// Validates a requirement, a user, a group, an ACL table, a device or a script. Reads a script's file from `folder`.
pub(crate) fn check(
    key: &DefinitionKey,
    value: Value,
    folder: &Path,
    machine: &dyn Machine,
) -> Result<Value, Diagnostic> {
    let name = key.name.as_str();
    match (key.kind, name) {
        (DefinitionKind::Requirement, "login" | "acl") if value.is_boolean() => {}
        (DefinitionKind::Requirement, "login" | "acl") => return Err("must be true or false".into()),
        (DefinitionKind::Requirement, _) => return Err(hinted("unknown setting", "valid settings are login and acl")),
        _ if !value.is_object() => return Err(format!("must be a table, such as [{}.NAME]", key.kind.table()).into()),
        (DefinitionKind::User, _) => check_user(name, &value)?,
        (DefinitionKind::Group, _) => check_permissions(&value, AclSubject::Group, Some(name))?,
        (DefinitionKind::Acl, "everybody") => check_permissions(&value, AclSubject::Everybody, None)?,
        (DefinitionKind::Acl, "anonymous") => check_permissions(&value, AclSubject::Anonymous, None)?,
        (DefinitionKind::Acl, _) => {
            let hint = "use [acl.everybody], [acl.anonymous], [users.NAME] or [groups.NAME]";
            return Err(hinted("unknown table", hint));
        }
        (DefinitionKind::Device, _) => parse_definition::<DeviceDefinition>(&value)?.check(name)?,
        _ => return script(&value, folder, machine),
    }
    Ok(value)
}

fn check_user(name: &str, value: &Value) -> Result<(), Diagnostic> {
    let mut fields = value.as_object().cloned().unwrap_or_default();
    match (fields.remove("password"), fields.remove("password_hash")) {
        (None, None) if fields.is_empty() => return Err("must contain a password or at least one permission".into()),
        (None, None) => {}
        (Some(Value::String(password)), None) if !password.is_empty() => {}
        (None, Some(Value::String(hash))) => drop(Hash::parse(&hash).context("invalid `password_hash`")?),
        _ => return Err("specify either `password` or `password_hash`, as a non-empty string".into()),
    }
    check_permissions(&fields.into(), AclSubject::User, Some(name)).map_err(|error| {
        match error.message.contains("unknown field") {
            true => error.with_hint(r#"a password is set with `password_hash`, or with `password = "${file:PATH}"`"#),
            false => error,
        }
    })
}

fn check_permissions(value: &Value, who: AclSubject, name: Option<&str>) -> Result<(), Diagnostic> {
    parse_definition::<Permissions>(value)?.rules(who, name).map(drop).map_err(|error| error.to_string().into())
}

fn script(value: &Value, folder: &Path, machine: &dyn Machine) -> Result<Value, Diagnostic> {
    let fields: Vec<_> =
        value.as_object().into_iter().flatten().map(|(name, it)| (name.as_str(), it.as_str())).collect();
    match fields[..] {
        [("script", Some(_))] => Ok(value.clone()),
        [("file", Some(path))] => Ok(json!({ "script": layers::read_text(&folder.join(path), machine)? })),
        _ => Err(hinted("must contain either `file` or `script`", r#"for example, `file = "alarms.rhai"`"#)),
    }
}

/// Escapes `${` in a definition, so that reading it back does not expand anything.
#[must_use]
pub fn escape(key: &DefinitionKey, value: &Value) -> Value {
    match value {
        _ if key.kind == DefinitionKind::Rule => value.clone(),
        Value::String(text) => variables::escape(text).into(),
        Value::Array(items) => items.iter().map(|item| escape(key, item)).collect(),
        Value::Object(fields) => fields.iter().map(|(name, it)| (variables::escape(name), escape(key, it))).collect(),
        _ => value.clone(),
    }
}

/// Formats a setting's value as TOML, with units for sizes. Returns `None` for null.
#[must_use]
pub fn format_value(name: &str, value: &Value) -> Option<String> {
    let value = match value.as_u64() {
        Some(u64::MAX) => "unlimited".into(),
        Some(bytes @ 1024..) if name.ends_with("bytes") => primer_core::quantity::size_text(bytes).into(),
        // TOML integers are signed.
        Some(number) if i64::try_from(number).is_err() => number.to_string().into(),
        _ => value.clone(),
    };
    toml::Value::try_from(value).ok().map(|value| value.to_string())
}

/// Formats [escaped](escape) definitions as TOML. They must be sorted by key.
#[must_use]
pub fn to_toml(definitions: &[(DefinitionKey, Value)]) -> String {
    let mut text = String::new();
    for (key, value) in definitions {
        let table = variables::escape(&key.to_string());
        if key.kind == DefinitionKind::Requirement {
            let header = if text.is_empty() { "\n[require]\n" } else { "" };
            let _ = writeln!(text, "{header}{} = {value}", key.name);
            continue;
        }
        let mut fields = value.as_object().cloned().unwrap_or_default();
        let directions = bridges::DIRECTIONS.iter().filter(|_| key.kind == DefinitionKind::Bridge);
        let lists = Vec::from_iter(directions.filter_map(|direction| fields.remove_entry(*direction)));
        let _ = write!(text, "\n[{table}]\n{}", lines(&fields));
        for (direction, list) in &lists {
            for mapping in list.as_array().into_iter().flatten().filter_map(Value::as_object) {
                let _ = write!(text, "\n[[{table}.{direction}]]\n{}", lines(mapping));
            }
        }
    }
    text
}

fn lines(fields: &Map<String, Value>) -> String {
    bridges::pairs(fields).iter().fold(String::new(), |text, (name, value)| text + name + " = " + value + "\n")
}

#[cfg(test)]
#[path = "site_tests.rs"]
mod tests;
