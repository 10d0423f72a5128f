//! The [`Log`] handle used by applications.

use std::sync::Arc;

use primer_core::{
    address::{LOG, Start},
    queue::Mode,
    topic,
};
use primer_mesh::log::{
    Amendment,
    consumer_group::split_key,
    last_index::TopicSelection,
    provisional::SeenRecords,
    wire::{AppendRequest, ClosedRange, GroupProgress, Message as _},
};

use super::{
    appender::PendingAppend, bookmark::Bookmark, definition::LogDefinition, error::LogError, group::LogGroup,
    host::LogHost, info::LogInfo, limits::LAST_PAGE_BYTES, logs::Logs, maintenance, reader::Reader, record::Record,
};
use crate::{
    definition::{DefinitionError, change},
    message::Message,
    services::Handle,
    store::Patience,
};

/// A handle to a log, an ordered sequence of records that any number of readers can replay. Cheap to clone.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// use primer::{LogDefinition, Node, Start};
/// let node = Node::builder().start().await?;
/// let log = node.create_log("telemetry", LogDefinition::default()).await?;
/// let offset = log.append("21.5").await?;
///
/// let mut reader = log.read(Start::Earliest).await?;
/// while let Some(record) = reader.next().await.transpose()? {
///     assert_eq!((record.offset, record.payload()), (offset, &b"21.5"[..]));
/// }
///
/// let mut exports = log.group("export").consume(100)?;
/// exports.next().await.expect("a record").ack()?;
/// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Log {
    pub(super) host: Handle<LogHost>,
    pub(super) name: Arc<str>,
    /// Readers and groups only receive topics that match this filter.
    pub(super) filter: Option<Arc<str>>,
    /// True if readers and groups also receive provisional records.
    pub(super) is_provisional: bool,
}

impl Log {
    /// Returns the name of the log.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a handle whose readers and groups only see records with topics that match `filter`. Records without a
    /// topic have the topic `$log/NAME`, which wildcards also match.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// use primer::{LogDefinition, Message, Node, Start};
    /// let node = Node::builder().start().await?;
    /// let log = node.create_log("telemetry", LogDefinition::default()).await?;
    /// for (topic, value) in [("plant/7/temp", "20"), ("plant/8/temp", "30"), ("plant/7/temp", "21")] {
    ///     log.append(Message::new(value).topic(topic)).await?;
    /// }
    /// let mut machine = log.filtered("plant/8/#")?.read(Start::Earliest).await?;
    /// assert_eq!(machine.next().await.expect("one record")?.payload(), b"30");
    /// assert!(machine.next().await.is_none());
    ///
    /// let last = log.last_records(None, 100).await?;
    /// assert_eq!(last.iter().map(|record| record.payload()).collect::<Vec<_>>(), [b"21", b"30"]);
    /// # node.shutdown(std::time::Duration::ZERO).await; Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error if the filter is invalid.
    pub fn filtered(&self, filter: &str) -> Result<Self, LogError> {
        topic::check_filter(filter).map_err(|error| DefinitionError {
            field: "topic",
            why: format!("invalid topic filter {filter:?}: {error}"),
        })?;
        Ok(Self { filter: (filter != "#").then(|| filter.into()), ..self.clone() })
    }

    /// Returns a handle whose readers and groups keep receiving records while the log is unavailable. This requires
    /// that this node is, or was, a replica.
    ///
    /// During an outage, messages from bound topics that are waiting in this node's outbox are delivered as
    /// [provisional](Record::is_provisional) records, which have no offset in the log yet. They are not delivered again
    /// once appended, unless this node restarts or the reader moves to another node. At-most-once groups wait until the
    /// log is available.
    #[must_use]
    pub fn provisional(&self) -> Self {
        Self { is_provisional: true, ..self.clone() }
    }

