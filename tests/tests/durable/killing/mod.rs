//! A broker under load is killed repeatedly: no acknowledged message is lost, QoS 2 delivers exactly once, and each
//! publisher's order is preserved.
//!
//! Publishers and subscribers run on their own threads. Their sessions and state outlive their connections, as section
//! 4.4 requires. `PRIMER_KILL_SEED` reproduces a run's timing, and `PRIMER_KILL_ROUNDS` sets its length.

mod ledger;
mod link;
mod publisher;
mod subscriber;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use primer_harness::{Broker, Version};
use primer_random::Random;

use self::ledger::Received;
use self::publisher::{Publisher, Sent};
use self::subscriber::{Subscriber, SubscriberBehavior};
use crate::durable::fixture::{Stop, broker_with, end};

/// State shared by the threads of a run.
#[derive(Debug, Default)]
struct KillRunState {
    /// Set when publishers should stop sending new messages.
    is_over: AtomicBool,
    /// Set when a thread has failed and all threads must stop.
    is_broken: AtomicBool,
    /// The number of messages that each subscriber must receive, or 0 until that is known.
    published: AtomicU64,
}

impl KillRunState {
    fn is_broken(&self) -> bool {
        self.is_broken.load(Ordering::Relaxed)
    }
}

/// Stops the scoped threads if the test panics, because the scope would otherwise wait for them.
struct BreakOnPanic<'c>(&'c KillRunState);

impl Drop for BreakOnPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.is_broken.store(true, Ordering::Relaxed);
        }
    }
}

/// Parameters of a run.
struct KillPlan {
    name: &'static str,
    args: &'static [&'static str],
    rounds: u64,
    /// Maximum lifetime of a broker process.
    incarnation: Duration,
    /// Every this many rounds, the broker is stopped with SIGTERM instead of SIGKILL.
    term_each: u64,
    /// Minimum number of messages per round for a meaningful result.
    messages_min: u64,
}

const PUBLISHERS: [(&str, Version, u8); 4] =
    [("p1-311", Version::V311, 1), ("p1-5", Version::V5, 1), ("p2-311", Version::V311, 2), ("p2-5", Version::V5, 2)];

const SUBSCRIBERS: [(&str, Version, u8, SubscriberBehavior); 7] = [
    ("away-1", Version::V5, 1, SubscriberBehavior::Offline),
    ("away-2", Version::V5, 2, SubscriberBehavior::Offline),
    ("away-2-311", Version::V311, 2, SubscriberBehavior::Offline),
    ("here-1", Version::V311, 1, SubscriberBehavior::Online),
    ("here-2", Version::V5, 2, SubscriberBehavior::Online),
    ("now-1", Version::V5, 1, SubscriberBehavior::Intermittent),
    ("now-2", Version::V311, 2, SubscriberBehavior::Intermittent),
];

#[test]
#[ignore = "slow"]
fn repeated_kills_preserve_delivery_guarantees() {
    let rounds = number("PRIMER_KILL_ROUNDS").unwrap_or(60);
    run(&KillPlan {
        name: "group",
        args: &["--set", "storage.sync=batch"],
        rounds,
        incarnation: Duration::from_millis(400),
        term_each: 8,
        messages_min: 20,
    });
}

#[test]
#[ignore = "slow"]
fn delivery_guarantees_hold_with_sync_each_and_commit_delay() {
    let incarnation = Duration::from_millis(300);
    run(&KillPlan {
        name: "each",
        args: &["--set", "storage.sync=each"],
        rounds: 10,
        incarnation,
        term_each: 5,
        messages_min: 5,
    });
    run(&KillPlan {
        name: "gather",
        args: &["--set", "storage.commit_delay=20ms"],
        rounds: 10,
        incarnation,
        term_each: 5,
        messages_min: 5,
    });
}

