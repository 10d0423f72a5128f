//! Converts a mosquitto database to a dump for [`restore`](super::restore).
//!
//! Imported sessions have no owner: the file does not record how a user was authenticated, and some versions write the
//! previous client's name for an anonymous client. As in mosquitto, the first client admitted with the session's ID
//! takes it over, and receives only the messages that it is allowed to read.

mod file;
#[cfg(test)]
mod tests;

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    time::{SystemTime, UNIX_EPOCH},
};

use primer_broker::schema::SubscriptionRecord;
use primer_core::{limits::PRIORITY_DEFAULT, queue::name::BRIDGE_PREFIX};

pub use self::file::DatabaseError;
use self::file::{DeliveryPhase, MosquittoDatabase, MosquittoDelivery};
use super::{
    dump::{DumpOptions, DumpWriter, Secrets},
    format::{Base64, DumpDestination, DumpedMessage, DumpedSession},
    queue_lines::{DumpedPublishOptions, DumpedQueue, QueuePlacement, TextOrBytes},
};

/// A mosquitto database converted to a dump.
#[derive(Debug, Default)]
pub struct ConvertedDatabase {
    /// The dump's contents.
    pub dump: Vec<u8>,
    /// Number of sessions.
    pub sessions: usize,
    /// Number of subscriptions across all sessions.
    pub subscriptions: usize,
    /// Number of messages queued for the sessions.
    pub waiting: usize,
    /// Number of retained messages.
    pub retained: usize,
    /// Number of messages in each bridge's outbox, by bridge name.
    pub outboxes: BTreeMap<String, usize>,
    /// Client IDs of imported sessions that have queued messages and subscribe like a bridge.
    pub possible_bridges: Vec<String>,
    /// Warnings about data that may be missing or duplicated in the dump.
    pub omissions: Vec<String>,
}

/// Sort key for a message in the dump, whose lines must preserve each session's order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MessageOrder {
    /// The message's number, or that of a newer message that precedes it in a session, which can happen with retained
    /// messages.
    behind: u64,
    /// Position in that session; 0 if the message is in its natural order.
    position: u64,
    message: u64,
}

