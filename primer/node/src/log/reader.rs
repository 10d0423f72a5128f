//! Reading a log from any node. A reader holds at most two blocks in memory, no matter how far behind it is.

use std::{
    ops::Range,
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use futures_core::Stream;
use primer_core::address::Start;
use primer_mesh::log::{
    Divergence, encoded,
    fork::Anchor,
    last_index::TopicSelection,
    limits::BLOCK_BYTES,
    provisional::{SeenRecords, is_offset},
    query::RecordPage,
    wire::Bytes,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

use super::{
    bookmark::{self, Bookmark},
    error::LogError,
    handle::Log,
    limits::{BEAT, TICK},
    logs::{Logs, OwnedTask},
    provisional,
    record::Record,
    shared_log::SharedLog,
};
use crate::{
    budget::{Budget, MessageCharge},
    cluster::Confirmation,
};

/// A stream of a log's records, in order.
#[derive(Debug)]
pub struct Reader {
    pages: mpsc::Receiver<Result<Records, LogError>>,
    page: Records,
    /// Offset after the last record returned or skipped.
    position: Option<u64>,
    /// Provisional records that have been returned or skipped.
    seen: Option<SeenRecords>,
    /// Last record in the pages received so far.
    anchor: Option<Anchor>,
    opening: Arc<ReaderStartup>,
    _task: OwnedTask,
}

/// One page of records. A page with a large record is charged to the node's memory budget.
#[derive(Debug, Default)]
struct Records {
    left: std::vec::IntoIter<Record>,
    /// Offset after the page, counting filtered-out records. `None` for per-topic last records and for provisional
    /// records.
    end: Option<u64>,
    /// Provisional records the reader will have seen after this page. `None` for a page from the log itself.
    seen: Option<SeenRecords>,
    /// Last record of a page from the log, even if it was filtered out.
    anchor: Option<Anchor>,
    charge: Option<(Arc<Budget>, MessageCharge)>,
}

impl Drop for Records {
    fn drop(&mut self) {
        self.charge.iter_mut().for_each(|(budget, charge)| charge.keep(budget, 0, 0));
    }
}

#[derive(Debug)]
pub(super) struct ReaderStartup {
    pub(crate) first: OnceLock<Bookmark>,
    /// Offset after the per-topic last records, if the reader starts with those.
    behind_last: OnceLock<u64>,
    pub(crate) tried: Arc<Confirmation>,
    pub(crate) awaits_log: bool,
}

/// State of a reader's task once it has found its log.
struct ReaderTask {
    logs: Arc<Logs>,
    log: Arc<SharedLog>,
    filter: Option<Arc<str>>,
    /// Time range of the records to return, in Unix milliseconds.
    times: Range<u64>,
    /// For a follower, the log's end offset when it started. Later records count as new regardless of their timestamps.
    live_from: u64,
    pages: mpsc::Sender<Result<Records, LogError>>,
    /// True if the reader continues with the outbox while the log is unreachable.
    is_provisional: bool,
    seen: Option<SeenRecords>,
    /// The bookmark's anchor, until it has been verified.
    anchor: Option<Anchor>,
}

impl Reader {
    /// Reads up to `end` (exclusive), or indefinitely. Skips records whose timestamps are outside `times`.
    pub(super) fn new(
        log: &Log,
        bookmark: Bookmark,
        seen: Option<SeenRecords>,
        end: Option<u64>,
        times: Range<u64>,
    ) -> Self {
        let logs = log.logs();
        let (sender, pages) = mpsc::channel(1);
        let opening = Arc::new(ReaderStartup {
            first: OnceLock::new(),
            behind_last: OnceLock::new(),
            tried: Confirmation::of(1),
            awaits_log: end.is_none(),
        });
        let own = Arc::clone(logs);
        let name = Arc::clone(&log.name);
        let filter = log.filter.clone();
        let is_provisional = log.is_provisional;
        let seen_before = seen.clone();
        let shared = Arc::clone(&opening);
        let task = logs.spawn(async move {
            let opened = own.open(&name, bookmark, &shared).await;
            let is_from_now = is_provisional && bookmark.start == Start::Latest;
            let so_far = opened.iter().filter(|_| is_from_now).find_map(|(log, ..)| provisional::all_so_far(&own, log));
            shared.tried.confirm(Ok(()));
            let result = async {
                let (log, offset, since_unix_ms) = opened?;
                let seen = so_far.or(seen_before);
                let anchor = shared.first.get().and_then(|first| first.anchor);
                let times = times.start.max(since_unix_ms)..times.end;
                let live_from = match end.is_none() && times.start > 0 {
                    true => own.resolve(&log, Start::Latest).await.unwrap_or(0),
                    false => u64::MAX,
                };
                let reading = ReaderTask {
                    logs: own,
                    log,
                    filter,
                    times,
                    live_from,
                    pages: sender.clone(),
                    is_provisional,
                    seen,
                    anchor,
                };
                let offset = match offset {
                    Some(offset) => offset,
                    None => reading.read_last(&shared).await?,
                };
                reading.read(offset, end).await
            };
            if let Err(error) = result.await {
                // The reader may have been dropped.
                let _ = sender.send(Err(error)).await;
            }
        });
        Self { pages, page: Records::default(), position: None, seen, anchor: None, opening, _task: OwnedTask(task) }
    }

    /// Returns the next record, or `None` at the end of the range or when the node shuts down.
    ///
    /// # Errors
    /// Returns [`LogError::Skipped`] if records are missing, after which reading continues. Any other error, such as
    /// the log being deleted, ends the stream.
    ///
    /// # Cancel safety
    /// This method is cancel safe. No record is lost if the future is dropped.
    pub async fn next(&mut self) -> Option<Result<Record, LogError>> {
        std::future::poll_fn(|cx| self.poll_next_record(cx)).await
    }

    /// Polls for the next record. See [`next`](Self::next).
    ///
    /// # Errors
    /// Returns the same errors as [`next`](Self::next).
    pub fn poll_next_record(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Record, LogError>>> {
        while self.page.left.len() == 0 {
            self.position = self.page.end.or(self.position);
            self.seen = self.page.seen.take().or(self.seen.take());
            self.page = Records::default();
            let Some(page) = ready!(self.pages.poll_recv(cx)) else { return Poll::Ready(None) };
            self.page = page?;
            self.anchor = self.page.anchor.or(self.anchor);
        }
        let next = self.page.left.next();
        if self.page.end.is_some() {
            self.position = next.as_ref().map(|record| record.offset + 1);
        }
        if let Some((seen, record)) = self.page.seen.as_ref().zip(next.as_ref()) {
            self.seen = Some(seen.before(record.offset + 1));
        }
        Poll::Ready(next.map(Ok))
    }

    /// Returns the provisional records that have been returned or skipped.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub const fn seen(&self) -> Option<&SeenRecords> {
        self.seen.as_ref()
    }

    /// Returns the offset after the last record returned or skipped. Returns `None` before the first record, and while
    /// reading the last record of each topic.
    #[must_use]
    pub const fn position(&self) -> Option<u64> {
        self.position
    }

    /// Returns a bookmark from which a new reader resumes at `offset`, or at this reader's next record if no offset is
    /// given. Returns `None` until the reader has found its log, and for a provisional record.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn bookmark(&self, offset: Option<u64>) -> Option<Bookmark> {
        let first = *self.opening.first.get().filter(|_| !offset.is_some_and(is_offset))?;
        // A topic's last record may be days old, and resuming from its offset would replay everything since.
        let is_behind_last = |offset: &u64| self.opening.behind_last.get().is_none_or(|behind| offset >= behind);
        let start = offset.or(self.position).filter(is_behind_last).map_or(first.start, Start::Offset);
        Some(Bookmark { start, anchor: self.anchor.or(first.anchor), ..first })
    }

    /// Returns a confirmation that completes once the reader is guaranteed to see all subsequent records.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn opened(&self) -> Arc<Confirmation> {
        Arc::clone(&self.opening.tried)
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.opening.tried.confirm(Ok(()));
    }
}

