//! Caches logins that the hook has allowed in a node table, for use while the service is unavailable.
//!
//! ```text
//! key     digest of the URL and the user name, "/", digest of the client identifier
//! value   JSON: steady time of the answer in milliseconds, salted Argon2id hash of the password's digest, grant
//! ```
//!
//! A single thread computes the hashes and updates the table, in response order. A login that the service allows does
//! not wait for that thread.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use primer::{Node, Table, frontend::system::SteadyTime};
use primer_access::{Grant, Hash, HashAlgorithm, limits::ARGON2_SALT_BYTES};
use ring::{
    digest, hmac,
    rand::{self, SystemRandom},
};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, oneshot};

use crate::{
    limits::{EVICTED_SHARE, JOBS_MAX, PROOFS_MAX, PURGE_INTERVAL, RENEWALS_PER_KEEP},
    service::ServiceUrl,
};

const TABLE: &str = "hook_logins";

/// Length in bytes of each of the two digests in a key.
const DIGEST_BYTES: usize = 15;

/// Handle to the thread that caches one broker's logins. Clones share the thread. Pass the same handle to the hook
/// after each reload, so that a denial cannot overtake an earlier response.
#[derive(Debug, Clone, Default)]
pub struct LoginCache(Arc<OnceLock<Option<Jobs>>>);

/// The thread's job queue. The thread starts with the first job.
type Jobs = mpsc::Sender<(CachedLoginKey, LoginCacheJob)>;

/// A cache key, together with the attempt's password.
pub(super) struct CachedLoginKey {
    key: String,
    /// Digest of the password, since a job outlives its connection and the client controls the password's size.
    password: String,
    /// Maximum entry age, from the requesting hook's options.
    keep_ms: u64,
}

enum LoginCacheJob {
    Remember(Grant),
    Forget(oneshot::Sender<()>),
    Recall(oneshot::Sender<(bool, Grant)>),
}

#[derive(Serialize, Deserialize)]
struct CachedLogin {
    #[serde(rename = "at_ms")]
    steady_ms: u64,
    hash: String,
    grant: Grant,
}

impl CachedLogin {
    const fn answered_at(&self) -> SteadyTime {
        SteadyTime::from_ms(self.steady_ms)
    }
}

impl CachedLoginKey {
    /// Builds a client's login. A response may depend on the client ID, so the key includes both names.
    pub(super) fn new(url: &ServiceUrl, user: &str, client_id: &str, password: &str, keep: Duration) -> Self {
        let [user, client] = [&format!("{}\0{user}", url.whole()), client_id].map(|text| {
            BASE64_URL_SAFE_NO_PAD.encode(&digest::digest(&digest::SHA256, text.as_bytes()).as_ref()[..DIGEST_BYTES])
        });
        let keep_ms = u64::try_from(keep.as_millis()).unwrap_or(u64::MAX);
        let password = digest::digest(&digest::SHA256, format!("{user}\0{password}").as_bytes());
        Self { key: format!("{user}/{client}"), password: BASE64_URL_SAFE_NO_PAD.encode(password.as_ref()), keep_ms }
    }
}

impl LoginCache {
    /// Records an allowed login. If the thread is too far behind, the earlier entry is removed instead, because the
    /// password or permissions may have changed.
    pub(super) fn remember(&self, node: &Node, login: CachedLoginKey, grant: Grant) {
        let key = login.key.clone();
        if self.jobs(node).is_none_or(|jobs| jobs.try_send((login, LoginCacheJob::Remember(grant))).is_err()) {
            remove(node, &key);
        }
    }

    /// Removes a login that the service has rejected. An entry with a different password is kept; otherwise any client
    /// could erase a device's cached login.
    pub(super) async fn forget(&self, node: &Node, login: CachedLoginKey) {
        self.ask(node, login, LoginCacheJob::Forget).await;
    }

    /// Returns whether the password matches a cached login, along with that login's grant.
    pub(super) async fn recall(&self, node: &Node, login: CachedLoginKey) -> Option<(bool, Grant)> {
        self.ask(node, login, LoginCacheJob::Recall).await
    }

