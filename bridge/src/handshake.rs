//! Connects to a remote: opens the stream, sends CONNECT in the best version the remote supports, and reads CONNACK.

use std::{fs, io::Read, path::Path, sync::LazyLock, time::Duration};

use primer_broker::bridging::{BrokerName, VIA};
use primer_diagnostic::{Context, Diagnostic};
use primer_dial::{DialedStream, Server, deflate, tls};
use primer_mqtt::{
    ReasonCode, Version,
    codec::{
        self, DecodeOptions, Decoded, EndpointRole,
        packet::{ConnAck, Connect, Packet, QoS, Will},
        properties::{Properties, PropertiesBuf, Property},
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use crate::{
    bridge::Bridge,
    cloud::{self, CloudLimits},
    definition::MqttVersion,
    endpoint::RemoteEndpoint,
    limits::{WINDOW_MAX, WINDOW_V3, WINDOW_V5},
    plan::{BridgePlan, qos_of},
};

/// Maximum length of a CONNACK packet or a password.
const GREETING_BYTES_MAX: u32 = 65_535;

/// Identifies this machine and network namespace, the scope in which a private address is meaningful.
static MACHINE: LazyLock<String> = LazyLock::new(|| {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_else(|_| std::process::id().to_string());
    format!("{boot}{:?}", fs::read_link("/proc/self/ns/net").ok())
});

/// An MQTT version and whether to set mosquitto's bridge bit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProtocolVariant {
    pub(crate) version: Version,
    pub(crate) is_bridge: bool,
}

/// Parameters negotiated for an open connection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RemoteTerms {
    pub(crate) dialect: ProtocolVariant,
    pub(crate) name: BrokerName,
    pub(crate) cloud: CloudLimits,
    pub(crate) is_resumed: bool,
    /// True if the remote keeps the session after this connection closes.
    pub(crate) keeps_session: bool,
    pub(crate) window: u16,
    pub(crate) qos_max: QoS,
    pub(crate) retains: bool,
    pub(crate) packet_bytes_max: usize,
    pub(crate) aliases_max: u16,
    pub(crate) keep_alive: Duration,
    /// True if the bridge compresses its packets.
    pub(crate) is_compressed: bool,
}

/// A connection that the remote has accepted.
pub(crate) struct OpenedConnection {
    pub(crate) stream: DialedStream,
    /// Bytes received after CONNACK.
    pub(crate) rest: Vec<u8>,
    pub(crate) terms: RemoteTerms,
}

/// A connection attempt.
#[derive(Clone, Copy)]
pub(crate) struct ConnectAttempt<'c> {
    pub(crate) bridge: &'c Bridge,
    pub(crate) plan: &'c BridgePlan,
    pub(crate) endpoint: &'c RemoteEndpoint,
    pub(crate) client_id: &'c str,
    pub(crate) keeps_session: bool,
    pub(crate) has_will: bool,
}

enum HandshakeError {
    /// The remote rejected the protocol version.
    Version(Diagnostic),
    /// The remote closed the connection or did not respond, as some brokers do for an unsupported version.
    Closed(Diagnostic),
    Other(Diagnostic),
}

pub(crate) async fn dial(server: Server) -> Result<DialedStream, Diagnostic> {
    let config = tls_config(&server).await?;
    primer_dial::open(&server, config.as_ref()).await.map_err(with_bridge_key_names)
}

/// Loads the certificates. They are reread for every connection so that renewals take effect. Returns `None` if TLS is
/// off.
pub(crate) async fn tls_config(server: &Server) -> Result<Option<tls::ClientTlsConfig>, Diagnostic> {
    let server = server.clone();
    let read = primer::frontend::system::spawn_blocking(move || tls::config(&server));
    read.await.map_err(|error| error.to_string())?.map_err(with_bridge_key_names)
}

