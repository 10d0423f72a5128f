//! A disk that fills up before the broker reaches its disk limit, simulated with a small in-memory file system.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use primer_harness::sys::await_sys;
use primer_harness::wire::Will;
use primer_harness::{Broker, Client, Version};

use crate::durable::disk_limit::{assert_drains, fill, numbered};
use crate::durable::fixture::{
    QUOTA_EXCEEDED, Stop, broker_with, create_offline_session, end, persistent_client, stop_and_restart,
    wait_for_condition,
};
use crate::durable::mount::Mount;

/// A 64 MB disk that is partly filled with other data, and a broker with a 1 GB disk limit.
struct SmallDisk {
    // Field order matters: the broker must exit before its disk is unmounted.
    broker: Broker,
    mount: Mount,
}

impl SmallDisk {
    #[track_caller]
    fn new(overflow: &str, ballast_bytes: usize) -> Self {
        let mount = Mount::tmpfs("size=64m");
        let data = mount.path().join("data");
        fs::write(mount.path().join("ballast"), vec![1; ballast_bytes]).expect("ballast");
        let data = data.to_str().expect("a path");
        let limit = ["--disk-limit", "1G", "--set", "sys.interval=1"];
        let broker =
            broker_with(&[&["--data", data, "--set", &format!("sessions.overflow={overflow}")], &limit[..]].concat());
        create_offline_session(broker.addr(), Version::V5, "sleeper", "full", 1);
        Self { broker, mount }
    }

    fn segments(&self) -> usize {
        self.files().keys().filter(|name| Path::new(name).extension() == Some("redb".as_ref())).count()
    }

    /// Returns the size in bytes of each of the broker's files, by name.
    fn files(&self) -> BTreeMap<OsString, u64> {
        let files = fs::read_dir(self.mount.path().join("data")).expect("failed to read the data directory").flatten();
        files.map(|file| (file.file_name(), file.metadata().map_or(0, |about| about.len()))).collect()
    }

    /// Fills the disk to the last byte, like another program's runaway log.
    fn exhaust_disk_space(&self) {
        let file = fs::OpenOptions::new().append(true).open(self.mount.path().join("ballast"));
        let written = std::io::copy(&mut std::io::repeat(1), &mut file.expect("the ballast"));
        assert_eq!(written.map_err(|error| error.kind()), Err(std::io::ErrorKind::StorageFull));
    }

    fn drop_ballast(&self) {
        fs::remove_file(self.mount.path().join("ballast")).expect("the ballast");
    }
}

/// Asserts that clients that don't need the disk are still served.
#[track_caller]
fn assert_served(broker: &Broker) {
    let mut live = Client::v5(broker.addr(), "live");
    live.subscribe("live", 1);
    for number in 0..20 {
        assert_eq!(live.publish("live", number.to_string(), 1 + number % 2), 0);
        assert_eq!(live.recv().text(), number.to_string());
    }
    live.ping();
    live.disconnect();
}

/// The broker recovers without a restart when another program frees disk space.
#[test]
#[ignore = "needs root, to mount a file system"]
fn full_disk_rejects_publishes_until_space_is_freed() {
    let mut small = SmallDisk::new("drop-oldest", 30 << 20);
    let mut publisher = Client::v5(small.broker.addr(), "publisher");
    let accepted = fill(&mut publisher, "full", 0);
    assert!(accepted.len() > 100, "only {} messages fit in 34 MB", accepted.len());
    assert_eq!(publisher.publish("full", numbered(0), 1), QUOTA_EXCEEDED);
    assert_served(&small.broker);
    await_sys(&small.broker, "drops/disk_full", |count| count > 0);
    small.drop_ballast();
    wait_for_condition("the disk is taken up again", Duration::from_secs(10), || {
        publisher.publish("full", numbered(10_000), 1) == 0
    });
    let more = fill(&mut publisher, "full", 10_001);
    assert!(more.len() > 100, "only {} messages fit in the extra 30 MB", more.len());
    println!("a disk of 64 MB: {} messages, and {} when there was more room", accepted.len(), more.len());
    let wanted = [accepted, vec![10_000], more].concat();
    stop_and_restart(&mut small.broker, Stop::Kill);
    assert_drains(&small.broker, "sleeper", &wanted);
}

