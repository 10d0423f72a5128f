//! CAs, certificates, keys and revocation lists for TLS tests. Each test generates its own, because checked-in
//! certificates would expire.

use std::{
    fs,
    path::{Path, PathBuf},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber,
    SigningKey as _, date_time_ymd,
};

/// A certificate authority (CA).
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's own certificate.
    pub certificate_pem: String,
    next_serial: u64,
}

/// A certificate and its private key.
#[derive(Debug)]
pub struct IssuedCertificate {
    /// PEM-encoded certificate.
    pub certificate_pem: String,
    /// PEM-encoded private key (PKCS#8).
    pub key_pem: String,
    serial: u64,
}

impl Authority {
    /// Creates a CA with the given common name.
    ///
    /// # Panics
    /// Panics if the OS has no source of randomness, as do all functions in this module.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.distinguished_name = subject(name, None);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let key = KeyPair::generate().expect("a key");
        let certificate_pem = params.self_signed(&key).expect("a certificate").pem();
        Self { issuer: Issuer::new(params, key), certificate_pem, next_serial: 1 }
    }

    /// Issues a server certificate for the hosts (names or addresses).
    ///
    /// # Panics
    /// Panics if a host is neither a name nor an address.
    pub fn server(&mut self, hosts: &[&str]) -> IssuedCertificate {
        self.issue(server_params(hosts))
    }

    /// Issues a server certificate that expired at the end of 2001.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::server`].
    pub fn expired_server(&mut self, hosts: &[&str]) -> IssuedCertificate {
        let mut params = server_params(hosts);
        params.not_before = date_time_ymd(2001, 1, 1);
        params.not_after = date_time_ymd(2001, 12, 31);
        self.issue(params)
    }

    /// Issues a client certificate with the given common name and optional organization.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::new`].
    pub fn client(&mut self, common_name: &str, organisation: Option<&str>) -> IssuedCertificate {
        self.issue(client_params(common_name, organisation))
    }

    /// Issues a client certificate that expires after `lifetime`.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::new`].
    pub fn expiring_client(&mut self, common_name: &str, lifetime: std::time::Duration) -> IssuedCertificate {
        let mut params = client_params(common_name, None);
        params.not_after = (std::time::SystemTime::now() + lifetime).into();
        self.issue(params)
    }

    /// Issues a client certificate that expired at the end of 2001.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::new`].
    pub fn expired_client(&mut self, common_name: &str) -> IssuedCertificate {
        let mut params = client_params(common_name, None);
        params.not_before = date_time_ymd(2001, 1, 1);
        params.not_after = date_time_ymd(2001, 12, 31);
        self.issue(params)
    }

    /// Issues an X.509 v1 client certificate without extensions, as `openssl x509 -req` does.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::new`].
    pub fn x509_v1_client(&mut self, common_name: &str) -> IssuedCertificate {
        let mut issued = self.client(common_name, None);
        issued.certificate_pem = self.age(&issued.certificate_pem);
        issued
    }

    /// Issues an X.509 v1 client certificate that expired at the end of 2001.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::new`].
    pub fn expired_x509_v1_client(&mut self, common_name: &str) -> IssuedCertificate {
        let mut issued = self.expired_client(common_name);
        issued.certificate_pem = self.age(&issued.certificate_pem);
        issued
    }

    /// Strips the version and extensions from a certificate and re-signs it.
    fn age(&self, certificate_pem: &str) -> String {
        let certificate = pem::parse(certificate_pem).expect("PEM").into_contents();
        let [to_be_signed, algorithm, ..] = &*parts(&certificate) else {
            panic!("a certificate must have three parts")
        };
        // Version, serial number, algorithm, issuer, validity, subject, key, extensions.
        let [_, kept @ .., _] = &*parts(to_be_signed) else { panic!("eight parts") };
        let to_be_signed = tagged(0x30, &kept.concat());
        let signature = self.issuer.key().sign(&to_be_signed).expect("a signature");
        let signature = tagged(0x03, &[&[0], &*signature].concat());
        let certificate = tagged(0x30, &[&to_be_signed, *algorithm, &signature].concat());
        pem::encode(&pem::Pem::new("CERTIFICATE", certificate))
    }

    /// Returns a PEM-encoded revocation list containing these certificates.
    ///
    /// # Panics
    /// Panics in the same cases as [`Authority::new`].
    #[must_use]
    pub fn revoke(&self, issued: &[&IssuedCertificate]) -> String {
        let revoked = |issued: &&IssuedCertificate| RevokedCertParams {
            serial_number: SerialNumber::from(issued.serial),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let params = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: SerialNumber::from(1),
            issuing_distribution_point: None,
            revoked_certs: issued.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        params.signed_by(&self.issuer).expect("a list").pem().expect("PEM")
    }

    fn issue(&mut self, mut params: CertificateParams) -> IssuedCertificate {
        let serial = self.next_serial;
        self.next_serial += 1;
        params.serial_number = Some(SerialNumber::from(serial));
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().expect("a key");
        let certificate_pem = params.signed_by(&key, &self.issuer).expect("a certificate").pem();
        IssuedCertificate { certificate_pem, key_pem: key.serialize_pem(), serial }
    }
}

