//! Tables: small named maps that survive restarts if the node has a data directory. A table is held entirely in memory
//! and included in every snapshot of the store's state, so tables are best suited to cursors, settings and counters.
//!
//! The store represents a table as a queue without messages. The queue's name is `t` followed by the table's name, and
//! its entries are the table's entries. In a cluster, each entry in a shared table has a companion entry that holds its
//! modification time, under a key starting with [`TABLE_STAMP`]. Deletions are tracked by the cluster itself.

pub(crate) mod broadcast;
pub(crate) mod changes;
pub(crate) mod definition_files;
pub(crate) mod keyed;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::Pin,
    sync::{Arc, Weak},
    task::{Context, Poll},
};

use futures_core::Stream;
use parking_lot::Mutex;
use primer_mesh::link::endpoint::content::{TABLES, table_key};

use self::changes::UnreadChanges;
use crate::{
    cluster::{Cluster, Stamp},
    services::{Handle, NodeServices},
    store::{
        CommitId, DiskError, Draft, Move, QueueId, StoreChange, StoreState,
        table_name::{TABLE_STAMP, read_table_name, table_name},
    },
};

/// The maximum length of a table name, in bytes.
pub const TABLE_NAME_BYTES_MAX: usize = 255;
/// The maximum length of a table key, in bytes.
pub const TABLE_KEY_BYTES_MAX: usize = 1_024;
/// The maximum size of a table value, in bytes.
pub const TABLE_VALUE_BYTES_MAX: usize = 1 << 19;
/// The maximum combined size of all keys and values in a table, in bytes.
pub const TABLE_BYTES_MAX: usize = 8 << 20;

/// A named key-value map for small values. Cheap to clone; all clones refer to the same table.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let node = primer::Node::builder().start().await?;
/// let settings = node.table("settings");
/// settings.set("limit", Some(b"80"))?.durable().await?;
/// assert_eq!(node.table("settings").get("limit").as_deref(), Some(&b"80"[..]));
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Table {
    services: Handle<NodeServices>,
    shared: Arc<SharedTable>,
}

#[derive(Debug)]
struct SharedTable {
    name: Box<str>,
    /// The table's ID in the store.
    id: Option<QueueId>,
    content: Mutex<TableContent>,
}

#[derive(Debug, Default)]
struct TableContent {
    entries: BTreeMap<Box<str>, Box<[u8]>>,
    bytes: usize,
    is_shared: bool,
    /// When each entry was last changed.
    stamps: BTreeMap<Box<str>, Stamp>,
    /// Number of changes made by other nodes.
    foreign_changes: u64,
    watchers: Vec<Weak<Mutex<UnreadChanges>>>,
}

/// A [`Stream`] of changes to a table, created by [`Table::watch`]. The stream never ends.
#[derive(Debug)]
pub struct TableWatcher {
    shared: Arc<SharedTable>,
    unread: Arc<Mutex<UnreadChanges>>,
}

/// A change to a table entry.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TableChange {
    /// The key that changed.
    pub key: String,
    /// The current value, or `None` if the entry was removed.
    pub value: Option<Vec<u8>>,
}

/// A node's tables, by name.
#[derive(Debug)]
pub(crate) struct Tables {
    services: Arc<NodeServices>,
    by_name: Mutex<BTreeMap<Box<str>, Arc<SharedTable>>>,
}

/// An error returned when a table entry cannot be set. The table is unchanged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// The key is empty or too long.
    #[error("table key must be 1 to {TABLE_KEY_BYTES_MAX} bytes long, got {0}")]
    Key(usize),
    /// The value is too long.
    #[error("table value must be at most {TABLE_VALUE_BYTES_MAX} bytes long, got {0}")]
    Value(usize),
    /// The table is full.
    #[error("table {table:?} is full: {bytes} bytes would exceed the limit of {TABLE_BYTES_MAX}")]
    Full {
        /// Name of the table.
        table: Box<str>,
        /// The size in bytes that the table would have had with this entry.
        bytes: usize,
    },
}

