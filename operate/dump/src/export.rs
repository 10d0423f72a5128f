//! Converts a store's contents to dump lines.

use std::{
    borrow::Cow,
    collections::{BTreeMap, HashMap, HashSet},
};

use primer::{
    frontend::{
        cluster::MessageId,
        storage::{QueueId, RETAINED, StoreState, StoredMessageView, StoredQueueState},
    },
    offline::{FoundBatches, FoundRows, queues},
};
use primer_broker::schema::{self, IdentityRecord, ReplicaNote, SubscriptionIds, SubscriptionRecord, WillRecord};
use primer_core::{message::NEVER_MS, time::SteadyTime, topic};
use primer_mqtt::{codec::properties, session::SESSION_NEVER_EXPIRES};

use super::{
    deadlines::DeadlineConverter,
    format::{Base64, DumpDestination, DumpedMessage, DumpedProperties, DumpedSession, DumpedShare, DumpedWill},
    queue_export,
};

/// Converts a stored session and counts its invalid entries. Returns `None` if the queue is not a session.
pub(super) fn session(queue: &StoredQueueState, deadlines: DeadlineConverter) -> Option<(DumpedSession<'static>, u64)> {
    // A connection whose session ended with it may still have a will to publish, like an expired session.
    let connection_client_id =
        queue.name.strip_prefix(&[schema::CONNECTION]).and_then(|id| std::str::from_utf8(id).ok());
    let expiry_s = if connection_client_id.is_some() { 0 } else { SESSION_NEVER_EXPIRES };
    let client_id = connection_client_id.or_else(|| client_id(queue))?.to_owned();
    let number = |key: &[u8]| queue.entries.get(key).map(schema::ValueReader);
    let expiry_s = number(schema::EXPIRY).and_then(|mut value| value.u32()).unwrap_or(expiry_s);
    let gone_at = number(schema::GONE_AT).and_then(|mut value| value.u64()).map(SteadyTime::from_ms);
    let mut session = DumpedSession {
        client_id,
        expiry_s: (expiry_s != SESSION_NEVER_EXPIRES).then_some(expiry_s),
        gone_unix_ms: gone_at.map(|at| deadlines.unix_ms(at)),
        by: None,
        subscriptions: BTreeMap::new(),
        will: None,
        received: Vec::new(),
        released: Vec::new(),
        served: None,
    };
    let mut skipped = 0;
    let mut released: BTreeMap<u64, u16> = BTreeMap::new();
    for (key, value) in queue.entries.iter() {
        let taken = match (key, key.first()) {
            (
                schema::EXPIRY | schema::GONE_AT | schema::REPLICA | schema::EXCHANGES | schema::GAPS | schema::SPARES,
                _,
            )
            | (_, Some(&schema::DONE)) => Some(()),
            (schema::USER, _) => IdentityRecord::read(value).map(|identity| session.by = Some(identity)),
            (schema::WILL, _) => will(value).map(|will| session.will = Some(will)),
            (_, Some(&schema::FILTER)) => {
                subscription(&key[1..], value).map(|entry| session.subscriptions.extend([entry]))
            }
            (_, Some(&schema::INBOUND)) => schema::packet_id_from_key(key).map(|id| session.received.push(id.get())),
            (_, Some(&schema::OUTBOUND)) => schema::packet_id_from_key(key).map(|id| {
                released.insert(schema::ValueReader(value).u64().unwrap_or(0), id.get());
            }),
            _ => None,
        };
        skipped += u64::from(taken.is_none());
    }
    // Without the client's identity, a restored will would be published without a permission check.
    let has_damaged_identity = session.by.is_none() && queue.entries.get(schema::USER).is_some();
    if has_damaged_identity && session.will.take().is_some() {
        skipped += 1;
    }
    session.received.sort_unstable(); // the store orders them by their lower byte
    session.released = released.into_values().collect();
    Some((session, skipped))
}

/// Returns the ended sessions that are still stored alongside a newer session for the same client. They remain in order
/// to hand off shared subscription messages or publish a will.
pub(super) fn superseded(state: &StoreState) -> HashSet<QueueId> {
    let mut newest: HashMap<&[u8], QueueId> = HashMap::new();
    let mut superseded = HashSet::new();
    for kind in [schema::CONNECTION, schema::SESSION] {
        for (id, queue) in state.queues() {
            let client_id = queue.name.strip_prefix(&[kind]);
            superseded.extend(client_id.and_then(|client_id| newest.insert(client_id, id)));
        }
    }
    superseded
}

