//! Client identifiers (3.1.3.1): which ones are accepted, and the sessions they identify.

use primer_harness::wire::{connect, publish, subscribe};
use primer_harness::{Broker, Client, SILENCE};

use crate::v311::fixture::{ACCEPTED, V, durable, open_and_send_connect, opened};

/// Identifiers of 1 to 23 letters and digits are accepted [MQTT-3.1.3-5]: all lengths, all 62 characters.
#[test]
fn identifiers_of_1_to_23_letters_and_digits_are_accepted() {
    let broker = Broker::start();
    let characters: String = ('0'..='9').chain('a'..='z').chain('A'..='Z').collect();
    let ids = (1..=23).map(|length| &characters[..length]).chain([&characters[23..46], &characters[39..62]]);
    for id in ids {
        let mut raw = open_and_send_connect(broker.addr(), &connect(V, id));
        raw.expect(&ACCEPTED);
        raw.expect_alive();
    }
}

/// Longer identifiers and other characters are also accepted, which the standard leaves up to the server. Every
/// character is significant [MQTT-3.1.3-2].
#[test]
fn long_and_non_alphanumeric_ids_are_distinguished() {
    let broker = Broker::start();
    let long = "x".repeat(10_000);
    for id in [format!("{long}a"), format!("{long}b"), "é/+ #".to_owned(), "é/+ $".to_owned()] {
        assert!(!durable(broker.addr(), &id).session_present());
        assert!(durable(broker.addr(), &id).session_present());
        Client::v311(broker.addr(), &id).disconnect();
    }
}

/// An empty identifier with a clean session is accepted, and each such client is separate [MQTT-3.1.3-6]
/// [MQTT-3.1.3-7].
#[test]
fn empty_id_with_clean_session_is_distinct_client() {
    let broker = Broker::start();
    let mut first = open_and_send_connect(broker.addr(), &connect(V, ""));
    first.expect(&ACCEPTED);
    let mut second = open_and_send_connect(broker.addr(), &connect(V, ""));
    second.expect(&ACCEPTED);
    first.send(&subscribe(V, 1, &[("id/empty", 0)]));
    first.expect(&[0x90, 3, 0, 1, 0]);
    second.send(&publish(V, "id/empty", b"x").build());
    first.expect(b"\x30\x0b\x00\x08id/emptyx");
    second.expect_alive();
    first.expect_alive();
}

/// An empty identifier without a clean session gets code 2, and the connection is closed [MQTT-3.1.3-7] [MQTT-3.1.3-8]
/// [MQTT-3.1.3-9] [MQTT-3.2.2-4] [MQTT-3.2.2-5].
#[test]
fn empty_id_without_clean_session_is_rejected_with_code_2() {
    let broker = Broker::start();
    let mut raw = open_and_send_connect(broker.addr(), &connect(V, "").clean(false));
    raw.expect(&[0x20, 2, 0, 2]);
    raw.expect_closed();
    open_and_send_connect(broker.addr(), &connect(V, "").clean(true)).expect(&ACCEPTED);
}

/// The identifier alone determines the session [MQTT-3.1.3-2]: a client with a different identifier gets a different
/// session, and a client with the same identifier disconnects the first [MQTT-3.1.4-2].
#[test]
fn same_client_id_takes_over_existing_connection() {
    let broker = Broker::start();
    let mut bystander = opened(broker.addr(), "id-bystander");
    let mut first = open_and_send_connect(broker.addr(), &connect(V, "id-twin").clean(false));
    first.expect(&ACCEPTED);
    first.send(&subscribe(V, 1, &[("id/twin", 1)]));
    first.expect(&[0x90, 3, 0, 1, 1]);
    let mut other = Client::v311_with(broker.addr(), "id-twin2", |c| c.clean(false));
    assert!(!other.session_present());
    let mut second = durable(broker.addr(), "id-twin");
    assert!(second.session_present());
    first.expect_closed();
    other.publish("id/twin", "x", 1);
    assert_eq!(second.recv().text(), "x");
    second.ping();
    other.expect_no_publish(SILENCE / 10);
    bystander.expect_alive();
}
