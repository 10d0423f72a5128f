//! Reports client events in the log, and on `$SYS/brokers/NODE/clients/CLIENTID/...` in EMQX's format.
//!
//! The log lines for connected, disconnected and denied clients follow mosquitto's format, because scripts and fail2ban
//! parse them (docs/guides/from-mosquitto.md). Their values are inlined in the message, and they are not part of any
//! span.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use primer_diagnostic::Diagnostic;
use primer_mqtt::{ReasonCode, session::ConnectionTerms};
use serde::Serialize;

use crate::{
    access::{Identity, is_assigned},
    access_control::AccessControl,
    device_service::ClosedConnection,
    diagnostics::{
        Diagnostics,
        incidents::{IncidentEvent, TAKEN_OVER},
        model::{Kind, cut},
    },
    publish::{batch::PublishBatch, pipeline},
    replication::event_order,
    session::{
        SharedSession,
        disconnect_reason::{ConnectionEnd, WillAction},
        hub::Hub,
        state::attachment::ConnectedState,
    },
    settings::BrokerSettings,
    shutdown::Shutdown,
    stats::BrokerStats,
};

/// Reason for a connection that closed without a DISCONNECT.
pub(crate) const CLOSED: &str = "tcp_closed";

/// Payload of the `connected` event, using EMQX's field names.
#[derive(Serialize)]
struct ConnectedEvent<'a> {
    clean_start: bool,
    clientid: &'a str,
    connected_at: u64,
    expiry_interval: u32,
    ipaddress: IpAddr,
    keepalive: u16,
    proto_ver: u8,
    ts: u64,
    username: Option<&'a str>,
}

/// Payload of the `disconnected` event, using EMQX's field names.
#[derive(Serialize)]
struct DisconnectedEvent<'a> {
    clientid: &'a str,
    disconnected_at: u64,
    ipaddress: IpAddr,
    reason: &'a str,
    ts: u64,
    username: Option<&'a str>,
}

/// Reports that a client has opened its session.
pub(crate) fn connected(hub: &Hub, session: &SharedSession, identity: &Identity, terms: &ConnectionTerms) {
    if let Some(service) = hub.access.devices.service() {
        let totals = session.lock().traffic.totals();
        service.handle_connect(identity, terms.version.level(), totals);
    }
    let Identity { client_id, username, peer, .. } = identity;
    hub.diagnostics.watch.add_line(hub.plane.clock.now_ms(), client_id, "", || {
        let ConnectionTerms { version, clean_start, keep_alive_s, session_expiry_s, .. } = terms;
        let level = version.level();
        let user = cut(username.as_deref().unwrap_or_default());
        format!(
            "from CONNECT {peer}, protocol {level}, user {user:?}, clean start {clean_start}, keep alive \
             {keep_alive_s} s, session expiry {session_expiry_s} s"
        )
    });
    if hub.stats.arrivals.count(&**client_id) {
        tracing::info!(
            parent: None,
            "New client connected from {peer} as {} (p{}, c{}, k{}{}).",
            client_id.escape_debug(), // an identifier must not forge a line of the log
            terms.version.level(),
            u8::from(terms.clean_start),
            terms.keep_alive_s,
            username.as_ref().map(|name| format!(", u'{}'", name.escape_debug())).unwrap_or_default(),
        );
    }
    publish_connected(hub, session);
}

/// Republishes `connected` if the client is connected here, after another node has published `disconnected` for an
/// earlier connection. Observers rely on the last event they see.
pub(crate) fn republish_connected(hub: &Hub, client_id: &str) {
    let _order_guard = hub.replication.event_order.lock();
    let Some(session) = hub.registry.get(client_id) else { return };
    let is_announced_and_open = |connected: &ConnectedState| connected.is_announced && connected.close.is_none();
    let must_repeat = session.lock().attachment.connected().is_some_and(is_announced_and_open);
    if must_repeat {
        publish_connected(hub, &session);
    }
}

fn publish_connected(hub: &Hub, session: &SharedSession) {
    let mut state = session.lock();
    let session_expiry_s = state.lifetime.expiry_s();
    let Some(mut visit) = state.visit else { return };
    let Some(connection) = state.attachment.connected_mut() else { return };
    let identity = Arc::clone(&connection.identity);
    if !connection.is_announced {
        connection.is_announced = true;
        // The session may have been opened before another node ended the client's previous connection.
        visit.connected_unix_ms = hub.plane.clock.unix_ms();
        state.visit = Some(visit);
    }
    drop(state);
    let payload = ConnectedEvent {
        clean_start: visit.clean_start,
        clientid: &identity.client_id,
        connected_at: visit.connected_unix_ms,
        expiry_interval: session_expiry_s,
        ipaddress: identity.peer.ip(),
        keepalive: visit.keep_alive_s,
        proto_ver: visit.level,
        ts: hub.plane.clock.unix_ms(),
        username: identity.username.as_deref(),
    };
    publish(hub, &identity.client_id, "connected", &payload);
}

