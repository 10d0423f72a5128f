//! Builds the broker's listener options. The broker runs a separate listener for each address.

use std::collections::BTreeMap;

use primer_broker::{
    access::AccessFiles,
    options::{Bind, CertificateName, ListenerOptions, TlsOptions, WebSocketOptions},
};

use super::to_usize;
use crate::{address::ListenAddress, effective::EffectiveListener, schema::listeners::TlsVersion, values::optional};

/// Returns the access files of listeners that have their own access settings, keyed by the broker's listener name.
pub(super) fn realms(listeners: &[EffectiveListener]) -> BTreeMap<String, AccessFiles> {
    listeners.iter().filter_map(|listener| Some((name_of(listener), own_access_files(listener)?))).collect()
}

/// Returns a listener's own access files, or `None` if it uses the global settings.
pub(super) fn own_access_files(listener: &EffectiveListener) -> Option<AccessFiles> {
    let common = &listener.keys.common;
    let files = AccessFiles {
        password_file: optional(&common.password_file),
        acl_file: optional(&common.acl_file),
        dynamic_security_file: optional(&common.dynamic_security_file),
    };
    let is_own = files != AccessFiles::default() || common.separate_access == Some(true);
    is_own.then_some(files)
}

/// Returns the options for each of a listener's addresses.
pub(super) fn options(listener: &EffectiveListener) -> Vec<ListenerOptions> {
    let keys = &listener.keys;
    let tls = listener.transport.is_encrypted().then(|| TlsOptions {
        certificates: optional(&keys.tls.certfile).unwrap_or_default(),
        key: optional(&keys.tls.keyfile).unwrap_or_default(),
        others: optional(&keys.tls.certificates).unwrap_or_default(),
        client_authorities: optional(&keys.tls.cafile),
        revoked: optional(&keys.tls.crlfile),
        requires_certificate: keys.tls.require_certificate,
        only_tls13: keys.tls.tls_version == TlsVersion::Tls13,
    });
    let websocket = listener
        .transport
        .is_websocket()
        .then(|| WebSocketOptions { path: keys.websocket.path.clone(), origins: keys.websocket.origins.clone() });
    let certificate_name = match (keys.tls.use_identity_as_username, keys.tls.use_subject_as_username) {
        (true, _) => CertificateName::Common,
        (_, true) => CertificateName::Subject,
        _ => CertificateName::Unused,
    };
    let options_for = |bind: Bind| ListenerOptions {
        tls: tls.clone(),
        websocket: websocket.clone(),
        proxies: keys.network.proxies.clone(),
        certificate_name,
        names_clients_by_user: keys.common.use_username_as_clientid,
        allow_anonymous: keys.common.allow_anonymous,
        trusts_operators: keys.unix.operators,
        connections_max: optional(&keys.common.max_connections).map_or(usize::MAX, to_usize),
        ..ListenerOptions::on(name_of(listener), bind)
    };
    let socket = optional(&keys.unix.bind).map(|path| Bind::Unix { path, mode: *keys.unix.mode });
    listener.addresses().iter().flat_map(|address| binds(*address)).chain(socket).map(options_for).collect()
}

fn name_of(listener: &EffectiveListener) -> String {
    format!("{}:{}", listener.transport.name(), listener.name)
}

fn binds(address: ListenAddress) -> Vec<Bind> {
    match (address, address.sockets().as_slice()) {
        // A machine without IPv6 has only one of the two loopback addresses.
        (ListenAddress::Local(_), [v4, v6]) => vec![Bind::Tcp(*v4), Bind::IfPresent(*v6)],
        (_, sockets) => sockets.iter().copied().map(Bind::Tcp).collect(),
    }
}
