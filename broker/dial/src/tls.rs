//! Client-side TLS: trusted CAs, the client certificate and verification. Uses rustls with ring, and requires TLS 1.2
//! or later.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use primer_diagnostic::{Context, Diagnostic};
use rustls::{
    ClientConfig, InconsistentKeys, RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    crypto::CryptoProvider,
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject},
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use tokio_rustls::TlsConnector;

use super::{ClientTlsOptions, DialedStream, LinkError, Server};

mod error_text;
#[cfg(test)]
mod tests;
mod verify;
mod version1;

pub(super) use error_text::describe;
pub use version1::X509V1Verifier;

/// TLS configuration, with all files loaded.
pub type ClientTlsConfig = Arc<ClientConfig>;

/// TLS 1.2 cipher suites, by OpenSSL name and standard name.
const CIPHERS: &[(&str, rustls::CipherSuite)] = &[
    ("ECDHE-ECDSA-AES128-GCM-SHA256", rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-ECDSA-AES256-GCM-SHA384", rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-ECDSA-CHACHA20-POLY1305", rustls::CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256),
    ("ECDHE-RSA-AES128-GCM-SHA256", rustls::CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256),
    ("ECDHE-RSA-AES256-GCM-SHA384", rustls::CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384),
    ("ECDHE-RSA-CHACHA20-POLY1305", rustls::CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256),
];

/// Loads the files named in the options. Returns `None` if TLS is off.
///
/// # Errors
/// Returns an error for the first invalid file or option.
pub fn config(server: &Server) -> Result<Option<ClientTlsConfig>, LinkError> {
    if !server.is_tls() {
        return Ok(None);
    }
    make(&server.tls).map(|config| Some(Arc::new(config))).map_err(LinkError::TlsOptions)
}

fn make(tls: &ClientTlsOptions) -> Result<ClientConfig, Diagnostic> {
    let provider = Arc::new(provider(tls.ciphers.as_deref())?);
    let versions: &[_] = match tls.version {
        Some(12) => &[&TLS12],
        Some(_) => &[&TLS13],
        None => &[&TLS13, &TLS12],
    };
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(versions);
    let builder = builder.context("incompatible TLS options")?;
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier(tls, &provider)?);
    let mut config = match (&tls.cert, &tls.key) {
        (Some(cert), Some(key)) => {
            let own = certified_key(certificates(cert, "--cert")?, private_key(key)?, &provider);
            let own = own.map_err(|error| error_text::own(&error, cert, key))?;
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
        }
        _ => builder.with_no_client_auth(),
    };
    config.alpn_protocols = tls.alpn.iter().map(|name| name.as_bytes().to_vec()).collect();
    Ok(config)
}

fn verifier(tls: &ClientTlsOptions, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ServerCertVerifier>, Diagnostic> {
    let algorithms = provider.signature_verification_algorithms;
    if tls.is_unverified {
        return Ok(Arc::new(verify::InsecureVerifier(algorithms.supported_schemes())));
    }
    let mut roots = RootCertStore::empty();
    let mut authorities = Vec::new();
    if let Some(path) = &tls.cafile {
        authorities = certificates(path, "--cafile")?;
        for certificate in &authorities {
            let added = roots.add(certificate.clone());
            added.map_err(|error| {
                error_text::authority(&error).context(format!("invalid `--cafile` {}", path.display()))
            })?;
        }
    }
    if let Some(path) = &tls.capath {
        let found = certificates_in(path)?;
        roots.add_parsable_certificates(found.iter().cloned());
        authorities.extend(found);
    }
    if authorities.is_empty() || tls.os_certs {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    }
    if roots.is_empty() {
        return Err("no trusted CA certificates found on this system, and `--cafile` is not set".into());
    }
    let inner = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider)).build();
    let inner = inner.context("failed to load trusted CA certificates")?;
    let named = X509V1Verifier { authorities, revoked: Vec::new(), algorithms };
    Ok(Arc::new(verify::ServerVerifier { inner, named, accepts_any_name: tls.insecure }))
}

