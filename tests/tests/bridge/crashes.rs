//! Tests `kill -9` of either side while a backlog drains.
//!
//! Set `PRIMER_BACKLOG=750000 PRIMER_FAULTS=100` for the full size, and pass `-- --nocapture` to see the statistics.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, TcpListener},
    time::Duration,
};

use primer_harness::{
    Broker, Client, Launch, Packet, Raw, Received, SILENCE,
    port::free_port,
    wire::{self, Ack},
};

use crate::bridge::fixture::{Edge, number_of, publish_numbers};

/// In-flight window of an MQTT 5.0 bridge.
const WINDOW: u32 = 1_000;

/// Returns the number of messages and the number of kills.
fn size() -> (u32, u32) {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    (number("PRIMER_BACKLOG", 30_000), number("PRIMER_FAULTS", 4))
}

/// Counts message numbers, whose first arrivals must be in order.
#[derive(Debug, Default)]
struct Tally {
    next: u32,
    twice: u32,
}

impl Tally {
    #[track_caller]
    fn count(&mut self, payload: &[u8]) {
        let number = number_of(payload);
        assert!(number <= self.next, "message {} was lost or is late", self.next);
        *(if number == self.next { &mut self.next } else { &mut self.twice }) += 1;
    }
}

/// Acts as a remote that acknowledges immediately, until `until` numbers have arrived or the connection closes. `held`
/// holds its session's open exchanges.
fn acknowledge(raw: &mut Raw, tally: &mut Tally, held: &mut BTreeSet<u16>, until: u32) {
    while tally.next < until
        && let Received::Packet(bytes) = raw.recv_within(Duration::from_secs(30))
    {
        let answer = match wire::parse(&bytes, true) {
            Packet::Connect(connect) => vec![0x20, 3, u8::from(!connect.clean && tally.next > 0), 0, 0],
            Packet::Publish(message) => {
                let pid = message.pid.expect("an identifier");
                if message.qos == 1 || held.insert(pid) {
                    tally.count(&message.payload);
                }
                if message.qos == 1 { wire::puback(pid) } else { wire::pubrec(pid) }
            }
            Packet::Ack { kind: Ack::Pubrel, pid, .. } => {
                held.remove(&pid);
                wire::pubcomp(pid)
            }
            other => panic!("{other:?}"),
        };
        // The edge may be dead.
        let _ = raw.try_send(&answer);
    }
}

/// Drains a backlog to a remote that does not understand marks. Returns the number of duplicates after each kill of the
/// edge.
fn kill_the_edge(count: u32, kills: u32, qos: u8) -> Vec<u32> {
    let port = free_port();
    let mut edge = Edge::to(port, &format!("out = [{{ topic = \"a/#\", qos = {qos} }}]"));
    publish_numbers(edge.addr(), "a/1", 0..count, qos);
    edge.broker.restart();
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).expect("the port");
    let mut tally = Tally::default();
    let mut held = BTreeSet::new();
    let mut repetitions = Vec::new();
    for incarnation in 1..=kills + 1 {
        let mut raw = Raw::over(listener.accept().expect("the bridge").0);
        let before = tally.twice;
        let until = (u64::from(count) * u64::from(incarnation) / u64::from(kills + 1)).try_into().expect("a count");
        acknowledge(&mut raw, &mut tally, &mut held, until);
        edge.broker.kill9();
        acknowledge(&mut raw, &mut tally, &mut held, u32::MAX);
        repetitions.push(tally.twice - before);
        edge.broker.respawn_without_waiting();
    }
    assert_eq!(tally.next, count);
    let most = repetitions.iter().max().expect("a kill");
    println!(
        "QoS {qos}, {kills} kills of the edge: {count} acknowledged, 0 lost, {} twice, {most} at most",
        tally.twice
    );
    repetitions
}

#[test]
#[ignore = "slow"]
fn killed_edge_loses_nothing_and_resends_at_most_one_window() {
    let (count, kills) = size();
    let repetitions = kill_the_edge(count, kills, 1);
    assert!(repetitions.iter().all(|twice| *twice <= WINDOW), "{repetitions:?}");
}

#[test]
#[ignore = "slow"]
fn killed_edge_sends_no_duplicates_at_qos_2() {
    let (count, kills) = size();
    assert_eq!(kill_the_edge(count / 10, kills, 2).iter().sum::<u32>(), 0);
}

fn resume(broker: &Broker) -> Client {
    Client::v5_with(broker.addr(), "archive", |connect| connect.clean(false).session_expiry(86_400))
}

/// Drains a backlog from one Primer to another while killing either side. Returns the number of duplicates.
fn kill_either(count: u32, kills: u32, is_inward: bool, qos: u8) -> u32 {
    let port = free_port();
    let mut far =
        Launch::new().port(port).args(&["--data", "data"]).env("PRIMER_SESSIONS__MAX_QUEUED_BYTES", "1G").start();
    let mapping = format!("{} = [{{ topic = \"a/#\", qos = {qos} }}]", if is_inward { "in" } else { "out" });
    let mut edge = Edge::to(port, &format!("{mapping}\n[sessions]\nmax_queued_bytes = \"1G\""));
    edge.await_status("state", "connected");
    let (source, target) = if is_inward { (&mut far, &mut edge.broker) } else { (&mut edge.broker, &mut far) };
    resume(target).subscribe("a/#", 1);
    target.kill9();
    publish_numbers(source.addr(), "a/1", 0..count, qos);
    target.start_again();
    for incarnation in 1..=kills + 1 {
        let mut watcher = Client::v5(target.addr(), "");
        watcher.subscribe("a/#", 0);
        let until = u64::from(count - 1) * u64::from(incarnation) / u64::from(kills + 1);
        while watcher.recv_publish(10 * SILENCE).is_some_and(|message| u64::from(number_of(&message.payload)) < until) {
        }
        if incarnation <= kills {
            if incarnation % 2 == 0 { source.restart() } else { target.restart() }
        }
    }
    let mut archive = resume(target);
    let mut tally = Tally::default();
    while tally.next < count {
        tally.count(&archive.recv().payload);
    }
    let way = if is_inward { "in" } else { "out" };
    println!("QoS {qos}, {way}, {kills} kills of either: {count} acknowledged, 0 lost, {} twice", tally.twice);
    tally.twice
}

#[test]
#[ignore = "slow"]
fn two_primers_lose_nothing_when_either_is_killed() {
    for is_inward in [false, true] {
        let (count, kills) = size();
        assert!(kill_either(count, kills, is_inward, 1) <= kills * WINDOW);
    }
}

#[test]
#[ignore = "slow"]
fn two_primers_send_no_qos_2_duplicates_when_either_is_killed() {
    let (count, kills) = size();
    for is_inward in [false, true] {
        assert_eq!(kill_either(count / 10, kills, is_inward, 2), 0);
    }
}
