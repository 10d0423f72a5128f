//! Parses `mosquitto.db` in format 5 (mosquitto 1.6) or 6 (2.0 and 2.1).
//!
//! ```text
//! file     magic (15 bytes), unused (4), format (u32), chunks
//! chunk    kind (u32), length (u32), body
//! 1 setup         last message (8), clean stop (u8), size of a message number (u8)
//! 2 message       number (8), expiry (8), payload length (u32), unused (2), lengths of client, user and topic (u16
//!                 each), port (2), QoS (u8), retain (1); client, user, topic, payload, properties
//! 3 delivery      message number (8), packet ID (u16), client length (u16), QoS, state, retain and DUP, direction (u8
//!                 each); client, properties
//! 4 retained      message number (8)
//! 5 subscription  identifier (u32), lengths of client and filter (u16 each), QoS, options (u8 each), padding (2);
//!                 client, filter
//! 6 session       end (8), expiry interval (u32), last packet ID (2), client length (u16); in format 6 also port (2),
//!                 user length (u16), padding; client, user
//! ```
//!
//! 8-byte fields use the byte order of the machine that wrote the file; all others are big-endian. Times are Unix
//! seconds, with 0 meaning none. The file has no checksum.
//!
//! A file is rejected only if its chunk boundaries cannot be determined. A chunk with invalid contents is skipped and
//! reported.

use std::collections::BTreeMap;

use primer_core::{text, topic};
use primer_diagnostic::Hint;
use primer_mqtt::{codec::properties, limits::VARINT_MAX};

use crate::format::DumpedProperties;

const MAGIC: &[u8] = b"\x00\xB5\x00mosquitto db";
const SQLITE_MAGIC: &[u8] = b"SQLite format 3\0";

/// ID of the Subscription Identifier property (MQTT 5.0, 2.2.2.2).
const SUBSCRIPTION_IDENTIFIER: u8 = 0x0B;

/// Why a file cannot be imported as a mosquitto database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// The file is not a mosquitto database.
    #[error("not a mosquitto database")]
    NoDatabase,
    /// The file was written by mosquitto 2.1's persistence plugin.
    #[error("SQLite databases cannot be imported directly")]
    Sqlite,
    /// The file's format is older or newer than the supported ones.
    #[error("unsupported database format {0} (supported formats are 5 and 6, from mosquitto 1.6 to 2.1)")]
    UnknownFormat(u32),
    /// The file is truncated or corrupt.
    #[error("database is corrupt at byte {offset}: {what}")]
    Damaged {
        /// Byte offset of the chunk.
        offset: usize,
        /// Description of the corruption.
        what: &'static str,
    },
}

/// The parsed contents of a database file.
#[derive(Debug, Default)]
pub(super) struct MosquittoDatabase<'f> {
    /// False if mosquitto wrote the file while running, rather than at shutdown.
    pub(super) is_clean_shutdown: bool,
    pub(super) messages: BTreeMap<u64, MosquittoMessage<'f>>,
    /// Numbers of the retained messages.
    pub(super) retained: Vec<u64>,
    pub(super) sessions: BTreeMap<&'f str, MosquittoSession<'f>>,
    /// For each kind of problem, the number of affected chunks and the offset of the first one.
    pub(super) problems: BTreeMap<&'static str, (usize, usize)>,
}

#[derive(Debug)]
pub(super) struct MosquittoMessage<'f> {
    pub(super) topic: &'f str,
    pub(super) payload: &'f [u8],
    pub(super) properties: DumpedProperties<'f>,
    pub(super) qos: u8,
    pub(super) expires_unix_s: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct MosquittoSession<'f> {
    pub(super) expiry_s: u32,
    pub(super) ends_unix_s: Option<u64>,
    pub(super) subscriptions: Vec<MosquittoSubscription<'f>>,
    /// Messages to and from the client, in order within each direction.
    pub(super) deliveries: Vec<MosquittoDelivery>,
}

#[derive(Debug)]
pub(super) struct MosquittoSubscription<'f> {
    pub(super) filter: &'f str,
    pub(super) qos: u8,
    /// Option bits, encoded as in SUBSCRIBE (MQTT 5.0, 3.8.3.1).
    pub(super) options: u8,
    pub(super) id: Option<u32>,
}

impl MosquittoSubscription<'_> {
    pub(super) const fn no_local(&self) -> bool {
        self.options & 0b100 != 0
    }

    pub(super) const fn retain_as_published(&self) -> bool {
        self.options & 0b1000 != 0
    }
}

#[derive(Debug)]
pub(super) struct MosquittoDelivery {
    pub(super) message: u64,
    pub(super) packet_id: u16,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) phase: DeliveryPhase,
    pub(super) subscription_id: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryPhase {
    Unsent,
    /// The client has not acknowledged the PUBLISH.
    Sent,
    /// The client has received the message but has not responded to the PUBREL.
    Released,
    /// The client published the message at QoS 2 but has not released it, so no subscriber has received it yet.
    Incoming,
}