/// A receipt for a table update. The update is visible in this process immediately.
#[derive(Debug)]
pub struct PutReceipt {
    services: Handle<NodeServices>,
    commit: Option<CommitId>,
}

impl PutReceipt {
    /// Waits until the update is durable. Returns immediately if the node has no data directory.
    ///
    /// # Errors
    /// Returns an error if the write to disk failed. The update may then be lost on restart.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future only stops waiting.
    pub async fn durable(self) -> Result<(), DiskError> {
        match (self.commit, self.services.storage()) {
            (Some(commit), Some(storage)) => storage.store().durable(commit).await,
            _ => Ok(()),
        }
    }
}

impl Tables {
    pub(crate) fn new(services: Arc<NodeServices>) -> Self {
        Self { services, by_name: Mutex::default() }
    }

    /// Returns a table, creating it if necessary. Overlong names are truncated.
    pub(crate) fn open(&self, name: &str) -> Table {
        self.table_handle(self.get_or_create(&name[..name.floor_char_boundary(TABLE_NAME_BYTES_MAX)]))
    }

    /// Like [`open`](Self::open), but also shares the table with the cluster.
    pub(crate) fn open_shared(&self, name: &str) -> Table {
        let table = self.open(name);
        if !std::mem::replace(&mut table.shared.content.lock().is_shared, true) {
            table.announce();
        }
        table
    }

    /// Returns the named table if it exists.
    pub(crate) fn find(&self, name: &str) -> Option<Table> {
        let shared = self.by_name.lock().get(name).cloned()?;
        Some(self.table_handle(shared))
    }

    /// Like [`find`](Self::find), but also shares the table with the cluster.
    pub(crate) fn find_shared(&self, name: &str) -> Option<Table> {
        self.find(name).map(|_| self.open_shared(name))
    }

    /// Announces the entries of all shared tables to the cluster.
    pub(crate) fn announce(&self) {
        let all: Vec<Arc<SharedTable>> = self.by_name.lock().values().cloned().collect();
        all.into_iter().for_each(|shared| self.table_handle(shared).announce());
    }

    fn table_handle(&self, shared: Arc<SharedTable>) -> Table {
        Table { services: self.services.handle(&self.services), shared }
    }

    /// Returns a value without creating its table.
    pub(crate) fn value(&self, table: &str, key: &str) -> Option<Box<[u8]>> {
        self.by_name.lock().get(table)?.content.lock().entries.get(key).cloned()
    }

    fn get_or_create(&self, name: &str) -> Arc<SharedTable> {
        let mut tables = self.by_name.lock();
        if let Some(known) = tables.get(name) {
            return Arc::clone(known);
        }
        let id = self.services.storage().map(|storage| {
            let queue = storage.store().new_queue();
            let mut draft = Draft::default();
            draft.change(StoreChange::Define { queue, name: table_name(name) });
            storage.store().note(draft);
            queue
        });
        let created = Arc::new(SharedTable { name: name.into(), id, content: Mutex::default() });
        tables.insert(name.into(), Arc::clone(&created));
        created
    }

    /// Restores the tables from the store.
    pub(crate) fn restore(&self, state: &StoreState) {
        let mut tables = self.by_name.lock();
        for (id, known) in state.queues() {
            let Some(name) = read_table_name(&known.name) else { continue };
            let mut content = TableContent::default();
            for (key, value) in known.entries.iter() {
                if let Ok(key) = std::str::from_utf8(key) {
                    content.set(key, Some(value));
                } else if let Some((&TABLE_STAMP, key)) = key.split_first()
                    && let (Ok(key), Some((stamp, _))) = (std::str::from_utf8(key), Stamp::read(value))
                {
                    content.stamps.insert(key.into(), stamp);
                }
            }
            let shared = SharedTable { name: name.into(), id: Some(id), content: Mutex::new(content) };
            tables.insert(name.into(), Arc::new(shared));
        }
    }
}

