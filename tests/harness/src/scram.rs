//! Client side of SCRAM-SHA-256 (RFC 5802, RFC 7677), without channel binding.

use base64::{Engine, engine::general_purpose::STANDARD};
use ring::{digest, hmac, pbkdf2};

/// Mechanism name, used as the MQTT 5.0 Authentication Method.
pub const METHOD: &str = "SCRAM-SHA-256";

/// Header for a client with no channel binding and no authorization identity.
const HEADER: &str = "n,,";

/// Client side of one exchange.
#[derive(Debug)]
pub struct ScramClient {
    first_bare: String,
    password: Vec<u8>,
    nonce: String,
    /// The final message expected from a server that knows the password.
    server_final: Option<String>,
}

impl ScramClient {
    /// Starts an exchange. `nonce` is printable ASCII without a comma.
    #[must_use]
    pub fn new(username: &str, password: &[u8], nonce: &str) -> Self {
        let escaped = username.replace('=', "=3D").replace(',', "=2C");
        let first_bare = format!("n={escaped},r={nonce}");
        Self { first_bare, password: password.to_vec(), nonce: nonce.to_owned(), server_final: None }
    }

    /// Returns the first message.
    #[must_use]
    pub fn first(&self) -> Vec<u8> {
        format!("{HEADER}{}", self.first_bare).into_bytes()
    }

    /// Returns the response to the server's first message, including the client proof.
    ///
    /// # Panics
    /// Panics if the message is malformed, or if the server did not extend the nonce.
    #[track_caller]
    pub fn proof(&mut self, server_first: &[u8]) -> Vec<u8> {
        let server_first = str::from_utf8(server_first).expect("text");
        let mut attributes = server_first.split(',');
        let mut next = |name| attributes.next().and_then(|attribute| attribute.strip_prefix(name)).expect(server_first);
        let nonce = next("r=");
        let salt = STANDARD.decode(next("s=")).expect("the salt must be valid base64");
        let iterations = next("i=").parse().expect("invalid iteration count");
        assert!(nonce.starts_with(&self.nonce) && nonce != self.nonce, "invalid nonce in {server_first}");

        let mut salted = [0; digest::SHA256_OUTPUT_LEN];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, &salt, &self.password, &mut salted);
        let without_proof = format!("c={},r={nonce}", STANDARD.encode(HEADER));
        let signed = format!("{},{server_first},{without_proof}", self.first_bare);
        let server_key = sign(&salted, "Server Key");
        self.server_final = Some(format!("v={}", STANDARD.encode(sign(&server_key, &signed))));

        let client_key = sign(&salted, "Client Key");
        let signature = sign(digest::digest(&digest::SHA256, &client_key).as_ref(), &signed);
        let proof: Vec<u8> = client_key.iter().zip(signature).map(|(key, signature)| key ^ signature).collect();
        format!("{without_proof},p={}", STANDARD.encode(proof)).into_bytes()
    }

    /// Returns true if the server's final message proves that it knows the password.
    #[must_use]
    pub fn trusts(&self, server_final: &[u8]) -> bool {
        self.server_final.as_ref().is_some_and(|expected| expected.as_bytes() == server_final)
    }
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes()).as_ref().to_vec()
}
