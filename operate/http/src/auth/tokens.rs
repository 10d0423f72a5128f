//! Random tokens in memory. Only digests are compared, so the time of a look-up reveals no token.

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

/// Owner of a link or of a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Holder {
    /// User who has signed in, or who has made the link.
    pub(crate) name: Arc<str>,
    pub(crate) role: Role,
    /// Login with which the token ends.
    pub(crate) credential: Credential,
}

#[derive(Debug)]
pub(crate) struct Tokens {
    life: Duration,
    /// Holder and last use, by digest.
    all: Mutex<HashMap<String, (Holder, Instant)>>,
}

impl Tokens {
    pub(crate) fn new(life: Duration) -> Self {
        Self { life, all: Mutex::default() }
    }

    pub(crate) fn issue(&self, holder: Holder) -> String {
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

    /// Ends the tokens whose credentials have ended, so that they stay void when a ban is lifted or a role comes back.
    pub(crate) fn end_revoked(&self) {
        self.all.lock().retain(|_, (holder, _)| holder.credential.holds());
    }

    /// Returns the holder of a valid token, and prolongs the token.
    pub(crate) fn touch(&self, token: &str) -> Option<Holder> {
        let mut all = self.all.lock();
        let (holder, used) = all.get_mut(&digest(token)).filter(|(_, used)| used.elapsed() < self.life)?;
        *used = Instant::now();
        Some(holder.clone())
    }

    /// Returns the holder of a valid token, and ends the token.
    pub(crate) fn take(&self, token: &str) -> Option<Holder> {
        self.all.lock().remove(&digest(token)).filter(|(_, used)| used.elapsed() < self.life).map(|(holder, _)| holder)
    }
}

/// Returns 160 random bits in hexadecimal.
pub(crate) fn secret() -> String {
    let mut bytes = [0; 20];
    getrandom::fill(&mut bytes).expect("failed to get random bytes from the operating system");
    bytes.map(|byte| format!("{byte:02x}")).concat()
}

/// Returns the SHA-256 in Base64.
pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(Sha256::digest(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(name: &str) -> Holder {
        Holder { name: name.into(), role: Role::Viewer, credential: Credential::default() }
    }

    #[test]
    fn a_token_ends_with_its_life() {
        let tokens = Tokens::new(Duration::ZERO);
        let token = tokens.issue(holder("link"));
        assert_eq!((tokens.touch(&token), tokens.take(&token)), (None, None));
    }

    #[test]
    fn a_script_that_signs_in_for_each_request_displaces_only_itself() {
        let tokens = Tokens::new(Duration::MAX);
        let [alice, first] = ["alice", "script"].map(|name| tokens.issue(holder(name)));
        (0..2 * TOKENS_MAX).for_each(|_| drop(tokens.issue(holder("script"))));
        assert!(tokens.touch(&alice).is_some() && tokens.touch(&first).is_none());
        assert_eq!(tokens.all.lock().len(), TOKENS_MAX + 1);
    }
}
