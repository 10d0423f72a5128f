//! A storage card that has become read-only: the broker still delivers stored messages, even after a restart, and
//! rejects requests that need the disk.

use primer_harness::{Broker, Client, Version, eventually};

use crate::durable::fixture::{
    NO_SUBSCRIBERS, QUOTA_EXCEEDED, Stop, broker, broker_with, create_offline_session, end, fetch, payloads,
    persistent_client, settle,
};
use crate::durable::mount::Mount;

/// More messages than a session keeps in memory.
const MESSAGES: usize = 600;

fn filled(card: &Mount) -> (Broker, Vec<String>) {
    fill(broker_with(&["--data", &card.path().join("data").to_string_lossy()]))
}

fn fill(broker: Broker) -> (Broker, Vec<String>) {
    for (id, qos) in [("away-1", 1), ("away-2", 2), ("away-3", 1)] {
        create_offline_session(broker.addr(), Version::V5, id, "in", qos);
    }
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let sent: Vec<_> = (0..MESSAGES).map(|number| number.to_string()).collect();
    for text in &sent {
        publisher.publish("in", text, 2);
    }
    publisher.publish_retained("state", "kept", 1);
    settle(&broker);
    (broker, sent)
}

fn assert_serves(broker: &Broker, id: &str, sent: &[String]) {
    assert_eq!(payloads(&fetch(broker.addr(), Version::V5, id, MESSAGES)), sent);
    let mut client = persistent_client(broker.addr(), Version::V5, id);
    assert_eq!(client.subscribe("in", 1), 1, "an existing subscription must be accepted");
    assert_eq!(client.subscribe("new", 1), QUOTA_EXCEEDED);
    let mut guest = Client::v5(broker.addr(), "guest");
    guest.subscribe("state", 1);
    assert_eq!(guest.recv().text(), "kept");
    guest.subscribe("live", 1);
    let mut publisher = Client::v5(broker.addr(), "publisher");
    assert!(publisher.publish("in", "new", 1) >= 0x80, "a publish to a persistent session must be rejected");
    assert!(
        [0, NO_SUBSCRIBERS].contains(&publisher.publish("live", "passes", 1)),
        "a publish that needs no disk write must succeed"
    );
    assert_eq!(guest.recv().text(), "passes");
    let _line = broker.wait_for_line("disk is not writable");
}

#[test]
#[ignore = "needs root, to mount a file system"]
fn broker_starts_on_read_only_disk_and_delivers_backlog() {
    let card = Mount::tmpfs("size=64m");
    for stop in Stop::BOTH {
        let (mut broker, sent) = filled(&card);
        end(&mut broker, stop);
        card.remount("ro");
        broker.start_again();
        assert_serves(&broker, "away-1", &sent);
        assert_serves(&broker, "away-2", &sent);
        let _line = broker.wait_for_line("data directory is read-only");
        end(&mut broker, stop);
        card.remount("rw");
        broker.start_again();
        assert_eq!(
            payloads(&fetch(broker.addr(), Version::V5, "away-3", MESSAGES)),
            sent,
            "the backlog must be unchanged"
        );
        drop(broker);
        std::fs::remove_dir_all(card.path().join("data")).expect("failed to remove the data directory");
    }
}

/// The kernel makes the file system read-only while the broker runs, as it does when a card reports errors.
#[test]
#[ignore = "needs root, to mount a file system"]
fn backlog_is_delivered_after_disk_turns_read_only() {
    let card = Mount::card();
    let (mut broker, sent) = filled(&card);
    card.fail();
    assert_serves(&broker, "away-1", &sent);
    assert_serves(&broker, "away-2", &sent);
    end(&mut broker, Stop::Kill);
    broker.start_again();
    assert_serves(&broker, "away-3", &sent);
}

/// Regression: after write errors on a file system that stayed writable, the last file couldn't be reopened and its
/// messages weren't delivered. Hitting a file size limit even killed the process.
#[test]
#[ignore = "slow"]
fn backlog_is_delivered_while_writes_fail() {
    let (broker, sent) = fill(broker());
    broker.fail_writes(true);
    let mut publisher = Client::v5(broker.addr(), "");
    assert_eq!(publisher.publish("in", "refused", 1), 0x83);
    for id in ["away-1", "away-2"] {
        assert_eq!(payloads(&fetch(broker.addr(), Version::V5, id, MESSAGES)), sent);
    }
    broker.fail_writes(false);
    eventually("the disk accepts writes again", || publisher.publish("in", "last", 1) == 0);
    assert_eq!(
        payloads(&fetch(broker.addr(), Version::V5, "away-3", MESSAGES + 1)),
        [sent, vec!["last".to_owned()]].concat()
    );
}
