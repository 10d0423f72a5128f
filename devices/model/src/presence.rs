//! Device presence: a state with a sequence number, and the row that stores it.
//!
//! The number is incremented only on transitions between online and offline. When one connection replaces another, only
//! the details change.
//!
//! ```text
//! row   numbers (LEB128): version 1, number, 1 if online, since, first seen, last seen, node, protocol level, port;
//!       with their lengths in front: IP address (0, 4 or 16 bytes), user, reason. Readers ignore further bytes.
//! ```

use std::net::{IpAddr, SocketAddr};

use primer_core::address::DEVICE;
use primer_core::row::{RowReader, RowWriter};
use serde_json::json;

const VERSION: u64 = 1;
const SUFFIX: &str = "/presence";
/// Characters that must be escaped in a topic level, and their escapes.
const ESCAPES: [(&str, &str); 4] = [("%", "%25"), ("/", "%2F"), ("+", "%2B"), ("#", "%23")];

/// Details of a device's connection.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DeviceConnection {
    /// The node that the device is connected to, or 0 outside a cluster.
    pub node: u64,
    /// The device's network address, if it has one.
    pub address: Option<SocketAddr>,
    /// MQTT protocol level: 3, 4 or 5.
    pub level: u8,
    /// The username that the device connected with, if any.
    pub user: Option<String>,
}

/// A device's presence. Times are in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Presence {
    /// Number of transitions between online and offline so far.
    pub number: u64,
    /// True while the device is considered connected.
    pub is_online: bool,
    /// Time of the last transition.
    pub since_unix_ms: u64,
    /// Time of the first connection.
    pub first_seen_unix_ms: u64,
    /// When the last connection ended, or when the current one began.
    pub last_seen_unix_ms: u64,
    /// The current or most recent connection.
    pub link: DeviceConnection,
    /// Why the last connection ended. Empty while the device is online.
    pub reason: String,
}

impl Presence {
    /// Records a new connection. Returns true if the device was offline.
    pub fn connect(&mut self, unix_ms: u64, link: DeviceConnection) -> bool {
        if self.number == 0 {
            self.first_seen_unix_ms = unix_ms;
        }
        self.link = link;
        self.last_seen_unix_ms = unix_ms;
        self.reason.clear();
        self.turn(true, unix_ms)
    }

    /// Records that the device has been offline since `unix_ms`. Returns true if it was online.
    pub fn disconnect(&mut self, unix_ms: u64, reason: &str) -> bool {
        if self.is_online {
            self.last_seen_unix_ms = self.last_seen_unix_ms.max(unix_ms);
            self.reason = reason.to_owned();
        }
        self.turn(false, self.last_seen_unix_ms)
    }

    fn turn(&mut self, is_online: bool, unix_ms: u64) -> bool {
        let is_change = self.is_online != is_online;
        if is_change {
            self.is_online = is_online;
            self.since_unix_ms = unix_ms;
            self.number = self.number.saturating_add(1);
        }
        is_change
    }

    /// Returns the payload of the presence message.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        let address = json!(self.link.address.map(|address| address.to_string()));
        let reason = json!(if self.is_online { "connected" } else { &self.reason });
        let Self { is_online, number, since_unix_ms: since, .. } = self;
        format!(r#"{{"online":{is_online},"number":{number},"since":{since},"address":{address},"reason":{reason}}}"#)
            .into_bytes()
    }

