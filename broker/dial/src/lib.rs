//! Opens MQTT byte streams to a broker over TCP, a Unix socket or a proxy, optionally with TLS and WebSocket.
//!
//! Error messages are written for users of Primer's CLI and refer to the options of `primer pub`.
#![cfg_attr(test, expect(clippy::unwrap_used, reason = "tests fail by panicking"))]

use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use primer_diagnostic::{Diagnostic, Hint};
use socket2::{SockRef, TcpKeepalive};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpSocket, TcpStream, UnixStream, lookup_host},
    time::timeout,
};

use self::url::Url;

pub mod deflate;
pub mod http;
mod proxy;
#[cfg(test)]
mod tests;
pub mod tls;
pub mod url;
mod websocket;

/// Timeout for connecting to one address, and for a proxy's response.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of unsent bytes buffered in a socket.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 64 << 10;

/// A broker's address and how to connect to it.
#[derive(Debug, Clone, Default)]
pub struct Server {
    /// Hostname or IP address. Defaults to `localhost`.
    pub host: Option<String>,
    /// Defaults to 1883, or 8883 with TLS.
    pub port: Option<u16>,
    /// Path of a Unix socket to use instead of the host and port.
    pub unix: Option<PathBuf>,
    /// Local address to connect from.
    pub bind: Option<IpAddr>,
    /// True to use MQTT over WebSocket.
    pub websocket: bool,
    /// Path of the WebSocket request, starting with a slash.
    pub websocket_path: Option<String>,
    /// Proxy URL: SOCKS5, or HTTP CONNECT if the scheme is `http`.
    pub proxy: Option<Url>,
    /// TLS options.
    pub tls: ClientTlsOptions,
    /// Timeout for each step of opening a connection. Defaults to [`CONNECT_TIMEOUT`].
    pub patience: Option<Duration>,
    /// How long the operating system waits before closing an unresponsive TCP connection.
    pub tcp_user_timeout: Option<Duration>,
}

/// TLS options.
#[derive(Debug, Clone, Default)]
pub struct ClientTlsOptions {
    /// File containing trusted CA certificates.
    pub cafile: Option<PathBuf>,
    /// Directory containing trusted CA certificates.
    pub capath: Option<PathBuf>,
    /// True to trust the system's CA certificates.
    pub os_certs: bool,
    /// File containing the client's certificate chain.
    pub cert: Option<PathBuf>,
    /// File containing the client's private key.
    pub key: Option<PathBuf>,
    /// True to skip hostname verification.
    pub insecure: bool,
    /// True to accept any certificate. The connection is encrypted, but the server is not authenticated.
    pub is_unverified: bool,
    /// Set to 12 or 13 to allow only TLS 1.2 or 1.3.
    pub version: Option<u8>,
    /// Colon-separated list of cipher suites.
    pub ciphers: Option<String>,
    /// ALPN protocol to request.
    pub alpn: Option<String>,
    /// True to disable TLS, regardless of the other options.
    pub is_off: bool,
}

/// A bidirectional byte stream.
pub trait AsyncStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> AsyncStream for S {}

/// An open connection.
pub type DialedStream = Box<dyn AsyncStream>;

/// An error that occurred while opening a connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LinkError {
    /// None of the host's addresses accepted the connection.
    #[error("failed to connect to {place}: {why}")]
    Refused {
        /// Address of the server.
        place: String,
        /// Why the last attempt failed.
        why: String,
    },
    /// The hostname could not be resolved.
    #[error("failed to resolve host {host:?}: {why}")]
    Name {
        /// The hostname that was specified.
        host: String,
        /// Why the lookup failed.
        why: String,
    },
    /// Connecting to the Unix socket failed.
    #[error("failed to connect to socket {}: {why}", path.display())]
    Unix {
        /// The socket path that was specified.
        path: PathBuf,
        /// The underlying I/O error.
        why: io::Error,
    },
    /// The local address does not belong to this machine, or its family differs from the broker's.
    #[error("failed to bind to local address {bind}: {why}")]
    Bind {
        /// The local address that was specified.
        bind: IpAddr,
        /// Why binding failed.
        why: String,
    },
    /// The proxy did not open the connection.
    #[error("failed to connect through proxy {place}: {why}")]
    Proxy {
        /// Address of the proxy.
        place: String,
        /// Why the proxy request failed.
        why: Diagnostic,
    },
    /// The TLS options, or a file that they refer to, are invalid.
    #[error("{0}")]
    TlsOptions(Diagnostic),
    /// The TLS handshake failed.
    #[error("TLS handshake with {place} failed: {why}")]
    Tls {
        /// Address of the server.
        place: String,
        /// Why the handshake failed.
        why: Diagnostic,
    },
    /// The server does not speak WebSocket, or rejected the MQTT subprotocol.
    #[error("WebSocket handshake with {place} failed: {why}")]
    WebSocket {
        /// Address of the server.
        place: String,
        /// Why the handshake failed.
        why: Diagnostic,
    },
}

/// Hints refer to command-line flags in backticks. Callers that use settings instead replace those names.
impl Hint for LinkError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Refused { .. } => {
                Some("check that the broker is running, or specify its address with `-h` and `-p`".to_owned())
            }
            Self::Name { .. } | Self::Unix { .. } | Self::Bind { .. } => None,
            Self::Proxy { why, .. } | Self::TlsOptions(why) | Self::Tls { why, .. } | Self::WebSocket { why, .. } => {
                why.hint.clone()
            }
        }
    }
}

