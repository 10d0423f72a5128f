//! Tests backlogs under mixed traffic, with tiny memory and disk limits. Each seed picks the message attributes,
//! destinations, consumer behavior and node count.
//!
//! Consumers check what they receive against what was published. A loss is a failure even if the drop counters report
//! it.

mod traffic;

use std::collections::BTreeSet;

use primer::{Definition, StoreOptions};
use primer_broker::access::{AccessGuard, AccessOptions};
use primer_harness::wire::{self, Ack, Connect, Packet, Version, prop};

use self::traffic::{Devices, Mix, Reading, SHORT_TTL_S, TOPICS};
use crate::{
    rng::Rng,
    schedule::Workload,
    sweep::number_from_env,
    world::{Connection, Observers, Process, REMOTE, SECOND, World, software::Access},
};

const MEMORY_LIMIT_BYTES: usize = 4 << 20;

/// Messages can use 40 MB of this limit. A backlog's readings use up to 25 MB, and the replaced pictures 80 MB.
const DISK_LIMIT_BYTES: u64 = 66 << 20;

/// Maximum number of 3,000-byte messages that fit within that limit.
const FLOOD_MESSAGES_PER_DISK: usize = 13_000;

/// Number of readings in a backlog. At 100 bytes each, they would fill the memory.
const READINGS: u64 = 40_000;

/// How long to go without a new message before a backlog counts as drained.
const QUIET: u64 = 8 * SECOND;

/// Where the readings are queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Destination {
    Queue(Worker),
    Outbox,
    /// Two offline sessions that both subscribe to all topics.
    SharedSessions,
    /// One offline session for each topic.
    SeparateSessions,
}

/// How a queue's consumer behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Worker {
    Healthy,
    /// Always fails one message in 20.
    FailsSome,
    /// Always fails messages with key 0, in a group that preserves per-key order.
    FailsKey,
    /// Fails all messages, which immediately become dead letters.
    FailsAll,
}

impl Worker {
    fn fails(self, number: usize, reading: &Reading) -> bool {
        match self {
            Self::Healthy => false,
            Self::FailsSome => number.is_multiple_of(20),
            Self::FailsKey => reading.key == 0,
            Self::FailsAll => true,
        }
    }
}

/// A site with a backlog.
struct Site {
    world: World,
    mix: Mix,
    destinations: Vec<Destination>,
}

impl Site {
    /// Starts the nodes and creates destinations without consumers, each limited to `max_messages`.
    fn start(seed: u64, workers: &[Worker], max_messages: Option<usize>) -> Self {
        let mut rng = Rng::new(seed, "mix");
        let mix = Mix::random(&mut rng);
        let sessions = rng.pick(&[Destination::SharedSessions, Destination::SeparateSessions]);
        let all = [Destination::Queue(rng.pick(workers)), Destination::Outbox, sessions];
        let required = rng.pick(&all);
        let destinations: Vec<Destination> = all.into_iter().filter(|it| *it == required || rng.one_in(3)).collect();
        let nodes = 1 + rng.index(2);
        let workloads = destinations.contains(&Destination::Outbox).then_some(Workload::Bridge).into_iter().collect();
        let mut world = World::start_with(seed, nodes, workloads, Observers::default());
        println!("seed {seed}: {nodes} nodes, {destinations:?}, {mix:?}");
        let access_guard = AccessGuard::load(AccessOptions::default()).unwrap();
        let store = StoreOptions { budget_bytes: DISK_LIMIT_BYTES, ..StoreOptions::default() };
        for machine in &mut world.machines {
            machine.access = Some(Access {
                access_guard: access_guard.clone(),
                memory_bytes_max: MEMORY_LIMIT_BYTES,
                store: Some(store.clone()),
                max_messages,
            });
        }
        let mut site = Self { world, mix, destinations };
        site.world.network.lock().buffer_bytes = 128 << 10;
        site.world.network.lock().links.cut.extend((0..nodes).flat_map(|at| [(at, REMOTE), (REMOTE, at)]));
        site.restart();
        site.destinations.clone().into_iter().for_each(|destination| site.create(destination, max_messages));
        site.world.run(2 * SECOND);
        site
    }

