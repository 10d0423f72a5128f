//! AUTH (3.15) and enhanced authentication (4.12) with SCRAM-SHA-256, at CONNECT and later.

use primer_harness::scram::{METHOD, ScramClient};
use primer_harness::wire::{self, Packet, auth, frame, prop};
use primer_harness::{Broker, Client, Prop, Raw, Version};

use crate::v5::fixture::{MALFORMED, PROTOCOL_ERROR, assert_closed_with, unique};

const CONTINUE: u8 = 0x18;
const RE_AUTHENTICATE: u8 = 0x19;
const NOT_AUTHORIZED: u8 = 0x87;
const BAD_METHOD: u8 = 0x8c;

/// Starts a broker with the users `user` and `other`.
#[track_caller]
fn password_protected_broker() -> Broker {
    Broker::with_args(&["--user", "user:pencil", "--user", "other:paper"])
}

fn scram(user: &str, password: &str) -> ScramClient {
    ScramClient::new(user, password.as_bytes(), &unique("nonce"))
}

fn scram_props(data: &[u8]) -> [Prop; 2] {
    [prop::authentication_method(METHOD), prop::authentication_data(data)]
}

fn data(packet: &Packet) -> Vec<u8> {
    match prop::find(packet.props(), prop::AUTHENTICATION_DATA) {
        Some(wire::Value::Bin(data)) => data.clone(),
        other => panic!("expected authentication data, got {other:02x?} in {packet:02x?}"),
    }
}

fn method(packet: &Packet) -> Option<&str> {
    prop::text(packet.props(), prop::AUTHENTICATION_METHOD)
}

/// Sends a CONNECT and reads the server's first AUTH, which continues the exchange.
#[track_caller]
fn begin(broker: &Broker, id: &str, scram: &ScramClient) -> (Raw, Packet) {
    let mut raw = Raw::connect(broker.addr());
    raw.send(&wire::connect(Version::V5, id).props(&scram_props(&scram.first())).build());
    let packet = raw.recv(true);
    assert!(matches!(packet, Packet::Auth { .. }), "{packet:02x?}");
    (raw, packet)
}

/// Completes the whole exchange; returns the connection and its CONNACK.
#[track_caller]
fn log_in(broker: &Broker, id: &str) -> (Raw, Packet) {
    let mut scram = scram("user", "pencil");
    let (mut raw, first) = begin(broker, id, &scram);
    raw.send(&auth(CONTINUE, Some(&scram_props(&scram.proof(&data(&first))))));
    let connack = raw.recv(true);
    assert!(matches!(connack, Packet::Connack { code: 0, .. }), "{connack:02x?}");
    assert!(scram.trusts(&data(&connack)), "the server must prove that it knows the password");
    (raw, connack)
}

/// Asserts that the server's next packet is a DISCONNECT with one of these codes, and that it closes the connection.
#[track_caller]
fn assert_ended(raw: &mut Raw, codes: &[u8]) {
    let code = raw.expect_refused(true);
    assert!(code.is_some_and(|code| codes.contains(&code)), "{code:02x?}");
}

/// The server continues the exchange with 0x18 [MQTT-4.12.0-2], and all of its packets include the method
/// [MQTT-4.12.0-5].
#[test]
fn client_authenticates_with_scram() {
    let broker = password_protected_broker();
    let mut scram = scram("user", "pencil");
    let (mut raw, first) = begin(&broker, &unique("scram"), &scram);
    assert_eq!((first.reason(), method(&first)), (Some(CONTINUE), Some(METHOD)));
    raw.send(&auth(CONTINUE, Some(&scram_props(&scram.proof(&data(&first))))));
    let connack = raw.recv(true);
    assert_eq!((connack.reason(), method(&connack)), (Some(0), Some(METHOD)));
    assert!(scram.trusts(&data(&connack)));
    raw.expect_alive();
}

/// [MQTT-4.12.0-1]
#[test]
fn unknown_method_is_rejected() {
    for broker in [password_protected_broker(), Broker::start()] {
        for name in ["SCRAM-SHA-1", "GS2-KRB5", "", "scram-sha-256"] {
            let connect = wire::connect(Version::V5, &unique("method"));
            let mut raw = Raw::connect(broker.addr());
            raw.send(&connect.props(&[prop::authentication_method(name), prop::authentication_data(b"x")]).build());
            let code = raw.expect_refused(true);
            assert!(matches!(code, Some(BAD_METHOD | NOT_AUTHORIZED)), "{name:?}: {code:02x?}");
        }
    }
}

