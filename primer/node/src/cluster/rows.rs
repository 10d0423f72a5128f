//! Access to the replicated table, with one view for the table as a whole and one each for retained messages and
//! sessions.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use primer_core::time::ClusterTime;
use primer_mesh::{
    limits::{DELETIONS_MEMORY_PART, WILL_AFTER_COMMIT_MS},
    link::endpoint::{
        SavedRow,
        content::{ReplicatedValue, TABLES, common_key, retained_key, session_key, table_key},
    },
    table::claim,
};

use super::{ClusterState, Confirmation, ForwardedMessage, Stamp, saved_rows::SavedRows};
use crate::store::NodeStorage;

/// Issues stamps, and reports how far the replicated table is in sync. Returned by
/// [`Cluster::rows`](super::Cluster::rows).
#[derive(Debug, Clone, Copy)]
pub struct ClusterRows<'c> {
    pub(super) shared: &'c Arc<ClusterState>,
}

impl ClusterRows<'_> {
    /// Returns true while another node's rows have only partially arrived. A replaced row may be missing until the rest
    /// arrive.
    #[must_use]
    pub fn is_partial(self) -> bool {
        self.shared.endpoint.lock().mesh.rows().is_partial()
    }

    /// Returns true while rows or messages from before a new connection are in transit from a responsive node.
    #[must_use]
    pub fn has_backlog(self) -> bool {
        self.shared.endpoint.lock().mesh.rows().has_backlog()
    }

    /// Returns true if any other node has sent all its rows.
    #[must_use]
    pub fn has_synced_any_peer(self) -> bool {
        self.shared.endpoint.lock().mesh.rows().has_synced_any_peer()
    }

    /// Returns true if no member has been away recently. Only then may old deletions be forgotten.
    #[must_use]
    pub fn is_fully_synced(self) -> bool {
        self.shared.endpoint.lock().mesh.members().is_fully_synced(self.shared.now_ms())
    }

    /// Returns a stamp for the current cluster time.
    #[must_use]
    pub fn stamp(self) -> Stamp {
        self.shared.endpoint.lock().mesh.rows().feed().stamp(self.shared.now_ms())
    }

    /// Returns the stamp for values that this node had before it joined a cluster. These are older than all other
    /// values.
    ///
    /// A joining node therefore adds its keys without replacing any value that was written in the cluster. If two
    /// values both predate the cluster, the one from the cluster's first node wins, or otherwise the one from the
    /// higher node ID.
    #[must_use]
    pub fn first_stamp(self) -> Stamp {
        Stamp { time: ClusterTime::from_ms(self.shared.is_first.into()), node: self.shared.transport.node() }
    }

    /// Ensures that all future stamps from this node are later than `stamp`.
    pub fn observe(self, stamp: Stamp) {
        self.shared.act_now(|endpoint, now_ms| endpoint.mesh.observe(now_ms, stamp));
    }

    /// Returns a confirmation for the other nodes' changes that the host is still applying, if there are any.
    pub(crate) fn await_changes(self) -> Option<Arc<Confirmation>> {
        self.shared.act_now(|endpoint, _| endpoint.await_changes())
    }

    /// Sets or deletes a replicated value, unless there is already a later one.
    pub(crate) fn put(self, table: &str, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| ReplicatedValue::Text(value.into()));
        self.shared.act_now(|endpoint, now_ms| {
            endpoint.mesh.rows_mut().write_at(now_ms, &common_key(table, key), value, stamp)
        });
    }

    /// Replaces or deletes the current value on all nodes.
    pub(crate) fn put_now(self, table: &str, key: &str, value: Option<&[u8]>) {
        self.replace(table, key, value, None);
    }

    /// Returns the stamp that [`put_now`](Self::put_now) would use.
    pub(crate) fn next_stamp(self, table: &str, key: &str) -> Stamp {
        self.shared.endpoint.lock().mesh.rows().next_stamp(self.shared.now_ms(), &common_key(table, key))
    }

    /// Like [`put_now`](Self::put_now). If `decided_at` is set, it is an earlier [`next_stamp`](Self::next_stamp), and
    /// the value loses to any change that another node has made since then.
    pub(crate) fn replace(self, table: &str, key: &str, value: Option<&[u8]>, decided_at: Option<Stamp>) {
        let key = common_key(table, key);
        let value = value.map(|value| ReplicatedValue::Text(value.into()));
        let own = self.shared.transport.node();
        self.shared.act_now(|endpoint, now_ms| {
            let rows = endpoint.mesh.rows();
            let stamp = match (decided_at, rows.row(&key)) {
                (None, _) => rows.next_stamp(now_ms, &key),
                // Local changes apply in the order in which they are committed.
                (Some(decided_at), Some((_, current))) if current.is_by(own) => decided_at.after(current),
                (Some(decided_at), _) => decided_at,
            };
            endpoint.mesh.rows_mut().write_at(now_ms, &key, value, stamp)
        });
    }

    /// Returns a replicated value and the time it was changed. The value is `None` if it has been deleted.
    pub(crate) fn value(self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.shared.text(&common_key(table, key))
    }

    /// Returns the [value](Self::value) of an entry in a shared table.
    pub(crate) fn table_row(self, table: &str, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.value(TABLES, &table_key(table, key))
    }

    /// Restores the rows saved by the previous process. Deletions are limited to a fraction of the node's memory limit.
    pub(crate) fn restore(self, saved: &Mutex<SavedRows>, memory_bytes_max: usize) {
        let (found, writers) = saved.lock().take_found();
        let steady_time = self.shared.clock.steady_time();
        self.shared.act_now(|endpoint, now_ms| {
            endpoint.mesh.rows_mut().limit_deletions(memory_bytes_max / DELETIONS_MEMORY_PART);
            writers.into_iter().for_each(|writer| endpoint.mesh.rows_mut().restore_writer(writer));
            for SavedRow { key, value, stamp, saved_at } in found {
                endpoint.mesh.rows_mut().restore(now_ms, &key, value, stamp, steady_time.ms_since(saved_at));
            }
        });
    }

    /// Passes the changed rows to the store, if there is one.
    pub(crate) fn save(self, saved: &Mutex<SavedRows>, storage: Option<&NodeStorage>) {
        // The lock spans taking and saving, so an empty result means that the store has the changes.
        let mut saved = saved.lock();
        let changes = self.shared.endpoint.lock().mesh.rows_mut().poll_unsaved();
        if let Some(storage) = storage {
            saved.save(storage, self.shared.clock.steady_time(), changes);
        }
    }
}

