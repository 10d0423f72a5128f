//! Sets up the layers between a listening socket and MQTT (PROXY header, TLS and WebSocket), and counts connections.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use parking_lot::Mutex;
use primer_diagnostic::Diagnostic;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    ClientName, ListenerTls, TlsError, proxy,
    silent_peers::ActivityFlag,
    tls::{ALPN_HTTP, ALPN_MQTT},
    websocket,
};
use crate::{
    access::{Credential, Identity, is_loopback},
    access_control::AccessControl,
    diagnostics::{expiry::CertificateExpiry, model::ListenerRow},
    lifecycle::arrival_order::{ArrivalCounter, ConnectionArrival},
    options::{Bind, CertificateName, ListenerOptions},
    session::{hub::Hub, reserve_state::OPERATOR_CONNECTIONS},
};

/// The peer address reported for Unix socket clients, which is localhost.
const UNIX_PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// A byte stream of any kind.
pub(crate) trait AsyncStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> AsyncStream for S {}

/// Options and state shared by a listener's connections. A reload replaces the listener with a successor, and each
/// connection keeps the one that admitted it.
#[derive(Debug)]
pub(crate) struct ListenerContext {
    options: ListenerOptions,
    tls: Option<ListenerTls>,
    lineage: Arc<ListenerLineage>,
}

/// State that a listener shares with its successors.
#[derive(Debug)]
struct ListenerLineage {
    /// Number of open connections, including those admitted by earlier listeners.
    connections: AtomicUsize,
    /// The currently active listener's options, or `None` once the socket is permanently closed.
    active: Mutex<Option<ListenerOptions>>,
}

impl ListenerContext {
    /// Creates a listener and reads its TLS files.
    pub(crate) fn new(options: ListenerOptions) -> Result<Self, TlsError> {
        let tls = load_tls(&options)?;
        Ok(Self::first(options, tls))
    }

    /// Returns the listener for streams provided by the host application.
    pub(crate) fn for_host_streams() -> Self {
        Self::first(ListenerOptions::on("program", Bind::IfPresent((Ipv4Addr::UNSPECIFIED, 0).into())), None)
    }

    /// Creates a listener without a predecessor.
    fn first(options: ListenerOptions, tls: Option<ListenerTls>) -> Self {
        let lineage = ListenerLineage { connections: AtomicUsize::new(0), active: Mutex::new(Some(options.clone())) };
        Self { options, tls, lineage: Arc::new(lineage) }
    }

    /// Creates a listener that can [succeed](Self::succeed) this one on its socket. If the TLS options are unchanged,
    /// it keeps the certificates and the resumable TLS sessions.
    pub(crate) fn successor(&self, options: ListenerOptions) -> Result<Self, TlsError> {
        let is_same = options.tls == self.options.tls && alpn(&options) == alpn(&self.options);
        let tls = if is_same { self.tls.clone() } else { load_tls(&options)? };
        Ok(Self { options, tls, lineage: Arc::clone(&self.lineage) })
    }

    pub(crate) const fn has_tls(&self) -> bool {
        self.tls.is_some()
    }

    /// Makes this the active listener, so its options also apply to its predecessors' clients.
    pub(crate) fn succeed(&self) {
        *self.lineage.active.lock() = Some(self.options.clone());
    }

    /// Retires the listener and its predecessors, so none of their clients may stay.
    pub(crate) fn retire(&self) {
        *self.lineage.active.lock() = None;
    }

    /// Returns true if the currently active listener is certain to also admit this listener's client. Otherwise, a
    /// reload disconnects the client.
    pub(crate) fn keeps(&self, client: &Identity) -> bool {
        let active = self.lineage.active.lock();
        let Some(active) = active.as_ref() else { return false };
        let is_login_allowed = if client.is_operator {
            active.trusts_operators
        } else {
            // A client without a verified username may only stay if the listener now allows anonymous clients, or if
            // that setting is unchanged.
            let is_as_permissive = [Some(true), self.options.allow_anonymous].contains(&active.allow_anonymous);
            is_as_permissive || client.proven().is_some()
        };
        is_login_allowed && active.accepts_all_clients_of(&self.options)
    }

