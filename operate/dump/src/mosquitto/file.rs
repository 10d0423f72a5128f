//! Reader of `mosquitto.db`, in the formats 5 (mosquitto 1.6) and 6 (2.0 and 2.1).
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
//! Fields of 8 bytes have the byte order of the machine that wrote the file, and all others are big-endian. Times are
//! seconds since 1970, and 0 stands for none. The file has no checksum.

use std::collections::BTreeMap;

use primer_mqtt::codec::properties::Properties;

const MAGIC: &[u8] = b"\x00\xB5\x00mosquitto db";

/// Identifier of the property Subscription Identifier (MQTT 5.0, 2.2.2.2).
const SUBSCRIPTION_IDENTIFIER: u8 = 0x0B;

/// Error of a file that is not a sound database of mosquitto.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DatabaseError {
    /// The file is something else.
    #[error("this is no database of mosquitto: see persistence_location and persistence_file in mosquitto.conf")]
    NoDatabase,
    /// The file is older or newer than the known formats.
    #[error(
        "the database has format {0}, and Primer reads 5 and 6 (mosquitto 1.6 to 2.1): mosquitto 2 converts an older \
         one when it starts and stops"
    )]
    UnknownFormat(u32),
    /// The file is cut off, or has bytes that make no sense.
    #[error("the database is damaged at byte {offset}: {what}. Take a backup of it, or let mosquitto write it anew")]
    Damaged {
        /// Offset of the chunk.
        offset: usize,
        /// Description of the damage.
        what: &'static str,
    },
}

/// Contents of a file.
#[derive(Debug, Default)]
pub(super) struct Database<'f> {
    /// False if mosquitto wrote the file while it went on running.
    pub(super) is_of_clean_stop: bool,
    pub(super) messages: BTreeMap<u64, Message<'f>>,
    /// Numbers of the retained messages.
    pub(super) retained: Vec<u64>,
    pub(super) sessions: BTreeMap<&'f str, Session<'f>>,
}

#[derive(Debug)]
pub(super) struct Message<'f> {
    pub(super) topic: &'f str,
    pub(super) payload: &'f [u8],
    pub(super) properties: Properties<'f>,
    pub(super) qos: u8,
    pub(super) expires_unix_s: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Session<'f> {
    pub(super) expiry_s: u32,
    pub(super) ends_unix_s: Option<u64>,
    pub(super) subscriptions: Vec<Subscription<'f>>,
    /// Messages to and from the client, each direction in its order.
    pub(super) deliveries: Vec<Delivery>,
}

#[derive(Debug)]
pub(super) struct Subscription<'f> {
    pub(super) filter: &'f str,
    pub(super) qos: u8,
    /// Bits as in SUBSCRIBE (MQTT 5.0, 3.8.3.1).
    pub(super) options: u8,
    pub(super) id: Option<u32>,
}

#[derive(Debug)]
pub(super) struct Delivery {
    pub(super) message: u64,
    pub(super) packet_id: u16,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) phase: Phase,
    pub(super) subscription_id: Option<u32>,
}

/// Progress of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Unsent,
    /// The client has not answered the PUBLISH.
    Sent,
    /// The client has the message, and has not answered the PUBREL.
    Released,
    /// The client has published the message at QoS 2, and has not released it. No subscriber has it yet.
    Incoming,
}

/// Result of reading a part of a chunk. The error describes the damage.
type Read<T> = Result<T, &'static str>;

/// Bytes that are still to be read.
struct Rest<'f>(&'f [u8]);

impl<'f> Rest<'f> {
    fn take(&mut self, len: usize) -> Read<&'f [u8]> {
        self.0.split_off(..len).ok_or("a length goes beyond the end, as in a file that was cut off")
    }

    fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        Ok(self.take(N)?.try_into().expect("N bytes were taken"))
    }

    fn u16(&mut self) -> Read<u16> {
        self.array().map(u16::from_be_bytes)
    }

    fn u32(&mut self) -> Read<u32> {
        self.array().map(u32::from_be_bytes)
    }

    /// Reads a number or a time. Both are far below 2^56, which tells their byte order.
    fn u64(&mut self) -> Read<u64> {
        let bytes = self.array()?;
        Ok(if bytes[7] == 0 { u64::from_le_bytes(bytes) } else { u64::from_be_bytes(bytes) })
    }

    fn time(&mut self) -> Read<Option<u64>> {
        Ok(Some(self.u64()?).filter(|time| *time > 0))
    }

    fn qos(&mut self) -> Read<u8> {
        let [qos] = self.array()?;
        if qos <= 2 { Ok(qos) } else { Err("a QoS is above 2") }
    }

    fn text(&mut self, len: u16) -> Read<&'f str> {
        std::str::from_utf8(self.take(len.into())?).map_err(|_| "a name or a topic is not UTF-8")
    }

    /// Reads a Variable Byte Integer (MQTT 5.0, 1.5.5).
    fn varint(&mut self) -> Read<u32> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err("a number has more than four bytes")
    }

    /// Reads the properties with which a chunk ends, if it has any.
    fn properties(mut self) -> Read<&'f [u8]> {
        let is_whole = self.0.is_empty() || self.varint()? as usize == self.0.len();
        if is_whole { Ok(self.0) } else { Err("the lengths in a chunk do not add up") }
    }
}

