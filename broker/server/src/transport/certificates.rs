//! Loads a listener's TLS files. Every error describes the problem and suggests a fix.
//!
//! All files are read together, so their contents are consistent. Nothing here uses the network.

use std::{
    fs,
    hash::{DefaultHasher, Hasher},
    io::{self, Read as _},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use primer_diagnostic::Hint;
use rustls::{
    RootCertStore,
    crypto::CryptoProvider,
    pki_types::{
        CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
        pem::{PemObject as _, SectionKind, SliceIter},
    },
    sign::CertifiedKey,
};
use x509_parser::{
    certificate::X509Certificate, extensions::GeneralName, prelude::FromDer as _,
    revocation_list::CertificateRevocationList, time::ASN1Time,
};

use super::server_names::ServerNames;
use crate::{
    diagnostics::expiry::CertificateExpiry,
    limits::{CHAIN_MAX, PEM_BYTES_MAX},
    options::TlsOptions,
};

/// An error configuring TLS from the given files. The previous configuration, if any, stays in use.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// A file does not exist, or the process may not read it.
    #[error("failed to read {path}: {error}")]
    Unreadable {
        /// Path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        error: io::Error,
        /// Suggested fix.
        hint: &'static str,
    },
    /// A file lacks the expected contents.
    #[error("no {wanted} found in {path}")]
    Missing {
        /// Path of the file.
        path: PathBuf,
        /// What the file was expected to contain.
        wanted: &'static str,
        /// What the file actually contains, and a suggested fix.
        hint: String,
    },
    /// A private key is encrypted.
    #[error("encrypted private key in {path} is not supported")]
    EncryptedKey {
        /// Path of the file.
        path: PathBuf,
    },
    /// Part of a file is invalid.
    #[error("invalid {what} in {path}: {why}")]
    Damaged {
        /// Path of the file.
        path: PathBuf,
        /// The part of the file that is invalid.
        what: String,
        /// What is wrong with it.
        why: String,
    },
    /// A private key does not match its certificate.
    #[error("private key in {key} does not match the first certificate in {certificate}")]
    Mismatch {
        /// Path of the certificate.
        certificate: PathBuf,
        /// Path of the key.
        key: PathBuf,
    },
    /// The options contradict each other.
    #[error("{0}")]
    Options(&'static str),
}

impl Hint for TlsError {
    fn hint(&self) -> Option<String> {
        match self {
            Self::Unreadable { hint, .. } => Some((*hint).to_owned()),
            Self::Missing { hint, .. } => Some(hint.clone()),
            Self::EncryptedKey { path } => Some(format!(
                "decrypt it with `openssl pkey -in {} -out NEW.pem`, and make the new file readable only by the broker",
                path.display()
            )),
            Self::Mismatch { .. } => Some(
                "check that the key belongs to this certificate, and that the server certificate comes first".into(),
            ),
            Self::Damaged { .. } | Self::Options(_) => None,
        }
    }
}

/// The parsed contents of the TLS files.
#[derive(Debug)]
pub(super) struct TlsMaterial {
    pub(super) names: ServerNames,
    /// CAs for verifying client certificates.
    pub(super) authorities: Option<Vec<CertificateDer<'static>>>,
    pub(super) revoked: Vec<CertificateRevocationListDer<'static>>,
    /// When the listener's own certificate expires, in Unix seconds.
    pub(super) expires_at_s: i64,
    /// Expiry times of all certificate files.
    pub(super) expiries: Vec<CertificateExpiry>,
    /// Hash of the contents of all files.
    pub(super) digest: u64,
}

impl TlsMaterial {
    /// Reads all files named in the options.
    pub(super) fn read(options: &TlsOptions, provider: &CryptoProvider) -> Result<Self, TlsError> {
        if options.client_authorities.is_none() && (options.requires_certificate || options.revoked.is_some()) {
            return Err(TlsError::Options("`require_certificate` and `crlfile` need a client CA (`cafile`)"));
        }
        let mut reader = PemReader { hasher: DefaultHasher::new() };
        let mut own = reader.pair(&options.certificates, &options.key, provider)?;
        let authorities = options.client_authorities.as_deref().map(|path| reader.authorities(path)).transpose()?;
        complete_chain(&mut own.key.cert, authorities.as_deref().unwrap_or_default());
        let expires_at_s = own.expires_at_s;
        let mut expiries = Vec::from_iter(CertificateExpiry::from_chain(&options.certificates, &own.key.cert));
        if let Some((path, bundle)) = options.client_authorities.as_ref().zip(authorities.as_ref()) {
            expiries.extend(CertificateExpiry::from_ca_bundle(path, bundle));
        }
        let mut names = ServerNames::new(Arc::new(own.key));
        for (certificates, key) in &options.others {
            let other = reader.pair(certificates, key, provider)?;
            if other.names.is_empty() {
                tracing::warn!(path = %certificates.display(), "certificate has no hostnames and will never be served");
            }
            expiries.extend(CertificateExpiry::from_chain(certificates, &other.key.cert));
            let key = Arc::new(other.key);
            for name in &other.names {
                names.add(name, &key);
            }
        }
        let revoked = options.revoked.as_deref().map(|path| reader.revoked(path)).transpose()?.unwrap_or_default();
        Ok(Self { names, authorities, revoked, expires_at_s, expiries, digest: reader.hasher.finish() })
    }
}

/// Appends any intermediate certificates missing from a chain, as OpenSSL does. Guides for mosquitto put the server's
/// own certificate in `certfile` and the rest of its chain in `cafile`.
fn complete_chain(chain: &mut Vec<CertificateDer<'static>>, authorities: &[CertificateDer<'static>]) {
    let names = |certificate: &CertificateDer<'_>| {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        Some((parsed.subject().as_raw().to_vec(), parsed.issuer().as_raw().to_vec()))
    };
    while chain.len() < CHAIN_MAX
        && let Some((_, wanted)) = chain.last().and_then(names)
    {
        let is_next = |authority: &&CertificateDer<'_>| {
            names(authority).is_some_and(|(own, issuer)| own == wanted && issuer != own)
        };
        let Some(next) = authorities.iter().filter(|candidate| !chain.contains(candidate)).find(is_next) else {
            return;
        };
        chain.push(next.clone());
    }
}

