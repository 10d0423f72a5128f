//! A user with narrow rights does whatever MQTT allows. All other users get what they get without that user.

use primer::{Definition, cluster::FEATURE_LEVEL};
use primer_broker::access::{AccessOptions, Guard};
use primer_harness::{
    ScratchDir,
    wire::{self, Connect, Packet, Publish, Version, Will, prop},
};

use super::simulate;
use crate::{
    dice::Dice,
    world::{Connection, Observers, SECOND, World, software::Access},
};

const ACL: &str = "pattern dev/%u/#\npattern $delayed/+/dev/%u/#\nuser office\ntopic read dev/#\ntopic read $queue/#\n";

const MEMORY_BYTES_MAX: usize = 8 << 20;

/// Clients of the office, with their filters and the expiry of their sessions.
const READERS: [(&str, &str, u32); 5] = [
    ("screen", "dev/y/#", 0),
    ("archive", "dev/y/#", 600),
    ("worker", "$share/workers/dev/#", 0),
    ("auditor", "$share/auditors/dev/+/#", 600),
    ("clerk", "$queue/jobs", 0),
];

/// Identifier of the client of `y`.
const SENSOR: &str = "sensor";

const STEPS: u64 = 4 * SECOND;

/// Steps after the last publish. The messages of `x` can fill the link, and others then wait behind them.
const SETTLING: u64 = 30 * SECOND;

fn comes(user: &str, client_id: &str) -> Connect {
    wire::connect(Version::V5, client_id).user(user)
}

/// Client of an honest user, with all that it has received about `y`.
struct Honest {
    connection: Connection,
    got: Vec<String>,
}

impl Honest {
    fn listen(&mut self) {
        while let Some(packet) = self.connection.next() {
            let Packet::Publish(message) = packet else {
                // "No matching subscribers" is no refusal, and tells of the subscriptions of others.
                self.got.push(format!("reason {:?}", packet.reason().filter(|reason| *reason >= 0x80)));
                continue;
            };
            message.pid.into_iter().for_each(|pid| self.connection.send(&wire::puback(pid)));
            if !message.topic.starts_with("dev/x/") && message.payload.starts_with(b"y") {
                self.got.push(message.text().trim_end().to_owned());
            }
        }
    }
}

/// The user `x`, who acknowledges nothing.
struct Hostile {
    dice: Dice,
    connections: Vec<Connection>,
    pid: u16,
    /// Size of the largest payloads. The longest topics have a fifth of it.
    bytes_max: usize,
}

impl Hostile {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.dice.index(choices.len())]
    }

    fn step(&mut self, world: &World) {
        // Some connections read their packets, and the others let their buffers fill.
        for connection in self.connections.iter_mut().step_by(2) {
            while connection.next().is_some() {}
        }
        self.connections.retain(|connection| !connection.is_closed);
        if self.connections.is_empty() || self.dice.index(8) == 0 {
            return self.connect(world);
        }
        let at = self.dice.index(self.connections.len());
        self.pid += 1;
        let packet = match self.dice.index(20) {
            0 => return drop(self.connections.swap_remove(at)),
            1..=3 => wire::unsubscribe(Version::V5, self.pid, &[&self.filter()]),
            4..=8 => {
                let filters: Vec<String> = (0..self.pick(&[1, 1, 50])).map(|_| self.filter()).collect();
                wire::subscribe(Version::V5, self.pid, &filters.iter().map(|one| (&**one, 1)).collect::<Vec<_>>())
            }
            _ => self.publish().qos(1, self.pid).build(),
        };
        self.connections[at].send(&packet);
    }

    fn connect(&mut self, world: &World) {
        let own = format!("x{}", self.dice.index(6));
        let (reader, ..) = self.pick(&READERS);
        let connect = comes("x", self.pick(&[&own, &own, reader, SENSOR])).clean(self.pick(&[true, false]));
        let connect = connect.session_expiry(self.pick(&[0, 600])).will(Will::new("dev/x/will", b"x").qos(1).retain());
        self.connections.extend(world.dial(self.dice.index(world.machines.len()), connect));
    }

    fn filter(&mut self) -> String {
        let (_, of_reader, _) = self.pick(&READERS);
        let own_group = format!("$share/{}/dev/#", self.dice.index(1_000));
        self.pick(&[of_reader, of_reader, &own_group, "#", "+/+/#", "$share/workers/#", "dev/x/#"]).to_owned()
    }

    fn publish(&mut self) -> Publish {
        let long = format!("dev/x/{:01$}", self.dice.index(50), self.bytes_max / 5);
        let new = format!("dev/x/{}", self.pid);
        let topic = self.pick(&["dev/y/state", "$queue/jobs", "$delayed/600/dev/x/a", "dev/x/job", &long, &new, &new]);
        let payload = vec![b'x'; self.pick(&[0, 10, self.bytes_max])];
        // The identifiers of `y` are the numbers of the steps.
        let id = prop::user_property("primer-id", &(u64::from(self.pid) + self.pick(&[0, STEPS / 2])).to_string());
        let publish = wire::publish(Version::V5, topic, &payload).props(&[id]);
        if self.pick(&[true, false]) { publish.retain() } else { publish }
    }
}

