//! Validation beyond individual values: conflicting settings and missing files.

use std::{net::SocketAddr, path::Path};

use primer::frontend::definitions::DefinitionKind;
use toml::Value;

use super::{MergedConfig, allows_anonymous, has_logins, listeners::own_access_files};
use crate::{
    FileKind, Machine,
    effective::{EffectiveEntry, EffectiveListener, listener_keys},
    problem::{Problems, ValueOrigin, hinted},
    schema::{Form, ListenerTransport, named_keys},
    site,
};

/// Runs the checks that only depend on a single setting or listener.
pub(super) fn run_local(loaded: MergedConfig<'_>, machine: &dyn Machine, problems: &mut Problems) {
    let per_listener_keys =
        loaded.listeners.iter().flat_map(|listener| listener_keys(listener.transport, &listener.name));
    for name in named_keys().map(|(name, _)| name).chain(per_listener_keys) {
        let faults = loaded.effective.get(&name).map(|entry| missing_files(entry, machine));
        for message in faults.into_iter().flatten() {
            loaded.fault(problems, &name, message);
        }
    }
    for listener in loaded.listeners {
        check_listener(loaded, listener, problems);
    }
}

/// Runs the checks that depend on the configuration as a whole.
pub(super) fn run_global(loaded: MergedConfig<'_>, problems: &mut Problems) {
    if loaded.listeners.is_empty() && !problems.has("listeners") {
        let message = hinted("all listeners are disabled", "remove `enabled = false` from at least one listener");
        problems.fault(&ValueOrigin::Default, "listeners", message);
    }
    check_addresses(loaded, problems);
    check_access(loaded, problems);
    check_access_sources(loaded, problems);
    check_cluster(loaded, problems);
    let storage = &loaded.tables.storage;
    if storage.disk_limit.is_some() && storage.directory.is_none() && !problems.has("storage") {
        let message = hinted("requires a data directory", "set `storage.directory` or pass `--data DIR`");
        loaded.fault(problems, "storage.disk_limit", message);
    }
}

/// Returns a message for each of a key's paths that does not exist or has the wrong file type.
fn missing_files(entry: &EffectiveEntry, machine: &dyn Machine) -> Vec<String> {
    let wanted = match entry.key.form {
        Form::File | Form::Files => FileKind::File,
        Form::Folder => FileKind::Folder,
        _ => return Vec::new(),
    };
    let fault = |path: &str| match (wanted, machine.file_kind(Path::new(path))) {
        (FileKind::File, None) => Some(format!("file {path} not found")),
        (FileKind::File, Some(FileKind::Folder)) => Some(format!("{path} is a directory, not a file")),
        (FileKind::Folder, None) => Some(format!("directory {path} not found")),
        (FileKind::Folder, Some(FileKind::File)) => Some(format!("{path} is not a directory")),
        _ => None,
    };
    entry.value.iter().flat_map(|value| strings_in(&value.exact)).filter_map(fault).collect()
}

fn strings_in(value: &Value) -> Vec<&str> {
    match value {
        Value::Array(items) => items.iter().flat_map(strings_in).collect(),
        Value::Table(table) => table.values().flat_map(strings_in).collect(),
        _ => Vec::from_iter(value.as_str()),
    }
}

/// Reports a cluster that is configured twice or has no secret.
fn check_cluster(loaded: MergedConfig<'_>, problems: &mut Problems) {
    let cluster = &loaded.tables.cluster;
    let has_seeds = !cluster.seeds.is_empty();
    if cluster.join.is_some() && (cluster.secret.is_some() || has_seeds) {
        let message = "overrides `cluster.secret` and `cluster.seeds`, which are ignored";
        loaded.warn(problems, "cluster.join", message);
    }
    if has_seeds && cluster.secret.is_none() && cluster.join.is_none() && !problems.has("cluster") {
        let message = hinted("requires `cluster.secret`", "run `primer cluster create --offline` to generate a secret");
        loaded.fault(problems, "cluster.seeds", message);
    }
}

