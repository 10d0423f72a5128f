//! Subscription to a log. Nothing is queued for it: a reader has a position, which acknowledgements move, and a member
//! of a group has nothing at all.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use primer::{
    Node, Start,
    cluster::Confirmation,
    face::unix_ms_of,
    log::{Bookmark, LogConsumer, LogError, Reader, Record},
};
use primer_core::{
    message::{Message, Parts},
    properties::{Properties, Property, put},
};

use super::lease::{Lease, Unacknowledged};

#[derive(Debug)]
pub(crate) struct LogFeed {
    log: Box<str>,
    group: Option<Box<str>>,
    /// Position as the session stores it; for a group, its first record in case it is new.
    pub(crate) bookmark: Bookmark,
    source: Option<Source>,
    /// Start as the client gave it, until the log is asked. The log resolves `latest` better than this node can.
    asked: Option<Start>,
}

#[derive(Debug)]
enum Source {
    Reader(Reading),
    Group(LogConsumer),
}

#[derive(Debug)]
struct Reading {
    reader: Reader,
    unacknowledged: Unacknowledged,
    /// Offset behind the last record that was sent.
    next: Option<u64>,
    /// Offset and number of the records that are gone before the next one.
    skipped: Option<(u64, u64)>,
}

impl LogFeed {
    /// Creates a new subscription.
    pub(crate) fn new(node: &Node, log: &str, group: Option<&str>, start: Option<Start>) -> Result<Self, LogError> {
        let start = start.unwrap_or(if group.is_some() { Start::Earliest } else { Start::Latest });
        Ok(Self { asked: Some(start), ..Self::stored(log, group, node.log(log)?.bookmark(start)) })
    }

    pub(crate) fn stored(log: &str, group: Option<&str>, bookmark: Bookmark) -> Self {
        Self { log: log.into(), group: group.map(Box::from), bookmark, source: None, asked: None }
    }

    /// Starts to read, unless the subscription does.
    pub(crate) fn open(&mut self, node: &Node, prefetch: u32) -> Result<(), LogError> {
        if self.source.is_none() {
            let (log, start) = (node.awaited_log(&self.log), self.asked.take().unwrap_or(self.bookmark.start));
            self.source = Some(match &self.group {
                // An offset means nothing in a later log with the same name.
                Some(group) if self.bookmark.log.is_some() && log.bookmark(start).log != self.bookmark.log => {
                    Source::Group(log.group(group).consume(prefetch)?)
                }
                Some(group) => Source::Group(log.group(group).from(start).consume(prefetch)?),
                None => Source::Reader(Reading {
                    reader: log.resume(Bookmark { start, ..self.bookmark }),
                    unacknowledged: Arc::default(),
                    next: None,
                    skipped: None,
                }),
            });
        }
        Ok(())
    }

    pub(crate) fn close(&mut self) {
        self.source = None;
    }

    /// Moves the bookmark to the first record that is not acknowledged. Returns true if it has moved.
    pub(crate) fn advance(&mut self) -> bool {
        let Some(Source::Reader(reading)) = &self.source else { return false };
        let Some(first) = reading.reader.first() else { return false };
        let start = reading.unacknowledged.lock().first().copied().or(reading.next).map_or(first.start, Start::Offset);
        std::mem::replace(&mut self.bookmark, Bookmark { start, ..first }) != self.bookmark
    }

    /// Returns the next message. The subscription outlives its log, and continues with the next log of the name.
    pub(crate) fn next(&mut self, node: &Node, prefetch: u32, cx: &Context<'_>) -> Option<(Message, Lease)> {
        let polled = match self.source.as_mut()? {
            Source::Reader(reading) => reading.poll(&mut Context::from_waker(cx.waker())),
            Source::Group(consumer) => {
                consumer.poll_next_delivery(&mut Context::from_waker(cx.waker())).map(|delivery| {
                    let delivery = delivery.ok_or_else(|| consumer.error().cloned())?;
                    Ok((
                        message(&delivery, Some(delivery.skipped()).filter(|count| *count > 0), delivery.attempt()),
                        Lease::Group(delivery),
                    ))
                })
            }
        };
        let Poll::Ready(result) = polled else { return None };
        if let Err(error) = &result {
            self.close();
            if matches!(error, Some(LogError::Unknown(_))) {
                self.bookmark = Bookmark { log: None, start: Start::Earliest };
                self.open(node, prefetch).ok()?;
                cx.waker().wake_by_ref();
            }
        }
        result.ok()
    }

    /// Returns the confirmation that the subscription misses no later record; `None` while it does not read.
    pub(crate) fn opened(&self) -> Option<Arc<Confirmation>> {
        Some(match self.source.as_ref()? {
            Source::Reader(reading) => reading.reader.opened(),
            Source::Group(consumer) => consumer.opened(),
        })
    }
}

impl Reading {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Message, Lease), Option<LogError>>> {
        loop {
            match std::task::ready!(self.reader.poll_next_record(cx)).ok_or(None)? {
                Err(LogError::Skipped { wanted, missing, .. }) => self.skipped.get_or_insert((wanted, 0)).1 += missing,
                other => {
                    let record = other.map_err(Some)?;
                    self.next = Some(record.offset + 1);
                    // The position stays before a gap until the client has acknowledged the news of the gap.
                    let (gap, skipped) = self.skipped.take().unzip();
                    let position = gap.unwrap_or(record.offset);
                    self.unacknowledged.lock().insert(position);
                    return Poll::Ready(Ok((
                        message(&record, skipped, 1),
                        Lease::Position(Arc::clone(&self.unacknowledged), position),
                    )));
                }
            }
        }
    }
}

/// Returns the message of a record. The broker's properties replace those of the publisher.
fn message(record: &Record, skipped: Option<u64>, attempt: u32) -> Message {
    let (parts, mut properties) = (record.message().parts(), Vec::with_capacity(64));
    let own = [
        ("primer-offset", Some(record.offset)),
        ("primer-time", Some(unix_ms_of(record.time))),
        ("primer-skipped", skipped),
        ("primer-attempt", (attempt > 1).then_some(attempt.into())),
    ];
    for (name, number) in own.into_iter().filter_map(|(name, number)| Some((name, number?))) {
        let _numbers_are_short = put(&mut properties, Property::User(name, &number.to_string()));
    }
    let is_own =
        |property: &Property<'_>| matches!(property, Property::User(name, _) if own.iter().any(|one| one.0 == *name));
    for property in Properties::of(parts.properties).filter(|property| !is_own(property)) {
        let _it_was_encoded_before = put(&mut properties, property);
    }
    Message::new(&Parts { properties: &properties, ..parts })
}
