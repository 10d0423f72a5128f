//! Response and problem information that a client can request (3.1.2.11.6, 3.1.2.11.7).

use primer_harness::wire::{Ack, connect, prop, publish, subscribe};
use primer_harness::{Broker, Client, Packet, Prop};

use crate::v5_connect::fixture::{V, accepted_connection_with};

/// A client that doesn't request response information, by sending 0 or omitting the property, gets none
/// [MQTT-3.1.2-28]. A client that requests it gets the configured value.
#[test]
fn response_information_is_sent_only_on_request() {
    let broker = Broker::with_args(&["--set", "mqtt.response_information=answers/here"]);
    for (asked, expected) in [(None, None), (Some(0), None), (Some(1), Some("answers/here"))] {
        let props: Vec<Prop> = asked.map(prop::request_response_information).into_iter().collect();
        let (_, _, props) = accepted_connection_with(broker.addr(), &connect(V, "response").props(&props));
        assert_eq!(prop::text(&props, prop::RESPONSE_INFORMATION), expected, "asked {asked:?}");
    }
}

/// Returns each response's packet type, and whether it contains problem information.
#[track_caller]
fn problem_information_by_packet(broker: &Broker, requested: Option<u8>) -> Vec<(&'static str, bool)> {
    let asked: Vec<Prop> = requested.map(prop::request_problem_information).into_iter().collect();
    let packet = connect(V, "").props(&asked);
    let mut results = Vec::new();
    let includes_details = |props: &[Prop]| {
        prop::find(props, prop::REASON_STRING).is_some() || prop::find(props, prop::USER_PROPERTY).is_some()
    };
    let (mut raw, ..) = accepted_connection_with(broker.addr(), &packet);
    for (name, request) in [
        ("PUBACK", publish(V, "$SYS/problem", b"").qos(1, 1).build()),
        ("PUBREC", publish(V, "$SYS/problem", b"").qos(2, 2).build()),
        ("SUBACK", subscribe(V, 3, &[("$share/problem/", 0)])),
        ("PUBREL", vec![Ack::Pubrec.first_byte(), 2, 0, 99]),
        ("PUBCOMP", vec![Ack::Pubrel.first_byte(), 2, 0, 98]),
    ] {
        raw.send(&request);
        match raw.recv(true) {
            Packet::Disconnect { props, .. } => {
                results.push(("DISCONNECT", includes_details(&props)));
                (raw, ..) = accepted_connection_with(broker.addr(), &packet);
            }
            answer => results.push((name, includes_details(answer.props()))),
        }
    }
    results
}

/// A client that opts out of problem information gets reason strings and user properties only on CONNACK, DISCONNECT
/// and PUBLISH [MQTT-3.1.2-29]. Other clients may get them on any packet, and do get some.
#[test]
fn problem_information_is_omitted_on_request() {
    let broker = Broker::start();
    for (packet, has_details) in problem_information_by_packet(&broker, Some(0)) {
        assert!(!has_details || packet == "DISCONNECT", "{packet} includes problem information");
    }
    for requested in [None, Some(1)] {
        let results = problem_information_by_packet(&broker, requested);
        assert!(results.iter().any(|(packet, has_details)| *has_details && *packet != "DISCONNECT"), "{results:?}");
    }
}

/// A message's user properties aren't problem information, so clients that opt out still receive them [MQTT-3.1.2-29].
#[test]
fn message_user_properties_are_always_forwarded() {
    let broker = Broker::start();
    let requested = [prop::request_problem_information(0)];
    let mut client = Client::v5_with(broker.addr(), "problem-user", |c| c.props(&requested));
    client.subscribe("problem-user", 1);
    client.publish_with("problem-user", "x", 1, &[prop::user_property("k", "v")]);
    assert_eq!(prop::user_properties(&client.recv().props), [("k", "v")]);
}
