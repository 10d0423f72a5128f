//! Node identity and proof of cluster membership.
//!
//! Each node has an Ed25519 key, which is created along with its data directory. The node's ID is a hash of its public
//! key, so no node can impersonate another. TLS 1.3 carries the keys without certificates (RFC 7250), so nothing
//! expires and nothing needs to be signed.
//!
//! TLS accepts any key. After the handshake, both ends prove that they know the cluster secret, using keying material
//! that TLS exports for this connection only (RFC 5705). A man in the middle has two connections with different values,
//! so a proof from one is invalid on the other.

use std::{fmt, sync::Arc};

use ring::{
    digest, hmac,
    rand::SystemRandom,
    signature::{Ed25519KeyPair, KeyPair as _},
};
use rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{CryptoProvider, WebPkiSupportedAlgorithms, ring as provider, verify_tls13_signature_with_raw_key},
    pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        AlwaysResolvesServerRawPublicKeys,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};

use crate::cluster::NodeId;

/// Maximum TLS record size in bytes. Only complete records count as signs of life, and 4 KiB takes 0.25 s at 128
/// kbit/s.
const RECORD_BYTES_MAX: usize = 4 << 10;

/// Length of a proof in bytes.
pub(super) const PROOF_BYTES: usize = 32;

/// Exporter label for the value that binds a proof to its connection.
const LABEL: &[u8] = b"EXPORTER-primer-cluster";

/// The secret shared by all nodes in a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// An error returned when a secret is short enough to be guessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cluster secret must be at least {SECRET_CHARS_MIN} characters long, got {0}")]
pub struct ShortSecret(usize);

const GENERATE_SECRET: &str = "generate a secret with `primer cluster create --offline`";

impl primer_diagnostic::Hint for ShortSecret {
    fn hint(&self) -> Option<String> {
        Some(GENERATE_SECRET.to_owned())
    }
}

/// Minimum length of a secret in characters.
pub const SECRET_CHARS_MIN: usize = 16;

/// Example secrets that have appeared in Primer's guides and samples.
const PUBLISHED: [&str; 4] = [
    "a-long-random-secret",
    "d4uv28uefsdkybmt9tphjw3tah",
    "a-secret-for-one-short-trial",
    "invite.k7mzq2xw9fhr4tbn6ycd3pvgse.5c1e08a7d94b36f2e7a0c8415b9d62f3",
];

/// An error returned for the example secret from Primer's documentation, which is not safe to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cluster secret must not be the example from the documentation")]
pub struct PublishedSecret;

impl primer_diagnostic::Hint for PublishedSecret {
    fn hint(&self) -> Option<String> {
        Some(GENERATE_SECRET.to_owned())
    }
}

impl Secret {
    /// Creates a secret from a string.
    ///
    /// # Errors
    /// Returns an error if the secret is too short.
    pub fn new(text: &str) -> Result<Self, ShortSecret> {
        let chars = text.chars().count();
        if chars < SECRET_CHARS_MIN { Err(ShortSecret(chars)) } else { Ok(Self(text.to_owned())) }
    }

    /// Generates a random 26-character secret with 130 bits of entropy.
    ///
    /// # Errors
    /// Returns an error if the operating system's random number generator fails.
    pub fn generate() -> std::io::Result<Self> {
        const LETTERS: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
        let mut bytes = [0; 26];
        crate::system::fill_secret(&mut bytes)?;
        Ok(Self(bytes.iter().map(|byte| char::from(LETTERS[usize::from(byte % 32)])).collect()))
    }

    /// Checks that a user-supplied secret is not the example from the documentation.
    ///
    /// # Errors
    /// Returns an error if it is the example secret.
    pub fn check_unpublished(&self) -> Result<(), PublishedSecret> {
        let is_published = PUBLISHED.iter().any(|example| example.eq_ignore_ascii_case(self.reveal().trim()));
        if is_published || self.reveal().starts_with("REPLACE-WITH-") { Err(PublishedSecret) } else { Ok(()) }
    }

