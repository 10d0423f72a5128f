//! TLS for a listener: loading the configuration from files, the handshake, and reloading changed files.
//!
//! The protocol is implemented by rustls with an explicit `ring` provider, so the process-wide default provider has no
//! effect. rustls limits handshake messages to 64 KiB. A connection buffers at most 64 KiB that the socket hasn't
//! accepted. Renegotiation is rejected, and early data is not offered.

mod failure;
pub(super) mod fragments;
mod stamps;
mod stream;
mod version1;

use std::{io, path::Path, sync::Arc};

use parking_lot::{Mutex, RwLock};
use primer_diagnostic::Diagnostic;
use rustls::{
    RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::CryptoProvider,
    pki_types::{CertificateDer, UnixTime},
    server::{Acceptor, WebPkiClientVerifier, danger::ClientCertVerifier},
    version::{TLS12, TLS13},
};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};

pub use self::stream::TlsStream;
use self::{fragments::RecordingStream, stamps::FileWatcher, version1::Version1Verifier};
use super::{
    certificates::{TlsError, TlsMaterial, files},
    server_names::ServerNames,
    subject::ClientName,
};
use crate::{
    access::Credential, certificate_renewal::RenewalResult, diagnostics::expiry::CertificateExpiry,
    limits::TLS_UNSENT_BYTES_MAX, options::TlsOptions,
};

/// ALPN name for MQTT directly over TLS.
pub const ALPN_MQTT: &str = "mqtt";

/// ALPN name for MQTT over WebSocket.
pub const ALPN_HTTP: &str = "http/1.1";

/// One listener's TLS configuration. Clones share it.
#[derive(Debug, Clone)]
pub struct ListenerTls(Arc<TlsShared>);

#[derive(Debug)]
struct TlsShared {
    options: TlsOptions,
    alpn: &'static str,
    provider: Arc<CryptoProvider>,
    serving: RwLock<Arc<ActiveTlsConfig>>,
    watch: Mutex<FileWatcher>,
    /// Held while files are read, so older contents cannot replace newer ones.
    reading: Mutex<()>,
}

/// The configuration for new handshakes. Those already in progress keep theirs.
#[derive(Debug)]
struct ActiveTlsConfig {
    config: Arc<ServerConfig>,
    /// A configuration without ALPN, so clients that only offer other protocols aren't rejected.
    without_alpn: Arc<ServerConfig>,
    verifier: Arc<dyn ClientCertVerifier>,
    names: Arc<ServerNames>,
    expires_at_s: i64,
    expiries: Vec<CertificateExpiry>,
    digest: u64,
}

impl ListenerTls {
    /// Reads the files. `alpn` is the protocol offered to clients: [`ALPN_MQTT`] or [`ALPN_HTTP`].
    ///
    /// A certificate outside its validity period logs a warning rather than failing.
    ///
    /// # Errors
    /// Returns the first problem found in a file, or an error if the options contradict each other.
    pub fn load(options: &TlsOptions, alpn: &'static str) -> Result<Self, TlsError> {
        let provider = Arc::new(primer_dial::tls::default_provider());
        let watch = Mutex::new(FileWatcher::new(files(options)));
        let serving = RwLock::new(Arc::new(ActiveTlsConfig::load(options, alpn, &provider)?));
        let options = options.clone();
        let reading = Mutex::new(());
        Ok(Self(Arc::new(TlsShared { options, alpn, provider, serving, watch, reading })))
    }

