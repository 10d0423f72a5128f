//! Tests process memory as the kernel sees it, on a site created by `primer init` with a 64M memory limit.

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    thread,
    time::Duration,
};

use primer_harness::{
    Broker, Client, eventually,
    wire::{self, Ack, Version, prop},
};

use super::{
    backlogs::{WINDOW, bridge, connect, office, site, worker},
    init::add_user,
    login::{code, login},
    test_dir::TestDir,
};

const LIMIT_MIB: u64 = 64;

/// A memory cgroup, in which the kernel kills the broker as it would on a small gateway.
struct Cgroup(PathBuf);

impl Cgroup {
    /// Moves the broker into a new cgroup. Returns `None` if the machine does not allow that.
    fn confine(broker: &Broker) -> Option<Self> {
        // A cgroup is also charged for sockets, and for file pages that cannot be reclaimed until they are written.
        let bytes = (2 * LIMIT_MIB) << 20;
        [("memory/", "memory.limit_in_bytes"), ("", "memory.max")].into_iter().find_map(|(hierarchy, limit_file)| {
            let cgroup = Self(format!("/sys/fs/cgroup/{hierarchy}primer-test-{}", broker.pid()).into());
            fs::create_dir(&cgroup.0).ok()?;
            fs::metadata(cgroup.0.join(limit_file)).ok()?;
            fs::write(cgroup.0.join(limit_file), bytes.to_string()).ok()?;
            fs::write(cgroup.0.join("cgroup.procs"), broker.pid().to_string()).ok()?;
            Some(cgroup)
        })
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Only an empty cgroup can be removed.
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

fn anonymous_mib(broker: &Broker) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("the broker is running");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).expect("the broker is running");
    line.trim().trim_end_matches(" kB").parse::<u64>().expect("a number").div_ceil(1024)
}

/// Runs `load` and checks that the broker stays within its limit throughout.
fn assert_within_limit(broker: &Broker, load: impl FnOnce() + Send) {
    let mut peak = 0;
    thread::scope(|scope| {
        let load = scope.spawn(load);
        while !load.is_finished() {
            peak = peak.max(anonymous_mib(broker));
            thread::sleep(Duration::from_millis(2));
        }
    });
    println!("peak: {peak} MiB");
    assert!(peak <= LIMIT_MIB, "the broker used {peak} MiB");
}

/// Publishes messages of varying size, priority and expiry until `is_done`. Returns how many were sent.
fn publish_mixed(broker: &Broker, user: &str, is_done: &AtomicBool) -> u32 {
    let mut device = connect(broker, user);
    let mut count = 0;
    while count < 1_000 || !is_done.load(Relaxed) && count < 20_000 {
        for (pid, number) in (1..).zip(count..count + WINDOW) {
            let choice = number.wrapping_mul(0x9e37_79b9) as usize >> 16;
            let payload = format!("{number:<0$}", [20, 86, 400, 3_000][choice % 4]);
            let mut props = vec![prop::user_property("primer-priority", ["0", "1", "2"][choice % 3])];
            props.extend((choice % 5 < 2).then(|| prop::message_expiry_interval(3_600 << (choice % 7))));
            let packet = wire::publish(Version::V5, &format!("plant/{user}"), payload.as_bytes()).props(&props);
            device.send(&packet.qos(1, pid).build());
        }
        (1..=WINDOW as u16).for_each(|pid| assert_eq!(device.await_ack(Ack::Puback, pid), 0, "{user} was rejected"));
        count += WINDOW;
        thread::sleep(Duration::from_millis(50));
    }
    count
}

/// Publishes retained messages to `count` topics. Returns the number of rejections.
fn retain(hostile: &mut Client, count: u32, payload: &[u8]) -> usize {
    let batch = |first| {
        for (pid, number) in (1..).zip(first..first + WINDOW) {
            let packet = wire::publish(Version::V5, &format!("junk/{number}"), payload);
            hostile.send(&packet.retain().qos(1, pid).build());
        }
        (1..=WINDOW as u16).filter(|pid| hostile.await_ack(Ack::Puback, *pid) >= 0x80).count()
    };
    (0..count).step_by(WINDOW as usize).map(batch).sum()
}

/// Uses as much memory as one login can, first in retained messages and then in buffers and subscriptions.
fn attack(broker: &Broker) {
    const TOPICS: u32 = 70_000;
    let mut hostile = connect(broker, "flood");
    assert!(retain(&mut hostile, TOPICS, &[b'x'; 86]) > 0, "retained messages never reached their limit");
    thread::scope(|scope| {
        for guess in 0..4 {
            scope.spawn(move || assert_ne!(code(broker, &login("", &format!("guess{guess}"), "wrong")), 0));
        }
    });
    retain(&mut hostile, TOPICS, b"");

    let mut never_read = connect(broker, "flood");
    assert_eq!(never_read.subscribe("bulk/#", 0), 0);
    for len in [3 << 20, 1 << 20] {
        hostile.publish("bulk/large", vec![7; len], 1);
    }
    let accepted = (0..100).take_while(|batch| {
        let filters = Vec::from_iter((0..200).map(|number| format!("{batch}/{number}/{}", "x".repeat(1_000))));
        let filters = Vec::from_iter(filters.iter().map(|filter| (filter.as_str(), 1)));
        !hostile.subscribe_with(&filters, &[]).contains(&0x97)
    });
    assert!(accepted.count() < 100, "subscriptions never reached their limit");
}