/// Replaces `primer pub` option names in an error with the corresponding bridge keys.
pub(crate) fn with_bridge_key_names(error: impl Into<Diagnostic>) -> Diagnostic {
    const KEYS: [(&str, &str); 9] = [
        (" (`--ws-path`)", ""),
        ("`--cafile`", "`cafile`"),
        ("`--capath`", "`capath`"),
        ("`--ciphers`", "`ciphers`"),
        ("`--cert`", "`certfile`"),
        ("`--key`", "`keyfile`"),
        ("`--tls-alpn`", "`alpn`"),
        ("`--tls-version`", "`tls_version`"),
        ("`--insecure`", "`insecure = true`"),
    ];
    let replace = |text: String| KEYS.iter().fold(text, |text, (option, key)| text.replace(option, key));
    let Diagnostic { message, hint } = error.into();
    // Bridges have no equivalent of `-h` and `-p`.
    Diagnostic { message: replace(message), hint: hint.filter(|hint| !hint.contains("`-h`")).map(replace) }
}

/// Returns the bridge's password, either from its definition or freshly read from the password file.
pub(crate) async fn password(plan: &BridgePlan) -> Result<Option<String>, Diagnostic> {
    let Some(path) = plan.definition.password_file.clone() else { return Ok(plan.definition.password.clone()) };
    let read = primer::frontend::system::spawn_blocking(move || {
        read_line(&path).with_context(|| format!("failed to read `password_file` {}", path.display()))
    });
    read.await.map_err(|error| error.to_string())?.map(Some)
}

