//! Builds the broker's options for listeners. The broker has a separate listener for each address.

use std::{collections::BTreeMap, path::PathBuf};

use primer_broker::{
    access::AccessFiles,
    options::{Bind, CertificateName, ListenerOptions, TlsOptions, WebSocketOptions},
};

use super::to_usize;
use crate::{
    effective::{Effective, table_of},
    schema::Transport,
    value::{Address, Value},
};

/// Returns the options of all enabled listeners.
pub(super) fn options(effective: &Effective) -> Vec<ListenerOptions> {
    let enabled = effective.listeners().filter(|(transport, name)| is_enabled(effective, *transport, name));
    enabled.flat_map(|(transport, name)| of(effective, transport, name)).collect()
}

pub(super) fn is_enabled(effective: &Effective, transport: Transport, name: &str) -> bool {
    effective.boolean(&format!("{}.enabled", table_of(transport, name))).unwrap_or_default()
}

/// Returns the files of the enabled listeners that have their own access settings, by the broker's names for them.
pub(super) fn realms(effective: &Effective) -> BTreeMap<String, AccessFiles> {
    let enabled = effective.listeners().filter(|(transport, name)| is_enabled(effective, *transport, name));
    let named = |(transport, name)| Some((name_of(transport, name), own_files(effective, &table_of(transport, name))?));
    enabled.filter_map(named).collect()
}

/// Returns the files that a table names: `access`, or that of a listener.
pub(super) fn files(effective: &Effective, table: &str) -> AccessFiles {
    let path = |name: &str| effective.path(&format!("{table}.{name}"));
    AccessFiles {
        password_file: path("password_file"),
        acl_file: path("acl_file"),
        dynamic_security_file: path("dynamic_security_file"),
    }
}

/// Returns the files of a listener; `None` if the settings of the whole broker apply to it.
pub(super) fn own_files(effective: &Effective, table: &str) -> Option<AccessFiles> {
    let files = files(effective, table);
    let is_own = files != AccessFiles::default() || effective.boolean(&format!("{table}.own_access")) == Some(true);
    is_own.then_some(files)
}

fn name_of(transport: Transport, name: &str) -> String {
    format!("{}:{name}", transport.name())
}

fn of(effective: &Effective, transport: Transport, name: &str) -> Vec<ListenerOptions> {
    let table = table_of(transport, name);
    let key = |name: &str| format!("{table}.{name}");
    let is = |name: &str| effective.boolean(&key(name)).unwrap_or_default();
    let tls = transport.is_encrypted().then(|| TlsOptions {
        certificates: effective.path(&key("certfile")).unwrap_or_default(),
        key: effective.path(&key("keyfile")).unwrap_or_default(),
        others: others(effective, &key("certificates")),
        client_authorities: effective.path(&key("cafile")),
        revoked: effective.path(&key("crlfile")),
        requires_certificate: is("require_certificate"),
        only_tls13: effective.text(&key("tls_version")) == Some("1.3"),
    });
    let websocket = effective.text(&key("path")).map(|path| WebSocketOptions {
        path: path.to_owned(),
        origins: match effective.value(&key("origins")) {
            Some(Value::Texts(origins)) => origins.clone(),
            _ => Vec::new(),
        },
    });
    let proxies = match effective.value(&key("proxies")) {
        Some(Value::Networks(networks)) => networks.clone(),
        _ => Vec::new(),
    };
    let certificate_name = match (is("use_identity_as_username"), is("use_subject_as_username")) {
        (true, _) => CertificateName::Common,
        (_, true) => CertificateName::Subject,
        _ => CertificateName::Unused,
    };
    let one = |bind: Bind| ListenerOptions {
        tls: tls.clone(),
        websocket: websocket.clone(),
        proxies: proxies.clone(),
        certificate_name,
        names_clients_by_user: is("use_username_as_clientid"),
        allow_anonymous: effective.boolean(&key("allow_anonymous")),
        trusts_operators: is("operators"),
        connections_max: effective.number(&key("max_connections")).map_or(usize::MAX, to_usize),
        ..ListenerOptions::on(name_of(transport, name), bind)
    };
    binds(effective, transport, &key("bind"), &key("mode")).into_iter().map(one).collect()
}

fn binds(effective: &Effective, transport: Transport, bind: &str, mode: &str) -> Vec<Bind> {
    if transport == Transport::Unix {
        let mode = if let Some(Value::Mode(mode)) = effective.value(mode) { *mode } else { 0 };
        return effective.path(bind).map(|path| Bind::Unix { path, mode }).into_iter().collect();
    }
    let of = |address: &Address| match address {
        // A machine without IPv6 has only one of the two loopback addresses.
        Address::Local(_) => match address.sockets().as_slice() {
            [v4, v6] => vec![Bind::Tcp(*v4), Bind::IfPresent(*v6)],
            sockets => sockets.iter().copied().map(Bind::Tcp).collect(),
        },
        _ => address.sockets().into_iter().map(Bind::Tcp).collect(),
    };
    effective.addresses(bind).iter().flat_map(of).collect()
}

fn others(effective: &Effective, key: &str) -> Vec<(PathBuf, PathBuf)> {
    if let Some(Value::Certificates(pairs)) = effective.value(key) { pairs.clone() } else { Vec::new() }
}
