//! Builds a new store from dump lines.
//!
//! During a merge, the data directory may already contain a queue with the same name. The two are combined: existing
//! messages keep their positions, and the dump's messages follow.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    sync::Arc,
    task::{Wake, Waker},
    thread::Thread,
};

use primer::{
    DeadLetter,
    frontend::storage::{
        CommitId, Draft, DraftDestinations, Location, QueueId, RETAINED, RangeSet, Store, StoreChange, Ticket,
    },
    limits::{TABLE_BYTES_MAX, TABLE_NAME_BYTES_MAX},
    offline::{KeyedRow, LogImport, keyed_name, queues, table_name},
};
use primer_broker::{
    access::Identity,
    schema::{self, IdentityRecord, SubscriptionRecord, WillRecord},
};
use primer_core::{
    limits::{GROUPS_MAX, PRIORITY_MAX},
    queue::name,
    text,
    time::SteadyTime,
    topic,
};
use primer_mqtt::{
    codec::{
        packet::{PacketId, QoS},
        properties::{self, PropertiesBuf, Property},
    },
    session::SESSION_NEVER_EXPIRES,
};

use super::{
    DumpError,
    deadlines::to_new_store_time,
    format::{
        DumpDestination, DumpLineError, DumpedMessage, DumpedProperties, DumpedRow, DumpedSession, DumpedWill,
        line_error,
    },
    queue_lines::{DedupId, DumpedPublishOptions, DumpedQueue, GroupLine, QueuePlacement, TextOrBytes},
    tables::{DumpedTable, TableDumpEntry, check_entry},
};

/// Byte and change counts at which a draft is submitted, and the maximum number of drafts in flight to the disk.
const DRAFT_BYTES: usize = 256 << 10;
const DRAFT_CHANGES: usize = 2_000;
const DRAFTS_MAX: usize = 4;

/// Upper bound on positions. The range above it is reserved for another store's messages.
const POSITION_MAX: u64 = 1 << 62;

/// Builds a new store from lines.
pub(super) struct Importer {
    store: Store,
    draft: Draft,
    changes: usize,
    pending_commits: VecDeque<CommitId>,
    sessions: HashMap<Box<str>, SessionTarget>,
    /// Named queues.
    queues: HashMap<Box<str>, QueueTarget>,
    tables: HashSet<Box<str>>,
    keyed_tables: HashMap<Box<str>, KeyedTarget>,
    retained: QueueId,
    /// Offset added to retained message positions; `own_next` is the lowest free position.
    own_from: u64,
    own_next: u64,
    /// Topics of retained messages, tracked only during a merge.
    topics: Option<HashSet<Box<str>>>,
}

/// A keyed table in the new store.
struct KeyedTarget {
    queue: QueueId,
    keys: HashSet<Box<str>>,
}

/// Key and value.
type StoreEntry = (Box<[u8]>, Box<[u8]>);

struct SessionTarget {
    queue: QueueId,
    /// Lowest message position in the session.
    lowest: u64,
}

impl Importer {
    pub(super) fn new(store: Store, keeps_topics: bool) -> Self {
        let mut draft = Draft::default();
        let retained = store.new_queue();
        draft.change(StoreChange::Define { queue: retained, name: RETAINED.into() });
        Self {
            store,
            draft,
            changes: 1,
            pending_commits: VecDeque::new(),
            sessions: HashMap::new(),
            queues: HashMap::new(),
            tables: HashSet::new(),
            keyed_tables: HashMap::new(),
            retained,
            own_from: 0,
            own_next: 0,
            topics: keeps_topics.then(HashSet::new),
        }
    }

    pub(super) fn has_session(&self, client_id: &str) -> bool {
        self.sessions.contains_key(client_id)
    }

    pub(super) fn has_queue(&self, name: &str) -> bool {
        self.queues.contains_key(name)
    }

    /// Switches to importing lines from another store. Returns the retained topics imported so far.
    pub(super) fn begin_next_store(&mut self) -> HashSet<Box<str>> {
        self.queues.values_mut().for_each(QueueTarget::begin_next_store);
        self.own_from = self.own_next;
        self.topics.take().unwrap_or_default()
    }