    /// Appends a message and returns its offset once all replicas have stored it.
    ///
    /// If the message has the `primer-producer` and `primer-seq` headers, it is stored only if its sequence number is
    /// higher than the producer's previous one. Otherwise, the offset of the producer's latest record is returned. To
    /// restart its sequence, a producer sends a new value in the `primer-epoch` header.
    ///
    /// # Errors
    /// Returns an error if the message is invalid or refused. If the log was unavailable or the disk failed, the record
    /// may still be appended.
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the record may be appended even if the future
    /// is dropped.
    pub async fn append(&self, message: impl Into<Message>) -> Result<u64, LogError> {
        Ok(self.begin(&message.into())?.offset().await?.0)
    }

    /// Appends messages in order and waits for all of them. Returns one result per message.
    ///
    /// # Errors
    /// Each message can fail for the same reasons as in [`append`](Self::append).
    ///
    /// # Cancel safety
    /// This method is not cancel safe. Once the future has been polled, the records may be appended even if the future
    /// is dropped.
    pub async fn append_all(&self, messages: &[Message]) -> Vec<Result<u64, LogError>> {
        let mut offsets = Vec::with_capacity(messages.len());
        for begun in messages.iter().map(|message| self.begin(message)).collect::<Vec<_>>() {
            offsets.push(async { Ok(begun?.offset().await?.0) }.await);
        }
        offsets
    }

    /// Returns the offset of the next record, confirmed by a commit on all replicas.
    ///
    /// # Errors
    /// Returns an error if the log is unavailable.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Dropping the future only stops waiting.
    pub async fn sync(&self) -> Result<u64, LogError> {
        Ok(self.logs().appender(&self.name, false).send(self.logs(), AppendRequest::default(), None).await?.offset)
    }

