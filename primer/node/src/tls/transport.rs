//! Encrypted TCP connections between nodes.

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use primer_diagnostic::Diagnostic;
use rustls::pki_types::ServerName;
use socket2::{Domain, Socket, Type};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::{Mutex, mpsc},
    task::{AbortHandle, JoinHandle},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector, server::TlsStream};

use super::{
    keyring::{self, AuditCallback, Keyring},
    keys::{NodeKey, PROOF_BYTES, Secret, channel_binding, fingerprint, node_id_for_key},
    resolver::Resolver,
    token::{ACCEPTED, Tokens},
};
use crate::{
    cluster::{ACCEPT_PAUSE, ConnectFuture, NodeId, OWN_TABLE, PeerStream, Transport, hint_of},
    node::Node,
};

/// Default port for connections between nodes.
pub const CLUSTER_PORT: u16 = 7883;

/// The entry in [`OWN_TABLE`] that holds the node's private key. Without it, the node starts as a new member.
const KEY_ENTRY: &str = "key";

/// Maximum number of concurrent handshakes. Beyond this, a new connection aborts the oldest handshake, so idle
/// unauthenticated connections can't lock out real nodes.
const HANDSHAKES_MAX: usize = 64;

/// Minimum interval between warnings about rejected connections.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum unsent data that the kernel buffers per connection: 64 KiB. Heartbeats queue up behind it.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// Maximum number of connections that the kernel queues for `accept`.
const BACKLOG: i32 = 128;

pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// TLS server name used by connections that only redeem a token.
const REDEEM_NAME: &str = "invitation.primer";

/// Maximum number of secrets to try per dial. A member that has missed more rotations can still connect by dialing in
/// itself.
const SECRETS_TRIED_MAX: usize = 8;

/// Maximum number of accepted connections waiting for the node to pick them up.
const ACCEPTED_MAX: usize = 16;

/// A node's encrypted transport.
#[derive(Debug)]
pub struct TlsTransport {
    ends: Arc<Handshaker>,
    accepted: Mutex<mpsc::Receiver<PeerStream>>,
    listening: JoinHandle<()>,
    resolver: Resolver,
    /// Address of the last node that rejected all of this node's secrets.
    refused_at: parking_lot::Mutex<Option<String>>,
}

/// The key and secrets that this node uses in handshakes.
#[derive(Debug)]
struct Handshaker {
    key: NodeKey,
    keyring: Keyring,
    tokens: Arc<Tokens>,
    /// The address that this node listens on.
    at: SocketAddr,
}

