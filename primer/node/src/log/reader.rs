//! Reading a log from any node. A reader has at most two blocks in memory, however far behind it is.

use std::{
    pin::Pin,
    sync::{Arc, OnceLock},
    task::{Context, Poll, ready},
};

use futures_core::Stream;
use primer_core::address::Start;
use tokio::{sync::mpsc, time::sleep};

use super::{
    error::LogError,
    limits::{BEAT, BLOCK_BYTES, BLOCKED_MS, TICK},
    logs::{Logs, OwnedTask},
    record::Record,
    shared_log::SharedLog,
    wire::{Answer, Page, Query, Status},
};
use crate::{
    budget::{Budget, Charge},
    clock::millis,
    cluster::Confirmation,
};

/// Position of a reader, which can be stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bookmark {
    /// Identifier of the log, once known. A later log with the same name is read from its beginning.
    pub log: Option<u64>,
    /// Next record.
    pub start: Start,
}

/// Stream of the records of a log, in their order.
#[derive(Debug)]
pub struct Reader {
    pages: mpsc::Receiver<Result<Records, LogError>>,
    page: Records,
    opening: Arc<Opening>,
    _task: OwnedTask,
}

/// Records of one page. A page with a large record is charged to the node.
#[derive(Debug, Default)]
struct Records {
    left: std::vec::IntoIter<Record>,
    charge: Option<(Arc<Budget>, Charge)>,
}

impl Drop for Records {
    fn drop(&mut self) {
        self.charge.iter_mut().for_each(|(budget, charge)| charge.keep(budget, 0, 0));
    }
}

#[derive(Debug)]
struct Opening {
    first: OnceLock<Bookmark>,
    tried: Arc<Confirmation>,
    awaits_log: bool,
}

impl Reader {
    /// Reads up to before `end`, or for ever.
    pub(super) fn new(logs: &Arc<Logs>, name: &str, bookmark: Bookmark, end: Option<u64>) -> Self {
        let ((sender, pages), opening) = (
            mpsc::channel(1),
            Arc::new(Opening { first: OnceLock::new(), tried: Confirmation::of(1), awaits_log: end.is_none() }),
        );
        let (own, name, shared) = (Arc::clone(logs), name.to_owned(), Arc::clone(&opening));
        let task = logs.spawn(async move {
            let opened = own.open(&name, bookmark, &shared).await;
            shared.tried.confirm(Ok(()));
            let result = async { own.read(opened?, end, &sender).await };
            if let Err(error) = result.await {
                let _the_reader_may_be_gone = sender.send(Err(error)).await;
            }
        });
        Self { pages, page: Records::default(), opening, _task: OwnedTask(task) }
    }

    /// Returns the next record; `None` at the end, and when the node stops. After [`LogError::Skipped`] the reader
    /// continues. Any other error is its last item.
    pub async fn next(&mut self) -> Option<Result<Record, LogError>> {
        std::future::poll_fn(|cx| self.poll_next_record(cx)).await
    }

