//! Listeners, which accept connections within the limits and start a task for each.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use primer_diagnostic::Diagnostic;
use primer_dial::deflate::{ACCEPTANCE, Inflating};
use primer_mqtt::ReasonCode;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{Instant, sleep, timeout_at},
};
use tracing::Instrument;

use super::{Acceptor, admission::CONNECTION_LIMIT, connect_packet::Refusal, handshake, overflow::Ticket};
use crate::{
    access::{Guard, connection_span},
    connection::{Connection, admitted::Admitted, task::ConnectionTask},
    lifecycle::events,
    limits,
    options::CertificateName,
    replication::event_order,
    session::{authorization, hub::Hub},
    transport::{
        Tls,
        origin::{Counted, Listener, Origin, Stream},
        silent_peers::{ActivityFlag, ActivityStream},
    },
};

const DAY_S: u64 = 24 * 3600;

/// Logs a warning for each certificate of the listener that has expired or is about to.
fn warn_of_expiry(hub: &Hub, listener: &Listener) {
    for expiry in listener.tls().map(Tls::expiries).unwrap_or_default() {
        if let Some(alarm) = expiry.alarm(&format!("listener {}", listener.name()), hub.plane.clock.unix_ms()) {
            tracing::warn!(reason = alarm.text, hint = alarm.hint, "TLS certificate needs renewal");
        }
    }
}

/// Lets the host program renew the listeners' certificates. Returns the remaining problems, by listener name.
async fn renew_certificates(hub: &Hub, listeners: Vec<Arc<Listener>>) -> BTreeMap<String, Diagnostic> {
    let renewer = hub.certificate_renewal.renewer.get().cloned();
    let Some(renewer) = renewer.filter(|_| listeners.iter().any(|listener| listener.tls().is_some())) else {
        return BTreeMap::new();
    };
    let node = hub.plane.node.clone();
    let renew = move || {
        let problem = |listener: &Arc<Listener>| {
            let problem = listener.tls()?.renew(|path, certificate| renewer.check(&node, path, certificate))?;
            Some((listener.name().to_owned(), problem))
        };
        listeners.iter().filter_map(problem).collect()
    };
    primer::internal::system::spawn_blocking(renew).await.unwrap_or_default()
}

/// Replaces the problems of the listeners in `reported` with `current`, and logs the new ones.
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

/// Loads or renews certificates that have changed, for new connections. `present` returns the listeners.
pub(crate) async fn watch_certificates(hub: Arc<Hub>, present: impl Fn() -> Vec<Arc<Listener>>) {
    let mut warn_at = Instant::now();
    let mut reported = Vec::new();
    loop {
        // The listeners are read under the lock, so that no listener returns that a reload has just removed.
        hub.diagnostics.certificates.lock().extend(present().iter().filter_map(|listener| listener.expiries()));
        if Instant::now() >= warn_at {
            warn_at += Duration::from_secs(DAY_S);
            present().iter().for_each(|listener| warn_of_expiry(&hub, listener));
        }
        report_problems(&hub, &mut reported, renew_certificates(&hub, present()).await);
        sleep(limits::CERTIFICATE_LOOK_INTERVAL).await;
        for listener in present() {
            let Some(tls) = listener.tls().cloned().filter(Tls::files_changed) else { continue };
            let outcome = primer::internal::system::spawn_blocking(move || tls.reload()).await;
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

/// Starts a connection. If the listener has a PROXY header, TLS or WebSocket, these layers come first.
pub(crate) fn enter<S>(acceptor: &Arc<Acceptor>, stream: S, mut origin: Origin)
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
    primer::internal::system::spawn(async move {
        let arrival = Arc::clone(&origin.arrival);
        let entering = arrival.note_in(async {
            tokio::select! {
                biased;
                entered = timeout_at(deadline, origin.pass(stream, &heard)) => entered,
                () = acceptor.hub.shutdown.begun() => Ok(Err("broker is shutting down".into())),
                () = ticket.evicted() => Ok(Err(CONNECTION_LIMIT.into())),
            }
        });
        match entering.await {
            Ok(Ok((stream, origin))) => serve(acceptor, stream, origin, ticket, deadline),
            Ok(Err(why)) => events::turned_away(&acceptor.hub.stats, peer, heard.has(), &why),
            Err(_) => events::turned_away(&acceptor.hub.stats, peer, heard.has(), &"handshake timed out".into()),
        }
    });
}

/// Starts the task of a byte stream. A stream that gets no [`Ticket`] is dropped unread.
pub(crate) fn admit<S>(acceptor: &Arc<Acceptor>, stream: S, mut origin: Origin)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    if let Some(ticket) = count(acceptor, &mut origin) {
        let deadline = Instant::now() + acceptor.hub.settings.options().connect_timeout;
        serve(Arc::clone(acceptor), stream, origin, ticket, deadline);
    }
}

/// Counts a connection. At the connection limit, returns `None` unless the client may turn out to be an administrator.
fn count(acceptor: &Acceptor, origin: &mut Origin) -> Option<Ticket> {
    let hub = &acceptor.hub;
    hub.stats.counters.totals.accepted.add(1);
    if let Some(counted) = Counted::new(hub, origin) {
        return Some(Ticket::WithinLimit(counted));
    }
    hub.stats.counters.totals.shed.add(1);
    origin.is_over_limit = true;
    let can_authenticate = hub.access.authenticator.guard().is_some_and(Guard::can_authenticate)
        || origin.listener.options().certificate_name != CertificateName::Unused;
    can_authenticate.then(|| acceptor.overflow.enter(origin.peer.ip()))?
}

/// Starts the task that serves a byte stream from its CONNECT to its end.
fn serve<S: Stream + 'static>(acceptor: Arc<Acceptor>, stream: S, origin: Origin, ticket: Ticket, deadline: Instant) {
    let span = connection_span(origin.peer);
    let opening = Box::pin(open(acceptor, stream, origin, ticket, deadline).instrument(span));
    tokio::spawn(ConnectionTask::Opening(opening));
}

