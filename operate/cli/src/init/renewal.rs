//! Keeps server certificates valid when this machine's addresses change (docs/design/operation.md#address-changes).

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, UdpSocket},
    path::{Path, PathBuf},
};

use parking_lot::Mutex;
use primer::Node;
use primer_broker::{CertificateRenewer, RenewalResult};
use primer_config::mosquitto::ServicePaths;
use primer_diagnostic::Diagnostic;
use primer_dump::{AUTHORITY_KEY, AUTHORITY_TABLE};
use x509_parser::{certificate::X509Certificate, parse_x509_certificate};

use super::{
    certificates::{SiteCa, is_from_site_ca, subject_alt_hosts},
    own_hosts, quoted,
};

/// Node-local table of the addresses that were both in a certificate and on this machine.
const MATCHED_TABLE: &str = "$cluster-certified-addresses";

/// Renews certificates issued by the site's CA in memory, and reports those that no longer match.
#[derive(Debug, Default)]
pub(crate) struct SiteCertRenewer {
    /// Latest replacement for each file. Listeners that share a file also share its replacement.
    issued: Mutex<BTreeMap<PathBuf, RenewedCertificate>>,
}

#[derive(Debug)]
struct RenewedCertificate {
    original: Vec<u8>,
    hosts: Vec<String>,
    certificate: Vec<u8>,
}

impl CertificateRenewer for SiteCertRenewer {
    fn check(&self, node: &Node, path: &Path, der: &[u8]) -> RenewalResult {
        let Ok((_, certificate)) = parse_x509_certificate(der) else { return RenewalResult::default() };
        let hosts = subject_alt_hosts(&certificate);
        let own = own_hosts();
        let missing: Vec<String> = own.iter().filter(|host| !hosts.contains(host)).cloned().collect();
        let authority = stored_site_ca(node).filter(|_| is_from_site_ca(&certificate));
        let Some(authority) = authority else {
            let mismatch = AddressMismatch::find(former_addresses(node, &hosts, &own), &[], &missing);
            let hint =
                "have the certificate reissued for the new address and replace the file, or restore the old address";
            return RenewalResult {
                certificate: None,
                problem: mismatch.map(|mismatch| mismatch.describe(path, hint)),
            };
        };
        // If the CA was replaced, devices may still trust only the old one.
        let is_issuer = authority.has_issued(&certificate);
        let (added, uncovered): (Vec<String>, Vec<String>) =
            missing.into_iter().partition(|host| is_issuer && authority.permits_host(host));
        let renewed = match self.renew(&authority, path, der, &certificate, &added) {
            Ok(renewed) => renewed,
            Err(error) => {
                let problem = Diagnostic::new(format!("failed to renew certificate {}: {error}", path.display()));
                let hint = renew_hint(&authority, path, &hosts, &own, false);
                return RenewalResult { certificate: None, problem: Some(problem.with_hint(hint)) };
            }
        };
        // An address from `--host` may be virtual or translated, so it only counts if this machine once had it.
        let former = former_addresses(node, &authority.shared_hosts, &own);
        let was_own = |host: &&String| !authority.shared_hosts.contains(host) || former.contains(host);
        let lost = addresses(&hosts).filter(was_own).filter(|host| !is_assigned(host, &own));
        let problem = AddressMismatch::find(lost.cloned().collect(), &added, &uncovered).map(|mismatch| {
            let needs_ca = !mismatch.uncovered.iter().any(|address| authority.permits_host(address));
            mismatch.describe(path, &renew_hint(&authority, path, &hosts, &own, needs_ca))
        });
        RenewalResult { certificate: renewed, problem }
    }
}

impl SiteCertRenewer {
    /// Returns a certificate for the original hosts and `added`, or `None` if the original is sufficient. The previous
    /// replacement is reused as long as it covers `added`, so that an intermittent address causes only one renewal.
    fn renew(
        &self,
        authority: &SiteCa,
        path: &Path,
        der: &[u8],
        original: &X509Certificate<'_>,
        added: &[String],
    ) -> Result<Option<Vec<u8>>, rcgen::Error> {
        let mut issued = self.issued.lock();
        let is_current =
            |last: &&RenewedCertificate| last.original == der && added.iter().all(|host| last.hosts.contains(host));
        if let Some(last) = issued.get(path).filter(is_current) {
            return Ok(Some(last.certificate.clone()));
        }
        if added.is_empty() {
            return Ok(None);
        }
        let hosts = [&subject_alt_hosts(original), added].concat();
        let certificate = authority.reissue(original, &hosts)?;
        tracing::info!(path = %path.display(), added = added.join(", "), "renewed TLS certificate in memory");
        issued.insert(
            path.to_owned(),
            RenewedCertificate { original: der.to_vec(), hosts, certificate: certificate.clone() },
        );
        Ok(Some(certificate))
    }
}

