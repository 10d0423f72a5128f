//! Tests what happens to work started with a credential once that credential is revoked.

use std::{
    io::{Read, Write},
    net::TcpStream,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use primer_harness::{
    Broker, Client, TIMEOUT,
    cli::{self, against},
    http::{self, Http},
    wire::{Will, prop},
};

use super::{
    init::{add_user, site_with},
    login::login,
    test_dir::TestDir,
};

fn site(dir: &TestDir, users: &[&str]) -> Broker {
    let broker = site_with(dir, "[http]\nbind = '127.0.0.1:0'\n");
    for user in users {
        add_user(&broker, &[user, "--permissions", "app"]).text();
    }
    broker
}

fn change_password(broker: &Broker, user: &str) {
    cli::run(&["user", "passwd", user, "-p", &broker.port().to_string()], b"new").assert_stderr(0, &[]);
}

/// Regression: only the username was checked when a message became due, and API keys were not checked at all.
#[test]
#[ignore = "slow"]
fn delayed_messages_are_dropped_with_their_credential() {
    let dir = TestDir::new();
    let mut broker = site(&dir, &["changed", "recreated", "kept"]);
    let publishers = ["publisher", "operator"].map(|role| Http::as_role(&broker, role));
    let mut reader = Client::open(broker.addr(), &login("reader", "kept", "secret").clean(false).session_expiry(60));
    reader.subscribe("late/#", 1);
    reader.disconnect();
    // Nothing may become due before the credentials are revoked.
    let mut first = Client::open(broker.addr(), &login("", "changed", "secret"));
    assert_eq!(first.publish("$delayed/1/other", "creates the queue", 1), 0);
    against(&broker, "queue pause $delayed").text();
    for user in ["changed", "recreated", "kept"] {
        let mut client = Client::open(broker.addr(), &login(user, user, "secret"));
        assert_eq!(client.publish("$delayed/1/late/a", user, 1), 0);
    }
    for (http, payload) in publishers.iter().zip(["removed key", "kept key"]) {
        let body = format!(r#"{{"topic":"$delayed/1/late/a","payload":"{payload}","qos":1}}"#);
        assert!(matches!(http.send(&format!("POST publish {body}")).status, 200 | 202));
    }

    change_password(&broker, "changed");
    against(&broker, "user rm recreated").assert_stderr(0, &[]);
    add_user(&broker, &["recreated", "--permissions", "app"]).text();
    against(&broker, "key rm publisher").assert_stderr(0, &[]);
    broker.restart();
    against(&broker, "queue resume $delayed").text();

    let mut reader = Client::open(broker.addr(), &login("reader", "kept", "secret").clean(false).session_expiry(60));
    assert_eq!([reader.recv().text(), reader.recv().text()], ["kept", "kept key"]);
}

/// Regression: a will restored from the store was no longer tied to its password.
#[test]
#[ignore = "slow"]
fn password_change_discards_will_after_restart() {
    let dir = TestDir::new();
    let mut broker = site(&dir, &["changed", "kept"]);
    for user in ["changed", "kept"] {
        let will = Will::new("gone/a", user.as_bytes()).qos(1).props(&[prop::will_delay_interval(600)]);
        Client::open(broker.addr(), &login(user, user, "secret").clean(false).session_expiry(600).will(will)).abort();
    }
    broker.restart();
    change_password(&broker, "changed");

    let mut reader = Client::open(broker.addr(), &login("reader", "kept", "secret"));
    reader.subscribe("gone/#", 1);
    // A clean start ends the old session, which publishes its will.
    let _changed = Client::open(broker.addr(), &login("changed", "changed", "new"));
    let _kept = Client::open(broker.addr(), &login("kept", "kept", "secret"));
    assert_eq!(reader.recv().text(), "kept");
}

/// Regression: the key was only checked when the headers arrived.
#[test]
fn http_publish_fails_if_key_is_removed_before_body() {
    let dir = TestDir::new();
    let broker = site(&dir, &[]);
    let key = BASE64_STANDARD.encode(against(&broker, "key create stolen --role publisher").text().trim_end());
    let link = http::link(&broker);
    let mut stream =
        TcpStream::connect(link.split('/').nth(2).expect("an address")).expect("failed to connect to the server");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a valid timeout");
    let body = r#"{"topic":"a","payload":"late"}"#;
    let head = format!(
        "POST /api/v5/publish HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {key}\r\nConnection: close\r\n\
         Expect: 100-continue\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).expect("failed to send the headers");
    let mut interim = [0; 25];
    stream.read_exact(&mut interim).expect("100 Continue");
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");

    against(&broker, "key rm stolen").assert_stderr(0, &[]);
    stream.write_all(body.as_bytes()).expect("failed to send the body");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    assert!(response.starts_with("HTTP/1.1 401"), "{response}");
}

#[test]
fn audit_trail_records_query_parameters() {
    let dir = TestDir::new();
    let broker = site(&dir, &[]);
    let http = Http::as_role(&broker, "administrator");
    let node = http.get("nodes")[0]["node"].as_str().expect("a node name").to_owned();
    http.expect(&format!("POST reload?node={node}"), 200, &[]);
    against(&broker, "audit").printed(0, &[&format!("POST /reload node={node}")]);
}
