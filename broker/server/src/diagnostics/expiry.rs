//! Advance warning for certificates. Listeners, bridges, clients and the device CA all raise the same alarm.

use std::{collections::BTreeMap, path::Path};

use rustls::pki_types::{CertificateDer, pem::PemObject};
use x509_parser::{certificate::X509Certificate, prelude::FromDer};

use super::model::{Finding, Severity};
use crate::limits::{CERTIFICATE_WARNING_DAYS, CLIENT_CERTIFICATES_MAX, cut};

const DAY_S: i64 = 24 * 3600;

/// The time at which a certificate file stops working.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// Description of the file, such as `CA certificate /etc/primer/ca.crt`.
    pub file: String,
    /// Seconds since the Unix epoch.
    pub unix_s: i64,
}

impl CertificateExpiry {
    /// Returns the expiry of a chain, which is that of its shortest-lived certificate.
    #[must_use]
    pub fn from_chain(path: &Path, chain: &[CertificateDer<'_>]) -> Option<Self> {
        Some(Self { file: format!("certificate {}", path.display()), unix_s: end_times(chain).min()? })
    }

    /// Returns the expiry of a CA bundle, which is that of its longest-lived certificate. A bundle usually keeps the
    /// old CA next to its replacement.
    #[must_use]
    pub fn from_ca_bundle(path: &Path, bundle: &[CertificateDer<'_>]) -> Option<Self> {
        Some(Self { file: format!("CA certificate {}", path.display()), unix_s: end_times(bundle).max()? })
    }

    /// Reads the expiries of PEM files. Blocks. Unreadable files are skipped, because their user reports them.
    #[must_use]
    pub fn from_files(chain: Option<&Path>, ca_bundle: Option<&Path>) -> Vec<Self> {
        let read = |path: &Path| {
            // Opening a pipe would block forever.
            let certificates = path.is_file().then(|| CertificateDer::pem_file_iter(path).ok()).flatten();
            Vec::from_iter(certificates.into_iter().flatten().map_while(Result::ok))
        };
        let chain = chain.and_then(|path| Self::from_chain(path, &read(path)));
        chain.into_iter().chain(ca_bundle.and_then(|path| Self::from_ca_bundle(path, &read(path)))).collect()
    }

    /// Returns an alarm if the file has expired or is about to. `owner` is what uses the file, such as `bridge "up"`.
    #[must_use]
    pub fn alarm(&self, owner: &str, now_unix_ms: u64) -> Option<Finding> {
        let (severity, when) = match (self.unix_s - (now_unix_ms / 1_000).cast_signed()).div_euclid(DAY_S) {
            ..0 => (Severity::Fault, "has expired".to_owned()),
            0 => (Severity::Warning, "expires in less than a day".to_owned()),
            1 => (Severity::Warning, "expires in 1 day".to_owned()),
            days @ 2..CERTIFICATE_WARNING_DAYS => (Severity::Warning, format!("expires in {days} days")),
            _ => return None,
        };
        let text = format!("{owner}: {} {when}", self.file);
        Some(Finding::new(severity, "certificate", text, "renew the certificate and replace the file"))
    }
}

/// Expiry times of the certificates that clients last presented, by subject, in seconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct ClientExpiries(BTreeMap<String, i64>);

impl ClientExpiries {
    /// Records a verified certificate. At the limit, the certificate that expires last is evicted.
    pub(crate) fn record(&mut self, subject: &str, unix_s: i64) {
        self.0.insert(cut(subject).to_owned(), unix_s);
        if self.0.len() > CLIENT_CERTIFICATES_MAX
            && let Some((last, _)) = self.0.iter().max_by_key(|(_, unix_s)| **unix_s)
        {
            let last = last.clone();
            self.0.remove(&last);
        }
    }

    /// Returns alarms for up to `count_max` certificates, earliest expiry first.
    pub(crate) fn alarms(&mut self, now_unix_ms: u64, count_max: usize) -> Vec<Finding> {
        // A decommissioned device never renews its certificate, so its alarm has to clear by itself.
        let cutoff_s = (now_unix_ms / 1_000).cast_signed() - CERTIFICATE_WARNING_DAYS * DAY_S;
        self.0.retain(|_, unix_s| *unix_s > cutoff_s);
        let mut expiries = Vec::from_iter(&self.0);
        expiries.sort_by_key(|(_, unix_s)| **unix_s);
        let alarms = expiries.into_iter().take(count_max).filter_map(|(subject, &unix_s)| {
            let expiry = CertificateExpiry { file: "certificate".to_owned(), unix_s };
            let alarm = expiry.alarm(&format!("client {subject:?}"), now_unix_ms)?;
            Some(Finding { hint: "install a new certificate on the device and reconnect it".to_owned(), ..alarm })
        });
        alarms.collect()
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
        let expiry = CertificateExpiry { file: "certificate a.pem".to_owned(), unix_s: 100 * DAY_S };
        let alarm_at = |unix_s: i64| {
            expiry.alarm("listener", unix_s.cast_unsigned() * 1_000).map(|alarm| (alarm.severity, alarm.text))
        };
        assert_eq!(alarm_at(86 * DAY_S), None);
        let warning = "listener: certificate a.pem expires in 13 days".to_owned();
        assert_eq!(alarm_at(86 * DAY_S + 1), Some((Severity::Warning, warning)));
        let fault = "listener: certificate a.pem has expired".to_owned();
        assert_eq!(alarm_at(100 * DAY_S + 1), Some((Severity::Fault, fault)));
    }

    fn client_alarms(clients: &mut ClientExpiries, day: i64) -> Vec<String> {
        clients.alarms((day * DAY_S).cast_unsigned() * 1_000, 5).into_iter().map(|alarm| alarm.text).collect()
    }

    #[test]
    fn client_alarm_clears_on_renewal_or_two_weeks_after_expiry() {
        let mut clients = ClientExpiries::default();
        clients.record("CN=a", 100 * DAY_S);
        clients.record("CN=b", 100 * DAY_S);
        assert_eq!(client_alarms(&mut clients, 80).len(), 0);
        assert_eq!(client_alarms(&mut clients, 97).len(), 2);
        clients.record("CN=a", 500 * DAY_S);
        assert_eq!(client_alarms(&mut clients, 101), ["client \"CN=b\": certificate has expired"]);
        assert_eq!(client_alarms(&mut clients, 114).len(), 0);
    }

    #[test]
    fn client_limit_evicts_latest_expiry() {
        let mut clients = ClientExpiries::default();
        for number in 0..CLIENT_CERTIFICATES_MAX {
            clients.record(&format!("CN={number}"), 500 * DAY_S);
        }
        clients.record("CN=soon", 100 * DAY_S);
        assert_eq!(clients.0.len(), CLIENT_CERTIFICATES_MAX);
        assert_eq!(client_alarms(&mut clients, 97), ["client \"CN=soon\": certificate expires in 3 days"]);
    }
}
