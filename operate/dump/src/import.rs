//! Conversion from the lines of a dump to a new store.

use std::{
    borrow::Cow,
    collections::{HashMap, HashSet, VecDeque},
    sync::Arc,
    task::{Wake, Waker},
    thread::Thread,
};

use primer::internal::{
    log::offline::LogImport,
    storage::{Change, CommitId, Destinations, Draft, Location, QueueId, RETAINED, Store, Ticket},
};
use primer_broker::{
    access::Identity,
    schema::{self, IdentityRecord, SubscriptionRecord, WillRecord},
};
use primer_core::{text, time::SteadyTime, topic};
use primer_mqtt::{
    codec::{
        packet::{PacketId, QoS},
        properties::{self, PropertiesBuf, Property},
    },
    session::SESSION_NEVER_EXPIRES,
};

use super::{
    DumpError,
    deadlines::in_new_store,
    format::{Destination, Message, Properties, Session, Will},
    queue_import,
};

/// Bytes and changes that trigger the submission of a draft, and maximum number of drafts on their way to the disk.
const DRAFT_BYTES: usize = 256 << 10;
const DRAFT_CHANGES: usize = 2_000;
const DRAFTS_MAX: usize = 4;

/// Error in a line.
#[derive(Debug)]
pub(super) struct LineError {
    pub(super) says: String,
    pub(super) expected: &'static str,
}

pub(super) fn line_error(says: impl Into<String>, expected: &'static str) -> LineError {
    LineError { says: says.into(), expected }
}

/// Builds a new store from lines.
pub(super) struct Importer {
    store: Store,
    draft: Draft,
    changes: usize,
    on_the_way: VecDeque<CommitId>,
    sessions: HashMap<Box<str>, Target>,
    /// Named queues.
    pub(super) queues: HashMap<Box<str>, queue_import::Target>,
    /// Names of tables.
    pub(super) tables: HashSet<Box<str>>,
    pub(super) keyed_tables: HashMap<Box<str>, KeyedTarget>,
    retained: QueueId,
    /// Offset of the positions of retained messages; `own_next` is the lowest free position.
    own_from: u64,
    own_next: u64,
    /// Topics of retained messages; only for a merge.
    topics: Option<HashSet<Box<str>>>,
}

/// A keyed table in the new store.
pub(super) struct KeyedTarget {
    pub(super) queue: QueueId,
    pub(super) keys: HashSet<Box<str>>,
}

/// Key and value.
type Entry = (Box<[u8]>, Box<[u8]>);

struct Target {
    queue: QueueId,
    /// Lowest position of a message.
    lowest: u64,
}

