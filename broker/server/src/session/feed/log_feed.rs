//! A subscription to a log. Nothing is queued for it: a reader only has a position, which acknowledgements advance, and
//! a group member has no state at all.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
};

use primer::{
    ConsumeOptions, Log, Node, Start,
    frontend::{
        cluster::Confirmation,
        delivery::{Bookmark, PROVISIONAL_OFFSETS_FROM, SeenRecords},
    },
    log::{LogConsumer, LogDelivery, LogError, Reader, Record},
};

use super::lease::UnackedOffsets;
use crate::limits::SKIPPED_RECORDS_MAX;

#[derive(Debug)]
pub(crate) struct LogFeed {
    log: Box<str>,
    group: Option<Box<str>>,
    filter: Box<str>,
    /// The position as stored by the session. For a group, this is where it starts if it is new.
    pub(crate) bookmark: Bookmark,
    /// Provisional records that the client has acknowledged. The session does not store them.
    seen: Option<SeenRecords>,
    source: Option<FeedSource>,
    /// The start requested by the client, kept until the log is opened. The log resolves `latest` more accurately than
    /// this node can.
    asked: Option<Start>,
}

/// The records that a subscription selects.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RecordSelection<'a> {
    pub(crate) log: &'a str,
    pub(crate) group: Option<&'a str>,
    pub(crate) filter: Option<&'a str>,
}

/// A subscription's next record.
#[derive(Debug)]
pub(crate) enum NextRecord {
    /// For a reader.
    Read {
        record: Record,
        /// Number of records known to be missing, if there is a gap before this one.
        skipped: Option<u64>,
        /// The set that contains `position` until the client acknowledges the record.
        unacknowledged: UnackedOffsets,
        position: u64,
    },
    /// For a group member.
    Dispatched { delivery: LogDelivery, needs_explicit_ack: bool },
    /// The client may not read the record. Holds its topic.
    Withheld(String),
}

#[derive(Debug)]
enum FeedSource {
    Reader(Box<LogReaderState>),
    Group(LogConsumer),
}

#[derive(Debug)]
struct LogReaderState {
    reader: Reader,
    unacknowledged: UnackedOffsets,
    /// Offset and count of the records missing before the next one.
    skipped: Option<(u64, u64)>,
    /// Offset of the last record that was sent.
    sent: Option<u64>,
}

impl LogFeed {
    pub(crate) fn new(node: &Node, selection: RecordSelection<'_>, start: Option<Start>) -> Result<Self, LogError> {
        let start = start.unwrap_or(if selection.group.is_some() { Start::Earliest } else { Start::Latest });
        Ok(Self { asked: Some(start), ..Self::stored(selection, node.log(selection.log)?.bookmark(start)) })
    }

    pub(crate) fn stored(RecordSelection { log, group, filter }: RecordSelection<'_>, bookmark: Bookmark) -> Self {
        let filter = filter.unwrap_or("#").into();
        Self { log: log.into(), group: group.map(Box::from), filter, bookmark, seen: None, source: None, asked: None }
    }

    /// Starts reading, unless already doing so.
    pub(crate) fn open(&mut self, node: &Node, options: ConsumeOptions) -> Result<(), LogError> {
        if self.source.is_none() {
            let log = node.backend().unchecked_log_handle(&self.log).filtered(&self.filter)?.provisional();
            let start = self.asked.take().unwrap_or(self.bookmark.start);
            self.source = Some(self.open_source(&log, start, options)?);
        }
        Ok(())
    }

    pub(crate) fn close(&mut self) {
        self.source = None;
    }

    /// Advances the bookmark to the first unacknowledged record. Returns true if it moved.
    pub(crate) fn advance(&mut self) -> bool {
        let Some(FeedSource::Reader(reading)) = &self.source else { return false };
        let unacknowledged = reading.unacknowledged.lock();
        let first_provisional = unacknowledged.range(PROVISIONAL_OFFSETS_FROM..).next().copied();
        self.seen = reading.reader.seen().map(|seen| seen.before(first_provisional.unwrap_or(u64::MAX)));
        // The position doesn't advance while a provisional record is unacknowledged, because the reader skips its copy
        // in the log. It also stays before a gap until the client acknowledges the message that reports the gap.
        let first_open = first_provisional.or(unacknowledged.first().copied()).or(reading.skipped.map(|(gap, _)| gap));
        drop(unacknowledged);
        let Some(next) = reading.reader.bookmark(first_open) else { return false };
        // Each move costs a disk write, which isn't worth it for a few records on other topics.
        let is_minor = match (self.bookmark.start, next.start) {
            (Start::Offset(old), Start::Offset(new)) => {
                reading.sent.is_none_or(|sent| sent < old)
                    && (old..old.saturating_add(SKIPPED_RECORDS_MAX)).contains(&new)
            }
            _ => false,
        };
        if next.log == self.bookmark.log && (next.start == self.bookmark.start || is_minor) {
            return false;
        }
        self.bookmark = next;
        true
    }

