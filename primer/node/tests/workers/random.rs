//! Randomized test: jobs with priorities, keys and TTLs meet failing handlers, and workers and nodes that stop at
//! arbitrary moments. Set `PRIMER_SEED` to replay a run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use primer::{Definition, Job, JobError, Message, Node, TypedQueue, drops::Reason};
use primer_random::Random;
use tokio::time::{sleep, timeout};

use super::{dead_letters, finish, open};
use crate::sim::{SimDisk, seed};

const KEYS: u64 = 4;
const MAX_DELIVERIES: u32 = 4;

/// What was pushed, and what the handlers did with it. A job's payload is its index in `pushed`.
struct Model {
    random: Random,
    /// Each confirmed job's key, and whether it has a TTL.
    pushed: Vec<(Option<u64>, bool)>,
    succeeded: BTreeSet<usize>,
    rejected: BTreeSet<usize>,
    busy_keys: BTreeSet<u64>,
    last_started: BTreeMap<u64, usize>,
    /// The worker would swallow an assertion in a handler.
    violations: Vec<String>,
}

type SharedModel = Arc<Mutex<Model>>;

/// Marks a key as busy until its handler ends, including by a panic or a cancellation.
struct BusyKey(SharedModel, u64);

impl BusyKey {
    fn claim(shared: &SharedModel, key: u64, number: usize) -> Self {
        let mut model = shared.lock();
        if !model.busy_keys.insert(key) {
            model.violations.push(format!("job {number} overlaps with another job of key {key}"));
        }
        if model.last_started.insert(key, number) > Some(number) {
            model.violations.push(format!("job {number} started after a later job of key {key}"));
        }
        Self(Arc::clone(shared), key)
    }
}

impl Drop for BusyKey {
    fn drop(&mut self) {
        self.0.lock().busy_keys.remove(&self.1);
    }
}

fn millis_below(random: &mut Random, end: u64) -> Duration {
    Duration::from_millis(random.below(end))
}

async fn handle(model: SharedModel, job: Job<usize>) -> Result<(), JobError> {
    let (key, _) = model.lock().pushed[job.data];
    let _busy = key.map(|key| BusyKey::claim(&model, key, job.data));
    let mut random = model.lock().random.fork();
    sleep(millis_below(&mut random, 12)).await;
    match random.below(20) {
        0..4 => Err("temporary failure".into()),
        4 => std::panic::resume_unwind(Box::new("deliberate panic")), // bypasses the hook, which would print it
        5 => {
            model.lock().rejected.insert(job.data);
            Err(JobError::permanent("permanent failure"))
        }
        _ => {
            model.lock().succeeded.insert(job.data);
            Ok(())
        }
    }
}

async fn push_jobs(jobs: &TypedQueue<usize>, model: &SharedModel, random: &mut Random) {
    for _ in 0..random.below(12) {
        let key = random.chance(60).then(|| random.below(KEYS));
        let ttl = random.chance(25).then(|| Duration::from_millis(1 + random.below(40)));
        // A higher priority may overtake within a key, so each key has a fixed one.
        let priority = key.unwrap_or_else(|| random.below(10)) as u8;
        let configure = |mut message: Message| {
            if let Some(key) = key {
                message = message.key(key.to_string());
            }
            if let Some(ttl) = ttl {
                message = message.ttl(ttl);
            }
            message.priority(priority)
        };
        let number = model.lock().pushed.len();
        model.lock().pushed.push((key, ttl.is_some()));
        jobs.push_with(&number, configure).await.unwrap();
    }
}

/// Runs a worker for a short time, and then either stops it gracefully or drops it.
async fn work_briefly(jobs: &TypedQueue<usize>, model: SharedModel, mut random: Random) {
    let worker = jobs.worker().concurrency(1 + random.index(4));
    let time = millis_below(&mut random, 30);
    let handler = move |job| handle(model, job);
    if random.chance(30) {
        timeout(time, worker.run(handler)).await.unwrap_or(Ok(())).unwrap();
    } else {
        finish(worker.run_until(sleep(time), handler)).await.unwrap();
    }
}

/// Runs one scenario and checks the result. With a disk, the node also shuts down under its workers and restarts.
async fn run(seed: u64, disk: Option<SimDisk>) {
    println!("seed {seed}");
    let mut random = Random::new(seed);
    let model = Arc::new(Mutex::new(Model {
        random: random.fork(),
        pushed: Vec::new(),
        succeeded: BTreeSet::new(),
        rejected: BTreeSet::new(),
        busy_keys: BTreeSet::new(),
        last_started: BTreeMap::new(),
        violations: Vec::new(),
    }));
    let definition = Definition {
        by_key: true,
        max_deliveries: MAX_DELIVERIES,
        retry_delay: Some(millis_below(&mut random, 5)),
        // Only paused time guarantees that such a short lease is renewed in time.
        lease: disk.is_none().then_some(Duration::from_millis(6)),
        ..Definition::default()
    };
    let mut node = match &disk {
        Some(disk) => open(disk).await,
        None => Node::builder().start().await.unwrap(),
    };
    let mut jobs = node.create_queue("jobs", definition).unwrap().typed();
    for _ in 0..20 {
        push_jobs(&jobs, &model, &mut random).await;
        let [first, second] = [(); 2].map(|()| work_briefly(&jobs, Arc::clone(&model), random.fork()));
        let Some(disk) = disk.as_ref().filter(|_| random.chance(30)) else {
            tokio::join!(biased; first, second);
            continue;
        };
        let shutdown = async {
            sleep(millis_below(&mut random, 20)).await;
            node.shutdown(millis_below(&mut random, 10)).await;
        };
        tokio::join!(biased; first, second, shutdown);
        // Jobs that ended after the deadline run again, so each key may step back.
        model.lock().last_started.clear();
        node = open(disk).await;
        jobs = node.queue("jobs").unwrap().typed();
    }
    let shared = Arc::clone(&model);
    finish(jobs.worker().concurrency(4).stop_when_empty().run(move |job| handle(shared, job))).await.unwrap();
    check(&jobs, &model, disk.is_none()).await;
}

/// Checks that every confirmed job has succeeded, is a dead letter for a reason, or has expired.
async fn check(jobs: &TypedQueue<usize>, model: &SharedModel, has_all_counters: bool) {
    let letters = dead_letters(jobs.untyped()).await;
    let model = model.lock();
    assert_eq!(model.violations, [""; 0]);
    assert_eq!(jobs.untyped().info().messages, 0);
    let mut finished = model.succeeded.clone();
    for letter in letters {
        let number = letter.json().unwrap();
        let is_exhausted = letter.dead_letter().unwrap().deliveries >= MAX_DELIVERIES;
        assert!(is_exhausted || model.rejected.contains(&number), "job {number} was dead-lettered too early");
        finished.insert(number);
    }
    let missing: Vec<usize> = (0..model.pushed.len()).filter(|number| !finished.contains(number)).collect();
    for number in &missing {
        let (_, has_ttl) = model.pushed[*number];
        assert!(has_ttl, "job {number} was lost");
    }
    if has_all_counters {
        assert_eq!(jobs.untyped().info().counts.acked, model.succeeded.len() as u64);
        assert_eq!(jobs.untyped().node().drops().get(Reason::Expired), missing.len() as u64);
    }
}

#[tokio::test(start_paused = true)]
async fn no_job_is_lost_across_failures_and_worker_stops() {
    let first = seed(1);
    for seed in first..first + 20 {
        run(seed, None).await;
    }
}

#[tokio::test]
async fn no_job_is_lost_across_node_restarts() {
    run(seed(1), Some(SimDisk::new())).await;
}