impl TlsTransport {
    /// Listens on `address` using the node's key, which is generated on first use. The listener task runs until the
    /// transport is dropped. `secret` must not be a token; call [`redeem`](super::redeem) first.
    ///
    /// # Errors
    /// Fails if the address cannot be bound, or if the operating system can't provide random bytes for a key.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn listen(
        node: &Node,
        address: SocketAddr,
        secret: Secret,
        tokens: Arc<Tokens>,
        audit: AuditCallback,
    ) -> io::Result<Self> {
        let key = key_of(node)?;
        keyring::discard_foreign_secrets(node, &secret).map_err(io::Error::other)?;
        Self::bind(address, key, Keyring { given: secret, node: Arc::downgrade(&node.parts), audit }, tokens)
    }

    fn bind(address: SocketAddr, key: NodeKey, keyring: Keyring, tokens: Arc<Tokens>) -> io::Result<Self> {
        let listener = listen_on(address).or_else(|error| match address {
            // Fall back to IPv4 on machines without IPv6.
            SocketAddr::V6(v6) if v6.ip().is_unspecified() && error.kind() != io::ErrorKind::AddrInUse => {
                listen_on((Ipv4Addr::UNSPECIFIED, v6.port()).into())
            }
            _ => Err(error),
        })?;
        let ends = Arc::new(Handshaker { key, keyring, tokens, at: listener.local_addr()? });
        let (sender, accepted) = mpsc::channel(ACCEPTED_MAX);
        let listening = crate::system::spawn(run(listener, Arc::clone(&ends), sender));
        Ok(Self { ends, accepted: accepted.into(), listening, resolver: Resolver::default(), refused_at: None.into() })
    }

    /// Checks that a cluster node is reachable at one of the addresses.
    ///
    /// # Errors
    /// Returns the error for the last address.
    pub async fn find_any(&self, addresses: &[String]) -> Result<(), Diagnostic> {
        let mut last = String::new();
        for address in addresses {
            let why = match timeout(HANDSHAKE_TIMEOUT, self.dial(address)).await {
                Ok(Ok(peer)) if peer.node == self.node() => "address belongs to this broker".to_owned(),
                Ok(Ok(_)) => return Ok(()),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "connection timed out".to_owned(),
            };
            last = format!("failed to connect to a cluster node at {address}: {why}");
        }
        let hint = "check that the other node is running, and compare the secret with the output of \
                    `primer cluster secret` on that node";
        Err(Diagnostic::new(last).with_hint(hint))
    }

    /// Returns the rejection if at least one node responds and none accepts the secret.
    pub async fn find_secret_rejection(&self, addresses: &[String]) -> Option<Diagnostic> {
        let mut refusal = None;
        for address in addresses {
            match timeout(HANDSHAKE_TIMEOUT, self.dial(address)).await {
                Ok(Ok(peer)) if peer.node != self.node() => return None,
                Ok(Err(error)) if error.kind() == io::ErrorKind::PermissionDenied => refusal = Some(error),
                _ => {}
            }
        }
        refusal.map(|error| Diagnostic { message: error.to_string(), hint: hint_of(&error) })
    }

    /// Returns the address of the last dialed node that rejected this node's secret.
    pub(crate) fn refused_at(&self) -> Option<String> {
        self.refused_at.lock().clone()
    }

    /// Returns the address that the node listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.ends.at
    }
}

impl Drop for TlsTransport {
    fn drop(&mut self) {
        self.listening.abort();
    }
}

impl Transport for TlsTransport {
    fn node(&self) -> NodeId {
        self.ends.key.node
    }

    fn host_names(&self) -> Vec<String> {
        let (name, port) = (crate::system::host_name(), self.ends.at.port());
        // A node bound to a specific address can't be reached at a new one.
        if !self.ends.at.ip().is_unspecified() || name == "localhost" {
            return Vec::new();
        }
        let multicast = (!name.contains('.')).then(|| format!("{name}.local:{port}"));
        std::iter::once(format!("{name}:{port}")).chain(multicast).collect()
    }

    fn dial<'t>(&'t self, address: &'t str) -> ConnectFuture<'t> {
        Box::pin(async move {
            let sockets = self.resolver.resolve(with_port(address)).await?;
            // A member that missed a rotation only knows an older secret.
            for rotations_missed in 0..SECRETS_TRIED_MAX {
                let stream = TcpStream::connect(sockets.as_slice()).await?;
                match timeout(HANDSHAKE_TIMEOUT, self.ends.greet(stream, rotations_missed)).await? {
                    Ok(Some(peer)) => return Ok(peer),
                    Ok(None) => {}
                    Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
                    Err(error) => return Err(error),
                }
            }
            *self.refused_at.lock() = Some(address.to_owned());
            Err(wrong_secret())
        })
    }

    fn accept(&self) -> ConnectFuture<'_> {
        Box::pin(async {
            match self.accepted.lock().await.recv().await {
                Some(peer) => Ok(peer),
                None => std::future::pending().await, // the node is stopping
            }
        })
    }
}

fn listen_on(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?; // by default, `::` excludes IPv4 on Windows
    }
    // Lets a restart ignore connections in TIME_WAIT. On Windows, this option would let two nodes share the port.
    socket.set_reuse_address(cfg!(unix))?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Returns the node's key, generating one if necessary.