impl<'f> Database<'f> {
    pub(super) fn read(file: &'f [u8]) -> Result<Self, DatabaseError> {
        let mut rest = Rest(file.strip_prefix(MAGIC).ok_or(DatabaseError::NoDatabase)?);
        let format = rest.u32().and_then(|_| rest.u32()).map_err(|what| DatabaseError::Damaged { offset: 0, what })?;
        if !matches!(format, 5 | 6) {
            return Err(DatabaseError::UnknownFormat(format));
        }
        let mut database = Self::default();
        while !rest.0.is_empty() {
            let offset = file.len() - rest.0.len();
            database.read_chunk(&mut rest, format).map_err(|what| DatabaseError::Damaged { offset, what })?;
        }
        Ok(database)
    }

    fn read_chunk(&mut self, rest: &mut Rest<'f>, format: u32) -> Read<()> {
        let kind = rest.u32()?;
        let len = rest.u32()?;
        let mut body = Rest(rest.take(len as usize)?);
        match kind {
            1 => self.is_of_clean_stop = body.array::<9>()?[8] != 0,
            2 => self.read_message(body)?,
            3 => self.read_delivery(body)?,
            4 => self.retained.push(self.known_message(body.u64()?)?),
            5 => self.read_subscription(body)?,
            6 => self.read_session(body, format)?,
            _ => return Err("a chunk is of no known kind"),
        }
        Ok(())
    }

    fn known_message(&self, number: u64) -> Read<u64> {
        if self.messages.contains_key(&number) { Ok(number) } else { Err("a message that is referred to is missing") }
    }

    fn known_session(&mut self, client_id: &str) -> Read<&mut Session<'f>> {
        self.sessions.get_mut(client_id).ok_or("a session that is referred to is missing")
    }

    fn read_message(&mut self, mut body: Rest<'f>) -> Read<()> {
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
        let payload = body.take(payload_len as usize)?;
        let properties = Properties::of_message(body.properties()?).map_err(|_| "a message has invalid properties")?;
        self.messages.insert(number, Message { topic, payload, properties, qos, expires_unix_s });
        Ok(())
    }

    fn read_delivery(&mut self, mut body: Rest<'f>) -> Read<()> {
        let message = self.known_message(body.u64()?)?;
        let packet_id = body.u16()?;
        let client_len = body.u16()?;
        let qos = body.qos()?;
        let [state, retain_and_dup, direction] = body.array()?;
        let client_id = body.text(client_len)?;
        let subscription_id = match body.properties()? {
            [SUBSCRIPTION_IDENTIFIER, value @ ..] => Some(Rest(value).varint()?),
            _ => None,
        };
        let is_duplicate = retain_and_dup & 0x0F != 0;
        // The states are those of mosquitto's `mosquitto_msg_state`.
        let phase = match (direction, state) {
            (0, _) => Phase::Incoming,
            (1, 6 | 9) => Phase::Released,
            (1, 3 | 5) => Phase::Sent,
            (1, 2 | 4 | 11) if is_duplicate => Phase::Sent,
            (1, 1 | 2 | 4 | 11) => Phase::Unsent,
            _ => return Err("a delivery is in no known state"),
        };
        let delivery = Delivery { message, packet_id, qos, retain: retain_and_dup >> 4 != 0, phase, subscription_id };
        self.known_session(client_id)?.deliveries.push(delivery);
        Ok(())
    }

    fn read_subscription(&mut self, mut body: Rest<'f>) -> Read<()> {
        let id = Some(body.u32()?).filter(|id| *id > 0);
        let client_len = body.u16()?;
        let filter_len = body.u16()?;
        let qos = body.qos()?;
        let [options, _, _] = body.array()?;
        let client_id = body.text(client_len)?;
        let filter = body.text(filter_len)?;
        self.known_session(client_id)?.subscriptions.push(Subscription { filter, qos, options, id });
        Ok(())
    }

    fn read_session(&mut self, mut body: Rest<'f>, format: u32) -> Read<()> {
        let ends_unix_s = body.time()?;
        let expiry_s = body.u32()?;
        body.take(2)?;
        let client_len = body.u16()?;
        let user_len = if format == 5 { 0 } else { body.u16().and_then(|_| body.u16())? };
        // The padding depends on the processor.
        let padding = body.0.len().saturating_sub(usize::from(client_len) + usize::from(user_len));
        body.take(padding)?;
        self.sessions.insert(body.text(client_len)?, Session { expiry_s, ends_unix_s, ..Session::default() });
        Ok(())
    }
}
