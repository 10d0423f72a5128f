//! Interface for authorities: token issuers and services that admit clients that are not in the broker's own files.

use std::{fmt::Debug, pin::Pin, sync::Arc};

use primer::Node;
use primer_access::{Grant, Issuer};
use primer_mqtt::ReasonCode;

use super::AuthRequest;

/// An authority's pending decision.
pub type PendingDecision<'a> = Pin<Box<dyn Future<Output = AuthDecision> + Send + 'a>>;

/// An authority's decision on a login attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthDecision {
    /// The client is admitted.
    Yes {
        /// The authenticated user name, which replaces the one in CONNECT. If `None`, the client has no user name.
        user: Option<Arc<str>>,
        /// Groups and permissions, not yet bound to the client's names.
        grant: Grant,
    },
    /// The client is rejected.
    No(Denial),
    /// Defers to the next authority. If none decides, the first denial applies.
    NotMine(Option<Denial>),
}

/// A CONNACK reason code, and a message for the client and the log. Only 0x86 counts as a failed password attempt.
pub type Denial = (ReasonCode, &'static str);

/// A source of logins in addition to the password file.
pub trait Authority: Debug + Send + Sync + 'static {
    /// Returns the issuer recorded in this authority's grants.
    fn issuer(&self) -> Issuer;

    /// Decides on a login attempt without blocking the thread. `node` provides the clock, and tables for durable state.
    fn ask<'a>(&'a self, node: &'a Node, attempt: &'a AuthRequest<'a>) -> PendingDecision<'a>;

    /// Returns true if this password is signed by a configured key. Such a login ends when the key is removed.
    fn has_signed(&self, _password: &[u8]) -> bool {
        false
    }
}