    pub(super) fn session(&mut self, session: &DumpedSession<'_>) -> Result<(), DumpLineError> {
        const CLIENT_ID: &str = "a unique client ID of 1 to 65,535 bytes without control characters";
        let client_id = &*session.client_id;
        if client_id.is_empty() || client_id.len() > usize::from(u16::MAX) || !text::is_clean(client_id) {
            return Err(line_error("invalid client ID", CLIENT_ID));
        }
        if self.has_session(client_id) {
            return Err(line_error(format!("duplicate session {client_id:?}"), CLIENT_ID));
        }
        let mut entries: Vec<StoreEntry> = Vec::new();
        let expiry_s = session.expiry_s.unwrap_or(SESSION_NEVER_EXPIRES);
        entries.push((schema::EXPIRY.into(), expiry_s.to_le_bytes().into()));
        if let Some(gone_unix_ms) = session.gone_unix_ms {
            entries.push((schema::GONE_AT.into(), to_new_store_time(gone_unix_ms).to_le_bytes().into()));
        }
        if let Some(by) = &session.by {
            entries.push((schema::USER.into(), schema::identity(&identity(by)?).into()));
        }
        for (filter, record) in &session.subscriptions {
            check_subscription(filter, record)?;
            entries.push((schema::filter_key(filter), record.to_bytes()));
        }
        if let Some(dumped_will) = &session.will {
            entries.push((schema::WILL.into(), will(dumped_will)?));
        }
        for id in &session.received {
            entries.push((schema::by_packet_id(schema::INBOUND, packet_id(*id)?), [].into()));
        }
        for (order, id) in (1_u64..).zip(&session.released) {
            let key = schema::by_packet_id(schema::OUTBOUND, packet_id(*id)?);
            entries.push((key, order.to_le_bytes().into()));
        }
        let queue = self.define(schema::session_name(client_id));
        for (key, value) in entries {
            self.change(StoreChange::Put { queue, key, value });
        }
        self.sessions.insert(client_id.into(), SessionTarget { queue, lowest: u64::MAX });
        Ok(())
    }

    pub(super) fn message(&mut self, message: &DumpedMessage<'_>) -> Result<(), DumpLineError> {
        const TO: &str = "at least one destination";
        let topic = &*message.topic;
        let properties = content(topic, &message.properties)?;
        if message.to.is_empty() {
            return Err(line_error("message has no destination", TO));
        }
        let mut destinations = DraftDestinations::default();
        let ticket = Arc::new(Ticket::new());
        let mut changes = Vec::new();
        for dest in &message.to {
            let (queue, position, note) = self.destination(dest, &mut changes)?;
            if let DumpDestination::Session { packet_id: Some(id), .. } = dest {
                changes.push(StoreChange::Lease { queue, position, tag: packet_id(*id)?.get(), ticket: None });
            }
            if let (DumpDestination::Retained { .. }, Some(topics)) = (dest, &mut self.topics) {
                topics.insert(topic.into());
            }
            ticket.add();
            destinations.push(queue, position, &note);
        }
        let head = schema::content_head(topic, &properties);
        let parts: [&[u8]; 4] = [&head, topic.as_bytes(), &properties, &message.payload.0];
        let expires_at = message.expires_unix_ms.map(to_new_store_time);
        self.draft.message(ticket, &destinations, expires_at.map(SteadyTime::as_ms), &parts);
        changes.into_iter().for_each(|change| self.change(change));
        Ok(())
    }

    /// Returns a destination's queue, position and note, and appends any additional changes to `changes`.
    fn destination(
        &mut self,
        destination: &DumpDestination,
        changes: &mut Vec<StoreChange>,
    ) -> Result<(QueueId, u64, Vec<u8>), DumpLineError> {
        match destination {
            DumpDestination::Session { client_id, position, qos, retain, ids, share, .. } => {
                const KNOWN: &str = "the session to be defined before its messages";
                let target = self.sessions.get_mut(&**client_id);
                let target = target.ok_or_else(|| line_error(format!("unknown session {client_id:?}"), KNOWN))?;
                target.lowest = target.lowest.min(*position);
                let share = share
                    .as_ref()
                    .map(|share| schema::ShareRef { group: (*share.group).into(), filter: (*share.filter).into() });
                let mut note = Vec::new();
                schema::note(&mut note, self::qos(*qos)?, *retain, ids, share.as_ref());
                Ok((target.queue, *position, note))
            }
            DumpDestination::Queue(place) => {
                const KNOWN: &str = "the queue to be defined before its messages";
                let target = self.queues.get_mut(&*place.name);
                let target = target.ok_or_else(|| line_error(format!("unknown queue {:?}", place.name), KNOWN))?;
                target.take(place, changes)
            }
            DumpDestination::Retained { position, qos, .. } => {
                let note = schema::retained_note(self::qos(*qos)?, None);
                Ok((self.retained, self.own(*position), note))
            }
        }
    }