pub(super) fn key_of(node: &Node) -> io::Result<NodeKey> {
    let table = node.table(OWN_TABLE);
    if let Some(known) = table.get(KEY_ENTRY).and_then(|bytes| NodeKey::read(&bytes)) {
        return Ok(known);
    }
    let bytes =
        NodeKey::generate().ok_or_else(|| io::Error::other("failed to get random bytes from the operating system"))?;
    // The next commit makes the row durable.
    let _ = table.set(KEY_ENTRY, Some(&bytes)).map_err(io::Error::other)?;
    NodeKey::read(&bytes).ok_or_else(|| io::Error::other("failed to load generated node key"))
}

async fn run(listener: TcpListener, ends: Arc<Handshaker>, accepted: mpsc::Sender<PeerStream>) {
    let mut handshakes: VecDeque<AbortHandle> = VecDeque::new();
    let refusals = Arc::new(RejectionLog::default());
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "failed to accept cluster connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let ends = Arc::clone(&ends);
        let accepted = accepted.clone();
        let refusals = Arc::clone(&refusals);
        let handshake = crate::system::spawn(async move {
            match timeout(HANDSHAKE_TIMEOUT, ends.welcome(stream)).await {
                Ok(Ok(Some(peer))) => drop(accepted.send(peer).await),
                Ok(Ok(None)) => {}
                Ok(Err(error)) => refusals.log_rejection(address, &error),
                Err(_) => tracing::debug!(peer = %address, "cluster handshake timed out"),
            }
        });
        handshakes.retain(|handshake| !handshake.is_finished());
        handshakes.push_back(handshake.abort_handle());
        if handshakes.len() > HANDSHAKES_MAX {
            handshakes.pop_front().into_iter().for_each(|oldest| oldest.abort());
        }
    }
}

/// When a rejection was last logged, and how many have been suppressed since.
#[derive(Debug, Default)]
struct RejectionLog(parking_lot::Mutex<Option<(Instant, u64)>>);

impl RejectionLog {
    /// Logs a rejected connection, at most once per [`LOG_INTERVAL`].
    fn log_rejection(&self, address: SocketAddr, error: &io::Error) {
        let mut last = self.0.lock();
        if let Some((logged_at, more)) = last.as_mut().filter(|(logged_at, _)| logged_at.elapsed() < LOG_INTERVAL) {
            *more += 1;
            tracing::debug!(peer = %address, %error, ?logged_at, "rejected cluster connection");
            return;
        }
        let more = last.map_or(0, |(_, more)| more);
        *last = Some((Instant::now(), 0));
        drop(last);
        let suppressed = (more > 0).then_some(more);
        let hint = hint_of(error);
        tracing::warn!(peer = %address, %error, suppressed, hint, "rejected cluster connection");
    }
}