/// An address change that the served certificate does not reflect.
#[derive(Debug, PartialEq, Eq)]
struct AddressMismatch {
    lost: Vec<String>,
    uncovered: Vec<String>,
}

impl AddressMismatch {
    /// Reports a mismatch only if an address in the certificate was replaced by one that is not in it. An additional
    /// interface, such as a Docker bridge, or an unplugged cable is not a mismatch.
    fn find(lost: Vec<String>, added: &[String], uncovered: &[String]) -> Option<Self> {
        let uncovered: Vec<String> = addresses(uncovered).cloned().collect();
        (lost.len() > addresses(added).count() && !uncovered.is_empty()).then_some(Self { lost, uncovered })
    }

    fn describe(&self, path: &Path, hint: &str) -> Diagnostic {
        let [lost, uncovered] = [&self.lost, &self.uncovered].map(|addresses| addresses.join(", "));
        let path = path.display();
        Diagnostic::new(format!("certificate {path} was issued for {lost}, but this node's address is now {uncovered}"))
            .with_hint(hint)
    }
}

/// Returns the addresses among `hosts` that this machine used to have. The others may belong to a router or a load
/// balancer.
fn former_addresses(node: &Node, hosts: &[String], own: &[String]) -> Vec<String> {
    let mut former = Vec::new();
    for address in addresses(hosts) {
        let table = node.table(MATCHED_TABLE);
        let has_matched = table.get(address).is_some();
        if has_matched && !is_assigned(address, own) {
            former.push(address.clone());
        } else if !has_matched && own.contains(address) {
            // If the write fails, the address is recorded again after the next start.
            let _ = table.set(address, Some(&[]));
        }
    }
    former
}

/// Returns the instructions for `primer init --renew`, with the hosts that the operator added to the certificate.
fn renew_hint(authority: &SiteCa, path: &Path, hosts: &[String], own: &[String], needs_ca: bool) -> String {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let directory = path.parent().unwrap_or(&path);
    let mut command = if directory == ServicePaths::default().configuration {
        "sudo primer init --install --renew".to_owned()
    } else {
        format!("primer init {} --renew", quoted(directory))
    };
    let is_name = |host: &String| host.parse::<Ipv4Addr>().is_err();
    for host in hosts.iter().filter(|host| !own.contains(host)) {
        if is_name(host) || authority.shared_hosts.contains(host) {
            command.extend([" --host ", host]);
        }
    }
    if needs_ca {
        format!(
            "the site's CA cannot issue certificates for this network; if the old address will not return, stop the \
             broker and run `{command} --new-ca`, then start it and copy the new ca.crt to all devices; do this on one \
             node only, even if several show this alarm"
        )
    } else {
        format!("stop the broker and run `{command}`, then start it and check that devices have the new ca.crt")
    }
}

fn stored_site_ca(node: &Node) -> Option<SiteCa> {
    serde_json::from_slice(&node.backend().find_shared_table(AUTHORITY_TABLE)?.get(AUTHORITY_KEY)?).ok()
}

/// Returns the IPv4 addresses among `hosts`, except loopback. IPv6 addresses rotate, so they are never tracked.
fn addresses(hosts: &[String]) -> impl Iterator<Item = &String> {
    hosts.iter().filter(|host| host.parse().is_ok_and(|address: Ipv4Addr| !address.is_loopback()))
}

/// Returns true if `address` is assigned to this machine. `own` lists only the primary address in each network.
fn is_assigned(address: &String, own: &[String]) -> bool {
    own.contains(address) || UdpSocket::bind((address.as_str(), 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_mismatch(lost: &[&str], added: &[&str], uncovered: &[&str]) -> bool {
        let strings = |hosts: &[&str]| hosts.iter().map(|host| (*host).to_owned()).collect::<Vec<_>>();
        AddressMismatch::find(strings(lost), &strings(added), &strings(uncovered)).is_some()
    }

    #[test]
    fn mismatch_requires_lost_address_with_uncovered_replacement() {
        assert!(is_mismatch(&["10.0.0.2"], &["gate.local"], &["192.168.1.2"]));
        assert!(!is_mismatch(&[], &[], &["172.17.0.1"]), "additional interface");
        assert!(!is_mismatch(&["10.0.0.2"], &[], &["gate", "127.0.0.1"]), "unplugged cable");
        assert!(!is_mismatch(&["10.0.0.2"], &["10.0.0.3"], &["172.17.0.1"]), "renewed, with an additional interface");
    }
}
