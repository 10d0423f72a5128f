//! Clients perform random actions against a broker whose limits are so small that all of them are hit. The broker must
//! keep serving other clients, go idle when the load ends, and stop on request.
//!
//! `PRIMER_SEED` overrides the seed, and `PRIMER_SECONDS` the duration.

use std::time::{Duration, Instant};

use primer_harness::wire::{self, Ack, Version, connect, prop, publish};
use primer_harness::{Broker, Packet, Raw, ScratchDir, raw::Received};
use primer_random::Random;

use crate::greedy::neighbour::{Neighbour, assert_idle};

const CLIENTS: usize = 12;
const FILTERS: [&str; 12] = [
    "a/#",
    "a/+",
    "+/b",
    "#",
    "$queue/jobs",
    "$share/g/a/#",
    "$share/h/a/b",
    "$share/w/$queue/jobs",
    "$queue/other",
    "$dead/jobs",
    "$browse/jobs",
    "$SYS/#",
];
const TOPICS: [&str; 10] = [
    "a/b",
    "a/b",
    "a/c",
    "x/b",
    "$queue/jobs",
    "$queue/jobs",
    "$queue/other",
    "$delayed/1/a/b",
    "$delayed/1/$queue/jobs",
    "a/1/2/3",
];

fn number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

/// Connects a client, usually with a session that outlives the connection.
fn open(broker: &Broker, random: &mut Random, name: usize) -> Raw {
    let mut client = Raw::connect(broker.addr());
    // The broker stops reading from a client that doesn't read its responses.
    client.stream().set_write_timeout(Some(Duration::from_secs(1))).expect("failed to set the write timeout");
    let mut packet = connect(Version::V5, &format!("client-{name}")).clean(random.one_in(4));
    if !random.one_in(4) {
        packet = packet.session_expiry(u32::try_from(random.index(3)).expect("small") * 50);
    }
    if random.one_in(3) {
        packet = packet.props(&[prop::receive_maximum(u16::try_from(1 + random.index(20)).expect("small"))]);
    }
    if random.one_in(3) {
        packet = packet.will(wire::Will::new("a/b", &vec![b'w'; random.index(3_000)]).qos(1));
    }
    // The broker may have closed the connection.
    let _ = client.try_send(&packet.build());
    client
}

/// Returns one packet of a random kind.
fn act(random: &mut Random, pid: u16) -> Vec<u8> {
    let qos = u8::try_from(random.index(3)).expect("0 to 2 fits in a u8");
    match random.index(10) {
        0 => wire::subscribe(Version::V5, pid, &[(FILTERS[random.index(FILTERS.len())], qos)]),
        1 if random.one_in(3) => wire::unsubscribe(Version::V5, pid, &[FILTERS[random.index(FILTERS.len())]]),
        2 => wire::pingreq(),
        _ => {
            let len = if random.one_in(10) { random.index(60_000) } else { random.index(200) };
            let mut packet = publish(Version::V5, TOPICS[random.index(TOPICS.len())], &vec![b'x'; len]);
            if qos > 0 {
                packet = packet.qos(qos, pid);
            }
            if random.one_in(20) { packet.retain().build() } else { packet.build() }
        }
    }
}

/// Reads the packets that have arrived and answers most of them. Returns true while the connection is open.
fn answer(client: &mut Raw, random: &mut Random) -> bool {
    for _ in 0..50 {
        let packet = match client.recv_within(Duration::from_micros(200)) {
            Received::Packet(bytes) => wire::parse(&bytes, true),
            Received::Silence => return true,
            Received::Closed => return false,
        };
        let reason = if random.one_in(8) { 0x80 } else { 0 };
        let answer = match packet {
            Packet::Publish(message) if random.one_in(6) && message.qos > 0 => continue, // never acknowledged
            Packet::Publish(message) => match (message.qos, message.pid) {
                (1, Some(pid)) => wire::ack_with(Ack::Puback, pid, reason, None),
                (2, Some(pid)) => wire::ack_with(Ack::Pubrec, pid, reason, None),
                _ => continue,
            },
            Packet::Ack { kind: Ack::Pubrec, pid, reason, .. } if reason < 0x80 => wire::pubrel(pid),
            Packet::Ack { kind: Ack::Pubrel, pid, .. } => wire::pubcomp(pid),
            _ => continue,
        };
        if client.try_send(&answer).is_err() {
            return false;
        }
    }
    true
}

fn run(args: &[&str], seed: u64) {
    let mut broker = Broker::with_args(args);
    let neighbour = Neighbour::ping_only(&broker);
    let mut random = Random::new(seed);
    let mut clients: Vec<Option<Raw>> = (0..CLIENTS).map(|_| None).collect();
    let end = Instant::now() + Duration::from_secs(number("PRIMER_SECONDS", 30));
    let mut pid = 0;
    while Instant::now() < end {
        let name = random.index(CLIENTS);
        let Some(client) = &mut clients[name] else {
            clients[name] = Some(open(&broker, &mut random, name));
            continue;
        };
        pid = pid % 1_000 + 1;
        let packets: Vec<u8> = (0..1 + random.index(8)).flat_map(|n| act(&mut random, pid * 10 + n as u16)).collect();
        let is_open = client.try_send(&packets).is_ok() && (random.one_in(4) || answer(client, &mut random));
        if !is_open || random.one_in(60) {
            clients[name] = None; // connection lost without a DISCONNECT
        }
    }
    neighbour.leave(&format!("anything, from seed {seed}"));
    drop(clients);
    std::thread::sleep(Duration::from_secs(2)); // delayed messages arrive, and lost connections end
    assert_idle(&broker);
    broker.terminate();
    let ended = broker.wait(Duration::from_secs(20));
    assert!(ended.is_some_and(|status| status.success()), "seed {seed}: {ended:?}");
    assert!(!broker.stderr().contains("panicked"), "seed {seed}: {}", broker.stderr());
}

#[test]
#[ignore = "slow"]
fn broker_with_small_limits_survives_random_load() {
    let limits =
        ["--set", "sessions.max_queued_messages=10", "--set", "sessions.max_queued_bytes=100K", "--memory-limit", "8M"];
    run(&limits, number("PRIMER_SEED", 1));
}

#[test]
#[ignore = "nightly"]
fn broker_with_small_disk_survives_random_load() {
    let folder = ScratchDir::new("random");
    let data = folder.arg("data");
    let limits =
        ["--set", "sessions.max_queued_messages=50", "--memory-limit", "16M", "--disk-limit", "40M", "--data", &data];
    run(&limits, number("PRIMER_SEED", 2));
}
