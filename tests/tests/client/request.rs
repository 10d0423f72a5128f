//! Tests that `primer rr` sends a request and recognizes its response.

use primer_harness::wire::prop;
use primer_harness::{Broker, Client};

use crate::client::fake::{self, CONNECT, SUBSCRIBE};
use crate::client::fixture::{client_command, end, start};

#[test]
fn response_is_matched_by_correlation_data() {
    let broker = Broker::start();
    let mut responder = Client::v5(broker.addr(), "responder");
    responder.subscribe("ask", 1);
    let child =
        start(&mut client_command(broker.port(), "rr", &["-t", "ask", "-e", "answer", "-m", "what?", "-q", "1", "-v"]));
    let request = responder.recv();
    assert_eq!(request.payload, b"what?");
    assert_eq!(prop::text(&request.props, prop::RESPONSE_TOPIC), Some("answer"));
    let correlation = request.props.iter().find(|prop| prop.id == prop::CORRELATION_DATA).cloned();
    let correlation = correlation.expect("correlation data");
    let other = prop::correlation_data(b"of another request");
    responder.publish_with("answer", "not this", 1, &[other]);
    responder.publish_with("answer", "this", 1, &[correlation]);
    assert_eq!(end(child, b"").text(), "answer this\n");
}

#[test]
fn response_without_correlation_data_is_accepted() {
    let broker = Broker::start();
    let mut responder = Client::v311(broker.addr(), "responder");
    responder.subscribe("ask", 0);
    for version in ["311", "5"] {
        let args = ["-V", version, "-t", "ask", "-e", "answer", "-s"];
        let child = start(&mut client_command(broker.port(), "rr", &args));
        let waiting = std::thread::spawn(move || end(child, b"from stdin"));
        assert_eq!(responder.recv().payload, b"from stdin");
        responder.publish("answer", "plain", 0);
        assert_eq!(waiting.join().expect("its end").text(), "plain\n");
    }
}

#[test]
fn missing_response_exits_with_timeout_code() {
    let broker = Broker::start();
    let output =
        end(start(&mut client_command(broker.port(), "rr", &["-t", "ask", "-e", "answer", "-n", "-W", "1"])), b"");
    output.failed(27, &["timed out"]);
}

#[test]
fn denied_response_topic_is_reported() {
    let port = fake::broker(&[(CONNECT, b"\x20\x03\x00\x00\x00"), (SUBSCRIBE, b"\x90\x04\x00\x01\x00\x87")]);
    let output = end(start(&mut client_command(port, "rr", &["-t", "ask", "-e", "answer", "-n"])), b"");
    output.failed(1, &["rejected the subscription to \"answer\" (not authorized)"]);
}
