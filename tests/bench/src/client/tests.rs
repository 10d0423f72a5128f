//! Tests the client against packets from a simulated broker.

use primer_mqtt::codec::{
    PublishFrame,
    packet::{Ack, ConnAck, ReasonPacket},
};

use super::*;
use crate::{
    flow::Flow,
    frame::Topics,
    stamp::{PayloadFormat, Stamp},
    track::Faults,
};

const RUN: u32 = 7;

/// A client and the state of its simulated broker.
struct Rig {
    client: Client,
    tally: Tally,
    version: Version,
    now_ns: u64,
}

fn publisher_plan(qos: QoS) -> PublishPlan {
    let topics = Topics::One("t".to_owned());
    PublishPlan {
        publisher: 0,
        topics,
        qos,
        retain: false,
        payload_format: PayloadFormat::Binary,
        payload_bytes: 64,
        messages: None,
        fan: 1,
    }
}

impl Rig {
    fn new(
        version: Version,
        qos: QoS,
        filters: &[&str],
        expects: ExpectedMessages,
        publish: Option<PublishPlan>,
    ) -> Self {
        Self::with_flow(version, qos, filters, expects, publish, None)
    }

    fn with_flow(
        version: Version,
        qos: QoS,
        filters: &[&str],
        expects: ExpectedMessages,
        publish: Option<PublishPlan>,
        flow: Option<Arc<Flow>>,
    ) -> Self {
        let settings =
            Arc::new(Settings { version, username: None, password: None, keep_alive_s: 60, run: RUN, inflight: 10 });
        let publishing = publish.as_ref().map(|plan| PublisherState::new(plan, RUN, version, 10, flow.clone()));
        let plan = ClientPlan {
            id: "id".to_owned(),
            clean: true,
            session_expiry_s: 0,
            subscribe: filters.iter().map(|filter| ((*filter).to_owned(), qos)).collect(),
            expects,
            qos,
            publish,
            wave: 0,
            worker: 0,
        };
        let mut tally = Tally::new(RUN, vec![flow].into());
        tally.latencies.measure(0, u64::MAX);
        tally.acknowledgements.measure(0, u64::MAX);
        Self { client: Client::new(plan, publishing, &settings), tally, version, now_ns: 1_000 }
    }

    fn subscriber(qos: QoS) -> Self {
        let mut rig = Self::new(Version::V311, qos, &["t"], ExpectedMessages::All(0..2), None);
        rig.connect();
        rig.take(&suback(1, &[qos as u8])).unwrap();
        rig
    }

    fn publisher(version: Version, qos: QoS) -> Self {
        let mut rig = Self::new(version, qos, &[], ExpectedMessages::Nothing, Some(publisher_plan(qos)));
        rig.connect();
        rig
    }

    fn connect(&mut self) {
        self.client.connect();
        self.client.out.clear();
        self.take(&connack(ReasonCode::SUCCESS, Properties::EMPTY)).unwrap();
    }

    /// Feeds one packet from the broker to the client.
    fn take(&mut self, packet: &Packet<'_>) -> Result<(), String> {
        let mut bytes = Vec::new();
        codec::encode(packet, self.version, &mut bytes).unwrap();
        self.take_bytes(&bytes).map(|used| assert_eq!(used, bytes.len()))
    }

    fn take_bytes(&mut self, bytes: &[u8]) -> Result<usize, String> {
        self.client.take_in(bytes, self.now_ns, &mut self.tally)
    }

    fn deliver(&mut self, qos: QoS, publisher: u32, sequence: u64) -> Result<(), String> {
        let stamp = Stamp { run: RUN, publisher, sequence, due_ns: 400 };
        let bytes = publish_bytes(self.version, qos, &stamp.to_bytes());
        self.take_bytes(&bytes).map(|_| ())
    }

    fn produce(&mut self) {
        let Client { publishing, out, .. } = &mut self.client;
        publishing.as_mut().unwrap().produce(self.now_ns, out, &mut self.tally);
    }

    fn due(&mut self, due_ns: u64) {
        let Client { publishing, out, .. } = &mut self.client;
        publishing.as_mut().unwrap().due(due_ns, out, &mut self.tally);
    }

