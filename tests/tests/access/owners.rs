//! Tests session ownership: other users cannot take over a session, close its connection or receive its messages.

use std::fs;

use primer_harness::wire::{Connect, Version, Will, connect};
use primer_harness::{Broker, Client, Launch, race};

use crate::access::test_dir::TestDir;

const CLIENT_IDENTIFIER_NOT_VALID: u8 = 0x85;

/// Starts a broker with a store and these users, whose passwords equal their names.
fn start(dir: &TestDir, users: &str, rest: &str) -> Broker {
    write(dir, users, rest);
    Launch::new().args(&["--config", &dir.path("primer.toml"), "--data", &dir.path("data")]).start()
}

fn write(dir: &TestDir, users: &str, rest: &str) {
    let users: Vec<String> = users.split(' ').map(|name| format!("'{name}:{name}'")).collect();
    let config = format!("[access]\nusers = [{}]\n{rest}", users.join(", "));
    fs::write(dir.path("primer.toml"), config).expect("a file");
}

/// Returns a CONNECT for `user` with a persistent session.
fn connect_as_user(version: Version, client_id: &str, user: &str) -> Connect {
    let connect = connect(version, client_id).clean(false).user(user).password(user.as_bytes());
    if version.is_v5() { connect.session_expiry(600) } else { connect }
}

fn refused(broker: &Broker, connect: &Connect) -> Option<u8> {
    match Client::try_open(broker.addr(), connect) {
        Ok(_) => panic!("the connection was unexpectedly accepted"),
        Err(refused) => refused.code,
    }
}

