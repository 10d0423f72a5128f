//! Crash tests, in which the process may die at any moment. Either a message's outputs are in their queues exactly
//! once, or the message is redelivered and none of its outputs exist. The rule's state always matches the processed
//! messages.

use std::time::Duration;

use primer::Node;
use primer_mapping::{Host, Mapping};

use super::{
    consumer, on, payloads, publish,
    sim::{CrashSimulator, Folder, Op, Random, SimDisk, seed},
    waiting,
};

/// Sends each message with a sequence number to two queues, and from one of them on to a third.
const SCRIPT: &str = r#"
    rule("split", "in/+", |msg| {
        let n = state.get("n", 0) + 1;
        state.set("n", n);
        enqueue("left", `${n} ${msg.text}`);
        enqueue("right", `${n} ${msg.text}`);
        ok
    });
    rule("on", "$queue/left", |msg| {
        if state.seen("ids", msg.text, "1h") { enqueue("twice", msg); } else { enqueue("far", msg); }
        ok
    });"#;

struct Recorded {
    log: Vec<Op>,
    published: usize,
}

async fn record(from: u64, steps: u64) -> Recorded {
    let disk = SimDisk::new().record();
    let mut random = Random::new(from);
    let mut published = 0;
    let mut node = on(&disk).await;
    for incarnation in 0..2 {
        let rules = Mapping::start(&node, Host::new(), None);
        if incarnation == 0 {
            rules.apply("test", SCRIPT).await.unwrap();
        }
        for _ in 0..steps {
            for _ in 0..=random.below(3) {
                disk.say(Op::Submitted(published + 1));
                publish(&node, "in/a", &published.to_string()).await;
                published += 1;
                disk.say(Op::Durable(published));
            }
            tokio::time::sleep(Duration::from_millis(random.below(4))).await;
        }
        node.shutdown(Duration::from_secs(5)).await;
        drop((rules, node));
        node = on(&disk).await;
    }
    let log = disk.log();
    node.shutdown(Duration::ZERO).await;
    Recorded { log, published }
}

/// Returns all messages in a queue, in order.
async fn drain_payloads(node: &Node, queue: &str) -> Vec<String> {
    let count = waiting(node, queue);
    if count == 0 {
        return Vec::new();
    }
    payloads(&mut consumer(node, queue), count).await
}

/// Lets the rules finish after the crash, and checks the queues.
async fn check(folder: Folder, durable: usize, context: &str) {
    let node = on(&SimDisk::of(folder)).await;
    let rules = Mapping::start(&node, Host::new(), None);
    let begun = std::time::Instant::now();
    while waiting(&node, "rules/split")
        + node.find_queue("left").map_or(0, |left| {
            left.info().groups.iter().find(|group| group.name == "rule.on").map_or(0, |group| group.stats.pending)
        })
        > 0
    {
        assert!(begun.elapsed() < Duration::from_secs(20), "{context}: the rules are stalled");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let right = drain_payloads(&node, "right").await;
    let far = drain_payloads(&node, "far").await;
    let twice = drain_payloads(&node, "twice").await;
    assert!(
        twice.is_empty(),
        "{context}: delivered to the second rule twice: {twice:?}, far: {far:?}, right: {right:?}"
    );
    assert_eq!(right, far, "{context}");
    assert!(right.len() >= durable, "{context}: only {} of {durable} durable messages survived", right.len());
    for (at, text) in right.iter().enumerate() {
        assert_eq!(*text, format!("{} {at}", at + 1), "{context}: the state must be consistent with the outputs");
    }
    node.shutdown(Duration::from_secs(5)).await;
    drop(rules);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn outputs_appear_exactly_once_after_any_crash() {
    let mut cuts = 0;
    let mut all = 0;
    for incarnation in 0..2 {
        let from = seed(90 + incarnation);
        let Recorded { log, published } = record(from, 40).await;
        let mut crashes = CrashSimulator::default();
        let mut random = Random::new(from);
        for (at, op) in log.iter().enumerate() {
            if random.below(8) == 0 {
                cuts += 1;
                let fate = random.next_u64();
                let context = format!("seed {from}, before operation {at} of {}, fate {fate}", log.len());
                check(crashes.cut(fate), crashes.durable, &context).await;
            }
            crashes.pass(op);
        }
        all += published;
    }
    assert!(cuts > 40 && all > 100, "too little coverage: {cuts} cuts, {all} messages");
}
