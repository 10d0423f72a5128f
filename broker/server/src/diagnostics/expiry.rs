//! Advance warning for certificates. Listeners, bridges and the device CA all raise the same alarm.

use std::path::Path;

use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use super::model::{Finding, Severity};
use crate::limits::CERTIFICATE_DAYS_WARNED;

const DAY_S: i64 = 24 * 3600;

/// The time at which a certificate file stops working.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expiry {
    /// Description of the file, such as `CA certificate /etc/primer/ca.crt`.
    pub file: String,
    /// Seconds since the Unix epoch.
    pub unix_s: i64,
}

impl Expiry {
    /// Returns the expiry of a chain, which is that of its shortest-lived certificate.
    #[must_use]
    pub fn of_chain(path: &Path, chain: &[CertificateDer<'_>]) -> Option<Self> {
        Some(Self { file: format!("certificate {}", path.display()), unix_s: end_times(chain).min()? })
    }

    /// Returns the expiry of a CA bundle, which is that of its longest-lived certificate. A bundle usually keeps the
    /// old CA next to its replacement.
    #[must_use]
    pub fn of_ca_bundle(path: &Path, bundle: &[CertificateDer<'_>]) -> Option<Self> {
        Some(Self { file: format!("CA certificate {}", path.display()), unix_s: end_times(bundle).max()? })
    }

    /// Reads the expiries of PEM files. Blocks. Unreadable files are skipped, because their user reports them.
    #[must_use]
    pub fn of_files(chain: Option<&Path>, ca_bundle: Option<&Path>) -> Vec<Self> {
        let read = |path: &Path| {
            // Opening a pipe would block forever.
            let certificates = path.is_file().then(|| CertificateDer::pem_file_iter(path).ok()).flatten();
            Vec::from_iter(certificates.into_iter().flatten().map_while(Result::ok))
        };
        let chain = chain.and_then(|path| Self::of_chain(path, &read(path)));
        chain.into_iter().chain(ca_bundle.and_then(|path| Self::of_ca_bundle(path, &read(path)))).collect()
    }

    /// Returns an alarm if the file has expired or is about to. `owner` is what uses the file, such as `bridge "up"`.
    #[must_use]
    pub fn alarm(&self, owner: &str, now_unix_ms: u64) -> Option<Finding> {
        let (severity, when) = match (self.unix_s - (now_unix_ms / 1_000).cast_signed()).div_euclid(DAY_S) {
            ..0 => (Severity::Fault, "has expired".to_owned()),
            0 => (Severity::Warning, "expires in less than a day".to_owned()),
            1 => (Severity::Warning, "expires in 1 day".to_owned()),
            days @ 2..CERTIFICATE_DAYS_WARNED => (Severity::Warning, format!("expires in {days} days")),
            _ => return None,
        };
        let text = format!("{owner}: {} {when}", self.file);
        Some(Finding::new(severity, "certificate", text, "renew the certificate and replace the file"))
    }
}

fn end_times(certificates: &[CertificateDer<'_>]) -> impl Iterator<Item = i64> {
    certificates.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1.validity().not_after.timestamp()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_starts_two_weeks_before_expiry() {
        let expiry = Expiry { file: "certificate a.pem".to_owned(), unix_s: 100 * DAY_S };
        let alarm_at = |unix_s: i64| {
            expiry.alarm("listener", unix_s.cast_unsigned() * 1_000).map(|alarm| (alarm.severity, alarm.text))
        };
        assert_eq!(alarm_at(86 * DAY_S), None);
        let warning = "listener: certificate a.pem expires in 13 days".to_owned();
        assert_eq!(alarm_at(86 * DAY_S + 1), Some((Severity::Warning, warning)));
        let fault = "listener: certificate a.pem has expired".to_owned();
        assert_eq!(alarm_at(100 * DAY_S + 1), Some((Severity::Fault, fault)));
    }
}
