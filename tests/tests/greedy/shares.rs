//! Limits on one client's share of memory and disk, which leave capacity for other clients.

use primer_harness::wire::{Ack, Connect, Version, connect, prop, publish, subscribe};
use primer_harness::{Broker, Client, Launch, Raw, ScratchDir, sys::await_sys};

use crate::greedy::neighbour::Neighbour;

/// A temporary directory with a configuration file.
struct Folder(ScratchDir);

impl Folder {
    fn new(name: &str, config: &str) -> Self {
        let folder = ScratchDir::new(name);
        folder.write("primer.toml", config);
        Self(folder)
    }

    fn start(&self, args: &[&str]) -> Broker {
        Launch::new().args(&["--config", &self.0.arg("primer.toml")]).args(args).start()
    }
}

const USERS: &str = "[access]\nallow_anonymous = true\nusers = ['greedy:1', 'sound:2']\n";

fn greedy(client_id: &str) -> Connect {
    connect(Version::V5, client_id).user("greedy").password(b"1")
}

/// Regression: a client that sent 150 MB to its own session pushed all of another session's acknowledged messages off
/// the disk, because the broker evicted the oldest messages regardless of their owner.
#[test]
#[ignore = "slow"]
fn eviction_targets_user_that_fills_disk() {
    let folder = Folder::new("disk", USERS);
    let data = folder.0.arg("data");
    let broker = folder.start(&["--data", &data, "--disk-limit", "64M"]);
    let sound = connect(Version::V5, "sound").user("sound").password(b"2").clean(false).session_expiry(600);
    let mut client = Client::open(broker.addr(), &sound);
    client.subscribe("orders", 1);
    client.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let orders: Vec<String> = (0..101).map(|n| n.to_string()).collect();
    for order in &orders {
        assert_eq!(publisher.publish("orders", order, 1), 0);
    }
    let own = greedy("own").clean(false).session_expiry(600);
    let mut client = Client::open(broker.addr(), &own);
    client.subscribe("own", 1);
    client.disconnect();
    let mut filler = Client::open(broker.addr(), &greedy("filler"));
    for _ in 0..150 {
        assert_eq!(filler.publish("own", vec![7; 1_000_000], 1), 0);
    }
    let mut client = Client::open(broker.addr(), &sound);
    let kept: Vec<String> = client.recv_publishes(101).iter().map(|message| message.text()).collect();
    assert_eq!(kept, orders);
    let mut client = Client::open(broker.addr(), &own);
    assert_eq!(client.recv().payload.len(), 1_000_000, "the greedy user's newest messages must be kept too");
}

/// Regression: topics with small retained messages later accepted large ones, which displaced all other clients'
/// messages.
#[test]
#[ignore = "slow"]
fn growing_retained_messages_are_limited_to_disk_share() {
    let folder = Folder::new("retained", USERS);
    let data = folder.0.arg("data");
    let broker = folder.start(&["--data", &data, "--disk-limit", "64M"]);
    let sound = connect(Version::V5, "sound").user("sound").password(b"2").clean(false).session_expiry(600);
    let mut client = Client::open(broker.addr(), &sound);
    client.subscribe("orders", 1);
    client.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let orders: Vec<String> = (0..101).map(|n| n.to_string()).collect();
    for order in &orders {
        assert_eq!(publisher.publish("orders", order, 1), 0);
    }
    let mut filler = Client::open(broker.addr(), &greedy("filler"));
    let mut retain_all =
        |payload: &[u8]| (0..400).filter(|n| filler.publish_retained(&format!("r/{n}"), payload, 1) == 0x97).count();
    assert_eq!(retain_all(b"x"), 0);
    let refused = retain_all(&[7; 300_000]);
    assert!(refused > 200, "only {refused} messages were rejected out of 120 MB");
    assert_eq!(retain_all(b"x"), 0, "smaller replacements must be accepted");
    let mut client = Client::open(broker.addr(), &sound);
    let kept: Vec<String> = client.recv_publishes(101).iter().map(|message| message.text()).collect();
    assert_eq!(kept, orders);
}

/// Regression: connections that didn't read exhausted the memory, so new clients and all publishers were rejected.
#[test]
#[ignore = "slow"]
fn non_reading_clients_are_limited_to_memory_share() {
    let folder = Folder::new("memory", USERS);
    let broker = folder.start(&["--memory-limit", "128M"]);
    let neighbour = Neighbour::of(&broker);
    let mut silent: Vec<Raw> = Vec::new();
    for n in 0..20 {
        let mut raw = Raw::connect(broker.addr());
        raw.send(&greedy(&format!("silent{n}")).build());
        raw.recv(true);
        raw.send(&subscribe(Version::V5, 1, &[("flood", n % 2)]));
        raw.recv(true);
        silent.push(raw);
    }
    let mut publisher = Client::v5(broker.addr(), "publisher");
    for _ in 0..300 {
        assert_eq!(
            publisher.publish("flood", vec![7; 500_000], 1),
            0,
            "non-reading clients must not cause rejected publishes"
        );
    }
    // New clients are accepted and served.
    let mut newcomer = Client::v5(broker.addr(), "newcomer");
    newcomer.subscribe("small", 1);
    for n in 0..100 {
        assert_eq!(publisher.publish("small", n.to_string(), 1), 0);
        assert_eq!(newcomer.recv().text(), n.to_string());
    }
    neighbour.leave("20 connections that do not read 150 MB");
}

