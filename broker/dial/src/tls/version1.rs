//! X.509 version 1 certificates, which webpki does not support.
//!
//! `openssl x509 -req` creates them by default, as do the instructions in mosquitto's manual, so many servers and
//! devices use them. They have no extensions and therefore cannot be CAs. A version 1 certificate is accepted if it is
//! signed directly by a CA that the operator has configured.

use rustls::{
    CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, ProtocolVersion, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::WebPkiSupportedAlgorithms,
    pki_types::{CertificateDer, CertificateRevocationListDer, SubjectPublicKeyInfoDer, UnixTime},
};
use webpki::RawPublicKeyEntity;
use x509_parser::{
    certificate::X509Certificate, prelude::FromDer as _, revocation_list::CertificateRevocationList, x509::X509Version,
};

/// Verifies version 1 certificates. Its methods return `None` for all other certificates, which are left to webpki.
#[derive(Debug)]
pub struct X509V1Verifier {
    /// Trusted CA certificates.
    pub authorities: Vec<CertificateDer<'static>>,
    /// Revocation lists; empty if revocation is not checked.
    pub revoked: Vec<CertificateRevocationListDer<'static>>,
    /// Accepted signature algorithms.
    pub algorithms: WebPkiSupportedAlgorithms,
}

impl X509V1Verifier {
    /// Checks a certificate's issuer, validity period and revocation status. Does not check its name.
    #[must_use]
    pub fn verify(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Option<Result<(), Error>> {
        Some(self.check(&parse_version1(certificate)?, now).map_err(Error::from))
    }

    /// Checks that the peer holds its certificate's private key.
    #[must_use]
    pub fn verify_handshake(
        &self,
        protocol: ProtocolVersion,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Option<Result<HandshakeSignatureValid, Error>> {
        let certificate = parse_version1(certificate)?;
        if protocol == ProtocolVersion::TLSv1_3 && !is_allowed_in_tls13(signature.scheme) {
            return Some(Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into()));
        }
        Some(self.check_handshake(message, &certificate, signature))
    }

    fn check(&self, certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
        let issuer = certificate.issuer().as_raw();
        let authorities = self.authorities.iter().filter_map(|authority| parse(authority));
        let named: Vec<_> = authorities.filter(|authority| authority.subject().as_raw() == issuer).collect();
        if named.is_empty() {
            return Err(CertificateError::UnknownIssuer);
        }
        let signed = certificate.tbs_certificate.as_ref();
        let signature = &*certificate.signature_value.data;
        let signer = named.iter().find(|authority| self.has_signed(authority, signed, signature));
        let signer = signer.ok_or(CertificateError::BadSignature)?;
        let now_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now_s < certificate.validity().not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        }
        if now_s > certificate.validity().not_after.timestamp() {
            return Err(CertificateError::Expired);
        }
        self.check_revocation(certificate, signer)
    }

    /// Checks the revocation lists. As with webpki, if there are any, one must come from the certificate's issuer.
    fn check_revocation(
        &self,
        certificate: &X509Certificate<'_>,
        signer: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        let lists = self.revoked.iter().filter_map(|list| CertificateRevocationList::from_der(list).ok());
        let is_from_signer = |list: &CertificateRevocationList<'_>| {
            list.issuer().as_raw() == signer.subject().as_raw()
                && self.has_signed(signer, list.tbs_cert_list.as_ref(), &list.signature_value.data)
        };
        let mut is_listed = self.revoked.is_empty();
        for list in lists.map(|(_, list)| list).filter(is_from_signer) {
            is_listed = true;
            if list.iter_revoked_certificates().any(|revoked| *revoked.serial() == certificate.tbs_certificate.serial) {
                return Err(CertificateError::Revoked);
            }
        }
        if is_listed { Ok(()) } else { Err(CertificateError::UnknownRevocationStatus) }
    }

    /// Returns true if these bytes were signed with the CA's key, using any algorithm that the provider accepts.
    fn has_signed(&self, authority: &X509Certificate<'_>, signed: &[u8], signature: &[u8]) -> bool {
        let key = SubjectPublicKeyInfoDer::from(authority.public_key().raw);
        RawPublicKeyEntity::try_from(&key).is_ok_and(|key| {
            self.algorithms.all.iter().any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok())
        })
    }

    /// The signature scheme must be one that was offered.
    fn check_handshake(
        &self,
        message: &[u8],
        certificate: &X509Certificate<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let offered = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
        let (_, algorithms) = offered.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
        let key = SubjectPublicKeyInfoDer::from(certificate.public_key().raw);
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        if algorithms.iter().any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }
}

pub(super) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(certificate).ok()?;
    rest.is_empty().then_some(certificate)
}

/// Parses the certificate, returning it only if it is version 1 and has no extensions.
fn parse_version1<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    parse(certificate).filter(|parsed| parsed.version() == X509Version::V1 && parsed.extensions().is_empty())
}

/// Returns true if TLS 1.3 allows the signature scheme in a handshake, which excludes PKCS#1 v1.5 (RFC 8446, section
/// 4.2.3).
fn is_allowed_in_tls13(scheme: SignatureScheme) -> bool {
    use SignatureScheme::{RSA_PKCS1_SHA256, RSA_PKCS1_SHA384, RSA_PKCS1_SHA512};
    !matches!(scheme, RSA_PKCS1_SHA256 | RSA_PKCS1_SHA384 | RSA_PKCS1_SHA512)
}
