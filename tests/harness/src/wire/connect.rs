//! The CONNECT packet, with every option of every version.

use super::Version;
use super::bytes::{Reader, binary, frame, string};
use super::prop::{self, Prop};

/// A CONNECT packet, either parsed or to be built.
///
/// Optional parts are encoded when set, and the connect flags are derived from them. Set `flags` to override the
/// connect flags and build invalid packets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connect {
    /// Protocol version, which determines the protocol name and level.
    pub version: Version,
    /// Whether the protocol level has the bridge flag (0x80) set.
    pub bridge: bool,
    /// Client identifier.
    pub id: String,
    /// Clean session (3.1.1) or clean start (5.0).
    pub clean: bool,
    /// Keep-alive interval in seconds, or 0 to disable it.
    pub keep_alive: u16,
    /// Will message.
    pub will: Option<Will>,
    /// User name.
    pub user: Option<String>,
    /// Password, which may be arbitrary bytes.
    pub password: Option<Vec<u8>>,
    /// Encoded properties, without the length prefix. Omitted before 5.0.
    pub props: Vec<u8>,
    /// Overrides the connect flags computed from the other fields.
    pub flags: Option<u8>,
}

/// The will in a CONNECT packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    /// Topic to which the will is published.
    pub topic: String,
    /// Payload of the will message.
    pub payload: Vec<u8>,
    /// QoS, 0 to 2. The invalid value 3 is encoded as given.
    pub qos: u8,
    /// True if the will is published as a retained message.
    pub retain: bool,
    /// Encoded will properties, without the length prefix. Omitted before 5.0.
    pub props: Vec<u8>,
}

/// Returns a CONNECT with a clean session, a keep alive of 60 s and no other options.
#[must_use]
pub fn connect(version: Version, id: &str) -> Connect {
    Connect {
        version,
        bridge: false,
        id: id.to_owned(),
        clean: true,
        keep_alive: 60,
        will: None,
        user: None,
        password: None,
        props: Vec::new(),
        flags: None,
    }
}

impl Will {
    /// Returns a will with QoS 0 that is not retained.
    #[must_use]
    pub fn new(topic: &str, payload: &[u8]) -> Self {
        Self { topic: topic.to_owned(), payload: payload.to_vec(), qos: 0, retain: false, props: Vec::new() }
    }

    /// Sets the QoS.
    #[must_use]
    pub fn qos(mut self, qos: u8) -> Self {
        self.qos = qos;
        self
    }

    /// Sets the will's retain flag.
    #[must_use]
    pub fn retain(mut self) -> Self {
        self.retain = true;
        self
    }

    /// Adds will properties.
    #[must_use]
    pub fn props(mut self, props: &[Prop]) -> Self {
        self.props.extend(prop::encode(props));
        self
    }
}

impl Connect {
    /// Sets clean session or clean start.
    #[must_use]
    pub fn clean(mut self, clean: bool) -> Self {
        self.clean = clean;
        self
    }

    /// Sets the bridge flag in the protocol level: 0x83, 0x84.
    #[must_use]
    pub fn bridge(mut self) -> Self {
        self.bridge = true;
        self
    }

    /// Sets the keep alive in seconds.
    #[must_use]
    pub fn keep_alive(mut self, seconds: u16) -> Self {
        self.keep_alive = seconds;
        self
    }

    /// Sets the will.
    #[must_use]
    pub fn will(mut self, will: Will) -> Self {
        self.will = Some(will);
        self
    }

    /// Sets the user name.
    #[must_use]
    pub fn user(mut self, user: &str) -> Self {
        self.user = Some(user.to_owned());
        self
    }

    /// Sets the password.
    #[must_use]
    pub fn password(mut self, password: &[u8]) -> Self {
        self.password = Some(password.to_vec());
        self
    }

    /// Adds properties.
    #[must_use]
    pub fn props(mut self, props: &[Prop]) -> Self {
        self.props.extend(prop::encode(props));
        self
    }

    /// Adds encoded properties without checking them.
    #[must_use]
    pub fn raw_props(mut self, bytes: &[u8]) -> Self {
        self.props.extend_from_slice(bytes);
        self
    }

    /// Keeps the session for this many seconds after the connection closes. In 5.0 this sets a property. Earlier
    /// versions have only `clean`, so this clears it instead.
    #[must_use]
    pub fn session_expiry(mut self, seconds: u32) -> Self {
        if self.version.is_v5() {
            self.props.extend(prop::encode(&[prop::session_expiry_interval(seconds)]));
        } else {
            self.clean = false;
        }
        self
    }