/// A wrong password, an unknown user and garbage all get the same rejection in CONNACK, followed by a close
/// [MQTT-4.12.0-4].
#[test]
fn failed_exchange_is_rejected_in_connack() {
    let broker = password_protected_broker();
    for (user, password) in [("user", "wrong"), ("nobody", "pencil"), ("other", "pencil")] {
        let mut scram = scram(user, password);
        let (mut raw, first) = begin(&broker, &unique("wrong"), &scram);
        raw.send(&auth(CONTINUE, Some(&scram_props(&scram.proof(&data(&first))))));
        let answer = raw.recv(true);
        assert!(matches!(answer, Packet::Connack { code: NOT_AUTHORIZED, .. }), "{answer:02x?}");
        raw.expect_closed();
    }
    let mut raw = Raw::connect(broker.addr());
    raw.send(&wire::connect(Version::V5, &unique("wrong")).props(&scram_props(b"nonsense")).build());
    assert_eq!(raw.expect_refused(true), Some(NOT_AUTHORIZED));
}

/// During the exchange a client may only send AUTH 0x18 [MQTT-4.12.0-3] with the same method [MQTT-4.12.0-5].
#[test]
fn unexpected_packet_during_exchange_is_rejected() {
    let broker = password_protected_broker();
    let other_method = [prop::authentication_method("GS2-KRB5"), prop::authentication_data(b"x")];
    for build_packet in [
        |data: &[u8]| auth(RE_AUTHENTICATE, Some(&scram_props(data))),
        |data: &[u8]| auth(0, Some(&scram_props(data))),
        |_: &[u8]| wire::pingreq(),
        |_: &[u8]| wire::publish(Version::V5, "auth/early", b"x").build(),
    ] {
        let mut scram = scram("user", "pencil");
        let (mut raw, first) = begin(&broker, &unique("middle"), &scram);
        raw.send(&build_packet(&scram.proof(&data(&first))));
        assert!(raw.expect_refused(true).is_none_or(|code| code >= 0x80));
    }
    let (mut raw, _) = begin(&broker, &unique("middle"), &scram("user", "pencil"));
    raw.send(&auth(CONTINUE, Some(&other_method)));
    assert!(raw.expect_refused(true).is_none_or(|code| code >= 0x80));
    let (mut raw, _) = begin(&broker, &unique("middle"), &scram("user", "pencil"));
    raw.send(&wire::disconnect());
    assert!(raw.expect_refused(true).is_none_or(|code| code >= 0x80), "DISCONNECT must abort the exchange");
}

/// If CONNECT has no method, the server sends no AUTH and includes no method [MQTT-4.12.0-6], not even in a rejection.
#[test]
fn server_sends_no_auth_without_method() {
    let broker = password_protected_broker();
    let connect =
        |password: &str| wire::connect(Version::V5, &unique("plain")).user("user").password(password.as_bytes());
    let mut client = Client::open(broker.addr(), &connect("pencil"));
    assert_eq!(prop::find(client.connack_props(), prop::AUTHENTICATION_METHOD), None);
    assert_eq!(prop::find(client.connack_props(), prop::AUTHENTICATION_DATA), None);
    client.ping();
    let Err(refused) = Client::try_open(broker.addr(), &connect("wrong")) else { panic!("let in") };
    assert!(matches!(refused.code, Some(0x86 | NOT_AUTHORIZED)), "{refused:02x?}");
    assert_eq!(prop::find(&refused.props, prop::AUTHENTICATION_METHOD), None);
    let Err(refused) = Client::try_open(broker.addr(), &wire::connect(Version::V5, &unique("plain"))) else {
        panic!("let in")
    };
    assert!(matches!(refused.code, Some(0x86 | NOT_AUTHORIZED)), "{refused:02x?}");
}

/// [MQTT-4.12.0-7]
#[test]
fn auth_without_method_in_connect_is_protocol_error() {
    let broker = Broker::start();
    for code in [CONTINUE, RE_AUTHENTICATE] {
        assert_closed_with(broker.addr(), &auth(code, Some(&scram_props(b"x"))), &[PROTOCOL_ERROR]);
    }
}

/// [MQTT-3.15.1-1]
#[test]
fn auth_with_wrong_flags_is_malformed() {
    let broker = password_protected_broker();
    for flags in [1, 2, 8] {
        let (mut raw, _) = log_in(&broker, &unique("flags"));
        let mut bytes = auth(RE_AUTHENTICATE, Some(&scram_props(&scram("user", "pencil").first())));
        bytes[0] |= flags;
        raw.send(&bytes);
        assert_ended(&mut raw, &[MALFORMED]);
    }
}