    fn own(&mut self, position: u64) -> u64 {
        let position = position.saturating_add(self.own_from);
        self.own_next = self.own_next.max(position.saturating_add(1));
        position
    }

    /// Defines a queue in the store.
    fn define(&mut self, name: Box<[u8]>) -> QueueId {
        let queue = self.store.new_queue();
        self.change(StoreChange::Define { queue, name });
        queue
    }

    /// Adds a record with one destination and no note.
    fn record(&mut self, queue: QueueId, position: u64, content: &[u8]) {
        let ticket = Arc::new(Ticket::new());
        let mut destinations = DraftDestinations::default();
        ticket.add();
        destinations.push(queue, position, &[]);
        self.draft.message(ticket, &destinations, None, &[content]);
    }

    fn change(&mut self, change: StoreChange) {
        self.changes += 1;
        self.draft.change(change);
    }

    /// Submits the draft if it is large enough, and blocks while too many drafts are in flight.
    pub(super) fn write(&mut self) -> Result<(), DumpError> {
        if self.draft.weight() < DRAFT_BYTES && self.changes < DRAFT_CHANGES {
            return Ok(());
        }
        self.submit()?;
        while self.pending_commits.len() > DRAFTS_MAX {
            self.wait()?;
        }
        Ok(())
    }

    fn submit(&mut self) -> Result<(), DumpError> {
        self.store.admits().map_err(|refusal| DumpError::Refused { reason: refusal.to_string() })?;
        self.pending_commits.push_back(self.store.submit(std::mem::take(&mut self.draft)));
        self.changes = 0;
        Ok(())
    }

    fn wait(&mut self) -> Result<(), DumpError> {
        let Some(commit) = self.pending_commits.pop_front() else { return Ok(()) };
        if is_durable(&self.store, commit) {
            return Ok(());
        }
        let refusal = self.store.admits().err();
        let reason = refusal.map_or_else(|| "disk is not writable".to_owned(), |refusal| refusal.to_string());
        Err(DumpError::Refused { reason })
    }

    /// Flushes the remaining data and closes the store.
    pub(super) fn finish(mut self, logs: &mut LogImport) -> Result<(), DumpError> {
        self.pending_commits.extend(logs.drafts(&self.store).into_iter().map(|draft| self.store.submit(draft)));
        let sessions = std::mem::take(&mut self.sessions);
        for SessionTarget { queue, lowest } in
            sessions.into_values().filter(|target| (1..u64::MAX).contains(&target.lowest))
        {
            // Mark the positions below the first message as gone, so that the store does not reuse them.
            let at = Location::Nowhere;
            self.change(StoreChange::Gone { queue, position: lowest - 1, floor: lowest, at });
            self.write()?;
        }
        for target in std::mem::take(&mut self.queues).into_values() {
            if let Some(change) = target.end() {
                self.change(change);
                self.write()?;
            }
        }
        self.submit()?;
        while !self.pending_commits.is_empty() {
            self.wait()?;
        }
        self.store.close();
        Ok(())
    }

    /// Validates a queue, taking into account any existing queue with the same name.
    pub(super) fn check_queue(&self, queue: &DumpedQueue, there: Option<&DumpedQueue>) -> Result<(), DumpLineError> {
        const ONCE: &str = "a valid, unique queue name";
        let of = &queue.name;
        if let Err(error) = name::check(of)
            && !name::is_internal(of)
        {
            return Err(line_error(format!("invalid queue name {of:?}: {error}"), ONCE));
        }
        if self.queues.contains_key(&**of) {
            return Err(line_error(format!("duplicate queue {of:?}"), ONCE));
        }
        if let Some(Err(error)) = queue.definition.as_ref().map(primer::Definition::check) {
            return Err(line_error(format!("invalid settings for queue {of:?}: {error}"), "a valid queue definition"));
        }
        check_position(queue.next)?;
        queue.ids.iter().try_for_each(|id| check_position(id.position))?;
        if queue.ids.iter().any(|id| id.id.0.is_empty()) {
            return Err(line_error(format!("empty message ID in queue {of:?}"), "at least 1 byte"));
        }
        check_groups(queue, there)
    }