/// Pairs a certificate chain with its key. rustls only checks that they match for version 3 certificates.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    private: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let key = provider.key_provider.load_private_key(private)?;
    let own = chain.first().and_then(version1::parse).ok_or(rustls::CertificateError::BadEncoding)?;
    if key.public_key().is_some_and(|public| public.as_ref() != own.public_key().raw) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Returns the crypto provider used by all of the broker's TLS connections.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but aws-lc-rs would add a large C build")]
pub fn default_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Returns a provider restricted to the suites in `--ciphers`. TLS 1.3 suites are always included, as in OpenSSL.
fn provider(ciphers: Option<&str>) -> Result<CryptoProvider, Diagnostic> {
    let mut provider = default_provider();
    let Some(list) = ciphers else { return Ok(provider) };
    let mut wanted = Vec::new();
    for name in list.split([':', ',']).filter(|name| !name.is_empty()) {
        let known = CIPHERS.iter().find(|(openssl, suite)| *openssl == name || format!("{suite:?}") == name);
        let (_, suite) = known.ok_or_else(|| {
            let names: Vec<&str> = CIPHERS.iter().map(|(name, _)| *name).collect();
            Diagnostic::new(format!("unsupported cipher {name:?} in `--ciphers`"))
                .with_hint(format!("supported ciphers are {}", names.join(":")))
        })?;
        wanted.push(*suite);
    }
    provider.cipher_suites.retain(|suite| suite.tls13().is_some() || wanted.contains(&suite.suite()));
    Ok(provider)
}

/// Returns the certificates in a directory. Other files are skipped, since it may also contain keys and links.
fn certificates_in(path: &Path) -> Result<Vec<CertificateDer<'static>>, Diagnostic> {
    let entries = fs::read_dir(path).with_context(|| format!("failed to read `--capath` {}", path.display()))?;
    let files = entries.flatten().filter_map(|entry| CertificateDer::pem_file_iter(entry.path()).ok());
    let found: Vec<_> = files.flatten().flatten().collect();
    if found.is_empty() {
        return Err(format!("no PEM certificates found in `--capath` {}", path.display()).into());
    }
    Ok(found)
}

fn certificates(path: &Path, flag: &str) -> Result<Vec<CertificateDer<'static>>, Diagnostic> {
    let file = format!("`{flag}` {}", path.display());
    let bytes = fs::read(path).with_context(|| format!("failed to read {file}"))?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.with_context(|| format!("invalid PEM data in {file}"))?;
    if found.is_empty() {
        return Err(Diagnostic::new(format!("no certificate found in {file}"))
            .with_hint("the file must be in PEM format and contain -----BEGIN CERTIFICATE-----"));
    }
    Ok(found)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Diagnostic> {
    let file = format!("`--key` {}", path.display());
    let bytes = fs::read(path).with_context(|| format!("failed to read {file}"))?;
    let is_locked = bytes.windows(9).any(|piece| piece == b"ENCRYPTED");
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|_| {
        if is_locked {
            Diagnostic::new(format!("failed to load {file}: encrypted private keys are not supported"))
                .with_hint(format!("decrypt the key with `openssl pkey -in {} -out NEW_FILE`", path.display()))
        } else {
            Diagnostic::new(format!("no private key found in {file}"))
                .with_hint("the file must be in PEM format and contain -----BEGIN PRIVATE KEY-----")
        }
    })
}

/// Performs the TLS handshake on a connection.
///
/// # Errors
/// Returns an error with the reason and a hint.
pub async fn wrap(config: &ClientTlsConfig, server: &Server, link: DialedStream) -> Result<DialedStream, LinkError> {
    let failed = |why: Diagnostic| LinkError::Tls { place: server.place(), why };
    let name = ServerName::try_from(server.host().to_owned());
    let name = name.map_err(|_| failed(format!("invalid TLS server name {:?}", server.host()).into()))?;
    match TlsConnector::from(Arc::clone(config)).connect(name, link).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(failed(explain(&error))),
    }
}

/// Describes a failed handshake, with a hint.
fn explain(error: &io::Error) -> Diagnostic {
    match error.kind() {
        ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset => {
            Diagnostic::new("server closed the connection").with_hint(error_text::CHECK_PORT)
        }
        _ => super::reason(error),
    }
}
