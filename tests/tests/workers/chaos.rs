//! Workers of every kind share one queue and are killed at random.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::workers::cases::safe_filter;
use crate::workers::site::Site;
use crate::workers::worker::{Kind, Worker};

const KINDS: [Kind; 5] = [Kind::Paho, Kind::Aiomqtt, Kind::MqttJs, Kind::NodeRed, Kind::Rumqttc];
const JOBS: usize = 1_000;
const BAD: [usize; 5] = [0, 199, 200, 640, 999];
const KILL_INTERVAL: Duration = Duration::from_millis(500);

/// The queue uses its default settings. mosquitto_sub is excluded, because it acknowledges on receipt and can't send
/// explicit acknowledgments.
#[test]
#[ignore = "nightly, needs paho-mqtt"]
fn only_poison_jobs_are_dead_lettered_despite_random_kills() {
    let seed =
        std::env::var("PRIMER_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(u64::from(std::process::id()));
    println!("PRIMER_SEED={seed}");
    let site = Site::start(5, 2);
    site.primer("queue create jobs");
    // Each kind has workers with both protocol versions, on both nodes.
    let spawn = |index: usize| {
        let kind = KINDS[index / 3];
        let version = if index.is_multiple_of(3) { 4 } else { 5 };
        Worker::start(kind, site.nodes[index % 2].port(), version, &[safe_filter(kind)], &site.folder.file("ledger"))
    };
    let mut workers: Vec<Worker> = (0..3 * KINDS.len()).map(spawn).collect();
    site.until("all workers have started", || site.queue("jobs")["consumers"] == workers.len());
    site.publish("$queue/jobs", (0..JOBS).map(|n| format!("{n} 100{}", if BAD.contains(&n) { " crash" } else { "" })));

    let mut random = primer_random::Random::new(seed);
    let mut kills = 0;
    let mut kill_at = Instant::now();
    site.until("the queue is empty", || {
        if Instant::now() >= kill_at {
            let victim = random.index(workers.len());
            workers[victim] = spawn(victim);
            kills += 1;
            kill_at = Instant::now() + KILL_INTERVAL;
        }
        for (index, worker) in workers.iter_mut().enumerate() {
            if worker.has_ended() {
                *worker = spawn(index);
            }
        }
        site.waiting("jobs") == 0
    });

    let done = site.done();
    let different: BTreeSet<String> = done.iter().cloned().collect();
    let crashes = site.lines_of("ledger", "begin").into_iter().filter(|line| {
        line.split(' ').next().and_then(|name| name.parse().ok()).is_some_and(|number| BAD.contains(&number))
    });
    let repetitions = done.len() - different.len();
    println!(
        "{} done, {repetitions} of them again, after {kills} kills and {} crashes",
        different.len(),
        crashes.count()
    );
    assert_eq!(different, (0..JOBS).filter(|n| !BAD.contains(n)).map(|n| n.to_string()).collect());
    assert_eq!(site.dead(), BAD.iter().map(usize::to_string).collect());
}