    /// Overrides the computed connect flags.
    #[must_use]
    pub fn flags(mut self, flags: u8) -> Self {
        self.flags = Some(flags);
        self
    }

    /// Encodes the packet.
    #[must_use]
    pub fn build(&self) -> Vec<u8> {
        let mut body = string(self.version.name());
        body.push(self.version.level() | u8::from(self.bridge) << 7);
        body.push(self.flags.unwrap_or_else(|| self.computed_flags()));
        body.extend(self.keep_alive.to_be_bytes());
        if self.version.is_v5() {
            body.extend(prop::with_length(&self.props));
        }
        body.extend(string(&self.id));
        if let Some(will) = &self.will {
            if self.version.is_v5() {
                body.extend(prop::with_length(&will.props));
            }
            body.extend(string(&will.topic));
            body.extend(binary(&will.payload));
        }
        if let Some(user) = &self.user {
            body.extend(string(user));
        }
        if let Some(password) = &self.password {
            body.extend(binary(password));
        }
        frame(0x10, &body)
    }

    fn computed_flags(&self) -> u8 {
        let mut flags = u8::from(self.clean) << 1;
        if let Some(will) = &self.will {
            flags |= 0x04 | (will.qos << 3) | (u8::from(will.retain) << 5);
        }
        flags | (u8::from(self.password.is_some()) << 6) | (u8::from(self.user.is_some()) << 7)
    }

    pub(super) fn read(mut reader: Reader<'_>) -> Result<Self, String> {
        let name = reader.string()?;
        let level = reader.u8()?;
        let version = [Version::V31, Version::V311, Version::V5]
            .into_iter()
            .find(|version| version.name() == name && version.level() == level & 0x7f)
            .ok_or_else(|| format!("CONNECT names {name:?}, level {level}"))?;
        let flags = reader.u8()?;
        let mut packet = connect(version, "");
        packet.bridge = level & 0x80 != 0;
        packet.clean = flags & 0x02 != 0;
        packet.keep_alive = reader.u16()?;
        if version.is_v5() {
            packet.props = prop::encode(&prop::read(&mut reader)?);
        }
        packet.id = reader.string()?;
        if flags & 0x04 != 0 {
            packet.will = Some(read_will(&mut reader, version, flags)?);
        }
        if flags & 0x80 != 0 {
            packet.user = Some(reader.string()?);
        }
        if flags & 0x40 != 0 {
            packet.password = Some(reader.binary()?.to_vec());
        }
        reader.end()?;
        Ok(packet)
    }
}

fn read_will(reader: &mut Reader<'_>, version: Version, flags: u8) -> Result<Will, String> {
    let props = if version.is_v5() { prop::encode(&prop::read(reader)?) } else { Vec::new() };
    let topic = reader.string()?;
    let payload = reader.binary()?.to_vec();
    Ok(Will { topic, payload, qos: (flags >> 3) & 3, retain: flags & 0x20 != 0, props })
}

#[cfg(test)]
mod tests {
    use super::super::{Packet, parse};
    use super::*;

    #[test]
    fn minimal_connect_matches_spec_bytes() {
        let bytes = connect(Version::V311, "ab").keep_alive(10).build();
        assert_eq!(bytes, [0x10, 14, 0, 4, b'M', b'Q', b'T', b'T', 4, 0x02, 0, 10, 0, 2, b'a', b'b']);
        let bytes = connect(Version::V31, "").clean(false).keep_alive(0).build();
        assert_eq!(bytes, [0x10, 14, 0, 6, b'M', b'Q', b'I', b's', b'd', b'p', 3, 0, 0, 0, 0, 0]);
        let bytes = connect(Version::V5, "").props(&[prop::receive_maximum(5)]).build();
        assert_eq!(bytes, [0x10, 16, 0, 4, b'M', b'Q', b'T', b'T', 5, 0x02, 0, 60, 3, 0x21, 0, 5, 0, 0]);
    }

    #[test]
    fn all_options_round_trip() {
        for version in [Version::V31, Version::V311, Version::V5] {
            let mut packet = connect(version, "id")
                .clean(false)
                .will(Will::new("w/é", b"gone").qos(2).retain())
                .user("")
                .password(&[0xff, 0x00])
                .session_expiry(9);
            if version.is_v5() {
                packet.will = packet.will.map(|will| will.props(&[prop::will_delay_interval(3)]));
            }
            assert_eq!(parse(&packet.build(), version.is_v5()), Packet::Connect(packet));
        }
    }

    #[test]
    fn connect_flags_can_be_overridden() {
        assert_eq!(connect(Version::V311, "a").flags(0x03).build()[9], 0x03);
    }
}