    async fn ask<T>(
        &self,
        node: &Node,
        login: CachedLoginKey,
        job: impl FnOnce(oneshot::Sender<T>) -> LoginCacheJob,
    ) -> Option<T> {
        let (sender, answer) = oneshot::channel();
        self.jobs(node)?.send((login, job(sender))).await.ok()?;
        answer.await.ok()
    }

    fn jobs(&self, node: &Node) -> Option<&Jobs> {
        let start = || {
            let mut keeper = LoginCacheWorker::new(node)?;
            let (sender, mut jobs) = mpsc::channel(JOBS_MAX);
            let run = move || {
                while let Some((login, job)) = jobs.blocking_recv() {
                    keeper.handle(&login, job);
                }
            };
            std::thread::Builder::new().name("hook-memory".to_owned()).spawn(run).ok().map(|_| sender)
        };
        let failed = || {
            tracing::error!("failed to start login cache thread; authentication hook results will not be cached");
            None
        };
        self.0.get_or_init(|| start().or_else(failed)).as_ref()
    }
}

/// State of the cache thread.
struct LoginCacheWorker {
    node: Node,
    keep_ms: u64,
    /// For each hash, a fast MAC of the password that matches it. This avoids running Argon2 on every reconnect, and is
    /// never persisted.
    proofs: HashMap<String, hmac::Tag>,
    proof_key: hmac::Key,
    purged_at: Option<Instant>,
}

impl LoginCacheWorker {
    fn new(node: &Node) -> Option<Self> {
        Some(Self {
            node: node.clone(),
            keep_ms: 0,
            proofs: HashMap::new(),
            proof_key: hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok()?,
            purged_at: None,
        })
    }

    fn handle(&mut self, login: &CachedLoginKey, job: LoginCacheJob) {
        let is_changed = std::mem::replace(&mut self.keep_ms, login.keep_ms) != login.keep_ms;
        if is_changed || self.purged_at.is_none_or(|at| at.elapsed() >= PURGE_INTERVAL) {
            self.purge();
        }
        let value = self.node.backend().find_table(TABLE).and_then(|table| table.get(&login.key));
        let entry = value.and_then(|value| self.read(&value));
        match (job, entry) {
            (LoginCacheJob::Remember(grant), entry) if self.keep_ms > 0 => {
                // If the new response cannot be stored, the old entry must not remain in its place.
                self.remember(login, grant, entry).unwrap_or_else(|| remove(&self.node, &login.key));
            }
            (LoginCacheJob::Forget(_done), Some(entry)) if self.matches(&entry.hash, &login.password) => {
                remove(&self.node, &login.key);
            }
            (LoginCacheJob::Recall(answer), Some(entry)) if !answer.is_closed() => {
                // The client may have disconnected in the meantime.
                let _ = answer.send((self.matches(&entry.hash, &login.password), entry.grant));
            }
            _ => {}
        }
    }

    fn remember(&mut self, login: &CachedLoginKey, grant: Grant, known: Option<CachedLogin>) -> Option<()> {
        let now = self.now();
        let hash = match known.filter(|known| self.matches(&known.hash, &login.password)) {
            // A device that reconnects all day must not wear out the flash memory.
            Some(known)
                if known.grant == grant && now.ms_since(known.answered_at()) < self.keep_ms / RENEWALS_PER_KEEP =>
            {
                return Some(());
            }
            Some(known) => known.hash,
            None => {
                let salt: [u8; ARGON2_SALT_BYTES] = rand::generate(&SystemRandom::new()).ok()?.expose();
                let hash = Hash::new(HashAlgorithm::DEFAULT, login.password.as_bytes(), &salt).ok()?.to_string();
                self.cache_proof(&hash, &login.password);
                hash
            }
        };
        let table = self.node.table(TABLE);
        let value = serde_json::to_vec(&CachedLogin { steady_ms: now.as_ms(), hash, grant }).ok()?;
        if table.check(&login.key, Some(&value)).is_err() {
            self.make_room(&table);
        }
        table.set(&login.key, Some(&value)).ok().map(drop)
    }

