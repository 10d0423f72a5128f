//! Enhanced authentication (MQTT 5.0, 4.12) with SCRAM-SHA-256, at CONNECT and during a connection.

use std::sync::Arc;

use primer_mqtt::{
    ReasonCode,
    auth::scram::{Decoy, METHOD, ScramServer, ServerStep},
};

use crate::{access_control::AccessControl, limits::AUTHENTICATION_STEPS_MAX};

/// PBKDF2 iteration count for SCRAM credentials. Unknown users appear to use this count, so credentials with a
/// different one reveal that the user exists. RFC 7677 recommends at least 4096.
pub const SCRAM_ITERATIONS: u32 = 4096;

/// State of an authentication exchange.
#[derive(Debug)]
pub(crate) struct ScramExchange {
    scram: ScramServer,
    steps: usize,
}

/// Response to the client.
#[derive(Debug)]
pub(crate) enum ScramReply {
    /// AUTH 0x18 with this data.
    Continue(Vec<u8>),
    /// Authentication succeeded. Holds the username and the data for the final packet.
    Done(Arc<str>, Vec<u8>),
}

impl ScramExchange {
    /// Starts an exchange using the given authentication method.
    ///
    /// # Errors
    /// Returns 0x8C if the method is not supported, or 0x80 if random bytes are unavailable.
    pub(crate) fn begin(access: &AccessControl, method: &str) -> Result<Self, ReasonCode> {
        if method != METHOD || !access.authenticator.offers_scram() {
            return Err(ReasonCode::BAD_AUTHENTICATION_METHOD);
        }
        let mut nonce = [0; 18];
        primer::frontend::system::fill_secret(&mut nonce).map_err(|_| ReasonCode::UNSPECIFIED_ERROR)?;
        Ok(Self {
            scram: ScramServer::new(nonce, Decoy { secret: access.secret, iterations: SCRAM_ITERATIONS }),
            steps: 0,
        })
    }

    /// Processes data from the client.
    ///
    /// # Errors
    /// Returns the reason code for the CONNACK or DISCONNECT that ends the attempt. The code does not reveal which part
    /// was wrong.
    pub(crate) fn step(&mut self, access: &AccessControl, data: &[u8]) -> Result<ScramReply, ReasonCode> {
        self.steps += 1;
        if self.steps > AUTHENTICATION_STEPS_MAX {
            return Err(ReasonCode::NOT_AUTHORIZED);
        }
        match self.scram.step(data, |username| access.authenticator.credentials(username)) {
            Ok(ServerStep::Continue(data)) => Ok(ScramReply::Continue(data)),
            Ok(ServerStep::Done { username, server_final }) => Ok(ScramReply::Done(username.into(), server_final)),
            Err(error) => {
                tracing::debug!(%error, "enhanced authentication failed"); // the denied connection has its own log line
                Err(ReasonCode::NOT_AUTHORIZED)
            }
        }
    }
}
