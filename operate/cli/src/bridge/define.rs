//! Arguments for `primer bridge create` and `update`, and their conversion to definition keys.

use std::{
    fs,
    path::{self, Path, PathBuf},
};

use anyhow::bail;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use primer::frontend::definitions::{DefinitionSettings, SettingInfo};
use primer_bridge::BridgeDefinition;
use primer_config::bridges::check_key;
use primer_diagnostic::{Context, Diagnostic};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::control::TargetArgs;

const EXAMPLES: &str = "\
Examples:
  primer bridge create office mqtts://mqtt.example.com --out 'sensors/#=sites/7/sensors/#' --in 'do/#'
  primer bridge update office --remote-username site7 --remote-password-file site7.password --rate 100
  primer bridge update office --rate default --out '{ topic = \"alarms/#\", lane = \"alarms\" }'

Options under \"Broker\" control how this command connects to the local broker. Options for the bridge's own \
connection start with --remote-. Lists and tables use TOML syntax. To reset a setting, pass `default` or ''.";

/// Settings whose arguments are written by hand below.
const SPECIAL: [&str; 2] = ["address", "out"];

/// Login and connection settings. Their flags have a prefix to distinguish them from the command's own options.
pub(crate) const REMOTE_SETTINGS: [&str; 17] = [
    "client_id",
    "username",
    "password",
    "password_file",
    "version",
    "keep_alive",
    "cafile",
    "capath",
    "tls_use_os_certs",
    "certfile",
    "keyfile",
    "alpn",
    "insecure",
    "tls_version",
    "ciphers",
    "proxy",
    "bind",
];

/// Settings of a bridge on the command line.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub(crate) struct DefineBridgeArgs {
    /// Name of the bridge.
    pub(super) name: String,
    /// URL of the remote. Additional URLs are used as fallbacks.
    #[arg(value_name = "URL")]
    urls: Vec<String>,
    /// Same as the URL argument. Can be repeated.
    #[arg(long, value_name = "URL")]
    address: Vec<String>,
    /// Topic filter to send, with an optional remote topic pattern, or a mapping as a TOML table. Can be repeated.
    /// Replaces all `out` mappings; pass '' to remove them.
    #[arg(long, value_name = "FILTER[=TO]")]
    out: Vec<String>,
    /// Topic filter to receive, with an optional local topic pattern. Can be repeated. Replaces all `in` mappings; pass
    /// '' to remove them.
    #[arg(long = "in", value_name = "FILTER[=TO]")]
    inward: Vec<String>,
    /// Read settings from a TOML or JSON file (`-` for stdin), at the top level or under [bridges.NAME]. Other options
    /// override the file.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    settings: RawSettings,
    #[command(flatten)]
    pub(super) target: TargetArgs,
}