impl Hint for DatabaseError {
    fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::NoDatabase => "check `persistence_location` and `persistence_file` in mosquitto.conf",
            Self::Sqlite => {
                "while mosquitto is running, add `persistence true` to mosquitto.conf, send it SIGHUP, then stop it \
                 and import the mosquitto.db that it writes; remove the line before you start mosquitto again"
            }
            Self::UnknownFormat(_) => "to upgrade an older database, start and stop mosquitto 2",
            Self::Damaged { .. } => "restore the file from a backup, or let mosquitto write it again",
        };
        Some(hint.to_owned())
    }
}

/// Result of parsing part of a chunk. The error describes the problem.
type ChunkResult<T> = Result<T, &'static str>;

/// The remaining unparsed bytes.
struct ChunkReader<'f>(&'f [u8]);

impl<'f> ChunkReader<'f> {
    fn take(&mut self, len: usize) -> ChunkResult<&'f [u8]> {
        self.0.split_off(..len).ok_or("truncated record")
    }

    fn array<const N: usize>(&mut self) -> ChunkResult<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("N bytes were taken"))
    }

    fn u16(&mut self) -> ChunkResult<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> ChunkResult<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a number or a time. Both are far below 2^56, so the byte order can be inferred.
    fn u64(&mut self) -> ChunkResult<u64> {
        let bytes = self.array()?;
        Ok(if bytes[7] == 0 { u64::from_le_bytes(bytes) } else { u64::from_be_bytes(bytes) })
    }

    fn time(&mut self) -> ChunkResult<Option<u64>> {
        Ok(Some(self.u64()?).filter(|time| *time > 0))
    }

    fn qos(&mut self) -> ChunkResult<u8> {
        let [qos] = self.array()?;
        if qos <= 2 { Ok(qos) } else { Err("QoS above 2") }
    }

    fn text(&mut self, len: u16) -> ChunkResult<&'f str> {
        std::str::from_utf8(self.take(len.into())?).map_err(|_| "name or topic that is not valid UTF-8")
    }

    /// Reads a chunk's type and body.
    fn chunk(&mut self) -> ChunkResult<(u32, Self)> {
        let kind = self.u32()?;
        let len = self.u32()?;
        // No version has ever used these types. They indicate a zeroed or overwritten page.
        if kind == 0 || kind > u16::MAX.into() {
            return Err("invalid record type");
        }
        Ok((kind, Self(self.take(len as usize)?)))
    }

    /// Reads a Variable Byte Integer (MQTT 5.0, 1.5.5).
    fn varint(&mut self) -> ChunkResult<u32> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err("integer longer than four bytes")
    }

    /// Reads the chunk's trailing properties, if any.
    fn properties(mut self) -> ChunkResult<&'f [u8]> {
        let is_consistent = self.0.is_empty() || self.varint()? as usize == self.0.len();
        if is_consistent { Ok(self.0) } else { Err("inconsistent lengths") }
    }

    /// Reads one encoded message property (MQTT 5.0, 2.2.2.2).
    fn property(&mut self) -> ChunkResult<&'f [u8]> {
        let all = self.0;
        match self.array()? {
            [0x01] => drop(self.take(1)?),
            [0x23] => drop(self.take(2)?),
            [0x02 | 0x18] => drop(self.take(4)?),
            [SUBSCRIPTION_IDENTIFIER] => drop(self.varint()?),
            [0x03 | 0x08 | 0x09] => self.skip_string()?,
            [0x26] => self.skip_string().and_then(|()| self.skip_string())?,
            _ => return Err("unknown property"),
        }
        Ok(&all[..all.len() - self.0.len()])
    }

    fn skip_string(&mut self) -> ChunkResult<()> {
        let len = self.u16()?;
        self.take(len.into()).map(drop)
    }

    fn client_id(&mut self, len: u16) -> ChunkResult<&'f str> {
        Some(self.text(len)?).filter(|id| !id.is_empty() && text::is_clean(id)).ok_or("invalid client identifier")
    }
}

/// Adds the properties that are forwarded to subscribers. mosquitto stores some that MQTT forbids, such as a response
/// topic with a wildcard. Those are skipped, and an error is returned at the end.
fn add_properties<'f>(all: &mut DumpedProperties<'f>, encoded: &'f [u8]) -> ChunkResult<()> {
    const INVALID: &str = "invalid property in a message";
    let mut rest = ChunkReader(encoded);
    let mut result = Ok(());
    while !rest.0.is_empty() {
        let property = rest.property().map_err(|_| INVALID)?;
        match properties::Properties::from_stored(property).map(DumpedProperties::of) {
            Ok(one) => all.extend(one),
            Err(_) if matches!(property[0], SUBSCRIPTION_IDENTIFIER | 0x18 | 0x23) => {} // never forwarded
            Err(_) => result = Err(INVALID),
        }
    }
    result
}

