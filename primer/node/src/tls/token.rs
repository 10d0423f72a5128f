//! Single-use invitation tokens, which a new node exchanges for the cluster secret.
//!
//! A token has the form `invite.RANDOM.FINGERPRINT` and takes the place of the secret in a join string. The random part
//! authenticates the new node. The fingerprint of the inviting node's public key authenticates the cluster, so knowing
//! a token is never enough to impersonate the cluster.

use std::{io, time::Duration};

use parking_lot::Mutex;
use primer_diagnostic::{Context, Diagnostic};
use tokio::time::{Instant, timeout};

use super::{
    invitation::Invitation,
    keys::{NodeKey, PROOF_BYTES, Secret, fingerprint},
    transport::{HANDSHAKE_TIMEOUT, key_of, present_token},
};
use crate::{cluster::OWN_TABLE, node::Node};

const PREFIX: &str = "invite.";

/// Length of a [`fingerprint`] in hexadecimal digits.
const FINGERPRINT_CHARS: usize = 32;

/// First byte of a reply that contains the secret. Any other value is a [`TokenRejection`].
pub(super) const ACCEPTED: u8 = 0;

/// Tokens that this node has issued. They are kept in memory only, so that neither a restored disk image nor a wrong
/// wall clock can make one valid again.
#[derive(Debug, Default)]
pub struct Tokens(Mutex<Vec<IssuedToken>>);

#[derive(Debug)]
struct IssuedToken {
    token: Secret,
    /// Cluster secret when the token was issued. A rotation revokes the token.
    secret: Secret,
    expires_at: Instant,
    /// Fingerprint of the node that redeemed the token. Only that node may retry, in case the reply was lost.
    used_by: Option<String>,
}

/// Reason for rejecting a token. The discriminant is sent to the other node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TokenRejection {
    Unknown = 1,
    Expired = 2,
    Used = 3,
}

impl TokenRejection {
    fn from_byte(byte: u8) -> Self {
        [Self::Expired, Self::Used].into_iter().find(|known| *known as u8 == byte).unwrap_or(Self::Unknown)
    }

    pub(super) fn diagnostic(self) -> Diagnostic {
        let (message, advice) = match self {
            Self::Unknown => (
                "invitation is invalid or was revoked",
                "check it for typos, or get a new one with `primer cluster invite`; restarting the inviting node or \
                 rotating the secret revokes invitations",
            ),
            Self::Expired => ("invitation has expired", "run `primer cluster invite` on a member to get a new one"),
            Self::Used => (
                "invitation was already used by another node",
                "run `primer cluster invite` once for each node; a node without a data directory needs the output of \
                 `primer cluster secret` instead",
            ),
        };
        Diagnostic::new(message).with_hint(advice)
    }
}

impl Tokens {
    /// Issues a token that one node can exchange for `secret` within `ttl`.
    ///
    /// # Errors
    /// Fails if the operating system's random number generator fails.
    pub fn issue(&self, node: &Node, secret: Secret, ttl: Duration) -> io::Result<Secret> {
        let token = format!("{PREFIX}{}.{}", Secret::generate()?.reveal(), key_of(node)?.fingerprint);
        let token = Secret::new(&token).map_err(io::Error::other)?;
        let now = Instant::now();
        let mut issued = self.0.lock();
        issued.retain(|issued| now < issued.expires_at);
        issued.push(IssuedToken { token: token.clone(), secret, expires_at: now + ttl, used_by: None });
        Ok(token)
    }

    /// Marks the token that `proof` was derived from as used by the node with the fingerprint `by`.
    pub(super) fn claim(
        &self,
        binding: &[u8; PROOF_BYTES],
        proof: &[u8],
        by: &str,
        current_secret: &Secret,
    ) -> Result<(), TokenRejection> {
        let mut all = self.0.lock();
        let issued = all
            .iter_mut()
            .find(|issued| issued.token.is_proven(binding, true, proof) && issued.secret == *current_secret)
            .ok_or(TokenRejection::Unknown)?;
        if issued.used_by.as_ref().is_some_and(|user| user != by) {
            return Err(TokenRejection::Used);
        }
        if Instant::now() >= issued.expires_at {
            return Err(TokenRejection::Expired);
        }
        issued.used_by = Some(by.to_owned());
        Ok(())
    }
}

