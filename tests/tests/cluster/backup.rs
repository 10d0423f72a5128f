//! Tests a single backup of a cluster in which no node has all the data.

use std::{
    fs,
    process::{Command, Output},
    sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
};

use primer_harness::{Broker, ScratchDir, cli::against, program};

use crate::cluster::fixture::{
    Cluster, DATA, await_ready, eventually, expect_numbers, json, publish_numbers, queue_info, resume, status_of,
    subscribe_and_leave, worker,
};

/// Number of topics, each with a session, a queue and a log.
const TOPICS: usize = 6;

fn start() -> Cluster {
    let cluster = Cluster::start_with(3, DATA);
    for at in 0..TOPICS {
        let node = &cluster.nodes[at % 3];
        let topic = format!("t{at}");
        json(node, &["queue", "create", &topic, "--bind", &topic]);
        json(node, &["log", "create", &topic, "--bind", &topic]);
        subscribe_and_leave(node, &topic, &topic);
    }
    cluster
}

fn restore(dir: &ScratchDir) -> Output {
    let words = ["restore", "--data", &dir.arg("restored"), &dir.arg("backup")];
    program::command().args(words).output().expect("failed to run the binary")
}

/// Checks that the restored broker has all numbers below `count`, in order. A duplicate would appear among them or
/// inflate a queue's count.
#[track_caller]
fn expect_all(dir: &ScratchDir, count: u32, count_max: u32) -> Broker {
    let restored = Broker::with_args(&["--data", &dir.arg("restored")]);
    for topic in (0..TOPICS).map(|at| format!("t{at}")) {
        let messages = queue_info(&restored, &topic)["messages"].as_u64().expect("a queue");
        assert!(messages <= u64::from(count_max), "too many messages ({messages}) in {topic}");
        let mut session = resume(&restored, &topic);
        expect_numbers(&mut session, 0..count);
        if count == count_max {
            session.expect_no_publish_before_ping();
        }
        expect_numbers(&mut worker(&restored, &format!("$queue/{topic}")), 0..count);
        expect_numbers(&mut worker(&restored, &format!("$log/{topic}/from/earliest")), 0..count);
    }
    restored
}

#[test]
#[ignore = "slow"]
fn backup_contains_messages_from_all_nodes_once() {
    let dir = ScratchDir::new("backup");
    let cluster = start();
    let rounds = AtomicU32::new(0);
    let is_over = AtomicBool::new(false);
    let (before, output) = std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut publishers = [1, 2].map(|node| cluster.client(node, ""));
            for number in (0..900).take_while(|_| !is_over.load(SeqCst)) {
                for at in 0..TOPICS {
                    assert_eq!(publishers[at % 2].publish_retained(&format!("t{at}"), number.to_string(), 1), 0);
                }
                rounds.store(number + 1, SeqCst);
            }
        });
        eventually("the load has started", || rounds.load(SeqCst) > 10);
        let before = rounds.load(SeqCst);
        let output = against(&cluster.nodes[0], &format!("backup {}", dir.arg("backup")));
        is_over.store(true, SeqCst);
        (before, output)
    });
    assert!(output.code == Some(0) && output.stdout.contains("node0, node"), "{}{}", output.stdout, output.stderr);
    assert!(restore(&dir).status.success());
    let restored = expect_all(&dir, before, rounds.load(SeqCst));
    let retained: u32 = worker(&restored, "t0").recv().text().parse().expect("a number");
    assert!(retained + 1 >= before, "retained value {retained} lags behind {before}");
}

#[test]
#[ignore = "slow"]
fn backup_reports_missing_node_and_restore_detects_truncation() {
    let dir = ScratchDir::new("backup");
    let file = dir.arg("backup");
    let mut cluster = start();
    (0..TOPICS).for_each(|at| publish_numbers(&cluster.nodes[at % 3], &format!("t{at}"), 0..20));
    await_ready(&cluster.nodes[2]);
    cluster.nodes[2].kill9();
    eventually("the node is reported as lost", || status_of(&cluster.nodes[0], 2)["state"] == "lost");
    let output = against(&cluster.nodes[0], &format!("backup --compress {file}"));
    assert!(output.code == Some(2) && output.stderr.contains("missing data from node2"), "{}", output.stderr);
    let contents = Command::new("gzip").args(["-dc", &file]).output().expect("gzip runs").stdout;
    let contents = String::from_utf8(contents).expect("lines");
    fs::write(&file, &contents[..contents.rfind("{\"primer_dump\"").expect("a part")]).expect("a file");
    assert!(String::from_utf8_lossy(&restore(&dir).stderr).contains("is truncated"));
    fs::write(&file, contents).expect("a file");
    let restored = restore(&dir);
    assert!(restored.status.success() && String::from_utf8_lossy(&restored.stderr).contains("no data from node2"));
    expect_all(&dir, 20, 20);
}
