//! A site's certificate authority and its nodes' certificates.
//!
//! People import the CA into their browsers, and a node can be stolen. The CA therefore has name constraints (RFC 5280,
//! 4.2.1.10) that restrict it to the site's own names and networks.

use std::net::IpAddr;

use anyhow::Context;
use ipnet::{IpNet, Ipv4Net};
use primer::frontend::cluster::tls::own_networks;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, CidrSubnet, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, PublicKeyData, SubjectPublicKeyInfo,
    date_time_ymd,
};
use serde::{Deserialize, Serialize};
use x509_parser::{
    certificate::X509Certificate,
    extensions::{GeneralName, ParsedExtension},
    oid_registry::OID_X509_EXT_NAME_CONSTRAINTS,
    pem::parse_x509_pem,
    x509::X509Name,
};

/// The multicast DNS domain (RFC 6762), under which every node added later has a name.
const LOCAL_DOMAIN: &str = "local";

/// Prefix of every site CA's common name.
const CA_NAME: &str = "Primer CA of";

const NAME_CONSTRAINTS: &[u64] = &[2, 5, 29, 30];

/// A certificate and its private key, in PEM format.
#[derive(Serialize, Deserialize)]
pub(crate) struct CertifiedKeyPem {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl CertifiedKeyPem {
    /// Returns the certificate's names and addresses, or `None` if it was not issued by a CA from `primer init`.
    pub(crate) fn hosts_if_from_site_ca(&self) -> Option<Vec<String>> {
        let (_, pem) = parse_x509_pem(self.certificate.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        is_from_site_ca(&certificate).then(|| subject_alt_hosts(&certificate))
    }
}

/// Returns true if the issuer is a CA from `primer init`, though not necessarily the site's current one.
pub(super) fn is_from_site_ca(certificate: &X509Certificate<'_>) -> bool {
    common_name(certificate.issuer()).is_some_and(|name| name.starts_with(CA_NAME))
}

/// Returns the names and addresses that a certificate is valid for.
pub(super) fn subject_alt_hosts(certificate: &X509Certificate<'_>) -> Vec<String> {
    let host = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
        }
        _ => None,
    };
    let extension = certificate.subject_alternative_name().ok().flatten();
    extension.iter().flat_map(|extension| &extension.value.general_names).filter_map(host).collect()
}

fn common_name<'n>(name: &'n X509Name<'_>) -> Option<&'n str> {
    name.iter_common_name().next()?.as_str().ok()
}

/// A site's certificate authority.
#[derive(Serialize, Deserialize)]
pub(crate) struct SiteCa {
    pub(crate) own: CertifiedKeyPem,
    /// Names and addresses that the operator specified for the first node. They are included in every node's
    /// certificate.
    pub(crate) shared_hosts: Vec<String>,
    /// Names and networks that the CA may issue certificates for.
    pub(crate) permitted: Vec<String>,
}

impl SiteCa {
    /// Creates a CA for the given hosts and this machine's private networks.
    pub(crate) fn new(name: &str, shared_hosts: Vec<String>, own_hosts: &[String]) -> anyhow::Result<Self> {
        let mut permitted = [&shared_hosts, own_hosts, &[LOCAL_DOMAIN.to_owned()]].concat();
        permitted.extend(private_networks().iter().map(Ipv4Net::to_string));

        let key = KeyPair::generate()?;
        let mut parameters = parameters(&format!("{CA_NAME} {name}"), &[])?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters.custom_extensions = vec![name_constraints(&permitted, &key)?];
        let own = CertifiedKeyPem { certificate: parameters.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok(Self { own, shared_hosts, permitted })
    }

    /// Returns true if the name constraints allow a name or address. A single disallowed host would invalidate the
    /// whole certificate.
    pub(crate) fn permits_host(&self, host: &str) -> bool {
        self.permitted.iter().any(|permitted| match (network(permitted), network(host)) {
            (Some(permitted), Some(host)) => permitted.contains(&host),
            (None, None) => host == permitted || has_subdomains(permitted) && host.ends_with(&format!(".{permitted}")),
            _ => false,
        })
    }

    /// Returns the individual names and addresses that the CA was created for, which are those of the first node.
    pub(crate) fn permitted_hosts(&self) -> Vec<String> {
        self.permitted.iter().filter(|host| *host != LOCAL_DOMAIN && !host.contains('/')).cloned().collect()
    }

    /// Issues a node's certificate for a private key in PEM format, or for a new key.
    pub(crate) fn sign(
        &self,
        name: &str,
        hosts: &[String],
        key: Option<&str>,
    ) -> Result<CertifiedKeyPem, rcgen::Error> {
        let key = key.map_or_else(KeyPair::generate, KeyPair::from_pem)?;
        // The space stops clients from mistaking the common name for a host outside the constraints.
        let certificate = self.issue(&format!("Primer {name}"), hosts, &key)?;
        Ok(CertifiedKeyPem { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Issues a certificate for different hosts, with the same subject and key as `original`. Returns it in DER format.
    pub(super) fn reissue(&self, original: &X509Certificate<'_>, hosts: &[String]) -> Result<Vec<u8>, rcgen::Error> {
        let key = SubjectPublicKeyInfo::from_der(original.public_key().raw)?;
        let name = common_name(original.subject()).ok_or(rcgen::Error::CouldNotParseCertificate)?;
        Ok(self.issue(name, hosts, &key)?.der().to_vec())
    }

    /// Returns true if a certificate's authority key identifier matches this CA.
    pub(super) fn has_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        let Ok((_, pem)) = parse_x509_pem(self.own.certificate.as_bytes()) else { return false };
        let Ok(own) = pem.parse_x509() else { return false };
        let issuer_key = certificate.iter_extensions().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        });
        own.iter_extensions().any(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => issuer_key.is_some_and(|issuer| issuer.0 == key.0),
            _ => false,
        })
    }