/// Returns the paths of all files named in the options.
pub(super) fn files(options: &TlsOptions) -> impl Iterator<Item = &Path> {
    let others = options.others.iter().flat_map(|(certificates, key)| [certificates, key]);
    let own = [&options.certificates, &options.key].into_iter();
    own.chain(others).chain(&options.client_authorities).chain(&options.revoked).map(PathBuf::as_path)
}

/// A certificate with its key.
struct CertKeyPair {
    key: CertifiedKey,
    names: Vec<String>,
    expires_at_s: i64,
}

struct PemReader {
    hasher: DefaultHasher,
}

impl PemReader {
    fn pair(&mut self, path: &Path, key_path: &Path, provider: &CryptoProvider) -> Result<CertKeyPair, TlsError> {
        let chain = certificates(path, &self.read(path)?)?;
        let key = private_key(key_path, &self.read(key_path)?)?;
        let damaged = |path: &Path, what: &str, why: String| TlsError::Damaged {
            path: path.to_owned(),
            what: what.to_owned(),
            why,
        };
        let key = provider.key_provider.load_private_key(key).map_err(|error| {
            damaged(
                key_path,
                "private key",
                format!("{error} (supported types: RSA with 2048 to 8192 bits, ECDSA P-256 or P-384, Ed25519)"),
            )
        })?;
        if chain.len() > CHAIN_MAX {
            let why = format!("must contain at most {CHAIN_MAX} certificates, got {}", chain.len());
            return Err(damaged(path, "certificate chain", why));
        }
        let first = chain.first().cloned().unwrap_or_else(|| CertificateDer::from(Vec::new()));
        let (_, own) = X509Certificate::from_der(&first)
            .map_err(|error| damaged(path, "server certificate", error.to_string()))?;
        // Compare the keys here, because rustls can't parse version 1 certificates, which clients still accept.
        if key.public_key().is_some_and(|public| public.as_ref() != own.public_key().raw) {
            return Err(TlsError::Mismatch { certificate: path.to_owned(), key: key_path.to_owned() });
        }
        warn_if_outside_validity(path, &own);
        let names = host_names(&own);
        let expires_at_s = own.validity().not_after.timestamp();
        Ok(CertKeyPair { key: CertifiedKey::new(chain, key), names, expires_at_s })
    }