/// Returns the client ID for a [superseded] session in a dump, where IDs must be unique. Each node numbers its queues
/// independently, so in a cluster backup the name also includes the part number.
pub(super) fn superseded_name(part: Option<usize>, queue: QueueId) -> String {
    match part {
        Some(part) => format!("$ended/{part}/{}", queue.0),
        None => format!("$ended/{}", queue.0),
    }
}

pub(super) fn client_id(queue: &StoredQueueState) -> Option<&str> {
    std::str::from_utf8(queue.name.strip_prefix(&[schema::SESSION])?).ok()
}

fn subscription(filter: &[u8], value: &[u8]) -> Option<(String, SubscriptionRecord)> {
    let filter = std::str::from_utf8(filter).ok()?.to_owned();
    // A merge passes the record along without going through JSON, and a merged log is also a new log.
    let record = SubscriptionRecord { log: None, anchor: None, ..SubscriptionRecord::read(value)? };
    Some((filter, record))
}

/// Returns the identifiers of the subscriptions that match a message.
fn matching_subscription_ids(queue: &StoredQueueState, stored: &StoredMessageView<'_>) -> Option<Vec<u32>> {
    let message = schema::message(stored.content, NEVER_MS)?;
    let matching = queue.entries.iter().filter_map(|(key, value)| {
        let filter = std::str::from_utf8(key.strip_prefix(&[schema::FILTER])?).ok()?;
        SubscriptionRecord::read(value)?.id.filter(|_| topic::matches(filter, message.topic()))
    });
    Some(matching.collect())
}

fn will(value: &[u8]) -> Option<DumpedWill<'static>> {
    let WillRecord { content, qos, retain, delay_s, expiry_s } = WillRecord::read(value)?;
    let parts = schema::parts(&content, NEVER_MS)?;
    Some(DumpedWill {
        topic: parts.topic.to_owned(),
        payload: Base64(Cow::Owned(parts.payload.to_vec())),
        properties: properties(parts.properties)?.into_owned(),
        qos: schema::qos_from_number(qos)? as u8,
        retain,
        delay_s,
        expiry_s,
    })
}

/// Converts a stored record's destination, or returns `None` if it is invalid.
pub(super) fn destination(
    state: &StoreState,
    stored: &StoredMessageView<'_>,
    deadlines: DeadlineConverter,
) -> Option<DumpDestination> {
    let queue = state.queue(stored.queue)?;
    let position = stored.position;
    match &*queue.name {
        RETAINED => {
            let qos = stored.note.first().copied().and_then(schema::qos_of)? as u8;
            Some(DumpDestination::Retained { position, qos, stamp: None })
        }
        [queues::QUEUE, ..] => {
            queue_export::place(queue_export::name(queue)?, stored, deadlines).map(DumpDestination::Queue)
        }
        _ => {
            let client_id = client_id(queue)?.to_owned();
            let mut note = schema::read_note(stored.note)?;
            if schema::has_many_ids(stored.note) {
                note.ids = SubscriptionIds::from_slice(&matching_subscription_ids(queue, stored)?);
            }
            let share = note.share.as_deref();
            Some(DumpDestination::Session {
                client_id,
                position,
                qos: note.qos as u8,
                retain: note.retain,
                ids: note.ids.as_slice().to_vec(),
                share: share.map(|share| DumpedShare { group: (*share.group).into(), filter: (*share.filter).into() }),
                packet_id: queue.leases.get(&position).copied(),
                message_id: None,
            })
        }
    }
}

/// Returns a session's replica metadata, or `None` outside a cluster.
pub(super) fn replica_note(queue: &StoredQueueState) -> Option<ReplicaNote> {
    queue.entries.get(schema::REPLICA).and_then(ReplicaNote::read)
}

/// Adds the cluster-wide ID of the message at this destination.
fn add_identity(to: &mut DumpDestination, queue: &StoredQueueState, stored: &StoredMessageView<'_>) {
    // A message that predates the cluster is identified by its replica's first writer and its position.
    let pair = |message_id: Option<MessageId>, first_writer: Option<u64>| match message_id {
        Some(message_id) => Some((message_id.writer, message_id.number)),
        None => first_writer.map(|writer| (writer, stored.position + 1)),
    };
    match to {
        DumpDestination::Session { message_id, .. } => {
            *message_id = pair(schema::message_id_of(stored.note), replica_note(queue).map(|note| note.first_writer));
        }
        DumpDestination::Queue(place) => {
            let first_writer = queue.entries.get(queues::REPLICA).and_then(|value| schema::ValueReader(value).u64());
            place.message_id = pair(queues::read_note(stored.note).and_then(|note| note.message_id), first_writer);
        }
        DumpDestination::Retained { stamp, .. } => {
            *stamp = schema::retained_stamp(stored.note).map(|stamp| (stamp.time.as_ms(), stamp.node.0));
        }
    }
}

