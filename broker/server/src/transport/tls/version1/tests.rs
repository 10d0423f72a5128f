//! Tests that version 1 certificates are accepted, and covers each reason for rejecting one.

use primer_harness::certificates::{Authority, write};
use rustls::pki_types::{ServerName, pem::PemObject as _};
use x509_parser::{parse_x509_certificate, x509::X509Version};

use super::super::tests::{Setup, connect};
use super::*;

#[tokio::test]
async fn v1_certificate_is_accepted() {
    for requires in [true, false] {
        let mut setup = Setup::new("v1").with_client_ca(requires);
        let device = setup.authority.x509_v1_client("sensor 7");
        let der = CertificateDer::from_pem_slice(device.certificate_pem.as_bytes()).unwrap();
        assert_eq!(parse_x509_certificate(&der).unwrap().1.version(), X509Version::V1);
        let tls = setup.load();
        for version in [&rustls::version::TLS13, &rustls::version::TLS12] {
            let client = setup.client().with(&device).with_tls_version(version);
            let name = client.connected(&tls).await.2.unwrap();
            assert_eq!(name.subject, "CN=sensor 7");
        }
        // Newer certificates are still accepted.
        let new = setup.authority.client("new", None);
        assert!(setup.client().with(&new).connected(&tls).await.2.is_some());
    }
}

#[tokio::test]
async fn invalid_v1_certificate_is_rejected_with_reason() {
    let mut setup = Setup::new("v1-refused").with_client_ca(true);
    let tls = setup.load();
    let cases = [
        (Authority::new("authority").x509_v1_client("device"), "the signature is invalid"),
        (Authority::new("another").x509_v1_client("device"), "not signed by a trusted CA"),
        (setup.authority.expired_x509_v1_client("device"), "certificate has expired"),
    ];
    for (issued, expected) in cases {
        let error = setup.client().with(&issued).refused(&tls).await;
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn crl_applies_to_v1_certificates() {
    let mut setup = Setup::new("v1-revoked").with_client_ca(true);
    let good = setup.authority.x509_v1_client("good");
    let bad = setup.authority.x509_v1_client("bad");
    setup.options.revoked = Some(write(setup.path(), "list.pem", &setup.authority.revoke(&[&bad])));
    let tls = setup.load();
    setup.client().with(&good).connected(&tls).await;
    let error = setup.client().with(&bad).refused(&tls).await;
    assert!(error.contains("certificate has been revoked"), "{error}");
    for list in [Authority::new("another").revoke(&[]), Authority::new("authority").revoke(&[])] {
        setup.options.revoked = Some(write(setup.path(), "list.pem", &list));
        let error = setup.client().with(&good).refused(&setup.load()).await;
        assert!(error.contains("no revocation list found"), "{error}");
    }
}

#[tokio::test]
async fn v1_certificate_with_wrong_key_is_rejected() {
    let mut setup = Setup::new("v1-key").with_client_ca(true);
    let stolen = setup.authority.x509_v1_client("admin");
    let own = setup.authority.x509_v1_client("device");
    let tls = setup.load();
    for version in [&rustls::version::TLS13, &rustls::version::TLS12] {
        let mut client = setup.client().with(&stolen).with_tls_version(version);
        client.use_key_from(&own);
        let host = ServerName::try_from("broker.example").unwrap();
        let (_, accepted) = connect(&Arc::new(client.config()), host, &tls).await;
        let error = accepted.map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("client certificate rejected"), "{error}");
    }
}

#[test]
fn tampered_v1_certificate_is_rejected() {
    let mut authority = Authority::new("authority");
    let issued = authority.x509_v1_client("device");
    let provider = primer_dial::tls::default_provider();
    let own = CertificateDer::from_pem_slice(authority.certificate_pem.as_bytes()).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(own.clone()).unwrap();
    let provider = Arc::new(provider);
    let inner = rustls::server::WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let algorithms = provider.signature_verification_algorithms;
    let inner = inner.build().unwrap();
    let version1 = X509V1Verifier { authorities: vec![own], revoked: Vec::new(), algorithms };
    let verifier = Version1Verifier { inner, version1 };
    let good = CertificateDer::from_pem_slice(issued.certificate_pem.as_bytes()).unwrap();
    let verify = |bytes: &[u8]| verifier.verify_client_cert(&CertificateDer::from(bytes), &[], UnixTime::now());
    verify(&good).unwrap();
    // The bytes around the signed part (a tag, lengths and a copy of the algorithm) are neither signed nor trusted.
    let (_, parsed) = parse_x509_certificate(&good).unwrap();
    let signed = parsed.tbs_certificate.as_ref();
    let start = good.windows(signed.len()).position(|window| window == signed).unwrap();
    let signature = good.len() - parsed.signature_value.data.len();
    for at in (start..start + signed.len()).chain(signature..good.len()) {
        for bit in [1, 0x20, 0x80] {
            let mut bytes = good.to_vec();
            bytes[at] ^= bit;
            assert!(verify(&bytes).is_err(), "byte {at}, bit {bit}");
        }
    }
    assert!(verify(&[&good[..], b"x"].concat()).is_err());
    assert!(verify(&[]).is_err());
}