    fn catch_up(&mut self) {
        let Client { publishing, out, .. } = &mut self.client;
        publishing.as_mut().unwrap().catch_up(out, &mut self.tally);
    }

    /// Returns the names and packet identifiers of the packets that the client wrote.
    fn written(&mut self) -> Vec<String> {
        let bytes = std::mem::take(&mut self.client.out);
        let rules = DecodeOptions { role: EndpointRole::Server, version: Some(self.version), max_packet_size: 1 << 20 };
        let mut at = 0;
        let mut names = Vec::new();
        while let Ok(Decoded::Packet { packet, len }) = codec::decode(&bytes[at..], &rules) {
            at += len;
            names.push(match packet {
                Packet::Publish(publish) => format!("PUBLISH {}", publish.packet_id.map_or(0, PacketId::get)),
                Packet::PubAck(ack) => format!("PUBACK {}", ack.packet_id.get()),
                Packet::PubRec(ack) => format!("PUBREC {}", ack.packet_id.get()),
                Packet::PubRel(ack) => format!("PUBREL {}", ack.packet_id.get()),
                Packet::PubComp(ack) => format!("PUBCOMP {}", ack.packet_id.get()),
                Packet::Subscribe(subscribe) => format!("SUBSCRIBE {}", subscribe.packet_id.get()),
                Packet::PingReq => "PINGREQ".to_owned(),
                other => format!("{other:?}"),
            });
        }
        assert_eq!(at, bytes.len(), "unexpected bytes were written");
        names
    }
}

fn connack(reason: ReasonCode, properties: Properties<'_>) -> Packet<'_> {
    Packet::ConnAck(ConnAck { session_present: false, reason, properties })
}

fn suback(id: u16, codes: &[u8]) -> Packet<'_> {
    Packet::SubAck(SubAck { packet_id: PacketId::new(id).unwrap(), properties: Properties::EMPTY, codes })
}

fn ack(id: u16, reason: ReasonCode) -> Ack<'static> {
    Ack { packet_id: PacketId::new(id).unwrap(), reason, properties: Properties::EMPTY }
}

fn done(id: u16) -> Ack<'static> {
    ack(id, ReasonCode::SUCCESS)
}

fn publish_bytes(version: Version, qos: QoS, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let frame = PublishFrame {
        dup: false,
        qos,
        retain: false,
        topic: "t",
        packet_id: Some(PacketId::MIN),
        topic_alias: None,
        expiry: None,
        subscription_ids: &[],
        forward: &[],
        payload,
    };
    frame.encode(version, &mut bytes);
    bytes
}

fn with(property: &Property<'_>) -> PropertiesBuf {
    let mut properties = PropertiesBuf::new();
    properties.push(property);
    properties
}

const ALL: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

#[test]
fn client_sends_subscribe_packets_one_at_a_time() {
    let filters: Vec<String> = (0..FILTERS_PER_PACKET * 2 + 1).map(|n| format!("t/{n}")).collect();
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut rig = Rig::new(version, QoS::AtMostOnce, &filters, ExpectedMessages::Nothing, None);
        rig.connect();
        for (id, filters) in [(1, FILTERS_PER_PACKET), (2, FILTERS_PER_PACKET), (3, 1)] {
            assert!(!rig.client.is_ready());
            assert_eq!(rig.written(), [format!("SUBSCRIBE {id}")]);
            rig.take(&suback(id, &vec![0; filters])).unwrap();
        }
        assert!(rig.client.is_ready());
        assert!(rig.client.out.is_empty());
    }
}

#[test]
fn client_without_filters_is_ready_after_connack() {
    let rig = Rig::publisher(Version::V311, QoS::AtMostOnce);
    assert!(rig.client.is_ready() && rig.client.is_connected());
}

