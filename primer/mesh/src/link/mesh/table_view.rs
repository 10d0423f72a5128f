//! The host's access to the replicated table.

use std::sync::Arc;

use primer_core::time::ClusterTime;

use super::{
    Mesh,
    peer::{Merge, PeerLiveness},
    value::{MeshValue, host_key},
};
use crate::{
    id::{NodeId, Stamp},
    table::{Feed, RowValue, SavedWriter, UnsavedChange},
};

/// Reads the replicated table and its synchronization state. Returned by [`Mesh::rows`].
#[derive(Debug)]
pub struct RowsView<'m, V, C> {
    pub(super) mesh: &'m Mesh<V, C>,
}

impl<V, C> Clone for RowsView<'_, V, C> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<V, C> Copy for RowsView<'_, V, C> {}

impl<'m, V: RowValue + PartialEq, C: Clone> RowsView<'m, V, C> {
    /// Returns a host value and its stamp. The value is `None` if it was deleted.
    #[must_use]
    pub fn row(self, key: &[u8]) -> Option<(Option<&'m V>, Stamp)> {
        let row = self.mesh.table.feed.row(&host_key(key))?;
        Some((row.value.as_ref().and_then(MeshValue::as_host_value), row.stamp))
    }

    /// Returns the keys of the host's values that begin with `prefix`.
    #[must_use]
    pub fn keys(self, prefix: &[u8]) -> Vec<Box<[u8]>> {
        let prefix = host_key(prefix);
        self.mesh.table.feed.with_prefix(&prefix).map(|row| row.key.get(1..).unwrap_or_default().into()).collect()
    }

    /// Returns the host value for `key`.
    #[must_use]
    pub fn get(self, key: &[u8]) -> Option<&'m V> {
        self.mesh.table.feed.get(&host_key(key))?.as_host_value()
    }

    /// Returns the rows of all nodes.
    #[must_use]
    pub const fn feed(self) -> &'m Feed<MeshValue<V>> {
        &self.mesh.table.feed
    }

    /// Returns the number of the last row that this node wrote.
    #[must_use]
    pub fn written(self) -> u64 {
        self.mesh.table.feed.written()
    }

    /// Returns the stamp for a new host value, which the host can store before calling
    /// [`write_at`](super::RowsViewMut::write_at).
    #[must_use]
    pub fn next_stamp(self, now_ms: u64, key: &[u8]) -> Stamp {
        self.mesh.table.feed.next_stamp(now_ms, &host_key(key))
    }

    /// Returns the stamp for a new host value that was due at `time`, before startup. Returns `None` once other nodes'
    /// rows have arrived, since they may have newer values.
    #[must_use]
    pub fn past_stamp(self, now_ms: u64, key: &[u8], time: ClusterTime) -> Option<Stamp> {
        let may_lack_rows = !self.mesh.has_heard_time || !self.mesh.has_merged && self.has_backlog();
        may_lack_rows.then(|| self.mesh.table.feed.past_stamp(now_ms, &host_key(key), time))
    }

    /// Returns true if all steady nodes know this node's rows up to `number`.
    #[must_use]
    pub fn is_known(self, number: u64) -> bool {
        let mut steady = self.mesh.links.peers.values().filter(|peer| peer.liveness == PeerLiveness::Steady);
        steady.all(|peer| peer.term_state.rows.confirmed_by_peer >= number)
    }

    /// Returns true if `node` has confirmed this node's rows up to `number`.
    #[must_use]
    pub fn is_known_by(self, node: NodeId, number: u64) -> bool {
        self.mesh.links.is_known_by(node, number)
    }

    /// Returns true while another node's rows have only partly arrived. A replaced row may be missing until the rest
    /// arrive.
    #[must_use]
    pub fn is_partial(self) -> bool {
        self.mesh.links.is_partial()
    }

    /// Returns true while a responsive node is still sending rows or messages from before a new connection.
    #[must_use]
    pub fn has_backlog(self) -> bool {
        self.mesh
            .links
            .peers
            .values()
            .any(|peer| peer.liveness == PeerLiveness::Steady && peer.term_state.rows.merge != Merge::Done)
    }

    /// Returns true if any other node has sent all its rows.
    #[must_use]
    pub fn has_synced_any_peer(self) -> bool {
        self.mesh.links.peers.values().any(|peer| peer.term_state.rows.has_received_all)
    }
}

/// Writes, saves and restores the rows of the replicated table. Returned by [`Mesh::rows_mut`].
#[derive(Debug)]
pub struct RowsViewMut<'m, V, C> {
    pub(super) mesh: &'m mut Mesh<V, C>,
}

impl<V: RowValue + PartialEq, C: Clone> RowsViewMut<'_, V, C> {
    /// Writes a value to all nodes. Returns the row number.
    pub fn write(&mut self, now_ms: u64, key: &[u8], value: V) -> u64 {
        self.mesh.table.write_row(&mut self.mesh.links, now_ms, &host_key(key), MeshValue::Host(value));
        self.mesh.table.feed.written()
    }

    /// Deletes a value on all nodes. Returns the row number.
    pub fn delete(&mut self, now_ms: u64, key: &[u8]) -> u64 {
        self.mesh.table.delete_row(&mut self.mesh.links, now_ms, &host_key(key));
        self.mesh.table.feed.written()
    }

    /// Writes or deletes a value with the given stamp. Returns the row number, or `None` if the key already has a row
    /// with the same or a later stamp.
    pub fn write_at(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp) -> Option<u64> {
        let batch = self.mesh.table.feed.write_at(now_ms, &host_key(key), value.map(MeshValue::Host), stamp)?;
        self.mesh.table.broadcast(&mut self.mesh.links, &batch);
        self.mesh.table.report_known_rows(&mut self.mesh.links);
        Some(self.mesh.table.feed.written())
    }

    /// Restores a row that the host saved `age_ms` ago. Call this before the first connection.
    pub fn restore(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp, age_ms: u64) {
        assert!(self.mesh.connections.is_empty(), "rows must be restored before the first connection");
        self.mesh.table.feed.restore(now_ms, &host_key(key), value.map(MeshValue::Host), stamp, age_ms);
    }

    /// Restores a writer's saved history.
    pub fn restore_writer(&mut self, saved: SavedWriter) {
        self.mesh.table.feed.restore_writer(saved);
    }

    /// Records that the host has restored all rows from its store. Call this before the first connection.
    pub fn finish_restore(&mut self, now_ms: u64) {
        self.mesh.table.feed.end_restoring(now_ms);
    }

    /// Lowers the memory limit for remembered deletions.
    pub fn limit_deletions(&mut self, bytes_max: usize) {
        self.mesh.table.feed.limit_deletions(bytes_max);
    }

    /// Takes the changes to the rows that the host [saves](RowValue::is_saved), using the host's keys.
    pub fn poll_unsaved(&mut self) -> Vec<UnsavedChange<V>> {
        let host_key = |key: Arc<[u8]>| Arc::from(key.get(1..).unwrap_or_default());
        let change = |unsaved: UnsavedChange<MeshValue<V>>| match unsaved {
            UnsavedChange::Row { key, value, stamp } => UnsavedChange::Row {
                key: host_key(key),
                value: value.as_ref().and_then(MeshValue::as_host_value).cloned(),
                stamp,
            },
            UnsavedChange::Gone(key) => UnsavedChange::Gone(host_key(key)),
            UnsavedChange::Writer(saved) => UnsavedChange::Writer(saved),
        };
        self.mesh.table.feed.take_unsaved().into_iter().map(change).collect()
    }
}