    /// Resolves `start` to an offset.
    ///
    /// # Errors
    /// Returns an error if no replica is reachable.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn offset_of(&self, start: Start) -> Result<u64, LogError> {
        self.logs().resolve(&*self.logs().find(&self.name).await?, start).await
    }

    /// Returns a reader from `start` to the current end of the log.
    ///
    /// # Errors
    /// Returns an error if no replica is reachable.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn read(&self, start: Start) -> Result<Reader, LogError> {
        self.read_between(start, Start::Latest).await
    }

    /// Returns a reader from `start` up to, but not including, `end`. It stops early at the current end of the log.
    ///
    /// A time or age bound selects records by [`Record::time`], regardless of their position in the log.
    ///
    /// # Errors
    /// Returns an error if no replica is reachable.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn read_between(&self, start: Start, end: Start) -> Result<Reader, LogError> {
        let until_unix_ms = self.logs().time_of(end);
        let end = self.offset_up_to_end(until_unix_ms.map_or(end, Start::Time)).await?;
        Ok(Reader::new(self, Bookmark::at(start), None, Some(end), 0..until_unix_ms.unwrap_or(u64::MAX)))
    }

    /// Returns the end offset of a range up to `position`, capped at the current end of the log. A provisional handle
    /// on an isolated node uses the end that this node knows of.
    pub(super) async fn offset_up_to_end(&self, position: Start) -> Result<u64, LogError> {
        let log = self.logs().find(&self.name).await?;
        let end = match self.logs().status_if_isolated(&log) {
            Some(own) if self.is_provisional => own.end,
            _ => self.offset_of(Start::Latest).await?,
        };
        let offset = match self.logs().time_of(position) {
            Some(unix_ms) => self.logs().resolve_end(&log, unix_ms).await?,
            None if position == Start::Latest => end,
            None => self.offset_of(position).await?,
        };
        Ok(offset.min(end))
    }

    /// Returns a reader that begins at `start` and keeps waiting for new records, even while the log is unavailable.
    ///
    /// # Errors
    /// Returns an error if the log has been deleted.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn follow(&self, start: Start) -> Result<Reader, LogError> {
        self.host.log(&self.name)?;
        let reader = self.resume(Bookmark::at(start));
        // A stopped node never responds.
        let _ = tokio::time::timeout(super::limits::TIMEOUT, reader.opened().wait()).await;
        Ok(reader)
    }

    /// Follows the log from a stored position.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn resume(&self, bookmark: Bookmark) -> Reader {
        self.resume_after(bookmark, None)
    }

    /// Follows the log from a stored position, skipping the provisional records that an earlier reader has
    /// [seen](Reader::seen).
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn resume_after(&self, bookmark: Bookmark, seen: Option<SeenRecords>) -> Reader {
        Reader::new(self, bookmark, seen, None, 0..u64::MAX)
    }

    /// Returns a page containing the last record of each topic, sorted by topic.
    ///
    /// The page holds up to `topics_max` topics that sort after `after`, and is empty if there are no more. The first
    /// call on a node scans the entire log. Later calls only read new records.
    ///
    /// # Errors
    /// Returns an error if no replica is reachable, or if more than about 100,000 topics match this handle's filter.
    ///
    /// # Cancel safety
    /// This method is cancel safe. Progress is kept for the next call.
    pub async fn last_records(&self, after: Option<&str>, topics_max: usize) -> Result<Vec<Record>, LogError> {
        let log = self.logs().find(&self.name).await?;
        let mut records = Vec::new();
        let wanted = TopicSelection { filter: self.filter.as_deref(), after };
        let (places, _) = self.logs().last_record_locations(&log, wanted, topics_max).await?;
        let mut bytes = 0;
        let page = places.iter().take_while(|place| {
            let has_capacity = bytes < LAST_PAGE_BYTES;
            bytes += place.bytes;
            has_capacity
        });
        let mut offsets: Vec<u64> = page.map(|place| place.offset).collect();
        offsets.sort_unstable();
        let mut left = offsets.as_slice();
        while !left.is_empty() {
            records.extend(self.logs().fetch_next_offsets(&log, &mut left).await?);
        }
        records.sort_by(|a, b| a.topic().cmp(b.topic()));
        Ok(records)
    }

    /// Returns a bookmark for `start` whose meaning does not change over time. Does not contact other nodes.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn bookmark(&self, start: Start) -> Bookmark {
        let log = self.logs().catalog.borrow().named(&self.name);
        let end = log
            .as_ref()
            .map(|log| log.state.lock())
            .filter(|state| state.is_member && start == Start::Latest)
            .map(|state| state.committed.offset);
        let start = end.map_or_else(|| self.logs().fix(start), Start::Offset);
        Bookmark { log: log.map(|log| log.id), start, anchor: None }
    }

    /// Returns a handle to a consumer group. The group does not have to exist yet.
    #[must_use]
    pub fn group(&self, name: &str) -> LogGroup {
        LogGroup {
            logs: Arc::clone(self.logs()),
            log: Arc::clone(&self.name),
            name: name.to_owned(),
            filter: self.filter.clone(),
            start: Start::Earliest,
            options: None,
            is_provisional: self.is_provisional,
        }
    }

    /// Removes all records before `start` and returns the new first offset.
    ///
    /// # Errors
    /// Returns an error if `start` is past the end or the log is unavailable. If this node is the head, its files are
    /// still deleted.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn trim(&self, start: Start) -> Result<u64, LogError> {
        let log = self.logs().find(&self.name).await?;
        let status = self.logs().status(&log).await?;
        let offset = self.logs().resolve_within(&log, start).await?.max(status.first);
        if log.state.lock().is_head {
            let _ = log.trim(offset).await; // first, so that a full disk has room again
        }
        maintenance::announce_trim(self.logs(), &log, offset).await.map(|()| offset)
    }

    /// Returns the status of the log, as reported by its replicas.
    ///
    /// # Errors
    /// Returns an error if the log does not exist.
    ///
    /// # Cancel safety
    /// This method is cancel safe because it has no side effects.
    pub async fn info(&self) -> Result<LogInfo, LogError> {
        let log = self.logs().find(&self.name).await?;
        let chain = log.state.lock().layout.chain.clone();
        let mut answers = Vec::new();
        for incarnation in chain {
            answers.extend(self.logs().status_at(&log, incarnation).await.map(|status| (incarnation, status)));
        }
        Ok(LogInfo::of(&self.host, &log, &answers))
    }

    /// Returns `true` if this node believes that it is the head of the log.
    #[must_use]
    pub fn is_head(&self) -> bool {
        self.logs().catalog.borrow().named(&self.name).is_some_and(|log| log.state.lock().is_head)
    }

    /// Returns `true` while the log is unavailable and [provisional](Self::provisional) readers on this node continue.
    ///
    /// Not public API: see [`frontend`](crate::frontend).
    #[doc(hidden)]
    #[must_use]
    pub fn serves_provisional_records(&self) -> bool {
        let now_ms = self.logs().clock.now_ms();
        self.logs().catalog.borrow().named(&self.name).is_some_and(|log| log.state.lock().is_provisional(now_ms))
    }

    pub(super) fn logs(&self) -> &Arc<Logs> {
        self.host.logs()
    }

    pub(super) fn begin(&self, message: &Message) -> Result<PendingAppend, LogError> {
        let built = message.build(0, &format!("{LOG}{}", self.name))?;
        Ok(self.logs().appender(&self.name, false).append_at(
            &self.host,
            &built.parts(),
            message.origin(),
            Some(Patience::Unknown),
        )?)
    }
}

