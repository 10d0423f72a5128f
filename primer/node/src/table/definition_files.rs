//! Records which definitions come from a node's files, so that every node can reject commands that conflict with them.
//!
//! ```text
//! shared table "$definition-files"
//!   KIND <tab> NAME <tab> OWNER   a `DefinitionFile` as JSON
//! ```

use std::{collections::BTreeMap, sync::Arc};

use primer_diagnostic::{Context, Diagnostic};
use serde::{Deserialize, Serialize};

use super::Tables;
use crate::{
    cluster::OWN_TABLE,
    commands::{CommandError, DefinitionKey, DefinitionKind},
};

const TABLE: &str = "$definition-files";

/// Key in the node's own table with the random ID that marks its rows. Node names are not unique enough: they change,
/// and a node restored from a backup must not remove definitions that were in the original node's files.
const OWNER: &str = "definition_owner";

/// How a node reads a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FileSource {
    /// As part of the configuration, at startup and on reload.
    Configuration,
    /// From the rules directory, whenever the file changes.
    RulesDirectory,
}

/// A file that contains a definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefinitionFile {
    /// Path on the node that reads the file.
    pub path: String,
    /// How that node reads the file.
    pub source: FileSource,
    /// Whether the file also sets the password or secret. If not, commands may change it.
    pub has_secret: bool,
    /// The node's name, or `None` for the local node.
    pub node: Option<String>,
}

impl std::fmt::Display for DefinitionFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.path)?;
        self.node.as_ref().map_or(Ok(()), |node| write!(f, " on node {node:?}"))
    }
}

impl DefinitionFile {
    /// Returns the error for a command that conflicts with this file.
    #[must_use]
    pub fn conflict(&self, key: &DefinitionKey) -> CommandError {
        let hint = match self.source {
            FileSource::Configuration => "edit that file, then run `primer reload` on its node",
            FileSource::RulesDirectory => "edit that file; it is reloaded automatically",
        };
        CommandError::invalid(format!("cannot change {key} because it is defined in {self}")).with_hint(hint)
    }
}

/// The files of all cluster members that contain definitions.
#[derive(Debug, Clone, Copy)]
pub struct DefinitionFiles<'n>(pub(crate) &'n Arc<Tables>);

impl DefinitionFiles<'_> {
    /// Returns the files that contain a definition, local ones first. Ignores nodes that have left the cluster.
    #[must_use]
    pub fn containing(self, key: &DefinitionKey) -> Vec<DefinitionFile> {
        let Some(table) = self.0.find(TABLE) else { return Vec::new() };
        let prefix = row_key(key, "");
        let owner = self.owner();
        let file = |(row, json): (String, Vec<u8>)| {
            let file: DefinitionFile = serde_json::from_slice(&json).ok()?;
            if row.strip_prefix(&prefix) == owner.as_deref() {
                return Some(DefinitionFile { node: None, ..file });
            }
            let cluster = self.0.services.cluster().filter(|cluster| !cluster.has_ended())?;
            let is_member =
                |name| cluster.peers().iter().any(|peer| peer.id != cluster.node() && peer.member.name == name);
            file.node.as_deref().is_some_and(is_member).then_some(file)
        };
        let mut files: Vec<_> = table.entries(&prefix).into_iter().filter_map(file).collect();
        files.sort_by_key(|file| file.node.is_some());
        files
    }

    /// Checks that a command may change or delete a definition.
    ///
    /// # Errors
    /// Returns an error that names the file, if one contains the definition.
    pub fn check_unmanaged(self, key: &DefinitionKey) -> Result<(), CommandError> {
        self.containing(key).first().map_or(Ok(()), |file| Err(file.conflict(key)))
    }

    /// Checks that a command may change the password or secret of a definition.
    ///
    /// # Errors
    /// Returns an error that names the file, if one sets the secret.
    pub fn check_secret_unmanaged(self, key: &DefinitionKey) -> Result<(), CommandError> {
        self.containing(key).iter().find(|file| file.has_secret).map_or(Ok(()), |file| Err(file.conflict(key)))
    }

    /// Returns the definitions that were last [recorded](Self::record) for this node and source.
    #[must_use]
    pub fn recorded(self, source: FileSource) -> Vec<DefinitionKey> {
        let owner = self.owner();
        let own = self.rows().into_iter().filter(|row| Some(&row.owner) == owner.as_ref());
        own.filter(|row| row.file.source == source).map(|row| row.key).collect()
    }

    /// Replaces the records of this node's files for one source and some kinds. Writes only what has changed.
    ///
    /// # Errors
    /// Returns an error if the table is full.
    pub fn record(
        self,
        node: &str,
        source: FileSource,
        kinds: &[DefinitionKind],
        files: &BTreeMap<DefinitionKey, DefinitionFile>,
    ) -> Result<(), Diagnostic> {
        const FAILED: &str = "failed to record which definitions come from files";
        if files.is_empty() && self.0.find_shared(TABLE).is_none() {
            return Ok(());
        }
        let owner = self.owner().unwrap_or_else(|| format!("{:016x}", crate::system::random()));
        if self.owner().is_none() {
            self.0.open(OWN_TABLE).set(OWNER, Some(owner.as_bytes())).context(FAILED)?;
        }
        let table = self.0.open_shared(TABLE);
        for row in self.rows().iter().filter(|row| row.file.source == source && kinds.contains(&row.key.kind)) {
            // Rows with this node's name but another owner were left by the node that this one replaces.
            let is_stale =
                if row.owner == owner { !files.contains_key(&row.key) } else { row.file.node.as_deref() == Some(node) };
            if is_stale && row.owner != owner && !files.contains_key(&row.key) {
                tracing::warn!(
                    definition = %row.key,
                    path = row.file.path,
                    hint = "if you no longer need it, delete it with its `rm` command",
                    "restored definition is not in this node's files; keeping it"
                );
            }
            if is_stale {
                table.set(&row_key(&row.key, &row.owner), None).context(FAILED)?;
            }
        }
        for (key, file) in files {
            let file = DefinitionFile { node: Some(node.to_owned()), ..file.clone() };
            let json = serde_json::to_vec(&file).context(FAILED)?;
            let key = row_key(key, &owner);
            if table.get(&key).as_ref() != Some(&json) {
                table.set(&key, Some(&json)).context(FAILED)?;
            }
        }
        Ok(())
    }

    fn owner(self) -> Option<String> {
        String::from_utf8(self.0.value(OWN_TABLE, OWNER)?.into()).ok()
    }

    fn rows(self) -> Vec<DefinitionFileRow> {
        let parse = |(key, json): (String, Vec<u8>)| {
            let (table, rest) = key.split_once('\t')?;
            let (name, owner) = rest.rsplit_once('\t')?;
            let kind = DefinitionKind::ALL.into_iter().find(|kind| kind.table() == table)?;
            Some(DefinitionFileRow {
                key: kind.key(name),
                owner: owner.to_owned(),
                file: serde_json::from_slice(&json).ok()?,
            })
        };
        self.0.find(TABLE).iter().flat_map(|table| table.entries("")).filter_map(parse).collect()
    }
}

struct DefinitionFileRow {
    key: DefinitionKey,
    owner: String,
    file: DefinitionFile,
}

fn row_key(key: &DefinitionKey, owner: &str) -> String {
    format!("{}\t{}\t{owner}", key.kind.table(), key.name)
}