impl Server {
    /// Returns true if the connection uses TLS.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        let tls = &self.tls;
        let is_wanted = tls.cafile.is_some() || tls.capath.is_some() || tls.os_certs || self.port == Some(8883);
        is_wanted && !tls.is_off
    }

    /// Returns the host name.
    #[must_use]
    pub fn host(&self) -> &str {
        self.host.as_deref().unwrap_or("localhost")
    }

    /// Returns the port.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(if self.is_tls() { 8883 } else { 1883 })
    }

    /// Formats the broker's address for display.
    #[must_use]
    pub fn place(&self) -> String {
        match &self.unix {
            Some(path) => path.display().to_string(),
            None => place(self.host(), self.port()),
        }
    }
}

/// Opens a connection; `tls` is the result of [`tls::config`].
///
/// # Errors
/// Returns an error with the reason and a hint.
pub async fn open(server: &Server, tls: Option<&tls::ClientTlsConfig>) -> Result<DialedStream, LinkError> {
    let patience = server.patience.unwrap_or(CONNECT_TIMEOUT);
    let link: DialedStream = match (&server.unix, &server.proxy) {
        (Some(path), _) => {
            let stream = UnixStream::connect(path).await;
            Box::new(stream.map_err(|why| LinkError::Unix { path: path.clone(), why })?)
        }
        (None, Some(url)) => {
            let port = proxy::port(url);
            let mut stream = connect(&url.host, port, server).await?;
            let request = proxy::request(&mut stream, url, server.host(), server.port());
            let answer = timeout(patience, request).await.unwrap_or_else(|_| Err("timed out".into()));
            answer.map_err(|why| LinkError::Proxy { place: place(&url.host, port), why })?;
            Box::new(stream)
        }
        (None, None) => Box::new(connect(server.host(), server.port(), server).await?),
    };
    let silence = |place| move |_| LinkError::Tls { place, why: "timed out".into() };
    let link = match tls {
        Some(config) => timeout(patience, tls::wrap(config, server, link)).await.map_err(silence(server.place()))??,
        None => link,
    };
    if server.websocket {
        return timeout(patience, websocket::wrap(server, link))
            .await
            .map_err(|_| LinkError::WebSocket { place: server.place(), why: "timed out".into() })?;
    }
    Ok(link)
}

/// Connects to the first address that accepts the connection.
async fn connect(host: &str, port: u16, server: &Server) -> Result<TcpStream, LinkError> {
    let bind = server.bind;
    let patience = server.patience.unwrap_or(CONNECT_TIMEOUT);
    let name = |why: String| LinkError::Name { host: host.to_owned(), why };
    let found = timeout(patience, lookup_host((host, port))).await;
    let found = found.map_err(|_| name(format!("DNS lookup timed out after {}s", patience.as_secs())))?;
    let addresses: Vec<SocketAddr> = found.map_err(|error| name(error.to_string()))?.collect();
    let mut last = "no addresses found for host".to_owned();
    for address in addresses {
        match timeout(patience, connect_to(address, bind, server.tcp_user_timeout)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(AddressError::Bind(why))) => {
                return Err(LinkError::Bind { bind: bind.unwrap_or(address.ip()), why });
            }
            Ok(Err(AddressError::Connect(error))) => last = reason(&error).message,
            Err(_) => last = format!("timed out after {}s", patience.as_secs()),
        }
    }
    Err(LinkError::Refused { place: place(host, port), why: last })
}

/// Error for a single address.
enum AddressError {
    Bind(String),
    Connect(io::Error),
}

async fn connect_to(
    address: SocketAddr,
    bind: Option<IpAddr>,
    tcp_user_timeout: Option<Duration>,
) -> Result<TcpStream, AddressError> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = socket.map_err(AddressError::Connect)?;
    if let Some(bind) = bind {
        if bind.is_ipv4() != address.is_ipv4() {
            let why = format!("{address} is unreachable from local address {bind}");
            return Err(AddressError::Connect(io::Error::new(io::ErrorKind::AddrNotAvailable, why)));
        }
        socket.bind(SocketAddr::new(bind, 0)).map_err(|error| AddressError::Bind(reason(&error).message))?;
    }
    let stream = socket.connect(address).await.map_err(AddressError::Connect)?;
    stream.set_nodelay(true).map_err(AddressError::Connect)?;
    configure_socket(&SockRef::from(&stream), tcp_user_timeout).map_err(AddressError::Connect)?;
    Ok(stream)
}

fn configure_socket(socket: &SockRef<'_>, tcp_user_timeout: Option<Duration>) -> io::Result<()> {
    // On a slow link, an urgent packet would otherwise wait behind megabytes in the kernel.
    #[cfg(target_os = "linux")]
    // Old kernels lack this option.
    let _ = socket.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
    let Some(time) = tcp_user_timeout else { return Ok(()) };
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(time))?;
    let step = (time / 4).clamp(Duration::from_secs(1), Duration::from_secs(3600));
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(step * 2).with_interval(step))
}

/// Describes an OS or TLS error for the user.
#[must_use]
pub fn reason(error: &io::Error) -> Diagnostic {
    // With TLS 1.3, a broker rejects a client certificate after the handshake, so any read may return this error.
    if let Some(error) = error.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>()) {
        return tls::describe(error);
    }
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connection refused".into(),
        io::ErrorKind::ConnectionReset => "connection reset".into(),
        io::ErrorKind::UnexpectedEof => "the broker closed the connection".into(),
        _ => error.to_string().into(),
    }
}

fn place(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