    /// Returns true if the listener has become a *realm*, or stopped being one, since it admitted a client. A realm is
    /// a listener with its own users and access rules.
    pub(crate) fn has_realm_changed(&self, access: &AccessControl, client: &Identity) -> bool {
        let had_realm = client.grant.as_ref().is_some_and(|grant| grant.realm.is_some());
        had_realm != access.authenticator.is_realm(self.name())
    }

    /// Returns the listener's status row for a bound address or path. `place` is `None` while the address is
    /// unavailable.
    pub(crate) fn row(&self, place: Option<String>) -> ListenerRow {
        let ListenerOptions { name, bind, connections_max, .. } = &self.options;
        ListenerRow {
            name: name.clone(),
            is_open: place.is_some(),
            bind: place.unwrap_or_else(|| bind.to_string()),
            connections: self.lineage.connections.load(Ordering::Relaxed) as u64,
            connections_max: *connections_max as u64,
            certificate_ends_unix_s: self.tls().map(ListenerTls::expires_at_s),
        }
    }

    pub(crate) const fn options(&self) -> &ListenerOptions {
        &self.options
    }

    /// Returns the listener's name and the expiry times of its certificate files.
    pub(crate) fn expiries(&self) -> Option<(String, Vec<CertificateExpiry>)> {
        Some((self.name().to_owned(), self.tls()?.expiries()))
    }

    pub(crate) fn tls(&self) -> Option<&ListenerTls> {
        self.tls.as_ref()
    }

    pub(crate) fn name(&self) -> &str {
        &self.options.name
    }

    pub(crate) fn allow_anonymous(&self) -> Option<bool> {
        self.options.allow_anonymous
    }

    /// Returns true if a client's username replaces its client ID.
    pub(crate) fn names_clients_by_user(&self) -> bool {
        self.options.names_clients_by_user
    }

    /// Returns the names of the transport layers, for display.
    pub(crate) fn over(&self) -> &'static str {
        match (&self.options.websocket, &self.options.tls) {
            (None, None) => "",
            (None, Some(_)) => "TLS",
            (Some(_), None) => "WebSocket",
            (Some(_), Some(_)) => "secure WebSocket",
        }
    }

    /// Returns true if MQTT runs directly on the byte stream.
    pub(crate) fn is_plain(&self) -> bool {
        self.options.proxies.is_empty() && self.options.tls.is_none() && self.options.websocket.is_none()
    }

    /// Returns true if the peer may send a PROXY header. Any peer on a Unix socket may, since it is a local process.
    fn trusts(&self, peer: SocketAddr) -> bool {
        matches!(self.options.bind, Bind::Unix { .. } | Bind::GivenUnix(_))
            || self.options.proxies.iter().any(|network| network.contains(&peer.ip()))
    }
}

const fn alpn(options: &ListenerOptions) -> &'static str {
    if options.websocket.is_some() { ALPN_HTTP } else { ALPN_MQTT }
}

fn load_tls(options: &ListenerOptions) -> Result<Option<ListenerTls>, TlsError> {
    options.tls.as_ref().map(|tls| ListenerTls::load(tls, alpn(options))).transpose()
}

/// Where a connection came from.
#[derive(Debug, Clone)]
pub(crate) struct ConnectionOrigin {
    pub(crate) peer: SocketAddr,
    pub(crate) listener: Arc<ListenerContext>,
    /// The username from a client certificate, if the listener authenticates with certificates.
    pub(crate) certified: Option<Arc<str>>,
    /// The client's certificate, whether or not it provides the username.
    pub(crate) credential: Credential,
    /// Subject of the client certificate, and its expiry in seconds since the Unix epoch.
    pub(crate) certificate_expiry: Option<Arc<(String, i64)>>,
    /// True if the client is a local process.
    pub(crate) is_local: bool,
    /// Arrival order of the connection and its bytes.
    pub(crate) arrival: Arc<ConnectionArrival>,
    /// True if the client is a broker operator on a listener that trusts operators.
    pub(crate) is_operator: bool,
    /// True if the connection exceeds a connection limit, so that only an administrator may log in.
    pub(crate) is_over_limit: bool,
}

