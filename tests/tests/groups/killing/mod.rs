//! A broker with queues is killed repeatedly under load. Every acknowledged message reaches each group or becomes a
//! dead letter. Messages acknowledged well before a kill aren't redelivered, messages with the same key stay in order,
//! and at-most-once messages are never delivered twice.
//!
//! Messages enter in three ways: through `$queue/NAME`, through a topic that is bound to the queue, and through a topic
//! that also has plain subscribers. Two groups consume at least once, one consumes by key, and one at most once.
//! `PRIMER_KILL_SEED` replays the timing of a run, `PRIMER_KILL_ROUNDS` sets its length.

mod consumer;
mod ledger;
mod publisher;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use primer_harness::{Broker, Client, Version, eventually};
use primer_random::Random;
use serde_json::json;

use self::consumer::{Consumer, ConsumerBehavior};
use self::ledger::Ledger;
use self::publisher::Publisher;

/// State shared by the threads of a run.
#[derive(Debug, Default)]
struct RunState {
    /// Set when publishers should stop starting new windows.
    is_over: AtomicBool,
    /// Set when consumers should stop.
    is_drained: AtomicBool,
}

/// Publishers: name, version, QoS, topic.
const PUBLISHERS: [(&str, Version, u8, &str); 6] = [
    ("q1-311", Version::V311, 1, "$queue/jobs"),
    ("q2-5", Version::V5, 2, "$queue/jobs"),
    ("b1-5", Version::V5, 1, "bound/x"),
    ("b2-311", Version::V311, 2, "bound/x"),
    ("s1-5", Version::V5, 1, "shared/x"),
    ("s2-311", Version::V311, 2, "shared/x"),
];

const GROUPS: [&str; 4] = ["a", "b", "keys", "once"];

/// Consumers: name, version, QoS, group, behavior.
const CONSUMERS: [(&str, Version, u8, &str, ConsumerBehavior); 10] = [
    ("a1", Version::V5, 1, "a", ConsumerBehavior::Steady),
    ("a2", Version::V311, 2, "a", ConsumerBehavior::Dies),
    ("a3", Version::V5, 2, "a", ConsumerBehavior::Fails),
    ("b1", Version::V311, 1, "b", ConsumerBehavior::Dies),
    ("b2", Version::V5, 1, "b", ConsumerBehavior::Fails),
    ("b3", Version::V5, 2, "b", ConsumerBehavior::Steady),
    ("k1", Version::V5, 1, "keys", ConsumerBehavior::Dies),
    ("k2", Version::V311, 2, "keys", ConsumerBehavior::Steady),
    ("o1", Version::V5, 1, "once", ConsumerBehavior::Steady),
    ("o2", Version::V311, 2, "once", ConsumerBehavior::Dies),
];

#[test]
#[ignore = "slow"]
fn queue_guarantees_hold_across_repeated_kills() {
    let variable = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64);
    let seed = variable("PRIMER_KILL_SEED").unwrap_or(now);
    let rounds = variable("PRIMER_KILL_ROUNDS").unwrap_or(25);
    println!("PRIMER_KILL_SEED={seed}");
    let started = Instant::now();
    let mut random = Random::new(seed);
    let mut broker = Broker::with_args(&["--data", "data", "--set", "node.drain_timeout=0"]);
    prepare(&broker);
    let addr = broker.addr();
    let run_state = RunState::default();
    let ledger = Ledger::default();
    std::thread::scope(|scope| {
        let run_state = &run_state;
        let ledger = &ledger;
        let _broken = EndOnPanic(run_state);
        let consumers: Vec<_> = CONSUMERS
            .into_iter()
            .map(|(id, version, qos, group, behavior)| Consumer::new(id, version, qos, group, behavior, random.fork()))
            .map(|consumer| scope.spawn(move || consumer.run(addr, run_state, ledger)))
            .collect();
        let publishers: Vec<_> = PUBLISHERS
            .into_iter()
            .map(|(id, version, qos, topic)| Publisher::new(id, version, qos, topic))
            .map(|publisher| scope.spawn(move || publisher.run(addr, run_state, ledger)))
            .collect();
        for _ in 0..rounds {
            std::thread::sleep(Duration::from_millis(150) + random.duration_below(Duration::from_millis(700)));
            broker.kill9();
            ledger.record_interruption(None);
            broker.start_again();
        }
        run_state.is_over.store(true, Ordering::Relaxed);
        publishers.into_iter().for_each(|thread| thread.join().expect("a publisher"));
        await_drain(&broker);
        std::thread::sleep(Duration::from_millis(300));
        run_state.is_drained.store(true, Ordering::Relaxed);
        consumers.into_iter().for_each(|thread| thread.join().expect("a consumer"));
    });
    fetch_plain(&broker, &ledger);
    fetch_dead_letters(&broker, &ledger);
    ledger.judge(rounds, started.elapsed());
}

