//! Data directory statistics for operators.

use std::{collections::HashMap, path::Path};

use primer::{
    error::OpenError,
    frontend::storage::{QueueId, RETAINED, StoreState},
    offline::{FileStats, FoundBatches, FoundRows, OfflineStore, queues},
};
use primer_broker::schema;
use serde::Serialize;

use super::{DumpError, deadlines::DeadlineConverter, export, format::DumpDestination, keyed, queue_export, tables};

/// Statistics about a store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct StoreSurvey {
    /// File format version.
    pub format: u8,
    /// The store's incarnation number.
    pub incarnation: u64,
    /// True if the store was closed cleanly.
    pub was_closed: bool,
    /// Segment files.
    pub files: Vec<SegmentSurvey>,
    /// Total size of all segments in bytes.
    pub file_bytes: u64,
    /// Total size in bytes of live records (those still held by at least one queue).
    pub live_bytes: u64,
    /// Number of sessions.
    pub sessions: u64,
    /// Number of subscriptions across all sessions.
    pub subscriptions: u64,
    /// Number of messages, each counted once even if several queues hold it.
    pub messages: u64,
    /// Number of messages queued for sessions.
    pub queued: u64,
    /// Number of messages sent to sessions but not yet acknowledged.
    pub in_flight: u64,
    /// Number of named queues.
    pub named_queues: u64,
    /// Number of messages in named queues.
    pub in_named_queues: u64,
    /// Number of non-empty tables.
    pub named_tables: u64,
    /// Number of entries in tables.
    pub in_named_tables: u64,
    /// Total size in bytes of all table keys and values.
    pub table_bytes: u64,
    /// Number of rows in keyed tables.
    pub rows: u64,
    /// Number of records in logs.
    pub in_logs: u64,
    /// Number of retained messages.
    pub retained: u64,
    /// The oldest message.
    pub oldest: Option<OldestMessage>,
    /// The largest queues of all kinds, up to the requested number.
    pub queues: Vec<QueueSurvey>,
    /// The largest tables, up to the requested number.
    pub tables: Vec<TableSurvey>,
    /// The largest keyed tables, up to the requested number. Their entries are the rows.
    pub keyed_tables: Vec<TableSurvey>,
    /// Number of files that failed to open.
    pub files_damaged: u64,
    /// Number of corrupt or invalid records.
    pub records_damaged: u64,
}

/// A segment file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SegmentSurvey {
    /// File name.
    pub name: String,
    /// File size in bytes.
    pub bytes: u64,
    /// Total size in bytes of live records (those still held by at least one queue).
    pub live_bytes: u64,
    /// Number of live records.
    pub live_records: u64,
}

/// The oldest message in a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OldestMessage {
    /// Sequence number in the store.
    pub sequence: u64,
    /// The topic that the message was published to.
    pub topic: String,
    /// First queue that holds the message.
    pub queue: String,
}

/// Statistics about one queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct QueueSurvey {
    /// `session CLIENT`, `queue NAME` or `retained`.
    pub name: String,
    /// Number of messages in the queue.
    pub messages: u64,
    /// Total size of the messages' records in bytes. A message in several queues is counted in each.
    pub bytes: u64,
    /// Sequence number of the oldest message; `None` for an empty queue.
    pub oldest_sequence: Option<u64>,
    /// Number of groups; only for named queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub groups: Option<u64>,
    /// Publish time of the oldest message in milliseconds since the Unix epoch; only for named queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_unix_ms: Option<u64>,
}

/// A table: data that a node stores alongside its queues, such as rule scripts and their state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct TableSurvey {
    /// Name of the table.
    pub name: String,
    /// Number of entries.
    pub entries: u64,
    /// Total size of all keys and values in bytes.
    pub bytes: u64,
}

/// Collects statistics about a store. Lists the `queues_max` largest queues, by message count or size, and the same
/// number of tables, by entry count or size.
///
/// # Errors
/// Returns an error if the store cannot be read.
pub fn survey(
    directory: &Path,
    reading: &mut OfflineStore,
    queues_max: usize,
    by_messages: bool,
) -> Result<StoreSurvey, DumpError> {
    let mut survey = StoreSurvey { format: reading.format(), ..StoreSurvey::default() };
    survey.collect_sessions(reading.state());
    let mut queues = survey.collect_queues(reading.state());
    survey.collect_tables(reading.state(), queues_max, by_messages);
    let mut batches = FoundBatches::default();
    let mut rows = FoundRows::default();
    let mut row_records = 0;
    let deadlines = DeadlineConverter::of(reading.state());
    let visited = reading.visit(&mut |state, stored| {
        let is_row = rows.take(state, &stored);
        row_records += u64::from(is_row);
        if is_row || batches.take(state, &stored) {
            return;
        }
        let name = || name_of(state, stored.queue);
        let to = export::destination(state, &stored, deadlines);
        let topic = schema::parts(stored.content, 0).map(|parts| parts.topic);
        let (Some(to), Some(topic)) = (to, topic) else {
            survey.records_damaged += 1;
            return;
        };
        let queue =
            queues.entry(stored.queue).or_insert_with(|| QueueSurvey { name: name(), ..QueueSurvey::default() });
        queue.messages += 1;
        queue.bytes += u64::from(stored.len);
        let min_of = |known: Option<u64>, value: u64| Some(known.map_or(value, |known| known.min(value)));
        queue.oldest_sequence = min_of(queue.oldest_sequence, stored.sequence);
        if let DumpDestination::Queue(place) = to {
            queue.oldest_unix_ms = min_of(queue.oldest_unix_ms, place.published_unix_ms);
        }
        if survey.oldest.as_ref().is_none_or(|oldest| stored.sequence < oldest.sequence) {
            survey.oldest = Some(OldestMessage { sequence: stored.sequence, topic: topic.to_owned(), queue: name() });
        }
    });
    visited.map_err(|source| DumpError::Open { directory: directory.to_owned(), source })?;
    survey.collect_report(reading, row_records);
    survey.collect_rows(&rows, reading.state(), queues_max, by_messages);
    for (id, queue) in &queues {
        match reading.state().queue(*id).map(|state| &*state.name) {
            Some(RETAINED) => survey.retained += queue.messages,
            Some([queues::QUEUE, ..]) => survey.in_named_queues += queue.messages,
            _ => survey.queued += queue.messages,
        }
    }
    let mut largest: Vec<QueueSurvey> = queues.into_values().collect();
    let size = |queue: &QueueSurvey| if by_messages { queue.messages } else { queue.bytes };
    largest.sort_by(|a, b| size(b).cmp(&size(a)).then_with(|| a.name.cmp(&b.name)));
    largest.truncate(queues_max);
    survey.queues = largest;
    let unreadable = |error| DumpError::Open { directory: directory.to_owned(), source: OpenError::Disk(error) };
    for mut log in batches.into_logs(reading.state(), reading.disk()).map_err(unreadable)? {
        let missing = log.visit(&mut |_| survey.in_logs += 1).map_err(unreadable)?;
        survey.records_damaged += if log.is_damaged() { missing } else { 0 };
    }
    Ok(survey)
}