/// Names and raw values of the given settings. They are validated later, because a clap error could show a secret.
#[derive(Debug)]
struct RawSettings(Vec<(&'static str, String)>);

impl Args for RawSettings {
    fn augment_args(command: Command) -> Command {
        let option = |SettingInfo { name, help, default }| {
            let option =
                Arg::new(option_name_for(name)).long(option_name_for(name)).help(help).help_heading("Settings");
            match default {
                // Without requiring `=`, a boolean flag would consume a following URL as its value.
                Value::Bool(_) => {
                    option.value_name("BOOL").num_args(0..=1).require_equals(true).default_missing_value("true")
                }
                _ => option.value_name("VALUE").allow_hyphen_values(name == "password"),
            }
        };
        command.args(settings().map(option))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for RawSettings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let given = |SettingInfo { name, .. }| Some((name, matches.get_one::<String>(&option_name_for(name))?.clone()));
        Ok(Self(settings().filter_map(given).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl DefineBridgeArgs {
    /// Returns the given keys; `null` stands for the default.
    pub(super) fn keys(&self) -> anyhow::Result<Map<String, Value>> {
        let mut given = Map::new();
        for (key, text) in &self.settings.0 {
            let value = parse_setting(key, text).with_context(|| format!("--{}", option_name_for(key)))?;
            given.insert((*key).to_owned(), value);
        }
        let addresses = Vec::from_iter(self.urls.iter().chain(&self.address));
        addresses.iter().try_for_each(|text| check_url(text))?;
        given.extend(addresses.first().map(|_| ("address".to_owned(), json!(addresses))));
        for (key, arguments) in [("out", &self.out), ("in", &self.inward)] {
            let lists: Result<Vec<_>, _> = arguments.iter().map(|text| mappings(text)).collect();
            let all = lists.with_context(|| format!("--{key}"))?.concat();
            given.extend(arguments.first().map(|_| (key.to_owned(), all.into())));
        }
        self.resolve_files(&mut given, Path::new(""))?;
        let Some(file) = &self.file else { return Ok(given) };
        let mut keys = read_definition_file(file, &self.name).with_context(|| file.display())?;
        self.resolve_files(&mut keys, file.parent().unwrap_or(Path::new("")))?;
        keys.extend(given);
        Ok(keys)
    }

    /// Makes relative paths absolute. With `--host` the files may be on another machine, so the paths stay.
    fn resolve_files(&self, keys: &mut Map<String, Value>, folder: &Path) -> anyhow::Result<()> {
        let (connection, _) = self.target.connection()?;
        let is_here = connection.host.is_none() || connection.prefers_socket();
        for (key, value) in keys.iter_mut().filter(|_| is_here) {
            let mut definition = BridgeDefinition::deserialize(json!({key: value})).unwrap_or_default();
            if let Some((_, file)) = definition.files_mut().next() {
                *value = path::absolute(folder.join(file))?.to_string_lossy().into();
            }
        }
        Ok(())
    }
}

/// Returns the settings that get their options from the definition.
fn settings() -> impl Iterator<Item = SettingInfo> {
    BridgeDefinition::describe().into_iter().filter(|setting| !SPECIAL.contains(&setting.name))
}

/// Returns the option of a setting, without its dashes.
fn option_name_for(key: &str) -> String {
    let prefix = if REMOTE_SETTINGS.contains(&key) { "remote-" } else { "" };
    format!("{prefix}{}", key.replace('_', "-"))
}

fn check_url(text: &str) -> anyhow::Result<()> {
    match text.split_once('=').filter(|(key, _)| !key.contains("://")) {
        Some((key, _)) => bail!(
            Diagnostic::new(format!("expected a URL, got the setting {key:?}"))
                .with_hint(format!("pass settings as options: `--{} VALUE`", option_name_for(key)))
        ),
        None if text.contains("://") => Ok(()),
        None => bail!("address must be a URL, such as mqtt://HOST"),
    }
}

/// Reads `FILTER[=TO]`, or one or more mappings as TOML.
fn mappings(text: &str) -> Result<Vec<Value>, toml::de::Error> {
    let is_toml = text.starts_with('{') || text.starts_with("[{") || text.starts_with("[ ");
    Ok(match text.split_once('=') {
        _ if text.is_empty() => Vec::new(),
        _ if is_toml => match json!(text.parse::<toml::Value>()?) {
            Value::Array(all) => all,
            mapping => vec![mapping],
        },
        Some((topic, to)) => vec![json!({"topic": topic, "to": to})],
        None => vec![json!({"topic": text})],
    })
}

/// Reads the value of a key: as text if the key takes text, and as TOML otherwise.
fn parse_setting(key: &str, text: &str) -> Result<Value, Diagnostic> {
    let as_text = check_key(key, &text.into());
    // Same as for queues, except that a user or table may actually be named `default`.
    let means_default = text == "default" && key != "username" && key != "table";
    let lifts_limit = text == "unlimited" && matches!(key, "max_messages" | "max_bytes");
    if text.is_empty() || means_default || lifts_limit {
        return Ok(Value::Null);
    }
    match (as_text, text.parse::<toml::Value>()) {
        (Ok(()), _) => Ok(text.into()),
        (Err(_), Ok(value)) => check_key(key, &json!(value)).map(|()| json!(value)),
        (Err(why), Err(_)) => Err(why),
    }
}

fn read_definition_file(file: &Path, name: &str) -> Result<Map<String, Value>, Diagnostic> {
    let text = if file == "-" { std::io::read_to_string(std::io::stdin()) } else { fs::read_to_string(file) };
    let text = text.context("failed to read file")?;
    let mut all: Value = if text.trim_start().starts_with('{') {
        serde_json::from_str(&text).context("invalid JSON")?
    } else {
        toml::from_str(&text).map_err(|error| error.to_string())?
    };
    if let Some(bridges) = all.get_mut("bridges") {
        all = bridges.get_mut(name).ok_or_else(|| format!("table [bridges.{name}] not found"))?.take();
    }
    let Value::Object(keys) = all else { return Err("bridge definition must be a table".into()) };
    for (key, value) in keys.iter().filter(|(_, value)| !value.is_null()) {
        check_key(key, value).context(key)?;
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mappings_parse_from_filter_or_toml() {
        for text in ["a/#=b/#", r#"{to="b/#",topic="a/#"}"#, r#"[{ topic = "a/#", to = "b/#" }]"#] {
            assert_eq!(mappings(text).unwrap(), [json!({"topic": "a/#", "to": "b/#"})], "{text}");
        }
    }

    #[test]
    fn option_value_is_parsed_as_key_type() {
        for (key, text, value) in [
            ("password", "1234", json!("1234")),
            ("tls_version", "1.3", json!("1.3")),
            ("rate", "90", json!(90)),
            ("timestamp", "true", json!(true)),
            ("ttl", "7d", json!("7d")),
            ("rate", "", Value::Null),
            ("rate", "default", Value::Null),
            ("node", "default", Value::Null),
            ("username", "default", json!("default")),
            ("lazy", "{ messages = 5 }", json!({"messages": 5})),
        ] {
            assert_eq!(parse_setting(key, text), Ok(value), "{key}={text}");
        }
        assert!(parse_setting("timestamp", "yes").unwrap_err().message.contains("true or false"));
    }
}
