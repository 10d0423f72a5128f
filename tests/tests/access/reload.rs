//! Tests what happens to connected clients when a reload changes the users.

use std::fs;

use base64::{Engine, engine::general_purpose::STANDARD};
use primer_harness::{Broker, Client, Launch};
use ring::digest::{SHA512, digest};

use crate::access::test_dir::TestDir;

/// Returns a line of a password file, with mosquitto's salted SHA-512.
fn line(user: &str, password: &str) -> String {
    let salt = "0123456789ab";
    let hash = digest(&SHA512, format!("{password}{salt}").as_bytes());
    format!("{user}:$6${}${}\n", STANDARD.encode(salt), STANDARD.encode(hash))
}

fn write(dir: &TestDir, config: &str, users: &[String]) {
    fs::write(dir.path("users"), users.concat()).expect("failed to write the password file");
    fs::write(dir.path("primer.toml"), format!("[access]\npassword_file = 'users'\n{config}")).expect("a file");
}

fn connect(broker: &Broker, name: &str, password: &str) -> Client {
    Client::v5_with(broker.addr(), name, |connect| connect.user(name).password(password.as_bytes()))
}

/// As in mosquitto, a reload disconnects users who were removed. All other users stay connected even if their line
/// changed, since a script that rewrites the whole file gives every user a new salt.
#[test]
fn reload_disconnects_clients_no_longer_authorized() {
    let dir = TestDir::new();
    let users = [line("kept", "1"), line("changed", "2"), line("removed", "3")];
    write(&dir, "users = ['listed:4', 'unlisted:5']\n", &users);
    let mut broker = Launch::new().args(&["--config", &dir.path("primer.toml")]).start();
    let names = [("kept", "1"), ("changed", "2"), ("removed", "3"), ("listed", "4"), ("unlisted", "5")];
    let [mut kept_client, mut changed_client, mut removed_client, mut listed_client, mut unlisted_client] =
        names.map(|(name, password)| connect(&broker, name, password));
    // A 3.1.1 client cannot receive a reason code, but is disconnected too.
    let mut old = Client::v311_with(broker.addr(), "old", |connect| connect.user("removed").password(b"3"));

    write(&dir, "users = ['listed:4']\n", &[line("changed", "other"), line("kept", "1")]);
    broker.sighup_and_wait_for("reloaded configuration access=\"2 users");
    for gone in [&mut removed_client, &mut unlisted_client, &mut changed_client] {
        assert_eq!(gone.expect_closed(), Some(0x87));
    }
    assert_eq!(old.expect_closed(), None);
    for stays in [&mut kept_client, &mut listed_client] {
        stays.ping();
    }
    let _line = broker.wait_for_line("client is no longer authorized to connect; disconnecting");
    connect(&broker, "changed", "other").ping();
}

#[test]
fn disabling_anonymous_access_disconnects_guests() {
    let dir = TestDir::new();
    write(&dir, "allow_anonymous = true\n", &[line("alice", "1")]);
    let mut broker = Launch::new().args(&["--config", &dir.path("primer.toml")]).start();
    let mut guest = Client::v5(broker.addr(), "guest");
    let mut alice = connect(&broker, "alice", "1");
    write(&dir, "allow_anonymous = false\n", &[line("alice", "1")]);
    broker.sighup_and_wait_for("reloaded configuration access=\"1 user");
    assert_eq!(guest.expect_closed(), Some(0x87));
    alice.ping();
}

/// Regression: after a reload removed a listener or gave it an ACL, no rules applied to its clients.
#[test]
fn reload_updates_but_never_removes_listener_acl() {
    use crate::access::login::{NOT_AUTHORIZED, start, write};
    let dir = TestDir::new();
    let port = primer_harness::port::free_port();
    let config = |keys: &str| format!("[listeners.tcp.own]\nbind = '127.0.0.1:{port}'\n{keys}");
    write(&dir, "own.acl", "topic a\n");
    let mut broker = start(&dir, &config("acl_file = 'own.acl'"));
    let mut client = Client::v5(([127, 0, 0, 1], port).into(), "c");
    let mut may_write = |topic| client.publish(topic, "", 1) != NOT_AUTHORIZED;
    assert!(may_write("a") && !may_write("b"));
    write(&dir, "own.acl", "topic b\n");
    broker.sighup_and_wait_for("reloaded configuration");
    assert!(!may_write("a") && may_write("b"));
    write(&dir, "primer.toml", &config(""));
    broker.sighup_and_wait_for("requires a restart");
    assert!(!may_write("a"));
}