impl ConnectionOrigin {
    /// Returns the address that failed logins are counted against. Unix socket clients have their own, so guesses over
    /// local TCP, or through a local proxy, don't throttle the operator.
    pub(crate) fn throttle_address(&self) -> IpAddr {
        match self.listener.options.bind {
            Bind::Unix { .. } | Bind::GivenUnix(_) if self.peer == UNIX_PEER => Ipv6Addr::UNSPECIFIED.into(),
            _ => self.peer.ip(),
        }
    }

    pub(crate) fn new(order: &Arc<ArrivalCounter>, peer: SocketAddr, listener: Arc<ListenerContext>) -> Self {
        let arrival = ConnectionArrival::new(order);
        Self {
            peer,
            listener,
            certified: None,
            credential: Credential::default(),
            certificate_expiry: None,
            is_local: is_loopback(peer),
            is_operator: false,
            is_over_limit: false,
            arrival,
        }
    }

    /// Like [`Self::new`], for a Unix socket. `is_from_operator` is true if the peer is root or the socket's owner.
    pub(crate) fn from_unix_socket(
        order: &Arc<ArrivalCounter>,
        is_from_operator: bool,
        listener: Arc<ListenerContext>,
    ) -> Self {
        let is_operator = is_from_operator && listener.options.trusts_operators && listener.options.proxies.is_empty();
        Self { is_operator, ..Self::new(order, UNIX_PEER, listener) }
    }

    /// Negotiates the layers that precede MQTT. Returns the MQTT byte stream, and this origin updated with what the
    /// layers revealed about the client. The caller applies the timeout.
    ///
    /// `activity` records whether the peer has sent anything, which distinguishes a failed client from a probe.
    pub(crate) async fn pass<S: AsyncStream + 'static>(
        mut self,
        stream: S,
        activity: &ActivityFlag,
    ) -> Result<(Box<dyn AsyncStream>, Self), Diagnostic> {
        let mut stream: Box<dyn AsyncStream> = Box::new(stream);
        let options = &self.listener.options;
        if !options.proxies.is_empty() {
            if !self.listener.trusts(self.peer) {
                activity.note(); // log the connection as denied, even if the peer sends nothing
                return Err("address is not a trusted proxy for this listener".into());
            }
            let header = proxy::read(&mut stream).await?;
            activity.reset_activity(); // a proxy sends its header even for a probe
            self.peer = header.source.unwrap_or(self.peer);
            self.is_local = header.source.is_some_and(is_loopback);
            if options.certificate_name == CertificateName::Common {
                self.certified = header.common_name.map(Into::into);
            }
        }
        if let Some(tls) = &self.listener.tls {
            let (inner, name) = tls.accept(stream).await.map_err(tls_failure)?;
            stream = Box::new(inner);
            if let Some(name) = name {
                self.credential = name.credential.clone();
                self.certificate_expiry = Some(Arc::new((name.subject.clone(), name.expires_at_s)));
                self.certified = certificate_username(name, options.certificate_name)?.or(self.certified);
            }
        }
        if let Some(websocket) = &options.websocket {
            let inner = websocket::accept(stream, websocket).await?;
            // A web page's author or a proxy's client may be anywhere, even if the browser or proxy runs locally.
            self.is_local &= !inner.is_indirect();
            self.is_operator &= !inner.is_indirect();
            stream = Box::new(inner);
        }
        Ok((stream, self))
    }
}

/// Converts a TLS handshake error, preserving its hint.
pub(super) fn tls_failure(error: io::Error) -> Diagnostic {
    let cause = error.downcast::<Diagnostic>().unwrap_or_else(|other| Diagnostic::new(other.to_string()));
    cause.context("TLS handshake failed")
}

