//! Reads environment variables, which are named `PRIMER_` followed by the key, with `__` for each dot.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    path::{Path, PathBuf},
};

use super::{LayerSetting, Shortcuts, setting, text_of, unknown_names};
use crate::{
    Machine,
    problem::{Problems, ValueOrigin, did_you_mean},
    schema::{self, ConfigKey, RawKeyValue, VARIABLE_PREFIX, env_var_name, named_keys},
};

/// Suffix for variables whose value is the path of a file containing the secret.
const FILE_SUFFIX: &str = "_FILE";

/// Reads all of the broker's variables. Empty variables and [service links](is_service_link) are ignored.
pub(super) fn read(
    variables: &BTreeMap<String, String>,
    machine: &dyn Machine,
    problems: &mut Problems,
) -> (Vec<LayerSetting>, Shortcuts) {
    let mut short = Vec::new();
    let mut long = Vec::new();
    let mut shortcuts = Shortcuts::default();
    for (name, text) in variables.iter().filter(|(name, text)| name.starts_with(VARIABLE_PREFIX) && !text.is_empty()) {
        if is_service_link(name, |name| variables.get(name).cloned()) {
            continue;
        }
        let origin = ValueOrigin::Variable(name.clone());
        if shortcut(name, text, &origin, &mut shortcuts, problems) {
            continue;
        }
        let (found, is_in_file) = match (find(name), name.strip_suffix(FILE_SUFFIX).and_then(find)) {
            (Some(found), _) => (found, false),
            (None, Some(found)) if found.1.is_secret() => (found, true),
            _ => {
                if name.contains("__") {
                    problems.fault(&origin, "", unknown_names::variable(name));
                } else if let Some(suggestion) = suggest_variable(name) {
                    problems.fault(&origin, "", did_you_mean("unknown environment variable", suggestion));
                }
                continue;
            }
        };
        let (key_name, key) = found;
        let secret = if is_in_file { text_of(Path::new(text), &origin, machine, problems) } else { None };
        let text = match (is_in_file, &secret) {
            (true, None) => continue,
            (true, Some(secret)) => match secret.trim_end_matches(['\r', '\n']) {
                "" => {
                    // An empty file may be a secret that hasn't been filled in yet. Ignoring it would leave the broker
                    // unprotected.
                    problems.fault(&origin, &*key_name, format!("file {text} is empty"));
                    continue;
                }
                secret => secret,
            },
            (false, _) => text,
        };
        let layer = if name.contains("__") { &mut long } else { &mut short };
        layer.extend(setting(&key_name, key, RawKeyValue::Word(text), Path::new(""), origin, problems));
    }
    // A variable with a key's full name overrides its short name.
    short.extend(long);
    (short, shortcuts)
}

/// Returns true for a variable that Kubernetes sets to describe a Service, such as `PRIMER_PORT=tcp://10.96.0.10:1883`
/// for a Service named `primer`. `value_of` looks up a variable in the environment.
pub fn is_service_link(name: &str, value_of: impl Fn(&str) -> Option<String>) -> bool {
    // A pod can override `PRIMER_PORT` with a real setting, so for this name the value decides.
    let is_url = |value: String| ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    if name.ends_with("_PORT") && value_of(name).is_some_and(is_url) {
        return true;
    }
    let is_service = |service: &str| value_of(&format!("{service}_SERVICE_HOST")).is_some();
    ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT_"]
        .iter()
        .any(|marker| name.match_indices(marker).any(|(end, _)| name.get(..end).is_some_and(is_service)))
}

/// Returns the key that a variable sets.
fn find(name: &str) -> Option<(String, &'static ConfigKey)> {
    if let Some(found) = named_keys().find(|(_, key)| key.variable == Some(name)) {
        return Some(found);
    }
    let key_name = name.strip_prefix(VARIABLE_PREFIX)?.replace("__", ".").to_lowercase();
    let is_canonical = env_var_name(&key_name) == name;
    schema::find(&key_name).filter(|_| is_canonical).map(|key| (key_name, key))
}

/// Reads a shortcut variable, which doesn't correspond to a schema key. Returns true if `name` is one.
fn shortcut(name: &str, text: &str, origin: &ValueOrigin, shortcuts: &mut Shortcuts, problems: &mut Problems) -> bool {
    match name {
        "PRIMER_CONFIG" => shortcuts.config = Some((PathBuf::from(text), origin.clone())),
        "PRIMER_QUEUES" => shortcuts.queues = Some((PathBuf::from(text), origin.clone())),
        "PRIMER_PORT" => match text.parse() {
            Ok(port) => shortcuts.port = Some((port, origin.clone())),
            Err(_) => problems.fault(origin, "", format!("must be a port number from 0 to 65535, got {text:?}")),
        },
        "PRIMER_BIND" => match text.split(',').map(|text| ip_address(text.trim())).collect() {
            Ok(addresses) => shortcuts.bind = Some((addresses, origin.clone())),
            Err(why) => problems.fault(origin, "", format!("{why}, got {text:?}")),
        },
        _ => return false,
    }
    true
}

/// Parses an IP address without a port.
///
/// # Errors
/// Fails if the string is not an IP address. The message shows the allowed forms.
pub fn ip_address(text: &str) -> Result<IpAddr, String> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    bare.parse().map_err(|_| "must be an IP address without a port (such as 127.0.0.1, ::1 or 0.0.0.0)".to_owned())
}

/// Returns the intended variable if `name` uses `_` instead of `__`, or omits the table. Ignoring such a mistake could
/// leave the broker unprotected.
fn suggest_variable(name: &str) -> Option<String> {
    let bare = |name: &str| name.replace("__", "_");
    let is_secret_file =
        |key: &ConfigKey, variable: &str| key.is_secret() && bare(&format!("{variable}{FILE_SUFFIX}")) == name;
    let named_match = named_keys().find_map(|(key_name, key)| {
        let variable = env_var_name(&key_name);
        // Scripts use names such as PRIMER_URL and PRIMER_TIMEOUT for their own purposes.
        let is_jwt_key = key_name.starts_with("jwt.") && !key.name.contains("jwks");
        let is_common = is_jwt_key || key_name.starts_with("hook.") || key.name == "timeout";
        let is_last_part = |name: &str| {
            !is_common && name.strip_prefix(VARIABLE_PREFIX).is_some_and(|rest| rest.eq_ignore_ascii_case(key.name))
        };
        let is_short_with_noun =
            |short: &&str| matches!(name.strip_prefix(short), Some("_DIR" | "_DIRECTORY" | "_PATH"));
        if let Some(short) = key.variable.filter(is_short_with_noun) {
            return Some(short.to_owned());
        }
        if bare(&variable) == name || is_last_part(name) {
            return Some(variable);
        }
        if key.is_secret() && name.strip_suffix(FILE_SUFFIX).is_some_and(is_last_part) {
            return Some(format!("{variable}{FILE_SUFFIX}"));
        }
        is_secret_file(key, &variable).then(|| format!("{variable}{FILE_SUFFIX}"))
    });
    let listener_match = || {
        let rest = name.strip_prefix("PRIMER_LISTENERS_")?;
        let (transport, rest) = rest.split_once('_')?;
        let transport = schema::ListenerTransport::named(&transport.to_lowercase())?;
        let key = transport.keys().find(|key| rest.to_lowercase().ends_with(&format!("_{}", key.name)))?;
        let listener = rest.get(..rest.len() - key.name.len() - 1)?.to_lowercase();
        Some(env_var_name(&format!("listeners.{}.{listener}.{}", transport.name(), key.name)))
    };
    named_match.or_else(listener_match)
}
