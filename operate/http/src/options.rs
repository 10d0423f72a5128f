//! Options of the HTTP server.

use std::{collections::BTreeMap, net::SocketAddr};

use primer_broker::options::TlsOptions;
use serde::{Deserialize, Serialize};

use crate::auth::keys::KeyFile;

/// Options that are fixed at the start.
#[derive(Debug, Clone)]
pub struct Options {
    /// Address to listen on.
    pub bind: SocketAddr,
    /// Certificate; `None` for plain HTTP.
    pub tls: Option<TlsOptions>,
}

/// Options that a running server can change.
#[derive(Debug, Default)]
pub struct Policy {
    /// Roles of the broker's users. Other users can sign in only if they may give commands.
    pub users: BTreeMap<String, Role>,
    /// API keys from a file.
    pub keys: KeyFile,
    /// Accepted names in `Host`, beside addresses, `localhost` and the name of the machine.
    pub hosts: Vec<String>,
    /// True if metrics need no credentials.
    pub has_open_metrics: bool,
    /// Configuration to show, without secrets.
    pub settings: Vec<Setting>,
}

/// Key of the configuration.
#[derive(Debug, Clone, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Setting {
    /// Full name.
    pub key: String,
    /// Value as TOML.
    pub value: Option<String>,
    /// Place of the value; missing for a default.
    pub origin: Option<String>,
}

/// Rights of a user or a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Publishes, and nothing else.
    Publisher,
    /// Pulls messages from queues and logs and answers them, and nothing else.
    Worker,
    /// Reads, without payloads.
    Viewer,
    /// Also sees payloads, publishes, disconnects, traces, and pauses, moves and purges queues.
    Operator,
    /// Also changes definitions, rules, bans, keys and the log level.
    Administrator,
}

impl Role {
    pub(crate) fn includes(self, other: Self) -> bool {
        self == other || self == Self::Administrator || self == Self::Operator && other != Self::Administrator
    }

    /// Returns the name in files and commands.
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the role with a name.
    ///
    /// # Errors
    /// Fails with a sentence that lists the roles.
    pub fn parse(name: &str) -> Result<Self, String> {
        serde_json::from_value(name.into())
            .map_err(|_| "the role is to be viewer, operator, administrator, publisher or worker".to_owned())
    }
}