/// Returns the username from a certificate. A certificate without the required name is rejected, because the client
/// could then choose any username.
fn certificate_username(name: ClientName, which: CertificateName) -> Result<Option<Arc<str>>, Diagnostic> {
    let name = match which {
        CertificateName::Unused => return Ok(None),
        CertificateName::Common => name.common,
        CertificateName::Subject => Some(name.subject),
    };
    match name.filter(|name| !name.is_empty()) {
        Some(name) => Ok(Some(name.into())),
        None => Err("client certificate has no name that can be used as the username".into()),
    }
}

/// Counts a connection until dropped.
///
/// The *reserve* lets operators and administrators connect to a broker that is at its connection limit. An operator is
/// root or the socket's owner on a trusted Unix socket. An administrator is a user who may manage the broker.
#[derive(Debug)]
pub(crate) enum ConnectionSlot {
    Regular(ConnectionCount),
    /// Boxed, so that the enum needs no tag and the task of every connection stays within its allocation size.
    Reserved(Box<OperatorCount>),
}

/// Includes one connection in the broker's and the listener's counts.
#[derive(Debug)]
pub(crate) struct ConnectionCount {
    hub: Arc<Hub>,
    listener: Arc<ListenerContext>,
}

/// An operator's or remote administrator's connection beyond the limits.
#[derive(Debug)]
pub(crate) struct OperatorCount {
    count: ConnectionCount,
    /// True if the connection counts toward `reserve.administrators`, rather than `reserve.operators`.
    is_administrator: bool,
}

impl ConnectionSlot {
    /// Returns `None` if the broker or the listener is at its connection limit, unless an operator can use the reserve.
    pub(crate) fn new(hub: &Arc<Hub>, origin: &ConnectionOrigin) -> Option<Self> {
        let listener = &origin.listener;
        let listener_count = listener.lineage.connections.fetch_add(1, Ordering::Relaxed) + 1;
        let broker_count = hub.stats.connections.up();
        // Dropping this reverts the counts.
        let count = ConnectionCount { hub: Arc::clone(hub), listener: Arc::clone(listener) };
        // An operator uses the reserve first, even below the limits, and is treated like any client once it is full.
        let take = |taken| (taken < OPERATOR_CONNECTIONS).then_some(taken + 1);
        if origin.is_operator && hub.reserve.operators.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok() {
            return Some(Self::Reserved(Box::new(OperatorCount { count, is_administrator: false })));
        }
        let fits = broker_count <= connections_max(hub) && listener_count <= listener.options.connections_max;
        fits.then_some(Self::Regular(count))
    }

    /// Counts the connection of an administrator who has been admitted beyond the limits.
    pub(crate) fn reserved(hub: &Arc<Hub>, origin: &ConnectionOrigin) -> Self {
        hub.reserve.administrators.fetch_add(1, Ordering::Relaxed);
        origin.listener.lineage.connections.fetch_add(1, Ordering::Relaxed);
        hub.stats.connections.up();
        let count = ConnectionCount { hub: Arc::clone(hub), listener: Arc::clone(&origin.listener) };
        Self::Reserved(Box::new(OperatorCount { count, is_administrator: true }))
    }

    pub(crate) fn listener(&self) -> &ListenerContext {
        match self {
            Self::Regular(count) => &count.listener,
            Self::Reserved(operator) => &operator.count.listener,
        }
    }
}

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        self.hub.stats.connections.down();
        self.listener.lineage.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Drop for OperatorCount {
    fn drop(&mut self) {
        let reserve = &self.count.hub.reserve;
        if self.is_administrator { &reserve.administrators } else { &reserve.operators }
            .fetch_sub(1, Ordering::Relaxed);
    }
}

/// Returns the broker's connection limit, plus the operator connections that currently use the reserve.
pub(crate) fn connections_max(hub: &Hub) -> u64 {
    let reserved = hub.reserve.operators.load(Ordering::Relaxed) + hub.reserve.administrators.load(Ordering::Relaxed);
    hub.settings.options().connections_max.saturating_add(reserved) as u64
}