    /// Creates a queue from the dump, merging it with any existing queue of the same name.
    pub(super) fn queue(&mut self, queue: &DumpedQueue, there: Option<&DumpedQueue>) -> Result<(), DumpError> {
        let Some(there) = there else {
            let (id, groups) = self.write_queue(queue)?;
            let next = queue.next;
            let used = RangeSet::default();
            let wants = wants(queue, &groups);
            let target = QueueTarget { queue: id, offset: 0, next, used, wants, wants_later: Vec::new() };
            self.queues.insert((*queue.name).into(), target);
            return Ok(());
        };
        let (merged, offset) = merge_queues(there, queue);
        let (id, groups) = self.write_queue(&merged)?;
        let next = merged.next;
        let used = RangeSet::default();
        let wants_later = wants(there, &groups);
        let wants = wants(queue, &groups);
        self.queues.insert(merged.name.into(), QueueTarget { queue: id, offset, next, used, wants, wants_later });
        Ok(())
    }

    /// Writes a queue's metadata, except for the positions that its groups have settled. Returns the IDs of the queue
    /// and its groups.
    fn write_queue(&mut self, line: &DumpedQueue) -> Result<(QueueId, BTreeMap<String, QueueId>), DumpError> {
        let queue = self.define(queues::queue_name(&line.name));
        let mut entries: Vec<(&[u8], Box<[u8]>)> = Vec::new();
        if let Some(definition) = &line.definition {
            entries.push((queues::DEFINITION, serde_json::to_vec(definition).unwrap_or_default().into()));
        }
        if line.paused {
            entries.push((queues::PAUSED, Box::default()));
        }
        for (key, value) in entries {
            self.change(StoreChange::Put { queue, key: key.into(), value });
        }
        for DedupId { id, until_unix_ms, position } in &line.ids {
            let value = queues::IdRecord::new(to_new_store_time(*until_unix_ms), *position).to_bytes();
            self.change(StoreChange::Put { queue, key: queues::id_key(&id.0), value });
            self.write()?;
        }
        let mut groups = BTreeMap::new();
        for group in &line.groups {
            let id = self.define(queues::group_name(queue, &group.name));
            let GroupLine { at_most_once, by_key, from, .. } = *group;
            let value = queues::GroupRecord { at_most_once, by_key, from }.to_bytes();
            self.change(StoreChange::Put { queue: id, key: queues::OPTIONS.into(), value });
            for (position, tag) in &group.deliveries {
                self.change(StoreChange::Lease { queue: id, position: *position, tag: *tag, ticket: None });
                self.write()?;
            }
            groups.insert(group.name.clone(), id);
        }
        Ok((queue, groups))
    }

    pub(super) fn has_table(&self, name: &str) -> bool {
        self.tables.contains(name)
    }

    /// Checks that a table is within limits and that its name and keys are unique.
    pub(super) fn check_table(&self, table: &DumpedTable<'_>) -> Result<(), DumpLineError> {
        const ONCE: &str = "a unique name of at most 255 bytes";
        let name = &*table.name;
        if name.len() > TABLE_NAME_BYTES_MAX {
            return Err(line_error(format!("table name is {} bytes long", name.len()), ONCE));
        }
        if self.has_table(name) {
            return Err(line_error(format!("duplicate table {name:?}"), ONCE));
        }
        let mut keys: HashSet<&str> = HashSet::with_capacity(table.entries.len());
        for TableDumpEntry { key, value } in &table.entries {
            check_entry(name, key, &value.0)?;
            if !keys.insert(key) {
                let message = format!("duplicate key {key:?} in table {name:?}");
                return Err(line_error(message, "unique keys"));
            }
        }
        let bytes = table.bytes();
        if bytes > TABLE_BYTES_MAX {
            let message = format!("table {name:?} is too large ({bytes} bytes)");
            return Err(line_error(message, "at most 8,388,608 bytes of keys and values"));
        }
        Ok(())
    }

    /// Writes a table to the new store.
    pub(super) fn table(&mut self, table: &DumpedTable<'_>) -> Result<(), DumpError> {
        let queue = self.define(table_name(&table.name));
        for TableDumpEntry { key, value } in &table.entries {
            self.change(StoreChange::Put { queue, key: key.as_bytes().into(), value: (*value.0).into() });
            self.write()?;
        }
        self.tables.insert((*table.name).into());
        Ok(())
    }

