//! Numbered messages from every node to persistent subscribers that never subscribe again, while nodes, links and
//! disks fail one after another. `PRIMER_FAULTS=N` sets the number of faults; `--nocapture` shows the figures.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};

use primer_harness::{
    Broker, Client, Launch, Raw, Received, TIMEOUT,
    wire::{self, Ack, Packet, Publish, Version},
};

use crate::fixture::{Cluster, DATA, Sites, apply, await_ready, eventually, json, resume, status_of, worker};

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
    doubled: Vec<Number>,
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
                    tally.doubled.push(number);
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

    /// Cuts or slows the links of a node, or fills its disk. The node keeps its clients.
    fn harm(&self, sites: &Sites, at: usize, fault: usize) {
        let (node, other) = (&sites.nodes[at], &sites.nodes[(at + 1) % sites.nodes.len()]);
        match fault % 4 {
            0 => sites.split(&(0..sites.nodes.len()).map(|one| u8::from(one == at)).collect::<Vec<_>>()),
            1 => {
                sites.relays_of(at).for_each(|(relay, is_behind)| relay.cut_one_way(!is_behind));
                eventually("nobody hears the node", || status_of(other, at)["state"] != "connected");
            }
            2 => sites.relays_of(at).for_each(|(relay, _)| relay.slow_down(100)),
            _ => {
                json(node, &["queue", "create", "ballast", "--local"]);
                let mut camera = Client::v5(node.addr(), "");
                let refusal =
                    (0..1_000).map(|_| camera.publish("$queue/ballast", vec![0; 200_000], 1)).find(|code| *code > 0);
                assert_eq!(refusal, Some(0x97));
                eventually("the disk is full", || status_of(other, at)["is_full"] == true);
            }
        }
        self.await_messages();
        if fault % 4 == 3 {
            json(node, &["queue", "rm", "ballast"]);
            eventually("the disk has room", || status_of(other, at)["is_full"] == false);
        }
        sites.relays_of(at).for_each(|(relay, _)| relay.slow_down(0));
        sites.heal();
    }

    /// Stops a node as an operator does, and starts another build.
    fn replace_program(&self, node: &mut Broker, program: Option<&Path>) {
        lock(&self.alive).retain(|other| *other != node.addr());
        node.terminate();
        assert!(node.wait(TIMEOUT).is_some_and(|status| status.success()));
        self.await_messages();
        node.set_program(program);
        node.start_again();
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
                "{id}: {} lost, {} doubled, {out_of_order} out of order",
                acknowledged.difference(got).count(),
                doubled.len()
            );
        }
    }
}

/// Waits until all nodes are connected, and each of them may be stopped.
fn await_copies(nodes: &[Broker]) {
    for node in nodes {
        let connected = || json(node, &["cluster", "status"]).to_string().matches("\"connected\"").count();
        eventually("the cluster is whole", || connected() == nodes.len() - 1);
    }
    nodes.iter().for_each(await_ready);
}

/// Applies `fail` to one node after another, with the numbers of the node and of the fault.
fn run<C>(cluster: &mut C, nodes: fn(&C) -> &[Broker], faults: usize, fail: impl Fn(&Run, &mut C, usize, usize)) {
    let faults = std::env::var("PRIMER_FAULTS").map_or(faults, |text| text.parse().expect("a number"));
    let (count, first) = (nodes(cluster).len(), &nodes(cluster)[0]);
    json(first, &["queue", "create", "jobs", "--bind", "n/+"]);
    apply(nodes(cluster), r#"rule("r", "n/+", |msg| { enqueue("mapped", msg); ok });"#);
    for (id, filter, qos) in SUBSCRIBERS {
        let mut subscriber = resume(first, id);
        assert_eq!(subscriber.subscribe(filter, qos), qos);
        // Otherwise the look-up of retained messages can wait for the next connection, and find the first of the load.
        subscriber.ping();
    }
    let addresses: Vec<SocketAddr> = nodes(cluster).iter().map(Broker::addr).collect();
    let run = &Run { alive: Mutex::new(addresses.clone()), ..Run::default() };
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
            fail(run, cluster, fault % count, fault);
            lock(&run.alive).clone_from(&addresses);
        }
        run.has_enough.store(true, Relaxed);
        while let lost @ 1.. = run.lost() {
            eventually("the missing messages arrive", || run.lost() != lost);
        }
    });
    await_copies(nodes(cluster));
    let counters = |node: &Broker| {
        worker(node, "n/+").recv_publishes(SUBSCRIBERS.len()).iter().map(Publish::text).collect::<BTreeSet<_>>()
    };
    eventually("all nodes have the same retained counters", || {
        nodes(cluster).iter().all(|node| counters(node) == counters(&nodes(cluster)[0]))
    });
    let sent = lock(&run.sent);
    assert!(lock(&run.tallies).values().all(|tally| tally.got.is_subset(&sent)), "ghosts");
    assert_eq!(lock(&run.tallies).len(), 7);
    assert_eq!(lock(&run.tallies)["exact"].doubled, [], "twice at QoS 2, by publisher ({WILLS} for wills) and number");
}

/// Runs power cuts, sleeps, kills, emptied disks and restarts in turn.
fn fail_nodes(count: usize) {
    let fail = |run: &Run, cluster: &mut Cluster, at: usize, fault| {
        run.fail(&mut cluster.nodes[at], fault);
        await_copies(&cluster.nodes);
    };
    run(&mut Cluster::start_with(count, DATA), |cluster| &cluster.nodes, 5, fail);
}

/// Runs splits, one-way cuts, slow links and full disks in turn.
fn fail_links_and_disks(count: usize) {
    // With `drop-oldest`, a full disk may evict acknowledged messages of sessions.
    let mut sites = Sites::start_with(count, &Launch::new().args(&["--disk-limit", "40M", "--overflow", "reject"]));
    run(&mut sites, |sites| &sites.nodes, 4, |run, sites, at, fault| run.harm(sites, at, fault));
}

#[test]
fn two_nodes_lose_nothing() {
    fail_nodes(2);
}

#[test]
fn three_nodes_lose_nothing() {
    fail_nodes(3);
}

#[test]
fn two_nodes_lose_nothing_over_bad_links_and_full_disks() {
    fail_links_and_disks(2);
}

#[test]
fn three_nodes_lose_nothing_over_bad_links_and_full_disks() {
    fail_links_and_disks(3);
}

#[test]
#[ignore = "needs an older build in PRIMER_OLD_BIN; run before each release (docs/CONTRIBUTING.md)"]
fn an_upgrade_from_an_older_build_and_the_way_back_lose_nothing() {
    let old = std::fs::canonicalize(std::env::var_os("PRIMER_OLD_BIN").expect("PRIMER_OLD_BIN")).expect("a program");
    for count in [2, 3] {
        let mut sites = Sites::start_with(count, &Launch::new().program(&old));
        run(
            &mut sites,
            |sites| &sites.nodes,
            2 * count,
            |run, sites, at, fault| {
                run.replace_program(&mut sites.nodes[at], (fault / count % 2 == 1).then_some(&old));
                await_copies(&sites.nodes);
            },
        );
    }
}