impl IssuedCertificate {
    /// Writes `NAME.pem` and `NAME.key` to an existing directory and returns their paths. Overwrites existing files.
    ///
    /// # Panics
    /// Panics if a file cannot be written.
    #[must_use]
    pub fn write(&self, folder: &Path, name: &str) -> (PathBuf, PathBuf) {
        let certificate = write(folder, &format!("{name}.pem"), &self.certificate_pem);
        (certificate, write(folder, &format!("{name}.key"), &self.key_pem))
    }
}

/// Writes a file to an existing directory and returns its path.
///
/// # Panics
/// Panics if the file cannot be written.
#[must_use]
pub fn write(folder: &Path, name: &str, text: &str) -> PathBuf {
    let path = folder.join(name);
    fs::write(&path, text).expect("the directory must be writable");
    path
}

/// Splits a DER sequence into its elements, each with its tag and length.
fn parts(sequence: &[u8]) -> Vec<&[u8]> {
    let mut rest = &sequence[head_len(sequence)..];
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let (part, behind) = rest.split_at(value_len(rest));
        parts.push(part);
        rest = behind;
    }
    parts
}

/// Returns the size of a value's tag and length fields, in bytes.
fn head_len(value: &[u8]) -> usize {
    if value[1] < 0x80 { 2 } else { 2 + usize::from(value[1] & 0x7f) }
}

/// Returns the size of a value in bytes, including its tag and length.
fn value_len(value: &[u8]) -> usize {
    let head = head_len(value);
    let long = value[2..head].iter().fold(0, |length, byte| length << 8 | usize::from(*byte));
    head + if head == 2 { usize::from(value[1]) } else { long }
}

fn tagged(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let significant = length.iter().position(|byte| *byte != 0).unwrap_or(length.len() - 1);
    let length = &length[significant..];
    let mut value = vec![tag];
    if content.len() >= 0x80 {
        value.push(0x80 | u8::try_from(length.len()).expect("a length"));
    }
    value.extend_from_slice(length);
    value.extend_from_slice(content);
    value
}

fn server_params(hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).expect("hosts must be valid names or addresses");
    params.distinguished_name = subject("server", None);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    params
}

fn client_params(common_name: &str, organisation: Option<&str>) -> CertificateParams {
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    params.distinguished_name = subject(common_name, organisation);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

/// Builds a distinguished name with the organization before the common name, as is usual in certificates.
fn subject(common_name: &str, organisation: Option<&str>) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    if let Some(organisation) = organisation {
        name.push(DnType::OrganizationName, organisation);
    }
    name.push(DnType::CommonName, common_name);
    name
}