/// A broker that was stopped on a full disk restarts with all acknowledged messages. Once they have been consumed, it
/// accepts new ones.
#[test]
#[ignore = "needs root, to mount a file system"]
fn restart_on_full_disk_keeps_acked_messages() {
    for stop in Stop::BOTH {
        let mut small = SmallDisk::new("reject", 20 << 20);
        let mut publisher = Client::v5(small.broker.addr(), "publisher");
        let accepted = fill(&mut publisher, "full", 0);
        stop_and_restart(&mut small.broker, stop);
        assert_served(&small.broker);
        let mut publisher = Client::v5(small.broker.addr(), "publisher");
        let more = fill(&mut publisher, "full", 10_000);
        stop_and_restart(&mut small.broker, stop);
        assert_drains(&small.broker, "sleeper", &[accepted, more].concat());
        small.drop_ballast();
        let mut publisher = Client::v5(small.broker.addr(), "publisher");
        wait_for_condition("there is room again", Duration::from_secs(10), || {
            publisher.publish("full", numbered(20_000), 1) == 0
        });
        stop_and_restart(&mut small.broker, stop);
        assert_drains(&small.broker, "sleeper", &[20_000]);
    }
}

/// The client whose messages fill the disk can consume them without a broker restart. A file is released only after the
/// next one has been created. On a completely full disk that requires the reserve, without which the disk used to stay
/// full.
#[test]
#[ignore = "needs root, to mount a file system"]
fn consuming_messages_frees_space_on_full_disk() {
    let mut small = SmallDisk::new("reject", 2 << 20);
    let mut publisher = Client::v5(small.broker.addr(), "publisher");
    let accepted = fill(&mut publisher, "full", 0);
    assert_drains(&small.broker, "sleeper", &accepted);
    wait_for_condition("there is room again", Duration::from_secs(10), || {
        publisher.publish("full", numbered(7), 1) == 0
    });
    // That space may have come from a small segment. The store frees the large one in the background, and until then
    // `fill` would stop immediately.
    let first_segment = small.mount.path().join("data/0000000001.redb");
    wait_for_condition("the first segment is removed", Duration::from_secs(10), || !first_segment.exists());
    let again = fill(&mut publisher, "full", 10_000);
    assert!(
        again.len() > accepted.len() / 2,
        "{} messages fit, compared to {} before: {:?}",
        again.len(),
        accepted.len(),
        small.files()
    );
    let reserve = small.mount.path().join("data/RESERVE");
    wait_for_condition("the reserve is given up", Duration::from_secs(10), || !reserve.exists());
    stop_and_restart(&mut small.broker, Stop::Kill);
    assert_drains(&small.broker, "sleeper", &[vec![7], again].concat());
    wait_for_condition("the reserve is there again", Duration::from_secs(10), || reserve.exists());
}

/// Regression: after another program had used up the reserve, a client with a will was rejected and a QoS 2 client was
/// disconnected, even though consuming their messages would have freed space.
#[test]
#[ignore = "needs root, to mount a file system"]
fn completely_full_disk_still_delivers_messages() {
    for stop in Stop::BOTH {
        let mut small = SmallDisk::new("reject", 50 << 20);
        create_offline_session(small.broker.addr(), Version::V5, "exact", "exact", 2);
        let mut publisher = Client::v5(small.broker.addr(), "publisher");
        assert_eq!(publisher.publish("exact", "once", 2), 0);
        fill(&mut publisher, "full", 0);
        wait_for_condition("the next segment is begun", Duration::from_secs(10), || small.segments() >= 2);
        end(&mut small.broker, stop);
        small.exhaust_disk_space();
        small.broker.start_again();
        let will = Will::new("gone", &vec![1; 30_000]);
        let mut client = Client::connect_with(small.broker.addr(), Version::V5, "exact", |connect| {
            connect.clean(false).session_expiry(60).will(will)
        });
        assert_eq!(client.recv().text(), "once");
        client.ping();
        small.drop_ballast();
        let mut publisher = Client::v5(small.broker.addr(), "publisher");
        wait_for_condition("there is room again", Duration::from_secs(10), || {
            publisher.publish("exact", "next", 2) == 0
        });
        assert_eq!(client.recv().text(), "next");
    }
}

