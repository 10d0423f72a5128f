//! Support for X.509 version 1 client certificates, which are common on devices from mosquitto installations.

use std::sync::Arc;

use primer_dial::tls::X509V1Verifier;
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ProtocolVersion, SignatureScheme,
    client::danger::HandshakeSignatureValid,
    pki_types::{CertificateDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};

/// A verifier that accepts version 1 certificates, and delegates all others to an inner verifier.
#[derive(Debug)]
pub(super) struct Version1Verifier {
    pub(super) inner: Arc<dyn ClientCertVerifier>,
    pub(super) version1: X509V1Verifier,
}

impl ClientCertVerifier for Version1Verifier {
    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.version1.verify(end_entity, now) {
            None => self.inner.verify_client_cert(end_entity, intermediates, now),
            Some(verified) => verified.map(|()| ClientCertVerified::assertion()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.version1.verify_handshake(ProtocolVersion::TLSv1_2, message, certificate, signature);
        verified.unwrap_or_else(|| self.inner.verify_tls12_signature(message, certificate, signature))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let verified = self.version1.verify_handshake(ProtocolVersion::TLSv1_3, message, certificate, signature);
        verified.unwrap_or_else(|| self.inner.verify_tls13_signature(message, certificate, signature))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests;