impl Stream for Reader {
    type Item = Result<Record, LogError>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_next_record(cx)
    }
}

impl ReaderTask {
    /// Sends each topic's last record, in log order. Returns the offset to continue from.
    async fn read_last(&self, opening: &ReaderStartup) -> Result<u64, LogError> {
        let wanted = TopicSelection { filter: self.filter.as_deref(), after: None };
        let (places, end) = loop {
            match self.logs.last_record_locations(&self.log, wanted, usize::MAX).await {
                Err(LogError::Blocked) if opening.awaits_log => sleep(TICK).await,
                found => break found?,
            }
        };
        opening.behind_last.get_or_init(|| end);
        let mut offsets: Vec<u64> = places.into_iter().map(|place| place.offset).collect();
        offsets.sort_unstable();
        let mut left = offsets.as_slice();
        while !left.is_empty()
            && let Ok(permit) = self.pages.reserve().await
        {
            match self.logs.fetch_next_offsets(&self.log, &mut left).await {
                Err(LogError::Blocked) if opening.awaits_log => {}
                records => permit.send(Ok(self.charged(records?, None))),
            }
        }
        // The reader may have been dropped.
        let _ = self.pages.send(Ok(self.charged(Vec::new(), Some(end)))).await;
        Ok(end)
    }

