//! Arguments of `primer bridge create` and `update`, and the conversion into the keys of a definition.

use std::{
    fs,
    path::{self, Path, PathBuf},
};

use anyhow::{Context, anyhow, bail};
use clap::Args;
use primer_bridge::BridgeDefinition;
use primer_config::bridges::check_key;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::control::Target;

const EXAMPLES: &str = "\
Examples:
  primer bridge create office mqtts://mqtt.example.com --out 'sensors/#=sites/7/sensors/#' --in 'do/#'
  primer bridge update office username=site7 password_file=site7.password rate=100
  primer bridge update office rate= 'out=[{ topic = \"alarms/#\", lane = \"alarms\" }]'

The options under \"Broker\" are for the connection of this command. The login and the certificates for the remote are \
keys: username=, password=, cafile=, certfile=, keyfile=. docs/reference/bridges.md has all keys.";

/// Settings of a bridge on the command line.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub(crate) struct Define {
    /// Name of the bridge.
    pub(super) name: String,
    /// URL of the remote, or KEY=VALUE for any key of [bridges.NAME]. `KEY=` returns a key to its default.
    #[arg(value_name = "URL|KEY=VALUE")]
    settings: Vec<String>,
    /// URL of the remote; may be repeated for addresses that stand in.
    #[arg(long, value_name = "URL")]
    address: Vec<String>,
    /// Topics to send, and their pattern at the remote; may be repeated. Replaces all `out` mappings; '' leaves none.
    #[arg(long, value_name = "FILTER[=TO]")]
    out: Vec<String>,
    /// Topics to receive, and their pattern here; may be repeated. Replaces all `in` mappings; '' leaves none.
    #[arg(long = "in", value_name = "FILTER[=TO]")]
    inward: Vec<String>,
    /// TOML or JSON file with keys, at the top or in [bridges.NAME]; `-` is standard input. Other settings win.
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    pub(super) target: Target,
}

impl Define {
    /// Returns the given keys; `null` stands for the default.
    pub(super) fn keys(&self) -> anyhow::Result<Map<String, Value>> {
        let mut given = Map::new();
        let mut addresses = Vec::new();
        for setting in &self.settings {
            match setting.split_once('=').filter(|(key, _)| !key.contains("://")) {
                Some((key, text)) => {
                    given.insert(key.to_owned(), value_of(key, text).map_err(|why| anyhow!("{key}: {why}"))?);
                }
                None if setting.contains("://") => addresses.push(setting),
                None => bail!("{setting:?} is neither KEY=VALUE nor a URL such as mqtt://HOST"),
            }
        }
        addresses.extend(&self.address);
        given.extend(addresses.first().map(|_| ("address".to_owned(), json!(addresses))));
        for (key, texts) in [("out", &self.out), ("in", &self.inward)] {
            let mappings = texts.iter().filter(|text| !text.is_empty()).map(|text| mapping(text));
            given.extend(texts.first().map(|_| (key.to_owned(), mappings.collect())));
        }
        self.resolve_files(&mut given, Path::new(""))?;
        let Some(file) = &self.file else { return Ok(given) };
        let mut keys = keys_of_file(file, &self.name).with_context(|| file.display().to_string())?;
        self.resolve_files(&mut keys, file.parent().unwrap_or(Path::new("")))?;
        keys.extend(given);
        Ok(keys)
    }

    /// Makes relative paths absolute. With `--host` the files may be on another machine, so the paths stay.
    fn resolve_files(&self, keys: &mut Map<String, Value>, folder: &Path) -> anyhow::Result<()> {
        let (connection, _) = self.target.connection()?;
        let is_here = connection.host.is_none() || connection.prefers_socket();
        for (key, value) in keys.iter_mut().filter(|_| is_here) {
            let mut one = BridgeDefinition::deserialize(json!({key: value})).unwrap_or_default();
            if let Some((_, file)) = one.files_mut().next() {
                *value = path::absolute(folder.join(file))?.to_string_lossy().into();
            }
        }
        Ok(())
    }
}

fn mapping(text: &str) -> Value {
    text.split_once('=').map_or_else(|| json!({"topic": text}), |(topic, to)| json!({"topic": topic, "to": to}))
}

/// Reads the value of a key: as text if the key takes text, and as TOML otherwise.
fn value_of(key: &str, text: &str) -> Result<Value, String> {
    let as_toml = text.parse::<toml::Value>().ok().and_then(|value| serde_json::to_value(value).ok());
    let is_list = key == "address" && text.starts_with('[');
    let as_text = check_key(key, &text.into());
    match (as_text, as_toml) {
        (Err(why), _) if text.is_empty() && json!(BridgeDefinition::default()).get(key).is_none() => Err(why),
        _ if text.is_empty() => Ok(Value::Null),
        (Ok(()), _) if !is_list => Ok(text.into()),
        (_, Some(value)) => check_key(key, &value).map(|()| value),
        (Err(why), None) => Err(why),
        (Ok(()), None) => Err("a list has its URLs in quotes; or repeat --address".to_owned()),
    }
}

fn keys_of_file(file: &Path, name: &str) -> anyhow::Result<Map<String, Value>> {
    let text = if file == "-" { std::io::read_to_string(std::io::stdin()) } else { fs::read_to_string(file) }?;
    let mut all: Value =
        if text.trim_start().starts_with('{') { serde_json::from_str(&text)? } else { toml::from_str(&text)? };
    if let Some(bridges) = all.get_mut("bridges") {
        all = bridges.get_mut(name).with_context(|| format!("there is no table [bridges.{name}]"))?.take();
    }
    let Value::Object(keys) = all else { bail!("the keys of a bridge are a table") };
    for (key, value) in keys.iter().filter(|(_, value)| !value.is_null()) {
        check_key(key, value).map_err(|why| anyhow!("{key}: {why}"))?;
    }
    Ok(keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_gets_the_type_of_its_key() {
        for (key, text, value) in [
            ("password", "1234", json!("1234")),
            ("tls_version", "1.3", json!("1.3")),
            ("rate", "90", json!(90)),
            ("stamp", "true", json!(true)),
            ("ttl", "7d", json!("7d")),
            ("rate", "", Value::Null),
            ("address", r#"["mqtt://a", "mqtt://b"]"#, json!(["mqtt://a", "mqtt://b"])),
            ("lazy", "{ messages = 5 }", json!({"messages": 5})),
        ] {
            assert_eq!(value_of(key, text), Ok(value), "{key}={text}");
        }
        for (key, text, why) in [("rtae", "", "`rate`"), ("rtae", "1", "`rate`"), ("stamp", "yes", "true or false")] {
            assert!(value_of(key, text).unwrap_err().contains(why), "{key}={text}");
        }
    }
}