    /// Rereads all files and uses them for new handshakes. Existing connections are not affected. Returns true if the
    /// contents changed; if not, clients can still resume their TLS sessions. Blocks on disk I/O.
    ///
    /// # Errors
    /// Fails in the same cases as [`ListenerTls::load`]. The previous configuration stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let _guard = self.0.reading.lock();
        // Record this before reading the files, so the next check detects any change in between. Invalid files are
        // reported only once, until they change again.
        self.0.watch.lock().take(files(&self.0.options));
        let fresh = ActiveTlsConfig::load(&self.0.options, self.0.alpn, &self.0.provider)?;
        let mut serving = self.0.serving.write();
        let has_changed = fresh.digest != serving.digest;
        if has_changed {
            *serving = Arc::new(fresh);
        }
        Ok(has_changed)
    }

    /// Returns true if [`ListenerTls::reload`] is due, meaning the files differ from those last read and have not
    /// changed since the previous call. Compares timestamps, lengths and inodes, and follows symlinks. Costs one `stat`
    /// per file, and is meant to be called every few seconds.
    #[must_use]
    pub fn files_changed(&self) -> bool {
        self.0.watch.lock().poll_changed(files(&self.0.options))
    }

    /// Returns when the listener's own certificate expires, in Unix seconds. Negative for dates before 1970.
    #[must_use]
    pub fn expires_at_s(&self) -> i64 {
        self.0.serving.read().expires_at_s
    }

    /// Passes the default certificate to `check`, and serves any replacement it returns. Returns the problem it
    /// reports, if any.
    pub(crate) fn renew(&self, check: impl FnOnce(&Path, &[u8]) -> RenewalResult) -> Option<Diagnostic> {
        let names = Arc::clone(&self.0.serving.read().names);
        let RenewalResult { certificate, problem } = check(&self.0.options.certificates, names.default_certificate()?);
        names.set_renewed(certificate);
        problem
    }

    pub(crate) fn expiries(&self) -> Vec<CertificateExpiry> {
        self.0.serving.read().expiries.clone()
    }

    /// Performs the handshake. Also returns the client's name if it has a certificate from a trusted CA. The caller
    /// applies the timeout.
    ///
    /// # Errors
    /// Returns the reason the handshake failed, for logging. The client has been notified as far as TLS allows.
    pub async fn accept<S>(&self, stream: S) -> io::Result<(TlsStream<S>, Option<ClientName>)>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let serving = Arc::clone(&self.0.serving.read());
        let start = LazyConfigAcceptor::new(Acceptor::default(), RecordingStream::new(stream))
            .await
            .map_err(failure::explain)?;
        let alpn = self.0.alpn.as_bytes();
        let offers_only_other_protocols =
            start.client_hello().alpn().is_some_and(|mut protocols| !protocols.any(|protocol| protocol == alpn));
        let mut config = Arc::clone(if offers_only_other_protocols { &serving.without_alpn } else { &serving.config });
        if let Some(bytes_max) = start.io.fragment_bytes_max() {
            Arc::make_mut(&mut config).max_fragment_size = Some(bytes_max); // a copy for this connection
        }
        let start = StartHandshake::from_parts(start.accepted, start.io.stream);
        let bound = |connection: &mut rustls::ServerConnection| connection.set_buffer_limit(Some(TLS_UNSENT_BYTES_MAX));
        let stream = start.into_stream_with(config, bound).await.map_err(failure::explain)?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let name = certificate.map(|certificate| ClientName::of(certificate)).transpose().map_err(|error| {
            io::Error::new(io::ErrorKind::InvalidData, format!("invalid client certificate: {error}"))
        })?;
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let credential = self.credential(serving.digest, chain);
        Ok((TlsStream::new(stream), name.map(|name| ClientName { credential, ..name })))
    }

    /// Returns a credential that becomes invalid once the files change and no longer accept the client's chain.
    /// `digest` is their digest at the time of the handshake.
    fn credential(&self, digest: u64, chain: &[CertificateDer<'static>]) -> Credential {
        let Some((own, others)) = chain.split_first() else { return Credential::default() };
        let own = own.clone();
        let others = others.to_vec();
        let shared = Arc::clone(&self.0);
        Credential::new(move || {
            let serving = Arc::clone(&shared.serving.read());
            serving.digest == digest || serving.verifier.verify_client_cert(&own, &others, UnixTime::now()).is_ok()
        })
    }
}

impl ActiveTlsConfig {
    fn load(options: &TlsOptions, alpn: &str, provider: &Arc<CryptoProvider>) -> Result<Self, TlsError> {
        let TlsMaterial { names, authorities, revoked, expires_at_s, expiries, digest } =
            TlsMaterial::read(options, provider)?;
        let versions: &[&SupportedProtocolVersion] = if options.only_tls13 { &[&TLS13] } else { &[&TLS13, &TLS12] };
        let unusable = |path: &Path, why: String| TlsError::Damaged {
            path: path.to_owned(),
            what: "TLS configuration".to_owned(),
            why,
        };
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(versions)
            .map_err(|error| unusable(&options.certificates, error.to_string()))?;
        let verifier = match authorities {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(authorities) => {
                // Only the client's own certificate is checked for revocation, as with OpenSSL's CRL_CHECK. This
                // requires a list from its issuing CA. Lists from CAs higher up the chain are rarely available.
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(authorities.iter().cloned());
                let mut verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(provider))
                    .with_crls(revoked.clone())
                    .only_check_end_entity_revocation();
                if !options.requires_certificate {
                    verifier = verifier.allow_unauthenticated();
                }
                let path = options.revoked.as_ref().or(options.client_authorities.as_ref());
                let path = path.unwrap_or(&options.certificates);
                let inner = verifier.build().map_err(|error| unusable(path, error.to_string()))?;
                let algorithms = provider.signature_verification_algorithms;
                let version1 = primer_dial::tls::X509V1Verifier { authorities, revoked, algorithms };
                Arc::new(Version1Verifier { inner, version1 })
            }
        };
        let builder = builder.with_client_cert_verifier(Arc::clone(&verifier));
        let names = Arc::new(names);
        let without_alpn = builder.with_cert_resolver(Arc::<ServerNames>::clone(&names));
        let mut config = without_alpn.clone();
        config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
        Ok(Self {
            config: Arc::new(config),
            without_alpn: Arc::new(without_alpn),
            verifier,
            names,
            expires_at_s,
            expiries,
            digest,
        })
    }
}

#[cfg(test)]
mod tests;