/// Administration and recovery.
impl Log {
    /// Checks that a definition is valid and would take effect on this log, without changing anything.
    ///
    /// # Errors
    /// Returns an error if the definition is invalid, or would change `at_most_once` for an existing group.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn check_redefine(&self, new: &LogDefinition) -> Result<(), LogError> {
        new.check(&self.name)?;
        let log = self.logs().find(&self.name).await?;
        let old = log.definition();
        let changes_mode = |group: &String| old.group_settings(group).mode() != new.group_settings(group).mode();
        // Other changes must remain possible while the replicas, which know the groups, are unreachable.
        if old.at_most_once == new.at_most_once && !old.groups.keys().chain(new.groups.keys()).any(changes_mode) {
            return Ok(());
        }
        for group in self.logs().status(&log).await?.groups {
            let is_at_most_once =
                GroupProgress::decode(&*group.progress).is_ok_and(|progress| progress.is_at_most_once);
            let mode = if is_at_most_once { Mode::AtMostOnce } else { Mode::AtLeastOnce };
            let name = split_key(&group.name).0;
            change::check_group(name, mode, old.group_settings(name), new.group_settings(name))
                .map_err(|error| LogError::Conflict { why: error.message, hint: error.hint })?;
        }
        Ok(())
    }

    /// Replaces the log's definition. The new settings also apply to existing records, groups and consumers.
    ///
    /// # Errors
    /// Returns an error if [`check_redefine`](Self::check_redefine) does, or if a majority of the voters is
    /// unreachable.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn redefine(&self, definition: &LogDefinition) -> Result<(), LogError> {
        self.check_redefine(definition).await?;
        let layout = definition.layout(self.logs().find(&self.name).await?.id, &self.name)?;
        self.logs().check_capacity(&layout)?;
        self.logs().amend(Amendment::Alter(layout)).await
    }

    /// Recovers a log after all of its replicas have been permanently lost. Offsets resume at the next multiple of
    /// 10^12. Records and group positions held only by those replicas are lost.
    ///
    /// # Errors
    /// Returns an error if a replica is still reachable, or if a majority of the voters is not.
    ///
    /// # Cancel safety
    /// If the future is dropped, the change may still be applied.
    pub async fn force_close(&self) -> Result<(), LogError> {
        let log = self.logs().find(&self.name).await?;
        let layout = log.state.lock().layout.clone();
        let view = self.logs().reach.borrow().view.clone();
        if layout.chain.iter().any(|incarnation| view.get(*incarnation).is_some()) {
            return Err(LogError::NotLost(
                "a replica is reachable and will resume the log once a quorum of voters is available",
            ));
        }
        let mut best = None;
        for peer in view.peers.iter().filter(|peer| !peer.is_witness) {
            best = best
                .max(self.logs().status_at(&log, peer.incarnation).await.map(|status| (status.end, peer.incarnation)));
        }
        let chain = vec![best.ok_or(LogError::Blocked)?.1];
        self.logs().amend(Amendment::Close(log.id, ClosedRange { epoch: layout.epoch, end: None }, chain)).await
    }
}