    /// Sends the matching records from `offset` up to `end` (exclusive), or indefinitely.
    async fn read(mut self, mut offset: u64, end: Option<u64>) -> Result<(), LogError> {
        let name = self.log.name();
        let last = end.unwrap_or(u64::MAX);
        let pages = self.pages.clone();
        let log = Arc::clone(&self.log);
        let mut divergence = self.log.state.lock().divergence;
        let mut start = self.charged(Vec::new(), None);
        start.seen.clone_from(&self.seen);
        if start.seen.is_some() && pages.send(Ok(start)).await.is_err() {
            return Ok(());
        }
        while offset < last
            && let Ok(permit) = pages.reserve().await
        {
            self.log.has_name(&name).then_some(()).ok_or_else(|| LogError::Unknown(name.clone()))?;
            if end.is_none() {
                offset = self.offset_after_divergence(offset, &mut divergence).await;
            }
            if self.is_at_outbox(offset) {
                let changed = log.changed.notified();
                match self.next_provisional().await {
                    Some(records) => permit.send(Ok(records)),
                    // Check again on either a new record or the timeout.
                    None => drop(timeout(BEAT, changed).await),
                }
                continue;
            }
            if let Some(anchor) = self.anchor
                && let Some(checked) = bookmark::check(anchor, &self.logs, &self.log, offset).await
            {
                offset = checked;
                self.anchor = None;
            }
            let fetched = match end {
                Some(end) => self.fetch_below(offset, end).await.map(Some),
                None => self.logs.fetch(&self.log, offset).await,
            };
            match fetched {
                Ok(Some(page)) if is_large(page.bytes()) && self.logs.budget.lacks_memory_for_messages() => {
                    drop(page);
                    sleep(BEAT).await;
                }
                Ok(Some(page)) => {
                    offset = page.end().min(last);
                    permit.send(Ok(self.records_of(page, offset)));
                }
                Ok(None) => {}
                Err(skipped @ LogError::Skipped { next, .. }) => {
                    offset = next;
                    permit.send(Err(skipped));
                }
                Err(LogError::Blocked) if end.is_none() => {
                    let overtaking = if self.may_overtake() { self.next_provisional().await } else { None };
                    match overtaking {
                        Some(records) => permit.send(Ok(records)),
                        None => sleep(TICK).await,
                    }
                }
                Err(error) => return Err(error),
            }
        }
        // A read to the end of the log finishes with the outbox's current contents.
        while self.is_at_outbox(offset)
            && let Some(records) = self.next_provisional().await
            && pages.send(Ok(records)).await.is_ok()
        {}
        Ok(())
    }

    /// Returns the page's matching records up to `end` (exclusive).
    fn records_of(&self, page: RecordPage, end: u64) -> Records {
        // Keep an anchor in the bookmark until it can be verified.
        let anchor = self.anchor.or(Anchor::of(&page));
        let rows = page.rows().filter(|(offset, _, encoded)| {
            *offset < end && encoded::is_wanted(self.filter.as_deref(), encoded) && !self.has_seen(*offset, encoded)
        });
        let mut records = self.charged(self.decode_in_time_range(rows), Some(end));
        records.anchor = anchor;
        records
    }

