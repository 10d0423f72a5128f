//! Verification of the server's certificate: as in webpki, plus cases that OpenSSL accepts and users of
//! mosquitto rely on.

use std::{net::IpAddr, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, Error, ProtocolVersion, SignatureScheme,
    client::{
        WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use x509_parser::extensions::GeneralName;

use super::{
    error_text,
    version1::{self, Version1},
};

#[derive(Debug)]
pub(super) struct Verifier {
    pub(super) inner: Arc<WebPkiServerVerifier>,
    /// Has the certificates of `--cafile` and `--capath`. A server may present one of them as its own: `openssl req
    /// -x509` makes a server's certificate that is also an authority's.
    pub(super) named: Version1,
    /// True with `--insecure`: the name is not checked, all else is.
    pub(super) takes_any_name: bool,
}

impl Verifier {
    /// Verifies a certificate. The name is checked last, so one with a wrong name has passed all other checks.
    fn verify(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        if let Some(verified) = self.named.verify(end_entity, now) {
            verified?;
            let nameless =
                CertificateError::NotValidForNameContext { expected: name.to_owned(), presented: Vec::new() };
            return Err(nameless.into());
        }
        match self.inner.verify_server_cert(end_entity, intermediates, name, &[], now) {
            // The certificate equals a trusted one byte for byte, and its dates are valid; only the name is left to
            // check. The signature of the handshake proves that the server has the private key.
            Err(error)
                if error_text::is_authority(&error) && self.named.authorities.iter().any(|one| one == end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
            }
            other => other.map(drop),
        }
    }
}

/// Returns true if the certificate lists no host names, and has the name as its common name (RFC 6125, section 6.4.4).
fn has_common_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    let Some(certificate) = version1::parse(certificate) else { return false };
    let Ok(listed) = certificate.subject_alternative_name() else { return false };
    let mut listed = listed.iter().flat_map(|extension| &extension.value.general_names);
    if listed.any(|one| matches!(one, GeneralName::DNSName(_))) {
        return false;
    }
    let host = name.to_str();
    let parent = host.split_once('.').filter(|_| host.parse::<IpAddr>().is_err()).map(|(_, parent)| parent);
    let mut common_names = certificate.subject().iter_common_name().filter_map(|one| one.as_str().ok());
    common_names.any(|common| match common.strip_prefix("*.") {
        Some(domain) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain)),
        None => common.eq_ignore_ascii_case(&host),
    })
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Public authorities always list the names, so the common name counts only beside an authority of the operator.
        let is_named_otherwise = || !self.named.authorities.is_empty() && has_common_name(end_entity, server_name);
        match self.verify(end_entity, intermediates, server_name, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.takes_any_name || is_named_otherwise() => Ok(ServerCertVerified::assertion()),
            other => other.map(|()| ServerCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.named.verify_handshake(ProtocolVersion::TLSv1_2, message, certificate, signature);
        verified.unwrap_or_else(|| self.inner.verify_tls12_signature(message, certificate, signature))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.named.verify_handshake(ProtocolVersion::TLSv1_3, message, certificate, signature);
        verified.unwrap_or_else(|| self.inner.verify_tls13_signature(message, certificate, signature))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Verifier for a connection that is encrypted, and whose server may be anybody.
#[derive(Debug)]
pub(super) struct Unverified(pub(super) Vec<SignatureScheme>);

impl ServerCertVerifier for Unverified {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}