/// Reports that a client has disconnected.
pub(crate) fn disconnected(hub: &Hub, session: &SharedSession, identity: &Identity, ending: &ConnectionEnd) {
    let Identity { client_id, username, peer, .. } = identity;
    if !hub.stats.arrivals.is_quiet(&**client_id) {
        tracing::info!(parent: None, "Client {} disconnected: {}.", client_id.escape_debug(), ending.why);
    }
    let reason = match &ending.notice {
        None if ending.will_action == WillAction::Clean => "normal",
        None => CLOSED,
        Some((ReasonCode::SESSION_TAKEN_OVER, _)) => TAKEN_OVER,
        Some((ReasonCode::KEEP_ALIVE_TIMEOUT, _)) => "keepalive_timeout",
        Some((reason, _)) => reason.name(),
    };
    hub.stats.counters.disconnects.add(reason);
    notify_device_disconnect(&hub.access, &hub.shutdown, session, identity, reason);
    // Don't record a clean disconnect by a client with an assigned ID. Every command produces one, and nobody looks
    // them up.
    if reason != "normal" || !is_assigned(client_id) {
        hub.diagnostics.note(&IncidentEvent::of(Kind::Ending, identity, reason, &ending.why));
    }
    let ts = hub.plane.clock.unix_ms();
    let event = DisconnectedEvent {
        clientid: client_id,
        disconnected_at: ts,
        ipaddress: peer.ip(),
        reason,
        ts,
        username: username.as_deref(),
    };
    let is_watched = is_watched_in_cluster(hub, client_id);
    let order_guard = is_watched.then(|| hub.replication.event_order.lock());
    publish(hub, client_id, "disconnected", &event);
    drop(order_guard);
    if is_watched {
        event_order::announce_disconnect(hub, client_id);
    }
}

/// Notifies the device service of a disconnect.
pub(crate) fn notify_device_disconnect(
    access: &AccessControl,
    shutdown: &Shutdown,
    session: &SharedSession,
    identity: &Identity,
    reason: &str,
) {
    let Some(service) = access.devices.service() else { return };
    let (totals, close) = {
        let state = session.lock();
        (state.traffic.totals(), state.attachment.close_reason())
    };
    // A client that is moving may close its old socket before the broker does.
    let is_moving = reason == TAKEN_OVER || close == Some(ReasonCode::SESSION_TAKEN_OVER);
    let is_redirected =
        [ReasonCode::USE_ANOTHER_SERVER, ReasonCode::SERVER_MOVED].iter().any(|code| code.name() == reason);
    let is_interruption = is_moving || is_redirected || shutdown.is_stopping() && reason != "normal";
    service.handle_disconnect(identity, ClosedConnection { reason, is_interruption, totals });
}

/// Logs a connection that closed without opening a session, in the mosquitto format that fail2ban matches. A peer that
/// sent nothing, such as a load balancer probe, is not logged as denied.
pub(crate) fn log_rejected_connection(stats: &BrokerStats, peer: SocketAddr, has_sent_data: bool, why: &Diagnostic) {
    if !has_sent_data {
        tracing::debug!(parent: None, %peer, "connection closed before any data was received");
    } else if stats.rejected_connections.count(&peer.ip()) {
        tracing::info!(parent: None, hint = why.hint.as_deref(), "Client connection from {peer} denied: {why}");
    }
}

/// Logs how many connection log lines were suppressed for each client and address in the last minute.
pub(crate) fn log_suppressed_lines(stats: &BrokerStats, now_ms: u64) {
    for (client_id, more) in stats.arrivals.end_minute(now_ms) {
        tracing::warn!(
            client = &*client_id,
            count = more,
            hint = "check whether two devices use the same client ID",
            "client is reconnecting frequently; suppressed connection log lines in the last minute"
        );
    }
    for (address, more) in stats.rejected_connections.end_minute(now_ms) {
        tracing::warn!(%address, count = more, "suppressed log lines about denied connections in the last minute");
    }
}

/// Returns true if the client may have been connected to another node and anyone is subscribed to its events.
pub(crate) fn is_watched_in_cluster(hub: &Hub, client_id: &str) -> bool {
    let Some(cluster) = hub.plane.node.cluster().filter(|_| !is_assigned(client_id)) else { return false };
    let topic = event_topic(&hub.settings, &hub.diagnostics, client_id, "connected");
    topic.is_some_and(|topic| hub.has_subscribers(&topic) || cluster.routes().has_subscribers(&topic))
}

/// Returns an event's topic, or `None` if no events are published for this client.
fn event_topic(settings: &BrokerSettings, diagnostics: &Diagnostics, client_id: &str, what: &str) -> Option<String> {
    if settings.options().sys_interval.is_zero() {
        return None;
    }
    // A client ID may contain characters that are not allowed in a topic.
    let client_id = client_id.replace('+', "%2B").replace('#', "%23");
    let topic = format!("$SYS/brokers/{}/clients/{client_id}/{what}", diagnostics.node_name());
    primer_core::topic::check_topic(&topic).is_ok().then_some(topic)
}

fn publish(hub: &Hub, client_id: &str, what: &str, event: &impl Serialize) {
    let Some(topic) = event_topic(&hub.settings, &hub.diagnostics, client_id, what) else { return };
    let payload = serde_json::to_vec(event).expect("strings and numbers always serialize to JSON");
    let mut batch = PublishBatch::begin(hub);
    pipeline::publish_text(hub, &mut batch, &topic, &payload, false);
    batch.finish(hub);
}