/// Regression: when the reserve was gone by the time a subscription was committed, the SUBACK was sent as if the disk
/// were read-only.
#[test]
#[ignore = "needs root, to mount a file system"]
fn full_disk_rejects_new_subscription() {
    let small = SmallDisk::new("reject", 50 << 20);
    let mut client = persistent_client(small.broker.addr(), Version::V5, "known");
    assert_eq!(client.subscribe("old", 1), 1);
    fill(&mut Client::v5(small.broker.addr(), "publisher"), "full", 0);
    wait_for_condition("the next segment is begun", Duration::from_secs(10), || small.segments() >= 2);
    small.exhaust_disk_space();
    assert_eq!(client.subscribe(&"new".repeat(10_000), 1), QUOTA_EXCEEDED);
}

/// Regression: if a full disk rejected a new retained message, the topic's previous message was lost after a restart.
/// The test cycles through many topics, so that the disk fills with live messages.
#[test]
#[ignore = "needs root, to mount a file system"]
fn retained_message_survives_rejected_replacement() {
    let mut small = SmallDisk::new("reject", 40 << 20);
    let mut publisher = Client::v5(small.broker.addr(), "publisher");
    let mut last = BTreeMap::new();
    for number in 0.. {
        let topic = format!("kept/{}", number % 500);
        match publisher.publish_retained(&topic, numbered(number), 1) {
            QUOTA_EXCEEDED => break,
            _ => last.insert(topic, numbered(number)),
        };
        assert!(number < 10_000, "the disk never filled up");
    }
    for _ in 0..2 {
        wait_for_condition("what was accepted last is retained", Duration::from_secs(10), || {
            let mut client = Client::v5(small.broker.addr(), "looker");
            client.subscribe("kept/#", 0);
            let found = client.recv_publishes(last.len());
            found
                .into_iter()
                .map(|message| (message.topic, message.payload))
                .collect::<Vec<_>>()
                .into_iter()
                .collect::<BTreeMap<_, _>>()
                == last
        });
        stop_and_restart(&mut small.broker, Stop::Kill);
    }
}

/// 3.1.1 publishers are disconnected, clients with persistent sessions are either accepted or rejected with a reason
/// code, and no client hangs.
#[test]
#[ignore = "needs root, to mount a file system"]
fn full_disk_is_signaled_to_every_kind_of_client() {
    let small = SmallDisk::new("reject", 40 << 20);
    let mut publisher = Client::v5(small.broker.addr(), "publisher");
    let mut known = persistent_client(small.broker.addr(), Version::V5, "known");
    fill(&mut publisher, "full", 0);
    let mut older = Client::v311(small.broker.addr(), "older");
    older.send(&primer_harness::wire::publish(Version::V311, "full", &numbered(1)).qos(1, 1).build());
    assert_eq!(older.expect_closed(), None);
    assert_eq!(older.recv_other(Duration::ZERO), None);
    // Existing connections stay open.
    known.ping();
    assert_eq!(known.publish("nobody", "x", 1), 0x10);
    let new = primer_harness::wire::connect(Version::V5, "new").clean(false).session_expiry(60);
    match Client::try_open(small.broker.addr(), &new) {
        Ok(mut client) => client.ping(),
        Err(refused) => assert_eq!(refused.code, Some(QUOTA_EXCEEDED)),
    }
    small.drop_ballast();
    wait_for_condition("everything is as before", Duration::from_secs(10), || {
        publisher.publish("full", numbered(3), 1) == 0 && Client::try_open(small.broker.addr(), &new).is_ok()
    });
    assert_eq!(known.subscribe("known", 1), 1);
}