/// Opens the session of a byte stream. Returns `None` if the handshake fails, or if another task takes the connection.
async fn open<S: Stream + 'static>(
    acceptor: Arc<Acceptor>,
    mut stream: S,
    origin: Origin,
    ticket: Ticket,
    deadline: Instant,
) -> Option<Connection<S>> {
    let hub = &acceptor.hub;
    let peer = origin.peer;
    if let Some((subject, unix_s)) = origin.certificate_expiry.as_deref() {
        hub.diagnostics.client_certificates.lock().record(subject, *unix_s);
    }
    let mut first = Vec::with_capacity(512);
    let has_spoken = tokio::select! {
        biased;
        read = timeout_at(deadline, origin.arrival.note_in(stream.read_buf(&mut first))) => matches!(read, Ok(Ok(1..))),
        () = ticket.evicted() => false,
        () = hub.shutdown.begun() => return None,
    };
    if !has_spoken {
        events::turned_away(&hub.stats, peer, false, &"no data received".into());
        return None;
    }
    let shaken = tokio::select! {
        biased;
        shaken = timeout_at(deadline, handshake::shake(&acceptor, &mut stream, &origin, first)) => shaken,
        () = ticket.evicted() => Ok(Err(Refusal::Refused(ReasonCode::SERVER_BUSY, CONNECTION_LIMIT.into()))),
        () = hub.shutdown.begun() => return None,
    };
    let admitted = match shaken {
        Ok(Ok(admitted)) => admitted,
        Ok(Err(Refusal::Overtaken)) => {
            tracing::debug!("session taken over by a newer connection during handshake");
            return None;
        }
        Ok(Err(refusal)) => {
            events::turned_away(&hub.stats, peer, true, &refusal.into());
            return None;
        }
        Err(_) => {
            events::turned_away(&hub.stats, peer, true, &"timed out waiting for CONNECT to complete".into());
            return None;
        }
    };
    let counted = match ticket {
        Ticket::WithinLimit(counted) => counted,
        Ticket::OverLimit(handshake) => {
            drop(handshake);
            Counted::reserved(hub, &origin)
        }
    };
    let Some(deposit) = admitted.offers_deflate.then(|| acceptor.reserve_decompressor()).flatten() else {
        return Some(begin(hub, stream, admitted, counted).await);
    };
    // The connection notices by itself if the stream has failed.
    let _ = timeout_at(deadline, async { stream.write_all(&[ACCEPTANCE]).await.and(stream.flush().await) }).await;
    let stream: Box<dyn Stream> = Box::new(Inflating::new(stream));
    let task = ConnectionTask::Open(begin(hub, stream, admitted, counted).await);
    tokio::spawn(async move {
        task.await;
        drop(deposit);
    });
    None
}

/// Creates the connection of an admitted client, and announces it.
pub(crate) async fn begin<S: Stream>(hub: &Arc<Hub>, stream: S, admitted: Admitted, counted: Counted) -> Connection<S> {
    let identity = Arc::clone(&admitted.identity);
    let terms = admitted.terms.clone();
    let session = Arc::clone(&admitted.session);
    // `connected` must not overtake the `disconnected` of a takeover. Without subscribers, no CONNACK waits for that.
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