fn check_listener(loaded: MergedConfig<'_>, listener: &EffectiveListener, problems: &mut Problems) {
    let tls = &listener.keys.tls;
    let mut require = |key: &str, is_set: bool, hint: &str| {
        if !is_set && !problems.has(&listener.key(key)) {
            problems.fault(&listener.origin, listener.key(key), hinted("missing required setting", hint));
        }
    };
    if listener.transport == ListenerTransport::Unix {
        require("bind", listener.keys.unix.bind.is_some(), "set `bind` to the path of the socket");
    }
    if !listener.transport.is_encrypted() {
        return;
    }
    require("certfile", tls.certfile.is_some(), "set `certfile` to the server's TLS certificate");
    require("keyfile", tls.keyfile.is_some(), "set `keyfile` to the certificate's private key");
    if tls.cafile.is_none() && !problems.has(&listener.key("cafile")) {
        let needing = [
            ("require_certificate", tls.require_certificate, "client certificates"),
            ("use_identity_as_username", tls.use_identity_as_username, "client certificates"),
            ("use_subject_as_username", tls.use_subject_as_username, "client certificates"),
            ("crlfile", tls.crlfile.is_some(), "revocation list"),
        ];
        for (key, _, which) in needing.into_iter().filter(|(_, is_set, _)| *is_set) {
            let message = hinted("requires `cafile`", format!("set `cafile` to the CA that issued the {which}"));
            loaded.fault(problems, &listener.key(key), message);
        }
    }
    if tls.use_identity_as_username && tls.use_subject_as_username {
        let message = hinted("conflicts with `use_identity_as_username`", "enable only one of the two settings");
        loaded.fault(problems, &listener.key("use_subject_as_username"), message);
    }
}

/// Reports listeners that share an address, since the second one would fail to bind.
fn check_addresses(loaded: MergedConfig<'_>, problems: &mut Problems) {
    let mut taken: Vec<(SocketAddr, String)> = Vec::new();
    let mut paths = Vec::new();
    for listener in loaded.listeners {
        let key = listener.key("bind");
        let mut clashes = Vec::new();
        for socket in listener.addresses().iter().flat_map(|address| address.sockets()) {
            if let Some((other, whose)) = taken.iter().find(|(other, _)| is_same(*other, socket)) {
                clashes.push(hinted(
                    format!("{socket} conflicts with `{whose}`, which listens on {other}"),
                    "choose a different port",
                ));
            }
            taken.push((socket, key.clone()));
        }
        if let Some(path) = listener.keys.unix.bind.as_deref() {
            if let Some((_, whose)) = paths.iter().find(|(other, _)| *other == path) {
                clashes.push(hinted(
                    format!("{} is already used by `{whose}`", path.display()),
                    "choose a different path",
                ));
            }
            paths.push((path, key.clone()));
        }
        // Report only the first conflict, because `localhost` would produce two.
        if let Some(message) = clashes.into_iter().next() {
            loaded.fault(problems, &key, message);
        }
    }
}

/// Returns true if the two sockets cannot be bound at the same time. `[::]` also covers IPv4.
fn is_same(first: SocketAddr, second: SocketAddr) -> bool {
    let covers = |outer: SocketAddr, inner: SocketAddr| {
        outer.ip().is_unspecified() && (outer.is_ipv6() || inner.is_ipv4()) || outer.ip() == inner.ip()
    };
    first.port() == second.port() && first.port() != 0 && (covers(first, second) || covers(second, first))
}

