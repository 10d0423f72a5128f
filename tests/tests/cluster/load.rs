//! Sends numbered messages from every node to persistent subscribers that never resubscribe, while nodes, links and
//! disks fail one after another. `PRIMER_FAULTS=N` sets the number of faults; `--nocapture` shows the statistics.

mod clients;
mod faults;
mod probes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::{Mutex, atomic::Ordering::Relaxed},
    thread,
};

use primer_harness::{Broker, Launch, Publish, program};

use self::clients::{BRIDGE, End, Run, Tally, lock};
use crate::cluster::{
    fixture::{Cluster, DATA, Sites, apply, await_ready, eventually, json, resume, worker},
    logs::{await_chain, chains::await_voters},
};

/// Each subscriber's client ID, filter and QoS. The first word of the ID names its tally.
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

/// Optional additional destinations for all messages.
#[derive(Debug, Clone, Copy, Default)]
struct Extras {
    has_bridge: bool,
    has_log: bool,
}

/// Waits until all nodes are connected and each is safe to stop.
fn await_copies(nodes: &[Broker]) {
    for node in nodes {
        let connected = || json(node, &["cluster", "status"]).to_string().matches("\"connected\"").count();
        eventually("all nodes are connected", || connected() == nodes.len() - 1);
    }
    nodes.iter().for_each(await_ready);
}

