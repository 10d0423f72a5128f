//! The certificate authority of a site, and the certificates of its boxes.
//!
//! People import the authority into their browsers, and a box can be stolen. The authority therefore has name
//! constraints (RFC 5280, 4.2.1.10): it vouches for the names and the networks of the site, and for nothing else.

use std::net::IpAddr;

use anyhow::Context;
use ipnet::{IpNet, Ipv4Net};
use primer::internal::tls::own_networks;
use rcgen::{
    BasicConstraints, CertificateParams, CidrSubnet, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree,
    IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use serde::{Deserialize, Serialize};
use x509_parser::{extensions::GeneralName, oid_registry::OID_X509_EXT_NAME_CONSTRAINTS, pem::parse_x509_pem};

/// Domain of multicast DNS (RFC 6762), in which each later box has a name.
const LOCAL_DOMAIN: &str = "local";

/// Start of the common name of every site's CA.
const CA_NAME: &str = "Primer CA of";

const NAME_CONSTRAINTS: &[u64] = &[2, 5, 29, 30];

/// Certificate and private key, in PEM.
#[derive(Serialize, Deserialize)]
pub(crate) struct Certified {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl Certified {
    /// Returns the certificate's names and addresses, or `None` if it was not issued by a CA from `primer init`.
    pub(crate) fn hosts_if_from_site_ca(&self) -> Option<Vec<String>> {
        let (_, pem) = parse_x509_pem(self.certificate.as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        if !certificate.issuer().iter_common_name().next()?.as_str().ok()?.starts_with(CA_NAME) {
            return None;
        }
        let host = |name: &GeneralName<'_>| match *name {
            GeneralName::DNSName(name) => Some(name.to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
                Some(v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()?.to_string())
            }
            _ => None,
        };
        Some(certificate.subject_alternative_name().ok()??.value.general_names.iter().filter_map(host).collect())
    }
}

/// Authority of a site.
#[derive(Serialize, Deserialize)]
pub(crate) struct Authority {
    pub(crate) own: Certified,
    /// Names and addresses that the operator has given for the first box. Each box has them in its certificate.
    pub(crate) shared_hosts: Vec<String>,
    /// Names and networks for which the authority vouches.
    pub(crate) permitted: Vec<String>,
}

impl Authority {
    /// Creates an authority for some hosts, and for the private networks of this machine.
    pub(crate) fn new(name: &str, shared_hosts: Vec<String>, own_hosts: &[String]) -> anyhow::Result<Self> {
        let mut permitted = [&shared_hosts, own_hosts, &[LOCAL_DOMAIN.to_owned()]].concat();
        permitted.extend(private_networks().iter().map(Ipv4Net::to_string));

        let key = KeyPair::generate()?;
        let mut parameters = parameters(&format!("{CA_NAME} {name}"), &[])?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        parameters.custom_extensions = vec![name_constraints(&permitted, &key)?];
        let own = Certified { certificate: parameters.self_signed(&key)?.pem(), key: key.serialize_pem() };
        Ok(Self { own, shared_hosts, permitted })
    }

    /// Returns true if the constraints allow a name or an address. One other host would make a whole certificate void.
    pub(crate) fn vouches_for(&self, host: &str) -> bool {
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
    pub(crate) fn sign(&self, name: &str, hosts: &[String], key: Option<&str>) -> Result<Certified, rcgen::Error> {
        let issuer = Issuer::from_ca_cert_pem(&self.own.certificate, KeyPair::from_pem(&self.own.key)?)?;
        // With the space, no client takes the common name for a host outside of the constraints.
        let mut parameters = parameters(&format!("Primer {name}"), hosts)?;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.use_authority_key_identifier_extension = true; // strict clients demand it (RFC 5280, 4.2.1.1)
        let key = key.map_or_else(KeyPair::generate, KeyPair::from_pem)?;
        Ok(Certified { certificate: parameters.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
    }
}

fn parameters(common_name: &str, hosts: &[String]) -> Result<CertificateParams, rcgen::Error> {
    let mut parameters = CertificateParams::new(hosts)?;
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // Fixed dates, because neither this machine nor its devices need to know the time.
    parameters.not_before = date_time_ymd(1970, 1, 1);
    parameters.not_after = date_time_ymd(2049, 12, 31);
    Ok(parameters)
}

/// Returns the constraints as an extension that is not critical, because Mbed TLS, which many devices use, refuses a
/// critical one. rcgen writes only the critical form, so the content is taken from a draft certificate.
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

/// Returns false for the bare name of a machine: a box called `shop` must not vouch for that top-level domain.
fn has_subdomains(name: &str) -> bool {
    name.contains('.') || name == LOCAL_DOMAIN
}

/// Reads an address or a network; `None` for a name.
fn network(host: &str) -> Option<IpNet> {
    host.parse().ok().or_else(|| host.parse::<IpAddr>().ok().map(IpNet::from))
}

/// Returns the private networks (RFC 1918) to which this machine has a route of their own.
fn private_networks() -> Vec<Ipv4Net> {
    own_networks().into_iter().filter(|net| net.addr().is_private() && net.broadcast().is_private()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: whoever had stolen a gateway could pose as any website to those who had imported its authority.
    #[test]
    fn clients_believe_the_authority_only_about_its_site() {
        let authority =
            Authority::new("shop", vec!["mqtt.example.com".into(), "192.0.2.9".into()], &["shop".into()]).unwrap();
        let own = ["shop", "next.local", "mqtt.example.com", "b.mqtt.example.com", "192.0.2.9"];
        let foreign = ["bank.example.com", "bank.shop", "192.0.2.10", "2001:db8::1"];
        for host in own.iter().chain(&foreign) {
            assert_eq!(authority.vouches_for(host), own.contains(host), "{host}");
            assert_eq!(is_believed(&authority, host), own.contains(host), "{host}");
        }
    }

    fn is_believed(authority: &Authority, host: &str) -> bool {
        use rustls::pki_types::{CertificateDer, UnixTime, pem::PemObject};

        let der = |one: &Certified| CertificateDer::from_pem_slice(one.certificate.as_bytes()).unwrap();
        let mut roots = rustls::RootCertStore::empty();
        roots.add(der(&authority.own)).unwrap();
        let server = der(&authority.sign("box", &[host.to_owned()], None).unwrap());
        let server = (&server).try_into().unwrap();
        let algorithms = rustls::crypto::ring::default_provider().signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(&server, &roots, &[], UnixTime::now(), algorithms)
            .is_ok()
    }
}