/// Reads and writes the retained messages in the replicated table. Returned by
/// [`Cluster::retained`](super::Cluster::retained).
#[derive(Debug, Clone, Copy)]
pub struct ClusterRetained<'c> {
    pub(super) shared: &'c Arc<ClusterState>,
}

impl ClusterRetained<'_> {
    /// Returns a topic's retained message and the time it was published. The message is `None` if it has been deleted.
    #[must_use]
    pub fn get(self, topic: &str) -> Option<(Option<ForwardedMessage>, Stamp)> {
        let endpoint = self.shared.endpoint.lock();
        let (value, stamp) = endpoint.mesh.rows().row(&retained_key(topic))?;
        let message = match value {
            Some(ReplicatedValue::Retained(message)) => Some(message.clone()),
            _ => None,
        };
        Some((message, stamp))
    }

    /// Replaces a topic's retained message on all nodes. An empty payload deletes it. Returns the confirmation that the
    /// publisher's acknowledgment must wait for, or `None` if there is no need to wait.
    pub fn put(self, message: &ForwardedMessage, stamp: Stamp) -> Option<Arc<Confirmation>> {
        self.shared.act_now(|endpoint, now_ms| endpoint.retain(now_ms, message, stamp))
    }

    /// Returns a confirmation that completes once the retained messages [put](Self::put) so far are on the disks of as
    /// many other nodes as the `copies` setting requires, or of those that are available. `delay` returns how long a
    /// given number of publishers may wait for more, so that they can share a sync.
    #[must_use]
    pub fn await_synced(self, delay: impl FnOnce(usize) -> Duration) -> Arc<Confirmation> {
        self.shared.row_sync.add_waiter(delay)
    }

    /// Returns a stamp for a new retained message that is later than that of the topic's current message.
    #[must_use]
    pub fn next_stamp(self, topic: &str) -> Stamp {
        self.shared.endpoint.lock().mesh.rows().next_stamp(self.shared.now_ms(), &retained_key(topic))
    }

    /// Returns the stamp for a retained will from the store. A node that has not received the others' rows since
    /// startup stamps the will with the end of its previous process, because the client may have reconnected elsewhere.
    #[must_use]
    pub fn stored_will_stamp(self, topic: &str) -> Stamp {
        let ended_at = self.shared.clock.last_cluster_time().map(|last| last.plus_ms(WILL_AFTER_COMMIT_MS));
        let past = |ended_at| {
            self.shared.endpoint.lock().mesh.rows().past_stamp(self.shared.now_ms(), &retained_key(topic), ended_at)
        };
        ended_at.and_then(past).unwrap_or_else(|| self.next_stamp(topic))
    }
}

/// Reads and writes the session rows in the replicated table. Returned by
/// [`Cluster::sessions`](super::Cluster::sessions).
#[derive(Debug, Clone, Copy)]
pub struct ClusterSessions<'c> {
    pub(super) shared: &'c Arc<ClusterState>,
}

impl ClusterSessions<'_> {
    /// Returns a session row and its stamp. The value is `None` if it has been deleted.
    #[must_use]
    pub fn get(self, key: &str) -> Option<(Option<Box<[u8]>>, Stamp)> {
        self.shared.text(&session_key(key))
    }

    /// Writes or deletes a session row on all nodes, unless there is already a row with the same or a later stamp.
    pub fn put(self, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let value = value.map(|value| ReplicatedValue::Session(value.into()));
        self.shared
            .act_now(|endpoint, now_ms| endpoint.mesh.rows_mut().write_at(now_ms, &session_key(key), value, stamp));
    }

    /// Returns the keys of the session rows that start with `prefix`, excluding deleted ones.
    #[must_use]
    pub fn keys(self, prefix: &str) -> Vec<Box<str>> {
        let keys = self.shared.endpoint.lock().mesh.rows().keys(&session_key(prefix));
        keys.iter().filter_map(|key| std::str::from_utf8(key.get(1..)?).ok().map(Box::from)).collect()
    }

    /// Returns a claim that supersedes a key's current row and every claim that the node has
    /// [observed](ClusterRows::observe).
    #[must_use]
    pub fn next_claim(self, key: &str) -> Stamp {
        let now = ClusterRows { shared: self.shared }.stamp();
        let least = self.get(key).map_or(ClusterTime::ZERO, |(_, last)| last.time.plus_ms(1));
        claim::of(Stamp { time: now.time.max(least), ..now })
    }
}

impl ClusterState {
    /// Returns the bytes and stamp of a table or session row. The bytes are `None` if the row has been deleted.
    fn text(&self, key: &[u8]) -> Option<(Option<Box<[u8]>>, Stamp)> {
        let endpoint = self.endpoint.lock();
        let (value, stamp) = endpoint.mesh.rows().row(key)?;
        let text = match value {
            Some(ReplicatedValue::Text(text) | ReplicatedValue::Session(text)) => Some(text.clone()),
            _ => None,
        };
        Some((text, stamp))
    }
}