impl Importer {
    pub(super) fn new(store: Store, keeps_topics: bool) -> Self {
        let mut draft = Draft::default();
        let retained = store.new_queue();
        draft.change(Change::Define { queue: retained, name: RETAINED.into() });
        Self {
            store,
            draft,
            changes: 1,
            on_the_way: VecDeque::new(),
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

    /// Returns the topics of retained messages so far. Later lines belong to another store.
    pub(super) fn begin_another(&mut self) -> HashSet<Box<str>> {
        self.queues.values_mut().for_each(queue_import::Target::begin_another);
        self.own_from = self.own_next;
        self.topics.take().unwrap_or_default()
    }

    pub(super) fn session(&mut self, session: &Session<'_>) -> Result<(), LineError> {
        const CLIENT_ID: &str = "a client identifier of 1 to 65,535 bytes without control characters, once in a dump";
        let client_id = &*session.client_id;
        if client_id.is_empty() || client_id.len() > usize::from(u16::MAX) || !text::is_clean(client_id) {
            return Err(line_error("no client has this client_id", CLIENT_ID));
        }
        if self.has_session(client_id) {
            return Err(line_error(format!("the session of {client_id:?} was there before"), CLIENT_ID));
        }
        let mut entries: Vec<Entry> = Vec::new();
        let expiry_s = session.expiry_s.unwrap_or(SESSION_NEVER_EXPIRES);
        entries.push((schema::EXPIRY.into(), expiry_s.to_le_bytes().into()));
        if let Some(gone_unix_ms) = session.gone_unix_ms {
            entries.push((schema::GONE_AT.into(), in_new_store(gone_unix_ms).to_le_bytes().into()));
        }
        if let Some(by) = &session.by {
            entries.push((schema::USER.into(), schema::identity(&identity(by)?).into()));
        }
        for (filter, record) in &session.subscriptions {
            check_subscription(filter, record)?;
            entries.push((schema::filter_key(filter), record.to_bytes()));
        }
        if let Some(one) = &session.will {
            entries.push((schema::WILL.into(), will(one)?));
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
            self.change(Change::Put { queue, key, value });
        }
        self.sessions.insert(client_id.into(), Target { queue, lowest: u64::MAX });
        Ok(())
    }

    pub(super) fn message(&mut self, message: &Message<'_>) -> Result<(), LineError> {
        const TO: &str = "at least one destination";
        let topic = &*message.topic;
        let properties = content(topic, &message.properties)?;
        if message.to.is_empty() {
            return Err(line_error("the message goes nowhere", TO));
        }
        let mut destinations = Destinations::default();
        let ticket = Arc::new(Ticket::new());
        let mut changes = Vec::new();
        for one in &message.to {
            let (queue, position, note) = self.destination(one, &mut changes)?;
            if let Destination::Session { packet_id: Some(id), .. } = one {
                changes.push(Change::Lease { queue, position, tag: packet_id(*id)?.get(), ticket: None });
            }
            if let (Destination::Retained { .. }, Some(topics)) = (one, &mut self.topics) {
                topics.insert(topic.into());
            }
            ticket.add();
            destinations.push(queue, position, &note);
        }
        let head = schema::content_head(topic, &properties);
        let parts: [&[u8]; 4] = [&head, topic.as_bytes(), &properties, &message.payload.0];
        let expires_at = message.expires_unix_ms.map(in_new_store);
        self.draft.message(ticket, &destinations, expires_at.map(SteadyTime::as_ms), &parts);
        changes.into_iter().for_each(|change| self.change(change));
        Ok(())
    }

    /// Returns queue, position and note of a destination. Adds further changes to `changes`.
    fn destination(
        &mut self,
        one: &Destination,
        changes: &mut Vec<Change>,
    ) -> Result<(QueueId, u64, Vec<u8>), LineError> {
        match one {
            Destination::Session { client_id, position, qos, retain, ids, share, .. } => {
                const KNOWN: &str = "a session that has a line before its messages";
                let target = self.sessions.get_mut(&**client_id);
                let target =
                    target.ok_or_else(|| line_error(format!("there is no session of {client_id:?}"), KNOWN))?;
                target.lowest = target.lowest.min(*position);
                let share = share
                    .as_ref()
                    .map(|share| schema::Share { group: (*share.group).into(), filter: (*share.filter).into() });
                let mut note = Vec::new();
                schema::note(&mut note, self::qos(*qos)?, *retain, ids, share.as_ref());
                Ok((target.queue, *position, note))
            }
            Destination::Queue(place) => {
                const KNOWN: &str = "a queue that has a line before its messages";
                let target = self.queues.get_mut(&*place.name);
                let target = target.ok_or_else(|| line_error(format!("there is no queue {:?}", place.name), KNOWN))?;
                target.take(place, changes)
            }
            Destination::Retained { position, qos, .. } => {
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
    pub(super) fn define(&mut self, name: Box<[u8]>) -> QueueId {
        let queue = self.store.new_queue();
        self.change(Change::Define { queue, name });
        queue
    }

    /// Adds a record with one destination and no note.
    pub(super) fn record(&mut self, queue: QueueId, position: u64, content: &[u8]) {
        let ticket = Arc::new(Ticket::new());
        let mut destinations = Destinations::default();
        ticket.add();
        destinations.push(queue, position, &[]);
        self.draft.message(ticket, &destinations, None, &[content]);
    }

    pub(super) fn change(&mut self, change: Change) {
        self.changes += 1;
        self.draft.change(change);
    }

    /// Submits the draft if it is large enough, and waits while too many drafts are on their way to the disk.
    pub(super) fn write(&mut self) -> Result<(), DumpError> {
        if self.draft.len() < DRAFT_BYTES && self.changes < DRAFT_CHANGES {
            return Ok(());
        }
        self.submit()?;
        while self.on_the_way.len() > DRAFTS_MAX {
            self.wait()?;
        }
        Ok(())
    }

    fn submit(&mut self) -> Result<(), DumpError> {
        self.store.admits().map_err(|refusal| DumpError::Refused { says: refusal.to_string() })?;
        self.on_the_way.push_back(self.store.submit(std::mem::take(&mut self.draft)));
        self.changes = 0;
        Ok(())
    }

    fn wait(&mut self) -> Result<(), DumpError> {
        let Some(commit) = self.on_the_way.pop_front() else { return Ok(()) };
        if is_durable(&self.store, commit) {
            return Ok(());
        }
        let refusal = self.store.admits().err();
        let says = refusal.map_or_else(|| "the disk does not take writes".to_owned(), |refusal| refusal.to_string());
        Err(DumpError::Refused { says })
    }

    /// Writes the rest, and closes the store.
    pub(super) fn finish(mut self, logs: &mut LogImport) -> Result<(), DumpError> {
        self.on_the_way.extend(logs.drafts(&self.store).into_iter().map(|draft| self.store.submit(draft)));
        let sessions = std::mem::take(&mut self.sessions);
        for Target { queue, lowest } in sessions.into_values().filter(|target| (1..u64::MAX).contains(&target.lowest)) {
            // Positions below the first message are marked as gone, so that the store does not use them again.
            let at = Location::Nowhere;
            self.change(Change::Gone { queue, position: lowest - 1, floor: lowest, at });
            self.write()?;
        }
        for target in std::mem::take(&mut self.queues).into_values() {
            if let Some(change) = target.end() {
                self.change(change);
                self.write()?;
            }
        }
        self.submit()?;
        while !self.on_the_way.is_empty() {
            self.wait()?;
        }
        self.store.close();
        Ok(())
    }
}

/// Blocks the thread until a commit is finished. Returns true if the commit is durable.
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

fn qos(number: impl Into<u32>) -> Result<QoS, LineError> {
    let number = number.into();
    schema::qos_from(number).ok_or_else(|| line_error(format!("QoS {number}"), "0, 1 or 2"))
}

fn packet_id(number: u16) -> Result<PacketId, LineError> {
    PacketId::new(number).ok_or_else(|| line_error("packet identifier 0", "1 to 65,535"))
}

fn identity(record: &IdentityRecord) -> Result<Identity, LineError> {
    record.to_identity().ok_or_else(|| line_error(format!("the address {:?}", record.address), "an IP address"))
}

fn check_subscription(filter: &str, record: &SubscriptionRecord) -> Result<(), LineError> {
    if let Err(error) = topic::check_filter(filter) {
        return Err(line_error(format!("the filter {filter:?} {error}"), "a topic filter"));
    }
    if record.id.is_some_and(|id| id == 0 || id > primer_mqtt::limits::VARINT_MAX) {
        return Err(line_error("a subscription identifier that no client can give", "1 to 268,435,455"));
    }
    if record.options().is_none() {
        let says = format!("QoS {} with retain_handling {}", record.qos, record.retain_handling);
        return Err(line_error(says, "0, 1 or 2 for each"));
    }
    Ok(())
}

fn will(one: &Will<'_>) -> Result<Box<[u8]>, LineError> {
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

/// Checks a topic, and encodes properties.
pub(super) fn content(topic: &str, given: &Properties<'_>) -> Result<Vec<u8>, LineError> {
    const PROPERTIES: &str = "properties that a PUBLISH of MQTT 5.0 may have";
    if let Err(error) = topic::check_topic(topic) {
        return Err(line_error(format!("the topic {topic:?} {error}"), "a topic name"));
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
        return Err(line_error("a property is longer than 65,535 bytes", PROPERTIES));
    }
    let bytes = encoded.as_properties().as_bytes();
    match properties::Properties::of_message(bytes) {
        Ok(_) => Ok(bytes.to_vec()),
        Err(violation) => Err(line_error(violation.to_string(), PROPERTIES)),
    }
}