    fn create(&mut self, destination: Destination, max_messages: Option<usize>) {
        if let Destination::Queue(worker) = destination {
            let definition = Definition {
                bind: vec!["n/#".to_owned()],
                by_key: worker == Worker::FailsKey,
                max_deliveries: u32::from(worker == Worker::FailsAll),
                max_messages: max_messages.unwrap_or(usize::MAX),
                ..Definition::default()
            };
            self.world.with(0, |node| node.create_queue("jobs", definition).unwrap());
        }
        for (client_id, filter) in sessions(destination) {
            let at = self.world.any();
            self.world.connect(at, office(&client_id), &[(&filter, 1)]).send(&wire::disconnect());
        }
    }

    fn restart(&mut self) {
        let world = &mut self.world;
        world.all().for_each(|at| world.kill(at));
        world.all().for_each(|at| world.boot(at));
        world.await_fully_connected();
    }

    /// Returns the highest memory use of any node, in bytes.
    fn memory_bytes(&self) -> usize {
        let snapshot = |process: &Process| process.enter(|| process.broker.as_ref().unwrap().console().snapshot());
        self.world.all().map(|at| snapshot(self.world.process(at)).memory_bytes as usize).max().unwrap()
    }

    /// Prints statistics that help diagnose a failure.
    fn print_stats(&self) {
        for process in self.world.all().map(|at| self.world.process(at)) {
            let snapshot = process.enter(|| process.broker.as_ref().unwrap().console().snapshot());
            let drops: Vec<_> = snapshot.drops.iter().filter(|(_, count)| *count > 0).collect();
            println!("memory: {} bytes, drops: {drops:?}, {:?}", snapshot.memory_bytes, snapshot.store);
            for session in process.enter(|| Vec::from_iter(process.broker.as_ref().unwrap().console().sessions())) {
                println!("  {}: {} queued, {} dropped", session.id, session.waiting, session.dropped);
            }
        }
    }

    /// Drains a destination. Returns the reading numbers delivered by each of its copies.
    fn drain(&mut self, destination: Destination, readings: &[Reading]) -> Vec<BTreeSet<usize>> {
        let world = &mut self.world;
        let at = world.any();
        match destination {
            Destination::Queue(worker) => {
                let fails = |number: usize| worker.fails(number, &readings[number]);
                let mut received = consume(world, &mut [subscribe(world, at, "$queue/jobs")], fails);
                if worker == Worker::FailsAll {
                    received = consume(world, &mut [subscribe(world, at, "$dead/jobs")], |_| false);
                }
                received
            }
            Destination::Outbox => {
                let cloud = world.connect(REMOTE, office("cloud"), &[("n/#", 1)]);
                world.heal();
                world.run(60 * SECOND); // the bridge's longest back-off
                consume(world, &mut [cloud], |_| false)
            }
            Destination::SharedSessions | Destination::SeparateSessions => {
                let resume = |(client_id, _): (String, String)| world.dial(at, office(&client_id)).unwrap();
                let mut clients: Vec<Connection> = sessions(destination).into_iter().map(resume).collect();
                let received = consume(world, &mut clients, |_| false);
                if destination == Destination::SharedSessions {
                    return received;
                }
                vec![received.into_iter().flatten().collect()]
            }
        }
    }
}

/// Returns the client IDs and filters of a destination's sessions.
fn sessions(destination: Destination) -> Vec<(String, String)> {
    match destination {
        Destination::SharedSessions => (0..2).map(|index| (format!("archive{index}"), "n/#".to_owned())).collect(),
        Destination::SeparateSessions => (0..TOPICS).map(|topic| (format!("t{topic}"), format!("n/{topic}"))).collect(),
        Destination::Queue(_) | Destination::Outbox => Vec::new(),
    }
}

fn office(client_id: &str) -> Connect {
    wire::connect(Version::V5, client_id).user("office").clean(false).session_expiry(u32::MAX)
}

