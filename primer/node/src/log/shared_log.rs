//! Committed records and state of one log at this node.
//!
//! Lock order: the history or the dispatchers, then the state, then the definition or the held outbox.

use std::{collections::BTreeMap, io, sync::Arc};

use parking_lot::Mutex;
use primer_mesh::log::{
    LocalLog, encoded,
    query::{Answer, Page, Pull, Span},
    wire::{Bytes, Layout, LogId, Message},
};
use primer_storage::history::{Block, History};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{definition::LogDefinition, last_records::LastIndexes};
use crate::queue::shared_queue::SharedQueue;

#[derive(Debug)]
pub(crate) struct SharedLog {
    pub(super) id: LogId,
    pub(super) state: Mutex<LocalLog>,
    /// Decoded definition of the state's layout.
    definition: Mutex<Arc<LogDefinition>>,
    pub(super) dispatchers: Mutex<Dispatchers>,
    /// Outbox whose number also names the records of a restored tail. An empty one would otherwise be forgotten.
    pub(super) held_outbox: Mutex<Option<Arc<SharedQueue>>>,
    /// Files; `None` once the node has stopped.
    history: Mutex<Option<History>>,
    /// Notified after commits and rolls.
    pub(super) changed: Notify,
    /// Last record of each topic; empty until a reader asks.
    pub(super) last: tokio::sync::Mutex<LastIndexes>,
}

/// Tasks that dispatch the groups of a log, by the key of the group.
#[derive(Debug, Default)]
pub(super) struct Dispatchers {
    pub(super) at_head: BTreeMap<String, DispatcherInbox>,
    pub(super) provisional: BTreeMap<String, DispatcherInbox>,
}

pub(super) type DispatcherInbox = mpsc::Sender<(Pull, oneshot::Sender<Answer>)>;

impl SharedLog {
    pub(super) fn new(id: LogId, history: History) -> Arc<Self> {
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
        log.note_files(&history);
        *log.history.lock() = Some(history);
        Arc::new(log)
    }

    /// Returns name and definition as the files have them.
    pub(super) fn label(&self) -> Option<Layout> {
        Layout::decode(&*self.history.lock().as_ref()?.label()?).ok()
    }

    /// Waits for the work on the files, and allows no more: another node may open them next.
    pub(super) fn close(&self) {
        self.history.lock().take();
    }

    pub(super) fn definition(&self) -> Arc<LogDefinition> {
        Arc::clone(&self.definition.lock())
    }

    /// Takes over the definition of a new layout.
    pub(super) fn redefine(&self, layout: &Layout) {
        *self.definition.lock() = Arc::new(LogDefinition::of(layout));
    }

    pub(super) fn name(&self) -> String {
        self.state.lock().layout.name.clone()
    }

    /// Returns false once the log is deleted, or another log has taken its name.
    pub(super) fn has_name(&self, name: &str) -> bool {
        let state = self.state.lock();
        !state.is_deleted && state.layout.name == name
    }

    /// Waits until `is_so` returns true.
    pub(super) async fn until(&self, is_so: impl Fn(&LocalLog) -> bool) {
        loop {
            let changed = self.changed.notified();
            if is_so(&self.state.lock()) {
                return;
            }
            changed.await;
        }
    }

    /// Works on the files, on a thread that may block.
    pub(super) async fn with_files<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut History) -> io::Result<R> + Send + 'static,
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
                log.note_files(history);
            }
            result
        });
        done.await.map_err(io::Error::other)?
    }

    /// Raises the trim point at this node, and deletes the files below it.
    pub(super) async fn trim(self: &Arc<Self>, offset: u64) -> io::Result<()> {
        self.state.lock().raise_first(offset);
        let oldest = self.read(offset).await.ok().flatten();
        self.state.lock().first_unix_ms = oldest.and_then(|page| page.unix_ms.first().copied());
        self.with_files(move |files| files.trim(offset)).await
    }

    /// Returns records from `offset` on, if this node has that record.
    pub(super) async fn read(self: &Arc<Self>, offset: u64) -> io::Result<Option<Page>> {
        {
            let state = self.state.lock();
            let recent = state.read(offset);
            if recent.is_some() || !state.is_in_files(offset) {
                return Ok(recent);
            }
        }
        let body = self.with_files(move |files| files.read(offset)).await?;
        let page = body.map(|body| Page::decode(Bytes::from(body))).transpose()?;
        Ok(page.and_then(|page| Page::gather(page.rows().skip_while(|row| row.0 < offset), usize::MAX).next()))
    }

    /// Returns the offset of the first record from a time on that this node has.
    pub(super) async fn seek(self: &Arc<Self>, unix_ms: u64) -> io::Result<Option<u64>> {
        let recent = self.state.lock().seek(unix_ms);
        let Some(block) = self.with_files(move |files| Ok(files.seek(unix_ms))).await? else { return Ok(recent) };
        let found = self
            .read(block)
            .await?
            .map_or(block, |page| page.first + page.unix_ms.partition_point(|time| *time < unix_ms) as u64);
        Ok(Some(recent.unwrap_or(found).min(found)))
    }

    /// Returns the offset after the last record from before a time that this node has.
    pub(super) async fn seek_end(self: &Arc<Self>, unix_ms: u64) -> io::Result<Option<u64>> {
        // Memory comes first, because its records may move to the files in the meantime.
        let recent = self.state.lock().seek_end(unix_ms);
        let Some(block) = self.with_files(move |files| Ok(files.seek_last_before(unix_ms))).await? else {
            return Ok(recent);
        };
        let found = self.read(block).await?.and_then(|page| encoded::end_of_time(page.rows(), unix_ms));
        Ok(recent.max(found).max(Some(block)))
    }

    fn note_files(&self, history: &History) {
        let held = history.held().iter().map(|(first, last)| Span { first, end: last.saturating_add(1) }).collect();
        let mut state = self.state.lock();
        state.in_files = held;
        state.file_bytes = history.bytes();
        state.damaged = history.damaged();
    }
}

/// Returns a page in the form in which the files take it.
pub(super) fn block_of(page: &Page) -> Block {
    let earliest_unix_ms = page.clone().rows().map(|row| encoded::time_of(&row)).min().unwrap_or(0);
    let last_unix_ms = page.unix_ms.last().copied().unwrap_or(0);
    Block { offsets: page.first..page.end(), earliest_unix_ms, last_unix_ms, body: page.encode_to_vec() }
}