impl Handshaker {
    /// Performs the handshake on an outgoing connection, using the newest secret or an older one. Returns `None` if the
    /// peer doesn't know that secret and there is an older one to try.
    async fn greet(&self, stream: TcpStream, rotations_missed: usize) -> io::Result<Option<PeerStream>> {
        let (address, reached_at) = self.addresses(&stream)?;
        let name = ServerName::try_from("primer").map_err(io::Error::other)?;
        let mut stream = TlsConnector::from(Arc::clone(&self.key.client)).connect(name, stream).await?;
        let (node, binding) = identify(stream.get_ref().1)?;
        let secrets = self.keyring.secrets_for(node);
        let (secret, older) = secrets.get(rotations_missed..).and_then(<[_]>::split_first).ok_or_else(wrong_secret)?;
        stream.write_all(&secret.prove(&binding, true)).await?;
        stream.flush().await?;
        match read_proof(&mut stream, std::slice::from_ref(secret), &binding, false).await {
            Ok(_) => Ok(Some(PeerStream { stream: Box::new(stream), node, address, reached_at })),
            Err(_) if !older.is_empty() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Performs the handshake on an incoming connection, replying only if the peer knows a secret. Returns `None` if
    /// the peer only connected to redeem a token.
    async fn welcome(&self, stream: TcpStream) -> io::Result<Option<PeerStream>> {
        let (address, reached_at) = self.addresses(&stream)?;
        let from = stream.peer_addr()?.ip();
        let mut stream = TlsAcceptor::from(Arc::clone(&self.key.server)).accept(stream).await?;
        if stream.get_ref().1.server_name() == Some(REDEEM_NAME) {
            return self.answer_token(stream, from).await.map(|()| None);
        }
        let (node, binding) = identify(stream.get_ref().1)?;
        let secrets = self.keyring.secrets_for(node);
        let secret = read_proof(&mut stream, &secrets, &binding, true).await;
        if node != self.key.node {
            self.keyring.audit(node, from, secret.is_ok());
        }
        stream.write_all(&secret?.prove(&binding, false)).await?;
        stream.flush().await?;
        Ok(Some(PeerStream { stream: Box::new(stream), node, address, reached_at }))
    }

    /// Sends the cluster secret to a node that proves it has a valid token, or the reason for rejection otherwise.
    async fn answer_token(&self, mut stream: TlsStream<TcpStream>, from: IpAddr) -> io::Result<()> {
        let (node, binding) = identify(stream.get_ref().1)?;
        let by = fingerprint(peer_key(stream.get_ref().1)?);
        let mut proof = [0; PROOF_BYTES];
        stream.read_exact(&mut proof).await?;
        let secret = self.keyring.newest();
        let claimed = self.tokens.claim(&binding, &proof, &by, &secret);
        let (reply, what) = match claimed {
            Ok(()) => ([&[ACCEPTED], secret.reveal().as_bytes()].concat(), "redeemed an invitation".to_owned()),
            Err(rejection) => (vec![rejection as u8], format!("failed to authenticate: {}", rejection.diagnostic())),
        };
        (self.keyring.audit)(node, from, claimed.is_ok(), &what);
        stream.write_all(&reply).await?;
        stream.shutdown().await?;
        claimed.map_err(|rejection| io::Error::new(io::ErrorKind::PermissionDenied, rejection.diagnostic()))
    }

    /// Returns the peer's address, and the address at which other nodes on the same network can reach this one.
    fn addresses(&self, stream: &TcpStream) -> io::Result<(String, Option<String>)> {
        stream.set_nodelay(true)?;
        #[cfg(target_os = "linux")]
        // Old kernels lack this option. Without it, heartbeats only wait longer behind bulk data.
        let _ = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        let is_open = |ip: &IpAddr| self.at.ip().is_unspecified() || self.at.ip() == *ip;
        let here = Some(stream.local_addr()?.ip().to_canonical()).filter(is_open);
        let reached_at = here.map(|ip| SocketAddr::new(ip, self.at.port()).to_string());
        Ok((stream.peer_addr()?.to_string(), reached_at))
    }
}

/// Proves possession of a token to the node at `address`, provided that its key has the `pinned` fingerprint. Returns
/// the status byte and the rest of the reply.
pub(super) async fn present_token(
    key: &NodeKey,
    address: &str,
    token: &Secret,
    pinned: &str,
) -> io::Result<(u8, String)> {
    let stream = TcpStream::connect(with_port(address)).await?;
    let name = ServerName::try_from(REDEEM_NAME).map_err(io::Error::other)?;
    let mut stream = TlsConnector::from(Arc::clone(&key.client)).connect(name, stream).await?;
    if fingerprint(peer_key(stream.get_ref().1)?) != pinned {
        return Err(io::Error::other("its key does not match the invitation"));
    }
    let (_, binding) = identify(stream.get_ref().1)?;
    stream.write_all(&token.prove(&binding, true)).await?;
    stream.flush().await?;
    let status = stream.read_u8().await?;
    let mut rest = String::new();
    stream.read_to_string(&mut rest).await?;
    Ok((status, rest))
}

fn peer_key<D>(connection: &rustls::ConnectionCommon<D>) -> io::Result<&[u8]> {
    Ok(connection.peer_certificates().and_then(<[_]>::first).ok_or(io::ErrorKind::InvalidData)?)
}

/// Returns the peer's node ID and the value that binds proofs to the connection.
fn identify<D>(connection: &rustls::ConnectionCommon<D>) -> io::Result<(NodeId, [u8; PROOF_BYTES])> {
    Ok((node_id_for_key(peer_key(connection)?), channel_binding(connection).map_err(io::Error::other)?))
}

/// Reads the peer's proof and returns the secret that it matches.
async fn read_proof<'s>(
    stream: &mut (impl AsyncRead + Unpin),
    secrets: &'s [Secret],
    binding: &[u8; PROOF_BYTES],
    is_dialler: bool,
) -> io::Result<&'s Secret> {
    let mut proof = [0; PROOF_BYTES];
    stream.read_exact(&mut proof).await.map_err(|_| wrong_secret())?;
    secrets.iter().find(|secret| secret.is_proven(binding, is_dialler, &proof)).ok_or_else(wrong_secret)
}

