//! Listeners on Unix sockets.

use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;

use crate::transports::fixture::{TestDir, assert_publish_delivered};

const CONFIG: &str = "[listeners.unix.local]\nbind = 'primer.sock'\nmode = '0660'\n";

#[test]
fn unix_socket_accepts_clients_and_is_removed_on_exit() {
    let dir = TestDir::new();
    let mut broker = dir.serve(CONFIG);
    let path = dir.arg("primer.sock");
    assert_publish_delivered(&broker, &["--unix", &path]);
    let mode = std::fs::metadata(&path).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o660);
    broker.restart(); // kill -9 leaves the socket, and the next start replaces it
    assert_publish_delivered(&broker, &["--unix", &path]);
    broker.terminate();
    assert!(broker.wait(primer_harness::TIMEOUT).is_some_and(|status| status.success()));
    assert!(!std::path::Path::new(&path).exists());
}

/// A client that can reach the socket is local, so it may send commands.
#[test]
fn unix_socket_accepts_commands() {
    let dir = TestDir::new();
    let broker = dir.serve(CONFIG);
    let mut stream = UnixStream::connect(dir.arg("primer.sock")).unwrap();
    stream.set_read_timeout(Some(primer_harness::TIMEOUT)).unwrap();
    stream.write_all(b"\x10\x10\0\x04MQTT\x04\x02\0\x3c\0\x04unix").unwrap();
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).unwrap();
    assert_eq!(connack, [0x20, 2, 0, 0]);
    let request = br#"{"commands":[{"command":"listQueues"}]}"#;
    let mut publish = vec![0x32, 0, 0, 17];
    publish.extend_from_slice(b"$CONTROL/queue/v1\0\x01");
    publish.extend_from_slice(request);
    publish[1] = u8::try_from(publish.len() - 2).unwrap();
    stream.write_all(&publish).unwrap();
    stream.read_exact(&mut connack).unwrap();
    assert_eq!(connack, [0x40, 2, 0, 1]);
    drop(broker);
}

/// Regression: the harness returned as soon as the TCP port was open, before the broker had bound its other listeners.
#[test]
#[ignore = "needs strace"]
fn unix_socket_is_bound_before_broker_reports_ready() {
    let dir = TestDir::new();
    let delay = "strace -D -f -o /dev/null -e trace=bind -e inject=bind:delay_enter=300ms";
    let primer = primer_harness::program::command().get_program().display().to_string();
    let script = dir.path().join("slow-bind");
    std::fs::write(&script, format!("#!/bin/sh\nexec {delay} '{primer}' \"$@\"\n")).unwrap();
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755)).unwrap();
    let _broker = dir.launch(CONFIG).program(&script).start();
    UnixStream::connect(dir.arg("primer.sock")).unwrap();
}

#[test]
fn regular_file_at_socket_path_is_not_replaced() {
    let dir = TestDir::new();
    std::fs::write(dir.path().join("primer.sock"), "mine").unwrap();
    let story = dir.launch(CONFIG).refusal();
    assert!(story.contains("unix:local") && story.contains("primer.sock") && story.contains("not a socket"), "{story}");
    assert_eq!(std::fs::read_to_string(dir.path().join("primer.sock")).unwrap(), "mine");
}
