//! Tests the session by feeding it broker packets, without a connection.

use super::*;
use crate::{
    Version,
    codec::{
        DecodeOptions, EndpointRole,
        packet::{Ack, ConnAck, PacketId, Publish, RetainHandling, SubAck},
        properties::Property,
    },
};

/// Session options, plus the QoS and properties for its publishes.
struct PublisherFixture {
    options: SessionOptions,
    qos: QoS,
    properties: PropertiesBuf,
}

/// Parses options in the style of the command-line clients: -q QoS, -M inflight, -V 5, -c, -d.
fn publisher(line: &str) -> PublisherFixture {
    let options =
        SessionOptions { version: Version::V311, client_id: Some("me".to_owned()), ..SessionOptions::default() };
    let mut given = PublisherFixture { options, qos: QoS::AtMostOnce, properties: PropertiesBuf::new() };
    let mut words = line.split_whitespace();
    while let Some(word) = words.next() {
        let options = &mut given.options;
        match word {
            "-c" => options.clean_start = false,
            "-d" => options.is_traced = true,
            "-M" => options.inflight_max = words.next().unwrap().parse().unwrap(),
            "-V" => options.version = if words.next() == Some("5") { Version::V5 } else { Version::V311 },
            "-q" => {
                given.qos = match words.next() {
                    Some("1") => QoS::AtLeastOnce,
                    Some("2") => QoS::ExactlyOnce,
                    _ => QoS::AtMostOnce,
                }
            }
            other => panic!("{other}"),
        }
    }
    given
}

impl PublisherFixture {
    fn session(&self) -> ClientSession {
        ClientSession::new(self.options.clone())
    }

    fn message(&self, topic: &str, payload: impl Into<Vec<u8>>, retain: bool) -> OutgoingMessage {
        let topic = topic.to_owned();
        let payload = payload.into();
        let properties = self.properties.clone();
        OutgoingMessage { topic, payload, qos: self.qos, retain, properties }
    }
}

/// Drains the output and summarizes each packet as its type and key fields.
#[track_caller]
fn sent(session: &mut ClientSession) -> Vec<String> {
    let version = session.options.version;
    let output = mem::take(session.output());
    let mut rest = &output[..];
    let mut list = Vec::new();
    while !rest.is_empty() {
        let is_connect = rest[0] >> 4 == 1;
        let rules = DecodeOptions {
            role: EndpointRole::Server,
            version: (!is_connect).then_some(version),
            max_packet_size: PACKET_BYTES_MAX,
        };
        let Ok(Decoded::Packet { packet, len }) = codec::decode(rest, &rules) else { panic!("{rest:?}") };
        list.push(match packet {
            Packet::Connect(connect) => format!("connect clean={}", connect.clean_start),
            Packet::Publish(publish) => {
                let id = publish.packet_id.map_or(0, PacketId::get);
                let dup = u8::from(publish.dup);
                format!("publish {id} dup={dup} {:?} {}", publish.topic, String::from_utf8_lossy(publish.payload))
            }
            Packet::PubAck(ack) => format!("puback {}", ack.packet_id),
            Packet::PubRec(ack) => format!("pubrec {}", ack.packet_id),
            Packet::PubRel(ack) => format!("pubrel {}", ack.packet_id),
            Packet::PubComp(ack) => format!("pubcomp {}", ack.packet_id),
            Packet::Subscribe(subscribe) => format!("subscribe {:?}", subscribe.filters.iter().collect::<Vec<_>>()),
            Packet::Disconnect(outcome) => format!("disconnect {}", outcome.reason.0),
            other => format!("{other:?}"),
        });
        rest = &rest[len..];
    }
    list
}

fn feed_packet(session: &mut ClientSession, packet: &Packet<'_>) {
    let mut bytes = Vec::new();
    codec::encode(packet, session.options.version, &mut bytes).unwrap();
    session.received(&bytes);
}

/// Returns all pending events.
#[track_caller]
fn events(session: &mut ClientSession) -> Vec<SessionEvent> {
    let mut list = Vec::new();
    while let Some(event) = session.next_event().unwrap() {
        list.push(event);
    }
    list
}