    pub(super) fn has_row(&self, row: &DumpedRow<'_>) -> bool {
        self.keyed_tables.get(&*row.table).is_some_and(|target| target.keys.contains(&*row.key))
    }

    /// Checks that a row is within limits and its key is unique, then adds it to the new store.
    pub(super) fn row(&mut self, row: &DumpedRow<'_>) -> Result<(), DumpLineError> {
        row.check()?;
        let DumpedRow { table, key, value } = row;
        if self.has_row(row) {
            let message = format!("duplicate row {key:?} in table {table:?}");
            return Err(line_error(message, "unique keys"));
        }
        let (name, mut target) = self.keyed_tables.remove_entry(&**table).unwrap_or_else(|| {
            ((**table).into(), KeyedTarget { queue: self.define(keyed_name(table)), keys: HashSet::new() })
        });
        let content = KeyedRow { key, stamp: None, value: Some(&value.0) }.encode();
        self.record(target.queue, target.keys.len() as u64, &content);
        target.keys.insert((**key).into());
        self.keyed_tables.insert(name, target);
        Ok(())
    }
}

/// A queue in the new store.
struct QueueTarget {
    queue: QueueId,
    /// Offset added to message positions.
    offset: u64,
    /// Next free position. All lower positions have been used.
    next: u64,
    /// Positions that hold a message.
    used: RangeSet,
    /// Positions that each group has yet to receive, for messages from the current store. `wants_later` applies after
    /// [`QueueTarget::begin_next_store`].
    wants: Vec<GroupPending>,
    wants_later: Vec<GroupPending>,
}

struct GroupPending {
    group: QueueId,
    from: u64,
    done: RangeSet,
}

impl QueueTarget {
    /// Switches to importing messages from another store.
    fn begin_next_store(&mut self) {
        self.offset = 0;
        self.wants = std::mem::take(&mut self.wants_later);
    }

    /// Adds a message, and returns its queue, position and note. For each group that has settled the message, adds a
    /// change to `changes`.
    fn take(
        &mut self,
        place: &QueuePlacement,
        changes: &mut Vec<StoreChange>,
    ) -> Result<(QueueId, u64, Vec<u8>), DumpLineError> {
        const ONCE: &str = "one message per position";
        check_position(place.position)?;
        let position = place.position.saturating_add(self.offset);
        let note = note(place)?;
        if self.used.contains(position) {
            let message = format!("duplicate message at position {} in queue {:?}", place.position, place.name);
            return Err(line_error(message, ONCE));
        }
        self.used.insert(position, position);
        for GroupPending { group, from, done } in &self.wants {
            if place.position < *from || done.contains(place.position) {
                changes.push(StoreChange::Gone { queue: *group, position, floor: 0, at: Location::Nowhere });
            }
        }
        Ok((self.queue, position, note))
    }

    /// Returns the change that prevents positions from being reused. It marks as gone all positions below the first
    /// message, and the position just before `next` unless that holds a message.
    fn end(&self) -> Option<StoreChange> {
        let lowest = self.used.iter().next().map(|(first, _)| first);
        let last_before = self.next.checked_sub(1).filter(|position| !self.used.contains(*position));
        let (position, floor) = match (last_before, lowest) {
            (Some(position), lowest) => (position, lowest.map_or(self.next, |lowest| lowest.min(self.next))),
            (None, lowest) => {
                let lowest = lowest.filter(|lowest| *lowest > 0)?;
                (lowest - 1, lowest)
            }
        };
        Some(StoreChange::Gone { queue: self.queue, position, floor, at: Location::Nowhere })
    }
}

/// Blocks the thread until a commit completes. Returns true if it is durable.
fn is_durable(store: &Store, commit: CommitId) -> bool {
    struct Unpark(Thread);
    impl Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Waker::from(Arc::new(Unpark(std::thread::current())));
    loop {
        if let Some(is_durable) = store.outcome(commit) {
            return is_durable;
        }
        if store.wake_when(commit, &waker) {
            std::thread::park();
        }
    }
}

fn qos(number: impl Into<u32>) -> Result<QoS, DumpLineError> {
    let number = number.into();
    schema::qos_from_number(number).ok_or_else(|| line_error(format!("invalid QoS {number}"), "0, 1 or 2"))
}

