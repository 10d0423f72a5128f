//! Import of the retained messages of a running mosquitto: `primer import --from`.

use std::net::SocketAddr;

use primer_harness::wire::{Connect, prop};
use primer_harness::{Broker, Client, Publish, Version, ran};

use super::{Place, Running, add_marker, peers};

/// Number of retained messages. mosquitto queues fewer for a subscriber at QoS 1, and silently drops the rest.
const MANY: usize = 2_500;

/// Returns the QoS of a message. Most have QoS 0, because mosquitto acknowledges slowly (no TCP_NODELAY).
fn qos(number: usize) -> u8 {
    match number % 100 {
        0 => 1,
        50 => 2,
        _ => 0,
    }
}

fn publisher(place: &Place) -> Client {
    let address = SocketAddr::from(([127, 0, 0, 1], place.plain));
    Client::v5_with(address, "filler", |connect: Connect| connect.user("boiler").password(b"hot"))
}

/// Returns all retained messages below a filter, as `primer sub` prints them: topic, QoS, payload, properties.
fn shown(words: &[&str], filter: &str) -> Vec<String> {
    let format = ["-V", "5", "-q", "2", "-t", filter, "--retained-only", "-W", "3", "-F", "%t|%q|%r|%x|%C|%P|%R|%D"];
    let ran = ran::run(&[&["sub"], words, &format].concat(), b"");
    let mut lines: Vec<String> = ran.stdout.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
#[ignore = "needs mosquitto"]
fn retained_messages_come_along_with_all_that_they_have() {
    let place = Place::new();
    add_marker(&place);
    let mut mosquitto = peers::command("mosquitto");
    mosquitto.args(["-c", &place.arg("mosquitto.conf")]);
    let broker = Running::start(mosquitto, &place, "mosquitto.log");
    let mut client = publisher(&place);
    for number in 0..MANY {
        client.publish_retained(&format!("plant/boiler/many/{number}"), format!("{number}"), qos(number));
    }
    let odd = Publish {
        version: Version::V5,
        dup: false,
        qos: 2,
        retain: true,
        topic: "plant/boiler/odd one/a b  c ü".to_owned(),
        pid: None,
        props: vec![
            prop::content_type("text/plain"),
            prop::response_topic("answers here"),
            prop::correlation_data(b"order 7"),
            prop::user_property("unit", "bar and more"),
            prop::message_expiry_interval(86_400),
        ],
        payload: b"two\nlines \0 and more\n".to_vec(),
    };
    client.publish_packet(odd, 2);
    client.disconnect();

    // Import over TLS, as a user who may read everything.
    let data = place.arg("primer-data");
    let ca = place.arg("ca.crt");
    let from = format!("mqtts://localhost:{}", place.secure);
    let words = ["import", "--from", &from, "--cafile", &ca, "-u", "reader", "-P", "all of it", "--data", &data];
    let ran = ran::run(&words, b"");
    assert_eq!((ran.code, &*ran.stdout), (Some(0), &*format!("{} retained messages copied\n", MANY + 1)), "{ran:?}");
    let port = place.plain.to_string();
    let there = shown(&["-p", &port, "-u", "reader", "-P", "all of it"], "plant/boiler/odd one/#");
    // A filter without retained messages copies nothing, and an unknown user is refused.
    let part = place.arg("part.jsonl");
    let from = format!("mqtt://boiler:hot@127.0.0.1:{port}/clients/#");
    let ran = ran::run(&["import", "--from", &from, "-o", &part], b"");
    assert_eq!((ran.code, &*ran.stdout), (Some(0), "0 retained messages copied\n"), "{ran:?}");
    let ran = ran::run(&["import", "--from", &format!("mqtt://nobody:x@127.0.0.1:{port}"), "--data", &data], b"");
    ran.failed(1, &["refused", "-u, -P"]);
    drop(broker);

    let primer = Broker::with_args(&["--data", &data]);
    let port = primer.port().to_string();
    assert_eq!(shown(&["-p", &port], "plant/boiler/odd one/#"), there);
    assert_eq!(there.len(), 1, "{there:?}");
    // Each message has the QoS of its publish.
    let mut client = Client::v5(primer.addr(), "counts");
    client.subscribe("plant/boiler/many/#", 2);
    for message in client.recv_publishes(MANY) {
        let number: usize = String::from_utf8(message.payload).unwrap().parse().unwrap();
        assert_eq!((message.topic, message.qos), (format!("plant/boiler/many/{number}"), qos(number)));
    }
}
