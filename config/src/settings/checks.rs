//! Checks beyond single keys: values that contradict each other, and files that do not exist.

use std::net::SocketAddr;

use super::{
    listeners::{self, is_enabled},
    login,
};
use crate::{
    Machine,
    effective::{Effective, table_of},
    layers::check_paths,
    problem::{Origin, Problems},
    schema::Transport,
    value::{Address, Value},
};

pub(super) fn run(effective: &Effective, machine: &dyn Machine, problems: &mut Problems) {
    let enabled: Vec<(Transport, String)> = effective
        .listeners()
        .filter(|(transport, name)| is_enabled(effective, *transport, name))
        .map(|(transport, name)| (transport, name.to_owned()))
        .collect();
    let all: Vec<_> = effective.entries().collect();
    let is_off = |name: &str| {
        name.starts_with("listeners.")
            && !enabled.iter().any(|(transport, listener)| {
                name.strip_prefix(&table_of(*transport, listener)).is_some_and(|rest| rest.starts_with('.'))
            })
    };
    let values = all
        .iter()
        .filter(|(name, _)| !is_off(name))
        .filter_map(|(name, entry)| entry.value.as_ref().map(|value| (name.as_str(), entry.key, value, &entry.origin)));
    check_paths(values, machine, problems);
    for (transport, name) in &enabled {
        check_listener(effective, *transport, name, problems);
    }
    if enabled.is_empty() && !problems.has("listeners") {
        let says = "no listener is enabled, so no client could connect; remove `enabled` from one of them";
        problems.fault(&Origin::Default, "listeners", says);
    }
    check_addresses(effective, &enabled, problems);
    check_access(effective, &enabled, problems);
    check_cluster(effective, problems);
    let limit = effective.origin("storage.disk_limit");
    if limit != Origin::Default && effective.path("storage.directory").is_none() && !problems.has("storage") {
        let says = "it says how much the data directory may take: set that with storage.directory, or --data DIR";
        problems.fault(&limit, "storage.disk_limit", says);
    }
}

/// Reports a cluster that is given twice, or whose secret is missing.
fn check_cluster(effective: &Effective, problems: &mut Problems) {
    let is_set = |key: &str| match effective.value(key) {
        Some(Value::Texts(texts)) => !texts.is_empty(),
        value => value.is_some(),
    };
    let [join, secret, seeds] = ["cluster.join", "cluster.secret", "cluster.seeds"];
    if is_set(join) && (is_set(secret) || is_set(seeds)) {
        let says = "it has the secret and the addresses, so cluster.secret and cluster.seeds have no effect";
        problems.warn(&effective.origin(join), join, says);
    }
    if is_set(seeds) && !is_set(secret) && !is_set(join) && !problems.has("cluster") {
        let says = "a cluster needs a secret as well: `primer cluster create` makes one for cluster.secret";
        problems.fault(&effective.origin(seeds), seeds, says);
    }
}

fn check_listener(effective: &Effective, transport: Transport, name: &str, problems: &mut Problems) {
    let table = table_of(transport, name);
    let key = |name: &str| format!("{table}.{name}");
    let is_set = |name: &str| effective.value(&key(name)).is_some();
    let is_true = |name: &str| effective.boolean(&key(name)) == Some(true);
    let place = effective.listener_origin(transport, name);
    let mut needs = |wanting: Option<&str>, wanted: &str, says: &str| {
        let place = wanting.map_or_else(|| place.clone(), |wanting| effective.origin(&key(wanting)));
        if !is_set(wanted) && !problems.has(&key(wanted)) {
            problems.fault(&place, key(wanting.unwrap_or(wanted)), says);
        }
    };
    if transport == Transport::Unix {
        needs(None, "bind", "it is missing: the path of the socket");
    }
    if !transport.is_encrypted() {
        return;
    }
    needs(None, "certfile", "it is missing: TLS requires a certificate, certfile = \"FILE\"");
    needs(None, "keyfile", "it is missing: TLS requires the certificate's private key, keyfile = \"FILE\"");
    for wanting in ["require_certificate", "use_identity_as_username", "use_subject_as_username"] {
        if is_true(wanting) {
            let says = "it needs the authorities (CA) of the client certificates: cafile = \"FILE\"";
            needs(Some(wanting), "cafile", says);
        }
    }
    if is_set("crlfile") {
        needs(Some("crlfile"), "cafile", "it needs the authorities (CA) that issued the list: cafile = \"FILE\"");
    }
    if is_true("use_identity_as_username") && is_true("use_subject_as_username") {
        let says = "a client has one user name: leave out this one, or use_identity_as_username";
        problems.fault(&effective.origin(&key("use_subject_as_username")), key("use_subject_as_username"), says);
    }
}