#[test]
fn connack_error_uses_version_specific_reason() {
    let refused = |version, code, properties| {
        let mut rig = Rig::new(version, QoS::AtMostOnce, &[], ExpectedMessages::Nothing, None);
        rig.take(&connack(ReasonCode(code), properties)).unwrap_err()
    };
    assert_eq!(refused(Version::V311, 5, Properties::EMPTY), "connection refused: not authorized");
    assert_eq!(refused(Version::V31, 4, Properties::EMPTY), "connection refused: bad user name or password");
    let why = with(&Property::ReasonString("no \u{200b}space"));
    let told = refused(Version::V5, 0x87, why.as_properties());
    assert_eq!(told, r#"connection refused: not authorized ("no \u{200b}space")"#);
}

#[test]
fn suback_must_match_request_and_grant_qos() {
    let answered = |id, codes: &[u8]| {
        let mut rig = Rig::new(Version::V311, QoS::AtLeastOnce, &["a", "b"], ExpectedMessages::Nothing, None);
        rig.connect();
        rig.take(&suback(id, codes))
    };
    assert_eq!(answered(1, &[1, 1]), Ok(()));
    assert_eq!(answered(1, &[1, 0x80]).unwrap_err(), "subscription refused: unspecified error");
    assert_eq!(answered(1, &[1, 0]).unwrap_err(), "the broker granted QoS 0 instead of the requested QoS 1");
    assert!(answered(1, &[1]).unwrap_err().contains("does not match"));
    assert!(answered(2, &[1, 1]).unwrap_err().contains("does not match"));
    let mut rig = Rig::subscriber(QoS::AtLeastOnce);
    assert!(rig.take(&suback(1, &[1])).unwrap_err().contains("sent an unexpected"), "a second SUBACK must be rejected");
}

#[test]
fn broker_limits_are_honored_or_reported() {
    let agreed = |qos: QoS, retain: bool, property: &Property<'_>| {
        let plan = PublishPlan { retain, ..publisher_plan(qos) };
        let mut rig = Rig::new(Version::V5, qos, &[], ExpectedMessages::Nothing, Some(plan));
        rig.take(&connack(ReasonCode::SUCCESS, with(property).as_properties())).map(|()| rig)
    };
    let refused = |qos, retain, property: &Property<'_>| agreed(qos, retain, property).map(|_| ()).unwrap_err();
    assert!(refused(QoS::ExactlyOnce, false, &Property::MaximumQos(1)).contains("maximum QoS of 1"));
    assert!(refused(QoS::AtLeastOnce, false, &Property::MaximumPacketSize(60)).contains("maximum of 60 bytes"));
    assert!(
        refused(QoS::AtLeastOnce, true, &Property::RetainAvailable(false))
            .contains("does not support retained messages")
    );
    let mut rig = agreed(QoS::AtLeastOnce, false, &Property::ReceiveMaximum(3)).unwrap();
    rig.produce();
    assert_eq!(rig.written(), ["PUBLISH 1", "PUBLISH 2", "PUBLISH 3"]);
    let rig = agreed(QoS::AtLeastOnce, false, &Property::ServerKeepAlive(10)).unwrap();
    assert_eq!(rig.client.ping_after_ns(), Some(7_000_000_000));
    let rig = agreed(QoS::AtLeastOnce, false, &Property::ServerKeepAlive(0)).unwrap();
    assert_eq!(rig.client.ping_after_ns(), None);
}

#[test]
fn lost_persistent_session_is_reported_immediately() {
    for version in [Version::V311, Version::V5] {
        let mut rig = Rig::new(version, QoS::AtLeastOnce, &[], ExpectedMessages::All(0..1), None);
        rig.client.plan.clean = false;
        let answer = connack(ReasonCode::SUCCESS, Properties::EMPTY);
        assert!(rig.take(&answer).unwrap_err().contains("lost the persistent session"), "{version:?}");
    }
}

#[test]
fn publishes_complete_qos_1_and_2_handshakes() {
    for version in [Version::V31, Version::V311, Version::V5] {
        let mut rig = Rig::publisher(version, QoS::AtLeastOnce);
        rig.produce();
        assert_eq!(rig.written().len(), 10, "must fill the in-flight window");
        rig.produce();
        assert!(rig.written().is_empty());
        rig.now_ns = 1_500;
        rig.take(&Packet::PubAck(done(4))).unwrap();
        rig.produce();
        assert_eq!(rig.written(), ["PUBLISH 4"], "a freed packet ID must be reused");
        assert_eq!((rig.tally.sent, rig.tally.acknowledged), (11, 1));
        assert_eq!(rig.tally.acknowledgements.histogram.max(), 500);

        let mut rig = Rig::publisher(version, QoS::ExactlyOnce);
        rig.produce();
        rig.written();
        rig.take(&Packet::PubRec(done(1))).unwrap();
        assert_eq!(rig.written(), ["PUBREL 1"]);
        assert_eq!(rig.client.publishing.as_ref().unwrap().unacknowledged(), 10);
        rig.take(&Packet::PubComp(done(1))).unwrap();
        assert_eq!(rig.client.publishing.as_ref().unwrap().unacknowledged(), 9);
        assert_eq!(rig.tally.acknowledged, 1);
    }
}

