//! API keys, either loaded from an EMQX-format file, or generated and stored as SHA-256 hashes in a shared table.

use std::collections::BTreeMap;

use primer::{Node, frontend::command::CommandError};
use primer_broker::access::SecretRef;
use serde::{Deserialize, Serialize};

use super::tokens::{digest, secret};
use crate::options::Role;

pub(crate) const TABLE: &str = primer_broker::accounts::KEYS_TABLE;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct StoredApiKey {
    pub(crate) role: Role,
    pub(crate) sha256: String,
    /// True if a person has chosen the secret.
    #[serde(skip)]
    pub(crate) is_from_file: bool,
}

impl StoredApiKey {
    /// Returns a reference to the key's entry in the table, or `None` for a key from the file.
    pub(crate) fn secret_ref(&self, name: &str) -> Option<SecretRef> {
        let entry = serde_json::to_vec(self).ok().filter(|_| !self.is_from_file)?;
        Some(SecretRef::new(TABLE, name, &entry))
    }
}

/// API key.
#[derive(Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct KeyRow {
    /// User name for Basic authentication.
    pub name: String,
    /// Role granted to the key.
    pub role: Role,
    /// Whether the key is defined in `http.keys_file`.
    pub is_from_file: bool,
}

/// Keys of a file.
#[derive(Debug, Default)]
pub struct KeyFile(BTreeMap<String, StoredApiKey>);

/// Fault in a file of keys. The text contains no secret.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {why}")]
pub struct KeyFileError {
    line: usize,
    why: String,
}

impl KeyFile {
    /// Reads lines of `KEY:SECRET[:ROLE]`. The default role is administrator. `#` begins a comment line.
    ///
    /// # Errors
    /// A line has another form, or repeats a key.
    pub fn parse(text: &str) -> Result<Self, KeyFileError> {
        let mut keys = BTreeMap::new();
        for (line, text) in
            (1..).zip(text.lines().map(str::trim)).filter(|(_, text)| !text.is_empty() && !text.starts_with('#'))
        {
            let mut parts = text.splitn(3, ':');
            let fault = |why: &str| KeyFileError { line, why: why.to_owned() };
            let (name, secret) = parts
                .next()
                .zip(parts.next())
                .filter(|(name, secret)| !name.is_empty() && !secret.is_empty())
                .ok_or_else(|| fault("expected KEY:SECRET or KEY:SECRET:ROLE"))?;
            let role =
                parts.next().map_or(Ok(Role::Administrator), Role::parse).map_err(|error| fault(&error.message))?;
            if keys.insert(name.to_owned(), StoredApiKey { role, sha256: digest(secret), is_from_file: true }).is_some()
            {
                return Err(fault("duplicate key name"));
            }
        }
        Ok(Self(keys))
    }
}

pub(crate) fn find(node: &Node, file: &KeyFile, name: &str) -> Option<StoredApiKey> {
    file.0
        .get(name)
        .cloned()
        .or_else(|| serde_json::from_slice(&node.backend().find_shared_table(TABLE)?.get(name)?).ok())
}

pub(crate) fn all(node: &Node, file: &KeyFile) -> Vec<KeyRow> {
    let stored = node
        .backend()
        .find_shared_table(TABLE)
        .into_iter()
        .flat_map(|table| table.entries(""))
        .filter_map(|(name, value)| Some((name, serde_json::from_slice::<StoredApiKey>(&value).ok()?)));
    stored
        .chain(file.0.clone())
        .map(|(name, StoredApiKey { role, is_from_file, .. })| KeyRow { name, role, is_from_file })
        .collect()
}

/// Adds a key, and returns its secret.
pub(crate) fn add(node: &Node, file: &KeyFile, name: &str, role: Role) -> Result<String, CommandError> {
    if !(1..=64).contains(&name.len())
        || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        return Err(CommandError::invalid(format!(
            "API key name must be 1 to 64 letters, digits, hyphens or underscores, got {name:?}"
        )));
    }
    if find(node, file, name).is_some() {
        return Err(CommandError::exists(format!("API key {name:?} already exists"))
            .with_hint(format!("choose another name, or delete the key with `primer key rm {name}`")));
    }
    let secret = secret();
    let value = serde_json::to_vec(&StoredApiKey { role, sha256: digest(&secret), is_from_file: false })
        .map_err(|error| error.to_string())?;
    node.shared_table(TABLE).set(name, Some(&value)).map_err(|error| format!("failed to save API key: {error}"))?;
    Ok(secret)
}

pub(crate) fn remove(node: &Node, file: &KeyFile, name: &str) -> Result<(), CommandError> {
    match find(node, file, name) {
        None => Err(CommandError::not_found(format!("API key {name:?} not found"))
            .with_hint("list the keys with `primer key ls`")),
        Some(key) if key.is_from_file => {
            Err(CommandError::invalid(format!("cannot delete API key {name:?}: it is defined in `http.keys_file`"))
                .with_hint("remove the key from that file, then run `primer reload`"))
        }
        Some(_) => node
            .shared_table(TABLE)
            .set(name, None)
            .map(drop)
            .map_err(|error| CommandError::unavailable(format!("failed to delete API key: {error}"))),
    }
}
