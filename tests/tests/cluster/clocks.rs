//! Tests gateways without a battery-backed clock. No acknowledgment, merge or deletion may depend on a single wall
//! clock.

use std::{path::Path, process::Command, thread, time::Duration};

use primer_harness::{
    Launch, ScratchDir,
    cli::{self, against},
    peers,
};

use crate::cluster::{
    fixture::{Sites, eventually, expect_numbers, json, publish_numbers, status_of, worker},
    logs::records,
};

/// Returns a broker whose wall clock is read from a file, in faketime notation.
fn with_clock(file: &Path) -> Launch {
    Launch::new()
        .env("LD_PRELOAD", &peers::faketime().to_string_lossy())
        .env("FAKETIME_TIMESTAMP_FILE", &file.to_string_lossy())
        .env("FAKETIME_CACHE_DURATION", "1")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
}

/// Sites whose wall clocks a test can set.
struct ClockedSites {
    sites: Sites,
    folder: ScratchDir,
}

impl ClockedSites {
    /// Starts one node for each time, given in faketime notation.
    fn start(times: &[&str]) -> Self {
        let folder = ScratchDir::new("clocks");
        let launch = |(at, time): (usize, &&str)| {
            with_clock(&folder.write(&at.to_string(), time)).env("PRIMER_DEVICES__TWIN", "true")
        };
        let launches: Vec<Launch> = times.iter().enumerate().map(launch).collect();
        Self { sites: Sites::start_each(&launches), folder }
    }

    fn set(&self, at: usize, time: &str) {
        self.folder.write(&at.to_string(), time);
    }

    /// Waits until a node reports another node's clock as `ahead`, `behind`, or neither.
    #[track_caller]
    fn await_skew(&self, at: usize, other: usize, side: Option<&str>) {
        eventually("the status shows the expected clock skew", || {
            status_of(&self.sites.nodes[at], other)["clock"].as_str() == side
        });
    }
}

/// Regression: the boot number came from the wall clock or the disk. With an old disk in 1970 it was reused, and the
/// other node treated all new messages as duplicates, so they were acknowledged but never delivered.
#[test]
#[ignore = "needs faketime"]
fn node_rebooting_from_same_image_in_1970_reaches_peers() {
    let mut clocked = ClockedSites::start(&["+0", "+0"]);
    clocked.set(1, "@1970-01-01 00:00:10");
    let nodes = &mut clocked.sites.nodes;
    let mut subscriber = worker(&nodes[0], "readings");
    nodes[1].kill9();
    let shell = |script: &str, folder: &Path| {
        assert!(Command::new("sh").args(["-ec", script]).current_dir(folder).status().expect("a shell").success());
    };
    shell("cp -a data image", nodes[1].dir());
    for numbers in [0..100, 100..150, 150..200, 200..250] {
        shell("rm -r data; cp -a image data", nodes[1].dir());
        nodes[1].start_again();
        eventually("the nodes are connected", || status_of(&nodes[1], 0)["state"] == "connected");
        // A SUBACK proves that the nodes have exchanged their routes.
        worker(&nodes[1], "anything").disconnect();
        publish_numbers(&nodes[1], "readings", numbers.clone());
        expect_numbers(&mut subscriber, numbers);
        nodes[1].kill9();
    }
}

