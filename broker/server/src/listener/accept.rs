//! Accepts connections, subject to the limits, and spawns a task for each.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use primer_diagnostic::Diagnostic;
use primer_dial::deflate::{ACCEPTANCE, InflateStream};
use primer_mqtt::ReasonCode;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep, timeout_at},
};
use tracing::Instrument;

use super::{
    Acceptor, admission::CONNECTION_LIMIT, connect_packet::ConnectFailure, handshake, overflow::HandshakeTicket,
};
use crate::{
    access::{AccessGuard, connection_span},
    connection::{Connection, admitted::AdmittedClient, task::ConnectionTask},
    lifecycle::events,
    limits,
    options::CertificateName,
    replication::event_order,
    session::{authorization, hub::Hub},
    transport::{
        ListenerTls,
        origin::{AsyncStream, ConnectionOrigin, ConnectionSlot, ListenerContext},
        silent_peers::{ActivityFlag, ActivityStream},
    },
};

const DAY_S: u64 = 24 * 3600;

/// Logs a warning for each certificate of the listener that has expired or is about to.
fn warn_about_expiry(hub: &Hub, listener: &ListenerContext) {
    for expiry in listener.tls().map(ListenerTls::expiries).unwrap_or_default() {
        if let Some(alarm) = expiry.alarm(&format!("listener {}", listener.name()), hub.plane.clock.unix_ms()) {
            tracing::warn!(reason = alarm.text, hint = alarm.hint, "TLS certificate needs renewal");
        }
    }
}

/// Lets the host application renew the listeners' certificates. Returns the remaining problems, by listener name.
async fn renew_certificates(hub: &Hub, listeners: Vec<Arc<ListenerContext>>) -> BTreeMap<String, Diagnostic> {
    let renewer = hub.certificate_renewal.renewer.get().cloned();
    let Some(renewer) = renewer.filter(|_| listeners.iter().any(|listener| listener.tls().is_some())) else {
        return BTreeMap::new();
    };
    let node = hub.plane.node.clone();
    let renew = move || {
        let problem = |listener: &Arc<ListenerContext>| {
            let problem = listener.tls()?.renew(|path, certificate| renewer.check(&node, path, certificate))?;
            Some((listener.name().to_owned(), problem))
        };
        listeners.iter().filter_map(problem).collect()
    };
    primer::frontend::system::spawn_blocking(renew).await.unwrap_or_default()
}

/// Replaces the problems recorded for the listeners in `reported` with `current`, and logs the new ones.
fn report_problems(hub: &Hub, reported: &mut Vec<String>, current: BTreeMap<String, Diagnostic>) {
    let mut problems = hub.certificate_renewal.problems.lock();
    for (listener, Diagnostic { message, hint }) in &current {
        if problems.get(listener).is_none_or(|known| known.message != *message) {
            tracing::warn!(listener, reason = message, hint, "TLS certificate needs renewal");
        }
    }
    problems.retain(|listener, _| !reported.contains(listener));
    *reported = current.keys().cloned().collect();
    problems.extend(current);
}

/// Reloads or renews changed certificates for use by new connections. `present` returns the current listeners.
pub(crate) async fn watch_certificates(hub: Arc<Hub>, present: impl Fn() -> Vec<Arc<ListenerContext>>) {
    let mut warn_at = Instant::now();
    let mut reported = Vec::new();
    loop {
        // Read the listeners under the lock, so one that a reload has just removed is not added back.
        hub.diagnostics.certificates.lock().extend(present().iter().filter_map(|listener| listener.expiries()));
        if Instant::now() >= warn_at {
            warn_at += Duration::from_secs(DAY_S);
            present().iter().for_each(|listener| warn_about_expiry(&hub, listener));
        }
        report_problems(&hub, &mut reported, renew_certificates(&hub, present()).await);
        sleep(limits::CERTIFICATE_CHECK_INTERVAL).await;
        for listener in present() {
            let Some(tls) = listener.tls().cloned().filter(ListenerTls::files_changed) else { continue };
            let outcome = primer::frontend::system::spawn_blocking(move || tls.reload()).await;
            match outcome {
                Ok(Ok(true)) => {
                    tracing::info!(listener = listener.name(), "reloaded TLS certificates");
                    crate::blocking::run(true, || authorization::check_logins(&hub));
                }
                Ok(Ok(false)) => {}
                Ok(Err(error)) => {
                    let error = Diagnostic::from(error);
                    tracing::error!(
                        listener = listener.name(),
                        %error,
                        hint = error.hint.as_deref(),
                        "failed to reload TLS certificates; keeping previous certificates"
                    );
                }
                Err(error) => tracing::error!(listener = listener.name(), %error, "TLS certificate reload task failed"),
            }
        }
    }
}

