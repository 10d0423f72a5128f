//! HTTP server options and their validation.

use std::{net::SocketAddr, path::PathBuf};

use primer_broker::options::TlsOptions;

use super::{MergedConfig, access_files};
use crate::{
    problem::{Problems, ValueOrigin, hinted},
    values::optional,
};

/// HTTP server options.
#[derive(Debug, Clone)]
pub struct HttpSettings {
    /// Listen address, or `None` if the server is disabled.
    pub bind: Option<SocketAddr>,
    /// True if the address was not set explicitly.
    pub has_default_address: bool,
    /// TLS certificate and key, or `None` for plain HTTP.
    pub tls: Option<TlsOptions>,
    /// Usernames of the viewers, operators and administrators, in that order.
    pub users: [Vec<String>; 3],
    /// Path of the API key file.
    pub keys_file: Option<PathBuf>,
    /// Additional hostnames that the server accepts.
    pub hosts: Vec<String>,
    /// Whether to serve metrics without credentials, if set explicitly.
    pub public_metrics: Option<bool>,
}

pub(super) fn options(loaded: MergedConfig<'_>) -> HttpSettings {
    let http = &loaded.tables.http;
    let files = optional(&http.certfile).zip(optional(&http.keyfile));
    HttpSettings {
        bind: http.bind.iter().flat_map(|address| address.sockets()).next().filter(|_| http.enabled),
        has_default_address: loaded.effective.origin("http.bind") == ValueOrigin::Default,
        tls: files.map(|(certificates, key)| TlsOptions { certificates, key, ..TlsOptions::default() }),
        users: [http.viewers.clone(), http.operators.clone(), http.administrators.clone()],
        keys_file: optional(&http.keys_file),
        hosts: http.hosts.clone(),
        public_metrics: http.public_metrics,
    }
}

pub(super) fn check(loaded: MergedConfig<'_>, problems: &mut Problems) {
    let tables = loaded.tables;
    let http = options(loaded);
    let Some(bind) = http.bind.filter(|_| !problems.has("http")) else { return };
    if tables.http.bind.len() > 1 {
        loaded.fault(
            problems,
            "http.bind",
            hinted("must be a single address", "use \":18083\" to listen on all interfaces"),
        );
    }
    if tables.http.certfile.is_some() != tables.http.keyfile.is_some() {
        let given = if tables.http.certfile.is_some() { "http.certfile" } else { "http.keyfile" };
        loaded.fault(problems, given, "HTTPS requires both `http.certfile` and `http.keyfile`");
    }
    if !bind.ip().is_loopback() && http.tls.is_none() {
        let message = hinted(
            "passwords and API keys will be sent over the network unencrypted",
            "set `http.certfile` and `http.keyfile` to enable HTTPS",
        );
        loaded.warn(problems, "http.bind", message);
    }
    // Users added with `primer user` are stored in the data directory.
    let may_have_users =
        !tables.access.users.is_empty() || access_files(tables).has_users() || tables.storage.directory.is_some();
    let mut roles = ["http.viewers", "http.operators", "http.administrators"].into_iter().zip(&http.users);
    if let Some((key, _)) = roles.find(|(_, users)| !may_have_users && !users.is_empty()) {
        loaded.warn(
            problems,
            key,
            hinted("these users cannot sign in because no passwords are configured", "set `access.password_file`"),
        );
    }
}
