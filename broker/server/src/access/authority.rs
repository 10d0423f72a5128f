//! Port for authorities: issuers of tokens and services that admit clients which the broker's own files do not know.

use std::{fmt::Debug, pin::Pin, sync::Arc};

use primer::Node;
use primer_access::{Grant, Issuer};
use primer_mqtt::ReasonCode;

use super::Attempt;

/// Pending answer of an authority.
pub type PendingDecision<'a> = Pin<Box<dyn Future<Output = AuthDecision> + Send + 'a>>;

/// Answer of an authority to a login attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthDecision {
    /// The client is admitted.
    Yes {
        /// Proven user name, in place of the name in CONNECT. With `None`, the client has no user name.
        user: Option<Arc<str>>,
        /// Groups and rights, not yet bound to the names of the client.
        grant: Grant,
    },
    /// The client is refused.
    No(Denial),
    /// The next authority is asked. The first denial applies if no authority decides.
    NotMine(Option<Denial>),
}

/// Reason code for CONNACK, and a text for the client and the log. Only 0x86 counts as a guessed password.
pub type Denial = (ReasonCode, &'static str);

/// Source of logins beside the password file.
pub trait Authority: Debug + Send + Sync + 'static {
    /// Returns the issuer in the grants of this authority.
    fn issuer(&self) -> Issuer;

    /// Judges a login attempt without blocking the thread. `node` has the clock, and tables for durable state.
    fn ask<'a>(&'a self, node: &'a Node, attempt: &'a Attempt<'a>) -> PendingDecision<'a>;

    /// Returns true if a key in the configuration has signed this password. Such a login ends with the key.
    fn has_signed(&self, _password: &[u8]) -> bool {
        false
    }
}