#[test]
fn rejected_publishes_are_not_counted_as_lost() {
    for (qos, refusal) in [
        (QoS::AtLeastOnce, Packet::PubAck(ack(1, ReasonCode::QUOTA_EXCEEDED))),
        (QoS::ExactlyOnce, Packet::PubRec(ack(1, ReasonCode::QUOTA_EXCEEDED))),
    ] {
        let mut rig = Rig::publisher(Version::V5, qos);
        rig.produce();
        rig.written();
        rig.take(&refusal).unwrap();
        let publishing = rig.client.publishing.as_ref().unwrap();
        assert_eq!((rig.tally.refused, rig.tally.acknowledged, publishing.unacknowledged()), (1, 0, 9));
        let subscriber = SubscriberState::new(&ExpectedMessages::All(0..1), qos);
        assert_eq!(subscriber.faults(RUN, &[publishing.sent()]).lost, 9);
        rig.produce();
        assert_eq!(rig.written(), ["PUBLISH 1"]);
    }
}

#[test]
fn unexpected_acks_are_errors() {
    let answers = [
        (QoS::AtLeastOnce, Packet::PubAck(done(11))),
        (QoS::AtLeastOnce, Packet::PubAck(done(u16::MAX))),
        (QoS::AtLeastOnce, Packet::PubRec(done(1))),
        (QoS::AtLeastOnce, Packet::PubComp(done(1))),
        (QoS::ExactlyOnce, Packet::PubAck(done(1))),
        (QoS::ExactlyOnce, Packet::PubComp(done(1))),
        (QoS::AtMostOnce, Packet::PubAck(done(1))),
    ];
    for (qos, answer) in answers {
        let mut rig = Rig::publisher(Version::V5, qos);
        rig.produce();
        assert!(rig.take(&answer).is_err(), "{qos:?} {answer:?}");
    }
    let mut rig = Rig::publisher(Version::V5, QoS::AtLeastOnce);
    rig.produce();
    rig.take(&Packet::PubAck(done(1))).unwrap();
    assert!(rig.take(&Packet::PubAck(done(1))).is_err(), "a duplicate PUBACK must be rejected");
    assert!(
        Rig::subscriber(QoS::AtLeastOnce).take(&Packet::PubAck(done(1))).is_err(),
        "a subscriber must reject a PUBACK"
    );
}

#[test]
fn deliveries_are_acked_according_to_qos() {
    for (qos, answers) in ALL.into_iter().zip([&[][..], &["PUBACK 1"], &["PUBREC 1"]]) {
        let mut rig = Rig::subscriber(qos);
        rig.written();
        rig.deliver(qos, 0, 0).unwrap();
        assert_eq!(rig.written(), answers);
        assert_eq!((rig.tally.received, rig.tally.latencies.histogram.max()), (1, 600));
    }
    let mut rig = Rig::subscriber(QoS::ExactlyOnce);
    rig.written();
    rig.take(&Packet::PubRel(done(9))).unwrap();
    assert_eq!(rig.written(), ["PUBCOMP 9"]);
}

#[test]
fn duplicate_delivery_is_counted_once() {
    let mut rig = Rig::subscriber(QoS::AtMostOnce);
    for sequence in [0, 1, 1, 4, 3] {
        rig.deliver(QoS::AtMostOnce, 1, sequence).unwrap();
    }
    assert_eq!(rig.tally.received, 4);
    let sent = |messages| crate::track::Sent { messages, refused: 0 };
    let faults = rig.client.receiving.faults(RUN, &[sent(2), sent(5)]);
    assert_eq!(
        faults,
        Faults { lost: 2 + 1, doubled: 1, reordered: 1 },
        "the other publisher's messages also count as lost"
    );
}