    fn authorities(&mut self, path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let authorities = certificates(path, &self.read(path)?)?;
        for (index, certificate) in authorities.iter().enumerate() {
            if let Ok((_, authority)) = X509Certificate::from_der(certificate) {
                warn_if_outside_validity(path, &authority);
            }
            RootCertStore::empty().add(certificate.clone()).map_err(|error| TlsError::Damaged {
                path: path.to_owned(),
                what: format!("certificate #{}", index + 1),
                why: error.to_string(),
            })?;
        }
        Ok(authorities)
    }

    fn revoked(&mut self, path: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
        let bytes = self.read(path)?;
        check_is_pem(path, &bytes, "revocation list", "openssl crl -inform der")?;
        let lists: Result<Vec<_>, _> = CertificateRevocationListDer::pem_slice_iter(&bytes).collect();
        let lists = lists.map_err(|error| invalid_pem_error(path, &error))?;
        if lists.is_empty() {
            let hint = "the file must contain a `-----BEGIN X509 CRL-----` block".to_owned();
            return Err(TlsError::Missing { path: path.to_owned(), wanted: "revocation list", hint });
        }
        for (index, list) in lists.iter().enumerate() {
            let (_, list) = CertificateRevocationList::from_der(list).map_err(|error| TlsError::Damaged {
                path: path.to_owned(),
                what: format!("revocation list #{}", index + 1),
                why: error.to_string(),
            })?;
            if let Some(next) = list.next_update().filter(|next| *next < ASN1Time::now()) {
                tracing::warn!(
                    path = %path.display(),
                    next_update = %next,
                    "certificate revocation list is out of date; using it anyway"
                );
            }
        }
        Ok(lists)
    }

    fn read(&mut self, path: &Path) -> Result<Vec<u8>, TlsError> {
        let bytes = read(path).map_err(|error| TlsError::Unreadable {
            path: path.to_owned(),
            hint: match error.kind() {
                io::ErrorKind::NotFound => "check the path in the listener settings",
                io::ErrorKind::PermissionDenied => "make the file readable by the user that runs the broker",
                io::ErrorKind::IsADirectory => "specify a file, not a directory",
                _ => "specify a PEM file",
            },
            error,
        })?;
        self.hasher.write_usize(bytes.len());
        self.hasher.write(&bytes);
        Ok(bytes)
    }
}