/// Stops the scoped threads if the test panics, because the scope would otherwise wait for them forever.
struct EndOnPanic<'c>(&'c RunState);

impl Drop for EndOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.is_over.store(true, Ordering::Relaxed);
            self.0.is_drained.store(true, Ordering::Relaxed);
        }
    }
}

fn command(client: &mut Client, command: &serde_json::Value) -> serde_json::Value {
    client.publish("$CONTROL/queue/v1", json!({ "commands": [command] }).to_string(), 1);
    let answer: serde_json::Value = serde_json::from_slice(&client.recv().payload).expect("JSON");
    assert!(answer["responses"][0]["error"].is_null(), "{answer}");
    answer["responses"][0]["data"].clone()
}

/// Creates the queue, its groups, and the session of a plain subscriber.
fn prepare(broker: &Broker) {
    let mut client = Client::v5(broker.addr(), "operator");
    let definition = json!({
        "bind": ["bound/+", "shared/+"], "key": "publisher", "max_deliveries": 50,
        "groups": {"keys": {"by_key": true}, "once": {"at_most_once": true}},
    });
    command(&mut client, &json!({"command": "createQueue", "name": "jobs", "definition": definition}));
    for group in ["a", "b", "keys", "once"] {
        client.subscribe(&format!("$share/{group}/$queue/jobs"), 1);
        client.unsubscribe(&format!("$share/{group}/$queue/jobs"));
    }
    let info = command(&mut client, &json!({"command": "getQueue", "name": "jobs"}));
    assert_eq!(info["groups"].as_array().map(Vec::len), Some(GROUPS.len()), "{info}");
    client.disconnect();
    let mut plain = Client::v5_with(broker.addr(), "plain", |c| c.clean(false).session_expiry(3600));
    assert_eq!(plain.subscribe("shared/+", 1), 1);
    plain.disconnect();
}

/// Waits until all messages are handled, and fails if the consumers stall. The publishers run at full speed, so the
/// backlog size depends on the machine and a fixed timeout wouldn't work.
fn await_drain(broker: &Broker) {
    let mut backlog = remaining_messages(broker);
    while backlog > 0 {
        let before = backlog;
        eventually(&format!("one of {before} messages is handled"), || {
            std::thread::sleep(Duration::from_millis(100));
            backlog = remaining_messages(broker);
            backlog < before
        });
    }
}

/// Returns the number of messages that some group still has to process.
fn remaining_messages(broker: &Broker) -> u64 {
    let mut client = Client::v5(broker.addr(), "operator");
    let info = command(&mut client, &json!({"command": "getQueue", "name": "jobs"}));
    client.disconnect();
    info["messages"].as_u64().expect("a number")
}

fn fetch_plain(broker: &Broker, ledger: &Ledger) {
    let mut plain = Client::v5_with(broker.addr(), "plain", |c| c.clean(false).session_expiry(3600));
    while let Some(message) = plain.recv_publish(Duration::from_millis(500)) {
        ledger.add_plain(&message.text());
    }
}

fn fetch_dead_letters(broker: &Broker, ledger: &Ledger) {
    let mut client = Client::v5(broker.addr(), "dead");
    client.subscribe("$dead/jobs", 1);
    while let Some(message) = client.recv_publish(Duration::from_millis(500)) {
        let group = primer_harness::wire::prop::user_properties(&message.props)
            .into_iter()
            .find(|(name, _)| *name == "primer-dead-group")
            .map(|(_, group)| group.to_owned());
        ledger.add_dead(&group.expect("the dead letter must name its group"), &message.text());
    }
}