/// An AUTH without a code means 0x00 [MQTT5-3.15.2.1], which only the server may send [MQTT-3.15.2-1].
#[test]
fn auth_with_non_client_reason_code_is_rejected() {
    let broker = password_protected_broker();
    for bytes in [
        frame(0xf0, &[]),
        auth(0, Some(&scram_props(b"x"))),
        auth(0x01, Some(&scram_props(b"x"))),
        auth(0x87, Some(&scram_props(b"x"))),
    ] {
        let (mut raw, _) = log_in(&broker, &unique("code"));
        raw.send(&bytes);
        assert_ended(&mut raw, &[MALFORMED, PROTOCOL_ERROR]);
    }
}

/// [MQTT5-3.15.2.2.2] [MQTT5-3.15.2.2.3]
#[test]
fn missing_method_or_duplicate_property_is_protocol_error() {
    let broker = password_protected_broker();
    let method = prop::authentication_method(METHOD);
    let data = prop::authentication_data(&scram("user", "pencil").first());
    let reason = prop::reason_string("why");
    for props in [
        vec![],
        vec![data.clone()],
        vec![method.clone(), method.clone(), data.clone()],
        vec![method.clone(), data.clone(), data.clone()],
        vec![method, data, reason.clone(), reason],
    ] {
        let (mut raw, _) = log_in(&broker, &unique("props"));
        raw.send(&auth(RE_AUTHENTICATE, Some(&props)));
        assert_ended(&mut raw, &[PROTOCOL_ERROR]);
    }
}

/// A client re-authenticates while other traffic continues [MQTT-4.12.1-1]. The final AUTH has code 0x00
/// [MQTT-3.15.2-1].
#[test]
fn reauthentication_does_not_interrupt_traffic() {
    let broker = password_protected_broker();
    let (mut raw, _) = log_in(&broker, &unique("again"));
    for _ in 0..2 {
        let mut scram = scram("user", "pencil");
        let props = [&scram_props(&scram.first())[..], &[prop::user_property("k", "v")]].concat();
        raw.send(&auth(RE_AUTHENTICATE, Some(&props)));
        let first = raw.recv(true);
        assert_eq!((first.reason(), method(&first)), (Some(CONTINUE), Some(METHOD)));
        raw.send(&wire::publish(Version::V5, "auth/meanwhile", b"x").qos(1, 1).build());
        assert!(matches!(raw.recv(true), Packet::Ack { pid: 1, reason: 0x10, .. }));
        raw.send(&auth(CONTINUE, Some(&scram_props(&scram.proof(&data(&first))))));
        let last = raw.recv(true);
        assert!(matches!(last, Packet::Auth { reason: 0, .. }), "{last:02x?}");
        assert_eq!(method(&last), Some(METHOD));
        assert!(scram.trusts(&data(&last)));
        raw.expect_alive();
    }
}

/// [MQTT-4.12.1-1]
#[test]
fn reauthentication_with_different_method_is_rejected() {
    let broker = password_protected_broker();
    let (mut raw, _) = log_in(&broker, &unique("othermethod"));
    let props = [prop::authentication_method("GS2-KRB5"), prop::authentication_data(b"x")];
    raw.send(&auth(RE_AUTHENTICATE, Some(&props)));
    assert_ended(&mut raw, &[PROTOCOL_ERROR, BAD_METHOD, NOT_AUTHORIZED]);
}

/// A failed re-authentication closes the connection, and so does re-authenticating as a different user [MQTT-4.12.1-2].
#[test]
fn failed_reauthentication_closes_connection() {
    let broker = password_protected_broker();
    for (user, password) in [("user", "wrong"), ("other", "paper")] {
        let (mut raw, _) = log_in(&broker, &unique("invain"));
        let mut scram = scram(user, password);
        raw.send(&auth(RE_AUTHENTICATE, Some(&scram_props(&scram.first()))));
        let first = raw.recv(true);
        raw.send(&auth(CONTINUE, Some(&scram_props(&scram.proof(&data(&first))))));
        assert_ended(&mut raw, &[NOT_AUTHORIZED]);
    }
}

/// An AUTH 0x18 without an exchange to continue is a protocol error [MQTT-4.12.0-3].
#[test]
fn auth_continue_without_exchange_is_protocol_error() {
    let broker = password_protected_broker();
    let (mut raw, _) = log_in(&broker, &unique("nothing"));
    raw.send(&auth(CONTINUE, Some(&scram_props(b"x"))));
    assert_ended(&mut raw, &[PROTOCOL_ERROR]);
}
