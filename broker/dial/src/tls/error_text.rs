//! User-facing messages for TLS errors. rustls's own messages are written for programmers.

use std::path::Path;

use primer_diagnostic::Diagnostic;
use rustls::{AlertDescription, CertificateError, Error, InconsistentKeys};

/// A webpki error that has no rustls variant and is passed through as text. It is typical of hastily made certificates.
const AUTHORITY: &str = "CaUsedAsEndEntity";

/// Hint for a server that does not seem to use TLS.
pub(super) const CHECK_PORT: &str = "check that the server uses TLS on this port";

/// Describes why TLS with the server failed, with a hint.
pub(crate) fn describe(error: &Error) -> Diagnostic {
    match error {
        Error::InvalidCertificate(why) => certificate("server certificate", why),
        Error::AlertReceived(received) => alert(*received),
        Error::InvalidMessage(_) => Diagnostic::new("server sent an invalid TLS response").with_hint(CHECK_PORT),
        Error::PeerIncompatible(_) => {
            Diagnostic::new("no TLS version, cipher suite or signature algorithm in common with the server")
                .with_hint("check `--tls-version` and `--ciphers`")
        }
        Error::PeerMisbehaved(_) | Error::InappropriateMessage { .. } | Error::InappropriateHandshakeMessage { .. } => {
            "server violated the TLS protocol".into()
        }
        Error::NoCertificatesPresented => "server did not present a certificate".into(),
        other => other.to_string().into(),
    }
}

/// Describes why `--cert` and `--key` cannot be used.
pub(super) fn own(error: &Error, cert: &Path, key: &Path) -> Diagnostic {
    let cert = cert.display();
    let key = key.display();
    match error {
        Error::InconsistentKeys(InconsistentKeys::KeyMismatch) => {
            format!("`--key` {key} does not match the certificate in `--cert` {cert}").into()
        }
        Error::InvalidCertificate(why) => certificate("certificate", why).context(format!("invalid `--cert` {cert}")),
        other => describe(other).context(format!("failed to load `--cert` {cert} and `--key` {key}")),
    }
}

/// Describes why a certificate in `--cafile` cannot be used.
pub(super) fn authority(error: &Error) -> Diagnostic {
    match error {
        Error::InvalidCertificate(why) => certificate("CA certificate", why),
        other => format!("failed to load CA certificate: {other}").into(),
    }
}

/// Describes what is wrong with a certificate. `subject` names it, as in "server certificate".
fn certificate(subject: &str, why: &CertificateError) -> Diagnostic {
    #[expect(deprecated, reason = "rustls still returns the variant without context")]
    let (problem, hint) = match why {
        CertificateError::BadEncoding => ("is malformed", None),
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => ("has expired", None),
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            ("is not valid yet", Some("check the system clock"))
        }
        CertificateError::Revoked => ("has been revoked", None),
        // A bad signature indicates a different CA with the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            ("is not signed by a trusted CA", Some("specify the CA certificate with `--cafile`"))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            return name_mismatch(subject, &expected.to_str(), presented.is_empty());
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            ("does not include serverAuth in its extendedKeyUsage", None)
        }
        CertificateError::UnhandledCriticalExtension => ("has an unsupported critical extension", None),
        CertificateError::UnsupportedSignatureAlgorithm
        | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            ("uses an unsupported signature algorithm", Some("reissue the certificate with SHA-256 or stronger"))
        }
        CertificateError::Other(other) => match &*other.to_string() {
            AUTHORITY => (
                "is a CA certificate (CA:TRUE)",
                Some(
                    "reissue the certificate with `-addext basicConstraints=CA:FALSE`, or trust it directly with \
                     `--cafile`",
                ),
            ),
            name => return format!("{subject} is invalid: {}", split_camel_case(name)).into(),
        },
        other => return format!("{subject} is invalid: {}", split_camel_case(&format!("{other:?}"))).into(),
    };
    Diagnostic { message: format!("{subject} {problem}"), hint: hint.map(str::to_owned) }
}

/// Returns true if the only problem is that a CA certificate was used as the server's. webpki has already checked the
/// dates at that point.
pub(super) fn is_ca_used_as_leaf(error: &Error) -> bool {
    matches!(error, Error::InvalidCertificate(CertificateError::Other(other)) if other.to_string() == AUTHORITY)
}