    /// Polls for the next record, as [`next`](Self::next) returns it.
    pub fn poll_next_record(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Record, LogError>>> {
        while self.page.left.len() == 0 {
            self.page = Records::default();
            let Some(page) = ready!(self.pages.poll_recv(cx)) else { return Poll::Ready(None) };
            self.page = page?;
        }
        Poll::Ready(self.page.left.next().map(Ok))
    }

    /// Returns the position of the first record, once it is known.
    #[must_use]
    pub fn first(&self) -> Option<Bookmark> {
        self.opening.first.get().copied()
    }

    /// Returns a confirmation that is complete once the reader misses no later record.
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

impl Logs {
    /// Replaces a start that depends on the present with a time.
    pub(super) fn fix(&self, start: Start) -> Start {
        match start {
            Start::Latest => Start::Time(self.clock.unix_ms()),
            Start::Ago(age) => Start::Time(self.clock.unix_ms().saturating_sub(millis(age))),
            other => other,
        }
    }

    /// Returns the offset for a start.
    pub(super) async fn resolve(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let unix_ms = match (start, self.fix(start)) {
            (Start::Offset(offset), _) => return Ok(offset),
            (Start::Latest, _) => return Ok(self.status(log).await?.end),
            (_, Start::Time(unix_ms)) => unix_ms,
            _ => return Ok(self.status(log).await?.first),
        };
        let Status { first, end: mut found, .. } = self.status(log).await?;
        for life in self.sources(log) {
            let Some(answer) = self.ask(life, Query { log: log.id, seek: Some(unix_ms), ..Query::default() }).await
            else {
                continue;
            };
            found = found.min(answer.found.unwrap_or(found));
            if answer.status.is_some_and(|status| status.is_member && status.next_missing(0) >= found) {
                return Ok(found.max(first));
            }
        }
        // A node that does not answer may have earlier records of this time.
        if self.reach.borrow().is_whole { Ok(found.max(first)) } else { self.before_hole(log, found).await }
    }

    /// Returns the offset for a start, unless the log has not got that far.
    pub(super) async fn resolve_within(self: &Arc<Self>, log: &SharedLog, start: Start) -> Result<u64, LogError> {
        let (offset, end) = (self.resolve(log, start).await?, self.status(log).await?.end);
        if offset <= end { Ok(offset) } else { Err(LogError::BeyondEnd(end)) }
    }

    /// Returns the beginning of the hole that ends at `offset`, if there is one.
    async fn before_hole(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<u64, LogError> {
        let status = self.status(log).await?;
        Ok(status
            .held
            .iter()
            .rfind(|span| span.first < offset)
            .map_or(0, |span| span.end.min(offset))
            .max(status.first))
    }

    /// Returns records from `offset` on, from any node that has them; `None` if the log has not got that far.
    pub(super) async fn fetch(self: &Arc<Self>, log: &SharedLog, offset: u64) -> Result<Option<Page>, LogError> {
        if log.state.lock().is_deleted {
            return Err(LogError::Unknown(log.name()));
        }
        let skipped = |status: &Status, next| {
            Err(LogError::Skipped { wanted: offset, next, missing: status.count(offset, next) })
        };
        let (mut is_whole, mut member, mut next) = (self.reach.borrow().is_whole, None, u64::MAX);
        for life in self.sources(log) {
            match self.ask(life, Query { log: log.id, read: Some(offset), waits: true, ..Query::default() }).await {
                Some(Answer { page: Some(page), .. }) if page.first == offset && page.end() > offset => {
                    return Ok(Some(page));
                }
                Some(Answer { status: Some(status), .. }) => {
                    next = next.min(status.next_held(offset).unwrap_or(next));
                    match offset {
                        _ if offset < status.first => return skipped(&status, status.first),
                        _ if next == offset || status.is_member && offset >= status.end => return Ok(None),
                        _ => member = member.or(status.is_member.then_some(status)),
                    }
                }
                _ => is_whole = false,
            }
        }
        // Records are given up only if no node has them, or if an operator has accepted their loss.
        let status = member.ok_or(LogError::Blocked)?;
        let gap = status.gaps.iter().find(|gap| offset < gap.end).map(|gap| gap.end);
        skipped(&status, next.min(is_whole.then_some(status.end).or(gap).ok_or(LogError::Blocked)?))
    }

    /// Returns the log, the first offset and the first time of a reader. Waits while the log is out of reach.
    async fn open(
        self: &Arc<Self>,
        name: &str,
        mut bookmark: Bookmark,
        opening: &Opening,
    ) -> Result<(Arc<SharedLog>, u64, u64), LogError> {
        let fixed = self.fix(bookmark.start);
        loop {
            let attempt = async {
                let log = self.find(name).await?;
                let start = if bookmark.log.is_some_and(|id| id != log.id) { Start::Earliest } else { bookmark.start };
                let offset = self.resolve(&log, start).await?;
                let (first, since_unix_ms) = match (start, fixed) {
                    (Start::Time(_) | Start::Ago(_), Start::Time(unix_ms)) => (fixed, unix_ms),
                    _ => (Start::Offset(offset), 0),
                };
                opening.first.get_or_init(|| Bookmark { log: Some(log.id), start: first });
                Ok((log, offset, since_unix_ms))
            };
            match attempt.await {
                Err(LogError::Blocked) => bookmark.start = fixed,
                Err(LogError::Unknown(_)) if opening.awaits_log => bookmark.start = fixed,
                opened => return opened,
            }
            opening.tried.confirm(Ok(()));
            sleep(TICK).await;
        }
    }

    async fn read(
        self: &Arc<Self>,
        (log, mut offset, since_unix_ms): (Arc<SharedLog>, u64, u64),
        end: Option<u64>,
        pages: &mpsc::Sender<Result<Records, LogError>>,
    ) -> Result<(), LogError> {
        let (name, last, mut waiting_since_ms) = (log.name(), end.unwrap_or(u64::MAX), None);
        while offset < last
            && let Ok(room) = pages.reserve().await
        {
            log.has_name(&name).then_some(()).ok_or_else(|| LogError::Unknown(name.clone()))?;
            let since_ms = waiting_since_ms.take().unwrap_or_else(|| self.clock.now_ms());
            match self.fetch(&log, offset).await {
                Ok(Some(page)) => {
                    let bytes: usize = page.records.iter().map(|record| record.len()).sum();
                    let mut charge = (bytes > 2 * BLOCK_BYTES).then(|| (Arc::clone(&self.budget), Charge::default()));
                    if charge.is_some() && self.budget.lacks_room_to_keep() {
                        drop(page);
                        sleep(BEAT).await;
                        continue;
                    }
                    charge.iter_mut().for_each(|(budget, charge)| charge.keep(budget, bytes, 0));
                    offset = page.end();
                    let rows = page.rows().filter(|row| row.0 < last && row.1 >= since_unix_ms);
                    room.send(Ok(Records {
                        left: rows.filter_map(Record::decode).collect::<Vec<_>>().into_iter(),
                        charge,
                    }));
                }
                Err(skipped @ LogError::Skipped { next, .. }) => {
                    offset = next;
                    room.send(Err(skipped));
                }
                Ok(None) if end.is_none() => {}
                Ok(None) | Err(LogError::Blocked) if end.is_none() || self.clock.now_ms() < since_ms + BLOCKED_MS => {
                    waiting_since_ms = Some(since_ms);
                    sleep(TICK).await;
                }
                other => return other.and(Err(LogError::Blocked)),
            }
        }
        Ok(())
    }
}
