//! First lines of the log: the broker's listeners with their clients, and the storage of messages.

use std::time::Instant;

use primer_broker::{
    Broker, Entrance,
    access::{AccessFiles, Guard},
    options::CertificateName,
};
use primer_config::{Access, Settings};

use crate::operator_socket;

/// Logs the listeners and the storage.
pub(super) fn tell(settings: &Settings, guard: &Guard, broker: &Broker, begun: Instant) {
    broker.entrances().iter().for_each(|entrance| tell_entrance(settings, guard, entrance));
    if !broker.addresses().is_empty() && broker.addresses().iter().all(|address| address.ip().is_loopback()) {
        let users = if settings.asks_for_passwords() || guard.requires_login() {
            ""
        } else {
            "; `primer init` sets up passwords and TLS"
        };
        match settings.listeners_of_file() {
            0 => tracing::info!("Only local clients can connect; --bind 0.0.0.0 admits others{users}"),
            _ => tracing::info!("Only local clients can connect; set `bind` of a listener to admit others"),
        }
    }
    guard.unused_files().iter().for_each(|warning| tracing::warn!("{warning}"));
    if !broker.console().has_accounts() {
        tracing::info!("No client is admitted until this node has the users and rules of its cluster");
    }
    match (&settings.broker.data, broker.report()) {
        (Some(data), Some(report)) => crate::data_dir::tell(data, report, begun.elapsed()),
        _ => tracing::info!(
            "Messages are kept in memory only, up to {} MiB (--memory-limit), and are lost at exit; --data DIR stores \
             them on disk",
            settings.broker.node.memory_bytes_max >> 20
        ),
    }
}

/// Notifies the service manager that the broker serves.
pub(super) fn tell_ready(broker: &Broker) {
    crate::systemd::tell_ready(&format!("serves {} listeners", broker.entrances().len()));
}

/// Logs where a listener serves, and for which clients.
pub(super) fn tell_entrance(settings: &Settings, guard: &Guard, entrance: &Entrance) {
    if entrance.name == operator_socket::LISTENER {
        return tracing::info!("Commands of this user need no password at {}", entrance.place);
    }
    let over = if entrance.over.is_empty() { String::new() } else { format!(" over {}", entrance.over) };
    let who = who(settings, guard, &entrance.name);
    tracing::info!("MQTT 3.1, 3.1.1 and 5.0{over} on {} ({}), for {who}", entrance.place, entrance.name);
}

/// Describes the clients that a listener accepts.
fn who(settings: &Settings, guard: &Guard, listener: &str) -> &'static str {
    let Access { allow_anonymous, .. } = &settings.access;
    let options = settings.broker.listeners.iter().find(|options| options.name == listener);
    let is_certified = options.is_some_and(|options| {
        options.certificate_name != CertificateName::Unused
            && options.tls.as_ref().is_some_and(|tls| tls.requires_certificate)
    });
    if options.is_some_and(|options| options.trusts_operators) {
        return "root and the broker's user with all rights, and other clients as usual";
    }
    let own = settings.access.realms.get(listener);
    let allow_anonymous = options
        .and_then(|options| options.allow_anonymous)
        .or(own.map(|files| files.allows_anonymous(*allow_anonymous)))
        .unwrap_or(*allow_anonymous && !guard.requires_login());
    let has_users = own.map_or(settings.asks_for_passwords() || guard.requires_login(), AccessFiles::has_users);
    match (is_certified, has_users, allow_anonymous) {
        (true, ..) => "clients with a certificate",
        (_, true, true) => "anonymous clients, and users with passwords",
        (_, true, false) => "users with passwords",
        (_, false, true) => "anonymous clients",
        (_, false, false) => "no clients",
    }
}