/// Reads a file up to the size limit, so an endless device file can't hang the process.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let kind = fs::metadata(path)?.file_type();
    if kind.is_fifo() || kind.is_socket() {
        return Err(io::Error::other("not a regular file")); // reading a pipe would block
    }
    fs::File::open(path)?.take(PEM_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > PEM_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, format!("file is larger than {PEM_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}

fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    check_is_pem(path, bytes, "certificate", "openssl x509 -inform der")?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    let chain = chain.map_err(|error| invalid_pem_error(path, &error))?;
    if chain.is_empty() {
        let has_key = contains(bytes, "PRIVATE KEY-----");
        let hint = if has_key {
            "the file contains a private key; check whether the certificate and key paths are swapped"
        } else if contains(bytes, "CERTIFICATE REQUEST-----") {
            "the file contains a certificate signing request; have it signed by a CA first"
        } else {
            "the file must contain a `-----BEGIN CERTIFICATE-----` block"
        };
        return Err(TlsError::Missing { path: path.to_owned(), wanted: "certificate", hint: hint.to_owned() });
    }
    Ok(chain)
}

fn private_key(path: &Path, bytes: &[u8]) -> Result<PrivateKeyDer<'static>, TlsError> {
    check_is_pem(path, bytes, "private key", "openssl pkey -inform der")?;
    if contains(bytes, "BEGIN ENCRYPTED PRIVATE KEY") || contains(bytes, "Proc-Type: 4,ENCRYPTED") {
        return Err(TlsError::EncryptedKey { path: path.to_owned() });
    }
    let sections: SliceIter<'_, (SectionKind, Vec<u8>)> = SliceIter::new(bytes);
    for section in sections {
        let (kind, der) = section.map_err(|error| invalid_pem_error(path, &error))?;
        match kind {
            SectionKind::PrivateKey => return Ok(PrivateKeyDer::Pkcs8(der.into())),
            SectionKind::RsaPrivateKey => return Ok(PrivateKeyDer::Pkcs1(der.into())),
            SectionKind::EcPrivateKey => return Ok(PrivateKeyDer::Sec1(der.into())),
            _ => {}
        }
    }
    let hint = if contains(bytes, "BEGIN CERTIFICATE-----") {
        "the file contains a certificate; check whether the certificate and key paths are swapped"
    } else if contains(bytes, "BEGIN PUBLIC KEY-----") {
        "the file contains a public key; specify the matching private key"
    } else {
        "the file must contain a `PRIVATE KEY`, `RSA PRIVATE KEY` or `EC PRIVATE KEY` PEM block"
    };
    Err(TlsError::Missing { path: path.to_owned(), wanted: "private key", hint: hint.to_owned() })
}

/// Returns an error for DER files, the most common mistake. PKCS#12 files look like DER.
fn check_is_pem(path: &Path, bytes: &[u8], wanted: &'static str, convert: &str) -> Result<(), TlsError> {
    let is_der = bytes.first() == Some(&0x30) && bytes.get(1).is_some_and(|length| *length >= 0x80);
    if is_der && !contains(bytes, "-----BEGIN ") {
        let shown = path.display();
        let hint = format!(
            "the file appears to be DER or PKCS#12; convert it to PEM with `{convert} -in {shown} -out NEW.pem` or \
             `openssl pkcs12 -in {shown} -nodes -out NEW.pem`"
        );
        return Err(TlsError::Missing { path: path.to_owned(), wanted, hint });
    }
    Ok(())
}

fn invalid_pem_error(path: &Path, error: &rustls::pki_types::pem::Error) -> TlsError {
    TlsError::Damaged { path: path.to_owned(), what: "PEM data".to_owned(), why: error.to_string() }
}

fn contains(bytes: &[u8], text: &str) -> bool {
    bytes.windows(text.len()).any(|window| window == text.as_bytes())
}

/// Returns a certificate's DNS names. Old certificates have none, and use the common name instead.
fn host_names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let alternatives = certificate.subject_alternative_name().ok().flatten();
    let dns_names: Vec<String> = alternatives
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Some((*name).to_owned()) } else { None })
        .collect();
    if !dns_names.is_empty() || alternatives.is_some() {
        return dns_names;
    }
    let common = certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok());
    common.filter(|name| name.contains('.')).map(str::to_owned).collect()
}

/// Warns about a certificate outside its validity period. It is still served, so devices that ignore the dates stay
/// connected, and all other clients report the problem.
fn warn_if_outside_validity(path: &Path, certificate: &X509Certificate<'_>) {
    let validity = certificate.validity();
    let now = ASN1Time::now();
    let path = path.display();
    if validity.not_after < now {
        let hint = "renew the certificate; clients will reject it";
        tracing::warn!(%path, not_after = %validity.not_after, hint, "certificate has expired");
    } else if validity.not_before > now {
        let hint = "check the system clock";
        tracing::warn!(%path, not_before = %validity.not_before, hint, "certificate is not valid yet");
    }
}

#[cfg(test)]
mod tests;