/// Starts a connection, first handling the listener's PROXY header, TLS and WebSocket layers, if any.
pub(crate) fn enter<S>(acceptor: &Arc<Acceptor>, stream: S, mut origin: ConnectionOrigin)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let peer = origin.peer;
    if origin.listener.is_plain() {
        admit(acceptor, stream, origin);
        return;
    }
    let deadline = Instant::now() + acceptor.hub.settings.options().connect_timeout; // for everything before the session
    let Some(ticket) = count(acceptor, &mut origin) else { return };
    let acceptor = Arc::clone(acceptor);
    let heard = ActivityFlag::default();
    let stream = ActivityStream::new(stream, heard.clone());
    primer::frontend::system::spawn(async move {
        let arrival = Arc::clone(&origin.arrival);
        let entering = arrival.record_arrivals_during(async {
            tokio::select! {
                biased;
                entered = timeout_at(deadline, origin.pass(stream, &heard)) => entered,
                () = acceptor.hub.shutdown.begun() => Ok(Err("broker is shutting down".into())),
                () = ticket.evicted() => Ok(Err(CONNECTION_LIMIT.into())),
            }
        });
        match entering.await {
            Ok(Ok((stream, origin))) => serve(acceptor, stream, origin, ticket, deadline),
            Ok(Err(why)) => events::log_rejected_connection(&acceptor.hub.stats, peer, heard.has(), &why),
            Err(_) => {
                events::log_rejected_connection(&acceptor.hub.stats, peer, heard.has(), &"handshake timed out".into());
            }
        }
    });
}

/// Spawns the task for a byte stream. A stream that gets no [`HandshakeTicket`] is dropped unread.
pub(crate) fn admit<S>(acceptor: &Arc<Acceptor>, stream: S, mut origin: ConnectionOrigin)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    if let Some(ticket) = count(acceptor, &mut origin) {
        let deadline = Instant::now() + acceptor.hub.settings.options().connect_timeout;
        serve(Arc::clone(acceptor), stream, origin, ticket, deadline);
    }
}

/// Counts a connection. At the connection limit, returns `None` unless the client may turn out to be an administrator.
fn count(acceptor: &Acceptor, origin: &mut ConnectionOrigin) -> Option<HandshakeTicket> {
    let hub = &acceptor.hub;
    hub.stats.counters.totals.accepted.add(1);
    if let Some(counted) = ConnectionSlot::new(hub, origin) {
        return Some(HandshakeTicket::WithinLimit(counted));
    }
    hub.stats.counters.totals.shed.add(1);
    origin.is_over_limit = true;
    let can_authenticate = hub.access.authenticator.guard().is_some_and(AccessGuard::can_authenticate)
        || origin.listener.options().certificate_name != CertificateName::Unused;
    can_authenticate.then(|| acceptor.overflow.enter(origin.peer.ip()))?
}

/// Spawns the task that serves a byte stream from CONNECT until it closes.
fn serve<S: AsyncStream + 'static>(
    acceptor: Arc<Acceptor>,
    stream: S,
    origin: ConnectionOrigin,
    ticket: HandshakeTicket,
    deadline: Instant,
) {
    let span = connection_span(origin.peer);
    let opening = Box::pin(open(acceptor, stream, origin, ticket, deadline).instrument(span));
    tokio::spawn(ConnectionTask::Opening(opening));
}

