//! Tests the error message for each way a file can be invalid.

use primer_harness::{
    ScratchDir,
    certificates::{Authority, write},
};

use super::*;

fn read_all(options: &TlsOptions) -> Result<TlsMaterial, TlsError> {
    TlsMaterial::read(options, &primer_dial::tls::default_provider())
}

/// Returns options with a valid certificate, and the directory that holds it.
fn good(name: &str) -> (ScratchDir, Authority, TlsOptions) {
    let folder = ScratchDir::new(name);
    let mut authority = Authority::new("authority");
    let (certificates, key) = authority.server(&["broker.example", "*.devices.example"]).write(&folder, "server");
    (folder, authority, TlsOptions { certificates, key, ..TlsOptions::default() })
}

/// Checks that the options cause an error whose message and hint contain all of these words.
fn says(options: &TlsOptions, words: &[&str]) {
    let error = primer_diagnostic::with_inline_hint(&read_all(options).unwrap_err().into());
    for word in words {
        assert!(error.contains(word), "{word}: {error}");
    }
    assert!(!error.contains('\n') && !error.contains("  "), "{error}");
}

#[test]
fn valid_certificate_and_key_load() {
    let (_folder, _, options) = good("good");
    let material = read_all(&options).unwrap();
    assert!(material.authorities.is_none() && material.revoked.is_empty());
    assert!(material.expires_at_s > ASN1Time::now().timestamp());
    assert_eq!(files(&options).count(), 2);
}

#[test]
fn unreadable_file_error_names_path() {
    let (folder, _, good) = good("unreadable");
    let missing = folder.file("gone.pem");
    says(&TlsOptions { key: missing.clone(), ..good.clone() }, &["failed to read", "gone.pem", "check the path"]);
    says(&TlsOptions { certificates: missing, ..good.clone() }, &["gone.pem"]);
    says(
        &TlsOptions { certificates: folder.path().to_owned(), ..good },
        &["failed to read", "unreadable", "not a directory"],
    );
}

#[test]
fn wrong_file_type_error_describes_contents() {
    let (folder, mut authority, good) = good("missing");
    let empty = write(&folder, "empty.pem", "");
    says(
        &TlsOptions { certificates: empty.clone(), ..good.clone() },
        &["no certificate found in", "empty.pem", "BEGIN CERT"],
    );
    says(
        &TlsOptions { key: empty.clone(), ..good.clone() },
        &["no private key found in", "empty.pem", "`PRIVATE KEY`"],
    );
    let exchanged = TlsOptions { certificates: good.key.clone(), key: good.certificates.clone(), ..good.clone() };
    says(&exchanged, &["no certificate found in", "server.key", "swapped"]);
    let both = TlsOptions { key: good.certificates.clone(), ..good.clone() };
    says(&both, &["no private key found in", "server.pem", "swapped"]);
    let request = "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n";
    let request = write(&folder, "request.pem", request);
    says(&TlsOptions { certificates: request, ..good.clone() }, &["request.pem", "signed by a CA"]);
    let public = write(&folder, "public.pem", "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n");
    says(&TlsOptions { key: public, ..good.clone() }, &["public.pem", "contains a public key"]);
    let authorities = write(&folder, "ca.pem", &authority.certificate_pem);
    let listed = TlsOptions { client_authorities: Some(authorities), revoked: Some(empty), ..good.clone() };
    says(&listed, &["no revocation list found in", "empty.pem", "BEGIN X509 CRL"]);
    // The certificate and key may be in the same file.
    let issued = authority.server(&["one.example"]);
    let one = write(&folder, "one.pem", &format!("{}{}", issued.key_pem, issued.certificate_pem));
    read_all(&TlsOptions { certificates: one.clone(), key: one, ..good }).unwrap();
}

#[test]
fn encrypted_key_error_suggests_decrypt_command() {
    let (folder, _, good) = good("encrypted");
    let new = "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n";
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\nAAAA\n\
               -----END RSA PRIVATE KEY-----\n";
    for text in [new, old] {
        let key = write(&folder, "locked.key", text);
        says(
            &TlsOptions { key, ..good.clone() },
            &["encrypted private key in", "locked.key", "openssl pkey -in ", "-out NEW.pem"],
        );
    }
}

#[test]
fn mismatched_key_is_rejected() {
    let (folder, mut authority, good) = good("mismatch");
    let (_, key) = authority.server(&["other.example"]).write(&folder, "other");
    says(&TlsOptions { key, ..good.clone() }, &["other.key does not match", "server.pem"]);
    let own = fs::read_to_string(&good.certificates).unwrap();
    let reversed = write(&folder, "reversed.pem", &format!("{}{own}", authority.certificate_pem));
    says(&TlsOptions { certificates: reversed, ..good }, &["server certificate comes first"]);
}