impl TableContent {
    fn set(&mut self, key: &str, value: Option<&[u8]>) {
        let before = match value {
            Some(value) => {
                self.bytes += key.len() + value.len();
                self.entries.insert(key.into(), value.into())
            }
            None => self.entries.remove(key),
        };
        if before.as_deref() != value {
            self.watchers.retain(|watcher| watcher.strong_count() > 0);
            for unread in self.watchers.iter().filter_map(Weak::upgrade) {
                unread.lock().note(key, before.is_some(), value.is_some());
            }
        }
        self.bytes -= before.map_or(0, |before| key.len() + before.len());
    }

    /// Returns the keys that have an entry or a stamp. A deletion made outside the cluster leaves its stamp behind.
    fn keys(&self) -> BTreeSet<Box<str>> {
        self.entries.keys().chain(self.stamps.keys()).cloned().collect()
    }
}

impl Table {
    /// Returns the name of the table.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns the value for a key, or `None` if there is no such entry.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Vec<u8>> {
        self.shared.content.lock().entries.get(key).map(|value| value.to_vec())
    }

    /// Returns the entries whose keys start with `prefix`, sorted by key.
    #[must_use]
    pub fn entries(&self, prefix: &str) -> Vec<(String, Vec<u8>)> {
        let content = self.shared.content.lock();
        let from = content.entries.range::<str, _>((std::ops::Bound::Included(prefix), std::ops::Bound::Unbounded));
        let all = from.take_while(|(key, _)| key.starts_with(prefix));
        all.map(|(key, value)| (key.to_string(), value.to_vec())).collect()
    }

    /// Watches the keys that start with `prefix`. The watcher yields the current entries, followed by changes made on
    /// any node. A watcher that falls behind sees only the latest value of each key.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let node = primer::Node::builder().start().await?;
    /// let settings = node.shared_table("settings");
    /// let mut limits = settings.watch("limit/");
    /// settings.set("limit/boiler", Some(b"80"))?;
    /// assert_eq!(limits.next().await.key, "limit/boiler");
    /// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
    /// ```
    #[must_use]
    pub fn watch(&self, prefix: &str) -> TableWatcher {
        let mut content = self.shared.content.lock();
        let mut unread = UnreadChanges::with_prefix(prefix);
        content.entries.keys().for_each(|key| unread.note(key, false, true));
        let unread = Arc::new(Mutex::new(unread));
        content.watchers.retain(|watcher| watcher.strong_count() > 0);
        content.watchers.push(Arc::downgrade(&unread));
        TableWatcher { shared: Arc::clone(&self.shared), unread }
    }

    /// Sets the value of a key, or removes the entry if `value` is `None`.
    ///
    /// # Errors
    /// Returns an error if the key or the value is too long, or if the table is full.
    pub fn set(&self, key: &str, value: Option<&[u8]>) -> Result<PutReceipt, TableError> {
        self.check(key, value)?;
        self.take_in(key, value);
        let cluster = self.cluster();
        if let Some(cluster) = cluster {
            cluster.rows().put_now(TABLES, &self.row_key(key), value);
        }
        // Write the entry and its stamp in one commit. With a stale stamp, the change would lose conflicts after a
        // restart.
        let mut content = self.shared.content.lock();
        let mut draft = Draft::default();
        if let Some(cluster) = cluster {
            self.sync_entry_from_cluster(cluster, &mut content, key, &mut draft);
        } else if content.is_shared {
            self.restamp_standalone(&mut content, key, &mut draft);
        }
        // Use the current value, because another change may have happened in between.
        let present = content.entries.get(key).map(|value| &**value);
        self.change(key, present).into_iter().for_each(|change| draft.change(change));
        let commit = self.services.storage().map(|storage| storage.store().submit(draft));
        Ok(PutReceipt { services: self.services.clone(), commit })
    }
}

impl TableWatcher {
    /// Waits for the next change.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No change is lost if the future is dropped.
    pub async fn next(&mut self) -> TableChange {
        std::future::poll_fn(|cx| self.poll_change(cx)).await
    }

