//! Rows of the host that outlive the process.

use std::sync::Arc;

use super::{Mesh, Value, host_key};
use crate::{
    feed::{RowValue, SavedWriter, Unsaved},
    id::Stamp,
};

impl<V: RowValue + PartialEq, C: Clone> Mesh<V, C> {
    /// Writes a row that the host has saved `age_ms` ago. Call this before the first connection.
    pub fn restore(&mut self, now_ms: u64, key: &[u8], value: Option<V>, stamp: Stamp, age_ms: u64) {
        assert!(self.connections.is_empty(), "no node is told of a restored row");
        self.feed.restore(now_ms, &host_key(key), value.map(Value::Host), stamp, age_ms);
    }

    /// Takes back the saved history of a writer.
    pub fn restore_writer(&mut self, saved: SavedWriter) {
        self.feed.restore_writer(saved);
    }

    /// Records that the host has written all rows of its store. Call this before the first connection.
    pub fn end_restoring(&mut self, now_ms: u64) {
        self.feed.end_restoring(now_ms);
    }

    /// Lowers the bytes that the remembered deletions may take.
    pub fn limit_deletions(&mut self, bytes_max: usize) {
        self.feed.limit_deletions(bytes_max);
    }

    /// Takes the changes of the rows that the host [saves](RowValue::is_saved), with the keys of the host.
    pub fn take_unsaved(&mut self) -> Vec<Unsaved<V>> {
        let of_host = |key: Arc<[u8]>| Arc::from(key.get(1..).unwrap_or_default());
        let change = |unsaved: Unsaved<Value<V>>| match unsaved {
            Unsaved::Row { key, value, stamp } => {
                Unsaved::Row { key: of_host(key), value: value.as_ref().and_then(Value::of_host).cloned(), stamp }
            }
            Unsaved::Gone(key) => Unsaved::Gone(of_host(key)),
            Unsaved::Writer(saved) => Unsaved::Writer(saved),
        };
        self.feed.take_unsaved().into_iter().map(change).collect()
    }
}