fn subscribe(world: &World, at: usize, filter: &str) -> Connection {
    let connect = wire::connect(Version::V5, "").user("office").props(&[prop::prefetch(200)]);
    let mut worker = world.dial(at, connect).unwrap();
    worker.send(&wire::subscribe(Version::V5, 1, &[(filter, 1)]));
    worker
}

/// Responds to messages until no new ones arrive. Returns the numbers that each client accepted.
fn consume(world: &mut World, clients: &mut [Connection], fails: impl Fn(usize) -> bool) -> Vec<BTreeSet<usize>> {
    let mut seen = vec![BTreeSet::new(); clients.len()];
    let mut deadline = world.steps + QUIET;
    while world.steps < deadline {
        world.step();
        for (client, seen) in clients.iter_mut().zip(&mut seen) {
            while let Some(packet) = client.next() {
                let Packet::Publish(message) = packet else { continue };
                let number = usize::from_le_bytes(*message.payload.first_chunk().unwrap());
                let reason = if fails(number) { 0x80 } else { 0 };
                client.send(&wire::ack_with(Ack::Puback, message.pid.unwrap(), reason, None));
                if seen.insert(number) {
                    deadline = world.steps + QUIET;
                }
            }
        }
    }
    seen.iter_mut().for_each(|seen| seen.retain(|number| !fails(*number)));
    seen
}

/// Returns the numbers of the readings that a destination must deliver unless the disk is full.
fn expected(destination: Destination, readings: &[Reading]) -> impl Iterator<Item = usize> {
    (0..readings.len()).filter(move |number| {
        let reading = &readings[*number];
        let is_stuck = match destination {
            Destination::Queue(worker) => worker != Worker::FailsAll && worker.fails(*number, reading),
            _ => false,
        };
        !reading.is_short_lived && !is_stuck
    })
}

/// Runs a scenario for each seed. `PRIMER_SEEDS=N` runs N seeds, and `PRIMER_SEED=N` runs only seed N.
fn for_each_seed(default_seeds: u64, scenario: fn(u64)) {
    let all = 0..number_from_env("PRIMER_SEEDS").unwrap_or(default_seeds);
    number_from_env("PRIMER_SEED").map_or(all, |seed| seed..seed + 1).for_each(scenario);
}

/// The backlog fits on disk, even though the replaced pictures alone exceed the disk limit.
#[test]
#[ignore = "nightly"]
fn mixed_backlog_is_delivered_in_full() {
    for_each_seed(8, |seed| {
        let mut site =
            Site::start(seed, &[Worker::Healthy, Worker::FailsSome, Worker::FailsKey, Worker::FailsAll], None);
        let empty_bytes = site.memory_bytes();
        let mut devices = Devices::connect(&mut site.world, site.mix.users);
        devices.publish_mix(&mut site.world, &site.mix, READINGS);
        devices.flush(&mut site.world);
        site.world.run(u64::from(SHORT_TTL_S + 1) * SECOND);
        site.print_stats();
        if site.world.rng.one_in(2) {
            site.restart();
            let picture_bytes = site.mix.picture_interval.map_or(0, |_| 110_000);
            let bytes = site.memory_bytes().saturating_sub(empty_bytes + picture_bytes);
            assert!(bytes < 16 * READINGS as usize, "the backlog uses {bytes} bytes of memory after a restart");
            // The newest segment is 4.5 MB, and is read twice: once to verify it and once for its messages.
            let stats = site.world.with(0, |node| node.backend().storage().unwrap().store().stats());
            assert!(stats.read_bytes < 12 << 20, "startup read {} of {} bytes", stats.read_bytes, stats.file_bytes);
        }
        for destination in site.destinations.clone() {
            for received in site.drain(destination, &devices.readings) {
                let lost = expected(destination, &devices.readings).filter(|number| !received.contains(number));
                assert_eq!(lost.count(), 0, "messages lost in {destination:?}");
                let expired = received.iter().filter(|number| devices.readings[**number].is_short_lived);
                assert_eq!(expired.count(), 0, "expired messages delivered by {destination:?}");
            }
        }
    });
}

