//! Random in-memory tokens. Only digests are compared, so lookup timing does not leak a token.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use primer_broker::access::Credential;
use sha2::{Digest, Sha256};

use crate::{limits::TOKENS_MAX, options::Role};

/// The owner of a link or session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TokenHolder {
    /// The user who signed in or created the link.
    pub(crate) name: Arc<str>,
    pub(crate) role: Role,
    /// The token is valid only as long as this credential is.
    pub(crate) credential: Credential,
}

#[derive(Debug)]
pub(crate) struct TokenStore {
    life: Duration,
    /// Holder and last-used time, keyed by digest.
    all: Mutex<HashMap<String, (TokenHolder, Instant)>>,
}

impl TokenStore {
    pub(crate) fn new(life: Duration) -> Self {
        Self { life, all: Mutex::default() }
    }

    pub(crate) fn issue(&self, holder: TokenHolder) -> String {
        let token = secret();
        let mut all = self.all.lock();
        all.retain(|_, (_, used)| used.elapsed() < self.life);
        let own: Vec<_> = all
            .iter()
            .filter(|(_, (known, _))| *known == holder)
            .map(|(key, (_, used))| (*used, key.clone()))
            .collect();
        if let Some((_, oldest)) = own.iter().min().filter(|_| own.len() >= TOKENS_MAX) {
            all.remove(oldest);
        }
        all.insert(digest(&token), (holder, Instant::now()));
        token
    }

    /// Removes tokens whose credentials are no longer valid, so that they stay invalid if a ban is lifted or a role is
    /// restored.
    pub(crate) fn remove_revoked(&self) {
        self.all.lock().retain(|_, (holder, _)| holder.credential.holds());
    }

    /// Returns the holder of a valid token and extends its lifetime.
    pub(crate) fn touch(&self, token: &str) -> Option<TokenHolder> {
        let mut all = self.all.lock();
        let (holder, used) = all.get_mut(&digest(token)).filter(|(_, used)| used.elapsed() < self.life)?;
        *used = Instant::now();
        Some(holder.clone())
    }

    /// Consumes a token and returns its holder if it was valid.
    pub(crate) fn take(&self, token: &str) -> Option<TokenHolder> {
        self.all.lock().remove(&digest(token)).filter(|(_, used)| used.elapsed() < self.life).map(|(holder, _)| holder)
    }
}

/// Returns 160 random bits in hexadecimal.
pub(crate) fn secret() -> String {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).expect("failed to get random bytes from the operating system");
    bytes.map(|byte| format!("{byte:02x}")).concat()
}

/// Returns the Base64-encoded SHA-256 digest.
pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(name: &str) -> TokenHolder {
        TokenHolder { name: name.into(), role: Role::Viewer, credential: Credential::default() }
    }

    #[test]
    fn token_expires_after_lifetime() {
        let tokens = TokenStore::new(Duration::ZERO);
        let token = tokens.issue(holder("link"));
        assert_eq!((tokens.touch(&token), tokens.take(&token)), (None, None));
    }

    #[test]
    fn repeated_sign_ins_evict_only_own_tokens() {
        let tokens = TokenStore::new(Duration::MAX);
        let [alice, first] = ["alice", "script"].map(|name| tokens.issue(holder(name)));
        (0..2 * TOKENS_MAX).for_each(|_| drop(tokens.issue(holder("script"))));
        assert!(tokens.touch(&alice).is_some() && tokens.touch(&first).is_none());
        assert_eq!(tokens.all.lock().len(), TOKENS_MAX + 1);
    }
}
