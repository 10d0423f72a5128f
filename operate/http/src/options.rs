//! HTTP server options.

use std::{collections::BTreeMap, net::SocketAddr};

use primer_broker::options::TlsOptions;
use primer_diagnostic::Diagnostic;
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
    pub has_public_metrics: bool,
    /// Configuration to show, without secrets.
    pub settings: Vec<Setting>,
}

/// Configuration setting.
#[derive(Debug, Clone, Serialize, Deserialize, utoipa::ToSchema)]
pub struct Setting {
    /// Full name of the setting, such as `http.bind`.
    pub key: String,
    /// Value in TOML syntax.
    pub value: Option<String>,
    /// Where the value was set. Null if it is the default.
    pub origin: Option<String>,
}

/// Role of a user or an API key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Can only publish messages.
    Publisher,
    /// Can only pull and acknowledge messages from queues and logs.
    Worker,
    /// Has read-only access, excluding payloads.
    Viewer,
    /// Can also view payloads, publish, disconnect and trace clients, and pause, move and purge queues.
    Operator,
    /// Can also change definitions, rules, bans, API keys and the log level.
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
    /// Fails if there is no such role. The error omits the name, which may be part of a secret in a malformed key file.
    pub fn parse(name: &str) -> Result<Self, Diagnostic> {
        serde_json::from_value(name.into())
            .map_err(|_| Diagnostic::new("role must be viewer, operator, administrator, publisher or worker"))
    }
}