/// Converts the contents of a `mosquitto.db`. `program` is the version to record in the dump's header.
///
/// mosquitto stores a bridge's outbox as a session. `bridge_of` returns the name of the bridge that uses a given client
/// ID, if any. Its second argument indicates whether the session subscribes like a bridge.
///
/// # Errors
/// Returns an error if the file is not a mosquitto database, has an unknown format, or is corrupt.
pub fn convert_mosquitto<'b>(
    file: &[u8],
    bridge_of: impl Fn(&str, bool) -> Option<&'b str>,
    program: &str,
    now: SystemTime,
) -> Result<ConvertedDatabase, DatabaseError> {
    let database = MosquittoDatabase::read(file)?;
    let mut converted = ConvertedDatabase { omissions: omissions(&database), ..ConvertedDatabase::default() };
    let mut dump = Vec::new();
    let mut unseen = |_: &super::DumpProgress| {};
    let mut writer = DumpWriter::new(&mut dump, &mut unseen);
    writer.begin(DumpOptions { program, time: now, secrets: Secrets::Included, part: None, configuration: None }, 0);

    let now_unix_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut destinations = BTreeMap::<MessageOrder, Vec<DumpDestination>>::new();
    for (client_id, session) in &database.sessions {
        let is_like_bridge = session.subscriptions.iter().all(|sub| sub.no_local() && sub.retain_as_published());
        if let Some(bridge) = bridge_of(client_id, is_like_bridge) {
            let count = converted.outboxes.entry(bridge.to_owned()).or_default();
            converted.omissions.extend(duplicates_warning(bridge, client_id, session, *count));
            // A remote that has not seen the PUBREL may not have delivered the message, so resend those too.
            for (turn, delivery) in ordered_deliveries(session, |phase| phase != DeliveryPhase::Incoming) {
                let topic = database.messages[&delivery.message].topic;
                destinations
                    .entry(turn)
                    .or_default()
                    .push(outbox_destination(bridge, *count, topic, delivery, now_unix_s));
                *count += 1;
            }
            continue;
        }
        let waiting = add_queued_messages(client_id, session, &mut destinations);
        if waiting > 0 && is_like_bridge {
            converted.possible_bridges.push((*client_id).to_owned());
        }
        let line = session_line(client_id, session, now_unix_s);
        converted.sessions += 1;
        converted.subscriptions += line.subscriptions.len();
        converted.waiting += waiting;
        writer.session(line);
    }
    converted.outboxes.retain(|_, count| *count > 0);
    for (bridge, count) in &converted.outboxes {
        writer.queue(DumpedQueue {
            name: format!("{BRIDGE_PREFIX}{bridge}"),
            next: *count as u64,
            ..DumpedQueue::default()
        });
    }
    for (position, message) in (0..).zip(database.retained.iter().copied()) {
        let retained = DumpDestination::Retained { position, qos: database.messages[&message].qos, stamp: None };
        destinations.entry(MessageOrder { behind: message, position: 0, message }).or_default().push(retained);
    }
    converted.retained = database.retained.len();

    for (sequence, (turn, to)) in (1..).zip(destinations) {
        let message = &database.messages[&turn.message];
        writer.message(DumpedMessage {
            sequence,
            topic: Cow::Borrowed(message.topic),
            payload: Base64(Cow::Borrowed(message.payload)),
            properties: message.properties.clone(),
            expires_unix_ms: message.expires_unix_s.map(|seconds| seconds.saturating_mul(1000)),
            to,
        });
    }
    writer.end(0).expect("writing to a Vec cannot fail");
    Ok(ConvertedDatabase { dump, ..converted })
}

/// Returns a warning for each thing in the database that cannot be imported.
fn omissions(database: &MosquittoDatabase<'_>) -> Vec<String> {
    let mut all = Vec::new();
    if !database.is_clean_shutdown {
        let text = "mosquitto was still running when it wrote this file, so later changes are missing\n\
                    hint: stop mosquitto, and import the file again";
        all.push(text.to_owned());
    }
    for (problem, (count, offset)) in &database.problems {
        all.push(format!("skipped: {problem} (count: {count}, first at byte {offset})"));
    }
    for (client_id, session) in &database.sessions {
        let count = session.deliveries.iter().filter(|delivery| delivery.phase == DeliveryPhase::Incoming).count();
        if count > 0 {
            all.push(format!(
                "skipped {count} messages that {client_id:?} has published at QoS 2 and not yet released\n\
                 hint: run mosquitto until this client has reconnected"
            ));
        }
    }
    all
}

/// Returns a warning if a bridge's session has messages that the remote may receive twice. `imported` is the number of
/// messages from the bridge's other sessions.
fn duplicates_warning(
    bridge: &str,
    client_id: &str,
    session: &file::MosquittoSession<'_>,
    imported: usize,
) -> Option<String> {
    let is_exchange = |delivery: &MosquittoDelivery| {
        delivery.qos == 2 && matches!(delivery.phase, DeliveryPhase::Sent | DeliveryPhase::Released)
    };
    let reason = if imported > 0 && !session.deliveries.is_empty() {
        format!("multiple sessions have queued messages, including {client_id:?}")
    } else {
        session.deliveries.iter().any(is_exchange).then(|| "QoS 2 messages were in flight".to_owned())?
    };
    Some(format!("bridge {bridge:?} may send duplicate messages: {reason}"))
}

