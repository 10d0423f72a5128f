//! Tests that errors for failed and rejected connections name the problem, the broker and a fix.

use primer_harness::port::free_port;

use crate::client::fake::{self, CONNECT, SUBSCRIBE};
use crate::client::fixture::{client_command, end, start};

#[test]
fn connack_error_shows_broker_reason_and_hint() {
    for (answer, version, user, code, words) in [
        (
            &b"\x20\x02\x00\x05"[..],
            "311",
            None,
            5,
            &["connection: not authorized\nhint: specify a user name", "-u NAME"][..],
        ),
        (b"\x20\x02\x00\x04", "311", Some("me"), 4, &["bad user name or password\nhint: check the user name (`-u`)"]),
        (
            b"\x20\x02\x00\x01",
            "311",
            None,
            1,
            &["unacceptable protocol version\nhint: try a different MQTT version with `-V 5`"],
        ),
        (b"\x20\x02\x00\x02", "31", None, 2, &["identifier rejected\nhint: specify a different client ID with `-i"]),
        (b"\x20\x02\x00\x03", "311", None, 3, &["broker unavailable\nhint: try again later"]),
        (b"\x20\x03\x00\x87\x00", "5", None, 135, &["connection: not authorized\nhint: specify a user name"]),
        (b"\x20\x08\x00\x8a\x05\x1f\x00\x02no", "5", None, 138, &["refused the connection: banned (no)"]),
        (b"\x20\x03\x00\x84\x00", "5", None, 132, &["does not support MQTT 5.0; try `-V 311`"]),
        (b"\x20\x02\x00\x01", "5", None, 132, &["does not support MQTT 5.0; try `-V 311`"]),
    ] {
        let port = fake::broker(Vec::leak(vec![(CONNECT, answer)]));
        let mut args = vec!["-V", version, "-t", "a", "-m", "x"];
        args.extend(user.map(|user| ["-u", user]).into_iter().flatten());
        let output = end(start(&mut client_command(port, "pub", &args)), b"");
        output.failed(code, words);
        output.failed(code, &[&format!("error: 127.0.0.1:{port} refused the connection: ")]);
    }
}

#[test]
fn unreachable_broker_is_named_in_error() {
    let port = free_port();
    for (tool, args) in
        [("pub", &["-t", "a", "-m", "x"][..]), ("sub", &["-t", "a"]), ("rr", &["-t", "a", "-e", "b", "-n"])]
    {
        let output = end(start(&mut client_command(port, tool, args)), b"");
        let message = format!("failed to connect to 127.0.0.1:{port}: connection refused");
        output.failed(1, &[&message, "hint: check that the broker is running", "`-h` and `-p`"]);
    }
}

#[test]
fn connection_lost_before_ack_exits_with_error() {
    // The script expects a SUBSCRIBE, so the fake broker closes the connection on the PUBLISH.
    let port = fake::broker(&[(CONNECT, b"\x20\x02\x00\x00"), (SUBSCRIBE, b"")]);
    let output = end(start(&mut client_command(port, "pub", &["-V", "311", "-t", "a", "-m", "x", "-q", "1"])), b"");
    output.failed(7, &["lost connection to ", "hint: the broker's ACL may deny this publish"]);
}

#[test]
fn non_mqtt_server_reports_protocol_error() {
    let port = fake::broker(&[(CONNECT, b"HTTP/1.1 400 Bad Request\r\n\r\n")]);
    let output = end(start(&mut client_command(port, "sub", &["-t", "a"])), b"");
    output.failed(2, &["protocol error from "]);
}

#[test]
fn tls_port_is_detected_with_hint() {
    let port = fake::broker(&[(CONNECT, b"\x15\x03\x03\x00\x02\x02\x32")]);
    for (tool, args) in
        [("pub", &["-t", "a", "-m", "x"][..]), ("sub", &["-t", "a"]), ("rr", &["-t", "a", "-e", "b", "-n"])]
    {
        let output = end(start(&mut client_command(port, tool, args)), b"");
        output.failed(2, &["appears to require TLS\nhint: enable TLS with `--cafile` or `--tls-use-os-certs`\n"]);
    }
}

#[test]
fn close_before_connack_hints_at_tls() {
    let port = fake::broker(&[(0, b"")]);
    let output = end(start(&mut client_command(port, "pub", &["-t", "a", "-m", "x"])), b"");
    output.failed(
        7,
        &["before CONNACK\nhint: if this is a TLS port, enable TLS with `--cafile` or `--tls-use-os-certs`"],
    );
}

#[test]
fn invalid_arguments_are_reported_with_help_hint() {
    let output = end(start(&mut client_command(1, "sub", &["-t", "a", "--bogus"])), b"");
    output.failed(2, &["'--bogus'", "--help"]);
    let output = end(start(&mut client_command(1, "pub", &["-t", "a", "-n", "--cafile", "/no/ca.pem"])), b"");
    output.failed(1, &["`--cafile` /no/ca.pem: "]);
}
