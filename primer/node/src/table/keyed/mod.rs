//! Keyed tables: large maps whose rows are records of the store.
//!
//! A [`Table`](crate::Table) is part of every snapshot of the store's state, and so has to be small. A keyed table
//! writes only the rows that have changed. Its owner chooses when: changes stay in memory until a [`Saving`] takes
//! them, so that a row that changes often does not wear out a flash card.

pub(crate) mod content;
pub(crate) mod row;

use std::{ops::Bound, sync::Arc};

use parking_lot::Mutex;
use primer_mesh::link::endpoint::content::KEYED;

use self::{
    content::{Content, KeyedTables},
    row::KeyedRow,
};
use super::TABLE_KEY_BYTES_MAX;
use crate::{
    cluster::{Cluster, Stamp},
    services::{Handle, Services},
    store::{Draft, StoredMessage},
};

/// A large map in a node, entirely in memory. Cheap to clone; all clones refer to the same table.
///
/// The rows are charged to the node's budgets. The owner limits their number and size.
#[derive(Debug, Clone)]
pub struct KeyedTable {
    services: Handle<Services>,
    name: Arc<str>,
    content: Arc<Mutex<Content>>,
}

/// Tells the cluster about the rows of all shared keyed tables.
pub(crate) fn announce_all(tables: &KeyedTables, services: &Arc<Services>) {
    let names: Vec<Arc<str>> = tables.0.lock().keys().cloned().collect();
    names.iter().for_each(|name| KeyedTable::open(tables, services, name).announce());
}

impl KeyedTable {
    pub(crate) fn open(tables: &KeyedTables, services: &Arc<Services>, name: &str) -> Self {
        let name = Arc::<str>::from(name);
        let content = Arc::clone(tables.0.lock().entry(Arc::clone(&name)).or_default());
        Self { services: services.handle(services), name, content }
    }

    /// Makes the table the same at all nodes of a cluster. The last change of each row counts. `observer` gets the key,
    /// the previous value and the new value: first of each present row, as if the row were new, and then of each row
    /// that another node changes. The table is locked meanwhile.
    pub fn share(&self, observer: impl Fn(&str, Option<&[u8]>, Option<&[u8]>) + Send + Sync + 'static) {
        let mut content = self.content.lock();
        let present = content.rows_from(Bound::Unbounded).filter(|row| row.value.is_some());
        present.for_each(|row| observer(row.key, None, row.value));
        content.observer = Some(Box::new(observer));
        drop(content);
        self.announce();
    }

    /// Lets the cluster keep the deletions of this table in memory alone. For rows that come and go, and do no harm if
    /// they come back: a stored deletion is part of each snapshot of the store.
    pub fn skip_saving_deletions(&self) {
        self.services.saved_rows.lock().skip(KEYED, &self.row_key(""));
    }

    /// Returns the result of `read` for the value of a key. `read` must not use the table.
    pub fn get<T>(&self, key: &str, read: impl FnOnce(&[u8]) -> Option<T>) -> Option<T> {
        read(self.content.lock().row(key)?.value?)
    }

    /// Sets the value of a key, or removes the row if `value` is `None`.
    ///
    /// # Panics
    /// Panics if the key has more than 1,024 bytes.
    pub fn set(&self, key: &str, value: Option<Vec<u8>>) {
        self.update(key, |before| (before != value.as_deref()).then_some(value));
    }

    /// Replaces the value of a key with the result of `change`, as one step. `change` returns `None` to leave the row
    /// as it is, and must not use the table.
    ///
    /// # Panics
    /// Panics if the key has more than 1,024 bytes.
    pub fn update(&self, key: &str, change: impl FnOnce(Option<&[u8]>) -> Option<Option<Vec<u8>>>) {
        assert!(key.len() <= TABLE_KEY_BYTES_MAX, "the owner of a table limits the keys");
        let mut content = self.content.lock();
        let before = content.row(key);
        let Some(value) = change(before.and_then(|row| row.value)) else { return };
        let cluster = self.services.cluster().filter(|_| content.observer.is_some());
        // The cluster may not have the row's last change yet, and refuses a second value with the same stamp. After
        // a deletion, only the cluster has the stamp.
        let in_cluster = cluster.and_then(|cluster| cluster.value(KEYED, &self.row_key(key)));
        let last = before.and_then(|row| row.stamp).max(in_cluster.map(|(_, stamp)| stamp));
        let stamp = cluster.map(Cluster::stamp).map(|now| last.map_or(now, |last| now.after(last)));
        self.replace(&mut content, KeyedRow { key, stamp, value: value.as_deref() });
        drop(content);
        if let Some((cluster, stamp)) = cluster.zip(stamp) {
            self.put(cluster, key, value.as_deref(), stamp);
        }
    }

    /// Calls `visit` for the rows from `start` on, in the order of their keys, until `visit` returns false. The table
    /// is locked meanwhile. Returns true at the end of the table.
    pub fn scan(&self, start: Bound<&str>, mut visit: impl FnMut(&str, &[u8]) -> bool) -> bool {
        self.content.lock().rows_from(start).all(|row| row.value.is_none_or(|value| visit(row.key, value)))
    }

    /// Calls `visit` for all rows, in the order of their keys. Unlocks the table after every thousand rows.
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

