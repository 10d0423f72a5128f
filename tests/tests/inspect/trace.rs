//! Packet and topic traces.

use std::io::{BufRead, BufReader};

use primer_harness::{
    Broker, Client, Version, cli,
    wire::{Will, connect},
};

use crate::inspect::fixture::{primer, with_acl};

/// Returns a command's output while a client connects and receives a message.
fn lines(command: &[&str]) -> String {
    let broker = Broker::start();
    let mut child = cli::start(&[command, &["--for", "30", "-p", &broker.port().to_string()]].concat());
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    lines.find(|line| line.contains("tracing panel")).expect("the trace must start");
    let mut panel = Client::v5_with(broker.addr(), "panel", |connect| connect.user("u").password(b"hunter2"));
    panel.subscribe("a", 1);
    Client::v5(broker.addr(), "plc").publish("a", "red\x1b[31m", 1);
    panel.recv();
    let before = lines.take_while(|line| !line.contains("PUBACK")).collect();
    child.kill().and_then(|()| child.wait()).expect("failed to kill the child process");
    before
}

#[test]
fn trace_omits_passwords_and_control_characters() {
    let text = lines(&["trace", "panel"]);
    assert!(["CONNECT", "SUBACK", "PUBLISH"].iter().all(|word| text.contains(word)), "{text}");
    assert!(!text.contains("hunter2") && !text.contains('\x1b'), "{text}");
}

#[test]
fn why_follow_tracks_message_from_publisher() {
    let text = lines(&["why", "panel", "a", "--follow"]);
    assert!(text.contains("published by plc") && text.contains("PUBLISH") && !text.contains("SUBACK"), "{text}");
}

#[test]
fn trace_and_log_name_denied_will_topic() {
    const REASON: &str = r#"not authorized to publish to will topic "plug/1/lwt""#;
    let broker = with_acl("topic readwrite $CONTROL/#\n");
    let mut child = cli::start(&["trace", "plug", "--for", "30", "-p", &broker.port().to_string()]);
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
    lines.find(|line| line.contains("tracing plug")).expect("the trace must start");
    let plug = connect(Version::V311, "plug").will(Will::new("plug/1/lwt", b"offline"));
    assert!(Client::try_open(broker.addr(), &plug).is_err());
    let traced = lines.find(|line| line.contains("rejected (plug)"));
    child.kill().and_then(|()| child.wait()).expect("failed to kill the child process");
    assert!(traced.as_ref().is_some_and(|line| line.contains(REASON)), "{traced:?}");

    let denied = broker.wait_for_line("denied: not authorized");
    assert!(denied.contains(REASON), "{denied}");
    let in_span = broker.wait_for_line(r#"client="plug"}: not authorized to publish to will topic"#);
    assert!(in_span.contains("connection{peer=127.0.0.1:") && in_span.contains(r#"topic="plug/1/lwt""#), "{in_span}");
}

#[test]
fn trace_stops_after_duration() {
    primer(&Broker::start(), "trace a --for 100ms").printed(0, &["tracing a"]);
}

#[test]
fn trace_notes_unknown_client_id() {
    let broker = Broker::start();
    let _plug = Client::v5_with(broker.addr(), "DVES_1", |connect| connect.user("plug"));
    primer(&broker, "trace plug --for 100ms")
        .assert_stderr(0, &["note: no client has the ID \"plug\"", "its clients: DVES_1"]);
    primer(&broker, "trace nobody --for 100ms").assert_stderr(0, &["note: no client has the ID", "primer client ls"]);
    assert!(primer(&broker, "trace DVES_1 --for 100ms").text().contains("tracing DVES_1"));
}
