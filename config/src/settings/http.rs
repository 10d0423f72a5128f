//! Options of the HTTP server, and their checks.

use std::{net::SocketAddr, path::PathBuf};

use primer_broker::options::TlsOptions;

use crate::{
    effective::Effective,
    problem::{Origin, Problems},
};

const BIND: &str = "http.bind";
const ROLES: [&str; 3] = ["http.viewers", "http.operators", "http.administrators"];

/// Options of the HTTP server.
#[derive(Debug, Clone)]
pub struct Http {
    /// Address; `None` without a server.
    pub bind: Option<SocketAddr>,
    /// True if no layer sets the address.
    pub has_default_address: bool,
    /// Certificate.
    pub tls: Option<TlsOptions>,
    /// Viewers, operators and administrators.
    pub users: [Vec<String>; 3],
    /// File with API keys.
    pub keys_file: Option<PathBuf>,
    /// Further names of the server.
    pub hosts: Vec<String>,
    /// Setting for metrics without credentials, if any.
    pub open_metrics: Option<bool>,
}

pub(super) fn options(effective: &Effective) -> Http {
    Http {
        bind: effective
            .addresses(BIND)
            .iter()
            .flat_map(|address| address.sockets())
            .next()
            .filter(|_| effective.boolean("http.enabled") == Some(true)),
        has_default_address: effective.origin(BIND) == Origin::Default,
        tls: effective
            .path("http.certfile")
            .zip(effective.path("http.keyfile"))
            .map(|(certificates, key)| TlsOptions { certificates, key, ..TlsOptions::default() }),
        users: ROLES.map(|key| effective.texts(key).to_vec()),
        keys_file: effective.path("http.keys_file"),
        hosts: effective.texts("http.hosts").to_vec(),
        open_metrics: effective.boolean("http.open_metrics"),
    }
}

pub(super) fn check(effective: &Effective, problems: &mut Problems) {
    let http = options(effective);
    let Some(bind) = http.bind.filter(|_| !problems.has("http")) else { return };
    if effective.addresses(BIND).len() > 1 {
        problems.fault(&effective.origin(BIND), BIND, "give one address, or \":18083\" for all addresses");
    }
    if let Some(key) =
        ["http.certfile", "http.keyfile"].into_iter().find(|key| http.tls.is_none() && effective.value(key).is_some())
    {
        problems.fault(&effective.origin(key), key, "HTTPS needs both http.certfile and http.keyfile");
    }
    if !bind.ip().is_loopback() && http.tls.is_none() {
        problems.warn(
            &effective.origin(BIND),
            BIND,
            "passwords and keys cross the network unencrypted; set http.certfile and http.keyfile",
        );
    }
    let has_users = ["access.users", "access.password_file", "access.dynamic_security_file", "storage.directory"]
        .iter()
        .any(|key| effective.origin(key) != Origin::Default);
    if let Some(key) = ROLES.into_iter().find(|key| !has_users && !effective.texts(key).is_empty()) {
        problems.warn(
            &effective.origin(key),
            key,
            "these users cannot sign in without passwords: set access.password_file",
        );
    }
}
