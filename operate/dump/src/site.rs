//! The parts of a backup that are needed to rebuild a site, apart from its data: the node's configuration and the
//! site's CA.

use std::{fmt, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::format::Base64;

/// Shared table that holds the site's CA.
pub const AUTHORITY_TABLE: &str = "$cluster-authority";

/// The only key in [`AUTHORITY_TABLE`].
pub const AUTHORITY_KEY: &str = "authority";

/// Configuration of the node that was backed up. All paths are absolute, and refer to the original machine.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Configuration {
    /// Node name.
    pub node: String,
    /// Data directory.
    pub data: PathBuf,
    /// Names of the settings that came from the command line or the environment. Their values are not saved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<String>,
    /// Main configuration file, which is one of `files`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<PathBuf>,
    /// Configuration files, and the files and directories that they refer to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<SavedFile>,
}

impl Configuration {
    /// Drops the files, because any of them can contain passwords or private keys.
    #[must_use]
    pub fn without_secrets(self) -> Self {
        Self { file: None, files: Vec::new(), ..self }
    }
}

/// A file or directory in a backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedFile {
    /// Original path.
    pub path: PathBuf,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    content: Option<Base64<'static>>,
}

impl SavedFile {
    /// Creates a file, or a directory if `content` is `None`.
    #[must_use]
    pub fn new(path: PathBuf, content: Option<Vec<u8>>) -> Self {
        Self { path, content: content.map(|bytes| Base64(bytes.into())) }
    }

    /// Returns the file's content, or `None` for a directory.
    #[must_use]
    pub fn content(&self) -> Option<&[u8]> {
        self.content.as_ref().map(|content| &*content.0)
    }
}

/// Omits the content, which may be a private key.
impl fmt::Debug for SavedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SavedFile").field("path", &self.path).finish_non_exhaustive()
    }
}
