//! The registry that finds and creates sessions by client ID. `opening` opens them for connections, and `end` ends
//! them.

use std::{
    hash::BuildHasher,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
};

use hashbrown::HashTable;
use parking_lot::Mutex;
use primer::frontend::routing::SubscriberKey;
use primer_core::backlog::{Backlog, BacklogBounds};

use super::shared::SharedSession;
use crate::{limits::REGISTRY_SHARDS, timers::keep_alive::SessionLocator};

type Shard = Mutex<HashTable<Arc<SharedSession>>>;

/// A broker's sessions, by client ID.
#[derive(Debug)]
pub(crate) struct SessionRegistry {
    shards: Box<[Shard]>,
    hasher: primer::frontend::system::HashState,
    next_key: AtomicU64,
    len: AtomicUsize,
}

impl Default for SessionRegistry {
    fn default() -> Self {
        let shards = (0..REGISTRY_SHARDS).map(|_| Shard::default()).collect();
        Self {
            shards,
            hasher: primer::frontend::system::hash_state(),
            next_key: AtomicU64::new(0),
            len: AtomicUsize::new(0),
        }
    }
}

impl SessionRegistry {
    /// Returns the number of sessions, without taking a lock.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, client_id: &str) -> Option<Arc<SharedSession>> {
        let hash = self.hash(client_id);
        self.shard(hash).lock().find(hash, |session| *session.client_id == *client_id).map(Arc::clone)
    }

    pub(crate) fn place(&self, session: &SharedSession) -> SessionLocator {
        SessionLocator { hash: self.hash(&session.client_id), key: session.key }
    }

    /// Returns the session at `place`, or `None` if it has ended.
    pub(crate) fn at(&self, place: SessionLocator) -> Option<Arc<SharedSession>> {
        self.shard(place.hash).lock().find(place.hash, |session| session.key == place.key).map(Arc::clone)
    }

    /// Returns all sessions. A session that begins or ends during the call may be missing.
    pub(crate) fn all(&self) -> Vec<Arc<SharedSession>> {
        self.shards.iter().flat_map(|shard| shard.lock().iter().map(Arc::clone).collect::<Vec<_>>()).collect()
    }

    /// Gets or creates the session for this client ID during a restore.
    pub(crate) fn create(&self, bounds: &Arc<BacklogBounds>, client_id: &Arc<str>) -> Arc<SharedSession> {
        self.get_or_create(bounds, client_id)
    }

    pub(crate) fn get_or_create(&self, bounds: &Arc<BacklogBounds>, client_id: &Arc<str>) -> Arc<SharedSession> {
        let hash = self.hash(client_id);
        let mut sessions = self.shard(hash).lock();
        let entry =
            sessions.entry(hash, |session| session.client_id == *client_id, |session| self.hash(&session.client_id));
        let create = || {
            self.len.fetch_add(1, Ordering::Relaxed);
            let key = SubscriberKey(self.next_key.fetch_add(1, Ordering::Relaxed));
            Arc::new(SharedSession::new(key, Arc::clone(client_id), Backlog::new(Arc::clone(bounds))))
        };
        Arc::clone(entry.or_insert_with(create).get())
    }

    pub(crate) fn remove(&self, session: &SharedSession) {
        let hash = self.hash(&session.client_id);
        if let Ok(entry) = self.shard(hash).lock().find_entry(hash, |known| known.key == session.key) {
            entry.remove();
            self.len.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Returns the shard for a hash. The tables use the lowest bits and the top seven, so sharding uses different ones.
    fn shard(&self, hash: u64) -> &Shard {
        &self.shards[(hash >> 32) as usize % REGISTRY_SHARDS]
    }

    fn hash(&self, client_id: &str) -> u64 {
        self.hasher.hash_one(client_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    /// Regression: listing the sessions blocked all clients from connecting for several milliseconds.
    #[test]
    #[ignore = "slow"]
    fn listing_sessions_copies_few_per_shard_lock() {
        let registry = SessionRegistry::default();
        let bounds = Arc::new(Options::default().queue);
        (0..100_000).for_each(|at| drop(registry.create(&bounds, &format!("plc-{at}").into())));
        assert!(registry.shards.iter().all(|shard| shard.lock().len() < 4_000));
        let all = registry.all();
        assert_eq!(all.len(), 100_000);
        for session in all {
            assert_eq!(registry.at(registry.place(&session)).map(|found| found.key), Some(session.key));
            registry.remove(&session);
        }
        assert!(registry.all().is_empty());
    }
}