fn packet_id(number: u16) -> Result<PacketId, DumpLineError> {
    PacketId::new(number).ok_or_else(|| line_error("invalid packet identifier 0", "1 to 65,535"))
}

fn identity(record: &IdentityRecord) -> Result<Identity, DumpLineError> {
    record.to_identity().ok_or_else(|| line_error(format!("invalid address {:?}", record.address), "an IP address"))
}

fn check_subscription(filter: &str, record: &SubscriptionRecord) -> Result<(), DumpLineError> {
    if let Err(error) = topic::check_filter(filter) {
        return Err(line_error(format!("invalid filter {filter:?}: {error}"), "a topic filter"));
    }
    if record.id.is_some_and(|id| id == 0 || id > primer_mqtt::limits::VARINT_MAX) {
        return Err(line_error("invalid subscription identifier", "1 to 268,435,455"));
    }
    if record.options().is_none() {
        let message =
            format!("invalid subscription options (QoS {}, retain_handling {})", record.qos, record.retain_handling);
        return Err(line_error(message, "0, 1 or 2 for each"));
    }
    Ok(())
}

fn will(one: &DumpedWill<'_>) -> Result<Box<[u8]>, DumpLineError> {
    let properties = content(&one.topic, &one.properties)?;
    let record = WillRecord {
        content: WillRecord::content(&one.topic, &properties, &one.payload.0),
        qos: qos(one.qos)? as u32,
        retain: one.retain,
        delay_s: one.delay_s,
        expiry_s: one.expiry_s,
    };
    Ok(record.to_bytes())
}

/// Validates the topic and encodes the properties.
pub(super) fn content(topic: &str, given: &DumpedProperties<'_>) -> Result<Vec<u8>, DumpLineError> {
    const PROPERTIES: &str = "valid MQTT 5.0 PUBLISH properties";
    if let Err(error) = topic::check_topic(topic) {
        return Err(line_error(format!("invalid topic {topic:?}: {error}"), "a topic name"));
    }
    let mut all: Vec<Property<'_>> = Vec::new();
    all.extend(given.payload_format.map(Property::PayloadFormat));
    let text = |given: &'_ Option<Cow<'_, str>>| given.as_ref().map(|given| text::cleaned(given).into_owned());
    let content_type = text(&given.content_type);
    let response_topic = text(&given.response_topic);
    all.extend(content_type.as_deref().map(Property::ContentType));
    all.extend(response_topic.as_deref().map(Property::ResponseTopic));
    all.extend(given.correlation_data.as_ref().map(|data| Property::CorrelationData(&data.0)));
    let user: Vec<_> = given.user.iter().map(|(name, value)| (text::cleaned(name), text::cleaned(value))).collect();
    all.extend(user.iter().map(|(name, value)| Property::UserProperty(name, value)));
    let mut encoded = PropertiesBuf::new();
    if !all.iter().all(|property| encoded.push(property)) {
        return Err(line_error("property exceeds 65,535 bytes", PROPERTIES));
    }
    let bytes = encoded.as_properties().as_bytes();
    match properties::Properties::from_stored(bytes) {
        Ok(_) => Ok(bytes.to_vec()),
        Err(violation) => Err(line_error(violation.to_string(), PROPERTIES)),
    }
}

/// Merges two queues: `there` keeps its positions, and `queue` follows. A group that exists in only one queue receives
/// the other's messages as if they were newly published.
fn merge_queues(there: &DumpedQueue, queue: &DumpedQueue) -> (DumpedQueue, u64) {
    let offset = there.groups.iter().map(|group| group.from).fold(there.next, u64::max);
    let shifted = |position: u64| position.saturating_add(offset);
    let mut groups: Vec<GroupLine> = there.groups.clone();
    for group in &queue.groups {
        let deliveries = group.deliveries.iter().map(|(position, times)| (shifted(*position), *times));
        if let Some(known) = groups.iter_mut().find(|known| known.name == group.name) {
            known.deliveries.extend(deliveries);
        } else {
            groups.push(GroupLine { from: 0, deliveries: deliveries.collect(), ..group.clone() });
        }
    }
    let mut ids: BTreeMap<&TextOrBytes, (u64, u64)> = BTreeMap::new();
    for id in &there.ids {
        ids.insert(&id.id, (id.until_unix_ms, id.position));
    }
    for id in &queue.ids {
        let known = ids.entry(&id.id).or_default();
        *known = (*known).max((id.until_unix_ms, shifted(id.position)));
    }
    let identifier = |(id, (until_unix_ms, position)): (&TextOrBytes, (u64, u64))| DedupId {
        id: id.clone(),
        until_unix_ms,
        position,
    };
    let merged = DumpedQueue {
        name: there.name.clone(),
        definition: there.definition.as_ref().or(queue.definition.as_ref()).cloned(),
        paused: there.paused || queue.paused,
        next: shifted(queue.next),
        groups,
        ids: ids.into_iter().map(identifier).collect(),
    };
    (merged, offset)
}