/// One user who publishes more than a limit allows.
#[derive(Clone, Copy)]
struct Flood {
    /// High watermark of each destination; `None` if only the disk limit applies.
    max_messages: Option<usize>,
    payload_bytes: usize,
    /// False if the flooder is the only publisher.
    has_other_users: bool,
}

/// Flood messages that every destination kept.
#[derive(Debug, Clone, Copy)]
struct Kept {
    total: usize,
    /// Length of the gap-free run of newest messages.
    newest: usize,
}

impl Flood {
    const LEN: usize = 25_000;

    /// Checks that the other users lose nothing.
    fn run(self, seed: u64) -> Kept {
        let mut site = Site::start(seed, &[Worker::Healthy], self.max_messages);
        let flooder = site.mix.users;
        let mut devices = Devices::connect(&mut site.world, flooder + 1);
        site.mix.picture_interval.take_if(|_| !self.has_other_users || self.max_messages.is_some());
        for _ in 0..Self::LEN {
            devices.publish(&mut site.world, &site.mix, flooder, self.payload_bytes);
            let others = u64::from(self.has_other_users && site.world.rng.one_in(20));
            devices.publish_mix(&mut site.world, &site.mix, others);
        }
        devices.flush(&mut site.world);
        site.world.run(u64::from(SHORT_TTL_S + 1) * SECOND);
        site.print_stats();
        let readings = &devices.readings;
        let mut kept = Kept { total: usize::MAX, newest: usize::MAX };
        for destination in site.destinations.clone() {
            for received in site.drain(destination, readings) {
                let (flood, others): (Vec<usize>, Vec<usize>) =
                    expected(destination, readings).partition(|number| readings[*number].user == flooder);
                let lost: Vec<&usize> = others.iter().filter(|number| !received.contains(number)).collect();
                assert!(lost.is_empty(), "{destination:?} lost these messages of small users: {lost:?}");
                // A queue at its own limit drops the lower priorities first.
                let top = site.mix.priorities.iter().max().filter(|_| self.max_messages.is_some());
                let has_gap = |number: usize| {
                    !received.contains(&number) && top.is_none_or(|top| readings[number].priority == *top)
                };
                let newest = flood.iter().rev().take_while(|number| !has_gap(**number));
                let newest = newest.filter(|number| received.contains(number)).count();
                let total = flood.iter().filter(|number| received.contains(number)).count();
                kept = Kept { total: kept.total.min(total), newest: kept.newest.min(newest) };
                // Separate sessions stay below their limits, and on a pair they may be spread over both disks.
                let may_fit = destination == Destination::SeparateSessions && self.max_messages.is_some()
                    || site.world.machines.len() > 1 && self.max_messages.is_none();
                assert!(may_fit || newest < flood.len(), "the limit was never reached");
            }
        }
        kept
    }
}

#[test]
#[ignore = "nightly"]
fn full_disk_evicts_oldest_messages_of_largest_user() {
    for_each_seed(4, |seed| {
        let flood = |has_other_users| Flood { max_messages: None, payload_bytes: 3_000, has_other_users }.run(seed);
        let (alone, among_others) = (flood(false), flood(true));
        // Each node evicts its own oldest messages. On a pair, still older ones can survive as copies on the other
        // disk, so only the capacity of one disk is certain to be free of gaps.
        let gapless = alone.newest.min(FLOOD_MESSAGES_PER_DISK);
        assert!(
            gapless > 3_000 && among_others.newest >= gapless * 3 / 4 && among_others.total >= alone.total * 3 / 4,
            "among other users: {among_others:?}, alone: {alone:?}"
        );
    });
}

#[test]
#[ignore = "nightly"]
fn full_destination_trims_oldest_messages_of_largest_user() {
    for_each_seed(8, |seed| {
        let kept = Flood { max_messages: Some(8_000), payload_bytes: 86, has_other_users: true }.run(seed).newest;
        assert!(kept > 3_000, "only {kept} messages were kept");
    });
}