/// Regression: twin fields were timestamped with the wall clock, so the node whose clock was behind lost every merge.
#[test]
#[ignore = "needs faketime"]
fn later_twin_change_wins_on_node_with_clock_behind() {
    let clocked = ClockedSites::start(&["+0", "-1h"]);
    clocked.await_skew(1, 0, Some("ahead"));
    let sites = &clocked.sites;
    let desire = |at: usize, state: &str| json(&sites.nodes[at], &["device", "twin", "pump", "--desired", state]);
    sites.split(&[0, 1]);
    desire(0, r#"{"valve":"open","speed":5}"#);
    thread::sleep(Duration::from_secs(1)); // the distance from which the promise holds
    desire(1, r#"{"valve":"closed"}"#);
    sites.heal();
    let merged = serde_json::json!({"valve": "closed", "speed": 5});
    for node in &sites.nodes {
        eventually("the later value wins", || json(node, &["device", "twin", "pump"])["state"]["desired"] == merged);
    }
}

/// Regression: a claim's expiry came from its node's wall clock, so strangers could register for a month.
#[test]
#[ignore = "needs faketime"]
fn claim_expiry_uses_majority_time() {
    let clocked = ClockedSites::start(&["+0", "+0", "+30d"]);
    let until_ms = |at: usize| {
        let claim = json(&clocked.sites.nodes[at], &["device", "claim", "create", "--names", "m-*", "--count", "1"]);
        claim["until"].as_u64().expect("a time")
    };
    eventually("the wrong clock is outvoted", || until_ms(2).abs_diff(until_ms(0)) < 3_600_000);
}

/// Regression: the node whose clock was behind wrote deadlines using that clock, so the restored messages had already
/// expired.
#[test]
#[ignore = "needs faketime"]
fn backup_on_node_with_clock_behind_keeps_expiring_messages() {
    let clocked = ClockedSites::start(&["-2h", "+0", "+0"]);
    clocked.await_skew(0, 1, Some("ahead"));
    clocked.await_skew(0, 2, Some("ahead"));
    let late = &clocked.sites.nodes[0];
    json(late, &["queue", "create", "jobs", "--ttl", "1h", "--copies", "all"]);
    publish_numbers(late, "$queue/jobs", 0..5);
    let [backup, data] = ["backup", "restored"].map(|name| clocked.folder.arg(name));
    against(late, &format!("backup {backup}")).assert_stderr(0, &[]);
    cli::run(&["restore", "--data", &data, &backup], b"").assert_stderr(0, &[]);
    let restored = Launch::new().args(&["--data", &data]).start();
    expect_numbers(&mut worker(&restored, "$queue/jobs"), 0..5);
}

/// Regression: after one record from a boot with a wrong clock, a range query returned 1 of its 101 records and exited
/// with 0.
#[test]
#[ignore = "needs faketime"]
fn time_range_returns_all_records_around_wrong_timestamp() {
    // Many later records push the earlier ones from memory into the log's files.
    let ahead = "@2030-06-02 12:00:00";
    for (wrong, later) in [(ahead, 1), (ahead, 20_000), ("@2030-05-31 12:00:00", 20_000)] {
        let folder = ScratchDir::new("clock");
        let mut node = with_clock(&folder.write("time", "@2030-06-01 10:00:00")).args(&["--data", "data"]).start();
        json(&node, &["log", "create", "l", "--bind", "t"]);
        let boots = [
            ("@2030-06-01 11:00:00", 0..1),
            ("@2030-06-01 12:00:00", 1..2),
            (wrong, 1_000..1_001),
            ("@2030-06-01 12:30:00", 2..102),
            ("@2030-06-01 14:00:00", 2_000..2_000 + later),
        ];
        for (time, numbers) in boots {
            folder.write("time", time);
            node.restart();
            publish_numbers(&node, "t", numbers);
        }
        let read = |range: &str| {
            let output = against(&node, &format!("log read l --raw {range}"));
            Vec::from_iter(output.text().lines().map(|line| line.parse::<u32>().expect("a number")))
        };
        let in_range = read("--from 2030-06-01T11:30:00Z --to 2030-06-01T13:00:00Z");
        assert_eq!(in_range, Vec::from_iter(1..102), "{wrong}");
        assert_eq!(read("--from 2030-06-01T13:00:00Z --to 2030-06-01T15:00:00Z").len(), later as usize, "{wrong}");
        assert_eq!(read("--from earliest").len(), 103 + later as usize);
    }
}

#[test]
#[ignore = "needs faketime"]
fn record_dated_in_future_does_not_suspend_max_age() {
    let folder = ScratchDir::new("clock");
    let mut node = with_clock(&folder.write("time", "+365d")).args(&["--data", "data"]).start();
    json(&node, &["log", "create", "l", "--bind", "t", "--max-age", "2s"]);
    publish_numbers(&node, "t", 0..1);
    folder.write("time", "+0");
    node.restart();
    publish_numbers(&node, "t", 1..10);
    eventually("the records are deleted", || records(&node).is_empty());
}

#[test]
#[ignore = "needs faketime"]
fn follower_gets_new_records_after_clock_is_set_back() {
    let folder = ScratchDir::new("clock");
    let node = with_clock(&folder.write("time", "+1d")).args(&["--data", "data"]).start();
    json(&node, &["log", "create", "l", "--bind", "t"]);
    publish_numbers(&node, "t", 0..1);
    let mut follower = worker(&node, "$log/l/from/1h/#");
    expect_numbers(&mut follower, 0..1);
    folder.write("time", "+0");
    thread::sleep(Duration::from_secs(3)); // faketime caches the file
    publish_numbers(&node, "t", 1..3);
    expect_numbers(&mut follower, 1..3);
    against(&node, "log read l --from 1h --to 2h").failed(1, &["empty time range"]);
}