/// Returns the positions that each group has yet to receive.
fn wants(queue: &DumpedQueue, groups: &BTreeMap<String, QueueId>) -> Vec<GroupPending> {
    let known = queue.groups.iter().filter_map(|group| Some((groups.get(&group.name).copied()?, group)));
    known
        .map(|(id, group)| {
            let mut done = RangeSet::default();
            group.done.iter().for_each(|(first, last)| done.insert(*first, *last));
            GroupPending { group: id, from: group.from, done }
        })
        .collect()
}

fn check_groups(queue: &DumpedQueue, there: Option<&DumpedQueue>) -> Result<(), DumpLineError> {
    const GROUP: &str = "a valid group name that is unique within the queue";
    let mut names: HashSet<&str> = HashSet::new();
    for group in &queue.groups {
        if let Err(error) = name::check_group(&group.name) {
            return Err(line_error(format!("invalid group name {:?}: {error}", group.name), GROUP));
        }
        if !names.insert(&group.name) {
            return Err(line_error(format!("duplicate group {:?}", group.name), GROUP));
        }
        check_position(group.from)?;
        group.deliveries.iter().try_for_each(|(position, _)| check_position(*position))?;
        if group.done.iter().any(|(first, last)| first > last) {
            let message = format!("group {:?} has an acknowledged range that ends before it starts", group.name);
            return Err(line_error(message, "[first, last] in ascending order"));
        }
    }
    names.extend(there.iter().flat_map(|there| &there.groups).map(|group| &*group.name));
    if names.len() > GROUPS_MAX {
        let message = format!("queue {:?} would have {} groups", queue.name, names.len());
        return Err(line_error(message, "at most 64, including existing groups"));
    }
    Ok(())
}

fn check_position(position: u64) -> Result<(), DumpLineError> {
    if position < POSITION_MAX {
        return Ok(());
    }
    Err(line_error(format!("invalid position {position}"), "a position below 2^62"))
}

fn note(place: &QueuePlacement) -> Result<Vec<u8>, DumpLineError> {
    if place.priority > PRIORITY_MAX {
        return Err(line_error(format!("invalid priority {}", place.priority), "0 to 9"));
    }
    let dead = place.dead.as_ref().map(|dead| {
        let known = queues::REASONS.iter().find(|reason| **reason == dead.reason);
        let reason = known.ok_or_else(|| {
            line_error(
                format!("unknown dead-letter reason {:?}", dead.reason),
                "`rejected`, `max_deliveries`, `overflow` or `rule`",
            )
        })?;
        Ok(DeadLetter {
            queue: (*dead.queue).into(),
            group: (*dead.group).into(),
            reason,
            deliveries: dead.deliveries,
            died_unix_ms: dead.died_unix_ms,
        })
    });
    let extra = queues::ItemMetadata {
        is_tapped: false,
        publisher: place.publisher.as_deref().map(Into::into),
        key: place.key.as_ref().map(|key| key.0.clone()),
        id: place.id.as_ref().map(|id| id.0.clone()),
        due_at: place.due_unix_ms.map(to_new_store_time),
        expires_at: place.expires_unix_ms.map(to_new_store_time),
        dead: dead.transpose()?,
        user: place.user.as_deref().map(Into::into),
        sent: match place.sent {
            Some(DumpedPublishOptions { qos: 3.., .. }) => {
                return Err(line_error("invalid QoS".to_owned(), "0, 1 or 2"));
            }
            Some(DumpedPublishOptions { qos, retain, hops }) => primer::info::Sent { qos, retain, hops },
            None => primer::info::Sent::default(),
        },
    };
    let mut note = Vec::new();
    queues::write_note(&mut note, place.priority, place.published_unix_ms, Some(&extra));
    Ok(note)
}
