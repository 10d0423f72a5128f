//! Keyed tables: large maps whose rows are individual store records.
//!
//! A [`Table`](crate::Table) is included in every snapshot of the store's state, so it must be small. A keyed table
//! only writes the rows that have changed, and its owner decides when. Changes stay in memory until a [`PendingSave`]
//! collects them, so a frequently updated row doesn't wear out flash storage.

pub(crate) mod content;
pub(crate) mod row;

use std::{ops::Bound, sync::Arc};

use parking_lot::Mutex;
use primer_mesh::link::endpoint::content::KEYED;

use self::{
    content::{KeyedContent, KeyedTables},
    row::KeyedRow,
};
use super::TABLE_KEY_BYTES_MAX;
use crate::{
    cluster::{Cluster, Stamp},
    services::{Handle, NodeServices},
    store::{Draft, StoredMessage},
};

/// A large map that is held entirely in memory. Cheap to clone; all clones refer to the same table.
///
/// The rows are charged to the node's budgets. The owner is responsible for limiting their number and size.
#[derive(Debug, Clone)]
pub struct KeyedTable {
    services: Handle<NodeServices>,
    name: Arc<str>,
    content: Arc<Mutex<KeyedContent>>,
}

/// Announces the rows of all shared keyed tables to the cluster.
pub(crate) fn announce_all(tables: &KeyedTables, services: &Arc<NodeServices>) {
    let names: Vec<Arc<str>> = tables.0.lock().keys().cloned().collect();
    names.iter().for_each(|name| KeyedTable::open(tables, services, name).announce());
}

impl KeyedTable {
    pub(crate) fn open(tables: &KeyedTables, services: &Arc<NodeServices>, name: &str) -> Self {
        let name = Arc::<str>::from(name);
        let content = Arc::clone(tables.0.lock().entry(Arc::clone(&name)).or_default());
        Self { services: services.handle(services), name, content }
    }

    /// Replicates the table to all nodes in the cluster. The last write to each row wins. `observer` is called with the
    /// key, old value and new value, first for each existing row as if it were new, and then for each row that another
    /// node changes. The table is locked during these calls.
    pub fn share(&self, observer: impl Fn(&str, Option<&[u8]>, Option<&[u8]>) + Send + Sync + 'static) {
        let mut content = self.content.lock();
        let present = content.rows_from(Bound::Unbounded).filter(|row| row.value.is_some());
        present.for_each(|row| observer(row.key, None, row.value));
        content.observer = Some(Box::new(observer));
        drop(content);
        self.announce();
    }

    /// Makes the cluster keep this table's deletions in memory only, since a stored deletion is included in every store
    /// snapshot. Use this for short-lived rows that are harmless if they reappear.
    pub fn skip_saving_deletions(&self) {
        self.services.saved_rows.lock().skip(KEYED, &self.row_key(""));
    }

    /// Calls `read` on a key's value and returns the result. `read` must not access the table.
    pub fn get<T>(&self, key: &str, read: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        read(self.content.lock().row(key)?.value?)
    }

    /// Sets the value of a key, or removes the row if `value` is `None`.
    ///
    /// # Panics
    /// Panics if the key is longer than 1,024 bytes.
    pub fn set(&self, key: &str, value: Option<Vec<u8>>) {
        self.update(key, |before| (before != value.as_deref()).then_some(value));
    }

    /// Atomically replaces a key's value with the result of `change`. `change` returns `None` to leave the row
    /// unchanged, and must not access the table.
    ///
    /// # Panics
    /// Panics if the key is longer than 1,024 bytes.
    pub fn update(&self, key: &str, change: impl FnOnce(Option<&[u8]>) -> Option<Option<Vec<u8>>>) {
        assert!(key.len() <= TABLE_KEY_BYTES_MAX, "the table's owner must limit key length");
        let mut content = self.content.lock();
        let before = content.row(key);
        let Some(value) = change(before.and_then(|row| row.value)) else { return };
        let cluster = self.services.cluster().filter(|_| content.observer.is_some());
        // The cluster may not have the row's last change yet, and rejects a second value with the same stamp. After a
        // deletion, only the cluster has the stamp.
        let in_cluster = cluster.and_then(|cluster| cluster.rows().value(KEYED, &self.row_key(key)));
        let last = before.and_then(|row| row.stamp).max(in_cluster.map(|(_, stamp)| stamp));
        let stamp = cluster.map(|cluster| cluster.rows().stamp()).map(|now| last.map_or(now, |last| now.after(last)));
        self.replace(&mut content, KeyedRow { key, stamp, value: value.as_deref() });
        drop(content);
        if let Some((cluster, stamp)) = cluster.zip(stamp) {
            self.put(cluster, key, value.as_deref(), stamp);
        }
    }