    /// Returns the secret as plain text, for example to build a join string.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// Computes the proof for one end of a connection.
    pub(super) fn prove(&self, connection: &[u8; PROOF_BYTES], is_dialler: bool) -> [u8; PROOF_BYTES] {
        let tag = hmac::sign(&self.key(), &message(connection, is_dialler));
        tag.as_ref().try_into().expect("a SHA-256 digest is 32 bytes")
    }

    /// Verifies the other end's proof in constant time.
    pub(super) fn is_proven(&self, connection: &[u8; PROOF_BYTES], is_dialler: bool, proof: &[u8]) -> bool {
        hmac::verify(&self.key(), &message(connection, is_dialler), proof).is_ok()
    }

    fn key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes())
    }
}

fn message(connection: &[u8; PROOF_BYTES], is_dialler: bool) -> Vec<u8> {
    connection.iter().copied().chain([u8::from(is_dialler)]).collect()
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// A node's key, with the client and server TLS configurations.
#[derive(Debug)]
pub(super) struct NodeKey {
    pub(super) node: NodeId,
    pub(super) fingerprint: String,
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
}

impl NodeKey {
    /// Generates a private key in PKCS#8 format.
    pub(super) fn generate() -> Option<Vec<u8>> {
        Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).ok().map(|document| document.as_ref().to_vec())
    }

    /// Parses a private key, or returns `None` if it is corrupt.
    pub(super) fn read(pkcs8: &[u8]) -> Option<Self> {
        Ed25519KeyPair::from_pkcs8(pkcs8).ok()?.public_key();
        #[expect(deprecated, reason = "ring lacks post-quantum key exchange, but aws-lc-rs would add a large C build")]
        let provider = Arc::new(provider::default_provider());
        let private = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(pkcs8.to_vec()));
        let private = provider.key_provider.load_private_key(private).ok()?;
        let public = private.public_key()?.as_ref().to_vec();
        let node = node_id_for_key(&public);
        let fingerprint = fingerprint(&public);
        let certified = Arc::new(CertifiedKey::new(vec![CertificateDer::from(public)], private));
        let any = Arc::new(AnyKeyVerifier(provider.signature_verification_algorithms));
        let mut client = ClientConfig::builder_with_provider(Arc::<CryptoProvider>::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .ok()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::<AnyKeyVerifier>::clone(&any))
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&certified))));
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .ok()?
            .with_client_cert_verifier(any)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(certified)));
        client.max_fragment_size = Some(RECORD_BYTES_MAX);
        server.max_fragment_size = Some(RECORD_BYTES_MAX);
        Some(Self { node, fingerprint, client: Arc::new(client), server: Arc::new(server) })
    }
}

/// Derives a node ID from a public key, as the first 8 bytes of its SHA-256 hash.
pub(super) fn node_id_for_key(public_key: &[u8]) -> NodeId {
    let hash = digest::digest(&digest::SHA256, public_key);
    NodeId(hash.as_ref().first_chunk().map_or(0, |first| u64::from_be_bytes(*first)))
}

/// Returns the first 16 bytes of the SHA-256 hash of `bytes`, in hexadecimal.
pub(super) fn fingerprint(bytes: &[u8]) -> String {
    let hash = digest::digest(&digest::SHA256, bytes);
    format!("{:032x}", hash.as_ref().first_chunk().map_or(0, |first| u128::from_be_bytes(*first)))
}

/// Returns the value that binds a proof to a connection.
pub(super) fn channel_binding<D>(connection: &rustls::ConnectionCommon<D>) -> Result<[u8; PROOF_BYTES], Error> {
    connection.export_keying_material([0; PROOF_BYTES], LABEL, None)
}

/// A verifier that accepts any public key, as long as the peer holds the private key.
#[derive(Debug)]
struct AnyKeyVerifier(WebPkiSupportedAlgorithms);

impl AnyKeyVerifier {
    fn verify(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &SubjectPublicKeyInfoDer::from(key.as_ref()), signature, &self.0)
    }
}

impl ServerCertVerifier for AnyKeyVerifier {
    fn verify_server_cert(
        &self,
        _key: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for AnyKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _key: &CertificateDer<'_>,
        _others: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _key: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        key: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify(message, key, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}