    fn matches(&mut self, hash: &str, password: &str) -> bool {
        if let Some(proof) = self.proofs.get(hash) {
            return hmac::verify(&self.proof_key, password.as_bytes(), proof.as_ref()).is_ok();
        }
        let is_valid = Hash::parse(hash).is_ok_and(|hash| hash.verify(password.as_bytes()));
        if is_valid {
            self.cache_proof(hash, password);
        }
        is_valid
    }

    fn cache_proof(&mut self, hash: &str, password: &str) {
        if self.proofs.len() >= PROOFS_MAX {
            self.proofs.clear();
        }
        self.proofs.insert(hash.to_owned(), hmac::sign(&self.proof_key, password.as_bytes()));
    }

    /// Removes expired entries.
    fn purge(&mut self) {
        self.purged_at = Some(Instant::now());
        for (key, value) in self.node.backend().find_table(TABLE).iter().flat_map(|table| table.entries("")) {
            if self.read(&value).is_none() {
                remove(&self.node, &key);
            }
        }
    }

    fn make_room(&self, table: &Table) {
        let time = |value: &[u8]| self.read(value).map_or(SteadyTime::ZERO, |entry| entry.answered_at());
        let evicted = evicted(table.entries("").into_iter().map(|(key, value)| (key, time(&value))).collect());
        tracing::warn!(count = evicted.len(), "login cache is full; evicting entries");
        evicted.iter().for_each(|key| remove(&self.node, key));
    }

    /// Decodes an entry, or returns `None` if it has expired.
    fn read(&self, value: &[u8]) -> Option<CachedLogin> {
        serde_json::from_slice(value)
            .ok()
            .filter(|entry: &CachedLogin| self.now().ms_since(entry.answered_at()) < self.keep_ms)
    }

    /// Returns the steady time, because an offline gateway's wall clock is often wrong.
    fn now(&self) -> SteadyTime {
        self.node.backend().clock().steady_time()
    }
}

fn remove(node: &Node, key: &str) {
    if let Some(table) = node.backend().find_table(TABLE).filter(|table| table.get(key).is_some()) {
        // A removal needs no space, so it never fails.
        let _ = table.set(key, None);
    }
}

/// Chooses the keys to evict from a full table, starting with the oldest entries of the users that have the most. A
/// user who keeps changing client IDs therefore cannot displace other users.
fn evicted(mut entries: Vec<(String, SteadyTime)>) -> Vec<String> {
    let count = entries.len().div_ceil(EVICTED_SHARE);
    entries.sort_by_key(|(_, answered_at)| std::cmp::Reverse(*answered_at));
    let mut counts: HashMap<String, usize> = HashMap::new();
    let rank = |(key, _): (String, SteadyTime)| {
        let newer = counts.entry(key.split('/').next().unwrap_or_default().to_owned()).or_default();
        *newer += 1;
        (*newer, key)
    };
    let mut ranked: Vec<(usize, String)> = entries.into_iter().map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank); // stable, so older entries stay behind newer entries
    ranked.into_iter().rev().take(count).map(|(_, key)| key).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queued_login_stores_fixed_size_password_digest() {
        let url: ServiceUrl = "http://localhost/".parse().unwrap();
        let digest_of = |password: &str| CachedLoginKey::new(&url, "u", "c", password, Duration::ZERO).password;
        assert_eq!(digest_of(&"p".repeat(65_535)).len(), 43);
        assert_ne!(digest_of("a"), digest_of("b"));
    }

    #[test]
    fn eviction_removes_oldest_entries_of_heaviest_user() {
        let devices = (0..10).map(|number| (format!("device{number}/c"), SteadyTime::from_ms(number)));
        let churn = (0..10).map(|number| (format!("script/{number}"), SteadyTime::from_ms(100 + number)));
        assert_eq!(evicted(devices.clone().chain(churn).collect()), ["script/0", "script/1"]);
        assert_eq!(evicted(devices.collect()), ["device0/c"]);
    }
}
