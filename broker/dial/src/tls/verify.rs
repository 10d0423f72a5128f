//! Verifies the server's certificate as webpki does, but also accepts some cases that OpenSSL allows and mosquitto
//! users rely on.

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
    version1::{self, X509V1Verifier},
};

#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) inner: Arc<WebPkiServerVerifier>,
    /// Holds the certificates from `--cafile` and `--capath`. A server may present one of them as its own, since
    /// `openssl req -x509` creates a server certificate that is also a CA certificate.
    pub(super) named: X509V1Verifier,
    /// Set by `--insecure`, which skips the name check but nothing else.
    pub(super) accepts_any_name: bool,
}

impl ServerVerifier {
    /// Verifies a certificate. The name is checked last, so a name mismatch implies that all other checks passed.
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
            // The certificate is identical to a trusted one and its dates are valid, so only the name is left to check.
            // The handshake signature proves that the server has the private key.
            Err(error)
                if error_text::is_ca_used_as_leaf(&error)
                    && self.named.authorities.iter().any(|trusted| trusted == end_entity) =>
            {
                verify_server_name(&ParsedCertificate::try_from(end_entity)?, name)
            }
            other => other.map(drop),
        }
    }
}

/// Returns true if the certificate lists no hostnames and its common name matches `name` (RFC 6125, section 6.4.4).
fn has_common_name(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    let Some(certificate) = version1::parse(certificate) else { return false };
    let Ok(listed) = certificate.subject_alternative_name() else { return false };
    let mut listed = listed.iter().flat_map(|extension| &extension.value.general_names);
    if listed.any(|entry| matches!(entry, GeneralName::DNSName(_))) {
        return false;
    }
    let host = name.to_str();
    let parent = host.split_once('.').filter(|_| host.parse::<IpAddr>().is_err()).map(|(_, parent)| parent);
    let mut common_names = certificate.subject().iter_common_name().filter_map(|attribute| attribute.as_str().ok());
    common_names.any(|common| match common.strip_prefix("*.") {
        Some(domain) => parent.is_some_and(|parent| parent.eq_ignore_ascii_case(domain)),
        None => common.eq_ignore_ascii_case(&host),
    })
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // Public CAs always list the names, so only fall back to the common name if the operator has configured a CA.
        let matches_common_name = || !self.named.authorities.is_empty() && has_common_name(end_entity, server_name);
        match self.verify(end_entity, intermediates, server_name, now) {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if self.accepts_any_name || matches_common_name() => Ok(ServerCertVerified::assertion()),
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

/// A verifier that accepts any server. The connection is encrypted but not authenticated.
#[derive(Debug)]
pub(super) struct InsecureVerifier(pub(super) Vec<SignatureScheme>);

impl ServerCertVerifier for InsecureVerifier {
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
