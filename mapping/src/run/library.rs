//! A node's scripts and their versions. They survive restarts if the node has a data directory.
//!
//! ```text
//! table "rules"
//!   v/NAME/NNNNNNNN   u64 time (ms since 1970), u8 origin (0 file, 1 applied), then the text
//!   a/NAME            JSON: number of the active version, hash of the file when last read, and last error
//! ```

use std::collections::BTreeMap;

use primer::{Table, error::TableError};
use serde::{Deserialize, Serialize};

use crate::{
    commands::{self, ScriptVersion},
    functions::fnv,
};

/// Maximum number of versions kept per script. Fewer are kept if the table is full.
pub(crate) const VERSIONS_MAX: usize = 10;

/// Stored errors are truncated to this many bytes.
const ERROR_BYTES_MAX: usize = 4_096;

/// Where a version came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum VersionSource {
    File,
    Applied,
}

/// One version of a script.
#[derive(Debug, Clone)]
pub(crate) struct StoredVersion {
    pub(crate) number: u32,
    pub(crate) text: String,
    pub(crate) unix_ms: u64,
    pub(crate) from: VersionSource,
}

/// A script's stored metadata, apart from its versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ScriptStatus {
    active: Option<u32>,
    file: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Debug, Default)]
struct LibraryScript {
    versions: Vec<StoredVersion>,
    status: ScriptStatus,
}

/// A node's scripts, stored in a table.
#[derive(Debug)]
pub(crate) struct ScriptLibrary {
    table: Table,
    scripts: BTreeMap<String, LibraryScript>,
}

impl ScriptLibrary {
    /// Loads the scripts from the table.
    pub(crate) fn open(table: Table) -> Self {
        let mut scripts: BTreeMap<String, LibraryScript> = BTreeMap::new();
        for (key, value) in table.entries("v/") {
            if let Some((name, version)) = read_version(&key, &value) {
                scripts.entry(name).or_default().versions.push(version);
            }
        }
        for (name, script) in &mut scripts {
            let status = table.get(&status_key(name)).and_then(|value| serde_json::from_slice(&value).ok());
            script.status = status.unwrap_or_default();
        }
        Self { table, scripts }
    }

    /// Returns the source of each active script, by name.
    pub(crate) fn active(&self) -> BTreeMap<String, String> {
        let active = self.scripts.iter().filter_map(|(name, script)| {
            let version = script.version(script.status.active?)?;
            Some((name.clone(), version.text.clone()))
        });
        active.collect()
    }

    /// Returns the source of a script's active version.
    pub(crate) fn active_text(&self, name: &str) -> Option<&str> {
        let script = self.scripts.get(name)?;
        script.version(script.status.active?).map(|version| version.text.as_str())
    }

    /// Returns true if a file's contents have changed since it was last read.
    pub(crate) fn is_new(&self, name: &str, text: &str) -> bool {
        self.scripts.get(name).is_none_or(|script| script.status.file != Some(fnv(text.as_bytes())))
    }

    /// Returns the error from the last attempt to load a script. If there is one, either an older version is active or
    /// none is.
    pub(crate) fn error(&self, name: &str) -> Option<&str> {
        self.scripts.get(name)?.status.error.as_deref()
    }