fn read_line(path: &Path) -> std::io::Result<String> {
    if !fs::metadata(path)?.is_file() {
        return Err(std::io::Error::other("not a regular file"));
    }
    let mut text = String::new();
    fs::File::open(path)?.take(GREETING_BYTES_MAX.into()).read_to_string(&mut text)?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Returns the number of unacknowledged messages that the bridge allows in each direction.
pub(crate) fn window(plan: &BridgePlan, version: Version) -> u16 {
    plan.definition.receive_maximum.unwrap_or(if version.is_v5() { WINDOW_V5 } else { WINDOW_V3 }).min(WINDOW_MAX)
}

impl ConnectAttempt<'_> {
    /// Connects using the first dialect the remote accepts, starting with `known`, which has worked before.
    pub(crate) async fn connect(self, known: Option<ProtocolVariant>) -> Result<OpenedConnection, Diagnostic> {
        let mut dialects = self.dialects();
        dialects.sort_by_key(|dialect| Some(*dialect) != known);
        let (opened, was_closed) = self.try_dialects(&dialects, known).await?;
        if !was_closed {
            return Ok(opened);
        }
        // The remote may still have been starting up. Try again before concluding that it doesn't support the better
        // version.
        opened.leave().await;
        Ok(self.try_dialects(&dialects, known).await?.0)
    }

    fn dialects(self) -> Vec<ProtocolVariant> {
        let both = |version| [true, false].map(|is_bridge| ProtocolVariant { version, is_bridge });
        let v5 = ProtocolVariant { version: Version::V5, is_bridge: false };
        match self.plan.definition.version {
            _ if self.endpoint.cloud == CloudLimits::IOT_HUB => vec![both(Version::V311)[1]],
            Some(MqttVersion(Version::V5)) => vec![v5],
            Some(MqttVersion(version)) => both(version).into(),
            None => [v5].into_iter().chain(both(Version::V311)).collect(),
        }
    }

    /// Tries each dialect in order. The flag is true if a better dialect was skipped only because the remote closed the
    /// connection.
    async fn try_dialects(
        self,
        dialects: &[ProtocolVariant],
        known: Option<ProtocolVariant>,
    ) -> Result<(OpenedConnection, bool), Diagnostic> {
        let mut last = Diagnostic::new("no MQTT version to try");
        let mut was_closed = false;
        for dialect in dialects {
            match self.try_handshake(*dialect).await {
                Ok(opened) => return Ok((opened, was_closed)),
                Err(HandshakeError::Version(why)) => last = why,
                Err(HandshakeError::Closed(why)) if known != Some(*dialect) => {
                    last = why;
                    was_closed = true;
                }
                Err(HandshakeError::Closed(why) | HandshakeError::Other(why)) => return Err(why),
            }
        }
        Err(last)
    }

    async fn try_handshake(self, dialect: ProtocolVariant) -> Result<OpenedConnection, HandshakeError> {
        let connect = self.connect_packet(dialect).await.map_err(HandshakeError::Other)?;
        let mut stream = (self.bridge.dialer)(self.endpoint.server.clone()).await.map_err(HandshakeError::Other)?;
        let closed = |error: std::io::Error| {
            let why = with_bridge_key_names(primer_dial::reason(&error));
            if error.kind() == std::io::ErrorKind::InvalidData {
                return HandshakeError::Other(why); // an alert of TLS
            }
            HandshakeError::Closed(
                why.context("no CONNACK received")
                    .with_hint("check the port, URL scheme and credentials, and the remote's access policy"),
            )
        };
        let exchange = async {
            stream.write_all(&connect).await.and(stream.flush().await).map_err(closed)?;
            let mut input = Vec::new();
            loop {
                if stream.read_buf(&mut input).await.map_err(closed)? == 0 {
                    return Err(closed(std::io::ErrorKind::UnexpectedEof.into()));
                }
                let is_compressed = self.offers_compression(dialect.version) && input[0] == deflate::ACCEPTANCE;
                let skipped = usize::from(is_compressed);
                if let Some((terms, len)) = self.read_connack(&input[skipped..], dialect)? {
                    return Ok((RemoteTerms { is_compressed, ..terms }, input.split_off(skipped + len)));
                }
            }
        };
        let patience = self.endpoint.server.patience.unwrap_or(primer_dial::CONNECT_TIMEOUT);
        let silent =
            |_| HandshakeError::Closed(format!("timed out waiting for CONNACK after {}s", patience.as_secs()).into());
        let (terms, rest) = timeout(patience, exchange).await.map_err(silent)??;
        if terms.is_compressed {
            stream = Box::new(deflate::DeflateStream::new(stream));
        }
        Ok(OpenedConnection { stream, rest, terms })
    }

    fn offers_compression(self, version: Version) -> bool {
        self.plan.definition.compress && version.is_v5() && self.endpoint.cloud.accepts_user_properties
    }

    fn keep_alive_s(self) -> u16 {
        let (least, most) = self.endpoint.cloud.keep_alive_s;
        u16::try_from(self.plan.definition.keep_alive.ms().div_ceil(1000)).unwrap_or(most).clamp(least, most)
    }

    async fn connect_packet(
        self,
        ProtocolVariant { version, is_bridge }: ProtocolVariant,
    ) -> Result<Vec<u8>, Diagnostic> {
        let Self { bridge, plan, endpoint: RemoteEndpoint { server, cloud, .. }, client_id, keeps_session, has_will } =
            self;
        let definition = &plan.definition;
        let unix_s = bridge.broker.node().backend().clock().unix_ms() / 1000;
        let token = definition.sas_key.as_ref().and_then(|key| cloud::sas_token(server.host(), client_id, key, unix_s));
        let password = password(plan).await?.or(token);
        let is_iot_hub = *cloud == CloudLimits::IOT_HUB || definition.sas_key.is_some();
        let default_username = is_iot_hub.then(|| format!("{}/{client_id}/?api-version=2021-04-12", server.host()));
        // Before MQTT 5.0, a password requires a username [MQTT-3.1.2-22].
        let username = definition
            .username
            .clone()
            .or(default_username)
            .or((password.is_some() && !version.is_v5()).then(String::new));
        let mut properties = PropertiesBuf::new();
        let name = bridge.broker.name();
        let expiry_s = u32::try_from(definition.session_expiry.ms().div_ceil(1000)).unwrap_or(u32::MAX);
        let all = [
            keeps_session.then_some(Property::SessionExpiry(expiry_s)),
            Some(Property::ReceiveMaximum(window(plan, version))),
            Some(Property::TopicAliasMaximum(definition.topic_alias_maximum)),
            cloud.accepts_user_properties.then_some(Property::UserProperty(VIA, name.as_str())),
            self.offers_compression(version).then_some(Property::UserProperty(deflate::OFFER.0, deflate::OFFER.1)),
        ];
        properties.extend(all.into_iter().flatten().filter(|_| version.is_v5()));
        let notify_topic = plan.notify_topic(client_id).filter(|_| has_will && definition.notify_remote);
        let will = |topic| Will {
            qos: QoS::AtLeastOnce,
            retain: definition.retain,
            topic,
            payload: b"0",
            properties: Properties::EMPTY,
        };
        let connect = Connect {
            version,
            is_bridge,
            clean_start: !keeps_session,
            keep_alive: self.keep_alive_s(),
            client_id,
            will: notify_topic.as_deref().map(will),
            username: username.as_deref(),
            password: password.as_deref().map(str::as_bytes),
            properties: properties.as_properties(),
        };
        let mut bytes = Vec::new();
        codec::encode(&Packet::Connect(Box::new(connect)), version, &mut bytes)
            .map_err(|error| format!("failed to encode CONNECT: {error}"))?;
        Ok(bytes)
    }

    /// Returns the negotiated parameters and the length of the CONNACK, or `None` if the packet is incomplete.
    fn read_connack(
        self,
        input: &[u8],
        dialect: ProtocolVariant,
    ) -> Result<Option<(RemoteTerms, usize)>, HandshakeError> {
        // A broker that doesn't support MQTT 5.0 replies in its own version.
        let version = if matches!(input, [0x20, 2, _, 1..=5, ..]) { Version::V311 } else { dialect.version };
        let refused_version = || {
            HandshakeError::Version(
                Diagnostic::new("remote does not support the requested MQTT version")
                    .with_hint("set `version` to one that the remote supports"),
            )
        };
        if matches!(input, [0x20, 2, _, 0x84, ..]) {
            return Err(refused_version());
        }
        let rules =
            DecodeOptions { role: EndpointRole::Client, version: Some(version), max_packet_size: GREETING_BYTES_MAX };
        let (ack, len) = match codec::decode(input, &rules) {
            Ok(Decoded::Incomplete { .. }) => return Ok(None),
            Ok(Decoded::Packet { packet: Packet::ConnAck(ack), len }) => (ack, len),
            _ if input.starts_with(&[0x15, 0x03]) => {
                return Err(HandshakeError::Other(
                    Diagnostic::new("remote expects TLS on this port").with_hint("use an mqtts:// address"),
                ));
            }
            _ if input.starts_with(b"HTTP") => {
                return Err(HandshakeError::Other(
                    Diagnostic::new("remote expects HTTP on this port").with_hint("use a ws:// address"),
                ));
            }
            Ok(_) => {
                return Err(HandshakeError::Closed("remote sent an unexpected packet instead of CONNACK".into()));
            }
            Err(violation) => {
                return Err(HandshakeError::Closed(format!("remote sent an invalid CONNACK: {violation}").into()));
            }
        };
        let reason = match (version.is_v5(), ack.reason.0) {
            (_, 0) => return self.terms(&ack, dialect).map(|terms| Some((terms, len))),
            (true, code) => ReasonCode(code),
            (false, 3) => ReasonCode::SERVER_UNAVAILABLE,
            (false, code @ ..=2) => ReasonCode(0x83 + code),
            (false, code) => ReasonCode(0x82 + code),
        };
        let why = ack.properties.reason_string().map(|why| format!(" ({})", why.escape_debug())).unwrap_or_default();
        Err(match reason {
            ReasonCode::UNSUPPORTED_PROTOCOL_VERSION => refused_version(),
            _ => HandshakeError::Other(format!("remote rejected the connection: {reason}{why}").into()),
        })
    }

    fn terms(self, ack: &ConnAck<'_>, dialect: ProtocolVariant) -> Result<RemoteTerms, HandshakeError> {
        let definition = &self.plan.definition;
        let properties = ack.properties;
        let cloud = self.endpoint.cloud;
        let name =
            properties.user_properties().find(|(name, _)| *name == VIA).and_then(|(_, name)| BrokerName::parse(name));
        if name == Some(self.bridge.broker.name()) {
            return Err(HandshakeError::Other(
                "cannot bridge to this broker itself, its own cluster, or a broker running on a copy of its data"
                    .into(),
            ));
        }
        let packet_bytes_max = properties.maximum_packet_size().unwrap_or(u32::MAX) as usize;
        Ok(RemoteTerms {
            dialect,
            name: name.unwrap_or_else(|| foreign_name(&self.endpoint.server)),
            cloud,
            is_resumed: ack.session_present && self.keeps_session,
            keeps_session: self.keeps_session && properties.session_expiry() != Some(0),
            window: window(self.plan, dialect.version).min(properties.receive_maximum().unwrap_or(u16::MAX)),
            qos_max: qos_of(properties.maximum_qos().unwrap_or(2)).min(cloud.qos_max),
            retains: properties.retain_available().unwrap_or(true) && definition.retain,
            packet_bytes_max: definition.max_packet_size.map_or(usize::MAX, |size| size.bytes()).min(packet_bytes_max),
            aliases_max: properties.topic_alias_maximum().unwrap_or(0).min(definition.topic_alias_maximum),
            keep_alive: Duration::from_secs(properties.server_keep_alive().unwrap_or(self.keep_alive_s()).into()),
            is_compressed: false,
        })
    }
}