fn name_of(state: &StoreState, id: QueueId) -> String {
    let Some(queue) = state.queue(id) else { return String::new() };
    match &*queue.name {
        RETAINED => "retained".to_owned(),
        [queues::QUEUE, ..] => format!("queue {}", queue_export::name(queue).unwrap_or("?")),
        _ => format!("session {}", export::client_id(queue).unwrap_or("?")),
    }
}

fn largest_tables(mut all: Vec<TableSurvey>, tables_max: usize, by_entries: bool) -> Vec<TableSurvey> {
    let size = |table: &TableSurvey| if by_entries { table.entries } else { table.bytes };
    all.sort_by(|a, b| size(b).cmp(&size(a)).then_with(|| a.name.cmp(&b.name)));
    all.truncate(tables_max);
    all
}

impl StoreSurvey {
    fn collect_sessions(&mut self, state: &StoreState) {
        for (_, queue) in state.queues().filter(|(_, queue)| export::client_id(queue).is_some()) {
            self.sessions += 1;
            self.in_flight += queue.leases.len() as u64;
            let filters = queue.entries.iter().filter(|(key, _)| key.first() == Some(&schema::FILTER));
            self.subscriptions += filters.count() as u64;
        }
    }

    /// Collects the named queues, including empty ones.
    fn collect_queues(&mut self, state: &StoreState) -> HashMap<QueueId, QueueSurvey> {
        let mut found: HashMap<QueueId, QueueSurvey> = HashMap::new();
        for (id, _) in state.queues().filter(|(_, queue)| queue_export::name(queue).is_some()) {
            self.named_queues += 1;
            found.insert(id, QueueSurvey { name: name_of(state, id), groups: Some(0), ..QueueSurvey::default() });
        }
        let groups = state.queues().filter_map(|(_, group)| queues::read_group_name(&group.name));
        for (id, _) in groups {
            if let Some(groups) = found.get_mut(&id).and_then(|queue| queue.groups.as_mut()) {
                *groups += 1;
            }
        }
        found
    }

    fn collect_tables(&mut self, state: &StoreState, tables_max: usize, by_entries: bool) {
        let mut all = Vec::new();
        for (table, nonsense) in tables::tables_without_hold(state) {
            self.records_damaged += nonsense;
            let name = table.name.to_string();
            let entries = table.entries.len() as u64;
            let bytes = table.bytes() as u64;
            self.named_tables += 1;
            self.in_named_tables += entries;
            self.table_bytes += bytes;
            all.push(TableSurvey { name, entries, bytes });
        }
        self.tables = largest_tables(all, tables_max, by_entries);
    }

    fn collect_rows(&mut self, found: &FoundRows, state: &StoreState, tables_max: usize, by_entries: bool) {
        let mut all: Vec<TableSurvey> = Vec::new();
        self.records_damaged += keyed::visit(found, state, &mut |row| {
            let known = all.pop_if(|table| table.name == row.table);
            let mut table =
                known.unwrap_or_else(|| TableSurvey { name: row.table.to_string(), ..TableSurvey::default() });
            table.entries += 1;
            table.bytes += (row.key.len() + row.value.0.len()) as u64;
            all.push(table);
        });
        self.rows = all.iter().map(|table| table.entries).sum();
        self.keyed_tables = largest_tables(all, tables_max, by_entries);
    }

    /// Copies the statistics from the store's report, which counts keyed table records as messages.
    fn collect_report(&mut self, reading: &OfflineStore, row_records: u64) {
        let report = reading.report();
        self.incarnation = report.incarnation;
        self.was_closed = !report.was_unclean;
        self.messages = report.messages.saturating_sub(row_records);
        self.files_damaged = report.files_damaged();
        self.records_damaged += report.messages_lost();
        for FileStats { name, bytes, live_bytes, live_records, .. } in reading.files() {
            self.file_bytes += bytes;
            self.live_bytes += live_bytes;
            self.files.push(SegmentSurvey { name, bytes, live_bytes, live_records });
        }
    }
}
