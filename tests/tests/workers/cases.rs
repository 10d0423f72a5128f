//! Ways in which common clients used to lose or wrongly fail jobs, even on a healthy broker.

use std::collections::BTreeSet;

use primer_harness::{cli::against, peers, sys::await_sys};

use crate::workers::site::{RULE, Site};
use crate::workers::worker::{Kind, Worker, mosquitto_options, script};

const PLAIN: &str = "$queue/jobs";
const EXPLICIT: &str = "$ack/+/$queue/jobs";

/// Returns true if the client needs explicit acknowledgments for this case.
pub(crate) fn needs_explicit_acks(kind: Kind, case: &str) -> bool {
    let is_about_reading = ["topics", "one_sensor", "producer"].contains(&case);
    case == "answers" || kind.acknowledges_on_receipt() && !is_about_reading
}

/// Returns the filter that makes this client a safe worker.
pub(crate) const fn safe_filter(kind: Kind) -> &'static str {
    if kind.acknowledges_on_receipt() { EXPLICIT } else { PLAIN }
}

fn names(numbers: impl IntoIterator<Item = u32>) -> BTreeSet<String> {
    numbers.into_iter().map(|number| number.to_string()).collect()
}

/// Waits until the workers have started the jobs in `wanted`. Each entry is a job name and its topic.
#[track_caller]
fn expect_jobs_started(site: &Site, wanted: &[&str]) {
    let begun = || site.lines_of("ledger", "begin");
    site.until("all messages have arrived", || begun().len() >= wanted.len());
    // mosquitto_sub records the whole job payload.
    let mut got: Vec<String> = begun().iter().map(|line| line.replacen(" 0 ", " ", 1)).collect();
    let mut wanted = wanted.to_vec();
    got.sort();
    wanted.sort_unstable();
    assert_eq!(got, wanted);
}

/// Regression: deliveries used their original topics, so Node-RED and paho's callbacks acknowledged and discarded them.
pub(crate) fn topics(site: &Site, kind: Kind) {
    site.folder.write("heat.rhai", RULE);
    site.primer(&format!("rule apply {}", site.folder.arg("heat.rhai")));
    site.primer("queue create doors --bind doors/#");
    site.primer("log create telemetry --bind plant/#");
    site.publish("sensors/7/temp", ["a 0", "b 0", "c 0"]);
    site.publish("doors/front", ["d 0"]);
    site.publish("plant/7", ["e 0"]);
    site.publish("$queue/bad", ["f 0"]);
    site.publish("$queue/kept", ["g 0"]);
    site.primer("queue get bad --reject");
    let filters =
        ["$queue/alarms", "$share/guards/$queue/doors/#", "$log/telemetry/from/earliest", "$dead/bad", "$browse/kept"];
    let _worker = site.spawn_worker(kind, &filters);
    expect_jobs_started(
        site,
        &[
            "a $queue/alarms",
            "b $queue/alarms",
            "c $queue/alarms",
            "d $queue/doors/doors/front",
            "e $log/telemetry/from/earliest",
            "f $dead/bad",
            "g $browse/kept",
        ],
    );
    site.until("the alarms are acknowledged", || site.waiting("alarms") == 0);
}

/// Regression: twenty runs of `mosquitto_sub -C 1` finished 20 of 300 jobs, and dead-lettered the 280 that were
/// prefetched. In this test, a single failure would create a dead letter.
pub(crate) fn one_job(site: &Site, kind: Kind) {
    site.primer("queue create jobs --max-deliveries 1");
    site.publish(PLAIN, (0..300).map(|number| format!("{number} 0 leave")));
    let runs = if kind == Kind::Mosquitto { 20 } else { 5 };
    for run in 0..runs {
        let mut worker = if kind == Kind::Mosquitto {
            let mut command = kind.interpreter();
            command.args(mosquitto_options(site.entry_node().port(), site.version)).args(["-t", PLAIN, "-C", "1"]);
            Worker::of(command)
        } else {
            site.spawn_worker(kind, &[safe_filter(kind)])
        };
        site.until("the worker has left", || worker.has_ended());
        let job = if kind == Kind::Mosquitto { worker.output() } else { site.done().pop().expect("a job") };
        assert_eq!(job.split(' ').next(), Some(&*run.to_string()));
        site.until("its consumer is gone", || site.queue("jobs")["consumers"] == 0);
    }
    assert_eq!((site.waiting("jobs"), site.dead()), (300 - runs, names([])));
}

/// Regression: a job that crashed its worker caused all prefetched jobs to be dead-lettered.
pub(crate) fn crash(site: &Site, kind: Kind) {
    let bad: &[u32] = if kind == Kind::NodeRed { &[25] } else { &[0, 25] };
    site.primer("queue create jobs --max-deliveries 2");
    site.publish(PLAIN, (0..50).map(|n| if bad.contains(&n) { format!("{n} 5 crash") } else { format!("{n} 5") }));
    let mut worker = site.spawn_worker(kind, &[safe_filter(kind)]);
    site.until("the queue is empty", || {
        if worker.has_ended() {
            worker = site.spawn_worker(kind, &[safe_filter(kind)]);
        }
        site.waiting("jobs") == 0
    });
    assert_eq!(site.dead(), names(bad.iter().copied()));
    assert_eq!(BTreeSet::from_iter(site.done()), names((0..50).filter(|n| !bad.contains(n))));
}