/// Regression: the process used up to three times its limit, and never released the memory.
#[test]
#[ignore = "nightly"]
fn mixed_traffic_and_hostile_sensor_stay_within_memory_limit() {
    const USERS: [&str; 3] = ["sensor", "meter", "camera"];
    let dir = TestDir::new();
    let broker = site(&dir, &["--memory-limit", "64M"], &bridge(""), "");
    USERS[1..].iter().for_each(|user| _ = add_user(&broker, &[user, "--permissions", "app"]).text());
    let cgroup = Cgroup::confine(&broker);
    println!("cgroup: {}", cgroup.is_some());

    assert_within_limit(&broker, || {
        let (broker, is_done) = (&broker, &AtomicBool::new(false));
        let counts = thread::scope(|scope| {
            let devices = USERS.map(|user| scope.spawn(move || publish_mixed(broker, user, is_done)));
            let attacked = scope.spawn(|| attack(broker)).join();
            is_done.store(true, Relaxed);
            attacked.expect("the attack thread panicked");
            devices.map(|device| device.join().expect("a device thread panicked"))
        });
        for mut consumer in [worker(broker, "$queue/jobs/#"), office(broker)] {
            let all = USERS.iter().zip(counts).flat_map(|(user, count)| (0..count).map(move |number| (user, number)));
            let mut missing: BTreeSet<_> = all.collect();
            while !missing.is_empty() {
                let message = consumer.recv();
                let number = message.text().trim_end().parse().expect("a number");
                let user = USERS.iter().find(|user| message.topic.ends_with(*user)).expect("a known topic");
                assert!(missing.remove(&(user, number)), "message {number} of {user} arrived twice");
            }
        }
    });
    eventually("the memory is released", || anonymous_mib(&broker) <= LIMIT_MIB / 2);
}

/// Regression: unwritten messages escaped the memory limit if each came from a different connection.
#[test]
#[ignore = "slow"]
fn concurrent_large_messages_stay_within_memory_limit() {
    const CAMERAS: usize = 40;
    let dir = TestDir::new();
    let broker = site(&dir, &["--memory-limit", "64M"], "", "");
    let cameras = Vec::from_iter((0..CAMERAS).map(|_| connect(&broker, "sensor")));
    assert_within_limit(&broker, || {
        thread::scope(|scope| {
            for mut camera in cameras {
                scope.spawn(move || (0..4).for_each(|_| assert_eq!(camera.publish("plant/a", vec![7; 500_000], 1), 0)));
            }
        });
        let mut office = office(&broker);
        (0..4 * CAMERAS).for_each(|_| assert_eq!(office.recv().payload.len(), 500_000));
    });
}

/// Regression: prefetch was limited only by the number of messages, so a stalled worker loaded the whole backlog.
#[test]
#[ignore = "slow"]
fn prefetched_messages_stay_within_memory_limit() {
    const JOBS: usize = 250;
    let dir = TestDir::new();
    let broker = site(&dir, &["--memory-limit", "64M"], "", "");
    let mut camera = connect(&broker, "sensor");
    (0..JOBS).for_each(|_| assert_eq!(camera.publish("plant/a", vec![7; 400_000], 1), 0));
    assert_within_limit(&broker, || {
        let connect = login("", "office", "secret").props(&[prop::user_property("primer-prefetch", "500")]);
        let mut worker = Client::open(broker.addr(), &connect);
        assert_eq!(worker.subscribe("$queue/jobs", 1), 1);
        thread::sleep(Duration::from_secs(1));
        (0..JOBS).for_each(|_| assert_eq!(worker.recv().payload.len(), 400_000));
    });
}

#[test]
fn packet_size_follows_memory_limit() {
    let broker = Broker::with_args(&["--memory-limit", "64M"]);
    assert!(Client::v5(broker.addr(), "camera").connack_props().contains(&prop::maximum_packet_size(4 << 20)));
    assert!(!broker.stderr().contains("configuration warning"));

    let broker = Broker::with_args(&["--memory-limit", "64M", "--set", "mqtt.max_packet_size=16M"]);
    let warning = broker.wait_for_line("16M is too large for a memory limit of 64M");
    assert!(warning.contains("lower it to 4M, or raise `node.memory_limit` to 256M"), "{warning}");
}
