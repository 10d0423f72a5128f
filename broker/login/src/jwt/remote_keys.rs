//! A key set fetched from a URL. A login refetches the set if it is stale or lacks the token's key; there is no
//! background task.
//!
//! The last valid set remains in use while the service is unavailable. A copy is kept in a node table to survive
//! reloads and restarts.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use primer::Node;
use primer_diagnostic::Diagnostic;

use super::{
    key::{self, VerificationKey},
    token::Token,
};
use crate::{
    limits::{FETCH_PAUSE, FETCH_RETRY, FETCH_TIMEOUT},
    options::OptionError,
    service::{ServiceClient, ServiceUrl},
};

/// Table with a single entry: the SHA-256 of the URL, followed by the key set as fetched.
const TABLE: &str = "jwks";
const ENTRY: &str = "set";

/// Keys fetched from a URL.
#[derive(Debug)]
pub(super) struct RemoteKeys {
    service: ServiceClient,
    refresh: Duration,
    last: Mutex<Option<FetchedKeys>>,
    /// Held during a fetch, so that concurrent logins trigger only one request.
    fetching: tokio::sync::Mutex<()>,
}

/// Outcome of a fetch.
#[derive(Debug, Clone)]
struct FetchedKeys {
    /// The fetched keys, or the previous keys if the fetch failed.
    keys: Arc<[VerificationKey]>,
    has_succeeded: bool,
    ended_at: Instant,
}

impl RemoteKeys {
    pub(super) fn new(url: &ServiceUrl, cafile: Option<&Path>, refresh: Duration) -> Result<Self, OptionError> {
        let service = ServiceClient::new(url, cafile, "jwt.jwks_cafile")?;
        Ok(Self { service, refresh, last: Mutex::default(), fetching: tokio::sync::Mutex::default() })
    }

    /// Returns the keys and whether the last fetch succeeded.
    pub(super) async fn keys_for(&self, node: &Node, token: &Token<'_>) -> (Arc<[VerificationKey]>, bool) {
        let seen = self.last.lock().clone();
        if let Some(seen) = seen.as_ref().filter(|seen| !self.is_due(seen, token)) {
            return (Arc::clone(&seen.keys), seen.has_succeeded);
        }
        let _fetching = self.fetching.lock().await;
        let last = self.last.lock().clone();
        let fetch = match last {
            Some(last) if seen.is_none_or(|seen| seen.ended_at != last.ended_at) => last,
            last => {
                let fetch = self.fetch(node, last).await;
                *self.last.lock() = Some(fetch.clone());
                fetch
            }
        };
        (fetch.keys, fetch.has_succeeded)
    }

    fn is_due(&self, last: &FetchedKeys, token: &Token<'_>) -> bool {
        let age = last.ended_at.elapsed();
        age >= self.refresh
            || !last.has_succeeded && age >= FETCH_RETRY
            || age >= FETCH_PAUSE && token.may_need_newer_keys(&last.keys)
    }

    async fn fetch(&self, node: &Node, last: Option<FetchedKeys>) -> FetchedKeys {
        let url = &self.service.url;
        let had_succeeded = last.as_ref().map(|last| last.has_succeeded);
        let (keys, has_succeeded) = match self.download(node).await {
            Ok(keys) => {
                if had_succeeded != Some(true) {
                    tracing::info!(%url, count = keys.len(), "fetched JWT signing keys");
                }
                (keys.into(), true)
            }
            Err(error) => {
                let keys = last.map_or_else(|| self.stored(node).unwrap_or_default().into(), |last| last.keys);
                if had_succeeded != Some(false) {
                    tracing::warn!(
                        %url,
                        error = error.message.as_str(),
                        hint = error.hint.as_deref(),
                        count = keys.len(),
                        "failed to fetch JWT signing keys; using cached keys"
                    );
                }
                (keys, false)
            }
        };
        FetchedKeys { keys, has_succeeded, ended_at: Instant::now() }
    }

    async fn download(&self, node: &Node) -> Result<Vec<VerificationKey>, Diagnostic> {
        let (status, document) = self.service.call(None, None, FETCH_TIMEOUT).await?;
        if !status.is_success() {
            return Err(format!("server returned HTTP {status}").into());
        }
        let keys = key::from_jwks(&document, false)?;
        let table = node.table(TABLE);
        let entry = [self.url_digest().as_ref(), &document].concat();
        if table.get(ENTRY).as_ref() != Some(&entry)
            && let Err(error) = table.set(ENTRY, Some(&entry))
        {
            tracing::warn!(%error, "failed to persist JWT signing keys; keeping them in memory only");
        }
        Ok(keys)
    }

    fn stored(&self, node: &Node) -> Option<Vec<VerificationKey>> {
        let entry = node.backend().find_table(TABLE)?.get(ENTRY)?;
        key::from_jwks(entry.strip_prefix(self.url_digest().as_ref())?, false).ok()
    }

    fn url_digest(&self) -> ring::digest::Digest {
        ring::digest::digest(&ring::digest::SHA256, self.service.url.whole().as_bytes())
    }
}
