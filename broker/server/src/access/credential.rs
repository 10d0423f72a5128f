//! Ties a login to the secret that it was authenticated with.

use std::{fmt, sync::Arc};

use primer::Node;
use primer_access::fingerprint;

/// A password, certificate, token or key that a client presented, in the form of a repeatable check.
///
/// Every connection and dashboard session keeps its credential, and ends once the check fails. The default value always
/// holds. The check cannot be persisted, so stored wills and delayed messages keep the credential's [`SecretRef`]
/// instead. Credentials are ignored when comparing identities.
#[derive(Clone, Default)]
pub struct Credential(Option<Arc<CredentialCheck<dyn Fn() -> bool + Send + Sync>>>);

struct CredentialCheck<F: ?Sized> {
    secret: Option<Box<SecretRef>>,
    holds: F,
}

/// Identifies one version of a password or API key in a replicated table. Any node can check it, even after a restart.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SecretRef {
    #[prost(string, tag = "1")]
    table: String,
    #[prost(string, tag = "2")]
    key: String,
    /// Truncated digest of the entry, which is itself a hash of the secret.
    #[prost(string, tag = "3")]
    version: String,
}

impl SecretRef {
    /// Refers to the entry `key` of `table`, for as long as it has this value.
    #[must_use]
    pub fn new(table: &str, key: &str, value: &[u8]) -> Self {
        Self { table: table.to_owned(), key: key.to_owned(), version: version_of(value) }
    }

    /// Returns false if the entry has been deleted or replaced.
    pub(crate) fn is_current(&self, node: &Node) -> bool {
        let value = node.backend().find_table(&self.table).and_then(|table| table.get(&self.key));
        value.is_some_and(|value| version_of(&value) == self.version)
    }
}

fn version_of(value: &[u8]) -> String {
    const VERSION_CHARS: usize = 8;
    fingerprint(value).chars().take(VERSION_CHARS).collect()
}

impl Credential {
    /// Creates a credential. `holds` is called under a session's lock, so it must not block.
    pub fn new(holds: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self::with_secret(None, holds)
    }

    /// Like [`new`](Self::new), and records the secret that the credential depends on.
    pub fn with_secret(secret: Option<SecretRef>, holds: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(CredentialCheck { secret: secret.map(Box::new), holds })))
    }

    /// Returns a credential that holds only as long as both do. If both have a secret, the first one is recorded.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (&self.0, &other.0) {
            (None, _) => other,
            (_, None) => self,
            _ => {
                let secret = self.secret().or_else(|| other.secret()).cloned();
                Self::with_secret(secret, move || self.holds() && other.holds())
            }
        }
    }

    /// Returns false once the credential is removed, changed or revoked.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.0.as_ref().is_none_or(|check| (check.holds)())
    }

    pub(crate) fn secret(&self) -> Option<&SecretRef> {
        self.0.as_ref()?.secret.as_deref()
    }
}

impl PartialEq for Credential {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Credential {}

impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Credential")
    }
}
