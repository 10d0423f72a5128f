//! Formats the arguments of a change for the audit trail and the log, without secrets.

use serde_json::Value;

/// A field is redacted if its name contains one of these.
const SECRET_WORDS: [&str; 7] = ["password", "pwd", "secret", "token", "sas_key", "invit", "credential"];

/// Fields that hold a secret under another name, or free-form content that may include one.
const OPAQUE_FIELDS: [&str; 9] =
    ["definitions", "join", "headers", "body", "text", "script", "state", "payload", "payloads"];

/// Maximum characters of one value, so that a long value cannot push the others out of the entry.
const VALUE_CHARS_MAX: usize = 128;

/// Formats the fields of a JSON request as ` name=value` pairs, except those for which `skip` returns true.
///
/// Nested fields have dotted names. Secrets are replaced with `***`.
#[must_use]
pub fn format_arguments(request: &Value, skip: impl Fn(&str, &Value) -> bool) -> String {
    let fields = request.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, value)| !value.is_null() && !skip(name, value));
    fields.flat_map(|(name, value)| pairs(name, name, value)).collect()
}

fn pairs(path: &str, name: &str, value: &Value) -> Vec<String> {
    let name = name.to_lowercase();
    let is_secret = OPAQUE_FIELDS.contains(&name.as_str()) || SECRET_WORDS.iter().any(|word| name.contains(word));
    let shown = match value {
        Value::Null | Value::Bool(_) => value.to_string(),
        _ if is_secret => "***".to_owned(),
        Value::Object(fields) => {
            return fields.iter().flat_map(|(name, value)| pairs(&format!("{path}.{name}"), name, value)).collect();
        }
        Value::Array(items) if items.iter().any(|item| item.is_object() || item.is_array()) => {
            return items.iter().enumerate().flat_map(|(i, item)| pairs(&format!("{path}.{i}"), &name, item)).collect();
        }
        Value::Array(items) => {
            format!("[{}]", items.iter().map(|item| scalar(&name, item)).collect::<Vec<_>>().join(","))
        }
        _ => scalar(&name, value),
    };
    let ellipsis = if shown.chars().nth(VALUE_CHARS_MAX).is_some() { "…" } else { "" };
    vec![format!(" {path}={shown:.VALUE_CHARS_MAX$}{ellipsis}")]
}

fn scalar(name: &str, value: &Value) -> String {
    let Some(text) = value.as_str() else { return value.to_string() };
    let is_url = text.contains("://") || ["address", "proxy"].contains(&name);
    let text = if is_url { origin(text) } else { text.to_owned() };
    let needs_quotes = text.is_empty() || text.contains(|c: char| c.is_whitespace() || c.is_control() || c == '"');
    if needs_quotes { format!("{text:?}") } else { text }
}

/// Reduces a URL to its scheme, host and port. The login, the path and the query can all hold secrets.
fn origin(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |start| start + "://".len()));
    let (authority, tail) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    // An `@` in the tail may belong to a login whose password has an unescaped `/`.
    let host = if tail.contains('@') { "***" } else { authority.rsplit('@').next().unwrap_or_default() };
    format!("{scheme}{host}")
}