fn number(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

#[track_caller]
fn run(plan: &KillPlan) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_nanos() as u64);
    let seed = number("PRIMER_KILL_SEED").unwrap_or(now);
    println!("{}: PRIMER_KILL_SEED={seed}", plan.name);
    let started = Instant::now();
    let mut random = Random::new(seed);
    let mut broker = broker_with(plan.args);
    let addr = broker.addr();
    let run_state = KillRunState::default();
    let broken = BreakOnPanic(&run_state);
    let (sent, received) = std::thread::scope(|scope| {
        let _broken = BreakOnPanic(broken.0);
        let subscribers: Vec<_> = SUBSCRIBERS
            .map(|(id, version, qos, behavior)| Subscriber::new(id, version, qos, behavior, random.fork()))
            .into_iter()
            .map(|mut subscriber| {
                subscriber.subscribe(addr);
                let run_state = &run_state;
                scope.spawn(move || subscriber.run(addr, run_state))
            })
            .collect();
        let publishers: Vec<_> = PUBLISHERS
            .map(|(id, version, qos)| Publisher::new(id, version, qos))
            .into_iter()
            .map(|publisher| {
                let run_state = &run_state;
                scope.spawn(move || publisher.run(addr, run_state))
            })
            .collect();
        kill_repeatedly(plan, &mut broker, &mut random, &run_state);
        run_state.is_over.store(true, Ordering::Relaxed);
        let sent: Vec<Sent> = publishers.into_iter().map(|thread| join(thread, &run_state)).collect();
        run_state.published.store(sent.iter().map(|sent| sent.count).sum(), Ordering::Relaxed);
        let received: Vec<Received> = subscribers.into_iter().map(|thread| join(thread, &run_state)).collect();
        (sent, received)
    });
    report(plan, &sent, &received, started.elapsed());
}

fn join<T>(thread: ScopedJoinHandle<'_, T>, run_state: &KillRunState) -> T {
    match thread.join() {
        Ok(value) => value,
        Err(panic) => {
            run_state.is_broken.store(true, Ordering::Relaxed);
            std::panic::resume_unwind(panic);
        }
    }
}

fn kill_repeatedly(plan: &KillPlan, broker: &mut Broker, random: &mut Random, run_state: &KillRunState) {
    for round in 1..=plan.rounds {
        if run_state.is_broken() {
            return;
        }
        std::thread::sleep(random.duration_below(plan.incarnation));
        if round.is_multiple_of(plan.term_each) {
            end(broker, Stop::Term);
        } else {
            broker.kill9();
        }
        if random.below(6) == 0 {
            broker.respawn_without_waiting(); // killed during its start, which recovery must survive too
            std::thread::sleep(random.duration_below(Duration::from_millis(80)));
            broker.kill9();
        }
        broker.start_again();
    }
}

fn report(plan: &KillPlan, sent: &[Sent], received: &[Received], took: Duration) {
    let mut faults = Vec::new();
    let mut delivered = 0;
    let mut twice = 0;
    for subscriber in received {
        for publisher in sent {
            let verdict = subscriber.judge(publisher);
            delivered += verdict.delivered;
            twice += verdict.twice;
            faults.extend(verdict.faults);
        }
    }
    let count: u64 = sent.iter().map(|sent| sent.count).sum();
    let connections: u64 = sent.iter().map(|sent| sent.connections).sum();
    let resent: u64 = sent.iter().map(|sent| sent.resent).sum();
    println!(
        "{}: {} rounds, {count} published and acknowledged ({resent} packets sent again), {delivered} delivered to {} \
         subscribers, {} faults, {twice} copies at QoS 1, {connections} connections of publishers, {:.1} s",
        plan.name,
        plan.rounds,
        received.len(),
        faults.len(),
        took.as_secs_f64()
    );
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
    assert!(
        count > plan.rounds * plan.messages_min,
        "too few messages for a valid test: {count} in {} rounds",
        plan.rounds
    );
}