/// Returns the publish of `y` in a step: a job, a retained state, or a delayed job.
fn honest_publish(step: u64) -> Vec<u8> {
    let payload = format!("y{step:<1000}");
    let publish = |topic: &str| wire::publish(Version::V5, topic, payload.as_bytes());
    let publish = match step / 10 % 3 {
        0 => publish("dev/y/job").props(&[prop::user_property("primer-id", &step.to_string())]),
        1 => publish(&format!("dev/y/state/{step}")).retain(),
        _ => publish("$delayed/6/dev/y/job"),
    };
    publish.qos(1, u16::try_from(step + 1).unwrap()).build()
}

/// Runs the site, and returns what each honest client has received.
fn run(seed: u64, nodes: usize, access: &Access, mut hostile: Option<Hostile>) -> Vec<Vec<String>> {
    let world = &mut World::start_with(seed, &vec![FEATURE_LEVEL; nodes], [].into(), Observers::default());
    let jobs = Definition {
        bind: vec!["dev/+/job".to_owned()],
        dedupe_window: std::time::Duration::from_secs(600),
        ..Definition::default()
    };
    for at in world.all() {
        world.kill(at);
        world.machines[at].access = Some(access.clone());
        world.boot(at);
        world.with(at, |node| node.define("jobs", jobs.clone()).and_then(|()| node.queue("jobs")).unwrap());
    }
    world.await_whole();
    let mut honest = Vec::new();
    for (client_id, filter, expiry_s) in READERS {
        let at = world.any();
        honest.push(world.connect(at, comes("office", client_id).session_expiry(expiry_s), &[(filter, 1)]));
    }
    let at = world.any();
    honest.push(world.connect(at, comes("y", SENSOR), &[]));
    let mut honest: Vec<Honest> = honest.into_iter().map(|connection| Honest { connection, got: Vec::new() }).collect();
    for step in 0..STEPS + SETTLING {
        if let Some(hostile) = hostile.as_mut().filter(|_| step < STEPS) {
            (0..3).for_each(|_| hostile.step(world));
        }
        if step < STEPS && step % 10 == 0 {
            honest[READERS.len()].connection.send(&honest_publish(step));
        }
        world.step();
        honest.iter_mut().for_each(Honest::listen);
    }
    for at in world.all() {
        let process = world.process(at);
        let peak = process.enter(|| process.broker.as_ref().unwrap().console().snapshot()).memory_bytes_max;
        assert!(peak as usize <= MEMORY_BYTES_MAX, "seed {seed}: node{at} has taken {peak} bytes");
    }
    assert!(honest.iter().all(|client| !client.connection.is_closed));
    honest.into_iter().map(|client| client.got).collect()
}

/// Runs the site of a seed without and with `x`, whose largest payloads have `bytes_max`.
fn compare(world: &World, bytes_max: usize) {
    let folder = ScratchDir::new("hostile");
    folder.write("acl", ACL);
    let rights = Guard::load(AccessOptions { acl_file: Some(folder.file("acl")), ..AccessOptions::default() });
    let access = Access { rights: rights.unwrap(), memory_bytes_max: MEMORY_BYTES_MAX };
    let hostile = Hostile { dice: Dice::new(world.seed, "hostile"), connections: Vec::new(), pid: 0, bytes_max };
    let [alone, beside] = [None, Some(hostile)].map(|hostile| run(world.seed, world.machines.len(), &access, hostile));
    assert!(alone.iter().all(|got| got.len() as u64 >= STEPS / 20), "{alone:?}");
    for (client, (alone, beside)) in alone.iter().zip(&beside).enumerate() {
        assert_eq!(beside, alone, "seed {}, client {client}", world.seed);
    }
}

#[test]
fn a_hostile_user_changes_nothing_for_the_others() {
    simulate(8, FEATURE_LEVEL, |world| compare(world, 2_000));
}

/// Regression: `x` spent the memory with messages that it did not acknowledge, and with large messages in place of
/// small ones. A message of `y` was then dropped. These two seeds have room on their links.
#[test]
fn a_hostile_user_leaves_memory_for_the_others() {
    simulate(2, FEATURE_LEVEL, |world| compare(world, 100_000));
}

#[test]
#[ignore = "fails: users have no shares of the links between nodes yet"]
fn a_user_who_fills_the_links_changes_nothing_for_the_others() {
    simulate(16, FEATURE_LEVEL, |world| compare(world, 100_000));
}