    pub(crate) fn poll_change(&self, cx: &Context<'_>) -> Poll<TableChange> {
        let content = self.shared.content.lock();
        let Some(key) = self.unread.lock().take(cx.waker()) else { return Poll::Pending };
        let value = content.entries.get(&key).map(|value| value.to_vec());
        Poll::Ready(TableChange { key: key.into(), value })
    }
}

impl Stream for TableWatcher {
    type Item = TableChange;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<TableChange>> {
        self.poll_change(cx).map(Some)
    }
}

/// Not public API: see [`frontend`](crate::frontend).
#[doc(hidden)]
impl Table {
    /// Checks that an entry could be set now.
    ///
    /// # Errors
    /// Fails if the key or the value is too long, or if the table is full.
    pub fn check(&self, key: &str, value: Option<&[u8]>) -> Result<(), TableError> {
        if key.is_empty() || key.len() > TABLE_KEY_BYTES_MAX {
            return Err(TableError::Key(key.len()));
        }
        let Some(value) = value else { return Ok(()) };
        if value.len() > TABLE_VALUE_BYTES_MAX {
            return Err(TableError::Value(value.len()));
        }
        let content = self.shared.content.lock();
        let before = content.entries.get(key).map_or(0, |before| key.len() + before.len());
        let bytes = content.bytes - before + key.len() + value.len();
        if bytes > TABLE_BYTES_MAX {
            return Err(TableError::Full { table: self.shared.name.clone(), bytes });
        }
        Ok(())
    }

    /// Returns the store change for an entry, or `None` for an in-memory node.
    #[must_use]
    pub fn change(&self, key: &str, value: Option<&[u8]>) -> Option<StoreChange> {
        let queue = self.shared.id?;
        let key = key.as_bytes().into();
        Some(match value {
            Some(value) => StoreChange::Put { queue, key, value: value.into() },
            None => StoreChange::Remove { queue, key },
        })
    }

    /// Returns a change that the store only applies if the rest of its commit becomes durable, or `None` for an
    /// in-memory node.
    #[must_use]
    pub fn moves(&self, key: &str, value: Option<&[u8]>) -> Option<Move> {
        let queue = self.shared.id?;
        let key = key.as_bytes().into();
        Some(match value {
            Some(value) => Move::Put { queue, key, value: value.into() },
            None => Move::Remove { queue, key },
        })
    }

    /// Sets an entry in memory only. The caller must write the change to the store.
    pub fn take_in(&self, key: &str, value: Option<&[u8]>) {
        self.shared.content.lock().set(key, value);
    }
}

