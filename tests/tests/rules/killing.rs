//! A broker is killed repeatedly while rules enqueue messages. The outputs of each acknowledged message reach their
//! queues exactly once, even through two chained rules, and each rule's state matches its outputs. `PRIMER_KILL_SEED`
//! reproduces a run's timing, and `PRIMER_KILL_ROUNDS` sets the number of kills.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use primer_harness::raw::Received;
use primer_harness::wire::{self, Ack, Packet};
use primer_harness::{Client, Launch, Raw, TIMEOUT, Version};

use crate::rules::fixture::TestDir;
use crate::rules::serving::{drain, stats};

const RULES: &str = r#"
rule("split", "in/+", |msg| {
    let n = state.get("n", 0) + 1;
    state.set("n", n);
    enqueue("left", `${n} ${msg.text}`);
    enqueue("right", `${n} ${msg.text}`);
    ok
});
rule("on", "$queue/left", |msg| {
    enqueue("far", msg.text);
    ok
});
rule("count", "in/+", #{ stage: "ingress" }, |msg| {
    enqueue("gate", msg);
    ok
});
"#;

/// Number of in-flight messages per publisher.
const WINDOW: u64 = 20;

fn env(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// Connects to the broker; returns `None` if the broker is not available.
fn connect(addr: SocketAddr, id: &str) -> Option<Raw> {
    let stream = std::net::TcpStream::connect_timeout(&addr, TIMEOUT).ok()?;
    let mut raw = Raw::over(stream);
    raw.try_send(&wire::connect(Version::V5, id).build()).ok()?;
    match raw.recv_within(TIMEOUT) {
        Received::Packet(bytes) => match wire::parse(&bytes, true) {
            Packet::Connack { code: 0, .. } => Some(raw),
            _ => None,
        },
        _ => None,
    }
}

/// Publishes numbers, and adds the acknowledged ones to the set.
fn publish(addr: SocketAddr, id: &str, is_over: &AtomicBool, acknowledged: &Mutex<BTreeSet<String>>) {
    let mut next = 0_u64;
    while !is_over.load(Ordering::Relaxed) {
        let Some(mut raw) = connect(addr, id) else {
            std::thread::sleep(Duration::from_millis(5));
            continue;
        };
        'connection: while !is_over.load(Ordering::Relaxed) {
            let first = next;
            next += WINDOW;
            let messages = (first..next).map(|number| {
                let text = format!("{id} {number}");
                wire::publish(Version::V5, &format!("in/{id}"), text.as_bytes())
                    .qos(1, 1 + (number % 1_000) as u16)
                    .build()
            });
            if raw.try_send(&messages.collect::<Vec<_>>().concat()).is_err() {
                break;
            }
            for _ in first..next {
                let Received::Packet(bytes) = raw.recv_within(TIMEOUT) else { break 'connection };
                let Packet::Ack { kind: Ack::Puback, pid, reason, .. } = wire::parse(&bytes, true) else {
                    break 'connection;
                };
                assert!(reason < 0x80, "refused: {reason:#x}");
                let number = (first..next)
                    .find(|number| 1 + (number % 1_000) as u16 == pid)
                    .expect("the ack must match a sent packet ID");
                acknowledged.lock().expect("no panic").insert(format!("{id} {number}"));
            }
            std::thread::sleep(Duration::from_millis(3));
        }
    }
}

/// Counts the occurrences of each string.
fn tally(payloads: &[String]) -> BTreeMap<&str, usize> {
    let mut all = BTreeMap::new();
    for text in payloads {
        *all.entry(&**text).or_default() += 1;
    }
    all
}

#[test]
#[ignore = "slow"]
fn outputs_appear_exactly_once_after_kills() {
    let rounds = env("PRIMER_KILL_ROUNDS", 15);
    let seed = env("PRIMER_KILL_SEED", 11);
    let folder = TestDir::with("rules.rhai", RULES);
    let data = TestDir::new();
    let mut broker = Launch::new().args(&["--rules", folder.path(), "--data", data.path()]).start();
    let is_over = AtomicBool::new(false);
    let acknowledged = Mutex::new(BTreeSet::new());
    let addr = broker.addr();
    let started = Instant::now();
    std::thread::scope(|scope| {
        for id in ["a", "b", "c"] {
            let is_over = &is_over;
            let acknowledged = &acknowledged;
            scope.spawn(move || publish(addr, id, is_over, acknowledged));
        }
        let mut random = primer_random::Random::new(seed);
        for _ in 0..rounds {
            std::thread::sleep(Duration::from_millis(60 + random.below(250)));
            broker.restart();
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let mut control = Client::v5(addr, "control");
    let killed = started.elapsed();
    for rule in ["split", "on"] {
        // The rules can take a while on a busy machine, so fail only if they make no progress.
        let mut last = u64::MAX;
        let mut since = Instant::now();
        loop {
            let waiting = stats(&mut control, rule)["waiting"].as_u64().expect("a number");
            match waiting {
                0 => break,
                less if less < last => (last, since) = (less, Instant::now()),
                _ => assert!(since.elapsed() < TIMEOUT, "rule {rule} is stalled: {waiting} messages waiting"),
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    println!("the kills took {killed:?}, and the rules {:?} after that", started.elapsed() - killed);
    let acknowledged = acknowledged.into_inner().expect("no panic");
    let right = drain(&broker, "right");
    let far = drain(&broker, "far");
    let gate = drain(&broker, "gate");
    println!(
        "{rounds} kills, {} acknowledged, {} in right, {} in far, {} in gate, {:.1} s",
        acknowledged.len(),
        right.len(),
        far.len(),
        gate.len(),
        started.elapsed().as_secs_f64()
    );
    assert!(acknowledged.len() as u64 > rounds * 20, "too few messages for a meaningful test");
    // The rule's counter matches its outputs: no number occurs twice, and none is missing.
    for (at, text) in right.iter().enumerate() {
        let number = text.split(' ').next().and_then(|number| number.parse().ok());
        assert_eq!(number, Some(at + 1), "output {at} is {text:?}: state and outputs have diverged");
    }
    let strip_numbers = |payloads: &[String]| -> Vec<String> {
        payloads.iter().map(|text| text.split_once(' ').expect("a number").1.to_owned()).collect()
    };
    let right = strip_numbers(&right);
    let far = strip_numbers(&far);
    for (name, payloads) in [("right", &right), ("far", &far), ("gate", &gate)] {
        let all = tally(payloads);
        let twice: Vec<&&str> = all.iter().filter(|(_, count)| **count > 1).map(|(text, _)| text).collect();
        assert!(twice.is_empty(), "{name}: {} duplicate messages: {:?}", twice.len(), &twice[..twice.len().min(5)]);
        let lost: Vec<&String> = acknowledged.iter().filter(|text| !all.contains_key(&***text)).collect();
        assert!(lost.is_empty(), "{name}: {} lost messages: {:?}", lost.len(), &lost[..lost.len().min(5)]);
    }
    assert_eq!(tally(&right), tally(&far));
    assert_eq!(tally(&right), tally(&gate), "every message that passed the gate must have its outputs");
}