    /// Returns the number of deletions that are not saved yet.
    #[must_use]
    pub fn deletions(&self) -> usize {
        self.content.lock().deletions
    }

    /// Returns true if any change waits for a [`Saving`].
    #[must_use]
    pub fn has_unsaved(&self) -> bool {
        !self.content.lock().unsaved.is_empty()
    }

    /// Follows a change of a row in the cluster.
    pub(crate) fn take_row(&self, cluster: &Cluster, key: &str) {
        let mut content = self.content.lock();
        match cluster.value(KEYED, &self.row_key(key)) {
            Some(value) => self.take_later(&mut content, cluster, key, value),
            // The other nodes have deleted the row, and have forgotten the deletion while this node was cut off.
            None if content.observer.is_some() && content.row(key).is_some_and(|row| row.value.is_some()) => {
                self.replace_observed(&mut content, key, None, None);
            }
            None => {}
        }
    }

    /// Gives a row to the cluster. The cluster may have a later deletion, and reports no deletion of a key that had no
    /// value there.
    fn put(&self, cluster: &Cluster, key: &str, value: Option<&[u8]>, stamp: Stamp) {
        let row_key = self.row_key(key);
        cluster.put(KEYED, &row_key, value, stamp);
        let mut content = self.content.lock();
        if let Some(value) = cluster.value(KEYED, &row_key) {
            self.take_later(&mut content, cluster, key, value);
        }
    }

    /// Takes over the cluster's value of a row, if that is the later one.
    ///
    /// The table can be ahead of the feed, because `update` writes the feed after it has released the lock. Keeping the
    /// higher stamp is right in either order of the two. Rows win as a whole: of concurrent changes one is lost, unless
    /// the observer merges the replaced value.
    fn take_later(&self, content: &mut Content, cluster: &Cluster, key: &str, row: (Option<Box<[u8]>>, Stamp)) {
        let (value, stamp) = row;
        let own = content.row(key).filter(|row| !row.is_plain_deletion());
        let own_stamp = own.map(|row| row.stamp.unwrap_or_else(|| cluster.first_stamp()));
        match value {
            Some(value) if own_stamp < Some(stamp) && key.len() <= TABLE_KEY_BYTES_MAX => {
                self.replace_observed(content, key, Some(stamp), Some(&value));
            }
            // A local deletion has its stamp only until the cluster has the deletion.
            None if own_stamp.is_some_and(|own| own <= stamp) => self.replace_observed(content, key, None, None),
            _ => {}
        }
    }

    fn replace_observed(&self, content: &mut Content, key: &str, stamp: Option<Stamp>, value: Option<&[u8]>) {
        let before = content.row(key).and_then(|before| before.value);
        if let Some(observer) = content.observer.as_ref().filter(|_| before.or(value).is_some()) {
            observer(key, before, value);
        }
        self.replace(content, KeyedRow { key, stamp, value });
    }

    fn replace(&self, content: &mut Content, row: KeyedRow<'_>) {
        content.replace(&self.services.budget, row, self.services.storage().is_some());
    }

    fn announce(&self) {
        let content = self.content.lock();
        let Some(cluster) = self.services.cluster().filter(|_| content.observer.is_some()) else { return };
        let rows = content.rows_from(Bound::Unbounded).filter(|row| !row.is_plain_deletion());
        let rows: Vec<Vec<u8>> = rows.map(|row| row.encode()).collect();
        drop(content);
        for row in rows.iter().filter_map(|row| KeyedRow::decode(row)) {
            self.put(cluster, row.key, row.value, row.stamp.unwrap_or_else(|| cluster.first_stamp()));
        }
    }

    fn row_key(&self, key: &str) -> String {
        format!("{}\0{key}", self.name)
    }
}

/// Changed rows of a node's keyed tables on their way into one commit. A table takes part in one saving at a time.
///
/// If the saving is dropped before [`durable`](Self::durable), the rows count as unsaved again. The commit is waited
/// for even if the store's option is `Sync::Background`.
#[derive(Debug, Default)]
pub struct Saving(Vec<(KeyedTable, Box<str>, Option<StoredMessage>)>);

impl Saving {
    /// Adds the changed rows of a table to `draft`: those with the keys `first`, and others until the draft is half as
    /// large as the store allows. Returns false if changes are left. Call this once for a table.
    pub fn add<'k>(&mut self, table: &KeyedTable, first: impl IntoIterator<Item = &'k str>, draft: &mut Draft) -> bool {
        /// Bytes of a draft from which a commit delays the publishers.
        const DRAFT_BYTES_MAX: usize = 1 << 20;
        /// Bytes that the store adds to each record in a file.
        const RECORD_BYTES: usize = 64;
        let Some(storage) = table.services.storage() else { return true };
        let room = DRAFT_BYTES_MAX.min(storage.store().draft_bytes_max() / 2);
        let mut content = table.content.lock();
        let mut first = first.into_iter().fuse();
        loop {
            let has_room = draft.len() + RECORD_BYTES * self.0.len() < room;
            let wanted = first.find(|key| content.unsaved.remove(key.as_bytes())).map(Box::from);
            let Some(key) = wanted.or_else(|| has_room.then(|| content.pop_unsaved()).flatten()) else {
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

impl Drop for Saving {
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
