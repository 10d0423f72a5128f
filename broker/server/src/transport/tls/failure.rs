//! Explanations for failed handshakes, for the log.

use std::io;

use primer_diagnostic::Diagnostic;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};

/// Adds an explanation to an error. For a TLS failure, the inner error is a [`Diagnostic`].
pub(super) fn explain(error: io::Error) -> io::Error {
    let Some(cause) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) else {
        return if error.kind() == io::ErrorKind::UnexpectedEof {
            io::Error::new(error.kind(), "connection closed by client")
        } else {
            error
        };
    };
    let explained = match cause {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => Diagnostic::new("client is not using TLS")
            .with_hint("enable TLS in the client (mqtts://, wss:// or `--cafile`)"),
        Error::NoCertificatesPresented => "client certificate required, but none was sent".into(),
        Error::InvalidCertificate(error) => explain_certificate_error(error).context("client certificate rejected"),
        Error::AlertReceived(alert) => explain_client_alert(*alert),
        Error::PeerIncompatible(why) => format!("no TLS version or cipher suite in common ({why:?})").into(),
        other => format!("protocol error: {other}").into(),
    };
    io::Error::new(io::ErrorKind::InvalidData, explained)
}

fn explain_client_alert(alert: AlertDescription) -> Diagnostic {
    use AlertDescription::{
        BadCertificate, CertificateExpired, CertificateUnknown, DecryptError, UnknownCA, UnsupportedCertificate,
    };
    match alert {
        UnknownCA | CertificateUnknown | BadCertificate | UnsupportedCertificate | DecryptError => Diagnostic::new(
            format!("client does not trust the server certificate ({alert:?})"),
        )
        .with_hint("configure the client with the CA certificate, and check that the hostname matches the certificate"),
        CertificateExpired => "client reports that the server certificate has expired".into(),
        other => format!("client sent alert {other:?}").into(),
    }
}

fn explain_certificate_error(error: &CertificateError) -> Diagnostic {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, InvalidPurpose, InvalidPurposeContext, NotValidYet, NotValidYetContext,
        Revoked, UnknownIssuer, UnknownRevocationStatus,
    };
    match error {
        Revoked => "certificate has been revoked".into(),
        BadSignature => "issuer name matches a trusted CA, but the signature is invalid".into(),
        UnknownIssuer => "not signed by a trusted CA".into(),
        Expired | ExpiredContext { .. } => "certificate has expired".into(),
        NotValidYet | NotValidYetContext { .. } => {
            Diagnostic::new("certificate is not valid yet").with_hint("check the broker's system clock")
        }
        UnknownRevocationStatus => "no revocation list found for the issuing CA".into(),
        InvalidPurpose | InvalidPurposeContext { .. } => "extended key usage does not include clientAuth".into(),
        other => other.to_string().into(),
    }
}