/// Reports listeners that would reject every client, and warns about reachable listeners that require no password.
fn check_access(loaded: MergedConfig<'_>, problems: &mut Problems) {
    if ["access", "jwt", "hook"].into_iter().any(|table| problems.has(table)) {
        return;
    }
    let login = loaded.effective.definitions.get(&DefinitionKind::Requirement.key("login"));
    let by_default = allows_anonymous(loaded.tables) && login.is_none_or(|login| login.value != true);
    for listener in loaded.listeners {
        let by_files = own_access_files(listener).map(|files| files.allows_anonymous(by_default));
        if listener.keys.common.allow_anonymous.or(by_files).unwrap_or(by_default) {
            warn_if_open(loaded, listener, problems);
        } else if !can_authenticate_users(loaded, listener) {
            report_inaccessible_listener(loaded, listener, problems);
        }
    }
}

/// Reports definitions that conflict with mosquitto-format files or with `access.users`.
fn check_access_sources(MergedConfig { tables, effective, .. }: MergedConfig<'_>, problems: &mut Problems) {
    let all = &effective.definitions;
    let required = |name| all.get_key_value(&DefinitionKind::Requirement.key(name)).filter(|(_, it)| it.value == true);
    let users = site::first_password(all).or_else(|| required("login"));
    let rules = site::first_permission(all).or_else(|| required("acl"));
    let access = &tables.access;
    let mut conflicts = vec![
        ("password_file", users.filter(|_| access.password_file.is_some())),
        ("acl_file", rules.filter(|_| access.acl_file.is_some())),
        ("dynamic_security_file", users.or(rules).filter(|_| access.dynamic_security_file.is_some())),
    ];
    let listed = access.users.iter().map(|(name, _)| all.get_key_value(&DefinitionKind::User.key(name)));
    conflicts.extend(listed.map(|user| ("users", user.filter(|(_, defined)| defined.has_secret()))));
    for (setting, (key, defined)) in conflicts.into_iter().filter_map(|(setting, found)| Some((setting, found?))) {
        let message = hinted(format!("conflicts with `access.{setting}`"), "use only one of the two");
        problems.fault(&defined.origin, key.to_string(), message);
    }
}

fn can_authenticate_users(
    MergedConfig { tables, listeners, effective }: MergedConfig<'_>,
    listener: &EffectiveListener,
) -> bool {
    // Users added with `primer user` are stored in the data directory or on other nodes.
    let may_have_accounts = tables.storage.directory.is_some()
        || tables.cluster.join.is_some()
        || tables.cluster.secret.is_some()
        || effective.definitions.values().any(site::FileDefinition::has_secret);
    let has_users =
        own_access_files(listener).map_or(has_logins(tables) || may_have_accounts, |files| files.has_users());
    // An operator can add devices, which then log in with their own secrets.
    let may_have_devices = tables.devices.registry && listeners.iter().any(|other| other.keys.unix.operators);
    let tls = &listener.keys.tls;
    has_users || may_have_devices || tls.use_identity_as_username || tls.use_subject_as_username
}

fn report_inaccessible_listener(loaded: MergedConfig<'_>, listener: &EffectiveListener, problems: &mut Problems) {
    let key = match listener.keys.common.allow_anonymous {
        Some(_) => listener.key("allow_anonymous"),
        None => "access.allow_anonymous".to_owned(),
    };
    let hint = match own_access_files(listener) {
        Some(_) => "this listener has separate access settings, so it needs its own `password_file`",
        None => "set `access.password_file` or `access.users`",
    };
    let message = hinted("no client can connect because anonymous access is disabled and there are no users", hint);
    if !problems.has(&key) {
        loaded.fault(problems, &key, message);
    }
}

fn warn_if_open(loaded: MergedConfig<'_>, listener: &EffectiveListener, problems: &mut Problems) {
    let is_reachable = listener.addresses().iter().any(|address| address.is_reachable());
    if is_reachable && !listener.keys.tls.require_certificate {
        let file = if own_access_files(listener).is_some() {
            "the listener's `password_file`"
        } else {
            "`access.password_file`"
        };
        let message = hinted(
            "anyone who can reach this listener can connect without a password",
            format!("set {file}, or set `allow_anonymous = false`"),
        );
        loaded.warn(problems, &listener.key("bind"), message);
    }
}
