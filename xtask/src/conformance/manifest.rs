//! The manifest format: normative statements and their tests.
//!
//! ```toml
//! [[statement]]
//! id = "MQTT-3.1.0-1"
//! version = "3.1.1"
//! level = "MUST"
//! concerns = "client"
//! summary = "CONNECT is the first packet of a client."
//! tests = ["tests/tests/connect.rs::first_packet_is_connect"]
//! ```

use serde::Deserialize;

/// One manifest file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    #[serde(default)]
    pub(super) statement: Vec<Statement>,
}

/// A normative statement.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Statement {
    /// The statement's identifier in the standard.
    pub(super) id: String,
    pub(super) version: Version,
    pub(super) level: Level,
    pub(super) concerns: Concerns,
    /// What the statement says, in our own words.
    pub(super) summary: String,
    /// Tests in `file::function` form, with the path relative to the workspace root.
    #[serde(default)]
    pub(super) tests: Vec<String>,
    /// Why there is no test.
    pub(super) open: Option<String>,
    /// The manifest file that contains the statement.
    #[serde(skip)]
    pub(super) file: String,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Version {
    #[serde(rename = "3.1.1")]
    V311,
    #[serde(rename = "5.0")]
    V5,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub(super) enum Level {
    #[serde(rename = "MUST")]
    Must,
    #[serde(rename = "MUST NOT")]
    MustNot,
    #[serde(rename = "SHOULD")]
    Should,
    #[serde(rename = "SHOULD NOT")]
    ShouldNot,
    #[serde(rename = "MAY")]
    May,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Concerns {
    Server,
    Client,
    Both,
}

impl Statement {
    /// Sets the file that contains the statement.
    pub(super) fn of_file(mut self, file: &str) -> Self {
        file.clone_into(&mut self.file);
        self
    }

    /// Returns true if a server that ignores the statement violates the standard.
    pub(super) fn is_server_requirement(&self) -> bool {
        self.concerns != Concerns::Client && matches!(self.level, Level::Must | Level::MustNot)
    }
}

impl Version {
    /// Returns the name used in the manifest.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::V311 => "3.1.1",
            Self::V5 => "5.0",
        }
    }
}
