//! Conversion of mosquitto's database into a dump, for [`restore`](super::restore).
//!
//! A session gets no owner: the file does not say how a user was proven, and some versions write the name of the
//! previous client for an anonymous one. As in mosquitto, the first client that is admitted with its identifier gets
//! the session, and receives only what it may read.

mod file;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    time::{SystemTime, UNIX_EPOCH},
};

use primer_broker::schema::SubscriptionRecord;

pub use self::file::DatabaseError;
use self::file::{Database, Delivery, Phase};
use super::{
    dump::Writer,
    format::{Base64, Destination, Message, Properties, Session},
};

/// Prefix of the client identifier under which a bridge of mosquitto keeps its own session.
const OF_BRIDGES: &str = "local.";

/// Database of mosquitto as a dump.
#[derive(Debug, Default)]
pub struct Converted {
    /// Bytes of the dump.
    pub dump: Vec<u8>,
    /// Number of sessions.
    pub sessions: usize,
    /// Number of their subscriptions.
    pub subscriptions: usize,
    /// Number of messages that wait for them.
    pub waiting: usize,
    /// Number of retained messages.
    pub retained: usize,
    /// A sentence for each thing that the dump may lack.
    pub omissions: Vec<String>,
}

/// Place of a message in the dump, whose lines have to be in the order of each session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    /// Number of the message, or of a younger one that precedes it in a session, as a retained message can have.
    behind: u64,
    /// Position in that session; 0 for a message in its own turn.
    position: u64,
    message: u64,
}

/// Converts the bytes of a `mosquitto.db`. `program` is the version for the first line of the dump.
///
/// # Errors
/// The file is no such database, has an unknown format, or is damaged.
pub fn convert_mosquitto(file: &[u8], program: &str, now: SystemTime) -> Result<Converted, DatabaseError> {
    let database = Database::read(file)?;
    let mut converted = Converted::default();
    if !database.is_of_clean_stop {
        let says = "mosquitto was still running when it wrote this file, which lacks all that came later: stop \
                    mosquitto, and import the file again";
        converted.omissions.push(says.to_owned());
    }
    let mut dump = Vec::new();
    let mut unseen = |_: &super::Progress| {};
    let mut writer = Writer::new(&mut dump, &mut unseen);
    writer.begin(program, now, 0, None);

    let now_unix_s = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let mut destinations = BTreeMap::<Turn, Vec<Destination>>::new();
    for (client_id, session) in &database.sessions {
        converted.omissions.extend(omission_of(client_id, session));
        if !client_id.starts_with(OF_BRIDGES) {
            writer.session(session_line(client_id, session, now_unix_s));
            converted.sessions += 1;
            converted.subscriptions += session.subscriptions.len();
            converted.waiting += add_waiting(client_id, session, &mut destinations);
        }
    }
    for (position, message) in (0..).zip(database.retained.iter().copied()) {
        let retained = Destination::Retained { position, qos: database.messages[&message].qos, stamp: None };
        destinations.entry(Turn { behind: message, position: 0, message }).or_default().push(retained);
    }
    converted.retained = database.retained.len();

    for (sequence, (turn, to)) in (1..).zip(destinations) {
        let message = &database.messages[&turn.message];
        writer.message(Message {
            sequence,
            topic: Cow::Borrowed(message.topic),
            payload: Base64(Cow::Borrowed(message.payload)),
            properties: Properties::of(message.properties),
            expires_unix_ms: message.expires_unix_s.map(|seconds| seconds.saturating_mul(1000)),
            to,
        });
    }
    writer.end(0).expect("a vector takes everything");
    Ok(Converted { dump, ..converted })
}

/// Returns the sentence about messages of a session that have no place in Primer.
fn omission_of(client_id: &str, session: &file::Session<'_>) -> Option<String> {
    let is_of_bridge = client_id.starts_with(OF_BRIDGES);
    let is_left_out = |delivery: &&Delivery| is_of_bridge || delivery.phase == Phase::Incoming;
    let count = Some(session.deliveries.iter().filter(is_left_out).count()).filter(|count| *count > 0)?;
    let why = match is_of_bridge {
        true => "wait for this bridge: run mosquitto until it has sent them",
        false => "were published at QoS 2 and not yet released: run mosquitto until this client has connected again",
    };
    Some(format!("{count} messages of {client_id:?} are left out. They {why}"))
}

fn session_line(client_id: &str, session: &file::Session<'_>, now_unix_s: u64) -> Session<'static> {
    // A session from an older format has the expiry 0, and mosquitto keeps it for ever.
    let expiry_s = Some(session.expiry_s).filter(|seconds| (1..u32::MAX).contains(seconds));
    let gone_unix_s = session.ends_unix_s.zip(expiry_s).map(|(end, expiry_s)| end.saturating_sub(expiry_s.into()));
    let subscription = |one: &file::Subscription<'_>| {
        let record = SubscriptionRecord {
            qos: one.qos.into(),
            no_local: one.options & 0b100 != 0,
            retain_as_published: one.options & 0b1000 != 0,
            id: one.id,
            ..SubscriptionRecord::default()
        };
        (one.filter.to_owned(), record)
    };
    let released = session.deliveries.iter().filter(|one| one.phase == Phase::Released);
    Session {
        client_id: client_id.to_owned(),
        expiry_s,
        gone_unix_ms: Some(gone_unix_s.unwrap_or(now_unix_s).min(now_unix_s) * 1000),
        by: None,
        subscriptions: session.subscriptions.iter().map(subscription).collect(),
        will: None,
        received: Vec::new(),
        released: released.map(|one| one.packet_id).collect(),
        served: None,
    }
}

/// Adds a session to the destinations of the messages that wait for it. Returns their number.
fn add_waiting(client_id: &str, session: &file::Session<'_>, all: &mut BTreeMap<Turn, Vec<Destination>>) -> usize {
    let waiting = session.deliveries.iter().filter(|one| matches!(one.phase, Phase::Unsent | Phase::Sent));
    let mut youngest = 0;
    for (position, delivery) in (0..).zip(waiting.clone()) {
        let Delivery { message, packet_id, qos, retain, phase, subscription_id } = *delivery;
        let is_in_turn = message > youngest;
        youngest = youngest.max(message);
        let turn = Turn { behind: youngest, position: if is_in_turn { 0 } else { position }, message };
        all.entry(turn).or_default().push(Destination::Session {
            client_id: client_id.to_owned(),
            position,
            qos,
            retain,
            ids: Vec::from_iter(subscription_id),
            share: None,
            packet_id: (phase == Phase::Sent).then_some(packet_id),
            message_id: None,
        });
    }
    waiting.count()
}