    /// Returns the names of scripts read from files.
    pub(crate) fn files(&self) -> Vec<String> {
        let from_files = self.scripts.iter().filter(|(_, script)| script.status.file.is_some());
        from_files.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the source of a specific version.
    pub(crate) fn text(&self, name: &str, number: u32) -> Option<String> {
        self.scripts.get(name)?.version(number).map(|version| version.text.clone())
    }

    /// Returns the active version number and the one before it.
    pub(crate) fn status(&self, name: &str) -> Option<(Option<u32>, Option<u32>)> {
        let script = self.scripts.get(name)?;
        let active = script.status.active;
        let before = script.versions.iter().rev().map(|version| version.number);
        let before = before.filter(|number| active.is_none_or(|active| *number < active)).max();
        Some((active, before))
    }

    /// Activates `text`, adding it as a new version unless it equals the latest one. Returns the version number, and an
    /// error if the change will be lost on restart.
    pub(crate) fn add(
        &mut self,
        name: &str,
        text: &str,
        from: VersionSource,
        unix_ms: u64,
    ) -> (u32, Result<(), TableError>) {
        let script = self.scripts.entry(name.to_owned()).or_default();
        let last = script.versions.last();
        let known = last.filter(|last| last.text == text).map(|last| last.number);
        let number = known.unwrap_or_else(|| last.map_or(1, |last| last.number + 1));
        script.status.active = Some(number);
        script.status.error = None;
        if from == VersionSource::File {
            script.status.file = Some(fnv(text.as_bytes()));
        }
        if known.is_none() {
            script.versions.push(StoredVersion { number, text: text.to_owned(), unix_ms, from });
        }
        (number, self.store_version(name, number, known.is_some()))
    }

    fn store_version(&mut self, name: &str, number: u32, is_known: bool) -> Result<(), TableError> {
        while let Some(script) = self.scripts.get_mut(name).filter(|script| script.versions.len() > VERSIONS_MAX) {
            let gone = script.versions.remove(0);
            self.table.set(&version_key(name, gone.number), None)?;
        }
        let version = self.scripts.get(name).and_then(|script| script.version(number)).filter(|_| !is_known);
        if let Some(value) = version.map(write_version) {
            self.set(&version_key(name, number), &value)?;
        }
        self.keep(name)
    }

    /// Activates an existing version, or deactivates the script if `number` is `None`.
    pub(crate) fn activate(&mut self, name: &str, number: Option<u32>) -> Result<(), TableError> {
        if let Some(script) = self.scripts.get_mut(name) {
            script.status.active = number;
            script.status.error = None;
        }
        self.keep(name)
    }

    /// Records a source that failed to load. A file is not retried until it changes or a reload is requested.
    pub(crate) fn fail(&mut self, name: &str, text: &str, from: VersionSource, error: &str) -> Result<(), TableError> {
        let status = &mut self.scripts.entry(name.to_owned()).or_default().status;
        if from == VersionSource::File {
            status.file = Some(fnv(text.as_bytes()));
        }
        status.error = Some(error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned());
        self.keep(name)
    }

    /// Records that a script's file was deleted. Does not deactivate the script.
    pub(crate) fn forget_file(&mut self, name: &str) -> Result<(), TableError> {
        if let Some(script) = self.scripts.get_mut(name) {
            script.status = ScriptStatus { active: script.status.active, ..ScriptStatus::default() };
        }
        self.keep(name)
    }

    /// Stores a version. The oldest inactive versions are removed if the table is full.
    fn set(&mut self, key: &str, value: &[u8]) -> Result<(), TableError> {
        loop {
            match self.table.set(key, Some(value)) {
                Ok(_) => return Ok(()), // the confirmation is awaited elsewhere
                Err(full @ TableError::Full { .. }) => {
                    let old = self.scripts.iter().flat_map(|(name, script)| {
                        let idle = move |version: &&StoredVersion| Some(version.number) != script.status.active;
                        script.versions.iter().filter(idle).map(move |version| (version.unix_ms, name, version.number))
                    });
                    let Some((_, name, number)) = old.min() else { return Err(full) };
                    let name = name.clone();
                    self.table.set(&version_key(&name, number), None)?;
                    if let Some(script) = self.scripts.get_mut(&name) {
                        script.versions.retain(|version| version.number != number);
                    }
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn keep(&self, name: &str) -> Result<(), TableError> {
        let Some(script) = self.scripts.get(name) else { return Ok(()) };
        let value = serde_json::to_vec(&script.status).unwrap_or_default();
        self.table.set(&status_key(name), Some(&value)).map(drop)
    }

    /// Returns all scripts with their versions.
    pub(crate) fn view(&self, file_of: impl Fn(&str) -> Option<String>) -> Vec<commands::Script> {
        let version = |version: &StoredVersion| ScriptVersion {
            version: version.number,
            from: if version.from == VersionSource::File { "file" } else { "applied" }.to_owned(),
            time: version.unix_ms,
            bytes: version.text.len(),
        };
        let all = self.scripts.iter().map(|(name, script)| commands::Script {
            name: name.clone(),
            active: script.status.active,
            versions: script.versions.iter().map(version).collect(),
            error: script.status.error.clone(),
            file: file_of(name),
        });
        all.collect()
    }
}

impl LibraryScript {
    fn version(&self, number: u32) -> Option<&StoredVersion> {
        self.versions.iter().find(|version| version.number == number)
    }
}

fn version_key(name: &str, number: u32) -> String {
    format!("v/{name}/{number:08}")
}

fn status_key(name: &str) -> String {
    format!("a/{name}")
}

fn write_version(version: &StoredVersion) -> Vec<u8> {
    let mut value = version.unix_ms.to_le_bytes().to_vec();
    value.push(u8::from(version.from == VersionSource::Applied));
    value.extend_from_slice(version.text.as_bytes());
    value
}

fn read_version(key: &str, value: &[u8]) -> Option<(String, StoredVersion)> {
    let (name, number) = key.strip_prefix("v/")?.rsplit_once('/')?;
    let (unix_ms, rest) = value.split_first_chunk::<8>()?;
    let (from, text) = rest.split_first()?;
    let version = StoredVersion {
        number: number.parse().ok()?,
        text: String::from_utf8(text.to_vec()).ok()?,
        unix_ms: u64::from_le_bytes(*unix_ms),
        from: if *from == 1 { VersionSource::Applied } else { VersionSource::File },
    };
    Some((name.to_owned(), version))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: a script that could not be stored stayed active until any script next changed, and then
    /// silently disappeared.
    #[tokio::test]
    async fn script_stays_active_when_table_is_full() {
        let node = primer::Node::builder().start().await.expect("a node");
        let table = node.table("rules");
        let filling = vec![0; primer::limits::TABLE_VALUE_BYTES_MAX];
        let fits = |number: &usize| table.set(&format!("other/{number}"), Some(&filling)).is_ok();
        assert!((0..).take_while(fits).count() > 10);
        let mut library = ScriptLibrary::open(table);
        let text = "x".repeat(250 << 10);
        let kept = (0..10).map(|number| library.add(&number.to_string(), &text, VersionSource::Applied, number).1);
        let kept: Vec<Result<(), TableError>> = kept.collect();
        assert!(kept.iter().any(|kept| matches!(kept, Err(TableError::Full { .. }))), "{kept:?}");
        assert_eq!(library.active().len(), 10, "all scripts must be active, even if not persisted");
        node.shutdown(std::time::Duration::ZERO).await;
    }
}
