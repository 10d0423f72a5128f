//! Kills, pauses, partitions and removes nodes at random while clients append on every node. `PRIMER_SEED` selects the
//! faults, and `PRIMER_FAULTS` sets how many there are.

use std::{
    net::SocketAddr,
    panic::catch_unwind,
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

use primer_harness::{Client, wire::prop};

use super::{DUPLICATE, await_chain, chains::await_voters, header, log, records};
use crate::cluster::fixture::{Sites, eventually, json, status_of};

/// Stops the client threads when dropped, even if the test panics.
struct StopClientsOnDrop<'r>(&'r AtomicBool);

impl Drop for StopClientsOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

/// Appends `PRODUCER:NUMBER` records, retrying each number until it is acknowledged.
fn append(address: SocketAddr, producer: usize, acknowledged: &AtomicU64, is_over: &AtomicBool) {
    while !is_over.load(Relaxed) {
        // The client panics when its node dies.
        let _ = catch_unwind(|| {
            let mut client = Client::v5(address, "");
            while !is_over.load(Relaxed) {
                let number = acknowledged.load(Relaxed);
                let headers = [
                    prop::user_property("primer-producer", &producer.to_string()),
                    prop::user_property("primer-seq", &number.to_string()),
                ];
                let code = client.publish_with("$log/l", format!("{producer}:{number}"), 1, &headers);
                acknowledged.fetch_add(matches!(code, 0 | DUPLICATE).into(), Relaxed);
                thread::sleep(Duration::from_millis(2));
            }
        });
        thread::sleep(Duration::from_millis(200));
    }
}

/// Follows the log on one node and returns every record it read.
fn follow(address: SocketAddr, is_over: &AtomicBool) -> Vec<(u64, String)> {
    let mut seen = Vec::new();
    while !is_over.load(Relaxed) {
        // The client panics when its node dies.
        let _ = catch_unwind(std::panic::AssertUnwindSafe(|| {
            let mut client = Client::v5(address, "");
            assert_eq!(client.subscribe(&format!("$log/l/from/{}", seen.len()), 1), 1);
            while let Some(message) = client.recv_publish(Duration::from_secs(2)).filter(|_| !is_over.load(Relaxed)) {
                seen.push((header(&message, "primer-offset").unwrap_or(u64::MAX), message.text()));
            }
        }));
        thread::sleep(Duration::from_millis(200));
    }
    seen
}

/// Injects a fault and then recovers from it. Prints how long it took for appends to resume on another node.
fn fault(sites: &mut Sites, kind: &str, victim: usize, acknowledged: &[AtomicU64]) {
    let other = (victim + 1) % 3;
    let began = Instant::now();
    let await_appends = || {
        thread::sleep(Duration::from_millis(100));
        let before = acknowledged[other].load(Relaxed);
        eventually("appends continue", || acknowledged[other].load(Relaxed) > before + 1);
        println!("{kind} of node{victim}: next append after {} ms", began.elapsed().as_millis());
    };
    thread::scope(|scope| {
        scope.spawn(await_appends);
        match kind {
            "pause" => sites.nodes[victim].pause(),
            "cut" => sites.split(&[0, 1, 2].map(|at| u8::from(at == victim))),
            _ => sites.nodes[victim].kill9(),
        }
    });
    if kind == "removal" {
        eventually("the node is lost", || status_of(&sites.nodes[other], victim)["state"] == "lost");
        json(&sites.nodes[other], &["cluster", "forget", &format!("node{victim}")]);
        std::fs::remove_dir_all(sites.nodes[victim].dir().join("data")).expect("failed to remove the data directory");
    }
    match kind {
        "pause" => sites.nodes[victim].resume(),
        "cut" => {}
        _ => sites.nodes[victim].start_again(),
    }
    sites.heal();
    thread::sleep(Duration::from_secs(1));
}

#[test]
#[ignore = "slow"]
fn random_faults_never_lose_duplicate_or_reorder_records() {
    let setting = |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let mut sites = Sites::start(3);
    let seed = setting("PRIMER_SEED", 1_usize);
    let mut random = primer_random::Random::new(seed as u64);
    let acknowledged = &[const { AtomicU64::new(0) }; 3];
    let is_over = &AtomicBool::new(false);
    log(&sites.nodes[0], "create l");
    let seen = thread::scope(|scope| {
        let running = StopClientsOnDrop(is_over);
        let readers = [0, 1, 2].map(|at| {
            let address = sites.nodes[at].addr();
            scope.spawn(move || append(address, at, &acknowledged[at], is_over));
            scope.spawn(move || follow(address, is_over))
        });
        for kind in
            ["kill", "pause", "cut", "removal"].into_iter().cycle().skip(seed % 4).take(setting("PRIMER_FAULTS", 6))
        {
            sites.nodes.iter().for_each(|node| await_voters(node, 3));
            let victim = await_chain(&sites.nodes[0], 2)[random.index(2)];
            fault(&mut sites, kind, victim, acknowledged);
        }
        drop(running);
        readers.map(|reader| reader.join().expect("a reader"))
    });
    await_chain(&sites.nodes[0], 2);
    log(&sites.nodes[0], "append l end");
    let all = records(&sites.nodes[0]);
    for (at, node) in sites.nodes.iter().enumerate() {
        let numbers: Vec<u64> =
            all.iter().filter_map(|(_, text)| text.strip_prefix(&format!("{at}:"))?.parse().ok()).collect();
        assert!(numbers.iter().copied().eq(0..numbers.len() as u64), "duplicate or out-of-order records");
        assert!(numbers.len() as u64 >= acknowledged[at].load(Relaxed), "lost");
        assert!(records(node) == all && all.starts_with(&seen[at]) && !seen[at].is_empty(), "node{at} differs");
    }
    println!("{acknowledged:?} acknowledged, {} records", all.len());
}