/// Returns the inviting node's fingerprint if `secret` is a token.
fn pinned_fingerprint(secret: &Secret) -> Option<&str> {
    secret.reveal().strip_prefix(PREFIX)?.rsplit('.').next()
}

/// Returns true if `secret` starts like a token, but does not end with a complete fingerprint.
pub(super) fn is_truncated_token(secret: &Secret) -> bool {
    pinned_fingerprint(secret).is_some_and(|pinned| pinned.len() < FINGERPRINT_CHARS)
}

/// Returns the key in [`OWN_TABLE`] under which a node saves the secret that it received for a token.
fn redeemed_entry_key(token: &Secret) -> String {
    format!("redeemed/{}", fingerprint(token.reveal().as_bytes()))
}

/// Returns the cluster secret that `given` stands for, or `None` for a token that this node has not redeemed.
#[must_use]
pub fn resolve_secret(node: &Node, given: &Secret) -> Option<Secret> {
    if pinned_fingerprint(given).is_none() {
        return Some(given.clone());
    }
    let saved = node.table(OWN_TABLE).get(&redeemed_entry_key(given))?;
    Secret::new(std::str::from_utf8(&saved).ok()?).ok()
}

/// Replaces the token in an invitation with the cluster secret. Contacts the inviting node only the first time, and not
/// at all if the invitation already contains a static secret.
///
/// # Errors
/// Fails if the inviting node is unreachable or rejects the token, or if the disk cannot be written.
pub async fn redeem(node: &Node, invitation: &Invitation) -> Result<Invitation, Diagnostic> {
    let Invitation { secret: token, seeds } = invitation;
    if let Some(secret) = resolve_secret(node, token) {
        return Ok(Invitation { secret, seeds: seeds.clone() });
    }
    let key = key_of(node).context("failed to create node key")?;
    // The token will be bound to this key, so a retry after a crash must find the same one.
    node.sync().await.context("failed to save node key")?;
    let secret = request_secret(&key, token, seeds).await?;
    let saved = node.table(OWN_TABLE).set(&redeemed_entry_key(token), Some(secret.reveal().as_bytes()));
    saved.context("failed to save cluster secret")?.durable().await.context("failed to save cluster secret")?;
    if node.backend().storage().is_none() {
        tracing::warn!(
            hint = "use a data directory, or join with the output of `primer cluster secret`",
            "this node has no data directory, so it cannot rejoin with this invitation after a restart"
        );
    }
    Ok(Invitation { secret, seeds: seeds.clone() })
}

async fn request_secret(key: &NodeKey, token: &Secret, addresses: &[String]) -> Result<Secret, Diagnostic> {
    let pinned = pinned_fingerprint(token).unwrap_or_default();
    let mut failure = String::new();
    for address in addresses {
        let why = match timeout(HANDSHAKE_TIMEOUT, present_token(key, address, token, pinned)).await {
            Ok(Ok((ACCEPTED, secret))) => return Secret::new(&secret).context("received an invalid cluster secret"),
            Ok(Ok((status, _))) => return Err(TokenRejection::from_byte(status).diagnostic()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "connection timed out".to_owned(),
        };
        failure = format!("failed to connect to the inviting node at {address}: {why}");
    }
    Err(Diagnostic::new(failure).with_hint(
        "check that the node that printed the invitation is running, and that its address and port are unchanged",
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn claim_allows_retry_by_same_node_until_expiry() {
        let node = Node::builder().start().await.unwrap();
        let secret = Secret::generate().unwrap();
        let tokens = Tokens::default();
        let ttl = Duration::from_secs(60);
        let binding = [7; PROOF_BYTES];
        let proof = tokens.issue(&node, secret.clone(), ttl).unwrap().prove(&binding, true);

        assert_eq!(tokens.claim(&[8; PROOF_BYTES], &proof, "replayer", &secret), Err(TokenRejection::Unknown));
        assert_eq!(tokens.claim(&binding, &proof, "first", &secret), Ok(()));
        assert_eq!(tokens.claim(&binding, &proof, "second", &secret), Err(TokenRejection::Used));
        assert_eq!(tokens.claim(&binding, &proof, "first", &secret), Ok(()));
        assert_eq!(tokens.claim(&binding, &proof, "first", &Secret::generate().unwrap()), Err(TokenRejection::Unknown));
        tokio::time::advance(ttl).await;
        assert_eq!(tokens.claim(&binding, &proof, "first", &secret), Err(TokenRejection::Expired));
    }
}