/// Regression: a user could take over any other user's session, along with its queued messages.
#[test]
fn other_user_cannot_take_over_session() {
    let dir = TestDir::new();
    let mut broker = start(&dir, "alice mallory", "");
    let mut alice = Client::open(broker.addr(), &connect_as_user(Version::V5, "meter-7", "alice"));
    alice.subscribe("bills", 1);
    assert_eq!(
        refused(&broker, &connect_as_user(Version::V5, "meter-7", "mallory")),
        Some(CLIENT_IDENTIFIER_NOT_VALID)
    );
    assert_eq!(refused(&broker, &connect_as_user(Version::V311, "meter-7", "mallory")), Some(2));
    let line = broker.wait_for_line(r#"client="meter-7" user="mallory"}: session belongs to another user"#);
    assert!(line.contains(r#"owner="alice""#), "{line}");
    alice.ping(); // the connection was not affected
    alice.disconnect();
    let mut mallory = Client::open(broker.addr(), &connect_as_user(Version::V5, "other", "mallory"));
    assert_eq!(mallory.publish("bills", "12.50", 1), 0);
    for _ in 0..2 {
        // A clean start, which would end the session, is rejected too.
        let clean = connect_as_user(Version::V5, "meter-7", "mallory").clean(true);
        assert_eq!(refused(&broker, &clean), Some(CLIENT_IDENTIFIER_NOT_VALID));
        broker.restart();
    }
    let mut alice = Client::open(broker.addr(), &connect_as_user(Version::V5, "meter-7", "alice"));
    assert_eq!(alice.recv().text(), "12.50");
}

/// A session whose user no longer exists passes to the next user who connects to it, so a site can rename its users.
#[test]
fn session_of_removed_user_passes_to_next_user() {
    let dir = TestDir::new();
    let mut broker = start(&dir, "shared own", "");
    let mut device = Client::open(broker.addr(), &connect_as_user(Version::V311, "pump-7", "shared"));
    device.subscribe("cmd", 1);
    device.disconnect();
    assert_eq!(refused(&broker, &connect_as_user(Version::V311, "pump-7", "own")), Some(2));
    write(&dir, "own next", "");
    broker.sighup_and_wait_for("reloaded configuration");
    let device = Client::open(broker.addr(), &connect_as_user(Version::V311, "pump-7", "own"));
    assert!(device.session_present());
    device.disconnect();
    // With `share_sessions`, any user may take over a session. Operators enable it while migrating devices to new
    // users.
    assert_eq!(refused(&broker, &connect_as_user(Version::V311, "pump-7", "next")), Some(2));
    write(&dir, "own next", "share_sessions = true\n");
    broker.sighup_and_wait_for("reloaded configuration");
    assert!(Client::open(broker.addr(), &connect_as_user(Version::V311, "pump-7", "next")).session_present());
}

/// A client ID that equals a username belongs to that user. Another user who connects with it first cannot lock the
/// owner out.
#[test]
fn client_id_matching_username_belongs_to_that_user() {
    let dir = TestDir::new();
    let broker = start(&dir, "meter-7 mallory", "");
    let mut mallory = Client::open(broker.addr(), &connect_as_user(Version::V5, "meter-7", "mallory"));
    let mut meter = Client::open(broker.addr(), &connect_as_user(Version::V5, "meter-7", "meter-7"));
    assert_eq!(mallory.expect_closed(), Some(0x8e));
    meter.ping();
    assert_eq!(
        refused(&broker, &connect_as_user(Version::V5, "meter-7", "mallory")),
        Some(CLIENT_IDENTIFIER_NOT_VALID)
    );
}

/// As in mosquitto, the username replaces the client ID.
#[test]
fn listener_can_use_username_as_client_id() {
    let dir = TestDir::new();
    let listener = "[listeners.tcp.default]\nbind = '127.0.0.1:0'\nuse_username_as_clientid = true\n";
    let broker = start(&dir, "alice bob", &format!("allow_anonymous = true\n{listener}"));
    let mut alice = Client::open(broker.addr(), &connect_as_user(Version::V5, "same", "alice"));
    let mut bob = Client::open(broker.addr(), &connect_as_user(Version::V5, "same", "bob"));
    alice.ping();
    bob.ping();
    let mut again = Client::open(broker.addr(), &connect_as_user(Version::V311, "another", "alice"));
    assert_eq!(alice.expect_closed(), Some(0x8e));
    again.ping();
    assert_eq!(refused(&broker, &connect(Version::V5, "nameless")), Some(0x87));
}

const RULES: &str = "user writer\ntopic write #\nuser reader\ntopic read #\n";

/// Wills and delayed messages are published only if the client still has permission at that time. The broker used to
/// check only once, on receipt.
#[test]
fn revoked_permissions_apply_to_wills_and_delayed_messages() {
    race(1, |timer| {
        let dir = TestDir::new();
        let rules = |text: &str| fs::write(dir.path("acl"), text).expect("a file");
        rules(RULES);
        let mut broker = start(&dir, "writer reader", "acl_file = 'acl'\n");
        let mut reader = Client::open(broker.addr(), &connect_as_user(Version::V5, "reader", "reader"));
        reader.subscribe("#", 1);
        reader.disconnect();
        let leave = |broker: &Broker, client_id: &str, seconds: u32| {
            let will = Will::new(&format!("will/{client_id}"), b"gone").qos(1);
            let connect = connect(Version::V5, client_id).user("writer").password(b"writer");
            let connect = connect.clean(false).session_expiry(seconds).will(will);
            let mut writer = Client::open(broker.addr(), &connect);
            assert_eq!(writer.publish(&format!("$delayed/{}/late/a", timer.seconds), client_id, 1), 0);
            assert_eq!(writer.publish(&format!("$delayed/{}/late/b", timer.seconds), client_id, 1), 0);
            writer
        };
        // Restart while the clients are connected: one session persists, the other ends with its connection.
        timer.before_expiry(|| {
            let connected = [leave(&broker, "stays", 600), leave(&broker, "goes", 0)];
            broker.kill9();
            drop(connected);
        })?;
        rules("user writer\ntopic write late/b\nuser reader\ntopic read #\n");
        std::thread::sleep(timer.duration());
        broker.start_again();
        let mut reader = Client::open(broker.addr(), &connect_as_user(Version::V5, "reader", "reader"));
        let mut received: Vec<(String, String)> =
            reader.recv_publishes(2).iter().map(|message| (message.topic.clone(), message.text())).collect();
        received.sort();
        assert_eq!(received, [("late/b".to_owned(), "goes".to_owned()), ("late/b".to_owned(), "stays".to_owned())]);
        reader.expect_no_publish_before_ping();
        // Repeat with a reload instead of a restart.
        rules(RULES);
        broker.sighup_and_wait_for("reloaded configuration");
        timer.before_expiry(|| {
            let writer = leave(&broker, "here", 600);
            rules("user writer\ntopic write nothing\nuser reader\ntopic read #\n");
            broker.sighup_and_wait_for("reloaded configuration");
            writer.abort();
        })?;
        std::thread::sleep(timer.duration());
        let _line = broker.wait_for_line(r#"dropping delayed message client="here" topic="late/b""#);
        reader.expect_no_publish_before_ping();
        Some(())
    });
}
