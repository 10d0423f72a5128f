//! The replicated table: rows that every node has, of which the last change counts.
//!
//! Retained messages, sessions, shared tables (queues, rules, keys, bans, bridges) and keyed tables
//! (devices) are all rows of this table. `primer_mesh::table` merges the rows and forgets deletions, and `saved_rows`
//! keeps them over a restart. The owner of a row only follows it, and stores no deletion. An owner that has the value
//! in the store anyway stores the stamp with it, and writes the row again at each start.

use std::sync::Arc;

use parking_lot::Mutex;
use primer_mesh::{
    id::Stamp,
    limits::{DELETIONS_MEMORY_PART, WILL_AFTER_COMMIT_MS},
    link::endpoint::{
        SavedRow,
        content::{Common, Forwarded, TABLES, common_key, retained_key, session_key, table_key},
    },
    session::claim,
};

use super::{Cluster, confirmation::Confirmation, saved_rows::SavedRows};
use crate::journal::Journal;

/// # The replicated table
impl Cluster {
    /// Writes the rows that the last process has saved. Deletions get a part of the node's memory limit.
    pub(crate) fn restore_rows(&self, saved: &Mutex<SavedRows>, memory_bytes_max: usize) {
        let (found, writers) = saved.lock().take_found();
        let steady_ms = self.0.clock.stamp().steady_ms;
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.limit_deletions(memory_bytes_max / DELETIONS_MEMORY_PART);
            writers.into_iter().for_each(|writer| endpoint.mesh.restore_writer(writer));
            for SavedRow { key, value, stamp, saved_steady_ms } in found {
                endpoint.mesh.restore(now_ms, &key, value, stamp, steady_ms.saturating_sub(saved_steady_ms));
            }
        });
    }

    /// Hands the changed rows to the store, if there is one.
    pub(crate) fn save_rows(&self, saved: &Mutex<SavedRows>, journal: Option<&Journal>) {
        // The lock spans taking and saving, so an empty result means that the store has the changes.
        let mut saved = saved.lock();
        let changes = self.0.endpoint.lock().mesh.take_unsaved();
        if let Some(journal) = journal {
            saved.save(journal, self.0.clock.stamp().steady_ms, changes);
        }
    }

    /// Makes all later stamps of this node later than `stamp`.
    pub fn observe(&self, stamp: Stamp) {
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.observe(now_ms, stamp));
    }

    /// Returns the stamp of this moment, by the cluster time.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        self.0.endpoint.lock().mesh.feed().stamp(self.0.now_ms())
    }

    /// Returns the stamp for a new retained message, which is above that of the topic's present message.
    #[must_use]
    pub fn next_retained_stamp(&self, topic: &str) -> Stamp {
        self.0.endpoint.lock().mesh.next_stamp(self.0.now_ms(), &retained_key(topic))
    }

    /// Returns the stamp for a retained will from the store. A node that lacks the rows of the others since its start
    /// dates the will by the end of its last process, because the client may have gone on elsewhere.
    #[must_use]
    pub fn stored_will_stamp(&self, topic: &str) -> Stamp {
        let ended_ms = self.0.clock.last_cluster_ms().map(|last_ms| last_ms + WILL_AFTER_COMMIT_MS);
        let past = |ended_ms| self.0.endpoint.lock().mesh.past_stamp(self.0.now_ms(), &retained_key(topic), ended_ms);
        ended_ms.and_then(past).unwrap_or_else(|| self.next_retained_stamp(topic))
    }

    /// Returns true if no member has been away of late. Only then may old deletions be forgotten.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.0.endpoint.lock().mesh.is_whole(self.0.now_ms())
    }

    /// Returns the time of the values that this node had before it was in a cluster. They are older than all others.
    ///
    /// A joining node thus adds its keys, and replaces no value that was written in the cluster. Between two values
    /// from before, that of the cluster's first node wins, and otherwise that of the higher node.
    #[must_use]
    pub fn first_stamp(&self) -> Stamp {
        Stamp { unix_ms: u64::from(self.0.is_first), node: self.node() }
    }

    /// Replaces the retained message of a topic at all nodes. An empty payload deletes the message. Returns the
    /// confirmation that the publisher's acknowledgement waits for; `None` if there is no wait.
    pub fn retain(&self, message: &Forwarded, stamp: Stamp) -> Option<Arc<Confirmation>> {
        self.0.act_now(|endpoint, now_ms| endpoint.retain(now_ms, message, stamp))
    }

    /// Returns the retained message of a topic, with the time of its publish; `None` in place of the message after its
    /// deletion.
    #[must_use]
    pub fn retained(&self, topic: &str) -> Option<(Option<Forwarded>, Stamp)> {
        let endpoint = self.0.endpoint.lock();
        let (value, stamp) = endpoint.mesh.row(&retained_key(topic))?;
        let message = match value {
            Some(Common::Retained(message)) => Some(message.clone()),
            _ => None,
        };
        Some((message, stamp))
    }

    /// Changes a value that all nodes have, or deletes it. A later value stays.
    pub(crate) fn put(&self, table: &str, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| Common::Text(value.into()));
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.write_at(now_ms, &common_key(table, key), value, stamp));
    }

    /// Replaces or deletes the present value at all nodes.
    pub(crate) fn put_now(&self, table: &str, key: &str, value: Option<&[u8]>) {
        let key = common_key(table, key);
        let value = value.map(|value| Common::Text(value.into()));
        self.0.act_now(|endpoint, now_ms| {
            endpoint.mesh.write_at(now_ms, &key, value, endpoint.mesh.next_stamp(now_ms, &key))
        });
    }

    /// Returns a value that all nodes have, with the time of its change; `None` in place of the value after its
    /// deletion.
    pub(crate) fn value(&self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.text(&common_key(table, key))
    }

    /// Returns the [value](Self::value) of an entry of a shared table.
    pub(crate) fn table_row(&self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.value(TABLES, &table_key(table, key))
    }

    fn text(&self, key: &[u8]) -> Option<(Option<Box<[u8]>>, Stamp)> {
        let endpoint = self.0.endpoint.lock();
        let (value, stamp) = endpoint.mesh.row(key)?;
        let text = match value {
            Some(Common::Text(text) | Common::Session(text)) => Some(text.clone()),
            _ => None,
        };
        Some((text, stamp))
    }

    /// Writes or deletes a row about a session at all nodes. A row with the same stamp or a later one stays.
    pub fn put_session_row(&self, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| Common::Session(value.into()));
        self.0.act_now(|endpoint, now_ms| endpoint.mesh.write_at(now_ms, &session_key(key), value, stamp));
    }

    /// Returns a claim that replaces the present row of a key, and the claims that the node has
    /// [observed](Self::observe).
    #[must_use]
    pub fn next_claim(&self, key: &str) -> Stamp {
        let now = self.stamp();
        let least_ms = self.session_row(key).map_or(0, |(_, last)| last.unix_ms.saturating_add(1));
        claim::of(Stamp { unix_ms: now.unix_ms.max(least_ms), ..now })
    }

    /// Returns a row about a session, with its stamp; `None` in place of the value after a deletion.
    #[must_use]
    pub fn session_row(&self, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.text(&session_key(key))
    }

    /// Returns the keys of the rows about sessions that begin with `prefix`, without deletions.
    #[must_use]
    pub fn session_keys(&self, prefix: &str) -> Vec<Box<str>> {
        let keys = self.0.endpoint.lock().mesh.keys(&session_key(prefix));
        keys.iter().filter_map(|key| std::str::from_utf8(key.get(1..)?).ok().map(Box::from)).collect()
    }
}
