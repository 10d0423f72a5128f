//! Startup log messages: the broker's listeners, which clients they accept, and how messages are stored.

use std::time::Instant;

use primer_broker::{
    Broker, ListenerEndpoint,
    access::{AccessFiles, AccessGuard},
    options::CertificateName,
    options::MEMORY_PER_BUDGET_BYTE,
};
use primer_config::{AccessSettings, Settings};

use crate::operator_socket;

/// Logs the listeners and the storage setup.
pub(super) fn log_startup(settings: &Settings, guard: &AccessGuard, broker: &Broker, started: Instant) {
    broker.entrances().iter().for_each(|endpoint| log_listener(settings, guard, endpoint));
    if !broker.addresses().is_empty() && broker.addresses().iter().all(|address| address.ip().is_loopback()) {
        let users = if settings.has_authentication() || guard.requires_login() {
            ""
        } else {
            ", or run `primer init` to set up passwords and TLS"
        };
        let hint = match settings.file_listener_count() {
            0 => format!("use `--bind 0.0.0.0` to accept remote clients{users}"),
            _ => "set a listener's `bind` address to accept remote clients".to_owned(),
        };
        tracing::info!(hint, "accepting local connections only");
    }
    guard.unused_files().iter().for_each(|warning| tracing::warn!(%warning, "configuration warning"));
    if !broker.console().has_accounts() {
        tracing::info!("waiting for users and ACL rules from the cluster before accepting clients");
    }
    let limit_bytes = settings.broker.node.memory_bytes_max * MEMORY_PER_BUDGET_BYTE;
    tracing::info!(
        memory_limit_mib = limit_bytes >> 20,
        max_packet_size_kib = settings.broker.protocol.packet_bytes_max >> 10,
        "memory limits"
    );
    match (&settings.broker.data, broker.report()) {
        (Some(data), Some(report)) => crate::data_dir::log_recovery(data, report, started.elapsed()),
        _ => tracing::info!(
            hint = "use `--data DIR` to store messages on disk",
            "persistence is disabled; messages will be lost on exit"
        ),
    }
}

/// Notifies the service manager that the broker is ready.
pub(super) fn notify_ready(broker: &Broker) {
    crate::systemd::notify_ready(&format!("Serving {}", crate::units::count_of(broker.entrances().len(), "listener")));
}

/// Logs a listener's address and which clients it accepts.
pub(super) fn log_listener(settings: &Settings, guard: &AccessGuard, endpoint: &ListenerEndpoint) {
    if endpoint.name == operator_socket::LISTENER {
        return tracing::info!(path = %endpoint.place, "listening on operator socket");
    }
    tracing::info!(
        listener = %endpoint.name,
        address = %endpoint.place,
        transport = (!endpoint.over.is_empty()).then_some(endpoint.over),
        allows = who(settings, guard, &endpoint.name),
        "listening for MQTT connections"
    );
}

/// Describes the clients that a listener accepts.
fn who(settings: &Settings, guard: &AccessGuard, listener: &str) -> &'static str {
    let AccessSettings { allow_anonymous, .. } = &settings.access;
    let options = settings.broker.listeners.iter().find(|options| options.name == listener);
    let is_certified = options.is_some_and(|options| {
        options.certificate_name != CertificateName::Unused
            && options.tls.as_ref().is_some_and(|tls| tls.requires_certificate)
    });
    if options.is_some_and(|options| options.trusts_operators) {
        return "root and the broker's user with full access; others authenticate as usual";
    }
    let own = settings.access.realms.get(listener);
    let allow_anonymous = options
        .and_then(|options| options.allow_anonymous)
        .or(own.map(|files| files.allows_anonymous(*allow_anonymous)))
        .unwrap_or(*allow_anonymous && !guard.requires_login());
    let has_users = own.map_or(settings.has_authentication() || guard.requires_login(), AccessFiles::has_users);
    match (is_certified, has_users, allow_anonymous) {
        (true, ..) => "clients with a certificate",
        (_, true, true) => "anonymous clients and authenticated users",
        (_, true, false) => "authenticated users",
        (_, false, true) => "anonymous clients",
        (_, false, false) => "no clients",
    }
}
