//! Offline access to the logs in an unused data directory or a store image, for dumps.
//!
//! Restored logs keep their offsets, but get new IDs and belong to a new single-node directory. This way they can never
//! be mistaken for the logs of a cluster that has kept running.

use std::{io, sync::Arc};

use primer_core::{message::MessageParts, time::ClusterTime};
use primer_mesh::log::{
    DurableWrites, ReplicaWrite,
    encoded::{self, EncodedRecord},
    limits::{BLOCK_BYTES, FILE_BYTES_MAX, MOVE_BYTES, RETENTION_STEPS},
    query::RecordPage,
    wire::{Bytes, Checkpoint, Directory, HardState, LogLayout, LogMark, Message, MetadataEntry, NodeIdentity, Voter},
};
use primer_storage::history::LogHistory;

use super::{
    definition::LogDefinition,
    error::LogError,
    record::{self, Record},
    shared_log,
    stored::LogLocations,
};
use crate::{
    message::RecordOrigin,
    store::{Disk, Draft, Store},
    system::random,
};

/// A log's metadata, without its records.
#[derive(Debug, Clone)]
pub struct LogHeader {
    /// The name under which the log was created.
    pub name: String,
    /// The log's settings.
    pub definition: LogDefinition,
    /// Offset of the next record.
    pub next_offset: u64,
    /// Group positions, producer sequence numbers and the trim point, in their stored form.
    pub entries: Vec<(String, Vec<u8>)>,
}

/// A log as stored in a data directory. Includes records that the node doesn't yet know to be committed.
#[derive(Debug)]
pub struct StoredLog {
    /// The log's metadata.
    pub header: LogHeader,
    /// False if the node was not a replica, in which case the latest records are elsewhere.
    pub is_current: bool,
    /// Epoch of the last chain in which the node was a replica; 0 if it never was one.
    pub epoch: u64,
    pub(crate) first: u64,
    /// True if the log belongs to a node that has never been in a cluster.
    pub(crate) is_only_copy: bool,
    pub(crate) recent: Vec<EncodedRecord>,
    pub(crate) history: LogHistory,
}

impl StoredLog {
    /// Calls `visit` for each record in order. Returns the number of retained records that are missing from the
    /// directory.
    ///
    /// # Errors
    /// Fails if a file cannot be opened.
    pub fn visit(&mut self, visit: &mut dyn FnMut(&Record)) -> io::Result<u64> {
        let mut offset = self.first;
        let mut missing = 0;
        let complete_from = if self.is_only_copy { self.history.complete_from() } else { u64::MAX };
        while offset < self.header.next_offset {
            let recent = self.recent.get(self.recent.partition_point(|row| row.0 < offset)).cloned();
            let rows: Vec<_> = match self.history.read(offset)? {
                Some(body) => RecordPage::decode(Bytes::from(body))?.rows().filter(|row| row.0 >= offset).collect(),
                None => recent.iter().filter(|row| row.0 == offset).cloned().collect(),
            };
            offset = rows.last().map(|row| row.0 + 1).unwrap_or_else(|| {
                let later = self
                    .history
                    .held()
                    .iter()
                    .map(|(first, _)| first)
                    .chain(recent.map(|row| row.0))
                    .filter(|first| *first > offset)
                    .min();
                let next = later.unwrap_or(self.header.next_offset);
                let in_hole = (next - offset).min(next % primer_mesh::log::limits::FORCED_OFFSET_STEP);
                if in_hole > 0 && offset >= complete_from {
                    self.history.count_damage();
                }
                missing += in_hole;
                next
            });
            // A running node's files are newer than the image of its store.
            let rows = rows.into_iter().filter(|row| row.0 < self.header.next_offset);
            rows.filter_map(Record::decode).for_each(|record| visit(&record));
        }
        Ok(missing)
    }

    /// Returns true if [`visit`](Self::visit) encountered a corrupt block, or a gap that only corruption can explain.
    #[must_use]
    pub const fn is_damaged(&self) -> bool {
        self.history.damaged() > 0
    }

    /// Deletes the log's files. Call this after the store has been replaced.
    ///
    /// # Errors
    /// Fails if a file cannot be deleted.
    pub fn delete(mut self) -> io::Result<()> {
        self.history.trim(u64::MAX)
    }
}

/// Imports logs into a new store. Deletes its files if dropped before [`keep`](Self::keep) is called.
#[derive(Debug)]
pub struct LogImport {
    disk: Arc<dyn Disk>,
    directory: Directory,
    logs: Vec<(LogHistory, ReplicaWrite)>,
    /// The current log's unwritten records, and their total size.
    rows: (Vec<EncodedRecord>, usize),
    next_offset: u64,
}