/// Regression: sessions that never expire exhausted the memory, even across restarts.
#[test]
#[ignore = "slow"]
fn non_expiring_sessions_leave_capacity_for_others() {
    let folder = Folder::new("sessions", USERS);
    let data = folder.0.arg("data");
    let args = ["--data", &data, "--memory-limit", "2M"];
    let mut broker = folder.start(&args);
    let persistent_connect = |n: u32| greedy(&format!("{n:0>4000}")).clean(false).session_expiry(u32::MAX);
    // Opens sessions until the broker rejects one, and returns the number of sessions.
    let fill = |broker: &Broker, started: u32| {
        for n in started..1_500 {
            match Client::try_open(broker.addr(), &persistent_connect(n)) {
                Ok(client) => client.disconnect(),
                Err(refused) => {
                    assert_eq!(refused.code, Some(0x97));
                    return n;
                }
            }
        }
        panic!("the session limit was never reached");
    };
    let mut started = 0;
    for _ in 0..2 {
        started = fill(&broker, started);
        assert!(started > 50, "{started}");
        let known = Client::open(broker.addr(), &persistent_connect(7));
        assert!(known.session_present(), "an existing session must be kept");
        known.disconnect();
        let neighbour = Neighbour::of(&broker);
        for n in 0..100 {
            Client::v5(broker.addr(), &format!("newcomer{n}")).ping();
        }
        neighbour.leave("hundreds of sessions that never end");
        broker.restart();
    }
}

/// Regression: 25 MB of made-up queue names used 2 GB, and no other client could create a queue.
#[test]
#[ignore = "slow"]
fn queue_name_flood_leaves_capacity_for_others() {
    let folder = Folder::new("names", USERS);
    let broker = folder.start(&["--memory-limit", "64M"]);
    let neighbour = Neighbour::of(&broker);
    let mut client = Client::open(broker.addr(), &greedy("greedy"));
    let mut refused = 0;
    for round in 0..100 {
        let names = (0..500_u16).map(|n| {
            let topic = format!("$queue/{round}/{n}");
            publish(Version::V5, &topic, b"x").qos(1, n + 1).build()
        });
        client.send(&names.collect::<Vec<_>>().concat());
        for n in 0..500_u16 {
            refused += u32::from(client.await_ack(Ack::Puback, n + 1) != 0);
        }
    }
    assert!((1..49_000).contains(&refused), "{refused} of 50,000 were rejected");
    let mut other = Client::v5(broker.addr(), "other");
    assert_eq!(other.publish("$queue/jobs", "print", 1), 0);
    assert_eq!(other.subscribe("$queue/jobs", 1), 1);
    assert_eq!(other.recv().text(), "print");
    println!("{refused} of 50,000 names were refused, with {} bytes of memory", broker.resident_bytes());
    neighbour.leave("50,000 made-up names of queues");
}

/// Regression: a 45-byte message took up 100 kB on disk, because all of its subscription identifiers were written with
/// it.
#[test]
#[ignore = "slow"]
fn subscription_ids_are_not_stored_per_message() {
    let folder = Folder::new("identifiers", "");
    let data = folder.0.arg("data");
    let mut broker =
        folder.start(&["--data", &data, "--set", "sys.interval=1", "--set", "sessions.max_complex_filters=4096"]);
    let persistent_connect = connect(Version::V5, "reader").clean(false).session_expiry(600);
    let mut reader = Client::open(broker.addr(), &persistent_connect);
    // Each of the 12 levels is a name or `+`: 4,096 filters that match one topic.
    let topic = "a/b/c/d/e/f/g/h/i/j/k/l";
    let names: Vec<&str> = topic.split('/').collect();
    let filter = |bits: u32| {
        let levels = names.iter().enumerate().map(|(level, name)| if bits >> level & 1 == 0 { name } else { &"+" });
        levels.copied().collect::<Vec<&str>>().join("/")
    };
    for id in 0..4_096 {
        reader.subscribe_with(&[(&filter(id), 1)], &[prop::subscription_identifier(id + 1)]);
    }
    reader.disconnect();
    let mut publisher = Client::v5(broker.addr(), "publisher");
    let before = await_sys(&broker, "store/bytes/payload", |_| true);
    for _ in 0..200 {
        assert_eq!(publisher.publish(topic, "45 bytes", 1), 0);
    }
    await_sys(&broker, "store/messages/written", |messages| messages >= 200);
    let grown = await_sys(&broker, "store/bytes/payload", |_| true) - before;
    assert!(grown < 200 * 1_000, "200 small messages use {grown} bytes on disk");
    broker.restart();
    let mut reader = Client::open(broker.addr(), &persistent_connect);
    let first = reader.recv();
    let ids = first.props.iter().filter(|prop| prop.id == prop::SUBSCRIPTION_IDENTIFIER);
    let mut its: Vec<u32> = ids.filter_map(|prop| prop::number(std::slice::from_ref(prop), prop.id)).collect();
    its.sort_unstable();
    assert_eq!(its, (1..=4_096).collect::<Vec<u32>>(), "all subscription IDs must still be delivered [MQTT-3.3.4-3]");
}
