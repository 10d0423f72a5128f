//! User name and password (3.1.3.4, 3.1.3.5): accepted clients, and rejected clients, which must have no effect.

use primer_harness::wire::{Will, connect, publish, subscribe};
use primer_harness::{Broker, Client, Raw, SILENCE};

use crate::v311::fixture::{ACCEPTED, V, open_and_send_connect};

fn broker_with_users() -> Broker {
    Broker::with_args(&["--user", "ann:secret", "--user", "bob:b:\u{e9}"])
}

/// Asserts that a CONNACK with code 4 or 5 and without session present arrives [MQTT-3.2.2-4], followed by a close
/// [MQTT-3.2.2-5].
#[track_caller]
fn expect_login_rejected(raw: &mut Raw) {
    match raw.recv_packet().as_deref() {
        Some([0x20, 2, 0, 4 | 5]) => raw.expect_closed(),
        other => panic!("expected code 4 or 5 without session present, received {other:02x?}"),
    }
}

/// The user name is read if its flag is set [MQTT-3.1.2-19], and so is the password [MQTT-3.1.2-21]. Correct
/// credentials get code 0 [MQTT-3.1.4-4], and others are rejected [MQTT-3.2.2-5]. A field is absent unless its flag is
/// set
/// [MQTT-3.1.2-18] [MQTT-3.1.2-20].
#[test]
fn only_correct_credentials_are_accepted() {
    let broker = broker_with_users();
    for (user, password) in [("ann", "secret"), ("bob", "b:\u{e9}")] {
        open_and_send_connect(broker.addr(), &connect(V, "let-in").user(user).password(password.as_bytes()))
            .expect(&ACCEPTED);
    }
    for (user, password) in [("ann", "Secret"), ("ann", ""), ("bob", "secret"), ("", "secret")] {
        let mut raw =
            open_and_send_connect(broker.addr(), &connect(V, "let-in").user(user).password(password.as_bytes()));
        expect_login_rejected(&mut raw);
    }
    expect_login_rejected(&mut open_and_send_connect(broker.addr(), &connect(V, "let-in")));
    expect_login_rejected(&mut open_and_send_connect(broker.addr(), &connect(V, "let-in").user("ann")));
}

/// A password is binary data, and every byte is significant [MQTT-3.1.2-21]. Trailing zeros make the right password
/// wrong, even though HMAC, and therefore PBKDF2, treats both as the same key.
#[test]
fn password_with_trailing_zeros_is_rejected() {
    let broker = broker_with_users();
    for password in ["secret\0", "secret\0\0\0"] {
        let mut raw =
            open_and_send_connect(broker.addr(), &connect(V, "zeros").user("ann").password(password.as_bytes()));
        expect_login_rejected(&mut raw);
    }
    open_and_send_connect(broker.addr(), &connect(V, "zeros").user("ann").password(b"secret")).expect(&ACCEPTED);
}

/// Packets after a rejected CONNECT are ignored [MQTT-3.1.4-5]: no publish, no retained message, no subscription, no
/// will.
#[test]
fn packets_after_rejected_connect_are_ignored() {
    let broker = broker_with_users();
    let mut watcher = Client::v311_with(broker.addr(), "watch", |c| c.user("ann").password(b"secret"));
    watcher.subscribe("refused/#", 0);
    let packets = [
        connect(V, "intruder")
            .clean(false)
            .user("ann")
            .password(b"wrong")
            .will(Will::new("refused/will", b"x"))
            .build(),
        subscribe(V, 1, &[("refused/#", 1)]),
        publish(V, "refused/now", b"x").build(),
        publish(V, "refused/retained", b"x").qos(1, 2).retain().build(),
    ];
    let mut raw = Raw::connect(broker.addr());
    raw.send(&packets.concat());
    expect_login_rejected(&mut raw);
    watcher.expect_no_publish(SILENCE);
    watcher.subscribe("refused/+", 0);
    watcher.expect_no_publish(SILENCE / 4);
    let resume = connect(V, "intruder").clean(false).user("ann").password(b"secret");
    assert!(!Client::open(broker.addr(), &resume).session_present(), "a rejected client left a session behind");
}

/// A rejection has session present 0 even if a session exists [MQTT-3.2.2-4], and doesn't affect that session or its
/// connection.
#[test]
fn rejection_clears_session_present_and_keeps_session() {
    let broker = broker_with_users();
    let valid = connect(V, "owner").clean(false).user("ann").password(b"secret");
    let mut owner = Client::open(broker.addr(), &valid);
    owner.subscribe("owner/t", 1);
    for clean in [false, true] {
        let wrong = valid.clone().clean(clean).password(b"wrong");
        expect_login_rejected(&mut open_and_send_connect(broker.addr(), &wrong));
    }
    owner.ping();
    owner.abort();
    expect_login_rejected(&mut open_and_send_connect(broker.addr(), &valid.clone().password(b"wrong")));
    assert!(Client::open(broker.addr(), &valid).session_present());
}
