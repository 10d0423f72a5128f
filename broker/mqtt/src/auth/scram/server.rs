//! Server side of an exchange: challenges the client, verifies its proof, and proves in turn that the server knows the
//! password.
//!
//! The server never derives keys from passwords, so every step is cheap. The caller looks up the users.

use core::fmt;

use subtle::ConstantTimeEq;

use super::credentials::{Credentials, Decoy, hash, hmac, xor};
use super::message::{ClientFinal, ClientFirst, encode};
use super::{KEY_BYTES, NONCE_BYTES, ScramError};

/// Server side of one exchange.
pub struct ScramServer {
    nonce: String,
    decoy: Decoy,
    state: ServerState,
}

enum ServerState {
    Start,
    Asked(Box<PendingChallenge>),
    Ended,
}

/// State carried from the first step to the second.
struct PendingChallenge {
    header: String,
    /// `client-first-message-bare "," server-first-message`
    messages: String,
    nonce: String,
    username: String,
    credentials: Credentials,
    known: bool,
}

/// What the server should do next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServerStep {
    /// Send this message and wait for the response.
    Continue(Vec<u8>),
    /// The client has proved that it knows the password; `server_final` proves the same to the client.
    Done {
        /// The unescaped user name.
        username: String,
        /// Last message of the exchange, to be sent to the client.
        server_final: Vec<u8>,
    },
}

/// Omits the keys.
impl fmt::Debug for ScramServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramServer").field("username", &self.username()).finish_non_exhaustive()
    }
}

impl ScramServer {
    /// Starts an exchange. `nonce` must be random and new for each exchange.
    #[must_use]
    pub fn new(nonce: [u8; NONCE_BYTES], decoy: Decoy) -> Self {
        Self::with_nonce(encode(&nonce), decoy)
    }

    pub(super) fn with_nonce(nonce: String, decoy: Decoy) -> Self {
        Self { nonce, decoy, state: ServerState::Start }
    }

    /// Handles the client's next message. The first step calls `lookup` with the user name.
    ///
    /// # Errors
    /// Returns the reason for the failure, which ends the exchange. Do not send the reason to the client.
    pub fn step(
        &mut self,
        input: &[u8],
        lookup: impl FnOnce(&str) -> Option<Credentials>,
    ) -> Result<ServerStep, ScramError> {
        match core::mem::replace(&mut self.state, ServerState::Ended) {
            ServerState::Start => self.ask(input, lookup).map(ServerStep::Continue),
            ServerState::Asked(asked) => asked.check(input),
            ServerState::Ended => Err(ScramError::Order),
        }
    }

    /// Returns the user name sent by the client, which is unverified until [`ServerStep::Done`]. Returns `None` before
    /// the first step and after the last.
    #[must_use]
    pub fn username(&self) -> Option<&str> {
        match &self.state {
            ServerState::Asked(asked) => Some(&asked.username),
            ServerState::Start | ServerState::Ended => None,
        }
    }

    fn ask(&mut self, input: &[u8], lookup: impl FnOnce(&str) -> Option<Credentials>) -> Result<Vec<u8>, ScramError> {
        let first = ClientFirst::read(input)?;
        if first.authzid.as_ref().is_some_and(|authzid| *authzid != first.username) {
            return Err(ScramError::Authzid);
        }
        // Also computed for existing users, so that the step takes the same time for every name.
        let decoy = self.decoy.credentials(&first.username);
        let found = lookup(&first.username);
        let known = found.is_some();
        let credentials = found.unwrap_or(decoy);
        let nonce = format!("{}{}", first.nonce, self.nonce);
        let reply = format!("r={nonce},s={},i={}", encode(&credentials.salt), credentials.iterations);
        self.state = ServerState::Asked(Box::new(PendingChallenge {
            header: first.header.to_owned(),
            messages: format!("{},{reply}", first.bare),
            nonce,
            username: first.username,
            credentials,
            known,
        }));
        Ok(reply.into_bytes())
    }
}

impl PendingChallenge {
    fn check(self, input: &[u8]) -> Result<ServerStep, ScramError> {
        let last = ClientFinal::read(input)?;
        if last.binding != self.header.as_bytes() {
            return Err(ScramError::ChannelBinding);
        }
        if last.nonce != self.nonce {
            return Err(ScramError::Nonce);
        }
        let proof = <[u8; KEY_BYTES]>::try_from(last.proof).map_err(|_| ScramError::Malformed)?;
        let signed: [&[u8]; 3] = [self.messages.as_bytes(), b",", last.without_proof.as_bytes()];
        let client_key = xor(proof, &hmac(&self.credentials.stored_key, &signed));
        let server_final = format!("v={}", encode(&hmac(&self.credentials.server_key, &signed)));
        let proven = hash(&client_key).ct_eq(&self.credentials.stored_key);
        if !bool::from(proven) || !self.known {
            return Err(ScramError::Proof);
        }
        Ok(ServerStep::Done { username: self.username, server_final: server_final.into_bytes() })
    }
}