    /// Calls `visit` for each row in key order, starting at `start`, until it returns false. The table is locked
    /// throughout. Returns true if the end of the table was reached.
    pub fn scan(&self, start: Bound<&str>, mut visit: impl FnMut(&str, &[u8]) -> bool) -> bool {
        self.content.lock().rows_from(start).all(|row| row.value.is_none_or(|value| visit(row.key, value)))
    }

    /// Calls `visit` for every row in key order, releasing the lock after every thousand rows.
    pub fn for_each(&self, mut visit: impl FnMut(&str, &[u8])) {
        const SLICE: usize = 1_000;
        let mut after: Option<String> = None;
        loop {
            let start = after.take();
            let mut count = 0;
            let is_over = self.scan(start.as_deref().map_or(Bound::Unbounded, Bound::Excluded), |key, value| {
                visit(key, value);
                count += 1;
                after = (count == SLICE).then(|| key.to_owned());
                after.is_none()
            });
            if is_over {
                return;
            }
        }
    }

    /// Returns the number of rows.
    #[must_use]
    pub fn len(&self) -> usize {
        let content = self.content.lock();
        content.rows.len() - content.deletions
    }

    /// Returns true if the table has no rows.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes charged to the budgets.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.content.lock().bytes
    }

    /// Returns the number of unsaved deletions.
    #[must_use]
    pub fn deletions(&self) -> usize {
        self.content.lock().deletions
    }

    /// Returns true if any change is waiting for a [`PendingSave`].
    #[must_use]
    pub fn has_unsaved(&self) -> bool {
        !self.content.lock().unsaved.is_empty()
    }

    /// Applies a row change from the cluster.
    pub(crate) fn apply_cluster_row(&self, cluster: &Cluster, key: &str) {
        let mut content = self.content.lock();
        match cluster.rows().value(KEYED, &self.row_key(key)) {
            Some(value) => self.adopt_if_newer(&mut content, cluster, key, value),
            // The other nodes deleted the row and forgot the deletion while this node was partitioned from them.
            None if content.observer.is_some() && content.row(key).is_some_and(|row| row.value.is_some()) => {
                self.replace_observed(&mut content, key, None, None);
            }
            None => {}
        }
    }

    /// Publishes a row to the cluster. The cluster may hold a later deletion, and doesn't report deletions of keys that
    /// had no value there.
    fn put(&self, cluster: &Cluster, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let row_key = self.row_key(key);
        cluster.rows().put(KEYED, &row_key, value, stamp);
        let mut content = self.content.lock();
        if let Some(value) = cluster.rows().value(KEYED, &row_key) {
            self.adopt_if_newer(&mut content, cluster, key, value);
        }
    }

    /// Adopts the cluster's value for a row if it is newer.
    ///
    /// The table can be ahead of the feed, because `update` writes to the feed after releasing the lock. Keeping the
    /// higher stamp is correct in either order. Rows are replaced whole, so one of two concurrent changes is lost
    /// unless the observer merges the replaced value.
    fn adopt_if_newer(
        &self,
        content: &mut KeyedContent,
        cluster: &Cluster,
        key: &str,
        row: (Option<Box<[u8]>>, Stamp),
    ) {
        let (value, stamp) = row;
        let own = content.row(key).filter(|row| !row.is_plain_deletion());
        let own_stamp = own.map(|row| row.stamp.unwrap_or_else(|| cluster.rows().first_stamp()));
        match value {
            Some(value) if own_stamp < Some(stamp) && key.len() <= TABLE_KEY_BYTES_MAX => {
                self.replace_observed(content, key, Some(stamp), Some(&value));
            }
            // A local deletion only keeps its stamp until the cluster has received it.
            None if own_stamp.is_some_and(|own| own <= stamp) => self.replace_observed(content, key, None, None),
            _ => {}
        }
    }

    fn replace_observed(&self, content: &mut KeyedContent, key: &str, stamp: Option<Stamp>, value: Option<&[u8]>) {
        let before = content.row(key).and_then(|before| before.value);
        if let Some(observer) = content.observer.as_ref().filter(|_| before.or(value).is_some()) {
            observer(key, before, value);
        }
        self.replace(content, KeyedRow { key, stamp, value });
    }

    fn replace(&self, content: &mut KeyedContent, row: KeyedRow<'_>) {
        content.replace(&self.services.budget, row, self.services.storage().is_some());
    }

    fn announce(&self) {
        let content = self.content.lock();
        let Some(cluster) = self.services.cluster().filter(|_| content.observer.is_some()) else { return };
        let rows = content.rows_from(Bound::Unbounded).filter(|row| !row.is_plain_deletion());
        let rows: Vec<Vec<u8>> = rows.map(|row| row.encode()).collect();
        drop(content);
        for row in rows.iter().filter_map(|row| KeyedRow::decode(row)) {
            self.put(cluster, row.key, row.value, row.stamp.unwrap_or_else(|| cluster.rows().first_stamp()));
        }
    }

    fn row_key(&self, key: &str) -> String {
        format!("{}\0{key}", self.name)
    }
}