fn name_mismatch(subject: &str, host: &str, has_none: bool) -> Diagnostic {
    const SKIP: &str = "or skip host name verification with `--insecure`";
    let kind = if host.parse::<std::net::IpAddr>().is_ok() { "IP" } else { "DNS" };
    if has_none {
        Diagnostic::new(format!("{subject} has no subjectAltName, and its common name does not match {host:?}"))
            .with_hint(format!("reissue the certificate with `-addext subjectAltName={kind}:{host}`, {SKIP}"))
    } else {
        Diagnostic::new(format!("{subject} is not valid for {host:?}"))
            .with_hint(format!("connect using a host name from the certificate, {SKIP}"))
    }
}

/// Describes a fatal alert from the server.
fn alert(alert: AlertDescription) -> Diagnostic {
    const CHECK_CERT: Option<&str> = Some("check the certificate specified with `--cert`");
    let (message, hint) = match alert {
        AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
            ("server requires a client certificate", Some("specify one with `--cert` and `--key`"))
        }
        AlertDescription::UnknownCA => ("server does not trust the CA that issued the client certificate", CHECK_CERT),
        // Servers send this alert for an invalid signature.
        AlertDescription::DecryptError => (
            "server could not verify the client certificate's signature",
            Some("the certificate in `--cert` may have been issued by a different CA with the same name"),
        ),
        AlertDescription::CertificateExpired => ("server rejected the client certificate as expired", CHECK_CERT),
        AlertDescription::CertificateRevoked => ("server rejected the client certificate as revoked", CHECK_CERT),
        AlertDescription::CertificateUnknown
        | AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate => ("server rejected the client certificate", CHECK_CERT),
        AlertDescription::AccessDenied => ("server denied access for the client certificate", CHECK_CERT),
        AlertDescription::HandshakeFailure => (
            "server rejected the handshake",
            Some("the server may require different `--ciphers`, or a client certificate (`--cert` and `--key`)"),
        ),
        AlertDescription::ProtocolVersion => (
            "server does not support any of the offered TLS versions",
            Some("the server may only support an older version of TLS"),
        ),
        AlertDescription::NoApplicationProtocol => {
            ("server does not support the requested ALPN protocol", Some("check `--tls-alpn`"))
        }
        AlertDescription::UnrecognisedName => ("server does not recognize the requested host name (SNI)", None),
        other => return format!("server sent a fatal TLS alert: {}", split_camel_case(&format!("{other:?}"))).into(),
    };
    Diagnostic { message: message.to_owned(), hint: hint.map(str::to_owned) }
}

/// Splits an identifier into words: "InternalError" becomes "internal error".
fn split_camel_case(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars() {
        if letter.is_uppercase() && words.ends_with(char::is_lowercase) {
            words.push(' ');
        }
        words.push(letter);
    }
    words.to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alerts_have_readable_messages() {
        for (received, expected) in [
            (
                AlertDescription::CertificateRequired,
                "server requires a client certificate (hint: specify one with `--cert` and `--key`)",
            ),
            (
                AlertDescription::CertificateUnknown,
                "rejected the client certificate (hint: check the certificate specified with `--cert`)",
            ),
            (AlertDescription::CertificateExpired, "rejected the client certificate as expired"),
            (AlertDescription::UnknownCA, "does not trust the CA that issued the client certificate"),
            (AlertDescription::HandshakeFailure, "--ciphers"),
            (AlertDescription::InternalError, "server sent a fatal TLS alert: internal error"),
        ] {
            let why = crate::tests::with_hint(describe(&Error::AlertReceived(received)));
            assert!(why.contains(expected), "{expected:?} not found in {why}");
        }
    }

    #[test]
    fn unrecognized_errors_have_readable_messages() {
        let why = describe(&Error::InvalidCertificate(CertificateError::UnknownRevocationStatus));
        assert_eq!(why.message, "server certificate is invalid: unknown revocation status");
        let misbehaved = rustls::PeerMisbehaved::TooMuchEarlyDataReceived;
        assert_eq!(describe(&Error::PeerMisbehaved(misbehaved)).message, "server violated the TLS protocol");
    }
}