    fn issue(&self, name: &str, hosts: &[String], key: &impl PublicKeyData) -> Result<Certificate, rcgen::Error> {
        let issuer = Issuer::from_ca_cert_pem(&self.own.certificate, KeyPair::from_pem(&self.own.key)?)?;
        let mut parameters = parameters(name, hosts)?;
        // The default serial number is derived from the key, and Firefox rejects two certificates with the same one.
        parameters.serial_number = Some(primer::frontend::system::random().into());
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.use_authority_key_identifier_extension = true; // strict clients demand it (RFC 5280, 4.2.1.1)
        parameters.signed_by(key, &issuer)
    }
}

fn parameters(common_name: &str, hosts: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // Use fixed dates, so that neither this machine nor its devices need to know the time.
    parameters.not_before = date_time_ymd(1970, 1, 1);
    parameters.not_after = date_time_ymd(2049, 12, 31);
    Ok(parameters)
}

/// Returns the constraints as a non-critical extension, because Mbed TLS, which many devices use, rejects a critical
/// one. rcgen only writes the critical form, so the content is extracted from a draft certificate.
fn name_constraints(permitted: &[String], key: &KeyPair) -> anyhow::Result<CustomExtension> {
    let subtree = |host: &String| match network(host) {
        Some(network) => GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(network.addr(), network.prefix_len())),
        None => GeneralSubtree::DnsName(host.clone()),
    };
    let single_names = permitted.iter().filter(|host| network(host).is_none() && !has_subdomains(host));
    let mut draft = CertificateParams::default();
    draft.name_constraints = Some(NameConstraints {
        permitted_subtrees: permitted.iter().map(subtree).collect(),
        excluded_subtrees: single_names.map(|name| GeneralSubtree::DnsName(format!(".{name}"))).collect(),
    });
    let draft = draft.self_signed(key)?;
    let (_, parsed) = x509_parser::parse_x509_certificate(draft.der())?;
    let extension = parsed
        .get_extension_unique(&OID_X509_EXT_NAME_CONSTRAINTS)?
        .context("generated CA certificate has no name constraints")?;
    Ok(CustomExtension::from_oid_content(NAME_CONSTRAINTS, extension.value.to_vec()))
}

/// Returns false for a bare hostname, because a node named `shop` must not be able to issue certificates for that
/// top-level domain.
fn has_subdomains(name: &str) -> bool {
    name.contains('.') || name == LOCAL_DOMAIN
}

/// Parses an address or network. Returns `None` for a hostname.
fn network(host: &str) -> Option<IpNet> {
    host.parse().ok().or_else(|| host.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Returns the private networks (RFC 1918) to which this machine has a specific route.
fn private_networks() -> Vec<Ipv4Net> {
    own_networks().into_iter().filter(|net| net.addr().is_private() && net.broadcast().is_private()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: anyone who stole a gateway could impersonate any website to the people who had imported its CA.
    #[test]
    fn ca_is_trusted_only_for_site_hosts() {
        let authority =
            SiteCa::new("shop", vec!["mqtt.example.com".into(), "192.0.2.9".into()], &["shop".into()]).unwrap();
        let own = ["shop", "next.local", "mqtt.example.com", "b.mqtt.example.com", "192.0.2.9"];
        let foreign = ["bank.example.com", "bank.shop", "192.0.2.10", "2001:db8::1"];
        for host in own.iter().chain(&foreign) {
            assert_eq!(authority.permits_host(host), own.contains(host), "{host}");
            assert_eq!(passes_verification(&authority, host), own.contains(host), "{host}");
        }
    }

    fn passes_verification(authority: &SiteCa, host: &str) -> bool {
        use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject};

        let der =
            |certified: &CertifiedKeyPem| CertificateDer::from_pem_slice(certified.certificate.as_bytes()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(der(&authority.own)).unwrap();
        let server = der(&authority.sign("box", &[host.to_owned()], None).unwrap());
        let server = (&server).try_into().unwrap();
        let algorithms = primer_dial::tls::default_provider().signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(&server, &roots, &[], UnixTime::now(), algorithms)
            .is_ok()
    }
}
