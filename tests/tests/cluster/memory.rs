//! A node's memory use stays bounded while its peer is paused. Run with `--nocapture` to see the measurements.

use primer_harness::{
    Broker, Client,
    wire::{self, Ack, Version},
};

use crate::cluster::fixture::{Cluster, DATA, apply, eventually, resume, status_of, worker};

/// Topics that receive one window of messages per round, each with the filter of its consumer on the running node, if
/// any.
const PATHS: [(&str, Option<&str>); 7] = [
    ("session/here", Some("session/here")),
    ("session/there", None),
    ("live/there", None),
    ("group/there", None),
    ("$queue/jobs", Some("$queue/jobs")),
    ("$queue/backlog", None),
    ("rule", Some("$queue/mapped")),
];

const WINDOW: u16 = 20;

/// Creates and removes a session, a subscription and a retained message, using a new name each round.
fn churn(node: &Broker, round: usize, payload: &[u8]) {
    let name = format!("visitor/{round}");
    let mut visitor = resume(node, &name);
    visitor.subscribe(&format!("{name}/in"), 1);
    [payload, b""].into_iter().for_each(|payload| assert!(visitor.publish_retained(&name, payload, 1) < 0x80));
    visitor.disconnect_with(0, &[wire::prop::session_expiry_interval(0)]);
}

#[test]
#[ignore = "nightly"]
fn memory_stays_bounded_while_peer_is_paused() {
    let rounds = 80;
    let payload = vec![7; 50_000];
    let mut cluster = Cluster::start_with(2, &[DATA, &["--disk-limit", "2G"]].concat());
    apply(&cluster.nodes, r#"rule("r", "rule", |msg| { enqueue("mapped", msg); ok });"#);
    let [node, sleeper] = &mut cluster.nodes[..] else { unreachable!() };
    let mut there = [resume(sleeper, "there"), Client::v5(sleeper.addr(), ""), resume(sleeper, "member")];
    for (client, filter) in there.iter_mut().zip(["session/there", "live/there", "$share/g/group/there"]) {
        client.subscribe(filter, 1);
    }
    let consumer = |filter: &str| {
        let mut client = resume(node, filter);
        client.subscribe(filter, 1);
        client
    };
    let mut consumers = PATHS.map(|(_, filter)| filter.map(consumer));
    sleeper.pause();
    eventually("the node is lost", || status_of(node, 1)["state"] == "lost");
    let mut publisher = worker(node, "nothing");
    let mut sizes = Vec::new();
    for round in 0..rounds {
        for ((topic, _), consumer) in PATHS.into_iter().zip(&mut consumers) {
            let packet = |pid| wire::publish(Version::V5, topic, &payload).qos(1, pid).build();
            publisher.send(&(1..=WINDOW).flat_map(packet).collect::<Vec<u8>>());
            (1..=WINDOW).for_each(|pid| assert!(publisher.await_ack(Ack::Puback, pid) < 0x80, "{topic}"));
            consumer.iter_mut().for_each(|client| drop(client.recv_publishes(WINDOW.into())));
        }
        churn(node, round, &payload);
        sizes.push(node.resident_bytes() as usize);
    }
    // Compare peaks, because a queue releases its memory in steps.
    let [first, second] = [&sizes[..rounds / 2], &sizes[..]].map(|sizes| sizes.iter().copied().max().unwrap_or(0));
    let each_path = rounds / 2 * usize::from(WINDOW) * payload.len();
    println!("peaks of {} and {} MB; each half has {} MB on each path", first >> 20, second >> 20, each_path >> 20);
    assert!(second - first < each_path * 3 / 4, "memory grew by {} bytes in the second half", second - first);
}