/// Reports listeners that share an address. The system would refuse the second listener.
fn check_addresses(effective: &Effective, enabled: &[(Transport, String)], problems: &mut Problems) {
    let mut taken: Vec<(SocketAddr, String)> = Vec::new();
    let mut paths = Vec::new();
    for (transport, name) in enabled {
        let key = format!("{}.bind", table_of(*transport, name));
        let origin = effective.origin(&key);
        let sockets = effective.addresses(&key).iter().flat_map(|address| address.sockets());
        let mut clashes = Vec::new();
        for socket in sockets {
            if let Some((other, whose)) = taken.iter().find(|(other, _)| is_same(*other, socket)) {
                clashes.push(format!("{socket} is taken by {whose}, which listens on {other}: choose another port"));
            }
            taken.push((socket, key.clone()));
        }
        if let Some(path) = effective.path(&key) {
            if let Some((_, whose)) = paths.iter().find(|(other, _)| *other == path) {
                clashes.push(format!("{} is taken by {whose}: choose another path", path.display()));
            }
            paths.push((path, key.clone()));
        }
        // One clash is enough: `localhost` would clash twice.
        if let Some(says) = clashes.into_iter().next() {
            problems.fault(&origin, &key, says);
        }
    }
}

/// Returns true if the system cannot open both sockets at the same time. `[::]` includes IPv4.
fn is_same(one: SocketAddr, other: SocketAddr) -> bool {
    let covers = |all: SocketAddr, one: SocketAddr| {
        all.ip().is_unspecified() && (all.is_ipv6() || one.is_ipv4()) || all.ip() == one.ip()
    };
    one.port() == other.port() && one.port() != 0 && (covers(one, other) || covers(other, one))
}

/// Reports listeners that refuse all clients, and warns of reachable listeners that need no password.
fn check_access(effective: &Effective, enabled: &[(Transport, String)], problems: &mut Problems) {
    if ["access", "jwt", "hook"].into_iter().any(|table| problems.has(table)) {
        return;
    }
    let has_users = matches!(effective.value("access.users"), Some(Value::Users(users)) if !users.is_empty());
    let has_logins = has_users || listeners::files(effective, "access").has_users() || login::is_on(effective);
    let own_files =
        |(transport, name): &(Transport, String)| listeners::own_files(effective, &table_of(*transport, name));
    // The users of `primer user` are in the data directory, or at other nodes.
    let may_have_accounts =
        ["storage.directory", "cluster.join", "cluster.secret"].iter().any(|key| effective.value(key).is_some());
    let knows_users = |it| own_files(it).map_or(has_logins || may_have_accounts, |files| files.has_users());
    let by_default = effective.boolean("access.allow_anonymous").unwrap_or(!has_logins);
    let of = |(transport, name): &(Transport, String), key: &str| {
        effective.boolean(&format!("{}.{key}", table_of(*transport, name)))
    };
    let lets_anonymous = |it: &(Transport, String)| {
        let by_files = own_files(it).map(|files| files.allows_anonymous(by_default));
        of(it, "allow_anonymous").or(by_files).unwrap_or(by_default)
    };
    let names_by_certificate = |it: &(Transport, String)| {
        of(it, "use_identity_as_username") == Some(true) || of(it, "use_subject_as_username") == Some(true)
    };
    // An operator can add devices, which then have their secrets.
    let has_devices = effective.boolean("devices.registry") == Some(true)
        && enabled.iter().any(|it| of(it, "operators") == Some(true));
    for it in
        enabled.iter().filter(|it| !knows_users(it) && !has_devices && !lets_anonymous(it) && !names_by_certificate(it))
    {
        let own = format!("{}.allow_anonymous", table_of(it.0, &it.1));
        let key = if of(it, "allow_anonymous").is_some() { own.as_str() } else { "access.allow_anonymous" };
        let says = match own_files(it) {
            Some(_) => {
                "nobody could connect: a listener with own access has only its own users; give it a password_file"
            }
            None => "nobody could connect: there are no users; set access.password_file or access.users",
        };
        if !problems.has(key) {
            problems.fault(&effective.origin(key), key, says);
        }
    }
    for it in enabled.iter().filter(|it| lets_anonymous(it) && of(it, "require_certificate") != Some(true)) {
        let key = format!("{}.bind", table_of(it.0, &it.1));
        if effective.addresses(&key).iter().any(|address: &Address| address.is_reachable()) {
            let file = if own_files(it).is_some() { "its own password_file" } else { "access.password_file" };
            let says = format!(
                "everybody who reaches it is let in, without a password; to prevent this, set {file}, or \
                 allow_anonymous = false"
            );
            problems.warn(&effective.origin(&key), &key, says);
        }
    }
}
