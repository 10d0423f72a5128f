//! Command-line options for queue and log settings. The options and their help text are derived from the definition's
//! fields.

use std::{collections::BTreeMap, marker::PhantomData};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use primer::frontend::definitions::{DefinitionChanges, DefinitionSettings, SettingInfo};
use serde_json::{Value, json};

use crate::table::plain;

/// Settings that can also be set per consumer group.
const GROUP_SETTINGS: [&str; 4] = ["prefetch", "explicit_ack", "at_most_once", "by_key"];

const SYNTAX: &str = "Durations look like 500ms, 30s, 5m, 2h or 7d, and sizes like 64K, 256M or 1G. Use the value \
                      `default` to reset a setting.";

/// The settings of definition `D` that were specified on the command line.
#[derive(Debug)]
pub(crate) struct SettingOverrides<D> {
    pub(crate) changes: DefinitionChanges,
    definition: PhantomData<D>,
}

impl<D: DefinitionSettings> Args for SettingOverrides<D> {
    fn augment_args(command: Command) -> Command {
        let group = Arg::new("group").long("group").value_name("NAME").help_heading("Settings");
        let group =
            group.help("Apply --prefetch, --explicit-ack, --at-most-once and --by-key to this consumer group only");
        command.args(D::describe().iter().map(option::<D>)).arg(group).after_help(SYNTAX)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<D: DefinitionSettings> FromArgMatches for SettingOverrides<D> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |setting: SettingInfo| {
            let mut values = matches.get_many::<Value>(setting.name)?.cloned();
            let elements = |list: Value| list.as_array().cloned().unwrap_or_default();
            let value = if setting.default.is_array() { values.flat_map(elements).collect() } else { values.next()? };
            Some((setting.name.to_owned(), value))
        };
        let mut changes = BTreeMap::from_iter(D::describe().into_iter().filter_map(given));
        if let Some(group) = matches.get_one::<String>("group") {
            let own = BTreeMap::from_iter(GROUP_SETTINGS.iter().filter_map(|name| changes.remove_entry(*name)));
            if own.is_empty() {
                let kind = clap::error::ErrorKind::MissingRequiredArgument;
                let message = "`--group` requires `--prefetch`, `--explicit-ack`, `--at-most-once` or `--by-key`\n";
                return Err(clap::Error::raw(kind, message));
            }
            changes.insert("groups".to_owned(), json!({ group: own }));
        }
        Ok(Self { changes: DefinitionChanges(changes), definition: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

fn option<D: DefinitionSettings>(setting: &SettingInfo) -> Arg {
    let SettingInfo { name, help, default } = setting.clone();
    let help = match &default {
        Value::Null | Value::Bool(false) | Value::Object(_) => help,
        Value::Array(_) => format!("{help} Can be repeated; use '' to clear the list."),
        value => format!("{help} [default: {}]", shown(name, value)),
    };
    let option = Arg::new(name).long(name.replace('_', "-")).value_name("VALUE").help(help).help_heading("Settings");
    let option = match default {
        Value::Bool(_) => option.value_name("BOOL").num_args(0..=1).default_missing_value("true"),
        Value::Array(_) => option.action(ArgAction::Append),
        Value::Object(_) => option.value_name("JSON"),
        _ => option,
    };
    option.value_parser(move |text: &str| read::<D>(name, &default, text))
}

/// Parses a setting into the value it would have in a file.
fn read<D: DefinitionSettings>(name: &str, default: &Value, text: &str) -> Result<Value, String> {
    let value = match (text, default) {
        ("", Value::Array(_)) => json!([]),
        (_, Value::Array(_)) => json!([text]),
        ("default", _) => return Ok(Value::Null),
        _ => serde_json::from_str(text).unwrap_or_else(|_| text.into()),
    };
    // Setting a group to `null` requests its removal, which only the broker can validate.
    if !value.is_object() {
        D::check_setting(name, &value).map_err(|error| error.message)?;
    }
    Ok(value)
}

/// Returns the name and value of each setting that is set, in command-line syntax.
pub(crate) fn rows<D: DefinitionSettings>(definition: &D) -> Vec<(&'static str, String)> {
    let values = json!(definition);
    let row = |setting: SettingInfo| (setting.name, shown(setting.name, &values[setting.name]));
    D::describe().into_iter().map(row).filter(|(_, value)| !value.is_empty()).collect()
}

fn shown(name: &str, value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => plain(text),
        Value::Number(size) if name.ends_with("bytes") => primer_core::quantity::size_text(size.as_u64().unwrap_or(0)),
        Value::Array(all) => Vec::from_iter(all.iter().map(|item| shown(name, item))).join("  "),
        Value::Object(members) if members.is_empty() => String::new(),
        other => plain(&other.to_string()),
    }
}