    /// Fetches records for a bounded read. A provisional reader skips records that have been unreachable for a long
    /// time.
    async fn fetch_below(&self, offset: u64, end: u64) -> Result<RecordPage, LogError> {
        if !self.may_overtake() {
            return self.logs.fetch_existing(&self.log, offset).await;
        }
        let own = self.log.state.lock().status();
        let next = own.next_held(offset).unwrap_or(end);
        match self.logs.fetch(&self.log, offset).await {
            Err(LogError::Blocked) if next > offset => {
                Err(LogError::Skipped { wanted: offset, next, missing: own.count(offset, next) })
            }
            fetched => fetched?.ok_or(LogError::Blocked),
        }
    }

    fn may_overtake(&self) -> bool {
        self.is_provisional && self.log.state.lock().may_overtake(self.logs.clock.now_ms())
    }

    /// Returns true if the reader already saw this log record as a provisional record.
    fn has_seen(&self, offset: u64, encoded: &Bytes) -> bool {
        let Some(seen) = &self.seen else { return false };
        self.log.state.lock().provisional.place_of(offset, encoded).is_some_and(|place| seen.has(&place))
    }

    /// Returns the offset to continue from. A follower that has read from the losing side of a fork rewinds to the fork
    /// point.
    async fn offset_after_divergence(&self, offset: u64, known: &mut Option<Divergence>) -> u64 {
        self.log.until(|state| !state.must_reconcile).await;
        let latest = self.log.state.lock().divergence;
        let is_new = std::mem::replace(known, latest) != latest;
        latest.filter(|_| is_new).map_or(offset, |divergence| divergence.offset.min(offset))
    }

    /// Returns true if the reader has consumed all currently available log records and should continue with the outbox.
    fn is_at_outbox(&self, offset: u64) -> bool {
        self.is_provisional && self.log.state.lock().is_at_outbox(self.logs.clock.now_ms(), offset)
    }

    /// Returns the next records from the outbox, or `None` if none are available.
    async fn next_provisional(&mut self) -> Option<Records> {
        let page = provisional::read_after(&self.logs, &self.log, self.seen.as_ref()).await?;
        let bytes = page.rows.iter().map(|(.., encoded)| encoded.len()).sum();
        if is_large(bytes) && self.logs.budget.lacks_memory_for_messages() {
            return None;
        }
        let rows = page.rows.into_iter().filter(|(.., encoded)| encoded::is_wanted(self.filter.as_deref(), encoded));
        let mut records = self.charged(self.decode_in_time_range(rows), None);
        records.seen = Some(page.seen.clone());
        self.seen = Some(page.seen);
        Some(records)
    }

    /// Decodes the records that fall within the requested time range.
    fn decode_in_time_range(&self, rows: impl Iterator<Item = encoded::EncodedRecord>) -> Vec<Record> {
        let wanted = rows.filter(|row @ (offset, batch_unix_ms, _)| {
            // Batch timestamps never decrease, even if the clock is set back.
            let is_live = *offset >= self.live_from;
            self.times == (0..u64::MAX)
                || self.times.contains(&if is_live { *batch_unix_ms } else { encoded::time_of(row) })
        });
        wanted.filter_map(Record::decode).collect()
    }

    fn charged(&self, records: Vec<Record>, end: Option<u64>) -> Records {
        let bytes = records.iter().map(|record| record.message().len()).sum();
        let charge = is_large(bytes).then(|| {
            let mut charge = MessageCharge::default();
            charge.keep(&self.logs.budget, bytes, 0);
            (Arc::clone(&self.logs.budget), charge)
        });
        Records { left: records.into_iter(), end, seen: None, anchor: None, charge }
    }
}

/// Returns true if a page exceeds the memory that every subscription is already charged for.
const fn is_large(page_bytes: usize) -> bool {
    page_bytes > 2 * BLOCK_BYTES
}