fn connack(session_present: bool, properties: Properties<'_>) -> Packet<'_> {
    Packet::ConnAck(ConnAck { session_present, reason: ReasonCode::SUCCESS, properties })
}

#[track_caller]
fn connect(session: &mut ClientSession, session_present: bool) {
    connect_with(session, session_present, Properties::EMPTY);
}

#[track_caller]
fn connect_with(session: &mut ClientSession, session_present: bool, properties: Properties<'_>) {
    session.begin().unwrap();
    feed_packet(session, &connack(session_present, properties));
    assert_eq!(session.next_event().unwrap(), Some(SessionEvent::Connected));
}

fn ack(mid: u16, reason: ReasonCode) -> Ack<'static> {
    Ack { packet_id: packet_id(mid), reason, properties: Properties::EMPTY }
}

fn done(mid: u16) -> SessionEvent {
    SessionEvent::Published { mid, reason: ReasonCode::SUCCESS, why: None }
}

fn from_broker(qos: QoS, mid: u16, topic: &'static str) -> Packet<'static> {
    Packet::Publish(Publish {
        dup: false,
        qos,
        retain: false,
        topic,
        packet_id: (mid > 0).then(|| packet_id(mid)),
        topic_alias: None,
        expiry: None,
        properties: Properties::EMPTY,
        forwards_unchanged: false,
        payload: b"x",
    })
}

#[test]
fn qos0_publish_completes_when_written() {
    let options = publisher("");
    let mut session = options.session();
    connect(&mut session, false);
    assert_eq!(session.publish(options.message("a", "x", false)), Ok(1));
    assert_eq!(events(&mut session), [done(1)]);
    session.disconnect(ReasonCode::SUCCESS).unwrap();
    assert_eq!(sent(&mut session), ["connect clean=true", "publish 0 dup=0 \"a\" x", "disconnect 0"]);
}

#[test]
fn qos1_and_qos2_publishes_complete_on_ack() {
    let options = publisher("-q 1");
    let mut session = options.session();
    connect(&mut session, false);
    session.publish(options.message("a", "x", false)).unwrap();
    assert_eq!((events(&mut session), session.pending_publishes()), (vec![], 1));
    feed_packet(&mut session, &Packet::PubAck(ack(1, ReasonCode::SUCCESS)));
    assert_eq!((events(&mut session), session.pending_publishes()), (vec![done(1)], 0));

    let options = publisher("-q 2");
    let mut session = options.session();
    connect(&mut session, false);
    session.publish(options.message("a", "x", false)).unwrap();
    feed_packet(&mut session, &Packet::PubRec(ack(1, ReasonCode::SUCCESS)));
    assert_eq!(events(&mut session), []);
    feed_packet(&mut session, &Packet::PubComp(ack(1, ReasonCode::SUCCESS)));
    assert_eq!(events(&mut session), [done(1)]);
    assert_eq!(sent(&mut session), ["connect clean=true", "publish 1 dup=0 \"a\" x", "pubrel 1"]);
}

#[test]
fn rejected_publish_completes_with_reason() {
    let options = publisher("-q 2 -V 5");
    let mut session = options.session();
    connect(&mut session, false);
    session.publish(options.message("a", "x", false)).unwrap();
    let mut properties = PropertiesBuf::new();
    properties.push(&Property::ReasonString("no"));
    let refusal = Ack { properties: properties.as_properties(), ..ack(1, ReasonCode::NOT_AUTHORIZED) };
    feed_packet(&mut session, &Packet::PubRec(refusal));
    let reason = ReasonCode::NOT_AUTHORIZED;
    assert_eq!(events(&mut session), [SessionEvent::Published { mid: 1, reason, why: Some("no".to_owned()) }]);
    assert_eq!(session.pending_publishes(), 0);
}

#[test]
fn unexpected_ack_is_ignored() {
    let options = publisher("-q 1");
    let mut session = options.session();
    connect(&mut session, false);
    feed_packet(&mut session, &Packet::PubAck(ack(9, ReasonCode::SUCCESS)));
    feed_packet(&mut session, &Packet::PubRec(ack(9, ReasonCode::SUCCESS)));
    session.publish(options.message("a", "x", false)).unwrap();
    feed_packet(&mut session, &Packet::PubComp(ack(1, ReasonCode::SUCCESS)));
    assert_eq!((events(&mut session), session.pending_publishes()), (vec![], 1));
}

#[test]
fn in_flight_window_respects_both_limits() {
    let mut properties = PropertiesBuf::new();
    properties.push(&Property::ReceiveMaximum(2));
    for (line, receive_max) in [("-q 1 -M 2 -V 5", Properties::EMPTY), ("-q 1 -V 5", properties.as_properties())] {
        let options = publisher(line);
        let mut session = options.session();
        connect_with(&mut session, false, receive_max);
        for _ in 0..4 {
            session.publish(options.message("a", "x", false)).unwrap();
        }
        assert!(session.is_window_full());
        let first = ["connect clean=true", "publish 1 dup=0 \"a\" x", "publish 2 dup=0 \"a\" x"];
        assert_eq!(sent(&mut session), first);
        feed_packet(&mut session, &Packet::PubAck(ack(1, ReasonCode::SUCCESS)));
        assert_eq!(events(&mut session), [done(1)]);
        assert_eq!(sent(&mut session), ["publish 3 dup=0 \"a\" x"]);
    }
}

#[test]
fn resumed_session_resends_in_flight_publishes() {
    let options = publisher("-q 2 -c -M 2");
    let mut session = options.session();
    connect(&mut session, false);
    for text in ["one", "two", "three"] {
        session.publish(options.message("a", text, false)).unwrap();
    }
    feed_packet(&mut session, &Packet::PubRec(ack(1, ReasonCode::SUCCESS)));
    assert_eq!(events(&mut session), []);
    connect(&mut session, true);
    assert_eq!(sent(&mut session), ["connect clean=false", "pubrel 1", "publish 2 dup=1 \"a\" two"]);
    feed_packet(&mut session, &Packet::PubComp(ack(1, ReasonCode::SUCCESS)));
    assert_eq!(events(&mut session), [done(1)]);
    assert_eq!(sent(&mut session), ["publish 3 dup=0 \"a\" three"]);
}

#[test]
fn lost_session_restarts_publishes_without_pubrec() {
    let options = publisher("-q 2");
    let mut session = options.session();
    connect(&mut session, false);
    for text in ["one", "two"] {
        session.publish(options.message("a", text, false)).unwrap();
    }
    feed_packet(&mut session, &Packet::PubRec(ack(1, ReasonCode::SUCCESS)));
    assert_eq!(events(&mut session), []);
    connect(&mut session, false);
    assert_eq!(events(&mut session), [done(1)]);
    assert_eq!(sent(&mut session), ["connect clean=true", "publish 2 dup=0 \"a\" two"]);
}

#[test]
fn publish_while_disconnected_waits_for_connack() {
    let options = publisher("-q 1");
    let mut session = options.session();
    session.publish(options.message("a", "x", false)).unwrap();
    session.begin().unwrap();
    assert_eq!(sent(&mut session), ["connect clean=true"]);
    feed_packet(&mut session, &connack(false, Properties::EMPTY));
    assert_eq!(events(&mut session), [SessionEvent::Connected]);
    assert_eq!(sent(&mut session), ["publish 1 dup=0 \"a\" x"]);
}

#[test]
fn publish_respects_broker_limits() {
    let mut properties = PropertiesBuf::new();
    properties.push(&Property::MaximumQos(1));
    properties.push(&Property::RetainAvailable(false));
    properties.push(&Property::MaximumPacketSize(20));
    let options = publisher("-V 5 -q 2");
    let mut session = options.session();
    connect_with(&mut session, false, properties.as_properties());
    assert_eq!(session.publish(options.message("a", "x", false)), Err(ClientPublishError::QoS { max: 1 }));
    for line in ["-V 5 -q 1", "-V 5"] {
        let options = publisher(line);
        let mut session = options.session();
        connect_with(&mut session, false, properties.as_properties());
        sent(&mut session);
        assert_eq!(session.publish(options.message("a", "x", true)), Err(ClientPublishError::Retain));
        let long = session.publish(options.message("a", vec![0; 30], false));
        assert!(matches!(long, Err(ClientPublishError::TooLarge { max: 20, .. })), "{long:?}");
        assert_eq!((sent(&mut session), session.pending_publishes()), (vec![], 0));
        session.publish(options.message("a", "x", false)).unwrap();
    }
}

#[test]
fn topic_alias_replaces_topic_after_first_publish() {
    let mut options = publisher("-V 5");
    options.properties.push(&Property::TopicAlias(3));
    let mut session = options.session();
    for _ in 0..2 {
        connect(&mut session, false);
        for _ in 0..2 {
            session.publish(options.message("a", "x", false)).unwrap();
        }
        events(&mut session);
        let wanted = ["connect clean=true", "publish 0 dup=0 \"a\" x", "publish 0 dup=0 \"\" x"];
        assert_eq!(sent(&mut session), wanted);
    }
}

#[test]
fn messages_are_acked_only_on_acknowledge() {
    let options = publisher("-q 2");
    let mut session = options.session();
    connect(&mut session, false);
    sent(&mut session);
    feed_packet(&mut session, &from_broker(QoS::AtMostOnce, 0, "zero"));
    feed_packet(&mut session, &from_broker(QoS::AtLeastOnce, 5, "one"));
    feed_packet(&mut session, &from_broker(QoS::ExactlyOnce, 6, "two"));
    let topics = |events: &[SessionEvent]| -> Vec<String> {
        let topic = |event: &SessionEvent| match event {
            SessionEvent::Message(message) => message.topic.clone(),
            other => panic!("{other:?}"),
        };
        events.iter().map(topic).collect()
    };
    let came = events(&mut session);
    assert_eq!(topics(&came), ["zero", "one"], "QoS 2 must not be delivered until PUBREL");
    assert_eq!(sent(&mut session), ["pubrec 6"]);
    for event in &came {
        let SessionEvent::Message(message) = event else { panic!("{event:?}") };
        session.acknowledge(message);
    }
    assert_eq!(sent(&mut session), ["puback 5"]);
    feed_packet(&mut session, &from_broker(QoS::ExactlyOnce, 6, "two"));
    feed_packet(&mut session, &Packet::PubRel(ack(6, ReasonCode::SUCCESS)));
    let came = events(&mut session);
    assert_eq!(topics(&came), ["two"], "a duplicate must be delivered only once");
    let [SessionEvent::Message(message)] = &came[..] else { panic!("{came:?}") };
    session.acknowledge(message);
    feed_packet(&mut session, &Packet::PubRel(ack(6, ReasonCode::SUCCESS)));
    assert_eq!(events(&mut session), []);
    assert_eq!(sent(&mut session), ["pubrec 6", "pubcomp 6", "pubcomp 6"]);
}

#[test]
fn subscribe_sends_options_and_reports_codes() {
    let options = publisher("-V 5");
    let mut session = options.session();
    connect(&mut session, false);
    sent(&mut session);
    let wanted = SubscribeOptions {
        qos: QoS::AtLeastOnce,
        no_local: false,
        retain_as_published: true,
        retain_handling: RetainHandling::Never,
    };
    session.subscribe(&["a", "b/#"], wanted, Properties::EMPTY).unwrap();
    assert_eq!(sent(&mut session), [format!("subscribe {:?}", [("a", wanted), ("b/#", wanted)])]);
    let answer = SubAck { packet_id: packet_id(1), properties: Properties::EMPTY, codes: &[1, 0x87] };
    feed_packet(&mut session, &Packet::SubAck(answer));
    assert_eq!(events(&mut session), [SessionEvent::Subscribed { mid: 1, codes: vec![1, 0x87], why: None }]);
}

#[test]
fn broker_aliases_reset_on_reconnect() {
    let options = publisher("-V 5");
    let mut session = options.session();
    let aliased = |topic, alias| {
        let mut properties = PropertiesBuf::new();
        properties.push(&Property::TopicAlias(alias));
        let Packet::Publish(publish) = from_broker(QoS::AtMostOnce, 0, topic) else { panic!("a publish") };
        let mut bytes = Vec::new();
        let publish = Publish { topic_alias: Some(alias), properties: properties.as_properties(), ..publish };
        codec::encode(&Packet::Publish(publish), Version::V5, &mut bytes).unwrap();
        bytes
    };
    connect(&mut session, false);
    session.received(&aliased("a/b", 2));
    session.received(&aliased("", 2));
    for event in events(&mut session) {
        assert!(matches!(&event, SessionEvent::Message(message) if message.topic == "a/b"), "{event:?}");
    }
    connect(&mut session, true);
    session.received(&aliased("", 2));
    let fault = session.next_event().unwrap_err();
    assert_eq!(fault.reason, ReasonCode::TOPIC_ALIAS_INVALID);
}

#[test]
fn fragmented_packets_are_reassembled() {
    let options = publisher("");
    let mut session = options.session();
    session.begin().unwrap();
    let mut bytes = Vec::new();
    codec::encode(&connack(false, Properties::EMPTY), options.options.version, &mut bytes).unwrap();
    codec::encode(&from_broker(QoS::AtMostOnce, 0, "a"), options.options.version, &mut bytes).unwrap();
    let mut came = Vec::new();
    for byte in bytes {
        session.received(&[byte]);
        came.extend(session.next_event().unwrap());
    }
    assert!(matches!(&came[..], [SessionEvent::Connected, SessionEvent::Message(_)]), "{came:?}");
}

#[test]
fn connack_refusal_is_reported_and_order_is_enforced() {
    let options = publisher("");
    let mut session = options.session();
    session.begin().unwrap();
    let refusal = ConnAck { session_present: false, reason: ReasonCode(5), properties: Properties::EMPTY };
    feed_packet(&mut session, &Packet::ConnAck(refusal));
    assert_eq!(events(&mut session), [SessionEvent::Refused { code: 5, why: None }]);
    assert!(!session.is_connected());
    session.begin().unwrap();
    feed_packet(&mut session, &Packet::PingResp);
    assert_eq!(session.next_event().unwrap_err().clause, "MQTT-3.2.0-1");
    connect(&mut session, false);
    feed_packet(&mut session, &connack(false, Properties::EMPTY));
    assert_eq!(session.next_event().unwrap_err().clause, "MQTT-3.2.0-1");
}

#[test]
fn packet_ids_in_use_are_not_reused() {
    let options = publisher("-q 1 -M 65535");
    let mut session = options.session();
    connect(&mut session, false);
    assert_eq!(session.publish(options.message("a", Vec::new(), false)), Ok(1));
    session.mid = u16::MAX;
    assert_eq!(session.publish(options.message("a", Vec::new(), false)), Ok(2), "packet IDs 0 and 1 must be skipped");
}

#[test]
fn trace_matches_mosquitto_format() {
    let options = publisher("-q 1 -d");
    let mut session = options.session();
    connect(&mut session, false);
    session.publish(options.message("a", "x", false)).unwrap();
    feed_packet(&mut session, &Packet::PubAck(ack(1, ReasonCode::SUCCESS)));
    events(&mut session);
    session.disconnect(ReasonCode::SUCCESS).unwrap();
    let wanted = [
        "Client me sending CONNECT",
        "Client me received CONNACK (0)",
        "Client me sending PUBLISH (d0, q1, r0, m1, 'a', ... (1 bytes))",
        "Client me received PUBACK (Mid: 1, RC:0)",
        "Client me sending DISCONNECT",
    ];
    assert_eq!(session.take_trace(), wanted);
}