impl LogImport {
    /// Creates an import that writes its files to `disk`.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        let founder = random();
        // A new store's cluster time starts at the wall-clock time.
        let now = ClusterTime::from_ms(crate::clock::unix_ms_of(crate::system::wall_time()));
        let directory = Directory::founded(founder, now);
        Self { disk, directory, logs: Vec::new(), rows: Default::default(), next_offset: 0 }
    }

    /// Starts a new log. [`write`](Self::write) the previous log's records first.
    ///
    /// # Errors
    /// Fails if the name or definition is invalid, or if the name is already in use.
    pub fn begin(&mut self, LogHeader { name, definition, next_offset, entries }: LogHeader) -> Result<(), LogError> {
        let epoch = (next_offset / primer_mesh::log::limits::FORCED_OFFSET_STEP) << 32 | 1;
        let layout = LogLayout { epoch, chain: self.directory.voters.clone(), ..definition.layout(random(), &name)? };
        if self.directory.named(&name).is_some() {
            return Err(LogError::Exists(name));
        }
        let entries = entries
            .into_iter()
            .filter(|(key, _)| !key.is_empty())
            .map(|(key, value)| MetadataEntry { key, value: value.into() })
            .collect();
        let checkpoint =
            Checkpoint { epoch, fence: 0, committed: LogMark { offset: next_offset, ..LogMark::default() } };
        self.logs.push((
            LogHistory::open(Arc::clone(&self.disk), layout.id, &[]),
            ReplicaWrite { log: layout.id, checkpoint, entries, ..ReplicaWrite::default() },
        ));
        self.directory.logs.push(layout);
        self.next_offset = 0;
        Ok(())
    }

    /// Adds a record to the current log. Returns false if no log has been started or the offset is out of order.
    #[must_use]
    pub fn add(&mut self, offset: u64, unix_ms: u64, message: &MessageParts<'_>, origin: RecordOrigin<'_>) -> bool {
        let end = self.logs.last_mut().map(|(_, write)| &mut write.checkpoint.committed);
        let Some(end) = end.filter(|end| (self.next_offset..end.offset).contains(&offset)) else { return false };
        end.unix_ms = end.unix_ms.max(unix_ms);
        self.next_offset = offset + 1;
        let mut record = record::encode(message, origin);
        if unix_ms < end.unix_ms {
            record = encoded::dated(&record, unix_ms); // the times of blocks never go back
        }
        self.rows.1 += record.len();
        self.rows.0.push((offset, end.unix_ms, record));
        true
    }

    /// Writes the buffered records if enough have accumulated or `is_due` is set.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub fn write(&mut self, is_due: bool) -> io::Result<()> {
        let last = self.logs.last_mut().zip(self.directory.logs.last());
        let Some(((history, _), layout)) = last.filter(|_| is_due || self.rows.1 >= MOVE_BYTES) else { return Ok(()) };
        let file_bytes = (LogDefinition::of(layout).max_bytes / RETENTION_STEPS).min(FILE_BYTES_MAX);
        let pages =
            RecordPage::gather(std::mem::take(&mut self.rows).0.into_iter(), BLOCK_BYTES.min(file_bytes as usize));
        history.append(&pages.map(|page| shared_log::block_of(&page)).collect::<Vec<_>>(), file_bytes)
    }

    /// Returns the drafts that add the logs to the new store.
    pub fn drafts(&mut self, store: &Store) -> Vec<Draft> {
        if self.logs.is_empty() {
            return Vec::new();
        }
        let hard_state =
            HardState { voter: Voter { decided: self.directory.clone(), ..Voter::default() }, orphans: Vec::new() };
        let replicas = self.logs.iter_mut().map(|(_, write)| std::mem::take(write)).collect();
        let identity = NodeIdentity { incarnation: self.directory.founder, ..NodeIdentity::default() };
        let mut places = LogLocations::default();
        let mut commits = places.plan(
            store,
            Some(&identity),
            &DurableWrites { hard_state: Some(hard_state), replicas, deleted: Vec::new() },
        );
        commits.iter_mut().map(|commit| places.draft(commit)).collect()
    }

    /// Keeps the imported files instead of deleting them on drop.
    pub fn keep(mut self) {
        self.logs.clear();
    }
}

impl Drop for LogImport {
    fn drop(&mut self) {
        for (history, _) in &mut self.logs {
            // Files that can't be removed are reported at the next startup.
            let _ = history.trim(u64::MAX);
        }
    }
}