fn session_line(client_id: &str, session: &file::MosquittoSession<'_>, now_unix_s: u64) -> DumpedSession<'static> {
    // Sessions from an older format have an expiry of 0, and mosquitto keeps them forever.
    let expiry_s = Some(session.expiry_s).filter(|seconds| (1..u32::MAX).contains(seconds));
    let gone_unix_s = session.ends_unix_s.zip(expiry_s).map(|(end, expiry_s)| end.saturating_sub(expiry_s.into()));
    let subscription = |one: &file::MosquittoSubscription<'_>| {
        let record = SubscriptionRecord {
            qos: one.qos.into(),
            no_local: one.no_local(),
            retain_as_published: one.retain_as_published(),
            id: one.id,
            ..SubscriptionRecord::default()
        };
        (one.filter.to_owned(), record)
    };
    let released = session.deliveries.iter().filter(|delivery| delivery.phase == DeliveryPhase::Released);
    DumpedSession {
        client_id: client_id.to_owned(),
        expiry_s,
        gone_unix_ms: Some(gone_unix_s.unwrap_or(now_unix_s).min(now_unix_s) * 1000),
        by: None,
        subscriptions: session.subscriptions.iter().map(subscription).collect(),
        will: None,
        received: Vec::new(),
        released: released.map(|delivery| delivery.packet_id).collect(),
        served: None,
    }
}

/// Returns a session's deliveries whose phase matches `is_wanted`, each with its sort key in the dump.
fn ordered_deliveries<'s>(
    session: &'s file::MosquittoSession<'_>,
    is_wanted: fn(DeliveryPhase) -> bool,
) -> impl Iterator<Item = (MessageOrder, &'s MosquittoDelivery)> {
    let wanted = session.deliveries.iter().filter(move |delivery| is_wanted(delivery.phase));
    let mut youngest = 0;
    (0..).zip(wanted).map(move |(position, delivery)| {
        let message = delivery.message;
        let is_in_order = message > youngest;
        youngest = youngest.max(message);
        (MessageOrder { behind: youngest, position: if is_in_order { 0 } else { position }, message }, delivery)
    })
}

/// Adds the session as a destination of each message queued for it. Returns the number of messages.
fn add_queued_messages(
    client_id: &str,
    session: &file::MosquittoSession<'_>,
    all: &mut BTreeMap<MessageOrder, Vec<DumpDestination>>,
) -> usize {
    // mosquitto assigns packet IDs as it queues messages, so they repeat in a long queue.
    let released = session.deliveries.iter().filter(|delivery| delivery.phase == DeliveryPhase::Released);
    let mut packet_ids = BTreeSet::from_iter(released.map(|delivery| delivery.packet_id));
    let mut count = 0;
    for (turn, delivery) in
        ordered_deliveries(session, |phase| matches!(phase, DeliveryPhase::Unsent | DeliveryPhase::Sent))
    {
        let MosquittoDelivery { packet_id, qos, retain, phase, subscription_id, .. } = *delivery;
        all.entry(turn).or_default().push(DumpDestination::Session {
            client_id: client_id.to_owned(),
            position: count as u64,
            qos,
            retain,
            ids: Vec::from_iter(subscription_id),
            share: None,
            packet_id: (phase == DeliveryPhase::Sent && packet_ids.insert(packet_id)).then_some(packet_id),
            message_id: None,
        });
        count += 1;
    }
    count
}

fn outbox_destination(
    bridge: &str,
    position: usize,
    topic: &str,
    delivery: &MosquittoDelivery,
    now_unix_s: u64,
) -> DumpDestination {
    DumpDestination::Queue(QueuePlacement {
        name: format!("{BRIDGE_PREFIX}{bridge}"),
        position: position as u64,
        priority: PRIORITY_DEFAULT,
        published_unix_ms: now_unix_s * 1000,
        due_unix_ms: None,
        expires_unix_ms: None,
        publisher: None,
        key: Some(TextOrBytes(topic.as_bytes().into())),
        id: None,
        dead: None,
        user: None,
        sent: Some(DumpedPublishOptions { qos: delivery.qos, retain: delivery.retain, hops: 0 }),
        message_id: None,
    })
}