/// Opens the session for a byte stream. Returns `None` if the handshake fails or the connection moves to another task.
async fn open<S: AsyncStream + 'static>(
    acceptor: Arc<Acceptor>,
    mut stream: S,
    origin: ConnectionOrigin,
    ticket: HandshakeTicket,
    deadline: Instant,
) -> Option<Connection<S>> {
    let hub = &acceptor.hub;
    let peer = origin.peer;
    if let Some((subject, unix_s)) = origin.certificate_expiry.as_deref() {
        hub.diagnostics.client_certificates.lock().record(subject, *unix_s);
    }
    let mut first = Vec::with_capacity(512);
    let has_sent_data = tokio::select! {
        biased;
        read = timeout_at(deadline, origin.arrival.record_arrivals_during(stream.read_buf(&mut first))) => matches!(read, Ok(Ok(1..))),
        () = ticket.evicted() => false,
        () = hub.shutdown.begun() => return None,
    };
    if !has_sent_data {
        events::log_rejected_connection(&hub.stats, peer, false, &"no data received".into());
        return None;
    }
    let result = tokio::select! {
        biased;
        result = timeout_at(deadline, handshake::perform_handshake(&acceptor, &mut stream, &origin, first)) => result,
        () = ticket.evicted() => Ok(Err(ConnectFailure::Refused(ReasonCode::SERVER_BUSY, CONNECTION_LIMIT.into()))),
        () = hub.shutdown.begun() => return None,
    };
    let admitted = match result {
        Ok(Ok(admitted)) => admitted,
        Ok(Err(ConnectFailure::Overtaken)) => {
            tracing::debug!("session taken over by a newer connection during handshake");
            return None;
        }
        Ok(Err(refusal)) => {
            events::log_rejected_connection(&hub.stats, peer, true, &refusal.into());
            return None;
        }
        Err(_) => {
            events::log_rejected_connection(
                &hub.stats,
                peer,
                true,
                &"timed out waiting for CONNECT to complete".into(),
            );
            return None;
        }
    };
    let counted = match ticket {
        HandshakeTicket::WithinLimit(counted) => counted,
        HandshakeTicket::OverLimit(handshake) => {
            drop(handshake);
            ConnectionSlot::reserved(hub, &origin)
        }
    };
    let Some(deposit) = admitted.offers_deflate.then(|| acceptor.reserve_decompressor()).flatten() else {
        return Some(begin(hub, stream, admitted, counted).await);
    };
    // The connection will detect a failed stream on its own.
    let _ = timeout_at(deadline, async { stream.write_all(&[ACCEPTANCE]).await.and(stream.flush().await) }).await;
    let stream: Box<dyn AsyncStream> = Box::new(InflateStream::new(stream));
    let task = ConnectionTask::Open(begin(hub, stream, admitted, counted).await);
    tokio::spawn(async move {
        task.await;
        drop(deposit);
    });
    None
}

/// Creates and announces the connection for an admitted client.
pub(crate) async fn begin<S: AsyncStream>(
    hub: &Arc<Hub>,
    stream: S,
    admitted: AdmittedClient,
    counted: ConnectionSlot,
) -> Connection<S> {
    let identity = Arc::clone(&admitted.identity);
    let terms = admitted.terms.clone();
    let session = Arc::clone(&admitted.session);
    // `connected` must not overtake the `disconnected` from a takeover. If there are no subscribers, the CONNACK
    // needn't wait for it.
    if events::is_watched_in_cluster(hub, &identity.client_id) {
        Box::pin(event_order::await_predecessor(&hub.plane, &hub.replication, &identity.client_id)).await;
    }
    let connection = Connection::new(Arc::clone(hub), stream, admitted, counted);
    hub.stats.counters.totals.logins.add(1);
    hub.stats.counters.totals.anonymous_logins.add(identity.proven().is_none().into());
    hub.stats.counters.totals.packets_sent.add(1);
    events::connected(hub, &session, &identity, &terms);
    connection
}