#[test]
fn der_and_corrupt_files_have_specific_errors() {
    let (folder, _, good) = good("der");
    let der = folder.file("server.der");
    fs::write(&der, [0x30, 0x82, 1, 2, 3]).unwrap();
    says(&TlsOptions { certificates: der.clone(), ..good.clone() }, &["server.der", "DER", "openssl x509 -inform der"]);
    says(&TlsOptions { key: der.clone(), ..good.clone() }, &["server.der", "openssl pkey -inform der"]);
    let cut = write(&folder, "cut.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n");
    says(&TlsOptions { certificates: cut, ..good.clone() }, &["invalid PEM data in", "cut.pem: "]);
    let noise = write(&folder, "noise.pem", "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    says(
        &TlsOptions { certificates: noise.clone(), ..good.clone() },
        &["invalid server certificate in", "noise.pem: "],
    );
    let noisy_key = write(&folder, "noise.key", "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n");
    says(&TlsOptions { key: noisy_key, ..good.clone() }, &["invalid private key in", "noise.key: ", "ECDSA"]);
    says(
        &TlsOptions { client_authorities: Some(noise), ..good.clone() },
        &["invalid certificate #1 in", "noise.pem: "],
    );
    let list = write(&folder, "list.pem", "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n");
    let authorities = Some(good.certificates.clone());
    let options = TlsOptions { client_authorities: authorities, revoked: Some(list), ..good };
    says(&options, &["invalid revocation list #1 in", "list.pem: "]);
}

#[test]
fn sni_certificates_are_loaded_and_validated() {
    let (folder, mut authority, good) = good("others");
    let other = authority.server(&["other.example"]).write(&folder, "other");
    let options = TlsOptions { others: vec![other.clone()], ..good.clone() };
    assert_eq!(files(&options).count(), 4);
    let material = read_all(&options).unwrap();
    let own = material.names.find(None);
    assert!(!Arc::ptr_eq(own, material.names.find(Some("other.example"))));
    assert!(Arc::ptr_eq(own, material.names.find(Some("unknown.example"))));
    says(
        &TlsOptions { others: vec![(other.0, good.key.clone())], ..good },
        &["server.key does not match", "other.pem"],
    );
}

#[test]
fn sni_matches_exact_name_or_single_label_wildcard() {
    let (folder, mut authority, good) = good("names");
    let exact = authority.server(&["a.example", "10.0.0.1"]).write(&folder, "exact");
    let wide = authority.server(&["*.example"]).write(&folder, "wide");
    let names = read_all(&TlsOptions { others: vec![exact, wide], ..good }).unwrap().names;
    let find = |name| Arc::as_ptr(names.find(Some(name)));
    let default = Arc::as_ptr(names.find(None));
    let exact = find("a.example");
    let wide = find("b.example");
    assert!(default != exact && exact != wide && wide != default);
    assert_eq!(find("A.Example"), exact);
    assert_eq!(find("B.EXAMPLE"), wide);
    for name in ["example", "a.b.example", "b.example.org", ""] {
        assert_eq!(find(name), default, "{name}");
    }
}

#[test]
fn client_cert_options_require_client_ca() {
    let (folder, authority, good) = good("options");
    let list = write(&folder, "list.pem", &authority.revoke(&[]));
    says(&TlsOptions { requires_certificate: true, ..good.clone() }, &["need a client CA"]);
    says(&TlsOptions { revoked: Some(list), ..good }, &["need a client CA"]);
}

#[test]
fn expired_certificate_still_loads() {
    let (folder, mut authority, good) = good("expired");
    let (certificates, key) = authority.expired_server(&["broker.example"]).write(&folder, "old");
    let material = read_all(&TlsOptions { certificates, key, ..good }).unwrap();
    assert!(
        (1_000_000_000..1_010_000_000).contains(&material.expires_at_s),
        "the certificate must expire in late 2001"
    );
}

#[test]
fn digest_covers_all_files() {
    let (folder, authority, mut options) = good("digest");
    let before = read_all(&options).unwrap().digest;
    assert_eq!(read_all(&options).unwrap().digest, before);
    let authorities = write(&folder, "ca.pem", &authority.certificate_pem);
    options.client_authorities = Some(authorities);
    assert_ne!(read_all(&options).unwrap().digest, before);
}
