//! Traces of packets and of topics.

use std::io::{BufRead, BufReader};

use primer_harness::{Broker, Client, ran};

use crate::inspect::fixture::primer;

/// Returns the lines of a command while a client connects and gets a message.
fn lines(command: &[&str]) -> String {
    let broker = Broker::start();
    let mut child = ran::start(&[command, &["--for", "30", "-p", &broker.port().to_string()]].concat());
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    lines.find(|line| line.contains("tracing panel")).expect("the trace begins");
    let mut panel = Client::v5_with(broker.addr(), "panel", |connect| connect.user("u").password(b"hunter2"));
    panel.subscribe("a", 1);
    Client::v5(broker.addr(), "plc").publish("a", "red\x1b[31m", 1);
    panel.recv();
    let before = lines.take_while(|line| !line.contains("PUBACK")).collect();
    child.kill().and_then(|()| child.wait()).expect("the child exists");
    before
}

#[test]
fn a_trace_shows_packets_without_passwords_and_control_characters() {
    let text = lines(&["trace", "panel"]);
    assert!(["CONNECT", "SUBACK", "PUBLISH"].iter().all(|word| text.contains(word)), "{text}");
    assert!(!text.contains("hunter2") && !text.contains('\x1b'), "{text}");
}

#[test]
fn a_message_is_followed_from_its_publisher() {
    let text = lines(&["why", "panel", "a", "--follow"]);
    assert!(text.contains("published by plc") && text.contains("PUBLISH") && !text.contains("SUBACK"), "{text}");
}

#[test]
fn a_trace_ends_by_itself() {
    primer(&Broker::start(), "trace a --for 100ms").printed(0, &["tracing a"]);
}