/// Creates the load's destinations. Returns the broker at the far end of the bridge.
fn prepare(nodes: &[Broker], extras: Extras) -> Option<Broker> {
    let first = &nodes[0];
    json(first, &["queue", "create", "jobs", "--bind", "n/+", "--overflow", "reject"]);
    apply(nodes, r#"rule("r", "n/+", |msg| { enqueue("mapped", msg); ok });"#);
    for (id, filter, qos) in SUBSCRIBERS {
        let mut subscriber = resume(first, id);
        assert_eq!(subscriber.subscribe(filter, qos), qos);
        // Otherwise the retained message lookup can be deferred to the next connection, and pick up the load's first
        // message.
        subscriber.ping();
    }
    if extras.has_log {
        json(first, &["log", "create", "l", "--bind", "n/+"]);
        await_voters(first, (nodes.len() - 1) | 1);
        nodes.iter().for_each(|node| drop(await_chain(node, 2)));
    }
    let remote = extras.has_bridge.then(Broker::start)?;
    resume(&remote, BRIDGE).subscribe("n/+", 1);
    json(first, &["bridge", "create", "up", &format!("mqtt://{}", remote.addr()), "--out", "n/+"]);
    probes::await_one_bridge(nodes);
    Some(remote)
}

/// Applies `fail` to each node in turn, passing the node index and the fault number.
fn run<C>(
    cluster: &mut C,
    nodes: fn(&C) -> &[Broker],
    (faults, extras): (usize, Extras),
    fail: impl Fn(&Run, &mut C, usize, usize),
) {
    let faults = std::env::var("PRIMER_FAULTS").map_or(faults, |text| text.parse().expect("a number"));
    let remote = prepare(nodes(cluster), extras);
    let addresses: Vec<SocketAddr> = nodes(cluster).iter().map(Broker::addr).collect();
    let ids = SUBSCRIBERS.into_iter().map(|(id, ..)| id).chain(remote.as_ref().map(|_| BRIDGE));
    let tallies = ids.clone().filter_map(|id| Some((id.split(' ').next()?, Tally::default())));
    let run = &Run {
        alive: Mutex::new(addresses.clone()),
        remote: remote.as_ref().map(Broker::addr),
        tallies: Mutex::new(tallies.collect()),
        ..Run::default()
    };
    let turns = |first: usize| (first..10_000).take_while(|_| !run.is_over.load(Relaxed));
    thread::scope(|scope| {
        let _end = End(run);
        for (at, id) in ids.enumerate() {
            let mut unreleased = BTreeMap::new();
            scope.spawn(move || turns(at).find_map(|turn| run.receive(id, turn, &mut unreleased)));
        }
        let publish = |at| {
            let mut number = 0;
            scope.spawn(move || turns(at).find_map(|turn| run.publish(at, turn, &mut number)))
        };
        let publishers: Vec<_> = (0..SUBSCRIBERS.len()).map(publish).collect();
        for fault in 0..faults {
            run.await_messages();
            fail(run, cluster, fault % addresses.len(), fault);
            lock(&run.alive).clone_from(&addresses);
            run.with_throttled_load(|| {
                run.probe_routes(nodes(cluster), fault);
                remote.iter().for_each(|_| probes::await_one_bridge(nodes(cluster)));
            });
        }
        run.stop_publishing.store(true, Relaxed);
        eventually("the last publishes are acknowledged", || {
            publishers.iter().all(|publisher| publisher.is_finished())
        });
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
    let sent: BTreeSet<_> = lock(&run.sent).keys().copied().collect();
    for (id, tally) in lock(&run.tallies).iter() {
        assert_eq!(tally.got.difference(&sent).next(), None, "{id} received a message that was never sent");
    }
    if !run.may_repeat.load(Relaxed) {
        run.check_exactly_once();
    }
    if extras.has_log && !run.may_trim_log.load(Relaxed) {
        run.check_log(nodes(cluster));
    }
}

/// Cycles through power cuts, freezes, kills, wiped disks and restarts.
fn fail_nodes(count: usize) {
    // Two nodes have a single voter, so their logs stall while it is down.
    let extras = Extras { has_bridge: true, has_log: count > 2 };
    let fail = |run: &Run, cluster: &mut Cluster, at, fault| run.fail(&mut cluster.nodes, at, fault);
    run(&mut Cluster::start_with(count, DATA), |cluster| &cluster.nodes, (5, extras), fail);
}

/// Cycles through partitions, one-way cuts, slow links, failed disks and full disks.
fn fail_links_and_disks(count: usize) {
    // With `drop-oldest`, a full disk may evict acknowledged session messages.
    let mut sites =
        Sites::start_with(count, &Launch::new().args(&["--disk-limit", "40M", "--set", "sessions.overflow=reject"]));
    let inject = |run: &Run, sites: &mut Sites, at, fault| run.inject_fault(sites, at, fault);
    run(&mut sites, |sites| &sites.nodes, (5, Extras { has_bridge: true, has_log: true }), inject);
}

/// Runs client hops and duplicate client IDs, a rolling restart, and a cold start that begins with the last node. With
/// two nodes, a second cold start begins with the first node.
fn operate(count: usize) {
    let step = |run: &Run, cluster: &mut Cluster, _, step: usize| {
        let nodes = &mut cluster.nodes;
        match step {
            0 => {
                run.probe_hops();
                run.probe_duplicate_client_ids(nodes);
            }
            _ if step <= count => run.replace_program(&mut nodes[step - 1], None),
            _ => run.start_cold(nodes, (step - 2) % count),
        }
        await_copies(nodes);
    };
    let extras = Extras { has_bridge: true, has_log: true };
    run(&mut Cluster::start_with(count, DATA), |cluster| &cluster.nodes, (5, extras), step);
}

#[test]
#[ignore = "slow"]
fn two_nodes_lose_nothing() {
    fail_nodes(2);
}

#[test]
#[ignore = "nightly"]
fn three_nodes_lose_nothing() {
    fail_nodes(3);
}

#[test]
#[ignore = "nightly"]
fn two_nodes_lose_nothing_over_bad_links_and_full_disks() {
    fail_links_and_disks(2);
}

#[test]
#[ignore = "nightly"]
fn three_nodes_lose_nothing_over_bad_links_and_full_disks() {
    fail_links_and_disks(3);
}

#[test]
#[ignore = "nightly"]
fn two_nodes_lose_nothing_over_hops_rolling_restarts_and_cold_starts() {
    operate(2);
}

#[test]
#[ignore = "nightly"]
fn three_nodes_lose_nothing_over_hops_rolling_restarts_and_cold_starts() {
    operate(3);
}

/// Starts two and then three nodes on the build in `PRIMER_OTHER_BIN`. Under load, each round switches one node at a
/// time: the first to the build under test, and the second back to the other build.
fn switch_builds(rounds: usize) {
    let other =
        std::fs::canonicalize(std::env::var_os("PRIMER_OTHER_BIN").expect("PRIMER_OTHER_BIN")).expect("a program");
    assert_ne!(other.as_os_str(), program::command().get_program(), "PRIMER_OTHER_BIN must be a different build");
    for count in [2, 3] {
        let mut sites = Sites::start_with(count, &Launch::new().program(&other));
        run(
            &mut sites,
            |sites| &sites.nodes,
            (rounds * count, Extras { has_bridge: true, has_log: true }),
            |run, sites, at, fault| {
                let program = (fault / count % rounds == 1).then_some(other.as_path());
                run.replace_program(&mut sites.nodes[at], program);
                await_copies(&sites.nodes);
                // Both builds must accept the load's messages while they share the cluster.
                *lock(&run.alive) = sites.nodes.iter().map(Broker::addr).collect();
                run.return_publishers(&sites.nodes[at], &sites.nodes[(at + 1) % count]);
            },
        );
    }
}

#[test]
#[ignore = "needs an earlier build in PRIMER_OTHER_BIN"]
fn rolling_upgrade_loses_nothing() {
    switch_builds(1);
}

/// A later build may migrate the data directory, so the other build must have the same formats.
#[test]
#[ignore = "needs a build for another architecture in PRIMER_OTHER_BIN, as .ci/arm has one"]
fn rolling_upgrade_and_downgrade_lose_nothing() {
    switch_builds(2);
}