    /// Encodes the row.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let DeviceConnection { node, address, level, user } = &self.link;
        let mut row = RowWriter::default();
        let port = address.map_or(0, |address| address.port());
        row.number(VERSION).number(self.number).number(self.is_online.into()).number(self.since_unix_ms);
        row.number(self.first_seen_unix_ms).number(self.last_seen_unix_ms).number(*node).number((*level).into());
        row.number(port.into());
        match address.map(|address| address.ip()) {
            Some(IpAddr::V4(ip)) => row.bytes(&ip.octets()),
            Some(IpAddr::V6(ip)) => row.bytes(&ip.octets()),
            None => row.bytes(&[]),
        };
        row.text(user.as_deref().unwrap_or_default()).text(&self.reason);
        row.0
    }

    /// Decodes a row, or returns `None` if it is invalid.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut row = RowReader(bytes);
        row.number().filter(|version| *version == VERSION)?;
        let number = row.number()?;
        let is_online = row.number()? == 1;
        let since_unix_ms = row.number()?;
        let first_seen_unix_ms = row.number()?;
        let last_seen_unix_ms = row.number()?;
        let node = row.number()?;
        let level = row.number()?.try_into().ok()?;
        let port = row.number()?.try_into().ok()?;
        let ip = row.bytes()?;
        let ip = <[u8; 4]>::try_from(ip).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from));
        let link = DeviceConnection {
            node,
            address: ip.ok().map(|ip| SocketAddr::new(ip, port)),
            level,
            user: row.optional_text()?,
        };
        Some(Self {
            number,
            is_online,
            since_unix_ms,
            first_seen_unix_ms,
            last_seen_unix_ms,
            link,
            reason: row.text()?.to_owned(),
        })
    }
}

/// Returns a device's presence topic. `%`, `/`, `+` and `#` in the identifier are percent-encoded.
#[must_use]
pub fn topic(id: &str) -> String {
    if !id.contains(['%', '/', '+', '#']) {
        return [DEVICE, id, SUFFIX].concat();
    }
    let level = ESCAPES.iter().fold(id.to_owned(), |level, (plain, escape)| level.replace(plain, escape));
    [DEVICE, &level, SUFFIX].concat()
}

/// Returns the identifier in the second level of a topic or filter, or `None` if that level is a wildcard.
#[must_use]
pub fn parse_device_id(filter: &str) -> Option<String> {
    let level = filter.strip_prefix(DEVICE)?.split('/').next().filter(|level| !["+", "#"].contains(level))?;
    Some(ESCAPES.iter().rev().fold(level.to_owned(), |id, (plain, escape)| id.replace(escape, plain)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn link(address: &str) -> DeviceConnection {
        DeviceConnection { node: 7, address: address.parse().ok(), level: 5, user: Some("u".to_owned()) }
    }

    #[test]
    fn number_increments_only_on_state_transition() {
        let mut presence = Presence::default();
        assert!(presence.connect(10, link("10.0.0.1:1")));
        assert!(!presence.connect(21, link("[::1]:2")));
        let online = r#"{"online":true,"number":1,"since":10,"address":"[::1]:2","reason":"connected"}"#;
        assert_eq!(presence.payload(), online.as_bytes());
        assert!(presence.disconnect(15, "restart"), "the last heartbeat may be older than the connection");
        assert!(!presence.disconnect(99, "normal"));
        let offline = r#"{"online":false,"number":2,"since":21,"address":"[::1]:2","reason":"restart"}"#;
        assert_eq!((presence.payload(), presence.first_seen_unix_ms), (offline.into(), 10));
    }

    proptest! {
        #[test]
        fn presence_row_round_trips(at: u64, address in "(10.0.0.1:80|\\[::1\\]:9|)", reason in ".{0,20}") {
            let mut presence = Presence::default();
            presence.connect(at, link(&address));
            presence.disconnect(at, &reason);
            let row = presence.encode();
            prop_assert!((0..row.len()).all(|len| Presence::decode(&row[..len]).is_none()));
            prop_assert_eq!(Presence::decode(&row), Some(presence));
        }

        #[test]
        fn identifier_round_trips_through_topic(id in "[a/+#%2F5B]{1,12}") {
            let topic = topic(&id);
            prop_assert!(primer_core::topic::check_topic(&topic).is_ok());
            prop_assert!(primer_core::topic::matches("$device/+/presence", &topic));
            prop_assert_eq!(parse_device_id(&topic), Some(id));
        }
    }
}
