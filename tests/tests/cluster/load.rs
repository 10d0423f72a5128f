//! Numbered messages from every node to persistent subscribers that never subscribe again, while nodes fail one after
//! another. `PRIMER_FAULTS=N` sets the number of faults; `--nocapture` shows the figures.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use primer_harness::{
    Broker, Client, Raw, Received, TIMEOUT,
    wire::{self, Ack, Packet, Publish, Version},
};

use crate::fixture::{Cluster, DATA, apply, await_ready, eventually, json, resume, worker};

/// Number of the publisher, and of its message.
type Number = (usize, u64);

/// Number of the publisher in wills.
const WILLS: usize = 99;

/// Subscribers by client identifier, with filter and QoS. The first word of the identifier names the tally.
const SUBSCRIBERS: [(&str, &str, u8); 9] = [
    ("a", "n/+", 1),
    ("b", "n/#", 1),
    ("exact", "n/+", 2),
    ("group 1", "$share/g/n/+", 1),
    ("group 2", "$share/g/n/+", 1),
    ("queue 1", "$queue/jobs", 1),
    ("queue 2", "$queue/jobs", 1),
    ("audit", "$share/audit/$queue/jobs", 1),
    ("rule", "$queue/mapped", 1),
];

#[derive(Debug, Default)]
struct Tally {
    got: BTreeSet<Number>,
    doubled: u64,
    /// Messages that came after a later message of their publisher.
    late: BTreeSet<Number>,
}

#[derive(Debug, Default)]
struct Run {
    /// Nodes that are running.
    alive: Mutex<Vec<SocketAddr>>,
    sent: Mutex<BTreeSet<Number>>,
    acknowledged: Mutex<BTreeSet<Number>>,
    tallies: Mutex<BTreeMap<&'static str, Tally>>,
    /// Longest waits for a PUBACK or PUBREC, and for a CONNACK.
    longest: Mutex<[Duration; 2]>,
    has_enough: AtomicBool,
    is_over: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl Run {
    /// Returns the next packet; `None` once the node or the test is gone.
    fn next(&self, (raw, node): &mut (Raw, SocketAddr)) -> Option<Packet> {
        while lock(&self.alive).contains(node) && !self.is_over.load(Relaxed) {
            match raw.recv_within(Duration::from_millis(50)) {
                Received::Packet(bytes) => return Some(wire::parse(&bytes, true)),
                Received::Closed => break,
                Received::Silence => {}
            }
        }
        None
    }

    fn connect(&self, turn: usize, connect: &wire::Connect) -> Option<((Raw, SocketAddr), bool)> {
        let (alive, begun) = (lock(&self.alive), Instant::now());
        let mut link = (Raw::connect(alive[turn % alive.len()]), alive[turn % alive.len()]);
        drop(alive);
        link.0.try_send(&connect.build()).ok()?;
        let Packet::Connack { session_present, code: 0, .. } = self.next(&mut link)? else { return None };
        self.note_wait(1, begun);
        Some((link, session_present))
    }

    fn note_wait(&self, kind: usize, begun: Instant) {
        let longest = &mut lock(&self.longest)[kind];
        *longest = begun.elapsed().max(*longest);
    }

    /// Publishes on one connection. A message without an acknowledgement is not repeated.
    fn publish(&self, publisher: usize, turn: usize, number: &mut u64) -> Option<()> {
        let (mut link, _) = self.connect(turn, &wire::connect(Version::V5, ""))?;
        while !self.has_enough.load(Relaxed) {
            *number += 1;
            lock(&self.sent).insert((publisher, *number));
            let (topic, retain) = (format!("n/{publisher}"), *number % 10 == 1);
            let (begun, text) = (Instant::now(), format!("{publisher} {number}"));
            link.0
                .try_send(
                    &Publish { qos: 2, retain, pid: Some(1), ..wire::publish(Version::V5, &topic, text.as_bytes()) }
                        .build(),
                )
                .ok()?;
            if let Packet::Ack { kind: Ack::Pubrec, reason: ..0x80, .. } = self.next(&mut link)? {
                lock(&self.acknowledged).insert((publisher, *number));
                self.note_wait(0, begun);
            }
            link.0.try_send(&wire::pubrel(1)).ok()?;
            self.next(&mut link)?;
            thread::sleep(Duration::from_millis(5));
        }
        Some(())
    }

    /// Receives on one connection. Messages at QoS 2 count at their PUBREL, as in most client libraries.
    fn receive(&self, id: &'static str, turn: usize, unreleased: &mut BTreeMap<u16, String>) -> Option<()> {
        let (mut link, is_present) =
            self.connect(turn, &wire::connect(Version::V5, id).clean(false).session_expiry(3600))?;
        assert!(is_present, "{id} has lost its session");
        loop {
            let (text, answer) = match self.next(&mut link)? {
                Packet::Publish(message) if message.qos == 1 => (Some(message.text()), wire::puback(message.pid?)),
                Packet::Publish(message) => {
                    unreleased.entry(message.pid?).or_insert(message.text());
                    (None, wire::pubrec(message.pid?))
                }
                Packet::Ack { kind: Ack::Pubrel, pid, .. } => (unreleased.remove(&pid), wire::pubcomp(pid)),
                _ => return None,
            };
            if let Some((publisher, number)) = text.as_ref().and_then(|text| text.split_once(' ')) {
                let number: Number = (publisher.parse().ok()?, number.parse().ok()?);
                let mut tallies = lock(&self.tallies);
                let tally = tallies.entry(id.split(' ').next()?).or_default();
                let is_late = tally.got.range(number..(number.0, u64::MAX)).next().is_some();
                if tally.got.insert(number) {
                    tally.late.extend(is_late.then_some(number));
                } else {
                    tally.doubled += 1;
                }
            }
            link.0.try_send(&answer).ok()?;
        }
    }

    fn await_messages(&self) {
        let enough = lock(&self.acknowledged).len() + 60;
        eventually("publishes are acknowledged", || lock(&self.acknowledged).len() >= enough);
    }

    /// Connects a client that does not come back. Its will counts like an acknowledged message.
    ///
    /// Regression: a node that woke up claimed such a client back, and published the will a second time.
    fn doomed(&self, node: &Broker, fault: usize) -> Client {
        let will = wire::Will::new("n/will", format!("{WILLS} {fault}").as_bytes()).qos(2);
        let mut client = Client::v5_with(node.addr(), &format!("doomed {fault}"), |connect| {
            connect.session_expiry(fault as u32 % 2 * 3600).will(will)
        });
        client.ping();
        for all in [&self.sent, &self.acknowledged] {
            lock(all).insert((WILLS, fault as u64));
        }
        client
    }

    fn fail(&self, node: &mut Broker, fault: usize) {
        let (doomed, kind) = (self.doomed(node, fault), fault % 5);
        let mut alive = lock(&self.alive);
        match kind {
            0 | 1 => node.pause(),
            2 | 3 => node.kill9(),
            _ => node.terminate(),
        }
        alive.retain(|other| *other != node.addr());
        drop(alive);
        drop(doomed);
        self.await_messages();
        match kind {
            1 => thread::sleep(Duration::from_secs(3)),
            3 => std::fs::remove_dir_all(node.dir().join("data")).expect("a data directory"),
            4 => assert!(node.wait(TIMEOUT).is_some()),
            _ => {}
        }
        if kind == 1 { node.resume() } else { node.restart() }
    }

    fn lost(&self) -> usize {
        let (acknowledged, tallies) = (lock(&self.acknowledged), lock(&self.tallies));
        tallies.values().map(|tally| acknowledged.difference(&tally.got).count()).sum()
    }
}

/// Ends the clients and prints the figures, also if a check fails.
struct End<'r>(&'r Run);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Relaxed);
        let acknowledged = lock(&self.0.acknowledged).clone();
        println!("{} acknowledged; longest PUBREC and CONNACK {:.2?}", acknowledged.len(), lock(&self.0.longest));
        for (id, Tally { got, doubled, late }) in lock(&self.0.tallies).iter() {
            let out_of_order = late.intersection(&acknowledged).count();
            println!(
                "{id}: {} lost, {doubled} doubled, {out_of_order} out of order",
                acknowledged.difference(got).count()
            );
        }
    }
}

