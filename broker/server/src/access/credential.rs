//! The tie between a login and the secret that has opened it.

use std::{fmt, sync::Arc};

/// Password, certificate, token or key that somebody has presented, as a check that can be repeated.
///
/// Each connection and each session of the dashboard keeps its credential, and ends once the check fails. The default
/// value always holds. Credentials are not stored, and play no part in the comparison of identities.
#[derive(Clone, Default)]
pub struct Credential(Option<Arc<dyn Fn() -> bool + Send + Sync>>);

impl Credential {
    /// Creates a credential. `holds` is called under the lock of a session, so it must not wait.
    pub fn new(holds: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(holds)))
    }

    /// Returns a credential that ends with either of two.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (&self.0, &other.0) {
            (None, _) => other,
            (_, None) => self,
            _ => Self::new(move || self.holds() && other.holds()),
        }
    }

    /// Returns false once the credential is removed, changed or revoked.
    #[must_use]
    pub fn holds(&self) -> bool {
        self.0.as_ref().is_none_or(|holds| holds())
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
