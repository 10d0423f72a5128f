//! Issues certificates to devices that send a certificate signing request (RFC 2986) with their claim.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use primer_broker::diagnostics::expiry::CertificateExpiry;
use primer_diagnostic::{Diagnostic, Hint};
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PublicKeyData, SubjectPublicKeyInfo, date_time_ymd,
};
use x509_parser::{
    pem::parse_x509_pem,
    prelude::{FromDer, X509CertificationRequest},
};

/// Validity period of issued certificates, in years.
const YEARS: u64 = 10;
const YEAR_MS: u64 = 31_556_952_000;

/// An error loading one of the CA's files.
#[derive(Debug, thiserror::Error)]
#[error("failed to load device CA file {}: {why}", path.display())]
pub struct CaLoadError {
    /// The file that failed to load.
    pub path: PathBuf,
    /// What went wrong, with a hint if there is one.
    pub why: Diagnostic,
}

impl Hint for CaLoadError {
    fn hint(&self) -> Option<String> {
        self.why.hint.clone()
    }
}

/// The CA that signs device certificates.
pub struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) expiry: CertificateExpiry,
}

impl fmt::Debug for CertificateAuthority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CertificateAuthority").finish_non_exhaustive()
    }
}

impl CertificateAuthority {
    /// Loads a PEM certificate and its PEM private key (PKCS #8).
    ///
    /// # Errors
    /// Fails if a file cannot be read or lacks the expected content, or if the key does not match the certificate.
    pub fn load(certfile: &Path, keyfile: &Path) -> Result<Self, CaLoadError> {
        let fault =
            |path: &Path, why: &dyn fmt::Display| CaLoadError { path: path.to_owned(), why: why.to_string().into() };
        let read = |path| std::fs::read_to_string(path).map_err(|error| fault(path, &error));
        let key = KeyPair::from_pem(&read(keyfile)?).map_err(|_| CaLoadError {
            path: keyfile.to_owned(),
            why: Diagnostic::new("no PKCS #8 private key found")
                .with_hint(format!("convert the key with `openssl pkey -in {}`", keyfile.display())),
        })?;
        let text = read(certfile)?;
        let no_certificate = || fault(certfile, &"no PEM certificate found");
        let (_, pem) = parse_x509_pem(text.as_bytes()).map_err(|_| no_certificate())?;
        let certificate = pem.parse_x509().map_err(|_| no_certificate())?;
        if certificate.public_key().subject_public_key.data != key.der_bytes() {
            return Err(fault(keyfile, &format_args!("private key does not match certificate {}", certfile.display())));
        }
        let issuer = Issuer::from_ca_cert_pem(&text, key).map_err(|error| fault(certfile, &error))?;
        let expiry = CertificateExpiry::from_ca_bundle(certfile, &[pem.contents.as_slice().into()])
            .ok_or_else(no_certificate)?;
        Ok(Self { issuer, expiry })
    }

    /// Issues a PEM client certificate with `name` as its common name. Only the public key is taken from the request,
    /// and it is also returned.
    pub(crate) fn sign(&self, request: &str, name: &str, unix_ms: u64) -> Result<(String, Vec<u8>), &'static str> {
        const WRONG: &str =
            "`csr` must be a PEM certificate request with a P-256, P-384, Ed25519 or RSA (2048+ bits) key";
        let (_, pem) = parse_x509_pem(request.as_bytes()).or(Err(WRONG))?;
        let (_, request) = X509CertificationRequest::from_der(&pem.contents).or(Err(WRONG))?;
        request.verify_signature().or(Err(WRONG))?;
        let key = SubjectPublicKeyInfo::from_der(request.certification_request_info.subject_pki.raw).or(Err(WRONG))?;
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        // The default start of validity is in 1975, which suits gateways that boot without knowing the time.
        params.not_after = date_time_ymd((1971 + unix_ms / YEAR_MS + YEARS).min(9_999) as i32, 1, 1);
        let certificate = params.signed_by(&key, &self.issuer).or(Err("failed to sign the device certificate"))?;
        Ok((certificate.pem(), key.subject_public_key_info()))
    }
}
