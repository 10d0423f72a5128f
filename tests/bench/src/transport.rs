//! Nonblocking connections to the broker, over TCP or TLS.

use std::{
    io::{self, BufReader, ErrorKind, Read, Write},
    net::SocketAddr,
    path::Path,
    sync::Arc,
};

use mio::net::TcpStream;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore,
    client::Resumption,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};

use crate::{error::BenchError, limits::READ_BYTES};

/// TLS settings shared by all clients in a run.
#[derive(Debug, Clone)]
pub(crate) struct Tls {
    config: Arc<ClientConfig>,
    server_name: ServerName<'static>,
}

impl Tls {
    /// Trusts the CA certificates in a PEM file, and expects a server certificate for `host`.
    pub(crate) fn new(ca_file: &Path, host: &str) -> Result<Self, BenchError> {
        let config = client_config(ca_file).map_err(|source| BenchError::CaFile { path: ca_file.into(), source })?;
        let server_name = ServerName::try_from(host.to_owned())
            .map_err(|_| BenchError::Options(format!("{host:?} is not a valid TLS server name")))?;
        Ok(Self { config: Arc::new(config), server_name })
    }
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but the broker uses it too")]
fn client_config(ca_file: &Path) -> io::Result<ClientConfig> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(&std::fs::read(ca_file)?) {
        roots.add(certificate.map_err(io::Error::other)?).map_err(io::Error::other)?;
    }
    if roots.is_empty() {
        return Err(io::Error::other("no PEM certificates found"));
    }
    let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_root_certificates(roots)
        .with_no_client_auth();
    // Each client stands for a separate device, so it must not resume another client's session.
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// A connection to the broker. A read that does not fill the buffer has drained the socket.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Tls(Box<TlsStream>),
}

pub(crate) struct TlsStream {
    connection: ClientConnection,
    /// Buffered, because rustls reads only 4 KiB at a time.
    socket: BufReader<TcpStream>,
}

impl Stream {
    /// Starts to connect. The socket becomes writable once it is connected.
    pub(crate) fn connect(address: SocketAddr, tls: Option<&Tls>) -> io::Result<Self> {
        let socket = TcpStream::connect(address)?;
        let _ = socket.set_nodelay(true); // without this option, the socket is only slower
        let Some(Tls { config, server_name }) = tls else { return Ok(Self::Tcp(socket)) };
        let mut connection =
            ClientConnection::new(Arc::clone(config), server_name.clone()).map_err(io::Error::other)?;
        connection.set_buffer_limit(None); // `write` accepts more data only after the previous data has been sent
        Ok(Self::Tls(Box::new(TlsStream { connection, socket: BufReader::with_capacity(READ_BYTES, socket) })))
    }

    pub(crate) fn socket(&mut self) -> &mut TcpStream {
        match self {
            Self::Tcp(socket) => socket,
            Self::Tls(tls) => tls.socket.get_mut(),
        }
    }

    /// Returns true if TLS records are waiting to be sent. A read can produce them too, during the handshake.
    pub(crate) fn needs_flush(&self) -> bool {
        matches!(self, Self::Tls(tls) if tls.connection.wants_write())
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => socket.read(buffer),
            Self::Tls(tls) => tls.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(socket) => socket.write(bytes),
            Self::Tls(tls) => tls.flush().and_then(|()| tls.connection.writer().write(bytes)),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(_) => Ok(()),
            Self::Tls(tls) => tls.flush(),
        }
    }
}

impl TlsStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.read_plaintext(&mut buffer[filled..]) {
                Ok(0) => break,
                Ok(len) => filled += len,
                // Deliver the data first. A closed socket is read again, and reports the error then.
                Err(_) if filled > 0 => break,
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    /// Reads from the socket until there is plaintext. Returns 0 if the broker has closed the connection.
    fn read_plaintext(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            self.connection.process_new_packets().map_err(io::Error::other)?;
            match self.connection.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                result => return result,
            }
            if self.connection.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(self.socket.get_mut())? == 0 {
                return Err(ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}