/// Returns the name that identifies a non-Primer broker. Only a public hostname refers to the same broker from every
/// site: two sites can each have their own mosquitto at `localhost` or `192.168.1.2`.
fn foreign_name(server: &Server) -> BrokerName {
    let host = server.host().to_ascii_lowercase();
    let is_private =
        [".local", ".lan", ".internal", ".home", ".arpa", ".box", ".localdomain"].iter().any(|end| host.ends_with(end));
    let is_public = host.contains('.') && !is_private && host.parse::<std::net::IpAddr>().is_err();
    let host = host.replace("localhost", "127.0.0.1");
    let machine = if is_public { "" } else { &MACHINE };
    BrokerName::derive_foreign(&[host.as_bytes(), &server.port().to_le_bytes(), machine.as_bytes()])
}

impl OpenedConnection {
    /// Closes a connection that was only used as a probe.
    pub(crate) async fn leave(mut self) {
        let goodbye = async {
            self.stream.write_all(&[0xE0, 0]).await?;
            self.stream.shutdown().await
        };
        // The connection closes whether or not the remote receives this.
        let _ = timeout(Duration::from_secs(1), goodbye).await;
    }
}

impl std::fmt::Display for RemoteTerms {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { dialect: ProtocolVariant { version, is_bridge }, window, qos_max, packet_bytes_max, .. } = *self;
        write!(f, "MQTT {}{}", String::from(MqttVersion(version)), if is_bridge { " (bridge mode)" } else { "" })?;
        write!(f, ", window {window}, max QoS {}, keep alive {}s", qos_max as u8, self.keep_alive.as_secs())?;
        let all = [
            (packet_bytes_max < 1 << 28).then(|| format!("max packet size {packet_bytes_max} bytes")),
            (!self.retains).then(|| "no retained messages".to_owned()),
            self.is_compressed.then(|| "compressed".to_owned()),
            self.is_resumed.then(|| "session resumed".to_owned()),
            (!self.name.is_foreign()).then(|| format!("Primer broker {}", self.name.as_str())),
            (!self.cloud.name.is_empty()).then(|| format!("using {} limits", self.cloud.name)),
        ];
        all.into_iter().flatten().try_for_each(|text| write!(f, ", {text}"))
    }
}
