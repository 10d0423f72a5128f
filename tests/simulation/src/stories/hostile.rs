//! A user with narrow permissions does everything that MQTT allows. All other users must receive exactly what they
//! would without that user.

use primer::Definition;
use primer_broker::access::{AccessFiles, AccessGuard, AccessOptions};
use primer_harness::{
    ScratchDir,
    wire::{self, Connect, Packet, Publish, Version, Will, prop},
};

use super::simulate;
use crate::{
    rng::Rng,
    world::{Connection, Observers, SECOND, World, software::Access},
};

const ACL: &str = "pattern dev/%u/#\npattern $delayed/+/dev/%u/#\nuser office\ntopic read dev/#\ntopic read $queue/#\n";

const MEMORY_BYTES_MAX: usize = 8 << 20;

/// The office's clients, with their filters and session expiry intervals.
const READERS: [(&str, &str, u32); 5] = [
    ("screen", "dev/y/#", 0),
    ("archive", "dev/y/#", 600),
    ("worker", "$share/workers/dev/#", 0),
    ("auditor", "$share/auditors/dev/+/#", 600),
    ("clerk", "$queue/jobs", 0),
];

/// Client ID used by `y`.
const SENSOR: &str = "sensor";

const STEPS: u64 = 4 * SECOND;

/// Steps to run after the last publish, while the broker reads the rest of what `x` sent at link speed.
const SETTLING: u64 = 30 * SECOND;

fn connect_as_user(user: &str, client_id: &str) -> Connect {
    wire::connect(Version::V5, client_id).user(user)
}

/// An honest user's client, and everything it has received from `y`.
struct Honest {
    connection: Connection,
    got: Vec<String>,
}

impl Honest {
    /// Returns what the client received, with delayed messages last. Their position among the others depends on timing,
    /// and a job from `y` waits behind those from `x` in their shared queue.
    fn into_received(mut self) -> Vec<String> {
        let step_of = |text: &str| text.strip_prefix('y')?.parse::<u64>().ok();
        self.got.sort_by_key(|text| step_of(text).is_some_and(|step| step / 10 % 3 == 2));
        self.got
    }

