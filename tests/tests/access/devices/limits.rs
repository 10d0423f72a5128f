//! Tests quotas, cloned devices and bans.

use std::time::{Duration, Instant};

use primer_harness::{
    Broker, Client, cli, eventually,
    wire::{Version, connect, publish},
};

use super::{add, device, from};
use crate::access::{
    login::{login, start},
    test_dir::TestDir,
};

const QUOTA: Option<u8> = Some(0x97);
const BANNED: Option<u8> = Some(0x8A);

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn connections_are_limited_by_user_group_and_network() {
    let dir = TestDir::new();
    let quotas = "['user *=1', 'user two=2', 'group pumps=1', 'address 127.0.0.8/30=1', 'address *=6']";
    let users = "[access]\nallow_anonymous = true\nusers = ['one:1', 'two:2']";
    let broker = start(&dir, &format!("{users}\n[devices]\nconnection_quotas = {quotas}"));
    let pumps = ["p1", "p2"].map(|id| login(id, id, &add(&broker, &format!("{id} --group pumps"))));
    let plain = |id| connect(Version::V5, id);
    let admitted = [(2, login("a", "one", "1")), (2, login("b", "two", "2")), (3, login("c", "two", "2"))];
    let admitted = admitted.into_iter().chain([(2, pumps[0].clone()), (8, plain("d"))]);
    let mut held: Vec<Client> = admitted.map(|(host, way)| from(host, &broker, &way).expect("room")).collect();
    for (host, way) in
        [(4, login("e", "one", "1")), (4, login("e", "two", "2")), (4, pumps[1].clone()), (9, plain("e"))]
    {
        assert_eq!(from(host, &broker, &way).err(), QUOTA);
    }
    held.extend(["f", "g", "h"].map(|id| from(2, &broker, &plain(id)).expect("room")));
    assert_eq!(from(2, &broker, &plain("i")).err(), QUOTA);
    let again = from(2, &broker, &login("a", "one", "1")).expect("a takeover must not need an extra slot");
    again.disconnect();
    eventually("the slot is free", || from(4, &broker, &login("e", "one", "1")).is_ok());
}

#[test]
fn group_members_share_publish_rate_without_loss() {
    let dir = TestDir::new();
    let broker = start(&dir, "[devices]\npublish_quotas = ['group pumps=50']");
    let ways = ["p1", "p2"].map(|id| login(id, id, &add(&broker, &format!("{id} --group pumps"))));
    let mut pumps = ways.map(|way| Client::open(broker.addr(), &way));
    let started = Instant::now();
    for _ in 0..50 {
        pumps.iter_mut().for_each(|pump| assert!(pump.publish("t", "", 1) < 0x80));
    }
    // This is a lower bound, so a busy machine cannot break it. Each member on its own fits within the first second's
    // allowance.
    assert!(started.elapsed() > Duration::from_millis(800), "{:?}", started.elapsed());
}

/// Regression: a connection's first read was free, and its entire debt was charged to the other members.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn flood_briefly_delays_next_connection_from_same_address() {
    let dir = TestDir::new();
    let broker = start(&dir, "[devices]\npublish_quotas = ['address *=10']");
    let mut watcher = from(2, &broker, &connect(Version::V5, "")).expect("no limit");
    watcher.subscribe("last", 0);
    let flood = [publish(Version::V5, "t", b"").build().repeat(2_000), publish(Version::V5, "last", b"").build()];
    let mut flooder = Client::v5(broker.addr(), "");
    let started = Instant::now();
    flooder.send(&flood.concat());
    watcher.recv();
    Client::v5(broker.addr(), "").ping();
    assert!(started.elapsed() > Duration::from_secs(1), "{:?}", started.elapsed());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn duplicate_client_id_keeps_one_device_and_alarm_names_both() {
    let broker = Broker::start();
    let pump = connect(Version::V5, "pump");
    let turns = [2, 3, 2, 3, 2, 3].map(|host| from(host, &broker, &pump).expect("five takeovers must be allowed"));
    let [.., mut stays] = turns;
    assert_eq!(from(2, &broker, &pump).err(), Some(0x9F));
    stays.ping();
    let overview = cli::against(&broker, "top --once --json").stdout;
    assert!(overview.contains("keeping the one at 127.0.0.3 and blocking the one at 127.0.0.2"), "{overview}");
    stays.disconnect();
    eventually("the client ID is free", || from(2, &broker, &pump).is_ok());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: loopback addresses other than 127.0.0.1")]
fn bans_apply_immediately_survive_crash_and_expire() {
    let dir = TestDir::new();
    let mut broker = start(&dir, "[access]\nallow_anonymous = true\nusers = ['eve:eve']");
    let ways = [(2, connect(Version::V5, "a")), (2, login("b", "eve", "eve")), (9, connect(Version::V5, "c"))];
    let bans = ["a", "--user eve", "--address 127.0.0.9/30"];
    for ((host, way), ban) in ways.iter().zip(bans) {
        let mut client = from(*host, &broker, way).expect("the client is not banned yet");
        assert!(cli::against(&broker, &format!("ban create {ban} --json")).json()["until_unix_ms"].is_u64());
        assert_eq!(client.expect_closed(), Some(0x98));
    }
    broker.restart();
    cli::against(&broker, "ban ls").printed(0, &["127.0.0.8/30", "eve"]);
    assert_eq!(device(&broker, "show a")["banned"], true);
    for ((host, way), ban) in ways.iter().zip(bans) {
        assert_eq!(from(*host, &broker, way).err(), BANNED);
        cli::against(&broker, &format!("ban rm {ban} --json")).json();
        assert_eq!(from(*host, &broker, way).err(), None);
    }
    cli::against(&broker, "ban create a --for 1s --json").json();
    eventually("the ban has expired", || from(2, &broker, &ways[0].1).is_ok());
}
