//! A log's committed records and state on this node.
//!
//! Lock order: the history or the dispatchers, then the state, then the definition or the held outbox.

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::Mutex;
use primer_mesh::log::{
    LocalLog, encoded,
    query::{OffsetSpan, Pull, QueryAnswer, RecordPage},
    wire::{Bytes, LogId, LogLayout, Message},
};
use primer_storage::history::{Block, LogHistory};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{definition::LogDefinition, last_records::LastIndexes};
use crate::queue::shared_queue::SharedQueue;

#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(super) id: LogId,
    pub(super) state: Mutex<LocalLog>,
    /// The definition decoded from the state's layout.
    definition: Mutex<Arc<LogDefinition>>,
    pub(super) dispatchers: Mutex<Dispatchers>,
    /// The outbox whose number also identifies the records of a restored tail. Held here because an empty outbox would
    /// otherwise be dropped.
    pub(super) held_outbox: Mutex<Option<Arc<SharedQueue>>>,
    /// The log's files, or `None` once the node has stopped.
    history: Mutex<Option<LogHistory>>,
    /// Notified after commits and rolls.
    pub(super) changed: Notify,
    /// Each topic's last record. Empty until a reader needs it.
    pub(super) last: tokio::sync::Mutex<LastIndexes>,
}

/// The log's group dispatcher tasks, keyed by group.
#[derive(Debug, Default)]
pub(super) struct Dispatchers {
    pub(super) at_head: BTreeMap<String, DispatcherInbox>,
    pub(super) provisional: BTreeMap<String, DispatcherInbox>,
}

pub(super) type DispatcherInbox = mpsc::Sender<(Pull, oneshot::Sender<QueryAnswer>)>;

impl SharedLog {
    pub(super) fn new(id: LogId, history: LogHistory) -> Arc<Self> {
        let log = Self {
            id,
            state: Mutex::default(),
            definition: Mutex::default(),
            dispatchers: Mutex::default(),
            held_outbox: Mutex::default(),
            history: Mutex::default(),
            changed: Notify::new(),
            last: Default::default(),
        };
        log.update_file_stats(&history);
        *log.history.lock() = Some(history);
        Arc::new(log)
    }

    /// Returns the name and definition recorded in the files.
    pub(super) fn label(&self) -> Option<LogLayout> {
        LogLayout::decode(&*self.history.lock().as_ref()?.label()?).ok()
    }

    /// Waits for pending file operations and prevents new ones, because another node may open the files next.
    pub(super) fn close(&self) {
        self.history.lock().take();
    }

    pub(super) fn definition(&self) -> Arc<LogDefinition> {
        Arc::clone(&self.definition.lock())
    }

    /// Adopts the definition from a new layout.
    pub(super) fn redefine(&self, layout: &LogLayout) {
        *self.definition.lock() = Arc::new(LogDefinition::of(layout));
    }

    pub(super) fn name(&self) -> String {
        self.state.lock().layout.name.clone()
    }

    /// Returns false once the log has been deleted or another log has taken its name.
    pub(super) fn has_name(&self, name: &str) -> bool {
        let state = self.state.lock();
        !state.is_deleted && state.layout.name == name
    }

    /// Waits until `condition` returns true.
    pub(super) async fn until(&self, condition: impl Fn(&LocalLog) -> bool) {
        loop {
            let changed = self.changed.notified();
            if condition(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Runs `work` on the log's files in a blocking thread.
    pub(super) async fn with_files<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut LogHistory) -> io::Result<R> + Send + 'static,
    ) -> io::Result<R> {
        let log = Arc::clone(self);
        let done = crate::system::spawn_blocking(move || {
            let mut history = log.history.lock();
            let history = history.as_mut().ok_or_else(|| io::Error::other("node has shut down"))?;
            let before = (history.bytes(), history.damaged());
            let result = work(history);
            if log.state.lock().is_deleted {
                history.trim(u64::MAX)?; // also the files of a move that was under way
            }
            if before != (history.bytes(), history.damaged()) {
                log.update_file_stats(history);
            }
            result
        });
        done.await.map_err(io::Error::other)?
    }

    /// Advances the local trim point and deletes the files below it.
    pub(super) async fn trim(self: &Arc<Self>, offset: u64) -> io::Result<()> {
        self.state.lock().raise_first(offset);
        let oldest = self.read(offset).await.ok().flatten();
        self.state.lock().first_unix_ms = oldest.and_then(|page| page.unix_ms.first().copied());
        self.with_files(move |files| files.trim(offset)).await
    }

    /// Returns records starting at `offset`, if this node has the record at that offset.
    pub(super) async fn read(self: &Arc<Self>, offset: u64) -> io::Result<Option<RecordPage>> {
        {
            let state = self.state.lock();
            let recent = state.read(offset);
            if recent.is_some() || !state.is_in_files(offset) {
                return Ok(recent);
            }
        }
        let body = self.with_files(move |files| files.read(offset)).await?;
        let page = body.map(|body| RecordPage::decode(Bytes::from(body))).transpose()?;
        Ok(page.and_then(|page| RecordPage::gather(page.rows().skip_while(|row| row.0 < offset), usize::MAX).next()))
    }

    /// Returns the offset of the first local record at or after `unix_ms`.
    pub(super) async fn seek(self: &Arc<Self>, unix_ms: u64) -> io::Result<Option<u64>> {
        let recent = self.state.lock().seek(unix_ms);
        let Some(block) = self.with_files(move |files| Ok(files.seek(unix_ms))).await? else { return Ok(recent) };
        let found = self
            .read(block)
            .await?
            .map_or(block, |page| page.first + page.unix_ms.partition_point(|time| *time < unix_ms) as u64);
        Ok(Some(recent.unwrap_or(found).min(found)))
    }

    /// Returns the offset after the last local record older than `unix_ms`.
    pub(super) async fn seek_end(self: &Arc<Self>, unix_ms: u64) -> io::Result<Option<u64>> {
        // Check memory first, because its records may be moved to the files in the meantime.
        let recent = self.state.lock().seek_end(unix_ms);
        let Some(block) = self.with_files(move |files| Ok(files.seek_last_before(unix_ms))).await? else {
            return Ok(recent);
        };
        let found = self.read(block).await?.and_then(|page| encoded::end_before_time(page.rows(), unix_ms));
        Ok(recent.max(found).max(Some(block)))
    }

    fn update_file_stats(&self, history: &LogHistory) {
        let held =
            history.held().iter().map(|(first, last)| OffsetSpan { first, end: last.saturating_add(1) }).collect();
        let mut state = self.state.lock();
        state.in_files = held;
        state.file_bytes = history.bytes();
        state.damaged = history.damaged();
    }
}

/// Converts a page to a block for writing to the files.
pub(super) fn block_of(page: &RecordPage) -> Block {
    let earliest_unix_ms = page.clone().rows().map(|row| encoded::time_of(&row)).min().unwrap_or(0);
    let last_unix_ms = page.unix_ms.last().copied().unwrap_or(0);
    Block { offsets: page.first..page.end(), earliest_unix_ms, last_unix_ms, body: page.encode_to_vec() }
}