    fn listen(&mut self) {
        while let Some(packet) = self.connection.next() {
            let Packet::Publish(message) = packet else {
                // "No matching subscribers" is not a rejection, and depends on other users' subscriptions.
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

/// The user `x`, who never acknowledges anything.
struct Hostile {
    rng: Rng,
    connections: Vec<Connection>,
    pid: u16,
    /// Maximum payload size. The longest topics are a fifth of this.
    bytes_max: usize,
}

impl Hostile {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.index(choices.len())]
    }

    fn step(&mut self, world: &World) {
        // Some connections read their packets, and the others let their buffers fill.
        for connection in self.connections.iter_mut().step_by(2) {
            while connection.next().is_some() {}
        }
        self.connections.retain(|connection| !connection.is_closed);
        if self.connections.is_empty() || self.rng.index(8) == 0 {
            return self.connect(world);
        }
        let at = self.rng.index(self.connections.len());
        self.pid += 1;
        let packet = match self.rng.index(20) {
            0 => return drop(self.connections.swap_remove(at)),
            1..=3 => wire::unsubscribe(Version::V5, self.pid, &[&self.filter()]),
            4..=8 => {
                let filters: Vec<String> = (0..self.pick(&[1, 1, 50])).map(|_| self.filter()).collect();
                wire::subscribe(Version::V5, self.pid, &filters.iter().map(|filter| (&**filter, 1)).collect::<Vec<_>>())
            }
            _ => self.publish().qos(1, self.pid).build(),
        };
        self.connections[at].send(&packet);
    }

    fn connect(&mut self, world: &World) {
        let own = format!("x{}", self.rng.index(6));
        let (reader, ..) = self.pick(&READERS);
        let connect = connect_as_user("x", self.pick(&[&own, &own, reader, SENSOR])).clean(self.pick(&[true, false]));
        let connect = connect.session_expiry(self.pick(&[0, 600])).will(Will::new("dev/x/will", b"x").qos(1).retain());
        self.connections.extend(world.dial(self.rng.index(world.machines.len()), connect));
    }

    fn filter(&mut self) -> String {
        let (_, of_reader, _) = self.pick(&READERS);
        let own_group = format!("$share/{}/dev/#", self.rng.index(1_000));
        self.pick(&[of_reader, of_reader, &own_group, "#", "+/+/#", "$share/workers/#", "dev/x/#"]).to_owned()
    }

    fn publish(&mut self) -> Publish {
        let long = format!("dev/x/{:01$}", self.rng.index(50), self.bytes_max / 5);
        let new = format!("dev/x/{}", self.pid);
        let topic = self.pick(&["dev/y/state", "$queue/jobs", "$delayed/600/dev/x/a", "dev/x/job", &long, &new, &new]);
        let payload = vec![b'x'; self.pick(&[0, 10, self.bytes_max])];
        // `y` uses step numbers as its message IDs.
        let id = prop::user_property("primer-id", &(u64::from(self.pid) + self.pick(&[0, STEPS / 2])).to_string());
        let publish = wire::publish(Version::V5, topic, &payload).props(&[id]);
        if self.pick(&[true, false]) { publish.retain() } else { publish }
    }
}

/// Returns what `y` publishes in a step: a job, a retained state, or a delayed job.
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

fn access(memory_bytes_max: usize) -> Access {
    let folder = ScratchDir::new("hostile");
    folder.write("acl", ACL);
    let access_guard = AccessGuard::load(AccessOptions {
        files: AccessFiles { acl_file: Some(folder.file("acl")), ..AccessFiles::default() },
        ..AccessOptions::default()
    });
    Access { access_guard: access_guard.unwrap(), memory_bytes_max, store: None, max_messages: None }
}

/// Restarts all nodes with access rules, and with sockets that buffer as many unsent bytes as the real broker's.
fn restart_with(world: &mut World, access: &Access) {
    world.network.lock().buffer_bytes = 128 << 10;
    for at in world.all() {
        world.kill(at);
        world.machines[at].access = Some(access.clone());
        world.boot(at);
    }
    world.await_fully_connected();
}

/// Runs the site and returns what each honest client received.
fn run(seed: u64, nodes: usize, access: &Access, mut hostile: Option<Hostile>) -> Vec<Vec<String>> {
    let world = &mut World::start_with(seed, nodes, [].into(), Observers::default());
    let jobs = Definition {
        bind: vec!["dev/+/job".to_owned()],
        dedupe_window: std::time::Duration::from_secs(600),
        ..Definition::default()
    };
    restart_with(world, access);
    for at in world.all() {
        world.with(at, |node| node.define("jobs", jobs.clone()).and_then(|()| node.queue("jobs")).unwrap());
    }
    world.await_fully_connected();
    let mut honest = Vec::new();
    for (client_id, filter, expiry_s) in READERS {
        let at = world.any();
        honest.push(world.connect(at, connect_as_user("office", client_id).session_expiry(expiry_s), &[(filter, 1)]));
    }
    let at = world.any();
    honest.push(world.connect(at, connect_as_user("y", SENSOR), &[]));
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
        assert!(peak as usize <= MEMORY_BYTES_MAX, "seed {seed}: node{at} peaked at {peak} bytes");
    }
    assert!(honest.iter().all(|client| !client.connection.is_closed));
    honest.into_iter().map(Honest::into_received).collect()
}

/// Runs a seed's site with and without `x`, whose payloads are at most `bytes_max` bytes.
fn compare(world: &World, bytes_max: usize) {
    let access = access(MEMORY_BYTES_MAX);
    let hostile = Hostile { rng: Rng::new(world.seed, "hostile"), connections: Vec::new(), pid: 0, bytes_max };
    let [alone, beside] = [None, Some(hostile)].map(|hostile| run(world.seed, world.machines.len(), &access, hostile));
    assert!(alone.iter().all(|got| got.len() as u64 >= STEPS / 20), "{alone:?}");
    for (client, (alone, beside)) in alone.iter().zip(&beside).enumerate() {
        assert_eq!(beside, alone, "seed {}, client {client}", world.seed);
    }
}

#[test]
#[ignore = "slow"]
fn hostile_user_does_not_affect_others() {
    simulate(4, |world| compare(world, 2_000));
}

/// Regression: `x` exhausted memory with unacknowledged messages, with large messages in place of small ones, and with
/// retained messages for many filters. It saturated the links, including by leaving its share groups. Messages from `y`
/// were then dropped or duplicated, and `x` could take over other users' client IDs.
#[test]
#[ignore = "nightly"]
fn hostile_user_cannot_exhaust_memory_or_links() {
    simulate(6, |world| compare(world, 100_000));
}

/// Regression: `x` queued 16 MiB on the link, and messages from `y` waited 13 s behind it.
#[test]
#[ignore = "slow"]
fn link_flood_delays_others_by_at_most_one_share() {
    const FLOOD: u16 = 300;
    for (qos, is_retained, user) in [(0, false, "y"), (0, true, "y"), (1, false, "y"), (1, false, "x")] {
        let world = &mut World::start(0, 2);
        restart_with(world, &access(256 << 20));
        let mut sinks =
            [0, 1].map(|at| world.connect(at, connect_as_user("x", &format!("sink{at}")), &[("dev/x/p/#", 0)]));
        let mut screen = world.connect(1, connect_as_user("office", "screen"), &[("dev/+/alarm", 1)]);
        let mut sensor = world.connect(0, connect_as_user(user, SENSOR), &[]);
        let mut cameras =
            [0, 1, 2].map(|number| world.connect(0, connect_as_user("x", &format!("camera{number}")), &[]));
        for pid in 1..=FLOOD {
            let picture = wire::publish(Version::V5, &format!("dev/x/p/{pid}"), &[7; 40_000]);
            let picture = if qos == 0 { picture } else { picture.qos(qos, pid) };
            let picture = if is_retained { picture.retain() } else { picture };
            cameras[usize::from(pid) % 3].send(&picture.build());
        }
        let mut pictures = [0; 2];
        let mut count_pictures = || {
            for (sink, count) in sinks.iter_mut().zip(&mut pictures) {
                *count += std::iter::from_fn(|| sink.next()).count();
            }
            for camera in &mut cameras {
                while camera.next().is_some() {}
            }
            pictures
        };
        for _ in 0..3 * SECOND {
            world.step();
            count_pictures();
        }
        let is_held_back = count_pictures()[0] < usize::from(FLOOD);
        assert_eq!(
            is_held_back,
            qos > 0 || is_retained,
            "only non-retained QoS 0 must keep flowing to local subscribers"
        );
        let case = format!("QoS {qos}, retained: {is_retained}, sensor of {user}");
        for pid in 1..=3 {
            sensor.send(&wire::publish(Version::V5, &format!("dev/{user}/alarm"), b"fire").qos(1, pid).build());
            let alarm = world.within(SECOND / 2, |_| {
                count_pictures();
                screen.next()
            });
            assert!(alarm.is_some(), "{case}");
        }
        for _ in 0..30 * SECOND {
            world.step();
            count_pictures();
        }
        assert_eq!(count_pictures(), [usize::from(FLOOD); 2], "{case}");
    }
}

/// Regression: `x` filled the buffer for messages to a silent node, so acknowledged messages from `y` were dropped.
#[test]
#[ignore = "slow"]
fn one_user_cannot_fill_buffer_for_silent_node() {
    let world = &mut World::start(0, 2);
    restart_with(world, &access(256 << 20));
    let _sink = world.connect(1, connect_as_user("x", "sink"), &[("dev/x/#", 1)]);
    let mut screen = world.connect(1, connect_as_user("office", "screen"), &[("dev/y/#", 1)]);
    world.cut_off(1);
    world.run(2 * SECOND);
    for (user, count, bytes) in [("x", 200, 100_000), ("x", 100, 1_000), ("y", 1, 1_000)] {
        let mut client = world.connect(0, connect_as_user(user, ""), &[]);
        for pid in 1..=count {
            client.send(&wire::publish(Version::V5, &format!("dev/{user}/a"), &vec![7; bytes]).qos(1, pid).build());
            assert_eq!(world.until("a PUBACK", |_| client.next()).reason(), Some(0));
        }
    }
    world.heal();
    world.until("the message of y", |_| screen.next());
}

/// A closing connection's last publishes do not bypass its share, and the DISCONNECT behind them still takes effect.
#[test]
fn throttled_publisher_disconnect_suppresses_will() {
    let world = &mut World::start(0, 2);
    restart_with(world, &access(256 << 20));
    let _sink = world.connect(1, connect_as_user("x", "sink"), &[("dev/x/picture", 1)]);
    let mut watcher = world.connect(0, connect_as_user("office", "watcher"), &[("dev/x/will", 1)]);
    let mut camera = world.connect(0, connect_as_user("x", "camera").will(Will::new("dev/x/will", b"x")), &[]);
    for pid in 1..=20 {
        camera.send(&wire::publish(Version::V5, "dev/x/picture", &[7; 40_000]).qos(1, pid).build());
    }
    camera.send(&wire::disconnect());
    world.run(5);
    let _successor = world.connect(0, connect_as_user("x", "camera"), &[]);
    assert_eq!(world.within(5 * SECOND, |_| watcher.next()), None);
    let acknowledged = std::iter::from_fn(|| camera.next()).filter(|packet| packet.reason() == Some(0)).count();
    assert!(acknowledged < 20, "the connection must close while it is throttled");
}

/// Regression: the connection saw the end of its stream before it had handled the pending packets.
#[test]
fn throttled_publisher_disconnect_and_close_suppresses_will() {
    let world = &mut World::start(0, 2);
    restart_with(world, &access(256 << 20));
    let _sink = world.connect(1, connect_as_user("x", "sink"), &[("dev/x/picture", 1)]);
    let mut watcher = world.connect(0, connect_as_user("office", "watcher"), &[("dev/x/will", 1)]);
    let mut flood = world.connect(0, connect_as_user("x", "flood"), &[]);
    let mut camera = world.connect(0, connect_as_user("x", "camera").will(Will::new("dev/x/will", b"x")), &[]);
    let picture = |pid, bytes| wire::publish(Version::V5, "dev/x/picture", &vec![7; bytes]).qos(1, pid).build();
    (1..=3).for_each(|pid| flood.send(&picture(pid, 500_000)));
    world.run(2);
    // The ping response cannot be written, so the connection must close immediately.
    camera.send(&[wire::pingreq(), picture(1, 4_000), wire::disconnect()].concat());
    drop(camera);
    assert_eq!(world.within(5 * SECOND, |_| watcher.next()), None);
}