impl Table {
    /// Returns a counter that increases whenever another node changes an entry.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn foreign_changes(&self) -> u64 {
        self.shared.content.lock().foreign_changes
    }

    /// Returns the stamp for a change made now, or `None` if the table is not shared with a cluster.
    pub(crate) fn next_stamp(&self, key: &str) -> Option<Stamp> {
        Some(self.cluster()?.rows().next_stamp(TABLES, &self.row_key(key)))
    }

    /// Propagates a local change to a shared table to the other nodes. If the change was decided earlier, `decided_at`
    /// is its [stamp](Self::next_stamp), and other nodes' later changes win.
    pub(crate) fn share(&self, key: &str, value: Option<&[u8]>, decided_at: Option<Stamp>) {
        if let Some(cluster) = self.cluster() {
            cluster.rows().replace(TABLES, &self.row_key(key), value, decided_at);
            self.apply_cluster_row(key);
        }
    }

    /// Publishes a value that predates joining the cluster. Any change made in the cluster overrides it.
    pub(crate) fn share_if_new(&self, key: &str, value: &[u8]) {
        if let Some(cluster) = self.cluster() {
            cluster.rows().put(TABLES, &self.row_key(key), Some(value), cluster.rows().first_stamp());
            self.apply_cluster_row(key);
        }
    }

    /// Adopts the cluster's value for an entry, or its deletion, and stores it with its stamp.
    pub(crate) fn apply_cluster_row(&self, key: &str) {
        let Some(cluster) = self.services.cluster() else { return };
        let mut content = self.shared.content.lock();
        let mut draft = Draft::default();
        self.sync_entry_from_cluster(cluster, &mut content, key, &mut draft);
        if let Some(storage) = self.services.storage().filter(|_| !draft.is_empty()) {
            draft.sync_soon();
            storage.store().note(draft);
        }
    }

    /// Returns the cluster, if the table is shared.
    fn cluster(&self) -> Option<&Cluster> {
        self.services.cluster().filter(|_| self.shared.content.lock().is_shared)
    }

    /// Updates an entry to match its cluster row, and adds the changes to `draft`.
    ///
    /// The feed has already picked the last writer, so no stamps are compared here. Reading the current row under the
    /// table's lock makes late and repeated calls harmless.
    fn sync_entry_from_cluster(&self, cluster: &Cluster, content: &mut TableContent, key: &str, draft: &mut Draft) {
        let (value, stamp) = cluster.rows().table_row(&self.shared.name, key).unzip();
        if stamp.is_none() && !content.stamps.contains_key(key) {
            return; // the entry has never been in the cluster
        }
        // A missing row means that the other nodes deleted the entry and have since forgotten the deletion.
        let value = value.flatten();
        if content.entries.get(key) != value.as_ref() {
            self.replace(content, key, value.as_deref(), draft);
            content.foreign_changes += 1;
        }
        self.restamp(content, key, stamp.filter(|_| value.is_some()), draft);
    }

    /// Stamps a change made outside a cluster as just after the row it replaces, if any. It therefore loses to every
    /// change that this node missed, and to no others.
    fn restamp_standalone(&self, content: &mut TableContent, key: &str, draft: &mut Draft) {
        let deleted = self.services.saved_rows.lock().found_stamp(TABLES, &self.row_key(key));
        if let Some(last) = content.stamps.get(key).copied().max(deleted) {
            self.restamp(content, key, Some(last.after(last)), draft);
        }
    }

    fn replace(&self, content: &mut TableContent, key: &str, value: Option<&[u8]>, draft: &mut Draft) {
        content.set(key, value);
        self.change(key, value).into_iter().for_each(|change| draft.change(change));
    }

    fn restamp(&self, content: &mut TableContent, key: &str, stamp: Option<Stamp>, draft: &mut Draft) {
        let before = match stamp {
            Some(stamp) => content.stamps.insert(key.into(), stamp),
            None => content.stamps.remove(key),
        };
        let Some(queue) = self.shared.id.filter(|_| before != stamp) else { return };
        let key = [&[TABLE_STAMP], key.as_bytes()].concat().into();
        draft.change(match stamp {
            Some(stamp) => StoreChange::Put { queue, key, value: stamp.to_bytes().into() },
            None => StoreChange::Remove { queue, key },
        });
    }

    /// Announces the entries to the cluster with their stored stamps, so that a restart doesn't make an old value win.
    /// An entry that predates joining the cluster loses to any change made in it.
    fn announce(&self) {
        let Some(cluster) = self.services.cluster() else { return };
        let content = self.shared.content.lock();
        let row = |key: Box<str>| {
            let stamp =
                content.stamps.get(&key).copied().or(content.is_shared.then(|| cluster.rows().first_stamp()))?;
            let value = content.entries.get(&key).cloned();
            Some((key, value, stamp))
        };
        let rows: Vec<_> = content.keys().into_iter().filter_map(row).collect();
        drop(content);
        for (key, value, stamp) in rows {
            cluster.rows().put(TABLES, &self.row_key(&key), value.as_deref(), stamp);
            self.apply_cluster_row(&key); // the cluster may have saved a later deletion
        }
    }

    fn row_key(&self, key: &str) -> String {
        table_key(&self.shared.name, key)
    }
}