impl<'f> MosquittoDatabase<'f> {
    pub(super) fn read(file: &'f [u8]) -> Result<Self, DatabaseError> {
        if file.starts_with(SQLITE_MAGIC) {
            return Err(DatabaseError::Sqlite);
        }
        let mut rest = ChunkReader(file.strip_prefix(MAGIC).ok_or(DatabaseError::NoDatabase)?);
        let format = rest.u32().and_then(|_| rest.u32()).map_err(|what| DatabaseError::Damaged { offset: 0, what })?;
        if !matches!(format, 5 | 6) {
            return Err(DatabaseError::UnknownFormat(format));
        }
        let mut database = Self::default();
        while !rest.0.is_empty() {
            let offset = file.len() - rest.0.len();
            let (kind, body) = rest.chunk().map_err(|what| DatabaseError::Damaged { offset, what })?;
            if let Err(problem) = database.read_chunk(kind, body, format) {
                database.problems.entry(problem).or_insert((0, offset)).0 += 1;
            }
        }
        Ok(database)
    }

    // mosquitto omits some `$SYS` messages and some sessions, but still writes chunks that refer to them. Like
    // mosquitto, the reader ignores a reference to a missing message, and creates a missing session.
    fn read_chunk(&mut self, kind: u32, mut body: ChunkReader<'f>, format: u32) -> ChunkResult<()> {
        match kind {
            1 => self.is_clean_shutdown = body.array::<9>()?[8] != 0,
            2 => self.read_message(body)?,
            3 => self.read_delivery(body)?,
            4 => self.retained.extend(Some(body.u64()?).filter(|number| self.messages.contains_key(number))),
            5 => self.read_subscription(body)?,
            6 => self.read_session(body, format)?,
            _ => return Err("unknown record type"),
        }
        Ok(())
    }

    fn read_message(&mut self, mut body: ChunkReader<'f>) -> ChunkResult<()> {
        let number = body.u64()?;
        let expires_unix_s = body.time()?;
        let payload_len = body.u32()?;
        body.take(2)?;
        let sender_len = usize::from(body.u16()?) + usize::from(body.u16()?);
        let topic_len = body.u16()?;
        body.take(2)?;
        let qos = body.qos()?;
        body.take(1 + sender_len)?;
        let topic = body.text(topic_len)?;
        topic::check_topic(topic).map_err(|_| "message with an invalid topic")?;
        let payload = body.take(payload_len as usize)?;
        let mut properties = DumpedProperties::default();
        let result = add_properties(&mut properties, body.properties()?);
        self.messages.insert(number, MosquittoMessage { topic, payload, properties, qos, expires_unix_s });
        result
    }

    fn read_delivery(&mut self, mut body: ChunkReader<'f>) -> ChunkResult<()> {
        let message = body.u64()?;
        let packet_id = body.u16()?;
        let client_len = body.u16()?;
        let qos = body.qos()?;
        let [state, retain_and_dup, direction] = body.array()?;
        let client_id = body.client_id(client_len)?;
        let subscription_id = match body.properties()? {
            [SUBSCRIPTION_IDENTIFIER, value @ ..] => Some(ChunkReader(value).varint()?).filter(|id| *id > 0),
            _ => None,
        };
        let is_duplicate = retain_and_dup & 0x0F != 0;
        // These are the values of mosquitto's `mosquitto_msg_state`. In any other state, resending loses nothing.
        let phase = match (direction, state) {
            (0, _) => DeliveryPhase::Incoming,
            _ if qos == 0 || packet_id == 0 => DeliveryPhase::Unsent,
            (_, 6 | 9) => DeliveryPhase::Released,
            (_, 3 | 5) => DeliveryPhase::Sent,
            (_, 2 | 4 | 11) if is_duplicate => DeliveryPhase::Sent,
            _ => DeliveryPhase::Unsent,
        };
        let delivery =
            MosquittoDelivery { message, packet_id, qos, retain: retain_and_dup >> 4 != 0, phase, subscription_id };
        if self.messages.contains_key(&message) {
            self.sessions.entry(client_id).or_default().deliveries.push(delivery);
        }
        Ok(())
    }

    fn read_subscription(&mut self, mut body: ChunkReader<'f>) -> ChunkResult<()> {
        let id = Some(body.u32()?).filter(|id| (1..=VARINT_MAX).contains(id));
        let client_len = body.u16()?;
        let filter_len = body.u16()?;
        let qos = body.qos()?;
        let [options, _, _] = body.array()?;
        let client_id = body.client_id(client_len)?;
        let filter = body.text(filter_len)?;
        topic::check_filter(filter).map_err(|_| "subscription with an invalid topic filter")?;
        self.sessions.entry(client_id).or_default().subscriptions.push(MosquittoSubscription {
            filter,
            qos,
            options,
            id,
        });
        Ok(())
    }

    fn read_session(&mut self, mut body: ChunkReader<'f>, format: u32) -> ChunkResult<()> {
        let ends_unix_s = body.time()?;
        let expiry_s = body.u32()?;
        body.take(2)?;
        let client_len = body.u16()?;
        let user_len = if format == 5 { 0 } else { body.u16().and_then(|_| body.u16())? };
        // The padding depends on the CPU architecture.
        let padding = body.0.len().saturating_sub(usize::from(client_len) + usize::from(user_len));
        body.take(padding)?;
        let session = self.sessions.entry(body.client_id(client_len)?).or_default();
        (session.expiry_s, session.ends_unix_s) = (expiry_s, ends_unix_s);
        Ok(())
    }
}
