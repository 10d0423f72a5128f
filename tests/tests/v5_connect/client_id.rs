//! Client identifiers (3.1.3.1): which ones are accepted, the sessions they identify, and those that the broker
//! assigns.

use std::net::SocketAddr;

use primer_harness::wire::{connect, prop};
use primer_harness::{Broker, Client, Version};

use crate::v5_connect::fixture::{V, accepted_connection_with};

/// Identifiers of 1 to 23 letters and digits are accepted [MQTT-3.1.3-5]: all lengths, all 62 characters. The broker
/// assigns no identifier to a client that has one.
#[test]
fn identifiers_of_1_to_23_letters_and_digits_are_accepted() {
    let broker = Broker::start();
    let characters: String = ('0'..='9').chain('a'..='z').chain('A'..='Z').collect();
    let ids = (1..=23).map(|length| &characters[..length]).chain([&characters[23..46], &characters[39..62]]);
    for id in ids {
        let (mut raw, _, props) = accepted_connection_with(broker.addr(), &connect(V, id));
        assert_eq!(prop::text(&props, prop::ASSIGNED_CLIENT_IDENTIFIER), None);
        raw.expect_alive();
    }
}

/// The identifier determines the session [MQTT-3.1.3-2] regardless of the client's protocol version, and every
/// character is significant.
#[test]
fn client_id_identifies_session() {
    let broker = Broker::start();
    let long = "x".repeat(10_000);
    for id in ["id-name", "id-name2", "id-Name", &long, &format!("{long}2"), "id é/+ #"] {
        let open = |version| Client::connect_with(broker.addr(), version, id, |c| c.clean(false).session_expiry(60));
        let mut client = open(V);
        assert!(!client.session_present(), "{id:.20}");
        client.subscribe("id-name/t", 1);
        client.disconnect();
        assert!(open(V).session_present(), "{id:.20}");
        assert!(open(Version::V311).session_present(), "{id:.20}");
        Client::v5(broker.addr(), id).disconnect();
    }
}

fn assigned(addr: SocketAddr, clean: bool) -> (Client, String) {
    let client = Client::v5_with(addr, "", |c| c.clean(clean).session_expiry(60));
    let id = prop::text(client.connack_props(), prop::ASSIGNED_CLIENT_IDENTIFIER).unwrap_or_default().to_owned();
    (client, id)
}

/// A client with an empty identifier gets a unique identifier [MQTT-3.1.3-6] [MQTT-3.2.2-16] in its CONNACK
/// [MQTT-3.1.3-7], with or without a clean start.
#[test]
fn empty_client_id_is_assigned_unique_id() {
    let broker = Broker::start();
    let mut clients: Vec<(Client, String)> = [true, false, true, false].map(|c| assigned(broker.addr(), c)).into();
    let mut ids: Vec<&str> = clients.iter().map(|(_, id)| id.as_str()).collect();
    assert!(ids.iter().all(|id| !id.is_empty()), "{ids:?}");
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), 4);
    for (client, _) in &mut clients {
        assert!(!client.session_present());
        client.ping();
    }
}

/// An assigned identifier works as if the client had sent it [MQTT-3.1.3-7]: it resumes the session and takes over an
/// open connection.
#[test]
fn assigned_client_id_resumes_session() {
    let broker = Broker::start();
    let (mut client, id) = assigned(broker.addr(), true);
    client.subscribe("id-assigned", 1);
    client.abort();
    Client::v5(broker.addr(), "id-assigned-pub").publish("id-assigned", "waited", 1);
    let mut resumed = Client::v5_with(broker.addr(), &id, |c| c.clean(false).session_expiry(60));
    assert!(resumed.session_present());
    assert_eq!(prop::text(resumed.connack_props(), prop::ASSIGNED_CLIENT_IDENTIFIER), None);
    assert_eq!(resumed.recv().text(), "waited");
    let mut second = Client::v5(broker.addr(), &id);
    assert_eq!(resumed.expect_closed(), Some(0x8e));
    second.ping();
}

/// A second client with the same identifier disconnects the first with 0x8E [MQTT-3.1.4-3]. Other clients are
/// unaffected.
#[test]
fn same_client_id_takes_over_existing_connection() {
    let broker = Broker::start();
    let mut bystander = Client::v5(broker.addr(), "id-bystander");
    let mut first = Client::v5(broker.addr(), "id-twin");
    let mut second = Client::v5(broker.addr(), "id-twin");
    assert_eq!(first.expect_closed(), Some(0x8e));
    let mut third = Client::v311(broker.addr(), "id-twin");
    assert_eq!(second.expect_closed(), Some(0x8e));
    third.ping();
    bystander.ping();
}