    /// Returns the next record. The subscription outlives its log, and continues with the next log of the same name.
    ///
    /// # Errors
    /// Returns the reason if the subscription has stopped reading.
    pub(crate) fn next(
        &mut self,
        node: &Node,
        options: ConsumeOptions,
        may_read: impl Fn(&str) -> bool,
        cx: &Context<'_>,
    ) -> Result<Option<NextRecord>, LogError> {
        let cx = &mut Context::from_waker(cx.waker());
        let polled = match &mut self.source {
            None => return Ok(None),
            Some(FeedSource::Reader(reading)) => reading.poll(may_read, cx),
            Some(FeedSource::Group(consumer)) => poll_group(consumer, may_read, cx),
        };
        let error = match polled {
            Poll::Pending => return Ok(None),
            Poll::Ready(Ok(next)) => return Ok(Some(next)),
            Poll::Ready(Err(error)) => error,
        };
        self.close();
        match error {
            Some(LogError::Unknown(_)) => {
                self.bookmark = Bookmark::at(Start::Earliest);
                cx.waker().wake_by_ref();
                self.open(node, options).map(|()| None)
            }
            Some(error) => Err(error),
            None => Ok(None), // the node stops
        }
    }

    /// Returns a confirmation that the subscription won't miss any later record, or `None` if it is not reading.
    pub(crate) fn opened(&self) -> Option<Arc<Confirmation>> {
        Some(match self.source.as_ref()? {
            FeedSource::Reader(reading) => reading.reader.opened(),
            FeedSource::Group(consumer) => consumer.opened(),
        })
    }

    /// Returns true if the subscription is in a group that requires explicit acknowledgements.
    pub(crate) fn needs_explicit_ack(&self) -> bool {
        matches!(&self.source, Some(FeedSource::Group(consumer)) if consumer.needs_explicit_ack())
    }

    fn open_source(&self, log: &Log, start: Start, options: ConsumeOptions) -> Result<FeedSource, LogError> {
        let Some(group) = &self.group else {
            let reader = log.resume_after(Bookmark { start, ..self.bookmark }, self.seen.clone());
            let reading = LogReaderState { reader, unacknowledged: Arc::default(), skipped: None, sent: None };
            return Ok(FeedSource::Reader(Box::new(reading)));
        };
        // An offset is meaningless in a later log with the same name.
        let is_another_log = self.bookmark.log.is_some() && log.bookmark(start).log != self.bookmark.log;
        let start = if is_another_log { Start::Earliest } else { start };
        log.group(group).from(start).consume_with(options).map(FeedSource::Group)
    }
}

impl LogReaderState {
    fn poll(
        &mut self,
        may_read: impl Fn(&str) -> bool,
        cx: &mut Context<'_>,
    ) -> Poll<Result<NextRecord, Option<LogError>>> {
        let record = loop {
            match ready!(self.reader.poll_next_record(cx)).ok_or(None)? {
                Err(LogError::Skipped { wanted, missing, .. }) => self.skipped.get_or_insert((wanted, 0)).1 += missing,
                other => break other.map_err(Some)?,
            }
        };
        if !may_read(record.topic()) {
            return Poll::Ready(Ok(NextRecord::Withheld(record.topic().to_owned())));
        }
        let (gap, skipped) = self.skipped.take_if(|_| !record.is_provisional()).unzip();
        let position = gap.unwrap_or(record.offset);
        self.unacknowledged.lock().insert(position);
        if !record.is_provisional() {
            self.sent = Some(record.offset);
        }
        Poll::Ready(Ok(NextRecord::Read {
            record,
            skipped,
            unacknowledged: Arc::clone(&self.unacknowledged),
            position,
        }))
    }
}

fn poll_group(
    consumer: &mut LogConsumer,
    may_read: impl Fn(&str) -> bool,
    cx: &mut Context<'_>,
) -> Poll<Result<NextRecord, Option<LogError>>> {
    let delivery = ready!(consumer.poll_next_delivery(cx)).ok_or_else(|| consumer.error().cloned())?;
    if may_read(delivery.topic()) {
        return Poll::Ready(Ok(NextRecord::Dispatched { delivery, needs_explicit_ack: consumer.needs_explicit_ack() }));
    }
    let topic = delivery.topic().to_owned();
    let _ = delivery.decline(); // the lease may have ended meanwhile
    Poll::Ready(Ok(NextRecord::Withheld(topic)))
}