#[test]
fn misrouted_or_wrong_qos_delivery_is_error() {
    let mut rig = Rig::subscriber(QoS::AtLeastOnce);
    assert!(rig.deliver(QoS::AtMostOnce, 0, 0).unwrap_err().contains("delivered a message at QoS 0"));
    let mut rig = Rig::subscriber(QoS::AtMostOnce);
    assert!(rig.deliver(QoS::AtMostOnce, 2, 0).unwrap_err().contains("did not subscribe to"));
    let mut rig = Rig::new(Version::V311, QoS::AtMostOnce, &["t"], ExpectedMessages::Part(0..1), None);
    rig.connect();
    assert!(rig.deliver(QoS::AtMostOnce, u32::MAX, u64::MAX).is_err(), "a huge ID must not grow the tracking table");
}

#[test]
fn foreign_messages_are_counted_separately() {
    let mut rig = Rig::subscriber(QoS::AtMostOnce);
    let foreign = publish_bytes(Version::V311, QoS::AtMostOnce, br#"{"temperature": 21.5, "of": "somebody else"}"#);
    rig.take_bytes(&foreign).unwrap();
    assert_eq!((rig.tally.received, rig.tally.foreign), (0, 1));

    let mut rig = Rig::new(Version::V311, QoS::AtMostOnce, &["t"], ExpectedMessages::Others, None);
    rig.connect();
    rig.take_bytes(&foreign).unwrap();
    for sequence in [1000, 1001, 1003] {
        rig.deliver(QoS::AtMostOnce, 9, sequence).unwrap();
    }
    assert_eq!((rig.tally.received, rig.tally.foreign), (4, 0), "`sub` must accept messages from any publisher");
    assert_eq!(
        rig.client.receiving.faults(RUN, &[]).lost,
        1,
        "messages sent before it subscribed must not count as lost"
    );
}

/// Regression: after the broker rejected a whole window, the publisher waited forever for deliveries.
#[test]
fn rejected_message_frees_window_slot() {
    let flow = Arc::new(Flow::new(1, 2, 0, 0));
    let plan = Some(publisher_plan(QoS::AtLeastOnce));
    let mut rig = Rig::with_flow(Version::V5, QoS::AtLeastOnce, &[], ExpectedMessages::Nothing, plan, Some(flow));
    rig.connect();
    rig.produce();
    assert_eq!(rig.written(), ["PUBLISH 1", "PUBLISH 2"]);
    rig.produce();
    for id in [1, 2] {
        rig.take(&Packet::PubAck(ack(id, ReasonCode::QUOTA_EXCEEDED))).unwrap();
    }
    rig.produce();
    assert_eq!(rig.written(), ["PUBLISH 1", "PUBLISH 2"]);
}

/// Regression: publishers stalled once the broker had lost a window's worth of messages, one at a time.
#[test]
fn lost_message_frees_window_slot() {
    let flow = Arc::new(Flow::new(1, 4, 0, 0));
    let plan = Some(publisher_plan(QoS::AtMostOnce));
    let mut rig = Rig::with_flow(Version::V311, QoS::AtMostOnce, &["t"], ExpectedMessages::All(0..1), plan, Some(flow));
    rig.connect();
    rig.take(&suback(1, &[0])).unwrap();
    rig.written();
    rig.produce();
    assert_eq!(rig.written().len(), 4);
    rig.produce();
    assert!(rig.written().is_empty());
    rig.deliver(QoS::AtMostOnce, 0, 3).unwrap();
    assert_eq!(rig.tally.resumed, [(0, 0)]);
    rig.client.publishing.as_mut().unwrap().go_on();
    rig.produce();
    assert_eq!(rig.written().len(), 4);
}

#[test]
fn message_larger_than_output_buffer_is_sent() {
    let plan = PublishPlan { payload_bytes: 300_000, ..publisher_plan(QoS::AtMostOnce) };
    let mut rig = Rig::new(Version::V311, QoS::AtMostOnce, &[], ExpectedMessages::Nothing, Some(plan));
    rig.connect();
    rig.produce();
    assert_eq!(rig.written(), ["PUBLISH 0"]);
    rig.due(1);
    rig.due(2);
    assert_eq!((rig.tally.sent, rig.tally.late), (2, 1));
}

#[test]
fn late_message_keeps_original_due_time() {
    let mut rig = Rig::publisher(Version::V311, QoS::AtLeastOnce);
    (0..12).for_each(|n| rig.due(100 + n));
    assert_eq!((rig.written().len(), rig.tally.late), (10, 2));
    rig.now_ns = 5_000;
    rig.take(&Packet::PubAck(done(1))).unwrap();
    rig.catch_up();
    assert_eq!((rig.written(), rig.tally.late), (vec!["PUBLISH 1".to_owned()], 1));
    rig.take(&Packet::PubAck(done(1))).unwrap();
    assert!(rig.tally.acknowledgements.histogram.min().abs_diff(5_000 - 110) < 5);
    let publishing = rig.client.publishing.as_mut().unwrap();
    assert!(publishing.begin_final_ping(&mut rig.tally), "the first call must request a PINGREQ");
    assert!(!publishing.begin_final_ping(&mut rig.tally));
    assert_eq!((rig.tally.late, rig.tally.unsent), (0, 1), "abandoned messages must be reported");
}

#[test]
fn late_message_queue_is_bounded() {
    let mut rig = Rig::publisher(Version::V311, QoS::AtLeastOnce);
    rig.tally.late = crate::limits::LATE_MAX - 1; // late messages of other publishers
    (0..12).for_each(|n| rig.due(n));
    assert_eq!((rig.tally.late, rig.tally.unsent), (crate::limits::LATE_MAX, 1));
}

#[test]
fn publisher_finishes_on_last_pingresp() {
    let mut rig = Rig::publisher(Version::V311, QoS::AtMostOnce);
    rig.client.ping(); // for the keep alive
    assert!(rig.client.publishing.as_mut().unwrap().begin_final_ping(&mut rig.tally));
    rig.client.ping();
    rig.take(&Packet::PingResp).unwrap();
    assert_eq!(rig.tally.drained, 0, "this PINGRESP answers the first ping");
    rig.take(&Packet::PingResp).unwrap();
    assert_eq!(rig.tally.drained, 1);
    assert!(rig.take(&Packet::PingResp).unwrap_err().contains("sent an unexpected"));
    rig.client.publishing.as_mut().unwrap().leave(&mut rig.tally);
    assert_eq!(rig.tally.drained, 1, "counted once");
}

#[test]
#[ignore = "slow"]
fn misbehaving_broker_causes_error_not_panic() {
    let stamp = Stamp { run: RUN, publisher: 0, sequence: 0, due_ns: 0 }.to_bytes();
    let publish = publish_bytes(Version::V311, QoS::AtMostOnce, &stamp);
    let mut rig = Rig::new(Version::V311, QoS::AtMostOnce, &["t"], ExpectedMessages::All(0..1), None);
    assert!(rig.take_bytes(&publish).unwrap_err().contains("expected CONNACK"));
    let mut rig = Rig::subscriber(QoS::AtMostOnce);
    assert!(rig.take_bytes(b"HTTP/1.1 400 Bad Request\r\n\r\n").unwrap_err().contains("protocol violation"));
    let mut rig = Rig::subscriber(QoS::AtMostOnce);
    assert!(rig.take_bytes(&[0x30, 0xFF, 0xFF, 0xFF, 0x7F]).unwrap_err().contains("protocol violation"), "256 MiB");
    let mut rig = Rig::publisher(Version::V5, QoS::AtMostOnce);
    let bye = ReasonPacket { reason: ReasonCode::SERVER_SHUTTING_DOWN, properties: Properties::EMPTY };
    assert!(rig.take(&Packet::Disconnect(bye)).unwrap_err().contains("server shutting down"));
    // A partial packet, then all kinds of invalid packets.
    let mut rig = Rig::subscriber(QoS::AtMostOnce);
    assert_eq!(rig.take_bytes(&publish[..20]), Ok(0));
    for first in 0..=u8::MAX {
        for body in [&[][..], &[0], &[2, 0, 0], &[2, 0xFF, 0xFF], &[5, 0, 1, b't', 0, 1], &[0xFF; 9]] {
            let mut rig = Rig::publisher(Version::V5, QoS::ExactlyOnce);
            rig.produce();
            let _ = rig.take_bytes(&[&[first], body].concat());
        }
    }
}