fn wrong_secret() -> io::Error {
    let why = Diagnostic::new("cluster secret mismatch")
        .with_hint("run `primer cluster secret` on a cluster member to print the current secret");
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// Strips any network label (`lan=10.0.0.5`), and appends the default port if the address has none.
fn with_port(address: &str) -> String {
    let address = address.split_once('=').map_or(address, |(_, address)| address);
    if let Ok(ip) = address.trim_matches(['[', ']']).parse::<IpAddr>() {
        return SocketAddr::new(ip, CLUSTER_PORT).to_string();
    }
    match address.rsplit_once(':') {
        Some((_, port)) if port.parse::<u16>().is_ok() => address.to_owned(),
        _ => format!("{address}:{CLUSTER_PORT}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn start(secret: &str) -> TlsTransport {
        let key = NodeKey::read(&NodeKey::generate().unwrap()).unwrap();
        let given = Secret::new(secret).unwrap();
        let keyring = Keyring { given, node: std::sync::Weak::new(), audit: Box::new(|_, _, _, _| ()) };
        TlsTransport::bind("127.0.0.1:0".parse().unwrap(), key, keyring, Arc::default()).unwrap()
    }

    #[tokio::test]
    async fn nodes_with_same_secret_authenticate() {
        let [here, there] = ["a secret of the cluster"; 2].map(start);
        let address = there.address().to_string();
        let (dialled, accepted) = tokio::join!(here.dial(&address), there.accept());
        let mut dialled = dialled.unwrap();
        let mut accepted = accepted.unwrap();
        assert_eq!((dialled.node, accepted.node), (there.node(), here.node()));
        assert_ne!(here.node(), there.node());
        assert_eq!(accepted.reached_at, Some(address));
        assert_eq!(dialled.reached_at, Some(here.address().to_string()));
        dialled.stream.write_all(b"hello").await.unwrap();
        let mut bytes = [0; 5];
        accepted.stream.read_exact(&mut bytes).await.unwrap();
        assert_eq!(&bytes, b"hello");
    }

    #[tokio::test]
    async fn dial_with_wrong_secret_reports_mismatch() {
        let here = start("a secret of the cluster");
        let there = start("a secret of another one");
        let error = here.dial(&there.address().to_string()).await.unwrap_err();
        assert!(error.to_string().contains("cluster secret mismatch"), "{error}");
    }

    #[test]
    fn missing_port_defaults_to_cluster_port() {
        let all = ["gate", "gate:9", "10.0.0.5", "lan=10.0.0.5:9", "::1", "[::1]", "[::1]:9"].map(with_port);
        let expected = ["gate:7883", "gate:9", "10.0.0.5:7883", "10.0.0.5:9", "[::1]:7883", "[::1]:7883", "[::1]:9"];
        assert_eq!(all, expected);
    }

    #[test]
    fn short_secret_is_rejected() {
        assert!(Secret::new("1234").unwrap_err().to_string().contains("at least 16 characters long, got 4"));
        let [a, b] = [(); 2].map(|()| Secret::generate().unwrap());
        assert!(a != b && Secret::new(a.reveal()).is_ok());
        assert_eq!(format!("{a:?}"), "Secret");
    }
}