/// Runs power cuts, sleeps, kills, emptied disks and restarts in turn.
fn run(count: usize) {
    let faults = std::env::var("PRIMER_FAULTS").map_or(5, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::start_with(count, DATA);
    json(&cluster.nodes[0], &["queue", "create", "jobs", "--bind", "n/+"]);
    apply(&cluster, r#"rule("r", "n/+", |msg| { enqueue("mapped", msg); ok });"#);
    SUBSCRIBERS
        .iter()
        .for_each(|(id, filter, qos)| assert_eq!(resume(&cluster.nodes[0], id).subscribe(filter, *qos), *qos));
    let run = &Run { alive: Mutex::new(cluster.nodes.iter().map(Broker::addr).collect()), ..Run::default() };
    let turns = |first: usize| (first..10_000).take_while(|_| !run.is_over.load(Relaxed));
    thread::scope(|scope| {
        let _end = End(run);
        for (at, (id, ..)) in SUBSCRIBERS.into_iter().enumerate() {
            let (mut unreleased, mut number) = (BTreeMap::new(), 0);
            scope.spawn(move || turns(at).find_map(|turn| run.receive(id, turn, &mut unreleased)));
            scope.spawn(move || turns(at).find_map(|turn| run.publish(at, turn, &mut number)));
        }
        for fault in 0..faults {
            run.await_messages();
            run.fail(&mut cluster.nodes[fault % count], fault);
            for node in &cluster.nodes {
                let connected = || json(node, &["cluster", "status"]).to_string().matches("\"connected\"").count();
                eventually("the cluster is whole", || connected() == count - 1);
            }
            cluster.nodes.iter().for_each(await_ready);
            lock(&run.alive).push(cluster.nodes[fault % count].addr());
        }
        run.has_enough.store(true, Relaxed);
        while let lost @ 1.. = run.lost() {
            eventually("the missing messages arrive", || run.lost() != lost);
        }
    });
    let counters = |node: &Broker| {
        worker(node, "n/+").recv_publishes(SUBSCRIBERS.len()).iter().map(Publish::text).collect::<BTreeSet<_>>()
    };
    eventually("all nodes have the same retained counters", || {
        cluster.nodes.iter().all(|node| counters(node) == counters(&cluster.nodes[0]))
    });
    let sent = lock(&run.sent);
    assert!(lock(&run.tallies).values().all(|tally| tally.got.is_subset(&sent)), "ghosts");
    assert_eq!(lock(&run.tallies).len(), 7);
    assert_eq!(lock(&run.tallies)["exact"].doubled, 0, "QoS 2");
}

#[test]
fn two_nodes_lose_nothing() {
    run(2);
}

#[test]
fn three_nodes_lose_nothing() {
    run(3);
}