/// A set of changed keyed table rows being saved in one commit. A table can only be part of one save at a time.
///
/// If this is dropped before [`durable`](Self::durable) is called, the rows are marked unsaved again. The commit is
/// awaited even if the store uses `Sync::Background`.
#[derive(Debug, Default)]
pub struct PendingSave(Vec<(KeyedTable, Box<str>, Option<StoredMessage>)>);

impl PendingSave {
    /// Adds a table's changed rows to `draft`: the keys in `first`, then others until the draft reaches half the
    /// store's size limit. Returns false if changes remain. Call this once per table.
    pub fn add<'k>(&mut self, table: &KeyedTable, first: impl IntoIterator<Item = &'k str>, draft: &mut Draft) -> bool {
        /// Draft size in bytes above which a commit delays publishers.
        const DRAFT_BYTES_MAX: usize = 1 << 20;
        /// The store's per-record overhead on disk, in bytes.
        const RECORD_BYTES: usize = 64;
        let Some(storage) = table.services.storage() else { return true };
        let bytes_max = DRAFT_BYTES_MAX.min(storage.store().draft_bytes_max() / 2);
        let mut content = table.content.lock();
        let mut first = first.into_iter().fuse();
        loop {
            let has_capacity = draft.len() + RECORD_BYTES * self.0.len() < bytes_max;
            let wanted = first.find(|key| content.unsaved.remove(key.as_bytes())).map(Box::from);
            let Some(key) = wanted.or_else(|| has_capacity.then(|| content.pop_unsaved()).flatten()) else {
                return content.unsaved.is_empty();
            };
            let record = content.write(storage, &table.name, &key, draft);
            self.0.push((table.clone(), key, record));
        }
    }

    /// Records that the commit is durable.
    pub fn durable(mut self) {
        for (table, key, record) in self.0.drain(..) {
            table.content.lock().written(&table.services.budget, &key, record);
        }
    }
}

impl Drop for PendingSave {
    fn drop(&mut self) {
        let Some(services) = self.0.first().map(|(table, ..)| table.services.clone()) else { return };
        let mut draft = Draft::default();
        for (table, key, record) in self.0.drain(..) {
            table.content.lock().abandon(&services.budget, &key, record, &mut draft);
        }
        if let Some(storage) = services.storage() {
            storage.store().note(draft);
        }
    }
}