/// Regression: leases expired while jobs waited in a healthy worker's prefetch buffer. Jobs ran three times and became
/// dead letters.
pub(crate) fn lease(site: &Site, kind: Kind) {
    // paho uses the numbers from the original report. The other clients show that a fixed prefetch is safe too.
    let (count, prefetch) = if kind == Kind::Paho { (30, "auto") } else { (10, "10") };
    site.primer(&format!("queue create jobs --lease 2s --max-deliveries 3 --prefetch {prefetch}"));
    let _worker = site.spawn_worker(kind, &[safe_filter(kind)]);
    site.until("the worker has started", || site.queue("jobs")["consumers"] == 1);
    site.publish(PLAIN, (0..count).map(|number| format!("{number} 500")));
    site.until("the queue is empty", || site.waiting("jobs") == 0);
    assert_eq!(site.done(), (0..count).map(|number| number.to_string()).collect::<Vec<_>>());
    assert_eq!(site.dead(), names([]));
}

/// Regression: the first worker prefetched a backlog of 200, leaving nothing for a second worker.
pub(crate) fn second_worker(site: &Site, kind: Kind) {
    site.publish(PLAIN, (0..200).map(|number| format!("{number} 250")));
    let _first = site.spawn_worker(kind, &[safe_filter(kind)]);
    site.until("the first worker is at work", || site.done().len() >= 5);
    let _second = site.spawn_worker_with_ledger(kind, &[safe_filter(kind)], "second");
    site.until("the second worker has done five jobs", || site.lines_of("second", "done").len() >= 5);
}

/// Regression: a worker that acknowledges on receipt died during the first of 200 jobs, and lost all of them.
pub(crate) fn killed(site: &Site, kind: Kind) {
    site.primer("queue create jobs --prefetch 200");
    site.publish(PLAIN, (0..200).map(|number| format!("{number} {}", if number == 0 { 2_000 } else { 0 })));
    let first = site.spawn_worker(kind, &[safe_filter(kind)]);
    site.until("the first job has begun", || !site.lines_of("ledger", "begin").is_empty());
    drop(first);
    let _second = site.spawn_worker(kind, &[safe_filter(kind)]);
    site.until("the queue is empty", || site.waiting("jobs") == 0);
    assert_eq!((BTreeSet::from_iter(site.done()), site.dead()), (names(0..200), names([])));
}

/// Regression: no common client could send a negative acknowledgment or extend a lease.
pub(crate) fn answers(site: &Site, kind: Kind) {
    site.primer("queue create jobs --lease 2s --max-deliveries 2");
    let _worker = site.spawn_worker(kind, &[EXPLICIT]);
    site.until("the worker has started", || site.queue("jobs")["consumers"] == 1);
    site.publish(PLAIN, ["long 3000 extend", "fails 0 nack 200ms", "bad 0 reject no such printer", "good 0"]);
    site.until("the queue is empty", || site.waiting("jobs") == 0);
    let mut done = site.done();
    done.sort();
    assert_eq!(done, ["bad", "fails", "fails", "good", "long"]);
    let letters = site.primer("queue browse jobs --dead")["messages"].to_string();
    assert_eq!(site.dead(), ["bad", "fails"].map(String::from).into());
    assert!(
        letters.contains(r#"["primer-reason","no such printer"]"#) && letters.contains("max_deliveries"),
        "{letters}"
    );
}

/// Regression: the only way to get one sensor's records was to read the whole log.
pub(crate) fn one_sensor(site: &Site, kind: Kind) {
    site.primer("log create telemetry --bind plant/#");
    for (topic, job) in [("7/temp", "a"), ("8/temp", "b"), ("7/temp", "c"), ("7/door", "d"), ("8/temp", "e")] {
        site.publish(&format!("plant/{topic}"), [format!("{job} 0")]);
    }
    let _worker =
        site.spawn_worker(kind, &["$log/telemetry/from/1h/plant/7/#", "$log/telemetry/from/last/plant/+/temp"]);
    expect_jobs_started(
        site,
        &[
            "a $log/telemetry/from/1h/plant/7/temp",
            "c $log/telemetry/from/1h/plant/7/temp",
            "d $log/telemetry/from/1h/plant/7/door",
            "c $log/telemetry/from/last/plant/7/temp",
            "e $log/telemetry/from/last/plant/8/temp",
        ],
    );
}

/// Regression: a producer that restarted its numbering at 1 had its records dropped, but still received ordinary
/// PUBACKs.
pub(crate) fn producer(site: &Site, kind: Kind) {
    if site.version != 5 {
        return; // a producer needs user properties
    }
    site.primer("log create l");
    let port = site.entry_node().port();
    for (epoch, number, code) in [("a", "1", 0), ("a", "2", 0), ("a", "1", 0x10), ("b", "1", 0), ("a", "2", 0x10)] {
        let mut command = kind.interpreter();
        if kind == Kind::Mosquitto {
            command = peers::command("mosquitto_pub");
            command.args(mosquitto_options(port, 5)).args(["-d", "-t", "$log/l", "-m", "x"]);
            for (name, value) in [("primer-producer", "p"), ("primer-epoch", epoch), ("primer-seq", number)] {
                command.args(["-D", "publish", "user-property", name, value]);
            }
        } else {
            let name = if kind == Kind::Paho { "paho_producer.py" } else { "mqttjs_producer.js" };
            command.arg(script(name)).args([&port.to_string(), epoch, number]);
        }
        let mut producer = Worker::of(command);
        site.until("the producer has ended", || producer.has_ended());
        assert!(producer.output().contains(&format!("RC:{code}")), "{epoch} {number}: {}", producer.output());
    }
    assert_eq!(against(&site.nodes[0], "log read l --raw").text(), "x\nx\nx\n");
    assert!(site.entry_node().wait_for_line("must send a new `primer-epoch`").contains("WARN"));
    await_sys(site.entry_node(), "drops/duplicate", |count| count == 2);
}