/// Converts a record to a message, or returns `None` if the record is invalid.
pub(super) fn message(
    sequence: u64,
    expires_unix_ms: Option<u64>,
    content: &[u8],
    to: Vec<DumpDestination>,
) -> Option<DumpedMessage<'_>> {
    let parts = schema::parts(content, NEVER_MS)?;
    Some(DumpedMessage {
        sequence,
        topic: Cow::Borrowed(parts.topic),
        payload: Base64(Cow::Borrowed(parts.payload)),
        properties: properties(parts.properties)?,
        expires_unix_ms,
        to,
    })
}

pub(super) fn properties(bytes: &[u8]) -> Option<DumpedProperties<'_>> {
    properties::Properties::from_stored(bytes).ok().map(DumpedProperties::of)
}

/// Groups each record's destinations, which the store yields one at a time.
#[derive(Default)]
pub(super) struct MessageCollector {
    pub(super) log_batches: FoundBatches,
    pub(super) rows: FoundRows,
    deadlines: DeadlineConverter,
    /// Part number, in a cluster backup.
    part: Option<usize>,
    superseded: HashSet<QueueId>,
    sequence: u64,
    expires_unix_ms: Option<u64>,
    content: Vec<u8>,
    to: Vec<DumpDestination>,
    /// Number of invalid destinations and records.
    pub(super) skipped: u64,
}

impl MessageCollector {
    pub(super) fn new(deadlines: DeadlineConverter, part: Option<usize>, superseded: HashSet<QueueId>) -> Self {
        Self { deadlines, part, superseded, ..Self::default() }
    }

    /// Adds a destination. If it starts a new record, passes the previous record to `emit`.
    pub(super) fn take(
        &mut self,
        state: &StoreState,
        stored: &StoredMessageView<'_>,
        emit: &mut dyn FnMut(DumpedMessage<'_>),
    ) {
        if self.log_batches.take(state, stored) || self.rows.take(state, stored) {
            return;
        }
        if stored.sequence != self.sequence {
            self.end(emit);
            self.sequence = stored.sequence;
            let expires_at = stored.expires_steady_ms.map(SteadyTime::from_ms);
            self.expires_unix_ms = expires_at.map(|at| self.deadlines.unix_ms(at));
            self.content.clear();
            self.content.extend_from_slice(stored.content);
        }
        let Some((mut to, queue)) = destination(state, stored, self.deadlines).zip(state.queue(stored.queue)) else {
            self.skipped += 1;
            return;
        };
        if self.part.is_some() {
            add_identity(&mut to, queue, stored);
        }
        if let (DumpDestination::Session { client_id, .. }, true) = (&mut to, self.superseded.contains(&stored.queue)) {
            *client_id = superseded_name(self.part, stored.queue);
        }
        self.to.push(to);
    }

    /// Passes the last record to `emit`.
    pub(super) fn end(&mut self, emit: &mut dyn FnMut(DumpedMessage<'_>)) {
        let to = std::mem::take(&mut self.to);
        if to.is_empty() {
            return;
        }
        match message(self.sequence, self.expires_unix_ms, &self.content, to) {
            Some(message) => emit(message),
            None => self.skipped += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn will_is_omitted_if_identity_is_corrupt() {
        let mut queue = StoredQueueState::default();
        queue.name = schema::session_name("c-1");
        let content = WillRecord::content("gone", &[], b"1");
        queue.entries.insert(schema::WILL, &WillRecord { content, ..WillRecord::default() }.to_bytes());
        let exported = |queue: &StoredQueueState| {
            let (session, skipped) = session(queue, DeadlineConverter::default()).unwrap();
            (session.will.is_some(), skipped)
        };
        assert_eq!(exported(&queue), (true, 0));
        queue.entries.insert(schema::USER, b"no identity");
        assert_eq!(exported(&queue), (false, 2));
    }
}
